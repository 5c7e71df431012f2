//! Makes the interface, routes and routing rules of a tunnel. The routes and rules have the protocol `kernel`, because
//! systemd-networkd removes all others that are not its own.

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use cluster::Subnet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{Link, Netlink, family};

/// Priority of the routing rules: ahead of those of VPNs and VRFs.
const PRIORITY: u32 = 700;

#[derive(Clone, Copy)]
pub struct TunnelRoute {
    pub table: u32,
    pub to: Subnet,
    /// The index of the interface.
    pub interface: u32,
    /// Takes the place of the interface's MTU.
    pub mtu: Option<u32>,
    /// The largest TCP segment that the other side may send.
    pub segment_bytes: Option<u32>,
}

/// Passes over the error for something that exists already.
pub fn created(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })
}

impl TunnelRoute {
    pub fn new(table: u32, to: Subnet, interface: u32) -> TunnelRoute {
        TunnelRoute { table, to, interface, mtu: None, segment_bytes: None }
    }

    fn message(&self) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header.address_family = family(self.to.base().0);
        message.header.destination_prefix_length = self.to.prefix();
        message.header.protocol = RouteProtocol::Kernel;
        message.header.kind = RouteType::Unicast;
        message.attributes =
            vec![RouteAttribute::Destination(self.to.base().0.into()), RouteAttribute::Table(self.table)];
        message.attributes.push(RouteAttribute::Oif(self.interface));
        let metrics = self.mtu.map(RouteMetric::Mtu).into_iter().chain(self.segment_bytes.map(RouteMetric::AdvMss));
        message.attributes.push(RouteAttribute::Metrics(metrics.collect()));
        message
    }
}

impl Netlink {
    /// Gives the tunnel its address, as a deprecated one. The kernel could otherwise choose it as the source of other
    /// connections, whose answers the tunnel's guards drop.
    pub fn add_tunnel_address(&mut self, index: u32, address: std::net::IpAddr) -> io::Result<()> {
        let (mut message, mut lifetimes) = (AddressMessage::default(), AddressCacheInfo::default());
        (lifetimes.ifa_preferred, lifetimes.ifa_valid) = (0, u32::MAX);
        message.header.family = family(address);
        message.header.prefix_len = 128;
        message.header.index = index;
        message.header.flags = AddressHeaderFlags::NoDad;
        message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::CacheInfo(lifetimes)];
        self.order(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Returns the interface `name`, or `None` if there is none.
    pub fn find(&mut self, name: &str) -> io::Result<Option<Link>> {
        let mut request = LinkMessage::default();
        request.attributes = vec![LinkAttribute::IfName(name.to_owned())];
        match self.ask_as(RouteNetlinkMessage::GetLink(request), 0) {
            Ok(mut links) => Ok(links.pop()),
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes an interface of WireGuard, in `netns` if that is given. Its UDP socket is in this namespace either way.
    pub fn make_wireguard(&mut self, name: &str, netns: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let mut link = LinkMessage::default();
        link.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]),
        ];
        link.attributes.extend(netns.map(|netns| LinkAttribute::NetNsFd(netns.as_raw_fd())));
        self.order(RouteNetlinkMessage::NewLink(link), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Adds a route, unless it is there.
    pub fn keep_route(&mut self, route: TunnelRoute) -> io::Result<()> {
        created(self.order(RouteNetlinkMessage::NewRoute(route.message()), NLM_F_CREATE | NLM_F_EXCL))
    }

    pub fn replace_route(&mut self, route: TunnelRoute) -> io::Result<()> {
        self.order(RouteNetlinkMessage::NewRoute(route.message()), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Routes all packets from or to `subnet` by `table` or not at all, unless that is so already.
    pub fn confine(&mut self, subnet: Subnet, table: u32) -> io::Result<()> {
        for rule in rules(subnet, table) {
            created(self.order(RouteNetlinkMessage::NewRule(rule), NLM_F_CREATE | NLM_F_EXCL))?;
        }
        Ok(())
    }

    /// Removes the rules of [`Netlink::confine`], as far as they are there.
    pub fn release(&mut self, subnet: Subnet, table: u32) {
        for rule in rules(subnet, table) {
            let _ = self.order(RouteNetlinkMessage::DelRule(rule), 0);
        }
    }
}

/// The refusal is a rule. As the last route of the table, the kernel would pass over it for a link-local peer.
fn rules(subnet: Subnet, table: u32) -> impl Iterator<Item = RuleMessage> {
    let mut lookups = from_and_to(subnet, PRIORITY, RuleAction::ToTable);
    lookups.iter_mut().for_each(|rule| rule.attributes.push(RuleAttribute::Table(table)));
    from_and_to(subnet, PRIORITY + 1, RuleAction::Unreachable).into_iter().chain(lookups)
}

fn from_and_to(subnet: Subnet, priority: u32, action: RuleAction) -> [RuleMessage; 2] {
    let mut rule = RuleMessage::default();
    rule.header.family = family(subnet.base().0);
    rule.header.action = action;
    rule.attributes = vec![RuleAttribute::Priority(priority), RuleAttribute::Protocol(RouteProtocol::Kernel)];
    let (mut from, mut to) = (rule.clone(), rule);
    from.header.src_len = subnet.prefix();
    from.attributes.push(RuleAttribute::Source(subnet.base().0));
    to.header.dst_len = subnet.prefix();
    to.attributes.push(RuleAttribute::Destination(subnet.base().0));
    [from, to]
}
