//! Removes addresses, and routes packets by their source, for members of balanced services.

use std::io;
use std::net::IpAddr;

use cluster::{Address, Subnet};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::route::{RouteAttribute, RouteProtocol};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{Netlink, family, route_message};
use crate::network::layout::{Route, default_routes};

/// Priority of the routing rules: shortly before that of the main table.
const PRIORITY: u32 = 32_000;

fn bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// The protocol is `kernel`, because systemd-networkd removes all other rules and routes that are not its own.
fn rule(source: IpAddr, table: u32) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family(source);
    rule.header.src_len = bits(source);
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Source(source),
        RuleAttribute::Table(table),
        RuleAttribute::Priority(PRIORITY),
        RuleAttribute::Protocol(RouteProtocol::Kernel),
    ];
    rule
}

impl Netlink {
    /// Gives an interface an address without a subnet.
    pub fn add_host_address(&mut self, index: u32, address: IpAddr) -> io::Result<()> {
        self.add_address(index, address, bits(address))
    }

    pub fn remove_host_address(&mut self, index: u32, address: IpAddr) -> io::Result<()> {
        let mut message = AddressMessage::default();
        message.header.family = family(address);
        message.header.prefix_len = bits(address);
        message.header.index = index;
        message.attributes = vec![AddressAttribute::Local(address)];
        self.order(RouteNetlinkMessage::DelAddress(message), 0)
    }

    /// Sends packets from `source` through the interface `index`: to its subnet directly, and to others by `gateway`.
    /// Harmless if that is so already.
    pub fn route_source(
        &mut self,
        source: IpAddr,
        prefix: u8,
        gateway: Option<IpAddr>,
        index: u32,
        table: u32,
    ) -> io::Result<()> {
        let subnet = Subnet::around(Address(source), prefix);
        let direct = Route { to: subnet.base().0, prefix, via: None };
        for route in [direct].into_iter().chain(gateway.into_iter().flat_map(|it| default_routes(subnet, it))) {
            let mut message = route_message(index, &route, RouteProtocol::Kernel);
            message.attributes.push(RouteAttribute::Table(table));
            self.order(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_REPLACE)?;
        }
        match self.order(RouteNetlinkMessage::NewRule(rule(source, table)), NLM_F_CREATE | NLM_F_EXCL) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            added => added,
        }
    }

    /// Removes the rule of [`Netlink::route_source`]. Its routes are of no effect then.
    pub fn unroute_source(&mut self, source: IpAddr, table: u32) -> io::Result<()> {
        self.order(RouteNetlinkMessage::DelRule(rule(source, table)), 0)
    }
}
