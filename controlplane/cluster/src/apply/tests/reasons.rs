//! Reasons are stored as data from their feature level on, and as the sentences of older versions below it.

use std::sync::Arc;

use crate::command::{Command, Entry};
use crate::level::{Level as _, REASONS, RULES};
use crate::model::container::*;
use crate::model::failures::Budget;
use crate::model::ids::*;
use crate::model::reason::{Reason, StoredReason};
use crate::state::{PersistentState, State};
use crate::test_cluster::*;

/// Words that the table of old records would change.
const TYPED: &str = "its private area lies on NAS 2; query takes 120.0 s";

fn at_level(feature_level: u32) -> TestCluster {
    let mut story = TestCluster::with_nodes(1);
    story.state = State::restore(PersistentState { feature_level, ..story.state.persistent().clone() });
    story
}

fn why_held(story: &TestCluster, id: ContainerId) -> StoredReason {
    let Unplaced::Held { reason } = story.reason(id) else { panic!("{:?}", story.reason(id)) };
    reason
}

/// Returns a container that is held after it has ended that way.
fn held_after(story: &mut TestCluster, end: End) -> ContainerId {
    let restart = RestartPolicy { budget: Budget { max: Some(0), period: None }, ..RestartPolicy::default() };
    let id = story.run(ContainerSpec { class: Class::None, restart, ..spec("web") });
    story.close(id, end);
    id
}

#[test]
fn below_their_level_reasons_are_the_sentences_of_older_versions() {
    let mut story = at_level(REASONS - 1);
    let web = held_after(&mut story, End::Exited(Exit::Code(1)));
    let stored = "ended on node-1: exit code 1; 0 restarts in 900.0 s are spent; its class or priority lets no failure \
                  start it elsewhere";
    assert_eq!(why_held(&story, web).sentence(), Some(stored));
    story.done(Command::RaiseLevel { level: REASONS });
    assert_eq!(why_held(&story, web).to_string(), stored.replace("900.0 s", "15 min"));
}

#[test]
fn words_of_operators_and_nodes_are_stored_and_told_as_they_came() {
    let mut story = at_level(REASONS);
    let web = held_after(&mut story, End::Unhealthy { reason: TYPED.into() });
    assert_eq!(why_held(&story, web).sentence(), None);
    assert!(why_held(&story, web).to_string().contains(TYPED));
    story.events.clear();
    story.done(Command::Hold { container: web, reason: TYPED.into() });
    assert!(why_held(&story, web).is(&Reason::Operator { text: TYPED.into() }));
    assert_eq!(story.events.iter().filter(|event| event.to_string().ends_with(TYPED)).count(), 2);
}

#[test]
fn command_with_a_typed_reason_needs_its_level() {
    let abort = |level| {
        let reason = at_level(level).state.storable(&Reason::Aborted);
        Command::AbortHandover { container: ContainerId(1), epoch: Epoch(1), reason }.level()
    };
    assert_eq!([abort(REASONS - 1), abort(REASONS)], [crate::level::FIRST, REASONS]);
}

#[test]
fn reworded_refusal_is_remembered_in_its_old_words_where_those_are_hashed() {
    let current = "command: the first word is empty; it must be the program";
    for (level, remembered) in [(RULES - 1, "command: the program's name is empty"), (RULES, current)] {
        let mut story = at_level(level);
        let spec = Arc::new(ContainerSpec { command: Arc::new(["".into()]), ..spec("web") });
        let command = Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Running };
        let request = Some(RequestId { session: SessionId(1), sequence: 1, fingerprint: 0 });
        let entry = Entry { at: story.now, request, actor: None, command };
        let mut answer = || story.apply(entry.clone()).outcome.expect_err("it has no program").to_string();
        assert_eq!([answer(), answer()], [current, remembered]);
    }
}
