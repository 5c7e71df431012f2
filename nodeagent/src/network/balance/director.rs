//! The director of one address: a network namespace with one interface on the bridge, whose rules pass each packet to a
//! member. The namespace is mounted in the run directory, so it outlives the agent. The node's end of the interface is
//! in the group of the incarnation, so the guard removes it when the lease ends.
//! The rules are loaded before the interface is connected. Otherwise the kernel would reset open connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cluster::agent::{WantedAddress, WantedService};
use cluster::{ContainerId, Incarnation, ServiceId};
use rustix::mount::UnmountFlags;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use super::{nft, rules};
use crate::network::address_prober::{AddressProber, Conflict};
use crate::network::netlink::{Netlink, Pair};
use crate::network::{ALIAS, plug_into, settings, short_hash};

/// Folder in the run directory with the namespace of each director.
const FOLDER: &str = "directors";
const NETNS: &str = "/proc/thread-self/ns/net";
/// Longest wait for the port to forward: a bridge with spanning tree listens and learns for 30 s.
const FORWARDS_WITHIN: Duration = Duration::from_secs(33);
/// Pauses between announcements, in milliseconds. The last one repeats: switches forget a MAC address sooner than
/// routers forget which one has the address.
const PAUSES_MS: [u64; 5] = [200, 800, 4_000, 10_000, 60_000];
/// Number of questions whether another machine has the address, and the time for the answers to each.
const PROBES: u32 = 3;
const PROBE_EVERY: Duration = Duration::from_millis(35);
/// Settings below /proc/sys/net that are switched off. The director takes no route from others.
const SWITCHED_OFF: [&str; 3] =
    ["ipv6/conf/eth0/accept_dad", "ipv6/conf/eth0/accept_ra", "ipv6/conf/eth0/router_solicitations"];

/// Must stay on the thread that made it, and that thread is of no other use afterwards.
pub struct Director {
    path: PathBuf,
    place: usize,
    group: u32,
    /// A socket in the node's namespace.
    node: Netlink,
    /// `None` while this thread is not in a namespace that is ready.
    prober: Option<AddressProber>,
    /// The script that was loaded last.
    loaded: String,
    counted: BTreeSet<ContainerId>,
    /// Number of announcements so far, and the time of the next one.
    announced: usize,
    announce_at: Instant,
}

/// Returns the path of the namespace for the address at `place`.
pub fn path(run_dir: &Path, service: ServiceId, place: usize) -> PathBuf {
    run_dir.join(FOLDER).join(format!("{service}-{place}"))
}

/// Returns the namespaces of all directors, whichever agent made them.
pub fn found(run_dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(run_dir.join(FOLDER)).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Removes a director that no thread drives.
pub fn sweep(path: &Path) -> Result<()> {
    remove(&mut Netlink::open().context("open netlink")?, path)
}

fn remove(node: &mut Netlink, path: &Path) -> Result<()> {
    node.remove(&end_name(path)).context("remove its interface")?;
    // Either may be missing.
    let _ = rustix::mount::unmount(path, UnmountFlags::DETACH);
    let _ = fs::remove_file(path);
    Ok(())
}

fn end_name(path: &Path) -> String {
    format!("q{}", short_hash(&path.display().to_string()))
}

fn enter(path: &Path) -> Result<()> {
    let netns = File::open(path).context("open its network namespace")?;
    move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network)).context("enter its network namespace")
}

/// Returns connections, packets and bytes that were passed to each member. Moves this thread into the namespace.
pub fn counted(path: &Path) -> Result<BTreeMap<ContainerId, [u64; 3]>> {
    enter(path)?;
    let said: serde_json::Value = serde_json::from_slice(&nft("list counters")?).context("read the answer of nft")?;
    let mut counted = BTreeMap::<_, [u64; 3]>::new();
    for counter in said["nftables"].as_array().into_iter().flatten().map(|item| &item["counter"]) {
        let name = counter["name"].as_str().and_then(|name| name.strip_prefix('c')?.split_once('_'));
        let Some((Ok(id), kind)) = name.map(|(id, kind)| (id.parse(), kind)) else { continue };
        let [packets, bytes] = ["packets", "bytes"].map(|field| counter[field].as_u64().unwrap_or_default());
        let sums = counted.entry(ContainerId(id)).or_default();
        *sums = if kind == "new" { [packets, sums[1], sums[2]] } else { [sums[0], packets, bytes] };
    }
    Ok(counted)
}

impl Director {
    /// Must be called in the node's network namespace.
    pub fn new(run_dir: &Path, incarnation: Incarnation, service: ServiceId, place: usize) -> Result<Director> {
        Ok(Director {
            path: path(run_dir, service, place),
            place,
            group: guard::network::group_of(run_dir, incarnation.0),
            node: Netlink::open().context("open netlink")?,
            prober: None,
            loaded: String::new(),
            counted: BTreeSet::new(),
            announced: 0,
            announce_at: Instant::now(),
        })
    }

    /// Makes the director what `service` says, repairs what is missing, and announces the address when that is due.
    pub fn follow(&mut self, service: &WantedService, is_muted: bool) -> Result<()> {
        let followed = self.try_follow(service, is_muted);
        // Half a director must not answer for the address.
        if followed.is_err() {
            let _ = self.remove();
        }
        followed
    }

    /// Returns when `follow` has the next announcement to make.
    pub fn announces_at(&self) -> Instant {
        self.announce_at
    }

    pub fn remove(&mut self) -> Result<()> {
        self.prober = None;
        remove(&mut self.node, &self.path)
    }

    fn try_follow(&mut self, service: &WantedService, is_muted: bool) -> Result<()> {
        let wanted = &service.addresses[self.place];
        let exists = self.node.index(&end_name(&self.path)).is_ok();
        if !exists || (self.prober.is_none() && self.adopt(wanted).is_err()) {
            self.make(service, is_muted)?;
        }
        self.load(service, is_muted, "")?;
        self.connect(wanted)?;
        if is_muted {
            (self.announced, self.announce_at) = (0, Instant::now());
        } else if let Some(prober) = self.prober.as_ref().filter(|_| self.announce_at <= Instant::now()) {
            // A lost announcement is made up for by the next one.
            let _ = prober.announce();
            let pause = PAUSES_MS[self.announced.min(PAUSES_MS.len() - 1)];
            (self.announced, self.announce_at) = (self.announced + 1, Instant::now() + Duration::from_millis(pause));
        }
        Ok(())
    }

    /// Takes over the director of an earlier agent.
    fn adopt(&mut self, wanted: &WantedAddress) -> Result<()> {
        self.counted = counted(&self.path)?.into_keys().collect();
        let index = Netlink::open()?.index("eth0")?;
        self.prober = Some(AddressProber::open(index, wanted.hardware.0, wanted.address.0)?);
        Ok(())
    }

    fn make(&mut self, service: &WantedService, is_muted: bool) -> Result<()> {
        let wanted = &service.addresses[self.place];
        self.remove()?;
        (self.loaded, self.counted) = Default::default();
        // SAFETY: only the network of this thread changes, and no open file depends on it.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.context("create a network namespace")?;
        let netns = File::open(NETNS).context("open the network namespace")?;
        let mut own = Netlink::open().context("open netlink")?;
        settings::switch_forwarding_off().context("switch forwarding off")?;
        let (near, mtu) = (end_name(&self.path), self.node.bridge(&wanted.bridge)?.mtu);
        let pair = Pair {
            near: &near,
            far: "eth0",
            netns: netns.as_fd(),
            hardware: wanted.hardware.0,
            mtu,
            group: self.group,
        };
        self.node.make_pair(&pair).context("create interfaces")?;
        let port = self.node.index(&near).context("find the node's end of the veth pair")?;
        self.node.note(port, &format!("{ALIAS} director of {}", wanted.address)).context("set its alias")?;
        // A kernel without IPv6 lacks some.
        SWITCHED_OFF.iter().for_each(|setting| drop(fs::write(format!("/proc/sys/net/{setting}"), "0")));
        let index = own.index("eth0").context("find its interface")?;
        own.switch_on(index).context("bring its interface up")?;
        let prober =
            AddressProber::open(index, wanted.hardware.0, wanted.address.0).context("listen for neighbours")?;
        if !wanted.claimed {
            self.connect(wanted)?;
            claim(&prober, wanted)?;
        }
        self.load(service, is_muted, &rules::director_base())?;
        own.add_address(index, wanted.address.0, wanted.prefix)
            .with_context(|| format!("assign {}", wanted.address))?;
        if let Some(gateway) = wanted.gateway {
            let routes = crate::network::layout::default_routes(
                cluster::Subnet::around(wanted.address, wanted.prefix),
                gateway.0,
            );
            routes
                .iter()
                .try_for_each(|route| own.add_route(index, route))
                .with_context(|| format!("route via {gateway}"))?;
        }
        fs::create_dir_all(self.path.parent().expect("it is in a folder"))
            .and_then(|()| fs::write(&self.path, []))
            .and_then(|()| Ok(rustix::mount::mount_bind(NETNS, &self.path)?))
            .with_context(|| format!("mount {}", self.path.display()))?;
        (self.prober, self.announced, self.announce_at) = (Some(prober), 0, Instant::now());
        Ok(())
    }

    /// Loads the rules, behind `first`, unless they are in force.
    fn load(&mut self, service: &WantedService, is_muted: bool, first: &str) -> Result<()> {
        let Some(routing) = service.directing.as_ref().filter(|_| !is_muted) else {
            if self.loaded != rules::muted() {
                nft(&format!("{first}{}", rules::muted()))?;
                self.loaded = rules::muted();
            }
            return Ok(());
        };
        let (script, counted) = rules::director(service, routing, self.place, &self.counted);
        if script != self.loaded {
            nft(&format!("{first}{script}"))?;
            self.loaded = rules::director(service, routing, self.place, &counted).0;
            self.counted = counted;
        }
        Ok(())
    }

    /// Makes the node's end a port of the bridge, unless it is one, and waits until it forwards.
    fn connect(&mut self, wanted: &WantedAddress) -> Result<()> {
        let (near, until) = (end_name(&self.path), Instant::now() + FORWARDS_WITHIN);
        if self.node.forwards(&near).context("read the state of its port")? {
            return Ok(());
        }
        let (bridge, port) = (
            self.node.bridge(&wanted.bridge)?,
            self.node.index(&near).context("find the node's end of the veth pair")?,
        );
        plug_into(&mut self.node, port, bridge).with_context(|| format!("connect to bridge {}", wanted.bridge))?;
        while !self.node.forwards(&near).context("read the state of its port")? {
            if Instant::now() >= until {
                bail!(
                    "bridge {} forwards nothing after {} s; check its spanning tree",
                    wanted.bridge,
                    FORWARDS_WITHIN.as_secs()
                );
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        (self.announced, self.announce_at) = (0, Instant::now());
        Ok(())
    }
}

/// Errs if another machine uses the address. An earlier director of it has the same MAC address and is no rival.
fn claim(prober: &AddressProber, wanted: &WantedAddress) -> Result<()> {
    for _ in 0..PROBES {
        prober.probe().context("probe")?;
        let until = Instant::now() + PROBE_EVERY;
        while let Some(conflict) = prober.listen(until).context("probe")? {
            if conflict != Conflict(wanted.hardware.0) {
                bail!("{} is in use: {conflict} answers for it; remove the address from that machine", wanted.address);
            }
        }
    }
    Ok(())
}
