//! Limits on calls: under way at once, per second in total and per client, and streams at once. Calls above a limit are
//! refused as `overloaded` or `rate-limited` before their body is read; streams are read more slowly. There are no
//! locks: a call costs two atomic operations.

use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use http::{Extensions, Request, Response};
use proto::Problem;
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

/// The limits of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Maximum number of calls under way at once.
    pub calls: usize,
    /// Maximum number of calls per second. Each item of a batch or `Submit` stream counts. A burst may use one second's
    /// worth at once.
    pub calls_per_second: u64,
    /// The same per client address, so that one client leaves room for others.
    pub calls_per_second_per_client: u64,
    /// Maximum number of client streams at once.
    pub streams: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            calls: 8_192,
            calls_per_second: 100_000,
            // Half of the total: all programs on one machine count as one client.
            calls_per_second_per_client: 50_000,
            streams: 4_096,
        }
    }
}

/// Counters of accepted and refused calls.
#[derive(Default)]
pub struct Traffic {
    pub under_way: AtomicUsize,
    pub begun: AtomicU64,
    pub refused: AtomicU64,
    /// Calls without the right to what they asked for.
    pub denied: AtomicU64,
}

/// Permits for client streams.
#[derive(Clone)]
pub struct Streams(Arc<Semaphore>);

impl Streams {
    pub fn new(places: usize) -> Streams {
        Streams(Arc::new(Semaphore::new(places)))
    }

    /// Takes a permit, which is held for as long as the stream lives.
    pub fn enter(&self) -> Result<OwnedSemaphorePermit, Problem> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_| overloaded("too many streams are open on this member"))
    }
}

fn overloaded(text: &str) -> Problem {
    Problem::new(Code::ResourceExhausted, "overloaded", text)
        .hint("ask another member, or later")
        .retry_after(Duration::from_millis(200))
}

/// A gRPC service with limits.
#[derive(Clone)]
pub struct Limited<S> {
    inner: S,
    limits: Arc<Limits>,
    traffic: Arc<Traffic>,
    pace: Paces,
}

impl<S> Limited<S> {
    pub fn new(inner: S, limits: Limits, traffic: Arc<Traffic>, pace: Paces) -> Limited<S> {
        Limited { inner, limits: Arc::new(limits), traffic, pace }
    }

    fn admit(&self, extensions: &Extensions) -> Result<UnderWay, Problem> {
        let under_way = UnderWay::new(Arc::clone(&self.traffic));
        if self.traffic.under_way.load(Ordering::Relaxed) > self.limits.calls {
            return Err(overloaded("too many calls are under way on this member"));
        }
        self.pace.admit(client_of(extensions), 1)?;
        Ok(under_way)
    }
}

/// Returns the client address of a call; `None` if it did not come over the network.
pub fn client_of(extensions: &Extensions) -> Option<IpAddr> {
    Some(extensions.get::<tls::Caller>()?.address?.ip().to_canonical())
}

impl<S> Service<Request<Body>> for Limited<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !>,
    S::Future: Unpin,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Guarded<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.admit(request.extensions()) {
            Ok(under_way) => Guarded::Call { call: self.inner.call(request), _under_way: under_way },
            Err(problem) => {
                self.traffic.refused.fetch_add(1, Ordering::Relaxed);
                Guarded::Refused(Some(Status::from(problem).into_http()))
            }
        }
    }
}

/// A call that counts as under way until its answer begins.
pub enum Guarded<F> {
    Call { call: F, _under_way: UnderWay },
    Refused(Option<Response<Body>>),
}

impl<F: Future<Output = Result<Response<Body>, !>> + Unpin> Future for Guarded<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        match self.get_mut() {
            Guarded::Call { call, .. } => Poll::Ready(ready!(Pin::new(call).poll(cx)).map(in_our_words)),
            Guarded::Refused(answer) => Poll::Ready(Ok(answer.take().expect("a future is not polled after its end"))),
        }
    }
}

pub struct UnderWay(Arc<Traffic>);

impl UnderWay {
    fn new(traffic: Arc<Traffic>) -> UnderWay {
        traffic.under_way.fetch_add(1, Ordering::Relaxed);
        traffic.begun.fetch_add(1, Ordering::Relaxed);
        UnderWay(traffic)
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Adds our error details to refusals by the gRPC library.
fn in_our_words(answer: Response<Body>) -> Response<Body> {
    if answer.headers().get("grpc-status").is_none_or(|code| code != OUT_OF_RANGE) {
        return answer;
    }
    match Status::from_header_map(answer.headers()).as_ref().and_then(too_large) {
        Some(problem) => Status::from(problem).into_http(),
        None => answer,
    }
}

/// [`Code::OutOfRange`] as a header value.
const OUT_OF_RANGE: &str = "11";

/// Recognizes the library's refusal of a message that is too large: it has no details and this text. REST reports the
/// same problem for a body.
pub fn too_large(status: &Status) -> Option<Problem> {
    let rest = status.message().strip_prefix("Error, decoded message length too large: ")?;
    if status.code() != Code::OutOfRange || !status.details().is_empty() {
        return None;
    }
    let mut numbers = rest.split(|message: char| !message.is_ascii_digit()).filter(|digits| !digits.is_empty());
    let (given, limit) = (numbers.next()?, numbers.next()?);
    let text = format!("the message has {given} bytes; the limit is {limit}");
    Some(Problem::new(Code::ResourceExhausted, "body-too-large", text).hint("send less at a time"))
}

/// Rate limits in total and per client. Cheap to clone.
#[derive(Clone)]
pub struct Paces(Arc<Clients>);

struct Clients {
    start: Instant,
    /// Nanoseconds that one call uses of the total second, and of its client's.
    everybody: u64,
    each: u64,
    per_client: u64,
    all: Pace,
    /// Clients whose address hashes collide share a bucket. The hash is seeded, so nobody can cause that on purpose.
    buckets: Box<[Pace]>,
    seed: RandomState,
}

/// Number of buckets for clients: 32 KiB. Two given clients share one with a probability of 1 in 4,096.
const BUCKETS: usize = 4_096;
const SECOND: u64 = 1_000_000_000;

impl Paces {
    pub fn new(limits: &Limits) -> Paces {
        Paces::per_second(limits.calls_per_second, limits.calls_per_second_per_client)
    }

    pub fn per_second(total: u64, per_client: u64) -> Paces {
        Paces(Arc::new(Clients {
            start: Instant::now(),
            everybody: SECOND / total.max(1),
            each: SECOND / per_client.max(1),
            per_client,
            all: Pace::default(),
            buckets: (0..BUCKETS).map(|_| Pace::default()).collect(),
            seed: RandomState::new(),
        }))
    }

    /// Admits `calls` at once or none of them. Refuses as `rate-limited` if this client is too fast, and as
    /// `overloaded` if all clients together are.
    pub fn admit(&self, client: Option<IpAddr>, calls: u64) -> Result<(), Problem> {
        self.admit_at(client, calls, Instant::now())
    }

    fn admit_at(&self, client: Option<IpAddr>, calls: u64, now: Instant) -> Result<(), Problem> {
        let now = self.0.since_start(now);
        if let Some(client) = client {
            let late = |wait| {
                let text = format!("{client} makes more than {} calls a second", self.0.per_client);
                Problem::new(Code::ResourceExhausted, "rate-limited", text)
                    .hint("send fewer; or raise limits.calls_per_second_per_client in the configuration of the members")
                    .retry_after(wait)
            };
            self.0.bucket(client).step(now, self.0.each * calls).map_err(late)?;
        }
        let late = |wait| overloaded("this member gets more calls per second than its limit").retry_after(wait);
        self.0.all.step(now, self.0.everybody * calls).map_err(late)
    }

    /// Counts one item of a stream. Returns how long to wait before the next one.
    pub fn charge(&self, client: Option<IpAddr>) -> Option<Duration> {
        let now = self.0.since_start(Instant::now());
        let own = client.and_then(|client| self.0.bucket(client).charge(now, self.0.each));
        own.max(self.0.all.charge(now, self.0.everybody))
    }
}

impl Clients {
    fn since_start(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.start).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns the bucket of a client. An IPv6 /64 counts as one client, because one machine can use all of its
    /// addresses.
    fn bucket(&self, client: IpAddr) -> &Pace {
        let key = match client {
            IpAddr::V4(address) => u64::from(u32::from(address)),
            IpAddr::V6(address) => (u128::from(address) >> 64) as u64,
        };
        &self.buckets[self.seed.hash_one(key) as usize % BUCKETS]
    }
}

/// A leaky bucket of one second without a lock, stored as the time in nanoseconds at which it is empty. Source: the
/// generic cell rate algorithm.
#[derive(Default)]
struct Pace(AtomicU64);

impl Pace {
    /// Adds `amount` if it fits, else errs with the time after which it does. An amount above the capacity fits into an
    /// empty bucket.
    fn step(&self, now: u64, amount: u64) -> Result<(), Duration> {
        let room = now.saturating_add(SECOND.max(amount));
        let fill = |empty_at: u64| Some(empty_at.max(now).saturating_add(amount)).filter(|filled| *filled <= room);
        let poured = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, fill);
        poured.map(drop).map_err(|empty_at| Duration::from_nanos((empty_at + amount).saturating_sub(room)))
    }

    /// Adds `amount` in any case. Returns how long the bucket is over its capacity, if it is.
    fn charge(&self, now: u64, amount: u64) -> Option<Duration> {
        let fill = |empty_at: u64| Some(empty_at.max(now).saturating_add(amount));
        let before = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, fill).unwrap_or_else(|empty_at| empty_at);
        let over = (before.max(now) + amount).saturating_sub(now.saturating_add(SECOND));
        (over > 0).then(|| Duration::from_nanos(over))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paces(everybody: u64, each: u64) -> Paces {
        let limits = Limits { calls_per_second: everybody, calls_per_second_per_client: each, ..Limits::default() };
        Paces::new(&limits)
    }

    fn client(text: &str) -> Option<IpAddr> {
        Some(text.parse().expect("an address"))
    }

    #[test]
    fn a_burst_passes_and_then_the_pace_is_kept() {
        let paces = paces(10, 1_000);
        let start = paces.0.start;
        let passed = |at| (0..50).filter(|_| paces.admit_at(None, 1, at).is_ok()).count();
        assert_eq!(passed(start), 10);
        assert_eq!(passed(start + Duration::from_millis(500)), 5);
    }

    #[test]
    fn a_client_that_comes_too_fast_is_told_when_to_come_again_and_is_in_nobody_elses_way() {
        let paces = paces(1_000, 10);
        let start = paces.0.start;
        for _ in 0..10 {
            assert!(paces.admit_at(client("10.0.0.1"), 1, start).is_ok());
        }
        let problem = paces.admit_at(client("10.0.0.1"), 1, start).expect_err("too fast");
        assert_eq!((&*problem.reason, problem.code), ("rate-limited", Code::ResourceExhausted));
        assert_eq!(problem.retry_after, Some(Duration::from_millis(100)));
        assert!(problem.message.contains("10.0.0.1 makes more than 10 calls a second"), "{problem}");
        assert!(paces.admit_at(client("10.0.0.1"), 1, start + Duration::from_millis(100)).is_ok());
        // At least one of these clients has a bucket of its own.
        let free = (2..10).any(|it| paces.admit_at(client(&format!("10.0.0.{it}")), 1, start).is_ok());
        assert!(free);
    }

    #[test]
    fn items_count_one_by_one_and_a_stream_is_held_up_instead_of_refused() {
        let paces = paces(1_000_000, 100);
        let start = paces.0.start;
        assert!(paces.admit_at(client("::1"), 100, start).is_ok());
        let problem = paces.admit_at(client("::1"), 50, start).expect_err("the second is over");
        assert_eq!(problem.retry_after, Some(Duration::from_millis(500)));
        // A batch above one second's worth is admitted if nothing else was.
        assert!(paces.admit_at(client("::1"), 300, start + Duration::from_secs(1)).is_ok());
        let pace = Pace::default();
        let waits: Vec<_> = (0..4).map(|_| pace.charge(0, SECOND / 2)).collect();
        assert_eq!(waits, [None, None, Some(Duration::from_millis(500)), Some(Duration::from_secs(1))]);
    }

    #[test]
    fn addresses_of_one_ipv6_network_are_one_client_and_mapped_ones_are_ipv4() {
        let paces = paces(1_000, 1);
        let same = |one: &str, other: &str| {
            let bucket = |text: &str| std::ptr::from_ref(paces.0.bucket(client(text).expect("one").to_canonical()));
            bucket(one) == bucket(other)
        };
        assert!(same("2001:db8::1", "2001:db8::ffff:2") && same("::ffff:10.0.0.1", "10.0.0.1"));
    }

    #[test]
    fn the_librarys_refusal_of_a_large_message_gets_our_details() {
        let theirs = Status::out_of_range(
            "Error, decoded message length too large: found 2000000 bytes, the limit is: 1048576 bytes",
        );
        let ours = Status::from_header_map(in_our_words(theirs.into_http()).headers()).expect("a status");
        let problem = Problem::from(&ours);
        assert_eq!((problem.code, &*problem.reason), (Code::ResourceExhausted, "body-too-large"));
        assert_eq!(&*problem.message, "the message has 2000000 bytes; the limit is 1048576");
        let compacted = Status::from(Problem::new(Code::OutOfRange, "compacted", "gone"));
        let kept = Status::from_header_map(in_our_words(compacted.into_http()).headers()).expect("a status");
        assert_eq!(&*Problem::from(&kept).reason, "compacted");
    }

    #[test]
    fn streams_beyond_the_places_are_refused_until_one_ends() {
        let streams = Streams::new(1);
        let first = streams.enter().expect("a place");
        assert_eq!(streams.enter().map_err(|problem| problem.reason).err(), Some("overloaded".into()));
        drop(first);
        assert!(streams.enter().is_ok());
    }
}
