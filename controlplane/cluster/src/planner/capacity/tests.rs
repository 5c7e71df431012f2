//! Tests of failover capacity and of the commands that it refuses.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::command::{ChangeOfSpec, SettingsChange};
use crate::command::{Command, IntentOrder};
use crate::model::container::Unplaced;
use crate::model::container::{AntiAffinity, ContainerSpec, End, Exit, Observed as Seen};
use crate::model::fence::FenceCause;
use crate::model::ids::ContainerId;
use crate::model::node::Role;
use crate::model::settings::Settings;
use crate::model::storage::StorageKind;
use crate::planner::Observed;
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
    assert!(refused.starts_with("without node-3 there would be no capacity for c"), "{refused}");
    assert!(refused.ends_with("MiB memory short)"), "{refused}");
    let modest = ContainerSpec { class: Class::BestEffort, ..sized("modest", 4) };
    assert!(weighed(&story, &create(modest)).is_some(), "what it takes is taken, whatever becomes of it");
    // If there is no room at all, the text says so.
    let refused = weighed(&story, &create(sized("huge", 9))).expect("no node is so large");
    assert!(refused.starts_with("there is no capacity for huge ("), "{refused}");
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
        weighed(&story, &create(sized("late", 4))).is_some_and(|refused| refused.starts_with("there is no capacity"))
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
            refused.starts_with("without node-1 there would be no capacity")
                || refused.starts_with("there is no capacity"),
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
    let refused =
        |story: &TestCluster, asked: &[Command]| weigh(&story.state, [], asked).iter().map(Option::is_some).collect();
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
    assert!(!is_weighed(&story.state, &Command::SetDesired { container: web, desired: Desired::Running }), "it runs");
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
    for command in [apply(priority), apply(sized("web", 5)), Command::MoveContainer { container: web, target: None }] {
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
    let forecast = crate::planner::foresee(&story.state, &Observed::default(), story.now, &lose).expect("a forecast");
    let capacity = capacity(&story.state);
    assert_eq!((forecast.blockers.len(), capacity.covered), (1, 0));
    assert!(crate::planner::spare_room(&capacity).measured.contains("no other node may take bound"));
    assert_eq!(weighed(&story, &create(sized("other", 1))), None, "it is no reason to refuse anything");
}
