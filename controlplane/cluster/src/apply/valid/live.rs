//! Limits on what nodes report about live moves.

use std::sync::Arc;

use super::{FAULT_MAX, LINE_MAX, line};
use crate::apply::{Rejected, invalid};
use crate::model::live::{LiveReport, Receiver};

/// Length of a public key: a point of the curve P-256.
const KEY_BYTES: usize = 64;

pub(super) fn report(report: &LiveReport) -> Result<(), Rejected> {
    const FIELD: &str = "report.live";
    let LiveReport { works: _, cpu_flags, findings } = report;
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
