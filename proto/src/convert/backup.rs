//! Backup targets and runs as they are stored, and their commands.

use std::sync::Arc;

use cluster::backups::{BackupCommand, Correction, Creation, RunEnd};
use cluster::{
    Attempt, Backup, BackupSpec, BackupTarget, ContainerId, Coverage, DiskFill, DiskId, DiskSource, Epoch, FileRestore,
    Keep, Maintenance, NodeId, Repository, Run, Schedule, Span, StorageMove, Subject, Work,
};

use super::fields::{Field, nested, same_fields};
use super::{ConvertError, NOTHING, Result, each, name, part, required, text};
use crate::wire::{self, backup_command, disk_fill_source, subject, work};

same_fields! {
    BackupTarget = wire::BackupTarget { name, repository, schedule, maintenance }
    Repository = wire::Repository {
        address, password, environment, ssh_key, ssh_known_hosts, ca_certificate, is_read_only,
    }
    Schedule = wire::Schedule {
        every: every_ns,
        at: at_ns,
        keep,
        pause_max: pause_max_ns,
        verify_every: verify_every_ns,
        alarm_after: alarm_after_ns,
    }
    Keep = wire::Keep { last, hourly, daily, weekly, monthly, yearly }
    Maintenance = wire::TargetMaintenance {
        scheduled: scheduled_unix_ms,
        tidied: tidied_unix_ms,
        pruned: pruned_unix_ms,
        held_until: held_until_unix_ms,
        checked: checked_unix_ms,
        checks,
        unlock_at: unlock_at_unix_ms,
        lost: lost_unix_ms,
        fault,
        busy_since: busy_since_unix_ms,
    }
    Coverage = wire::Coverage {
        since: since_unix_ms,
        good,
        tried: tried_unix_ms,
        failures,
        fault,
        verified: verified_unix_ms,
        verify_fault,
        verify_note,
        outdated,
        origin,
    }
    Backup = wire::Backup { id, at: at_unix_ms, bytes, added_bytes, pause: pause_ns, is_smeared, left_out }
    BackupSpec = wire::BackupSpec { is_off, before, after, is_drill, exclude, pause_max: pause_max_ns }
    Run = wire::Run {
        number, work, asked, is_scheduled, losses, attempt, copy, fault, ended: ended_unix_ms, made, text, note,
    }
    Attempt = wire::Attempt { node, epoch, begun: begun_unix_ms }
    FileRestore = wire::FileRestore { target, backup, container, path, to, replaces }
    StorageMove = wire::StorageMove { container, storage, node, disk_bytes, is_final, restarts }
    DiskFill = wire::DiskFill { disk, source, snapshot }
    RunEnd = wire::RunEnd { run, losses, fault, made, disks, has_pruned, has_checked, note, is_busy, corrections }
    Correction = wire::Correction { subject, good }
    Creation = wire::Creation { spec, annotations, job, home, run, note }
}

nested! { Subject = wire::Subject, Work = wire::Work, DiskSource = wire::DiskFillSource }

impl From<&Subject> for wire::Subject {
    fn from(it: &Subject) -> wire::Subject {
        let subject = match it {
            Subject::Container(id) => subject::Subject::Container(id.0),
            Subject::Disk(id) => subject::Subject::Disk(id.0),
            Subject::Cluster => subject::Subject::Cluster(NOTHING),
        };
        wire::Subject { subject: Some(subject) }
    }
}

impl TryFrom<wire::Subject> for Subject {
    type Error = ConvertError;

    fn try_from(it: wire::Subject) -> Result<Subject> {
        Ok(match required("subject", it.subject)? {
            subject::Subject::Container(id) => Subject::Container(ContainerId(id)),
            subject::Subject::Disk(id) => Subject::Disk(DiskId(id)),
            subject::Subject::Cluster(_) => Subject::Cluster,
        })
    }
}

impl From<&DiskSource> for wire::DiskFillSource {
    fn from(it: &DiskSource) -> wire::DiskFillSource {
        let source = match it {
            DiskSource::Backup { target, backup, disk } => {
                disk_fill_source::Source::Backup(disk_fill_source::InBackup {
                    target: target.to_string(),
                    backup: text(backup),
                    disk: disk.to_string(),
                })
            }
            DiskSource::Orphan(id) => disk_fill_source::Source::Orphan(id.0),
        };
        wire::DiskFillSource { source: Some(source) }
    }
}

impl TryFrom<wire::DiskFillSource> for DiskSource {
    type Error = ConvertError;

    fn try_from(it: wire::DiskFillSource) -> Result<DiskSource> {
        Ok(match required("source", it.source)? {
            disk_fill_source::Source::Backup(it) => DiskSource::Backup {
                target: name("backup.target", &it.target)?,
                backup: it.backup.into(),
                disk: name("backup.disk", &it.disk)?,
            },
            disk_fill_source::Source::Orphan(id) => DiskSource::Orphan(DiskId(id)),
        })
    }
}

impl From<&Work> for wire::Work {
    fn from(it: &Work) -> wire::Work {
        use work::Work as Wire;
        let snapshot = |container: &ContainerId, name: &cluster::Name, pause: Span| work::Snapshot {
            container: container.0,
            name: name.to_string(),
            pause_max_ns: pause.0,
        };
        let work = match it {
            Work::Save { target, subject } => {
                Wire::Save(work::Save { target: target.to_string(), subject: Some(subject.into()) })
            }
            Work::Verify { target, container } => {
                Wire::Verify(work::Verify { target: target.to_string(), container: container.0 })
            }
            Work::Tidy { target, forget } => {
                Wire::Tidy(work::Tidy { target: target.to_string(), forget: forget.write() })
            }
            Work::Snapshot { container, name, pause_max } => Wire::Snapshot(snapshot(container, name, *pause_max)),
            Work::RemoveSnapshot { container, name } => Wire::RemoveSnapshot(snapshot(container, name, Span::ZERO)),
            Work::Move(order) => Wire::Move((&**order).into()),
            Work::RestoreFiles(files) => Wire::RestoreFiles((&**files).into()),
            Work::FillDisk(fill) => Wire::FillDisk((&**fill).into()),
            Work::Discard { storage, container, node, failed_move } => Wire::Discard(work::Discard {
                storage: storage.to_string(),
                container: container.0,
                node: node.write(),
                failed_move: *failed_move,
            }),
        };
        wire::Work { work: Some(work) }
    }
}

impl TryFrom<wire::Work> for Work {
    type Error = ConvertError;

    fn try_from(it: wire::Work) -> Result<Work> {
        use work::Work as Wire;
        Ok(match required("work", it.work)? {
            Wire::Save(it) => {
                Work::Save { target: name("save.target", &it.target)?, subject: part("save.subject", it.subject)? }
            }
            Wire::Verify(it) => {
                Work::Verify { target: name("verify.target", &it.target)?, container: ContainerId(it.container) }
            }
            Wire::Tidy(it) => Work::Tidy { target: name("tidy.target", &it.target)?, forget: Field::read(it.forget)? },
            Wire::Snapshot(it) => Work::Snapshot {
                container: ContainerId(it.container),
                name: name("snapshot.name", &it.name)?,
                pause_max: Span(it.pause_max_ns),
            },
            Wire::RemoveSnapshot(it) => Work::RemoveSnapshot {
                container: ContainerId(it.container),
                name: name("remove_snapshot.name", &it.name)?,
            },
            Wire::Move(it) => Work::Move(Arc::new(part("move", Some(it))?)),
            Wire::RestoreFiles(it) => Work::RestoreFiles(Arc::new(part("restore_files", Some(it))?)),
            Wire::FillDisk(it) => Work::FillDisk(Arc::new(part("fill_disk", Some(it))?)),
            Wire::Discard(it) => Work::Discard {
                storage: name("discard.storage", &it.storage)?,
                container: ContainerId(it.container),
                node: it.node.map(NodeId),
                failed_move: it.failed_move,
            },
        })
    }
}

impl From<&BackupCommand> for wire::BackupCommand {
    fn from(it: &BackupCommand) -> wire::BackupCommand {
        use backup_command::{Ask, Begin, Command as Wire, Lose, SetTarget};
        let command = match it {
            BackupCommand::SetTarget { name, repository, schedule } => Wire::SetTarget(SetTarget {
                name: name.to_string(),
                repository: Some((&**repository).into()),
                schedule: Some(schedule.into()),
            }),
            BackupCommand::RemoveTarget { name } => Wire::RemoveTarget(name.to_string()),
            BackupCommand::Ask { works, is_scheduled } => {
                Wire::Ask(Ask { works: works.write(), is_scheduled: *is_scheduled })
            }
            &BackupCommand::Begin { run, losses, node, epoch } => {
                Wire::Begin(Begin { run, losses, node: node.0, epoch: epoch.0 })
            }
            BackupCommand::Lose { run, losses, reason } => {
                Wire::Lose(Lose { run: *run, losses: *losses, reason: text(reason) })
            }
            BackupCommand::End(end) => Wire::End((&**end).into()),
            BackupCommand::Cancel { run } => Wire::Cancel(*run),
            BackupCommand::Create(creation) => Wire::Create((&**creation).into()),
            BackupCommand::SkipIds { highest } => Wire::SkipIds(*highest),
        };
        wire::BackupCommand { command: Some(command) }
    }
}

impl TryFrom<wire::BackupCommand> for BackupCommand {
    type Error = ConvertError;

    fn try_from(it: wire::BackupCommand) -> Result<BackupCommand> {
        use backup_command::{Begin, Command as Wire, Lose};
        Ok(match required("command", it.command)? {
            Wire::SetTarget(it) => BackupCommand::SetTarget {
                name: name("set_target.name", &it.name)?,
                repository: Arc::new(part("set_target.repository", it.repository)?),
                schedule: part("set_target.schedule", it.schedule)?,
            },
            Wire::RemoveTarget(called) => BackupCommand::RemoveTarget { name: name("remove_target", &called)? },
            Wire::Ask(it) => BackupCommand::Ask { works: each("ask.works", it.works)?, is_scheduled: it.is_scheduled },
            Wire::Begin(Begin { run, losses, node, epoch }) => {
                BackupCommand::Begin { run, losses, node: NodeId(node), epoch: Epoch(epoch) }
            }
            Wire::Lose(Lose { run, losses, reason }) => BackupCommand::Lose { run, losses, reason: reason.into() },
            Wire::End(it) => BackupCommand::End(Box::new(part("end", Some(it))?)),
            Wire::Cancel(run) => BackupCommand::Cancel { run },
            Wire::Create(it) => BackupCommand::Create(Box::new(part("create", Some(it))?)),
            Wire::SkipIds(highest) => BackupCommand::SkipIds { highest },
        })
    }
}
