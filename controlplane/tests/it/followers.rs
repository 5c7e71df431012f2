//! Calls that a member passes on to the leader.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use controlplane::config::Config;
use proto::v1;
use proto::wire::agents_client::AgentsClient;
use proto::wire::{self, agent_task, from_agent, from_inside, to_agent};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use crate::agents::{inner, joined, open_session};
use crate::support::{TestMember, config, furnish, id, roles, three, until};

/// A change by a newer client, with a field that this version does not know.
#[derive(Clone, PartialEq, prost::Message)]
struct Newer {
    #[prost(string, tag = "1")]
    request_id: String,
    #[prost(string, tag = "2")]
    container: String,
    #[prost(string, tag = "100")]
    tomorrow: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NewerBatch {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Newer>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NewerItem {
    #[prost(message, tag = "7")]
    annotate: Option<Newer>,
}

/// Forwards connections to `target` and records the data sent there.
async fn eavesdropper() -> (String, watch::Sender<String>, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let (target, mut known) = watch::channel(String::new());
    let heard = Arc::new(Mutex::new(Vec::new()));
    let ear = Arc::clone(&heard);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let target = known.wait_for(|target| !target.is_empty()).await.expect("it is told").clone();
            let (mut from, mut back) = client.into_split();
            let (mut answers, mut to) = TcpStream::connect(target).await.expect("the member listens").into_split();
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut back).await });
            let ear = Arc::clone(&ear);
            tokio::spawn(async move {
                let mut buffer = vec![0; 16 << 10];
                while let Ok(length @ 1..) = from.read(&mut buffer).await {
                    ear.lock().expect("no panic").extend_from_slice(&buffer[..length]);
                    if to.write_all(&buffer[..length]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    (address, target, heard)
}

/// A newer client may reach a newer leader through an older follower. The new field must not be dropped while the
/// client is told that its change was made.
#[tokio::test(flavor = "multi_thread")]
async fn fields_that_a_follower_does_not_know_reach_the_leader() {
    let dir = tempfile::tempdir().expect("a folder");
    let (address, target, heard) = eavesdropper().await;
    let home = dir.path().join("one");
    let leader = TestMember::start_with("one", Config { advertise_api: Some(address), ..config("one", &home) }).await;
    target.send_replace(leader.api.to_string());
    let request = v1::InitRequest {
        request_id: id(),
        name: "test".into(),
        lease_profile: 0,
        host: String::new(),
        member: String::new(),
    };
    leader.cluster().init(request).await.expect("initialised");
    until("it leads", async || leader.status().await.standing() == v1::MemberStanding::Leader).await;
    let follower = TestMember::start("two", &dir.path().join("two")).await;
    let address = v1::MemberAddress { api: follower.api.to_string(), peer: follower.peer.to_string() };
    let request = v1::AddMemberRequest { request_id: id(), name: "two".into(), address: Some(address), learner: true };
    let admission = leader.cluster().add_member(request).await.expect("admitted").into_inner().admission;
    follower.cluster().enrol(v1::EnrolRequest { request_id: id(), admission }).await.expect("enrolled");
    until("it follows", async || follower.status().await.leader == 1).await;
    furnish(&follower, "web").await;

    let mut client = Grpc::new(follower.channel());
    let change = |request_id: String, tomorrow: &str| {
        let (container, tomorrow) = ("web".to_owned(), tomorrow.to_owned());
        Newer { request_id, container, tomorrow }
    };
    let path = |method: &str| format!("/quorate.v1.ContainerService/{method}").parse().expect("a path");
    // Without an id the follower draws one.
    for (request_id, tomorrow) in [(id(), "said-with-an-id"), (String::new(), "said-without-an-id")] {
        let request = tonic::Request::new(change(request_id, tomorrow));
        let codec = ProstCodec::<Newer, v1::Change>::default();
        client.ready().await.expect("reachable");
        client.unary(request, path("Annotate"), codec).await.expect("changed");
    }
    let items = vec![change(id(), "first-of-a-batch"), change(String::new(), "second-of-a-batch")];
    let codec = ProstCodec::<NewerBatch, v1::BatchAnnotateContainersReply>::default();
    let request = tonic::Request::new(NewerBatch { items });
    client.ready().await.expect("reachable");
    let reply = client.unary(request, path("BatchAnnotate"), codec).await.expect("changed").into_inner();
    assert!(reply.results.iter().all(|result| result.problem.is_none() && !result.request_id.is_empty()), "{reply:?}");
    let items = ["first-of-a-stream", "second-of-a-stream"].map(|it| NewerItem { annotate: Some(change(id(), it)) });
    let codec = ProstCodec::<NewerItem, v1::SubmitReply>::default();
    let request = tonic::Request::new(tokio_stream::iter(items));
    client.ready().await.expect("reachable");
    let mut results = client.streaming(request, path("Submit"), codec).await.expect("open").into_inner();
    while let Some(reply) = results.message().await.expect("whole") {
        assert_eq!(reply.result.expect("one").problem, None);
    }
    let heard = heard.lock().expect("no panic");
    let was_heard = |text: &str| heard.windows(text.len()).any(|part| part == text.as_bytes());
    for text in [
        "said-with-an-id",
        "said-without-an-id",
        "first-of-a-batch",
        "second-of-a-batch",
        "first-of-a-stream",
        "second-of-a-stream",
    ] {
        assert!(was_heard(text), "{text} did not arrive");
    }
}

/// Several users run `container logs | less` through one follower. Output that nobody reads must not block other calls.
#[tokio::test(flavor = "multi_thread")]
async fn streams_that_are_not_read_hold_up_no_other_call() {
    let dir = tempfile::tempdir().expect("a folder");
    let members = three(dir.path()).await;
    let (leader, others) = roles(&members).await;
    let follower = others[0];
    furnish(leader, "web").await;
    let hello = joined(leader, "node-1").await;
    let (say, mut orders) = open_session(leader, hello.clone()).await;
    let holding = from_agent::Message::Holding(wire::Holding::default());
    say.send(wire::FromAgent { message: Some(holding) }).await.expect("room");
    let talks = inner(leader);
    // An agent with endless logs. It counts the messages that it could send.
    let (sent, mut progress) = watch::channel(0_u64);
    tokio::spawn(async move {
        while let Ok(Some(order)) = orders.message().await {
            let Some(to_agent::Message::Task(task)) = order.message else { continue };
            // The leader samples usage on its own schedule.
            if matches!(task.what, Some(agent_task::What::Measure(_))) {
                continue;
            }
            assert!(matches!(task.what, Some(agent_task::What::ReadLog(_))), "{task:?}");
            let (out, stream) = mpsc::channel(1);
            let mut client = AgentsClient::new(talks.clone());
            let (hello, sent) = (hello.clone(), sent.clone());
            tokio::spawn(async move {
                let first = from_inside::Message::Hello(wire::TalkHello { agent: Some(hello), task: task.id });
                let begun = from_inside::Message::Begun(wire::Nothing {});
                let output = from_inside::Message::Output(vec![b'x'; 64 << 10].into());
                let said = [first, begun].into_iter().chain(std::iter::repeat(output));
                for message in said {
                    if out.send(wire::FromInside { message: Some(message) }).await.is_err() {
                        return;
                    }
                    sent.send_modify(|count| *count += 1);
                }
            });
            tokio::spawn(async move { client.talk(ReceiverStream::new(stream)).await });
        }
    });
    let mut unread = Vec::new();
    until("the agent is known", async || {
        let request = v1::LogsRequest { container: "web".into(), ..v1::LogsRequest::default() };
        unread.extend(follower.containers().logs(request).await);
        unread.len() == 4
    })
    .await;
    // Wait until all buffers on the way are full.
    while tokio::time::timeout(Duration::from_secs(1), progress.changed()).await.is_ok() {}
    let request = v1::GetContainerRequest { container: "web".into(), consistent: true, ..Default::default() };
    let found = tokio::time::timeout(Duration::from_secs(10), follower.containers().get(request)).await;
    assert!(found.expect("it is not held up").is_ok());
}
