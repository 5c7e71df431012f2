//! Notifications: their targets, the incidents that are open, and the last messages.

use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;

use super::alarm::Severity;
use super::ids::Name;
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

pub const NOTIFICATION_TARGETS_MAX: usize = 16;
pub const INCIDENTS_MAX: usize = 500;
/// Number of messages that are kept. A target that is further behind misses the older ones.
pub const MESSAGES_KEPT: usize = 200;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notifications {
    pub targets: OrdMap<Name, Arc<NotificationTarget>>,
    /// The open incidents, by the number of their first message.
    pub incidents: OrdMap<u64, Arc<Incident>>,
    /// By number, from 1.
    pub messages: OrdMap<u64, Arc<Notification>>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct NotificationTarget {
    pub name: Name,
    pub channel: Arc<Channel>,
    /// It gets no messages below this severity.
    pub severity: Severity,
    /// Unless this is zero, it gets a ping at this interval, and no messages.
    pub ping_every: Span,
    /// The number of the last message that it has got, or that was written before it was added.
    pub delivered: u64,
    /// Why the last delivery has failed; empty if it has not.
    pub fault: Arc<str>,
}

/// The way to a target. Only its [destination](Channel::destination) is no secret.
#[derive(Clone, Default, PartialEq, Eq, StableHash)]
pub struct Channel {
    /// `http://…`, `https://…`, `smtp://…`, `smtps://…` or `program:NAME`.
    pub address: Arc<str>,
    /// Lines of `Name: value`, for a webhook.
    pub headers: Arc<[Arc<str>]>,
    /// JSON with placeholders, for a webhook; empty for the default.
    pub body: Arc<str>,
    pub from: Arc<str>,
    pub to: Arc<[Arc<str>]>,
    /// `USER:PASSWORD`, or empty.
    pub login: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport<'c> {
    Webhook,
    Mail,
    Program(&'c str),
}

impl Channel {
    /// Returns `None` for an address of no known form.
    pub fn transport(&self) -> Option<Transport<'_>> {
        match self.address.split_once(':')? {
            ("http" | "https", rest) if rest.starts_with("//") => Some(Transport::Webhook),
            ("smtp" | "smtps", rest) if rest.starts_with("//") => Some(Transport::Mail),
            ("program", name) => Some(Transport::Program(name)),
            _ => None,
        }
    }

    /// Returns the host and port of the address.
    pub fn server(&self) -> &str {
        let rest = self.address.split_once("://").map_or("", |(_, rest)| rest);
        rest.split(['/', '?', '#']).next().unwrap_or_default()
    }

    /// Returns the address without its path, which is often a secret, and the recipients of mail.
    pub fn destination(&self) -> String {
        match self.address.split_once("://") {
            Some((scheme, _)) if self.to.is_empty() => format!("{scheme}://{}", self.server()),
            Some((scheme, _)) => format!("{} by {scheme}://{}", self.to.join(", "), self.server()),
            None => self.address.to_string(),
        }
    }
}

/// Leaves the secrets out, so that no log has them.
impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").field("destination", &self.destination()).finish_non_exhaustive()
    }
}

/// Alarms that began together.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Incident {
    pub number: u64,
    pub begun: WallTime,
    pub severity: Severity,
    pub title: Arc<str>,
    /// The ids of its alarms that have not ended.
    pub alarms: Arc<[Arc<str>]>,
}

/// A message about the beginning or the end of an incident.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Notification {
    pub number: u64,
    pub at: WallTime,
    /// Equal to `number` for the beginning.
    pub incident: u64,
    pub severity: Severity,
    pub title: Arc<str>,
    pub text: Arc<str>,
    /// The ids of the alarms that have begun, or have ended last.
    pub alarms: Arc<[Arc<str>]>,
}

impl Notification {
    pub fn is_end(&self) -> bool {
        self.incident != self.number
    }

    /// Returns the message that ends `incident` at `now`, without its number.
    pub fn of_end(incident: &Incident, now: WallTime) -> Notification {
        let lasted = match now.since(incident.begun).as_millis() / 1_000 {
            seconds @ 0..120 => format!("{seconds} s"),
            seconds @ 120..7_200 => format!("{} minutes", seconds / 60),
            seconds => format!("{} hours", seconds / 3_600),
        };
        Notification {
            number: 0,
            at: now,
            incident: incident.number,
            severity: incident.severity,
            title: format!("resolved: {}", incident.title).into(),
            text: format!("resolved after {lasted}: {}", incident.title).into(),
            alarms: Arc::clone(&incident.alarms),
        }
    }
}

impl Notifications {
    /// Returns the number of the newest message, or 0.
    pub fn newest(&self) -> u64 {
        self.messages.get_max().map_or(0, |(number, _)| *number)
    }
}
