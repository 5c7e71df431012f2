//! Checks whether the remaining nodes could take over the containers of lost nodes, by rehearsing the planner's own
//! failover on a copy of the state.
//! Returns the first loss after which a container of class `guaranteed` finds no room, and for each node what its loss
//! would mean. Containers that no other node may run, whatever room it has, are bound to their node: its loss is not
//! covered, but no request is refused for that.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use super::groups::{self, Turn};
use super::{Draft, Observed, place};
use crate::apply::apply;
use crate::command::{Command, Entry, GroupCommand, IntentOrder, WorkCommand};
use crate::model::container::{
    AfterStop, Assignment, Class, Container, ContainerSpec, Desired, Order, Placement, Unplaced,
};
use crate::model::decision::{Decision, RejectionCount, Trigger};
use crate::model::fence::{FenceCause, Proof};
use crate::model::ids::{ContainerId, Name, NodeId, Revision};
use crate::model::node::{Intent, Node};
use crate::model::resources::Resources;
use crate::placement::{self, Rejection, Unplaceable};
use crate::state::{Claim, State};
use crate::volumes::{self, Reach};

/// Number of nodes that are checked for enough room for everything, before a failover is rehearsed.
const ASKED: usize = 3;
/// Pairs of losses are checked among this many nodes, those that run the most. A large cluster has too many pairs.
const PAIRED: usize = 24;

/// A loss that the other nodes have no room for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Gap {
    /// The lost nodes; empty if there is no room even without a loss.
    pub lost: Vec<Name>,
    /// The first container without room.
    pub container: Name,
    /// What the other nodes lack, and how many they are.
    pub nowhere: String,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Gap { lost, container, nowhere } = self;
        match &lost[..] {
            [] => write!(f, "there is no room for {container} ({nowhere})"),
            lost => {
                let lost: Vec<&str> = lost.iter().map(Name::as_str).collect();
                write!(f, "without {} there would be no room for {container} ({nowhere})", lost.join(" and "))
            }
        }
    }
}

/// What the loss of nodes would mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Number of nodes whose loss should be covered, as in the settings.
    pub wanted: u32,
    /// Number of further losses that are covered now.
    pub covered: u32,
    /// Nodes that take no containers now, by id. Each counts as a loss already.
    pub away: Vec<Name>,
    /// Why no more losses are covered.
    pub gap: Option<Gap>,
    /// For each node that takes containers, by id.
    pub losses: Vec<Loss>,
}

/// What the loss of one node would mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub node: NodeId,
    pub name: Name,
    /// Containers of class `guaranteed` on it, which would be started elsewhere …
    pub containers: u32,
    /// … except for these, which no other node may run.
    pub bound: u32,
    /// The first of these, and why no node takes it.
    pub why_bound: Option<String>,
    pub gap: Option<Gap>,
    /// Resources that the other nodes would have left; nothing if there is a gap.
    pub left: Resources,
}

/// Returns the first loss that should be covered and is not. `None` also if the settings ask for no cover.
pub fn gap(state: &State) -> Option<Gap> {
    gap_beside(state, &BTreeSet::new())
}

/// The same, or the first container of `asked` that has no room already. Other containers that wait for room are no
/// reason to refuse anything.
fn gap_beside(state: &State, asked: &BTreeSet<Name>) -> Option<Gap> {
    if !is_reserve_enforced(state) {
        return None;
    }
    let (settled, short) = settled(state, asked);
    short.or_else(|| SpareCapacity::of(&settled).gap(losses_to_cover(&settled)))
}

/// Returns the whole picture, also if the settings ask for no cover.
pub fn capacity(state: &State) -> Capacity {
    let (settled, short) = settled(state, &BTreeSet::new());
    let room = SpareCapacity::of(&settled);
    let away = settled.nodes().filter(|node| is_away(node)).map(|node| node.name.clone()).collect();
    let mut losses: Vec<Loss> = room.nodes.iter().map(|(node, _)| room.loss(node)).collect();
    losses.sort_by_key(|loss| loss.node);
    let open = losses_to_cover(&settled);
    let gap = short.clone().or_else(|| room.gap(open));
    let covered = match &gap {
        _ if losses.iter().any(|loss| loss.bound > 0) => 0,
        None => open,
        Some(_) if short.is_some() => 0,
        Some(_) => (0..open).rev().find(|fewer| room.gap(*fewer).is_none()).unwrap_or(0),
    };
    Capacity { wanted: state.settings().tolerated_losses, covered: covered as u32, away, gap, losses }
}

/// Returns the gap that `command` would open where there is none now.
pub(super) fn opened_gap(state: &State, command: &Command) -> Option<Gap> {
    let mut tried = state.clone();
    suppose(&mut tried, command);
    gap(&tried).filter(|_| gap(state).is_none())
}

/// Returns the room that the nodes which take containers have left.
pub(super) fn room_left(state: &State) -> Resources {
    total(SpareCapacity::of(state).nodes.iter())
}

/// Whether `command` can open a gap, because it needs more room or takes some away.
pub fn is_weighed(state: &State, command: &Command) -> bool {
    // A held container does not keep its room.
    let is_held = |container: &ContainerId| {
        let is_held = |it: &Arc<Container>| match &it.placement {
            Placement::Unplaced { reason, .. } => matches!(reason, Unplaced::Held { .. }) || !it.wants_place(),
            Placement::Assigned(_) => false,
        };
        state.container(*container).is_some_and(|it| it.desired == Desired::Running && is_held(it))
    };
    let rests = |container: &ContainerId| state.container(*container).is_some_and(|it| it.desired != Desired::Running);
    let asks = match command {
        Command::CreateContainer { desired, .. } => *desired == Desired::Running,
        Command::ApplyContainer { spec, desired, .. } => match state.container_named(&spec.name) {
            None => *desired == Desired::Running,
            Some(there) => there.desired == Desired::Running && there.spec != *spec,
        },
        Command::SetDesired { container, desired: Desired::Running } => rests(container) || is_held(container),
        Command::RestartContainer { container }
        | Command::Unhold { container }
        | Command::ResetBudget { container } => is_held(container),
        Command::MoveContainer { .. } | Command::MoveBy { .. } | Command::FailOver { .. } => true,
        Command::SetResources { container, .. } => !rests(container),
        Command::Group(GroupCommand::Start { .. } | GroupCommand::Move { .. }) => true,
        Command::Group(GroupCommand::Apply { group, spec }) => state.group(group).is_some_and(|it| it.spec != *spec),
        Command::SetNodeIntent { node, intent: IntentOrder::Drain }
        | Command::Work(WorkCommand::Drain { node, .. }) => {
            state.node(*node).is_some_and(|node| !matches!(node.intent, Intent::Draining { .. }))
        }
        _ => false,
    };
    asks && is_reserve_enforced(state)
}

/// Returns the gap that each of `commands` would open, in their order, with `under_way` carried out, and those before
/// it that open none.
pub fn weigh<'a>(
    state: &State,
    under_way: impl IntoIterator<Item = &'a Command>,
    commands: &[Command],
) -> Vec<Option<Gap>> {
    let mut check = CapacityCheck { scratch: state.clone(), refused: None };
    for command in under_way {
        suppose(&mut check.scratch, command);
    }
    check.judge(commands)
}

/// Returns the first of `commands` that would open a gap: its place among them, and the gap. Needs only a few
/// rehearsals, however many commands there are.
pub fn first_gap(state: &State, commands: &[Command]) -> Option<(usize, Gap)> {
    CapacityCheck { scratch: state.clone(), refused: None }.first_gap(commands)
}

struct CapacityCheck {
    /// The state with all commands that were found to have room.
    scratch: State,
    /// The last container without room. A container like it with the same needs has none either.
    refused: Option<(Arc<ContainerSpec>, Gap)>,
}

impl CapacityCheck {
    /// Checks all commands at once, and if that opens a gap, each half by itself.
    fn judge(&mut self, commands: &[Command]) -> Vec<Option<Gap>> {
        let known: Vec<Option<Gap>> = commands.iter().map(|command| self.known(command)).collect();
        if known.iter().all(Option::is_some) {
            return known;
        }
        match (self.together(commands), commands) {
            (None, _) => vec![None; commands.len()],
            (Some(gap), [command]) => {
                self.refused = spec_of(&self.scratch, command).map(|spec| (spec, gap.clone()));
                vec![Some(gap)]
            }
            (Some(_), more) => {
                let (first, second) = more.split_at(more.len() / 2);
                let mut judged = self.judge(first);
                judged.extend(self.judge(second));
                judged
            }
        }
    }

    fn first_gap(&mut self, commands: &[Command]) -> Option<(usize, Gap)> {
        let gap = self.together(commands)?;
        if commands.len() == 1 {
            return Some((0, gap));
        }
        let (first, second) = commands.split_at(commands.len() / 2);
        let found = self.first_gap(first).or_else(|| {
            let (place, gap) = self.first_gap(second)?;
            Some((first.len() + place, gap))
        });
        // Each half fits alone, so the last command is the one that is refused.
        found.or(Some((commands.len() - 1, gap)))
    }

    /// Carries out all commands, unless that opens a gap.
    fn together(&mut self, commands: &[Command]) -> Option<Gap> {
        let mut tried = self.scratch.clone();
        // A command that will be refused for another reason needs no room.
        let asked: Vec<&Command> = commands.iter().filter(|command| suppose(&mut tried, command)).collect();
        // Containers that already wait for room and ask for no more are no reason to refuse anything.
        let new = asked.iter().filter(|command| !asks_for_no_more(&self.scratch, command));
        let names = new.filter_map(|command| container_of(&tried, command)).collect();
        // If there is a gap already, the commands may be what closes it.
        let helps =
            || commands.iter().all(|command| asks_for_no_more(&self.scratch, command)) && gap(&self.scratch).is_some();
        if !asked.is_empty()
            && let Some(gap) = gap_beside(&tried, &names)
            && !helps()
        {
            return Some(gap);
        }
        // A command that starts nothing may leave room for those behind it.
        if commands.iter().any(|command| spec_of(&self.scratch, command).is_none()) {
            self.refused = None;
        }
        self.scratch = tried;
        None
    }

    fn known(&self, command: &Command) -> Option<Gap> {
        let (refused, gap) = self.refused.as_ref()?;
        let is_taken = |name: &Name| self.scratch.container_named(name).is_some();
        if matches!(command, Command::CreateContainer { spec, .. } if is_taken(&spec.name)) {
            return None;
        }
        let spec = spec_of(&self.scratch, command)?;
        let like_it = ContainerSpec {
            name: spec.name.clone(),
            command: Arc::clone(&spec.command),
            environment: Arc::clone(&spec.environment),
            resources: spec.resources,
            // A container with published ports has no more nodes to choose from than one without.
            ports: if refused.ports.is_empty() { Arc::clone(&spec.ports) } else { Arc::clone(&refused.ports) },
            ..(**refused).clone()
        };
        let asks_for_as_much = refused.resources.within(spec.resources) && like_it == *spec;
        let container = if gap.container == refused.name { &spec.name } else { &gap.container };
        asks_for_as_much.then(|| Gap { container: container.clone(), ..gap.clone() })
    }
}

/// Returns the spec of the container that `command` starts, if it may run wherever a new one may.
fn spec_of(state: &State, command: &Command) -> Option<Arc<ContainerSpec>> {
    match command {
        Command::CreateContainer { spec, .. } => Some(Arc::clone(spec)),
        Command::SetDesired { container, .. }
        | Command::RestartContainer { container }
        | Command::Unhold { container }
        | Command::ResetBudget { container } => {
            let is_like_new = |it: &&Arc<Container>| {
                let is_bound = state
                    .storage(&it.spec.storage)
                    .is_some_and(|storage| storage.kind.is_local() || storage.kind.is_mirror());
                !is_bound && it.start_failures.is_empty() && it.failure_history().failovers.is_empty()
            };
            state.container(*container).filter(is_like_new).map(|it| Arc::clone(&it.spec))
        }
        _ => None,
    }
}

/// Whether `command` is a move, or a change that needs no more room and adds nothing to what is covered.
fn asks_for_no_more(state: &State, command: &Command) -> bool {
    match command {
        Command::MoveContainer { .. }
        | Command::MoveBy { .. }
        | Command::FailOver { .. }
        | Command::Group(GroupCommand::Move { .. } | GroupCommand::Apply { .. }) => true,
        Command::SetResources { container, resources } => {
            state.container(*container).is_some_and(|there| resources.within(there.spec.resources))
        }
        Command::ApplyContainer { spec, .. } => state.container_named(&spec.name).is_some_and(|there| {
            spec.resources.within(there.spec.resources) && is_counted(&there.spec) >= is_counted(spec)
        }),
        _ => false,
    }
}

/// Carries out `command` on the copy; returns whether it was accepted.
fn suppose(scratch: &mut State, command: &Command) -> bool {
    let (index, at) = (Revision(scratch.revision().0 + 1), scratch.clock());
    apply(scratch, index, &Entry { at, request: None, actor: None, command: command.clone() }).outcome.is_ok()
}

/// Returns the container that `command` needs a place for.
fn container_of(state: &State, command: &Command) -> Option<Name> {
    match command {
        Command::CreateContainer { spec, .. } | Command::ApplyContainer { spec, .. } => Some(spec.name.clone()),
        Command::SetDesired { container, .. }
        | Command::RestartContainer { container }
        | Command::Unhold { container }
        | Command::ResetBudget { container } => state.container(*container).map(|it| it.spec.name.clone()),
        Command::Group(GroupCommand::Start { group }) => {
            state.group_members(group).next().map(|it| it.spec.name.clone())
        }
        _ => None,
    }
}

/// While a node may still serve an earlier generation nothing is placed, so there is nothing to rehearse.
fn is_reserve_enforced(state: &State) -> bool {
    state.settings().tolerated_losses > 0 && state.awaited_from_before().is_none()
}

/// Whether a container of this spec is started elsewhere after the loss of its node, whatever else runs there.
fn is_counted(spec: &ContainerSpec) -> bool {
    spec.class == Class::Guaranteed && spec.priority > 0
}

/// Whether the node belongs to the cluster and takes no containers, on purpose or not.
fn is_away(node: &Node) -> bool {
    node.facts.is_some() && !node.accepts_new_work()
}

/// Losses that have happened, or that an operator caused, need no further cover. Otherwise no node of a small cluster
/// could be serviced.
fn losses_to_cover(state: &State) -> usize {
    let at_work = state.nodes().filter(|node| node.accepts_new_work()).count();
    let away = state.nodes().filter(|node| is_away(node)).count();
    (state.settings().tolerated_losses as usize).saturating_sub(away).min(at_work.saturating_sub(1))
}

/// Returns `state` as it will be when everything under way is done: containers have stopped or restarted, handovers are
/// over, waiting containers are placed, and nodes that are away are empty. Also returns the first container of those
/// nodes, or of `asked`, that finds no room.
fn settled(state: &State, asked: &BTreeSet<Name>) -> (State, Option<Gap>) {
    let mut scratch = state.clone();
    for container in state.containers() {
        if let Some(placement) = outcome(state, container) {
            scratch.put_container(Container { placement, begun_as: None, ..Container::clone(container) });
        }
    }
    let calm = Observed::default();
    let mut draft = rehearsal(&scratch, &calm);
    place::place_waiting(&mut draft);
    let waiting: Vec<Arc<Container>> =
        draft.scratch.unplaced().filter(|container| asked.contains(&container.spec.name)).cloned().collect();
    let mut short = waiting.iter().find_map(|container| take_over(&mut draft, container, &[]).err());
    let mut settled = draft.scratch;
    let left = |node: &&Arc<Node>| is_away(node) && settled.claim_count(node.id) > 0;
    for node in settled.nodes().filter(left).cloned().collect::<Vec<_>>() {
        let Rehearsed { state: without, gap, .. } = lose(&settled, &[&node]);
        // Containers that are not guaranteed take what is left, as in reality.
        let mut draft = rehearsal(&without, &calm);
        place::place_waiting(&mut draft);
        (settled, short) = (draft.scratch, short.or(gap));
    }
    (settled, short)
}

/// Returns a draft in which the members of a group take their room at once, not one after the other.
fn rehearsal<'a>(state: &State, calm: &'a Observed) -> Draft<'a> {
    let mut draft = Draft::over(state, calm, state.clock());
    draft.groups.hurries = true;
    draft
}

/// Returns where `container` will be when what is under way is done; `None` if nothing is.
fn outcome(state: &State, container: &Container) -> Option<Placement> {
    let held = container.assignment().filter(|held| held.order != Order::Job)?;
    let leaves = |reason| Some(Placement::Unplaced { since: held.since, reason });
    match held.order {
        _ if container.desired != Desired::Running => leaves(Unplaced::Stopped),
        _ if state.shared_group_of(container).is_some_and(|group| group.node != Some(held.node)) => {
            leaves(Unplaced::Moving { from: held.node })
        }
        Order::Prepare { target, target_incarnation, .. } | Order::Handoff { target, target_incarnation, .. } => {
            let arrived =
                Assignment { node: target, incarnation: target_incarnation, order: Order::Run, ..held.clone() };
            Some(Placement::Assigned(arrived))
        }
        Order::Run | Order::Stop { then: AfterStop::Restart } if container.begun_as.is_some() => {
            leaves(Unplaced::Moving { from: held.node })
        }
        _ => None,
    }
}

/// The result of a loss on the copy.
struct Rehearsed {
    state: State,
    /// The first container that found no room.
    gap: Option<Gap>,
    /// For each container that no other node may run, its name and the reason.
    bound: Vec<String>,
}

/// Returns `state` without the nodes `lost`, with their guaranteed containers started elsewhere, highest priority
/// first, up to the first that finds no room.
fn lose(state: &State, lost: &[&Arc<Node>]) -> Rehearsed {
    let ran: BTreeSet<ContainerId> =
        lost.iter().flat_map(|node| guaranteed_on(state, node.id)).map(|container| container.id).collect();
    let mut without = super::mirrors::with_new_ones_complete(state);
    for Node { id: node, health, .. } in lost.iter().map(|node| &***node) {
        let (node, incarnation, reason) = (*node, health.incarnation(), Arc::<str>::from("rehearsed"));
        let cause = FenceCause::Operator { reason: Arc::clone(&reason) };
        suppose(&mut without, &Command::BeginFencing { node, incarnation, cause });
        suppose(&mut without, &Command::RecordFenced { node, incarnation, proof: Proof::Operator { reason } });
    }
    let calm = Observed::default();
    let mut draft = rehearsal(&without, &calm);
    let (mut gap, mut bound) = (None, Vec::new());
    for container in without.unplaced().filter(|container| ran.contains(&container.id)) {
        match take_over(&mut draft, container, lost) {
            Ok(Taken::Placed) => {}
            Ok(Taken::Bound(nowhere)) => {
                let reasons = nowhere.rejections.iter().filter(|it| it.reason != Rejection::NotUp).cloned().collect();
                let why = Unplaceable { rejections: reasons, ..nowhere }.summary();
                bound.push(format!("no other node may take {} ({why})", container.spec.name));
            }
            Err(found) => {
                gap = Some(found);
                break;
            }
        }
    }
    Rehearsed { state: draft.scratch, gap, bound }
}

enum Taken {
    Placed,
    Bound(Unplaceable),
}

/// Places `container` on the copy, as the planner would. Errs if only room is missing.
fn take_over(draft: &mut Draft, container: &Container, lost: &[&Arc<Node>]) -> Result<Taken, Gap> {
    let decision = Box::new(match groups::turn_of(draft, container) {
        Turn::Now => draft.decide(container, |_, _| Trigger::Retry),
        Turn::Later => return Ok(Taken::Placed),
        Turn::Nowhere(decision) => decision,
    });
    let Some(node) = decision.chosen else {
        let Some(nowhere) = short_of_room(&decision) else {
            return Ok(Taken::Bound(Unplaceable { container: container.id, rejections: decision.rejections }));
        };
        let lost = lost.iter().map(|node| node.name.clone()).collect();
        return Err(Gap { lost, container: container.spec.name.clone(), nowhere: nowhere.summary() });
    };
    if let Some(incarnation) = draft.scratch.node(node).and_then(|node| node.up()) {
        let (id, after) = (container.id, container.epoch);
        draft.suppose(Command::Assign { container: id, after, node, incarnation, decision }, Some(node));
    }
    Ok(Taken::Placed)
}

/// Returns the nodes that would take it if they had the room.
fn short_of_room(decision: &Decision) -> Option<Unplaceable> {
    let room =
        |count: &&RejectionCount| matches!(count.reason, Rejection::MemoryShort { .. } | Rejection::CpuShort { .. });
    let rejections: Arc<[RejectionCount]> = decision.rejections.iter().filter(room).cloned().collect();
    (!rejections.is_empty()).then_some(Unplaceable { container: decision.container, rejections })
}

fn guaranteed_on(state: &State, node: NodeId) -> impl Iterator<Item = &Arc<Container>> {
    let owned = state.claims(node).filter(|(_, claim)| *claim == Claim::Owner).map(|(container, _)| container);
    owned.filter(|container| is_counted(&container.spec) && container.desired == Desired::Running)
}

fn sum<'a>(containers: impl Iterator<Item = &'a Arc<Container>>) -> Resources {
    containers.fold(Resources::default(), |sum, container| sum.plus(container.spec.resources))
}

/// The nodes that take containers in a settled state, and what each has left.
struct SpareCapacity<'a> {
    state: &'a State,
    /// The node with the most memory left comes first.
    nodes: Vec<(&'a Arc<Node>, Resources)>,
}

impl<'a> SpareCapacity<'a> {
    fn of(state: &'a State) -> SpareCapacity<'a> {
        let left = |node: &'a Arc<Node>| {
            let Resources { cpu_millis, memory_bytes } = node.capacity();
            let promised = Resources { cpu_millis: state.settings().cpu_promised(cpu_millis), memory_bytes };
            (node, promised.minus(state.used(node.id)))
        };
        let mut nodes: Vec<_> = state.nodes().filter(|node| node.accepts_new_work()).map(left).collect();
        nodes.sort_by_key(|(node, left)| (Reverse(left.memory_bytes), node.id));
        SpareCapacity { state, nodes }
    }

    /// Returns the first loss of this many nodes that the others have no room for; at most two.
    fn gap(&self, losses: usize) -> Option<Gap> {
        let mut nodes: Vec<&Arc<Node>> = self.nodes.iter().map(|(node, _)| *node).collect();
        match losses {
            0 => None,
            1 => nodes.iter().find_map(|node| self.gap_without(&[node])),
            _ => {
                nodes.sort_by_key(|node| Reverse(sum(guaranteed_on(self.state, node.id)).memory_bytes));
                nodes.truncate(PAIRED);
                let pairs = nodes
                    .iter()
                    .enumerate()
                    .flat_map(|(at, one)| nodes[at + 1..].iter().map(move |other| [*one, *other]));
                pairs.into_iter().find_map(|pair| self.gap_without(&pair))
            }
        }
    }

    fn gap_without(&self, lost: &[&Arc<Node>]) -> Option<Gap> {
        if self.one_takes_all(lost) { None } else { lose(self.state, lost).gap }
    }

    /// Whether one node has room for everything that `lost` run. Then each container finds a place, in whatever order
    /// the planner goes.
    fn one_takes_all(&self, lost: &[&Arc<Node>]) -> bool {
        let ran = || lost.iter().flat_map(|node| guaranteed_on(self.state, node.id));
        // Members of groups come along whatever their class.
        let claims = lost.iter().flat_map(|node| self.state.claims(node.id)).map(|(container, _)| container);
        let along: Vec<_> = claims.filter(|it| it.spec.group.is_some() && !is_counted(&it.spec)).collect();
        let ran = || ran().chain(along.iter().copied());
        let together = sum(ran());
        let roomy =
            self.nodes.iter().filter(|(node, left)| together.within(*left) && !lost.iter().any(|it| it.id == node.id));
        // A failover cannot wait for a copy, as a move can.
        let has_copies = |it: &Container, node: NodeId| {
            self.state
                .mirrors_for(it.id, &it.spec)
                .all(|mirror| volumes::reach(self.state, mirror, node) == Reach::Here)
        };
        // Two containers with the same port, anti-affinity group or disk may each fit there, but not together.
        ran().all(|it| it.spec.ports.is_empty() && it.spec.apart.is_empty() && it.spec.disks.is_empty())
            && roomy.take(ASKED).any(|(node, _)| {
                ran().all(|it| has_copies(it, node.id) && placement::feasible_with_group(self.state, it, node.id))
            })
    }

    fn loss(&self, node: &Arc<Node>) -> Loss {
        let ran = || guaranteed_on(self.state, node.id);
        let (name, containers) = (node.name.clone(), ran().count() as u32);
        let told = |bound: Vec<String>, gap, left| {
            let (bound, why_bound) = (bound.len() as u32, bound.into_iter().next());
            Loss { node: node.id, name, containers, bound, why_bound, gap, left }
        };
        if self.one_takes_all(&[node]) {
            let others = self.nodes.iter().filter(|(other, _)| other.id != node.id);
            return told(Vec::new(), None, total(others).minus(sum(ran())));
        }
        let Rehearsed { state, gap, bound } = lose(self.state, &[node]);
        let left = if gap.is_some() { Resources::default() } else { total(SpareCapacity::of(&state).nodes.iter()) };
        told(bound, gap, left)
    }
}

fn total<'a>(nodes: impl Iterator<Item = &'a (&'a Arc<Node>, Resources)>) -> Resources {
    nodes.fold(Resources::default(), |sum, (_, left)| sum.plus(*left))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::command::{ChangeOfSpec, SettingsChange};
    use crate::model::container::{AntiAffinity, ContainerSpec, End, Exit, Observed as Seen};
    use crate::model::node::Role;
    use crate::model::settings::Settings;
    use crate::model::storage::StorageKind;
    use crate::test_cluster::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);

    fn sized(name: &str, memory_gib: u64) -> ContainerSpec {
        let base = spec(name);
        ContainerSpec { resources: Resources { memory_bytes: memory_gib * GIB, ..base.resources }, ..base }
    }

    fn create(spec: ContainerSpec) -> Command {
        Command::CreateContainer { spec: Arc::new(spec), annotations: Arc::default(), desired: Desired::Running }
    }

    fn tolerate(story: &mut TestCluster, losses: u32) {
        let settings = SettingsChange { tolerated_losses: Some(losses), ..SettingsChange::default() };
        story.done(Command::UpdateSettings { settings: Box::new(settings) });
    }

    /// Nodes of 8 GiB, with room kept for the loss of one.
    fn guarded(nodes: u64) -> TestCluster {
        let mut story = TestCluster::bare();
        for _ in 0..nodes {
            story.node(Role::Active, 8);
        }
        tolerate(&mut story, 1);
        story
    }

    /// Four containers of 4 GiB.
    fn half_full(story: &mut TestCluster) -> [ContainerId; 4] {
        ["c0", "c1", "c2", "c3"].map(|name| story.run(sized(name, 4)))
    }

    /// Returns why `command` alone would be refused.
    fn weighed(story: &TestCluster, command: &Command) -> Option<String> {
        let gap = weigh(&story.state, [], std::slice::from_ref(command)).remove(0);
        assert!(gap.is_none() || is_weighed(&story.state, command), "nobody would ask: {command:?}");
        gap.map(|gap| gap.to_string())
    }

    #[test]
    fn what_the_loss_of_a_node_would_need_is_not_given_away() {
        let mut story = guarded(3);
        half_full(&mut story);
        assert_eq!(gap(&story.state), None, "two nodes hold all of it");
        let refused = weighed(&story, &create(sized("late", 4))).expect("no node could be lost any more");
        assert!(refused.starts_with("without node-3 there would be no room for c"), "{refused}");
        assert!(refused.ends_with("MiB memory short)"), "{refused}");
        let modest = ContainerSpec { class: Class::BestEffort, ..sized("modest", 4) };
        assert!(weighed(&story, &create(modest)).is_some(), "what it takes is taken, whatever becomes of it");
        // If there is no room at all, the text says so.
        let refused = weighed(&story, &create(sized("huge", 9))).expect("no node is so large");
        assert!(refused.starts_with("there is no room for huge ("), "{refused}");
        tolerate(&mut story, 0);
        assert_eq!((gap(&story.state), is_weighed(&story.state, &create(sized("late", 4)))), (None, false));
    }

    #[test]
    fn several_are_weighed_as_if_those_before_them_had_been_created() {
        let mut story = guarded(3);
        story.run(sized("first", 4));
        let asked: Vec<Command> = (0..5).map(|i| create(sized(&format!("c{i}"), 4))).collect();
        let admitted = |gaps: Vec<Option<Gap>>| gaps.iter().map(Option::is_none).collect::<Vec<_>>();
        assert_eq!(admitted(weigh(&story.state, [], &asked)), [true, true, true, false, false]);
        assert_eq!(admitted(weigh(&story.state, &asked[..2], &asked[2..])), [true, false, false]);
        // A command that is refused for another reason is not refused for lack of room.
        let taken = create(sized("first", 8));
        assert_eq!(admitted(weigh(&story.state, &asked[..3], &[taken, asked[3].clone()])), [true, false]);
    }

    #[test]
    fn of_many_the_first_that_takes_the_room_is_found() {
        let mut story = guarded(3);
        half_full(&mut story);
        let small = |number: usize| create(sized(&format!("small-{number}"), 0));
        let mut commands: Vec<Command> = (0..30).map(small).collect();
        assert_eq!(first_gap(&story.state, &commands), None);
        for place in [0, 17, 29] {
            commands[place] = create(sized("late", 4));
            let (found, gap) = first_gap(&story.state, &commands).expect("no node could be lost any more");
            assert_eq!((found, Some(gap.to_string())), (place, weighed(&story, &commands[place])));
            commands[place] = small(place);
        }
    }

    /// Nor is there a gap that no single command opened, because each half of them leaves enough room.
    #[test]
    fn who_waits_already_and_asks_for_no_more_holds_up_nobody() {
        let mut story = guarded(2);
        story.run(sized("first", 7));
        let modest = ContainerSpec { class: Class::BestEffort, ..sized("modest", 12) };
        story.create(modest.clone());
        story.plan();
        let smaller = ContainerSpec { resources: sized("x", 10).resources, ..modest };
        let change = Command::ApplyContainer {
            spec: Arc::new(smaller),
            annotations: Arc::default(),
            desired: Desired::Running,
            change: ChangeOfSpec::AtNextStart,
            if_revision: None,
        };
        assert_eq!(weighed(&story, &change), None);
        assert_eq!(first_gap(&story.state, &[change]), None);

        let story = guarded(2);
        let large = ContainerSpec { class: Class::BestEffort, ..sized("large", 6) };
        let commands = [create(large), create(sized("one", 4)), create(sized("two", 4))];
        assert_eq!(first_gap(&story.state, &commands).map(|(place, _)| place), Some(2));
    }

    #[test]
    fn a_loss_that_there_is_is_not_to_be_covered_again() {
        let mut story = guarded(3);
        half_full(&mut story);
        story.lose(N1);
        story.plan();
        let told = capacity(&story.state);
        assert_eq!((told.covered, told.away.len(), told.gap), (0, 1, None));
        assert!(
            weighed(&story, &create(sized("late", 4))).is_some_and(|refused| refused.starts_with("there is no room"))
        );
        let mut lone = guarded(1);
        lone.run(sized("only", 8));
        assert_eq!((gap(&lone.state), capacity(&lone.state).covered), (None, 0), "nobody could take it over");
    }

    /// 3 × 8 GiB with four containers of 4 GiB: while n1 is being fenced, or only takes nothing new, its containers still
    /// need the room of the others.
    #[test]
    fn room_for_a_loss_is_kept_until_its_containers_run_elsewhere() {
        let goes = |story: &mut TestCluster, silent: bool| match silent {
            true => story.begin_fencing(N1, FenceCause::Silence).expect("it is silent"),
            false => story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Cordon }),
        };
        for silent in [true, false] {
            let mut story = guarded(3);
            let all = half_full(&mut story);
            goes(&mut story, silent);
            assert_eq!(gap(&story.state), None);
            let refused = weighed(&story, &create(sized("late", 4))).expect("the room is spoken for");
            assert!(
                refused.starts_with("without node-1 there would be no room") || refused.starts_with("there is no room"),
                "{refused}"
            );
            if !silent {
                goes(&mut story, true);
            }
            story.record_fenced(N1, lease_over()).expect("proof");
            story.plan();
            assert!(all.iter().all(|id| story.on(*id).is_some()));
        }
    }

    #[test]
    fn who_leaves_makes_room_and_who_was_held_asks_for_it() {
        let mut story = guarded(2);
        let (web, other) = (story.run(sized("web", 4)), story.run(sized("other", 4)));
        let late = create(sized("late", 4));
        assert!(weighed(&story, &late).is_some());
        story.done(Command::SetDesired { container: web, desired: Desired::Deleted });
        assert_eq!(weighed(&story, &late), None, "it is as good as gone");
        story.close(web, End::Stopped);
        story.done(Command::Hold { container: other, reason: "repair".into() });
        story.close(other, End::Exited(Exit::Code(1)));
        assert!(matches!(story.reason(other), Unplaced::Held { .. }));
        story.run(sized("late", 4));
        story.run(sized("last", 4));
        for command in [
            Command::Unhold { container: other },
            Command::SetDesired { container: other, desired: Desired::Running },
            Command::RestartContainer { container: other },
        ] {
            assert!(weighed(&story, &command).is_some(), "{command:?}");
        }
    }

    #[test]
    fn a_thousand_that_have_no_room_are_refused_as_one_is() {
        let mut story = guarded(2);
        story.run(sized("web", 5));
        let mut asked: Vec<Command> = (0..1_000).map(|i| create(sized(&format!("c{i}"), 4))).collect();
        asked.push(create(sized("small", 1)));
        let judged = weigh(&story.state, [], &asked);
        assert!(judged[..1_000].iter().all(|gap| gap.as_ref().is_some_and(|gap| !gap.lost.is_empty())));
        let named = |gap: &Option<Gap>| gap.as_ref().map(|gap| gap.container.to_string());
        assert!(judged[1..1_000].iter().all(|gap| named(gap).as_deref() != Some("c0")), "who was refused is not there");
        assert_eq!(judged[1_000], None);
    }

    #[test]
    fn who_has_no_room_says_nothing_of_others_that_are_elsewhere_or_come_when_there_is_more() {
        let mut story = guarded(2);
        let kind = StorageKind::Local { path: "/srv/disks".into() };
        story.done(Command::RegisterStorage { name: name("disks"), kind });
        let bound = |text| ContainerSpec { storage: name("disks"), ..sized(text, 5) };
        let (here, there) = (story.run(bound("here")), story.run(bound("there")));
        let home = story.on(here).expect("it runs");
        assert_ne!(Some(home), story.on(there));
        for container in [here, there] {
            story.done(Command::SetDesired { container, desired: Desired::Stopped });
            story.close(container, End::Stopped);
        }
        let fills = ContainerSpec { class: Class::BestEffort, possible_owners: Arc::new([home]), ..sized("fills", 5) };
        story.run(fills);
        let start = |container| Command::SetDesired { container, desired: Desired::Running };
        let refused = |story: &TestCluster, asked: &[Command]| {
            weigh(&story.state, [], asked).iter().map(Option::is_some).collect()
        };
        let judged: Vec<bool> = refused(&story, &[start(here), start(there)]);
        assert_eq!(judged, [true, false]);

        let mut story = guarded(2);
        story.run(sized("web", 5));
        let shrink = Command::ApplyContainer {
            spec: Arc::new(sized("web", 1)),
            annotations: Arc::default(),
            desired: Desired::Running,
            change: ChangeOfSpec::AtNextStart,
            if_revision: None,
        };
        let [a, b, c] = ["a", "b", "c"].map(|name| create(sized(name, 4)));
        let judged: Vec<bool> = refused(&story, &[a, b, shrink, c, create(sized("large", 8))]);
        assert_eq!(judged, [true, true, false, false, true]);
    }

    #[test]
    fn those_kept_apart_are_not_taken_over_together() {
        let mut story = guarded(4);
        tolerate(&mut story, 2);
        let apart = |name: &str| {
            let group = crate::test_cluster::name("db");
            ContainerSpec { apart: [AntiAffinity { group, strictly: true }].into(), ..sized(name, 2) }
        };
        let (a, b) = (story.run(apart("a")), story.run(apart("b")));
        let lost = [story.on(a), story.on(b)].map(|node| node.expect("it runs"));
        let full = story.state.nodes().map(|node| node.id).find(|id| !lost.contains(id)).expect("two are left");
        story.run(ContainerSpec { possible_owners: Arc::new([full]), class: Class::BestEffort, ..sized("fills", 7) });
        assert_eq!(gap(&story.state).map(|gap| gap.lost.len()), Some(2));
    }

    #[test]
    fn a_node_is_drained_where_all_it_has_finds_room() {
        let mut story = guarded(3);
        let drain = |node| Command::SetNodeIntent { node, intent: IntentOrder::Drain };
        let all = half_full(&mut story);
        assert_eq!(weighed(&story, &drain(N1)), None, "that is what the room is for");
        story.done(drain(N1));
        let refused = weighed(&story, &drain(N2)).expect("one node cannot hold everything");
        assert!(refused.starts_with("without node-"), "{refused}");
        assert_eq!(capacity(&story.state).away.len(), 1);
        assert_eq!(all.iter().filter(|id| story.on(**id).is_some()).count(), 4, "nothing was done");
    }

    #[test]
    fn whoever_grows_or_is_started_again_asks_for_room() {
        let mut story = guarded(2);
        let (web, other) = (story.run(sized("web", 4)), story.run(sized("other", 4)));
        let apply = |spec: ContainerSpec| {
            let (annotations, change) = (Arc::default(), ChangeOfSpec::AtNextStart);
            Command::ApplyContainer {
                spec: Arc::new(spec),
                annotations,
                desired: Desired::Running,
                change,
                if_revision: None,
            }
        };
        assert!(weighed(&story, &apply(sized("web", 5))).is_some(), "with the next start, but it is promised now");
        assert_eq!(weighed(&story, &apply(sized("web", 3))), None);
        story.done(Command::SetDesired { container: other, desired: Desired::Stopped });
        story.close(other, End::Stopped);
        assert_eq!(weighed(&story, &apply(sized("web", 5))), None);
        story.done(apply(sized("web", 5)));
        assert_eq!(gap(&story.state), None);
        assert!(weighed(&story, &Command::SetDesired { container: other, desired: Desired::Running }).is_some());
        assert!(
            !is_weighed(&story.state, &Command::SetDesired { container: web, desired: Desired::Running }),
            "it runs"
        );
    }

    /// If there was too little room before, commands that need none are accepted, and so are those that may close the gap.
    #[test]
    fn a_gap_that_there_is_holds_up_only_who_takes_more() {
        let mut story = TestCluster::bare();
        story.node(Role::Active, 8);
        story.node(Role::Active, 8);
        let (web, other) = (story.run(sized("web", 6)), story.run(sized("other", 6)));
        tolerate(&mut story, 1);
        assert!(gap(&story.state).is_some());
        let apply = |spec: ContainerSpec| {
            let (annotations, change) = (Arc::default(), ChangeOfSpec::AtNextStart);
            Command::ApplyContainer {
                spec: Arc::new(spec),
                annotations,
                desired: Desired::Running,
                change,
                if_revision: None,
            }
        };
        let priority = ContainerSpec { priority: 700, ..sized("web", 6) };
        for command in
            [apply(priority), apply(sized("web", 5)), Command::MoveContainer { container: web, target: None }]
        {
            assert_eq!(weighed(&story, &command), None, "{command:?}");
        }
        assert!(weighed(&story, &apply(sized("web", 7))).is_some());
        assert!(weighed(&story, &create(sized("small", 1))).is_some());
        assert!(!is_weighed(&story.state, &Command::ResetBudget { container: other }), "it runs");
    }

    #[test]
    fn who_may_run_on_fewer_nodes_is_weighed_again() {
        let mut story = guarded(3);
        let all = half_full(&mut story);
        let on = |node| all.iter().filter(|id| story.on(**id) == Some(node)).count();
        let full = [N1, N2, NodeId(3)].into_iter().max_by_key(|node| on(*node)).expect("there are three");
        let bound = all.iter().find(|id| story.on(**id) == Some(full)).expect("two are there");
        let neighbour = [N1, N2, NodeId(3)].into_iter().find(|node| *node != full).expect("there are others");
        let name = story.container(*bound).spec.name.to_string();
        let spec = ContainerSpec { possible_owners: Arc::new([full, neighbour]), ..sized(&name, 4) };
        let (annotations, change) = (Arc::default(), ChangeOfSpec::AtNextStart);
        let apply = Command::ApplyContainer {
            spec: Arc::new(spec),
            annotations,
            desired: Desired::Running,
            change,
            if_revision: None,
        };
        assert!(is_weighed(&story.state, &apply));
    }

    #[test]
    fn what_is_bound_to_its_node_is_not_short_of_room() {
        let mut story = guarded(2);
        story.run(ContainerSpec { possible_owners: Arc::new([N1]), ..sized("bound", 8) });
        story.run(ContainerSpec { class: Class::None, ..sized("left", 8) });
        assert_eq!(gap(&story.state), None);
        let told = capacity(&story.state);
        assert_eq!(told.losses.iter().map(|loss| (loss.node, loss.containers)).collect::<Vec<_>>(), [(N1, 1), (N2, 0)]);
    }

    #[test]
    fn two_losses_are_covered_together() {
        let mut story = guarded(4);
        tolerate(&mut story, 2);
        half_full(&mut story);
        let told = capacity(&story.state);
        assert_eq!((told.wanted, told.covered, &told.gap), (2, 2, &None));
        story.run(sized("more", 4));
        let told = capacity(&story.state);
        assert_eq!((told.covered, told.gap.map(|gap| gap.lost.len())), (1, Some(2)));
        let settings =
            SettingsChange { tolerated_losses: Some(Settings::TOLERATED_LOSSES_MAX + 1), ..SettingsChange::default() };
        let refused = story.refused(Command::UpdateSettings { settings: Box::new(settings) });
        assert_eq!(refused.field(), Some("tolerated_losses"));
    }

    /// Returns a copy of the cluster, in which the test loses nodes.
    fn again(story: &TestCluster) -> TestCluster {
        TestCluster {
            state: story.state.clone(),
            now: story.now,
            suspects: BTreeSet::new(),
            unheard: BTreeSet::new(),
            events: Vec::new(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

        /// The rehearsal predicts the result: after any loss all guaranteed containers run again, or exactly the named one
        /// does not.
        #[test]
        fn what_is_said_of_a_loss_is_what_comes_of_it(
            nodes in prop::collection::vec(4_u64..12, 2..5),
            containers in prop::collection::vec((1_u64..6, 0_u8..3, 1_u16..4), 1..14),
        ) {
            let mut story = TestCluster::bare();
            for (place, memory_gib) in nodes.iter().enumerate() {
                story.node(if place == 0 { Role::Standby } else { Role::Active }, *memory_gib);
            }
            for (number, (memory_gib, class, priority)) in containers.into_iter().enumerate() {
                let class = if class == 0 { Class::BestEffort } else { Class::Guaranteed };
                let id = story.create(ContainerSpec { class, priority, ..sized(&format!("c{number}"), memory_gib) });
                story.plan();
                if story.on(id).is_some() {
                    story.observe(id, Seen::Running);
                } else {
                    story.done(Command::SetDesired { container: id, desired: Desired::Deleted });
                }
            }
            tolerate(&mut story, 1);
            let told = capacity(&story.state);
            prop_assert_eq!(told.gap.is_some(), told.losses.iter().any(|loss| loss.gap.is_some()));
            for loss in told.losses {
                let mut after = again(&story);
                after.lose(loss.node);
                after.plan();
                let down = |id: &ContainerId| after.on(*id).is_none();
                let ran: Vec<_> = guaranteed_on(&story.state, loss.node).map(|container| container.id).collect();
                prop_assert_eq!(ran.len(), loss.containers as usize);
                match loss.gap {
                    None => prop_assert!(!ran.iter().any(down), "{} is lost", loss.name),
                    Some(gap) => {
                        let named = after.state.container_named(&gap.container).map(|container| container.id);
                        prop_assert!(named.is_some_and(|id| down(&id)), "{gap}");
                    }
                }
            }
        }
    }

    #[test]
    fn growing_a_container_does_not_use_up_the_reserve() {
        let mut story = guarded(2);
        let [first, _] = ["a", "b"].map(|name| story.run(sized(name, 3)));
        let resize = |gib| Command::SetResources { container: first, resources: sized("a", gib).resources };
        assert!(weighed(&story, &resize(7)).is_some());
        assert_eq!([weighed(&story, &resize(5)), weighed(&story, &resize(1))], [None, None]);
    }

    #[test]
    fn validate_capacity_and_forecast_agree_that_a_bound_container_is_not_covered() {
        let mut story = guarded(2);
        story.run(ContainerSpec { possible_owners: [N1].into(), ..sized("bound", 1) });
        let lose = crate::planner::Question { lose: [N1].into(), ..Default::default() };
        let forecast =
            crate::planner::foresee(&story.state, &Observed::default(), story.now, &lose).expect("a forecast");
        let capacity = capacity(&story.state);
        assert_eq!((forecast.blockers.len(), capacity.covered), (1, 0));
        assert!(crate::validation::spare_room(&capacity).measured.contains("no other node may take bound"));
        assert_eq!(weighed(&story, &create(sized("other", 1))), None, "it is no reason to refuse anything");
    }
}
