//! Members with encryption and accounts. Every method of the API is tried with every kind of credential, as the options in
//! the proto files say who may call it.
#![expect(clippy::disallowed_types, reason = "REST answers with HTTP numbers")]

use std::path::Path;
use std::time::Duration;

use controlplane::config::Config;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use proto::methods::dashboard;
use proto::v1::access_service_client::AccessServiceClient;
use proto::v1::cluster_service_client::ClusterServiceClient;
use proto::v1::dashboard_service_client::DashboardServiceClient;
use proto::v1::template_service_client::TemplateServiceClient;
use proto::wire::agents_client::AgentsClient;
use proto::{Needs, Problem, all_needs, v1, wire};
use tls::{Authority, Connector, Secret, Token, Trust};
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::{Service as _, ServiceExt as _};

use crate::support::{TestMember, config, id, until};

/// Reasons of refusals that mean: whoever you are, not you.
const NOT_YOU: [&str; 8] = [
    "tls-required",
    "no-token",
    "bad-token",
    "unknown-token",
    "unknown-account",
    "wrong-secret",
    "role-too-low",
    "socket-only",
];

fn secure(name: &str, folder: &Path) -> Config {
    Config { secure: true, socket: Some(folder.join("api.sock")), ..config(name, &folder.join("data")) }
}

async fn channel(connector: Connector, address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    endpoint.timeout(Duration::from_secs(30)).connect_with_connector_lazy(connector)
}

async fn local(folder: &Path) -> Channel {
    channel(Connector::local(folder.join("api.sock")), "localhost:1").await
}

/// Starts an encrypted cluster of one member.
async fn founded(folder: &Path) -> (TestMember, Channel) {
    let member = TestMember::start_with("m1", secure("m1", folder)).await;
    let root = local(folder).await;
    let request = v1::InitRequest { name: "test".into(), ..v1::InitRequest::default() };
    ClusterServiceClient::new(root.clone()).init(request).await.expect("a new cluster");
    until("a leader", async || {
        let status = ClusterServiceClient::new(root.clone()).status(v1::StatusRequest {}).await;
        status.is_ok_and(|status| status.into_inner().standing() == v1::MemberStanding::Leader)
    })
    .await;
    (member, root)
}

async fn account(root: &Channel, name: &str, role: v1::AccountRole) -> Token {
    let request = v1::SetAccountRequest { request_id: id(), account: name.into(), role: role.into() };
    let made = AccessServiceClient::new(root.clone()).set_account(request).await.expect("an account").into_inner();
    made.token.parse().expect("a token")
}

fn bearer(token: &Token) -> HeaderMap {
    authorization(&format!("Bearer {token}"))
}

fn authorization(text: &str) -> HeaderMap {
    [(http::header::AUTHORIZATION, HeaderValue::try_from(text).expect("plain text"))].into_iter().collect()
}

/// Calls a method with an empty message. Returns why the caller was not let in; `None` if it was, whatever came then.
async fn refusal(channel: &Channel, path: &str, headers: &HeaderMap) -> Option<String> {
    let mut request = Request::new(Body::new(http_body_util::Full::new(bytes::Bytes::from_static(&[0; 5]))));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().expect("a path");
    request.headers_mut().extend(headers.clone());
    request.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert("te", HeaderValue::from_static("trailers"));
    let answer = channel.clone().ready().await.expect("a connection").call(request).await.expect("an answer");
    let status = Status::from_header_map(answer.headers())?;
    let problem = Problem::from(&status);
    NOT_YOU.contains(&&*problem.reason).then(|| problem.reason.to_string())
}

/// Calls a method by its route. Returns the status code.
async fn rest(channel: &Channel, route: &proto::rest::Route, headers: &HeaderMap) -> StatusCode {
    let path = route.template.replace(['{', '}'], "");
    let body = if route.takes_body { "{}" } else { "" };
    let mut request = Request::new(Body::new(http_body_util::Full::new(bytes::Bytes::from(body))));
    *request.method_mut() = route.verb.name().parse().expect("a verb");
    *request.uri_mut() = path.parse().expect("a path");
    request.headers_mut().extend(headers.clone());
    channel.clone().ready().await.expect("a connection").call(request).await.expect("an answer").status()
}

fn expected(role: v1::AccountRole, needs: Needs) -> Option<&'static str> {
    match () {
        () if (role as i32) < needs.role as i32 => Some("role-too-low"),
        () if needs.socket_only => Some("socket-only"),
        () => None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_is_open_to_the_roles_it_names_and_to_nobody_else() {
    let folder = tempfile::tempdir().expect("a folder");
    let (member, root) = founded(folder.path()).await;
    let roles = [v1::AccountRole::Metrics, v1::AccountRole::Viewer, v1::AccountRole::Operator, v1::AccountRole::Admin];
    let mut accounts = Vec::new();
    for role in roles {
        let name = role.as_str_name().trim_start_matches("ACCOUNT_ROLE_").to_lowercase();
        accounts.push((role, account(&root, &name, role).await));
    }
    let admin = accounts[3].1.clone();
    let trust = Trust::of(vec![admin.authority]);
    let encrypted = channel(Connector::new(trust), &member.api.to_string()).await;
    let plain = member.channel();

    // Tokens that were good once, or are good for something else.
    let mut access = AccessServiceClient::new(root.clone());
    let gone = account(&root, "gone", v1::AccountRole::Admin).await;
    access
        .remove_account(v1::RemoveAccountRequest { request_id: id(), account: "gone".into() })
        .await
        .expect("removed");
    let short =
        v1::CreateTokenRequest { request_id: id(), account: "admin".into(), expires_ms: 1, ..Default::default() };
    let expired: Token = access.create_token(short).await.expect("made").into_inner().token.parse().expect("a token");
    let join = v1::CreateJoinTokenRequest { request_id: id(), nodes: 1, ..Default::default() };
    let join: Token = access.create_join_token(join).await.expect("made").into_inner().token.parse().expect("a token");
    let other = Token { secret: Secret::draw(), ..admin.clone() };
    let mut forged = bearer(&accounts[0].1);
    forged.insert("quorate-actor", HeaderValue::from_static("root@m1"));
    let mut stranger = authorization(&format!("Member 1:{}", "0".repeat(32)));
    stranger.insert("quorate-actor", HeaderValue::from_static("root@m1"));
    let bad = [
        (HeaderMap::new(), "no-token"),
        (bearer(&gone), "unknown-token"),
        (bearer(&expired), "unknown-token"),
        (bearer(&other), "unknown-token"),
        (bearer(&join), "bad-token"),
        (authorization("Basic YWxpY2U6c2VjcmV0"), "bad-token"),
        (stranger, "wrong-secret"),
    ];

    until("the short token has expired", async || {
        refusal(&encrypted, "/quorate.v1.AccessService/WhoAmI", &bearer(&expired)).await.is_some()
    })
    .await;
    let all = all_needs();
    assert!(all.len() > 80, "{} methods", all.len());
    let open: Vec<_> = all.iter().filter(|(_, needs)| needs.without_login).map(|(path, _)| *path).collect();
    assert_eq!(open, [dashboard::BEGIN_OIDC_LOGIN, dashboard::FINISH_OIDC_LOGIN, dashboard::LOGIN_OPTIONS]);
    for (path, needs) in all {
        assert_eq!(refusal(&plain, path, &bearer(&admin)).await.as_deref(), Some("tls-required"), "{path}, plain");
        if needs.without_login {
            assert_eq!(refusal(&encrypted, path, &HeaderMap::new()).await, None, "{path}");
            continue;
        }
        for (headers, reason) in &bad {
            assert_eq!(refusal(&encrypted, path, headers).await.as_deref(), Some(*reason), "{path}");
        }
        // What a caller claims about itself changes nothing.
        let metrics = expected(v1::AccountRole::Metrics, needs);
        assert_eq!(refusal(&encrypted, path, &forged).await.as_deref(), metrics, "{path}, forged");
        for (role, token) in &accounts {
            let wanted = expected(*role, needs);
            // An empty call is harmless to everything but this.
            if wanted.is_none() && path.ends_with("/Secure") {
                continue;
            }
            assert_eq!(refusal(&encrypted, path, &bearer(token)).await.as_deref(), wanted, "{path} as {role:?}");
        }
        if !path.ends_with("/Secure") {
            assert_eq!(refusal(&root, path, &HeaderMap::new()).await, None, "{path} by the socket");
        }
    }
    for route in proto::rest::routes().iter().filter(|route| !open.contains(&&*route.grpc_path)) {
        let needs = proto::needs(&route.grpc_path).expect("a method of ours");
        assert_eq!(rest(&encrypted, route, &HeaderMap::new()).await, StatusCode::UNAUTHORIZED, "{}", route.template);
        for (role, token) in accounts.iter().filter(|_| !route.grpc_path.ends_with("/Secure")) {
            let answer = rest(&encrypted, route, &bearer(token)).await;
            let refused = expected(*role, needs).is_some();
            assert_eq!(answer == StatusCode::FORBIDDEN, refused, "{} as {role:?}: {answer}", route.template);
            assert_ne!(answer, StatusCode::UNAUTHORIZED, "{} as {role:?}", route.template);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_without_a_login_are_limited_in_size_and_rate() {
    let folder = tempfile::tempdir().expect("a folder");
    let (member, root) = founded(folder.path()).await;
    let token = account(&root, "alice", v1::AccountRole::Viewer).await;
    let encrypted = channel(Connector::new(Trust::of(vec![token.authority])), &member.api.to_string()).await;
    let finish = async |bytes: usize| {
        let request = v1::FinishOidcLoginRequest { code: "c".repeat(bytes), ..Default::default() };
        let answer = DashboardServiceClient::new(encrypted.clone()).finish_oidc_login(request).await;
        Problem::from(&answer.expect_err("OIDC is off")).reason
    };
    assert_eq!([&*finish(4_000).await, &*finish(9_000).await], ["oidc-off", "body-too-large"]);

    let reasons = futures_util::future::join_all((0..100).map(|_| finish(1))).await;
    let limited = reasons.iter().filter(|reason| ***reason == *"rate-limited").count();
    assert!(limited >= 50, "{reasons:?}");
    assert_eq!(refusal(&encrypted, proto::methods::access::WHO_AM_I, &bearer(&token)).await, None);
    until("the limit has passed", async || *finish(1).await == *"oidc-off").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_ends_when_its_token_is_removed() {
    let folder = tempfile::tempdir().expect("a folder");
    let (member, root) = founded(folder.path()).await;
    let token = account(&root, "alice", v1::AccountRole::Viewer).await;
    let connector = Connector::new(Trust::of(vec![token.authority]));
    let encrypted = channel(connector, &member.api.to_string()).await;
    let mut asked = tonic::Request::new(v1::WatchRequest::default());
    let value = format!("Bearer {token}").parse().expect("plain text");
    asked.metadata_mut().insert("authorization", value);
    let mut events = proto::v1::event_service_client::EventServiceClient::new(encrypted)
        .watch(asked)
        .await
        .expect("open")
        .into_inner();
    let removal = v1::RemoveAccountRequest { request_id: id(), account: "alice".into() };
    AccessServiceClient::new(root).remove_account(removal).await.expect("removed");
    let ended = async {
        loop {
            match events.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("the stream ended without a reason"),
                Err(status) => return status,
            }
        }
    };
    let status = tokio::time::timeout(Duration::from_secs(20), ended).await.expect("it ends");
    assert_eq!((status.code(), &*Problem::from(&status).reason), (Code::Unauthenticated, "unknown-token"));
}

/// A member that starts has the state of its snapshot at first, in which the one token is valid and the other unknown.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_member_does_not_judge_tokens_by_its_snapshot() {
    let folder = tempfile::tempdir().expect("a folder");
    let (mut member, root) = founded(folder.path()).await;
    let removed = account(&root, "gone", v1::AccountRole::Admin).await;
    for number in 0..300 {
        account(&root, &format!("filler-{number}"), v1::AccountRole::Viewer).await;
    }
    let removal = v1::RemoveAccountRequest { request_id: id(), account: "gone".into() };
    AccessServiceClient::new(root.clone()).remove_account(removal).await.expect("removed");
    let valid = account(&root, "new", v1::AccountRole::Admin).await;
    member.stop().await;
    let (address, connector) = (member.api.to_string(), Connector::new(Trust::of(vec![valid.authority])));
    let create = async |token: &Token| {
        let request =
            v1::SetAccountRequest { request_id: id(), account: "made".into(), role: v1::AccountRole::Viewer.into() };
        let mut call = tonic::Request::new(request);
        call.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("plain text"));
        let answer = AccessServiceClient::new(channel(connector.clone(), &address).await).set_account(call).await;
        answer.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    let first_answer = async |token: &Token| loop {
        match create(token).await {
            Code::Unavailable | Code::Unknown => {}
            code => return code,
        }
    };
    let (_, of_removed, of_valid) = tokio::join!(member.start_again(), first_answer(&removed), first_answer(&valid));
    assert_eq!((of_removed, of_valid), (Code::Unauthenticated, Code::Ok));
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_does_not_see_the_variables_of_a_template() {
    let folder = tempfile::tempdir().expect("a folder");
    let (member, root) = founded(folder.path()).await;
    let environment = [("PASSWORD".to_owned(), "secret".to_owned())].into();
    let template = Some(v1::Template { name: "db".into(), environment, ..Default::default() });
    let register = v1::RegisterTemplateRequest { request_id: id(), template };
    TemplateServiceClient::new(root.clone()).register(register).await.expect("registered");
    for (role, shown) in [(v1::AccountRole::Viewer, "(hidden)"), (v1::AccountRole::Operator, "secret")] {
        let token = account(&root, &format!("role-{}", role as i32), role).await;
        let encrypted = channel(Connector::new(Trust::of(vec![token.authority])), &member.api.to_string()).await;
        let mut call = tonic::Request::new(v1::ListTemplatesRequest::default());
        call.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("plain text"));
        let list = TemplateServiceClient::new(encrypted).list(call).await.expect("a list").into_inner();
        assert_eq!(list.templates[0].environment["PASSWORD"], shown);
    }
}

/// Two machines race for one place; the loser is told, and the winner may ask again.
#[tokio::test(flavor = "multi_thread")]
async fn a_join_token_admits_as_many_machines_as_it_says() {
    let folder = tempfile::tempdir().expect("a folder");
    let (member, root) = founded(folder.path()).await;
    let request = v1::CreateJoinTokenRequest { request_id: id(), nodes: 1, ..Default::default() };
    let made = AccessServiceClient::new(root.clone()).create_join_token(request).await.expect("made").into_inner();
    let token: Token = made.token.parse().expect("a token");
    assert_eq!(token.addresses, [member.peer.to_string()]);
    let contact = channel(Connector::new(Trust::of(vec![token.authority])), &token.addresses[0]).await;
    let entering = |name: &str| {
        let node = wire::join::Node {
            role: wire::NodeRole::Active.into(),
            secret: Secret::draw().hash().to_be_bytes().to_vec().into(),
            ..wire::join::Node::default()
        };
        let join = wire::Join { name: name.into(), node: Some(node), ..wire::Join::default() };
        wire::Entering { secret: token.secret.0.to_vec().into(), join: Some(join), clock_ms: 0 }
    };
    let (one, other) = (entering("n1"), entering("n2"));
    let mut agents = AgentsClient::new(contact.clone());
    let mut rival = AgentsClient::new(contact.clone());
    let (first, second) = tokio::join!(agents.enter(one.clone()), rival.enter(other.clone()));
    let (winner, loser) = match (first, second) {
        (Ok(entered), Err(status)) => ((one, entered.into_inner()), status),
        (Err(status), Ok(entered)) => ((other, entered.into_inner()), status),
        both => panic!("one place, two machines: {both:?}"),
    };
    assert!(loser.message().contains("used up"), "{loser}");
    let again = agents.enter(winner.0).await.expect("the same answer").into_inner();
    assert_eq!(again, winner.1);
    // Without encryption nobody hears the secret.
    let plain = Endpoint::from_shared(format!("http://{}", member.peer)).expect("an address").connect_lazy();
    let refused = AgentsClient::new(plain).enter(entering("n3")).await.expect_err("plain");
    assert_eq!(&*Problem::from(&refused).reason, "tls-required");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_another_cluster_is_noticed() {
    let folder = tempfile::tempdir().expect("a folder");
    let (member, _root) = founded(folder.path()).await;
    let other = Connector::new(Trust::of(vec![Authority::create().key()]));
    let error = other.connect(&member.api.to_string()).await.err().expect("a stranger").to_string();
    assert!(error.contains("no member of this cluster answers there"), "{error}");
}
