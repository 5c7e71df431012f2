//! The cluster shuts down in order, keeps its machines for as long as that takes, and resumes where it was.

use std::sync::Arc;

use crate::command::GroupCommand;
use crate::planner::{Leave, begin_leaving, may_leave};
use crate::query::shutdown::{self, TOGETHER_WITHIN, may_member_end};
use crate::test_cluster::*;
use crate::*;

const N1: NodeId = NodeId(1);
const STOPS: Order = Order::Stop { then: AfterStop::Restart };

fn cluster() -> TestCluster {
    let mut story = TestCluster::with_nodes(2);
    for node in (1..=3).map(NodeId) {
        let report = Arc::new(NodeReport { feature_level: level::NEWEST, ..NodeReport::default() });
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    }
    story
}

/// Returns `db`, and `web`, which needs it.
fn group(story: &mut TestCluster) -> [ContainerId; 2] {
    story.done(Command::Group(GroupCommand::Add { group: name("shop"), spec: Arc::default() }));
    [("db", ""), ("web", "db")].map(|(called, after)| {
        let member = GroupMember { group: name("shop"), after: after.parse().expect("a condition"), optional: false };
        story.run(ContainerSpec { group: Some(Arc::new(member)), stop_grace: Span::seconds(30), ..spec(called) })
    })
}

fn power(story: &mut TestCluster, command: PowerCommand) {
    story.done(Command::Power(command));
    story.plan();
}

fn note(story: &mut TestCluster, member: u64, action: Option<PowerAction>, absent: &[u64]) {
    let absent = absent.iter().copied().map(MemberId).collect();
    power(story, PowerCommand::NoteMember { member: MemberId(member), action, absent, is_certain: true });
}

fn announce(story: &mut TestCluster, node: NodeId) {
    for command in begin_leaving(&story.state, node, Leave::Drain) {
        story.done(command);
    }
    story.plan();
}

fn stop(story: &mut TestCluster, container: ContainerId) {
    assert_eq!(story.order(container), STOPS);
    story.close(container, End::Stopped);
    story.plan();
}

fn boot(story: &mut TestCluster, node: NodeId) {
    story.register(node, u128::from(story.state.revision().0), false, facts(8)).expect("it registers");
    story.plan();
    story.plan();
}

fn may_end(story: &TestCluster, member: u64) -> bool {
    may_member_end(&story.state, MemberId(member), TOGETHER_WITHIN, story.now)
}

#[test]
fn containers_stop_in_reverse_order_and_nothing_begins_until_the_cluster_resumes() {
    let mut story = cluster();
    let [db, web] = group(&mut story);
    power(&mut story, PowerCommand::ShutDown { within: None });
    assert_eq!(story.order(db), Order::Run);
    stop(&mut story, web);
    stop(&mut story, db);
    let new = story.create(spec("new"));
    let before = story.state.power().clone();
    power(&mut story, PowerCommand::ShutDown { within: None });
    assert_eq!((story.state.power(), [db, web, new].map(|it| story.on(it))), (&before, [None; 3]));
    assert!(
        story.refused(Command::MoveContainer { container: new, target: None }).to_string().contains("is shut down")
    );
    power(&mut story, PowerCommand::Resume);
    assert_eq!((story.on(db), story.on(web), story.on(new).is_some()), (Some(N1), None, true));
}

#[test]
fn container_stops_out_of_turn_to_have_its_grace_before_the_time_limit() {
    let mut story = cluster();
    let [db, _] = group(&mut story);
    power(&mut story, PowerCommand::ShutDown { within: Some(Span::seconds(50)) });
    for (seconds, order) in [(10, Order::Run), (6, STOPS)] {
        story.pass(Span::seconds(seconds));
        story.plan();
        assert_eq!(story.order(db), order);
    }
}

#[test]
fn boot_ends_a_shutdown_and_containers_wait_the_boot_grace_for_their_node() {
    for returns in [true, false] {
        let mut story = cluster();
        let web = story.run(spec("web"));
        power(&mut story, PowerCommand::ShutDown { within: None });
        story.lose(NodeId(2));
        boot(&mut story, NodeId(2));
        stop(&mut story, web);
        assert!(story.state.shutdown().is_some(), "that node had booted before the end");
        for node in [N1, NodeId(2)] {
            announce(&mut story, node);
            story.record_fenced(node, Proof::Left).expect("it has left");
        }
        boot(&mut story, NodeId(2));
        story.pass(Span::seconds(50));
        story.plan();
        assert_eq!((story.state.shutdown(), story.on(web)), (None, None));
        if returns {
            boot(&mut story, N1);
        }
        story.pass(Span::seconds(11));
        story.plan();
        assert_eq!(story.on(web), Some(if returns { N1 } else { NodeId(2) }));
    }
}

#[test]
fn power_off_that_costs_the_majority_stops_all_but_kept_containers() {
    for absent in [&[][..], &[3]] {
        let mut story = cluster();
        let web = story.run(spec("web"));
        let kept = story.run(ContainerSpec { on_quorum_loss: OnQuorumLoss::Keep, ..spec("kept") });
        assert!(!may_end(&story, 3), "the log lacks its notice");
        note(&mut story, 3, Some(PowerAction::PowerOff), &[]);
        assert!(may_end(&story, 3) && !story.state.is_going_off());
        note(&mut story, 2, Some(PowerAction::PowerOff), absent);
        assert!(!may_end(&story, 2));
        stop(&mut story, web);
        assert!(may_end(&story, 2) && story.order(kept) == Order::Run);
        note(&mut story, 2, None, &[3]);
        story.plan();
        assert_eq!(story.on(web), Some(N1));
    }
}

#[test]
fn reboot_that_costs_the_majority_moves_and_stops_nothing_but_waits_for_nodes_that_leave() {
    let mut story = cluster();
    let web = story.run(spec("web"));
    note(&mut story, 1, Some(PowerAction::Reboot), &[3]);
    announce(&mut story, N1);
    assert!(story.order(web) == Order::Run && !may_end(&story, 1));
    assert!(may_leave(&story.state, N1, (TOGETHER_WITHIN, Span::seconds(60)), story.now));
    story.record_fenced(N1, Proof::Left).expect("it has left");
    story.plan();
    assert!(story.on(web).is_none() && may_end(&story, 1));
}

#[test]
fn empty_node_stays_for_the_containers_of_others_when_all_nodes_leave() {
    let mut story = cluster();
    let web = story.run(spec("web"));
    (1..=3).for_each(|node| announce(&mut story, NodeId(node)));
    let leaves =
        |story: &TestCluster| may_leave(&story.state, NodeId(3), (Span::seconds(61), Span::seconds(60)), story.now);
    assert!(!leaves(&story));
    stop(&mut story, web);
    assert!(leaves(&story));
}

#[test]
fn node_that_is_returned_after_it_began_to_leave_takes_the_containers_of_the_next() {
    let mut story = cluster();
    let web = story.run(spec("web"));
    announce(&mut story, NodeId(2));
    story.done(Command::SetNodeIntent { node: NodeId(2), intent: IntentOrder::Return });
    [NodeId(3), N1].into_iter().for_each(|node| announce(&mut story, node));
    assert!(matches!(story.order(web), Order::Prepare { target: NodeId(2), .. }));
}

#[test]
fn paused_container_of_an_older_agent_is_stopped_only_after_its_thaw() {
    let mut story = cluster();
    let report = Arc::new(NodeReport { feature_level: level::MOVING_IN, ..NodeReport::default() });
    story.done(Command::ReportNode { node: N1, incarnation: story.incarnation(N1), report });
    let web = story.run(ContainerSpec { on_quorum_loss: OnQuorumLoss::Pause, ..spec("web") });
    story.suspects.insert(N1);
    power(&mut story, PowerCommand::ShutDown { within: None });
    story.suspects.clear();
    story.done(Command::RegisterNode(Box::new(Registration {
        node: N1,
        ends: story.incarnation(N1),
        boot: story.health(N1).boot().expect("it is up"),
        empty: false,
        facts: facts(8),
        run: AgentRun(0),
        paused: [(web, Epoch(1))].into(),
        paused_for: Span::seconds(5),
    })));
    for (seconds, order) in [(1, Order::Run), (2, STOPS)] {
        story.pass(Span::seconds(seconds));
        story.plan();
        assert_eq!(story.order(web), order);
    }
}

#[test]
fn kept_container_of_a_fenced_node_is_named_and_not_waited_for() {
    let mut story = cluster();
    story.run(ContainerSpec { on_quorum_loss: OnQuorumLoss::Keep, ..spec("kept") });
    story.lose(N1);
    power(&mut story, PowerCommand::ShutDown { within: None });
    assert!(!shutdown::is_awaited(&story.state, story.now));
    assert!(shutdown::alarm(&story.state).is_some_and(|alarm| alarm.text.to_string().contains("kept may still run")));
}

#[test]
fn start_during_a_shutdown_leaves_a_container_on_its_node() {
    let mut story = cluster();
    let web = story.run(spec("web"));
    power(&mut story, PowerCommand::ShutDown { within: None });
    stop(&mut story, web);
    story.done(Command::SetDesired { container: web, desired: Desired::Running });
    for node in [N1, NodeId(2)] {
        story.record_fenced(node, Proof::Left).expect("it has left");
    }
    boot(&mut story, NodeId(2));
    assert_eq!(story.on(web), None);
    boot(&mut story, N1);
    story.pass(Span::seconds(11));
    story.plan();
    assert_eq!(story.on(web), Some(N1));
}

#[test]
fn shutdown_waits_for_a_reboot_for_as_long_as_that_is_expected() {
    for (minutes, is_awaited) in [(3, true), (11, false)] {
        let mut story = cluster();
        story.done(Command::Work(command::WorkCommand::ExpectReboot { node: N1, within: Span::seconds(600) }));
        story.record_fenced(N1, Proof::Left).expect("it has left");
        story.done(Command::Power(PowerCommand::ShutDown { within: None }));
        story.plan();
        story.pass(Span::seconds(minutes * 60));
        assert_eq!(crate::query::shutdown::work_under_way(&story.state.at(story.now)).is_some(), is_awaited);
        story.register(N1, 77, false, crate::test_cluster::facts(8)).expect("it is back");
        story.plan();
        assert_eq!(story.state.shutdown().is_some(), is_awaited, "after {minutes} min");
    }
}
