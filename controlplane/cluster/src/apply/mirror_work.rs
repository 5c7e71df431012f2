//! Takes syncs and verifications of a mirror from one task to the next, and records the damage that they find.
//! Rule: a block that differs is forgotten only when it has been written again, or by an operator's word.

use std::sync::Arc;

use super::{Rejected, Step, invalid, valid, wrong_state};
use crate::event::MirrorNews;
use crate::model::ids::NodeId;
use crate::model::mirror::{Mirror, Swap};
use crate::model::mirror_work::{
    BLOCKS_MAX, BlockVersion, CopyStep, CopyTask, CopyTaskResult, Damage, EXTENTS_MAX, Extent, MirrorVerification,
    Seed, SyncStage,
};
use crate::model::names::Names as _;
use crate::query::volumes::{self, Reach, space};

pub(super) fn check_result(result: &CopyTaskResult) -> Result<(), Rejected> {
    let CopyTaskResult { extents, blocks, files, generations, fault, .. } = result;
    let lengths = [
        (extents.len(), EXTENTS_MAX),
        (blocks.len(), BLOCKS_MAX),
        (files.len(), Damage::FILES_MAX),
        (generations.len(), 3),
    ];
    if lengths.iter().any(|(length, most)| length > most) || extents.iter().any(|it| it.start > it.end) {
        return Err(invalid("result", "one of its lists is too long or out of order"));
    }
    files.iter().chain([fault]).try_for_each(|text| valid::reason(text))
}

/// Ends the work that depends on the link. Versions that differ are still saved, because the next sync replaces one.
pub(super) fn interrupt(mirror: &mut Mirror) {
    use CopyStep::*;
    if matches!(mirror.work.step(), Some(MapTarget | MapSource | ReadSource | Read | Compare)) {
        (mirror.work.task, mirror.work.fault) = Default::default();
    }
    (mirror.work.sync, mirror.work.sync_bytes) = Default::default();
}

/// Gives the present part of a verification back to the queue, unless it has found blocks to save.
pub(super) fn put_off_comparison(mirror: &mut Mirror) {
    if matches!(mirror.work.step(), Some(CopyStep::Read | CopyStep::Compare)) {
        (mirror.work.task, mirror.work.fault) = Default::default();
    }
}

pub(super) fn note_stale_copies(Mirror { copies, work, .. }: &mut Mirror) {
    for stale in copies.iter().filter(|copy| !copy.is_current) {
        if !work.damage.is_empty() && !work.damage.synced.contains(&stale.node) {
            work.damage.synced.push(stale.node);
        }
    }
}

/// Notes that `node` has lost the versions that it had saved.
pub(super) fn note_renewal(damage: &mut Damage, node: NodeId) {
    if damage.is_saved_on(node) {
        damage.renewed.push(node);
    }
}

impl Step<'_> {
    pub(super) fn order_task(&self, mirror: &mut Mirror, node: NodeId, step: CopyStep, task: CopyTask) {
        mirror.work.task = Some(Arc::new(CopyTask { number: self.index.0, node, step, ..task }));
        mirror.work.fault = Arc::default();
    }

    /// Has the source map its content, if the other copy has yet to be made.
    pub(super) fn order_seed(&self, mirror: &mut Mirror) {
        let is_needed = mirror.copies.iter().any(|copy| mirror.is_fresh(copy) && !copy.is_blank);
        let source = mirror.current().next().map(|copy| copy.node);
        if let Some(source) = source.filter(|_| is_needed && volumes::takes_tasks(self.state, mirror)) {
            self.order_task(mirror, source, CopyStep::Seed, CopyTask::default());
        }
    }

    pub(super) fn start_sync(&self, mirror: &mut Mirror) -> Result<(), Rejected> {
        if mirror.work.sync != SyncStage::Queued {
            return Err(wrong_state("no sync waits for its turn"));
        }
        mirror.work.sync = SyncStage::Running;
        Ok(())
    }

    pub(super) fn request_verification(&self, mirror: &mut Mirror) -> Result<(), Rejected> {
        let name = self.state.volume_name(mirror.volume);
        if let Some(trouble) = volumes::trouble(self.state, mirror) {
            return Err(wrong_state(format!("a verification needs two current copies, and {trouble}")));
        } else if !volumes::takes_tasks(self.state, mirror) {
            return Err(wrong_state(format!("upgrade the agents on both nodes of {name} first")));
        }
        if !mirror.work.verification.is_requested {
            mirror.work.verification.request();
        }
        Ok(())
    }

    /// The comparison falls to the secondary: its start waits for the writes of its own node, for ever if those freeze.
    pub(super) fn verify_next_part(&self, mirror: &mut Mirror) -> Result<(), Rejected> {
        if !mirror.is_whole() || mirror.work.task.is_some() {
            return Err(wrong_state("the mirror has changed since this was planned"));
        }
        let reader = || volumes::reader(self.state, self.state.owner_of(mirror.volume)?);
        let primary = volumes::holder(self.state, mirror).or_else(reader).filter(|it| mirror.copy_on(*it).is_some());
        let part = Extent { start: mirror.work.verification.position, end: mirror.bytes };
        let node = primary.unwrap_or(mirror.copies[0].node);
        self.order_task(mirror, node, CopyStep::Read, CopyTask { part, ..CopyTask::default() });
        Ok(())
    }

    /// `result` must be that of the mirror's task.
    pub(super) fn take_result(&mut self, mirror: &mut Mirror, result: &CopyTaskResult) {
        let Some(task) = mirror.work.task.clone() else { return };
        let (node, before) = (task.node, mirror.work.damage.blocks.clone());
        let peer = mirror.peer_of(node).map_or(node, |peer| peer.node);
        let with_extents = || CopyTask { extents: result.extents.clone(), ..CopyTask::default() };
        (mirror.work.task, mirror.work.fault) = Default::default();
        if task.step == CopyStep::ReadSource && (result.fault.is_empty() || !result.blocks.is_empty()) {
            let is_read = |offset| task.extents.iter().any(|extent| extent.contains(offset));
            note_unreadable(&mut mirror.work.damage, node, is_read, result);
        }
        match task.step {
            // Without a seed, DRBD sends the whole device.
            CopyStep::Seed if !result.fault.is_empty() => {}
            _ if !result.fault.is_empty() => (mirror.work.task, mirror.work.fault) = (Some(task), result.fault.clone()),
            CopyStep::PutBack => {
                mirror.work.damage = Damage::default();
                self.order_seed(mirror);
            }
            CopyStep::Seed => {
                let (generations, extents) = (result.generations.clone(), result.extents.clone());
                mirror.work.seed = Some(Arc::new(Seed { generations, extents }));
            }
            CopyStep::MapTarget => self.order_task(mirror, peer, CopyStep::MapSource, with_extents()),
            CopyStep::MapSource => {
                (mirror.work.sync, mirror.work.sync_bytes) = (SyncStage::Queued, result.bytes);
                self.order_task(mirror, node, CopyStep::ReadSource, with_extents());
            }
            CopyStep::ReadSource => {}
            CopyStep::Read | CopyStep::Compare | CopyStep::Save | CopyStep::Confirm => {
                self.continue_verification(mirror, (&task, peer), result)
            }
        }
        note_stale_copies(mirror);
        if mirror.work.damage.is_empty() {
            mirror.work.damage = Damage::default();
        } else if mirror.work.damage.blocks.iter().any(|block| before.binary_search(block).is_err()) {
            let text = volumes::damage_text(self.state, mirror).unwrap_or_default().to_string();
            self.tell_of_mirror(mirror, MirrorNews::Damaged, node, text);
        }
    }

    fn continue_verification(
        &mut self,
        mirror: &mut Mirror,
        (task, peer): (&CopyTask, NodeId),
        result: &CopyTaskResult,
    ) {
        let part = Extent { start: task.part.start, end: result.end.max(task.part.start).min(task.part.end) };
        let damage = &mut mirror.work.damage;
        let readable = || result.blocks.iter().filter(|block| block.digest.is_some()).copied();
        let is_found = |block: &BlockVersion| readable().any(|it| it.offset == block.offset);
        let both_versions = || task.blocks.iter().copied().filter(is_found).chain(readable());
        let (step, blocks): (_, Vec<BlockVersion>) = match task.step {
            CopyStep::Read => {
                note_unreadable(damage, task.node, |offset| part.contains(offset), result);
                (CopyStep::Compare, damage.blocks.iter().filter(|block| part.contains(block.offset)).copied().collect())
            }
            CopyStep::Compare => {
                note_unreadable(damage, task.node, |offset| part.contains(offset), result);
                let is_known = |found: &BlockVersion| {
                    task.blocks.iter().any(|known| (known.offset, known.digest) == (found.offset, found.digest))
                };
                let in_doubt: Vec<BlockVersion> = readable().filter(|found| !is_known(found)).collect();
                damage.blocks.retain(|it| it.digest.is_none() || in_doubt.iter().all(|new| new.offset != it.offset));
                (CopyStep::Save, in_doubt)
            }
            CopyStep::Save => (CopyStep::Confirm, both_versions().collect()),
            _ => {
                add(damage, both_versions(), &result.files);
                (CopyStep::Read, Vec::new())
            }
        };
        if step == CopyStep::Compare || !blocks.is_empty() {
            let next = CopyTask { part, blocks, extents: result.extents.clone(), ..CopyTask::default() };
            return self.order_task(mirror, peer, step, next);
        }
        let passed = damage.blocks.iter().filter(|block| block.offset < part.end);
        let is_cut_short = passed.map(|block| 2 - usize::from(block.digest.is_some())).sum::<usize>() >= 2 * BLOCKS_MAX;
        // A new request has sent it back to the start.
        if mirror.work.verification.position != part.start {
            return;
        }
        mirror.work.verification.position = part.end;
        if is_cut_short || part.end >= mirror.bytes {
            damage.is_partial = is_cut_short && damage.differing() > 0;
            let now = self.state.clock();
            mirror.work.verification =
                MirrorVerification { ended: Some(now), scheduled_from: now, ..MirrorVerification::default() };
            let verdict = if damage.is_empty() { "are equal" } else { "have damaged blocks" };
            let text = format!("the copies of {} were verified, and {verdict}", self.state.volume_name(mirror.volume));
            self.tell_of_mirror(mirror, MirrorNews::Verified, task.node, text);
        }
    }

    /// Keeps the version on `keeps`, and has the other copy made anew from it.
    pub(super) fn repair(&mut self, mirror: &mut Mirror, keeps: NodeId, accepts_loss: bool) -> Result<(), Rejected> {
        let (name, called, damage) =
            (self.state.volume_name(mirror.volume), self.node(keeps)?.name, &mirror.work.damage);
        if mirror.dropped.iter().any(|it| it.node == keeps && it.is_complete) {
            return Err(wrong_state(format!(
                "the copy of {name} on {called} was replaced; `quoratectl storage promote` goes back to it, without the \
                 writes since then"
            )));
        }
        let copy = mirror.copy_on(keeps).ok_or_else(|| invalid("keep", format!("{called} has no copy of {name}")))?;
        let (holder, unreadable) = (volumes::holder(self.state, mirror), damage.unreadable_on(keeps));
        let writes = unreadable > 0 || damage.differing() > 0 && damage.synced.contains(&keeps);
        let too_full =
            mirror.peer_of(keeps).filter(|it| it.is_current && !space::has_room_for_renewal(self.state, mirror, it));
        let refusal = match holder {
            _ if damage.is_empty() => format!("no damage of {name} is known; `quoratectl storage verify` looks for it"),
            _ if !volumes::takes_tasks(self.state, mirror) => {
                format!("upgrade the agents on both nodes of {name} first")
            }
            _ if volumes::reach(self.state, mirror, keeps) != Reach::Here => {
                format!(
                    "the copy of {name} on {called} is not current ({}); wait for it, or give up the writes that it \
                     lacks with `quoratectl storage promote`",
                    volumes::copy_condition(self.state, mirror, copy)
                )
            }
            _ if mirror.is_whole() && mirror.work.is_verifying() && !accepts_loss => {
                format!("the rest of {name} may be damaged on {called} too; wait for the end of its verification")
            }
            _ if damage.differing() > 0 && !damage.is_saved_on(keeps) && !accepts_loss => format!(
                "the copy of {name} on {called} was made from the other one, and has no version of its own; add \
                 --accept-data-loss to keep it as it is"
            ),
            _ if unreadable > 0 && !accepts_loss => format!(
                "{called} cannot read {unreadable} of the blocks of {name}, which would become zeros; keep the other \
                 copy, or add --accept-data-loss"
            ),
            _ if let Some(other) = too_full => format!(
                "{} would lose its copy of {name}, and has no space for a new one; free some there first",
                self.state.node_name(other.node)
            ),
            Some(_) if writes => {
                format!("blocks of {name} must be written on {called}; stop it, or free the disk, first")
            }
            Some(other) if other != keeps => {
                format!("{name} uses its copy on {}; stop it, or free the disk, first", self.state.node_name(other))
            }
            _ => String::new(),
        };
        if !refusal.is_empty() {
            return Err(wrong_state(refusal));
        }
        self.tell_of_copy(
            mirror,
            MirrorNews::RepairBegun,
            keeps,
            "is kept on an operator's request; the other is rebuilt",
        );
        if accepts_loss && mirror.is_being_repaired() && !mirror.work.fault.is_empty() {
            note_renewal(&mut mirror.work.damage, keeps);
        }
        interrupt(mirror);
        match mirror.peer_of(keeps).map(|peer| peer.node) {
            Some(other) if mirror.is_open => mirror.swap = Some(Swap { leaves: other, comes: other }),
            _ => self.renew_other(mirror, keeps),
        }
        Ok(())
    }

    /// The pair must be closed.
    pub(super) fn renew_other(&mut self, mirror: &mut Mirror, keeps: NodeId) {
        if let Some(other) = mirror.peer_of(keeps).map(|peer| peer.node) {
            self.add_copy(mirror, other, Some(other));
        }
        let (mut blocks, is_saved) = (mirror.work.damage.blocks.clone(), mirror.work.damage.is_saved_on(keeps));
        blocks.retain(|block| is_saved || block.digest.is_none());
        self.order_task(mirror, keeps, CopyStep::PutBack, CopyTask { blocks, ..CopyTask::default() });
    }
}

/// Replaces the unreadable blocks of `node` at the offsets that it has read again.
fn note_unreadable(damage: &mut Damage, node: NodeId, is_read: impl Fn(u64) -> bool, result: &CopyTaskResult) {
    damage.blocks.retain(|block| block.node != node || block.digest.is_some() || !is_read(block.offset));
    add(damage, result.blocks.iter().filter(|block| block.digest.is_none()).copied(), &result.files);
}

fn add(damage: &mut Damage, blocks: impl Iterator<Item = BlockVersion>, files: &[Arc<str>]) {
    if damage.is_empty() {
        *damage = Damage::default();
    }
    damage.blocks.extend(blocks);
    damage.blocks.sort_unstable();
    damage.blocks.dedup();
    for file in files {
        if damage.files.len() < Damage::FILES_MAX && !damage.files.contains(file) {
            damage.files.push(Arc::clone(file));
        }
    }
}
