//! Backups.

use std::sync::Arc;

use cluster::command::{BackupCommand, Correction, Creation, RunEnd};
use cluster::*;

use super::name;

pub fn repository() -> Arc<Repository> {
    Arc::new(Repository {
        address: "s3:https://host/bucket".into(),
        password: "word".into(),
        environment: Arc::new([("AWS_ACCESS_KEY_ID".to_owned(), "id".to_owned())].into()),
        ssh_key: "key".into(),
        ssh_known_hosts: "hosts".into(),
        ca_certificate: "ca".into(),
        is_read_only: false,
    })
}

pub fn schedule() -> Schedule {
    let [every, at, pause_max, verify_every, alarm_after] = [60, 7, 8, 90, 100].map(Span::seconds);
    let keep = Keep { last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5, yearly: 6 };
    Schedule { every, at, keep, pause_max, verify_every, alarm_after, keep_within: None }
}

pub fn backup() -> Backup {
    Backup {
        id: "1a2b3c4d".into(),
        at: WallTime(3),
        bytes: 4,
        added_bytes: 5,
        pause: Span::millis(6),
        is_smeared: true,
        left_out: Arc::default(),
    }
}

pub fn wishes() -> BackupSpec {
    BackupSpec {
        is_off: true,
        before: ["a".into(), "b c".into()].into(),
        after: ["d".into()].into(),
        is_drill: true,
        ..BackupSpec::default()
    }
}

pub fn jobs() -> [Job; 2] {
    [
        Job::Retrieve {
            target: name("vault"),
            backup: "1a2b3c4d".into(),
            bytes: 4,
            is_new: true,
            origin: Arc::default(),
            is_copy: false,
        },
        Job::Adopt { from: ContainerId(9) },
    ]
}

pub fn works() -> Vec<Work> {
    let (target, container, backup) = (|| name("vault"), ContainerId(3), || Arc::<str>::from("1a2b3c4d"));
    let subjects = [Subject::Container(container), Subject::Disk(DiskId(40)), Subject::Cluster];
    let sources =
        [DiskSource::Backup { target: target(), backup: backup(), disk: name("old") }, DiskSource::Orphan(DiskId(41))];
    let files = FileRestore {
        target: Some(target()),
        backup: backup(),
        container,
        path: "/a".into(),
        to: "/b".into(),
        replaces: true,
        snapshot: None,
    };
    let mut all = vec![
        Work::Verify { target: target(), container },
        Work::Tidy { target: target(), forget: ["1a2b3c4d".into()].into() },
        Work::Snapshot { container, name: name("before"), pause_max: Span::seconds(2) },
        Work::RemoveSnapshot { container, name: name("before") },
        Work::RestoreFiles(Arc::new(files)),
        Work::Discard { storage: name("shared"), container, node: Some(NodeId(2)), failed_move: 0 },
    ];
    all.extend(subjects.map(|subject| Work::Save { target: target(), subject }));
    all.extend(
        sources.map(|source| Work::FillDisk(Arc::new(DiskFill { disk: name("pg"), source, snapshot: 7, copy: None }))),
    );
    all
}

pub fn commands() -> Vec<Command> {
    let (run, losses, disks) = (5, 1, vec![DiskId(40)]);
    let end = RunEnd {
        run,
        losses,
        fault: cluster::StoredReason::old("why"),
        made: Some(backup()),
        disks,
        has_pruned: true,
        has_checked: true,
        ..RunEnd::default()
    };
    let mut all = vec![
        BackupCommand::SetTarget { name: name("vault"), repository: repository(), schedule: schedule() },
        BackupCommand::RemoveTarget { name: name("vault") },
        BackupCommand::Ask { works: works(), is_scheduled: true },
        BackupCommand::Begin { run, losses, node: NodeId(2), epoch: Epoch(4) },
        BackupCommand::Lose { run, losses, reason: cluster::StoredReason::old("why") },
        BackupCommand::End(Box::new(end)),
        BackupCommand::Cancel { run },
        BackupCommand::SkipIds { highest: 99 },
    ];
    let spec =
        ContainerSpec::new(name("web"), name("debian"), name("shared"), Resources { cpu_millis: 1, memory_bytes: 2 });
    let (spec, annotations) = (Arc::new(ContainerSpec { backup: wishes(), ..spec }), Arc::default());
    let creation = Creation {
        copy: None,
        spec,
        annotations,
        job: Job::Adopt { from: ContainerId(9) },
        home: Some(NodeId(2)),
        run: Some(run),
        note: Default::default(),
    };
    all.extend(jobs().map(|job| BackupCommand::Create(Box::new(Creation { job, ..creation.clone() }))));
    all.into_iter().map(Command::Backup).collect()
}

/// The commands with what level 16 has added.
pub fn commands_with_records() -> Vec<Command> {
    let repository = Arc::new(Repository { is_read_only: true, ..Repository::clone(&repository()) });
    let made = Some(Backup { left_out: "left out: /a".into(), ..backup() });
    let corrections = [Some(backup()), None].map(|good| Correction { subject: Subject::Disk(DiskId(40)), good }).into();
    let end = RunEnd {
        run: 5,
        made,
        note: cluster::StoredReason::old("note"),
        is_busy: true,
        corrections,
        ..RunEnd::default()
    };
    let spec =
        ContainerSpec::new(name("web"), name("debian"), name("shared"), Resources { cpu_millis: 1, memory_bytes: 2 });
    let backup = BackupSpec { exclude: ["/tmp/*".into()].into(), pause_max: Span::seconds(3), ..wishes() };
    let creation = Creation {
        copy: None,
        spec: Arc::new(ContainerSpec { backup, ..spec }),
        annotations: Arc::default(),
        job: Job::Retrieve {
            target: name("vault"),
            backup: "1a2b3c4d".into(),
            bytes: 4,
            is_new: true,
            origin: "ab/c1".into(),
            is_copy: false,
        },
        home: None,
        run: Some(5),
        note: cluster::StoredReason::old("note"),
    };
    let schedule = Schedule { at: Span::seconds(3 * 86_400), ..schedule() };
    let set = BackupCommand::SetTarget { name: name("vault"), repository, schedule };
    [set, BackupCommand::End(Box::new(end)), BackupCommand::Create(Box::new(creation))].map(Command::Backup).into()
}

/// The commands with what level 17 has added.
pub fn ways_back() -> Vec<Command> {
    let pin = |note| BackupCommand::Pin { target: name("vault"), backup: "1a2b3c4d".into(), note };
    let schedule = Schedule { keep_within: Some(Span::ZERO), ..schedule() };
    let files = FileRestore {
        target: None,
        backup: Arc::default(),
        container: ContainerId(3),
        path: "/a".into(),
        to: "/a".into(),
        replaces: true,
        snapshot: Some(Epoch(LIVE_SNAPSHOTS + 5)),
    };
    let all = [
        pin(Some("".into())),
        pin(None),
        BackupCommand::SetTarget { name: name("vault"), repository: repository(), schedule },
        BackupCommand::Ask { works: vec![Work::RestoreFiles(Arc::new(files))], is_scheduled: false },
    ];
    all.map(Command::Backup).into()
}
