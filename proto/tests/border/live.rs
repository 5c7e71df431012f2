//! Live migrations: everything about them is read as it was written, and needs their feature level.

use std::sync::Arc;

use cluster::agent::ToAgent;
use cluster::level::{Level, MIGRATION, REHEARSALS};
use cluster::{
    Command, ContainerId, ContainerSpec, Desired, End, Entry, Epoch, FailedMigration, Incarnation, Live, LiveFinding,
    LiveOrder, LiveReport, LiveStage, MoveMethod, Moves, NodeId, NodeReport, Observed, Receiver, Report, Reported,
    Revision, Span, WallTime,
};
use proto::wire;

use crate::samples;

const ATTEMPT: Revision = Revision(40);

fn receiver() -> Receiver {
    Receiver { address: "10.0.0.2:7442".into(), key: [7; 64].into(), ticket: u128::MAX - 1 }
}

#[test]
fn every_stage_of_a_live_move_comes_back() {
    let stages = [
        LiveStage::Idle,
        LiveStage::Leaving { attempt: ATTEMPT, or_restart: true, receiver: None },
        LiveStage::Leaving { attempt: ATTEMPT, or_restart: false, receiver: Some(receiver()) },
        LiveStage::Arriving { attempt: ATTEMPT, way_back: Some((NodeId(1), Incarnation(9))) },
        LiveStage::Arriving { attempt: ATTEMPT, way_back: None },
    ];
    for stage in stages {
        let live = Live {
            stage,
            failed_migration: Some(FailedMigration {
                at: WallTime(5),
                reason: cluster::StoredReason::old("refused"),
                count: 2,
            }),
            rehearses: false,
        };
        assert_eq!(Live::try_from(wire::Live::from(&live)).expect("reads"), live);
    }
}

#[test]
fn orders_and_reports_of_a_live_move_come_back() {
    let closed = |end| Reported::Observed(Observed::Closed { end });
    for what in [
        Reported::Receiving { attempt: ATTEMPT, receiver: receiver() },
        Reported::NotLive { attempt: ATTEMPT, reason: "refused".into(), refused: true },
        closed(End::HandedOver { attempt: ATTEMPT }),
        closed(End::NotResumed { reason: "no file".into() }),
    ] {
        let report = Report { container: ContainerId(1), epoch: Epoch(2), what };
        assert_eq!(Report::try_from(wire::Report::from(&report)).expect("reads"), report);
        assert_eq!(report.level(), MIGRATION);
    }
    let set = samples::to_agent().into_iter().find_map(|said| match said {
        ToAgent::Desired(set) if !set.specs.is_empty() => Some(set),
        _ => None,
    });
    let mut set = set.expect("there is a desired set");
    let send = LiveOrder::Send {
        attempt: ATTEMPT,
        receiver: receiver(),
        pause_max: Span::seconds(3),
        rehearses: true,
        pre_copy_max: Default::default(),
    };
    for order in [LiveOrder::Receive { attempt: ATTEMPT }, send, LiveOrder::Resume { attempt: ATTEMPT }] {
        Arc::make_mut(&mut Arc::make_mut(&mut set).specs[0].1).live = Some(Arc::new(order));
        let said = ToAgent::Desired(set.clone());
        assert_eq!(ToAgent::try_from(wire::ToAgent::from(&said)).expect("reads"), said);
    }
}

/// Logs of released versions hold these bytes. Never change them.
#[test]
fn entries_of_live_moves_have_the_bytes_they_always_had() {
    let (container, closed) = (ContainerId(1), |end| Reported::Observed(Observed::Closed { end }));
    let report = |what| {
        let reports = vec![Report { container, epoch: Epoch(2), what }];
        Command::ReportStatus { node: NodeId(3), incarnation: Incarnation(4), reports }
    };
    let spec = ContainerSpec { moves: Moves::LiveOnly, pause_max: Span::millis(700), ..samples::bare_spec() };
    let commands = [
        report(Reported::Receiving { attempt: ATTEMPT, receiver: receiver() }),
        report(Reported::NotLive { attempt: ATTEMPT, reason: "refused".into(), refused: true }),
        report(Reported::Rehearsed { attempt: ATTEMPT, took: Span::millis(300) }),
        report(closed(End::HandedOver { attempt: ATTEMPT })),
        report(closed(End::NotResumed { reason: "no file".into() })),
        Command::MoveBy { container, target: None, method: MoveMethod::Rehearsal },
        Command::CreateContainer { spec: spec.into(), annotations: Arc::default(), desired: Desired::Running },
    ];
    let line = |command| {
        let entry = Entry { at: WallTime(5), request: None, actor: None, command };
        let bytes = proto::log::encode(&entry);
        assert_eq!(proto::log::decode(&bytes).expect("reads"), entry);
        hex::encode(&bytes) + "\n"
    };
    assert_eq!(commands.map(line).concat(), include_str!("frozen/live.txt"));
}

#[test]
fn older_members_learn_of_no_node_that_moves_live() {
    let finding = LiveFinding {
        epoch: Epoch(2),
        memory_bytes: 1 << 30,
        obstacle: "it uses io_uring".into(),
        ..LiveFinding::default()
    };
    let live = LiveReport {
        works: true,
        cpu_flags: "avx sse2".into(),
        findings: [(ContainerId(3), finding)].into(),
        ..LiveReport::default()
    };
    let report = Arc::new(NodeReport { live: Arc::new(live), ..samples::report() });
    assert_eq!(NodeReport::try_from(wire::NodeReport::from(&*report)).expect("reads"), *report);
    let live = Arc::new(LiveReport { own_users: true, ..(*report.live).clone() });
    let newer = Arc::new(NodeReport { live, ..samples::report() });
    assert_eq!(NodeReport::try_from(wire::NodeReport::from(&*newer)).expect("reads"), *newer);
    assert_eq!(cluster::command::reduced::reduced(newer, MIGRATION), report);
    assert_eq!(*cluster::command::reduced::reduced(report, MIGRATION - 1), samples::report());
}

#[test]
fn rehearsals_cross_the_border_at_their_level() {
    let stage = LiveStage::Leaving { attempt: ATTEMPT, or_restart: false, receiver: None };
    let live = Live { stage, failed_migration: None, rehearses: true };
    assert_eq!((Live::try_from(wire::Live::from(&live)).expect("reads"), live.level()), (live, REHEARSALS));
    let what = Reported::Rehearsed { attempt: ATTEMPT, took: Span::millis(300) };
    let report = Report { container: ContainerId(3), epoch: Epoch(2), what };
    assert_eq!((Report::try_from(wire::Report::from(&report)).expect("reads"), report.level()), (report, REHEARSALS));
    let rehearse = Command::MoveBy { container: ContainerId(3), target: None, method: MoveMethod::Rehearsal };
    assert_eq!(rehearse.level(), REHEARSALS);
}

#[test]
fn last_migration_and_suspended_checks_come_back_and_need_their_level() {
    use cluster::level::{Level as _, SAFE_ACTIONS};
    use cluster::{ChecksHold, Container, LastMigration};
    let plain = Container::clone(samples::state().containers().next().expect("a container"));
    let ends = [
        LastMigration::Succeeded,
        LastMigration::LostMemory { reason: cluster::StoredReason::old("no file") },
        LastMigration::LostState { epoch: Epoch(4), what: "a route".into() },
    ];
    let migrated = ends.map(|end| Container { last_migration: Some(end.into()), ..plain.clone() });
    let hold = ChecksHold { until: WallTime(7), reason: "upgrade".into() };
    for container in migrated.into_iter().chain([Container { checks_hold: Some(hold.into()), ..plain.clone() }]) {
        assert_eq!(Container::try_from(wire::Container::from(&container)).expect("reads"), container);
        assert_eq!(container.level(), SAFE_ACTIONS);
    }
}

#[test]
fn older_members_restart_a_container_whose_state_only_new_agents_restore() {
    let finding = LiveFinding { needs_new_target: true, lost: "a route".into(), ..LiveFinding::default() };
    let live = LiveReport { findings: [(ContainerId(3), finding)].into(), is_broken: true, ..LiveReport::default() };
    let machine = cluster::Machine { os: "debian 13".into(), runtime: "crun 1.21".into(), ..Default::default() };
    let stalls = Arc::new([(ContainerId(3), Epoch(2))].into());
    let report = NodeReport { live: live.into(), machine: machine.into(), stalls, ..NodeReport::default() };
    let kept = cluster::command::reduced::reduced(report.into(), 16);
    assert!(cluster::command::reduced::of_report(&kept) <= 16);
    assert!(!kept.live.findings[&ContainerId(3)].obstacle.is_empty());
}
