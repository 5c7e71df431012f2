//! Decides which syncs and verifications run now. Each node takes part in a few at a time, the most important volume first.
//! One whose node is away, whose task fails or that fails again and again holds up no other.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::damage::option_for;
use super::{FailingSyncs, MirrorCommand, Reach, offers, reach, space, state_of, takes_tasks, users, wanted_node};
use crate::model::container::{Class, Container};
use crate::model::ids::NodeId;
use crate::model::mirror::{CopyState, Mirror};
use crate::model::mirror_work::{CopyStep, SyncStage};
use crate::model::names::Names as _;
use crate::model::reason::Reason;
use crate::model::time::{Span, WallTime};
use crate::state::State;

/// Syncs up to this size have a queue of their own, so that they never wait for hours.
const SHORT_BYTES: u64 = 1 << 30;
/// Time that a new copy needs at most to reach the queue of syncs, if its port is open.
const QUEUED_WITHIN: Span = Span::seconds(30);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    ShortSyncs,
    LongSyncs,
    Verifications,
}

/// The number of mirrors that each node works on.
#[derive(Default)]
struct Load(BTreeMap<(NodeId, Queue), u32>);

impl Load {
    fn add(&mut self, mirror: &Mirror, queue: Queue) {
        nodes(mirror, queue).for_each(|node| *self.0.entry((node, queue)).or_default() += 1);
    }

    fn has_place(&self, mirror: &Mirror, queue: Queue) -> bool {
        let most = if queue == Queue::Verifications { 1 } else { 2 };
        nodes(mirror, queue).all(|node| self.0.get(&(node, queue)).is_none_or(|count| *count < most))
    }

    /// Counts the mirror if both of its nodes have a free place, and returns whether they had.
    fn admit(&mut self, mirror: &Mirror, queue: Queue) -> bool {
        self.has_place(mirror, queue).then(|| self.add(mirror, queue)).is_some()
    }
}

fn nodes(mirror: &Mirror, queue: Queue) -> impl Iterator<Item = NodeId> {
    let swap = mirror.swap.filter(|_| queue != Queue::Verifications);
    mirror.copies.iter().map(move |copy| swap.filter(|it| it.leaves == copy.node).map_or(copy.node, |it| it.comes))
}

fn queue_of(mirror: &Mirror) -> Queue {
    let is_mapped = mirror.swap.is_none() && matches!(mirror.work.sync, SyncStage::Queued | SyncStage::Running);
    let bytes = if is_mapped { mirror.work.sync_bytes } else { mirror.content_bytes() };
    if bytes <= SHORT_BYTES { Queue::ShortSyncs } else { Queue::LongSyncs }
}

/// Sorts as placement does. A shared disk counts as its most important member.
fn rank(state: &State, mirror: &Mirror) -> (bool, Reverse<u16>) {
    let of = |it: &Container| (it.spec.class != Class::Guaranteed, Reverse(it.spec.priority));
    users(state, mirror).into_iter().map(of).min().unwrap_or((true, Reverse(0)))
}

fn can_sync(state: &State, mirror: &Mirror) -> bool {
    let works = |node: NodeId| {
        let has_failed = mirror.copy_on(node).is_some_and(|it| matches!(state_of(state, it), CopyState::Failed(_)));
        !has_failed && state.node(node).is_some_and(|node| offers(state, node, &mirror.storage))
    };
    nodes(mirror, Queue::LongSyncs).all(works)
}

/// Returns the mirrors that a container needs on one node, with those of its group.
fn mirrors_with<'s>(state: &'s State, container: &'s Container) -> impl Iterator<Item = &'s Mirror> {
    let others = state.shared_group_of(container).into_iter().flat_map(|group| state.group_members(&group.name));
    let all = [container].into_iter().chain(others.map(|it| &**it).filter(|it| it.id != container.id));
    all.flat_map(|it| state.mirrors_for(it.id, &it.spec)).map(|it| &**it)
}

fn is_queued_for(mirror: &Mirror, node: NodeId) -> bool {
    mirror.work.sync == SyncStage::Queued && nodes(mirror, Queue::LongSyncs).any(|it| it == node)
}

/// Returns why the move of a container waits for an operator, and the remedy.
pub fn move_obstacle(state: &State, container: &Container) -> Option<(String, String)> {
    let node =
        wanted_node(state, container).filter(|node| container.assignment().is_some_and(|it| it.node != *node))?;
    mirrors_with(state, container).filter(|it| is_queued_for(it, node)).find_map(|mirror| {
        let (name, node) = (state.volume_name(mirror.volume), state.node_name(node));
        Some(match own_hindrance(state, mirror)? {
            Reason::Repair => (
                format!("the copies of {name} are damaged"),
                format!("`quoratectl storage repair {} --keep NODE`", option_for(state, mirror)),
            ),
            Reason::DiskSpace => {
                (format!("{node} lacks space for a copy of {name}"), "free some space there".to_owned())
            }
            Reason::Verification if !mirror.work.fault.is_empty() => (
                format!("the copies of {name} cannot be verified: {}", mirror.work.fault),
                format!("repair that, or `quoratectl storage set {} --verify-every never`", mirror.storage),
            ),
            _ => return None,
        })
    })
}

/// Returns what keeps a queued sync from its turn, other than further syncs. Volumes that run together give up their copies
/// only when all can, because no node could take them over in between.
pub(super) fn hindrance(state: &State, mirror: &Mirror) -> Option<Reason> {
    own_hindrance(state, mirror).or_else(|| {
        let (comes, users) = (mirror.swap?.comes, users(state, mirror));
        let mut companions = users.into_iter().flat_map(|user| mirrors_with(state, user));
        let is_held_up = companions.any(|it| is_queued_for(it, comes) && own_hindrance(state, it).is_some());
        is_held_up.then_some(Reason::OtherVolume)
    })
}

fn own_hindrance(state: &State, mirror: &Mirror) -> Option<Reason> {
    let (work, is_whole) = (&mirror.work, mirror.is_whole());
    let spares_source = |node: NodeId| mirror.swap.is_some_and(|it| it.leaves == node);
    let needs_choice = || work.damage.blocks.iter().any(|it| it.digest.is_some() || !spares_source(it.node));
    let overwrites =
        || work.damage.blocks.iter().any(|it| mirror.copy_on(it.node).is_some_and(|copy| !copy.is_current));
    // An operator gets past one that fails by turning verifications off, but not past a difference that it has found.
    let is_waived =
        !work.fault.is_empty() && state.storage(&mirror.storage).is_some_and(|it| it.verify_every().is_none());
    let verifies =
        work.verification.is_requested && !is_waived || matches!(work.step(), Some(CopyStep::Save | CopyStep::Confirm));
    match () {
        () if is_whole && verifies && takes_tasks(state, mirror) => Some(Reason::Verification),
        () if super::holder(state, mirror).is_some_and(spares_source) => Some(Reason::OtherCopyInUse),
        () if is_whole && needs_choice() || work.damage.is_partial && overwrites() => Some(Reason::Repair),
        () if nodes(mirror, Queue::LongSyncs).any(|node| !space::has_room_for_sync(state, mirror, node)) => {
            Some(Reason::DiskSpace)
        }
        () => None,
    }
}

/// Returns the time at which the next verification is due.
pub fn next_verification(state: &State, mirror: &Mirror) -> Option<WallTime> {
    match &mirror.work.verification {
        it if it.is_requested || it.position > 0 => Some(WallTime(0)),
        it => Some(it.scheduled_from + state.storage(&mirror.storage)?.verify_every()?),
    }
}

/// Returns the commands that start the syncs, verifications and switches of encryption whose turn has come.
pub fn due_work<'s>(state: &'s State, now: WallTime, failing: &FailingSyncs) -> Vec<(&'s Mirror, MirrorCommand)> {
    let (mut load, mut due) = (Load::default(), Vec::new());
    let mut syncs: Vec<&Mirror> =
        state.mirrors().map(|it| &**it).filter(|it| !it.is_whole() || it.swap.is_some()).collect();
    syncs.retain(|it| can_sync(state, it) && (it.work.fault.is_empty() || it.is_whole()));
    let (failing, mut syncs): (Vec<&Mirror>, Vec<&Mirror>) = syncs.into_iter().partition(|it| failing.has(it));
    syncs.iter().filter(|it| it.work.sync == SyncStage::Running).for_each(|it| load.add(it, queue_of(it)));
    // A whole mirror gives up a copy only after those that lack one have had their turn.
    syncs.sort_by_cached_key(|it| (it.is_whole(), it.work.sync != SyncStage::Queued, rank(state, it), it.behind_since));
    for mirror in syncs {
        match mirror.work.sync {
            SyncStage::Queued if hindrance(state, mirror).is_none() && load.admit(mirror, queue_of(mirror)) => {
                due.push((mirror, MirrorCommand::StartSync))
            }
            SyncStage::Idle | SyncStage::Mapping if now.since(mirror.behind_since) < QUEUED_WITHIN => {
                load.add(mirror, queue_of(mirror))
            }
            _ => {}
        }
    }
    let may_try = |it: &&Mirror| {
        it.work.sync == SyncStage::Queued && hindrance(state, it).is_none() && load.has_place(it, queue_of(it))
    };
    due.extend(failing.into_iter().filter(may_try).map(|it| (it, MirrorCommand::StartSync)));
    if !state.is_going_off() {
        due.extend(due_verifications(state, now, load).into_iter().map(|it| (it, MirrorCommand::VerifyNextPart)));
    }
    due.extend(super::encryption::due_switches(state).into_iter().map(|it| (it, MirrorCommand::SwitchEncryption)));
    due
}

fn due_verifications(state: &State, now: WallTime, mut load: Load) -> Vec<&Mirror> {
    let can_verify = |it: &Mirror| {
        let are_ready = it.copies.iter().all(|copy| !copy.is_sealed && reach(state, it, copy.node) == Reach::Here);
        it.is_whole() && are_ready && it.work.fault.is_empty() && takes_tasks(state, it)
    };
    let is_running = |it: &Mirror| it.work.step().is_some_and(CopyStep::is_verifying);
    let is_due = |it: &Mirror| it.work.task.is_none() && next_verification(state, it).is_some_and(|at| at <= now);
    let all = state.mirrors().map(|it| &**it).filter(|it| (is_running(it) || is_due(it)) && can_verify(it));
    let (running, mut waiting): (Vec<&Mirror>, Vec<&Mirror>) = all.partition(|it| is_running(it));
    running.into_iter().for_each(|mirror| load.add(mirror, Queue::Verifications));
    waiting.sort_by_cached_key(|it| {
        let verification = &it.work.verification;
        (it.swap.is_none(), !verification.is_requested, verification.position == 0, rank(state, it))
    });
    waiting.retain(|it| {
        let yields = it.copies.iter().any(|copy| load.0.contains_key(&(copy.node, Queue::LongSyncs)));
        (it.work.verification.is_requested || !yields) && load.admit(it, Queue::Verifications)
    });
    waiting
}
