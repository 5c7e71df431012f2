//! Runs the health probes of containers: orders them when they are due, reports failures, and ends an epoch that has failed too
//! often in a row. That requires a lease, because without one nobody could start the container again. The driver makes the
//! probes, and the leader keeps the restart budgets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::Wanted;
use cluster::command::Reported;
use cluster::{End, Moment, Observed, OnQuorumLoss, Probing, Span};

use crate::actual::{Key, Phase};
use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::Effect;
use crate::journal::Record;

/// Time after a probe's timeout at which its answer counts as lost. The probe is then repeated. A lost answer does not
/// count as a failure of the container.
const ANSWER_WITHIN: Span = Span::seconds(15);
/// Time for which a container must pass all probes before it is reported as ready again. This keeps a flapping
/// container from being reported as ready.
const READY_AGAIN_AFTER: Span = Span::seconds(60);
/// Shortest and longest interval of probes while a container is in its grace and not ready yet. Members of a group
/// always use the shortest, because other members wait for them. Other containers use a quarter of their age.
const AWAITED_EVERY: Span = Span::millis(500);
const AWAITED_EVERY_MAX: Span = Span::seconds(5);

#[derive(Debug, Default)]
pub struct HealthProbes {
    watched: BTreeMap<Key, Watched>,
    /// Containers that keep running while the node has no lease or no desired set. They are not probed, and keep their
    /// state.
    resting: BTreeMap<Key, Watched>,
    /// Containers that an earlier agent has started, until they are watched.
    pub adopted: BTreeSet<Key>,
    /// The number of the last probe.
    last_probe: u64,
    /// The leader accepts reports that a container is ready, as the newest `Watch` says.
    pub reports_ready: bool,
}

/// A running container with health probes.
#[derive(Debug)]
struct Watched {
    health: Arc<Probing>,
    /// The state of each probe in `health`, in the same order.
    probes: Vec<ProbeState>,
    history: History,
    /// The container is in a group or verifies a backup. In both cases something waits for it to be ready.
    is_member: bool,
    /// The leader accepts reports that the container is ready.
    reports_ready: bool,
    /// The leader waits for the report that the container is ready. Set when its probes begin or change, and by a
    /// failure during its grace.
    is_awaited: bool,
}

/// The past of a watched container. It is kept when the probes change.
#[derive(Debug)]
struct History {
    /// When this agent first saw the container run.
    running_since: Moment,
    /// The container was reported as not ready, and that still stands.
    is_reported_unready: bool,
    /// This agent has seen a probe fail.
    has_failed: bool,
    /// The cluster may consider the container ready, so a failure is reported even during its grace.
    was_ready: bool,
}

#[derive(Clone, Debug)]
struct ProbeState {
    due: Moment,
    /// The number of the probe whose answer is awaited, and when that answer counts as lost.
    pending: Option<(u64, Moment)>,
    /// Number of failures in a row.
    failures: u32,
    /// Since when the probe has passed.
    passing_since: Option<Moment>,
}

/// The consequence of an answer.
enum Verdict {
    Nothing,
    /// The probe failed.
    Unready {
        /// `None` if the leader knows already.
        report: Option<Reported>,
        /// The reason to end the epoch, if the probe has failed too often in a row.
        end_reason: Option<Arc<str>>,
    },
    Ready,
}

impl ProbeState {
    fn awaits_answer_to(&self, number: u64) -> bool {
        self.pending.is_some_and(|(pending, _)| pending == number)
    }

    /// Returns when the probe is ordered next: when it is due, or when its awaited answer counts as lost.
    fn next_order(&self) -> Moment {
        match self.pending {
            Some((_, lost_at)) => lost_at,
            None => self.due,
        }
    }

    /// Awaits no answer any more, and makes the probe due at `due`.
    fn schedule(&mut self, due: Moment) {
        self.pending = None;
        self.due = due;
    }
}

impl Watched {
    fn new(now: Moment, health: Arc<Probing>, history: History, is_member: bool, reports_ready: bool) -> Watched {
        let mut probes = Vec::new();
        for probe in health.probes.iter() {
            // If the leader waits to hear that the container is ready, the first probe does not wait for its interval.
            let due = if reports_ready { now } else { now + probe.every };
            probes.push(ProbeState { due, pending: None, failures: 0, passing_since: None });
        }
        Watched { health, probes, history, is_member, reports_ready, is_awaited: reports_ready }
    }

    /// Takes the answer to the probe at `index`. `fault` is `None` if it has passed.
    fn take_answer(&mut self, now: Moment, index: usize, fault: Option<&str>) -> Verdict {
        self.probes[index].schedule(now + self.health.probes[index].every);
        match fault {
            None => self.take_success(now, index),
            Some(fault) => self.take_failure(now, index, fault),
        }
    }

    fn take_success(&mut self, now: Moment, index: usize) -> Verdict {
        self.probes[index].failures = 0;
        self.probes[index].passing_since.get_or_insert(now);
        let Some(ready_since) = self.ready_since() else { return Verdict::Nothing };

        // If the leader waits for the container, report it at once. After a reported failure, the container must first
        // pass its probes for a while, because it may be flapping.
        let has_recovered = self.history.is_reported_unready && now.since(ready_since) >= READY_AGAIN_AFTER;
        if !self.is_awaited && !has_recovered {
            return Verdict::Nothing;
        }
        self.is_awaited = false;
        self.history.is_reported_unready = false;
        self.history.was_ready = true;
        Verdict::Ready
    }

    fn take_failure(&mut self, now: Moment, index: usize, fault: &str) -> Verdict {
        let ready_for = self.ready_for(now);
        self.history.has_failed = true;
        let probe = &self.health.probes[index];
        let state = &mut self.probes[index];
        state.passing_since = None;

        // Outside a group, the grace lasts at least one interval. Probes in that time only look for readiness, and
        // their failures must not cause a restart.
        let grace = if self.is_member { self.health.grace } else { self.health.grace.max(probe.every) };
        let age = now.since(self.history.running_since);
        let is_in_grace = age < grace;
        self.is_awaited = self.reports_ready && is_in_grace;
        if self.is_awaited {
            let every = if self.is_member { AWAITED_EVERY } else { awaited_every(age) };
            state.due = state.due.min(now + every);
        }

        // A failure during the grace does not count. It is reported only if the cluster takes the container for ready.
        let is_taken_for_ready = self.is_awaited && self.history.was_ready;
        if is_in_grace && !is_taken_for_ready {
            return Verdict::Nothing;
        }
        if !is_in_grace {
            state.failures += 1;
        }

        let mut report = None;
        if !self.history.is_reported_unready {
            self.history.is_reported_unready = true;
            report = Some(Reported::Unready { fault: format!("{}: {fault}", probe.what).into(), ready_for });
        }
        let mut end_reason = None;
        if state.failures >= self.health.failures {
            end_reason = Some(format!("{} failed {} times in a row: {fault}", probe.what, state.failures).into());
        }
        Verdict::Unready { report, end_reason }
    }

    /// Returns for how long all probes have passed, for the report of a failure.
    fn ready_for(&self, now: Moment) -> Span {
        // The leader renews the restart budgets of a container that was ready for long. If this agent has seen no
        // failure, it returns the maximum, because the leader already knows of any failure under an earlier agent.
        if !self.history.has_failed {
            return Span(u64::MAX);
        }
        self.ready_since().map_or(Span::ZERO, |since| now.since(since))
    }

    /// Returns since when all probes have passed. `None` while one fails or has not answered yet.
    fn ready_since(&self) -> Option<Moment> {
        let mut latest = None;
        for probe in &self.probes {
            let passing_since = probe.passing_since?;
            latest = latest.max(Some(passing_since));
        }
        latest
    }
}

/// Returns the interval of probes for an awaited container that has run for `age`.
fn awaited_every(age: Span) -> Span {
    Span(age.0 / 4).clamp(AWAITED_EVERY, AWAITED_EVERY_MAX)
}

impl Agent {
    /// Orders the probes that are due.
    pub(crate) fn probe(&mut self, now: Moment) {
        self.update_watched_containers(now);
        let are_paused = self.are_paused();
        for (&key, watched) in &mut self.health.watched {
            let (container, epoch) = key;
            let spec = self.desired.item(container).and_then(|item| self.desired.spec(item.spec));
            let is_stalled = spec.is_some_and(|spec| self.outages.stalls(spec));
            let has_policy_pause = self.actual.get(key).is_some_and(|work| work.policy == OnQuorumLoss::Pause);
            let is_frozen = (are_paused && has_policy_pause) || self.departures.is_paused(key);

            for (state, probe) in watched.probes.iter_mut().zip(watched.health.probes.iter()) {
                // A probe may have failed because of the stall before that was known.
                if is_stalled {
                    state.failures = 0;
                }
                // A frozen or stalled container answers no probe, and that is not its fault.
                if is_frozen || is_stalled {
                    state.schedule(now + probe.every);
                    continue;
                }
                if state.next_order() <= now {
                    self.health.last_probe += 1;
                    let number = self.health.last_probe;
                    state.pending = Some((number, now + probe.timeout + ANSWER_WITHIN));
                    self.out.push(Effect::Probe { container, epoch, ask: number, probe: probe.clone() });
                }
            }
        }
    }

    /// Takes the answer to the probe with that `number`. Ignores it if it is no longer awaited.
    pub(crate) fn probed(&mut self, now: Moment, key: Key, number: u64, fault: Option<&str>) {
        let Some(watched) = self.health.watched.get_mut(&key) else { return };
        let Some(index) = watched.probes.iter().position(|state| state.awaits_answer_to(number)) else { return };
        match watched.take_answer(now, index, fault) {
            Verdict::Nothing => {}
            Verdict::Ready => {
                let report = if watched.reports_ready {
                    Reported::passed(watched.health.recheck)
                } else {
                    Reported::Observed(Observed::Running)
                };
                self.report_health(now, key, report);
            }
            Verdict::Unready { report, end_reason } => {
                if let Some(report) = report {
                    self.report_health(now, key, report);
                }
                if let Some(reason) = end_reason {
                    self.end_unhealthy(now, key, reason);
                }
            }
        }
    }

    /// Takes the answer that the container's system still boots, which is neither a success nor a failure.
    pub(crate) fn still_booting(&mut self, now: Moment, key: Key, number: u64) {
        let Some(watched) = self.health.watched.get_mut(&key) else { return };
        let age = now.since(watched.history.running_since);
        // One unit that hangs keeps systemd `starting` for good, so after the grace this answer counts as a success.
        if age >= watched.health.grace {
            self.probed(now, key, number, None);
            return;
        }
        for state in &mut watched.probes {
            if state.awaits_answer_to(number) {
                state.schedule(now + awaited_every(age));
            }
        }
    }

    /// Reports the health of an epoch, unless it no longer runs.
    fn report_health(&mut self, now: Moment, key: Key, report: Reported) {
        let Some(work) = self.actual.get(key) else { return };
        if work.phase == Phase::Running {
            self.reports.report_state(now, key, work.policy, report);
        }
    }

    /// Starts to watch containers that run and have probes, continues with those that are unchanged, and forgets the others.
    fn update_watched_containers(&mut self, now: Moment) {
        let mut known = std::mem::take(&mut self.health.watched);
        known.append(&mut self.health.resting);
        let is_serving = matches!(self.phase, AgentPhase::Serving { .. }) && !self.leaving;
        if is_serving {
            self.watch_running_containers(now, &mut known);
        }
        self.health.adopted.retain(|key| self.actual.get(*key).is_some());

        // The containers that are left in `known` are not to be probed now.
        for (key @ (container, _), mut watched) in known {
            let spec = self.desired.item(container).and_then(|item| self.desired.spec(item.spec));
            let were_probes_removed = is_serving && spec.is_some_and(|spec| spec.health.is_none());
            if were_probes_removed {
                // Without probes a container counts as ready.
                self.report_health(now, key, Reported::Observed(Observed::Running));
            } else if self.actual.is_running(key) {
                for state in &mut watched.probes {
                    state.pending = None;
                }
                self.health.resting.insert(key, watched);
            }
        }
    }

    /// Watches each running container that has probes and is still wanted. Moves its earlier state out of `known`.
    fn watch_running_containers(&mut self, now: Moment, known: &mut BTreeMap<Key, Watched>) {
        for item in self.desired.items().filter(|item| item.wanted == Wanted::Run) {
            let key = (item.container, item.epoch);
            let Some(wanted) = self.desired.spec(item.spec) else { continue };
            let Some(health) = wanted.health.clone() else { continue };
            if !self.actual.is_running(key) {
                continue;
            }
            // A container that verifies a backup is treated as a member of a group, because it is waited for too.
            let is_member = wanted.spec.group.is_some() || wanted.spec.backup.is_drill;
            let reports_ready = is_member || self.health.reports_ready;

            let is_unchanged = |watched: &Watched| {
                watched.health == health && watched.is_member == is_member && watched.reports_ready == reports_ready
            };
            let watched = match known.remove(&key) {
                Some(watched) if is_unchanged(&watched) => watched,
                Some(changed) => Watched::new(now, health, changed.history, is_member, reports_ready),
                None => {
                    // An earlier agent may have reported an adopted container as ready.
                    let was_ready = self.health.adopted.remove(&key);
                    let history =
                        History { running_since: now, is_reported_unready: false, has_failed: false, was_ready };
                    Watched::new(now, health, history, is_member, reports_ready)
                }
            };
            self.health.watched.insert(key, watched);
        }
    }

    /// Stops an epoch whose probe has failed too often.
    fn end_unhealthy(&mut self, now: Moment, key: Key, reason: Arc<str>) {
        // Without a lease nobody could start the container again, so it is left running.
        if !self.may_start(now) {
            return;
        }
        let Some(work) = self.actual.get(key).filter(|work| work.phase == Phase::Running) else { return };
        let policy = work.policy;
        let grace = work.stop_grace;

        let (container, epoch) = key;
        self.say_about((container, epoch), format!("is unhealthy: {reason}"));
        // A `keep` container can outlive the incarnation. The record makes the next agent stop it and not adopt it.
        if policy == OnQuorumLoss::Keep {
            self.write(Record::Stopping { container, epoch });
        }
        self.stop(now, key, End::Unhealthy { reason }, grace);
    }

    pub(crate) fn next_probe(&self) -> Option<Moment> {
        let probes = self.health.watched.values().flat_map(|watched| &watched.probes);
        probes.map(ProbeState::next_order).min()
    }
}
