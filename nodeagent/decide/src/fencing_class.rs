//! Tells the leader when the fencing class of this node changes after its registration. Repeats the message until it is
//! superseded, because any message may be lost. The guard determines the class.

use cluster::agent::ToLeader;
use cluster::{Moment, NodeFacts};

use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::Effect;
use crate::reports::Repeat;

/// The message that tells the leader the node's fencing class.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClassMessage {
    /// When to send it next. `None` while the registration already names the right class.
    schedule: Option<Repeat>,
}

impl ClassMessage {
    /// Makes the message due now.
    pub fn send_soon(&mut self, now: Moment) {
        self.schedule = Some(Repeat::at_once(now));
    }

    /// Makes the message due now if it is needed at all, because the leader has changed.
    pub fn repeat(&mut self, now: Moment) {
        if self.schedule.is_some() {
            self.send_soon(now);
        }
    }
}

impl Agent {
    pub(crate) fn take_facts(&mut self, now: Moment, facts: NodeFacts) {
        // The cluster ignores the facts in a repeated registration, so a changed class needs a message of its own.
        if facts.class != self.config.facts.class {
            self.class.send_soon(now);
        }
        self.config.facts = facts;
    }

    /// Sends the fencing class if the message is due. An ending incarnation sends it too, because the node's class
    /// drops when its containers take too long to die.
    pub(crate) fn tell_class(&mut self, now: Moment) {
        let Some(schedule) = &mut self.class.schedule else { return };
        if now < schedule.due {
            return;
        }
        schedule.mark_sent(now);
        self.out.push(Effect::ToLeader(ToLeader::ClassChanged {
            incarnation: self.journal.incarnation,
            class: self.config.facts.class,
            reason: self.config.facts.class_reason.clone(),
        }));
    }

    /// Returns when `tell_class` has to run next.
    pub(crate) fn next_class_message(&self) -> Option<Moment> {
        let may_send = match self.phase {
            AgentPhase::Serving { registered } => registered <= self.durable,
            AgentPhase::Ending(_) => true,
            AgentPhase::Waking | AgentPhase::Registering { .. } | AgentPhase::Left { .. } => false,
        };
        if !may_send {
            return None;
        }
        self.class.schedule.map(|schedule| schedule.due)
    }
}
