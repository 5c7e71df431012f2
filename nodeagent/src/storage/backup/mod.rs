//! Backups with the program restic, and snapshots of running containers (`quorate-agent backup`). This is a program of its
//! own. For a running container it runs in that one's starter, so it ends with the lease. It may be killed at any time: a
//! backup or snapshot exists only once it is complete.
//!
//! It gets its [`BackupPlan`] through a `link` to the agent, which also pauses the container for it. In a `stage` of its own it
//! mounts the `sources`. `save` and `snapshot` read them, with `changes` and `excludes`. `restore` and `files` bring a
//! backup back, with `extract`, `sizes` and `place`. `repository` lists and tidies, and `browse` lists files. `transfer` takes files to another storage. `relay`
//! stands between restic and a folder, and `cache` places restic's cache. docs/internals/design/backups.md describes what a
//! backup holds.

pub mod cache;
mod browse;
mod changes;
mod excludes;
mod extract;
mod files;
mod place;
mod sizes;
pub(super) mod import;
pub mod link;
pub mod relay;
mod repository;
mod restic;
pub(super) mod restore;
mod save;
mod snapshot;
mod sources;
mod stage;
pub mod transfer;

use std::io;
use std::path::{Path, PathBuf};

use cluster::Repository;
use serde::{Deserialize, Serialize};

pub use self::browse::BrowsePlan;
pub use self::excludes::Excludes;
pub use self::files::{Backing, FilesPlan, SharedDisk};
use self::link::{Cause, Failure, Link, Request};
pub use self::repository::{Filter, Listed, TidyPlan};
use self::restic::Restic;
pub use self::restic::Tools;
pub use self::restore::{DiskPlan, Template};
pub use self::save::{Previous, SavePlan};
pub use self::snapshot::SnapshotPlan;
pub use self::sources::{Live, Source, has_reflinks};
use self::stage::Stage;
use super::StorageError;
use super::room::NoRoom;
use crate::host::error::StepError;

/// Names at the top of a backup. restic reads them in the order of the alphabet, and [`CONFIG`] comes before everything
/// that a container can change.
const BASE: &str = "base";
const CONFIG: &str = "config.json";
const DISKS: &str = "disks";
const NOTES: &str = "notes";

#[derive(Debug, Serialize, Deserialize)]
pub struct BackupPlan {
    /// `None` for work without a repository.
    pub repository: Option<(Tools, Repository)>,
    /// The socket through which restic reaches a folder.
    pub relay: Option<PathBuf>,
    pub operation: Operation,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Operation {
    Open { creates: bool },
    List(Filter),
    Read(Filter),
    Browse(BrowsePlan),
    Save(SavePlan),
    Snapshot(SnapshotPlan),
    RemoveSnapshots(SnapshotPlan),
    RestoreFiles(FilesPlan),
    FillDisk(DiskPlan),
    Send(transfer::SendPlan),
    Receive(transfer::ReceivePlan),
    Tidy(TidyPlan),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub made: Option<Made>,
    pub backups: Vec<Listed>,
    pub more: bool,
    /// The ids of the snapshots that a list lacks, because they cannot be read.
    pub unreadable: Vec<String>,
    pub definition: String,
    pub version: String,
    /// A note on what the result does not cover.
    pub note: String,
    /// Set after a maintenance run that lists what stays: its failure, which may be empty, and whether that is only a lock.
    pub tidied: Option<(String, bool)>,
    /// An encoded `quorate.v1.ListBackupFilesReply`.
    #[serde(default)]
    pub files: Vec<u8>,
}

/// A finished backup or snapshot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Made {
    pub id: String,
    pub bytes: u64,
    pub added_bytes: u64,
    pub pause_ms: u64,
    pub is_smeared: bool,
    /// Always empty. An agent of 0.6.0 runs this program until it is restarted, and needs the key.
    pub left_out: String,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Step(#[from] StepError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the agent has stopped the work")]
    Cancelled,
    #[error("its files got a new writer while they were read")]
    Claimed,
    #[error("backups need an agent that runs as root")]
    NotRoot,
    #[error("restic is not installed; install the package restic, 0.17.1 or later, or the program from restic.net")]
    NoRestic,
    #[error("{} is restic {version}; install 0.17.1 or later, from Debian 13 or from restic.net", program.display())]
    OldRestic { program: PathBuf, version: String },
    #[error("there is no repository at {0}; a directory must be mounted at that path on every node")]
    NoRepository(String),
    #[error("the password does not open the repository; one that exists needs its own password")]
    WrongPassword,
    #[error("the target does not answer or refuses: {0}")]
    Unreachable(String),
    #[error("ssh cannot log in; check the address, the key and the server's host key.{0}")]
    NoLogin(String),
    #[error("another program has locked the repository, such as a backup of another cluster: {0}")]
    Locked(String),
    #[error("the target is full; see \"Repair a target\" in backups.md. restic: {0}")]
    Full(String),
    #[error("the node has no space for restic's cache or temporary files; free some there. restic: {0}")]
    NodeFull(String),
    #[error(
        "the container has changed more during the backup than its node has space to keep; free some in the directory \
         of its storage"
    )]
    Overflow,
    #[error("one of its volumes had to be released during the backup; run the backup again")]
    Recalled,
    #[error("the repository is damaged; see \"Repair a target\" in backups.md. restic: {0}")]
    Damaged(String),
    #[error("restic: {0}")]
    Restic(String),
    #[error("{program}: {said}")]
    Tool { program: &'static str, said: String },
    #[error("the package {0} is not installed")]
    ToolMissing(&'static str),
    #[error("there is no such backup; `quoratectl backup list` shows them")]
    NoBackup,
    #[error("the backup cannot be used: {0}")]
    Unfit(String),
    #[error("{0:?} is not in that backup")]
    NoFile(PathBuf),
    #[error("{0:?} {1}")]
    Path(PathBuf, &'static str),
    #[error("{0:?} in the backup is a symbolic link to {1:?}")]
    Link(PathBuf, PathBuf),
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    #[error("the files do not fit into {}; restore the container under another name, and copy from there", .0.display())]
    NoRoomOnNode(PathBuf),
    #[error(
        "sparse files have more than 1 TiB of holes, which would take hours to read; remove the largest, or leave it out \
         with `quoratectl backup set NAME --exclude`: {0}"
    )]
    TooManyHoles(String),
    #[error(
        "a path is too long to be saved; shorten it, or leave it out with `quoratectl backup set NAME --exclude`: {0}"
    )]
    PathTooLong(String),
    #[error("files there are open in {0}, whose later writes would be lost; end that, or restore with --restart")]
    FilesOpen(String),
    #[error("nothing was changed, because the present files cannot be kept")]
    NotKept(#[source] Box<BackupError>),
    #[error("the replaced files are not in a snapshot, but in {0:?} in the container")]
    Unfinished(PathBuf, #[source] Box<BackupError>),
    #[error(
        "an earlier attempt may have replaced the path, and left its old files beside it in .quorate-restore-{0}/old"
    )]
    NotResumed(u64, #[source] Box<BackupError>),
}

impl From<rustix::io::Errno> for BackupError {
    fn from(errno: rustix::io::Errno) -> BackupError {
        BackupError::Io(errno.into())
    }
}

impl BackupError {
    /// Names the cause if a write to the repository has found no room. HTTP says that with the status 507.
    fn of_write(self) -> BackupError {
        match self {
            BackupError::Restic(said) | BackupError::Unreachable(said)
                if said.contains("(507)") || said.contains("no space left on device") =>
            {
                let is_local = ["/backup/caches/", "/restic-temp-pack-", "/restic-check-cache-"]
                    .iter()
                    .any(|it| said.contains(it));
                if is_local { BackupError::NodeFull(said) } else { BackupError::Full(said) }
            }
            error => error,
        }
    }
}

type Result<T> = std::result::Result<T, BackupError>;

/// The program itself. It tells the agent at `socket` of every result and failure.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut link, plan) = Link::connect(socket)?;
    let last = match carry_out(plan, &mut link) {
        Ok(outcome) => Request::Done(Box::new(outcome)),
        Err(error) => {
            let cause = match error {
                BackupError::Cancelled | BackupError::Claimed | BackupError::Unfinished(..) => Cause::Interrupted,
                BackupError::NoBackup | BackupError::NoFile(_) => Cause::NoBackup,
                BackupError::WrongPassword => Cause::WrongPassword,
                _ => Cause::Other,
            };
            Request::Failed(Failure { cause, text: crate::chain(&error) })
        }
    };
    link.send(&last)
}

fn carry_out(BackupPlan { repository, relay, operation }: BackupPlan, link: &mut Link) -> Result<Outcome> {
    let stage = Stage::enter()?;
    let restic = repository.map(|(tools, repository)| Restic::new(&stage, tools, repository)).transpose()?;
    let restic = restic.map(|restic| restic.through(relay.as_deref()));
    let restic = || restic.as_ref().ok_or(BackupError::NoRestic);
    let made = |made| Outcome { made: Some(made), ..Outcome::default() };
    let nothing = |()| Outcome::default();
    match operation {
        Operation::Open { creates } => repository::open(restic()?, link, creates),
        Operation::List(filter) => repository::list(restic()?, link, &filter),
        Operation::Read(filter) => repository::read(restic()?, link, &filter),
        Operation::Save(plan) => save::run(&stage, restic()?, link, &plan).map(made).map_err(BackupError::of_write),
        Operation::Snapshot(plan) => snapshot::take(&stage, link, &plan).map(made),
        Operation::RemoveSnapshots(plan) => snapshot::remove_others(&plan).map(nothing),
        Operation::RestoreFiles(plan) => files::run(&stage, restic().ok(), link, &plan),
        Operation::Browse(plan) => browse::list(restic()?, link, &plan),
        Operation::FillDisk(plan) => restore::disk(&stage, restic().ok(), link, &plan).map(nothing),
        Operation::Send(plan) => transfer::send(&stage, link, &plan).map(nothing),
        Operation::Receive(plan) => transfer::receive(&stage, link, &plan).map(nothing),
        Operation::Tidy(plan) => repository::tidy(restic()?, link, &plan),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_node_is_not_called_a_full_target() {
        let cause =
            |path: &Path| BackupError::Restic(format!("write {}: no space left on device", path.display())).of_write();
        let cache = cache::folder(&Tools::folder(Path::new("/var/lib/agent")), "/mnt/backups");
        assert!(matches!(cause(&cache), BackupError::NodeFull(_)));
        assert!(matches!(cause(Path::new("/tmp/restic-temp-pack-17")), BackupError::NodeFull(_)));
        assert!(matches!(cause(Path::new("/mnt/backups/data/1a/1a2b-tmp-17")), BackupError::Full(_)));
    }
}
