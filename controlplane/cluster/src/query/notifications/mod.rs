//! Notifications: which messages a target still needs. The data is in
//! `model::notification`, and the rules are in `apply::notifications`. `watch` turns alarms into incidents.

mod watch;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::command::NotificationCommand;
use crate::model::alarm::{Alarm, AlarmKind, AlarmText, Severity};
use crate::model::notification::{Notification, NotificationTarget};
use crate::model::time::{Span, WallTime};
use crate::state::State;

pub use watch::{AlarmWatch, announcement};

/// The wait after a failed delivery doubles from the first of these to the second.
pub const RETRY_MIN: Span = Span::seconds(1);
pub const RETRY_MAX: Span = Span::seconds(60);
/// Age at which a message is given up, so that one that a server never takes does not block the others for good.
pub const DELIVERY_ENDS: Span = Span::seconds(24 * 60 * 60);

impl NotificationTarget {
    pub fn wants(&self, severity: Severity) -> bool {
        self.ping_every == Span::ZERO && severity >= self.severity
    }
}

/// Returns the messages that `target` has yet to get, oldest first.
pub fn undelivered<'s>(
    state: &'s State,
    target: &'s NotificationTarget,
    now: WallTime,
) -> impl Iterator<Item = &'s Arc<Notification>> {
    let later = state.notifications().messages.range(target.delivered + 1..).map(|(_, message)| message);
    later.filter(move |message| target.wants(message.severity) && now.since(message.at) < DELIVERY_ENDS)
}

pub fn alarms(state: &State) -> impl Iterator<Item = Alarm> {
    state.notifications().targets.values().filter(|target| !target.fault.is_empty()).map(|target| {
        let text =
            AlarmText::new(format!("notification target {} cannot be reached", target.name)).because(&target.fault);
        AlarmKind::NOTIFICATION_FAILED.about(&target.name, text)
    })
}
