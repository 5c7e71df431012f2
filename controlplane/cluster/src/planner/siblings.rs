//! Lets planned work take one sibling at a time. Siblings stand in for each other: they are members of one service,
//! shared disk or anti-affinity group. A container of a resource group waits for the siblings of all its members.

use std::sync::Arc;

use planted::planted;

use super::Draft;
use crate::model::container::{AfterStop, Assignment, Container, Desired, Observed, Order, Placement, Unplaced};
use crate::model::disk::{Disk, DiskMode, ReservationStage};
use crate::model::ids::{Name, NodeId};
use crate::model::names::Names as _;
use crate::model::time::Span;
use crate::query::disks::{self, DiskEligibility};
use crate::query::readiness::{Readiness, has_finished, is_ready, readiness};
use crate::query::services::{self, BackendStatus};
use crate::state::State;

/// Time for which a sibling that starts is waited for, beside the grace of its probes. It may never get ready.
const READY_WITHIN: Span = Span::seconds(60);

/// Whether the move of `container` may have to wait.
pub(super) fn has_siblings(state: &State, container: &Container) -> bool {
    let has_any =
        |it: &&Container| !(it.spec.services.is_empty() && it.spec.disks.is_empty() && it.spec.apart.is_empty());
    moving_together(state, container).iter().any(has_any)
}

/// Returns the sibling that a planned move of `container` waits for, as a sentence.
pub(super) fn wait(draft: &Draft, container: &Container) -> Option<String> {
    if is_rehearsal(draft) && planted!("plan-leaves-out-the-waits") {
        return None;
    }
    let members = moving_together(&draft.scratch, container);
    let wait =
        |member| in_service(draft, member).or_else(|| in_disk(draft, member)).or_else(|| in_apart(draft, member));
    members.into_iter().find_map(wait)
}

fn moving_together<'a>(state: &'a State, container: &'a Container) -> Vec<&'a Container> {
    match state.shared_group_of(container).filter(|_| !planted!("groups-drain-together")) {
        Some(group) => {
            state.group_members(&group.name).map(|it| &**it).filter(|it| it.assignment().is_some()).collect()
        }
        None => vec![container],
    }
}

fn in_service(draft: &Draft, member: &Container) -> Option<String> {
    let state = &draft.scratch;
    member.spec.services.iter().filter_map(|part| state.service(&part.service)).find_map(|service| {
        let is_missed = |it: &Container| !serves(state, it);
        let away = first_away(draft, member, state.service_members(&service.name), is_missed)?;
        Some(format!("it waits until {} of service {} is ready", away.spec.name, service.name))
    })
}

fn in_disk(draft: &Draft, member: &Container) -> Option<String> {
    let state = &draft.scratch;
    member.spec_in_force().disks.iter().filter_map(|part| state.disk(&part.disk)).find_map(|disk| {
        let is_missed = |it: &Container| {
            disk.spec.mode != DiskMode::PassThrough && disks::eligibility(state, disk, it) == DiskEligibility::Booting
        };
        let away = first_away(draft, member, state.disk_members(&disk.name), is_missed);
        let sibling = away.map(|away| format!("it waits until {} of disk {} is ready", away.spec.name, disk.name));
        sibling.or_else(|| disk_under_way(draft, disk, member))
    })
}

/// A disk may come back to `member` while its next holder is not up. The program `up` has no time limit, so the wait has.
fn disk_under_way(draft: &Draft, disk: &Disk, member: &Container) -> Option<String> {
    let (holder, held) = disk.writer().filter(|_| !is_rehearsal(draft))?;
    let (name, holder_name) = (&disk.name, draft.scratch.container_name(holder));
    if let Some(release) = &held.release {
        return (!release.is_blocked).then(|| format!("it waits until {holder_name} has released disk {name}"));
    }
    let drain = draft.scratch.node(member.assignment()?.node)?.work.drain?;
    let limit = member.spec.stop_grace + READY_WITHIN;
    let waits = holder != member.id && held.stage < ReservationStage::Held && drain.begun.is_within(limit, draft.now);
    waits.then(|| {
        format!("it waits until disk {name} is up in {holder_name}, for at most {limit} from the start of the drain")
    })
}

fn in_apart(draft: &Draft, member: &Container) -> Option<String> {
    let state = &draft.scratch;
    member.spec.apart.iter().find_map(|apart| {
        let is_missed = |it: &Container| !serves(state, it) && !planted!("sibling-is-ready-when-it-runs");
        let away = first_away(draft, member, apart_members(state, &apart.group), is_missed)?;
        Some(format!("it waits until {} of anti-affinity group {} is ready", away.spec.name, apart.group))
    })
}

fn apart_members<'s>(state: &'s State, group: &'s Name) -> impl Iterator<Item = &'s Arc<Container>> {
    let placed = state.group_counts(group).flat_map(|(node, _)| state.claims(node)).map(|(it, _)| it);
    placed.chain(state.unplaced()).filter(move |it| it.spec.apart.iter().any(|it| it.group == *group))
}

/// Whether `container` is ready, and answers for its services.
pub(super) fn serves(state: &State, container: &Container) -> bool {
    let mut services = container.spec.services.iter().filter_map(|part| state.service(&part.service));
    is_ready(state, container)
        && services.all(|it| !matches!(services::backend_status(state, it, container), BackendStatus::Unready(_)))
}

/// Returns why a move of `container` to `target` would restart the last ready one of several siblings. Siblings that
/// are on their way count as ready here, because [`wait`] waits for them.
pub(super) fn last_ready(draft: &Draft, container: &Container, target: NodeId) -> Option<String> {
    let state = &draft.scratch;
    if !has_siblings(state, container)
        || super::groups::method(state, container, target).is_live()
        || planted!("last-ready-sibling-is-restarted")
    {
        return None;
    }
    moving_together(state, container).into_iter().find_map(|member| {
        let text = |of: String, other: &Container| {
            let (own, name) = (&member.spec.name, &other.spec.name);
            if is_unprobed(other) {
                return format!(
                    "{own} is the last member of {of} that is known to be ready, because {name} is on hold; \
                     `quoratectl container unhold {name}` resumes its checks"
                );
            }
            format!("{own} is the last ready member of {of}, because {name} is not ready")
        };
        let of_service =
            member.spec.services.iter().filter_map(|part| state.service(&part.service)).find_map(|service| {
                let answers = |it: &Container| {
                    is_ready(state, it) && services::backend_status(state, service, it) == BackendStatus::Ready
                };
                let other = none_stands_in(draft, member, state.service_members(&service.name), answers)?;
                Some(text(format!("service {}", service.name), other))
            });
        of_service.or_else(|| {
            member.spec.apart.iter().find_map(|apart| {
                let other = none_stands_in(draft, member, apart_members(state, &apart.group), |it| serves(state, it))?;
                Some(text(format!("anti-affinity group {}", apart.group), other))
            })
        })
    })
}

/// Whether a hold has switched its probes off, so that nothing is known of it.
fn is_unprobed(container: &Container) -> bool {
    container.is_on_hold() && !container.spec.health.probes.is_empty()
}

/// Returns one of `siblings` if `member` works, and none of them does or is about to.
fn none_stands_in<'a>(
    draft: &Draft,
    member: &Container,
    siblings: impl Iterator<Item = &'a Arc<Container>>,
    works: impl Fn(&Container) -> bool,
) -> Option<&'a Arc<Container>> {
    let state = &draft.scratch;
    let is_up = |it: &Container| served(state, it).is_some_and(|held| !draft.observed.suspects.contains(&held.node));
    let mut first = None;
    for sibling in siblings.filter(|it| is_sibling(state, member, it) && !has_finished(state, it)) {
        if is_up(sibling) && works(sibling) && !is_unprobed(sibling)
            || is_new(draft, sibling) && !serves(state, sibling)
            || is_away(draft, sibling, &|_| false)
        {
            return None;
        }
        first.get_or_insert(sibling);
    }
    first.filter(|_| works(member))
}

/// Returns the first of `siblings` that is moving, or that has just started and `is_missed`.
fn first_away<'a>(
    draft: &Draft,
    member: &Container,
    siblings: impl Iterator<Item = &'a Arc<Container>>,
    is_missed: impl Fn(&Container) -> bool,
) -> Option<&'a Arc<Container>> {
    siblings.filter(|it| is_sibling(&draft.scratch, member, it)).find(|it| is_away(draft, it, &is_missed))
}

/// Whether `other` should run while `member` moves.
fn is_sibling(state: &State, member: &Container, other: &Container) -> bool {
    let group = |it: &Container| state.shared_group_of(it).map(|group| &group.name);
    other.desired == Desired::Running
        && other.id != member.id
        && (group(other).is_none() || group(other) != group(member))
}

fn is_away(draft: &Draft, container: &Container, is_missed: &dyn Fn(&Container) -> bool) -> bool {
    let state = &draft.scratch;
    match &container.placement {
        Placement::Assigned(_) => leaves(draft, container) || starts(draft, container, is_missed),
        // It starts after other members of its group.
        Placement::Unplaced { reason: Unplaced::Moving { .. }, .. } => {
            let mut others =
                state.shared_group_of(container).into_iter().flat_map(|group| state.group_members(&group.name));
            others.any(|it| leaves(draft, it) || starts(draft, it, &|it| !is_ready(state, it)))
        }
        Placement::Unplaced { .. } => false,
    }
}

fn leaves(draft: &Draft, container: &Container) -> bool {
    let group = draft.scratch.shared_group_of(container).filter(|_| !planted!("groups-drain-together"));
    served(&draft.scratch, container).is_some_and(|held| match held.order {
        Order::Prepare { .. } | Order::Handoff { .. } | Order::Stop { then: AfterStop::Restart } => true,
        Order::Run | Order::Stop { .. } => group.is_some_and(|group| group.node != Some(held.node)),
        Order::Blocked { .. } | Order::AwaitingReceipt { .. } | Order::Job => false,
    })
}

fn starts(draft: &Draft, container: &Container, is_missed: &dyn Fn(&Container) -> bool) -> bool {
    is_new(draft, container)
        && (!has_started(&draft.scratch, container) || !is_rehearsal(draft) && is_missed(container))
}

/// Whether `container` was started so lately that it may still get ready.
fn is_new(draft: &Draft, container: &Container) -> bool {
    let state = &draft.scratch;
    let grace = match readiness(state, container) {
        Readiness::Unknown => container.spec.health.grace.unwrap_or(state.settings().health.grace),
        _ => Span::ZERO,
    };
    let status = state.status(container.id).filter(|it| it.epoch == container.epoch);
    served(state, container).is_some_and(|held| held.order == Order::Run)
        && status.is_none_or(|it| it.started.is_within(READY_WITHIN + grace, draft.now))
}

/// Returns the assignment of `container` if its node is up.
fn served<'a>(state: &State, container: &'a Container) -> Option<&'a Assignment> {
    container.assignment().filter(|held| state.node(held.node).and_then(|node| node.up()) == Some(held.incarnation))
}

pub(super) fn has_started(state: &State, container: &Container) -> bool {
    state.status(container.id).is_some_and(|it| it.epoch == container.epoch && it.observed >= Observed::Running)
}

/// In a rehearsal, which lifts the limit on handovers, no time passes and no node checks a service or mounts a disk.
pub(super) fn is_rehearsal(draft: &Draft) -> bool {
    draft.scratch.settings().handovers == u32::MAX
}
