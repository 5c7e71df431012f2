//! Turns the messages of agents into commands, and answers registrations.
//! Agents repeat a message until they see its result, so only a message that would change the state is proposed.

use std::sync::Arc;

use cluster::agent::{ToAgent, ToLeader};
use cluster::command::{Command, Done, Registration};
use cluster::{
    BootId, FenceCause, FencingClass, Health, Incarnation, LeaseTerms, Node, NodeId, Outcome, Proof, ReceiptScope,
    State,
};

use super::fencing::awaits_receipt;
use super::{Draft, Leadership, Pending, disks, mirrors, reports, san, services};
use crate::proposals::Origin;
use crate::{Effect, Link};

impl Leadership {
    pub fn agent_opened(&mut self, link: Link, node: NodeId) {
        self.sessions.open(link, node);
    }

    pub fn agent_closed(&mut self, link: Link) {
        self.sessions.close(link);
    }

    /// Handles a message of an agent whose session was opened with its node's secret.
    pub fn agent_said(&mut self, link: Link, message: ToLeader, draft: &mut Draft<'_>) {
        let Some(node_id) = self.sessions.node_of(link) else { return };
        let previous_link = self.sessions.make_current(link, node_id);
        if let Some(previous_link) = previous_link {
            draft.effects.push(Effect::DropAgent { link: previous_link });
        }
        let Some(node) = draft.state.node(node_id) else {
            draft.effects.push(Effect::DropAgent { link });
            return;
        };
        self.dispatch(link, node, message, draft);
        self.sessions.mark_if_behind(link);
        self.sessions.push(draft);
    }

    fn dispatch(&mut self, link: Link, node: &Node, message: ToLeader, draft: &mut Draft<'_>) {
        let Some(session) = self.sessions.session_mut(link) else { return };
        if let Some(incarnation) = speaking_incarnation(&message) {
            session.set_incarnation(incarnation);
        }
        match message {
            ToLeader::Register(registration) => self.register(link, node, *registration, draft),
            ToLeader::Ended { incarnation, proof } => self.incarnation_ended(link, node, incarnation, proof, draft),
            ToLeader::ClassChanged { incarnation, class, reason } => {
                propose_class(node, incarnation, class, reason, draft);
            }
            ToLeader::Holding { revision, missing, .. } => session.acknowledged(draft.state, revision, &missing),

            // Ignore the remaining messages unless they come from the node's current incarnation, and that incarnation
            // is up. Messages of an earlier incarnation are outdated.
            ToLeader::Report { incarnation, .. }
            | ToLeader::TermsInForce { incarnation, .. }
            | ToLeader::Finds { incarnation, .. }
            | ToLeader::Serves { incarnation, .. }
            | ToLeader::Disks { incarnation, .. }
            | ToLeader::Mirrors { incarnation, .. }
            | ToLeader::Lun { incarnation, .. }
                if node.up() != Some(incarnation) => {}
            ToLeader::Report { incarnation, reports } => reports::reported(node.id, incarnation, reports, draft),
            ToLeader::TermsInForce { incarnation, terms } => propose_terms(node, incarnation, terms, draft),
            ToLeader::Finds { incarnation, report } => session.propose_node_report(incarnation, report, draft),
            ToLeader::Serves { incarnation, findings } => services::reported(node.id, incarnation, &findings, draft),
            ToLeader::Disks { incarnation, findings } => disks::reported(node.id, incarnation, findings, draft),
            ToLeader::Mirrors { incarnation, findings } => mirrors::reported(node.id, incarnation, findings, draft),
            ToLeader::Lun { incarnation, report } => san::reported(node.id, incarnation, report, draft),
        }
    }

    /// Proposes the registration, or tells the agent that its previous incarnation must be fenced first.
    fn register(&mut self, link: Link, node: &Node, registration: Registration, draft: &mut Draft<'_>) {
        // The session was authenticated with this node's secret, so it may not register another node.
        if registration.node != node.id {
            draft.effects.push(Effect::DropAgent { link });
            return;
        }
        let current = node.health.incarnation();
        match node.health {
            // A new boot id does not prove a reboot: the machine may be a clone whose original still runs the
            // containers. So the old incarnation is fenced like any other *(a6)*.
            Health::Up { boot, .. } if boot != registration.boot && registration.ends == current => {
                self.fence_for_reboot(draft, node.id, current, registration.boot);
                let reason = "the previous incarnation, from another boot, must be fenced first";
                draft.tell_agent(link, ToAgent::NotRegistered { current, reason: reason.into() });
            }
            Health::Fencing { boot, .. } if !accounts_for_old_incarnation(&registration, boot) => {
                let reason = "the previous incarnation is still being fenced";
                draft.tell_agent(link, ToAgent::NotRegistered { current, reason: reason.into() });
            }
            _ => {
                let command = Command::RegisterNode(Box::new(registration));
                draft.propose.push((Origin::Registration(link), None, command));
            }
        }
    }

    fn fence_for_reboot(&mut self, draft: &mut Draft<'_>, node: NodeId, incarnation: Incarnation, new_boot: BootId) {
        let command = Command::BeginFencing { node, incarnation, cause: FenceCause::RebootSeen { boot: new_boot } };
        let is_proposed = draft.propose_once(&mut self.pending_keys, Pending::Fencing(node, incarnation), command);
        if is_proposed {
            self.note_power_cut(draft, node, incarnation);
        }
    }

    /// Tells the agent the outcome of its registration, whose entry was applied or refused by the state.
    pub fn registered(&mut self, link: Link, outcome: &Outcome, draft: &mut Draft<'_>) {
        let Some(node) = self.sessions.node_of(link) else { return };
        match outcome {
            Ok(Done::Registered(incarnation)) => {
                self.sessions.restart(link, *incarnation);
                let message = ToAgent::Registered {
                    generation: draft.state.generation(),
                    incarnation: *incarnation,
                    revision: draft.state.revision(),
                    terms: draft.state.settings().terms,
                };
                draft.tell_agent(link, message);
            }
            Ok(_) => {}
            Err(rejected) => {
                let current = draft.state.node(node).map(|node| node.health.incarnation()).unwrap_or_default();
                draft.tell_agent(link, ToAgent::NotRegistered { current, reason: rejected.to_string().into() });
            }
        }
    }

    /// Handles the node's own report that `incarnation` has ended.
    fn incarnation_ended(
        &mut self,
        link: Link,
        node: &Node,
        incarnation: Incarnation,
        proof: Proof,
        draft: &mut Draft<'_>,
    ) {
        // A node may supply only these two kinds of proof about itself. All other kinds must come from elsewhere.
        let may_node_supply_proof = matches!(proof, Proof::Left | Proof::Guard);
        if may_node_supply_proof && is_proof_needed(draft.state, node, incarnation, &proof) {
            let command = Command::RecordFenced { node: node.id, incarnation, proof };
            draft.propose_once(&mut self.pending_keys, Pending::Receipt(node.id, incarnation), command);
        } else if is_end_recorded(&node.health, incarnation) {
            // The agent repeats its report until it hears that the end is known.
            draft.tell_agent(link, ToAgent::Void { incarnation });
        }
    }
}

/// Returns the incarnation for which the agent speaks. A registration has none yet, and `Ended` names one that is over.
fn speaking_incarnation(message: &ToLeader) -> Option<Incarnation> {
    match message {
        ToLeader::Register(_) | ToLeader::Ended { .. } => None,
        ToLeader::Report { incarnation, .. }
        | ToLeader::TermsInForce { incarnation, .. }
        | ToLeader::ClassChanged { incarnation, .. }
        | ToLeader::Holding { incarnation, .. }
        | ToLeader::Finds { incarnation, .. }
        | ToLeader::Serves { incarnation, .. }
        | ToLeader::Disks { incarnation, .. }
        | ToLeader::Mirrors { incarnation, .. }
        | ToLeader::Lun { incarnation, .. } => Some(*incarnation),
    }
}

/// Whether the registration can end an open fencing. For that it must show that the containers of the old incarnation
/// are gone *(b10)* or frozen *(p2)*. Only an agent in the same boot can know that.
fn accounts_for_old_incarnation(registration: &Registration, old_boot: BootId) -> bool {
    let is_same_boot = registration.boot == old_boot;
    let are_containers_gone_or_frozen = registration.empty || !registration.paused.is_empty();
    is_same_boot && are_containers_gone_or_frozen
}

/// Whether the state still waits for `proof` of the end of `incarnation`.
fn is_proof_needed(state: &State, node: &Node, incarnation: Incarnation, proof: &Proof) -> bool {
    match node.health {
        // The node is fenced already, but its `keep` containers, which run on without a lease, may still wait for a
        // proof. Only a proof that covers the whole node releases them.
        Health::Fenced { .. } => proof.scope() == ReceiptScope::Node && awaits_receipt(state, node.id, incarnation),
        _ => node.health.incarnation() == incarnation,
    }
}

/// Whether the state knows that `incarnation` has ended: its fencing is complete, or the node has a later incarnation.
fn is_end_recorded(health: &Health, incarnation: Incarnation) -> bool {
    match health {
        Health::Fenced { receipt } => incarnation <= receipt.incarnation,
        Health::Joined | Health::Up { .. } | Health::Fencing { .. } => incarnation < health.incarnation(),
    }
}

/// Proposes the fencing class that the node reports, if that would change the state.
fn propose_class(node: &Node, incarnation: Incarnation, class: FencingClass, reason: Arc<str>, draft: &mut Draft<'_>) {
    if node.health.incarnation() != incarnation {
        return;
    }
    let changes_state = match node.health {
        Health::Up { .. } => class != node.reported_class(),
        // During fencing the class may only be lowered. A self-test that passes now does not prove that the containers
        // were killed when the lease ended.
        Health::Fencing { .. } => class < node.reported_class(),
        Health::Joined | Health::Fenced { .. } => false,
    };
    if changes_state {
        draft.propose(Command::NoteNodeClass { node: node.id, incarnation, class, reason });
    }
}

/// Proposes the lease terms that the node now enforces, unless the state has them already.
fn propose_terms(node: &Node, incarnation: Incarnation, terms: LeaseTerms, draft: &mut Draft<'_>) {
    let is_known = node.facts.as_ref().is_some_and(|facts| facts.terms == terms);
    if !is_known {
        draft.propose(Command::AcknowledgeTerms { node: node.id, incarnation, terms });
    }
}
