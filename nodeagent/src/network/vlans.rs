//! Makes the bridge `br0v20` for VLAN 20 of the bridge `br0`, the trunk, so that all else treats it like any other bridge.
//! Its uplink is a VLAN interface on the uplink of the trunk. If the trunk filters VLANs, it is a cable to an access port of
//! the trunk instead, because a VLAN interface would take that VLAN's frames away from the trunk's other ports.
//! A bridge of that name that an administrator has made is used as it is.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::netlink::{Link, Netlink};
use super::{short_hash, test_frames, uplinks};

/// Alias of the bridges that are made here, before the name of the trunk.
const MARK: &str = "Quorate's VLAN of ";

/// Makes what is missing of `bridge`. Does nothing for VLAN 0.
pub fn ensure(bridge: &str, vlan: u16) -> io::Result<()> {
    if vlan == 0 { Ok(()) } else { make(bridge, vlan, &alone()).map(drop) }
}

/// Runs `work` with the bridge. Removes it afterwards, unless it was there before or has been asked for since.
pub fn briefly<T>(bridge: &str, vlan: u16, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let is_new = vlan != 0 && make(bridge, vlan, &alone())?;
    let outcome = work();
    if is_new {
        remove_unused(bridge)?;
    }
    outcome
}

/// Removes a bridge that was made here, unless something is plugged into it.
pub fn remove_unused(bridge: &str) -> io::Result<()> {
    let (_alone, mut netlink) = (alone(), Netlink::open()?);
    let (links, uplink) = (netlink.links()?, uplink_of(bridge));
    let Some(own) = links.iter().find(|link| link.name == bridge && link.alias.starts_with(MARK)) else {
        return Ok(());
    };
    if links.iter().all(|link| link.controller != own.index || link.name == uplink || link.alias == test_frames::ALIAS)
    {
        netlink.remove(&uplink)?;
        netlink.remove(bridge)?;
    }
    Ok(())
}

/// Removes every bridge that was made here and has nothing plugged into it.
pub fn remove_all_unused() -> io::Result<()> {
    let links = Netlink::open()?.links()?;
    links.iter().filter(|link| trunk_of(link).is_some()).try_for_each(|bridge| remove_unused(&bridge.name))
}

/// Returns the trunk and the VLAN of a bridge that was made here.
pub(super) fn trunk_of(bridge: &Link) -> Option<(&str, u16)> {
    let trunk = bridge.alias.strip_prefix(MARK)?;
    Some((trunk, bridge.name.strip_prefix(trunk)?.strip_prefix('v')?.parse().ok()?))
}

fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn uplink_of(bridge: &str) -> String {
    format!("v{}", short_hash(bridge))
}

/// Returns whether the bridge is new.
fn make(name: &str, vlan: u16, _: &MutexGuard<'_, ()>) -> io::Result<bool> {
    let trunk_name = name.strip_suffix(&format!("v{vlan}")).unwrap_or(name);
    let (mut netlink, uplink) = (Netlink::open()?, uplink_of(name));
    let links = netlink.links()?;
    let named = |name: &str| links.iter().find(|link| link.name == name);
    if named(name).is_some_and(|there| !there.alias.starts_with(MARK)) {
        return Ok(false);
    }
    let trunk = netlink.bridge(trunk_name)?;
    let port = format!("t{}", short_hash(name));
    let is_in =
        |name: &str, bridge: Option<u32>| named(name).is_some_and(|it| it.is_up && Some(it.controller) == bridge);
    let reaches_trunk =
        if trunk.default_vlan.is_some() { is_in(&port, Some(trunk.index)) } else { named(&port).is_none() };
    if reaches_trunk && is_in(&uplink, named(name).map(|it| it.index)) {
        return Ok(false);
    }
    let step =
        |doing: &str, error: io::Error| io::Error::other(format!("{doing} for VLAN {vlan} of {trunk_name}: {error}"));
    netlink.remove(&uplink)?;
    if trunk.default_vlan.is_some() {
        netlink.make_cable(&port, &uplink, trunk.mtu).map_err(|error| step("create a veth pair", error))?;
        let index = netlink.index(&port)?;
        netlink.note(index, MARK)?;
        netlink.make_access_port(index, trunk, vlan).map_err(|error| step("create an access port", error))?;
    } else {
        if let Some(own) = links.iter().find(|link| (link.parent, link.vlan) == (trunk.index, vlan)) {
            return Err(io::Error::other(format!(
                "the node is in VLAN {vlan} itself by {}, and would be cut off; give {trunk_name} vlan_filtering, or \
                 create the bridge {name} yourself",
                own.name
            )));
        }
        let cards = uplinks::uplinks(links.clone(), trunk.index);
        let [card] = &cards[..] else {
            return Err(io::Error::other(format!(
                "{trunk_name} has {} uplinks, and a VLAN needs exactly one; bond them, or give the bridge vlan_filtering",
                cards.len()
            )));
        };
        netlink.make_vlan(&uplink, card.index, vlan).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => io::Error::other(format!(
                "{} has an interface for VLAN {vlan} already; put that into a bridge {name}",
                card.name
            )),
            _ => step("create an interface, which needs the module 8021q,", error),
        })?;
    }
    if named(name).is_none() {
        netlink.make_bridge(name).map_err(|error| step("create a bridge", error))?;
    }
    let (index, uplink) = (netlink.index(name)?, netlink.index(&uplink)?);
    netlink.note(index, &format!("{MARK}{trunk_name}"))?;
    // The node itself must not be reachable in a VLAN of containers. Without IPv6 there is no such file.
    let _ = std::fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "1");
    netlink.switch_on(index)?;
    let bridge = netlink.bridge(name)?;
    netlink.plug_into(uplink, bridge)?;
    Ok(named(name).is_none())
}

/// Whether `link` is the end of a VLAN's cable in its trunk, which is no uplink of that.
pub(super) fn is_access_port(link: &Link) -> bool {
    link.alias == MARK
}
