//! Gets, renews and releases the addresses of containers at the site's DHCP servers, through a node of each network.
//! The log has the addresses and their leases, so neither a failover nor a new leader needs a server.
//! Rule: a container that runs keeps its address until its lease has ended.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::task::{LeasePurpose, LeaseRequest, Reply, Subject, Task};
use super::turn::{Ended, Loop, Turn, by_size, doubling};
use crate::command::Command;
use crate::level;
use crate::model::container::{AddressedLink, Container, Desired, Observed};
use crate::model::dhcp::{DhcpGrant, DhcpLease};
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::link_options::LinkOptions;
use crate::model::network::{Address, NetworkCommand};
use crate::model::time::{Span, WallTime};
use crate::state::State;

const EVERY: Span = Span::millis(250);
/// Maximum number of exchanges at a time.
const AT_ONCE: usize = 16;
const RETRY: Span = Span::seconds(5);
const RETRY_MAX: Span = Span::seconds(60);
/// Pause before a container without an address asks again. RFC 2131, 3.1, wants this after a DHCPDECLINE.
const ACQUIRE_AGAIN: Span = Span::seconds(10);
/// Longest time between two renewals, so that a server that has lost its leases learns of them again.
const RENEW_MAX: Span = Span::seconds(3_600);
/// Time for which a renewal waits for a container that is between two nodes.
const AWAIT_NODE: Span = Span::seconds(60);
/// Number of failures after which a lease is left to expire.
const RELEASES_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct Leases {
    attempts: BTreeMap<Subject, Attempt>,
    /// The leases that the log cannot store until all members are upgraded.
    unstored: BTreeMap<Address, Arc<DhcpLease>>,
}

/// The result of the last exchange for an interface.
#[derive(Default)]
struct Attempt {
    ended: WallTime,
    fault: Option<String>,
    taken: Option<Address>,
}

impl Loop for Leases {
    fn interval(&self, state: &State) -> Span {
        by_size(EVERY, state)
    }

    /// Each step looks at every container.
    fn steps_at_once(&self) -> bool {
        false
    }

    fn retry_after(&self, subject: &Subject, failures: u32) -> Span {
        match subject {
            Subject::Lease(.., address) if *address == Address::PENDING => ACQUIRE_AGAIN,
            _ => doubling(RETRY, RETRY_MAX, failures),
        }
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let (state, mut before) = (turn.state, std::mem::take(&mut self.attempts));
        if state.leases().is_empty() && !state.networks().any(|network| asks_dhcp(state, &network.name)) {
            return;
        }
        let links: Vec<_> =
            state.containers().flat_map(|it| leased(state, it).into_iter().map(move |link| (it, link))).collect();
        let needed: BTreeSet<_> = links.iter().map(|(container, link)| (container.id, link.address)).collect();
        let is_needed = |lease: &DhcpLease| needed.contains(&(lease.container, lease.grant.address));
        self.unstored.retain(|_, lease| is_needed(lease) && !state.has_level(level::MOVING_IN));

        let (mut due, mut releasing) = (Vec::new(), BTreeSet::new());
        for lease in state.leases().values().filter(|lease| !is_needed(lease)) {
            releasing.extend(any_node(turn, &lease.network, level::MOVING_IN, 0).map(|_| lease.hardware));
            due.extend(release(turn, lease).map(|request| (turn.now, Subject::Release(lease.grant.address), request)));
        }
        for (container, link) in links.into_iter().filter(|(container, _)| container.desired != Desired::Deleted) {
            let subject = Subject::Lease(container.id, link.hardware, link.address);
            let mut attempt = before.remove(&subject).unwrap_or_default();
            let lease = state.leases().get(&link.address).or(self.unstored.get(&link.address)).map(Arc::as_ref);
            let client = Client { container, lease: lease.filter(|it| it.container == container.id), link };
            // A release must not overtake the next request of the same client.
            if turn.keep(&subject)
                && turn.is_due(client.due(state, turn.now))
                && !releasing.contains(&client.link.hardware)
            {
                match client.request(turn, turn.failures(&subject)) {
                    Some(request) => {
                        due.push((attempt.ended, subject.clone(), LeaseRequest { taken: attempt.taken, ..request }))
                    }
                    None => {
                        attempt.fault = Some("no node that is up reports that network".to_owned());
                        turn.again_in(RETRY);
                    }
                }
            }
            turn.waits.extend(attempt.fault.as_ref().map(|fault| (subject.clone(), client.describe(fault, turn.now))));
            self.attempts.insert(subject, attempt);
        }
        due.sort_by_key(|(tried, ..)| *tried);
        for (_, subject, request) in due.into_iter().take(AT_ONCE.saturating_sub(turn.running().count())) {
            turn.start(subject, Task::Lease(Box::new(request)));
        }
    }

    fn finish(&mut self, Ended { state, now, subject, task, result, .. }: Ended<'_>) -> Option<Command> {
        let container = match (subject, task, result) {
            (Subject::Release(address), Task::Lease(request), Ok(_)) => {
                return state.leases().get(address).filter(|lease| lease.is_for(&request.link)).map(|it| forget(it));
            }
            (Subject::Lease(container, ..), ..) => *container,
            _ => return None,
        };
        let attempt = self.attempts.get_mut(subject)?;
        (attempt.ended, attempt.fault) = (now, result.as_ref().err().map(|failure| failure.reason().to_owned()));
        let (Task::Lease(request), Ok(Reply::Lease(grant))) = (task, result) else { return None };
        let (address, former) = (grant.address, request.link.address);
        let is_of_service = state.services().flat_map(|it| &it.addresses).any(|it| it.address == address);
        let is_taken = is_of_service || state.owner(address).is_some_and(|owner| owner.id != container);
        attempt.taken = is_taken.then_some(address);
        if let Some(network) = state.network(&request.link.network).filter(|it| !it.plan.subnet.contains(address)) {
            let (name, subnet) = (&network.name, network.plan.subnet);
            attempt.fault = Some(format!(
                "the DHCP server gives {address}, which is not an address of {name} ({subnet}); if the site has a new \
                 subnet, run `quoratectl network set {name} --subnet SUBNET --gateway ADDRESS`"
            ));
        }
        let router = grant.router.filter(|_| state.has_level(level::SITE));
        let lease = Arc::new(granted(container, request, &DhcpGrant { router, ..grant.clone() }));
        if state.has_level(level::MOVING_IN) {
            return Some(Command::Network(NetworkCommand::StoreLease { lease, former }));
        }
        self.unstored.insert(address, lease);
        (address != former).then_some(Command::LeaseAddress { container, hardware: request.link.hardware, address })
    }
}

/// An interface that gets its address by DHCP.
struct Client<'a> {
    container: &'a Container,
    link: AddressedLink,
    /// `None` also for an address that an earlier version has leased. Its end is unknown.
    lease: Option<&'a DhcpLease>,
}

impl Client<'_> {
    fn is_running(&self, state: &State) -> bool {
        let status = state.status(self.container.id).zip(self.container.assignment());
        self.container.job.is_none()
            && status.is_some_and(|(status, held)| status.epoch == held.epoch && status.observed == Observed::Running)
    }

    fn is_between_nodes(&self) -> bool {
        self.container.assignment().map_or(self.container.wants_place(), |held| held.is_handover())
    }

    /// Whether it is stopped, or fails to start, which it does when another machine has its address.
    fn is_down(&self) -> bool {
        let container = self.container;
        container.assignment().is_none()
            && (container.desired != Desired::Running || !container.start_failures.is_empty())
    }

    /// Returns the time of its next exchange.
    fn due(&self, state: &State, now: WallTime) -> WallTime {
        // A lease from the future was stored by a leader with a wrong clock.
        let Some(lease) = self.lease.filter(|lease| lease.since <= now + RETRY) else { return now };
        let renews = lease.since + lease.grant.renew_after.clamp(RETRY, RENEW_MAX);
        // The original of an import may have released the lease before this start.
        if lease.epoch != self.container.epoch && (self.is_running(state) || self.is_down()) {
            now
        } else if self.is_between_nodes() {
            (renews + AWAIT_NODE).min(lease.rebinds()).max(renews)
        } else {
            renews
        }
    }

    fn purpose(&self, now: WallTime) -> LeasePurpose {
        let address = self.link.address;
        if !self.container.addresses.contains(&address) {
            LeasePurpose::Keep
        } else if address == Address::PENDING || self.lease.is_some_and(|lease| lease.ends() <= now) {
            LeasePurpose::Acquire
        } else if self.is_down() {
            LeasePurpose::KeepUnlessRefused
        } else {
            LeasePurpose::Keep
        }
    }

    /// Returns `None` if no node can make the exchange.
    fn request(&self, turn: &Turn<'_>, failures: u32) -> Option<LeaseRequest> {
        let Client { container, link, lease } = self;
        let own = container.assignment().map(|held| held.node);
        let node = own.or_else(|| any_node(turn, &link.network, 0, failures))?;
        let is_running = self.is_running(turn.state);
        let is_chosen = container.spec.networks.iter().any(|it| it.hardware == Some(link.hardware));
        Some(LeaseRequest {
            is_bound: is_running && container.links(turn.state.cluster(), container.spec_in_force()).contains(link),
            epoch: container.epoch,
            host_name: Some(container.spec.name.clone()),
            // Frames with its MAC address would lead switches away from its original, or from its next node.
            from_bridge: is_chosen && !is_running || self.is_between_nodes() && link.address != Address::PENDING,
            ..exchange(turn, node, link.clone(), *lease, self.purpose(turn.now))?
        })
    }

    fn describe(&self, fault: &str, now: WallTime) -> String {
        let (name, AddressedLink { network, address, .. }) = (&self.container.spec.name, &self.link);
        if *address == Address::PENDING {
            return format!("{name} has no address in network {network}: {fault}");
        }
        let outlook = match self.lease {
            Some(lease) if lease.ends() <= now => "; its lease has ended",
            Some(_) => "; its lease is still valid",
            None => "",
        };
        format!("{name} could not renew {address} in network {network}: {fault}{outlook}")
    }
}

fn asks_dhcp(state: &State, network: &Name) -> bool {
    state.network(network).and_then(|it| it.plan.access()).is_some_and(|access| access.dhcp)
}

/// Returns the interfaces that need a lease. While a change waits for the next start, those in use keep theirs.
fn leased(state: &State, container: &Container) -> Vec<AddressedLink> {
    let wanted = container.links(state.cluster(), &container.spec);
    let asking = container.spec.networks.iter().zip(&wanted).filter(|(it, _)| it.address.is_none());
    let mut links: Vec<AddressedLink> = asking.map(|(_, link)| link.clone()).collect();
    let in_use = container.begun_as.iter().flat_map(|spec| container.links(state.cluster(), spec));
    for link in in_use.filter(|link| !wanted.contains(link) && link.address != Address::PENDING) {
        if state.leases().contains_key(&link.address) || !state.has_level(level::MOVING_IN) {
            // A server would give the address in use to a new interface that it takes for the same client.
            let has_same_id = |it: &AddressedLink| {
                !it.options.client_id.0.is_empty() && it.options.client_id == link.options.client_id
            };
            let is_same_client =
                |it: &AddressedLink| it.network == link.network && (it.hardware == link.hardware || has_same_id(it));
            links.retain(|it| it.address != link.address && !(it.address == Address::PENDING && is_same_client(it)));
            links.push(link);
        }
    }
    links.retain(|link| asks_dhcp(state, &link.network));
    links
}

/// Returns a node that has the network and an agent of that level. Each failure leads to another.
fn any_node(turn: &Turn<'_>, network: &Name, level: u32, failures: u32) -> Option<NodeId> {
    let fits = |id: &NodeId| {
        let report = turn.state.node_report(*id).map(|kept| &kept.report).filter(|it| it.feature_level >= level);
        turn.seen.is_connected(*id) && report.is_some_and(|it| it.has_network(network))
    };
    let nodes = turn.state.nodes().filter(|node| node.up().is_some()).map(|node| node.id).filter(fits);
    let nodes: Vec<NodeId> = nodes.take(failures as usize + 1).collect();
    nodes.get(failures as usize % nodes.len().max(1)).copied()
}

/// Returns the request for a client that runs nowhere.
fn exchange(
    turn: &Turn<'_>,
    node: NodeId,
    link: AddressedLink,
    lease: Option<&DhcpLease>,
    purpose: LeasePurpose,
) -> Option<LeaseRequest> {
    let access = turn.state.network(&link.network)?.plan.access()?;
    Some(LeaseRequest {
        node,
        bridge: access.bridge_of_containers(),
        vlan: access.vlan,
        link,
        purpose,
        server: lease.and_then(|lease| lease.grant.server),
        next_hop: lease.and_then(|lease| lease.grant.next_hop),
        rebinds: lease.is_none_or(|lease| lease.rebinds() <= turn.now),
        is_bound: false,
        taken: None,
        epoch: Default::default(),
        sent: turn.now,
        host_name: None,
        from_bridge: true,
    })
}

/// Returns the request that gives a lease back. Has the lease forgotten instead where that is wrong or impossible.
fn release(turn: &mut Turn<'_>, lease: &DhcpLease) -> Option<LeaseRequest> {
    let (address, subject) = (lease.grant.address, Subject::Release(lease.grant.address));
    if !turn.keep(&subject) {
        return None;
    }
    let failures = turn.failures(&subject);
    let is_wanted =
        turn.state.owner(address).is_none() && lease.grant.server.is_some() && asks_dhcp(turn.state, &lease.network);
    if !is_wanted || failures >= RELEASES_MAX || lease.ends() <= turn.now {
        turn.propose(subject, forget(lease));
        return None;
    }
    // A node may connect without a change of the state.
    turn.again_in(RETRY);
    let options = LinkOptions { client_id: lease.client_id.clone(), ..LinkOptions::default() };
    let link = AddressedLink { network: lease.network.clone(), address, hardware: lease.hardware, options };
    let node = any_node(turn, &lease.network, level::MOVING_IN, failures)?;
    exchange(turn, node, link, Some(lease), LeasePurpose::Release)
}

fn forget(lease: &DhcpLease) -> Command {
    Command::Network(NetworkCommand::ForgetLease { container: lease.container, address: lease.grant.address })
}

fn granted(container: ContainerId, request: &LeaseRequest, grant: &DhcpGrant) -> DhcpLease {
    DhcpLease {
        container,
        epoch: request.epoch,
        network: request.link.network.clone(),
        hardware: request.link.hardware,
        client_id: request.link.options.client_id.clone(),
        since: request.sent,
        grant: grant.clone(),
    }
}
