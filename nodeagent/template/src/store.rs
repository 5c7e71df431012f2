//! The templates on one storage, in folders `templates/sha256-<hex>/`. A template is written to a folder `.new-…` beside them,
//! flushed to disk, and then renamed. A crash leaves at most such a folder, which the next import by the same node removes.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock, fsync, syncfs};
use serde::{Deserialize, Serialize};

use crate::architecture;
use crate::confined::ConfinedFolder;
use crate::digest::Digest;
use crate::error::ImportError;
use crate::folder;
use crate::image::Image;
use crate::policy::Edition;
use crate::progress::{Meter, Phase};
use crate::tree::{self, Description};
use crate::xattrs::{ACCESS_ACL, DEFAULT_ACL};

const ROOTFS: &str = "rootfs";
const TREE: &str = "tree";
/// Empty file that says that extended attributes count for the digest. Older agents reject unknown fields in the manifest.
const XATTRS: &str = "xattrs";
const MANIFEST: &str = "manifest.json";
/// Folder of records that tell which template a source became, so that it need not be read again.
const ORIGINS: &str = "origins";
/// File in a template's folder that identifies the import that brought it last.
const CLAIM: &str = "claim";
/// File beside a template that has failed its last verification. Nobody uses that copy, and an import replaces it.
const DAMAGED: &str = "damaged";
/// File that is locked while a template is claimed or discarded, so that the two cannot overlap.
const LOCK: &str = ".lock";
const FORMAT: u32 = 1;
/// Maximum number of differences to list.
const NAMED_MAX: usize = 3;

/// The content of `manifest.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredTemplate {
    /// The version of the description and of these files.
    pub format: u32,
    pub digest: String,
    pub entries: u64,
    /// Size of all files. Hard links count once.
    pub bytes: u64,
}

/// The template that a source became. The source is identified by a digest and so cannot have changed.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceRecord {
    pub digest: String,
    pub image: Option<Image>,
    pub notes: Vec<String>,
}

/// The result of discarding a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discarded {
    Gone,
    Absent,
    /// The template stays, because another import has claimed it in the meantime.
    Claimed,
}

/// The templates of one storage.
pub struct Store {
    folder: PathBuf,
    owner: String,
}

impl Store {
    /// Opens the storage at `path` for imports. Errs if the folder is missing: a share that is not mounted must not be created
    /// on the local disk. `owner` identifies this node among those that import at the same time.
    pub fn open(path: &Path, owner: &str) -> Result<Store, ImportError> {
        if !path.is_absolute() || !path.is_dir() {
            let why = "is not the absolute path of an existing directory";
            return Err(ImportError::Unusable { found: path.to_owned(), why });
        }
        let store = Store::at(path, owner);
        make_folder(&store.folder, 0o755)?;
        make_folder(&store.folder.join(ORIGINS), 0o700)?;
        Ok(store)
    }

    /// Returns the same store for reading. Creates nothing.
    pub fn at(path: &Path, owner: &str) -> Store {
        let plain = owner.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' });
        Store { owner: plain.collect(), folder: path.join("templates") }
    }

    /// Returns the path of a template's root file system, relative to the storage.
    pub fn path_of(digest: &Digest) -> String {
        format!("templates/sha256-{}/{ROOTFS}", digest.hex())
    }

    fn place(&self, digest: &Digest) -> PathBuf {
        self.folder.join(format!("sha256-{}", digest.hex()))
    }

    /// Returns the manifest of a template, or `None` if the template is not there.
    pub fn find(&self, digest: &Digest) -> Result<Option<StoredTemplate>, ImportError> {
        if self.place(digest).join(DAMAGED).exists() {
            let what = "it has failed its last verification".to_owned();
            return Err(ImportError::TemplateDamaged { digest: *digest, what });
        }
        self.read_manifest(digest)
    }

    fn read_manifest(&self, digest: &Digest) -> Result<Option<StoredTemplate>, ImportError> {
        let path = self.place(digest).join(MANIFEST);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !self.place(digest).exists() => return Ok(None),
            Err(error) => return Err(ImportError::io("read", &path)(error)),
        };
        let kept: StoredTemplate = serde_json::from_slice(&text)
            .map_err(|error| ImportError::TemplateDamaged { digest: *digest, what: format!("{MANIFEST}: {error}") })?;
        if kept.digest != digest.to_string() || kept.format != FORMAT {
            let what = format!("{MANIFEST} has format {} and describes {}", kept.format, kept.digest);
            return Err(ImportError::TemplateDamaged { digest: *digest, what });
        }
        Ok(Some(kept))
    }

    /// Returns the architecture of a template's programs. It is not in the manifest, because older agents reject unknown fields.
    pub fn architecture(&self, digest: &Digest) -> &'static str {
        let place = self.place(digest);
        let told = fs::read_to_string(place.join(TREE)).unwrap_or_default();
        folder::open_at(&place.join(ROOTFS)).map_or("", |mut root| architecture::of(&told, &mut root))
    }

    /// Reads a template again and compares it with its digest. Errs with the differences.
    pub fn verify(&self, digest: &Digest, meter: &Meter<'_>) -> Result<StoredTemplate, ImportError> {
        let (compared, mark) = (self.compare(digest, meter), self.place(digest).join(DAMAGED));
        // Other nodes may verify the same copy at this time, and set or remove the mark first.
        match &compared {
            Ok(_) if mark.exists() => match fs::remove_file(&mark) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(ImportError::io("remove", &mark))?,
            },
            // A file that cannot be read now may be sound.
            Err(ImportError::Entry { source: crate::error::EntryError::Io { .. }, .. }) => {}
            // The mark is empty, so that it fits on a full storage.
            Err(ImportError::TemplateDamaged { .. } | ImportError::Entry { .. }) if !mark.exists() => {
                File::create(&mark).and_then(|file| file.sync_all()).map_err(ImportError::io("write", &mark))?;
                sync(&self.place(digest))?;
            }
            _ => {}
        }
        compared
    }

    fn compare(&self, digest: &Digest, meter: &Meter<'_>) -> Result<StoredTemplate, ImportError> {
        let kept = self.read_manifest(digest)?.ok_or(ImportError::Absent { digest: *digest })?;
        meter.phase(Phase::Checking, kept.bytes)?;
        let place = self.place(digest);
        let edition = if place.join(XATTRS).exists() { Edition::Current } else { Edition::First };
        let found = tree::describe(&mut folder::open_at(&place.join(ROOTFS))?, edition, meter)?;
        if found.digest() == *digest {
            return Ok(kept);
        }
        let told = fs::read_to_string(place.join(TREE)).unwrap_or_default();
        let what = match Digest::of(told.as_bytes()) == *digest {
            true => differences(&told, &found.text),
            false => "its description has changed too".to_owned(),
        };
        Err(ImportError::TemplateDamaged { digest: *digest, what })
    }

    /// Removes a template, unless an import other than `claim` has claimed it since.
    pub fn discard(&self, digest: &Digest, claim: &str) -> Result<Discarded, ImportError> {
        let stage = self.stage()?;
        let place = self.place(digest);
        let _lock = self.lock()?;
        if !place.exists() {
            return Ok(Discarded::Absent);
        }
        if self.claimed(digest) != claim {
            return Ok(Discarded::Claimed);
        }
        // The rename removes it for everybody in one step. Its files are deleted with the stage.
        fs::rename(&place, stage.path.join("gone")).map_err(ImportError::io("discard", &place))?;
        // Damaged copies that it has replaced go with it.
        let _ = fs::rename(place.with_extension(DAMAGED), stage.path.join(DAMAGED));
        sync(&self.folder)?;
        self.forget(digest);
        Ok(Discarded::Gone)
    }

    /// Returns the import that claimed the template last, or an empty text.
    pub fn claimed(&self, digest: &Digest) -> String {
        fs::read_to_string(self.place(digest).join(CLAIM)).unwrap_or_default()
    }

    /// Marks an existing template as needed by this import. Returns `None` if there is no sound copy.
    pub fn claim(&self, digest: &Digest, claim: &str) -> Result<Option<StoredTemplate>, ImportError> {
        let stage = self.stage()?;
        let fresh = stage.path.join(CLAIM);
        write_file(&fresh, claim.as_bytes())?;
        let _lock = self.lock()?;
        let kept = match self.find(digest) {
            Ok(Some(kept)) => kept,
            Ok(None) | Err(ImportError::TemplateDamaged { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let path = self.place(digest).join(CLAIM);
        fs::rename(&fresh, &path).map_err(ImportError::io("claim", &path))?;
        sync(&self.place(digest))?;
        Ok(Some(kept))
    }

    /// Moves a damaged copy out of the way. It is not deleted, because containers may still run on it.
    fn set_aside_if_damaged(&self, digest: &Digest) -> Result<(), ImportError> {
        let _lock = self.lock()?;
        if !matches!(self.find(digest), Err(ImportError::TemplateDamaged { .. })) {
            return Ok(());
        }
        let (place, aside) = (self.place(digest), self.place(digest).with_extension(DAMAGED));
        let earlier = fs::create_dir_all(&aside).and_then(|()| fs::read_dir(&aside));
        let moved = earlier.and_then(|earlier| fs::rename(&place, aside.join(earlier.count().to_string())));
        moved.map_err(ImportError::io("move aside", &place))
    }

    /// Locks claims and removals on this storage until the returned file is dropped.
    fn lock(&self) -> Result<File, ImportError> {
        let path = self.folder.join(LOCK);
        let opened = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path);
        let lock = opened.map_err(ImportError::io("open", &path))?;
        flock(&lock, FlockOperation::LockExclusive).map_err(|errno| ImportError::io("lock", &path)(errno.into()))?;
        Ok(lock)
    }

    /// Removes the records of sources that became this template. Records that stay are harmless: `known` checks them.
    fn forget(&self, digest: &Digest) {
        for entry in fs::read_dir(self.folder.join(ORIGINS)).into_iter().flatten().flatten() {
            let known = fs::read(entry.path()).ok().and_then(|text| serde_json::from_slice::<SourceRecord>(&text).ok());
            if known.is_some_and(|known| known.digest == digest.to_string()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Returns the template that this source became earlier, if it still exists.
    pub fn known(&self, origin: &Digest) -> Option<(SourceRecord, StoredTemplate)> {
        let text = fs::read(self.origin(origin)).ok()?;
        let known: SourceRecord = serde_json::from_slice(&text).ok()?;
        let kept = self.find(&known.digest.parse().ok()?).ok()??;
        Some((known, kept))
    }

    /// Records which template a source became. The record only saves time.
    pub fn remember(&self, origin: &Digest, known: &SourceRecord) -> Result<(), ImportError> {
        let stage = self.stage()?;
        let fresh = stage.path.join("origin");
        write_file(&fresh, &serde_json::to_vec(known).expect("plain data"))?;
        let path = self.origin(origin);
        fs::rename(&fresh, &path).map_err(ImportError::io("keep", &path))
    }

    fn origin(&self, origin: &Digest) -> PathBuf {
        self.folder.join(ORIGINS).join(origin.hex())
    }

    /// Creates a folder on the same file system as the templates. It is removed when it is dropped.
    pub fn stage(&self) -> Result<Stage, ImportError> {
        self.sweep()?;
        for number in 0_u32.. {
            let path = self.folder.join(format!("{}{}-{number}", self.stages(), std::process::id()));
            match DirBuilder::new().mode(0o700).create(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(ImportError::io("create directory", &path)(error)),
                Ok(()) => {
                    let lock = File::open(&path).map_err(ImportError::io("open", &path))?;
                    let locked = flock(&lock, FlockOperation::NonBlockingLockExclusive);
                    locked.map_err(|errno| ImportError::io("lock", &path)(errno.into()))?;
                    return Ok(Stage { path, lock });
                }
            }
        }
        unreachable!("numbers do not end before a storage is full")
    }

    fn stages(&self) -> String {
        format!(".new-{}-", self.owner)
    }

    /// Removes stages of this node that a crash has left.
    fn sweep(&self) -> Result<(), ImportError> {
        let failed = |error| ImportError::io("list", &self.folder)(error);
        for entry in fs::read_dir(&self.folder).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if !entry.file_name().to_string_lossy().starts_with(&self.stages()) {
                continue;
            }
            // A stage that is in use is locked.
            let Ok(lock) = File::open(entry.path()) else { continue };
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok() {
                clear(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Flushes the staged tree to disk and moves it to its place. Returns true if the template existed already.
    pub fn keep(
        &self,
        stage: &Stage,
        described: &Description,
        claim: &str,
    ) -> Result<(StoredTemplate, bool), ImportError> {
        let digest = described.digest();
        if let Some(kept) = self.claim(&digest, claim)? {
            return Ok((kept, true));
        }
        let kept = StoredTemplate {
            format: FORMAT,
            digest: digest.to_string(),
            entries: described.entries,
            bytes: described.bytes,
        };
        let whole = stage.path.join("whole");
        make_folder(&whole, 0o700)?;
        let failed = |error| ImportError::io("keep", &whole)(error);
        fs::rename(stage.rootfs(), whole.join(ROOTFS)).map_err(failed)?;
        write_file(&whole.join(TREE), described.text.as_bytes())?;
        if described.edition == Edition::Current {
            write_file(&whole.join(XATTRS), &[])?;
        }
        write_file(&whole.join(CLAIM), claim.as_bytes())?;
        let mut manifest = serde_json::to_vec_pretty(&kept).expect("plain data");
        manifest.push(b'\n');
        write_file(&whole.join(MANIFEST), &manifest)?;
        // One call for the file system is faster than one for each of a hundred thousand files.
        syncfs(&stage.lock).map_err(|errno| failed(errno.into()))?;
        self.set_aside_if_damaged(&digest)?;
        match fs::rename(&whole, self.place(&digest)) {
            Ok(()) => sync(&self.folder).map(|()| (kept, false)),
            // Another node has finished first. `rename` never replaces a folder that is not empty.
            Err(error) => self.claim(&digest, claim)?.map(|kept| (kept, true)).ok_or_else(|| failed(error)),
        }
    }
}

/// A temporary folder for one import.
pub struct Stage {
    path: PathBuf,
    lock: File,
}

impl Stage {
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn rootfs(&self) -> PathBuf {
        self.path.join(ROOTFS)
    }

    /// Creates an empty root file system.
    pub fn make_rootfs(&self) -> Result<ConfinedFolder, ImportError> {
        self.make_root()?;
        folder::open_at(&self.rootfs())
    }

    /// Makes the folder `root` of the tree its root, and drops the rest.
    pub fn narrow_to(&self, root: &str) -> Result<(), ImportError> {
        let aside = self.path.join("outer");
        fs::rename(self.rootfs(), &aside).map_err(ImportError::io("set aside", &aside))?;
        fs::rename(aside.join(root), self.rootfs()).map_err(ImportError::io("keep", &self.rootfs()))?;
        let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        std::os::unix::fs::chown(self.rootfs(), Some(user), Some(group))
            .map_err(ImportError::io("set owner of", &self.rootfs()))?;
        self.make_root()
    }

    /// Creates the root folder if it is missing, and gives it the rights that every root has.
    fn make_root(&self) -> Result<(), ImportError> {
        make_folder(&self.rootfs(), 0o755)?;
        // All files would inherit a default ACL of the storage. These calls fail if there is none.
        for acl in [DEFAULT_ACL, ACCESS_ACL] {
            let _ = rustix::fs::removexattr(self.rootfs(), acl);
        }
        let mode = fs::Permissions::from_mode(0o755);
        fs::set_permissions(self.rootfs(), mode).map_err(ImportError::io("set mode of", &self.rootfs()))
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        // The next import removes what cannot be removed now.
        let _ = clear(&self.path);
    }
}

/// Removes a folder and everything in it, even if folders in it are read-only.
fn clear(path: &Path) -> Result<(), ImportError> {
    if fs::remove_dir_all(path).is_ok() || !path.exists() {
        return Ok(());
    }
    let mut folders = vec![path.to_owned()];
    while let Some(folder) = folders.pop() {
        let _ = fs::set_permissions(&folder, fs::Permissions::from_mode(0o700));
        let Ok(entries) = fs::read_dir(&folder) else { continue };
        folders.extend(entries.flatten().filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path()));
    }
    fs::remove_dir_all(path).map_err(ImportError::io("remove", path))
}

fn make_folder(path: &Path, mode: u32) -> Result<(), ImportError> {
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(ImportError::io("create directory", path)(error))
        }
        _ => Ok(()),
    }
}

fn write_file(path: &Path, bytes: &[u8]) -> Result<(), ImportError> {
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o644).open(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().map_err(ImportError::io("write", path))
}

fn sync(folder: &Path) -> Result<(), ImportError> {
    let opened = File::open(folder).map_err(ImportError::io("open", folder))?;
    fsync(&opened).map_err(|errno| ImportError::io("sync", folder)(errno.into()))
}

/// Compares two descriptions and lists the first paths that differ.
fn differences(told: &str, found: &str) -> String {
    let path = |line: &str| line.split(' ').next().unwrap_or_default().to_owned();
    let (mut told, mut found) = (told.lines().peekable(), found.lines().peekable());
    let mut named = Vec::new();
    let mut more = 0;
    loop {
        let line = match (told.peek(), found.peek()) {
            (None, None) => break,
            (Some(a), Some(b)) if a == b => {
                told.next();
                found.next();
                continue;
            }
            (Some(a), Some(b)) if path(a) == path(b) => {
                found.next();
                format!("{} is changed", path(told.next().expect("peeked")))
            }
            (Some(a), b) if b.is_none_or(|b| path(a) < path(b)) => {
                format!("{} is gone", path(told.next().expect("peeked")))
            }
            _ => format!("{} is new", path(found.next().expect("peeked"))),
        };
        if named.len() < NAMED_MAX { named.push(line) } else { more += 1 }
    }
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    named.join(", ")
}

/// Identifies the import of `source` under the settings `how`.
pub fn origin_of(kind: &str, source: &Digest, how: &str) -> Digest {
    Digest::of(format!("{kind} {source} {how}").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_name_the_paths() {
        let told = "a d 0755 0 0 -\nb f 0644 0 0 1:x\nd f 0644 0 0 1:x\n";
        let found = "a d 0755 0 0 -\nb f 0644 0 0 1:y\nc f 0644 0 0 1:x\n";
        assert_eq!(differences(told, found), "b is changed, c is new, d is gone");
        let many: String = (0..9).map(|n| format!("{n} d 0755 0 0 -\n")).collect();
        assert_eq!(differences(&many, ""), "0 is gone, 1 is gone, 2 is gone, and 6 more");
    }
}
