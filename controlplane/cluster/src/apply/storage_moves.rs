//! Moves containers between storages, as runs.
//! Rule: the storage changes only if the container has been stopped since its last copy began. Until then nothing on the old
//! storage is touched.

use std::sync::Arc;

use super::{Kind, Rejected, Step, invalid, not_found, valid, wrong_state};
use crate::command::reworded;
use crate::event::BackupNews;
use crate::model::backup::{Run, StorageMove, Work};
use crate::model::container::{Container, Desired};
use crate::model::names::Names as _;
use crate::query::placement;

impl Step<'_> {
    pub(super) fn check_move(&self, container: &Container, order: &StorageMove) -> Result<(), Rejected> {
        let (state, name) = (&*self.state, &container.spec.name);
        let to = state.storage(&order.storage).ok_or_else(|| not_found(Kind::Storage, &order.storage))?;
        self.can_leave(container)?;
        let is_cleared = |work: &Work| matches!(work, Work::Discard { container: id, .. } if *id == container.id);
        let is_twin = |from: &Arc<crate::Storage>| from.name != to.name && !to.mark.is_empty() && from.mark == to.mark;
        if state.move_of(container.id).is_some() || state.backups().runs.values().any(|run| is_cleared(&run.work)) {
            return Err(wrong_state(format!(
                "an earlier move of {name} has not ended; see `quoratectl operation list`"
            )));
        } else if state.has_files_on(container.id, &to.name, Some(order.node)) {
            return Err(wrong_state(format!("{name} is on storage {} already", to.name)));
        } else if state.storage(&container.spec.storage).is_some_and(is_twin) {
            return Err(invalid(
                "storage",
                reworded!("{} and {} are the same directory", was "{} and {} are the same folder", to.name, container.spec.storage),
            ));
        }
        self.check_pools(container, to)?;
        let moved = order.applied_to(container);
        self.has_port_left(&to.name)?;
        valid::spec(state, &moved.spec)?;
        self.check_size(&moved.spec, None)?;
        self.check_policy_on_lun(&moved.spec)?;
        self.check_member(&moved.spec)?;
        placement::feasible(state, &moved, order.node)
            .map_err(|rejection| super::containers::infeasible(container.id, order.node, &rejection))
    }

    /// Errs while both storages may be one pool. The move would then fail, and its undoing remove the only image.
    fn check_pools(&self, container: &Container, to: &crate::Storage) -> Result<(), Rejected> {
        let Some(from) = self.state.storage(&container.spec.storage) else { return Ok(()) };
        let are_pools = from.kind.is_rbd() && to.kind.is_rbd() && self.state.has_level(crate::level::KNOWN_POOLS);
        match [from, to].into_iter().find(|storage| are_pools && storage.mark.is_empty()) {
            Some(unknown) => Err(wrong_state(format!(
                "no node has reached the pool of storage {0} yet; see `quoratectl storage show {0}`",
                unknown.name
            ))),
            None => Ok(()),
        }
    }

    /// Errs if anything but the container itself needs its files where they are.
    fn can_leave(&self, container: &Container) -> Result<(), Rejected> {
        self.not_at_work(container)?;
        self.allows_jobs(container, Desired::Deleted)?;
        let Some(snapshot) = container.snapshots.first() else { return Ok(()) };
        let (name, is_replaced, snapshot) = (&container.spec.name, snapshot.replaced.is_some(), &snapshot.name);
        if is_replaced {
            return Err(wrong_state(format!(
                "snapshot {snapshot} holds what a restore has replaced, and cannot move; wait until it expires, or give \
                 those files up with `quoratectl snapshot delete {name} {snapshot}`"
            )));
        }
        Err(wrong_state(format!(
            "{name} has snapshots such as {snapshot}, which cannot move; clone or remove them first"
        )))
    }

    pub(super) fn begin_move(&mut self, order: &mut StorageMove) {
        let is_stopped = self.state.container(order.container).is_some_and(|it| it.desired == Desired::Stopped);
        (order.is_final, order.restarts) = (is_stopped, false);
    }

    /// Takes the first copy of a move as made, and stops the container for the last one.
    pub(super) fn stop_for_move(&mut self, run: Run, order: &StorageMove) {
        let restarts = self.state.container(order.container).is_some_and(|it| it.desired == Desired::Running);
        if restarts {
            let _ = self.set_desired(order.container, Desired::Stopped);
        }
        self.tell_of_run(&run, BackupNews::Begun, "has made a first copy, and stops the container for the rest");
        let work = Work::Move(Arc::new(StorageMove { is_final: true, restarts, ..order.clone() }));
        // The number of losses tells the attempts of a run apart.
        self.state.put_run(Run { work, losses: run.losses + 1, attempt: None, ..run });
    }

    /// Changes the storage after the last copy, or gives the copy up. Sets the fault of the run if that has failed.
    pub(super) fn end_move(&mut self, run: &mut Run, order: &StorageMove) {
        let container = self.container(order.container).ok();
        let switched =
            container.as_ref().filter(|_| run.fault.is_empty()).map(|it| self.switch_storage(it, run, order));
        if let Some(Err(why)) = &switched {
            run.fault = self.as_fault(why.clone());
        }
        let (storage, node, failed_move) = match (&container, switched) {
            (Some(before), Some(Ok(()))) => (&before.spec.storage, before.home, 0),
            _ => (&order.storage, Some(order.node), run.number),
        };
        self.discard(order.container, (storage, node), failed_move);
        self.state.drop_mirrors(order.container.into(), |on| on == storage);
        if order.restarts && container.is_some_and(|it| it.desired == Desired::Stopped && it.job.is_none()) {
            let _ = self.set_desired(order.container, Desired::Running);
        }
    }

    fn switch_storage(&mut self, container: &Container, run: &Run, order: &StorageMove) -> Result<(), Rejected> {
        if !container.rests() || run.attempt.is_none_or(|attempt| attempt.epoch != container.epoch) {
            return Err(wrong_state(format!("{} was started meanwhile", self.state.container_name(container.id))));
        }
        self.can_leave(container)?;
        self.state.storage(&order.storage).ok_or_else(|| not_found(Kind::Storage, &order.storage))?;
        self.put(order.applied_to(container));
        Ok(())
    }
}
