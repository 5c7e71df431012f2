//! Suspended health checks: when they resume, and what goes on meanwhile.

use crate::agent::WantedSpec;
use crate::test_cluster::{TestCluster, spec};
use crate::*;

fn hold(container: ContainerId, minutes: u64) -> Command {
    Command::Repair(RepairCommand::HoldChecks { container, span: Span::seconds(minutes * 60), reason: "".into() })
}

/// Returns a container with a probe that is suspended for 30 min.
fn held() -> (TestCluster, ContainerId) {
    let mut story = TestCluster::with_nodes(2);
    let probes = [Probe { what: ProbeKind::Ping, every: None, timeout: None }].into();
    let web = story.run(ContainerSpec { health: HealthPolicy { probes, ..Default::default() }, ..spec("web") });
    assert!(is_probed(&story, web));
    story.done(hold(web, 30));
    (story, web)
}

fn is_probed(story: &TestCluster, web: ContainerId) -> bool {
    WantedSpec::of(&story.state, story.container(web), Claim::Owner).expect("a spec").health.is_some()
}

#[test]
fn checks_resume_when_the_last_suspension_has_run_out() {
    let (mut story, web) = held();
    story.pass(Span::seconds(29 * 60));
    story.done(hold(web, 10));
    story.pass(Span::seconds(9 * 60));
    story.plan();
    assert!(!is_probed(&story, web) && story.state.has_timers());
    story.pass(Span::seconds(61));
    story.plan();
    assert!(is_probed(&story, web) && !story.state.has_timers());
}

#[test]
fn container_with_suspended_checks_fails_over_and_restarts() {
    let (mut story, web) = held();
    story.lose(NodeId(1));
    story.plan();
    assert_eq!((story.on(web), is_probed(&story, web)), (Some(NodeId(2)), false));
    story.close(web, End::Exited(Exit::Code(1)));
    story.pass(BACKOFF);
    story.plan();
    assert_eq!((story.on(web), is_probed(&story, web)), (Some(NodeId(2)), false));
}

#[test]
fn unhold_ends_both_kinds_of_hold() {
    let (mut story, web) = held();
    story.done(Command::Unhold { container: web });
    assert!(is_probed(&story, web));
    story.refused(Command::Unhold { container: web });
    story.done(hold(web, 30));
    story.done(Command::Hold { container: web, reason: "repair".into() });
    story.refused(hold(web, 30));
    story.done(Command::Unhold { container: web });
    assert!(is_probed(&story, web));
    story.refused(hold(web, 0));
    story.refused(hold(web, 24 * 60 + 1));
}

#[test]
fn drain_restarts_it_only_when_its_checks_have_resumed() {
    let (mut story, web) = held();
    story.done(Command::SetNodeIntent { node: NodeId(1), intent: IntentOrder::Drain });
    story.plan();
    assert_eq!(story.order(web), Order::Run);
    story.pass(Span::seconds(30 * 60));
    story.plan();
    assert!(matches!(story.order(web), Order::Prepare { .. }));
}
