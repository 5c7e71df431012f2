//! Fields that came with networks survive the round trip, and need their level.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::{Interface, ToAgent, Watch, WatchedNetwork};
use cluster::command::{ChangeOfSpec, Report, Reported};
use cluster::{
    Attachment, Command, ContainerId, End, Entry, Exit, Forwarding, HardwareAddress, MemberId, NameService, NodePort,
    NodeReport, Observed, PathFinding, PortForward, Protocol, Rejection, RejectionCount, State,
};
use proto::{log, snapshot, wire};

use crate::samples;

fn pool() -> cluster::Pool {
    samples::network().plan.access().expect("containers are let in").pool
}

/// Returns a container with one address from the pool and one of its own choice.
fn attached(state: &State) -> cluster::Container {
    let mut container = cluster::Container::clone(state.containers().next().expect("a container"));
    let (network, pool) = (samples::name("lan"), pool());
    let attachment = |address| Attachment {
        network: network.clone(),
        address,
        hardware: Default::default(),
        options: Default::default(),
    };
    Arc::make_mut(&mut container.spec).networks = [attachment(None), attachment(Some(pool.first))].into();
    container.addresses = [pool.last, pool.first].into();
    Arc::make_mut(&mut container.spec).ports = [forward(Protocol::Tcp), forward(Protocol::Udp)].into();
    container
}

fn forward(protocol: Protocol) -> PortForward {
    PortForward { from: NodePort { port: 8_080, protocol }, to: 80 }
}

#[test]
fn a_state_with_networks_comes_back_as_it_was() {
    let mut persistent = samples::state().persistent().clone();
    let container = attached(&samples::state());
    persistent.networks.insert(samples::name("lan"), Arc::new(samples::network()));
    persistent.containers.insert(container.id, Arc::new(container));
    let state = State::restore(persistent);
    let bytes: Vec<u8> = snapshot::encode(&state).flatten().collect();
    let read = snapshot::decode(&bytes).expect("reads");
    assert_eq!((read.persistent(), read.hash()), (state.persistent(), state.hash()));
}

#[test]
fn what_is_said_of_networks_comes_back_and_asks_for_its_level() {
    let spec = Arc::clone(&attached(&samples::state()).spec);
    let (_, mut refused) = samples::entries().into_iter().find(|(name, _)| name == "assign.0").expect("there");
    let Command::Assign { decision, .. } = &mut refused.command else { panic!("{refused:?}") };
    let reasons = [
        Rejection::NetworkMissing { network: samples::name("lan"), fault: "it is down".into() },
        Rejection::PortTaken { port: forward(Protocol::Udp).from, by: ContainerId(12) },
        Rejection::ForwardsNothing { fault: "it has no nft".into() },
    ];
    decision.rejections = reasons.map(|reason| RejectionCount { reason, nodes: 1, examples: [].into() }).into();
    let networks = Arc::new(BTreeMap::from([(samples::name("lan"), "it is down".into())]));
    let forwarding = Forwarding { v4: "it has no nft".into(), v6: "it is no router".into() };
    let path = |address: &str, works| (Arc::from(address), PathFinding { member: MemberId(2), works });
    let paths = Arc::new(BTreeMap::from([path("10.0.0.2:1", true), path("10.1.0.2:1", false)]));
    let report = Arc::new(NodeReport { networks, forwarding, paths, ..NodeReport::default() });
    let (node, incarnation) = (cluster::NodeId(1), cluster::Incarnation(2));
    let (desired, change) = (cluster::Desired::Running, ChangeOfSpec::default());
    let apply =
        Command::ApplyContainer { spec: spec.clone(), annotations: Arc::default(), desired, change, if_revision: None };
    let create = Command::CreateContainer { spec, annotations: Arc::default(), desired };
    for command in [refused.command, create, apply, Command::ReportNode { node, incarnation, report }] {
        let entry = Entry { at: refused.at, request: None, actor: None, command };
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::PORTS_AND_USERS, "{entry:?}");
    }
}

fn lost() -> Arc<BTreeSet<cluster::Name>> {
    Arc::new([samples::name("lan")].into())
}

#[test]
fn members_of_before_are_told_as_much_of_a_report_as_they_can_keep() {
    let networks = Arc::new(BTreeMap::from([(samples::name("lan"), "it is down".into())]));
    let older = Arc::new(NodeReport { networks, ..samples::report() });
    let newer = Arc::new(NodeReport { feature_level: proto::FEATURE_LEVEL, ..(*older).clone() });
    assert_eq!(proto::level::reduced(newer.clone(), proto::level::SYSTEM), older);
    assert_eq!(proto::level::reduced(newer.clone(), proto::FEATURE_LEVEL), newer);
    let keep = |report| Command::ReportNode { node: cluster::NodeId(1), incarnation: cluster::Incarnation(2), report };
    let needs = |report| proto::level::of_command(&keep(report));
    assert_eq!((needs(older), needs(newer.clone())), (proto::level::SYSTEM, proto::level::PORTS_AND_USERS));
    // Containers are moved because of it, and older members cannot read that reason.
    let confirmed = Arc::new(NodeReport { networks_lost: lost(), ..(*newer).clone() });
    assert_eq!(proto::level::reduced(confirmed.clone(), proto::level::PORTS_AND_USERS), newer);
    assert_eq!(needs(confirmed), proto::level::NETWORK_LOSS);
}

/// Only members that know this reason can read why a container was moved.
#[test]
fn a_network_that_was_lost_comes_back_as_a_reason_and_asks_for_its_level() {
    let recorded = samples::entries().into_iter().find_map(|(_, entry)| match entry.command {
        Command::RecordUnplaceable { container, decision } => Some((container, decision, entry.at)),
        _ => None,
    });
    let (container, mut decision, at) = recorded.expect("there is one");
    decision.trigger = cluster::Trigger::NetworkLost { from: cluster::NodeId(4), network: samples::name("lan") };
    let report = Arc::new(NodeReport { networks_lost: lost(), ..samples::report() });
    let (node, incarnation) = (cluster::NodeId(4), cluster::Incarnation(2));
    for command in
        [Command::RecordUnplaceable { container, decision }, Command::ReportNode { node, incarnation, report }]
    {
        let entry = Entry { at, request: None, actor: None, command };
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!(wire::LogEntry::from(&entry).feature_level, proto::level::NETWORK_LOSS);
    }
}

/// There is no other node, so nothing is moved, and `why` names the problem.
#[test]
fn why_names_the_network_that_its_node_has_lost() {
    let mut persistent = samples::state().persistent().clone();
    let state = State::restore(persistent.clone());
    let there = state.container(ContainerId(8)).expect("the one under `Run`");
    let there = cluster::Container { spec: Arc::clone(&attached(&state).spec), ..cluster::Container::clone(there) };
    let on = there.assignment().expect("it has a place").node;
    let networks = Arc::new(BTreeMap::from([(samples::name("lan"), "it is down".into())]));
    let report = Arc::new(NodeReport { networks, networks_lost: lost(), ..NodeReport::default() });
    let (incarnation, since) = (cluster::Incarnation(2), cluster::Revision(3));
    persistent.node_reports.insert(on, Arc::new(cluster::KeptReport { incarnation, since, report }));
    let why = |persistent| proto::convert::view::why(&State::restore(persistent), &there, |_| false).lines.join("\n");
    let said = why(persistent.clone());
    let lost = format!(
        "{} has lost network lan: it is down; it stays there, because no other node can take it: ",
        cluster::Names::node_name(&state, on)
    );
    assert!(said.contains(&lost), "{said}");
    persistent.node_reports.remove(&on);
    assert!(!why(persistent).contains("has lost network"));
}

#[test]
fn members_of_before_hear_of_a_signal_where_an_exit_says_more() {
    let ended = |exit| {
        let what = Reported::Observed(Observed::Closed { end: End::Exited(exit) });
        Report { container: cluster::ContainerId(7), epoch: cluster::Epoch(1), what }
    };
    let say = |report| Command::ReportStatus {
        node: cluster::NodeId(1),
        incarnation: cluster::Incarnation(2),
        reports: vec![report],
    };
    let needs = |report| proto::level::of_command(&say(report));
    for (exit, signal, since) in [
        (Exit::OutOfMemory, 9, proto::level::PORTS_AND_USERS),
        (Exit::Rebooted, 1, proto::level::ACCESS),
        (Exit::PoweredOff, 2, proto::level::ACCESS),
    ] {
        let (told, plain) = (ended(exit), ended(Exit::Signal(signal)));
        assert_eq!(proto::level::plain(told.clone(), since - 1), plain);
        assert_eq!(proto::level::plain(told.clone(), since), told);
        let entry = Entry { at: cluster::WallTime(1), request: None, actor: None, command: say(told.clone()) };
        assert_eq!(log::decode(&log::encode(&entry)).expect("reads"), entry);
        assert_eq!((needs(plain), needs(told)), (cluster::level::FIRST, since));
    }
}

#[test]
fn a_node_is_told_of_interfaces_and_bridges() {
    let pool = pool();
    let interface = Interface {
        network: samples::name("lan"),
        bridge: "br0".into(),
        address: pool.first,
        prefix: 24,
        gateway: None,
        hardware: HardwareAddress([2, 0, 0, 0, 0, 1]),
        names: NameService { servers: [pool.last].into(), search: "example.org".into() },
        strict: true,
        vlan: 0,
        options: Default::default(),
        routing: Default::default(),
    };
    let order = samples::to_agent().into_iter().find_map(|said| match said {
        ToAgent::Desired(set) => Some(set),
        _ => None,
    });
    let mut set = (*order.expect("a desired set")).clone();
    Arc::make_mut(&mut set.specs[0].1).interfaces = [interface].into();
    let plan = samples::network().plan;
    let watched =
        |bridge, mtu| WatchedNetwork { name: samples::name("lan"), subnet: plan.subnet, mtu, bridge, vlan: 0 };
    let networks = vec![watched(Some("br0".into()), Some(1_500)), watched(None, None)];
    set.watch = Arc::new(Watch { networks, nodes: [pool.last].into(), ..Watch::default() });
    let order = ToAgent::Desired(Arc::new(set));
    assert_eq!(ToAgent::try_from(wire::ToAgent::from(&order)).expect("reads"), order);
}
