//! Puts one file or folder of a backup into a running container. It is restored on this node first, where an overlay merges
//! the container's changes with its templates. Then it is unpacked beside its place as the container's root, and renamed.
//! The replaced files are packed afterwards, into a snapshot that can be put back in the same way.

use std::ffi::CString;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::thread::JoinHandle;

use cluster::Replaced;
use proto::v1;
use rustix::fs::lgetxattr;
use rustix::mount::{MountFlags, mount};
use serde::{Deserialize, Serialize};

use super::link::{Link, Watcher, within};
use super::place::{Place, Progress};
use super::restic::{LOOK, Restic, Tools, remove};
use super::restore::saved_manifest;
use super::stage::{self, Stage};
use super::{BASE, BackupError, DISKS, Made, Outcome, Result, changes, excludes, extract, repository};
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::mountinfo;
use crate::host::programs::RESCUE_FOLDER;
use crate::storage::disks::namespace::Container;
use crate::storage::room::{Reserve, Room};
use crate::storage::volume::shifted::{STORED, STORES};
use crate::storage::volume::{COPY, DATA, UPPER};

/// Maximum number of symbolic links on the way to a path.
pub(super) const LINKS_MAX: usize = 8;
/// Maximum number of programs that a warning names.
const USERS_MAX: usize = 5;
/// The files in a snapshot of a path: the archive, which gets its name last, and the paths that it leaves out.
const ARCHIVE: &str = "files.tar";
const EXCLUDED: &str = "excluded.json";
/// Folder for the files of running restores, and the beginning of its name once it is to be removed.
const ROOMS: &str = "files";
const DISCARDED: &str = "discarded-files-";

#[derive(Debug, Serialize, Deserialize)]
pub struct FilesPlan {
    pub run: u64,
    pub backup: String,
    pub path: PathBuf,
    pub to: PathBuf,
    pub replaces: bool,
    /// The container's first process, in its starter.
    pub pid: i32,
    /// In place of `backup`: the folder of a snapshot that holds the path.
    #[serde(default)]
    pub snapshot: Option<PathBuf>,
    /// The folder of the snapshot that keeps what is replaced.
    #[serde(default)]
    pub keeps_in: Option<PathBuf>,
    #[serde(default)]
    pub volume: Backing,
    #[serde(default)]
    pub disks: Vec<SharedDisk>,
}

/// The storage beneath a file system of the container, which may be a sparse image.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Backing {
    pub folder: PathBuf,
    pub room: Room,
}

/// A shared disk that the container holds.
#[derive(Debug, Serialize, Deserialize)]
pub struct SharedDisk {
    pub path: PathBuf,
    /// One of its members is protected.
    pub is_protected: bool,
    /// `None` for a device.
    pub backing: Option<Backing>,
}

/// The place that gets the files.
struct Target<'p> {
    place: Place,
    /// The container's path of its folder, without links.
    real: PathBuf,
    backing: Option<&'p Backing>,
}

/// New files that are ready to be unpacked.
struct Fetched {
    /// The file or folder on this node, or for a snapshot its archive.
    path: PathBuf,
    /// The paths below it that it lacks, and which therefore stay as they are.
    excluded: Vec<PathBuf>,
    note: String,
}

impl FilesPlan {
    fn room(&self, tools: &Tools) -> PathBuf {
        tools.folder.join(ROOMS).join(self.run.to_string())
    }

    fn has_in_snapshot(&self, file: &str) -> io::Result<bool> {
        self.keeps_in.as_ref().map_or(Ok(false), |snapshot| snapshot.join(file).try_exists())
    }

    /// Removes the files from the node. The agent does that, because the program may be killed with the container.
    pub fn clear(&self, tools: &Tools) -> Result<()> {
        remove(&self.room(tools))
    }

    /// Removes the files of an earlier agent's restores from the folder of the [`Tools`]. A large tree takes longer than
    /// a lease, so it is renamed and left to a thread.
    pub fn clear_all(folder: PathBuf) -> JoinHandle<()> {
        if fs::rename(folder.join(ROOMS), folder.join(format!("{DISCARDED}{}", uuid::Uuid::new_v4()))).is_err() {
            let _ = fs::remove_dir_all(folder.join(ROOMS));
        }
        std::thread::spawn(move || {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            for entry in entries.filter(|it| it.file_name().as_bytes().starts_with(DISCARDED.as_bytes())) {
                let _ = fs::remove_dir_all(entry.path());
            }
        })
    }
}

/// The outcome has the size of the snapshot, if anything was replaced.
pub fn run(stage: &Stage, restic: Option<&Restic>, link: &mut Link, plan: &FilesPlan) -> Result<Outcome> {
    let _turn = await_turn(plan.pid, link)?;
    let Target { place, real, backing } =
        target(stage, plan).map_err(|error| match plan.has_in_snapshot(EXCLUDED) {
            Ok(true) => BackupError::NotResumed(plan.run, Box::new(error)),
            _ => error,
        })?;
    let mut notes = Vec::new();
    let mut restore = || {
        // One reserve serves the new files and the archive, because a pool's free space is asked for only once.
        let volume = plan.volume.room.admit(&plan.volume.folder, 0)?;
        // A second swap would drop what the container has written since the first.
        if !has_swapped(&place, plan)? {
            let fetched = match (&plan.snapshot, restic) {
                (Some(snapshot), _) => open_snapshot(snapshot, &plan.to)?,
                (None, Some(restic)) => fetch_from_backup((stage, restic), link, plan)?,
                (None, None) => return Err(BackupError::NoRestic),
            };
            put((&place, &real), link, (plan, backing, &volume), &fetched)?;
            notes.push(fetched.note);
        }
        // The archive is made after this check, so it has the writes to files that are closed by now.
        // A program that has opened one since the first check goes on with it, so that file must stay.
        ensure_closed(&place.users_of_replaced()?)?;
        if !plan.has_in_snapshot(ARCHIVE)? {
            place.restore_modes()?;
        }
        rustix::fs::syncfs(File::open(&place.folder)?)?;
        plan.keeps_in.as_ref().map_or(Ok(None), |snapshot| keep(&place, link, snapshot, &volume))
    };
    let kept = match restore() {
        // The files that were moved aside are the only copy, so they stay for the next attempt or for the operator.
        Err(error) if plan.keeps_in.is_some() && !matches!(place.progress(), Ok(Progress::Untouched)) => {
            return Err(BackupError::Unfinished(real.join(place.aside()), Box::new(error)));
        }
        kept => kept,
    };
    let _ = place.clear();
    let made = kept?.map(|bytes| Made { bytes, ..Made::default() });
    notes.retain(|note| !note.is_empty());
    Ok(Outcome { made, note: notes.join("; "), ..Outcome::default() })
}

/// Waits until no other restore works in the container of `pid`, and returns the lock. An attempt that the agent has given
/// up may still hang in a sync, and would then remove the replaced files while the next attempt packs them.
fn await_turn(pid: i32, watcher: &mut dyn Watcher) -> Result<File> {
    // The namespace lasts as long as such an attempt can, and its lock needs no storage, which may be full or hang.
    let namespace = File::open(format!("/proc/{pid}/ns/mnt")).step("the container has ended")?;
    loop {
        match namespace.try_lock() {
            Ok(()) => return Ok(namespace),
            Err(TryLockError::WouldBlock) => watcher.goes_on(0, 0)?,
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        std::thread::sleep(LOOK);
    }
}

/// Errs if there are `users`. They would go on with replaced files, which no snapshot can follow.
fn ensure_closed(users: &std::collections::BTreeSet<String>) -> Result<()> {
    let named: Vec<_> = users.iter().take(USERS_MAX).map(|name| format!("{name:?}")).collect();
    if named.is_empty() { Ok(()) } else { Err(BackupError::FilesOpen(named.join(", "))) }
}

/// Finds the place of the path in the container. Errs if it must not be written.
fn target<'p>(stage: &Stage, plan: &'p FilesPlan) -> Result<Target<'p>> {
    let container = Container::of(plan.pid)?;
    let (folder, name) =
        plan.to.parent().zip(plan.to.file_name()).ok_or(BackupError::Path(plan.to.clone(), "has no name"))?;
    let (tree, real) = match container.clone_tree(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(BackupError::Path(
                folder.to_owned(),
                "does not exist in the container; create it, or restore it whole",
            ));
        }
        cloned => cloned.step(format_args!("open the directory {folder:?} in the container"))?,
    };
    let disk = shared_disk(&container, &tree, plan)?;
    // The leader sees only the path as it was typed, and not where its links lead.
    if plan.replaces && disk.is_some_and(|disk| disk.is_protected) {
        let why = "is on a shared disk that has a protected member; restore it beside the present files, with --to";
        return Err(BackupError::Path(plan.to.clone(), why));
    }
    // The attached mount is writable whatever this one is.
    let is_read_only = rustix::fs::fstatvfs(&tree)?.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
    let (folder, users) = (stage.attach(&tree)?, container.own_users()?);
    let place = Place { folder, users, name: name.to_owned(), incoming: Replaced::folder(plan.run).into() };
    if place.folder.join(name).symlink_metadata().is_ok() && !plan.replaces {
        return Err(BackupError::Path(plan.to.clone(), "exists; give --replace, or another path with --to"));
    }
    if mountinfo::of(plan.pid)?.iter().any(|mount| mount.point.starts_with(real.join(name))) {
        return Err(BackupError::Path(plan.to.clone(), "is or holds a mount point; give another path with --to"));
    }
    let is_rescue = mountinfo::of(plan.pid)?.iter().any(|mount| mount.point == Path::new(RESCUE_FOLDER));
    if is_rescue && rustix::fs::statfs(&place.folder).is_ok_and(|it| it.f_type as u32 == libc::TMPFS_MAGIC as u32) {
        return Err(BackupError::Path(plan.to.clone(), "is not on the volume; start the container first"));
    }
    if is_read_only {
        let why = "is read-only in the container; on a shared disk, give --into with its holder, or use `disk move`";
        return Err(BackupError::Path(plan.to.clone(), why));
    }
    Ok(Target { place, real, backing: disk.map_or(Some(&plan.volume), |disk| disk.backing.as_ref()) })
}

/// Returns the shared disk that `tree` lies on.
fn shared_disk<'p>(container: &Container, tree: &OwnedFd, plan: &'p FilesPlan) -> Result<Option<&'p SharedDisk>> {
    for disk in &plan.disks {
        let (top, _) = match container.clone_tree(&disk.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            cloned => cloned.step(format_args!("open the shared disk at {:?}", disk.path))?,
        };
        if rustix::fs::fstat(top)?.st_dev == rustix::fs::fstat(tree)?.st_dev {
            return Ok(Some(disk));
        }
    }
    Ok(None)
}

/// Whether an earlier attempt has put the new files in place.
fn has_swapped(place: &Place, plan: &FilesPlan) -> Result<bool> {
    match place.progress()? {
        _ if plan.keeps_in.is_none() => Ok(false),
        _ if plan.has_in_snapshot(ARCHIVE)? => Ok(true),
        Progress::Untouched => Ok(false),
        // Without that file the marks are those of another cluster's run with the same number.
        Progress::Swapped if plan.has_in_snapshot(EXCLUDED)? => Ok(true),
        _ => Err(BackupError::Path(plan.to.clone(), "may be replaced only in part; restore it again")),
    }
}

/// Replaces the files at the place, if there is space for the new ones and for an archive of the old ones.
fn put(
    (place, real): (&Place, &Path),
    link: &mut Link,
    (plan, backing, volume): (&FilesPlan, Option<&Backing>, &Reserve),
    fetched: &Fetched,
) -> Result<()> {
    place.clear()?;
    let needed = taken(&fetched.path, link)?;
    let mut reserve = Room::default().admit(&place.folder, needed)?;
    if let Some(Backing { folder, room }) = backing {
        reserve = reserve.and(room.admit(folder, needed)?);
    }
    let unpacked = match plan.snapshot {
        Some(_) => place.unpack(&fetched.path, &mut within(&reserve, link))?,
        None => place.copy_in(&fetched.path, &mut within(&reserve, link))?,
    };
    let swap = place.plan_swap(&unpacked, &fetched.excluded, &plan.to)?;
    if plan.replaces {
        ensure_closed(&place.users_of(&swap, real)?)?;
    }
    if let Some(snapshot) = &plan.keeps_in {
        let prepared = prepare_snapshot(place, snapshot, volume, &fetched.excluded);
        prepared.map_err(|error| BackupError::NotKept(Box::new(error)))?;
    }
    place.swap(&swap, plan.replaces, link)
}

/// Returns the space that a file or folder takes.
fn taken(path: &Path, link: &mut Link) -> Result<u64> {
    let found = path.symlink_metadata()?;
    Ok(if found.is_dir() { changes::size(&[path.to_owned()], link)? } else { changes::share(&found) })
}

/// Errs unless the present files fit into `snapshot`. Notes there which of them stay in place.
fn prepare_snapshot(place: &Place, snapshot: &Path, reserve: &Reserve, excluded: &[PathBuf]) -> Result<()> {
    // The storage beneath an image does not count the new files before they are written.
    rustix::fs::syncfs(File::open(&place.folder)?)?;
    reserve.admit(place.archive_size(excluded)?)?;
    make_folder(snapshot, 0o700)?;
    let mut list = File::create(snapshot.join(EXCLUDED))?;
    serde_json::to_writer(&mut list, excluded).map_err(io::Error::from)?;
    Ok(rustix::fs::syncfs(list)?)
}

/// Packs the replaced files into `snapshot`, and returns the size; `None` if nothing was replaced.
fn keep(place: &Place, link: &mut Link, snapshot: &Path, reserve: &Reserve) -> Result<Option<u64>> {
    let (archive, fresh) = (snapshot.join(ARCHIVE), snapshot.join(ARCHIVE).with_extension("new"));
    if !archive.try_exists()? {
        if !place.has_replaced()? {
            return Ok(None);
        }
        let mut pack = || {
            let file = File::create(&fresh)?;
            place.pack(file.try_clone()?, &mut within(reserve, link))?;
            file.sync_all()?;
            Ok(fs::rename(&fresh, &archive)?)
        };
        pack().inspect_err(|_: &BackupError| drop(fs::remove_file(&fresh)))?;
    }
    File::open(snapshot)?.sync_all()?;
    Ok(Some(archive.metadata()?.len()))
}

fn open_snapshot(snapshot: &Path, to: &Path) -> Result<Fetched> {
    crate::storage::folder::layout::refresh(&snapshot.with_file_name(""));
    let path = snapshot.join(ARCHIVE);
    if !path.try_exists()? {
        let why = "is not in this snapshot, whose restore was interrupted; what that has replaced, if anything, lies \
                   beside the path in .quorate-restore-*/old";
        return Err(BackupError::Path(to.to_owned(), why));
    }
    let excluded = serde_json::from_slice(&fs::read(snapshot.join(EXCLUDED))?).map_err(io::Error::from)?;
    Ok(Fetched { path, excluded, note: String::new() })
}

/// Follows the symbolic links on the way to the path, as the saved container would have.
fn fetch_from_backup((stage, restic): (&Stage, &Restic), link: &mut Link, plan: &FilesPlan) -> Result<Fetched> {
    let saved = saved_manifest(&repository::dump_definition(restic, &plan.backup)?.text(link)?)?.containers.remove(0);
    let (room, mut path) = (plan.room(&restic.tools), plan.path.clone());
    remove(&room)?;
    for round in 0..=LINKS_MAX {
        let room = room.join(round.to_string());
        make_folder(&room, 0o700)?;
        let (excluded, note) = unsaved(&saved, &path)?;
        match fetch((stage, restic), link, (&plan.backup, &path, &saved), &room) {
            Err(BackupError::Link(at, target)) => path = followed(&path, &at, &target),
            Err(BackupError::NoRoom(_)) => return Err(BackupError::NoRoomOnNode(room)),
            found => return Ok(Fetched { path: found?, excluded, note }),
        }
    }
    Err(BackupError::Path(plan.path.clone(), "has too many symbolic links on its way"))
}

/// Returns `path` with its beginning `link` replaced by the `target` of that link.
pub(super) fn followed(path: &Path, link: &Path, target: &Path) -> PathBuf {
    let mut real = PathBuf::from("/");
    for part in link.with_file_name("").join(target).components() {
        match part {
            Component::Normal(name) => real.push(name),
            Component::ParentDir => drop(real.pop()),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    real.extend(path.iter().skip(link.iter().count()));
    real
}

/// Returns the excluded paths below `path`, relative to it, and all that the backup lacks there in words. Errs if it
/// cannot be restored.
fn unsaved(saved: &v1::ContainerSpec, path: &Path) -> Result<(Vec<PathBuf>, String)> {
    let refuse = |why| Err(BackupError::Path(path.to_owned(), why));
    if saved.disks.iter().any(|it| Path::new(&it.path).parent().is_some_and(|above| above.starts_with(path))) {
        return refuse("had a shared disk below it; restore its parts one by one");
    }
    if saved.folders.iter().any(|it| path.starts_with(&it.path)) {
        return refuse("is in a folder of the node, which backups do not include");
    }
    let excluded = saved.backup.iter().flat_map(|it| &it.exclude);
    let on_disk = saved.disks.iter().map(|it| Path::new(&it.path)).find(|point| path.starts_with(point));
    let applies = |it: &&String| on_disk.is_none_or(|point| excludes::applies_to_disk(Path::new(it), point));
    if excluded.clone().filter(applies).any(|it| excludes::covers(Path::new(it), path)) {
        return refuse("was excluded from that backup");
    }
    let missing = saved.folders.iter().map(|it| &it.path).chain(excluded.filter(applies));
    let missing = missing.filter(|it| excludes::agree(Path::new(it), path));
    let below = missing.clone().map(|it| Path::new(it).iter().skip(path.iter().count()).collect()).collect();
    let named = missing.map(|it| format!("{it:?}")).collect::<Vec<_>>().join(", ");
    let note = format!("the backup does not hold {named}, so those files are left as they are");
    Ok((below, if named.is_empty() { named } else { note }))
}

/// Restores the path in `room`, and returns it as the saved container saw it.
fn fetch(
    (stage, restic): (&Stage, &Restic),
    link: &mut Link,
    (backup, path, saved): (&str, &Path, &v1::ContainerSpec),
    room: &Path,
) -> Result<PathBuf> {
    let mounted = saved.disks.iter().map(|it| (PathBuf::from(&it.path), Path::new(DISKS).join(&it.name)));
    let stores = STORES.iter().filter(|_| saved.privileges() == v1::Privileges::System);
    let stores = stores.map(|it| (Path::new("/var/lib").join(it), Path::new(STORED).join(it)));
    let stores: Vec<(PathBuf, PathBuf)> = stores.collect();
    let mut mounts = mounted.chain(stores.clone()).chain([(Path::new("/").join(DATA), DATA.into())]);
    let in_part = mounts.find_map(|(point, part)| Some(part.join(path.strip_prefix(point).ok()?)));
    let relative = path.trim_prefix("/");
    let reserve = Room::default().admit(room, 0)?;
    let mut restore = |paths: &[Vec<String>]| {
        let options: Vec<String> = only(paths).iter().map(|pattern| format!("--exclude={pattern}")).collect();
        extract::run((stage, restic), (backup, ""), room, &options, &mut within(&reserve, link)).map(drop)
    };
    if let Some(in_part) = in_part {
        restore(&[escaped(&[], &in_part)])?;
        return checked(&stage.bind(room)?, &in_part, path);
    }
    let below = stores.iter().filter(|(point, _)| point.starts_with(path));
    let mut paths = Vec::from([&[UPPER][..], &[COPY], &[BASE, "*", "rootfs"]].map(|start| escaped(start, relative)));
    paths.extend(below.clone().map(|(_, part)| escaped(&[], part)));
    restore(&paths)?;
    let top = stage.bind(room)?;
    // A folder that was renamed has its files elsewhere in the templates.
    if has_redirect(&top.join(UPPER)) {
        restore(&[vec![BASE.to_owned()]])?;
    }
    let root = if top.join(COPY).exists() { top.join(COPY) } else { merged(stage, &top)? };
    for (point, part) in below.filter(|(_, part)| fs::read_dir(top.join(part)).is_ok_and(|mut it| it.next().is_some()))
    {
        let place = checked(&root, point.trim_prefix("/"), point).ok();
        let place = place.filter(|it| it.symlink_metadata().is_ok_and(|found| found.is_dir()));
        let alone = || BackupError::Path(point.clone(), "had a separate mount, which must be restored by itself");
        stage::show(&top.join(part), &place.ok_or_else(alone)?)?;
    }
    checked(&root, relative, path)
}

/// Mounts the container's changes in `top` over its templates, and returns the mount point.
fn merged(stage: &Stage, top: &Path) -> Result<PathBuf> {
    let places = fs::read_dir(top.join(BASE)).into_iter().flatten().flatten();
    let mut places: Vec<u32> = places.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    places.sort_unstable();
    make_folder(&top.join(UPPER), 0o755)?;
    let templates = places.iter().rev().map(|place| top.join(format!("{BASE}/{place}/rootfs")));
    let layers: Vec<String> = [top.join(UPPER)]
        .into_iter()
        .chain(templates)
        .chain([stage.folder()?])
        .map(|it| it.display().to_string())
        .collect();
    let options =
        CString::new(format!("lowerdir={},redirect_dir=follow", layers.join(":"))).map_err(io::Error::from)?;
    let merged = stage.folder()?;
    mount("overlay", &merged, "overlay", MountFlags::RDONLY | MountFlags::NODEV, options.as_c_str())
        .step("merge its layers")?;
    Ok(merged)
}

/// Errs unless `relative` lies below `top`, with no symbolic link on the way. It ends as `seen` does, which is its path
/// in the container.
fn checked(top: &Path, relative: &Path, seen: &Path) -> Result<PathBuf> {
    let (mut found, depth) = (top.to_owned(), relative.iter().count());
    for (place, part) in relative.iter().enumerate() {
        if let Ok(target) = found.read_link() {
            let link = seen.ancestors().nth(depth - place).unwrap_or(seen);
            return Err(BackupError::Link(link.to_owned(), target));
        }
        found.push(part);
        found.symlink_metadata().map_err(|_| BackupError::Path(seen.to_owned(), "is not in that backup"))?;
    }
    Ok(found)
}

fn has_redirect(top: &Path) -> bool {
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        if lgetxattr(&folder, "trusted.overlay.redirect", &mut [0_u8; 0][..]).is_ok() {
            return true;
        }
        let entries = fs::read_dir(&folder).into_iter().flatten().flatten();
        folders.extend(
            entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()),
        );
    }
    false
}

/// Returns the parts of a pattern of restic: `start` as it is, then `path` as text.
fn escaped(start: &[&str], path: &Path) -> Vec<String> {
    let letter = |it: char| if "\\*?[".contains(it) { format!("\\{it}") } else { it.to_string() };
    let parts = path.iter().map(|part| part.to_string_lossy().chars().map(letter).collect());
    start.iter().map(|part| (*part).to_owned()).chain(parts).collect()
}

/// Returns the patterns that exclude everything but `paths` and what lies on the way to them. `--include` would leave out a
/// deleted parent, and the template's file would show through.
fn only(paths: &[Vec<String>]) -> Vec<String> {
    let mut patterns = Vec::new();
    for depth in 0..paths.iter().map(Vec::len).max().unwrap_or(0) {
        let deep = || paths.iter().filter(|path| path.len() > depth);
        let text = |parts: &[String]| parts.iter().map(|part| format!("/{part}")).collect::<String>();
        patterns.extend(deep().map(|path| format!("{}/*", text(&path[..depth]))));
        patterns.extend(deep().map(|path| format!("!{}", text(&path[..=depth]))));
    }
    patterns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_earlier_agents_go_and_those_of_a_new_restore_stay() {
        let top = tempfile::tempdir().expect("temporary folder");
        let make = |path: &str| fs::create_dir_all(top.path().join(path)).expect("a folder");
        ["files/1/old", "discarded-files-1/2", "caches/1"].into_iter().for_each(make);
        let removal = FilesPlan::clear_all(top.path().to_owned());
        make("files/1/new");
        removal.join().expect("no panic");
        let are_there = ["files/1/old", "files/1/new", "caches/1"].map(|path| top.path().join(path).exists());
        assert_eq!(are_there, [false, true, true]);
        assert_eq!(fs::read_dir(top.path()).expect("it is there").count(), 2);
    }

    #[test]
    fn second_attempt_waits_for_the_first_and_can_be_cancelled_meanwhile() {
        let pid = rustix::process::getpid().as_raw_pid();
        let mut first = Some(await_turn(pid, &mut |_, _| Ok(())).expect("it is free"));
        let cancelled = await_turn(pid, &mut |_, _| Err(BackupError::Cancelled));
        assert!(matches!(cancelled, Err(BackupError::Cancelled)), "{cancelled:?}");
        let mut end_first = |_, _| {
            first = None;
            Ok(())
        };
        await_turn(pid, &mut end_first).expect("it is free again");
        assert!(first.is_none());
    }

    #[test]
    fn links_are_followed_within_the_container() {
        let real = |path: &str, link: &str, target: &str| followed(path.as_ref(), link.as_ref(), target.as_ref());
        assert_eq!(real("/lib/x/y", "/lib", "usr/lib"), Path::new("/usr/lib/x/y"));
        assert_eq!(real("/var/run/a", "/var/run", "/run"), Path::new("/run/a"));
        assert_eq!(real("/srv/now/a", "/srv/now", "../../../opt/./v2/"), Path::new("/opt/v2/a"));
    }

    #[test]
    fn patterns_select_a_path_with_its_parents_and_take_it_as_text() {
        let paths = [escaped(&["upper"], Path::new("a*/[b]")), escaped(&["base", "*"], Path::new("c"))];
        let patterns = "/* /* !/upper !/base /upper/* /base/* !/upper/a\\* !/base/* /upper/a\\*/* /base/*/* !/upper/a\\*/\\[b] !/base/*/c";
        assert_eq!(only(&paths).join(" "), patterns);
    }
}
