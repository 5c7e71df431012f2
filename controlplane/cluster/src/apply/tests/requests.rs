use std::collections::BTreeMap;
use std::sync::Arc;

use crate::apply::apply_membership;
use crate::command::{Command, Done, Entry, Rejected, SettingsChange};
use crate::model::container::Desired;
use crate::model::ids::*;
use crate::model::member::Membership;
use crate::model::time::{Span, WallTime};
use crate::state::State;
use crate::state::sessions::{Remembered, SESSIONS, WINDOW};
use crate::test_cluster::*;

fn request(session: u128, sequence: u64) -> Option<RequestId> {
    Some(RequestId { session: SessionId(session), sequence, fingerprint: 0 })
}

fn create(story: &TestCluster, session: u128, sequence: u64) -> Entry {
    let spec = Arc::new(spec("web"));
    let command = Command::CreateContainer { spec, annotations: Arc::default(), desired: Desired::Running };
    Entry { at: story.now, request: request(session, sequence), actor: None, command }
}

#[test]
fn repeated_request_has_one_effect_and_the_same_answer() {
    let mut story = TestCluster::with_nodes(1);
    let entry = create(&story, 1, 1);
    let first = story.apply(entry.clone());
    assert_eq!(first.outcome, Ok(Done::Container(ContainerId(1))));
    let second = story.apply(entry);
    assert!(second.repeated && second.events.is_empty());
    assert_eq!((second.revision, second.outcome), (first.revision, first.outcome));
    assert_eq!(story.state.container_count(), 1);
}

#[test]
fn refusals_are_remembered_too() {
    let mut story = TestCluster::with_nodes(1);
    story.create(spec("web"));
    let entry = create(&story, 1, 1);
    let first = story.apply(entry.clone()).outcome;
    assert!(matches!(first, Err(Rejected::NameTaken { .. })));
    story.done(Command::SetDesired { container: ContainerId(1), desired: Desired::Deleted });
    let second = story.apply(entry);
    assert!(second.repeated && second.outcome == first, "the name is free by now, the answer stays");
}

#[test]
fn what_may_have_been_forgotten_is_refused() {
    let mut story = TestCluster::bare();
    let settle = |session, sequence| Entry {
        at: WallTime(0),
        request: request(session, sequence),
        actor: None,
        command: Command::Settle,
    };
    (0..=WINDOW as u64).for_each(|sequence| drop(story.apply(settle(5, sequence))));
    assert_eq!(story.apply(settle(5, 0)).outcome, Err(Rejected::RequestExpired));
    assert!(story.apply(settle(5, 1)).repeated);
}

#[test]
fn sessions_are_bounded_and_the_eldest_goes_first() {
    let mut story = TestCluster::bare();
    for session in 0..=SESSIONS as u128 {
        let index = Revision(story.state.revision().0 + 1);
        let entry = Entry { at: WallTime(0), request: request(session, 1), actor: None, command: Command::Settle };
        crate::apply(&mut story.state, index, &entry);
    }
    assert_eq!(story.state.sessions().iter().count(), SESSIONS);
    let old = Entry { at: WallTime(0), request: request(0, 1), actor: None, command: Command::Settle };
    assert_eq!(story.apply(old).outcome, Err(Rejected::RequestExpired));
}

/// Fifty daemons make a request now and then, while short sessions of one or two requests come and go.
#[test]
fn sessions_in_steady_use_outlast_newer_ones_from_their_level_on() {
    const DAEMONS: u128 = 50;
    let (before, since) = (crate::level::SESSION_USE - 1, crate::level::SESSION_USE);
    for (level, requests) in [(before, 1), (since, 1), (since, 2)] {
        let mut persistent = TestCluster::bare().state.persistent().clone();
        persistent.feature_level = level;
        let mut state = State::restore(persistent);
        let mut settle = |session, sequence| {
            let entry =
                Entry { at: WallTime(0), request: request(session, sequence), actor: None, command: Command::Settle };
            let index = Revision(state.revision().0 + 1);
            crate::apply(&mut state, index, &entry).outcome
        };
        for short in 0..SESSIONS as u64 + 200 {
            if short % 4_000 == 0 {
                (0..DAEMONS).for_each(|daemon| drop(settle(daemon, short)));
            }
            (0..requests).for_each(|sequence| assert!(settle(DAEMONS + u128::from(short), sequence).is_ok()));
        }
        assert!((0..DAEMONS).all(|daemon| settle(daemon, u64::MAX).is_ok() == (level == since)), "level {level}");
        assert_eq!(settle(DAEMONS, 0), Err(Rejected::RequestExpired), "what was dropped is not carried out again");
        assert_eq!(state.hash(), State::restore(state.persistent().clone()).hash());
    }
}

/// Sessions from a thousand years ahead, more than are remembered. Without a limit every session of a right clock would
/// count as forgotten.
#[test]
fn sessions_of_a_clock_that_is_ahead_push_out_nobody_else() {
    let now = WallTime(1_790_000_000_000);
    let mut story = TestCluster::bare();
    let settle = |story: &mut TestCluster, at: WallTime, born: u64, number: u128| {
        let session = SessionId::first_of(WallTime(born)).0 + number;
        let entry = Entry { at, request: request(session, 0), actor: None, command: Command::Settle };
        let index = Revision(story.state.revision().0 + 1);
        crate::apply(&mut story.state, index, &entry).outcome
    };
    let far = now.0 + 31_557_600_000_000;
    let ahead: Vec<_> = (0..=SESSIONS as u128).map(|number| settle(&mut story, now, far, number)).collect();
    let taken = ahead.iter().filter(|outcome| outcome.is_ok()).count();
    assert_eq!(taken, SESSIONS / 2);
    assert!(matches!(ahead.last(), Some(Err(Rejected::Invalid { field: "request_id", .. }))), "{:?}", ahead.last());
    for number in 0..=SESSIONS as u128 {
        // Clocks always differ a little.
        let born = now.0 + number as u64 % 50_000;
        assert_eq!(settle(&mut story, now, born, number << 8), Ok(Done::Nothing), "{number}");
    }
    assert!(story.state.sessions().horizon().expect("some went").born() <= WallTime(now.0 + 60_000));
    assert_eq!(settle(&mut story, now, far, 0), Ok(Done::Nothing), "what was taken is remembered");
    let then = WallTime(far);
    assert_eq!(settle(&mut story, then, far, 1 << 40), Ok(Done::Nothing), "by then it is a session like any other");
}

#[test]
fn clock_never_goes_back() {
    let mut story = TestCluster::bare();
    let clock = story.state.clock();
    story.now = WallTime(5);
    story.done(Command::Settle);
    assert_eq!(story.state.clock(), clock);
}

#[test]
fn restored_state_equals_the_one_it_was_taken_from() {
    let mut story = TestCluster::with_nodes(2);
    let web = story.run(spec("web"));
    let entry = create(&story, 3, 9);
    story.apply(entry);
    let changes = BTreeMap::from([("a".to_owned(), Some("b".to_owned()))]);
    story.done(Command::AnnotateContainer { container: web, changes, if_revision: None });
    let restored = State::restore(story.state.persistent().clone());
    assert_eq!((restored.hash(), restored.persistent()), (story.state.hash(), story.state.persistent()));
}

#[test]
fn any_difference_changes_the_hash() {
    let story = TestCluster::with_nodes(2);
    let mut hashes = vec![story.state.hash()];
    let changes: [fn(&mut crate::state::PersistentState); 5] = [
        |persistent| persistent.generation = Generation::numbered(2),
        |persistent| persistent.clock = WallTime(persistent.clock.0 + 1),
        |persistent| persistent.next_container += 1,
        |persistent| persistent.membership.learners = Arc::new([MemberId(9)]),
        |persistent| persistent.brake = crate::state::Brake::On { since: Revision(3), silent: 1, of: 2 },
    ];
    for change in changes {
        let mut persistent = story.state.persistent().clone();
        change(&mut persistent);
        hashes.push(State::restore(persistent).hash());
    }
    let distinct: std::collections::BTreeSet<u128> = hashes.iter().map(|hash| hash.0).collect();
    assert_eq!(distinct.len(), hashes.len());
}

#[test]
fn member_that_votes_cannot_be_forgotten_and_its_id_is_burnt() {
    let mut story = TestCluster::bare();
    let add = |name_: &str, port: u16| Command::AddMember {
        name: name(name_),
        peer_address: format!("127.0.0.1:{port}").into(),
        api_address: "127.0.0.1:1".into(),
        secret: SecretHash(1),
    };
    assert_eq!(story.refused(add("m9", 0)).field(), Some("peer_address"));
    assert!(matches!(story.refused(add("m1", 9)), Rejected::NameTaken { .. }));
    assert_eq!(story.done(add("m4", 7104)), Done::Member(MemberId(4)));
    assert!(matches!(story.refused(Command::RemoveMember { member: MemberId(3) }), Rejected::InUse { .. }));
    let index = Revision(story.state.revision().0 + 1);
    let voters: Arc<[MemberId]> = Arc::new([MemberId(1), MemberId(2), MemberId(4)]);
    apply_membership(&mut story.state, index, Membership { term: 1, index: index.0, voters, ..Membership::default() });
    story.done(Command::RemoveMember { member: MemberId(3) });
    assert_eq!(story.done(add("m3", 7103)), Done::Member(MemberId(5)));
}

#[test]
fn a_member_has_up_to_four_addresses_and_none_of_anothers() {
    let mut story = TestCluster::bare();
    let mut add = |name_: &str, peer: &str| {
        let command = Command::AddMember {
            name: name(name_),
            peer_address: peer.into(),
            api_address: "127.0.0.1:1".into(),
            secret: SecretHash(1),
        };
        story.outcome(command).map_err(|refused| refused.to_string())
    };
    add("m4", "a:1,b:1").expect("two ways");
    for (peer, says) in [
        ("c:1,b:1", "b:1 is that of m4"),
        ("c:1,c:1", "c:1 is named twice"),
        ("c:1,", "is not host:port"),
        ("c:1,d:1,e:1,f:1,g:1", "5 addresses; at most 4 are allowed"),
    ] {
        let refused = add("m5", peer).expect_err("refused");
        assert!(refused.contains(says), "{peer}: {refused}");
    }
}

#[test]
fn bad_settings_are_refused_with_the_field() {
    let mut story = TestCluster::bare();
    let update = |change: SettingsChange| Command::UpdateSettings { settings: Box::new(change) };
    let mut terms = story.state.settings().terms;
    terms.heartbeat = terms.lease;
    let brake = crate::model::settings::BrakeSettings { percent: 0, ..story.state.settings().brake };
    for (field, change) in [
        ("terms.heartbeat", SettingsChange { terms: Some(terms), ..Default::default() }),
        ("brake.percent", SettingsChange { brake: Some(brake), ..Default::default() }),
        ("handovers", SettingsChange { handovers: Some(0), ..Default::default() }),
        ("boot_grace", SettingsChange { boot_grace: Some(Span::seconds(1 << 20)), ..Default::default() }),
    ] {
        assert_eq!(story.refused(update(change)).field(), Some(field));
    }
}

#[test]
fn id_of_one_request_is_refused_for_another() {
    let mut story = TestCluster::with_nodes(1);
    let entry = |story: &TestCluster, fingerprint| Entry {
        request: request(1, 1).map(|id| RequestId { fingerprint, ..id }),
        ..create(story, 1, 1)
    };
    let first = story.apply(entry(&story, 7)).outcome;
    let other = story.apply(entry(&story, 8)).outcome;
    assert!(matches!(other, Err(Rejected::Invalid { field: "request_id", .. })), "{other:?}");
    assert_eq!(story.apply(entry(&story, 7)).outcome, first);
}

#[test]
fn state_hash_covers_the_code_of_a_refusal_and_not_its_text() {
    let hash = |rejected, fingerprint| {
        crate::model::digest::of(&Remembered {
            revision: Revision(1),
            outcome: Err(rejected),
            fingerprint,
            changed: None,
        })
    };
    let said = |text: &str| Rejected::WrongState { problem: text.into() };
    assert_eq!(hash(said("one"), Some(0)), hash(said("other"), Some(0)));
    assert_ne!(hash(said("one"), Some(0)), hash(Rejected::RequestExpired, Some(0)));
    assert_ne!(hash(said("one"), None), hash(said("other"), None), "older levels keep their hash");
}
