//! Builds the tree of a template entry by entry, whatever the source is. Applies the policy and the limits.
//! Folders get their owner, mode and times at the end: only root could write to one that is already read-only. ACLs are set
//! at the end too, because their names are those of the tree's own /etc/passwd.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use rustix::fs::{AtFlags, FileType, Mode, XattrFlags};
use rustix::io::Errno;

use crate::attributes::{Attributes, group, owner, times, user};
use crate::confined::{ConfinedFolder, kind_of, made};
use crate::error::{EntryError, ImportError};
use crate::incus::{self, Found};
use crate::path::{TreePath, escaped};
use crate::policy::{Edition, Layer, Limits, Policy, Treatment};
use crate::progress::Meter;
use crate::system::Selection;
use crate::xattrs::{self, Xattrs};
use crate::{free_space, sparse};

pub const CAPABILITY: &str = "security.capability";
/// Maximum size of a capability. The longest that exists, revision 3, has 24 bytes.
pub const CAPABILITY_MAX: usize = 64;
/// Maximum size of the extended attributes of all entries, which are held in memory.
const XATTRS_MAX: u64 = 64 << 20;
const SET_ID: u32 = 0o6000;
/// Files are copied in chunks of this size, and a chunk of zeros becomes a hole.
pub(crate) const CHUNK: usize = 64 << 10;
/// Whiteouts in the layers of images: a prefix that removes one entry, and a name that removes all content of a folder.
const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";

pub enum EntryKind<'a> {
    Folder,
    /// `content` gives the bytes of the `pieces`, one after the other. The rest of the file is holes.
    File {
        content: &'a mut dyn Read,
        pieces: &'a [(u64, u64)],
        size: u64,
    },
    /// A symbolic link. Its target is stored and never followed.
    Link {
        target: &'a [u8],
    },
    /// Another name of the file `of`, which is in the tree already.
    HardLink {
        of: TreePath,
    },
    Device {
        kind: FileType,
        device: u64,
    },
    Fifo,
}

/// The source that entries come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// An archive or a folder. Each path is there once, and whiteouts are errors.
    Whole,
    /// One layer of an image. It replaces and removes entries of the layers below it.
    Layer,
}

/// Lists the parts of a source that the tree lacks.
#[derive(Debug, Default)]
pub struct LeftOut {
    /// How often each kind of thing was left out.
    pub counts: BTreeMap<String, u64>,
    /// Files whose capabilities the storage cannot keep.
    pub incapable: Vec<TreePath>,
    /// Entries that have lost an ACL or an attribute `user.*`.
    pub without_xattrs: Vec<TreePath>,
    /// The source has such attributes, whether they were kept or not.
    pub has_xattrs: bool,
}

pub struct Build<'a, 'm> {
    tree: ConfinedFolder,
    policy: Policy,
    is_a: Layer,
    edition: Edition,
    limits: Limits,
    pub meter: &'a Meter<'m>,
    /// Set for the archive of a whole container.
    pub selection: Option<Selection>,
    origin: Origin,
    folders: BTreeMap<TreePath, Attributes>,
    xattrs: BTreeMap<TreePath, Xattrs>,
    xattr_bytes: u64,
    /// Paths that the current source or layer has put in.
    added: BTreeSet<TreePath>,
    entries: u64,
    bytes: u64,
    /// The value of `bytes` up to which the storage had room when it was last checked.
    bytes_fit: u64,
    left_out: LeftOut,
    /// Special files that were left out; hard links to them are left out too.
    stripped: BTreeSet<TreePath>,
    /// The path of the last entry, for errors of the archive after it.
    at: String,
}

impl<'a, 'm> Build<'a, 'm> {
    pub fn new(
        tree: ConfinedFolder,
        is_a: Layer,
        edition: Edition,
        policy: Policy,
        limits: Limits,
        meter: &'a Meter<'m>,
    ) -> Build<'a, 'm> {
        Build {
            tree,
            policy,
            is_a,
            edition,
            limits,
            meter,
            selection: None,
            origin: Origin::Whole,
            folders: BTreeMap::new(),
            xattrs: BTreeMap::new(),
            xattr_bytes: 0,
            added: BTreeSet::new(),
            entries: 0,
            bytes: 0,
            bytes_fit: 0,
            left_out: LeftOut::default(),
            stripped: BTreeSet::new(),
            at: String::new(),
        }
    }

    /// Begins the next layer of an image.
    pub fn layer(&mut self) {
        self.origin = Origin::Layer;
        self.added.clear();
        self.at = String::new();
    }

    pub fn at(&self) -> &str {
        &self.at
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    fn leave_out(&mut self, what: &str) {
        *self.left_out.counts.entry(what.to_owned()).or_default() += 1;
    }

    /// Puts in an entry. `written` is its path as the source has it.
    pub fn put(
        &mut self,
        written: &[u8],
        mut attributes: Attributes,
        mut what: EntryKind<'_>,
    ) -> Result<(), ImportError> {
        self.at = escaped(written);
        self.meter.entry();
        self.meter.go_on()?;
        self.entries += 1;
        if self.entries > self.limits.entries {
            return Err(ImportError::TooMuch { what: "entries", max: self.limits.entries });
        }
        let mut path = TreePath::new(written).map_err(|bad| bad.at(&self.at))?;
        if let Some(selection) = &mut self.selection {
            let Some(place) = selection.place(&path) else { return Ok(()) };
            if let EntryKind::HardLink { of } = &mut what {
                *of = selection.place(of).ok_or_else(|| EntryError::HardLinkOut(of.to_string()).at(&path))?;
            }
            selection.shift(&place, &mut attributes);
            path = place;
        }
        self.put_at(path, attributes, what)
    }

    fn put_at(&mut self, path: TreePath, mut attributes: Attributes, what: EntryKind<'_>) -> Result<(), ImportError> {
        let Some((parent, name)) = path.split() else {
            // Archives may contain the root folder. Its attributes are always the same.
            return match what {
                EntryKind::Folder => Ok(()),
                _ => Err(EntryError::Empty.at(&self.at)),
            };
        };
        if name.starts_with(WHITEOUT) && self.selection.is_none() {
            return self.whiteout(&parent, name).map_err(|bad| bad.at(&path));
        }
        let xattrs = self.take_xattrs(&mut attributes).map_err(|bad| bad.at(&path))?;
        let xattrs = match &what {
            EntryKind::File { .. } | EntryKind::Folder => xattrs,
            // A later layer may remove the first name.
            EntryKind::HardLink { of } => self.xattrs.get(of).cloned(),
            _ => None,
        };
        let result = match what {
            EntryKind::File { content, pieces, size } => {
                self.file(path.clone(), attributes, content, pieces, size).map(Ok)?
            }
            EntryKind::Folder => self.folder(path.clone(), attributes),
            EntryKind::Link { target } => self.link(&path, &attributes, target),
            EntryKind::HardLink { of } => self.hard_link(&path, &of),
            EntryKind::Device { kind, device } => self.node(&path, &attributes, kind, device),
            EntryKind::Fifo => self.node(&path, &attributes, FileType::Fifo, 0),
        };
        result.map_err(|bad| bad.at(&path))?;
        self.xattrs.remove(&path);
        self.xattr_bytes += xattrs.as_ref().map_or(0, |xattrs| xattrs.bytes);
        self.xattrs.extend(xattrs.map(|xattrs| (path, xattrs)));
        if self.xattr_bytes > XATTRS_MAX && self.selection.is_none() {
            return Err(ImportError::TooMuch { what: "bytes of extended attributes", max: XATTRS_MAX });
        }
        Ok(())
    }

    /// Returns the extended attributes to set at the end. Until then, and if that fails, the mode is one that is safe without them.
    fn take_xattrs(&mut self, attributes: &mut Attributes) -> Result<Option<Xattrs>, EntryError> {
        let mut xattrs = std::mem::take(&mut attributes.xattrs);
        std::mem::take(&mut xattrs.left_out).iter().for_each(|name| self.leave_out(name));
        self.left_out.has_xattrs |= !xattrs.is_empty();
        if xattrs.is_empty() || self.edition == Edition::First {
            return Ok(None);
        }
        attributes.mode = xattrs.access.as_ref().map_or(attributes.mode, |acl| acl.narrow(attributes.mode));
        match self.policy.attributes {
            Treatment::Keep => Ok(Some(xattrs)),
            Treatment::Refuse => Err(EntryError::Attributes),
            Treatment::LeaveOut => {
                self.leave_out("ACLs and extended attributes");
                Ok(None)
            }
        }
    }

    fn folder(&mut self, path: TreePath, attributes: Attributes) -> Result<(), EntryError> {
        match self.tree.look(&path)?.map(|stat| kind_of(&stat)) {
            // A folder can exist because a lower layer has it, or because an entry in it came first.
            Some(FileType::Directory) => {}
            _ => {
                self.clear_path(&path)?;
                self.tree.make_folder(&path)?;
            }
        }
        self.added.insert(path.clone());
        self.folders.insert(path, attributes);
        Ok(())
    }

    fn file(
        &mut self,
        path: TreePath,
        mut attributes: Attributes,
        content: &mut dyn Read,
        pieces: &[(u64, u64)],
        size: u64,
    ) -> Result<(), ImportError> {
        if attributes.mode & SET_ID != 0 {
            match self.policy.set_id {
                Treatment::Keep => {}
                Treatment::Refuse => return Err(EntryError::SetId.at(&path)),
                Treatment::LeaveOut => {
                    attributes.mode &= !SET_ID;
                    self.leave_out("set-uid and set-gid bits");
                }
            }
        }
        if attributes.capability.is_some() {
            match self.policy.capabilities {
                Treatment::Keep => {}
                Treatment::Refuse => return Err(EntryError::Capabilities.at(&path)),
                Treatment::LeaveOut => {
                    attributes.capability = None;
                    self.leave_out(CAPABILITY);
                }
            }
        }
        // Check before the first byte is written: a header may announce more than any disk holds.
        if self.selection.is_none() {
            self.count_bytes(&path, sparse::bytes_needed(pieces, size))?;
        }
        self.clear_path(&path).map_err(|bad| bad.at(&path))?;
        let file = self.tree.make_file(&path).map_err(|bad| bad.at(&path))?;
        self.fill(&file, &path, content, pieces)?;
        file.set_len(size).map_err(|source| EntryError::Io { operation: "set size", source }.at(&path))?;
        if !self.set_file_attributes(&file, &attributes).map_err(|bad| bad.at(&path))? {
            self.left_out.incapable.push(path.clone());
        }
        self.added.insert(path);
        Ok(())
    }

    /// Counts `bytes` more for the file at `path`. Errs if they exceed the limit or the free space.
    fn count_bytes(&mut self, path: &TreePath, bytes: u64) -> Result<(), ImportError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.limits.bytes {
            return Err(ImportError::TooLarge { file: path.to_string(), bytes, max: self.limits.bytes });
        }
        if self.bytes > self.bytes_fit {
            let ahead = bytes.max(free_space::LOOK_EVERY);
            let room = self.tree.room().map_err(|bad| bad.at(path))?;
            free_space::fits(&room, bytes, &self.limits)?;
            self.bytes_fit = self.bytes.saturating_add(ahead - bytes);
        }
        Ok(())
    }

    /// Copies the pieces of a file. Leaves holes for long runs of zeros too.
    fn fill(
        &mut self,
        file: &File,
        path: &TreePath,
        content: &mut dyn Read,
        pieces: &[(u64, u64)],
    ) -> Result<(), ImportError> {
        let (mut chunk, mut found) = (vec![0; CHUNK], 0);
        for (offset, length) in pieces {
            for done in (0..*length).step_by(CHUNK) {
                self.meter.go_on()?;
                let chunk = &mut chunk[..(length - done).min(CHUNK as u64) as usize];
                let unreadable = |source| crate::compression::read_error(source, &self.at, &self.limits);
                let read = read_full(content, chunk).map_err(unreadable)?;
                found += read as u64;
                if read < chunk.len() {
                    return Err(
                        EntryError::Short { wanted: pieces.iter().map(|(_, length)| length).sum(), found }.at(path)
                    );
                }
                if chunk.iter().any(|byte| *byte != 0) {
                    // Incus exports holes as zeros, so the headers of a container's files do not tell what they need.
                    if self.selection.is_some() {
                        self.count_bytes(path, chunk.len() as u64)?;
                    }
                    let written = file.write_all_at(chunk, offset + done);
                    written.map_err(|source| EntryError::Io { operation: "write", source }.at(path))?;
                }
            }
        }
        Ok(())
    }

    /// Gives a file its owner, mode, capabilities and times. Returns false if the storage knows no capabilities, as NFS.
    fn set_file_attributes(&self, file: &File, attributes: &Attributes) -> Result<bool, EntryError> {
        let (uid, gid) = (attributes.uid, attributes.gid);
        rustix::fs::fchown(file, Some(user(uid)?), Some(group(gid)?)).map_err(owner(uid, gid))?;
        // After the owner, because a change of owner clears these bits and attributes.
        rustix::fs::fchmod(file, Mode::from_raw_mode(attributes.mode & 0o7777)).map_err(EntryError::io("set mode"))?;
        let set = |capability: &Vec<u8>| rustix::fs::fsetxattr(file, CAPABILITY, capability, XattrFlags::empty());
        let is_whole = match attributes.capability.as_ref().map_or(Ok(()), set) {
            Ok(()) => true,
            Err(Errno::NOTSUP) => false,
            Err(errno) => return Err(EntryError::io("set capabilities")(errno)),
        };
        rustix::fs::futimens(file, &times(attributes)).map_err(EntryError::io("set times"))?;
        Ok(is_whole)
    }

    fn link(&mut self, path: &TreePath, attributes: &Attributes, target: &[u8]) -> Result<(), EntryError> {
        if target.is_empty() || target.contains(&0) {
            return Err(EntryError::NoTarget);
        }
        self.clear_path(path)?;
        self.tree.make_link(path, target)?;
        self.set_attributes(path, attributes)?;
        self.added.insert(path.clone());
        Ok(())
    }

    fn hard_link(&mut self, path: &TreePath, of: &TreePath) -> Result<(), EntryError> {
        match self.tree.look(of)?.map(|stat| kind_of(&stat)) {
            None if self.stripped.contains(of) => {
                self.stripped.insert(path.clone());
                return Ok(());
            }
            None => return Err(EntryError::HardLinkToNothing(of.to_string())),
            Some(FileType::Directory) => return Err(EntryError::HardLinkToFolder(of.to_string())),
            // A symbolic link can have several names too. The link itself is linked, not its target.
            Some(_) => {}
        }
        if path == of {
            return Err(EntryError::Twice);
        }
        self.clear_path(path)?;
        self.tree.make_hard_link(path, of)?;
        self.added.insert(path.clone());
        Ok(())
    }

    fn node(
        &mut self,
        path: &TreePath,
        attributes: &Attributes,
        kind: FileType,
        device: u64,
    ) -> Result<(), EntryError> {
        let (treat, bad, what) = match kind {
            FileType::Fifo => (self.policy.fifos, EntryError::Fifo, "fifos and sockets"),
            FileType::CharacterDevice if self.selection.is_some() && Selection::is_whiteout(path, device) => {
                (Treatment::Keep, EntryError::Device, "whiteouts")
            }
            _ => (self.policy.devices, EntryError::Device, "device nodes"),
        };
        let in_dev = incus::is_below_dev(path);
        match if in_dev && treat == Treatment::Refuse { self.policy.in_dev } else { treat } {
            Treatment::Refuse => return Err(bad),
            Treatment::LeaveOut => {
                self.leave_out(&format!("{what}{}", if in_dev { " below /dev" } else { "" }));
                self.stripped.insert(path.clone());
                return Ok(());
            }
            Treatment::Keep => {}
        }
        self.clear_path(path)?;
        self.tree.make_node(path, kind, device)?;
        self.set_attributes(path, attributes)?;
        let mode = Mode::from_raw_mode(attributes.mode & 0o7777);
        self.tree
            .within(path, |parent, name| rustix::fs::chmodat(parent, name, mode, AtFlags::empty()))
            .map_err(made("set mode"))?;
        self.added.insert(path.clone());
        Ok(())
    }

    /// Sets owner and times of an entry that cannot be opened.
    fn set_attributes(&mut self, path: &TreePath, attributes: &Attributes) -> Result<(), EntryError> {
        let (uid, gid) = (attributes.uid, attributes.gid);
        let (user, group) = (user(uid)?, group(gid)?);
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        let given = self
            .tree
            .within(path, |parent, name| Ok(rustix::fs::chownat(parent, name, Some(user), Some(group), flags)))
            .map_err(made("set owner"))?;
        given.map_err(owner(uid, gid))?;
        let times = times(attributes);
        self.tree
            .within(path, |parent, name| rustix::fs::utimensat(parent, name, &times, flags))
            .map_err(made("set times"))
    }

    /// Creates the parent folders of `path` and makes sure that nothing is at `path`. Removes what a lower layer has there;
    /// anything else there is an error.
    fn clear_path(&mut self, path: &TreePath) -> Result<(), EntryError> {
        let Some((parent, _)) = path.split() else { return Err(EntryError::Empty) };
        self.make_parents(&parent)?;
        if self.tree.look(path)?.is_none() {
            return Ok(());
        }
        if self.origin == Origin::Whole || self.added_at_or_below(path) {
            return Err(EntryError::Twice);
        }
        self.remove(path)
    }

    fn make_parents(&mut self, folder: &TreePath) -> Result<(), EntryError> {
        if folder.is_root() {
            return Ok(());
        }
        match self.tree.look(folder)? {
            Some(stat) => match kind_of(&stat) {
                FileType::Directory => return Ok(()),
                FileType::Symlink => return Err(EntryError::ThroughLink),
                _ => return Err(EntryError::ThroughFile),
            },
            None => {
                let (parent, _) = folder.split().expect("the root was looked at");
                self.make_parents(&parent)?;
            }
        }
        self.tree.make_folder(folder)?;
        // Folders that the archive does not list get the attributes that `mkdir -p` would give them.
        let attributes = Attributes {
            mode: 0o755,
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            ..Attributes::default()
        };
        self.folders.insert(folder.clone(), attributes);
        Ok(())
    }

    fn added_at_or_below(&self, path: &TreePath) -> bool {
        let from = self.added.range(path.clone()..).take_while(|added| added.bytes().starts_with(path.bytes()));
        from.into_iter().any(|added| added == path || added.is_below(path))
    }

    fn remove(&mut self, path: &TreePath) -> Result<(), EntryError> {
        self.tree.remove(path)?;
        remove_tree(&mut self.folders, path);
        remove_tree(&mut self.xattrs, path);
        Ok(())
    }

    /// Applies a whiteout in `folder`: removes entries of lower layers.
    fn whiteout(&mut self, folder: &TreePath, name: &[u8]) -> Result<(), EntryError> {
        if self.origin == Origin::Whole {
            return Err(EntryError::Whiteout);
        }
        let gone = if name == OPAQUE {
            if self.is_a == Layer::Over {
                // Tools write this for every new folder. It is applied to the layers of this image only.
                self.leave_out("whiteouts of the OS below");
            }
            match self.tree.look(folder)?.map(|stat| kind_of(&stat)) {
                Some(FileType::Directory) => {}
                Some(_) => return Err(EntryError::ThroughFile),
                None => return Ok(()),
            }
            let names = self.tree.names(folder)?;
            names.iter().map(|name| folder.join(name.as_bytes())).collect::<Result<Vec<_>, _>>()?
        } else {
            let name = &name[WHITEOUT.len()..];
            if matches!(name, b"" | b"." | b"..") || name.starts_with(WHITEOUT) {
                return Err(EntryError::WhiteoutName);
            }
            let path = folder.join(name)?;
            if self.is_a == Layer::Over && self.tree.look(&path)?.is_none() {
                return Err(EntryError::WhiteoutBeneath);
            }
            vec![path]
        };
        for path in gone {
            self.forget(&path)?;
        }
        Ok(())
    }

    /// Removes what lower layers have put at and below `path`. Keeps the entries of this layer.
    fn forget(&mut self, path: &TreePath) -> Result<(), EntryError> {
        if !self.added_at_or_below(path) {
            return self.remove(path);
        }
        if self.tree.look(path)?.is_some_and(|stat| kind_of(&stat) == FileType::Directory) {
            for name in self.tree.names(path)? {
                self.forget(&path.join(name.as_bytes())?)?;
            }
        }
        Ok(())
    }

    /// Gives the folders their attributes, the deepest first, and then sets extended attributes. Returns the tree and what it lacks.
    pub fn finish(mut self) -> Result<(ConfinedFolder, LeftOut), ImportError> {
        for (path, attributes) in std::mem::take(&mut self.folders).iter().rev() {
            self.set_folder_attributes(path, attributes).map_err(|bad| bad.at(path))?;
        }
        let root = if let Found::Root(root) = incus::find(&mut self.tree) { root } else { "" };
        let accounts = xattrs::accounts(&mut self.tree, &TreePath::new(root.as_bytes()).expect("a plain path"));
        for (path, xattrs) in self.xattrs {
            let applied = self.tree.file(&path).and_then(|file| xattrs.apply(file.as_fd(), &accounts));
            if !applied.map_err(|bad| bad.at(&path))? {
                self.left_out.without_xattrs.push(path);
            }
        }
        Ok((self.tree, self.left_out))
    }

    fn set_folder_attributes(&mut self, path: &TreePath, attributes: &Attributes) -> Result<(), EntryError> {
        let folder = self.tree.folder(path)?;
        let folder = folder.as_fd();
        let (uid, gid) = (attributes.uid, attributes.gid);
        rustix::fs::fchown(folder, Some(user(uid)?), Some(group(gid)?)).map_err(owner(uid, gid))?;
        rustix::fs::fchmod(folder, Mode::from_raw_mode(attributes.mode & 0o7777))
            .map_err(EntryError::io("set mode"))?;
        rustix::fs::futimens(folder, &times(attributes)).map_err(EntryError::io("set times"))
    }
}

/// Removes the entries at and below `path`.
fn remove_tree<T>(entries: &mut BTreeMap<TreePath, T>, path: &TreePath) {
    let from = entries.range(path.clone()..).map(|(entry, _)| entry);
    let from = from.take_while(|entry| entry.bytes().starts_with(path.bytes()));
    let gone: Vec<TreePath> = from.filter(|entry| *entry == path || entry.is_below(path)).cloned().collect();
    for entry in gone {
        entries.remove(&entry);
    }
}

/// Fills the chunk as far as the content goes, so that long runs of zeros are found whatever the source's read size is.
pub(crate) fn read_full(content: &mut dyn Read, chunk: &mut [u8]) -> std::io::Result<usize> {
    let mut filled = 0;
    while filled < chunk.len() {
        match content.read(&mut chunk[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
