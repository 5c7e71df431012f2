//! Sends DHCP messages from a bridge, and receives the answers. The node needs no address in that network.

use std::cell::Cell;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use dhcproto::v4::{DhcpOption, Message, OptionCode};
use dhcproto::{Decodable as _, Decoder, Encodable as _};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

use crate::network::address_prober::AddressProber;
use crate::network::link_layer::{self, interface};
use crate::network::netlink::{Bridge, Netlink};

const IPV4: u16 = 0x0800;
const ALL_PROTOCOLS: u16 = 3;
const FRAME_MAX: usize = 1_600;
/// Relays drop what is shorter than a message of BOOTP.
const MESSAGE_MIN: usize = 300;
/// Bytes of a message before its options.
const HEADER: usize = 240;
const SERVER_NAME: std::ops::Range<usize> = 44..108;
const FILE: std::ops::Range<usize> = 108..236;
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

/// Wraps a message in UDP, IP and Ethernet.
fn frame(from: Peer, to: Peer, message: &[u8]) -> Vec<u8> {
    let packet = link_layer::udp_packet((from.address.into(), 68), (to.address.into(), 67), message);
    [&to.hardware[..], &from.hardware, &packet].concat()
}

fn message_in(frame: &[u8], transaction: u32) -> Option<Message> {
    let message = frame.get(14 + usize::from(frame.get(14)? & 0xf) * 4 + 8..)?;
    let (header, options) = message.split_at_checked(HEADER)?;
    let mut fixed = header.to_vec();
    fixed[SERVER_NAME.start..FILE.end].fill(0);
    let mut message = Message::from_bytes(&fixed).ok().filter(|message| message.xid() == transaction)?;
    read_options(options, &mut message);
    // With option 52 the fields `file` and `sname` have further options, in this order (RFC 2131, 4.1).
    if let Some(&DhcpOption::OptionOverload(fields)) = message.opts().get(OptionCode::OptionOverload) {
        for (_, field) in [(1, FILE), (2, SERVER_NAME)].into_iter().filter(|(bit, _)| fields & bit != 0) {
            read_options(&header[field], &mut message);
        }
    }
    Some(message)
}

/// The library would stop at an option that it cannot read, such as a domain in Latin-1.
fn read_options(options: &[u8], message: &mut Message) {
    let mut options = Decoder::new(options);
    loop {
        let before = options.buffer().len();
        match DhcpOption::decode(&mut options) {
            Ok(DhcpOption::End) => return,
            Ok(option) => drop(message.opts_mut().insert(option)),
            Err(_) if options.buffer().len() < before => {}
            Err(_) => return,
        }
    }
}

/// Keeps the node's own traffic from filling the socket: only UDP over IPv4 to the port of clients passes.
fn hear_only_answers(socket: &OwnedFd) -> io::Result<()> {
    link_layer::attach_filter(
        socket,
        &[
            (0x28, 0, 0, 12),
            (0x15, 0, 6, u32::from(IPV4)),
            (0x30, 0, 0, 23),
            (0x15, 0, 4, 17),
            (0xb1, 0, 0, 14),
            (0x48, 0, 0, 16),
            (0x15, 0, 1, 68),
            (0x06, 0, 0, FRAME_MAX as u32),
            (0x06, 0, 0, 0),
        ],
    )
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
    fn options_in_the_fields_for_names_are_read() {
        let message = Message::default();
        let mut bytes = [message.to_vec().expect("it is encoded"), vec![52, 1, 3, 255]].concat();
        bytes[FILE][..7].copy_from_slice(&[54, 4, 10, 0, 0, 1, 255]);
        bytes[SERVER_NAME][..7].copy_from_slice(&[3, 4, 10, 0, 0, 254, 255]);
        let read = message_in(&frame(Peer::ALL, Peer::ALL, &bytes), message.xid()).expect("it is read");
        assert_eq!(super::super::options::server(&read), Some([10, 0, 0, 1].into()));
        assert_eq!(super::super::options::answer(&read, [0; 6], 1_500).gateway, "10.0.0.254");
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
