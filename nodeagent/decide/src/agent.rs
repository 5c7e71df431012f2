//! The agent's entry point: takes one input, updates all parts, and returns the effects to carry out in order. Each other file
//! covers one part: the incarnation, lease terms, heartbeats, reconciliation, handovers, health, messages to the leader.
//! Every turn works from the current state, never from a single event. So a lost message delays a step and cannot prevent it.

use std::sync::Arc;

use cluster::agent::{MembershipIdentity, ToAgent};
use cluster::{Generation, Incarnation, Moment, Span};
use planted::planted;

use crate::actual::{Actual, Key, Phase};
use crate::departure::Departures;
use crate::desired::Desired;
use crate::fencing_class::ClassMessage;
use crate::findings::Findings;
use crate::handover::Preparations;
use crate::health::HealthProbes;
use crate::heartbeats::Heartbeats;
use crate::incarnation::AgentPhase;
use crate::interface::{Config, Effect, GuardReport, Input};
use crate::journal::{Journal, Life, Record};
use crate::leader_messages::Session;
use crate::lease::Lease;
use crate::limits::Given;
use crate::reports::Reports;
use crate::terms::Terms;

pub struct Agent {
    pub(crate) config: Config,
    pub(crate) journal: Journal,
    /// The last journal record that was ordered, and the last one that is known to be on disk.
    pub(crate) written: u64,
    pub(crate) durable: u64,
    pub(crate) guard: Option<GuardReport>,
    pub(crate) phase: AgentPhase,
    /// The node has begun to leave. There is no way back.
    pub(crate) leaving: bool,
    pub(crate) leave: crate::leaving::Leave,
    pub(crate) lease: Lease,
    pub(crate) terms: Terms,
    pub(crate) class: ClassMessage,
    pub(crate) findings: Findings,
    pub(crate) heartbeats: Heartbeats,
    /// The newest membership that it has heard of.
    pub(crate) membership: Option<Arc<MembershipIdentity>>,
    pub(crate) session: Session,
    pub(crate) desired: Desired,
    pub(crate) actual: Actual,
    /// Epochs whose start the last agent did not finish. They wait for the desired set, which decides how they are closed.
    pub(crate) interrupted: Vec<Key>,
    pub(crate) preparations: Preparations,
    pub(crate) departures: Departures,
    pub(crate) reports: Reports,
    pub(crate) health: HealthProbes,
    pub(crate) given: Given,
    pub(crate) services: crate::services::Services,
    pub(crate) disks: crate::disks::Disks,
    pub(crate) outages: crate::outages::Outages,
    pub(crate) pauses: crate::pauses::Pauses,
    /// The last look at the node that was ordered, and the last one that was answered.
    pub(crate) asked: u64,
    pub(crate) seen: u64,
    /// Something has changed that reconciliation depends on.
    pub(crate) stirred: bool,
    pub(crate) out: Vec<Effect>,
}

impl Agent {
    /// Creates an agent that knows only its journal. Send it `Input::Tick`, and it orders what it needs. It sends no messages
    /// before the guard has answered and it has seen what runs.
    pub fn new(config: Config, mut journal: Journal) -> Agent {
        if planted!("epoch-memory-lost") {
            journal.closed.clear();
        }
        let (terms, departures) = (journal.terms, Departures::after(&journal));
        Agent {
            config,
            journal,
            written: 0,
            durable: 0,
            guard: None,
            phase: AgentPhase::Waking,
            leaving: false,
            leave: Default::default(),
            lease: Lease::none(terms.lease),
            terms: Terms::new(terms),
            class: ClassMessage::default(),
            findings: Findings::default(),
            heartbeats: Heartbeats::default(),
            membership: None,
            session: Session::default(),
            desired: Desired::default(),
            actual: Actual::default(),
            interrupted: Vec::new(),
            preparations: Preparations::default(),
            departures,
            reports: Reports::default(),
            health: HealthProbes::default(),
            given: Given::default(),
            services: Default::default(),
            disks: Default::default(),
            outages: Default::default(),
            pauses: Default::default(),
            asked: 0,
            seen: 0,
            stirred: false,
            out: Vec::new(),
        }
    }

    /// Takes one input and returns the effects to carry out in order. `now` must never go back during the life of an agent. A
    /// lease that ended while the agent slept is over, whatever the input says *(a2)*.
    pub fn handle(&mut self, now: Moment, input: Input) -> Vec<Effect> {
        self.absorb(now, input);
        self.watch(now);
        self.finish_closings(now);
        self.advance_phase(now);
        self.advance_terms(now);
        self.reconcile(now);
        self.tend_disks(now);
        self.give_up_hung_departures(now);
        self.abandon(now);
        self.probe(now);
        self.balance(now);
        self.beat(now);
        self.speak(now);
        self.order_wake(now);
        std::mem::take(&mut self.out)
    }

    fn absorb(&mut self, now: Moment, input: Input) {
        self.stirred |= !matches!(
            input,
            Input::Tick
                | Input::Reply(_)
                | Input::Finds(_)
                | Input::Probed { .. }
                | Input::StillBooting { .. }
                | Input::Balanced { .. }
        );
        match input {
            Input::Tick => {}
            Input::Reply(reply) => self.hear(now, *reply),
            Input::LeaderConnected { member } => self.open_session(now, member),
            Input::LeaderLost => self.close_session(now),
            Input::FromLeader(ToAgent::Registered { generation, incarnation, revision, terms }) => {
                self.registered(now, generation, incarnation, revision, terms)
            }
            Input::FromLeader(ToAgent::NotRegistered { current, reason }) => self.not_registered(now, current, &reason),
            Input::FromLeader(ToAgent::Desired(set)) => self.accept(&set),
            Input::FromLeader(ToAgent::Void { incarnation }) => self.void(incarnation),
            Input::JournalDurable { sequence } => self.durable = self.durable.max(sequence.min(self.written)),
            Input::Guard(says) => self.hear_guard(now, says),
            Input::Found { ask, workloads } => self.found(now, ask, &workloads),
            Input::Happened { container, epoch, what } => self.happened(now, (container, epoch), what),
            Input::StillBooting { container, epoch, ask } => self.still_booting(now, (container, epoch), ask),
            Input::Probed { container, epoch, ask, fault } => {
                self.probed(now, (container, epoch), ask, fault.as_deref())
            }
            Input::Facts(facts) => self.take_facts(now, *facts),
            Input::Finds(report) => self.take_report(now, report),
            Input::Stalled(storages) => self.outages.stalled = storages,
            Input::Balanced { service, what } => self.services.found(service, what),
            Input::Disk { container, epoch, disk, what } => self.disk_happened(now, ((container, epoch), disk), what),
            Input::Mirrors { findings, frozen, hung } => {
                (self.findings.mirrors, self.outages.frozen, self.outages.hung) = (findings, frozen, hung);
            }
            Input::Leave => self.ask_to_leave(now),
        }
    }

    /// Returns the current or last incarnation, or 0 before the first registration.
    pub fn incarnation(&self) -> Incarnation {
        self.journal.incarnation
    }

    /// Returns what must outlive this agent, as if all records ordered so far were on disk.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Returns the end of the current or last lease.
    pub fn lease_end(&self) -> Option<Moment> {
        self.lease.end()
    }

    /// Describes the state of the node in one word, for people.
    pub fn phase(&self) -> &'static str {
        match self.phase {
            AgentPhase::Waking => "waking",
            AgentPhase::Serving { .. } if self.leaving => "leaving",
            AgentPhase::Serving { .. } => "serving",
            AgentPhase::Ending(_) => "ending",
            AgentPhase::Registering { .. } => "registering",
            AgentPhase::Left { .. } => "left",
        }
    }

    /// Whether the journal is of an earlier generation. Then everything that runs, `keep` or not, ends before the node enters
    /// the new one, whose members may have assigned the containers elsewhere *(8)*.
    pub(crate) fn is_crossing(&self) -> bool {
        let of = self.journal.generation;
        of != Generation::default() && of != self.config.generation
    }

    /// Orders a journal record and applies it at once. Returns its sequence number, for steps that must wait until it is on
    /// disk.
    pub(crate) fn write(&mut self, record: Record) -> u64 {
        self.journal.apply(&record);
        self.written += 1;
        self.out.push(Effect::Journal { sequence: self.written, record });
        self.written
    }

    pub(crate) fn say(&mut self, line: String) {
        self.out.push(Effect::Say(line));
    }

    /// Whether heartbeats may name the incarnation: its registration is on disk, and the guard watches it.
    pub(crate) fn is_armed(&self) -> bool {
        let registered = match self.phase {
            AgentPhase::Serving { registered } => registered,
            AgentPhase::Ending(_) if planted!("latched-goes-on-beating") => return true,
            _ => return false,
        };
        let ready = |guard: &GuardReport| {
            guard.incarnation == self.journal.incarnation
                && guard.alive
                && !guard.latched
                && self.terms.is_kept_by(guard)
        };
        self.durable >= registered && self.journal.life == Life::Current && self.guard.as_ref().is_some_and(ready)
    }

    /// Whether a container may start: the lease holds now, and the incarnation is not about to end.
    pub(crate) fn may_start(&self, now: Moment) -> bool {
        self.is_armed() && !self.leaving && (self.lease.is_held(now) || planted!("start-without-a-lease"))
    }

    /// Orders the next tick for the earliest time at which something is due.
    fn order_wake(&mut self, now: Moment) {
        let stops = self.actual.iter().filter_map(|(_, work)| match work.phase {
            Phase::Stopping { again, .. } => again,
            _ => None,
        });
        let lease = self.lease.end().filter(|_| matches!(self.phase, AgentPhase::Serving { .. }));
        let stops = stops.chain(self.next_muting(now)).chain(self.next_release(now)).chain(self.outages.next());
        let stops = stops.chain(self.next_leaving(now));
        let due = stops.chain(lease).chain(self.next_probe()).chain(self.next_beat()).chain(self.next_words()).min();
        if let Some(due) = due {
            self.out.push(Effect::Wake { at: due.max(now + Agent::TURN) });
        }
    }

    /// Minimum time to the next tick. What is due sooner is done in this turn.
    const TURN: Span = Span::millis(1);
}
