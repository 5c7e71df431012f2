//! Filters what a container with the privileges of a system sends: its root can forge any frame.
//! In: its interfaces, and the addresses of members, nodes and its services. Out: a program (classic BPF) at the node's end
//! of each interface. It goes with the interface, and no firewall that is loaded removes it.
//! Dropped: frames from another MAC address, with a VLAN tag or for a switch itself; claims to an address of the
//! gateway, a node or a member, and in a strict network to any that is not assigned; announcements of IPv6 routers.
//! Module: `refresh` replaces the programs when those addresses change.

mod refresh;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;

use anyhow::Context;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};

pub use self::refresh::{FilterRefresh, note, noted};
use super::netlink::Netlink;
use super::plug::End;

/// The kernel's limit for a program. It leaves room for over 600 guarded addresses of IPv4, or 200 of IPv6.
const STEPS_MAX: usize = 4_096;

/// During an upgrade, an older agent may give its plan to this program.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FilterPlan {
    /// Addresses of members and nodes, the most important first.
    #[serde(alias = "members")]
    pub guarded: Vec<IpAddr>,
    /// Addresses of the services that the container is a member of.
    pub served: Vec<IpAddr>,
}

/// Sockets in the node's network namespace.
pub struct Filters {
    netlink: Netlink,
    socket: OwnedFd,
}

impl Filters {
    pub fn open() -> io::Result<Filters> {
        let socket = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
        Ok(Filters { netlink: Netlink::open()?, socket })
    }

    /// Gives the node's end of each new interface its filter.
    pub fn attach(&mut self, ends: &[End], plan: &FilterPlan) -> anyhow::Result<()> {
        let of_node = self.netlink.addresses().context("list the node's addresses")?;
        for (end, _) in super::layout::cables(ends) {
            let program = self.program_for(end, ends, plan, &of_node).context("find the bridge")?;
            let index = self.netlink.index(&end.host).context("find the node's end of the veth pair")?;
            let loaded = self.make_hook(index).and_then(|()| self.load(index, &program));
            loaded.context("filter its frames, which needs the modules sch_ingress and cls_bpf")?;
        }
        Ok(())
    }

    /// `ends` are all interfaces of the container, `of_node` the addresses of this node with their interfaces.
    fn program_for(
        &mut self,
        end: &End,
        ends: &[End],
        plan: &FilterPlan,
        of_node: &[(u32, IpAddr)],
    ) -> io::Result<Vec<Step>> {
        let bridge = self.netlink.index(&end.bridge)?;
        let is_near = |(index, address): &&(u32, IpAddr)| match address {
            IpAddr::V6(address) if address.is_unicast_link_local() => *index == bridge,
            address => !address.is_loopback(),
        };
        let of_node = of_node.iter().filter(is_near).map(|(_, address)| *address);
        let own: Vec<IpAddr> = ends.iter().map(|own| own.address).collect();
        let mut seen: BTreeSet<IpAddr> = own.iter().copied().collect();
        let gateways = ends.iter().filter(|it| it.host == end.host).filter_map(|it| it.gateway);
        let all = gateways.chain(of_node).chain(plan.guarded.iter().copied());
        let guarded: Vec<IpAddr> = all.filter(|address| seen.insert(*address)).collect();
        // A gateway passes on the packets of others. A second interface on the bridge must be no way around the rule.
        let is_gateway = end.gateway == Some(end.address);
        let is_strict = !is_gateway && ends.iter().any(|other| other.strict && other.bridge == end.bridge);
        let first = if is_strict { only_assigned(end.hardware, &own, &plan.served) } else { Vec::new() };
        Ok(fitting(first, end.hardware, &guarded, is_gateway))
    }

    /// The numbers here and in `load` are those of linux/rtnetlink.h, linux/pkt_sched.h and linux/pkt_cls.h.
    fn make_hook(&self, index: u32) -> io::Result<()> {
        const NEW_QDISC: u16 = 36;
        const CLSACT: u32 = 0xffff_fff1;
        self.order(NEW_QDISC, [index, 0xffff_0000, CLSACT, 0], &attribute(KIND, b"clsact\0"))
    }

    /// Replaces the program that the interface has, in one step.
    fn load(&self, index: u32, program: &[Step]) -> io::Result<()> {
        const NEW_FILTER: u16 = 44;
        const HANDLE: u32 = 1;
        const INGRESS: u32 = 0xffff_fff2;
        const OPTIONS: u16 = 2;
        const OPS_LEN: u16 = 4;
        const OPS: u16 = 5;
        const FLAGS: u16 = 8;
        const DIRECT_ACTION: u32 = 1;
        let steps: Vec<u8> = program.iter().flat_map(Step::bytes).collect();
        let options = [
            attribute(OPS_LEN, &(program.len() as u16).to_ne_bytes()),
            attribute(OPS, &steps),
            attribute(FLAGS, &DIRECT_ACTION.to_ne_bytes()),
        ];
        // Priority 1, for every protocol (ETH_P_ALL).
        let info = 1 << 16 | u32::from(3_u16.to_be());
        let attributes = [attribute(KIND, b"bpf\0"), attribute(OPTIONS, &options.concat())];
        self.order(NEW_FILTER, [index, HANDLE, INGRESS, info], &attributes.concat())
    }

    /// Sends `struct nlmsghdr`, `struct tcmsg` with these fields, and the attributes.
    fn order(&self, kind: u16, fields: [u32; 4], attributes: &[u8]) -> io::Result<()> {
        const REQUEST_ACK_CREATE: u16 = 0x405;
        let length = (36 + attributes.len()) as u32;
        let head = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &REQUEST_ACK_CREATE.to_ne_bytes(), &[0; 12]];
        let message = [&head.concat(), &fields.map(u32::to_ne_bytes).concat(), attributes].concat();
        rustix::net::send(&self.socket, &message, SendFlags::empty())?;
        let mut answer = [0; 20];
        rustix::net::recv(&self.socket, &mut answer[..], RecvFlags::empty())?;
        match i32::from_ne_bytes([answer[16], answer[17], answer[18], answer[19]]) {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(-code)),
        }
    }
}

/// The attribute that names the kind of a queue or a filter.
const KIND: u16 = 1;

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// `struct sock_filter`: operation, steps to skip if true and if false, operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step(u16, u8, u8, u32);

impl Step {
    fn bytes(&self) -> Vec<u8> {
        [&self.0.to_ne_bytes()[..], &[self.1, self.2], &self.3.to_ne_bytes()].concat()
    }
}

/// Operations of linux/bpf_common.h. The loads take an offset in the frame.
const WORD: u16 = 0x20;
const HALF: u16 = 0x28;
const BYTE: u16 = 0x30;
const BYTE_BEHIND_HEADER: u16 = 0x50;
const HEADER_LENGTH: u16 = 0xb1;
const JUMP: u16 = 0x05;
const EQUALS: u16 = 0x15;
const HAS_BITS: u16 = 0x45;
const RETURN: u16 = 0x06;
const PASS: Step = Step(RETURN, 0, 0, 0);
const DROP: Step = Step(RETURN, 0, 0, 2);
/// Offset at which the kernel tells whether it took a VLAN tag off the frame.
const WAS_TAGGED: u32 = 0xffff_f030;

const TCP: u32 = 6;
const SYN: u32 = 2;

/// Returns the steps `first`, and then a program with as many of the `guarded` addresses as the kernel has room for.
fn fitting(first: Vec<Step>, hardware: [u8; 6], guarded: &[IpAddr], is_gateway: bool) -> Vec<Step> {
    let mut steps = first.len() + program(hardware, &[], is_gateway).len();
    let fits = |address: &&IpAddr| {
        // Each is looked for in two places.
        steps += 2 * when_address(0, **address, &[DROP]).len();
        steps <= STEPS_MAX
    };
    let count = guarded.iter().take_while(fits).count();
    [first, program(hardware, &guarded[..count], is_gateway)].concat()
}

/// Steps that drop every claim to an address that is not the container's `own`. A member of a service also answers from
/// its addresses, the `served` ones, and passes packets for them on to other members, with the client's address.
fn only_assigned(hardware: [u8; 6], own: &[IpAddr], served: &[IpAddr]) -> Vec<Step> {
    let [a, b, c, d, e, f] = hardware;
    let link_local = Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    // Probes for an address come from none.
    let implied: [IpAddr; 3] = [link_local.into(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let own = [own, &implied].concat();
    let unless_any = |at: u32, is_v4: bool, addresses: &[IpAddr], then: Vec<Step>| {
        addresses.iter().filter(|it| it.is_ipv4() == is_v4).fold(then, |then, address| {
            [when_address(at, *address, &[Step(JUMP, 0, 0, then.len() as u32)]), then].concat()
        })
    };
    let sources = |from: u32, to: u32, is_v4: bool| {
        unless_any(from, is_v4, &[&own, served].concat(), unless_any(to, is_v4, served, vec![DROP]))
    };
    let advertisement = when(BYTE, 20, 58, &when(BYTE, 54, 136, &unless_any(62, false, &own, vec![DROP])));
    [
        when(HALF, 12, 0x0806, &unless_any(28, true, &own, vec![DROP])),
        when(HALF, 12, 0x0800, &sources(26, 30, true)),
        when(HALF, 12, 0x86dd, &[sources(22, 38, false), advertisement].concat()),
    ]
    .concat()
}

/// A balanced service passes TCP segments of open connections from member to member, with the client's address, which may
/// be a guarded one. So TCP without SYN may have any source.
fn program(hardware: [u8; 6], guarded: &[IpAddr], is_gateway: bool) -> Vec<Step> {
    let [a, b, c, d, e, f] = hardware;
    let (high, low) = (u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes([0, 0, e, f]));
    let own_hardware = |at: u32| [unless(WORD, at, high, &[DROP]), unless(HALF, at + 4, low, &[DROP])].concat();
    let claims = |at: u32, is_v4: bool| -> Vec<Step> {
        guarded.iter().filter(|it| it.is_ipv4() == is_v4).flat_map(|it| when_address(at, *it, &[DROP])).collect()
    };
    let arp = [own_hardware(22), claims(28, true)].concat();
    let whole_tcp =
        [Step(HEADER_LENGTH, 0, 0, 14), Step(BYTE_BEHIND_HEADER, 0, 0, 27), Step(HAS_BITS, 1, 0, SYN), PASS];
    let tcp = [&[Step(HALF, 0, 0, 20), Step(HAS_BITS, whole_tcp.len() as u8, 0, 0x3fff)], &whole_tcp[..]].concat();
    let v4 = [when(BYTE, 23, TCP, &tcp), claims(26, true)].concat();
    // Advertisements of routers, and redirects.
    let routing = [134, 137].into_iter().filter(|_| !is_gateway).flat_map(|kind| when(BYTE, 54, kind, &[DROP]));
    let icmp: Vec<Step> = routing.chain(when(BYTE, 54, 136, &claims(62, false))).collect();
    // Neighbour discovery counts only with a hop limit of 255. It must not hide behind an extension header.
    let hidden = [0, 43, 44, 51, 60].into_iter().flat_map(|header| when(BYTE, 20, header, &[DROP]));
    let discovery: Vec<Step> = hidden.chain(when(BYTE, 20, 58, &icmp)).collect();
    let tcp = [Step(BYTE, 0, 0, 67), Step(HAS_BITS, 1, 0, SYN), PASS];
    let v6 = [when(BYTE, 21, 255, &discovery), when(BYTE, 20, TCP, &tcp), claims(22, false)].concat();
    [
        unless(WORD, WAS_TAGGED, 0, &[DROP]),
        own_hardware(6),
        // Spanning tree and the other protocols of switches.
        when(WORD, 0, 0x0180_c200, &[DROP]),
        when(HALF, 12, 0x0806, &arp),
        when(HALF, 12, 0x0800, &v4),
        when(HALF, 12, 0x86dd, &v6),
        vec![PASS],
    ]
    .concat()
}

/// Steps that run `then` if the frame has `value` at this offset.
fn when(load: u16, at: u32, value: u32, then: &[Step]) -> Vec<Step> {
    [&[Step(load, 0, 0, at), Step(EQUALS, 1, 0, value), Step(JUMP, 0, 0, then.len() as u32)], then].concat()
}

fn unless(load: u16, at: u32, value: u32, then: &[Step]) -> Vec<Step> {
    [&[Step(load, 0, 0, at), Step(EQUALS, then.len() as u8, 0, value)], then].concat()
}

/// Like [`when`], for an address. `then` must be short.
fn when_address(at: u32, address: IpAddr, then: &[Step]) -> Vec<Step> {
    let bytes = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    bytes.chunks(4).enumerate().rev().fold(then.to_vec(), |then, (place, word)| {
        let word = u32::from_be_bytes(word.try_into().expect("addresses are whole words"));
        [&[Step(WORD, 0, 0, at + 4 * place as u32), Step(EQUALS, 0, then.len() as u8, word)], &then[..]].concat()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::{arp, ndp};

    const OWN: [u8; 6] = [2, 0, 0, 0, 0, 9];
    const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const SIX: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1);

    fn passes(frame: &[u8]) -> bool {
        runs(&program(OWN, &[GATEWAY.into(), SIX.into()], false), frame)
    }

    /// Runs the program as the kernel does, on a frame without a VLAN tag. True if the frame passes.
    fn runs(program: &[Step], frame: &[u8]) -> bool {
        let read =
            |at: u32, bytes: usize| frame[at as usize..][..bytes].iter().fold(0, |sum, it| sum << 8 | u32::from(*it));
        let (mut next, mut value, mut header) = (0, 0, 0);
        loop {
            let Step(operation, yes, no, operand) = program[next];
            next += 1;
            match operation {
                WORD if operand == WAS_TAGGED => value = 0,
                WORD => value = read(operand, 4),
                HALF => value = read(operand, 2),
                BYTE => value = read(operand, 1),
                BYTE_BEHIND_HEADER => value = read(header + operand, 1),
                HEADER_LENGTH => header = 4 * (read(operand, 1) & 15),
                JUMP => next += operand as usize,
                EQUALS => next += usize::from(if value == operand { yes } else { no }),
                HAS_BITS => next += usize::from(if value & operand != 0 { yes } else { no }),
                _ => return operand == 0,
            }
        }
    }

    #[test]
    fn a_system_claims_any_address_but_a_guarded_one() {
        let (free, free_six) = (Ipv4Addr::new(10, 0, 0, 80), Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 80));
        assert!(passes(&arp::announcement(OWN, free)) && passes(&ndp::announcement(OWN, free_six)));
        assert!(passes(&arp::probe(OWN, GATEWAY)) && passes(&ndp::probe(OWN, SIX)), "it may ask for them");
        assert!(!passes(&arp::announcement(OWN, GATEWAY)) && !passes(&ndp::announcement(OWN, SIX)));
        assert!(!passes(&arp::announcement([2, 0, 0, 0, 0, 8], free)));
        for (at, value) in [(54, 134), (54, 137), (20, 60)] {
            let mut frame = ndp::announcement(OWN, free_six).to_vec();
            frame[at] = value;
            assert!(!passes(&frame), "{value} at {at}");
        }
    }

    #[test]
    fn only_open_connections_may_come_from_a_guarded_address() {
        let packet = |source: Ipv4Addr, protocol: u8, flags: u8| {
            let mut frame = [0; 54];
            frame[6..12].copy_from_slice(&OWN);
            frame[26..30].copy_from_slice(&source.octets());
            (frame[12], frame[14], frame[23], frame[47]) = (8, 0x45, protocol, flags);
            passes(&frame)
        };
        assert!(packet(Ipv4Addr::new(192, 0, 2, 1), 6, 2) && packet(GATEWAY, 6, 16));
        assert!(!packet(GATEWAY, 6, 2) && !packet(GATEWAY, 17, 16));
    }

    #[test]
    fn a_strict_network_allows_only_assigned_addresses() {
        let (four, six) = (|last| Ipv4Addr::new(10, 0, 0, last), |last| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last));
        let first = only_assigned(OWN, &[four(9).into(), six(9).into()], &[four(50).into(), six(50).into()]);
        let program = fitting(first, OWN, &[GATEWAY.into()], false);
        let claims = |last: u8| {
            let (v4, v6) = (arp::announcement(OWN, four(last)), ndp::announcement(OWN, six(last.into())));
            [runs(&program, &v4), runs(&program, &v6)]
        };
        assert_eq!([9, 50, 80].map(claims), [[true; 2], [false; 2], [false; 2]], "only a director announces a service");
        assert!(runs(&program, &arp::probe(OWN, four(80))) && runs(&program, &ndp::probe(OWN, six(80))));
        let sends = |(from, to): (u8, u8)| {
            let (mut v4, mut v6) = ([0; 80], [0; 80]);
            v4[6..14].copy_from_slice(&[&OWN[..], &[0x08, 0x00]].concat());
            v4[26..34].copy_from_slice(&[four(from).octets(), four(to).octets()].concat());
            v6[6..14].copy_from_slice(&[&OWN[..], &[0x86, 0xdd]].concat());
            v6[22..54].copy_from_slice(&[six(from.into()).octets(), six(to.into()).octets()].concat());
            (v4[14], v4[23], v6[20]) = (0x45, 6, 6);
            [runs(&program, &v4), runs(&program, &v6)]
        };
        assert_eq!([(9, 7), (50, 7), (80, 50), (80, 7)].map(sends), [[true; 2], [true; 2], [true; 2], [false; 2]]);
        let mut for_another = ndp::announcement(OWN, six(9)).to_vec();
        for_another[62..78].copy_from_slice(&six(80).octets());
        assert!(!runs(&program, &for_another));
        assert!(runs(&program, &ndp::announcement(OWN, "fe80::ff:fe00:9".parse().expect("an address"))));
    }

    #[test]
    fn the_longest_program_fits_into_the_kernel() {
        let many: Vec<IpAddr> = (0..1_000).map(|number| Ipv4Addr::from(0x0a00_0001 + number).into()).collect();
        let program = fitting(Vec::new(), OWN, &many, false);
        assert!(program.len() <= STEPS_MAX && !runs(&program, &arp::announcement(OWN, Ipv4Addr::new(10, 0, 2, 99))));
        assert!(fitting(Vec::new(), OWN, &[SIX.into(); 1_000], false).len() <= STEPS_MAX);
    }
}
