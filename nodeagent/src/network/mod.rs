//! Connects containers to the bridges of this node, and disconnects them.
//! In: interfaces, as the leader worked them out. Out: a network namespace with these interfaces, at a path in the
//! starter's mounts, whose addresses no other machine uses.
//! The starter's mounts, processes and connections hold the namespace. When the last of them ends, the kernel removes
//! it with its interfaces. Connections may outlive everything else for a minute, so the interfaces are removed first:
//! by this agent when it stops a container (`unplug`), by the guard when it ends all of them (`guard::network`).
//! Modules: `plug` makes the namespace, in a process that is born in the starter, and leaves `announce` behind;
//! `settings` has its sysctls; `uplinks` checks that a bridge leads anywhere;
//! `address_prober` finds out who uses an address, with frames from `arp` and `ndp`; `conflicts` asks that about the node's own;
//! `pause` takes a container out of its bridges for a live migration;
//! `forwards` leads ports of the node to a container; `firewall` reads the host's own rules for them;
//! `test_frames` tries whether a bridge passes packets;
//! `balance` is the packet path of services; `filter` drops what a system forges;
//! `vlans` makes the bridges of VLANs; `dhcp` asks for addresses; `layout` works out interfaces and routes;
//! `carriers` finds interfaces that are down, and addresses that are missing;
//! `tunnel` encrypts the traffic of mirrors; `netlink`, `flows` and `tables` speak to the kernel.

pub mod plug;
pub mod announce;
pub mod pause;
pub mod filter;
pub mod dhcp;
pub mod layout;
pub mod carriers;
pub mod vlans;
pub mod tunnel;
mod settings;
mod uplinks;
mod link_layer;
mod address_prober;
mod conflicts;
mod arp;
mod ndp;
mod flows;
mod tables;
pub mod forwards;
pub mod balance;
mod firewall;
mod test_frames;
mod netlink;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster::agent::{Interface, WatchedNetwork};
use cluster::{ATTACHMENTS_MAX, Address, Name, NodeReport, OnQuorumLoss, PortForward};
use guard::starter::{Client, Label};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub use self::conflicts::conflict;
pub use self::firewall::Firewall;
use self::netlink::{Bridge, Link, Netlink};
use self::plug::{End, PlugPlan};
pub use self::test_frames::TestFrames;
pub use self::uplinks::Bridges;
use crate::host::error::DriverError;
use crate::host::starters::{Own, leaf_of};
use crate::host::workload::Workload;

/// Longest time to connect a container. A bridge that learns its neighbours first takes half a minute before it
/// forwards for a new port, and an old copy of the container that is being ended elsewhere is waited for as long.
pub(super) const PLUG_WITHIN: Duration = Duration::from_secs(75);
const PATIENCE: Duration = Duration::from_secs(30);
/// Bytes that the kernel keeps of an interface's alias.
const ALIAS_MAX: usize = 255;
const ALIAS: &str = "quorate";

/// Everything needed to connect one workload.
pub(super) struct Order<'a> {
    pub workload: &'a Workload,
    pub interfaces: &'a [Interface],
    /// Ports of this node that lead to it.
    pub ports: &'a [PortForward],
    /// This agent's program.
    pub agent: &'a Path,
    pub run_dir: &'a Path,
    /// Path for the namespace in the starter's mounts.
    pub netns: &'a Path,
    /// File for the output of the program that does it.
    pub log: &'a Path,
    pub label: &'a Label,
    /// It arrives by a live migration, so its interfaces stay out of their bridges for now.
    pub is_paused: bool,
}

/// Makes the namespace with interfaces eth0, eth1 and so on, and leads the ports there. After an error [`unplug`]
/// removes what is left of it. After a time-out it is still under way, as a task with this label.
pub(super) fn plug(client: &mut Client, order: &Order<'_>) -> Result<(), DriverError> {
    let Order { workload, agent, log, label, .. } = *order;
    let own = Own { doing: "plug in", workload: *workload, agent, verb: "plug", log, label };
    own.run(client, &plan(order), PLUG_WITHIN)?;
    // The container has its addresses now, and nobody else uses them.
    open_ports(order)
}

/// Returns what [`plug::run`] has to do for this order.
pub(super) fn plan(order: &Order<'_>) -> PlugPlan {
    let Order { workload, interfaces, run_dir, netns, is_paused, .. } = *order;
    let out = if is_paused { pause::OUT } else { "" };
    let group = match workload.policy {
        OnQuorumLoss::Stop => guard::network::group_of(run_dir, workload.incarnation.0),
        OnQuorumLoss::Pause => guard::network::pause_group(run_dir),
        OnQuorumLoss::Keep => 0,
    };
    let names = cluster::interface_names(interfaces.iter().map(|it| &*it.options.interface));
    let end = |(place, interface): (usize, &Interface)| End {
        host: end_name(run_dir, &leaf_of(workload), names.iter().position(|it| *it == names[place]).unwrap_or(place)),
        alias: alias(run_dir, &leaf_of(workload), &format!("{out}{}", interface.bridge)),
        group,
        ..interface.into()
    };
    PlugPlan {
        netns: netns.to_owned(),
        ends: interfaces.iter().enumerate().map(end).collect(),
        patience_ms: PATIENCE.as_millis() as u64,
        is_paused,
    }
}

/// Leads the published ports to the container.
pub(super) fn open_ports(order: &Order<'_>) -> Result<(), DriverError> {
    let Order { workload, interfaces, ports, run_dir, .. } = *order;
    let failed =
        |error| DriverError::Runtime { operation: "plug in", workload: *workload, reason: crate::chain(&error) };
    forwards::open(run_dir, &leaf_of(workload), ports, interfaces).map_err(failed)
}

/// Disconnects the workload in the cgroup `leaf`. On return nothing here answers for its addresses, and no
/// port leads to it. A workload without interfaces is no error.
pub fn unplug(run_dir: &Path, leaf: &str) -> Result<(), DriverError> {
    // Only root can have connected anything.
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let mut netlink = Netlink::open().map_err(DriverError::io("open", "netlink"))?;
    // Each interface is removed for itself, because the container's root may have removed some.
    for place in 0..ATTACHMENTS_MAX {
        let name = end_name(run_dir, leaf, place);
        match netlink.remove(&name) {
            // An agent that may not remove interfaces has made none.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            removed => drop(removed.map_err(DriverError::io("remove interface", name))?),
        }
    }
    // Nothing answers any more, so rules that stay for a while do no harm.
    forwards::close(run_dir, leaf);
    Ok(())
}

/// Removes interfaces and port rules that an agent left when it ended between connecting and starting a container.
/// `known` has the cgroups of all workloads. Must not be called while anything is being started.
pub fn sweep(run_dir: &Path, known: &BTreeSet<String>) -> io::Result<()> {
    forwards::sweep(run_dir, known);
    let mut netlink = Netlink::open()?;
    for link in netlink.links()? {
        if let Some((leaf, _)) = noted(run_dir, &link.alias).filter(|(leaf, _)| !known.contains(*leaf)) {
            tracing::warn!(interface = link.name, leaf, "removing an interface that belongs to no container");
            netlink.remove(&link.name)?;
        }
    }
    Ok(())
}

/// Connects containers again whose bridge was removed and made again, for example by a restart of the host's
/// networking. If the bridge is not back yet, the next call does it. Frozen workloads stay as they are.
pub fn reconcile(run_dir: &Path, is_frozen: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    for link in netlink.links()?.iter().filter(|link| link.controller == 0) {
        let Some((leaf, bridge)) = noted(run_dir, &link.alias) else { continue };
        let Some(found) = netlink.bridge(bridge).ok().filter(|_| !is_frozen(leaf)) else { continue };
        // The bridge may still get ports of the host, whose address it has to take over.
        match netlink.plug_into(link.index, found) {
            Ok(()) => tracing::warn!(
                interface = link.name,
                leaf,
                bridge,
                "the interface had lost its bridge and is connected again"
            ),
            Err(error) => {
                tracing::warn!(interface = link.name, leaf, bridge, %error, "the interface has lost its bridge and cannot be connected again")
            }
        }
    }
    Ok(())
}

/// Makes an interface of a container a port of `bridge`, which keeps its MAC address.
fn plug_into(netlink: &mut Netlink, index: u32, bridge: Bridge) -> io::Result<()> {
    let is_foreign = |link: &Link| link.controller == bridge.index && !link.alias.starts_with(ALIAS);
    if !netlink.links()?.iter().any(is_foreign) {
        netlink.keep_hardware(bridge)?;
    }
    netlink.plug_into(index, bridge)
}

/// Calls `open` in the network namespace mounted at `netns`, or in that of this node, with the address of the
/// container there: its own, or loopback if it has none.
pub fn socket_in(
    netns: Option<&Path>,
    open: impl FnOnce(IpAddr) -> io::Result<OwnedFd> + Send,
) -> io::Result<(OwnedFd, IpAddr)> {
    let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let Some(netns) = netns else { return Ok((open(loopback)?, loopback)) };
    let netns = File::open(netns)?;
    // A thread that has changed its namespace cannot be used for anything else.
    let within = || {
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
        let mut netlink = Netlink::open()?;
        let (first, addresses) = (netlink.index("eth0").ok(), netlink.addresses()?);
        let cards =
            if first.is_some() { Vec::from_iter(first) } else { netlink.cards()?.iter().map(|it| it.0).collect() };
        let is_own = |(index, address): &(u32, IpAddr)| {
            cards.contains(index) && !matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
        };
        // Without an eth0, the interface that was made first counts.
        let at = addresses.into_iter().filter(is_own).min_by_key(|(index, _)| *index).map_or(loopback, |it| it.1);
        Ok((open(at)?, at))
    };
    let gone = |_| Err(io::Error::other("the thread that opens the socket has failed"));
    std::thread::scope(|scope| scope.spawn(within).join().unwrap_or_else(gone))
}

/// A fault of a network on this node; none by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fault {
    /// Reason why no further container can use the network here. Empty if one can.
    pub why: Arc<str>,
    /// Containers that are connected reach nobody either: the bridge is missing, down or cut off.
    pub is_loss: bool,
    /// Whether a test frame has passed through its bridge; `None` if none was sent.
    pub test_frame: Option<bool>,
}

/// Checks each network on this node.
pub fn faults(networks: &[WatchedNetwork], frames: &mut TestFrames) -> BTreeMap<Name, Fault> {
    let bridges: Vec<&str> = networks.iter().filter_map(|it| it.bridge.as_deref()).collect();
    let fault = |network: &WatchedNetwork| {
        let looked = match network.bridge.as_deref() {
            Some(bridge) => public(network, bridge),
            None => private(network, &bridges).map_err(|error| (error, false)),
        };
        let fault =
            looked.err().map(|(error, is_loss)| Fault { why: error.to_string().into(), is_loss, test_frame: None });
        (network.name.clone(), fault.unwrap_or_default())
    };
    let mut faults: BTreeMap<Name, Fault> = networks.iter().map(fault).collect();
    let usable: Vec<&WatchedNetwork> = networks.iter().filter(|it| faults[&it.name].why.is_empty()).collect();
    let results = frames.send(&usable);
    for (network, has_passed) in usable.into_iter().filter_map(|it| Some((it, *results.get(&it.name)?))) {
        let why = if has_passed { Arc::default() } else { dropped(network).into() };
        faults.insert(network.name.clone(), Fault { why, is_loss: !has_passed, test_frame: Some(has_passed) });
    }
    faults
}

/// Says why a test frame has not passed, and what ends that.
fn dropped(network: &WatchedNetwork) -> String {
    let bridge = network.bridge.as_deref().unwrap_or_default();
    let program = if network.subnet.base().0.is_ipv4() { "iptables" } else { "ip6tables" };
    format!(
        "its firewall drops a test frame (UDP port 9) between two ports of {bridge}; allow that in each chain that forwards, \
         as `{program} -I FORWARD -i {bridge} -o {bridge} -j ACCEPT` does after Docker or ufw"
    )
}

/// Returns the addresses of this node that a system elsewhere could take from it: those in one of the networks, and those
/// on their bridges.
pub fn own_addresses(networks: &[WatchedNetwork]) -> io::Result<Arc<[Address]>> {
    if networks.is_empty() {
        return Ok(Arc::default());
    }
    let mut netlink = Netlink::open()?;
    let bridges: Vec<u32> = networks.iter().filter_map(|it| netlink.index(it.bridge.as_deref()?).ok()).collect();
    let is_exposed = |(index, address): &(u32, IpAddr)| {
        let is_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
        !is_local && (bridges.contains(index) || networks.iter().any(|it| it.subnet.contains(Address(*address))))
    };
    let all: BTreeSet<Address> = netlink.addresses()?.into_iter().filter(is_exposed).map(|it| Address(it.1)).collect();
    Ok(all.into_iter().take(NodeReport::ADDRESSES_MAX).collect())
}

/// Fails with the reason, and whether connected containers have lost the network.
fn public(network: &WatchedNetwork, bridge: &str) -> Result<(), (io::Error, bool)> {
    let other = |error| (error, false);
    if !rustix::process::geteuid().is_root() {
        return Err(other(io::Error::other("its agent does not run as root, which networks for containers need")));
    }
    // An error with a number means that the kernel could not answer.
    let answer = |error: io::Error| {
        let is_loss = error.raw_os_error().is_none();
        (error, is_loss)
    };
    let mut netlink = Netlink::open().map_err(other)?;
    vlans::ensure(bridge, network.vlan).map_err(answer)?;
    uplinks::check(&mut netlink, bridge).map_err(answer)?;
    let found = netlink.bridge(bridge).map_err(answer)?;
    carries(bridge, found.mtu, network.mtu).map_err(other)
}

/// Containers that fill a shared interface would also block the messages between nodes.
fn private(network: &WatchedNetwork, bridges: &[&str]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let (subnet, addresses) = (network.subnet, netlink.addresses()?);
    let Some((index, address)) = addresses.into_iter().find(|(_, address)| subnet.contains(Address(*address))) else {
        return Err(io::Error::other(format!("no interface has an address of {subnet}")));
    };
    let link = netlink.links()?.into_iter().find(|link| link.index == index);
    let Link { name, mtu, is_up, has_carrier, .. } =
        link.ok_or_else(|| io::Error::other(format!("the interface of {address} has just disappeared")))?;
    if !is_up {
        return Err(io::Error::other(format!("{name} is down")));
    }
    if bridges.contains(&name.as_str()) {
        let problem =
            format!("{address} is on {name}, the bridge of containers; nodes need an interface of their own for it");
        return Err(io::Error::other(problem));
    }
    if !has_carrier {
        return Err(io::Error::other(format!("{name} has no carrier")));
    }
    carries(&name, mtu, network.mtu)
}

fn carries(interface: &str, mtu: u32, wanted: Option<u32>) -> io::Result<()> {
    match wanted.filter(|wanted| *wanted != mtu) {
        Some(wanted) => {
            Err(io::Error::other(format!("{interface} has MTU {mtu}, but the network was created with {wanted}")))
        }
        None => Ok(()),
    }
}

/// Text noted at an interface: its workload, its bridge and this agent. For people, [`sweep`] and [`reconcile`].
fn alias(run_dir: &Path, leaf: &str, bridge: &str) -> String {
    let mut alias = format!("{ALIAS} {leaf} {bridge} {}", run_dir.display());
    let end = (0..=ALIAS_MAX.min(alias.len())).rev().find(|end| alias.is_char_boundary(*end)).unwrap_or(0);
    alias.truncate(end);
    alias
}

/// Reads cgroup and bridge from the alias. `None` for interfaces of other agents on this machine, whose run
/// directory differs.
fn noted<'a>(run_dir: &Path, found: &'a str) -> Option<(&'a str, &'a str)> {
    let mut words = found.strip_prefix(ALIAS)?.trim_start().split(' ');
    let (leaf, bridge) = (words.next()?, words.next()?);
    (found == alias(run_dir, leaf, bridge)).then_some((leaf, bridge))
}

/// Name of the node's end of an interface. It is a hash, because names have 15 characters and several agents may
/// share a machine.
fn end_name(run_dir: &Path, leaf: &str, place: usize) -> String {
    format!("q{}", short_hash(&format!("{leaf} {place} {}", run_dir.display())))
}

/// A hash of 14 characters.
fn short_hash(text: &str) -> String {
    format!("{:014x}", hash(text.as_bytes()) >> 8)
}

/// FNV-1a, 64 bits.
fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_end_has_a_name_of_its_own_that_the_kernel_takes() {
        let (one, other) = (Path::new("/run/one"), Path::new("/run/other"));
        let names = [(one, "c1-9", 0), (one, "c1-9", 1), (one, "c2-9", 0), (other, "c1-9", 0)]
            .map(|(dir, leaf, place)| end_name(dir, leaf, place));
        assert!(names.iter().all(|name| name.len() == 15), "{names:?}");
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), 4);
        let deep = format!("/run/{}", "ü".repeat(300));
        let long = alias(Path::new(&deep), "c1-1", "br0");
        assert!(long.len() <= ALIAS_MAX && noted(Path::new(&deep), &long) == Some(("c1-1", "br0")));
        assert_eq!(noted(one, &long), None);
        assert_eq!(noted(one, "uplink of rack 3"), None);
    }
}
