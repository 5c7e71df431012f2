//! Lists the interfaces, addresses, nexthops, routes, rules and firewall tables of this thread's network namespace, and
//! completes a restored namespace from such a list.
//! CRIU knows no nexthops, no IPv6 rules and only the main routing table, and it makes routes permanent. So these are
//! added here, as the kernel has listed them. The other objects are only compared, without what changes by itself.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsRawFd as _;

use libc::NETLINK_ROUTE;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};

use super::netlink::{self, Object, address, encode, number, text};
use super::{firewall, proc_net};

/// Interfaces that a module puts into every namespace, and that CRIU passes over.
const PASSED_OVER: [(&str, &str); 3] = [("gre", "gre0"), ("gretap", "gretap0"), ("sit", "sit0")];
/// Shortest lifetime in seconds of an address that is compared. Others may expire during the restore.
const LIFETIME_MIN: u32 = 60;
/// Unit of the lifetime of a route.
const TICKS_PER_SECOND: u32 = 100;

/// Numbers of linux/rtnetlink.h and the headers beside it. The request that lists a kind is 2 above that which creates it.
const NEW_LINK: u16 = 16;
const NEW_ADDRESS: u16 = 20;
const NEW_ROUTE: u16 = 24;
const NEW_RULE: u16 = 32;
const NEW_LABEL: u16 = 72;
const NEW_NEXTHOP: u16 = 104;
pub(super) const LINK_NAME: u16 = 3;
pub(super) const LINK_INFO: u16 = 18;
pub(super) const INFO_KIND: u16 = 1;
const ONLINK: u8 = 4;
const NEXTHOP_ID: u16 = 1;
const NEXTHOP_GROUP: u16 = 2;
/// `NHA_ENCAP`, `NHA_FDB` and `NHA_RES_GROUP`.
const NEXTHOP_EXTRAS: [u16; 3] = [8, 11, 12];
const ROUTE_NEXTHOP: u16 = 30;
const ROUTE_ENCAP: u16 = 22;
const ROUTE_EXPIRES: u16 = 23;
const RULE_PRIORITY: u16 = 6;
const RULE_PROTOCOL: u16 = 21;
/// Flags in /proc/net/ipv6_route, of linux/ipv6_route.h.
const FROM_ROUTER: u32 = 0x4_0000;
const HAS_GATEWAY: u32 = 2;

#[derive(Serialize, Deserialize)]
pub(super) struct Saved {
    /// For people, such as `the address 10.0.0.1/24`.
    name: String,
    /// Bytes that must be equal after the restore. They begin with the kind of object.
    identity: Vec<u8>,
    /// `None` if only CRIU can restore it.
    creation: Option<Creation>,
    /// CRIU alone would lose it or fail at it.
    #[serde(skip)]
    is_beyond_criu: bool,
}

#[derive(Serialize, Deserialize)]
enum Creation {
    Request(u16, Vec<u8>),
    Advertised(Advertised),
}

/// A route that the kernel has learnt from an IPv6 router. Netlink cannot mark a route as such, and the kernel drops every
/// advertisement of a router to which it has an unmarked default route. The addresses from SLAAC would then expire.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Advertised {
    to: Ipv6Addr,
    prefix: u16,
    gateway: Ipv6Addr,
    metric: u32,
    flags: u32,
    index: u32,
    ticks: u32,
}

/// Lists the objects in an order in which they can be created.
pub(super) fn list() -> io::Result<Vec<Saved>> {
    let mut all: Vec<Saved> = links()?.iter().map(link).collect();
    all.extend(of_ip(NEW_ADDRESS, 8)?.iter().filter_map(own_address));
    let (advertised, mut routes, mut nexthops) = (advertised()?, of_ip(NEW_ROUTE, 12)?, of_kind(NEW_NEXTHOP, 8)?);
    // A gateway must be reachable first.
    routes.sort_by_key(|route| [libc::RTA_GATEWAY, libc::RTA_VIA, libc::RTA_MULTIPATH].iter().any(|it| route.has(*it)));
    nexthops.sort_by_key(|nexthop| nexthop.has(NEXTHOP_GROUP));
    let (by_nexthop, plain): (Vec<_>, Vec<_>) = routes.into_iter().partition(|route| route.has(ROUTE_NEXTHOP));
    all.extend(plain.iter().filter_map(|it| route(it, &advertised)));
    all.extend(nexthops.iter().map(nexthop));
    all.extend(by_nexthop.iter().filter_map(|it| route(it, &[])));
    all.extend(of_ip(NEW_RULE, 12)?.iter().map(rule));
    all.extend(of_ip(NEW_LABEL, 12)?.iter().map(label));
    all.extend(firewall::tables()?.into_iter().map(|(family, name, rules)| {
        let name = format!("the nftables table {name} with {rules} rules");
        Saved::compared(0, &[&[family], name.as_bytes()], name.clone())
    }));
    Ok(all)
}

/// Adds the missing objects, and returns the names of those that are missing still.
pub(super) fn restore(saved: &[Saved]) -> io::Result<Vec<String>> {
    let present: BTreeSet<_> = list()?.into_iter().map(|object| object.identity).collect();
    let mut missing: Vec<&Saved> = saved.iter().filter(|object| !present.contains(&object.identity)).collect();
    // The kernel may have made the same route meanwhile, or list it in another form.
    let is_created = |creation: &Creation| {
        creation.carry_out().err().is_none_or(|error| error.kind() == io::ErrorKind::AlreadyExists)
    };
    // One object may need a later one, such as a route whose gateway is reached by a rule.
    let mut before = usize::MAX;
    while missing.len() < before {
        before = missing.len();
        missing.retain(|object| !object.creation.as_ref().is_some_and(is_created));
    }
    Ok(missing.into_iter().map(|object| object.name.clone()).collect())
}

/// Returns the name of an object that CRIU alone would lose or fail at.
pub(super) fn beyond_criu() -> io::Result<Option<String>> {
    Ok(list()?.into_iter().find(|object| object.is_beyond_criu).map(|object| object.name))
}

/// Finds a route, rule or nexthop of a kind that is not carried over.
pub(super) fn obstacle() -> io::Result<Option<String>> {
    let is_special = |nexthop: &Object| NEXTHOP_EXTRAS.iter().any(|extra| nexthop.has(*extra));
    if of_kind(NEW_NEXTHOP, 8)?.iter().any(is_special) {
        return Ok(Some("a nexthop with encapsulation, for a bridge, or of a resilient group".to_owned()));
    }
    // A new namespace has these two, for the tables local and main. A kernel without IPv6 rules has none.
    let rules = of_kind(NEW_RULE, 12)?.into_iter().filter(|rule| i32::from(rule.header[0]) == libc::AF_INET6);
    let by_kernel: Vec<bool> = rules.map(|rule| rule.get(RULE_PROTOCOL) == [libc::RTPROT_KERNEL]).collect();
    if !by_kernel.is_empty() && by_kernel.iter().filter(|it| **it).count() < 2 {
        return Ok(Some("IPv6 rules without the kernel's own".to_owned()));
    }
    let is_special = |route: &Object| !is_of_ip(route) || route.has(ROUTE_ENCAP);
    Ok(of_kind(NEW_ROUTE, 12)?.iter().any(is_special).then(|| "an MPLS, multicast or encapsulating route".to_owned()))
}

pub(super) fn links() -> io::Result<Vec<Object>> {
    let is_passed_over =
        |link: &Object| PASSED_OVER.contains(&(&text(link.get(LINK_INFO), INFO_KIND), &link.text(LINK_NAME)));
    Ok(of_kind(NEW_LINK, 16)?.into_iter().filter(|link| !is_passed_over(link)).collect())
}

fn of_kind(new: u16, header_bytes: usize) -> io::Result<Vec<Object>> {
    netlink::list(NETLINK_ROUTE, new + 2, &vec![0; header_bytes], &[])
}

fn of_ip(new: u16, header_bytes: usize) -> io::Result<Vec<Object>> {
    let mut header = vec![0; header_bytes];
    // Labels are listed only for their family.
    header[0] = if new == NEW_LABEL { libc::AF_INET6 as u8 } else { 0 };
    Ok(netlink::list(NETLINK_ROUTE, new + 2, &header, &[])?.into_iter().filter(is_of_ip).collect())
}

fn is_of_ip(object: &Object) -> bool {
    matches!(i32::from(object.header[0]), libc::AF_INET | libc::AF_INET6)
}

impl Saved {
    fn compared(kind: u16, identity: &[&[u8]], name: String) -> Saved {
        Saved {
            name,
            identity: [&kind.to_ne_bytes()[..], &identity.concat()].concat(),
            creation: None,
            is_beyond_criu: false,
        }
    }
}

fn link(link: &Object) -> Saved {
    let (index, is_up) = (&link.header[4..8], number(&link.header, 8) & libc::IFF_UP as u32 != 0);
    let settings = link.only(&[LINK_NAME, libc::IFLA_ADDRESS, libc::IFLA_MTU, libc::IFLA_MASTER]);
    let name = format!("the interface {} or its settings", link.text(LINK_NAME));
    Saved::compared(NEW_LINK, &[index, &[is_up.into()], &settings], name)
}

fn own_address(own: &Object) -> Option<Saved> {
    let shown = address(own.get(libc::IFA_LOCAL)).or_else(|| address(own.get(libc::IFA_ADDRESS)))?;
    let identity = [&own.header[..2], &own.header[4..], &own.only(&[libc::IFA_LOCAL, libc::IFA_ADDRESS])];
    let lasts = number(own.get(libc::IFA_CACHEINFO), 4) >= LIFETIME_MIN;
    lasts.then(|| Saved::compared(NEW_ADDRESS, &identity, format!("the address {shown}/{}", own.header[1])))
}

fn nexthop(nexthop: &Object) -> Saved {
    let &[family, _, protocol, ..] = &nexthop.header[..] else { unreachable!("the header has eight bytes") };
    let flags = number(&nexthop.header, 4) & u32::from(ONLINK);
    // Id, group with its type, black hole, interface and gateway.
    let body = [&[family, 0, protocol, 0][..], &flags.to_ne_bytes(), &nexthop.only(&[1, 2, 3, 4, 5, 6])].concat();
    let saved = Saved::compared(NEW_NEXTHOP, &[&body], format!("the nexthop {}", number(nexthop.get(NEXTHOP_ID), 0)));
    Saved { creation: Some(Creation::Request(NEW_NEXTHOP, body)), is_beyond_criu: true, ..saved }
}

/// `None` for a route that the kernel makes again by itself, or that has expired.
fn route(route: &Object, advertised: &[Advertised]) -> Option<Saved> {
    let &[_, prefix, _, _, table, protocol, ..] = &route.header[..] else { return None };
    let (flags, ticks) = (number(&route.header, 8), number(route.get(libc::RTA_CACHEINFO), 8));
    let is_automatic =
        flags & libc::RTM_F_CLONED != 0 || table == libc::RT_TABLE_LOCAL && protocol == libc::RTPROT_KERNEL;
    if is_automatic || ticks.cast_signed() < 0 {
        return None;
    }
    let mut path = route.only(&[libc::RTA_DST, libc::RTA_SRC, libc::RTA_TABLE, libc::RTA_PRIORITY, libc::RTA_PREFSRC]);
    let mut header = [&route.header[..8], &[0; 4]].concat();
    // The kernel also lists where a nexthop object leads, but refuses a request with both.
    if route.has(ROUTE_NEXTHOP) {
        path.extend(route.only(&[ROUTE_NEXTHOP]));
    } else {
        header[8..].copy_from_slice(&(flags & u32::from(ONLINK)).to_ne_bytes());
        path.extend(route.only(&[libc::RTA_OIF, libc::RTA_GATEWAY, libc::RTA_VIA]));
        if route.has(libc::RTA_MULTIPATH) {
            path.extend(encode(libc::RTA_MULTIPATH, &without_marks(route.get(libc::RTA_MULTIPATH))));
        }
    }
    let mut body = [&header[..], &path, &route.only(&[libc::RTA_METRICS, libc::RTA_FLOW, libc::RTA_PREF])].concat();
    if ticks > 0 {
        body.extend(encode(ROUTE_EXPIRES, &ticks.div_ceil(TICKS_PER_SECOND).to_ne_bytes()));
    }
    let to = address(route.get(libc::RTA_DST));
    let is_same = |it: &&Advertised| {
        (IpAddr::V6(it.to), it.prefix) == (to.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), prefix.into())
            && (&it.gateway.octets()[..], it.metric)
                == (route.get(libc::RTA_GATEWAY), number(route.get(libc::RTA_PRIORITY), 0))
    };
    let index = number(route.get(libc::RTA_OIF), 0);
    let learnt = advertised.iter().find(is_same).map(|it| Creation::Advertised(Advertised { index, ticks, ..*it }));
    let name = to.map_or("a default route".to_owned(), |to| format!("the route to {to}/{prefix}"));
    Some(Saved {
        is_beyond_criu: table != libc::RT_TABLE_MAIN || route.has(ROUTE_NEXTHOP) || learnt.is_some(),
        creation: learnt.or(Some(Creation::Request(NEW_ROUTE, body))),
        ..Saved::compared(NEW_ROUTE, &[&header[..4], &path], name)
    })
}

/// Clears the marks of the hops of a route that have no carrier. The kernel refuses to add a route with them.
fn without_marks(hops: &[u8]) -> Vec<u8> {
    let (mut hops, mut at) = (hops.to_vec(), 0);
    while let Some([l0, l1, flags]) = hops.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
        *flags &= ONLINK;
        at += usize::from(u16::from_ne_bytes([*l0, *l1])).max(8);
    }
    hops
}

fn rule(rule: &Object) -> Saved {
    // Newer kernels list masks that older ones imply. These are the attributes up to the ranges of ports.
    let identity = [&rule.header[..8], &rule.only(&Vec::from_iter(1..=24))];
    let name = format!("the routing rule {}", number(rule.get(RULE_PRIORITY), 0));
    let is_of_ipv6 = i32::from(rule.header[0]) == libc::AF_INET6;
    // The kernel does not list the priority 0, and chooses another for a rule without one.
    let priority = if rule.has(RULE_PRIORITY) { Vec::new() } else { encode(RULE_PRIORITY, &[0; 4]) };
    Saved {
        creation: Some(Creation::Request(NEW_RULE, [&rule.header[..], &rule.attributes, &priority].concat())),
        is_beyond_criu: is_of_ipv6 && rule.get(RULE_PROTOCOL) != [libc::RTPROT_KERNEL],
        ..Saved::compared(NEW_RULE, &identity, name)
    }
}

/// An entry of the table by which the kernel chooses among IPv6 source addresses.
fn label(label: &Object) -> Saved {
    // The end of the header counts the changes of the table.
    let body = [&label.header[..8], &[0; 4], &label.attributes].concat();
    let saved = Saved::compared(NEW_LABEL, &[&body], "an IPv6 address label".to_owned());
    Saved { creation: Some(Creation::Request(NEW_LABEL, body)), ..saved }
}

/// Lists the routes through routers that the kernel has learnt, without interface and lifetime.
fn advertised() -> io::Result<Vec<Advertised>> {
    let parse = |line: &str| {
        let fields: Vec<u128> = line.split(' ').map_while(|field| u128::from_str_radix(field, 16).ok()).collect();
        let &[to, prefix, _, _, gateway, metric, _, _, flags, ..] = &fields[..] else { return None };
        let (to, gateway, prefix, metric, flags) =
            (to.into(), gateway.into(), prefix as u16, metric as u32, flags as u32);
        let is_learnt = flags & FROM_ROUTER != 0 && flags & HAS_GATEWAY != 0;
        is_learnt.then_some(Advertised { to, prefix, gateway, metric, flags, index: 0, ticks: 0 })
    };
    Ok(proc_net("ipv6_route")?.lines().filter_map(parse).collect())
}

impl Creation {
    fn carry_out(&self) -> io::Result<()> {
        match self {
            Creation::Request(request, body) => netlink::create(*request, body),
            Creation::Advertised(route) => route.add(),
        }
    }
}

impl Advertised {
    fn add(&self) -> io::Result<()> {
        /// `in6_rtmsg` of linux/ipv6_route.h. The fields of libc's are private.
        #[repr(C)]
        struct Request {
            addresses: [[u8; 16]; 3],
            kind: u32,
            prefixes: [u16; 2],
            metric: u32,
            ticks: libc::c_ulong,
            flags: u32,
            index: u32,
        }
        let Advertised { to, prefix, gateway, metric, flags, index, ticks } = *self;
        let (addresses, kind) = ([to.octets(), [0; 16], gateway.octets()], libc::RTN_UNICAST.into());
        let request = Request { addresses, kind, prefixes: [prefix, 0], metric, ticks: ticks.into(), flags, index };
        let socket = rustix::net::socket_with(AddressFamily::INET6, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        // SAFETY: the kernel only reads the request, which has the layout that it expects.
        let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCADDRT as _, &raw const request) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}
