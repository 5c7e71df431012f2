//! Lists the interfaces of a namespace. A node does that several times a second and has one for each container, so only the
//! attributes that are needed are read; the library would decode over a hundred. Source: linux/if_link.h.

use std::io;

use netlink_packet_core::{DecodeError, NLA_TYPE_MASK, NLM_F_DUMP, NetlinkDeserializable, NetlinkHeader};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{LinkAttribute, LinkExtMask, LinkFlags, LinkMessage};

use super::{Link, LinkKind, Netlink};

/// The size of `struct ifinfomsg`.
const HEADER_BYTES: usize = 16;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_IFALIAS: u16 = 20;
const IFLA_LINK_NETNSID: u16 = 37;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_VLAN_ID: u16 = 1;

impl Netlink {
    pub fn links(&mut self) -> io::Result<Vec<Link>> {
        let mut request = LinkMessage::default();
        request.attributes = vec![LinkAttribute::ExtMask(LinkExtMask::SkipStats)];
        self.ask_as(RouteNetlinkMessage::GetLink(request), NLM_F_DUMP)
    }
}

impl NetlinkDeserializable for Link {
    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> Result<Link, DecodeError> {
        parse(payload).ok_or_else(|| "the kernel's description of an interface is malformed".into())
    }
}

/// Returns the kind and the value of each attribute.
fn attributes(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (length, kind) = (usize::from(short(rest)?), short(rest.get(2..)?)?);
        let value = rest.get(4..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind & NLA_TYPE_MASK, value))
    })
}

fn find(nest: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(nest).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

fn short(value: &[u8]) -> Option<u16> {
    value.first_chunk().copied().map(u16::from_ne_bytes)
}

fn number(value: &[u8]) -> Option<u32> {
    value.first_chunk().copied().map(u32::from_ne_bytes)
}

fn text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value.trim_suffix(&[0])).ok()
}

fn parse(payload: &[u8]) -> Option<Link> {
    let (header, rest) = payload.split_at_checked(HEADER_BYTES)?;
    let (index, flags) = (number(&header[4..])?, LinkFlags::from_bits_retain(number(&header[8..])?));
    let (is_up, has_carrier) = (flags.contains(LinkFlags::Up), flags.contains(LinkFlags::LowerUp));
    let mut link = Link { index, is_up, has_carrier, ..Link::default() };
    for (kind, value) in attributes(rest) {
        match kind {
            IFLA_IFNAME => link.name = text(value)?.to_owned(),
            IFLA_IFALIAS => link.alias = text(value).unwrap_or_default().to_owned(),
            IFLA_MTU => link.mtu = number(value)?,
            IFLA_MASTER => link.controller = number(value)?,
            IFLA_LINK => link.parent = number(value)?,
            IFLA_LINK_NETNSID => link.peer_namespace = Some(number(value)?),
            IFLA_LINKINFO => match find(value, IFLA_INFO_KIND).and_then(text) {
                Some("veth") => link.kind = LinkKind::Veth,
                Some("tun" | "dummy") => link.kind = LinkKind::Local,
                Some("vlan") => link.vlan = short(find(find(value, IFLA_INFO_DATA)?, IFLA_VLAN_ID)?)?,
                _ => {}
            },
            _ => {}
        }
    }
    Some(link)
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::Emitable as _;
    use netlink_packet_route::link::{InfoData, InfoKind, InfoVlan, LinkInfo};

    use super::*;

    #[test]
    fn interface_is_read_as_the_library_writes_it() {
        let tag = LinkInfo::Data(InfoData::Vlan(vec![InfoVlan::Id(300)]));
        for (infos, kind, vlan) in [
            (vec![LinkInfo::Kind(InfoKind::Vlan), tag], LinkKind::Outward, 300),
            (vec![LinkInfo::Kind(InfoKind::Veth)], LinkKind::Veth, 0),
            (vec![LinkInfo::Kind(InfoKind::Tun)], LinkKind::Local, 0),
        ] {
            let (mut message, name, alias) = (LinkMessage::default(), "eth0.300".to_owned(), "uplink".to_owned());
            (message.header.index, message.header.flags) = (7, LinkFlags::Up);
            message.attributes = vec![
                LinkAttribute::IfName(name.clone()),
                LinkAttribute::TxQueueLen(1_000),
                LinkAttribute::Mtu(9_000),
                LinkAttribute::LinkInfo(infos),
                LinkAttribute::Controller(3),
                LinkAttribute::Link(2),
                LinkAttribute::IfAlias(alias.clone()),
            ];
            let mut bytes = Vec::new();
            message.emit(&mut bytes).unwrap();
            let plain = Link { index: 7, mtu: 9_000, is_up: true, controller: 3, parent: 2, ..Link::default() };
            assert_eq!(parse(&bytes), Some(Link { name, alias, kind, vlan, ..plain }));
        }
    }
}
