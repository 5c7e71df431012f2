//! Samples of everything that is stored; here every command in each of its forms. Values differ from field to field, so
//! that mixed-up fields are noticed.

mod agents;
mod objects;
pub mod drains_and_groups;
pub mod services;
pub mod backups;
pub mod notifications;
pub mod updates;
mod shutdown;
pub mod oidc;
mod site;
mod repairs;
mod fences;
pub mod catalogue_and_folders;
pub mod volumes;
pub mod disks;
pub mod san;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{
    Answer, AreaJob, AreaOperation, DesiredItem, DesiredSet, Heartbeat, HeartbeatReply, MembershipIdentity, Refusal,
    SpecDigest, ToAgent, ToLeader, Wanted, WantedSpec, Watch,
};
use cluster::command::{
    ChangeOfSpec, Command, Done, Entry, IntentOrder, Kind, Registration, Rejected, Report, Reported, SettingsChange,
};
use cluster::state::sessions::{Remembered, Session, Sessions};
use cluster::{Rejection, Score, *};

pub use self::agents::*;
pub use self::objects::*;

pub fn name(text: &str) -> Name {
    Name::new(text).expect("a good name")
}

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

pub fn terms() -> LeaseTerms {
    LeaseTerms {
        lease: Span(3_000_000_001),
        heartbeat: Span(600_000_002),
        kill: Span(300_000_003),
        margin: Span(200_000_004),
        drift_ppm: 5_005,
    }
}

fn request() -> RequestId {
    RequestId { session: SessionId(0x0199_c3a0_7a51_7e0c_b4a2_5f0f_6f1c_9b1e), sequence: 17, fingerprint: 0 }
}

fn boot(seed: u8) -> BootId {
    BootId(u128::from_be_bytes([seed; 16]))
}

pub fn spec() -> ContainerSpec {
    let resources = Resources { cpu_millis: 250, memory_bytes: 1 << 30 };
    ContainerSpec {
        command: [Box::from("/bin/sh"), Box::from("-c"), Box::from("sleep 1\n")].into(),
        environment: Arc::new(map(&[("EMPTY", ""), ("PATH", "/bin"), ("ZÜRICH", "ü")])),
        class: Class::BestEffort,
        priority: 700,
        possible_owners: [NodeId(1), NodeId(2), NodeId(300)].into(),
        preferred_owners: [Arc::from([NodeId(2)]), Arc::from([NodeId(1), NodeId(300)])].into(),
        restart: RestartPolicy {
            condition: RestartCondition::OnFailure,
            budget: Budget { max: Some(5), period: Some(Span::seconds(77)) },
        },
        on_quorum_loss: OnQuorumLoss::Keep,
        stop_grace: Span::millis(1_234),
        ..ContainerSpec::new(name("web-1"), name("debian-12"), name("shared"), resources)
    }
}

/// All fields at their default or empty, because fields that the encoding leaves out must come back as well.
pub fn bare_spec() -> ContainerSpec {
    ContainerSpec {
        command: [].into(),
        environment: Arc::default(),
        class: Class::None,
        priority: 0,
        possible_owners: [].into(),
        preferred_owners: [].into(),
        restart: RestartPolicy {
            condition: RestartCondition::Never,
            budget: Budget { max: Some(0), period: Some(Span::ZERO) },
        },
        on_quorum_loss: OnQuorumLoss::Stop,
        stop_grace: Span::ZERO,
        ..spec()
    }
}

fn facts() -> NodeFacts {
    NodeFacts {
        class: FencingClass::F1,
        class_reason: "no outside fence is set up".into(),
        capacity: Resources { cpu_millis: 8_000, memory_bytes: 64 << 30 },
        runtimes: [Arc::from("oci"), Arc::from("process")].into(),
        runtimes_refused: [Arc::from("crun: 1.8.1 refuses a hybrid cgroup host")].into(),
        version: "0.1.0".into(),
        terms: terms(),
    }
}

fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::NotUp,
        Rejection::NotSchedulable,
        Rejection::Suspect,
        Rejection::NotPossibleOwner,
        Rejection::TemplateUnknown { template: name("debian-12") },
        Rejection::StorageUnknown { storage: name("shared") },
        Rejection::NoRuntime,
        Rejection::CpuShort { missing_millis: 0 },
        Rejection::MemoryShort { missing_bytes: 4_096 },
        Rejection::StartFailedHere { reason: cluster::StoredReason::old("no such file") },
    ]
}

fn decision(trigger: Trigger, chosen: Option<NodeId>) -> Decision {
    let score = |node: u64, role: Role| Score {
        astray: node == 3,
        copies_lacking: 0,
        role,
        preferred_tier: 1,
        flapping: false,
        same_node: 0,
        same_domain: 0,
        memory_headroom: Reverse(512),
        cpu_headroom: Reverse(384),
        node: NodeId(node),
    };
    let counts = rejections().into_iter().enumerate().map(|(place, reason)| RejectionCount {
        reason,
        nodes: place as u32,
        examples: (0..place as u64 % 4).map(NodeId).collect(),
    });
    Decision {
        container: ContainerId(12),
        trigger,
        chosen,
        candidates: [(NodeId(2), score(2, Role::Active)), (NodeId(3), score(3, Role::Standby))].into(),
        feasible: 2,
        rejections: counts.collect(),
        based_on: Revision(41),
    }
}

fn triggers() -> Vec<Trigger> {
    vec![
        Trigger::Created,
        Trigger::Started,
        Trigger::Failover { from: NodeId(1) },
        Trigger::Restart,
        Trigger::Moved { by_request: true },
        Trigger::Moved { by_request: false },
        Trigger::Drain { from: NodeId(3) },
        Trigger::Retry,
    ]
}

fn causes() -> Vec<FenceCause> {
    vec![
        FenceCause::Silence,
        FenceCause::Operator { reason: "smoke".into() },
        FenceCause::RebootSeen { boot: boot(9) },
        FenceCause::StopOverdue,
        FenceCause::OutsideFact { evidence: "switch says off".into() },
    ]
}

fn proofs() -> Vec<Proof> {
    vec![
        Proof::LeaseOver { voters: [MemberId(1), MemberId(3)].into(), waited: Span::millis(3_535) },
        Proof::Confirmed { method: "ipmi".into(), evidence: "chassis power is off".into() },
        Proof::Operator { reason: "I pulled the plug".into() },
        Proof::Left,
        Proof::Guard,
        Proof::Empty,
    ]
}

fn ends() -> Vec<End> {
    vec![
        End::Stopped,
        End::Exited(Exit::Code(-1)),
        End::Exited(Exit::Signal(9)),
        End::Exited(Exit::Unknown),
        End::StartFailed { reason: "no such file".into() },
        End::Refused { reason: "claim of epoch 9".into() },
    ]
}

fn reports() -> Vec<Report> {
    let observed = [Observed::Starting, Observed::Running, Observed::Stopping];
    let closed = ends().into_iter().map(|end| Observed::Closed { end });
    let observed = observed.into_iter().chain(closed).map(Reported::Observed);
    let rest = [Reported::Prepared, Reported::CannotPrepare { reason: "no room".into() }];
    let report = |(place, what): (usize, Reported)| Report {
        container: ContainerId(100 + place as u64),
        epoch: Epoch(place as u64),
        what,
    };
    observed.chain(rest).enumerate().map(report).collect()
}

fn health_changes() -> [cluster::command::HealthChange; 2] {
    use cluster::command::HealthChange;
    let kinds = [
        ProbeKind::Exec { command: ["/bin/check".into(), "".into()].into() },
        ProbeKind::Tcp { port: 5_432 },
        ProbeKind::Http { port: 80, path: "/healthz".into() },
        ProbeKind::Ping,
    ];
    let probe = |(place, what)| Probe {
        what,
        every: (place > 0).then_some(Span(place as u64)),
        timeout: (place == 3).then_some(Span(9)),
    };
    let probes = kinds.into_iter().enumerate().map(probe).collect();
    [
        HealthChange { probes: Some(probes), grace: Some(Span(10)), failures: None },
        HealthChange { probes: None, grace: None, failures: Some(7) },
    ]
}

fn settings_change() -> SettingsChange {
    SettingsChange {
        terms: Some(terms()),
        brake: Some(BrakeSettings {
            enabled: true,
            nodes_min: 3,
            percent: 30,
            quiet: Span::seconds(300),
            longest: Span::seconds(900),
        }),
        boot_grace: Some(Span::ZERO),
        handover_budget: Some(Span::seconds(5)),
        handovers_per_node: Some(2),
        handovers: Some(8),
        rejoin_cordoned: Some(false),
        ..SettingsChange::default()
    }
}

/// Returns every command by the name of its field in log.proto, with a number if it has several forms.
pub fn commands() -> Vec<(String, Command)> {
    let (container, node, incarnation, epoch) = (ContainerId(12), NodeId(3), Incarnation(44), Epoch(7));
    let mut all: Vec<(&str, Vec<Command>)> = vec![
        ("settle", vec![Command::Settle]),
        (
            "add_member",
            vec![Command::AddMember {
                name: name("m-2"),
                peer_address: "10.0.0.2:7441".into(),
                api_address: "10.0.0.2:7440".into(),
                secret: SecretHash(0x1234 << 112),
            }],
        ),
        ("remove_member", vec![Command::RemoveMember { member: MemberId(2) }]),
        (
            "update_settings",
            vec![
                Command::UpdateSettings { settings: Box::default() },
                Command::UpdateSettings { settings: Box::new(settings_change()) },
            ],
        ),
        ("trip_brake", vec![Command::TripBrake { silent: 4, of: 9 }]),
        ("release_brake", vec![Command::ReleaseBrake]),
        ("raise_level", vec![Command::RaiseLevel { level: 13 }]),
        (
            "join_node",
            vec![Command::JoinNode {
                is_never_paused: false,
                name: name("node-3"),
                role: Role::Standby,
                labels: map(&[("rack", "7"), ("disk", "ssd")]),
                failure_domain: "rack-7".into(),
                secret: SecretHash(u128::MAX),
            }],
        ),
        (
            "register_node",
            vec![Command::RegisterNode(Box::new(Registration {
                node,
                ends: Incarnation(0),
                boot: boot(5),
                empty: true,
                facts: facts(),
                run: AgentRun(0),
                paused: Default::default(),
                paused_for: Default::default(),
            }))],
        ),
        ("set_node_role", vec![Command::SetNodeRole { node, role: Role::Active }]),
        (
            "note_node_class",
            vec![Command::NoteNodeClass {
                node,
                incarnation,
                class: FencingClass::F0,
                reason: "an end overran".into(),
            }],
        ),
        ("report_node", vec![Command::ReportNode { node, incarnation, report: Arc::new(report()) }]),
        ("acknowledge_terms", vec![Command::AcknowledgeTerms { node, incarnation, terms: terms() }]),
        ("remove_node", vec![Command::RemoveNode { node }]),
        ("restart_container", vec![Command::RestartContainer { container }]),
        (
            "move_by",
            vec![
                Command::MoveBy { container, target: None, method: cluster::MoveMethod::Live },
                Command::MoveBy { container, target: Some(node), method: cluster::MoveMethod::Restart },
            ],
        ),
        (
            "move_container",
            vec![
                Command::MoveContainer { container, target: None },
                Command::MoveContainer { container, target: Some(node) },
            ],
        ),
        (
            "annotate_container",
            vec![Command::AnnotateContainer {
                container,
                changes: [("a", Some("1")), ("b", None), ("c", Some(""))]
                    .map(|(key, value)| (key.to_owned(), value.map(str::to_owned)))
                    .into(),
                if_revision: None,
            }],
        ),
        (
            "set_on_quorum_loss",
            [OnQuorumLoss::Stop, OnQuorumLoss::Keep]
                .map(|on_quorum_loss| Command::SetOnQuorumLoss { container, on_quorum_loss })
                .into(),
        ),
        (
            "record_unplaceable",
            vec![Command::RecordUnplaceable { container, decision: Box::new(decision(Trigger::Retry, None)) }],
        ),
        ("hold_container", vec![Command::HoldContainer { container, after: epoch, reason: "5 restarts".into() }]),
        (
            "begin_handover",
            vec![Command::BeginHandover {
                container,
                epoch,
                target: node,
                decision: Box::new(decision(Trigger::Drain { from: NodeId(2) }, Some(node))),
            }],
        ),
        ("begin_handoff", vec![Command::BeginHandoff { container, epoch }]),
        (
            "abort_handover",
            vec![Command::AbortHandover { container, epoch, reason: cluster::StoredReason::old("no room") }],
        ),
        ("block_handover", vec![Command::BlockHandover { container, epoch }]),
        (
            "report_status",
            vec![
                Command::ReportStatus { node, incarnation, reports: Vec::new() },
                Command::ReportStatus { node, incarnation, reports: reports() },
            ],
        ),
        (
            "register_template",
            [TemplateKind::Os, TemplateKind::Application]
                .map(|kind| Command::RegisterTemplate {
                    name: name("debian-12"),
                    version: "12.11".into(),
                    digest: format!("sha256:{}", "ab".repeat(32)).into(),
                    kind,
                    path: "templates/debian-12".into(),
                    bytes: 0,
                    defaults: Default::default(),
                    origin: "".into(),
                    architecture: "".into(),
                })
                .into(),
        ),
        ("remove_template", vec![Command::RemoveTemplate { name: name("debian-12") }]),
        (
            "register_storage",
            vec![Command::RegisterStorage {
                name: name("shared"),
                kind: StorageKind::Directory { path: "/srv/shared".into() },
            }],
        ),
        ("remove_storage", vec![Command::RemoveStorage { name: name("shared") }]),
        (
            "register_network",
            [network().plan, Arc::new(private_plan())]
                .map(|plan| Command::RegisterNetwork { name: name("lan"), plan })
                .into(),
        ),
        ("remove_network", vec![Command::RemoveNetwork { name: name("lan") }]),
        ("service", services::commands()),
        ("disk", disks::commands()),
        ("backup", [backups::commands(), backups::commands_with_records(), backups::ways_back()].concat()),
        ("mirror", [volumes::commands(), volumes::work_commands()].concat()),
        ("configure_storage", volumes::configurations()),
        ("mirror_disk", volumes::disk_commands()),
        ("mirror_encryption", volumes::encryption_commands()),
        ("san", san::commands()),
        ("notification", notifications::commands()),
        ("rebalance", updates::rebalancing()),
        ("update", updates::commands()),
        ("site", catalogue_and_folders::commands()),
        ("rename_container", vec![Command::RenameContainer { container, name: name("shop") }]),
        ("lease_address", vec![catalogue_and_folders::lease(container)]),
        ("move_in", vec![catalogue_and_folders::move_in(node)]),
        ("power", shutdown::commands(node, container)),
        ("repair", repairs::commands(node, container)),
        ("set_never_paused", fences::commands(node, container)),
        ("network", [catalogue_and_folders::interfaces(node, container), site::networks(node, container)].concat()),
        ("site_change", site::commands()),
        ("oidc", oidc::commands()),
        ("typed_reason", vec![Command::AbortHandover { container, epoch, reason: typed_reason() }]),
        (
            "note_template_brought",
            [None, Some("no room".into())]
                .map(|fault| {
                    let (template, storage) = (name("debian-12"), name("shared"));
                    Command::NoteTemplateBrought(Box::new(cluster::Brought { template, storage, node, fault }))
                })
                .into(),
        ),
        ("reset_budget", vec![Command::ResetBudget { container }]),
        ("try_again", vec![Command::TryAgain { container }]),
        ("retry_start", vec![Command::RetryStart { container }]),
        ("excuse", vec![Command::Excuse { container, node }]),
        ("work", drains_and_groups::work_commands()),
        ("group", drains_and_groups::group_commands()),
        ("hold", vec![Command::Hold { container, reason: "database repair".into() }]),
        ("set_health", health_changes().map(|change| Command::SetHealth { container, change }).into()),
        (
            "set_resources",
            vec![Command::SetResources { container, resources: Resources { cpu_millis: 250, memory_bytes: 1 << 30 } }],
        ),
        ("begin_job", jobs().map(|job| Command::BeginJob { container, job }).into()),
        ("clone_container", clones(container).into()),
        ("import_container", vec![import()]),
        ("unhold", vec![Command::Unhold { container }]),
        (
            "set_account",
            accounts().map(|it| Command::SetAccount { name: it.name, role: it.role, token: token(None) }).into(),
        ),
        ("remove_account", vec![Command::RemoveAccount { name: name("alice") }]),
        (
            "add_token",
            [None, Some(SecretHash(9))]
                .map(|replaces| Command::AddToken { account: name("alice"), token: token(replaces), replaces })
                .into(),
        ),
        ("remove_token", vec![Command::RemoveToken { account: name("alice"), secret: SecretHash(7) }]),
        ("add_join_token", join_tokens().map(Command::AddJoinToken).into()),
        ("remove_join_token", vec![Command::RemoveJoinToken { secret: SecretHash(7) }]),
        ("set_authorities", vec![Command::SetAuthorities(authorities())]),
        ("join", entrants().map(|join_request| Command::Join(Box::new(join_request))).into()),
        ("fail_over", [None, Some(node)].map(|target| Command::FailOver { container, target }).into()),
    ];
    let orders =
        [IntentOrder::Cordon, IntentOrder::Uncordon, IntentOrder::Drain, IntentOrder::Maintenance, IntentOrder::Return];
    all.push(("set_node_intent", orders.map(|intent| Command::SetNodeIntent { node, intent }).into()));
    let begin = |cause| Command::BeginFencing { node, incarnation, cause };
    all.push(("begin_fencing", causes().into_iter().map(begin).collect()));
    let record = |proof| Command::RecordFenced { node, incarnation, proof };
    all.push(("record_fenced", proofs().into_iter().map(record).collect()));
    let create = |(spec, desired)| Command::CreateContainer {
        spec: Arc::new(spec),
        annotations: Arc::new(map(&[("team", "web")])),
        desired,
    };
    all.push(("create_container", [(spec(), Desired::Running), (bare_spec(), Desired::Stopped)].map(create).into()));
    let apply = |(spec, desired, change)| Command::ApplyContainer {
        spec: Arc::new(spec),
        annotations: Arc::new(map(&[("team", "web")])),
        desired,
        change,
        if_revision: None,
    };
    let applied = [
        (spec(), Desired::Running, ChangeOfSpec::AtNextStart),
        (bare_spec(), Desired::Stopped, ChangeOfSpec::ByRestart),
    ];
    all.push(("apply_container", applied.map(apply).into()));
    let desired = [Desired::Running, Desired::Stopped, Desired::Deleted];
    all.push(("set_desired", desired.map(|desired| Command::SetDesired { container, desired }).into()));
    let assign = |trigger| Command::Assign {
        container,
        after: epoch,
        node,
        incarnation,
        decision: Box::new(decision(trigger, Some(node))),
    };
    all.push(("assign", triggers().into_iter().map(assign).collect()));

    let numbered = |(field, shapes): (&str, Vec<Command>)| {
        let many = shapes.len() > 1;
        let field = field.to_owned();
        shapes
            .into_iter()
            .enumerate()
            .map(move |(place, command)| (if many { format!("{field}.{place}") } else { field.clone() }, command))
    };
    all.into_iter().flat_map(numbered).collect()
}

/// Returns an entry for each command, about half of them from a client. Time and request id depend on the name alone,
/// so that a new sample changes no other.
pub fn entries() -> Vec<(String, Entry)> {
    let entry = |(name, command): (String, Command)| {
        let sum: u64 = name.bytes().map(u64::from).sum();
        let request = (sum % 2 == 1).then(request);
        (name, Entry { at: WallTime(1_790_000_000_000 + sum), request, actor: None, command })
    };
    commands().into_iter().map(entry).collect()
}

fn token(other: Option<SecretHash>) -> AccountToken {
    let expires = other.map(|_| WallTime(1_790_000_009_000));
    AccountToken {
        secret: SecretHash(7 << 100),
        label: "laptop".into(),
        created: WallTime(1_790_000_000_000),
        expires,
        ends_with: None,
    }
}

pub fn accounts() -> [Account; 4] {
    let roles = [AccountRole::Metrics, AccountRole::Viewer, AccountRole::Operator, AccountRole::Admin];
    roles.map(|role| Account { name: name(&role.to_string()), role, tokens: [token(None)].into(), person: None })
}

pub fn join_tokens() -> [JoinToken; 2] {
    let token = JoinToken {
        secret: SecretHash(8 << 100),
        members: 2,
        nodes: 20,
        expires: WallTime(1_790_000_009_000),
        for_node: None,
    };
    [token.clone(), JoinToken { members: 0, nodes: 0, for_node: Some(NodeId(3)), ..token }]
}

pub fn authorities() -> Authorities {
    Authorities { certificates: [[0x30, 1].as_slice().into(), [0x30, 2].as_slice().into()].into(), accepts_plain: true }
}

fn entrants() -> [JoinRequest; 2] {
    let member = NewMember { peer_address: "a:1".into(), api_address: "a:2".into(), secret: SecretHash(3) };
    let node = NewNode {
        role: Role::Standby,
        labels: map(&[("disk", "ssd")]),
        failure_domain: "rack-1".into(),
        secret: SecretHash(4),
        is_never_paused: None,
    };
    let both = JoinRequest { token: SecretHash(5), name: name("m2"), member: Some(member), node: Some(node) };
    [both.clone(), JoinRequest { member: None, ..both }]
}

pub fn jobs() -> [Job; 7] {
    let (source, taken) = (ContainerId(3), || name("before"));
    [
        Job::TakeSnapshot { name: taken() },
        Job::Restore { snapshot: taken() },
        Job::RemoveSnapshot { name: taken() },
        Job::Clone { source, snapshot: None },
        Job::Clone { source, snapshot: Some(Epoch(7)) },
        Job::Export { archive: name("web-1") },
        Job::Import { archive: name("web-1") },
    ]
}

fn import() -> Command {
    let annotations = Arc::new(map(&[("team", "web")]));
    Command::ImportContainer { spec: Arc::new(spec()), annotations, archive: name("web-1") }
}

fn clones(source: ContainerId) -> [Command; 2] {
    [None, Some(name("before"))].map(|snapshot| Command::CloneContainer { source, snapshot, name: name("copy") })
}

fn private_plan() -> NetworkPlan {
    NetworkPlan { mtu: None, role: NetworkRole::Private, ..NetworkPlan::clone(&network().plan) }
}

/// Not part of `state`, which must stay readable for the first level.
pub fn network() -> Network {
    let address = |last| Address(std::net::Ipv4Addr::new(10, 78, 0, last).into());
    let pool = Pool { first: address(100), last: address(199) };
    let access = Access {
        bridge: "br0".into(),
        gateway: Some(address(1)),
        pool,
        names: NameService::default(),
        strict: false,
        dhcp: false,
        vlan: 0,
    };
    let subnet = Subnet::new(address(0), 24).expect("a subnet");
    let plan = NetworkPlan { subnet, mtu: Some(9_000), role: NetworkRole::Public(access) };
    Network {
        name: name("lan"),
        plan: Arc::new(plan),
        registered: Revision(30),
        newest: Some(address(101)),
        follows: Default::default(),
    }
}

/// A reason of feature level 18, with arguments.
fn typed_reason() -> cluster::StoredReason {
    let bootstrap =
        cluster::Bootstrap { cluster: cluster::ClusterId(1), settings: Default::default(), members: Vec::new() };
    let rejection = cluster::Rejection::MemoryShort { missing_bytes: 5 };
    cluster::State::bootstrap(bootstrap).storable(&cluster::Reason::TargetRejected { node: "n2".into(), rejection })
}
