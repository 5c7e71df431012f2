//! Nodes: registration, lists, and the operations of administrators.

use std::sync::Arc;

use cluster::{Health, Incarnation, Name, Node, NodeId, State};
use proto::convert::request::{self, confirm_down_begins, said_as};
use proto::convert::view;
use proto::v1::node_service_server::NodeService;
use proto::{Problem, methods, v1};
use tonic::{Code, Request, Response, Status};

use super::change;
use crate::agents::joining::join;
use crate::agents::tasks;
use crate::clock;
use crate::member::ActiveMember;
use crate::rpc::error;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, Repeat, sight};
use crate::rpc::pagination::Page;

#[derive(Clone)]
pub struct Nodes(pub Gateway);

#[tonic::async_trait]
impl NodeService for Nodes {
    async fn join(&self, call: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let joined = |active: Arc<ActiveMember>, asked| async move { join(&active, id, asked).await };
        identity.said(self.0.on_leader(context, methods::node::JOIN, Repeat::Harmless, asked, joined).await)
    }

    async fn list(&self, call: Request<v1::ListNodesRequest>) -> Result<Response<v1::ListNodesReply>, Status> {
        self.0
            .look(call, methods::node::LIST, |active, state, asked| {
                let (role, health) = (asked.role(), asked.health());
                let page = Page::of(asked.page.as_ref(), &format!("nodes {role:?} {health:?}"))?;
                let sight = sight(&active.handle);
                let mut found: Vec<_> = state.nodes().collect();
                found.sort_unstable_by(|one, other| one.name.cmp(&other.name));
                let shown = found
                    .into_iter()
                    .filter(|node| page.after.as_deref().is_none_or(|after| node.name.as_str() > after))
                    .map(|node| view::node(state, node, sight(node.id)))
                    .filter(|node| role == v1::NodeRole::Unspecified || node.role() == role)
                    .filter(|node| health == v1::NodeHealth::Unspecified || node.health() == health);
                let (nodes, page) = page.fill(shown.map(|node| (node.name.clone(), node)));
                Ok(v1::ListNodesReply { nodes, page, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn get(&self, call: Request<v1::GetNodeRequest>) -> Result<Response<v1::GetNodeReply>, Status> {
        self.0
            .look(call, methods::node::GET, |active, state, asked| {
                let node = request::node(state, "node", &asked.node)?;
                // What a drain waits for depends on the time.
                let state = &state.at(crate::clock::cluster_time(state));
                let report = view::node_report(state, node);
                let containers_bound = view::containers_bound(state, node);
                let node =
                    v1::Node { report, containers_bound, ..view::node(state, node, sight(&active.handle)(node.id)) };
                Ok(v1::GetNodeReply { node: Some(node), revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn set_role(&self, call: Request<v1::SetNodeRoleRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::SET_ROLE, change).await
    }

    async fn confirm_never_paused(
        &self,
        call: Request<v1::ConfirmNeverPausedRequest>,
    ) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::CONFIRM_NEVER_PAUSED, change).await
    }

    async fn cordon(&self, call: Request<v1::CordonRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::CORDON, change).await
    }

    async fn maintain(&self, call: Request<v1::MaintainRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::MAINTAIN, change).await
    }

    async fn uncordon(&self, call: Request<v1::UncordonRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::UNCORDON, change).await
    }

    async fn drain(&self, call: Request<v1::DrainRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::DRAIN, change).await
    }

    async fn expect_reboot(&self, call: Request<v1::ExpectRebootRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::EXPECT_REBOOT, change).await
    }

    async fn reboot(&self, call: Request<v1::RebootRequest>) -> Result<Response<v1::Change>, Status> {
        let context = CallContext::of(&call);
        self.0
            .on_leader(
                context,
                methods::node::REBOOT,
                Repeat::Harmless,
                call.into_inner(),
                crate::agents::reboots::reboot,
            )
            .await
    }

    async fn r#return(&self, call: Request<v1::ReturnRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::RETURN, change).await
    }

    async fn leave(&self, call: Request<v1::LeaveNodeRequest>) -> Result<Response<v1::Change>, Status> {
        let context = CallContext::of(&call);
        self.0
            .on_leader(
                context,
                methods::node::LEAVE,
                Repeat::Harmless,
                call.into_inner(),
                |active, asked: v1::LeaveNodeRequest| async move {
                    let state = active.handle.read().await?;
                    let node = request::node(&state, "node", &asked.node).map_err(Problem::from)?;
                    if node.health == Health::Joined {
                        return Err(Failure::Final(never_seen(&node.name)));
                    }
                    tasks::meet(&active, [&**node]).await?;
                    crate::rpc::audit::record(&active, None, &format!("leave of {}", node.name)).await?;
                    ask_to_leave(&active, node.id, node.name.as_str())?;
                    Ok(v1::Change { revision: state.revision().0, ..Default::default() })
                },
            )
            .await
    }

    /// Closes the fencing of a node on the word of an administrator. Opens one first if there is none.
    async fn confirm_down(&self, call: Request<v1::ConfirmDownRequest>) -> Result<Response<v1::Change>, Status> {
        let context = CallContext::of(&call);
        let mut asked = call.into_inner();
        let identity = Identity::of(&mut asked, &context, &self.0)?;
        let id = identity.id;
        let confirmed = move |active: Arc<ActiveMember>, asked: v1::ConfirmDownRequest| async move {
            let state = active.handle.read().await?;
            // Check the request before starting anything.
            request::Mutation::command(asked.clone(), &state).map_err(Problem::from)?;
            let node = request::node(&state, "node", &asked.node).map_err(Problem::from)?;
            if node.health == Health::Joined {
                return Err(Failure::Final(never_seen(&node.name)));
            }
            let mut begin = confirm_down_begins(&asked, &state).map_err(Problem::from)?;
            if node.up() == Some(Incarnation(asked.incarnation)) {
                await_silence(&active, &state, node).await?;
                let later = active.handle.read().await?;
                let is_fenced = later.node(node.id).is_some_and(|node| matches!(node.health, Health::Fenced { .. }));
                if is_fenced && later.awaited(node.id).next().is_none() {
                    return Ok(v1::Change { revision: later.revision().0, ..Default::default() });
                }
                begin = confirm_down_begins(&asked, &later).map_err(Problem::from)?;
            }
            if let Some(begin) = begin {
                // This is refused if a fencing began meanwhile or has ended; the proof then says which.
                active.handle.propose(None, begin).await?;
            }
            let applied = crate::rpc::gateway::change(&active.handle, id, asked).await?;
            let refused = |refusal| error::refused(&refusal, said_as, &active.handle.view());
            Ok(change(&active.handle.view(), applied.outcome.clone().map_err(refused)?, &applied))
        };
        identity.said(self.0.on_leader(context, methods::node::CONFIRM_DOWN, Repeat::Harmless, asked, confirmed).await)
    }

    async fn remove(&self, call: Request<v1::RemoveNodeRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::node::REMOVE, change).await
    }
}

/// Waits until no majority has heard `node` for a lease, or until it is no longer up. Errs if it is heard meanwhile.
async fn await_silence(active: &ActiveMember, state: &State, node: &Node) -> Result<(), Failure> {
    let terms = node.facts.as_ref().map_or(state.settings().terms, |facts| facts.terms);
    let (asked, mut statuses) = (clock::lease_clock(), active.handle.statuses());
    loop {
        let (view, seen) = (active.handle.view(), sight(&active.handle)(node.id));
        let now = view.state.as_ref().filter(|_| view.leads).ok_or(Failure::Moved)?;
        if now.node(node.id).and_then(|it| it.up()) != node.up() || seen.silent.is_some_and(|age| age > terms.lease) {
            return Ok(());
        }
        // A node that fell silent before the call is a suspect by now, and its silence is older than the call.
        let waited = clock::lease_clock().since(asked);
        let is_heard = !seen.suspect || seen.silent.is_some_and(|age| age + terms.suspicion() < waited);
        if is_heard && waited > terms.suspicion() * 2 {
            let text = format!("{} is not down: its agent sends heartbeats", node.name);
            let hint = view::kept_containers(now, node)
                .map_or_else(|| "check that you mean this machine".into(), |it| it.to_string());
            return Err(Failure::Final(Problem::new(Code::FailedPrecondition, "node-is-heard", text).hint(hint)));
        }
        statuses.changed().await.map_err(|_| Failure::Moved)?;
    }
}

/// Error for a machine whose agent has never connected: there is nothing to confirm.
fn never_seen(name: &Name) -> Problem {
    let text = format!(
        "the agent of {name} has never connected, so nothing runs there and there is nothing to leave or to confirm"
    );
    Problem::new(Code::FailedPrecondition, "never-registered", text)
        .hint(format!("remove it with `quoratectl node remove {name}`"))
}

fn ask_to_leave(active: &ActiveMember, node: NodeId, name: &str) -> Result<(), Problem> {
    if active.sessions.ask_to_leave(node) {
        return Ok(());
    }
    Err(Problem::new(
        Code::FailedPrecondition,
        "not-connected",
        format!("the agent of {name} is not connected to the leader"),
    )
    .hint("if the machine is off, confirm that with `quoratectl node confirm-down`"))
}
