use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Observed, drain_blockers, explain, plan};
use crate::command::{Command, IntentOrder, Reported};
use crate::level;
use crate::model::catalogue_and_folders::{ExternalsCommand, Folder, FolderUse};
use crate::model::container::*;
use crate::model::decision::Trigger;
use crate::model::failures::{BACKOFF, Budget, LOST_UNNOTICED};
use crate::model::fence::Proof;
use crate::model::ids::*;
use crate::model::job::Job;
use crate::model::node::Role;
use crate::model::privileges::Privileges;
use crate::model::report::{NodeReport, StorageFinding};
use crate::model::resources::Resources;
use crate::model::storage::StorageKind;
use crate::test_cluster::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn sized(name: &str, memory_gib: u64) -> ContainerSpec {
    let base = spec(name);
    ContainerSpec { resources: Resources { memory_bytes: memory_gib * GIB, ..base.resources }, ..base }
}

fn drain(node: NodeId) -> Command {
    Command::SetNodeIntent { node, intent: IntentOrder::Drain }
}

/// Advances every handover step by step until none is in progress.
fn carry_out_handovers(story: &mut TestCluster) {
    let next = |story: &TestCluster| story.state.handovers().next().cloned();
    while let Some(container) = next(story) {
        match story.order(container.id) {
            Order::Prepare { ready: false, .. } => story.target_says(container.id, Reported::Prepared),
            Order::Handoff { .. } => story.close(container.id, End::Stopped),
            order => panic!("{order:?} does not move"),
        }
        story.plan();
    }
}

#[test]
fn standby_is_used_last() {
    let mut story = TestCluster::with_nodes(2);
    let standby = NodeId(3);
    let all: Vec<ContainerId> = (0..5).map(|i| story.run(sized(&format!("c{i}"), 4))).collect();
    let places: Vec<NodeId> = all.iter().map(|id| story.on(*id).unwrap()).collect();
    assert_eq!(places, [N1, N2, N1, N2, standby]);
}

#[test]
fn higher_priority_gets_the_room() {
    let mut story = TestCluster::bare();
    story.node(Role::Active, 8);
    let low = story.create(ContainerSpec { priority: 100, ..sized("low", 8) });
    let high = story.create(ContainerSpec { priority: 900, ..sized("high", 8) });
    story.plan();
    assert_eq!((story.on(high), story.on(low)), (Some(N1), None));
}

#[test]
fn container_that_fits_nowhere_blocks_no_other_of_its_size() {
    let media = FolderUse { folder: name("media"), path: "/media".into(), read_only: true };
    let unplaceable = [
        ("folder-missing", level::NEWEST, ContainerSpec { folders: Arc::new([media]), ..spec("waiting") }),
        ("runs-no-systems", level::NEWEST, ContainerSpec { privileges: Privileges::System, ..spec("waiting") }),
        ("agent-too-old", level::SYSTEM, ContainerSpec { user_namespace: true, ..spec("waiting") }),
    ];
    for (reason, feature_level, waiting) in unplaceable {
        let mut story = TestCluster::with_nodes(1);
        let folder = Folder {
            name: name("media"),
            path: "/nas".into(),
            mount_point: "/nas".into(),
            read_only: true,
            accepts_late_writes: false,
        };
        story.done(Command::Externals(ExternalsCommand::RegisterFolder(folder)));
        let folders = BTreeMap::from([(name("media"), "".into())]).into();
        let able = NodeReport { feature_level: level::NEWEST, runs_systems: true, folders, ..NodeReport::default() };
        for (node, report) in [(N1, able), (N2, NodeReport { feature_level, ..NodeReport::default() })] {
            story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report: Arc::new(report) });
        }
        let (waiting, web) = (story.run(waiting), story.run(spec("web")));
        story.lose(N1);
        story.plan();
        assert_eq!((story.on(waiting), story.on(web)), (None, Some(N2)), "{reason}");
        let decision = story.container(waiting).decision.and_then(|at| story.state.decision(at)).expect("decided");
        assert!(decision.rejections.iter().any(|count| count.reason.code() == reason), "{decision:?}");
    }
}

#[test]
fn room_of_one_that_waits_after_a_failure_is_not_given_away() {
    let mut story = TestCluster::bare();
    story.node(Role::Active, 8);
    let high = story.run(ContainerSpec { priority: 900, ..sized("high", 8) });
    story.close(high, End::Exited(Exit::Code(1)));
    let low = story.create(ContainerSpec { priority: 100, ..sized("low", 8) });
    story.plan();
    assert_eq!((story.on(high), story.on(low)), (None, None));
    story.pass(BACKOFF);
    story.plan();
    assert_eq!((story.on(high), story.on(low)), (Some(N1), None));
}

#[test]
fn no_room_anywhere_is_said_once_and_ends_when_room_turns_up() {
    let mut story = TestCluster::bare();
    story.node(Role::Active, 8);
    let (first, second) = (story.run(sized("first", 8)), story.create(sized("second", 8)));
    assert_eq!((story.plan(), story.plan()), (1, 0));
    let decision = explain(&story.state, story.container(second));
    assert_eq!((decision.chosen, decision.rejections[0].reason.code()), (None, "memory-short"));
    story.done(Command::SetDesired { container: first, desired: Desired::Stopped });
    story.close(first, End::Stopped);
    story.plan();
    assert_eq!(story.on(second), Some(N1));
}

#[test]
fn changed_reason_is_recorded_again() {
    let mut story = TestCluster::bare();
    story.node(Role::Active, 8);
    story.create(sized("big", 9));
    assert_eq!(story.plan(), 1);
    story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Cordon });
    assert_eq!((story.plan(), story.plan()), (1, 0));
}

#[test]
fn suspects_get_nothing_new_and_lose_nothing() {
    let mut story = TestCluster::with_nodes(2);
    let old = story.run(ContainerSpec { preferred_owners: Arc::new([Arc::new([N1])]), ..spec("old") });
    story.suspects = BTreeSet::from([N1]);
    let new = story.run(ContainerSpec { preferred_owners: Arc::new([Arc::new([N1])]), ..spec("new") });
    assert_eq!((story.on(old), story.on(new)), (Some(N1), Some(N2)));
}

#[test]
fn who_flaps_is_used_where_no_other_fits() {
    let mut story = TestCluster::bare();
    (0..2).for_each(|_| {
        story.node(Role::Active, 8);
    });
    let all: Vec<ContainerId> = (0..3).map(|i| story.create(sized(&format!("c{i}"), 4))).collect();
    let observed = Observed { flapping: BTreeSet::from([N1]), ..Observed::default() };
    for command in plan(&story.state, &observed, story.now).commands {
        story.done(command);
    }
    assert_eq!(all.iter().map(|id| story.on(*id)).collect::<Vec<_>>(), [Some(N2), Some(N2), Some(N1)]);
}

#[test]
fn failover_leaves_down_what_its_policy_keeps_down() {
    let mut story = TestCluster::with_nodes(2);
    let home: Arc<[Arc<[NodeId]>]> = Arc::new([Arc::new([N1])]);
    let with =
        |name: &str, class, priority| ContainerSpec { class, priority, preferred_owners: home.clone(), ..spec(name) };
    let none = story.run(with("none", Class::None, 500));
    let manual = story.run(with("manual", Class::Guaranteed, 0));
    let web = story.run(with("web", Class::Guaranteed, 1));
    story.lose(N1);
    story.plan();
    assert_eq!([none, manual, web].map(|id| story.on(id)), [None, None, Some(N2)]);
    story.done(Command::SetDesired { container: manual, desired: Desired::Running });
    story.plan();
    assert_eq!(story.on(manual), Some(N2), "a person may start it");
}

#[test]
fn class_none_is_restarted_in_place_or_not_at_all() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(ContainerSpec { class: Class::None, ..spec("web") });
    let home = story.on(web).unwrap();
    story.close(web, End::Exited(Exit::Code(1)));
    story.done(Command::SetNodeIntent { node: home, intent: IntentOrder::Maintenance });
    story.pass(BACKOFF);
    story.plan();
    assert_eq!(story.on(web), None);
    story.done(Command::SetNodeIntent { node: home, intent: IntentOrder::Return });
    story.plan();
    assert_eq!(story.on(web), Some(home));
}

#[test]
fn possible_owners_bind_and_preferred_owners_lead() {
    let mut story = TestCluster::with_nodes(2);
    let only = story.run(ContainerSpec { possible_owners: Arc::new([NodeId(3)]), ..spec("only") });
    let tiers: Arc<[Arc<[NodeId]>]> = Arc::new([Arc::new([N2]), Arc::new([N1])]);
    let likes: Vec<ContainerId> = (0..3)
        .map(|i| story.run(ContainerSpec { preferred_owners: tiers.clone(), ..sized(&format!("c{i}"), 4) }))
        .collect();
    assert_eq!(story.on(only), Some(NodeId(3)), "a standby may be named");
    assert_eq!(likes.iter().map(|id| story.on(*id).unwrap()).collect::<Vec<_>>(), [N2, N2, N1]);
}

fn apart(name: &str, strictly: bool) -> ContainerSpec {
    ContainerSpec { apart: [AntiAffinity { group: crate::test_cluster::name("db"), strictly }].into(), ..spec(name) }
}

#[test]
fn those_of_a_group_go_to_different_nodes_and_share_one_where_there_are_no_more() {
    let mut story = TestCluster::with_nodes(2);
    // By free room alone the other node would be chosen.
    story.run(ContainerSpec { preferred_owners: Arc::new([Arc::new([N2])]), ..sized("large", 6) });
    let all: Vec<ContainerId> = ["a", "b", "c"].map(|name| story.run(apart(name, false))).into();
    let places: Vec<NodeId> = all.iter().map(|id| story.on(*id).unwrap()).collect();
    assert_eq!(places, [N1, N2, N1], "a standby node is for when no active one fits");
    let decision = story.state.decision(story.container(all[2]).decision.unwrap()).unwrap();
    assert!(
        decision.candidates[0].1.to_string().contains("1 of its anti-affinity groups there"),
        "{}",
        decision.candidates[0].1
    );
    story.lose(N1);
    story.plan();
    assert!(all.iter().all(|id| story.on(*id).is_some()), "it is a wish: all run");
}

#[test]
fn who_insists_on_being_apart_waits_for_a_node_of_its_own() {
    let mut story = TestCluster::bare();
    (0..2).for_each(|_| {
        story.node(Role::Active, 8);
    });
    let (first, second) = (story.run(apart("a", true)), story.run(apart("b", false)));
    assert_ne!(story.on(first), story.on(second));
    let third = story.create(apart("c", false));
    story.plan();
    let sharing = story.on(third).expect("the second one shares");
    assert_eq!(Some(sharing), story.on(second), "whoever of the two insists");
    story.lose(story.on(first).unwrap());
    story.plan();
    assert_eq!(story.on(first), None);
    let decided = story.container(first).decision.and_then(|at| story.state.decision(at)).expect("decided");
    assert!(decided.rejections.iter().any(|count| count.reason.code() == "too-close"), "{decided:?}");
    let free = story.node(Role::Active, 8);
    story.plan();
    assert_eq!(story.on(first), Some(free));
}

/// Two containers share a node, and one of them is changed to insist on a node of its own. A restart would leave it
/// without a place.
#[test]
fn nobody_is_restarted_to_be_apart_where_there_is_no_other_node() {
    let mut story = TestCluster::bare();
    story.node(Role::Active, 8);
    let (web, _) = (story.run(spec("web")), story.run(apart("db", false)));
    let change = |strictly| Command::ApplyContainer {
        spec: Arc::new(ContainerSpec { command: Arc::new(["sh".into()]), ..apart("web", strictly) }),
        annotations: Arc::default(),
        desired: Desired::Running,
        change: crate::command::ChangeOfSpec::ByRestart,
        if_revision: None,
    };
    let refused = story.refused(change(true));
    assert!(refused.to_string().contains("insists on a node of its own"), "{refused}");
    story.done(change(false));
    assert!(matches!(story.order(web), Order::Stop { .. }));
}

#[test]
fn work_on_a_private_area_keeps_nobody_away_and_is_kept_from_nowhere() {
    let mut story = TestCluster::bare();
    story.node(Role::Active, 8);
    let resting = story.run(apart("a", true));
    story.done(Command::SetDesired { container: resting, desired: Desired::Stopped });
    story.close(resting, End::Stopped);
    let running = story.run(apart("b", true));
    story.done(Command::BeginJob { container: resting, job: Job::TakeSnapshot { name: name("s") } });
    story.plan();
    assert_eq!((story.on(running), story.on(resting)), (Some(N1), Some(N1)));
}

#[test]
fn those_of_a_group_go_to_different_racks() {
    let mut story = TestCluster::bare();
    for (number, rack) in ["a", "a", "b"].into_iter().enumerate() {
        let node = NodeId(story.state.persistent().next_node);
        story.done(Command::JoinNode {
            is_never_paused: false,
            name: name(&format!("node-{number}")),
            role: Role::Active,
            labels: BTreeMap::new(),
            failure_domain: rack.into(),
            secret: SecretHash(1),
        });
        story.register(node, u128::from(node.0), false, facts(8)).expect("a first registration is taken");
    }
    let places: Vec<_> =
        ["a", "b", "c"].map(|name| story.run(apart(name, false))).iter().map(|id| story.on(*id)).collect();
    assert_eq!(places, [Some(N1), Some(NodeId(3)), Some(N2)]);
}

#[test]
fn cpu_is_promised_four_times_and_memory_once() {
    let mut story = TestCluster::bare();
    story.node(Role::Active, 64);
    let busy = |i: usize| {
        let resources = Resources { cpu_millis: 8_000, memory_bytes: GIB };
        ContainerSpec { resources, ..spec(&format!("c{i}")) }
    };
    let all: Vec<ContainerId> = (0..5).map(|i| story.create(busy(i))).collect();
    story.plan();
    assert_eq!(all.iter().filter(|id| story.on(**id).is_some()).count(), 4);
    let decision = explain(&story.state, story.container(all[4]));
    assert_eq!(decision.rejections[0].reason.code(), "cpu-short");
}

#[test]
fn drain_moves_everything_a_few_at_a_time() {
    let mut story = TestCluster::with_nodes(3);
    let home: Arc<[Arc<[NodeId]>]> = Arc::new([Arc::new([N1])]);
    let all: Vec<ContainerId> =
        (0..6).map(|i| story.run(ContainerSpec { preferred_owners: home.clone(), ..spec(&format!("c{i}")) })).collect();
    story.done(drain(N1));
    story.plan();
    assert_eq!(story.state.handovers().count(), 2, "as many at once as the settings allow per node");
    carry_out_handovers(&mut story);
    assert!(all.iter().all(|id| story.on(*id).is_some_and(|node| node == N2 || node == NodeId(3))));
    assert_eq!(story.events.iter().filter(|event| event.kind() == "node-drained").count(), 1);
    let decision = story.state.decision(story.container(all[0]).decision.unwrap()).unwrap();
    assert_eq!(decision.trigger, Trigger::Drain { from: N1 });
    assert_eq!(story.container(all[0]).home, Some(N1), "a drain does not change home");
}

#[test]
fn drain_names_what_has_nowhere_to_go() {
    let mut story = TestCluster::with_nodes(2);
    let stuck = story.run(ContainerSpec { possible_owners: Arc::new([N1]), ..spec("stuck") });
    story.run(ContainerSpec { preferred_owners: Arc::new([Arc::new([N1])]), ..spec("free") });
    story.done(drain(N1));
    story.plan();
    carry_out_handovers(&mut story);
    let blockers = drain_blockers(&story.state, N1);
    assert_eq!(blockers.iter().map(|it| &it.container).collect::<Vec<_>>(), [&story.container(stuck).spec.name]);
    assert!(blockers[0].text.contains("2 nodes: not among the possible owners"), "{blockers:?}");
    assert_eq!(story.plan(), 0);
}

#[test]
fn drain_waits_for_one_blocked_handover_but_not_with_the_rest() {
    let mut story = TestCluster::with_nodes(2);
    let home: Arc<[Arc<[NodeId]>]> = Arc::new([Arc::new([N1])]);
    let all: Vec<ContainerId> =
        (0..4).map(|i| story.run(ContainerSpec { preferred_owners: home.clone(), ..spec(&format!("c{i}")) })).collect();
    story.done(drain(N1));
    story.plan();
    for id in &all[..2] {
        story.target_says(*id, Reported::Prepared);
    }
    story.plan();
    for id in &all[..2] {
        story.done(Command::BlockHandover { container: *id, epoch: Epoch(1) });
    }
    story.plan();
    assert!(matches!(story.order(all[2]), Order::Prepare { .. }));
}

#[test]
fn handover_whose_target_is_cordoned_goes_back() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    story.done(Command::MoveContainer { container: web, target: Some(N2) });
    story.done(Command::SetNodeIntent { node: N2, intent: IntentOrder::Cordon });
    story.plan();
    assert_eq!((story.order(web), story.on(web)), (Order::Run, Some(N1)));
}

#[test]
fn node_that_shuts_down_does_not_get_back_what_it_gave_up() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(sized("web", 8));
    story.close(web, End::Stopped);
    story.plan();
    assert_eq!(story.on(web), Some(N2));
}

#[test]
fn plan_is_the_same_for_the_same_input_and_changes_nothing() {
    let mut story = TestCluster::with_nodes(3);
    for i in 0..12 {
        story.create(sized(&format!("c{i}"), 1 + i % 3));
    }
    let hash = story.state.hash();
    let observed = Observed { suspects: BTreeSet::from([N2]), ..Observed::default() };
    let first = plan(&story.state, &observed, story.now);
    assert_eq!(first, plan(&story.state.clone(), &observed, story.now));
    assert_eq!((story.state.hash(), first.based_on), (hash, story.state.revision()));
    assert_eq!(first.commands.len(), 12);
}

#[test]
fn grouped_planning_decides_as_one_by_one_would() {
    let mut grouped = TestCluster::with_nodes(3);
    let mut single = TestCluster::with_nodes(3);
    for i in 0..20 {
        let spec = || ContainerSpec { priority: 100 + (i % 4) as u16, ..sized(&format!("c{i}"), 1 + i % 3) };
        grouped.create(spec());
        single.create(spec());
    }
    grouped.plan();
    let next = |story: &TestCluster| story.state.unplaced().find(|container| container.decision.is_none()).cloned();
    while let Some(container) = next(&single) {
        let mut decision = explain(&single.state, &container);
        let (id, after) = (container.id, container.epoch);
        decision.trigger = Trigger::Created;
        let command = match decision.chosen {
            Some(node) => {
                let incarnation = single.incarnation(node);
                Command::Assign { container: id, after, node, incarnation, decision: Box::new(decision) }
            }
            None => Command::RecordUnplaceable { container: id, decision: Box::new(decision) },
        };
        single.done(command);
    }
    let places = |story: &TestCluster| story.state.containers().map(|c| story.on(c.id)).collect::<Vec<_>>();
    assert_eq!(places(&grouped), places(&single));
    let why = |story: &TestCluster| {
        let decisions = story.state.containers().map(|c| story.state.decision(c.decision.unwrap()).unwrap().clone());
        decisions.map(|d| (d.chosen, d.candidates.clone(), d.feasible, d.rejections.clone())).collect::<Vec<_>>()
    };
    assert_eq!(why(&grouped), why(&single));
}

/// `node` reports on the only storage.
fn finds(story: &mut TestCluster, node: NodeId, fault: &str) {
    let finding = StorageFinding { fault: fault.into(), ..StorageFinding::default() };
    let report = Arc::new(NodeReport {
        storages: Arc::new(BTreeMap::from([(name("shared"), finding)])),
        ..NodeReport::default()
    });
    let incarnation = story.incarnation(node);
    story.done(Command::ReportNode { node, incarnation, report });
}

#[test]
fn storage_lost_on_a_node_moves_what_needs_it_and_nothing_else() {
    let mut story = TestCluster::with_nodes(2);
    let disks = name("disks");
    let kind = StorageKind::Directory { path: "/srv/disks".into() };
    story.done(Command::RegisterStorage { name: disks.clone(), kind });
    let at_home: Arc<[Arc<[NodeId]>]> = Arc::new([Arc::new([N1])]);
    let node_with_loss = story.run(ContainerSpec { preferred_owners: at_home.clone(), ..spec("stricken") });
    let other = story.run(ContainerSpec { preferred_owners: at_home, storage: disks, ..spec("other") });
    assert_eq!((story.on(node_with_loss), story.on(other)), (Some(N1), Some(N1)));
    finds(&mut story, N1, "it hangs");
    story.plan();
    assert!(
        matches!(story.order(node_with_loss), Order::Prepare { target: N2, .. }),
        "{:?}",
        story.order(node_with_loss)
    );
    assert_eq!(story.order(other), Order::Run);
    let decided = story.container(node_with_loss).decision.and_then(|at| story.state.decision(at)).expect("decided");
    assert_eq!(decided.trigger.to_string(), "n1 has lost storage shared");
    story.target_says(node_with_loss, Reported::Prepared);
    story.plan();
    story.close(node_with_loss, End::Stopped);
    assert_eq!(story.on(node_with_loss), Some(N2), "the source's word that it has ended is the receipt");
    assert_eq!((story.container(node_with_loss).displacements, story.container(other).displacements), (1, 0));
    assert!(story.health(N1).incarnation() == story.incarnation(N1) && story.state.node(N1).unwrap().up().is_some());
}

/// A node reports the loss of a storage after a while. By then containers that need it have failed, perhaps more than
/// once.
#[test]
fn what_failed_before_a_loss_was_known_is_not_charged() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    let (on, early) = (story.on(web).expect("it runs"), story.now);
    story.close(web, End::Exited(Exit::Code(1)));
    story.pass(LOST_UNNOTICED);
    story.plan();
    story.close(web, End::Exited(Exit::Code(1)));
    assert_eq!((story.container(web).restarts.len(), story.container(web).failure_history().failures), (2, 2));
    finds(&mut story, on, "it hangs");
    story.plan();
    assert!(story.on(web).is_some_and(|now| now != on), "at once, and not when a delay is over");
    let container = story.container(web);
    assert_eq!(
        (&*container.restarts, container.failure_history().failures),
        (&[early][..], 1),
        "only what was long before"
    );
    assert_eq!(container.displacements, 1);
    let refused = story.refused(Command::Excuse { container: web, node: on });
    assert!(refused.to_string().contains("neither leaves n"), "{refused}");
}

/// It may have been moved or held because of the loss by then. Neither counts, and it does not wait for an hour.
#[test]
fn moves_and_holds_for_a_loss_that_was_not_known_are_not_charged() {
    let none = Budget { max: Some(0), period: None };
    let restart = RestartPolicy { budget: none, ..RestartPolicy::default() };
    let mut story = TestCluster::with_nodes(2);
    let moved = story.run(ContainerSpec { restart, ..spec("moved") });
    let on = story.on(moved).expect("it runs");
    let held = story.run(ContainerSpec { restart, possible_owners: Arc::new([on]), ..spec("held") });
    for id in [moved, held] {
        story.close(id, End::Exited(Exit::Code(1)));
    }
    story.plan();
    assert!(story.on(moved).is_some_and(|now| now != on));
    assert_eq!(story.container(moved).failure_history().failovers.len(), 1);
    assert!(matches!(story.reason(held), Unplaced::Held { .. }));
    finds(&mut story, on, "it hangs");
    story.plan();
    for id in [moved, held] {
        assert_eq!((story.container(id).failure_history().failovers.len(), story.container(id).displacements), (0, 1));
    }
    assert_eq!(story.plan(), 0, "each once");
    finds(&mut story, on, "");
    story.plan();
    assert_eq!(story.on(held), Some(on), "as soon as the storage is back");

    // A container that nothing starts elsewhere waits for its node, as before.
    let alone = story.run(ContainerSpec { class: Class::None, ..spec("alone") });
    let on = story.on(alone).expect("it runs");
    story.close(alone, End::Exited(Exit::Code(1)));
    finds(&mut story, on, "it hangs");
    story.plan();
    assert!(matches!(story.reason(alone), Unplaced::Ended { .. }), "{:?}", story.reason(alone));

    // Members of an older version could not read the command, so it is not planned.
    let web = story.run(spec("web"));
    let on = story.on(web).expect("it runs");
    story.close(web, End::Exited(Exit::Code(1)));
    finds(&mut story, on, "it hangs");
    let older = Observed { read_by_all: Some(crate::level::TEMPLATE_REPLICATION), ..Observed::default() };
    let commands = plan(&story.state, &older, story.now).commands;
    assert!(!commands.iter().any(|command| matches!(command, Command::Excuse { .. })), "{commands:?}");
}

#[test]
fn storage_lost_everywhere_moves_nothing_and_unknown_is_no_fault() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    let on = story.on(web).expect("it runs");
    for node in [N1, N2, NodeId(3)] {
        finds(&mut story, node, "it hangs");
    }
    story.plan();
    assert_eq!(story.order(web), Order::Run, "nowhere to go");
    let waiting = story.create(spec("late"));
    story.plan();
    let decided = story.container(waiting).decision.and_then(|at| story.state.decision(at)).expect("decided");
    assert_eq!(decided.rejections.iter().map(|count| count.reason.code()).collect::<Vec<_>>(), ["storage-lost"]);
    let back = if on == N1 { N2 } else { N1 };
    finds(&mut story, back, "");
    story.plan();
    assert_eq!(story.on(waiting), Some(back));
    assert!(matches!(story.order(web), Order::Prepare { target, .. } if target == back));
}

#[test]
fn what_lies_on_a_local_storage_waits_for_its_own_node() {
    let mut story = TestCluster::with_nodes(2);
    let disks = name("disks");
    story
        .done(Command::RegisterStorage { name: disks.clone(), kind: StorageKind::Local { path: "/srv/disks".into() } });
    let web = story.run(ContainerSpec { storage: disks, ..spec("web") });
    let home = story.on(web).expect("it runs");
    let moved =
        story.outcome(Command::MoveContainer { container: web, target: Some(if home == N1 { N2 } else { N1 }) });
    assert_eq!(moved.expect_err("its area is not there").code(), "infeasible");
    let incarnation = story.incarnation(home);
    story.done(Command::RecordFenced { node: home, incarnation, proof: Proof::Left });
    story.plan();
    assert_eq!(story.on(web), None, "it is not failed over");
    let decided = story.container(web).decision.and_then(|at| story.state.decision(at)).expect("decided");
    assert!(decided.rejections.iter().any(|count| count.reason.code() == "area-elsewhere"), "{decided:?}");
    story.register(home, 99, false, facts(8)).expect("it comes back");
    story.plan();
    assert_eq!(story.on(web), Some(home));
}
