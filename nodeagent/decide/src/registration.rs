//! Asks the leader for the node's next incarnation, and takes the answer. A registration names the incarnation that it
//! ends, so that a late duplicate is refused *(3)*. It also says which containers of that incarnation are left
//! *(b10, p2)*.

use cluster::agent::ToLeader;
use cluster::command::Registration;
use cluster::{Generation, Incarnation, LeaseTerms, Moment, NodeFacts, Revision, Span};
use planted::planted;

use crate::agent::Agent;
use crate::incarnation::{AgentPhase, EndScope};
use crate::interface::Effect;
use crate::journal::Record;

/// Time before an unanswered registration or report of leaving is repeated.
pub(crate) const REPEAT_UNANSWERED_AFTER: Span = Span::millis(1_000);

impl Agent {
    /// Reports the end of the last incarnation, if this node can prove it, and asks for the next one.
    pub(crate) fn register(&mut self, now: Moment) {
        let (paused, paused_for) = self.pauses_to_adopt(now);

        // With frozen containers, the end is not reported separately, because the cluster would start them elsewhere.
        // The registration then serves as the proof of the end, and adopts them in the same step *(p2)*.
        if paused.is_empty()
            && let Some(end_report) = self.end_report()
        {
            self.out.push(Effect::ToLeader(end_report));
        }

        // The cluster takes `empty` as proof that even `keep` containers are gone *(b10)*. After a reboot this machine
        // may be a clone, which knows nothing about the containers of the original *(a6)*.
        let empty = self.is_same_boot() && (self.actual.is_empty() || planted!("empty-without-a-look"));
        let registration = Registration {
            node: self.config.node,
            ends: self.journal.incarnation,
            boot: self.config.boot,
            empty,
            facts: NodeFacts { terms: self.journal.terms, ..self.config.facts.clone() },
            run: self.config.run,
            paused,
            paused_for,
        };
        self.out.push(Effect::ToLeader(ToLeader::Register(Box::new(registration))));
        self.phase = AgentPhase::Registering { repeat_at: now + REPEAT_UNANSWERED_AFTER, awaits_answer: true };
    }

    /// Takes the leader's answer to a registration, and begins to serve as `incarnation`.
    pub(crate) fn take_registration(
        &mut self,
        now: Moment,
        generation: Generation,
        incarnation: Incarnation,
        revision: Revision,
        terms: LeaseTerms,
    ) {
        if !matches!(self.phase, AgentPhase::Registering { .. }) {
            return;
        }
        // A late answer to an earlier registration would revive an incarnation that has ended.
        if incarnation <= self.journal.incarnation {
            return;
        }
        // Members of another generation do not know what this generation has assigned *(8)*.
        if generation != self.config.generation {
            let told = self.config.generation;
            self.say(format!(
                "registration ignored: it is of generation {generation}, and this node was told to serve {told}"
            ));
            return;
        }

        self.say(format!("registered: {} -> {incarnation} at {revision}", self.journal.incarnation));
        let boot = self.config.boot;
        let sequence = self.write(Record::Registered { generation, incarnation, boot, terms, revision });
        self.terms.begin_incarnation(terms);
        self.desired.clear();

        // Every report names its incarnation, so all that still hold are sent again under the new one.
        self.reports.begin_incarnation(now);
        self.findings.repeat(now);
        self.disks.repeat(now);
        self.begin_serving(sequence);
        self.session.send_holding_soon();
    }

    /// Takes the leader's refusal of a registration. `current` is the incarnation that the cluster has for this node.
    pub(crate) fn take_registration_refusal(&mut self, now: Moment, current: Incarnation, reason: &str) {
        if !matches!(self.phase, AgentPhase::Registering { .. }) {
            return;
        }
        self.say(format!("registration refused: {reason}; the cluster has {current}"));
        self.phase = AgentPhase::Registering { repeat_at: now + self.terms.announced.heartbeat, awaits_answer: false };
        if current == self.journal.incarnation {
            return;
        }

        // The cluster has an incarnation that the journal does not know, and the next registration must name it. So the
        // agent adopts that incarnation, and then latches and ends it as usual. The members use the boot id to decide
        // whether it ran here.
        self.write(Record::Adopted { incarnation: current, boot: self.config.boot });
        let scope = if self.changes_generation() { EndScope::Everything } else { EndScope::StopContainers };
        let in_guard = if current == Incarnation(0) { None } else { Some(current) };
        self.begin_ending(scope, in_guard);
    }
}
