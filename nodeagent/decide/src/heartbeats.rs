//! Sends heartbeats to the voters and counts their acknowledgements. Every time the lease grows, the guard gets a new deadline.
//! A refusal counts as a missing acknowledgement; the voter is asked again after 50 ms *(b11)*. Leases do not need a leader.

use std::collections::BTreeMap;

use cluster::agent::{Answer, Heartbeat, HeartbeatReply};
use cluster::{MemberId, Moment, Span};
use planted::planted;

use crate::agent::Agent;
use crate::interface::{Audience, Effect};

/// Time to the next heartbeat after a refusal: short beside the heartbeat interval, and long enough for the commit of the entry
/// that the voter lacks.
const RETRY: Span = Span::millis(50);

#[derive(Clone, Debug, Default)]
pub(crate) struct Heartbeats {
    sequence: u64,
    next: Moment,
    /// The voters that refused, and when to ask them again.
    retries: BTreeMap<MemberId, Moment>,
}

impl Heartbeats {
    pub fn hasten(&mut self, now: Moment) {
        self.next = now;
    }
}

impl Agent {
    pub(crate) fn beat(&mut self, now: Moment) {
        if !self.is_armed() {
            return;
        }
        if self.heartbeats.next <= now {
            self.heartbeats.next = now + self.terms.named.heartbeat;
            self.heartbeats.retries.clear();
            return self.send_heartbeat(now, Audience::Voters);
        }
        let due: Vec<MemberId> =
            self.heartbeats.retries.iter().filter(|(_, at)| **at <= now).map(|(member, _)| *member).collect();
        for member in due {
            self.heartbeats.retries.remove(&member);
            self.send_heartbeat(now, Audience::Member(member));
        }
    }

    fn send_heartbeat(&mut self, now: Moment, to: Audience) {
        self.heartbeats.sequence += 1;
        let heartbeat = Heartbeat {
            generation: self.journal.generation,
            node: self.config.node,
            incarnation: self.journal.incarnation,
            boot: self.config.boot,
            terms: self.terms.named,
            sequence: self.heartbeats.sequence,
            sent_at: now,
        };
        self.out.push(Effect::Heartbeat { to, heartbeat });
    }

    /// Counts an acknowledgement if its heartbeat is one that this incarnation would send now. Others are late and ignored.
    pub(crate) fn hear(&mut self, now: Moment, reply: HeartbeatReply) {
        let HeartbeatReply { member, echo, answer } = reply;
        let ours = self.is_armed()
            && echo.generation == self.journal.generation
            && echo.node == self.config.node
            && echo.incarnation == self.journal.incarnation
            && echo.boot == self.config.boot
            && echo.terms == self.terms.named;
        if !ours {
            return;
        }
        let identity = match answer {
            Answer::Refused(_) => {
                if planted!("refusal-ends") {
                    self.end("a voter refused it", false);
                }
                self.heartbeats.retries.entry(member).or_insert(now + RETRY);
                return;
            }
            Answer::Acknowledged(identity) => identity,
        };
        let newer = |known: &std::sync::Arc<_>| order(known) < order(&identity);
        if self.membership.as_ref().is_none_or(newer) {
            self.membership = Some(identity.clone());
            self.out.push(Effect::Membership(identity.clone()));
        }
        let held = self.lease.is_held(now);
        let sent_at = if planted!("lease-from-reply") { now } else { echo.sent_at };
        if let Some(end) = self.lease.acknowledge(now, member, sent_at, &identity) {
            let incarnation = self.journal.incarnation;
            self.out.push(Effect::Deadline { incarnation, at: Some(end) });
            if !held {
                self.stirred = true;
                self.say(format!("{incarnation}: no lease -> leased"));
            }
        }
    }

    pub(crate) fn next_beat(&self) -> Option<Moment> {
        if !self.is_armed() {
            return None;
        }
        self.heartbeats.retries.values().copied().chain([self.heartbeats.next]).min()
    }
}

/// Orders memberships by term and index: one of a later term replaces those that a deposed leader had appended.
fn order(identity: &cluster::agent::MembershipIdentity) -> (u64, u64, cluster::Revision) {
    (identity.term, identity.index, identity.readdressed)
}
