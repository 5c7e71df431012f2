use std::sync::Arc;

use crate::agent::{SpecDigest, WantedSpec};
use crate::command::{ChangeOfSpec, Command};
use crate::model::container::*;
use crate::model::ids::*;
use crate::model::resources::Resources;
use crate::state::Claim;
use crate::test_cluster::*;

const N1: NodeId = NodeId(1);
const GIB: u64 = 1 << 30;

fn apply(spec: ContainerSpec, change: ChangeOfSpec) -> Command {
    Command::ApplyContainer {
        spec: spec.into(),
        annotations: Arc::default(),
        desired: Desired::Running,
        change,
        if_revision: None,
    }
}

fn later(spec: ContainerSpec) -> Command {
    apply(spec, ChangeOfSpec::AtNextStart)
}

fn with_memory(gib: u64) -> ContainerSpec {
    let base = spec("web");
    ContainerSpec { resources: Resources { memory_bytes: gib * GIB, ..base.resources }, ..base }
}

/// Returns the digest of the spec that its node gets.
fn told(story: &TestCluster, web: ContainerId) -> SpecDigest {
    let wanted = WantedSpec::of(&story.state, story.container(web), Claim::Owner).expect("all of it is registered");
    SpecDigest::of(&wanted)
}

#[test]
fn what_is_applied_twice_is_created_once_and_then_changes_nothing() {
    let mut story = TestCluster::with_nodes(1);
    story.done(later(spec("web")));
    let state = story.state.clone();
    let web = state.container_named(&name("web")).expect("it was created").id;
    story.done(later(spec("web")));
    assert_eq!(story.state.container(web), state.container(web));
    assert_eq!((story.state.container_count(), story.life(web)), (1, vec!["container-created"]));
}

#[test]
fn what_a_node_needs_a_start_for_waits_for_the_next_epoch() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    let (before, used) = (told(&story, web), story.state.used(N1));
    let command: Arc<[Box<str>]> = Arc::new(["serve".into()]);
    let new = ContainerSpec { command: command.clone(), priority: 700, ..with_memory(1) };
    story.done(later(new.clone()));
    let container = story.container(web);
    assert!(container.awaits_start() && container.spec.priority == 700, "priority counts at once");
    assert_eq!(
        (story.state.used(N1), container.spec_in_force().command.len()),
        (used, 0),
        "The running container is unchanged"
    );
    assert_eq!(story.order(web), Order::Run);
    // A change that is taken back needs no start.
    story.done(later(ContainerSpec { priority: 700, ..spec("web") }));
    assert!(!story.container(web).awaits_start());
    story.done(later(new));
    story.done(Command::RestartContainer { container: web });
    story.close(web, End::Stopped);
    story.plan();
    let container = story.container(web);
    assert!(!container.awaits_start() && container.spec_in_force().command == command);
    assert!(told(&story, web) != before && story.state.used(N1).memory_bytes == GIB);
}

#[test]
fn templates_of_the_running_epoch_stay_in_use() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    story.template("alpine", crate::model::template::TemplateKind::Os, "");
    story.done(later(ContainerSpec { template: name("alpine"), ..spec("web") }));
    for used in ["debian", "alpine"] {
        story.refused(Command::RemoveTemplate { name: name(used) });
    }
    story.close(web, End::Exited(Exit::Code(1)));
    story.done(Command::RemoveTemplate { name: name("debian") });
}

#[test]
fn nothing_is_stopped_to_become_what_fits_nowhere() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    let before = story.container(web).clone();
    let refusal = story.refused(apply(with_memory(1_000), ChangeOfSpec::ByRestart));
    assert!(refusal.to_string().contains("The running container is unchanged"), "{refusal}");
    assert_eq!(*story.container(web), before);
    story.done(later(with_memory(1_000)));
    story.refused(Command::RestartContainer { container: web });
    assert_eq!(story.order(web), Order::Run);
    story.done(apply(with_memory(2), ChangeOfSpec::ByRestart));
    assert_eq!(story.order(web), Order::Stop { then: AfterStop::Restart });
}

#[test]
fn private_areas_stay_where_they_are() {
    let mut story = TestCluster::with_nodes(1);
    let disks = crate::model::storage::StorageKind::Directory { path: "/srv/disks".into() };
    story.done(Command::RegisterStorage { name: name("disks"), kind: disks });
    let moved = ContainerSpec { storage: name("disks"), ..spec("web") };
    story.create(spec("web"));
    story.done(later(moved.clone()));
    story.done(later(spec("web")));
    story.plan();
    assert_eq!(story.refused(later(moved)).field(), Some("storage"));
}

#[test]
fn what_a_target_gets_ready_for_does_not_change() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    story.done(Command::MoveContainer { container: web, target: None });
    story.refused(later(with_memory(2)));
    story.done(later(ContainerSpec { priority: 1, ..spec("web") }));
}

#[test]
fn resources_change_while_it_runs_if_its_node_has_room() {
    let mut story = TestCluster::with_nodes(1);
    let web = story.run(spec("web"));
    let before = told(&story, web);
    let set = |memory_bytes| Command::SetResources {
        container: web,
        resources: Resources { cpu_millis: 2_000, memory_bytes },
    };
    story.done(set(2 * GIB));
    let container = story.container(web);
    assert_eq!((container.epoch, container.awaits_start()), (Epoch(1), false));
    assert_eq!(story.state.used(N1), Resources { cpu_millis: 2_000, memory_bytes: 2 * GIB });
    assert_ne!(told(&story, web), before, "its node hears of it");
    assert!(story.refused(set(1 << 45)).to_string().contains("has capacity for"));

    // Other changes still wait for the next start; changed resources count now.
    let waiting = ContainerSpec { pids_max: 100, ..with_memory(3) };
    story.done(later(waiting));
    story.done(set(GIB));
    let container = story.container(web);
    assert!(container.awaits_start() && container.spec_in_force().pids_max == 0);
    assert_eq!([&container.spec, container.spec_in_force()].map(|spec| spec.resources.memory_bytes), [GIB; 2]);
}

#[test]
fn revision_that_the_cluster_has_not_reached_is_a_conflict() {
    let mut story = TestCluster::with_nodes(1);
    story.done(Command::RaiseLevel { level: crate::level::NEWEST });
    let container = story.create(spec("web"));
    let annotate = |seen| Command::AnnotateContainer {
        container,
        changes: [("a".to_owned(), None)].into(),
        if_revision: Some(seen),
    };
    assert!(matches!(story.refused(annotate(crate::Revision(99_999_999))), crate::Rejected::Conflict { .. }));
    story.done(annotate(story.state.revision()));
}
