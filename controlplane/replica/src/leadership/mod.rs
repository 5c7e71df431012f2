//! The duties of a leader: notice silent nodes, fence them with proof, plan, and tell agents what is decided.
//!
//! A duty proposes commands. A proposal may be lost, so each duty proposes again until the state shows the result.
//! Everything here is kept only in the leader's memory. A new leader begins with nothing and asks every voter. Anything
//! that must survive a change of leader is in the log *(2)*.
//!
//! Marks such as *(2)* and *(a1)* refer to the rules in docs/internals/design/leases.md.

mod brake;
mod fencing;
mod handovers;
mod returns;
mod sessions;
mod desired;
mod agent_messages;
mod reports;
mod services;
mod disks;
mod mirrors;
mod san;
mod silence;
mod outages;
mod planning;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster::agent::ToAgent;
use cluster::command::Command;
use cluster::{Event, Incarnation, MemberId, Moment, NodeId, Outcome, Proof, Span, State, WallTime};
use planted::planted;

use crate::leadership::brake::BrakeWatch;
use crate::leadership::fencing::Duty;
use crate::leadership::handovers::Overdue;
use crate::leadership::planning::Planning;
use crate::leadership::sessions::Sessions;
use crate::leadership::silence::Silence;
use crate::leases::Leases;
use crate::log::Tail;
use crate::message::{NodeAge, PeerMessage};
use crate::proposals::Origin;
use crate::{Effect, Link};

/// Interval at which voters are asked about nodes that are silent or being fenced. It is a fraction of the shortest
/// lease margin.
const ASK_EVERY: Span = Span::millis(60);
/// Number of changes of the leader's view that are kept for display.
const TRANSITIONS: usize = 256;

/// A node that becomes suspect `FLAPS` times within `FLAPS_WITHIN` counts as flapping for `FLAPS_FOR`. Placement avoids
/// it while other nodes are healthy. Source: docs/guides/placement.md, and Windows failover clustering.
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
    /// All nodes were away, and this node is not back yet. Its containers wait briefly for it before they are placed
    /// elsewhere.
    pub is_awaited: bool,
    /// A majority of the voters has not acknowledged the node for at least this long. `None` while too few have
    /// answered.
    pub majority_age: Option<Span>,
    /// The reason why the node is not being fenced despite its silence, if there is one.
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
    /// Whether an entry of this leader's term has been applied. Only then may the leader plan, push, fence and answer
    /// agents.
    settled: bool,
    silence: Silence,
    duties: BTreeMap<NodeId, Duty>,
    /// The proofs from successful fence methods. Each is kept until it is applied, so that a dropped proposal can be
    /// repeated.
    confirmed: BTreeMap<(NodeId, Incarnation), Proof>,
    /// The fenced incarnations with waiting containers, for which this leader has started the fence methods.
    switched_off: BTreeSet<(NodeId, Incarnation)>,
    brake: BrakeWatch,
    overdue: Overdue,
    releases: disks::Releases,
    unheard: services::Unheard,
    outages: outages::Outages,
    returns: returns::Returns,
    sessions: Sessions,
    /// Keyed by log index: the proposals of duties that are appended and not applied yet.
    pending: BTreeMap<u64, Pending>,
    /// All proposals of duties that are under way, so that none is made twice. A key is removed when its entry is
    /// applied or its proposal is dropped.
    pending_keys: BTreeSet<Pending>,
    planning: Planning,
    transitions: VecDeque<Transition>,
    /// The last attempt to move leadership because of a node that this member does not hear *(b16)*.
    last_transfer: Option<Transfer>,
    /// The latest of these moments: this leadership began, a node registered, a node was suspect.
    calm_since: Option<Moment>,
}

#[derive(Clone, Copy)]
struct Transfer {
    at: Moment,
    to: MemberId,
}

/// Identifies a proposal that must not be made again while it is under way.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pending {
    Fencing(NodeId, Incarnation),
    Receipt(NodeId, Incarnation),
    /// The receipt from a fence method. It has a key of its own, because it must not be dropped for a weaker receipt
    /// that is under way: only it releases `keep` containers.
    Confirmation(NodeId, Incarnation),
    Barrier(NodeId),
    Brake,
    Handover(cluster::ContainerId),
    Release(cluster::DiskId),
    Planned,
}

/// The inputs and outputs of a duty.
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
    /// The uptime of this member, if it was restarted with an existing log. `None` for a newly added member.
    pub cold: Option<Span>,
    /// When the newest applied membership was applied here.
    pub membership_since: Moment,
}

impl Draft<'_> {
    fn propose(&mut self, command: Command) {
        self.propose.push((Origin::Duty, None, command));
    }

    /// Proposes `command`, unless a proposal with this key is under way. Returns whether it did.
    fn propose_once(&mut self, pending: &mut BTreeSet<Pending>, key: Pending, command: Command) -> bool {
        let is_new = pending.insert(key.clone());
        if is_new {
            self.propose.push((Origin::Duty, Some(key), command));
        }
        is_new
    }

    fn tell_agent(&mut self, link: Link, message: ToAgent) {
        self.effects.push(Effect::ToAgent { link, message });
    }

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

    /// Notes that an entry of this leader's term has been applied.
    pub fn settle(&mut self) {
        if !self.settled {
            self.settled = true;
            self.planning.wanted = true;
            self.silence.look_at_all();
        }
    }

    /// Runs every duty that depends on time.
    pub fn tick(&mut self, draft: &mut Draft<'_>) {
        // Until an entry of this leader's term is applied, the state may lack entries that earlier leaders have
        // committed.
        if !self.is_settled() {
            return;
        }

        self.silence.watch(draft, &mut self.transitions);
        self.end_waits_for_nodes(draft);
        // The brake comes before fencing, so that it has counted all silent nodes before the first one is fenced.
        self.brake.watch(draft, &self.silence, &mut self.pending_keys);
        self.begin_fencing(draft);
        self.finish_fencing(draft);

        self.overdue.watch(draft, &mut self.pending_keys);
        self.releases.watch(draft, &mut self.pending_keys);
        self.transfer_if_node_is_unheard(draft);

        // Finish an open membership change, whichever leader began it. Otherwise a change of leader would leave it open
        // for ever *(b15)*.
        let is_joint = draft.tail.membership.is_joint() && !planted!("joint-never-left");
        if is_joint && !draft.tail.has_unapplied_change() {
            draft.leave_joint = true;
        }

        self.sessions.resend_unacknowledged(draft);
        self.want_plan_after_tick(draft);
        self.plan(draft);
    }

    /// Returns the moment until which the duties need no tick, at the latest `limit`. Returns `None` if they need every
    /// tick: a node is silent or being fenced, a proposal is under way, or a plan is wanted. The other timers count in
    /// seconds, so `limit` is precise enough for them.
    pub fn idle_until(&self, limit: Moment) -> Option<Moment> {
        let has_work = !self.duties.is_empty() || !self.pending_keys.is_empty() || self.planning.wanted;
        if !self.settled || has_work {
            return None;
        }
        self.silence.idle_until(limit)
    }

    /// Entries were applied: updates plans, agents and duties.
    pub fn applied(&mut self, draft: &mut Draft<'_>, events: &[Event], outcome: &Outcome) {
        for event in events {
            self.outages.applied(draft.now, draft.state, &self.silence, event);
            match event {
                Event::NodeRegistered { node, .. } => {
                    self.calm_since = Some(draft.now);
                    self.silence.registered(draft.now, *node);
                    self.returns.registered(draft, &self.silence, *node);
                }
                Event::NodeRemoved { node, .. } => self.silence.forget(*node),
                // The lease terms may have changed. They set the suspicion time, and are part of every desired set.
                Event::SettingsChanged { .. } => {
                    self.silence.look_at_all();
                    self.sessions.mark_all();
                }
                _ => {}
            }
        }
        if self.is_settled() {
            self.end_waits_for_nodes(draft);
        }
        self.want_plan_after_entry(draft.state, events, outcome);
        self.sessions.applied(draft.state, events, outcome);
    }

    /// Pushes and plans once, after all entries of a turn are applied.
    pub fn settled_turn(&mut self, draft: &mut Draft<'_>) {
        if self.is_settled() {
            self.sessions.push(draft);
            self.plan(draft);
        }
    }

    /// Records the log index at which a duty's proposal was appended.
    pub fn proposed(&mut self, index: u64, key: Pending) {
        self.pending.insert(index, key);
    }

    /// Forgets a proposal that was dropped before it reached the log, so that its duty can make it again.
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

    /// Ends all pending proposals up to the log `index`, which has just been applied. Each was either applied or
    /// replaced by another entry, and its duty may now propose it again.
    pub fn entry_done(&mut self, index: u64, now: Moment) {
        while let Some(oldest) = self.pending.first_entry()
            && *oldest.key() <= index
        {
            let key = oldest.remove();
            self.pending_keys.remove(&key);
            match key {
                // The proof is forgotten even if the state refused it, because the state would refuse it again.
                Pending::Confirmation(node, incarnation) => {
                    self.confirmed.remove(&(node, incarnation));
                }
                Pending::Barrier(node) => {
                    if let Some(duty) = self.duties.get_mut(&node) {
                        duty.barrier_applied(now);
                    }
                }
                _ => {}
            }
        }
    }

    /// Restarts all waits after this member has stalled. It heard nothing during the stall, so that time must not count
    /// against any node *(a2)*.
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

    /// Records a voter's answer: how long ago it last acknowledged each of the silent nodes.
    pub fn ages(
        &mut self,
        now: Moment,
        (from, round): (MemberId, u64),
        ages: &[NodeAge],
        (began_with_log, up_for): (bool, Span),
    ) {
        self.silence.answered(now, (from, round), ages, (began_with_log, up_for));
    }

    /// Returns the view of each node that is not plainly healthy.
    pub fn views(&self, wall: WallTime) -> BTreeMap<NodeId, NodeView> {
        let mut views = self.silence.views();
        if !self.is_settled() {
            return views;
        }
        for node in self.flapping(wall) {
            views.entry(node).or_default().flapping = true;
        }
        for node in self.returns.awaited() {
            views.entry(node).or_default().is_awaited = true;
        }
        views
    }

    /// Returns the nodes that became suspect [`FLAPS`] times within [`FLAPS_WITHIN`]. A node stays in the result for
    /// [`FLAPS_FOR`] after the last time. Counts only the suspicions that this member saw as leader.
    fn flapping(&self, wall: WallTime) -> BTreeSet<NodeId> {
        let mut suspected_at: BTreeMap<NodeId, Vec<WallTime>> = BTreeMap::new();
        for transition in self.transitions.iter().rev() {
            if transition.what == Seen::Suspected {
                suspected_at.entry(transition.node).or_default().push(transition.at);
            }
        }

        let mut flapping = BTreeSet::new();
        for (node, newest_first) in suspected_at {
            let Some(&first_flap) = newest_first.get(FLAPS - 1) else { continue };
            let last_flap = newest_first[0];
            let is_recent = last_flap.is_within(FLAPS_FOR, wall);
            let is_frequent = first_flap.is_within(FLAPS_WITHIN, last_flap);
            if is_recent && is_frequent {
                flapping.insert(node);
            }
        }
        flapping
    }

    /// Returns the containers that their nodes should have stopped by now.
    pub fn overdue_stops(&self) -> Vec<cluster::ContainerId> {
        self.overdue.stops().to_vec()
    }

    pub fn transitions(&self) -> Vec<Transition> {
        self.transitions.iter().cloned().collect()
    }

    /// Passes leadership on if a majority hears a node that this member has not heard for two leases *(b16)*. Such a
    /// node keeps its lease and is not fenced, but it cannot reach this leader to get orders.
    fn transfer_if_node_is_unheard(&mut self, draft: &mut Draft<'_>) {
        let lease = draft.state.settings().terms.lease;
        let has_just_tried = self.last_transfer.is_some_and(|transfer| draft.now.since(transfer.at) < lease);
        if has_just_tried || draft.transfer.is_some() {
            return;
        }
        // If there was an earlier transfer, it has failed, because this member still leads one lease duration later.
        // Its target was out of reach or had a stalled disk, so prefer another member now.
        let failed_target = self.last_transfer.map(|transfer| transfer.to);
        if let Some(to) = self.silence.heard_elsewhere(draft, failed_target) {
            self.last_transfer = Some(Transfer { at: draft.now, to });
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
