//! Looks into a network namespace for state that is not known to survive a live migration. For each kind of state this
//! module names what may be there, and anything else is an obstacle. So is a look that fails.

use std::fs::File;
use std::io;

use libc::{NETLINK_ROUTE, NETLINK_XFRM};

use super::netlink::{self, Object, attribute, number, text};
use super::{firewall, objects, proc_net};
use crate::network::pause;

/// Kinds of interface that CRIU restores; the loopback has none. It saves `macvlan` too, but cannot restore that without
/// being given a parent on the node.
const KINDS: [&str; 5] = ["", "veth", "tun", "bridge", "sit"];
/// Lists in /proc/net that must be empty, each with the number of lines of its heading.
const LISTS: [(&str, usize, &str); 6] = [
    ("ip_vs", 3, "an IPVS service"),
    ("ip_mr_vif", 1, "multicast routing"),
    ("ip6_mr_vif", 1, "multicast routing"),
    ("ip6_flowlabel", 1, "an IPv6 flow label"),
    ("netfilter/nfnetlink_queue", 0, "a program that reads NFQUEUE"),
    ("netfilter/nfnetlink_log", 0, "a program that reads NFLOG"),
];

/// Requests, attributes and flags of linux/rtnetlink.h, linux/if_link.h, linux/neighbour.h and linux/xfrm.h.
const GET_NEIGHBOURS: u16 = 30;
const GET_QDISCS: u16 = 38;
const GET_ASSOCIATIONS: u16 = 0x12;
const GET_POLICIES: u16 = 0x15;
const INFO_DATA: u16 = 2;
const BRIDGE_OPTIONS: [(u16, &str); 2] = [(5, "spanning tree"), (7, "VLAN filtering")];
const QDISC_KIND: u16 = 1;
const NEIGHBOUR_ADDRESS: u16 = 1;
const PROXY: u8 = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Namespace {
    /// That of the first process.
    First,
    /// One that the container has made, as for `PrivateNetwork=`. It gets only what CRIU restores.
    Nested,
}

/// Returns the first obstacle in a network namespace.
pub fn obstacle(netns: &File, which: Namespace) -> Option<String> {
    let nested = || {
        let found = if which == Namespace::Nested { objects::beyond_criu()? } else { None };
        Ok(found.map(|what| format!("{what} in a nested network namespace")))
    };
    let look = || {
        let looks = [interface, qdisc, ipsec, neighbour, listed, objects::obstacle, firewall::obstacle];
        looks.into_iter().find_map(|look| look().transpose()).map_or_else(nested, |found| found.map(Some))
    };
    match pause::within(netns, look) {
        Ok(found) => found.map(|what| format!("it has {what}, which cannot be saved")),
        Err(error) => Some(format!("its network cannot be read: {error}")),
    }
}

fn interface() -> io::Result<Option<String>> {
    let unsupported = |link: Object| {
        let (name, info) = (link.text(objects::LINK_NAME), link.get(objects::LINK_INFO));
        let is_on =
            |(option, _): &(u16, &str)| attribute(attribute(info, INFO_DATA), *option).iter().any(|it| *it != 0);
        match &*text(info, objects::INFO_KIND) {
            "bridge" => {
                BRIDGE_OPTIONS.into_iter().find(is_on).map(|(_, what)| format!("the bridge {name} with {what}"))
            }
            kind => (!KINDS.contains(&kind)).then(|| format!("the interface {name} of kind {kind}")),
        }
    };
    Ok(objects::links()?.into_iter().find_map(unsupported))
}

/// Finds a queueing discipline that the kernel has not attached by itself. Only those have a handle, classes or filters.
fn qdisc() -> io::Result<Option<String>> {
    let found =
        netlink::list(NETLINK_ROUTE, GET_QDISCS, &[0; 20], &[])?.into_iter().find(|it| number(&it.header, 8) != 0);
    Ok(found.map(|qdisc| format!("the tc qdisc {}", qdisc.text(QDISC_KIND))))
}

fn ipsec() -> io::Result<Option<String>> {
    for (request, what) in [(GET_POLICIES, "an IPsec policy"), (GET_ASSOCIATIONS, "an IPsec security association")] {
        if !netlink::list(NETLINK_XFRM, request, &[], &[])?.is_empty() {
            return Ok(Some(what.to_owned()));
        }
    }
    Ok(None)
}

/// Finds an entry that the kernel would not learn again.
fn neighbour() -> io::Result<Option<String>> {
    let list = |family: i32, flags: u8| {
        netlink::list(NETLINK_ROUTE, GET_NEIGHBOURS, &[family as u8, 0, 0, 0, 0, 0, 0, 0, 0, 0, flags, 0], &[])
    };
    let is_in = |entry: &Object, state: u16| u16::from_ne_bytes([entry.header[8], entry.header[9]]) & state != 0;
    let permanent = list(libc::AF_UNSPEC, 0)?.into_iter().filter(|entry| is_in(entry, libc::NUD_PERMANENT));
    let mut entries = permanent.chain(list(libc::AF_UNSPEC, PROXY)?);
    if let Some(address) = entries.find_map(|entry| netlink::address(entry.get(NEIGHBOUR_ADDRESS))) {
        return Ok(Some(format!("a permanent or proxy neighbour entry for {address}")));
    }
    let is_static = list(libc::AF_BRIDGE, 0)?.iter().any(|entry| is_in(entry, libc::NUD_NOARP));
    Ok(is_static.then(|| "a static entry in the forwarding database of a bridge".to_owned()))
}

fn listed() -> io::Result<Option<String>> {
    for (list, heading, what) in LISTS {
        if proc_net(list)?.lines().count() > heading {
            return Ok(Some(what.to_owned()));
        }
    }
    Ok(None)
}
