//! Simulates one resource of DRBD 8.4 on every node, with protocol C and `fencing resource-and-stonith`. The content of a
//! disk is the set of writes that it has. Sources: `drbd_adm_attach` in drbd_nl.c, `drbd_sync_handshake` in
//! drbd_receiver.c, and `sanitize_state` and `after_state_ch` in drbd_state.c.

use std::collections::BTreeSet;

use cluster::agent::MirrorOrder;
use decide::mirror::{Action, Content, Device, Disk, Link};

pub type Writes = BTreeSet<u64>;

pub const MISSING: &str = "its files are missing";

#[derive(Default)]
pub struct Drbd {
    pub nodes: Vec<Side>,
    /// The two nodes that are connected.
    link: Option<[usize; 2]>,
    stall: Option<Stall>,
    pub acknowledged: Writes,
    written: u64,
}

/// A sync that does not end while its connection lasts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stall {
    HalfWay,
    /// Only the target has seen the end.
    AtEnd {
        source: usize,
    },
}

#[derive(Default)]
pub struct Side {
    pub files: Option<Files>,
    pub disk: cluster::MirrorDisk,
    kernel: Option<Kernel>,
    pub has_disk_failed: bool,
    /// It reaches no other node.
    pub is_cut: bool,
}

#[derive(Clone)]
pub struct Files {
    born: u64,
    pub writes: Writes,
    is_consistent: bool,
    /// It has a generation that its peer lacks.
    is_ahead: bool,
    /// It was a primary and did not end cleanly, so its disk may have writes that the peer's lacks.
    has_crashed: bool,
    /// Its metadata still says that, although it has been synced since: DRBD writes the change only with the next one. So
    /// a secondary can become the source of the sync after both nodes have lost their power (rule 40 of
    /// `drbd_uuid_compare`).
    has_old_mark: bool,
    /// It counts as up to date as soon as it is attached.
    is_peer_outdated: bool,
    is_outdated: bool,
}

#[derive(Default)]
struct Kernel {
    disk: Disk,
    is_primary: bool,
    is_frozen: bool,
    /// A write that waits for the end of the freeze.
    waiting: Option<u64>,
    listens: Option<Listener>,
    discards: bool,
    is_sync_paused: bool,
    writes_through: bool,
}

struct Listener {
    secret: u128,
    own_address: String,
    peer_address: String,
}

pub fn address_of(node: usize) -> String {
    format!("10.0.0.{}", node + 1)
}

/// Returns the address at which the copy of `node` listens under `order`.
fn own_address(node: usize, order: &MirrorOrder) -> String {
    match order.tunnel {
        Some(_) => cluster::tunnel_address(super::log::CLUSTER, super::log::id_of(node)).to_string(),
        None => address_of(node),
    }
}

impl Drbd {
    fn peer_of(&self, node: usize) -> Option<usize> {
        self.link.filter(|both| both.contains(&node)).map(|both| both[0] + both[1] - node)
    }

    fn disk(&self, node: usize) -> Disk {
        self.nodes[node].kernel.as_ref().map_or(Disk::Missing, |kernel| kernel.disk)
    }

    fn kernel(&mut self, node: usize) -> &mut Kernel {
        self.nodes[node].kernel.as_mut().expect("the resource is up")
    }

    fn files(&mut self, node: usize) -> &mut Files {
        self.nodes[node].files.as_mut().expect("they were attached")
    }

    /// Returns the source and the target of a sync.
    fn sync(&self) -> Option<(usize, usize)> {
        let [one, other] = self.link?;
        let runs =
            |(from, to): &(usize, usize)| (self.disk(*from), self.disk(*to)) == (Disk::UpToDate, Disk::Inconsistent);
        [(one, other), (other, one)].into_iter().find(runs)
    }

    fn has_missed_end(&self, node: usize) -> bool {
        self.stall == Some(Stall::AtEnd { source: node })
    }

    pub fn device(&self, node: usize) -> Option<Device> {
        let (kernel, peer) = (self.nodes[node].kernel.as_ref()?, self.peer_of(node));
        let peer_disk = match peer.map_or(Disk::Unknown, |peer| self.disk(peer)) {
            Disk::UpToDate if self.has_missed_end(node) => Disk::Inconsistent,
            disk => disk,
        };
        let link = match peer {
            Some(_) if self.sync().is_some() || (kernel.disk, peer_disk) == (Disk::UpToDate, Disk::Inconsistent) => {
                Link::Syncing
            }
            Some(_) => Link::Connected,
            None if kernel.listens.is_some() => Link::Listening,
            None => Link::StandAlone,
        };
        Some(Device {
            link,
            is_primary: kernel.is_primary,
            is_peer_primary: peer.and_then(|peer| self.nodes[peer].kernel.as_ref()).is_some_and(|it| it.is_primary),
            is_frozen: kernel.is_frozen,
            disk: kernel.disk,
            peer_disk,
            is_sync_paused: kernel.is_sync_paused,
            bytes: u64::MAX,
            ..Device::default()
        })
    }

    /// Whether two copies are connected outside the tunnel.
    pub fn is_connected_in_plain_text(&self) -> bool {
        let listener =
            self.link.and_then(|[node, _]| Some((node, self.nodes[node].kernel.as_ref()?.listens.as_ref()?)));
        listener.is_some_and(|(node, listener)| listener.own_address == address_of(node))
    }

    /// Returns what a primary on `node` reads.
    pub fn content(&self, node: usize) -> Option<&Writes> {
        let source = [Some(node), self.peer_of(node)].into_iter().flatten().find(|it| self.disk(*it) == Disk::UpToDate);
        Some(&self.nodes[source?].files.as_ref()?.writes)
    }

    pub fn write(&mut self, node: usize) {
        let Some(kernel) = self.nodes[node].kernel.as_mut().filter(|it| it.is_primary && it.waiting.is_none()) else {
            return;
        };
        self.written += 1;
        let write = self.written;
        if !kernel.is_frozen {
            return self.complete(node, write);
        }
        // It was under way when the link broke.
        kernel.waiting = Some(write);
        if kernel.disk == Disk::UpToDate {
            self.files(node).writes.insert(write);
        }
    }

    /// A write counts as done if any disk that is up to date has taken it.
    fn complete(&mut self, node: usize, write: u64) {
        let all = [Some(node), self.peer_of(node)].into_iter().flatten();
        let takers: Vec<usize> = all.filter(|it| self.disk(*it) != Disk::Missing).collect();
        if self.content(node).is_some() {
            self.acknowledged.insert(write);
            for taker in &takers {
                assert!(*taker == node || self.kernel(*taker).writes_through, "a power cut would lose this unnoticed");
                self.files(*taker).writes.insert(write);
                self.files(*taker).is_ahead |= takers.len() == 1;
            }
        }
    }

    fn thaw(&mut self, node: usize) {
        self.kernel(node).is_frozen = false;
        if let Some(write) = self.kernel(node).waiting.take() {
            self.complete(node, write);
        }
    }

    pub fn break_link(&mut self, node: usize) {
        if let Some(peer) = self.peer_of(node) {
            self.files(node).has_old_mark = false;
            self.files(peer).has_old_mark = false;
        }
        self.end_connection(node);
    }

    fn end_connection(&mut self, node: usize) {
        let Some(peer) = self.peer_of(node) else { return };
        let had_both = [node, peer].map(|it| self.disk(it)) == [Disk::UpToDate; 2];
        self.link = None;
        for side in [node, peer] {
            let had_both = had_both && !self.has_missed_end(side);
            let kernel = self.kernel(side);
            // The primary that was a sync's source does not freeze: it knows that its peer is inconsistent.
            kernel.is_frozen = kernel.is_primary && (had_both || kernel.disk != Disk::UpToDate);
        }
    }

    pub fn power_off(&mut self, node: usize) {
        // The peer may lose its power before it notices.
        self.end_connection(node);
        (self.nodes[node].kernel, self.nodes[node].has_disk_failed) = (None, false);
    }

    pub fn fail_disk(&mut self, node: usize) {
        self.nodes[node].has_disk_failed = true;
        self.nodes[node].kernel.iter_mut().for_each(|kernel| kernel.disk = Disk::Missing);
    }

    pub fn stall_sync(&mut self, is_at_end: bool) {
        let Some((source, _)) = self.sync() else { return };
        if is_at_end {
            self.end_sync();
        }
        self.stall = Some(if self.sync().is_some() { Stall::HalfWay } else { Stall::AtEnd { source } });
    }

    pub fn end_sync(&mut self) {
        let Some((source, target)) = self.sync().filter(|_| self.stall.is_none()) else { return };
        if self.kernel(source).is_sync_paused || self.kernel(target).is_sync_paused {
            return;
        }
        self.files(target).writes = self.files(source).writes.clone();
        for side in [source, target] {
            self.kernel(side).disk = Disk::UpToDate;
            let files = self.files(side);
            (files.is_consistent, files.is_ahead, files.is_peer_outdated) = (true, false, false);
        }
    }

    /// Connects two nodes, if they listen for each other and agree.
    pub fn meet(&mut self, both: [usize; 2]) {
        let listens = |(own, peer): (usize, usize)| {
            let [listener, other] = [own, peer].map(|node| self.nodes[node].kernel.as_ref()?.listens.as_ref());
            (listener?.peer_address == other?.own_address && !self.nodes[own].is_cut).then_some(listener?.secret)
        };
        let secrets = [(both[0], both[1]), (both[1], both[0])].map(listens);
        if self.link.is_some() || secrets.contains(&None) {
            return;
        }
        let Some(target) = self.handshake(both).filter(|_| secrets[0] == secrets[1]) else {
            return both.into_iter().for_each(|side| self.kernel(side).listens = None);
        };
        (self.link, self.stall) = (Some(both), None);
        let is_compared = both.iter().all(|side| self.disk(*side) != Disk::Missing);
        for side in both {
            let is_primary = self.kernel(side).is_primary;
            if target == Some(side) {
                self.kernel(side).disk = Disk::Inconsistent;
                (self.files(side).is_consistent, self.files(side).is_ahead) = (false, false);
            } else if self.disk(side) == Disk::Consistent || self.disk(side) == Disk::Outdated && is_compared {
                self.kernel(side).disk = Disk::UpToDate;
            }
            if is_compared {
                let files = self.files(side);
                files.is_outdated = false;
                files.has_old_mark = files.has_crashed && !is_primary;
                (files.has_crashed, files.is_peer_outdated) = (is_primary, target.is_some_and(|it| it != side));
            }
            self.kernel(side).discards = false;
        }
        both.into_iter().for_each(|side| self.thaw(side));
    }

    /// Returns the target of the sync, if one is needed; `None` if the connection is dropped.
    fn handshake(&self, both: [usize; 2]) -> Option<Option<usize>> {
        let sides = both.map(|it| self.nodes[it].kernel.as_ref().zip(self.nodes[it].files.as_ref()));
        let sides = [sides[0]?, sides[1]?];
        let only = |holds: &dyn Fn(&Kernel, &Files) -> bool| match sides.map(|(kernel, files)| holds(kernel, files)) {
            [true, false] => Some(0),
            [false, true] => Some(1),
            _ => None,
        };
        let all = |holds: &dyn Fn(&Kernel, &Files) -> bool| sides.iter().all(|(kernel, files)| holds(kernel, files));
        if all(&|kernel, _| kernel.is_primary) || all(&|kernel, _| kernel.disk == Disk::Inconsistent) {
            return None;
        } else if !all(&|kernel, _| kernel.disk != Disk::Missing) {
            // A primary without a disk takes only a peer with the generation that it has exposed.
            let is_blind = !all(&|kernel, _| !kernel.is_primary || kernel.disk != Disk::Missing);
            return (!is_blind || all(&|_, files| !files.is_ahead)).then_some(None);
        }
        let target = match only(&|kernel, _| kernel.disk == Disk::Inconsistent) {
            Some(target) => Some(target),
            None if all(&|_, files| files.is_ahead) => Some(only(&|kernel, _| kernel.discards)?),
            None => only(&|_, files| !files.is_ahead).or_else(|| {
                let has_crashed = |kernel: &Kernel, files: &Files| files.has_crashed && !kernel.is_primary;
                only(&|kernel, files| !has_crashed(kernel, files)).or(all(&has_crashed).then_some(0))
            }),
        };
        target.is_none_or(|it| !sides[it].0.is_primary).then_some(target.map(|it| both[it]))
    }

    pub fn carry_out(&mut self, node: usize, action: Action, order: &MirrorOrder) -> Result<(), &'static str> {
        let peer = order.peer_address().map(|address| address.to_string()).unwrap_or_default();
        match action {
            Action::Up { creates } => return self.attach(node, creates, order),
            Action::RemoveDropped => self.nodes[node].files = None,
            Action::Enlarge | Action::Resize { .. } | Action::Flush | Action::Tune => {}
            Action::WriteThrough => self.kernel(node).writes_through = true,
            Action::PauseSync(is_on) => self.kernel(node).is_sync_paused = is_on,
            Action::ProbePeer => {
                let answers = |side: &Side| {
                    let listener = side.kernel.as_ref().and_then(|kernel| kernel.listens.as_ref());
                    !side.is_cut && listener.is_some_and(|listener| listener.own_address == peer)
                };
                return if !self.nodes[node].is_cut && self.nodes.iter().any(answers) {
                    Ok(())
                } else {
                    Err("no answer")
                };
            }
            Action::Down => {
                self.break_link(node);
                self.nodes[node].kernel = None;
            }
            Action::Connect { discards } => {
                let listener =
                    Listener { secret: order.secret, own_address: own_address(node, order), peer_address: peer };
                (self.kernel(node).listens, self.kernel(node).discards) = (Some(listener), discards)
            }
            Action::Disconnect | Action::AbortStalledSync => {
                self.break_link(node);
                self.kernel(node).listens = None;
            }
            Action::OutdatePeer => {
                let peer =
                    self.peer_of(node).filter(|peer| [node, *peer].map(|it| self.disk(it)) == [Disk::UpToDate; 2]);
                let peer = peer.ok_or("its peer does not agree")?;
                (self.link, self.kernel(node).listens, self.kernel(peer).disk) = (None, None, Disk::Outdated);
                (self.files(peer).is_outdated, self.files(node).is_peer_outdated) = (true, true);
                self.files(node).is_ahead = true;
            }
            Action::Promote { is_alone } => return self.promote(node, is_alone),
            Action::Demote if self.kernel(node).is_frozen => return Err("its writes are frozen"),
            Action::Demote => {
                self.kernel(node).is_primary = false;
                self.files(node).has_crashed &=
                    self.nodes[node].kernel.as_ref().is_some_and(|it| it.disk == Disk::Missing);
            }
            Action::Resume => {
                self.files(node).is_ahead |= self.disk(node) == Disk::UpToDate && self.peer_of(node).is_none();
                self.thaw(node);
            }
            Action::FailWrites => {
                (self.kernel(node).disk, self.kernel(node).waiting) = (Disk::Missing, None);
                self.thaw(node);
            }
        }
        Ok(())
    }

    fn attach(&mut self, node: usize, creates: Option<Content>, order: &MirrorOrder) -> Result<(), &'static str> {
        let (side, born) = (&mut self.nodes[node], order.own.as_ref().map_or(0, |own| own.born));
        if side.has_disk_failed {
            return Err("its disk has failed");
        } else if !side.disk.may_attach(order.own.as_ref().map(|own| own.disk).unwrap_or_default()) {
            return Err(MISSING);
        } else if side.files.as_ref().is_none_or(|files| files.born != born) {
            if order.is_peers_disk(&side.disk) {
                return Err("its disk has the other copy");
            }
            let is_consistent = creates.ok_or(MISSING)? == Content::Zeros;
            let (writes, is_ahead, has_crashed, is_peer_outdated) = Default::default();
            side.files = Some(Files {
                born,
                writes,
                is_consistent,
                is_ahead,
                has_crashed,
                has_old_mark: false,
                is_peer_outdated,
                is_outdated: false,
            });
        }
        let files = self.files(node);
        files.has_crashed |= files.has_old_mark;
        let disk = match files {
            Files { is_consistent: false, .. } => Disk::Inconsistent,
            Files { is_outdated: true, .. } => Disk::Outdated,
            Files { is_peer_outdated: true, .. } => Disk::UpToDate,
            _ => Disk::Consistent,
        };
        self.nodes[node].kernel = Some(Kernel { disk, ..Kernel::default() });
        Ok(())
    }

    fn promote(&mut self, node: usize, is_forced: bool) -> Result<(), &'static str> {
        let device = self.device(node).ok_or("it is down")?;
        let is_connected = self.peer_of(node).is_some();
        if device.is_peer_primary || device.disk == Disk::Missing || !is_forced && !is_connected {
            return Err("it cannot become primary");
        }
        self.kernel(node).is_primary = true;
        self.files(node).has_crashed = true;
        if !is_connected {
            self.kernel(node).disk = Disk::UpToDate;
            let files = self.files(node);
            (files.is_consistent, files.is_ahead, files.is_peer_outdated) = (true, true, true);
            files.is_outdated = false;
        }
        Ok(())
    }
}
