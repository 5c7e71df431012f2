//! Tells what proves that the containers of a lost node have ended. The node reports the class that its guard reaches.
//! On a hypervisor that class counts only after an admin has confirmed that the machine is never paused: the clock of a
//! paused machine stops, so its lease outlasts the pause.

use std::sync::Arc;

use crate::level::V0_7;
use crate::model::fence::{FencingClass, Proof};
use crate::model::node::{Health, Node};
use crate::state::State;

/// Maximum number of nodes in a suggested command.
const NAMED_MAX: usize = 6;

impl State {
    pub fn fencing_class(&self, node: &Node) -> FencingClass {
        if self.pausing_hypervisor(node).is_some() { FencingClass::F0 } else { node.reported_class() }
    }

    /// Returns why the class of `node` is not higher.
    pub fn class_reason(&self, node: &Node) -> Arc<str> {
        match self.pausing_hypervisor(node) {
            Some(hypervisor) => {
                format!("{hypervisor} could pause it, and its containers would run on afterwards").into()
            }
            None => node.facts.as_ref().map_or_else(Arc::default, |facts| Arc::clone(&facts.class_reason)),
        }
    }

    /// Returns the hypervisor of `node`, if only a pause by that keeps it from class F1.
    pub fn pausing_hypervisor(&self, node: &Node) -> Option<&str> {
        let is_doubted = self.has_level(V0_7) && !node.is_never_paused && node.reported_class() == FencingClass::F1;
        let hypervisor = &*self.node_report(node.id)?.report.machine.hypervisor;
        (is_doubted && !hypervisor.is_empty()).then_some(hypervisor)
    }

    /// Returns what to do about the nodes that could be paused. One command covers them all.
    pub fn remedy_for_pauses(&self, has_power_switch: impl Fn(&Node) -> bool) -> String {
        let doubted = || self.nodes().filter(|node| self.pausing_hypervisor(node).is_some());
        let names: Vec<&str> =
            doubted().filter(|node| !has_power_switch(node)).map(|node| node.name.as_str()).collect();
        let is_everybody = names.len() > NAMED_MAX && names.len() == doubted().count();
        let nodes = if is_everybody { "--all".to_owned() } else { names.join(" ") };
        format!(
            "set up a power switch, or, if the machines are never paused or suspended, run `quoratectl node \
             confirm-never-paused {nodes}`"
        )
    }

    /// Whether waiting proves that the `stop` containers of `node` have ended. After a recovery without the logs of a
    /// majority, other members may still grant leases *(8, a5)*.
    pub fn lease_proves_end(&self, node: &Node) -> bool {
        self.fencing_class(node).lease_proves_end() && !node.may_serve_elsewhere()
    }

    /// Whether `node` is being fenced and no lease proves its end: an operator must confirm that it is off.
    pub fn awaits_operator(&self, node: &Node) -> bool {
        matches!(node.health, Health::Fencing { .. }) && !self.lease_proves_end(node)
    }

    /// Whether `proof` ends the incarnation of `node` that is being fenced.
    pub fn is_ended_by(&self, node: &Node, proof: &Proof) -> bool {
        match proof {
            Proof::LeaseOver { .. } => self.lease_proves_end(node),
            Proof::Operator { .. } | Proof::Empty => true,
            // These prove the end of one incarnation, and the node may have had others since.
            Proof::Confirmed { .. } | Proof::Left | Proof::Guard => !node.may_serve_elsewhere(),
        }
    }
}
