//! Writes the description of a tree, whose digest names the template. `lib.rs` explains the format.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;

use rustix::fs::{FileType, Stat};
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};

use crate::build::{CAPABILITY, CAPABILITY_MAX};
use crate::confined::{ConfinedFolder, kind_of};
use crate::digest::{Digest, Hashing};
use crate::error::{EntryError, ImportError};
use crate::path::{TreePath, escaped};
use crate::policy::Edition;
use crate::progress::Meter;
use crate::{sparse, xattrs};

/// Largest size of all files up to which holes are read like content. Part of the format: no earlier version took a larger tree.
const DENSE_MAX: u64 = 64 << 30;
/// The highest user and group id that a system container has.
pub const ID_MAX: u32 = 262_143;
const CHUNK: usize = 256 << 10;

pub struct Description {
    pub text: String,
    pub entries: u64,
    /// Size of all files. Hard links count once, and holes only up to [`DENSE_MAX`].
    pub bytes: u64,
    pub edition: Edition,
    /// Entries whose owner or group is above [`ID_MAX`].
    pub high_ids: Vec<TreePath>,
}

impl Description {
    pub fn digest(&self) -> Digest {
        Digest::of(self.text.as_bytes())
    }
}

/// Reads and describes the whole tree.
pub fn describe(tree: &mut ConfinedFolder, edition: Edition, meter: &Meter<'_>) -> Result<Description, ImportError> {
    let mut paths = Vec::new();
    let mut folders = vec![TreePath::root()];
    while let Some(folder) = folders.pop() {
        let names = tree.names(&folder).map_err(|bad| bad.at(&folder))?;
        for name in names {
            let path = folder.join(name.as_bytes()).map_err(|bad| bad.at(&folder))?;
            let stat = tree.look(&path).map_err(|bad| bad.at(&path))?.ok_or_else(|| EntryError::Changed.at(&path))?;
            if kind_of(&stat) == FileType::Directory {
                folders.push(path.clone());
            }
            paths.push((path, stat));
        }
        meter.go_on()?;
    }
    paths.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut seen = HashSet::new();
    let files = paths.iter().map(|(_, stat)| stat).filter(|stat| kind_of(stat).is_file() && seen.insert(stat.st_ino));
    let skips_holes = files.map(|stat| stat.st_size as u64).fold(0, u64::saturating_add) > DENSE_MAX;
    let mut writing = Writing { tree, meter, edition, skips_holes, names: HashMap::new(), bytes: 0 };
    let mut text = String::new();
    for (path, stat) in &paths {
        meter.entry();
        meter.go_on()?;
        text += &writing.line(path, stat).map_err(|wrong| wrong.at(path))?;
        text.push('\n');
    }
    let high_ids =
        paths.iter().filter(|(_, stat)| stat.st_uid.max(stat.st_gid) > ID_MAX).map(|(path, _)| path.clone()).collect();
    Ok(Description { text, entries: paths.len() as u64, bytes: writing.bytes, edition, high_ids })
}

struct Writing<'a, 'm> {
    tree: &'a mut ConfinedFolder,
    meter: &'a Meter<'m>,
    edition: Edition,
    skips_holes: bool,
    /// The first name of each file that has several, by device and inode.
    names: HashMap<(u64, u64), TreePath>,
    bytes: u64,
}

enum Wrong {
    Entry(EntryError),
    Import(ImportError),
}

impl From<EntryError> for Wrong {
    fn from(bad: EntryError) -> Wrong {
        Wrong::Entry(bad)
    }
}

impl Wrong {
    fn at(self, path: &TreePath) -> ImportError {
        match self {
            Wrong::Entry(bad) => bad.at(path),
            Wrong::Import(error) => error,
        }
    }
}

impl Writing<'_, '_> {
    fn line(&mut self, path: &TreePath, stat: &Stat) -> Result<String, Wrong> {
        let kind = kind_of(stat);
        let mut mode = format!("{:04o}", stat.st_mode & 0o7777);
        let (letter, what) = match kind {
            FileType::Directory => ('d', "-".to_owned()),
            FileType::RegularFile => match self.first_name(path, stat) {
                Some(first) => ('h', first.to_string()),
                None => ('f', self.content(path, stat)?),
            },
            FileType::Symlink => {
                mode = "----".to_owned();
                ('l', escaped(&self.tree.target(path)?))
            }
            FileType::CharacterDevice => ('c', numbers(stat)),
            FileType::BlockDevice => ('b', numbers(stat)),
            FileType::Fifo => ('p', "-".to_owned()),
            FileType::Socket | FileType::Unknown => return Err(EntryError::Fifo.into()),
        };
        let (uid, gid) = (stat.st_uid, stat.st_gid);
        let has_xattrs = self.edition == Edition::Current && matches!(letter, 'f' | 'd');
        let xattrs = if has_xattrs { xattrs::digest(self.tree, path)? } else { None };
        let xattrs = xattrs.map_or_else(String::new, |digest| format!(" xattrs={}", digest.hex()));
        Ok(format!("{path} {letter} {mode} {uid} {gid} {what}{xattrs}"))
    }

    /// Returns the first name of a file that was described already, or remembers `path` as its first name.
    fn first_name(&mut self, path: &TreePath, stat: &Stat) -> Option<&TreePath> {
        if stat.st_nlink < 2 {
            return None;
        }
        let first = self.names.entry((stat.st_dev, stat.st_ino)).or_insert_with(|| path.clone());
        Some(&*first).filter(|first| *first != path)
    }

    fn content(&mut self, path: &TreePath, stat: &Stat) -> Result<String, Wrong> {
        let file = self.tree.file(path)?;
        let capability = capability(&file)?.map_or_else(String::new, |value| {
            let hex: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
            format!(" capability={hex}")
        });
        let size = stat.st_size as u64;
        let hash = if self.skips_holes { self.hash_blocks(&file, size)? } else { self.hash_all(file, size)? };
        Ok(format!("{size}:{hash}{capability}"))
    }

    fn hash_blocks(&mut self, file: &File, size: u64) -> Result<String, Wrong> {
        const BLOCK: usize = sparse::BLOCK as usize;
        let unreadable = |source| EntryError::Io { operation: "read", source };
        let (mut hash, mut chunk) = (Sha256::new(), vec![0; CHUNK]);
        for (offset, length) in sparse::pieces(file, size).map_err(unreadable)? {
            for start in (offset..offset + length).step_by(CHUNK) {
                let chunk = &mut chunk[..(offset + length - start).min(CHUNK as u64) as usize];
                file.read_exact_at(chunk, start).map_err(unreadable)?;
                let blocks = (start..).step_by(BLOCK).zip(chunk.chunks(BLOCK));
                for (at, block) in blocks.filter(|(_, block)| **block != [0; BLOCK][..block.len()]) {
                    hash.update(at.to_be_bytes());
                    hash.update(block);
                    self.bytes += block.len() as u64;
                    self.meter.bytes(block.len() as u64);
                }
                self.meter.go_on().map_err(Wrong::Import)?;
            }
        }
        Ok(format!("sparse:{}", Digest::from(hash).hex()))
    }

    fn hash_all(&mut self, file: File, size: u64) -> Result<String, Wrong> {
        let mut content = Hashing::new(file);
        let mut chunk = vec![0; CHUNK];
        loop {
            let read = content.read(&mut chunk).map_err(|source| EntryError::Io { operation: "read", source })?;
            if read == 0 {
                break;
            }
            self.meter.bytes(read as u64);
            self.meter.go_on().map_err(Wrong::Import)?;
        }
        let (digest, bytes) = content.seen();
        if bytes != size {
            return Err(EntryError::Changed.into());
        }
        self.bytes += bytes;
        Ok(digest.hex())
    }
}

/// Reads `security.capability`. Returns `None` if it is not set or the file system has no such attributes.
pub fn capability(file: &File) -> Result<Option<Vec<u8>>, EntryError> {
    let mut value = [0; CAPABILITY_MAX];
    match rustix::fs::fgetxattr(file, CAPABILITY, &mut value) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(errno) => Err(EntryError::io("read capabilities")(errno)),
    }
}

fn numbers(stat: &Stat) -> String {
    format!("{}:{}", rustix::fs::major(stat.st_rdev), rustix::fs::minor(stat.st_rdev))
}
