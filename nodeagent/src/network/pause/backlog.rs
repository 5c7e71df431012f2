//! Keeps the TCP segments that arrive for a container while it is out of its bridges, and delivers them when it is back.
//! A client would repeat a lost segment only after 0.2, 0.4, 0.8 s and so on, which can nearly double the pause that it sees.
//! The segments bypass the firewall of the bridge, so those that open a connection are left out. So are those of containers
//! on this node, because they are seen here before the filter of their addresses.

use std::ffi::{c_int, c_void};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketAddrAny, SocketFlags, SocketType};

use super::ends;
use crate::network::ALIAS;
use crate::network::link_layer::LinkLayer;
use crate::network::netlink::{Link, Netlink};

/// Bytes that the kernel keeps. Clients repeat what does not fit.
const BYTES_MAX: c_int = 8 << 20;
/// `struct virtio_net_hdr` stands before each frame. It tells of checksums and segmentation that are still to be done.
const OFFLOADS: usize = 10;
/// Longest frame: 64 KiB of segments that the kernel has joined, with their headers.
const FRAME_MAX: usize = OFFLOADS + 14 + (1 << 16);

/// Numbers of linux/if_ether.h, linux/if_packet.h and asm/socket.h.
const ALL_PROTOCOLS: u16 = 3;
const OUTGOING: u8 = 4;
const ATTACH_FILTER: (c_int, c_int) = (1, 26);
const FORCE_BUFFER: (c_int, c_int) = (1, 33);
const WITH_OFFLOADS: (c_int, c_int) = (263, 15);

/// The segments for one container, as long as they are being kept.
pub struct Backlog {
    socket: OwnedFd,
    ends: Vec<End>,
}

/// One interface of the container.
struct End {
    /// The last five bytes of its MAC address, which it shares with the node's end.
    hardware: [u8; 5],
    bridge: u32,
    ports: Vec<u32>,
}

/// `struct sock_filter`: operation, steps to skip if true and if false, operand.
#[repr(C)]
struct Step(u16, u8, u8, u32);

/// `struct sock_fprog`.
#[repr(C)]
struct Program(u16, *const Step);

unsafe extern "C" {
    fn setsockopt(socket: c_int, level: c_int, name: c_int, value: *const c_void, length: u32) -> c_int;
}

impl Backlog {
    /// Gets ready for the interfaces of a workload. Nothing is kept before [`Backlog::begin`].
    pub fn open(run_dir: &Path, leaf: &str) -> io::Result<Backlog> {
        let mut netlink = Netlink::open()?;
        let (links, cards) = (netlink.links()?, netlink.cards()?);
        let end = |(index, _): (u32, String)| {
            let bridge = links.iter().find(|link| link.index == index)?.controller;
            let (_, hardware) = cards.iter().find(|(card, _)| *card == index)?;
            Some(far_ends(*hardware).map(|hardware| End { hardware, bridge, ports: outer_ports(&links, bridge) }))
        };
        let ends: Vec<End> = ends(&mut netlink, run_dir, leaf)?.into_iter().filter_map(end).flatten().collect();
        let (socket, steps) = (socket()?, filter(&ends));
        set(&socket, FORCE_BUFFER, &BYTES_MAX)?;
        set(&socket, ATTACH_FILTER, &Program(steps.len() as u16, steps.as_ptr()))?;
        Ok(Backlog { socket, ends })
    }

    pub fn begin(&self) -> io::Result<()> {
        // On all interfaces, because a bridge does not show the frames that it only forwards.
        Ok(rustix::net::bind(&self.socket, &address(0, ALL_PROTOCOLS))?)
    }

    /// Returns the frames that have arrived since the last call, each behind its length.
    pub fn take(&self) -> Vec<u8> {
        let (mut frames, mut frame) = (Vec::new(), vec![0; FRAME_MAX]);
        while frames.len() < BYTES_MAX as usize
            && let Ok((read, whole, Some(from))) = rustix::net::recvfrom(&self.socket, &mut frame[..], RecvFlags::TRUNC)
        {
            if read == whole && self.is_wanted(&frame[..read], &link_layer(&from)) {
                frames.extend((read as u32).to_be_bytes());
                frames.extend(&frame[..read]);
            }
        }
        frames
    }

    /// Whether the frame was about to enter the bridge of the interface that it is for.
    fn is_wanted(&self, frame: &[u8], from: &LinkLayer) -> bool {
        let enters = |end: &End| match from.packet_kind {
            OUTGOING => from.index == end.bridge,
            _ => end.ports.contains(&from.index),
        };
        self.ends.iter().any(|end| is_for(frame, &end.hardware) && enters(end)) && continues_tcp(&frame[OFFLOADS..])
    }
}

/// Returns the ports of a bridge that lead to no container.
fn outer_ports(links: &[Link], bridge: u32) -> Vec<u32> {
    let is_outer = |link: &&Link| bridge != 0 && link.controller == bridge && !link.alias.starts_with(ALIAS);
    links.iter().filter(is_outer).map(|link| link.index).collect()
}

/// Sends frames from [`Backlog::take`] into the interfaces of a workload.
pub fn deliver(run_dir: &Path, leaf: &str, mut frames: &[u8]) -> io::Result<()> {
    if frames.is_empty() {
        return Ok(());
    }
    let (mut netlink, socket) = (Netlink::open()?, socket()?);
    let own = ends(&mut netlink, run_dir, leaf)?;
    let mut cards = netlink.cards()?;
    cards.retain(|(card, _)| own.iter().any(|(index, _)| index == card));
    while let Some((length, rest)) = frames.split_first_chunk()
        && let Some((frame, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    {
        frames = rest;
        if let Some((index, _)) =
            cards.iter().find(|(_, hardware)| far_ends(*hardware).iter().any(|it| is_for(frame, it)))
        {
            // The client repeats a segment that is lost here.
            let _ = rustix::net::sendto(&socket, frame, SendFlags::empty(), &address(*index, 0));
        }
    }
    // Closing such a socket waits for the kernel, and the container is still paused.
    std::thread::spawn(move || drop(socket));
    Ok(())
}

fn socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, None)?;
    set(&socket, WITH_OFFLOADS, &1 as &c_int).map(|()| socket)
}

fn set<T>(socket: &OwnedFd, (level, name): (c_int, c_int), value: &T) -> io::Result<()> {
    // SAFETY: the kernel only reads the value, which lives across the call.
    match unsafe {
        setsockopt(socket.as_raw_fd(), level, name, std::ptr::from_ref(value).cast(), size_of::<T>() as u32)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn address(index: u32, protocol: u16) -> LinkLayer {
    LinkLayer { family: AddressFamily::PACKET.as_raw(), protocol: protocol.to_be(), index, ..LinkLayer::default() }
}

fn link_layer(from: &SocketAddrAny) -> LinkLayer {
    let (mut found, bytes) = (LinkLayer::default(), size_of::<LinkLayer>().min(from.addr_len() as usize));
    // SAFETY: both have at least that many bytes, and every value of a LinkLayer is valid.
    unsafe { std::ptr::copy_nonoverlapping(from.as_ptr().cast::<u8>(), (&raw mut found).cast(), bytes) };
    found
}

/// Returns a program of classic BPF that passes untagged frames whose destination ends like that of an interface.
fn filter(ends: &[End]) -> Vec<Step> {
    const WORD: u16 = 0x20;
    const EQUALS: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const WAS_TAGGED: u32 = 0xffff_f030;
    let start = [Step(WORD, 0, 0, WAS_TAGGED), Step(EQUALS, 1, 0, 0), Step(RETURN, 0, 0, 0), Step(WORD, 0, 0, 2)];
    let each = ends.iter().flat_map(|End { hardware: [_, last @ ..], .. }| {
        [Step(EQUALS, 0, 1, u32::from_be_bytes(*last)), Step(RETURN, 0, 0, u32::MAX)]
    });
    start.into_iter().chain(each).chain([Step(RETURN, 0, 0, 0)]).collect()
}

/// Returns how the MAC address behind the node's end of a cable may end. Earlier versions gave both ends the same bytes.
fn far_ends([_, near @ ..]: [u8; 6]) -> [[u8; 5]; 2] {
    [crate::network::netlink::other_end(near), near]
}

fn is_for(frame: &[u8], hardware: &[u8; 5]) -> bool {
    frame.get(OFFLOADS + 1..OFFLOADS + 6) == Some(hardware)
}

/// Whether an Ethernet frame holds a TCP segment without SYN.
fn continues_tcp(frame: &[u8]) -> bool {
    const TCP: u8 = 6;
    const SYN: u8 = 2;
    let header = match frame.get(12..24) {
        // IPv4, and no later fragment.
        Some(&[0x08, 0x00, length, _, _, _, _, _, offset, 0, _, TCP]) if offset.trailing_zeros() >= 5 => {
            usize::from(length & 0x0f) * 4
        }
        Some(&[0x86, 0xdd, _, _, _, _, _, _, TCP, ..]) => 40,
        _ => return false,
    };
    frame.get(14 + header + 13).is_some_and(|flags| flags & SYN == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_of_containers_on_this_node_are_not_kept() {
        let link = |(index, controller, alias): (u32, u32, &str)| Link {
            index,
            controller,
            alias: alias.to_owned(),
            name: String::new(),
            mtu: 1500,
            is_up: true,
            ..Link::default()
        };
        let links = [(2, 9, "uplink"), (3, 9, "quorate c1-1 br0 /run"), (4, 8, ""), (5, 0, "")].map(link);
        assert_eq!((outer_ports(&links, 9), outer_ports(&links, 0)), (vec![2], vec![]));
    }

    #[test]
    fn only_segments_of_open_connections_are_kept() {
        let frame = |bytes: &[(usize, u8)]| {
            let mut frame = [0; 74];
            bytes.iter().for_each(|(at, byte)| frame[*at] = *byte);
            frame
        };
        let four = |more| frame(&[(12, 0x08), (14, 0x45), (20, 0x40), (23, 6), (47, 0x10), more]);
        let six = |more| frame(&[(12, 0x86), (13, 0xdd), (20, 6), (67, 0x10), more]);
        assert!(continues_tcp(&four((0, 0))) && continues_tcp(&six((0, 0))));
        let (syn, udp, fragment, arp) = (four((47, 0x02)), four((23, 17)), four((21, 1)), four((13, 0x06)));
        for other in [&syn[..], &udp, &fragment, &arp, &six((67, 0x12)), &six((20, 58)), &four((0, 0))[..40]] {
            assert!(!continues_tcp(other), "{other:?}");
        }
    }
}
