//! `quorate-agent plug`: makes the network namespace of one container and connects it to its bridges. Runs in the
//! starter.
//! In: the plan, as JSON. Out: the namespace, mounted where the plan says, with addresses that no other machine uses.
//! The mount comes last. If the program ends before, the kernel removes the namespace, and nothing is left.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use cluster::agent::Interface;
use cluster::{LeasedRouting, LinkOptions};
use rustix::mount::MountFlags;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use super::address_prober::{AddressProber, Conflict};
use super::layout::{self, Card};
use super::netlink::{Bridge, Changes, Netlink, Pair};
use super::{announce, settings};

const NETNS: &str = "/proc/thread-self/ns/net";
/// NSFS_MAGIC of linux/magic.h.
const NAMESPACES: rustix::fs::FsWord = 0x6e73_6673;
/// Longest wait for a port to forward. A bridge with spanning tree listens for 15 s and learns for 15 s first.
const FORWARDS_WITHIN: Duration = Duration::from_secs(33);
/// Number of probes for an address. RFC 5227 takes seconds for them. That long is not needed: a machine that uses the
/// address answers at once, no other workload uses it meanwhile, and announcements follow.
const PROBES: u32 = 3;
const PROBE_EVERY: Duration = Duration::from_millis(35);
/// Time for which another machine that uses the address is asked again. It may be about to leave.
const LEAVING: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlugPlan {
    /// Mount point of the namespace; made if it is missing.
    pub netns: PathBuf,
    /// One for each network.
    pub ends: Vec<End>,
    /// Time for which an old copy of this container that is being ended elsewhere may still answer.
    pub patience_ms: u64,
    /// The interfaces stay out of their bridges, and nobody is asked about their addresses: the container had them a moment
    /// ago.
    #[serde(default)]
    pub is_paused: bool,
}

/// One address with its interface. Ends that share an interface have the same `host`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct End {
    /// Name of the node's end, and the alias noted there.
    pub host: String,
    pub alias: String,
    /// Interface group of the node's end.
    pub group: u32,
    pub bridge: String,
    pub address: IpAddr,
    pub prefix: u8,
    pub gateway: Option<IpAddr>,
    /// MAC address of the container's end.
    pub hardware: [u8; 6],
    /// A system may use only assigned addresses in its network.
    #[serde(default)]
    pub strict: bool,
    #[serde(default)]
    pub options: LinkOptions,
    #[serde(default)]
    pub routing: LeasedRouting,
}

/// Leaves out the node's end.
impl From<&Interface> for End {
    fn from(interface: &Interface) -> End {
        End {
            host: String::new(),
            alias: String::new(),
            group: 0,
            bridge: interface.bridge.to_string(),
            address: interface.address.0,
            prefix: interface.prefix,
            gateway: interface.gateway.map(|gateway| gateway.0),
            hardware: interface.hardware.0,
            strict: interface.strict,
            options: interface.options.clone(),
            routing: interface.routing.clone(),
        }
    }
}

/// Must run on the only thread of its process.
pub fn run(plan: &PlugPlan) -> anyhow::Result<()> {
    let mut node = Netlink::open().context("open netlink")?;
    let changes = Changes::open().context("open netlink")?;
    let is_there = is_namespace(&plan.netns);
    if is_there {
        let netns = File::open(&plan.netns).context("open the network namespace")?;
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))
            .context("enter the network namespace")?;
    } else {
        // SAFETY: this process has one thread, and no open file depends on its network.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.context("create a network namespace")?;
    }
    let netns = File::open(NETNS).context("open the network namespace")?;
    let mut own = Netlink::open().context("open netlink")?;
    // Allows every user in the container to use `ping`.
    let _ = fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647");
    // A gateway is meant to route, and one with the privileges of a program cannot switch that on.
    if !plan.ends.iter().any(|end| end.gateway == Some(end.address)) {
        settings::switch_forwarding_off().context("switch forwarding off")?;
    }
    // A failure costs only live migrations.
    let _ = settings::switch_mptcp_off();
    let loopback = own.index("lo").context("find lo")?;
    own.switch_on(loopback).context("bring lo up")?;
    let mut connected = Vec::new();
    for (end, card) in layout::cables(&plan.ends) {
        let (index, bridge) =
            connect(&mut node, &mut own, &netns, &card, end).with_context(|| format!("bridge {}", end.bridge))?;
        let port = node.index(&end.host).context("find the node's end of the veth pair")?;
        let joined = if plan.is_paused { node.switch_on(port) } else { super::plug_into(&mut node, port, bridge) };
        joined.with_context(|| format!("bridge {}: connect to the bridge", end.bridge))?;
        connected.push((index, bridge, card, end));
    }
    // All bridges learn at the same time.
    let until = Instant::now() + FORWARDS_WITHIN;
    for (.., end) in connected.iter().filter(|_| !plan.is_paused) {
        forwards(&mut node, &changes, &end.host, until).with_context(|| format!("bridge {}", end.bridge))?;
    }
    for (index, bridge, card, first) in connected {
        for end in plan.ends.iter().filter(|end| end.host == first.host) {
            let prober = (!plan.is_paused).then(|| AddressProber::open(index, end.hardware, end.address)).transpose();
            let prober =
                prober.context("listen for neighbours")?.map(|it| it.asking_as(asker(end.hardware, bridge.hardware)));
            prober.iter().try_for_each(|prober| claim(prober, end, Duration::from_millis(plan.patience_ms)))?;
            own.add_address(index, end.address, end.prefix).with_context(|| format!("assign {}", end.address))?;
            prober.iter().try_for_each(AddressProber::announce).context("announce")?;
        }
        for route in &card.routes {
            let added =
                own.add_route(index, route).with_context(|| format!("add the route to {}/{}", route.to, route.prefix));
            match added {
                // A wrong route of a DHCP server is no reason not to start.
                Err(error) if route.prefix > 0 => guard::say!("quorate-agent: {error:#}"),
                added => added?,
            }
        }
    }
    if !is_there {
        keep(&netns, plan).with_context(|| format!("mount {}", plan.netns.display()))?;
    }
    // A failure to announce again is no reason not to start.
    if let Err(error) = announce::spawn(plan) {
        guard::say!("quorate-agent: announce again: {error}");
    }
    Ok(())
}

/// Whether a namespace is mounted there. Containers with a user namespace get theirs beforehand, because it must
/// belong to them.
fn is_namespace(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type == NAMESPACES)
}

/// Makes a cable that fits the bridge, from the node to this namespace.
fn connect(
    node: &mut Netlink,
    own: &mut Netlink,
    netns: &File,
    card: &Card,
    end: &End,
) -> anyhow::Result<(u32, Bridge)> {
    let (bridge, name) = (node.bridge(&end.bridge)?, card.name.as_str());
    let (near, hardware, mtu, group) = (end.host.as_str(), end.hardware, bridge.mtu, end.group);
    node.make_pair(&Pair { near, far: name, netns: netns.as_fd(), hardware, mtu, group })
        .context("create interfaces")?;
    // The link-local address follows from the MAC address. If an old copy of the container still has it, the
    // kernel's check for duplicates would disable the address for good. Without IPv6 there is no such file.
    let _ = fs::write(format!("/proc/sys/net/ipv6/conf/{name}/accept_dad"), "0");
    let set = if card.takes_router_routes { settings::take_only_routes(name) } else { settings::ignore_routers(name) };
    set.context("switch IPv6 autoconfiguration off")?;
    let port = node.index(near).context("find the node's end of the veth pair")?;
    node.note(port, &end.alias).context("set its alias")?;
    let index = own.index(name).context("find the container's end of the veth pair")?;
    // The node's end keeps its MTU, because a bridge takes the lowest of its ports.
    if let Some(lower) = card.mtu.filter(|lower| *lower < mtu) {
        own.set_mtu(index, lower).context("set its MTU")?;
    }
    own.switch_on(index).context("bring the container's interface up")?;
    Ok((index, bridge))
}

/// MAC address from which to ask who has the container's IP address. It must not be that of the container, which
/// another copy of the container has as well: the copy's answer would not arrive here, and packets for the copy
/// would.
/// It follows from the container and the node's bridge. So switches, some of which allow only a few addresses at a
/// port, see the same one at every start.
fn asker(container: [u8; 6], bridge: [u8; 6]) -> [u8; 6] {
    let hash = super::hash(&[container, bridge].concat()).to_be_bytes();
    // Locally administered, for a single machine.
    [hash[0] & 0xfc | 0x02, hash[1], hash[2], hash[3], hash[4], hash[5]]
}

/// Waits until the port `near` forwards frames.
fn forwards(node: &mut Netlink, changes: &Changes, near: &str, until: Instant) -> anyhow::Result<()> {
    while !node.forwards(near).context("read the state of the port")? {
        if Instant::now() >= until {
            bail!("it forwards nothing after {} s; check its spanning tree", FORWARDS_WITHIN.as_secs());
        }
        changes.wait(until).context("wait until it forwards")?;
    }
    Ok(())
}

/// Waits until no other machine answers for the address.
fn claim(prober: &AddressProber, end: &End, patience: Duration) -> anyhow::Result<()> {
    let began = Instant::now();
    while let Some(conflict) = heard(prober).context("probe")? {
        let is_copy = conflict == Conflict(end.hardware);
        if began.elapsed() < if is_copy { patience } else { patience.min(LEAVING) } {
            continue;
        }
        if is_copy {
            bail!("another copy of this container still answers for {}", end.address);
        }
        bail!("{} is in use: {conflict} answers for it; remove the address from that machine", end.address);
    }
    Ok(())
}

fn heard(prober: &AddressProber) -> io::Result<Option<Conflict>> {
    for _ in 0..PROBES {
        prober.probe()?;
        let until = Instant::now() + PROBE_EVERY;
        if let Some(conflict) = prober.listen(until)? {
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
            return Ok(Some(conflict));
        }
    }
    Ok(None)
}

fn keep(netns: &File, plan: &PlugPlan) -> io::Result<()> {
    if !plan.netns.exists() {
        fs::write(&plan.netns, [])?;
    }
    let from = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(netns));
    Ok(rustix::mount::mount(from, &plan.netns, "none", MountFlags::BIND, None)?)
}
