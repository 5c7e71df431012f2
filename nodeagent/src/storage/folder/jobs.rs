//! Copies volumes: takes and restores snapshots, clones containers, writes and reads archives. This is a program of its
//! own, whose last line of output is the result. It runs as a workload, so that the guard ends it with the lease. It may be
//! killed at any time, and leaves the volume as it was or completely replaced. The volume was claimed before the
//! program started.
//! Beside the volume `containers/7` are `7.snapshots/<epoch>`, each of them complete; `7.new`, which is being written;
//! and `7.old`, which is being removed or becomes a snapshot.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cluster::agent::{AreaJob, AreaOperation};
use cluster::{ContainerId, End, Epoch, Name};
use serde::{Deserialize, Serialize};

use super::layout::{IMAGE, KEPT_AS, Layout, image_of, refresh};
use super::{Folder, Images};
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::backup::{BackupError, has_reflinks, import, restore};
use crate::storage::block::fence::return_delegation;
use crate::storage::block::image;
use crate::storage::claims::Claim;
use crate::storage::room::{NoRoom, Reserve, Room};
use crate::storage::volume::shifted::STORED;
use crate::storage::volume::{hard_links, last_start};
use crate::storage::{LOG, OWN, StorageError, VolumeSpec};

/// The parts of the agent's folder that belong to the container: its changes to the template and the files of its container engines, or the image with these and its
/// data. A copy also keeps the notes about them, and leaves out everything else, which is made anew with every start.
const CONTENT: [&str; 4] = ["upper", "rootfs", STORED, IMAGE];
/// Files that stay with a volume when its content is replaced. They must stay the same files, because a delayed write
/// of a former owner goes to the file that it had open.
const STAYS: [&str; 2] = ["claim", LOG];
/// A symbolic link in the agent's folder, whose text is the [`fingerprint`] of the last export.
const EXPORTED: &str = "exported";
/// Maximum length of the error text taken from a program.
const SAID_MAX: usize = 500;
/// Interval of progress reports.
const TELL_EVERY: Duration = Duration::from_millis(500);
/// Interval of looks at the free space.
const LOOK: Duration = Duration::from_millis(20);
const KEEPS_BOTH: &str = "; nothing was changed. A restore keeps the present files too, so free some space on the storage or in the container";

/// Variable with the repository of a restore, as JSON. Every user of the node can read the arguments of a program.
pub const REPOSITORY: &str = "QUORATE_REPOSITORY";

/// One job on the volume of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPlan {
    storage: PathBuf,
    container: u64,
    epoch: u64,
    #[serde(rename = "deed")]
    operation: Operation,
    /// The epochs whose snapshots are kept.
    keep: Vec<u64>,
    /// Whether volumes on this storage are images.
    images: bool,
    /// The volume may be an image all the same: it is that of a system, or on NFS.
    #[serde(default, rename = "is_system")]
    may_be_image: bool,
    /// The places of the templates and of the source of a clone, where `storage` is a volume that has nothing else.
    #[serde(default)]
    templates: Option<PathBuf>,
    #[serde(default)]
    source: Option<PathBuf>,
    /// The snapshot that the replaced volume becomes.
    #[serde(default)]
    keeps_as: Option<u64>,
    #[serde(default)]
    room: Room,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Operation {
    Take,
    Fill {
        from: u64,
        snapshot: Option<u64>,
    },
    Tidy,
    Pack {
        archive: Name,
    },
    Unpack {
        archive: Name,
    },
    /// The repository comes in the variable [`REPOSITORY`].
    Retrieve(Box<restore::AreaPlan>),
    Adopt {
        cluster: String,
        from: u64,
    },
    MoveIn(import::ImportPlan),
}

/// The result or the progress of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The job is done. The number is the size of the copy in bytes, or that of the replaced volume if it is kept.
    Done(u64),
    /// These two have left the volume as it was.
    Failed(String),
    NoRoom(String),
    /// It has failed in the middle of a replacement, which the next attempt completes.
    Unfinished(String),
    /// The job goes on: bytes copied, and bytes in all.
    Copied(u64, u64),
}

#[derive(Debug, thiserror::Error)]
enum AreaError {
    #[error("{operation} {}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("copy {}: {said}", path.display())]
    Copy { path: PathBuf, said: String },
    #[error("{} changed while it was read", path.display())]
    Changed { path: PathBuf },
    #[error("{} is not a directory", path.display())]
    NoFolder { path: PathBuf },
    #[error(
        "{} was written on a storage of {from}, and this storage is of {to}; restore it on a storage of the same \
         kind, or, if it is from a system on NFS, with `--privileges system`",
        path.display()
    )]
    OtherKind { path: PathBuf, from: &'static str, to: &'static str },
    #[error("complete the replacement")]
    Unfinished(#[source] Box<AreaError>),
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Backup(#[from] BackupError),
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> AreaError {
    let path = path.to_owned();
    move |source| AreaError::Io { operation, path, source }
}

impl JobPlan {
    pub(super) fn new(
        folder: &Folder,
        area: &Path,
        claim: &Claim,
        spec: &VolumeSpec,
        job: &AreaJob,
    ) -> Result<JobPlan, StorageError> {
        let operation = match &job.operation {
            AreaOperation::Take => Operation::Take,
            AreaOperation::Fill { from, snapshot } => {
                Operation::Fill { from: from.0, snapshot: snapshot.map(|epoch| epoch.0) }
            }
            // A rescue mounts the volume as a start does, and never comes here.
            AreaOperation::Tidy | AreaOperation::Rescue => Operation::Tidy,
            AreaOperation::Pack { archive } => Operation::Pack { archive: archive.clone() },
            AreaOperation::Unpack { archive } => Operation::Unpack { archive: archive.clone() },
            &AreaOperation::Retrieve { ref backup, bytes, is_original, is_copy, .. } => {
                let (tools, templates) = spec.restore.clone().ok_or(StorageError::NoRestic)?;
                let (backup, image) = (backup.to_string(), folder.image_for_restore(area, spec)?);
                Operation::Retrieve(Box::new(restore::AreaPlan {
                    tools,
                    backup,
                    bytes,
                    is_original,
                    is_copy,
                    image,
                    templates,
                }))
            }
            AreaOperation::Adopt { from } => Operation::Adopt { cluster: claim.cluster.to_string(), from: from.0 },
            AreaOperation::MoveIn { upload, name } => Operation::MoveIn(import::ImportPlan {
                upload: upload.to_string(),
                name: name.to_string(),
                image: folder.image_for_restore(area, spec)?,
                is_system: spec.is_system,
            }),
        };
        let keep = job.keep.iter().map(|epoch| epoch.0).collect();
        let images = matches!(folder.images, Images::Always { .. });
        let storage = folder.layout.path().to_owned();
        Ok(JobPlan {
            storage,
            container: claim.container.0,
            epoch: claim.epoch.0,
            operation,
            keep,
            images,
            may_be_image: spec.is_system || folder.is_on_nfs(),
            templates: None,
            source: None,
            keeps_as: job.keeps_as.map(|epoch| epoch.0),
            room: Room::default(),
        })
    }

    pub(in crate::storage) fn inside_volume(
        mut self,
        templates: PathBuf,
        source: Option<PathBuf>,
        room: Room,
    ) -> JobPlan {
        // The log has given this volume to the new container. So its files are an orphan even if they have this cluster's
        // claim, from a part of the log that was lost.
        if let Operation::Adopt { cluster, .. } = &mut self.operation {
            cluster.clear();
        }
        JobPlan { templates: Some(templates), source, room, ..self }
    }

    pub fn carry_out(&self) -> Outcome {
        let outcome = self.work();
        if let Operation::MoveIn(plan) = &self.operation {
            template::upload::discard(self.templates.as_ref().unwrap_or(&self.storage), &plan.upload);
        }
        match outcome {
            Ok(bytes) => Outcome::Done(bytes),
            Err(error @ AreaError::Unfinished(_)) => Outcome::Unfinished(crate::chain(&error)),
            Err(error) => {
                self.clear();
                match error {
                    AreaError::NoRoom(lack) | AreaError::Backup(BackupError::NoRoom(lack)) => {
                        Outcome::NoRoom(format!("{lack}{}", if self.keeps_as.is_some() { KEEPS_BOTH } else { "" }))
                    }
                    error => Outcome::Failed(crate::chain(&error)),
                }
            }
        }
    }

    /// Removes an incomplete copy, which may have filled the storage. The next job removes what is left.
    fn clear(&self) {
        let (storage, container) = (Layout::new(&self.storage), ContainerId(self.container));
        let _ = remove(&storage.snapshot(container, Epoch(self.epoch)).with_extension("new"));
        let _ = remove(&storage.restoring(container));
        if let Operation::Pack { archive } = &self.operation {
            let _ = remove(&storage.archive(archive).with_extension("new"));
        }
        // Without the volume, the incoming copy may be the only one.
        if a_folder(&storage.area(container)).is_ok() {
            let _ = remove(&storage.incoming(container));
        }
        // The container is new, and is deleted now.
        if matches!(self.operation, Operation::MoveIn(_)) && self.templates.is_none() {
            let _ = remove(&storage.area(container));
        }
    }

    fn work(&self) -> Result<u64, AreaError> {
        let (storage, container) = (Layout::new(&self.storage), ContainerId(self.container));
        let area = storage.area(container);
        // Check this before removing anything: without the volume, the copies beside it may be all there is.
        a_folder(&area)?;
        self.tidy(&storage)?;
        let kept = self.keeps_as.map(|epoch| storage.snapshot(container, Epoch(epoch)));
        if let Some(kept) = &kept
            && kept.try_exists().map_err(failed("check", kept))?
        {
            // An earlier attempt has replaced the volume. A second replacement would keep the restored files instead.
            return settle(kept);
        }
        let (room, scratch) = (&self.room, storage.restoring(container));
        let templates = self.templates.as_ref().unwrap_or(&self.storage);
        match &self.operation {
            Operation::Tidy => Ok(0),
            Operation::Pack { archive } => pack(&area, &storage.archive(archive), self.epoch, room),
            Operation::Unpack { archive } => self.replace(&storage, |to| {
                let bytes = unpack(&storage.archive(archive), to, room)?;
                self.fits(to, &storage.archive(archive))?;
                unmark_nameless(to).map(|()| bytes)
            }),
            Operation::Retrieve(plan) => self.replace(&storage, |to| retrieve(plan, [templates, &scratch, to], room)),
            Operation::MoveIn(plan) => self.replace(&storage, |to| {
                import::area(plan, [templates, &scratch, to], &room.admit(to, 0)?, &mut progress_lines())?;
                settle(to)
            }),
            Operation::Adopt { cluster, from } => {
                Ok(super::adoption::adopt(&storage, cluster, ContainerId(*from), container).map(|()| 0)?)
            }
            Operation::Take => take(&area, &storage.snapshot(container, Epoch(self.epoch)), room),
            Operation::Fill { from, snapshot } => {
                let there = Layout::new(self.source.as_ref().unwrap_or(&self.storage));
                let source = match snapshot {
                    Some(epoch) => there.snapshot(ContainerId(*from), Epoch(*epoch)),
                    None => there.area(ContainerId(*from)),
                };
                refresh(&there.snapshots(ContainerId(*from)));
                if snapshot.is_some() && !source.try_exists().map_err(failed("check", &source))? {
                    return Err(StorageError::NothingKept.into());
                }
                self.replace(&storage, |to| {
                    let bytes = copy(&source, to, room)?;
                    if *from == self.container { keep_mark(&area, to) } else { unmark_nameless(to) }.map(|()| bytes)
                })
            }
        }
    }

    /// Replaces the volume by what `fill` creates. If this is killed after its first rename, the next claim of the volume
    /// completes it.
    fn replace(&self, storage: &Layout, fill: impl FnOnce(&Path) -> Result<u64, AreaError>) -> Result<u64, AreaError> {
        let container = ContainerId(self.container);
        let (area, incoming, outgoing) =
            (storage.area(container), storage.incoming(container), storage.outgoing(container));
        let bytes = fill(&incoming)?;
        for name in STAYS {
            let (there, here) = (area.join(OWN).join(name), incoming.join(OWN).join(name));
            missing_is_fine(fs::hard_link(&there, &here)).map_err(failed("keep", &there))?;
        }
        let note = area.join(OWN).join(KEPT_AS);
        remove(&note)?;
        if let Some(epoch) = self.keeps_as {
            make_folder(&storage.snapshots(container), 0o700)
                .map_err(failed("create", &storage.snapshots(container)))?;
            fs::write(&note, epoch.to_string()).map_err(failed("write", &note))?;
        }
        sync(&incoming)?;
        let swap = || {
            rename(&area, &outgoing)?;
            rename(&incoming, &area)?;
            storage.keep_outgoing(container).map_err(failed("keep", &outgoing))?;
            // The job is done. The next one removes what cannot be removed now.
            let _ = remove(&outgoing);
            self.keeps_as.map_or(Ok(bytes), |epoch| settle(&storage.snapshot(container, Epoch(epoch))))
        };
        let is_untouched = || incoming.exists() && area.exists();
        swap().map_err(|error| if is_untouched() { error } else { AreaError::Unfinished(Box::new(error)) })
    }

    /// Errs if an archive is of the wrong kind for this storage. A volume whose container never ran fits both.
    fn fits(&self, area: &Path, archive: &Path) -> Result<(), AreaError> {
        let (folder, image) = ("kind directory or local", "kind loop");
        let path = archive.to_owned();
        if !self.images && !self.may_be_image && image_of(area).exists() {
            return Err(AreaError::OtherKind { path, from: image, to: folder });
        }
        let own = area.join(OWN);
        let entries = fs::read_dir(area).map_err(failed("list", area))?.flatten().filter(|entry| entry.path() != own);
        let holds = entries.count() > 0 || CONTENT.iter().any(|name| *name != IMAGE && own.join(name).exists());
        if self.images && holds { Err(AreaError::OtherKind { path, from: folder, to: image }) } else { Ok(()) }
    }

    /// Removes what earlier jobs left, and the snapshots that are not kept.
    fn tidy(&self, storage: &Layout) -> Result<(), AreaError> {
        let container = ContainerId(self.container);
        remove(&storage.incoming(container))?;
        storage.keep_outgoing(container).map_err(failed("keep", &storage.outgoing(container)))?;
        remove(&storage.outgoing(container))?;
        remove(&storage.restoring(container))?;
        let snapshots = storage.snapshots(container);
        let entries = match fs::read_dir(&snapshots) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(failed("list", &snapshots)(error)),
        };
        for entry in entries {
            let entry = entry.map_err(failed("list", &snapshots))?;
            let epoch = entry.file_name().to_str().and_then(|name| name.parse::<u64>().ok());
            if !epoch.is_some_and(|epoch| self.keep.contains(&epoch)) {
                remove(&entry.path())?;
            }
        }
        Ok(())
    }
}

/// Copies `area` to `snapshot`.
fn take(area: &Path, snapshot: &Path, room: &Room) -> Result<u64, AreaError> {
    let snapshots = snapshot.parent().expect("it is beneath the storage");
    make_folder(snapshots, 0o700).map_err(failed("create", snapshots))?;
    let fresh = snapshot.with_extension("new");
    let bytes = copy(area, &fresh, room)?;
    rename(&fresh, snapshot)?;
    Ok(bytes)
}

/// Copies a volume and returns the size of the copy when it is on disk. Keeps holes, owners, modes, times, attributes,
/// hard links and devices, and shares blocks if the file system can.
fn copy(from: &Path, to: &Path, room: &Room) -> Result<u64, AreaError> {
    from.parent().into_iter().chain([&*from.join(OWN)]).for_each(refresh);
    a_folder(from)?;
    remove(to)?;
    let mut command = Command::new("cp");
    // NFS before 4.2 does not say where the holes are, so a copy would take the whole size of an image.
    command.args(["-a", "--reflink=auto", "--sparse=always", "--no-target-directory", "--"]).args([from, to]);
    at_rest(from, |bytes| {
        let reserve = match room.admit(to, bytes) {
            Err(_) if same_device(from, to) && has_reflinks(to) => room.admit(to, 0),
            admitted => admitted,
        }?;
        carry(command, from, bytes, &reserve)
    })?;
    settle(to)
}

/// Whether the copy `to`, which does not exist yet, gets the file system of `from`.
fn same_device(from: &Path, to: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    device(from) == to.parent().and_then(device)
}

/// Writes an archive of `area` and returns its size. An archive of the same name stays as `NAME.tar.zst.old`, because it
/// may be all that is left of another container.
fn pack(area: &Path, archive: &Path, epoch: u64, room: &Room) -> Result<u64, AreaError> {
    let archives = archive.parent().expect("it is beneath the storage");
    make_folder(archives, 0o700).map_err(failed("create", archives))?;
    let (fresh, old) = (archive.with_extension("new"), archive.with_extension("zst.old"));
    // An archive of this epoch or the last has the same files. It may be from an attempt whose node was lost, and must
    // not push out the one that it has replaced.
    let note = area.join(OWN).join(EXPORTED);
    let is_own = |epoch| note.read_link().is_ok_and(|noted| fingerprint(archive, epoch).is_ok_and(|it| it == noted));
    let is_repeated = is_own(epoch) || is_own(epoch.saturating_sub(1));
    let replaces = archive.try_exists().map_err(failed("check", archive))? && !is_repeated;
    let leave_note = |archive: &Path| {
        remove(&note)?;
        fingerprint(archive, epoch).and_then(|text| symlink(text, &note)).map_err(failed("write", &note))?;
        File::open(area.join(OWN)).and_then(|folder| folder.sync_all()).map_err(failed("sync", &note))
    };
    if is_repeated {
        leave_note(archive)?;
    }
    let write = || {
        let mut command = tar("--create", &fresh, area);
        command.args(["--sparse", "--anchored"]);
        command.args(STAYS.map(|name| format!("--exclude=./{OWN}/{name}"))).arg(".");
        at_rest(area, |bytes| carry(command, area, bytes, &room.admit(archives, 0)?))
    };
    match write() {
        // A nightly export must go on where the storage has space for two archives but not for three.
        Err(AreaError::NoRoom(_)) if replaces && old.exists() => {
            remove(&fresh)?;
            remove(&old)?;
            write()?;
        }
        written => written?,
    }
    sync(&fresh)?;
    if replaces {
        missing_is_fine(fs::remove_file(&old)).map_err(failed("remove", &old))?;
        fs::hard_link(archive, &old).map_err(failed("keep", archive))?;
    }
    leave_note(&fresh)?;
    rename(&fresh, archive)?;
    Ok(archive.metadata().map_err(failed("check", archive))?.len())
}

/// Returns a text that stands for this very file, as written in `epoch`.
fn fingerprint(archive: &Path, epoch: u64) -> io::Result<PathBuf> {
    let found = archive.metadata()?;
    Ok(format!("{epoch}-{}-{}.{}", found.ino(), found.mtime(), found.mtime_nsec()).into())
}

/// Calls `read` with the size of the volume while nobody writes to it. The container has ended, but the kernel of its
/// last node may still write, and a copy of an image must not be half old and half new.
fn at_rest(from: &Path, read: impl FnOnce(u64) -> Result<(), AreaError>) -> Result<(), AreaError> {
    let look = || {
        image::at_rest(&image_of(from))
            .map_err(|error| failed("wait for the end of writes to", from)(io::Error::other(error)))
    };
    let before = look()?;
    let copied = read(size(from, &mut BTreeSet::new()).map_err(failed("measure", from))?);
    before.iter().for_each(|_| return_delegation(&image_of(from)));
    copied?;
    if look()? == before { Ok(()) } else { Err(AreaError::Changed { path: from.to_owned() }) }
}

/// Unpacks an archive to `to` and returns the size of the copy.
fn unpack(archive: &Path, to: &Path, room: &Room) -> Result<u64, AreaError> {
    let bytes = archive.metadata().map_err(failed("check", archive))?.len();
    remove(to)?;
    make_folder(to, 0o700).map_err(failed("create", to))?;
    let mut command = tar("--extract", archive, to);
    command.args(["--same-owner", "--preserve-permissions"]);
    carry(command, archive, bytes, &room.admit(to, bytes)?)?;
    settle(to)
}

/// Restores a backup to the last of `places`, and returns the size of the copy.
fn retrieve(plan: &restore::AreaPlan, places @ [_, scratch, to]: [&Path; 3], room: &Room) -> Result<u64, AreaError> {
    let repository = std::env::var(REPOSITORY).ok().and_then(|json| serde_json::from_str(&json).ok());
    let mut lines = progress_lines();
    let mut tell = |bytes, total| {
        lines(bytes, total);
        Ok(())
    };
    restore::area(plan, repository.unwrap_or_default(), places, room, &mut tell)?;
    remove(scratch)?;
    let (bytes, notes) = (settle(to)?, to.join(OWN).join(last_start::FOLDER));
    let noted = match (plan.is_original, plan.is_copy) {
        (true, _) => last_start::note_restored(&notes),
        (false, true) => last_start::note_copied(&notes),
        (false, false) => last_start::note_copy(&notes),
    };
    noted.map(|()| bytes).map_err(failed("change the note in", &notes))
}

/// Returns a function that prints the bytes done and in all, now and then.
fn progress_lines() -> impl FnMut(u64, u64) {
    let mut told = Instant::now();
    move |bytes, total| {
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            println!("{}", Outcome::Copied(bytes, total).line());
        }
    }
}

/// Returns a `tar` command that keeps all attributes, and owners by number.
fn tar(does: &str, archive: &Path, folder: &Path) -> Command {
    let mut command = Command::new("tar");
    command.args([does, "--zstd", "--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*"]);
    command.arg("--file").arg(archive).arg("--directory").arg(folder);
    command
}

/// Removes from a copy what does not belong to the container, writes it to disk, and returns its size.
fn settle(to: &Path) -> Result<u64, AreaError> {
    let own = to.join(OWN);
    // The container can write here. A link in place of this folder would lead the removals elsewhere.
    if own.symlink_metadata().is_ok_and(|found| !found.is_dir()) {
        remove(&own)?;
    }
    make_folder(&own, 0o700).map_err(failed("create", &own))?;
    for entry in fs::read_dir(&own).map_err(failed("list", &own))? {
        let entry = entry.map_err(failed("list", &own))?;
        let is = |name: &str, kind: fn(&fs::FileType) -> bool| {
            entry.file_name() == name && entry.file_type().is_ok_and(|it| kind(&it))
        };
        if is(last_start::FOLDER, fs::FileType::is_dir) {
            keep_only_notes(&entry.path())?;
        } else if ![hard_links::NOTE, super::presence::PLACEHOLDER].iter().any(|name| is(name, fs::FileType::is_file))
            && !CONTENT.iter().any(|name| entry.file_name() == *name)
        {
            remove(&entry.path())?;
        }
    }
    sync(to)?;
    if image_of(to).exists() {
        return_delegation(&image_of(to));
    }
    let mut seen = BTreeSet::new();
    size(to, &mut seen).map_err(failed("measure", to))
}

/// Removes all but [`last_start::FILES`]. The agent writes to these, so they must be no links.
fn keep_only_notes(folder: &Path) -> Result<(), AreaError> {
    for entry in fs::read_dir(folder).map_err(failed("list", folder))? {
        let entry = entry.map_err(failed("list", folder))?;
        if !last_start::FILES.iter().any(|name| entry.file_name() == *name)
            || !entry.file_type().is_ok_and(|it| it.is_file())
        {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Marks a restored snapshot of a system as started. Earlier versions left the mark out of snapshots.
fn keep_mark(area: &Path, restored: &Path) -> Result<(), AreaError> {
    let (own, mark) = (restored.join(OWN), Path::new(last_start::FOLDER).join(last_start::MARK));
    let notes = own.join(last_start::FOLDER);
    if notes.exists() || !area.join(OWN).join(&mark).exists() || !CONTENT.iter().any(|name| own.join(name).exists()) {
        return Ok(());
    }
    make_folder(&notes, 0o755).and_then(|()| fs::write(own.join(mark), "")).map_err(failed("mark", restored))?;
    sync(restored)
}

/// Removes the notes from a copy if they do not say whose it is. Its next start then counts as the first.
fn unmark_nameless(copy: &Path) -> Result<(), AreaError> {
    let notes = copy.join(OWN).join(last_start::FOLDER);
    if !notes.exists() || notes.join(last_start::NOTE).exists() {
        return last_start::note_copy(&notes).map_err(|source| AreaError::Io {
            operation: "change the note in",
            path: notes,
            source,
        });
    }
    remove(&notes)?;
    sync(copy)
}

/// Runs a program that copies `from`, and prints its progress. `bytes` is the expected size. Ends it at the reserve.
fn carry(mut command: Command, from: &Path, bytes: u64, reserve: &Reserve) -> Result<(), AreaError> {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut copying = command.spawn().map_err(failed("run cp or tar for", from))?;
    let counted = PathBuf::from(format!("/proc/{}/io", copying.id()));
    let mut errors = copying.stderr.take().expect("it is piped");
    let said = std::thread::spawn(move || {
        let mut said = Vec::new();
        let _ = errors.read_to_end(&mut said);
        said
    });
    let mut tell = progress_lines();
    let ended = loop {
        if let Some(ended) = copying.try_wait().transpose() {
            break ended;
        }
        if let Err(lack) = reserve.check() {
            let _ = (copying.kill(), copying.wait());
            return Err(lack.into());
        }
        tell(written(&counted).unwrap_or_default().min(bytes), bytes);
        std::thread::sleep(LOOK);
    };
    let ended = ended.map_err(failed("wait for the copy of", from))?;
    if ended.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&said.join().unwrap_or_default()).into_owned();
    let said = said.trim().get(..SAID_MAX).unwrap_or(said.trim());
    let said = if said.is_empty() { ended.to_string() } else { said.to_owned() };
    Err(AreaError::Copy { path: from.to_owned(), said })
}

/// Returns how many bytes a process has written, as the kernel counts them.
fn written(counted: &Path) -> Option<u64> {
    let text = fs::read_to_string(counted).ok()?;
    text.lines().find_map(|line| line.strip_prefix("wchar: "))?.parse().ok()
}

/// Returns the disk space that files use. Hard links count once.
fn size(path: &Path, seen: &mut BTreeSet<u64>) -> io::Result<u64> {
    let found = path.symlink_metadata()?;
    if found.nlink() > 1 && !found.is_dir() && !seen.insert(found.ino()) {
        return Ok(0);
    }
    let mut bytes = found.blocks() * 512;
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            bytes += match size(&entry?.path(), seen) {
                // Its path is too long from here, and must not cost the whole copy.
                Err(error) if error.kind() == io::ErrorKind::InvalidFilename => 0,
                measured => measured?,
            };
        }
    }
    Ok(bytes)
}

fn a_folder(path: &Path) -> Result<(), AreaError> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(_) => Err(AreaError::NoFolder { path: path.to_owned() }),
        Err(error) => Err(failed("check", path)(error)),
    }
}

/// Removes a file or folder. It is no error if nothing is there.
fn remove(path: &Path) -> Result<(), AreaError> {
    let removed = match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(failed("remove", path))
}

/// Renames and waits until that is on disk.
fn rename(from: &Path, to: &Path) -> Result<(), AreaError> {
    fs::rename(from, to).map_err(failed("put in place", to))?;
    let folder = to.parent().expect("it is beneath the storage");
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed("sync", folder))
}

/// Writes the file system that has `path` to disk.
fn sync(path: &Path) -> Result<(), AreaError> {
    let synced = File::open(path).and_then(|folder| Ok(rustix::fs::syncfs(&folder)?));
    synced.map_err(failed("sync", path))
}

impl Outcome {
    /// Returns the line that the program prints.
    pub fn line(&self) -> String {
        serde_json::to_string(self).expect("it is numbers and text")
    }

    /// Reads the last line that the program working in `fixture` has printed.
    fn of(fixture: &Path) -> Option<Outcome> {
        let said = fs::read_to_string(fixture.join(OWN).join(LOG)).ok()?;
        serde_json::from_str(said.lines().last()?).ok()
    }
}

/// Returns the result of the job that worked in `fixture`, or `None` if it was killed before it had one.
pub fn outcome(fixture: &Path) -> Option<End> {
    match Outcome::of(fixture)? {
        Outcome::Done(bytes) => Some(End::Done { bytes }),
        Outcome::Failed(reason) => Some(End::Failed { reason: reason.into() }),
        Outcome::NoRoom(reason) => Some(End::Refused { reason: reason.into() }),
        Outcome::Unfinished(reason) => {
            tracing::warn!(reason, "a restore is repeated");
            Some(End::Exited(cluster::Exit::Unknown))
        }
        Outcome::Copied(..) => None,
    }
}

/// Returns how many bytes the job has copied, and how many there are.
pub fn progress(fixture: &Path) -> Option<(u64, u64)> {
    match Outcome::of(fixture)? {
        Outcome::Copied(copied, bytes) => Some((copied, bytes)),
        Outcome::Done(_) | Outcome::Failed(_) | Outcome::NoRoom(_) | Outcome::Unfinished(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::storage::contract::has_zstd;

    const WEB: ContainerId = ContainerId(7);

    struct Fixture {
        share: tempfile::TempDir,
        storage: Layout,
        images: bool,
        keeps_as: Option<u64>,
        room: Room,
    }

    impl Fixture {
        /// The volume holds one file of each kind that copies easily lose.
        fn new() -> Fixture {
            let share = tempfile::tempdir().expect("temporary folder");
            let storage = Layout::new(share.path());
            let area = storage.prepare(WEB).expect("prepare");
            fs::write(area.join(OWN).join("claim"), "claimed").expect("write");
            fs::write(area.join(OWN).join(LOG), "said").expect("write");
            fs::create_dir_all(area.join(OWN).join("upper/etc")).expect("folder");
            fs::write(area.join(OWN).join("upper/etc/changed"), "1").expect("write");
            fs::write(area.join("data"), "first").expect("write");
            fs::hard_link(area.join("data"), area.join("again")).expect("link");
            symlink("/nowhere", area.join("link")).expect("link");
            fs::set_permissions(area.join("data"), fs::Permissions::from_mode(0o640)).expect("mode");
            File::create(area.join("hole")).and_then(|file| file.set_len(1 << 30)).expect("a hole");
            Fixture { share, storage, images: false, keeps_as: None, room: Room::default() }
        }

        fn does(&self, epoch: u64, operation: Operation, keep: &[u64]) -> Outcome {
            let storage = self.share.path().to_owned();
            JobPlan {
                storage,
                templates: None,
                source: None,
                container: WEB.0,
                epoch,
                operation,
                keep: keep.to_vec(),
                images: self.images,
                may_be_image: false,
                keeps_as: self.keeps_as,
                room: self.room.clone(),
            }
            .carry_out()
        }

        fn done(&self, epoch: u64, operation: Operation, keep: &[u64]) -> u64 {
            match self.does(epoch, operation, keep) {
                Outcome::Done(bytes) => bytes,
                other => panic!("{other:?}"),
            }
        }

        fn restore(&self, epoch: u64, snapshot: u64) {
            self.done(epoch, Operation::Fill { from: WEB.0, snapshot: Some(snapshot) }, &[snapshot]);
        }

        fn read(&self, name: &str) -> String {
            fs::read_to_string(self.storage.area(WEB).join(name)).expect("read")
        }

        fn beside(&self) -> Vec<String> {
            let entries = fs::read_dir(self.share.path().join("containers")).expect("folder");
            let mut names: Vec<_> =
                entries.map(|entry| entry.expect("entry").file_name().into_string().expect("text")).collect();
            names.sort();
            names
        }
    }

    #[test]
    fn restored_area_is_what_it_was_and_its_claim_and_log_go_on() {
        let fixture = Fixture::new();
        let area = fixture.storage.area(WEB);
        let claim = area.join(OWN).join("claim");
        let inode = fs::metadata(&claim).expect("there").ino();
        let bytes = fixture.done(2, Operation::Take, &[]);
        assert!(bytes > 0 && bytes < 1 << 20, "a hole takes nothing: {bytes}");
        assert!(!fixture.storage.snapshot(WEB, Epoch(2)).join(OWN).join("claim").exists());

        fs::write(area.join("data"), "second").expect("write");
        fs::write(area.join("more"), "").expect("write");
        fs::write(area.join(OWN).join(LOG), "said more").expect("write");
        fixture.restore(3, 2);
        assert_eq!((fixture.read("data"), fixture.read(".quorate/upper/etc/changed")), ("first".into(), "1".into()));
        assert_eq!(fixture.read(".quorate/output.log"), "said more");
        assert!(!area.join("more").exists());
        assert_eq!(fs::metadata(&claim).expect("there").ino(), inode, "a late write of a claim reaches this one");
        let data = fs::metadata(area.join("data")).expect("there");
        assert_eq!((data.mode() & 0o777, data.nlink()), (0o640, 2));
        assert_eq!(fs::read_link(area.join("link")).expect("a link"), Path::new("/nowhere"));
        assert_eq!(fixture.beside(), ["7", "7.snapshots"]);
    }

    #[test]
    fn notes_of_earlier_starts_come_back_with_the_files() {
        if !has_zstd() {
            return;
        }
        let fixture = Fixture::new();
        let notes = fixture.storage.area(WEB).join(OWN).join(last_start::FOLDER);
        let present = || last_start::FILES.map(|name| notes.join(name).symlink_metadata().is_ok());
        let through_archive = |epoch| {
            let archive = || Name::new("web-1").expect("a good name");
            fixture.done(epoch, Operation::Pack { archive: archive() }, &[]);
            fixture.done(epoch + 1, Operation::Unpack { archive: archive() }, &[]);
        };
        // A snapshot of an earlier version has no notes, and its archive has only the mark.
        fixture.done(2, Operation::Take, &[]);
        fs::create_dir(&notes).and_then(|()| fs::write(notes.join(last_start::MARK), "")).expect("write");
        fixture.restore(3, 2);
        assert_eq!(present(), [true, false, false, false, false]);
        through_archive(4);
        assert_eq!(present(), [false; 5]);

        fs::create_dir(&notes).expect("folder");
        last_start::FILES[..4].iter().for_each(|name| fs::write(notes.join(name), "saved").expect("write"));
        symlink("/nowhere", notes.join("hostname")).expect("link");
        fixture.done(6, Operation::Take, &[]);
        fs::write(notes.join("hosts"), "later").expect("write");
        fixture.restore(7, 6);
        through_archive(8);
        assert_eq!((present(), fixture.read(".quorate/etc/hosts")), ([true, true, true, true, false], "saved".into()));
    }

    #[test]
    fn killed_job_leaves_the_area_unchanged_or_replaced() {
        let fixture = Fixture::new();
        fixture.done(2, Operation::Take, &[]);
        let area = fixture.storage.area(WEB);
        fs::write(area.join("data"), "second").expect("write");
        // Killed while it copied.
        fs::create_dir(fixture.storage.incoming(WEB)).expect("half a copy");
        fixture.storage.prepare(WEB).expect("prepare");
        assert_eq!(fixture.read("data"), "second");
        // Killed between the two renames.
        fixture.restore(3, 2);
        fs::write(area.join("data"), "third").expect("write");
        fs::rename(&area, fixture.storage.outgoing(WEB)).expect("rename");
        copy(&fixture.storage.snapshot(WEB, Epoch(2)), &fixture.storage.incoming(WEB), &fixture.room).expect("copy");
        assert!(
            matches!(fixture.does(4, Operation::Tidy, &[]), Outcome::Failed(_)),
            "nothing is removed while it is missing"
        );
        fixture.storage.prepare(WEB).expect("prepare");
        assert_eq!(fixture.read("data"), "first");
        // The next job removes the leftovers, whatever it does.
        fixture.done(5, Operation::Tidy, &[2]);
        assert_eq!(fixture.beside(), ["7", "7.snapshots"]);
    }

    #[test]
    fn replaced_volume_is_kept_once_however_often_the_job_runs() {
        let mut fixture = Fixture::new();
        let (area, kept) = (fixture.storage.area(WEB), fixture.storage.snapshot(WEB, Epoch(3)));
        let restore = || Operation::Fill { from: WEB.0, snapshot: Some(2) };
        fixture.done(2, Operation::Take, &[]);
        fs::write(area.join("data"), "second").expect("write");
        fixture.keeps_as = Some(3);
        let bytes = fixture.done(3, restore(), &[2, 3]);
        // Its result is lost, and so is that of an attempt that is killed before its last rename.
        assert_eq!(fixture.done(4, restore(), &[2, 3]), bytes);
        fs::write(kept.join(OWN).join(KEPT_AS), "3").expect("write");
        fs::rename(&kept, fixture.storage.outgoing(WEB)).expect("rename");
        assert_eq!(fixture.done(5, restore(), &[2, 3]), bytes);
        assert_eq!(fixture.read("data"), "first");
        assert!(!kept.join(OWN).join("claim").exists());

        fixture.keeps_as = Some(6);
        fixture.done(6, Operation::Fill { from: WEB.0, snapshot: Some(3) }, &[2, 3, 6]);
        assert_eq!(fixture.read("data"), "second");
        assert_eq!(fixture.beside(), ["7", "7.snapshots"]);
    }

    #[test]
    fn copy_that_would_take_the_reserve_changes_nothing() {
        let mut fixture = Fixture::new();
        fs::write(fixture.storage.area(WEB).join("large"), vec![1; 1 << 20]).expect("write");
        if has_reflinks(&fixture.share.path().join("probe")) {
            return;
        }
        fixture.done(2, Operation::Take, &[]);
        fs::write(fixture.storage.area(WEB).join("data"), "second").expect("write");
        fixture.room.beneath = Some(crate::storage::room::Space { free: 2 << 20, total: 1 << 30 });
        assert!(matches!(fixture.does(3, Operation::Take, &[2]), Outcome::NoRoom(_)));
        fixture.keeps_as = Some(4);
        let restored = fixture.does(4, Operation::Fill { from: WEB.0, snapshot: Some(2) }, &[2, 4]);
        assert!(matches!(&restored, Outcome::NoRoom(text) if text.contains("nothing was changed")), "{restored:?}");
        assert_eq!(fixture.read("data"), "second");
        assert_eq!(fs::read_dir(fixture.storage.snapshots(WEB)).expect("folder").count(), 1);
    }

    #[test]
    fn archive_holds_all_that_an_area_held() {
        if !has_zstd() {
            return;
        }
        let fixture = Fixture::new();
        let archive = || Name::new("web-1").expect("a good name");
        let bytes = fixture.done(2, Operation::Pack { archive: archive() }, &[]);
        assert!(bytes > 0 && bytes < 1 << 20, "a hole takes nothing: {bytes}");
        let area = fixture.storage.area(WEB);
        fs::write(area.join("data"), "second").expect("write");
        fs::write(area.join(OWN).join(LOG), "said more").expect("write");
        fixture.done(3, Operation::Unpack { archive: archive() }, &[]);
        assert_eq!((fixture.read("data"), fixture.read(".quorate/upper/etc/changed")), ("first".into(), "1".into()));
        assert_eq!(fixture.read(".quorate/output.log"), "said more");
        let data = fs::metadata(area.join("data")).expect("there");
        assert_eq!((data.mode() & 0o777, data.nlink()), (0o640, 2));
        let other = fixture.does(4, Operation::Unpack { archive: Name::new("other").expect("a good name") }, &[]);
        assert!(matches!(&other, Outcome::Failed(reason) if reason.contains("other.tar.zst")), "{other:?}");
        assert_eq!(fixture.read("data"), "first");
    }

    #[test]
    fn replaced_archive_outlasts_repeated_and_failed_exports() {
        if !has_zstd() {
            return;
        }
        let (fixture, name) = (Fixture::new(), Name::new("monday").expect("a good name"));
        let (archive, export) = (fixture.storage.archive(&name), || Operation::Pack { archive: name.clone() });
        let kept = || fs::read(archive.with_extension("zst.old")).expect("it is kept");
        fs::create_dir_all(archive.with_file_name("")).expect("a folder");
        fs::write(&archive, "of another container").expect("write");
        // A restarted agent repeats a job in its epoch, and another node in the next.
        for epoch in [2, 2, 3, 4] {
            fixture.done(epoch, export(), &[]);
            assert_eq!(kept(), b"of another container", "epoch {epoch}");
        }

        symlink("/nowhere/file", archive.with_extension("new")).expect("a link");
        assert!(matches!(fixture.does(6, export(), &[]), Outcome::Failed(_)));
        assert_eq!(kept(), b"of another container");
        let last = fs::read(&archive).expect("it is there");
        fixture.done(7, export(), &[]);
        assert_eq!(kept(), last);
    }

    #[test]
    fn archive_of_another_kind_of_area_is_refused_and_changes_nothing() {
        if !has_zstd() {
            return;
        }
        let mut fixture = Fixture::new();
        let archive = || Name::new("web-1").expect("a good name");
        let refused =
            |fixture: &Fixture, epoch| match fixture.does(epoch, Operation::Unpack { archive: archive() }, &[]) {
                Outcome::Failed(reason) => {
                    assert!(reason.contains("web-1.tar.zst was written on a storage of"), "{reason}")
                }
                other => panic!("{other:?}"),
            };
        fixture.done(2, Operation::Pack { archive: archive() }, &[]);
        fixture.images = true;
        refused(&fixture, 3);
        assert_eq!(fixture.read("data"), "first");
        let area = fixture.storage.area(WEB);
        fs::remove_dir_all(&area).expect("remove");
        fs::create_dir_all(area.join(OWN)).expect("folder");
        // The superblock of an ext4 file system that was unmounted cleanly.
        let mut image = vec![0; 2048];
        image[1080..1082].copy_from_slice(&[0x53, 0xEF]);
        fs::write(image_of(&area), &image).expect("write");
        fixture.done(4, Operation::Pack { archive: archive() }, &[]);
        fixture.done(5, Operation::Unpack { archive: archive() }, &[]);
        assert_eq!(fs::read(image_of(&area)).expect("read"), image);
        fixture.images = false;
        refused(&fixture, 6);
    }

    #[test]
    fn snapshots_that_nobody_keeps_are_removed_with_any_job() {
        let fixture = Fixture::new();
        fixture.done(2, Operation::Take, &[]);
        fixture.done(3, Operation::Take, &[2]);
        fs::create_dir(fixture.storage.snapshots(WEB).join("4.new")).expect("half a copy");
        fixture.done(5, Operation::Tidy, &[3]);
        let left =
            fs::read_dir(fixture.storage.snapshots(WEB)).expect("folder").map(|it| it.expect("entry").file_name());
        assert_eq!(left.collect::<Vec<_>>(), ["3"]);
    }

    #[test]
    fn link_in_place_of_our_folder_leads_nowhere() {
        let fixture = Fixture::new();
        let elsewhere = tempfile::tempdir().expect("temporary folder");
        fs::write(elsewhere.path().join("file"), "x").expect("write");
        let area = fixture.storage.area(WEB);
        fs::remove_dir_all(area.join(OWN)).expect("remove");
        symlink(elsewhere.path(), area.join(OWN)).expect("link");
        fixture.done(2, Operation::Take, &[]);
        assert!(elsewhere.path().join("file").exists());
        assert!(fixture.storage.snapshot(WEB, Epoch(2)).join(OWN).is_dir());
    }

    #[test]
    fn failed_copy_is_reported_and_changes_nothing() {
        if !has_zstd() {
            return;
        }
        let fixture = Fixture::new();
        let archive = || Name::new("web-1").expect("a good name");
        let gone = fixture.does(2, Operation::Fill { from: 8, snapshot: None }, &[]);
        assert!(matches!(&gone, Outcome::Failed(reason) if reason.contains("containers/8")), "{gone:?}");
        assert_eq!(fixture.read("data"), "first");
        // An archive that breaks off leaves nothing behind.
        fixture.done(3, Operation::Pack { archive: archive() }, &[]);
        let path = fixture.storage.archive(&archive());
        let whole = fs::read(&path).expect("an archive");
        fs::write(&path, &whole[..whole.len() / 2]).expect("write");
        let broken = fixture.does(4, Operation::Unpack { archive: archive() }, &[]);
        assert!(matches!(broken, Outcome::Failed(_)), "{broken:?}");
        assert!(!fixture.storage.incoming(WEB).exists() && fixture.read("data") == "first");
    }

    #[test]
    fn outcome_is_the_last_line_of_output() {
        let fixture = tempfile::tempdir().expect("temporary folder");
        assert_eq!(outcome(fixture.path()), None);
        fs::create_dir(fixture.path().join(OWN)).expect("folder");
        let says = |text: &str| {
            fs::write(fixture.path().join(OWN).join(LOG), text).expect("write");
            outcome(fixture.path())
        };
        let line = |outcome: Outcome| outcome.line();
        assert_eq!(says("warning\n"), None);
        assert_eq!(says(&format!("{}\n", line(Outcome::Copied(1, 5)))), None);
        assert_eq!(progress(fixture.path()), Some((1, 5)));
        assert_eq!(says(&format!("warning\n{}\n", line(Outcome::Done(5)))), Some(End::Done { bytes: 5 }));
        let failed = says(&line(Outcome::Failed("full".into())));
        assert_eq!(failed, Some(End::Failed { reason: "full".into() }));
    }
}
