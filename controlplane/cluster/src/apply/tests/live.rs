//! Live migrations: the choice of the method, and what each failure leaves.

use std::sync::Arc;

use crate::agent::WantedSpec;
use crate::query::moves::{self, Method};
use crate::query::validation;
use crate::test_cluster::{GIB, TestCluster, spec};
use crate::*;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn reports(story: &mut TestCluster, node: NodeId, live: LiveReport) {
    let report = Arc::new(NodeReport { live: Arc::new(live), feature_level: level::NEWEST, ..NodeReport::default() });
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
}

fn able(flags: &str) -> LiveReport {
    LiveReport { works: true, cpu_flags: flags.into(), ..LiveReport::default() }
}

fn prefer_live(story: &mut TestCluster, prefer: bool) {
    let settings = SettingsChange { prefer_live: Some(prefer), ..SettingsChange::default() };
    story.done(Command::UpdateSettings { settings: settings.into() });
}

/// Three nodes that can move containers live, and a container on the first.
fn running(moves: Moves) -> (TestCluster, ContainerId) {
    let mut story = TestCluster::with_nodes(3);
    prefer_live(&mut story, true);
    [N1, N2, N3].into_iter().for_each(|node| reports(&mut story, node, able("avx sse2")));
    let web = story.run(ContainerSpec { moves, ..spec("web") });
    assert_eq!(story.on(web), Some(N1));
    (story, web)
}

fn stage(story: &TestCluster, web: ContainerId) -> LiveStage {
    story.container(web).assignment().expect("an assignment").stage().clone()
}

fn receiving(attempt: Revision) -> Reported {
    Reported::Receiving { attempt, receiver: Receiver { address: "n2:7442".into(), key: [1; 64].into(), ticket: 5 } }
}

/// Takes a live migration that has begun to its handoff, and returns its attempt.
fn hand_off(story: &mut TestCluster, web: ContainerId) -> Revision {
    let attempt = story.container(web).assignment().and_then(Assignment::leaving).expect("a live move");
    story.target_says(web, receiving(attempt));
    story.plan();
    assert!(matches!(story.order(web), Order::Handoff { .. }));
    attempt
}

fn frozen(story: &mut TestCluster, web: ContainerId) -> Revision {
    story.done(Command::MoveContainer { container: web, target: Some(N2) });
    hand_off(story, web)
}

fn source_fails(story: &mut TestCluster, web: ContainerId, attempt: Revision, refused: bool) {
    let what = Reported::NotLive { attempt, reason: "no\nluck".into(), refused };
    story.report(N1, story.incarnation(N1), web, story.container(web).epoch, what).expect("taken");
}

fn order_to(story: &TestCluster, web: ContainerId, claim: Claim) -> Option<LiveOrder> {
    WantedSpec::of(&story.state, story.container(web), claim).expect("a spec").live.as_deref().cloned()
}

fn reason(story: &TestCluster, web: ContainerId, target: NodeId) -> String {
    match moves::method(&story.state, story.container(web), Some(target)) {
        Method::Live { .. } => "live".to_owned(),
        Method::Restart { reason } => reason.to_string(),
    }
}

#[test]
fn restore_that_hangs_with_the_storage_is_given_up_for_a_start_elsewhere() {
    let (mut story, web) = running(Moves::Any);
    let attempt = frozen(&mut story, web);
    story.close(web, End::HandedOver { attempt });
    let lost = StorageFinding { fault: "it hangs".into(), ..StorageFinding::default() };
    let storages = Arc::new([(story.container(web).spec.storage.clone(), lost)].into());
    let report = Arc::new(NodeReport { storages, feature_level: level::NEWEST, ..NodeReport::default() });
    story.done(Command::ReportNode { node: N2, incarnation: story.incarnation(N2), report });
    story.plan();
    assert!(story.life(web).contains(&"memory-lost"), "{:?}", story.life(web));
    story.target_says(web, Reported::Prepared);
    story.plan();
    story.close(web, End::Stopped);
    assert_eq!((story.on(web), stage(&story, web)), (Some(N1), LiveStage::Idle));
}

#[test]
fn the_next_epoch_gets_the_memory_once() {
    let (mut story, web) = running(Moves::Any);
    story.done(Command::MoveContainer { container: web, target: Some(N2) });
    story.target_says(web, Reported::Prepared);
    assert!(matches!(story.order(web), Order::Prepare { ready: false, .. }), "without a receiver nothing is frozen");
    assert_eq!(order_to(&story, web, Claim::Owner), None);
    let attempt = hand_off(&mut story, web);
    assert!(matches!(order_to(&story, web, Claim::Owner), Some(LiveOrder::Send { .. })));
    story.close(web, End::HandedOver { attempt });
    assert_eq!((story.on(web), order_to(&story, web, Claim::Owner)), (Some(N2), Some(LiveOrder::Resume { attempt })));
    story.refused(Command::MoveContainer { container: web, target: Some(N3) });
    story.observe(web, Observed::Running);
    assert_eq!(story.container(web).assignment().expect("it runs").live, None);
    assert_eq!(story.life(web).last(), Some(&"memory-resumed"));
}

#[test]
fn each_obstacle_is_named_beforehand() {
    let (mut story, web) = running(Moves::Any);
    assert_eq!(reason(&story, web, N2), "live");
    reports(&mut story, N2, able("avx avx512f sse2"));
    assert_eq!(reason(&story, web, N2), "live");
    reports(&mut story, N2, able("sse2"));
    assert_eq!(reason(&story, web, N2), "node-2 has a processor without the feature avx");
    reports(&mut story, N2, LiveReport::default());
    assert_eq!(reason(&story, web, N2), "node-2 has not reported that it can do live migrations");
    let finds = |epoch, memory_bytes, obstacle: &str| LiveReport {
        findings: [(
            web,
            LiveFinding { epoch: Epoch(epoch), memory_bytes, obstacle: obstacle.into(), ..LiveFinding::default() },
        )]
        .into(),
        ..able("avx sse2")
    };
    reports(&mut story, N1, finds(1, 0, "it uses io_uring"));
    assert_eq!(reason(&story, web, N3), "it uses io_uring");
    reports(&mut story, N1, finds(0, 0, "of an earlier epoch"));
    assert_eq!(reason(&story, web, N3), "live");
    reports(&mut story, N1, finds(1, GIB, ""));
    let settings = SettingsChange { pause_max: Some(Span::seconds(2)), ..SettingsChange::default() };
    story.done(Command::UpdateSettings { settings: settings.into() });
    assert!(reason(&story, web, N3).starts_with("it would pause for about 4.5"), "{}", reason(&story, web, N3));
}

#[test]
fn own_users_need_new_agents_on_both_nodes() {
    let (mut story, _) = running(Moves::Any);
    let mapped = story.run(ContainerSpec { user_namespace: true, possible_owners: [N1, N2].into(), ..spec("mapped") });
    let source = story.on(mapped).expect("it runs");
    let target = if source == N1 { N2 } else { N1 };
    assert_eq!(reason(&story, mapped, target), "its node cannot checkpoint unprivileged containers");
    reports(&mut story, source, LiveReport { own_users: true, ..able("avx sse2") });
    assert!(reason(&story, mapped, target).contains("has an agent that is too old"));
    reports(&mut story, target, LiveReport { own_users: true, ..able("avx sse2") });
    assert_eq!(reason(&story, mapped, target), "live");
}

#[test]
fn a_drain_takes_live_moves_first_and_a_container_limits_its_own_pause() {
    let (mut story, web) = running(Moves::Any);
    let here = |called| ContainerSpec { preferred_owners: [[N1].into()].into(), priority: 900, ..spec(called) };
    let hasty = story.run(ContainerSpec { pause_max: Span::millis(100), ..here("hasty") });
    let patient = story.run(ContainerSpec { pause_max: Span::seconds(30), ..here("patient") });
    assert!(reason(&story, hasty, N2).ends_with("its own `--pause-max` allows 100 ms"));
    story.done(Command::SetNodeIntent { node: N1, intent: command::IntentOrder::Drain });
    story.plan();
    assert!(story.order(hasty) == Order::Run && story.order(web) != Order::Run);
    hand_off(&mut story, patient);
    let order = order_to(&story, patient, Claim::Owner);
    assert!(matches!(order, Some(LiveOrder::Send { pause_max, .. }) if pause_max == Span::seconds(30)));
}

#[test]
fn a_rehearsal_ends_at_the_source_and_clears_earlier_failures() {
    let (mut story, web) = running(Moves::Any);
    let rehearse = |story: &mut TestCluster| {
        story.done(Command::MoveBy { container: web, target: Some(N2), method: MoveMethod::Rehearsal });
        hand_off(story, web)
    };
    let first = rehearse(&mut story);
    assert!(matches!(order_to(&story, web, Claim::Owner), Some(LiveOrder::Send { rehearses: true, .. })));
    source_fails(&mut story, web, first, true);
    assert!(story.order(web) == Order::Run && reason(&story, web, N2).contains("its last live migration failed"));
    let second = rehearse(&mut story);
    for (attempt, is_over) in [(first, false), (second, true)] {
        let passed = Reported::Rehearsed { attempt, took: Span::millis(300) };
        story.report(N1, story.incarnation(N1), web, Epoch(1), passed).expect("taken");
        assert_eq!(story.order(web) == Order::Run, is_over);
    }
    assert_eq!((story.on(web), reason(&story, web, N2)), (Some(N1), "live".to_owned()));
    frozen(&mut story, web);
    assert!(matches!(order_to(&story, web, Claim::Owner), Some(LiveOrder::Send { rehearses: false, .. })));
}

#[test]
fn what_ends_during_its_rehearsal_keeps_its_home() {
    for (end, loses_memory) in [(End::Exited(Exit::Code(1)), false), (End::Stopped, true)] {
        let (mut story, web) = running(Moves::Any);
        story.done(Command::MoveBy { container: web, target: Some(N2), method: MoveMethod::Rehearsal });
        hand_off(&mut story, web);
        story.close(web, end);
        assert_eq!((story.on(web), story.container(web).home), (None, Some(N1)));
        assert_eq!(story.life(web).contains(&"memory-lost"), loses_memory);
    }
}

#[test]
fn an_upgraded_cluster_restarts_unless_somebody_asks() {
    let (mut story, web) = running(Moves::Any);
    prefer_live(&mut story, false);
    assert!(reason(&story, web, N2).contains("--prefer-live"));
    story.done(Command::MoveBy { container: web, target: None, method: MoveMethod::Live });
    assert!(matches!(stage(&story, web), LiveStage::Leaving { or_restart: false, .. }));
}

#[test]
fn what_must_move_live_is_restarted_only_on_request() {
    let (mut story, web) = running(Moves::LiveOnly);
    reports(&mut story, N2, LiveReport::default());
    let refused = story.refused(Command::MoveContainer { container: web, target: Some(N2) }).to_string();
    assert!(refused.contains("cannot migrate live: node-2") && refused.contains("--restart"), "{refused}");
    story.done(Command::MoveBy { container: web, target: Some(N2), method: MoveMethod::Restart });
    assert_eq!(stage(&story, web), LiveStage::Idle);
}

#[test]
fn among_equal_nodes_one_that_takes_the_memory_is_chosen() {
    let (mut story, web) = running(Moves::Any);
    reports(&mut story, N2, able("sse2"));
    story.done(Command::MoveContainer { container: web, target: None });
    assert!(matches!(story.order(web), Order::Prepare { target: N3, .. }));
}

#[test]
fn a_refusal_goes_on_by_restart_if_that_is_allowed() {
    for (moves, goes_on) in [(Moves::Any, true), (Moves::LiveOnly, false)] {
        let (mut story, web) = running(moves);
        let attempt = frozen(&mut story, web);
        source_fails(&mut story, web, attempt, true);
        assert_eq!(matches!(story.order(web), Order::Handoff { .. }), goes_on);
        assert_eq!(stage(&story, web), LiveStage::Idle);
        assert_eq!(reason(&story, web, N2), "its last live migration failed: noluck");
    }
}

#[test]
fn a_report_about_an_earlier_attempt_changes_nothing() {
    let (mut story, web) = running(Moves::Any);
    let first = frozen(&mut story, web);
    source_fails(&mut story, web, first, false);
    assert_eq!((story.order(web), story.container(web).epoch), (Order::Run, Epoch(1)));
    story.done(Command::MoveContainer { container: web, target: Some(N2) });
    story.target_says(web, receiving(first));
    assert!(matches!(story.order(web), Order::Prepare { ready: false, .. }));
    hand_off(&mut story, web);
    source_fails(&mut story, web, first, false);
    assert!(matches!(story.order(web), Order::Handoff { .. }));
    story.close(web, End::HandedOver { attempt: first });
    assert_eq!((story.on(web), stage(&story, web)), (Some(N2), LiveStage::Idle));
    assert!(story.life(web).contains(&"memory-lost"));
}

#[test]
fn planned_moves_try_three_times_and_again_after_an_hour() {
    let (mut story, web) = running(Moves::Any);
    for _ in 0..FailedMigration::TRIES {
        let attempt = frozen(&mut story, web);
        source_fails(&mut story, web, attempt, false);
    }
    assert!(reason(&story, web, N2).starts_with("its last live migration failed"));
    story.pass(FailedMigration::COUNTS_FOR);
    story.done(Command::Settle);
    assert_eq!(reason(&story, web, N2), "live");
}

#[test]
fn the_memory_goes_back_to_a_draining_source_once() {
    let (mut story, web) = running(Moves::Any);
    let attempt = frozen(&mut story, web);
    story.done(Command::SetNodeIntent { node: N1, intent: IntentOrder::Cordon });
    story.close(web, End::HandedOver { attempt });
    story.close(web, End::NotResumed { reason: "no file".into() });
    assert_eq!((story.on(web), story.container(web).epoch), (Some(N1), Epoch(3)));
    assert_eq!(stage(&story, web), LiveStage::Arriving { attempt, way_back: None });
    story.close(web, End::NotResumed { reason: "no file".into() });
    story.plan();
    assert_eq!(stage(&story, web), LiveStage::Idle);
    assert!(story.life(web).contains(&"memory-lost") && story.container(web).restarts.is_empty());
}

#[test]
fn a_target_that_is_lost_before_the_close_sends_the_memory_back() {
    let (mut story, web) = running(Moves::Any);
    let attempt = frozen(&mut story, web);
    story.lose(N2);
    story.close(web, End::HandedOver { attempt });
    assert_eq!((story.on(web), stage(&story, web)), (Some(N1), LiveStage::Arriving { attempt, way_back: None }));
}

#[test]
fn memory_that_may_have_run_is_never_used_again() {
    let ends: [fn(&mut TestCluster, ContainerId); 2] =
        [|story, _| story.lose(N2), |story, web| story.close(web, End::StartFailed { reason: "late".into() })];
    for end in ends {
        let (mut story, web) = running(Moves::Any);
        let attempt = frozen(&mut story, web);
        story.close(web, End::HandedOver { attempt });
        end(&mut story, web);
        story.plan();
        assert_eq!((stage(&story, web), story.container(web).epoch), (LiveStage::Idle, Epoch(3)));
        assert!(story.life(web).contains(&"memory-lost"));
    }
}

#[test]
fn a_stop_ends_a_live_handoff_and_voids_the_memory() {
    let (mut story, web) = running(Moves::Any);
    let attempt = frozen(&mut story, web);
    story.done(Command::SetDesired { container: web, desired: Desired::Stopped });
    assert_eq!(story.order(web), Order::Stop { then: AfterStop::Rest });
    story.done(Command::SetDesired { container: web, desired: Desired::Running });
    story.close(web, End::HandedOver { attempt });
    story.plan();
    assert_eq!(order_to(&story, web, Claim::Owner), None);
}

#[test]
fn expected_pause_counts_on_a_pre_copy_only_where_the_node_makes_one() {
    let (mut story, web) = running(Moves::Any);
    let [with, without] = [false, true].map(|skips_pre_copy| {
        let finding = LiveFinding { epoch: Epoch(1), memory_bytes: 1 << 30, skips_pre_copy, ..LiveFinding::default() };
        reports(&mut story, N1, LiveReport { findings: [(web, finding)].into(), pre_copies: true, ..able("avx sse2") });
        crate::query::moves::method_on_request(&story.state, story.container(web), None).to_string()
    });
    assert_eq!([with, without], ["live, with a pause of about 1.8 s", "live, with a pause of about 4.5 s"]);
}

fn migrate(story: &mut TestCluster, web: ContainerId, target: NodeId) {
    story.done(Command::MoveBy { container: web, target: Some(target), method: MoveMethod::Live });
    let attempt = hand_off(story, web);
    story.close(web, End::HandedOver { attempt });
    story.observe(web, Observed::Running);
}

#[test]
fn lost_memory_is_remembered_until_an_operator_clears_it() {
    let losses: [fn(&mut TestCluster, ContainerId); 3] = [
        |story, web| (0..2).for_each(|_| story.close(web, End::NotResumed { reason: "no file".into() })),
        |story, web| story.close(web, End::StartFailed { reason: "late".into() }),
        |story, _| story.lose(N2),
    ];
    for lose in losses {
        let (mut story, web) = running(Moves::Any);
        let attempt = frozen(&mut story, web);
        story.close(web, End::HandedOver { attempt });
        lose(&mut story, web);
        story.plan();
        story.observe(web, Observed::Running);
        story.pass(Span::seconds(30 * 24 * 3_600));
        let (source, target) = if story.on(web) == Some(N3) { (N3, N1) } else { (N1, N3) };
        assert!(reason(&story, web, target).starts_with("a live migration has lost its memory"));
        migrate(&mut story, web, target);
        assert!(moves::loss_text(story.container(web)).is_some(), "one success does not clear it");
        story.done(Command::ResetBudget { container: web });
        assert_eq!((story.container(web).last_migration.clone(), reason(&story, web, source)), (None, "live".into()));
    }
}

#[test]
fn success_is_remembered_through_a_restart_but_not_through_a_failure() {
    let (mut story, web) = running(Moves::Any);
    migrate(&mut story, web, N3);
    migrate(&mut story, web, N1);
    story.done(Command::RestartContainer { container: web });
    story.close(web, End::Stopped);
    story.plan();
    story.observe(web, Observed::Running);
    assert!(story.container(web).has_migrated_well());
    let attempt = frozen(&mut story, web);
    story.close(web, End::HandedOver { attempt });
    story.close(web, End::NotResumed { reason: "no file".into() });
    story.observe(web, Observed::Running);
    assert_eq!((story.on(web), story.container(web).last_migration.clone()), (Some(N1), None));
}

#[test]
fn lost_network_state_restarts_in_order_unless_the_owner_forbids_that() {
    for (moves, is_held, restarts) in
        [(Moves::Any, false, true), (Moves::LiveOnly, false, false), (Moves::Any, true, false)]
    {
        let (mut story, web) = running(moves);
        migrate(&mut story, web, N2);
        if is_held {
            story.done(Command::Hold { container: web, reason: "repair".into() });
        }
        let finds = |epoch, memory_bytes| {
            let finding = LiveFinding { epoch, memory_bytes, lost: "a route".into(), ..LiveFinding::default() };
            LiveReport { findings: [(web, finding)].into(), ..able("avx sse2") }
        };
        reports(&mut story, N1, finds(Epoch(2), 0));
        reports(&mut story, N2, finds(Epoch(1), 0));
        assert!(story.container(web).has_migrated_well(), "those are about another node or epoch");
        reports(&mut story, N2, finds(Epoch(2), 0));
        assert_eq!(story.order(web) == Order::Stop { then: AfterStop::Restart }, restarts);
        let text = moves::loss_text(story.container(web)).expect("a loss");
        assert_eq!(text.contains("container restart web"), !restarts, "{text}");
        story.done(Command::ResetBudget { container: web });
        reports(&mut story, N2, finds(Epoch(2), GIB));
        assert_eq!(story.container(web).migration_loss(), None, "the same finding raises no second alarm");
    }
}

#[test]
fn loss_that_is_reported_long_after_its_migration_restarts_nothing() {
    let (mut story, web) = running(Moves::Any);
    migrate(&mut story, web, N2);
    story.pass(Span::seconds(3_600));
    let finding = LiveFinding { epoch: Epoch(2), lost: "a route".into(), ..LiveFinding::default() };
    reports(&mut story, N2, LiveReport { findings: [(web, finding)].into(), ..able("avx sse2") });
    assert!(story.order(web) == Order::Run && story.container(web).migration_loss().is_some());
}

#[test]
fn container_that_moves_by_restart_migrates_only_on_request() {
    let (mut story, web) = running(Moves::Restart);
    assert_eq!(reason(&story, web, N2), "it is defined to move by restart");
    let wanted = WantedSpec::of(&story.state, story.container(web), Claim::Owner).expect("a spec");
    assert!(level::Level::level(&wanted.spec) < level::SAFE_ACTIONS, "an older agent reads it");
    migrate(&mut story, web, N2);
    story.done(Command::SetNodeIntent { node: N2, intent: IntentOrder::Drain });
    story.plan();
    assert!(matches!(story.order(web), Order::Prepare { .. }) && stage(&story, web) == LiveStage::Idle);
}

#[test]
fn target_with_an_older_kernel_or_criu_gets_a_restart() {
    let (mut story, web) = running(Moves::Any);
    let has = |story: &mut TestCluster, node, kernel: &str, criu: &str| {
        let machine = Arc::new(Machine { kernel: kernel.into(), checkpoint: criu.into(), ..Machine::default() });
        let report = Arc::new(NodeReport { machine, live: Arc::new(able("")), ..NodeReport::default() });
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    };
    has(&mut story, N1, "6.12.117+deb13-amd64 x86_64", "criu 4.2.1");
    has(&mut story, N3, "6.9.1 x86_64", "criu 4.2.1");
    for (kernel, criu, expected) in [
        ("6.12.9-amd64 x86_64", "criu 4.2", "live"),
        ("7.3.8 x86_64", "criu 4.10", "live"),
        ("6.9.0 x86_64", "criu 4.2.1", "node-2 has Linux 6.9, which may not restore what Linux 6.12 has saved"),
        ("7.3.8 x86_64", "criu 4.1.1", "node-2 has criu 4.1, which may not restore what criu 4.2 has saved"),
    ] {
        has(&mut story, N2, kernel, criu);
        assert_eq!(reason(&story, web, N2), expected);
        assert_eq!(moves::outlook(&story.state, story.container(web)).is_live(), expected == "live");
    }
    let checks = validation::platforms(&story.state);
    let found: Vec<_> = checks.iter().map(|check| (check.id, check.verdict, &*check.measured)).collect();
    let warn = validation::Verdict::Warn;
    let kernels = "6.12: node-1; 6.9: node-3; 7.3: node-2";
    assert_eq!(found, [("same-kernel", warn, kernels), ("same-criu", warn, "4.1: node-2; 4.2: node-1, node-3")]);

    let finding = LiveFinding { epoch: Epoch(1), needs_new_target: true, ..LiveFinding::default() };
    reports(&mut story, N1, LiveReport { findings: [(web, finding)].into(), ..able("") });
    assert_eq!(reason(&story, web, N2), "node-2 has an agent that is too old to restore all its state");
}
