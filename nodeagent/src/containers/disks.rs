//! Mounts, unmounts and copies the shared disks of running containers, always in the order: storage, claim, program.
//! Every call may block.

use std::path::PathBuf;
use std::time::Duration;

use cluster::agent::{MountOrder, Source, WantedDisk};
use cluster::{ContainerId, DiskMode, DiskOperation, Epoch};
use guard::containment::Writes;

use super::Containers;
use crate::host::error::DriverError;
use crate::host::progress::Progress;
use crate::host::starters::{GUEST, Own, label_of, leaf};
use crate::storage::block;
use crate::storage::claims::Claim;
use crate::storage::disks::program::{DiskPlan, Operation};
use crate::storage::disks::state_files::Shown;
use crate::storage::disks::{self, note_of};
use crate::work::{Key, WorkError};

/// Beginning of the program's name among the tasks of a starter. The id of the disk follows.
const PROGRAM: &str = "shared disk";
/// The program has no time limit of its own: repairs and copies take as long as they take, and the core ends a holder
/// that does not let go.
const FOR_EVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

impl Containers {
    pub fn shown_of(&self, key: Key) -> Shown {
        Shown::of(self.starters.run_dir(), &leaf(key.0, key.1))
    }

    /// Returns the file that says how `disk` is mounted.
    pub fn note_of_disk(&self, key: Key, disk: &WantedDisk) -> PathBuf {
        note_of(self.starters.run_dir(), &leaf(key.0, key.1), disk.id)
    }

    pub fn mount_disk(&self, key: Key, disk: &WantedDisk, order: &MountOrder) -> Result<(), WorkError> {
        let is_read_only = disk.mode == DiskMode::Readers;
        let source = match &disk.source {
            Source::Image { storage, bytes } => {
                self.note_writes(key, Writes::Fenced, Some(&storage.name))?;
                let claim = self.claim_on_disk(key, disk, (!is_read_only).then_some(order.number))?;
                let (source, writes) =
                    self.storages.driver(storage).take_disk(&leaf(key.0, key.1), disk.id, *bytes, claim.as_ref())?;
                self.note_writes(key, writes, None)?;
                source
            }
            Source::Device { path } => {
                self.note_writes(key, Writes::Unfenced, None)?;
                // The upper half of a key tells clusters and disks apart, so that none removes the keys of another: one
                // device has several names.
                let uuid = self.cluster.0 ^ u128::from(disk.id.0);
                let key = |number: u64| ((uuid as u64 & u64::from(u32::MAX >> 1)) << 32) + number;
                let keys = key(order.confirmed)..key(order.number);
                block::Source::Device { path: PathBuf::from(&**path), keys, uuid }
            }
        };
        let path = PathBuf::from(&*disk.part.path);
        self.run_for_disk(key, disk, Operation::Mount { source, path, is_blank: order.is_blank, is_read_only })
    }

    /// Tries for a moment. With `kills`, the processes that use the disk are killed.
    pub fn unmount_disk(&self, key: Key, disk: &WantedDisk, kills: bool) -> Result<(), WorkError> {
        self.cancel_backups(key);
        self.end_earlier_work(key, disk)?;
        self.run_for_disk(key, disk, Operation::Unmount { kills })?;
        Ok(self.storages.release_disk(&leaf(key.0, key.1), disk.id)?)
    }

    pub fn work_on_disk(&self, key: Key, disk: &WantedDisk) -> Result<(), WorkError> {
        let (Source::Image { storage, .. }, Some(job)) = (&disk.source, disk.job.clone()) else {
            return Err(WorkError::DeviceHasNoSnapshots);
        };
        self.note_writes(key, Writes::Fenced, Some(&storage.name))?;
        let claim = self.claim_on_disk(key, disk, (job.operation == DiskOperation::Restore).then_some(job.number))?;
        let user = format!("{}+job", leaf(key.0, key.1));
        let operation = self.storages.driver(storage).take_disk_for_job(&user, disk.id, job, claim.as_ref());
        let done = operation.map_err(WorkError::from).and_then(|operation| self.run_for_disk(key, disk, operation));
        done.and(self.storages.release_disk(&user, disk.id).map_err(WorkError::from))
    }

    /// Returns the claim of a writer, which has the `number` of its reservation in place of an epoch.
    fn claim_on_disk(&self, key: Key, disk: &WantedDisk, number: Option<u64>) -> Result<Option<Claim>, WorkError> {
        let claim = |number| Ok(self.claim((ContainerId(disk.id.0), Epoch(number)), self.known(key)?.1.incarnation));
        number.map(claim).transpose()
    }

    /// Ends the programs that work on the disks of a container that has ended.
    pub(super) fn end_disk_programs(&self, key: Key) -> Result<(), WorkError> {
        let has_disks = disks::notes(self.run_dir(), &leaf(key.0, key.1)).exists();
        if has_disks { self.end_programs(key, |name| name.starts_with(PROGRAM)) } else { Ok(()) }
    }

    /// Ends the program that an earlier agent ran for the disk. Errs while it lives: it may hang in a write.
    pub fn end_earlier_work(&self, key: Key, disk: &WantedDisk) -> Result<(), WorkError> {
        self.end_programs(key, |name| name == program_for(disk))
    }

    fn end_programs(&self, key: Key, is_named: impl Fn(&str) -> bool) -> Result<(), WorkError> {
        match self.starters.end_named_guests(key, is_named)? {
            true => Ok(()),
            false => Err(WorkError::DiskBusy),
        }
    }

    fn run_for_disk(&self, key: Key, disk: &WantedDisk, operation: Operation) -> Result<(), WorkError> {
        let (_, workload) = self.known(key)?;
        let task = self.starters.task_of(&workload)?.ok_or(WorkError::Ended)?;
        let mut client = self.starters.client(&workload)?;
        if !client.greeting()?.pid_namespace {
            return Err(WorkError::DisksNeedNamespace);
        }
        let note = self.note_of_disk(key, disk);
        let (log, label) = (note.with_extension("log"), label_of(&workload, GUEST, &program_for(disk)));
        let _ = std::fs::remove_file(&log);
        let own =
            Own { doing: "use a disk of", workload, agent: &self.program, verb: "disk", log: &log, label: &label };
        let progress = Progress::of_disk(self.run_dir(), &leaf(key.0, key.1), disk);
        let plan = DiskPlan { pid: task.pid, note, operation, progress: progress.clone() };
        let done = self.starters.unless_killed(&workload, &mut client, |client| own.run(client, &plan, FOR_EVER));
        progress.end();
        done.map_err(|error| match error {
            DriverError::Runtime { reason, .. } => WorkError::DiskProgram(reason),
            error => error.into(),
        })
    }
}

fn program_for(disk: &WantedDisk) -> String {
    format!("{PROGRAM} {}", disk.id.0)
}
