//! Notification targets, incidents and messages: as they are stored, and in the API.

use std::sync::Arc;

use cluster::command::NotificationCommand;
use cluster::query::notifications::undelivered;
use cluster::{Alarm, Channel, Command, Incident, Notification, NotificationTarget, Severity, State, WallTime};
use serde_json::Value;

use super::fields::same_fields;
use super::oneof::same_oneof;
use super::request::millis;
use super::{ConvertError, Result, choice, name, required, same_variants};
use crate::wire::notification_command;
use crate::{v1, wire};

/// The names that a webhook's body may have between `{{` and `}}`.
pub const PLACEHOLDERS: [&str; 8] = ["title", "text", "severity", "state", "cluster", "incident", "id", "time"];

same_variants! {
    Severity = wire::Severity { Warning, Critical }
    Severity = v1::Severity { Warning, Critical }
}

same_fields! {
    NotificationTarget = wire::NotificationTarget { name, channel, severity, ping_every: ping_every_ns, delivered, fault }
    Channel = wire::Channel { address, headers, body, from, to, login }
    Incident = wire::Incident { number, begun: begun_unix_ms, severity, title, alarms }
    Notification = wire::Notification { number, at: at_unix_ms, incident, severity, title, text, alarms }
}

same_oneof! {
    NotificationCommand = notification_command::Command in wire::NotificationCommand.command {
        SetTarget { name, channel, severity, ping_every: ping_every_ns }
            in notification_command::SetTarget as "set_target",
        RemoveTarget { name } as "remove_target",
        Announce(message) as "announce",
        Resolve { incident, alarms } in notification_command::Resolve,
        NoteDelivery { target, number, fault } in notification_command::NoteDelivery as "note_delivery",
    }
}

fn texts(all: &[Arc<str>]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

pub(super) fn set_target(said: v1::NotificationTarget) -> Result<Command> {
    let v1::NotificationChannel { address, headers, body, from, to, login } = required("channel", said.channel)?;
    let trim = |text: &str| Arc::<str>::from(text.trim_start_matches('\u{feff}').trim());
    let list = |all: Vec<String>| all.iter().map(|it| trim(it)).filter(|it| !it.is_empty()).collect();
    let (headers, to, body) = (list(headers), list(to), trim(&body));
    if !body.is_empty() {
        fill(&body, |_| String::new()).map_err(|error| error.under("channel.body"))?;
    }
    let channel = Channel { address: trim(&address), headers, body, from: trim(&from), to, login: trim(&login) };
    Ok(Command::Notification(NotificationCommand::SetTarget {
        name: name("name", &said.name)?,
        channel: Arc::new(channel),
        severity: if said.severity == 0 {
            Severity::Warning
        } else {
            choice::<v1::Severity, _>("severity", said.severity)?
        },
        ping_every: millis("ping_every_ms", said.ping_every_ms)?,
    }))
}

/// Returns the path in a request of what `apply` calls `field`.
pub(super) fn target_path(field: &str) -> String {
    format!("target.{}{field}", if ["name", "ping_every_ms"].contains(&field) { "" } else { "channel." })
}

/// Returns the JSON of `body` with the placeholders in its strings replaced. A value stays text, whatever it contains.
pub fn fill(body: &str, value_of: impl Fn(&str) -> String) -> Result<String> {
    let not_json = |error: serde_json::Error| {
        ConvertError::invalid("", format!("is not JSON: {error}")).hint("put placeholders inside strings")
    };
    let mut body: Value = serde_json::from_str(body).map_err(not_json)?;
    let mut open = vec![&mut body];
    while let Some(value) = open.pop() {
        match value {
            Value::Array(items) => open.extend(items),
            Value::Object(fields) => open.extend(fields.values_mut()),
            Value::String(text) => *text = fill_text(text, &value_of)?,
            _ => {}
        }
    }
    Ok(body.to_string())
}

fn fill_text(text: &str, value_of: &impl Fn(&str) -> String) -> Result<String> {
    let mut pieces = text.split("{{");
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let known = piece.split_once("}}").filter(|(name, _)| PLACEHOLDERS.contains(&name.trim()));
        let unknown =
            || ConvertError::invalid("", format!("has an unknown placeholder; use one of {}", PLACEHOLDERS.join(", ")));
        let (name, rest) = known.ok_or_else(unknown)?;
        filled.extend([&value_of(name.trim()), rest]);
    }
    Ok(filled)
}

fn shown(severity: Severity) -> i32 {
    v1::Severity::from(severity).into()
}

pub fn alarm(alarm: Alarm) -> v1::Alarm {
    let (title, text) = (alarm.text.title().to_owned(), alarm.text.to_string());
    v1::Alarm { id: alarm.id, severity: shown(alarm.kind.severity), title, text }
}

/// Returns a target as a request defines it, with its secrets.
pub fn definition(target: &NotificationTarget) -> v1::NotificationTarget {
    let Channel { address, headers, body, from, to, login } = &*target.channel;
    let channel = v1::NotificationChannel {
        address: address.to_string(),
        headers: texts(headers),
        body: body.to_string(),
        from: from.to_string(),
        to: texts(to),
        login: login.to_string(),
    };
    v1::NotificationTarget {
        name: target.name.to_string(),
        channel: Some(channel),
        severity: shown(target.severity),
        ping_every_ms: target.ping_every.as_millis(),
        destination: target.channel.destination(),
        ..v1::NotificationTarget::default()
    }
}

pub fn list(state: &State, now: WallTime) -> v1::ListNotificationsReply {
    let target = |it: &Arc<NotificationTarget>| v1::NotificationTarget {
        name: it.name.to_string(),
        channel: None,
        severity: shown(it.severity),
        ping_every_ms: it.ping_every.as_millis(),
        destination: it.channel.destination(),
        waiting: undelivered(state, it, now).count() as u32,
        fault: it.fault.to_string(),
    };
    let message = |it: &Arc<Notification>| v1::Notification {
        number: it.number,
        at_unix_ms: state.date(it.at).0,
        incident: it.incident,
        severity: shown(it.severity),
        title: it.title.to_string(),
        text: it.text.to_string(),
        alarms: texts(&it.alarms),
    };
    v1::ListNotificationsReply {
        targets: state.notifications().targets.values().map(target).collect(),
        messages: state.notifications().messages.values().map(message).collect(),
        revision: state.revision().0,
        no_majority: None,
    }
}
