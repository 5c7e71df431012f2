//! Works on files below one folder and never outside it: the kernel resolves every path and follows no symbolic link on the
//! way. The last component of a path is not followed either.

use std::ffi::CString;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, RawMode, ResolveFlags, Stat, StatVfs, fstatvfs, linkat, mkdirat, mknodat,
    openat, openat2, readlinkat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::error::EntryError;
use crate::path::TreePath;

const RESOLVE: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS).union(ResolveFlags::NO_MAGICLINKS);
/// Flags to open a folder. With NOFOLLOW the error for a link would be "not a directory"; `RESOLVE` follows no link anyway.
const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// How often to repeat `openat2`, which fails with EAGAIN while somebody renames folders anywhere on the machine.
const AGAIN_MAX: usize = 64;

/// The mode of new folders. They get their own when everything is in them.
const OURS: Mode = Mode::RWXU;

pub struct ConfinedFolder {
    root: Rc<OwnedFd>,
    /// The folder used last, kept open because archives write folder by folder.
    last: Option<(TreePath, Rc<OwnedFd>)>,
}

impl ConfinedFolder {
    pub fn new(root: OwnedFd) -> ConfinedFolder {
        ConfinedFolder { root: Rc::new(root), last: None }
    }

    /// Returns size and free space of the file system.
    pub fn room(&self) -> Result<StatVfs, EntryError> {
        fstatvfs(&self.root).map_err(EntryError::io("check free space"))
    }

    /// Opens the folder at `path`, to list it or to create something in it.
    pub fn folder(&mut self, path: &TreePath) -> Result<Rc<OwnedFd>, EntryError> {
        if path.is_root() {
            return Ok(Rc::clone(&self.root));
        }
        if let Some((last, folder)) = &self.last
            && last == path
        {
            return Ok(Rc::clone(folder));
        }
        let folder = Rc::new(self.open(path, FOLDER).map_err(through)?);
        self.last = Some((path.clone(), Rc::clone(&folder)));
        Ok(folder)
    }

    /// Opens the file at `path` for reading.
    pub fn file(&mut self, path: &TreePath) -> Result<File, EntryError> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(File::from(self.open(path, flags).map_err(EntryError::io("open"))?))
    }

    fn open(&self, path: &TreePath, flags: OFlags) -> Result<OwnedFd, Errno> {
        for _ in 0..AGAIN_MAX {
            match openat2(&self.root, path.bytes(), flags, Mode::empty(), RESOLVE) {
                Err(Errno::AGAIN) => {}
                outcome => return outcome,
            }
        }
        Err(Errno::AGAIN)
    }

    /// Returns the status of `path` itself, or `None` if nothing is there.
    pub fn look(&mut self, path: &TreePath) -> Result<Option<Stat>, EntryError> {
        let Some((parent, name)) = path.split() else {
            return rustix::fs::fstat(&self.root).map(Some).map_err(EntryError::io("check"));
        };
        let parent = match self.folder(&parent) {
            Ok(parent) => parent,
            Err(EntryError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(bad) => return Err(bad),
        };
        match statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(EntryError::io("check")(errno)),
        }
    }

    pub fn make_folder(&mut self, path: &TreePath) -> Result<(), EntryError> {
        self.within(path, |parent, name| mkdirat(parent, name, OURS)).map_err(made("create directory"))
    }

    /// Creates a file and opens it for writing.
    pub fn make_file(&mut self, path: &TreePath) -> Result<File, EntryError> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = self.within(path, |parent, name| openat(parent, name, flags, Mode::RUSR | Mode::WUSR));
        file.map(File::from).map_err(made("create file"))
    }

    pub fn make_link(&mut self, path: &TreePath, target: &[u8]) -> Result<(), EntryError> {
        self.within(path, |parent, name| symlinkat(target, parent, name)).map_err(made("create symbolic link"))
    }

    /// Creates the hard link `path` to `of`. The caller has checked what `of` is.
    pub fn make_hard_link(&mut self, path: &TreePath, of: &TreePath) -> Result<(), EntryError> {
        let (folder, old) = of.split().ok_or(EntryError::Empty)?;
        let folder = self.folder(&folder)?;
        let link = |parent: &OwnedFd, name: &[u8]| linkat(&folder, old, parent, name, AtFlags::empty());
        self.within(path, link).map_err(made("create hard link"))
    }

    pub fn make_node(&mut self, path: &TreePath, kind: FileType, device: u64) -> Result<(), EntryError> {
        self.within(path, |parent, name| mknodat(parent, name, kind, Mode::RUSR | Mode::WUSR, device))
            .map_err(made("create node"))
    }

    /// Calls `act` with the parent folder of `path` and the name in it.
    pub fn within<T>(
        &mut self,
        path: &TreePath,
        act: impl FnOnce(&OwnedFd, &[u8]) -> Result<T, Errno>,
    ) -> Result<T, ParentError> {
        let (parent, name) = path.split().ok_or(ParentError::Entry(EntryError::Empty))?;
        let parent = self.folder(&parent).map_err(ParentError::Entry)?;
        act(&parent, name).map_err(ParentError::Errno)
    }

    /// Removes `path` and everything in it. It is no error if nothing is there.
    pub fn remove(&mut self, path: &TreePath) -> Result<(), EntryError> {
        let Some(stat) = self.look(path)? else { return Ok(()) };
        if kind_of(&stat) != FileType::Directory {
            return self.within(path, |parent, name| unlinkat(parent, name, AtFlags::empty())).map_err(made("remove"));
        }
        for name in self.names(path)? {
            self.remove(&path.join(name.as_bytes())?)?;
        }
        self.last = None;
        self.within(path, |parent, name| unlinkat(parent, name, AtFlags::REMOVEDIR)).map_err(made("remove directory"))
    }

    /// Lists the names in the folder at `path`, in no particular order.
    pub fn names(&mut self, path: &TreePath) -> Result<Vec<CString>, EntryError> {
        let folder = self.folder(path)?;
        let failed = EntryError::io("list directory");
        let mut names = Vec::new();
        for entry in Dir::read_from(folder.as_fd()).map_err(&failed)? {
            let entry = entry.map_err(&failed)?;
            if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                names.push(entry.file_name().to_owned());
            }
        }
        Ok(names)
    }

    /// Reads the symbolic link at `path`.
    pub fn target(&mut self, path: &TreePath) -> Result<Vec<u8>, EntryError> {
        let target = self.within(path, |parent, name| readlinkat(parent, name, Vec::new()));
        target.map(CString::into_bytes).map_err(made("read symbolic link"))
    }
}

pub fn kind_of(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode as RawMode)
}

/// An error of [`ConfinedFolder::within`]: the parent folder cannot be used, or the system call failed.
pub enum ParentError {
    Entry(EntryError),
    Errno(Errno),
}

pub fn made(operation: &'static str) -> impl Fn(ParentError) -> EntryError {
    move |outside| match outside {
        ParentError::Entry(bad) => bad,
        ParentError::Errno(Errno::EXIST) => EntryError::Twice,
        ParentError::Errno(errno) => EntryError::io(operation)(errno),
    }
}

/// Translates the error of opening a parent folder.
fn through(errno: Errno) -> EntryError {
    match errno {
        Errno::LOOP | Errno::XDEV => EntryError::ThroughLink,
        Errno::NOTDIR => EntryError::ThroughFile,
        errno => EntryError::io("open directory")(errno),
    }
}
