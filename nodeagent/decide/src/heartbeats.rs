//! Sends heartbeats to the voters and counts their acknowledgements. Every time the lease grows, the guard gets a new deadline.
//! A refusal counts as a missing acknowledgement; the voter is asked again after 50 ms *(b11)*. Leases do not need a leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{Answer, Heartbeat, HeartbeatReply, MembershipIdentity};
use cluster::{MemberId, Moment, Revision, Span};
use planted::planted;

use crate::agent::Agent;
use crate::incarnation::EndScope;
use crate::interface::{Audience, Effect};

/// Time to the next heartbeat after a refusal. It is much shorter than the heartbeat interval, but long enough for a
/// lagging voter to commit the entry that it lacks.
const RETRY: Span = Span::millis(50);

#[derive(Clone, Debug, Default)]
pub(crate) struct Heartbeats {
    /// The sequence number of the last heartbeat.
    sequence: u64,
    /// When the next heartbeat to all voters is due.
    next_round: Moment,
    /// The voters that refused, and when to ask them again.
    retries: BTreeMap<MemberId, Moment>,
}

impl Heartbeats {
    /// Makes the next heartbeat to all voters due now.
    pub fn send_soon(&mut self, now: Moment) {
        self.next_round = now;
    }
}

impl Agent {
    /// Sends the heartbeats that are due: one to all voters, or else one to each voter that has refused.
    pub(crate) fn send_heartbeats(&mut self, now: Moment) {
        if !self.may_send_heartbeats() {
            return;
        }
        if self.heartbeats.next_round <= now {
            self.heartbeats.next_round = now + self.terms.announced.heartbeat;
            self.heartbeats.retries.clear();
            self.send_heartbeat(now, Audience::Voters);
            return;
        }
        let mut due_voters = Vec::new();
        for (&voter, &retry_at) in &self.heartbeats.retries {
            if retry_at <= now {
                due_voters.push(voter);
            }
        }
        for voter in due_voters {
            self.heartbeats.retries.remove(&voter);
            self.send_heartbeat(now, Audience::Member(voter));
        }
    }

    fn send_heartbeat(&mut self, now: Moment, to: Audience) {
        self.heartbeats.sequence += 1;
        let heartbeat = Heartbeat {
            generation: self.journal.generation,
            node: self.config.node,
            incarnation: self.journal.incarnation,
            boot: self.config.boot,
            terms: self.terms.announced,
            sequence: self.heartbeats.sequence,
            sent_at: now,
        };
        self.out.push(Effect::Heartbeat { to, heartbeat });
    }

    /// Takes a voter's answer to a heartbeat.
    pub(crate) fn take_heartbeat_reply(&mut self, now: Moment, reply: HeartbeatReply) {
        let HeartbeatReply { member, echo, answer } = reply;
        if !self.may_send_heartbeats() {
            return;
        }
        // An answer grants a lease only for the incarnation and the terms in the heartbeat that it echoes. If a late
        // answer for other ones counted, this node would hold a lease that no voter waits for.
        let is_current = echo.generation == self.journal.generation
            && echo.node == self.config.node
            && echo.incarnation == self.journal.incarnation
            && echo.boot == self.config.boot
            && echo.terms == self.terms.announced;
        if !is_current {
            return;
        }

        match answer {
            // A refusal does not end the incarnation. The voter may lag behind, or its log may hold a `Fencing` entry
            // that never takes effect *(b11)*.
            Answer::Refused(_) => {
                if planted!("refusal-ends") {
                    self.end_incarnation("a voter refused it", EndScope::StopContainers);
                }
                self.heartbeats.retries.entry(member).or_insert(now + RETRY);
            }
            Answer::Acknowledged(membership) => {
                self.learn_membership(&membership);
                // The lease counts from the sending of the heartbeat. The answer may have been delayed for any time, and
                // a lease counted from its arrival could outlast the voter's wait.
                let sent_at = if planted!("lease-from-reply") { now } else { echo.sent_at };
                self.count_acknowledgement(now, member, sent_at, &membership);
            }
        }
    }

    /// Directs further heartbeats to the voters of `membership`, if it is the newest so far.
    fn learn_membership(&mut self, membership: &Arc<MembershipIdentity>) {
        let is_newer = self.membership.as_ref().is_none_or(|known| rank(known) < rank(membership));
        if is_newer {
            self.membership = Some(membership.clone());
            self.out.push(Effect::Membership(membership.clone()));
        }
    }

    /// Counts an acknowledgement. If that extends the lease, gives the guard the new deadline.
    fn count_acknowledgement(
        &mut self,
        now: Moment,
        voter: MemberId,
        sent_at: Moment,
        membership: &Arc<MembershipIdentity>,
    ) {
        let had_lease = self.lease.is_held(now);
        let Some(lease_end) = self.lease.acknowledge(now, voter, sent_at, membership) else { return };
        let incarnation = self.journal.incarnation;
        self.out.push(Effect::Deadline { incarnation, at: Some(lease_end) });
        if !had_lease {
            // Starts and thaws may have waited for this lease.
            self.needs_reconcile = true;
            self.say(format!("{incarnation}: no lease -> leased"));
        }
    }

    /// Returns when `send_heartbeats` has to run next.
    pub(crate) fn next_heartbeat(&self) -> Option<Moment> {
        if !self.may_send_heartbeats() {
            return None;
        }
        let retries = self.heartbeats.retries.values().copied();
        retries.chain([self.heartbeats.next_round]).min()
    }
}

/// Returns the key by which memberships are ordered. The term comes first, because a membership of a later term replaces
/// those that a deposed leader had appended.
fn rank(membership: &MembershipIdentity) -> (u64, u64, Revision) {
    (membership.term, membership.index, membership.readdressed)
}
