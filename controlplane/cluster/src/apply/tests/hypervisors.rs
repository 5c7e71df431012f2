//! The end of a lease proves nothing about a virtual node, until an admin has confirmed that it is never paused.

use std::sync::Arc;

use crate::query::placement::without_standby;
use crate::test_cluster::*;
use crate::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// Returns a cluster at `level` whose first two nodes are virtual, with a container on the first.
fn virtual_cluster(level: u32) -> (TestCluster, ContainerId) {
    let mut story = TestCluster::with_nodes(2);
    story.state = State::restore(PersistentState { feature_level: level, ..story.state.persistent().clone() });
    let web = story.run(ContainerSpec { preferred_owners: [[N1].into()].into(), ..spec("web") });
    for node in [N1, N2] {
        let machine = Arc::new(Machine { hypervisor: "KVM".into(), ..Machine::default() });
        let (incarnation, report) = (story.incarnation(node), Arc::new(NodeReport { machine, ..Default::default() }));
        story.done(Command::ReportNode { node, incarnation, report });
    }
    (story, web)
}

fn confirm(story: &mut TestCluster, nodes: &[NodeId], is_never_paused: bool) {
    story.done(Command::SetNeverPaused { nodes: nodes.to_vec(), is_never_paused });
}

fn obstacle(story: &TestCluster, has_power_switch: bool) -> Option<String> {
    without_standby(&story.state, Revision(0), |_| has_power_switch).pop().map(|it| it.reason)
}

#[test]
fn virtual_node_is_fenced_by_a_power_switch_and_not_by_time() {
    let (mut story, web) = virtual_cluster(level::V0_7);
    assert_eq!(obstacle(&story, true), None);
    story.begin_fencing(N1, FenceCause::Silence).expect("silence may fence");
    assert!(matches!(story.events.last(), Some(Event::FencingAwaitsOperator { reason, .. }) if reason.contains("KVM")));
    assert!(matches!(story.record_fenced(N1, lease_over()), Err(Rejected::NotProof { .. })));
    assert_eq!(story.on(web), Some(N1));

    story.record_fenced(N1, Proof::Confirmed { method: "virsh".into(), evidence: "off".into() }).expect("it is proof");
    assert_eq!(story.on(web), None);
}

#[test]
fn one_named_command_lets_time_count_until_it_is_taken_back() {
    let (mut story, web) = virtual_cluster(level::V0_7);
    let reason = obstacle(&story, false).expect("it cannot fail over");
    assert!(reason.ends_with("`quoratectl node confirm-never-paused node-1 node-2`"), "{reason}");
    confirm(&mut story, &[N1, N2], true);
    assert_eq!(obstacle(&story, false), None);

    confirm(&mut story, &[N1], false);
    assert!(obstacle(&story, false).is_some_and(|reason| reason.ends_with("confirm-never-paused node-1`")));
    story.refused(Command::SetNeverPaused { nodes: vec![N1, NodeId(9)], is_never_paused: true });
    confirm(&mut story, &[N1], true);
    story.lose(N1);
    assert_eq!(story.on(web), None);
}

#[test]
fn existing_node_is_doubted_from_the_upgrade_on() {
    let (mut story, _) = virtual_cluster(level::FLOOR);
    assert_eq!(obstacle(&story, false), None);
    story.done(Command::RaiseLevel { level: level::V0_7 });
    assert!(obstacle(&story, false).is_some());
}
