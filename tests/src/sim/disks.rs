//! Shared disks in the simulator: nodes mount and release late as drivers do, and each mount is judged. Containers called
//! `db-…` are the members of the disk `data`. The program `up` of `db-bad` fails, and `db-takes` takes the disk a second
//! after its start.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cluster::agent::WantedDisk;
use cluster::command::DiskCommand;
use cluster::query::disks::{DiskEligibility, eligibility, summary};
use cluster::{
    Backing, Command, ContainerId, DiskAsk, DiskClaim, DiskId, DiskMode, DiskOperation, DiskSpec, DiskUse, Epoch, Name,
    NodeId, OnQuorumLoss, ReservationStage,
};
use decide::{DiskHappened, DiskStep, Input};
use serde::{Deserialize, Serialize};

use super::actions::{Action, Ask, Layout, Timed};
use super::clock::{MS, SECOND, SimTime};
use super::events::{ToNode, WorldEvent};
use super::excuses::Excuse;
use super::host::{Node, WorkPhase};
use super::operator_schedule::passes;
use super::random::Chance;
use super::world::World;

/// Times of a boot, a mount, the program `up`, and a release. The driver does one after the other.
const BOOT: u64 = 200 * MS;
const MOUNT: u64 = 30 * MS;
const UP: u64 = 100 * MS;
const RELEASE: u64 = 200 * MS;

type Key = (ContainerId, Epoch);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AboutDisk {
    Add,
    Move { to: Option<Arc<str>>, now: bool },
    Free,
    Snapshot,
    Restore,
}

/// The disk on one node.
#[derive(Default)]
pub struct Mounts {
    /// The number under which each epoch has it mounted, as long as that epoch lives.
    mounted: BTreeMap<Key, u64>,
    used: BTreeSet<(Key, u64)>,
    /// The epochs that the agent of each life has attended to.
    attended: BTreeSet<(u32, Key)>,
}

/// The end of a step of the driver.
#[derive(Clone, Debug)]
pub struct Done {
    key: Key,
    disk: DiskId,
    /// The number that was mounted when the step began.
    number: Option<u64>,
    what: DiskHappened,
}

fn data() -> Name {
    Name::new("data").expect("letters")
}

pub(crate) fn parts_of(container: &str) -> Arc<[DiskUse]> {
    let claim = if container == "db-takes" { DiskClaim::Asked } else { DiskClaim::Auto };
    let up = (container == "db-bad").then(|| "false".into()).into_iter().collect();
    container
        .starts_with("db-")
        .then(|| DiskUse { claim, up, ..DiskUse::new(data(), "/srv".into()) })
        .into_iter()
        .collect()
}

/// In some seeds there is a disk, which is moved, freed and copied while its members are created, restarted and moved.
pub(crate) fn disks(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(8) {
        return;
    }
    let mut add = |at: SimTime, client: u32, ask: Ask| schedule.push(Timed { at, action: Action::Ask { client, ask } });
    let policy = *chance.pick(&[OnQuorumLoss::Stop, OnQuorumLoss::Stop, OnQuorumLoss::Keep]);
    let create = |name: &str| Ask::Create { name: name.into(), memory_mib: 64, policy, preferred: None };
    add(SECOND, 0, Ask::Disk(AboutDisk::Add));
    ["db-1", "db-2"].into_iter().for_each(|name| add(2 * SECOND, 0, create(name)));
    let mut at = 3 * SECOND;
    while passes(chance, &mut at, 4 * SECOND, length) {
        let name = *chance.pick(&["db-1", "db-2", "db-bad", "db-takes"]);
        let ask = match chance.below(12) {
            0 => Ask::Move { name: name.into(), to: None },
            1 => Ask::Restart(name.into()),
            2 | 3 => create(name),
            4 => Ask::Disk(AboutDisk::Free),
            5 => Ask::Disk(AboutDisk::Snapshot),
            6 => Ask::Disk(AboutDisk::Restore),
            7 | 8 => Ask::Disk(AboutDisk::Move { to: Some(name.into()), now: chance.one_in(2) }),
            _ => Ask::Disk(AboutDisk::Move { to: None, now: false }),
        };
        add(at, chance.below(u64::from(layout.clients)) as u32, ask);
    }
}

impl World {
    pub(crate) fn disk_command(&self, about: &AboutDisk) -> Option<Command> {
        let snapshot = Name::new("before").ok()?;
        let command = match about {
            AboutDisk::Add => {
                let backing = Backing::Image { storage: Name::new("shared").ok()?, bytes: 1 << 30 };
                DiskCommand::Apply(Arc::new(DiskSpec { backing, mode: DiskMode::OneWriter, together: false }))
            }
            AboutDisk::Move { to: None, now } => DiskCommand::Move { to: None, now: *now },
            AboutDisk::Move { to: Some(to), now } => {
                DiskCommand::Move { to: Some(self.newest.container_named(&Name::new(to).ok()?)?.id), now: *now }
            }
            AboutDisk::Free => DiskCommand::Free { now: false },
            AboutDisk::Snapshot => DiskCommand::BeginJob { operation: DiskOperation::Snapshot, snapshot },
            AboutDisk::Restore => DiskCommand::BeginJob { operation: DiskOperation::Restore, snapshot },
        };
        Some(Command::Disk { disk: data(), command })
    }

    pub(crate) fn disk_step(&mut self, id: NodeId, key: Key, disk: &WantedDisk, step: DiskStep) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let (life, is_lost, number) =
            (node.life, node.storage_lost_until > self.now, node.mounts.mounted.get(&key).copied());
        let failed = |fault: &str| DiskHappened::Failed { fault: fault.into() };
        let steps = match step {
            DiskStep::Show(_) if !node.mounts.attended.insert((life, key)) => Vec::new(),
            DiskStep::Show(_) if disk.part.claim == DiskClaim::Asked => {
                vec![(SECOND, DiskHappened::Asked(DiskAsk::Take))]
            }
            DiskStep::Show(_) => vec![(BOOT, DiskHappened::Booted)],
            DiskStep::Mount(_) if is_lost => vec![(MOUNT, failed("the storage does not answer"))],
            DiskStep::Mount(order) => {
                self.judge_writer(id, key, order.number);
                self.nodes.get_mut(&id).expect("just seen").mounts.mounted.insert(key, order.number);
                self.note_run(id, key.0, key.1, "mounts the disk");
                let up = if disk.part.up.is_empty() { DiskHappened::Up } else { failed("up: exit code 1") };
                vec![(MOUNT, DiskHappened::Mounted), (MOUNT + UP, up)]
            }
            DiskStep::Release { .. } => {
                let slow = if node.slow_stops.0 > self.now { node.slow_stops.1 } else { 0 };
                let hangs = node.storage_lost_until.max(node.hung_until).saturating_sub(self.now);
                vec![(RELEASE + slow.max(if number.is_some() { hangs } else { 0 }), DiskHappened::LetGo)]
            }
            DiskStep::Job => {
                if let Some(job) = disk.job.as_ref().filter(|job| job.operation == DiskOperation::Restore) {
                    self.judge_writer(id, key, job.number);
                }
                vec![(UP, DiskHappened::JobOver { fault: None })]
            }
            DiskStep::EndJob => vec![(UP, DiskHappened::JobOver { fault: Some("the agent was restarted".into()) })],
        };
        for (after, what) in steps {
            let what = ToNode::Disk(Box::new(Done { key, disk: disk.id, number, what }));
            self.after(after, WorldEvent::Node { node: id, life, what });
        }
    }

    pub(crate) fn disk_done(&mut self, id: NodeId, Done { key, disk, number, what }: Done) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if what == DiskHappened::LetGo {
            if node.mounts.mounted.get(&key).copied() != number {
                return;
            }
            if node.mounts.mounted.remove(&key).is_some() {
                self.note_run(id, key.0, key.1, "unmounts the disk");
            }
        }
        self.agent_input(id, Input::Disk { container: key.0, epoch: key.1, disk, what });
    }

    /// Checks DiskOnce: a number is used once, and while no living container has the disk mounted.
    fn judge_writer(&mut self, id: NodeId, key: Key, number: u64) {
        let is_exposed = |node: &Node| self.machines[&node.site].host_state(self.now).exposed;
        let is_excused = |node: &Node| {
            self.excuses(Excuse::Overlap, is_exposed(node) || is_exposed(&self.nodes[&id]))
                || self.excuses(Excuse::HungKill, node.hung_until > self.now)
        };
        let other = self.nodes.values().find_map(|node| {
            let lives = |key: &&Key| node.works.get(*key).is_some_and(|work| work.phase == WorkPhase::Alive);
            let holder = *node.mounts.mounted.keys().find(lives)?;
            (!is_excused(node)).then_some((node.id, holder))
        });
        if let Some((node, (container, epoch))) = other {
            let what = format!("{} {} writes to the disk while {container} {epoch} has it on {node}", key.0, key.1);
            self.checks.violate(self.now, "DiskOnce", what);
        }
        if self.nodes.get_mut(&id).is_some_and(|node| !node.mounts.used.insert((key, number))) {
            self.checks.violate(self.now, "DiskOnce", format!("{} {} uses number {number} again", key.0, key.1));
        }
    }

    /// Returns what a healed cluster still owes its disk.
    pub(crate) fn disk_unsettled(&self) -> Option<String> {
        let state = &self.newest;
        let disk = state.disk(&data())?;
        let is = |wanted: DiskEligibility| state.disk_members(&data()).any(|it| eligibility(state, disk, it) == wanted);
        let is_settled = match disk.writer() {
            Some((_, held)) => held.stage == ReservationStage::Held && held.release.is_none(),
            None => disk.is_kept_free || !is(DiskEligibility::Ready),
        };
        (!is_settled || disk.job.is_some() || is(DiskEligibility::Booting))
            .then(|| format!("data: {}", summary(state, disk)))
    }
}

impl fmt::Display for AboutDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AboutDisk::Add => f.write_str("add a disk"),
            AboutDisk::Move { to, now } => {
                write!(f, "move the disk to {}{}", to.as_deref().unwrap_or("another"), if *now { " now" } else { "" })
            }
            AboutDisk::Free => f.write_str("free the disk"),
            AboutDisk::Snapshot => f.write_str("take a snapshot of the disk"),
            AboutDisk::Restore => f.write_str("restore the disk"),
        }
    }
}
