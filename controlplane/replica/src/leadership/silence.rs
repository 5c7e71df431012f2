//! Finds nodes that have stopped sending heartbeats. A node's *age* at a member is the time since that member last
//! acknowledged a heartbeat of the node. This module uses the leader's own ages, and asks the voters for theirs.
//!
//! It only marks nodes as suspect; `fencing` decides what follows. Nothing here changes the replicated state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster::{Incarnation, LeaseTerms, MemberId, Moment, Node, NodeId, Span};
use planted::planted;

use super::{ASK_EVERY, Draft, NodeView, Seen, TRANSITIONS, Transition};
use crate::message::{NodeAge, PeerMessage};
use crate::raft::HEARTBEAT_TICKS;
use crate::tick::raft_tick;

#[derive(Default)]
pub struct Silence {
    /// When the voters were last asked for ages.
    asked_at: Option<Moment>,
    /// The rounds of the first and the last question of this leadership. A round is the moment at which the question
    /// was asked. Answers to rounds outside this range are ignored.
    rounds: Option<(u64, u64)>,
    /// Keyed by node; only nodes that are silent now.
    silent: BTreeMap<NodeId, Silent>,
    /// Keyed by member: its last answer about its own start.
    starts: BTreeMap<MemberId, MemberStart>,
    /// The nodes that are not silent, ordered by the earliest moment at which each could become suspect. An entry is
    /// valid only if `next_check` has the same moment for its node.
    check_queue: BTreeSet<(Moment, NodeId)>,
    next_check: BTreeMap<NodeId, Moment>,
    must_check_all: bool,
}

#[derive(Default)]
struct Silent {
    incarnation: Incarnation,
    /// Time since this member last acknowledged the node.
    own_age: Span,
    /// Keyed by voter: its answer to the latest question.
    reported: BTreeMap<MemberId, AgeReport>,
    majority_age: Option<Span>,
    held_back: Option<Arc<str>>,
    /// Whether any voter has acknowledged the node since that voter started.
    heard: bool,
}

/// A voter's time since it last acknowledged a node.
#[derive(Debug, PartialEq)]
struct AgeReport {
    age: Span,
    /// A report is dated by its question, because an answer that was delayed would otherwise count as fresh.
    asked_at: Moment,
}

struct MemberStart {
    /// The member was restarted, as opposed to newly added.
    began_with_log: bool,
    up_for: Span,
    answered_at: Moment,
}

/// A voter's uptime, classified to decide whether the whole cluster has just started.
#[derive(PartialEq)]
enum Uptime {
    JustRestarted,
    StayedUp,
    /// The voter has not answered, or it was added to the cluster only recently.
    Unknown,
}

/// A node that a majority of the voters has not heard for at least `majority_age`.
pub struct SilentNode {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub majority_age: Span,
}

impl Silence {
    /// Makes the next tick check every node. Called when a leadership begins, and when the lease terms may have
    /// changed.
    pub fn look_at_all(&mut self) {
        self.must_check_all = true;
    }

    /// A registration counts as a heartbeat.
    pub fn registered(&mut self, now: Moment, node: NodeId) {
        self.silent.remove(&node);
        self.schedule_check(node, now);
    }

    pub fn forget(&mut self, node: NodeId) {
        self.silent.remove(&node);
        self.next_check.remove(&node);
    }

    /// Drops the reports of the voters, which may have heard the nodes while this member stood still *(a2)*.
    pub fn stalled(&mut self) {
        for silent in self.silent.values_mut() {
            silent.reported.clear();
            silent.majority_age = None;
        }
    }

    /// Returns the first moment at which a node could become suspect, at the latest `limit`. Returns `None` if a node
    /// is suspect already, or if all nodes are yet to be checked.
    pub fn idle_until(&self, limit: Moment) -> Option<Moment> {
        if !self.silent.is_empty() || self.must_check_all {
            return None;
        }
        match self.check_queue.first() {
            Some((first_check, _)) => Some(limit.min(*first_check)),
            None => Some(limit),
        }
    }

    pub fn suspects(&self) -> BTreeSet<NodeId> {
        self.silent.keys().copied().collect()
    }

    pub fn is_suspect(&self, node: NodeId) -> bool {
        self.silent.contains_key(&node)
    }

    pub fn views(&self) -> BTreeMap<NodeId, NodeView> {
        let mut views = BTreeMap::new();
        for (node, silent) in &self.silent {
            let view = NodeView {
                silent_for: silent.own_age,
                suspect: true,
                flapping: false,
                is_awaited: false,
                majority_age: silent.majority_age,
                held_back: silent.held_back.clone(),
            };
            views.insert(*node, view);
        }
        views
    }

    /// Records for display why a silent node is not fenced.
    pub fn hold_back(&mut self, node: NodeId, reason: Option<&str>) {
        let Some(silent) = self.silent.get_mut(&node) else { return };
        if silent.held_back.as_deref() != reason {
            silent.held_back = reason.map(Arc::from);
        }
    }

    /// Returns the nodes that a majority has not heard for longer than `age`.
    pub fn older_than(&self, age: Span) -> impl Iterator<Item = SilentNode> {
        let with_majority_age = self.silent.iter().filter_map(|(node, silent)| {
            Some(SilentNode { node: *node, incarnation: silent.incarnation, majority_age: silent.majority_age? })
        });
        with_majority_age.filter(move |silent| silent.majority_age > age)
    }

    /// Finds the nodes that this member does not hear, and asks the other voters about them.
    pub fn watch(&mut self, draft: &mut Draft<'_>, transitions: &mut VecDeque<Transition>) {
        for node in self.take_nodes_to_check(draft) {
            let Some(transition) = self.update_suspicion(draft, node) else { continue };
            if transitions.len() == TRANSITIONS {
                transitions.pop_front();
            }
            transitions.push_back(transition);
        }
        self.update_majority_ages(draft);
        self.ask_for_ages(draft);
    }

    /// Returns the silent nodes, and the nodes whose check is due. A healthy node is checked only shortly before its
    /// suspicion time would run out.
    fn take_nodes_to_check(&mut self, draft: &Draft<'_>) -> BTreeSet<NodeId> {
        if self.must_check_all {
            self.must_check_all = false;
            self.check_queue.clear();
            self.next_check.clear();
            for node in draft.state.nodes() {
                self.schedule_check(node.id, draft.now);
            }
        }

        // Also take the checks that fall due before the next Raft heartbeat. Otherwise an idle leader would wake up
        // once for each healthy node.
        let raft_heartbeat = raft_tick(Some(draft.state)) * HEARTBEAT_TICKS as u64;
        let horizon = draft.now + raft_heartbeat;
        let later_checks = self.check_queue.split_off(&(horizon, NodeId(0)));
        let due_checks = std::mem::replace(&mut self.check_queue, later_checks);

        let mut nodes = self.suspects();
        for (at, node) in due_checks {
            let is_still_scheduled = self.next_check.get(&node) == Some(&at);
            if is_still_scheduled {
                nodes.insert(node);
            }
        }
        nodes
    }

    fn schedule_check(&mut self, node: NodeId, at: Moment) {
        self.next_check.insert(node, at);
        self.check_queue.insert((at, node));
    }

    /// Suspects the node or clears it, by this member's own acknowledgements. Returns the change, if there is one.
    fn update_suspicion(&mut self, draft: &Draft<'_>, id: NodeId) -> Option<Transition> {
        if let Some(node) = draft.state.node(id)
            && let Some(incarnation) = node.up()
        {
            let what = self.update_suspicion_of_up_node(draft, node, incarnation)?;
            return Some(Transition { at: draft.wall, node: id, incarnation, what });
        }
        // A node that is not up has no lease to renew. Its next registration schedules a check again.
        self.forget(id);
        None
    }

    fn update_suspicion_of_up_node(
        &mut self,
        draft: &Draft<'_>,
        node: &Node,
        incarnation: Incarnation,
    ) -> Option<Seen> {
        // A node is judged by the terms that it has acknowledged, because those set the interval of its heartbeats.
        let cluster_terms = draft.state.settings().terms;
        let node_terms = node.facts.as_ref().map_or(cluster_terms, |facts| facts.terms);
        // Every member acknowledges heartbeats, not only the leader. So a new leader already knows the age, and needs
        // no grace period.
        let own_age = draft.leases.age(draft.now, node.id, incarnation);
        let suspect = self.silent.get_mut(&node.id).filter(|silent| silent.incarnation == incarnation);

        if own_age <= node_terms.suspicion() {
            let was_suspect = suspect.is_some();
            self.silent.remove(&node.id);
            // The node may be about to switch to the cluster's terms, whose suspicion time can be shorter.
            let time_left = node_terms.suspicion().saturating_sub(own_age);
            self.schedule_check(node.id, draft.now + time_left.min(cluster_terms.suspicion()));
            return was_suspect.then_some(Seen::HeardAgain);
        }

        if let Some(silent) = suspect {
            silent.own_age = own_age;
            return None;
        }
        let heard = draft.leases.has_heard(node.id, incarnation);
        self.silent.insert(node.id, Silent { incarnation, own_age, heard, ..Silent::default() });
        // A silent node is checked at every tick, and needs no schedule.
        self.next_check.remove(&node.id);
        Some(Seen::Suspected)
    }

    /// Computes for each silent node how long a majority of the voters has not heard it. Uses the newest membership.
    fn update_majority_ages(&mut self, draft: &Draft<'_>) {
        let membership = draft.tail.newest_membership();
        for silent in self.silent.values_mut() {
            silent.majority_age = membership.majority_value(|voter| silent.age_at(voter, draft));
        }
    }

    fn ask_for_ages(&mut self, draft: &mut Draft<'_>) {
        let has_just_asked = self.asked_at.is_some_and(|asked_at| draft.now.since(asked_at) < ASK_EVERY);
        if self.silent.is_empty() || has_just_asked {
            return;
        }
        self.asked_at = Some(draft.now);
        let round = draft.now.0;
        let first_round = self.rounds.map_or(round, |(first, _)| first);
        self.rounds = Some((first_round, round));
        let nodes = self.silent.iter().map(|(node, silent)| (*node, silent.incarnation)).collect();
        draft.ask_voters(PeerMessage::AskAges { round, nodes });
    }

    /// Takes a voter's answer to the question of `round`.
    pub fn answered(
        &mut self,
        now: Moment,
        (from, round): (MemberId, u64),
        ages: &[NodeAge],
        (began_with_log, up_for): (bool, Span),
    ) {
        // Answers to questions from before this leadership do not count: the ages have changed since, and the voter may
        // have been restarted *(b13)*.
        let Some((first_round, last_round)) = self.rounds else { return };
        if !(first_round..=last_round).contains(&round) {
            return;
        }
        self.starts.insert(from, MemberStart { began_with_log, up_for, answered_at: now });

        let asked_at = Moment(round);
        for answer in ages {
            let Some(silent) = self.silent.get_mut(&answer.node) else { continue };
            if silent.incarnation != answer.incarnation {
                continue;
            }
            // Answers can overtake each other. If an older one won, a node that the voter has heard since could be
            // fenced.
            let has_newer_answer = silent.reported.get(&from).is_some_and(|known| known.asked_at > asked_at);
            if has_newer_answer {
                continue;
            }
            silent.reported.insert(from, AgeReport { age: answer.age, asked_at });
            silent.heard |= answer.heard;
        }
    }

    /// Whether this incarnation went down together with the members, as in a power cut. That is assumed if this member
    /// was restarted, and neither it nor any voter that has answered has heard the incarnation since its own start.
    pub fn ended_with_members(&self, draft: &Draft<'_>, node: NodeId, incarnation: Incarnation) -> bool {
        let was_restarted = draft.cold.is_some();
        let is_heard_here = draft.leases.has_heard(node, incarnation);
        let is_heard_by_a_voter = self.silent.get(&node).is_some_and(|silent| silent.heard);
        was_restarted && !is_heard_here && !is_heard_by_a_voter
    }

    /// Whether `node` may still be booting: the whole cluster has just started, and no voter has heard it since.
    pub fn may_be_booting(&self, draft: &Draft<'_>, node: NodeId) -> bool {
        let Some(silent) = self.silent.get(&node) else { return false };
        !silent.heard && self.whole_cluster_started(draft)
    }

    /// Whether a majority of the voters was restarted within the boot grace, and none is known to have stayed up
    /// *(b13)*.
    fn whole_cluster_started(&self, draft: &Draft<'_>) -> bool {
        if planted!("boot-grace-forgotten") {
            return false;
        }
        // A rolling restart does not count. If any voter has stayed up, it has watched the nodes the whole time.
        let membership = draft.tail.newest_membership();
        for voter in membership.all_voters() {
            if self.uptime(draft, voter) == Uptime::StayedUp {
                return false;
            }
        }
        membership.majority(|voter| self.uptime(draft, voter) == Uptime::JustRestarted)
    }

    fn uptime(&self, draft: &Draft<'_>, voter: MemberId) -> Uptime {
        let grace = draft.state.settings().boot_grace;
        if voter == draft.me {
            return match draft.cold {
                Some(up_for) if up_for < grace => Uptime::JustRestarted,
                _ => Uptime::StayedUp,
            };
        }
        let Some(start) = self.starts.get(&voter) else { return Uptime::Unknown };
        let up_for = start.up_for + draft.now.since(start.answered_at);
        if up_for >= grace {
            Uptime::StayedUp
        } else if start.began_with_log {
            Uptime::JustRestarted
        } else {
            Uptime::Unknown
        }
    }

    /// Returns a voter to take over leadership, if a majority hears a node that this member has not heard for two
    /// leases.
    ///
    /// Chooses the voter that heard the node most recently, among those with a fresh answer. `failed_target` is chosen
    /// only if there is no other candidate.
    pub fn heard_elsewhere(&self, draft: &Draft<'_>, failed_target: Option<MemberId>) -> Option<MemberId> {
        if planted!("unheard-node-moves-nobody") {
            return None;
        }
        let terms = draft.state.settings().terms;
        let silent = self.silent.values().find(|silent| silent.is_heard_only_by_others(terms))?;

        let membership = draft.tail.newest_membership();
        let mut candidates = Vec::new();
        for (member, report) in &silent.reported {
            let hears_node = report.age <= terms.suspicion() && report.is_fresh(draft);
            if hears_node && membership.votes(*member) {
                candidates.push((*member, report.age));
            }
        }
        // `false` sorts first, so the failed target comes last. Among the others, the latest heartbeat wins.
        let (best, _) = candidates.into_iter().min_by_key(|(member, age)| (Some(*member) == failed_target, *age))?;
        Some(best)
    }
}

impl Silent {
    /// Returns the time since `voter` last acknowledged the node; `None` without a fresh report.
    fn age_at(&self, voter: MemberId, draft: &Draft<'_>) -> Option<Span> {
        if voter == draft.me {
            return Some(self.own_age);
        }
        let report = self.reported.get(&voter)?;
        // Ignore an old report. The voter may have heard the node since then, and a healthy node could be fenced.
        report.is_fresh(draft).then_some(report.age)
    }

    fn is_heard_only_by_others(&self, terms: LeaseTerms) -> bool {
        let is_long_silent_here = self.own_age > terms.lease * 2;
        let is_heard_by_majority = self.majority_age.is_some_and(|age| age <= terms.suspicion());
        is_long_silent_here && is_heard_by_majority
    }
}

impl AgeReport {
    /// Whether the report is still valid: for a heartbeat and a half, counted from the question.
    fn is_fresh(&self, draft: &Draft<'_>) -> bool {
        let heartbeat = draft.state.settings().terms.heartbeat;
        let valid_for = Span(heartbeat.0 * 3 / 2);
        draft.now.since(self.asked_at) <= valid_for
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by the simulator: a healthy node was fenced because of what a voter had said before it heard that node
    /// again.
    #[test]
    fn an_answer_that_comes_late_says_nothing_of_now() {
        let (node, incarnation, voter) = (NodeId(1), Incarnation(2), MemberId(3));
        let mut silence = Silence { rounds: Some((5, 9)), ..Silence::default() };
        silence.silent.insert(node, Silent { incarnation, ..Silent::default() });
        for (round, seconds) in [(8, 3), (9, 0), (7, 3), (4, 3)] {
            let age = NodeAge { node, incarnation, age: Span::seconds(seconds), heard: true };
            silence.answered(Moment(round), (voter, round), &[age], (false, Span::ZERO));
        }
        assert_eq!(silence.silent[&node].reported[&voter], AgeReport { age: Span::ZERO, asked_at: Moment(9) });
    }
}
