//! Simulates one mirrored container on three nodes: the real log, planner and [`Keeper`], and DRBD as `drbd` has it. Orders,
//! reports and the steps of agents take their time, while nodes, links, agents and disks fail and an operator moves the
//! container or switches the encryption. It must never read a disk that lacks an acknowledged write (NoLostWrite). After the
//! repair it must run, on two equal copies that are connected as the storage says (MirrorRecovers).

mod disks;
mod drbd;
mod leaving;
mod log;

use cluster::agent::MirrorOrder;
use cluster::command::MirrorCommand;
use cluster::query::volumes;
use cluster::{
    Command, CopyState, CopyTaskResult, Desired, End, Epoch, Incarnation, MirrorFinding, Moment, Observed, Order,
    Reported, Span,
};
use decide::mirror::{Action, Disk, Fault, Keeper, Stage, Turn};

use self::drbd::{Drbd, address_of};
use self::log::{Log, WEB, id_of};
use super::checks::Violation;
use super::clock::MS;
use super::excuses::{Excuse, Excuses};
use super::random::Chance;
use super::single_log::{NODES, Verdict};

const TICK_MS: u64 = 100;
/// Ticks of faults, and the most that the recovery may take. That covers the longest pause before a disk is tried again.
const FAULTS: u64 = 1_500;
const RECOVERY: u64 = 15_000;
/// Ticks of silence after which a node is fenced.
const LEASE: u64 = 30;
/// Ticks for which a start waits for its copy, as `PROMOTED_WITHIN` of the agent.
const PROMOTED_WITHIN: u64 = 900;

#[derive(Default)]
struct Agent {
    has_power: bool,
    /// The tick since which it has not reached the members.
    silent_since: Option<u64>,
    keeper: Keeper,
    order: Option<MirrorOrder>,
    /// The step that is under way.
    step: Option<(Action, MirrorOrder)>,
    /// The result of its last look, and the version of that.
    turn: (Turn, u64),
    /// The epoch that waits for the device, or has it mounted.
    epoch: Option<Epoch>,
    is_mounted: bool,
    /// The tick since which it leaves.
    leaves_since: Option<u64>,
}

struct World {
    chance: Chance,
    tick: u64,
    log: Log,
    drbd: Drbd,
    agents: [Agent; NODES],
    /// The reports that are under way. They arrive in any order.
    reports: Vec<(usize, Incarnation, MirrorFinding)>,
    /// An order, a report or a step takes this many ticks on average.
    delays: [u64; 3],
    /// The last version in which a copy reached its peer's port. From then on the pair may open.
    attempted: Option<u64>,
    /// The node whose disk was emptied in such a version, and that version.
    emptied: Option<(usize, u64)>,
    /// Set in the runs in which disks are cloned and moved.
    disks: Option<disks::Disks>,
    excuses: Excuses,
    trace: Option<Vec<String>>,
}

pub fn run(seed: u64, is_traced: bool) -> Verdict {
    let mut chance = Chance::new(seed, "mirror");
    let (delays, fault_every) = ([0; 3].map(|_| *chance.pick(&[1, 2, 5, 15])), *chance.pick(&[10, 30, 80]));
    let (log, reports, trace) = (Log::with_mirror(), Vec::new(), is_traced.then(Vec::new));
    let mut world = World {
        chance,
        tick: 0,
        log,
        drbd: Drbd::default(),
        agents: Default::default(),
        reports,
        delays,
        attempted: None,
        emptied: None,
        disks: matches!(seed % 16, 9 | 13).then(|| disks::Disks::new(seed)),
        excuses: Excuses::default(),
        trace,
    };
    world.drbd.nodes.resize_with(NODES, Default::default);
    (0..NODES).for_each(|node| world.repair(node));
    // A stream of its own leaves the course of the other seeds as it is.
    let mut shutdowns = seed.is_multiple_of(3).then_some(Chance::new(seed, "shutdowns"));
    let mut stalls = seed.is_multiple_of(5).then_some(Chance::new(seed, "stalls"));
    let mut switches = matches!(seed % 7, 2 | 3).then_some(Chance::new(seed, "encryption"));
    let broken = loop {
        if let Some(chance) = switches.as_mut().filter(|_| world.tick < FAULTS)
            && chance.one_in(150)
        {
            let is_on = chance.one_in(2);
            world.log.set_encryption(is_on);
            world.note(0, |_| format!("sees encryption set to {is_on}"));
        }
        if let Some(chance) = stalls.as_mut().filter(|_| world.tick < FAULTS)
            && chance.one_in(15)
        {
            world.drbd.stall_sync(chance.one_in(2));
        }
        if let Some(chance) = &mut shutdowns {
            world.switch_off_at_times(chance);
        }
        world.swap_disks_at_times();
        if world.tick < FAULTS && world.chance.one_in(fault_every) {
            world.disturb();
        } else if world.tick >= FAULTS && world.tick.is_multiple_of(100) {
            (0..NODES).for_each(|node| world.repair(node));
            world.operate(0);
        }
        if world.tick == FAULTS + RECOVERY / 2 {
            world.promote_last_copy();
        }
        world.advance();
        match world.broken() {
            None if world.tick < FAULTS || !world.has_recovered() => {}
            None => break shutdowns.and_then(|mut chance| world.end_in_order(&mut chance)),
            broken => break broken,
        }
    };
    let violation = broken.map(|(oracle, what)| Violation { at: world.tick * TICK_MS * MS, oracle, what });
    Verdict {
        violation,
        events: world.log.events,
        excuses: world.excuses.into_set(),
        trace: world.trace.unwrap_or_default(),
    }
}

impl World {
    fn note(&mut self, node: usize, text: impl FnOnce(&World) -> String) {
        let line = self.trace.is_some().then(|| format!("{:>6} node-{} {}", self.tick, node + 1, text(self)));
        self.trace.iter_mut().zip(line).for_each(|(trace, line)| trace.push(line));
    }

    fn disturb(&mut self) {
        let (node, kind) = (self.chance.below(NODES as u64) as usize, self.chance.below(16));
        let what = match kind {
            0 => {
                self.power_off(node);
                "loses its power"
            }
            1 | 2 => {
                self.drbd.break_link(node);
                self.drbd.nodes[node].is_cut = true;
                if kind == 2 {
                    self.agents[node].silent_since.get_or_insert(self.tick);
                }
                if kind == 2 { "is cut off from all" } else { "is cut off from its peers" }
            }
            3 => {
                self.agents[node].silent_since.get_or_insert(self.tick);
                "is cut off from the members"
            }
            4 => {
                self.drbd.break_link(node);
                "loses its connection for a moment"
            }
            5 => {
                self.drbd.fail_disk(node);
                "loses its disk"
            }
            6 => {
                let agent = &mut self.agents[node];
                (agent.keeper, agent.order, agent.step) = (Keeper::new(agent.keeper.notes.clone()), None, None);
                (agent.turn, agent.leaves_since) = Default::default();
                "restarts its agent"
            }
            9 if !self.agents[node].has_power && self.is_spare(node) && self.disks.is_none() => {
                self.drbd.nodes[node].files = None;
                let version = self.log.mirror().map(|mirror| mirror.version);
                self.emptied = self.attempted.filter(|it| Some(*it) == version).map(|version| (node, version));
                "gets an empty disk"
            }
            7 | 8 => {
                let choice = self.chance.below(3 + NODES as u64);
                self.operate(choice);
                "sees an operator's command"
            }
            _ => {
                self.repair(node);
                "is repaired"
            }
        };
        self.note(node, |_| what.to_owned());
    }

    fn power_off(&mut self, node: usize) {
        self.drbd.power_off(node);
        self.agents[node] = Agent { silent_since: Some(self.tick), ..Agent::default() };
    }

    /// Whether the other copy is the only current one.
    fn is_spare(&self, node: usize) -> bool {
        self.log.mirror().is_some_and(|it| !it.is_open && it.copy_on(id_of(node)).is_some_and(|copy| !copy.is_current))
    }

    /// A pair has opened just as its stale copy was lost. If the other one is attached anew then, nothing can prove it, and
    /// an operator has to promote it. NoLostWrite holds all the same.
    fn promote_last_copy(&mut self) {
        let (Some((emptied, version)), Some(mirror)) = (self.emptied, self.log.mirror()) else { return };
        let is_lost = mirror.copy_on(id_of(emptied)).is_some_and(|copy| copy.born <= version);
        let has_stayed_open = mirror.is_open && mirror.term <= version;
        if let Some(last) = mirror.peer_of(id_of(emptied)).filter(|_| is_lost && has_stayed_open) {
            let (volume, storage) = (mirror.volume, mirror.storage.clone());
            self.excuses.note(Excuse::LastCopyPromoted);
            let command = MirrorCommand::AcceptLoss { node: last.node };
            let _ = self.log.commit(Command::Mirror { volume, storage, command });
        }
    }

    fn operate(&mut self, choice: u64) {
        let commands = match choice {
            0 => vec![
                Command::SetDesired { container: WEB, desired: Desired::Running },
                Command::TryAgain { container: WEB },
            ],
            1 => vec![Command::SetDesired { container: WEB, desired: Desired::Stopped }],
            2 => vec![Command::RestartContainer { container: WEB }],
            node => vec![Command::MoveContainer { container: WEB, target: Some(id_of(node as usize - 3)) }],
        };
        for command in commands {
            let is_help = self.tick >= FAULTS && matches!(command, Command::TryAgain { .. });
            let is_accepted = self.log.commit(command).is_ok();
            self.excuses.grant(Excuse::OperatorRetries, is_help && is_accepted);
        }
    }

    fn repair(&mut self, node: usize) {
        if !std::mem::replace(&mut self.agents[node].has_power, true) {
            self.log.fence(node);
            self.stamp(node);
        }
        self.agents[node].silent_since = None;
        (self.drbd.nodes[node].is_cut, self.drbd.nodes[node].has_disk_failed) = (false, false);
    }

    fn advance(&mut self) {
        self.tick += 1;
        self.log.now = self.log.now.after(Span::millis(TICK_MS));
        for node in 0..NODES {
            match self.agents[node].silent_since {
                Some(since) if self.tick - since >= LEASE => self.log.fence(node),
                Some(_) => {}
                None if self.agents[node].keeper.stage == Stage::TakingDown => {}
                None => self.hear_leader(node),
            }
            if self.agents[node].has_power {
                self.keep_copy(node);
                self.run_container(node);
                self.continue_leaving(node);
            }
            if self.chance.one_in(3) {
                self.drbd.meet([node, (node + 1) % NODES]);
            }
        }
        if self.chance.one_in(15) {
            self.drbd.end_sync();
        }
        for (node, incarnation, finding) in std::mem::take(&mut self.reports) {
            if !self.chance.one_in(self.delays[1]) {
                self.reports.push((node, incarnation, finding));
            } else if volumes::is_news(&self.log.state, (id_of(node), incarnation), &finding) {
                let (volume, storage, asked) = (finding.volume, finding.storage.clone(), finding.ask);
                let command = MirrorCommand::Report { node: id_of(node), incarnation, finding: Box::new(finding) };
                let _ = self.log.commit(Command::Mirror { volume, storage, command });
                self.note(node, |world| format!("reports {asked:?}: {:?}", world.log.mirror()));
            }
        }
        if self.chance.one_in(3) {
            self.log.plan();
        }
    }

    fn hear_leader(&mut self, node: usize) {
        if self.log.incarnation(node).is_none() {
            self.log.register(node);
        }
        self.report_disk(node);
        if self.chance.one_in(self.delays[0]) {
            self.agents[node].order = volumes::watched(&self.log.state, id_of(node)).pop().and_then(|it| it.mirror);
        }
    }

    /// Does what the engine of the agent does.
    fn keep_copy(&mut self, node: usize) {
        let (now, agent) = (Moment(0) + Span::millis(self.tick * TICK_MS), &mut self.agents[node]);
        if let Some((action, order)) = agent.step.take_if(|_| self.chance.one_in(self.delays[2])) {
            let result = self.drbd.carry_out(node, action, &order);
            if action == Action::ProbePeer && result.is_ok() {
                self.attempted = Some(order.version);
            }
            agent.keeper.done(
                now,
                action,
                &order,
                result.map_err(|text| Fault {
                    text: text.into(),
                    has_lost_files: text == drbd::MISSING,
                    lacks_disk: false,
                }),
            );
            self.note(node, |world| format!("{action:?} {result:?}: {:?}", world.drbd.device(node)));
        }
        let (agent, device) = (&mut self.agents[node], self.drbd.device(node));
        // An agent does nothing before its first orders.
        let awaits_order = agent.order.is_none() && agent.keeper.stage != Stage::TakingDown;
        if agent.step.is_some() || awaits_order && agent.silent_since.is_some() {
            return;
        }
        let has_order = volumes::watched(&self.log.state, id_of(node)).pop().is_some();
        if awaits_order && has_order {
            return;
        }
        let Some(turn) = agent.keeper.look(now, agent.order.as_ref(), device.as_ref(), agent.epoch.is_some()) else {
            return;
        };
        let order = agent.order.clone().unwrap_or_default();
        let is_due =
            agent.turn != (turn.clone(), order.version) || self.tick.is_multiple_of(10) || order.task.is_some();
        (agent.step, agent.turn) = (turn.action.map(|action| (action, order.clone())), (turn.clone(), order.version));
        let sender = self.log.incarnation(node).filter(|_| is_due && agent.silent_since.is_none());
        if let Some((incarnation, mirror)) = sender.zip(self.log.mirror()) {
            let (volume, storage, address) = (mirror.volume, mirror.storage.clone(), address_of(node).into());
            let Turn { state, ask, has_removed, .. } = turn;
            // These disks have no blocks, so a task finds nothing.
            let task = order.task.filter(|_| device.is_some_and(|it| it.disk != Disk::Missing && !it.is_frozen));
            let result =
                task.map(|it| CopyTaskResult { number: it.number, end: it.part.end, ..Default::default() }.into());
            let (version, usage) = (order.version, Default::default());
            let finding = MirrorFinding { volume, storage, version, state, address, ask, has_removed, usage, result };
            self.reports.push((node, incarnation, finding));
        }
    }

    /// Mounts, writes and unmounts. A mount writes on after its epoch, as a kernel does with what it has cached.
    fn run_container(&mut self, node: usize) {
        let (held, agent) = (self.log.web().assignment().cloned(), &mut self.agents[node]);
        let (hears, (turn, version)) = (agent.silent_since.is_none(), agent.turn.clone());
        if let Some(held) = held.as_ref().filter(|_| hears && self.chance.one_in(5))
            && matches!(held.order, Order::Prepare { target, ready: false, .. } if target == id_of(node))
        {
            self.log.report(node, held.epoch, Reported::Prepared);
        }
        let own = held.filter(|held| held.node == id_of(node) && Some(held.incarnation) == self.log.incarnation(node));
        let own = own.filter(|_| agent.leaves_since.is_none());
        let runs = own
            .as_ref()
            .filter(|held| !matches!(held.order, Order::Stop { .. } | Order::Handoff { .. }))
            .map(|held| held.epoch);
        let order = agent.order.as_ref().filter(|order| order.version == version);
        let is_current = order.and_then(|order| order.own.as_ref()).is_some_and(|own| own.is_current);
        // The real driver refuses a start on a stale copy. This one waits until the faults end, which asks more of the keeper.
        let is_refused = order.is_some() && !is_current && !agent.is_mounted && self.tick >= FAULTS;
        // The real driver gives up every start that waits too long. This one does so once, and only on the target of a sync.
        let is_incomplete = self.drbd.device(node).is_some_and(|device| device.disk == Disk::Inconsistent);
        if let Some(epoch) =
            agent.epoch.filter(|_| is_incomplete && !agent.is_mounted && self.tick == FAULTS + PROMOTED_WITHIN)
        {
            self.excuses.note(Excuse::StartTimedOut);
            agent.epoch = None;
            let end = End::StartFailed { reason: "its copy did not become the primary one".into() };
            self.log.report(node, epoch, Reported::Observed(Observed::Closed { end }));
            return self.note(node, |_| format!("gives up {epoch}"));
        }
        let has_failed = is_refused || matches!(turn.state, CopyState::Failed(_));
        if agent.is_mounted && self.chance.one_in(2) {
            self.drbd.write(node);
        }
        let is_frozen = agent.is_mounted && self.drbd.device(node).is_some_and(|device| device.is_frozen);
        match (agent.epoch, own) {
            (Some(epoch), _) if runs != Some(epoch) || has_failed => {
                if !is_frozen && self.chance.one_in(5) {
                    (agent.epoch, agent.is_mounted) = (None, false);
                }
            }
            (Some(epoch), _) => {
                let is_free = agent.step.is_none() && order.is_some_and(|order| !order.is_held_elsewhere);
                if !agent.is_mounted && is_current && turn.is_writable && is_free {
                    agent.is_mounted = true;
                    self.log.report(node, epoch, Reported::Observed(Observed::Running));
                    self.note(node, |_| format!("mounts {epoch}"));
                }
            }
            (None, Some(held)) if hears && (runs.is_none() || has_failed) => {
                self.excuses.grant(Excuse::StaleStartRefused, is_refused && runs.is_some());
                let end =
                    if runs.is_none() { End::Stopped } else { End::Unhealthy { reason: "its copy has failed".into() } };
                self.log.report(node, held.epoch, Reported::Observed(Observed::Closed { end }));
            }
            (None, _) => (agent.epoch, agent.turn.0.is_writable) = (runs.filter(|_| hears), false),
        }
    }

    /// Returns the node on which the container runs.
    fn runs_on(&self) -> Option<usize> {
        let held = self.log.web().assignment()?;
        (0..NODES).find(|it| {
            id_of(*it) == held.node && self.agents[*it].is_mounted && self.agents[*it].epoch == Some(held.epoch)
        })
    }

    fn broken(&self) -> Option<(&'static str, String)> {
        let content = self.runs_on().and_then(|node| Some((node, self.drbd.content(node)?)));
        if let Some((node, lost)) =
            content.and_then(|(node, it)| Some((node, self.drbd.acknowledged.difference(it).next()?)))
        {
            return Some(("NoLostWrite", format!("node-{} runs without the acknowledged write {lost}", node + 1)));
        }
        let trouble = || self.log.mirror().and_then(|mirror| volumes::trouble(&self.log.state, mirror));
        let late = || {
            ("MirrorRecovers", trouble().map_or_else(|| format!("{:?}", self.log.web().placement), |it| it.to_string()))
        };
        self.log
            .violation
            .clone()
            .map(|what| ("Invariants", what))
            .or_else(|| (self.tick >= FAULTS + RECOVERY).then(late))
    }

    fn has_recovered(&self) -> bool {
        let Some(mirror) = self.log.mirror().filter(|it| volumes::trouble(&self.log.state, it).is_none()) else {
            return false;
        };
        let content = |node: usize| self.drbd.nodes[node].files.as_ref().map(|files| &files.writes);
        let copies: Vec<_> = (0..NODES).filter(|node| mirror.copy_on(id_of(*node)).is_some()).map(content).collect();
        let is_pending = mirror.is_switching || volumes::encryption::is_pending(&self.log.state, mirror);
        let has_switched = !is_pending && self.drbd.is_connected_in_plain_text() != mirror.is_encrypted;
        self.runs_on().is_some() && copies[0] == copies[1] && mirror.dropped.is_empty() && has_switched
    }
}
