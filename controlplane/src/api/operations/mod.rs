//! Operations: one view of jobs, runs, tasks, moves, drains and the other long work. `present` reads the state, and
//! `events::operations` the events. Nothing is stored.

mod present;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use cluster::{AccountRole, Command, RequestId, State};
use proto::convert::request;
use proto::v1::OperationState;
use proto::v1::operation_service_server::OperationService;
use proto::{Problem, methods, v1};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use self::present::{Cancel, Known};
use crate::acting;
use crate::events::operations::{Past, id_of};
use crate::member::ActiveMember;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, Repeat, recall};
use crate::rpc::{audit, auth, error};

/// Maximum number of operations in a list, and of those that have ended.
const LISTED_MAX: usize = 1_000;
const ENDED_MAX: usize = 100;
/// Longest wait of one call, which ends before the usual deadline, and the interval of its looks.
const WAIT_MAX_MS: u64 = 10_000;
const LOOK: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub struct Operations(pub Gateway);

#[tonic::async_trait]
impl OperationService for Operations {
    async fn list(
        &self,
        call: Request<v1::ListOperationsRequest>,
    ) -> Result<Response<v1::ListOperationsReply>, Status> {
        self.0.on_leader(CallContext::of(&call), methods::operation::LIST, Repeat::Reads, call.into_inner(), list).await
    }

    async fn get(&self, call: Request<v1::GetOperationRequest>) -> Result<Response<v1::Operation>, Status> {
        self.0.on_leader(CallContext::of(&call), methods::operation::GET, Repeat::Reads, call.into_inner(), get).await
    }

    async fn cancel(&self, call: Request<v1::CancelOperationRequest>) -> Result<Response<v1::Change>, Status> {
        let (context, mut request) = (CallContext::of(&call), call.into_inner());
        let identity = Identity::of(&mut request, &context, &self.0)?;
        let id = identity.id;
        let here = move |active, request: v1::CancelOperationRequest| cancel(active, id, request.operation);
        identity.said(self.0.on_leader(context, methods::operation::CANCEL, Repeat::Harmless, request, here).await)
    }
}

fn is_over(operation: &v1::Operation) -> bool {
    matches!(operation.state(), OperationState::Done | OperationState::Failed)
}

/// Returns the newest state, once its events are there too.
async fn read(active: &ActiveMember) -> Result<State, Failure> {
    let state = active.handle.read().await?;
    drop(active.handle.events.tip().wait_for(|tip| *tip >= state.revision()).await);
    Ok(state)
}

async fn list(
    active: Arc<ActiveMember>,
    request: v1::ListOperationsRequest,
) -> Result<v1::ListOperationsReply, Failure> {
    let state = read(&active).await?;
    let only =
        Some(&request.container).filter(|it| !it.is_empty()).map(|it| request::container(&state, "container", it));
    let only = only.transpose().map_err(Problem::from)?;
    let batches = active.handle.events.all();
    let past = Past::of(&state, &batches);
    let known = present::all(&active, &state, &past).into_iter().map(|(operation, _)| operation);
    let known = known.filter(|it| only.is_none_or(|only| only.spec.name.as_str() == it.container));
    let (mut ended, mut operations): (Vec<_>, Vec<_>) = known.partition(is_over);
    let under_way = operations.len() as u32;
    operations.sort_by_key(|it| Reverse(it.begun_unix_ms));
    if request.all {
        let past = past.ended.iter().rev().filter(|it| only.is_none_or(|only| it.first.container() == Some(only.id)));
        ended.extend(past.take(ENDED_MAX).map(|it| it.shown(&state)));
        ended.sort_by_key(|it| Reverse(it.ended_unix_ms));
        operations.extend(ended.into_iter().take(ENDED_MAX));
    }
    operations.truncate(LISTED_MAX);
    Ok(v1::ListOperationsReply { operations, under_way })
}

fn find(active: &ActiveMember, state: &State, id: &str) -> Result<Known, Problem> {
    let batches = active.handle.events.all();
    let past = Past::of(state, &batches);
    let ended = past.ended.iter().rfind(|it| id_of(&it.key, it.first.batch.revision.0) == id);
    let found = present::all(active, state, &past).into_iter().find(|(it, _)| it.id == id);
    found.or_else(|| Some((ended?.shown(state), Cancel::Impossible))).ok_or_else(|| {
        Problem::new(
            Code::NotFound,
            "not-found",
            format!("there is no operation {}, or it ended too long ago", proto::excerpt(id.to_owned())),
        )
        .at("operation")
        .hint("`quoratectl operation list --all` shows the operations")
    })
}

async fn get(active: Arc<ActiveMember>, request: v1::GetOperationRequest) -> Result<v1::Operation, Failure> {
    if request.wait_ms > WAIT_MAX_MS {
        return Err(
            Problem::invalid("wait_ms", format!("is above {WAIT_MAX_MS}; repeat the call to wait longer")).into()
        );
    }
    let until = Instant::now() + Duration::from_millis(request.wait_ms);
    loop {
        let (operation, _) = find(&active, &read(&active).await?, &request.operation)?;
        if is_over(&operation) || Instant::now() >= until {
            return Ok(operation);
        }
        tokio::time::sleep_until(until.min(Instant::now() + LOOK)).await;
    }
}

async fn cancel(active: Arc<ActiveMember>, id: RequestId, name: String) -> Result<v1::Change, Failure> {
    let state = read(&active).await?;
    let change = |applied: cluster::Applied| match applied.outcome {
        Ok(_) => Ok(v1::Change { revision: applied.revision.0, changed: applied.changed, ..Default::default() }),
        Err(refusal) => Err(error::rejected(&refusal, Some(&state)).into()),
    };
    if let Some(before) = recall(&state, id) {
        return change(before);
    }
    let (operation, cancel) = find(&active, &state, &name)?;
    if let (Some(actor), Cancel::Task(..) | Cancel::By(Command::Update(_) | Command::Power(_))) =
        (acting::actor(), &cancel)
    {
        auth::has_role(&actor, AccountRole::Admin)?;
    }
    match cancel {
        Cancel::By(command) if !operation.on_cancel.is_empty() => {
            change(active.handle.propose(Some(id), command).await?)
        }
        Cancel::Task(node, number) if !is_over(&operation) => {
            audit::record(&active, None, &format!("cancellation of the {} on {}", operation.work, operation.node))
                .await?;
            active.sessions.cancel(node, number);
            Ok(v1::Change { revision: state.revision().0, changed: Some(true), ..Default::default() })
        }
        _ => {
            let why = if is_over(&operation) { "has ended already" } else { "cannot be cancelled at this stage" };
            let problem = Problem::new(Code::FailedPrecondition, "wrong-state", format!("{name} {why}"));
            Err(problem.hint(format!("`quoratectl operation show {name}` shows its state")).into())
        }
    }
}
