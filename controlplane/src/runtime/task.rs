//! The thread that owns the replica. It takes all waiting messages, lets the replica speak once, and carries out its
//! orders in their order. It decides nothing and does nothing that could wait for long. When it ends, this member no
//! longer takes part in the cluster.
//!
//! While the replica is idle the thread sleeps through ticks. While it sleeps, the thread that receives a heartbeat or
//! a step of a write takes that turn itself. Handing it over and back would cost two more wake-ups.
#![expect(clippy::disallowed_methods, reason = "the replica gets the wall clock as an input")]

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use cluster::agent::{HeartbeatReply, ToAgent};
use cluster::{Event, Member, MemberId, Moment, Span};
use record::{RaftDisk, StoreError};
use replica::{
    Answer, CannotStart, Config, Effect, Halt, Input, Level, Link, PeerMessage, Replica, Start, Status, Ticket,
};
use tokio::sync::{oneshot, watch};
use tracing::{error, info, warn};

use super::agent_queue::QueueSender;
use super::commit_notices::CommitNotices;
use super::disk::{self, DiskThread, StoreMeter};
use super::fencing::Fences;
use super::handle::{Handle, Message, Reply, View};
use super::heartbeats::HeartbeatReader;
use super::peers::{Credentials, Peers};
use super::planning;
use super::snapshots::{self, Arrivals, SnapshotThread, Staging};
use super::suspects::Suspects;
use crate::clock;
use crate::events::{Batch, Events};

/// Maximum number of messages taken before the replica speaks: enough for a full group of writes, few enough that no
/// tick is late.
const BATCH: usize = 8_192;
/// Maximum number of entries that another thread may have to apply in a turn. It has connections or a disk to serve.
const SHORT_TURN_ENTRIES: u64 = 64;
/// With more streams of agents than this, no other thread applies entries: one may cause new orders for every node.
const SHORT_TURN_LINKS: usize = 64;
/// Age of the published `Status` at which a turn replaces it, although nothing important has changed.
const STATUS_EVERY: Duration = Duration::from_millis(100);

/// Everything that a member needs to start.
pub struct MemberSetup {
    pub config: Config,
    pub start: Start,
    pub disk: Box<dyn RaftDisk>,
    pub credentials: Credentials,
    /// Members known before there is a state.
    pub seeds: Vec<Arc<Member>>,
    pub meter: StoreMeter,
    pub fences: Fences,
    /// The events up to the state of `start`.
    pub events: Events,
    /// Runtime for the streams to other members.
    pub streams: tokio::runtime::Handle,
}

/// Reasons for the end of the replica's thread.
#[derive(Debug)]
pub enum Ended {
    /// The member was told to stop.
    Stopped,
    Halted(Halt),
    Store(StoreError),
    /// A bug. The log has the message.
    Panicked,
}

/// A running member.
pub struct Runtime {
    pub handle: Handle,
    pub arrivals: Arrivals,
    ended: oneshot::Receiver<Ended>,
}

impl Runtime {
    /// Starts the threads of a member. Errs if Raft cannot start from what the disk holds.
    pub fn start(member_setup: MemberSetup) -> Result<Runtime, CannotStart> {
        let MemberSetup { config, start, disk, credentials, seeds, meter, fences, events, streams } = member_setup;
        let id = config.id;
        let replica = Replica::new(config, start, clock::lease_clock())?;

        let events = Arc::new(events);
        let (messages, inbox) = channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let view = watch::Sender::new(Arc::new(view_of(&replica, None)));
        let status = watch::Sender::new(Arc::new(replica.status()));
        let has_lost_majority = watch::Sender::new(replica.has_lost_majority());
        let published = (view.subscribe(), status.subscribe(), has_lost_majority.subscribe());
        let handle = Handle::new(id, events, messages, Arc::clone(&waiting), published, fences.clone());

        let (arrivals, staging) = (Arrivals::default(), Staging::default());
        let tell = |handle: &Handle| {
            let handle = handle.clone();
            move |fact| handle.tell(fact)
        };
        let folder = disk.snapshots();
        let (disk_failed, disk_error) = channel();
        let stop = handle.clone();
        let (disk, disk_thread) = DiskThread::new(disk, arrivals.clone(), Arc::clone(&staging), meter, tell(&handle))
            .start(move |error| {
                // If the replica's thread is gone, nobody needs the error.
                let _ = disk_failed.send(error);
                stop.stop();
            });
        let peers = Peers::new(credentials, handle.clone(), seeds, streams);
        let deliver = peers.courier();
        let snapshots = SnapshotThread {
            folder,
            staging,
            disk: disk.clone(),
            tell: Box::new(tell(&handle)),
            events: Arc::clone(&handle.events),
            deliver: Box::new(move |parcel| deliver.deliver(parcel)),
        }
        .start();
        let members = handle.clone();
        let planner = planning::start(
            tell(&handle),
            move |state| members.read_by_all(state),
            Arc::clone(&handle.planner_has_failed),
            handle.loads.clone(),
        );

        let task = Task {
            replica,
            waiting,
            disk,
            disk_error,
            snapshots,
            planner,
            peers,
            notices: CommitNotices::default(),
            fences,
            handle: handle.clone(),
            view,
            status,
            has_lost_majority,
            status_at: Instant::now(),
            suspects: Suspects::default(),
            next_tick: Moment::default(),
            idle_until: None,
            sleeps_until: Moment::default(),
            over: None,
            tickets: HashMap::new(),
            last_ticket: 0,
            links: HashMap::new(),
            beats: HeartbeatReader::new(Arc::clone(handle.beats())),
            overdue: Vec::new(),
            syncing: None,
            gathered: Vec::new(),
        };
        let (disk, task) = (task.disk.clone(), Arc::new(Mutex::new(task)));
        handle.fast_path.0.get_or_init(|| Arc::downgrade(&task));
        let (end, ended) = oneshot::channel();
        let run = move || {
            let reason = run(&task, inbox);
            let _ = disk.send(disk::Job::Close);
            drop((disk, task));
            // If the store could not be closed, the next start checks it.
            let _ = disk_thread.join();
            let _ = end.send(reason);
        };
        thread::Builder::new().name("replica".into()).spawn(run).expect("a thread can be started at start-up");
        Ok(Runtime { handle, arrivals, ended })
    }

    /// Waits until the member has ended.
    pub async fn ended(&mut self) -> Ended {
        (&mut self.ended).await.unwrap_or(Ended::Panicked)
    }

    /// Tells the member to stop. `ended` returns when the store is closed.
    pub fn stop(&self) {
        self.handle.stop();
    }
}

/// Lets other threads take a turn of the replica while its own thread sleeps.
#[derive(Clone, Default)]
pub(super) struct FastPath(Arc<OnceLock<Weak<Mutex<Task>>>>);

impl FastPath {
    /// Takes the turn for a heartbeat or a step of a write, if that is short and no other message waits. Never waits
    /// for another turn. Returns what the replica's thread must still be sent.
    pub fn offer(&self, message: Message) -> Option<Message> {
        let is_from_peer = match &message {
            Message::Beats | Message::Propose { .. } | Message::Fact(Input::Persisted { .. }) => false,
            Message::Fact(Input::Peer { message: PeerMessage::Raft(_), .. }) => true,
            _ => return Some(message),
        };
        let Some(task) = self.0.get().and_then(Weak::upgrade) else { return Some(message) };
        let Ok(mut task) = task.try_lock() else { return Some(message) };
        let is_idle = task.idle_until.is_some();
        // A busy replica collects the heartbeats of nodes, and answers many in one turn.
        let is_collected = !is_idle && matches!(message, Message::Beats);
        if is_collected || !task.is_next_turn_short() {
            return Some(message);
        }
        if task.waiting.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed).is_err() {
            return Some(message);
        }
        task.over = task.turn(std::iter::once(message)).err();
        if is_from_peer && is_idle {
            // The state is known to be fresh, and the next turn may be far.
            task.publish_status();
        }
        (task.over.is_some() || task.due() < task.sleeps_until).then_some(Message::Wake)
    }
}

/// Takes turns until the member ends.
fn run(task: &Mutex<Task>, inbox: Receiver<Message>) -> Ended {
    let mut first = None;
    loop {
        let Ok(mut task) = task.lock() else { return Ended::Panicked };
        let batch = first.into_iter().chain(inbox.try_iter()).take(BATCH);
        if let Some(Over(reason)) = task.over.take().or_else(|| task.turn(batch).err()) {
            // No other thread takes a turn from now on.
            task.over = Some(Over(Ended::Stopped));
            return reason;
        }
        task.sleeps_until = task.due();
        let Span(nanos) = task.sleeps_until.since(clock::lease_clock());
        drop(task);
        // The task holds a sender, so the only error is the timeout.
        first = inbox.recv_timeout(Duration::from_nanos(nanos)).ok();
    }
}

struct Task {
    replica: Replica,
    waiting: Arc<AtomicUsize>,
    disk: Sender<disk::Job>,
    disk_error: Receiver<StoreError>,
    snapshots: Sender<snapshots::Job>,
    planner: Sender<planning::Job>,
    peers: Peers,
    notices: CommitNotices,
    fences: Fences,
    handle: Handle,
    view: watch::Sender<Arc<View>>,
    status: watch::Sender<Arc<Status>>,
    has_lost_majority: watch::Sender<bool>,
    status_at: Instant,
    suspects: Suspects,
    next_tick: Moment,
    /// Takes the place of `next_tick` while the replica is idle.
    idle_until: Option<Moment>,
    /// When the replica's thread wakes without a message.
    sleeps_until: Moment,
    /// The end, if a turn of another thread has met it.
    over: Option<Over>,
    tickets: HashMap<Ticket, Waiting>,
    last_ticket: u64,
    links: HashMap<Link, Out>,
    beats: HeartbeatReader,
    /// Inputs that arose while carrying out orders; the replica gets them first.
    overdue: Vec<Input>,
    /// Number of the last write that is not durable yet.
    syncing: Option<u64>,
    /// Proposals that arrived during a write. They become one append instead of many that would each wait for the disk.
    gathered: Vec<Message>,
}

enum Waiting {
    Proposal(Reply),
    Call(oneshot::Sender<Answer>),
}

enum Out {
    Heartbeats(QueueSender<HeartbeatReply>),
    Session(QueueSender<ToAgent>),
}

/// Carries the reason for the end out of nested calls.
struct Over(Ended);

impl Task {
    /// Returns when the next turn is due without a message.
    fn due(&self) -> Moment {
        let tick = self.idle_until.unwrap_or(self.next_tick);
        [self.beats.due(), self.notices.due()].into_iter().flatten().fold(tick, Moment::min)
    }

    /// Whether the next turn is short: no tick is due, and it has few entries to apply.
    fn is_next_turn_short(&self) -> bool {
        let Some(state) = self.replica.state().filter(|_| self.over.is_none()) else { return false };
        let unapplied = self.replica.tail().last().index.saturating_sub(state.revision().0);
        let most = if self.links.len() <= SHORT_TURN_LINKS { SHORT_TURN_ENTRIES } else { 0 };
        unapplied <= most && clock::lease_clock() < self.idle_until.unwrap_or(self.next_tick)
    }

    fn turn(&mut self, messages: impl Iterator<Item = Message>) -> Result<(), Over> {
        self.catch_up();
        self.take_in(messages)?;
        let now = clock::lease_clock();
        let ticks = now >= self.next_tick;
        // The majority does not need this disk, so the log continues at each tick even while the disk stalls.
        if self.syncing.is_none() || ticks {
            for message in std::mem::take(&mut self.gathered) {
                self.hand_over(message)?;
            }
        }
        if ticks {
            self.tick();
        }
        let effects = self.replica.turn(now);
        self.publish(&effects);
        self.carry_out(effects)?;
        for notice in self.notices.take_due(now) {
            self.send(notice.to, PeerMessage::Raft(notice));
        }
        for fact in std::mem::take(&mut self.overdue) {
            self.replica.handle(clock::lease_clock(), fact);
        }
        self.idle_until = self.replica.idle_until();
        Ok(())
    }

    /// Tells an idle replica of the ticks that were left out.
    fn catch_up(&mut self) {
        let Some(until) = self.idle_until.take() else { return };
        self.next_tick = self.next_tick.min(until);
        // A leader that is late reads the answers of its followers first, or it might step down for want of them.
        if !self.replica.is_leader() || (self.next_tick..until).contains(&clock::lease_clock()) {
            self.tick();
        }
    }

    fn tick(&mut self) {
        let (now, monotonic) = clock::lease_and_monotonic();
        self.replica.handle(now, Input::Tick { monotonic, wall: clock::wall() });
        clock::set_cluster_time(self.replica.cluster_time(), now);
        self.next_tick = now + self.replica.tick_every();
    }

    fn take_in(&mut self, messages: impl Iterator<Item = Message>) -> Result<(), Over> {
        for message in messages {
            self.read(message)?;
        }
        let now = clock::lease_clock();
        for beat in self.beats.take(now) {
            self.replica.handle(now, beat);
        }
        Ok(())
    }

    /// Collects proposals while the disk is busy. All other messages go to the replica at once.
    fn read(&mut self, message: Message) -> Result<(), Over> {
        let waits = self.syncing.is_some() || !self.gathered.is_empty();
        if waits && matches!(message, Message::Propose { .. }) {
            self.gathered.push(message);
            return Ok(());
        }
        self.hand_over(message)
    }

    fn hand_over(&mut self, message: Message) -> Result<(), Over> {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        if let Message::Fact(Input::Persisted { number }) = &message {
            self.syncing = self.syncing.filter(|last| last > number);
        }
        let input = match message {
            Message::Fact(fact) => fact,
            Message::Propose { request, actor, command, reply } => {
                let (ticket, command) = (self.ticket(Waiting::Proposal(reply)), Box::new(command));
                Input::Propose { ticket, request, actor, command }
            }
            Message::Read { reply } => Input::Read { ticket: self.ticket(Waiting::Call(reply)) },
            Message::ChangeMembership { change, reply } => {
                Input::ChangeMembership { ticket: self.ticket(Waiting::Call(reply)), change }
            }
            Message::TransferLeader { to, reply } => {
                Input::TransferLeader { ticket: self.ticket(Waiting::Call(reply)), to }
            }
            Message::OpenHeartbeats { link, out } => {
                self.links.insert(link, Out::Heartbeats(out));
                return Ok(());
            }
            Message::OpenSession { link, node, generation, out } => {
                self.links.insert(link, Out::Session(out));
                Input::AgentOpened { link, node, generation }
            }
            Message::CloseLink { link } => match self.links.remove(&link) {
                Some(Out::Session(_)) => Input::AgentClosed { link },
                Some(Out::Heartbeats(_)) | None => return Ok(()),
            },
            Message::Beats => {
                self.beats.called(clock::lease_clock());
                return Ok(());
            }
            Message::Wake => return Ok(()),
            Message::Durable { reply } => {
                // The caller may be gone.
                let _ = reply.send(self.replica.status().durable);
                return Ok(());
            }
            Message::Stop => {
                let reason = self.disk_error.try_recv().map_or(Ended::Stopped, Ended::Store);
                return Err(Over(reason));
            }
        };
        self.replica.handle(clock::lease_clock(), input);
        Ok(())
    }

    fn ticket(&mut self, waiting: Waiting) -> Ticket {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.tickets.insert(ticket, waiting);
        ticket
    }

    /// Publishes the state before any answer leaves, so that an acknowledged change is visible.
    fn publish(&mut self, effects: &[Effect]) {
        let before = Arc::clone(&self.view.borrow());
        let leads = self.replica.is_leader();
        let changed = leads != before.leads
            || self.replica.leader() != before.leader
            || self.replica.has_lost_majority() != before.has_lost_majority;
        let moved = |effect: &Effect| matches!(effect, Effect::Applied { .. } | Effect::Installed { .. });
        if changed || effects.iter().any(moved) {
            let view = view_of(&self.replica, before.led_since);
            if let Some(state) = &view.state {
                self.peers.learn(state);
            }
            self.view.send_replace(Arc::new(view));
        }
        if self.replica.has_lost_majority() != before.has_lost_majority {
            self.has_lost_majority.send_replace(!before.has_lost_majority);
        }
        if changed || self.status_at.elapsed() >= STATUS_EVERY {
            self.publish_status();
        }
    }

    fn publish_status(&mut self) {
        let status = self.replica.status();
        let view = Arc::clone(&self.view.borrow());
        if let Some(state) = &view.state {
            self.suspects.log_changes(&status, state);
        }
        self.status.send_replace(Arc::new(status));
        self.status_at = Instant::now();
    }

    fn carry_out(&mut self, effects: Vec<Effect>) -> Result<(), Over> {
        let mut happened = Vec::new();
        let mut over = None;
        for effect in effects {
            match effect {
                Effect::Applied { revision, events, at, actor } => {
                    if events.iter().any(changes_access) {
                        self.notices.hurry();
                    }
                    happened.push(Batch { revision, at, actor, events: events.into(), saved: Box::default() });
                }
                Effect::Installed { revision } => {
                    self.handle.events.extend(happened.drain(..));
                    self.handle.events.skip_to(revision);
                }
                // Its thread saves the events first.
                build @ Effect::BuildSnapshot { .. } => {
                    self.handle.events.extend(happened.drain(..));
                    self.order(build);
                }
                Effect::Halt { reason } => {
                    over = Some(Over(Ended::Halted(reason)));
                    break;
                }
                other => self.order(other),
            }
        }
        if !happened.is_empty() {
            self.handle.events.extend(happened);
        }
        over.map_or(Ok(()), Err)
    }

    fn send(&mut self, to: MemberId, message: PeerMessage) {
        if !self.peers.send(to, message) {
            self.overdue.push(Input::PeerUnreachable { peer: to });
        }
    }

    /// Carries out one order. A failed send means that the other thread has ended, which is noticed elsewhere.
    fn order(&mut self, effect: Effect) {
        match effect {
            Effect::Persist(write) => {
                self.syncing = Some(write.number);
                drop(self.disk.send(disk::Job::Write(*write)));
            }
            Effect::Compact { through } => drop(self.disk.send(disk::Job::Compact { through })),
            Effect::Send { to, message: PeerMessage::Raft(message) } => {
                for message in self.notices.pass(message, clock::lease_clock()) {
                    self.send(to, PeerMessage::Raft(message));
                }
            }
            Effect::Send { to, message } => self.send(to, message),
            Effect::SendSnapshot { to, meta, message } => {
                drop(self.snapshots.send(snapshots::Job::Send { to, meta, message }));
            }
            Effect::BuildSnapshot { point, membership, state } => {
                drop(self.snapshots.send(snapshots::Job::Build { point, membership, state }));
            }
            Effect::Answer { ticket, answer } => match self.tickets.remove(&ticket) {
                Some(Waiting::Proposal(reply)) => reply.send(answer),
                // The caller may be gone.
                Some(Waiting::Call(reply)) => drop(reply.send(answer)),
                None => {}
            },
            Effect::Reply { link, reply } => {
                if let Some(Out::Heartbeats(out)) = self.links.get(&link) {
                    // The queue is full because the agent does not read; it loses an acknowledgement.
                    let _ = out.put(*reply);
                }
            }
            Effect::ToAgent { link, message } => {
                if let Some(Out::Session(out)) = self.links.get(&link)
                    && !out.put(message)
                {
                    self.links.remove(&link);
                    self.overdue.push(Input::AgentClosed { link });
                }
            }
            Effect::DropAgent { link } => drop(self.links.remove(&link)),
            Effect::Plan { state, observed, now } => drop(self.planner.send((state, observed, now))),
            Effect::Fence { node, incarnation } => {
                if let Some(node) = self.replica.state().and_then(|state| state.node(node)) {
                    self.fences.begin(Arc::clone(node), incarnation, self.handle.clone());
                }
            }
            Effect::Say { level, text } => say(self.handle.id, level, &text),
            Effect::Applied { .. } | Effect::Installed { .. } | Effect::Halt { .. } => {
                unreachable!("carried out by the caller")
            }
        }
    }
}

/// Whether followers need the event at once. They admit callers by their own state.
fn changes_access(event: &Event) -> bool {
    matches!(
        event,
        Event::AccountChanged { .. }
            | Event::AccountRemoved { .. }
            | Event::TokenAdded { .. }
            | Event::TokenRemoved { .. }
    )
}

/// Builds the published state. `led_since` is the value published before.
fn view_of(replica: &Replica, led_since: Option<Moment>) -> View {
    let leads = replica.is_leader();
    let led_since = leads.then(|| led_since.unwrap_or_else(clock::lease_clock));
    View {
        state: replica.state().cloned(),
        leads,
        led_since,
        leader: replica.leader(),
        has_lost_majority: replica.has_lost_majority(),
        has_replayed: replica.has_replayed(),
    }
}

fn say(member: MemberId, level: Level, text: &str) {
    match level {
        Level::Info => info!(replica = %member, "{text}"),
        Level::Warn => warn!(replica = %member, "{text}"),
        Level::Error => error!(replica = %member, "{text}"),
    }
}
