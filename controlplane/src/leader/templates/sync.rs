//! Starts copies of templates: for a caller (sync), or because the planner needs one (replication). After a change of
//! leader the call is repeated and continues with what is still missing.

use std::sync::Arc;

use cluster::{Name, Node, State, Template};
use proto::{Problem, methods, v1};
use tonic::{Code, Request, Response, Status};

use super::caller::Caller;
use super::copy::CopyOrder;
use super::places;
use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity};

const TEMPLATES_MAX: usize = 1_000;

type Replies = tasks::Replies<v1::SyncTemplatesReply>;

pub async fn sync(gateway: &Gateway, call: Request<v1::SyncTemplatesRequest>) -> Result<Response<Replies>, Status> {
    let context = CallContext::of(&call);
    let mut request = call.into_inner();
    let identity = Identity::of(&mut request, &context, gateway)?;
    let claim = format!("{}/{}", identity.id.session, identity.id.sequence);
    let here = |active: Arc<ActiveMember>, request, permit| async move {
        // Prevents discards during the copy.
        let lock = Arc::clone(&active.imports).read_owned().await;
        crate::rpc::audit::record(&active, None, "sync of templates").await?;
        let order = read_order(active, claim, request).await?;
        Ok(Caller::serve(permit, |caller| async move {
            let _lock = lock;
            let nodes = caller.while_connected(order.run(Some(&caller))).await?;
            Ok(v1::SyncTemplatesReply { phase: v1::ImportPhase::Done.into(), nodes, ..Default::default() })
        }))
    };
    identity.said(tasks::lasting(gateway, context, methods::template::SYNC, request, here).await)
}

/// Copies one template to the node named `node`. Returns whether it was there already. Unlike a sync, it allows
/// discards meanwhile: a copy that nobody waits for must not block a user who frees space.
pub async fn replicate(
    active: Arc<ActiveMember>,
    claim: String,
    template: &Name,
    storage: &Name,
    node: String,
) -> Result<bool, String> {
    let (templates, storage, nodes) = (vec![template.to_string()], storage.to_string(), vec![node]);
    let request = v1::SyncTemplatesRequest { templates, storage, nodes, ..v1::SyncTemplatesRequest::default() };
    let order = read_order(Arc::clone(&active), claim, request).await;
    let order = order.map_err(|failure| tasks::told(&active, failure).message.into_string())?;
    let result = order.run(None).await.pop().ok_or("it is no longer requested")?;
    result.problem.map_or(Ok(result.was_there), |problem| Err(problem.message))
}

async fn read_order(
    active: Arc<ActiveMember>,
    claim: String,
    request: v1::SyncTemplatesRequest,
) -> Result<CopyOrder, Failure> {
    let state = active.handle.read().await?;
    let storage = places::storage(&state, &request.storage)?;
    let (templates, nodes) = (templates(&state, &request)?, nodes(&state, &request.nodes)?);
    Ok(CopyOrder { active, state: State::clone(&state), templates, nodes, storage, request, claim })
}

/// Returns the named templates, or all imported ones.
fn templates(state: &State, request: &v1::SyncTemplatesRequest) -> Result<Vec<Arc<Template>>, Problem> {
    let mut found: Vec<Arc<Template>> = Vec::new();
    for (at, name) in request.templates.iter().enumerate() {
        let field = format!("templates[{at}]");
        let template = places::template(state, name).map_err(|problem| problem.at(field.as_str()))?;
        if !template.is_imported() {
            let text = format!("{name} was not imported, so it has no digest to check a copy against");
            let problem = Problem::new(Code::FailedPrecondition, "not-imported", text).at(field);
            return Err(problem.hint("import it with `quoratectl template import`"));
        }
        if found.iter().any(|other| other.name == template.name) {
            return Err(Problem::invalid(field, format!("{name} is named twice")));
        }
        found.push(Arc::clone(template));
    }
    if request.templates.is_empty() {
        found = state.templates().filter(|template| template.is_imported()).cloned().collect();
    }
    if found.len() > TEMPLATES_MAX {
        let text = format!("{} templates; at most {TEMPLATES_MAX} at once", found.len());
        return Err(Problem::invalid("templates", text));
    }
    if found.is_empty() {
        let problem = Problem::new(Code::FailedPrecondition, "nothing-to-do", "no template was imported yet");
        return Err(problem.hint("import one with `quoratectl template import`"));
    }
    if !request.source.is_empty() && found.len() != 1 {
        let text = format!("one source cannot serve {} templates", found.len());
        return Err(Problem::invalid("source", text).hint("name the template that it contains"));
    }
    Ok(found)
}

/// Returns the named nodes, or all that are up.
fn nodes(state: &State, names: &[String]) -> Result<Vec<Arc<Node>>, Problem> {
    let mut found: Vec<Arc<Node>> = Vec::new();
    for (at, name) in names.iter().enumerate() {
        let field = format!("nodes[{at}]");
        let node = proto::convert::request::node(state, &field, name)?;
        if found.iter().any(|other| other.id == node.id) {
            return Err(Problem::invalid(field, format!("{} is named twice", node.name)));
        }
        found.push(Arc::clone(node));
    }
    if names.is_empty() {
        found = state.nodes().filter(|node| node.up().is_some()).cloned().collect();
    }
    if found.is_empty() {
        let problem = Problem::new(Code::FailedPrecondition, "no-node", "no node is up");
        return Err(problem.hint("`quoratectl node list` shows the nodes"));
    }
    Ok(found)
}
