//! Finds the templates that containers need and nodes no longer have.

use std::collections::BTreeMap;

use crate::model::alarm::AlarmText;
use crate::model::container::Container;
use crate::model::ids::{Epoch, Name};
use crate::model::inventory::TemplateSight;
use crate::model::node::Node;
use crate::model::template::Template;
use crate::state::State;

/// Returns the name of each template that is missing beneath a container's files, with the text of its alarm. It counts
/// on the container's node, or on all nodes if the container has none. Other nodes get their copies by themselves.
pub fn missing(state: &State) -> impl Iterator<Item = (String, AlarmText)> {
    let mut users: BTreeMap<&Name, Vec<&Container>> = BTreeMap::new();
    for template in state.templates().filter(|it| !it.path.is_empty()) {
        let up = || state.nodes().filter(|node| node.up().is_some());
        let lacking: Vec<_> = up().filter(|node| lacks(state, node, template)).map(|node| node.id).collect();
        if lacking.is_empty() {
            continue;
        }
        let is_nowhere = lacking.len() == up().count();
        let is_hurt = |it: &&Container| it.assignment().map_or(is_nowhere, |held| lacking.contains(&held.node));
        // A restore brings its templates along.
        let has_files = |it: &&Container| it.epoch > Epoch(0) && it.job.is_none();
        let based = state.containers().map(|it| &**it).filter(|it| it.spec.templates().any(|of| *of == template.name));
        users.insert(&template.name, based.filter(has_files).filter(is_hurt).collect());
    }
    users.into_iter().filter_map(|(template, users)| {
        let Some((first, others)) = users.split_first() else { return damaged(state, state.template(template)?) };
        let name = &first.spec.name;
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let text = AlarmText::new(format!(
            "the files of template {template}, which {name}{more} cannot run without, are missing or damaged"
        ))
        .then(format!(
            "run `quoratectl template sync {template} --storage {} --from SOURCE`, or let `quoratectl backup restore \
             {name} --as COPY` bring it back from a backup that has it whole",
            first.spec.storage
        ));
        Some((template.to_string(), text))
    })
}

/// Returns the alarm for a template that no container misses yet, if a copy is damaged and no node has a sound one.
fn damaged(state: &State, template: &Template) -> Option<(String, AlarmText)> {
    if storages_with(state, template, TemplateSight::Present).next().is_some() {
        return None;
    }
    let (name, storage) = (&template.name, storages_with(state, template, TemplateSight::Damaged).next()?);
    let text = AlarmText::new(format!("the files of template {name} are damaged, so no container can start on it"))
        .then(format!("run `quoratectl template sync {name} --storage {storage} --from SOURCE`, or remove it"));
    Some((name.to_string(), text))
}

/// Returns the storages on which some node has last seen `template` like that.
fn storages_with<'s>(state: &'s State, template: &Template, sight: TemplateSight) -> impl Iterator<Item = &'s Name> {
    let reports = || state.nodes().filter_map(|node| state.node_report(node.id));
    let storages = state.storages();
    let seen =
        storages.filter(move |storage| reports().any(|it| it.report.templates.sight(template, storage) == sight));
    seen.map(|storage| &storage.name)
}

/// Returns a template of which only `storage` is known to have a sound copy.
pub fn last_copy_on<'s>(state: &'s State, storage: &Name) -> Option<&'s Name> {
    let is_last = |template: &Template| storages_with(state, template, TemplateSight::Present).eq([storage]);
    state.templates().find(|template| !template.path.is_empty() && is_last(template)).map(|template| &template.name)
}

/// Whether the node has looked on its storages, and found no sound copy.
fn lacks(state: &State, node: &Node, template: &Template) -> bool {
    let Some(kept) = state.node_report(node.id).filter(|kept| node.up() == Some(kept.incarnation)) else {
        return false;
    };
    let best = state.storages().map(|storage| kept.report.templates.sight(template, storage)).min();
    best.is_some_and(|sight| sight >= TemplateSight::Damaged)
}
