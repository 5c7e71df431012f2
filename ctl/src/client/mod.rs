//! Calls the cluster's API: asks any member, follows its hint to the leader, and repeats a call until the time is up.
//! All attempts at a change carry the same request id, so it takes effect once.

mod pages;
mod exec;
mod templates;
mod unary;
mod watch;

use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use prost::Message;
use prost::bytes::Bytes;
use proto::methods::Ask;
use proto::{Problem, v1, was_never_sent};
use tls::Connector;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};
use uuid::Uuid;

use crate::access::{Access, Authorization, Line};
use crate::output;
use crate::progress::with_spinner;
use pages::AskPaged;

/// Pause before all members are asked again. An election takes well below a second.
pub const PAUSE: Duration = Duration::from_millis(150);
/// Time limit of the first attempt at each of several members, so that a frozen member costs little.
const ATTEMPT: Duration = Duration::from_millis(1_500);
/// Longest time limit of an attempt at one of several members. The limit doubles with each round, for slow disks and
/// networks.
const ATTEMPT_MAX: Duration = Duration::from_secs(6);
/// Time limit of an attempt that waits for a backup repository or a notification target.
const ATTEMPT_SLOW: Duration = Duration::from_secs(120);
/// Time for a member to accept a connection.
const REACH: Duration = Duration::from_secs(1);
/// Interval and time limit of keepalive pings, so that a frozen or unreachable member is noticed within twice this
/// time.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Members take tonic's default user agent for that of release 0.1.0.
const USER_AGENT: &str = concat!("quoratectl/", env!("CARGO_PKG_VERSION"));
/// Number of items per page. The server allows 1000.
const PAGE: u32 = 500;
/// Response header: age of the state that the answer was made from, in milliseconds, if no majority was asked.
const STATE_AGE: &str = "quorate-state-age-ms";
/// Response header: there was no majority to ask.
const NO_MAJORITY: &str = "quorate-no-majority";
/// Time limit for each further member once one without a majority has answered. Only a member with a majority knows more.
const ASK_FOR_NEWER: Duration = Duration::from_millis(500);
/// Reason of a problem: the member has lost the majority.
const NO_QUORUM: &str = "no-quorum";
/// Reason of a problem: the member no longer has, or never had, events that old. Another member may have them.
const COMPACTED: &str = "compacted";
/// Reason of a problem: a change of members must wait for the previous one, or for a voter that is behind.
const NOT_NOW: &str = "not-now";
/// Reason of a problem: no node could run the program at that moment.
const NOT_BEGUN: &str = "not-begun";

/// Reason of a problem: the member has waited for a state as long as it was asked to.
pub const NOT_IN_TIME: &str = "not-in-time";

pub use watch::Watch;

pub struct Client {
    connector: Connector,
    authorization: Authorization,
    within: Duration,
    session: Uuid,
    requests: AtomicU64,
    channels: Mutex<BTreeMap<String, Line>>,
    /// The member that answered last comes first, those that failed come last.
    servers: Mutex<Vec<String>>,
    /// Note about the age of the last answer, if no majority was asked, until it is printed.
    stale: Mutex<Option<String>>,
    /// The last answer came from a member without a majority.
    lacks_majority: AtomicBool,
    /// Repeats changes until the time limit, even if every member has lost the majority.
    waits_for_majority: bool,
    /// Lets reads fail while there is no majority.
    insists_on_majority: bool,
    /// Request id for the first change, if the user gave one with `--request-id`.
    chosen_id: Mutex<Option<String>>,
}

/// A call that failed, with the members that were asked.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Problem(#[from] Problem),
    #[error(
        "no member answered the request within {} (asked {servers}): {last}",
        output::time(within.as_millis() as u64)
    )]
    Unreachable {
        servers: String,
        within: Duration,
        last: Box<Problem>,
        /// Request id of a change that was sent and may have taken effect.
        uncertain: Option<String>,
    },
}

impl Failure {
    pub fn problem(&self) -> &Problem {
        match self {
            Failure::Problem(problem) => problem,
            Failure::Unreachable { last, .. } => last,
        }
    }
}

/// Whether a call may be repeated when its outcome is unknown.
#[derive(PartialEq, Eq)]
enum Repeat {
    /// The call only reads, or its request id makes it take effect once.
    Safe(Option<String>),
    /// The same, but an attempt may take minutes.
    Slow(Option<String>),
    Never,
}

/// Outlook for further attempts after a failed one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outlook {
    /// No other attempt would have another outcome.
    Final,
    /// This member does not take part in the cluster, or lacks the events; others may answer.
    Elsewhere,
    /// A later attempt may succeed. `sent`: this one may have taken effect.
    Soon { sent: bool },
}

impl Client {
    /// `within` is the time limit of a call with
    /// all its attempts.
    pub fn new(access: impl Into<Access>, within: Duration) -> Client {
        let Access { servers, connector, authorization, .. } = access.into();
        Client {
            connector,
            authorization,
            within,
            session: Uuid::now_v7(),
            requests: AtomicU64::new(0),
            channels: Mutex::default(),
            servers: Mutex::new(servers),
            stale: Mutex::default(),
            lacks_majority: AtomicBool::default(),
            waits_for_majority: false,
            insists_on_majority: false,
            chosen_id: Mutex::default(),
        }
    }

    /// Uses this id for the first change.
    pub fn choose_id(self, id: Option<String>) -> Client {
        *self.chosen_id.lock().expect("never held over a panic") = id;
        self
    }

    /// Sets whether changes are repeated until the time limit although the majority is lost.
    pub fn wait_for_majority(self, waits_for_majority: bool) -> Client {
        Client { waits_for_majority, ..self }
    }

    /// Sets whether reads fail while there is no majority, instead of returning the last state that a member knows.
    pub fn insist_on_majority(self, insists_on_majority: bool) -> Client {
        Client { insists_on_majority, ..self }
    }

    /// Returns the time limit of a call with all its attempts.
    pub fn within(&self) -> Duration {
        self.within
    }

    pub fn servers(&self) -> Vec<String> {
        self.servers.lock().expect("never held over a panic").clone()
    }

    /// Returns the id that the user chose, once, then new ids of this client's session.
    pub fn request_id(&self) -> String {
        let chosen = self.chosen_id.lock().expect("never held over a panic").take();
        chosen.unwrap_or_else(|| format!("{}/{}", self.session, self.requests.fetch_add(1, Ordering::Relaxed)))
    }

    /// Sends `request` and returns the reply. A change without a request id gets one.
    pub async fn ask<A: Ask>(&self, request: A) -> Result<A::Reply, Failure> {
        self.ask_as(Repeat::Safe, request).await
    }

    /// As [`Client::ask`], for a request that waits for a node's work on a repository or storage.
    pub async fn ask_slowly<A: Ask>(&self, request: A) -> Result<A::Reply, Failure> {
        self.ask_as(Repeat::Slow, request).await
    }

    async fn ask_as<A: Ask>(&self, repeat: fn(Option<String>) -> Repeat, mut request: A) -> Result<A::Reply, Failure> {
        let id = request.request_id().map(|id| {
            if id.is_empty() {
                *id = self.request_id();
            }
            id.clone()
        });
        request.mask_known_fields();
        if self.insists_on_majority {
            request.insist_on_majority();
        }
        let encoded = Bytes::from(request.encode_to_vec());
        let reply = self.unary(repeat(id), A::PATH, encoded).await?;
        A::Reply::decode(reply).map_err(|error| {
            Problem::new(Code::Internal, "unreadable-reply", format!("the reply of {} is damaged: {error}", A::PATH))
                .into()
        })
    }

    /// Sends `request` and returns the items of all pages in one reply.
    pub async fn ask_all<A: AskPaged>(&self, mut request: A) -> Result<A::Reply, Failure> {
        let pages = async {
            request.page().get_or_insert_default().size = PAGE;
            let mut whole = self.ask(request.clone()).await?;
            while !A::next_token(&whole).is_empty() {
                request.page().get_or_insert_default().token = A::next_token(&whole).to_owned();
                let page = self.ask(request.clone()).await?;
                A::append(&mut whole, page);
            }
            Ok(whole)
        };
        with_spinner(|| self.asking(), pages).await
    }

    /// Returns the events from revision `from` on, which must not be 0.
    pub fn watch(&self, from: u64, filter: v1::EventFilter) -> Watch<'_> {
        Watch::new(self, from, filter)
    }

    fn asking(&self) -> String {
        format!("asking {}", self.servers().join(", "))
    }

    async fn unary(&self, repeat: Repeat, path: &'static str, request: Bytes) -> Result<Bytes, Failure> {
        let call = |channel, left| unary::unary(channel, path, request.clone(), left);
        with_spinner(|| self.asking(), self.calls(repeat, call)).await
    }

    async fn call<R, Made>(&self, id: Option<String>, call: impl Fn(Line, Duration) -> Made) -> Result<R, Failure>
    where
        Made: Future<Output = Result<Response<R>, Status>>,
    {
        with_spinner(|| self.asking(), self.calls(Repeat::Safe(id), call)).await
    }

    /// Makes a call that must not be made twice: it is repeated only while no member can have received it.
    async fn call_once<R, Made>(&self, call: impl Fn(Line, Duration) -> Made) -> Result<R, Failure>
    where
        Made: Future<Output = Result<Response<R>, Status>>,
    {
        with_spinner(|| self.asking(), self.calls(Repeat::Never, call)).await
    }

    /// Makes the call at one member after another until one gives a final answer.
    async fn calls<R, Made>(&self, repeat: Repeat, call: impl Fn(Line, Duration) -> Made) -> Result<R, Failure>
    where
        Made: Future<Output = Result<Response<R>, Status>>,
    {
        let (mut began, mut forgiven) = (Instant::now(), Duration::ZERO);
        let mut uncertain = false;
        let mut last = Problem::new(Code::Unavailable, "unreachable", "the time limit is too short to ask anybody");
        let mut has_spoken = false;
        let mut hinted = None;
        let mut attempt = ATTEMPT;
        // The newest answer of a member that has lost the majority.
        let mut old: Option<Old<R>> = None;
        loop {
            let servers = self.servers();
            // With a single member there is nothing to gain from giving up early.
            let at_most = if servers.len() == 1 || repeat == Repeat::Never { self.within } else { attempt };
            attempt = (attempt * 2).min(ATTEMPT_MAX);
            let round: Vec<String> = hinted.take().into_iter().chain(servers).collect();
            let mut nobody_takes_part = true;
            // Every member that was reached has lost the majority.
            let mut majority_is_lost = false;
            let mut others_may_have_it = false;
            for server in round {
                let at_most = if old.is_some() { at_most.min(ASK_FOR_NEWER) } else { at_most };
                let left = self.within.saturating_sub(began.elapsed()).min(at_most);
                if left.is_zero() {
                    break;
                }
                // Keepalive pings still reveal a frozen member. A time limit that the user gave holds.
                let left = match repeat {
                    Repeat::Slow(_) if self.waits_for_majority => self.within.saturating_sub(began.elapsed()),
                    Repeat::Slow(_) => ATTEMPT_SLOW,
                    _ => left,
                };
                let made = call(self.channel(&server)?, left);
                let sent = Instant::now();
                let answer = tokio::time::timeout(left, made).await;
                // The wait for a repository must not use up the time for finding the next leader.
                let is_slow = matches!(repeat, Repeat::Slow(_)) && !self.waits_for_majority;
                if is_slow && sent.elapsed() > ATTEMPT_MAX && forgiven + sent.elapsed() < ATTEMPT_SLOW {
                    (began, forgiven) = (began + sent.elapsed(), forgiven + sent.elapsed());
                }
                let status = match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))) {
                    Ok(reply) if reply.metadata().contains_key(NO_MAJORITY) => {
                        let found = Old { server, reply };
                        old = Some(old.filter(|before| before.age() <= found.age()).unwrap_or(found));
                        continue;
                    }
                    Ok(reply) => return Ok(self.answered(&server, reply)),
                    Err(status) => status,
                };
                let problem = problem_of(&status);
                majority_is_lost |= &*problem.reason == NO_QUORUM;
                others_may_have_it |= &*problem.reason != NO_QUORUM && !was_never_sent(&status);
                match outlook(&status, &problem) {
                    Outlook::Final => return Err(problem.into()),
                    Outlook::Soon { sent: true } if repeat == Repeat::Never => return Err(problem.into()),
                    Outlook::Elsewhere => self.put_last(&server),
                    Outlook::Soon { sent } => {
                        uncertain |= sent;
                        nobody_takes_part = false;
                    }
                }
                let leader = problem.leader.as_deref().filter(|leader| *leader != server).map(str::to_owned);
                // An answer of a member explains more than a failed connection to another one.
                if status.source().is_none() || !has_spoken {
                    has_spoken |= status.source().is_none();
                    last = problem;
                }
                if leader.is_some() {
                    hinted = leader;
                    break;
                }
                if hinted.is_none() {
                    self.forget(&server);
                }
            }
            if hinted.is_none()
                && let Some(Old { server, reply }) = old.take()
            {
                return Ok(self.answered(&server, reply));
            }
            if majority_is_lost && !others_may_have_it && !uncertain && !self.waits_for_majority {
                return Err(last.into());
            }
            if nobody_takes_part && began.elapsed() < self.within {
                return Err(last.into());
            }
            if began.elapsed() >= self.within {
                // A member answered, and what it waited for did not happen in time.
                if &*last.reason == NOT_NOW {
                    return Err(last.into());
                }
                let servers = self.servers().join(", ");
                let uncertain = match repeat {
                    Repeat::Safe(id) | Repeat::Slow(id) => id.filter(|_| uncertain),
                    Repeat::Never => None,
                };
                return Err(Failure::Unreachable { servers, within: self.within, last: Box::new(last), uncertain });
            }
            let pause = last.retry_after.unwrap_or(PAUSE).min(self.within.saturating_sub(began.elapsed()));
            tokio::time::sleep(pause).await;
        }
    }

    /// Takes the answer of `server` and notes its age, if no majority was asked.
    fn answered<R>(&self, server: &str, reply: Response<R>) -> R {
        self.lacks_majority.store(reply.metadata().contains_key(NO_MAJORITY), Ordering::Relaxed);
        if reply.metadata().contains_key(STATE_AGE) {
            let note = match reply.metadata().contains_key(NO_MAJORITY) {
                true => no_majority_note(server, age(&reply)),
                false => stale_note(server, age(&reply)),
            };
            *self.stale.lock().expect("never held over a panic") = Some(note);
        }
        self.prefer(server);
        reply.into_inner()
    }

    /// Whether the last answer is an old state that a member has given for want of a majority.
    pub fn lacks_majority(&self) -> bool {
        self.lacks_majority.load(Ordering::Relaxed)
    }

    /// Returns the note about the age of the last answer, once.
    pub fn take_stale_note(&self) -> Option<String> {
        self.stale.lock().expect("never held over a panic").take()
    }

    fn prefer(&self, server: &str) {
        let mut servers = self.servers.lock().expect("never held over a panic");
        if let Some(at) = servers.iter().position(|it| it == server) {
            servers[..=at].rotate_right(1);
        }
    }

    /// Moves a server to the end of the list and drops its connection.
    fn put_last(&self, server: &str) {
        self.forget(server);
        let mut servers = self.servers.lock().expect("never held over a panic");
        if let Some(at) = servers.iter().position(|it| it == server) {
            servers[at..].rotate_left(1);
        }
    }

    /// Drops the connection to a server. A new one is made at once, whereas the old one may be in a growing pause
    /// between attempts.
    fn forget(&self, server: &str) {
        self.channels.lock().expect("never held over a panic").remove(server);
    }

    fn channel(&self, server: &str) -> Result<Line, Problem> {
        let mut channels = self.channels.lock().expect("never held over a panic");
        if let Some(channel) = channels.get(server) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{server}"))
            .map_err(|error| Problem::invalid("server", format!("{server:?} is not an address: {error}")))?
            .user_agent(USER_AGENT)
            .expect("it is plain text")
            .connect_timeout(REACH + tls::HANDSHAKE)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        let connector = self.connector.clone().reach_within(REACH);
        let channel = Line::new(endpoint.connect_with_connector_lazy(connector), self.authorization.clone());
        channels.insert(server.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// The last state that a member without a majority knows.
struct Old<R> {
    server: String,
    reply: Response<R>,
}

impl<R> Old<R> {
    /// In milliseconds. An unknown age counts as the highest.
    fn age(&self) -> u64 {
        age(&self.reply).unwrap_or(u64::MAX)
    }
}

/// Returns the age of the state that an answer was made from, in milliseconds.
fn age<R>(reply: &Response<R>) -> Option<u64> {
    reply.metadata().get(STATE_AGE)?.to_str().ok()?.parse().ok()
}

/// `age` is in milliseconds.
fn no_majority_note(server: &str, age: Option<u64>) -> String {
    match age {
        Some(age) => format!("no majority; as of {} ago, from {server}", output::time(age)),
        None => format!("no majority; of unknown age, from {server}, which has heard from no leader since it started"),
    }
}

/// `age` is in milliseconds.
fn stale_note(server: &str, age: Option<u64>) -> String {
    match age {
        Some(0) => format!("stale read from {server}, the leader"),
        Some(age) => format!("stale read from {server}, which last heard from a leader {} ago", output::time(age)),
        None => format!("stale read from {server}, which has heard from no leader since it started"),
    }
}

fn outlook(status: &Status, problem: &Problem) -> Outlook {
    match (&*problem.reason, problem.code) {
        (NOT_IN_TIME, _) => Outlook::Final,
        ("no-cluster" | "quarantined" | "removed" | COMPACTED, _) => Outlook::Elsewhere,
        ("not-leader" | "no-quorum" | "no-state" | "overloaded" | "rate-limited" | NOT_BEGUN | NOT_NOW, _) => {
            Outlook::Soon { sent: false }
        }
        // A server of tonic answers with `Cancelled` when the time of the call is up.
        (_, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled) => {
            Outlook::Soon { sent: !was_never_sent(status) }
        }
        // A status with a source was made here, because the connection broke; one from a server has none.
        _ if status.source().is_some() => Outlook::Soon { sent: true },
        _ => Outlook::Final,
    }
}

/// Whether a call that got this problem may succeed later.
pub fn may_pass(problem: &Problem) -> bool {
    matches!(outlook(&Status::from(problem.clone()), problem), Outlook::Soon { .. })
}

/// Returns the problem of a status; for a failed connection, with the words of the operating system.
fn problem_of(status: &Status) -> Problem {
    let mut problem = Problem::from(status);
    let mut source = status.source();
    while let Some(error) = source {
        problem.message = error.to_string().into();
        source = error.source();
    }
    problem
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::mock;

    fn client(servers: &[&str]) -> Client {
        Client::new(servers.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>(), Duration::from_secs(1))
    }

    #[test]
    fn the_one_that_answers_is_asked_first_and_the_one_that_fails_last() {
        let client = client(&["a:1", "b:1", "c:1"]);
        client.prefer("b:1");
        assert_eq!(client.servers(), ["b:1", "a:1", "c:1"]);
        client.prefer("stranger:1");
        client.put_last("b:1");
        assert_eq!(client.servers(), ["a:1", "c:1", "b:1"]);
    }

    #[test]
    fn request_ids_count_within_a_session_and_the_chosen_one_is_used_once() {
        let client = client(&["a:1"]).choose_id(Some("mine".into()));
        assert_eq!(client.request_id(), "mine");
        let (first, second) = (client.request_id(), client.request_id());
        assert_eq!((first.split('/').nth(1), second.split('/').nth(1)), (Some("0"), Some("1")));
        assert_eq!(first.split('/').next(), second.split('/').next());
    }

    #[test]
    fn a_stale_answer_says_how_old_it_may_be() {
        assert!(stale_note("a:1", Some(1_500)).ends_with("last heard from a leader 1.5 s ago"));
        assert!(stale_note("a:1", None).contains("no leader since it started"));
        assert_eq!(no_majority_note("a:1", Some(12_000)), "no majority; as of 12 s ago, from a:1");
    }

    #[test]
    fn only_what_may_pass_is_tried_again() {
        let of = |problem: Problem| {
            let status = Status::from(problem.clone());
            outlook(&status, &problem)
        };
        let problem = |code, reason: &str| Problem::new(code, reason, "text");
        assert!(of(problem(Code::Unavailable, "no-quorum")) == Outlook::Soon { sent: false });
        assert!(of(problem(Code::Unavailable, "lost")) == Outlook::Soon { sent: true });
        assert!(of(problem(Code::Cancelled, "cancelled")) == Outlook::Soon { sent: true });
        assert!(of(problem(Code::Unavailable, "quarantined")) == Outlook::Elsewhere);
        assert!(of(problem(Code::OutOfRange, "compacted")) == Outlook::Elsewhere);
        assert!(of(problem(Code::ResourceExhausted, "overloaded")) == Outlook::Soon { sent: false });
        assert!(of(problem(Code::FailedPrecondition, "not-now")) == Outlook::Soon { sent: false });
        assert!(of(problem(Code::Aborted, "stale-incarnation")) == Outlook::Final);
        assert!(of(problem(Code::Internal, "internal")) == Outlook::Final);
    }

    #[tokio::test]
    async fn nobody_there_is_said_with_the_addresses_and_nothing_was_sent() {
        let gone = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("its address");
        let client = Client::new(vec![gone.to_string()], Duration::from_millis(200));
        let failure = client.ask(v1::CordonRequest::default()).await.expect_err("nobody listens");
        assert!(matches!(&failure, Failure::Unreachable { uncertain: None, .. }), "{failure:?}");
        let said = failure.to_string();
        assert!(said.contains(&gone.to_string()) && said.contains("Connection refused"), "{said}");
    }

    #[tokio::test]
    async fn a_change_is_repeated_elsewhere_under_the_same_id() {
        let ids = Arc::new(Mutex::new(Vec::new()));
        let answering = |status: fn() -> Result<(), Status>| {
            let told = ids.clone();
            mock::member(move |_, request| {
                let request = v1::CordonRequest::decode(request).expect("a cordon");
                told.lock().expect("no panic").push(request.request_id);
                (vec![v1::Change { revision: 5, ..Default::default() }.encode_to_vec()], status())
            })
        };
        let lost = answering(|| Err(Problem::new(Code::Unavailable, "lost", "leadership moved").into())).await;
        let leader = answering(|| Ok(())).await;
        let client = Client::new(vec![lost, leader.clone()], Duration::from_secs(20));
        let change = client.ask(v1::CordonRequest::default()).await.expect("the second does it");
        assert_eq!((change.revision, client.servers().first()), (5, Some(&leader)));
        let ids = ids.lock().expect("no panic");
        assert!(ids.len() == 2 && ids[0] == ids[1] && !ids[0].is_empty(), "{ids:?}");
    }
}
