//! Causes and proofs of fencing, and the terms of leases.

use cluster::{FenceCause, FencingClass, LeaseTerms, LogsRead, Proof, Receipt, Span};

use super::fields::{nested, same_fields};
use super::oneof::same_oneof;
use super::{ConvertError, Result, same_variants};
use crate::wire::{self, fence_cause, proof};

same_variants! {
    FencingClass = wire::FencingClass { F0, F1, F2, F3 }
    LogsRead = wire::LogsRead { Majority, Fewer }
}

impl From<&LeaseTerms> for wire::LeaseTerms {
    fn from(terms: &LeaseTerms) -> wire::LeaseTerms {
        let LeaseTerms { lease, heartbeat, kill, margin, drift_ppm } = *terms;
        wire::LeaseTerms {
            lease_ns: lease.0,
            heartbeat_ns: heartbeat.0,
            kill_ns: kill.0,
            margin_ns: margin.0,
            drift_ppm,
        }
    }
}

impl TryFrom<wire::LeaseTerms> for LeaseTerms {
    type Error = ConvertError;

    /// Refuses a lease or heartbeat of zero length and clocks that may stand still, because they would make every wait
    /// meaningless.
    fn try_from(terms: wire::LeaseTerms) -> Result<LeaseTerms> {
        let wire::LeaseTerms { lease_ns, heartbeat_ns, kill_ns, margin_ns, drift_ppm } = terms;
        if lease_ns == 0 {
            return Err(ConvertError::missing("lease_ns"));
        }
        if heartbeat_ns == 0 || heartbeat_ns >= lease_ns {
            return Err(ConvertError::invalid("heartbeat_ns", "must be above 0 and below the lease"));
        }
        if drift_ppm >= 1_000_000 {
            return Err(ConvertError::invalid("drift_ppm", "must be below 1000000"));
        }
        Ok(LeaseTerms {
            lease: Span(lease_ns),
            heartbeat: Span(heartbeat_ns),
            kill: Span(kill_ns),
            margin: Span(margin_ns),
            drift_ppm,
        })
    }
}

same_oneof! {
    FenceCause = fence_cause::Cause in wire::FenceCause.cause {
        Silence,
        Operator { reason },
        RebootSeen { boot } as "reboot_seen",
        StopOverdue,
        OutsideFact { evidence },
        Recovered { logs } as "recovered",
    }
}

same_oneof! {
    Proof = proof::Proof in wire::Proof.proof {
        LeaseOver { voters, waited: waited_ns } in proof::LeaseOver,
        Confirmed { method, evidence } in proof::Confirmed,
        Operator { reason },
        Left,
        Guard,
        Empty,
    }
}

same_fields! {
    Receipt = wire::Receipt { node, incarnation, boot, proof, recorded }
}

nested! { LeaseTerms = wire::LeaseTerms }
