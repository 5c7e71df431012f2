//! Reads a container's whole archive or root folder before an import, and changes nothing. Finds the files with
//! settings, wherever they lie, and what only the files tell: their size, their owners and their architecture.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::architecture;
use crate::archive::{self, Listed};
use crate::attributes::Attributes;
use crate::build::{CHUNK, read_full};
use crate::error::ImportError;
use crate::path::TreePath;
use crate::system::{self, CLIENT_LIMITS, NO_ROOT, Selection};
pub use crate::tree::ID_MAX;

/// Maximum number of entries with a high owner that are named; a remark should fit a few lines.
const EXAMPLES_MAX: usize = 5;
/// Maximum size of all texts, far above the settings of any real system.
const TEXTS_MAX: u64 = 64 << 20;

#[derive(Debug, Default)]
pub struct Scan {
    /// The wanted files and those of vzdump, by their path without a leading slash. Empty files and links are missing.
    pub texts: BTreeMap<String, String>,
    /// Size of all files without holes, and without the zeros that become holes. For a folder it may be too low.
    pub bytes: u64,
    /// Number of entries whose owner or group is above [`ID_MAX`].
    pub high_owners: u64,
    /// The first of them with owner and group, without those that lie within another.
    pub high_owner_examples: Vec<(String, u32, u32)>,
    /// The architecture of most programs, as `uname -m` prints it; empty if it is unknown.
    pub architecture: &'static str,
}

/// Scans an archive or a folder. Errs if it is damaged or has no root file system.
pub fn scan(source: &Path, selection: Selection, is_wanted: fn(&str) -> bool) -> Result<Scan, ImportError> {
    let mut scanner = Scanner {
        selection,
        is_wanted,
        scan: Scan::default(),
        tops: BTreeSet::new(),
        architectures: Vec::new(),
        text_bytes: 0,
        chunk: vec![0; CHUNK],
    };
    if source.is_dir() {
        scanner.walk(source)?;
    } else {
        let content = system::decompressed(source, &CLIENT_LIMITS)?;
        archive::look(content, &CLIENT_LIMITS, &mut |Listed { path, attributes, bytes, content }| {
            scanner.add(&path, attributes, bytes, || Ok(content)).map(|()| true)
        })?;
    }
    let Scanner { scan, tops, architectures, text_bytes, .. } = scanner;
    if text_bytes > TEXTS_MAX {
        return Err(ImportError::TooMuch { what: "bytes of settings", max: TEXTS_MAX });
    }
    if !system::is_root(|name| tops.contains(name)) {
        let why = if tops.contains("metadata.yaml") {
            "is an image, not a container; use `quoratectl template import`"
        } else if tops.iter().any(|name| name.starts_with("root.hdd")) {
            "holds a ploop image; mount it on the old node with `prlctl mount`, and import that directory"
        } else {
            NO_ROOT
        };
        return Err(ImportError::Unusable { found: source.to_owned(), why });
    }
    let most = architectures.iter().max_by_key(|name| architectures.iter().filter(|other| other == name).count());
    Ok(Scan { architecture: most.copied().unwrap_or_default(), ..scan })
}

struct Scanner {
    selection: Selection,
    is_wanted: fn(&str) -> bool,
    scan: Scan,
    /// The names in the root folder.
    tops: BTreeSet<String>,
    architectures: Vec<&'static str>,
    text_bytes: u64,
    chunk: Vec<u8>,
}

impl Scanner {
    /// Enters no other file system. It does without `openat2`, which the kernels of OpenVZ lack.
    fn walk(&mut self, root: &Path) -> Result<(), ImportError> {
        let root = root.canonicalize().map_err(ImportError::io("open", root))?;
        let device = root.metadata().map_err(ImportError::io("open", &root))?.dev();
        let mut waiting = vec![(root, TreePath::root())];
        while let Some((file, path)) = waiting.pop() {
            let mut visit = || -> io::Result<()> {
                let status = file.symlink_metadata()?;
                let attributes = Attributes { uid: status.uid(), gid: status.gid(), ..Attributes::default() };
                let stored = status.len().min(status.blocks().max(1) * 512).div_ceil(status.nlink().max(1));
                self.add(&path, attributes, if status.is_file() { stored } else { 0 }, || File::open(&file))?;
                if status.is_dir() && status.dev() == device {
                    for entry in fs::read_dir(&file)? {
                        let name = entry?.file_name();
                        waiting.push((file.join(&name), path.join(name.as_bytes()).map_err(io::Error::other)?));
                    }
                }
                Ok(())
            };
            visit().map_err(ImportError::io("read", &file))?;
        }
        Ok(())
    }

    fn add<R: Read>(
        &mut self,
        path: &TreePath,
        mut attributes: Attributes,
        bytes: u64,
        open: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<()> {
        if bytes > 0 && self.selection.is_of_vzdump(path) {
            return self.keep_text(path.to_string(), open()?);
        }
        let Some(place) = self.selection.place(path) else { return Ok(()) };
        let name = String::from_utf8_lossy(place.bytes());
        self.selection.shift(&place, &mut attributes);
        self.note_owner(&name, &attributes);
        self.tops.extend(name.split('/').next().map(str::to_owned));
        if bytes == 0 {
            return Ok(());
        }
        if (self.is_wanted)(&name) {
            self.scan.bytes = self.scan.bytes.saturating_add(bytes);
            return self.keep_text(name.into_owned(), open()?);
        }
        let (mut content, mut head) = (open()?, [0; 20]);
        let length = read_full(&mut content, &mut head)?;
        let is_program =
            length == head.len() && architecture::OWN.iter().any(|folder| place.bytes().starts_with(folder));
        if is_program && self.architectures.len() < architecture::ASKED_MAX {
            self.architectures.extend(architecture::made_for(&head));
        }
        // A file in a folder may have terabytes of holes, so no more is read than it occupies.
        self.count_bytes(&mut head[..length].chain(content).take(bytes))
    }

    /// Counts the chunks that the node will write. Incus exports holes as zeros.
    fn count_bytes(&mut self, content: &mut dyn Read) -> io::Result<()> {
        loop {
            let length = read_full(content, &mut self.chunk)?;
            if self.chunk[..length].iter().any(|byte| *byte != 0) {
                self.scan.bytes = self.scan.bytes.saturating_add(length as u64);
            }
            if length < CHUNK {
                return Ok(());
            }
        }
    }

    /// The first file of a name counts: Proxmox packs its settings before a root that may have older ones.
    fn keep_text(&mut self, name: String, content: impl Read) -> io::Result<()> {
        if self.text_bytes <= TEXTS_MAX {
            let text = system::text(content)?;
            self.text_bytes += text.len() as u64;
            self.scan.texts.entry(name).or_insert(text);
        }
        Ok(())
    }

    fn note_owner(&mut self, name: &str, &Attributes { uid, gid, .. }: &Attributes) {
        if uid.max(gid) <= ID_MAX {
            return;
        }
        self.scan.high_owners += 1;
        let examples = &mut self.scan.high_owner_examples;
        if examples.len() < EXAMPLES_MAX && !examples.iter().any(|(folder, ..)| Path::new(name).starts_with(folder)) {
            examples.push((name.to_owned(), uid, gid));
        }
    }
}
