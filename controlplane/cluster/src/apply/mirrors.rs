//! Changes which copies of a mirror exist and which are current.
//! Rule: a copy becomes the only current one only on its own request for the present version, or by an operator's word.

use std::collections::BTreeSet;
use std::sync::Arc;

use planted::planted;

use super::{Done, Outcome, Rejected, Step, invalid, valid, wrong_state};
use crate::event::Event;
use crate::model::container::ContainerSpec;
use crate::model::ids::{ContainerId, Incarnation, Name, NodeId, VolumeId};
use crate::model::mirror::{CopyState, DroppedCopy, MIRROR_PORTS, Mirror, MirrorAsk, MirrorCopy, MirrorFinding, Swap};
use crate::model::storage::{Storage, StorageKind};
use crate::names::Names as _;
use crate::state::State;
use crate::volumes::{self, MirrorCommand, MirrorEvent, MirrorNews, Reach};

/// Errs unless the copy, which is in `reported` state, may have what it asks for.
pub(crate) fn check_ask(
    state: &State,
    mirror: &Mirror,
    copy: &MirrorCopy,
    ask: MirrorAsk,
    reported: &CopyState,
) -> Result<(), &'static str> {
    let is_proven = *reported == CopyState::Ready || !mirror.is_open || planted!("unproven-copy-goes-on-alone");
    match ask {
        MirrorAsk::Renew if copy.is_current || mirror.is_open => Err("its copy may be in use"),
        MirrorAsk::Renew => Ok(()),
        _ if !copy.is_current && !planted!("stale-copy-is-promoted") => Err("its copy is stale"),
        MirrorAsk::Alone if volumes::holder(state, mirror).is_some_and(|it| it != copy.node) => {
            Err("another node holds it")
        }
        MirrorAsk::Seal if copy.is_sealed || !mirror.is_open => Err("the log proves it already"),
        MirrorAsk::Alone | MirrorAsk::Seal if !is_proven => Err("its copy has not been compared with the other"),
        MirrorAsk::Open | MirrorAsk::Rejoined if mirror.copies.len() < 2 => Err("there is no other copy"),
        MirrorAsk::Rejoined if !mirror.is_open || mirror.is_whole() => Err("no copy is catching up"),
        MirrorAsk::Alone | MirrorAsk::Seal | MirrorAsk::Open | MirrorAsk::Rejoined => Ok(()),
    }
}

pub fn check_mirror_finding(finding: &MirrorFinding) -> Result<(), Rejected> {
    if !finding.address.is_empty() && finding.address.parse::<core::net::IpAddr>().is_err() {
        return Err(invalid("address", "it is no IP address"));
    }
    match &finding.state {
        CopyState::Failed(fault) => valid::reason(fault),
        CopyState::Syncing(percent) if *percent > 100 => Err(invalid("state", "its progress is above 100 %")),
        _ => Ok(()),
    }
}

impl Step<'_> {
    pub(super) fn change_mirror(&mut self, volume: VolumeId, storage: &Name, command: &MirrorCommand) -> Outcome {
        let none = || wrong_state(format!("{} has no copies on storage {storage}", self.state.volume_name(volume)));
        let mut mirror = Mirror::clone(self.state.mirror(volume, storage).ok_or_else(none)?);
        match command {
            MirrorCommand::Report { node, incarnation, finding } => {
                self.take_finding(&mut mirror, *node, *incarnation, finding)?
            }
            MirrorCommand::Bring { version, comes, leaves, reason } => {
                valid::reason(reason)?;
                self.bring(&mut mirror, *version, *comes, *leaves, reason)?;
            }
            MirrorCommand::Grow { bytes } => mirror.bytes = mirror.bytes.max(*bytes),
            MirrorCommand::AcceptLoss { node } => self.accept_loss(&mut mirror, *node)?,
        }
        self.state.put_mirror(mirror);
        Ok(Done::Volume(volume))
    }

    fn take_finding(
        &mut self,
        mirror: &mut Mirror,
        node: NodeId,
        given: Incarnation,
        finding: &MirrorFinding,
    ) -> Result<(), Rejected> {
        check_mirror_finding(finding)?;
        let current = self.node(node)?.up().unwrap_or_default();
        if given != current {
            return Err(Rejected::StaleIncarnation { node, given, current });
        }
        if finding.version != mirror.version && !planted!("mirror-ignores-versions") {
            return Err(wrong_state("the mirror has changed since its node looked"));
        }
        mirror.dropped.retain(|copy| !finding.has_removed || copy.node != node);
        let Some(copy) = mirror.copies.iter_mut().find(|copy| copy.node == node) else { return Ok(()) };
        let before = std::mem::replace(&mut copy.state, finding.state.clone());
        (copy.reported, copy.address) = (given, Arc::clone(&finding.address));
        copy.is_blank &= matches!(copy.state, CopyState::Unknown | CopyState::Failed(_));
        let copy = copy.clone();
        if let (CopyState::Failed(fault), false) = (&copy.state, matches!(before, CopyState::Failed(_))) {
            self.tell_of_copy(mirror, MirrorNews::CopyFailed, node, &format!("has failed: {fault}"));
        }
        if copy.state == CopyState::Leaving && before != CopyState::Leaving {
            self.release_copy(mirror, node);
            return Ok(());
        }
        let own = mirror.copies.iter().position(|it| it.node == node).expect("it was found above");
        match finding.ask.filter(|ask| check_ask(self.state, mirror, &copy, *ask, &copy.state).is_ok()) {
            Some(MirrorAsk::Alone) => self.leave_alone(mirror, node),
            Some(MirrorAsk::Seal) => mirror.copies[own].is_sealed = true,
            Some(MirrorAsk::Open) => {
                (mirror.is_open, mirror.version) = (true, mirror.version + 1);
                mirror.copies[own].is_sealed = false;
            }
            Some(MirrorAsk::Rejoined) => {
                mirror.copies.iter_mut().for_each(|copy| copy.is_current = true);
                let peer = mirror.peer_of(node).map_or(node, |peer| peer.node);
                self.tell_of_copy(mirror, MirrorNews::Whole, peer, "is up to date, so there are two");
            }
            Some(MirrorAsk::Renew) => {
                self.tell_of_copy(mirror, MirrorNews::CopyAdded, node, "is being made anew: its files are lost");
                self.add_copy(mirror, node, Some(node));
            }
            None => {}
        }
        Ok(())
    }

    /// Makes the copy of a node that leaves stale while it is still connected, so that the holder can disconnect without
    /// freezing its writes. The new version makes a `Rejoined` void that is under way.
    fn release_copy(&mut self, mirror: &mut Mirror, node: NodeId) {
        let is_good = |it: &NodeId| *it != node && volumes::reach(self.state, mirror, *it) == Reach::Here;
        // A holder that is sealed has left too, and can no longer close the pair.
        let writes = |it: &NodeId| mirror.copy_on(*it).is_some_and(|copy| !copy.is_sealed);
        if let Some(holder) = volumes::holder(self.state, mirror).filter(is_good).filter(writes) {
            self.make_only_current(mirror, holder);
        }
        mirror.version += 1;
    }

    fn make_only_current(&mut self, mirror: &mut Mirror, node: NodeId) {
        if mirror.peer_of(node).is_some_and(|peer| peer.is_current) {
            mirror.behind_since = self.state.clock();
            self.tell_of_copy(mirror, MirrorNews::Degraded, node, "is the only current one now");
        }
        mirror.copies.iter_mut().for_each(|copy| (copy.is_current, copy.is_sealed) = (copy.node == node, false));
    }

    /// Makes the copy on `node` the only current one, and closes the pair.
    fn leave_alone(&mut self, mirror: &mut Mirror, node: NodeId) {
        self.make_only_current(mirror, node);
        mirror.version += 1;
        (mirror.is_open, mirror.term) = (false, mirror.version);
        if let Some(Swap { leaves, comes }) = mirror.swap.take().filter(|swap| swap.leaves != node) {
            self.add_copy(mirror, comes, Some(leaves));
        }
    }

    fn bring(
        &mut self,
        mirror: &mut Mirror,
        version: u64,
        comes: NodeId,
        leaves: Option<NodeId>,
        reason: &str,
    ) -> Result<(), Rejected> {
        self.node(comes)?;
        let stays: Vec<_> = mirror.copies.iter().filter(|copy| Some(copy.node) != leaves).collect();
        let is_held = leaves.is_some() && volumes::holder(self.state, mirror) == leaves;
        let is_source = |copy: &MirrorCopy| volumes::reach(self.state, mirror, copy.node) == Reach::Here;
        if version != mirror.version || mirror.copy_on(comes).is_some() || is_held {
            return Err(wrong_state("the mirror has changed since this was planned"));
        } else if !matches!(stays[..], [only] if is_source(only)) {
            return Err(wrong_state("the copy that stays is not known to be up to date"));
        }
        let instead = leaves.map(|it| format!(" in place of that on {}", self.state.node_name(it))).unwrap_or_default();
        self.tell_of_copy(mirror, MirrorNews::CopyAdded, comes, &format!("is being made{instead}: {reason}"));
        match leaves.filter(|leaves| mirror.copy_on(*leaves).is_some() && mirror.is_open) {
            Some(leaves) => mirror.swap = Some(Swap { leaves, comes }),
            None => self.add_copy(mirror, comes, leaves),
        }
        Ok(())
    }

    /// The pair must be closed.
    fn add_copy(&mut self, mirror: &mut Mirror, comes: NodeId, leaves: Option<NodeId>) {
        let left = mirror.copies.extract_if(.., |copy| Some(copy.node) == leaves);
        mirror.dropped.extend(left.map(|copy| DroppedCopy { node: copy.node, born: copy.born }));
        // A node removes its earlier files when it makes new ones.
        mirror.dropped.retain(|copy| copy.node != comes && self.state.node(copy.node).is_some());
        mirror.version += 1;
        let (born, is_blank) = (mirror.version, std::mem::take(&mut mirror.is_new));
        mirror.copies.push(MirrorCopy { node: comes, born, is_blank, ..MirrorCopy::default() });
        (mirror.swap, mirror.behind_since) = (None, self.state.clock());
    }

    fn accept_loss(&mut self, mirror: &mut Mirror, node: NodeId) -> Result<(), Rejected> {
        let (name, called) = (self.state.volume_name(mirror.volume), self.node(node)?.name);
        let copy = mirror.copy_on(node).ok_or_else(|| invalid("node", format!("{called} has no copy of {name}")))?;
        let is_good = |copy: &&MirrorCopy| volumes::reach(self.state, mirror, copy.node) == Reach::Here;
        if let Some(good) = mirror.copies.iter().find(is_good) {
            let node = self.state.node_name(good.node);
            return Err(wrong_state(format!("{name} has an up-to-date copy on {node}, so nothing needs to be lost")));
        } else if let Some(holder) = volumes::holder(self.state, mirror).filter(|holder| *holder != node) {
            let node = self.state.node_name(holder);
            return Err(wrong_state(format!("{node} may still write to {name}; confirm that it is down first")));
        } else if !matches!(volumes::state_of(self.state, copy), CopyState::Unproven | CopyState::Ready) {
            let text = volumes::copy_text(self.state, mirror, copy);
            return Err(wrong_state(format!("the copy of {name} on {called} is not complete: {text}")));
        }
        let text = "is the only current one by an operator's word; writes that it lacks are lost";
        self.tell_of_copy(mirror, MirrorNews::LossAccepted, node, text);
        mirror.copies.iter_mut().for_each(|copy| copy.is_current = copy.node == node);
        (mirror.swap, mirror.behind_since) = (None, self.state.clock());
        self.leave_alone(mirror, node);
        Ok(())
    }

    /// Gives each mirrored volume of a container that has no copies yet its first one, on `node`.
    pub(super) fn begin_mirrors(&mut self, id: ContainerId, spec: &ContainerSpec, node: NodeId) {
        let volumes: Vec<_> = volumes::volumes_of(self.state, id, spec).map(|(id, it)| (id, Arc::clone(it))).collect();
        volumes.iter().for_each(|(volume, storage)| self.begin_mirror(*volume, storage, node));
    }

    pub(super) fn begin_mirror(&mut self, volume: VolumeId, storage: &Storage, node: NodeId) {
        let StorageKind::Mirror { first_port, .. } = storage.kind else { return };
        let Some(owner) = self.state.owner_of(volume).filter(|_| self.state.mirror(volume, &storage.name).is_none())
        else {
            return;
        };
        let taken: BTreeSet<u32> = self.state.mirrors().map(|mirror| mirror.port).collect();
        // No version of an earlier mirror of this volume is as high.
        let version = self.index.0;
        self.state.put_mirror(Mirror {
            volume,
            storage: storage.name.clone(),
            port: (first_port..).find(|port| !taken.contains(port)).unwrap_or(first_port),
            bytes: volumes::bytes(self.state, owner, storage),
            version,
            term: version,
            is_open: false,
            copies: vec![MirrorCopy { node, born: version, is_current: true, is_blank: true, ..MirrorCopy::default() }],
            is_new: true,
            swap: None,
            dropped: Vec::new(),
            behind_since: self.state.clock(),
        });
    }

    /// Errs if `storage` is a mirror, and the ports of mirrors are used up.
    pub(super) fn has_port_left(&self, storage: &Name) -> Result<(), Rejected> {
        let is_mirror = |name: &Name| self.state.storage(name).is_some_and(|it| it.kind.is_mirror());
        let containers =
            || self.state.storages().filter(|it| it.kind.is_mirror()).map(|it| self.state.storage_uses(&it.name));
        let disks = || self.state.disks().filter(|disk| disk.storage().is_some_and(is_mirror)).count() as u64;
        if is_mirror(storage) && containers().sum::<u64>() + disks() >= u64::from(MIRROR_PORTS) {
            return Err(invalid(
                "storage",
                format!("a cluster can have {MIRROR_PORTS} mirrored volumes, and has that many"),
            ));
        }
        Ok(())
    }

    /// Errs if `node` has the only current copy of a mirror.
    pub(super) fn has_no_only_copy(&self, node: NodeId) -> Result<(), Rejected> {
        let Some(mirror) = self.state.mirrors().find(|it| it.current().all(|copy| copy.node == node)) else {
            return Ok(());
        };
        let (name, node) = (self.state.volume_name(mirror.volume), self.state.node_name(node));
        Err(wrong_state(format!(
            "{node} has the only current copy of {name}; bring the node back, delete {name}, or see `quoratectl storage promote`"
        )))
    }

    fn tell_of_copy(&mut self, mirror: &Mirror, what: MirrorNews, node: NodeId, text: &str) {
        let (name, called) = (self.state.volume_name(mirror.volume), self.state.node_name(node));
        let container = self.state.container(ContainerId(mirror.volume.0)).map(|container| container.id);
        let text = format!("the copy of {name} on {called} {text}").into();
        self.events.push(Event::Mirror(MirrorEvent { what, text, container, node }));
    }
}
