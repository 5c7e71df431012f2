//! Checks commands that need room against the reserve for failed nodes, on a thread of its own. Each command gets a
//! reservation, or the gap that it would open. Commands that arrive during a check are checked together in the next
//! one: thousands at once cost a few checks of the whole cluster, and none waits long behind slow ones. The thread also
//! looks for what alarms report: the gap, and containers that no other node could take.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use cluster::planner::{Gap, gap, weigh};
use cluster::query::placement::{NoStandby, without_standby};
use cluster::{Command, Revision};
use tokio::sync::{oneshot, watch};

use super::fencing::Fences;
use super::handle::View;

/// Maximum age of an alarm.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time that one check should take at most, because further commands wait that long for theirs.
const MOMENT: Duration = Duration::from_millis(200);
/// Number of commands in the first check.
const TOGETHER: usize = 8;

#[derive(Clone)]
pub struct AdmissionCheck {
    jobs: Sender<Job>,
    last: Arc<AtomicU64>,
    cover: watch::Receiver<Cover>,
    fences: Fences,
}

/// The result of the last look at what the loss of a node would leave without a place.
#[derive(Clone, Default)]
struct Cover {
    revision: Revision,
    gap: Option<Gap>,
    without_standby: Arc<[NoStandby]>,
}

enum Job {
    Weigh(Asking),
    Over { number: u64 },
}

struct Asking {
    command: Command,
    place: CapacityHold,
    reply: oneshot::Sender<Result<CapacityHold, Gap>>,
}

/// Room reserved for a command. Until this is dropped, other commands are checked as if the command were carried out.
pub struct CapacityHold {
    number: u64,
    jobs: Sender<Job>,
}

impl Drop for CapacityHold {
    fn drop(&mut self) {
        // If the thread has ended, there is nothing to release.
        let _ = self.jobs.send(Job::Over { number: self.number });
    }
}

impl AdmissionCheck {
    /// Starts the thread; it ends when the last copy of the returned value is dropped.
    pub fn start(view: watch::Receiver<Arc<View>>, fences: Fences) -> AdmissionCheck {
        let ((jobs, queue), (told, cover)) = (channel(), watch::channel(Cover::default()));
        let mut thread = Weighing {
            view,
            fences: fences.clone(),
            queue,
            told,
            waiting: VecDeque::new(),
            together: TOGETHER,
            under_way: BTreeMap::new(),
            looked: (Instant::now(), None),
        };
        // A panic in one check must not end all checks. The commands of that check are let through.
        let run = move || while catch_unwind(AssertUnwindSafe(|| thread.turn())).unwrap_or(true) {};
        thread::Builder::new().name("admission".into()).spawn(run).expect("a thread can be started at start-up");
        AdmissionCheck { jobs, last: Arc::default(), cover, fences }
    }

    /// Reserves room for `command`. Errs with the gap that it would open. Returns `None` if nobody could check.
    pub async fn weigh(&self, command: Command) -> Option<Result<CapacityHold, Gap>> {
        let place = CapacityHold { number: self.last.fetch_add(1, Ordering::Relaxed), jobs: self.jobs.clone() };
        let (reply, answer) = oneshot::channel();
        self.jobs.send(Job::Weigh(Asking { command, place, reply })).ok()?;
        answer.await.ok()
    }

    /// Returns the gap found by the last check.
    pub fn gap(&self) -> Option<Gap> {
        self.cover.borrow().gap.clone()
    }

    pub fn has_power_switch(&self, node: &cluster::Node) -> bool {
        self.fences.has_method_for(node)
    }

    pub fn without_standby(&self) -> Arc<[NoStandby]> {
        Arc::clone(&self.cover.borrow().without_standby)
    }

    /// As [`Self::without_standby`], and those that `state` has assigned since the last check.
    pub fn without_standby_in(&self, state: &cluster::State) -> Arc<[NoStandby]> {
        let Cover { revision, without_standby: known, .. } = self.cover.borrow().clone();
        let mut all = without_standby(state, revision, |node| self.fences.has_method_for(node));
        let moved: std::collections::BTreeSet<_> = all.iter().map(|it| it.container.clone()).collect();
        all.splice(..0, known.iter().filter(|it| !moved.contains(&it.container)).cloned());
        all.into()
    }
}

struct Weighing {
    view: watch::Receiver<Arc<View>>,
    fences: Fences,
    queue: Receiver<Job>,
    told: watch::Sender<Cover>,
    /// Commands in the order in which they arrived.
    waiting: VecDeque<Asking>,
    /// Number of commands in the next check: doubled after a check shorter than [`MOMENT`], halved after a longer one.
    together: usize,
    /// Commands with a reservation, in the order in which they arrived.
    under_way: BTreeMap<u64, Command>,
    /// When the next look may begin; the revision of the last one, and whether this member led then.
    looked: (Instant, Option<(Revision, bool)>),
}

impl Weighing {
    /// Does one round. Returns false when no sender is left.
    fn turn(&mut self) -> bool {
        if self.waiting.is_empty() {
            match self.queue.recv_timeout(LOOK_EVERY) {
                Ok(job) => self.hear(job),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
        while let Ok(job) = self.queue.try_recv() {
            self.hear(job);
        }
        self.weigh();
        self.look();
        true
    }

    fn hear(&mut self, job: Job) {
        match job {
            Job::Weigh(asking) => self.waiting.push_back(asking),
            Job::Over { number } => drop(self.under_way.remove(&number)),
        }
    }

    fn weigh(&mut self) {
        // Skip callers that have given up.
        self.waiting.retain(|asking| !asking.reply.is_closed());
        let group: Vec<Asking> = self.waiting.drain(..self.together.min(self.waiting.len())).collect();
        // A released reservation belongs to an applied command, and applied commands are in the published state.
        let view = Arc::clone(&self.view.borrow());
        let Some(state) = view.state.as_ref().filter(|_| !group.is_empty()) else { return };
        let began = Instant::now();
        let commands: Vec<Command> = group.iter().map(|asking| asking.command.clone()).collect();
        let gaps = weigh(state, self.under_way.values(), &commands);
        self.together = match began.elapsed() < MOMENT {
            true => (commands.len() * 2).max(self.together),
            false => (commands.len() / 2).max(1),
        };
        for (Asking { command, place, reply }, gap) in group.into_iter().zip(gaps) {
            let answer = match gap {
                Some(gap) => Err(gap),
                None => {
                    self.under_way.insert(place.number, command);
                    Ok(place)
                }
            };
            // If the caller is gone, dropping the answer releases the reservation.
            drop(reply.send(answer));
        }
    }

    fn look(&mut self) {
        let ((due, seen), began) = (self.looked, Instant::now());
        let view = Arc::clone(&self.view.borrow());
        let Some(state) = view.state.as_ref().filter(|state| seen != Some((state.revision(), view.leads))) else {
            return;
        };
        if began < due {
            return;
        }
        // Only the leader raises the alarms.
        let cover = view.leads.then(|| Cover {
            revision: state.revision(),
            gap: gap(state),
            without_standby: without_standby(state, Revision(0), |node| self.fences.has_method_for(node)).into(),
        });
        self.told.send_replace(cover.unwrap_or_default());
        // In a large cluster the looks take at most a fifth of this thread.
        self.looked = (began + LOOK_EVERY.max(began.elapsed() * 5), Some((state.revision(), view.leads)));
    }
}
