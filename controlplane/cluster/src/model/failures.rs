//! Budgets for restarts and failovers, what failures have cost of them, and holds by operators. `apply/failures.rs`
//! spends the budgets.
//! Times are those of the state's clock, which never goes back and never stands still, so every delay ends. See
//! docs/guides/health-checks.md.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::{Class, Container, ContainerSpec, Observed, Placement, StartFailure, Status, Unplaced};
use super::ids::NodeId;
use super::time::{Span, WallTime};
use crate::level::Level;
use crate::model::digest::{StableHash, Stream, added};

/// Delay before the first restart after a failure. Each further one is twice as long, up to [`BACKOFF_MAX`].
pub const BACKOFF: Span = Span::seconds(5);
pub const BACKOFF_MAX: Span = Span::seconds(5 * 60);
/// A container that ran this long without a failure has all its budgets again.
pub const FORGIVEN_AFTER: Span = Span::seconds(10 * 60);
/// A system that reboots this soon after its start would do so again and again, so that counts as a failure.
pub const REBOOT_FAILS_WITHIN: Span = Span::seconds(10);
/// How often a held container is tried again, unless its priority is 0 or an operator holds it.
pub const HELD_RETRY: Span = Span::seconds(60 * 60);
/// If a node is lost this soon after a container was started there, the container may be the cause.
pub const CARRIER_WITHIN: Span = Span::seconds(10 * 60);
/// After this many such nodes the container counts as the cause.
pub const CARRIER_NODES: usize = 2;
/// Maximum number of failovers where no budget is set, however many nodes there are. Further moves would only spread
/// the problem.
pub const FAILOVERS_USUAL: u32 = 3;

/// A node may report the loss of a storage or network this much later. Failures within this time are put down to the
/// loss.
pub const LOST_UNNOTICED: Span = Span::seconds(60);

/// How often something may happen in a period. Whatever a container leaves out comes from its class, then from the
/// cluster, then from [`Limit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Budget {
    pub max: Option<u32>,
    pub period: Option<Span>,
}

/// A complete budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct Limit {
    /// `None` only for failovers: as many as there are other nodes that could take it, at least 1 and at most
    /// [`FAILOVERS_USUAL`].
    pub max: Option<u32>,
    pub period: Span,
}

impl Limit {
    pub const RESTARTS: Limit = Limit { max: Some(3), period: Span::seconds(15 * 60) };
    pub const FAILOVERS: Limit = Limit { max: None, period: Span::seconds(6 * 60 * 60) };
}

impl Budget {
    /// Returns this budget, completed by `other`.
    fn or(self, other: Budget) -> Budget {
        Budget { max: self.max.or(other.max), period: self.period.or(other.period) }
    }

    pub fn or_usual(self, usual: Limit) -> Limit {
        Limit { max: self.max.or(usual.max), period: self.period.unwrap_or(usual.period) }
    }

    /// Returns the budget without the parts that equal `usual`.
    pub fn unless_usual(self, usual: Limit) -> Budget {
        let (max, period) = self.insists_on(usual);
        Budget { max: self.max.filter(|_| !max), period: self.period.filter(|_| !period) }
    }

    /// Whether `max` and `period` are set to the usual value on purpose, so that they hold whatever the class or the
    /// cluster has.
    pub fn insists_on(self, usual: Limit) -> (bool, bool) {
        (self.max.is_some() && self.max == usual.max, self.period == Some(usual.period))
    }
}

/// Budgets of containers that do not set their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Budgets {
    pub restarts: Budget,
    pub failovers: Budget,
}

/// Budgets of the cluster, and of each class, which go first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct BudgetSettings {
    pub all: Budgets,
    pub guaranteed: Budgets,
    pub best_effort: Budgets,
    pub none: Budgets,
}

impl BudgetSettings {
    /// `None` for those of the cluster.
    pub fn of(&self, class: Option<Class>) -> &Budgets {
        match class {
            None => &self.all,
            Some(Class::Guaranteed) => &self.guaranteed,
            Some(Class::BestEffort) => &self.best_effort,
            Some(Class::None) => &self.none,
        }
    }

    pub fn of_mut(&mut self, class: Option<Class>) -> &mut Budgets {
        match class {
            None => &mut self.all,
            Some(Class::Guaranteed) => &mut self.guaranteed,
            Some(Class::BestEffort) => &mut self.best_effort,
            Some(Class::None) => &mut self.none,
        }
    }

    pub fn restarts(&self, spec: &ContainerSpec) -> Limit {
        let class = self.of(Some(spec.class)).restarts;
        spec.restart.budget.or(class).or(self.all.restarts).or_usual(Limit::RESTARTS)
    }

    pub fn failovers(&self, spec: &ContainerSpec) -> Limit {
        let class = self.of(Some(spec.class)).failovers;
        spec.failover.or(class).or(self.all.failovers).or_usual(Limit::FAILOVERS)
    }
}

/// Failures and holds, beside the times of restarts. Empty for a container that never failed and is not held.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
pub struct FailureHistory {
    /// Moves after a node could not keep it running, newest last.
    #[level(SYSTEM)]
    pub failovers: Vec<Failover>,
    /// Number of failures without [`FORGIVEN_AFTER`] between two. The delay grows with it.
    #[level(SYSTEM)]
    pub failures: u32,
    /// It is not placed before this time. 0 means at once, or, for a held container, never by itself.
    #[level(SYSTEM)]
    pub not_before: WallTime,
    /// It was held and is being tried once. The next failure holds it again.
    #[level(SYSTEM)]
    pub on_trial: bool,
    /// Nodes that were lost soon after it was started there, while nothing else had been started there lately.
    #[level(SYSTEM)]
    pub lost_nodes: Vec<NodeId>,
    /// An operator's reason to hold it: it keeps running, and is not started again by itself.
    #[level(SYSTEM)]
    pub hold: Option<Arc<str>>,
    /// Number of retries after no node could start it, without running since. The wait before the next retry doubles
    /// with each.
    #[added(7)]
    #[level(DEFAULTS)]
    pub start_retries: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Failover {
    pub from: NodeId,
    pub at: WallTime,
}

/// How much of its budgets a container has used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spent {
    pub restarts: u32,
    pub failovers: u32,
}

impl FailureHistory {
    /// Returns the time from the last failed start until nodes that failed may be tried again, where no other node is
    /// left.
    pub fn start_backoff(&self) -> Span {
        (StartFailure::ALONE_FOR * (1 << self.start_retries.min(16))).min(BACKOFF_MAX)
    }

    /// Returns the delay before the next restart.
    pub fn backoff(&self) -> Span {
        let doublings = self.failures.saturating_sub(1).min(16);
        (BACKOFF * (1 << doublings)).min(BACKOFF_MAX)
    }
}

impl WallTime {
    /// Whether less than `span` has passed since.
    pub fn is_within(self, span: Span, now: WallTime) -> bool {
        now.0 < self.0.saturating_add(span.as_millis())
    }

    pub fn after(self, span: Span) -> WallTime {
        WallTime(self.0.saturating_add(span.as_millis()))
    }

    /// Returns the time until then; zero if it is past.
    pub fn still(self, now: WallTime) -> Span {
        Span::millis(self.0.saturating_sub(now.0))
    }
}

impl Container {
    pub fn failure_history(&self) -> &FailureHistory {
        static NONE: FailureHistory = FailureHistory {
            failovers: Vec::new(),
            failures: 0,
            not_before: WallTime(0),
            on_trial: false,
            lost_nodes: Vec::new(),
            hold: None,
            start_retries: 0,
        };
        self.failure_history.as_deref().unwrap_or(&NONE)
    }

    /// Returns the container with a change to its failures and holds.
    pub fn with_failure_history(mut self, change: impl FnOnce(&mut FailureHistory)) -> Container {
        let mut failure_history = self.failure_history().clone();
        change(&mut failure_history);
        self.failure_history = (failure_history != FailureHistory::default()).then(|| Arc::new(failure_history));
        self
    }

    /// Returns the container with new budgets. Holds by operators stay.
    pub fn forgiven(self) -> Container {
        let container =
            self.with_node_history(|history| history.planned = None).with_failure_history(|failure_history| {
                *failure_history = FailureHistory { hold: failure_history.hold.take(), ..FailureHistory::default() }
            });
        Container { restarts: Arc::default(), start_failures: Arc::default(), ..container }
    }

    /// Whether there are failures to forgive.
    pub fn has_failed(&self) -> bool {
        let FailureHistory { hold: _, failovers, failures, not_before, on_trial, lost_nodes, start_retries } =
            self.failure_history();
        let waits = *start_retries > 0 || *failures > 0 || *not_before != WallTime(0) || *on_trial;
        let moved = !failovers.is_empty() || !lost_nodes.is_empty();
        waits || moved || !self.restarts.is_empty() || !self.start_failures.is_empty()
    }

    /// Whether it may be placed now, because no delay is running. A job waits for none.
    pub fn is_due(&self, now: WallTime) -> bool {
        let awaits_node = self.awaited_node().is_some_and(|(_, until)| now < until);
        self.job.is_some() || self.failure_history().not_before <= now && !awaits_node && self.awaits_lease().is_none()
    }

    /// Whether no failover may start it on another node.
    pub fn stays_with_its_node(&self) -> bool {
        !self.fails_over() || self.failure_history().hold.is_some()
    }

    /// Returns the rebooting node that it waits for, and until when.
    pub fn awaited_node(&self) -> Option<(NodeId, WallTime)> {
        match self.placement {
            Placement::Unplaced { reason: Unplaced::AwaitsNode { node, until }, .. } => Some((node, until)),
            _ => None,
        }
    }

    /// Returns the node whose loss has left it without a place.
    pub fn displaced_from(&self) -> Option<NodeId> {
        match self.placement {
            Placement::Unplaced { reason: Unplaced::Displaced { from }, .. } => Some(from),
            _ => None,
        }
    }

    /// Whether `node` was given up lately because it could not keep this running. Only while the container looks for
    /// another node for that reason; otherwise a node that may fail again is better than none.
    pub fn gave_up(&self, node: NodeId, now: WallTime) -> bool {
        let Placement::Unplaced { reason: Unplaced::GivenUp { on, .. }, .. } = self.placement else { return false };
        let lately = |from: NodeId, at: WallTime| from == node && at.is_within(StartFailure::COUNTS_FOR, now);
        // The return from a planned move is not among the failovers.
        self.failure_history().failovers.iter().any(|failover| lately(failover.from, failover.at))
            || on == node && self.node_history().failures.iter().any(|failure| lately(failure.node, failure.at))
    }

    /// Returns what counts against its budgets now: nothing if it has run well since.
    pub fn spent(&self, status: Option<&Status>, budgets: &BudgetSettings, now: WallTime) -> Spent {
        if status.is_some_and(|status| status.epoch == self.epoch && status.ran_well(now)) {
            return Spent { restarts: 0, failovers: 0 };
        }
        let restarts = self.restarts.iter().filter(|at| at.is_within(budgets.restarts(&self.spec).period, now)).count();
        let recent = |failover: &&Failover| failover.at.is_within(budgets.failovers(&self.spec).period, now);
        let failovers = self.failure_history().failovers.iter().filter(recent).count();
        Spent { restarts: restarts as u32, failovers: failovers as u32 }
    }
}

impl Status {
    /// Whether it has been healthy for long enough in this run to forgive earlier failures.
    pub fn ran_well(&self, now: WallTime) -> bool {
        let is_well = self.observed <= Observed::Running && self.unready.is_none();
        is_well && self.started != WallTime(0) && !self.started.max(self.ready_since).is_within(FORGIVEN_AFTER, now)
    }
}

/// Fields that came later are hashed only if they are set, so older state hashes stay valid.
impl StableHash for Status {
    fn feed(&self, stream: &mut Stream) {
        let Status { node, epoch, observed, since, started, unready, ready_since } = self;
        (node, epoch, observed, since).feed(stream);
        if *started != WallTime(0) {
            started.feed(stream);
        }
        added(31, unready, stream);
        added(32, ready_since, stream);
    }
}

impl Limit {
    /// Returns the text of a limit of failovers.
    pub fn of_failovers(&self) -> String {
        match self.max {
            Some(max) => format!("{max} failovers in {}", self.period),
            None => {
                format!("as many failovers as there are other nodes, at most {FAILOVERS_USUAL}, in {}", self.period)
            }
        }
    }
}
