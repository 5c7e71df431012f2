//! Reads the state of all DRBD 8.4 devices from `/proc/drbd`. Source: `drbd_seq_show` in drbd_proc.c.
//!
//! Each device has a header with its states, a line with its counters, and during a sync some lines with the progress:
//!
//! ```text
//! 20000: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r-----
//!     ns:0 nr:160 lo:0 wo:f oos:249224
//!         [>...................] sync'ed: 17.7% (249224/262144)K
//!         finish: 0:01:05 speed: 3,812
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};

use decide::mirror::{Device, Disk, Link};

use crate::host::files::missing_is_fine;

const STATE: &str = "/proc/drbd";

/// Returns the state of all devices of this machine, for [`parse`]. It is empty while DRBD is not loaded.
pub fn read() -> io::Result<String> {
    let mut text = String::with_capacity(16 << 10);
    let outcome = File::open(STATE).and_then(|mut file| file.read_to_string(&mut text));
    missing_is_fine(outcome.map(drop))?;
    Ok(text)
}

/// Whether any device in `state`, the text of `/proc/drbd`, is connected or may connect by itself.
pub fn has_links(state: &str) -> bool {
    let mut connection_states = state.split(" cs:").skip(1);
    connection_states.any(|connection| !connection.starts_with("StandAlone"))
}

/// Whether two states differ in more than their counters.
pub fn differ(one: &str, other: &str) -> bool {
    let is_header = |line: &&str| !line.starts_with("    ") && !line.starts_with('\t');
    one != other && one.lines().filter(is_header).ne(other.lines().filter(is_header))
}

/// Whether `state` shows that the device `minor` has no open request to its local disk.
pub fn is_disk_unused(state: &str, minor: u32) -> bool {
    // `lo` counts the open requests to the local disk.
    has_counter(state, minor, "lo:0")
}

/// Whether `state` shows that the device `minor` flushes its disk between the epochs of its peer's writes.
pub fn is_flushing(state: &str, minor: u32) -> bool {
    has_counter(state, minor, "wo:f")
}

/// Returns the KiB that all devices in `state` have written to their disks.
pub fn written(state: &str) -> u64 {
    state.split_ascii_whitespace().filter_map(|word| word.strip_prefix("dw:")?.parse::<u64>().ok()).sum()
}

/// Whether a device in `state` is current while its peer is not.
pub fn has_lone_copy(state: &str) -> bool {
    state.split_ascii_whitespace().filter_map(|word| word.strip_prefix("ds:UpToDate/")).any(|peer| peer != "UpToDate")
}

fn has_counter(state: &str, minor: u32, counter: &str) -> bool {
    let header = format!("{minor}: cs:");
    let mut lines_from_header = state.lines().skip_while(|line| !line.trim_start().starts_with(&header));
    let Some(counters) = lines_from_header.nth(1) else { return false };
    counters.split_ascii_whitespace().any(|word| word == counter)
}

/// Returns the devices by their number, without their sizes. `needs_flushes` takes such a number.
pub fn parse(text: &str, needs_flushes: impl Fn(u32) -> bool) -> BTreeMap<u32, Device> {
    let mut devices: Vec<(u32, Device)> = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        // Progress and counters belong to the device of the last header.
        if let Some((minor, device)) = devices.last_mut() {
            parse_progress(line, device);
            parse_counters(&words, device, || needs_flushes(*minor));
        }
        if let Some(numbered_device) = parse_header(&words) {
            devices.push(numbered_device);
        }
    }
    devices.into_iter().collect()
}

/// Returns the rest of the first word that begins with `name`.
fn field<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(name))
}

/// Returns the number and the states of a device, or `None` for a line that is no header.
fn parse_header(words: &[&str]) -> Option<(u32, Device)> {
    let minor = words.first()?.strip_suffix(':')?.parse().ok()?;
    let connection = field(words, "cs:")?;

    // Roles and disks are written as own/peer. A device that is not configured has neither, and no flags.
    let own_and_peer = |name| field(words, name).and_then(|both| both.split_once('/'));
    let (role, peer_role) = own_and_peer("ro:").unwrap_or_default();
    let (disk, peer_disk) = own_and_peer("ds:").unwrap_or(("Diskless", "DUnknown"));
    let is_configured = field(words, "ro:").is_some();
    let flags = if is_configured { words.last()? } else { "" };

    let device = Device {
        link: parse_link(connection),
        is_primary: role == "Primary",
        is_peer_primary: peer_role == "Primary",
        // The flag `s` says that I/O is suspended, and `u` that the user has paused syncs.
        is_frozen: flags.starts_with('s'),
        is_sync_paused: flags.contains('u'),
        disk: parse_disk(disk),
        peer_disk: parse_disk(peer_disk),
        is_verifying: field(words, "cs:Verify").is_some(),
        ..Device::default()
    };
    Some((minor, device))
}

fn parse_link(connection: &str) -> Link {
    let is_sync = ["Sync", "WFBitMap", "Ahead", "Behind"].iter().any(|word| connection.contains(word));
    match connection {
        "StandAlone" | "Unconfigured" => Link::StandAlone,
        "Connected" | "VerifyS" | "VerifyT" => Link::Connected,
        _ if is_sync => Link::Syncing,
        _ => Link::Listening,
    }
}

fn parse_disk(disk: &str) -> Disk {
    match disk {
        "Diskless" | "Failed" => Disk::Missing,
        "Inconsistent" => Disk::Inconsistent,
        "Outdated" => Disk::Outdated,
        "Consistent" => Disk::Consistent,
        "UpToDate" => Disk::UpToDate,
        _ => Disk::Unknown,
    }
}

/// Reads the line with the counters. Other lines change nothing.
fn parse_counters(words: &[&str], device: &mut Device, needs_flushes: impl Fn() -> bool) {
    if let Some(out_of_sync) = field(words, "oos:")
        && let Ok(kib) = out_of_sync.parse::<u64>()
    {
        device.out_of_sync = kib << 10;
    }

    // After a failed flush, DRBD still reports the disk as up to date, but never flushes it again (`drbd_flush`). The
    // only sign is that the write ordering `wo` is no longer `f`. The disk of such a secondary is treated as missing.
    let has_stopped_flushing = field(words, "wo:").is_some_and(|ordering| ordering != "f");
    if has_stopped_flushing && !device.is_primary && needs_flushes() {
        device.disk = Disk::Missing;
    }
}

/// Reads the two lines with the progress of a sync. Other lines change nothing.
fn parse_progress(line: &str, device: &mut Device) {
    if line.starts_with('\t')
        && let Some((_, percent)) = line.split_once("sync'ed:")
    {
        let whole_percent = percent.split('.').next().unwrap_or_default();
        device.percent = whole_percent.trim().parse().unwrap_or(0);
    }

    if let Some(rest) = line.trim_start().strip_prefix("finish: ") {
        let time = rest.split(' ').next().unwrap_or_default();
        if let Some(seconds) = parse_seconds(time) {
            device.seconds_left = seconds;
        }
    }
}

/// Parses a time such as `0:01:05`.
fn parse_seconds(time: &str) -> Option<u32> {
    let mut seconds: u32 = 0;
    for part in time.split(':') {
        let part: u32 = part.parse().ok()?;
        seconds = seconds.checked_mul(60)?.checked_add(part)?;
    }
    Some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secondary_that_is_still_frozen_can_prepare_its_sync() {
        let state = |role| format!("1: cs:WFConnection ro:{role}/Unknown ds:UpToDate/DUnknown C s-----");
        assert_eq!(
            ["Secondary", "Primary"].map(|role| parse(&state(role), |_| true)[&1].allows_tasks()),
            [true, false]
        );
    }

    #[test]
    fn disk_is_unused_only_if_its_own_counter_says_so() {
        let state = "version: 8.4.11\n 7: cs:Unconfigured\n\
             17: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----\n    ns:0 bm:0 lo:0 pe:0 ap:3\n\
             20000: cs:NetworkFailure ro:Primary/Unknown ds:UpToDate/DUnknown C s-----\n    ns:0 bm:0 lo:2 pe:0 ap:2\n";
        assert_eq!([7, 17, 20_000, 20_001].map(|minor| is_disk_unused(state, minor)), [false, true, false, false]);
    }

    #[test]
    fn only_a_failed_flush_counts_as_a_failed_disk() {
        let state =
            |it| format!("1: cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----\n    ep:1 wo:{it}");
        let look = |(state, needs_flushes): (String, bool)| {
            (parse(&state, |_| needs_flushes)[&1].disk, is_flushing(&state, 1))
        };
        let found = [(state("f"), true), (state("d"), false), (state("d"), true)].map(look);
        assert_eq!(found, [(Disk::UpToDate, true), (Disk::UpToDate, false), (Disk::Missing, false)]);
    }

    #[test]
    fn state_of_the_kernel_is_read() {
        let devices = parse(
            "version: 8.4.11 (api:1/proto:86-101)\n \
             7: cs:Unconfigured\n\
             20000: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r-----\n    ns:0 nr:160 oos:249224\n\
             \t[>...................] sync'ed: 17.7% (249224/262144)K\n\tfinish: 0:01:05 speed: 3,812\n\
             20001: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C s---d-\n\
             20002: cs:StandAlone ro:Secondary/Unknown ds:Consistent/Outdated   r--u--\n\
             20003: cs:StandAlone ro:Secondary/Unknown ds:UpToDate/DUnknown C r-----\n    ns:0 ep:1 wo:d oos:0\n",
            |_| true,
        );
        let plain = Device { peer_disk: Disk::Unknown, ..Device::default() };
        let target = Device {
            link: Link::Syncing,
            is_peer_primary: true,
            disk: Disk::Inconsistent,
            percent: 17,
            seconds_left: 65,
            out_of_sync: 249_224 << 10,
            ..plain
        };
        let frozen = Device { link: Link::Listening, is_primary: true, is_frozen: true, disk: Disk::UpToDate, ..plain };
        let alone = Device { disk: Disk::Consistent, peer_disk: Disk::Outdated, is_sync_paused: true, ..plain };
        let expected = [
            (7, plain),
            (20_000, Device { peer_disk: Disk::UpToDate, ..target }),
            (20_001, frozen),
            (20_002, alone),
            (20_003, plain),
        ];
        assert_eq!(devices, expected.into());
    }
}
