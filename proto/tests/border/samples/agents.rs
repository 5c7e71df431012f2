//! Every message between agents and members.

use super::*;

pub fn heartbeat() -> Heartbeat {
    Heartbeat {
        generation: Generation::numbered(1),
        node: NodeId(2),
        incarnation: Incarnation(3),
        boot: boot(4),
        terms: terms(),
        sequence: 5,
        sent_at: Moment(6),
    }
}

pub fn heartbeat_replies() -> Vec<HeartbeatReply> {
    let identity = MembershipIdentity {
        term: 7,
        index: 8,
        voters: [MemberId(1), MemberId(2)].into(),
        outgoing: [MemberId(3)].into(),
        addresses: [(MemberId(1), Arc::from("10.0.0.1:7441"))].into(),
        readdressed: Default::default(),
    };
    let refusals =
        [Refusal::NotCurrent, Refusal::UnknownTerms, Refusal::Fencing, Refusal::OtherGeneration, Refusal::NotVoter];
    let answers = std::iter::once(Answer::Acknowledged(Arc::new(identity))).chain(refusals.map(Answer::Refused));
    answers.map(|answer| HeartbeatReply { member: MemberId(1), echo: heartbeat(), answer }).collect()
}

pub fn to_leader() -> Vec<ToLeader> {
    let incarnation = Incarnation(20);
    let (boot, run) = (boot(7), AgentRun(0));
    let registration = Registration {
        node: NodeId(1),
        ends: incarnation,
        boot,
        empty: false,
        facts: facts(),
        run,
        paused: Default::default(),
        paused_for: Default::default(),
    };
    let mut all = vec![
        ToLeader::Register(Box::new(registration)),
        ToLeader::Report { incarnation, reports: reports() },
        ToLeader::TermsInForce { incarnation, terms: terms() },
        ToLeader::ClassChanged { incarnation, class: FencingClass::F0, reason: "an end overran".into() },
        ToLeader::Finds { incarnation, report: Arc::new(report()) },
        ToLeader::Serves { incarnation, findings: vec![(name("web"), super::services::finding())] },
        ToLeader::Disks { incarnation, findings: super::disks::findings().map(|it| (name("pg"), it)).into() },
        ToLeader::Mirrors { incarnation, findings: super::volumes::findings() },
        ToLeader::Lun { incarnation, report: super::san::report() },
        ToLeader::Holding { incarnation, revision: Revision(60), missing: vec![ContainerId(1), ContainerId(2)] },
    ];
    all.extend(proofs().into_iter().map(|proof| ToLeader::Ended { incarnation, proof }));
    all
}

pub fn to_agent() -> Vec<ToAgent> {
    let state = state();
    let item = |(place, wanted): (usize, Wanted)| DesiredItem {
        container: ContainerId(1 + place as u64),
        epoch: Epoch(8),
        on_quorum_loss: if place == 0 { OnQuorumLoss::Stop } else { OnQuorumLoss::Keep },
        wanted,
        spec: SpecDigest(u128::MAX - place as u128),
    };
    let wanted = WantedSpec {
        volume_access: Default::default(),
        disks: Arc::default(),
        container: ContainerId(1),
        spec: Arc::new(spec()),
        template: state.templates().next().expect("a template").clone(),
        storage: state.storages().next().expect("a storage").clone(),
        applications: Arc::default(),
        health: None,
        interfaces: Arc::default(),
        job: None,
        live: None,
        folders: Default::default(),
    };
    let set = DesiredSet {
        generation: Generation::numbered(2),
        incarnation: Incarnation(20),
        revision: Revision(61),
        terms: terms(),
        items: [Wanted::Run, Wanted::Stop, Wanted::Prepare].into_iter().enumerate().map(item).collect(),
        specs: vec![(SpecDigest(u128::MAX), Arc::new(wanted))],
        watch: Arc::default(),
        services: Arc::default(),
    };
    vec![
        ToAgent::Registered {
            generation: Generation::numbered(2),
            incarnation: Incarnation(20),
            revision: Revision(20),
            terms: terms(),
        },
        ToAgent::NotRegistered { current: Incarnation(0), reason: "must be fenced first".into() },
        ToAgent::Desired(Arc::new(set.clone())),
        ToAgent::Desired(Arc::new(DesiredSet { watch: Arc::new(Watch::of(&state)), ..set })),
        ToAgent::Void { incarnation: Incarnation(20) },
    ]
}

/// Returns every kind of work on volumes.
pub fn area_jobs() -> Vec<ToAgent> {
    let set = to_agent().into_iter().find_map(|said| if let ToAgent::Desired(set) = said { Some(set) } else { None });
    let set = set.expect("there is a desired set");
    let order = |operation| {
        let job =
            Some(Arc::new(AreaJob { operation, keep: [Epoch(5), Epoch(7)].into(), source: None, keeps_as: None }));
        let spec = WantedSpec { job, ..WantedSpec::clone(&set.specs[0].1) };
        let items = vec![DesiredItem { wanted: Wanted::Job, ..set.items[0] }];
        let specs = vec![(set.specs[0].0, Arc::new(spec))];
        ToAgent::Desired(Arc::new(DesiredSet { items, specs, ..DesiredSet::clone(&set) }))
    };
    let fill = |snapshot| AreaOperation::Fill { from: ContainerId(2), snapshot };
    let archive = || name("web-1");
    let packs = [AreaOperation::Pack { archive: archive() }, AreaOperation::Unpack { archive: archive() }];
    let copies = [AreaOperation::Take, AreaOperation::Tidy, fill(None), fill(Some(Epoch(5)))];
    copies.into_iter().chain(packs).map(order).collect()
}
