//! Turns alarms into incidents: those that begin together get one message, and one more when the last has ended. A
//! critical incident ends with its critical alarms, and its warnings begin anew. The caller passes the alarms and the
//! time. A new leader begins with a new watch, and finds the open incidents in the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::NotificationCommand;
use crate::model::alarm::{Alarm, AlarmKind, Severity};
use crate::model::notification::{INCIDENTS_MAX, Notification};
use crate::model::time::{Span, WallTime};
use crate::state::State;

/// Time for which an alarm must stay away to count as ended, so that one that flaps makes one incident.
const CALM: Span = Span::seconds(15);
/// The same for a container, which may run for minutes between two crashes.
const CALM_OF_CONTAINER: Span = Span::seconds(300);
/// A warning joins the incident of another one early only if its delay is no longer than this, or than the other's. One
/// that may last for hours would otherwise hold back the message about the other's end.
const JOINS_WITHIN: Span = Span::seconds(60);
/// Maximum number of alarms in the text of a message, and of characters of each. Slack takes 3,000 characters.
const LINES_MAX: usize = 8;
const LINE_CHARS: usize = 350;
const TITLE_CHARS: usize = 150;

#[derive(Debug, Default)]
pub struct AlarmWatch {
    /// The alarms that belong to no incident, with the times at which each was first and last seen.
    unannounced: BTreeMap<String, (WallTime, WallTime)>,
    /// The alarms of incidents that are gone, with the time since when.
    gone: BTreeMap<Arc<str>, WallTime>,
}

fn kind_of(id: &str) -> &str {
    id.split_once('/').map_or(id, |(kind, _)| kind)
}

/// A kind alone stands for the alarms that a long list leaves out, so it covers every id of its kind.
fn covers(ids: &BTreeSet<&str>, id: &str) -> bool {
    ids.contains(id) || ids.contains(kind_of(id))
}

fn calm(id: &str) -> Span {
    if kind_of(id) == AlarmKind::CONTAINER_DOWN.name { CALM_OF_CONTAINER } else { CALM }
}

fn is_critical(id: &str) -> bool {
    AlarmKind::ALL.iter().any(|kind| kind.name == kind_of(id) && kind.severity == Severity::Critical)
}

impl AlarmWatch {
    /// Returns the commands that are due. They are returned again until the state shows them.
    pub fn step(&mut self, state: &State, alarms: &[Alarm], now: WallTime) -> Vec<NotificationCommand> {
        let mut commands = self.resolve(state, alarms, now);
        commands.extend(self.announce(state, alarms, now));
        commands
    }

    fn resolve(&mut self, state: &State, alarms: &[Alarm], now: WallTime) -> Vec<NotificationCommand> {
        let mut active: BTreeSet<&str> = alarms.iter().map(|alarm| &*alarm.id).collect();
        // The loss of the last copy takes the place of the milder alarm, and is no end of it.
        if alarms.iter().any(|alarm| alarm.kind == AlarmKind::MIRROR_UNUSABLE) {
            active.insert(AlarmKind::MIRROR_DEGRADED.name);
        }
        let (before, mut commands) = (std::mem::take(&mut self.gone), Vec::new());
        for incident in state.notifications().incidents.values() {
            let gone = incident.alarms.iter().filter(|id| !covers(&active, id));
            self.gone.extend(gone.map(|id| (Arc::clone(id), before.get(id).copied().unwrap_or(now))));
            let has_ended = |id: &&Arc<str>| self.gone.get(*id).is_some_and(|since| now.since(*since) >= calm(id));
            let (critical, warnings): (Vec<_>, Vec<_>) = incident.alarms.iter().partition(|id| is_critical(id));
            let is_over = incident.severity == Severity::Critical && critical.iter().all(has_ended);
            // The warnings leave first, so that the message about the end names only alarms that have ended.
            let ended: Arc<[Arc<str>]> = match is_over && !warnings.is_empty() {
                true => warnings.into_iter().cloned().collect(),
                false => incident.alarms.iter().filter(has_ended).cloned().collect(),
            };
            if !ended.is_empty() {
                commands.push(NotificationCommand::Resolve { incident: incident.number, alarms: ended });
            }
        }
        commands
    }

    fn announce(&mut self, state: &State, alarms: &[Alarm], now: WallTime) -> Option<NotificationCommand> {
        let incidents = &state.notifications().incidents;
        let announced = incidents.values().flat_map(|incident| incident.alarms.iter().map(|id| &**id)).collect();
        let mut new: Vec<&Alarm> = alarms.iter().filter(|alarm| !covers(&announced, &alarm.id)).collect();
        self.unannounced.retain(|id, (_, last)| now.since(*last) < CALM && !covers(&announced, id));
        for alarm in &new {
            self.unannounced.entry(alarm.id.clone()).or_insert((now, now)).1 = now;
        }
        let due = new.iter().filter(|alarm| now.since(self.unannounced[&alarm.id].0) >= alarm.kind.delay);
        let worst = due.map(|alarm| (alarm.kind.severity, alarm.kind.delay)).max();
        let (severity, delay) = worst.filter(|_| incidents.len() < INCIDENTS_MAX)?;
        // An alarm that may yet pass does not make a warning critical.
        new.retain(|alarm| alarm.kind.severity <= severity);
        new.retain(|alarm| severity == Severity::Critical || alarm.kind.delay <= delay.max(JOINS_WITHIN));
        Some(NotificationCommand::Announce(Arc::new(announcement(new))))
    }
}

/// Returns the message for alarms that have begun, worst first, without a number and a time.
pub fn announcement(mut alarms: Vec<&Alarm>) -> Notification {
    alarms.sort_by_key(|alarm| alarm.kind.rank());
    let mut lines: Vec<String> =
        alarms.iter().take(LINES_MAX).map(|alarm| line(&alarm.text.to_string(), LINE_CHARS)).collect();
    if alarms.len() > LINES_MAX {
        lines.push(format!("and {} more; `quoratectl alarms` lists them", alarms.len() - LINES_MAX));
    }
    let first = alarms.first().map(|alarm| alarm.text.summary()).unwrap_or_default();
    let ids: BTreeSet<&str> = alarms.iter().map(|alarm| &*alarm.id).collect();
    Notification {
        severity: alarms.iter().map(|alarm| alarm.kind.severity).max().unwrap_or_default(),
        title: line(&first, TITLE_CHARS).into(),
        text: lines.join("\n").into(),
        alarms: ids.into_iter().map(Arc::from).collect(),
        ..Notification::default()
    }
}

/// Returns `text` as one line of at most `chars_max` characters.
fn line(text: &str, chars_max: usize) -> String {
    let is_long = text.chars().nth(chars_max).is_some();
    let kept = text.chars().take(chars_max - usize::from(is_long)).map(|it| if it.is_control() { ' ' } else { it });
    kept.chain(is_long.then_some('…')).collect()
}
