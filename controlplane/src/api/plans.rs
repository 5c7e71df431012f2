//! Plans: shows what an action would do, and takes an action only while its plan is still the one that was shown.

use std::sync::Arc;

use cluster::AccountRole;
use cluster::planner::{Observed, Refusal, foresee};
use proto::convert::plans;
use proto::v1::action::Action;
use proto::v1::plan_service_server::PlanService;
use proto::{Problem, methods, v1};
use replica::ProposeError;
use tonic::{Code, Request, Response, Status};

use super::change;
use crate::member::ActiveMember;
use crate::rpc::auth;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};
use crate::{acting, clock};

#[derive(Clone)]
pub struct Plans(pub Gateway);

#[tonic::async_trait]
impl PlanService for Plans {
    async fn foresee(&self, call: Request<v1::ForeseeRequest>) -> Result<Response<v1::ForeseeReply>, Status> {
        let context = CallContext::of(&call);
        self.0.on_leader(context, methods::plan::FORESEE, Repeat::Reads, call.into_inner(), forecast).await
    }

    async fn carry_out(&self, call: Request<v1::CarryOutRequest>) -> Result<Response<v1::Change>, Status> {
        let action = call.get_ref().action.as_ref().and_then(|it| it.action.as_ref());
        if matches!(action, Some(Action::RemoveNode(_) | Action::UpdateSettings(_) | Action::BeginUpdate(_)))
            && let Some(actor) = acting::actor()
        {
            auth::has_role(&actor, AccountRole::Admin).map_err(status)?;
        }
        self.0.mutate_if(call, methods::plan::CARRY_OUT, change, is_as_planned).await
    }
}

async fn is_as_planned(active: Arc<ActiveMember>, asked: v1::CarryOutRequest) -> Result<(), Problem> {
    if asked.digest.is_empty() {
        return Err(Problem::invalid("digest", "is required").hint("`PlanService.Foresee` returns it"));
    }
    let now = match forecast(active, v1::ForeseeRequest { action: asked.action, ..Default::default() }).await {
        Ok(now) => now,
        Err(Failure::Final(problem)) => return Err(problem),
        // Nothing was changed, so the call can go to the next leader.
        Err(Failure::Moved | Failure::Unknown) => return Err(error::not_leader(None)),
    };
    if now.digest == asked.digest {
        return Ok(());
    }
    let text = format!("the plan has changed, so nothing was done; now {}", now.summary);
    Err(Problem::new(Code::FailedPrecondition, "plan-changed", text)
        .hint(format!("check the new plan, and repeat the action with its digest {}", now.digest)))
}

/// Works only on the leader, which knows the nodes that the planner avoids.
async fn forecast(active: Arc<ActiveMember>, asked: v1::ForeseeRequest) -> Result<v1::ForeseeReply, Failure> {
    let state = active.handle.read().await?;
    let mut question = plans::question(&asked, &state).map_err(Problem::from)?;
    question.command = question.command.map(|command| active.handle.readable(command)).transpose()?;
    let status = active.handle.status();
    let observed = Observed {
        suspects: status.nodes.iter().filter(|(_, seen)| seen.suspect).map(|(node, _)| *node).collect(),
        flapping: status.nodes.iter().filter(|(_, seen)| seen.flapping).map(|(node, _)| *node).collect(),
        read_by_all: Some(active.handle.read_by_all(&state)),
        loads: active.handle.loads.get(),
        ..Observed::default()
    };
    // A large cluster takes a moment, so the plan gets a thread of its own.
    let planned =
        tokio::task::spawn_blocking(move || match foresee(&state, &observed, clock::cluster_time(&state), &question) {
            Ok(forecast) => Ok(plans::shown(&state, &asked, forecast)),
            Err(Refusal::Uncovered(gap)) => Err(error::failed(&ProposeError::Uncovered(gap.to_string()), None)),
            Err(Refusal::Rejected(refusal)) => {
                Err(error::refused(&refusal, plans::paths(asked.action.as_ref()), &active.handle.view()))
            }
        });
    planned.await.map_err(|_| Failure::Unknown)?.map_err(Failure::Final)
}
