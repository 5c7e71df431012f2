//! Computes a node's lease anew from acknowledgements, whatever agents and members believe.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{Heartbeat, MembershipIdentity};
use cluster::{BootId, LeaseTerms, MemberId, Moment};

use crate::sim::clock::SimTime;

/// Everything that was acknowledged to one incarnation.
#[derive(Clone, Debug, Default)]
pub struct Granted {
    /// The newest acknowledged heartbeat of each voter, separately for each membership and lease length.
    sends: BTreeMap<(Arc<MembershipIdentity>, u64), BTreeMap<MemberId, Moment>>,
    /// The latest end, by the node's clock, and the terms it was earned under.
    pub end: Option<(Moment, LeaseTerms)>,
    /// When the current terms were first named, and the end that was earned under them. Acknowledgements of other terms
    /// no longer help the agent.
    pub named: Option<(Moment, LeaseTerms, Option<Moment>)>,
    /// The boot whose clock these times are by.
    pub boot: BootId,
    /// When that latest end was earned. The heartbeat may have been under way for long.
    renewed_at: SimTime,
}

impl Granted {
    pub fn acknowledged(
        &mut self,
        time: SimTime,
        member: MemberId,
        heartbeat: &Heartbeat,
        identity: &Arc<MembershipIdentity>,
    ) {
        let Heartbeat { boot, terms, sent_at, .. } = *heartbeat;
        self.boot = boot;
        if self.named.is_none_or(|(since, named, _)| named != terms && sent_at > since) {
            self.named = Some((sent_at, terms, None));
        }
        while self.sends.len() > 4 {
            self.sends.pop_first();
        }
        let sends = self.sends.entry((identity.clone(), terms.lease.0)).or_default();
        let newest = sends.entry(member).or_default();
        *newest = sent_at.max(*newest);
        let of = |voters: &[MemberId]| {
            let mut newest: Vec<Moment> = voters.iter().filter_map(|voter| sends.get(voter).copied()).collect();
            newest.sort_unstable_by(|a, b| b.cmp(a));
            newest.get(voters.len() / 2).copied()
        };
        let outgoing = if identity.outgoing.is_empty() { Some(Moment(u64::MAX)) } else { of(&identity.outgoing) };
        if let (Some(incoming), Some(outgoing)) = (of(&identity.voters), outgoing) {
            let end = incoming.min(outgoing) + terms.lease;
            if self.end.is_none_or(|(held, _)| end > held) {
                (self.end, self.renewed_at) = (Some((end, terms)), time);
            }
            if let Some((_, named, held)) = &mut self.named
                && *named == terms
            {
                *held = (*held).max(Some(end));
            }
        }
    }

    pub fn forget_sends(&mut self) {
        self.sends.clear();
    }

    pub fn lease(&self) -> Option<Lease> {
        let Granted { boot, renewed_at, .. } = *self;
        self.end.map(|(end, terms)| Lease { end, terms, boot, renewed_at })
    }
}

/// A lease that a majority has granted.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// By the node's clock in `boot`.
    pub end: Moment,
    pub terms: LeaseTerms,
    pub boot: BootId,
    pub renewed_at: SimTime,
}
