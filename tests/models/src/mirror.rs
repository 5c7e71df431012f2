//! Models a container's two copies on DRBD 8.4, where the replicated log alone says which copy may be promoted
//! (docs/internals/design/volumes.md). Any number of epochs, power cuts, broken links and agent restarts may happen, and one disk may
//! fail and work again after a reboot. Commands reach the log at any later time.
//!
//! The log has the set `current`, a version, and `is_open`, which says that the copies may be connected.
//!
//! - `Alone` makes its sender the only current copy, and closes the pair. A node needs it to write without its peer.
//! - `Open` opens the pair. A current copy needs it before it connects.
//! - `Rejoined` makes both copies current.
//! - `Seal` records that its sender has every write, so that it can send `Alone` even after a reboot.
//! - `Release` makes the copy of a node that leaves stale while the pair is connected.
//!
//! DRBD acknowledges a write that either disk has taken, and a disk that fails calls no handler. So while the pair is open,
//! even the only current copy may be stale.

use stateright::{Model, Property};

use crate::{RuleSet, Rules};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Rule {
    OnlyCurrentIsPromoted,
    AloneOnlyInOpenEpoch,
    /// The agent lets a frozen primary go on only when its `Alone` is committed.
    WaitsForAlone,
    /// The agent runs `disconnect --force` before it reads its disk state for `Alone`.
    DisconnectsBeforeAlone,
    AloneChecksVersion,
    /// While the pair is open, `Alone` needs a disk that is up to date.
    UpToDateWhileOpen,
    OpenedBeforeConnect,
    /// Each `Alone` changes DRBD's shared secret, and a copy outside `current` takes the new one only as a secondary.
    /// Otherwise a frozen primary that has lost its epoch would go on as soon as it connects.
    NewSecretAfterAlone,
    /// The agent reads the version first, and then sees both disks connected and up to date.
    RejoinedChecksVersion,
    /// A frozen primary that has lost its epoch runs `detach --force` before `resume-io`.
    LoserFailsItsWrites,
    /// Only a copy outside `current` connects with `--discard-my-data`.
    OnlyStaleDiscards,
    /// `Open` ends the seal of its sender.
    SealEndsBeforeConnect,
    /// A primary disconnects without a freeze only from a stale peer, and only if no `Rejoined` can count any more.
    ReleasedBeforeParting,
    /// A current copy sends `Release` only while it sees both disks connected and up to date.
    ReleaseNeedsEqualCopies,
}

impl Rules for Rule {
    const ALL: &'static [Rule] = &[
        Rule::OnlyCurrentIsPromoted,
        Rule::AloneOnlyInOpenEpoch,
        Rule::WaitsForAlone,
        Rule::DisconnectsBeforeAlone,
        Rule::AloneChecksVersion,
        Rule::UpToDateWhileOpen,
        Rule::OpenedBeforeConnect,
        Rule::NewSecretAfterAlone,
        Rule::RejoinedChecksVersion,
        Rule::LoserFailsItsWrites,
        Rule::OnlyStaleDiscards,
        Rule::SealEndsBeforeConnect,
        Rule::ReleasedBeforeParting,
        Rule::ReleaseNeedsEqualCopies,
    ];

    fn bit(self) -> u32 {
        1 << self as u8
    }
}

#[derive(Clone, Copy)]
pub struct Mirror {
    pub rules: RuleSet<Rule>,
    /// Copies are also sealed and released, which makes for many more states.
    pub leaves: bool,
}

/// Epochs and versions are not counted. A command under way notes whether its own are still the log's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    nodes: [Node; 2],
    is_connected: bool,
    current: [bool; 2],
    is_open: bool,
    sealed: [bool; 2],
    /// The node of the open epoch.
    holder: Option<usize>,
    /// The `Alone` of each node that is under way.
    alone: [Option<Alone>; 2],
    /// A `Rejoined` is under way, and whether its version is still the log's.
    rejoined: Option<bool>,
    /// The node whose `Release` is under way for this version. It cannot outlast the agent that leaves.
    release: Option<usize>,
    has_disk_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    has_power: bool,
    disk: Disk,
    is_attached: bool,
    /// Its disk has every acknowledged write.
    has_all: bool,
    /// Its disk has a UUID of DRBD that the peer's lacks, so it is the source of the next resync.
    is_ahead: bool,
    role: Role,
    listens: bool,
    has_old_secret: bool,
    discards: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Disk {
    /// The target of a resync.
    Inconsistent,
    /// It has not been compared with its peer since it was attached, whatever DRBD concludes from its metadata.
    Consistent,
    UpToDate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Secondary,
    Primary,
    /// A primary whose link has broken. Its writes wait.
    Frozen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Alone {
    has_version: bool,
    has_epoch: bool,
    is_up_to_date: bool,
    /// The agent that sent it still waits for the answer.
    is_awaited: bool,
    /// It is a `Seal` instead.
    is_seal: bool,
}

/// The number names a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Assign(usize),
    /// The epoch is closed, or a receipt covers it. Its primary may not know.
    Close,
    PromoteConnected(usize),
    SendAlone(usize),
    AloneArrives(usize),
    SendSeal(usize),
    SealArrives(usize),
    SendRelease(usize),
    Release(usize),
    /// The primary disconnects and writes on.
    Part(usize),
    GoOnWithoutAsking(usize),
    Write(usize),
    /// A frozen primary's own disk takes a write that is not acknowledged.
    StrayWrite(usize),
    Demote(usize),
    Listen(usize),
    Connect,
    ResyncEnds,
    SendRejoined,
    RejoinedArrives,
    LinkBreaks,
    AgentRestarts(usize),
    PowerCut(usize),
    Boot(usize),
    DiskFails(usize),
}

impl Node {
    fn has(&self, disk: Disk) -> bool {
        self.is_attached && self.disk == disk
    }

    fn attach(&mut self) {
        self.disk = if self.disk == Disk::UpToDate { Disk::Consistent } else { self.disk };
        (self.role, self.listens, self.discards) = (Role::Secondary, false, false);
    }
}

impl State {
    fn raise_version(&mut self) {
        self.alone.iter_mut().flatten().for_each(|alone| alone.has_version = false);
        (self.rejoined, self.release) = (self.rejoined.map(|_| false), None);
    }

    fn break_link(&mut self) {
        if std::mem::take(&mut self.is_connected) {
            self.nodes.iter_mut().filter(|it| it.role == Role::Primary).for_each(|it| it.role = Role::Frozen);
        }
    }

    fn stop_waiting(&mut self, node: usize) {
        self.alone[node].iter_mut().for_each(|alone| alone.is_awaited = false);
    }

    fn is_waiting(&self, node: usize) -> bool {
        self.alone[node].is_some_and(|alone| alone.is_awaited)
    }

    /// Returns the copy from which a primary reads.
    fn source_of(&self, node: usize) -> Option<&Node> {
        let copies = [Some(&self.nodes[node]), self.is_connected.then_some(&self.nodes[1 - node])];
        copies.into_iter().flatten().find(|copy| copy.has(Disk::UpToDate))
    }

    fn write(&mut self, node: usize) {
        let takes = [0, 1].map(|it| self.nodes[it].is_attached && (it == node || self.is_connected));
        for (at, copy) in self.nodes.iter_mut().enumerate() {
            copy.has_all &= takes[at];
            copy.is_ahead |= takes[at] && !takes[1 - at];
        }
    }

    /// Follows DRBD's handshake. Returns `None` if that drops the connection.
    fn connect(&mut self) -> Option<()> {
        let [one, other] = self.nodes;
        let is_behind = |own: Node, peer: Node| match (own.disk, peer.disk) {
            (Disk::Inconsistent, _) | (_, Disk::Inconsistent) => own.disk == Disk::Inconsistent,
            _ => peer.is_ahead && (!own.is_ahead || own.discards && !peer.discards),
        };
        let compares = one.is_attached && other.is_attached;
        let targets = [is_behind(one, other), is_behind(other, one)].map(|is_behind| is_behind && compares);
        let is_split = compares && one.is_ahead && other.is_ahead && targets == [false; 2];
        let is_primary = self.nodes.map(|it| it.role != Role::Secondary);
        // A primary without a disk takes only a peer with the UUID that it has exposed (`receive_uuids` in drbd_receiver.c).
        let refuses = |it: usize| targets[it] || !self.nodes[it].is_attached && (one.is_ahead || other.is_ahead);
        if is_split || is_primary == [true; 2] || (0..2).any(|it| is_primary[it] && refuses(it)) {
            return None;
        }
        for (node, is_target) in self.nodes.iter_mut().zip(targets) {
            if is_target {
                (node.disk, node.has_all, node.is_ahead) = (Disk::Inconsistent, false, false);
            } else if node.has(Disk::Consistent) {
                node.disk = Disk::UpToDate;
            }
            node.role = if node.role == Role::Frozen { Role::Primary } else { node.role };
            node.discards = false;
        }
        self.is_connected = true;
        Some(())
    }
}

impl Mirror {
    fn unless(&self, rule: Rule, holds: bool) -> bool {
        holds || !self.rules.has(rule)
    }

    fn alone_arrives(&self, state: &mut State, node: usize) -> Option<()> {
        let alone = state.alone[node].take_if(|it| !it.is_seal)?;
        let is_accepted = self.unless(Rule::OnlyCurrentIsPromoted, state.current[node])
            && self.unless(Rule::AloneOnlyInOpenEpoch, alone.has_epoch)
            && self.unless(Rule::AloneChecksVersion, alone.has_version)
            && self.unless(Rule::UpToDateWhileOpen, alone.is_up_to_date || !state.is_open || state.sealed[node]);
        if is_accepted {
            (state.current, state.is_open, state.sealed) = ([node == 0, node == 1], false, [false; 2]);
            state.raise_version();
            state.nodes.iter_mut().for_each(|it| it.has_old_secret = self.rules.has(Rule::NewSecretAfterAlone));
            let own = &mut state.nodes[node];
            if alone.is_awaited && !state.is_connected && own.is_attached {
                (own.role, own.disk, own.is_ahead) = (Role::Primary, Disk::UpToDate, true);
            }
        }
        Some(())
    }
}

impl Model for Mirror {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let (disk, role) = (Disk::UpToDate, Role::Secondary);
        let node = Node {
            has_power: true,
            disk,
            is_attached: true,
            has_all: true,
            is_ahead: false,
            role,
            listens: true,
            has_old_secret: false,
            discards: false,
        };
        let (holder, alone, rejoined, has_disk_failed, sealed, release) = Default::default();
        let (nodes, current) = ([node; 2], [true; 2]);
        vec![State {
            nodes,
            is_connected: true,
            current,
            is_open: true,
            sealed,
            release,
            holder,
            alone,
            rejoined,
            has_disk_failed,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let both = |holds: &dyn Fn(&Node) -> bool| state.nodes.iter().all(holds);
        let mut possible = vec![
            (Step::Close, state.holder.is_some()),
            (
                Step::Connect,
                !state.is_connected && both(&|it| it.listens && it.has_old_secret == state.nodes[0].has_old_secret),
            ),
            (Step::ResyncEnds, state.is_connected && both(&|it| it.is_attached)),
            (Step::SendRejoined, state.is_connected && both(&|it| it.has(Disk::UpToDate))),
            (Step::RejoinedArrives, state.rejoined.is_some()),
            (Step::LinkBreaks, state.is_connected),
        ];
        for (node, own) in state.nodes.iter().enumerate() {
            let (holds, is_idle) = (state.holder == Some(node), own.has_power && !state.is_waiting(node));
            let (is_secondary, is_frozen) = (own.role == Role::Secondary, own.role == Role::Frozen);
            let may_hold = self.unless(Rule::OnlyCurrentIsPromoted, state.current[node]);
            let has_files = own.is_attached && own.disk != Disk::Inconsistent;
            let may_listen = self.unless(Rule::NewSecretAfterAlone, is_secondary || state.current[node]);
            let may_join = state.is_connected && own.has(Disk::UpToDate) && both(&|it| it.role == Role::Secondary);
            let may_seal = own.has(Disk::UpToDate) && state.current == [true; 2] && !state.sealed[node];
            let is_released = !state.current[1 - node] && state.rejoined != Some(true);
            let may_part = own.role == Role::Primary && self.unless(Rule::ReleasedBeforeParting, is_released);
            let is_equal = state.is_connected && both(&|it| it.has(Disk::UpToDate));
            let may_release = self.unless(Rule::ReleaseNeedsEqualCopies, is_equal || !state.current[node]);
            let of_leaving = [
                (Step::SendSeal(node), is_idle && is_secondary && may_seal && state.alone[node].is_none()),
                (Step::SealArrives(node), true),
                (Step::SendRelease(node), is_idle && is_secondary && may_release),
                (Step::Release(node), state.release == Some(node) && state.holder == Some(1 - node)),
                (Step::Part(node), state.is_connected && own.has(Disk::UpToDate) && may_part),
            ];
            possible.extend(of_leaving.into_iter().filter(|_| self.leaves));
            possible.extend([
                (Step::Assign(node), state.holder.is_none() && is_secondary && is_idle && may_hold),
                (Step::PromoteConnected(node), holds && may_join),
                (Step::SendAlone(node), is_idle && has_files && (is_frozen || holds && is_secondary)),
                (Step::AloneArrives(node), true),
                (Step::GoOnWithoutAsking(node), is_frozen && !self.rules.has(Rule::WaitsForAlone)),
                (Step::Write(node), own.role == Role::Primary && state.source_of(node).is_some()),
                (Step::StrayWrite(node), is_frozen && own.has(Disk::UpToDate)),
                (Step::Demote(node), !is_secondary && !holds),
                (Step::Listen(node), is_idle && may_listen && (!own.listens || own.has_old_secret)),
                (Step::AgentRestarts(node), state.is_waiting(node)),
                (Step::PowerCut(node), own.has_power),
                (Step::Boot(node), !own.has_power),
                (Step::DiskFails(node), own.is_attached && !state.has_disk_failed),
            ]);
        }
        steps.extend(possible.into_iter().filter(|(_, is_possible)| *is_possible).map(|(step, _)| step));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Assign(node) => next.holder = Some(node),
            Step::Close => {
                next.holder = None;
                next.alone.iter_mut().flatten().for_each(|alone| alone.has_epoch = false);
            }
            Step::PromoteConnected(node) | Step::GoOnWithoutAsking(node) => {
                next.nodes[node].role = Role::Primary;
                next.release.take_if(|it| *it == node);
            }
            Step::SendAlone(node) | Step::SendSeal(node) => {
                if self.rules.has(Rule::DisconnectsBeforeAlone) {
                    next.break_link();
                    next.nodes[node].listens = false;
                }
                let (has_epoch, is_up_to_date) = (state.holder == Some(node), state.nodes[node].has(Disk::UpToDate));
                next.alone[node] = Some(Alone {
                    has_version: true,
                    has_epoch,
                    is_up_to_date,
                    is_awaited: true,
                    is_seal: step == Step::SendSeal(node),
                });
            }
            Step::AloneArrives(node) => self.alone_arrives(&mut next, node)?,
            Step::SealArrives(node) => {
                let seal = next.alone[node].take_if(|it| it.is_seal)?;
                next.sealed[node] |= state.is_open && state.current[node] && seal.has_version && seal.is_up_to_date;
            }
            Step::SendRelease(node) => next.release = Some(node),
            Step::Release(node) => {
                (next.current[node], next.sealed) = (false, [false; 2]);
                next.raise_version();
            }
            Step::Part(node) => (next.is_connected, next.nodes[node].listens) = (false, false),
            Step::Write(node) => next.write(node),
            Step::StrayWrite(node) => next.nodes[node].is_ahead = true,
            Step::Demote(node) => {
                next.stop_waiting(node);
                if state.nodes[node].role == Role::Frozen {
                    if !self.rules.has(Rule::LoserFailsItsWrites) && state.source_of(node).is_some() {
                        next.write(node);
                    }
                    next.nodes[node].attach();
                }
                next.nodes[node].role = Role::Secondary;
            }
            Step::Listen(node) => {
                if state.current[node] && self.rules.has(Rule::OpenedBeforeConnect) {
                    next.is_open = true;
                    next.sealed[node] &= !self.rules.has(Rule::SealEndsBeforeConnect);
                    next.raise_version();
                }
                let own = &mut next.nodes[node];
                let is_stale = match self.rules.has(Rule::OnlyStaleDiscards) {
                    true => !state.current[node],
                    false => state.holder != Some(node),
                };
                (own.listens, own.has_old_secret, own.discards) =
                    (true, false, is_stale && own.role == Role::Secondary);
            }
            Step::Connect => next.connect()?,
            Step::ResyncEnds => {
                let has_all = state.nodes.iter().find(|it| it.disk == Disk::UpToDate)?.has_all;
                state.nodes.iter().find(|it| it.disk == Disk::Inconsistent)?;
                next.nodes
                    .iter_mut()
                    .for_each(|it| (it.disk, it.has_all, it.is_ahead) = (Disk::UpToDate, has_all, false));
            }
            Step::SendRejoined => next.rejoined = Some(true),
            Step::RejoinedArrives => {
                if self.unless(Rule::RejoinedChecksVersion, next.rejoined.take()?) {
                    (next.current, next.is_open) = ([true; 2], true);
                }
            }
            Step::LinkBreaks => next.break_link(),
            Step::AgentRestarts(node) => next.stop_waiting(node),
            Step::PowerCut(node) => {
                next.break_link();
                next.stop_waiting(node);
                let own = &mut next.nodes[node];
                own.attach();
                (own.has_power, own.is_attached) = (false, false);
            }
            Step::Boot(node) => (next.nodes[node].has_power, next.nodes[node].is_attached) = (true, true),
            Step::DiskFails(node) => (next.nodes[node].is_attached, next.has_disk_failed) = (false, true),
        }
        Some(next).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Mirror>> {
        fn serves(state: &State, node: usize) -> bool {
            state.holder == Some(node) && state.nodes[node].role == Role::Primary
        }
        vec![
            Property::always("NoStalePrimary", |_, state: &State| {
                (0..2).all(|node| !serves(state, node) || state.source_of(node).is_none_or(|copy| copy.has_all))
            }),
            Property::always("OneCopyHasAll", |_, state: &State| state.nodes.iter().any(|copy| copy.has_all)),
            Property::always("HolderStaysCurrent", |_, state: &State| {
                state.holder.is_none_or(|node| state.current[node])
            }),
            Property::sometimes("taken over beside a frozen primary", |_, state: &State| {
                serves(state, 1) && state.nodes[0].role == Role::Frozen
            }),
            Property::sometimes("either copy may start alone after a power cut", |model: &Mirror, state: &State| {
                !model.leaves || state.sealed == [true; 2] && state.nodes.iter().all(|it| !it.has_power)
            }),
            Property::sometimes("a stray write is discarded", |_, state: &State| {
                state.nodes[0].discards && state.nodes.iter().all(|it| it.is_ahead && it.listens)
            }),
            Property::sometimes("the only current copy is stale", |_, state: &State| {
                state.current == [true, false] && !state.nodes[0].has_all
            }),
        ]
    }
}
