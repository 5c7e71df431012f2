//! Simulates the containers of one LUN on three nodes: the real log, planner, [`Keeper`] and [`Uses`], with the array of
//! `array`. Nodes, paths and agents fail, commands lose their answers, the array holds writes back, and the log is recovered
//! from an older state. No write may land after another mount has begun (NoLateWrite), and each grant must have the extents
//! that the labels give to its volume (LabelsAgree). After the repair all containers must run (SanRecovers).

mod array;
mod commands;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::LunOrder;
use cluster::apply::recovery::{Recovery, recover};
use cluster::command::SanCommand;
use cluster::query::volumes::san;
use cluster::{
    Command, Desired, Epoch, Generation, Incarnation, LabelledVolume, LogsRead, LunNode, LunReport, Span, State,
    StorageFinding, StorageKind, StorageSettings, Survey, TunnelReport, VolumeId,
};
use decide::san::{Keeper, Uses};

use self::array::{EXTENTS, Kernel, Lun, PATHS};
use self::commands::Commands;
use self::volumes::Mount;
use super::checks::Violation;
use super::clock::MS;
use super::random::Chance;
use super::single_log::{Log, NODES, STORAGE, Verdict, id_of, name};

const TICK_MS: u64 = 100;
/// Ticks of faults, and the most that the recovery may take.
const FAULTS: u64 = 3_000;
const RECOVERY: u64 = 6_000;
/// Ticks of silence after which a node is fenced.
const LEASE: u64 = 30;
/// Ticks for which the array holds a write back at most. It is trusted to stay below 60 s.
const STALL_MAX: u64 = 550;
const CONTAINERS_MAX: usize = 4;

#[derive(Default)]
struct Agent {
    /// Changes when the agent ends.
    run: u64,
    is_off: bool,
    /// The tick since which it has not reached the members.
    silent_since: Option<u64>,
    /// `None` while it is in a round, and before its first one.
    keeper: Option<Keeper>,
    is_in_round: bool,
    order: Option<LunOrder>,
    /// The result of its last round.
    report: Option<LunReport>,
    uses: Uses,
    /// The volumes that it has asked for, each with the epoch of its mount, or with none for a discard.
    requests: BTreeMap<VolumeId, Option<Epoch>>,
    mounts: BTreeMap<VolumeId, Mount>,
}

pub struct World {
    chance: Chance,
    tick: u64,
    log: Log,
    /// An older state, from which the log may be recovered.
    backup: Option<State>,
    lun: Lun,
    kernels: [Kernel; NODES],
    agents: [Agent; NODES],
    /// The reports that are under way. They arrive in any order.
    reports: Vec<(usize, Incarnation, Arc<LunReport>)>,
    /// An order, a report or an unmount takes this many ticks on average.
    delays: [u64; 3],
    /// The average number of ticks between faults, of commands between pauses of an agent, and of writes between stalls.
    fault_every: u64,
    pause_every: u64,
    stall_every: u64,
    broken: Option<(&'static str, String)>,
    trace: Option<Vec<String>>,
}

pub fn run(seed: u64, is_traced: bool) -> Verdict {
    let mut chance = Chance::new(seed, "san");
    let kind = StorageKind::San { path: "/srv".into(), bytes: 1 << 29, device: "/dev/lun".into() };
    let (backup, lun, kernels, agents, reports, broken) = Default::default();
    let mut world = World {
        delays: [0; 3].map(|_| *chance.pick(&[1, 2, 5, 15])),
        fault_every: *chance.pick(&[15, 40, 100]),
        pause_every: *chance.pick(&[30, 300, 3_000]),
        stall_every: *chance.pick(&[20, 200, 2_000]),
        chance,
        tick: 0,
        log: Log::with_storage(kind),
        trace: is_traced.then(Vec::new),
        backup,
        lun,
        kernels,
        agents,
        reports,
        broken,
    };
    if world.chance.one_in(2) {
        world.lun.aborts_writes = true;
        let settings = StorageSettings { aborts_writes: Some(true), ..StorageSettings::default() };
        let trust = Command::ConfigureStorage { name: name(STORAGE), kind: None, settings };
        world.log.commit(trust).expect("the array is not LIO");
    }
    world.create_container();
    while world.broken.is_none() && (world.tick < FAULTS || world.trouble().is_some()) {
        world.advance();
    }
    let violation = world.broken.map(|(oracle, what)| Violation { at: world.tick * TICK_MS * MS, oracle, what });
    Verdict { violation, events: world.log.events, excuses: Default::default(), trace: world.trace.unwrap_or_default() }
}

impl World {
    fn note(&mut self, node: usize, text: impl FnOnce() -> String) {
        if let Some(trace) = self.trace.as_mut().filter(|_| self.broken.is_none()) {
            trace.push(format!("{:>6} node-{} {}", self.tick, node + 1, text()));
        }
    }

    fn advance(&mut self) {
        self.tick += 1;
        self.log.now = self.log.now.after(Span::millis(TICK_MS));
        if self.tick < FAULTS && self.chance.one_in(self.fault_every) {
            self.disturb();
        } else if self.tick >= FAULTS && self.tick.is_multiple_of(100) {
            (0..NODES).for_each(|node| self.repair(node));
            for container in self.log.state.containers().map(|it| it.id).collect::<Vec<_>>() {
                let _ = self.log.commit(Command::SetDesired { container, desired: Desired::Running });
                let _ = self.log.commit(Command::TryAgain { container });
            }
        }
        let now = self.tick;
        self.lun.land_stalled(|it| it.lands_at <= now);
        for node in 0..NODES {
            match self.agents[node].silent_since {
                Some(since) if self.tick - since >= LEASE => self.log.fence(node),
                Some(_) => {}
                None => self.talk_to_leader(node),
            }
            if !self.agents[node].is_off {
                self.run_volumes(node);
                self.keep_key(node);
            }
        }
        self.deliver_reports();
        if self.chance.one_in(3) {
            self.log.plan();
        }
        self.judge();
    }

    fn disturb(&mut self) {
        let (node, path) = (self.chance.below(NODES as u64) as usize, self.chance.below(PATHS as u64) as usize);
        let (now, kind) = (self.tick, self.chance.below(22));
        let (agent, kernel) = (&mut self.agents[node], &mut self.kernels[node]);
        let what = match kind {
            0 => {
                *agent = Agent { run: agent.run + 1, is_off: true, silent_since: Some(now), ..Agent::default() };
                *kernel = Kernel::default();
                kernel.paths.iter_mut().for_each(|path| path.is_down = true);
                "loses its power"
            }
            1 | 2 => {
                kernel.paths.iter_mut().for_each(|path| path.is_down = true);
                agent.silent_since = agent.silent_since.or((kind == 2).then_some(now));
                if kind == 2 { "is cut off from all" } else { "is cut off from the array" }
            }
            3 | 4 => {
                agent.silent_since.get_or_insert(now);
                "is cut off from the members"
            }
            5 | 6 => {
                kernel.paths[path].is_down = true;
                "loses a path"
            }
            7 | 8 if !agent.is_off => {
                self.log_in(node, path);
                self.lun.keys[node][path] = None;
                "logs in anew on a path"
            }
            9 => {
                let Agent { run, is_off, silent_since, mounts, .. } = std::mem::take(agent);
                *agent = Agent { run: run + 1, is_off, silent_since, mounts, ..Agent::default() };
                "restarts its agent"
            }
            10..=12 => self.operate(node),
            13 | 14 => {
                self.power_on(node);
                self.log_in(node, path);
                "gets its heartbeats and one path back"
            }
            _ => {
                self.repair(node);
                "is repaired"
            }
        };
        self.note(node, || what.to_owned());
    }

    fn operate(&mut self, node: usize) -> &'static str {
        let containers: Vec<_> = self.log.state.containers().map(|it| it.id).collect();
        let container = *self.chance.pick(&containers);
        let command = match self.chance.below(10) {
            0 | 1 => return self.create_container(),
            2 => return self.back_up_or_recover(),
            3 => Command::SetDesired { container, desired: Desired::Stopped },
            4 | 5 => Command::SetDesired { container, desired: Desired::Running },
            6 => Command::TryAgain { container },
            7 => Command::RestartContainer { container },
            _ => Command::MoveContainer { container, target: Some(id_of(node)) },
        };
        let _ = self.log.commit(command);
        "sees an operator's command"
    }

    fn create_container(&mut self) -> &'static str {
        if self.log.state.containers().count() < CONTAINERS_MAX {
            self.log.create(&format!("web-{}", self.tick)).expect("it is valid");
        }
        "sees a new container"
    }

    /// Recovers once at most, so that the volumes which the log forgets do not fill the LUN.
    fn back_up_or_recover(&mut self) -> &'static str {
        // A node that a backup does not know as registered would wait for an operator.
        if self.backup.is_none() && (0..NODES).any(|node| self.log.incarnation(node).is_none()) {
            return "sees no backup of the log";
        }
        let backup = self.backup.get_or_insert_with(|| self.log.state.clone());
        if backup.revision() >= self.log.state.revision() || backup.generation() != self.log.state.generation() {
            return "sees a backup of the log";
        }
        let survivor = Arc::clone(backup.members().next().expect("it has three"));
        let recovery =
            Recovery { generation: Generation { number: 2, id: 1 }, survivor, term: 2, logs: LogsRead::Fewer };
        self.log.state = recover(backup, &recovery).expect("it is the next generation");
        "sees the log recovered from its backup"
    }

    /// A new session ends the writes of the one before it.
    fn log_in(&mut self, node: usize, path: usize) {
        self.lun.land_stalled(|it| (it.node, it.path) == (node, path));
        self.kernels[node].paths[path].is_down = false;
    }

    fn power_on(&mut self, node: usize) {
        if std::mem::take(&mut self.agents[node].is_off) {
            self.log.fence(node);
        }
        self.agents[node].silent_since = None;
    }

    fn repair(&mut self, node: usize) {
        self.power_on(node);
        let paths = self.kernels[node].paths;
        (0..PATHS).filter(|path| paths[*path].is_down).for_each(|path| self.log_in(node, path));
    }

    fn talk_to_leader(&mut self, node: usize) {
        if self.log.incarnation(node).is_none() {
            self.log.register(node);
        }
        let Some(incarnation) = self.log.incarnation(node) else { return };
        if self.chance.one_in(20) {
            let has_path = self.kernels[node].paths.iter().any(|path| !path.is_down);
            let fault = if has_path { "" } else { "no path is up" }.into();
            self.log.report_storage(node, StorageFinding { fault, ..Default::default() }, TunnelReport::default());
        }
        let agent = &mut self.agents[node];
        if self.chance.one_in(self.delays[0]) {
            agent.order = san::orders(&self.log.state, id_of(node)).pop();
        }
        if let Some((order, report)) = agent.order.as_ref().zip(agent.report.as_ref()).filter(|_| self.chance.one_in(4))
        {
            let report = LunReport { uses: agent.uses.report(order), ..report.clone() };
            self.reports.push((node, incarnation, Arc::new(report)));
        }
    }

    fn deliver_reports(&mut self) {
        for (node, incarnation, report) in std::mem::take(&mut self.reports) {
            if !self.chance.one_in(self.delays[1]) {
                self.reports.push((node, incarnation, report));
                continue;
            }
            let before = self.log.state.luns().next().cloned();
            let _ = self.log.commit(Command::San(SanCommand::Report { node: id_of(node), incarnation, report }));
            let after = self.log.state.luns().next().cloned();
            if let Some(lun) = after.filter(|lun| Some(lun) != before.as_ref()) {
                let keys = lun.keys.iter().map(|it| (it.key, it.stage, it.preempter));
                let holds = lun.volumes.iter().map(|it| (it.volume, it.hold));
                self.note(node, || format!("has reported: {:x?} {:x?}", Vec::from_iter(keys), Vec::from_iter(holds)));
            }
        }
    }

    /// Does what the keeper's thread of the agent does.
    fn keep_key(&mut self, node: usize) {
        let agent = &mut self.agents[node];
        let Some(order) = agent.order.clone().filter(|_| !agent.is_in_round && self.chance.one_in(4)) else { return };
        let (mut keeper, run) = (agent.keeper.take().unwrap_or_default(), agent.run);
        agent.is_in_round = true;
        keeper.round(&order, true, &mut Commands { world: self, node, run });
        let (agent, kernel) = (&mut self.agents[node], &self.kernels[node]);
        if agent.run != run {
            return;
        }
        let key = kernel.gate.filter(|key| keeper.given_up() != Some(*key));
        let survey = order.survey.filter(|_| key.is_some() && keeper.registrations.is_some());
        let paths_up = kernel.paths.iter().filter(|path| !path.is_down).count() as u32;
        agent.report = Some(LunReport {
            storage: name(STORAGE),
            mark: "lun".into(),
            view: LunNode { extents: EXTENTS, paths: PATHS as u32, paths_up, ..LunNode::default() },
            key,
            given_up: keeper.given_up(),
            has_lost_reservation: keeper.has_lost_reservation(),
            keys_seen: keeper.registrations.clone().unwrap_or_default().keys,
            removals: keeper.removals(),
            uses: Vec::new(),
            survey: survey.map(|number| Arc::new(Survey { number, volumes: labelled_volumes(&self.lun) })),
        });
        (agent.keeper, agent.is_in_round) = (Some(keeper), false);
    }

    fn judge(&mut self) {
        let late_write = self.lun.late_write.map(|write| ("NoLateWrite", format!("{write:x?} has landed")));
        let invariant = self.log.violation.clone().map(|what| ("Invariants", what));
        let is_late = self.tick >= FAULTS + RECOVERY;
        let standstill = is_late.then(|| self.trouble()).flatten().map(|what| ("SanRecovers", what));
        self.broken = self.broken.take().or(late_write).or(invariant).or(standstill);
    }

    /// Returns what is left of the faults.
    fn trouble(&self) -> Option<String> {
        let lun = self.log.state.luns().next()?;
        let runs_on = |node: usize, volume: VolumeId| {
            let mount = self.agents[node].mounts.get(&volume).filter(|mount| !mount.has_failed);
            mount.is_some_and(|mount| Some(mount.epoch) == self.epoch_on(node, volume))
        };
        let lacks_key =
            |node: &usize| lun.live_key_of(id_of(*node)).is_none_or(|key| self.lun.keys[*node] != [Some(key); PATHS]);
        if let Some(node) = (0..NODES).find(lacks_key) {
            return Some(format!("node-{} has the keys {:x?}", node + 1, self.lun.keys[node]));
        }
        if let Some(idle) = self.log.state.containers().find(|it| !(0..NODES).any(|node| runs_on(node, it.id.into()))) {
            return Some(format!("{} is {:?}", idle.id, idle.placement));
        }
        let revoked = lun.revoked_keys().next().map(|key| format!("{key:x?} stays"));
        revoked.or_else(|| self.lun.stalled.first().map(|_| "a write is stalled".to_owned()))
    }
}

fn labelled_volumes(lun: &Lun) -> Vec<LabelledVolume> {
    let mut labels: Vec<_> = lun.labels.iter().collect();
    labels.sort_by_key(|(_, label)| (label.serial, label.place));
    let volumes = labels.chunk_by(|(_, one), (_, next)| one.serial == next.serial).map(|labels| LabelledVolume {
        serial: labels[0].1.serial,
        volume: labels[0].1.volume,
        is_own: true,
        extents: labels.iter().map(|(extent, _)| **extent).collect(),
    });
    volumes.collect()
}
