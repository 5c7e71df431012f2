//! Reports to the leader what the driver finds about the node and about the things that it was told to watch. A changed
//! report goes out at once, but no sooner than [`PACE`] after the previous sending. Every new session gets the full
//! report. The report is also repeated, because any message may be lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{ToLeader, Watch};
use cluster::{Incarnation, LunReport, MirrorCopy, MirrorFinding, Moment, Name, NodeReport, Span};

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
    /// The newest report about each LUN, until it is sent.
    pub luns: BTreeMap<Name, Arc<LunReport>>,
    /// `None` until the first finding.
    report: Option<Arc<NodeReport>>,
    /// When the report is sent next.
    next_report: Option<Repeat>,
    /// The earliest time at which a changed report may be sent.
    next_change_allowed_at: Moment,
}

impl Findings {
    /// Repeats the report, because the leader or the incarnation has changed.
    pub fn repeat(&mut self, now: Moment) {
        self.next_report = if self.report.is_some() { Some(Repeat::at_once(now)) } else { None };
    }

    pub fn mirror_orders(&self) -> impl Iterator<Item = &cluster::agent::MirrorOrder> {
        let volumes = self.watch.iter().flat_map(|watch| &watch.volumes);
        volumes.filter_map(|volume| volume.mirror.as_ref())
    }

    fn replace_report(&mut self, now: Moment, report: Arc<NodeReport>) {
        if self.report.as_ref() == Some(&report) {
            return;
        }
        self.report = Some(report);
        self.next_report = Some(Repeat::at_once(now.max(self.next_change_allowed_at)));
    }

    /// Whether `finding` has a request, a result, or something that the log does not show yet.
    fn is_news(&self, finding: &MirrorFinding, incarnation: Incarnation) -> bool {
        if finding.ask.is_some() || finding.has_removed || finding.result.is_some() {
            return true;
        }
        let Some(logged) = self.logged_copy(finding) else { return false };
        logged.reported != incarnation
            || logged.state != finding.state
            || logged.address != finding.address
            || logged.usage != finding.usage
    }

    /// Returns the copy that `finding` is about, as the newest orders show it.
    fn logged_copy(&self, finding: &MirrorFinding) -> Option<&MirrorCopy> {
        let volumes = &self.watch.as_ref()?.volumes;
        let id = (finding.volume, &finding.storage);
        let index = volumes.binary_search_by(|watched| (watched.volume, &watched.storage).cmp(&id)).ok()?;
        let order = volumes[index].mirror.as_ref()?;
        order.own.as_ref()
    }
}

impl Agent {
    pub(crate) fn take_report(&mut self, now: Moment, report: Arc<NodeReport>) {
        self.outages.note(&report);
        self.findings.replace_report(now, report);
    }

    /// Passes the `watch` of an accepted desired set to the driver, if it has changed.
    pub(crate) fn order_watch(&mut self, watch: &Arc<Watch>) {
        self.outages.takeovers_fence = watch.takeovers_fence;
        if self.findings.watch.as_ref() != Some(watch) {
            self.findings.watch = Some(watch.clone());
            self.out.push(Effect::Watch(watch.clone()));
        }
    }

    /// Sends the node's report about itself, if it is due.
    pub(crate) fn tell_node_report(&mut self, now: Moment) {
        let Some(report) = &self.findings.report else { return };
        let Some(repeat) = &mut self.findings.next_report else { return };
        if now < repeat.due {
            return;
        }
        repeat.mark_sent(now);
        self.findings.next_change_allowed_at = now + PACE;
        let message = ToLeader::Finds { incarnation: self.journal.incarnation, report: report.clone() };
        self.out.push(Effect::ToLeader(message));
    }

    /// Sends the reports about mirrors that the newest orders do not show yet.
    pub(crate) fn tell_mirrors(&mut self) {
        let incarnation = self.journal.incarnation;
        let mut findings = std::mem::take(&mut self.findings.mirrors);
        findings.retain(|finding| self.findings.is_news(finding, incarnation));
        if !findings.is_empty() {
            self.out.push(Effect::ToLeader(ToLeader::Mirrors { incarnation, findings }));
        }
    }

    pub(crate) fn tell_luns(&mut self) {
        for report in std::mem::take(&mut self.findings.luns).into_values() {
            self.out.push(Effect::ToLeader(ToLeader::Lun { incarnation: self.journal.incarnation, report }));
        }
    }

    pub(crate) fn next_node_report(&self) -> Option<Moment> {
        self.findings.next_report.map(|repeat| repeat.due)
    }
}
