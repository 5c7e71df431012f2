//! Works out what a node must do for services: which addresses it directs, and which of its containers are members.
//! The result is part of its desired set.

use std::collections::BTreeMap;
use std::sync::Arc;

use planted::planted;

use crate::agent::{Endpoint, Routing, WantedAddress, WantedMember, WantedService};
use crate::model::container::Container;
use crate::model::ids::{ContainerId, Epoch, Incarnation, NodeId};
use crate::model::network::HardwareAddress;
use crate::model::service::{Backend, BucketTable, Service};
use crate::state::State;

/// Returns the services in which `node` has a part under `incarnation`, by name.
pub fn wanted_services(state: &State, node: NodeId, incarnation: Incarnation) -> Vec<WantedService> {
    state.services().filter_map(|service| wanted(state, service, node, incarnation)).collect()
}

fn wanted(state: &State, service: &Service, node: NodeId, incarnation: Incarnation) -> Option<WantedService> {
    let here = (node, incarnation);
    let term = |place: usize| {
        let address = &service.addresses[place];
        address.director.filter(|it| (it.node, it.incarnation) == here).map(|_| address.term)
    };
    // A container that has left keeps the addresses for as long as it has an entry.
    let with_backends = service.table.backends.iter().chain(&service.newest().backends);
    let members: BTreeMap<ContainerId, &Arc<Container>> = state
        .service_members(&service.name)
        .chain(
            with_backends
                .filter_map(|backend| state.container(backend.container).filter(|it| it.epoch == backend.epoch)),
        )
        .filter(|it| it.job.is_none() && it.assignment().is_some_and(|it| (it.node, it.incarnation) == here))
        .map(|container| (container.id, container))
        .collect();
    let directs = (0..service.addresses.len()).any(|place| term(place).is_some());
    if !directs && members.is_empty() {
        return None;
    }
    let address = |(place, attachment): (usize, &crate::Attachment)| {
        let network = state.network(&attachment.network)?;
        let access = network.plan.access()?;
        Some(WantedAddress {
            address: service.addresses[place].address,
            prefix: network.plan.subnet.prefix(),
            gateway: access.gateway,
            bridge: access.bridge_of_containers(),
            hardware: HardwareAddress::of_service(state.cluster(), service.id, place),
            term: term(place),
            claimed: service.addresses[place].claimed,
        })
    };
    let directed = if planted!("director-told-first") { service.newest() } else { &service.table };
    Some(WantedService {
        id: service.id,
        name: service.name.clone(),
        rules: service.spec.rules.clone(),
        addresses: service.spec.addresses.iter().enumerate().map(address).collect::<Option<_>>()?,
        directing: directs.then(|| routing(state, service, directed)),
        passing: (!members.is_empty()).then(|| routing(state, service, service.newest())),
        settled: !members.is_empty() && service.is_settled(),
        members: members.values().map(|it| member(state, service, it.id, it.epoch)).collect(),
    })
}

fn routing(state: &State, service: &Service, table: &BucketTable) -> Routing {
    let backend = |backend: &Backend| member(state, service, backend.container, backend.epoch);
    Routing {
        version: table.version,
        backends: table.backends.iter().map(backend).collect(),
        buckets: table.buckets.clone(),
    }
}

fn member(state: &State, service: &Service, container: ContainerId, epoch: Epoch) -> WantedMember {
    let endpoint = |attachment: &crate::Attachment| {
        let found = state.container(container)?;
        let links = found.links(state.cluster(), found.spec_in_force());
        let link = links.into_iter().find(|link| link.network == attachment.network)?;
        Some(Endpoint { address: link.address, hardware: link.hardware })
    };
    let endpoints = service.spec.addresses.iter().map(endpoint).collect::<Option<_>>().unwrap_or_default();
    WantedMember { container, epoch, endpoints }
}
