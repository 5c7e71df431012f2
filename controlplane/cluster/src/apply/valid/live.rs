//! Limits on what nodes report about live moves.

use std::sync::Arc;

use super::{FAULT_MAX, LINE_MAX, line};
use crate::apply::{Rejected, invalid};
use crate::model::live::{LiveReport, Receiver};
use crate::model::time::Span;

/// Length of a public key: a point of the curve P-256.
const KEY_BYTES: usize = 64;

/// Checks the limit of a container, which has the same bounds as that of the cluster.
pub(super) fn pause_max(pause: Span) -> Result<(), Rejected> {
    if pause != Span::ZERO && !(Span::millis(100)..=Span::seconds(10 * 60)).contains(&pause) {
        let problem = format!("{pause} is not between 0.1 s and ten minutes; 0 takes the limit of the cluster");
        return Err(invalid("pause_max", problem));
    }
    Ok(())
}

pub(super) fn report(report: &LiveReport) -> Result<(), Rejected> {
    const FIELD: &str = "report.live";
    let LiveReport { works: _, cpu_flags, findings, own_users: _ } = report;
    line(FIELD, cpu_flags, LINE_MAX)?;
    if findings.len() > LiveReport::FINDINGS_MAX {
        let problem = format!("{} containers; at most {} are allowed", findings.len(), LiveReport::FINDINGS_MAX);
        return Err(invalid(FIELD, problem));
    }
    findings.values().try_for_each(|finding| line(FIELD, &finding.obstacle, FAULT_MAX))
}

pub(in crate::apply) fn receiver(receiver: &Receiver) -> Result<(), Rejected> {
    if receiver.key.len() != KEY_BYTES {
        return Err(invalid("receiver.key", format!("has {} bytes, not {KEY_BYTES}", receiver.key.len())));
    }
    line("receiver.address", &receiver.address, FAULT_MAX)
}

/// Returns a node's reason as one short line. Refusing the report instead would leave the move without an end.
pub(in crate::apply) fn tidied(reason: &str) -> Arc<str> {
    let shown = |c: &char| line("reason", c.encode_utf8(&mut [0; 4]), 4).is_ok();
    reason.chars().filter(shown).take(FAULT_MAX).collect::<String>().into()
}
