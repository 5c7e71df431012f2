//! Decides whether a restore may replace files, and keeps the record of the snapshot that holds them afterwards.
//! Rule: a record is dropped only if no attempt of its restore can have replaced anything.

use std::path::Path;
use std::sync::Arc;

use super::{Rejected, Step, valid, wrong_state};
use crate::level::WAYS_BACK;
use crate::model::backup::{Run, Work};
use crate::model::container::Container;
use crate::model::disk::{Disk, DiskSnapshot, DiskUse};
use crate::model::ids::{Epoch, Name};
use crate::model::job::{SNAPSHOTS_MAX, Snapshot};
use crate::model::names::Names as _;
use crate::model::reason::Reason;
use crate::model::replaced::Replaced;
use crate::model::time::WallTime;

/// Errs if the container is protected. `files` names what would be overwritten.
fn check_protection(container: &Container, files: &str) -> Result<(), Rejected> {
    if !container.spec.is_protected {
        return Ok(());
    }
    Err(wrong_state(format!(
        "{0} is protected, and this would overwrite {files}; restore into a copy, or end the protection with \
         `quoratectl container set {0} --protected=false`",
        container.spec.name
    )))
}

fn check_count(owner: &str, replaced: usize) -> Result<(), Rejected> {
    if replaced < SNAPSHOTS_MAX {
        return Ok(());
    }
    Err(wrong_state(format!("{owner} has {SNAPSHOTS_MAX} snapshots with replaced files; remove one first")))
}

impl Container {
    /// Records that files are about to be kept as snapshot `epoch`. `number` goes into its name.
    fn await_replaced(&mut self, epoch: Epoch, number: u64, replaced: Replaced, now: WallTime) {
        let name = Replaced::name(number, |name| self.snapshot(name).is_some());
        let templates = self.spec.templates().filter(|_| replaced.path.is_empty()).cloned().collect();
        let replaced = Some(replaced);
        let snapshot = Snapshot { name, epoch, taken: now, templates, bytes: 0, is_smeared: false, replaced };
        self.snapshots = self.snapshots.iter().cloned().chain([snapshot]).collect();
    }

    pub(super) fn confirm_replaced(&mut self, epoch: Epoch, bytes: u64, now: WallTime) {
        let mut snapshots = self.snapshots.to_vec();
        let mut kept: Vec<_> = snapshots.iter_mut().filter(|it| it.replaced.is_some()).collect();
        let Some(place) = kept.iter().position(|it| it.epoch == epoch) else { return };
        kept[place].bytes = bytes;
        Replaced::confirm(kept.into_iter().filter_map(|it| it.replaced.as_mut()).collect(), place, now);
        self.snapshots = snapshots.into();
    }

    fn drop_snapshot(&mut self, epoch: Epoch) {
        self.snapshots = self.snapshots.iter().filter(|it| it.epoch != epoch).cloned().collect();
    }

    /// Drops the snapshot of its job if `harmless` attempts are all that the job has had. The snapshot has the epoch of
    /// the first one.
    pub(super) fn drop_snapshot_of_job(&mut self, harmless: u64) {
        if let Some(first) = self.snapshot_of_job().map(|it| it.epoch)
            && self.epoch.0 < first.0 + harmless
        {
            self.drop_snapshot(first);
        }
    }
}

impl Step<'_> {
    /// Errs unless files of the container may be replaced.
    pub(super) fn may_replace(&self, container: &Container) -> Result<(), Rejected> {
        if !self.state.has_level(WAYS_BACK) {
            return Ok(());
        }
        if container.epoch > Epoch(0) {
            check_protection(container, "its files")?;
        }
        check_count(container.spec.name.as_str(), container.snapshots.iter().filter(|it| it.replaced.is_some()).count())
    }

    /// Errs unless `path` may be replaced. On a shared disk it belongs to the other members too.
    pub(super) fn may_replace_path(&self, container: &Container, path: &str) -> Result<(), Rejected> {
        self.may_replace(container)?;
        let holds_it = |it: &&DiskUse| self.state.has_level(WAYS_BACK) && Path::new(path).starts_with(&*it.path);
        container.spec.disks.iter().filter(holds_it).try_for_each(|it| self.check_members(&it.disk))
    }

    /// Errs if a member of the disk is protected.
    fn check_members(&self, disk: &Name) -> Result<(), Rejected> {
        self.state.disk_members(disk).try_for_each(|it| check_protection(it, &format!("its disk {disk}")))
    }

    /// Gives a job that replaces the volume its snapshot. A container that never had an epoch has no files to keep.
    pub(super) fn keep_volume(&self, container: &mut Container) {
        if self.state.has_level(WAYS_BACK) && container.epoch > Epoch(0) {
            let (first, now) = (container.epoch.0 + 1, self.state.clock());
            container.await_replaced(Epoch(first), self.index.0, Replaced::awaited(now, ""), now);
        }
    }

    /// Gives a run that replaces a path its snapshot.
    pub(super) fn keep_path(&mut self, run: &Run) {
        let Work::RestoreFiles(files) = &run.work else { return };
        if files.replaces
            && self.state.has_level(WAYS_BACK)
            && let Ok(mut container) = self.container(files.container)
        {
            let now = self.state.clock();
            container.await_replaced(run.snapshot(), self.index.0, Replaced::awaited(now, &files.to), now);
            self.put(container);
        }
    }

    /// Settles the snapshot of a restore of a path. `is_untouched`: its last attempt has certainly replaced nothing.
    pub(super) fn end_path_restore(&mut self, run: &mut Run, is_untouched: bool) {
        let Some(mut container) = run.work.container().and_then(|id| self.container(id).ok()) else { return };
        let Some(name) = container.snapshots.iter().find(|it| it.epoch == run.snapshot()).map(|it| it.name.clone())
        else {
            return;
        };
        match run.made.take() {
            Some(kept) => {
                container.confirm_replaced(run.snapshot(), kept.bytes, self.state.clock());
                let kept = Reason::OldFilesKept { container: container.spec.name.clone(), snapshot: name };
                let note = match run.note.is_empty() {
                    true => kept,
                    false => Reason::Notes { first: run.note.cause(), second: kept.into() },
                };
                run.note = self.state.storable(&note);
            }
            None if run.fault.is_empty() || is_untouched && run.losses == 0 => container.drop_snapshot(run.snapshot()),
            None => {
                let folder = Replaced::folder(run.number);
                let fault = Reason::MayBeReplaced { cause: run.fault.cause(), folder, snapshot: name };
                run.fault = valid::stored_fault(&self.state.storable(&fault));
                return;
            }
        }
        self.put(container);
    }

    /// Errs unless the image of the disk may be replaced by the node of `member`.
    pub(super) fn may_replace_disk(&self, disk: &Disk, member: &Container) -> Result<(), Rejected> {
        if !self.state.has_level(WAYS_BACK) {
            return Ok(());
        }
        self.check_members(&disk.name)?;
        if let Some(held) = member.assignment()
            && !crate::query::backups::keeps_files(self.state, held.node)
        {
            let node = self.state.node_name(held.node);
            return Err(wrong_state(format!("the agent of {node} would not keep the present files; upgrade it")));
        }
        check_count(&format!("disk {}", disk.name), disk.snapshots.iter().filter(|it| it.replaced.is_some()).count())
    }

    /// Gives the job that restores the disk its snapshot, which has the number of the job.
    pub(super) fn keep_disk(&self, disk: &mut Disk) {
        if self.state.has_level(WAYS_BACK) && !disk.is_blank {
            let (name, taken) =
                (Replaced::name(self.index.0, |name| disk.snapshot(name).is_some()), self.state.clock());
            let replaced = Some(Replaced::awaited(taken, ""));
            disk.snapshots.push(DiskSnapshot { name, number: disk.number, taken, replaced });
        }
    }

    pub(super) fn confirm_replaced_disk(&self, disk: &mut Disk, number: u64) {
        let kept: Vec<_> = disk.snapshots.iter_mut().filter(|it| it.replaced.is_some()).collect();
        if let Some(place) = kept.iter().position(|it| it.number == number) {
            let all = kept.into_iter().filter_map(|it| it.replaced.as_mut()).collect();
            Replaced::confirm(all, place, self.state.clock());
        }
    }
}

/// Errs if the snapshot cannot stand for a whole volume.
pub(super) fn check_whole(snapshot: &Snapshot) -> Result<(), Rejected> {
    let only = |path: &Arc<str>| wrong_state(format!("snapshot {} holds only {path:?}", snapshot.name));
    snapshot.only_path().map(only).map_or(Ok(()), Err)
}
