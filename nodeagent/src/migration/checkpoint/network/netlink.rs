//! Lists and creates objects of the calling thread's network namespace as raw netlink messages. A parser would drop
//! the attributes that it does not know, and a look for obstacles must see everything.

use std::io;

use libc::NETLINK_ROUTE;
use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST};
use netlink_sys::{Socket, SocketAddr};
use rustix::io::Errno;

/// A message without its netlink header.
#[derive(Clone)]
pub(super) struct Object {
    /// The structure of its kind, such as `rtmsg`.
    pub header: Vec<u8>,
    pub attributes: Vec<u8>,
}

impl Object {
    pub fn get(&self, kind: u16) -> &[u8] {
        attribute(&self.attributes, kind)
    }

    pub fn has(&self, kind: u16) -> bool {
        attributes(&self.attributes).any(|(found, _)| found == kind)
    }

    pub fn text(&self, kind: u16) -> String {
        text(&self.attributes, kind)
    }

    /// Returns the attributes of these kinds, encoded in this order.
    pub fn only(&self, kinds: &[u16]) -> Vec<u8> {
        kinds.iter().filter(|kind| self.has(**kind)).flat_map(|kind| encode(*kind, self.get(*kind))).collect()
    }
}

/// Lists objects. The kernel's answers begin with a header like that of the request. A kernel that lacks the subsystem
/// has none.
pub(super) fn list(protocol: i32, request: u16, header: &[u8], attributes: &[u8]) -> io::Result<Vec<Object>> {
    let split = |body: Vec<u8>| {
        let (header, attributes) = body.split_at_checked(header.len())?;
        Some(Object { header: header.to_vec(), attributes: attributes.to_vec() })
    };
    match ask(protocol, request, NLM_F_DUMP, &[header, attributes].concat()) {
        Ok(bodies) => Ok(bodies.into_iter().filter_map(split).collect()),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::PROTONOSUPPORT | Errno::INVAL | Errno::OPNOTSUPP) => Ok(Vec::new()),
            _ => Err(error),
        },
    }
}

/// Creates an object of rtnetlink, behind others of the same rank.
pub(super) fn create(request: u16, body: &[u8]) -> io::Result<()> {
    ask(NETLINK_ROUTE, request, NLM_F_ACK | NLM_F_CREATE | NLM_F_APPEND, body).map(drop)
}

fn ask(protocol: i32, request: u16, flags: u16, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let (length, flags) = (16 + body.len() as u32, NLM_F_REQUEST | flags);
    let message = [&length.to_ne_bytes()[..], &request.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat();
    let socket = Socket::new(protocol)?;
    socket.send_to(&message, &SocketAddr::new(0, 0), 0)?;
    let mut bodies = Vec::new();
    loop {
        let (answer, _) = socket.recv_from_full()?;
        let mut rest = &answer[..];
        while let Some(&[l0, l1, l2, l3, k0, k1]) = rest.first_chunk() {
            let length = u32::from_ne_bytes([l0, l1, l2, l3]) as usize;
            let body = rest.get(16..length).ok_or(io::ErrorKind::InvalidData)?;
            if matches!(u16::from_ne_bytes([k0, k1]).into(), libc::NLMSG_DONE | libc::NLMSG_ERROR) {
                let code = number(body, 0).cast_signed();
                return if code < 0 { Err(io::Error::from_raw_os_error(-code)) } else { Ok(bodies) };
            }
            bodies.push(body.to_vec());
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

pub(super) fn encode(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Returns type and value of each attribute.
pub(super) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let &[l0, l1, k0, k1] = bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([l0, l1]));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        // The two highest bits are flags.
        Some((u16::from_ne_bytes([k0, k1]) & 0x3fff, value))
    })
}

/// Returns the value of an attribute, which is empty if it is missing.
pub(super) fn attribute(bytes: &[u8], kind: u16) -> &[u8] {
    attributes(bytes).find(|(found, _)| *found == kind).map_or(&[], |(_, value)| value)
}

pub(super) fn text(bytes: &[u8], kind: u16) -> String {
    super::super::printable(&String::from_utf8_lossy(attribute(bytes, kind)))
}

/// Returns the four bytes from `at` as a number, or 0 if they are missing.
pub(super) fn number(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_ne_bytes(*bytes))
}

/// Decodes an address of either family.
pub(super) fn address(bytes: &[u8]) -> Option<std::net::IpAddr> {
    <[u8; 4]>::try_from(bytes).map(Into::into).or_else(|_| <[u8; 16]>::try_from(bytes).map(Into::into)).ok()
}
