//! Judges `status` by what clients have seen: while a client has failed for a minute, the cluster must not be called well.
//! All times count from one start, on the clock of the machines.

use std::time::Duration;

/// Shortest outage that is judged.
const OUTAGE: Duration = Duration::from_secs(60);
/// Time in which the cluster must notice an outage.
pub const NOTICED_WITHIN: Duration = Duration::from_secs(20);
/// Time in which a client notices that an outage is over.
const RETRIED_WITHIN: Duration = Duration::from_secs(20);

/// What was seen of one container.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    pub outages: usize,
    /// One sentence for each outage during which the cluster was called well.
    pub faults: Vec<String>,
}

/// `successes` are the times at which a client reached the container or wrote to it, in order. `well` are those at which
/// `status` called the cluster well.
pub fn judge(container: &str, successes: &[Duration], well: &[Duration]) -> Verdict {
    let mut verdict = Verdict::default();
    for (from, until) in
        successes.windows(2).map(|pair| (pair[0], pair[1])).filter(|(from, until)| *until - *from >= OUTAGE)
    {
        verdict.outages += 1;
        if let Some(at) = well.iter().find(|at| (from + NOTICED_WITHIN..until - RETRIED_WITHIN).contains(*at)) {
            let (length, after) = ((until - from).as_secs(), (*at - from).as_secs());
            verdict
                .faults
                .push(format!("{container} failed its client for {length} s, and status was well after {after} s"));
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn well_in_the_middle_of_a_long_outage_is_a_fault() {
        let check = |well: u64| {
            let verdict = judge("db", &[0, 50, 130, 131].map(Duration::from_secs), &[Duration::from_secs(well)]);
            (verdict.outages, verdict.faults.len())
        };
        assert_eq!([25, 55, 75, 105, 125].map(check), [(1, 0), (1, 0), (1, 1), (1, 1), (1, 0)]);
    }
}
