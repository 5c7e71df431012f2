//! Stores the reports of nodes about themselves and their surroundings. Makes events only of what an operator must
//! know: something that containers need is lost on a node, or is back.

use std::sync::Arc;

use super::{Done, Outcome, Rejected, Step, valid};
use crate::event::{Event, RepairNews};
use crate::model::ids::{Incarnation, Name, NodeId};
use crate::model::member::addresses;
use crate::model::node::Node;
use crate::model::report::{KeptReport, NodeReport, StorageFinding};
use crate::model::storage::Storage;

impl Step<'_> {
    /// Only the current incarnation is believed. The node knows better by now than an earlier one.
    pub(super) fn report_node(&mut self, id: NodeId, incarnation: Incarnation, report: &Arc<NodeReport>) -> Outcome {
        let node = self.node(id)?;
        if node.up() != Some(incarnation) {
            let current = node.health.incarnation();
            return Err(Rejected::StaleIncarnation { node: id, given: incarnation, current });
        }
        valid::report(report)?;
        let before = self.state.node_report(id).map(|kept| Arc::clone(&kept.report)).unwrap_or_default();
        self.note_storages(&node, &before, report);
        self.note_networks(&node, &before, report);
        self.note_paths(&node, &before, report);
        self.note_repairs(&node, &before, report);
        self.note_stalls(&node, &before, report);
        self.note_lost_states(id, &before, report);
        self.mark_storages(&node, report);
        let is_same_incarnation = self.state.node_report(id).is_some_and(|kept| kept.incarnation == incarnation);
        let kept = KeptReport { incarnation, since: self.index, report: Arc::clone(report) };
        self.state.put_node_report(id, kept);
        self.follow_disks(id, is_same_incarnation.then_some(&before), report);
        let is_new_result = |(name, now): (&Name, &StorageFinding)| {
            before.storages.get(name).is_none_or(|it| it.late_writes != now.late_writes)
        };
        if report.storages.iter().any(is_new_result) {
            self.release_unexposed();
        }
        Ok(Done::Node(id))
    }

    fn note_repairs(&mut self, node: &Node, before: &NodeReport, now: &NodeReport) {
        for (id, start) in now.starts.iter().filter(|(_, start)| !start.repaired.is_empty()) {
            let is_known =
                before.starts.get(id).is_some_and(|it| (it.epoch, &it.repaired) == (start.epoch, &start.repaired));
            if let Some(container) = self.state.container(*id).filter(|_| !is_known) {
                let (name, what) = (container.spec.name.clone(), Arc::clone(&start.repaired));
                self.events.push(Event::FileSystemRepaired { container: *id, name, node: node.id, what });
            }
        }
    }

    fn note_stalls(&mut self, node: &Node, before: &NodeReport, now: &NodeReport) {
        let changes = [
            (now, before, RepairNews::VolumeStalled, format!("has stalled for {}", NodeReport::STALL)),
            (before, now, RepairNews::VolumeBack, "no longer stalls".to_owned()),
        ];
        for (with, without, news, what) in changes {
            for (id, _) in with.stalls.iter().filter(|(id, epoch)| without.stalls.get(id) != Some(epoch)) {
                let Some(container) = self.state.container(*id) else { continue };
                let text = format!("a volume of {} on {} {what}", container.spec.name, node.name);
                self.tell_of_repair(news, Some(*id), &text);
            }
        }
    }

    /// Stores the mark of a shared storage that the first node found there.
    fn mark_storages(&mut self, node: &Node, report: &NodeReport) {
        for (name, finding) in report.storages.iter().filter(|(_, found)| found.is_usable() && !found.mark.is_empty()) {
            let Some(storage) =
                self.state.storage(name).filter(|it| it.mark.is_empty() && !it.kind.is_local() && !it.kind.is_mirror())
            else {
                continue;
            };
            let marked = Storage { mark: Arc::clone(&finding.mark), ..Storage::clone(storage) };
            self.state.put_storage(marked);
            let (node, name, storage) = (node.id, node.name.clone(), name.clone());
            self.events.push(Event::StorageMarked { node, name, storage });
        }
    }

    /// An address that was never reported before and works makes no event, nor does one that its member no longer has.
    fn note_paths(&mut self, node: &Node, before: &NodeReport, now: &NodeReport) {
        for (address, path) in now.paths.iter() {
            let worked = before.paths.get(address).is_none_or(|path| path.works);
            let member =
                self.state.member(path.member).filter(|it| addresses(&it.peer_address).any(|own| own == &**address));
            let Some(member) = member.filter(|_| worked != path.works).map(|member| member.name.clone()) else {
                continue;
            };
            let (node, name, address) = (node.id, node.name.clone(), Arc::clone(address));
            self.events.push(match path.works {
                true => Event::PathBack { node, name, member, address },
                false => Event::PathLost { node, name, member, address },
            });
        }
    }

    fn note_storages(&mut self, node: &Node, before: &NodeReport, now: &NodeReport) {
        for (storage, finding) in now.storages.iter() {
            let found = turned(before.storages.get(storage).map(|finding| &finding.fault), &finding.fault);
            let (node, name, storage) = (node.id, node.name.clone(), storage.clone());
            self.events.extend(found.map(|found| match found {
                Turn::Lost(fault) => Event::StorageLost { node, name, storage, fault },
                Turn::Back => Event::StorageBack { node, name, storage },
            }));
        }
    }

    fn note_networks(&mut self, node: &Node, before: &NodeReport, now: &NodeReport) {
        for (network, fault) in now.networks.iter() {
            // Repeated when containers begin to be moved because of it, so that the planner runs.
            let lost = now.networks_lost.contains(network) && !before.networks_lost.contains(network);
            let found = turned(before.networks.get(network).filter(|_| !lost), fault);
            let (node, name, network) = (node.id, node.name.clone(), network.clone());
            self.events.extend(found.map(|found| match found {
                Turn::Lost(fault) => Event::NetworkLost { node, name, network, fault },
                Turn::Back => Event::NetworkBack { node, name, network },
            }));
        }
    }
}

enum Turn {
    Lost(Arc<str>),
    Back,
}

/// Returns whether something that containers need was lost or came back. What was not checked before counts as there.
fn turned(before: Option<&Arc<str>>, now: &Arc<str>) -> Option<Turn> {
    match (before.is_none_or(|fault| fault.is_empty()), now.is_empty()) {
        (true, false) => Some(Turn::Lost(Arc::clone(now))),
        (false, true) => Some(Turn::Back),
        _ => None,
    }
}
