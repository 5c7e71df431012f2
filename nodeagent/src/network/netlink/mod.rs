//! Reads and changes interfaces, addresses and routes through netlink, one request at a time and without a runtime.
//! In: names and numbers. Out: success or the kernel's error. A socket stays in the network namespace in which it was
//! opened, even if its process moves to another one.

mod links;
mod sources;
mod tunnels;
mod vlans;
mod wireguard;

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use libc::NETLINK_ROUTE;
use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkDeserializable, NetlinkMessage, NetlinkMessagePayload, NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    BridgePortState, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoVeth, LinkAttribute, LinkFlags, LinkInfo,
    LinkMessage,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::{Socket, SocketAddr};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub use self::tunnels::{TunnelRoute, created};
pub use self::wireguard::WireGuard;
use super::layout::Route;

/// `RTNLGRP_LINK` of the kernel.
const LINKS: u32 = 1;
/// Longest wait for a notice. The kernel drops notices for want of room, and then only another look finds the change.
const UNTOLD: Duration = Duration::from_millis(100);

pub struct Netlink {
    socket: Socket,
    sequence: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bridge {
    pub index: u32,
    pub mtu: u32,
    pub hardware: [u8; 6],
    /// The VLAN of a new port, or 0 for none. `None` if the bridge does not filter VLANs.
    pub default_vlan: Option<u16>,
}

/// An interface of the socket's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub mtu: u32,
    pub is_up: bool,
    /// It is up, and so is the other end of its cable.
    pub has_carrier: bool,
    pub kind: LinkKind,
    /// Index of the bridge, bond or the like that it is a port of; 0 if it is none.
    pub controller: u32,
    /// For a VLAN interface its tag; else 0.
    pub vlan: u16,
    /// Index of the interface that it is made on; 0 if there is none.
    pub parent: u32,
    /// The kernel's id for the network namespace of the other end of its cable, if that is another.
    pub peer_namespace: Option<u32>,
    /// Text that an agent or a person has noted at the interface; empty without one.
    pub alias: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkKind {
    /// A card, or something on top of one: a bond, a VLAN, a tunnel.
    #[default]
    Outward,
    Veth,
    /// A dummy, or the tap of a virtual machine.
    Local,
}

/// Receives a notice of every change of an interface.
pub struct Changes(Socket);

/// A virtual cable, and where its far end goes.
pub struct Pair<'a> {
    /// Name in this namespace.
    pub near: &'a str,
    pub far: &'a str,
    /// Namespace of the far end.
    pub netns: BorrowedFd<'a>,
    /// MAC address of the far end.
    pub hardware: [u8; 6],
    pub mtu: u32,
    /// Group of the near end: the guard removes a group as a whole.
    pub group: u32,
}

impl Changes {
    pub fn open() -> io::Result<Changes> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.add_membership(LINKS)?;
        socket.set_nonblocking(true)?;
        Ok(Changes(socket))
    }

    /// Returns when something may have changed since the last call, at the latest at `until`.
    pub fn wait(&self, until: Instant) -> io::Result<()> {
        let left = until.saturating_duration_since(Instant::now()).min(UNTOLD);
        let timeout = Timespec { tv_sec: 0, tv_nsec: i64::from(left.subsec_nanos()) };
        match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        // The caller looks at the interfaces itself. An error means that there are no notices, or that some were
        // dropped.
        while self.0.recv_from_full().is_ok() {}
        Ok(())
    }
}

impl Netlink {
    pub fn open() -> io::Result<Netlink> {
        Netlink::open_for(NETLINK_ROUTE)
    }

    fn open_for(protocol: i32) -> io::Result<Netlink> {
        let socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Netlink { socket, sequence: 0 })
    }

    /// Finds a bridge. Fails, in words, if there is no such interface, if it is no bridge, or if it is down.
    pub fn bridge(&mut self, name: &str) -> io::Result<Bridge> {
        let found = self.link(name).map_err(|error| match error.raw_os_error() {
            Some(code) if code == rustix::io::Errno::NODEV.raw_os_error() => {
                io::Error::other(format!("there is no interface {name}"))
            }
            _ => error,
        })?;
        let is_bridge = infos(&found).any(|info| *info == LinkInfo::Kind(InfoKind::Bridge));
        let mtu =
            found.attributes.iter().find_map(|it| if let LinkAttribute::Mtu(mtu) = it { Some(*mtu) } else { None });
        let hardware = found.attributes.iter().find_map(|it| match it {
            LinkAttribute::Address(hardware) => <[u8; 6]>::try_from(&hardware[..]).ok(),
            _ => None,
        });
        match mtu {
            _ if !is_bridge => Err(io::Error::other(format!("{name} is not a bridge"))),
            _ if !found.header.flags.contains(LinkFlags::Up) => Err(io::Error::other(format!("{name} is down"))),
            None => Err(io::Error::other(format!("{name} has no MTU"))),
            Some(mtu) => Ok(Bridge {
                index: found.header.index,
                mtu,
                hardware: hardware.unwrap_or_default(),
                default_vlan: vlans::default_of(&found),
            }),
        }
    }

    pub fn index(&mut self, name: &str) -> io::Result<u32> {
        Ok(self.link(name)?.header.index)
    }

    /// Whether the interface `name` sends frames. The kernel starts its queue a moment after it has got its carrier, and
    /// drops frames without an error until then.
    pub fn is_running(&mut self, name: &str) -> io::Result<bool> {
        Ok(self.link(name)?.header.flags.contains(LinkFlags::Running))
    }

    /// Whether the port `name` of a bridge forwards frames.
    pub fn forwards(&mut self, name: &str) -> io::Result<bool> {
        let link = self.link(name)?;
        let states = infos(&link).filter_map(|info| match info {
            LinkInfo::PortData(InfoPortData::BridgePort(port)) => Some(port),
            _ => None,
        });
        let forwarding = InfoBridgePort::State(BridgePortState::Forwarding);
        Ok(states.flatten().any(|part| *part == forwarding))
    }

    /// Lists the MAC addresses of all Ethernet interfaces, each with the interface's index.
    pub fn cards(&mut self) -> io::Result<Vec<(u32, [u8; 6])>> {
        let replies = self.ask(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP)?;
        let card = |reply| {
            let RouteNetlinkMessage::NewLink(link) = reply else { return None };
            let hardware = link.attributes.iter().find_map(|it| match it {
                LinkAttribute::Address(hardware) => <[u8; 6]>::try_from(&hardware[..]).ok(),
                _ => None,
            });
            // Loopback has zeros.
            Some((link.header.index, hardware.filter(|hardware| *hardware != [0; 6])?))
        };
        Ok(replies.into_iter().filter_map(card).collect())
    }

    /// Lists the addresses of all interfaces, each with the interface's index.
    pub fn addresses(&mut self) -> io::Result<Vec<(u32, IpAddr)>> {
        self.list_addresses(AddressMessage::default())
    }

    /// Lists the addresses in another network namespace, given by [`Link::peer_namespace`].
    pub fn addresses_in(namespace: u32) -> io::Result<Vec<(u32, IpAddr)>> {
        /// Source: linux/if_addr.h.
        const IFA_TARGET_NETNSID: u16 = 10;
        let (mut netlink, mut request) = (Netlink::open()?, AddressMessage::default());
        // Without this option the kernel ignores the attribute.
        netlink.socket.set_netlink_strict_chk(true)?;
        let target = netlink_packet_core::DefaultNla::new(IFA_TARGET_NETNSID, namespace.to_ne_bytes().to_vec());
        request.attributes.push(AddressAttribute::Other(target));
        netlink.list_addresses(request)
    }

    fn list_addresses(&mut self, request: AddressMessage) -> io::Result<Vec<(u32, IpAddr)>> {
        let replies = self.ask(RouteNetlinkMessage::GetAddress(request), NLM_F_DUMP)?;
        let address = |reply| {
            let RouteNetlinkMessage::NewAddress(found) = reply else { return None };
            let own = |it: &AddressAttribute| match it {
                AddressAttribute::Local(address) => Some((0, *address)),
                // Address of the far end of a point-to-point link.
                AddressAttribute::Address(address) => Some((1, *address)),
                _ => None,
            };
            let (_, address) = found.attributes.iter().filter_map(own).min_by_key(|(rank, _)| *rank)?;
            Some((found.header.index, address))
        };
        Ok(replies.into_iter().filter_map(address).collect())
    }

    /// Makes a virtual cable. A bridge that was given no MAC address takes the lowest of its ports, and
    /// neighbours lose the node when it changes. So the near end gets one that is higher than those of real cards, as
    /// with libvirt and LXC.
    pub fn make_pair(&mut self, pair: &Pair<'_>) -> io::Result<()> {
        let mut far = LinkMessage::default();
        far.attributes = vec![
            LinkAttribute::IfName(pair.far.to_owned()),
            LinkAttribute::Address(pair.hardware.to_vec()),
            LinkAttribute::Mtu(pair.mtu),
            LinkAttribute::NetNsFd(pair.netns.as_raw_fd()),
        ];
        let [_, rest @ ..] = pair.hardware;
        let mut near = LinkMessage::default();
        near.attributes = vec![
            LinkAttribute::IfName(pair.near.to_owned()),
            LinkAttribute::Address([&[0xfe], &other_end(rest)[..]].concat()),
            LinkAttribute::Mtu(pair.mtu),
            LinkAttribute::Group(pair.group),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Veth),
                LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(far)])),
            ]),
        ];
        self.order(RouteNetlinkMessage::NewLink(near), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Sets the alias of an interface.
    pub fn note(&mut self, index: u32, alias: &str) -> io::Result<()> {
        self.set(index, vec![LinkAttribute::IfAlias(alias.to_owned())], false)
    }

    /// Fixes the present MAC address of a bridge. Needed if containers are its only ports: it would change with
    /// the first and the last of them.
    pub fn keep_hardware(&mut self, bridge: Bridge) -> io::Result<()> {
        self.set(bridge.index, vec![LinkAttribute::Address(bridge.hardware.to_vec())], false)
    }

    /// Makes an interface a port of a bridge and switches it on.
    pub fn plug_into(&mut self, index: u32, bridge: Bridge) -> io::Result<()> {
        self.set(index, vec![LinkAttribute::Controller(bridge.index)], true)
    }

    /// Takes an interface out of its bridge. It stays on.
    pub fn take_out(&mut self, index: u32) -> io::Result<()> {
        self.set(index, vec![LinkAttribute::Controller(0)], true)
    }

    pub fn switch_on(&mut self, index: u32) -> io::Result<()> {
        self.set(index, Vec::new(), true)
    }

    /// Removes an interface, and the other end of a cable with it. False if there was none.
    pub fn remove(&mut self, name: &str) -> io::Result<bool> {
        let mut link = LinkMessage::default();
        link.attributes = vec![LinkAttribute::IfName(name.to_owned())];
        match self.order(RouteNetlinkMessage::DelLink(link), 0) {
            Ok(()) => Ok(true),
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::NODEV.raw_os_error()) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub fn add_address(&mut self, index: u32, address: IpAddr, prefix: u8) -> io::Result<()> {
        let mut message = AddressMessage::default();
        message.header.family = family(address);
        message.header.prefix_len = prefix;
        message.header.index = index;
        // The kernel's own check for duplicates takes a second, and this one has been made already.
        message.header.flags = AddressHeaderFlags::NoDad;
        message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::Address(address)];
        // The networkd of Debian 12 fails on a link that has its address already, but without the broadcast address.
        if let IpAddr::V4(own) = address
            && prefix < 31
        {
            message.attributes.push(AddressAttribute::Broadcast((u32::from(own) | (u32::MAX >> prefix)).into()));
        }
        self.order(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_EXCL)
    }

    pub fn add_route(&mut self, index: u32, route: &Route) -> io::Result<()> {
        let mut message = route_message(index, route, RouteProtocol::Static);
        message.header.table = RouteHeader::RT_TABLE_MAIN;
        self.order(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_APPEND)
    }

    pub fn set_mtu(&mut self, index: u32, mtu: u32) -> io::Result<()> {
        self.set(index, vec![LinkAttribute::Mtu(mtu)], false)
    }

    fn link(&mut self, name: &str) -> io::Result<LinkMessage> {
        let mut asked = LinkMessage::default();
        asked.attributes = vec![LinkAttribute::IfName(name.to_owned())];
        let replies = self.ask(RouteNetlinkMessage::GetLink(asked), 0)?;
        let found = replies.into_iter().find_map(|reply| match reply {
            RouteNetlinkMessage::NewLink(link) => Some(link),
            _ => None,
        });
        found.ok_or_else(|| io::Error::other(format!("the kernel gave no answer about {name}")))
    }

    fn set(&mut self, index: u32, attributes: Vec<LinkAttribute>, on: bool) -> io::Result<()> {
        let mut link = LinkMessage::default();
        link.header.index = index;
        if on {
            link.header.flags = LinkFlags::Up;
            link.header.change_mask = LinkFlags::Up;
        }
        link.attributes = attributes;
        self.order(RouteNetlinkMessage::SetLink(link), 0)
    }

    fn order(&mut self, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.ask(message, flags | NLM_F_ACK).map(drop)
    }

    /// Sends a request and collects all answers.
    fn ask(&mut self, message: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
        self.ask_as(message, flags)
    }

    fn ask_as<Q: NetlinkMessagePayload, T: NetlinkDeserializable>(
        &mut self,
        message: Q,
        flags: u16,
    ) -> io::Result<Vec<T>> {
        self.sequence += 1;
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;
        request.header.sequence_number = self.sequence;
        let mut bytes = Vec::new();
        request.emit(&mut bytes).map_err(io::Error::other)?;
        self.socket.send(&bytes, 0)?;
        let (several, acknowledged) = (flags & NLM_F_DUMP == NLM_F_DUMP, flags & NLM_F_ACK != 0);
        let mut replies = Vec::new();
        loop {
            let (bytes, _) = self.socket.recv_from_full()?;
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let header = NetlinkBuffer::new(rest).map_err(io::Error::other)?;
                let (length, sequence) = (header.length() as usize, header.sequence_number());
                let reply = NetlinkMessage::<T>::deserialize(rest);
                // Messages are aligned to four bytes.
                rest = &rest[length.next_multiple_of(4).clamp(1, rest.len())..];
                if sequence != self.sequence {
                    continue;
                }
                let reply = match reply {
                    Ok(reply) => reply,
                    // One of many answers, perhaps with a name that is not UTF-8. It is none of ours.
                    Err(_) if several => continue,
                    Err(error) => return Err(io::Error::other(error)),
                };
                match reply.payload {
                    NetlinkPayload::Done(_) => return Ok(replies),
                    NetlinkPayload::Error(error) if !error.is_ack() => return Err(error.to_io()),
                    NetlinkPayload::Error(_) => return Ok(replies),
                    NetlinkPayload::InnerMessage(reply) => replies.push(reply),
                    _ => {}
                }
            }
            if !several && !acknowledged && !replies.is_empty() {
                return Ok(replies);
            }
        }
    }
}

fn route_message(index: u32, route: &Route, protocol: RouteProtocol) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(route.to);
    message.header.destination_prefix_length = route.prefix;
    message.header.protocol = protocol;
    message.header.scope = if route.via.is_some() { RouteScope::Universe } else { RouteScope::Link };
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![RouteAttribute::Destination(route.to.into()), RouteAttribute::Oif(index)];
    message.attributes.extend(route.via.map(|via| RouteAttribute::Gateway(RouteAddress::from(via))));
    message
}

/// Turns the last five bytes of the MAC address of one end of a cable into those of the other end. They differ, so that
/// the MAC address of a container may begin with `fe` too.
pub fn other_end(bytes: [u8; 5]) -> [u8; 5] {
    const MASK: [u8; 5] = [0x9d, 0x37, 0xc1, 0x6b, 0xa5];
    std::array::from_fn(|place| bytes[place] ^ MASK[place])
}

fn infos(link: &LinkMessage) -> impl Iterator<Item = &LinkInfo> {
    let infos = link.attributes.iter().filter_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    infos.flatten()
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

impl Netlink {
    /// Moves an interface to `netns`, where it is called `name`. It loses its addresses and is switched off.
    pub fn move_to(&mut self, index: u32, netns: BorrowedFd<'_>, name: &str) -> io::Result<()> {
        self.set(index, vec![LinkAttribute::NetNsFd(netns.as_raw_fd()), LinkAttribute::IfName(name.to_owned())], false)
    }
}
