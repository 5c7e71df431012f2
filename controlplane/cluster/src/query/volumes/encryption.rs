//! Decides when each mirror follows its storage's setting for encryption, and says what keeps a tunnel from working.
//! A volume has one current copy while it switches, so the volumes take turns.

use std::sync::Arc;

use super::{Reach, holder, reach, reader, state_of, users, wanted_node};
use crate::model::ids::NodeId;
use crate::model::mirror::{CopyState, Mirror, MirrorCopy};
use crate::model::names::Names as _;
use crate::model::network::Subnet;
use crate::model::reason::Reason;
use crate::model::storage::Storage;
use crate::model::tunnel::{TUNNEL_INTERFACE, TUNNEL_PORT, TunnelPeer, TunnelReport, tunnel_address};
use crate::state::State;

/// One step of a mirror towards its storage's setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// One copy becomes the only current one. The peer of a holder steps aside first, which avoids a freeze.
    ClosePair,
    ChangeAddresses,
    /// The setting was changed back meanwhile.
    Cancel,
}

/// Whether the mirror has yet to follow its storage's setting.
pub fn is_pending(state: &State, mirror: &Mirror) -> bool {
    state.storage(&mirror.storage).is_some_and(|storage| storage.encrypts() != mirror.is_encrypted)
}

/// Returns the next step of a mirror, whether it has its turn or not.
pub fn next_switch(state: &State, mirror: &Mirror) -> Option<Switch> {
    if !is_pending(state, mirror) {
        return mirror.is_switching.then_some(Switch::Cancel);
    }
    // A copy that is not proven cannot close the pair, and may wait for a connection that the old addresses never give.
    let awaits_comparison = mirror.current().any(|copy| *state_of(state, copy) == CopyState::Unproven);
    let must_close = mirror.is_open && !awaits_comparison;
    if must_close { (!mirror.is_switching).then_some(Switch::ClosePair) } else { Some(Switch::ChangeAddresses) }
}

/// Returns the node that is to close the pair of a switching mirror that nobody holds.
pub(super) fn closer(state: &State, mirror: &Mirror) -> Option<NodeId> {
    if !mirror.is_switching || holder(state, mirror).is_some() {
        return None;
    }
    // A backup may be reading the volume.
    let reader = state.owner_of(mirror.volume).and_then(|owner| reader(state, owner));
    mirror.current().map(|copy| copy.node).min_by_key(|node| Some(*node) != reader)
}

/// Returns the mirrors whose next step is due.
pub fn due_switches(state: &State) -> Vec<&Mirror> {
    let mut due = Vec::new();
    for storage in state.storages().filter(|storage| storage.kind.is_mirror()) {
        let mirrors = || state.mirrors().filter(|mirror| mirror.storage == storage.name);
        let mut has_turn_left = None;
        for mirror in mirrors() {
            let Some(step) = next_switch(state, mirror) else { continue };
            // A closed pair never waits, because it must not open again in plain text.
            if step != Switch::Cancel && mirror.is_open && lack_in_pair(state, storage, mirror).is_some() {
                continue;
            }
            if step == Switch::ClosePair && mirror.is_whole() {
                let has_turn_left = has_turn_left.get_or_insert_with(|| blocker(state, storage).is_none());
                if !*has_turn_left || !is_at_rest(state, mirror) {
                    continue;
                }
                *has_turn_left = false;
            }
            due.push(&**mirror);
        }
    }
    due
}

/// Returns a mirror of the storage that keeps the next whole one from switching. If the tunnel fails, this leaves all
/// volumes but one with two copies.
pub fn blocker<'s>(state: &'s State, storage: &Storage) -> Option<&'s Arc<Mirror>> {
    let mut mirrors = state.mirrors().filter(|mirror| mirror.storage == storage.name);
    mirrors.find(|mirror| mirror.is_switching || mirror.copies.len() == 2 && !mirror.is_whole())
}

/// Whether both copies are usable, and no work or move needs them.
fn is_at_rest(state: &State, mirror: &Mirror) -> bool {
    let are_usable = mirror.copies.iter().all(|copy| reach(state, mirror, copy.node) == Reach::Here);
    let holder = holder(state, mirror);
    let moves = users(state, mirror).iter().any(|user| wanted_node(state, user).is_some_and(|it| Some(it) != holder));
    are_usable && !moves && mirror.swap.is_none() && mirror.work.task.is_none() && !state.is_going_off()
}

/// Returns the subnets that carry the tunnel. All storages that name any name the same. Those of a storage that no longer
/// encrypts still count, because its volumes switch one at a time.
pub fn networks<'s>(storages: impl IntoIterator<Item = &'s Arc<Storage>>) -> &'s [Subnet] {
    storages.into_iter().map(|storage| storage.networks()).find(|networks| !networks.is_empty()).unwrap_or_default()
}

fn report_of(state: &State, node: NodeId) -> Option<&TunnelReport> {
    Some(&state.node_report(node)?.report.tunnel)
}

/// Returns what `node` must know of `peer`. Returns `None` for a peer that was removed, which thus loses its access.
pub fn tunnel_peer(state: &State, node: NodeId, peer: NodeId) -> Option<TunnelPeer> {
    state.node(peer)?;
    let (own, theirs) = (report_of(state, node), report_of(state, peer));
    Some(TunnelPeer {
        address: tunnel_address(state.persistent().cluster, peer),
        key: theirs.map(|report| Arc::clone(&report.key)).unwrap_or_default(),
        endpoint: own.zip(theirs).and_then(|(own, theirs)| own.endpoint_of(theirs, networks(state.storages()))),
    })
}

/// Returns why `node` cannot have copies of an encrypted storage, as far as its report tells.
pub fn inability(state: &State, node: NodeId, storage: &Storage) -> Option<Reason> {
    let report = &state.node_report(node).filter(|_| storage.encrypts())?.report;
    let storage = storage.name.clone();
    if report.feature_level < crate::level::TUNNELS {
        return Some(Reason::AgentCannotEncrypt { storage });
    }
    let (tunnel, networks) = (&report.tunnel, networks(state.storages()));
    let fault = if tunnel.works() && !networks.is_empty() && tunnel.endpoint_of(tunnel, networks).is_none() {
        format!("it has no address in {}", listed(networks)).into()
    } else {
        Arc::clone(&tunnel.fault)
    };
    (!fault.is_empty()).then_some(Reason::CannotEncrypt { storage, fault })
}

/// Returns why a copy on `node` could not connect to the one from which it would be made.
pub fn lack_for_copy(state: &State, node: NodeId, storage: &Storage, mirror: Option<&Mirror>) -> Option<Reason> {
    inability(state, node, storage).or_else(|| {
        let mirror = mirror.filter(|_| storage.encrypts())?;
        let source = holder(state, mirror).or(mirror.current().next().map(|copy| copy.node))?;
        let [one, other] = [node, source].map(|node| report_of(state, node).filter(|it| it.works()));
        let nodes = [node, source].map(|node| state.node_name(node));
        let lack = lack_of_route(nodes.each_ref().map(String::as_str), [one?, other?], networks(state.storages()))?;
        Some(Reason::CannotEncrypt { storage: storage.name.clone(), fault: lack.into() })
    })
}

/// Returns what the nodes of a mirror lack for its tunnel, as far as their reports tell.
pub fn lack_in_pair(state: &State, storage: &Storage, mirror: &Mirror) -> Option<String> {
    let [one, other] = &mirror.copies[..] else { return None };
    if !storage.encrypts() {
        return None;
    }
    let lack_of = |copy: &MirrorCopy| {
        let node = state.node_name(copy.node);
        if let Some(reason) = inability(state, copy.node, storage) {
            return Some(format!("{node}: {reason}"));
        }
        let has_tunnel = report_of(state, copy.node).is_some_and(TunnelReport::works);
        (!has_tunnel).then(|| format!("{node} has not reported its tunnel yet"))
    };
    lack_of(one).or_else(|| lack_of(other)).or_else(|| {
        let nodes = [one, other].map(|copy| state.node_name(copy.node));
        let reports = [report_of(state, one.node)?, report_of(state, other.node)?];
        lack_of_route(nodes.each_ref().map(String::as_str), reports, networks(state.storages()))
    })
}

/// Returns why two nodes cannot send to each other, if their addresses alone show that.
pub fn lack_of_route(nodes: [&str; 2], [one, other]: [&TunnelReport; 2], networks: &[Subnet]) -> Option<String> {
    let [first, second] = nodes;
    match (other.endpoint_of(one, networks), one.endpoint_of(other, networks)) {
        (Some(one), Some(other)) => mixed_families(nodes, [one.0, other.0]),
        _ if networks.is_empty() => Some(format!("{first} or {second} does not know its own address")),
        _ => Some(format!("{first} and {second} have no addresses in a common subnet of {}", listed(networks))),
    }
}

fn listed(networks: &[Subnet]) -> String {
    networks.iter().map(Subnet::to_string).collect::<Vec<_>>().join(", ")
}

fn mixed_families([first, second]: [&str; 2], [one, other]: [core::net::IpAddr; 2]) -> Option<String> {
    (one.is_ipv4() != other.is_ipv4()).then(|| {
        format!(
            "{first} has the address {one} and {second} has {other}; set the `mirror-address` of both agents to IPv4, \
             or of both to IPv6"
        )
    })
}

/// Returns what an operator can do about two copies that do not connect, although both nodes are up.
pub(super) fn remedy(state: &State, storage: &Storage, mirror: &Mirror) -> Option<String> {
    let [one, other] = &mirror.copies[..] else { return None };
    let port = mirror.port;
    if mirror.is_encrypted {
        return lack_in_pair(state, storage, mirror).or(Some(format!(
            "if that lasts, open UDP port {TUNNEL_PORT} between them, and TCP port {port} on their interface \
             {TUNNEL_INTERFACE}"
        )));
    }
    let nodes = [one, other].map(|copy| state.node_name(copy.node));
    let addresses = one.address.parse().ok().zip(other.address.parse().ok());
    let mixed = addresses.and_then(|both| mixed_families(nodes.each_ref().map(String::as_str), both.into()));
    mixed.or(Some(format!("if that lasts, open TCP port {port} between them")))
}
