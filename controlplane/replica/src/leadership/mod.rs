//! The duties of a leader: notice silent nodes, fence them with proof, plan, and tell agents what is decided.
//! A duty proposes commands, and a proposal may be lost, so each duty proposes again until the state shows the result.
//! Everything here is known to the leader only. A new leader begins with nothing and asks every voter; what must
//! survive a change of leader is in the log *(2)*.

mod brake;
mod fencing;
mod handovers;
mod returns;
mod sessions;
mod services;
mod disks;
mod mirrors;
mod silence;
mod outages;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster::command::Command;
use cluster::planner::Observed;
use cluster::{Event, Incarnation, MemberId, Moment, NodeId, Outcome, Proof, Span, State, WallTime};
use planted::planted;

use crate::leadership::brake::BrakeWatch;
use crate::leadership::fencing::Duty;
use crate::leadership::handovers::Overdue;
use crate::leadership::sessions::Sessions;
use crate::leadership::silence::Silence;
use crate::leases::Leases;
use crate::log::Tail;
use crate::message::{NodeAge, PeerMessage};
use crate::proposals::Origin;
use crate::{Effect, Link};

/// Time without a new leader and without trouble of nodes, after which the cluster may rebalance itself.
const CALM_AFTER: Span = Span::seconds(5 * 60);
/// Interval of plans in a cluster that rebalances itself, because load changes without an entry.
const LOAD_EVERY: Span = Span::seconds(30);
/// How often voters are asked about nodes that are silent or being fenced: a fraction of the shortest margin.
const ASK_EVERY: Span = Span::millis(60);
/// Number of changes of the leader's view that are kept for display.
const TRANSITIONS: usize = 256;

/// A node that is suspect this often within an hour is not used while others are healthy. Source: docs/guides/placement.md,
/// and Windows failover clustering.
const FLAPS: usize = 3;
const FLAPS_WITHIN: Span = Span::seconds(60 * 60);
const FLAPS_FOR: Span = Span::seconds(2 * 60 * 60);

/// The leader's view of a node. Not a decision, and never in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    pub silent_for: Span,
    /// Silent beyond the suspicion time: no new container is placed there.
    pub suspect: bool,
    /// Suspect again and again lately: other nodes are preferred.
    pub flapping: bool,
    /// It is away, and its containers wait a moment for it, because all nodes were away.
    pub is_awaited: bool,
    /// Minimum age of the last acknowledgement, as a majority reports it. `None` while too few have answered.
    pub majority_age: Option<Span>,
    /// Why the node is not fenced, when that is so.
    pub held_back: Option<Arc<str>>,
}

/// A change of the leader's view of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    pub at: WallTime,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub what: Seen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    Suspected,
    HeardAgain,
}

/// Exists only while this member leads.
#[derive(Default)]
pub struct Leadership {
    /// An entry of the own term is applied. From here on the leader may plan, push, fence and answer agents.
    settled: bool,
    silence: Silence,
    duties: BTreeMap<NodeId, Duty>,
    /// Successful fence methods, kept until the proof is applied: a dropped proposal is made again.
    confirmed: BTreeMap<(NodeId, Incarnation), Proof>,
    brake: BrakeWatch,
    overdue: Overdue,
    releases: disks::Releases,
    unheard: services::Unheard,
    outages: outages::Outages,
    returns: returns::Returns,
    sessions: Sessions,
    /// Proposals of duties that are under way, so that none is made twice. Removed by the outcome or by the loss of the
    /// proposal.
    pending: BTreeMap<u64, Pending>,
    pending_keys: BTreeSet<Pending>,
    planning: Planning,
    transitions: VecDeque<Transition>,
    /// When leadership was last moved because of a node that this member does not hear, and to which member *(b16)*.
    moved_for_node: Option<(Moment, MemberId)>,
    /// When this leadership began, or a node last registered or was suspect.
    stirred: Option<Moment>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pending {
    Fencing(NodeId, Incarnation),
    Receipt(NodeId, Incarnation),
    Barrier(NodeId),
    Brake,
    Handover(cluster::ContainerId),
    Release(cluster::DiskId),
    Planned,
}

#[derive(Default)]
struct Planning {
    /// Something changed that could lead to a new plan.
    wanted: bool,
    under_way: bool,
    last: Option<Moment>,
    suspects: BTreeSet<NodeId>,
}

/// What a duty reads and writes.
pub struct Draft<'a> {
    pub now: Moment,
    pub wall: WallTime,
    pub me: MemberId,
    pub state: &'a State,
    pub tail: &'a Tail,
    pub leases: &'a Leases,
    /// Commands to propose, in order.
    pub propose: Vec<(Origin, Option<Pending>, Command)>,
    pub effects: Vec<Effect>,
    /// Requests that leadership moves to this member.
    pub transfer: Option<MemberId>,
    /// Requests that the joint configuration is left.
    pub leave_joint: bool,
    /// How long this member has been up, if it began with a log.
    pub cold: Option<Span>,
    /// When the newest applied membership was applied here.
    pub membership_since: Moment,
}

impl Draft<'_> {
    fn ask_voters(&mut self, message: PeerMessage) {
        for voter in self.tail.newest_membership().all_voters() {
            if voter != self.me {
                self.effects.push(Effect::Send { to: voter, message: message.clone() });
            }
        }
    }
}

impl Leadership {
    pub fn is_settled(&self) -> bool {
        self.settled || planted!("own-term-entry-not-awaited")
    }

    /// An entry of the own term is applied.
    pub fn settle(&mut self) {
        if !self.settled {
            self.settled = true;
            self.planning.wanted = true;
            self.silence.look_at_all();
        }
    }

    /// Runs every duty that depends on time.
    pub fn tick(&mut self, draft: &mut Draft<'_>) {
        if !self.is_settled() {
            return;
        }
        self.silence.watch(draft, &mut self.transitions);
        self.planning.wanted |= self.returns.watch(draft.now, draft.state) && !planted!("drain-is-not-resumed");
        self.brake.watch(draft, &self.silence, &mut self.pending_keys);
        self.begin_fencing(draft);
        self.finish_fencing(draft);
        self.overdue.watch(draft, &mut self.pending_keys);
        self.releases.watch(draft, &mut self.pending_keys);
        self.move_for_unheard(draft);
        let joint = draft.tail.membership.is_joint() && !planted!("joint-never-left");
        if joint && !draft.tail.has_unapplied_change() {
            draft.leave_joint = true;
        }
        self.sessions.repeat(draft);
        self.planning.wanted |= self.unheard.watch(draft, &self.silence);
        self.planning.wanted |= self.outages.watch(draft.now, draft.state);
        let suspects = self.silence.suspects();
        if self.stirred.is_none() || !suspects.is_empty() {
            self.stirred = Some(draft.now);
        }
        let unfinished = draft.state.unplaced().next().is_some()
            || draft.state.handovers().next().is_some()
            || draft.state.has_timers()
            || !draft.state.has_level(cluster::level::NEWEST);
        let stale = self.planning.last.is_none_or(|last| draft.now.since(last) >= Span::seconds(1));
        self.planning.wanted |= self.planning.suspects != suspects || (unfinished && stale);
        self.planning.wanted |= stale && cluster::planner::services_wait(draft.state);
        self.planning.wanted |= stale && cluster::planner::drains_wait(draft.state);
        let is_load_stale = self.planning.last.is_some_and(|last| draft.now.since(last) >= LOAD_EVERY);
        self.planning.wanted |= is_load_stale && draft.state.settings().rebalance_moves > 0;
        self.plan(draft);
    }

    /// Returns when to run the duties again, at the latest at `limit`. `None` while a node is silent or being fenced, or a
    /// decision is under way. The other duties count in seconds.
    pub fn idle_until(&self, limit: Moment) -> Option<Moment> {
        let is_idle = self.settled && self.duties.is_empty() && self.pending_keys.is_empty() && !self.planning.wanted;
        self.silence.idle_until(limit).filter(|_| is_idle)
    }

    /// Entries were applied: updates plans, agents and duties.
    pub fn applied(&mut self, draft: &mut Draft<'_>, events: &[Event], outcome: &Outcome) {
        for event in events {
            self.planning.wanted |= !matches!(
                event,
                Event::ContainerAnnotated { .. }
                    | Event::ContainerStarting { .. }
                    | Event::ContainerUnready { .. }
                    | Event::ContainerReady { .. }
            );
            self.outages.applied(draft.now, draft.state, &self.silence, event);
            match event {
                Event::NodeRegistered { node, .. } => {
                    self.stirred = Some(draft.now);
                    self.silence.registered(draft.now, *node);
                    self.returns.registered(draft, &self.silence, *node);
                }
                Event::NodeRemoved { node, .. } => self.silence.forget(*node),
                Event::SettingsChanged { .. } => {
                    self.silence.look_at_all();
                    self.sessions.all_dirty();
                }
                _ => {}
            }
        }
        self.planning.wanted |=
            self.is_settled() && self.returns.watch(draft.now, draft.state) && !planted!("drain-is-not-resumed");
        self.planning.wanted |= services::are_concerned(draft.state, events, outcome);
        self.planning.wanted |= draft.state.is_going_off() && outcome.is_ok();
        self.planning.wanted |= disks::are_concerned(draft.state, outcome);
        self.planning.wanted |= mirrors::are_concerned(draft.state, outcome);
        self.sessions.applied(draft.state, events, outcome);
    }

    /// Pushes and plans once, after all entries of a turn are applied.
    pub fn settled_turn(&mut self, draft: &mut Draft<'_>) {
        if self.is_settled() {
            self.sessions.push(draft);
            self.plan(draft);
        }
    }

    fn plan(&mut self, draft: &mut Draft<'_>) {
        let in_flight = self.pending_keys.contains(&Pending::Planned);
        if !self.planning.wanted || self.planning.under_way || in_flight {
            return;
        }
        let suspects = self.silence.suspects();
        self.planning = Planning { wanted: false, under_way: true, last: Some(draft.now), suspects: suspects.clone() };
        self.outages.watch(draft.now, draft.state);
        let state = Box::new(draft.state.clone());
        draft.effects.push(Effect::Plan {
            state,
            observed: Observed {
                suspects,
                flapping: self.flapping(draft.wall),
                unheard: self.unheard.nodes(),
                awaited_losses: self.outages.awaited(),
                awaited_nodes: self.returns.awaited(),
                unreported: self.returns.unreported(),
                awaits_proof: self.returns.awaits_proof(),
                read_by_all: None,
                loads: Arc::default(),
                is_calm: self.stirred.is_some_and(|at| draft.now.since(at) >= CALM_AFTER),
            },
            now: draft.wall,
        });
    }

    /// A plan is ready. All its commands are proposed; `apply` checks each against the state at that time.
    pub fn planned(&mut self, plan: cluster::planner::Plan, draft: &mut Draft<'_>) {
        self.planning.under_way = false;
        let count = plan.commands.len();
        for (at, command) in plan.commands.into_iter().enumerate() {
            let last = at + 1 == count;
            draft.propose.push((Origin::Duty, last.then_some(Pending::Planned), command));
        }
        if count > 0 {
            self.pending_keys.insert(Pending::Planned);
        }
    }

    /// The proposal of a duty got this index.
    pub fn proposed(&mut self, index: u64, key: Pending) {
        self.pending.insert(index, key);
    }

    /// The proposal was dropped before it got an index.
    pub fn dropped(&mut self, key: &Pending) {
        if planted!("dropped-proposal-stays-pending") {
            return;
        }
        self.pending_keys.remove(key);
        if let Pending::Barrier(node) = key
            && let Some(duty) = self.duties.get_mut(node)
        {
            duty.barrier_dropped();
        }
    }

    /// The entry at `index` was applied, as proposed or replaced by another one. What waited for it may be tried again.
    pub fn entry_done(&mut self, index: u64, now: Moment) {
        while let Some(first) = self.pending.first_entry().filter(|first| *first.key() <= index) {
            let (at, key) = first.remove_entry();
            self.pending_keys.remove(&key);
            if let Pending::Receipt(node, incarnation) = key {
                // Taken or refused: a proof that the state refuses does not get better by repetition.
                self.confirmed.remove(&(node, incarnation));
            }
            if let Pending::Barrier(node) = key
                && let Some(duty) = self.duties.get_mut(&node)
            {
                duty.barrier_applied(at, now);
            }
        }
    }

    /// This member's clock stood still. Waits begin again, and the gap is no evidence against any node *(a2)*.
    pub fn stalled(&mut self) {
        self.duties.clear();
        self.silence.stalled();
        self.brake.stalled();
        self.overdue.stalled();
        self.releases = disks::Releases::default();
    }

    /// Stops leading. Every session ends, and every duty passes to the next leader.
    pub fn resign(&mut self) -> Vec<Link> {
        let links = self.sessions.links();
        let transitions = std::mem::take(&mut self.transitions);
        *self = Leadership { transitions, ..Leadership::default() };
        links
    }

    /// A voter reports how long ago it acknowledged the nodes in question.
    pub fn ages(&mut self, now: Moment, asked: (MemberId, u64), ages: &[NodeAge], start: (bool, Span)) {
        self.silence.answered(now, asked, ages, start);
    }

    /// Returns the view of each node that is not plainly healthy.
    pub fn views(&self, wall: WallTime) -> BTreeMap<NodeId, NodeView> {
        let mut views = self.silence.views();
        if self.is_settled() {
            self.flapping(wall).into_iter().for_each(|node| views.entry(node).or_default().flapping = true);
            self.returns.awaited().into_iter().for_each(|node| views.entry(node).or_default().is_awaited = true);
        }
        views
    }

    /// Returns nodes that were suspect this often within [`FLAPS_WITHIN`], until [`FLAPS_FOR`] after the last time.
    /// Counts only what this member saw while it led.
    fn flapping(&self, wall: WallTime) -> BTreeSet<NodeId> {
        let mut times: BTreeMap<NodeId, Vec<WallTime>> = BTreeMap::new();
        for seen in self.transitions.iter().rev().filter(|seen| seen.what == Seen::Suspected) {
            times.entry(seen.node).or_default().push(seen.at);
        }
        let flaps = |times: &[WallTime]| {
            let (Some(last), Some(first)) = (times.first(), times.get(FLAPS - 1)) else { return false };
            last.is_within(FLAPS_FOR, wall) && first.is_within(FLAPS_WITHIN, *last)
        };
        times.into_iter().filter(|(_, times)| flaps(times)).map(|(node, _)| node).collect()
    }

    /// Returns the containers that their nodes should have stopped by now.
    pub fn overdue_stops(&self) -> Vec<cluster::ContainerId> {
        self.overdue.stops().to_vec()
    }

    pub fn transitions(&self) -> Vec<Transition> {
        self.transitions.iter().cloned().collect()
    }

    /// If a majority has heard a node for two leases and this leader has not, a member that hears the node takes over
    /// *(b16)*. If this member still leads a lease later, the transfer failed, because that member was out of reach or
    /// its disk stood still. Then another member is asked.
    fn move_for_unheard(&mut self, draft: &mut Draft<'_>) {
        let lease = draft.state.settings().terms.lease;
        let recently = self.moved_for_node.is_some_and(|(moved, _)| draft.now.since(moved) < lease);
        if recently || draft.transfer.is_some() {
            return;
        }
        let in_vain = self.moved_for_node.map(|(_, to)| to);
        if let Some(to) = self.silence.heard_elsewhere(draft, in_vain) {
            self.moved_for_node = Some((draft.now, to));
            draft.transfer = Some(to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_falls_silent_again_and_again_is_known_for_it_for_a_while() {
        let (node, other, incarnation) = (NodeId(1), NodeId(2), Incarnation(3));
        let minute = |minute: u64| WallTime(1_000_000_000 + minute * 60_000);
        let seen = |(node, at, what)| Transition { at: minute(at), node, incarnation, what };
        let transitions = [
            (node, 0, Seen::Suspected),
            (node, 1, Seen::HeardAgain),
            (other, 5, Seen::Suspected),
            (node, 70, Seen::Suspected),
            (other, 71, Seen::Suspected),
            (node, 90, Seen::Suspected),
            (other, 120, Seen::Suspected),
        ];
        let mut leadership = Leadership { transitions: transitions.map(seen).into(), ..Leadership::default() };
        assert_eq!(leadership.flapping(minute(121)), BTreeSet::new(), "not three times within an hour");
        leadership.transitions.push_back(seen((node, 125, Seen::Suspected)));
        assert_eq!(leadership.flapping(minute(125)), BTreeSet::from([node]));
        assert!(leadership.views(minute(125)).is_empty(), "whoever does not lead says nothing of nodes");
        leadership.settled = true;
        assert!(leadership.views(minute(125))[&node].flapping);
        leadership.resign();
        assert_eq!(leadership.flapping(minute(240)), BTreeSet::from([node]), "it leads again, and remembers");
        assert_eq!(leadership.flapping(minute(125 + 121)), BTreeSet::new());
    }
}
