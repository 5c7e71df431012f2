//! The contract of [`StorageDriver`], which every kind of storage must meet. Volumes are mounted as a starter would.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use cluster::agent::{AreaJob, AreaOperation, JobOrder, Loan, WatchedVolume};
use cluster::{
    AreaMethod, BootId, ClusterId, ContainerId, DiskId, DiskOperation, Epoch, Generation, Incarnation, Name, NodeId,
    Revision, Storage, StorageKind, VolumeId,
};
use guard::containment::Writes;
use proto::wire::AreaFound;
use rustix::mount::{MountAttrFlags, MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::block::{self, Access, ext4, image, loop_device};
use super::claims::Claim;
use super::devices::{Engine, Opened};
use super::disks::program::Operation;
use super::jobs::Outcome;
use super::volume::attach;
use super::{StorageDriver, StorageError, Storages, VolumeSpec, disks};
use crate::host::progress::Progress;
use crate::host::starters::leaf;

pub const GENERATION: Generation = Generation { number: 2, id: 7 };
const BYTES: u64 = 64 << 20;
const DISK: DiskId = DiskId(9);

/// Returns the storages of node 3 in cluster 1, for tests that mount nothing.
pub fn storages() -> Storages {
    storages_in(Path::new("/nowhere"))
}

pub fn storages_in(run_dir: &Path) -> Storages {
    Storages::new(ClusterId(1), GENERATION, NodeId(3), run_dir)
}

/// Runs `test` on a thread with a mount namespace of its own, if this machine can mount images.
pub fn with_own_mounts(test: impl FnOnce() + Send + 'static) {
    if let Err(reason) = image::possible() {
        return crate::not_run::not_run("", &crate::chain(&reason));
    }
    let alone = move || {
        // SAFETY: no other thread shares what this one leaves.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("a mount namespace");
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("for itself");
        test();
    };
    std::thread::spawn(alone).join().expect("the test does not panic");
}

/// Whether `tar` can make archives here. Otherwise reports that the test was not run.
pub fn has_zstd() -> bool {
    let missing = |error: &_| crate::not_run::not_run("", &format!("archives need zstd: {error}"));
    std::process::Command::new("zstd").arg("--version").output().inspect_err(missing).is_ok()
}

/// Returns the kind after `kind`, at the same place. A new kind does not compile until it is in this chain.
fn next_kind(kind: &StorageKind) -> Option<StorageKind> {
    match kind.clone() {
        StorageKind::Directory { path } => Some(StorageKind::Local { path }),
        StorageKind::Local { path } => Some(StorageKind::Loop { path, bytes: BYTES, protected: false }),
        StorageKind::Loop { path, .. } => {
            Some(StorageKind::Rbd { path, bytes: BYTES, pool: FILES.into(), user: "".into(), config: "".into() })
        }
        StorageKind::Rbd { .. } | StorageKind::Mirror { .. } | StorageKind::San { .. } => None,
    }
}

/// The pool that stands for [`Files`].
pub const FILES: &str = "files";

/// An engine of files behind loop devices, for everything above DRBD and Ceph. Those two need other kernels: the tests
/// `volumes` of the lab of separate kernels show the same on them.
pub struct Files(PathBuf);

/// The loop devices that are open.
static OPEN: Mutex<BTreeMap<PathBuf, File>> = Mutex::new(BTreeMap::new());

impl Files {
    pub fn of(storage: &Storage) -> Files {
        Files(Path::new(storage.kind.folder()).join(FILES))
    }

    fn file(&self, volume: VolumeId) -> PathBuf {
        self.0.join(volume.0.to_string())
    }
}

impl Engine for Files {
    fn check(&self) -> Result<(), StorageError> {
        Ok(fs::create_dir_all(&self.0)?)
    }

    fn open(
        &self,
        volume: VolumeId,
        turn: u64,
        bytes: u64,
        _: cluster::VolumeAccess,
        _: &Progress,
    ) -> Result<Opened, StorageError> {
        self.check()?;
        let file = File::options().read(true).write(true).create(true).truncate(false).open(self.file(volume))?;
        file.set_len(bytes.max(file.metadata()?.len()))?;
        let (open, device) = loop_device::device_of(&file)?;
        OPEN.lock().expect("no panic").insert(self.file(volume), open);
        Ok(Opened { device, turn, ..Opened::default() })
    }

    fn renew(&self, _: VolumeId, opened: &mut Opened, turn: u64) -> Result<bool, StorageError> {
        opened.turn = turn;
        Ok(true)
    }

    fn open_read_only(&self, volume: VolumeId) -> Result<(Opened, Option<File>), StorageError> {
        let (open, device) = loop_device::device_of(&File::open(self.file(volume))?)?;
        Ok((Opened { device, ..Opened::default() }, Some(open)))
    }

    fn grow(&self, _: VolumeId, _: u64) -> Result<(), StorageError> {
        Ok(())
    }

    fn close(&self, volume: VolumeId, _: &Opened) -> Result<(), StorageError> {
        OPEN.lock().expect("no panic").remove(&self.file(volume));
        Ok(())
    }

    fn list(&self) -> Result<BTreeMap<u64, AreaFound>, StorageError> {
        let found = |file: fs::DirEntry| {
            let container = file.file_name().to_str()?.parse().ok()?;
            Some((container, AreaFound { container, bytes: file.metadata().ok()?.len(), ..AreaFound::default() }))
        };
        Ok(fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(found).collect())
    }

    fn remove(&self, volume: VolumeId) -> Result<(), StorageError> {
        Ok(fs::remove_file(self.file(volume))?)
    }
}

/// One node with one storage, which is empty at first.
struct Node {
    run_dir: PathBuf,
    storage: Storage,
    storages: Storages,
}

fn for_every_kind(test: fn(&Node)) {
    with_own_mounts(move || {
        let folder = tempfile::tempdir().expect("temporary folder");
        let (share, run_dir) = (folder.path().join("share"), folder.path().join("run"));
        let first = StorageKind::Directory { path: share.to_str().expect("UTF-8").into() };
        for kind in std::iter::successors(Some(first), next_kind) {
            println!("kind {}", kind.word());
            [&share, &run_dir].iter().for_each(|folder| fs::create_dir_all(folder).expect("a folder"));
            let name = Name::new("shared").expect("a good name");
            let storage = Storage::new(name, kind, Revision(1));
            let node = Node { storage, storages: storages_in(&run_dir), run_dir: run_dir.clone() };
            let volume = |id| WatchedVolume {
                owner: "web".into(),
                volume: VolumeId(id),
                storage: node.storage.name.clone(),
                bytes: 4 * BYTES,
                mirror: None,
            };
            node.storages.mounts.follow(&[7, 8, 9].map(volume));
            test(&node);
            node.storages
                .mounts
                .workloads()
                .iter()
                .for_each(|(leaf, _)| node.storages.release(leaf).expect("released"));
            // Volumes are removed in the background, so the next kind gets a new folder.
            let _ = fs::rename(&share, tempfile::tempdir_in(folder.path()).expect("a folder").keep());
        }
    });
}

/// Unmounts `target`. A child of another test holds copies of this process's open files from its fork to its exec.
pub fn unmount_when_idle(target: &Path) {
    let began = std::time::Instant::now();
    while let Err(error) = unmount(target, UnmountFlags::empty()) {
        assert!(error == rustix::io::Errno::BUSY && began.elapsed().as_secs() < 10, "unmount: {error}");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

fn claim(container: u64, epoch: u64) -> Claim {
    let (container, epoch) = (ContainerId(container), Epoch(epoch));
    let (node, incarnation, boot) = (NodeId(3), Incarnation(1), BootId(1));
    Claim { cluster: ClusterId(1), generation: GENERATION, container, epoch, node, incarnation, boot }
}

impl Node {
    fn driver(&self) -> Box<dyn StorageDriver> {
        self.storages.driver(&self.storage)
    }

    /// Takes a volume, calls `work` with the container's /data, and releases the volume.
    fn run<T>(&self, container: u64, epoch: u64, work: impl FnOnce(&Path) -> T) -> T {
        let (claim, leaf) = (claim(container, epoch), leaf(ContainerId(container), Epoch(epoch)));
        let volume = self.driver().take(&claim, &VolumeSpec::default()).expect("taken");
        assert_eq!(volume.writes == Writes::Local, self.storage.kind.is_local());
        let plan = volume.plan_attach(&self.run_dir, &leaf, &self.run_dir.join("bundles").join(&leaf)).expect("a plan");
        assert_eq!(plan.is_some(), matches!(self.storage.kind, StorageKind::Loop { .. }));
        let Some(plan) = plan else {
            let result = work(volume.folder());
            self.storages.release(&leaf).expect("released");
            assert_eq!(volume.folder().exists(), !self.storage.kind.has_devices(), "a device is unmounted");
            return result;
        };
        attach::run(&plan).expect("mounted");
        let result = work(&plan.target.join("data"));
        assert!(self.storages.is_held(&leaf), "it is mounted");
        unmount_when_idle(&plan.target);
        self.storages.release(&leaf).expect("released");
        assert!(!self.storages.is_held(&leaf));
        result
    }

    fn write(&self, container: u64, epoch: u64, text: &str) {
        self.run(container, epoch, |data| fs::write(data.join("file"), text).expect("written"));
    }

    fn read(&self, container: u64, epoch: u64) -> String {
        self.run(container, epoch, |data| fs::read_to_string(data.join("file")).expect("read"))
    }

    fn job(&self, container: u64, epoch: u64, operation: AreaOperation, keep: &[Epoch]) {
        let source = match operation {
            AreaOperation::Fill { from, .. } if from.0 != container && self.storage.kind.has_devices() => {
                Some(Loan { volume: from.into(), storage: self.storage.clone().into(), after: Some(4), bytes: 0 })
            }
            _ => None,
        };
        let job = AreaJob { operation, keep: keep.into(), source, keeps_as: None };
        let (plan, _) =
            self.driver().take_for_job(&claim(container, epoch), &VolumeSpec::default(), &job).expect("taken");
        let outcome = plan.carry_out();
        assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
        self.storages.release(&leaf(ContainerId(container), Epoch(epoch))).expect("released");
    }

    /// Mounts the shared disk, under the reservation `number` if it has one, calls `work` with its top, and releases it.
    fn with_disk<T>(
        &self,
        number: Option<u64>,
        access: Access,
        work: impl FnOnce(&Path) -> T,
    ) -> Result<T, StorageError> {
        let taken = self.driver().take_disk("c1-1", DISK, BYTES, number.map(|it| claim(DISK.0, it)).as_ref());
        let (source, _) = taken.inspect_err(|_| self.storages.release("c1-1").expect("released"))?;
        let (note, progress) = (disks::note_of(&self.run_dir, "c1-1", DISK), Progress::of_area(&self.run_dir, "c1-1"));
        fs::create_dir_all(disks::notes(&self.run_dir, "c1-1"))?;
        let (hold, watched, attributes) = (Some(&*note), &note.with_extension("watched"), MountAttrFlags::empty());
        let tree =
            block::mount(&block::Order { source: &source, access, attributes, hold, watched, progress: &progress });
        let result = tree.map(|tree| work(&ext4::top_of(&tree)));
        self.storages.release("c1-1").and(result)
    }

    fn disk_job(&self, number: u64, operation: DiskOperation) {
        let job = JobOrder { number, operation, snapshot: 2, is_held: false, keep: vec![2] };
        let claim = (operation == DiskOperation::Restore).then(|| claim(DISK.0, number));
        let job: Operation = self.driver().take_disk_for_job("c1-1", DISK, job, claim.as_ref()).expect("taken");
        let (pid, note) = (std::process::id() as i32, disks::note_of(&self.run_dir, "c1-1", DISK));
        let progress = Progress::of_area(&self.run_dir, "c1-1");
        disks::program::run(&disks::program::DiskPlan { pid, note, operation: job, progress }).expect("done");
        self.storages.release_disk("c1-1", DISK).expect("released");
    }
}

#[test]
fn healthy_storage_passes_its_checks_and_is_measured() {
    for_every_kind(|node| {
        node.driver().try_out().expect("it works");
        node.driver().check().expect("it works");
        let health = std::thread::scope(|scope| scope.spawn(|| node.driver().probe(AreaMethod::Unknown, None)).join());
        let health = health.expect("no panic");
        assert!(health.fault.is_none() && health.latency.is_some() && health.bytes_total > 0, "{health:?}");
        assert_eq!(health.mark.is_empty(), !node.storage.kind.has_shared_folder());
        assert_eq!(health.late_writes.is_none(), node.storage.kind.is_local());
    });
}

#[test]
fn storage_that_is_not_the_known_one_is_refused_and_gets_no_volume() {
    for_every_kind(|node| {
        if node.storage.kind.has_devices() {
            return; // Its engine knows the mark.
        }
        let other = node.storages.driver(&Storage { mark: "another".into(), ..node.storage.clone() });
        assert!(other.check().is_err() && other.probe(AreaMethod::Copy, None).fault.is_some());
        assert!(other.take(&claim(7, 1), &VolumeSpec::default()).is_err());
        assert!(other.take_disk("c1-1", DISK, BYTES, Some(&claim(DISK.0, 1))).is_err());
        assert_eq!(node.driver().list(&[]).expect("listed"), []);
    });
}

#[test]
fn next_epoch_finds_the_files_and_earlier_ones_are_refused() {
    for_every_kind(|node| {
        node.write(7, 1, "kept");
        assert_eq!(node.read(7, 3), "kept");
        let late = node.driver().take(&claim(7, 2), &VolumeSpec::default());
        assert!(matches!(late, Err(StorageError::Claim(_))), "{late:?}");
        let job = AreaJob { operation: AreaOperation::Take, keep: [].into(), source: None, keeps_as: None };
        assert!(node.driver().take_for_job(&claim(7, 2), &VolumeSpec::default(), &job).is_err());
    });
}

#[test]
fn log_is_found_without_a_claim() {
    for_every_kind(|node| {
        let volume = node.driver().take(&claim(7, 1), &VolumeSpec::default()).expect("taken");
        fs::write(volume.prepare_log().expect("a log"), "output").expect("written");
        node.storages.note_volume("c7-1", &volume);
        for found in [node.driver().peek(ContainerId(7)), node.storages.volume_of("c7-1").expect("noted")] {
            assert_eq!(fs::read_to_string(found.log()).expect("read"), "output");
        }
        node.storages.release("c7-1").expect("released");
        assert!(node.storages.volume_of("c7-1").is_none());
    });
}

#[test]
fn snapshot_is_restored_and_cloned_and_an_archive_unpacked() {
    if !has_zstd() {
        return;
    }
    for_every_kind(|node| {
        let (kept, archive) = (&[Epoch(2)], Name::new("archive").expect("a good name"));
        let from_snapshot = || AreaOperation::Fill { from: ContainerId(7), snapshot: Some(Epoch(2)) };
        node.write(7, 1, "first");
        node.job(7, 2, AreaOperation::Take, kept);
        node.write(7, 3, "second");
        if node.storage.kind.has_devices() {
            // These keep no archives.
            node.job(9, 1, AreaOperation::Fill { from: ContainerId(7), snapshot: None }, &[]);
        } else {
            node.job(7, 4, AreaOperation::Pack { archive: archive.clone() }, kept);
            node.job(9, 1, AreaOperation::Unpack { archive }, &[]);
        }
        node.job(8, 1, from_snapshot(), &[]);
        node.job(7, 5, from_snapshot(), kept);
        assert_eq!([node.read(7, 6), node.read(8, 2), node.read(9, 2)], ["first", "first", "second"]);
    });
}

#[test]
fn only_volumes_of_this_cluster_are_removed() {
    for_every_kind(|node| {
        node.write(7, 1, "ours");
        node.driver().take(&Claim { cluster: ClusterId(2), ..claim(8, 1) }, &VolumeSpec::default()).expect("taken");
        assert!(node.driver().list(&[7]).expect("listed")[0].bytes > 0);
        assert_eq!(node.driver().remove(&[7]).expect("removed")[0].fault, "");
        // The name of a device has the id of its cluster.
        if !node.storage.kind.has_devices() {
            assert!(node.driver().remove(&[8]).expect("asked")[0].fault.contains("another cluster"));
        }
        assert!(node.run(7, 1, |data| !data.join("file").exists()), "it begins empty");
        assert!(node.driver().list(&[]).expect("listed").iter().any(|volume| volume.container == 8));
    });
}

#[test]
fn shared_disk_is_made_once_and_keeps_its_files_and_snapshots() {
    for_every_kind(|node| {
        let read = |top: &Path| fs::read_to_string(top.join("file")).expect("read");
        let write = |text| move |top: &Path| fs::write(top.join("file"), text).is_ok();
        assert!(
            node.with_disk(Some(1), Access::Write, read).is_err(),
            "a missing image is not replaced by an empty one"
        );
        assert!(node.with_disk(Some(1), Access::Create, write("first")).expect("mounted"));
        node.disk_job(2, DiskOperation::Snapshot);
        assert_eq!(node.with_disk(Some(3), Access::Create, read).expect("mounted"), "first");
        assert!(node.with_disk(Some(4), Access::Write, write("second")).expect("mounted"));
        assert!(matches!(node.with_disk(Some(3), Access::Write, read), Err(StorageError::Claim(_))));
        assert!(!node.with_disk(None, Access::Read, write("third")).expect("mounted"), "a reader cannot write");
        assert_eq!(node.with_disk(None, Access::Read, read).expect("mounted"), "second");
        node.disk_job(5, DiskOperation::Restore);
        assert_eq!(node.with_disk(Some(6), Access::Write, read).expect("mounted"), "first");
    });
}

#[test]
fn device_offers_the_room_that_it_is_to_have_and_is_shared_with_loans() {
    for_every_kind(|node| {
        if !node.storage.kind.has_devices() {
            return;
        }
        let room = |data: &Path| rustix::fs::statvfs(data).map(|it| it.f_bavail * it.f_frsize).expect("mounted");
        let whole = node.run(7, 1, room);
        node.storages.mounts.follow(&[WatchedVolume {
            owner: "web".into(),
            volume: VolumeId(7),
            storage: node.storage.name.clone(),
            bytes: 3 * BYTES,
            mirror: None,
        }]);
        assert!(node.run(7, 2, room).abs_diff(whole - BYTES) < 1 << 20);

        let loan = Loan { volume: VolumeId(7), storage: node.storage.clone().into(), after: None, bytes: 0 };
        let volume = node.driver().take(&claim(7, 3), &VolumeSpec::default()).expect("taken");
        let borrowed = node.storages.borrow(&loan, true).expect("it is mounted");
        node.storages.release("c7-3").expect("released");
        assert!(volume.folder().exists(), "the loan keeps it");
        drop(borrowed);
        node.write(7, 4, "the next epoch gets it");
    });
}
