//! Puts a stream at its target. Every file is written beside its place and then renamed, so a failure leaves the old one.
//! Rule: an entry lands only in a folder that this copy has entered, so no name in the stream leads elsewhere.

use std::collections::HashMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown, lchown,
    symlink,
};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{OFlags, XattrFlags, fsetxattr, getxattr, listxattr};
use tar::{EntryType, Header};

use super::{NoDirectory, UNNAMED, at};
use crate::sparse::BLOCK;

/// Number of links in a row that the kernel follows, and the largest extended attribute that it takes.
const LINKS_MAX: usize = 40;
const ATTRIBUTE_BYTES: usize = 64 << 10;
const PIECE_BYTES: usize = 64 << 10;

/// The existing links that are followed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Links {
    /// For the inside of a container, where `/lib` is often a link.
    All,
    /// For the operator's machine, on which an earlier copy may have made links to anywhere.
    OfTargetOnly,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Owners {
    OfStream,
    /// A file that is replaced keeps its owner. New ones get this user and group, or those of the process.
    OfTarget(Option<(u32, u32)>),
}

pub struct Receiver<'a> {
    pub target: &'a Path,
    /// The name that the copy gets if the target is a folder; `None` believes the stream.
    pub name: Option<&'a Path>,
    pub links: Links,
    pub owners: Owners,
}

/// A folder whose entries are arriving.
struct Folder {
    name: PathBuf,
    path: PathBuf,
    /// Only for a new one. It gets its mode last, which may forbid writing.
    header: Option<Header>,
}

impl Receiver<'_> {
    /// Returns when everything is on the disk.
    pub fn receive(&self, stream: impl Read) -> io::Result<()> {
        let mut folders = Vec::new();
        let received = self.unpack(&mut tar::Archive::new(stream), &mut folders);
        let finished = folders.into_iter().rev().try_for_each(|folder| self.finish(folder));
        let top = received.and_then(|top| finished.map(|()| top))?;
        let folder = if top.is_dir() { &top } else { top.parent().unwrap_or(&top) };
        // A folder that may only be written cannot be opened.
        File::open(folder).map_or(Ok(()), |folder| Ok(rustix::fs::syncfs(folder)?))
    }

    /// Returns the path of the first entry.
    fn unpack(&self, archive: &mut tar::Archive<impl Read>, folders: &mut Vec<Folder>) -> io::Result<PathBuf> {
        let (mut top, mut files) = (None, HashMap::new());
        for entry in archive.entries()? {
            let mut entry = entry?;
            let (name, header) = (plain(&entry.path()?)?, entry.header().clone());
            while let Some(done) = folders.pop_if(|folder| Some(&*folder.name) != name.parent()) {
                self.finish(done)?;
            }
            let mut path = match (&top, folders.last().zip(name.file_name())) {
                (None, _) => self.first_path(&name)?,
                (_, Some((folder, name))) => folder.path.join(name),
                _ => return Err(at(&name)(io::Error::other("it does not follow its directory"))),
            };
            if self.links == Links::All && !header.entry_type().is_symlink() {
                path = followed(&path)?;
            }
            let is_first = top.is_none();
            top.get_or_insert_with(|| path.clone());
            let (old, link) = (fs::symlink_metadata(&path).ok(), entry.link_name()?.unwrap_or_default().into_owned());
            let put = match header.entry_type() {
                EntryType::Directory => {
                    let is_new = !old.is_some_and(|it| it.is_dir());
                    let made = if is_new { fs::DirBuilder::new().mode(0o700).create(&path) } else { Ok(()) };
                    made.map(|()| folders.push(Folder { name, path: path.clone(), header: is_new.then_some(header) }))
                }
                _ if old.as_ref().is_some_and(Metadata::is_dir) => Err(io::ErrorKind::IsADirectory.into()),
                EntryType::Regular
                    if is_first
                        && fs::metadata(&path).is_ok_and(|it| is_special(&it))
                        && (self.links == Links::All || !self.target.is_dir()) =>
                {
                    File::options().write(true).open(&path).and_then(|mut device| write_all(&mut entry, &mut device))
                }
                _ if old.as_ref().is_some_and(is_special) => {
                    Err(io::Error::other("it is a device, a pipe or a socket"))
                }
                EntryType::Regular => {
                    files.insert(name, path.clone());
                    replace(&path, |fresh| {
                        self.write_file(&mut entry, fresh, old.filter(Metadata::is_file).map(|it| (&*path, it)))
                    })
                }
                EntryType::Symlink => replace(&path, |fresh| {
                    let (user, group) = self.owner(&header, None)?.unzip();
                    symlink(&link, fresh).and_then(|()| lchown(fresh, user, group))
                }),
                EntryType::Link if let Some(first) = files.get(&plain(&link)?) => {
                    replace(&path, |fresh| fs::hard_link(first, fresh))
                }
                _ => Err(io::Error::other("it is not a file, directory or link")),
            };
            put.map_err(at(&path))?;
        }
        top.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "nothing has arrived"))
    }

    fn first_path(&self, name: &Path) -> io::Result<PathBuf> {
        let target = followed(&Path::new(".").join(self.target))?;
        if target.is_dir() && name != Path::new(UNNAMED) {
            return Ok(target.join(self.name.unwrap_or(name)));
        }
        let folder = if self.target.as_os_str().as_encoded_bytes().ends_with(b"/") {
            &target
        } else {
            target.parent().unwrap_or(&target)
        };
        match folder.is_dir() {
            true => Ok(target),
            false => Err(io::Error::new(io::ErrorKind::NotFound, NoDirectory(folder.to_owned()))),
        }
    }

    fn write_file(
        &self,
        entry: &mut tar::Entry<impl Read>,
        fresh: &Path,
        old: Option<(&Path, Metadata)>,
    ) -> io::Result<()> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(fresh)?;
        let mut sparse = BufWriter::with_capacity(PIECE_BYTES, Sparse { file: &file, length: 0 });
        write_all(entry, &mut sparse).and_then(|()| sparse.flush())?;
        drop(sparse);
        file.set_len(entry.size())?;
        old.iter().for_each(|(path, _)| copy_attributes(path, &file));
        let mut header = entry.header().clone();
        old.iter()
            .filter(|_| *entry.path_bytes() == *UNNAMED.as_bytes())
            .for_each(|(_, it)| header.set_mode(it.mode()));
        self.set_metadata(&file, &header, old.as_ref().map(|(_, found)| found))?;
        // A share may report a full disk only now.
        if old.is_some() { file.sync_all() } else { Ok(()) }
    }

    fn finish(&self, Folder { path, header, .. }: Folder) -> io::Result<()> {
        let Some(header) = header else { return Ok(()) };
        let opened =
            File::options().read(true).custom_flags((OFlags::DIRECTORY | OFlags::NOFOLLOW).bits() as i32).open(&path);
        opened.and_then(|folder| self.set_metadata(&folder, &header, None)).map_err(at(&path))
    }

    fn owner(&self, header: &Header, old: Option<&Metadata>) -> io::Result<Option<(u32, u32)>> {
        Ok(match self.owners {
            Owners::OfStream => Some((header.uid()? as u32, header.gid()? as u32)),
            Owners::OfTarget(new) => old.map(|it| (it.uid(), it.gid())).or(new),
        })
    }

    fn set_metadata(&self, file: &File, header: &Header, old: Option<&Metadata>) -> io::Result<()> {
        let (user, group) = self.owner(header, old)?.unzip();
        // Only root may give a file away, and cp does not mind that either.
        fchown(file, user, group)
            .or_else(|error| if self.owners == Owners::OfTarget(None) { Ok(()) } else { Err(error) })?;
        // Set-id bits would give the rights of the new owner, or of a user of the operator's machine.
        let bits = if (self.owners, self.links) == (Owners::OfStream, Links::All) { 0o7777 } else { 0o1777 };
        // An edited copy of /etc/shadow must not open it to everybody.
        let kept = old.filter(|_| self.owners != Owners::OfStream);
        let closed: u32 =
            [0o070, 0o007].into_iter().filter(|class| kept.is_some_and(|it| it.mode() & class == 0)).sum();
        file.set_permissions(Permissions::from_mode(header.mode()? & bits & !closed))?;
        file.set_modified(UNIX_EPOCH.checked_add(Duration::from_secs(header.mtime()?)).unwrap_or(UNIX_EPOCH))
    }
}

fn is_special(found: &Metadata) -> bool {
    !found.is_file() && !found.is_symlink() && !found.is_dir()
}

/// Returns the name of an entry without `.`, and errs if it is absolute or has `..`.
fn plain(name: &Path) -> io::Result<PathBuf> {
    let part = |part| match part {
        Component::Normal(part) => Ok(part),
        _ => Err(at(name)(io::Error::other("this name leads out of the copy"))),
    };
    name.components().filter(|part| *part != Component::CurDir).map(part).collect()
}

/// Returns what `path` links to, which need not exist.
fn followed(path: &Path) -> io::Result<PathBuf> {
    let mut end = path.to_owned();
    // A link such as /dev/fd/63 leads to a pipe that has no name.
    if fs::metadata(path).is_ok_and(|it| is_special(&it)) {
        return Ok(end);
    }
    for _ in 0..LINKS_MAX {
        let Ok(link) = fs::read_link(&end) else { return Ok(end) };
        end.set_file_name(link);
    }
    Err(at(path)(rustix::io::Errno::LOOP.into()))
}

fn write_all(entry: &mut tar::Entry<impl Read>, file: &mut impl Write) -> io::Result<()> {
    match io::copy(entry, file)? == entry.size() {
        true => Ok(()),
        false => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the copy was cut off")),
    }
}

/// Leaves holes in a new file for blocks of zeros, because the stream does not tell where the source has them.
struct Sparse<'a> {
    file: &'a File,
    length: u64,
}

impl Write for Sparse<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_zero = |block: &[u8]| *block == [0; BLOCK as usize][..block.len()];
        let (first, rest) = bytes.split_at(bytes.len().min((BLOCK - self.length % BLOCK) as usize));
        let alike = rest.chunks(BLOCK as usize).take_while(|block| is_zero(block) == is_zero(first));
        let length = first.len() + alike.map(<[u8]>::len).sum::<usize>();
        if !is_zero(first) {
            self.file.write_all_at(&bytes[..length], self.length)?;
        }
        self.length += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lets `make` create something beside `path`, and then gives it that name.
fn replace(path: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let unique = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().subsec_nanos();
    let fresh = path.with_file_name(format!(".quorate-cp-{}-{unique}", std::process::id()));
    let replaced = make(&fresh).and_then(|()| fs::rename(&fresh, path));
    let _ = fs::remove_file(&fresh);
    replaced.map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => io::Error::other("it is a mount point, which cannot be replaced"),
        _ => error,
    })
}

/// Keeps the ACL and the labels of a file that is replaced. Its capabilities belong to the old content.
fn copy_attributes(old: &Path, new: &File) {
    let (mut names, mut value) = (vec![0; ATTRIBUTE_BYTES], vec![0; ATTRIBUTE_BYTES]);
    let length = listxattr(old, &mut names[..]).unwrap_or(0);
    for name in names[..length].split(|byte| *byte == 0).filter(|it| !it.is_empty() && *it != b"security.capability") {
        let _ = getxattr(old, name, &mut value[..])
            .and_then(|length| fsetxattr(new, name, &value[..length], XattrFlags::empty()));
    }
}
