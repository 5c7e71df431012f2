//! Grants and ends the reservations of shared disks.
//! Rule: a reservation ends in three ways only: its node has let go of that number, its epoch is closed, or a receipt
//! covers that epoch. Suspicion frees nothing, and there is no time limit: the lease of the node does that.

use std::sync::Arc;

use planted::planted;

use super::{Rejected, Step, invalid, valid, wrong_state};
use crate::event::{DiskEvent, Event, MemberEvent};
use crate::model::container::{Container, Observed};
use crate::model::disk::{
    Disk, DiskAsk, DiskClaim, DiskFinding, DiskMemberState, DiskMode, DiskOperation, DiskSnapshot, MountState, Release,
    Reservation, ReservationStage, Urgency,
};
use crate::model::ids::{ContainerId, Epoch, Incarnation, NodeId};
use crate::model::names::Names as _;
use crate::model::reason::{Reason, StoredReason};
use crate::query::disks::{DiskEligibility, best_member, drains, eligibility, is_news, next_member};

/// Maximum length of a fault in a report, in bytes.
const FAULT_MAX: usize = 1_024;

impl Step<'_> {
    pub(super) fn grant(
        &mut self,
        disk: &mut Disk,
        after: u64,
        (id, epoch): (ContainerId, Epoch),
        reason: &StoredReason,
    ) -> Result<(), Rejected> {
        valid::stored_reason(reason)?;
        let (member, _) = self.assigned(id, epoch)?;
        if planted!("disk-granted-at-suspicion") && disk.writer().is_some_and(|(holder, _)| holder != id) {
            disk.reservations.clear();
        }
        let has_room = match disk.spec.mode {
            DiskMode::OneWriter => {
                disk.reservations.is_empty() && next_member(self.state, disk).is_none_or(|next| next.0 == id)
            }
            DiskMode::Readers => !disk.is_blank && !disk.reservations.contains_key(&id),
            DiskMode::PassThrough => false,
        };
        let is_ready = eligibility(self.state, disk, &member) == DiskEligibility::Ready;
        if after != disk.number || !has_room || !is_ready || disk.is_kept_free || disk.job.is_some() {
            return Err(wrong_state(format!("disk {} cannot go to {} now", disk.name, member.spec.name)));
        }
        (disk.number, disk.next) = (after + 1, None);
        let (number, stage) = (disk.number, ReservationStage::Granted);
        disk.reservations.insert(id, Reservation { number, epoch, stage, reason: reason.clone(), release: None });
        self.tell_of_member(disk, id, number, MemberEvent::Granted { reason: reason.cause() });
        Ok(())
    }

    pub(super) fn move_disk(&mut self, disk: &mut Disk, to: Option<ContainerId>, now: bool) -> Result<(), Rejected> {
        has_reservations(disk)?;
        let (name, holder) = (&disk.name, disk.writer().map(|(holder, _)| holder));
        let target = match to {
            Some(_) if disk.spec.mode == DiskMode::Readers => {
                return Err(invalid("to", format!("all members read disk {name}; name none of them")));
            }
            Some(id) => Some(self.able_member(disk, id)?),
            None if disk.spec.mode == DiskMode::Readers => None,
            // The planner chooses among ready members. Without one, a member gets the disk that has not asked for it.
            None if holder.is_none() => match best_member(self.state, disk, |_, is| *is == DiskEligibility::Ready) {
                Some(_) => None,
                None => best_member(self.state, disk, |_, is| is.is_able()).map(|member| member.id),
            },
            None => {
                let other = |it: &Container| Some(it.id) != holder;
                let best =
                    |fits: fn(&DiskEligibility) -> bool| best_member(self.state, disk, |it, is| other(it) && fits(is));
                let found = best(|is| *is == DiskEligibility::Ready).or_else(|| best(DiskEligibility::is_able));
                let none =
                    || wrong_state(format!("no other member can take disk {name}; see `quoratectl disk show {name}`"));
                Some(found.ok_or_else(none)?.id)
            }
        };
        let stays = disk.writer().is_some_and(|(holder, held)| Some(holder) == target && held.release.is_none());
        disk.is_kept_free = false;
        disk.member_states.values_mut().for_each(|member_state| member_state.fault = None);
        if let Some(target) = target.filter(|_| !stays) {
            self.send_disk(disk, target, Urgency::of(now), self.state.storable(&Reason::MovedOnRequest));
        }
        Ok(())
    }

    pub(super) fn keep_free(&mut self, disk: &mut Disk, now: bool) -> Result<(), Rejected> {
        has_reservations(disk)?;
        if !std::mem::replace(&mut disk.is_kept_free, true) {
            self.events.push(Event::Disk { disk: disk.name.clone(), what: DiskEvent::KeptFree });
        }
        disk.next = None;
        for holder in disk.reservations.keys().copied().collect::<Vec<_>>() {
            self.order_release(disk, holder, Urgency::of(now), self.state.storable(&Reason::FreedOnRequest));
        }
        Ok(())
    }

    pub(super) fn hand_disk_over(
        &mut self,
        disk: &mut Disk,
        number: u64,
        to: ContainerId,
        reason: &StoredReason,
    ) -> Result<(), Rejected> {
        valid::stored_reason(reason)?;
        self.able_member(disk, to)?;
        if !disk.writer().is_some_and(|(holder, held)| held.number == number && held.release.is_none() && holder != to)
        {
            return Err(wrong_state(format!("reservation {number} of disk {} is ending already", disk.name)));
        }
        self.send_disk(disk, to, Urgency::Gentle, reason.clone());
        Ok(())
    }

    pub(super) fn block_release(&mut self, disk: &mut Disk, number: u64) -> Result<(), Rejected> {
        let held = disk.reservations.iter_mut().find(|(_, held)| held.number == number);
        let Some((holder, Reservation { release: Some(release @ Release { is_blocked: false, .. }), .. })) = held
        else {
            return Err(wrong_state(format!("reservation {number} of disk {} is not being released", disk.name)));
        };
        release.is_blocked = true;
        let holder = *holder;
        self.tell_of_member(disk, holder, number, MemberEvent::Blocked);
        Ok(())
    }

    pub(super) fn note_disk_finding(
        &mut self,
        disk: &mut Disk,
        from: (NodeId, Incarnation),
        found: &DiskFinding,
    ) -> Result<(), Rejected> {
        check_disk_finding(found)?;
        if !is_news(self.state, disk, from, found) {
            return Ok(());
        }
        let id = found.container;
        let wants = self.claims_by_itself(disk, id);
        let fresh = DiskMemberState { epoch: found.epoch, is_ready: false, wants, asked: 0, fault: None };
        let member_state = disk.member_states.entry(id).or_insert(fresh);
        member_state.is_ready = found.is_ready;
        let ask = found.ask.filter(|(serial, _)| *serial > member_state.asked);
        member_state.asked = ask.map_or(member_state.asked, |(serial, _)| serial);
        if let Some((number, mount)) = &found.mount {
            self.note_mount(disk, id, *number, mount);
        }
        if let Some((number, fault)) = &found.job
            && disk.job.as_ref().is_some_and(|job| (job.container, job.number) == (id, *number))
        {
            self.end_disk_job(disk, fault.clone().map(|text| Reason::Reported { text }));
        }
        if let Some((_, ask)) = ask {
            self.note_ask(disk, id, ask);
        }
        Ok(())
    }

    /// Ends all that the epoch of `member` has of its disks. Its assignment is about to end.
    pub(super) fn leave_disks(&mut self, member: &Container) {
        let Some(held) = member.assignment() else { return };
        let status = self.state.status(member.id).filter(|status| status.epoch == held.epoch);
        let reason = Arc::new(match status.map(|status| &status.observed) {
            Some(Observed::Closed { .. }) => Reason::HolderEnded,
            _ => Reason::NodeIsFenced { node: self.state.node_name(held.node) },
        });
        for part in member.spec_in_force().disks.iter() {
            let Some(mut disk) = self.state.disk(&part.disk).map(|disk| Disk::clone(disk)) else { continue };
            disk.member_states.remove(&member.id);
            disk.next.take_if(|next| next.0 == member.id);
            if disk.job.as_ref().is_some_and(|job| job.container == member.id) {
                self.end_disk_job(&mut disk, Some(Reason::EndedMeanwhile { container: member.spec.name.clone() }));
            }
            if let Some(held) = disk.reservations.remove(&member.id) {
                self.tell_of_member(&disk, member.id, held.number, MemberEvent::Released { reason: reason.clone() });
            }
            self.state.put_disk(disk);
        }
    }

    pub(super) fn tell_of_member(&mut self, disk: &Disk, container: ContainerId, number: u64, what: MemberEvent) {
        let Some(member) = self.state.container(container) else { return };
        let Some(node) = member.assignment().map(|held| held.node) else { return };
        let what = DiskEvent::Member { container, name: member.spec.name.clone(), node, number, what };
        self.events.push(Event::Disk { disk: disk.name.clone(), what });
    }

    fn able_member(&self, disk: &Disk, id: ContainerId) -> Result<ContainerId, Rejected> {
        let (member, name) = (self.container(id)?, &disk.name);
        match eligibility(self.state, disk, &member) {
            _ if self.state.disk_members(name).all(|it| it.id != id) => Err(wrong_state(format!(
                "{} is no member of disk {name}; `quoratectl disk show {name}` lists them",
                member.spec.name
            ))),
            eligibility if eligibility.is_able() => Ok(id),
            eligibility => Err(wrong_state(format!("{} {eligibility}", member.spec.name))),
        }
    }

    fn claims_by_itself(&self, disk: &Disk, id: ContainerId) -> bool {
        let part = self.state.container(id).and_then(|member| member.spec_in_force().disk(&disk.name));
        part.is_some_and(|part| part.claim == DiskClaim::Auto)
    }

    /// Makes the holder let go, and keeps the disk for `to`.
    fn send_disk(&mut self, disk: &mut Disk, to: ContainerId, urgency: Urgency, reason: StoredReason) {
        disk.member_states.entry(to).and_modify(|member_state| (member_state.wants, member_state.fault) = (true, None));
        disk.next = Some((to, reason.clone()));
        if let Some((holder, _)) = disk.writer() {
            self.order_release(disk, holder, urgency, reason);
        }
    }

    fn order_release(&mut self, disk: &mut Disk, holder: ContainerId, urgency: Urgency, reason: StoredReason) {
        let Some(held) = disk.reservations.get_mut(&holder) else { return };
        if held.release.as_ref().is_some_and(|release| release.urgency >= urgency) {
            return;
        }
        let is_blocked = held.release.as_ref().is_some_and(|release| release.is_blocked);
        held.release = Some(Release { urgency, reason: reason.clone(), is_blocked });
        let (number, ends_container) = (held.number, urgency == Urgency::End);
        self.tell_of_member(disk, holder, number, MemberEvent::Releasing { reason: reason.cause(), ends_container });
    }

    fn note_mount(&mut self, disk: &mut Disk, id: ContainerId, number: u64, mount: &MountState) {
        let writes = disk.spec.mode == DiskMode::OneWriter;
        let Some(held) = disk.reservations.get_mut(&id).filter(|held| held.number == number) else { return };
        let fault = match mount {
            MountState::LetGo { fault } => fault,
            _ if mount.stage() <= Some(held.stage) => return,
            MountState::Mounted | MountState::Held => {
                held.stage = mount.stage().unwrap_or(held.stage);
                if writes {
                    (disk.confirmed, disk.is_blank) = (number, false);
                }
                if *mount == MountState::Held {
                    // The disk works, so members that have failed with it are worth a try when this holder is lost.
                    // During a drain the disk would go to them at once, and come back, for ever.
                    let is_at_rest = self.state.container(id).is_some_and(|holder| !drains(self.state, holder));
                    disk.member_states
                        .values_mut()
                        .filter(|_| writes && is_at_rest)
                        .for_each(|member_state| member_state.fault = None);
                    self.tell_of_member(disk, id, number, MemberEvent::Held);
                }
                return;
            }
        };
        let reason = held.release.as_ref().map_or(Reason::HolderLetGo.into(), |release| release.reason.cause());
        disk.reservations.remove(&id);
        let asks_again = !self.claims_by_itself(disk, id) && disk.next.as_ref().is_none_or(|next| next.0 != id);
        disk.member_states.entry(id).and_modify(|member_state| {
            (member_state.wants, member_state.fault) = (member_state.wants && !asks_again, fault.clone())
        });
        let Some(fault) = fault.clone() else {
            return self.tell_of_member(disk, id, number, MemberEvent::Released { reason });
        };
        disk.next.take_if(|next| next.0 == id);
        self.tell_of_member(disk, id, number, MemberEvent::Failed { fault });
        let may_come =
            |_: &Container, is: &DiskEligibility| matches!(is, DiskEligibility::Ready | DiskEligibility::Booting);
        if disk.reservations.is_empty() && best_member(self.state, disk, may_come).is_none() {
            self.events.push(Event::Disk { disk: disk.name.clone(), what: DiskEvent::GivenUp });
        }
    }

    fn note_ask(&mut self, disk: &mut Disk, id: ContainerId, ask: DiskAsk) {
        let container = self.state.container_name(id);
        let own = disk.reservations.get(&id).map(|held| held.release.as_ref().map(|release| release.urgency));
        // The requests of a holder that is being killed count no more, or two members would kill each other.
        if own == Some(Some(Urgency::End)) {
            return;
        }
        disk.member_states
            .entry(id)
            .and_modify(|member_state| (member_state.wants, member_state.fault) = (ask != DiskAsk::Free, None));
        let can_take = disk.spec.mode == DiskMode::OneWriter && self.able_member(disk, id).is_ok();
        match ask {
            DiskAsk::Free => {
                disk.next.take_if(|next| next.0 == id);
                self.order_release(disk, id, Urgency::Gentle, self.state.storable(&Reason::AskedToLetGo { container }));
            }
            DiskAsk::Take if own.is_none() && can_take && !disk.is_kept_free => {
                let reason = self.state.storable(&Reason::TakesDisk { container, disk: disk.name.clone() });
                self.send_disk(disk, id, Urgency::End, reason);
            }
            DiskAsk::Hold | DiskAsk::Take => {}
        }
    }

    fn end_disk_job(&mut self, disk: &mut Disk, fault: Option<Reason>) {
        let Some(job) = disk.job.take() else { return };
        let (snapshot, taken) = (job.snapshot, self.state.clock());
        match job.operation {
            DiskOperation::Snapshot if fault.is_none() => {
                disk.snapshots.push(DiskSnapshot { name: snapshot.clone(), number: job.number, taken, replaced: None });
            }
            DiskOperation::Restore if fault.is_none() => self.confirm_replaced_disk(disk, job.number),
            // The expiry would repeat a failed removal at once. The next job removes the files.
            DiskOperation::RemoveSnapshot => {
                disk.snapshots.retain(|it| it.name != snapshot || fault.is_some() && it.replaced.is_none())
            }
            _ => {}
        }
        disk.job_fault = fault.as_ref().map(|fault| self.state.storable(fault));
        let fault = fault.map(Arc::new);
        self.tell_of_member(
            disk,
            job.container,
            job.number,
            MemberEvent::JobOver { operation: job.operation, snapshot, fault },
        );
    }
}

fn has_reservations(disk: &Disk) -> Result<(), Rejected> {
    let refusal =
        || wrong_state(format!("disk {} is passed through to all members, which reserve it themselves", disk.name));
    if disk.spec.mode == DiskMode::PassThrough { Err(refusal()) } else { Ok(()) }
}

/// Checks the size of a node's report. For the leader too, before it proposes.
pub fn check_disk_finding(found: &DiskFinding) -> Result<(), Rejected> {
    let of_mount = if let Some((_, MountState::LetGo { fault })) = &found.mount { fault.as_ref() } else { None };
    let of_job = found.job.as_ref().and_then(|(_, fault)| fault.as_ref());
    let fits = of_mount.into_iter().chain(of_job).all(|fault| fault.len() <= FAULT_MAX);
    if fits { Ok(()) } else { Err(invalid("finding", "a fault in it is too long")) }
}
