//! Work on volumes: which containers may have some, which may not run meanwhile, and what happens when nodes are
//! lost.

use std::sync::Arc;

use crate::agent::{AreaJob, AreaOperation};
use crate::command::{ChangeOfSpec, Command, Done, Rejected};
use crate::model::container::*;
use crate::model::ids::*;
use crate::model::job::{Job, SNAPSHOTS_MAX};
use crate::model::storage::StorageKind;
use crate::model::template::TemplateKind;
use crate::test_cluster::*;

const DONE: End = End::Done { bytes: 5 << 20 };

fn take(container: ContainerId, snapshot: &str) -> Command {
    Command::BeginJob { container, job: Job::TakeSnapshot { name: name(snapshot) } }
}

fn restore(container: ContainerId, snapshot: &str) -> Command {
    Command::BeginJob { container, job: Job::Restore { snapshot: name(snapshot) } }
}

fn remove(container: ContainerId, snapshot: &str) -> Command {
    Command::BeginJob { container, job: Job::RemoveSnapshot { name: name(snapshot) } }
}

fn clone(source: ContainerId, snapshot: Option<&str>, called: &str) -> Command {
    Command::CloneContainer { source, snapshot: snapshot.map(name), name: name(called) }
}

fn want(container: ContainerId, desired: Desired) -> Command {
    Command::SetDesired { container, desired }
}

/// `web` ran once and is stopped.
fn rested(nodes: u64) -> (TestCluster, ContainerId) {
    let mut story = TestCluster::with_nodes(nodes);
    let web = story.run(spec("web"));
    stop(&mut story, web);
    (story, web)
}

fn stop(story: &mut TestCluster, container: ContainerId) {
    story.done(want(container, Desired::Stopped));
    story.close(container, End::Stopped);
}

/// Places the job, starts it and ends it.
fn work(story: &mut TestCluster, container: ContainerId, end: End) {
    story.plan();
    assert_eq!(story.order(container), Order::Job);
    story.observe(container, Observed::Running);
    story.close(container, end);
}

fn snapshots(story: &TestCluster, container: ContainerId) -> Vec<&str> {
    story.container(container).snapshots.iter().map(|snapshot| snapshot.name.as_str()).collect()
}

fn is_wrong_state(refused: &Rejected) -> bool {
    matches!(refused, Rejected::WrongState { .. })
}

#[test]
fn snapshots_are_taken_restored_and_removed_by_a_node_under_an_epoch_of_their_own() {
    let (mut story, web) = rested(2);
    super::replaced::agents_have(&mut story, crate::level::NEWEST);
    let (ran, home) = (story.container(web).epoch, story.container(web).home);
    story.done(take(web, "before"));
    work(&mut story, web, DONE);
    let container = story.container(web);
    let taken = container.snapshot(&name("before")).expect("taken");
    assert_eq!((taken.epoch, taken.bytes), (ran.next(), 5 << 20));
    assert!(container.rests() && container.home == home, "it is as it was: {container:?}");
    assert!(!story.life(web).iter().skip(5).any(|kind| *kind == "container-running"), "{:?}", story.life(web));

    story.done(restore(web, "before"));
    let job = AreaJob::of(&story.state, story.container(web)).expect("there is work");
    assert_eq!(job.operation, AreaOperation::Fill { from: web, snapshot: Some(ran.next()) });
    assert_eq!(job.keep[..], [ran.next(), job.keeps_as.expect("it keeps what it replaces")]);
    work(&mut story, web, DONE);
    let replaced = snapshots(&story, web)[1].to_owned();
    story.done(remove(web, &replaced));
    work(&mut story, web, DONE);
    assert_eq!(snapshots(&story, web), ["before"]);

    story.done(remove(web, "before"));
    let job = AreaJob::of(&story.state, story.container(web)).expect("there is work");
    assert_eq!((job.operation, job.keep.len()), (AreaOperation::Tidy, 0));
    assert!(snapshots(&story, web).is_empty(), "nobody restores what is half removed");
    work(&mut story, web, DONE);
    story.done(want(web, Desired::Running));
    story.plan();
    assert_eq!((story.order(web), AreaJob::of(&story.state, story.container(web))), (Order::Run, None));
}

#[test]
fn only_what_rests_has_a_job_and_whoever_has_one_does_nothing_else() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.create(spec("web"));
    assert!(is_wrong_state(&story.refused(take(web, "a"))), "it runs soon");
    story.plan();
    story.observe(web, Observed::Running);
    assert!(is_wrong_state(&story.refused(take(web, "a"))), "it runs");
    story.done(want(web, Desired::Stopped));
    assert!(is_wrong_state(&story.refused(take(web, "a"))), "it has not stopped yet");
    story.close(web, End::Stopped);
    assert!(matches!(story.refused(restore(web, "a")), Rejected::NotFound { .. }));
    story.done(take(web, "a"));
    for _ in 0..2 {
        // Both before a node has the job and while one works on it.
        assert!(is_wrong_state(&story.refused(want(web, Desired::Running))));
        assert!(is_wrong_state(&story.refused(take(web, "b"))));
        assert!(is_wrong_state(&story.refused(clone(web, None, "copy"))));
        assert!(is_wrong_state(&story.refused(Command::MoveContainer { container: web, target: None })));
        assert!(is_wrong_state(&story.refused(Command::RestartContainer { container: web })));
        let changed = Arc::new(ContainerSpec { priority: 1, ..spec("web") });
        let (annotations, desired, change) = (Arc::default(), Desired::Running, ChangeOfSpec::AtNextStart);
        let apply = Command::ApplyContainer { spec: changed, annotations, desired, change, if_revision: None };
        assert!(is_wrong_state(&story.refused(apply)));
        story.plan();
    }
    story.close(web, DONE);
    assert!(matches!(story.refused(take(web, "a")), Rejected::NameTaken { .. }));
    let never = story.create(spec("never"));
    story.done(want(never, Desired::Stopped));
    assert!(is_wrong_state(&story.refused(take(never, "a"))), "it has no private area");
}

#[test]
fn job_of_a_lost_node_is_begun_again_only_behind_its_receipt() {
    let (mut story, web) = rested(2);
    story.done(take(web, "a"));
    story.plan();
    let (lost, epoch) = (story.on(web).expect("a node is at it"), story.container(web).epoch);
    story.begin_fencing(lost, crate::FenceCause::Silence).expect("silence may fence");
    story.plan();
    assert_eq!((story.on(web), story.container(web).epoch), (Some(lost), epoch), "it may still be at it");
    story.done(want(web, Desired::Stopped));
    assert_eq!(story.on(web), Some(lost), "nor is it free once the job is called off");
    story.record_fenced(lost, lease_over()).expect("its lease is over");
    assert!(story.container(web).rests());

    story.done(take(web, "a"));
    story.plan();
    let lost = story.on(web).expect("another node is at it");
    story.lose(lost);
    story.plan();
    let next = story.on(web).expect("and another");
    assert!(next != lost && story.container(web).epoch > epoch.next());
    story.close(web, DONE);
    assert_eq!(snapshots(&story, web), ["a"]);
}

#[test]
fn job_is_called_off_by_stop_and_by_delete_and_its_epoch_is_closed_first() {
    let (mut story, web) = rested(1);
    story.done(take(web, "a"));
    story.plan();
    story.done(want(web, Desired::Stopped));
    assert_eq!(story.order(web), Order::Stop { then: AfterStop::Rest });
    story.done(want(web, Desired::Running));
    assert_eq!(story.order(web), Order::Stop { then: AfterStop::Restart }, "it waits for the epoch to be closed");
    // The snapshot was done when the node was told to stop. It is dropped all the same, because the job was cancelled.
    story.close(web, DONE);
    assert!(snapshots(&story, web).is_empty());
    story.plan();
    assert_eq!(story.order(web), Order::Run);
    stop(&mut story, web);
    story.done(take(web, "b"));
    story.plan();
    story.done(want(web, Desired::Deleted));
    assert!(story.state.container(web).is_some());
    story.close(web, End::Stopped);
    assert!(story.state.container(web).is_none());
}

#[test]
fn failed_job_leaves_everything_as_it_was_and_one_that_nobody_saw_end_is_done_again() {
    let (mut story, web) = rested(2);
    let failed = || End::Failed { reason: "no room".into() };
    story.done(take(web, "a"));
    work(&mut story, web, failed());
    assert!(snapshots(&story, web).is_empty() && story.container(web).rests());
    assert_eq!(story.life(web).last(), Some(&"job-failed"));

    story.done(take(web, "a"));
    for unseen in [End::Exited(Exit::Unknown), End::Stopped] {
        work(&mut story, web, unseen);
        assert!(story.container(web).job.is_some());
    }
    // Each node that could not start the job is left out, until none is left.
    let not_begun = || End::StartFailed { reason: "no namespace".into() };
    for _ in 0..2 {
        work(&mut story, web, not_begun());
        assert!(story.container(web).job.is_some());
    }
    work(&mut story, web, not_begun());
    assert!(story.container(web).rests(), "the standby node was the last");
    story.done(want(web, Desired::Running));
    story.plan();
    assert_eq!(story.order(web), Order::Run, "a person's start tries every node anew");
}

#[test]
fn clone_has_the_spec_of_its_source_and_nobody_starts_or_deletes_that_meanwhile() {
    let (mut story, web) = rested(2);
    let Done::Container(copy) = story.done(clone(web, None, "copy")) else { panic!("no container") };
    assert_eq!(*story.container(copy).spec, spec("copy"));
    for refused in [want(web, Desired::Running), want(web, Desired::Deleted), take(web, "a")] {
        assert!(is_wrong_state(&story.refused(refused)));
    }
    assert!(is_wrong_state(&story.refused(want(copy, Desired::Running))), "there is nothing to run yet");
    story.done(want(copy, Desired::Stopped));
    story.plan();
    story.done(want(copy, Desired::Stopped));
    assert_eq!(story.order(copy), Order::Job, "it is stopped already, and the copy goes on");
    work(&mut story, copy, DONE);
    story.done(want(copy, Desired::Running));
    story.done(want(web, Desired::Running));
    story.plan();
    assert_eq!((story.order(copy), story.order(web)), (Order::Run, Order::Run));
}

#[test]
fn clone_of_a_snapshot_needs_nobody_to_stop_and_one_that_fails_is_gone() {
    let (mut story, web) = rested(2);
    story.done(take(web, "a"));
    work(&mut story, web, DONE);
    story.done(want(web, Desired::Running));
    story.plan();
    let Done::Container(copy) = story.done(clone(web, Some("a"), "copy")) else { panic!("no container") };
    assert!(is_wrong_state(&story.refused(want(web, Desired::Deleted))));
    stop(&mut story, web);
    assert!(matches!(story.refused(remove(web, "a")), Rejected::InUse { .. }));
    work(&mut story, copy, End::Failed { reason: "no room".into() });
    assert!(story.state.container(copy).is_none());
    story.done(remove(web, "a"));
    assert!(matches!(story.refused(clone(web, Some("a"), "copy")), Rejected::NotFound { .. }), "it is on its way out");
    work(&mut story, web, DONE);
}

#[test]
fn a_snapshot_goes_with_the_templates_it_lay_over() {
    let (mut story, web) = rested(2);
    story.done(take(web, "a"));
    work(&mut story, web, DONE);
    story.template("other", TemplateKind::Os, "");
    let apply = |template: &str| Command::ApplyContainer {
        spec: ContainerSpec { template: name(template), ..spec("web") }.into(),
        annotations: Arc::default(),
        desired: Desired::Stopped,
        change: ChangeOfSpec::AtNextStart,
        if_revision: None,
    };
    let before = spec("web").template;
    story.done(apply("other"));
    for job in [restore(web, "a"), clone(web, Some("a"), "copy")] {
        let refused = story.refused(job).to_string();
        assert!(refused.contains(&format!("change it back to {before} first")), "{refused}");
    }
    story.done(apply(before.as_str()));
    story.done(restore(web, "a"));
}

#[test]
fn what_lies_on_a_local_storage_is_worked_on_where_it_lies() {
    let mut story = TestCluster::with_nodes(3);
    let kind = StorageKind::Local { path: "/srv/disk".into() };
    story.done(Command::RegisterStorage { name: name("disk"), kind });
    let web = story.run(ContainerSpec { storage: name("disk"), ..spec("web") });
    let home = story.on(web);
    stop(&mut story, web);
    let Done::Container(copy) = story.done(clone(web, None, "copy")) else { panic!("no container") };
    story.plan();
    assert_eq!(story.on(copy), home);
}

#[test]
fn what_a_container_has_is_exported_and_another_one_begins_with_it() {
    let (mut story, web) = rested(1);
    let archive = || name("web-1");
    story.done(Command::BeginJob { container: web, job: Job::Export { archive: archive() } });
    let operation = AreaJob::of(&story.state, story.container(web)).expect("there is work").operation;
    assert_eq!(operation, AreaOperation::Pack { archive: archive() });
    work(&mut story, web, DONE);
    let import = |called: &str| {
        let spec = Arc::new(spec(called));
        Command::ImportContainer { spec, annotations: Arc::default(), archive: archive() }
    };
    for (called, end) in [("other", DONE), ("failed", End::Failed { reason: "no such archive".into() })] {
        let Done::Container(id) = story.done(import(called)) else { panic!("no container") };
        assert!(is_wrong_state(&story.refused(want(id, Desired::Running))), "there is nothing to run yet");
        let is_good = end == DONE;
        work(&mut story, id, end);
        assert_eq!(story.state.container(id).is_some(), is_good);
    }
    let late = Command::BeginJob { container: web, job: Job::Import { archive: archive() } };
    assert_eq!(story.refused(late).field(), Some("job"));
}

#[test]
fn snapshots_are_bounded() {
    let (mut story, web) = rested(1);
    for number in 0..SNAPSHOTS_MAX {
        story.done(take(web, &format!("s-{number}")));
        work(&mut story, web, DONE);
    }
    assert_eq!(story.refused(take(web, "more")).field(), Some("name"));
}
