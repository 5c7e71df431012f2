//! Containers.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

use cluster::command::Done;
use cluster::{Applied, ContainerId, Names as _};
use proto::convert::request::{self, Mutation as _};
use proto::convert::view;
use proto::v1::container_service_server::ContainerService;
use proto::{Problem, methods, v1};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::batches::{Meter, UNDER_WAY, after_pause, batch, container_of, submit};
use super::{change, exec, waiting};
use crate::acting;
use crate::agents::usage;
use crate::member::ActiveMember;
use crate::rpc::error::status;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Gateway, leader, onward_refused, sight, without_leader};
use crate::rpc::limits::{self, client_of};
use crate::rpc::mutations::ensure_masks;
use crate::rpc::pagination::Page;
use crate::runtime::View;

#[derive(Clone)]
pub struct Containers(pub Gateway);

type Results = Pin<Box<dyn Stream<Item = Result<v1::SubmitReply, Status>> + Send>>;

#[tonic::async_trait]
impl ContainerService for Containers {
    async fn create(
        &self,
        call: Request<v1::CreateContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::CREATE, created).await
    }

    async fn apply(
        &self,
        call: Request<v1::ApplyContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::APPLY, created).await
    }

    async fn batch_create(
        &self,
        call: Request<v1::BatchCreateContainersRequest>,
    ) -> Result<Response<v1::BatchCreateContainersReply>, Status> {
        fn items(asked: &mut v1::BatchCreateContainersRequest) -> &mut Vec<v1::CreateContainerRequest> {
            &mut asked.items
        }
        let answer = |results| v1::BatchCreateContainersReply { results };
        batch(&self.0, call, methods::container::BATCH_CREATE, items, answer).await
    }

    async fn list(
        &self,
        call: Request<v1::ListContainersRequest>,
    ) -> Result<Response<v1::ListContainersReply>, Status> {
        self.0.look(call, methods::container::LIST, list).await
    }

    async fn get(&self, call: Request<v1::GetContainerRequest>) -> Result<Response<v1::GetContainerReply>, Status> {
        self.0
            .look(call, methods::container::GET, |active, state, asked| {
                let container = request::container(state, "container", &asked.container)?;
                let sight = sight(&active.handle);
                let container = view::container(state, container, |node| sight(node).suspect);
                Ok(v1::GetContainerReply {
                    container: Some(container),
                    revision: state.revision().0,
                    no_majority: None,
                })
            })
            .await
    }

    async fn start(&self, call: Request<v1::StartContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::START, change).await
    }

    async fn stop(&self, call: Request<v1::StopContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::STOP, change).await
    }

    async fn restart(&self, call: Request<v1::RestartContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RESTART, change).await
    }

    async fn r#move(&self, call: Request<v1::MoveContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::MOVE, change).await
    }

    async fn delete(&self, call: Request<v1::DeleteContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::DELETE, change).await
    }

    async fn undelete(
        &self,
        call: Request<v1::UndeleteContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::UNDELETE, created).await
    }

    async fn rescue(&self, call: Request<v1::RescueContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RESCUE, change).await
    }

    async fn why(&self, call: Request<v1::WhyRequest>) -> Result<Response<v1::WhyReply>, Status> {
        self.0
            .look(call, methods::container::WHY, |active, state, asked| {
                let container = request::container(state, "container", &asked.container)?;
                let sight = sight(&active.handle);
                let mut why = view::why(state, container, |node| sight(node).suspect);
                why.lines.extend(view::awaited_proofs(state, container, |node| active.handle.has_power_switch(node)));
                why.lines.extend(waits_for_node(&active.handle.status(), state, container));
                why.lines.extend(active.hindrances.of_leases().remove(&container.id));
                why.lines.splice(1..1, trouble_inside(active, state, container));
                why.lines.extend(active.handle.events.last_asked(state, container.id).map(|event| {
                    let what =
                        if event.kind == "requested" { "made the last request" } else { "asked for the last change" };
                    format!("{} {what}: {}", event.actor, event.text)
                }));
                Ok(why)
            })
            .await
    }

    async fn rename(&self, call: Request<v1::RenameContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RENAME, change).await
    }

    async fn wait(&self, call: Request<v1::WaitContainerRequest>) -> Result<Response<v1::WaitContainerReply>, Status> {
        waiting::wait(&self.0, call).await.map(Response::new).map_err(status)
    }

    async fn annotate(&self, call: Request<v1::AnnotateContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::ANNOTATE, change).await
    }

    async fn set_on_quorum_loss(
        &self,
        call: Request<v1::SetOnQuorumLossRequest>,
    ) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::SET_ON_QUORUM_LOSS, change).await
    }

    async fn reset_budget(&self, call: Request<v1::ResetBudgetRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RESET_BUDGET, change).await
    }

    async fn set_health(&self, call: Request<v1::SetHealthRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::SET_HEALTH, change).await
    }

    async fn set_resources(&self, call: Request<v1::SetResourcesRequest>) -> Result<Response<v1::Change>, Status> {
        usage::leaves_memory(&self.0, &call).await?;
        self.0.mutate(call, methods::container::SET_RESOURCES, change).await
    }

    async fn hold(&self, call: Request<v1::HoldContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::HOLD, change).await
    }

    async fn hold_checks(&self, call: Request<v1::HoldChecksRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::HOLD_CHECKS, change).await
    }

    async fn unhold(&self, call: Request<v1::UnholdContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::UNHOLD, change).await
    }

    async fn move_to_storage(&self, call: Request<v1::MoveToStorageRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::MOVE_TO_STORAGE, change).await
    }

    async fn fail_over(&self, call: Request<v1::FailOverContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::FAIL_OVER, change).await
    }

    async fn take_snapshot(&self, call: Request<v1::TakeSnapshotRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::TAKE_SNAPSHOT, change).await
    }

    async fn restore_snapshot(
        &self,
        call: Request<v1::RestoreSnapshotRequest>,
    ) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::RESTORE_SNAPSHOT, change).await
    }

    async fn remove_snapshot(&self, call: Request<v1::RemoveSnapshotRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::REMOVE_SNAPSHOT, change).await
    }

    async fn clone_container(
        &self,
        call: Request<v1::CloneContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::CLONE_CONTAINER, created).await
    }

    async fn export(&self, call: Request<v1::ExportContainerRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::container::EXPORT, change).await
    }

    async fn import(
        &self,
        call: Request<v1::ImportContainerRequest>,
    ) -> Result<Response<v1::CreateContainerReply>, Status> {
        self.0.mutate(call, methods::container::IMPORT, created).await
    }

    async fn batch_annotate(
        &self,
        call: Request<v1::BatchAnnotateContainersRequest>,
    ) -> Result<Response<v1::BatchAnnotateContainersReply>, Status> {
        fn items(asked: &mut v1::BatchAnnotateContainersRequest) -> &mut Vec<v1::AnnotateContainerRequest> {
            &mut asked.items
        }
        let answer = |results| v1::BatchAnnotateContainersReply { results };
        batch(&self.0, call, methods::container::BATCH_ANNOTATE, items, answer).await
    }

    type SubmitStream = Results;

    /// The leader appends items to the log as they arrive. Any other member passes the stream on.
    async fn submit(&self, call: Request<Streaming<v1::SubmitRequest>>) -> Result<Response<Results>, Status> {
        let place = self.0.streams().enter().map_err(status)?;
        let active = self.0.active().map_err(status)?;
        let context = CallContext::of(&call);
        let view = active.handle.view();
        let meter = Meter { paces: self.0.paces().clone(), client: client_of(call.extensions()) };
        if view.leads {
            let (out, results) = mpsc::channel(UNDER_WAY);
            let handle = active.handle.clone();
            let incoming = call.into_inner();
            acting::spawn(async move {
                submit(&handle, incoming, &meter, out).await;
                drop(place);
            });
            return Ok(Response::new(Box::pin(ReceiverStream::new(results))));
        }
        let leader = leader(&view).filter(|_| !context.passed_on);
        let Some(leader) = leader else { return Err(status(without_leader(&view))) };
        let channel = self.0.connection(&leader.api_address).map_err(status)?;
        // An item that cannot be passed on ends the stream to the leader. The error follows the results of the items before it.
        let broken: Arc<Mutex<Option<Status>>> = Arc::default();
        let heard = Arc::clone(&broken);
        let sound = call.into_inner().map_while(move |item| {
            let keep = |status| *heard.lock().unwrap_or_else(PoisonError::into_inner) = Some(status);
            let checked = |item: v1::SubmitRequest| match item.has_partial_mask() {
                true => ensure_masks(&active.handle).map(|()| item).map_err(status),
                false => Ok(item),
            };
            item.and_then(checked).map_err(keep).ok()
        });
        let onward = sound.then(move |item| after_pause(meter.charge(), item));
        let results: Streaming<v1::SubmitReply> =
            context.streaming(channel, methods::container::SUBMIT, onward).await.map_err(onward_refused)?.into_inner();
        let end = std::iter::from_fn(move || broken.lock().unwrap_or_else(PoisonError::into_inner).take());
        let end = tokio_stream::iter(end.map(|broken| Err(limits::too_large(&broken).map_or(broken, status))));
        Ok(Response::new(Box::pin(results.chain(end).map(move |result| {
            let _held = &place;
            result
        }))))
    }

    type ExecStream = exec::Spoken;

    async fn exec(&self, call: Request<Streaming<v1::ExecRequest>>) -> Result<Response<exec::Spoken>, Status> {
        exec::exec(&self.0, call).await
    }

    type LogsStream = exec::Logged;

    async fn logs(&self, call: Request<v1::LogsRequest>) -> Result<Response<exec::Logged>, Status> {
        exec::logs(&self.0, call).await
    }

    async fn usage(&self, call: Request<v1::UsageRequest>) -> Result<Response<v1::UsageReply>, Status> {
        usage::usage(&self.0, call).await
    }
}

/// Returns the lines about its OOM kills and about its file system, if that is nearly full.
fn trouble_inside(active: &ActiveMember, state: &cluster::State, container: &cluster::Container) -> Vec<String> {
    let kills = container.oom_kills.iter().map(|kills| {
        let ago =
            cluster::model::reason::Estimate(crate::clock::cluster_time(state).since(kills.at).as_millis() / 1_000);
        format!("it ran out of memory {ago} ago: {}", kills.text())
    });
    let room = active.usage.low_on_room(&active.handle.events).remove(&container.id).map(|fill| match fill.is_shared {
        true => {
            format!("its storage {} is {} % full", container.spec.storage, fill.bytes_percent.max(fill.inodes_percent))
        }
        false => cluster::query::volumes::fill::of_volume(container, &fill).text.to_string(),
    });
    kills.chain(room).collect()
}

/// Returns why the leader does not fail `container` over yet.
fn waits_for_node(status: &replica::Status, state: &cluster::State, container: &cluster::Container) -> Option<String> {
    let node = container.assignment().map(|held| held.node).or(container.displaced_from())?;
    let (seen, name) = (status.nodes.get(&node)?, state.node_name(node));
    match &seen.held_back {
        Some(why) => Some(format!("{name} is silent and is not fenced yet: {why}")),
        None => seen.is_awaited.then(|| format!("all nodes were unreachable, so it waits a few seconds for {name}")),
    }
}

pub(super) fn created(view: &View, done: Done, applied: &Applied) -> v1::CreateContainerReply {
    let container = match done {
        Done::Container(id) => view.state.as_ref().and_then(|state| Some((state, state.container(id)?))),
        _ => None,
    };
    let spec = container.map(|(state, container)| view::spec(state, container, &container.spec));
    let (container, reference) = container_of(&done);
    v1::CreateContainerReply {
        container,
        reference,
        operations: Vec::new(),
        revision: applied.revision.0,
        spec,
        changed: applied.changed,
    }
}

fn list(
    active: &ActiveMember,
    state: &cluster::State,
    asked: &v1::ListContainersRequest,
) -> Result<v1::ListContainersReply, Problem> {
    let wanted = asked.state();
    let page = Page::of(
        asked.page.as_ref(),
        &format!("containers {:?} {wanted:?}{}", asked.node, asked.annotations.concat()),
    )?;
    let node = match asked.node.as_str() {
        "" => None,
        name => Some(request::node(state, "node", name)?.id),
    };
    let sight = sight(&active.handle);
    let suspect = |node| sight(node).suspect;
    let after = ContainerId(page.after_number()?);
    let found: Box<dyn Iterator<Item = &Arc<cluster::Container>>> = match node {
        // A node owns only a small part of all containers.
        Some(node) => Box::new(
            state
                .claims(node)
                .filter(|(_, claim)| *claim == cluster::Claim::Owner)
                .map(|(container, _)| container)
                .filter(move |container| container.id > after),
        ),
        None => Box::new(state.containers_after(after)),
    };
    let has = |container: &cluster::Container, wanted: &String| match wanted.split_once('=') {
        Some((key, value)) => container.annotations.get(key).is_some_and(|found| found == value),
        None => container.annotations.contains_key(wanted),
    };
    let shown = found
        .filter(|container| asked.annotations.iter().all(|wanted| has(container, wanted)))
        .map(|container| (container.id.0, view::container(state, container, suspect)))
        .filter(|(_, container)| wanted == v1::ContainerState::Unspecified || container.state() == wanted);
    let (containers, page) = page.fill(shown);
    Ok(v1::ListContainersReply { containers, page, revision: state.revision().0, no_majority: None })
}
