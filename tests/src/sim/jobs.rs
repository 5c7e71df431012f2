//! Simulates work on volumes: which jobs operators ask for in a run, and how a node does them. There are no
//! files. What matters is who uses an area and when, so a job counts as a runner of its container.

use std::sync::Arc;

use cluster::agent::{AreaJob, AreaOperation};
use cluster::{Command, ContainerId, End, Epoch, Job, Name, NodeId, OnQuorumLoss};
use decide::Happened;
use serde::{Deserialize, Serialize};

use super::actions::{Action, Ask, Layout, Timed};
use super::checks::Runner;
use super::clock::{MS, SECOND, SimTime};
use super::events::{Act, ToNode, WorldEvent};
use super::excuses::Excuse;
use super::host::WorkPhase;
use super::random::Chance;
use super::world::World;

/// Approximate duration of a job: long compared with a lease.
const COPY: u64 = 6 * SECOND;

/// Kinds of jobs. There is one snapshot and one copy of each container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Chore {
    Take,
    Restore,
    Remove,
    Clone,
    CloneSnapshot,
    Export,
}

impl Chore {
    pub const ALL: [Chore; 6] =
        [Chore::Take, Chore::Restore, Chore::Remove, Chore::Clone, Chore::CloneSnapshot, Chore::Export];

    /// Returns `None` where the name of the copy would not be valid.
    pub(crate) fn command(self, container: ContainerId, name: &str) -> Option<Command> {
        let kept = || Name::new("kept").expect("a good name");
        let copy = |snapshot| {
            let name = Name::new(&format!("{name}-copy")).ok()?;
            Some(Command::CloneContainer { source: container, snapshot, name })
        };
        let job = match self {
            Chore::Take => Job::TakeSnapshot { name: kept() },
            Chore::Restore => Job::Restore { snapshot: kept() },
            Chore::Remove => Job::RemoveSnapshot { name: kept() },
            Chore::Export => Job::Export { archive: kept() },
            Chore::Clone => return copy(None),
            Chore::CloneSnapshot => return copy(Some(kept())),
        };
        Some(Command::BeginJob { container, job })
    }
}

/// In some seeds operators take snapshots of containers, restore them and clone containers from them, while faults
/// happen.
pub(crate) fn chores(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(3) {
        return;
    }
    let client = chance.below(u64::from(layout.clients)) as u32;
    let names: [Arc<str>; 2] = ["a-1".into(), "a-2".into()];
    let mut add = |at: SimTime, ask: Ask| schedule.push(Timed { at, action: Action::Ask { client, ask } });
    for name in &names {
        let name = name.clone();
        add(2 * SECOND, Ask::Create { name, memory_mib: 256, policy: OnQuorumLoss::Stop, preferred: None });
    }
    let mut at = 5 * SECOND;
    loop {
        at += chance.below(8 * SECOND) + MS;
        if at >= length {
            return;
        }
        let name = chance.pick(&names).clone();
        match chance.below(6) {
            0 => add(at, Ask::Start(name)),
            1 => add(at, Ask::Stop(name)),
            _ => add(at, Ask::Job { name, chore: *chance.pick(&Chore::ALL) }),
        }
    }
}

impl World {
    /// Notes that a job uses the area from now on. The container whose area it reads must not run.
    pub(crate) fn job_begins(
        &mut self,
        node: NodeId,
        boot: u128,
        (container, epoch): (ContainerId, Epoch),
        job: &AreaJob,
    ) {
        if let AreaOperation::Fill { from, snapshot: None } = job.operation
            && from != container
            && let Some(runner) = self.checks.runners(from).iter().find(|runner| self.is_held_to_its_lease(runner))
        {
            let what = format!("{container} {epoch} copies {from} on {node}, which runs as {runner:?}");
            self.checks.violate(self.now, "JobRunsAlone", what);
        }
        let took = self.runtime_jitter(COPY);
        self.after(took, WorldEvent::Hands { node, boot, act: Act::JobOver { container, epoch } });
    }

    /// Returns whether a lease binds the runner. Class F1 promises nothing about a machine that stands still as a
    /// whole, or whose clocks do.
    fn is_held_to_its_lease(&self, runner: &Runner) -> bool {
        let host_state = self.machines[&runner.site].host_state(self.now);
        !self.excuses(Excuse::Overlap, host_state.exposed || host_state.blind)
    }

    /// Notes that the job has ended by itself, unless it was ended before.
    pub(crate) fn job_ends(&mut self, id: NodeId, container: ContainerId, epoch: Epoch) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let (life, site, is_lost) = (node.life, node.site, node.storage_lost_until > now);
        let Some(work) = node.works.get_mut(&(container, epoch)).filter(|work| work.phase == WorkPhase::Alive) else {
            return;
        };
        work.phase = WorkPhase::Remains;
        let host_state = self.machines[&site].host_state(now);
        self.checks.ends(now, container, epoch, id, Some(host_state));
        self.note_run(id, container, epoch, "ends its job");
        let end = match is_lost {
            true => End::Failed { reason: "the storage does not answer".into() },
            false => End::Done { bytes: 3 << 20 },
        };
        let what = Box::new(Happened::JobOver { end });
        self.after(MS, WorldEvent::Node { node: id, life, what: ToNode::Happened { container, epoch, what } });
    }
}
