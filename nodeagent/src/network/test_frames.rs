//! Finds out whether a bridge passes the packets of containers, whatever kind of firewall the node has.
//! Each bridge gets two ports whose far ends only this process has, and a UDP packet goes from one to the other. It never
//! leaves the node. The kernel removes the ports when the agent ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::Name;
use cluster::agent::WatchedNetwork;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use rustix::thread::UnshareFlags;

use super::link_layer::{self, interface};
use super::netlink::{Link, Netlink, Pair};
use super::short_hash;

/// Begins like the aliases of containers' ports, so that these count as no uplinks.
pub(super) const ALIAS: &str = "quorate test frames";
/// The port of the discard service.
const PORT: u16 = 9;
/// The beginning of the MAC addresses of the far ends.
const PREFIX: [u8; 4] = [0x02, 0x51, 0x74, 0x65];
/// An interface with an MTU this low has no IPv6, so the far ends send nothing by themselves.
const FAR_MTU: u32 = 576;
/// The EtherType for local experiments.
const EXPERIMENTAL: u16 = 0x88b5;
const ALL_PROTOCOLS: u16 = 3;
/// Time for the frames of one bridge. One that comes later counts in the next round.
const WITHIN: Duration = Duration::from_millis(20);
/// The same for new ports, which have no frame of an earlier round under way.
const FIRST_WITHIN: Duration = Duration::from_millis(500);

pub struct TestFrames {
    run_dir: PathBuf,
    by_bridge: BTreeMap<String, Ports>,
    /// The bridges whose failure has been logged.
    failed: BTreeSet<String>,
}

/// The two ports of one bridge.
struct Ports {
    /// Names of the near ends, and indexes and MAC addresses of the far ones: of the sender, then of the receiver.
    names: [String; 2],
    indexes: [u32; 2],
    hardware: [[u8; 6]; 2],
    /// It is in the network namespace of the far ends, and keeps that alive.
    socket: OwnedFd,
    /// Speaks about the far ends.
    far: Netlink,
    has_sent: bool,
}

impl TestFrames {
    pub fn new(run_dir: &Path) -> TestFrames {
        TestFrames { run_dir: run_dir.to_owned(), by_bridge: BTreeMap::new(), failed: BTreeSet::new() }
    }

    /// Returns whether the frame of each network has arrived. A network is absent if none could be sent, as while a
    /// spanning tree learns.
    pub fn send(&mut self, networks: &[&WatchedNetwork]) -> BTreeMap<Name, bool> {
        let mut by_bridge: BTreeMap<&str, Vec<&WatchedNetwork>> = BTreeMap::new();
        for (bridge, network) in networks.iter().filter_map(|it| Some((it.bridge.as_deref()?, *it))) {
            by_bridge.entry(bridge).or_default().push(network);
        }
        self.by_bridge.retain(|bridge, _| by_bridge.contains_key(&**bridge));
        let mut results = BTreeMap::new();
        for (bridge, networks) in by_bridge {
            match self.send_through(bridge, &networks) {
                Ok(arrived) => {
                    self.failed.remove(bridge);
                    results.extend(arrived);
                }
                Err(error) if self.failed.insert(bridge.to_owned()) => {
                    tracing::warn!(bridge, %error, "cannot send a test frame");
                }
                Err(_) => {}
            }
        }
        results
    }

    fn send_through(&mut self, bridge: &str, networks: &[&WatchedNetwork]) -> io::Result<Vec<(Name, bool)>> {
        let mut netlink = Netlink::open()?;
        let (index, mut links) = (netlink.index(bridge)?, netlink.links()?);
        links.retain(|link| link.controller == index);
        let is_plugged = |name: &String| links.iter().any(|link| link.name == *name && link.is_up);
        let ports = match self.by_bridge.remove(bridge).filter(|ports| ports.names.iter().all(is_plugged)) {
            Some(ports) => ports,
            None => Ports::plug(&mut netlink, bridge, &self.run_dir)?,
        };
        let ports = self.by_bridge.entry(bridge.to_owned()).or_insert(ports);
        follow_mtu(&mut netlink, &links)?;
        for name in &ports.names {
            // A frame that a new port drops would be blamed on the firewall.
            if !(netlink.forwards(name)? && ports.far.is_running(name)?) {
                return Ok(Vec::new());
            }
        }
        ports.exchange(networks)
    }
}

/// A bridge takes the lowest MTU of its ports, so ours must follow when an administrator raises that of the uplink.
fn follow_mtu(netlink: &mut Netlink, ports: &[Link]) -> io::Result<()> {
    let (own, others): (Vec<&Link>, Vec<&Link>) = ports.iter().partition(|link| link.alias == ALIAS);
    let Some(mtu) = others.iter().map(|link| link.mtu).min() else { return Ok(()) };
    own.iter().filter(|link| link.mtu != mtu).try_for_each(|link| netlink.set_mtu(link.index, mtu))
}

impl Ports {
    fn plug(node: &mut Netlink, name: &str, run_dir: &Path) -> io::Result<Ports> {
        let (bridge, (netns, far, socket)) = (node.bridge(name)?, new_namespace()?);
        let names = [0, 1].map(|place| format!("f{}", short_hash(&format!("{name} {place} {}", run_dir.display()))));
        // The agents of a practice cluster share a bridge, which sends a frame to the port that last had its address.
        let ([a, b, c, d], [e, f, ..]) = (PREFIX, super::hash(names[0].as_bytes()).to_le_bytes());
        let hardware = [f & !1, f | 1].map(|last| [a, b, c, d, e, last]);
        let mut ports = Ports { names, indexes: [0; 2], hardware, socket, far, has_sent: false };
        for (place, hardware) in hardware.into_iter().enumerate() {
            let near = &ports.names[place];
            // The kernel may not have removed the port of the last agent yet.
            node.remove(near)?;
            node.make_pair(&Pair { near, far: near, netns: netns.as_fd(), hardware, mtu: bridge.mtu, group: 0 })?;
            let (port, far) = (node.index(near)?, ports.far.index(near)?);
            node.note(port, ALIAS)?;
            ports.far.set_mtu(far, FAR_MTU)?;
            ports.far.switch_on(far)?;
            super::plug_into(node, port, bridge)?;
            ports.indexes[place] = far;
        }
        let to_receiver = [(0x20, 0, 0, 0), (0x15, 0, 1, u32::from_be_bytes(PREFIX)), (6, 0, 0, FAR_MTU), (6, 0, 0, 0)];
        link_layer::attach_filter(&ports.socket, &to_receiver)?;
        rustix::net::bind(&ports.socket, &interface(ports.indexes[1], ALL_PROTOCOLS))?;
        Ok(ports)
    }

    fn exchange(&mut self, networks: &[&WatchedNetwork]) -> io::Result<Vec<(Name, bool)>> {
        let within = if self.has_sent { WITHIN } else { FIRST_WITHIN };
        self.has_sent = true;
        let send = |place: usize, frame: &[u8]| {
            rustix::net::sendto(&self.socket, frame, SendFlags::empty(), &interface(self.indexes[place], 0))
        };
        // The bridge learns where the receiver is from this frame, and drops it. Otherwise it would flood the next ones.
        let [sender, receiver] = self.hardware;
        send(1, &[&receiver[..], &receiver, &EXPERIMENTAL.to_be_bytes(), &[0; 46]].concat())?;
        let mut awaited = BTreeSet::new();
        for network in networks {
            let (addresses, mark) = (network.subnet.usable(), format!(" {ALIAS} {}", network.name));
            let packet = link_layer::udp_packet((addresses.first.0, PORT), (addresses.last.0, PORT), mark.as_bytes());
            send(0, &[&receiver[..], &sender, &packet].concat())?;
            awaited.insert((mark, &network.name));
        }
        let (until, mut frame) = (Instant::now() + within, [0; FAR_MTU as usize]);
        loop {
            while let Ok((length, _)) = rustix::net::recv(&self.socket, &mut frame[..], RecvFlags::empty()) {
                awaited.retain(|(mark, _)| !frame[..length].ends_with(mark.as_bytes()));
            }
            let left = until.saturating_duration_since(Instant::now());
            if awaited.is_empty() || left.is_zero() {
                let has_arrived = |network: &Name| awaited.iter().all(|(_, name)| *name != network);
                return Ok(networks.iter().map(|it| (it.name.clone(), has_arrived(&it.name))).collect());
            }
            let timeout = Timespec { tv_sec: 0, tv_nsec: left.subsec_nanos().into() };
            let _ = poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&timeout));
        }
    }
}

impl Drop for Ports {
    fn drop(&mut self) {
        // Otherwise the kernel removes them a moment later.
        if let Ok(mut netlink) = Netlink::open() {
            self.names.iter().for_each(|name| drop(netlink.remove(name)));
        }
    }
}

/// Returns a new network namespace, with a netlink socket and a packet socket in it.
fn new_namespace() -> io::Result<(File, Netlink, OwnedFd)> {
    let within = || {
        // SAFETY: only the network of this thread changes, which ends after this.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }?;
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, None)?;
        Ok((File::open("/proc/thread-self/ns/net")?, Netlink::open()?, socket))
    };
    let thread = std::thread::Builder::new().spawn(within)?;
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread that makes the namespace has failed")))
}
