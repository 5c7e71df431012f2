//! The metrics of balanced services. Only the leader has them, because it asks the nodes on each request.

use cluster::State;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::v1;

use crate::api::services::Traffic;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfService {
    service: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfMember {
    service: String,
    container: String,
}

/// Name, help and value of a metric.
type Metric<T> = (&'static str, &'static str, fn(&T) -> u64);

const OF_SERVICES: [Metric<cluster::Service>; 3] = [
    ("service_table_version", "version of the table of a service", |it| it.table.version),
    ("service_settled", "1 while every director has the newest table", |it| it.is_settled().into()),
    ("service_addresses_down", "VIPs of a service that no node serves", |it| {
        let is_down = |place: &usize| it.director_finding(*place).is_none_or(|found| found.fault.is_some());
        (0..it.addresses.len()).filter(is_down).count() as u64
    }),
];
const GAUGES: [Metric<v1::ServiceMemberStats>; 3] = [
    ("service_member_ready", "1 while a backend may get new connections", |it| {
        it.member.as_ref().is_some_and(|member| member.state() == v1::ServiceMemberState::Ready).into()
    }),
    ("service_member_buckets", "buckets of 1024 whose new connections a backend gets", |it| {
        it.member.as_ref().map_or(0, |member| member.buckets.into())
    }),
    ("service_member_open_connections", "TCP connections that a backend has", |it| it.open_connections),
];
const COUNTERS: [Metric<v1::ServiceMemberStats>; 3] = [
    ("service_member_connections", "attempts to connect that were passed to a backend", |it| it.connections),
    ("service_member_received_packets", "packets that were passed to a backend", |it| it.received_packets),
    ("service_member_received_bytes", "bytes that were passed to a backend", |it| it.received_bytes),
];

pub(crate) fn register(registry: &mut Registry, state: &State, traffic: &Traffic) {
    for (name, help, of) in OF_SERVICES {
        let family: Family<OfService, Gauge> = Family::default();
        for service in state.services() {
            family.get_or_create(&OfService { service: service.name.to_string() }).set(of(service) as i64);
        }
        registry.register(name, format!("leader only: {help}"), family);
    }
    let mut members = Vec::new();
    for service in state.services() {
        for stats in traffic.of(state, service) {
            let container = stats.member.as_ref().map(|member| member.container.clone()).unwrap_or_default();
            members.push((OfMember { service: service.name.to_string(), container }, stats));
        }
    }
    for (name, help, of) in GAUGES {
        let family: Family<OfMember, Gauge> = Family::default();
        for (labels, stats) in &members {
            family.get_or_create(labels).set(of(stats) as i64);
        }
        registry.register(name, format!("leader only: {help}"), family);
    }
    for (name, help, of) in COUNTERS {
        let family: Family<OfMember, Counter> = Family::default();
        for (labels, stats) in &members {
            family.get_or_create(labels).inc_by(of(stats));
        }
        registry.register(name, format!("leader only: {help}"), family);
    }
}
