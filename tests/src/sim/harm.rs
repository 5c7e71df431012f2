//! Looks for harm in a cluster where one thing happens at a time. Each [`Action::Judge`] says that the cluster must be at
//! rest, and compares it with the time before. The deeds in between are the only causes that count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::planner::{Observed, Question, drain_blockers, foresee};
use cluster::query::groups::{Members, runs_on};
use cluster::query::placement::{self, NodeLoad};
use cluster::query::services::{BackendStatus, backend_status};
use cluster::{
    Command, Container, ContainerId, Event, Intent, IntentOrder, MemberId, Name, Node, NodeId, Proof, State, Trigger,
};

use super::actions::{Action, Ask, Care};
use super::clock::{SECOND, SimTime};
use super::drains_and_groups::Planned;
use super::excuses::{Excuse, Excuses};
use super::externals::ExternalsAsk;
use super::net::Site;
use super::programs::{Trouble, UpdateEffect};
use super::world::World;

/// Most epochs that one episode may cost a container: a loss, a drain, a failback that fails, and the way back.
const EPOCHS_MAX: u64 = 4;
/// Time before a judgement in which the log must not have grown.
const STILL_FOR: u64 = 3 * SECOND;
/// Most entries of one episode. A drain of everything takes about 150.
const ENTRIES_MAX: u64 = 600;

/// The time since the last judgement.
pub struct Episode {
    before: State,
    last_entry: SimTime,
    /// Time of the last entry that did not count, because rebalancing waited.
    last_excused: Option<SimTime>,
    /// Rebalancing was under way after the last entry.
    was_rebalancing: bool,
    actions: usize,
    /// Nodes whose containers have a reason to move.
    touched: BTreeSet<NodeId>,
    /// The nodes that have lost the containers' network. That is a cause for a restart only if it hits one alone.
    without_network: BTreeSet<NodeId>,
    /// Machines that were switched off or cut off.
    away: BTreeSet<Site>,
    /// Something has failed, or a deadline may stop everything.
    pub has_fault: bool,
    /// Nothing has happened but that machines were cut off.
    only_cuts: bool,
    /// An update has begun, and no trouble excuses its failure.
    must_update: bool,
    /// Machines are switched off in order.
    is_orderly: bool,
    /// Nodes that were already stopping their containers by themselves when the shutdown began.
    left_early: Option<BTreeSet<NodeId>>,
    /// The node for each container by the plan of a drain, if that was the first deed.
    planned: Option<BTreeMap<Name, Option<NodeId>>>,
    /// Since when each container is down although a node could run it.
    pub down_since: BTreeMap<ContainerId, SimTime>,
}

type Verdict = Option<(&'static str, String)>;

impl World {
    pub(crate) fn note_cause(&mut self, action: &Action) {
        let (wall, node) = (self.wall(), |site: &Site| self.machines.get(site).and_then(|machine| machine.node));
        let observed = self.observed_by_leader();
        let Some(episode) = self.episode.as_mut().filter(|_| *action != Action::Judge) else { return };
        episode.actions += 1;
        episode.only_cuts &= matches!(action, Action::Isolate(_) | Action::Rejoin(_));
        match action {
            Action::Ask { ask: Ask::Externals(ExternalsAsk::Update { .. }), .. } => {
                episode.touched.extend(episode.before.nodes().map(|node| node.id));
                episode.must_update = matches!(self.programs.update, UpdateEffect::None | UpdateEffect::CrashInDrain);
            }
            Action::Ask { ask: Ask::Externals(ExternalsAsk::PatientUpdate), .. } => {
                episode.touched.extend(episode.before.nodes().map(|node| node.id));
            }
            Action::Trouble(Trouble::Crashes(_, site)) => {
                episode.touched.extend(node(site));
                episode.has_fault = true;
            }
            Action::LoseNetwork { at, .. } => {
                episode.without_network.extend(node(at));
                episode.has_fault = true;
            }
            Action::Ask { ask: Ask::Externals(ExternalsAsk::Rename { .. }), .. } => {}
            Action::PowerOff(site) | Action::Isolate(site) => {
                episode.away.insert(*site);
                episode.touched.extend(node(site));
                episode.has_fault = true;
            }
            Action::Ask { ask: Ask::Drain(site), .. } => {
                episode.touched.extend(node(site));
                let command = node(site).map(|node| Command::SetNodeIntent { node, intent: IntentOrder::Drain });
                let plan = foresee(&episode.before, &observed, wall, &Question { command, ..Question::default() });
                episode.planned =
                    plan.ok().map(|plan| plan.moves.into_iter().map(|it| (it.container, it.to)).collect());
            }
            Action::Ask { ask: Ask::Planned(Planned::Drain { at, .. }), .. } => {
                episode.touched.extend(node(at));
                episode.has_fault = true;
            }
            Action::OsShutdown(..) | Action::Ask { ask: Ask::Planned(Planned::ShutDown), .. } => {
                episode.touched.extend(episode.before.nodes().map(|node| node.id));
                (episode.has_fault, episode.is_orderly) = (true, true);
            }
            Action::PowerOn(site) if self.going_off.contains_key(site) => {
                self.checks.violate(self.now, "OrderlyEnd", format!("{site} is still not off"));
            }
            Action::Ask { ask: Ask::Rebalance | Ask::AllowRebalancing, .. } => {
                episode.touched.extend(episode.before.nodes().map(|node| node.id));
            }
            Action::Ask { ask: Ask::Return(_) | Ask::Cordon(_) | Ask::Uncordon(_), .. }
            | Action::Ask { ask: Ask::Care { care: Care::Hold | Care::Unhold, .. }, .. } => {}
            _ => episode.has_fault = true,
        }
    }

    /// Returns what the API gives to a plan. The planner avoids nodes that flap, and only the leader knows them.
    fn observed_by_leader(&self) -> Observed {
        let leader = self.leader().and_then(|leader| self.process(leader));
        let views = leader.map(|process| process.replica.status().nodes).unwrap_or_default();
        let flapping = views.iter().filter(|(_, view)| view.flapping).map(|(node, _)| *node).collect();
        Observed { flapping, ..Observed::default() }
    }

    /// Checks LastMember after an entry: without a fault, a service that had two ready members always has one.
    pub(crate) fn judge_members(&mut self, member: MemberId, events: &[Event]) {
        let after = self.episode.as_ref().and_then(|_| self.process(member)?.replica.state().cloned());
        let (Some(episode), Some(after)) = (&mut self.episode, &after) else { return };
        // Rebalancing waits a minute for a replica that is sick, which is longer than a rest.
        if episode.was_rebalancing && self.programs.has_sick() {
            episode.last_excused = Some(self.now);
        } else {
            episode.last_entry = self.now;
        }
        episode.was_rebalancing = after.rebalancing().pass.is_some();
        if episode.is_orderly && after.shutdown().is_some() {
            let left_early = episode.left_early.get_or_insert_with(|| {
                let phases = self.nodes.values().filter_map(|node| Some((node.id, node.agent.as_ref()?.agent.phase())));
                phases.filter(|(_, phase)| ["leaving", "ending", "left"].contains(phase)).map(|(id, _)| id).collect()
            });
            if let Some(event) = cut_short(events, left_early, &self.checks.excuses) {
                self.checks.violate(self.now, "OrderlyEnd", format!("the shutdown has not stopped it: {event}"));
            }
        }
        let ready = |state: &State, name: &Name| {
            let is_ready = |it: &&Arc<Container>| {
                state.service(name).is_some_and(|service| backend_status(state, service, it) == BackendStatus::Ready)
            };
            state.service_members(name).filter(is_ready).count()
        };
        let mut services = after.services().map(|service| &service.name).filter(|_| !episode.has_fault);
        if let Some((name, event)) =
            services.find(|it| ready(&episode.before, it) > 1 && ready(after, it) == 0).zip(events.first())
        {
            self.checks.violate(self.now, "LastMember", format!("service {name} has no ready member after: {event}"));
        }
    }

    /// Checks OrderlyEnd after a machine has gone off in order: when the last has, the log has seen every container end.
    pub(crate) fn judge_power_off(&mut self) {
        let is_last = self.episode.is_some() && self.machines.values().all(|machine| !machine.powered);
        if let Some(container) = self.newest.containers().find(|it| is_last && it.assignment().is_some()) {
            self.checks.violate(self.now, "OrderlyEnd", format!("{} has not had its shutdown", container.spec.name));
        }
    }

    /// Judges the episode that ends now, and begins the next.
    pub(crate) fn judge_episode(&mut self) {
        let state = self.newest.clone();
        let verdict = self.episode.take().and_then(|episode| {
            self.excuses(Excuse::SickReplica, episode.last_excused.is_some_and(|at| at + STILL_FOR > self.now));
            let was_all_away = episode.away.len() == self.layout.machines.len();
            growth(&episode, &state, self.now)
                .or_else(|| stays_down(&state).map(|what| ("StaysDown", what)))
                .or_else(|| state.is_going_off().then(|| ("StaysDown", "the cluster has not resumed".to_owned())))
                .or_else(|| stuck_drain(&state))
                .or_else(|| unfinished_update(&episode, &state))
                .or_else(|| state.containers().find_map(|it| without_cause(&episode, was_all_away, it)))
                .or_else(|| unplanned(&episode, &state))
        });
        if let Some((rule, what)) = verdict {
            self.checks.violate(self.now, rule, what);
        }
        // A drain or rebalancing that had to wait goes on later.
        let was_rebalancing = state.rebalancing().pass.is_some() && self.programs.has_sick();
        self.excuses(Excuse::OpenRebalancing, was_rebalancing);
        let has_work = |node: &&Arc<Node>| was_rebalancing || matches!(node.intent, Intent::Draining { .. });
        let (touched, away) = (state.nodes().filter(has_work).map(|node| node.id).collect(), BTreeSet::new());
        self.episode = Some(Episode {
            before: state,
            last_entry: 0,
            last_excused: None,
            was_rebalancing,
            actions: 0,
            touched,
            without_network: BTreeSet::new(),
            away,
            has_fault: false,
            only_cuts: true,
            must_update: false,
            is_orderly: false,
            left_early: None,
            planned: None,
            down_since: BTreeMap::new(),
        });
    }
}

fn growth(episode: &Episode, state: &State, now: SimTime) -> Verdict {
    let epochs = |it: &Container| episode.before.container(it.id).map_or(0, |before| it.epoch.0 - before.epoch.0);
    let entries = state.revision().0 - episode.before.revision().0;
    let what = match state.containers().find(|it| epochs(it) > EPOCHS_MAX) {
        Some(container) => format!("{} was started {} times for one cause", container.spec.name, epochs(container)),
        None if entries > ENTRIES_MAX => format!("{entries} entries were written for one cause"),
        None if episode.last_entry + STILL_FOR > now => "the log still grows".to_owned(),
        None => return None,
    };
    Some(("Growth", what))
}

/// Returns a container that should run and does not, although a node could take it. Asks the rules, not the planner.
pub(crate) fn stays_down(state: &State) -> Option<String> {
    let mut due = state.unplaced().filter(|it| it.is_due(state.clock()));
    let (container, node) = due.find_map(|it| Some((it, node_for(state, it)?)))?;
    Some(format!("{} does not run although {node} could take it", container.spec.name))
}

pub(crate) fn node_for(state: &State, container: &Container) -> Option<NodeId> {
    let nobody = BTreeSet::new();
    match state.shared_group_of(container) {
        // A group that runs in part stays where it is.
        Some(group) => {
            let members = Members::of(state, group, state.clock());
            let may_start = members.is_wanted(container) && members.awaited_by(container).is_none();
            let is_down = may_start && members.all.iter().all(|it| it.assignment().is_none());
            members.decide(&NodeLoad::all(state), &nobody, None, Trigger::Retry).filter(|_| is_down)?.chosen
        }
        None => placement::decide(state, container, Trigger::Retry, None, &nobody).chosen,
    }
}

/// Every container on a draining node needs a blocker that an operator can clear.
fn stuck_drain(state: &State) -> Verdict {
    state.nodes().filter(|node| matches!(node.intent, Intent::Draining { .. })).find_map(|node| {
        let blockers = drain_blockers(state, node.id);
        let is_blocked =
            |it: &Container| blockers.iter().any(|why| why.container == it.spec.name && !why.remedy.is_empty());
        let (left, _) = state.claims(node.id).find(|(it, _)| !is_blocked(it))?;
        Some(("StuckDrain", format!("{} is still on {}, and nothing keeps it there", left.spec.name, node.name)))
    })
}

/// An update that breaks nothing ends as done, and every container is back on its node.
fn unfinished_update(episode: &Episode, state: &State) -> Verdict {
    let update = state.updates().current.as_ref().filter(|_| episode.must_update)?;
    let has_moved =
        |it: &&Arc<Container>| episode.before.container(it.id).is_some_and(|before| runs_on(before) != runs_on(it));
    let what = match state.containers().find(has_moved) {
        _ if update.status != cluster::UpdateStatus::Done => {
            format!("the update is {:?} {}", update.status, update.fault)
        }
        moved => format!("{} has not returned after the update", moved?.spec.name),
    };
    Some(("UpdateEnds", what))
}

fn without_cause(episode: &Episode, was_all_away: bool, container: &Container) -> Verdict {
    let before = episode.before.container(container.id)?;
    let (name, from) = (&container.spec.name, runs_on(before)?);
    let home = episode.before.group_of(before).filter(|group| group.spec.failback != cluster::Failback::Prevent);
    let may_fail_back = home.is_some_and(|group| group.home != Some(from));
    let is_left_alone = before.failure_history().hold.is_some() && !episode.has_fault;
    let must_thaw = episode.only_cuts
        && before.spec.possible_owners.len() == 1
        && before.assignment().is_some_and(|held| {
            held.on_quorum_loss == cluster::OnQuorumLoss::Pause
                && cluster::query::pauses::fallback(&episode.before, &before.spec, held).is_none()
        });
    let what = match runs_on(container) {
        to if was_all_away && !may_fail_back && to != Some(from) => {
            format!("all machines came back, and {name} went from {from} to {to:?}")
        }
        _ if container.epoch == before.epoch => return None,
        _ if must_thaw => format!("{name} was restarted although no other node could take it"),
        _ if is_left_alone => format!("{name} was restarted although it is on hold"),
        _ if may_fail_back || episode.touched.contains(&from) => return None,
        _ if episode.without_network == [from].into() && !before.spec.networks.is_empty() => return None,
        _ => format!("{name} was restarted although nothing happened to {from}"),
    };
    Some(("NoCause", what))
}

fn unplanned(episode: &Episode, state: &State) -> Verdict {
    let planned = episode.planned.as_ref().filter(|_| episode.actions == 1)?;
    let before = |id: ContainerId| runs_on(episode.before.container(id)?);
    state.containers().find_map(|it| {
        let (name, expected) = (&it.spec.name, planned.get(&it.spec.name).copied().unwrap_or(before(it.id)));
        (runs_on(it) != expected)
            .then(|| ("PlanKept", format!("{name} is on {:?}, its plan said {expected:?}", runs_on(it))))
    })
}

/// Returns the event of a container that a shutdown should have stopped. A node that stops its containers by itself
/// gives each its grace, but reports only its own end, which the log shows as their displacement.
fn cut_short<'e>(events: &'e [Event], left_early: &BTreeSet<NodeId>, excuses: &Excuses) -> Option<&'e Event> {
    let has_left = |from: &NodeId| {
        let is_its_end =
            |event: &Event| matches!(event, Event::NodeFenced { node, proof: Proof::Left, .. } if node == from);
        excuses.grant(Excuse::LeftEarly, left_early.contains(from) && events.iter().any(is_its_end))
    };
    events.iter().find(|event| matches!(event, Event::ContainerDisplaced { from, .. } if !has_left(from)))
}
