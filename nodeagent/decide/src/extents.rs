//! Sets of byte ranges in a volume. Every function returns them ascending and without overlaps.

use cluster::Extent;

/// Returns the union of `extents`, with the gaps of up to `gap` bytes closed.
pub fn joined(extents: impl IntoIterator<Item = Extent>, gap: u64) -> Vec<Extent> {
    let mut all: Vec<Extent> = extents.into_iter().filter(|it| it.start < it.end).collect();
    all.sort_unstable();
    all.dedup_by(|next, last| {
        let is_near = next.start <= last.end.saturating_add(gap);
        last.end = if is_near { last.end.max(next.end) } else { last.end };
        is_near
    });
    all
}

/// Returns at most `count` extents that cover `extents`. The smallest gaps are closed first.
pub fn at_most(extents: impl IntoIterator<Item = Extent>, count: usize) -> Vec<Extent> {
    let all = joined(extents, 0);
    let mut firsts: Vec<usize> = (1..all.len()).collect();
    firsts.sort_by_key(|place| std::cmp::Reverse(all[*place].start - all[place - 1].end));
    firsts.truncate(count - 1);
    firsts.extend([0, all.len()]);
    firsts.sort_unstable();
    firsts.dedup();
    firsts.windows(2).map(|pair| Extent { start: all[pair[0]].start, end: all[pair[1] - 1].end }).collect()
}

/// Returns the parts of `extents` outside of `holes`. Both must be ascending.
pub fn without(extents: &[Extent], holes: &[Extent]) -> Vec<Extent> {
    let mut left = Vec::new();
    for Extent { mut start, end } in extents.iter().copied() {
        for hole in holes.iter().filter(|hole| hole.start < end) {
            left.push(Extent { start, end: hole.start });
            start = start.max(hole.end);
        }
        left.push(Extent { start, end });
    }
    left.retain(|it| it.start < it.end);
    left
}

/// Splits an extent into pieces of at most `bytes`.
pub fn pieces(extent: Extent, bytes: u64) -> impl Iterator<Item = Extent> {
    (extent.start..extent.end)
        .step_by(bytes as usize)
        .map(move |start| Extent { start, end: extent.end.min(start + bytes) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(u64, u64)]) -> Vec<Extent> {
        pairs.iter().map(|&(start, end)| Extent { start, end }).collect()
    }

    #[test]
    fn fewer_extents_cover_everything_and_keep_the_widest_gaps() {
        let all = of(&[(50, 60), (0, 10), (2, 4), (12, 14), (7, 7), (100, 101), (103, 104)]);
        assert_eq!(at_most(all.clone(), 9), of(&[(0, 10), (12, 14), (50, 60), (100, 101), (103, 104)]));
        assert_eq!(at_most(all.clone(), 4), of(&[(0, 10), (12, 14), (50, 60), (100, 104)]));
        assert_eq!(at_most(all.clone(), 3), joined(all.clone(), 2));
        assert_eq!((at_most(all, 1), at_most([], 1)), (of(&[(0, 104)]), Vec::new()));
    }

    #[test]
    fn holes_are_cut_out_wherever_they_lie() {
        let left = without(&of(&[(0, 10), (20, 30), (40, 50)]), &of(&[(0, 2), (5, 6), (5, 7), (9, 22), (35, 99)]));
        assert_eq!(left, of(&[(2, 5), (7, 9), (22, 30)]));
    }
}
