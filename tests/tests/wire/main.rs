//! Checks that the messages between agents and members keep their bytes, and that no field of any proto changes its
//! number or type. It encodes one message of every kind and compares with `frozen/`.
//!
//! A version must read everything that the previous one wrote. It ignores fields that a newer version added to a
//! message, and refuses new kinds of messages by name. So a cluster can be upgraded member by member.
//! `proto/tests/border` checks the log and snapshots, which must be read without any loss.

#[allow(dead_code)]
#[path = "../../../proto/tests/border/samples/mod.rs"]
mod samples;

mod destructive;
mod fields;

use std::collections::{BTreeMap, BTreeSet};

use cluster::agent::{Heartbeat, HeartbeatReply, ToAgent, ToLeader};
use prost::Message;
use prost::bytes::Bytes;
use proto::wire::{
    self, agent_task, from_agent, from_inside, heartbeat_down, heartbeat_up, peer_message, snapshot_chunk, task_report,
    to_agent, to_inside,
};

use fields::{fields, rpcs, source};

/// Returns name and content of each line that is no comment.
fn lines(text: &'static str) -> BTreeMap<&'static str, &'static str> {
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once(' ').expect("a name and what it stands for")).collect()
}

fn frozen() -> BTreeMap<&'static str, &'static str> {
    lines(include_str!("../frozen/streams.txt"))
}

fn of(bytes: &'static [u8]) -> Bytes {
    Bytes::from_static(bytes)
}

fn point() -> wire::LogPoint {
    wire::LogPoint { term: 4, index: 300 }
}

/// A generation that a recovery began.
fn drawn() -> Bytes {
    of(&[0x9e; 16])
}

fn agent_hello() -> wire::AgentHello {
    wire::AgentHello {
        cluster: of(&[0xc1; 16]),
        generation: 1,
        node: 2,
        secret: of(&[0x5e; 32]),
        feature_level: 1,
        generation_id: Default::default(),
    }
}

fn peer_hello() -> wire::PeerHello {
    wire::PeerHello {
        cluster: of(&[0xc1; 16]),
        generation: 1,
        member: 2,
        secret: of(&[0x5e; 32]),
        feature_level: 1,
        durable: Some(point()),
        learner: true,
        ..wire::PeerHello::default()
    }
}

fn snapshot_meta() -> wire::SnapshotMeta {
    wire::SnapshotMeta { term: 4, index: 300, membership: of(&[1, 2, 3]), bytes: 65_536, hash: of(&[0x4a; 32]) }
}

fn raft_message() -> wire::RaftMessage {
    let entry = wire::RaftEntry { kind: 2, term: 4, index: 301, data: of(b"data"), context: of(b"context") };
    wire::RaftMessage {
        msg_type: wire::RaftMessageType::RequestPreVoteResponse as i32,
        to: 2,
        from: 1,
        term: 5,
        log_term: 4,
        index: 300,
        entries: vec![entry],
        commit: 299,
        commit_term: 3,
        snapshot: Some(snapshot_meta()),
        request_snapshot: 6,
        reject: true,
        reject_hint: 7,
        context: of(b"context"),
        priority: -8,
        dates: Vec::new(),
    }
}

fn refused() -> wire::Refused {
    wire::Refused { reason: "wrong-secret".into(), text: "the secret is wrong".into() }
}

fn beats_up() -> Vec<heartbeat_up::Message> {
    use heartbeat_up::Message as Up;
    let heartbeat = samples::heartbeat();
    vec![
        Up::Hello(agent_hello()),
        Up::Heartbeat(wire::Heartbeat::from(&heartbeat)),
        Up::Hello(wire::AgentHello { generation: 2, generation_id: drawn(), ..agent_hello() }),
        Up::Heartbeat(wire::Heartbeat { generation: 2, generation_id: drawn(), ..(&heartbeat).into() }),
    ]
}

fn beats_down() -> Vec<heartbeat_down::Message> {
    use heartbeat_down::Message as Down;
    let replies = samples::heartbeat_replies();
    let mut all: Vec<Down> = replies.iter().map(|reply| Down::Reply(wire::HeartbeatReply::from(reply))).collect();
    all.push(Down::Refused(refused()));
    all
}

fn agent_says() -> Vec<from_agent::Message> {
    let mut all = vec![from_agent::Message::Hello(agent_hello())];
    all.push(from_agent::Message::ShuttingDown(wire::ShuttingDown { back_within_ms: 300, ..Default::default() }));
    all.push(from_agent::Message::WallUnixMs(1_000));
    all.extend(samples::to_leader().iter().filter_map(|said| wire::FromAgent::from(said).message));
    let word = |word| from_agent::Message::Task(wire::TaskReport { task: 7, report: Some(word) });
    let progress =
        wire::TaskProgress { phase: wire::TaskPhase::Reading.into(), bytes: 300, bytes_total: 4096, entries: 9 };
    let imported = wire::TemplateImported {
        user: String::new(),
        stop_signal: Default::default(),
        digest: "sha256:ab".into(),
        path: "templates/sha256-ab/rootfs".into(),
        bytes: 300,
        command: vec!["/init".into()],
        environment: vec!["LANG=C".into()],
        working_dir: "/srv".into(),
        notes: vec!["left out: x".into()],
        was_there: true,
        manifest: String::new(),
        architecture: String::new(),
        version: Default::default(),
    };
    let failed = wire::TaskFailed { reason: "bad-archive".into(), text: "entry".into(), field: String::new() };
    all.push(word(task_report::Report::Progress(progress)));
    all.push(word(task_report::Report::Imported(imported)));
    all.push(word(task_report::Report::Failed(failed)));
    let found = wire::TemplateFound {
        presence: wire::TemplatePresence::Damaged.into(),
        bytes: 300,
        claim: "ab/1".into(),
        problem: "etc/hosts is changed".into(),
        lacks_ssh_server: Default::default(),
    };
    all.push(word(task_report::Report::Templates(wire::TemplatesFound { found: vec![found] })));
    let process = wire::ProcessUsage {
        pid: 300,
        pid_inside: 1,
        user: 33,
        cpu_us: 5,
        memory_bytes: 4096,
        command: "/sbin/init".into(),
    };
    let container = wire::ContainerUsage {
        container: 12,
        epoch: 3,
        cpu_us: 5,
        memory_bytes: 4096,
        process_count: 1,
        read_bytes: 6,
        written_bytes: 7,
        received_bytes: 8,
        sent_bytes: 9,
        processes: vec![process],
        ..wire::ContainerUsage::default()
    };
    let node = wire::NodeUsage { cpu_us: 1, memory_bytes: 2, memory_total_bytes: 3, ..wire::NodeUsage::default() };
    all.push(word(task_report::Report::Usage(wire::UsageFound { containers: vec![container], node: Some(node) })));
    all
}

fn agent_hears() -> Vec<to_agent::Message> {
    use to_agent::Message as To;
    let mut all: Vec<To> = samples::to_agent().iter().filter_map(|said| wire::ToAgent::from(said).message).collect();
    all.push(To::Welcome(wire::AgentWelcome { member: 3, feature_level: 0 }));
    all.push(To::Welcome(wire::AgentWelcome { member: 3, feature_level: 4 }));
    all.push(To::NotLeader(wire::NotLeader {
        leader: 2,
        peer_address: "10.0.0.2:7441".into(),
        api_address: "10.0.0.2:7440".into(),
    }));
    all.push(To::Refused(refused()));
    all.push(To::PleaseLeave(wire::Nothing {}));
    // Messages of a recovered cluster.
    let again: Vec<To> = all
        .iter()
        .filter_map(|said| match said.clone() {
            To::Registered(it) => Some(To::Registered(wire::Registered { generation_id: drawn(), ..it })),
            To::Desired(it) => Some(To::Desired(wire::DesiredSet { generation_id: drawn(), ..it })),
            _ => None,
        })
        .collect();
    all.extend(again);
    let import = wire::ImportTemplate {
        source: "/srv/a.tar".into(),
        storage_path: "/srv/quorate".into(),
        digest: "sha256:ab".into(),
        plain_http: true,
        set_id: wire::TemplateTreatment::Refuse.into(),
        capabilities: wire::TemplateTreatment::LeaveOut.into(),
        devices: wire::TemplateTreatment::LeaveOut.into(),
        fifos: wire::TemplateTreatment::Refuse.into(),
        claim: "ab/1".into(),
        over_others: false,
        catalogue: Default::default(),
        attributes: Default::default(),
        empty: Default::default(),
        password: Default::default(),
        upload: Default::default(),
        username: Default::default(),
    };
    let place = wire::TemplatePlace {
        storage_path: "/srv/quorate".into(),
        path: "templates/sha256-ab/rootfs".into(),
        digest: "sha256:ab".into(),
        claim: "ab/1".into(),
    };
    let places = || wire::TemplatePlaces { places: vec![place.clone()] };
    let tasks = [
        agent_task::What::ImportTemplate(import),
        agent_task::What::SurveyTemplates(places()),
        agent_task::What::VerifyTemplates(places()),
        agent_task::What::DiscardTemplates(places()),
        agent_task::What::RunInside(wire::RunInside {
            copy: None,
            container: 12,
            epoch: 3,
            command: vec!["sh".into()],
            environment: [("TERM".to_owned(), "linux".to_owned())].into(),
            working_dir: "/srv".into(),
            user: Some(wire::UserAndGroup { user: 33, group: 34, by_name: String::new() }),
            terminal: Some(wire::WindowSize { rows: 24, columns: 80 }),
        }),
        agent_task::What::ReadLog(wire::ReadLog {
            since_ms: 0,
            storage: None,
            loan: None,
            container: 12,
            storage_path: "/srv/quorate".into(),
            tail: Some(0),
            follow_epoch: 3,
        }),
        agent_task::What::Measure(wire::Measure { container: 12, processes: true }),
    ];
    all.extend(tasks.map(|what| To::Task(wire::AgentTask { id: 7, what: Some(what) })));
    all.push(To::CancelTask(7));
    all.push(To::Authorities((&samples::authorities()).into()));
    all.extend(samples::area_jobs().iter().filter_map(|said| wire::ToAgent::from(said).message));
    all
}

fn inside_says() -> Vec<from_inside::Message> {
    use from_inside::Message as From;
    let failed = wire::TaskFailed { reason: "not-running".into(), text: "it is not here".into(), field: String::new() };
    vec![
        From::Hello(wire::TalkHello { agent: Some(agent_hello()), task: 7 }),
        From::Begun(wire::Nothing {}),
        From::Output(of(b"out")),
        From::Errors(of(b"err")),
        From::Ended(137),
        From::Failed(failed),
    ]
}

fn inside_hears() -> Vec<to_inside::Message> {
    use to_inside::Message as To;
    let size = wire::WindowSize { rows: 24, columns: 80 };
    vec![To::Input(of(b"in")), To::InputEnded(wire::Nothing {}), To::Resized(size)]
}

fn peers_say() -> Vec<peer_message::Message> {
    use peer_message::Message as Peer;
    let incarnation = wire::NodeIncarnation { node: 2, incarnation: 9 };
    let age = wire::NodeAge { node: 2, incarnation: 9, age_ns: 1_000_000_007, heard: false };
    vec![
        Peer::Hello(peer_hello()),
        Peer::Raft(raft_message()),
        Peer::YouLostData(wire::YouLostData { had: 300, have: 299 }),
        Peer::AskAges(wire::AskAges { round: 1, nodes: vec![incarnation] }),
        Peer::Ages(wire::Ages { round: 1, ages: vec![age], started_cold: true, up_for_ns: 5_000_000_011 }),
        Peer::AskRemaining(wire::AskRemaining { round: 2, node: 2, incarnation: 9, fencing: Some(point()) }),
        Peer::Remaining(wire::Remaining {
            round: 2,
            node: 2,
            incarnation: 9,
            fencing: Some(point()),
            remaining_ns: 3_000_000_019,
        }),
        Peer::StateHash(wire::StateHash { revision: 300, hash: of(&[0x4a; 16]), wall_unix_ms: 0 }),
        Peer::Leaves(wire::PowerAction::PowerOff.into()),
        Peer::Refused(refused()),
        Peer::Hello(wire::PeerHello { generation: 2, generation_id: drawn(), ..peer_hello() }),
        Peer::StateHash(wire::StateHash { revision: 300, hash: of(&[0x4a; 16]), wall_unix_ms: 1_000 }),
        Peer::Hello(wire::PeerHello {
            wall_unix_ms: 1_000,
            new_peer_address: "10.5.0.1:7441".into(),
            new_api_address: "10.5.0.1:7440".into(),
            run: 9,
            ..peer_hello()
        }),
    ]
}

fn chunks() -> Vec<snapshot_chunk::Message> {
    use snapshot_chunk::Message as Chunk;
    vec![
        Chunk::Hello(peer_hello()),
        Chunk::Head(wire::SnapshotHead { meta: Some(snapshot_meta()), message: Some(raft_message()) }),
        Chunk::Data(of(b"a piece")),
        Chunk::Hash(of(&[0x4a; 32])),
    ]
}

/// The name of a message kind in its proto. A new kind does not compile until it is listed here, and then needs its
/// frozen bytes.
trait Kind {
    fn kind(&self) -> &'static str;
}

macro_rules! kinds {
    ($($message:path { $($variant:ident => $field:literal),* $(,)? })*) => {
        $(impl Kind for $message {
            fn kind(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => $field,)*
                }
            }
        })*
    };
}

kinds! {
    heartbeat_up::Message { Hello => "hello", Heartbeat => "heartbeat" }
    heartbeat_down::Message { Reply => "reply", Refused => "refused" }
    from_agent::Message {
        Hello => "hello", Serves => "serves", Mirrors => "mirrors", Register => "register", Report => "report", Ended => "ended", TermsInForce => "terms_in_force",
        Holding => "holding", Finds => "finds", ClassChanged => "class_changed", Task => "task", ShuttingDown => "shutting_down",
        Disks => "disks", Lun => "lun", WallUnixMs => "wall_unix_ms",
    }
    to_agent::Message {
        Welcome => "welcome", Registered => "registered", NotRegistered => "not_registered", Desired => "desired",
        VoidIncarnation => "void_incarnation", NotLeader => "not_leader", Refused => "refused", PleaseLeave => "please_leave",
        Task => "task", CancelTask => "cancel_task", Authorities => "authorities",
    }
    from_inside::Message {
        Hello => "hello", Begun => "begun", Output => "output", Errors => "errors", Ended => "ended", Failed => "failed",
    }
    to_inside::Message { Input => "input", InputEnded => "input_ended", Resized => "resized" }
    peer_message::Message {
        Hello => "hello", Raft => "raft", YouLostData => "you_lost_data", AskAges => "ask_ages", Ages => "ages",
        AskRemaining => "ask_remaining", Remaining => "remaining", StateHash => "state_hash", Refused => "refused",
        Leaves => "leaves",
    }
    snapshot_chunk::Message { Hello => "hello", Head => "head", Data => "data", Hash => "hash" }
}

/// Decodes and encodes again, because a message must also be written as it was read.
fn again<M: Message + Default>(bytes: &[u8]) -> Vec<u8> {
    M::decode(bytes).expect("a message of this kind").encode_to_vec()
}

/// One message: its name in `frozen/`, its bytes now, and how this version reads them.
struct Sample {
    name: String,
    bytes: Vec<u8>,
    again: fn(&[u8]) -> Vec<u8>,
}

fn samples<K: Kind, M: Message + Default>(message: &str, all: Vec<K>, wrap: impl Fn(K) -> M) -> Vec<Sample> {
    let mut seen: BTreeMap<&str, u32> = BTreeMap::new();
    let name = |kind: K| {
        let field = kind.kind();
        let number = seen.entry(field).and_modify(|number| *number += 1).or_insert(0);
        Sample { name: format!("{message}.{field}.{number}"), bytes: wrap(kind).encode_to_vec(), again: again::<M> }
    };
    all.into_iter().map(name).collect()
}

fn single<M: Message + Default>(name: &str, message: &M) -> Sample {
    Sample { name: name.into(), bytes: message.encode_to_vec(), again: again::<M> }
}

fn everything() -> Vec<Sample> {
    let join = wire::AgentJoin {
        request: Some(wire::RequestId { session: of(&[0x01; 16]), sequence: 17, fingerprint: 0 }),
        name: "node-1".into(),
        role: wire::NodeRole::Standby as i32,
        labels: [("disk".to_owned(), "fast".to_owned())].into(),
        failure_domain: "rack-1".into(),
    };
    let joined = wire::AgentJoined {
        cluster: of(&[0xc1; 16]),
        generation: 1,
        node: 2,
        secret: of(&[0x5e; 32]),
        members: vec!["10.0.0.1:7441".into()],
        generation_id: Default::default(),
    };
    let entering = wire::Entering { secret: of(&[0x70; 16]), ..Default::default() };
    let entered = wire::Entered { generation: 1, node: 5, authorities: vec![of(&[0x30, 1])], ..Default::default() };
    let clocks = Some(wire::ClocksRead { lease_clock_ns: 300, wall_unix_ms: 1_700_000_000_000 });
    let mut all = vec![
        single("AgentJoin", &join),
        single("AgentJoined", &joined),
        single("Entering", &entering),
        single("Entered", &entered),
        single("PeerHello", &peer_hello()),
        single("AuthorityKeys", &wire::AuthorityKeys { private_keys: vec!["k".into()] }),
        single("SnapshotTaken", &wire::SnapshotTaken { index: 300 }),
        single("EchoRequest", &wire::EchoRequest { hello: Some(agent_hello()), padding: of(&[0; 2]) }),
        single("EchoReply", &wire::EchoReply { padding: of(&[0; 2]) }),
        single("MeasureMember", &wire::MeasureMember { hello: Some(peer_hello()), padding: of(&[0; 2]) }),
        single("MemberMeasured", &wire::MemberMeasured { clocks, sync_ns: 300, syncs: 7, padding: of(&[0; 2]) }),
    ];
    all.extend(samples("HeartbeatUp", beats_up(), |it| wire::HeartbeatUp { message: Some(it) }));
    all.extend(samples("HeartbeatDown", beats_down(), |it| wire::HeartbeatDown { message: Some(it) }));
    all.extend(samples("FromAgent", agent_says(), |it| wire::FromAgent { message: Some(it) }));
    all.extend(samples("ToAgent", agent_hears(), |it| wire::ToAgent { message: Some(it) }));
    all.extend(samples("FromInside", inside_says(), |it| wire::FromInside { message: Some(it) }));
    all.extend(samples("ToInside", inside_hears(), |it| wire::ToInside { message: Some(it) }));
    all.extend(samples("PeerMessage", peers_say(), |it| wire::PeerMessage { message: Some(it) }));
    all.extend(samples("SnapshotChunk", chunks(), |it| wire::SnapshotChunk { message: Some(it) }));
    all
}

#[test]
fn everything_said_has_the_bytes_it_always_had() {
    let frozen = frozen();
    let mut missing = String::new();
    for Sample { name, bytes, .. } in everything() {
        match frozen.get(name.as_str()) {
            Some(before) => {
                assert_eq!(hex::encode(&bytes), *before, "{name}: the version before would read it differently")
            }
            None => missing.push_str(&format!("{name} {}\n", hex::encode(&bytes))),
        }
    }
    assert!(missing.is_empty(), "add to tests/tests/frozen/streams.txt, and never change a line of it:\n{missing}");
}

#[test]
fn everything_the_version_before_said_is_still_read_whole() {
    let known: BTreeMap<String, Sample> = everything().into_iter().map(|said| (said.name.clone(), said)).collect();
    for (name, bytes) in frozen() {
        let said = known.get(name).unwrap_or_else(|| panic!("nobody reads {name} any more"));
        assert_eq!(hex::encode((said.again)(&hex::decode(bytes).expect("hexadecimal"))), bytes, "{name}");
    }
}

#[test]
fn every_message_of_a_stream_has_frozen_bytes() {
    let frozen: BTreeSet<String> =
        frozen().keys().map(|name| name.splitn(3, '.').take(2).collect::<Vec<_>>().join(".")).collect();
    let fields = fields();
    for file in ["agent", "peer"] {
        let streams = rpcs(source(file));
        assert!(streams.len() >= 3, "{streams:?}");
        for message in streams {
            let prefix = format!("quorate.wire.v1.{message}.");
            let own: Vec<&str> = fields.keys().filter_map(|field| field.strip_prefix(&prefix)).collect();
            assert!(!own.is_empty(), "{message} has no fields");
            for field in own {
                // A message of one kind has one line. Those of a stream have a line for each kind.
                let found = frozen.contains(message) || frozen.contains(&format!("{message}.{field}"));
                assert!(found, "{message}.{field} has no line in frozen/streams.txt");
            }
        }
    }
}

#[test]
fn what_a_newer_version_added_to_a_message_is_passed_over() {
    // Field 2047, a text: `fa 7f 03 "new"`.
    let new = [0xfa, 0x7f, 0x03, b'n', b'e', b'w'];
    for Sample { name, bytes, again } in everything() {
        let with_more = [&bytes[..], &new[..]].concat();
        assert_eq!(hex::encode(again(&with_more)), hex::encode(&bytes), "{name}");
    }
}

#[test]
fn a_kind_of_message_this_version_does_not_know_is_refused_by_name() {
    let new: &[u8] = &[0xfa, 0x7f, 0x00];
    let error = ToLeader::try_from(wire::FromAgent::decode(new).expect("decodes")).expect_err("says nothing known");
    assert_eq!(error.field, "message");
    let error = ToAgent::try_from(wire::ToAgent::decode(new).expect("decodes")).expect_err("says nothing known");
    assert_eq!(error.field, "message");
    let reply = wire::HeartbeatReply::from(&samples::heartbeat_replies()[0]);
    let unknown = wire::HeartbeatReply { answer: None, ..reply };
    assert_eq!(HeartbeatReply::try_from(unknown).expect_err("neither yes nor no").field, "answer");
    let bare = wire::Heartbeat { terms: None, ..wire::Heartbeat::from(&samples::heartbeat()) };
    assert_eq!(Heartbeat::try_from(bare).expect_err("no lease without terms").field, "terms");
}
