//! Shared disks, and their metrics.

use cluster::State;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::convert::{request, view};
use proto::v1::disk_service_server::DiskService;
use proto::{methods, v1};
use tonic::{Request, Response, Status};

use super::change;
use crate::rpc::gateway::{Gateway, sight};
use crate::rpc::pagination::Page;

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct Disks(pub Gateway);

#[tonic::async_trait]
impl DiskService for Disks {
    async fn create(&self, call: Request<v1::CreateDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::CREATE, change).await
    }

    async fn apply(&self, call: Request<v1::ApplyDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::APPLY, change).await
    }

    async fn remove(&self, call: Request<v1::RemoveDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::REMOVE, change).await
    }

    async fn r#move(&self, call: Request<v1::MoveDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::MOVE, change).await
    }

    async fn free(&self, call: Request<v1::FreeDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::FREE, change).await
    }

    async fn snapshot(&self, call: Request<v1::SnapshotDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::SNAPSHOT, change).await
    }

    async fn restore(&self, call: Request<v1::RestoreDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::RESTORE, change).await
    }

    async fn remove_snapshot(&self, call: Request<v1::RemoveDiskSnapshotRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::disk::REMOVE_SNAPSHOT, change).await
    }

    async fn get(&self, call: Request<v1::GetDiskRequest>) -> Answer<v1::GetDiskReply> {
        self.0
            .look(call, methods::disk::GET, |active, state, asked| {
                let (disk, sight) = (request::disk(state, "disk", &asked.disk)?, sight(&active.handle));
                let mirror = state.mirrors_of(disk.id.into()).next();
                let mirror = mirror.map(|it| view::mirror(state, it, &|node| sight(node).suspect));
                let usage = active.usage.of_disk(disk).map(|(usage, _)| usage);
                let disk = Some(v1::Disk { mirror, ..view::disk(state, disk) });
                Ok(v1::GetDiskReply { disk, usage, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn list(&self, call: Request<v1::ListDisksRequest>) -> Answer<v1::ListDisksReply> {
        self.0
            .look(call, methods::disk::LIST, |_, state, asked| {
                let page = Page::of(asked.page.as_ref(), "disks")?;
                let after = |name: &str| page.after.as_deref().is_none_or(|after| name > after);
                let found = state.disks().filter(|disk| after(disk.name.as_str()));
                let (disks, page) = page.fill(found.map(|it| (&it.name, view::disk(state, it))));
                Ok(v1::ListDisksReply { disks, page, revision: state.revision().0, no_majority: None })
            })
            .await
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfDisk {
    disk: String,
}

/// Name, help and value of a metric.
type Metric = (&'static str, &'static str, fn(&v1::Disk) -> usize);

const METRICS: [Metric; 4] = [
    ("disk_held", "1 while a shared disk is in use", |it| (it.state() == v1::DiskState::Held).into()),
    (
        "disk_needs_operator",
        "1 while every member has failed with a shared disk, or its holder does not release it",
        |it| matches!(it.state(), v1::DiskState::Failed | v1::DiskState::Blocked).into(),
    ),
    ("disk_standbys", "members that could take a shared disk over", |it| {
        it.members.iter().filter(|it| it.standby).count()
    }),
    ("disk_snapshots", "snapshots of a shared disk", |it| it.snapshots.len()),
];

pub(crate) fn register(registry: &mut Registry, state: &State) {
    let disks: Vec<v1::Disk> = state.disks().map(|disk| view::disk(state, disk)).collect();
    for (name, help, value) in METRICS {
        let family = Family::<OfDisk, Gauge>::default();
        for disk in &disks {
            family.get_or_create(&OfDisk { disk: disk.name.clone() }).set(value(disk) as i64);
        }
        registry.register(name, help, family);
    }
}
