//! Takes a node through the steps of leaving. The node waits for live migrations under way, for its containers to stop,
//! for the log to release its mirrors, and for the leader to learn of its end. A node that reaches no majority does not
//! wait for migrations or mirrors. See docs/internals/design/shutdown.md.

use cluster::{End, Moment, OnQuorumLoss, Span};

use crate::actual::Phase;
use crate::agent::Agent;
use crate::incarnation::{AgentPhase, EndScope};
use crate::interface::Effect;
use crate::mirror::{self, Stage};
use crate::registration::REPEAT_UNANSWERED_AFTER;

/// Longest wait of a restarted agent for its first orders, which name its migrations and mirrors.
const ORDERED_WITHIN: Span = Span::seconds(4);
/// Longest wait for live migrations. A container whose memory is under way would crash if either node left.
const MIGRATED_WITHIN: Span = Span::seconds(30);
/// Longest wait for the log to release the mirrors.
const RELEASED_WITHIN: Span = Span::seconds(8);
/// Longest wait for the journal to store the incarnation's end. The journal's disk may be full.
const RECORDED_WITHIN: Span = Span::seconds(10);
/// Longest wait for the leader to confirm the incarnation's end, which is longer than an election. If the wait fails,
/// the next agent reports the end again.
const KNOWN_WITHIN: Span = Span::seconds(4);
/// Time that leaving may take in addition to the waits and the stop graces, unless something hangs.
const SPARE: Span = Span::seconds(30);

/// The progress of a node that leaves.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leave {
    /// The wait that is under way, and its deadline.
    wait: Option<(Wait, Moment)>,
    /// The deadline of the wait for the journal, which runs beside the others.
    journal_deadline: Option<Moment>,
    /// The stage that was last ordered for the node's copies of mirrors.
    mirrors: Stage,
}

/// The things that a leaving node waits for, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// The first desired set of a restarted agent.
    Orders,
    /// The end of live migrations from or to this node.
    Migrations,
    /// The release of this node's copies of mirrors.
    Mirrors,
    /// The leader's confirmation of the incarnation's end.
    Leader,
}

impl Agent {
    /// Whether a majority has renewed the lease lately: more than half of it is left.
    pub fn has_majority(&self, now: Moment) -> bool {
        let half_lease = Span(self.terms.announced.lease.0 / 2);
        self.is_serving() && self.lease.end().is_some_and(|lease_end| now + half_lease < lease_end)
    }

    /// Returns the longest time that the node would need to leave if it began now, unless something hangs.
    pub fn leaves_within(&self) -> Span {
        let longest_grace = self.actual.iter().map(|(_, work)| work.stop_grace).max().unwrap_or_default();
        let may_migrate = self.has_live_migration() || self.awaits_orders();
        let migrations = if may_migrate { MIGRATED_WITHIN } else { Span::ZERO };
        migrations + longest_grace + RELEASED_WITHIN + KNOWN_WITHIN + SPARE
    }

    /// Begins the first wait of leaving. A repeated request changes nothing.
    pub(crate) fn ask_to_leave(&mut self, now: Moment) {
        if !self.leaving && self.leave.wait.is_none() {
            self.begin_wait(now, Wait::Orders, ORDERED_WITHIN);
        }
    }

    /// Takes the steps of leaving up to the end of the incarnation.
    pub(crate) fn advance_leaving(&mut self, now: Moment) {
        if let Some((Wait::Orders, deadline)) = self.leave.wait {
            let keeps_waiting = now < deadline && self.awaits_orders();
            if !keeps_waiting {
                self.begin_wait(now, Wait::Migrations, MIGRATED_WITHIN);
            }
        }
        if let Some((Wait::Migrations, deadline)) = self.leave.wait {
            // Without a majority no migration can finish.
            let keeps_waiting = now < deadline && self.has_live_migration() && self.has_majority(now);
            if !keeps_waiting {
                self.begin_leaving(now);
            }
        }
        if !self.leaving {
            return;
        }

        if self.is_serving() && self.actual.is_empty() {
            self.release_mirrors_then_end(now);
        }
        // Take the mirrors down. Without a lease their frozen writes would never resume, and the containers that wait
        // for those writes could never end.
        let has_incarnation_ended = !matches!(self.phase, AgentPhase::Serving { .. } | AgentPhase::Waking);
        if has_incarnation_ended {
            self.order_mirrors(Stage::TakingDown);
        }
    }

    /// Passes the point of no return: from here on nothing starts, and all containers are stopped.
    fn begin_leaving(&mut self, now: Moment) {
        self.leave.wait = None;
        self.needs_reconcile = true;
        self.stop_kept_containers(now);
        self.leaving = true;
        self.say(format!("leaving: {} stops all its containers", self.journal.incarnation));
        self.widen_ending();
    }

    /// Stops, with their grace, the `keep` containers that run on without a lease. Only a serving node reconciles, so
    /// the end of the incarnation would otherwise kill them.
    fn stop_kept_containers(&mut self, now: Moment) {
        let run_without_lease = match self.phase {
            AgentPhase::Ending(ending) => ending.scope == EndScope::StopContainers,
            AgentPhase::Registering { .. } => true,
            AgentPhase::Waking | AgentPhase::Serving { .. } | AgentPhase::Left { .. } => false,
        };
        if !run_without_lease {
            return;
        }
        for key in self.actual.keys_where(|_, work| work.policy == OnQuorumLoss::Keep && work.is_living()) {
            let grace = self.actual.stop_grace(key);
            self.write_intent_to_stop(key);
            self.stop(now, key, End::Stopped, grace);
        }
    }

    /// Ends the incarnation of a node whose containers have stopped, after waiting for the log to release its mirrors.
    fn release_mirrors_then_end(&mut self, now: Moment) {
        let are_released = self.findings.mirror_orders().all(mirror::is_released);
        // Without a majority the log can release nothing.
        if !are_released && self.has_majority(now) {
            let deadline = self.begin_wait(now, Wait::Mirrors, RELEASED_WITHIN);
            if now < deadline {
                self.order_mirrors(Stage::Leaving);
                return;
            }
        }
        self.end_incarnation("everything is stopped", EndScope::Everything);
    }

    /// Takes the steps of a node that leaves after its last incarnation has ended.
    pub(crate) fn leave_without_incarnation(&mut self, now: Moment) {
        if !self.leaving {
            return;
        }
        let AgentPhase::Registering { awaits_answer, .. } = self.phase else { return };
        self.kill_where(now, |_, _| true);

        // Wait for the answer to the registration. It may have created a new incarnation, which must then leave too.
        if awaits_answer {
            return;
        }
        // The recorded end does not cover `keep` containers. So the incarnation is ended again, this time with all
        // containers.
        if !self.actual.is_empty() || self.can_prove_more_than_guard() {
            self.begin_ending(EndScope::Everything, None);
            self.advance_ending(now);
            return;
        }
        if self.end_report().is_some() {
            self.phase = AgentPhase::Left { repeat_at: Some(now) };
        } else {
            // Without a proof there is nothing to report. The cluster sees a reboot by its boot id.
            self.say_farewell();
        }
    }

    /// Reports the end of the incarnation of a node that has left, and schedules the repetition.
    pub(crate) fn tell_left(&mut self, now: Moment) {
        if let Some(end_report) = self.end_report() {
            self.out.push(Effect::ToLeader(end_report));
        }
        self.phase = AgentPhase::Left { repeat_at: Some(now + REPEAT_UNANSWERED_AFTER) };
    }

    /// Lets the agent exit if nothing runs here, and no leader has answered in time.
    pub(crate) fn give_up_on_leader(&mut self, now: Moment) {
        let needs_leader =
            matches!(self.phase, AgentPhase::Registering { .. } | AgentPhase::Left { repeat_at: Some(_) });
        let waits_only_for_leader = self.leaving && needs_leader && self.actual.is_empty();
        if !waits_only_for_leader {
            return;
        }
        let deadline = self.begin_wait(now, Wait::Leader, KNOWN_WITHIN);
        if now < deadline {
            return;
        }
        self.say("left: no leader has confirmed it".to_owned());
        self.say_farewell();
    }

    /// Lets the agent exit if nothing runs here, and the journal has not recorded that in time.
    pub(crate) fn give_up_on_journal(&mut self, now: Moment) {
        if !self.waits_only_for_journal() {
            self.leave.journal_deadline = None;
            return;
        }
        let deadline = *self.leave.journal_deadline.get_or_insert(now + RECORDED_WITHIN);
        if now < deadline {
            return;
        }
        if self.is_serving() {
            self.end_incarnation("everything is stopped", EndScope::Everything);
        }
        self.order_mirrors(Stage::TakingDown);
        // An end that is not on disk must not be reported *(4)*. The cluster fences the node as a silent one.
        self.say("left: the journal cannot be written, so the leader is not told".to_owned());
        self.say_farewell();
    }

    /// Whether the node leaves, all its containers are gone, and records are still on their way to the disk.
    fn waits_only_for_journal(&self) -> bool {
        let has_unsynced_records = self.durable < self.written;
        let has_incarnation = matches!(self.phase, AgentPhase::Serving { .. } | AgentPhase::Ending(_));
        self.leaving
            && has_unsynced_records
            && has_incarnation
            && self.actual.iter().all(|(_, work)| matches!(work.phase, Phase::Closing { .. }))
    }

    /// Tells the driver that the node has left, and that the agent may exit.
    pub(crate) fn say_farewell(&mut self) {
        self.phase = AgentPhase::Left { repeat_at: None };
        self.out.push(Effect::Farewell);
    }

    /// Returns the earliest deadline of a wait that is still ahead.
    pub(crate) fn next_leaving_deadline(&self, now: Moment) -> Option<Moment> {
        let wait_deadline = self.leave.wait.map(|(_, deadline)| deadline);
        let deadlines = [wait_deadline, self.leave.journal_deadline];
        deadlines.into_iter().flatten().filter(|deadline| now < *deadline).min()
    }

    /// Whether this agent has just started or taken over an incarnation, and still waits for its first desired set.
    fn awaits_orders(&self) -> bool {
        match self.phase {
            AgentPhase::Waking => true,
            // An earlier agent has registered this incarnation.
            AgentPhase::Serving { registered: 0 } => !self.desired.is_known(),
            _ => false,
        }
    }

    /// Whether the leader still has this node as the source or the target of a live migration.
    fn has_live_migration(&self) -> bool {
        let mut specs = self.desired.items().filter_map(|item| self.desired.spec(item.spec));
        specs.any(|spec| spec.live.is_some())
    }

    /// Begins `wait` with the time limit `limit`, unless it is under way. Returns its deadline.
    fn begin_wait(&mut self, now: Moment, wait: Wait, limit: Span) -> Moment {
        if let Some((current, deadline)) = self.leave.wait
            && current == wait
        {
            return deadline;
        }
        let deadline = now + limit;
        self.leave.wait = Some((wait, deadline));
        deadline
    }

    /// Orders `stage` for this node's copies of mirrors, unless it was the last to be ordered.
    fn order_mirrors(&mut self, stage: Stage) {
        if self.leave.mirrors != stage {
            self.leave.mirrors = stage;
            self.out.push(Effect::Mirrors(stage));
        }
    }
}
