//! Gets and renews the addresses of containers from the site's DHCP servers, through a node of each network. The log has
//! the addresses, so a failover needs no server. The times of the leases are not stored: a new leader renews all.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::task::{LeaseRequest, Reply, Subject, Task};
use super::turn::{Ended, Loop, Turn, by_size};
use crate::command::Command;
use crate::model::container::{AddressedLink, Container, Desired};
use crate::model::ids::Name;
use crate::model::network::Address;
use crate::model::node::Node;
use crate::model::time::{Span, WallTime};
use crate::state::State;

const EVERY: Span = Span::millis(250);
/// Maximum number of exchanges at a time.
const AT_ONCE: usize = 16;
const RETRY: Span = Span::seconds(5);
/// The same for an address that the container gives up at its next start.
const RETRY_OF_OLD: Span = Span::seconds(60);
/// Longest time between two renewals, so that a server that has lost its leases learns of them again.
const RENEW_MAX: Span = Span::seconds(3_600);

#[derive(Default)]
pub(super) struct Leases(BTreeMap<Subject, Lease>);

#[derive(Default)]
struct Lease {
    /// The time of the next exchange, unless the last one has failed.
    due: WallTime,
    fault: Option<String>,
}

impl Loop for Leases {
    fn interval(&self, state: &State) -> Span {
        by_size(EVERY, state)
    }

    /// Each step looks at every container.
    fn steps_at_once(&self) -> bool {
        false
    }

    fn retry_after(&self, _: &Subject, _: u32) -> Span {
        RETRY
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let (state, mut before, mut due) = (turn.state, std::mem::take(&mut self.0), Vec::new());
        if !state.networks().any(|network| asks_dhcp(state, &network.name)) {
            return;
        }
        for container in state.containers().filter(|it| it.desired != Desired::Deleted) {
            // The request has the container's MAC address, and must not lead switches away from where it goes.
            let is_on_its_way = container.assignment().map_or(container.wants_place(), |held| held.is_handover());
            for link in leased(state, container) {
                let subject = Subject::Lease(container.id, link.hardware);
                let mut lease = before.remove(&subject).unwrap_or_default();
                // An old address may have been a fixed one, which the server does not know.
                if lease.fault.is_some() && !container.links(state.cluster(), &container.spec).contains(&link) {
                    lease = Lease { due: turn.now + RETRY_OF_OLD, fault: None };
                }
                if turn.is_due(lease.due) && turn.keep(&subject) && (link.address == Address::PENDING || !is_on_its_way)
                {
                    match request(turn, container, &link) {
                        Some(request) => due.push((lease.due, subject.clone(), request)),
                        None => {
                            lease.fault = Some("no node that is up reports that network".to_owned());
                            turn.again_in(RETRY);
                        }
                    }
                }
                turn.waits
                    .extend(lease.fault.as_ref().map(|fault| (subject.clone(), described(container, &link, fault))));
                self.0.insert(subject, lease);
            }
        }
        due.sort_by_key(|(at, _, request)| (request.address != Address::PENDING, *at));
        for (_, subject, request) in due.into_iter().take(AT_ONCE.saturating_sub(turn.running().count())) {
            turn.start(subject, Task::Lease(request));
        }
    }

    fn finish(&mut self, Ended { now, subject, task, result, .. }: Ended<'_>) -> Option<Command> {
        let (&Subject::Lease(container, hardware), Some(lease)) = (subject, self.0.get_mut(subject)) else {
            return None;
        };
        match (task, result) {
            (Task::Lease(request), &Ok(Reply::Lease { address, length })) => {
                lease.due = now + Span(length.0 / 2).clamp(RETRY, RENEW_MAX);
                if address != request.address {
                    return Some(Command::LeaseAddress { container, hardware, address });
                }
                lease.fault = None;
            }
            (_, Ok(_)) => lease.fault = None,
            (Task::Propose(Command::LeaseAddress { address, .. }), Err(failure)) => {
                *lease =
                    Lease { due: now, fault: Some(format!("the server gives it {address}: {}", failure.reason())) };
            }
            (_, Err(failure)) => *lease = Lease { due: now, fault: Some(failure.reason().to_owned()) },
        }
        None
    }
}

fn asks_dhcp(state: &State, network: &Name) -> bool {
    state.network(network).and_then(|it| it.plan.access()).is_some_and(|access| access.dhcp)
}

/// Returns the interfaces that need a lease. While a change waits for the next start, an address in use keeps its MAC address.
fn leased(state: &State, container: &Container) -> Vec<AddressedLink> {
    let wanted = container.links(state.cluster(), &container.spec);
    let asking = container.spec.networks.iter().zip(&wanted).filter(|(it, _)| it.address.is_none());
    let mut links: Vec<AddressedLink> = asking.map(|(_, link)| link.clone()).collect();
    if container.assignment().is_some() {
        let leaving =
            container.links(state.cluster(), container.spec_in_force()).into_iter().filter(|it| !wanted.contains(it));
        for link in leaving.filter(|it| it.address != Address::PENDING) {
            links.retain(|it| it.address != link.address);
            if links.iter().all(|it| it.hardware != link.hardware) {
                links.push(link);
            }
        }
    }
    links.retain(|link| asks_dhcp(state, &link.network));
    links
}

/// Returns `None` if no node can make the exchange.
fn request(turn: &Turn<'_>, container: &Container, link: &AddressedLink) -> Option<LeaseRequest> {
    let state = turn.state;
    let access = state.network(&link.network)?.plan.access()?;
    let has_network = |node: &&Arc<Node>| {
        let fault = state.node_report(node.id).and_then(|kept| kept.report.networks.get(&link.network));
        node.up().is_some() && turn.seen.is_connected(node.id) && fault.is_some_and(|fault| fault.is_empty())
    };
    let own = container.assignment().map(|held| held.node);
    Some(LeaseRequest {
        node: own.or_else(|| state.nodes().find(has_network).map(|node| node.id))?,
        bridge: access.bridge_of_containers(),
        vlan: access.vlan,
        hardware: link.hardware,
        address: link.address,
        host_name: container.spec.name.clone(),
        from_bridge: own.is_none() && container.spec.networks.iter().any(|it| it.hardware == Some(link.hardware)),
    })
}

fn described(container: &Container, link: &AddressedLink, fault: &str) -> String {
    let (name, network) = (&container.spec.name, &link.network);
    match link.address == Address::PENDING {
        true => format!("{name} has no address in network {network}: {fault}"),
        false => format!("{name} could not renew {} in network {network}: {fault}", link.address),
    }
}
