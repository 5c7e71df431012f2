//! Says what an operator can do about each reason for which a node refuses a container.

use super::rules::PlacementRequest;
use super::{Rejection, Unplaceable};
use crate::model::ids::NodeId;
use crate::model::names::Names;
use crate::state::State;

impl Rejection {
    /// Returns the command or step that lets `node` take `container`.
    pub fn remedy(&self, container: &str, node: &str) -> String {
        let stop = format!("`quoratectl container stop {container}`");
        match self {
            Rejection::NotUp | Rejection::Suspect => format!("bring {node} back; see `quoratectl node show {node}`"),
            Rejection::NotSchedulable => {
                format!("`quoratectl node uncordon {node}`, or `quoratectl node return {node}` after a drain")
            }
            Rejection::NotPossibleOwner => {
                format!("add {node} to its possible owners with `quoratectl apply`, or {stop}")
            }
            Rejection::TemplateDamaged { template, .. } => format!("see `quoratectl template verify {template}`"),
            Rejection::TemplateUnknown { template } => {
                format!("import {template} again with `quoratectl template import`")
            }
            Rejection::TemplateMissing { template, storage } => {
                format!("`quoratectl template sync {template} --storage {storage}`")
            }
            Rejection::StorageUnknown { storage } => format!("`quoratectl storage add {storage}`"),
            Rejection::StorageLost { storage, .. } => {
                format!("repair it on {node}; see `quoratectl storage show {storage}`")
            }
            Rejection::NetworkMissing { network, .. } => {
                format!("repair it on {node}; see `quoratectl network show {network}`")
            }
            Rejection::NoRuntime | Rejection::ForwardsNothing { .. } => {
                format!("repair {node}; see `quoratectl node show {node}`")
            }
            Rejection::AgentTooOld => format!("wait if {node} has just started, or else upgrade its agent"),
            Rejection::RunsNoSystems => format!("see the log of the agent of {node}, which says what it lacks"),
            Rejection::CpuShort { .. } => format!("add a node, or `quoratectl container set {container} --cpu CORES`"),
            Rejection::MemoryShort { .. } => {
                format!("add a node, or `quoratectl container set {container} --memory SIZE`")
            }
            Rejection::StartFailedHere { .. } | Rejection::GaveUpHere => {
                format!("`quoratectl container reset-budget {container}`")
            }
            Rejection::FolderMissing { .. } => format!("mount it on {node}; see `quoratectl folder list`"),
            Rejection::DiskUnseen { disk, .. } => {
                format!("make it available on {node}; see `quoratectl disk show {disk}`")
            }
            Rejection::NoCopy { .. } => {
                "bring back a node that has a current copy; `quoratectl cluster status` says what else can be done"
                    .to_owned()
            }
            Rejection::DiskMemberThere { disk } => {
                format!("add a node, `quoratectl disk set {disk} --together`, or {stop}")
            }
            Rejection::AreaElsewhere { .. } => {
                format!("`quoratectl container move {container} --storage NAME --to {node}`, or {stop}")
            }
            Rejection::GroupElsewhere { group } => format!("`quoratectl group move {group}`"),
            Rejection::PortTaken { .. } | Rejection::TooClose { .. } | Rejection::WrongArchitecture { .. } => {
                format!("add a node that can run it, or {stop}")
            }
        }
    }
}

impl Unplaceable {
    /// Returns the remedy for the nodes that came closest to taking the container.
    pub fn remedy(&self, state: &State) -> String {
        let container = state.container_name(self.container);
        let own = state.container(self.container).and_then(|it| it.assignment()).map(|held| held.node);
        let each = self.rejections.iter().flat_map(|count| {
            let others = count.examples.iter().copied().filter(|node| Some(*node) != own);
            others.map(|node| (self.real_obstacle(state, node, &count.reason), node))
        });
        match each.min_by_key(|(reason, _)| distance(reason)) {
            Some((Rejection::AreaElsewhere { home, .. }, _)) if state.was_removed(home) => format!(
                "if the machine with its files has joined again, `quoratectl container move {container} --to NODE`; else \
                 `quoratectl container delete {container}`"
            ),
            Some((Rejection::NotPossibleOwner, node))
                if let Some(group) = state.container(self.container).and_then(|it| state.group_of(it))
                    && !group.spec.possible_owners.is_empty()
                    && !group.spec.possible_owners.contains(&node) =>
            {
                format!(
                    "add {} to the owners of its group with `quoratectl group set {} --owners`, or `quoratectl container \
                     stop {container}`",
                    state.node_name(node),
                    group.name
                )
            }
            Some((reason, node)) => reason.remedy(&container, &state.node_name(node)),
            None => format!("add a node, or `quoratectl container stop {container}`"),
        }
    }

    /// Returns `first`, unless it says only that `node` is closed or down, and opening it would not help.
    fn real_obstacle(&self, state: &State, node: NodeId, first: &Rejection) -> Rejection {
        let lasting = || {
            let (container, node) = state.container(self.container).zip(state.node(node))?;
            PlacementRequest::of(state, container).at(node, state.used(node.id)).lasting_rejection()
        };
        matches!(first, Rejection::NotUp | Rejection::NotSchedulable)
            .then(lasting)
            .flatten()
            .unwrap_or_else(|| first.clone())
    }
}

/// Ranks rejections: a node that a single command makes usable comes before one that the container's spec rules out.
fn distance(reason: &Rejection) -> u8 {
    match reason {
        Rejection::GroupElsewhere { .. } => 0,
        Rejection::NotSchedulable => 2,
        Rejection::NotUp | Rejection::Suspect => 3,
        Rejection::NotPossibleOwner | Rejection::WrongArchitecture { .. } => 4,
        _ => 1,
    }
}
