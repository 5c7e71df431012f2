//! Sequences of events that once broke a promise or blocked the cluster, each kept as a test.

use crate::harness::*;

const ONE: MemberId = MemberId(1);

/// Returns a member that does not lead.
fn follower(harness: &mut Harness) -> MemberId {
    let leader = harness.leader();
    harness.members.keys().copied().find(|id| *id != leader).unwrap()
}

fn beat_for(harness: &mut Harness, node: NodeId, incarnation: Incarnation, beats: usize) {
    for _ in 0..beats {
        harness.run(Span::millis(600));
        harness.beat(node, incarnation, 1);
    }
}

/// A voter that received a `Fencing` only as part of a snapshot could lose both in a power cut, acknowledge the node
/// again, and make the proof that it had helped to give wrong.
#[test]
fn a_snapshot_that_is_not_durable_yet_promises_nothing() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    let (leader, lagging) = (harness.leader(), follower(&mut harness));
    harness.cut.insert(lagging);
    let cause = FenceCause::Operator { reason: "test".into() };
    let begun = harness.propose(Command::BeginFencing { node, incarnation, cause });
    harness.fill(150);
    let term = harness.members[&leader].status().term;
    let durable_before = harness.members[&lagging].tail().durable();
    harness.stalled_disks.insert(lagging);
    harness.cut.clear();
    harness.run(Span::millis(500));
    let replica = &harness.members[&lagging];
    assert!(matches!(replica.state().unwrap().node(node).unwrap().health, Health::Fencing { .. }), "snapshot taken");
    assert_eq!(replica.tail().durable(), durable_before);

    let ask = |harness: &mut Harness| {
        harness.sent.clear();
        let fencing = LogPoint { index: begun.revision.0, term };
        let message = PeerMessage::AskRemaining { round: 1, node, incarnation, fencing };
        harness.input(lagging, Input::Peer { from: leader, message });
        harness.sent.iter().any(|(from, _, said)| *from == lagging && matches!(said, PeerMessage::Remaining { .. }))
    };
    assert!(!ask(&mut harness), "answered on a refusal that a loss of power would undo");
    harness.heal_disk(lagging);
    assert!(ask(&mut harness));
}

/// While the disk stands still, entries wait for it, and then a snapshot that replaces them. When the first write is
/// done the leader is told. The member can no longer read the log beneath the snapshot, but must not deny what it
/// acknowledged, or it would be taken for one that lost data.
#[test]
fn what_was_acknowledged_beneath_a_snapshot_is_not_denied() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (leader, lagging) = (harness.leader(), follower(&mut harness));
    harness.stalled_disks.insert(lagging);
    harness.fill(5);
    let written = harness.waiting_writes.clone();
    harness.cut.insert(lagging);
    harness.fill(150);
    harness.cut.clear();
    harness.run(Span::millis(500));
    assert!(harness.waiting_writes.len() > written.len(), "a snapshot waits for the disk as well");
    for (id, number) in written {
        harness.input(id, Input::Persisted { number });
        let had = harness.members[&leader].status().matched[&lagging];
        let durable = harness.members[&lagging].status().durable;
        assert!(durable.index >= had, "the leader was told of {had}, and now it is {}", durable.index);
        harness.input(
            leader,
            Input::Peer { from: lagging, message: PeerMessage::Hello { durable, wall: cluster::WallTime(0) } },
        );
    }
    harness.heal_disk(lagging);
    assert!(harness.halted.is_empty());
}

/// Two snapshots arrive before the member speaks, the older one last. Raft takes the newer one.
#[test]
fn an_older_snapshot_that_arrives_late_stops_nobody() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let lagging = follower(&mut harness);
    harness.cut.insert(lagging);
    harness.fill(150);
    harness.intercept = true;
    harness.cut.clear();
    harness.run(Span::millis(500));
    let older = harness.intercepted.pop().expect("a snapshot was sent").1;
    harness.fill(150);
    harness.intercepted.clear();
    harness.run(Span::millis(500));
    let newer = harness.intercepted.pop().expect("another one was sent").1;
    harness.batch(lagging, vec![newer, older]);
    harness.intercept = false;
    harness.run(Span::seconds(2));
    let hashes: BTreeSet<_> = harness.members.values().map(|replica| replica.state().unwrap().hash().0).collect();
    assert_eq!(hashes.len(), 1);
}

#[test]
fn a_full_disk_is_not_asked_for_snapshots_without_pause() {
    let mut harness = Harness::new(&[1]);
    harness.full_disks = true;
    harness.leader();
    harness.fill(60);
    harness.run(Span::seconds(12));
    assert!((2..=4).contains(&harness.builds), "{} attempts in 12 s", harness.builds);
    harness.full_disks = false;
    harness.run(Span::seconds(6));
    assert!(harness.members[&ONE].tail().snapshot().unwrap().index > 50);
}

/// An operator releases the brake. The silence that tripped it must not trip it again at once.
#[test]
fn a_brake_that_was_released_lets_pass_what_it_held_back() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let nodes: Vec<_> = (1..=3).map(|at| harness.join(&format!("n{at}"), at)).collect();
    harness.run(Span::seconds(20));
    let leader = harness.leader();
    assert!(matches!(harness.members[&leader].state().unwrap().brake(), Brake::On { .. }));
    assert!(nodes.iter().all(|(node, _)| matches!(harness.health(*node), Health::Up { .. })));
    harness.propose(Command::ReleaseBrake);
    harness.run(Span::seconds(5));
    assert!(nodes.iter().all(|(node, _)| matches!(harness.health(*node), Health::Fenced { .. })));
}

#[test]
fn an_agent_that_restarted_is_told_that_it_should_run_nothing() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    let leader = harness.leader();
    let told = |harness: &mut Harness, link: u64, revision: Revision| {
        harness.to_agents.clear();
        let holding = ToLeader::Holding { incarnation, revision, missing: Vec::new() };
        harness.input(leader, Input::AgentMessage { link: Link(link), message: holding });
        harness.to_agents.iter().any(|(_, to, said)| *to == Link(link) && matches!(said, ToAgent::Desired(_)))
    };
    let held = harness.members[&leader].state().unwrap().revision();
    assert!(!told(&mut harness, 1, held), "told already");
    harness.input(leader, Input::AgentOpened { link: Link(2), node, generation: cluster::Generation::numbered(1) });
    assert!(told(&mut harness, 2, held));
    assert!(!told(&mut harness, 2, held));
}

/// An agent of 0.4.0 that is asked for readiness restarts containers whose start takes longer than their grace.
#[test]
fn only_an_agent_that_can_is_asked_for_readiness() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.propose(Command::RaiseLevel { level: cluster::level::NEWEST });
    let (node, incarnation) = harness.join("n1", 1);
    let leader = harness.leader();
    for (feature_level, is_asked) in [(15, false), (16, true), (15, false)] {
        let revision = harness.members[&leader].state().unwrap().revision();
        let holding = ToLeader::Holding { incarnation, revision, missing: Vec::new() };
        harness.input(leader, Input::AgentMessage { link: Link(1), message: holding });
        harness.to_agents.clear();
        let report = cluster::NodeReport { feature_level, ..Default::default() }.into();
        harness.propose(Command::ReportNode { node, incarnation, report });
        let asked = harness.to_agents.iter().find_map(|(.., message)| match message {
            ToAgent::Desired(set) => Some(set.watch.reports_ready),
            _ => None,
        });
        assert_eq!(asked, Some(is_asked), "level {feature_level}");
    }
}

/// An agent that was told to leave repeats that its incarnation is over until it hears that this is known. Another
/// incarnation had been registered since, and the agent got no answer.
#[test]
fn who_says_that_an_incarnation_of_long_ago_is_over_is_told_that_it_is_known() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, first) = harness.join("n1", 1);
    let leader = harness.leader();
    let left = ToLeader::Ended { incarnation: first, proof: Proof::Left };
    harness.input(leader, Input::AgentMessage { link: Link(1), message: left.clone() });
    assert!(matches!(harness.health(node), Health::Fenced { .. }));
    let second = harness.register(node, first, 1, 2);
    let told = |harness: &mut Harness| {
        harness.to_agents.clear();
        harness.input(leader, Input::AgentMessage { link: Link(2), message: left.clone() });
        harness
            .to_agents
            .iter()
            .any(|(.., said)| matches!(said, ToAgent::Void { incarnation } if *incarnation == first))
    };
    assert!(told(&mut harness));
    let cause = FenceCause::Operator { reason: "test".into() };
    harness.propose(Command::BeginFencing { node, incarnation: second, cause });
    assert!(told(&mut harness));
    assert!(matches!(harness.health(node), Health::Fencing { incarnation, .. } if incarnation == second));
}

/// The proposal that a fence method led to is dropped while leadership moves to a member that just died.
#[test]
fn a_confirmed_fence_is_not_lost_with_a_dropped_proposal() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    let cause = FenceCause::Operator { reason: "test".into() };
    harness.propose(Command::BeginFencing { node, incarnation, cause });
    let (leader, dead) = (harness.leader(), follower(&mut harness));
    harness.run(Span::millis(100));
    harness.cut.insert(dead);
    harness.input(leader, Input::TransferLeader { ticket: Ticket(1_000_000), to: Some(dead) });
    let refused =
        Input::Propose { ticket: Ticket(1_000_001), request: None, actor: None, command: Box::new(Command::Settle) };
    harness.input(leader, refused);
    assert!(matches!(harness.answers[&Ticket(1_000_001)], Answer::Failed(ProposeError::Overloaded)));
    let (method, evidence) = (Arc::from("power"), Arc::from("off"));
    harness.input(leader, Input::FenceConfirmed { node, incarnation, method, evidence });
    assert!(matches!(harness.health(node), Health::Fencing { .. }));
    harness.run(Span::millis(1_000));
    let Health::Fenced { receipt } = harness.health(node) else { panic!("{:?}", harness.health(node)) };
    assert!(matches!(receipt.proof, Proof::Confirmed { .. }));
}

/// Returns a cluster with an open fencing of a node that runs a `keep` container. Only a fence method frees that.
fn fencing_of_kept_container() -> (Harness, NodeId, Incarnation) {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    harness.propose(Command::ReportNode { node, incarnation, report: Arc::default() });
    harness.create_kept_container();
    beat_for(&mut harness, node, incarnation, 3);
    let cause = FenceCause::Operator { reason: "test".into() };
    harness.propose(Command::BeginFencing { node, incarnation, cause });
    assert_eq!(claims(&mut harness, node), 1);
    (harness, node, incarnation)
}

fn claims(harness: &mut Harness, node: NodeId) -> usize {
    let leader = harness.leader();
    harness.members[&leader].state().expect("a leader has a state").claim_count(node)
}

fn switched_off(node: NodeId, incarnation: Incarnation) -> Input {
    Input::FenceConfirmed { node, incarnation, method: "power".into(), evidence: "off".into() }
}

/// A change of members holds the confirmation back until the guard's proof has ended the fencing.
#[test]
fn a_confirmed_fence_is_not_lost_behind_the_guards_proof() {
    for changes_members in [false, true] {
        let (mut harness, node, incarnation) = fencing_of_kept_container();
        let leader = harness.leader();
        let followers: Vec<MemberId> = harness.members.keys().copied().filter(|id| *id != leader).collect();
        let message = ToLeader::Ended { incarnation, proof: Proof::Guard };
        let mut inputs = vec![Input::AgentMessage { link: Link(1), message }];
        if changes_members {
            let Member { name, peer_address, api_address, secret, .. } = member(4);
            harness.propose(Command::AddMember { name, peer_address, api_address, secret }).outcome.expect("it is new");
            inputs.push(Input::ChangeMembership { ticket: Ticket(1_000_000), change: Change::AddLearner(MemberId(4)) });
        }
        inputs.push(switched_off(node, incarnation));
        harness.stalled_disks.extend(&followers);
        inputs.into_iter().for_each(|input| harness.input(leader, input));
        followers.iter().for_each(|id| harness.heal_disk(*id));
        harness.run(Span::millis(1_000));
        assert_eq!(claims(&mut harness, node), 0, "with a change of members: {changes_members}");
    }
}

/// Slow disks keep the end of the lease in the log, uncommitted, until the power switch has answered.
#[test]
fn a_confirmed_fence_is_not_lost_behind_the_end_of_the_lease() {
    let (mut harness, node, incarnation) = fencing_of_kept_container();
    let leader = harness.leader();
    harness.run(Span::millis(100));
    let followers: Vec<MemberId> = harness.members.keys().copied().filter(|id| *id != leader).collect();
    let entries = harness.logs[&leader].1.len();
    while harness.logs[&leader].1.len() == entries {
        harness.stalled_disks.extend(&followers);
        harness.run(Span::millis(25));
    }
    assert!(matches!(harness.health(node), Health::Fencing { .. }));
    harness.input(leader, switched_off(node, incarnation));
    followers.iter().for_each(|id| harness.heal_disk(*id));
    harness.run(Span::millis(1_000));
    assert_eq!(claims(&mut harness, node), 0);
}

#[test]
fn whoever_waits_for_a_member_that_halts_is_answered() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.may_halt = true;
    let leader = harness.leader();
    harness.run(Span::seconds(2));
    for id in [1, 2, 3].map(MemberId) {
        if id != leader {
            harness.cut.insert(id);
        }
    }
    let learner = Change::AddLearner(MemberId(9));
    harness.input(
        leader,
        Input::Propose { ticket: Ticket(101), request: None, actor: None, command: Box::new(Command::Settle) },
    );
    harness.input(leader, Input::Read { ticket: Ticket(102) });
    harness.input(leader, Input::ChangeMembership { ticket: Ticket(103), change: learner });
    harness.input(leader, Input::TransferLeader { ticket: Ticket(104), to: None });
    assert!((101..=104).all(|ticket| !harness.answered.contains(&Ticket(ticket))));
    let from = follower(&mut harness);
    harness.input(leader, Input::Peer { from, message: PeerMessage::YouLostData { had: u64::MAX, have: 1 } });
    assert!(matches!(harness.halted[&leader], Halt::LostData { .. }));
    harness.input(
        leader,
        Input::Propose { ticket: Ticket(105), request: None, actor: None, command: Box::new(Command::Settle) },
    );
    harness.input(leader, Input::Read { ticket: Ticket(106) });
    for ticket in 101..=106 {
        let answer = &harness.answers[&Ticket(ticket)];
        assert!(matches!(answer, Answer::Failed(ProposeError::Lost)), "{ticket}: {answer:?}");
    }
}

/// A voter wakes up. The question is in its queue before the tick, and the heartbeats of the time it slept are behind
/// both.
#[test]
fn a_voter_that_slept_does_not_call_its_sleep_silence() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    beat_for(&mut harness, node, incarnation, 8);
    let (leader, sleeper) = (harness.leader(), follower(&mut harness));
    harness.now = harness.now + Span::seconds(5);
    harness.sent.clear();
    let nodes = [(node, incarnation)].into();
    harness.input(sleeper, Input::Peer { from: leader, message: PeerMessage::AskAges { round: 1, nodes } });
    let age = harness.sent.iter().find_map(|(from, _, said)| match said {
        PeerMessage::Ages { ages, .. } if *from == sleeper => Some(ages[0].age),
        _ => None,
    });
    assert!(age.is_some_and(|age| age < Profile::Default.terms().lease), "{age:?}");
}

/// The leader's notice is lost once. The peer that lost data must still get it.
#[test]
fn a_peer_that_lost_data_is_told_until_it_stops() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.may_halt = true;
    harness.leader();
    harness.fill(20);
    let (leader, peer) = (harness.leader(), follower(&mut harness));
    let durable = LogPoint { index: 3, term: 1 };
    harness.cut.insert(peer);
    harness
        .input(leader, Input::Peer { from: peer, message: PeerMessage::Hello { durable, wall: cluster::WallTime(0) } });
    harness.cut.clear();
    harness.sent.clear();
    harness.run(Span::seconds(1));
    let told = |(from, to, said): &(MemberId, MemberId, PeerMessage)| {
        *from == leader && *to == peer && matches!(said, PeerMessage::YouLostData { .. })
    };
    assert!(harness.sent.iter().any(told));
    // Here the notice was a mistake, and the peer's answer cleared it up: the peer takes part again.
    assert!(harness.halted.is_empty());
    let applied = harness.propose(Command::Settle).revision;
    harness.run(Span::seconds(1));
    assert!(harness.members[&peer].status().applied >= applied);
}

/// A voter helped to grant a long lease, restarts, and is asked before it has applied again that such terms exist. It
/// must count what it cannot know with those terms all the same.
#[test]
fn a_voter_that_restarted_speaks_when_its_state_is_where_it_was() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    let relaxed = Profile::Relaxed.terms();
    let settings = cluster::command::SettingsChange { terms: Some(relaxed), ..Default::default() };
    harness.propose(Command::UpdateSettings { settings: Box::new(settings) });
    let (leader, voter) = (harness.leader(), follower(&mut harness));
    let cause = FenceCause::Operator { reason: "test".into() };
    let begun = harness.propose(Command::BeginFencing { node, incarnation, cause }).revision;
    let fencing = LogPoint { index: begun.0, term: harness.members[&leader].status().term };
    harness.restart(voter);
    let ask = |harness: &mut Harness| {
        harness.sent.clear();
        let message = PeerMessage::AskRemaining { round: 1, node, incarnation, fencing };
        harness.input(voter, Input::Peer { from: leader, message });
        harness.sent.iter().find_map(|(from, _, said)| match said {
            PeerMessage::Remaining { remaining, .. } if *from == voter => Some(*remaining),
            _ => None,
        })
    };
    assert_eq!(ask(&mut harness), None, "its state is still that of its snapshot");
    assert!(ask(&mut harness).is_some_and(|remaining| remaining >= relaxed.wait()));
}

/// All members hear this leader, so none starts an election, and it applies nothing, so no container fails over.
#[test]
fn a_leader_whose_disk_stands_still_hands_on() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let stuck = harness.leader();
    harness.run(Span::seconds(2));
    harness.stalled_disks.insert(stuck);
    harness.input(
        stuck,
        Input::Propose { ticket: Ticket(1_000), request: None, actor: None, command: Box::new(Command::Settle) },
    );
    harness.run(Span::seconds(5));
    assert!(!harness.members[&stuck].is_leader());
    assert_ne!(harness.leader(), stuck);
    harness.propose(Command::Settle);
    assert!(matches!(harness.answers[&Ticket(1_000)], Answer::Failed(ProposeError::Lost)));
    harness.heal_disk(stuck);
    harness.run(Span::seconds(2));
    let hashes: BTreeSet<_> = harness.members.values().map(|replica| replica.state().unwrap().hash().0).collect();
    assert_eq!(hashes.len(), 1);
}
