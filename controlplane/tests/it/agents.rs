//! The port for agents and members: each proves who it is and speaks only for itself.

use controlplane::identity_file::Admission;
use controlplane::runtime::STREAM;
use proto::v1;
use proto::wire::agents_client::AgentsClient;
use proto::wire::peers_client::PeersClient;
use proto::wire::{self, from_agent, heartbeat_down, heartbeat_up, peer_message, to_agent};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::support::{TestMember, create, furnish, id, roles, single, three, until};

pub fn inner(member: &TestMember) -> Channel {
    Channel::from_shared(format!("http://{}", member.peer)).expect("an address").connect_lazy()
}

pub async fn joined(member: &TestMember, name: &str) -> wire::AgentHello {
    let request = v1::JoinRequest { request_id: id(), name: name.into(), ..v1::JoinRequest::default() };
    let reply = member.nodes().join(request).await.expect("joined").into_inner();
    let wide = |text: &str| u128::from_str_radix(text, 16).expect("hexadecimal").to_be_bytes().to_vec();
    wire::AgentHello {
        cluster: wide(&reply.cluster_id).into(),
        generation: reply.generation,
        node: reply.node.trim_start_matches('n').parse().expect("an id"),
        secret: wide(&reply.secret).into(),
        feature_level: proto::FEATURE_LEVEL,
        generation_id: Default::default(),
    }
}

/// Returns the answer to a hello and one heartbeat of `node`.
async fn beat(member: &TestMember, hello: wire::AgentHello, node: u64) -> Option<heartbeat_down::Message> {
    let terms = wire::LeaseTerms::from(&cluster::Profile::Default.terms());
    let generation = hello.generation;
    let heartbeat = wire::Heartbeat {
        generation,
        node,
        incarnation: 1,
        boot: vec![7; 16].into(),
        terms: Some(terms),
        seq: 1,
        sent_at_ns: 1,
        generation_id: Default::default(),
    };
    let (out, stream) = mpsc::channel(4);
    for message in [heartbeat_up::Message::Hello(hello), heartbeat_up::Message::Heartbeat(heartbeat)] {
        out.send(wire::HeartbeatUp { message: Some(message) }).await.expect("room");
    }
    let mut answers =
        AgentsClient::new(inner(member)).heartbeats(ReceiverStream::new(stream)).await.expect("open").into_inner();
    answers.message().await.expect("whole").and_then(|answer| answer.message)
}

fn refusal(message: Option<heartbeat_down::Message>) -> String {
    match message {
        Some(heartbeat_down::Message::Refused(refused)) => refused.reason,
        other => format!("not refused: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_is_taken_only_from_the_node_itself() {
    let dir = tempfile::tempdir().expect("a folder");
    let member = single(dir.path()).await;
    let hello = joined(&member, "node-1").await;
    let node = hello.node;
    let answer = beat(&member, hello.clone(), node).await;
    assert!(matches!(&answer, Some(heartbeat_down::Message::Reply(reply)) if reply.member == 1), "{answer:?}");
    assert_eq!(refusal(beat(&member, hello.clone(), node + 1).await), "other-node");
    let forged = wire::AgentHello { secret: vec![0; 16].into(), ..hello.clone() };
    assert_eq!(refusal(beat(&member, forged, node).await), "wrong-secret");
    let foreign = wire::AgentHello { cluster: vec![1; 16].into(), ..hello.clone() };
    assert_eq!(refusal(beat(&member, foreign, node).await), "other-cluster");
    let unknown = wire::AgentHello { node: 999, ..hello };
    assert_eq!(refusal(beat(&member, unknown, 999).await), "unknown-node");
}

pub async fn open_session(
    member: &TestMember,
    hello: wire::AgentHello,
) -> (mpsc::Sender<wire::FromAgent>, tonic::Streaming<wire::ToAgent>) {
    let (out, stream) = mpsc::channel(4);
    out.send(wire::FromAgent { message: Some(from_agent::Message::Hello(hello)) }).await.expect("room");
    let answers = AgentsClient::new(inner(member)).session(ReceiverStream::new(stream)).await.expect("open");
    (out, answers.into_inner())
}

/// Opens a session and registers on it. Returns the incarnation too.
async fn registered(
    leader: &TestMember,
    hello: wire::AgentHello,
) -> (mpsc::Sender<wire::FromAgent>, tonic::Streaming<wire::ToAgent>, u64) {
    let node = hello.node;
    let (out, mut answers) = open_session(leader, hello).await;
    let welcome = answers.message().await.expect("whole").and_then(|answer| answer.message);
    assert!(matches!(welcome, Some(to_agent::Message::Welcome(_))), "{welcome:?}");
    let facts = wire::NodeFacts {
        class: wire::FencingClass::F1.into(),
        class_reason: String::new(),
        capacity: Some(wire::Resources { cpu_millis: 4_000, memory_bytes: 8 << 30 }),
        runtimes: vec!["process".into()],
        runtimes_refused: Vec::new(),
        version: "test".into(),
        terms: Some(wire::LeaseTerms::from(&cluster::Profile::Default.terms())),
    };
    let boot = vec![7; 16].into();
    let register = wire::RegisterNode {
        node,
        ends: 0,
        boot,
        empty: true,
        facts: Some(facts),
        run: 0,
        paused: Default::default(),
        paused_for_ns: Default::default(),
    };
    let register = wire::FromAgent { message: Some(from_agent::Message::Register(register)) };
    out.send(register).await.expect("room");
    match answers.message().await.expect("whole").and_then(|answer| answer.message) {
        Some(to_agent::Message::Registered(registered)) if registered.incarnation > 0 => {
            (out, answers, registered.incarnation)
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_is_sent_to_the_leader_and_registers_there() {
    let dir = tempfile::tempdir().expect("a folder");
    let members = three(dir.path()).await;
    let (leader, others) = roles(&members).await;
    let hello = joined(leader, "node-1").await;
    let node = hello.node;
    until("the others know the node", async || {
        let request = v1::GetNodeRequest { node: "node-1".into(), stale: true, ..Default::default() };
        others[0].nodes().get(request).await.is_ok()
    })
    .await;
    let (_out, mut answers) = open_session(others[0], hello.clone()).await;
    match answers.message().await.expect("whole").and_then(|answer| answer.message) {
        Some(to_agent::Message::NotLeader(hint)) => assert_eq!(hint.peer_address, leader.peer.to_string()),
        other => panic!("{other:?}"),
    }
    let (_out, mut answers, _) = registered(leader, hello).await;
    // The operator's request reaches the agent on the same stream.
    let request = v1::LeaveNodeRequest { request_id: id(), node: format!("@n{node}") };
    others[1].nodes().leave(request).await.expect("asked");
    loop {
        match answers.message().await.expect("whole").and_then(|answer| answer.message) {
            Some(to_agent::Message::PleaseLeave(_)) => break,
            Some(to_agent::Message::Desired(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_from_before_the_last_release_gets_no_session() {
    let dir = tempfile::tempdir().expect("a folder");
    let member = single(dir.path()).await;
    let first_answer = async |name, feature_level| {
        let hello = wire::AgentHello { feature_level, ..joined(&member, name).await };
        let (_out, mut answers) = open_session(&member, hello).await;
        answers.message().await.expect("whole").and_then(|answer| answer.message)
    };
    let last_release = first_answer("released", cluster::level::FLOOR).await;
    assert!(matches!(last_release, Some(to_agent::Message::Welcome(_))), "{last_release:?}");
    let older = first_answer("older", cluster::level::FLOOR - 1).await;
    let Some(to_agent::Message::Refused(refused)) = older else { panic!("{older:?}") };
    assert_eq!(refused.reason, "version-too-old");
    assert!(refused.text.contains("Upgrade all machines to 0.6.0"), "{refused:?}");
}

/// An older agent would ignore the field and run the container as the root user of its node.
#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_an_older_agent_would_half_understand_goes_to_a_newer_one() {
    let dir = tempfile::tempdir().expect("a folder");
    let member = single(dir.path()).await;
    furnish(&member, "plain").await;
    let mut sessions = Vec::new();
    let mut arrives = async |name: &str, feature_level| {
        let (out, answers, incarnation) = registered(&member, joined(&member, name).await).await;
        let report = Some(wire::NodeReport { feature_level, ..wire::NodeReport::default() });
        let finds = from_agent::Message::Finds(wire::NodeFinds { incarnation, report });
        out.send(wire::FromAgent { message: Some(finds) }).await.expect("room");
        sessions.push((out, answers));
    };
    let placed = async |name: &str| {
        let request = v1::GetContainerRequest { container: name.into(), ..Default::default() };
        let container = member.containers().get(request).await.expect("there").into_inner().container.expect("one");
        container.assignment.unwrap_or_default().node
    };
    arrives("older", 0).await;
    until("the older one has what everybody knows", async || placed("plain").await == "older").await;
    let mut request = create("own");
    request.spec.as_mut().expect("one").user_namespace = true;
    member.containers().create(request).await.expect("created");
    let why = async || {
        let request = v1::WhyRequest { container: "own".into(), ..v1::WhyRequest::default() };
        member.containers().why(request).await.expect("told").into_inner().lines.join("\n")
    };
    until("it is said why it waits", async || why().await.contains("if it is older")).await;
    arrives("today", proto::FEATURE_LEVEL).await;
    until("it has found its node", async || placed("own").await == "today").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_among_members_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    let member = single(dir.path()).await;
    let cluster = u128::from_str_radix(&member.status().await.cluster_id, 16).expect("hexadecimal");
    let hello = wire::PeerHello {
        cluster: cluster.to_be_bytes().to_vec().into(),
        generation: 1,
        member: 1,
        secret: vec![9; 16].into(),
        feature_level: proto::FEATURE_LEVEL,
        durable: Some(wire::LogPoint { term: 1, index: 1 }),
        ..wire::PeerHello::default()
    };
    let cases = [
        (hello.clone(), "wrong-secret"),
        (wire::PeerHello { member: 77, ..hello.clone() }, "unknown-member"),
        (wire::PeerHello { cluster: vec![1; 16].into(), ..hello.clone() }, "other-cluster"),
        (wire::PeerHello { feature_level: cluster::level::FLOOR - 1, ..hello.clone() }, "version-too-old"),
        (wire::PeerHello { generation: 2, ..hello }, "other-generation"),
    ];
    for (hello, reason) in cases {
        let answer = greet(&member, hello).await;
        assert!(
            matches!(&answer, Some(peer_message::Message::Refused(refused)) if refused.reason == reason),
            "{answer:?}"
        );
    }
}

/// The hello of a member that still had no log can arrive after its promotion. It then looks like a voter that has lost data.
#[tokio::test(flavor = "multi_thread")]
async fn voter_whose_hello_was_outdated_still_counts() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut members = three(dir.path()).await;
    let own = Admission::read(&members[2].data_dir).expect("readable").expect("admitted");
    let outdated = wire::PeerHello {
        cluster: own.cluster.0.to_be_bytes().to_vec().into(),
        generation: 1,
        member: own.member.0,
        secret: own.secret.bytes().to_vec().into(),
        feature_level: proto::FEATURE_LEVEL,
        durable: Some(wire::LogPoint::default()),
        ..wire::PeerHello::default()
    };
    for member in &members[..2] {
        let answer = greet(member, outdated.clone()).await;
        assert!(matches!(answer, Some(peer_message::Message::Hello(_))), "{answer:?}");
    }
    members[0].stop().await;
    furnish(&members[1], "web").await;
}

/// Opens a Raft stream with `hello`, and returns the first answer.
async fn greet(member: &TestMember, hello: wire::PeerHello) -> Option<peer_message::Message> {
    let hello = wire::PeerMessage { message: Some(peer_message::Message::Hello(hello)) };
    let mut request = tonic::Request::new(tokio_stream::iter([hello]));
    request.metadata_mut().insert(STREAM, "raft".parse().expect("a word"));
    let mut answers = PeersClient::new(inner(member)).exchange(request).await.expect("open").into_inner();
    answers.message().await.expect("whole").and_then(|answer| answer.message)
}

/// In HTTP/2 the receiver limits how much data is under way (RFC 9113, 6.5.2 and 6.9). At a round trip of 20 ms,
/// appends and snapshots need 2.5 MB for each Gbit/s.
#[tokio::test(flavor = "multi_thread")]
async fn member_takes_enough_at_once_for_a_long_way() {
    let dir = tempfile::tempdir().expect("a folder");
    let member = TestMember::start("one", &dir.path().join("one")).await;
    let mut stream = tokio::net::TcpStream::connect(member.peer).await.expect("it listens");
    let settings_of_ours = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
    stream.write_all(&settings_of_ours).await.expect("sent");
    let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let (mut of_a_stream, mut of_the_connection) = (None, None);
    while of_a_stream.is_none() || of_the_connection.is_none() {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.expect("a frame");
        let mut payload = vec![0; usize::try_from(number(&head[..3])).expect("short")];
        stream.read_exact(&mut payload).await.expect("a whole frame");
        match head[3] {
            // SETTINGS, of which INITIAL_WINDOW_SIZE is number 4.
            4 => {
                of_a_stream =
                    payload.chunks(6).find(|it| number(&it[..2]) == 4).map(|it| number(&it[2..])).or(of_a_stream)
            }
            // WINDOW_UPDATE, beyond the 65,535 bytes that every connection begins with.
            8 => of_the_connection = Some(number(&payload) + 65_535),
            _ => {}
        }
    }
    assert!(
        of_a_stream >= Some(2_500_000) && of_the_connection >= of_a_stream,
        "{of_a_stream:?} {of_the_connection:?}"
    );
}
