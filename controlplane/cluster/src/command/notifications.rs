//! Commands about notifications.

use std::sync::Arc;

use crate::model::alarm::Severity;
use crate::model::ids::Name;
use crate::model::notification::{Channel, Notification};
use crate::model::time::Span;

/// A command of the log about notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotificationCommand {
    /// Creates the target, or replaces the existing one.
    SetTarget {
        name: Name,
        channel: Arc<Channel>,
        severity: Severity,
        ping_every: Span,
    },
    RemoveTarget {
        name: Name,
    },
    /// Opens an incident. `apply` gives its message a number and a time.
    Announce(Arc<Notification>),
    /// These alarms have ended. The incident ends with its last one.
    Resolve {
        incident: u64,
        alarms: Arc<[Arc<str>]>,
    },
    /// The target has got everything up to `number`. `fault` is the result of the last attempt.
    NoteDelivery {
        target: Name,
        number: u64,
        fault: Arc<str>,
    },
}
