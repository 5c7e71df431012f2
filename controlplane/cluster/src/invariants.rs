//! Checks what must always be true, of one state and of a step from one state to the next. Returns the violations, one
//! line of text each. Runs after every step of every test.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::model::container::{
    AfterStop, Assignment, Container, ContainerSpec, Desired, Observed, OnQuorumLoss, Order, Placement, Unplaced,
};
use crate::model::decision::{Decision, Trigger};
use crate::model::digest::{StateHash, Table};
use crate::model::fence::ReceiptScope;
use crate::model::ids::{Epoch, Incarnation, Revision};
use crate::model::job::SNAPSHOTS_MAX;
use crate::model::node::{Health, Node};
use crate::model::planned_work::REPORT_AWAITED;
use crate::state::sessions::{SESSIONS, WINDOW};
use crate::state::{DECISIONS, Derived, State};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// Name of the invariant, as in docs/reference/guarantees.md where it is named there.
    pub invariant: &'static str,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

/// Returns everything that is wrong with `state`. Looks at every object.
pub fn check(state: &State) -> Vec<Violation> {
    Checker::default().check(state)
}

/// For repeated checks of one cluster: remembers the hash of the decisions, which are by far the most objects and never
/// change.
#[derive(Default)]
pub struct Checker {
    decisions: OrdMap<Revision, Arc<Decision>>,
    hash: StateHash,
}

impl Checker {
    /// As [`check`], but looks only at new decisions. The hash is compared with the objects themselves, so it does not
    /// depend on how they were written.
    pub fn check(&mut self, state: &State) -> Vec<Violation> {
        for difference in self.decisions.diff(&state.persistent().decisions) {
            match difference {
                DiffItem::Add(at, decision) => self.hash.add(Table::Decision, at, decision),
                DiffItem::Remove(at, decision) => self.hash.remove(Table::Decision, at, decision),
                DiffItem::Update { old: (at, old), new: (_, new) } => self.hash.replace(Table::Decision, at, old, new),
            }
        }
        self.decisions = state.persistent().decisions.clone();
        check_all(state, self.hash)
    }
}

/// `decisions` is the hash of the decisions.
fn check_all(state: &State, decisions: StateHash) -> Vec<Violation> {
    let mut found = Found::default();
    indexes(state, decisions, &mut found);
    ids(state, &mut found);
    state.nodes().for_each(|node| sound_node(state, node, &mut found));
    state.containers().for_each(|container| sound_container(state, container, &mut found));
    ports(state, &mut found);
    state.disks().for_each(|disk| sound_disk(state, disk, &mut found));
    state.luns().for_each(|lun| sound_lun(lun, &mut found));
    bounds(state, &mut found);
    found.0
}

/// Returns everything that is wrong with the step from `before` to `after`, which may span several entries, and with
/// every object that it changed.
pub fn check_step(before: &State, after: &State) -> Vec<Violation> {
    let mut found = Found::default();
    forward(before, after, &mut found);
    for old in before.containers() {
        match after.container(old.id) {
            Some(new) if Arc::ptr_eq(old, new) => {}
            Some(new) => sound_change(before, after, old, new, &mut found),
            None => found.unless(may_be_released(before, after, old), "EpochOwner", || {
                format!("{} is gone though its epoch was neither closed nor covered by a receipt", old.id)
            }),
        }
    }
    let mut changed = BTreeSet::new();
    for new in after.nodes().filter(|new| !before.node(new.id).is_some_and(|old| Arc::ptr_eq(old, new))) {
        let is_known = before.node(new.id).is_some() || new.id.0 >= before.persistent().next_node;
        found.unless(is_known, "IdsAreNew", || format!("{} is used again", new.id));
        sound_node(after, new, &mut found);
        changed.insert(new.id);
    }
    for new in after.containers() {
        let old = before.container(new.id);
        // An undeleted container goes on from its last epoch.
        let is_back = || {
            before
                .deleted()
                .get(&new.id)
                .is_some_and(|it| it.container.created == new.created && it.container.epoch <= new.epoch)
        };
        let is_known = old.is_some() || is_back() || new.id.0 >= before.persistent().next_container;
        found.unless(is_known, "IdsAreNew", || format!("{} is used again", new.id));
        // Whether it is sound depends on its node and on that node's last report.
        let as_before = old.is_some_and(|old| Arc::ptr_eq(old, new))
            && new.assignment().is_none_or(|assignment| !changed.contains(&assignment.node))
            && before.status(new.id).map(Arc::as_ptr) == after.status(new.id).map(Arc::as_ptr);
        if !as_before {
            sound_container(after, new, &mut found);
        }
    }
    for new in after.members().filter(|new| before.member(new.id).is_none()) {
        found.unless(new.id.0 >= before.persistent().next_member, "IdsAreNew", || format!("{} is used again", new.id));
    }
    room(before, after, &mut found);
    after.disks().for_each(|disk| sound_disk(after, disk, &mut found));
    found.0
}

#[derive(Default)]
struct Found(Vec<Violation>);

impl Found {
    fn unless(&mut self, holds: bool, invariant: &'static str, what: impl FnOnce() -> String) {
        if !holds {
            self.0.push(Violation { invariant, what: what() });
        }
    }
}

fn indexes(state: &State, decisions: StateHash, found: &mut Found) {
    let mut fresh = Derived::beside_decisions(state.persistent());
    fresh.hash.join(decisions);
    let kept = &state.derived;
    found.unless(kept.hash == fresh.hash, "ReplicaEqual", || {
        format!("the state hash is {} and should be {}", kept.hash, fresh.hash)
    });
    let same = [
        ("container names", kept.container_names == fresh.container_names),
        ("node names", kept.node_names == fresh.node_names),
        ("claims", kept.by_node == fresh.by_node),
        ("used", kept.used == fresh.used),
        ("unplaced", kept.unplaced == fresh.unplaced),
        ("handovers", kept.handovers == fresh.handovers),
        ("fencing", kept.fencing == fresh.fencing),
        ("template uses", kept.template_uses == fresh.template_uses),
        ("copies", kept.copies == fresh.copies),
        ("storage uses", kept.storage_uses == fresh.storage_uses),
        ("network uses", kept.network_uses == fresh.network_uses),
        ("addresses", kept.addresses == fresh.addresses),
        ("service members", kept.service_members == fresh.service_members),
        ("disk members", kept.disk_members == fresh.disk_members),
        ("copies", kept.copied == fresh.copied),
        ("time limits", kept.timed == fresh.timed),
        ("groups", (&kept.group_members, &kept.failing_back) == (&fresh.group_members, &fresh.failing_back)),
    ];
    for (index, same) in same {
        found
            .unless(same, "IndexesFollow", || format!("the index of {index} differs from what follows from the state"));
    }
    found.unless(fresh.container_names.len() == state.container_count(), "NamesAreUnique", || {
        "two containers share a name".into()
    });
    let addresses: usize =
        state.containers().map(|it| it.addresses_taken().collect::<std::collections::BTreeSet<_>>().len()).sum();
    found.unless(fresh.addresses.len() == addresses, "AddressesAreUnique", || {
        "two containers have the same address".into()
    });
    let shared = state.services().flat_map(|it| &it.addresses).find(|it| fresh.addresses.contains_key(&it.address));
    found.unless(shared.is_none(), "AddressesAreUnique", || "a container has the address of a service".into());
    found.unless(fresh.node_names.len() == state.node_count(), "NamesAreUnique", || "two nodes share a name".into());
    let members: BTreeSet<_> = state.members().map(|member| &member.name).collect();
    found.unless(members.len() == state.members().count(), "NamesAreUnique", || "two members share a name".into());
}

/// No extent belongs to two volumes, no node has two keys in use, and a volume is held only by a key that is not gone.
fn sound_lun(lun: &crate::Lun, found: &mut Found) {
    let (name, mut taken) = (&lun.storage, BTreeSet::new());
    for volume in &lun.volumes {
        let is_own = volume.extents.iter().all(|extent| taken.insert(*extent));
        found.unless(is_own, "OneVolumePerExtent", || format!("{} shares an extent on {name}", volume.volume));
        let is_writable = |key| lun.key(key).is_some_and(|it| it.stage != crate::KeyStage::Gone);
        let is_held_well = volume.hold.is_none_or(|hold| is_writable(hold.key));
        found.unless(is_held_well, "HeldByAKey", || format!("the key of {} on {name} is gone", volume.volume));
    }
    for key in lun.keys.iter().filter(|key| matches!(key.stage, crate::KeyStage::Issued | crate::KeyStage::Live)) {
        let is_only = key.node.and_then(|node| lun.key_of(node)) == Some(key);
        found.unless(is_only, "OneKeyPerNode", || format!("{:?} has two keys for {name}", key.node));
    }
}

/// A disk has at most one writer, and all that it knows of a member belongs to that member's current epoch.
fn sound_disk(state: &State, disk: &crate::Disk, found: &mut Found) {
    let is_alone = disk.reservations.len() <= 1 || disk.spec.mode == crate::DiskMode::Readers;
    found.unless(is_alone, "DiskOnce", || format!("disk {} has several writers", disk.name));
    let holders = disk.reservations.iter().map(|(id, held)| (*id, held.epoch));
    let member_states = disk.member_states.iter().map(|(id, member_state)| (*id, member_state.epoch));
    for (id, epoch) in holders.chain(member_states).chain(disk.job.iter().map(|job| (job.container, job.epoch))) {
        let current = state.container(id).and_then(|member| member.assignment()).map(|held| held.epoch);
        found.unless(current == Some(epoch), "DiskOnce", || format!("disk {} still knows {id} {epoch}", disk.name));
    }
}

fn ids(state: &State, found: &mut Found) {
    let persistent = state.persistent();
    let below = [
        ("container", persistent.containers.get_max().is_none_or(|(id, _)| id.0 < persistent.next_container)),
        ("node", persistent.nodes.get_max().is_none_or(|(id, _)| id.0 < persistent.next_node)),
        ("member", persistent.members.get_max().is_none_or(|(id, _)| id.0 < persistent.next_member)),
    ];
    for (kind, below) in below {
        found.unless(below, "IdsAreNew", || format!("a {kind} has an id that is not yet given out"));
    }
}

fn sound_node(state: &State, node: &Node, found: &mut Found) {
    let id = node.id;
    let incarnation = node.health.incarnation();
    found.unless(incarnation.0 <= state.revision().0, "IncarnationIsAnEntry", || {
        format!("{id} {incarnation} lies above {}", state.revision())
    });
    // A node that never registered can still be fenced, by a recovery that does not know this.
    found.unless((incarnation == Incarnation(0)) == node.facts.is_none(), "FactsWithRegistration", || {
        format!("{id} is {} and its facts say otherwise", node.health)
    });
    if let Health::Fenced { receipt } = &node.health {
        found.unless(receipt.node == id, "ReceiptIsItsOwn", || format!("{id} holds the receipt of {}", receipt.node));
    }
}

/// Checks that a port of a node leads to one container only.
fn ports(state: &State, found: &mut Found) {
    for node in state.nodes() {
        let mut taken = BTreeSet::new();
        for (container, claim) in state.claims(node.id) {
            for forward in container.published(claim.spec(container)) {
                found.unless(taken.insert(forward.from), "PortsAreUnique", || {
                    format!("port {} of {} leads to two containers, {} among them", forward.from, node.id, container.id)
                });
            }
        }
    }
}

fn sound_container(state: &State, container: &Container, found: &mut Found) {
    let id = container.id;
    let begun_as = container.begun_as.as_deref();
    found.unless(
        begun_as.is_none_or(|begun| container.assignment().is_some() && !begun.runs_like(&container.spec)),
        "SpecOfTheEpoch",
        || format!("{id} keeps a spec of an earlier time without need"),
    );
    for template in begun_as.into_iter().chain([&*container.spec]).flat_map(|spec| spec.templates()) {
        found.unless(state.template(template).is_some(), "NothingUsedIsGone", || {
            format!("{id} uses template {template}, which is gone")
        });
    }
    found.unless(state.storage(&container.spec.storage).is_some(), "NothingUsedIsGone", || {
        format!("{id} uses storage {}, which is gone", container.spec.storage)
    });
    if let Some(status) = state.status(id) {
        found.unless(status.epoch <= container.epoch, "EpochOwner", || {
            format!("{id} has a status of {}, above {}", status.epoch, container.epoch)
        });
    }
    sound_job(state, container, found);
    sound_plans(state, container, found);
    match &container.placement {
        Placement::Assigned(assignment) => sound_assignment(state, container, assignment, found),
        Placement::Unplaced { reason, .. } => {
            found
                .unless(container.desired != Desired::Deleted, "DeletedIsGone", || format!("{id} is deleted and free"));
            let stopped = *reason == Unplaced::Stopped;
            found.unless(stopped == (container.desired == Desired::Stopped), "DesiredIsDone", || {
                format!("{id} is wanted {} and is {reason}", container.desired)
            });
        }
    }
}

/// Checks that no two nodes run members of one group, and that no container waits for a reboot that was given up.
fn sound_plans(state: &State, container: &Container, found: &mut Found) {
    let id = container.id;
    if let Some((node, until)) = container.awaited_node() {
        let limit = state.node(node).and_then(|node| node.work.reboot_until);
        found.unless(until <= limit.unwrap_or(state.clock().after(REPORT_AWAITED)), "RebootEnds", || {
            format!("{id} waits for {node} beyond the time limit")
        });
    }
    let Some(member) = &container.spec.group else { return };
    found.unless(state.group(&member.group).is_some(), "NothingUsedIsGone", || format!("the group of {id} is gone"));
    // An order to stop may also be that of a cancelled job, which any node may have had.
    let was_no_job =
        |it: &Container| it.decision.and_then(|at| state.decision(at)).is_some_and(|it| it.trigger != Trigger::Job);
    let runs = |it: &Container| {
        it.assignment().filter(|held| held.order == Order::Run || was_no_job(it)).map(|held| held.node)
    };
    let elsewhere =
        |other: &&Arc<Container>| runs(container).zip(runs(other)).is_some_and(|(own, theirs)| own != theirs);
    let split = state.group_members(&member.group).find(elsewhere);
    found.unless(split.is_none(), "GroupTogether", || format!("group {} runs on two nodes", member.group));
}

/// Checks that a container does not run while its area is worked on or read.
fn sound_job(state: &State, container: &Container, found: &mut Found) {
    let id = container.id;
    let snapshots = &container.snapshots;
    let names: BTreeSet<_> = snapshots.iter().map(|snapshot| &snapshot.name).collect();
    let sound = names.len() == snapshots.len() && snapshots.len() <= 2 * SNAPSHOTS_MAX;
    found.unless(sound, "Bounded", || format!("{id} has {} snapshots of {} names", snapshots.len(), names.len()));
    let works = container.assignment().is_some_and(|assignment| assignment.order == Order::Job);
    let free = container.assignment().is_none();
    let stopped = container.desired == Desired::Stopped;
    let alone = if container.job.is_some() { stopped && (works || free) } else { !works };
    found.unless(alone, "JobRunsAlone", || {
        format!("{id} has job {:?}, is wanted {} and is {:?}", container.job, container.desired, container.placement)
    });
    let Some((source, snapshot)) = container.copies() else { return };
    let readable = state.container(source).is_some_and(|source| match snapshot {
        None => source.rests(),
        Some(epoch) => source.snapshots.iter().any(|snapshot| snapshot.epoch == epoch),
    });
    found.unless(readable, "JobRunsAlone", || format!("{id} copies {source}, which does not rest"));
}

fn sound_assignment(state: &State, container: &Container, assignment: &Assignment, found: &mut Found) {
    let id = container.id;
    found.unless(assignment.epoch == container.epoch, "EpochOwner", || {
        format!("{id} runs under {} and its highest epoch is {}", assignment.epoch, container.epoch)
    });
    found.unless(assignment.epoch > Epoch(0), "EpochOwner", || format!("{id} is assigned under epoch 0"));
    let Some(node) = state.node(assignment.node) else {
        found.unless(false, "EpochOwner", || format!("{id} is assigned to {}, which is gone", assignment.node));
        return;
    };
    let current = matches!(node.health, Health::Up { .. } | Health::Fencing { .. })
        && node.health.incarnation() == assignment.incarnation;
    let awaits = matches!(assignment.order, Order::AwaitingReceipt { .. });
    found.unless(current != awaits, "EpochOwner", || {
        format!("{id} is {:?} on {} {}, which is {:?}", assignment.order, node.id, assignment.incarnation, node.health)
    });
    let closed = state
        .status(id)
        .is_some_and(|status| status.epoch == assignment.epoch && matches!(status.observed, Observed::Closed { .. }));
    found.unless(!closed, "EpochOwner", || format!("{id} is assigned under {}, which is closed", assignment.epoch));
    match assignment.order {
        // A member of a group runs on until those that need it have stopped.
        Order::Run if container.spec.group.is_some() => {}
        Order::Run | Order::Prepare { .. } | Order::Stop { then: AfterStop::Restart } => {
            found.unless(container.desired == Desired::Running, "DesiredIsDone", || {
                format!("{id} is told {:?} and wanted {}", assignment.order, container.desired)
            });
        }
        Order::Stop { then: AfterStop::Rest } => {
            found.unless(container.desired != Desired::Running, "DesiredIsDone", || {
                format!("{id} is told to rest and wanted running")
            });
        }
        Order::Handoff { .. } | Order::Blocked { .. } | Order::AwaitingReceipt { .. } => {}
        Order::Job => found.unless(assignment.on_quorum_loss == OnQuorumLoss::Stop, "JobRunsAlone", || {
            format!("the job of {id} outlives its lease")
        }),
    }
    found.unless(assignment.stage_fits(), "StageFitsOrder", || format!("{id} moves live under another order"));
    if let Some(target) = assignment.target() {
        found.unless(target != assignment.node && state.node(target).is_some(), "HandoverHasATarget", || {
            format!("{id} is handed over to {target}")
        });
    }
}

fn bounds(state: &State, found: &mut Found) {
    let persistent = state.persistent();
    let stray = persistent.node_reports.keys().find(|id| state.node(**id).is_none());
    found.unless(stray.is_none(), "NothingUsedIsGone", || format!("a report of {stray:?}, which is gone"));
    found.unless(persistent.decisions.len() <= DECISIONS, "Bounded", || {
        format!("{} decisions", persistent.decisions.len())
    });
    found.unless(persistent.sessions.iter().count() <= SESSIONS, "Bounded", || "too many sessions".into());
    let full = persistent.sessions.iter().find(|(_, session)| session.results.len() > WINDOW);
    found.unless(full.is_none(), "Bounded", || "a session remembers too many results".into());
}

fn forward(before: &State, after: &State, found: &mut Found) {
    let ordered = [
        ("revision", before.revision() <= after.revision()),
        ("clock", before.clock() <= after.clock()),
        ("generation", before.generation() <= after.generation()),
        ("next container", before.persistent().next_container <= after.persistent().next_container),
        ("next node", before.persistent().next_node <= after.persistent().next_node),
        ("next member", before.persistent().next_member <= after.persistent().next_member),
    ];
    for (what, ordered) in ordered {
        found.unless(ordered, "OnlyForward", || format!("the {what} went back"));
    }
    for old in before.nodes() {
        let Some(new) = after.node(old.id) else { continue };
        let (was, is) = (old.health.incarnation(), new.health.incarnation());
        found.unless(was <= is, "IncarnationMonotone", || format!("{} went from {was} back to {is}", old.id));
        let ended = matches!(new.health, Health::Fenced { .. } | Health::Joined) || was != is;
        let reopened = was == is && matches!(old.health, Health::Fenced { .. }) && !ended;
        found.unless(!reopened, "FencedIsFinal", || format!("{} {was} was fenced and is {} again", old.id, new.health));
    }
}

fn sound_change(before: &State, after: &State, old: &Container, new: &Container, found: &mut Found) {
    let id = old.id;
    found.unless(old.epoch <= new.epoch, "EpochMonotone", || format!("{id} went from {} to {}", old.epoch, new.epoch));
    found.unless(old.created == new.created, "IdsAreNew", || format!("{id} is another container now"));
    let Some(was) = old.assignment() else {
        let frozen = old.node_history().frozen.as_ref().map(|it| (it.assignment.node, it.assignment.epoch));
        let anew = new.assignment().is_none_or(|is| is.epoch > old.epoch || frozen == Some((is.node, is.epoch)));
        found.unless(anew, "EpochMonotone", || {
            format!("{id} was free at {} and is given out under it again", old.epoch)
        });
        return;
    };
    match new.assignment() {
        Some(is) if is.epoch == was.epoch => {
            // The order in between (`AwaitingReceipt`) may lie within the step.
            let adopted = is.on_quorum_loss != OnQuorumLoss::Stop && is.incarnation > was.incarnation;
            found.unless(is.node == was.node && (is.incarnation == was.incarnation || adopted), "EpochOwner", || {
                format!("{id} {} changed hands from {} to {}", was.epoch, was.node, is.node)
            });
            found.unless(is.on_quorum_loss == was.on_quorum_loss, "PolicyOfTheEpoch", || {
                format!("{id} {} changed its policy", was.epoch)
            });
            // Its resources may change while it runs.
            let resources = old.spec_in_force().resources;
            // A change of its networks writes the addresses in use into the spec of the epoch, so those are compared.
            let links = |it: &Container| it.links(after.cluster(), it.spec_in_force());
            let networks = Arc::clone(&if links(old) == links(new) { old } else { new }.spec_in_force().networks);
            // A forced stop takes its grace away.
            let stop_grace = if new.desired == Desired::Running { new } else { old }.spec_in_force().stop_grace;
            let as_before = ContainerSpec { resources, networks, stop_grace, ..(**new.spec_in_force()).clone() };
            found.unless(as_before.runs_like(old.spec_in_force()), "SpecOfTheEpoch", || {
                format!("{id} {} runs as something else than it was begun as", was.epoch)
            });
            let thawed = matches!(was.order, Order::Handoff { .. } | Order::Blocked { .. })
                && matches!(is.order, Order::Run | Order::Prepare { .. })
                && is.incarnation == was.incarnation
                && was.leaving().is_none();
            let runs_after_all = was.order == Order::Job && !matches!(is.order, Order::Job | Order::Stop { .. });
            found.unless(!runs_after_all, "JobRunsAlone", || format!("{id} {} runs, and had a job", was.epoch));
            found.unless(!thawed, "HandoffGoesForward", || format!("{id} {} runs again after its handoff", was.epoch));
        }
        _ => found.unless(may_be_released(before, after, old), "EpochOwner", || {
            format!("{id} {} left {} without a closed epoch and without a receipt", was.epoch, was.node)
        }),
    }
}

/// Whether something proves that the assignment of `old` is over: its node closed the epoch, or a receipt covers it.
/// Deleted containers leave no status; for them the request to delete must be there.
fn may_be_released(before: &State, after: &State, old: &Container) -> bool {
    let Some(was) = old.assignment() else { return true };
    let closed = match after.status(old.id) {
        Some(status) if status.epoch > was.epoch => true,
        Some(status) => {
            status.epoch == was.epoch && status.node == was.node && matches!(status.observed, Observed::Closed { .. })
        }
        None => after.container(old.id).is_none() && before.revision() < after.revision(),
    };
    closed || is_covered(before, after, was)
}

fn is_covered(before: &State, after: &State, was: &Assignment) -> bool {
    let (Some(earlier), Some(node)) = (before.node(was.node), after.node(was.node)) else { return true };
    if node.health.incarnation() > was.incarnation {
        // A new incarnation exists only after a receipt for the old one, or an operator's confirmation came later.
        return earlier.health.incarnation() != node.health.incarnation()
            || matches!(was.order, Order::AwaitingReceipt { .. });
    }
    match &node.health {
        Health::Fenced { receipt } => {
            let whole = receipt.proof.scope() == ReceiptScope::Node;
            whole || was.on_quorum_loss != OnQuorumLoss::Keep
        }
        _ => false,
    }
}

/// Checks that no node is given more than it has. A node that comes back smaller may be over its limit with what it
/// kept.
fn room(before: &State, after: &State, found: &mut Found) {
    for node in after.nodes() {
        let (capacity, used, earlier) = (node.capacity(), after.used(node.id), before.used(node.id));
        let memory = used.memory_bytes <= capacity.memory_bytes || used.memory_bytes <= earlier.memory_bytes;
        found.unless(memory, "RoomForAll", || format!("{} promises {used} of {capacity}", node.id));
        let shares = after.settings().cpu_promised(capacity.cpu_millis);
        let cpu = used.cpu_millis <= shares || used.cpu_millis <= earlier.cpu_millis;
        found.unless(cpu, "RoomForAll", || format!("{} promises {used} of {capacity}", node.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::{ContainerId, NodeId};
    use crate::test_cluster::{TestCluster, spec};

    const WEB: ContainerId = ContainerId(1);

    fn running() -> TestCluster {
        let mut story = TestCluster::with_nodes(2);
        assert_eq!(story.run(spec("web")), WEB);
        story
    }

    /// Writes directly to the state, past all rules.
    fn tampered(state: &State, change: impl FnOnce(&mut Container)) -> State {
        let mut state = state.clone();
        let mut container = Container::clone(state.container(WEB).expect("it was created"));
        change(&mut container);
        state.put_container(container);
        state
    }

    fn assignment(container: &mut Container) -> &mut Assignment {
        match &mut container.placement {
            Placement::Assigned(assignment) => assignment,
            Placement::Unplaced { .. } => panic!("it is assigned"),
        }
    }

    fn names(violations: Vec<Violation>) -> BTreeSet<&'static str> {
        violations.into_iter().map(|violation| violation.invariant).collect()
    }

    #[test]
    fn sound_state_has_no_violation() {
        let story = running();
        assert_eq!(check(&story.state), []);
        assert_eq!(check_step(&story.state, &story.state), []);
    }

    #[test]
    fn owner_that_changes_without_a_closed_epoch_is_seen() {
        let before = running().state;
        let stolen = tampered(&before, |container| {
            assignment(container).node = NodeId(2);
            assignment(container).incarnation = before.node(NodeId(2)).expect("n2").health.incarnation();
        });
        assert_eq!(check(&stolen), [], "alone it looks fine");
        assert_eq!(names(check_step(&before, &stolen)), ["EpochOwner"].into());
        let freed = tampered(&before, |container| {
            let since = before.revision();
            container.placement = Placement::Unplaced { since, reason: Unplaced::Moving { from: NodeId(1) } };
        });
        assert_eq!(names(check_step(&before, &freed)), ["EpochOwner"].into());
    }

    #[test]
    fn epoch_that_goes_back_or_is_given_out_twice_is_seen() {
        let before = running().state;
        let back = tampered(&before, |container| container.epoch = Epoch(0));
        assert!(names(check(&back)).contains("EpochOwner"));
        assert!(names(check_step(&before, &back)).contains("EpochMonotone"));
    }

    #[test]
    fn assignment_to_an_incarnation_that_is_over_is_seen() {
        let before = running().state;
        let old = tampered(&before, |container| assignment(container).incarnation = Incarnation(1));
        assert_eq!(names(check(&old)), ["EpochOwner"].into());
        let mut gone = before.clone();
        gone.drop_node(NodeId(1));
        assert!(names(check(&gone)).contains("EpochOwner"));
    }

    #[test]
    fn thaw_after_handoff_is_seen() {
        let story = running();
        let (target, target_incarnation) = (NodeId(2), story.incarnation(NodeId(2)));
        let since = story.state.revision();
        let handoff = Order::Handoff { target, target_incarnation, since };
        let before = tampered(&story.state, |container| assignment(container).order = handoff);
        let after = tampered(&before, |container| assignment(container).order = Order::Run);
        assert_eq!(names(check_step(&before, &after)), ["HandoffGoesForward"].into());
    }

    #[test]
    fn index_or_hash_that_was_forgotten_is_seen() {
        let mut state = running().state;
        state.derived.used.insert(NodeId(2), crate::model::resources::Resources::LIMIT);
        assert_eq!(names(check(&state)), ["IndexesFollow"].into());
        let mut state = running().state;
        state.persistent.next_container += 1;
        assert_eq!(names(check(&state)), ["ReplicaEqual"].into());
    }

    #[test]
    fn more_than_a_node_has_is_seen() {
        let before = running().state;
        let after = tampered(&before, |container| {
            let mut spec = container.spec.as_ref().clone();
            (spec.resources.memory_bytes, spec.pids_max) = (1 << 40, 100);
            container.spec = spec.into();
        });
        assert_eq!(names(check_step(&before, &after)), ["RoomForAll", "SpecOfTheEpoch"].into());
    }
}
