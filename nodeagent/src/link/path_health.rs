//! Notices when a path to a member is cut. Heartbeats use all paths, so the loss of one costs nothing, and without
//! this nobody would notice before the others fail too.
//! In: heartbeats sent and answered, by address. Out: the state of each address of a member that has several, once it
//! has lasted for a while.
//! Absent: members that do not answer at all. The leader sees those.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::agent::MembershipIdentity;
use cluster::{MemberId, PathFinding, addresses};

/// Time for which a change must last before it is reported.
const HOLDS_FOR: Duration = Duration::from_secs(5);
/// Time for an answer. An address that needs longer does not count as working, and proves nothing about the others.
const ANSWERS_WITHIN: Duration = Duration::from_millis(1_500);

/// Shared by senders, receivers and the node's report.
#[derive(Clone, Default)]
pub struct PathHealth(Arc<Mutex<BTreeMap<Arc<str>, PathState>>>);

/// One address of a member that has several.
#[derive(Clone, Copy)]
struct PathState {
    member: MemberId,
    /// Time of the oldest heartbeat without an answer.
    owes: Option<Instant>,
    /// Time since which every heartbeat was answered in time.
    answers_since: Option<Instant>,
    /// State that was last reported; `None` before there is any.
    works: Option<bool>,
}

impl PathState {
    fn answers(&self, now: Instant) -> bool {
        self.answers_since.is_some() && self.silence(now) < ANSWERS_WITHIN
    }

    fn silence(&self, now: Instant) -> Duration {
        self.owes.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

impl PathHealth {
    /// Watches the paths to the voters of `membership` from now on.
    pub(super) fn follow(&self, membership: &MembershipIdentity) {
        let mut known = self.lock();
        let mut old = std::mem::take(&mut *known);
        for (member, address) in membership.addresses.iter().filter(|(_, address)| addresses(address).count() > 1) {
            for way in addresses(address) {
                let new = PathState { member: *member, owes: None, answers_since: None, works: None };
                let kept = old.remove(way).filter(|old| old.member == *member);
                known.insert(way.into(), kept.unwrap_or(new));
            }
        }
    }

    pub(super) fn asked(&self, address: &str, now: Instant) {
        if let Some(way) = self.lock().get_mut(address) {
            way.owes.get_or_insert(now);
        }
    }

    pub(super) fn answered(&self, address: &str, now: Instant) {
        if let Some(way) = self.lock().get_mut(address) {
            if !way.answers(now) {
                way.answers_since = Some(now);
            }
            way.owes = None;
        }
    }

    /// Returns the state of each path, by address. A path counts as cut only while another one to the same member
    /// works: nothing changes while a member answers nobody.
    pub fn found(&self, now: Instant) -> BTreeMap<Arc<str>, PathFinding> {
        let mut paths = self.lock();
        let answering: Vec<MemberId> = paths.values().filter(|way| way.answers(now)).map(|way| way.member).collect();
        for way in paths.values_mut() {
            if way.answers(now) {
                let holds = way.answers_since.is_some_and(|since| now.saturating_duration_since(since) >= HOLDS_FOR);
                way.works = if holds { Some(true) } else { way.works };
            } else if way.silence(now) >= HOLDS_FOR && answering.contains(&way.member) {
                way.works = Some(false);
            }
        }
        let told = |(address, way): (&Arc<str>, &PathState)| {
            Some((Arc::clone(address), PathFinding { member: way.member, works: way.works? }))
        };
        paths.iter().filter_map(told).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, PathState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends two heartbeats a second to a member with the addresses `a` and `b` and to one with a single address,
    /// from `from` on for `seconds`. The addresses in `answers` answer at once. Returns the state after each second,
    /// one letter for each path.
    fn goes_on(paths: &PathHealth, from: Instant, seconds: u64, answers: &[&str]) -> String {
        let mut told = String::new();
        for tick in 0..seconds * 2 {
            let now = from + Duration::from_millis(tick * 500);
            ["a", "b", "c"].iter().for_each(|way| paths.asked(way, now));
            answers.iter().for_each(|way| paths.answered(way, now + Duration::from_millis(1)));
            if tick % 2 == 1 {
                let found = paths.found(now + Duration::from_millis(499));
                let letter = |way: &str| found.get(way).map_or('?', |it| if it.works { '+' } else { '-' });
                told.extend([letter("a"), letter("b"), ' ']);
                assert!(!found.contains_key("c"), "there is no other way to it");
            }
        }
        told.trim_end().to_owned()
    }

    fn membership(addresses: &[(u64, &str)]) -> MembershipIdentity {
        let of = |(member, address): &(u64, &str)| (MemberId(*member), Arc::from(*address));
        let addresses = addresses.iter().map(of).collect();
        MembershipIdentity {
            term: 1,
            index: 1,
            voters: [].into(),
            outgoing: [].into(),
            addresses,
            readdressed: Default::default(),
        }
    }

    #[test]
    fn a_way_is_cut_when_it_has_been_silent_for_five_seconds_and_another_has_not() {
        let (paths, start) = (PathHealth::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        paths.follow(&membership(&[(1, "a,b"), (2, "c")]));
        assert_eq!(goes_on(&paths, at(0), 7, &["a", "b", "c"]), "?? ?? ?? ?? ?? ++ ++");
        assert_eq!(goes_on(&paths, at(7), 7, &["a", "c"]), "++ ++ ++ ++ ++ +- +-");
        assert_eq!(goes_on(&paths, at(14), 3, &["a", "b"]), "+- +- +-", "back for three seconds is not back");
        assert_eq!(goes_on(&paths, at(17), 3, &["a"]), "+- +- +-");
        assert_eq!(goes_on(&paths, at(20), 7, &["a", "b"]), "+- +- +- +- +- ++ ++");
    }
}
