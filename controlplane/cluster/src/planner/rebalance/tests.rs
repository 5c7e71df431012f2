//! Tests of rebalancing, and of updates, which move containers in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::{Command, IntentOrder, Reported, SettingsChange};
use crate::event::Event;
use crate::leader::update_steps::{self, LeaderView, Next, ProgramEnd};
use crate::model::container::{AntiAffinity, ContainerSpec, End, Observed, Order};
use crate::model::fence::Proof;
use crate::model::ids::{ContainerId, NodeId};
use crate::model::live::{LiveReport, Moves};
use crate::model::node::{Intent, Role};
use crate::model::rebalancing::RebalanceCommand;
use crate::model::report::NodeReport;
use crate::model::resources::Resources;
use crate::model::time::Span;
use crate::model::update::{UpdateCommand, UpdateOptions, UpdateStatus};
use crate::planner::{self, Question, foresee, misplaced};
use crate::query::updates;
use crate::test_cluster::*;

const NODES: [NodeId; 4] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4)];
const BEGIN: Command = Command::Rebalance(RebalanceCommand::Begin { live_only: false });

fn report(story: &mut TestCluster, node: NodeId) {
    let live = Arc::new(LiveReport { works: true, ..LiveReport::default() });
    let report =
        NodeReport { feature_level: crate::level::NEWEST, has_update_program: true, live, ..NodeReport::default() };
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report: Arc::new(report) });
}

/// Three active nodes and a standby, of which only `open` have taken the containers.
fn crowded(open: NodeId, specs: impl IntoIterator<Item = ContainerSpec>) -> (TestCluster, Vec<ContainerId>) {
    let mut story = TestCluster::with_nodes(3);
    story.done(Command::RaiseLevel { level: crate::level::NEWEST });
    let order = |story: &mut TestCluster, intent| {
        NODES
            .into_iter()
            .filter(|node| *node != open)
            .for_each(|node| _ = story.done(Command::SetNodeIntent { node, intent }));
    };
    NODES.into_iter().for_each(|node| report(&mut story, node));
    order(&mut story, IntentOrder::Cordon);
    let ids = specs.into_iter().map(|spec| story.run(spec)).collect();
    order(&mut story, IntentOrder::Uncordon);
    (story, ids)
}

fn apart(called: &str) -> ContainerSpec {
    ContainerSpec { apart: [AntiAffinity { group: name("web"), strictly: false }].into(), ..spec(called) }
}

/// Plans, and lets agents do by restart what they are told, until nothing changes. Returns the moves.
fn settle(story: &mut TestCluster, observed: &planner::Observed) -> Vec<(String, NodeId)> {
    let from = story.events.len();
    loop {
        let before = story.state.revision();
        for command in planner::plan(&story.state, observed, story.now).commands {
            story.done(command);
        }
        for container in story.state.containers().cloned().collect::<Vec<_>>() {
            let Some(held) = container.assignment() else { continue };
            let has_run = story.state.status(container.id).is_some_and(|it| it.epoch == container.epoch);
            match (&held.order, held.leaving()) {
                (Order::Run, _) if !has_run => story.observe(container.id, Observed::Running),
                (Order::Prepare { .. }, Some(attempt)) => {
                    let receiver = crate::Receiver { address: "n:1".into(), key: [1; 64].into(), ticket: 1 };
                    story.target_says(container.id, Reported::Receiving { attempt, receiver });
                }
                (Order::Prepare { .. }, None) => story.target_says(container.id, Reported::Prepared),
                (Order::Handoff { .. }, Some(attempt)) => story.close(container.id, End::HandedOver { attempt }),
                (Order::Stop { .. } | Order::Handoff { .. }, _) => story.close(container.id, End::Stopped),
                _ => {}
            }
        }
        if story.state.revision() == before {
            let moved = |event: &Event| match event {
                Event::HandoverBegun { name, to, .. } => Some((name.to_string(), *to)),
                _ => None,
            };
            return story.events[from..].iter().filter_map(moved).collect();
        }
    }
}

fn pass(story: &mut TestCluster, observed: &planner::Observed) -> Vec<(String, NodeId)> {
    let question = Question { command: Some(BEGIN), ..Question::default() };
    let planned = foresee(&story.state, observed, story.now, &question).expect("a plan").moves;
    story.done(BEGIN);
    let moves = settle(story, observed);
    let planned: Vec<_> = planned.into_iter().filter_map(|it| Some((it.container.to_string(), it.to?))).collect();
    assert_eq!((&moves, story.state.rebalancing().pass), (&planned, None), "it does what its plan says, and ends");
    moves
}

#[test]
fn containers_leave_a_standby_node_and_each_other_with_the_fewest_moves() {
    let (mut story, _) = crowded(NODES[3], [spec("one")]);
    assert!(
        misplaced(&story.state)[0].text.to_string().starts_with("one runs on standby node-4 while node-1 has capacity")
    );
    assert_eq!(pass(&mut story, &Default::default()), [("one".to_owned(), NODES[0])]);
    assert_eq!(misplaced(&story.state), []);

    let (mut story, _) = crowded(NODES[0], ["a", "b", "c", "d"].map(apart));
    assert_eq!(misplaced(&story.state)[0].id, "misplaced/node-1/web");
    assert_eq!(pass(&mut story, &Default::default()).len(), 2);
    assert_eq!(misplaced(&story.state), [], "four cannot be further apart on three nodes");
    assert_eq!(story.state.rebalancing().outcome.to_string(), "2 moves; nothing is left to do");
}

#[test]
fn container_that_may_not_move_is_named() {
    let (mut story, _) = crowded(NODES[3], [ContainerSpec { moves: Moves::Never, ..spec("one") }]);
    assert_eq!(pass(&mut story, &Default::default()), []);
    assert!(story.state.rebalancing().outcome.to_string().ends_with("one is defined to move only on request"));
}

#[test]
fn lasting_use_of_cpu_is_evened_out() {
    let small =
        |called| ContainerSpec { resources: Resources { cpu_millis: 100, memory_bytes: 1 << 20 }, ..spec(called) };
    let (mut story, ids) = crowded(NODES[0], ["idle", "busy", "also-busy"].map(small));
    assert_eq!(pass(&mut story, &Default::default()), []);
    let observed =
        planner::Observed { loads: Arc::new([(ids[1], 3_000), (ids[2], 3_500)].into()), ..Default::default() };
    assert_eq!(pass(&mut story, &observed), [("also-busy".to_owned(), NODES[1])]);
}

#[test]
fn cluster_rebalances_itself_live_within_its_budget_and_comes_to_rest() {
    let mut random = 7u64;
    let mut below = |bound: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % bound
    };
    let mut moved = 0;
    for _ in 0..40 {
        let specs: Vec<_> = (0..2 + below(8))
            .map(|number| {
                let spec = if below(3) == 0 { apart(&format!("c{number}")) } else { spec(&format!("c{number}")) };
                ContainerSpec {
                    resources: Resources { cpu_millis: 100, memory_bytes: (1 + below(8)) * GIB / 10 },
                    moves: Moves::LiveOnly,
                    ..spec
                }
            })
            .collect();
        let (mut story, ids) = crowded(NODES[below(4) as usize], specs);
        let loads: BTreeMap<_, _> = ids.iter().map(|id| (*id, below(3_000))).collect();
        let calm = planner::Observed { loads: Arc::new(loads), is_calm: true, ..Default::default() };
        let set = |story: &mut TestCluster, change| story.done(Command::UpdateSettings { settings: Box::new(change) });
        assert_eq!(settle(&mut story, &calm), [], "it is off");
        set(&mut story, SettingsChange { rebalance_moves: Some(6), ..Default::default() });
        assert_eq!(settle(&mut story, &planner::Observed { is_calm: false, ..calm.clone() }), []);
        let mut in_ten_minutes = || {
            story.pass(Span::seconds(601));
            settle(&mut story, &calm).len()
        };
        let moves: Vec<usize> = (0..3 * ids.len()).map(|_| in_ten_minutes()).collect();
        assert!(moves.is_sorted_by(|one, next| one >= next) && moves[0] <= 1 && moves.last() == Some(&0), "{moves:?}");
        assert_eq!(misplaced(&story.state), []);
        moved += moves.iter().sum::<usize>();
    }
    assert!(moved > 80, "{moved}");
}

#[test]
fn cluster_rebalances_only_what_has_survived_a_live_migration() {
    let calm = planner::Observed { is_calm: true, ..Default::default() };
    let (mut story, ids) = crowded(NODES[0], ["a", "b"].map(apart));
    let set = |story: &mut TestCluster, change| story.done(Command::UpdateSettings { settings: Box::new(change) });
    let has_ended = |story: &mut TestCluster, end: crate::LastMigration| {
        story
            .state
            .put_container(crate::Container { last_migration: Some(end.into()), ..story.container(ids[1]).clone() });
    };
    set(&mut story, SettingsChange { rebalance_moves: Some(6), prefer_live: Some(true), ..Default::default() });
    assert_eq!(settle(&mut story, &calm), [], "neither has migrated yet");
    has_ended(&mut story, crate::LastMigration::LostMemory { reason: crate::StoredReason::old("no file") });
    assert_eq!(settle(&mut story, &calm), []);
    has_ended(&mut story, crate::LastMigration::Succeeded);
    set(&mut story, SettingsChange { prefer_live: Some(false), ..Default::default() });
    assert_eq!(settle(&mut story, &calm), [], "nothing can move live");
    set(&mut story, SettingsChange { prefer_live: Some(true), ..Default::default() });
    assert_eq!(settle(&mut story, &calm), [("b".to_owned(), NODES[1])]);
}

/// Plays the leader and the nodes of an update until it takes no more steps. Returns what the nodes were asked.
fn update(story: &mut TestCluster, fails_on: Option<NodeId>) -> Vec<String> {
    let (mut asked, mut view) = (Vec::new(), LeaderView { leader: Some(name("node-1")), ..LeaderView::default() });
    while let Some(next) = update_steps::next(&story.state, &view, story.now) {
        match next {
            Next::Propose(command) => _ = story.done(Command::Update(command)),
            Next::RunProgram { node, run } => {
                asked.push(format!("run {node}"));
                let fault = if fails_on == Some(node) { "code 1" } else { "" }.to_owned();
                let end = ProgramEnd { fault, output: "é".repeat(5_000), is_reboot_due: node != NODES[2] };
                story.done(Command::Update(update_steps::after_program(&story.state, node, run, &end)));
            }
            Next::Reboot { node, boot, .. } => {
                asked.push(format!("reboot {node} with {}", story.state.claim_count(node)));
                story.record_fenced(node, Proof::Left).expect("it leaves");
                story.register(node, boot.0 + 100, false, facts(8)).expect("it is back");
                report(story, node);
            }
            Next::HandOverLeadership => (view.leader, _) = (Some(name("node-2")), asked.push("hand over".to_owned())),
            Next::Wait(_) => story.pass(Span::seconds(5)),
        }
        for command in planner::plan(&story.state, &Default::default(), story.now).commands {
            story.done(command);
        }
        if story.state.handovers().next().is_some() {
            let next = update_steps::next(&story.state, &view, story.now);
            assert!(!matches!(next, Some(Next::Propose(UpdateCommand::Advance { .. }))), "it goes on during a move");
        }
        settle(story, &Default::default());
    }
    asked
}

fn begin_update(stop_blocked: bool) -> Command {
    let options = UpdateOptions { step_max: Span::seconds(60), always_reboot: false, stop_blocked };
    Command::Update(UpdateCommand::Begin { nodes: Arc::default(), options })
}

fn status(story: &TestCluster) -> (UpdateStatus, String) {
    story.state.updates().current.as_ref().map(|it| (it.status, it.fault.to_string())).expect("an update")
}

#[test]
fn update_waits_for_the_return_of_a_container_that_is_newer_than_itself() {
    let (mut story, _) = crowded(NODES[1], []);
    story.done(begin_update(false));
    story.run(spec("late"));
    update(&mut story, None);
    assert_eq!(status(&story), (UpdateStatus::Done, "".into()));
}

#[test]
fn update_takes_the_leader_last_stops_at_a_failure_and_brings_containers_back() {
    let (mut story, ids) = crowded(NODES[1], ["a", "b"].map(spec));
    story.done(Command::SetNodeIntent { node: NODES[3], intent: IntentOrder::Cordon });
    story.done(begin_update(false));
    story.refused(BEGIN);
    assert_eq!(update(&mut story, Some(NODES[2])), ["run n2", "reboot n2 with 0", "run n3"]);
    assert_eq!(status(&story), (UpdateStatus::Failed, "code 1".into()));
    assert!(updates::alarm(&story.state).is_some());
    story.done(Command::Update(UpdateCommand::Resume));
    assert_eq!(
        update(&mut story, None),
        ["run n3", "run n4", "reboot n4 with 0", "hand over", "run n1", "reboot n1 with 0"]
    );
    assert_eq!((status(&story).0, updates::alarm(&story.state)), (UpdateStatus::Done, None));
    assert_eq!(ids.iter().map(|id| story.on(*id)).collect::<Vec<_>>(), [Some(NODES[1]); 2]);
    let node = |node| story.state.node(node).map(|node| (node.role, node.intent));
    assert_eq!(node(NODES[3]), Some((Role::Standby, Intent::Cordoned)));
}

#[test]
fn container_that_cannot_leave_fails_the_update_unless_it_may_stop() {
    let (mut story, ids) = crowded(NODES[1], [ContainerSpec { moves: Moves::Never, ..spec("bound") }]);
    story.done(begin_update(false));
    assert_eq!(update(&mut story, None), ["run n2"]);
    assert!(status(&story).1.starts_with("bound cannot leave"), "{:?}", status(&story));
    assert_eq!(story.state.node(NODES[1]).map(|node| node.intent), Some(Intent::Schedulable));
    story.done(begin_update(true));
    assert_eq!(update(&mut story, None)[1], "reboot n2 with 1");
    assert_eq!((status(&story).0, story.on(ids[0])), (UpdateStatus::Done, Some(NODES[1])));
}

#[test]
fn plan_of_an_update_names_a_container_that_only_its_own_node_may_run() {
    let (mut story, _) =
        crowded(NODES[1], [ContainerSpec { possible_owners: [NODES[1]].into(), ..spec("bound") }, spec("free")]);
    story.done(begin_update(false));
    let blockers = planner::updates::blockers(&story.state);
    assert_eq!(blockers.iter().map(|it| it.container.as_str()).collect::<Vec<_>>(), ["bound"]);
}

#[test]
fn remedy_names_the_owners_of_a_group_that_keep_its_members_on_their_node() {
    let (mut story, _) = crowded(NODES[1], []);
    let owners = Arc::new(crate::GroupSpec { possible_owners: [NODES[1]].into(), ..Default::default() });
    story.done(Command::Group(crate::command::GroupCommand::Add { group: name("shop"), spec: owners }));
    let member = crate::GroupMember { group: name("shop"), after: "".parse().expect("none"), optional: false };
    story.run(ContainerSpec { group: Some(member.into()), ..spec("web") });
    story.done(Command::SetNodeIntent { node: NODES[1], intent: IntentOrder::Drain });
    let remedy = &planner::drain_blockers(&story.state, NODES[1])[0].remedy;
    assert!(remedy.contains("`quoratectl group set shop --owners"), "{remedy}");
}

#[test]
fn update_waits_for_a_lost_node_and_can_be_paused_and_aborted() {
    let (mut story, _) = crowded(NODES[1], [spec("a")]);
    story.done(begin_update(false));
    story.done(Command::Update(UpdateCommand::Pause));
    assert_eq!(update(&mut story, None), [] as [String; 0]);
    story.done(Command::Update(UpdateCommand::Resume));
    story.lose(NODES[2]);
    assert_eq!(update(&mut story, None), [] as [String; 0]);
    assert!(
        status(&story)
            .1
            .ends_with("waits for node node-3, which is down (`quoratectl node maintain node-3` leaves it out)"),
        "{:?}",
        status(&story)
    );
    story.done(Command::Update(UpdateCommand::Abort));
    assert_eq!(updates::alarm(&story.state), None);
}

#[test]
fn update_leaves_out_a_node_in_repair_and_a_job_that_has_finished() {
    let restart = crate::RestartPolicy { condition: crate::RestartCondition::OnFailure, ..Default::default() };
    let (mut story, ids) = crowded(NODES[1], [ContainerSpec { restart, ..spec("job") }]);
    story.done(begin_update(false));
    story.close(ids[0], End::Exited(crate::Exit::Code(0)));
    story.lose(NODES[2]);
    story.done(Command::SetNodeIntent { node: NODES[2], intent: IntentOrder::Maintenance });
    assert!(!update(&mut story, None).contains(&"run n3".to_owned()));
    assert_eq!((status(&story).0, story.state.updates().nodes.len()), (UpdateStatus::Done, 3));
}

fn probed(spec: ContainerSpec) -> ContainerSpec {
    let probes = [crate::Probe { what: crate::ProbeKind::Ping, every: None, timeout: None }].into();
    ContainerSpec { health: crate::HealthPolicy { probes, ..Default::default() }, ..spec }
}

fn tell(story: &mut TestCluster, id: ContainerId, what: Reported) {
    let held = story.container(id).assignment().expect("it runs").clone();
    story.report(held.node, held.incarnation, id, held.epoch, what).expect("taken");
}

fn unready() -> Reported {
    Reported::Unready { fault: "refused".into(), ready_for: Span::ZERO }
}

#[test]
fn update_needs_new_probes_also_when_it_is_resumed() {
    let (mut story, ids) = crowded(NODES[2], [probed(spec("web"))]);
    tell(&mut story, ids[0], Reported::Ready);
    story.done(begin_update(false));
    assert_eq!(update(&mut story, None), ["run n2", "reboot n2 with 0", "run n3"]);
    tell(&mut story, ids[0], Reported::Ready);
    assert!(
        !crate::query::readiness::is_ready(&story.state, story.container(ids[0])),
        "that probe is older than the program"
    );
    tell(&mut story, ids[0], unready());
    story.done(Command::Update(UpdateCommand::Resume));
    assert_eq!(update(&mut story, None), ["run n3"]);
    assert!(status(&story).1.ends_with("the health checks of web"), "{:?}", status(&story));
}

#[test]
fn recheck_does_not_outlast_a_rollback_of_the_agent() {
    let (mut story, ids) = crowded(NODES[2], [probed(spec("web"))]);
    tell(&mut story, ids[0], Reported::Ready);
    story.done(begin_update(false));
    update(&mut story, None);
    let (node, report) = (NODES[2], Arc::new(NodeReport { feature_level: 15, ..NodeReport::default() }));
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    tell(&mut story, ids[0], Reported::Ready);
    assert_ne!(story.state.status(ids[0]).expect("it runs").ready_since, crate::WallTime(0));
}

/// Returns a failed update whose program has left a container held on `node`, the only one that may run it.
fn held_by_update(node: NodeId) -> (TestCluster, ContainerId) {
    let restart = crate::RestartPolicy { budget: crate::Budget { max: Some(0), period: None }, ..Default::default() };
    let (mut story, ids) = crowded(node, [ContainerSpec { restart, possible_owners: [node].into(), ..spec("bound") }]);
    story.done(begin_update(true));
    update(&mut story, Some(node));
    story.close(ids[0], End::Exited(crate::Exit::Code(1)));
    assert!(matches!(story.reason(ids[0]), crate::Unplaced::Held { .. }));
    story.done(Command::Update(UpdateCommand::Resume));
    (story, ids[0])
}

#[test]
fn resumed_update_tries_a_held_container_on_the_repaired_node() {
    // The first of them reboots.
    for node in [NODES[1], NODES[2]] {
        let (mut story, id) = held_by_update(node);
        update(&mut story, None);
        assert_eq!((status(&story), story.on(id)), ((UpdateStatus::Done, "".into()), Some(node)));
    }
}

#[test]
fn resumed_update_stops_if_the_held_container_crashes_again() {
    let (mut story, id) = held_by_update(NODES[2]);
    let next =
        |story: &TestCluster| update_steps::next(&story.state, &LeaderView::default(), story.now).expect("it goes on");
    for _ in 0..2 {
        let command = match next(&story) {
            Next::Propose(command) => command,
            Next::RunProgram { node, run } => {
                let end = ProgramEnd { fault: String::new(), output: String::new(), is_reboot_due: false };
                update_steps::after_program(&story.state, node, run, &end)
            }
            other => panic!("{other:?}"),
        };
        story.done(Command::Update(command));
    }
    settle(&mut story, &Default::default());
    story.pass(Span::seconds(10));
    assert_eq!(next(&story), Next::Wait("bound to keep running after its restart".to_owned()));
    story.close(id, End::Exited(crate::Exit::Code(1)));
    assert_eq!(update(&mut story, None), [] as [String; 0]);
    assert!(status(&story).1.starts_with("bound is held"), "{:?}", status(&story));
}

#[test]
fn drain_names_the_hold_of_the_other_replica() {
    let (mut story, ids) = crowded(NODES[1], ["a", "b"].map(apart).map(probed));
    ids.iter().for_each(|id| tell(&mut story, *id, Reported::Ready));
    story.pass(Span::seconds(61));
    story.done(Command::Hold { container: ids[1], reason: "".into() });
    story.done(Command::SetNodeIntent { node: NODES[1], intent: IntentOrder::Drain });
    let blockers = planner::drain_blockers(&story.state.at(story.now), NODES[1]);
    assert!(blockers[0].text.ends_with("`quoratectl container unhold b` resumes its checks"), "{blockers:?}");
}

#[test]
fn drain_moves_the_sick_replica_and_names_the_last_ready_one() {
    let (mut story, ids) = crowded(NODES[1], ["a", "b"].map(apart).map(probed));
    tell(&mut story, ids[0], Reported::Ready);
    tell(&mut story, ids[1], unready());
    story.pass(Span::seconds(61));
    story.done(Command::SetNodeIntent { node: NODES[1], intent: IntentOrder::Drain });
    assert_eq!(settle(&mut story, &Default::default()).len(), 1);
    tell(&mut story, ids[1], unready());
    story.pass(Span::seconds(61));
    assert_eq!(settle(&mut story, &Default::default()), []);
    let blockers = planner::drain_blockers(&story.state.at(story.now), NODES[1]);
    assert_eq!(blockers[0].text, "a is the last ready member of anti-affinity group web, because b is not ready");
    tell(&mut story, ids[1], Reported::Ready);
    assert_eq!(settle(&mut story, &Default::default()).len(), 1);
}

#[test]
fn return_from_a_node_that_a_drain_chose_is_free_and_the_next_drain_avoids_it() {
    let none = crate::Budget { max: Some(0), period: None };
    let restart = crate::RestartPolicy { budget: none, ..Default::default() };
    let (mut story, ids) = crowded(NODES[1], [ContainerSpec { restart, failover: none, ..spec("web") }]);
    let drain = |story: &mut TestCluster| {
        let node = story.on(ids[0]).expect("it runs");
        story.done(Command::SetNodeIntent { node, intent: IntentOrder::Drain });
        settle(story, &Default::default());
        story.done(Command::SetNodeIntent { node, intent: IntentOrder::Return });
        story.on(ids[0])
    };
    let failing = drain(&mut story);
    story.close(ids[0], End::Exited(crate::Exit::Code(1)));
    settle(&mut story, &Default::default());
    assert!((0..3).all(|_| drain(&mut story) != failing));
}

#[test]
fn move_on_request_outlasts_a_restart() {
    let (mut story, ids) = crowded(NODES[1], [spec("web")]);
    let settings = SettingsChange { prefer_live: Some(true), rebalance_moves: Some(6), ..SettingsChange::default() };
    story.done(Command::UpdateSettings { settings: Box::new(settings) });
    let (container, calm) = (ids[0], planner::Observed { is_calm: true, ..Default::default() });
    for command in
        [Command::MoveContainer { container, target: Some(NODES[3]) }, Command::RestartContainer { container }]
    {
        story.done(command);
        settle(&mut story, &calm);
        assert_eq!(story.on(container), Some(NODES[3]));
    }
}
