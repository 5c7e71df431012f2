//! Sends DHCP messages from a bridge, and receives the answers. The node needs no address in that network.

use std::cell::Cell;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::{Duration, Instant};

use dhcproto::v4::{DhcpOption, Message};
use dhcproto::{Decodable as _, Decoder, Encodable as _};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

use crate::network::address_prober::AddressProber;
use crate::network::link_layer::LinkLayer;
use crate::network::netlink::{Bridge, Netlink};

const IPV4: u16 = 0x0800;
const ALL_PROTOCOLS: u16 = 3;
const FRAME_MAX: usize = 1_600;
/// Relays drop what is shorter than a message of BOOTP.
const MESSAGE_MIN: usize = 300;
/// Bytes of a message before its options.
const HEADER: usize = 240;
const PROBES: u32 = 3;
const WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) struct Peer {
    pub hardware: [u8; 6],
    pub address: Ipv4Addr,
}

impl Peer {
    pub const ALL: Peer = Peer { hardware: [255; 6], address: Ipv4Addr::BROADCAST };
}

pub(super) struct Socket {
    socket: OwnedFd,
    pub bridge: Bridge,
    sender: [u8; 6],
    last_sender: Cell<[u8; 6]>,
}

impl Socket {
    /// Frames get the MAC address `sender`, or that of the bridge.
    pub fn open(bridge: &str, sender: Option<[u8; 6]>) -> io::Result<Socket> {
        let bridge = Netlink::open()?.bridge(bridge)?;
        let socket = rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
        hear_only_answers(&socket)?;
        // It listens on all interfaces, because a bridge does not show frames for the container's MAC address.
        rustix::net::bind(&socket, &interface(0, ALL_PROTOCOLS))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(WAIT))?;
        Ok(Socket { socket, bridge, sender: sender.unwrap_or(bridge.hardware), last_sender: Cell::default() })
    }

    pub fn send(&self, message: &Message, to: Peer) -> io::Result<()> {
        let mut bytes = message.to_vec().map_err(io::Error::other)?;
        bytes.resize(bytes.len().max(MESSAGE_MIN), 0);
        let frame = frame(Peer { hardware: self.sender, address: message.ciaddr() }, to, &bytes);
        rustix::net::sendto(&self.socket, &frame, SendFlags::empty(), &interface(self.bridge.index, IPV4))?;
        Ok(())
    }

    /// Returns the next message of a transaction; `None` at `until`. A message comes once for each port that it passes.
    pub fn receive(&self, transaction: u32, until: Instant) -> io::Result<Option<Message>> {
        let mut frame = [0; FRAME_MAX];
        while Instant::now() < until {
            let length = match rustix::net::recv(&self.socket, &mut frame[..], RecvFlags::empty()) {
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => continue,
                received => received?.0,
            };
            if let Some(message) = message_in(&frame[..length], transaction) {
                self.last_sender.set(std::array::from_fn(|place| frame[6 + place]));
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Returns the MAC address from which the last message came.
    pub fn last_sender(&self) -> [u8; 6] {
        self.last_sender.get()
    }

    /// Returns the MAC address of the machine that has `address`.
    pub fn find(&self, address: Ipv4Addr) -> io::Result<Option<[u8; 6]>> {
        let Bridge { index, hardware, .. } = self.bridge;
        if Netlink::open()?.addresses()?.contains(&(index, address.into())) {
            return Ok(Some(hardware));
        }
        let prober = AddressProber::open(index, hardware, address.into())?.asking_as(hardware);
        for _ in 0..PROBES {
            prober.probe()?;
            if let Some(owner) = prober.owner(Instant::now() + WAIT)? {
                return Ok(Some(owner.0));
            }
        }
        Ok(None)
    }
}

fn interface(index: u32, protocol: u16) -> LinkLayer {
    let family = AddressFamily::PACKET.as_raw();
    LinkLayer { family, protocol: protocol.to_be(), index, kind: 0, packet_kind: 0, length: 0, address: [0; 8] }
}

/// Wraps a message in UDP, IP and Ethernet. UDP needs no checksum.
fn frame(from: Peer, to: Peer, message: &[u8]) -> Vec<u8> {
    let length = |headers: usize| ((headers + message.len()) as u16).to_be_bytes();
    let (source, destination) = (from.address.octets(), to.address.octets());
    let mut ip = [&[0x45, 0][..], &length(28), &[0, 0, 0, 0, 64, 17, 0, 0], &source, &destination].concat();
    let sum: u32 = ip.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    ip.splice(10..12, (!((sum % 0xffff) as u16)).to_be_bytes());
    [&to.hardware[..], &from.hardware, &IPV4.to_be_bytes(), &ip, &[0, 68, 0, 67], &length(8), &[0, 0], message].concat()
}

fn message_in(frame: &[u8], transaction: u32) -> Option<Message> {
    let message = frame.get(14 + usize::from(frame.get(14)? & 0xf) * 4 + 8..)?;
    let (header, options) = message.split_at_checked(HEADER)?;
    let mut message = Message::from_bytes(header).ok().filter(|message| message.xid() == transaction)?;
    // The library would stop at an option that it cannot read, such as a domain in Latin-1.
    let mut options = Decoder::new(options);
    loop {
        let before = options.buffer().len();
        match DhcpOption::decode(&mut options) {
            Ok(DhcpOption::End) => return Some(message),
            Ok(option) => drop(message.opts_mut().insert(option)),
            Err(_) if options.buffer().len() < before => {}
            Err(_) => return Some(message),
        }
    }
}

/// Keeps the node's own traffic from filling the socket: only UDP over IPv4 to the port of clients passes.
fn hear_only_answers(socket: &OwnedFd) -> io::Result<()> {
    let steps = [
        (0x28, 0, 0, 12),
        (0x15, 0, 6, u32::from(IPV4)),
        (0x30, 0, 0, 23),
        (0x15, 0, 4, 17),
        (0xb1, 0, 0, 14),
        (0x48, 0, 0, 16),
        (0x15, 0, 1, 68),
        (0x06, 0, 0, FRAME_MAX as u32),
        (0x06, 0, 0, 0),
    ];
    let mut steps = steps.map(|(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k });
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let (value, size) = ((&raw const program).cast(), size_of_val(&program) as libc::socklen_t);
    // SAFETY: the program and its steps live across the call, which copies them.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, value, size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_behind_an_unreadable_one_are_kept() {
        let message = Message::default();
        let bytes = [message.to_vec().expect("it is encoded"), vec![15, 2, b'b', 0xfc, 0, 54, 4, 10, 0, 0, 1, 3, 9, 1]];
        let read = message_in(&frame(Peer::ALL, Peer::ALL, &bytes.concat()), message.xid()).expect("it is read");
        assert_eq!(super::super::options::server(&read), Some([10, 0, 0, 1].into()));
    }

    #[test]
    fn message_is_ignored_if_cut_or_of_another_transaction() {
        let message = Message::default();
        let whole = frame(Peer::ALL, Peer::ALL, &message.to_vec().expect("it is encoded"));
        assert_eq!(message_in(&whole, message.xid()).map(|it| it.xid()), Some(message.xid()));
        assert!(message_in(&whole, !message.xid()).is_none());
        assert!((0..whole.len()).all(|length| message_in(&whole[..length], message.xid()).is_none()));
    }
}
