//! Writes to the notification targets, the incidents and the messages.

use super::backups::set;
use crate::model::digest::{StateHash, Table};
use crate::model::ids::Name;
use crate::model::notification::{Incident, MESSAGES_KEPT, Notification, NotificationTarget, Notifications};
use crate::state::State;

impl State {
    pub(crate) fn set_notification_target(&mut self, name: &Name, target: Option<NotificationTarget>) {
        let (targets, hash) = (&mut self.persistent.notifications.targets, &mut self.derived.hash);
        set(targets, (Table::NotificationTarget, hash), name.clone(), target);
    }

    pub(crate) fn set_incident(&mut self, number: u64, incident: Option<Incident>) {
        set(&mut self.persistent.notifications.incidents, (Table::Incident, &mut self.derived.hash), number, incident);
    }

    /// Adds the message, and removes the oldest if there are too many.
    pub(crate) fn add_notification(&mut self, message: Notification) {
        let (messages, hash) = (&mut self.persistent.notifications.messages, &mut self.derived.hash);
        set(messages, (Table::Notification, hash), message.number.saturating_sub(MESSAGES_KEPT as u64), None);
        set(messages, (Table::Notification, hash), message.number, Some(message));
    }
}

pub(super) fn hash_into(notifications: &Notifications, hash: &mut StateHash) {
    let Notifications { targets, incidents, messages } = notifications;
    targets.iter().for_each(|(name, target)| hash.add(Table::NotificationTarget, name, target));
    incidents.iter().for_each(|(number, incident)| hash.add(Table::Incident, number, incident));
    messages.iter().for_each(|(number, message)| hash.add(Table::Notification, number, message));
}
