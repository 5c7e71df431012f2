//! Containers that stay with their node: after a failure there, after the node's return, and after its removal.

use std::sync::Arc;

use crate::command::{ChangeOfSpec, Command, GroupCommand, IntentOrder};
use crate::level::RULES;
use crate::model::container::*;
use crate::model::fence::Proof;
use crate::model::group::GroupSpec;
use crate::model::ids::NodeId;
use crate::model::node::Role;
use crate::model::planned_work::RETURN_AWAITED;
use crate::model::storage::StorageKind;
use crate::model::time::Span;
use crate::planner::{self, Observed as Seen, drain_blockers};
use crate::state::{PersistentState, State};
use crate::test_cluster::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn with_neighbour() -> TestCluster {
    let mut story = TestCluster::with_nodes(2);
    for (called, node) in [("first", N1), ("second", N2)] {
        story.run(ContainerSpec { possible_owners: [node].into(), ..spec(called) });
    }
    story
}

#[test]
fn unhealthy_container_restarts_on_its_node() {
    let mut story = with_neighbour();
    let web = story.run(ContainerSpec { class: Class::None, ..spec("web") });
    story.run(ContainerSpec { possible_owners: [N1].into(), ..spec("ballast") });
    story.close(web, End::Unhealthy { reason: "no answer".into() });
    story.pass(Span::seconds(5));
    story.plan();
    assert_eq!(story.on(web), Some(N1));
}

#[test]
fn container_that_ends_on_a_cordoned_node_restarts_there() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(ContainerSpec { possible_owners: [N1].into(), ..spec("web") });
    story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Cordon });
    story.close(web, End::Exited(Exit::Unknown));
    story.pass(Span::seconds(5));
    story.plan();
    assert_eq!(story.on(web), Some(N1));
}

#[test]
fn container_of_class_none_starts_again_when_its_node_is_back() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(ContainerSpec { class: Class::None, ..spec("web") });
    story.lose(N1);
    story.plan();
    assert_eq!(story.on(web), None);
    story.register(N1, 77, false, facts(8)).expect("it is fenced");
    story.plan();
    assert_eq!(story.on(web), Some(N1));
}

#[test]
fn container_of_class_none_starts_again_when_its_drained_node_returns() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(ContainerSpec { class: Class::None, ..spec("web") });
    story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Drain });
    story.lose(N1);
    story.register(N1, 77, false, facts(8)).expect("it is fenced");
    story.plan();
    assert_eq!(story.on(web), None);
    story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Return });
    story.plan();
    assert_eq!(story.on(web), Some(N1));
}

#[test]
fn node_that_has_spoken_and_does_not_register_is_given_up() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    story.record_fenced(N1, Proof::Guard).expect("a proof");
    story.plan();
    assert_eq!(story.on(web), None);
    story.pass(RETURN_AWAITED);
    story.plan();
    assert_eq!(story.on(web), Some(N2));
}

#[test]
fn old_rules_hold_until_every_member_reads_the_new_ones() {
    let mut story = TestCluster::with_nodes(2);
    story.state = State::restore(PersistentState { feature_level: 0, ..story.state.persistent().clone() });
    let web = story.run(spec("web"));
    story.record_fenced(N1, Proof::Guard).expect("a proof");
    assert_eq!(story.reason(web), Unplaced::Displaced { from: N1 });
    let raises = |level| {
        let plan = planner::plan(&story.state, &Seen { read_by_all: Some(level), ..Seen::default() }, story.now);
        plan.commands.into_iter().find(|command| matches!(command, Command::RaiseLevel { .. }))
    };
    assert_eq!(raises(RULES - 1), None);
    let raise = raises(crate::level::NEWEST).expect("all read it");
    story.done(raise);
    assert!(story.state.has_level(RULES));
}

#[test]
fn nothing_is_placed_on_a_node_before_its_first_report() {
    let mut story = TestCluster::with_nodes(1);
    story.create(spec("web"));
    let observed = Seen { unreported: [N1].into(), ..Seen::default() };
    assert_eq!(planner::plan(&story.state, &observed, story.now).commands, []);
}

#[test]
fn drain_waits_until_a_new_node_has_tried_its_criu() {
    let mut story = TestCluster::with_nodes(2);
    story.run(spec("web"));
    story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Drain });
    let moves =
        |awaits_proof| planner::plan(&story.state, &Seen { awaits_proof, ..Seen::default() }, story.now).commands;
    assert_eq!((moves(true).len(), moves(false).len()), (0, 1));
}

#[test]
fn drain_gives_up_a_target_that_never_gets_ready() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(ContainerSpec { possible_owners: [N1, N2].into(), ..spec("web") });
    story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Drain });
    story.plan();
    let epoch = story.container(web).epoch;
    story.done(Command::AbortHandover {
        container: web,
        epoch,
        reason: story.state.storable(&crate::Reason::TargetWasLate),
    });
    assert_eq!(story.plan(), 0);
    assert!(drain_blockers(&story.state, N1)[0].text.contains("the target node was not ready in time"));
}

#[test]
fn removed_node_may_stay_an_owner() {
    let mut story = TestCluster::with_nodes(2);
    let web = ContainerSpec { possible_owners: [N1, N2].into(), ..spec("web") };
    story.run(web.clone());
    story.lose(N2);
    story.done(Command::RemoveNode { node: N2 });
    let (spec, change) = (Arc::new(ContainerSpec { priority: 7, ..web }), ChangeOfSpec::AtNextStart);
    story.done(Command::ApplyContainer {
        spec,
        annotations: Arc::default(),
        desired: Desired::Running,
        change,
        if_revision: None,
    });
    let group = |owner| {
        let spec = Arc::new(GroupSpec { possible_owners: [owner].into(), ..GroupSpec::default() });
        Command::Group(GroupCommand::Apply { group: name("shop"), spec })
    };
    story.done(group(N2));
    story.refused(group(NodeId(99)));
}

#[test]
fn machine_that_joins_again_gets_its_local_files_back_on_request() {
    let mut story = TestCluster::with_nodes(1);
    story.done(Command::RegisterStorage { name: name("own"), kind: StorageKind::Local { path: "/own".into() } });
    let web = story.run(ContainerSpec { storage: name("own"), ..spec("web") });
    assert!(planner::stranded(&story.state, N1).is_some_and(|warning| warning.contains("web")));
    story.lose(N1);
    story.done(Command::RemoveNode { node: N1 });
    let again = story.node(Role::Active, 8);
    story.plan();
    assert_eq!(story.on(web), None, "nobody knows that this is the same machine");
    story.done(Command::MoveContainer { container: web, target: Some(again) });
    assert_eq!((story.on(web), story.container(web).home), (Some(again), Some(again)));
}
