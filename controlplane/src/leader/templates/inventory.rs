//! Lists the copies of templates that each node finds on each storage.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Name, Node, State, Template};
use futures_util::future::join_all;
use proto::{v1, wire};

use super::places::{self, CopyLocation};
use super::task;
use crate::member::ActiveMember;
use crate::rpc::gateway::Failure;
use crate::rpc::pagination::Page;

/// Maximum time that a node whose storage hangs can delay an inventory.
const SURVEY_WITHIN: Duration = Duration::from_secs(3);
/// Maximum number of places in one agent task, so that its answer fits into a message of the session.
const PLACES_MAX: usize = 1_000;

pub async fn inventory(
    active: Arc<ActiveMember>,
    request: v1::TemplateInventoryRequest,
) -> Result<v1::TemplateInventoryReply, Failure> {
    let state = active.handle.read().await?;
    let page = Page::of(request.page.as_ref(), &format!("inventory {}", request.template))?;
    let only = places::given(&request.template).map(|text| places::template(&state, text)).transpose()?;
    let after = |name: &Name| page.after.as_deref().is_none_or(|after| name.as_str() > after);
    let wanted = |name: &Name| only.is_none_or(|only| *name == only.name) && after(name);
    let found: Vec<&Arc<Template>> = state.templates().filter(|it| wanted(&it.name)).take(page.size + 1).collect();
    let surveyed = survey_all(&active, &state, &found).await;
    let (templates, page) = page.fill(surveyed.into_iter().map(|it| (it.template.clone(), it)));
    // A member that no longer leads has no connections to agents.
    if !active.handle.view().leads {
        return Err(Failure::Moved);
    }
    Ok(v1::TemplateInventoryReply { templates, page, revision: state.revision().0 })
}

/// Returns what every node finds of `templates`.
async fn survey_all(active: &ActiveMember, state: &State, templates: &[&Arc<Template>]) -> Vec<v1::TemplateInventory> {
    let (mut inventory, mut places, mut template_of_place) = (Vec::new(), Vec::new(), Vec::new());
    for (index, template) in templates.iter().enumerate() {
        inventory.push(v1::TemplateInventory { template: template.name.to_string(), copies: Vec::new() });
        if !template.path.is_empty() {
            places.extend(places::on_storages(state, &template.path, &template.digest));
            template_of_place.resize(places.len(), index);
        }
    }
    for copies in join_all(state.nodes().map(|node| survey(active, state, node, &places))).await {
        for (index, copy) in template_of_place.iter().zip(copies) {
            inventory[*index].copies.push(copy);
        }
    }
    inventory
}

/// Returns what `node` finds at each place. If it does not answer, the presence is unknown.
async fn survey(
    active: &ActiveMember,
    state: &State,
    node: &Arc<Node>,
    places: &[CopyLocation],
) -> Vec<v1::TemplateCopy> {
    let mut copies = Vec::with_capacity(places.len());
    let deadline = tokio::time::Instant::now() + SURVEY_WITHIN;
    for part in places.chunks(PLACES_MAX) {
        let found = task::survey(active, state, node, part, deadline).await.unwrap_or_else(|problem| {
            vec![wire::TemplateFound { problem: problem.message.into(), ..Default::default() }; part.len()]
        });
        copies.extend(places::copies(&node.name, part, &found));
    }
    copies
}
