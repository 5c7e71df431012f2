//! Counts which transitions of the tables were taken: node, intent, container, handover, membership, lease. It compares
//! the state, and the guard's slot, before and after. `cargo sim` fails a long run that misses a transition of
//! `EXPECTED`, because then the run has become weaker.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{Container, Health, Intent, Membership, Node, Order, Placement, State, Unplaced};
use decide::GuardReport;

/// A table, a state in it, and the next state.
pub type Step = (&'static str, &'static str, &'static str);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<Step, u64>);

impl Coverage {
    fn took(&mut self, table: &'static str, from: &'static str, to: &'static str) {
        if from != to {
            *self.0.entry((table, from, to)).or_default() += 1;
        }
    }

    pub fn states(&mut self, before: &State, after: &State) {
        for node in after.nodes() {
            match before.node(node.id) {
                Some(old) if Arc::ptr_eq(old, node) => {}
                old => self.node(old.map(|old| &**old), node),
            }
        }
        for container in after.containers() {
            match before.container(container.id) {
                Some(old) if Arc::ptr_eq(old, container) => {}
                old => self.container(old.map(|old| &**old), Some(container)),
            }
        }
        for old in before.containers().filter(|old| after.container(old.id).is_none()) {
            self.container(Some(old), None);
        }
        self.took("membership", membership(before.membership()), membership(after.membership()));
    }

    fn node(&mut self, before: Option<&Node>, after: &Node) {
        let was = before.map_or("unknown", |node| health(&node.health));
        let (again, is) = match (before.map(|node| &node.health), &after.health) {
            (Some(Health::Up { incarnation: old, .. }), Health::Up { incarnation: new, .. }) if old != new => {
                (true, "up again")
            }
            (_, health_now) => (false, health(health_now)),
        };
        self.took("node", if again { "up" } else { was }, is);
        self.took("intent", before.map_or("schedulable", |node| intent(&node.intent)), intent(&after.intent));
    }

    fn container(&mut self, before: Option<&Container>, after: Option<&Container>) {
        let place =
            |container: Option<&Container>| container.map_or("none", |container| placement(&container.placement));
        let (from, to) = (place(before), place(after));
        let hands_over = |place| matches!(place, "prepare" | "ready" | "handoff" | "blocked");
        let table = if hands_over(from) || hands_over(to) { "handover" } else { "container" };
        self.took(table, from, to);
    }

    /// Counts transitions of the lease as the guard sees it.
    pub fn slot(&mut self, before: &GuardReport, after: &GuardReport) {
        self.took("lease", lease(before), lease(after));
    }

    pub fn add(&mut self, other: &Coverage) {
        for (step, count) in &other.0 {
            *self.0.entry(*step).or_default() += count;
        }
    }

    /// Returns the transitions that this number of seeds should have taken and did not.
    pub fn missing(&self, seeds: u64) -> Vec<Step> {
        let rarer = if seeds >= MANY { RARER } else { &[] };
        EXPECTED.iter().chain(rarer).filter(|step| !self.0.contains_key(*step)).copied().collect()
    }

    /// Returns the transitions by table and state, with their counts.
    pub fn steps(&self) -> impl Iterator<Item = (&Step, &u64)> {
        self.0.iter()
    }
}

fn health(health: &Health) -> &'static str {
    match health {
        Health::Joined => "joined",
        Health::Up { .. } => "up",
        Health::Fencing { .. } => "fencing",
        Health::Fenced { .. } => "fenced",
    }
}

fn intent(intent: &Intent) -> &'static str {
    match intent {
        Intent::Schedulable => "schedulable",
        Intent::Cordoned => "cordoned",
        Intent::Draining { .. } => "draining",
        Intent::Maintenance { .. } => "maintenance",
    }
}

fn placement(placement: &Placement) -> &'static str {
    match placement {
        Placement::Unplaced { reason, .. } => match reason {
            Unplaced::New => "new",
            Unplaced::Displaced { .. } => "displaced",
            Unplaced::Ended { .. } => "ended",
            Unplaced::StartFailed { .. } => "start failed",
            Unplaced::Stopped => "stopped",
            Unplaced::Moving { .. } => "moving",
            Unplaced::Held { .. } => "held",
            Unplaced::GivenUp { .. } => "given up",
            Unplaced::Unhealthy { .. } => "unhealthy",
            Unplaced::AwaitsNode { .. } => "awaits node",
        },
        Placement::Assigned(assignment) => match &assignment.order {
            Order::Run => "run",
            Order::Stop { .. } => "stop",
            Order::Prepare { ready: false, .. } => "prepare",
            Order::Prepare { ready: true, .. } => "ready",
            Order::Handoff { .. } => "handoff",
            Order::Blocked { .. } => "blocked",
            Order::AwaitingReceipt { .. } => "awaiting receipt",
            Order::Job => "job",
        },
    }
}

fn membership(membership: &Membership) -> &'static str {
    match (membership.is_joint(), membership.learners.is_empty()) {
        (true, _) => "joint",
        (false, true) => "settled",
        (false, false) => "with a learner",
    }
}

fn lease(slot: &GuardReport) -> &'static str {
    match slot {
        GuardReport { alive: false, .. } => "unguarded",
        GuardReport { ended: true, .. } => "ended",
        GuardReport { latched: true, .. } => "latched",
        GuardReport { deadline: Some(_), .. } => "held",
        GuardReport { .. } => "none",
    }
}

/// Number of seeds of two minutes that take the rarer transitions as well.
const MANY: u64 = 3_000;

/// Transitions that every long run takes.
pub const EXPECTED: &[Step] = &[
    ("container", "awaiting receipt", "displaced"),
    ("container", "awaiting receipt", "run"),
    ("container", "displaced", "new"),
    ("container", "displaced", "run"),
    ("container", "ended", "run"),
    ("container", "job", "stop"),
    ("container", "job", "stopped"),
    ("container", "moving", "run"),
    ("container", "new", "run"),
    ("container", "none", "new"),
    ("container", "run", "awaiting receipt"),
    ("container", "run", "displaced"),
    ("container", "run", "ended"),
    ("container", "run", "held"),
    ("container", "run", "start failed"),
    ("container", "run", "stop"),
    ("container", "start failed", "run"),
    ("container", "stop", "awaiting receipt"),
    ("container", "stop", "displaced"),
    ("container", "stop", "moving"),
    ("container", "stop", "none"),
    ("container", "stop", "stopped"),
    ("container", "stopped", "job"),
    ("container", "stopped", "new"),
    ("container", "stopped", "none"),
    ("handover", "handoff", "blocked"),
    ("handover", "handoff", "displaced"),
    ("handover", "handoff", "run"),
    ("handover", "prepare", "ready"),
    ("handover", "prepare", "run"),
    ("handover", "ready", "handoff"),
    ("handover", "run", "prepare"),
    ("intent", "cordoned", "draining"),
    ("intent", "cordoned", "schedulable"),
    ("intent", "draining", "cordoned"),
    ("intent", "draining", "schedulable"),
    ("intent", "maintenance", "schedulable"),
    ("intent", "schedulable", "cordoned"),
    ("intent", "schedulable", "draining"),
    ("intent", "schedulable", "maintenance"),
    ("lease", "ended", "latched"),
    ("lease", "ended", "none"),
    ("lease", "ended", "unguarded"),
    ("lease", "held", "latched"),
    ("lease", "held", "unguarded"),
    ("lease", "latched", "ended"),
    ("lease", "none", "held"),
    ("lease", "none", "latched"),
    ("lease", "none", "unguarded"),
    ("lease", "unguarded", "ended"),
    ("lease", "unguarded", "held"),
    ("lease", "unguarded", "latched"),
    ("lease", "unguarded", "none"),
    ("membership", "joint", "settled"),
    ("membership", "joint", "with a learner"),
    ("membership", "settled", "joint"),
    ("membership", "with a learner", "joint"),
    ("node", "fenced", "up"),
    ("node", "fencing", "fenced"),
    ("node", "fencing", "up"),
    ("node", "joined", "up"),
    ("node", "up", "fenced"),
    ("node", "up", "fencing"),
    ("node", "up", "up again"),
];

/// Transitions that one seed in a hundred takes. 1,000 seeds of two minutes took each of these at least 9 times.
const RARER: &[Step] = &[
    ("container", "awaiting receipt", "held"),
    ("container", "awaiting receipt", "none"),
    ("container", "awaiting receipt", "stop"),
    ("container", "awaiting receipt", "stopped"),
    ("container", "displaced", "none"),
    ("container", "displaced", "stopped"),
    ("container", "ended", "held"),
    ("container", "ended", "new"),
    ("container", "ended", "none"),
    ("container", "ended", "stopped"),
    ("container", "given up", "run"),
    ("container", "held", "new"),
    ("container", "held", "none"),
    ("container", "held", "run"),
    ("container", "held", "stopped"),
    ("container", "job", "none"),
    ("container", "moving", "new"),
    ("container", "new", "held"),
    ("container", "new", "none"),
    ("container", "new", "stopped"),
    ("container", "none", "stopped"),
    ("container", "run", "given up"),
    ("container", "run", "unhealthy"),
    ("container", "start failed", "new"),
    ("container", "stop", "held"),
    ("container", "stop", "run"),
    ("container", "unhealthy", "run"),
    ("handover", "blocked", "displaced"),
    ("handover", "blocked", "moving"),
    ("handover", "blocked", "stopped"),
    ("handover", "handoff", "awaiting receipt"),
    ("handover", "handoff", "held"),
    ("handover", "handoff", "moving"),
    ("handover", "handoff", "none"),
    ("handover", "handoff", "stopped"),
    ("handover", "prepare", "displaced"),
    ("handover", "prepare", "stop"),
    ("handover", "ready", "run"),
    ("intent", "cordoned", "maintenance"),
    ("intent", "draining", "maintenance"),
    ("intent", "maintenance", "draining"),
];
