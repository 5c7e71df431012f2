//! Finds nodes that have stopped sending heartbeats, from this member's own acknowledgements and from the ages that
//! voters report.
//! Only suspects them; `fencing` decides what follows. Nothing here changes the state, and everything is known to the
//! leader only.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster::{Incarnation, MemberId, Moment, NodeId, Span};
use planted::planted;

use super::{ASK_EVERY, Draft, NodeView, Seen, TRANSITIONS, Transition};
use crate::message::{NodeAge, PeerMessage};
use crate::raft::HEARTBEAT_TICKS;
use crate::tick::raft_tick;

#[derive(Default)]
pub struct Silence {
    asked: Option<Moment>,
    /// The first and the last question of this leadership. Each is identified by the moment it was asked, so an answer
    /// to an earlier question does not count.
    rounds: Option<(u64, u64)>,
    /// Keyed by node; only nodes that are silent now.
    silent: BTreeMap<NodeId, Silent>,
    /// Keyed by member: whether it started with a log, how long it was up, and when it said so.
    starts: BTreeMap<MemberId, (bool, Span, Moment)>,
    /// Nodes that are not silent, by the earliest moment at which they can be.
    due: BTreeSet<(Moment, NodeId)>,
    /// Keyed by node: which of its entries in `due` counts.
    next: BTreeMap<NodeId, Moment>,
    all: bool,
}

#[derive(Default)]
struct Silent {
    incarnation: Incarnation,
    own: Span,
    /// Keyed by voter: the age it reported, and when it was asked. A late answer describes the moment of the question.
    reported: BTreeMap<MemberId, (Span, Moment)>,
    majority_age: Option<Span>,
    held_back: Option<Arc<str>>,
    /// A voter has acknowledged it since that voter's start.
    heard: bool,
}

impl Silence {
    /// Checks every node the next time, because a leadership begins or the terms have changed.
    pub fn look_at_all(&mut self) {
        self.all = true;
    }

    /// A registration counts as a heartbeat.
    pub fn registered(&mut self, now: Moment, node: NodeId) {
        self.silent.remove(&node);
        self.next.insert(node, now);
        self.due.insert((now, node));
    }

    pub fn forget(&mut self, node: NodeId) {
        self.silent.remove(&node);
        self.next.remove(&node);
    }

    pub fn stalled(&mut self) {
        for silent in self.silent.values_mut() {
            silent.reported.clear();
            silent.majority_age = None;
        }
    }

    /// Returns the first moment at which a node can be suspect, at the latest `limit`. `None` if one may be already.
    pub fn idle_until(&self, limit: Moment) -> Option<Moment> {
        (self.silent.is_empty() && !self.all).then(|| self.due.first().map_or(limit, |(at, _)| limit.min(*at)))
    }

    pub fn suspects(&self) -> BTreeSet<NodeId> {
        self.silent.keys().copied().collect()
    }

    pub fn is_suspect(&self, node: NodeId) -> bool {
        self.silent.contains_key(&node)
    }

    pub fn views(&self) -> BTreeMap<NodeId, NodeView> {
        let view = |silent: &Silent| NodeView {
            silent_for: silent.own,
            suspect: true,
            flapping: false,
            is_awaited: false,
            majority_age: silent.majority_age,
            held_back: silent.held_back.clone(),
        };
        self.silent.iter().map(|(node, silent)| (*node, view(silent))).collect()
    }

    pub fn hold_back(&mut self, node: NodeId, why: Option<&str>) {
        if let Some(silent) = self.silent.get_mut(&node)
            && silent.held_back.as_deref() != why
        {
            silent.held_back = why.map(Arc::from);
        }
    }

    /// Returns nodes for which a majority reports at least `age`.
    pub fn older_than(&self, age: Span) -> impl Iterator<Item = (NodeId, Incarnation, Span)> {
        self.silent.iter().filter_map(move |(node, silent)| {
            silent.majority_age.filter(|majority| *majority > age).map(|majority| (*node, silent.incarnation, majority))
        })
    }

    pub fn watch(&mut self, draft: &mut Draft<'_>, transitions: &mut VecDeque<Transition>) {
        self.look(draft, transitions);
        self.weigh(draft);
        let due = self.asked.is_none_or(|asked| draft.now.since(asked) >= ASK_EVERY);
        if due && !self.silent.is_empty() {
            self.asked = Some(draft.now);
            let round = draft.now.0;
            self.rounds = Some((self.rounds.map_or(round, |(first, _)| first), round));
            let nodes = self.silent.iter().map(|(node, silent)| (*node, silent.incarnation)).collect();
            draft.ask_voters(PeerMessage::AskAges { round, nodes });
        }
    }

    /// Finds silent nodes by this member's own acknowledgements. A node that was heard cannot be silent before its
    /// suspicion time is over, so it is checked only shortly before.
    fn look(&mut self, draft: &mut Draft<'_>, transitions: &mut VecDeque<Transition>) {
        if std::mem::take(&mut self.all) {
            self.due.clear();
            self.next = draft.state.nodes().map(|node| (node.id, draft.now)).collect();
            self.due.extend(self.next.iter().map(|(node, at)| (*at, *node)));
        }
        // Looking ahead to the next Raft heartbeat spares an idle leader a wake-up for each healthy node.
        let ahead = raft_tick(Some(draft.state)) * HEARTBEAT_TICKS as u64;
        let later = self.due.split_off(&(draft.now + ahead, NodeId(0)));
        let due = std::mem::replace(&mut self.due, later);
        let current = due.into_iter().filter(|(at, node)| self.next.get(node) == Some(at)).map(|(_, node)| node);
        let nodes: BTreeSet<NodeId> = current.chain(self.silent.keys().copied()).collect();
        for node in nodes {
            let Some(seen) = self.look_at(draft, node) else { continue };
            if transitions.len() == TRANSITIONS {
                transitions.pop_front();
            }
            transitions.push_back(seen);
        }
    }

    fn look_at(&mut self, draft: &Draft<'_>, id: NodeId) -> Option<Transition> {
        let up = draft.state.node(id).and_then(|node| Some((node, node.up()?)));
        let Some((node, incarnation)) = up else {
            // A registration ends the silence.
            self.forget(id);
            return None;
        };
        let wanted = draft.state.settings().terms;
        let suspicion = node.facts.as_ref().map_or(wanted, |facts| facts.terms).suspicion();
        let seen = |what| Some(Transition { at: draft.wall, node: id, incarnation, what });
        // A new leader has acknowledged nodes since its own start, and needs no additional grace.
        let own = draft.leases.age(draft.now, id, incarnation);
        let known = self.silent.get_mut(&id).filter(|silent| silent.incarnation == incarnation);
        match (own > suspicion, known) {
            (true, Some(silent)) => {
                silent.own = own;
                None
            }
            (true, None) => {
                let silent =
                    Silent { incarnation, own, heard: draft.leases.has_heard(id, incarnation), ..Silent::default() };
                self.silent.insert(id, silent);
                self.next.remove(&id);
                seen(Seen::Suspected)
            }
            (false, known) => {
                let again = known.is_some();
                self.silent.remove(&id);
                // The node may be about to switch to the new terms.
                let at = draft.now + suspicion.saturating_sub(own).min(wanted.suspicion());
                self.next.insert(id, at);
                self.due.insert((at, id));
                again.then(|| seen(Seen::HeardAgain)).flatten()
            }
        }
    }

    /// Computes the minimum age that a majority of the newest membership reports. Old reports do not count.
    fn weigh(&mut self, draft: &Draft<'_>) {
        let fresh = freshness(draft);
        let membership = draft.tail.newest_membership();
        for silent in self.silent.values_mut() {
            let age = |member: MemberId| {
                if member == draft.me {
                    return Some(silent.own);
                }
                let (age, at) = silent.reported.get(&member)?;
                (draft.now.since(*at) <= fresh).then_some(*age)
            };
            silent.majority_age = membership.majority_value(age);
        }
    }

    /// Takes the answer to the question of `round`. Answers to questions from before this leadership do not count: the
    /// ages have grown since, and the voter may have been restarted *(b13)*.
    pub fn answered(
        &mut self,
        now: Moment,
        (from, round): (MemberId, u64),
        ages: &[NodeAge],
        (cold, up_for): (bool, Span),
    ) {
        if !self.rounds.is_some_and(|(first, last)| (first..=last).contains(&round)) {
            return;
        }
        self.starts.insert(from, (cold, up_for, now));
        for age in ages {
            if let Some(silent) = self.silent.get_mut(&age.node)
                && silent.incarnation == age.incarnation
                && silent.reported.get(&from).is_none_or(|(_, newest)| newest.0 <= round)
            {
                silent.reported.insert(from, (age.age, Moment(round)));
                silent.heard |= age.heard;
            }
        }
    }

    /// Whether the members have started after the last heartbeat of this incarnation, as far as they have answered.
    pub fn ended_with_members(&self, draft: &Draft<'_>, node: NodeId, incarnation: Incarnation) -> bool {
        draft.cold.is_some()
            && !draft.leases.has_heard(node, incarnation)
            && self.silent.get(&node).is_none_or(|silent| !silent.heard)
    }

    /// Whether `node` may still be booting: the whole cluster has just started, and no voter has heard it since.
    pub fn may_be_booting(&self, draft: &Draft<'_>, node: NodeId) -> bool {
        self.silent.get(&node).is_some_and(|silent| !silent.heard)
            && self.whole_cluster_started(draft, draft.state.settings().boot_grace)
    }

    /// Whether the whole cluster has just started *(b13)*: a majority of the voters began with a log less than `grace`
    /// ago, and none of the others is known to have been up for longer. Members that are restarted one after another do
    /// not count as such a start, because one that stayed up saw the nodes all the while.
    fn whole_cluster_started(&self, draft: &Draft<'_>, grace: Span) -> bool {
        if planted!("boot-grace-forgotten") {
            return false;
        }
        let just_started = |member: MemberId| {
            if member == draft.me {
                return Some(draft.cold.is_some_and(|up_for| up_for < grace));
            }
            let (cold, up_for, said) = self.starts.get(&member)?;
            let young = *up_for + draft.now.since(*said) < grace;
            // A new member saw nothing: it neither stayed up nor came back.
            (*cold || !young).then_some(young)
        };
        let membership = draft.tail.newest_membership();
        let stayed_up = membership.all_voters().into_iter().any(|member| just_started(member) == Some(false));
        !stayed_up && membership.majority(|member| just_started(member) == Some(true))
    }

    /// Returns the voter that best hears a node which a majority hears and this member has not heard for two leases.
    /// The member that was asked `in_vain` comes last, and one that no longer answers is left out.
    pub fn heard_elsewhere(&self, draft: &Draft<'_>, in_vain: Option<MemberId>) -> Option<MemberId> {
        if planted!("unheard-node-moves-nobody") {
            return None;
        }
        let lease = draft.state.settings().terms.lease;
        let suspicion = draft.state.settings().terms.suspicion();
        let lonely =
            |silent: &&Silent| silent.own > lease * 2 && silent.majority_age.is_some_and(|age| age <= suspicion);
        let silent = self.silent.values().find(lonely)?;
        let membership = draft.tail.newest_membership();
        let fresh = freshness(draft);
        silent
            .reported
            .iter()
            .filter(|(member, (age, at))| {
                membership.votes(**member) && *age <= suspicion && draft.now.since(*at) <= fresh
            })
            .min_by_key(|(member, (age, _))| (Some(**member) == in_vain, *age))
            .map(|(member, _)| *member)
    }
}

/// How long a voter's report stays valid, counted from the question: a heartbeat and a half.
fn freshness(draft: &Draft<'_>) -> Span {
    Span(draft.state.settings().terms.heartbeat.0 * 3 / 2)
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
        assert_eq!(silence.silent[&node].reported[&voter], (Span::ZERO, Moment(9)));
    }
}
