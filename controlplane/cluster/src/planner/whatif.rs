//! Foresees what commands or the loss of nodes would do. The planner runs on a copy of the state until it has nothing
//! left to do, while this module plays agents that do at once what they are told. The result is compared with the same
//! run without the commands, so changes that are under way anyway are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::capacity::{self, Gap};
use super::drain::{Blocker, drain_blockers};
use super::{Observed, explain, plan, rebalance, siblings, updates};
use crate::apply::apply;
use crate::command::{
    Command, Entry, GroupCommand, IntentOrder, Registration, Rejected, Report, Reported, WorkCommand,
};
use crate::model::container::{
    self, Assignment, Container, ContainerSpec, Desired, End, OnQuorumLoss, Order, Placement, Unplaced,
};
use crate::model::decision::Trigger;
use crate::model::digest::StableHash;
use crate::model::fence::{FenceCause, Proof};
use crate::model::ids::{AgentRun, BootId, ContainerId, Name, NodeId, Revision};
use crate::model::names::{Names, Tell};
use crate::model::network::Attachment;
use crate::model::planned_work::AtDeadline;
use crate::model::reason::Estimate;
use crate::model::rebalancing::RebalanceCommand;
use crate::model::resources::Resources;
use crate::model::settings::Settings;
use crate::model::time::{Span, WallTime};
use crate::model::update::UpdateCommand;
use crate::query::groups::Members;
use crate::query::moves;
use crate::query::placement::Unplaceable;
use crate::query::readiness::is_ready;
use crate::state::State;

/// Maximum number of containers that a question may add: as many as the largest cluster that was measured has.
pub const ADDED_MAX: u32 = 10_000;
/// Maximum number of planning rounds. Containers that must move one after the other need two each.
const ROUNDS_MAX: usize = 4_096;

/// The events to foresee, in the order in which they are assumed to happen.
#[derive(Clone, Debug, Default)]
pub struct Question {
    pub lose: BTreeSet<NodeId>,
    pub command: Option<Command>,
    /// The number of new containers, and the spec that they copy.
    pub add: Option<(u32, Arc<ContainerSpec>)>,
}

#[derive(Clone, Debug)]
pub struct Forecast {
    /// In the order in which they are decided; stops come first.
    pub moves: Vec<Move>,
    pub blockers: Vec<Blocker>,
    pub notes: Vec<String>,
    /// The room left on the nodes that take containers.
    pub left: Resources,
    /// The first further loss that should be covered and is not.
    pub gap: Option<Gap>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub container: Name,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    pub method: Method,
    /// Upper estimate of the time without service, apart from the container's own boot.
    pub pause: Span,
    pub note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub enum Method {
    Start,
    Stop,
    Restart,
    Live,
    Failover,
}

/// The reason why the command of a question would not be carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    Rejected(Rejected),
    Uncovered(Gap),
}

impl Forecast {
    /// Identifies containers, nodes and methods, but no estimates, which change all the time. `action` tells apart
    /// actions with equal effects.
    pub fn digest(&self, action: &[u8]) -> String {
        let moves: BTreeMap<_, _> = self.moves.iter().map(|it| (&it.container, (it.from, it.to, it.method))).collect();
        let blockers: BTreeSet<_> = self.blockers.iter().map(|it| (&it.container, it.stays_on)).collect();
        format!("{:012x}", crate::model::digest::of(&(action, moves, blockers)) >> 80)
    }
}

/// Returns what would happen. Errs if the command, or the creation of an added container, would be refused.
pub fn foresee(state: &State, observed: &Observed, now: WallTime, question: &Question) -> Result<Forecast, Refusal> {
    let anyway = Rehearsal::of(state, observed, now).settled();
    let mut rehearsal = Rehearsal::of(state, observed, now);
    if !question.lose.is_empty() {
        question.lose.iter().for_each(|node| rehearsal.lose(*node));
        rehearsal = rehearsal.settled();
    }
    if let Some(command) = &question.command {
        if capacity::is_weighed(&rehearsal.state, command)
            && let Some((_, gap)) = capacity::first_gap(&rehearsal.state, std::slice::from_ref(command))
        {
            return Err(Refusal::Uncovered(gap));
        }
        rehearsal.suppose(command.clone()).map_err(Refusal::Rejected)?;
        if let Command::Work(WorkCommand::ExpectReboot { node, .. }) = command {
            rehearsal.reboot(*node);
        }
        rehearsal = rehearsal.settled();
    }
    if let Some((count, like)) = &question.add {
        rehearsal.add(*count, like).map_err(Refusal::Rejected)?;
        rehearsal = rehearsal.settled();
    }
    let comparison = Comparison { before: state, anyway: &anyway.state, after: &rehearsal, question };
    Ok(Forecast {
        moves: comparison.moves(),
        blockers: comparison.blockers(),
        notes: comparison.notes(),
        left: capacity::room_left(&rehearsal.state),
        gap: capacity::gap(&rehearsal.state),
    })
}

/// A copy of the state on which the future is played.
struct Rehearsal<'a> {
    state: State,
    observed: &'a Observed,
    now: WallTime,
    /// The pauses of the containers that have moved live.
    live: BTreeMap<ContainerId, Span>,
}

impl<'a> Rehearsal<'a> {
    fn of(state: &State, observed: &'a Observed, now: WallTime) -> Rehearsal<'a> {
        Rehearsal { state: state.clone(), observed, now, live: BTreeMap::new() }
    }

    fn suppose(&mut self, command: Command) -> Result<(), Rejected> {
        let index = Revision(self.state.revision().0 + 1);
        apply(&mut self.state, index, &Entry { at: self.now, request: None, actor: None, command }).outcome.map(drop)
    }

    /// Refusals are ignored: the node may be fenced already, or may never have registered.
    fn lose(&mut self, node: NodeId) {
        let incarnation = self.state.node(node).map(|node| node.health.incarnation()).unwrap_or_default();
        let reason = Arc::<str>::from("rehearsed");
        let cause = FenceCause::Operator { reason: Arc::clone(&reason) };
        let _ = self.suppose(Command::BeginFencing { node, incarnation, cause });
        let _ = self.suppose(Command::RecordFenced { node, incarnation, proof: Proof::Operator { reason } });
    }

    /// Plays a node that leaves, comes back in time, and reports what it did before.
    fn reboot(&mut self, node: NodeId) {
        let Some(before) = self.state.node(node).cloned() else { return };
        let (ends, Some(facts)) = (before.health.incarnation(), before.facts.as_deref().cloned()) else { return };
        let _ = self.suppose(Command::RecordFenced { node, incarnation: ends, proof: Proof::Left });
        let registration = Registration {
            node,
            ends,
            boot: BootId(0),
            empty: false,
            facts,
            run: AgentRun(0),
            paused: Arc::default(),
            paused_for: Span::ZERO,
        };
        let _ = self.suppose(Command::RegisterNode(Box::new(registration)));
        let report = self.state.node_report(node).map(|kept| Arc::clone(&kept.report));
        if let Some((incarnation, report)) = self.state.node(node).and_then(|node| node.up()).zip(report) {
            let _ = self.suppose(Command::ReportNode { node, incarnation, report });
        }
    }

    fn add(&mut self, count: u32, like: &ContainerSpec) -> Result<(), Rejected> {
        // Leaves room for the suffix within the 63 characters of a name.
        let stem: String = like.name.as_str().chars().take(48).collect();
        let networks: Arc<[_]> = like
            .networks
            .iter()
            .map(|it| Attachment { address: None, hardware: None, options: it.options.for_copy(), ..it.clone() })
            .collect();
        let taken = self.state.clone();
        let names = (1..).filter_map(|number| Name::new(&format!("{stem}-new-{number}")).ok());
        for name in names.filter(|name| taken.container_named(name).is_none()).take(count as usize) {
            let spec = Arc::new(ContainerSpec { name, networks: Arc::clone(&networks), group: None, ..like.clone() });
            self.suppose(Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Running })?;
        }
        Ok(())
    }

    /// Plans and acts until nothing changes. The limits on simultaneous moves are lifted: they delay moves, but do not
    /// choose nodes.
    fn settled(mut self) -> Rehearsal<'a> {
        let settings = self.state.settings().clone();
        self.state.set_settings(Settings { handovers: u32::MAX, handovers_per_node: u32::MAX, ..settings });
        for _ in 0..ROUNDS_MAX {
            let mut changed = self.play_agents() | super::mirrors::complete(&mut self.state, |_| true);
            for command in plan(&self.state, self.observed, self.now).commands {
                changed |= self.suppose(command).is_ok();
            }
            if !changed {
                break;
            }
        }
        self
    }

    /// Completes every stop and handover on nodes that answer, and the starts that others may wait for. Returns whether
    /// there was any.
    fn play_agents(&mut self) -> bool {
        let is_busy =
            |it: &&Arc<Container>| it.assignment().is_some_and(|held| held.order != Order::Run || self.is_awaited(it));
        let busy: Vec<Arc<Container>> = self.state.containers().filter(is_busy).cloned().collect();
        let mut changed = false;
        for container in busy {
            let Some(held) = container.assignment() else { continue };
            let is_up = self.state.node(held.node).and_then(|node| node.up()) == Some(held.incarnation);
            if !is_up || self.observed.suspects.contains(&held.node) {
                continue;
            }
            match held.order {
                Order::Prepare { target, .. } | Order::Handoff { target, .. }
                    if container.desired == Desired::Running =>
                {
                    self.arrive(&container, held, target);
                }
                Order::Stop { .. } | Order::Handoff { .. } => {
                    self.report(
                        &container,
                        held,
                        Reported::Observed(container::Observed::Closed { end: End::Stopped }),
                    );
                }
                Order::Run => self.report(&container, held, Reported::passed(held.recheck)),
                _ => continue,
            }
            changed = true;
        }
        changed
    }

    /// Whether `container` has yet to report that it runs, and the planner may wait for that.
    fn is_awaited(&self, container: &Container) -> bool {
        let status = || self.state.status(container.id).filter(|status| status.epoch == container.epoch);
        match &container.spec.group {
            Some(_) => {
                let is_fine =
                    status().is_none_or(|it| it.observed <= container::Observed::Running && it.unready.is_none());
                is_fine && !is_ready(&self.state, container)
            }
            None => {
                siblings::has_siblings(&self.state, container)
                    && status().is_none_or(|it| it.observed < container::Observed::Running)
            }
        }
    }

    fn report(&mut self, container: &Container, held: &Assignment, what: Reported) {
        let reports = vec![Report { container: container.id, epoch: held.epoch, what }];
        let _ = self.suppose(Command::ReportStatus { node: held.node, incarnation: held.incarnation, reports });
    }

    /// Ends a handover with the container on `target`.
    fn arrive(&mut self, container: &Container, held: &Assignment, target: NodeId) {
        let incarnation = self.state.node(target).map(|node| node.health.incarnation()).unwrap_or_default();
        let decision = container.decision.and_then(|revision| self.state.decision(revision));
        let is_deliberate = decision.is_some_and(|it| it.trigger == Trigger::Moved { by_request: true });
        let (epoch, since) = (container.epoch.next(), container.decision.unwrap_or(held.since));
        let arrived = Assignment {
            outdated_interfaces: Default::default(),
            node: target,
            incarnation,
            epoch,
            order: Order::Run,
            since,
            live: None,
            last_pause: None,
            recheck: Revision(0),
            ..held.clone()
        };
        match moves::method_on_request(&self.state, container, Some(target)) {
            moves::Method::Live { pause } if held.leaving().is_some() => self.live.insert(container.id, pause),
            _ => self.live.remove(&container.id),
        };
        if let Some(group) = self.state.group_of(container) {
            self.state.put_group(group.placed_on(Some(target), is_deliberate));
        }
        self.state.put_container(Container {
            placement: Placement::Assigned(arrived),
            epoch,
            begun_as: None,
            home: if is_deliberate { Some(target) } else { container.home },
            ..container.clone()
        });
    }
}

/// The present state, the state that it leads to by itself, and the state that the question leads to.
struct Comparison<'a> {
    before: &'a State,
    anyway: &'a State,
    after: &'a Rehearsal<'a>,
    question: &'a Question,
}

fn node_of(state: &State, container: ContainerId) -> Option<NodeId> {
    let held = state.container(container)?.assignment()?;
    (held.order != Order::Job).then_some(held.node)
}

impl Comparison<'_> {
    /// Returns the containers that end up otherwise than they would by themselves, deleted ones included.
    fn affected(&self) -> impl Iterator<Item = &Arc<Container>> {
        let after = &self.after.state;
        let outcome = |it: &Container| (it.assignment().map(|held| (held.node, held.epoch)), it.desired);
        let differs = move |it: &&Arc<Container>| {
            self.anyway.container(it.id).is_none_or(|other| !Arc::ptr_eq(it, other) && outcome(it) != outcome(other))
        };
        let is_gone = move |it: &&Arc<Container>| after.container(it.id).is_none();
        after.containers().filter(differs).chain(self.anyway.containers().filter(is_gone))
    }

    fn moves(&self) -> Vec<Move> {
        let decided = |id| self.after.state.container(id).and_then(|it| it.assignment()).map(|held| held.since);
        let mut moves: Vec<_> = self.affected().filter_map(|it| Some((decided(it.id), self.step(it)?))).collect();
        moves.sort_by_key(|(decided, _)| *decided);
        moves.into_iter().map(|(_, step)| step).collect()
    }

    fn step(&self, container: &Container) -> Option<Move> {
        let (from, to) = (node_of(self.before, container.id), node_of(&self.after.state, container.id));
        let is_lost = from.is_some_and(|node| self.question.lose.contains(&node));
        let (method, pause) = match (from, to) {
            (None, None) => return None,
            (Some(_), None) if is_lost => return None,
            (Some(_), None) => (Method::Stop, Span::ZERO),
            (None, Some(_)) => (Method::Start, Span::ZERO),
            (Some(_), Some(_)) if is_lost => (Method::Failover, self.before.settings().longest_wait()),
            (Some(_), Some(_)) => match self.after.live.get(&container.id) {
                Some(pause) => (Method::Live, *pause),
                None => (Method::Restart, container.spec.stop_grace),
            },
        };
        let mut notes = Vec::new();
        let alone = self.before.container(container.id).filter(|it| self.before.shared_group_of(it).is_none());
        let changes_node = alone.filter(|_| method == Method::Restart && from != to);
        let way = changes_node.map(|it| moves::method(self.before, it, to));
        let why_not_live = match &way {
            Some(moves::Method::Restart { reason }) => Some(reason.to_string()),
            _ => None,
        };
        notes.extend(why_not_live.as_deref());
        let one_copy =
            to.filter(|_| from.is_some() && from != to).and_then(|to| time_on_one_copy(self.before, container, to));
        notes.extend(one_copy.as_deref());
        let is_damaged = self.before.mirrors_for(container.id, &container.spec).any(|it| !it.work.damage.is_empty());
        if is_damaged && to.is_some() && from != to {
            notes.push("its copies are damaged; choose one with `quoratectl storage repair` first");
        }
        let decided = self.after.state.container(container.id).and_then(|it| self.after.state.decision(it.decision?));
        let why_rebalanced = match decided.map(|decision| &decision.trigger) {
            Some(Trigger::Rebalance { why }) => Some(why.to_string()),
            _ => None,
        };
        notes.splice(..0, why_rebalanced.as_deref());
        if is_lost && container.spec.on_quorum_loss == OnQuorumLoss::Keep {
            notes.push("only after proof that its machine is off");
        }
        if from.is_some() && to.is_some() && from != to && !container.spec.ports.is_empty() {
            notes.push("its published ports move to the address of the new node");
        }
        if method == Method::Restart && from != to && self.before.shared_group_of(container).is_some() {
            notes.push("with its group");
        }
        if method == Method::Restart && self.before.container(container.id).is_some_and(|it| it.awaits_start()) {
            notes.push("its changed spec takes effect");
        }
        Some(Move { container: container.spec.name.clone(), from, to, method, pause, note: notes.join("; ") })
    }

    fn blockers(&self) -> Vec<Blocker> {
        let after = &self.after.state;
        let mut concerned: BTreeSet<ContainerId> = self.affected().map(|it| it.id).collect();
        let mut blockers = Vec::new();
        match &self.question.command {
            Some(
                Command::SetNodeIntent { node, intent: IntentOrder::Drain }
                | Command::Work(WorkCommand::Drain { node, .. }),
            ) => blockers = drain_blockers(after, *node),
            Some(
                Command::SetDesired { container, .. }
                | Command::RestartContainer { container }
                | Command::Unhold { container },
            ) => concerned.extend([*container]),
            Some(Command::Rebalance(RebalanceCommand::Begin { live_only })) => {
                blockers = rebalance::blockers(after, *live_only);
            }
            Some(Command::Update(UpdateCommand::Begin { .. })) => blockers = updates::blockers(after),
            Some(Command::Group(GroupCommand::Start { group })) => {
                concerned.extend(after.group_members(group).map(|it| it.id))
            }
            _ => {}
        }
        blockers.extend(concerned.into_iter().filter_map(|id| stays_down(after, after.container(id)?)));
        blockers
    }

    fn notes(&self) -> Vec<String> {
        let lost = self.question.lose.iter().filter_map(|node| self.before.node(*node));
        let weak = lost.filter(|node| node.up().is_some() && !self.before.fencing_class(node).lease_proves_end());
        let mut notes: Vec<String> = weak
            .map(|node| {
                let (name, class) = (&node.name, self.before.fencing_class(node));
                format!(
                    "{name} is fencing class {class}: its containers wait for `quoratectl node confirm-down {name} --i-verified --reason \"…\"`"
                )
            })
            .collect();
        for storage in self.after.state.storages() {
            let [before, after] =
                [self.before, &self.after.state].map(|state| crate::query::volumes::space::overcommit(state, storage));
            let after = after.filter(|after| before.as_ref() != Some(after));
            notes.extend(after.map(|found| format!("storage {} is overcommitted then: {found}", storage.name)));
        }
        let name = |container: &ContainerId| self.before.container_name(*container);
        notes.extend(match &self.question.command {
            Some(Command::Hold { container, .. }) => {
                Some(format!("{} is not started again after a failure until the hold ends", name(container)))
            }
            Some(Command::Work(WorkCommand::ExpectReboot { node, within })) => Some(format!(
                "the reboot adds to each pause; if {} is not back within {within}, its containers fail over",
                self.before.node_name(*node)
            )),
            Some(Command::SetDesired { container, desired: crate::Desired::Deleted }) => Some(format!(
"{} is deleted; its files stay, and `quoratectl container undelete` brings it back until they are discarded", name(container))),
Some(Command::Unhold { container }) => {
                Some(format!("{} is started again after failures, with full budgets", name(container)))
            }
            Some(Command::SetNodeIntent { node, intent: IntentOrder::Return | IntentOrder::Uncordon }) => {
                Some(format!("{} takes containers again", self.before.node_name(*node)))
            }
            _ => None,
        });
        match &self.question.command {
            Some(Command::Update(UpdateCommand::Begin { .. })) => notes.extend(updates::outlook(&self.after.state)),
            Some(Command::RemoveNode { node }) => {
                notes.extend(stranded(self.before, *node).into_iter().chain(given_up(self.before, *node)))
            }
            Some(command @ Command::Work(WorkCommand::Drain { node, options })) => {
                let mut begun = Rehearsal::of(self.before, self.after.observed, self.after.now);
                let blockers = begun.suppose(command.clone()).map(|()| drain_blockers(&begun.state, *node));
                let waits = blockers.into_iter().flatten().filter(|it| it.remedy.is_empty());
                notes.extend(waits.map(|it| format!("{} does not move at once: {}", it.container, it.text)));
                let then = match options.at_deadline {
                    AtDeadline::Pause => "the drain is paused",
                    AtDeadline::Restart => {
                        "those that cannot migrate live, or are on hold, are restarted on other nodes"
                    }
                    AtDeadline::Stop => "those that are left are stopped, and start on other nodes if one takes them",
                };
                let deadline = options.within.filter(|_| self.after.state.claim_count(*node) > 0);
                notes.extend(deadline.map(|within| format!("after {within} {then}")));
            }
            _ => {}
        }
        notes
    }
}

/// Returns a warning if containers have their files on `node` alone.
pub fn stranded(state: &State, node: NodeId) -> Option<String> {
    let names: Vec<&str> = state.stored_on(node).map(|it| it.spec.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the files of {} are on {} alone; if that machine joins again, `quoratectl container move NAME --to NODE` \
             starts each there",
            names.join(", "),
            state.node_name(node)
        )
    })
}

/// Returns a warning if the removal of `node` gives up copies of mirrors.
fn given_up(state: &State, node: NodeId) -> Option<String> {
    let living = state.mirrors().filter(|it| it.copy_on(node).is_some()).map(|it| state.volume_name(it.volume));
    let deleted = state.deleted().values().filter(|it| it.mirror.as_ref().is_some_and(|it| it.copy_on(node).is_some()));
    let names: Vec<String> = living.chain(deleted.map(|it| format!("{} (deleted)", it.container.spec.name))).collect();
    let node = state.node_name(node);
    (!names.is_empty()).then(|| {
        format!(
            "the copies of {} on {node} are given up; a reinstalled machine keeps them if it joins with a token from \
             `quoratectl cluster join-token --for {node}` instead",
            names.join(", ")
        )
    })
}

/// Returns why `container` does not run although it should.
fn stays_down(state: &State, container: &Container) -> Option<Blocker> {
    let Placement::Unplaced { reason, .. } = &container.placement else { return None };
    if container.desired != Desired::Running {
        return None;
    }
    let name = &container.spec.name;
    let members = state.group_of(container).map(|group| Members::of(state, group, state.clock()));
    let (text, remedy) = match reason {
        Unplaced::Held { .. } => (reason.told(state).to_string(), format!("`quoratectl container unhold {name}`")),
        _ if !container.wants_place() => (
            "its class or priority lets no failure start it elsewhere".to_owned(),
            format!("`quoratectl container start {name}`"),
        ),
        _ if let Some(awaited) = members.as_ref().and_then(|members| members.awaited_by(container)) => {
            (format!("it waits for {awaited}"), format!("see `quoratectl group show {}`", members?.group.name))
        }
        _ => {
            // The planner has recorded its decision, unless the container is in a restart delay.
            let recorded = container.decision.and_then(|revision| Unplaceable::of(state.decision(revision)?));
            let nowhere = recorded.or_else(|| Unplaceable::of(&explain(state, container)))?;
            (format!("no node can take it: {}", nowhere.summary()), nowhere.remedy(state))
        }
    };
    Some(Blocker { container: name.clone(), stays_on: None, text, remedy, awaits_sibling: false })
}

/// Returns the note for a move to a node that lacks a copy.
fn time_on_one_copy(state: &State, container: &Container, to: NodeId) -> Option<String> {
    let seconds = |it: &crate::Mirror| Some(it.content_bytes().div_ceil(state.storage(&it.storage)?.sync_rate()));
    let time = match crate::query::volumes::awaited_copies(state, container, to).filter_map(seconds).max()? {
        0 => String::new(),
        seconds => format!(", for at least {}", Estimate(seconds)),
    };
    Some(format!("after its mirror has synced to that node; until then it has one copy{time}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::SettingsChange;
    use crate::model::container::Class;
    use crate::test_cluster::{GIB, TestCluster, spec};

    fn ask(story: &TestCluster, question: &Question) -> Result<Forecast, Refusal> {
        foresee(&story.state, &Observed::default(), story.now, question)
    }

    fn about(command: Command) -> Question {
        Question { command: Some(command), ..Question::default() }
    }

    fn drain(node: u64) -> Command {
        Command::SetNodeIntent { node: NodeId(node), intent: IntentOrder::Drain }
    }

    fn lines(forecast: &Forecast) -> Vec<String> {
        let node = |node: Option<NodeId>| node.map_or("-".to_owned(), |node| node.to_string());
        let moves = forecast
            .moves
            .iter()
            .map(|it| format!("{} {} {} {:?}", it.container, node(it.from), node(it.to), it.method));
        moves
            .chain(forecast.blockers.iter().map(|it| format!("{} blocked on {}", it.container, node(it.stays_on))))
            .collect()
    }

    fn sized(name: &str, gib: u64) -> ContainerSpec {
        ContainerSpec { resources: Resources { cpu_millis: 100, memory_bytes: gib * GIB }, ..spec(name) }
    }

    #[test]
    fn foreseen_drain_is_the_drain_that_happens() {
        let mut story = TestCluster::with_nodes(3);
        let first = |spec| ContainerSpec { preferred_owners: [[NodeId(1)].into()].into(), ..spec };
        let all: Vec<_> =
            [1, 2, 1, 3, 1].iter().zip(1..).map(|(gib, at)| story.run(first(sized(&format!("c{at}"), *gib)))).collect();
        let forecast = ask(&story, &about(drain(1))).expect("a drain is accepted");
        story.done(drain(1));
        while story.state.claim_count(NodeId(1)) > 0 {
            story.plan();
            for id in story.state.handovers().map(|it| it.id).collect::<Vec<_>>() {
                match story.order(id) {
                    Order::Prepare { .. } => story.target_says(id, Reported::Prepared),
                    _ => story.close(id, End::Stopped),
                }
            }
        }
        let foreseen: Vec<_> = forecast.moves.iter().map(|it| it.to).collect();
        assert_eq!(foreseen, all.iter().map(|id| story.on(*id)).collect::<Vec<_>>());
        assert!(forecast.moves.iter().all(|it| it.method == Method::Restart) && forecast.blockers.is_empty());
    }

    #[test]
    fn drain_names_what_stays_and_the_remedy() {
        let mut story = TestCluster::with_nodes(2);
        story.run(ContainerSpec { possible_owners: [NodeId(1)].into(), ..spec("db") });
        let forecast = ask(&story, &about(drain(1))).expect("a drain is accepted");
        assert_eq!(lines(&forecast), ["db blocked on n1"]);
        assert!(forecast.blockers[0].remedy.starts_with("add node-2 to its possible owners"), "{forecast:?}");
    }

    #[test]
    fn loss_shows_failovers_and_what_stays_down() {
        let mut story = TestCluster::with_nodes(1);
        story.run(sized("web", 5));
        story.run(ContainerSpec { class: Class::None, ..spec("scratch") });
        let like = Arc::new(sized("web", 2));
        let question = Question { lose: [NodeId(1)].into(), command: None, add: Some((2, like)) };
        let forecast = ask(&story, &question).expect("nothing is refused");
        assert_eq!(
            lines(&forecast),
            ["web n1 n2 Failover", "web-new-1 - n2 Start", "scratch blocked on -", "web-new-2 blocked on -"]
        );
        assert_eq!(forecast.left.memory_bytes, GIB);
        assert!(forecast.blockers[1].text.contains("1024 MiB memory short"), "{forecast:?}");
    }

    #[test]
    fn stop_shows_the_container_that_takes_its_room() {
        let mut story = TestCluster::with_nodes(0);
        let web = story.run(sized("web", 5));
        story.create(sized("batch", 5));
        story.plan();
        for desired in [Desired::Stopped, Desired::Deleted] {
            let forecast = ask(&story, &about(Command::SetDesired { container: web, desired })).expect("accepted");
            assert_eq!(lines(&forecast), ["web n1 - Stop", "batch - n1 Start"]);
        }
    }

    #[test]
    fn what_happens_anyway_is_left_out() {
        let mut story = TestCluster::with_nodes(2);
        let (web, db) = (story.run(spec("web")), story.run(spec("db")));
        story.done(Command::MoveContainer { container: db, target: None });
        let forecast = ask(&story, &about(Command::RestartContainer { container: web })).expect("accepted");
        assert_eq!(lines(&forecast), ["web n1 n1 Restart"]);
    }

    #[test]
    fn digest_changes_with_a_target_and_not_with_unrelated_entries() {
        let mut story = TestCluster::with_nodes(3);
        let web = story.run(spec("web"));
        let digest = |story: &TestCluster| ask(story, &about(drain(1))).expect("accepted").digest(b"drain");
        let first = digest(&story);
        story.pass(Span::seconds(60));
        story.done(Command::AnnotateContainer {
            container: web,
            changes: [("a".into(), Some("b".into()))].into(),
            if_revision: None,
        });
        assert_eq!(digest(&story), first);
        story.done(Command::SetNodeIntent { node: NodeId(2), intent: IntentOrder::Cordon });
        assert_ne!(digest(&story), first);
    }

    #[test]
    fn refused_command_is_refused_in_its_plan() {
        let mut story = TestCluster::with_nodes(1);
        let web = story.run(sized("web", 5));
        let in_place = Command::MoveContainer { container: web, target: Some(NodeId(1)) };
        assert_eq!(ask(&story, &about(in_place.clone())).err(), Some(Refusal::Rejected(story.refused(in_place))));
        story.run(sized("db", 5));
        let settings = Box::new(SettingsChange { tolerated_losses: Some(1), ..SettingsChange::default() });
        let tolerate = Command::UpdateSettings { settings };
        assert!(ask(&story, &about(tolerate.clone())).expect("accepted").gap.is_some());
        story.done(tolerate);
        assert!(matches!(ask(&story, &about(drain(1))), Err(Refusal::Uncovered(_))));
    }
}
