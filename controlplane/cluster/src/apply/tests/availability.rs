//! The cluster's own restrictions yield to a container that would stay down, and a shutdown knows of work under way.

use std::sync::Arc;

use crate::command::{GroupCommand, WorkCommand};
use crate::leader::update_steps::{self, LeaderView, Next, ProgramEnd};
use crate::planner::drain_blockers;
use crate::query::shutdown::{self, progress_text, work_under_way};
use crate::test_cluster::*;
use crate::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const SHUT_DOWN: Command = Command::Power(PowerCommand::ShutDown { within: Some(Span::seconds(60)) });

/// Two open nodes, and a cordoned one.
fn cluster() -> TestCluster {
    let mut story = TestCluster::with_nodes(2);
    for node in [N1, N2, N3] {
        let report = NodeReport { feature_level: level::NEWEST, has_update_program: true, ..NodeReport::default() };
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report: Arc::new(report) });
    }
    intent(&mut story, N3, IntentOrder::Cordon);
    story
}

fn intent(story: &mut TestCluster, node: NodeId, intent: IntentOrder) {
    story.done(Command::SetNodeIntent { node, intent });
    story.plan();
}

/// A container that leaves a node at its first failure.
fn restless(called: &str) -> ContainerSpec {
    let restart = RestartPolicy { budget: Budget { max: Some(0), period: None }, ..RestartPolicy::default() };
    ContainerSpec { restart, ..spec(called) }
}

fn in_group(story: &mut TestCluster, specs: [ContainerSpec; 2]) -> [ContainerId; 2] {
    story.done(Command::Group(GroupCommand::Add { group: name("shop"), spec: Arc::default() }));
    let group = Some(Arc::new(GroupMember { group: name("shop"), after: Default::default(), optional: false }));
    specs.map(|spec| story.run(ContainerSpec { group: group.clone(), ..spec }))
}

fn crash(story: &mut TestCluster, id: ContainerId) {
    story.close(id, End::Exited(Exit::Code(1)));
    story.plan();
}

fn is_held(story: &TestCluster, id: ContainerId) -> bool {
    matches!(story.reason(id), Unplaced::Held { .. })
}

fn next(story: &TestCluster) -> Next {
    update_steps::next(&story.state, &LeaderView::default(), story.now).expect("an update takes steps")
}

/// Begins an update of n1, and takes it to `step`.
fn update(story: &mut TestCluster, step: UpdateStep) {
    let options = UpdateOptions { step_max: UpdateOptions::STEP_MAX, always_reboot: true, stop_blocked: false };
    story.done(Command::Update(UpdateCommand::Begin { nodes: [N1].into(), options }));
    for to in [UpdateStep::Program, UpdateStep::Draining, UpdateStep::Rebooting] {
        let entered = story.state.updates().nodes[&N1].entered;
        story.done(Command::Update(UpdateCommand::Advance { node: N1, entered, to, output: None }));
        if to == step {
            return;
        }
    }
}

fn reboot(story: &mut TestCluster, node: NodeId) {
    story.record_fenced(node, Proof::Left).expect("it has left");
    story.register(node, u128::from(story.state.revision().0), false, facts(8)).expect("it registers");
    story.plan();
}

#[test]
fn update_gives_its_node_back_to_a_container_or_group_that_has_no_other() {
    for (step, has_group) in
        [(UpdateStep::Draining, false), (UpdateStep::Draining, true), (UpdateStep::Rebooting, false)]
    {
        let mut story = cluster();
        let on_second = |called| ContainerSpec { preferred_owners: [[N2].into()].into(), ..spec(called) };
        let db =
            if has_group { in_group(&mut story, ["db", "web"].map(on_second))[0] } else { story.run(on_second("db")) };
        update(&mut story, step);
        story.lose(N2);
        story.pass(Span::seconds(10));
        story.plan();
        let Next::Propose(fail @ UpdateCommand::Fail { .. }) = next(&story) else { panic!("{:?}", next(&story)) };
        story.done(Command::Update(fail));
        story.plan();
        assert_eq!(story.on(db), Some(N1));
    }
}

#[test]
fn update_keeps_a_node_that_would_not_help() {
    for is_cordoned in [true, false] {
        let mut story = cluster();
        let owners: &[NodeId] = if is_cordoned { &[N1, N2] } else { &[N2] };
        if is_cordoned {
            intent(&mut story, N1, IntentOrder::Cordon);
        }
        story.run(ContainerSpec { possible_owners: owners.into(), ..spec("db") });
        update(&mut story, UpdateStep::Draining);
        story.lose(N2);
        story.pass(Span::seconds(60));
        story.plan();
        assert_eq!(next(&story), Next::Wait("db to run".to_owned()));
    }
}

#[test]
fn held_container_uses_its_failovers_as_nodes_become_free() {
    let mut story = cluster();
    let db = story.run(restless("db"));
    intent(&mut story, N2, IntentOrder::Cordon);
    for free in [N2, N3] {
        crash(&mut story, db);
        assert!(is_held(&story, db));
        intent(&mut story, free, IntentOrder::Uncordon);
        assert_eq!(story.on(db), Some(free));
    }
    crash(&mut story, db);
    assert_eq!(story.container(db).failure_history().failovers.len(), 2);
    for _ in 0..8 {
        assert!(is_held(&story, db), "every node has failed it");
        story.pass(HELD_RETRY);
        story.plan();
        crash(&mut story, db);
    }
}

#[test]
fn held_container_without_a_failover_stays_held() {
    let failover = Budget { max: Some(0), period: None };
    let never = RestartPolicy { condition: RestartCondition::Never, ..RestartPolicy::default() };
    for spec in [
        ContainerSpec { failover, ..restless("db") },
        ContainerSpec { class: Class::None, ..restless("db") },
        ContainerSpec { restart: never, ..spec("db") },
    ] {
        let mut story = cluster();
        let db = story.run(spec);
        intent(&mut story, N2, IntentOrder::Cordon);
        crash(&mut story, db);
        intent(&mut story, N2, IntentOrder::Uncordon);
        assert!(is_held(&story, db));
    }
}

#[test]
fn held_member_takes_its_group_to_the_node_that_becomes_free() {
    let mut story = cluster();
    let [db, web] = in_group(&mut story, [restless("db"), spec("web")]);
    intent(&mut story, N2, IntentOrder::Cordon);
    crash(&mut story, db);
    assert!(is_held(&story, db) && story.order(web) == Order::Run);
    intent(&mut story, N2, IntentOrder::Uncordon);
    story.close(web, End::Stopped);
    story.plan();
    assert_eq!((story.on(db), story.on(web)), (Some(N2), Some(N2)));
}

#[test]
fn reboot_that_began_before_a_shutdown_ends_it_only_after_its_own_time_limit() {
    for (by_update, is_late) in [(true, false), (false, false), (false, true)] {
        let mut story = cluster();
        if by_update {
            update(&mut story, UpdateStep::Rebooting);
        } else {
            story.done(Command::Work(WorkCommand::ExpectReboot { node: N1, within: Span::seconds(600) }));
        }
        story.done(SHUT_DOWN);
        story.plan();
        assert_eq!(progress_text(&story.state), "the shutdown waits for the reboot of node-1");
        assert!(!shutdown::is_awaited(&story.state, story.now), "the node would wait for itself");
        story.pass(Span::seconds(if is_late {
            600
        } else if by_update {
            59
        } else {
            599
        }));
        reboot(&mut story, N1);
        assert_eq!((story.state.shutdown().is_none(), work_under_way(&story.state)), (is_late, None));
        reboot(&mut story, N1);
        assert!(story.state.shutdown().is_none());
    }
}

#[test]
fn shutdown_waits_for_an_update_program_and_the_update_for_the_shutdown() {
    let mut story = cluster();
    update(&mut story, UpdateStep::Program);
    story.done(SHUT_DOWN);
    story.plan();
    assert_eq!(progress_text(&story.state), "the shutdown waits for the end of the update program on node-1");
    let Next::RunProgram { node, run } = next(&story) else { panic!("{:?}", next(&story)) };
    let end = ProgramEnd { fault: String::new(), output: String::new(), is_reboot_due: true };
    story.done(Command::Update(update_steps::after_program(&story.state, node, run, &end)));
    assert_eq!((work_under_way(&story.state), next(&story)), (None, Next::Wait("the cluster to resume".to_owned())));
}

#[test]
fn container_that_blocks_a_drain_gets_advice_that_helps_and_is_named_by_a_shutdown() {
    let mut story = cluster();
    let db = story.run(ContainerSpec { possible_owners: [N1].into(), ..spec("db") });
    intent(&mut story, N1, IntentOrder::Drain);
    let remedy = &drain_blockers(&story.state, N1)[0].remedy;
    assert!(remedy.contains("to its possible owners"), "{remedy}");
    story.done(SHUT_DOWN);
    story.plan();
    story.close(db, End::Stopped);
    let text = progress_text(&story.state);
    assert!(text.ends_with("db will stay down, because node-1 is drained: `quoratectl node return node-1` ends that"));
}
