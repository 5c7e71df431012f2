//! Unpacks, packs and renames files at one path of a running container, as that container's root. Excluded files are
//! never moved: a directory that holds some is replaced entry by entry, and any other in one step.

use std::collections::BTreeSet;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{CWD, RenameFlags, renameat, renameat_with};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space, set_thread_gid, set_thread_groups, set_thread_uid};

use super::link::Watcher;
use super::restic::{Process, tool};
use super::{BackupError, Result, changes, excludes};

const TAR: [&str; 5] = ["--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*", "--xattrs-exclude=trusted.*"];
/// Exit code of tar for files that changed while it read them.
const CHANGED: i32 = 1;
/// The folder in [`Place::incoming`] that gets the new files. Replaced ones lie beside it.
const NEW: &str = "new";
/// The folder in [`Place::incoming`] in which replaced files get their old paths again.
const OLD: &str = "old";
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

/// The steps of a replacement. Paths of renames are relative to [`Place::folder`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Swap {
    /// New files, each with the path that it gets.
    entering: Vec<(PathBuf, PathBuf)>,
    leaving: Vec<PathBuf>,
    /// The directories that stay and get the owner and mode of the new ones, relative to the replaced path.
    merged: Vec<PathBuf>,
    unpacked: PathBuf,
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

/// Whether anything at or below `path` has changed since that second. A rename of `path` itself does not count.
fn has_changed(path: &Path, since: i64, watcher: &mut dyn Watcher) -> Result<bool> {
    let Some(top) = found(path)? else { return Ok(false) };
    if top.mtime() >= since || !top.is_dir() {
        return Ok(top.mtime() >= since);
    }
    for entry in changes::walk(&[path.to_owned()], watcher) {
        if entry?.1.ctime() >= since {
            return Ok(true);
        }
    }
    Ok(false)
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

    /// Returns the space that the present files take, without the excluded ones; `None` if there are none.
    pub fn size(&self, excluded: &[PathBuf]) -> io::Result<Option<u64>> {
        if found(&self.old(Path::new("")))?.is_none() {
            return Ok(None);
        }
        let (mut bytes, mut waiting) = (0, vec![PathBuf::new()]);
        while let Some(below) = waiting.pop() {
            bytes += found(&self.old(&below))?.map_or(0, |found| changes::share(&found));
            let inside = names(&self.old(&below))?.into_iter().map(|name| below.join(name));
            waiting.extend(inside.filter(|below| !is_excluded(excluded, below)));
        }
        Ok(Some(bytes))
    }

    /// Returns the steps that put `unpacked` at the path, which the container calls `to`.
    pub fn plan_swap(&self, unpacked: &Path, excluded: &[PathBuf], to: &Path) -> Result<Swap> {
        let mut swap = Swap { unpacked: unpacked.to_owned(), ..Swap::default() };
        let mut waiting = vec![(PathBuf::new(), true)];
        while let Some((below, is_in_new)) = waiting.pop() {
            let (old, new) = (self.old(&below), self.folder.join(at(unpacked, &below)));
            let (is_top, goes_to) = (below.as_os_str().is_empty(), at(self.name.as_ref(), &below));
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
                swap.merged.extend(is_in_new.then_some(below));
            } else if is_in_new {
                swap.entering.push((at(unpacked, &below), goes_to));
            } else {
                swap.leaving.push(goes_to);
            }
        }
        Ok(swap)
    }

    /// Carries out `swap`. What was there lies in [`Place::incoming`] afterwards.
    pub fn swap(&self, swap: &Swap, replaces: bool, watcher: &mut dyn Watcher) -> io::Result<()> {
        let text = |path: &Path| CString::new(path.as_os_str().as_bytes());
        let aside = |place: usize| text(&self.incoming.join(place.to_string()));
        let mut entering = Vec::new();
        for (place, (from, to)) in swap.entering.iter().enumerate() {
            entering.push([text(from)?, text(to)?, aside(place)?]);
        }
        let mut leaving = Vec::new();
        for (place, path) in swap.leaving.iter().enumerate() {
            leaving.push([text(path)?, aside(entering.len() + place)?]);
        }
        let rename_all = move || {
            for [from, to, aside] in &entering {
                rename(from, to, aside, replaces)?;
            }
            for [path, aside] in &leaving {
                renameat(CWD, path, CWD, aside)
                    .or_else(|error| if error == Errno::NOENT { Ok(()) } else { Err(error) })?;
            }
            Ok(())
        };
        let mut command = self.command("true").map_err(io::Error::other)?;
        // SAFETY: it only calls the kernel, and allocates nothing.
        unsafe { command.pre_exec(rename_all) };
        command.status()?;
        for folders in swap.merged.chunks(FOLDERS_MAX) {
            self.copy_modes(&swap.unpacked, folders, watcher).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Gives the directories `folders` of the path the owners, modes and attributes that they have in `unpacked`.
    fn copy_modes(&self, unpacked: &Path, folders: &[PathBuf], watcher: &mut dyn Watcher) -> Result<()> {
        let mut create = self.command("tar")?;
        create.args(["--create", "--no-recursion", "--no-unquote"]).args(TAR).arg("--directory").arg(unpacked);
        create.args(folders.iter().map(|folder| at(Path::new("."), folder)));
        self.pipe(create, &Path::new(".").join(&self.name), watcher)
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

    /// Creates the folder for the new files, and returns the path that `name` has in it.
    fn prepare(&self, name: &OsStr, watcher: &mut dyn Watcher) -> Result<PathBuf> {
        let (mut mkdir, new) = (self.command("mkdir")?, self.incoming.join(NEW));
        Process::start(mkdir.args(["--mode=700", "--"]).args([&self.incoming, &new]))?.wait("mkdir", &[], watcher)?;
        Ok(new.join(name))
    }

    fn extraction(&self, into: &Path) -> Result<Command> {
        let mut tar = self.command("tar")?;
        tar.args(["--extract", "--same-owner", "--preserve-permissions", "--no-unquote"]).args(TAR);
        tar.arg("--directory").arg(into);
        Ok(tar)
    }

    /// Unpacks the output of `create` in the folder `into`.
    fn pipe(&self, mut create: Command, into: &Path, watcher: &mut dyn Watcher) -> Result<()> {
        let ((reader, writer), mut extract) = (io::pipe()?, self.extraction(into)?);
        let mut creating = Process::start(create.stdout(writer))?;
        let mut extracting = Process::start(extract.stdin(reader))?;
        drop((create, extract));
        extracting.wait("tar", &[], watcher).and_then(|()| creating.wait("tar", &[], watcher))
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

    /// Unpacks the archives of [`Place::pack_changes`] over what [`Place::unpack`] has returned.
    pub fn unpack_changes(&self, archives: &Path, watcher: &mut dyn Watcher) -> Result<()> {
        let mut extract = self.extraction(&self.incoming.join(NEW))?;
        Process::start(extract.arg("--ignore-zeros").stdin(File::open(archives)?))?.wait("tar", &[], watcher)
    }

    /// Returns the second in which the new files began to come, by the clock of their file system.
    pub fn began(&self) -> io::Result<i64> {
        Ok(self.folder.join(&self.incoming).metadata()?.mtime())
    }

    /// After `swap`: appends to `archives` what the container has written to the replaced files since that second.
    pub fn pack_changes(&self, archives: &File, swap: &Swap, since: i64, watcher: &mut dyn Watcher) -> Result<()> {
        let (old, paths) = (self.incoming.join(OLD), swap.entering.iter().map(|(_, to)| to).chain(&swap.leaving));
        let aside = paths.enumerate().map(|(place, path)| (self.incoming.join(place.to_string()), path));
        for (from, path) in swap.entering.iter().map(|(from, to)| (from.clone(), to)).chain(aside) {
            if !has_changed(&self.folder.join(&from), since, watcher)? {
                continue;
            }
            let (mut mkdir, mut mv, mut tar) = (self.command("mkdir")?, self.command("mv")?, self.command("tar")?);
            mkdir.args(["--parents", "--"]).arg(old.join(path).with_file_name(""));
            Process::start(&mut mkdir)?.wait("mkdir", &[], watcher)?;
            mv.args(["--no-target-directory", "--"]).args([&from, &old.join(path)]);
            Process::start(&mut mv)?.wait("mv", &[], watcher)?;
            tar.args(["--create", "--sparse", "--no-unquote", &format!("--newer=@{}", since - 1)]).args(TAR);
            tar.arg("--directory").arg(&old).arg(Path::new(".").join(path));
            Process::start(tar.stdout(archives.try_clone()?))?.wait("tar", &[CHANGED], watcher)?;
        }
        Ok(())
    }

    /// Writes the present files to `archive`, without the excluded ones.
    pub fn pack(&self, archive: File, excluded: &[PathBuf], watcher: &mut dyn Watcher) -> Result<()> {
        let (top, mut tar) = (Path::new(".").join(&self.name), self.command("tar")?);
        tar.args(["--create", "--sparse", "--no-unquote", "--anchored", "--no-wildcards-match-slash"]).args(TAR);
        for pattern in excluded {
            let mut option = OsString::from("--exclude=");
            option.extend([&*excludes::escaped(&top, b""), "/".as_ref(), &*excludes::escaped(pattern, b"*")]);
            tar.arg(option);
        }
        Process::start(tar.arg(top).stdout(archive))?.wait("tar", &[CHANGED], watcher)
    }
}

/// Gives `from` the name `to`. What was there is at `from` or at `aside` afterwards.
fn rename(from: &CString, to: &CString, aside: &CString, replaces: bool) -> rustix::io::Result<()> {
    let plain = |from: &CString, to: &CString| renameat(CWD, from, CWD, to);
    match renameat_with(CWD, from, CWD, to, if replaces { RenameFlags::EXCHANGE } else { RenameFlags::NOREPLACE }) {
        Err(Errno::NOENT) if replaces => plain(from, to),
        // NFS knows no flags. A file is still replaced in one step, and a folder in two.
        Err(Errno::INVAL) => plain(from, to).or_else(|error| match replaces {
            true => {
                plain(to, aside).and_then(|()| plain(from, to).inspect_err(|_| plain(aside, to).unwrap_or_default()))
            }
            false => Err(error),
        }),
        renamed => renamed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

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

        place.pack(File::create(&archive).expect("a file"), &excluded, watcher).expect("packed");
        let unpacked = place.copy_in(&saved, watcher).expect("copied");
        place.swap(&place.plan_swap(&unpacked, &excluded, &app).expect("a plan"), true, watcher).expect("swapped");
        let restored = "gone/d/e.gz=now index=then logs/a.gz=now logs/old.txt=then more/file=then uploads/photo=now";
        assert_eq!(files(&app).join(" "), restored);
        assert_eq!(app.join("logs").metadata().expect("there").mode() & 0o777, 0o711);

        place.clear().expect("cleared");
        let unpacked = place.unpack(&archive, watcher).expect("unpacked");
        assert_eq!(files(&top.path().join(&unpacked)).join(" "), "extra=now index=now logs/b.txt=now logs/x/c.gz=now");
        place.swap(&place.plan_swap(&unpacked, &excluded, &app).expect("a plan"), true, watcher).expect("swapped");
        assert_eq!(files(&app), before);
        assert_eq!(app.join("uploads").metadata().expect("there").ino(), inode);
    }

    #[test]
    fn files_that_are_written_after_the_packing_are_kept_too() {
        for excluded in [vec![], vec![PathBuf::from("logs/*.gz")]] {
            let (top, watcher) = (tempfile::tempdir().expect("temporary folder"), &mut |_, _| Ok(()));
            let [app, saved, archive, later] = ["app", "saved", "kept", "later"].map(|name| top.path().join(name));
            plant(&app, &["index", "orders/1", "logs/a.gz"], "now");
            plant(&saved, &["index", "orders/0"], "then");
            let place = Place { folder: top.path().into(), users: None, name: "app".into(), incoming: ".in".into() };
            let unpacked = place.copy_in(&saved, watcher).expect("copied");
            let since = place.began().expect("it has begun");
            place.pack(File::create(&archive).expect("a file"), &excluded, watcher).expect("packed");
            plant(&app, &["index", "orders/2", "logs/b", "more/file"], "late");
            let before = files(&app);

            let swap = place.plan_swap(&unpacked, &excluded, &app).expect("a plan");
            place.swap(&swap, true, watcher).expect("swapped");
            place.pack_changes(&File::create(&later).expect("a file"), &swap, since, watcher).expect("packed");
            place.clear().expect("cleared");
            let unpacked = place.unpack(&archive, watcher).expect("unpacked");
            place.unpack_changes(&later, watcher).expect("unpacked");
            place.swap(&place.plan_swap(&unpacked, &excluded, &app).expect("a plan"), true, watcher).expect("swapped");
            assert_eq!(files(&app), before);
        }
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
