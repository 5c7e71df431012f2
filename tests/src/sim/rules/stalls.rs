//! Notes when members stand still, and checks that they blame no node for that time (NoBlame).

use cluster::{Incarnation, MemberId, NodeId};

use super::{Still, at_least};
use crate::sim::clock::MS;
use crate::sim::excuses::Excuse;
use crate::sim::world::World;

impl World {
    pub(crate) fn stands_still(&mut self, member: Option<MemberId>) {
        let Some(member) = member else { return };
        let here = self.member_site(member);
        // A process that is paused on a machine with stopped clocks cannot notice that either.
        if self.machines[&here].clock_stopped {
            return;
        }
        let is_unheard = |site| {
            site != here && (self.net.is_cut(site, here) || !self.machines.get(&site).is_some_and(|it| it.lives()))
        };
        let unheard =
            self.newest.nodes().map(|node| node.id).filter(|node| is_unheard(self.node_site(*node))).collect();
        self.rules.still.entry(member).or_insert(Still { since: self.now, unheard });
    }

    /// Notes that the member stands still and that its own clocks hide this, so that it cannot be expected to notice.
    pub(crate) fn cannot_notice(&mut self, member: Option<MemberId>) {
        self.rules.still.retain(|still, _| Some(*still) != member);
    }

    /// Notes that a machine or a process goes on. The member goes on when both do.
    pub(crate) fn goes_on(&mut self, member: Option<MemberId>) {
        let Some(id) = member else { return };
        let paused = self.members.get(&id).is_some_and(|member| member.paused);
        if paused || self.machines[&self.member_site(id)].frozen_since.is_some() {
            return;
        }
        if let Some(still) = self.rules.still.remove(&id) {
            self.rules.stood_still.insert(id, (still, self.now));
        }
    }

    /// *(a2)*: time during which a leader slept is no node's silence.
    pub(crate) fn judge_suspects(&mut self, member: MemberId) {
        let Some((Still { since, unheard }, until)) = self.rules.stood_still.get(&member).cloned() else { return };
        let facts = self.newest.nodes().filter_map(|node| node.facts.as_ref()).map(|facts| facts.terms);
        let terms = facts
            .fold(self.newest.settings().terms, |least, terms| if terms.lease < least.lease { terms } else { least });
        let noticed = until - since > terms.heartbeat.0 * 3 / 2;
        let is_recent = noticed && self.now - until <= at_least(terms.suspicion());
        let is_due = is_recent && self.process(member).is_some_and(|process| process.replica.is_leader());
        // The member names times by its wall clock, or by the cluster's time where that is ahead.
        if self.machines[&self.member_site(member)].wall_jumped || self.newest.clock() > self.wall() {
            self.excuses(Excuse::WallClockJumped, is_due);
            return;
        }
        if !is_recent || !self.newest.settings().terms_fading.is_empty() {
            self.excuses(Excuse::FadingTerms, is_due);
            self.rules.stood_still.remove(&member);
            return;
        }
        let Some(process) = self.process(member).filter(|process| process.replica.is_leader()) else { return };
        let woke = self.wall().0 - (self.now - until) / MS;
        let status = process.replica.status();
        // A node that is really off, or has ended its incarnation, is suspected rightly, on the word of the others.
        let serves = |node: NodeId, incarnation: Incarnation| {
            let slot = self.nodes[&node].slot;
            let has_ended = slot.incarnation > incarnation || slot.incarnation == incarnation && slot.latched;
            self.machines[&self.node_site(node)].powered && !has_ended
        };
        let blamed = status
            .transitions
            .iter()
            // A later date was seen earlier, by a clock that has been set back since.
            .filter(|seen| (woke..=self.wall().0).contains(&seen.at.0))
            .find(|seen| {
                seen.what == replica::Seen::Suspected
                    && !self.excuses(Excuse::SuspectWasUnheard, unheard.contains(&seen.node))
                    && !self.excuses(Excuse::SuspectHasEnded, !serves(seen.node, seen.incarnation))
            });
        if let Some(seen) = blamed {
            let node = seen.node;
            let (from, to, at) = (since / MS, until / MS, seen.at.0 - woke);
            let what = format!("{member} stood still from {from} to {to} ms and suspects {node} {at} ms after it");
            self.breaks("NoBlame", what);
        }
    }
}
