//! Measures each mounted volume for [`decide::gauges`] and [`decide::trims`]: the room that its file system may take, the
//! room that it should give back, and the requests that its device does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use cluster::{Moment, Span};
use decide::gauges::{Allowance, Disks, Requests};

use decide::trims::Trims;

use super::size_of;
use super::trim::{self, ThinFile};
use crate::host::clock;
use crate::storage::block::{ext4, loop_device};

/// Shortest time over which a stall is judged.
const SAMPLE_MIN: Span = Span::millis(900);

/// The size and limit of a volume are set again after this time, or after that many sectors were written.
const FIT_EVERY: Span = Span::seconds(4);
const FIT_SECTORS: u64 = 2_048;

/// Keyed by the folder of the mount, or by anything else that stands for one use of a device.
#[derive(Default)]
pub struct Gauges(Mutex<BTreeMap<PathBuf, Gauge>>);

#[derive(Default)]
struct Gauge {
    device: Option<PathBuf>,
    allowance: Allowance,
    trims: Trims,
    /// The unreadable blocks that have been discarded.
    discarded_blocks: BTreeSet<u64>,
    sample: Option<(Moment, Requests)>,
    /// The last look that found a stall.
    stalled_at: Option<Instant>,
    is_stalled: bool,
    /// The first of the looks that have all found a request hanging.
    hangs_since: Option<Instant>,
    /// The sample at which its limit was last set.
    fitted: Option<(Moment, Requests)>,
}

fn requests(device: &Path) -> Option<Requests> {
    let text = fs::read_to_string(loop_device::settings(device).join("stat")).ok()?;
    let fields: Vec<u64> = text.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    let sum = |places: &[usize]| places.iter().filter_map(|place| fields.get(*place)).sum();
    Some(Requests {
        completed: sum(&[0, 4, 11]),
        waited_ms: sum(&[3, 7, 14]),
        in_flight: sum(&[8]),
        busy_ms: sum(&[9]),
        changed: sum(&[6, 13]),
    })
}

impl Gauges {
    fn all(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Gauge>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn forget(&self, mount: &Path) {
        self.all().remove(mount);
    }

    pub fn retain(&self, keeps: impl Fn(&Path) -> bool) {
        self.all().retain(|mount, _| keeps(mount));
    }

    /// Reads the counters of the mount's device, which `find` names. Never blocks. Returns [`Gauges::hangs_for`].
    pub fn sample(&self, mount: &Path, find: impl FnOnce() -> Option<PathBuf>) -> Option<Duration> {
        let mut all = self.all();
        let device = all.get(mount).and_then(|gauge| gauge.device.clone()).or_else(find)?;
        let (now, requests, gauge) = (clock::now(), requests(&device)?, all.entry(mount.to_owned()).or_default());
        gauge.device = Some(device);
        let (then, before) = *gauge.sample.get_or_insert((now, requests));
        let span = now.since(then);
        if span >= SAMPLE_MIN {
            (gauge.sample, gauge.is_stalled) = (Some((now, requests)), requests.has_stalled(&before, span));
            gauge.stalled_at = gauge.is_stalled.then(Instant::now).or(gauge.stalled_at);
            gauge.hangs_since = requests.hangs(&before, span).then(|| gauge.hangs_since.unwrap_or_else(Instant::now));
        }
        gauge.hangs_since.map(|since| since.elapsed())
    }

    /// Returns for how long the device has not answered. One that is merely slow answers.
    pub fn hangs_for(&self, mount: &Path) -> Option<Duration> {
        Some(self.all().get(mount)?.hangs_since?.elapsed())
    }

    /// Counts a hang only from the next sample on.
    pub fn excuse(&self, mount: &Path) {
        self.all().entry(mount.to_owned()).and_modify(|gauge| gauge.hangs_since = None);
    }

    /// Whether the mount's size and limit should be set now. It then counts as done.
    pub fn is_fit_due(&self, mount: &Path) -> bool {
        let mut all = self.all();
        let Some(Gauge { sample: Some((now, requests)), fitted, trims, .. }) = all.get_mut(mount) else { return true };
        let is_due = trims.pass().is_some()
            || fitted.is_none_or(|(then, before)| {
                now.since(then) >= FIT_EVERY || requests.changed.abs_diff(before.changed) >= FIT_SECTORS
            });
        *fitted = if is_due { Some((*now, *requests)) } else { *fitted };
        is_due
    }

    pub fn has_stalled(&self, mount: &Path, since: Instant) -> bool {
        self.all().get(mount).is_some_and(|it| it.is_stalled || it.stalled_at.is_some_and(|last| last >= since))
    }

    /// Returns the free bytes of the mounted file system that `disks` have no room for.
    /// `is_trimmed`: it is mounted without `discard`.
    pub fn unbacked(&self, mount: &Path, image: &Path, disks: &Disks, is_trimmed: bool) -> io::Result<u64> {
        let room = rustix::fs::statvfs(mount.join("mount"))?;
        let (free, used) = (room.f_bfree * room.f_frsize, (room.f_blocks - room.f_bfree) * room.f_frsize);
        let allowed = self.with(mount, |gauge| {
            if is_trimmed {
                gauge.trims.look(clock::now(), used, disks);
            }
            // New files may lie elsewhere in the copy, so free blocks that are still allocated count as used.
            gauge.allowance.look(clock::now(), used + gauge.trims.kept(), disks)
        });
        // An image that cannot grow would fail its own file system, so that one refuses new blocks instead.
        let is_limited_inside = image.exists() && limit_image(image, allowed == 0)?;
        let margin = if is_limited_inside { disks.bytes_free / 4 * 3 } else { 0 };
        Ok(free.saturating_sub(allowed.max(margin)))
    }

    /// Makes a trim of the mount due at once if much has been freed.
    pub fn hurry_trim(&self, mount: &Path) {
        self.with(mount, |gauge| gauge.trims.hurry(clock::now()));
    }

    /// Gives free blocks of the mount back for about `limit`, as far as that is due. Blocks while the device does.
    pub fn trim(&self, mount: &Path, copy: &ThinFile, limit: Duration) {
        let top = mount.join("mount");
        let mut discarded = self.with(mount, |gauge| std::mem::take(&mut gauge.discarded_blocks));
        discarded.retain(|offset| copy.unreadable_blocks.contains(offset));
        for &offset in &copy.unreadable_blocks {
            if !discarded.contains(&offset) && trim::discard_if_free(&top, offset).unwrap_or(false) {
                discarded.insert(offset);
            }
        }
        self.with(mount, |gauge| gauge.discarded_blocks = discarded);

        let Some(pass) = self.with(mount, |gauge| gauge.trims.pass()) else { return };
        // It fails while a backup has a snapshot of the device, which takes no discards.
        match trim::continue_pass(&top, &copy.path, pass, limit) {
            Ok((position, bytes)) => self.with(mount, |gauge| gauge.trims.advance(clock::now(), position, bytes)),
            Err(error) => {
                tracing::debug!(mount = %mount.display(), %error, "a volume cannot be trimmed now");
                self.with(mount, |gauge| gauge.trims.fail(clock::now()));
            }
        }
    }

    fn with<T>(&self, mount: &Path, work: impl FnOnce(&mut Gauge) -> T) -> T {
        work(self.all().entry(mount.to_owned()).or_default())
    }
}

/// Returns false if the image of the shared disk is not mounted.
fn limit_image(image: &Path, is_full: bool) -> io::Result<bool> {
    let mounted = fs::read_dir("/sys/fs/ext4")?.flatten().map(|entry| entry.file_name());
    let mut loops =
        mounted.filter(|name| name.as_bytes().starts_with(b"loop")).map(|name| Path::new("/dev").join(name));
    let Some(device) = loops.find(|device| loop_device::has(device, image).unwrap_or(false)) else { return Ok(false) };
    let bytes = size_of(&device);
    // The file system may be a little smaller than its device, and cannot reserve more than it has.
    let limited = ext4::keep_back(&device, bytes, 0, if is_full { bytes - bytes / 100 } else { 0 });
    limited.or_else(|_| ext4::keep_back(&device, bytes, 0, bytes.saturating_sub(16 << 20))).map(|()| true)
}
