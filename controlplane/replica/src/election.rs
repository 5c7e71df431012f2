//! Sets how long a member waits for a leader before it campaigns. All times are in Raft ticks, whose length follows the
//! lease profile.

use cluster::MemberId;

/// Minimum number of ticks from silence to candidacy. The timeout of a voter lies between this and twice this.
pub const ELECTION_TICKS: usize = 12;
/// Maximum number of ticks by which slow disks extend one election, so that a member whose disk hangs gives it up.
const EXTENSION_MAX: usize = 8 * ELECTION_TICKS;

/// Returns a timeout that is distinct for every voter of a term, and repeatable; raft's own choice is random.
pub fn timeout<'a>(mut voters: impl ExactSizeIterator<Item = &'a MemberId>, member: MemberId, term: u64) -> usize {
    let count = voters.len().max(1);
    let rank = voters.position(|id| *id == member).unwrap_or(0);
    ELECTION_TICKS + (rank + term as usize) % count * ELECTION_TICKS / count
}

/// Extends an election for slow disks. The candidate and a voter sync their votes one after the other, so every election
/// could otherwise time out before its votes arrive. Each new leader resets this.
#[derive(Default)]
pub struct Extension {
    /// Ticks that this member took to sync its vote. It expects as many of the other.
    syncing: usize,
    /// Doubles with each candidacy that fails, because only the other's disk may be slow.
    backoff: usize,
    used: usize,
}

impl Extension {
    /// Counts a tick at which this member's vote is not yet durable.
    pub fn count_sync(&mut self) {
        self.syncing += 1;
    }

    /// Returns whether a member that is about to campaign waits one more tick.
    pub fn grant(&mut self) -> bool {
        self.grant_up_to(2 * self.syncing)
    }

    /// Like [`Extension::grant`], for a candidate. It has won the pre-vote, so a majority has just answered.
    pub fn grant_to_candidate(&mut self) -> bool {
        let is_granted = self.grant_up_to(2 * self.syncing + self.backoff);
        if !is_granted {
            self.backoff = (2 * self.backoff).clamp(4 * ELECTION_TICKS, EXTENSION_MAX);
        }
        is_granted
    }

    fn grant_up_to(&mut self, ticks: usize) -> bool {
        self.used += 1;
        let is_granted = self.used <= ticks.min(EXTENSION_MAX);
        if !is_granted {
            (self.syncing, self.used) = (0, 0);
        }
        is_granted
    }
}
