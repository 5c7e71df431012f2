//! Carries out requests that become one log command. The part that knows the types of the messages is kept small,
//! because it is compiled for each of many methods.

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use cluster::command::Done;
use cluster::{Applied, Command, RequestId, State};
use prost::Message;
use proto::convert::request::{Mutation, Paths};
use proto::{Problem, v1};
use tonic::{Code, Request, Response, Status};

use super::error::{self, status};
use super::forwarding::CallContext;
use super::gateway::{Attempt, Failure, Gateway, Identity, Reached, Repeat, propose, recall};
use crate::events::operations::begun_at;
use crate::member::ActiveMember;
use crate::runtime::{Handle, View};

/// A change with a partial field mask is made alone. It copies the other fields from the state, and so would undo a
/// change that is under way.
static CHANGES: tokio::sync::RwLock<()> = tokio::sync::RwLock::const_new(());

/// The leader's check of a request, before it proposes the command.
type Weighing<'a> = Pin<Box<dyn Future<Output = Result<(), Problem>> + Send + 'a>>;
type Weigh<'a, Q> = &'a (dyn Fn(Arc<ActiveMember>, &Q) -> Weighing<'a> + Sync);

impl Gateway {
    /// Carries out a request that becomes one log command.
    pub fn mutate<Q, R>(
        &self,
        call: Request<Q>,
        path: &'static str,
        answer: fn(&View, Done, &Applied) -> R,
    ) -> impl Future<Output = Result<Response<R>, Status>>
    where
        Q: Mutation + Message + Default + Clone + 'static,
        R: Message + Default + Send + 'static,
    {
        self.mutate_typed(call, path, answer, None)
    }

    /// As `mutate`, after `weigh` on the leader finds no objection. A repeated request is not checked again.
    pub async fn mutate_if<Q, R, F>(
        &self,
        call: Request<Q>,
        path: &'static str,
        answer: fn(&View, Done, &Applied) -> R,
        weigh: impl Fn(Arc<ActiveMember>, Q) -> F + Sync,
    ) -> Result<Response<R>, Status>
    where
        Q: Mutation + Message + Default + Clone + 'static,
        R: Message + Default + Send + 'static,
        F: Future<Output = Result<(), Problem>> + Send,
    {
        self.mutate_typed(call, path, answer, Some(&|active, request| Box::pin(weigh(active, request.clone())))).await
    }

    async fn mutate_typed<Q, R>(
        &self,
        call: Request<Q>,
        path: &'static str,
        answer: fn(&View, Done, &Applied) -> R,
        weigh: Option<Weigh<'_, Q>>,
    ) -> Result<Response<R>, Status>
    where
        Q: Mutation + Message + Default + Clone + 'static,
        R: Message + Default + Send + 'static,
    {
        let context = CallContext::of(&call);
        let mut request = call.into_inner();
        let identity = Identity::of(&mut request, &context, self)?;
        let made = self.carry_out(&context, path, identity.id, &Typed { request, answer, weigh }).await;
        identity.said(made.and_then(Reached::response).map_err(status))
    }

    async fn carry_out(
        &self,
        context: &CallContext,
        path: &'static str,
        id: RequestId,
        asked: &dyn AnyRequest,
    ) -> Result<Reached, Problem> {
        let has_partial_mask = asked.has_partial_mask();
        if has_partial_mask {
            ensure_masks(&self.active()?.handle)?;
        }
        let here = |active: Arc<ActiveMember>| -> Attempt<'_> {
            Box::pin(async move {
                let is_done = active.handle.view().state.as_ref().is_some_and(|state| recall(state, id).is_some());
                if !is_done && let Some(weighing) = asked.weigh(Arc::clone(&active)) {
                    weighing.await?;
                }
                let (_alone, _with_others);
                if has_partial_mask {
                    _alone = CHANGES.write().await;
                    // This entry waits for changes whose callers have given up, which a read would not.
                    active.handle.propose(None, Command::Settle).await?;
                } else {
                    _with_others = CHANGES.read().await;
                }
                let applied = propose(&active.handle, id, &|state| asked.command(state)).await?;
                let view = active.handle.view();
                match &applied.outcome {
                    Ok(done) => {
                        let mut reply = asked.answer(&view, *done, &applied);
                        if let (Some(operations), Some(state)) = (operations_of(&mut *reply), &view.state) {
                            *operations = begun_at(&active.handle.events, state, applied.revision).await;
                        }
                        Ok(reply)
                    }
                    Err(refusal) => Err(Failure::Final(error::refused(refusal, asked.paths(), &view))),
                }
            })
        };
        self.reach_leader(context, path, Repeat::Harmless, &here, &|| asked.encoded(context)).await
    }
}

/// Errs while a leader may be too old for field masks. It would ignore one, and clear the fields that it leaves out.
pub fn ensure_masks(handle: &Handle) -> Result<(), Problem> {
    if handle.view().state.as_ref().ok_or_else(error::no_state)?.has_level(cluster::level::MASKS) {
        return Ok(());
    }
    let text = format!("needs feature level {}, which not all members have reached", cluster::level::MASKS);
    let problem = Problem::new(Code::FailedPrecondition, "refused", text).at("update_mask");
    Err(problem.hint("upgrade all members, or send the complete definition without a mask"))
}

/// Returns the field of an answer that lists the operations.
fn operations_of(reply: &mut dyn Any) -> Option<&mut Vec<String>> {
    if reply.is::<v1::Change>() {
        return reply.downcast_mut::<v1::Change>().map(|it| &mut it.operations);
    }
    reply.downcast_mut::<v1::CreateContainerReply>().map(|it| &mut it.operations)
}

/// A request of any type.
trait AnyRequest: Sync {
    fn has_partial_mask(&self) -> bool;
    fn weigh(&self, active: Arc<ActiveMember>) -> Option<Weighing<'_>>;
    fn command(&self, state: &State) -> Result<Command, Problem>;
    fn answer(&self, view: &View, done: Done, applied: &Applied) -> Box<dyn Any + Send>;
    fn paths(&self) -> Paths;
    fn encoded(&self, context: &CallContext) -> Bytes;
}

struct Typed<'a, Q, R> {
    request: Q,
    answer: fn(&View, Done, &Applied) -> R,
    weigh: Option<Weigh<'a, Q>>,
}

impl<Q: Mutation + Message + Clone, R: Send + 'static> AnyRequest for Typed<'_, Q, R> {
    fn has_partial_mask(&self) -> bool {
        self.request.has_partial_mask()
    }

    fn weigh(&self, active: Arc<ActiveMember>) -> Option<Weighing<'_>> {
        Some(self.weigh?(active, &self.request))
    }

    fn command(&self, state: &State) -> Result<Command, Problem> {
        Ok(self.request.clone().command(state)?)
    }

    fn answer(&self, view: &View, done: Done, applied: &Applied) -> Box<dyn Any + Send> {
        Box::new((self.answer)(view, done, applied))
    }

    fn paths(&self) -> Paths {
        self.request.paths()
    }

    fn encoded(&self, context: &CallContext) -> Bytes {
        context.message(&self.request)
    }
}
