//! Removes the kernel's memory of UDP traffic to a port (conntrack). The kernel sends all datagrams of one sender to
//! where the first one went, even after the rules have changed. TCP connections are left alone, because they end by
//! themselves.
//! Source: linux/netfilter/nfnetlink_conntrack.h.

use std::io;

use libc::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};
use rustix::io::Errno;

/// `NFNL_SUBSYS_CTNETLINK` with `IPCTNL_MSG_CT_GET` and with `IPCTNL_MSG_CT_DELETE`.
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
const DONE: u16 = 3;
const ERROR: u16 = 2;
/// `NLM_F_REQUEST` with `NLM_F_DUMP` and with `NLM_F_ACK`.
pub(super) const ALL: u16 = 0x301;
pub(super) const ONE: u16 = 0x5;
/// Length of the header of any message, and of one about packets.
const HEADER: usize = 16;
const HEADERS: usize = HEADER + 4;
const TUPLE_ORIG: u16 = 1;
const ZONE: u16 = 18;
const TUPLE_PROTO: u16 = 2;
const PROTO_NUM: u16 = 1;
const PROTO_DST_PORT: u16 = 3;
const UDP: u8 = 17;
const TYPE: u16 = 0x3FFF;

/// Forgets the senders of datagrams to `port`, of this node or any other machine. Returns their number.
pub fn forget(port: u16) -> io::Result<usize> {
    let socket = open()?;
    socket.send(&message(GET, ALL, 0, &[]), 0)?;
    let mut known = Vec::new();
    hear(&socket, |kind, body| {
        if kind & 0xFF == 0 && kind >> 8 == 1 && is_to(body, port) {
            known.push((body[0], kept(body)));
        }
    })?;
    for (family, names) in &known {
        socket.send(&message(DELETE, ONE, *family, names), 0)?;
        match hear(&socket, |_, _| {}) {
            // It has expired meanwhile.
            Err(error) if error.raw_os_error() == Some(Errno::NOENT.raw_os_error()) => {}
            heard => heard?,
        }
    }
    Ok(known.len())
}

pub(super) fn open() -> io::Result<Socket> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

pub(super) fn message(kind: u16, flags: u16, family: u8, attributes: &[u8]) -> Vec<u8> {
    let length = (HEADERS + attributes.len()) as u32;
    let mut bytes = length.to_ne_bytes().to_vec();
    [kind, flags].iter().for_each(|part| bytes.extend(part.to_ne_bytes()));
    bytes.extend([0; 8]);
    bytes.extend([family, 0, 0, 0]);
    bytes.extend(attributes);
    bytes
}

/// Calls `each` with the type of every message and what follows its first header, up to the last one.
pub(super) fn hear(socket: &Socket, mut each: impl FnMut(u16, &[u8])) -> io::Result<()> {
    loop {
        let (bytes, _) = socket.recv_from_full()?;
        let mut rest = &bytes[..];
        while rest.len() >= HEADER {
            let length = u32::from_ne_bytes([rest[0], rest[1], rest[2], rest[3]]) as usize;
            let kind = u16::from_ne_bytes([rest[4], rest[5]]);
            let Some(body) = rest.get(HEADER..length) else { return Err(io::ErrorKind::InvalidData.into()) };
            match (kind, body.first_chunk()) {
                (DONE, _) => return Ok(()),
                (ERROR, Some(code)) => {
                    return match i32::from_ne_bytes(*code) {
                        0 => Ok(()),
                        code => Err(io::Error::from_raw_os_error(-code)),
                    };
                }
                _ if body.len() >= HEADERS - HEADER => each(kind, body),
                _ => {}
            }
            rest = &rest[length.next_multiple_of(4).min(rest.len())..];
        }
    }
}

/// Type and content of each attribute, and the whole of it.
fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8], &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes([*bytes.first()?, *bytes.get(1)?]));
        let kind = u16::from_ne_bytes([*bytes.get(2)?, *bytes.get(3)?]) & TYPE;
        let whole = bytes.get(..length).filter(|whole| whole.len() >= 4)?;
        bytes = &bytes[length.next_multiple_of(4).min(bytes.len())..];
        Some((kind, &whole[4..], whole))
    })
}

pub(super) fn within(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find_map(|(kind, content, _)| (kind == wanted).then_some(content))
}

fn is_to(body: &[u8], port: u16) -> bool {
    let protocol = within(&body[4..], TUPLE_ORIG).and_then(|tuple| within(tuple, TUPLE_PROTO));
    protocol.is_some_and(|protocol| {
        within(protocol, PROTO_NUM) == Some(&[UDP]) && within(protocol, PROTO_DST_PORT) == Some(&port.to_be_bytes())
    })
}

/// The attributes by which the kernel finds an entry.
fn kept(body: &[u8]) -> Vec<u8> {
    let names = attributes(&body[4..]).filter(|(kind, ..)| [TUPLE_ORIG, ZONE].contains(kind));
    names
        .flat_map(|(_, _, whole)| {
            let mut whole = whole.to_vec();
            whole.resize(whole.len().next_multiple_of(4), 0);
            whole
        })
        .collect()
}
