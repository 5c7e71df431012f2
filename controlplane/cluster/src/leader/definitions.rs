//! Keeps the definition of each container beside its files, so that a new cluster can adopt them. A new leader sends all
//! definitions once, and nodes write those that differ.

use std::collections::{BTreeMap, BTreeSet};

use super::task::{Subject, Task};
use super::turn::{Ended, Loop, Turn, by_size};
use crate::command::Command;
use crate::level::BACKUPS;
use crate::model::container::{Container, Desired, Observed};
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::time::{Span, WallTime};
use crate::query::volumes::{self, Owner};
use crate::state::State;

const EVERY: Span = Span::seconds(2);
/// Maximum number of definitions in one order, and of orders at a time.
const BATCH: usize = 50;
const AT_ONCE: usize = 10;
const RETRY: Span = Span::seconds(60);

/// A storage, and for a local one, a mirror or a LUN the node that writes.
type StorageLocation = (Name, Option<NodeId>);

#[derive(Default)]
pub(super) struct Definitions {
    /// For each definition, a hash of what it was made from.
    written: BTreeMap<(ContainerId, StorageLocation), u128>,
    /// What the last comparison has left to write, or without a hash to remove.
    due: BTreeMap<StorageLocation, BTreeMap<ContainerId, Option<u128>>>,
    next_comparison: WallTime,
    /// The nodes that have been up since this leader began, but have not connected to it.
    awaited: Option<BTreeSet<NodeId>>,
}

impl Loop for Definitions {
    fn interval(&self, _: &State) -> Span {
        EVERY
    }

    fn retry_after(&self, _: &Subject, _: u32) -> Span {
        RETRY
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        if turn.is_due(self.next_comparison) {
            self.next_comparison = turn.now + by_size(EVERY, turn.state);
            let awaited = self.count_awaited(turn);
            self.compare(turn.state, awaited);
        }
        let mut running = turn.running().count();
        for (place @ (storage, home), due) in self.due.iter().filter(|(_, due)| !due.is_empty()) {
            let subject = Subject::Definitions(storage.clone(), *home);
            let Some(node) = writer(turn, place) else {
                turn.again_in(EVERY * 5);
                continue;
            };
            if turn.keep(&subject) && running < AT_ONCE {
                let batch = due.iter().take(BATCH).map(|(id, hash)| (*id, *hash)).collect();
                running +=
                    usize::from(turn.start(subject, Task::WriteDefinitions { node, storage: storage.clone(), batch }));
            }
        }
    }

    fn finish(&mut self, ended: Ended<'_>) -> Option<Command> {
        let (Subject::Definitions(storage, home), Task::WriteDefinitions { batch, .. }, Ok(_)) =
            (ended.subject, ended.task, ended.result)
        else {
            return None;
        };
        let place = (storage.clone(), *home);
        for (id, hash) in batch {
            self.due.entry(place.clone()).or_default().remove(id);
            match hash {
                Some(hash) => self.written.insert((*id, place.clone()), *hash),
                None => self.written.remove(&(*id, place.clone())),
            };
        }
        None
    }
}

impl Definitions {
    /// An earlier leader that stood still can overwrite a definition through a node that is still connected to it. That
    /// ends when the node connects to this leader or goes down, so shared storages then get their definitions again.
    fn count_awaited(&mut self, turn: &mut Turn<'_>) -> usize {
        let awaited = self.awaited.get_or_insert_with(|| turn.state.nodes().map(|node| node.id).collect());
        let is_up = |node: NodeId| turn.state.node(node).is_some_and(|node| node.up().is_some());
        awaited.retain(|node| is_up(*node) && !turn.seen.is_connected(*node));
        if !awaited.is_empty() {
            turn.again_in(EVERY * 5);
        }
        awaited.len()
    }

    fn compare(&mut self, state: &State, awaited: usize) {
        self.due.clear();
        let is_gone = |id: &ContainerId| state.container(*id).is_none_or(|it| it.desired == Desired::Deleted);
        let is_there = |(storage, node): &StorageLocation| {
            state.storage(storage).is_some() && node.is_none_or(|node| state.node(node).is_some())
        };
        self.written.retain(|(_, place), _| is_there(place));
        for container in state.containers() {
            for (place, born) in places(state, container) {
                let round = if place.1.is_none() { awaited as u64 } else { born };
                let (key, hash) = ((container.id, place), hash(state, container) ^ u128::from(round));
                if self.written.get(&key) != Some(&hash) {
                    self.due.entry(key.1).or_default().insert(container.id, Some(hash));
                }
            }
        }
        for (id, place) in self.written.keys().filter(|(id, _)| is_gone(id)) {
            self.due.entry(place.clone()).or_default().insert(*id, None);
        }
    }
}

/// Returns where a container has files that need its definition. The number tells a copy of a mirror from earlier ones.
fn places(state: &State, container: &Container) -> Vec<(StorageLocation, u64)> {
    let has_files = state.status(container.id).is_some_and(|it| it.epoch.0 > 1 || it.observed > Observed::Starting);
    let is_wanted = container.desired != Desired::Deleted && !container.is_unborn() && !container.spec.backup.is_drill;
    let Some(storage) = state.storage(&container.spec.storage).filter(|_| has_files && is_wanted) else {
        return Vec::new();
    };
    if !storage.kind.has_devices() {
        return vec![((storage.name.clone(), container.home.filter(|_| storage.kind.is_local())), 0)];
    }
    if let Some(lun) = state.lun(&storage.name) {
        // Only the holder of a volume writes to it. Another node may have done so since this one last had it.
        let Some(volume) = lun.volume(container.id.into()).filter(|volume| volume.labelled > 0) else {
            return Vec::new();
        };
        // A write would fail while a start waits for the volume, and delay the other definitions of that node.
        let holder = volume.hold.and_then(|hold| lun.key(hold.key)?.node);
        let is_awaited = |node: NodeId| container.assignment().is_some() && holder.is_some_and(|holder| holder != node);
        let node = volumes::reader(state, Owner::Container(container)).filter(|node| !is_awaited(*node));
        return node.map(|node| ((storage.name.clone(), Some(node)), container.epoch.0)).into_iter().collect();
    }
    // A copy has its folder, and an agent that can write there, once its disk is known.
    let copies = state.mirror(container.id.into(), &storage.name).into_iter().flat_map(|mirror| &mirror.copies);
    let known = copies.filter(|copy| copy.disk.is_known() && crate::query::backups::keeps_files(state, copy.node));
    known.map(|copy| ((storage.name.clone(), Some(copy.node)), copy.born)).collect()
}

fn hash(state: &State, container: &Container) -> u128 {
    let spec = &container.spec;
    let services: Vec<_> =
        spec.services.iter().filter_map(|it| state.service(&it.service)).map(|it| &it.spec).collect();
    let disks: Vec<_> =
        spec.disks.iter().filter_map(|it| state.disk(&it.disk)).map(|it| (&it.spec, it.is_untouched())).collect();
    let group = state.group_of(container).map(|group| &group.spec);
    // The first epochs may have failed before there was an area.
    let has_run = state.status(container.id).is_some_and(|it| it.observed == Observed::Running);
    crate::model::digest::of(&(spec, &container.annotations, container.desired, services, disks, group, has_run))
}

fn writer(turn: &Turn<'_>, (storage, home): &StorageLocation) -> Option<NodeId> {
    turn.state.nodes().map(|node| node.id).filter(|node| home.is_none_or(|home| home == *node)).find(|node| {
        let report = turn.state.node_report(*node).map(|kept| &kept.report).filter(|it| it.feature_level >= BACKUPS);
        report.is_some_and(|it| it.storages.get(storage).is_none_or(|found| found.is_usable()))
            && turn.seen.is_connected(*node)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::tests::Seen;
    use super::super::{Loops, Order, Reply, Ticket};
    use super::*;
    use crate::NodeReport;
    use crate::test_cluster::{TestCluster, spec};

    const LATE: NodeId = NodeId(3);

    /// Runs the loops for half a minute, and returns the writes of definitions that they have begun.
    fn writes(story: &mut TestCluster, loops: &mut Loops, absent: Option<NodeId>) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        for _ in 0..30 {
            for order in loops.step(&story.state, &Seen { absent, panics: false }, story.now) {
                if let Order::Start(ticket, Task::WriteDefinitions { .. }) = order {
                    tickets.push(ticket);
                }
            }
            story.pass(Span::seconds(1));
        }
        tickets
    }

    #[test]
    fn definitions_are_written_once_more_when_a_late_node_connects_or_goes_down() {
        for (goes_down, is_under_way) in [(false, false), (false, true), (true, false)] {
            let (mut story, mut loops, node) = (TestCluster::with_nodes(2), Loops::default(), NodeId(1));
            let report = Arc::new(NodeReport { feature_level: BACKUPS, ..NodeReport::default() });
            story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
            story.run(spec("web"));
            let finish = |story: &TestCluster, loops: &mut Loops, tickets: Vec<Ticket>| {
                let [ticket] = tickets.try_into().expect("exactly one write");
                loops.finish(ticket, &Ok(Reply::Done), &story.state, story.now);
            };
            let first = writes(&mut story, &mut loops, Some(LATE));
            if is_under_way {
                assert_eq!(writes(&mut story, &mut loops, None), []);
            }
            finish(&story, &mut loops, first);
            if goes_down {
                story.lose(LATE);
            }
            let absent = goes_down.then_some(LATE);
            let second = writes(&mut story, &mut loops, absent);
            finish(&story, &mut loops, second);
            assert_eq!(writes(&mut story, &mut loops, absent), []);
        }
    }
}
