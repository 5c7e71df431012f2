//! `/metrics` in the Prometheus format: figures of this member, and on the leader also the usage of nodes and
//! containers, which is read from the nodes on each request.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use proto::convert::view;
use proto::{v1, wire};
use replica::Role;

use crate::agents::usage;
use crate::member::{ActiveMember, MemberRole};
use crate::rpc::limits::Traffic;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Member {
    member: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Health {
    health: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    outcome: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Machine {
    node: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ContainerLabels {
    container: String,
    node: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StorageLabels {
    storage: String,
    node: String,
}

type Seconds = Counter<f64, AtomicU64>;

/// Returns the metrics as text.
pub async fn text(role: &MemberRole, traffic: &Traffic) -> String {
    let used = match role.active().map(|active| (active, active.handle.view())) {
        Some((active, view)) if view.leads => match &view.state {
            Some(state) => usage::gather(active, state, None, wire::Measure::default()).await,
            None => v1::UsageReply::default(),
        },
        _ => v1::UsageReply::default(),
    };
    let mut registry = Registry::with_prefix("quorate");
    let up = u64::from(role.active().is_some());
    gauge(&mut registry, "member_up", "1 while this process is a running member of a cluster", up);
    let under_way = traffic.under_way.load(Ordering::Relaxed) as u64;
    gauge(&mut registry, "api_calls_under_way", "calls that have no answer yet", under_way);
    counter(&mut registry, "api_calls", "calls begun", traffic.begun.load(Ordering::Relaxed));
    counter(&mut registry, "api_calls_refused", "calls refused as overload", traffic.refused.load(Ordering::Relaxed));
    let denied = traffic.denied.load(Ordering::Relaxed);
    counter(&mut registry, "api_calls_denied", "calls without a valid token or the role they need", denied);
    if let Some(active) = role.active() {
        member(&mut registry, active);
    }
    usage_of_nodes(&mut registry, &used.nodes);
    usage_of_containers(&mut registry, &used.containers);
    if let Some((active, view)) = role.active().map(|active| (active, active.handle.view()))
        && let Some(state) = view.state.as_ref().filter(|state| view.leads && state.services().next().is_some())
    {
        let traffic = crate::api::services::Traffic::gather(active, state, None).await;
        super::service_metrics::register(&mut registry, state, &traffic);
    }
    if let Some((active, view)) = role.active().map(|active| (active, active.handle.view()))
        && let Some(state) = view.state.as_ref().filter(|_| view.leads)
    {
        crate::api::notifications::register(&mut registry, active, state);
        if state.disks().next().is_some() {
            crate::api::disks::register(&mut registry, state);
        }
        if !state.backups().targets.is_empty() {
            crate::api::backup_targets::register(&mut registry, state);
        }
    }
    let mut text = String::new();
    encode(&mut text, &registry).expect("a string takes any text");
    text
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstGauge::new(value));
}

fn counter(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstCounter::new(value));
}

fn usage_of_nodes(registry: &mut Registry, nodes: &[v1::NodeUsage]) {
    let (cpu, memory, total): (Family<Machine, Seconds>, Family<Machine, Gauge>, Family<Machine, Gauge>) =
        Default::default();
    let sums: [Sum<v1::NodeUsage, Machine>; 4] = [
        Sum::new("node_disk_read", "leader only: read from the disks of a node", |it| it.read_bytes),
        Sum::new("node_disk_written", "leader only: written to the disks of a node", |it| it.written_bytes),
        Sum::new("node_network_received", "leader only: received by a node", |it| it.received_bytes),
        Sum::new("node_network_sent", "leader only: sent by a node", |it| it.sent_bytes),
    ];
    for it in nodes {
        let machine = Machine { node: it.node.clone() };
        cpu.get_or_create(&machine).inc_by(it.cpu_us as f64 / 1e6);
        memory.get_or_create(&machine).set(it.memory_bytes as i64);
        total.get_or_create(&machine).set(it.memory_total_bytes as i64);
        sums.iter().for_each(|sum| sum.count(&machine, it));
    }
    registry.register_with_unit("node_cpu", "leader only: CPU time of all cores of a node", Unit::Seconds, cpu);
    registry.register_with_unit(
        "node_memory",
        "leader only: memory of a node that is not available to new programs",
        Unit::Bytes,
        memory,
    );
    registry.register_with_unit("node_memory_total", "leader only: all memory of a node", Unit::Bytes, total);
    sums.into_iter().for_each(|sum| sum.register(registry));
}

/// Adds the space of each storage as last reported by the nodes.
fn room_of_storages(registry: &mut Registry, state: &cluster::State) {
    let (free, total): (Family<StorageLabels, Gauge>, Family<StorageLabels, Gauge>) = Default::default();
    for found in state.storages().flat_map(|storage| view::storage_findings(state, &storage.name)) {
        let labels = StorageLabels { storage: found.storage, node: found.node };
        free.get_or_create(&labels).set(i64::try_from(found.bytes_free).unwrap_or(i64::MAX));
        total.get_or_create(&labels).set(i64::try_from(found.bytes_total).unwrap_or(i64::MAX));
    }
    registry.register_with_unit("storage_free", "free space on a storage, as a node sees it", Unit::Bytes, free);
    registry.register_with_unit("storage_size", "size of a storage, as a node sees it", Unit::Bytes, total);
}

/// A counter of bytes for whatever the labels name.
struct Sum<T, L> {
    name: &'static str,
    help: &'static str,
    of: fn(&T) -> u64,
    counted: Family<L, Counter>,
}

impl<T, L: Clone + Eq + Hash + EncodeLabelSet + Debug + Send + Sync + 'static> Sum<T, L> {
    fn new(name: &'static str, help: &'static str, of: fn(&T) -> u64) -> Sum<T, L> {
        Sum { name, help, of, counted: Family::default() }
    }

    fn count(&self, labels: &L, used: &T) {
        self.counted.get_or_create(labels).inc_by((self.of)(used));
    }

    fn register(self, registry: &mut Registry) {
        registry.register_with_unit(self.name, self.help, Unit::Bytes, self.counted);
    }
}

/// Returns `None` for a figure that is not known.
type Measure = fn(&v1::ContainerUsage) -> Option<u64>;

const CONTAINER_GAUGES: [(&str, &str, Measure); 10] = [
    ("memory_bytes", "memory of a container, with file caches", |it| Some(it.memory_bytes)),
    ("memory_held_bytes", "memory of a container without file caches", |it| Some(it.held_bytes())),
    ("memory_limit_bytes", "memory limit in effect", |it| Some(it.memory_limit_bytes)),
    ("processes", "processes a container has", |it| Some(it.process_count.into())),
    ("area_bytes", "space that a container's volume takes on its storage, as last measured", |it| {
        Some(it.area_bytes).filter(|bytes| *bytes > 0)
    }),
    ("volume_size_bytes", "size of its root file system", |it| Some(it.volume?.bytes)),
    ("volume_used_bytes", "used space on its root file system", |it| Some(it.volume?.used_bytes)),
    ("volume_free_bytes", "free space on its root file system", |it| Some(it.volume?.free_bytes)),
    ("volume_inodes", "inodes of its root file system", |it| Some(it.volume?.inodes)),
    ("volume_inodes_used", "inodes in use on its root file system", |it| Some(it.volume?.used_inodes)),
];

fn usage_of_containers(registry: &mut Registry, containers: &[v1::ContainerUsage]) {
    let (cpu, throttled): (Family<ContainerLabels, Seconds>, Family<ContainerLabels, Seconds>) = Default::default();
    let (kills, forks): (Family<ContainerLabels, Counter>, Family<ContainerLabels, Counter>) = Default::default();
    let place_of = |it: &v1::ContainerUsage| ContainerLabels { container: it.container.clone(), node: it.node.clone() };
    for (name, help, measure) in CONTAINER_GAUGES {
        let (gauges, help) = (Family::<ContainerLabels, Gauge>::default(), format!("leader only: {help}"));
        for (it, value) in containers.iter().filter_map(|it| Some((it, measure(it)?))) {
            gauges.get_or_create(&place_of(it)).set(value as i64);
        }
        match name.strip_suffix("_bytes") {
            Some(name) => registry.register_with_unit(format!("container_{name}"), help, Unit::Bytes, gauges),
            None => registry.register(format!("container_{name}"), help, gauges),
        }
    }
    let sums: [Sum<v1::ContainerUsage, ContainerLabels>; 4] = [
        Sum::new("container_disk_read", "leader only: read from disks by a container's current epoch", |it| {
            it.read_bytes
        }),
        Sum::new("container_disk_written", "leader only: written to disks by a container's current epoch", |it| {
            it.written_bytes
        }),
        Sum::new("container_network_received", "leader only: received by a container's current epoch", |it| {
            it.received_bytes
        }),
        Sum::new("container_network_sent", "leader only: sent by a container's current epoch", |it| it.sent_bytes),
    ];
    for it in containers {
        let place = place_of(it);
        cpu.get_or_create(&place).inc_by(it.cpu_us as f64 / 1e6);
        throttled.get_or_create(&place).inc_by(it.throttled_us as f64 / 1e6);
        kills.get_or_create(&place).inc_by(it.oom_kills);
        forks.get_or_create(&place).inc_by(it.forks_refused);
        sums.iter().for_each(|sum| sum.count(&place, it));
    }
    let epoch = "leader only: CPU time of a container's current epoch";
    registry.register_with_unit("container_cpu", epoch, Unit::Seconds, cpu);
    let held_back = "leader only: time for which a container's current epoch was throttled by its CPU limit";
    registry.register_with_unit("container_cpu_throttled", held_back, Unit::Seconds, throttled);
    registry.register(
        "container_oom_kills",
        "leader only: processes of its current epoch killed by the OOM killer",
        kills,
    );
    registry.register("container_forks_refused", "leader only: forks of its current epoch refused by pidsMax", forks);
    sums.into_iter().for_each(|sum| sum.register(registry));
}

fn member(registry: &mut Registry, active: &ActiveMember) {
    let (view, status) = (active.handle.view(), active.handle.status());
    let leads = u64::from(status.role == Role::Leader);
    gauge(registry, "raft_leader", "1 while this member leads", leads);
    gauge(registry, "raft_leader_known", "1 while this member knows a leader", u64::from(view.leader.is_some()));
    gauge(registry, "raft_term", "current term", status.term);
    gauge(registry, "raft_commit_index", "last entry known to be committed", status.commit);
    gauge(registry, "raft_applied_index", "last entry applied, the revision of reads", status.applied.0);
    gauge(registry, "raft_durable_index", "last entry durable on this member", status.durable.index);
    gauge(registry, "raft_first_index", "first entry still in the log", status.first_index);
    let matched: Family<Member, Gauge> = Family::default();
    for (member, index) in &status.matched {
        matched.get_or_create(&Member { member: member.0 }).set(i64::try_from(*index).unwrap_or(i64::MAX));
    }
    registry.register("raft_matched_index", "leader only: last entry each member is known to hold", matched);

    let stats = *active.meter.stats.lock().unwrap_or_else(PoisonError::into_inner);
    let appends = "time from the start of an append to the store until it was durable";
    registry.register_with_unit("store_append", appends, Unit::Seconds, active.meter.append_seconds.clone());
    counter(registry, "store_groups", "groups made durable, one sync each", stats.groups_appended);
    counter(registry, "store_entries", "entries made durable", stats.entries_appended);
    registry.register_with_unit("store_kept", "records kept", Unit::Bytes, ConstGauge::new(stats.bytes_kept));
    gauge(registry, "store_snapshot_index", "last entry in the newest snapshot", stats.snapshot_index);

    let tally = active.handle.events.tally();
    counter(registry, "leases_ended", "incarnations of nodes fenced, including those whose lease ended", tally.fenced);
    counter(registry, "fencings_begun", "decisions to fence an incarnation of a node", tally.fencing_begun);
    counter(registry, "failovers", "containers assigned elsewhere because their node was fenced", tally.failovers);
    let decisions: Family<Outcome, Counter> = Family::default();
    for (outcome, count) in [("placed", tally.placed), ("unplaceable", tally.unplaceable)] {
        decisions.get_or_create(&Outcome { outcome: outcome.to_owned() }).inc_by(count);
    }
    registry.register("decisions", "placement decisions", decisions);

    let gap = u64::from(active.handle.gap().is_some());
    gauge(
        registry,
        "uncovered_loss",
        "1 while failover capacity is too low for the node failures to be tolerated",
        gap,
    );
    let Some(state) = &view.state else { return };
    room_of_storages(registry, state);
    let sight = crate::rpc::gateway::sight(&active.handle);
    let counts: v1::NodeCounts = view::node_counts(state, &sight);
    let nodes: Family<Health, Gauge> = Family::default();
    let all = [
        ("up", counts.up),
        ("suspect", counts.suspect),
        ("fencing", counts.fencing),
        ("fenced", counts.fenced),
        ("joined", counts.joined),
    ];
    for (health, count) in all {
        nodes.get_or_create(&Health { health: health.to_owned() }).set(i64::from(count));
    }
    registry.register("nodes", "nodes by health; up means that a lease is renewed", nodes);
    gauge(registry, "containers", "containers known", state.container_count() as u64);
    gauge(registry, "containers_unplaced", "containers that wait for a node", state.unplaced().count() as u64);
    let brake = u64::from(!matches!(state.brake(), cluster::Brake::Off));
    gauge(registry, "brake_engaged", "1 while the brake holds back time-based fencing", brake);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_without_a_cluster_has_numbers_too() {
        let text = text(&MemberRole::Empty, &Traffic::default()).await;
        assert!(text.contains("# HELP quorate_member_up"), "{text}");
        assert!(text.contains("quorate_member_up 0"), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
    }
}
