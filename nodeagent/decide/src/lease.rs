//! Calculates until when an incarnation may run, from acknowledgements and the times at which their heartbeats were sent. Only
//! acknowledgements move the end, and a newer membership never brings it nearer. A majority of the voters must agree; learners
//! do not count. The caller passes the time. `docs/internals/design/leases.md` explains the rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::MembershipIdentity;
use cluster::{MemberId, Moment, Span};
use planted::planted;

/// The lease of one incarnation.
#[derive(Clone, Debug)]
pub struct Lease {
    /// The length of the lease, L, counted from the time at which the heartbeat was sent.
    length: Span,
    /// For each membership and each of its voters: the send time of the newest heartbeat that the voter acknowledged.
    acknowledged: BTreeMap<Arc<MembershipIdentity>, BTreeMap<MemberId, Moment>>,
    /// `None` until a majority has acknowledged a heartbeat.
    end: Option<Moment>,
    /// The send time of the newest heartbeat that a majority has acknowledged since this agent started.
    renewed: Option<Moment>,
    /// Whether the lease was renewed under the terms that heartbeats announce now.
    earned: bool,
}

impl Lease {
    /// Returns a lease that has not begun.
    pub fn none(length: Span) -> Lease {
        Lease { length, acknowledged: BTreeMap::new(), end: None, renewed: None, earned: false }
    }

    /// Returns the lease that an earlier agent earned, as the guard's slot has it.
    pub fn recalled(length: Span, end: Option<Moment>) -> Lease {
        Lease { end, ..Lease::none(length) }
    }

    /// Counts the acknowledgement by `member` of the heartbeat that was sent at `sent_at`. `identity` is the membership
    /// that the member named. Returns the new end of the lease if it moved.
    pub fn acknowledge(
        &mut self,
        now: Moment,
        member: MemberId,
        sent_at: Moment,
        identity: &Arc<MembershipIdentity>,
    ) -> Option<Moment> {
        // A fencing proof asks only voters, so it would overlook a lease that a learner has granted.
        let is_voter = identity.voters.contains(&member) || identity.outgoing.contains(&member);
        let is_from_future = sent_at > now;
        if !is_voter || is_from_future {
            return None;
        }
        // The guard begins to kill at the end of the lease, so nothing revives it, however new the heartbeat is *(a2)*.
        if self.is_over(now) {
            return None;
        }
        self.forget_expired(now);

        // Each membership is counted separately. Voters of different memberships could add up to a majority that does
        // not overlap with the majority of a fencing proof *(1)*.
        let membership = match self.acknowledged.keys().next() {
            Some(first) if planted!("memberships-count-together") => first,
            _ => identity,
        };
        let sent_by_voter = self.acknowledged.entry(membership.clone()).or_default();
        let newest_sent_at = sent_by_voter.entry(member).or_default();
        *newest_sent_at = sent_at.max(*newest_sent_at);

        let start = lease_start(identity, sent_by_voter)?;
        self.renewed = self.renewed.max(Some(start));

        let new_end = start + self.length;
        let extends_lease = self.end.is_none_or(|end| end < new_end);
        if new_end <= now || !extends_lease {
            return None;
        }
        self.earned = true;
        self.end = Some(new_end);
        Some(new_end)
    }

    /// Drops acknowledgements that are too old to extend the lease, so that memory stays bounded.
    fn forget_expired(&mut self, now: Moment) {
        for sent_by_voter in self.acknowledged.values_mut() {
            sent_by_voter.retain(|_, sent_at| *sent_at + self.length > now);
        }
        self.acknowledged.retain(|_, sent_by_voter| !sent_by_voter.is_empty());
    }

    /// Shortens the lease so that it ends at most `length` from now, and limits later renewals to `length` too. This is
    /// the only way in which the end moves earlier. It is done before heartbeats announce shorter terms *(a3)*. Returns
    /// the new end if it moved.
    pub fn tighten(&mut self, now: Moment, length: Span) -> Option<Moment> {
        self.length = self.length.min(length);
        let limit = now + self.length;
        let end = self.end?;
        if end <= limit {
            return None;
        }
        self.end = Some(limit);
        self.end
    }

    /// Undoes `tighten` for later renewals: they last for `length` again.
    pub fn loosen(&mut self, length: Span) {
        self.length = length;
    }

    /// Switches to newly announced terms with a lease of `length`. Acknowledgements of the old terms no longer count.
    pub fn rename(&mut self, length: Span) {
        self.length = length;
        self.acknowledged.clear();
        self.earned = false;
    }

    pub fn end(&self) -> Option<Moment> {
        self.end
    }

    /// Returns the send time of the newest heartbeat that a majority has acknowledged.
    pub fn renewed(&self) -> Option<Moment> {
        self.renewed
    }

    pub fn is_held(&self, now: Moment) -> bool {
        self.end.is_some_and(|end| now < end)
    }

    /// Whether there was a lease and it has ended. Nothing revives it.
    pub fn is_over(&self, now: Moment) -> bool {
        self.end.is_some_and(|end| end <= now)
    }

    /// Whether the lease was renewed under the terms that heartbeats announce now. Also true if there is no lease yet.
    pub fn rests_on_announced(&self) -> bool {
        self.earned || self.end.is_none()
    }
}

/// Returns the time from which the acknowledgements of one membership grant a lease, or `None` without a majority.
fn lease_start(identity: &MembershipIdentity, sent_by_voter: &BTreeMap<MemberId, Moment>) -> Option<Moment> {
    let incoming = quorum_ack_time(&identity.voters, sent_by_voter)?;
    let is_joint = !identity.outgoing.is_empty();
    if !is_joint || planted!("joint-needs-one-majority") {
        return Some(incoming);
    }
    // A joint membership needs a majority of both sets of voters, because a fencing proof may come from either *(b15)*.
    let outgoing = quorum_ack_time(&identity.outgoing, sent_by_voter)?;
    Some(incoming.min(outgoing))
}

/// Returns the latest time such that a majority of `voters` has acknowledged a heartbeat that was sent then or later.
fn quorum_ack_time(voters: &[MemberId], sent_by_voter: &BTreeMap<MemberId, Moment>) -> Option<Moment> {
    let mut newest_first: Vec<Moment> = voters.iter().filter_map(|voter| sent_by_voter.get(voter).copied()).collect();
    newest_first.sort_unstable_by(|a, b| b.cmp(a));
    let majority = if planted!("one-acknowledgement-enough") { 1 } else { voters.len() / 2 + 1 };
    newest_first.get(majority - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const L: Span = Span::millis(3_000);

    fn ms(millis: u64) -> Moment {
        Moment(0) + Span::millis(millis)
    }

    fn ids(numbers: &[u64]) -> Arc<[MemberId]> {
        numbers.iter().copied().map(MemberId).collect()
    }

    fn membership(index: u64, voters: &[u64], outgoing: &[u64]) -> Arc<MembershipIdentity> {
        Arc::new(MembershipIdentity {
            term: 1,
            index,
            voters: ids(voters),
            outgoing: ids(outgoing),
            addresses: [].into(),
            readdressed: Default::default(),
        })
    }

    /// Each row has a member, the time of sending, and a membership. All are counted at 1000 ms. Compares the end of the lease.
    #[track_caller]
    fn check(rows: &[(u64, u64, &Arc<MembershipIdentity>)], end: Option<u64>) {
        let mut lease = Lease::none(L);
        for (member, sent, identity) in rows {
            lease.acknowledge(ms(1_000), MemberId(*member), ms(*sent), identity);
        }
        assert_eq!(lease.end(), end.map(ms));
    }

    #[test]
    fn starts_at_the_majority_th_newest_send() {
        let three = &membership(1, &[1, 2, 3], &[]);
        check(&[(1, 900, three)], None);
        check(&[(1, 900, three), (1, 950, three)], None);
        check(&[(1, 900, three), (2, 300, three)], Some(3_300));
        check(&[(1, 900, three), (2, 300, three), (3, 600, three)], Some(3_600));
        let four = &membership(1, &[1, 2, 3, 4], &[]);
        check(&[(1, 900, four), (2, 800, four)], None);
        check(&[(1, 900, four), (2, 800, four), (4, 100, four)], Some(3_100));
        check(&[(9, 900, &membership(1, &[9], &[]))], Some(3_900));
        check(&[(1, 900, &membership(1, &[], &[]))], None);
    }

    #[test]
    fn acknowledgements_of_different_memberships_do_not_count_together() {
        let (old, new) = (&membership(1, &[1, 2, 3], &[]), &membership(2, &[1, 2, 3], &[]));
        check(&[(1, 900, old), (2, 900, new)], None);
        check(&[(1, 900, old), (2, 900, new), (3, 500, old)], Some(3_500));
        let mut readdressed = MembershipIdentity::clone(old);
        readdressed.addresses = [(MemberId(1), Arc::from("elsewhere:1"))].into();
        check(&[(1, 900, old), (2, 900, &Arc::new(readdressed))], None);
    }

    #[test]
    fn joint_membership_needs_both_majorities() {
        let joint = &membership(1, &[1, 2, 3], &[3, 4, 5]);
        check(&[(1, 900, joint), (2, 900, joint)], None);
        check(&[(1, 900, joint), (2, 900, joint), (3, 900, joint)], None);
        check(&[(1, 900, joint), (2, 900, joint), (3, 900, joint), (4, 200, joint)], Some(3_200));
        check(&[(1, 700, joint), (3, 900, joint), (4, 800, joint)], Some(3_700));
    }

    #[test]
    fn learners_never_count() {
        let three = &membership(1, &[1, 2, 3], &[]);
        check(&[(1, 900, three), (7, 900, three)], None);
    }

    #[test]
    fn a_send_from_the_future_never_counts() {
        let three = &membership(1, &[1, 2, 3], &[]);
        check(&[(1, 900, three), (2, 1_001, three)], None);
        check(&[(1, 1_000, three), (2, 1_000, three)], Some(4_000));
    }

    #[test]
    fn a_lease_earned_is_never_shortened_by_a_newer_membership_or_an_older_send() {
        let (old, new) = (membership(1, &[1, 2, 3], &[]), membership(2, &[1, 2, 3, 4, 5], &[]));
        let mut lease = Lease::none(L);
        lease.acknowledge(ms(900), MemberId(1), ms(800), &old);
        assert_eq!(lease.acknowledge(ms(900), MemberId(2), ms(800), &old), Some(ms(3_800)));
        for member in 1..=5 {
            assert_eq!(lease.acknowledge(ms(950), MemberId(member), ms(500), &new), None);
            assert_eq!(lease.acknowledge(ms(950), MemberId(member), ms(100), &old), None);
        }
        assert_eq!(lease.end(), Some(ms(3_800)));
    }

    #[test]
    fn acknowledgements_that_come_after_their_lease_would_have_ended_grant_nothing() {
        let three = membership(1, &[1, 2, 3], &[]);
        let mut lease = Lease::none(L);
        lease.acknowledge(ms(4_000), MemberId(1), ms(1_000), &three);
        assert_eq!(lease.acknowledge(ms(4_000), MemberId(2), ms(1_000), &three), None);
        assert_eq!(lease.end(), None);
    }

    #[test]
    fn a_lease_that_is_over_is_not_brought_back_by_acknowledgements_that_waited() {
        let one = membership(1, &[1], &[]);
        let mut lease = Lease::none(L);
        assert_eq!(lease.acknowledge(ms(1_000), MemberId(1), ms(1_000), &one), Some(ms(4_000)));
        assert_eq!(lease.acknowledge(ms(4_000), MemberId(1), ms(3_900), &one), None);
        assert!(lease.is_over(ms(4_000)) && !lease.is_over(ms(3_999)));
    }

    #[test]
    fn many_memberships_leave_nothing_behind() {
        let mut lease = Lease::none(L);
        for index in 0..1_000 {
            lease.acknowledge(ms(index * 100), MemberId(1), ms(index * 100), &membership(index, &[1, 2, 3], &[]));
        }
        assert!(lease.acknowledged.len() <= 31, "{} memberships kept", lease.acknowledged.len());
    }

    #[test]
    fn only_tightening_brings_the_end_nearer_and_only_the_new_length_counts_after_it() {
        let one = membership(1, &[1], &[]);
        let mut lease = Lease::none(L);
        lease.acknowledge(ms(1_000), MemberId(1), ms(1_000), &one);
        assert_eq!(lease.tighten(ms(1_100), Span::millis(1_500)), Some(ms(2_600)));
        assert_eq!(lease.tighten(ms(1_100), Span::millis(1_500)), None);
        assert_eq!(lease.acknowledge(ms(1_200), MemberId(1), ms(1_200), &one), Some(ms(2_700)));
        lease.rename(Span::millis(1_500));
        assert!(!lease.rests_on_announced());
        lease.acknowledge(ms(1_300), MemberId(1), ms(1_300), &one);
        assert!(lease.rests_on_announced());
    }
}
