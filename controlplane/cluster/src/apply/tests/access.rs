//! Accounts and tokens end when they are removed, and a join token admits as many machines as it says.

use std::sync::Arc;

use crate::command::Command;
use crate::model::access::*;
use crate::model::ids::*;
use crate::model::node::Role;
use crate::model::time::{Span, WallTime};
use crate::state::{PersistentState, State};
use crate::test_cluster::*;

const ALICE: SecretHash = SecretHash(1 << 96);
const DOOR: SecretHash = SecretHash(2 << 96);

fn token(secret: SecretHash, expires: Option<WallTime>) -> AccountToken {
    AccountToken { secret, label: "laptop".into(), created: WallTime(0), expires, ends_with: None }
}

fn with_alice() -> TestCluster {
    let mut story = TestCluster::bare();
    story.done(Command::SetAccount { name: name("alice"), role: AccountRole::Viewer, token: token(ALICE, None) });
    story
}

fn join_request(called: &str, number: u128, votes: bool) -> Command {
    let address = |port: u16| Arc::from(format!("{called}:{port}"));
    Command::Join(Box::new(JoinRequest {
        token: DOOR,
        name: name(called),
        member: votes.then(|| NewMember {
            peer_address: address(7_441),
            api_address: address(7_440),
            secret: SecretHash(number),
        }),
        node: Some(NewNode {
            role: Role::Active,
            labels: Default::default(),
            failure_domain: "".into(),
            secret: SecretHash(number + 1_000),
            is_never_paused: None,
        }),
    }))
}

fn issue_join_token(story: &mut TestCluster, members: u32, nodes: u32) {
    let expires = WallTime(story.now.0 + 3_600_000);
    story.done(Command::AddJoinToken(JoinToken { secret: DOOR, members, nodes, expires, for_node: None }));
}

#[test]
fn a_role_changes_without_a_new_token() {
    let mut story = with_alice();
    let other = token(SecretHash(9 << 96), None);
    story.done(Command::SetAccount { name: name("alice"), role: AccountRole::Admin, token: other });
    let account = story.state.account_with(ALICE).expect("her first token is good");
    assert_eq!((account.role, account.tokens.len()), (AccountRole::Admin, 1));
}

#[test]
fn a_removed_account_has_no_token_and_a_replaced_token_has_ended() {
    let mut story = with_alice();
    let new = SecretHash(3 << 96);
    let replace = || Command::AddToken { account: name("alice"), token: token(new, None), replaces: Some(ALICE) };
    story.done(replace());
    assert!(story.state.account_with(ALICE).is_none() && story.state.account_with(new).is_some());
    assert!(story.refused(replace()).to_string().contains("has ended"));
    story.done(Command::RemoveAccount { name: name("alice") });
    assert!(story.state.account_with(new).is_none());
}

#[test]
fn a_join_token_is_counted_and_a_repetition_is_not() {
    let mut story = TestCluster::bare();
    issue_join_token(&mut story, 1, 1);
    story.done(join_request("m9", 1, true));
    assert_eq!(story.state.join_token(DOOR).map(|it| (it.members, it.nodes)), Some((0, 1)));
    story.done(join_request("m9", 1, true));
    assert!(story.refused(join_request("m10", 2, true)).to_string().contains("admits nodes only"));
    story.done(join_request("n9", 3, false));
    assert!(story.state.join_token(DOOR).is_none(), "it is used up");
    story.done(join_request("n9", 3, false));
    assert!(story.refused(join_request("n10", 4, false)).to_string().contains("used up"));
}

#[test]
fn a_machine_is_admitted_whole_or_not_at_all() {
    let mut story = TestCluster::bare();
    let taken = story.node(Role::Active, 4);
    let taken = story.state.node(taken).expect("there").name.clone();
    issue_join_token(&mut story, 2, 0);
    let members = story.state.members().count();
    let before = story.state.persistent().members.clone();
    story.refused(join_request(taken.as_str(), 1, true));
    assert_eq!((story.state.members().count(), &story.state.persistent().members), (members, &before));
    assert_eq!(story.state.join_token(DOOR).map(|it| it.members), Some(2), "the place is still free");
}

#[test]
fn a_node_that_shows_its_secret_becomes_a_member_and_stays_the_same_node() {
    let mut story = TestCluster::bare();
    let feature_level = crate::level::SHUTDOWN - 1;
    story.state = State::restore(PersistentState { feature_level, ..story.state.persistent().clone() });
    issue_join_token(&mut story, 2, 1);
    story.done(join_request("pine", 1, false));
    let node = story.state.node_named(&name("pine")).cloned();
    // Older members refuse this entry, and all must agree.
    story.refused(join_request("pine", 1, true));
    story.done(Command::RaiseLevel { level: crate::level::SHUTDOWN });
    assert!(story.refused(join_request("pine", 2, true)).to_string().contains("node pine exists already"));
    story.done(join_request("pine", 1, true));
    assert!(story.state.members().any(|member| member.name == name("pine")));
    assert_eq!(story.state.node_named(&name("pine")).cloned(), node);
    assert_eq!(story.state.join_token(DOOR).map(|it| it.members), Some(1));
}

#[test]
fn an_expired_join_token_admits_nobody() {
    let mut story = TestCluster::bare();
    issue_join_token(&mut story, 1, 0);
    story.pass(Span::seconds(3_601));
    assert!(story.refused(join_request("m9", 1, true)).to_string().contains("expired"));
}

#[test]
fn a_token_for_a_node_renews_its_secret_alone() {
    let mut story = TestCluster::bare();
    let node = story.node(Role::Active, 4);
    let called = story.state.node(node).expect("there").name.clone();
    let expires = WallTime(story.now.0 + 1_000);
    let token = JoinToken { secret: DOOR, members: 0, nodes: 0, expires, for_node: Some(node) };
    story.done(Command::AddJoinToken(token));
    story.refused(join_request("other", 5, false));
    story.done(join_request(called.as_str(), 5, false));
    assert_eq!(story.state.node(node).map(|node| node.secret), Some(SecretHash(1_005)));
    assert_eq!(story.state.node_count(), 1);
}

#[test]
fn a_token_for_a_node_admits_its_member_only_if_it_was_made_for_that() {
    let mut story = TestCluster::bare();
    let node = story.node(Role::Active, 4);
    let expires = WallTime(story.now.0 + 1_000);
    let token = JoinToken { secret: DOOR, members: 0, nodes: 0, expires, for_node: Some(node) };
    story.done(Command::AddJoinToken(token.clone()));
    assert!(story.refused(join_request("node-1", 5, true)).to_string().contains("--members 1"));

    story.done(Command::AddJoinToken(JoinToken { members: 1, ..token }));
    story.refused(join_request("other", 5, true));
    for _ in 0..2 {
        story.done(join_request("node-1", 5, true));
    }
    assert_eq!(story.state.node(node).map(|node| node.secret), Some(SecretHash(1_005)));
    assert_eq!(story.state.members().filter(|member| member.name == name("node-1")).count(), 1);
    story.refused(join_request("node-1", 6, false));
}

#[test]
fn encryption_cannot_be_refused_to_everybody() {
    let mut story = TestCluster::bare();
    let before = story.state.hash();
    let none = Authorities { certificates: Arc::default(), accepts_plain: false };
    story.refused(Command::SetAuthorities(none));
    let one = Authorities { certificates: [Arc::from([1, 2, 3].as_slice())].into(), accepts_plain: true };
    story.done(Command::SetAuthorities(one));
    assert_ne!(story.state.hash(), before);
}
