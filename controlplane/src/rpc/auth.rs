//! Lets callers in. In a cluster with encryption, each call shows a token, comes through the socket of this machine, or
//! was passed on by another member. The role of its account decides which methods it may call. A plain cluster lets
//! everybody in, as all versions before accounts did. The methods of a login by OIDC are open, within tight limits.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cluster::{AccountRole, MemberId, SecretHash, State};
use futures_util::StreamExt as _;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt as _, BodyStream, LengthLimitError, Limited, StreamBody};
use proto::convert::redaction::Answers;
use proto::{Needs, Problem, WITHOUT_LOGIN_BYTES, needs, v1};
use tls::{Caller, Token, TokenKind, Way};
use tokio::time::{Instant, Sleep, sleep};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;
use tracing::warn;

use super::forwarding::HOP;
use super::gateway::Gateway;
use super::limits::{Paces, Traffic, client_of};
use super::redaction::Redacted;
use super::{cookies, error};
use crate::acting::{self, Actor, poll_as};
use crate::clock;
use crate::encryption::Encryption;
use crate::member::{ActiveMember, MemberRole};
use crate::secret::Secret;

/// Header of a call that another member passed on: the account that made it.
const ACTOR: &str = "quorate-actor";
/// Header of such a call: the hash of the token that was shown, so that the leader judges it by its own state.
const TOKEN: &str = "quorate-token-hash";
/// Scheme of the authorization that members show to each other: `Member 2:SECRET`.
const MEMBER: &str = "Member ";
const BEARER: &str = "Bearer ";
/// Interval at which an open stream is checked: whoever lost the right to it is cut off this soon.
const CHECK: Duration = Duration::from_secs(1);
/// Refused calls of one address are written to the log once in this time.
const SAID: Duration = Duration::from_secs(60);
/// Maximum number of addresses whose refused or plain calls are remembered.
const REMEMBERED: usize = 1_000;
/// Maximum number of calls a second that need no login, in total and from one address. Each can make this member call
/// the OIDC provider. A login takes three.
const OPEN_CALLS: u64 = 20;
const OPEN_CALLS_PER_CLIENT: u64 = 5;
/// Time for the request of such a call. One that stalls would keep its place among the calls under way.
const OPEN_REQUEST_WITHIN: Duration = Duration::from_secs(10);

/// Decides who may call what. Cheap to clone.
#[derive(Clone)]
pub struct Auth {
    gateway: Gateway,
    traffic: Arc<Traffic>,
    encryption: Encryption,
    /// Whether a member without a cluster obeys its socket alone.
    strict: bool,
    seen: Arc<Mutex<Seen>>,
    open_calls: Paces,
}

#[derive(Default)]
struct Seen {
    refused: BTreeMap<IpAddr, Instant>,
}

/// Headers of a call that this member passes on for an account.
#[derive(Clone)]
pub struct OnBehalf {
    authorization: HeaderValue,
    actor: Option<HeaderValue>,
    token: Option<HeaderValue>,
}

impl OnBehalf {
    fn of(active: &ActiveMember, actor: Option<&Actor>) -> OnBehalf {
        let token = actor.and_then(|actor| HeaderValue::try_from(actor.token?.to_string()).ok());
        OnBehalf { token, ..OnBehalf::member(active.handle.id, &active.credentials.secret, actor.map(|it| &*it.name)) }
    }

    /// Returns the headers of a call that a member makes, in the name of `actor`.
    pub fn member(member: MemberId, secret: &Secret, actor: Option<&str>) -> OnBehalf {
        let text = format!("{MEMBER}{}:{}", member.0, secret.hex());
        let mut authorization = HeaderValue::try_from(text).expect("digits are plain text");
        authorization.set_sensitive(true);
        let actor = actor.and_then(|actor| HeaderValue::try_from(actor).ok());
        OnBehalf { authorization, actor, token: None }
    }

    /// Adds the headers to a call.
    pub fn mark<Q>(&self, call: &mut tonic::Request<Q>) {
        let mut headers = std::mem::take(call.metadata_mut()).into_headers();
        self.add_to(&mut headers);
        *call.metadata_mut() = tonic::metadata::MetadataMap::from_headers(headers);
    }

    pub fn add_to(&self, headers: &mut HeaderMap) {
        headers.insert(header::AUTHORIZATION, self.authorization.clone());
        for (name, value) in [(ACTOR, &self.actor), (TOKEN, &self.token)] {
            match value {
                Some(value) => headers.insert(name, value.clone()),
                None => headers.remove(name),
            };
        }
    }
}

impl Auth {
    pub fn new(gateway: Gateway, traffic: Arc<Traffic>, strict: bool, encryption: Encryption) -> Auth {
        let open_calls = Paces::per_second(OPEN_CALLS, OPEN_CALLS_PER_CLIENT);
        Auth { gateway, traffic, encryption, strict, seen: Arc::default(), open_calls }
    }

    /// Lets a call in, or says why not. Returns in whose name it is carried out; `None` if nobody knows.
    pub fn admit<B>(&self, request: &mut Request<B>, needs: Needs) -> Result<Option<Actor>, Problem> {
        let admitted = self.check(request, needs).or_else(|problem| match self.unless_behind(request, problem) {
            // This member is up to date, but may have caught up only since the check.
            problem if *problem.reason == *"unknown-token" => self.check(request, needs),
            problem => Err(problem),
        });
        match &admitted {
            Ok(actor) => {
                if let Ok(active) = self.gateway.active()
                    && active.credentials.encryption.is_on()
                {
                    request.extensions_mut().insert(OnBehalf::of(&active, actor.as_ref()));
                }
            }
            Err(problem) => self.refused(client_of(request.extensions()), problem),
        }
        admitted
    }

    /// A token that this member does not know may be newer than its state. Then the caller should try again.
    fn unless_behind<B>(&self, request: &Request<B>, problem: Problem) -> Problem {
        match self.gateway.active().ok().filter(|_| *problem.reason == *"unknown-token") {
            Some(active) if active.handle.view().leads => problem,
            Some(_) if request.headers().contains_key(HOP) => error::not_leader(None),
            Some(active) if active.handle.status().knows_until.is_none() => error::no_state(),
            _ => problem,
        }
    }

    fn check<B>(&self, request: &Request<B>, needs: Needs) -> Result<Option<Actor>, Problem> {
        let caller = request.extensions().get::<Caller>();
        let way = caller.map_or(Way::Plain, |caller| caller.way);
        let active = match self.gateway.role() {
            MemberRole::Member(active) => active,
            // A call that is let in now would be carried out later, in nobody's name.
            starting @ MemberRole::Starting => return Err(starting.problem()),
            // Without a state there are no accounts. Reads tell everybody what the trouble is.
            _ if way == Way::Local || !needs.socket_only => return Ok(None),
            _ if !self.strict && !self.encryption.is_on() => return Ok(None),
            _ => return Err(only_by_socket()),
        };
        if way == Way::Local {
            return Ok(Some(root_of(&active)));
        }
        let view = active.handle.view();
        let Some(state) = &view.state else {
            return match active.credentials.encryption.is_on() {
                true if needs.socket_only => Err(only_by_socket()),
                true => Err(error::no_state()),
                false => Ok(None),
            };
        };
        if !view.has_replayed && self.encryption.is_on() {
            return Err(error::no_state());
        }
        let accepts_plain = self.encryption.accepts_plain(state);
        if way == Way::Plain {
            if !accepts_plain {
                return Err(tls_required());
            }
            if !state.authorities().certificates.is_empty()
                && let Some(client) = client_of(request.extensions())
            {
                self.gateway.called_plainly(client);
            }
            return Ok(None);
        }
        let shown = request.headers().get(header::AUTHORIZATION);
        let shown = shown.map(|shown| shown.to_str().unwrap_or_default());
        if needs.without_login {
            // A member that passes the call on has counted it for its client.
            let member = shown.and_then(|shown| shown.strip_prefix(MEMBER));
            let is_counted = member.is_some_and(|member| passed_on(state, member, request.headers()).is_ok());
            let client = client_of(request.extensions()).filter(|_| !is_counted);
            let hint = "too many logins are under way; try again in a moment";
            return self.open_calls.admit(client, 1).map(|()| None).map_err(|problem| problem.hint(hint));
        }
        let actor = match shown {
            None if let Some(session) = cookies::session_of(request.headers()) => account_with(state, session)?,
            // While plain calls may do everything, encrypted ones without a token may too.
            None if accepts_plain => return Ok(None),
            None => return Err(no_token()),
            Some(shown) => match shown.strip_prefix(MEMBER) {
                Some(member) => match passed_on(state, member, request.headers())? {
                    Some(actor) => actor,
                    None if accepts_plain => return Ok(None),
                    None => return Err(no_token()),
                },
                None => self.account(state, shown)?,
            },
        };
        has_role(&actor, role_of(needs.role))?;
        if needs.socket_only {
            return Err(only_by_socket());
        }
        Ok(Some(actor))
    }

    /// Returns the account whose token was shown.
    fn account(&self, state: &State, shown: &str) -> Result<Actor, Problem> {
        let bad = |text: String| Problem::new(Code::Unauthenticated, "bad-token", text);
        // `Bearer` is written in any case (RFC 9110, 11.1).
        let scheme = shown.get(..BEARER.len()).filter(|scheme| scheme.eq_ignore_ascii_case(BEARER));
        let text = scheme.map(|_| &shown[BEARER.len()..]);
        let text = text.ok_or_else(|| bad("the authorization must have the form `Bearer qt1_…`".to_owned()))?;
        let token = Token::of_kind(TokenKind::Account, text).map_err(|error| bad(error.to_string()))?;
        account_with(state, SecretHash(token.secret.hash()))
    }

    /// Whether `actor` may still do what it was let in for.
    fn still(&self, actor: Option<&Actor>, needed: AccountRole) -> bool {
        let secret = match actor {
            Some(Actor { token: None, .. }) => return true,
            Some(Actor { token, .. }) => *token,
            None => None,
        };
        let Ok(active) = self.gateway.active() else { return false };
        let view = active.handle.view();
        let Some(state) = &view.state else { return false };
        let Some(secret) = secret else { return self.encryption.accepts_plain(state) };
        account_with(state, secret).is_ok_and(|actor| actor.role >= needed)
    }

    fn refused(&self, client: Option<IpAddr>, problem: &Problem) {
        self.traffic.denied.fetch_add(1, Ordering::Relaxed);
        let Some(client) = client else { return };
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.refused.len() >= REMEMBERED {
            seen.refused.retain(|_, said| said.elapsed() < SAID);
        }
        if seen.refused.len() < REMEMBERED && seen.refused.get(&client).is_none_or(|said| said.elapsed() >= SAID) {
            seen.refused.insert(client, Instant::now());
            warn!(%client, reason = &*problem.reason, "refused a call: {problem}");
        }
    }
}

/// Errs if the caller was let in by an older state, and has lost its token or its role in `state`.
pub(crate) fn confirm(state: &State) -> Result<(), Problem> {
    let Some(Actor { token: Some(token), role, .. }) = acting::actor() else { return Ok(()) };
    has_role(&account_with(state, token)?, role)
}

/// Errs unless `actor` has at least the role `needed`.
pub(crate) fn has_role(actor: &Actor, needed: AccountRole) -> Result<(), Problem> {
    if actor.role >= needed {
        return Ok(());
    }
    let text = format!("{} has the role {}, and this needs {needed}", actor.name, actor.role);
    let hint = format!(
        "an administrator can change it: `quoratectl account create {} --role {needed}`, or `oidc map` for a company login",
        actor.name
    );
    Err(Problem::new(Code::PermissionDenied, "role-too-low", text).hint(hint))
}

/// Returns the account that has a valid token or session with this secret.
fn account_with(state: &State, secret: SecretHash) -> Result<Actor, Problem> {
    let ended = || {
        Problem::new(
            Code::Unauthenticated,
            "unknown-token",
            "this token was removed, has expired, or belongs to another cluster",
        )
        .hint(
            "ask an administrator for another one; root on a member's machine creates one with \
             `quoratectl account token NAME`. With a company login, the web UI gives you one",
        )
    };
    let account = state
        .account_with(secret)
        .filter(|it| !cookies::has_ended(it, secret, clock::cluster_time(state)))
        .ok_or_else(ended)?;
    Ok(Actor { name: account.name.as_str().into(), role: account.role, token: Some(secret) })
}

fn root_of(active: &ActiveMember) -> Actor {
    let view = active.handle.view();
    let known = view.state.as_ref().and_then(|state| state.member(active.handle.id));
    let name = known.map_or(active.admission.name.as_str(), |member| member.name.as_str());
    Actor { name: format!("root@{name}").into(), role: AccountRole::Admin, token: None }
}

/// Returns the account for which another member passes a call on. Its role is looked up again here. `None` if the member
/// does not know who made it.
fn passed_on(state: &State, shown: &str, headers: &HeaderMap) -> Result<Option<Actor>, Problem> {
    let member = shown.split_once(':').and_then(|(id, secret)| {
        let member = state.member(MemberId(id.parse().ok()?))?;
        (Secret::from_hex(secret)?.hash() == member.secret).then_some(member)
    });
    if member.is_none() {
        return Err(Problem::new(Code::Unauthenticated, "wrong-secret", "the secret of the member is wrong"));
    }
    let Some(name) = headers.get(ACTOR).and_then(|name| name.to_str().ok()) else { return Ok(None) };
    if let Some(hash) = headers.get(TOKEN).and_then(|hash| u128::from_str_radix(hash.to_str().ok()?, 16).ok()) {
        return account_with(state, SecretHash(hash)).map(Some);
    }
    if name.starts_with("root@") {
        return Ok(Some(Actor { name: name.into(), role: AccountRole::Admin, token: None }));
    }
    let account = cluster::Name::new(name).ok().and_then(|name| state.account(&name).cloned());
    let account = account
        .ok_or_else(|| Problem::new(Code::Unauthenticated, "unknown-account", format!("account {name} was removed")))?;
    Ok(Some(Actor { name: account.name.as_str().into(), role: account.role, token: None }))
}

fn role_of(role: v1::AccountRole) -> AccountRole {
    match role {
        v1::AccountRole::Metrics => AccountRole::Metrics,
        v1::AccountRole::Viewer => AccountRole::Viewer,
        v1::AccountRole::Operator => AccountRole::Operator,
        v1::AccountRole::Admin | v1::AccountRole::Unspecified => AccountRole::Admin,
    }
}

fn only_by_socket() -> Problem {
    Problem::new(Code::PermissionDenied, "socket-only", "only root on the machine of this member may do this")
        .hint("run `quoratectl` there as root, without `--server`")
}

/// Also the answer to programs from before encryption existed.
pub fn tls_required() -> Problem {
    Problem::new(Code::Unauthenticated, "tls-required", "this cluster accepts encrypted connections only").hint(
        "log in with `quoratectl login`, or give a token; with --server, name an address that belongs to the login. \
             Older versions need an upgrade first",
    )
}

fn no_token() -> Problem {
    Problem::new(Code::Unauthenticated, "no-token", "this cluster requires authentication")
        .hint("log in with `quoratectl login`, or send `Authorization: Bearer qt1_…`; root on a member's machine needs neither")
}

/// A gRPC service behind the gate.
#[derive(Clone)]
pub struct Authenticated<S> {
    inner: S,
    auth: Auth,
}

impl<S> Authenticated<S> {
    pub fn new(inner: S, auth: Auth) -> Authenticated<S> {
        Authenticated { inner, auth }
    }
}

impl<S> Service<Request<Body>> for Authenticated<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Passing<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(needs) = needs(request.uri().path()) else {
            return Passing::Called { call: Box::pin(self.inner.call(request)), held: None };
        };
        match self.auth.admit(&mut request, needs) {
            Ok(_) if needs.without_login => {
                Passing::Called { call: Box::pin(self.inner.call(request.map(bounded))), held: None }
            }
            Ok(actor) => {
                let is_local = request.extensions().get::<Caller>().is_some_and(|caller| caller.way == Way::Local);
                // A member without a cluster knows no rights that could end.
                let may_end = !is_local && self.auth.encryption.is_on() && self.auth.gateway.active().is_ok();
                let only_looks = actor.as_ref().is_some_and(|actor| actor.role < AccountRole::Operator);
                let redacted = only_looks.then(|| Answers::of(request.uri().path())).flatten();
                let held =
                    Held { auth: self.auth.clone(), actor: actor.clone(), needed: role_of(needs.role), redacted };
                let held = (actor.is_some() || may_end).then(|| Box::new(held));
                if let Some(held) = &held {
                    request = request.map(|body| Body::new(Watched::new(body, (**held).clone(), Side::Question)));
                }
                let call = poll_as(&actor, || Box::pin(self.inner.call(request)));
                Passing::Called { call, held }
            }
            Err(problem) => Passing::Refused(Some(Status::from(problem).into_http())),
        }
    }
}

/// Returns the request of a call without a login, within its limits of size and time.
fn bounded(body: Body) -> Body {
    let small = Limited::new(body, WITHOUT_LOGIN_BYTES).map_err(unreadable);
    Body::new(StreamBody::new(BodyStream::new(small).take_until(sleep(OPEN_REQUEST_WITHIN))))
}

fn unreadable(error: Box<dyn std::error::Error + Send + Sync>) -> Status {
    if !error.is::<LengthLimitError>() {
        return Status::from_error(error);
    }
    let text = format!("a call without a login may have at most {WITHOUT_LOGIN_BYTES} bytes");
    Problem::new(Code::ResourceExhausted, "body-too-large", text).into()
}

/// What a caller was let in for.
#[derive(Clone)]
pub struct Held {
    auth: Auth,
    actor: Option<Actor>,
    needed: AccountRole,
    /// The type of its answers, if the caller may not see secrets.
    redacted: Option<Answers>,
}

/// A call that was let in or refused.
pub enum Passing<F> {
    Called { call: Pin<Box<F>>, held: Option<Box<Held>> },
    Refused(Option<Response<Body>>),
}

impl<F: Future<Output = Result<Response<Body>, !>>> Future for Passing<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        match self.get_mut() {
            Passing::Called { call, held: None } => call.as_mut().poll(cx),
            Passing::Called { call, held } => {
                let actor = held.as_ref().and_then(|held| held.actor.clone());
                let mut answer = std::task::ready!(poll_as(&actor, || call.as_mut().poll(cx)));
                let held = *held.take().expect("a future is not polled after its end");
                if let Some(answer) = answer.as_mut().ok().filter(|_| held.redacted.is_some()) {
                    super::redaction::redact_error(answer.headers_mut());
                }
                let checked = |body| {
                    let body = match held.redacted.clone() {
                        Some(answers) => Body::new(Redacted::new(body, answers)),
                        None => body,
                    };
                    Body::new(Watched::new(body, held, Side::Answer))
                };
                Poll::Ready(answer.map(|answer| answer.map(checked)))
            }
            Passing::Refused(answer) => Poll::Ready(Ok(answer.take().expect("a future is not polled after its end"))),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Question,
    Answer,
}

/// One side of a call. A stream ends when its account loses the token or the role, whether or not it carries anything.
struct Watched {
    body: Body,
    held: Held,
    side: Side,
    checked: Instant,
    /// Wakes the stream for the next check while it carries nothing.
    timer: Option<Pin<Box<Sleep>>>,
    over: bool,
}

impl Watched {
    fn new(body: Body, held: Held, side: Side) -> Watched {
        Watched { body, held, side, checked: Instant::now(), timer: None, over: false }
    }

    fn ended(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        self.over = true;
        let text = "this call is no longer authorized: its token was removed or has expired";
        let ended = Status::from(Problem::new(Code::Unauthenticated, "unknown-token", text));
        Some(match self.side {
            Side::Question => Err(ended),
            // The end of a gRPC stream, with its reason.
            Side::Answer => Ok(Frame::trailers(ended.into_http::<Body>().into_parts().0.headers)),
        })
    }
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.over {
            return Poll::Ready(None);
        }
        if this.checked.elapsed() >= CHECK {
            this.checked = Instant::now();
            if !this.held.auth.still(this.held.actor.as_ref(), this.held.needed) {
                return Poll::Ready(this.ended());
            }
        }
        let frame = poll_as(&this.held.actor, || Pin::new(&mut this.body).poll_frame(cx));
        if frame.is_pending() {
            let timer = this.timer.get_or_insert_with(|| Box::pin(sleep(CHECK)));
            if timer.as_mut().poll(cx).is_ready() {
                this.timer = None;
                cx.waker().wake_by_ref();
            }
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The port for members and agents, whose streams prove by a secret who speaks. Without encryption anybody on the way
/// could read that secret.
#[derive(Clone)]
pub struct Private<S> {
    inner: S,
    gateway: Gateway,
}

impl<S> Private<S> {
    pub fn new(inner: S, gateway: Gateway) -> Private<S> {
        Private { inner, gateway }
    }

    fn refuses(&self, request: &Request<Body>) -> bool {
        let is_plain = request.extensions().get::<Caller>().is_none_or(|caller| caller.way == Way::Plain);
        is_plain
            && self.gateway.active().is_ok_and(|active| {
                let view = active.handle.view();
                match &view.state {
                    Some(state) => !active.credentials.encryption.accepts_plain(state),
                    None => active.credentials.encryption.is_on(),
                }
            })
    }
}

impl<S> Service<Request<Body>> for Private<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Passing<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.refuses(&request) {
            return Passing::Refused(Some(Status::from(tls_required()).into_http()));
        }
        Passing::Called { call: Box::pin(self.inner.call(request)), held: None }
    }
}
