//! Applies the reports of nodes about a LUN. Nodes repeat them while they wait, so all decisions are made here, and none
//! by the planner. `keys` issues and revokes keys, `volumes` grants volumes and their extents, and `survey` takes over
//! what the labels say. docs/internals/design/san.md has the rules.

mod keys;
mod survey;
mod volumes;

use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, wrong_state};
use crate::command::SanCommand;
use crate::event::{Event, SanEvent, SanNews};
use crate::model::container::{Container, ContainerSpec, OnQuorumLoss};
use crate::model::ids::{Incarnation, Name, NodeId};
use crate::model::names::Names as _;
use crate::model::san::{KeyStage, Lun, LunNode, LunPhase, LunReport};
use crate::model::storage::Storage;
use crate::query::volumes::{Owner, bytes_with_copy, san};

/// Maximum number of keys in a report. Each node has one, and a few that were revoked.
const KEYS_MAX: usize = 4_096;
/// Maximum length of a mark, and of an initiator name, which RFC 7143 limits to 223 bytes.
const NAME_BYTES_MAX: usize = 256;

fn check_report(report: &LunReport) -> Result<(), Rejected> {
    let is_within_limits = report.keys_seen.len().max(report.removals.len()) <= KEYS_MAX
        && (1..=NAME_BYTES_MAX).contains(&report.mark.len())
        && report.view.initiator.len() <= NAME_BYTES_MAX
        && report.view.extents <= Lun::EXTENTS_MAX
        && report.survey.as_ref().is_none_or(|survey| survey::is_valid(survey));
    if is_within_limits { Ok(()) } else { Err(invalid("report", "it is beyond the limits of a LUN")) }
}

impl Step<'_> {
    pub(super) fn change_lun(&mut self, command: &SanCommand) -> Outcome {
        let storage = match command {
            SanCommand::Report { report, .. } => &report.storage,
            SanCommand::TakeOver { storage } => storage,
        };
        let before = self.state.lun(storage).cloned().ok_or_else(|| not_found(Kind::Storage, storage))?;
        if let Some(node) = self.state.awaited_from_before() {
            let node = &node.name;
            return Err(wrong_state(format!("{node} may still use storage {storage} for an earlier generation")));
        }
        let mut lun = Lun::clone(&before);
        match command {
            SanCommand::Report { node, incarnation, report } => {
                self.take_lun_report(&mut lun, *node, *incarnation, report)?;
            }
            SanCommand::TakeOver { .. } => self.take_over(&mut lun),
        }
        if lun != *before {
            self.state.put_lun(lun);
        }
        Ok(Done::Lun)
    }

    fn take_lun_report(
        &mut self,
        lun: &mut Lun,
        node: NodeId,
        incarnation: Incarnation,
        report: &LunReport,
    ) -> Result<(), Rejected> {
        let sender = self.node(node)?;
        if sender.up() != Some(incarnation) {
            return Err(Rejected::StaleIncarnation { node, given: incarnation, current: sender.health.incarnation() });
        }
        check_report(report)?;
        self.mark_lun(&lun.storage, &report.mark)?;

        self.note_view(lun, LunNode { node, ..report.view.clone() });
        self.note_own_key(lun, node, report);
        if report.view.is_foreign && lun.phase != LunPhase::TakingOver {
            return Ok(());
        }
        self.note_removals(lun, node, &report.removals);
        self.revoke_strays(lun, &report.keys_seen);
        self.take_survey(lun, node, report);
        self.follow_uses(lun, node, &report.uses);
        self.name_preempter(lun, node);
        self.issue_key(lun, node);
        self.forget_keys(lun);
        Ok(())
    }

    /// Gives the storage the mark of its first report. Errs for a node that sees another LUN.
    fn mark_lun(&mut self, name: &Name, mark: &Arc<str>) -> Result<(), Rejected> {
        let storage = self.state.storage(name).cloned().ok_or_else(|| not_found(Kind::Storage, name))?;
        if storage.mark == *mark {
            return Ok(());
        }
        if !storage.mark.is_empty() || self.state.storages().any(|other| other.mark == *mark) {
            return Err(wrong_state(format!("that is not the LUN of storage {name}")));
        }
        self.state.put_storage(Storage { mark: Arc::clone(mark), ..Storage::clone(&storage) });
        Ok(())
    }

    fn note_view(&mut self, lun: &mut Lun, view: LunNode) {
        let lacks_path = |view: &LunNode| view.paths_up < view.paths;
        let had_lacked = lun.node(view.node).is_some_and(lacks_path);
        let is_changed = lun.node(view.node).is_some_and(|before| before.paths_up != view.paths_up);
        if is_changed && (had_lacked || lacks_path(&view)) {
            let what = if lacks_path(&view) { SanNews::PathLost } else { SanNews::PathBack };
            let (node, storage) = (self.state.node_name(view.node), &lun.storage);
            let text = format!("{node} has {} of {} paths to storage {storage}", view.paths_up, view.paths);
            self.tell_of_lun(lun, what, Some(view.node), text);
        }
        lun.nodes.retain(|other| other.node != view.node && self.state.node(other.node).is_some());
        lun.nodes.push(view);
        lun.nodes.sort_by_key(|view| view.node);
    }

    fn take_over(&mut self, lun: &mut Lun) {
        let is_live = |key| lun.key(key).is_some_and(|it| it.stage == KeyStage::Live);
        let is_in_use = lun.volumes.iter().any(|volume| volume.hold.is_some_and(|hold| is_live(hold.key)));
        if !is_in_use && lun.phase != LunPhase::TakingOver {
            (lun.phase, lun.survey) = (LunPhase::TakingOver, self.index.0);
        }
    }

    fn tell_of_lun(&mut self, lun: &Lun, what: SanNews, node: Option<NodeId>, text: String) {
        self.events.push(Event::San(SanEvent { what, storage: lun.storage.clone(), node, text: text.into() }));
    }

    /// Errs if the container would put `keep` beside another policy on one LUN. The key of a fenced node cannot be revoked
    /// while its `keep` containers run on, so its other containers could not fail over.
    pub(super) fn check_policy_on_lun(&self, spec: &ContainerSpec) -> Result<(), Rejected> {
        let keeps = |spec: &ContainerSpec| spec.on_quorum_loss == OnQuorumLoss::Keep;
        let is_unchanged = |it: &Arc<Container>| it.spec.storage == spec.storage && keeps(&it.spec) == keeps(spec);
        if self.state.lun(&spec.storage).is_none()
            || spec.backup.is_drill
            || self.state.container_named(&spec.name).is_some_and(is_unchanged)
        {
            return Ok(());
        }
        let is_neighbour = |it: &&Arc<Container>| {
            it.spec.name != spec.name && !it.spec.backup.is_drill && self.state.has_files_on(it.id, &spec.storage, None)
        };
        match self.state.containers().find(is_neighbour).filter(|other| keeps(&other.spec) != keeps(spec)) {
            None => Ok(()),
            Some(other) => Err(invalid(
                "on_quorum_loss",
                format!(
                    "{} and {} would share the LUN of storage {}, but only one has the policy keep; give containers \
                     with that policy a LUN of their own",
                    spec.name, other.spec.name, spec.storage
                ),
            )),
        }
    }

    /// Errs if the container's volume is on a LUN, and could not grow for a snapshot or a restore.
    pub(super) fn check_room_for_copy(&self, container: &Container) -> Result<(), Rejected> {
        let Some(storage) = self.state.storage(&container.spec.storage) else { return Ok(()) };
        let size = bytes_with_copy(self.state, Owner::Container(container), storage);
        let lack = san::lack_of_room(self.state, storage, Some(container.id.into()), size);
        lack.map_or(Ok(()), |text| Err(wrong_state(text)))
    }

    /// Errs while a node that was preempted may still have writes queued. They would land once the reservation is gone.
    pub(super) fn check_lun_removal(&self, storage: &Name) -> Result<(), Rejected> {
        let Some(lun) = self.state.lun(storage) else { return Ok(()) };
        let mut nodes = lun.keys.iter().filter_map(|key| self.state.node(key.node?));
        match nodes.find(|node| node.up().is_none() && lun.live_key_of(node.id).is_none()) {
            None => Ok(()),
            Some(node) => Err(wrong_state(format!(
                "{} may still have writes queued for storage {storage}, which only its reservation keeps out; bring that \
                 node back, or switch it off and remove it",
                node.name
            ))),
        }
    }
}
