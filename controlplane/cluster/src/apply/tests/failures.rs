//! Failures of a container: it restarts in place, moves to another node, and is then held. Operators can intervene.

use crate::command::{Command, Reported, SettingsChange};
use crate::model::container::*;
use crate::model::failures::*;
use crate::model::health::HealthSettings;
use crate::model::ids::*;
use crate::model::lease::Profile;
use crate::model::settings::Settings;
use crate::model::storage::StorageKind;
use crate::model::time::Span;
use crate::test_cluster::*;

const N1: NodeId = NodeId(1);
const SECOND: Span = Span::seconds(1);

fn crash() -> End {
    End::Exited(Exit::Code(1))
}

/// Returns a budget of `max`, with the usual period.
fn times(max: u32) -> Budget {
    Budget { max: Some(max), period: None }
}

/// Crashes a second after its start, and is placed when its delay is over. Returns the delay.
fn crash_and_wait(story: &mut TestCluster, id: ContainerId) -> Span {
    story.pass(SECOND);
    story.close(id, crash());
    let delay = story.container(id).failure_history().not_before.still(story.now);
    assert_eq!((delay > Span::ZERO, story.plan()), (delay > Span::ZERO, usize::from(delay == Span::ZERO)));
    story.pass(delay);
    story.plan();
    delay
}

#[test]
fn three_restarts_in_place_then_each_other_node_then_held() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    let mut nodes = Vec::new();
    for _ in 0..3 {
        let on = story.on(web).expect("it has a place");
        assert!(!nodes.contains(&on), "{on} gave it up already");
        nodes.push(on);
        for seconds in [5, 10, 20] {
            assert_eq!(crash_and_wait(&mut story, web), Span::seconds(seconds));
            assert_eq!(story.on(web), Some(on));
        }
        story.pass(SECOND);
        story.close(web, crash());
        story.plan();
    }
    let Unplaced::Held { reason } = story.reason(web) else { panic!("{:?}", story.reason(web)) };
    assert!(reason.to_string().contains("3 restarts") && reason.to_string().contains("2 failovers"), "{reason}");
    let home = story.container(web).home;
    assert_eq!(home, Some(nodes[0]), "failover changes no home");
    assert_eq!(story.plan(), 0);
}

#[test]
fn held_one_is_tried_once_an_hour_and_a_manual_one_never() {
    for (priority, tried) in [(500, true), (0, false)] {
        let mut story = TestCluster::with_nodes(1);
        let once = RestartPolicy { budget: times(0), ..RestartPolicy::default() };
        let stay = times(0);
        let web = story.run(ContainerSpec { restart: once, failover: stay, priority, ..spec("web") });
        story.close(web, crash());
        story.pass(HELD_RETRY.saturating_sub(SECOND));
        assert_eq!(story.plan(), 0);
        story.pass(SECOND);
        story.plan();
        assert_eq!(story.on(web).is_some(), tried);
        if tried {
            story.close(web, crash());
            assert!(matches!(story.reason(web), Unplaced::Held { .. }), "one try, not a new budget");
        }
    }
}

#[test]
fn a_system_that_reboots_starts_again_at_once_where_it_was() {
    let mut story = TestCluster::with_nodes(2);
    // The restart condition is about programs that end, and this one goes on.
    let never = RestartPolicy { condition: RestartCondition::Never, ..RestartPolicy::default() };
    let web = story.run(ContainerSpec { restart: never, ..spec("web") });
    let (on, epoch) = (story.on(web), story.container(web).epoch);
    story.pass(REBOOT_FAILS_WITHIN);
    story.close(web, End::Exited(Exit::Rebooted));
    story.plan();
    assert_eq!((story.on(web), story.container(web).epoch), (on, epoch.next()));
    assert!(!story.container(web).has_failed());

    let other = story.run(spec("other"));
    story.pass(SECOND);
    story.close(other, End::Exited(Exit::Rebooted));
    assert_eq!(story.container(other).restarts.len(), 1, "one that only reboots has failed");
}

#[test]
fn a_system_that_powers_off_stays_off_until_somebody_starts_it() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    story.pass(SECOND);
    story.close(web, End::Exited(Exit::PoweredOff));
    story.pass(HELD_RETRY * 2);
    assert_eq!((story.plan(), story.reason(web)), (0, Unplaced::Stopped));
    story.done(Command::SetDesired { container: web, desired: Desired::Running });
    story.plan();
    assert_eq!(story.on(web), Some(N1));
}

#[test]
fn ten_good_minutes_forgive_everything() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    for _ in 0..10 {
        story.pass(FORGIVEN_AFTER);
        story.close(web, crash());
        assert_eq!(
            (story.container(web).restarts.len(), story.container(web).failure_history().backoff()),
            (1, BACKOFF)
        );
        story.pass(BACKOFF);
        story.plan();
        story.observe(web, Observed::Running);
    }
}

/// Its program hangs. HTTP probes, a minute apart, find that out, and then it takes all its stop grace.
#[test]
fn who_never_gets_well_is_not_started_again_in_place_for_ever_in_a_new_cluster() {
    let (web, health) = (spec("web"), HealthSettings::default());
    let life = health.grace + (health.thorough + health.timeout) * u64::from(health.failures) + web.stop_grace;
    let from_first_to_fourth = life * 3 + Span::seconds(5 + 10 + 20);
    let allowed = Settings::of_a_new_cluster(Profile::Default.terms()).budgets.restarts(&web);
    assert_eq!(allowed.max, Some(3));
    assert!(from_first_to_fourth < allowed.period, "{from_first_to_fourth} pass, {} count", allowed.period);
}

/// A container that was never healthy has not been healthy for ten minutes, however long it runs.
#[test]
fn only_good_minutes_forgive() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    let mut ends = |well: Span| {
        story.observe(web, Observed::Running);
        story.pass(FORGIVEN_AFTER * 2);
        let Assignment { node, incarnation, epoch, .. } = *story.container(web).assignment().expect("it runs");
        let unready = Reported::Unready { fault: "tcp:80: refused".into(), ready_for: well };
        story.report(node, incarnation, web, epoch, unready).expect("the owner may report");
        story.pass(SECOND);
        story.close(web, End::Unhealthy { reason: "tcp:80".into() });
        let restarts = story.container(web).restarts.len();
        let delay = story.container(web).failure_history().not_before.still(story.now);
        story.pass(delay);
        story.plan();
        (restarts, delay)
    };
    assert_eq!(ends(Span::ZERO).1, BACKOFF);
    assert_eq!(ends(Span::ZERO).1, BACKOFF * 2, "nothing is forgiven");
    assert_eq!(ends(FORGIVEN_AFTER), (1, BACKOFF), "it was well for long, and then it was not");
}

#[test]
fn who_is_well_again_is_so_from_then_on() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    crash_and_wait(&mut story, web);
    story.observe(web, Observed::Running);
    let Assignment { node, incarnation, epoch, .. } = *story.container(web).assignment().expect("it runs");
    let says = |story: &mut TestCluster, what| {
        story.report(node, incarnation, web, epoch, what).expect("the owner may report")
    };
    says(&mut story, Reported::Unready { fault: "ping: no answer".into(), ready_for: Span::ZERO });
    story.pass(FORGIVEN_AFTER);
    let restarts = |story: &TestCluster| {
        let status = story.state.status(web).map(|status| &**status);
        story.container(web).spent(status, &story.state.settings().budgets, story.state.clock()).restarts
    };
    says(&mut story, Reported::Observed(Observed::Running));
    assert_eq!(restarts(&story), 1);
    story.pass(FORGIVEN_AFTER);
    says(&mut story, Reported::Observed(Observed::Running));
    assert_eq!(restarts(&story), 0);
}

#[test]
fn delay_ends_though_the_clock_was_ahead() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    let right = story.now;
    story.pass(Span::seconds(365 * 24 * 60 * 60));
    story.close(web, crash());
    // The next leader's clock is right. The state's clock continues from where it was.
    let ahead = story.now;
    story.now = right;
    assert_eq!(story.plan(), 0);
    story.now = ahead;
    story.pass(BACKOFF);
    story.plan();
    assert_eq!(story.on(web), Some(N1));
}

#[test]
fn what_can_run_nowhere_else_is_held_and_says_so() {
    let mut story = TestCluster::with_nodes(2);
    story
        .done(Command::RegisterStorage { name: name("disks"), kind: StorageKind::Local { path: "/srv/disks".into() } });
    let once = RestartPolicy { budget: times(0), ..RestartPolicy::default() };
    let bound = story.run(ContainerSpec { storage: name("disks"), restart: once, ..spec("bound") });
    let none = story.run(ContainerSpec { class: Class::None, restart: once, ..spec("none") });
    for (id, why) in [(bound, "storage disks is local"), (none, "its class")] {
        story.close(id, crash());
        let Unplaced::Held { reason } = story.reason(id) else { panic!("{:?}", story.reason(id)) };
        assert!(reason.to_string().contains(why), "{reason}");
    }
}

/// Each part of a budget comes from the first that sets it: the container, its class, the cluster, the default.
#[test]
fn budgets_that_are_left_out_are_those_of_the_class_or_the_cluster() {
    let mut story = TestCluster::with_nodes(2);
    let mut set = |class, restarts, failovers| {
        let budgets = Some((class, Budgets { restarts, failovers }));
        story.done(Command::UpdateSettings { settings: Box::new(SettingsChange { budgets, ..Default::default() }) });
    };
    let hour = Span::seconds(3_600);
    set(None, Budget { max: Some(1), period: Some(hour) }, times(0));
    set(Some(Class::BestEffort), times(2), Budget::default());
    let own = RestartPolicy { budget: times(3), ..RestartPolicy::default() };
    let (by_cluster, by_class) = (spec("a"), ContainerSpec { class: Class::BestEffort, ..spec("b") });
    for (spec, restarts) in [(by_cluster, 1), (by_class, 2), (ContainerSpec { restart: own, ..spec("c") }, 3)] {
        let id = story.run(spec);
        let budgets = story.state.settings().budgets;
        let allowed = budgets.restarts(&story.container(id).spec);
        assert_eq!(allowed, Limit { max: Some(restarts), period: hour });
        for _ in 0..restarts {
            assert!(crash_and_wait(&mut story, id) > Span::ZERO);
        }
        story.close(id, crash());
        let Unplaced::Held { reason } = story.reason(id) else { panic!("{:?}", story.reason(id)) };
        assert!(
            reason.to_string().contains(&format!("{restarts} restarts in"))
                && reason.to_string().contains("0 failovers in"),
            "{reason}"
        );
    }
    let settings =
        |budgets| Command::UpdateSettings { settings: Box::new(SettingsChange { budgets, ..Default::default() }) };
    let never = Budget { max: None, period: Some(Span::ZERO) };
    let refused = story.refused(settings(Some((None, Budgets { restarts: never, failovers: never }))));
    assert_eq!(refused.field(), Some("budgets.restarts"));
    story.done(settings(Some((None, Budgets::default()))));
    assert_eq!(story.state.settings().budgets.restarts(&spec("d")), Limit::RESTARTS);
}

#[test]
fn loss_of_a_node_spends_nothing() {
    let mut story = TestCluster::with_nodes(3);
    let web = story.run(spec("web"));
    let _other = story.run(spec("other"));
    story.pass(CARRIER_WITHIN);
    story.lose(story.on(web).unwrap());
    story.plan();
    assert!(story.on(web).is_some());
    let spent = story.container(web).spent(None, &BudgetSettings::default(), story.now);
    assert_eq!((spent, story.container(web).displacements), (Spent { restarts: 0, failovers: 0 }, 1));
}

#[test]
fn container_that_takes_nodes_down_is_held() {
    let lost_twice = |story: &mut TestCluster, others: bool, apart: Span| {
        let web = story.run(spec("web"));
        for _ in 0..2 {
            if others {
                let here: std::sync::Arc<[NodeId]> = [story.on(web).unwrap()].into();
                let beside = format!("beside-{}", story.on(web).unwrap());
                story.run(ContainerSpec { possible_owners: here, ..spec(&beside) });
            }
            story.pass(apart);
            story.lose(story.on(web).unwrap());
            story.plan();
            if story.on(web).is_some() {
                story.observe(web, Observed::Running);
            }
        }
        web
    };
    let mut story = TestCluster::with_nodes(3);
    let web = lost_twice(&mut story, false, SECOND);
    let Unplaced::Held { reason } = story.reason(web) else { panic!("{:?}", story.reason(web)) };
    assert!(reason.to_string().contains("were lost soon after"), "{reason}");
    story.pass(HELD_RETRY);
    assert_eq!(story.plan(), 0, "nobody risks a third node but a person");
    story.done(Command::Unhold { container: web });
    story.plan();
    assert!(story.on(web).is_some());

    for (others, apart) in [(true, SECOND), (false, CARRIER_WITHIN)] {
        let mut story = TestCluster::with_nodes(3);
        let web = lost_twice(&mut story, others, apart);
        assert!(story.on(web).is_some(), "beside others: {others}, after {apart}");
    }
    let mut story = TestCluster::with_nodes(3);
    let off = SettingsChange { carrier_guard: Some(false), ..SettingsChange::default() };
    story.done(Command::UpdateSettings { settings: Box::new(off) });
    let web = lost_twice(&mut story, false, SECOND);
    assert!(story.on(web).is_some());
}

/// It was assigned to a node that was lost already, so it never started there.
#[test]
fn assignment_alone_makes_no_carrier() {
    let mut story = TestCluster::with_nodes(3);
    let web = story.create(spec("web"));
    for _ in 0..3 {
        story.plan();
        story.lose(story.on(web).expect("a place"));
    }
    story.plan();
    assert!(story.on(web).is_some());
}

#[test]
fn container_on_hold_runs_on_and_is_started_by_nobody() {
    let mut story = TestCluster::with_nodes(2);
    let hold = |container| Command::Hold { container, reason: "database repair".into() };
    let [ended, lost] = ["ended", "lost"].map(|name| story.run(spec(name)));
    for id in [ended, lost] {
        story.done(hold(id));
        assert!(story.on(id).is_some(), "it runs on");
    }
    story.close(ended, End::Exited(Exit::Code(0)));
    story.lose(story.on(lost).unwrap());
    story.pass(HELD_RETRY);
    assert_eq!(story.plan(), 0);
    for id in [ended, lost] {
        let Unplaced::Held { reason } = story.reason(id) else { panic!("{:?}", story.reason(id)) };
        assert!(reason.to_string().contains("database repair"), "{reason}");
        story.done(Command::Unhold { container: id });
    }
    story.plan();
    assert!(story.on(ended).is_some() && story.on(lost).is_some());
    assert!(story.refused(Command::Unhold { container: lost }).to_string().contains("not held"));
    story.done(Command::SetDesired { container: lost, desired: Desired::Stopped });
    assert!(story.refused(hold(lost)).to_string().contains("is stopped"));
}

#[test]
fn budget_is_given_anew_and_ends_a_hold_for_failures_alone() {
    let mut story = TestCluster::with_nodes(1);
    let once = RestartPolicy { budget: times(1), ..RestartPolicy::default() };
    let stay = times(0);
    let web = story.run(ContainerSpec { restart: once, failover: stay, ..spec("web") });
    crash_and_wait(&mut story, web);
    story.done(Command::ResetBudget { container: web });
    assert_eq!(
        story.container(web).spent(None, &BudgetSettings::default(), story.now),
        Spent { restarts: 0, failovers: 0 }
    );
    crash_and_wait(&mut story, web);
    story.close(web, crash());
    assert!(matches!(story.reason(web), Unplaced::Held { .. }));
    story.done(Command::Hold { container: web, reason: "leave it".into() });
    story.done(Command::ResetBudget { container: web });
    assert!(matches!(story.reason(web), Unplaced::Held { .. }), "what a person holds, a new budget does not free");
    story.done(Command::Unhold { container: web });
    story.plan();
    assert!(story.on(web).is_some());
}

#[test]
fn failover_on_request_keeps_home_and_waits_for_no_delay() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    let home = story.on(web);
    story.done(Command::FailOver { container: web, target: None });
    story.target_says(web, Reported::Prepared);
    story.plan();
    story.close(web, End::Stopped);
    assert_ne!(story.on(web), home);
    assert_eq!(story.container(web).home, home);
    story.close(web, crash());
    story.done(Command::FailOver { container: web, target: home });
    assert_eq!((story.on(web), story.container(web).home), (home, home));
}
