//! Counts the cases in which a check looks away, or the simulator helps the product. Each is right in rare runs. A fault
//! of the product could hide behind one that becomes common, so each has a limit.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Seconds of faults in a seed for which the limits hold. A longer seed counts as several.
const SECONDS: u64 = 120;
/// Seeds by which a run may exceed a limit, so that chance fails no short run.
const SLACK: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A container outlives its lease on a node that stands still as a whole. Class F1 does not cover that.
    FrozenNode,
    /// The same on a node that runs, but has neither a guard nor an agent that could end the container.
    UnguardedNode,
    /// A container on one of those nodes runs beside its successor, or after the node's receipt.
    Overlap,
    /// A node is fenced or rebooted early by its own clock, which has stood still.
    StoppedClock,
    /// A shared disk is still mounted by a container whose kill hangs (DiskOnce).
    HungKill,
    /// A lease was renewed while the order to fence was under way (Patience).
    LateRenewal,
    /// The lease terms are being changed (EndsForNothing, NoBlame).
    FadingTerms,
    /// An earlier boot of a node is fenced after the repair (NoFlap).
    EarlierBoot,
    /// A cluster that has just started carries out the order of an earlier leader (BootGrace).
    EarlierLeader,
    /// A container stops because its node leaves or has another guard (StopAsked).
    GuardGone,
    /// A paused container ended while the registration that adopts it was under way (StopAsked).
    EndedWithGuard,
    /// A container that needs no lease was stopping when its node was fenced and came back (StopAsked).
    KeptWhileStopping,
    /// A restart of the agent broke off a start (StopAsked).
    InterruptedStart,
    /// The roles of nodes changed after a placement was decided (StandbyLast).
    ChangedRoles,
    /// A guard that has just started reboots its machine (NeedlessReboot).
    YoungGuard,
    /// A kill hung until the machine stood still, and has had no time to work since (NeedlessReboot).
    KillBeforeStandstill,
    /// The model of the guard would reboot an empty machine. The real guard looks first (NeedlessReboot).
    NothingLeftToKill,
    /// The leader has not heard a node that stood still (HeardElsewhere).
    ThawedNode,
    /// A member that stood still suspects a node that is off or has ended its incarnation (NoBlame).
    SuspectHasEnded,
    /// A member that stood still suspects a node that it could not hear before (NoBlame).
    SuspectWasUnheard,
    /// The suspicions of a leader that stood still cannot be dated (NoBlame).
    WallClockJumped,
    /// The log grows while rebalancing waits for a sick replica (Growth).
    SickReplica,
    /// Such a rebalancing may move any container in the next episode (NoCause).
    OpenRebalancing,
    /// A drain goes on after the cluster counted as recovered (Growth).
    LateDrain,
    /// A node was already stopping its containers when the shutdown began (OrderlyEnd).
    LeftEarly,
    /// A backend that has lost its storage or network gets no drain time (ConnectionsGoOn).
    BackendWithLoss,
    /// The leader may still count a group's home as flapping (Recovery).
    FlappingHome,
    /// A backend stays out of its service because its probe cannot pass (Recovery).
    ProbeNeverPasses,
    /// An operator has to confirm that a node is off (Recovery).
    OperatorConfirms,
    /// An operator aborts an update that is still open (Recovery).
    OperatorAbortsUpdate,
    /// An operator has to promote a copy that nothing can prove (MirrorRecovers).
    LastCopyPromoted,
    /// An operator has a container tried again that waits after failed starts (MirrorRecovers).
    OperatorRetries,
    /// A start on a stale copy is refused, and tried again (MirrorRecovers).
    StaleStartRefused,
    /// A start on the target of a sync is given up, and tried again (MirrorRecovers).
    StartTimedOut,
    /// A mirror is busy again after its recovery, so its orderly end is not played (NoFreeze, EitherCopyStarts).
    NoOrderlyEnd,
}

impl Excuse {
    /// Returns the most seeds in 10,000 that may need this excuse: about twice the measured rate.
    fn limit(self) -> u64 {
        use Excuse::*;
        match self {
            OperatorConfirms => 4_700,
            GuardGone => 3_600,
            Overlap => 3_200,
            FrozenNode => 2_600,
            UnguardedNode | OperatorAbortsUpdate => 1_800,
            WallClockJumped => 550,
            InterruptedStart => 400,
            StoppedClock => 260,
            FadingTerms | FlappingHome => 130,
            KeptWhileStopping | OpenRebalancing => 60,
            ChangedRoles => 35,
            // Too rare for a rate of their own.
            HungKill | LateRenewal | EarlierBoot | EarlierLeader | EndedWithGuard | YoungGuard
            | KillBeforeStandstill | NothingLeftToKill | ThawedNode | SuspectHasEnded | SuspectWasUnheard
            | SickReplica | LateDrain | LeftEarly | BackendWithLoss | ProbeNeverPasses => 25,
            // Seeds of a mirror.
            StaleStartRefused => 90,
            NoOrderlyEnd => 6,
            LastCopyPromoted | OperatorRetries | StartTimedOut => 3,
        }
    }
}

/// The excuses that one run has needed. Checks borrow the whole world, so this takes `&self`.
#[derive(Default)]
pub struct Excuses(RefCell<BTreeSet<Excuse>>);

impl Excuses {
    pub fn note(&self, excuse: Excuse) {
        self.0.borrow_mut().insert(excuse);
    }

    /// Notes the excuse if it `applies`, and returns that. Where possible, ask only when the check would fail.
    pub fn grant(&self, excuse: Excuse, applies: bool) -> bool {
        if applies {
            self.note(excuse);
        }
        applies
    }

    pub fn into_set(self) -> BTreeSet<Excuse> {
        self.0.into_inner()
    }
}

/// The seeds that needed each excuse.
#[derive(Default)]
pub struct Rates {
    seeds: u64,
    needed_by: BTreeMap<Excuse, Vec<u64>>,
}

impl Rates {
    pub fn add(&mut self, seed: u64, excuses: &BTreeSet<Excuse>) {
        self.seeds += 1;
        for excuse in excuses {
            self.needed_by.entry(*excuse).or_default().push(seed);
        }
    }

    /// Describes each excuse that is above its limit, for seeds with `seconds` of faults.
    pub fn excesses(&self, seconds: u64) -> Vec<String> {
        let weight = self.seeds * seconds.div_ceil(SECONDS).max(1);
        let mut excesses = Vec::new();
        for (excuse, seeds) in &self.needed_by {
            let count = seeds.len() as u64;
            let allowed = weight * excuse.limit() / 10_000 + SLACK;
            if count > allowed {
                excesses.push(format!(
                    "{count} of {} seeds needed the excuse {excuse:?}; the limit is {allowed}",
                    self.seeds
                ));
            }
        }
        excesses
    }
}

impl fmt::Display for Rates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each =
            self.needed_by.iter().map(|(excuse, seeds)| format!("{excuse:?} {} (seed {})", seeds.len(), seeds[0]));
        write!(f, "excuses: {}", each.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excuse_that_becomes_common_fails_the_run() {
        let rates = |needy: u64| {
            let mut rates = Rates::default();
            for seed in 0..10_000 {
                let excuses = Excuses::default();
                excuses.grant(Excuse::LastCopyPromoted, seed < needy);
                rates.add(seed, &excuses.into_set());
            }
            rates
        };
        let allowed = Excuse::LastCopyPromoted.limit() + SLACK;
        assert_eq!(rates(allowed).excesses(SECONDS).len(), 0);
        assert_eq!(rates(allowed + 1).excesses(SECONDS).len(), 1);
        assert_eq!(rates(allowed + 1).excesses(2 * SECONDS).len(), 0);
    }
}
