//! Sends notifications. The leader turns alarms into messages of the log and delivers those, so that the next leader goes
//! on where it stopped. A member without a majority cannot write to the log, and reports that from memory.
//! `payload` formats a message, and `transport` sends it once.

mod no_majority;
mod payload;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::notifications::{AlarmWatch, NotificationCommand, undelivered};
use cluster::{AlarmKind, Channel, Command, Name, Notification, NotificationTarget, Span, State};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use self::no_majority::Outage;
use self::payload::{Payload, Purpose};
use crate::member::ActiveMember;
use crate::{alarms, clock};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The wait after a failed delivery doubles from the first of these to the second.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Leading {
    watch: AlarmWatch,
    tasks: JoinSet<()>,
    /// The task of each target, with the definition that it was started for.
    served: BTreeMap<Name, (Arc<Channel>, Span, AbortHandle)>,
}

/// Runs until the task is dropped together with the member.
pub async fn run(active: Arc<ActiveMember>) {
    let (mut leading, mut outage) = (Leading::default(), Outage::default());
    let mut views = active.handle.views();
    loop {
        sleep(LOOK_EVERY).await;
        let view = Arc::clone(&views.borrow_and_update());
        let is_used = |it: &&State| !it.notifications().targets.is_empty() || !it.notifications().incidents.is_empty();
        outage.step(&active, &view);
        match view.state.as_ref().filter(|_| view.leads).filter(is_used) {
            Some(state) => leading.step(&active, state).await,
            None => leading = Leading::default(),
        }
        let has_timers = view.has_lost_majority || view.leads && view.state.as_ref().is_some_and(|it| is_used(&it));
        if !has_timers && views.changed().await.is_err() {
            return;
        }
    }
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

/// The caller proposes the command again if the state does not show it.
async fn propose(active: &ActiveMember, command: NotificationCommand) {
    if let Err(error) = active.handle.propose(None, Command::Notification(command)).await {
        tracing::warn!(%error, "a notification cannot be written to the log");
        sleep(RETRY_MIN * 5).await;
    }
}

impl Leading {
    async fn step(&mut self, active: &Arc<ActiveMember>, state: &State) {
        let targets = &state.notifications().targets;
        self.served.retain(|name, (channel, ping_every, task)| {
            let is_same = targets.get(name).is_some_and(|it| (&it.channel, it.ping_every) == (&*channel, *ping_every));
            if !is_same {
                task.abort();
            }
            is_same
        });
        while self.tasks.try_join_next().is_some() {}
        for target in targets.values() {
            self.served.entry(target.name.clone()).or_insert_with(|| {
                let task = self.tasks.spawn(serve(Arc::clone(active), target.name.clone()));
                (Arc::clone(&target.channel), target.ping_every, task)
            });
        }
        for command in self.watch.step(state, &alarms::all(active, state), clock::lease_clock()) {
            propose(active, with_reserve(state, command).await).await;
        }
    }
}

/// Adds to the message about a lost node that the next loss would find no room. That is no alarm, because the reserve is
/// meant to be used.
async fn with_reserve(state: &State, command: NotificationCommand) -> NotificationCommand {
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

/// Delivers the messages of one target in their order, or its pings.
async fn serve(active: Arc<ActiveMember>, name: Name) {
    let (mut retry, mut sent) = (RETRY_MIN, 0);
    loop {
        // The majority is asked first, so that a ping proves that there is one.
        let (began, state) = (Instant::now(), active.handle.read().await.ok());
        let Some((state, target)) = state.as_ref().and_then(|it| Some((it, it.notifications().targets.get(&name)?)))
        else {
            sleep(LOOK_EVERY).await;
            continue;
        };
        let (mut fault, mut wait) = (String::new(), LOOK_EVERY);
        if let Some((number, payload)) = next(&active, state, target, sent) {
            wait = Duration::from_nanos(target.ping_every.0);
            match send(&active, &target.channel, &payload).await {
                Ok(()) => (retry, sent) = (RETRY_MIN, sent.max(number)),
                Err(error) => {
                    (fault, wait) = (error, if wait.is_zero() { retry } else { retry.min(wait) });
                    retry = RETRY_MAX.min(retry * 2);
                }
            }
        }
        // Reasons differ in details, so of many failures only the first and then one a minute are written.
        let is_news = *target.fault != fault && (fault.is_empty() || target.fault.is_empty() || wait == RETRY_MAX);
        if sent > target.delivered || is_news {
            let note = NotificationCommand::NoteDelivery { target: name.clone(), number: sent, fault: fault.into() };
            propose(&active, note).await;
        }
        sleep_until(began + wait).await;
    }
}

/// Returns a ping, or the first message for the target after the number `sent`.
fn next(active: &ActiveMember, state: &State, target: &NotificationTarget, sent: u64) -> Option<(u64, Payload)> {
    if target.ping_every != Span::ZERO {
        return Some((0, Payload::new(active, &unnumbered("the cluster has a majority"), Purpose::Ping)));
    }
    let message = undelivered(state, target, clock::wall()).find(|message| message.number > sent)?;
    Some((message.number, Payload::new(active, message, if message.is_end() { Purpose::End } else { Purpose::Begin })))
}
