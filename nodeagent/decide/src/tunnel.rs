//! Compares the peers of the tunnel for mirrors with the leader's orders, and returns the changes. A peer that is as
//! ordered is left alone, because each change can cost its session.

use core::net::SocketAddr;

use cluster::{Address, TUNNEL_PORT, TunnelPeer};

/// A peer, as the kernel has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub key: Vec<u8>,
    /// Its address inside the tunnel.
    pub address: Option<Address>,
    /// WireGuard sets this to the source of the last authentic packet.
    pub endpoint: Option<SocketAddr>,
    pub has_shaken_hands: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a> {
    Remove(&'a Peer),
    /// Adds a peer, or corrects the one with that key.
    Set(&'a TunnelPeer),
}

/// Returns the removals first. `wanted` has one peer for each address.
pub fn changes<'a>(present: &'a [Peer], wanted: &'a [TunnelPeer]) -> Vec<Change<'a>> {
    // A restarted agent may report no key for a moment. That must not break the connections of its mirrors.
    let stands_for = |peer: &Peer, order: &TunnelPeer| {
        peer.address == Some(order.address) && (order.key.is_empty() || *peer.key == *order.key)
    };
    let is_as_ordered = |peer: &Peer, order: &TunnelPeer| {
        let endpoint = order.endpoint.map(|address| SocketAddr::new(address.0, TUNNEL_PORT));
        stands_for(peer, order) && (endpoint.is_none() || peer.endpoint == endpoint)
    };

    let unwanted = present.iter().filter(|peer| !wanted.iter().any(|order| stands_for(peer, order)));
    let with_key = wanted.iter().filter(|order| !order.key.is_empty());
    let missing = with_key.filter(|order| !present.iter().any(|peer| is_as_ordered(peer, order)));
    unwanted.map(Change::Remove).chain(missing.map(Change::Set)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        Address(text.parse().unwrap())
    }

    fn order(key: &[u8], endpoint: Option<&str>) -> [TunnelPeer; 1] {
        [TunnelPeer { address: address("fd00::2"), key: key.into(), endpoint: endpoint.map(address) }]
    }

    fn present() -> [Peer; 1] {
        let endpoint = "10.0.0.2:7443".parse().ok();
        [Peer { key: vec![1], address: Some(address("fd00::2")), endpoint, has_shaken_hands: true }]
    }

    #[test]
    fn peer_stays_while_its_order_is_the_same_or_incomplete() {
        for wanted in [order(&[1], Some("10.0.0.2")), order(&[], Some("10.0.0.9")), order(&[1], None)] {
            assert_eq!(changes(&present(), &wanted), []);
        }
        assert_eq!(changes(&[], &order(&[], None)), []);
    }

    #[test]
    fn new_endpoint_keeps_the_session_and_new_key_ends_it() {
        let (present, moved, rebooted) = (present(), order(&[1], Some("10.1.0.2")), order(&[2], Some("10.0.0.2")));
        assert_eq!(changes(&present, &moved), [Change::Set(&moved[0])]);
        assert_eq!(changes(&present, &rebooted), [Change::Remove(&present[0]), Change::Set(&rebooted[0])]);
        assert_eq!(changes(&present, &[]), [Change::Remove(&present[0])]);
    }
}
