//! Turns alarms into messages of the log, and delivers those to each target in their order. So the next leader goes on
//! where this one has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::task::{Failure, Subject, Task};
use super::turn::{Ended, Loop, Turn, doubling};
use crate::command::{Command, NotificationCommand};
use crate::model::ids::Name;
use crate::model::notification::{Channel, NotificationTarget};
use crate::model::time::{Span, WallTime};
use crate::query::notifications::{AlarmWatch, RETRY_MAX, RETRY_MIN, undelivered};
use crate::state::State;

const EVERY: Span = Span::seconds(1);

#[derive(Default)]
pub(super) struct Incidents(AlarmWatch);

impl Loop for Incidents {
    fn interval(&self, _: &State) -> Span {
        EVERY
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let state = turn.state;
        if state.notifications().targets.is_empty() && state.notifications().incidents.is_empty() {
            return self.0 = AlarmWatch::default();
        }
        turn.again_in(EVERY);
        for command in self.0.step(state, &turn.seen.alarms(state), turn.now) {
            let incident =
                if let NotificationCommand::Resolve { incident, .. } = command { Some(incident) } else { None };
            turn.propose(Subject::Incident(incident), Command::Notification(command));
        }
    }
}

#[derive(Default)]
pub(super) struct Deliveries(BTreeMap<Name, Delivery>);

struct Delivery {
    /// The definition of the target that the rest is about.
    channel: Arc<Channel>,
    ping_every: Span,
    /// The number of the last message that has arrived.
    sent: u64,
    next_ping: WallTime,
    /// The result that the log should show; `None` before the first attempt.
    fault: Option<Arc<str>>,
}

impl Loop for Deliveries {
    fn interval(&self, _: &State) -> Span {
        Span::millis(250)
    }

    fn retry_after(&self, subject: &Subject, failures: u32) -> Span {
        let delivery = if let Subject::Delivery(name) = subject { self.0.get(name) } else { None };
        let ping_every = delivery.map(|it| it.ping_every).filter(|every| *every != Span::ZERO);
        doubling(RETRY_MIN, ping_every.unwrap_or(RETRY_MAX).min(RETRY_MAX), failures)
    }

    fn step(&mut self, turn: &mut Turn<'_>) {
        let mut before = std::mem::take(&mut self.0);
        for target in turn.state.notifications().targets.values() {
            let (channel, ping_every) = (Arc::clone(&target.channel), target.ping_every);
            let mut delivery = match before.remove(&target.name) {
                // One step without the subject cancels its task, and ends its wait.
                Some(known) if (&known.channel, known.ping_every) != (&channel, ping_every) => {
                    turn.again_in(Span::millis(1));
                    continue;
                }
                known => {
                    known.unwrap_or(Delivery { channel, ping_every, sent: 0, next_ping: WallTime(0), fault: None })
                }
            };
            delivery.step(turn, target);
            self.0.insert(target.name.clone(), delivery);
        }
    }

    fn finish(&mut self, ended: Ended<'_>) -> Option<Command> {
        let (Subject::Delivery(name), Task::Deliver { message, .. }) = (ended.subject, ended.task) else { return None };
        let delivery = self.0.get_mut(name)?;
        match ended.result {
            Ok(_) => {
                delivery.sent = message.as_ref().map_or(0, |message| message.number).max(delivery.sent);
                delivery.fault = Some("".into());
                return None;
            }
            // Reasons differ in details, so of many failures only the first and then one a minute are written.
            Err(Failure::Refused(reason)) => {
                let is_rare = doubling(RETRY_MIN, RETRY_MAX, ended.failures) == RETRY_MAX
                    && (message.is_some() || delivery.ping_every >= RETRY_MAX);
                if is_rare || delivery.fault.as_ref().is_none_or(|fault| fault.is_empty()) {
                    delivery.fault = Some(reason.as_str().into());
                }
            }
            Err(Failure::Unanswered(_)) => {}
        }
        delivery.next_ping = ended.now;
        None
    }
}

impl Delivery {
    fn step(&mut self, turn: &mut Turn<'_>, target: &NotificationTarget) {
        let (subject, channel) = (Subject::Delivery(target.name.clone()), Arc::clone(&self.channel));
        let (state, sent) = (turn.state, self.sent);
        let mut waiting = undelivered(state, target, turn.now).filter(|it| it.number > sent);
        if self.ping_every != Span::ZERO {
            if turn.keep(&subject) && turn.is_due(self.next_ping) {
                self.next_ping = turn.now + self.ping_every;
                turn.start(subject, Task::Deliver { channel, message: None, may_skip: false });
            }
        } else if let Some(message) = waiting.next() {
            let dated = crate::Notification { at: state.date(message.at), ..(**message).clone() };
            let (message, may_skip) = (Some(Arc::new(dated)), waiting.next().is_some());
            turn.start(subject, Task::Deliver { channel, message, may_skip });
        } else {
            self.fault = Some("".into());
        }
        if let Some(fault) = self.fault.clone().filter(|fault| self.sent > target.delivered || *fault != target.fault) {
            let note = NotificationCommand::NoteDelivery { target: target.name.clone(), number: self.sent, fault };
            turn.propose(Subject::DeliveryNote(target.name.clone()), Command::Notification(note));
        }
    }
}
