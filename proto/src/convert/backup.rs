//! Backup targets and runs as they are stored, and their commands.

use cluster::command::{BackupCommand, Correction, Creation, RunEnd};
use cluster::{
    Attempt, Backup, BackupSpec, BackupTarget, ContainerId, Coverage, DiskFill, DiskSource, FileRestore, Keep,
    Maintenance, Repository, Run, Schedule, StorageMove, Subject, Work,
};

use super::fields::{empty_is_none, same_fields};
use super::name;
use super::oneof::same_oneof;
use crate::wire::{self, backup_command, disk_fill_source, subject, work};

same_fields! {
    BackupTarget = wire::BackupTarget { name, repository, schedule, maintenance, pins }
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
        keep_within: keep_within_ns,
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
        inconclusive,
    }
    Backup = wire::Backup { id, at: at_unix_ms, bytes, added_bytes, pause: pause_ns, is_smeared, left_out }
    BackupSpec = wire::BackupSpec { is_off, before, after, is_drill, exclude, pause_max: pause_max_ns }
    Run = wire::Run {
        number, work, asked, is_scheduled, losses, attempt, copy, fault, ended: ended_unix_ms, made, text, note,
    }
    Attempt = wire::Attempt { node, epoch, begun: begun_unix_ms }
    FileRestore = wire::FileRestore { target with empty_is_none, backup, container, path, to, replaces, snapshot }
    StorageMove = wire::StorageMove { container, storage, node, disk_bytes, is_final, restarts }
    DiskFill = wire::DiskFill { disk, source, snapshot, copy }
    RunEnd = wire::RunEnd { run, losses, fault, made, disks, has_pruned, has_checked, note, is_busy, corrections }
    Correction = wire::Correction { subject, good }
    Creation = wire::Creation { spec, annotations, job, home, run, note, copy }
}

same_oneof! {
    Subject = subject::Subject in wire::Subject.subject {
        Container(id),
        Disk(id),
        Cluster,
    }
}

same_oneof! {
    DiskSource = disk_fill_source::Source in wire::DiskFillSource.source {
        Backup { target, backup, disk } in disk_fill_source::InBackup as "backup",
        Orphan(id),
    }
}

same_oneof! {
    Work = work::Work in wire::Work.work {
        Save { target, subject } in work::Save as "save",
        Verify { target, container } in work::Verify as "verify",
        Tidy { target, forget } in work::Tidy as "tidy",
        Snapshot { container, name, pause_max: pause_max_ns } in work::Snapshot as "snapshot",
        Move(order) as "move",
        RestoreFiles(files) as "restore_files",
        FillDisk(fill) as "fill_disk",
        Discard { storage, container, node, failed_move } in work::Discard as "discard",
    }
    write {
        Work::RemoveSnapshot { container, name } => {
            Self::RemoveSnapshot(work::Snapshot { container: container.0, name: name.to_string(), pause_max_ns: 0 })
        }
    }
    read {
        work::Work::RemoveSnapshot(sent) => Work::RemoveSnapshot {
            container: ContainerId(sent.container),
            name: name("remove_snapshot.name", &sent.name)?,
        },
    }
}

same_oneof! {
    BackupCommand = backup_command::Command in wire::BackupCommand.command {
        SetTarget { name, repository, schedule } in backup_command::SetTarget as "set_target",
        RemoveTarget { name } as "remove_target",
        Ask { works, is_scheduled } in backup_command::Ask as "ask",
        Begin { run, losses, node, epoch } in backup_command::Begin,
        Lose { run, losses, reason } in backup_command::Lose,
        End(end) as "end",
        Cancel { run },
        Create(creation) as "create",
        SkipIds { highest },
        Pin { target, backup, note } in backup_command::Pin as "pin",
    }
}
