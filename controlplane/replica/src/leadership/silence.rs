//! Finds nodes that have stopped sending heartbeats, from this member's own acknowledgements and from the ages that
//! voters report.
//! Only suspects them; `fencing` decides what follows. Nothing here changes the state, and everything is known to the
//! leader only.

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
    /// The first and the last question of this leadership. Each is identified by the moment it was asked, so an answer
    /// to an earlier question does not count.
    rounds: Option<(u64, u64)>,
    /// Keyed by node; only nodes that are silent now.
    silent: BTreeMap<NodeId, Silent>,
    /// Keyed by member: its last answer about its own start.
    starts: BTreeMap<MemberId, MemberStart>,
    /// The nodes that are not silent, ordered by the earliest moment at which they can be. An entry is outdated unless
    /// `next_check` has the same moment.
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
    /// A voter has acknowledged it since that voter's start.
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

/// How a voter bears on the question of whether the whole cluster has just started.
#[derive(PartialEq)]
enum Uptime {
    JustRestarted,
    StayedUp,
    /// It has not answered, or is a new member, which neither stayed up nor came back.
    Unknown,
}

/// A node that a majority of the voters has not heard for at least `majority_age`.
pub struct SilentNode {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub majority_age: Span,
}

impl Silence {
    /// Checks every node the next time, because a leadership begins or the terms have changed.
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

    /// Returns the first moment at which a node can be suspect, at the latest `limit`. `None` if one may be already.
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

    /// Returns the silent nodes, and those whose check is due. A node that was heard cannot be silent before its
    /// suspicion time is over, so it is checked only shortly before.
    fn take_nodes_to_check(&mut self, draft: &Draft<'_>) -> BTreeSet<NodeId> {
        if self.must_check_all {
            self.must_check_all = false;
            self.check_queue.clear();
            self.next_check.clear();
            for node in draft.state.nodes() {
                self.schedule_check(node.id, draft.now);
            }
        }

        // Looking ahead to the next Raft heartbeat spares an idle leader a wake-up for each healthy node.
        let raft_heartbeat = raft_tick(Some(draft.state)) * HEARTBEAT_TICKS as u64;
        let horizon = draft.now + raft_heartbeat;
        let later_checks = self.check_queue.split_off(&(horizon, NodeId(0)));
        let due_checks = std::mem::replace(&mut self.check_queue, later_checks);

        let mut nodes = self.suspects();
        for (at, node) in due_checks {
            let is_outdated = self.next_check.get(&node) != Some(&at);
            if !is_outdated {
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
        // A new leader has acknowledged nodes since its own start, and needs no additional grace.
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

    /// Computes for each silent node the age that a majority of the newest membership reports at least.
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

    /// Whether the members have started after the last heartbeat of this incarnation, as far as they have answered.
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
        // Members that are restarted one after another do not count as such a start, because one that stayed up saw the
        // nodes all the while.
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

    /// Returns the voter that best hears a node which a majority hears and this member has not heard for two leases.
    /// `failed_target` is chosen only if there is no other, and a voter that no longer answers is left out.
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
        // The voter may have heard the node since an old report, which could therefore get a healthy node fenced.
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
