//! Tells whether a member could have a disk now, and why not. `apply`, the planner and the API all ask here.

use std::fmt;
use std::sync::Arc;

use crate::model::container::{Container, Order};
use crate::model::disk::{Backing, Disk, DiskFinding, DiskMode, MountState, ReservationStage};
use crate::model::ids::{ContainerId, Incarnation, NodeId};
use crate::model::names::Names as _;
use crate::model::node::Intent;
use crate::model::reason::StoredReason;
use crate::state::State;

/// The standing of a member, apart from any reservation that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskEligibility {
    /// It can have the disk, and wants it.
    Ready,
    /// It can have the disk, and has not asked for it.
    Unasked,
    /// Its mount or `up` has failed.
    Failed(Arc<str>),
    Booting,
    /// Its node does not see the disk.
    Unseen(Arc<str>),
    /// It is to stop or move.
    Stopping,
    /// It runs with a spec that does not name the disk.
    AwaitsStart,
    /// It does not run, or its node is being fenced.
    Down,
}

impl DiskEligibility {
    /// Whether it gets the disk if an operator says so.
    pub fn is_able(&self) -> bool {
        matches!(self, DiskEligibility::Ready | DiskEligibility::Unasked | DiskEligibility::Failed(_))
    }
}

impl fmt::Display for DiskEligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskEligibility::Ready => f.write_str("is ready to take the disk over"),
            DiskEligibility::Unasked => f.write_str("has not asked for the disk"),
            DiskEligibility::Failed(fault) => write!(f, "has failed with the disk: {fault}"),
            DiskEligibility::Booting => f.write_str("has not booted yet"),
            DiskEligibility::Unseen(fault) => write!(f, "runs on a node that does not see the disk: {fault}"),
            DiskEligibility::Stopping => f.write_str("is being stopped or moved"),
            DiskEligibility::AwaitsStart => f.write_str("gets the disk only after its next start"),
            DiskEligibility::Down => f.write_str("does not run"),
        }
    }
}

pub fn eligibility(state: &State, disk: &Disk, member: &Container) -> DiskEligibility {
    let is_up = |node, incarnation| state.node(node).and_then(|node| node.up()) == Some(incarnation);
    let Some(held) = member.assignment().filter(|held| is_up(held.node, held.incarnation)) else {
        return DiskEligibility::Down;
    };
    match held.order {
        Order::Run => {}
        Order::Job | Order::AwaitingReceipt { .. } => return DiskEligibility::Down,
        Order::Stop { .. } | Order::Prepare { .. } | Order::Handoff { .. } | Order::Blocked { .. } => {
            return DiskEligibility::Stopping;
        }
    }
    if member.spec_in_force().disk(&disk.name).is_none() {
        return DiskEligibility::AwaitsStart;
    }
    if let Some(fault) = fault_on(state, disk, held.node) {
        return DiskEligibility::Unseen(fault);
    }
    match disk.member_states.get(&member.id).filter(|member_state| member_state.is_ready) {
        None => DiskEligibility::Booting,
        Some(member_state) if let Some(fault) = &member_state.fault => DiskEligibility::Failed(Arc::clone(fault)),
        Some(member_state) if member_state.wants => DiskEligibility::Ready,
        Some(_) => DiskEligibility::Unasked,
    }
}

/// Returns why `node` cannot use the disk. A storage that it has not checked yet counts as there, a device does not.
pub fn fault_on(state: &State, disk: &Disk, node: NodeId) -> Option<Arc<str>> {
    let is_reported = state.node_report(node).is_some_and(|kept| kept.report.devices.contains_key(&disk.name));
    match &disk.spec.backing {
        Backing::Device { path } if !is_reported => Some(format!("it has not looked for {path} yet").into()),
        Backing::Image { storage, .. }
            if let Some(mirror) = state.mirror(disk.id.into(), storage)
                && crate::query::volumes::reach(state, mirror, node) != crate::query::volumes::Reach::Here =>
        {
            Some("it has no up-to-date copy of the disk".into())
        }
        _ => loss_on(state, disk, node),
    }
}

/// Returns the fault that `node` has reported for the disk. Only that takes a disk away: an agent that has just started
/// has not looked yet.
pub fn loss_on(state: &State, disk: &Disk, node: NodeId) -> Option<Arc<str>> {
    let report = &state.node_report(node)?.report;
    match &disk.spec.backing {
        Backing::Image { storage, .. } => {
            let found = report.storages.get(storage).filter(|found| !found.is_usable())?;
            Some(format!("storage {storage} is lost: {}", found.fault).into())
        }
        Backing::Device { .. } => report.devices.get(&disk.name).filter(|fault| !fault.is_empty()).cloned(),
    }
}

/// Whether the node of `member` is being drained.
pub fn drains(state: &State, member: &Container) -> bool {
    let node = member.assignment().and_then(|held| state.node(held.node));
    node.is_some_and(|node| matches!(node.intent, Intent::Draining { .. }))
}

/// Returns the best of the members that `fits`: those on draining nodes last, then by rank, then the oldest.
pub fn best_member<'s>(
    state: &'s State,
    disk: &Disk,
    fits: impl Fn(&Container, &DiskEligibility) -> bool,
) -> Option<&'s Arc<Container>> {
    let order = |member: &&Arc<Container>| {
        (drains(state, member), member.spec_in_force().disk(&disk.name).map(|part| part.rank), member.id)
    };
    state.disk_members(&disk.name).filter(|member| fits(member, &eligibility(state, disk, member))).min_by_key(order)
}

/// Returns the member that the disk is kept for and the reason, as long as that member can take it.
pub fn next_member<'d>(state: &State, disk: &'d Disk) -> Option<&'d (ContainerId, StoredReason)> {
    let is_ready =
        |id| state.container(id).is_some_and(|member| eligibility(state, disk, member) == DiskEligibility::Ready);
    disk.next.as_ref().filter(|(id, _)| is_ready(*id))
}

/// Returns what `member` has of the disk and why. The text continues its name.
pub fn explain(state: &State, disk: &Disk, member: &Container) -> String {
    let eligibility = eligibility(state, disk, member);
    let Some(held) = disk.reservations.get(&member.id) else {
        return match eligibility {
            DiskEligibility::Booting if disk.spec.mode == DiskMode::PassThrough => "has the device".to_owned(),
            eligibility => eligibility.to_string(),
        };
    };
    let (number, reason) = (held.number, &held.reason);
    match (&held.release, held.stage) {
        _ if eligibility == DiskEligibility::Down => {
            format!("keeps reservation {number} until it is proven that it has ended on its node")
        }
        (Some(release), _) if release.is_blocked => format!("does not let go of reservation {number}"),
        (Some(release), _) => format!("is letting go of reservation {number}: {}", release.reason),
        (None, ReservationStage::Granted) => format!("is mounting the disk, reservation {number}: {reason}"),
        (None, ReservationStage::Mounted) => format!("is starting its programs, reservation {number}: {reason}"),
        (None, ReservationStage::Held) => format!("holds the disk, reservation {number}: {reason}"),
    }
}

/// Returns who has the disk, or why nobody has.
pub fn summary(state: &State, disk: &Disk) -> String {
    let name = &disk.name;
    let eligibilities = || state.disk_members(name).map(|member| eligibility(state, disk, member));
    if let Some(member) = disk.writer().and_then(|(holder, _)| state.container(holder)) {
        return format!("{} {}", member.spec.name, explain(state, disk, member));
    }
    if !disk.reservations.is_empty() {
        let readers: Vec<String> = disk.reservations.keys().map(|reader| state.container_name(*reader)).collect();
        return format!("read by {}", readers.join(", "));
    }
    match disk.spec.mode {
        _ if eligibilities().next().is_none() => {
            format!("no members; `quoratectl container run … --shared-disk {name}=PATH` adds one")
        }
        DiskMode::PassThrough => "every member has the device".to_owned(),
        _ if let Some(job) = &disk.job => format!("{} {}", job.operation.doing(), job.snapshot),
        _ if disk.is_kept_free => format!("kept free until `quoratectl disk move {name}`"),
        DiskMode::Readers if disk.is_blank => {
            "free: nothing was written to it yet; that needs mode one-writer".to_owned()
        }
        _ if eligibilities().any(|it| it == DiskEligibility::Ready) => "free, and about to go to a member".to_owned(),
        _ if eligibilities().any(|it| matches!(it, DiskEligibility::Failed(_))) => {
            format!("free: every member has failed with it; `quoratectl disk move {name}` tries again")
        }
        _ => "free: no member is ready and wants it".to_owned(),
    }
}

/// Whether the report of that incarnation would change the disk. Agents repeat their reports.
pub fn is_news(state: &State, disk: &Disk, (node, incarnation): (NodeId, Incarnation), found: &DiskFinding) -> bool {
    let is_current = state.container(found.container).is_some_and(|member| {
        let held = member.assignment().map(|held| (held.node, held.incarnation, held.epoch));
        held == Some((node, incarnation, found.epoch)) && member.spec_in_force().disk(&disk.name).is_some()
    });
    let Some(member_state) = disk.member_states.get(&found.container).filter(|_| is_current) else { return is_current };
    let held = disk.reservations.get(&found.container);
    let is_further = held.zip(found.mount.as_ref()).is_some_and(|(held, (number, mount))| {
        held.number == *number && mount.stage().is_none_or(|stage| stage > held.stage)
    });
    member_state.is_ready != found.is_ready
        || found.ask.is_some_and(|(serial, _)| serial > member_state.asked)
        || is_further
        || disk.job.as_ref().zip(found.job.as_ref()).is_some_and(|(job, (number, _))| job.number == *number)
}

impl MountState {
    /// `None` once the disk is let go.
    pub(crate) fn stage(&self) -> Option<ReservationStage> {
        match self {
            MountState::Mounted => Some(ReservationStage::Mounted),
            MountState::Held => Some(ReservationStage::Held),
            MountState::LetGo { .. } => None,
        }
    }
}
