//! Resource usage of containers and nodes, counted by the nodes on request. The values are sums since the start of each
//! epoch; a client computes rates from two answers.

use std::sync::Arc;
use std::time::Duration;

use cluster::{ContainerId, DiskId, Node, Placement, State};
use futures_util::future::join_all;
use proto::convert::request;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, methods, v1};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

use super::tasks;
use crate::member::ActiveMember;
use crate::rpc::error::status;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};

/// Time after which a node is listed as silent.
const WITHIN: Duration = Duration::from_secs(2);

pub async fn usage(gateway: &Gateway, call: Request<v1::UsageRequest>) -> Result<Response<v1::UsageReply>, Status> {
    let context = CallContext::of(&call);
    let path = methods::container::USAGE;
    gateway
        .on_leader(
            context,
            path,
            Repeat::Reads,
            call.into_inner(),
            async |active: Arc<ActiveMember>, asked: v1::UsageRequest| {
                let state = active.handle.read().await?;
                let container = match asked.container.as_str() {
                    "" => None,
                    name => Some(request::container(&state, "container", name).map_err(Problem::from)?),
                };
                let node = match (asked.node.as_str(), container.map(|container| &container.placement)) {
                    ("", Some(Placement::Assigned(assignment))) => state.node(assignment.node),
                    ("", _) => None,
                    (name, _) => Some(request::node(&state, "node", name).map_err(Problem::from)?),
                };
                let measure =
                    wire::Measure { container: container.map_or(0, |it| it.id.0), processes: asked.processes };
                let used = gather(&active, &state, node, measure).await;
                // A member that no longer leads has no connections to agents.
                if active.handle.view().leads { Ok(used) } else { Err(Failure::Moved) }
            },
        )
        .await
}

/// Errs if a running container is to get less memory than it uses now. Its node could only kill it.
pub async fn leaves_memory(gateway: &Gateway, call: &Request<v1::SetResourcesRequest>) -> Result<(), Status> {
    let v1::SetResourcesRequest { container, memory_bytes: Some(wanted), .. } = call.get_ref() else { return Ok(()) };
    let asked = v1::UsageRequest { container: container.clone(), ..v1::UsageRequest::default() };
    let asked = crate::rpc::forwarding::beside(call, asked);
    let used = usage(gateway, asked).await?.into_inner();

    match used.containers.iter().map(v1::ContainerUsage::held_bytes).max() {
        Some(held) if held > *wanted => {
            let mib = |bytes: u64| bytes.div_ceil(1 << 20);
            let text = format!("{container} uses {} MiB of memory, more than {} MiB", mib(held), mib(*wanted));
            Err(status(Problem::new(Code::FailedPrecondition, "memory-in-use", text)))
        }
        _ => Ok(()),
    }
}

/// Asks `only`, or every node that is up or connected.
pub async fn gather(
    active: &ActiveMember,
    state: &State,
    only: Option<&Arc<Node>>,
    measure: wire::Measure,
) -> v1::UsageReply {
    let asked_for = |node: &Node| match only {
        Some(only) => only.id == node.id,
        None => node.up().is_some() || active.sessions.has(node.id),
    };
    let nodes = state.nodes().filter(|node| asked_for(node));
    let asked = nodes.map(async |node| (node, timeout(WITHIN, ask(active, node, measure)).await.ok().flatten()));
    let mut reply = v1::UsageReply { revision: state.revision().0, ..v1::UsageReply::default() };
    for (node, found) in join_all(asked).await {
        let Some(found) = found else {
            reply.silent.push(node.name.to_string());
            continue;
        };
        let name = node.name.to_string();
        reply.nodes.push(whole(name.clone(), found.node.unwrap_or_default()));
        reply.containers.extend(found.containers.into_iter().filter_map(|used| shown(state, &name, used)));
    }
    reply
}

fn whole(node: String, used: wire::NodeUsage) -> v1::NodeUsage {
    v1::NodeUsage {
        node,
        cpu_us: used.cpu_us,
        memory_bytes: used.memory_bytes,
        memory_total_bytes: used.memory_total_bytes,
        read_bytes: used.read_bytes,
        written_bytes: used.written_bytes,
        received_bytes: used.received_bytes,
        sent_bytes: used.sent_bytes,
    }
}

async fn ask(active: &ActiveMember, node: &Node, measure: wire::Measure) -> Option<wire::UsageFound> {
    let mut awaited = tasks::ask_one(active, node, agent_task::What::Measure(measure)).await.ok()?;
    match awaited.next().await {
        Some(Report::Usage(found)) => Some(found),
        _ => None,
    }
}

/// Converts the usage of a container; `None` if the container was deleted meanwhile.
fn shown(state: &State, node: &str, used: wire::ContainerUsage) -> Option<v1::ContainerUsage> {
    let container = state.container(ContainerId(used.container))?;
    let process = |it: wire::ProcessUsage| v1::ProcessUsage {
        pid: it.pid_inside,
        user: it.user,
        cpu_us: it.cpu_us,
        memory_bytes: it.memory_bytes,
        command: it.command,
    };
    let is_device = state.storage(&container.spec.storage).is_some_and(|it| it.kind.has_devices());
    let volume = |wire::FileSystemUsage { bytes, used_bytes, free_bytes, inodes, used_inodes, is_image }| {
        v1::VolumeUsage { bytes, used_bytes, free_bytes, inodes, used_inodes, is_shared: !is_image && !is_device }
    };
    let disk = |it: wire::DiskUsage| {
        let disk = state.disk_with_id(DiskId(it.disk))?.name.to_string();
        Some(v1::DiskUsage { disk, file_system: it.file_system.map(volume) })
    };
    Some(v1::ContainerUsage {
        container: container.spec.name.to_string(),
        node: node.to_owned(),
        epoch: used.epoch,
        cpu_us: used.cpu_us,
        memory_bytes: used.memory_bytes,
        memory_limit_bytes: container.spec_in_force().resources.memory_bytes,
        process_count: used.process_count,
        read_bytes: used.read_bytes,
        written_bytes: used.written_bytes,
        received_bytes: used.received_bytes,
        sent_bytes: used.sent_bytes,
        processes: used.processes.into_iter().map(process).collect(),
        copied_bytes: used.copied_bytes,
        copy_bytes: used.copy_bytes,
        area_bytes: used.area_bytes,
        memory_held_bytes: used.memory_held_bytes,
        volume: used.volume.map(volume),
        oom_kills: used.oom_kills,
        forks_refused: used.forks_refused,
        throttled_us: used.throttled_us,
        is_io_unknown: used.is_io_unknown,
        disks: used.disks.into_iter().filter_map(disk).collect(),
    })
}
