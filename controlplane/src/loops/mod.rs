//! The one driver of the leader's loops. It runs on every member and acts only on the leader: it gives
//! `cluster::leader` the state and the cluster's time, runs each ordered task by itself, and passes the result back.
//! Without work it sets no timer.

mod observations;
mod tasks;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use cluster::leader::{Failure, Loops, Order, TaskResult, Ticket};
use cluster::{Moment, State};
use futures_util::FutureExt as _;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::clock;
use crate::member::ActiveMember;

/// Shortest time between two rounds, so that a busy log does not keep this task busy too.
const PAUSE: Duration = Duration::from_millis(10);
/// Longest wait for a time, because the cluster's clock may jump ahead.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The loops of one leadership. Dropping it cancels their tasks.
#[derive(Default)]
struct Driver {
    led_since: Option<Moment>,
    loops: Loops,
    tasks: JoinSet<(Ticket, TaskResult)>,
    running: BTreeMap<Ticket, AbortHandle>,
    ended: Vec<(Ticket, TaskResult)>,
}

/// Runs until the task is dropped together with the member.
pub async fn run(active: Arc<ActiveMember>) {
    let (mut views, mut driver) = (active.handle.views(), Driver::default());
    loop {
        let (view, began) = (Arc::clone(&views.borrow_and_update()), Instant::now());
        let led_since = view.led_since.filter(|_| view.leads);
        if driver.led_since != led_since {
            driver = Driver { led_since, ..Driver::default() };
            active.hindrances.set(BTreeMap::new());
        }
        let wait = view.state.as_ref().filter(|_| view.leads).and_then(|state| driver.round(&active, state));
        drop(view);
        let rests_until = Instant::now() + PAUSE.max(began.elapsed());
        tokio::select! {
            changed = timeout(wait.unwrap_or(Duration::MAX), views.changed()) => if let Ok(Err(_)) = changed { return },
            Some(ended) = driver.tasks.join_next() => driver.ended.extend(ended),
        }
        if let Some(rest) = rests_until.checked_duration_since(Instant::now()) {
            sleep(rest).await;
        }
    }
}

impl Driver {
    /// Returns the time until the next step; `None` if only a change or the end of a task can lead to one.
    fn round(&mut self, active: &Arc<ActiveMember>, state: &State) -> Option<Duration> {
        let (now, mut orders) = (clock::cluster_time(state), Vec::new());
        self.ended.extend(std::iter::from_fn(|| self.tasks.try_join_next()).flatten());
        for (ticket, result) in std::mem::take(&mut self.ended) {
            self.running.remove(&ticket);
            orders.extend(self.loops.finish(ticket, &result, state, now));
        }
        if self.loops.next_due(state).is_some_and(|due| due <= now) {
            orders.extend(self.loops.step(state, &**active, now));
            active.hindrances.set(self.loops.hindrances());
        }
        for order in orders {
            match order {
                Order::Cancel(ticket) => self.running.remove(&ticket).iter().for_each(AbortHandle::abort),
                Order::Start(ticket, task) => {
                    let work =
                        AssertUnwindSafe(tasks::carry_out(Arc::clone(active), state.clone(), task)).catch_unwind();
                    let (own, panicked) =
                        (ticket.clone(), |_| Err(Failure::Unanswered("the leader failed; see its log".to_owned())));
                    self.running
                        .insert(ticket, self.tasks.spawn(async move { (own, work.await.unwrap_or_else(panicked)) }));
                }
            }
        }
        self.loops.next_due(state).map(|due| Duration::from_nanos(due.since(now).0).min(WAIT_MAX))
    }
}
