//! Writes a file or folder as a stream, while programs may change it.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, fgetxattr};

use super::at;

/// Files up to this size are read before their header is written. Those of /proc and /sys misstate their size.
const SMALL_BYTES: u64 = 4 << 10;
const BUFFERED_MAX: u64 = 16 << 20;

/// Returns the name that a copy of `source` has in a folder. `site/.` means the content of `site`, as for cp.
pub fn name_of(source: &Path) -> &Path {
    source
        .file_name()
        .filter(|_| !source.as_os_str().as_encoded_bytes().ends_with(b"/."))
        .map_or(Path::new("."), Path::new)
}

/// Sends `source`, or what it links to, without `hidden`.
pub fn send(source: &Path, hidden: &[&Path], out: impl Write) -> io::Result<LeftOut> {
    // A builder that is dropped writes zeros, which would complete a file that was cut short.
    let mut out = Fuse { out, is_blown: false };
    let mut sender =
        Sender { archive: tar::Builder::new(&mut out), linked: HashMap::new(), left_out: LeftOut::default() };
    sender.walk(source, hidden).inspect_err(|_| sender.archive.get_mut().is_blown = true)?;
    sender.archive.into_inner()?.flush()?;
    Ok(sender.left_out)
}

#[derive(Default)]
pub struct LeftOut {
    /// Pipes and devices. A socket is no loss, because its program makes a new one.
    special: Vec<PathBuf>,
    /// Files that were sent without their capabilities.
    capable: Vec<PathBuf>,
}

impl LeftOut {
    /// Errs with the first of them.
    pub fn ensure_none(&self, keeps_owners: bool) -> io::Result<()> {
        let mut notes = self.notes(keeps_owners);
        let Some(first) = notes.next() else { return Ok(()) };
        let more = Some(notes.count()).filter(|more| *more > 0).map(|more| format!(", and so for {more} more"));
        Err(io::Error::other(format!("the rest is copied, but {first}{}", more.unwrap_or_default())))
    }

    /// Returns a line for each. Only a copy that `keeps_owners` is expected to keep rights.
    pub(super) fn notes(&self, keeps_owners: bool) -> impl Iterator<Item = String> {
        let special = |it: &PathBuf| format!("{} is left out: it is not a file, directory or link", it.display());
        let capable = |it: &PathBuf| format!("{} is copied without its capabilities; `setcap` sets them", it.display());
        self.special.iter().map(special).chain(self.capable.iter().filter(move |_| keeps_owners).map(capable))
    }
}

struct Fuse<W> {
    out: W,
    is_blown: bool,
}

impl<W: Write> Write for Fuse<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_blown { Err(io::ErrorKind::BrokenPipe.into()) } else { self.out.write(bytes) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Reads exactly so many bytes. A file that grows is sent as it was.
struct Exactly(io::Take<File>);

impl Read for Exactly {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self.0.read(bytes)? {
            0 if self.0.limit() > 0 && !bytes.is_empty() => Err(io::Error::other("it has shrunk while it was read")),
            length => Ok(length),
        }
    }
}

struct Sender<W: Write> {
    archive: tar::Builder<W>,
    /// The first name of each file with several, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
    left_out: LeftOut,
}

impl<W: Write> Sender<W> {
    fn walk(&mut self, source: &Path, hidden: &[&Path]) -> io::Result<()> {
        let top = fs::canonicalize(source).map_err(at(source))?;
        if !top.is_dir() && !top.is_file() {
            return Err(at(source)(io::Error::other("it is not a file or directory")));
        }
        let mut waiting = vec![(top.clone(), name_of(source).to_owned())];
        while let Some((path, name)) = waiting.pop() {
            match self.add(&path, &name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && path != top => {}
                names => {
                    let below = names.map_err(at(&path))?.into_iter().map(|it| (path.join(&it), name.join(it)));
                    waiting.extend(below.filter(|(path, _)| !hidden.contains(&path.as_path())));
                }
            }
        }
        Ok(())
    }

    /// Adds one entry, and returns the names in it if it is a folder.
    fn add(&mut self, path: &Path, name: &Path) -> io::Result<Vec<std::ffi::OsString>> {
        let found = fs::symlink_metadata(path)?;
        if found.is_dir() {
            self.archive.append_data(&mut header_of(&found), name, io::empty())?;
            return fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect();
        } else if found.is_symlink() {
            self.archive.append_link(&mut header_of(&found), name, fs::read_link(path)?)?;
        } else if found.is_file() {
            self.add_file(path, name)?;
        } else if !std::os::unix::fs::FileTypeExt::is_socket(&found.file_type()) {
            self.left_out.special.push(path.to_owned());
        }
        Ok(Vec::new())
    }

    fn add_file(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        let file =
            File::options().read(true).custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32).open(path)?;
        let found = file.metadata()?;
        let mut header = header_of(&found);
        if found.nlink() > 1
            && let first = self.linked.entry((found.dev(), found.ino())).or_insert(name.to_owned())
            && first != name
        {
            header.set_entry_type(tar::EntryType::Link);
            header.set_size(0);
            return self.archive.append_link(&mut header, name, first);
        }
        if fgetxattr(&file, "security.capability", &mut [0_u8; 0]).is_ok() {
            self.left_out.capable.push(path.to_owned());
        }
        if found.len() > SMALL_BYTES {
            return self.archive.append_data(&mut header, name, Exactly(file.take(found.len())));
        }
        let mut content = Vec::new();
        header.set_size(file.take(BUFFERED_MAX).read_to_end(&mut content)? as u64);
        self.archive.append_data(&mut header, name, &*content)
    }
}

fn header_of(found: &Metadata) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_metadata(found);
    header
}
