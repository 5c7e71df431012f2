//! Notification targets and incidents.

use std::sync::Arc;

use cluster::command::NotificationCommand;
use cluster::*;

use super::name;

pub fn channel() -> Arc<Channel> {
    Arc::new(Channel {
        address: "https://chat.example/hook".into(),
        headers: ["Token: 1".into()].into(),
        body: "{}".into(),
        from: "from@example.org".into(),
        to: ["to@example.org".into()].into(),
        login: "user:password".into(),
    })
}

pub fn message() -> Arc<Notification> {
    Arc::new(Notification {
        number: 2,
        at: WallTime(7),
        incident: 1,
        severity: Severity::Critical,
        title: "title".into(),
        text: "text".into(),
        alarms: ["node-down/n2".into()].into(),
    })
}

pub fn commands() -> Vec<Command> {
    let (severity, ping_every) = (Severity::Warning, Span::seconds(60));
    [
        NotificationCommand::SetTarget { name: name("chat"), channel: channel(), severity, ping_every },
        NotificationCommand::RemoveTarget { name: name("chat") },
        NotificationCommand::Announce(message()),
        NotificationCommand::Resolve { incident: 1, alarms: message().alarms.clone() },
        NotificationCommand::NoteDelivery { target: name("chat"), number: 2, fault: "refused".into() },
    ]
    .map(Command::Notification)
    .into()
}
