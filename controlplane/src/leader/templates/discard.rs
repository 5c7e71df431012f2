//! Has a node delete the files of a digest that no template uses.

use std::sync::Arc;

use cluster::Template;
use proto::wire::agent_task::What;
use proto::{Problem, v1};
use tonic::Code;

use super::{places, task};
use crate::member::ActiveMember;
use crate::rpc::gateway::Failure;

pub async fn discard(
    active: Arc<ActiveMember>,
    request: v1::DiscardTemplateRequest,
) -> Result<v1::DiscardTemplateReply, Failure> {
    let hex = request.digest.strip_prefix("sha256:").filter(|hex| hex.len() == 64);
    let Some(hex) = hex.filter(|hex| hex.bytes().all(|it| it.is_ascii_digit() || (b'a'..=b'f').contains(&it))) else {
        let text = format!("{:?} is not `sha256:` and 64 hexadecimal digits", request.digest);
        return Err(Problem::invalid("digest", text).into());
    };
    // An import registers soon what it finds on a storage now.
    let _no_import = active.imports.try_write().map_err(|_| {
        let text = "a template is being imported, and it may be this one";
        Problem::new(Code::FailedPrecondition, "import-under-way", text).hint("try again when the import is done")
    })?;
    let state = active.handle.read().await?;
    let node = places::node(&state, &request.node)?;
    // All versions so far put imported templates here.
    let mut places = places::on_storages(&state, &Template::imported_path(hex), &request.digest);
    let survey = task::on_copies(&active, &state, node, What::SurveyTemplates, &places).await?;
    let node = Arc::clone(&survey.node);
    for ((_, place), found) in places.iter_mut().zip(survey.finish(drop).await?) {
        place.claim = found.claim;
    }
    // Read the state after the claims: a template registered from now on has a newer claim.
    let state = active.handle.read().await?;
    let has_files = |it: &Arc<Template>| *it.digest == *request.digest || it.path.contains(hex);
    if let Some(user) = state.templates().find(|it| has_files(it)) {
        let text = format!("template {} uses it", user.name);
        return Err(Problem::new(Code::FailedPrecondition, "in-use", text).at("digest").into());
    }
    let mut deleted = state.deleted().values().filter(|it| it.removed_storage.is_none());
    if let Some(user) = deleted.find(|it| it.removed_templates.iter().any(has_files)).map(|it| &it.container) {
        let text = format!("the deleted container {} ({}) cannot come back without it", user.spec.name, user.id);
        let hint = format!("`quoratectl storage discard {} {}` gives that container up", user.spec.storage, user.id);
        return Err(Problem::new(Code::FailedPrecondition, "in-use", text).at("digest").hint(hint).into());
    }
    crate::rpc::audit::record(&active, None, &format!("discard of template files {}", request.digest)).await?;
    let discard = task::on_copies(&active, &state, Some(&node), What::DiscardTemplates, &places).await?;
    Ok(v1::DiscardTemplateReply { copies: places::copies(&node.name, &places, &discard.finish(drop).await?) })
}
