//! Decides which node carries out a run, when it may begin, and when its attempt is lost.
//! Rule: the maintenance of a target runs alone, because it removes every lock of this cluster there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{BackupCommand, RunEnd, drills};
use crate::command::Command;
use crate::level::{BACKUP_RECORDS, BACKUPS, WAYS_BACK};
use crate::model::backup::{Attempt, Run, StorageMove, Subject, Work};
use crate::model::container::{Container, Desired, Observed, Order, Placement, Unplaced};
use crate::model::disk::{Disk, ReservationStage};
use crate::model::ids::{ContainerId, Epoch, Name, NodeId};
use crate::model::job::Job;
use crate::model::names::Names as _;
use crate::model::node::Node;
use crate::model::reason::{Reason, StoredReason};
use crate::model::time::WallTime;
use crate::query::placement::feasible;
use crate::query::volumes::{self, Owner};
use crate::state::State;

/// Maximum number of backups at the same time. Each uses all processors of its node that containers leave idle.
const PER_NODE: usize = 2;
const PER_TARGET: usize = 8;

/// The next commands, and why the other runs wait.
#[derive(Debug, Default)]
pub struct Steps {
    /// By run.
    pub commands: BTreeMap<u64, Command>,
    /// Runs that wait for others.
    pub queued: BTreeMap<u64, Reason>,
    /// Runs that no node can carry out now. The caller decides for how long they may wait.
    pub stuck: BTreeMap<u64, Reason>,
}

/// The reason why a run cannot begin.
pub(super) enum Wait {
    Queued(Reason),
    Stuck(Reason),
    Never(Reason),
}

type Venue = Result<(NodeId, Epoch), Wait>;

pub fn steps(state: &State, now: WallTime) -> Steps {
    let (mut load, mut steps) = (Load::of(state, now), Steps::default());
    for run in state.backups().runs.values() {
        let Run { number, losses, ref work, .. } = **run;
        let command = match run.attempt {
            Some(_) if run.copy.is_some() => drills::step(state, run, now),
            Some(attempt) => loss(state, work, attempt).map(|reason| {
                Command::Backup(BackupCommand::Lose { run: number, losses, reason: state.storable(&reason) })
            }),
            None if state.is_going_off() => steps.queued.insert(number, Reason::ClusterIsShutDown).and(None),
            None if let Work::RestoreFiles(files) = work
                && state.has_level(crate::level::REPAIRS)
                && let Some(container) = state.container(files.container).filter(|it| it.rests()) =>
            {
                match container.spec.check_path_at_rest(&files.to) {
                    Err(fault) => Some(run.failing(state, &fault)),
                    Ok(()) => Some(Command::BeginJob { container: container.id, job: Job::Rescue }),
                }
            }
            None => match load.admit(state, work) {
                Ok((node, epoch)) => Some(Command::Backup(BackupCommand::Begin { run: number, losses, node, epoch })),
                Err(Wait::Never(fault)) => Some(run.failing(state, &fault)),
                Err(Wait::Stuck(reason)) => steps.stuck.insert(number, reason).and(None),
                Err(Wait::Queued(reason)) => {
                    // A maintenance run that was lost may have left a lock that shuts out all others.
                    if let Work::Tidy { target, .. } = work
                        && (run.is_scheduled || losses > 0)
                    {
                        load.tidied.insert(target.clone());
                    }
                    steps.queued.insert(number, reason).and(None)
                }
            },
        };
        steps.commands.extend(command.map(|command| (number, command)));
    }
    steps
}

impl Run {
    /// Returns the command that ends it well.
    pub fn passing(&self) -> Command {
        self.ending(StoredReason::default())
    }

    /// Returns the command that ends it with `fault`.
    pub fn failing(&self, state: &State, fault: &Reason) -> Command {
        self.ending(state.storable(fault))
    }

    pub(crate) fn ending(&self, fault: StoredReason) -> Command {
        let end = RunEnd { run: self.number, losses: self.losses, fault, ..RunEnd::default() };
        Command::Backup(BackupCommand::End(Box::new(end)))
    }
}

/// The runs that are under way.
#[derive(Default)]
pub(super) struct Load {
    by_node: BTreeMap<NodeId, usize>,
    by_target: BTreeMap<Name, usize>,
    tidied: BTreeSet<Name>,
    /// Containers and disks whose files are being read.
    read: BTreeSet<Subject>,
    is_verifying: bool,
    now: WallTime,
}

impl Load {
    pub fn of(state: &State, now: WallTime) -> Load {
        let mut load = Load { now, ..Load::default() };
        for run in state.backups().runs.values() {
            run.attempt.iter().for_each(|attempt| load.add(state, &run.work, attempt.node));
        }
        load
    }

    fn add(&mut self, state: &State, work: &Work, node: NodeId) {
        self.read.extend(read_by(state, work));
        self.is_verifying |= matches!(work, Work::Verify { .. });
        if let Some(target) = work.target() {
            *self.by_target.entry(target.clone()).or_default() += 1;
            *self.by_node.entry(node).or_default() += 1;
            self.tidied.extend(matches!(work, Work::Tidy { .. }).then(|| target.clone()));
        }
    }

    /// Counts the work as under way, unless it has to wait.
    pub fn admit(&mut self, state: &State, work: &Work) -> Venue {
        let queued = |reason| Err(Wait::Queued(reason));
        let on_target = work.target().and_then(|target| self.by_target.get(target)).copied().unwrap_or(0);
        // Thousands of runs may wait, and the search for a node is the costly part.
        if matches!(work, Work::Save { .. }) && on_target >= PER_TARGET {
            return queued(Reason::OtherBackupsFirst);
        }
        let (node, epoch) = venue(state, work, self)?;
        let restores = |target| {
            let reads = |job: &Job| matches!(job, Job::Retrieve { target: it, .. } if it == target);
            state.containers().any(|container| container.job.as_deref().is_some_and(reads))
        };
        // A restore takes no lock, and somebody waits for it.
        let needs_lock = !matches!(work, Work::RestoreFiles(_));
        match work {
            _ if needs_lock && work.target().is_some_and(|target| self.tidied.contains(target)) => {
                queued(Reason::TargetInMaintenance)
            }
            _ if read_by(state, work).is_some_and(|it| self.read.contains(&it)) => queued(Reason::FilesAreRead),
            Work::Save { .. } if self.by_node.get(&node) >= Some(&PER_NODE) => queued(Reason::OtherBackupsFirst),
            Work::Tidy { target, .. } if on_target > 0 || restores(target) => queued(Reason::TargetInUse),
            Work::Tidy { target, .. }
                if state.backups().targets.get(target).is_some_and(|it| self.now < it.maintenance.held_until) =>
            {
                queued(Reason::TargetMayBeInUse)
            }
            Work::Verify { .. } if self.is_verifying => queued(Reason::OtherVerificationFirst),
            _ => {
                self.add(state, work, node);
                Ok((node, epoch))
            }
        }
    }
}

/// Returns the container that the work may pause, or the free disk that it reads.
fn read_by(state: &State, work: &Work) -> Option<Subject> {
    match work {
        Work::Save { subject: Subject::Disk(id), .. } => {
            let holder = state.disk_with_id(*id)?.writer();
            Some(holder.map_or(Subject::Disk(*id), |(holder, _)| Subject::Container(holder)))
        }
        Work::Save { subject, .. } => Some(*subject),
        Work::Snapshot { .. } | Work::RemoveSnapshot { .. } | Work::Move(_) => work.container().map(Subject::Container),
        _ => None,
    }
}

/// Whether the container runs, and nothing is under way that would end its epoch.
pub fn is_live(state: &State, container: &Container) -> bool {
    container.assignment().is_some_and(|held| {
        let runs =
            state.status(container.id).is_some_and(|it| it.epoch == held.epoch && it.observed == Observed::Running);
        held.order == Order::Run && runs
    })
}

/// Returns the node for the work, and the epoch whose files it uses.
pub(super) fn venue(state: &State, work: &Work, load: &Load) -> Venue {
    let container = |id: &ContainerId| {
        let found = state.container(*id).filter(|it| it.desired != Desired::Deleted);
        found.ok_or(Wait::Never(Reason::ContainerDeleted))
    };
    let gone = || Wait::Never(Reason::DiskRemoved);
    match work {
        Work::Save { subject: Subject::Container(id), .. } | Work::RemoveSnapshot { container: id, .. } => {
            at_files(state, container(id)?, load)
        }
        Work::Snapshot { container: id, .. } => beside(state, container(id)?),
        Work::RestoreFiles(files) => {
            let (node, epoch) = for_files(state, container(&files.container)?)?;
            if files.replaces && state.has_level(WAYS_BACK) && !keeps_files(state, node) {
                let node = state.node_name(node);
                return Err(Wait::Never(Reason::TooOldToKeepFiles { node }));
            }
            Ok((node, epoch))
        }
        Work::Save { subject: Subject::Disk(id), .. } => {
            at_disk(state, state.disk_with_id(*id).ok_or_else(gone)?, load)
        }
        Work::FillDisk(fill) => Ok((at_image(state, state.disk(&fill.disk).ok_or_else(gone)?, load)?, Epoch(0))),
        Work::Move(order) => for_move(state, container(&order.container)?, order, load),
        Work::Discard { storage, container, node, .. } if state.has_files_on(*container, storage, *node) => {
            Err(Wait::Queued(Reason::CopyIsBeingDeleted))
        }
        Work::Discard { container, failed_move: 0, .. }
            if state.mirrors_of((*container).into()).any(|it| it.copies.iter().any(|copy| !copy.is_current)) =>
        {
            Err(Wait::Queued(Reason::SecondCopyIsMade))
        }
        Work::Discard { storage, node, .. } => match (state.storage(storage), node) {
            (None, _) => Err(Wait::Never(Reason::StorageRemoved)),
            (Some(storage), Some(node)) if storage.kind.is_local() || storage.kind.is_mirror() => {
                Ok((able(state, *node)?, Epoch(0)))
            }
            _ => Ok((any(state, Some(storage), load)?, Epoch(0))),
        },
        Work::Verify { container: id, .. } => container(id).and_then(|_| Ok((any(state, None, load)?, Epoch(0)))),
        Work::Save { subject: Subject::Cluster, .. } | Work::Tidy { .. } => Ok((any(state, None, load)?, Epoch(0))),
    }
}

/// Returns the node that sends the files.
fn for_move(state: &State, container: &Container, order: &StorageMove, load: &Load) -> Venue {
    let name = &container.spec.name;
    match able(state, order.node) {
        Err(Wait::Stuck(why) | Wait::Queued(why) | Wait::Never(why)) => Err(Wait::Never(why)),
        Ok(_) if order.is_final && container.desired != Desired::Stopped => {
            Err(Wait::Never(Reason::StartedMeanwhile { container: name.clone() }))
        }
        Ok(_) if order.is_final && container.assignment().is_some() => {
            Err(Wait::Queued(Reason::IsBeingStopped { container: name.clone() }))
        }
        Ok(_) => at_files(state, container, load),
    }
}

fn for_files(state: &State, container: &Container) -> Venue {
    match state.open_rescue(container) {
        Some(held) => Ok((able(state, held.node)?, held.epoch)),
        None if container.desired == Desired::Stopped && state.has_level(crate::level::REPAIRS) => {
            Err(Wait::Stuck(Reason::FilesAreOpened { container: container.spec.name.clone() }))
        }
        None => beside(state, container),
    }
}

impl State {
    /// Returns the assignment of a container whose rescue can be entered.
    pub fn open_rescue<'c>(&self, container: &'c Container) -> Option<&'c crate::Assignment> {
        let status =
            self.status(container.id).filter(|it| it.observed == Observed::Running && container.is_in_rescue())?;
        container.assignment().filter(|held| held.epoch == status.epoch)
    }
}

fn beside(state: &State, container: &Container) -> Venue {
    match container.assignment().filter(|_| is_live(state, container)) {
        Some(held) => Ok((able(state, held.node)?, held.epoch)),
        None if container.desired == Desired::Running => {
            Err(Wait::Stuck(Reason::IsStartedOrMoved { container: container.spec.name.clone() }))
        }
        None => Err(Wait::Never(Reason::WasStopped { container: container.spec.name.clone() })),
    }
}

fn at_files(state: &State, container: &Container, load: &Load) -> Venue {
    let (name, storage) = (&container.spec.name, &container.spec.storage);
    if container.job.is_some() {
        return Err(Wait::Queued(Reason::JobOnFiles { container: name.clone() }));
    }
    if is_live(state, container) {
        return beside(state, container);
    }
    // It would start in the middle of its backup. One that finds no node is saved at rest, unless it has no files yet.
    let may_start = || {
        let is_held = matches!(container.placement, Placement::Unplaced { reason: Unplaced::Held { .. }, .. });
        container.epoch == Epoch(0) || !is_held && state.nodes().any(|node| feasible(state, container, node.id).is_ok())
    };
    if container.assignment().is_some() || container.desired == Desired::Running && may_start() {
        return Err(Wait::Stuck(Reason::IsInTransition { container: name.clone() }));
    }
    let is_local = state.storage(storage).is_some_and(|storage| storage.kind.is_local());
    let home = container.home.map(|home| able(state, home));
    let node = match home {
        _ if let Some(reader) = at_volume(state, Owner::Container(container)) => reader?,
        Some(home) if is_local => home?,
        // Its home has its templates, wherever they lie.
        Some(Ok(home)) if state.node(home).is_some_and(|home| sees(state, home, storage)) => home,
        _ => any(state, Some(storage), load)?,
    };
    Ok((node, container.epoch))
}

fn at_disk(state: &State, disk: &Disk, load: &Load) -> Venue {
    let (name, number) = (&disk.name, Epoch(disk.number));
    match disk.writer().and_then(|(holder, held)| Some((state.container(holder)?, held))) {
        Some((holder, held)) if held.stage == ReservationStage::Held && held.release.is_none() => beside(state, holder)
            .map(|(node, _)| (node, number))
            .map_err(|_| Wait::Stuck(Reason::DiskIsMoved { disk: name.clone() })),
        Some(_) => Err(Wait::Stuck(Reason::DiskIsMoved { disk: name.clone() })),
        None if disk.job.is_some() => Err(Wait::Queued(Reason::JobOnDisk { disk: name.clone() })),
        None if disk.storage().is_none() => Err(Wait::Stuck(Reason::DeviceNotHeld { disk: name.clone() })),
        None => Ok((at_image(state, disk, load)?, number)),
    }
}

fn at_image(state: &State, disk: &Disk, load: &Load) -> Result<NodeId, Wait> {
    at_volume(state, Owner::Disk(disk)).unwrap_or_else(|| any(state, disk.storage(), load))
}

/// Returns the one node that can open a block device. `None` on other storages.
fn at_volume(state: &State, owner: Owner<'_>) -> Option<Result<NodeId, Wait>> {
    owner.storage(state).filter(|storage| storage.kind.has_devices())?;
    let none = || Wait::Stuck(Reason::NoReader { volume: state.volume_name(owner.volume()) });
    Some(volumes::reader(state, owner).ok_or_else(none).and_then(|node| able(state, node)))
}

fn able(state: &State, node: NodeId) -> Result<NodeId, Wait> {
    let name = || state.node_name(node);
    if state.node(node).and_then(|node| node.up()).is_none() {
        return Err(Wait::Stuck(Reason::NodeIsDown { node: name() }));
    }
    match state.node_report(node).is_some_and(|kept| kept.report.feature_level >= BACKUPS) {
        true => Ok(node),
        false => Err(Wait::Stuck(Reason::TooOldForBackups { node: name() })),
    }
}

/// Whether the node's agent tells containers and disks by their ids in a repository.
pub fn knows_records(state: &State, node: NodeId) -> bool {
    state.node_report(node).is_some_and(|kept| kept.report.feature_level >= BACKUP_RECORDS)
}

/// Whether the node's agent keeps the files that a restore replaces, and the backups of the last days.
pub fn keeps_files(state: &State, node: NodeId) -> bool {
    state.node_report(node).is_some_and(|kept| kept.report.feature_level >= WAYS_BACK)
}

fn sees(state: &State, node: &Node, storage: &Name) -> bool {
    state.node_report(node.id).and_then(|kept| kept.report.storages.get(storage)).is_none_or(|found| found.is_usable())
}

/// Returns the least busy node that can use `storage`. The node of the last failure comes last, because it may lack restic.
fn any(state: &State, storage: Option<&Name>, load: &Load) -> Result<NodeId, Wait> {
    let fits = |node: &&Arc<Node>| able(state, node.id).is_ok() && storage.is_none_or(|it| sees(state, node, it));
    let last_failure = |node: NodeId| {
        let mut there =
            state.backups().history.values().rev().filter(|run| run.attempt.is_some_and(|it| it.node == node));
        there.next().filter(|run| !run.fault.is_empty()).map(|run| run.ended)
    };
    let rank = |node: &&Arc<Node>| {
        let is_old = (!knows_records(state, node.id), !keeps_files(state, node.id));
        (!node.accepts_new_work(), last_failure(node.id), is_old, load.by_node.get(&node.id).copied())
    };
    let none = || match storage {
        Some(storage) => Reason::NoNodeForStorage { storage: storage.clone() },
        None => Reason::NoNodeForBackups,
    };
    state.nodes().filter(fits).min_by_key(rank).map(|node| node.id).ok_or_else(|| Wait::Stuck(none()))
}

/// Returns why the attempt can have no result any more.
pub(crate) fn loss(state: &State, work: &Work, attempt: Attempt) -> Option<Reason> {
    if state.node(attempt.node).and_then(|node| node.up()).is_none() {
        return Some(Reason::NodeIsDown { node: state.node_name(attempt.node) });
    }
    // Its node may have got a frozen container back under the same epoch.
    let thawed =
        work.container().and_then(|id| state.container(id)?.assignment()).filter(|held| held.last_pause.is_some());
    let is_elsewhere = thawed.is_some_and(|held| held.node != attempt.node) && state.has_level(crate::level::READINESS);
    let now = match work {
        Work::Verify { .. } => return None,
        Work::Move(order) if state.node(order.node).and_then(|node| node.up()).is_none() => {
            return Some(Reason::NodeIsDown { node: state.node_name(order.node) });
        }
        Work::Save { subject: Subject::Disk(id), .. } => state.disk_with_id(*id).map(|disk| Epoch(disk.number)),
        _ => state.container(work.container()?).map(|container| container.epoch),
    };
    (now != Some(attempt.epoch) || is_elsewhere).then_some(Reason::EpochChanged)
}
