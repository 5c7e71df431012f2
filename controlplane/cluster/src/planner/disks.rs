//! Chooses the holders of shared disks. A free disk goes to the ready member of lowest rank. It leaves its holder only
//! if that one's node is drained or has lost the disk, and never goes back by itself.

use std::sync::Arc;

use planted::planted;

use super::Draft;
use crate::command::{Command, DiskCommand};
use crate::model::container::Container;
use crate::model::disk::{Disk, DiskClaim, DiskMode};
use crate::model::names::Names as _;
use crate::model::reason::Reason;
use crate::query::disks::{DiskEligibility, best_member, drains, eligibility, loss_on, next_member};

pub(super) fn reserve(draft: &mut Draft) {
    for disk in draft.scratch.disks().cloned().collect::<Vec<_>>() {
        let commands = match disk.spec.mode {
            _ if disk.is_kept_free || disk.job.is_some() => Vec::new(),
            DiskMode::OneWriter if disk.writer().is_none() || is_given_up_early(draft, &disk) => {
                Vec::from_iter(for_writer(draft, &disk))
            }
            DiskMode::OneWriter => Vec::from_iter(away_from_holder(draft, &disk)),
            DiskMode::Readers => for_readers(draft, &disk),
            DiskMode::PassThrough => Vec::new(),
        };
        for command in commands {
            draft.propose(Command::Disk { disk: disk.name.clone(), command }, None);
        }
    }
}

fn is_given_up_early(draft: &Draft, disk: &Disk) -> bool {
    planted!("disk-granted-at-suspicion")
        && disk.writer().and_then(|(holder, _)| draft.scratch.container(holder)).is_some_and(|it| !is_heard(draft, it))
}

fn is_heard(draft: &Draft, member: &Container) -> bool {
    member.assignment().is_some_and(|held| !draft.observed.suspects.contains(&held.node))
}

fn for_writer(draft: &Draft, disk: &Disk) -> Option<DiskCommand> {
    let next = next_member(&draft.scratch, disk);
    let is_next = |member: &Container| next.is_none_or(|next| next.0 == member.id);
    let fits =
        |it: &Container, is: &DiskEligibility| *is == DiskEligibility::Ready && is_heard(draft, it) && is_next(it);
    let member = best_member(&draft.scratch, disk, fits)?;
    let part = member.spec_in_force().disk(&disk.name)?;
    let reason = match next {
        Some((_, reason)) => reason.clone(),
        None if part.claim == DiskClaim::Asked => draft.scratch.storable(&Reason::AskedForFreeDisk),
        None => draft.scratch.storable(&Reason::FirstForFreeDisk { rank: part.rank.into() }),
    };
    Some(DiskCommand::Grant { after: disk.number, container: member.id, epoch: member.epoch, reason })
}

fn for_readers(draft: &Draft, disk: &Disk) -> Vec<DiskCommand> {
    let state = &draft.scratch;
    let waits = |member: &&Arc<Container>| {
        !disk.reservations.contains_key(&member.id) && eligibility(state, disk, member) == DiskEligibility::Ready
    };
    let grant = |(after, member): (u64, &Arc<Container>)| {
        let reason = state.storable(&Reason::EveryMemberReads);
        DiskCommand::Grant { after, container: member.id, epoch: member.epoch, reason }
    };
    (disk.number..).zip(state.disk_members(&disk.name).filter(waits)).map(grant).collect()
}

/// Returns the handover to a better member, if the holder's node is a reason for one. Members that ask for their disk
/// decide that themselves.
fn away_from_holder(draft: &Draft, disk: &Disk) -> Option<DiskCommand> {
    let state = &draft.scratch;
    let (id, held) = disk.writer().filter(|(_, held)| held.release.is_none())?;
    let holder = state.container(id)?;
    let node = holder.assignment()?.node;
    holder.spec_in_force().disk(&disk.name).filter(|part| part.claim == DiskClaim::Auto)?;
    let is_awaited =
        disk.storage().is_some_and(|storage| draft.observed.awaits(node, super::Dependency::Storage(storage.clone())));
    let is_lost = loss_on(state, disk, node).is_some() && !is_awaited;
    if !is_lost && !drains(state, holder) {
        return None;
    }
    let fits = |it: &Container, is: &DiskEligibility| {
        *is == DiskEligibility::Ready && it.id != id && is_heard(draft, it) && (is_lost || !drains(state, it))
    };
    let to = best_member(state, disk, fits)?.id;
    let node = state.node_name(node);
    let reason = state.storable(&if is_lost { Reason::NodeLostDisk { node } } else { Reason::NodeIsDrained { node } });
    Some(DiskCommand::HandOver { number: held.number, to, reason })
}
