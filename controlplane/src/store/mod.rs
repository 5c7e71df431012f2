//! A member's data folder: whose it is, whether it may be used, and the disk that the replica writes to. The `record`
//! crate defines the records and finds damage. Only `sled.rs` uses sled.
//!
//! ```text
//! lock          held while a process uses the folder
//! reserve       keeps room free for a full disk; it has no content
//! creating      marks a store that is being created; it can be removed without loss
//! owner         a second copy of the identity: without a store beside it, the store was lost
//! quarantined   why this store must never be used again; also in member/quarantined
//! member/identity, member/guard (the write-ahead ring), member/log/, member/snapshots/
//! retired-1/    a damaged store, kept read-only
//! next/         a store that will replace this one; `succeeding` marks the switch
//! generation-1/ the store before a recovery, kept read-only
//! ```

mod durable;
mod permissions;
mod disk;
mod log_writer;
mod timeout;
mod ring_file;
mod snapshot;
mod sled;
mod file;
mod identity;
mod succession;
pub mod reserve;
#[cfg(test)]
mod tests;

pub use snapshot::Snapshots;

use self::disk::{Disk, Log};
use self::durable::{create_folder, exists, forget_cached, io, remove_file, sync_folder, write_durably};
use self::identity::IdentityFile;
use self::ring_file::{RingFile, SHAPE};
use record::{Damage, Group, Identity, Ledger, Loaded, RaftDisk, StoreError};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

/// The storage engine of the log, chosen when the store is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    #[default]
    Sled,
    /// Plain segment files: faster, and without recovery code of a library.
    File,
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Backend::Sled => "sled",
            Backend::File => "file",
        })
    }
}

impl FromStr for Backend {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "sled" => Ok(Backend::Sled),
            "file" => Ok(Backend::File),
            other => Err(format!("unknown store '{other}', expected sled or file")),
        }
    }
}

/// What a data folder contains.
pub enum OpenOutcome {
    /// No store, and no sign that there was one: a new member, for `Folder::create`.
    Fresh,
    Ready(Box<dyn RaftDisk>, Box<Loaded>),
    /// The store lost data. It stays quarantined until `Folder::retire`, and its member id must never be used again.
    Quarantined(Quarantine),
}

/// Why a store must not be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quarantine {
    /// The damage found first.
    pub reason: String,
    /// The member to remove from the cluster; `None` if it could not be read.
    pub identity: Option<Identity>,
}

/// A data folder, locked against other processes while this value or a disk opened from it lives. Take the lock before
/// reading the time of the member's start: until then another process may still answer for this member.
pub struct Folder {
    path: PathBuf,
    lock: Arc<Lock>,
}

/// The lock of a data folder. A child that is being started shares its file, so closing that would not end the lock.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

impl Folder {
    /// Creates the folder if it is missing, locks it, closes it to other users, and completes an interrupted switch of
    /// stores. Errs with `Locked` if another process holds it.
    pub fn lock(path: &Path) -> Result<Self, StoreError> {
        create_folder(path)?;
        let lock_path = path.join("lock");
        let options = OpenOptions::new().create(true).truncate(false).write(true).open(&lock_path);
        let lock = options.map_err(io("open", &lock_path))?;
        match lock.try_lock() {
            Ok(()) => {
                permissions::make_stores_private(path)?;
                let folder = Self { path: path.to_owned(), lock: Arc::new(Lock(lock)) };
                folder.finish_succession()?;
                Ok(folder)
            }
            Err(TryLockError::WouldBlock) => Err(StoreError::Locked { folder: path.display().to_string() }),
            Err(TryLockError::Error(source)) => Err(io("lock", &lock_path)(source)),
        }
    }

    /// Opens the store and checks all of it. If `cluster` is given, the store must belong to it. Damage is a result,
    /// not an error, and only the quarantine mark is written then. (sled itself rewrites its files when it is opened;
    /// the records are checked after that.)
    pub fn open(&self, backend: Backend, cluster: Option<[u8; 16]>) -> Result<OpenOutcome, StoreError> {
        if let Some(quarantine) = self.quarantine()? {
            return Ok(OpenOutcome::Quarantined(quarantine));
        }
        if exists(&self.creating())? {
            self.abandon_creation()?;
        }
        if !exists(&self.member())? {
            if exists(&self.owner())? {
                return Ok(OpenOutcome::Quarantined(
                    self.set_quarantine(&Damage::Missing { part: "member directory" })?,
                ));
            }
            return Ok(OpenOutcome::Fresh);
        }
        forget_cached(&self.member())?;
        match self.open_member(backend, cluster) {
            Ok((disk, loaded)) => Ok(OpenOutcome::Ready(disk, Box::new(loaded))),
            Err(StoreError::Damaged(damage)) => Ok(OpenOutcome::Quarantined(self.set_quarantine(&damage)?)),
            Err(other) => Err(other),
        }
    }

    /// Creates the store of a new member. Errs with `Exists` unless `open` returned `Fresh`. After a crash or an error
    /// the folder is `Fresh` again.
    pub fn create(&self, backend: Backend, identity: Identity) -> Result<(Box<dyn RaftDisk>, Loaded), StoreError> {
        if exists(&self.creating())? {
            self.abandon_creation()?;
        }
        if exists(&self.member())? || self.quarantine()?.is_some() {
            return Err(StoreError::Exists { folder: self.path.display().to_string() });
        }
        write_durably(&self.creating(), b"a store is being made here\n")?;
        let member = self.member();
        for folder in [member.clone(), self.log(), self.snapshots()] {
            create_folder(&folder)?;
            permissions::make_private(&folder);
        }
        // The first group tells a new store from one that lost everything.
        let mut ledger = Ledger::new(identity, SHAPE);
        let (first, mut record) = (Group::default(), Vec::new());
        let tip = ledger.prepare(&first, &mut record)?;
        let log: Box<dyn Log> = match backend {
            Backend::Sled => {
                let (folder, lock) = (self.log(), self.lock.clone());
                Box::new(timeout::within("make", "log", move || {
                    let _lock = lock;
                    sled::SledLog::create(&folder, tip.number, &record)
                })?)
            }
            Backend::File => Box::new(file::FileLog::create(&self.log(), tip.number, &record)?),
        };
        RingFile::create(&self.ring_path(), &mut ledger, &tip)?;
        let file = IdentityFile { identity, backend };
        file.write(&member.join("identity"))?;
        sync_folder(&member)?;
        file.write(&self.owner())?;
        remove_file(&self.creating())?;
        sync_folder(&self.path)?;
        self.load(log, RingFile::open(&self.ring_path())?, identity)
    }

    /// Moves a quarantined store aside, read-only, so that a new member can be created here. Returns its new place.
    /// Errs with `NotQuarantined` otherwise.
    pub fn retire(&self) -> Result<PathBuf, StoreError> {
        let Some(quarantine) = self.quarantine()? else {
            return Err(StoreError::NotQuarantined { folder: self.path.display().to_string() });
        };
        if !exists(&self.mark())? {
            self.mark_quarantined(&quarantine.reason)?;
        }
        let taken = |number: &u32| self.path.join(format!("retired-{number}"));
        let mut number = 1;
        while exists(&taken(&number))? {
            number += 1;
        }
        let retired = taken(&number);
        if exists(&self.member())? {
            fs::rename(self.member(), &retired).map_err(io("retire", &self.member()))?;
        } else {
            create_folder(&retired)?;
        }
        write_durably(&retired.join("quarantined"), quarantine.reason.as_bytes())?;
        remove_file(&self.owner())?;
        // Remove the mark last: while it exists, this can be repeated.
        remove_file(&self.mark())?;
        sync_folder(&self.path)?;
        durable::make_read_only(&retired)?;
        Ok(retired)
    }

    /// Returns the engine of the store. Errs with `Damaged` if nothing names it.
    pub fn backend(&self) -> Result<Backend, StoreError> {
        IdentityFile::read(&self.member().join("identity")).map(|file| file.backend)
    }

    /// Returns why this folder is quarantined, if it is.
    pub fn quarantine(&self) -> Result<Option<Quarantine>, StoreError> {
        for mark in [self.mark(), self.inner_mark()] {
            if exists(&mark)? {
                // The mark counts even if its text is damaged.
                let text = fs::read(&mark).map_err(io("read", &mark))?;
                let text = String::from_utf8_lossy(&text);
                let reason = text.lines().next().unwrap_or("the reason was not recorded").to_owned();
                return Ok(Some(Quarantine { reason, identity: self.identity() }));
            }
        }
        Ok(None)
    }

    /// Quarantines the store for a reason that its records do not show, for example a leader that knows of more
    /// entries. The disk must be closed.
    pub fn enter_quarantine(&self, reason: &str) -> Result<Quarantine, StoreError> {
        self.mark_quarantined(reason)
    }

    fn set_quarantine(&self, damage: &Damage) -> Result<Quarantine, StoreError> {
        self.mark_quarantined(&damage.to_string())
    }

    fn mark_quarantined(&self, reason: &str) -> Result<Quarantine, StoreError> {
        let text = format!(
            "{reason}\nThis store must not be used again. Remove the member from the cluster and let it rejoin under \
             a new id: quoratectl member rejoin.\n"
        );
        // Write two marks, because no record shows what only the leader knows.
        let inner = if exists(&self.member())? { write_durably(&self.inner_mark(), text.as_bytes()) } else { Ok(()) };
        write_durably(&self.mark(), text.as_bytes()).and(inner)?;
        Ok(Quarantine { reason: reason.to_owned(), identity: self.identity() })
    }

    fn identity(&self) -> Option<Identity> {
        let files = [self.member().join("identity"), self.owner()];
        files.iter().find_map(|path| IdentityFile::read(path).ok()).map(|file| file.identity)
    }

    fn open_member(
        &self,
        backend: Backend,
        cluster: Option<[u8; 16]>,
    ) -> Result<(Box<dyn RaftDisk>, Loaded), StoreError> {
        let file = IdentityFile::read(&self.member().join("identity"))?;
        let folder = || self.path.display().to_string();
        if let Some(expected) = cluster.filter(|expected| *expected != file.identity.cluster) {
            let (found, expected) = (identity::hex(&file.identity.cluster), identity::hex(&expected));
            return Err(StoreError::OtherCluster { folder: folder(), found, expected });
        }
        if file.backend != backend {
            let (found, expected) = (file.backend.to_string(), backend.to_string());
            return Err(StoreError::OtherBackend { folder: folder(), found, expected });
        }
        let ring_file = RingFile::open(&self.ring_path())?;
        if !exists(&self.log())? {
            return Err(Damage::Missing { part: "log" }.into());
        }
        let log: Box<dyn Log> = match backend {
            Backend::Sled => Box::new(sled::SledLog::open(&self.log())?),
            Backend::File => Box::new(file::FileLog::open(&self.log())?),
        };
        let ready = self.load(log, ring_file, file.identity)?;
        if IdentityFile::read(&self.owner()).ok().as_ref() != Some(&file) {
            file.write(&self.owner())?;
        }
        Ok(ready)
    }

    fn load(
        &self,
        log: Box<dyn Log>,
        ring_file: RingFile,
        identity: Identity,
    ) -> Result<(Box<dyn RaftDisk>, Loaded), StoreError> {
        let snapshots = Snapshots::new(self.snapshots(), identity);
        let mut disk = Box::new(Disk::new(log, ring_file, snapshots, self.lock.clone()));
        let loaded = disk.load()?.expect("a ring is there, so there is a store or damage");
        Ok((disk, loaded))
    }

    /// Removes what an interrupted `create` left.
    fn abandon_creation(&self) -> Result<(), StoreError> {
        if exists(&self.member())? {
            fs::remove_dir_all(self.member()).map_err(io("remove the unfinished", &self.member()))?;
            sync_folder(&self.path)?;
        }
        remove_file(&self.owner())?;
        remove_file(&self.creating())?;
        sync_folder(&self.path)
    }

    fn member(&self) -> PathBuf {
        self.path.join("member")
    }

    fn log(&self) -> PathBuf {
        self.member().join("log")
    }

    fn snapshots(&self) -> PathBuf {
        self.member().join("snapshots")
    }

    fn ring_path(&self) -> PathBuf {
        self.member().join("guard")
    }

    fn creating(&self) -> PathBuf {
        self.path.join("creating")
    }

    fn owner(&self) -> PathBuf {
        self.path.join("owner")
    }

    fn mark(&self) -> PathBuf {
        self.path.join("quarantined")
    }

    fn inner_mark(&self) -> PathBuf {
        self.member().join("quarantined")
    }
}

/// Moves the quarantined store in `data_dir` aside (see `Folder::retire`). No member may run there.
pub fn retire(data_dir: &Path) -> Result<PathBuf, StoreError> {
    Folder::lock(data_dir)?.retire()
}
