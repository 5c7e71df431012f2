//! Gets and renews the addresses of containers from the site's DHCP servers, through a node of each network. The log has
//! the addresses, so a failover needs no server. The times of the leases are not stored: a new leader renews all.
//! The task runs on every member and acts only on the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use cluster::{
    Address, AddressedLink, Command, Container, ContainerId, Desired, HardwareAddress, Node, State, Subnet, Tell as _,
};
use futures_util::future::join_all;
use proto::wire::errand_word::Word;
use proto::wire::{self, errand};
use proto::{Problem, v1};
use tokio::time::{Instant, timeout};

use super::rounds::Rounds;
use crate::agents::tasks;
use crate::member::ActiveMember;

/// Interval of looks. It grows with the cluster, because each look covers every container.
const EVERY: Duration = Duration::from_millis(250);
const CONTAINERS_A_LOOK: u32 = 2_000;
/// Maximum number of exchanges at a time.
const AT_ONCE: usize = 16;
/// Time for a node to report an exchange, which it gives up sooner.
const ANSWERED_WITHIN: Duration = Duration::from_secs(12);
const RETRY: Duration = Duration::from_secs(5);
/// Longest time between two renewals, so that a server that has lost its leases learns of them again.
const RENEW_MAX: Duration = Duration::from_secs(3_600);
/// Number of nodes that look for a server before there is taken to be none.
const DISCOVERERS: usize = 3;

/// The next exchange for each interface, and why the last one failed.
type Schedule = BTreeMap<(ContainerId, HardwareAddress), (Instant, Option<String>)>;

/// Runs until the task is dropped together with the member.
pub async fn run(active: Arc<ActiveMember>) {
    let mut rounds = Rounds::new(&active.handle);
    let mut schedule = Schedule::new();
    loop {
        let count = active.handle.view().state.as_ref().map_or(0, State::container_count);
        let is_used = |state: &State| state.networks().any(|it| asks_dhcp(state, &it.name));
        let view = rounds.next(EVERY * (1 + count as u32 / CONTAINERS_A_LOOK), is_used).await;
        match view.state.as_ref().filter(|state| view.leads && is_used(state)) {
            Some(state) => renew_due(&active, state, &mut schedule).await,
            None => schedule.clear(),
        }
        let faults = schedule.iter().filter_map(|((id, _), (_, fault))| Some((*id, fault.clone()?)));
        *active.dhcp_faults.lock().unwrap_or_else(PoisonError::into_inner) = faults.collect();
    }
}

fn asks_dhcp(state: &State, network: &cluster::Name) -> bool {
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

async fn renew_due(active: &ActiveMember, state: &State, schedule: &mut Schedule) {
    let (before, now, mut due) = (std::mem::take(schedule), Instant::now(), Vec::new());
    for container in state.containers().filter(|it| it.desired != Desired::Deleted) {
        for link in leased(state, container) {
            let key = (container.id, link.hardware);
            let entry = before.get(&key).cloned().unwrap_or((now, None));
            // The request has the container's MAC address, and must not lead switches away from where it goes.
            let is_on_its_way = container.assignment().map_or(container.wants_place(), |held| held.is_handover());
            if entry.0 <= now && (link.address == Address::PENDING || !is_on_its_way) {
                due.push((entry.0, container, link));
            }
            schedule.insert(key, entry);
        }
    }
    due.sort_by_key(|(at, _, link)| (link.address != Address::PENDING, *at));
    due.truncate(AT_ONCE);
    let outcomes = join_all(due.iter().map(|(_, container, link)| lease(active, state, container, link))).await;
    for ((_, container, link), outcome) in due.iter().zip(outcomes) {
        let (name, network) = (&container.spec.name, &link.network);
        let what = if link.address == Address::PENDING {
            "has no address".to_owned()
        } else {
            format!("could not renew {}", link.address)
        };
        let next = match outcome {
            Ok(lease) => (Instant::now() + (lease / 2).clamp(RETRY, RENEW_MAX), None),
            // Its address may have been a fixed one, which the server does not know.
            Err(_) if !container.links(state.cluster(), &container.spec).contains(link) => {
                (Instant::now() + RETRY * 12, None)
            }
            Err(fault) => (Instant::now() + RETRY, Some(format!("{name} {what} in network {network}: {fault}"))),
        };
        schedule.insert((container.id, link.hardware), next);
    }
}

/// Returns the length of the lease.
async fn lease(
    active: &ActiveMember,
    state: &State,
    container: &Container,
    link: &AddressedLink,
) -> Result<Duration, String> {
    let access = state.network(&link.network).and_then(|it| it.plan.access()).ok_or("the network is gone")?;
    let has_network = |node: &&Arc<Node>| {
        let fault = state.node_report(node.id).and_then(|kept| kept.report.networks.get(&link.network));
        node.up().is_some() && active.sessions.has(node.id) && fault.is_some_and(|fault| fault.is_empty())
    };
    let node = match container.assignment() {
        Some(held) => state.node(held.node),
        None => state.nodes().find(has_network),
    };
    let asked = wire::AskDhcp {
        bridge: access.bridge_of_containers().to_string(),
        vlan: access.vlan.into(),
        hardware: link.hardware.0.to_vec().into(),
        address: if link.address == Address::PENDING { String::new() } else { link.address.to_string() },
        host_name: container.spec.name.to_string(),
        // The machine that a chosen address comes from may still run.
        from_bridge: container.assignment().is_none()
            && container.spec.networks.iter().any(|it| it.hardware == Some(link.hardware)),
    };
    let answer = ask(active, state, node.ok_or("no node that is up reports that network")?, asked)
        .await
        .map_err(|it| it.message)?;
    let address = Address(answer.address.parse().map_err(|_| "the node has reported no address")?);
    if address != link.address {
        let command = Command::LeaseAddress { container: container.id, hardware: link.hardware, address };
        let applied = active.handle.propose(None, command).await.map_err(|error| error.to_string())?;
        applied.outcome.map_err(|refusal| format!("the server gives it {address}: {}", refusal.told(state)))?;
    }
    Ok(Duration::from_secs(answer.lease_seconds.into()))
}

async fn ask(
    active: &ActiveMember,
    state: &State,
    node: &Arc<Node>,
    asked: wire::AskDhcp,
) -> Result<wire::DhcpAnswer, Problem> {
    let answer = tasks::answer(active, state, Some(node), || errand::What::AskDhcp(asked.clone()));
    match timeout(ANSWERED_WITHIN, answer).await.map_err(|_| tasks::session_over(&node.name))?? {
        (_, Word::Dhcp(answer)) => Ok(answer),
        (node, _) => Err(tasks::off_topic(&node)),
    }
}

/// Returns the network as the DHCP server on a bridge describes it.
pub async fn discover(
    active: &ActiveMember,
    state: &State,
    asked: v1::DiscoverNetworkRequest,
) -> Result<v1::Network, Problem> {
    let vlan = u16::try_from(asked.vlan).ok().filter(|vlan| *vlan <= 4_094);
    let vlan = vlan.ok_or_else(|| Problem::invalid("vlan", "is not between 1 and 4094"))?;
    let bridge = cluster::vlan_bridge(&asked.bridge.as_str().into(), vlan).to_string();
    if asked.bridge.is_empty() || bridge.len() > 15 {
        return Err(Problem::invalid(
            "bridge",
            format!("{bridge:?} cannot name an interface; at most 15 letters and digits do"),
        ));
    }
    let order = wire::AskDhcp { bridge, vlan: asked.vlan, ..Default::default() };
    let nodes = state.nodes().filter(|node| node.accepts_new_work()).take(DISCOVERERS);
    let mut answers = join_all(nodes.map(|node| ask(active, state, node, order.clone()))).await;
    answers.sort_by_key(Result::is_err);
    let offer = answers
        .into_iter()
        .next()
        .ok_or_else(|| Problem::invalid("bridge", "no node is up that could look at it"))??;
    let address = offer.address.parse().map_err(|_| Problem::invalid("bridge", "its DHCP server offers no address"))?;
    Ok(v1::Network {
        subnet: Subnet::around(Address(address), offer.prefix.min(32) as u8).to_string(),
        bridge: asked.bridge,
        vlan: asked.vlan,
        dhcp: true,
        gateway: offer.gateway,
        name_servers: offer.name_servers.into_iter().take(cluster::NAME_SERVERS_MAX).collect(),
        search_domain: offer.domain,
        ..v1::Network::default()
    })
}
