//! Reports of agents about single containers.

use cluster::command::{Report, Reported};
use cluster::{ContainerId, Epoch, Revision, Span};

use super::fields::nested;
use super::{ConvertError, NOTHING, Result, part, required, text};
use crate::wire::{self, report};

nested! { Report = wire::Report }

impl From<&Report> for wire::Report {
    fn from(report: &Report) -> wire::Report {
        let Report { container, epoch, what } = report;
        let (unready, ready_for_ns) = match what {
            Reported::Unready { fault, ready_for } => (text(fault), ready_for.0),
            _ => Default::default(),
        };
        let what = match what {
            Reported::Observed(observed) => report::What::Observed(observed.into()),
            Reported::Unready { .. } => report::What::Observed((&cluster::Observed::Running).into()),
            Reported::Ready => report::What::Ready(NOTHING),
            Reported::Rechecked { after } => report::What::Rechecked(after.0),
            Reported::Prepared => report::What::Prepared(NOTHING),
            Reported::CannotPrepare { reason } => report::What::CannotPrepare(text(reason)),
            Reported::Receiving { attempt, receiver } => {
                report::What::Receiving(wire::Receiving { attempt: attempt.0, receiver: Some(receiver.into()) })
            }
            Reported::NotLive { attempt, reason, refused } => {
                report::What::NotLive(wire::NotLive { attempt: attempt.0, reason: text(reason), refused: *refused })
            }
            Reported::Rehearsed { attempt, took } => {
                report::What::Rehearsed(wire::Rehearsed { attempt: attempt.0, took_ns: took.0 })
            }
        };
        wire::Report { container: container.0, epoch: epoch.0, what: Some(what), unready, ready_for_ns }
    }
}

impl TryFrom<wire::Report> for Report {
    type Error = ConvertError;

    fn try_from(report: wire::Report) -> Result<Report> {
        let what = match required("what", report.what)? {
            report::What::Observed(_) if !report.unready.is_empty() => {
                Reported::Unready { fault: report.unready.into(), ready_for: Span(report.ready_for_ns) }
            }
            report::What::Observed(observed) => Reported::Observed(part("observed", Some(observed))?),
            report::What::Ready(_) => Reported::Ready,
            report::What::Rechecked(after) => Reported::Rechecked { after: Revision(after) },
            report::What::Prepared(_) => Reported::Prepared,
            report::What::CannotPrepare(reason) => Reported::CannotPrepare { reason: reason.into() },
            report::What::Receiving(wire::Receiving { attempt, receiver }) => {
                Reported::Receiving { attempt: Revision(attempt), receiver: part("receiving.receiver", receiver)? }
            }
            report::What::NotLive(wire::NotLive { attempt, reason, refused }) => {
                Reported::NotLive { attempt: Revision(attempt), reason: reason.into(), refused }
            }
            report::What::Rehearsed(wire::Rehearsed { attempt, took_ns }) => {
                Reported::Rehearsed { attempt: Revision(attempt), took: Span(took_ns) }
            }
        };
        Ok(Report { container: ContainerId(report.container), epoch: Epoch(report.epoch), what })
    }
}
