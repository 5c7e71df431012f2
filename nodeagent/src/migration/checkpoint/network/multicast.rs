//! Finds the multicast groups of a socket, and joins them again. No call lists them, so the socket is asked about each
//! group that an interface of the container is in.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::mem::offset_of;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;

use rustix::net::netdevice::name_to_index;
use serde::{Deserialize, Serialize};

use super::netlink::number;
use super::sockets::{get, set};

/// Places in `group_filter` of linux/in.h. It begins like `group_req`.
const ADDRESS_BYTES: usize = size_of::<libc::sockaddr_storage>();
const GROUP: usize = offset_of!(libc::group_req, gr_group);
const MODE: usize = GROUP + ADDRESS_BYTES;
const SOURCE_COUNT: usize = MODE + 4;
const SOURCES: usize = SOURCE_COUNT + 4;

/// A group on an interface. The interface has its name here, because a program gets a new one on the target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Group {
    pub interface: String,
    pub address: IpAddr,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Membership {
    pub group: Group,
    /// The end of its `group_filter`: the mode, and the sources that it includes or excludes.
    filter: Vec<u8>,
}

/// Returns the groups in the network namespaces of these processes.
pub(super) fn groups_near(processes: &[i32]) -> BTreeSet<Group> {
    let mut seen = BTreeSet::new();
    let is_new = |pid: &&i32| fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|netns| seen.insert(netns));
    let groups = |pid: &i32| {
        let read = |name| {
            String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/net/{name}")).unwrap_or_default()).into_owned()
        };
        parse(&read("igmp"), &read("igmp6"))
    };
    processes.iter().filter(is_new).flat_map(groups).collect()
}

fn parse(igmp: &str, igmp6: &str) -> Vec<Group> {
    let (mut groups, mut interface) = (Vec::new(), "");
    for line in igmp.lines().skip(1) {
        // A line with an interface is followed by indented lines with its groups.
        if !line.starts_with('\t') {
            interface = line.split(['\t', ':']).nth(1).unwrap_or_default().trim();
        } else if let Some(address) = line.split_whitespace().next().and_then(|it| u32::from_str_radix(it, 16).ok()) {
            groups.push(Group { interface: interface.to_owned(), address: address.to_ne_bytes().into() });
        }
    }
    groups.extend(igmp6.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let interface = fields.next()?.to_owned();
        Some(Group { interface, address: Ipv6Addr::from(u128::from_str_radix(fields.next()?, 16).ok()?).into() })
    }));
    groups
}

impl Group {
    /// False for the groups that the kernel joins by itself: those of all hosts, routers and snooping bridges, and of
    /// neighbour discovery.
    pub fn is_of_a_program(&self) -> bool {
        match self.address {
            IpAddr::V4(address) => ![Ipv4Addr::new(224, 0, 0, 1), Ipv4Addr::new(224, 0, 0, 106)].contains(&address),
            IpAddr::V6(address) => !matches!(
                address.segments(),
                [_, 0, 0, 0, 0, 0, 0, 1 | 2 | 0x6a] | [_, 0, 0, 0, 0, 1, 0xff00..=0xffff, _]
            ),
        }
    }

    /// `None` if the socket is not in this group.
    pub fn membership(&self, socket: BorrowedFd<'_>) -> Option<Membership> {
        let ask = |sources: u32| {
            let mut filter = self.request(socket).ok()?;
            filter.extend([0, sources].into_iter().flat_map(u32::to_ne_bytes));
            filter.resize(SOURCES + sources as usize * ADDRESS_BYTES, 0);
            get(socket, self.level(), libc::MCAST_MSFILTER, &mut filter).ok().map(|_| filter)
        };
        let filter = ask(number(&ask(0)?, SOURCE_COUNT))?;
        Some(Membership { group: self.clone(), filter: filter[MODE..].to_vec() })
    }

    /// Returns its `group_req`.
    fn request(&self, socket: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
        let mut request = name_to_index(socket, &self.interface)?.to_ne_bytes().to_vec();
        request.resize(GROUP, 0);
        // Between family and address lie the port, and for IPv6 the flow label.
        request.extend(match self.address {
            IpAddr::V4(address) => [&(libc::AF_INET as u16).to_ne_bytes()[..], &[0; 2], &address.octets()].concat(),
            IpAddr::V6(address) => [&(libc::AF_INET6 as u16).to_ne_bytes()[..], &[0; 6], &address.octets()].concat(),
        });
        request.resize(MODE, 0);
        Ok(request)
    }

    fn level(&self) -> i32 {
        if self.address.is_ipv4() { libc::SOL_IP } else { libc::SOL_IPV6 }
    }
}

impl Membership {
    pub fn join(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let (request, level) = (self.group.request(socket)?, self.group.level());
        match set(socket, level, libc::MCAST_JOIN_GROUP, &request) {
            // A later CRIU may restore groups.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            joined => joined?,
        }
        let has_sources = self.filter.len() > SOURCES - MODE;
        if has_sources {
            set(socket, level, libc::MCAST_MSFILTER, &[&request[..], &self.filter].concat())
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_programs_are_told_from_those_of_the_kernel() {
        let line = |address: [u8; 4]| format!("\t\t\t\t{:08X}     1 0:00000000\t\t0\n", u32::from_ne_bytes(address));
        let (all, mdns) = (line([224, 0, 0, 1]), line([224, 0, 0, 251]));
        let igmp =
            format!("Idx\tDevice\n1\tlo        :     1      V3\n{all}2\ta-long-name0:     2      V3\n{mdns}{all}");
        let igmp6 = "2    eth0            ff0200000000000000000000000000fb     1 00000004 0\n\
                     2    eth0            ff0200000000000000000001ff000010     1 00000004 0\n\
                     2    eth0            ff010000000000000000000000000001     1 00000008 0\n";
        let groups = parse(&igmp, igmp6);
        let shown =
            groups.iter().filter(|it| it.is_of_a_program()).map(|it| format!("{} {}", it.interface, it.address));
        assert_eq!(
            (groups.len(), shown.collect::<Vec<_>>()),
            (6, ["a-long-name0 224.0.0.251", "eth0 ff02::fb"].map(String::from).into())
        );
    }
}
