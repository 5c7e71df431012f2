//! The waits of a node that leaves: for live migrations under way, for its containers, for the log to release its mirrors,
//! and for the leader to learn of its end. A node without a majority waits for nobody. See docs/internals/design/shutdown.md.

use cluster::{End, Moment, OnQuorumLoss, Span};

use crate::actual::Phase;
use crate::agent::Agent;
use crate::incarnation::AgentPhase;
use crate::interface::Effect;
use crate::journal::Record;
use crate::mirror::{self, Stage};

/// Longest wait of a restarted agent for its first orders, which name its migrations and mirrors.
const ORDERED_WITHIN: Span = Span::seconds(4);
/// Longest wait for live migrations. A container whose memory is under way would crash if either node left.
const MIGRATED_WITHIN: Span = Span::seconds(30);
/// Longest wait for the log to release the mirrors.
const RELEASED_WITHIN: Span = Span::seconds(8);
/// Longest wait for the journal to take the end. Its disk may be full.
const RECORDED_WITHIN: Span = Span::seconds(10);
/// Longest wait for the leader after the end. An election takes less. The next agent reports the end again.
const KNOWN_WITHIN: Span = Span::seconds(4);
/// Time that leaving takes at most beside the waits and the graces, unless something hangs.
const SPARE: Span = Span::seconds(30);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leave {
    /// The wait that is under way, and its deadline.
    wait: Option<(Wait, Moment)>,
    /// The deadline of the wait for the journal, which runs beside the others.
    recorded_by: Option<Moment>,
    mirrors: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Orders,
    Migrations,
    Mirrors,
    Leader,
}

impl Agent {
    /// Whether a majority has renewed the lease lately.
    pub fn has_majority(&self, now: Moment) -> bool {
        let half = Span(self.terms.named.lease.0 / 2);
        matches!(self.phase, AgentPhase::Serving { .. }) && self.lease.end().is_some_and(|end| now + half < end)
    }

    /// Returns the time after which a node that begins to leave now has left, unless something hangs.
    pub fn leaves_within(&self) -> Span {
        let grace = self.actual.iter().map(|(_, work)| work.stop_grace).max().unwrap_or_default();
        let migrations = if self.migrates() || self.awaits_orders() { MIGRATED_WITHIN } else { Span::ZERO };
        migrations + grace + RELEASED_WITHIN + KNOWN_WITHIN + SPARE
    }

    pub(crate) fn ask_to_leave(&mut self, now: Moment) {
        if !self.leaving && self.leave.wait.is_none() {
            self.waits(now, Wait::Orders, ORDERED_WITHIN);
        }
    }

    /// Takes the steps up to the end of the incarnation.
    pub(crate) fn advance_leaving(&mut self, now: Moment) {
        if let Some((Wait::Orders, until)) = self.leave.wait
            && !(now < until && self.awaits_orders())
        {
            self.waits(now, Wait::Migrations, MIGRATED_WITHIN);
        }
        if let Some((Wait::Migrations, until)) = self.leave.wait
            && !(now < until && self.migrates() && self.has_majority(now))
        {
            (self.leave.wait, self.stirred) = (None, true);
            self.shut_down_kept(now);
            self.begin_leaving();
        }
        if self.leaving && matches!(self.phase, AgentPhase::Serving { .. }) && self.actual.is_empty() {
            let is_released = self.findings.mirror_orders().all(mirror::is_released);
            if is_released || !self.has_majority(now) || !self.waits(now, Wait::Mirrors, RELEASED_WITHIN) {
                self.end("everything is stopped", true);
            } else {
                self.order_mirrors(Stage::Leaving);
            }
        }
        // Without a lease nothing thaws frozen writes, and their containers could never end.
        if self.leaving && !matches!(self.phase, AgentPhase::Serving { .. } | AgentPhase::Waking) {
            self.order_mirrors(Stage::TakingDown);
        }
    }

    /// Ends the agent if nothing runs here, and no leader has answered in time.
    pub(crate) fn leave_unheard(&mut self, now: Moment) {
        let is_over = matches!(self.phase, AgentPhase::Registering { .. } | AgentPhase::Left { again: Some(_) });
        if self.leaving && is_over && self.actual.is_empty() && !self.waits(now, Wait::Leader, KNOWN_WITHIN) {
            self.say("left: no leader has confirmed it".to_owned());
            self.say_farewell();
        }
    }

    /// Ends the agent if nothing runs here, and the journal does not take that in time. The node is then fenced as a silent one.
    pub(crate) fn leave_unrecorded(&mut self, now: Moment) {
        let waits = self.leaving
            && self.durable < self.written
            && matches!(self.phase, AgentPhase::Serving { .. } | AgentPhase::Ending(_))
            && self.actual.iter().all(|(_, work)| matches!(work.phase, Phase::Closing { .. }));
        self.leave.recorded_by = waits.then(|| self.leave.recorded_by.unwrap_or(now + RECORDED_WITHIN));
        if self.leave.recorded_by.is_some_and(|until| until <= now) {
            if matches!(self.phase, AgentPhase::Serving { .. }) {
                self.end("everything is stopped", true);
            }
            self.order_mirrors(Stage::TakingDown);
            self.say("left: the journal cannot be written, so the leader is not told".to_owned());
            self.say_farewell();
        }
    }

    pub(crate) fn say_farewell(&mut self) {
        self.phase = AgentPhase::Left { again: None };
        self.out.push(Effect::Farewell);
    }

    pub(crate) fn next_leaving(&self, now: Moment) -> Option<Moment> {
        self.leave
            .wait
            .map(|(_, until)| until)
            .into_iter()
            .chain(self.leave.recorded_by)
            .filter(|until| now < *until)
            .min()
    }

    /// Whether this agent has just taken over from another, and has yet to learn what the node does.
    fn awaits_orders(&self) -> bool {
        match self.phase {
            AgentPhase::Waking => true,
            AgentPhase::Serving { registered: 0 } => !self.desired.is_known(),
            _ => false,
        }
    }

    /// Whether the leader still has this node as the source or the target of a live migration.
    fn migrates(&self) -> bool {
        self.desired.items().any(|item| self.desired.spec(item.spec).is_some_and(|spec| spec.live.is_some()))
    }

    /// Gives their grace to the `keep` containers of a node without a lease, which the end of the incarnation would kill.
    fn shut_down_kept(&mut self, now: Moment) {
        let may_run_on = match &self.phase {
            AgentPhase::Ending(ending) => !ending.everything,
            phase => matches!(phase, AgentPhase::Registering { .. }),
        };
        let kept =
            self.actual.keys_where(|_, work| may_run_on && work.policy == OnQuorumLoss::Keep && work.is_living());
        for key @ (container, epoch) in kept {
            let grace = self.actual.get(key).map_or(Span::ZERO, |work| work.stop_grace);
            self.write(Record::Stopping { container, epoch });
            self.stop(now, key, End::Stopped, grace);
        }
    }

    /// Begins the wait unless it is under way. Returns whether it has time left.
    fn waits(&mut self, now: Moment, wait: Wait, limit: Span) -> bool {
        let until = self.leave.wait.filter(|(it, _)| *it == wait).map_or(now + limit, |(_, until)| until);
        self.leave.wait = Some((wait, until));
        now < until
    }

    fn order_mirrors(&mut self, stage: Stage) {
        if std::mem::replace(&mut self.leave.mirrors, stage) != stage {
            self.out.push(Effect::Mirrors(stage));
        }
    }
}
