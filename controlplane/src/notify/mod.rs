//! Sends notifications: those of the log when the leader's loops say so, and the loss of the majority, which a member
//! cannot write to the log and reports from memory.
//! `payload` formats a message, and `transport` sends it once.

mod no_majority;
mod payload;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use cluster::command::NotificationCommand;
use cluster::{AlarmKind, Channel, Notification, State};
use tokio::time::sleep;

use self::no_majority::Outage;
use self::payload::{Payload, Purpose};
use self::transport::{About, SendError};
use crate::clock;
use crate::member::ActiveMember;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Reports the loss of the majority. Runs until the task is dropped together with the member.
pub async fn report_outages(active: Arc<ActiveMember>) {
    let (mut views, mut outage) = (active.handle.views(), Outage::default());
    loop {
        sleep(LOOK_EVERY).await;
        let view = Arc::clone(&views.borrow_and_update());
        outage.step(&active, &view);
        if !view.has_lost_majority && views.changed().await.is_err() {
            return;
        }
    }
}

/// Sends a message of the log, or without one a ping. Errs with the reason. With `may_skip`, a message that the server
/// refuses for its content counts as sent.
pub async fn deliver(
    active: &ActiveMember,
    channel: &Channel,
    message: Option<&Notification>,
    may_skip: bool,
) -> Result<(), String> {
    let payload = match message {
        Some(message) => Payload::new(active, message, if message.is_end() { Purpose::End } else { Purpose::Begin }),
        None => Payload::new(active, &unnumbered("the cluster has a majority"), Purpose::Ping),
    };
    match send(active, channel, &payload).await {
        Err(SendError::Refused { about: About::Message, .. }) if may_skip => {
            let number = message.map(|it| it.number);
            tracing::warn!(
                destination = channel.destination(),
                number,
                "notification skipped, so that the next one can be sent"
            );
            Ok(())
        }
        sent => sent.map_err(|error| error.to_string()),
    }
}

/// Sends a test message. Errs with the reason and the words of the server, which may repeat a secret.
pub async fn test(active: &ActiveMember, channel: &Channel, member: &str) -> Result<(), String> {
    let payload = Payload::new(active, &unnumbered(&format!("test message from member {member}")), Purpose::Test);
    match transport::send(channel, &payload, &active.notify_programs).await {
        Ok(refused) if refused.is_empty() => Ok(()),
        Ok(refused) => {
            let refused: Vec<String> =
                refused.iter().map(|(recipient, reply)| format!("{recipient}: {reply}")).collect();
            Err(format!("the mail was sent, but the server refused {}", refused.join("; ")))
        }
        Err(SendError::Refused { reason, words, .. }) if !words.is_empty() => Err(format!("{reason}: {words}")),
        Err(error) => Err(error.to_string()),
    }
}

#[expect(clippy::disallowed_methods, reason = "these wall times are not stored")]
fn unnumbered(text: &str) -> Notification {
    Notification { at: clock::wall(), title: text.into(), text: text.into(), ..Notification::default() }
}

/// Sends the message, and shorter forms of it while the server may be refusing its content.
async fn send(active: &ActiveMember, channel: &Channel, payload: &Payload) -> Result<(), SendError> {
    let (destination, programs) = (channel.destination(), &active.notify_programs);
    let mut sent = transport::send(channel, payload, programs).await;
    for shorter in payload.shorter_forms() {
        if matches!(sent, Err(SendError::Refused { about: About::Message | About::Either, .. })) {
            sent = transport::send(channel, &shorter, programs).await;
        }
    }
    match &sent {
        Ok(refused) => {
            for (recipient, _) in refused {
                tracing::warn!(destination, recipient, "recipient refused");
            }
        }
        Err(error) => tracing::warn!(destination, %error, "notification not delivered"),
    }
    sent.map(drop)
}

/// Adds to the message about a lost node that the next loss would find no room. That is no alarm, because the reserve is
/// meant to be used.
pub async fn with_reserve(state: &State, command: NotificationCommand) -> NotificationCommand {
    let NotificationCommand::Announce(message) = &command else { return command };
    let state = state.clone();
    let lacks_room = move || {
        let losses = cluster::planner::capacity(&state).losses;
        losses.len() < 2 || losses.iter().any(|loss| loss.gap.is_some())
    };
    let is_loss = message.alarms.iter().any(|id| id.starts_with(AlarmKind::NODE_DOWN.name));
    if !is_loss || !tokio::task::spawn_blocking(lacks_room).await.unwrap_or(false) {
        return command;
    }
    let text = format!("{}\nthere is no failover capacity for another loss", message.text).into();
    NotificationCommand::Announce(Arc::new(Notification { text, ..Notification::clone(message) }))
}
