//! Mounts and releases the shared disks of running containers, as their reservations say, and reports on them. Each
//! reservation has a number, and is mounted at most once: the number is in the journal before the mount begins. The
//! release is in the journal before it is reported. A container that does not release a disk in time is killed, and the
//! end of its epoch frees the disk.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use cluster::agent::{MountOrder, ToLeader, WantedDisk};
use cluster::{DiskAsk, DiskClaim, DiskFinding, DiskId, End, Moment, MountState, Name, Span, Urgency};
use planted::planted;

use crate::actual::Key;
use crate::agent::Agent;
use crate::interface::Effect;
use crate::journal::{DiskNote, MountNote, Record};
use crate::reports::Repeat;

/// Time that a release may take after the stop grace. In this time the driver kills the processes that use the disk,
/// and the kernel writes their cached data.
const UNMOUNT_WITHIN: Span = Span::seconds(15);

/// An order about one shared disk of one container. The driver carries them out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskStep {
    /// Write this line to the file `state` in the container. After the first `Show`, also send `Booted` and `Asked`.
    Show(String),
    /// Mount the disk and run the container's program `up`. Sends `Mounted` and then `Up`, or `Failed` if a part fails.
    Mount(MountOrder),
    /// End `up`, run the program `down` if there is a grace, and unmount. After `grace`, kill the processes that use
    /// the disk. Ends in `LetGo`. A second order may shorten the grace.
    Release { grace: Span },
    /// Do the job that the disk names. Ends in `JobOver`.
    Job,
    /// Wait until the job of an earlier agent has ended. Ends in `JobOver` with a fault.
    EndJob,
}

/// The result of a [`DiskStep`], or an event that no step has caused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskHappened {
    Booted,
    Asked(DiskAsk),
    Mounted,
    Up,
    /// The mount or `up` has failed. The disk may be mounted.
    Failed {
        fault: Arc<str>,
    },
    /// Nothing of this container uses the disk any more, and all is written.
    LetGo,
    JobOver {
        fault: Option<Arc<str>>,
    },
}

/// The shared disks of all running containers.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    attachments: BTreeMap<AttachmentKey, Attachment>,
    /// The newest report for the leader, and when it is sent next.
    report: Vec<(Name, DiskFinding)>,
    next_report: Option<Repeat>,
}

/// A container with its epoch, and one of its disks.
type AttachmentKey = (Key, DiskId);

/// One disk of one running epoch.
#[derive(Debug)]
struct Attachment {
    /// The newest order.
    wanted: Arc<WantedDisk>,
    /// A copy of the journal's note.
    note: DiskNote,
    /// The number of the journal's record that wrote the note.
    record: u64,
    step: Step,
    /// The driver was told to do the job of the note.
    is_job_running: bool,
    /// The number of a job that an earlier agent may have begun, or 0.
    inherited_job: u64,
    has_booted: bool,
    /// The container is to stop once it has released its disks.
    is_ending: bool,
    /// The newest request of a program in the container, with its serial number.
    ask: Option<(u64, DiskAsk)>,
    /// The line that was last ordered for the file `state` in the container.
    shown_line: String,
}

/// How far the mount of one reservation has come.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing is mounted.
    Idle,
    /// The reservation's number is being written to the journal. Nothing else has happened.
    Noting,
    Mounting,
    /// The disk is mounted, and the container's program `up` runs.
    Mounted,
    /// `up` has succeeded.
    Held,
    /// The disk must be released: `up` has failed, or an earlier agent ended in the middle of a mount or a release.
    Unsound {
        fault: Option<Arc<str>>,
    },
    /// The driver unmounts the disk. The container is killed if that has not succeeded by `until`.
    Releasing {
        until: Moment,
        urgency: Urgency,
        fault: Option<Arc<str>>,
    },
}

impl Attachment {
    /// Continues from the journal's `note`, which an earlier agent may have written.
    fn new(wanted: Arc<WantedDisk>, note: DiskNote) -> Attachment {
        let step = match note.mount {
            // Nobody knows how far the mount or the release has come, so the disk may be mounted.
            MountNote::Begun => Step::Unsound { fault: None },
            MountNote::Held => Step::Held,
            MountNote::LetGo { .. } => Step::Idle,
        };
        Attachment {
            has_booted: wanted.part.claim == DiskClaim::Asked,
            inherited_job: note.job,
            wanted,
            note,
            record: 0,
            step,
            is_job_running: false,
            is_ending: false,
            ask: None,
            shown_line: String::new(),
        }
    }

    /// Returns the line for the file `state`.
    fn state_line(&self) -> String {
        let number = self.note.number;
        match self.step {
            Step::Noting | Step::Mounting | Step::Mounted => format!("starting {number}"),
            Step::Held => format!("held {number}"),
            Step::Unsound { .. } | Step::Releasing { .. } => format!("stopping {number}"),
            Step::Idle => match &self.wanted.holder {
                Some((holder, number)) => format!("{holder} {number}"),
                None => "free".to_owned(),
            },
        }
    }

    /// Returns why the reservation in the note must be released, or `None` if it may be kept.
    fn reason_to_release(&self) -> Option<(Urgency, Arc<str>)> {
        let order = self.wanted.mount.as_ref().filter(|order| order.number == self.note.number);
        match order {
            Some(MountOrder { release: Some(release), .. }) => Some(release.clone()),
            Some(_) if !self.is_ending => None,
            // The container is to stop, or the leader no longer orders this reservation.
            _ => Some((Urgency::Gentle, "".into())),
        }
    }

    /// Returns the report about this disk. `durable` is the number of the last journal record that is on disk.
    fn finding(&self, (container, epoch): Key, durable: u64) -> DiskFinding {
        // A release or a job's result is reported only once it is in the journal on disk. After that report the leader
        // may give the disk to another container, so a restarted agent must not use it again.
        let is_durable = self.record <= durable;
        let mount_state = match (&self.step, &self.note.mount) {
            (_, MountNote::LetGo { fault }) if is_durable => Some(MountState::LetGo { fault: fault.clone() }),
            (Step::Mounted, _) => Some(MountState::Mounted),
            (Step::Held, _) => Some(MountState::Held),
            _ => None,
        };
        let has_had_reservation = self.note.number > 0;
        let mount = match mount_state {
            Some(state) if has_had_reservation => Some((self.note.number, state)),
            _ => None,
        };
        let job = match &self.note.job_outcome {
            Some(outcome) if is_durable => Some((self.note.job, outcome.clone().err())),
            _ => None,
        };
        let is_ready = self.has_booted && !self.is_ending;
        DiskFinding { container, epoch, is_ready, ask: self.ask, mount, job }
    }

    /// Whether no program works on the disk.
    fn is_at_rest(&self) -> bool {
        let is_mount_settled = matches!(self.step, Step::Idle | Step::Noting | Step::Held);
        is_mount_settled && !self.is_job_running && !self.is_ending
    }
}

/// Returns the range of attachments that has all disks of one container.
fn all_disks_of(key: Key) -> RangeInclusive<AttachmentKey> {
    (key, DiskId(0))..=(key, DiskId(u64::MAX))
}

impl Disks {
    /// Whether the container has begun to release its disks in order to stop. Such a stop cannot be cancelled.
    pub fn is_ending(&self, key: Key) -> bool {
        self.attachments.range(all_disks_of(key)).any(|(_, attachment)| attachment.is_ending)
    }

    /// Whether no program works on a disk of the container.
    pub fn are_at_rest(&self, key: Key) -> bool {
        self.attachments.range(all_disks_of(key)).all(|(_, attachment)| attachment.is_at_rest())
    }

    /// Repeats the report, because the leader has changed.
    pub fn repeat(&mut self, now: Moment) {
        if self.next_report.is_some() {
            self.next_report = Some(Repeat::at_once(now));
        }
    }
}

impl Agent {
    /// Takes over the newest orders for the disks of running containers.
    pub(crate) fn attach_disks(&mut self) {
        for item in self.desired.items() {
            let key = (item.container, item.epoch);
            let Some(spec) = self.desired.spec(item.spec) else { continue };
            if spec.disks.is_empty() || !self.actual.is_running(key) {
                continue;
            }
            for wanted in spec.disks.iter().filter(|wanted| wanted.mode != cluster::DiskMode::PassThrough) {
                if let Some(attachment) = self.disks.attachments.get_mut(&(key, wanted.id)) {
                    attachment.wanted = wanted.clone();
                } else {
                    let note = self.journal.disk(item.container, item.epoch, wanted.id);
                    self.disks.attachments.insert((key, wanted.id), Attachment::new(wanted.clone(), note));
                }
            }
        }
    }

    /// Marks all disks of a container for release, because it is to stop. Returns whether any is not released yet.
    pub(crate) fn begin_releasing_disks(&mut self, key: Key) -> bool {
        let mut has_any = false;
        for (_, attachment) in self.disks.attachments.range_mut(all_disks_of(key)) {
            attachment.is_ending = true;
            if attachment.step != Step::Idle {
                has_any = true;
            }
        }
        has_any
    }

    /// Takes an event from the driver. Ignores a result that does not belong to the present step.
    pub(crate) fn disk_happened(&mut self, now: Moment, at: AttachmentKey, event: DiskHappened) {
        let Some(mut attachment) = self.disks.attachments.remove(&at) else { return };
        match (event, attachment.step.clone()) {
            (DiskHappened::Booted, _) => attachment.has_booted = true,
            (DiskHappened::Asked(ask), _) => {
                // The serial number is the time since boot, so it keeps rising after a restart of the agent.
                let last_serial = attachment.ask.map_or(0, |(serial, _)| serial);
                let serial = now.0.max(last_serial + 1);
                attachment.ask = Some((serial, ask));
            }
            (DiskHappened::Mounted, Step::Mounting) => attachment.step = Step::Mounted,
            (DiskHappened::Up, Step::Mounted) => {
                attachment.step = Step::Held;
                attachment.note.mount = MountNote::Held;
                self.write_disk_note(at, &mut attachment);
            }
            (DiskHappened::Failed { fault }, Step::Mounting | Step::Mounted) => {
                attachment.step = Step::Unsound { fault: Some(fault) };
            }
            (DiskHappened::LetGo, Step::Releasing { fault, .. }) => {
                let number = attachment.note.number;
                self.end_reservation(at, &mut attachment, number, fault);
            }
            (DiskHappened::JobOver { fault }, _) if attachment.is_job_running => {
                attachment.is_job_running = false;
                attachment.note.job_outcome = match fault {
                    Some(fault) => Some(Err(fault)),
                    None => Some(Ok(())),
                };
                self.write_disk_note(at, &mut attachment);
            }
            _ => {}
        }
        self.disks.attachments.insert(at, attachment);
    }

    /// Takes the next step for every disk, and makes the report.
    pub(crate) fn tend_disks(&mut self, now: Moment) {
        let mut attachments = std::mem::take(&mut self.disks.attachments);
        // Forget the disks of closed epochs, because the closing frees them. The disks of an epoch that is still
        // stopping stay in the report, so that the leader can reassign a released disk sooner.
        attachments.retain(|(key, _), _| self.actual.get(*key).is_some());
        for (at, attachment) in &mut attachments {
            self.tend_attachment(now, *at, attachment);
        }

        let mut report = Vec::new();
        for ((key, _), attachment) in &attachments {
            let name = attachment.wanted.part.disk.clone();
            report.push((name, attachment.finding(*key, self.durable)));
        }
        if report != self.disks.report {
            self.disks.next_report = if report.is_empty() { None } else { Some(Repeat::at_once(now)) };
            self.disks.report = report;
        }
        self.disks.attachments = attachments;
    }

    /// Orders the next steps for one disk from the driver.
    fn tend_attachment(&mut self, now: Moment, at: AttachmentKey, attachment: &mut Attachment) {
        let (key @ (container, epoch), _) = at;
        if !self.actual.is_running(key) {
            attachment.is_ending = true;
            return;
        }
        // A frozen container can run neither `up` nor `down`.
        if self.is_paused(key) {
            return;
        }

        let mount_step = self.tend_mount(now, at, attachment);
        let job_step = self.tend_job(now, at, attachment);
        let line = attachment.state_line();
        let mut show_step = None;
        if line != attachment.shown_line {
            attachment.shown_line = line.clone();
            show_step = Some(DiskStep::Show(line));
        }

        // `tend_mount` may have killed the container.
        if !self.actual.is_running(key) {
            return;
        }
        for step in [show_step, mount_step, job_step].into_iter().flatten() {
            self.out.push(Effect::Disk { container, epoch, disk: attachment.wanted.clone(), step });
        }
    }

    /// Moves the mount one step towards the leader's order. Returns the step for the driver, if one is needed.
    fn tend_mount(&mut self, now: Moment, key: AttachmentKey, attachment: &mut Attachment) -> Option<DiskStep> {
        let release_reason = attachment.reason_to_release();
        match attachment.step {
            Step::Idle => {
                self.take_reservation(now, key, attachment);
                None
            }
            // The driver has not heard of this reservation, so there is nothing to unmount.
            Step::Noting if release_reason.is_some() => {
                self.end_reservation(key, attachment, attachment.note.number, None);
                None
            }
            Step::Noting => {
                // The number must be on disk before the mount, or the next agent could mount it a second time.
                let is_number_durable = attachment.record <= self.durable;
                if !is_number_durable || !self.may_use_disks(now) {
                    return None;
                }
                attachment.step = Step::Mounting;
                attachment.wanted.mount.clone().map(DiskStep::Mount)
            }
            Step::Mounting | Step::Mounted | Step::Held if release_reason.is_none() => None,
            Step::Mounting | Step::Mounted | Step::Held | Step::Unsound { .. } | Step::Releasing { .. } => {
                self.tend_release(now, key, attachment, release_reason)
            }
        }
    }

    /// Whether a mount or a job may begin. That needs a lease and a desired set: if either is missing, the disk may
    /// already belong to another node.
    fn may_use_disks(&self, now: Moment) -> bool {
        self.may_start(now) && self.desired.is_known()
    }

    /// Writes the number of a new reservation to the journal.
    fn take_reservation(&mut self, now: Moment, at: AttachmentKey, attachment: &mut Attachment) {
        let Some(order) = attachment.wanted.mount.clone() else { return };
        // Ignore a reservation that the journal already has. It may have been released, and another container may hold
        // the disk by now.
        let is_new = order.number > attachment.note.number
            || (planted!("number-mounted-twice") && attachment.record <= self.durable);
        if !is_new {
            return;
        }

        if order.release.is_some() || attachment.is_ending {
            // The leader waits for the end of a reservation even if it was never mounted.
            self.end_reservation(at, attachment, order.number, None);
        } else if self.may_use_disks(now) {
            attachment.step = Step::Noting;
            attachment.note.number = order.number;
            attachment.note.mount = MountNote::Begun;
            self.write_disk_note(at, attachment);
        }
    }

    /// Begins or hastens the release of a disk that may be mounted, or kills the container that holds it.
    fn tend_release(
        &mut self,
        now: Moment,
        at: AttachmentKey,
        attachment: &mut Attachment,
        release: Option<(Urgency, Arc<str>)>,
    ) -> Option<DiskStep> {
        let (key, _) = at;
        // Nothing can be unmounted from a storage that is lost. The end of the epoch frees the disk instead.
        if release.is_some() && self.outages.has_lost(&attachment.wanted) {
            if attachment.is_ending {
                self.kill(now, key, End::Stopped);
            } else {
                let reason = format!("the storage of disk {} is lost", attachment.wanted.part.disk);
                self.kill_unhealthy(now, key, reason.into());
            }
            return None;
        }
        if let Some((Urgency::End, reason)) = release {
            self.kill_unhealthy(now, key, reason);
            return None;
        }

        let ordered_urgency = release.map(|(urgency, _)| urgency);
        match attachment.step.clone() {
            // The release has timed out, and the disk may still be mounted. Only killing the container frees it.
            Step::Releasing { until, .. } if until <= now => {
                let reason = format!("it did not release disk {}", attachment.wanted.part.disk);
                self.kill_unhealthy(now, key, reason.into());
                None
            }
            Step::Releasing { urgency: Urgency::Gentle, fault, .. } if ordered_urgency == Some(Urgency::Now) => {
                self.begin_release(now, at, attachment, Urgency::Now, fault)
            }
            Step::Unsound { fault } => self.begin_release(now, at, attachment, Urgency::Gentle, fault),
            Step::Mounting | Step::Mounted | Step::Held => {
                self.begin_release(now, at, attachment, ordered_urgency?, None)
            }
            Step::Idle | Step::Noting | Step::Releasing { .. } => None,
        }
    }

    fn begin_release(
        &mut self,
        now: Moment,
        at: AttachmentKey,
        attachment: &mut Attachment,
        urgency: Urgency,
        fault: Option<Arc<str>>,
    ) -> Option<DiskStep> {
        let (key, _) = at;
        let grace = if urgency == Urgency::Gentle { self.actual.get(key)?.stop_grace } else { Span::ZERO };
        attachment.step = Step::Releasing { until: now + grace + UNMOUNT_WITHIN, urgency, fault };
        // Write `Begun`, so that a restarted agent finishes the release. With `LetGo`, the leader could reassign a disk
        // that is still mounted.
        attachment.note.mount =
            if planted!("disk-free-before-unmount") { MountNote::LetGo { fault: None } } else { MountNote::Begun };
        self.write_disk_note(at, attachment);
        Some(DiskStep::Release { grace })
    }

    /// Writes to the journal that the reservation `number` is over. The disk must not be mounted.
    fn end_reservation(
        &mut self,
        at: AttachmentKey,
        attachment: &mut Attachment,
        number: u64,
        fault: Option<Arc<str>>,
    ) {
        attachment.step = Step::Idle;
        attachment.note.number = number;
        attachment.note.mount = MountNote::LetGo { fault };
        self.write_disk_note(at, attachment);
    }

    /// Writes a newly ordered job to the journal. Once that record is on disk, returns the driver's step for the job.
    ///
    /// Each job begins at most once. A restore that ran again could overwrite the data of a later holder of the disk.
    fn tend_job(&mut self, now: Moment, at: AttachmentKey, attachment: &mut Attachment) -> Option<DiskStep> {
        let ordered_job = attachment.wanted.job.as_ref()?.number;
        let is_new_job = ordered_job > attachment.note.job;
        if is_new_job {
            attachment.note.job = ordered_job;
            attachment.note.job_outcome = None;
            self.write_disk_note(at, attachment);
        }

        let is_order_outdated = ordered_job < attachment.note.job;
        let is_finished = attachment.note.job_outcome.is_some();
        if is_order_outdated || is_finished || attachment.is_job_running {
            return None;
        }
        // The job's number must be on disk before the job begins. Otherwise a restarted agent would begin it again.
        let is_number_durable = attachment.record <= self.durable;
        if !is_number_durable || !self.may_use_disks(now) {
            return None;
        }

        attachment.is_job_running = true;
        // If an earlier agent may have begun the job, the driver must only wait for it to end.
        let may_have_begun_before = ordered_job == attachment.inherited_job;
        if may_have_begun_before { Some(DiskStep::EndJob) } else { Some(DiskStep::Job) }
    }

    /// Writes the attachment's note to the journal, and remembers the number of that record.
    fn write_disk_note(&mut self, at: AttachmentKey, attachment: &mut Attachment) {
        let ((container, epoch), disk) = at;
        attachment.record = self.write(Record::Disk { container, epoch, disk, note: attachment.note.clone() });
    }

    /// Sends the report about the disks, if it is due.
    pub(crate) fn tell_disks(&mut self, now: Moment) {
        let Some(repeat) = &mut self.disks.next_report else { return };
        if now < repeat.due {
            return;
        }
        repeat.mark_sent(now);
        let report = ToLeader::Disks { incarnation: self.journal.incarnation, findings: self.disks.report.clone() };
        self.out.push(Effect::ToLeader(report));
    }

    /// Returns when `tell_disks` has to run next.
    pub(crate) fn next_disk_report(&self) -> Option<Moment> {
        self.disks.next_report.map(|repeat| repeat.due)
    }

    /// Returns the next time at which a release times out, so that the container that holds the disk is killed.
    pub(crate) fn next_release_deadline(&self, now: Moment) -> Option<Moment> {
        let deadlines = self.disks.attachments.values().filter_map(|attachment| match attachment.step {
            Step::Releasing { until, .. } if until > now => Some(until),
            _ => None,
        });
        deadlines.min()
    }
}
