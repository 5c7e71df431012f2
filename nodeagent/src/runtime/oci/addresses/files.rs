//! Reads and replaces configuration files within a system's root. A file may be changed if it is missing, is the
//! template's, begins with [`MARK`], or has just been imported. Its first version is kept under [`ORIGINALS`].

use std::cell::OnceCell;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, ResolveFlags, openat2, symlinkat};

use crate::runtime::oci::identity::{has, link, make_folder, remove, write_bytes};

pub(super) const MARK: &str = "# Written by Quorate at each start. Remove this line to keep your changes.\n";
pub(super) const ORIGINALS: &str = "etc/quorate/original";
/// These two lines enclose our settings in a file that also has the system's own.
pub(super) const BEGIN: &str = "# BEGIN Quorate";
const END: &str = "# END Quorate";
/// Larger files are neither read nor changed.
const FILE_MAX: u64 = 1 << 20;
/// Limits the files of one folder or manager, so that a system cannot use up the node's memory.
pub(super) const FILES_MAX: usize = 256;

/// A root file system and the layers below it. A failed write does not stop the others; see [`Files::finish`].
pub(super) struct Files<'a> {
    root: &'a Path,
    layers: &'a [PathBuf],
    takes_over: bool,
    first_error: OnceCell<io::Error>,
}

impl<'a> Files<'a> {
    pub fn new(root: &'a Path, layers: &'a [PathBuf], takes_over: bool) -> Files<'a> {
        Files { root, layers, takes_over, first_error: OnceCell::new() }
    }

    /// Returns the first error of all writes.
    pub fn finish(self) -> io::Result<()> {
        self.first_error.into_inner().map_or(Ok(()), Err)
    }

    pub fn has(&self, path: &str) -> bool {
        has(self.root, path)
    }

    /// Returns the target of a symbolic link.
    pub fn link(&self, path: &str) -> Option<String> {
        let (folder, name) = split(path);
        link(self.root, folder, name)
    }

    /// Returns the text without BOM, carriage returns and mark.
    pub fn read(&self, path: &str) -> Option<String> {
        let text = decode(&read_bytes(self.root, path)?);
        Some(text.trim_prefix(MARK).to_owned())
    }

    /// Returns the paths that match a shell pattern, sorted.
    pub fn glob(&self, pattern: &str) -> Vec<String> {
        if !pattern.contains(['*', '?', '[']) {
            return self.has(pattern).then(|| pattern.to_owned()).into_iter().collect();
        }
        let (folders, pattern) = split(pattern);
        let mut paths = Vec::new();
        for folder in self.glob(folders) {
            let Some(entries) = open(self.root, &folder).ok().and_then(|it| Dir::new(it).ok()) else { continue };
            let names = entries.map_while(Result::ok).map(|entry| entry.file_name().to_string_lossy().into_owned());
            let names = names.filter(|name| matches(pattern, name)).take(FILES_MAX - paths.len());
            paths.extend(names.map(|name| format!("{folder}/{name}")));
        }
        paths.sort();
        paths
    }

    /// Whether the template has a file at this path, changed since or not.
    pub fn template_has(&self, path: &str) -> bool {
        self.layers.iter().any(|layer| has(layer, path))
    }

    /// Whether the file or link is still as the template has it.
    pub fn is_of_template(&self, path: &str) -> bool {
        let (folder, name) = split(path);
        let content = |root: &Path| (link(root, folder, name), read_bytes(root, path));
        let current = content(self.root);
        current != (None, None) && self.layers.iter().any(|layer| content(layer) == current)
    }

    pub fn may_change(&self, path: &str) -> bool {
        match read_bytes(self.root, path) {
            None if self.has(path) => false,
            None if self.link(path).is_none() => true,
            // An empty file is the mount point that a start with the privileges of a program has left.
            Some(bytes) if bytes.is_empty() => true,
            _ => self.takes_over || self.is_marked(path) || self.is_of_template(path),
        }
    }

    /// Writes `text` below the mark, if the file may be changed. `mode` counts only for a new file.
    pub fn write(&self, path: &str, mode: u32, text: &str) {
        if self.may_change(path) {
            self.overwrite(path, mode, &format!("{MARK}{text}"));
        }
    }

    /// Writes `text` whoever owns the file, and adds no mark.
    pub fn overwrite(&self, path: &str, mode: u32, text: &str) {
        let old = read_bytes(self.root, path).unwrap_or_default();
        let new: Vec<u8> = match str::from_utf8(&old) {
            Ok(_) => text.into(),
            Err(_) => text.chars().map(|letter| u8::try_from(letter).unwrap_or(b'?')).collect(),
        };
        if new != old {
            let metadata = open(self.root, path).and_then(|file| file.metadata()).ok().filter(|_| !old.is_empty());
            let mode = metadata.map_or(mode, |metadata| metadata.permissions().mode() & 0o777);
            self.note(path, self.keep_original(path, mode, &old).and_then(|()| self.replace(path, mode, &new)));
        }
    }

    /// Removes a file of the system, and keeps it under [`ORIGINALS`].
    pub fn remove(&self, path: &str) {
        let ((folder, name), old) = (split(path), read_bytes(self.root, path).unwrap_or_default());
        self.note(path, self.keep_original(path, 0o644, &old).and_then(|()| remove(self.root, folder, name)));
    }

    /// Removes the marked files that match `pattern`, except those in `wanted`.
    pub fn remove_others(&self, pattern: &str, wanted: &[String]) {
        for path in self.glob(pattern).iter().filter(|path| !wanted.contains(path) && self.is_marked(path)) {
            let (folder, name) = split(path);
            self.note(path, remove(self.root, folder, name));
        }
    }

    /// Masks a unit of systemd, unless /etc has a unit of that name.
    pub fn mask(&self, unit: &str) {
        let path = format!("etc/systemd/system/{unit}");
        if self.has("etc/systemd") && self.is_free(&path) {
            self.note(&path, self.make_link(&path, "/dev/null"));
        }
    }

    pub fn is_marked(&self, path: &str) -> bool {
        read_bytes(self.root, path).is_some_and(|bytes| decode(&bytes).starts_with(MARK))
    }

    fn is_free(&self, path: &str) -> bool {
        !self.has(path) && self.link(path).is_none()
    }

    fn keep_original(&self, path: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
        let copy = format!("{ORIGINALS}/{path}");
        if self.is_marked(path) || !self.is_free(&copy) {
            return Ok(());
        }
        match self.link(path) {
            _ if !bytes.is_empty() => self.replace(&copy, mode, bytes),
            Some(target) => self.make_link(&copy, &target),
            None => Ok(()),
        }
    }

    fn make_link(&self, path: &str, target: &str) -> io::Result<()> {
        let (folder, name) = split(path);
        make_folder(self.root, folder)?;
        Ok(symlinkat(target, open(self.root, folder)?, name)?)
    }

    fn replace(&self, path: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
        let (folder, name) = split(path);
        make_folder(self.root, folder)?;
        write_bytes(self.root, folder, name, mode, bytes)
    }

    fn note(&self, path: &str, outcome: io::Result<()>) {
        if let Err(error) = outcome {
            self.first_error.get_or_init(|| io::Error::new(error.kind(), format!("/{path}: {error}")));
        }
    }
}

/// Encloses our lines, so that the next start can tell them from the system's.
pub(super) fn block(lines: &str) -> String {
    if lines.is_empty() { String::new() } else { format!("{BEGIN}\n{lines}{END}\n") }
}

/// Returns the lines of `text` that lie outside our blocks and that `keeps` accepts.
pub(super) fn own_lines(text: &str, mut keeps: impl FnMut(&str) -> bool) -> String {
    let (mut outside, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(&format!("{END}\n")) {
        outside += before.rsplit_once(BEGIN).map_or(before, |(own, _)| own);
        rest = after;
    }
    (outside + rest).lines().filter(|line| keeps(line.trim())).flat_map(|line| [line, "\n"]).collect()
}

/// Whether a name matches a shell pattern.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    let (Ok(pattern), Ok(name)) = (CString::new(pattern), CString::new(name)) else { return false };
    // SAFETY: both strings end with a zero and outlive the call.
    unsafe { libc::fnmatch(pattern.as_ptr(), name.as_ptr(), libc::FNM_PERIOD) == 0 }
}

/// Splits a path into folder and name.
pub(super) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or((".", path))
}

/// Opens a file or folder for reading. Links mean the same as inside the container.
fn open(root: &Path, path: &str) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    Ok(openat2(File::open(root)?, path, flags, Mode::empty(), resolve)?.into())
}

fn read_bytes(root: &Path, path: &str) -> Option<Vec<u8>> {
    let file = open(root, path).ok().filter(|file| file.metadata().is_ok_and(|it| it.is_file()))?;
    let mut bytes = Vec::new();
    ((file.take(FILE_MAX).read_to_end(&mut bytes).ok()? as u64) < FILE_MAX).then_some(bytes)
}

/// Text that is not UTF-8 is read as Latin-1, so that its bytes can be written back unchanged.
fn decode(bytes: &[u8]) -> String {
    let text = str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned);
    text.trim_start_matches('\u{feff}').replace("\r\n", "\n")
}
