//! Reads and changes the key and the peers of a WireGuard interface. The kernel does all cryptography.
//! Source: linux/wireguard.h.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;

use cluster::{Address, TUNNEL_PORT, TunnelPeer};
use decide::tunnel::Peer;
use libc::NETLINK_GENERIC;
use netlink_packet_core::{DefaultMessage, NLM_F_ACK, NLM_F_DUMP};
use netlink_packet_core_09::{NetlinkSerializable, ParseableParametrized};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily as _, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute, WireguardCmd,
    WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};

use super::Netlink;

/// Seconds between two keepalives. They keep a session ready, so that a connection does not wait for a handshake.
const KEEPALIVE_SECONDS: u16 = 25;

/// One interface, in the network namespace in which this was opened.
pub struct WireGuard {
    netlink: Netlink,
    /// The id of WireGuard's family of messages.
    family: u16,
    interface: &'static str,
}

#[derive(Debug, Default)]
pub struct Device {
    /// The public key; empty before it has one.
    pub key: Vec<u8>,
    pub port: u16,
    pub peers: Vec<Peer>,
}

impl WireGuard {
    pub fn open(interface: &'static str) -> io::Result<WireGuard> {
        let mut netlink = Netlink::open_for(NETLINK_GENERIC)?;
        let nlas = vec![GenlCtrlAttrs::FamilyName(WireguardMessage::family_name().to_owned())];
        let request = GenlMessage::from_payload(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas });
        let replies: Vec<GenlMessage<GenlCtrl>> = ask_generic(&mut netlink, &request, 0)?;
        for attribute in replies.into_iter().flat_map(|reply| reply.payload.nlas) {
            if let GenlCtrlAttrs::FamilyId(family) = attribute {
                return Ok(WireGuard { netlink, family, interface });
            }
        }
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn read(&mut self) -> io::Result<Device> {
        let mut device = Device::default();
        // The list of peers is spread over several messages, and one peer may be too.
        let mut peers = BTreeMap::new();
        for attribute in self.ask(WireguardCmd::GetDevice, Vec::new(), NLM_F_DUMP)? {
            match attribute {
                WireguardAttribute::PublicKey(key) => device.key = key.into(),
                WireguardAttribute::ListenPort(port) => device.port = port,
                WireguardAttribute::Peers(parts) => parts.into_iter().for_each(|part| add_part(&mut peers, part)),
                _ => {}
            }
        }
        device.peers = peers.into_values().collect();
        Ok(device)
    }

    /// Gives the interface a new private key, which only the kernel keeps.
    pub fn draw_key(&mut self) -> io::Result<()> {
        let mut key = [0; WireguardAttribute::WG_KEY_LEN];
        // Unlike /dev/urandom, this waits until the kernel's generator is seeded.
        File::open("/dev/random")?.read_exact(&mut key)?;
        self.set(WireguardAttribute::PrivateKey(key))
    }

    pub fn listen(&mut self, port: u16) -> io::Result<()> {
        self.set(WireguardAttribute::ListenPort(port))
    }

    /// Adds a peer, or changes the one with that key. It may send only from its own address.
    pub fn set_peer(&mut self, peer: &TunnelPeer) -> io::Result<()> {
        let own_address = WireguardAllowedIp(vec![
            WireguardAllowedIpAttr::Family(WireguardAddressFamily::Ipv6),
            WireguardAllowedIpAttr::IpAddr(peer.address.0),
            WireguardAllowedIpAttr::Cidr(128),
        ]);
        let mut attributes = vec![public_key(&peer.key)?, WireguardPeerAttribute::AllowedIps(vec![own_address])];
        if let Some(endpoint) = peer.endpoint {
            attributes.push(WireguardPeerAttribute::Endpoint(SocketAddr::new(endpoint.0, TUNNEL_PORT)));
            attributes.push(WireguardPeerAttribute::PersistentKeepalive(KEEPALIVE_SECONDS));
        }
        self.set(WireguardAttribute::Peers(vec![WireguardPeer(attributes)]))
    }

    pub fn remove_peer(&mut self, key: &[u8]) -> io::Result<()> {
        let attributes = vec![public_key(key)?, WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe)];
        self.set(WireguardAttribute::Peers(vec![WireguardPeer(attributes)]))
    }

    fn set(&mut self, attribute: WireguardAttribute) -> io::Result<()> {
        self.ask(WireguardCmd::SetDevice, vec![attribute], NLM_F_ACK).map(drop)
    }

    /// Returns the attributes of all answers.
    fn ask(
        &mut self,
        cmd: WireguardCmd,
        mut attributes: Vec<WireguardAttribute>,
        flags: u16,
    ) -> io::Result<Vec<WireguardAttribute>> {
        attributes.push(WireguardAttribute::IfName(self.interface.to_owned()));
        let mut request = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
        request.set_resolved_family_id(self.family);
        let replies: Vec<GenlMessage<WireguardMessage>> = ask_generic(&mut self.netlink, &request, flags)?;
        Ok(replies.into_iter().flat_map(|reply| reply.payload.attributes).collect())
    }
}

/// Passes the messages as bytes, because their libraries implement the traits of an older `netlink-packet-core`.
fn ask_generic<M>(netlink: &mut Netlink, request: &M, flags: u16) -> io::Result<Vec<M>>
where
    M: NetlinkSerializable + ParseableParametrized<[u8], u16>,
{
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let replies: Vec<DefaultMessage> = netlink.ask_as(DefaultMessage::new(request.message_type(), bytes), flags)?;
    let parse = |reply: &DefaultMessage| M::parse_with_param(reply.payload(), reply.message_type());
    replies.iter().map(|reply| parse(reply).map_err(io::Error::other)).collect()
}

fn public_key(key: &[u8]) -> io::Result<WireguardPeerAttribute> {
    key.try_into().map(WireguardPeerAttribute::PublicKey).map_err(|_| io::ErrorKind::InvalidInput.into())
}

/// Adds what one message says about a peer.
fn add_part(peers: &mut BTreeMap<Vec<u8>, Peer>, WireguardPeer(attributes): WireguardPeer) {
    let Some(WireguardPeerAttribute::PublicKey(key)) = attributes.first() else { return };
    let peer = peers.entry(key.into()).or_insert_with(|| Peer { key: key.into(), ..Peer::default() });
    for attribute in attributes {
        match attribute {
            WireguardPeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(endpoint),
            WireguardPeerAttribute::LastHandshake(time) => peer.has_shaken_hands = time.seconds != 0,
            WireguardPeerAttribute::AllowedIps(all) => {
                for part in all.into_iter().flat_map(|allowed| allowed.0) {
                    if let WireguardAllowedIpAttr::IpAddr(address) = part {
                        peer.address = Some(Address(address));
                    }
                }
            }
            _ => {}
        }
    }
}
