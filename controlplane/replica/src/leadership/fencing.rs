//! Begins the fencing of a node when a majority reports its silence, and finishes every open fencing, whichever leader
//! began it *(2)*.
//!
//! Proposes `BeginFencing` and `RecordFenced`. The voters' answers and the timers are kept only in the leader's memory.
//! A new leader, or a leader that has stalled, asks and waits again. See docs/reference/guarantees.md.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::command::Command;
use cluster::{
    Assignment, Brake, FenceCause, Health, Incarnation, MemberId, Moment, NodeId, Order, Proof, Span, State,
};
use planted::planted;
use record::LogPoint;

use super::silence::SilentNode;
use super::{ASK_EVERY, Draft, Leadership, Pending};
use crate::Effect;
use crate::message::PeerMessage;

/// The leader's progress towards the proof of one open fencing.
pub struct Duty {
    incarnation: Incarnation,
    /// The entry that began the fencing.
    fencing: LogPoint,
    /// Identifies the questions of this duty, so that an answer to an earlier duty does not count.
    round: u64,
    started_at: Moment,
    asked_at: Option<Moment>,
    /// For each voter, the end of the last lease that the voter may have helped to grant, by this member's clock.
    lease_ends: BTreeMap<MemberId, Moment>,
    barrier: Option<Barrier>,
}

/// A log entry that this leader appends after the fencing is applied. Once the barrier is applied, the leader waits for
/// [`full_wait`] before it proposes the proof *(a1)*.
struct Barrier {
    /// The log index of the membership under which it was proposed.
    membership_index: u64,
    applied_at: Option<Moment>,
}

/// A fencing that the state has begun and for which it has no proof yet.
struct OpenFencing {
    node: NodeId,
    incarnation: Incarnation,
    /// The log index of the entry that began it.
    index: u64,
}

impl Leadership {
    /// Proposes to fence each node that a majority has not heard for a whole lease, or records why it is spared.
    pub(super) fn begin_fencing(&mut self, draft: &mut Draft<'_>) {
        let silent_nodes: Vec<SilentNode> = self.silence.older_than(silence_limit(draft.state)).collect();
        if silent_nodes.is_empty() {
            return;
        }
        let reason_for_all = self.reason_to_spare_all(draft);
        let majority_back_for = self.returns.time_since_majority_returned(draft, &self.silence);
        for silent in silent_nodes {
            let reason = reason_for_all.or_else(|| self.reason_to_spare_node(draft, &silent, majority_back_for));
            self.silence.hold_back(silent.node, reason);
            if reason.is_none() {
                self.fence_for_silence(draft, silent.node, silent.incarnation);
            }
        }
    }

    /// Returns the reason why no node may be fenced for silence now, if there is one.
    fn reason_to_spare_all(&self, draft: &Draft<'_>) -> Option<&'static str> {
        let membership = draft.tail.newest_membership();
        let mut voter_count = membership.voters.len();
        if membership.is_joint() {
            voter_count = voter_count.min(membership.outgoing.len());
        }
        // With fewer than three voters the loss of one member ends every lease, so healthy nodes look silent *(b12)*.
        if voter_count < 3 && !planted!("small-cluster-fences") {
            return Some("the cluster has fewer than three voters, so silence alone fences no node");
        }
        if draft.tail.has_unapplied_change() {
            return Some("a membership change is not applied yet");
        }
        // Respect the brake as soon as it should trip, because the `TripBrake` proposal takes time and can be lost.
        if draft.state.brake() != Brake::Off || self.brake.should_trip(draft) {
            return Some("the brake is on: too many nodes fell silent together");
        }
        if !self.brake.has_watched_long_enough(draft) && !planted!("brake-never-trips") {
            return Some("the leader is new and first asks the voters which other nodes are silent");
        }
        None
    }

    /// Returns the reason why this node must not be fenced for its silence yet, if there is one.
    fn reason_to_spare_node(
        &self,
        draft: &Draft<'_>,
        silent: &SilentNode,
        majority_back_for: Option<Span>,
    ) -> Option<&'static str> {
        if self.silence.may_be_booting(draft, silent.node) {
            return Some("the whole cluster has just started, and the node may still be booting");
        }
        let was_silent_during_outage = majority_back_for.is_some_and(|back_for| silent.majority_age > back_for);
        if was_silent_during_outage {
            return Some("all nodes have lost their lease, and this one may be about to register");
        }
        None
    }

    fn fence_for_silence(&mut self, draft: &mut Draft<'_>, node: NodeId, incarnation: Incarnation) {
        let command = Command::BeginFencing { node, incarnation, cause: FenceCause::Silence };
        let is_proposed = draft.propose_once(&mut self.pending_keys, Pending::Fencing(node, incarnation), command);
        if !is_proposed {
            return;
        }
        self.note_power_cut(draft, node, incarnation);
        // No fence method may start here: the proposal can still be lost, and a power switch would then turn off a node
        // that the state counts as up *(12)*.
        if planted!("fence-method-before-fencing") {
            draft.effects.push(Effect::Fence { node, incarnation });
        }
    }

    /// Proposes `NotePowerCut` if the node went down together with the members. Call it after proposing `BeginFencing`.
    /// That command blames a container that was recently started on the node, which is wrong after a power cut.
    pub(super) fn note_power_cut(&self, draft: &mut Draft<'_>, node: NodeId, incarnation: Incarnation) {
        let is_command_supported = draft.state.has_level(cluster::level::READINESS);
        let has_containers = draft.state.claim_count(node) > 0;
        if !is_command_supported || !has_containers {
            return;
        }
        let was_power_cut = self.silence.ended_with_members(draft, node, incarnation);
        if was_power_cut && !planted!("power-cut-blames-a-container") {
            draft.propose(Command::Power(cluster::PowerCommand::NotePowerCut { node }));
        }
    }

    /// Works towards the proof of every open fencing.
    pub(super) fn finish_fencing(&mut self, draft: &mut Draft<'_>) {
        let open = open_fencings(draft);

        // A duty proves nothing about a later incarnation of its node, so it ends with its fencing.
        self.duties.retain(|node, duty| is_among(&open, *node, duty.incarnation));
        // A weaker proof can end the fencing first. `keep` containers then still wait for the confirmation.
        self.confirmed.retain(|&(node, incarnation), _| {
            is_among(&open, node, incarnation) || awaits_receipt(draft.state, node, incarnation)
        });
        self.propose_confirmations(draft);
        self.switch_off_awaited(draft);

        for fencing in open {
            if !self.duties.contains_key(&fencing.node) {
                self.start_duty(draft, &fencing);
            }
            self.seek_proof(draft, fencing.node);
        }
    }

    /// Takes up a committed fencing, and starts the fence methods of its node *(12)*.
    fn start_duty(&mut self, draft: &mut Draft<'_>, fencing: &OpenFencing) {
        let OpenFencing { node, incarnation, index } = *fencing;
        let term = draft.tail.term(index).unwrap_or(0);
        self.duties.insert(node, Duty::new(draft.now, incarnation, LogPoint { index, term }));

        // After a recovery the node may still work for an earlier generation of the cluster, in a boot that this state
        // does not know. A fence method confirms only that the known boot has ended, so none is started for such a
        // node.
        let may_serve_elsewhere = draft.state.node(node).is_some_and(|node| node.may_serve_elsewhere());
        if !may_serve_elsewhere {
            draft.effects.push(Effect::Fence { node, incarnation });
        }
    }

    /// Starts the fence methods of the fenced nodes whose late writes hold containers back. The leader that began
    /// them may have lost its office before they succeeded.
    fn switch_off_awaited(&mut self, draft: &mut Draft<'_>) {
        let state = draft.state;
        let may_write_late = |node: NodeId| {
            state.claims(node).any(|(container, _)| container.assignment().is_some_and(Assignment::may_write_late))
        };
        let fenced = state.nodes().filter(|node| matches!(node.health, Health::Fenced { .. }));
        let awaited: BTreeSet<_> =
            fenced.filter(|node| may_write_late(node.id)).map(|node| (node.id, node.health.incarnation())).collect();
        for &(node, incarnation) in awaited.difference(&self.switched_off).filter(|it| !self.confirmed.contains_key(it))
        {
            draft.effects.push(Effect::Fence { node, incarnation });
        }
        self.switched_off = awaited;
    }

    /// Proposes `RecordFenced` for each fence method that has succeeded.
    fn propose_confirmations(&mut self, draft: &mut Draft<'_>) {
        // As for every proof, a change of members is applied first *(a1)*.
        if draft.tail.has_unapplied_change() {
            return;
        }
        for (&(node, incarnation), proof) in &self.confirmed {
            let command = Command::RecordFenced { node, incarnation, proof: proof.clone() };
            draft.propose_once(&mut self.pending_keys, Pending::Confirmation(node, incarnation), command);
        }
    }

    /// Proposes `RecordFenced` once every lease of the node is over, unless a fence method has succeeded.
    fn seek_proof(&mut self, draft: &mut Draft<'_>, node: NodeId) {
        let Some(duty) = self.duties.get_mut(&node) else { return };
        // Around a change of members two majorities may not overlap, so no proof is proposed until the change is
        // applied *(a1)*.
        if draft.tail.has_unapplied_change() {
            return;
        }
        let incarnation = duty.incarnation;

        if self.confirmed.contains_key(&(node, incarnation)) {
            return;
        }

        // Waiting proves nothing for a node of class F0, or for a node that may work for an earlier generation of the
        // cluster. Its containers can outlive every lease that this leader knows of.
        let does_time_prove_end = draft.state.node(node).is_some_and(|node| draft.state.lease_proves_end(node));
        if !does_time_prove_end {
            return;
        }

        duty.record_own_lease_end(draft, node);
        duty.ask_for_lease_ends(draft, node);
        let Some(voters) = duty.majority_with_leases_over(draft) else { return };

        if duty.needs_barrier(draft) && !planted!("young-membership-not-waited") {
            duty.propose_barrier_if_missing(draft, node, &mut self.pending_keys);
            if !duty.has_waited_since_barrier(draft) {
                return;
            }
        }

        let proof = Proof::LeaseOver { voters, waited: draft.now.since(duty.started_at) };
        let command = Command::RecordFenced { node, incarnation, proof };
        draft.propose_once(&mut self.pending_keys, Pending::Receipt(node, incarnation), command);
    }

    /// Records that a fence method succeeded for this incarnation. The next tick proposes the proof, if it is needed.
    pub fn confirmed(&mut self, node: NodeId, incarnation: Incarnation, proof: Proof) {
        self.confirmed.insert((node, incarnation), proof);
    }

    /// Records a voter's answer: the time for which the last lease that it may have helped to grant can still be valid.
    pub fn remaining(
        &mut self,
        now: Moment,
        from: MemberId,
        (node, incarnation, fencing, round): (NodeId, Incarnation, LogPoint, u64),
        remaining: Span,
        drift_ppm: u32,
    ) {
        let Some(duty) = self.duties.get_mut(&node) else { return };
        // An answer about another fencing does not show that the voter refuses this incarnation now.
        let answers_this_duty = duty.incarnation == incarnation && duty.fencing == fencing && duty.round == round;
        if !answers_this_duty {
            return;
        }

        // The voter measured by its own clock, and this member waits by its own, which may run faster.
        let drift_ppm = if planted!("drift-forgotten") { 0 } else { drift_ppm };
        let lease_end = now + with_drift(remaining, drift_ppm);

        // A voter answers only after it has stopped renewing the node's lease. So each of its answers is a safe upper
        // bound for the end of the lease, and the earliest end can be kept.
        let known_end = duty.lease_ends.entry(from).or_insert(lease_end);
        *known_end = lease_end.min(*known_end);
    }
}

/// Returns how long a node must be silent before it is fenced: the duration of the longest lease that it may hold. A
/// crashed agent can return within its lease, and fencing sooner would end its containers needlessly *(13)*.
fn silence_limit(state: &State) -> Span {
    let settings = state.settings();
    if planted!("fencing-at-suspicion") {
        return settings.terms.suspicion();
    }
    let earlier_leases = settings.terms_fading.iter().map(|terms| terms.lease);
    earlier_leases.fold(settings.terms.lease, Ord::max)
}

/// Returns all open fencings, whichever leader began them. Otherwise a change of leader would leave a fencing open, and
/// the containers of its node would not fail over *(2)*.
fn open_fencings(draft: &Draft<'_>) -> Vec<OpenFencing> {
    let mut open = Vec::new();
    for node in draft.state.fencing() {
        let Health::Fencing { incarnation, begun, .. } = node.health else { continue };
        if planted!("open-fencing-is-the-beginners") && draft.tail.term(begun.0) != Some(draft.tail.hard_state.term) {
            continue;
        }
        open.push(OpenFencing { node: node.id, incarnation, index: begun.0 });
    }
    open
}

fn is_among(open: &[OpenFencing], node: NodeId, incarnation: Incarnation) -> bool {
    open.iter().any(|fencing| fencing.node == node && fencing.incarnation == incarnation)
}

/// Whether something on `node` may still run under `incarnation`, although that incarnation is over.
pub(super) fn awaits_receipt(state: &State, node: NodeId, incarnation: Incarnation) -> bool {
    for (container, _) in state.claims(node) {
        let Some(assignment) = container.assignment() else { continue };
        if assignment.incarnation == incarnation && matches!(assignment.order, Order::AwaitingReceipt { .. }) {
            return true;
        }
    }
    false
}

impl Duty {
    fn new(now: Moment, incarnation: Incarnation, fencing: LogPoint) -> Duty {
        Duty {
            incarnation,
            fencing,
            // The start time serves as the round number. It differs from the round of an earlier duty that was given up
            // after a stall.
            round: now.0,
            started_at: now,
            asked_at: None,
            lease_ends: BTreeMap::new(),
            barrier: None,
        }
    }

    fn record_own_lease_end(&mut self, draft: &Draft<'_>, node: NodeId) {
        let longest_wait = draft.state.settings().longest_wait();
        let remaining = draft.leases.remaining(draft.now, node, self.incarnation, longest_wait);
        self.lease_ends.insert(draft.me, draft.now + remaining);
    }

    /// Asks the voters until all have answered. A question can be lost, and a voter ignores it until the fencing is
    /// durable in its own log.
    fn ask_for_lease_ends(&mut self, draft: &mut Draft<'_>, node: NodeId) {
        let voters = draft.tail.newest_membership().all_voters();
        let have_all_answered = voters.iter().all(|voter| self.lease_ends.contains_key(voter));
        let has_just_asked = self.asked_at.is_some_and(|asked_at| draft.now.since(asked_at) < ASK_EVERY);
        if have_all_answered || has_just_asked {
            return;
        }
        self.asked_at = Some(draft.now);
        draft.ask_voters(PeerMessage::AskRemaining {
            round: self.round,
            node,
            incarnation: self.incarnation,
            fencing: self.fencing,
        });
    }

    /// Returns the voters whose leases to the node have all ended, if these voters are a majority. The node then has no
    /// lease left: each lease needs a majority too, and any two majorities of one membership share a voter.
    fn majority_with_leases_over(&self, draft: &Draft<'_>) -> Option<Arc<[MemberId]>> {
        let membership = draft.tail.newest_membership();
        if !membership.majority(|voter| self.are_leases_over(voter, draft.now)) {
            return None;
        }
        let mut voters = membership.all_voters();
        voters.retain(|voter| self.are_leases_over(*voter, draft.now));
        Some(voters.into())
    }

    fn are_leases_over(&self, voter: MemberId, now: Moment) -> bool {
        self.lease_ends.get(&voter).is_some_and(|lease_end| *lease_end <= now)
    }

    /// Whether the answers of a majority are not enough for a proof. Around a change of members, a lease may rest on a
    /// majority that has no voter in common with the one that answered *(a1)*.
    fn needs_barrier(&self, draft: &Draft<'_>) -> bool {
        let membership = draft.tail.newest_membership();
        let has_ever_changed = membership.index > 0;
        let has_changed_lately = has_ever_changed && draft.now.since(draft.membership_since) < full_wait(draft.state);
        // A wait that has begun is completed, even if the membership has grown old meanwhile.
        membership.is_joint() || has_changed_lately || self.barrier.is_some()
    }

    /// Proposes a barrier, unless there is one for the newest membership. The barrier follows the fencing in the log,
    /// so once it is committed, no majority can acknowledge the node any more.
    fn propose_barrier_if_missing(&mut self, draft: &mut Draft<'_>, node: NodeId, pending: &mut BTreeSet<Pending>) {
        if self.current_barrier(draft).is_some() {
            return;
        }
        // Record the barrier only if it was really proposed, which is not the case while an earlier barrier is under
        // way. Otherwise the commit of the earlier barrier would start the wait too early.
        let is_proposed = draft.propose_once(pending, Pending::Barrier(node), Command::Settle);
        if is_proposed {
            let membership_index = draft.tail.newest_membership().index;
            self.barrier = Some(Barrier { membership_index, applied_at: None });
        }
    }

    fn has_waited_since_barrier(&self, draft: &Draft<'_>) -> bool {
        let Some(barrier) = self.current_barrier(draft) else { return false };
        let Some(applied_at) = barrier.applied_at else { return false };
        draft.now.since(applied_at) >= full_wait(draft.state)
    }

    /// Returns the barrier, unless the members have changed again since it was proposed.
    fn current_barrier(&self, draft: &Draft<'_>) -> Option<&Barrier> {
        let membership_index = draft.tail.newest_membership().index;
        self.barrier.as_ref().filter(|barrier| barrier.membership_index == membership_index)
    }

    pub fn barrier_dropped(&mut self) {
        self.barrier = None;
    }

    pub fn barrier_applied(&mut self, now: Moment) {
        if let Some(barrier) = &mut self.barrier {
            barrier.applied_at.get_or_insert(now);
        }
    }
}

/// Returns the time, by this member's clock, after which every lease that was granted before has ended. The design
/// documents call this "a full W".
fn full_wait(state: &State) -> Span {
    let settings = state.settings();
    with_drift(settings.longest_wait(), settings.terms.drift_ppm)
}

/// Returns how long to wait on a clock that may run fast, so that `span` has passed on one that may run slow.
fn with_drift(span: Span, drift_ppm: u32) -> Span {
    let drift = u64::from(drift_ppm);
    span.scaled_up(1_000_000 + drift, 1_000_000 - drift)
}
