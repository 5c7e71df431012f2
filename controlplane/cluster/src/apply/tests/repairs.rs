//! Undelete, protection, rescue, forced stops, and kills for memory.

use crate::command::Rejected;
use crate::test_cluster::*;
use crate::*;

fn want(container: ContainerId, desired: Desired) -> Command {
    Command::SetDesired { container, desired }
}

fn undelete(container: ContainerId, called: &str) -> Command {
    Command::Repair(RepairCommand::Undelete { container, name: name(called) })
}

fn discard(container: ContainerId) -> Command {
    Command::Repair(RepairCommand::Discard { storage: spec("web").storage, node: None, containers: [container].into() })
}

fn running(spec: ContainerSpec) -> (TestCluster, ContainerId) {
    let mut story = TestCluster::with_nodes(2);
    story.done(Command::RaiseLevel { level: level::REPAIRS });
    for node in [1, 2].map(NodeId) {
        let report = NodeReport { feature_level: level::REPAIRS, ..NodeReport::default() }.into();
        story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    }
    let web = story.run(spec);
    (story, web)
}

fn deleted() -> (TestCluster, ContainerId) {
    let (mut story, web) = running(spec("web"));
    story.done(want(web, Desired::Deleted));
    story.close(web, End::Stopped);
    assert!(story.state.container(web).is_none());
    (story, web)
}

#[test]
fn an_undeleted_container_goes_on_with_its_epochs() {
    let (mut story, web) = deleted();
    story.create(spec("web"));
    assert!(matches!(story.refused(undelete(web, "web")), Rejected::NameTaken { .. }));
    story.done(undelete(web, "old"));
    story.refused(undelete(web, "twice"));
    story.plan();
    assert_eq!(story.on(web), None, "it comes back stopped");
    story.done(want(web, Desired::Running));
    story.plan();
    assert_eq!(story.container(web).epoch, Epoch(2));
}

#[test]
fn undelete_and_discard_exclude_each_other_in_either_order() {
    let (mut story, web) = deleted();
    story.done(undelete(web, "web"));
    story.refused(discard(web));
    story.done(want(web, Desired::Deleted));
    story.done(discard(web));
    story.refused(undelete(web, "web"));
}

#[test]
fn a_container_whose_template_was_removed_at_level_16_stays_deleted() {
    let (mut story, web) = deleted();
    story.state.set_feature_level(level::REPAIRS);
    story.done(Command::RemoveTemplate { name: spec("web").template });
    assert!(story.refused(undelete(web, "web")).to_string().contains("import that again"));
}

#[test]
fn a_protected_container_is_not_deleted() {
    let (mut story, web) = running(ContainerSpec { is_protected: true, ..spec("web") });
    assert!(story.refused(want(web, Desired::Deleted)).to_string().contains("--protected=false"));
}

#[test]
fn a_forced_stop_shortens_a_stop_and_keeps_the_grace_for_the_next_one() {
    let (mut story, web) = running(spec("web"));
    story.done(want(web, Desired::Stopped));
    story.done(Command::Repair(RepairCommand::Kill { container: web }));
    assert_eq!(story.container(web).spec_in_force().stop_grace, Span::ZERO);
    story.close(web, End::Stopped);
    story.done(want(web, Desired::Running));
    story.plan();
    assert_eq!(story.container(web).spec_in_force().stop_grace, spec("web").stop_grace);
}

#[test]
fn a_rescue_has_an_epoch_of_its_own_and_nothing_starts_beside_it() {
    let (mut story, web) = running(spec("web"));
    let rescue = || Command::BeginJob { container: web, job: Job::Rescue };
    story.refused(rescue());
    story.done(want(web, Desired::Stopped));
    story.close(web, End::Stopped);
    story.done(rescue());
    story.plan();
    story.observe(web, Observed::Running);
    let _ = story.outcome(want(web, Desired::Running));
    story.plan();
    assert_eq!((story.order(web), story.container(web).epoch), (Order::Job, Epoch(2)));
    story.lose(story.on(web).expect("a node"));
    assert!(story.container(web).rests(), "its shell is lost, so it does not fail over");
}

#[test]
fn a_kill_for_memory_is_told_once_and_its_alarm_ends_with_a_restart() {
    let (mut story, web) = running(spec("web"));
    for _ in 0..2 {
        story.done(Command::Repair(RepairCommand::NoteOomKills { container: web, epoch: Epoch(1), count: 1 }));
    }
    assert_eq!(story.events.iter().filter(|it| it.kind() == "container-out-of-memory").count(), 1);
    assert!(story.container(web).open_oom_kills(story.now).is_some());
    story.done(Command::RestartContainer { container: web });
    assert!(story.container(web).open_oom_kills(story.now).is_none());
}
