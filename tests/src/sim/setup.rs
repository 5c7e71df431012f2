//! Makes a world from a plan: machines, members behind their first snapshot, nodes that may register, and clients, all
//! about to start.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cluster::{
    Bootstrap, ClusterId, Command, Entry, Generation, Member as MemberRecord, MemberId, Name, NodeId, Resources,
    Revision, SecretHash, Settings, Span, State, StorageKind, TemplateKind, WallTime,
};
use decide::{GuardReport, Journal};
use record::{Identity, LogPoint, SnapshotMeta};

use super::actions::{Action, Ask, Layout, RunPlan};
use super::checks::Checks;
use super::clients::Client;
use super::clock::{Clock, MS, SECOND};
use super::disk::Disk;
use super::events::WorldEvent;
use super::externals::ExternalsAsk;
use super::histories::Histories;
use super::host::{Machine, Member, Node};
use super::log_mirror::Mirror;
use super::net::{Net, Site};
use super::operator::Operator;
use super::queue::Agenda;
use super::random::Chance;
use super::rules::Rules;
use super::swarm::LONG;
use super::table::Table;
use super::timer::Alarm;
use super::transcript::Transcript;
use super::world::{Counts, EPOCH_MS, World};

const DISK_CLUSTER: [u8; 16] = *b"quorate-sim-disk";

impl World {
    pub fn new(plan: &RunPlan, transcript: Transcript) -> World {
        let RunPlan { seed, layout, schedule, .. } = plan.clone();
        let cluster = ClusterId(0x5eed_0000_0000_0000_0000_0000_0000_0000 | u128::from(seed));
        // An update finds the leader's node by its name.
        let is_updated = schedule
            .iter()
            .any(|it| matches!(it.action, Action::Ask { ask: Ask::Externals(ExternalsAsk::Update { .. }), .. }));
        let state = foundation(cluster, &layout, if is_updated { 'n' } else { 'm' });
        let mut world = World {
            now: 0,
            net: Net::new(layout.weather, Chance::new(seed, "net")),
            layout,
            plan: schedule,
            agenda: Agenda::default(),
            machines: Table::default(),
            members: Table::default(),
            nodes: Table::default(),
            sessions: BTreeMap::new(),
            next_link: 1,
            streams: BTreeMap::new(),
            next_stream: 1,
            clients: Vec::new(),
            operator: Operator::default(),
            claims: BTreeMap::new(),
            moves: Default::default(),
            images: Default::default(),
            dark: BTreeMap::new(),
            newest: state.clone(),
            looked_at: Default::default(),
            looks: Default::default(),
            checks: Checks::of(state.generation()),
            histories: Histories::default(),
            rules: Rules::default(),
            episode: None,
            programs: Default::default(),
            site: Default::default(),
            going_off: Default::default(),
            transcript,
            counts: Counts::default(),
            cluster,
            seed,
            boots: 0,
            chance: Chance::new(seed, "world"),
            runtime_chance: Chance::new(seed, "runtime"),
            parsed: BTreeMap::new(),
            bodies: Default::default(),
            healed: false,
            turns_at_once: plan.faults_until >= LONG,
            in_a_turn: false,
            standstill: 0,
        };
        world.populate(&state);
        world
    }

    fn populate(&mut self, state: &State) {
        let body = crate::sim::snapshot_bodies::encode(state);
        let point = LogPoint { index: state.revision().0, term: 1 };
        let meta = SnapshotMeta::of(point, replica::encode_membership(state.membership()), &body);
        let machines = self.layout.machines.clone();
        let (mut members, mut nodes) = (0, 0);
        for (place, machine) in machines.iter().enumerate() {
            let site = Site(place as u32 + 1);
            let boot = self.new_boot();
            let clock = Clock::new(0, 10 * SECOND + place as u64 * SECOND, machine.rate_ppm);
            let member = machine.member.then(|| {
                members += 1;
                MemberId(members)
            });
            let node = machine.node.map(|_| {
                nodes += 1;
                NodeId(nodes)
            });
            let after_lease = Span(state.settings().terms.kill.0 + state.settings().terms.margin.0);
            let machine_state = Machine {
                site,
                clock,
                rate_ppm: machine.rate_ppm,
                powered: true,
                boot,
                frozen_since: None,
                suspended: false,
                thawed_at: None,
                clock_stopped: false,
                blind_until: 0,
                unguarded_until: 0,
                wall_ms: 0,
                wall_jumped: false,
                waiting: Vec::new(),
                member,
                node,
                after_lease,
            };
            self.machines.insert(site, machine_state);
            if let Some(id) = member {
                self.add_member_host(id, site, Some((&meta, &body)));
                let boots = self.jitter(MS);
                self.after(boots, WorldEvent::StartMember { member: id, life: 0 });
            }
            if let Some(id) = node {
                let journal = Journal::fresh(boot, state.settings().terms);
                self.nodes.insert(id, Node::new(id, site, journal));
                let boots = self.jitter(MS);
                self.after(boots, WorldEvent::StartGuard { node: id, life: 0 });
                self.after(boots + MS, WorldEvent::StartAgent { node: id, life: 0 });
            }
        }
        for number in 0..=self.layout.clients {
            self.clients.push(Client::new(number, self.seed));
        }
        self.deed_is_due(0);
        self.after(SECOND, WorldEvent::Sweep);
    }

    pub(crate) fn add_member_host(&mut self, id: MemberId, site: Site, founded: Option<(&SnapshotMeta, &[u8])>) {
        let generation = self.newest.generation();
        let identity = Identity { cluster: DISK_CLUSTER, member: id.0, incarnation: generation.number };
        let chance = Chance::new(self.seed ^ id.0.wrapping_mul(0x9e37_79b9), "disk");
        let disk = Disk::new(identity, founded, self.layout.disk, chance);
        let member = Member {
            id,
            site,
            identity,
            generation,
            disk,
            life: 0,
            process: None,
            paused: false,
            waiting: Vec::new(),
            retired: None,
            damaged: false,
            snapshots_break_until: 0,
            mirror: Mirror::default(),
            crash: None,
        };
        self.members.insert(id, member);
    }

    pub(crate) fn new_boot(&mut self) -> cluster::BootId {
        self.boots += 1;
        cluster::BootId(u128::from(self.boots) << 96 | 0xb007)
    }
}

impl Node {
    pub(crate) fn new(id: NodeId, site: Site, journal: Journal) -> Node {
        Node {
            id,
            site,
            generation: Generation::numbered(1),
            capacity_mib: 4_096,
            journal,
            unsynced: VecDeque::new(),
            life: 0,
            agent: None,
            agent_paused: false,
            agent_crash: None,
            waiting: Vec::new(),
            guard: None,
            guard_life: 0,
            guard_alarm: Alarm::default(),
            guard_paused: None,
            guard_waiting: Vec::new(),
            slot: GuardReport::default(),
            left: false,
            asked_to_leave: None,
            old_set: None,
            older_set: None,
            works: BTreeMap::new(),
            fail_starts_until: 0,
            storage_lost_until: 0,
            network_lost_until: 0,
            tables: Default::default(),
            mounts: Default::default(),
            slow_stops: (0, 0),
            hung_until: 0,
            lying_until: 0,
            writes_forgotten_until: 0,
            said: BTreeMap::new(),
        }
    }

    pub fn facts(&self, power_switch: bool) -> cluster::NodeFacts {
        let (class, reason) = match power_switch {
            true => (cluster::FencingClass::F3, ""),
            false => (cluster::FencingClass::F1, "a guard, and no power switch"),
        };
        cluster::NodeFacts {
            class,
            class_reason: reason.into(),
            capacity: Resources { cpu_millis: 8_000, memory_bytes: self.capacity_mib << 20 },
            // A runtime that gives containers networks.
            runtimes: [Arc::from("sim-oci")].into(),
            runtimes_refused: [].into(),
            version: "sim".into(),
            terms: self.journal.terms,
        }
    }
}

/// Returns the first state of a cluster with this layout: members, nodes that may register, one template, one storage.
fn foundation(cluster: ClusterId, layout: &Layout, member_prefix: char) -> State {
    let name = |text: String| Name::new(&text).expect("a name of letters and digits");
    let settings = Settings {
        terms: layout.profile.terms(),
        boot_grace: Span::millis(layout.boot_grace_ms),
        brake: cluster::BrakeSettings {
            quiet: Span::millis(layout.brake_quiet_ms),
            longest: Span::millis(3 * layout.brake_quiet_ms),
            ..Settings::default().brake
        },
        ..Settings::default()
    };
    let members = (1..=layout.members().len() as u64)
        .map(|id| MemberRecord {
            id: MemberId(id),
            name: name(format!("{member_prefix}{id}")),
            peer_address: format!("m{id}:7441").into(),
            api_address: format!("m{id}:7440").into(),
            secret: SecretHash(u128::from(id)),
            added: Revision(0),
        })
        .collect();
    let mut state = State::bootstrap(Bootstrap { cluster, settings, members });
    let mut commands: Vec<Command> = layout
        .machines
        .iter()
        .filter_map(|machine| machine.node)
        .zip(1u64..)
        .map(|(role, id)| Command::JoinNode {
            is_never_paused: false,
            name: name(format!("n{id}")),
            role,
            labels: BTreeMap::new(),
            failure_domain: "".into(),
            secret: SecretHash(1_000 + u128::from(id)),
        })
        .collect();
    commands.push(Command::RegisterTemplate {
        name: name("base".into()),
        version: "1".into(),
        digest: "".into(),
        kind: TemplateKind::Os,
        path: "".into(),
        bytes: 0,
        defaults: Default::default(),
        origin: "".into(),
        architecture: "".into(),
    });
    commands.push(Command::RegisterStorage {
        name: name("shared".into()),
        kind: StorageKind::Directory { path: "/shared".into() },
    });
    for command in commands {
        let revision = Revision(state.revision().0 + 1);
        let entry = Entry { at: WallTime(EPOCH_MS), request: None, actor: None, command };
        cluster::apply(&mut state, revision, &entry).outcome.expect("the foundation of a simulated cluster is legal");
    }
    state
}
