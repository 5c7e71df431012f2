//! Fills the usage history. The leader measures at regular intervals, and the other members copy its points, so that the
//! figures outlive the leader.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use cluster::{Command, ContainerId, Epoch, Name, NodeId, State};
use proto::v1::dashboard_service_client::DashboardServiceClient;
use proto::{v1, wire};

use crate::agents::usage;
use crate::clock;
use crate::member::ActiveMember;

use crate::rpc::gateway::{ANSWER_BYTES, Gateway, leader};
use crate::runtime::View;

/// Shortest and longest time between two points.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Number of points a second above which the interval grows. An hour of them takes 52 MB.
const POINTS_PER_SECOND: usize = 200;

/// The use of a container or node since its counters began.
#[derive(Default)]
struct Totals {
    /// Epoch of a container; 0 for a node.
    epoch: u64,
    cpu_us: u64,
    memory_bytes: u64,
    network_bytes: u64,
    disk_bytes: u64,
    volume_bytes: u64,
    volume: Option<v1::VolumeUsage>,
    disks: Vec<v1::DiskUsage>,
}

/// Returns the time between two points.
pub fn interval(state: &State) -> Duration {
    let seconds = (state.container_count() + state.node_count()) / POINTS_PER_SECOND;
    Duration::from_secs(seconds as u64).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Records usage for as long as this process runs.
pub async fn record(gateway: Gateway) {
    let (mut was_off, mut last_clock) = (false, None);
    let (mut before, mut measured, mut saved) = (HashMap::new(), Instant::now(), Instant::now());
    loop {
        let wait = gateway.active().ok().and_then(|active| active.handle.view().state.as_ref().map(interval));
        tokio::time::sleep(wait.unwrap_or(INTERVAL_MIN)).await;
        let Ok(active) = gateway.active() else { continue };
        let view = active.handle.view();
        let Some(state) = &view.state else { continue };
        let now_ms = state.unix_ms(clock::cluster_time(state));
        active.usage.forget_outdated(&active.handle.events);
        let since = last_clock.replace(state.clock()).unwrap_or(state.clock());
        let series = if view.leads {
            let apart = std::mem::replace(&mut measured, Instant::now()).elapsed();
            let used = usage::gather(&active, state, None, wire::Measure::default()).await;
            note_oom_kills(&active, state, &used);
            let now = totals(state, used);
            let mut series = rates(&before, &now, apart, now_ms);
            for container in state.containers() {
                if let Some(kills) = container.oom_kills.as_ref().filter(|kills| kills.at > since) {
                    add_peak(&mut series, container.id.to_string(), kills.limit_bytes, now_ms);
                }
            }
            before = now;
            series
        } else {
            before.clear();
            let series = copy(&gateway, &active, &view).await.unwrap_or_default();
            // This member may have copied a figure again before the leader forgot it.
            active.usage.forget_volumes(series.iter().filter(|it| it.volume.is_none()).map(|it| it.id.clone()));
            series
        };
        let deleted = |id: &str| state.deleted().get(&cluster::ContainerId(id.strip_prefix('c')?.parse().ok()?));
        let may_return = |id: &str| {
            deleted(id).is_some_and(|it| now_ms - state.unix_ms(it.at) < crate::usage_history::LONG_SPANS_MS[0])
        };
        active.usage.add(series, now_ms, |id| name_of(state, id).is_some() || may_return(id));
        active.handle.loads.measure(&active.usage, state, now_ms);
        // After a shutdown of the cluster, the power may be cut without a stop of this member.
        let is_off = active.handle.view().state.as_ref().is_some_and(|it| it.shutdown().is_some());
        if std::mem::replace(&mut was_off, is_off) != is_off || saved.elapsed() >= active.usage.save_every() {
            saved = Instant::now();
            let _ = tokio::task::spawn_blocking(move || active.usage.save()).await;
        }
    }
}

/// Returns the name of the container or node with the id of a series.
pub fn name_of<'s>(state: &'s State, id: &str) -> Option<&'s Name> {
    match id.split_at_checked(1)? {
        ("c", number) => Some(&state.container(ContainerId(number.parse().ok()?))?.spec.name),
        (_, number) => Some(&state.node(NodeId(number.parse().ok()?))?.name),
    }
}

/// An entry that is lost is proposed again after the next measurement.
fn note_oom_kills(active: &ActiveMember, state: &State, used: &v1::UsageReply) {
    let note = |it: &v1::ContainerUsage| {
        let container = state.container_named(&Name::new(&it.container).ok()?)?;
        container.note_oom_kills(Epoch(it.epoch), it.oom_kills, clock::cluster_time(state))
    };
    for note in used
        .containers
        .iter()
        .filter(|it| it.oom_kills > 0 && state.has_level(cluster::level::REPAIRS))
        .filter_map(note)
    {
        let handle = active.handle.clone();
        tokio::spawn(async move { handle.propose(None, Command::Repair(note)).await });
    }
}

/// Asks the leader for its newest points. `None` if it does not answer, which leaves a gap.
async fn copy(gateway: &Gateway, active: &ActiveMember, view: &View) -> Option<Vec<v1::UsageSeries>> {
    let channel = gateway.channel(&leader(view)?.api_address).ok()?;
    let call = super::catch_up::own_call(active, v1::HistoryRequest::default());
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
            Totals {
                epoch: it.epoch,
                cpu_us: it.cpu_us,
                memory_bytes: it.held_bytes(),
                network_bytes,
                disk_bytes,
                volume_bytes: it.files_bytes(),
                volume: it.volume,
                disks: it.disks,
            },
        ))
    });
    let nodes = used.nodes.into_iter().filter_map(|it| {
        let id = state.node_named(&Name::new(&it.node).ok()?)?.id.to_string();
        let network_bytes = it.received_bytes.saturating_add(it.sent_bytes);
        let disk_bytes = it.read_bytes.saturating_add(it.written_bytes);
        Some((
            id,
            Totals { cpu_us: it.cpu_us, memory_bytes: it.memory_bytes, network_bytes, disk_bytes, ..Totals::default() },
        ))
    });
    containers.chain(nodes).collect()
}

/// Returns the volume of everything, and a point for what was measured twice in the same epoch.
fn rates(
    before: &HashMap<String, Totals>,
    now: &HashMap<String, Totals>,
    apart: Duration,
    time_unix_ms: i64,
) -> Vec<v1::UsageSeries> {
    let each_second = |now: u64, then: u64| (now.saturating_sub(then) as f64 / apart.as_secs_f64()) as u64;
    let series = |(id, now): (&String, &Totals)| {
        let then = before.get(id).filter(|then| then.epoch == now.epoch);
        let point = |then: &Totals| v1::UsagePoint {
            time_unix_ms,
            cpu_millis: each_second(now.cpu_us, then.cpu_us) / 1_000,
            memory_bytes: now.memory_bytes,
            network_bytes: each_second(now.network_bytes, then.network_bytes),
            disk_bytes: each_second(now.disk_bytes, then.disk_bytes),
            volume_bytes: now.volume_bytes,
            ..Default::default()
        };
        v1::UsageSeries {
            id: id.clone(),
            points: then.map(point).into_iter().collect(),
            name: String::new(),
            volume: now.volume,
            disks: now.disks.clone(),
        }
    };
    now.iter().map(series).collect()
}

/// Records that a container has reached its memory limit, which measurements miss if the kernel kills at once. The kernel's
/// `memory.peak` does not help: it counts file caches, and cannot be reset before Linux 6.12.
fn add_peak(all: &mut Vec<v1::UsageSeries>, id: String, limit_bytes: u64, time_unix_ms: i64) {
    let place = all.iter().position(|series| series.id == id).unwrap_or_else(|| {
        all.push(v1::UsageSeries { id, ..Default::default() });
        all.len() - 1
    });
    let point = all[place].points.pop().unwrap_or(v1::UsagePoint { time_unix_ms, ..Default::default() });
    all[place].points.push(v1::UsagePoint { memory_peak_bytes: limit_bytes, ..point });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_for_memory_is_a_peak_whether_or_not_the_container_survives() {
        let totals = HashMap::from([("c1".to_owned(), Totals { memory_bytes: 7, ..Totals::default() })]);
        let mut series = rates(&totals, &totals, INTERVAL_MIN, 5);
        ["c1", "c2"].into_iter().for_each(|id| add_peak(&mut series, id.to_owned(), 256, 5));
        let points = series.iter().flat_map(|it| &it.points).map(|it| (it.memory_bytes, it.memory_peak_bytes));
        assert_eq!(points.collect::<Vec<_>>(), [(7, 256), (0, 256)]);
    }

    #[test]
    fn rates_are_of_one_epoch() {
        let at = |epoch, cpu_us| {
            let totals = Totals { epoch, cpu_us, memory_bytes: 7, network_bytes: cpu_us, ..Totals::default() };
            HashMap::from([("c1".to_owned(), totals)])
        };
        let point = rates(&at(1, 1_000_000), &at(1, 6_000_000), INTERVAL_MIN, 5)[0].points[0];
        assert_eq!((point.cpu_millis, point.memory_bytes, point.network_bytes), (500, 7, 500_000));
        assert_eq!(rates(&at(1, 1_000_000), &at(2, 6_000_000), INTERVAL_MIN, 5)[0].points, []);
    }
}
