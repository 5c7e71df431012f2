//! Simulates live migrations: a CRIU that can fail at every step, and the transfer between two agents.
//! The oracle MemoryOnce: each container counts in its volume how often it has gone on running, and its saved memory
//! holds the count of the moment at which it was frozen. Whenever memory is resumed, both must agree. Further oracles: MemoryKeepsSpec,
//! AttemptEnds and DrainedIsEmpty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::agent::WantedSpec;
use cluster::event::PlannedEvent;
use cluster::{
    BootId, ContainerId, Epoch, Event, Exit, Intent, LiveOrder, LiveReport, MemberId, NodeId, OnQuorumLoss, Receiver,
    Resources, Revision, Span,
};
use decide::Happened;
use serde::{Deserialize, Serialize};

use super::actions::{Action, Ask, Layout, Timed};
use super::clock::{MS, SECOND, SimTime};
use super::drains_and_groups::Planned;
use super::events::{Act, ToNode, WorldEvent};
use super::host::WorkPhase;
use super::net::Site;
use super::operator_schedule::passes;
use super::random::Chance;
use super::world::World;

/// Approximate time to save and send a container's memory.
const DUMP: u64 = 400 * MS;
/// Time until a source gives up on a target that does not answer.
const UNREACHABLE: u64 = SECOND;

const NO_ROOM: &str = "its target has no room for the memory";

type Key = (ContainerId, Epoch);

/// The behaviour of CRIU on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Criu {
    Works,
    /// The node cannot wait for memory.
    CannotReceive,
    Refuses,
    /// Ends in the middle of a dump, which costs the container.
    Crashes,
    /// Needs longer than the longest pause.
    Slow,
    /// The target gets everything, and its confirmation comes too late.
    Unconfirmed,
    /// Fails before any process has run.
    CannotRestore,
    /// Fails when the processes run already.
    FailsLate,
}

impl Criu {
    pub const NAMES: [(&str, Criu); 8] = [
        ("works", Criu::Works),
        ("cannot-receive", Criu::CannotReceive),
        ("refuses", Criu::Refuses),
        ("crashes", Criu::Crashes),
        ("is-slow", Criu::Slow),
        ("is-unconfirmed", Criu::Unconfirmed),
        ("cannot-restore", Criu::CannotRestore),
        ("fails-late", Criu::FailsLate),
    ];

    pub fn name(self) -> &'static str {
        Criu::NAMES.iter().find(|(_, criu)| *criu == self).map_or("", |(name, _)| name)
    }
}

#[derive(Default)]
pub(crate) struct Moves {
    /// Nodes that have CRIU.
    criu: BTreeMap<NodeId, Criu>,
    /// The newest epoch of each container that has run, and its count.
    areas: BTreeMap<ContainerId, (Epoch, u64)>,
    /// The attempt that a target waits for, and the life of the agent that waits.
    receivers: BTreeMap<(NodeId, ContainerId), (Revision, u32)>,
    frozen: BTreeMap<(NodeId, Key), Departure>,
    images: BTreeMap<(NodeId, ContainerId), Image>,
    /// Starts that are to resume the memory of an attempt.
    resuming: BTreeMap<(NodeId, ContainerId), (Epoch, Revision)>,
    /// The size with which each epoch was started.
    sizes: BTreeMap<Key, Resources>,
    /// Containers whose current handover has reached its handoff.
    handed_off: BTreeSet<ContainerId>,
}

#[derive(Clone, Copy)]
struct Departure {
    attempt: Revision,
    target: NodeId,
    pause_max: Span,
}

#[derive(Clone, Copy)]
struct Image {
    attempt: Revision,
    count: u64,
    boot: BootId,
}

/// The result of a start as far as CRIU decides it.
pub(crate) enum Begins {
    Well,
    Not(Happened),
    /// Its processes run, and the start is reported as failed.
    ButFails,
}

/// The container whose spec changes during its moves.
pub(super) const MOVER: &str = "mover";

/// In some seeds the nodes have CRIU, containers move often, and CRIU fails now and then.
pub(crate) fn live_moves(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(4) {
        return;
    }
    let nodes = layout.nodes();
    let mut add = |at: SimTime, action: Action| schedule.push(Timed { at, action });
    nodes.iter().for_each(|node| add(MS, Action::Criu(*node, Criu::Works)));
    add(2 * SECOND, Action::Ask { client: 0, ask: Ask::PreferLive });
    let mover: Arc<str> = MOVER.into();
    let create = Ask::Create { name: mover.clone(), memory_mib: 64, policy: OnQuorumLoss::Stop, preferred: None };
    add(2 * SECOND, Action::Ask { client: 0, ask: create });
    let mut at = 3 * SECOND;
    while passes(chance, &mut at, 4 * SECOND, length) {
        let client = chance.below(u64::from(layout.clients)) as u32;
        // The histories of the others do not expect a change of their spec.
        let fault = chance.below(11);
        let name =
            if fault == 6 || chance.one_in(2) { mover.clone() } else { format!("c-{}", chance.within(1..=6)).into() };
        let (node, during) = (*chance.pick(&nodes), at + chance.below(2 * DUMP));
        let (asks, rehearse) = (|ask| Action::Ask { client, ask }, Ask::Planned(Planned::Rehearse(name.clone())));
        let rehearses = fault == 4 || chance.one_in(8);
        add(at, asks(if rehearses { rehearse.clone() } else { Ask::Move { name: name.clone(), to: None } }));
        match fault {
            0 | 1 | 8 => {
                let criu = chance.pick(&Criu::NAMES).1;
                add(at, Action::Criu(node, criu));
                add(at + if criu == Criu::Slow { 12 } else { 3 } * SECOND, Action::Criu(node, Criu::Works));
            }
            // The source repeats the end of one attempt, because it hears late that the next has begun.
            4 => {
                add(at, Action::Criu(node, Criu::Refuses));
                add(at + 2 * DUMP, asks(rehearse));
                add(at + SECOND, Action::Criu(node, Criu::Works));
                for (member, to) in layout.members().into_iter().flat_map(|it| nodes.iter().map(move |to| (it, *to))) {
                    add(at + DUMP / 2, Action::Slow(member, to, 1_200 * MS));
                    add(at + 2 * SECOND, Action::Slow(member, to, 0));
                }
            }
            5 => add(at + SECOND, Action::Exit { at: node, code: 1 }),
            6 => add(at - 100 * MS, asks(Ask::Apply { name, memory_mib: 64 + chance.below(8), restart: false })),
            7 => {
                add(at, asks(Ask::Drain(node)));
                add(during, asks(Ask::Maintain(node)));
                add(at + 2 * SECOND, asks(Ask::Return(node)));
            }
            2 => add(during, Action::KillAgent { at: node, down: chance.within(10 * MS..=SECOND) }),
            3 if chance.one_in(2) => {
                add(during, Action::Isolate(node));
                add(during + chance.within(SECOND..=6 * SECOND), Action::Rejoin(node));
            }
            _ => {}
        }
    }
}

impl World {
    pub(crate) fn set_criu(&mut self, at: Site, criu: Criu) -> bool {
        let Some(id) = self.machines.get(&at).and_then(|machine| machine.node) else { return false };
        if self.moves.criu.insert(id, criu).is_none() {
            self.looks_around(id, MS);
        }
        true
    }

    pub(crate) fn live_report(&self, id: NodeId) -> Arc<LiveReport> {
        Arc::new(LiveReport { works: self.moves.criu.contains_key(&id), ..LiveReport::default() })
    }

    fn criu(&self, id: NodeId) -> Criu {
        self.moves.criu.get(&id).copied().unwrap_or(Criu::Works)
    }

    fn boot_of(&self, id: NodeId) -> BootId {
        self.machines[&self.node_site(id)].boot
    }

    pub(crate) fn tell_agent(&mut self, id: NodeId, after: u64, (container, epoch): Key, what: Happened) {
        let Some(life) = self.nodes.get(&id).map(|node| node.life) else { return };
        let what = ToNode::Happened { container, epoch, what: Box::new(what) };
        self.after(after, WorldEvent::Node { node: id, life, what });
    }

    /// The target gets ready for an attempt. The ticket names the node.
    pub(crate) fn receive(&mut self, id: NodeId, key: Key, attempt: Revision, takes: u64) {
        if self.criu(id) == Criu::CannotReceive {
            return self.tell_agent(
                id,
                takes,
                key,
                Happened::NotLive { attempt, reason: NO_ROOM.into(), refused: false },
            );
        }
        self.moves.receivers.insert((id, key.0), (attempt, self.nodes[&id].life));
        let receiver = Receiver { address: format!("{id}:7442").into(), key: [0; 64].into(), ticket: id.0.into() };
        self.tell_agent(id, takes, key, Happened::Receiving { attempt, receiver });
    }

    pub(crate) fn unprepare(&mut self, id: NodeId, container: ContainerId) {
        if self.moves.receivers.remove(&(id, container)).is_some() {
            self.moves.images.remove(&(id, container));
        }
    }

    /// Whether the target takes the memory now.
    fn reaches(&self, id: NodeId, container: ContainerId, Departure { attempt, target, .. }: Departure) -> bool {
        let Some(node) = self.nodes.get(&target).filter(|node| node.agent.is_some() && !node.agent_paused) else {
            return false;
        };
        let (here, there) = (self.node_site(id), node.site);
        self.machines[&there].lives()
            && !(self.net.is_cut(here, there) || self.net.is_cut(there, here))
            && self.moves.receivers.get(&(target, container)) == Some(&(attempt, node.life))
    }

    pub(crate) fn depart(&mut self, id: NodeId, key: Key, attempt: Revision, receiver: &Receiver, pause_max: Span) {
        let departure = Departure { attempt, target: NodeId(receiver.ticket as u64), pause_max };
        if !self.reaches(id, key.0, departure) {
            let reason = "the target does not answer".into();
            return self.tell_agent(id, UNREACHABLE, key, Happened::NotLive { attempt, reason, refused: false });
        }
        self.moves.frozen.insert((id, key), departure);
        self.note_run(id, key.0, key.1, "is frozen");
        let takes = if self.criu(id) == Criu::Slow { pause_max.0 } else { self.runtime_jitter(DUMP) };
        let act = Act::Dumped { container: key.0, epoch: key.1, attempt };
        self.after(takes, WorldEvent::Hands { node: id, boot: self.boot_of(id).0, act });
    }

    pub(crate) fn dumped(&mut self, id: NodeId, key @ (container, epoch): Key, attempt: Revision) {
        let Some(departure) = self.moves.frozen.get(&(id, key)).copied().filter(|it| it.attempt == attempt) else {
            return;
        };
        let is_alive = self.nodes[&id].works.get(&key).is_some_and(|work| work.phase == WorkPhase::Alive);
        let (reason, refused) = match self.criu(id) {
            Criu::Crashes => {
                self.moves.frozen.remove(&(id, key));
                // It happens at once, without the agenda, and counts like every happening.
                self.counts.scheduled += 1;
                self.hands(id, self.boot_of(id).0, Act::End { container, epoch });
                return self.tell_agent(id, MS, key, Happened::Exited { exit: Exit::Signal(9) });
            }
            _ if !is_alive => ("its processes were not found".to_owned(), false),
            _ if !self.reaches(id, container, departure) => ("the transfer broke off".to_owned(), false),
            _ if self.nodes[&id].storage_lost_until > self.now => ("its processes did not freeze".to_owned(), true),
            Criu::Refuses => ("criu refuses".to_owned(), true),
            Criu::Slow => (format!("it took longer than {}", departure.pause_max), true),
            criu @ (Criu::Works | Criu::CannotReceive | Criu::Unconfirmed | Criu::CannotRestore | Criu::FailsLate) => {
                let count = self.moves.areas.get(&container).map_or(0, |(_, count)| *count);
                for node in [id, departure.target] {
                    self.moves.images.insert((node, container), Image { attempt, count, boot: self.boot_of(node) });
                }
                if criu != Criu::Unconfirmed {
                    return self.tell_agent(id, MS, key, Happened::Sent { attempt });
                }
                ("the target has not confirmed its memory in time".to_owned(), true)
            }
        };
        self.thaw_container(id, key);
        self.tell_agent(id, MS, key, Happened::NotLive { attempt, reason: reason.into(), refused });
    }

    /// Lets a frozen container run on.
    pub(crate) fn thaw_container(&mut self, id: NodeId, key: Key) {
        let is_alive = self.nodes[&id].works.get(&key).is_some_and(|work| work.phase == WorkPhase::Alive);
        if self.moves.frozen.remove(&(id, key)).is_some() && is_alive {
            self.moves.images.remove(&(id, key.0));
            self.counts_on(key);
            self.note_run(id, key.0, key.1, "is thawed");
        }
    }

    /// A frozen container is killed as it is, unless it has time to end in order.
    pub(crate) fn before_stop(&mut self, id: NodeId, key: Key, grace: Span) {
        if grace > Span::ZERO {
            self.thaw_container(id, key);
        }
        self.moves.frozen.remove(&(id, key));
    }

    /// The containers that an agent had frozen run on when it ends, unless the power is gone too.
    pub(crate) fn release_frozen(&mut self, id: NodeId, power: bool) {
        let own: Vec<Key> = self.moves.frozen.keys().filter(|(node, _)| *node == id).map(|(_, key)| *key).collect();
        for key in own {
            self.before_stop(id, key, if power { Span::ZERO } else { Span(1) });
        }
    }

    /// Checks MemoryKeepsSpec: processes that are resumed still have the spec with which they were started.
    pub(crate) fn will_start(&mut self, id: NodeId, key @ (container, epoch): Key, wanted: &WantedSpec) {
        let size = wanted.spec.resources;
        self.moves.sizes.insert(key, size);
        let Some(&LiveOrder::Resume { attempt }) = wanted.live.as_deref() else { return };
        self.moves.resuming.insert((id, container), (epoch, attempt));
        if let Some(before) = self.moves.sizes.get(&(container, Epoch(epoch.0 - 1))).filter(|before| **before != size) {
            let what = format!("{container} {epoch} has {size}, and resumes memory that was started with {before}");
            self.checks.violate(self.now, "MemoryKeepsSpec", what);
        }
    }

    /// Judges the entry behind these events. AttemptEnds: a source can end only an attempt that it was told to make.
    /// DrainedIsEmpty: a node that may be switched off runs nothing that the cluster counts on.
    pub(crate) fn judge_moves(&mut self, member: MemberId, events: &[Event]) {
        for event in events {
            let ended = match event {
                Event::HandoverBegun { container, .. } => {
                    self.moves.handed_off.remove(container);
                    None
                }
                Event::HandoffBegun { container, .. } => {
                    self.moves.handed_off.insert(*container);
                    None
                }
                Event::HandoverAborted { container, reason, .. } => {
                    (reason.to_string().starts_with("the live migration failed")
                        && !reason.to_string().ends_with(NO_ROOM))
                    .then_some(container)
                }
                Event::Planned(PlannedEvent::Rehearsed { container, .. }) => Some(container),
                Event::NodeIntentChanged { node, .. } => {
                    self.judge_maintenance(member, *node);
                    None
                }
                _ => None,
            };
            if let Some(container) = ended.filter(|container| !self.moves.handed_off.contains(container)) {
                let what = format!("the source of {container} has ended an attempt before its handoff");
                self.checks.violate(self.now, "AttemptEnds", what);
            }
        }
    }

    fn judge_maintenance(&mut self, member: MemberId, id: NodeId) {
        let Some(state) = self.process(member).and_then(|process| process.replica.state()) else { return };
        let (Some(node), Some(host)) = (state.node(id), self.nodes.get(&id)) else { return };
        let counts = |(container, epoch): &&Key| {
            state
                .container(*container)
                .and_then(|it| it.assignment())
                .is_some_and(|it| (it.node, it.epoch) == (id, *epoch))
        };
        let left = host.works.keys().find(counts).filter(|_| matches!(node.intent, Intent::Maintenance { .. }));
        if let Some(&(container, epoch)) = left {
            self.checks.violate(
                self.now,
                "DrainedIsEmpty",
                format!("{id} is in maintenance, and has {container} {epoch}"),
            );
        }
    }

    /// The processes of an epoch are about to run.
    pub(crate) fn begins(&mut self, id: NodeId, key @ (container, epoch): Key) -> Begins {
        self.moves.receivers.remove(&(id, container));
        let image = self.moves.images.remove(&(id, container));
        let Some((_, attempt)) = self.moves.resuming.remove(&(id, container)).filter(|(of, _)| *of == epoch) else {
            self.counts_on(key);
            return Begins::Well;
        };
        let Some(image) = image.filter(|image| image.attempt == attempt && image.boot == self.boot_of(id)) else {
            return Begins::Not(Happened::NotResumed { reason: "its memory is not on this node".into() });
        };
        if self.nodes[&id].storage_lost_until > self.now {
            return Begins::Not(Happened::NotResumed { reason: "its storage does not answer".into() });
        }
        if self.criu(id) == Criu::CannotRestore {
            return Begins::Not(Happened::NotResumed { reason: "criu cannot restore it".into() });
        }
        let (newest, count) = self.moves.areas.get(&container).copied().unwrap_or_default();
        // An epoch that is not the newest runs only on a machine that stood still, which other oracles judge.
        if count != image.count && epoch > newest {
            let what =
                format!("{container} {epoch} resumes memory that counts {}, and its area counts {count}", image.count);
            self.checks.violate(self.now, "MemoryOnce", what);
        }
        self.counts_on(key);
        if self.criu(id) == Criu::FailsLate { Begins::ButFails } else { Begins::Well }
    }

    fn counts_on(&mut self, (container, epoch): Key) {
        let (newest, count) = self.moves.areas.entry(container).or_default();
        if epoch >= *newest {
            (*newest, *count) = (epoch, *count + 1);
        }
    }
}
