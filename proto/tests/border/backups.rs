//! Backups in snapshots of the state.

use std::sync::Arc;

use cluster::*;
use proto::snapshot;

use crate::samples::backups::{backup, jobs, repository, schedule, wishes, works};
use crate::samples::{self, name};

/// Checks that the changed state survives a snapshot, and needs the level of backups.
#[track_caller]
fn check(change: impl FnOnce(&mut PersistentState, &mut Container)) {
    check_at(level::BACKUPS, change);
}

#[track_caller]
fn check_at(needed: u32, change: impl FnOnce(&mut PersistentState, &mut Container)) {
    let mut persistent = samples::state().persistent().clone();
    let mut container = Container::clone(persistent.containers.values().next().expect("a container"));
    change(&mut persistent, &mut container);
    persistent.containers.insert(container.id, Arc::new(container));
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), needed);
}

#[test]
fn snapshot_holds_targets_results_and_runs() {
    check(|persistent, container| {
        let (backups, fault) = (&mut persistent.backups, cluster::StoredReason::old("why"));
        let [a, b, c, d, e, f] = [1, 2, 3, 4, 5, 6].map(WallTime);
        let maintenance = Maintenance {
            scheduled: a,
            tidied: b,
            pruned: c,
            checked: d,
            checks: 7,
            unlock_at: e,
            held_until: WallTime(8),
            lost: f,
            fault: fault.clone(),
            busy_since: WallTime(0),
        };
        let target = BackupTarget {
            name: name("vault"),
            repository: repository(),
            schedule: schedule(),
            maintenance,
            pins: Default::default(),
        };
        backups.targets.insert(name("vault"), Arc::new(target));
        let (good, verify_fault) = (Some(backup()), cluster::StoredReason::old("other"));
        let coverage = Coverage {
            since: a,
            good,
            tried: b,
            failures: 3,
            fault: fault.clone(),
            verified: c,
            verify_fault,
            ..Coverage::default()
        };
        backups.coverage.insert((name("vault"), Subject::Container(container.id)), Arc::new(coverage));
        let (attempt, copy) = (Some(Attempt { node: NodeId(2), epoch: Epoch(3), begun: d }), Some(container.id));
        for (number, work) in (1..).zip(works()) {
            let (asked, fault, made, text) =
                (Revision(9), fault.clone(), Some(backup()), cluster::StoredReason::old("work"));
            let (list, ended) =
                if number % 2 == 0 { (&mut backups.runs, WallTime(0)) } else { (&mut backups.history, e) };
            let run = Run {
                number,
                work,
                asked,
                is_scheduled: true,
                losses: 1,
                attempt,
                copy,
                fault,
                ended,
                made,
                text,
                note: Default::default(),
            };
            list.insert(number, Arc::new(run));
            backups.last_run = number;
        }
    });
}

#[test]
fn snapshot_holds_what_backups_add_to_a_container() {
    check(|_, container| Arc::make_mut(&mut container.spec).backup = wishes());
    jobs().into_iter().for_each(|job| check(|_, container| container.job = Some(Arc::new(job))));
    let (epoch, templates) = (Epoch(LIVE_SNAPSHOTS + 1), [name("debian")].into());
    let live = Snapshot {
        name: name("live"),
        epoch,
        taken: WallTime(4),
        templates,
        bytes: 5,
        is_smeared: true,
        replaced: None,
    };
    check(|_, container| container.snapshots = [live].into());
}

#[test]
fn snapshot_holds_what_level_16_adds_to_a_record() {
    let records = [
        Coverage { verify_note: cluster::StoredReason::old("note"), ..Coverage::default() },
        Coverage { outdated: Revision(3), ..Coverage::default() },
        Coverage { origin: "ab/c1".into(), ..Coverage::default() },
        Coverage { good: Some(Backup { left_out: "left out: /a".into(), ..backup() }), ..Coverage::default() },
    ];
    for record in records {
        check_at(level::BACKUP_RECORDS, |persistent, _| {
            let (repository, schedule, maintenance) = (repository(), schedule(), Maintenance::default());
            persistent.backups.targets.insert(
                name("vault"),
                Arc::new(BackupTarget {
                    name: name("vault"),
                    repository,
                    schedule,
                    maintenance,
                    pins: Default::default(),
                }),
            );
            persistent.backups.coverage.insert((name("vault"), Subject::Cluster), Arc::new(record));
        });
    }
}

#[test]
fn snapshot_holds_pins_and_replaced_files() {
    check_at(level::WAYS_BACK, |persistent, _| {
        let pins = Arc::new([("1a2b3c4d".to_owned(), "note".to_owned())].into());
        let (repository, schedule, maintenance) = (repository(), schedule(), Maintenance::default());
        let target = BackupTarget { name: name("vault"), repository, schedule, maintenance, pins };
        persistent.backups.targets.insert(name("vault"), Arc::new(target));
        let record = Coverage { inconclusive: 2, ..Coverage::default() };
        persistent.backups.coverage.insert((name("vault"), Subject::Cluster), Arc::new(record));
    });
    let replaced = Some(Replaced { expires: WallTime(9), is_confirmed: true, path: "/a".into() });
    let (name, epoch, taken, templates) = (name("before-restore-7"), Epoch(2), WallTime(4), [].into());
    let kept = Snapshot { name, epoch, taken, templates, bytes: 5, is_smeared: false, replaced };
    check_at(level::WAYS_BACK, |_, container| container.snapshots = [kept].into());
}

#[test]
fn client_that_does_not_know_keep_within_leaves_it() {
    use proto::convert::request::Mutation as _;
    let (mut persistent, keep_within) = (samples::state().persistent().clone(), Some(Span::seconds(30 * 86_400)));
    let (schedule, (maintenance, pins)) = (Schedule { keep_within, ..schedule() }, Default::default());
    let target = BackupTarget { name: name("vault"), repository: repository(), schedule, maintenance, pins };
    persistent.backups.targets.insert(name("vault"), Arc::new(target));
    let target = Some(proto::v1::BackupTarget { name: "vault".into(), ..Default::default() });
    let mut update_mask = proto::convert::mask::known_fields("quorate.v1.BackupTarget");
    update_mask.retain(|path| path != "schedule.keep_within_ms");
    let command = proto::v1::ApplyBackupTargetRequest { target, update_mask, ..Default::default() }
        .command(&State::restore(persistent));
    let Ok(Command::Backup(cluster::command::BackupCommand::SetTarget { schedule, .. })) = command else {
        panic!("{command:?}")
    };
    assert_eq!(schedule.keep_within, keep_within);
}

#[test]
fn manifest_has_no_part_that_the_level_of_its_cluster_cannot_read() {
    let has_settings = |feature_level| {
        let state = State::restore(PersistentState { feature_level, ..samples::state().persistent().clone() });
        proto::convert::view::definitions::of_cluster(&state).cluster.is_some()
    };
    assert_eq!([level::BACKUP_RECORDS - 1, level::BACKUP_RECORDS].map(has_settings), [false, true]);
}
