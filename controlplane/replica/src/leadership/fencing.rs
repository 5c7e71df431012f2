//! Begins the fencing of a node when a majority reports its silence, and finishes every open fencing, whichever leader
//! began it *(2)*.
//! Proposes `BeginFencing` and `RecordFenced`. Answers of voters and waits are known to the leader only. A new leader,
//! or one whose clock stood still, asks and waits again. See docs/reference/guarantees.md.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use cluster::command::Command;
use cluster::{
    Assignment, Brake, FenceCause, Health, Incarnation, MemberId, Moment, NodeId, Order, Proof, Span, State,
};
use planted::planted;
use record::LogPoint;

use super::{ASK_EVERY, Draft, Leadership, Pending};
use crate::Effect;
use crate::message::PeerMessage;
use crate::proposals::Origin;

/// One open fencing.
pub struct Duty {
    incarnation: Incarnation,
    fencing: LogPoint,
    /// Rounds are numbered, so that an answer to an earlier question does not count.
    round: u64,
    since: Moment,
    asked: Option<Moment>,
    /// Keyed by voter: when the last lease that it may have helped to grant is over, by this member's clock.
    over_at: BTreeMap<MemberId, Moment>,
    barrier: Option<Barrier>,
}

/// An entry of the own term that was appended after the fencing was applied. A full W is waited from its commit *(a1)*.
struct Barrier {
    membership: u64,
    index: Option<u64>,
    applied: Option<Moment>,
}

impl Duty {
    pub fn barrier_dropped(&mut self) {
        self.barrier = None;
    }

    pub fn barrier_applied(&mut self, index: u64, now: Moment) {
        if let Some(barrier) = &mut self.barrier
            && barrier.applied.is_none()
        {
            barrier.index = Some(index);
            barrier.applied = Some(now);
        }
    }
}

impl Leadership {
    pub(super) fn begin_fencing(&mut self, draft: &mut Draft<'_>) {
        let settings = draft.state.settings();
        let mut longest = settings.terms_fading.iter().map(|terms| terms.lease).fold(settings.terms.lease, Ord::max);
        if planted!("fencing-at-suspicion") {
            longest = settings.terms.suspicion();
        }
        let silent: Vec<(NodeId, Incarnation, Span)> = self.silence.older_than(longest).collect();
        if silent.is_empty() {
            return;
        }
        let for_all = self.held_back(draft);
        let outage = self.returns.outage(draft, &self.silence);
        for (node, incarnation, age) in silent {
            let held_back = match () {
                () if for_all.is_some() => for_all,
                () if self.silence.may_be_booting(draft, node) => {
                    Some("the whole cluster has just started, and the node may still be booting")
                }
                () if outage.is_some_and(|ago| age > ago) => {
                    Some("all nodes have lost their lease, and this one may be about to register")
                }
                () => None,
            };
            self.silence.hold_back(node, held_back);
            let pending = Pending::Fencing(node, incarnation);
            if held_back.is_none() && self.pending_keys.insert(pending.clone()) {
                let command = Command::BeginFencing { node, incarnation, cause: FenceCause::Silence };
                draft.propose.push((Origin::Duty, Some(pending), command));
                self.note_power_cut(draft, node, incarnation);
                if planted!("fence-method-before-fencing") {
                    draft.effects.push(Effect::Fence { node, incarnation });
                }
            }
        }
    }

    /// Follows the beginning of a fencing, which blames a container that was started on the node lately.
    pub(super) fn note_power_cut(&self, draft: &mut Draft<'_>, node: NodeId, incarnation: Incarnation) {
        let matters = draft.state.has_level(cluster::level::READINESS) && draft.state.claim_count(node) > 0;
        if matters
            && self.silence.ended_with_members(draft, node, incarnation)
            && !planted!("power-cut-blames-a-container")
        {
            draft.propose.push((Origin::Duty, None, Command::Power(cluster::PowerCommand::NotePowerCut { node })));
        }
    }

    /// Returns why no fencing may begin on time alone now.
    fn held_back(&self, draft: &Draft<'_>) -> Option<&'static str> {
        let membership = draft.tail.newest_membership();
        let fewest = if membership.is_joint() {
            membership.voters.len().min(membership.outgoing.len())
        } else {
            membership.voters.len()
        };
        if fewest < 3 && !planted!("small-cluster-fences") {
            return Some("the cluster has fewer than three voters, so silence alone fences no node");
        }
        if draft.tail.has_unapplied_change() {
            return Some("a membership change is not applied yet");
        }
        if draft.state.brake() != Brake::Off || self.brake.trips(draft) {
            return Some("the brake is on: too many nodes fell silent together");
        }
        if !self.brake.knows(draft) && !planted!("brake-never-trips") {
            return Some("the leader is new and first asks the voters which other nodes are silent");
        }
        None
    }

    pub(super) fn finish_fencing(&mut self, draft: &mut Draft<'_>) {
        let open: Vec<(NodeId, Incarnation, u64)> = draft
            .state
            .fencing()
            .filter_map(|node| match &node.health {
                Health::Fencing { incarnation, begun, .. } => Some((node.id, *incarnation, begun.0)),
                _ => None,
            })
            .filter(|(_, _, index)| {
                !planted!("open-fencing-is-the-beginners")
                    || draft.tail.term(*index) == Some(draft.tail.hard_state.term)
            })
            .collect();
        self.duties.retain(|node, duty| open.iter().any(|(id, of, _)| id == node && *of == duty.incarnation));
        self.confirmed.retain(|(node, incarnation), _| open.iter().any(|(id, of, _)| id == node && of == incarnation));
        for (node, incarnation, index) in open {
            if let Entry::Vacant(place) = self.duties.entry(node) {
                let term = draft.tail.term(index).unwrap_or(0);
                let fencing = LogPoint { index, term };
                place.insert(Duty::new(draft.now, incarnation, fencing));
                // Proof about the boot that is known here says nothing of a later boot.
                if !draft.state.node(node).is_some_and(|node| node.may_serve_elsewhere()) {
                    draft.effects.push(Effect::Fence { node, incarnation });
                }
            }
            self.finish(draft, node);
        }
    }

    fn finish(&mut self, draft: &mut Draft<'_>, node: NodeId) {
        let Some(duty) = self.duties.get_mut(&node) else { return };
        if let Some(proof) = self.confirmed.get(&(node, duty.incarnation)) {
            let receipt = Pending::Receipt(node, duty.incarnation);
            if !draft.tail.has_unapplied_change() && self.pending_keys.insert(receipt.clone()) {
                let command = Command::RecordFenced { node, incarnation: duty.incarnation, proof: proof.clone() };
                draft.propose.push((Origin::Duty, Some(receipt), command));
            }
            return;
        }
        let proves = draft.state.node(node).is_some_and(|node| node.lease_proves_end());
        if !proves || draft.tail.has_unapplied_change() {
            return;
        }
        duty.ask(draft, node);
        let receipt = Pending::Receipt(node, duty.incarnation);
        if let Some(voters) = duty.is_over(draft, node, &mut self.pending_keys)
            && self.pending_keys.insert(receipt.clone())
        {
            let proof = Proof::LeaseOver { voters, waited: draft.now.since(duty.since) };
            let command = Command::RecordFenced { node, incarnation: duty.incarnation, proof };
            draft.propose.push((Origin::Duty, Some(receipt), command));
        }
    }

    /// A fence method succeeded for exactly this incarnation, whose fencing is open.
    pub fn confirmed(&mut self, node: NodeId, incarnation: Incarnation, proof: Proof) {
        self.confirmed.insert((node, incarnation), proof);
    }

    /// The end of the lease was proven first. Containers that keep running without a lease still wait for this proof.
    pub fn confirmed_late(&mut self, node: NodeId, incarnation: Incarnation, proof: Proof, draft: &mut Draft<'_>) {
        if self.settled && awaits_receipt(draft.state, node, incarnation) {
            draft.propose.push((Origin::Duty, None, Command::RecordFenced { node, incarnation, proof }));
        }
    }

    /// A voter reports for how long the last lease that it may have helped to grant can still be valid.
    pub fn remaining(
        &mut self,
        now: Moment,
        from: MemberId,
        (node, incarnation, fencing, round): (NodeId, Incarnation, LogPoint, u64),
        remaining: Span,
        drift_ppm: u32,
    ) {
        if let Some(duty) = self.duties.get_mut(&node)
            && duty.incarnation == incarnation
            && duty.fencing == fencing
            && duty.round == round
        {
            // The voter measured by its own clock, and this member waits by its own, which may run faster.
            let drift = if planted!("drift-forgotten") { 0 } else { u64::from(drift_ppm) };
            let over_at = now + remaining.scaled_up(1_000_000 + drift, 1_000_000 - drift);
            // After the refusal nothing more is granted, so a shorter answer is simply more accurate.
            duty.over_at.entry(from).and_modify(|known| *known = over_at.min(*known)).or_insert(over_at);
        }
    }
}

/// Whether something on `node` may still run under `incarnation`, although that incarnation is over.
pub(super) fn awaits_receipt(state: &State, node: NodeId, incarnation: Incarnation) -> bool {
    let awaits = |assignment: &Assignment| {
        assignment.incarnation == incarnation && matches!(assignment.order, Order::AwaitingReceipt { .. })
    };
    state.claims(node).any(|(container, _)| container.assignment().is_some_and(awaits))
}

impl Duty {
    fn new(now: Moment, incarnation: Incarnation, fencing: LogPoint) -> Duty {
        // The moment distinguishes the questions of this duty from those of one that was given up after a stall.
        Duty { incarnation, fencing, round: now.0, since: now, asked: None, over_at: BTreeMap::new(), barrier: None }
    }

    fn ask(&mut self, draft: &mut Draft<'_>, node: NodeId) {
        let longest = draft.state.settings().longest_wait();
        let own = draft.leases.remaining(draft.now, node, self.incarnation, longest);
        self.over_at.insert(draft.me, draft.now + own);
        let complete = draft.tail.newest_membership().all_voters().iter().all(|id| self.over_at.contains_key(id));
        let due = self.asked.is_none_or(|asked| draft.now.since(asked) >= ASK_EVERY);
        if due && !complete {
            self.asked = Some(draft.now);
            draft.ask_voters(PeerMessage::AskRemaining {
                round: self.round,
                node,
                incarnation: self.incarnation,
                fencing: self.fencing,
            });
        }
    }

    /// Returns the majority for which every lease is over; `None` while there is none.
    fn is_over(
        &mut self,
        draft: &mut Draft<'_>,
        node: NodeId,
        pending: &mut std::collections::BTreeSet<Pending>,
    ) -> Option<Arc<[MemberId]>> {
        let membership = draft.tail.newest_membership();
        let over = |member: MemberId| self.over_at.get(&member).is_some_and(|at| *at <= draft.now);
        let earliest = membership.majority_value(|member| self.over_at.get(&member).copied().map(Reverse))?.0;
        if earliest > draft.now {
            return None;
        }
        let voters = membership.all_voters().into_iter().filter(|member| over(*member)).collect();
        let drift = u64::from(draft.state.settings().terms.drift_ppm);
        let full = draft.state.settings().longest_wait().scaled_up(1_000_000 + drift, 1_000_000 - drift);
        let young = membership.index > 0 && draft.now.since(draft.membership_since) < full;
        let settled = !membership.is_joint() && !young && self.barrier.is_none();
        if settled || planted!("young-membership-not-waited") {
            return Some(voters);
        }
        // The current membership is newer than what voters remember of the one before. So a full W is waited, from an
        // entry of this leader that every voter that could still acknowledge has behind the refusal.
        if self.barrier.as_ref().is_none_or(|barrier| barrier.membership != membership.index) {
            if !pending.insert(Pending::Barrier(node)) {
                return None;
            }
            self.barrier = Some(Barrier { membership: membership.index, index: None, applied: None });
            draft.propose.push((Origin::Duty, Some(Pending::Barrier(node)), Command::Settle));
            return None;
        }
        let waited = self.barrier.as_ref().and_then(|barrier| barrier.applied)?;
        (draft.now.since(waited) >= full).then_some(voters)
    }
}
