//! Imports of templates: the leader asks a node, reports progress to the caller, and registers the result with one log
//! command under the request id. A change of leader ends the stream with an error that may be repeated. Repeating is
//! cheap, because files already on the storage are not read again.

use std::sync::Arc;

use cluster::{Applied, Name, RequestId, State};
use proto::convert::import::{self, Import};
use proto::convert::view;
use proto::{Problem, level, methods, v1, wire};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Code, Request, Response, Status};

use super::caller::Caller;
use super::task;
use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::error;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, recall};

type Replies = tasks::Replies<v1::ImportTemplateReply>;

pub async fn import(gateway: &Gateway, call: Request<v1::ImportTemplateRequest>) -> Result<Response<Replies>, Status> {
    let context = CallContext::of(&call);
    let mut request = call.into_inner();
    // The log keeps a short hash of each request, from which a password could be guessed.
    let password = std::mem::take(&mut request.password);
    let identity = Identity::of(&mut request, &context, gateway)?;
    request.password = password;
    let id = identity.id;
    let here = |active, request: v1::ImportTemplateRequest, permit| {
        begin(active, id, permit, request.name.clone(), move |state| new_import(request, id, state))
    };
    let replies = tasks::lasting(gateway, context, methods::template::IMPORT, request, here).await;
    identity.said(replies)
}

pub async fn fetch(gateway: &Gateway, call: Request<v1::FetchTemplateRequest>) -> Result<Response<Replies>, Status> {
    let context = CallContext::of(&call);
    let mut request = call.into_inner();
    let identity = Identity::of(&mut request, &context, gateway)?;
    let id = identity.id;
    let here = |active, request: v1::FetchTemplateRequest, permit| {
        let name = import::name_of_alias(&request.alias);
        begin(active, id, permit, name.clone(), move |state| {
            // The files of `empty` are made again, because the storage may lack them.
            let is_there = Name::new(&name).is_ok_and(|name| state.template(&name).is_some()) && name != import::EMPTY;
            let import = (!is_there).then(|| Import::fetch(&request, id, state)).transpose()?;
            Ok(import.map(|import| (import, Existing::IsKept)))
        })
    };
    let replies = tasks::lasting(gateway, context, methods::template::FETCH, request, here).await;
    identity.said(replies)
}

/// The outcome if a template of that name is there when the import ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    IsRefused,
    /// Several clients may fetch the same template at once.
    IsKept,
}

/// `read` returns the import, or `None` if template `name` serves as it is.
async fn begin(
    active: Arc<ActiveMember>,
    id: RequestId,
    permit: OwnedSemaphorePermit,
    name: String,
    read: impl FnOnce(&State) -> Result<Option<(Import, Existing)>, Problem>,
) -> Result<Replies, Failure> {
    // Prevents discards until the registration: the files found on the storage may be among them.
    let lock = Arc::clone(&active.imports).read_owned().await;
    let state = active.handle.read().await?;
    let only = |reply| Ok(Box::pin(tokio_stream::once(Ok(reply))) as Replies);
    if let Some(before) = recall(&state, id) {
        return only(registered(&state, &name, before)?);
    }
    let Some((import, existing)) = read(&state)? else {
        return only(v1::ImportTemplateReply { was_there: true, ..done(&state, &name) });
    };
    // Check this before a node starts working.
    active.handle.levels().ensure(&state, proto::level::TEMPLATES)?;
    let task = task::import(&active, &state, import.node.as_ref(), &import.order).await?;
    Ok(Caller::serve(permit, move |caller| async move {
        let _lock = lock;
        let (node, operation) = (task.node.name.to_string(), task.operation());
        let report =
            |step| caller.report(v1::ImportTemplateReply { operation: operation.clone(), ..progress(&node, step) });
        let imported = caller.while_connected(task.finish(report)).await??;
        // The registration goes on if the caller disconnects now.
        let reply = register(&active, id, &import, existing, imported).await;
        Ok(v1::ImportTemplateReply { node, ..reply.map_err(|failure| tasks::told(&active, failure))? })
    }))
}

fn new_import(
    request: v1::ImportTemplateRequest,
    id: RequestId,
    state: &State,
) -> Result<Option<(Import, Existing)>, Problem> {
    let import = Import::read(request, id, state)?;
    let Some(taken) = state.template(&import.name) else { return Ok(Some((import, Existing::IsRefused))) };
    let digest = if taken.digest.is_empty() { "without a digest" } else { &*taken.digest };
    let text = format!("template {} exists already, {digest}", taken.name);
    let problem = Problem::new(Code::AlreadyExists, "name-taken", text).at("name");
    Err(problem
        .hint("choose another name, or remove that one with `quoratectl template remove` if no container uses it"))
}

fn progress(node: &str, step: wire::TaskProgress) -> v1::ImportTemplateReply {
    let wire::TaskProgress { bytes, bytes_total, entries, .. } = step;
    let phase = v1::ImportPhase::of(step.phase()).into();
    v1::ImportTemplateReply { node: node.to_owned(), phase, bytes, bytes_total, entries, ..Default::default() }
}

async fn register(
    active: &ActiveMember,
    id: RequestId,
    import: &Import,
    existing: Existing,
    imported: wire::TemplateImported,
) -> Result<v1::ImportTemplateReply, Failure> {
    let state = active.handle.read().await?;
    let name = import.name.as_str();
    if let Some(there) = state.template(&import.name).filter(|_| existing == Existing::IsKept) {
        if import.order.empty && *there.digest != *imported.digest {
            let text =
                format!("template {name} has files, and imported containers need that name for an empty template");
            return Err(Problem::new(Code::AlreadyExists, "name-taken", text)
                .hint("import it under another name, and remove it")
                .into());
        }
        return Ok(v1::ImportTemplateReply { was_there: true, ..done(&state, name) });
    }
    // Leaving a field out costs less than an entry that an older member refuses.
    let known = [cluster::level::REPAIRS, level::CAPACITY, level::TEMPLATE_REPLICATION];
    let reads = known.into_iter().find(|reads| active.handle.levels().below(&state, *reads).is_none());
    let command = import.registration(&imported, reads.unwrap_or(level::TEMPLATES));
    let applied = active.handle.propose(Some(id), command).await?;
    let view = active.handle.view();
    let state = view.state.as_ref().ok_or(Failure::Moved)?;
    let wire::TemplateImported { notes, was_there, .. } = imported;
    Ok(v1::ImportTemplateReply { notes, was_there, ..registered(state, name, applied)? })
}

/// Returns the last message of an import whose command was applied, now or earlier.
fn registered(state: &State, name: &str, applied: Applied) -> Result<v1::ImportTemplateReply, Problem> {
    applied.outcome.map_err(|refusal| error::rejected(&refusal, Some(state)))?;
    Ok(done(state, name))
}

fn done(state: &State, name: &str) -> v1::ImportTemplateReply {
    let template = Name::new(name).ok().and_then(|name| state.template(&name).map(|it| view::template(it)));
    v1::ImportTemplateReply { phase: v1::ImportPhase::Done.into(), template, ..v1::ImportTemplateReply::default() }
}
