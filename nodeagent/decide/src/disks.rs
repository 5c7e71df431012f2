//! Mounts and releases the shared disks of running containers, as their reservations say, and reports on them.
//! A number is mounted at most once: the journal has it before the mount, and has its end before that is reported.
//! A holder that does not let go in time is killed, and the end of its epoch frees the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{MountOrder, ToLeader, WantedDisk};
use cluster::{DiskAsk, DiskClaim, DiskFinding, DiskId, End, Moment, MountState, Name, Span, Urgency};
use planted::planted;

use crate::actual::{Key, Phase};
use crate::agent::Agent;
use crate::interface::Effect;
use crate::journal::{DiskNote, MountNote, Record};
use crate::reports::Repeat;

/// Time beyond the stop grace in which the driver kills the users of a disk and the kernel writes what they left.
const UNMOUNT_WITHIN: Span = Span::seconds(15);

/// An order about one shared disk of one container. The driver carries them out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskStep {
    /// Write this line to the file `state` inside. From the first of these on, send `Booted` and `Asked`.
    Show(String),
    /// Mount the disk and run `up`. Sends `Mounted`, then `Up`, or else `Failed`.
    Mount(MountOrder),
    /// End `up`, run `down` if there is a grace, and unmount; after `grace` kill what uses the disk. Ends in `LetGo`.
    /// Another order may come with a shorter grace, which then counts.
    Release { grace: Span },
    /// Do the job that the disk names. Ends in `JobOver`.
    Job,
    /// Wait until the job of an earlier agent has ended. Ends in `JobOver` with a fault.
    EndJob,
}

/// The result of a [`DiskStep`], or an event without one.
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

#[derive(Debug, Default)]
pub(crate) struct Disks {
    attachments: BTreeMap<(Key, DiskId), Attachment>,
    report: Vec<(Name, DiskFinding)>,
    owed: Option<Repeat>,
}

/// One disk of one running epoch.
#[derive(Debug)]
struct Attachment {
    /// The newest order.
    wanted: Arc<WantedDisk>,
    /// A copy of the journal's note, and the record that wrote it.
    note: DiskNote,
    record: u64,
    step: Step,
    /// The driver was told to do the job of the note.
    is_working: bool,
    /// The number of a job that an earlier agent may have begun, or 0.
    earlier_job: u64,
    has_booted: bool,
    /// The container is to stop once it has let go.
    is_ending: bool,
    ask: Option<(u64, DiskAsk)>,
    shown: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing is mounted.
    Idle,
    /// The number is being written. Nothing else has happened.
    Noting,
    Mounting,
    /// `up` runs.
    Mounted,
    Held,
    /// It must be released, because `up` has failed, or because an earlier agent ended midway.
    Unsound {
        fault: Option<Arc<str>>,
    },
    Releasing {
        until: Moment,
        urgency: Urgency,
        fault: Option<Arc<str>>,
    },
}

impl Attachment {
    fn new(wanted: Arc<WantedDisk>, note: DiskNote) -> Attachment {
        let step = match note.mount {
            MountNote::Begun => Step::Unsound { fault: None },
            MountNote::Held => Step::Held,
            MountNote::LetGo { .. } => Step::Idle,
        };
        let has_booted = wanted.part.claim == DiskClaim::Asked;
        let (record, is_working, is_ending, ask, shown) = Default::default();
        Attachment { earlier_job: note.job, wanted, note, record, step, is_working, has_booted, is_ending, ask, shown }
    }

    /// Returns the line for the file `state`.
    fn line(&self) -> String {
        let number = self.note.number;
        match (&self.step, &self.wanted.holder) {
            (Step::Noting | Step::Mounting | Step::Mounted, _) => format!("starting {number}"),
            (Step::Held, _) => format!("held {number}"),
            (Step::Unsound { .. } | Step::Releasing { .. }, _) => format!("stopping {number}"),
            (Step::Idle, Some((holder, number))) => format!("{holder} {number}"),
            (Step::Idle, None) => "free".to_owned(),
        }
    }

    /// Returns its report. Ends are left out until they are on disk.
    fn finding(&self, (container, epoch): Key, durable: u64) -> DiskFinding {
        let is_durable = self.record <= durable;
        let mount = match (&self.step, &self.note.mount) {
            (_, MountNote::LetGo { fault }) if is_durable => Some(MountState::LetGo { fault: fault.clone() }),
            (Step::Mounted, _) => Some(MountState::Mounted),
            (Step::Held, _) => Some(MountState::Held),
            _ => None,
        };
        let job = self.note.job_outcome.clone().filter(|_| is_durable).map(|outcome| (self.note.job, outcome.err()));
        let mount = mount.filter(|_| self.note.number > 0).map(|mount| (self.note.number, mount));
        DiskFinding { container, epoch, is_ready: self.has_booted && !self.is_ending, ask: self.ask, mount, job }
    }
}

impl Disks {
    /// Whether the container has begun to let go of its disks in order to stop. There is no way back.
    pub fn is_ending(&self, key: Key) -> bool {
        self.attachments.range((key, DiskId(0))..=(key, DiskId(u64::MAX))).any(|(_, attachment)| attachment.is_ending)
    }

    /// Whether no program works on a disk of the container.
    pub fn are_at_rest(&self, key: Key) -> bool {
        let mut attachments = self.attachments.range((key, DiskId(0))..=(key, DiskId(u64::MAX)));
        attachments
            .all(|(_, it)| matches!(it.step, Step::Idle | Step::Noting | Step::Held) && !it.is_working && !it.is_ending)
    }

    /// Repeats the report, because the leader has changed.
    pub fn repeat(&mut self, now: Moment) {
        self.owed = self.owed.map(|_| Repeat::at_once(now));
    }
}

impl Agent {
    /// Takes over the newest orders for the disks of running containers.
    pub(crate) fn attach_disks(&mut self) {
        for item in self.desired.items() {
            let key = (item.container, item.epoch);
            let Some(spec) = self.desired.spec(item.spec).filter(|spec| !spec.disks.is_empty()) else { continue };
            if !self.actual.get(key).is_some_and(|work| work.phase == Phase::Running) {
                continue;
            }
            for wanted in spec.disks.iter().filter(|wanted| wanted.mode != cluster::DiskMode::PassThrough) {
                let fresh = || Attachment::new(wanted.clone(), self.journal.disk(key.0, key.1, wanted.id));
                self.disks.attachments.entry((key, wanted.id)).or_insert_with(fresh).wanted = wanted.clone();
            }
        }
    }

    /// Makes a container that is to stop let go of its disks. Returns whether it still has any.
    pub(crate) fn releases_first(&mut self, key: Key) -> bool {
        let attachments = self.disks.attachments.range_mut((key, DiskId(0))..=(key, DiskId(u64::MAX)));
        attachments.fold(false, |has_any, (_, attachment)| {
            attachment.is_ending = true;
            has_any || attachment.step != Step::Idle
        })
    }

    pub(crate) fn disk_happened(&mut self, now: Moment, at: (Key, DiskId), what: DiskHappened) {
        let Some(mut attachment) = self.disks.attachments.remove(&at) else { return };
        match (what, attachment.step.clone()) {
            (DiskHappened::Booted, _) => attachment.has_booted = true,
            // The clock of this boot serves as serial number, because it outlives the agent.
            (DiskHappened::Asked(ask), _) => {
                attachment.ask = Some((now.0.max(attachment.ask.map_or(0, |it| it.0) + 1), ask))
            }
            (DiskHappened::Mounted, Step::Mounting) => attachment.step = Step::Mounted,
            (DiskHappened::Up, Step::Mounted) => {
                attachment.step = Step::Held;
                self.note_disk(at, &mut attachment, |note| note.mount = MountNote::Held);
            }
            (DiskHappened::Failed { fault }, Step::Mounting | Step::Mounted) => {
                attachment.step = Step::Unsound { fault: Some(fault) };
            }
            (DiskHappened::LetGo, Step::Releasing { fault, .. }) => {
                let number = attachment.note.number;
                self.let_go(at, &mut attachment, number, fault);
            }
            (DiskHappened::JobOver { fault }, _) if attachment.is_working => {
                attachment.is_working = false;
                self.note_disk(at, &mut attachment, |note| note.job_outcome = Some(fault.map_or(Ok(()), Err)));
            }
            _ => {}
        }
        self.disks.attachments.insert(at, attachment);
    }

    /// Takes the next step for every disk, and makes the report.
    pub(crate) fn tend_disks(&mut self, now: Moment) {
        let mut attachments = std::mem::take(&mut self.disks.attachments);
        // The closing of an epoch says all about its disks. A report before that may hand one on sooner.
        attachments.retain(|(key, _), _| self.actual.get(*key).is_some());
        for (at, attachment) in &mut attachments {
            if self.actual.get(at.0).is_some_and(|work| work.phase == Phase::Running) {
                if self.is_paused(at.0) {
                    continue;
                }
                let steps = [self.tend_mount(now, *at, attachment), self.tend_job(now, *at, attachment)];
                let line = attachment.line();
                let show =
                    (std::mem::replace(&mut attachment.shown, line.clone()) != line).then_some(DiskStep::Show(line));
                let is_running = self.actual.get(at.0).is_some_and(|work| work.phase == Phase::Running);
                for step in show.into_iter().chain(steps.into_iter().flatten()).filter(|_| is_running) {
                    self.out.push(Effect::Disk {
                        container: at.0.0,
                        epoch: at.0.1,
                        disk: attachment.wanted.clone(),
                        step,
                    });
                }
            } else {
                attachment.is_ending = true;
            }
        }
        let found = |(at, attachment): (&(Key, DiskId), &Attachment)| {
            (attachment.wanted.part.disk.clone(), attachment.finding(at.0, self.durable))
        };
        let report: Vec<_> = attachments.iter().map(found).collect();
        if report != self.disks.report {
            self.disks.owed = (!report.is_empty()).then(|| Repeat::at_once(now));
            self.disks.report = report;
        }
        self.disks.attachments = attachments;
    }

    fn tend_mount(&mut self, now: Moment, at: (Key, DiskId), attachment: &mut Attachment) -> Option<DiskStep> {
        let order = attachment.wanted.mount.clone();
        let own = order.as_ref().filter(|order| order.number == attachment.note.number);
        // The reason to let go of the number in the note.
        let release = match own.map(|order| order.release.clone()) {
            Some(None) if !attachment.is_ending => None,
            Some(Some(release)) => Some(release),
            _ => Some((Urgency::Gentle, "".into())),
        };
        match (attachment.step.clone(), release) {
            (Step::Idle, _) => {
                let is_new = |order: &MountOrder| {
                    order.number > attachment.note.number
                        || planted!("number-mounted-twice") && attachment.record <= self.durable
                };
                let order = order.filter(is_new)?;
                if order.release.is_some() || attachment.is_ending {
                    self.let_go(at, attachment, order.number, None);
                } else if self.may_start(now) && self.desired.is_known() {
                    attachment.step = Step::Noting;
                    self.note_disk(at, attachment, |note| (note.number, note.mount) = (order.number, MountNote::Begun));
                }
                None
            }
            (Step::Noting, Some(_)) => {
                self.let_go(at, attachment, attachment.note.number, None);
                None
            }
            (Step::Noting, None)
                if attachment.record <= self.durable && self.may_start(now) && self.desired.is_known() =>
            {
                attachment.step = Step::Mounting;
                order.map(DiskStep::Mount)
            }
            (Step::Noting | Step::Mounting | Step::Mounted | Step::Held, None) => None,
            // Nothing can be unmounted now. The end of the epoch frees the disk.
            (_, Some(_)) if self.outages.has_lost(&attachment.wanted) && attachment.is_ending => {
                self.kill(now, at.0, End::Stopped);
                None
            }
            (_, Some(_)) if self.outages.has_lost(&attachment.wanted) => self.end_holder(
                now,
                at.0,
                format!("the storage of disk {} is lost", attachment.wanted.part.disk).into(),
            ),
            (_, Some((Urgency::End, reason))) => self.end_holder(now, at.0, reason),
            (Step::Releasing { until, .. }, _) if until <= now => {
                self.end_holder(now, at.0, format!("it did not release disk {}", attachment.wanted.part.disk).into())
            }
            (Step::Releasing { urgency: Urgency::Gentle, fault, .. }, Some((Urgency::Now, _))) => {
                self.release(now, at, attachment, Urgency::Now, fault)
            }
            (Step::Releasing { .. }, _) => None,
            (Step::Unsound { fault }, _) => self.release(now, at, attachment, Urgency::Gentle, fault),
            (Step::Mounting | Step::Mounted | Step::Held, Some((urgency, _))) => {
                self.release(now, at, attachment, urgency, None)
            }
        }
    }

    fn release(
        &mut self,
        now: Moment,
        at: (Key, DiskId),
        attachment: &mut Attachment,
        urgency: Urgency,
        fault: Option<Arc<str>>,
    ) -> Option<DiskStep> {
        let grace = if urgency == Urgency::Gentle { self.actual.get(at.0)?.stop_grace } else { Span::ZERO };
        attachment.step = Step::Releasing { until: now + grace + UNMOUNT_WITHIN, urgency, fault };
        let mount =
            if planted!("disk-free-before-unmount") { MountNote::LetGo { fault: None } } else { MountNote::Begun };
        self.note_disk(at, attachment, |note| note.mount = mount);
        Some(DiskStep::Release { grace })
    }

    fn let_go(&mut self, at: (Key, DiskId), attachment: &mut Attachment, number: u64, fault: Option<Arc<str>>) {
        attachment.step = Step::Idle;
        self.note_disk(at, attachment, |note| (note.number, note.mount) = (number, MountNote::LetGo { fault }));
    }

    fn end_holder(&mut self, now: Moment, key: Key, reason: Arc<str>) -> Option<DiskStep> {
        self.kill_unhealthy(now, key, reason);
        None
    }

    /// A job is begun once, too: a late restore would replace what a later holder has written.
    fn tend_job(&mut self, now: Moment, at: (Key, DiskId), attachment: &mut Attachment) -> Option<DiskStep> {
        let number = attachment.wanted.job.as_ref()?.number;
        if number > attachment.note.job {
            self.note_disk(at, attachment, |note| (note.job, note.job_outcome) = (number, None));
        }
        let is_open = number == attachment.note.job && attachment.note.job_outcome.is_none() && !attachment.is_working;
        attachment.is_working |=
            is_open && attachment.record <= self.durable && self.may_start(now) && self.desired.is_known();
        (is_open && attachment.is_working).then_some(if number == attachment.earlier_job {
            DiskStep::EndJob
        } else {
            DiskStep::Job
        })
    }

    fn note_disk(&mut self, at: (Key, DiskId), attachment: &mut Attachment, change: impl FnOnce(&mut DiskNote)) {
        change(&mut attachment.note);
        let ((container, epoch), disk) = at;
        attachment.record = self.write(Record::Disk { container, epoch, disk, note: attachment.note.clone() });
    }

    pub(crate) fn tell_disks(&mut self, now: Moment) {
        let Some(owed) = self.disks.owed.as_mut().filter(|owed| owed.due <= now) else { return };
        owed.said(now);
        let (incarnation, findings) = (self.journal.incarnation, self.disks.report.clone());
        self.out.push(Effect::ToLeader(ToLeader::Disks { incarnation, findings }));
    }

    pub(crate) fn next_disk_report(&self) -> Option<Moment> {
        self.disks.owed.map(|owed| owed.due)
    }

    /// Returns the earliest time at which a holder is killed.
    pub(crate) fn next_release(&self, now: Moment) -> Option<Moment> {
        let until = |attachment: &Attachment| {
            if let Step::Releasing { until, .. } = attachment.step { Some(until) } else { None }
        };
        self.disks.attachments.values().filter_map(until).filter(|until| *until > now).min()
    }
}
