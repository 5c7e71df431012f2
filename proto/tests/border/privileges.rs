//! Privileges: chosen for a new container, kept by an existing one, and unknown to older members.

use crate::samples;

use std::sync::Arc;

use cluster::{Command, ContainerId, KeptReport, NodeReport, Privileges, Revision, State};
use proto::convert::request::proposal;
use proto::convert::view;
use proto::{level, v1, wire};

const ID: &str = "0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/1";

fn cluster(runs_systems: bool) -> State {
    let state = samples::state();
    let node = state.nodes().next().expect("a node").id;
    let report = Arc::new(NodeReport { runs_systems, ..NodeReport::default() });
    let kept = KeptReport { incarnation: cluster::Incarnation(1), since: Revision(4), report };
    let mut persistent = state.persistent().clone();
    persistent.node_reports.insert(node, Arc::new(kept));
    State::restore(persistent)
}

fn applied(state: &State, spec: v1::ContainerSpec) -> Privileges {
    let request = v1::ApplyContainerRequest {
        request_id: ID.into(),
        spec: Some(spec),
        update_mask: vec!["*".into()],
        change_template: true,
        ..Default::default()
    };
    let (_, command) = proposal(request, state).expect("a good request");
    let Command::ApplyContainer { spec, .. } = command else { panic!("{command:?}") };
    spec.privileges
}

fn bare(name: &str) -> v1::ContainerSpec {
    v1::ContainerSpec { name: name.into(), template: "template-0".into(), ..v1::ContainerSpec::default() }
}

#[test]
fn new_container_with_an_init_is_a_system_where_a_node_can_run_one() {
    assert_eq!(applied(&cluster(true), bare("new")), Privileges::System);
    assert_eq!(applied(&cluster(false), bare("new")), Privileges::Program);
    let program = v1::ContainerSpec { command: vec!["serve".into()], ..bare("new") };
    assert_eq!(applied(&cluster(true), program.clone()), Privileges::Program);
    let asked = v1::ContainerSpec { privileges: v1::Privileges::System.into(), ..program };
    assert_eq!(applied(&cluster(false), asked), Privileges::System);
}

#[test]
fn existing_container_keeps_its_privileges_through_get_and_apply() {
    let state = cluster(true);
    let there = state.container(ContainerId(1)).expect("one");
    assert_eq!(view::spec(&state, there, &there.spec).privileges(), v1::Privileges::Program);
    assert_eq!(applied(&state, bare(there.spec.name.as_str())), Privileges::Program);
}

#[test]
fn older_members_get_a_report_without_systems() {
    let networks_lost = Arc::new([samples::name("lan")].into());
    let report = Arc::new(NodeReport { runs_systems: true, networks_lost, ..NodeReport::default() });
    assert_eq!(NodeReport::try_from(wire::NodeReport::from(&*report)).expect("reads"), *report);
    assert!(cluster::command::reduced::reduced(report.clone(), level::PRIVILEGES).runs_systems);
    let older = cluster::command::reduced::reduced(report, level::PRIVILEGES - 1);
    assert!(!older.runs_systems && !older.networks_lost.is_empty(), "{older:?}");
}

#[test]
fn older_members_get_a_report_without_addresses() {
    let addresses = [cluster::Address([10, 0, 0, 2].into())].into();
    let report = Arc::new(NodeReport { runs_systems: true, addresses, ..NodeReport::default() });
    assert_eq!(NodeReport::try_from(wire::NodeReport::from(&*report)).expect("reads"), *report);
    assert_eq!(cluster::command::reduced::reduced(report.clone(), cluster::level::FILTERS), report);
    let older = cluster::command::reduced::reduced(report.clone(), cluster::level::FILTERS - 1);
    assert_eq!(*older, NodeReport { addresses: Arc::default(), ..(*report).clone() });
}

#[test]
fn strict_network_is_stored_for_newer_members_only() {
    use cluster::level::Level as _;
    let register = |network| {
        proposal(
            v1::RegisterNetworkRequest {
                request_id: ID.into(),
                network: Some(network),
                replace: Default::default(),
                ..Default::default()
            },
            &samples::state(),
        )
    };
    let bare = v1::Network { name: "lan".into(), subnet: "10.0.0.0/24".into(), strict: true, ..Default::default() };
    let public = v1::Network { bridge: "br0".into(), pool: "10.0.0.2-10.0.0.9".into(), ..bare.clone() };
    let Ok((_, Command::RegisterNetwork { plan, .. })) = register(public) else { panic!("a good request") };
    assert_eq!(plan.level(), cluster::level::FILTERS);
    assert_eq!(cluster::NetworkPlan::try_from(wire::NetworkPlan::from(&*plan)).expect("reads"), *plan);
    assert!(register(v1::Network { role: v1::NetworkRole::Private.into(), ..bare }).is_err());
}
