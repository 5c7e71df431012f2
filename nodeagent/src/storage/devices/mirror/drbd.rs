//! Carries out one [`Action`] on one copy, with the programs of drbd-utils for DRBD 8.4.
//!
//! A copy is two sparse files behind loop devices: the data, and DRBD's metadata. Its DRBD resource is not listed in
//! the machine's DRBD configuration, so it and an operator's own DRBD setup do not affect each other.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::agent::MirrorOrder;
use cluster::{Extent, StorageSettings, VolumeId};
use decide::mirror::{Action, Device, Disk, Link};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;

use super::super::{find, load, run, run_file};
use super::{copy_files, durability, metadata, proc_drbd};
use crate::host::error::Step as _;
use crate::host::files::missing_is_fine;
use crate::storage::block::loop_device;
use crate::storage::error::{Result, StorageError};

const PACKAGE: &str = "drbd-utils";
/// The usual places of the program that `drbdsetup` executes when it has found DRBD 8.4.
const DRBDSETUP_84: [&str; 2] = ["/usr/lib/drbd/drbdsetup-84", "/lib/drbd/drbdsetup-84"];
/// Time after which a program of drbd-utils is killed.
const PROGRAM_WITHIN: Duration = Duration::from_secs(120);
/// Time in which the peer's port must answer a probe.
const PROBE_WITHIN: Duration = Duration::from_secs(2);
/// Pause before each check that the loop devices are idle. A request that DRBD has passed on reaches its loop device
/// within this time.
const IDLE_CHECK_PAUSE: Duration = Duration::from_secs(1);
/// DRBD's network options. DRBD sends a ping after a second without a packet.
const NETWORK_OPTIONS: &str = "--protocol=C --ping-int=1 --connect-int=1 --cram-hmac-alg=sha256 --verify-alg=crc32c";
/// The link counts as broken if a ping is not answered within half a second.
const PING_LIMIT: &str = "--ping-timeout=5";
/// In the tunnel it is 1.5 s, because a ping waits in one queue with the data of all mirrors. Each new connection would
/// wait that long too, unless it has a limit of its own.
const PING_LIMIT_IN_TUNNEL: &str = "--ping-timeout=15 --socket-check-timeout=5";
/// DRBD drops a peer that has not completed a write within 10 s (4 times 2.5 s). The buffers are enough for a sync at
/// 700 MiB/s.
const LINK_LIMITS: &str = "--timeout=25 --ko-count=4 --max-buffers=36864";
/// A sync keeps holes of this size unallocated, instead of filling them with zeros.
const HOLE_BYTES: u32 = 256 << 10;

/// Name of the file in a copy's run directory that holds the two addresses of its link. drbdsetup identifies a link by
/// these addresses.
const ENDS: &str = "ends";
/// Name of the file in a copy's run directory that says that the agent has turned DRBD's flushes off. `/proc/drbd` shows
/// the same after a flush has failed.
const FLUSHES_OFF: &str = "flushes-off";

/// Whether the copy with that run directory relies on DRBD's flushes.
pub fn needs_flushes(directory: &Path) -> bool {
    !directory.join(FLUSHES_OFF).exists()
}

/// Checks that the programs are there, and loads the kernel module. Errs with what to install.
pub fn check() -> Result<()> {
    for program in ["drbdadm", "drbdsetup", "drbdmeta"] {
        find(program, PACKAGE)?;
    }
    load("drbd")?;
    let version = fs::read_to_string("/sys/module/drbd/version").unwrap_or_default();
    if !is_supported(&version) {
        return Err(StorageError::DrbdVersion(version.trim().to_owned()));
    }
    Ok(())
}

/// Never widen this to DRBD 9, although that can emulate 8.4: its `disconnect` ends the freeze of writes.
pub fn is_supported(version: &str) -> bool {
    version.starts_with("8.4.")
}

/// Runs a program of drbd-utils, and returns its output.
pub fn run_program(program: &'static str, arguments: &[&str]) -> Result<String> {
    // Each takeover calls it twice, and the detour costs as much as the call.
    match DRBDSETUP_84.map(Path::new).into_iter().find(|file| program == "drbdsetup" && file.is_file()) {
        Some(file) => run_file(file, program, arguments, PROGRAM_WITHIN),
        None => run(program, PACKAGE, arguments, PROGRAM_WITHIN),
    }
}

pub fn device_of(minor: u32) -> PathBuf {
    format!("/dev/drbd{minor}").into()
}

/// One copy on this node.
#[derive(Clone, Debug)]
pub struct Resource {
    /// The number of its device, which is also its TCP port.
    pub minor: u32,
    pub volume: VolumeId,
    /// The folder with the copies of this cluster, on the storage's disk.
    pub copies: PathBuf,
    /// The copy's run directory: its own directory in the agent's run folder.
    pub directory: PathBuf,
    pub order: MirrorOrder,
    /// The address at which this copy listens.
    pub address: Option<IpAddr>,
}

impl Resource {
    pub fn carry_out(&self, action: Action) -> Result<()> {
        match action {
            Action::Up { creates } => {
                let result = self.up(creates);
                // A resource that is only partly set up would look like a device whose disk has failed.
                if result.is_err() {
                    let _ = self.down();
                }
                result
            }
            Action::Down => self.down(),
            Action::RemoveDropped => Ok(copy_files::remove(&self.copies, self.volume).step("remove its files")?),
            Action::Enlarge => {
                self.enlarge_files()?;
                Ok(self.enlarge_loop_device().step("enlarge its loop device")?)
            }
            // The added parts of both data files are zeros, and need no sync. DRBD accepts `--assume-clean` only while
            // it is connected.
            Action::Resize { is_connected: true } => self.on_device("resize", "--assume-clean"),
            Action::Resize { is_connected: false } => self.on_device("resize", "--assume-peer-has-space"),
            Action::WriteThrough => self.write_through(),
            Action::Flush => Ok(File::open(self.data())?.sync_all()?),
            Action::Tune => self.tune(),
            Action::PauseSync(true) => self.on_device("pause-sync", ""),
            Action::PauseSync(false) => self.on_device("resume-sync", ""),
            Action::ProbePeer => self.probe_peer(),
            Action::Connect { discards } => self.connect(discards),
            Action::Disconnect | Action::AbortStalledSync => self.on_link("disconnect", &["--force"]),
            // Without `--force`, a primary tells its peer to mark itself as outdated before it disconnects. DRBD does
            // that because a fencing policy is set (`conn_try_disconnect` in drbd_nl.c).
            Action::OutdatePeer => self.on_link("disconnect", &[]),
            Action::Promote { is_alone: true } => self.on_device("primary", "--force"),
            Action::Promote { is_alone: false } => self.on_device("primary", ""),
            Action::Demote => self.on_device("secondary", ""),
            Action::Resume => self.on_device("resume-io", ""),
            Action::FailWrites => self.fail_writes(),
        }
    }

    pub(super) fn name(&self) -> String {
        format!("quorate-{}", self.minor)
    }

    /// Returns the version of the mirror that added this copy. Its files are named after that.
    pub(super) fn born(&self) -> u64 {
        self.order.own.as_ref().map_or(0, |own| own.born)
    }

    pub fn data(&self) -> PathBuf {
        copy_files::data_of(&self.copies, self.volume, self.born())
    }

    pub fn metadata(&self) -> PathBuf {
        self.data().with_file_name("metadata")
    }

    /// Reads the state of its device from the kernel.
    pub fn device(&self) -> io::Result<Option<Device>> {
        let mut devices = proc_drbd::parse(&proc_drbd::read()?, |_| needs_flushes(&self.directory));
        Ok(devices.remove(&self.minor))
    }

    /// Runs a command of drbdsetup on its device.
    fn on_device(&self, verb: &str, options: &str) -> Result<()> {
        let minor = self.minor.to_string();
        let mut arguments = vec![verb, &minor];
        arguments.extend(options.split_whitespace());
        run_program("drbdsetup", &arguments)?;
        Ok(())
    }

    /// Runs a command of drbdsetup on its link.
    fn on_link(&self, verb: &str, options: &[&str]) -> Result<()> {
        // The order may have other addresses by now, so those of the last `connect` are read.
        let ends = fs::read_to_string(self.directory.join(ENDS))?;
        let mut arguments = vec![verb];
        arguments.extend(ends.split(' '));
        arguments.extend(options);
        run_program("drbdsetup", &arguments)?;
        Ok(())
    }

    /// Makes the loop device of the data as large as its file.
    fn enlarge_loop_device(&self) -> io::Result<()> {
        let path = fs::read_link(self.directory.join("data"))?;
        let device = File::open(path)?;
        loop_device::follow_size(&device)
    }

    /// Sets the file attribute `S` (synchronous writes) on the data file, which makes each later write durable. Then
    /// flushes the earlier writes, and turns off DRBD's flushes.
    fn write_through(&self) -> Result<()> {
        let file = File::open(self.data())?;
        let flag_result = ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::SYNC));
        // A file system that does not support the attribute is no error here, because a separate alarm reports it.
        let is_unsupported = matches!(flag_result, Err(Errno::NOTTY | Errno::OPNOTSUPP));
        if !is_unsupported {
            flag_result.step("set the flags of its file")?;
        }
        file.sync_all()?;

        // A failure costs only speed, so it must not keep the copy from connecting.
        if let Err(error) = self.stop_flushing() {
            tracing::warn!(
                port = self.minor,
                error = crate::chain(&error),
                "DRBD keeps its flushes, which slows writes"
            );
        }
        Ok(())
    }

    /// Keeps DRBD from flushing a file whose writes are durable anyway. Each flush would commit the time of the file's
    /// last change, which costs a secondary two more flushes of its disk for each synced write.
    fn stop_flushing(&self) -> Result<()> {
        // On Btrfs the file attribute `S` does not make a new hole durable.
        if !durability::writes_through(&self.data()) || durability::is_btrfs(&self.copies) {
            return Ok(missing_is_fine(fs::remove_file(self.directory.join(FLUSHES_OFF)))?);
        }
        if !proc_drbd::is_flushing(&proc_drbd::read()?, self.minor) {
            return Ok(());
        }
        fs::write(self.directory.join(FLUSHES_OFF), "")?;
        // Keep `disk-drain`. Without it DRBD confirms barriers out of order, and its primary then breaks the link
        // (`drbd_may_finish_epoch`).
        self.on_device("disk-options", "--disk-flushes=no")
    }

    /// Returns the rate of syncs, in bytes a second.
    pub fn sync_rate(&self) -> u64 {
        // A leader of an older version sends no rate, which arrives as 0.
        if self.order.sync_rate == 0 { StorageSettings::SYNC_RATE } else { self.order.sync_rate }
    }

    /// Returns DRBD's options for syncs. While a container uses the disk, a sync slows down to half of its rate.
    pub(super) fn sync_options(&self) -> [(&'static str, String); 4] {
        let rate = self.sync_rate();
        let in_kib = |bytes: u64| format!("{}k", bytes >> 10);
        // On Btrfs a sync must not punch holes, because the file attribute `S` does not make a new hole durable there.
        let hole_bytes = if durability::is_btrfs(&self.copies) { 0 } else { HOLE_BYTES };
        [
            ("c-max-rate", in_kib(rate)),
            ("c-min-rate", in_kib(rate / 2)),
            ("resync-rate", in_kib(rate / 16)),
            ("rs-discard-granularity", hole_bytes.to_string()),
        ]
    }

    /// Sets the rate of syncs, and the time limits of the link if there is one.
    fn tune(&self) -> Result<()> {
        let sync_options = self.sync_options().map(|(name, value)| format!("--{name}={value}"));
        self.on_device("disk-options", &sync_options.join(" "))?;

        let has_link = self.device()?.is_some_and(|device| device.link != Link::StandAlone);
        if has_link {
            let limits: Vec<&str> = LINK_LIMITS.split(' ').collect();
            self.on_link("net-options", &limits)?;
        }
        Ok(())
    }

    /// Returns [`cluster::Seed::generations`].
    pub fn generations(&self) -> Result<Vec<u64>> {
        // A seed relies on the bitmap to record all later writes. DRBD records every write there only while the device
        // is disconnected.
        let is_disconnected = self.device()?.is_some_and(|device| device.link == Link::StandAlone);
        if !is_disconnected {
            return Err(StorageError::Busy);
        }
        let output = run_program("drbdsetup", &["get-gi", &self.minor.to_string()])?;
        metadata::generations(&output).ok_or(StorageError::Tool { tool: "drbdsetup", output })
    }

    /// Starts DRBD's comparison of one extent of both copies. DRBD marks the blocks that differ as out of sync.
    pub fn compare(&self, Extent { start, end }: Extent) -> Result<()> {
        self.on_device("verify", &format!("--start={} --stop={}", start / 512, end / 512))
    }

    /// Returns the two ends of the link: that of this node, and that of the peer.
    fn ends(&self) -> Result<[SocketAddr; 2]> {
        let (Some(own), Some(peer)) = (self.address, self.order.peer_address()) else {
            return Err(StorageError::NoMirrorAddress);
        };
        let port = self.minor as u16;
        Ok([SocketAddr::new(own, port), SocketAddr::new(peer, port)])
    }

    /// Errs unless the peer's port accepts a connection.
    fn probe_peer(&self) -> Result<()> {
        let [_, peer] = self.ends()?;
        TcpStream::connect_timeout(&peer, PROBE_WITHIN)?;
        Ok(())
    }

    fn connect(&self, discards_own_data: bool) -> Result<()> {
        let with_family = |end: SocketAddr| if end.is_ipv4() { format!("ipv4:{end}") } else { format!("ipv6:{end}") };
        let ends = self.ends()?.map(with_family).join(" ");
        fs::write(self.directory.join(ENDS), &ends)?;

        let name = self.name();
        // The secret changes whenever the log makes one copy the only current one. So a frozen former primary cannot
        // reconnect, which would resume its writes.
        let secret = format!("--shared-secret={:032x}", self.order.secret);
        let mut arguments = vec!["connect", &name];
        arguments.extend(ends.split(' '));
        arguments.extend(NETWORK_OPTIONS.split_whitespace());
        let ping_limit = if self.order.tunnel.is_some() { PING_LIMIT_IN_TUNNEL } else { PING_LIMIT };
        arguments.extend(ping_limit.split(' '));
        arguments.extend(LINK_LIMITS.split(' '));
        arguments.push(&secret);
        if discards_own_data {
            arguments.push("--discard-my-data");
        }
        run_program("drbdsetup", &arguments)?;
        Ok(())
    }

    /// Makes the writes of a primary fail: detaches its disk, and then ends the freeze.
    fn fail_writes(&self) -> Result<()> {
        let detach_result = if self.has_disk()? { self.detach() } else { Ok(()) };
        // Resume only if the disk is gone, because a device that still has its disk would acknowledge the writes. The
        // kernel's state is checked for that, whatever `detach` has returned.
        if self.has_disk()? {
            detach_result?;
            return Err(StorageError::Busy);
        }
        self.on_device("resume-io", "")
    }

    fn has_disk(&self) -> io::Result<bool> {
        Ok(self.device()?.is_some_and(|device| device.disk != Disk::Missing))
    }

    /// Detaches the disk of a primary. Errs while the disk still has open requests.
    ///
    /// DRBD detaches a primary only by force, which aborts the open requests. The kernel panics if an aborted request
    /// succeeds later (`drbd_request_endio`).
    fn detach(&self) -> Result<()> {
        // `suspend-io` would hang if the disk hangs. A frozen device already sends no new requests, so its disk can be
        // checked first.
        let is_frozen = self.device()?.is_some_and(|device| device.is_frozen);
        if is_frozen {
            self.check_disk_is_idle()?;
        }
        // A suspended device sends its disk no new requests (`drbd_send_and_submit`). A freeze alone is not enough,
        // because it ends when the peer connects.
        self.on_device("suspend-io", "")?;
        self.check_disk_is_idle()?;
        self.on_device("detach", "--force")
    }

    /// Errs unless the disk of this suspended device has answered all its requests. May wait some seconds for that.
    fn check_disk_is_idle(&self) -> Result<()> {
        if proc_drbd::is_disk_unused(&proc_drbd::read()?, self.minor) {
            return Ok(());
        }

        // DRBD's counter also includes writes that are queued behind frozen writes, because they overlap or the
        // activity log is full. Queued writes never reach the disk, and end only after the detach. So check the loop
        // devices instead.
        let loop_devices = self.loop_devices()?;
        if loop_devices.is_empty() {
            return Err(StorageError::DiskBusy);
        }
        // Check twice. A write that waits for its flush is not visible at the first check, but has moved on by the
        // second.
        for _ in 0..2 {
            std::thread::sleep(IDLE_CHECK_PAUSE);
            if !loop_devices.iter().all(|device| loop_device::is_idle(device)) {
                return Err(StorageError::DiskBusy);
            }
        }
        Ok(())
    }

    /// Returns the loop devices beneath its device.
    fn loop_devices(&self) -> io::Result<Vec<PathBuf>> {
        let listing = loop_device::settings(&device_of(self.minor)).join("slaves");
        let mut devices = Vec::new();
        for entry in fs::read_dir(listing)? {
            devices.push(Path::new("/dev").join(entry?.file_name()));
        }
        Ok(devices)
    }
}
