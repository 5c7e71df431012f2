//! Sends notifications: those of the log when the leader's loops say so, and the loss of the majority, which a member
//! cannot write to the log and reports from memory.
//! `payload` formats a message, and `transport` sends it once.

mod no_majority;
mod payload;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use cluster::notifications::NotificationCommand;
use cluster::{AlarmKind, Channel, Notification, State};
use tokio::time::sleep;

use self::no_majority::Outage;
use self::payload::{Payload, Purpose};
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

/// Sends a message of the log, or without one a ping. Errs with the reason.
pub async fn deliver(active: &ActiveMember, channel: &Channel, message: Option<&Notification>) -> Result<(), String> {
    let payload = match message {
        Some(message) => Payload::new(active, message, if message.is_end() { Purpose::End } else { Purpose::Begin }),
        None => Payload::new(active, &unnumbered("the cluster has a majority"), Purpose::Ping),
    };
    send(active, channel, &payload).await
}

/// Sends a test message. Errs with the reason.
pub async fn test(active: &ActiveMember, channel: &Channel, member: &str) -> Result<(), String> {
    let message = unnumbered(&format!("test message from member {member}"));
    send(active, channel, &Payload::new(active, &message, Purpose::Test)).await
}

fn unnumbered(text: &str) -> Notification {
    Notification { at: clock::wall(), title: text.into(), text: text.into(), ..Notification::default() }
}

async fn send(active: &ActiveMember, channel: &Channel, payload: &Payload) -> Result<(), String> {
    let sent = transport::send(channel, payload, &active.notify_programs).await.map_err(|error| error.to_string());
    sent.inspect_err(|error| tracing::warn!(destination = channel.destination(), error, "notification not delivered"))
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
    let text = format!("{}\nthere is no room for another loss", message.text).into();
    NotificationCommand::Announce(Arc::new(Notification { text, ..Notification::clone(message) }))
}
