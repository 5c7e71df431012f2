//! Steers resource groups: chooses one node for all members, keeps their room there, lets each start when those it needs
//! are ready, and stops them in reverse. Members are assigned by `place` like any other container.

use std::collections::BTreeMap;
use std::sync::Arc;

use planted::planted;

use super::{Draft, place};
use crate::command::{Command, GroupCommand};
use crate::model::container::{Container, Desired, Placement, Unplaced};
use crate::model::decision::{Decision, Trigger};
use crate::model::group::Group;
use crate::model::ids::{ContainerId, Name, NodeId};
use crate::model::reason::Reason;
use crate::model::resources::Resources;
use crate::model::time::WallTime;
use crate::query::groups::{Members, is_optional, runs_on};
use crate::query::moves::{self, Method};
use crate::query::placement::{NodeLoad, Piece};
use crate::query::volumes::{Reach, reach};
use crate::state::State;

/// The memory of one plan about groups.
#[derive(Default)]
pub(super) struct Notes {
    /// Members start at once and wait for no reboot. For rehearsals that ask only whether there is room.
    pub hurries: bool,
    /// The groups whose node was checked, each with the decision that found none, if so.
    checked: BTreeMap<Name, Option<Decision>>,
    /// The room that is kept for members that have yet to start.
    kept: BTreeMap<ContainerId, (NodeId, Resources)>,
}

/// Whether a container without a place may look for one.
pub(super) enum Turn {
    Now,
    /// It waits for other members of its group, or for its node.
    Later,
    /// No node can take its whole group.
    Nowhere(Decision),
}

pub(super) fn turn_of(draft: &mut Draft, container: &Container) -> Turn {
    let Some(name) = draft.scratch.group_of(container).map(|group| group.name.clone()) else { return Turn::Now };
    if draft.scratch.shared_group_of(container).is_some() && !draft.groups.checked.contains_key(&name) {
        let nowhere = place_group(draft, &name);
        draft.groups.checked.insert(name.clone(), nowhere);
    }
    let Some(group) = draft.scratch.group(&name) else { return Turn::Now };
    let members = Members::of(&draft.scratch, group, draft.now);
    if !members.is_wanted(container) {
        return Turn::Later;
    }
    if let Some(Some(nowhere)) = draft.groups.checked.get(&name) {
        return Turn::Nowhere(Decision { container: container.id, ..nowhere.clone() });
    }
    let is_split = members.elsewhere().next().is_some() && !planted!("member-starts-before-the-last-closed");
    if is_split || !draft.groups.hurries && members.awaited_by(container).is_some() {
        return Turn::Later;
    }
    release(draft, container.id);
    Turn::Now
}

/// Gives the group another node if it needs one. Returns the decision if it needs one and none fits.
fn place_group(draft: &mut Draft, name: &Name) -> Option<Decision> {
    release_all(draft, name);
    let nowhere = match choice(draft, name) {
        Some(decision) if decision.chosen.is_none() => Some(decision),
        Some(decision) => {
            send(draft, name, decision);
            None
        }
        None => None,
    };
    keep_room(draft, name);
    nowhere
}

/// Returns the choice of a node for a group with waiting members; `None` if it stays where it is.
fn choice(draft: &Draft, name: &Name) -> Option<Decision> {
    let (state, suspects) = (&draft.scratch, &draft.observed.suspects);
    let members = Members::of(state, state.group(name)?, draft.now);
    let node = members.group.node;
    let waiting = || members.wanted.iter().copied().filter(|it| it.assignment().is_none());
    if !draft.groups.hurries && waiting().any(|it| it.awaited_node().is_some_and(|(_, until)| draft.now < until)) {
        return None;
    }
    let failed = waiting().filter(|it| !is_optional(it)).find(|it| reason(it).is_some_and(Unplaced::is_failure));
    let is_displaced = |it: &Container| matches!(reason(it), Some(Unplaced::Displaced { from }) if Some(*from) == node);
    let shunned = node.filter(|_| waiting().any(|it| is_displaced(it)));
    if let Some(load) = node.and_then(|node| draft.rankings.load(node)) {
        let is_up = state.node(load.node()).is_some_and(|node| node.up().is_some()) && !suspects.contains(&load.node());
        // Members that run are stopped only for a failure, and only by a node that answers.
        // Optional members give way to a required one.
        let gives_way = |it: &Container| is_up && is_optional(it) && waiting().any(|it| !is_optional(it));
        let runs_there = members.wanted.iter().any(|it| runs_on(it) == node && !gives_way(it));
        let must_stay = runs_there && (!is_up || failed.is_none());
        if must_stay || is_up && shunned.is_none() && fits(state, &members, load) {
            return None;
        }
    }
    let first = failed.or(waiting().next())?;
    let mut decision = members.decide(draft.rankings.loads(), suspects, shunned, Trigger::Retry)?;
    decision.trigger = match place::trigger(state, first, decision.chosen) {
        // The node that was asked for is lost or full, and this one is not to become its home.
        Trigger::Moved { .. } | Trigger::Failback => Trigger::Moved { by_request: false },
        trigger => trigger,
    };
    Some(decision)
}

fn reason(container: &Container) -> Option<&Unplaced> {
    match &container.placement {
        Placement::Unplaced { reason, .. } => Some(reason),
        Placement::Assigned(_) => None,
    }
}

/// Whether the node suits the members that are not optional, or all of them if all are optional.
fn fits(state: &State, members: &Members, load: &NodeLoad) -> bool {
    let piece = |all: bool| Piece::of(state, members.wanted.iter().copied().filter(|it| all || !is_optional(it)));
    piece(false).or_else(|| piece(true)).is_some_and(|piece| piece.verdict(load).is_ok())
}

/// Returns the best node for `group` among those that `may` be chosen; `None` if no member should run.
pub(super) fn decide(draft: &Draft, group: &Group, trigger: Trigger, may: impl Fn(NodeId) -> bool) -> Option<Decision> {
    let loads: Vec<NodeLoad> = draft.rankings.loads().iter().filter(|load| may(load.node())).cloned().collect();
    Members::of(&draft.scratch, group, draft.now).decide(&loads, &draft.observed.suspects, None, trigger)
}

/// Moves `group` to the best other node, if there is one.
pub(super) fn send_away(draft: &mut Draft, group: &Group, trigger: Trigger) {
    if let Some(decision) =
        decide(draft, group, trigger, |node| Some(node) != group.node).filter(|it| it.chosen.is_some())
    {
        send(draft, &group.name, decision);
    }
}

/// Gives the group the node of `decision`, or none, and keeps its room there.
pub(super) fn send(draft: &mut Draft, name: &Name, decision: Decision) {
    let from = draft.scratch.group(name).and_then(|group| group.node);
    if decision.chosen != from {
        release_all(draft, name);
        draft.propose(
            Command::Group(GroupCommand::Place { group: name.clone(), from, decision: Box::new(decision) }),
            None,
        );
        keep_room(draft, name);
    }
}

/// Keeps the room of members that have yet to start on their group's node, so that no other container is given it.
pub(super) fn keep_room_for_all(draft: &mut Draft) {
    let names: Vec<Name> = draft.scratch.groups().map(|group| group.name.clone()).collect();
    names.iter().for_each(|name| keep_room(draft, name));
}

fn keep_room(draft: &mut Draft, name: &Name) {
    release_all(draft, name);
    let Some(group) = draft.scratch.group(name) else { return };
    let Some(load) = group.node.and_then(|node| draft.rankings.load(node)) else { return };
    let (members, node) = (Members::of(&draft.scratch, group, draft.now), load.node());
    let mut coming: Vec<_> = members.wanted.iter().copied().filter(|it| runs_on(it) != Some(node)).collect();
    // Room that does not suffice is of no use to the group. Optional members are the first to do without.
    let fit = |coming: &[&Arc<Container>]| {
        Piece::of(&draft.scratch, coming.iter().copied()).is_some_and(|it| it.verdict(load).is_ok())
    };
    if !fit(&coming) {
        coming.retain(|it| !is_optional(it));
    }
    if members.all.len() < 2 || !fit(&coming) {
        return;
    }
    for (id, resources) in coming.iter().map(|it| (it.id, it.spec.resources)).collect::<Vec<_>>() {
        draft.groups.kept.insert(id, (node, resources));
        draft.rankings.keep(&draft.scratch, node, |kept| kept.plus(resources));
    }
}

fn release_all(draft: &mut Draft, name: &Name) {
    let members: Vec<ContainerId> = draft.scratch.group_members(name).map(|member| member.id).collect();
    members.into_iter().for_each(|member| release(draft, member));
}

fn release(draft: &mut Draft, member: ContainerId) {
    if let Some((node, resources)) = draft.groups.kept.remove(&member) {
        draft.rankings.keep(&draft.scratch, node, |kept| kept.minus(resources));
    }
}

/// A group that moves runs on until its next node has the copies of all members.
fn awaits_copies(state: &State, group: &Group) -> bool {
    let waits = |member: &Arc<Container>| {
        let is_leaving = member.desired == Desired::Running && runs_on(member).is_some_and(|it| Some(it) != group.node);
        let lacks = |node| state.mirrors_for(member.id, &member.spec).any(|it| reach(state, it, node) != Reach::Here);
        is_leaving && group.node.is_some_and(lacks)
    };
    state.group_members(&group.name).any(waits)
}

/// Whether a group waits for copies on a node that can no longer take it.
pub(super) fn has_lost_its_target(state: &State, group: &Group, now: WallTime) -> bool {
    let load = || group.node.and_then(|node| state.node(node)).map(|node| NodeLoad::of(state, node));
    awaits_copies(state, group) && !load().is_some_and(|load| fits(state, &Members::of(state, group, now), &load))
}

/// Chooses again for the groups that have lost their target. The node where they run may be the best. Without another
/// node they keep the lost one, and so run on.
pub(super) fn replace_lost_targets(draft: &mut Draft) {
    let lost = draft.scratch.groups().filter(|group| has_lost_its_target(&draft.scratch, group, draft.now));
    for group in lost.cloned().collect::<Vec<_>>() {
        let trigger = match group.decision.and_then(|at| draft.scratch.decision(at)).map(|it| &it.trigger) {
            Some(drain @ Trigger::Drain { .. }) => drain.clone(),
            _ => Trigger::Moved { by_request: false },
        };
        send_away(draft, &group, trigger);
    }
}

/// Stops the members whose turn it is.
pub(super) fn stop_members(draft: &mut Draft) {
    let (state, now) = (&draft.scratch, draft.now);
    let groups = state.groups().filter(|group| !awaits_copies(state, group));
    let next = groups.flat_map(|group| Members::of(state, group, now).next_to_stop());
    for (container, epoch) in next.map(|member| (member.id, member.epoch)).collect::<Vec<_>>() {
        if !draft.is_full() {
            draft.propose(Command::Group(GroupCommand::StopMember { container, epoch }), None);
        }
    }
}

/// Returns how a planned move of `container` would go, whether it moves alone or with its group.
pub(super) fn method(state: &State, container: &Container, target: NodeId) -> Method {
    match state.shared_group_of(container) {
        Some(_) => Method::Restart { reason: Reason::MovesWithGroup.into() },
        None => moves::method(state, container, Some(target)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::command::{
        ChangeOfSpec, Command, GroupCommand, IntentOrder, Rejected, Reported, SettingsChange, WorkCommand,
    };
    use crate::event::Event;
    use crate::model::container::*;
    use crate::model::failures::Budget;
    use crate::model::fence::Proof;
    use crate::model::group::{FAILBACK_AFTER, GROUPS_MAX, Group, GroupMember, GroupSpec};
    use crate::model::health::{HealthPolicy, Probe, ProbeKind};
    use crate::model::ids::{ContainerId, NodeId};
    use crate::model::live::{LiveReport, Moves};
    use crate::model::node::Intent;
    use crate::model::planned_work::{AtDeadline, DrainOptions};
    use crate::model::report::NodeReport;
    use crate::model::resources::Resources;
    use crate::model::time::{Span, WallTime};
    use crate::planner::{self, Question, drain_blockers, foresee, why_no_failback};
    use crate::test_cluster::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);

    fn reports_level(story: &mut TestCluster, node: NodeId) {
        let report = Arc::new(NodeReport { feature_level: crate::level::NEWEST, ..NodeReport::default() });
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    }

    /// Two active nodes and a standby of 8 GiB each, and the group `shop`.
    fn shop(spec: GroupSpec) -> TestCluster {
        let mut story = TestCluster::with_nodes(2);
        [N1, N2, N3].into_iter().for_each(|node| reports_level(&mut story, node));
        story.done(Command::Group(GroupCommand::Add { group: name("shop"), spec: Arc::new(spec) }));
        story
    }

    fn sized(called: &str, gib: u64) -> ContainerSpec {
        ContainerSpec { resources: Resources { cpu_millis: 100, memory_bytes: gib * GIB }, ..spec(called) }
    }

    fn member(called: &str, gib: u64, after: &str) -> ContainerSpec {
        let group = GroupMember { group: name("shop"), after: after.parse().expect("a condition"), optional: false };
        ContainerSpec { group: Some(Arc::new(group)), ..sized(called, gib) }
    }

    /// Plans, and lets agents do what they are told, until nothing changes. Returns the starts and ends in their order.
    fn settle(story: &mut TestCluster) -> Vec<String> {
        let from = story.events.len();
        loop {
            story.plan();
            let before = story.state.revision();
            for container in story.state.containers().cloned().collect::<Vec<_>>() {
                let has_run = story.state.status(container.id).is_some_and(|it| it.epoch == container.epoch);
                match container.assignment().map(|held| &held.order) {
                    Some(Order::Run) if !has_run => story.observe(container.id, Observed::Running),
                    Some(Order::Prepare { .. }) => story.target_says(container.id, Reported::Prepared),
                    Some(Order::Stop { .. } | Order::Handoff { .. }) => story.close(container.id, End::Stopped),
                    _ => {}
                }
            }
            if story.state.revision() == before {
                let told = |event: &Event| match event {
                    Event::ContainerAssigned { name, node, .. } => Some(format!("+{name} {node}")),
                    Event::ContainerClosed { name, .. } => Some(format!("-{name}")),
                    _ => None,
                };
                return story.events[from..].iter().filter_map(told).collect();
            }
        }
    }

    /// `web` needs `db`; both have 3 GiB and run on n1.
    fn running(spec: GroupSpec) -> (TestCluster, ContainerId, ContainerId) {
        let mut story = shop(spec);
        let (web, db) = (story.create(member("web", 3, "db")), story.create(member("db", 3, "")));
        assert_eq!(settle(&mut story), ["+db n1", "+web n1"]);
        (story, web, db)
    }

    fn moved(target: Option<NodeId>) -> Command {
        Command::Group(GroupCommand::Move { group: name("shop"), target })
    }

    fn intent(story: &mut TestCluster, node: NodeId, intent: IntentOrder) {
        story.done(Command::SetNodeIntent { node, intent });
    }

    fn comes_back(story: &mut TestCluster, node: NodeId) {
        story.register(node, 77, false, facts(8)).expect("a fenced node may register");
        story.plan();
        reports_level(story, node);
    }

    #[test]
    fn member_waits_for_the_probes_of_one_alternative_and_keeps_its_room() {
        let mut story = shop(GroupSpec::default());
        let probes = [Probe { what: ProbeKind::Ping, every: None, timeout: None }].into();
        let health = HealthPolicy { probes, ..HealthPolicy::default() };
        let a = story.create(ContainerSpec { health: health.clone(), ..member("a", 1, "") });
        story.create(ContainerSpec { health, ..member("b", 1, "") });
        story.create(member("web", 5, "a | b"));
        story.create(ContainerSpec { possible_owners: [N1].into(), ..sized("other", 2) });
        assert_eq!(settle(&mut story), ["+a n1", "+b n1"]);
        story.report(N1, story.incarnation(N1), a, story.container(a).epoch, Reported::Ready).expect("taken");
        assert_eq!(settle(&mut story), ["+web n1"]);
    }

    #[test]
    fn group_moves_in_order_as_foreseen_and_no_member_moves_alone() {
        let (mut story, web, _) = running(GroupSpec::default());
        assert!(
            story
                .refused(Command::MoveContainer { container: web, target: None })
                .to_string()
                .contains("group move shop")
        );
        story.run(ContainerSpec { possible_owners: [N2].into(), ..sized("other", 3) });
        assert!(story.refused(moved(Some(N2))).to_string().contains("1024 MiB memory short"));
        let question = Question { command: Some(moved(None)), ..Question::default() };
        let forecast = foresee(&story.state, &planner::Observed::default(), story.now, &question).expect("accepted");
        let foreseen: Vec<_> = forecast.moves.iter().map(|it| (it.container.as_str(), it.to)).collect();
        assert_eq!(foreseen, [("db", Some(N3)), ("web", Some(N3))]);
        story.done(moved(None));
        assert_eq!(settle(&mut story), ["-web", "-db", "+db n3", "+web n3"]);
    }

    #[test]
    fn group_chooses_again_when_its_target_fills_up() {
        let (mut story, ..) = running(GroupSpec::default());
        let other = story.run(sized("other", 6));
        story.done(moved(Some(N3)));
        story.done(Command::MoveContainer { container: other, target: Some(N3) });
        story.plan();
        intent(&mut story, N2, IntentOrder::Cordon);
        let steps = settle(&mut story);
        assert!(steps.contains(&"+web n1".to_owned()) && !steps.contains(&"-db".to_owned()), "{steps:?}");
    }

    #[test]
    fn stop_of_a_member_stops_first_what_needs_it_and_a_restart_stops_nothing() {
        let (mut story, _, db) = running(GroupSpec::default());
        story.done(Command::RestartContainer { container: db });
        assert_eq!(settle(&mut story), ["-db", "+db n1"]);
        story.done(Command::SetDesired { container: db, desired: Desired::Stopped });
        assert_eq!(settle(&mut story), ["-web", "-db"]);
        story.done(Command::SetDesired { container: db, desired: Desired::Running });
        assert_eq!(settle(&mut story), ["+db n1", "+web n1"]);
        story.done(Command::Group(GroupCommand::Stop { group: name("shop") }));
        assert_eq!(settle(&mut story), ["-web", "-db"]);
    }

    #[test]
    fn failing_member_moves_its_group_within_the_threshold_unless_it_is_optional() {
        let failover = Budget { max: Some(1), period: None };
        let mut story = shop(GroupSpec { failover, ..GroupSpec::default() });
        let mut frail = member("db", 1, "");
        frail.restart.budget.max = Some(0);
        let group = Some(Arc::new(GroupMember { group: name("shop"), after: Default::default(), optional: true }));
        let log = story.create(ContainerSpec { name: name("log"), group, ..frail.clone() });
        let db = story.create(frail);
        story.create(member("web", 1, "db"));
        settle(&mut story);
        let mut crash = |id| {
            story.close(id, End::Exited(Exit::Code(1)));
            settle(&mut story)
        };
        assert_eq!(crash(log), [""; 0]);
        assert_eq!(crash(db), ["-web", "+db n2", "+web n2"]);
        assert_eq!(crash(db), ["-web"]);
        assert!(matches!(story.reason(db), Unplaced::Held { .. }));
    }

    #[test]
    fn members_that_could_never_run_together_are_refused() {
        let (mut story, ..) = running(GroupSpec { possible_owners: [N1, N2].into(), ..GroupSpec::default() });
        let apart: Arc<[_]> = [AntiAffinity { group: name("x"), strictly: true }].into();
        story.create(ContainerSpec { apart: apart.clone(), ..member("one", 1, "") });
        story.run(ContainerSpec { possible_owners: [N2].into(), ..sized("far", 1) });
        for (spec, says) in [
            (member("db", 3, "web"), "db after web after db"),
            (ContainerSpec { apart, ..member("two", 1, "") }, "in the strict anti-affinity group x"),
            (ContainerSpec { possible_owners: [N3].into(), ..member("two", 1, "") }, "no node is allowed"),
            (ContainerSpec { on_quorum_loss: OnQuorumLoss::Keep, ..member("two", 1, "") }, "on_quorum_loss"),
            (member("far", 1, ""), "far runs on node-2"),
        ] {
            let (spec, annotations, change) = (Arc::new(spec), Arc::default(), ChangeOfSpec::AtNextStart);
            let refusal = story.refused(Command::ApplyContainer {
                spec,
                annotations,
                desired: Desired::Running,
                change,
                if_revision: None,
            });
            assert!(refusal.to_string().contains(says), "{refusal}");
        }
        assert!(matches!(
            story.refused(Command::Group(GroupCommand::Remove { group: name("shop") })),
            Rejected::InUse { .. }
        ));
    }

    #[test]
    fn reserve_counts_a_group_as_one_piece() {
        let (mut story, ..) = running(GroupSpec::default());
        let settings = Box::new(SettingsChange { tolerated_losses: Some(1), ..SettingsChange::default() });
        story.done(Command::UpdateSettings { settings });
        story.run(ContainerSpec { possible_owners: [N2].into(), ..sized("second", 4) });
        assert_eq!(planner::gap(&story.state), None);
        story.run(ContainerSpec { possible_owners: [N3].into(), ..sized("third", 4) });
        assert_eq!(planner::gap(&story.state).map(|gap| gap.lost), Some(vec![name("node-1")]));
    }

    #[test]
    fn failback_waits_for_a_steady_home_and_for_its_window_or_idleness() {
        for policy in ["prevent", "window=02:00-05:00", "idle"] {
            let failback = policy.parse().expect("a policy");
            let (mut story, ..) = running(GroupSpec { failback, failback_by_restart: true, ..GroupSpec::default() });
            story.lose(N1);
            assert_eq!(settle(&mut story), ["+db n2", "+web n2"]);
            comes_back(&mut story, N1);
            let why = |story: &TestCluster| {
                why_no_failback(&story.state, story.state.groups().next().expect("shop"), story.now)
            };
            assert_eq!(why(&story).is_some_and(|why| why.contains("not yet been well")), policy != "prevent");
            story.pass(FAILBACK_AFTER);
            assert_eq!(settle(&mut story), [""; 0], "{policy}");
            story.now = WallTime(2 * 3_600_000);
            story.done(Command::Group(GroupCommand::NoteIdle { group: name("shop") }));
            let back: &[&str] = if policy == "prevent" { &[] } else { &["-web", "-db", "+db n1", "+web n1"] };
            assert_eq!(settle(&mut story), back, "{policy}");
        }
    }

    #[test]
    fn failback_does_not_wait_for_an_optional_member_without_a_place() {
        let spec = GroupSpec {
            failback: "immediate".parse().expect("a policy"),
            failback_by_restart: true,
            ..GroupSpec::default()
        };
        let (mut story, _, web) = running(spec);
        let group = Some(Arc::new(GroupMember { group: name("shop"), after: Default::default(), optional: true }));
        let (spec, desired) = (Arc::new(ContainerSpec { group, ..sized("large", 3) }), crate::Desired::Running);
        story.done(Command::CreateContainer { spec, annotations: Arc::default(), desired });
        story.lose(N1);
        assert_eq!(settle(&mut story), ["+db n2", "+web n2"]);
        comes_back(&mut story, N1);
        story.pass(FAILBACK_AFTER);
        assert_eq!(settle(&mut story), ["-web", "-db", "+db n1", "+web n1"]);
        let why = story.container(web).decision.and_then(|at| story.state.decision(at)).expect("a decision");
        assert!(why.candidates.iter().all(|(_, score)| !score.astray), "{why:?}");
    }

    #[test]
    fn group_does_not_return_to_the_draining_node_while_a_member_stops_there() {
        let (mut story, ..) = running(GroupSpec::default());
        let optional = GroupMember { group: name("shop"), after: "".parse().expect("a condition"), optional: true };
        let extra = story.create(ContainerSpec { group: Some(Arc::new(optional)), ..sized("extra", 1) });
        assert_eq!(settle(&mut story), ["+extra n1"]);
        [N2, N3].into_iter().for_each(|node| intent(&mut story, node, IntentOrder::Cordon));
        let options = DrainOptions { live_only: false, within: Some(Span::seconds(1)), at_deadline: AtDeadline::Stop };
        story.done(Command::Work(WorkCommand::Drain { node: N1, options }));
        story.pass(Span::seconds(1));
        story.plan();
        story.close(extra, End::Stopped);
        story.plan();
        assert_eq!(story.on(extra), None);
        assert_eq!(settle(&mut story), ["-web", "-db"]);
    }

    #[test]
    fn drain_takes_a_group_whole_and_obeys_its_deadline() {
        for at_deadline in [AtDeadline::Pause, AtDeadline::Restart, AtDeadline::Stop] {
            let (mut story, ..) = running(GroupSpec::default());
            let options = DrainOptions { live_only: true, within: Some(Span::seconds(60)), at_deadline };
            story.done(Command::Work(WorkCommand::Drain { node: N1, options }));
            assert_eq!(settle(&mut story), [""; 0]);
            let blockers = drain_blockers(&story.state, N1);
            assert!(blockers.len() == 2 && blockers[0].remedy.contains("without `--live-only`"), "{blockers:?}");
            if at_deadline == AtDeadline::Stop {
                [N2, N3].into_iter().for_each(|node| intent(&mut story, node, IntentOrder::Cordon));
            }
            story.pass(Span::seconds(60));
            let expected: &[&str] = match at_deadline {
                AtDeadline::Pause => &[],
                AtDeadline::Restart => &["-web", "-db", "+db n2", "+web n2"],
                AtDeadline::Stop => &["-web", "-db"],
            };
            assert_eq!(settle(&mut story), expected);
            let node = story.state.node(N1).expect("n1");
            assert_eq!(
                (node.intent == Intent::Cordoned, node.work.drain.is_some()),
                (at_deadline == AtDeadline::Pause, true)
            );
        }
    }

    #[test]
    fn drain_restarts_one_container_of_an_anti_affinity_group_at_a_time() {
        let mut story = TestCluster::with_nodes(1);
        let apart: Arc<[_]> = [AntiAffinity { group: name("db"), strictly: false }].into();
        let [first, second] = ["db-1", "db-2"].map(|it| story.run(ContainerSpec { apart: apart.clone(), ..spec(it) }));
        intent(&mut story, N1, IntentOrder::Drain);
        story.plan();
        assert!(story.order(first) != Order::Run && story.order(second) == Order::Run);
        assert_eq!(settle(&mut story), ["-db-1", "+db-1 n2", "-db-2", "+db-2 n2"]);
    }

    #[test]
    fn containers_wait_for_a_reboot_until_its_time_limit() {
        for is_in_time in [true, false] {
            let (mut story, ..) = running(GroupSpec::default());
            story.run(ContainerSpec { class: Class::None, preferred_owners: [[N1].into()].into(), ..spec("scratch") });
            let reboot = Command::Work(WorkCommand::ExpectReboot { node: N1, within: Span::seconds(600) });
            let question = Question { command: Some(reboot.clone()), ..Question::default() };
            let forecast =
                foresee(&story.state, &planner::Observed::default(), story.now, &question).expect("accepted");
            assert!(forecast.moves.len() == 3 && forecast.moves.iter().all(|it| it.to == Some(N1)), "{forecast:?}");
            story.done(reboot);
            story.record_fenced(N1, Proof::Left).expect("a node may leave");
            story.pass(Span::seconds(599));
            assert_eq!(settle(&mut story), [""; 0]);
            let mut expected = vec!["+db n2", "+web n2"];
            if is_in_time {
                let from = story.events.len();
                comes_back(&mut story, N1);
                assert!(story.events[from..].iter().all(|event| event.node().is_none_or(|node| node == N1)));
                expected = vec!["+db n1", "+web n1"];
            }
            story.pass(Span::seconds(1));
            assert_eq!(settle(&mut story), expected);
            assert_eq!(story.on(ContainerId(3)), is_in_time.then_some(N1));
        }
    }

    #[test]
    fn drain_of_a_shutdown_ends_with_the_next_registration_and_that_of_an_operator_does_not() {
        for (before, after) in [
            (IntentOrder::Uncordon, "schedulable"),
            (IntentOrder::Cordon, "cordoned"),
            (IntentOrder::Drain, "draining"),
        ] {
            let mut story = TestCluster::with_nodes(1);
            story.run(spec("web"));
            intent(&mut story, N1, before);
            story.done(Command::Work(WorkCommand::DrainForShutdown { node: N1 }));
            assert_eq!(settle(&mut story), ["-web", "+web n2"]);
            story.record_fenced(N1, Proof::Left).expect("a node may leave");
            comes_back(&mut story, N1);
            assert_eq!(story.state.node(N1).expect("n1").intent.to_string(), after);
        }
    }

    #[test]
    fn drain_that_moves_only_live_is_foreseen_with_its_methods_and_blockers() {
        let mut story = shop(GroupSpec::default());
        for node in [N1, N2, N3] {
            let live = Arc::new(LiveReport { works: true, ..LiveReport::default() });
            let report = Arc::new(NodeReport { feature_level: crate::level::NEWEST, live, ..NodeReport::default() });
            story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
        }
        let settings = Box::new(SettingsChange { prefer_live: Some(true), ..SettingsChange::default() });
        story.done(Command::UpdateSettings { settings });
        intent(&mut story, N2, IntentOrder::Cordon);
        story.create(sized("live", 1));
        story.create(ContainerSpec { user_namespace: true, ..sized("cold", 1) });
        story.create(ContainerSpec { moves: Moves::Never, ..sized("fixed", 1) });
        settle(&mut story);
        intent(&mut story, N2, IntentOrder::Uncordon);
        let foreseen = |live_only| {
            let options = DrainOptions { live_only, ..DrainOptions::default() };
            let question = Question {
                command: Some(Command::Work(WorkCommand::Drain { node: N1, options })),
                ..Question::default()
            };
            let plan =
                foresee(&story.state, &planner::Observed::default(), story.state.clock(), &question).expect("allowed");
            let moves = plan.moves.iter().map(|it| format!("{} {:?}", it.container, it.method));
            moves.chain(plan.blockers.iter().map(|it| format!("{} stays", it.container))).collect::<Vec<_>>()
        };
        assert_eq!(foreseen(false), ["live Live", "cold Restart", "fixed stays"]);
        assert_eq!(foreseen(true), ["live Live", "fixed stays", "cold stays"]);
    }

    #[test]
    fn last_member_finishes_the_move_of_its_group() {
        let (mut story, web, db) = running(GroupSpec::default());
        story.done(moved(Some(N2)));
        story.plan();
        story.done(Command::SetDesired { container: web, desired: Desired::Deleted });
        assert_eq!(settle(&mut story), ["-web", "-db", "+db n2"]);
        assert_eq!(story.state.group(&name("shop")).map(|group| group.node), Some(story.on(db)));
    }

    #[test]
    fn anti_affinity_and_preferred_owners_of_later_members_count() {
        let apart: Arc<[_]> = [AntiAffinity { group: name("web"), strictly: false }].into();
        let preferred_owners: Arc<[Arc<[NodeId]>]> = [[N2].into()].into();
        let kept_apart = ContainerSpec { apart: Arc::clone(&apart), ..member("web", 1, "") };
        for later in [kept_apart, ContainerSpec { preferred_owners, ..member("web", 1, "") }] {
            let mut story = shop(GroupSpec::default());
            story.run(ContainerSpec { apart: Arc::clone(&apart), possible_owners: [N1].into(), ..sized("other", 1) });
            story.run(ContainerSpec { possible_owners: [N2].into(), ..sized("ballast", 4) });
            story.create(member("db", 1, ""));
            story.create(later);
            assert_eq!(settle(&mut story), ["+db n2", "+web n2"]);
        }
    }

    #[test]
    fn optional_member_does_not_keep_its_group_from_a_required_one() {
        let mut story = shop(GroupSpec::default());
        let group = Some(Arc::new(GroupMember { group: name("shop"), after: Default::default(), optional: true }));
        story.run(ContainerSpec { group, ..sized("extra", 1) });
        story.create(ContainerSpec { possible_owners: [N2].into(), ..member("db", 1, "") });
        assert_eq!(settle(&mut story), ["-extra", "+extra n2", "+db n2"]);
    }

    #[test]
    fn policy_for_a_lost_majority_changes_for_all_members() {
        let (mut story, web, db) = running(GroupSpec::default());
        let policies = |story: &TestCluster| [web, db].map(|id| story.container(id).spec.on_quorum_loss);
        story.done(Command::SetOnQuorumLoss { container: db, on_quorum_loss: OnQuorumLoss::Keep });
        assert_eq!(policies(&story), [OnQuorumLoss::Keep; 2]);
        let (spec, change) = (Arc::new(member("web", 3, "db")), ChangeOfSpec::AtNextStart);
        story.done(Command::ApplyContainer {
            spec,
            annotations: Arc::default(),
            desired: Desired::Running,
            change,
            if_revision: None,
        });
        assert_eq!(policies(&story), [OnQuorumLoss::Stop; 2]);
    }

    #[test]
    fn changed_member_that_waits_for_its_turn_to_stop_is_not_restarted() {
        let (mut story, _, db) = running(GroupSpec::default());
        story.done(Command::SetDesired { container: db, desired: Desired::Stopped });
        let (spec, change) = (Arc::new(member("db", 2, "")), ChangeOfSpec::ByRestart);
        story.done(Command::ApplyContainer {
            spec,
            annotations: Arc::default(),
            desired: Desired::Running,
            change,
            if_revision: None,
        });
        assert_eq!(settle(&mut story), ["-web", "-db"]);
    }

    #[test]
    fn number_of_groups_is_limited() {
        let mut story = shop(GroupSpec::default());
        let add =
            |number| Command::Group(GroupCommand::Add { group: name(&format!("g-{number}")), spec: Arc::default() });
        for number in 1..GROUPS_MAX {
            story.state.put_group(Group::new(name(&format!("g-{number}")), Arc::default()));
        }
        assert!(story.refused(add(0)).to_string().contains("which is the limit"));
    }

    #[test]
    fn group_fails_over_without_a_member_that_stays_with_its_node() {
        let (mut story, ..) = running(GroupSpec::default());
        story.create(ContainerSpec { class: Class::None, ..member("report", 1, "") });
        assert_eq!(settle(&mut story), ["+report n1"]);
        story.lose(N1);
        story.register(N1, 77, false, facts(8)).expect("it is fenced");
        story.lose(N1);
        story.pass(Span::seconds(120));
        assert_eq!(settle(&mut story), ["+db n2", "+web n2"]);
    }

    #[test]
    fn group_that_was_moving_does_not_wait_for_its_old_node() {
        let (mut story, ..) = running(GroupSpec::default());
        intent(&mut story, N1, IntentOrder::Drain);
        story.plan();
        story.done(Command::Work(WorkCommand::ExpectReboot { node: N1, within: Span::seconds(60) }));
        story.record_fenced(N1, Proof::Guard).expect("a proof");
        story.register(N1, 77, false, facts(8)).expect("it is fenced");
        assert_eq!(settle(&mut story), ["+db n2", "+web n2"]);
    }

    #[test]
    fn plan_of_a_drain_says_what_its_deadline_does() {
        let (story, ..) = running(GroupSpec::default());
        let options = DrainOptions { live_only: true, within: Some(Span::seconds(3)), at_deadline: AtDeadline::Stop };
        let command = Some(Command::Work(WorkCommand::Drain { node: N1, options }));
        let plan = foresee(&story.state, &Default::default(), story.now, &Question { command, ..Question::default() });
        assert!(plan.expect("a plan").notes.iter().any(|note| note.starts_with("after 3") && note.contains("stopped")));
    }
}
