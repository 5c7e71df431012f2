//! Addresses belong to one container from creation to deletion, and containers run only on nodes that have their
//! networks.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::{ChangeOfSpec, Command, Rejected, Reported};
use crate::level;
use crate::model::container::*;
use crate::model::ids::*;
use crate::model::network::*;
use crate::model::node::NodeFacts;
use crate::model::port::*;
use crate::model::rejection::Rejection;
use crate::model::report::{Forwarding, NodeReport};
use crate::query::placement;
use crate::test_cluster::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn address(text: &str) -> Address {
    Address(text.parse().expect("an address"))
}

pub(super) fn network(called: &str, subnet: &str, pool: (&str, &str)) -> Command {
    let access = Access {
        bridge: "br0".into(),
        gateway: subnet.starts_with("10.0.0.").then_some(address("10.0.0.1")),
        pool: Pool { first: address(pool.0), last: address(pool.1) },
        names: NameService::default(),
        strict: false,
        dhcp: false,
        vlan: 0,
    };
    of_role(called, subnet, None, NetworkRole::Public(access))
}

fn of_role(called: &str, subnet: &str, mtu: Option<u32>, role: NetworkRole) -> Command {
    let plan = NetworkPlan { subnet: subnet.parse().expect("a subnet"), mtu, role };
    Command::RegisterNetwork { name: name(called), plan: Arc::new(plan) }
}

/// One node with a suitable runtime, and a network with three addresses.
fn story() -> TestCluster {
    let mut story = TestCluster::bare();
    plugged(&mut story);
    story.done(network("lan", "10.0.0.0/24", ("10.0.0.1", "10.0.0.4")));
    story
}

/// Adds a node with a runtime that can connect containers to networks.
pub(super) fn plugged(story: &mut TestCluster) -> NodeId {
    let node = story.node(crate::Role::Active, 8);
    let facts = NodeFacts { runtimes: Arc::new(["crun".into()]), ..facts(8) };
    story.lose(node);
    story.register(node, u128::from(100 + node.0), false, facts).expect("registered");
    node
}

pub(super) fn at(called: &str, networks: &[(&str, Option<&str>)]) -> ContainerSpec {
    let attachment = |(network, wanted): &(&str, Option<&str>)| Attachment {
        network: name(network),
        address: wanted.map(address),
        hardware: None,
        options: Default::default(),
    };
    ContainerSpec { networks: networks.iter().map(attachment).collect(), ..spec(called) }
}

fn create(spec: ContainerSpec) -> Command {
    Command::CreateContainer { spec: Arc::new(spec), annotations: Arc::default(), desired: Desired::Stopped }
}

fn has(story: &TestCluster, id: ContainerId) -> Vec<String> {
    story.container(id).addresses.iter().map(ToString::to_string).collect()
}

fn says(story: &TestCluster, fault: &str) -> Command {
    finds(story, N1, fault, false)
}

/// `node` reports on `lan`: lost just now, or lost for long.
fn finds(story: &TestCluster, node: NodeId, fault: &str, is_lost: bool) -> Command {
    let networks = Arc::new(BTreeMap::from([(name("lan"), fault.into())]));
    let networks_lost = Arc::new((is_lost && !fault.is_empty()).then(|| name("lan")).into_iter().collect());
    let report = NodeReport { networks, networks_lost, feature_level: level::PORTS_AND_USERS, ..NodeReport::default() };
    let report = Arc::new(report);
    Command::ReportNode { node, incarnation: story.incarnation(node), report }
}

#[test]
fn an_address_is_kept_until_the_container_is_deleted_and_then_given_last() {
    let mut story = story();
    let one = story.create(at("one", &[("lan", None)]));
    let two = story.create(at("two", &[("lan", Some("10.0.0.200")), ("lan", None)]));
    assert_eq!(has(&story, one), ["10.0.0.2"], "the gateway is nobody's");
    assert_eq!(has(&story, two), ["10.0.0.200", "10.0.0.3"]);
    assert_eq!(story.state.owner(address("10.0.0.200")).map(|owner| owner.id), Some(two));

    story.done(Command::SetDesired { container: one, desired: Desired::Stopped });
    assert_eq!(has(&story, one), ["10.0.0.2"], "stopped is not deleted");
    story.done(Command::SetDesired { container: one, desired: Desired::Deleted });
    assert_eq!(story.state.owner(address("10.0.0.2")), None);
    let three = story.create(at("three", &[("lan", None)]));
    let four = story.create(at("four", &[("lan", None)]));
    assert_eq!((has(&story, three), has(&story, four)), (vec!["10.0.0.4".into()], vec!["10.0.0.2".into()]));
    let Rejected::Invalid { field: "networks", problem } = story.refused(create(at("five", &[("lan", None)]))) else {
        panic!("not refused for its networks")
    };
    assert!(problem.contains("every address"), "{problem}");
}

#[test]
fn what_is_taken_or_lies_elsewhere_is_refused_by_name() {
    let mut story = story();
    story.create(at("one", &[("lan", Some("10.0.0.9"))]));
    for (networks, says) in [
        (&[("lan", Some("10.0.0.9"))][..], "address 10.0.0.9 is in use by container one"),
        (&[("lan", Some("10.0.1.9"))], "networks: 10.0.1.9 is not an address of lan (10.0.0.0/24)"),
        (&[("lan", Some("10.0.0.255"))], "networks: 10.0.0.255 is not an address of lan (10.0.0.0/24)"),
        (&[("lan", Some("10.0.0.8")), ("lan", Some("10.0.0.8"))], "networks: 10.0.0.8 is named twice"),
        (&[("wan", None)], "there is no network wan"),
        (&[("lan", None); 17], "networks: 17 networks; at most 16 are allowed"),
    ] {
        assert_eq!(story.refused(create(at("two", networks))).to_string(), says);
    }
}

#[test]
fn networks_lie_apart_and_are_kept_while_they_are_used() {
    let mut story = story();
    for (command, says) in [
        (network("lan", "10.1.0.0/24", ("10.1.0.1", "10.1.0.2")), "network lan exists already (10.0.0.0/24)"),
        (network("all", "10.0.0.0/8", ("10.0.0.1", "10.0.0.2")), "subnet: 10.0.0.0/8 overlaps 10.0.0.0/24, which is"),
        (network("two", "0.0.0.0/31", ("0.0.0.0", "0.0.0.1")), "subnet: 0.0.0.0/31 is too small"),
        (of_role("own", "10.0.0.128/25", None, NetworkRole::Private), "subnet: 10.0.0.128/25 overlaps 10.0.0.0/24"),
        (of_role("own", "10.1.0.0/24", Some(576), NetworkRole::Private), "mtu: 576 is not within 1280 and 65535"),
        (network("out", "10.1.0.0/24", ("10.1.0.1", "10.1.1.2")), "pool: 10.1.0.1-10.1.1.2 is not within"),
        (
            network("odd", "10.1.0.0/24", ("10.1.0.2", "10.1.0.1")),
            "pool: the last address of 10.1.0.2-10.1.0.1 comes before",
        ),
    ] {
        let said = story.refused(command).to_string();
        assert!(said.contains(says), "{said}");
    }
    story.done(network("six", "fd00::/64", ("fd00::1:0", "fd00::1:ffff")));
    let both = story.create(at("both", &[("six", None), ("lan", None)]));
    assert_eq!(has(&story, both), ["fd00::1:0", "10.0.0.2"]);
    story.done(Command::SetDesired { container: both, desired: Desired::Deleted });
    let one = story.create(at("one", &[("lan", None)]));
    let remove = || Command::RemoveNetwork { name: name("lan") };
    assert_eq!(story.refused(remove()).to_string(), "network lan is in use by 1 container");
    story.done(Command::SetDesired { container: one, desired: Desired::Deleted });
    story.done(remove());
    assert_eq!(story.state.network(&name("lan")), None);
}

#[test]
fn containers_are_told_whom_to_ask_for_names() {
    let mut story = story();
    let asking = |servers: &[&str], search: &str| {
        let names = NameService { servers: servers.iter().map(|it| address(it)).collect(), search: search.into() };
        let pool = Pool { first: address("10.1.0.1"), last: address("10.1.0.9") };
        let access = Access { bridge: "br1".into(), gateway: None, pool, names, strict: false, dhcp: false, vlan: 0 };
        of_role("dns", "10.1.0.0/24", None, NetworkRole::Public(access))
    };
    for (servers, search, says) in [
        (
            &["10.1.0.2", "10.1.0.3", "10.1.0.4", "fd00::5"][..],
            "",
            "name_servers: 4 DNS servers; at most 3 are allowed",
        ),
        (&["127.0.0.53"], "", "name_servers: containers cannot reach 127.0.0.53"),
        (&["10.1.0.2", "10.1.0.2"], "", "name_servers: 10.1.0.2 is named twice"),
        (&[], "example.org\nnameserver 1.2.3.4", "search_domain: "),
        (&[], "example..org", "search_domain: \"example..org\" is not a domain"),
    ] {
        let said = story.refused(asking(servers, search)).to_string();
        assert!(said.starts_with(says), "{said}");
    }
    story.done(asking(&["10.1.0.2", "fd00::5"], "example.org"));
    let one = story.create(at("one", &[("lan", None), ("dns", None)]));
    let interfaces = crate::agent::Interface::all_of(&story.state, story.container(one), &story.container(one).spec)
        .expect("both are there");
    assert_eq!(interfaces[0].names, NameService::default());
    assert_eq!((interfaces[1].names.servers.len(), &*interfaces[1].names.search), (2, "example.org"));
}

#[test]
fn interfaces_that_stay_keep_their_addresses_when_networks_change() {
    let mut story = story();
    let one = story.create(at("one", &[("lan", None)]));
    let apply = |networks| Command::ApplyContainer {
        spec: Arc::new(at("one", networks)),
        annotations: Arc::default(),
        desired: Desired::Stopped,
        change: ChangeOfSpec::AtNextStart,
        if_revision: None,
    };
    let macs = |story: &TestCluster| {
        Vec::from_iter(
            story.container(one).links(story.state.cluster(), &story.container(one).spec).iter().map(|it| it.hardware),
        )
    };
    let first = macs(&story)[0];
    story.done(apply(&[("lan", Some("10.0.0.9")), ("lan", None)]));
    assert_eq!((has(&story, one), macs(&story)[1]), (vec!["10.0.0.9".to_owned(), "10.0.0.2".to_owned()], first));
    assert_ne!(macs(&story)[0], first);
    story.refused(create(at("two", &[("lan", Some("10.0.0.9"))])));
    story.done(apply(&[("lan", Some("10.0.0.2"))]));
    story.create(at("two", &[("lan", Some("10.0.0.9"))]));
    story.done(apply(&[("lan", None)]));
    assert_eq!(has(&story, one), ["10.0.0.2"]);
}

#[test]
fn containers_keep_out_of_private_networks() {
    let mut story = story();
    story.done(of_role("own", "10.1.0.0/24", Some(9_000), NetworkRole::Private));
    let said = story.refused(create(at("one", &[("own", None)]))).to_string();
    assert_eq!(said, "networks: own is a private network, which takes no containers; name a public one");
}

#[test]
fn a_container_goes_only_where_its_network_is() {
    let mut story = story();
    let one = story.create(at("one", &[("lan", None)]));
    let verdict = |story: &TestCluster| placement::feasible(&story.state, story.container(one), N1).err();
    assert_eq!(verdict(&story), Some(Rejection::AgentTooOld), "it has said nothing yet");
    let (there, gone) = (says(&story, ""), says(&story, "there is no interface br0"));
    story.done(there);
    assert_eq!(verdict(&story), None);
    story.done(gone);
    let missing = |fault: &str| Some(Rejection::NetworkMissing { network: name("lan"), fault: fault.into() });
    assert_eq!(verdict(&story), missing("there is no interface br0"));

    let there = says(&story, "");
    story.done(there);
    story.lose(N1);
    story.register(N1, 10, false, facts(8)).expect("registered");
    assert_eq!(verdict(&story), missing("runtime process gives containers no network of their own"));
}

/// Two nodes that have the network. The first runs a container with an address there, and one without.
fn two_nodes() -> (TestCluster, ContainerId, ContainerId) {
    let mut story = story();
    plugged(&mut story);
    for node in [N1, N2] {
        let there = finds(&story, node, "", true);
        story.done(there);
    }
    let at_home: Arc<[Arc<[NodeId]>]> = Arc::new([Arc::new([N1])]);
    let plugged_in =
        story.run(ContainerSpec { preferred_owners: at_home.clone(), ..at("plugged-in", &[("lan", None)]) });
    let beside = story.run(ContainerSpec { preferred_owners: at_home, ..spec("beside") });
    assert_eq!((story.on(plugged_in), story.on(beside)), (Some(N1), Some(N1)));
    (story, plugged_in, beside)
}

#[test]
fn network_lost_on_a_node_moves_what_needs_it_and_nothing_else() {
    let (mut story, node_with_loss, beside) = two_nodes();
    let addresses = has(&story, node_with_loss);
    let gone = finds(&story, N1, "there is no interface br0", true);
    story.done(gone);
    story.plan();
    assert!(
        matches!(story.order(node_with_loss), Order::Prepare { target: N2, .. }),
        "{:?}",
        story.order(node_with_loss)
    );
    assert_eq!(story.order(beside), Order::Run);
    let decided = story.container(node_with_loss).decision.and_then(|at| story.state.decision(at)).expect("decided");
    assert_eq!(decided.trigger.to_string(), "n1 has lost network lan");
    story.target_says(node_with_loss, Reported::Prepared);
    story.plan();
    story.close(node_with_loss, End::Stopped);
    assert_eq!((story.on(node_with_loss), has(&story, node_with_loss)), (Some(N2), addresses));
    assert!(story.state.node(N1).expect("it is there").up().is_some(), "nobody is fenced");
    let (container, status) = (story.container(node_with_loss), story.state.status(node_with_loss));
    assert_eq!(
        container.spent(status.map(|it| &**it), &Default::default(), story.state.clock()).restarts,
        0,
        "it did not fail"
    );
    assert_eq!((container.failure_history().failovers.len(), container.failure_history().failures), (0, 0));
}

#[test]
fn network_lost_everywhere_moves_nothing_and_is_named() {
    let (mut story, node_with_loss, _) = two_nodes();
    for node in [N2, N1] {
        let gone = finds(&story, node, "it is down", true);
        story.done(gone);
    }
    assert_eq!(story.plan(), 0, "nowhere to go");
    let (lost, fault) = crate::query::losses::loss(&story.state, story.container(node_with_loss)).expect("it is lost");
    assert_eq!((lost.to_string().as_str(), &*fault), ("n1 has lost network lan", "it is down"));
    let back = finds(&story, N2, "", true);
    story.done(back);
    story.plan();
    assert!(matches!(story.order(node_with_loss), Order::Prepare { target: N2, .. }));
}

/// Such an agent reports a loss after one look, and some members may not be able to read why a container was moved.
#[test]
fn network_that_an_agent_of_before_has_lost_moves_nothing() {
    let (mut story, node_with_loss, _) = two_nodes();
    let gone = says(&story, "it is down");
    story.done(gone);
    assert_eq!((story.plan(), story.order(node_with_loss)), (0, Order::Run));
}

pub(super) fn forward(port: u16, protocol: Protocol) -> PortForward {
    PortForward { from: NodePort { port, protocol }, to: 80 }
}

fn publishing(called: &str, ports: &[PortForward]) -> ContainerSpec {
    ContainerSpec { ports: ports.into(), ..at(called, &[("lan", None)]) }
}

#[test]
fn ports_are_ports_each_once_and_lead_to_an_address() {
    let mut story = story();
    let web = forward(8_080, Protocol::Tcp);
    let nowhere = PortForward { to: 0, ..web };
    for (spec, says) in [
        (ContainerSpec { networks: [].into(), ..publishing("a", &[web]) }, "published ports need an address"),
        (publishing("a", &[web, PortForward { to: 81, ..web }]), "port 8080/tcp of the node is published twice"),
        (publishing("a", &[nowhere]), "port 0 does not exist"),
        (publishing("a", &[forward(0, Protocol::Udp)]), "port 0 does not exist"),
        (publishing("a", &(1..=65).map(|port| forward(port, Protocol::Tcp)).collect::<Vec<_>>()), "65 ports; at most"),
    ] {
        let said = story.refused(create(spec)).to_string();
        assert!(said.starts_with("ports: ") && said.contains(says), "{said}");
    }
    story.create(publishing("a", &[web, forward(8_080, Protocol::Udp)]));
}

#[test]
fn a_port_of_a_node_leads_to_one_container() {
    let mut story = story();
    let there = says(&story, "");
    story.done(there);
    let (web, dns) = (forward(8_080, Protocol::Tcp), forward(8_080, Protocol::Udp));
    let one = story.run(publishing("one", &[web]));
    let two = story.create(publishing("two", &[dns, web]));
    let other = story.create(publishing("other", &[dns]));
    let verdict = |story: &TestCluster, id| placement::feasible(&story.state, story.container(id), N1).err();
    assert_eq!(verdict(&story, two), Some(Rejection::PortTaken { port: web.from, by: one }));
    assert_eq!((verdict(&story, other), verdict(&story, one)), (None, None));
    // A change that waits for the next start neither frees the old port nor takes the new one.
    story.done(Command::ApplyContainer {
        spec: Arc::new(publishing("one", &[dns])),
        annotations: Arc::default(),
        desired: Desired::Running,
        change: ChangeOfSpec::AtNextStart,
        if_revision: None,
    });
    assert_eq!(verdict(&story, two), Some(Rejection::PortTaken { port: web.from, by: one }));
    assert_eq!(verdict(&story, other), None);
}

#[test]
fn a_node_whose_ports_lead_nowhere_takes_nothing_that_needs_them() {
    let mut story = story();
    let web = story.create(publishing("web", &[forward(80, Protocol::Tcp)]));
    let plain = story.create(at("plain", &[("lan", None)]));
    for (v4, v6, refused) in [("it has no nft", "", true), ("", "it forwards no packets", false)] {
        let forwarding = Forwarding { v4: v4.into(), v6: v6.into() };
        let report = NodeReport { forwarding, feature_level: level::PORTS_AND_USERS, ..NodeReport::default() };
        let incarnation = story.incarnation(N1);
        story.done(Command::ReportNode { node: N1, incarnation, report: Arc::new(report) });
        let verdict = |id| placement::feasible(&story.state, story.container(id), N1).err();
        assert_eq!(verdict(web), refused.then(|| Rejection::ForwardsNothing { fault: v4.into() }));
        assert_eq!(verdict(plain), None);
    }
}
