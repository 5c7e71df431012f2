//! Reads the cgroups of containers: what they use, and whether they ran out of memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use cluster::{DiskId, Exit};
use proto::wire;
use rustix::fs::{Mode, OFlags, StatVfs};

use super::Containers;
use crate::host::cgroups::{self, Hierarchies};
use crate::host::starters::leaf_of;
use crate::host::workload;
use crate::runtime::oci;
use crate::storage::volume::usage::AreaSizes;
use crate::storage::{disks, jobs};

/// Time for all file systems to say how full they are. The leader waits twice as long.
const FILL_WITHIN: Duration = Duration::from_secs(1);

/// Asks file systems how full they are, each on a thread of its own, because a share may hang. It has the paths that have
/// not answered yet, and does not ask those again.
#[derive(Default)]
pub(super) struct FillLevels(Arc<Mutex<BTreeSet<PathBuf>>>);

impl FillLevels {
    /// With a `device`, it gives no answer unless `path` lies on that.
    fn ask(&self, path: PathBuf, is_image: bool, device: Option<u64>) -> mpsc::Receiver<wire::FileSystemUsage> {
        let ((answer, answered), open) = (mpsc::channel(), Arc::clone(&self.0));
        let _ = std::thread::Builder::new().spawn(move || {
            let open = || open.lock().unwrap_or_else(PoisonError::into_inner);
            open().insert(path.clone()).then_some(())?;
            let room = room_at(&path, device);
            open().remove(&path);
            let room = room?;
            let blocks = [room.f_blocks, room.f_blocks.saturating_sub(room.f_bfree), room.f_bavail];
            let [bytes, used_bytes, free_bytes] = blocks.map(|blocks| blocks.saturating_mul(room.f_frsize));
            let (inodes, used_inodes) = (room.f_files, room.f_files.saturating_sub(room.f_ffree));
            answer.send(wire::FileSystemUsage { bytes, used_bytes, free_bytes, inodes, used_inodes, is_image }).ok()
        });
        answered
    }
}

fn room_at(path: &Path, device: Option<u64>) -> Option<StatVfs> {
    let top = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let is_right = device.is_none_or(|device| rustix::fs::fstat(&top).is_ok_and(|found| found.st_dev == device));
    is_right.then(|| rustix::fs::fstatvfs(&top).ok())?
}

impl Containers {
    /// Returns `exit` with what only this node can tell about it.
    pub fn explained(&self, workload: &workload::Workload, exit: Exit) -> Exit {
        let is_system = || {
            let known = self.known((workload.container, workload.epoch));
            known.is_ok_and(|(runtime, workload)| runtime.runs_init(&workload))
        };
        match exit {
            Exit::Signal(9) if self.ran_out_of_memory(workload) => Exit::OutOfMemory,
            // Only reboot(2) ends an init by these signals.
            Exit::Signal(1) if is_system() => Exit::Rebooted,
            Exit::Signal(2) if is_system() => Exit::PoweredOff,
            exit => exit,
        }
    }

    /// Whether the kernel has killed a process of the workload for want of memory, as far as its cgroup still
    /// tells.
    fn ran_out_of_memory(&self, workload: &workload::Workload) -> bool {
        let group = self.greeting(workload).and_then(|greeting| oci::cgroups_path(&greeting, &leaf_of(workload)));
        group.is_some_and(|group| Hierarchies::find().oom_kills(&group) > 0)
    }

    /// Resource usage of one container or of all.
    pub fn usage(&self, asked: wire::Measure, sizes: &AreaSizes) -> wire::UsageFound {
        let hierarchies = Hierarchies::find();
        let mut greetings = BTreeMap::new();
        let alive = self.found().unwrap_or_default().into_iter().filter(|(_, found)| found.alive);
        let wanted = alive.filter(|(_, found)| asked.container == 0 || found.workload.container.0 == asked.container);
        let containers = wanted.filter_map(|(runtime, found)| {
            let workload = found.workload;
            let place = (workload.policy, workload.incarnation);
            let greeting = greetings.entry(place).or_insert_with(|| self.greeting(&workload)).as_ref()?;
            let leaf = leaf_of(&workload);
            // Even if the guard has no cgroups of its own, the runtime has made some.
            let own = greeting.cgroup.as_ref().map(|branch| Path::new(branch).join(&leaf));
            let (usage, first) =
                hierarchies.usage(&own.or_else(|| oci::cgroups_path(greeting, &leaf))?, asked.processes)?;
            let (container, epoch) = (workload.container, workload.epoch);
            let (copied_bytes, copy_bytes) = jobs::progress(&self.room_of_job((container, epoch))).unwrap_or_default();
            let (volume, is_image) = (self.storages.volume_of(&leaf), runtime.has_image(&workload));
            let area_bytes = volume.as_ref().map_or(0, |volume| sizes.of(volume));
            // An image is mounted only where the container lives.
            let path = match volume {
                _ if is_image => first.map(|pid| format!("/proc/{pid}/root").into()),
                volume => volume.map(|volume| volume.folder().to_owned()),
            };
            let fill = path.map(|path| self.fill_levels.ask(path, is_image, None));
            let mounted = first.map(|pid| disks::mounted(self.run_dir(), &leaf, pid)).unwrap_or_default();
            let ask = |(disk, device, top): (DiskId, _, _)| (disk.0, self.fill_levels.ask(top, true, Some(device)));
            let disks: Vec<_> = mounted.into_iter().map(ask).collect();
            let (container, epoch) = (container.0, epoch.0);
            Some((
                wire::ContainerUsage { container, epoch, copied_bytes, copy_bytes, area_bytes, ..usage },
                fill,
                disks,
            ))
        });
        let (containers, until): (Vec<_>, _) = (containers.collect(), Instant::now() + FILL_WITHIN);
        let answer = |fill: mpsc::Receiver<_>| fill.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
        let containers = containers.into_iter().map(|(usage, fill, disks)| {
            let disks = disks.into_iter().map(|(disk, fill)| wire::DiskUsage { disk, file_system: answer(fill) });
            wire::ContainerUsage { volume: fill.and_then(answer), disks: disks.collect(), ..usage }
        });
        wire::UsageFound { containers: containers.collect(), node: Some(cgroups::node()) }
    }
}
