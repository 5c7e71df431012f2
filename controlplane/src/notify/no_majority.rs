//! Reports that this member has no majority, and later that it has one again. Nothing of this is stored, so a member that
//! restarts meanwhile reports the outage again, or misses its end.
#![expect(clippy::disallowed_methods, reason = "these wall times are not stored")]

use std::sync::Arc;

use cluster::query::notifications::{DELIVERY_ENDS, RETRY_MAX, RETRY_MIN, announcement};
use cluster::{AlarmKind, Channel, Incident, Moment, Names as _, Notification, State};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::payload::{Payload, Purpose};
use super::send;
use crate::clock;
use crate::member::ActiveMember;
use crate::runtime::View;

#[derive(Default)]
pub(super) struct Outage {
    since: Option<Moment>,
    /// Exists while an outage is reported. Dropping it tells the tasks of its end.
    lasts: Option<watch::Sender<()>>,
    tasks: JoinSet<()>,
}

impl Outage {
    pub(super) fn step(&mut self, active: &Arc<ActiveMember>, view: &View) {
        while self.tasks.try_join_next().is_some() {}
        if view.leader.is_some() {
            (self.since, self.lasts) = (None, None);
        }
        let Some(state) = view.state.as_ref().filter(|_| view.has_lost_majority && self.lasts.is_none()) else {
            return;
        };
        if cluster::query::shutdown::explains(state, AlarmKind::NO_MAJORITY) {
            return;
        }
        if self.since.is_none()
            && let Some(text) = active.lost_address()
        {
            tracing::warn!("{text}");
        }
        let (now, own) = (clock::lease_clock(), active.handle.id);
        let has_lasted = now.since(*self.since.get_or_insert(now)) >= AlarmKind::NO_MAJORITY.delay;
        // Members that reach each other leave the report to the first of them.
        if !has_lasted || state.members().any(|member| member.id < own && active.handle.reaches(member.id)) {
            return;
        }
        let (message, lasts) = (message(active, state), self.lasts.insert(watch::Sender::new(())));
        for target in state.notifications().targets.values().filter(|target| target.wants(message.severity)) {
            self.tasks.spawn(report(
                Arc::clone(active),
                Arc::clone(&target.channel),
                message.clone(),
                lasts.subscribe(),
            ));
        }
    }
}

fn message(active: &ActiveMember, state: &State) -> Notification {
    let own = state.member_name(active.handle.id);
    let away = state.members().filter(|member| !active.handle.reaches(member.id));
    let away = away.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
    let mut text = cluster::AlarmText::new(format!("member {own} has no majority")).because(
        "unless other members have one, nothing is failed over, and containers stop if they are not set to keep running",
    );
    if !away.is_empty() {
        text = text.then(format!("it cannot reach {away}"));
    }
    Notification { at: clock::wall(), ..announcement(vec![&AlarmKind::NO_MAJORITY.about(own, text)]) }
}

async fn report(active: Arc<ActiveMember>, channel: Arc<Channel>, begin: Notification, mut lasts: watch::Receiver<()>) {
    let Notification { at: begun, severity, title, alarms, .. } = begin.clone();
    let ended = async {
        let _ = lasts.changed().await;
        clock::wall()
    };
    let begin = Payload::new(&active, &begin, Purpose::Begin);
    let ((), ended) = tokio::join!(deliver(&active, &channel, &begin), ended);
    let end = Notification::of_end(&Incident { number: 0, begun, severity, title, alarms }, ended);
    deliver(&active, &channel, &Payload::new(&active, &end, Purpose::End).ending(begin)).await;
}

async fn deliver(active: &ActiveMember, channel: &Channel, payload: &Payload) {
    let (began, mut retry) = (clock::lease_clock(), RETRY_MIN);
    while send(active, channel, payload).await.is_err() && clock::lease_clock().since(began) < DELIVERY_ENDS {
        tokio::time::sleep(std::time::Duration::from_nanos(retry.0)).await;
        retry = RETRY_MAX.min(retry * 2);
    }
}
