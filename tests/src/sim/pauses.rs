//! The freezer of a node. For the checks a frozen container has ended, and a thawed one begins under the new incarnation.

use cluster::{ContainerId, Epoch, Exit, NodeId, OnQuorumLoss};
use decide::Happened;

use super::checks::Runner;
use super::clock::MS;
use super::events::{ToNode, WorldEvent};
use super::host::WorkPhase;
use super::world::World;

type Key = (ContainerId, Epoch);

impl World {
    /// Starts that are under way fail.
    pub(crate) fn freeze_paused(&mut self, id: NodeId) {
        let running = self.pause_works(id, |phase| phase == WorkPhase::Alive);
        self.kill_paused(id, &running);
        for key in running {
            self.leave_phase(id, key, WorkPhase::Paused, "is frozen");
        }
    }

    pub(crate) fn thaw_paused(&mut self, id: NodeId) {
        for key @ (container, epoch) in self.pause_works(id, |phase| phase == WorkPhase::Paused) {
            let (node, now, machines) = (self.nodes.get_mut(&id).expect("it has a guard"), self.now, &self.machines);
            node.works.get_mut(&key).expect("just seen").phase = WorkPhase::Alive;
            let (site, incarnation, policy) = (node.site, node.slot.incarnation, OnQuorumLoss::Pause);
            let runner = Runner { site, node: id, boot: machines[&site].boot, incarnation, epoch, policy, since: now };
            self.checks.begins(now, container, runner, |site| machines[&site].host_state(now));
            *self.counts.transitions.entry("container thawed").or_default() += 1;
            self.note_run(id, container, epoch, "is thawed");
        }
    }

    /// The guard ends a pause that has reached its limit.
    pub(crate) fn kill_frozen(&mut self, id: NodeId) {
        let frozen = self.pause_works(id, |phase| phase == WorkPhase::Paused);
        self.rules.ended_with_guard.extend(frozen);
        self.kill_paused(id, &[]);
    }

    pub(crate) fn kill_paused(&mut self, id: NodeId, spared: &[Key]) {
        let doomed = self.pause_works(id, |phase| phase != WorkPhase::Remains);
        for key @ (container, epoch) in doomed.into_iter().filter(|key| !spared.contains(key)) {
            let node = self.nodes.get_mut(&id).expect("it has works");
            let (life, is_starting) = (node.life, node.works[&key].phase == WorkPhase::Starting);
            let what = if is_starting {
                node.works.remove(&key);
                Happened::StartFailed { reason: "its helper was killed".into() }
            } else {
                self.leave_phase(id, key, WorkPhase::Remains, "is killed");
                Happened::Exited { exit: Exit::Signal(9) }
            };
            self.after(
                MS,
                WorldEvent::Node { node: id, life, what: ToNode::Happened { container, epoch, what: Box::new(what) } },
            );
        }
    }

    fn leave_phase(&mut self, id: NodeId, key @ (container, epoch): Key, phase: WorkPhase, what: &str) {
        let node = self.nodes.get_mut(&id).expect("it has works");
        node.works.get_mut(&key).expect("just seen").phase = phase;
        let host_state = self.machines[&node.site].host_state(self.now);
        self.checks.ends(self.now, container, epoch, id, Some(host_state));
        self.note_run(id, container, epoch, what);
    }

    fn pause_works(&self, id: NodeId, is: impl Fn(WorkPhase) -> bool) -> Vec<Key> {
        let works =
            self.nodes[&id].works.iter().filter(|(_, work)| work.policy == OnQuorumLoss::Pause && is(work.phase));
        works.map(|(key, _)| *key).collect()
    }
}
