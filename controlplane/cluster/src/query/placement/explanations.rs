//! Explains to people why nodes do not take a container. Nothing here is stored or decides anything.

use super::{Rejection, feasible};
use crate::model::container::Container;
use crate::model::decision::{Decision, RejectionCount};
use crate::model::ids::NodeId;
use crate::model::names::Names as _;
use crate::state::State;

/// Returns what keeps a container from the node that it has waited for. `None` unless that node is back.
pub fn after_return(state: &State, container: &Container, is_silent: impl Fn(NodeId) -> bool) -> Option<String> {
    let node = state.node(container.awaited_node()?.0)?;
    let is_back = node.up().is_some() && node.work.reboot_until.is_none() && !is_silent(node.id);
    is_back.then(|| match feasible(state, container, node.id) {
        Ok(()) => format!("waits for its start on {}", node.name),
        Err(reason) => format!("cannot start on {}: {reason}", node.name),
    })
}

impl RejectionCount {
    /// Returns the reason of each example. A decision keeps the details of the first only, so the others are judged again
    /// while the container has no place.
    pub fn reasons(&self, state: &State, decision: &Decision) -> Vec<(NodeId, String)> {
        let unplaced = state.container(decision.container).filter(|it| it.wants_place());
        let reason = |node: &NodeId| {
            if self.examples.first() == Some(node) || !differs_by_node(&self.reason) {
                return self.reason.to_string();
            }
            let now = unplaced.and_then(|it| feasible(state, it, *node).err());
            now.filter(|it| it.code() == self.reason.code())
                .map_or_else(|| self.reason.code().into(), |it| it.to_string())
        };
        self.examples.iter().map(|node| (*node, reason(node))).collect()
    }

    /// The same as pairs of a reason and the names of its nodes.
    pub fn grouped(&self, state: &State, decision: &Decision) -> Vec<(String, String)> {
        let names = |same: &[(NodeId, String)]| same.iter().map(|(node, _)| state.node_name(*node)).collect::<Vec<_>>();
        let reasons = self.reasons(state, decision);
        if reasons.is_empty() {
            return vec![(self.reason.to_string(), String::new())];
        }
        reasons.chunk_by(|a, b| a.1 == b.1).map(|same| (same[0].1.clone(), names(same).join(", "))).collect()
    }
}

/// Whether two nodes that this rule refuses can get different texts.
fn differs_by_node(reason: &Rejection) -> bool {
    use Rejection::*;
    let is_plain = matches!(reason, NotUp | NotSchedulable | Suspect | NotPossibleOwner | NoRuntime | AgentTooOld);
    let is_of_container =
        matches!(reason, TemplateUnknown { .. } | StorageUnknown { .. } | AreaElsewhere { .. } | GroupElsewhere { .. });
    !(is_plain || is_of_container || matches!(reason, GaveUpHere | RunsNoSystems))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::container::{ContainerSpec, Placement, Unplaced};
    use crate::model::node::Role;
    use crate::test_cluster::{GIB, TestCluster, spec};
    use crate::{Resources, Revision, planner};

    fn too_large() -> (TestCluster, Container) {
        let mut story = TestCluster::bare();
        for gib in [2, 2, 4] {
            story.node(Role::Active, gib);
        }
        let id = story
            .create(ContainerSpec { resources: Resources { cpu_millis: 1, memory_bytes: 5 * GIB }, ..spec("web") });
        let container = story.container(id).clone();
        (story, container)
    }

    #[test]
    fn each_node_gets_its_own_reason() {
        let (mut story, web) = too_large();
        let decision = planner::explain(&story.state, &web);
        let told = |story: &TestCluster| format!("{:?}", decision.rejections[0].grouped(&story.state, &decision));
        assert_eq!(
            told(&story),
            r#"[("1024 MiB memory short", "node-3"), ("3072 MiB memory short", "node-1, node-2")]"#
        );
        story.node(Role::Active, 8);
        story.plan();
        assert_eq!(told(&story), r#"[("1024 MiB memory short", "node-3"), ("memory-short", "node-1, node-2")]"#);
    }

    #[test]
    fn node_that_is_back_is_not_awaited() {
        let ((mut story, mut web), node) = (too_large(), NodeId(3));
        web.placement =
            Placement::Unplaced { since: Revision(1), reason: Unplaced::AwaitsNode { node, until: story.now } };
        assert_eq!(
            after_return(&story.state, &web, |_| false).unwrap(),
            "cannot start on node-3: 1024 MiB memory short"
        );
        assert_eq!(after_return(&story.state, &web, |_| true), None);
        story.lose(node);
        assert_eq!(after_return(&story.state, &web, |_| false), None);
    }
}
