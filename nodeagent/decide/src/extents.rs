//! Sets of byte ranges in a volume. Every function returns them ascending and without overlaps.

use cluster::Extent;

/// Returns the union of `extents`, with the gaps of up to `gap` bytes closed.
pub fn joined(extents: impl IntoIterator<Item = Extent>, gap: u64) -> Vec<Extent> {
    let mut sorted: Vec<Extent> = extents.into_iter().filter(|extent| extent.start < extent.end).collect();
    sorted.sort_unstable();

    let mut union: Vec<Extent> = Vec::new();
    for next in sorted {
        match union.last_mut() {
            Some(last) if next.start <= last.end.saturating_add(gap) => last.end = last.end.max(next.end),
            _ => union.push(next),
        }
    }
    union
}

/// Returns at most `count` extents that cover `extents`. The smallest gaps are closed first.
pub fn at_most(extents: impl IntoIterator<Item = Extent>, count: usize) -> Vec<Extent> {
    let all = joined(extents, 0);

    // A cut at index `i` separates extent `i` from the one before it. Cut at the `count - 1` widest gaps.
    let gap_before = |index: usize| all[index].start - all[index - 1].end;
    let mut cuts: Vec<usize> = (1..all.len()).collect();
    cuts.sort_by_key(|index| std::cmp::Reverse(gap_before(*index)));
    cuts.truncate(count - 1);

    // Add a cut at each end, then merge the extents between each two neighbouring cuts.
    cuts.extend([0, all.len()]);
    cuts.sort_unstable();
    cuts.dedup();
    let mut covering = Vec::new();
    for neighbours in cuts.windows(2) {
        let first = all[neighbours[0]];
        let last = all[neighbours[1] - 1];
        covering.push(Extent { start: first.start, end: last.end });
    }
    covering
}

/// Returns the parts of `extents` outside of `holes`. Both must be ascending.
pub fn without(extents: &[Extent], holes: &[Extent]) -> Vec<Extent> {
    let mut remaining = Vec::new();
    for Extent { mut start, end } in extents.iter().copied() {
        for hole in holes.iter().filter(|hole| hole.start < end) {
            remaining.push(Extent { start, end: hole.start });
            start = start.max(hole.end);
        }
        remaining.push(Extent { start, end });
    }
    // A hole that begins before an extent, or reaches beyond it, has left an empty part.
    remaining.retain(|extent| extent.start < extent.end);
    remaining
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
