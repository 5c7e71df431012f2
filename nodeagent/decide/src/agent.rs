//! The agent's entry point: takes one input, updates all parts, and returns the effects to carry out in order. Each other file
//! covers one part: the incarnation, lease terms, heartbeats, reconciliation, handovers, health, messages to the leader.
//! Every turn works from the current state, never from a single event. So a lost message delays a step and cannot prevent it.

use std::sync::Arc;

use cluster::agent::{MembershipIdentity, ToAgent};
use cluster::{Generation, Incarnation, Moment, Span};
use planted::planted;

use crate::actual::{Actual, Key};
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

/// Minimum time to the next tick. Anything that is due sooner is done in the current turn.
const TURN: Span = Span::millis(1);

pub struct Agent {
    pub(crate) config: Config,
    pub(crate) journal: Journal,
    /// The sequence number of the last journal record that was ordered.
    pub(crate) written: u64,
    /// The sequence number of the last journal record that is known to be on disk.
    pub(crate) durable: u64,
    /// The newest content of the guard's slot. `None` until the driver has read it.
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
    /// The newest membership that came with a voter's acknowledgement.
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
    /// The number of the last `Effect::ListWorkloads` that was ordered.
    pub(crate) listings_ordered: u64,
    /// The number of the last `Effect::ListWorkloads` that was answered.
    pub(crate) listings_answered: u64,
    /// Something has changed that reconciliation depends on.
    pub(crate) needs_reconcile: bool,
    /// The effects of the current turn, in order.
    pub(crate) out: Vec<Effect>,
}

impl Agent {
    /// Creates an agent that knows only its journal. Send it `Input::Tick`, and it orders what it needs. It sends no messages
    /// before the guard has answered and it has seen what runs.
    pub fn new(config: Config, mut journal: Journal) -> Agent {
        if planted!("epoch-memory-lost") {
            journal.closed.clear();
        }
        let terms = journal.terms;
        let departures = Departures::after(&journal);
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
            listings_ordered: 0,
            listings_answered: 0,
            needs_reconcile: false,
            out: Vec::new(),
        }
    }

    /// Takes one input and returns the effects to carry out in order. `now` must never go back during the life of an agent. A
    /// lease that ended while the agent slept is over, whatever the input says *(a2)*.
    pub fn handle(&mut self, now: Moment, input: Input) -> Vec<Effect> {
        self.take_input(now, input);

        // The lease is checked first, so that no later step starts a container or sends a heartbeat after its end.
        self.end_if_expired_or_latched(now);
        self.finish_closings(now);
        self.advance_phase(now);
        self.advance_terms(now);

        // These steps act on containers.
        self.reconcile(now);
        self.tend_disks(now);
        self.give_up_hung_departures(now);
        self.abandon_hung_stops(now);
        self.probe(now);
        self.balance(now);

        // Messages go last, so that they tell the result of this turn.
        self.send_heartbeats(now);
        self.send_to_leader(now);
        self.order_next_tick(now);
        std::mem::take(&mut self.out)
    }

    /// Passes the input to the part of the agent that it concerns.
    fn take_input(&mut self, now: Moment, input: Input) {
        // Reconciliation is costly, because it visits every container. So frequent inputs do not trigger it.
        let is_routine = matches!(
            input,
            Input::Tick
                | Input::Reply(_)
                | Input::Finds(_)
                | Input::Probed { .. }
                | Input::StillBooting { .. }
                | Input::Balanced { .. }
        );
        if !is_routine {
            self.needs_reconcile = true;
        }

        match input {
            Input::Tick => {}
            Input::Reply(reply) => self.take_heartbeat_reply(now, *reply),
            Input::LeaderConnected { member } => self.open_session(now, member),
            Input::LeaderLost => self.close_session(now),
            Input::FromLeader(message) => self.take_leader_message(now, message),
            Input::JournalDurable { sequence } => {
                // A record that was not ordered yet must not count as on disk.
                let confirmed = sequence.min(self.written);
                self.durable = self.durable.max(confirmed);
            }
            Input::Guard(report) => self.take_guard_report(now, report),
            Input::Found { ask, workloads } => self.take_listing(now, ask, &workloads),
            Input::Happened { container, epoch, what } => self.take_event(now, (container, epoch), what),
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
                self.findings.mirrors = findings;
                self.outages.frozen = frozen;
                self.outages.hung = hung;
            }
            Input::Lun(report) => drop(self.findings.luns.insert(report.storage.clone(), report)),
            Input::Leave => self.ask_to_leave(now),
        }
    }

    fn take_leader_message(&mut self, now: Moment, message: ToAgent) {
        match message {
            ToAgent::Registered { generation, incarnation, revision, terms } => {
                self.take_registration(now, generation, incarnation, revision, terms)
            }
            ToAgent::NotRegistered { current, reason } => self.take_registration_refusal(now, current, &reason),
            ToAgent::Desired(set) => self.take_desired_set(&set),
            ToAgent::Void { incarnation } => self.take_void(incarnation),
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

    pub(crate) fn is_serving(&self) -> bool {
        matches!(self.phase, AgentPhase::Serving { .. })
    }

    /// Whether the machine has not rebooted since the incarnation in the journal was registered.
    pub fn is_same_boot(&self) -> bool {
        self.journal.boot == self.config.boot
    }

    /// Whether the journal is from an earlier generation of the cluster. In that case all containers, even those of
    /// policy `keep`, must end before the node registers again: the new members may have assigned them elsewhere *(8)*.
    pub(crate) fn changes_generation(&self) -> bool {
        let served = self.journal.generation;
        let has_served_any = served != Generation::default();
        has_served_any && served != self.config.generation
    }

    /// Orders a journal record and applies it at once. Returns its sequence number, for steps that must wait until it is on
    /// disk.
    pub(crate) fn write(&mut self, record: Record) -> u64 {
        self.journal.apply(&record);
        self.written += 1;
        self.out.push(Effect::Journal { sequence: self.written, record });
        self.written
    }

    /// Writes a line to the agent's log.
    pub(crate) fn say(&mut self, line: String) {
        self.out.push(Effect::Say(line));
    }

    /// Writes a line about an epoch to the agent's log.
    pub(crate) fn say_about(&mut self, (container, epoch): Key, text: String) {
        self.out.push(Effect::SayAbout { container, epoch, text });
    }

    /// Whether the incarnation may send heartbeats, and so earn a lease.
    pub(crate) fn may_send_heartbeats(&self) -> bool {
        let registered = match self.phase {
            AgentPhase::Serving { registered } => registered,
            AgentPhase::Ending(_) if planted!("latched-goes-on-beating") => return true,
            _ => return false,
        };
        // The registration must be on disk, or a restarted agent would not know the incarnation that holds the lease.
        if self.durable < registered || self.journal.life != Life::Current {
            return false;
        }
        // The members count on the guard to kill the containers when the lease ends, within the announced kill time.
        let Some(guard) = &self.guard else { return false };
        let watches_incarnation = guard.alive && guard.incarnation == self.journal.incarnation && !guard.latched;
        watches_incarnation && self.terms.are_enforced_by(guard)
    }

    /// Whether a container may start: the lease holds now, and the incarnation is not about to end.
    pub(crate) fn may_start(&self, now: Moment) -> bool {
        if !self.may_send_heartbeats() || self.leaving {
            return false;
        }
        self.lease.is_held(now) || planted!("start-without-a-lease")
    }

    /// Orders the next tick for the earliest time at which something is due.
    fn order_next_tick(&mut self, now: Moment) {
        let stop_retry = self.actual.iter().filter_map(|(_, work)| work.next_stop_retry()).min();
        let lease_end = if self.is_serving() { self.lease.end() } else { None };
        let due_times = [
            stop_retry,
            self.next_muting(now),
            self.next_release_deadline(now),
            self.outages.next_abandon(),
            self.next_leaving_deadline(now),
            lease_end,
            self.next_probe(),
            self.next_heartbeat(),
            self.next_leader_message(),
        ];
        if let Some(earliest) = due_times.into_iter().flatten().min() {
            self.out.push(Effect::Wake { at: earliest.max(now + TURN) });
        }
    }
}
