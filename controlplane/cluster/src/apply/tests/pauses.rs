//! A fenced node gets a frozen container back only if nothing has touched it.

use crate::test_cluster::*;
use crate::*;

const N1: NodeId = NodeId(1);

/// Whether `db` goes on in its first epoch, if `before` and `meanwhile` happen around the fence of its node.
fn thaws(before: fn(&mut TestCluster, ContainerId), meanwhile: fn(&mut TestCluster, ContainerId)) -> bool {
    let mut story = TestCluster::with_nodes(2);
    story.done(Command::RaiseLevel { level: level::NEWEST });
    let db = story.run(ContainerSpec {
        on_quorum_loss: OnQuorumLoss::Pause,
        preferred_owners: [[N1].into()].into(),
        ..spec("db")
    });
    before(&mut story, db);
    let begun_as = story.container(db).begun_as.clone();
    story.lose(N1);
    meanwhile(&mut story, db);
    let (ends, boot) = (story.health(N1).incarnation(), story.health(N1).boot().expect("it has registered"));
    let (paused, paused_for) = ([(db, Epoch(1))].into(), Span::seconds(8));
    story.done(Command::RegisterNode(Box::new(Registration {
        node: N1,
        ends,
        boot,
        empty: false,
        facts: facts(8),
        run: AgentRun(0),
        paused,
        paused_for,
    })));
    let has_thawed = story.on(db) == Some(N1);
    assert!(!has_thawed || (story.container(db).epoch, &story.container(db).begun_as) == (Epoch(1), &begun_as));
    has_thawed
}

fn nothing(_: &mut TestCluster, _: ContainerId) {}

fn rename(story: &mut TestCluster, container: ContainerId) {
    story.done(Command::RenameContainer { container, name: name("other") });
}

#[test]
fn container_that_nobody_has_taken_goes_on() {
    assert!(thaws(nothing, nothing));
    assert!(thaws(rename, nothing));
    assert!(thaws(|story, container| _ = story.done(Command::Hold { container, reason: "repair".into() }), nothing));
}

#[test]
fn container_that_was_assigned_stopped_or_changed_does_not() {
    assert!(!thaws(nothing, rename));
    assert!(!thaws(nothing, |story, _| _ = story.plan()));
    assert!(!thaws(nothing, |story, db| {
        story.plan();
        story.lose(story.on(db).expect("it has failed over"));
    }));
    assert!(!thaws(nothing, |story, container| for desired in [Desired::Stopped, Desired::Running] {
        story.done(Command::SetDesired { container, desired });
    }));
}
