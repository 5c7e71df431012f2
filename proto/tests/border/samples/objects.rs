//! A state with every kind of object in each of its forms.

use super::*;

fn rejected() -> Vec<Rejected> {
    let mut all: Vec<Rejected> = [Kind::Member, Kind::Node, Kind::Container, Kind::Template, Kind::Storage]
        .map(|kind| Rejected::NotFound { kind, what: "x".into() })
        .into();
    all.extend([
        Rejected::NameTaken { kind: Kind::Node, name: "a".into(), holder: "n1".into() },
        Rejected::Invalid { field: "resources.memory_bytes", problem: "too little".into() },
        Rejected::WrongState { problem: "not drained".into() },
        Rejected::InUse { kind: Kind::Storage, what: "shared".into(), by: "web".into() },
        Rejected::StaleIncarnation { node: NodeId(1), given: Incarnation(2), current: Incarnation(3) },
        Rejected::StaleEpoch { container: ContainerId(1), given: Epoch(2), current: Epoch(3) },
        Rejected::NotFenced { node: NodeId(1), old: Incarnation(2) },
        Rejected::NotProof { node: NodeId(1), problem: "class F0".into() },
        Rejected::Infeasible { container: ContainerId(1), node: NodeId(2), reason: "no room".into() },
        Rejected::RequestExpired,
    ]);
    all
}

fn placements() -> Vec<Placement> {
    let unplaced = vec![
        Unplaced::New,
        Unplaced::Displaced { from: NodeId(1) },
        Unplaced::Ended { on: NodeId(2), exit: Exit::Code(3) },
        Unplaced::StartFailed { on: NodeId(1), reason: "no such file".into() },
        Unplaced::Stopped,
        Unplaced::Moving { from: NodeId(3) },
        Unplaced::Held { reason: cluster::StoredReason::old("5 restarts") },
    ];
    let (target, target_incarnation, since) = (NodeId(2), Incarnation(21), Revision(33));
    let orders = vec![
        Order::Run,
        Order::Stop { then: AfterStop::Rest },
        Order::Stop { then: AfterStop::Restart },
        Order::Prepare { target, target_incarnation, ready: false, since },
        Order::Prepare { target, target_incarnation, ready: true, since },
        Order::Handoff { target, target_incarnation, since },
        Order::Blocked { target, since },
        Order::AwaitingReceipt { since },
    ];
    let unplaced = unplaced.into_iter().map(|reason| Placement::Unplaced { since: Revision(31), reason });
    let assigned = orders.into_iter().map(|order| {
        Placement::Assigned(Assignment {
            node: NodeId(1),
            incarnation: Incarnation(20),
            epoch: Epoch(8),
            on_quorum_loss: OnQuorumLoss::Keep,
            order,
            since: Revision(32),
            live: None,
            last_pause: Default::default(),
            recheck: Default::default(),
            outdated_interfaces: Default::default(),
        })
    });
    unplaced.chain(assigned).collect()
}

fn containers() -> Vec<Container> {
    let container = |(place, placement): (usize, Placement)| Container {
        id: ContainerId(1 + place as u64),
        spec: Arc::new(ContainerSpec { name: name(&format!("web-{place}")), ..spec() }),
        begun_as: None,
        annotations: Arc::new(map(&[("place", &place.to_string())])),
        desired: [Desired::Running, Desired::Stopped, Desired::Deleted][place % 3],
        placement,
        epoch: Epoch(8),
        home: (place % 2 == 0).then_some(NodeId(2)),
        restarts: (0..place as u64 % 3).map(WallTime).collect(),
        start_failures: (0..place as u64 % 2)
            .map(|node| StartFailure {
                node: NodeId(node),
                at: WallTime(5),
                reason: cluster::StoredReason::old("no such file"),
            })
            .collect(),
        displacements: place as u32,
        decision: (place % 2 == 1).then_some(Revision(30)),
        created: Revision(29),
        addresses: Arc::default(),
        failure_history: None,
        snapshots: Arc::default(),
        job: None,
        hardware: Default::default(),
        revised: Default::default(),
        node_history: None,
        oom_kills: None,
        last_migration: None,
        volume: Default::default(),
        former_templates: Default::default(),
        checks_hold: None,
        deleted_by: None,
    };
    placements().into_iter().enumerate().map(container).collect()
}

fn nodes() -> Vec<Node> {
    let (incarnation, boot) = (Incarnation(20), boot(6));
    let mut healths = vec![Health::Joined, Health::Up { incarnation, boot }];
    healths.extend(causes().into_iter().map(|cause| Health::Fencing { incarnation, boot, begun: Revision(25), cause }));
    healths.extend(proofs().into_iter().map(|proof| {
        let receipt = Receipt { node: NodeId(1), incarnation, boot, proof, recorded: Revision(26) };
        Health::Fenced { receipt: Arc::new(receipt) }
    }));
    let intents = [
        Intent::Schedulable,
        Intent::Cordoned,
        Intent::Draining { since: Revision(24) },
        Intent::Maintenance { since: Revision(23) },
    ];
    let classes = [FencingClass::F0, FencingClass::F1, FencingClass::F2, FencingClass::F3];
    let node = |(place, health): (usize, Health)| Node {
        id: NodeId(1 + place as u64),
        name: name(&format!("node-{place}")),
        role: if place % 2 == 0 { Role::Active } else { Role::Standby },
        intent: intents[place % 4],
        health,
        secret: SecretHash(place as u128),
        labels: Arc::new(map(&[("rack", "7")])),
        failure_domain: "rack-7".into(),
        facts: (place > 0).then(|| Arc::new(NodeFacts { class: classes[place % 4], ..facts() })),
        joined: Revision(2),
        registered_by: RegisteredBy::default(),
        work: PlannedWork::default(),
        is_never_paused: false,
    };
    healths.into_iter().enumerate().map(node).collect()
}

/// Returns a state with every kind of object in each of its forms. No sequence of commands need lead to it.
pub fn state() -> State {
    let members = (1..=4).map(|id| Member {
        id: MemberId(id),
        name: name(&format!("member-{id}")),
        peer_address: format!("10.0.0.{id}:7441").into(),
        api_address: format!("10.0.0.{id}:7440").into(),
        secret: SecretHash(u128::from(id)),
        added: Revision(id),
    });
    let observed = reports().into_iter().filter_map(|report| match report.what {
        Reported::Observed(observed) => Some(observed),
        _ => None,
    });
    let status = |(place, observed): (usize, Observed)| {
        let status = Status {
            node: NodeId(1),
            epoch: Epoch(8),
            observed,
            since: Revision(34),
            started: WallTime(0),
            unready: None,
            ready_since: WallTime(0),
        };
        (ContainerId(1 + place as u64), Arc::new(status))
    };
    let decision = |(place, trigger): (usize, Trigger)| {
        let chosen = (place % 2 == 0).then_some(NodeId(2));
        (Revision(30 + place as u64), Arc::new(decision(trigger, chosen)))
    };
    let done = [
        Done::Nothing,
        Done::Member(MemberId(4)),
        Done::Node(NodeId(2)),
        Done::Registered(Incarnation(20)),
        Done::Container(ContainerId(3)),
    ];
    let outcomes = done.into_iter().map(Ok).chain(rejected().into_iter().map(Err));
    let results = outcomes.enumerate().map(|(place, outcome)| {
        (
            place as u64 * 3,
            Remembered { revision: Revision(40 + place as u64), outcome, fingerprint: None, changed: None },
        )
    });
    let sessions = [
        (SessionId(7 << 76), Session { forgotten: Some(0), results: results.collect() }),
        (SessionId((7 << 76) + 1), Session::default()),
    ];
    State::restore(PersistentState {
        cluster: ClusterId(0xc1u128 << 120),
        generation: Generation::numbered(2),
        revision: Revision(60),
        clock: WallTime(1_790_000_000_123),
        feature_level: 0,
        backups: Default::default(),
        notifications: Default::default(),
        mirrors: Default::default(),
        luns: Default::default(),
        deleted: Default::default(),
        leases: Default::default(),
        next_member: 5,
        next_node: 40,
        next_container: 41,
        membership: Membership {
            term: 3,
            index: 50,
            voters: [MemberId(1), MemberId(2)].into(),
            outgoing: [MemberId(1), MemberId(3)].into(),
            learners: [MemberId(4)].into(),
            learners_next: [MemberId(3)].into(),
            auto_leave: true,
        },
        members: members.map(|member| (member.id, Arc::new(member))).collect(),
        nodes: nodes().into_iter().map(|node| (node.id, Arc::new(node))).collect(),
        node_reports: Default::default(),
        networks: Default::default(),
        groups: Default::default(),
        services: Default::default(),
        disks: Default::default(),
        accounts: Default::default(),
        join_tokens: Default::default(),
        authorities: Default::default(),
        oidc: None,
        containers: containers().into_iter().map(|container| (container.id, Arc::new(container))).collect(),
        statuses: observed.enumerate().map(status).collect(),
        templates: [TemplateKind::Os, TemplateKind::Application]
            .into_iter()
            .enumerate()
            .map(|(place, kind)| {
                let template = Template {
                    name: name(&format!("template-{place}")),
                    version: "1".into(),
                    digest: "".into(),
                    kind,
                    path: "".into(),
                    registered: Revision(3),
                    bytes: 0,
                    defaults: Default::default(),
                    origin: "".into(),
                    architecture: "".into(),
                };
                (template.name.clone(), Arc::new(template))
            })
            .collect(),
        storages: [Storage {
            settings: Default::default(),
            name: name("shared"),
            kind: StorageKind::Directory { path: "/srv/shared".into() },
            registered: Revision(4),
            mark: Default::default(),
        }]
        .into_iter()
        .map(|storage| (storage.name.clone(), Arc::new(storage)))
        .collect(),
        settings: Arc::new(Settings {
            terms: terms(),
            terms_fading: vec![Profile::Fast.terms(), Profile::Relaxed.terms()],
            rejoin_cordoned: true,
            ..Settings::default()
        }),
        brake: Brake::On { since: Revision(51), silent: 4, of: 9 },
        decisions: triggers().into_iter().enumerate().map(decision).collect(),
        sessions: Sessions::restore(sessions, Some(SessionId(6))),
        rebalancing: Default::default(),
        updates: Default::default(),
        externals: Default::default(),
        power: Default::default(),
        site: Default::default(),
    })
}

/// A report of the second node. Not part of `state`, which must stay readable for the first level.
pub fn kept_report() -> (NodeId, Arc<KeptReport>) {
    let (incarnation, since, report) = (Incarnation(20), Revision(21), Arc::new(report()));
    (NodeId(2), Arc::new(KeptReport { incarnation, since, report }))
}

/// Returns a report with one finding of each kind.
pub fn report() -> NodeReport {
    let areas = [AreaMethod::Unknown, AreaMethod::Overlay, AreaMethod::Reflink, AreaMethod::Copy];
    let finding = |(place, areas): (usize, AreaMethod)| {
        let fault = if place == 0 { "its path is no folder".into() } else { "".into() };
        let (bytes_total, bytes_free) = (1 << 40, (1 << 39) + place as u64);
        let latency = Span::millis(10 + place as u64);
        (
            name(&format!("storage-{place}")),
            StorageFinding { fault, bytes_total, bytes_free, latency, areas, ..Default::default() },
        )
    };
    NodeReport { storages: Arc::new(areas.into_iter().enumerate().map(finding).collect()), ..NodeReport::default() }
}
