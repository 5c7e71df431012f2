//! Finds templates that are missing on storages, and the nodes that can copy them there.
//! A shared storage gets a template before a container needs it there, because a node that finds the template nowhere
//! cannot take over its containers. A node's own storage gets it when a container waits for it. The driver copies the
//! files and decides when to try again.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::container::{Container, Desired};
use crate::model::ids::{Name, NodeId};
use crate::model::inventory::{Inventory, TemplateSight};
use crate::model::node::Node;
use crate::model::storage::Storage;
use crate::model::template::Template;
use crate::query::placement::lacks_templates_only;
use crate::state::State;

/// A template that a storage lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingTemplate {
    pub template: Name,
    pub storage: Name,
    /// Nodes that can copy it, best first; never empty.
    pub nodes: Vec<NodeId>,
    /// The storage is local: each node copies it for itself.
    pub per_node: bool,
}

/// Returns every template that containers need and that is missing on their storage: by storage, then template, each
/// pair once. A template that was never imported cannot be copied.
pub fn missing_templates(state: &State) -> Vec<MissingTemplate> {
    let mut needed: BTreeMap<(&Name, &Name), Vec<&Container>> = BTreeMap::new();
    for container in state.containers().filter(|container| container.desired == Desired::Running) {
        for template in container.spec.templates() {
            needed.entry((&container.spec.storage, template)).or_default().push(container);
        }
    }
    let missing = |((storage, template), containers): ((&Name, &Name), Vec<&Container>)| {
        let (storage, template) = (state.storage(storage)?, state.template(template)?);
        let per_node = !storage.kind.has_shared_folder();
        let nodes = match Sights::of(state, storage, template)? {
            sights if storage.kind.has_devices() => sights.taking_over(state, &containers, template),
            sights if per_node => sights.fetching_for(state, &containers, template),
            sights => sights.bringing_for(&containers, template),
        };
        let missing =
            MissingTemplate { template: template.name.clone(), storage: storage.name.clone(), nodes, per_node };
        (!missing.nodes.is_empty()).then_some(missing)
    };
    needed.into_iter().filter_map(missing).collect()
}

/// The nodes that have a storage and find no sound copy of a template on it.
struct Sights<'a> {
    /// Nodes that find it on another storage.
    holding: Vec<&'a Node>,
    lacking: Vec<&'a Node>,
}

impl<'a> Sights<'a> {
    /// `None` if there is nothing to copy: it was never imported, a copy is there, or no node reports it as missing.
    fn of(state: &'a State, storage: &Storage, template: &Template) -> Option<Sights<'a>> {
        let mut sights = Sights { holding: Vec::new(), lacking: Vec::new() };
        for node in state.nodes().filter(|_| template.is_imported()) {
            let kept = state.node_report(node.id).filter(|kept| node.up() == Some(kept.incarnation));
            let Some(report) = kept.map(|kept| &kept.report) else { continue };
            // Where a share is not mounted there may still be a folder, on the node's own disk.
            if report.storages.get(&storage.name).is_some_and(|finding| !finding.is_usable()) {
                continue;
            }
            match report.templates.sight(template, storage) {
                TemplateSight::Present if storage.kind.has_shared_folder() => return None,
                TemplateSight::Present | TemplateSight::Unknown => {}
                _ if is_elsewhere(state, &report.templates, template) => sights.holding.push(node),
                TemplateSight::Absent | TemplateSight::Damaged => sights.lacking.push(node),
            }
        }
        (!sights.lacking.is_empty()).then_some(sights)
    }

    /// For a shared storage, if a node that lacks the template may own one of its containers: first the nodes that find
    /// it elsewhere, then those that would download it.
    fn bringing_for(self, containers: &[&Container], template: &Template) -> Vec<NodeId> {
        let owns = |node: &&Node| {
            let may = |container: &&Container| {
                let owners = &container.spec.possible_owners;
                owners.is_empty() || owners.contains(&node.id)
            };
            node.accepts_new_work() && containers.iter().any(may)
        };
        if !self.lacking.iter().any(owns) {
            return Vec::new();
        }
        let fetching = self.lacking.into_iter().filter(|_| !template.origin.is_empty());
        self.holding.into_iter().chain(fetching).map(|node| node.id).collect()
    }

    /// For storages of block devices, whose templates every node has for itself: the nodes that may take a container over.
    fn taking_over(self, state: &State, containers: &[&Container], template: &Template) -> Vec<NodeId> {
        let may = |node: &&Node| containers.iter().any(|container| lacks_templates_only(state, container, node));
        let is_there = |node: &Arc<Node>| node.up().is_some() && state.sight(node, template) == TemplateSight::Present;
        let has_source = !template.origin.is_empty() || state.nodes().any(is_there);
        self.lacking.into_iter().filter(|_| has_source).filter(may).map(|node| node.id).collect()
    }

    /// For local storages: the nodes that would take a waiting container if they had the template.
    fn fetching_for(self, state: &State, containers: &[&Container], template: &Template) -> Vec<NodeId> {
        if template.origin.is_empty() {
            return Vec::new();
        }
        let waiting = || containers.iter().filter(|container| container.assignment().is_none());
        let takes = |node: &&Node| waiting().any(|container| lacks_templates_only(state, container, node));
        self.lacking.into_iter().filter(takes).map(|node| node.id).collect()
    }
}

fn is_elsewhere(state: &State, inventory: &Inventory, template: &Template) -> bool {
    state.storages().any(|storage| inventory.sight(template, storage) == TemplateSight::Present)
}
