//! Balanced services in the log, in snapshots, and between members and agents.

use std::sync::Arc;

use cluster::agent::{DesiredSet, Endpoint, Routing, ToAgent, WantedAddress, WantedMember, WantedService};
use cluster::*;
use proto::{snapshot, wire};

use crate::samples;
use crate::samples::services::{address, finding, spec, table, web};

#[test]
fn a_snapshot_holds_services_and_their_members() {
    let director = Some(Director { node: NodeId(2), incarnation: Incarnation(20), since: WallTime(5) });
    let service = Service {
        name: web(),
        id: ServiceId(40),
        spec: spec(),
        addresses: [None, director]
            .map(|director| ServiceAddress { address: address(), director, term: 2, claimed: true })
            .into(),
        table: Arc::new(BucketTable::empty()),
        staged: Some(Arc::new(table())),
        findings: [(NodeId(2), finding())].into(),
        changes: 3,
    };
    let mut persistent = samples::state().persistent().clone();
    persistent.services.insert(web(), Arc::new(service));
    let mut member = Container::clone(persistent.containers.values().next().expect("a container"));
    Arc::make_mut(&mut member.spec).services = [MemberOf { service: web(), weight: 0, rank: 1, out: true }].into();
    persistent.containers.insert(member.id, Arc::new(member));
    let state = State::restore(persistent);
    let read = snapshot::decode(&snapshot::encode(&state).flatten().collect::<Vec<u8>>()).expect("whole");
    assert_eq!(read.persistent(), state.persistent());
    assert_eq!(level::Level::level(read.persistent()), level::BALANCE);
}

#[test]
fn orders_arrive_as_they_were_sent() {
    let (address, hardware) = (address(), HardwareAddress([2, 0, 0, 0, 0, 1]));
    let member =
        WantedMember { container: ContainerId(1), epoch: Epoch(2), endpoints: vec![Endpoint { address, hardware }] };
    let routing = Routing { version: 7, backends: vec![member.clone(); 2], buckets: table().buckets };
    let (gateway, bridge) = (Some(address), "br0".into());
    let service = WantedService {
        id: ServiceId(40),
        name: web(),
        rules: spec().rules.clone(),
        addresses: vec![WantedAddress { address, prefix: 24, gateway, bridge, hardware, term: Some(0), claimed: true }],
        directing: Some(routing.clone()),
        members: vec![member],
        passing: Some(routing),
        settled: true,
    };
    let set = samples::to_agent()
        .into_iter()
        .find_map(|said| if let ToAgent::Desired(set) = said { Some(set) } else { None });
    let set = DesiredSet { services: [service].into(), ..DesiredSet::clone(&set.expect("there is a desired set")) };
    let mut sent = wire::DesiredSet::from(&set);
    assert_eq!(DesiredSet::try_from(sent.clone()), Ok(set));
    sent.services[0].passing.as_mut().expect("a table").backends.pop();
    assert!(DesiredSet::try_from(sent).is_err(), "a bucket names a seat that is missing");
}
