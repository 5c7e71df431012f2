//! REST on top of the gRPC services: each HTTP request becomes the gRPC call that its annotation in the proto files
//! names, and the reply becomes JSON.
//!
//! REST calls therefore pass the same checks, limits and deadlines. Server streams become server-sent events, errors
//! become problem details (RFC 9457). Streams from the client exist only in gRPC.
#![expect(clippy::disallowed_types, reason = "REST answers with HTTP numbers")]

mod difference;
mod message;
mod json_errors;
mod openapi;
mod route;
mod stream;
mod strict;

use std::future::Future;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use prost::bytes::{BufMut, Bytes, BytesMut};
use prost_reflect::DescriptorPool;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

pub use difference::{Difference, differences};
pub use message::{from_json, from_value, message, to_json};
pub use openapi::{comment_of_field, comment_of_message, openapi};
pub use route::{Method as Verb, Route, routes};

use crate::problem::Problem;
use route::{Captures, Found};

pub(crate) static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(crate::FILE_DESCRIPTOR_SET).expect("the set was made by the build"));

/// Maximum size of a JSON body unless [`Rest::body_limit`] sets another one.
const BODY_LIMIT: usize = 4 << 20;
/// Longest time for which the body of a refused request is read: 50 MiB at 50 Mbit/s.
const DISCARD_WITHIN: Duration = Duration::from_secs(10);
/// Headers that concern only the HTTP request and are not passed to the call.
const HOP: [HeaderName; 11] = [
    header::ACCEPT,
    header::ACCEPT_ENCODING,
    header::CONNECTION,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_TYPE,
    header::EXPECT,
    header::HOST,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Answers unknown paths with a problem, so it can be the fallback behind other paths.
#[derive(Clone, Debug)]
pub struct Rest<S> {
    grpc: S,
    body_limit: usize,
}

impl<S> Rest<S> {
    pub fn new(grpc: S) -> Rest<S> {
        Rest { grpc, body_limit: BODY_LIMIT }
    }

    /// Sets the maximum size of request bodies in bytes. Longer ones are refused with 413.
    pub fn body_limit(mut self, bytes: usize) -> Rest<S> {
        self.body_limit = bytes;
        self
    }
}

impl<S, B> Service<Request<B>> for Rest<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone + Send + 'static,
    S::Future: Send,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

    /// Always ready. Each request waits for its own copy of the gRPC service.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let rest = self.clone();
        let wants_head = request.method() == Method::HEAD;
        Box::pin(async move {
            let response = rest.serve(request).await.unwrap_or_else(|refusal| refusal.response());
            Ok(if wants_head { without_body(response) } else { response })
        })
    }
}

/// A refusal, with a more specific HTTP status than its gRPC code has.
struct Refusal {
    problem: Problem,
    exact: Option<Box<Exact>>,
}

struct Exact {
    status: StatusCode,
    allow: Option<HeaderValue>,
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Refusal {
        Refusal { problem, exact: None }
    }
}

impl Refusal {
    fn exactly(problem: Problem, status: StatusCode, allow: Option<HeaderValue>) -> Refusal {
        Refusal { problem, exact: Some(Box::new(Exact { status, allow })) }
    }

    fn response(self) -> Response<Body> {
        let mut json = self.problem.json();
        let (status, allow) = match self.exact {
            Some(exact) => (exact.status, exact.allow),
            None => (self.problem.http_status(), None),
        };
        json["status"] = status.as_u16().into();
        json["title"] = status.canonical_reason().unwrap_or("Client Closed Request").into();
        let mut response = answer(status, "application/problem+json", json.to_string().into());
        if let Some(allow) = allow {
            response.headers_mut().insert(header::ALLOW, allow);
        }
        if let Some(after) = self.problem.retry_after {
            let seconds = after.as_millis().div_ceil(1_000).max(1).to_string();
            let seconds = HeaderValue::from_str(&seconds).expect("digits make a header value");
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
        }
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl<S> Rest<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Send,
{
    async fn serve<B>(mut self, request: Request<B>) -> Result<Response<Body>, Refusal>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let (head, body) = request.into_parts();
        let mut body = std::pin::pin!(body);
        let (route, captures) = match route_of(&head, body.size_hint().lower(), self.body_limit) {
            Ok(found) => found,
            // This client waits for permission to send its body.
            Err(refusal) if head.headers.contains_key(header::EXPECT) => return Err(refusal),
            Err(refusal) => return Err(after_body(body, refusal).await),
        };
        let is_open = crate::needs(&route.grpc_path).is_some_and(|needs| needs.without_login);
        let limit = if is_open { crate::WITHOUT_LOGIN_BYTES } else { self.body_limit };
        let read = Limited::new(body.as_mut(), limit).collect().await;
        let body = match read.map_err(|error| unreadable(error, limit)) {
            Ok(whole) => whole,
            Err(refusal) => return Err(after_body(body, refusal).await),
        };
        let mut message = message::decode(route, &captures, head.uri.query().unwrap_or_default(), &body.to_bytes())?;
        if let Some(last) = head.headers.get("last-event-id") {
            stream::resume_after(&mut message, last)?;
        }
        let call = grpc_request(route, &head.headers, head.extensions, message::framed(&message));

        std::future::poll_fn(|cx| self.grpc.poll_ready(cx)).await.unwrap_or_else(|never| match never {});
        let reply = self.grpc.call(call).await.unwrap_or_else(|never| match never {});
        let ours = ours(reply.headers());
        let mut response = transcoded(route, reply).await.unwrap_or_else(Refusal::response);
        response.headers_mut().extend(ours);
        Ok(response)
    }
}

/// Returns the route of a request, or what can be refused before its body of at least `length` bytes is read.
fn route_of(head: &http::request::Parts, length: u64, limit: usize) -> Result<(&'static Route, Captures), Refusal> {
    let found = match route::find(&head.method, head.uri.path())? {
        Found::Route(route, captures) => (route, captures),
        Found::OtherVerbs(verbs) => return Err(wrong_verb(&head.method, &verbs)),
        Found::Nothing => return Err(no_such_path(head.uri.path())),
    };
    expects_json(&head.headers)?;
    if length > limit as u64 { Err(too_large(limit)) } else { Ok(found) }
}

/// Discards the rest of `body`, then returns `refusal`. Closing a connection with unread data resets it, and a client
/// that is still sending would not see the answer (RFC 9112, 9.6).
async fn after_body<B: http_body::Body>(mut body: Pin<&mut B>, refusal: Refusal) -> Refusal {
    let discard = async { while body.frame().await.is_some_and(|frame| frame.is_ok()) {} };
    let _ = tokio::time::timeout(DISCARD_WITHIN, discard).await;
    refusal
}

/// Returns the headers of the gRPC answer that belong to the API.
fn ours(headers: &HeaderMap) -> HeaderMap {
    let ours = headers.iter().filter(|(name, _)| name.as_str().starts_with("quorate-") || **name == header::SET_COOKIE);
    ours.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Converts the answer of a call to HTTP.
async fn transcoded(route: &Route, reply: Response<Body>) -> Result<Response<Body>, Refusal> {
    if let Some(status) = Status::from_header_map(reply.headers())
        && status.code() != Code::Ok
    {
        return Err(Problem::from(&status).into());
    }
    if route.server_streaming {
        return Ok(stream::response(route, reply.into_body()));
    }
    let collected = reply.into_body().collect().await.map_err(|status| Refusal::from(Problem::from(&status)))?;
    if let Some(status) = collected.trailers().and_then(Status::from_header_map)
        && status.code() != Code::Ok
    {
        return Err(Problem::from(&status).into());
    }
    let mut bytes = BytesMut::from(&collected.to_bytes()[..]);
    let message = message::unframed(&mut bytes)?.ok_or_else(|| message::broken("the call ended without a reply"))?;
    Ok(answer(StatusCode::OK, "application/json", message::json(&route.output, message)?.into()))
}

/// Removes the body for an answer to HEAD. The headers stay those of GET, including the length if it is known.
pub fn without_body(response: Response<Body>) -> Response<Body> {
    let length = http_body::Body::size_hint(response.body()).exact();
    let mut response = response.map(|_| Body::empty());
    if let Some(length) = length {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    response
}

fn answer(status: StatusCode, content_type: &'static str, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Builds the gRPC call. Headers of the caller are kept, among them `grpc-timeout`.
fn grpc_request(route: &Route, headers: &HeaderMap, extensions: http::Extensions, body: Bytes) -> Request<Body> {
    let mut request = Request::new(Body::new(Full::new(body)));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = route.grpc_path.parse().expect("package, service and method make a path");
    *request.version_mut() = http::Version::HTTP_2;
    *request.extensions_mut() = extensions;
    *request.headers_mut() = headers.clone();
    for name in &HOP {
        request.headers_mut().remove(name);
    }
    request.headers_mut().remove("grpc-encoding");
    request.headers_mut().remove("grpc-accept-encoding");
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    request
}

/// Refuses a body of another type than JSON before reading it. A body without a type counts as JSON.
fn expects_json(headers: &HeaderMap) -> Result<(), Refusal> {
    let Some(content_type) = headers.get(header::CONTENT_TYPE) else { return Ok(()) };
    let essence = content_type.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
    if essence.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    let problem =
        Problem::new(Code::InvalidArgument, "not-json", format!("the content type {essence:?} is not supported"))
            .hint("send application/json");
    Err(Refusal::exactly(problem, StatusCode::UNSUPPORTED_MEDIA_TYPE, None))
}

fn unreadable(error: Box<dyn std::error::Error + Send + Sync>, limit: usize) -> Refusal {
    if error.is::<LengthLimitError>() {
        return too_large(limit);
    }
    Problem::new(Code::InvalidArgument, "unreadable-body", format!("the body could not be read: {error}")).into()
}

fn too_large(limit: usize) -> Refusal {
    let text = format!("the body has more than {limit} bytes");
    let problem = Problem::new(Code::ResourceExhausted, "body-too-large", text).hint("send less at a time");
    Refusal::exactly(problem, StatusCode::PAYLOAD_TOO_LARGE, None)
}

fn wrong_verb(given: &Method, verbs: &[&'static str]) -> Refusal {
    let allowed = verbs.join(", ");
    let problem = Problem::new(Code::Unimplemented, "method-not-allowed", format!("{given} is not allowed here"))
        .hint(format!("use {allowed}"));
    let allow = HeaderValue::from_str(&allowed).ok();
    Refusal::exactly(problem, StatusCode::METHOD_NOT_ALLOWED, allow)
}

fn no_such_path(path: &str) -> Refusal {
    let shown: String = path.chars().take(200).collect();
    Problem::new(Code::NotFound, "no-such-path", format!("nothing is served at {shown:?}"))
        .hint("GET /openapi.json lists all paths")
        .into()
}

/// Encodes a gRPC frame: no compression, length, message.
fn frame(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(5 + message.len());
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message.len()).expect("messages are far below 4 GiB"));
    framed.put_slice(message);
    framed.freeze()
}
