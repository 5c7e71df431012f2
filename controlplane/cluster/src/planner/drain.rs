//! Empties draining nodes by handovers, as many at a time as the settings allow, and lists the containers that no other
//! node can take.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Draft, Observed};
use crate::command::Command;
use crate::event::confirm_down;
use crate::model::container::{Class, Container, Order};
use crate::model::decision::Trigger;
use crate::model::ids::{Name, NodeId};
use crate::model::node::{Intent, Node};
use crate::moves;
use crate::placement::Unplaceable;
use crate::state::{Claim, State};

pub(super) fn empty_draining(draft: &mut Draft) {
    let draining: Vec<NodeId> = draft.scratch.nodes().filter(|node| drains(node)).map(|node| node.id).collect();
    if draining.is_empty() {
        return;
    }
    let settings = draft.scratch.settings();
    let (per_node, in_all) = (settings.handovers_per_node, settings.handovers);
    let mut under_way = under_way(&draft.scratch);
    for from in draining {
        for container in movable(&draft.scratch, from) {
            if draft.is_full() || under_way.values().sum::<u32>() >= in_all {
                return;
            }
            if under_way.get(&from).copied().unwrap_or(0) >= per_node {
                break;
            }
            let mut decision = draft.decide(&container, |_, _| Trigger::Drain { from });
            if moves::method(&draft.scratch, &container, None).is_live() {
                decision = moves::prefer_receiver(&draft.scratch, &container, decision, &draft.observed.suspects);
            }
            let Some(target) = decision.chosen else { continue };
            if !moves::method(&draft.scratch, &container, Some(target)).is_allowed_by(container.spec.moves) {
                continue;
            }
            let decision = Box::new(decision);
            let (id, epoch) = (container.id, container.epoch);
            draft.propose(Command::BeginHandover { container: id, epoch, target, decision }, Some(target));
            *under_way.entry(from).or_default() += 1;
        }
    }
}

/// A container that should run or move, and cannot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    pub container: Name,
    /// The node where it keeps running, if it does.
    pub stays_on: Option<NodeId>,
    pub text: String,
    /// The command or step that clears it; empty if it ends by itself.
    pub remedy: String,
}

/// Returns what keeps `node` from being drained: containers that are stuck, then those that no other node can take
/// after the ones before them have moved.
pub fn drain_blockers(state: &State, node: NodeId) -> Vec<Blocker> {
    let blocker = |container: &Container, (text, remedy)| Blocker {
        container: container.spec.name.clone(),
        stays_on: Some(node),
        text,
        remedy,
    };
    let owned = state.claims(node).filter(|(_, claim)| *claim == Claim::Owner);
    let mut blockers: Vec<Blocker> = owned.filter_map(|(it, _)| Some(blocker(it, stuck(state, it)?))).collect();
    let calm = Observed::default();
    let mut draft = Draft::over(state, &calm, state.clock());
    for container in movable(state, node) {
        let decision = Box::new(draft.decide(&container, |_, _| Trigger::Drain { from: node }));
        if let Some(nowhere) = Unplaceable::of(&decision) {
            let text = format!("no node can take it: {}", nowhere.summary());
            blockers.push(blocker(&container, (text, nowhere.remedy(state))));
        } else if let Some(target) = decision.chosen {
            let (id, epoch) = (container.id, container.epoch);
            draft.suppose(Command::BeginHandover { container: id, epoch, target, decision }, Some(target));
        }
    }
    blockers
}

/// Returns why the current order of `container` keeps it on its node, and the remedy.
fn stuck(state: &State, container: &Container) -> Option<(String, String)> {
    let held = container.assignment()?;
    let confirm = || confirm_down(&state.node(held.node).expect("an owner exists").name);
    let (text, remedy) = match held.order {
        Order::Blocked { .. } => ("its handover is stuck: it could not be made to stop", confirm()),
        Order::AwaitingReceipt { .. } => ("it may still run: proof that the machine is off is needed", confirm()),
        Order::Job => ("there is work on its private area, which will end by itself", String::new()),
        _ => return None,
    };
    Some((text.to_owned(), remedy))
}

fn drains(node: &Node) -> bool {
    matches!(node.intent, Intent::Draining { .. }) && node.up().is_some()
}

/// Returns the containers that simply run on `node`: guaranteed ones first, then highest priority first.
pub(super) fn movable(state: &State, node: NodeId) -> Vec<Arc<Container>> {
    let runs = |container: &Container| container.assignment().is_some_and(|assignment| assignment.order == Order::Run);
    let mut movable: Vec<Arc<Container>> = state
        .claims(node)
        .filter(|(container, claim)| *claim == Claim::Owner && runs(container))
        .map(|(container, _)| Arc::clone(container))
        .collect();
    // The same order as when they are placed after a loss.
    movable.sort_by_key(|container| {
        (container.spec.class != Class::Guaranteed, Reverse(container.spec.priority), container.id)
    });
    movable
}

/// Returns the number of handovers in progress for each source. A blocked one waits for an operator and does not delay
/// others.
fn under_way(state: &State) -> BTreeMap<NodeId, u32> {
    let mut counts = BTreeMap::new();
    for assignment in state.handovers().filter_map(|container| container.assignment()) {
        if assignment.target().is_some() {
            *counts.entry(assignment.node).or_default() += 1;
        }
    }
    counts
}
