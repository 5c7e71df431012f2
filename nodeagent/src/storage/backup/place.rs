//! Unpacks, packs and renames files at one path of a running container, as that container's root. Excluded files are
//! never moved: a directory that holds some is replaced entry by entry, and any other in one step.
//! Replaced files are moved aside first and packed afterwards, so that no write of the container falls between the two.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, RenameFlags, linkat, mkdirat, renameat, renameat_with, statat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space, set_thread_gid, set_thread_groups, set_thread_uid};

use super::link::Watcher;
use super::restic::{Process, tool};
use super::{BackupError, Result, excludes};
use crate::host::error::Step as _;

const TAR: [&str; 5] = ["--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*", "--xattrs-exclude=trusted.*"];
/// Exit code of tar for files that changed while it read them.
const CHANGED: i32 = 1;
/// The folders in [`Place::incoming`] for the new files and for the replaced ones.
const NEW: &str = "new";
const OLD: &str = "old";
/// Empty folders in [`Place::incoming`] that tell a later attempt how far the replacement has come.
const BEGUN: &str = "begun";
const SWAPPED: &str = "swapped";
/// Space for one entry in an archive beside its content: two headers, its attributes, and the padding.
const HEADER_BYTES: u64 = 2 << 10;
/// Maximum number of directories in one command.
const FOLDERS_MAX: usize = 200;

pub struct Place {
    /// The container's folder that holds the path, and its user namespace if it has one.
    pub folder: PathBuf,
    pub users: Option<File>,
    pub name: OsString,
    /// The name of a temporary folder in `folder`.
    pub incoming: PathBuf,
}

/// The steps of a replacement. All paths but `unpacked` are relative to the replaced path.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Swap {
    /// The entries that are replaced, added or taken away, each in one step.
    entries: Vec<PathBuf>,
    /// The directories that stay, because they hold excluded files. Parents come first.
    merged: Vec<PathBuf>,
    unpacked: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// No file has left the path.
    Untouched,
    /// Some entries may be replaced, and nothing tells which.
    Begun,
    /// All replaced files are in [`Place::aside`].
    Swapped,
}

/// Returns the names of the programs with an open file or a working directory for whose link in /proc and path
/// `is_meant` holds.
fn users(is_meant: impl Fn(&Path, &Path) -> bool) -> io::Result<BTreeSet<String>> {
    let uses = |process: &PathBuf| {
        let open = fs::read_dir(process.join("fd")).into_iter().flatten().flatten().map(|entry| entry.path());
        open.chain([process.join("cwd")]).any(|link| link.read_link().is_ok_and(|path| is_meant(&link, &path)))
    };
    let users = fs::read_dir("/proc")?.flatten().map(|entry| entry.path()).filter(uses);
    let names = users.filter_map(|process| fs::read(process.join("comm")).ok());
    Ok(names.map(|name| String::from_utf8_lossy(&name).trim_end().to_owned()).collect())
}

fn is_folder(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_dir())
}

/// Only a file that is not there counts as missing: after any other error its only copy would be replaced unseen.
fn found(path: &Path) -> io::Result<Option<fs::Metadata>> {
    match path.symlink_metadata() {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        found => found.map(Some),
    }
}

fn names(folder: &Path) -> io::Result<BTreeSet<OsString>> {
    if !found(folder)?.is_some_and(|found| found.is_dir()) {
        return Ok(BTreeSet::new());
    }
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name())).collect(),
    }
}

/// Returns `top` with `below`, which may be empty. A slash at the end would follow a link.
fn at(top: &Path, below: &Path) -> PathBuf {
    top.iter().chain(below).collect()
}

fn is_excluded(excluded: &[PathBuf], below: &Path) -> bool {
    excluded.iter().any(|pattern| excludes::covers(pattern, below))
}

impl Place {
    fn old(&self, below: &Path) -> PathBuf {
        at(&self.folder.join(&self.name), below)
    }

    /// Whether there are excluded files in the directory `below`.
    fn holds_excluded(&self, excluded: &[PathBuf], below: &Path) -> io::Result<bool> {
        if !excluded.iter().any(|pattern| excludes::agree(pattern, below)) {
            return Ok(false);
        }
        for below in names(&self.old(below))?.into_iter().map(|name| below.join(name)) {
            if is_excluded(excluded, &below) || self.holds_excluded(excluded, &below)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the size of an archive of the present files, without the excluded ones.
    pub fn archive_size(&self, excluded: &[PathBuf]) -> io::Result<u64> {
        let (mut bytes, mut linked, mut waiting) = (0, BTreeSet::new(), vec![PathBuf::new()]);
        while let Some(below) = waiting.pop() {
            let Some(found) = found(&self.old(&below))? else { continue };
            let has_content = found.is_file() && (found.nlink() == 1 || linked.insert(found.ino()));
            bytes += HEADER_BYTES + if has_content { found.len().min(found.blocks() * 512) } else { 0 };
            let inside = names(&self.old(&below))?.into_iter().map(|name| below.join(name));
            waiting.extend(inside.filter(|below| !is_excluded(excluded, below)));
        }
        Ok(bytes)
    }

    /// Returns the steps that put `unpacked` at the path, which the container calls `to`.
    pub fn plan_swap(&self, unpacked: &Path, excluded: &[PathBuf], to: &Path) -> Result<Swap> {
        let mut swap = Swap { unpacked: unpacked.to_owned(), ..Swap::default() };
        let mut waiting = vec![(PathBuf::new(), true)];
        while let Some((below, is_in_new)) = waiting.pop() {
            let (old, new) = (self.old(&below), self.folder.join(at(unpacked, &below)));
            let is_top = below.is_empty();
            if is_excluded(excluded, &below) && found(&old)?.is_some() {
                continue;
            }
            let is_merged = self.holds_excluded(excluded, &below)?;
            if is_in_new && !is_folder(&new) && (is_merged || is_top && is_folder(&old)) {
                let why = match is_top {
                    true => "is a directory, which a file cannot replace; end --to with a slash to restore into it",
                    false => "holds excluded files, and is no directory in the backup; give another path with --to",
                };
                return Err(BackupError::Path(at(to, &below), why));
            }
            if is_merged {
                let coming = if is_in_new { names(&new)? } else { BTreeSet::new() };
                waiting.extend(names(&old)?.union(&coming).map(|name| (below.join(name), coming.contains(name))));
                swap.merged.push(below);
            } else {
                swap.entries.push(below);
            }
        }
        Ok(swap)
    }

    /// Returns the folder in [`Place::folder`] that gets the replaced files.
    pub fn aside(&self) -> PathBuf {
        self.incoming.join(OLD)
    }

    pub fn progress(&self) -> io::Result<Progress> {
        let has = |mark: &str| found(&self.folder.join(&self.incoming).join(mark)).map(|found| found.is_some());
        Ok(match (has(BEGUN)?, has(SWAPPED)?) {
            (_, true) => Progress::Swapped,
            (true, false) => Progress::Begun,
            (false, false) => Progress::Untouched,
        })
    }

    /// Carries out `swap`. If one entry fails, the others are put back.
    pub fn swap(&self, swap: &Swap, replaces: bool, watcher: &mut dyn Watcher) -> Result<()> {
        let (top, old) = (Path::new(&self.name), self.aside().join(&self.name));
        let with_name: Vec<_> = swap.merged.iter().map(|below| at(top, below)).collect();
        self.copy_folders(Path::new("."), &with_name, &self.aside())?;
        // A later attempt takes the new files for whole, also after a power cut.
        rustix::fs::syncfs(File::open(&self.folder)?)?;
        // That may have taken long, and this is the last moment at which a cancel changes nothing.
        watcher.goes_on(0, 0)?;

        let text = |path: PathBuf| CString::new(path.as_os_str().as_bytes()).map_err(io::Error::from);
        let mut entries = Vec::new();
        for below in &swap.entries {
            entries.push([text(at(&swap.unpacked, below))?, text(at(top, below))?, text(at(&old, below))?]);
        }
        let marks = [text(self.incoming.join(BEGUN))?, text(self.incoming.join(SWAPPED))?];
        let mut command = self.command("true")?;
        // SAFETY: it only calls the kernel, and allocates nothing.
        unsafe { command.pre_exec(move || Ok(rotate_all(&entries, &marks, replaces)?)) };
        let status = command.status().step(format_args!("put the new files at {:?}", self.name))?;
        // A process that is killed half-way reports no error.
        match self.progress()? {
            Progress::Swapped => Ok(()),
            Progress::Untouched | Progress::Begun => {
                Err(BackupError::Tool { program: "swap", said: status.to_string() })
            }
        }
    }

    /// After `swap`: gives the directories that have stayed the owners and modes of the new ones. The swap has left just
    /// these among both the new and the replaced files.
    pub fn restore_modes(&self) -> Result<()> {
        let Some(name) = names(&self.folder.join(&self.incoming).join(NEW))?.pop_first() else { return Ok(()) };
        let (unpacked, old) = (self.incoming.join(NEW).join(name), self.aside().join(&self.name));
        let (mut merged, mut waiting) = (Vec::new(), vec![PathBuf::new()]);
        while let Some(below) = waiting.pop() {
            let new = self.folder.join(at(&unpacked, &below));
            if is_folder(&new) && is_folder(&self.folder.join(at(&old, &below))) {
                waiting.extend(names(&new)?.into_iter().map(|name| below.join(name)));
                merged.push(below);
            }
        }
        self.copy_folders(&unpacked, &merged, &Path::new(".").join(&self.name))
    }

    /// Gives the directories `folders` of `into` the owners, modes and attributes that they have in `from`. Creates those
    /// that are missing.
    fn copy_folders(&self, from: &Path, folders: &[PathBuf], into: &Path) -> Result<()> {
        for folders in folders.chunks(FOLDERS_MAX) {
            let mut create = self.command("tar")?;
            create.args(["--create", "--no-recursion", "--no-unquote"]).args(TAR).arg("--directory").arg(from);
            create.args(folders.iter().map(|folder| at(Path::new("."), folder)));
            self.pipe(create, into, &mut |_, _| Ok(()))?;
        }
        Ok(())
    }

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

    pub fn clear(&self) -> Result<()> {
        let mut rm = self.command("rm")?;
        rm.args(["--recursive", "--force", "--one-file-system", "--"]).arg(&self.incoming);
        Process::start(&mut rm)?.wait("rm", &[], &mut |_, _| Ok(()))
    }

    /// Creates the folders for the new and the replaced files, and returns the path that `name` has among the new ones.
    fn prepare(&self, name: &OsStr, watcher: &mut dyn Watcher) -> Result<PathBuf> {
        let (mut mkdir, new) = (self.command("mkdir")?, self.incoming.join(NEW));
        mkdir.args(["--mode=700", "--"]).args([&self.incoming, &new, &self.aside()]);
        Process::start(&mut mkdir)?.wait("mkdir", &[], watcher)?;
        Ok(new.join(name))
    }

    fn extraction(&self, into: &Path) -> Result<Command> {
        let mut tar = self.command("tar")?;
        tar.args(["--extract", "--same-owner", "--preserve-permissions", "--no-unquote"]).args(TAR);
        tar.arg("--directory").arg(into);
        Ok(tar)
    }

    /// Unpacks the output of `create` in the folder `into`. A directory of the container may change while it is read.
    fn pipe(&self, mut create: Command, into: &Path, watcher: &mut dyn Watcher) -> Result<()> {
        let ((reader, writer), mut extract) = (io::pipe()?, self.extraction(into)?);
        let mut creating = Process::start(create.stdout(writer))?;
        let mut extracting = Process::start(extract.stdin(reader))?;
        drop((create, extract));
        extracting.wait("tar", &[], watcher).and_then(|()| creating.wait("tar", &[CHANGED], watcher))
    }

    /// Copies a file or folder of this node beside the path, and returns the copy.
    pub fn copy_in(&self, source: &Path, watcher: &mut dyn Watcher) -> Result<PathBuf> {
        let name = source.file_name().unwrap_or_default();
        let (unpacked, mut create) = (self.prepare(name, watcher)?, tool("tar")?);
        create.args(["--create", "--sparse", "--no-unquote"]).args(TAR).arg(Path::new(".").join(name));
        create.current_dir(source.parent().unwrap_or(source));
        self.pipe(create, &self.incoming.join(NEW), watcher).map(|()| unpacked)
    }

    /// Unpacks an archive of [`Place::pack`] beside the path, and returns its content.
    pub fn unpack(&self, archive: &Path, watcher: &mut dyn Watcher) -> Result<PathBuf> {
        let (unpacked, mut extract) = (self.prepare(&self.name, watcher)?, self.extraction(&self.incoming.join(NEW))?);
        Process::start(extract.stdin(File::open(archive)?))?.wait("tar", &[], watcher).map(|()| unpacked)
    }

    /// After `swap`: whether anything was at the path.
    pub fn has_replaced(&self) -> io::Result<bool> {
        found(&self.folder.join(self.aside()).join(&self.name)).map(|found| found.is_some())
    }

    /// Returns the names of the programs that have a file or directory open which `swap` would replace. `real` is the
    /// container's path of the folder.
    pub fn users_of(&self, swap: &Swap, real: &Path) -> io::Result<BTreeSet<String>> {
        let (top, entries) = (real.join(&self.name), BTreeSet::from_iter(swap.entries.iter().map(PathBuf::as_path)));
        let identity = |found: io::Result<fs::Metadata>| found.ok().map(|found| (found.dev(), found.ino()));
        users(|link, path| {
            let Ok(below) = path.strip_prefix(&top) else { return false };
            // Other containers have files of the same path.
            below.ancestors().any(|entry| entries.contains(entry))
                && identity(self.old(below).symlink_metadata())
                    .is_some_and(|own| identity(link.metadata()) == Some(own))
        })
    }

    /// After `swap`: returns the names of the programs that have a replaced file or directory open.
    pub fn users_of_replaced(&self) -> io::Result<BTreeSet<String>> {
        let aside = self.aside();
        // The kernel shows a path as the process sees it, so only this part is known.
        users(|_, path| path.ancestors().any(|above| above.ends_with(&aside)))
    }

    /// After `swap`: writes the replaced files to `archive`. A program that has one of them open may still change it.
    pub fn pack(&self, archive: File, watcher: &mut dyn Watcher) -> Result<()> {
        let mut tar = self.command("tar")?;
        tar.args(["--create", "--sparse", "--no-unquote"]).args(TAR).arg("--directory").arg(self.aside());
        Process::start(tar.arg(Path::new(".").join(&self.name)).stdout(archive))?.wait("tar", &[CHANGED], watcher)
    }
}

/// Rotates the new, present and old path of each entry, or of none. Leaves the mark that says which.
fn rotate_all(entries: &[[CString; 3]], [begun, swapped]: &[CString; 2], replaces: bool) -> rustix::io::Result<()> {
    mkdirat(CWD, begun, Mode::RWXU)?;
    for (done, [new, path, old]) in entries.iter().enumerate() {
        let had_new = kind(new)?.is_some();
        let Err(error) = (if replaces { rotate(new, path, old) } else { add(new, path) }) else { continue };
        let is_undone = entries[..done].iter().all(|[new, path, old]| rotate(old, path, new).is_ok());
        // The entry that has failed has put its own files back, unless that has failed too.
        if is_undone && kind(new)?.is_some() == had_new && kind(old)?.is_none() {
            unlinkat(CWD, begun, AtFlags::REMOVEDIR)?;
        }
        return Err(error);
    }
    rename(begun, swapped)
}

fn kind(path: &CStr) -> rustix::io::Result<Option<FileType>> {
    match statat(CWD, path, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        found => found.map(|found| Some(FileType::from_raw_mode(found.st_mode))),
    }
}

fn rename(from: &CStr, to: &CStr) -> rustix::io::Result<()> {
    renameat(CWD, from, CWD, to)
}

/// Renames `from`, unless `to` exists. NFS knows no flags, and cannot check that.
fn add(from: &CStr, to: &CStr) -> rustix::io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL) => rename(from, to),
        renamed => renamed,
    }
}

/// Moves what is at `path` to `outgoing`, and what is at `incoming` to `path`. Either may be missing.
fn rotate(incoming: &CStr, path: &CStr, outgoing: &CStr) -> rustix::io::Result<()> {
    let kinds = match (kind(incoming)?, kind(path)?) {
        (None, None) => return Ok(()),
        (None, Some(_)) => return rename(path, outgoing),
        (Some(_), None) => return add(incoming, path),
        (Some(new), Some(present)) => [new, present],
    };
    rename(incoming, outgoing)?;
    let Err(error) = renameat_with(CWD, outgoing, CWD, path, RenameFlags::EXCHANGE) else { return Ok(()) };
    rename(outgoing, incoming)?;
    if error != Errno::INVAL {
        return Err(error);
    }
    // NFS knows no exchange. A file is still replaced in one step, and a folder in two.
    if kinds.contains(&FileType::Directory) || linkat(CWD, path, CWD, outgoing, AtFlags::empty()).is_err() {
        rename(path, outgoing)?;
    }
    rename(incoming, path).inspect_err(|_| _ = rename(outgoing, path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::storage::backup::changes;

    fn plant(top: &Path, files: &[&str], text: &str) {
        for file in files {
            fs::create_dir_all(top.join(file).with_file_name("")).expect("a folder");
            fs::write(top.join(file), text).expect("written");
        }
    }

    /// Returns `PATH=TEXT` for each file.
    fn files(top: &Path) -> Vec<String> {
        let (tops, mut watcher) = ([top.to_owned()], |_, _| Ok(()));
        let all = changes::walk(&tops, &mut watcher).flatten().filter(|(_, found)| found.is_file());
        let shown = |path: PathBuf| {
            let text = fs::read_to_string(&path).expect("text");
            format!("{}={text}", path.strip_prefix(top).expect("it is below").display())
        };
        BTreeSet::from_iter(all.map(|(entry, _)| shown(entry.path()))).into_iter().collect()
    }

    #[test]
    fn excluded_files_stay_in_place_through_a_restore_and_its_undoing() {
        let (top, watcher) = (tempfile::tempdir().expect("temporary folder"), &mut |_, _| Ok(()));
        let (app, saved, archive) = (top.path().join("a[p]p"), top.path().join("saved"), top.path().join("kept.tar"));
        plant(
            &app,
            &["index", "extra", "uploads/photo", "logs/a.gz", "logs/b.txt", "logs/x/c.gz", "gone/d/e.gz"],
            "now",
        );
        plant(&saved, &["index", "uploads/photo", "logs/old.txt", "more/file"], "then");
        fs::set_permissions(saved.join("logs"), fs::Permissions::from_mode(0o711)).expect("mode");
        let excluded = ["uploads", "logs/*.gz", "gone/*/e.gz"].map(PathBuf::from);
        let place = Place { folder: top.path().into(), users: None, name: "a[p]p".into(), incoming: ".in".into() };
        let (before, inode) = (files(&app), app.join("uploads").metadata().expect("there").ino());
        let mode = |path: &str| app.join(path).metadata().expect("there").mode() & 0o777;
        let old_mode = mode("logs");

        let unpacked = place.copy_in(&saved, watcher).expect("copied");
        place.swap(&place.plan_swap(&unpacked, &excluded, &app).expect("a plan"), true, watcher).expect("swapped");
        place.restore_modes().expect("restored");
        place.pack(File::create(&archive).expect("a file"), watcher).expect("packed");
        let restored = "gone/d/e.gz=now index=then logs/a.gz=now logs/old.txt=then more/file=then uploads/photo=now";
        assert_eq!(files(&app).join(" "), restored);
        assert_eq!(mode("logs"), 0o711);

        place.clear().expect("cleared");
        let unpacked = place.unpack(&archive, watcher).expect("unpacked");
        assert_eq!(files(&top.path().join(&unpacked)).join(" "), "extra=now index=now logs/b.txt=now logs/x/c.gz=now");
        place.swap(&place.plan_swap(&unpacked, &excluded, &app).expect("a plan"), true, watcher).expect("swapped");
        place.restore_modes().expect("restored");
        assert_eq!((files(&app), mode("logs")), (before, old_mode));
        assert_eq!(app.join("uploads").metadata().expect("there").ino(), inode);
    }

    #[test]
    fn way_back_has_the_files_of_the_moment_of_the_swap() {
        for excluded in [vec![], vec![PathBuf::from("logs/*.gz")]] {
            let (top, watcher) = (tempfile::tempdir().expect("temporary folder"), &mut |_, _| Ok(()));
            let [app, saved, archive] = ["app", "saved", "kept"].map(|name| top.path().join(name));
            plant(&app, &["index", "gone", "orders/1", "current/file", "logs/a.gz"], "now");
            plant(&saved, &["index", "orders/0"], "then");
            let place = Place { folder: top.path().into(), users: None, name: "app".into(), incoming: ".in".into() };
            let unpacked = place.copy_in(&saved, watcher).expect("copied");
            plant(&app, &["index", "orders/2", "logs/b"], "late");
            fs::remove_file(app.join("gone")).expect("removed");
            fs::rename(app.join("current"), app.join("first")).expect("renamed");
            std::os::unix::fs::symlink("first", app.join("current")).expect("a link");
            let before = files(&app);

            assert_eq!(place.progress().expect("known"), Progress::Untouched);
            place.swap(&place.plan_swap(&unpacked, &excluded, &app).expect("a plan"), true, watcher).expect("swapped");
            place.restore_modes().expect("restored");
            assert_eq!(place.progress().expect("known"), Progress::Swapped);
            place.pack(File::create(&archive).expect("a file"), watcher).expect("packed");
            place.clear().expect("cleared");
            let unpacked = place.unpack(&archive, watcher).expect("unpacked");
            place.swap(&place.plan_swap(&unpacked, &excluded, &app).expect("a plan"), true, watcher).expect("swapped");
            place.restore_modes().expect("restored");
            assert_eq!(files(&app), before);
            assert!(app.join("current").is_symlink());
        }
    }

    #[test]
    fn entry_that_cannot_be_replaced_leaves_all_others_as_they_were() {
        let (top, watcher) = (tempfile::tempdir().expect("temporary folder"), &mut |_, _| Ok(()));
        let [app, saved] = ["app", "saved"].map(|name| top.path().join(name));
        plant(&app, &["changed", "extra", "folder/file", "keep.gz"], "now");
        plant(&saved, &["changed", "added", "folder/other", "sub/file"], "then");
        let place = Place { folder: top.path().into(), users: None, name: "app".into(), incoming: ".in".into() };
        let (before, unpacked) = (files(&app), place.copy_in(&saved, watcher).expect("copied"));
        let mut swap = place.plan_swap(&unpacked, &["*.gz".into()], &app).expect("a plan");
        // The last entry has no directory to go to.
        swap.entries.retain(|entry| entry != Path::new("sub"));
        swap.entries.push("sub/file".into());
        place.swap(&swap, true, &mut |_, _| Err(BackupError::Cancelled)).expect_err("it is cancelled");
        place.swap(&swap, true, watcher).expect_err("it fails");
        assert_eq!((files(&app), place.progress().expect("known")), (before, Progress::Untouched));
    }

    #[test]
    fn size_of_the_archive_is_known_beforehand() {
        let (top, watcher) = (tempfile::tempdir().expect("temporary folder"), &mut |_, _| Ok(()));
        let [app, saved, archive] = ["app", "saved", "kept"].map(|name| top.path().join(name));
        for (number, size) in (0..300).zip([0, 4_000, 4_097].into_iter().cycle()) {
            plant(&app, &[&number.to_string()], &"x".repeat(size));
        }
        plant(top.path(), &["outside", "saved/file"], &"x".repeat(1 << 20));
        fs::hard_link(top.path().join("outside"), app.join("linked")).expect("a link");
        let place = Place { folder: top.path().into(), users: None, name: "app".into(), incoming: ".in".into() };
        let (expected, unpacked) =
            (place.archive_size(&[]).expect("known"), place.copy_in(&saved, watcher).expect("copied"));
        place.swap(&place.plan_swap(&unpacked, &[], &app).expect("a plan"), true, watcher).expect("swapped");
        place.pack(File::create(&archive).expect("a file"), watcher).expect("packed");
        let size = archive.metadata().expect("there").len();
        assert!((size..size + size / 4).contains(&expected), "{expected} for {size}");
    }

    #[test]
    fn file_replaces_no_directory_with_excluded_files() {
        let top = tempfile::tempdir().expect("temporary folder");
        plant(top.path(), &["app/logs/a.gz", "new/logs"], "");
        let place = Place { folder: top.path().into(), users: None, name: "app".into(), incoming: ".in".into() };
        let refusal = place.plan_swap("new".as_ref(), &["logs/*.gz".into()], "/app".as_ref()).expect_err("refused");
        assert!(refusal.to_string().starts_with("\"/app/logs\" holds excluded files"), "{refusal}");
    }
}
