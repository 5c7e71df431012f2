//! Reports of nodes: only the current incarnation is believed, and every field is limited.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::{Command, Rejected};
use crate::event::Event;
use crate::model::fence::{FenceCause, Proof};
use crate::model::ids::{Incarnation, NodeId};
use crate::model::report::{NodeReport, PathFinding, StorageFinding};
use crate::test_cluster::{TestCluster, facts, name};

const NODE: NodeId = NodeId(1);

fn report(fault: &str) -> Arc<NodeReport> {
    let finding = StorageFinding { fault: fault.into(), ..StorageFinding::default() };
    Arc::new(NodeReport { storages: Arc::new(BTreeMap::from([(name("shared"), finding)])), ..NodeReport::default() })
}

fn says(story: &TestCluster, fault: &str) -> Command {
    Command::ReportNode { node: NODE, incarnation: story.incarnation(NODE), report: report(fault) }
}

/// Returns the events about storages, oldest first.
fn news(story: &TestCluster) -> Vec<String> {
    let about = |event: &&Event| matches!(event, Event::StorageLost { .. } | Event::StorageBack { .. });
    story.events.iter().filter(about).map(ToString::to_string).collect()
}

#[test]
fn only_a_storage_that_is_lost_or_back_is_news() {
    let mut story = TestCluster::with_nodes(1);
    for fault in ["", "it hangs", "it hangs", "its path is no folder", "", ""] {
        let command = says(&story, fault);
        story.done(command);
    }
    let lost = "node-1 has lost storage shared: it hangs; containers that need it cannot run there";
    assert_eq!(news(&story), [lost, "node-1 has storage shared again"]);
}

#[test]
fn only_a_network_that_is_lost_or_back_is_news() {
    let mut story = TestCluster::with_nodes(1);
    let incarnation = story.incarnation(NODE);
    let before = story.events.len();
    for fault in ["", "it is down", "it is down", "there is none", "", ""] {
        let networks = Arc::new(BTreeMap::from([(name("lan"), fault.into())]));
        let report = Arc::new(NodeReport { networks, ..NodeReport::default() });
        story.done(Command::ReportNode { node: NODE, incarnation, report });
    }
    let told: Vec<String> = story.events[before..].iter().map(ToString::to_string).collect();
    let lost = "node-1 has no network lan: it is down; containers that need it cannot run there";
    assert_eq!(told, [lost, "node-1 has network lan now"]);

    // When containers begin to be moved because of it, an event must wake the planner.
    let networks = Arc::new(BTreeMap::from([(name("lan"), "it is down".into())]));
    for (networks_lost, news) in
        [(Arc::default(), 1), (Arc::new([name("lan")].into()), 1), (Arc::new([name("lan")].into()), 0)]
    {
        let before = story.events.len();
        let report = Arc::new(NodeReport { networks: Arc::clone(&networks), networks_lost, ..NodeReport::default() });
        story.done(Command::ReportNode { node: NODE, incarnation, report });
        assert_eq!(story.events.len() - before, news);
    }
}

#[test]
fn one_of_several_ways_to_a_member_that_is_cut_is_news() {
    let mut story = TestCluster::with_nodes(1);
    let member = story.state.members().next().expect("a member").clone();
    story.done(Command::AddMember {
        name: name("two-ways"),
        peer_address: "10.0.0.2:1,10.1.0.2:1".into(),
        api_address: "h:1".into(),
        secret: member.secret,
    });
    let two_ways = story.state.members().last().expect("it was added").id;
    let mut finds = |paths: &[(&str, bool)]| {
        let found =
            |(address, works): &(&str, bool)| (Arc::from(*address), PathFinding { member: two_ways, works: *works });
        let report = NodeReport { paths: Arc::new(paths.iter().map(found).collect()), ..NodeReport::default() };
        let incarnation = story.incarnation(NODE);
        let before = story.events.len();
        story.done(Command::ReportNode { node: NODE, incarnation, report: Arc::new(report) });
        story.events[before..].iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let (one, other) = ("10.0.0.2:1", "10.1.0.2:1");
    assert_eq!(finds(&[(one, true), (other, true)]), Vec::<String>::new());
    let lost = "node-1 cannot reach two-ways at 10.1.0.2:1 and uses another address";
    assert_eq!(finds(&[(one, true), (other, false)]), [lost]);
    assert_eq!(finds(&[(one, true), (other, false)]), Vec::<String>::new(), "said once");
    assert_eq!(finds(&[(one, true), (other, true)]), ["node-1 reaches two-ways at 10.1.0.2:1 again"]);
    assert_eq!(finds(&[("10.9.0.2:1", false)]), Vec::<String>::new(), "an address it has no more");
}

#[test]
fn a_shared_storage_is_what_the_first_node_found_there() {
    let mut story = TestCluster::with_nodes(2);
    let found = |mark: &str, fault: &str| {
        let finding = StorageFinding { mark: mark.into(), fault: fault.into(), ..StorageFinding::default() };
        let storages = Arc::new(BTreeMap::from([(name("shared"), finding)]));
        Arc::new(NodeReport { storages, ..NodeReport::default() })
    };
    let mark = |story: &TestCluster| story.state.storage(&name("shared")).expect("there").mark.to_string();
    for (node, said, fault, known) in
        [(1, "lost", "it hangs", ""), (2, "first", "", "first"), (1, "second", "", "first"), (2, "", "", "first")]
    {
        let node = NodeId(node);
        let incarnation = story.incarnation(node);
        story.done(Command::ReportNode { node, incarnation, report: found(said, fault) });
        assert_eq!(mark(&story), known);
    }
    let told = story.events.iter().filter(|event| matches!(event, Event::StorageMarked { .. })).count();
    assert_eq!(told, 1);
}

#[test]
fn report_of_another_incarnation_or_of_nobody_is_refused() {
    let mut story = TestCluster::with_nodes(1);
    let current = story.incarnation(NODE);
    for given in [Incarnation(0), Incarnation(current.0 - 1), Incarnation(current.0 + 1)] {
        let refused = story.outcome(Command::ReportNode { node: NODE, incarnation: given, report: report("") });
        assert_eq!(refused, Err(Rejected::StaleIncarnation { node: NODE, given, current }));
    }
    let nobody = Command::ReportNode { node: NodeId(99), incarnation: current, report: report("") };
    assert_eq!(story.outcome(nobody).expect_err("there is no such node").code(), "not-found");
    story.done(Command::BeginFencing {
        node: NODE,
        incarnation: current,
        cause: FenceCause::Operator { reason: "it smokes".into() },
    });
    let late = says(&story, "");
    assert_eq!(story.outcome(late).expect_err("it is being fenced").code(), "stale-incarnation");
    assert_eq!(story.state.node_report(NODE), None);
}

#[test]
fn what_a_node_said_outlives_its_incarnation_and_ends_with_the_node() {
    let mut story = TestCluster::with_nodes(1);
    let command = says(&story, "it hangs");
    story.done(command);
    let said = story.state.node_report(NODE).cloned().expect("it was said");
    let incarnation = story.incarnation(NODE);
    story.done(Command::RecordFenced { node: NODE, incarnation, proof: Proof::Left });
    story.register(NODE, 77, false, facts(8)).expect("it comes back");
    assert_eq!(story.state.node_report(NODE), Some(&said), "until the new incarnation has looked");
    let incarnation = story.incarnation(NODE);
    story.done(Command::RecordFenced { node: NODE, incarnation, proof: Proof::Left });
    story.done(Command::RemoveNode { node: NODE });
    assert_eq!(story.state.node_report(NODE), None);
}

#[test]
fn report_that_would_fill_the_log_is_refused() {
    let mut story = TestCluster::with_nodes(1);
    let incarnation = story.incarnation(NODE);
    let many = (0..2_000).map(|number| (name(&format!("s{number}")), StorageFinding::default())).collect();
    for report in [
        Arc::new(NodeReport { storages: Arc::new(many), ..NodeReport::default() }),
        report(&"x".repeat(5_000)),
        report("a\u{1b}[2J"),
    ] {
        let refused = story.outcome(Command::ReportNode { node: NODE, incarnation, report });
        assert_eq!(refused.expect_err("it is too much").field(), Some("report.storages"));
    }
}
