//! Puts one file or folder of a backup into a running container. It is restored on this node first, where an overlay merges
//! the container's changes with its templates. Then it is unpacked beside its place as the container's root, and renamed.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::JoinHandle;

use proto::v1;
use rustix::fs::{CWD, RenameFlags, lgetxattr, renameat, renameat_with};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use rustix::process::{Gid, Uid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space, set_thread_gid, set_thread_groups, set_thread_uid};
use serde::{Deserialize, Serialize};

use super::link::{Link, Watcher as _};
use super::restic::{Process, Restic, Tools, remove, tool};
use super::restore::saved_manifest;
use super::stage::{self, Stage};
use super::{BASE, BackupError, DISKS, Result, excludes, extract, repository};
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::mountinfo;
use crate::host::programs::RESCUE_FOLDER;
use crate::storage::disks::namespace::Container;
use crate::storage::volume::shifted::{STORED, STORES};
use crate::storage::volume::{COPY, DATA, UPPER};

/// Space that stays free on the node, whose agent and member need it.
const SPARE_BYTES: u64 = 1 << 30;
/// Folder for the files of running restores, and the beginning of its name once it is to be removed.
const ROOMS: &str = "files";
const DISCARDED: &str = "discarded-files-";
const TAR: [&str; 5] = ["--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*", "--xattrs-exclude=trusted.*"];

#[derive(Debug, Serialize, Deserialize)]
pub struct FilesPlan {
    pub run: u64,
    pub backup: String,
    pub path: PathBuf,
    pub to: PathBuf,
    pub replaces: bool,
    /// The container's first process, in its starter.
    pub pid: i32,
}

impl FilesPlan {
    fn room(&self, tools: &Tools) -> PathBuf {
        tools.folder.join(ROOMS).join(self.run.to_string())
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

/// Returns what lay below the path and is not in the backup, in words.
pub fn run(stage: &Stage, restic: &Restic, link: &mut Link, plan: &FilesPlan) -> Result<String> {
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
    let place = TargetDir { folder: stage.attach(&tree)?, users: container.own_users()? };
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
    let room = plan.room(&restic.tools);
    let incoming = format!(".quorate-restore-{}", plan.run);
    let mut restore = || {
        remove(&room)?;
        make_folder(&room, 0o700)?;
        let saved =
            saved_manifest(&repository::dump_definition(restic, &plan.backup)?.text(link)?)?.containers.remove(0);
        let note = unsaved(&saved, plan)?;
        let found = fetch((stage, restic), link, (plan, &saved), &room)?;
        let is_folder = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_dir());
        if is_folder(&place.folder.join(name)) && !is_folder(&found) {
            return Err(BackupError::Path(
                plan.to.clone(),
                "is a directory, which a file cannot replace; end --to with a slash to restore into it",
            ));
        }
        place.clear(&incoming)?;
        place.unpack(link, &found, &incoming)?;
        let unpacked = Path::new(&incoming).join(found.file_name().unwrap_or_default());
        place.rename(&unpacked, Path::new(name), plan.replaces).step(format_args!("put it at {:?}", plan.to))?;
        rustix::fs::syncfs(File::open(&place.folder)?)?;
        Ok(note)
    };
    let restored = restore();
    let _ = place.clear(&incoming);
    restored
}

/// Returns the folders of the node and the excluded paths below the path, in words. Errs if it cannot be restored.
fn unsaved(saved: &v1::ContainerSpec, plan: &FilesPlan) -> Result<String> {
    let refuse = |why| Err(BackupError::Path(plan.path.clone(), why));
    if saved.disks.iter().any(|it| Path::new(&it.path).parent().is_some_and(|above| above.starts_with(&plan.path))) {
        return refuse("had a shared disk below it; restore its parts one by one");
    }
    if saved.folders.iter().any(|it| plan.path.starts_with(&it.path)) {
        return refuse("is in a folder of the node, which backups do not include");
    }
    let excluded = saved.backup.iter().flat_map(|it| &it.exclude);
    let on_disk = saved.disks.iter().map(|it| Path::new(&it.path)).find(|point| plan.path.starts_with(point));
    let applies = |path: &&String| on_disk.is_none_or(|point| excludes::applies_to_disk(Path::new(path), point));
    if excluded.clone().filter(applies).any(|it| excludes::covers(Path::new(it), &plan.path)) {
        return refuse("was excluded from that backup");
    }
    let missing = saved.folders.iter().map(|it| &it.path).chain(excluded.filter(applies));
    let missing = missing.filter(|it| excludes::agree(Path::new(it), &plan.path));
    let missing: Vec<String> = missing.map(|it| format!("{it:?}")).collect();
    Ok(if missing.is_empty() { String::new() } else { format!("the backup does not hold {}", missing.join(", ")) })
}

/// Restores the path in `room`, and returns it as the saved container saw it.
fn fetch(
    (stage, restic): (&Stage, &Restic),
    link: &mut Link,
    (plan, saved): (&FilesPlan, &v1::ContainerSpec),
    room: &Path,
) -> Result<PathBuf> {
    let mounted = saved.disks.iter().map(|it| (PathBuf::from(&it.path), Path::new(DISKS).join(&it.name)));
    let stores = STORES.iter().filter(|_| saved.privileges() == v1::Privileges::System);
    let stores = stores.map(|it| (Path::new("/var/lib").join(it), Path::new(STORED).join(it)));
    let stores: Vec<(PathBuf, PathBuf)> = stores.collect();
    let mut mounts = mounted.chain(stores.clone()).chain([(Path::new("/").join(DATA), DATA.into())]);
    let within = mounts.find_map(|(point, part)| Some(part.join(plan.path.strip_prefix(point).ok()?)));
    let relative = plan.path.strip_prefix("/").unwrap_or(&plan.path);
    let mut restore = |paths: &[Vec<String>]| {
        let options: Vec<String> = only(paths).iter().map(|pattern| format!("--exclude={pattern}")).collect();
        let mut watcher = |bytes, total| match rustix::fs::statvfs(room)? {
            found if found.f_bavail.saturating_mul(found.f_frsize) < SPARE_BYTES => {
                Err(BackupError::NoRoom(room.to_owned()))
            }
            _ => link.goes_on(bytes, total),
        };
        extract::run((stage, restic), (&plan.backup, ""), room, &options, &mut watcher).map(drop)
    };
    if let Some(within) = within {
        restore(&[escaped(&[], &within)])?;
        return checked(&stage.bind(room)?, &within, plan);
    }
    let below = stores.iter().filter(|(point, _)| point.starts_with(&plan.path));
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
        let place = checked(&root, point.strip_prefix("/").unwrap_or(point), plan).ok();
        let place = place.filter(|it| it.symlink_metadata().is_ok_and(|found| found.is_dir()));
        let alone = || BackupError::Path(point.clone(), "had a separate mount, which must be restored by itself");
        stage::show(&top.join(part), &place.ok_or_else(alone)?)?;
    }
    checked(&root, relative, plan)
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

/// Errs unless `path` lies below `top`, with no symbolic link on the way.
fn checked(top: &Path, path: &Path, plan: &FilesPlan) -> Result<PathBuf> {
    let mut found = top.to_owned();
    for part in path.components() {
        if let Ok(target) = found.read_link() {
            return Err(BackupError::Link(Path::new("/").join(found.strip_prefix(top).unwrap_or(&found)), target));
        }
        found.push(part);
        found.symlink_metadata().map_err(|_| BackupError::Path(plan.path.clone(), "is not in that backup"))?;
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

/// A folder of the container, and its user namespace if it has one.
struct TargetDir {
    folder: PathBuf,
    users: Option<File>,
}

impl TargetDir {
    /// Returns the command that runs a program of this node in the folder, as the container's root.
    fn command(&self, program: &'static str) -> Result<Command> {
        let (mut command, users) = (tool(program)?, self.users.as_ref().map(File::try_clone).transpose()?);
        let enter = move || {
            let Some(users) = &users else { return Ok(()) };
            move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))?;
            Ok(set_thread_groups(&[])
                .and_then(|()| set_thread_gid(Gid::ROOT))
                .and_then(|()| set_thread_uid(Uid::ROOT))?)
        };
        // SAFETY: it only calls the kernel, and allocates nothing.
        unsafe { command.current_dir(&self.folder).pre_exec(enter) };
        Ok(command)
    }

    fn clear(&self, name: &str) -> Result<()> {
        let mut rm = self.command("rm")?;
        Process::start(rm.args(["--recursive", "--force", "--one-file-system", "--", name]))?.wait(
            "rm",
            &[],
            &mut |_, _| Ok(()),
        )
    }

    /// Copies `source` into the new folder `into`.
    fn unpack(&self, link: &mut Link, source: &Path, into: &str) -> Result<()> {
        Process::start(self.command("mkdir")?.args(["--mode=700", "--", into]))?.wait("mkdir", &[], link)?;
        let (reader, writer) = io::pipe()?;
        let (mut create, mut extract) = (tool("tar")?, self.command("tar")?);
        create.args(["--create", "--sparse", "--no-unquote"]).args(TAR).stdout(writer);
        create
            .arg(Path::new(".").join(source.file_name().unwrap_or_default()))
            .current_dir(source.parent().unwrap_or(source));
        extract
            .args(["--extract", "--same-owner", "--preserve-permissions", "--directory", into])
            .args(TAR)
            .stdin(reader);
        let (mut creating, mut extracting) = (Process::start(&mut create)?, Process::start(&mut extract)?);
        drop((create, extract));
        extracting.wait("tar", &[], link).and_then(|()| creating.wait("tar", &[], link))
    }

    /// Gives `from` the name `to`. What was there lies in the folder of `from` afterwards.
    fn rename(&self, from: &Path, to: &Path, replaces: bool) -> Result<()> {
        let [aside, from, to] =
            [&from.with_file_name(".replaced"), from, to].map(|path| CString::new(path.as_os_str().as_bytes()));
        let (aside, from, to) =
            (aside.map_err(io::Error::from)?, from.map_err(io::Error::from)?, to.map_err(io::Error::from)?);
        let rename = move || {
            let with = |flags| renameat_with(CWD, &from, CWD, &to, flags);
            let plain = |from: &CString, to: &CString| renameat(CWD, from, CWD, to);
            Ok(match with(if replaces { RenameFlags::EXCHANGE } else { RenameFlags::NOREPLACE }) {
                Err(Errno::NOENT) if replaces => plain(&from, &to),
                // NFS knows no flags. A file is still replaced in one step, and a folder in two.
                Err(Errno::INVAL) => plain(&from, &to).or_else(|error| match replaces {
                    true => plain(&to, &aside)
                        .and_then(|()| plain(&from, &to).inspect_err(|_| plain(&aside, &to).unwrap_or_default())),
                    false => Err(error),
                }),
                renamed => renamed,
            }?)
        };
        let mut command = self.command("true")?;
        // SAFETY: it only calls the kernel, and allocates nothing.
        unsafe { command.pre_exec(rename) };
        Ok(command.status().map(drop)?)
    }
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
    fn patterns_select_a_path_with_its_parents_and_take_it_as_text() {
        let paths = [escaped(&["upper"], Path::new("a*/[b]")), escaped(&["base", "*"], Path::new("c"))];
        let patterns = "/* /* !/upper !/base /upper/* /base/* !/upper/a\\* !/base/* /upper/a\\*/* /base/*/* !/upper/a\\*/\\[b] !/base/*/c";
        assert_eq!(only(&paths).join(" "), patterns);
    }
}
