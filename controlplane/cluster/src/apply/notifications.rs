//! Defines notification targets, opens and ends incidents, and notes what was delivered.
//! Rule: a command that arrives twice writes one message.

use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, valid, wrong_state};
use crate::command::{NotificationCommand, reworded};
use crate::event::{Event, NotificationEvent, NotificationNews};
use crate::model::alarm::Severity;
use crate::model::ids::Name;
use crate::model::notification::{
    Channel, INCIDENTS_MAX, Incident, NOTIFICATION_TARGETS_MAX, Notification, NotificationTarget,
};
use crate::model::time::Span;

impl Step<'_> {
    pub(super) fn change_notifications(&mut self, command: &NotificationCommand) -> Outcome {
        match command {
            NotificationCommand::SetTarget { name, channel, severity, ping_every } => {
                self.set_notification_target(name, channel, *severity, *ping_every)?;
            }
            NotificationCommand::RemoveTarget { name } => {
                self.notification_target(name)?;
                self.state.set_notification_target(name, None);
                self.tell_news(NotificationNews::TargetRemoved, format!("notification target {name} removed"));
            }
            NotificationCommand::Announce(message) => self.announce(message)?,
            NotificationCommand::Resolve { incident, alarms } => self.resolve(*incident, alarms),
            NotificationCommand::NoteDelivery { target, number, fault } => {
                let old = self.notification_target(target)?;
                let delivered = old.delivered.max(self.state.notifications().newest().min(*number));
                let new = NotificationTarget { delivered, fault: Arc::clone(fault), ..old };
                self.state.set_notification_target(target, Some(new));
            }
        }
        Ok(Done::Nothing)
    }

    fn notification_target(&self, name: &Name) -> Result<NotificationTarget, Rejected> {
        let target = self.state.notifications().targets.get(name);
        target.map(|it| NotificationTarget::clone(it)).ok_or_else(|| not_found(Kind::NotificationTarget, name))
    }

    fn set_notification_target(
        &mut self,
        name: &Name,
        channel: &Arc<Channel>,
        severity: Severity,
        ping_every: Span,
    ) -> Result<(), Rejected> {
        valid::channel(channel)?;
        valid::ping_every(ping_every)?;
        let all = self.state.notifications();
        let old = all.targets.get(name);
        if old.is_none() && all.targets.len() >= NOTIFICATION_TARGETS_MAX {
            return Err(invalid(
                "name",
                reworded!("there are {NOTIFICATION_TARGETS_MAX} targets, which is the limit", was "there are {NOTIFICATION_TARGETS_MAX} targets, the most there can be"),
            ));
        }
        // A target that is mended gets what it has missed, but not what it had not wanted.
        let delivered = old.filter(|old| old.wants(severity)).map_or(all.newest(), |old| old.delivered);
        let text = format!("notification target {name} {}", if old.is_some() { "changed" } else { "added" });
        let (channel, fault) = (Arc::clone(channel), Arc::default());
        let target = NotificationTarget { name: name.clone(), channel, severity, ping_every, delivered, fault };
        self.state.set_notification_target(name, Some(target));
        self.tell_news(NotificationNews::TargetChanged, text);
        Ok(())
    }

    fn announce(&mut self, message: &Notification) -> Result<(), Rejected> {
        let all = self.state.notifications();
        if all.incidents.values().any(|open| open.alarms.iter().any(|id| message.alarms.contains(id))) {
            return Ok(());
        }
        if message.alarms.is_empty() || all.incidents.len() >= INCIDENTS_MAX {
            return Err(wrong_state(format!("an incident needs an alarm, and at most {INCIDENTS_MAX} may be open")));
        }
        let (number, at) = (all.newest() + 1, self.state.clock());
        let Notification { severity, title, alarms, .. } = message.clone();
        self.tell_news(NotificationNews::IncidentBegun, format!("incident {number}: {title}"));
        self.state.set_incident(number, Some(Incident { number, begun: at, severity, title, alarms }));
        self.state.add_notification(Notification { number, at, incident: number, ..message.clone() });
        Ok(())
    }

    fn resolve(&mut self, number: u64, ended: &[Arc<str>]) {
        let Some(incident) = self.state.notifications().incidents.get(&number).cloned() else { return };
        let alarms: Arc<[Arc<str>]> = incident.alarms.iter().filter(|id| !ended.contains(id)).cloned().collect();
        if !alarms.is_empty() {
            return self.state.set_incident(number, Some(Incident { alarms, ..Incident::clone(&incident) }));
        }
        let end = Notification::of_end(&incident, self.state.clock());
        self.tell_news(NotificationNews::IncidentEnded, format!("incident {number} {}", end.text));
        self.state.set_incident(number, None);
        self.state.add_notification(Notification { number: self.state.notifications().newest() + 1, ..end });
    }

    fn tell_news(&mut self, what: NotificationNews, text: String) {
        self.events.push(Event::Notification(NotificationEvent { what, text: text.into() }));
    }
}
