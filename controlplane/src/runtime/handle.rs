//! Access to the replica for all other tasks: proposals, reads, the published state, and the streams of agents. Cheap
//! to clone. No lock is held while waiting; a call costs one message to the replica's thread and one answer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use cluster::agent::{Heartbeat, HeartbeatReply, ToAgent, ToLeader};
use cluster::planner::{Gap, is_weighed};
use cluster::{Applied, Command, Generation, Member, MemberId, Moment, NodeId, RequestId, State};
use record::LogPoint;
use replica::{Answer, Change, Input, Link, ProposeError, Status};
use tokio::sync::{mpsc as streams, oneshot, watch};

use super::admission_check::{AdmissionCheck, CapacityHold};
use super::agent_queue::QueueSender;
use super::heartbeats::Beats;
use super::task::FastPath;
use crate::acting;
use crate::events::Events;

/// Maximum number of messages that may wait for the replica; further calls are refused as overload.
const WAITING_MAX: usize = 32_768;

/// Messages to the replica's thread.
pub(super) enum Message {
    Fact(Input),
    Propose {
        request: Option<RequestId>,
        actor: Option<Arc<str>>,
        command: Command,
        reply: Reply,
    },
    Read {
        reply: oneshot::Sender<Answer>,
    },
    ChangeMembership {
        change: Change,
        reply: oneshot::Sender<Answer>,
    },
    TransferLeader {
        to: Option<MemberId>,
        reply: oneshot::Sender<Answer>,
    },
    OpenHeartbeats {
        link: Link,
        out: QueueSender<HeartbeatReply>,
    },
    OpenSession {
        link: Link,
        node: NodeId,
        generation: Generation,
        out: QueueSender<ToAgent>,
    },
    /// Heartbeats wait in [`Beats`].
    Beats,
    /// The next turn is due sooner than the replica's thread knows.
    Wake,
    CloseLink {
        link: Link,
    },
    /// Asks how far the log is durable now. A handshake must not name less than that.
    Durable {
        reply: oneshot::Sender<LogPoint>,
    },
    Stop,
}

/// Where the answer to a proposal goes, with the room reserved for it until then.
pub(super) enum Reply {
    One(oneshot::Sender<Answer>, Option<CapacityHold>),
    Many(Numbered, Option<CapacityHold>),
}

impl Reply {
    /// Sends the answer. The caller may be gone; then nobody needs it.
    pub fn send(self, answer: Answer) {
        match self {
            Reply::One(reply, place) => drop((reply.send(answer), place)),
            Reply::Many(reply, place) => drop((reply.send(answer), place)),
        }
    }
}

/// The answer to one of many proposals of a stream, identified by its number. If the replica ends first, dropping this
/// answers `Lost`.
pub(super) struct Numbered {
    answers: Option<streams::UnboundedSender<(u64, Answer)>>,
    number: u64,
}

impl Numbered {
    fn send(mut self, answer: Answer) {
        self.tell(answer);
    }

    fn tell(&mut self, answer: Answer) {
        if let Some(answers) = self.answers.take() {
            let _ = answers.send((self.number, answer));
        }
    }
}

impl Drop for Numbered {
    fn drop(&mut self) {
        self.tell(Answer::Failed(ProposeError::Lost));
    }
}

/// The published state of a member, as of its last turn.
#[derive(Clone, Debug)]
pub struct View {
    /// `None` for a new member that waits for its first snapshot.
    pub state: Option<State>,
    /// The member leads and has applied an entry of its own term: `state` contains everything acknowledged before.
    pub leads: bool,
    /// Since when it leads.
    pub led_since: Option<Moment>,
    pub leader: Option<MemberId>,
    /// No leader has been known for longer than elections take.
    pub has_lost_majority: bool,
    /// False after a start, while `state` is that of the snapshot and the log has more.
    pub has_replayed: bool,
}

#[derive(Clone)]
pub struct Handle {
    pub id: MemberId,
    pub events: Arc<Events>,
    /// The last plan has ended in a panic.
    pub planner_has_failed: Arc<AtomicBool>,
    pub low_disks: super::low_disks::LowDisks,
    pub loads: crate::usage_history::Loads,
    messages: mpsc::Sender<Message>,
    pub(super) fast_path: FastPath,
    waiting: Arc<AtomicUsize>,
    view: watch::Receiver<Arc<View>>,
    status: watch::Receiver<Arc<Status>>,
    /// Repeats a field of the view. Every open call waits for it, and the view would wake them all at each write.
    has_lost_majority: watch::Receiver<bool>,
    links: Arc<AtomicU64>,
    reach: Reach,
    levels: Levels,
    addresses: Addresses,
    beats: Arc<Beats>,
    admission_check: AdmissionCheck,
    began: Instant,
}

cluster::shareable!(Handle {
    id,
    events,
    planner_has_failed,
    low_disks,
    loads,
    messages,
    fast_path,
    waiting,
    view,
    status,
    has_lost_majority,
    links,
    reach,
    levels,
    addresses,
    beats,
    admission_check,
    began
});

/// Time within which running members send their hello to one that has just started.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

/// The feature level that each member announced.
#[derive(Clone, Default)]
pub struct Levels(Arc<Mutex<BTreeMap<MemberId, u32>>>);

impl Levels {
    pub fn heard(&self, member: MemberId, level: u32) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(member, level);
    }

    /// Returns the highest feature level that every member of `state` reads, as `own` knows after running for `up_for`.
    /// A member that was not heard for long holds back only the levels that change the rules of `apply`. If it is older
    /// still, it stops when it returns, and says why.
    fn common(&self, state: &State, own: MemberId, up_for: Duration) -> u32 {
        let levels = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let unheard = if up_for < HEARD_WITHIN { proto::level::SYSTEM } else { cluster::level::RULES - 1 };
        let others = state.members().filter(|member| member.id != own);
        let reads = others.map(|member| levels.get(&member.id).copied().unwrap_or(unheard));
        reads.fold(proto::FEATURE_LEVEL, u32::min).max(state.persistent().feature_level)
    }

    /// Errs if a member cannot read `level`, and names it.
    pub fn ensure(&self, state: &State, level: u32) -> Result<(), ProposeError> {
        match self.below(state, level) {
            None => Ok(()),
            Some(older) => Err(ProposeError::Refused(format!(
                "{} runs an older version that cannot read this: upgrade or remove it first",
                older.name
            ))),
        }
    }

    /// Returns the first member that announced less than `level`.
    pub fn below<'s>(&self, state: &'s State, level: u32) -> Option<&'s Arc<Member>> {
        let levels = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.members().find(|member| levels.get(&member.id).is_some_and(|reads| *reads < level))
    }
}

/// Members to which streams are up.
#[derive(Clone, Default)]
pub struct Reach(Arc<Mutex<BTreeMap<MemberId, Arc<AtomicBool>>>>);

impl Reach {
    pub(super) fn learn(&self, members: BTreeMap<MemberId, Arc<AtomicBool>>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = members;
    }

    fn reaches(&self, member: MemberId) -> bool {
        let members = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        members.get(&member).is_some_and(|up| up.load(Ordering::Relaxed))
    }
}

/// Addresses of the other members, from their hellos or from the state.
#[derive(Clone, Default)]
pub struct Addresses(Arc<Mutex<BTreeMap<MemberId, Arc<str>>>>);

impl Addresses {
    /// Takes the addresses of `members`. Addresses of members from `next` on are kept: those members are newer than the
    /// state.
    pub(super) fn learn(&self, members: &[Arc<Member>], next: MemberId) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|id, _| *id >= next);
        all.extend(members.iter().map(|member| (member.id, Arc::clone(&member.peer_address))));
    }

    /// Takes the address from a member's hello. The members that an admission names may be gone by the time a new
    /// member needs them.
    pub fn heard(&self, member: MemberId, address: &str) {
        if !address.is_empty() {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(member, address.into());
        }
    }

    pub(super) fn of(&self, member: MemberId) -> Option<Arc<str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&member).cloned()
    }
}

/// Error after the replica's thread has ended.
fn gone() -> ProposeError {
    ProposeError::Lost
}

impl Handle {
    pub(super) fn new(
        id: MemberId,
        events: Arc<Events>,
        messages: mpsc::Sender<Message>,
        waiting: Arc<AtomicUsize>,
        (view, status, has_lost_majority): (
            watch::Receiver<Arc<View>>,
            watch::Receiver<Arc<Status>>,
            watch::Receiver<bool>,
        ),
        fences: super::fencing::Fences,
    ) -> Handle {
        let admission_check = AdmissionCheck::start(view.clone(), fences);
        Handle {
            id,
            events,
            planner_has_failed: Arc::default(),
            low_disks: Default::default(),
            loads: Default::default(),
            messages,
            fast_path: FastPath::default(),
            waiting,
            view,
            status,
            has_lost_majority,
            links: Arc::default(),
            reach: Reach::default(),
            levels: Levels::default(),
            addresses: Addresses::default(),
            beats: Arc::default(),
            admission_check,
            began: Instant::now(),
        }
    }

    /// Appends `command` to the log and waits until it is applied here. Errs with `Lost` if the outcome is unknown: ask
    /// again with the same request id. Errs with `Refused` if a member is too old to read it, and with `Uncovered` if
    /// it needs room that is reserved for the loss of a node.
    pub async fn propose(&self, request: Option<RequestId>, command: Command) -> Result<Applied, ProposeError> {
        self.admit()?;
        let command = self.readable(command)?;
        let place = self.room_for(request, &command).await?;
        let (reply, answer) = oneshot::channel();
        let actor = self.actor();
        self.post(Message::Propose { request, actor, command, reply: Reply::One(reply, place) });
        applied(answer.await.map_err(|_| gone())?)
    }

    /// Whether `command` needs room that may be reserved for the loss of a node. Repeated requests need none.
    pub fn asks_for_room(&self, request: Option<RequestId>, command: &Command) -> bool {
        self.view.borrow().state.as_ref().is_some_and(|state| {
            is_weighed(state, command) && request.is_none_or(|id| state.sessions().remembered(id).is_none())
        })
    }

    /// Reserves the room that `command` needs. Errs with `Uncovered`. Returns `None` if it needs none, or if nobody
    /// could check.
    pub async fn room_for(
        &self,
        request: Option<RequestId>,
        command: &Command,
    ) -> Result<Option<CapacityHold>, ProposeError> {
        let mut confirmed = None;
        while self.asks_for_room(request, command) {
            let seen = self.view.borrow().state.as_ref().map(State::revision);
            let gap = match self.admission_check.weigh(command.clone()).await {
                None => return Ok(None),
                Some(Ok(place)) => return Ok(Some(place)),
                Some(Err(gap)) => gap,
            };
            // A refusal counts only by a state that contains everything acknowledged so far.
            if confirmed.is_some() && seen >= confirmed {
                return Err(ProposeError::Uncovered(gap.to_string()));
            }
            confirmed = Some(self.read().await?.revision());
        }
        Ok(None)
    }

    /// Returns the node loss that could not be covered at the last check.
    pub fn gap(&self) -> Option<Gap> {
        self.admission_check.gap()
    }

    /// Whether this member has a fence method for `node`.
    pub fn has_power_switch(&self, node: &cluster::Node) -> bool {
        self.admission_check.has_power_switch(node)
    }

    /// Returns the guaranteed containers that no other node could take at the last check.
    pub fn without_standby(&self) -> Arc<[cluster::query::placement::NoStandby]> {
        self.admission_check.without_standby()
    }

    /// The same, with those that `state` has assigned since.
    pub fn without_standby_in(&self, state: &cluster::State) -> Arc<[cluster::query::placement::NoStandby]> {
        self.admission_check.without_standby_in(state)
    }

    /// As `propose`, without waiting: the answer arrives on `answers` under `number`. `place` is the room reserved for
    /// the command, if it needs any.
    pub fn submit(
        &self,
        request: Option<RequestId>,
        command: Command,
        place: Option<CapacityHold>,
        answers: &streams::UnboundedSender<(u64, Answer)>,
        number: u64,
    ) -> Result<(), ProposeError> {
        self.admit()?;
        let command = self.readable(command)?;
        let reply = Numbered { answers: Some(answers.clone()), number };
        let actor = self.actor();
        self.post(Message::Propose { request, actor, command, reply: Reply::Many(reply, place) });
        Ok(())
    }

    /// Returns who asks for the change, if every member can read that.
    fn actor(&self) -> Option<Arc<str>> {
        let actor = acting::actor()?;
        let view = self.view.borrow();
        let state = view.state.as_ref()?;
        self.levels.below(state, proto::level::ACCESS).is_none().then_some(actor.name)
    }

    /// Returns a state at least as new as everything acknowledged anywhere before this call. Works only on the leader.
    pub async fn read(&self) -> Result<State, ProposeError> {
        self.admit()?;
        let (reply, answer) = oneshot::channel();
        self.post(Message::Read { reply });
        match answer.await.map_err(|_| gone())? {
            Answer::State(state) => Ok(*state),
            Answer::Failed(error) => Err(error),
            Answer::Applied(_) | Answer::Done => Err(ProposeError::Refused("not the answer to a read".into())),
        }
    }

    /// Changes the voters. Returns when the joint configuration has been left.
    pub async fn change_membership(&self, change: Change) -> Result<(), ProposeError> {
        self.admit()?;
        let (reply, answer) = oneshot::channel();
        self.post(Message::ChangeMembership { change, reply });
        done(answer.await.map_err(|_| gone())?)
    }

    pub async fn transfer_leader(&self, to: Option<MemberId>) -> Result<(), ProposeError> {
        self.admit()?;
        let (reply, answer) = oneshot::channel();
        self.post(Message::TransferLeader { to, reply });
        done(answer.await.map_err(|_| gone())?)
    }

    /// Asks the replica how far the log is durable. Returns `None` if the replica has ended.
    pub async fn durable(&self) -> Option<LogPoint> {
        let (reply, answer) = oneshot::channel();
        self.post(Message::Durable { reply });
        answer.await.ok()
    }

    /// Returns the last published state. It contains everything that this member acknowledged.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Returns the published state as a value that can be watched.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// Returns when this member counts the majority as lost; never if the member stops first.
    pub async fn majority_lost(&self) {
        if self.has_lost_majority.clone().wait_for(|is_lost| *is_lost).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the status, at most 0.1 s old. It is renewed at once when term, role or leader change.
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.status.borrow())
    }

    /// Returns the status as a value that can be watched.
    pub fn statuses(&self) -> watch::Receiver<Arc<Status>> {
        self.status.clone()
    }

    /// Whether streams to `member` are up; always true for this member. A frozen peer is noticed within four seconds.
    pub fn reaches(&self, member: MemberId) -> bool {
        member == self.id || self.reach.reaches(member)
    }

    /// Returns the feature level that every member reads.
    pub fn read_by_all(&self, state: &State) -> u32 {
        self.levels.common(state, self.id, self.began.elapsed())
    }

    /// Returns the feature levels that members announced.
    pub fn levels(&self) -> &Levels {
        &self.levels
    }

    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Returns `command` in a form that every member can read, or errs if there is none.
    pub fn readable(&self, command: Command) -> Result<Command, ProposeError> {
        let view = self.view.borrow();
        let Some(state) = view.state.as_ref().filter(|_| view.leads) else { return Ok(command) };
        if self.levels.ensure(state, proto::level::of_command(&command)).is_ok() {
            return Ok(command);
        }
        let plain = proto::level::made_plain(command);
        self.levels.ensure(state, proto::level::of_command(&plain)).map(|()| plain)
    }

    pub(super) fn reach(&self) -> &Reach {
        &self.reach
    }

    pub(super) fn beats(&self) -> &Arc<Beats> {
        &self.beats
    }

    /// Tells the replica that something happened.
    pub fn tell(&self, fact: Input) {
        self.post(Message::Fact(fact));
    }

    /// Opens a stream of heartbeats. Answers go to `out`, and are dropped while it is full.
    pub fn open_heartbeats(&self, out: QueueSender<HeartbeatReply>) -> OpenLink {
        let link = self.next_link();
        self.post(Message::OpenHeartbeats { link, out });
        OpenLink { link, handle: self.clone() }
    }

    /// Opens the session of an agent. It ends when the replica's thread drops `out`, or when the returned value is
    /// dropped.
    pub fn open_session(&self, node: NodeId, generation: Generation, out: QueueSender<ToAgent>) -> OpenLink {
        let link = self.next_link();
        self.post(Message::OpenSession { link, node, generation, out });
        OpenLink { link, handle: self.clone() }
    }

    pub(super) fn stop(&self) {
        self.post(Message::Stop);
    }

    fn next_link(&self) -> Link {
        Link(self.links.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn admit(&self) -> Result<(), ProposeError> {
        if self.waiting.load(Ordering::Relaxed) >= WAITING_MAX { Err(ProposeError::Overloaded) } else { Ok(()) }
    }

    /// Sends a message. If the thread has ended, the reply channel inside is dropped, and the caller notices that.
    fn post(&self, message: Message) {
        let Some(message) = self.fast_path.offer(message) else { return };
        self.waiting.fetch_add(1, Ordering::Relaxed);
        if self.messages.send(message).is_err() {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A stream of an agent; the replica knows it until this value is dropped.
pub struct OpenLink {
    link: Link,
    handle: Handle,
}

impl OpenLink {
    pub fn heartbeat(&self, from: NodeId, heartbeat: Heartbeat) {
        if self.handle.beats.put(Input::Heartbeat { link: self.link, from, heartbeat: Box::new(heartbeat) }) {
            self.handle.post(Message::Beats);
        }
    }

    pub fn said(&self, message: ToLeader) {
        self.handle.tell(Input::AgentMessage { link: self.link, message });
    }
}

impl Drop for OpenLink {
    fn drop(&mut self) {
        self.handle.post(Message::CloseLink { link: self.link });
    }
}

/// Converts the answer to a proposal.
pub fn applied(answer: Answer) -> Result<Applied, ProposeError> {
    match answer {
        Answer::Applied(applied) => Ok(applied),
        Answer::Failed(error) => Err(error),
        Answer::State(_) | Answer::Done => Err(ProposeError::Refused("not the answer to a proposal".into())),
    }
}

fn done(answer: Answer) -> Result<(), ProposeError> {
    match answer {
        Answer::Done | Answer::Applied(_) => Ok(()),
        Answer::Failed(error) => Err(error),
        Answer::State(_) => Err(ProposeError::Refused("not the answer to a change of membership".into())),
    }
}

#[cfg(test)]
mod tests {
    use cluster::{Bootstrap, ClusterId, Member, Name, Revision, SecretHash, Settings};

    use super::*;

    #[test]
    fn one_of_many_is_answered_once_whatever_becomes_of_it() {
        let (answers, mut arriving) = streams::unbounded_channel();
        let reply = |number| Reply::Many(Numbered { answers: Some(answers.clone()), number }, None);
        reply(1).send(Answer::Done);
        drop(reply(2));
        assert!(matches!(arriving.try_recv(), Ok((1, Answer::Done))));
        assert!(matches!(arriving.try_recv(), Ok((2, Answer::Failed(ProposeError::Lost)))));
        assert!(arriving.try_recv().is_err());
    }

    fn cluster_of(members: &[u64]) -> State {
        let member = |id: &u64| Member {
            id: MemberId(*id),
            name: Name::new(&format!("m-{id}")).expect("a name"),
            peer_address: "".into(),
            api_address: "".into(),
            secret: SecretHash(0),
            added: Revision(0),
        };
        let members = members.iter().map(member).collect();
        let new = State::bootstrap(Bootstrap { cluster: ClusterId(1), settings: Settings::default(), members });
        State::restore(cluster::PersistentState { feature_level: 0, ..new.persistent().clone() })
    }

    #[test]
    fn nothing_is_written_that_a_member_said_it_cannot_read() {
        let (levels, state) = (Levels::default(), cluster_of(&[1, 2]));
        let newest = proto::FEATURE_LEVEL;
        let common = || levels.common(&state, MemberId(1), HEARD_WITHIN);
        // A member that is down during an upgrade must be able to return: the level does not rise by itself.
        assert_eq!((levels.ensure(&state, newest), common()), (Ok(()), cluster::level::RULES - 1));
        assert_eq!(levels.common(&state, MemberId(1), Duration::ZERO), proto::level::SYSTEM);
        levels.heard(MemberId(2), newest - 1);
        let Err(ProposeError::Refused(text)) = levels.ensure(&state, newest) else { panic!("not refused") };
        assert!(text.starts_with("m-2 runs an older version"), "{text}");
        assert_eq!((levels.ensure(&state, newest - 1), common()), (Ok(()), newest - 1));
        // The planner avoids such commands until everybody reads them.
        levels.heard(MemberId(2), proto::level::BUDGETS - 1);
        let excuse = Command::Excuse { container: cluster::ContainerId(1), node: cluster::NodeId(1) };
        assert!(common() < proto::level::of_command(&excuse));
        // The old member was upgraded or removed.
        assert_eq!(levels.ensure(&cluster_of(&[1]), newest), Ok(()));
        levels.heard(MemberId(2), newest);
        assert_eq!((levels.ensure(&state, newest), common()), (Ok(()), newest));
    }
}
