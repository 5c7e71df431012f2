//! The public port. It tells gRPC, REST, health checks, metrics, the OpenAPI document and the web page apart, over
//! HTTP/1.1 and HTTP/2, encrypted or not. REST calls become gRPC calls and pass the same limits.
#![expect(clippy::disallowed_types, reason = "the router answers health checks and oversized calls itself")]

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use proto::rest::{Rest, openapi, without_body};
use proto::v1::access_service_server::AccessServiceServer;
use proto::v1::backup_service_server::BackupServiceServer;
use proto::v1::backup_target_service_server::BackupTargetServiceServer;
use proto::v1::balance_service_server::BalanceServiceServer;
use proto::v1::cluster_service_server::ClusterServiceServer;
use proto::v1::container_service_server::ContainerServiceServer;
use proto::v1::dashboard_service_server::DashboardServiceServer;
use proto::v1::disk_service_server::DiskServiceServer;
use proto::v1::event_service_server::EventServiceServer;
use proto::v1::folder_service_server::FolderServiceServer;
use proto::v1::group_service_server::GroupServiceServer;
use proto::v1::manifest_service_server::ManifestServiceServer;
use proto::v1::network_service_server::NetworkServiceServer;
use proto::v1::node_service_server::NodeServiceServer;
use proto::v1::notification_service_server::NotificationServiceServer;
use proto::v1::oidc_service_server::OidcServiceServer;
use proto::v1::operation_service_server::OperationServiceServer;
use proto::v1::plan_service_server::PlanServiceServer;
use proto::v1::storage_service_server::StorageServiceServer;
use proto::v1::template_service_server::TemplateServiceServer;
use proto::v1::validation_service_server::ValidationServiceServer;
use proto::wire::agents_server::AgentsServer;
use proto::wire::peers_server::PeersServer;
use proto::{Needs, Problem, v1};
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service;

use super::{metrics, web};
use crate::agents::port::{AgentApi, ENTER, JOIN};
use crate::api::access::AccessApi;
use crate::api::cluster::ClusterApi;
use crate::api::containers::Containers;
use crate::api::dashboard::Dashboard;
use crate::api::events::EventApi;
use crate::api::folders::Folders;
use crate::api::groups::Groups;
use crate::api::manifests::Manifests;
use crate::api::networks::Networks;
use crate::api::nodes::Nodes;
use crate::api::peer::PeerApi;
use crate::api::plans::Plans;
use crate::api::storages::Storages;
use crate::api::templates::Templates;
use crate::api::validation::ValidationApi;
use crate::encryption::Encryption;
use crate::member::MemberRole;
use crate::rpc::auth::{Auth, Authenticated, Passing, Private};
use crate::rpc::forwarding::Recording;
use crate::rpc::gateway::{ANSWER_BYTES, Gateway, MESSAGE_BYTES};
use crate::rpc::limits::{Guarded, Limited, Limits, Traffic};
use crate::runtime::FRAME_BYTES;

/// Maximum size of a message from an agent. The largest is a report of everything a node runs.
const AGENT_BYTES: usize = 4 << 20;

static OPENAPI: LazyLock<Bytes> = LazyLock::new(|| openapi().to_string().into());

/// The gRPC services, behind their limits and the check of the caller.
type Grpc = Limited<Authenticated<Recording<Routes>>>;

/// All services of the public port.
#[derive(Clone)]
pub struct Router {
    grpc: Grpc,
    rest: Rest<Grpc>,
    gateway: Gateway,
    auth: Auth,
    traffic: Arc<Traffic>,
    /// Host names at which browsers may reach this member.
    names: Arc<[String]>,
}

impl Router {
    /// With `strict`, a member without a cluster obeys its socket alone.
    pub fn new(gateway: Gateway, limits: Limits, extra: Routes, strict: bool, encryption: Encryption) -> Router {
        macro_rules! limited {
            ($server:ident, $service:expr) => {
                $server::new($service).max_decoding_message_size(MESSAGE_BYTES).max_encoding_message_size(ANSWER_BYTES)
            };
        }
        let routes = extra
            .add_service(limited!(ClusterServiceServer, ClusterApi(gateway.clone())))
            .add_service(limited!(NodeServiceServer, Nodes(gateway.clone())))
            .add_service(limited!(ContainerServiceServer, Containers(gateway.clone())))
            .add_service(limited!(GroupServiceServer, Groups(gateway.clone())))
            .add_service(limited!(TemplateServiceServer, Templates(gateway.clone())))
            .add_service(limited!(StorageServiceServer, Storages(gateway.clone())))
            .add_service(limited!(NetworkServiceServer, Networks(gateway.clone())))
            .add_service(limited!(FolderServiceServer, Folders(gateway.clone())))
            .add_service(limited!(DashboardServiceServer, Dashboard::new(gateway.clone())))
            .add_service(limited!(BalanceServiceServer, crate::api::services::Services(gateway.clone())))
            .add_service(limited!(DiskServiceServer, crate::api::disks::Disks(gateway.clone())))
            .add_service(limited!(
                BackupTargetServiceServer,
                crate::api::backup_targets::BackupTargets(gateway.clone())
            ))
            .add_service(limited!(BackupServiceServer, crate::api::backups::Backups(gateway.clone())))
            .add_service(limited!(NotificationServiceServer, crate::api::notifications::Notifications(gateway.clone())))
            .add_service(limited!(OperationServiceServer, crate::api::operations::Operations(gateway.clone())))
            .add_service(limited!(EventServiceServer, EventApi(gateway.clone())))
            .add_service(limited!(ManifestServiceServer, Manifests(gateway.clone())))
            .add_service(limited!(PlanServiceServer, Plans(gateway.clone())))
            .add_service(limited!(AccessServiceServer, AccessApi(gateway.clone())))
            .add_service(limited!(OidcServiceServer, crate::api::oidc::OidcApi(gateway.clone())))
            .add_service(limited!(ValidationServiceServer, ValidationApi(gateway.clone())))
            .prepare();
        let traffic = Arc::new(Traffic::default());
        let routes = Recording::new(routes, |path| path.starts_with("/quorate.v1."));
        let auth = Auth::new(gateway.clone(), Arc::clone(&traffic), strict, encryption);
        let routes = Authenticated::new(routes, auth.clone());
        let grpc = Limited::new(routes, limits, Arc::clone(&traffic), gateway.paces().clone());
        let rest = Rest::new(grpc.clone()).body_limit(MESSAGE_BYTES);
        Router { grpc, rest, gateway, auth, traffic, names: Arc::default() }
    }

    /// Sets the host names at which browsers may reach this member without encryption.
    pub fn named(self, names: Vec<String>) -> Router {
        Router { names: names.into(), ..self }
    }

    /// Answers requests for paths outside the API.
    fn plain(&self, request: &Request<Body>) -> Option<Response<Body>> {
        if request.method() != Method::GET && request.method() != Method::HEAD {
            return None;
        }
        match request.uri().path() {
            "/healthz" => Some(answer(StatusCode::OK, "text/plain; charset=utf-8", "ok\n")),
            "/readyz" => Some(self.ready()),
            "/openapi.json" => Some(answer(StatusCode::OK, "application/json", OPENAPI.clone())),
            path => web::file(path).map(|(content_type, content)| {
                let mut file = answer(StatusCode::OK, content_type, content);
                file.headers_mut().extend(web::HEADERS.map(|(name, it)| (name, HeaderValue::from_static(it))));
                file
            }),
        }
    }

    /// Reports whether this member can serve linearizable calls: it knows a leader and has a state.
    fn ready(&self) -> Response<Body> {
        let why = match self.gateway.role() {
            MemberRole::Member(active) => {
                let view = active.handle.view();
                match (&view.state, view.leader) {
                    (None, _) => Some("no-state: waiting for the state of the cluster".to_owned()),
                    (_, None) => Some("no-quorum: no leader is known".to_owned()),
                    (Some(_), Some(_)) => None,
                }
            }
            other => {
                let problem = other.problem();
                Some(format!("{}: {problem}", problem.reason))
            }
        };
        let (status, text) = match why {
            None => (StatusCode::OK, "ready\n".to_owned()),
            Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        };
        answer(status, "text/plain; charset=utf-8", text)
    }
}

/// All services of the port for members and agents.
pub fn inner(gateway: &Gateway) -> Private<Recording<Routes>> {
    let agents = AgentsServer::new(AgentApi(gateway.clone()));
    let peers = PeersServer::new(PeerApi::new(gateway.clone()));
    let routes = Routes::new(agents.max_decoding_message_size(AGENT_BYTES).max_encoding_message_size(ANSWER_BYTES))
        .add_service(peers.max_decoding_message_size(FRAME_BYTES).max_encoding_message_size(FRAME_BYTES))
        .prepare();
    Private::new(Recording::new(routes, |path| path == JOIN || path == ENTER), gateway.clone())
}

fn answer(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Whole(Some(body.into()))));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Answers a request outside the API that was not let in.
fn refusal(problem: Problem) -> Response<Body> {
    let mut refused = answer(problem.http_status(), "text/plain; charset=utf-8", format!("{problem}\n"));
    refused.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    refused
}

/// A body that is complete from the start.
struct Whole(Option<Bytes>);

impl http_body::Body for Whole {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, tonic::Status>>> {
        Poll::Ready(self.0.take().map(|bytes| Ok(http_body::Frame::data(bytes))))
    }

    fn size_hint(&self) -> http_body::SizeHint {
        http_body::SizeHint::with_exact(self.0.as_ref().map_or(0, |bytes| bytes.len() as u64))
    }
}

fn is_grpc(request: &Request<Body>) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"))
}

/// Whether a call may come from one of our programs, of any version. They print the field of an error themselves.
fn is_of_tonic(request: &Request<Body>) -> bool {
    let agent = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains("tonic/"))
}

/// Names the wrong field in the message of a refusal, because most gRPC clients show nothing else.
fn with_field_in_message(mut answer: Response<Body>) -> Response<Body> {
    let problem = tonic::Status::from_header_map(answer.headers()).map(|status| Problem::from(&status));
    if let Some(problem) = problem.filter(|problem| problem.field.is_some()) {
        // Should it fail, the refusal stays as it was.
        let _ = tonic::Status::from(problem.with_field_in_message()).add_header(answer.headers_mut());
    }
    answer
}

type Answer = Result<Response<Body>, !>;

/// An answer of one of three kinds. gRPC, the most frequent, needs no extra allocation.
pub enum Answering {
    Grpc { call: Guarded<Passing<<Routes as Service<Request<Body>>>::Future>>, is_ours: bool },
    Rest(Pin<Box<dyn Future<Output = Answer> + Send>>),
    Plain(Option<Response<Body>>),
}

impl Future for Answering {
    type Output = Answer;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answer> {
        match self.get_mut() {
            Answering::Grpc { call, is_ours: true } => Pin::new(call).poll(cx),
            Answering::Grpc { call, is_ours: false } => Pin::new(call).poll(cx).map_ok(with_field_in_message),
            Answering::Rest(call) => call.as_mut().poll(cx),
            Answering::Plain(answer) => Poll::Ready(Ok(answer.take().expect("a future is not polled after its end"))),
        }
    }
}

impl Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = !;
    type Future = Answering;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.grpc.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Answering {
        // The page itself is open to all, and shows why its calls are refused.
        if let Err(problem) = web::admit(&request, &self.names)
            && (is_grpc(&request) || self.plain(&request).is_none())
        {
            let refused = answer(problem.http_status(), "application/problem+json", problem.json().to_string());
            return Answering::Plain(Some(refused));
        }
        if is_grpc(&request) {
            let is_ours = is_of_tonic(&request);
            return Answering::Grpc { call: self.grpc.call(request), is_ours };
        }
        // Monitors ask with HEAD for what GET would answer.
        let wants_head = request.method() == Method::HEAD;
        let fitting = move |answer| if wants_head { without_body(answer) } else { answer };
        if (wants_head || request.method() == Method::GET) && request.uri().path() == "/metrics" {
            let needs = Needs { role: v1::AccountRole::Metrics, socket_only: false, without_login: false };
            if let Err(problem) = self.auth.admit(&mut request, needs) {
                return Answering::Plain(Some(fitting(refusal(problem))));
            }
            let (role, traffic) = (self.gateway.role(), Arc::clone(&self.traffic));
            return Answering::Rest(Box::pin(async move {
                let text = metrics::text(&role, &traffic).await;
                Ok(fitting(answer(StatusCode::OK, "application/openmetrics-text; version=1.0.0; charset=utf-8", text)))
            }));
        }
        match self.plain(&request) {
            Some(answer) => Answering::Plain(Some(fitting(answer))),
            None => Answering::Rest(self.rest.call(request)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_grpc_clients_than_ours_get_the_field_in_the_message() {
        let call = |agent| Request::builder().header(header::USER_AGENT, agent).body(Body::empty()).expect("a request");
        let agents = ["tonic/0.14.2", "quoratectl/0.1.0 tonic/0.14.2", "grpcurl/1.9.1 grpc-go/1.61.0"];
        assert_eq!(agents.map(|agent| is_of_tonic(&call(agent))), [true, true, false]);

        let problem = Problem::invalid("request_id", "is not a UUID").hint("draw one");
        let answer = with_field_in_message(tonic::Status::from(problem.clone()).into_http());
        let status = tonic::Status::from_header_map(answer.headers()).expect("a status");
        assert_eq!(Problem::from(&status), Problem { message: "request_id: is not a UUID".into(), ..problem });
    }
}
