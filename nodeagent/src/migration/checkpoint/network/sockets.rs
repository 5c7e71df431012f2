//! Carries over the options and multicast groups of sockets, of which CRIU saves few. Both sides work on a copy of the
//! descriptor, and only while no process runs: a copy would keep a socket open that its process has closed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, RawFd};

use anyhow::{Context, bail};
use libc::{SOL_IP, SOL_IPV6, SOL_NETLINK, SOL_SOCKET, SOL_TCP, SOL_UDP};
use rustix::net::netdevice::name_to_index;
use serde::{Deserialize, Serialize};

use super::multicast::{self, Group, Membership};
use super::netlink::number;
use crate::migration::checkpoint::{borrow_file, inner_pid, obstacles::describe};

/// The options that are carried over, by level. Each is an `int`, and is set in this order.
#[rustfmt::skip]
const OF_IP: &[i32] = &[
    libc::IP_TOS, libc::IP_TTL, libc::IP_PKTINFO, libc::IP_RECVOPTS, libc::IP_RETOPTS, libc::IP_RECVERR, libc::IP_RECVTTL,
    libc::IP_RECVTOS, libc::IP_RECVORIGDSTADDR, libc::IP_RECVFRAGSIZE, libc::IP_MTU_DISCOVER, libc::IP_MINTTL,
    libc::IP_TRANSPARENT, libc::IP_UNICAST_IF, libc::IP_ROUTER_ALERT,
];
#[rustfmt::skip]
const OF_IPV6: &[i32] = &[
    libc::IPV6_TCLASS, libc::IPV6_UNICAST_HOPS, libc::IPV6_RECVERR, libc::IPV6_RECVHOPLIMIT, libc::IPV6_2292HOPLIMIT,
    libc::IPV6_2292PKTINFO, libc::IPV6_RECVHOPOPTS, libc::IPV6_RECVDSTOPTS, libc::IPV6_RECVRTHDR, libc::IPV6_RECVTCLASS,
    libc::IPV6_RECVPATHMTU, libc::IPV6_RECVORIGDSTADDR, libc::IPV6_RECVFRAGSIZE, libc::IPV6_MTU_DISCOVER,
    libc::IPV6_DONTFRAG, libc::IPV6_MINHOPCOUNT, libc::IPV6_TRANSPARENT, libc::IPV6_UNICAST_IF, libc::IPV6_CHECKSUM,
    libc::IPV6_ADDR_PREFERENCES, libc::IPV6_FLOWINFO, libc::IPV6_FLOWINFO_SEND,
];
/// TCP uses the same fields for other purposes, and refuses these.
const OF_IP_MULTICAST: &[i32] =
    &[libc::IP_MULTICAST_IF, libc::IP_MULTICAST_TTL, libc::IP_MULTICAST_LOOP, libc::IP_MULTICAST_ALL];
const OF_IPV6_MULTICAST: &[i32] =
    &[libc::IPV6_MULTICAST_IF, libc::IPV6_MULTICAST_HOPS, libc::IPV6_MULTICAST_LOOP, libc::IPV6_MULTICAST_ALL];
const OF_TCP: &[i32] = &[libc::TCP_DEFER_ACCEPT, libc::TCP_FASTOPEN, libc::TCP_USER_TIMEOUT, libc::TCP_NOTSENT_LOWAT];
const OF_UDP: &[i32] = &[libc::UDP_SEGMENT, libc::UDP_GRO, libc::UDP_ENCAP];
#[rustfmt::skip]
const OF_NETLINK: &[i32] = &[
    libc::NETLINK_PKTINFO, libc::NETLINK_BROADCAST_ERROR, libc::NETLINK_NO_ENOBUFS, libc::NETLINK_CAP_ACK,
    libc::NETLINK_EXT_ACK, libc::NETLINK_GET_STRICT_CHK,
];
/// The priority is last, because `IP_TOS` changes it.
#[rustfmt::skip]
const OF_ALL: &[i32] = &[
    libc::SO_TIMESTAMP, libc::SO_TIMESTAMPNS, libc::SO_TIMESTAMPING, libc::SO_RXQ_OVFL, libc::SO_SELECT_ERR_QUEUE,
    libc::SO_ZEROCOPY, libc::SO_PASSPIDFD, libc::SO_PRIORITY,
];

/// Sockets that are alike, as the thousands of connections of a server are.
#[derive(Serialize, Deserialize)]
pub(super) struct Saved {
    state: State,
    /// For each socket a process that has it, by its pid in the container, and its descriptor there.
    holders: Vec<(i32, RawFd)>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct State {
    /// Level, name and value.
    options: Vec<(i32, i32, i32)>,
    memberships: Vec<Membership>,
    /// The interface by which it sends to IPv4 groups, if its options do not tell.
    sends_by: Option<String>,
}

/// Reads the sockets of frozen processes. Errs with an obstacle.
pub(super) fn save(processes: &[i32]) -> anyhow::Result<Vec<Saved>> {
    let (groups, mut seen) = (multicast::groups_near(processes), BTreeSet::new());
    let mut alike: BTreeMap<State, Vec<_>> = BTreeMap::new();
    for &pid in processes {
        let Some(inside) = inner_pid(pid) else { continue };
        for entry in fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
            let is_new =
                |target: std::path::PathBuf| target.to_string_lossy().starts_with("socket:") && seen.insert(target);
            if !fs::read_link(entry.path()).is_ok_and(is_new) {
                continue;
            }
            let fd = entry.file_name().to_string_lossy().parse()?;
            let socket = borrow_file(pid, fd).with_context(|| format!("read a socket of {}", describe(pid)))?;
            match State::of(socket.as_fd(), &groups) {
                Ok(state) => alike.entry(state).or_default().push((inside, fd)),
                Err(what) => bail!("{} uses {what}, which cannot be saved", describe(pid)),
            }
        }
    }
    Ok(alike.into_iter().map(|(state, holders)| Saved { state, holders }).collect())
}

/// Completes the sockets of restored processes that have not run yet, and returns what is lost.
pub(super) fn restore(saved: &[Saved], processes: &[i32]) -> Vec<String> {
    let pids: BTreeMap<i32, i32> = processes.iter().filter_map(|pid| Some((inner_pid(*pid)?, *pid))).collect();
    let restore = |state: &State, (inside, fd): (i32, RawFd)| {
        let Some(&pid) = pids.get(&inside) else { return Some(format!("the process {inside}")) };
        let lost = borrow_file(pid, fd)
            .map_or_else(|_| Some("the options".to_owned()), |socket| state.apply(socket.as_fd()))?;
        Some(format!("{lost} of a socket of {}", describe(pid)))
    };
    saved.iter().filter_map(|it| it.holders.iter().find_map(|holder| restore(&it.state, *holder))).collect()
}

impl State {
    /// Errs with what cannot be saved.
    fn of(socket: BorrowedFd<'_>, groups: &BTreeSet<Group>) -> Result<State, &'static str> {
        let [family, kind] = [libc::SO_DOMAIN, libc::SO_TYPE].map(|name| value(socket, SOL_SOCKET, name).unwrap_or(0));
        let (is_ip, is_ipv6) = (matches!(family, libc::AF_INET | libc::AF_INET6), family == libc::AF_INET6);
        let is_stream = kind == libc::SOCK_STREAM;
        let levels = [
            (is_ip, SOL_IP, OF_IP),
            (is_ipv6, SOL_IPV6, OF_IPV6),
            (is_ip && !is_stream, SOL_IP, OF_IP_MULTICAST),
            (is_ipv6 && !is_stream, SOL_IPV6, OF_IPV6_MULTICAST),
            (is_ip && is_stream, SOL_TCP, OF_TCP),
            (is_ip && kind == libc::SOCK_DGRAM, SOL_UDP, OF_UDP),
            (family == libc::AF_NETLINK, SOL_NETLINK, OF_NETLINK),
            (true, SOL_SOCKET, OF_ALL),
        ];
        let names = levels.into_iter().filter(|(applies, ..)| *applies);
        let names = names.flat_map(|(_, level, names)| names.iter().map(move |name| (level, *name)));
        let options = names.filter_map(|(level, name)| Some((level, name, value(socket, level, name)?))).collect();
        let mut state = State { options, memberships: Vec::new(), sends_by: None };
        if is_ip && !is_stream {
            state.memberships = groups.iter().filter_map(|group| group.membership(socket)).collect();
            state.sends_by = state.multicast_interface(socket, groups)?;
        }
        let unreadable = is_ip.then(|| unreadable(socket, is_stream, !state.memberships.is_empty())).flatten();
        unreadable.map_or(Ok(state), Err)
    }

    /// The kernel does not tell an `IP_MULTICAST_IF` that was given as an index, as by keepalived. That is no matter if the
    /// program names the interface in another way, or if there is only one.
    fn multicast_interface(
        &self,
        socket: BorrowedFd<'_>,
        groups: &BTreeSet<Group>,
    ) -> Result<Option<String>, &'static str> {
        let differs = |name, usual| value(socket, SOL_IP, name).is_some_and(|value| value != usual);
        let may_send = differs(libc::IP_MULTICAST_TTL, 1)
            || differs(libc::IP_MULTICAST_LOOP, 1)
            || self.memberships.iter().any(|it| it.group.address.is_ipv4());
        let is_bound = value(socket, SOL_SOCKET, libc::SO_BINDTOIFINDEX).is_some_and(|index| index != 0);
        if !may_send || is_bound || differs(libc::IP_MULTICAST_IF, 0) {
            return Ok(None);
        }
        // Multicast on the loopback is private to the container, so it must not go to the network afterwards.
        let mut joined = self.memberships.iter().filter(|it| it.group.address.is_ipv4()).peekable();
        if joined.peek().is_some() && joined.all(|it| it.group.interface == "lo") {
            return Ok(Some("lo".to_owned()));
        }
        // Each interface that is up is in the group of all hosts.
        let names = groups.iter().filter(|group| group.address.is_ipv4()).map(|group| &group.interface);
        let mut names: BTreeSet<_> =
            names.filter(|name| *name != "lo" && name_to_index(socket, name).is_ok()).collect();
        match names.len() {
            0 | 1 => Ok(names.pop_first().cloned()),
            // Such a program, as Avahi, chooses the interface for each packet.
            _ if differs(libc::IP_PKTINFO, 0) => Ok(None),
            _ => Err("IPv4 multicast on a socket that is bound to none of several interfaces"),
        }
    }

    /// Returns one thing that is lost, if any is.
    fn apply(&self, socket: BorrowedFd<'_>) -> Option<String> {
        let mut lost = None;
        for &(level, name, saved) in &self.options {
            // An option that this kernel lacks is off.
            if value(socket, level, name).unwrap_or(0) != saved
                && set(socket, level, name, &saved.to_ne_bytes()).is_err()
            {
                lost = Some(format!("the option {name} of level {level}"));
            }
        }
        if let Some(interface) = &self.sends_by {
            // An `ip_mreqn` with nothing but the index.
            let choose = |index: u32| {
                set(socket, SOL_IP, libc::IP_MULTICAST_IF, [0, 0, index].map(u32::to_ne_bytes).as_flattened())
            };
            if name_to_index(socket, interface).map_err(Into::into).and_then(choose).is_err() {
                lost = Some("the interface for multicast".to_owned());
            }
        }
        for membership in self.memberships.iter().filter(|membership| membership.join(socket).is_err()) {
            lost = Some(format!("the multicast group {}", membership.group.address));
        }
        lost
    }
}

/// Finds state of an IP socket that no option gives back.
fn unreadable(socket: BorrowedFd<'_>, is_stream: bool, has_groups: bool) -> Option<&'static str> {
    let is_set = |level, name| get(socket, level, name, &mut [0; 64]).is_ok_and(|length| length > 0);
    if is_stream && is_set(SOL_TCP, libc::TCP_ULP) {
        return Some("TLS in the kernel");
    }
    if is_set(SOL_IP, libc::IP_OPTIONS) {
        return Some("a socket with IP options");
    }
    // The kernel counts the memory of all larger options. Groups and filters are the only ones that come back.
    let mut memory = [0; 64];
    get(socket, SOL_SOCKET, libc::SO_MEMINFO, &mut memory).ok()?;
    let has_filter = || get(socket, SOL_SOCKET, libc::SO_GET_FILTER, &mut []).is_ok_and(|steps| steps > 0);
    let has_more = number(&memory, 4 * libc::SK_MEMINFO_OPTMEM as usize) > 0 && !has_groups && !has_filter();
    has_more.then_some(if is_stream {
        "a TCP socket with keys or other large options"
    } else {
        "a socket with anycast addresses or other large options"
    })
}

/// `None` if the socket has no such option.
fn value(socket: BorrowedFd<'_>, level: i32, name: i32) -> Option<i32> {
    let mut bytes = [0; 4];
    get(socket, level, name, &mut bytes).ok().map(|_| i32::from_ne_bytes(bytes))
}

/// Returns the length that the kernel names. Some options read a question from `bytes` first.
pub(super) fn get(socket: BorrowedFd<'_>, level: i32, name: i32, bytes: &mut [u8]) -> io::Result<usize> {
    let mut length = bytes.len() as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes, or for `MCAST_MSFILTER` the sources that the caller has asked for.
    let result =
        unsafe { libc::getsockopt(socket.as_raw_fd(), level, name, bytes.as_mut_ptr().cast(), &raw mut length) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(length as usize) }
}

pub(super) fn set(socket: BorrowedFd<'_>, level: i32, name: i32, bytes: &[u8]) -> io::Result<()> {
    let length = bytes.len() as libc::socklen_t;
    // SAFETY: the kernel reads at most `length` bytes.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, bytes.as_ptr().cast(), length) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
