//! Plans for a cluster that is going off: calls off moves, and stops containers in reverse order of their dependencies.
//! Also tells when a node whose machine goes off may leave.

use planted::planted;

use super::{Draft, drain_blockers};
use crate::command::{Command, WorkCommand};
use crate::level::{AVAILABILITY, SHUTDOWN};
use crate::model::container::{Container, OnQuorumLoss, Order};
use crate::model::ids::NodeId;
use crate::model::live::LiveStage;
use crate::model::node::Intent;
use crate::model::reason::Reason;
use crate::model::shutdown::PowerCommand;
use crate::model::time::{Span, WallTime};
use crate::query::shutdown::{self, TOGETHER_WITHIN};
use crate::state::State;

/// Time in which a node that has registered again gets its lease and thaws its containers, in heartbeats.
const THAW_HEARTBEATS: u64 = 4;

pub(super) fn wind_down(draft: &mut Draft) {
    for container in draft.scratch.handovers().cloned().collect::<Vec<_>>() {
        if container.assignment().is_some_and(|held| matches!(held.order, Order::Prepare { .. })) {
            let (container, epoch) = (container.id, container.epoch);
            let reason = draft.scratch.storable(&Reason::ClusterGoesOff);
            draft.propose(Command::AbortHandover { container, epoch, reason }, None);
        }
    }
    for container in draft.scratch.containers().filter(|it| it.is_in_rescue()).map(|it| it.id).collect::<Vec<_>>() {
        draft.propose(Command::Repair(crate::RepairCommand::CancelJob { container }), None);
    }
    let silent = draft.observed.suspects.iter().copied().collect();
    draft.propose(Command::Power(PowerCommand::Advance { silent }), None);
    let (state, now) = (&draft.scratch, draft.now);
    let Some(under_way) = state.shutdown() else { return };
    // Near the deadline its own grace counts for more than the order.
    let is_next = |it: &Container| {
        shutdown::dependents(state, it).next().is_none()
            || now.after(shutdown::stop_time(state, it)) >= under_way.deadline
    };
    let next = shutdown::remaining(state, under_way.cause).filter(|it| is_next(it) && !may_be_paused(draft, it));
    for (container, epoch) in next.map(|it| (it.id, it.epoch)).collect::<Vec<_>>() {
        if !draft.is_full() {
            draft.propose(Command::Power(PowerCommand::StopContainer { container, epoch }), None);
        }
    }
}

/// Whether an order to stop `container` may find it paused, and so kill it without its grace. Only older agents do
/// that; the others thaw it first.
fn may_be_paused(draft: &Draft, container: &Container) -> bool {
    let Some(held) = container.assignment().filter(|it| it.on_quorum_loss == OnQuorumLoss::Pause) else { return false };
    if draft.scratch.node_report(held.node).is_some_and(|kept| kept.report.feature_level >= AVAILABILITY) {
        return false;
    }
    let thaw = draft.scratch.settings().terms.heartbeat * THAW_HEARTBEATS;
    draft.observed.suspects.contains(&held.node)
        || draft.scratch.node(held.node).is_some_and(|node| node.up().is_none())
        || held.last_pause.is_some_and(|pause| draft.now.since(pause.ended) < thaw)
}

/// The treatment of the containers of a node whose machine goes off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    Drain,
    /// They wait this long for its return.
    Stay {
        within: Span,
    },
    /// It stops them without waiting for the leader.
    AtOnce,
}

/// Returns the commands that follow from the notice of a node.
pub fn begin_leaving(state: &State, node: NodeId, leave: Leave) -> Vec<Command> {
    let Some((incarnation, work)) = state.node(node).and_then(|it| Some((it.up()?, it.work))) else {
        return Vec::new();
    };
    let note = PowerCommand::NoteNode { node, incarnation, waits: leave != Leave::AtOnce };
    let work = match leave {
        _ if work.reboot_until.is_some() => None,
        Leave::Drain => Some(WorkCommand::DrainForShutdown { node }),
        Leave::Stay { within } => Some(WorkCommand::ExpectReboot { node, within }),
        Leave::AtOnce => None,
    };
    state.has_level(SHUTDOWN).then_some(Command::Power(note)).into_iter().chain(work.map(Command::Work)).collect()
}

/// Whether a node may stop what it still has, and leave. It has said `waited` ago that its machine goes off, and its
/// drain may take `drain_max`.
pub fn may_leave(state: &State, node: NodeId, (waited, drain_max): (Span, Span), now: WallTime) -> bool {
    let Some(node) = state.node(node).filter(|node| node.up().is_some()) else { return true };
    if state.shutdown().is_some() || shutdown::is_pending(state) {
        return !shutdown::is_awaited(state, now) || planted!("members-count-on-each-other");
    }
    let can_move_more = matches!(node.intent, Intent::Draining { .. })
        && !state.is_going_off()
        && state.claim_count(node.id) > drain_blockers(state, node.id).len();
    // The source of a live migration keeps the memory until the target has resumed the container.
    let is_way_back = || {
        let mut stages = state.containers().filter_map(|it| Some(it.assignment()?.stage()));
        stages.any(|it| matches!(it, LiveStage::Arriving { way_back: Some((source, _)), .. } if *source == node.id))
    };
    waited >= drain_max || waited >= TOGETHER_WITHIN && !can_move_more && !is_way_back()
}
