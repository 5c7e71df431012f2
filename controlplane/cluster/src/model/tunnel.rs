//! The WireGuard tunnel that carries the traffic of encrypted mirrors. Each node has one interface for all its peers.
//! See docs/internals/design/volumes.md.

use core::net::Ipv6Addr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{ClusterId, NodeId};
use super::network::{Address, Subnet};
use crate::model::digest::StableHash;

pub const TUNNEL_INTERFACE: &str = "quorate-mirror";
/// The UDP port of every node.
pub const TUNNEL_PORT: u16 = 7443;
/// Maximum number of subnets in the setting of a storage, and of a node's addresses in them.
pub const TUNNEL_NETWORKS_MAX: usize = 16;

/// A node's end of the tunnel. It is empty while the node has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct TunnelReport {
    /// The public key. It changes with each boot.
    pub key: Arc<[u8]>,
    /// The address at which peers reach it unless a storage names subnets.
    pub address: Option<Address>,
    /// Its addresses in those subnets.
    pub addresses: Arc<[Address]>,
    /// Why it cannot be set up; empty if it works.
    pub fault: Arc<str>,
}

/// Another node, as one end of the tunnel needs to know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelPeer {
    /// Its address inside the tunnel.
    pub address: Address,
    /// Empty while its node reports none. The present key stays then.
    pub key: Arc<[u8]>,
    /// Its address outside the tunnel. While this is `None`, the present endpoint stays.
    pub endpoint: Option<Address>,
}

impl TunnelReport {
    pub const KEY_BYTES: usize = 32;

    pub fn works(&self) -> bool {
        !self.key.is_empty() && self.fault.is_empty()
    }

    /// Returns the address of `peer` to which this node sends: that in the first of `networks` where both have one.
    /// Returns `None` if they share none, because the traffic must not move to another link by itself.
    pub fn endpoint_of(&self, peer: &TunnelReport, networks: &[Subnet]) -> Option<Address> {
        if networks.is_empty() {
            return peer.address;
        }
        let shared = networks.iter().filter(|subnet| self.address_in(**subnet).is_some());
        shared.filter_map(|subnet| peer.address_in(*subnet)).next()
    }

    fn address_in(&self, subnet: Subnet) -> Option<Address> {
        self.addresses.iter().copied().find(|address| subnet.contains(*address))
    }
}

/// Returns the addresses inside the tunnel of a cluster: a /64 in fd00::/8.
pub fn tunnel_subnet(cluster: ClusterId) -> Subnet {
    Subnet::around(tunnel_address(cluster, NodeId(0)), 64)
}

pub fn tunnel_address(cluster: ClusterId, node: NodeId) -> Address {
    let prefix = 0xfd << 56 | cluster.0 >> 72;
    Address(Ipv6Addr::from(prefix << 64 | u128::from(node.0)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(addresses: &[&str]) -> TunnelReport {
        let addresses: Arc<[Address]> = addresses.iter().map(|text| Address(text.parse().unwrap())).collect();
        TunnelReport { address: Some(addresses[0]), addresses, ..TunnelReport::default() }
    }

    #[test]
    fn endpoint_is_in_the_first_subnet_that_both_nodes_have() {
        let cables = ["10.1.0.0/30", "10.2.0.0/30", "fd03::/64"].map(|text| text.parse::<Subnet>().unwrap());
        let one = report(&["192.168.0.1", "10.1.0.1", "10.2.0.1"]);
        let two = report(&["192.168.0.2", "10.1.0.2", "fd03::2"]);
        let three = report(&["192.168.0.3", "10.2.0.2", "fd03::3"]);
        let endpoint = |from: &TunnelReport, to, networks| from.endpoint_of(to, networks).map(|it| it.to_string());
        assert_eq!(endpoint(&one, &two, &cables).as_deref(), Some("10.1.0.2"));
        assert_eq!(endpoint(&one, &three, &cables).as_deref(), Some("10.2.0.2"));
        assert_eq!(endpoint(&three, &two, &cables).as_deref(), Some("fd03::2"));
        assert_eq!(endpoint(&one, &three, &[]).as_deref(), Some("192.168.0.3"));
        assert_eq!(endpoint(&one, &three, &cables[..1]), None);
    }

    /// Agents and members of different versions must derive the same addresses.
    #[test]
    fn addresses_follow_from_the_cluster_and_the_node() {
        let cluster = ClusterId(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
        assert_eq!(tunnel_subnet(cluster).to_string(), "fd01:2345:6789:abcd::/64");
        assert_eq!(tunnel_address(cluster, NodeId(26)).to_string(), "fd01:2345:6789:abcd::1a");
    }
}
