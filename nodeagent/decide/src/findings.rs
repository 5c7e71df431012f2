//! Reports to the leader what the node finds about itself and about what it was told to watch. A new report goes out at once
//! after a pause, but never sooner than [`PACE`] after another. Every new session gets it in full, and it is repeated, because
//! any message may be lost. The driver makes the findings.

use std::sync::Arc;

use cluster::agent::{ToLeader, Watch};
use cluster::{MirrorCopy, MirrorFinding, Moment, NodeReport, Span};

use crate::agent::Agent;
use crate::interface::Effect;
use crate::reports::Repeat;

/// Minimum time between two different reports, because each becomes an entry of the log.
const PACE: Span = Span::seconds(3);

#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// The watch that was last ordered from the driver.
    watch: Option<Arc<Watch>>,
    /// Reports about mirrors that are yet to be sent.
    pub mirrors: Vec<MirrorFinding>,
    /// `None` until the first finding.
    report: Option<Arc<NodeReport>>,
    owed: Option<Repeat>,
    /// Until then only a report that was already sent is repeated.
    rest: Moment,
}

impl Findings {
    /// Repeats the report, because the leader or the incarnation has changed.
    pub fn repeat(&mut self, now: Moment) {
        self.owed = self.report.as_ref().map(|_| Repeat::at_once(now));
    }

    pub fn mirror_orders(&self) -> impl Iterator<Item = &cluster::agent::MirrorOrder> {
        self.watch.iter().flat_map(|watch| &watch.volumes).filter_map(|volume| volume.mirror.as_ref())
    }

    fn take(&mut self, now: Moment, report: Arc<NodeReport>) {
        if self.report.as_ref() == Some(&report) {
            return;
        }
        self.report = Some(report);
        self.owed = Some(Repeat::at_once(now.max(self.rest)));
    }
}

impl Agent {
    pub(crate) fn take_report(&mut self, now: Moment, report: Arc<NodeReport>) {
        self.outages.note(&report);
        self.findings.take(now, report);
    }

    /// Orders what an accepted desired set wants watched, if that has changed.
    pub(crate) fn look_after(&mut self, watch: &Arc<Watch>) {
        self.outages.takeovers_fence = watch.takeovers_fence;
        if self.findings.watch.as_ref() != Some(watch) {
            self.findings.watch = Some(watch.clone());
            self.out.push(Effect::Watch(watch.clone()));
        }
    }

    pub(crate) fn tell_account(&mut self, now: Moment) {
        let findings = &mut self.findings;
        let (Some(owed), Some(report)) = (findings.owed.as_mut().filter(|owed| owed.due <= now), &findings.report)
        else {
            return;
        };
        owed.said(now);
        findings.rest = now + PACE;
        let (incarnation, report) = (self.journal.incarnation, report.clone());
        self.out.push(Effect::ToLeader(ToLeader::Finds { incarnation, report }));
    }

    /// Sends the reports about mirrors that the newest orders do not show yet.
    pub(crate) fn tell_mirrors(&mut self) {
        let (incarnation, mut findings) = (self.journal.incarnation, std::mem::take(&mut self.findings.mirrors));
        let volumes = self.findings.watch.as_ref().map_or(&[][..], |watch| &watch.volumes);
        findings.retain(|found| {
            let place = volumes.binary_search_by(|it| (it.volume, &it.storage).cmp(&(found.volume, &found.storage)));
            let own = place.ok().and_then(|place| volumes[place].mirror.as_ref()?.own.as_ref());
            let is_new = |own: &MirrorCopy| {
                (own.reported, &own.state, &own.address) != (incarnation, &found.state, &found.address)
                    || own.usage != found.usage
            };
            found.ask.is_some() || found.has_removed || found.result.is_some() || own.is_some_and(is_new)
        });
        if !findings.is_empty() {
            self.out.push(Effect::ToLeader(ToLeader::Mirrors { incarnation, findings }));
        }
    }

    pub(crate) fn next_account(&self) -> Option<Moment> {
        self.findings.owed.map(|owed| owed.due)
    }
}
