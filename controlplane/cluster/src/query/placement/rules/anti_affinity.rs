//! Anti-affinity: a container that insists on a node of its own, and one that others insist on avoiding, does not go to
//! a node with another of the group. Otherwise the group only affects the score. Containers with a job do not run and
//! do not count.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Case, PlacementRequest};
use crate::model::container::AntiAffinity;
use crate::model::ids::NodeId;
use crate::model::rejection::Rejection;
use crate::state::GroupCount;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let keeps_apart = |apart: &&AntiAffinity| {
        let others = others(case.request, apart, case.node.id);
        others.strictly > 0 || apart.strictly && others.containers > 0
    };
    match case.container.spec.apart.iter().filter(|_| case.container.job.is_none()).find(keeps_apart) {
        Some(AntiAffinity { group, .. }) => Err(Rejection::TooClose { group: group.clone() }),
        None => Ok(()),
    }
}

/// Returns how many other containers of its groups are on the node, and how many in its failure domain. Counts once for
/// each group that two share.
pub(in crate::query::placement) fn others_near(case: &Case) -> (u32, u32) {
    let apart = case.container.spec.apart.iter();
    let on = apart.map(|apart| others(case.request, apart, case.node.id).containers).sum();
    let near =
        if case.node.failure_domain.is_empty() { None } else { case.request.near().get(&case.node.failure_domain) };
    (on, near.copied().unwrap_or(0))
}

/// Returns how many containers of its groups each failure domain has.
pub(super) fn by_domain(request: &PlacementRequest) -> BTreeMap<Arc<str>, u32> {
    let mut near = BTreeMap::new();
    for apart in request.container.spec.apart.iter() {
        for (id, _) in request.state().group_counts(&apart.group) {
            let Some(node) = request.state().node(id) else { continue };
            *near.entry(Arc::clone(&node.failure_domain)).or_default() += others(request, apart, id).containers;
        }
    }
    near
}

/// Leaves out the container itself, which may be there already under another spec.
fn others(request: &PlacementRequest, apart: &AntiAffinity, node: NodeId) -> GroupCount {
    let state = request.state();
    let GroupCount { containers, strictly } = state.group_count(&apart.group, node);
    let itself =
        state.container(request.container.id).filter(|it| it.job.is_none() && state.claim(node, it.id).is_some());
    match itself.and_then(|it| it.spec.apart.iter().find(|counted| counted.group == apart.group)) {
        Some(counted) => GroupCount { containers: containers - 1, strictly: strictly - u32::from(counted.strictly) },
        None => GroupCount { containers, strictly },
    }
}
