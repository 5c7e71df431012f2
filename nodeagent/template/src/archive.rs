//! Reads tar archives in the POSIX and GNU formats and puts their entries into a tree. Archives may come from anybody.
//! The `tar` crate parses single headers only. Its archive reader splits extended headers at line ends, which the values of
//! attributes may contain, ignores numbers that it cannot read, takes any amount of memory for names, and accepts an archive
//! that was cut between two entries. Headers that two programs could read differently are refused here.

use std::io::{self, Read};

use rustix::fs::FileType;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use crate::attributes::Attributes;
use crate::build::{Build, CAPABILITY, CAPABILITY_MAX, EntryKind};
use crate::compression;
use crate::error::{EntryError, ImportError};
use crate::path::{TreePath, escaped};
use crate::policy::Limits;
use crate::sparse::Pieces;
use crate::xattrs::Xattrs;

const BLOCK: usize = 512;
/// Maximum size of all headers of one entry: long names, extended attributes, the map of a sparse file.
const HEADERS_MAX: u64 = 4 << 20;
const XATTR: &str = "SCHILY.xattr.";
const ACL: &str = "SCHILY.acl.";
const SPARSE: &str = "GNU.sparse.";

/// Whether an archive must have its end mark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum EndMark {
    Required,
    /// A digest shows that nothing is missing. `umoci insert` ends a layer after its last file, without padding.
    Optional,
}

/// Puts every entry of the archive `content` into the tree.
pub fn unpack(content: impl Read, end_mark: EndMark, build: &mut Build<'_, '_>) -> Result<(), ImportError> {
    let mut stream = Stream::new(content, end_mark);
    loop {
        let entry = stream.next_entry().map_err(|fault| fault.at(build.at().to_owned(), build.limits()))?;
        let Some(entry) = entry else { break };
        let name = entry.name();
        put(entry, &mut stream, build).map_err(|fault| fault.at(escaped(&name), build.limits()))?;
    }
    // The checksum of compressed data is at its end, so everything is read.
    io::copy(&mut stream.inner, &mut io::sink())
        .map_err(|source| Fault::Io(source).at(build.at().to_owned(), build.limits()))?;
    Ok(())
}

/// An entry as [`look`] shows it.
pub struct Listed<'a> {
    pub path: TreePath,
    pub attributes: Attributes,
    /// Size of its content without holes.
    pub bytes: u64,
    pub content: &'a mut dyn Read,
}

/// Shows each entry to `visit`, until that returns false.
pub fn look(
    content: impl Read,
    limits: &Limits,
    visit: &mut dyn FnMut(Listed<'_>) -> io::Result<bool>,
) -> Result<(), ImportError> {
    let (mut stream, mut at) = (Stream::new(content, EndMark::Required), String::new());
    let mut all = || -> Result<(), Fault> {
        while let Some(entry) = stream.next_entry()? {
            at = escaped(&entry.name());
            // The blocks of its map do not count in the entry's size.
            if entry.header.entry_type() == EntryType::GNUSparse {
                pieces_of_header(&entry.header, &mut stream)?;
            }
            let (path, attributes) = (TreePath::new(&entry.name())?, entry.attributes()?);
            if !visit(Listed { path, attributes, bytes: stream.left, content: &mut stream })? {
                return Ok(());
            }
        }
        io::copy(&mut stream.inner, &mut io::sink())?;
        Ok(())
    };
    all().map_err(|fault| fault.at(at, limits))
}

enum Fault {
    Entry(EntryError),
    Io(io::Error),
    Import(ImportError),
}

impl Fault {
    fn at(self, at: String, limits: &Limits) -> ImportError {
        match self {
            Fault::Entry(bad) => bad.at(&at),
            Fault::Io(source) => compression::read_error(source, &at, limits),
            Fault::Import(error) => error,
        }
    }
}

impl From<EntryError> for Fault {
    fn from(bad: EntryError) -> Fault {
        Fault::Entry(bad)
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::Io(error)
    }
}

impl From<ImportError> for Fault {
    fn from(error: ImportError) -> Fault {
        Fault::Import(error)
    }
}

fn damaged(what: &str) -> Fault {
    Fault::Io(io::Error::new(io::ErrorKind::InvalidData, what))
}

fn header(error: impl ToString) -> Fault {
    EntryError::Header(error.to_string()).into()
}

/// The header of one entry, with what the headers before it say about the entry.
struct Entry {
    header: Box<Header>,
    long_name: Option<Vec<u8>>,
    long_link: Option<Vec<u8>>,
    extended: Extended,
}

impl Entry {
    /// The path as it is written in the archive.
    fn name(&self) -> Vec<u8> {
        let given = self.extended.sparse_name.as_ref().or(self.extended.name.as_ref()).or(self.long_name.as_ref());
        given.cloned().unwrap_or_else(|| self.header.path_bytes().into_owned())
    }

    fn link(&self) -> Option<Vec<u8>> {
        let given = self.extended.link.as_ref().or(self.long_link.as_ref()).cloned();
        given.or_else(|| self.header.link_name_bytes().map(|link| link.into_owned()))
    }

    fn attributes(&self) -> Result<Attributes, Fault> {
        let number = |given: Option<u64>, written: io::Result<u64>| given.map_or_else(|| written.map_err(header), Ok);
        let id = |id: u64| u32::try_from(id).map_err(|_| header(format!("owner {id}")));
        let written = |seconds: u64| (i64::try_from(seconds).unwrap_or_default(), 0);
        Ok(Attributes {
            mode: self.header.mode().map_err(header)?,
            uid: id(number(self.extended.uid, self.header.uid())?)?,
            gid: id(number(self.extended.gid, self.header.gid())?)?,
            mtime: self.extended.mtime.map_or_else(|| self.header.mtime().map(written).map_err(header), Ok)?,
            capability: self.extended.capability.clone(),
            xattrs: self.extended.xattrs.clone(),
        })
    }

    fn device(&self) -> Result<u64, Fault> {
        let number = |number: io::Result<Option<u32>>| number.map_err(header).map(Option::unwrap_or_default);
        Ok(rustix::fs::makedev(number(self.header.device_major())?, number(self.header.device_minor())?))
    }
}

fn put<R: Read>(entry: Entry, stream: &mut Stream<R>, build: &mut Build<'_, '_>) -> Result<(), Fault> {
    let (name, attributes) = (entry.name(), entry.attributes()?);
    let kind = entry.header.entry_type();
    // The oldest format has no entries for folders, only names that end with a slash.
    let is_folder = name.last() == Some(&b'/') && stream.left == 0;
    let what = match kind {
        EntryType::Regular | EntryType::Continuous if is_folder => EntryKind::Folder,
        EntryType::Regular | EntryType::Continuous => {
            let (pieces, size) = match entry.extended.sparse_size()? {
                Some(size) => (pieces_before_content(stream, size)?, size),
                None => (vec![(0, stream.left)], stream.left),
            };
            return Ok(build.put(&name, attributes, EntryKind::File { content: stream, pieces: &pieces, size })?);
        }
        EntryType::GNUSparse => {
            let (pieces, size) = pieces_of_header(&entry.header, stream)?;
            return Ok(build.put(&name, attributes, EntryKind::File { content: stream, pieces: &pieces, size })?);
        }
        EntryType::Directory => EntryKind::Folder,
        EntryType::Symlink => {
            let target = entry.link().ok_or(EntryError::NoTarget)?;
            return Ok(build.put(&name, attributes, EntryKind::Link { target: &target })?);
        }
        EntryType::Link => {
            let target = entry.link().ok_or(EntryError::NoTarget)?;
            EntryKind::HardLink { of: TreePath::new(&target).map_err(|_| EntryError::HardLinkOut(escaped(&target)))? }
        }
        EntryType::Char => EntryKind::Device { kind: FileType::CharacterDevice, device: entry.device()? },
        EntryType::Block => EntryKind::Device { kind: FileType::BlockDevice, device: entry.device()? },
        EntryType::Fifo => EntryKind::Fifo,
        other => return Err(EntryError::Kind(char::from(other.as_byte())).into()),
    };
    Ok(build.put(&name, attributes, what)?)
}

/// The archive's blocks. `read` gives the content of the current entry.
struct Stream<R> {
    inner: R,
    /// Bytes that remain of the content, and of the padding that fills its last block.
    left: u64,
    padding: u64,
    /// Bytes of headers read since the last entry.
    headers: u64,
    end_mark: EndMark,
}

impl<R: Read> Read for Stream<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let room = usize::try_from(self.left).unwrap_or(usize::MAX).min(into.len());
        let read = self.inner.read(&mut into[..room])?;
        self.left -= read as u64;
        Ok(read)
    }
}

impl<R: Read> Stream<R> {
    fn new(inner: R, end_mark: EndMark) -> Stream<R> {
        Stream { inner, left: 0, padding: 0, headers: 0, end_mark }
    }

    /// Returns the next entry, or `None` at the end mark. Skips what remains of the last entry.
    fn next_entry(&mut self) -> Result<Option<Entry>, Fault> {
        self.headers = 0;
        let (mut long_name, mut long_link, mut extended) = (None, None, None);
        loop {
            let rest = self.left + self.padding;
            let skipped = io::copy(&mut (&mut self.inner).take(rest), &mut io::sink())?;
            if skipped < rest && !(skipped == self.left && self.may_end()) {
                return Err(damaged("it ends within an entry"));
            }
            let mut block = [0; BLOCK];
            self.block(&mut block)?;
            if block == [0; BLOCK] {
                return match (long_name, long_link, extended) {
                    (None, None, None) => Ok(None),
                    _ => Err(damaged("it ends after the header of an entry that is missing")),
                };
            }
            let header = Box::new(Header::from_byte_slice(&block).clone());
            let sum = |sum: u32, byte: &u8| sum + u32::from(*byte);
            let found = block[..148].iter().chain(&[b' '; 8]).chain(&block[156..]).fold(0, sum);
            if header.cksum().ok() != Some(found) {
                return Err(damaged("the checksum of a header is wrong"));
            }
            self.left = header.entry_size().map_err(|error| damaged(&error.to_string()))?;
            self.pad()?;
            let once =
                |there: bool| if there { Err(damaged("an entry has two headers of the same kind")) } else { Ok(()) };
            match header.entry_type() {
                EntryType::GNULongName => {
                    once(long_name.is_some())?;
                    long_name = Some(zero_ended(self.announced()?));
                }
                EntryType::GNULongLink => {
                    once(long_link.is_some())?;
                    long_link = Some(zero_ended(self.announced()?));
                }
                EntryType::XHeader => {
                    once(extended.is_some())?;
                    extended = Some(Extended::read(&self.announced()?)?);
                }
                EntryType::XGlobalHeader => only_remarks(&self.announced()?)?,
                kind => {
                    let extended = extended.unwrap_or_default();
                    if let Some(size) = extended.size {
                        self.left = size;
                        self.pad()?;
                    }
                    // Some programs read such bytes as the next header, others as content.
                    if self.left != 0 && !has_content(kind) {
                        let fault = header_of_nothing(self.left);
                        return Err(Fault::Import(fault.at(&escaped(&header.path_bytes()))));
                    }
                    return Ok(Some(Entry { header, long_name, long_link, extended }));
                }
            }
        }
    }

    fn pad(&mut self) -> Result<(), Fault> {
        let end = self.left.checked_next_multiple_of(BLOCK as u64).ok_or_else(|| damaged("an entry is too large"))?;
        self.padding = end - self.left;
        Ok(())
    }

    /// Whether the data may end instead of the next header.
    fn may_end(&self) -> bool {
        self.end_mark == EndMark::Optional && self.headers == 0
    }

    /// Leaves `block` as it is if the data ends where it may.
    fn block(&mut self, block: &mut [u8; BLOCK]) -> Result<(), Fault> {
        let may_end = self.may_end();
        self.count(BLOCK as u64)?;
        match io::copy(&mut (&mut self.inner).take(BLOCK as u64), &mut &mut block[..]) {
            Ok(read) if read == BLOCK as u64 || read == 0 && may_end => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(Fault::Io(error)),
            _ => Err(damaged("it ends without its end mark")),
        }
    }

    fn count(&mut self, bytes: u64) -> Result<(), Fault> {
        self.headers = self.headers.saturating_add(bytes);
        if self.headers > HEADERS_MAX {
            return Err(ImportError::TooMuch { what: "bytes of headers of one entry", max: HEADERS_MAX }.into());
        }
        Ok(())
    }

    /// Reads the content of a header that describes the following entry.
    fn announced(&mut self) -> Result<Vec<u8>, Fault> {
        self.count(self.left)?;
        let mut text = vec![0; self.left as usize];
        self.read_exact(&mut text)?;
        Ok(text)
    }
}

fn has_content(kind: EntryType) -> bool {
    use EntryType::{Block, Char, Directory, Fifo, Link, Symlink};
    !matches!(kind, Block | Char | Directory | Fifo | Link | Symlink)
}

fn header_of_nothing(size: u64) -> EntryError {
    EntryError::Header(format!("{size} bytes in an entry of a type without content"))
}

fn zero_ended(mut text: Vec<u8>) -> Vec<u8> {
    if text.last() == Some(&0) {
        text.pop();
    }
    text
}

/// The contents of an extended header.
#[derive(Default)]
struct Extended {
    name: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    mtime: Option<(i64, u32)>,
    capability: Option<Vec<u8>>,
    /// How the map of a sparse file is written (major and minor version), then the file's name and size.
    sparse_form: (Option<u64>, Option<u64>),
    sparse_name: Option<Vec<u8>>,
    sparse_real_size: Option<u64>,
    xattrs: Xattrs,
}

impl Extended {
    fn read(text: &[u8]) -> Result<Extended, Fault> {
        let mut extended = Extended::default();
        for record in Records(text) {
            let (key, value) = record?;
            extended.take(&String::from_utf8_lossy(key), value)?;
        }
        Ok(extended)
    }

    fn take(&mut self, key: &str, value: &[u8]) -> Result<(), Fault> {
        let wrong = || header(format!("{key} {}", escaped(value)));
        let text = || std::str::from_utf8(value).map_err(|_| wrong());
        let number = || text()?.parse::<u64>().map_err(|_| wrong());
        match key {
            "path" => self.name = Some(value.to_vec()),
            "linkpath" => self.link = Some(value.to_vec()),
            "size" => self.size = Some(number()?),
            "uid" => self.uid = Some(number()?),
            "gid" => self.gid = Some(number()?),
            "mtime" => self.mtime = Some(time(text()?).ok_or_else(wrong)?),
            "GNU.sparse.major" => self.sparse_form.0 = Some(number()?),
            "GNU.sparse.minor" => self.sparse_form.1 = Some(number()?),
            "GNU.sparse.name" => self.sparse_name = Some(value.to_vec()),
            "GNU.sparse.realsize" => self.sparse_real_size = Some(number()?),
            _ if key.starts_with(SPARSE) => return Err(EntryError::Sparse.into()),
            _ if key.strip_prefix(XATTR) == Some(CAPABILITY) => {
                if value.len() > CAPABILITY_MAX {
                    return Err(wrong());
                }
                self.capability = Some(value.to_vec());
            }
            // GNU tar escapes these two characters in names.
            _ if key.starts_with(XATTR) => {
                self.xattrs.add(key[XATTR.len()..].replace("%3D", "=").replace("%25", "%").as_bytes(), value)?
            }
            _ if key.starts_with(ACL) => self.xattrs.add_text(&key[ACL.len()..], value)?,
            // A template does not need access times, owner names or comments.
            _ => {}
        }
        Ok(())
    }

    /// Returns the full size of a sparse file whose map precedes its content, or `None` if the file is not sparse.
    fn sparse_size(&self) -> Result<Option<u64>, Fault> {
        match (self.sparse_form, self.sparse_real_size) {
            ((None, None), None) => Ok(None),
            ((Some(1), Some(0)), Some(size)) => Ok(Some(size)),
            _ => Err(EntryError::Sparse.into()),
        }
    }
}

/// Checks a global header, which describes all entries that follow. Only comments are allowed in it.
fn only_remarks(text: &[u8]) -> Result<(), Fault> {
    for record in Records(text) {
        let (key, _) = record?;
        if key != b"comment" {
            return Err(damaged(&format!("a global header sets {}", escaped(key))));
        }
    }
    Ok(())
}

/// Splits the records of an extended header: `LENGTH KEY=VALUE\n`, where the length counts the whole record.
struct Records<'a>(&'a [u8]);

impl<'a> Iterator for Records<'a> {
    type Item = Result<(&'a [u8], &'a [u8]), Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let record = self.split();
        if record.is_none() {
            self.0 = &[];
        }
        Some(record.ok_or_else(|| damaged("an extended header cannot be read")))
    }
}

impl<'a> Records<'a> {
    fn split(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let blank = self.0.iter().take(20).position(|byte| *byte == b' ')?;
        let length: usize = std::str::from_utf8(&self.0[..blank]).ok()?.parse().ok()?;
        let record = self.0.get(blank + 1..length)?.strip_suffix(b"\n")?;
        self.0 = &self.0[length..];
        let equals = record.iter().position(|byte| *byte == b'=')?;
        Some((&record[..equals], &record[equals + 1..]))
    }
}

/// Parses seconds with a fraction, for example `1350244992.023960108` or `-1.5`.
fn time(text: &str) -> Option<(i64, u32)> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = seconds.parse().ok()?;
    if !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let nanoseconds: u32 = format!("{fraction:0<9}")[..9].parse().ok()?;
    Some(match (text.starts_with('-'), nanoseconds) {
        (true, 1..) => (seconds.checked_sub(1)?, 1_000_000_000 - nanoseconds),
        _ => (seconds, nanoseconds),
    })
}

/// Collects the parts of a sparse file. Checks that they are in order and within `size`.
struct Gathering {
    pieces: Pieces,
    end: u64,
    sum: u64,
    size: u64,
}

impl Gathering {
    fn new(size: u64) -> Gathering {
        Gathering { pieces: Vec::new(), end: 0, sum: 0, size }
    }

    fn add(&mut self, offset: u64, length: u64) -> Result<(), Fault> {
        let end = offset.checked_add(length).filter(|end| offset >= self.end && *end <= self.size);
        self.end = end.ok_or_else(|| header(format!("a piece of {length} bytes at {offset} of {}", self.size)))?;
        self.sum += length;
        self.pieces.push((offset, length));
        Ok(())
    }

    /// Returns the parts. Errs if they do not add up to `content` bytes.
    fn done(self, content: u64) -> Result<Pieces, Fault> {
        if self.sum != content {
            return Err(header(format!("pieces of {} bytes, with {content} bytes of content", self.sum)));
        }
        Ok(self.pieces)
    }
}

/// Reads the map of a sparse file in GNU format 1.0: one number a line, in blocks before the content.
fn pieces_before_content<R: Read>(stream: &mut Stream<R>, size: u64) -> Result<Pieces, Fault> {
    let (mut block, mut used) = ([0; BLOCK], BLOCK);
    let mut number = |stream: &mut Stream<R>| -> Result<u64, Fault> {
        let mut number = String::new();
        loop {
            if used == BLOCK {
                stream.count(BLOCK as u64)?;
                stream.read_exact(&mut block)?;
                used = 0;
            }
            let byte = block[used];
            used += 1;
            match byte {
                b'0'..=b'9' if number.len() < 20 => number.push(char::from(byte)),
                b'\n' => return number.parse().map_err(|_| header(format!("{number:?} in the map of a sparse file"))),
                _ => return Err(header(format!("byte {byte} in the map of a sparse file"))),
            }
        }
    };
    let count = number(stream)?;
    let mut gathering = Gathering::new(size);
    for _ in 0..count {
        let (offset, length) = (number(stream)?, number(stream)?);
        gathering.add(offset, length)?;
    }
    gathering.done(stream.left)
}

/// Reads the map of a sparse file in the old GNU format: four parts in the header, more in the blocks after it.
fn pieces_of_header<R: Read>(header: &Header, stream: &mut Stream<R>) -> Result<(Pieces, u64), Fault> {
    let gnu = header.as_gnu().ok_or(EntryError::Sparse)?;
    let size = gnu.real_size().map_err(self::header)?;
    let mut gathering = Gathering::new(size);
    let mut add = |piece: &GnuSparseHeader| match piece.is_empty() {
        true => Ok(()),
        false => gathering.add(piece.offset().map_err(self::header)?, piece.length().map_err(self::header)?),
    };
    gnu.sparse.iter().try_for_each(&mut add)?;
    let mut more = gnu.is_extended();
    while more {
        let mut block = GnuExtSparseHeader::new();
        stream.block(block.as_mut_bytes())?;
        block.sparse().iter().try_for_each(&mut add)?;
        more = block.is_extended();
    }
    Ok((gathering.done(stream.left)?, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_before_and_after_1970() {
        for (text, read) in [
            ("0", Some((0, 0))),
            ("1350244992.023960108", Some((1_350_244_992, 23_960_108))),
            ("12.5", Some((12, 500_000_000))),
            ("-1.5", Some((-2, 500_000_000))),
            ("-0.25", Some((-1, 750_000_000))),
            ("12.0000000009", Some((12, 0))),
            ("", None),
            ("1.x", None),
            ("99999999999999999999", None),
        ] {
            assert_eq!(time(text), read, "{text}");
        }
    }
}
