//! Filters what a container with the privileges of a system sends: its root can forge any frame.
//! In: its interfaces, and the addresses of members. Out: a program (classic BPF) at the node's end of each interface.
//! It goes with the interface, and no firewall that is loaded removes it.
//! Dropped: frames from another hardware address, with a VLAN tag or for a switch itself; claims to an address of the
//! gateway, of this node or of a member; announcements of IPv6 routers.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use anyhow::Context;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};

use super::netlink::Netlink;
use super::plug::End;

/// Maximum number of guarded addresses. With that many of IPv6 a program has nearly the kernel's 4,096 instructions.
const GUARDED_MAX: usize = 200;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    pub members: Vec<IpAddr>,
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

    /// Gives the node's end of each interface its filter.
    pub fn attach(&mut self, ends: &[End], plan: &Plan) -> anyhow::Result<()> {
        let of_node = self.netlink.addresses().context("list the node's addresses")?;
        for end in ends {
            let bridge = self.netlink.index(&end.bridge).context("find the bridge")?;
            let is_near = |(index, address): &&(u32, IpAddr)| match address {
                IpAddr::V6(address) if address.is_unicast_link_local() => *index == bridge,
                address => !address.is_loopback(),
            };
            let of_node = of_node.iter().filter(is_near).map(|(_, address)| *address);
            let all = end.gateway.into_iter().chain(plan.members.iter().copied()).chain(of_node);
            let is_foreign = |address: &IpAddr| ends.iter().all(|own| own.address != *address);
            let guarded: Vec<IpAddr> = all.filter(is_foreign).take(GUARDED_MAX).collect();
            let program = program(end.hardware, &guarded, end.gateway == Some(end.address));
            let index = self.netlink.index(&end.host).context("find the node's end")?;
            self.load(index, &program).context("filter its frames, which needs the modules sch_ingress and cls_bpf")?;
        }
        Ok(())
    }

    /// The numbers are those of linux/rtnetlink.h, linux/pkt_sched.h and linux/pkt_cls.h.
    fn load(&self, index: u32, program: &[Step]) -> io::Result<()> {
        const NEW_QDISC: u16 = 36;
        const NEW_FILTER: u16 = 44;
        const CLSACT: u32 = 0xffff_fff1;
        const INGRESS: u32 = 0xffff_fff2;
        const KIND: u16 = 1;
        const OPTIONS: u16 = 2;
        const OPS_LEN: u16 = 4;
        const OPS: u16 = 5;
        const FLAGS: u16 = 8;
        const DIRECT_ACTION: u32 = 1;
        self.order(NEW_QDISC, [index, 0xffff_0000, CLSACT, 0], &attribute(KIND, b"clsact\0"))?;
        let steps: Vec<u8> = program.iter().flat_map(Step::bytes).collect();
        let options = [
            attribute(OPS_LEN, &(program.len() as u16).to_ne_bytes()),
            attribute(OPS, &steps),
            attribute(FLAGS, &DIRECT_ACTION.to_ne_bytes()),
        ];
        // Priority 1, for every protocol (ETH_P_ALL).
        let info = 1 << 16 | u32::from(3_u16.to_be());
        let attributes = [attribute(KIND, b"bpf\0"), attribute(OPTIONS, &options.concat())];
        self.order(NEW_FILTER, [index, 0, INGRESS, info], &attributes.concat())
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

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// `struct sock_filter`: operation, steps to skip if true and if false, operand.
#[derive(Clone, Copy, Debug)]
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

/// A balanced service passes TCP segments of open connections from member to member, with the client's address, which may
/// be a guarded one. So TCP without SYN may have any source.
fn program(hardware: [u8; 6], guarded: &[IpAddr], is_gateway: bool) -> Vec<Step> {
    let [a, b, c, d, e, f] = hardware;
    let (high, low) = (u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes([0, 0, e, f]));
    let own_hardware = |at: u32| [unless(WORD, at, high, &[DROP]), unless(HALF, at + 4, low, &[DROP])].concat();
    let claims = |at: u32, is_v4: bool| -> Vec<Step> {
        guarded.iter().filter(|it| it.is_ipv4() == is_v4).flat_map(|address| drop_address(at, *address)).collect()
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

fn drop_address(at: u32, address: IpAddr) -> Vec<Step> {
    let bytes = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    bytes.chunks(4).enumerate().rev().fold(vec![DROP], |then, (place, word)| {
        let word = u32::from_be_bytes(word.try_into().expect("addresses are whole words"));
        [&[Step(WORD, 0, 0, at + 4 * place as u32), Step(EQUALS, 0, then.len() as u8, word)], &then[..]].concat()
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::super::{arp, ndp};
    use super::*;

    const OWN: [u8; 6] = [2, 0, 0, 0, 0, 9];
    const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const SIX: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1);

    /// Runs the program as the kernel does, on a frame without a VLAN tag.
    fn passes(frame: &[u8]) -> bool {
        let program = program(OWN, &[GATEWAY.into(), SIX.into()], false);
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
    fn the_longest_program_fits_into_the_kernel() {
        assert!(program(OWN, &[SIX.into(); GUARDED_MAX], false).len() <= 4_096);
    }
}
