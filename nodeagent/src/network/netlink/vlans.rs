//! Reads the VLANs of bridges that filter them, and makes the interfaces of a VLAN.

use std::collections::BTreeSet;
use std::io;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::link::{
    AfSpecBridge, BridgeVlanInfo, BridgeVlanInfoFlags, InfoBridge, InfoData, InfoKind, InfoVeth, InfoVlan,
    LinkAttribute, LinkExtMask, LinkInfo, LinkMessage,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::{Bridge, Netlink, infos};

/// Returns the value for [`super::Bridge::default_vlan`].
pub(super) fn default_of(bridge: &LinkMessage) -> Option<u16> {
    let settings = infos(bridge).find_map(|info| match info {
        LinkInfo::Data(InfoData::Bridge(settings)) => Some(settings),
        _ => None,
    })?;
    let default = |it: &InfoBridge| if let InfoBridge::VlanDefaultPvid(vlan) = it { Some(*vlan) } else { None };
    settings.iter().find_map(default).filter(|_| settings.contains(&InfoBridge::VlanFiltering(true)))
}

impl Netlink {
    /// Returns the indices of the ports of all bridges that carry `vlan`, tagged or not.
    pub fn ports_in_vlan(&mut self, vlan: u16) -> io::Result<BTreeSet<u32>> {
        let mut request = LinkMessage::default();
        request.header.interface_family = AddressFamily::Bridge;
        request.attributes = vec![LinkAttribute::ExtMask(LinkExtMask::BrVlanCompressed)];
        let replies = self.ask(RouteNetlinkMessage::GetLink(request), NLM_F_DUMP)?;
        let carrying = |reply| match reply {
            RouteNetlinkMessage::NewLink(port) if carries(&port, vlan) => Some(port.header.index),
            _ => None,
        };
        Ok(replies.into_iter().filter_map(carrying).collect())
    }

    pub fn make_bridge(&mut self, name: &str) -> io::Result<()> {
        self.make(name, vec![LinkInfo::Kind(InfoKind::Bridge)], Vec::new())
    }

    /// Makes the interface for `vlan` on the interface `parent`.
    pub fn make_vlan(&mut self, name: &str, parent: u32, vlan: u16) -> io::Result<()> {
        let infos = vec![LinkInfo::Kind(InfoKind::Vlan), LinkInfo::Data(InfoData::Vlan(vec![InfoVlan::Id(vlan)]))];
        self.make(name, infos, vec![LinkAttribute::Link(parent)])
    }

    /// Makes a veth pair in this namespace. `near` gets a high MAC address, for the reason of [`Netlink::make_pair`].
    pub fn make_cable(&mut self, near: &str, far: &str, mtu: u32) -> io::Result<()> {
        let mut peer = LinkMessage::default();
        peer.attributes = vec![LinkAttribute::IfName(far.to_owned()), LinkAttribute::Mtu(mtu)];
        let infos = vec![LinkInfo::Kind(InfoKind::Veth), LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))];
        let hardware = [&[0xfe], &crate::network::hash(near.as_bytes()).to_be_bytes()[..5]].concat();
        self.make(near, infos, vec![LinkAttribute::Mtu(mtu), LinkAttribute::Address(hardware)])
    }

    /// Makes an interface a port of `trunk` that has only `vlan`, without tags. It is switched on last.
    pub fn make_access_port(&mut self, index: u32, trunk: Bridge, vlan: u16) -> io::Result<()> {
        let membership = |vid, flags| {
            let mut port = LinkMessage::default();
            (port.header.interface_family, port.header.index) = (AddressFamily::Bridge, index);
            port.attributes =
                vec![LinkAttribute::AfSpecBridge(vec![AfSpecBridge::VlanInfo(BridgeVlanInfo::new(flags, vid))])];
            port
        };
        self.set(index, vec![LinkAttribute::Controller(trunk.index)], false)?;
        if let Some(default) = trunk.default_vlan.filter(|default| ![0, vlan].contains(default)) {
            self.order(RouteNetlinkMessage::DelLink(membership(default, BridgeVlanInfoFlags::empty())), 0)?;
        }
        self.order(
            RouteNetlinkMessage::SetLink(membership(vlan, BridgeVlanInfoFlags::Pvid | BridgeVlanInfoFlags::Untagged)),
            0,
        )?;
        self.switch_on(index)
    }

    fn make(&mut self, name: &str, infos: Vec<LinkInfo>, more: Vec<LinkAttribute>) -> io::Result<()> {
        let mut link = LinkMessage::default();
        link.attributes = [vec![LinkAttribute::IfName(name.to_owned()), LinkAttribute::LinkInfo(infos)], more].concat();
        self.order(RouteNetlinkMessage::NewLink(link), NLM_F_CREATE | NLM_F_EXCL)
    }
}

/// The kernel lists single VLANs, and the two ends of each range.
fn carries(port: &LinkMessage, vlan: u16) -> bool {
    let parts = port.attributes.iter().filter_map(|attribute| match attribute {
        LinkAttribute::AfSpecBridge(parts) => Some(parts),
        _ => None,
    });
    let mut previous = 0;
    parts.flatten().any(|part| {
        let AfSpecBridge::VlanInfo(listed) = part else { return false };
        let first = if listed.flags.contains(BridgeVlanInfoFlags::RangeEnd) { previous } else { listed.vid };
        previous = listed.vid;
        (first..=listed.vid).contains(&vlan)
    })
}
