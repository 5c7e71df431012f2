//! Planned work on a node: a drain with its options, and a reboot that keeps the places of its containers.

use serde::{Deserialize, Serialize};

use super::node::{Intent, Node};
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

/// Longest deadline of a drain, and longest time that containers wait for a reboot. Longer work is maintenance.
pub const WORK_MAX: Span = Span::seconds(7 * 24 * 60 * 60);
/// Time that containers still wait for their node after it has registered again. Its first report comes within that.
pub const REPORT_AWAITED: Span = Span::seconds(15);
/// Time that containers wait for a node that is about to register: its agent has spoken, or all nodes were away and the
/// first is back.
pub const RETURN_AWAITED: Span = Span::seconds(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct PlannedWork {
    /// Kept while the node is draining, and while it is cordoned afterwards, which pauses the drain.
    #[added(150)]
    pub drain: Option<Drain>,
    /// The node takes nothing new, and containers that stop there wait for it until this time. Ends when it registers.
    #[added(151)]
    pub reboot_until: Option<WallTime>,
}

/// A drain has no list of items: what is left are the claims on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Drain {
    pub options: DrainOptions,
    pub begun: WallTime,
    /// Number of containers on the node at that time.
    pub containers: u32,
    /// Its deadline has passed.
    pub overdue: bool,
    /// For the drain of a shutdown: the intent that the node gets back when it registers again.
    pub afterwards: Option<Intent>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct DrainOptions {
    /// Containers that would have to be restarted stay.
    pub live_only: bool,
    /// Time until the deadline; `None` for no deadline.
    pub within: Option<Span>,
    pub at_deadline: AtDeadline,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum AtDeadline {
    /// The node is cordoned and keeps what is left.
    #[default]
    Pause,
    /// Containers that may only move live are moved by restart.
    Restart,
    /// The remaining containers are stopped, and start again as soon as another node can take them.
    Stop,
}

impl Drain {
    pub fn deadline(&self) -> Option<WallTime> {
        self.options.within.map(|within| self.begun.after(within))
    }

    /// Whether the deadline has passed with this consequence.
    pub fn has_come_to(&self, consequence: AtDeadline) -> bool {
        self.overdue && self.options.at_deadline == consequence
    }
}

impl Node {
    /// Whether containers may return to it, now or once the drain of its shutdown has ended.
    pub fn keeps_containers(&self) -> bool {
        let intent = self.work.drain.and_then(|drain| drain.afterwards).unwrap_or(self.intent);
        matches!(intent, Intent::Schedulable | Intent::Cordoned)
    }

    /// Returns the deadline of its drain while that is still to be acted on.
    pub fn drain_deadline(&self) -> Option<WallTime> {
        let drain = self.work.drain.filter(|drain| !drain.overdue && matches!(self.intent, Intent::Draining { .. }));
        drain?.deadline()
    }
}
