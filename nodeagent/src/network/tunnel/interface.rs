//! Sets up the WireGuard interface of this node, with its key, address, route, peers and MTU. Each call corrects only what
//! differs.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::{fs, io};

use cluster::{ClusterId, NodeId, Subnet, TUNNEL_INTERFACE, TUNNEL_PORT, TunnelPeer, tunnel_address, tunnel_subnet};
use decide::tunnel::{Change, changes};
use rustix::net::sockopt;

use super::guards::{Guards, ROUTING_TABLE};
use super::{Result, TunnelError, trial};
use crate::host::error::Step as _;
use crate::network::netlink::{Link, Netlink, TunnelRoute, WireGuard, created};

/// The bytes that WireGuard, UDP and IPv6 add to each packet.
const OVERHEAD: u32 = 80;
/// IPv6 needs this MTU. On a smaller link the outer packets are fragmented.
const MTU_MIN: u32 = 1280;
/// A TCP segment that is larger than any link allows.
const SEGMENT_MAX: u32 = 65_000;

pub struct Interface {
    cluster: ClusterId,
    address: IpAddr,
    /// The alias of the interface. Several agents may share a machine, as those of a practice cluster do, and must not
    /// remove each other's tunnel.
    owner: String,
    /// `None` until this agent has found or made the tunnel.
    guards: Option<Guards>,
}

impl Interface {
    pub fn new(cluster: ClusterId, node: NodeId, run_dir: &Path) -> Interface {
        let owner = format!("quorate-agent in {}", run_dir.display()).chars().take(60).collect();
        Interface { cluster, address: tunnel_address(cluster, node).0, owner, guards: None }
    }

    pub fn exists(&self) -> bool {
        let link = Netlink::open().and_then(|mut netlink| netlink.find(TUNNEL_INTERFACE));
        link.is_ok_and(|link| link.is_some_and(|link| link.alias == self.owner))
    }

    /// Returns the public key. Without `peers`, the present ones stay.
    pub fn set_up(&mut self, peers: Option<&[TunnelPeer]>) -> Result<Vec<u8>> {
        if !Path::new("/proc/sys/net/ipv6").exists() {
            return Err(TunnelError::NoIpv6);
        }
        let mut netlink = Netlink::open().step("open a netlink socket")?;
        let link = self.find_or_make(&mut netlink)?;
        // DRBD can listen as soon as the address is there, so the guards come first.
        let subnet = tunnel_subnet(self.cluster);
        self.guards.get_or_insert_with(|| Guards::new(subnet)).keep(&mut netlink)?;

        let mut wireguard = WireGuard::open(TUNNEL_INTERFACE).step("reach WireGuard")?;
        let mut device = wireguard.read().step("read its settings")?;
        if device.key.is_empty() {
            wireguard.draw_key().step("make its key")?;
            device = wireguard.read().step("read its key")?;
        }
        if device.port != TUNNEL_PORT {
            check_port(wireguard.listen(TUNNEL_PORT))?;
        }
        if !link.is_up {
            check_port(netlink.switch_on(link.index))?;
        }
        self.add_address_and_routes(&mut netlink, link.index, subnet).step("give it its address")?;

        let Some(peers) = peers else { return Ok(device.key) };
        let mtu = peers.iter().filter_map(mtu_towards).min().unwrap_or(link.mtu);
        if mtu != link.mtu {
            netlink.set_mtu(link.index, mtu).step("set its MTU")?;
        }
        for change in changes(&device.peers, peers) {
            match change {
                Change::Remove(peer) => wireguard.remove_peer(&peer.key).step("remove a peer")?,
                Change::Set(peer) => wireguard.set_peer(peer).step("add a peer")?,
            }
        }
        Ok(device.key)
    }

    fn find_or_make(&self, netlink: &mut Netlink) -> Result<Link> {
        let mut link = netlink.find(TUNNEL_INTERFACE).step("look for its interface")?;
        if link.is_none() {
            match netlink.make_wireguard(TUNNEL_INTERFACE, None) {
                Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => return Err(TunnelError::NoWireGuard),
                made => made.step("make its interface")?,
            }
            tracing::info!("made the interface {TUNNEL_INTERFACE}, with a new key");
            link = netlink.find(TUNNEL_INTERFACE).step("look for its interface")?;
        }
        match link {
            Some(link) if link.alias == self.owner => Ok(link),
            // The kernel takes no alias with a new interface, so an agent may have ended between the two steps.
            Some(link) if link.alias.is_empty() && !link.is_up => {
                netlink.note(link.index, &self.owner).step("mark its interface")?;
                Ok(link)
            }
            _ => Err(TunnelError::Foreign),
        }
    }

    fn add_address_and_routes(&self, netlink: &mut Netlink, index: u32, subnet: Subnet) -> io::Result<()> {
        match created(netlink.add_tunnel_address(index, self.address)) {
            // Many sites turn IPv6 off for all interfaces by default.
            Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
                fs::write(format!("/proc/sys/net/ipv6/conf/{TUNNEL_INTERFACE}/disable_ipv6"), "0")?;
                netlink.add_tunnel_address(index, self.address)?;
            }
            added => added?,
        }
        netlink.keep_route(TunnelRoute::new(ROUTING_TABLE, subnet, index))?;
        // The client of a trial must send packets as large as its link takes, even if that is more than this MTU.
        let to_clients = TunnelRoute::new(ROUTING_TABLE, trial::clients_subnet(self.cluster), index);
        netlink.keep_route(TunnelRoute { segment_bytes: Some(SEGMENT_MAX), ..to_clients })
    }

    /// Removes the interface and then its guards, if they are this agent's.
    pub fn remove(&mut self) -> Result<()> {
        if self.guards.is_none() && !self.exists() {
            return Ok(());
        }
        let mut netlink = Netlink::open().step("open a netlink socket")?;
        if self.exists() {
            netlink.remove(TUNNEL_INTERFACE).step("remove its interface")?;
        }
        let guards = self.guards.take().unwrap_or_else(|| Guards::new(tunnel_subnet(self.cluster)));
        guards.remove(&mut netlink)
    }
}

/// Judges the result of a step at which WireGuard opens its socket.
fn check_port(opened: io::Result<()>) -> Result<()> {
    match opened {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(TunnelError::PortTaken),
        opened => Ok(opened.step("open its UDP port")?),
    }
}

/// Returns the MTU inside the tunnel that the route to `peer` allows, or `None` if there is no route.
pub fn mtu_towards(peer: &TunnelPeer) -> Option<u32> {
    let endpoint = peer.endpoint?.0;
    // Connecting such a socket sends nothing.
    let socket = UdpSocket::bind(if endpoint.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect((endpoint, TUNNEL_PORT)).ok()?;
    let outer = if endpoint.is_ipv4() { sockopt::ip_mtu(&socket) } else { sockopt::ipv6_mtu(&socket) };
    Some(outer.ok()?.saturating_sub(OVERHEAD).max(MTU_MIN))
}
