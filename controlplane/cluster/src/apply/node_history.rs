//! Keeps what containers remember about nodes: who sent them there, and which nodes have failed them.
//! Rule: a node's failure is forgotten when something has changed that may have removed its cause.

use std::sync::Arc;

use super::Step;
use crate::level::READINESS;
use crate::model::container::Container;
use crate::model::decision::Trigger;
use crate::model::ids::NodeId;
use crate::model::node_history::NodeFailure;
use crate::model::reason::Reason;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Failed {
    ToStart,
    ToKeepRunning,
}

impl Step<'_> {
    /// Returns `container` as it is sent to `node`. If that fails it again, the failure is noted again.
    pub(super) fn with_arrival(&self, container: Container, node: NodeId, trigger: &Trigger) -> Container {
        if !self.state.has_level(READINESS) || container.job.is_some() {
            return container;
        }
        container.with_node_history(|history| {
            history.failures.retain(|failure| failure.node != node);
            match trigger {
                Trigger::Moved { by_request: true } => (history.requested, history.planned) = (Some(node), None),
                Trigger::Rebalance { .. } => (history.requested, history.planned) = (None, Some(node)),
                Trigger::Drain { .. } | Trigger::Failback | Trigger::Updated => history.planned = Some(node),
                _ => history.planned = history.planned.filter(|planned| *planned == node),
            }
        })
    }

    pub(super) fn with_node_failure(
        &self,
        container: Container,
        node: NodeId,
        reason: &Reason,
        failed: Failed,
    ) -> Container {
        let boot = self.state.node(node).and_then(|node| node.health.boot());
        let Some(boot) = boot.filter(|_| self.state.has_level(READINESS)) else { return container };
        let (at, has_run) = (self.state.clock(), failed == Failed::ToKeepRunning);
        container.with_node_history(|history| {
            history.failures.retain(|failure| failure.node != node);
            history.failures.push(NodeFailure { node, boot, at, has_run, reason: self.state.storable(reason) });
            history.failures.drain(..history.failures.len().saturating_sub(NodeFailure::KEPT));
        })
    }

    pub(super) fn forget_failures_of(&mut self, node: NodeId) {
        let has_failed = |it: &&Arc<Container>| it.node_history().failures.iter().any(|failure| failure.node == node);
        for container in self.state.containers().filter(has_failed).map(|it| Container::clone(it)).collect::<Vec<_>>() {
            self.put(container.with_node_history(|history| history.failures.retain(|failure| failure.node != node)));
        }
    }
}

/// Returns `new` without the history that its change from `old` has made void.
pub(super) fn without_outdated(old: &Container, new: Container) -> Container {
    if new.node_history.is_none() {
        return new;
    }
    let renamed = || crate::ContainerSpec { name: new.spec.name.clone(), ..(*old.spec).clone() };
    let is_redefined = old.spec != new.spec && renamed() != *new.spec;
    let is_untouched = new.assignment().is_none()
        && (&old.spec, old.desired, &old.job, &old.addresses) == (&new.spec, new.desired, &new.job, &new.addresses);
    new.with_node_history(|history| {
        history.failures.retain(|_| !is_redefined);
        history.frozen.take_if(|_| !is_untouched);
    })
}
