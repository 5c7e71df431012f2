//! Keeps what containers and nodes used in the last hour, in memory. The leader measures at regular intervals, and the
//! other members copy its points, so that the figures outlive the leader.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cluster::{Name, State};
use proto::v1::dashboard_service_client::DashboardServiceClient;
use proto::{v1, wire};
use tonic::Request;

use super::gate::OnBehalf;
use super::gateway::{ANSWER_BYTES, Gateway, leader};
use super::usage;
use crate::clock;
use crate::runtime::View;
use crate::standing::ActiveMember;

/// Age at which a point is dropped.
const KEPT_MS: i64 = 3_600_000;
/// Shortest and longest time between two points.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Number of points a second above which the interval grows. An hour of them takes 29 MB.
const POINTS_PER_SECOND: usize = 200;

/// The points of each container and node by its id, oldest first.
#[derive(Default)]
pub struct UsageHistory(Mutex<HashMap<String, VecDeque<v1::UsagePoint>>>);

/// The use of a container or node since its counters began.
struct Totals {
    /// Epoch of a container; 0 for a node.
    epoch: u64,
    cpu_us: u64,
    memory_bytes: u64,
    network_bytes: u64,
    disk_bytes: u64,
}

impl UsageHistory {
    /// Returns the series with this id, if there is one.
    pub fn of(&self, id: &str) -> Vec<v1::UsageSeries> {
        let points = self.all().get(id).map(|points| points.iter().copied().collect());
        points.map(|points| v1::UsageSeries { id: id.to_owned(), points }).into_iter().collect()
    }

    /// Returns the last two points of every series. A member that asks once an interval then misses none.
    pub fn newest(&self) -> Vec<v1::UsageSeries> {
        let series = |(id, points): (&String, &VecDeque<v1::UsagePoint>)| v1::UsageSeries {
            id: id.clone(),
            points: points.iter().skip(points.len().saturating_sub(2)).copied().collect(),
        };
        self.all().iter().map(series).collect()
    }

    /// Adds the points that are new, and drops those that are more than an hour older than `now_ms`.
    fn add(&self, series: Vec<v1::UsageSeries>, now_ms: i64) {
        let mut all = self.all();
        for v1::UsageSeries { id, points } in series {
            let kept = all.entry(id).or_default();
            let last = kept.back().map_or(0, |point| point.time_unix_ms);
            kept.extend(points.into_iter().filter(|point| point.time_unix_ms > last));
        }
        all.retain(|_, points| {
            // A point from the far future, after a wrong clock, would keep all later ones out.
            points.retain(|point| (now_ms - point.time_unix_ms).abs() <= KEPT_MS);
            !points.is_empty()
        });
    }

    fn all(&self) -> MutexGuard<'_, HashMap<String, VecDeque<v1::UsagePoint>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the time between two points.
pub fn interval(state: &State) -> Duration {
    let seconds = (state.container_count() + state.node_count()) / POINTS_PER_SECOND;
    Duration::from_secs(seconds as u64).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Records usage for as long as this process runs.
pub async fn record(gateway: Gateway) {
    let (mut before, mut measured) = (HashMap::new(), Instant::now());
    loop {
        let wait = gateway.active().ok().and_then(|active| active.handle.view().state.as_ref().map(interval));
        tokio::time::sleep(wait.unwrap_or(INTERVAL_MIN)).await;
        let Ok(active) = gateway.active() else { continue };
        let view = active.handle.view();
        let Some(state) = &view.state else { continue };
        let now_ms = i64::try_from(clock::wall().0).unwrap_or(i64::MAX);
        let series = if view.leads {
            let apart = std::mem::replace(&mut measured, Instant::now()).elapsed();
            let now = totals(state, usage::gather(&active, state, None, wire::Measure::default()).await);
            let series = rates(&before, &now, apart, now_ms);
            before = now;
            series
        } else {
            before.clear();
            copy(&gateway, &active, &view).await.unwrap_or_default()
        };
        active.usage.add(series, now_ms);
    }
}

/// Asks the leader for its newest points. `None` if it does not answer, which leaves a gap.
async fn copy(gateway: &Gateway, active: &ActiveMember, view: &View) -> Option<Vec<v1::UsageSeries>> {
    let channel = gateway.channel(&leader(view)?.api_address).ok()?;
    let mut call = Request::new(v1::HistoryRequest::default());
    call.set_timeout(INTERVAL_MIN);
    if active.credentials.encryption.is_on() {
        let actor = format!("root@{}", active.admission.name);
        OnBehalf::member(active.handle.id, &active.credentials.secret, Some(&actor)).mark(&mut call);
    }
    let mut client = DashboardServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES);
    Some(client.history(call).await.ok()?.into_inner().series)
}

/// Returns the counters in `used` by the id of their container or node.
fn totals(state: &State, used: v1::UsageReply) -> HashMap<String, Totals> {
    let containers = used.containers.into_iter().filter_map(|it| {
        let id = state.container_named(&Name::new(&it.container).ok()?)?.id.to_string();
        let network_bytes = it.received_bytes.saturating_add(it.sent_bytes);
        let disk_bytes = it.read_bytes.saturating_add(it.written_bytes);
        Some((
            id,
            Totals { epoch: it.epoch, cpu_us: it.cpu_us, memory_bytes: it.memory_bytes, network_bytes, disk_bytes },
        ))
    });
    let nodes = used.nodes.into_iter().filter_map(|it| {
        let id = state.node_named(&Name::new(&it.node).ok()?)?.id.to_string();
        let network_bytes = it.received_bytes.saturating_add(it.sent_bytes);
        let disk_bytes = it.read_bytes.saturating_add(it.written_bytes);
        Some((id, Totals { epoch: 0, cpu_us: it.cpu_us, memory_bytes: it.memory_bytes, network_bytes, disk_bytes }))
    });
    containers.chain(nodes).collect()
}

/// Returns one point for everything that was measured twice in the same epoch.
fn rates(
    before: &HashMap<String, Totals>,
    now: &HashMap<String, Totals>,
    apart: Duration,
    time_unix_ms: i64,
) -> Vec<v1::UsageSeries> {
    let each_second = |now: u64, then: u64| (now.saturating_sub(then) as f64 / apart.as_secs_f64()) as u64;
    let series = |(id, now): (&String, &Totals)| {
        let then = before.get(id).filter(|then| then.epoch == now.epoch)?;
        let point = v1::UsagePoint {
            time_unix_ms,
            cpu_millis: each_second(now.cpu_us, then.cpu_us) / 1_000,
            memory_bytes: now.memory_bytes,
            network_bytes: each_second(now.network_bytes, then.network_bytes),
            disk_bytes: each_second(now.disk_bytes, then.disk_bytes),
        };
        Some(v1::UsageSeries { id: id.clone(), points: vec![point] })
    };
    now.iter().filter_map(series).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_of_one_epoch() {
        let at = |epoch, cpu_us| {
            let totals = Totals { epoch, cpu_us, memory_bytes: 7, network_bytes: cpu_us, disk_bytes: 0 };
            HashMap::from([("c1".to_owned(), totals)])
        };
        let point = rates(&at(1, 1_000_000), &at(1, 6_000_000), INTERVAL_MIN, 5)[0].points[0];
        assert_eq!((point.cpu_millis, point.memory_bytes, point.network_bytes), (500, 7, 500_000));
        assert_eq!(rates(&at(1, 1_000_000), &at(2, 6_000_000), INTERVAL_MIN, 5), []);
    }

    #[test]
    fn points_are_kept_once_and_for_an_hour() {
        let series = |times: &[i64]| {
            let points = times.iter().map(|&time_unix_ms| v1::UsagePoint { time_unix_ms, ..Default::default() });
            vec![v1::UsageSeries { id: "c1".into(), points: points.collect() }]
        };
        let history = UsageHistory::default();
        history.add(series(&[1, 2]), 2);
        history.add(series(&[2, 3]), 3);
        assert_eq!((history.of("c1"), history.newest()), (series(&[1, 2, 3]), series(&[2, 3])));
        history.add(Vec::new(), KEPT_MS + 3);
        assert_eq!(history.of("c1"), series(&[3]));
        history.add(Vec::new(), KEPT_MS + 4);
        assert_eq!(history.newest(), []);
    }
}
