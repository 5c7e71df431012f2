//! Balanced services, and their traffic, which the nodes count on request.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster::query::services::nodes_of;
use cluster::{Name, Node, Service, State};
use futures_util::future::join_all;
use proto::convert::{request, view};
use proto::v1::balance_service_server::BalanceService;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, methods, v1};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::change;
use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};
use crate::rpc::pagination::Page;

/// Time after which a node is listed as silent.
const WITHIN: Duration = Duration::from_secs(2);

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct Services(pub Gateway);

#[tonic::async_trait]
impl BalanceService for Services {
    async fn create(&self, call: Request<v1::CreateServiceRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::CREATE, change).await
    }

    async fn apply(&self, call: Request<v1::ApplyServiceRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::APPLY, change).await
    }

    async fn remove(&self, call: Request<v1::RemoveServiceRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::REMOVE, change).await
    }

    async fn join(&self, call: Request<v1::JoinServiceRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::JOIN, change).await
    }

    async fn part(&self, call: Request<v1::PartServiceRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::PART, change).await
    }

    async fn drain(&self, call: Request<v1::DrainServiceMemberRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::DRAIN, change).await
    }

    async fn resume(&self, call: Request<v1::ResumeServiceMemberRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::RESUME, change).await
    }

    async fn end_drain(&self, call: Request<v1::EndServiceDrainRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::balance::END_DRAIN, change).await
    }

    async fn get(&self, call: Request<v1::GetServiceRequest>) -> Answer<v1::GetServiceReply> {
        self.0
            .look(call, methods::balance::GET, |_, state, asked| {
                let service = Some(view::service(state, request::service(state, "service", &asked.service)?));
                Ok(v1::GetServiceReply { service, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn list(&self, call: Request<v1::ListServicesRequest>) -> Answer<v1::ListServicesReply> {
        self.0
            .look(call, methods::balance::LIST, |_, state, asked| {
                let page = Page::of(asked.page.as_ref(), "services")?;
                let after = |name: &str| page.after.as_deref().is_none_or(|after| name > after);
                let found = state.services().filter(|service| after(service.name.as_str()));
                let (services, page) = page.fill(found.map(|it| (&it.name, view::service(state, it))));
                Ok(v1::ListServicesReply { services, page, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn stats(&self, call: Request<v1::ServiceStatsRequest>) -> Answer<v1::ServiceStatsReply> {
        let context = CallContext::of(&call);
        let counted = async |active: Arc<ActiveMember>, asked: v1::ServiceStatsRequest| {
            let state = active.handle.read().await?;
            let service = request::service(&state, "service", &asked.service).map_err(Problem::from)?;
            let traffic = Traffic::gather(&active, &state, Some(service)).await;
            let members = traffic.of(&state, service);
            let reply = v1::ServiceStatsReply { members, silent: traffic.silent, revision: state.revision().0 };
            // A member that no longer leads has no connections to agents.
            if active.handle.view().leads { Ok(reply) } else { Err(Failure::Moved) }
        };
        self.0.on_leader(context, methods::balance::STATS, Repeat::Reads, call.into_inner(), counted).await
    }
}

/// The counts of all nodes that have answered.
pub(crate) struct Traffic {
    counted: Vec<wire::MemberTraffic>,
    silent: Vec<String>,
}

impl Traffic {
    /// Asks the nodes that have a part in `only`, or in any service.
    pub async fn gather(active: &ActiveMember, state: &State, only: Option<&Arc<Service>>) -> Traffic {
        let services = state.services().filter(|service| only.is_none_or(|only| only.id == service.id));
        let nodes: BTreeSet<_> = services.flat_map(|service| nodes_of(state, service)).collect();
        let nodes = nodes.into_iter().filter_map(|id| state.node(id)).filter(|node| node.up().is_some());
        let name = only.map_or("", |service| service.name.as_str());
        let asked = nodes.map(async |node| (node, timeout(WITHIN, ask(active, node, name)).await.ok().flatten()));
        let mut traffic = Traffic { counted: Vec::new(), silent: Vec::new() };
        for (node, counted) in join_all(asked).await {
            match counted {
                Some(counted) => traffic.counted.extend(counted.members),
                None => traffic.silent.push(node.name.to_string()),
            }
        }
        traffic
    }

    /// Returns the sums for each member of `service`.
    pub fn of(&self, state: &State, service: &Service) -> Vec<v1::ServiceMemberStats> {
        let counted: Vec<_> = self.counted.iter().filter(|it| it.service == service.name.as_str()).collect();
        let stats = |member: v1::ServiceMember| {
            let id = Name::new(&member.container).ok().and_then(|name| Some(state.container_named(&name)?.id.0));
            let sum = |of: fn(&wire::MemberTraffic) -> u64| {
                counted.iter().filter(|it| Some(it.container) == id).map(|it| of(it)).fold(0, u64::saturating_add)
            };
            v1::ServiceMemberStats {
                open_connections: sum(|it| it.open),
                connections: sum(|it| it.connections),
                received_packets: sum(|it| it.packets),
                received_bytes: sum(|it| it.bytes),
                member: Some(member),
            }
        };
        view::service(state, service).members.into_iter().map(stats).collect()
    }
}

async fn ask(active: &ActiveMember, node: &Node, service: &str) -> Option<wire::ServicesCounted> {
    let mut awaited = tasks::ask_one(active, node, agent_task::What::CountServices(service.to_owned())).await.ok()?;
    match awaited.next().await {
        Some(Report::Services(counted)) => Some(counted),
        _ => None,
    }
}
