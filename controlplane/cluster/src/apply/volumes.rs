//! Follows whether the volume of a container is blank, used or missing, and which templates it has had.
//! Rule: only an operator makes a used volume blank again.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Outcome, Step, wrong_state};
use crate::level::V0_7;
use crate::model::container::{Container, ContainerSpec, Desired, End, Exit, Observed, Unplaced};
use crate::model::ids::{ContainerId, Epoch, Name, NodeId};
use crate::model::job::Job;
use crate::model::time::Span;
use crate::model::volume::VolumeState;

/// First wait before a missing volume is looked for again. It doubles, because each look costs log entries and events.
const LOOK_AFTER_SECONDS: u64 = 5;
/// So the longest wait is 160 s.
const DOUBLINGS_MAX: u32 = 5;

impl Step<'_> {
    /// Returns the state of the volume of `container` as it gets a new epoch.
    pub(super) fn volume_at_assignment(&self, container: &Container) -> VolumeState {
        let is_first = container.epoch == Epoch(0) && self.state.has_level(V0_7);
        if is_first { VolumeState::Blank } else { container.volume }
    }

    /// Returns the state of the volume of `container` after its node has reported `observed`.
    pub(super) fn volume_after(&self, container: &Container, observed: &Observed) -> VolumeState {
        let end = match observed {
            // A job runs before its files exist.
            Observed::Running if container.job.is_none() || container.is_in_rescue() => return VolumeState::Used,
            Observed::Starting | Observed::Running | Observed::Stopping => return container.volume,
            Observed::Closed { end } => end,
        };
        // The first such report after `start_afresh` may be that of a start which was under way.
        let is_just_given_up = container.volume == VolumeState::Blank && container.failure_history().start_retries == 0;
        match (end, container.job.as_deref()) {
            (End::VolumeMissing { .. }, _) if !is_just_given_up => VolumeState::Missing,
            (End::Done { .. }, Some(job)) if container.volume != VolumeState::Blank || self.brings_files(job) => {
                VolumeState::Used
            }
            (End::Exited(Exit::Unknown), _) => container.volume,
            // The report that it runs was lost.
            (End::Exited(_) | End::Unhealthy { .. } | End::HandedOver { .. }, None) => VolumeState::Used,
            _ => container.volume,
        }
    }

    /// Whether `job` leaves files in a volume that was blank.
    fn brings_files(&self, job: &Job) -> bool {
        match job {
            Job::TakeSnapshot { .. } | Job::Restore { .. } | Job::RemoveSnapshot { .. } | Job::Export { .. } => false,
            Job::Clone { source, .. } => self.state.container(*source).is_none_or(|source| source.has_used_volume()),
            Job::Import { .. } | Job::Retrieve { .. } | Job::Adopt { .. } | Job::MoveIn { .. } => true,
            Job::Rescue | Job::Repair => true,
        }
    }

    /// Returns [`Container::former_templates`] after `container` has changed to `spec`.
    pub(super) fn former_templates(&self, container: &Container, spec: &ContainerSpec) -> Arc<[Name]> {
        let is_same = container.spec.templates().eq(spec.templates());
        if is_same || !container.has_used_volume() || !self.state.has_level(V0_7) {
            return Arc::clone(&container.former_templates);
        }
        let all: BTreeSet<&Name> = container.former_templates.iter().chain(container.spec.templates()).collect();
        all.into_iter().filter(|name| !spec.templates().any(|kept| kept == *name)).cloned().collect()
    }

    /// Lets `container` wait for its volume. That costs no budget, and the node is not blamed.
    pub(super) fn await_volume(&mut self, container: Container, on: NodeId, reason: &Arc<str>) {
        let now = self.state.clock();
        let container = container.with_failure_history(|history| {
            let wait = Span::seconds(LOOK_AFTER_SECONDS << history.start_retries.min(DOUBLINGS_MAX));
            history.not_before = now.after(wait);
            history.start_retries = history.start_retries.saturating_add(1);
        });
        self.unplace(container, Unplaced::StartFailed { on, reason: Arc::clone(reason) });
    }

    /// Starts a container whose volume is missing. If the volume has returned meanwhile, the node uses it.
    pub(super) fn start_afresh(&mut self, id: ContainerId) -> Outcome {
        let container = self.container(id)?;
        if container.volume != VolumeState::Missing {
            let name = &container.spec.name;
            return Err(wrong_state(format!("the volume of {name} is not known to be missing; start it as usual")));
        }
        let lost = self.lost_on_lun(&container)?;
        self.set_desired(id, Desired::Running)?;
        if let Some(lost) = lost {
            self.give_up_on_lun(&container.spec.storage, lost);
        }
        let container = self.container(id)?.with_failure_history(|history| history.start_retries = 0);
        self.put(Container { volume: VolumeState::Blank, ..container });
        Ok(super::Done::Container(id))
    }
}
