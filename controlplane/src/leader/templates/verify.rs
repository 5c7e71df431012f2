//! Has a node check the copies of a template against its digest.

use std::sync::Arc;

use proto::v1::VerifyTemplateReply as Reply;
use proto::wire::agent_task::What;
use proto::{Problem, v1, wire};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Code;

use super::caller::Caller;
use super::{places, task};
use crate::agents::tasks::Replies;
use crate::member::ActiveMember;
use crate::rpc::gateway::Failure;

pub async fn verify(
    active: Arc<ActiveMember>,
    request: v1::VerifyTemplateRequest,
    permit: OwnedSemaphorePermit,
) -> Result<Replies<Reply>, Failure> {
    let state = active.handle.read().await?;
    let template = places::template(&state, &request.template)?;
    if template.digest.is_empty() {
        let text =
            format!("{} was registered without a digest, so there is nothing to check it against", template.name);
        let problem = Problem::new(Code::FailedPrecondition, "no-digest", text).at("template");
        return Err(problem
            .hint("templates get a digest when they are imported with `quoratectl template import`")
            .into());
    }
    let only = places::given(&request.storage).map(|text| places::storage(&state, text)).transpose()?;
    let mut places = places::on_storages(&state, &template.path, &template.digest);
    places.retain(|(storage, _)| only.as_ref().is_none_or(|only| storage == only));
    let node = places::node(&state, &request.node)?;
    let task = task::on_copies(&active, &state, node, What::VerifyTemplates, &places).await?;
    Ok(Caller::serve(permit, |caller| async move {
        let (node, operation) = (task.node.name.clone(), task.operation());
        let reply = |phase: v1::ImportPhase| Reply { node: node.to_string(), phase: phase.into(), ..Reply::default() };
        let report = |step: wire::TaskProgress| {
            let wire::TaskProgress { bytes, bytes_total, entries, .. } = step;
            caller.report(Reply {
                bytes,
                bytes_total,
                entries,
                operation: operation.clone(),
                ..reply(v1::ImportPhase::of(step.phase()))
            });
        };
        let found = caller.while_connected(task.finish(report)).await??;
        Ok(Reply { copies: places::copies(&node, &places, &found), ..reply(v1::ImportPhase::Done) })
    }))
}
