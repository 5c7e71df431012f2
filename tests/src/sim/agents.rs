//! Runs the agents of the simulated nodes: delivers their inputs, and carries out their effects, which are heartbeats,
//! messages to the leader, and orders to the kernel and the guard.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::agent::{Answer, MembershipIdentity, WatchedNetwork};
use cluster::{AgentRun, LiveOrder, MemberId, NodeId, NodeReport, OnQuorumLoss, Span, StorageFinding};
use decide::{
    Agent, Audience, Backoff, Config, Effect, GuardInput, GuardReport, Guardian, Happened, Input, Shape, Workload,
};
use replica::Link;

use super::actions::AgentPoint;
use super::clock::{MS, SECOND};
use super::events::{Act, Mail, ToNode, WorldEvent};
use super::host::{AgentProcess, Member, Work, WorkPhase};
use super::table::Table;
use super::timer::{Alarm, Ring};
use super::transcript::{Line, Show};
use super::world::World;

/// Maximum number of members that an agent asks one after another because the previous one named them.
const HINTS_MAX: u32 = 4;
/// Marks the links of heartbeats, which also carry their node. Sessions count up from one.
const HEARTBEATS: u64 = 1 << 63;

pub(crate) fn heartbeat_link(node: NodeId, life: u32) -> Link {
    Link(HEARTBEATS | (node.0 << 32) | u64::from(life))
}

pub(crate) fn heartbeat_link_of(link: Link) -> (NodeId, u32) {
    (NodeId((link.0 & !HEARTBEATS) >> 32), link.0 as u32)
}

/// Returns the members of the newest membership that the agent has heard of. If none of them is left, it returns those
/// of the configuration, which the operator keeps right.
pub(crate) fn reached(members: &Table<MemberId, Member>, identity: &MembershipIdentity) -> Vec<MemberId> {
    let known: Vec<MemberId> = identity.addresses.iter().map(|(member, _)| *member).collect();
    let gone = |id: &MemberId| members.get(id).is_none_or(|member| member.retired.is_some());
    if known.iter().all(gone) { configured(members) } else { known }
}

/// Returns the members that the configuration names. The agent has nobody else to ask, and in an hour hundreds of
/// members are replaced.
pub(crate) fn configured(members: &Table<MemberId, Member>) -> Vec<MemberId> {
    let there: Vec<MemberId> = members.values().filter(|it| it.retired.is_none()).map(|it| it.id).collect();
    if there.is_empty() { members.keys().copied().collect() } else { there }
}

/// Time from the order to watch something to the first look at it.
const LOOK: u64 = 20 * MS;

/// Approximate time from an order to its effect.
pub(crate) const CLAIM: u64 = 10 * MS;
pub(crate) const START: u64 = 80 * MS;
pub(crate) const KILL: u64 = 30 * MS;
pub(crate) const UNMOUNT: u64 = 10 * MS;
/// Time after a kill until the agent is told that something has not ended.
const STOPS_WITHIN: u64 = 2 * SECOND;
/// Time until a change of a storage or a network is found.
pub(crate) const PROBE: u64 = SECOND;

impl World {
    // ── Life and death ─────────────────────────────────────────────────────────────────────────────────────────────

    pub(crate) fn start_agent(&mut self, id: NodeId, life: u32) {
        let Some(node) = self.nodes.get_mut(&id) else { return self.counts.void += 1 };
        if node.life != life || node.agent.is_some() || node.left {
            return self.counts.void += 1;
        }
        self.counts.handled += 1;
        node.life += 1;
        // The first act of an agent is to end the helpers of the previous one, whatever they were doing.
        node.works.retain(|_, work| work.phase != WorkPhase::Starting);
        let machine = &self.machines[&node.site];
        let (run, facts) = (AgentRun(u64::from(node.life)), node.facts(self.layout.power_switch));
        if let Err(error) = node.journal.admits(node.generation) {
            return self.checks.violate(self.now, "Generation", format!("{id} does not start: {error}"));
        }
        let guard_found = node.guard.is_some();
        let config = Config { node: id, generation: node.generation, boot: machine.boot, run, facts, guard_found };
        let agent = Agent::new(config, node.journal.clone());
        let slot = node.guard.as_ref().map_or(GuardReport { alive: false, ..node.slot }, Guardian::slot);
        node.agent = Some(AgentProcess {
            agent,
            alarm: Alarm::default(),
            membership: None,
            session: None,
            welcomed: 0,
            rests_until: 0,
            pause: Backoff::default(),
            seeking: None,
            hint: None,
            hints: 0,
            tried: id.0 as usize,
            said: cluster::Moment(0),
            watch: Arc::default(),
        });
        self.say_agent(id, || "agent starts".to_owned());
        self.agent_input(id, Input::Tick);
        self.agent_input(id, Input::Guard(slot));
    }

    pub(crate) fn start_guard(&mut self, id: NodeId, life: u32) {
        let Some(node) = self.nodes.get_mut(&id) else { return self.counts.void += 1 };
        if node.guard_life != life || node.guard.is_some() {
            return self.counts.void += 1;
        }
        self.counts.handled += 1;
        node.guard_life += 1;
        let now = self.machines[&node.site].clock.lease(self.now);
        let guard = Guardian::restarted(node.slot, now);
        let slot = guard.slot();
        node.guard = Some(guard);
        node.guard_alarm = Alarm::default();
        self.guard_starts(id);
        self.show_slot(id, slot);
        self.guard_input(id, GuardInput::Tick);
    }

    /// Ends the agent's process. Some of its last writes may not have reached the disk.
    pub(crate) fn stop_agent(&mut self, id: NodeId, power: bool) -> bool {
        self.release_frozen(id, power);
        self.checks.agent_ends(id);
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let ran = node.agent.take().is_some();
        node.life += 1;
        node.agent_paused = false;
        let waiting = std::mem::take(&mut node.waiting);
        let kept = self.chance.below(node.unsynced.len() as u64 + 1) as usize;
        for (_, record) in node.unsynced.drain(..).take(kept) {
            node.journal.apply(&record);
        }
        self.counts.void += waiting.len() as u64;
        if ran {
            let notice = if power { SECOND + self.chance.below(2 * SECOND) } else { MS };
            self.break_sessions(|session| session.node == id, notice);
        }
        ran
    }

    /// Ends the guard's process. The kernel then ends every workload that must not outlive it.
    pub(crate) fn stop_guard(&mut self, id: NodeId) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let Some(guard) = node.guard.take() else { return false };
        node.guard_life += 1;
        node.guard_paused = None;
        self.counts.void += std::mem::take(&mut node.guard_waiting).len() as u64;
        let before = std::mem::replace(&mut node.slot, GuardReport { alive: false, ..guard.slot() });
        let slot = node.slot;
        self.counts.coverage.slot(&before, &slot);
        let ends: Vec<_> =
            node.works.iter().filter(|(_, work)| work.policy != OnQuorumLoss::Keep).map(|(key, _)| *key).collect();
        let boot = self.machines[&node.site].boot.0;
        let takes = node.hung_until.saturating_sub(self.now).max(MS);
        self.rules.ended_with_guard.extend(&ends);
        for (container, epoch) in ends {
            self.after(takes, WorldEvent::Hands { node: id, boot, act: Act::End { container, epoch } });
        }
        self.show_slot(id, slot);
        true
    }

    /// Ends everything on the node at once, without a message to anybody.
    pub(crate) fn node_loses_power(&mut self, id: NodeId) {
        self.stop_agent(id, true);
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.guard = None;
        node.guard_life += 1;
        node.guard_paused = None;
        node.tables = Default::default();
        self.counts.void += std::mem::take(&mut node.guard_waiting).len() as u64;
        node.slot = GuardReport::default();
        node.left = false;
        let works = std::mem::take(&mut node.works);
        for ((container, epoch), work) in works {
            if work.phase == WorkPhase::Alive {
                self.checks.ends(now, container, epoch, id, None);
                self.dark.insert(container, (epoch, now));
                self.note_run(id, container, epoch, "ends with its machine");
            }
        }
    }

    // ── The agent ──────────────────────────────────────────────────────────────────────────────────────────────────

    pub(crate) fn node_event(&mut self, id: NodeId, life: u32, what: ToNode) {
        let Some(node) = self.nodes.get_mut(&id) else { return self.counts.void += 1 };
        // Writes become durable even after the agent has ended.
        if let ToNode::JournalSynced { sequence } = what
            && life == node.life
        {
            while let Some((_, record)) = node.unsynced.pop_front_if(|(written, _)| *written <= sequence) {
                node.journal.apply(&record);
            }
        }
        let Some(process) = node.agent.as_mut().filter(|_| life == node.life) else { return self.counts.void += 1 };
        if node.agent_paused {
            return node.waiting.push(WorldEvent::Node { node: id, life, what });
        }
        self.counts.handled += 1;
        match what {
            ToNode::Wake { number } => match process.alarm.rings(number, self.now) {
                Ring::Now => self.agent_input(id, Input::Tick),
                Ring::Later(at) => self.at(at, WorldEvent::Node { node: id, life, what: ToNode::Wake { number } }),
                Ring::Void => {}
            },
            ToNode::Rested => self.seek_leader(id),
            ToNode::LoadTables => self.load_tables(id),
            ToNode::Disk(done) => self.disk_done(id, *done),
            ToNode::Reply(reply) => {
                if let Answer::Acknowledged(identity) = &reply.answer {
                    let now = self.machines[&node.site].clock.lease(self.now);
                    if !self.checks.heard(self.now, now, reply.member, &reply.echo, identity) {
                        *self.counts.transitions.entry("acknowledged too late").or_default() += 1;
                    }
                }
                self.agent_input(id, Input::Reply(reply));
            }
            ToNode::Accepted { link } => {
                let Some(session) = self.sessions.get(&link) else { return };
                let member = session.member;
                if process.seeking.take_if(|(sought, _)| *sought == link).is_some() && process.session.is_none() {
                    process.session = Some(link);
                    process.welcomed = self.now;
                    process.hint = None;
                    self.agent_input(id, Input::LeaderConnected { member });
                } else {
                    self.break_sessions_of(link);
                }
            }
            ToNode::Refused { link, hint } => {
                if process.seeking.take_if(|(sought, _)| *sought == link).is_some() {
                    process.hint = hint;
                    process.hints += 1;
                    // Two members that each take the other for the leader would otherwise send the agent back and forth
                    // for ever.
                    if hint.is_some() && process.hints < HINTS_MAX {
                        self.seek_leader(id);
                    }
                }
            }
            ToNode::Message { link, message } => {
                if process.session == Some(link) {
                    self.agent_input(id, Input::FromLeader(*message));
                }
            }
            ToNode::JournalSynced { sequence } => {
                if !self.agent_dies_at(id, AgentPoint::AfterPersist) {
                    self.agent_input(id, Input::JournalDurable { sequence });
                }
            }
            ToNode::Slot(says) => self.agent_input(id, Input::Guard(says)),
            ToNode::Looked { ask } => {
                let workloads = node.works.iter().map(|((container, epoch), work)| Workload {
                    container: *container,
                    epoch: *epoch,
                    incarnation: work.incarnation,
                    policy: work.policy,
                    shape: if matches!(work.phase, WorkPhase::Alive | WorkPhase::Paused) {
                        Shape::Alive
                    } else {
                        Shape::Remains
                    },
                });
                let workloads = workloads.collect();
                self.agent_input(id, Input::Found { ask, workloads });
            }
            ToNode::Finds => {
                let late_writes = self.images.late_writes_of(id);
                let fault: Arc<str> = if node.storage_lost_until > self.now { "it does not answer" } else { "" }.into();
                let found = |storage: &Arc<cluster::Storage>| {
                    (
                        storage.name.clone(),
                        StorageFinding { fault: fault.clone(), late_writes, ..StorageFinding::default() },
                    )
                };
                let storages = Arc::new(process.watch.storages.iter().map(found).collect());
                let fault: Arc<str> = if node.network_lost_until > self.now { "there is no bridge" } else { "" }.into();
                let found = |network: &WatchedNetwork| (network.name.clone(), fault.clone());
                let networks: BTreeMap<_, _> = process.watch.networks.iter().map(found).collect();
                let lost = networks.iter().filter(|(_, fault)| !fault.is_empty());
                let networks_lost = Arc::new(lost.map(|(network, _)| network.clone()).collect());
                let fault: Arc<str> = if self.programs.are_folders_gone { "it is not mounted" } else { "" }.into();
                let folders =
                    Arc::new(process.watch.folders.iter().map(|it| (it.name.clone(), fault.clone())).collect());
                let (templates, rechecked) = (self.site.inventory(id, &process.watch), process.watch.recheck);
                let (networks, live) = (Arc::new(networks), self.live_report(id));
                let report = NodeReport {
                    storages,
                    networks,
                    networks_lost,
                    live,
                    feature_level: cluster::level::NEWEST,
                    can_pause: true,
                    has_update_program: true,
                    folders,
                    templates,
                    rechecked,
                    runs_systems: true,
                    ..NodeReport::default()
                };
                self.agent_input(id, Input::Finds(Arc::new(report)));
            }
            ToNode::Probed { container, epoch, ask, well } => {
                let fault = (!well).then(|| "it does not answer".into());
                self.agent_input(id, Input::Probed { container, epoch, ask, fault });
            }
            ToNode::Happened { container, epoch, what } => {
                self.agent_input(id, Input::Happened { container, epoch, what: *what });
            }
        }
    }

    pub(crate) fn agent_input(&mut self, id: NodeId, input: Input) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let now = self.machines[&node.site].clock.lease(self.now);
        let Some(process) = &mut node.agent else { return };
        let effects = process.agent.handle(now, input);
        for effect in effects {
            if self.nodes.get(&id).is_none_or(|node| node.agent.is_none()) {
                return;
            }
            let point = match effect {
                Effect::Journal { .. } => Some(AgentPoint::BeforePersist),
                Effect::ToLeader(_) => Some(AgentPoint::BeforeWord),
                Effect::Start { .. } | Effect::Depart { .. } => Some(AgentPoint::BeforeStart),
                Effect::Stop { .. } => Some(AgentPoint::BeforeStop),
                _ => None,
            };
            if point.is_some_and(|point| self.agent_dies_at(id, point)) {
                return;
            }
            self.agent_orders(id, effect);
        }
    }

    /// Returns whether the agent dies at this point.
    fn agent_dies_at(&mut self, id: NodeId, point: AgentPoint) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let Some((wanted, left, down)) = &mut node.agent_crash else { return false };
        if *wanted != point {
            return false;
        }
        if *left > 0 {
            *left -= 1;
            return false;
        }
        let down = *down;
        node.agent_crash = None;
        self.say_agent(id, || format!("dies at {point:?}"));
        self.stop_agent(id, false);
        self.restart_agent(id, down);
        true
    }

    fn agent_orders(&mut self, id: NodeId, effect: Effect) {
        if let Effect::Deadline { incarnation, at: Some(at) } = effect {
            self.checks.deadline(self.now, id, incarnation, at);
        }
        if let Effect::Latch { incarnation } = effect {
            self.judge_end(id, incarnation);
        }
        if let Effect::Start { incarnation, .. } = effect {
            self.judge_order(id, incarnation);
        }
        if let Effect::Heartbeat { heartbeat, .. } = &effect {
            self.judge_heartbeat(id, heartbeat);
        }
        if let Effect::GuardTerms { kill, .. } = effect {
            let site = self.node_site(id);
            if let Some(machine) = self.machines.get_mut(&site) {
                machine.after_lease = Span(machine.after_lease.0.max(kill.0));
            }
        }
        if let Effect::Stop { container, epoch, grace } = effect {
            self.judge_stop_of_replica(container);
            self.before_stop(id, (container, epoch), grace);
        }
        if let Some(input) = Guardian::input_of(&effect) {
            return self.guard_input(id, input);
        }
        let node = self.nodes.get_mut(&id).expect("it just ordered this");
        let (life, site) = (node.life, node.site);
        let boot = self.machines[&site].boot.0;
        let hands = |act: Act| WorldEvent::Hands { node: id, boot, act };
        let process = node.agent.as_mut().expect("it just ordered this");
        match effect {
            Effect::Heartbeat { to, heartbeat } => {
                let to: Vec<MemberId> = match to {
                    Audience::Member(member) => vec![member],
                    Audience::Voters => match &process.membership {
                        Some(identity) => reached(&self.members, identity),
                        None => configured(&self.members),
                    },
                };
                let link = heartbeat_link(id, life);
                for member in to {
                    let there = self.member_site(member);
                    self.toss(site, there, Box::new(heartbeat), |heartbeat| WorldEvent::Mail {
                        member,
                        mail: Mail::Heartbeat { link, node: id, heartbeat },
                    });
                }
            }
            Effect::Membership(identity) => process.membership = Some(identity),
            Effect::ToLeader(message) => self.up_the_session(id, message),
            Effect::SeekLeader => {
                process.hints = 0;
                self.seek_leader(id);
            }
            Effect::Journal { sequence, record } => {
                node.unsynced.push_back((sequence, record));
                let took = self.jitter(2 * MS);
                self.after(took, WorldEvent::Node { node: id, life, what: ToNode::JournalSynced { sequence } });
            }
            Effect::ListWorkloads { ask } => {
                let took = self.jitter(MS);
                self.after(took, WorldEvent::Node { node: id, life, what: ToNode::Looked { ask } });
            }
            Effect::Start { container, epoch, incarnation, policy, spec } => {
                let latched = node.guard.as_ref().is_none_or(|guard| {
                    let slot = guard.slot();
                    policy != OnQuorumLoss::Keep && (slot.latched || slot.incarnation != incarnation)
                });
                let failing = node.fail_starts_until > self.now;
                if latched || failing || node.works.contains_key(&(container, epoch)) {
                    let reason = if failing { "the runtime does not work" } else { "the guard does not take it" };
                    let what = Happened::StartFailed { reason: reason.into() };
                    let happened = ToNode::Happened { container, epoch, what: Box::new(what) };
                    return self.after(MS, WorldEvent::Node { node: id, life, what: happened });
                }
                node.works.insert(
                    (container, epoch),
                    Work { incarnation, policy, phase: WorkPhase::Starting, job: spec.job.clone() },
                );
                self.will_start(id, (container, epoch), &spec);
                let took = self.runtime_jitter(CLAIM);
                self.after(took, hands(Act::Claim { container, epoch }));
            }
            Effect::Stop { container, epoch, grace } => {
                let (slow_until, slow) = node.slow_stops;
                let present = node.works.contains_key(&(container, epoch));
                let hung = node.hung_until.saturating_sub(self.now);
                if present && hung > STOPS_WITHIN {
                    let what = Box::new(Happened::StopFailed { reason: "its tasks do not end".into() });
                    let what = ToNode::Happened { container, epoch, what };
                    return self.after(STOPS_WITHIN, WorldEvent::Node { node: id, life, what });
                }
                let natural = if slow_until > self.now { slow } else { self.runtime_jitter(100 * MS) };
                let ends = if present { (natural.min(grace.0) + self.runtime_jitter(KILL)).max(hung) } else { 0 };
                let gone = ends + self.runtime_jitter(UNMOUNT);
                self.after(ends, hands(Act::End { container, epoch }));
                self.after(gone, hands(Act::Gone { container, epoch, tell: true }));
            }
            // Where nothing can be started, every probe fails.
            Effect::Probe { container, epoch, ask, probe } => {
                let well = node.fail_starts_until <= self.now && self.answers(id, (container, epoch), &probe.what);
                let what = ToNode::Probed { container, epoch, ask, well };
                self.after(MS, WorldEvent::Node { node: id, life, what });
            }
            Effect::Prepare { container, epoch, spec } => {
                let took = self.runtime_jitter(START);
                match spec.live.as_deref() {
                    Some(&LiveOrder::Receive { attempt }) => self.receive(id, (container, epoch), attempt, took),
                    _ => self.after(took, hands(Act::Prepared { container, epoch })),
                }
            }
            Effect::Depart { container, epoch, attempt, receiver, pause_max, .. } => {
                self.depart(id, (container, epoch), attempt, &receiver, pause_max);
            }
            Effect::Resume { container, epoch } => self.thaw_container(id, (container, epoch)),
            Effect::Unprepare { container, .. } => self.unprepare(id, container),
            Effect::KillPaused { spared, .. } => self.kill_paused(id, &spared),
            Effect::Thaw { incarnation, spared } => {
                self.kill_paused(id, &spared);
                self.guard_input(id, decide::GuardInput::Thaw { incarnation });
            }
            Effect::Resize { .. } => {}
            Effect::Abandon { container, epoch, .. } => self.abandon(id, (container, epoch)),
            Effect::Balance(order) => self.order_tables(id, order),
            Effect::Disk { container, epoch, disk, step } => self.disk_step(id, (container, epoch), &disk, step),
            Effect::Watch(watch) => {
                process.watch = watch;
                self.looks_around(id, LOOK);
                // An agent that has started during a loss also sees its end.
                let (node, now) = (&self.nodes[&id], self.now);
                for until in [node.storage_lost_until, node.network_lost_until].into_iter().filter(|it| *it > now) {
                    self.looks_around(id, until - now + LOOK);
                }
            }
            Effect::Farewell => {
                node.left = !self.healed;
                self.say_agent(id, || "agent has left and ends".to_owned());
                self.stop_agent(id, false);
                // After the healing phase the agent is started again.
                if self.healed {
                    self.restart_agent(id, SECOND / 2);
                }
            }
            Effect::Wake { at } => {
                let due = self.machines[&site].clock.when(at);
                if let Some(number) = process.alarm.set(due) {
                    self.at(due, WorldEvent::Node { node: id, life, what: ToNode::Wake { number } });
                }
            }
            Effect::Say(text) => self.say_agent(id, || text.clone()),
            Effect::SayAbout { container, epoch, text } => self.say_agent(id, || format!("{container} {epoch} {text}")),
            Effect::Deadline { .. } | Effect::GuardTerms { .. } | Effect::Latch { .. } | Effect::Mirrors(_) => {}
        }
    }

    /// Makes the agent that lives there then look at what it watches.
    pub(crate) fn looks_around(&mut self, id: NodeId, after: u64) {
        let Some(life) = self.nodes.get(&id).map(|node| node.life) else { return };
        self.after(after, WorldEvent::Node { node: id, life, what: ToNode::Finds });
    }

    pub(crate) fn say_agent(&mut self, id: NodeId, text: impl Fn() -> String) {
        if self.transcript.wants(Show::Agents) {
            self.note(Line { show: Show::Agents, text: format!("{id}: {}", text()) });
        }
    }
}
