//! Networks change while containers use them, and nothing counts as well without evidence.

use std::sync::Arc;

use super::networks::{at, network, plugged};
use crate::agent::Interface;
use crate::query::evidence::{self, Missing};
use crate::query::placement::without_standby;
use crate::test_cluster::*;
use crate::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn address(text: &str) -> Address {
    Address(text.parse().expect("an address"))
}

fn site() -> TestCluster {
    let mut story = TestCluster::bare();
    [N1, N2].into_iter().for_each(|_| _ = plugged(&mut story));
    story.done(network("lan", "10.0.0.0/24", ("10.0.0.100", "10.0.0.110")));
    [N1, N2].into_iter().for_each(|node| reports(&mut story, node, |_| {}));
    story
}

/// The node finds everything in order, except for `change`.
fn reports(story: &mut TestCluster, node: NodeId, change: impl FnOnce(&mut NodeReport)) {
    let storage = StorageFinding { late_writes: LateWrites::Refused, ..StorageFinding::default() };
    let mut report = NodeReport {
        feature_level: level::SITE,
        storages: Arc::new([(name("shared"), storage)].into()),
        networks: Arc::new([(name("lan"), "".into())].into()),
        test_frames: Arc::new([(name("lan"), true)].into()),
        ..NodeReport::default()
    };
    change(&mut report);
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report: Arc::new(report) });
}

fn drops_frames(report: &mut NodeReport) {
    report.networks = Arc::new([(name("lan"), "its firewall drops a test frame".into())].into());
    report.networks_lost = Arc::new([name("lan")].into());
    report.test_frames = Arc::new([(name("lan"), false)].into());
}

fn update(story: &TestCluster, change: impl FnOnce(&mut Subnet, &mut Access)) -> Command {
    let plan = &story.state.network(&name("lan")).expect("registered").plan;
    let (mut subnet, mut access) = (plan.subnet, plan.access().expect("public").clone());
    change(&mut subnet, &mut access);
    let plan = Arc::new(NetworkPlan { subnet, mtu: None, role: NetworkRole::Public(access) });
    Command::Network(NetworkCommand::Update { network: name("lan"), plan })
}

fn renumbered(story: &TestCluster, to: &str) -> Command {
    update(story, |subnet, access| {
        *subnet = format!("{to}.0/24").parse().expect("a subnet");
        access.gateway = Some(address(&format!("{to}.1")));
        access.pool = Pool { first: address(&format!("{to}.100")), last: address(&format!("{to}.110")) };
    })
}

/// Returns the address and the gateway that its node is told.
fn told(story: &TestCluster, id: ContainerId) -> String {
    let interfaces = Interface::in_force(&story.state, story.container(id)).expect("its network exists");
    format!("{} via {}", interfaces[0].address, interfaces[0].gateway.expect("a gateway"))
}

fn outdated(story: &TestCluster) -> Vec<String> {
    evidence::outdated_networks(&story.state).map(|(subject, _)| subject).collect()
}

/// Ends the epoch, and lets the planner begin the next.
fn fail_over(story: &mut TestCluster, id: ContainerId) {
    story.lose(story.on(id).expect("it runs"));
    story.plan();
    assert!(story.on(id).is_some());
}

#[test]
fn new_subnet_renumbers_and_a_running_container_follows_at_its_next_start() {
    let mut story = site();
    let (web, db) = (story.run(at("web", &[("lan", None)])), story.run(at("db", &[("lan", Some("10.0.0.7"))])));
    let epoch = story.container(web).epoch;
    story.done(renumbered(&story, "10.5.0"));
    story.plan();
    assert_eq!((told(&story, web), story.container(web).epoch), ("10.0.0.100 via 10.0.0.1".into(), epoch));
    assert_eq!(story.container(db).spec.networks[0].address, Some(address("10.5.0.7")));
    assert_eq!(outdated(&story), ["web", "db"]);
    let reuse = story.refused(network("old", "10.0.0.0/24", ("10.0.0.100", "10.0.0.110"))).to_string();
    assert!(reuse.contains("web still runs with the address 10.0.0.100"), "{reuse}");
    fail_over(&mut story, web);
    assert_eq!(told(&story, web), "10.5.0.100 via 10.5.0.1");
    assert!(!outdated(&story).contains(&"web".into()));
}

#[test]
fn change_that_is_taken_back_needs_no_restart() {
    let mut story = site();
    let web = story.run(at("web", &[("lan", None)]));
    let before = story.container(web).clone();
    story.done(renumbered(&story, "10.5.0"));
    story.done(renumbered(&story, "10.0.0"));
    let after = story.container(web);
    assert_eq!((&after.addresses, &after.begun_as, &after.placement), (&before.addresses, &None, &before.placement));
    story.done(update(&story, |_, access| access.pool.last = address("10.0.0.200")));
    assert_eq!(outdated(&story), [""; 0], "a pool concerns no running container");
}

#[test]
fn change_that_would_cost_an_address_is_refused() {
    let mut story = site();
    story.run(at("web", &[("lan", None)]));
    story.run(at("db", &[("lan", Some("10.0.0.200"))]));
    let mut refusal = |change: fn(&mut Subnet, &mut Access)| story.refused(update(&story, change)).to_string();
    let smaller = refusal(|subnet, _| *subnet = "10.0.0.0/25".parse().expect("a subnet"));
    assert!(smaller.contains("no place for the fixed address 10.0.0.200 of db"), "{smaller}");
    let gateway = refusal(|_, access| access.gateway = Some(address("10.0.0.100")));
    assert!(gateway.contains("10.0.0.100 is the address of web"), "{gateway}");
}

#[test]
fn container_that_names_the_address_may_be_the_gateway() {
    let mut story = site();
    let mut older = site();
    older.state =
        State::restore(PersistentState { feature_level: level::SITE - 1, ..older.state.persistent().clone() });
    let spec = Arc::new(at("router", &[("lan", Some("10.0.0.1"))]));
    let refusal =
        older.refused(Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Stopped });
    assert_eq!(refusal.to_string(), "networks: 10.0.0.1 is the gateway of lan");

    let router = story.run(at("router", &[("lan", Some("10.0.0.1"))]));
    assert_eq!(told(&story, router), "10.0.0.1 via 10.0.0.1");
}

/// Stores a lease of `leased` for the first interface of the container.
fn lease(story: &mut TestCluster, id: ContainerId, leased: &str, router: &str) {
    let container = story.container(id);
    let link = container.links(story.state.cluster(), &container.spec).remove(0);
    let grant = DhcpGrant::new(address(leased), None, Span::seconds(600));
    let grant = DhcpGrant { router: Some(address(router)), ..grant };
    let (epoch, network, hardware, client_id) = (container.epoch, link.network, link.hardware, link.options.client_id);
    let lease = DhcpLease { container: id, epoch, network, hardware, client_id, since: story.now, grant };
    story.done(Command::Network(NetworkCommand::StoreLease { lease: Arc::new(lease), former: link.address }));
}

fn site_with_dhcp() -> TestCluster {
    let mut story = site();
    story.done(update(&story, |subnet, access| (access.dhcp, access.pool) = (true, subnet.usable())));
    story
}

#[test]
fn lease_that_confirms_the_gateway_changes_no_other_running_container() {
    let mut story = site_with_dhcp();
    let [web, db] = ["web", "db"].map(|called| story.create(at(called, &[("lan", None)])));
    lease(&mut story, web, "10.0.0.50", "10.0.0.2");
    story.plan();
    lease(&mut story, db, "10.0.0.51", "10.0.0.1");
    assert_eq!((told(&story, web), outdated(&story)), ("10.0.0.50 via 10.0.0.1".into(), vec!["web".into()]));
}

#[test]
fn new_bridge_that_a_node_lacks_stops_no_container_on_the_old_one() {
    let mut story = site();
    let web = story.run(at("web", &[("lan", None)]));
    let (own, epoch) = (story.on(web).expect("it runs"), story.container(web).epoch);
    story.done(update(&story, |_, access| access.bridge = "br1".into()));
    reports(&mut story, own, |report| {
        report.networks = Arc::new([(name("lan"), "there is no bridge br1".into())].into());
        (report.networks_lost, report.test_frames) = (Arc::new([name("lan")].into()), Arc::default());
    });
    story.plan();
    assert_eq!((story.on(web), story.container(web).epoch, story.order(web)), (Some(own), epoch, Order::Run));
    story.done(update(&story, |_, access| access.bridge = "br0".into()));
    story.plan();
    assert_eq!((outdated(&story), story.container(web).epoch, story.order(web)), (vec![], epoch, Order::Run));
}

#[test]
fn dhcp_network_follows_the_router_of_its_leases() {
    let mut story = site_with_dhcp();
    let web = story.create(at("web", &[("lan", None)]));
    lease(&mut story, web, "10.0.0.50", "10.0.0.1");
    story.plan();
    lease(&mut story, web, "10.0.0.50", "10.0.0.2");
    assert_eq!((told(&story, web), outdated(&story)), ("10.0.0.50 via 10.0.0.1".into(), vec!["web".into()]));
    fail_over(&mut story, web);
    assert_eq!((told(&story, web), outdated(&story)), ("10.0.0.50 via 10.0.0.2".into(), vec![]));
}

#[test]
fn container_is_known_to_work_only_with_all_checks_of_its_node() {
    let mut story = site();
    let web = story.run(at("web", &[("lan", None)]));
    let node = story.on(web).expect("it runs");
    let mut missing = |change: fn(&mut NodeReport)| {
        reports(&mut story, node, change);
        evidence::missing(&story.state, story.container(web))
    };
    assert_eq!(missing(|_| {}), None);
    assert_eq!(missing(|it| it.test_frames = Arc::default()), Some(Missing::TestFrame(name("lan"))));
    assert_eq!(missing(|it| it.storages = Arc::default()), Some(Missing::Storage(name("shared"))));
    assert_eq!(missing(|it| (it.feature_level, it.test_frames) = (16, Arc::default())), Some(Missing::Upgrade));
}

#[test]
fn lost_ability_of_the_other_node_is_a_fault_and_an_operators_choice_is_none() {
    let mut story = site();
    let guaranteed = |called| ContainerSpec { class: Class::Guaranteed, ..at(called, &[("lan", None)]) };
    let web = story.run(guaranteed("web"));
    let (own, other) = if story.on(web) == Some(N1) { (N1, N2) } else { (N2, N1) };
    let alone = |story: &TestCluster| {
        without_standby(&story.state, Revision(0), |_| true)
            .iter()
            .map(|it| (it.container.to_string(), it.is_fault))
            .collect::<Vec<_>>()
    };
    assert_eq!(alone(&story), []);
    reports(&mut story, other, drops_frames);
    assert_eq!(alone(&story), [("web".into(), true)]);
    reports(&mut story, other, |_| {});
    story.done(Command::SetNodeIntent { node: other, intent: IntentOrder::Cordon });
    assert_eq!(alone(&story), [("web".into(), false)]);
    story.done(Command::SetNodeIntent { node: other, intent: IntentOrder::Uncordon });
    story.run(ContainerSpec { possible_owners: [own].into(), ..guaranteed("bound") });
    assert_eq!(alone(&story), [("bound".into(), false)]);
}

#[test]
fn node_that_drops_the_test_frame_is_the_last_resort_of_a_container_that_is_down() {
    let mut story = site();
    let web = story.run(at("web", &[("lan", None)]));
    let (own, epoch) = (story.on(web), story.container(web).epoch);
    [N1, N2].into_iter().for_each(|node| reports(&mut story, node, drops_frames));
    story.plan();
    assert_eq!((story.on(web), story.container(web).epoch, story.order(web)), (own, epoch, Order::Run));
    fail_over(&mut story, web);
}
