//! Work on volumes.
//! Rule: a container whose area is written or read stays stopped until the epoch of the job is closed or covered by a
//! receipt. A job that is lost with its node starts again on another; repeating it is always safe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, wrong_state};
use crate::command::reworded;
use crate::event::Event;
use crate::level::WAYS_BACK;
use crate::model::container::{Container, ContainerSpec, Desired, End, Exit, Placement, StartFailure, Unplaced};
use crate::model::decision::Trigger;
use crate::model::ids::{ContainerId, Epoch, Name, NodeId};
use crate::model::job::{Job, SNAPSHOTS_MAX, Snapshot};
use crate::model::names::Tell as _;
use crate::model::network::Attachment;
use crate::model::reason::Reason;
use crate::query::placement;

impl Step<'_> {
    pub(super) fn begin_job(&mut self, id: ContainerId, job: &Job) -> Outcome {
        let mut container = self.container(id)?;
        // This comes first, so that nobody stops a container for a restore that is refused anyway.
        if job.replaces_files() {
            self.may_replace(&container)?;
            self.check_room_for_copy(&container)?;
        }
        match job {
            // A backup or a rescue also fills a container that was never started.
            Job::Retrieve { .. } | Job::Rescue if container.epoch == Epoch(0) && container.rests() => {}
            Job::Rescue if container.is_in_rescue() => return Ok(Done::Container(id)),
            _ => self.at_rest(&container)?,
        }
        match job {
            Job::TakeSnapshot { name } => self.may_take(&container, name)?,
            Job::Restore { snapshot } => fits(&container, known(&container, snapshot)?)?,
            Job::RemoveSnapshot { name } => self.may_remove(&container, name)?,
            Job::Export { .. } => self.has_archives(&container.spec)?,
            Job::Rescue | Job::Repair => {
                if self.state.move_of(id).is_some() {
                    return Err(wrong_state(format!(
                        "{} is moving to another storage; try again afterwards",
                        container.spec.name
                    )));
                }
                self.keep_with_group(id);
                container = self.container(id)?;
            }
            Job::Retrieve { is_new: false, .. } => {
                self.check_retrieve(job)?;
                if let Some(lost) = self.lost_on_lun(&container)? {
                    self.give_up_on_lun(&container.spec.storage, lost);
                }
            }
            Job::Clone { .. } | Job::Import { .. } | Job::Retrieve { .. } | Job::Adopt { .. } | Job::MoveIn { .. } => {
                return Err(invalid("job", "a container begins with what it is given, or never has it"));
            }
        }
        if let Job::RemoveSnapshot { name } = job {
            // From here on the snapshot may be incomplete, whatever becomes of the job. The next job removes what is
            // left of it.
            container.snapshots = container.snapshots.iter().filter(|it| it.name != *name).cloned().collect();
        }
        if job.replaces_files() {
            self.keep_volume(&mut container);
        }
        let (name, job) = (container.spec.name.clone(), Arc::new(job.clone()));
        container.job = Some(Arc::clone(&job));
        container.start_failures = Arc::default();
        self.events.push(Event::JobBegun { container: id, name, job });
        self.unplace(container, Unplaced::Stopped);
        Ok(Done::Container(id))
    }

    pub(super) fn may_remove(&self, container: &Container, name: &Name) -> Result<(), Rejected> {
        let epoch = known(container, name)?.epoch;
        let Some(by) = self.state.snapshot_user(container.id, epoch) else { return Ok(()) };
        Err(Rejected::InUse { kind: Kind::Snapshot, what: name.as_str().into(), by })
    }

    pub(super) fn may_take(&self, container: &Container, name: &Name) -> Result<(), Rejected> {
        if container.snapshot(name).is_some() {
            let holder = container.spec.name.as_str().into();
            return Err(Rejected::NameTaken { kind: Kind::Snapshot, name: name.as_str().into(), holder });
        }
        if container.snapshots.iter().filter(|it| it.replaced.is_none()).count() >= SNAPSHOTS_MAX {
            let problem = format!("{} has {SNAPSHOTS_MAX} already; remove one first", container.spec.name);
            return Err(invalid("name", problem));
        }
        self.check_room_for_copy(container)
    }

    pub(super) fn clone_container(&mut self, source: ContainerId, snapshot: Option<&Name>, name: &Name) -> Outcome {
        let from = self.container(source)?;
        let snapshot = match snapshot {
            Some(snapshot) => {
                let snapshot = known(&from, snapshot)?;
                fits(&from, snapshot)?;
                Some(snapshot.epoch)
            }
            None if from.volume == crate::VolumeState::Missing => {
                return Err(wrong_state(format!(
                    "the volume of {} was missing at its last start; start it, or clone a snapshot",
                    from.spec.name
                )));
            }
            None => {
                self.at_rest(&from)?;
                None
            }
        };
        if from.desired == Desired::Deleted {
            return Err(wrong_state(format!("{} is being deleted", from.spec.name)));
        }
        // The copy gets addresses of its own, and no published ports, group, services or shared disks.
        let networks = from.spec.networks.iter().map(|it| Attachment {
            network: it.network.clone(),
            address: None,
            hardware: None,
            options: it.options.for_copy(),
        });
        let spec = ContainerSpec {
            name: name.clone(),
            networks: networks.collect(),
            ports: Arc::default(),
            group: None,
            is_protected: false,
            services: if self.has_new_rules() { Arc::default() } else { Arc::clone(&from.spec.services) },
            disks: Arc::default(),
            ..(*from.spec).clone()
        };
        // A local storage exists on one node only.
        let is_local = self.state.storage(&from.spec.storage).is_some_and(|storage| storage.kind.is_local());
        let home = from.home.filter(|_| is_local);
        self.create_with(&Arc::new(spec), &from.annotations, Job::Clone { source, snapshot }, home)
    }

    pub(super) fn import_container(
        &mut self,
        spec: &Arc<ContainerSpec>,
        annotations: &Arc<BTreeMap<String, String>>,
        archive: &Name,
    ) -> Outcome {
        self.has_archives(spec)?;
        self.create_with(spec, annotations, Job::Import { archive: archive.clone() }, None)
    }

    /// Errs if the storage has no folder in which an archive would stay within reach.
    fn has_archives(&self, spec: &ContainerSpec) -> Result<(), Rejected> {
        let Some(storage) = self.state.storage(&spec.storage).filter(|it| it.kind.has_devices()) else { return Ok(()) };
        Err(wrong_state(format!(
            "storage {} is of kind {}, which keeps no archives; use `quoratectl backup`, or `container move --storage`",
            storage.name,
            storage.kind.word()
        )))
    }

    /// Creates a stopped container that gets its data from `job`.
    pub(super) fn create_with(
        &mut self,
        spec: &Arc<ContainerSpec>,
        annotations: &Arc<BTreeMap<String, String>>,
        job: Job,
        home: Option<NodeId>,
    ) -> Outcome {
        let created = self.create_container(spec, annotations, Desired::Stopped)?;
        let Done::Container(id) = created else { return Ok(created) };
        let (name, job) = (spec.name.clone(), Arc::new(job));
        let container = Container { home, job: Some(Arc::clone(&job)), ..self.container(id)? };
        self.events.push(Event::JobBegun { container: id, name, job });
        self.put(container);
        Ok(created)
    }

    /// Errs unless the container is stopped and its area is not in use.
    fn at_rest(&self, container: &Container) -> Result<(), Rejected> {
        self.not_at_work(container)?;
        self.not_copied(container)?;
        let name = &container.spec.name;
        if container.epoch == Epoch(0) {
            return Err(wrong_state(
                reworded!("{name} was never started: it has no volume yet", was "{name} was never started: it has no private area yet"),
            ));
        }
        match container.rests() {
            true => Ok(()),
            false if container.desired == Desired::Stopped => {
                Err(wrong_state(format!("{name} is still being stopped; try again when it has stopped")))
            }
            false => Err(wrong_state(
                reworded!("{name} is {}; stop it first", was "{name} is wanted {}; stop it first", container.desired),
            )),
        }
    }

    pub(super) fn not_at_work(&self, container: &Container) -> Result<(), Rejected> {
        let Some(job) = &container.job else { return Ok(()) };
        let (name, job) = (&container.spec.name, job.told(self.state));
        let verb = if container.is_unborn() { "delete" } else { "stop" };
        Err(wrong_state(
            reworded!("{name}: {job} is under way; wait until it is done, or cancel it: `quoratectl container {verb} {name}`", was "{name}: {job} is under way; wait until it is done, or call it off: `quoratectl container {verb} {name}`"
            ),
        ))
    }

    fn not_copied(&self, container: &Container) -> Result<(), Rejected> {
        let reads = |copy: &&Arc<Container>| copy.copies() == Some((container.id, None));
        match self.state.copies_of(container.id).find(reads) {
            Some(copy) => Err(self.copied_for(container, copy)),
            None => Ok(()),
        }
    }

    fn copied_for(&self, container: &Container, copy: &Container) -> Rejected {
        let (name, copy) = (&container.spec.name, &copy.spec.name);
        wrong_state(
            reworded!("{name} is being copied for {copy}; wait until that is done, or cancel it: `quoratectl container delete {copy}`", was "{name} is being copied for {copy}; wait until that is done, or call it off: `quoratectl container delete {copy}`"
            ),
        )
    }

    /// Errs if a job in progress does not allow the desired state.
    pub(super) fn allows_jobs(&self, container: &Container, desired: Desired) -> Result<(), Rejected> {
        match desired {
            // Nobody is in a rescue that has no node, and its client may be gone.
            Desired::Running if container.is_in_rescue() && container.assignment().is_none() => {
                self.not_copied(container)
            }
            Desired::Running => self.not_at_work(container).and_then(|()| self.not_copied(container)),
            Desired::Stopped => Ok(()),
            Desired::Deleted => match self.state.copies_of(container.id).next() {
                Some(copy) => Err(self.copied_for(container, copy)),
                None => Ok(()),
            },
        }
    }

    /// Ends its job, if it has one; the node is told to stop. A new container without its data cannot do without the
    /// job.
    pub(super) fn call_off(&mut self, container: &mut Container) -> bool {
        if container.is_unborn() && container.desired != Desired::Deleted {
            return false;
        }
        self.end_file_restores(container, &Reason::RescueEnded);
        container.drop_snapshot_of_job(0);
        let Some(job) = container.job.take() else { return false };
        let name = container.spec.name.clone();
        self.events.push(Event::JobFailed { container: container.id, name, job, reason: Reason::JobCalledOff.into() });
        true
    }

    /// The node has closed the epoch of the job.
    pub(super) fn job_over(&mut self, mut container: Container, on: NodeId, end: &End) {
        match end {
            End::Done { bytes } => self.job_done(container, on, *bytes),
            // The node stopped everything, or did not see how the job ended. The job is repeated.
            End::Stopped | End::Exited(Exit::Unknown) => self.unplace(container, Unplaced::Stopped),
            End::StartFailed { reason } => self.job_not_begun(container, on, reason),
            End::Refused { reason } if container.spec.backup.is_drill && self.state.has_level(WAYS_BACK) => {
                self.drill_refused(container, reason)
            }
            End::Refused { reason } | End::Failed { reason } | End::VolumeMissing { reason } => {
                container.drop_snapshot_of_job(1);
                self.job_failed(container, Reason::Reported { text: Arc::clone(reason) })
            }
            End::Exited(_) | End::Unhealthy { .. } | End::HandedOver { .. } | End::NotResumed { .. } => {
                self.job_failed(container, Reason::Closed { end: end.clone() })
            }
        }
    }

    /// `on` could not start the job. Another node should, if there is one.
    fn job_not_begun(&mut self, container: Container, on: NodeId, reason: &Arc<str>) {
        let mut container = self.penalised(container, on, &Reason::Reported { text: Arc::clone(reason) });
        container.placement = Placement::Unplaced { since: self.index, reason: Unplaced::Stopped };
        let decision = placement::decide(self.state, &container, Trigger::Job, Some(on), &BTreeSet::new());
        if decision.chosen.is_none() || container.start_failures.len() >= StartFailure::KEPT {
            container.drop_snapshot_of_job(container.start_failures.len() as u64);
            return self.job_failed(container, Reason::Reported { text: Arc::clone(reason) });
        }
        self.unplace(container, Unplaced::Stopped);
    }

    fn job_done(&mut self, mut container: Container, on: NodeId, bytes: u64) {
        if let Some(epoch) = container.snapshot_of_job().map(|it| it.epoch) {
            container.confirm_replaced(epoch, bytes, self.state.clock());
        }
        let Some(job) = container.job.take() else { return self.unplace(container, Unplaced::Stopped) };
        // Only that node has the files that the job has made.
        let is_local = self.state.storage(&container.spec.storage).is_some_and(|storage| storage.kind.is_local());
        if is_local && (self.state.has_level(crate::level::BACKUPS) || matches!(*job, Job::Retrieve { .. })) {
            container.home.get_or_insert(on);
        }
        let kept = container.snapshots.iter().cloned();
        match &*job {
            Job::TakeSnapshot { name } => {
                let (name, taken) = (name.clone(), self.state.clock());
                let templates = container.spec.templates().cloned().collect();
                let epoch = container.epoch;
                let snapshot = Snapshot { name, epoch, taken, templates, bytes, is_smeared: false, replaced: None };
                container.snapshots = kept.chain([snapshot]).collect();
            }
            Job::Restore { .. }
            | Job::RemoveSnapshot { .. }
            | Job::Clone { .. }
            | Job::Export { .. }
            | Job::Import { .. }
            | Job::Retrieve { .. }
            | Job::Adopt { .. }
            | Job::MoveIn { .. }
            | Job::Rescue
            | Job::Repair => {}
        }
        let name = container.spec.name.clone();
        self.events.push(Event::JobDone { container: container.id, name, job, bytes });
        self.unplace(container, Unplaced::Stopped);
    }

    /// The node has not made the copy of a verification, as for lack of space. That says nothing about the backup.
    fn drill_refused(&mut self, mut copy: Container, reason: &Arc<str>) {
        let (id, name) = (copy.id, copy.spec.name.clone());
        let reason = Arc::new(Reason::Reported { text: Arc::clone(reason) });
        if let Some(job) = copy.job.take() {
            self.events.push(Event::JobFailed { container: id, name, job, reason: Arc::clone(&reason) });
        }
        self.unplace(copy, Unplaced::Stopped);
        self.drill_not_made(id, reason);
    }

    /// The job has failed for good. A container that was to begin with its result is removed.
    pub(super) fn job_failed(&mut self, mut container: Container, reason: Reason) {
        let reason = Arc::new(reason);
        let is_unborn = container.is_unborn();
        self.end_file_restores(&container, &reason);
        if let Some(job) = container.job.take() {
            let name = container.spec.name.clone();
            self.events.push(Event::JobFailed { container: container.id, name, job, reason: Arc::clone(&reason) });
        }
        if container.spec.backup.is_drill {
            let id = container.id;
            self.unplace(container, Unplaced::Stopped);
            return self.drill_failed(id, reason);
        }
        if is_unborn {
            container.desired = Desired::Deleted;
        }
        self.unplace(container, Unplaced::Stopped);
    }
}

/// Changes to other templates cannot be used here.
fn fits(container: &Container, snapshot: &Snapshot) -> Result<(), Rejected> {
    super::replaced::check_whole(snapshot)?;
    if container.spec.templates().eq(snapshot.templates.iter()) {
        return Ok(());
    }
    let over: Vec<&str> = snapshot.templates.iter().map(|name| name.as_str()).collect();
    let (name, its) = (&container.spec.name, &snapshot.name);
    Err(wrong_state(
        reworded!("{name} has other templates now than when snapshot {its} was taken; change it back to {} first", was "{name} has other templates by now than when snapshot {its} was taken: give it {} again first",
            over.join(" with ")
        ),
    ))
}

fn known<'a>(container: &'a Container, snapshot: &Name) -> Result<&'a Snapshot, Rejected> {
    let what = || format!("{snapshot} of {}", container.spec.name);
    container.snapshot(snapshot).ok_or_else(|| not_found(Kind::Snapshot, what()))
}
