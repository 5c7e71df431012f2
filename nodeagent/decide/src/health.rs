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

/// Time after the end of a probe at which its answer counts as lost. The probe is repeated then. That the node could not ask is
/// not a failure of the container.
const ANSWER_WITHIN: Span = Span::seconds(15);
/// Time for which a container must pass all probes before it is reported as ready again, so that a flapping one is not.
const READY_AGAIN_AFTER: Span = Span::seconds(60);
/// Shortest and longest interval of probes that have not passed yet, while failures do not count. Members of a group
/// keep the shortest, because others wait to start. For other containers it is a quarter of their age.
const AWAITED_EVERY: Span = Span::millis(500);
const AWAITED_EVERY_MAX: Span = Span::seconds(5);

#[derive(Debug, Default)]
pub struct HealthProbes {
    watched: BTreeMap<Key, Watched>,
    /// Containers that live on while the node has no lease or no orders. They are not probed, and keep their state.
    resting: BTreeMap<Key, Watched>,
    /// Containers that an earlier agent has started, until they are watched.
    pub adopted: BTreeSet<Key>,
    /// The number of the last probe.
    asked: u64,
    /// As in the newest `Watch`.
    pub reports_ready: bool,
}

#[derive(Debug)]
struct Watched {
    health: Arc<Probing>,
    /// When this agent first saw the container run.
    since: Moment,
    /// The state of each probe in `health`, in the same order.
    courses: Vec<ProbeState>,
    /// The container was reported as not ready, and that still stands.
    unready: bool,
    /// This agent has seen no failure.
    flawless: bool,
    is_member: bool,
    /// The leader takes reports that it is ready.
    is_reported: bool,
    /// It has yet to be reported as ready, since its start, a recheck, or a failure during its grace.
    awaited: bool,
    /// The cluster may take it for ready, so a failure is reported during its grace too.
    was_ready: bool,
}

#[derive(Clone, Debug)]
struct ProbeState {
    due: Moment,
    /// The number of the open probe, and when it counts as lost.
    open: Option<(u64, Moment)>,
    /// Number of failures in a row.
    failures: u32,
    /// Since when the probe has passed.
    content: Option<Moment>,
}

/// The consequence of an answer.
enum Verdict {
    Nothing,
    /// The probe failed. `over`: it has failed too often in a row.
    Unready {
        news: Option<Reported>,
        over: Option<Arc<str>>,
    },
    Ready,
}

impl Watched {
    fn judge(&mut self, now: Moment, place: usize, fault: Option<&str>) -> Verdict {
        let ready_since = self.ready_since();
        let Watched { health, since, courses, unready, flawless, awaited, is_member, is_reported, was_ready } = self;
        let (probe_state, probe) = (&mut courses[place], &health.probes[place]);
        probe_state.open = None;
        probe_state.due = now + probe.every;
        let Some(fault) = fault else {
            probe_state.failures = 0;
            probe_state.content.get_or_insert(now);
            let is_ready = self
                .ready_since()
                .is_some_and(|since| self.awaited || self.unready && now.since(since) >= READY_AGAIN_AFTER);
            if !is_ready {
                return Verdict::Nothing;
            }
            (self.awaited, self.unready, self.was_ready) = (false, false, true);
            return Verdict::Ready;
        };
        probe_state.content = None;
        // The cluster was told of every earlier failure, so there is nothing to take back.
        let ready_for = match std::mem::take(flawless) {
            true => Span(u64::MAX),
            false => ready_since.map_or(Span::ZERO, |since| now.since(since)),
        };
        let age = now.since(*since);
        // Probes before the end of the first interval only look for readiness, so a short grace costs no restart.
        let grace = if *is_member { health.grace } else { health.grace.max(probe.every) };
        *awaited = *is_reported && age < grace;
        if *awaited {
            let every = if *is_member { AWAITED_EVERY } else { awaited_every(age) };
            probe_state.due = probe_state.due.min(now + every);
        }
        if age >= grace {
            probe_state.failures += 1;
        } else if !(*awaited && *was_ready) {
            return Verdict::Nothing;
        }
        let news = (!std::mem::replace(unready, true))
            .then(|| Reported::Unready { fault: format!("{}: {fault}", probe.what).into(), ready_for });
        let enough = probe_state.failures >= health.failures;
        let over = || format!("{} failed {} times in a row: {fault}", probe.what, probe_state.failures).into();
        Verdict::Unready { news, over: enough.then(over) }
    }

    /// Since when all probes have passed. `None` while one fails or has not answered yet.
    fn ready_since(&self) -> Option<Moment> {
        let all = self.courses.iter().map(|probe_state| probe_state.content);
        all.reduce(|one, other| Some(one?.max(other?)))?
    }
}

fn awaited_every(age: Span) -> Span {
    Span(age.0 / 4).clamp(AWAITED_EVERY, AWAITED_EVERY_MAX)
}

impl Agent {
    /// Orders the probes that are due.
    pub(crate) fn probe(&mut self, now: Moment) {
        self.watch_health(now);
        let are_paused = self.are_paused();
        for (key, watched) in &mut self.health.watched {
            let spec = self.desired.item(key.0).and_then(|item| self.desired.spec(item.spec));
            let is_stalled = spec.is_some_and(|spec| self.outages.stalls(spec));
            let is_frozen = are_paused && self.actual.get(*key).is_some_and(|work| work.policy == OnQuorumLoss::Pause);
            for place in 0..watched.courses.len() {
                let probe_state = &mut watched.courses[place];
                // A probe may have failed because of the stall before that was known.
                if is_stalled {
                    probe_state.failures = 0;
                }
                // A frozen container answers no probe, and that is not its fault.
                if self.departures.is_paused(*key) || is_stalled || is_frozen {
                    (probe_state.open, probe_state.due) = (None, now + watched.health.probes[place].every);
                    continue;
                }
                let unanswered = probe_state.open.is_some_and(|(_, until)| until <= now);
                if unanswered || probe_state.open.is_none() && probe_state.due <= now {
                    let probe = watched.health.probes[place].clone();
                    self.health.asked += 1;
                    probe_state.open = Some((self.health.asked, now + probe.timeout + ANSWER_WITHIN));
                    let (container, epoch) = *key;
                    self.out.push(Effect::Probe { container, epoch, ask: self.health.asked, probe });
                }
            }
        }
    }

    /// Takes the answer to probe `ask`. Ignores it if the probe is no longer open.
    pub(crate) fn probed(&mut self, now: Moment, key: Key, ask: u64, fault: Option<&str>) {
        let Some(watched) = self.health.watched.get_mut(&key) else { return };
        let open = |probe_state: &ProbeState| probe_state.open.is_some_and(|(open, _)| open == ask);
        let Some(place) = watched.courses.iter().position(open) else { return };
        let ready = match watched.is_reported {
            true => Reported::passed(watched.health.recheck),
            false => Reported::Observed(Observed::Running),
        };
        match watched.judge(now, place, fault) {
            Verdict::Nothing => {}
            Verdict::Ready => self.say_of(now, key, ready),
            Verdict::Unready { news, over } => {
                if let Some(news) = news {
                    self.say_of(now, key, news);
                }
                if let Some(why) = over {
                    self.end_unhealthy(now, key, why);
                }
            }
        }
    }

    /// A system is not ready while it boots. One unit that hangs keeps systemd `starting` for good, so that ends with the grace.
    pub(crate) fn still_booting(&mut self, now: Moment, key: Key, ask: u64) {
        let Some(watched) = self.health.watched.get_mut(&key) else { return };
        let age = now.since(watched.since);
        if age >= watched.health.grace {
            return self.probed(now, key, ask, None);
        }
        for probe_state in watched.courses.iter_mut().filter(|it| it.open.is_some_and(|(open, _)| open == ask)) {
            (probe_state.open, probe_state.due) = (None, now + awaited_every(age));
        }
    }

    /// Reports something about an epoch that runs.
    fn say_of(&mut self, now: Moment, key: Key, what: Reported) {
        if let Some(work) = self.actual.get(key).filter(|work| work.phase == Phase::Running) {
            self.reports.say(now, key, work.policy, what);
        }
    }

    /// Starts to watch containers that run and have probes, continues with those that are unchanged, and forgets the others.
    fn watch_health(&mut self, now: Moment) {
        let serves = matches!(self.phase, AgentPhase::Serving { .. }) && !self.leaving;
        let mut before = std::mem::take(&mut self.health.watched);
        before.append(&mut self.health.resting);
        for item in self.desired.items().filter(|item| serves && item.wanted == Wanted::Run) {
            let key = (item.container, item.epoch);
            let runs = self.actual.get(key).is_some_and(|work| work.phase == Phase::Running);
            let Some(health) = self.desired.spec(item.spec).and_then(|spec| spec.health.clone()).filter(|_| runs)
            else {
                continue;
            };
            // The verification of a backup waits for its copy as a group does for its members.
            let is_member =
                self.desired.spec(item.spec).is_some_and(|it| it.spec.group.is_some() || it.spec.backup.is_drill);
            let is_reported = is_member || self.health.reports_ready;
            let watched = match before.remove(&key) {
                Some(watched)
                    if (&watched.health, watched.is_member, watched.is_reported)
                        == (&health, is_member, is_reported) =>
                {
                    watched
                }
                known => {
                    let known =
                        known.map(|watched| (watched.since, watched.unready, watched.flawless, watched.was_ready));
                    let (since, unready, flawless, was_ready) =
                        known.unwrap_or_else(|| (now, false, true, self.health.adopted.remove(&key)));
                    let awaited = is_reported;
                    let probe_state = |probe: &cluster::PacedProbe| ProbeState {
                        due: if awaited { now } else { now + probe.every },
                        open: None,
                        failures: 0,
                        content: None,
                    };
                    let courses = health.probes.iter().map(probe_state).collect();
                    Watched { health, since, courses, unready, flawless, is_member, is_reported, awaited, was_ready }
                }
            };
            self.health.watched.insert(key, watched);
        }
        self.health.adopted.retain(|key| self.actual.get(*key).is_some());
        for (key, mut watched) in before {
            let spec = self.desired.item(key.0).and_then(|item| self.desired.spec(item.spec));
            if serves && spec.is_some_and(|spec| spec.health.is_none()) {
                // Without probes a container counts as ready.
                self.say_of(now, key, Reported::Observed(Observed::Running));
            } else if self.actual.get(key).is_some_and(|work| work.phase == Phase::Running) {
                watched.courses.iter_mut().for_each(|probe_state| probe_state.open = None);
                self.health.resting.insert(key, watched);
            }
        }
    }

    fn end_unhealthy(&mut self, now: Moment, key: Key, reason: Arc<str>) {
        if !self.may_start(now) {
            return;
        }
        let Some(work) = self.actual.get(key).filter(|work| work.phase == Phase::Running) else { return };
        let (policy, grace) = (work.policy, work.stop_grace);
        self.say(format!("{} {} is unhealthy: {reason}", key.0, key.1));
        // Another incarnation may adopt this epoch. The note makes the next agent end it.
        if policy == OnQuorumLoss::Keep {
            self.write(Record::Stopping { container: key.0, epoch: key.1 });
        }
        self.stop(now, key, End::Unhealthy { reason }, grace);
    }

    pub(crate) fn next_probe(&self) -> Option<Moment> {
        let courses = self.health.watched.values().flat_map(|watched| &watched.courses);
        courses.map(|probe_state| probe_state.open.map_or(probe_state.due, |(_, until)| until)).min()
    }
}
