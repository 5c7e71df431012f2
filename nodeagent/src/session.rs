//! The session with the leader: finds it, opens with id and secret, and carries messages both ways.
//! All members are asked at once, and the first that welcomes the node is the leader, so a dead member costs no time.
//! While answers to heartbeats are missing, the others are asked already, and the session moves if one of them leads.
//! Tasks for the agent go to a thread of their own and end with the session.
//! Absent: memory of what was sent. The core repeats it to the next leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use cluster::agent::{ToAgent, ToLeader};
use cluster::{MemberId, Span, addresses};
use decide::{Backoff, Input};
use futures_util::stream::{FuturesUnordered, StreamExt};
use proto::wire::agents_client::AgentsClient;
use proto::wire::{self, from_agent, to_agent};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::host::clock;
use crate::link::{Credentials, HeartbeatAge, LinkError, connect, endpoint};
use crate::tasks::{SessionTasks, Tasks};

/// Time from the greeting to the welcome.
const WELCOME_WITHIN: Duration = Duration::from_millis(1_000);
const DOUBT_AFTER: Duration = HeartbeatAge::DOUBT_AFTER;
/// Interval of looks at whether a doubt is over.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Pause between rounds of questions while there is no leader. An election takes a few hundred milliseconds, and a
/// longer pause would delay every failover.
const ASK_EVERY: Span = Span::millis(200);
/// The same while there is a session in doubt.
const ASK_BESIDE_EVERY: Duration = Duration::from_millis(100);
/// Interval of keep-alives. They matter where heartbeats and session end at different machines.
const KEEP_ALIVE_EVERY: Duration = Duration::from_millis(1_000);
const KEEP_ALIVE_WITHIN: Duration = Duration::from_millis(1_500);
/// Messages that may wait to be sent. A leader that takes none is treated as lost.
const WORDS_MAX: usize = 64;
/// Shortest interval at which the leader is told the wall clock of this machine.
const CLOCK_EVERY: Duration = Duration::from_secs(10);
/// Largest message: a desired set with all specs, 10,000 containers of 4 KiB.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The core's end of the session.
pub struct Leader {
    orders: mpsc::UnboundedSender<Order>,
    candidates: watch::Sender<BTreeSet<String>>,
    at: watch::Receiver<Option<String>>,
}

enum Order {
    Seek,
    Say(Box<wire::FromAgent>),
    Announce(wire::ShuttingDown, oneshot::Sender<()>),
}

impl Leader {
    /// Starts the task. It sends `LeaderConnected`, `FromLeader`, `LeaderLost` and `Leave` to `inputs`.
    pub fn start(
        credentials: Credentials,
        seeds: impl IntoIterator<Item = String>,
        inputs: mpsc::UnboundedSender<Input>,
        heartbeat_age: HeartbeatAge,
        tasks: Tasks,
    ) -> Leader {
        let (orders, receiver) = mpsc::unbounded_channel();
        let (candidates, receive_candidates) = watch::channel(seeds.into_iter().collect());
        let (say_where, at) = watch::channel(None);
        let search =
            LeaderSearch { credentials, candidates: receive_candidates, heartbeat_age, lines: Mutex::default() };
        tokio::spawn(run_sessions(search, receiver, inputs, say_where, tasks));
        Leader { orders, candidates, at }
    }

    /// Looks for the leader, unless there is a session.
    pub fn seek(&self) {
        let _ = self.orders.send(Order::Seek);
    }

    /// Sends a message. Without a session it is dropped.
    pub fn say(&self, said: &ToLeader) {
        let _ = self.orders.send(Order::Say(Box::new(said.into())));
    }

    /// Tells the leader that the machine goes down. `sent` is dropped unless a leader is told.
    pub fn announce(&self, asked: wire::ShuttingDown, sent: oneshot::Sender<()>) {
        let _ = self.orders.send(Order::Announce(asked, sent));
    }

    /// Address at which the last session was opened.
    pub fn address(&self) -> Option<String> {
        self.at.borrow().clone()
    }

    /// Addresses that are asked for a session, without those that members hinted at.
    pub fn asked(&self) -> Vec<String> {
        self.candidates.borrow().iter().cloned().collect()
    }

    /// Adds addresses of members that may lead.
    pub fn candidates(&self, addresses: impl IntoIterator<Item = String>) {
        self.candidates.send_modify(|known| known.extend(addresses));
    }
}

/// An open session.
struct Session {
    member: MemberId,
    address: String,
    outbox: mpsc::Sender<wire::FromAgent>,
    incoming: Streaming<wire::ToAgent>,
}

/// Next step after a session.
enum Next {
    Seek,
    /// Another member leads already.
    Move(Box<Session>),
    /// The agent is ending.
    End,
}

async fn run_sessions(
    search: LeaderSearch,
    mut orders: mpsc::UnboundedReceiver<Order>,
    inputs: mpsc::UnboundedSender<Input>,
    say_where: watch::Sender<Option<String>>,
    tasks: Tasks,
) {
    let mut pause = Backoff::default();
    loop {
        match orders.recv().await {
            Some(Order::Seek) => {}
            Some(Order::Say(_) | Order::Announce(..)) => continue,
            None => return,
        }
        let mut session = search.seek().await;
        loop {
            tracing::info!(peer = session.address, member = %session.member, "connected to the leader");
            // Messages from before this session were meant for another leader.
            while let Ok(order) = orders.try_recv() {
                drop(order);
            }
            say_where.send_replace(Some(session.address.clone()));
            let _ = inputs.send(Input::LeaderConnected { member: session.member });
            let welcome = clock::now();
            let tasks = tasks.of_session(&session.address, session.outbox.clone());
            let next = hold(&search, session, &mut orders, &inputs, &tasks).await;
            drop(tasks);
            let _ = inputs.send(Input::LeaderLost);
            match next {
                Next::Move(other) => session = other,
                Next::Seek => {
                    sleep(clock::duration(pause.after_session(clock::now().since(welcome)))).await;
                    break;
                }
                Next::End => return,
            }
        }
    }
}

async fn hold(
    search: &LeaderSearch,
    mut session: Box<Session>,
    orders: &mut mpsc::UnboundedReceiver<Order>,
    inputs: &mpsc::UnboundedSender<Input>,
    tasks: &SessionTasks,
) -> Next {
    // The welcome was a sign of life. Answers that were missing before it, as after a cut that has healed, are no
    // reason for doubt.
    let mut look = interval_at(Instant::now() + DOUBT_AFTER, LOOK_EVERY);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let others = search.seek_beside(session.address.clone());
    tokio::pin!(others);
    let mut in_doubt = false;
    let mut clock_due = Instant::now();
    let own = session.address.clone();
    let moved = search.credentials.move_on(&search.credentials.to_leader, &own);
    tokio::pin!(moved);
    // Connections to the other members would only exchange keep-alives.
    search.lines().clear();
    let error = loop {
        let next_look = async {
            if !in_doubt {
                search.heartbeat_age.doubted(&own).await;
            }
            look.tick().await
        };
        tokio::select! {
            message = session.incoming.message() => match hear(&session.address, message) {
                Ok(Heard::Core(input)) => drop(inputs.send(*input)),
                Ok(Heard::AgentTask(task)) => tasks.take(*task),
                Ok(Heard::Cancel(task)) => tasks.cancel(task),
                Ok(Heard::Authorities(authorities)) => search.credentials.follow(&authorities),
                Err(error) => break error,
            },
            order = orders.recv() => match order {
                None => return Next::End,
                Some(Order::Seek) => {}
                Some(Order::Announce(asked, sent)) => {
                    let message = wire::FromAgent { message: Some(from_agent::Message::ShuttingDown(asked)) };
                    if session.outbox.try_send(message).is_ok() {
                        let _ = sent.send(());
                    }
                }
                Some(Order::Say(message)) => {
                    if session.outbox.try_send(*message).is_err() {
                        break LinkError::Silent { address: session.address };
                    }
                    if Instant::now() >= clock_due {
                        clock_due = Instant::now() + CLOCK_EVERY;
                        let _ = session.outbox.try_send(wall_clock());
                    }
                }
            },
            // The session is opened anew after the heartbeats: they hold the lease.
            _ = &mut moved => return Next::Seek,
            other = &mut others, if in_doubt => return Next::Move(other),
            _ = next_look => in_doubt = search.heartbeat_age.silence(&session.address) > DOUBT_AFTER,
        }
    };
    tracing::warn!(member = %session.member, error = %crate::chain(&error), "the connection to the leader has ended");
    Next::Seek
}

fn wall_clock() -> wire::FromAgent {
    let unix_ms = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    wire::FromAgent { message: Some(from_agent::Message::WallUnixMs(u64::try_from(unix_ms).unwrap_or(u64::MAX))) }
}

/// The receiver of a message.
enum Heard {
    Core(Box<Input>),
    AgentTask(Box<wire::AgentTask>),
    Cancel(u64),
    Authorities(wire::Authorities),
}

fn hear(address: &str, message: Result<Option<wire::ToAgent>, tonic::Status>) -> Result<Heard, LinkError> {
    let address = || address.to_owned();
    let said = message
        .map_err(|status| LinkError::call("receive from", &address(), status))?
        .ok_or_else(|| LinkError::Closed { address: address() })?;
    match said.message {
        Some(to_agent::Message::PleaseLeave(_)) => Ok(Heard::Core(Box::new(Input::Leave))),
        Some(to_agent::Message::Task(task)) => Ok(Heard::AgentTask(Box::new(task))),
        Some(to_agent::Message::CancelTask(task)) => Ok(Heard::Cancel(task)),
        Some(to_agent::Message::Authorities(authorities)) => Ok(Heard::Authorities(authorities)),
        Some(to_agent::Message::Refused(refused)) => {
            Err(LinkError::Refused { address: address(), reason: refused.reason, text: refused.text })
        }
        Some(to_agent::Message::NotLeader(_)) => Err(LinkError::Closed { address: address() }),
        _ => {
            let said =
                ToAgent::try_from(said).map_err(|source| LinkError::BadMessage { address: address(), source })?;
            Ok(Heard::Core(Box::new(Input::FromLeader(said))))
        }
    }
}

struct LeaderSearch {
    credentials: Credentials,
    candidates: watch::Receiver<BTreeSet<String>>,
    heartbeat_age: HeartbeatAge,
    /// Connections on which a member said lately that it does not lead, and when. With a thousand nodes, new ones for each
    /// question would keep the members busy with handshakes just when a failover is decided.
    lines: Mutex<BTreeMap<String, (Channel, Instant)>>,
}

/// Time for which such a connection is used again. A member that answered a moment ago is not frozen or cut off.
const LINE_GOOD_FOR: Duration = Duration::from_millis(1_000);

/// The answer of one member to the greeting.
enum Answer {
    Welcome(Box<Session>),
    /// It does not lead. The addresses are those of the leader it knows.
    Elsewhere(Vec<String>),
}

impl LeaderSearch {
    /// Opens a session with the leader. Asks until there is one.
    async fn seek(&self) -> Box<Session> {
        let mut pause = Backoff::default();
        let mut said = String::new();
        loop {
            self.credentials.hardware.until_own().await;
            let asked = self.candidates.borrow().clone();
            let why = match self.ask(asked, None).await {
                Ok(session) => return session,
                Err(Some(error)) => crate::chain(&error),
                Err(None) => "there is no leader now".to_owned(),
            };
            // One line for each change, not for each attempt.
            if why != said {
                tracing::warn!(error = why, "no connection to a leader, trying again");
                said = why;
            }
            sleep(clock::duration(pause.again().min(ASK_EVERY))).await;
        }
    }

    /// Does the same among all members but `address`, which has a session already.
    async fn seek_beside(&self, address: String) -> Box<Session> {
        loop {
            let asked = self.candidates.borrow().clone();
            if let Ok(session) = self.ask(asked, Some(&address)).await {
                return session;
            }
            sleep(ASK_BESIDE_EVERY).await;
        }
    }

    /// Asks all candidates at once, and those they hint at. Never asks `but`, where a second session would end the
    /// first; nor, beside a session, an address whose answer is missing as well, because the same leader at another
    /// address is no better. Fails with the obstacle, a refusal before all others.
    async fn ask(&self, candidates: BTreeSet<String>, but: Option<&String>) -> Result<Box<Session>, Option<LinkError>> {
        let mut asked = candidates;
        let doubtful = |address: &String| but.is_some() && self.heartbeat_age.silence(address) > DOUBT_AFTER;
        let others = asked.iter().filter(|address| Some(*address) != but && !doubtful(address));
        let mut answers: FuturesUnordered<_> = others.map(|address| self.open(address.clone())).collect();
        asked.extend(but.cloned());
        let mut last = None;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Answer::Welcome(session)) => return Ok(session),
                Ok(Answer::Elsewhere(hints)) => {
                    let new = hints.into_iter().filter(|hint| asked.insert(hint.clone()));
                    answers.extend(new.map(|hint| self.open(hint)));
                }
                Err(error) if matches!(last, Some(LinkError::Refused { .. } | LinkError::TooOld { .. })) => drop(error),
                Err(error) => last = Some(error),
            }
        }
        Err(last)
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<String, (Channel, Instant)>> {
        self.lines.lock().expect("nothing panics while it holds the connections")
    }

    async fn open(&self, address: String) -> Result<Answer, LinkError> {
        let endpoint = endpoint(&address)?
            .http2_keep_alive_interval(KEEP_ALIVE_EVERY)
            .keep_alive_timeout(KEEP_ALIVE_WITHIN)
            .keep_alive_while_idle(true);
        let known = self.lines().remove(&address).filter(|(_, said)| said.elapsed() < LINE_GOOD_FOR);
        let channel = match known {
            Some((channel, _)) => channel,
            None => connect(endpoint, &address, &self.credentials.to_leader).await?,
        };
        let mut client = AgentsClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let (outbox, outgoing) = mpsc::channel(WORDS_MAX);
        let hello = wire::FromAgent { message: Some(from_agent::Message::Hello(self.credentials.hello.clone())) };
        outbox.try_send(hello).expect("the channel is new and has room");
        let opening = async {
            let mut incoming = client
                .session(ReceiverStream::new(outgoing))
                .await
                .map_err(|status| LinkError::call("open session at", &address, status))?
                .into_inner();
            let first =
                incoming.message().await.map_err(|status| LinkError::call("open session at", &address, status))?;
            match first.and_then(|said| said.message) {
                Some(to_agent::Message::Welcome(welcome)) if welcome.feature_level < cluster::level::FLOOR => {
                    Err(LinkError::TooOld { address: address.clone() })
                }
                Some(to_agent::Message::Welcome(welcome)) => {
                    let member = MemberId(welcome.member);
                    Ok(Answer::Welcome(Box::new(Session { member, address: address.clone(), outbox, incoming })))
                }
                Some(to_agent::Message::NotLeader(not)) => {
                    let hints =
                        addresses(&not.peer_address).filter(|hint| crate::identity::check_address(hint).is_ok());
                    Ok(Answer::Elsewhere(hints.map(str::to_owned).collect()))
                }
                Some(to_agent::Message::Refused(refused)) => {
                    Err(LinkError::Refused { address: address.clone(), reason: refused.reason, text: refused.text })
                }
                _ => Err(LinkError::Closed { address: address.clone() }),
            }
        };
        match timeout(WELCOME_WITHIN, opening).await {
            Ok(answer) => {
                if matches!(answer, Ok(Answer::Elsewhere(_))) {
                    self.lines().insert(address, (channel, Instant::now()));
                }
                answer
            }
            Err(_) => Err(LinkError::Silent { address }),
        }
    }
}
