//! Has nodes talk to the site's DHCP servers: for the lease of a container, and to describe a network.

use std::sync::Arc;
use std::time::Duration;

use cluster::leader::{LeasePurpose, LeaseRequest, Reply};
use cluster::{Address, DhcpGrant, Node, Span, State, Subnet};
use futures_util::future::join_all;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, v1};
use tokio::time::timeout;

use crate::agents::tasks;
use crate::member::ActiveMember;

/// Time for a node to report an exchange, which it gives up sooner.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);
/// Number of nodes that look for a server before there is taken to be none.
const DISCOVERERS: usize = 3;

pub async fn lease(active: &ActiveMember, state: &State, request: &LeaseRequest) -> Result<Reply, String> {
    let text = |address: Option<Address>| address.map(|it| it.to_string()).unwrap_or_default();
    let purpose = match request.purpose {
        LeasePurpose::Keep => wire::LeasePurpose::Keep,
        LeasePurpose::KeepUnlessRefused => wire::LeasePurpose::KeepUnlessRefused,
        LeasePurpose::Acquire => wire::LeasePurpose::Acquire,
        LeasePurpose::Release => wire::LeasePurpose::Release,
    };
    let order = wire::AskDhcp {
        bridge: request.bridge.to_string(),
        vlan: request.vlan.into(),
        hardware: request.link.hardware.0.to_vec().into(),
        address: text(Some(request.link.address).filter(|it| *it != Address::PENDING)),
        host_name: request.host_name.as_ref().map(ToString::to_string).unwrap_or_default(),
        from_bridge: request.from_bridge,
        purpose: purpose.into(),
        client_id: request.link.options.client_id.0.to_vec().into(),
        server: text(request.server),
        next_hop: request.next_hop.map(|it| it.0.to_vec()).unwrap_or_default().into(),
        rebinds: request.rebinds,
        is_bound: request.is_bound,
        taken: text(request.taken),
    };
    let node = state.node(request.node).ok_or("its node was removed")?;
    let answer = ask(active, state, node, order).await.map_err(|it| it.message)?;
    if request.purpose == LeasePurpose::Release {
        return Ok(Reply::Done);
    }
    let address = Address(answer.address.parse().map_err(|_| "the node has reported no address")?);
    // An agent of an earlier version takes any address, and reports no grant.
    if request.purpose == LeasePurpose::Keep && address != request.link.address {
        return Err(format!("a DHCP server refuses it, and offers {address}"));
    }
    let grant = answer.grant.map(DhcpGrant::try_from).transpose().map_err(|error| error.to_string())?;
    let grant = grant.unwrap_or_else(|| DhcpGrant::new(address, None, Span::seconds(answer.lease_seconds.into())));
    Ok(Reply::Lease(DhcpGrant { router: answer.gateway.parse().ok().map(Address), ..grant }))
}

async fn ask(
    active: &ActiveMember,
    state: &State,
    node: &Arc<Node>,
    asked: wire::AskDhcp,
) -> Result<wire::DhcpAnswer, Problem> {
    let answer = tasks::answer(active, state, Some(node), || agent_task::What::AskDhcp(asked.clone()));
    match timeout(ANSWERED_WITHIN, answer).await.map_err(|_| tasks::session_over(&node.name))?? {
        (_, Report::Dhcp(answer)) => Ok(answer),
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
            format!("{bridge:?} cannot name an interface; use at most 15 letters and digits"),
        ));
    }
    let order = wire::AskDhcp { bridge, vlan: asked.vlan, ..Default::default() };
    let nodes = state.nodes().filter(|node| node.accepts_new_work()).take(DISCOVERERS);
    let mut answers = join_all(nodes.map(|node| ask(active, state, node, order.clone()))).await;
    answers.sort_by_key(Result::is_err);
    let offer = answers
        .into_iter()
        .next()
        .ok_or_else(|| Problem::invalid("bridge", "no node is up that could query its DHCP server"))??;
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
