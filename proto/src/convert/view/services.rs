//! Shows balanced services, and the part of a container in them.

use std::collections::BTreeMap;

use cluster::query::services::{BackendStatus, backend_status, explain};
use cluster::{
    Container, ContainerSpec, FIRST_BUCKET, HardwareAddress, MemberOf, Names as _, PortRule, Service, State,
};

use crate::v1;

pub fn service(state: &State, service: &Service) -> v1::Service {
    let attachment = |it: &cluster::Attachment| v1::NetworkAttachment {
        network: it.network.to_string(),
        address: it.address.map_or_else(String::new, |address| address.to_string()),
        mac: Default::default(),
        ..Default::default()
    };
    let with_backends = service.table.backends.iter().filter_map(|backend| state.container(backend.container));
    let members: BTreeMap<_, _> =
        state.service_members(&service.name).chain(with_backends).map(|it| (&it.spec.name, it)).collect();
    v1::Service {
        name: service.name.to_string(),
        addresses: service.spec.addresses.iter().map(attachment).collect(),
        rules: service.spec.rules.iter().map(rule).collect(),
        drain_ms: Some(service.spec.drain.as_millis()),
        directors: (0..service.addresses.len()).map(|place| address(state, service, place)).collect(),
        members: members.values().map(|container| member(state, service, container)).collect(),
        table_version: service.table.version,
        settled: service.is_settled(),
    }
}

fn rule(rule: &PortRule) -> v1::PortRule {
    v1::PortRule {
        port: rule.first.into(),
        last_port: (rule.last != rule.first).then_some(rule.last.into()),
        protocol: v1::PortProtocol::from(rule.protocol).into(),
        mode: v1::RuleMode::from(rule.mode).into(),
        affinity: v1::Affinity::from(rule.affinity).into(),
    }
}

fn address(state: &State, service: &Service, place: usize) -> v1::ServiceAddress {
    let (address, network) = (&service.addresses[place], &service.spec.addresses[place].network);
    let found = service.director_finding(place);
    let fault = match (address.director, found.and_then(|found| found.fault.as_ref())) {
        (None, _) => format!("it waits for a node that is up, has network {network}, and supports services"),
        (Some(_), fault) => fault.map_or_else(String::new, ToString::to_string),
    };
    v1::ServiceAddress {
        network: network.to_string(),
        address: address.address.to_string(),
        hardware: HardwareAddress::of_service(state.cluster(), service.id, place).to_string(),
        node: address.director.map_or_else(String::new, |director| state.node_name(director.node)),
        receiving: found.is_some() && fault.is_empty(),
        fault,
    }
}

fn member(state: &State, service: &Service, container: &Container) -> v1::ServiceMember {
    let part = container.spec.member_of(&service.name);
    let place = service.table.backend(container.id, container.epoch).map(|(place, _)| place);
    let backend_status = match backend_status(state, service, container) {
        BackendStatus::Ready => v1::ServiceMemberState::Ready,
        BackendStatus::Unready(_) => v1::ServiceMemberState::Unready,
        BackendStatus::Drained | BackendStatus::Weightless => v1::ServiceMemberState::Drained,
        BackendStatus::Parted | BackendStatus::Stopping => v1::ServiceMemberState::Leaving,
        BackendStatus::Fencing | BackendStatus::NotRunning => v1::ServiceMemberState::Down,
    };
    v1::ServiceMember {
        container: container.spec.name.to_string(),
        node: container.assignment().map_or_else(String::new, |assignment| state.node_name(assignment.node)),
        weight: part.map_or(0, |part| part.weight.into()),
        rank: part.map_or(0, |part| part.rank.into()),
        state: backend_status.into(),
        buckets: place.map_or(0, |place| service.table.owned(place) as u32),
        first: place.is_some() && service.table.buckets[FIRST_BUCKET].owner == place,
        in_table: place.is_some(),
        text: explain(state, service, container),
    }
}

/// Returns one line for each service of `container`.
pub(super) fn why(state: &State, container: &Container) -> Vec<String> {
    let services = container.spec.services.iter().filter_map(|part| state.service(&part.service));
    services.map(|service| format!("in service {}: {}", service.name, explain(state, service, container))).collect()
}

pub(in crate::convert) fn parts(spec: &ContainerSpec) -> Vec<v1::MemberOf> {
    let shown = |MemberOf { service, weight, rank, out }: &MemberOf| v1::MemberOf {
        name: service.to_string(),
        weight: Some((*weight).into()),
        rank: Some((*rank).into()),
        out: *out,
    };
    spec.services.iter().map(shown).collect()
}
