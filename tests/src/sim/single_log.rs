//! The replicated state of the worlds about one storage: three nodes, and containers on that storage. It is one real
//! [`State`] without Raft, so a command is committed when it arrives.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::*;

use super::checks::Violation;
use super::excuses::Excuse;

pub const NODES: usize = 3;

/// The result of one seed in such a world.
pub struct Verdict {
    pub violation: Option<Violation>,
    pub events: Vec<&'static str>,
    pub excuses: BTreeSet<Excuse>,
    pub trace: Vec<String>,
}

pub struct Log {
    pub state: State,
    pub now: WallTime,
    /// The first invariant that a command has broken.
    pub violation: Option<String>,
    /// The kinds of all events.
    pub events: Vec<&'static str>,
}

pub const CLUSTER: ClusterId = ClusterId(7);
pub const STORAGE: &str = "own";

pub fn name(text: &str) -> Name {
    Name::new(text).expect("a good name")
}

pub fn id_of(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

impl Log {
    pub fn with_storage(kind: StorageKind) -> Log {
        let member = |id| Member {
            id: MemberId(id),
            name: name(&format!("m{id}")),
            peer_address: format!("10.1.0.{id}:7441").into(),
            api_address: format!("10.1.0.{id}:7440").into(),
            secret: SecretHash(id.into()),
            added: Revision(1),
        };
        let members = (1..=3).map(member).collect();
        let state = State::bootstrap(Bootstrap { cluster: CLUSTER, settings: Settings::default(), members });
        let mut log = Log { state, now: WallTime(1_000_000), violation: None, events: Vec::new() };
        let (storage, template) = (name(STORAGE), name("debian"));
        let (version, digest, path, defaults, origin, architecture) = Default::default();
        let join = |node: usize| Command::JoinNode {
            is_never_paused: false,
            name: name(&format!("node-{}", node + 1)),
            role: Role::Active,
            labels: Default::default(),
            failure_domain: "".into(),
            secret: SecretHash(node as u128 + 10),
        };
        let objects = [
            Command::RaiseLevel { level: level::NEWEST },
            Command::RegisterStorage { name: storage, kind },
            Command::RegisterTemplate {
                name: template,
                version,
                digest,
                kind: TemplateKind::Os,
                path,
                bytes: 0,
                defaults,
                origin,
                architecture,
            },
        ];
        for command in (0..NODES).map(join).chain(objects) {
            log.commit(command).expect("the set-up is valid");
        }
        log
    }

    pub fn create(&mut self, container: &str) -> Outcome {
        let resources = Resources { cpu_millis: 500, memory_bytes: 1 << 30 };
        let spec = Arc::new(ContainerSpec::new(name(container), name("debian"), name(STORAGE), resources));
        self.commit(Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Running })
    }

    pub fn commit(&mut self, command: Command) -> Outcome {
        let (index, entry) =
            (Revision(self.state.revision().0 + 1), Entry { at: self.now, request: None, actor: None, command });
        let applied = apply(&mut self.state, index, &entry);
        self.violation = self.violation.take().or(invariants::check(&self.state).first().map(|it| format!("{it:?}")));
        self.events.extend(applied.events.iter().map(Event::kind));
        applied.outcome
    }

    pub fn plan(&mut self) {
        let about =
            |(it, command): (&Mirror, _)| Command::Mirror { volume: it.volume, storage: it.storage.clone(), command };
        let due = cluster::query::volumes::due_work(&self.state, self.now, &Default::default());
        for command in due.into_iter().map(about).collect::<Vec<_>>() {
            let _ = self.commit(command);
        }
        for command in planner::plan(&self.state, &planner::Observed::default(), self.now).commands {
            let _ = self.commit(command);
        }
    }

    pub fn incarnation(&self, node: usize) -> Option<Incarnation> {
        self.state.node(id_of(node))?.up()
    }

    pub fn fence(&mut self, node: usize) {
        let Some((node, incarnation)) = self.incarnation(node).map(|it| (id_of(node), it)) else { return };
        let proof = Proof::LeaseOver { voters: Arc::new([MemberId(1), MemberId(2)]), waited: Span::millis(3_600) };
        let _ = self.commit(Command::BeginFencing { node, incarnation, cause: FenceCause::Silence });
        let _ = self.commit(Command::RecordFenced { node, incarnation, proof });
    }

    pub fn register(&mut self, node: usize) {
        let facts = NodeFacts {
            class: FencingClass::F1,
            class_reason: "no power switch".into(),
            capacity: Resources { cpu_millis: 8_000, memory_bytes: 8 << 30 },
            runtimes: Arc::new(["process".into()]),
            runtimes_refused: Arc::new([]),
            version: "simulated".into(),
            terms: Profile::Default.terms(),
        };
        let (id, boot, run) = (id_of(node), BootId(node as u128 + 1), AgentRun(0));
        let ends = self.state.node(id).map(|it| it.health.incarnation()).unwrap_or_default();
        let _ = self.commit(Command::RegisterNode(Box::new(Registration {
            node: id,
            ends,
            boot,
            empty: true,
            facts,
            run,
            paused: Default::default(),
            paused_for: Default::default(),
        })));
    }

    pub fn report_storage(&mut self, node: usize, finding: StorageFinding, tunnel: TunnelReport) {
        let id = id_of(node);
        let (storages, tunnel) = (Arc::new([(name(STORAGE), finding)].into()), Arc::new(tunnel));
        let report = Arc::new(NodeReport { storages, tunnel, feature_level: level::NEWEST, ..NodeReport::default() });
        let _ = self.commit(Command::ReportNode {
            node: id,
            incarnation: self.incarnation(node).unwrap_or_default(),
            report,
        });
    }

    pub fn report_on(&mut self, container: ContainerId, node: usize, epoch: Epoch, what: Reported) {
        let (incarnation, reports) =
            (self.incarnation(node).unwrap_or_default(), vec![Report { container, epoch, what }]);
        let _ = self.commit(Command::ReportStatus { node: id_of(node), incarnation, reports });
    }
}
