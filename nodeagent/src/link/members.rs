//! Heartbeats to every address of every voter, each over a small connection of its own that carries nothing else, so
//! that one cut path costs nothing.
//! In: heartbeats. Out: `Input::Reply`. Only the newest heartbeat waits for a slow or lost connection: a lease counts
//! from the time of sending, so an older one is worthless.
//! Absent: who votes and when to send; the core knows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster::agent::{Heartbeat, HeartbeatReply, MembershipIdentity};
use cluster::{MemberId, addresses};
use decide::{Audience, Backoff, Input};
use futures_util::Stream;
use proto::wire::agents_client::AgentsClient;
use proto::wire::{self, heartbeat_down, heartbeat_up};
use tokio::sync::{MutexGuard, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant as Wake, sleep, sleep_until, timeout};

use super::path_health::PathHealth;
use super::{CONNECT_WITHIN, Credentials, HeartbeatAge, LinkError, connect, endpoint};
use crate::host::clock;

/// Silence after which a connection is replaced, because it may be dead.
const ANSWER_WITHIN: Duration = Duration::from_millis(1_000);
/// The smallest window that HTTP/2 allows. A heartbeat and its answer are much smaller.
const WINDOW_BYTES: u32 = 65_535;
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Time for which an operator's addresses are used beside those of the membership. Members answer with their old
/// addresses until a majority has registered the new ones.
const GIVEN_LAST: Duration = Duration::from_secs(600);

/// The connections to the members.
pub struct Members {
    credentials: Credentials,
    inputs: mpsc::UnboundedSender<Input>,
    heartbeat_age: HeartbeatAge,
    paths: PathHealth,
    /// Connections by address.
    connections: BTreeMap<String, Connection>,
    answered: Arc<Mutex<Answered>>,
    /// Addresses from an operator, and when they were given.
    given: Option<(Vec<String>, Instant)>,
}

/// Addresses of each member. Before the first membership only addresses are known, and their answers tell whose they
/// are.
type Answered = BTreeMap<MemberId, BTreeSet<String>>;

struct Connection {
    newest: watch::Sender<Option<Heartbeat>>,
    task: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Members {
    /// Connects to `seeds` until a membership is known. Must be called within the runtime for heartbeats.
    pub fn new(
        credentials: Credentials,
        seeds: &[String],
        inputs: mpsc::UnboundedSender<Input>,
        heartbeat_age: HeartbeatAge,
        paths: PathHealth,
    ) -> Members {
        let mut members = Members {
            credentials,
            inputs,
            heartbeat_age,
            paths,
            connections: BTreeMap::new(),
            answered: Arc::default(),
            given: None,
        };
        members.reach(seeds.iter().cloned());
        members
    }

    /// Connects to exactly the voters of `membership`. Existing connections stay.
    pub fn follow(&mut self, membership: &MembershipIdentity) {
        if membership.addresses.is_empty() {
            return;
        }
        let all = |address: &Arc<str>| addresses(address).map(str::to_owned).collect::<BTreeSet<_>>();
        let known: Answered = membership.addresses.iter().map(|(member, address)| (*member, all(address))).collect();
        self.paths.follow(membership);
        let given = self.given.clone().filter(|(_, at)| at.elapsed() < GIVEN_LAST).map(|(addresses, _)| addresses);
        self.reach(known.values().flatten().cloned().chain(given.unwrap_or_default()));
        *self.answered() = known;
    }

    /// Connects to `address` too, until the next membership. A node that was cut off while every voter it knew was
    /// replaced finds the leader another way, and the leader's answer names the present voters.
    pub fn also(&mut self, address: String) {
        if !self.connections.contains_key(&address) {
            let connection = self.begin(address.clone());
            self.connections.insert(address, connection);
        }
    }

    /// Connects to `addresses` too, at which an operator says that the members are now.
    pub fn reconnect(&mut self, addresses: Vec<String>) {
        addresses.iter().for_each(|address| self.also(address.clone()));
        self.given = Some((addresses, Instant::now()));
    }

    /// Gives the heartbeat to the connections. Never blocks.
    pub fn send(&mut self, to: Audience, heartbeat: Heartbeat) {
        match to {
            Audience::Voters => {
                let now = Instant::now();
                for (address, connection) in &self.connections {
                    self.paths.asked(address, now);
                    connection.newest.send_replace(Some(heartbeat));
                }
            }
            Audience::Member(member) => {
                let addresses = self.answered().get(&member).cloned().unwrap_or_default();
                for connection in addresses.iter().filter_map(|address| self.connections.get(address)) {
                    connection.newest.send_replace(Some(heartbeat));
                }
            }
        }
    }

    fn reach(&mut self, addresses: impl Iterator<Item = String>) {
        let mut old = std::mem::take(&mut self.connections);
        for address in addresses.collect::<BTreeSet<_>>() {
            let connection = old.remove(&address).unwrap_or_else(|| self.begin(address.clone()));
            self.connections.insert(address, connection);
        }
        for address in old.keys() {
            self.heartbeat_age.answered(address);
        }
    }

    fn begin(&self, address: String) -> Connection {
        let (newest, heartbeats) = watch::channel(None);
        let conversation = Conversation {
            address,
            credentials: self.credentials.clone(),
            heartbeats,
            inputs: self.inputs.clone(),
            heartbeat_age: self.heartbeat_age.clone(),
            paths: self.paths.clone(),
            answered: self.answered.clone(),
        };
        Connection { newest, task: tokio::spawn(conversation.keep_up()) }
    }

    fn answered(&self) -> std::sync::MutexGuard<'_, Answered> {
        self.answered.lock().expect("nothing panics while it holds the addresses")
    }
}

/// The connection to one address.
struct Conversation {
    address: String,
    credentials: Credentials,
    heartbeats: watch::Receiver<Option<Heartbeat>>,
    inputs: mpsc::UnboundedSender<Input>,
    heartbeat_age: HeartbeatAge,
    paths: PathHealth,
    answered: Arc<Mutex<Answered>>,
}

impl Conversation {
    async fn keep_up(mut self) {
        let credentials = self.credentials.clone();
        let address = self.address.clone();
        let mut pause = Backoff::default();
        let mut said = String::new();
        credentials.hardware.until_own().await;
        loop {
            let mut turn = None;
            let held = loop {
                tokio::select! {
                    held = self.hold(turn.take()) => break held,
                    // No other connection is opened anew before this one has an answer.
                    next = credentials.move_on(&credentials.connector, &address) => turn = Some(next),
                }
            };
            let (answers, error) = held;
            if answers > 0 {
                pause = Backoff::default();
                said.clear();
            }
            // One line for each change, not for each attempt.
            let why = crate::chain(&error);
            if why != said {
                tracing::warn!(peer = self.address, error = why, "heartbeats interrupted");
                said = why;
            }
            sleep(clock::duration(pause.again())).await;
        }
    }

    /// Keeps one connection from the first attempt to its end. Returns the number of answers and the reason of the
    /// end. Drops `turn` with the first answer.
    async fn hold(&mut self, turn: Option<MutexGuard<'_, ()>>) -> (u64, LinkError) {
        let mut answers = 0;
        let Err(error) = self.converse(&mut answers, turn).await;
        (answers, error)
    }

    async fn converse(&mut self, answers: &mut u64, turn: Option<MutexGuard<'_, ()>>) -> Result<!, LinkError> {
        let address = self.address.clone();
        let endpoint =
            endpoint(&address)?.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let channel = connect(endpoint, &address, &self.credentials.connector).await?;
        let mut client = AgentsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        // A heartbeat from before the connection still deserves an answer, unless it had one.
        self.heartbeats.mark_changed();
        let outgoing = outgoing(self.credentials.hello.clone(), self.heartbeats.clone());
        let opening = timeout(CONNECT_WITHIN, client.heartbeats(outgoing));
        let mut incoming = match opening.await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) => return Err(LinkError::call("open heartbeats at", &address, status)),
            Err(_) => return Err(LinkError::Silent { address }),
        };
        let mut turn = turn;
        let mut owed: Option<Instant> = None;
        loop {
            let due = owed.map_or_else(|| Instant::now() + ANSWER_WITHIN, |since| since + ANSWER_WITHIN);
            tokio::select! {
                message = incoming.message() => {
                    let message = message.map_err(|status| LinkError::call("receive from", &address, status))?;
                    let down = message.and_then(|down| down.message);
                    self.hear(down.ok_or_else(|| LinkError::Closed { address: address.clone() })?)?;
                    *answers += 1;
                    drop(turn.take());
                    owed = None;
                    self.heartbeat_age.answered(&address);
                    self.paths.answered(&address, Instant::now());
                }
                changed = self.heartbeats.changed() => {
                    if changed.is_err() {
                        return Err(LinkError::Closed { address });
                    }
                    if self.heartbeats.borrow_and_update().is_some() && owed.is_none() {
                        owed = Some(Instant::now());
                        self.heartbeat_age.owes(&address, Instant::now());
                    }
                }
                () = sleep_until(Wake::from_std(due)), if owed.is_some() => return Err(LinkError::Silent { address }),
            }
        }
    }

    fn hear(&self, down: heartbeat_down::Message) -> Result<(), LinkError> {
        match down {
            heartbeat_down::Message::Reply(reply) => {
                let reply = HeartbeatReply::try_from(reply)
                    .map_err(|source| LinkError::BadMessage { address: self.address.clone(), source })?;
                let mut answered = self.answered.lock().expect("nothing panics while it holds the addresses");
                answered.entry(reply.member).or_default().insert(self.address.clone());
                drop(answered);
                let _ = self.inputs.send(Input::Reply(Box::new(reply)));
                Ok(())
            }
            heartbeat_down::Message::Refused(refused) => {
                Err(LinkError::Refused { address: self.address.clone(), reason: refused.reason, text: refused.text })
            }
        }
    }
}

/// Sends the greeting, then the newest heartbeat whenever the connection takes one.
fn outgoing(
    hello: wire::AgentHello,
    heartbeats: watch::Receiver<Option<Heartbeat>>,
) -> impl Stream<Item = wire::HeartbeatUp> {
    let up = |message| wire::HeartbeatUp { message: Some(message) };
    futures_util::stream::unfold((Some(hello), heartbeats), move |(hello, mut heartbeats)| async move {
        if let Some(hello) = hello {
            return Some((up(heartbeat_up::Message::Hello(hello)), (None, heartbeats)));
        }
        loop {
            heartbeats.changed().await.ok()?;
            let newest = *heartbeats.borrow_and_update();
            if let Some(heartbeat) = newest {
                return Some((up(heartbeat_up::Message::Heartbeat((&heartbeat).into())), (None, heartbeats)));
            }
        }
    })
}
