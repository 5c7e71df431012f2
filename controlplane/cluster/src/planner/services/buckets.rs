//! Shares out the buckets of a service by weight, and moves no more of them than that requires.
//! A bucket has room for two members. While its earlier owner has connections it can only go back and forth between
//! the two, so balance may have to wait for these connections to end. A third member gets it only if neither of the
//! two may have it, and the connections of the earlier owner are lost then.

use std::collections::VecDeque;

use planted::planted;

use crate::model::service::Bucket;

/// Returns `before` shared out among the backends, which have these `weights`. A backend of weight 0 gets no bucket.
pub(super) fn share(before: &[Bucket], weights: &[u8]) -> Vec<Bucket> {
    let may_own = |backend: &u8| weights[usize::from(*backend)] > 0;
    let mut owners: Vec<Option<u8>> =
        before.iter().map(|it| it.owner.filter(may_own).or(it.earlier.filter(may_own))).collect();
    let mut surplus = surplus(&owners, weights);
    for owner in owners.iter_mut().filter(|owner| owner.is_none()) {
        *owner = (0..=u8::MAX).take(weights.len()).filter(may_own).find(|backend| surplus[usize::from(*backend)] < 0);
        if let Some(backend) = owner {
            surplus[usize::from(*backend)] += 1;
        }
    }
    // The only two backends that a bucket can have; `None` if any backend can have it.
    let pair = |it: &Bucket| Some([it.owner?, it.earlier?]).filter(|pair| pair.iter().any(may_own));
    let pairs: Vec<Option<[u8; 2]>> = before.iter().map(pair).collect();
    while let Some(moves) = path(&owners, &pairs, &surplus, weights) {
        for (bucket, to) in moves {
            if let Some(from) = owners[bucket].replace(to) {
                surplus[usize::from(from)] -= 1;
            }
            surplus[usize::from(to)] += 1;
        }
    }
    before.iter().zip(owners).map(|(bucket, owner)| given(*bucket, owner)).collect()
}

/// Returns `bucket` with a new owner.
pub(super) fn given(bucket: Bucket, owner: Option<u8>) -> Bucket {
    let earlier = [bucket.owner, bucket.earlier].into_iter().flatten().find(|backend| Some(*backend) != owner);
    Bucket { owner, earlier: earlier.filter(|_| !planted!("earlier-owner-forgotten")) }
}

/// Returns for each backend how many buckets it owns beyond its share. Buckets that are left over by rounding go to the
/// backends that have them already.
fn surplus(owners: &[Option<u8>], weights: &[u8]) -> Vec<isize> {
    let sum: usize = weights.iter().map(|weight| usize::from(*weight)).sum();
    let exact = |backend: usize| owners.len() * usize::from(weights[backend]);
    let shares: Vec<usize> = (0..weights.len()).map(|backend| exact(backend).checked_div(sum).unwrap_or(0)).collect();
    let mut surplus: Vec<isize> = shares.iter().map(|share| -(*share as isize)).collect();
    owners.iter().flatten().for_each(|backend| surplus[usize::from(*backend)] += 1);
    let mut rounded: Vec<usize> =
        (0..weights.len()).filter(|backend| sum > 0 && !exact(*backend).is_multiple_of(sum)).collect();
    rounded.sort_by_key(|backend| surplus[*backend] <= 0);
    let left = owners.len() - shares.iter().sum::<usize>();
    rounded.into_iter().take(left).for_each(|backend| surplus[backend] -= 1);
    surplus
}

/// Returns the shortest chain of moves that takes one bucket from a backend with too many and gives one to a backend with too
/// few. Each move is a bucket with its new owner. Source: augmenting paths, as for bipartite matching.
fn path(
    owners: &[Option<u8>],
    pairs: &[Option<[u8; 2]>],
    surplus: &[isize],
    weights: &[u8],
) -> Option<Vec<(usize, u8)>> {
    let backends = || (0..=u8::MAX).take(surplus.len());
    let needy = backends().find(|backend| surplus[usize::from(*backend)] < 0)?;
    let mut queue: VecDeque<(u8, Vec<(usize, u8)>)> =
        backends().filter(|backend| surplus[usize::from(*backend)] > 0).map(|backend| (backend, Vec::new())).collect();
    let mut seen: Vec<bool> =
        surplus.iter().zip(weights).map(|(surplus, weight)| *surplus > 0 || *weight == 0).collect();
    while let Some((from, moves)) = queue.pop_front() {
        let mut free = None;
        for bucket in (0..owners.len()).filter(|bucket| owners[*bucket] == Some(from)) {
            let Some(pair) = pairs[bucket] else {
                free = Some(bucket);
                continue;
            };
            let to = if pair[0] == from { pair[1] } else { pair[0] };
            if !std::mem::replace(&mut seen[usize::from(to)], true) {
                let moves = [&moves[..], &[(bucket, to)]].concat();
                // Giving a bucket back to its earlier owner keeps the free ones for later.
                if surplus[usize::from(to)] < 0 {
                    return Some(moves);
                }
                queue.push_back((to, moves));
            }
        }
        if let Some(bucket) = free {
            return Some([&moves[..], &[(bucket, needy)]].concat());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::service::BUCKETS;

    fn counts(buckets: &[Bucket], backends: u8) -> Vec<usize> {
        (0..backends).map(|backend| buckets.iter().filter(|it| it.owner == Some(backend)).count()).collect()
    }

    /// Shares out, and checks that nobody who had a bucket has lost the way to it.
    fn kept(before: &[Bucket], weights: &[u8]) -> Vec<Bucket> {
        let after = share(before, weights);
        for (old, new) in before.iter().zip(&after) {
            let stays = |backend: Option<u8>| backend.is_none() || backend == new.owner || backend == new.earlier;
            assert!(stays(old.owner) && stays(old.earlier), "{old:?} became {new:?}");
        }
        assert_eq!(share(&after, weights), after, "a second plan changes nothing");
        after
    }

    fn fresh(weights: &[u8]) -> Vec<Bucket> {
        kept(&[Bucket::default(); BUCKETS], weights)
    }

    #[test]
    fn shares_follow_the_weights() {
        assert_eq!(counts(&fresh(&[50, 50, 50]), 3), [342, 341, 341]);
        assert_eq!(counts(&fresh(&[75, 0, 25]), 3), [768, 0, 256]);
        assert_eq!(counts(&fresh(&[50; 64]), 64), [16; 64]);
        assert_eq!(counts(&fresh(&[0, 0]), 2), [0, 0]);
    }

    #[test]
    fn a_new_member_moves_only_its_share() {
        let before = fresh(&[50, 50, 50, 0]);
        let after = kept(&before, &[50; 4]);
        assert_eq!(before.iter().zip(&after).filter(|(old, new)| old != new).count(), 256);
    }

    #[test]
    fn three_members_join_one_that_keeps_all_its_connections() {
        let mut buckets = fresh(&[50, 0, 0, 0]);
        for weights in [[50, 50, 0, 0], [50, 50, 50, 0]] {
            buckets = kept(&buckets, &weights);
        }
        assert_eq!(counts(&buckets, 4), [342, 341, 341, 0]);
        buckets = kept(&buckets, &[50; 4]);
        assert_eq!(counts(&buckets, 4)[3], 171, "the last takes what is free, and waits for the rest");
    }

    #[test]
    fn a_drained_member_gets_its_own_buckets_back() {
        let before = fresh(&[50; 4]);
        let drained = kept(&before, &[50, 0, 50, 50]);
        assert_eq!(counts(&drained, 4)[1], 0);
        let back = kept(&drained, &[50; 4]);
        assert!(before.iter().zip(&back).all(|(old, new)| old.owner == new.owner));
    }

    #[test]
    fn a_third_member_takes_a_bucket_only_if_both_others_are_out() {
        let before = [Bucket { owner: Some(0), earlier: Some(1) }];
        assert_eq!(share(&before, &[0, 1, 100]), [Bucket { owner: Some(1), earlier: Some(0) }]);
        assert_eq!(share(&before, &[0, 0, 100]), [Bucket { owner: Some(2), earlier: Some(0) }]);
        assert_eq!(share(&before, &[0, 0, 0]), [Bucket { owner: None, earlier: Some(0) }]);
    }
}
