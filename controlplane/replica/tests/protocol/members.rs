//! The normal paths of the protocol. Faults are tested by the simulator and in `adversary`.

use crate::harness::*;

#[test]
fn three_members_agree_and_read_their_writes() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let applied = harness.propose(Command::RegisterStorage {
        name: Name::new("shared").unwrap(),
        kind: StorageKind::Directory { path: "/srv".into() },
    });
    assert!(applied.outcome.is_ok());
    for id in [1, 2, 3] {
        let answer = harness.ask(MemberId(id), |ticket| Input::Read { ticket });
        let Answer::State(state) = answer else { panic!("{answer:?}") };
        assert!(state.storage(&Name::new("shared").unwrap()).is_some());
    }
    harness.run(Span::seconds(2));
    let hashes: BTreeSet<_> = harness.members.values().map(|replica| replica.state().unwrap().hash().0).collect();
    assert_eq!(hashes.len(), 1);
}

/// A leader that was stopped finds answers of before in its queue. They say nothing about what was decided since.
#[test]
fn a_leader_that_was_stopped_knows_how_old_its_knowledge_is() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let leader = harness.leader();
    harness.run(Span::seconds(1));
    let age = |harness: &Harness, id| harness.now.since(harness.members[&id].status().knows_until.expect("somebody"));
    for id in [1, 2, 3].map(MemberId) {
        assert!(age(&harness, id) <= Span::millis(200), "{id}: {}", age(&harness, id));
    }
    harness.sent.clear();
    harness.run(Span::millis(200));
    let answers: Vec<Input> = std::mem::take(&mut harness.sent)
        .into_iter()
        .filter(|(from, to, _)| *to == leader && *from != leader)
        .map(|(from, _, message)| Input::Peer { from, message })
        .collect();
    assert!(answers.iter().any(|it| matches!(it, Input::Peer { message: PeerMessage::Raft(it), .. } if it.kind == 9)));

    let stopped = harness.members.remove(&leader).expect("it leads");
    harness.run(Span::seconds(5));
    harness.members.insert(leader, stopped);
    harness.cut.insert(leader);
    for answer in answers {
        harness.input(leader, answer);
    }
    assert!(harness.members[&leader].is_leader(), "nobody has told it yet");
    assert!(age(&harness, leader) >= Span::seconds(5), "{}", age(&harness, leader));
    harness.cut.clear();
    harness.run(Span::seconds(1));
    assert!(age(&harness, leader) <= Span::millis(200), "{}", age(&harness, leader));
}

/// The same for a follower: messages from before it was stopped do not count as heard now; only an answer to a new
/// question does.
#[test]
fn a_follower_that_was_stopped_knows_how_old_its_knowledge_is() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let leader = harness.leader();
    let stopped = [1, 2, 3].map(MemberId).into_iter().find(|id| *id != leader).expect("two follow");
    harness.run(Span::seconds(1));
    let age = |harness: &Harness| harness.now.since(harness.members[&stopped].status().knows_until.expect("somebody"));
    harness.sent.clear();
    harness.run(Span::millis(200));
    let queued: Vec<Input> = std::mem::take(&mut harness.sent)
        .into_iter()
        .filter(|(from, to, _)| *from == leader && *to == stopped)
        .map(|(from, _, message)| Input::Peer { from, message })
        .collect();
    assert!(!queued.is_empty() && age(&harness) <= Span::millis(200), "{}", age(&harness));

    let follower = harness.members.remove(&stopped).expect("it follows");
    harness.run(Span::seconds(5));
    harness.members.insert(stopped, follower);
    harness.cut.insert(stopped);
    for message in queued {
        harness.input(stopped, message);
    }
    harness.run(Span::millis(100));
    assert!(age(&harness) >= Span::seconds(5), "{}", age(&harness));
    harness.cut.clear();
    harness.run(Span::seconds(1));
    assert!(age(&harness) <= Span::millis(200), "{}", age(&harness));
}

/// A member also ignores the order to take over until it has applied its own promotion.
#[test]
fn transfer_whose_first_order_is_lost_is_tried_again_in_every_profile() {
    for profile in Profile::ALL {
        let mut harness = Harness::with_settings(&[1, 2], Settings { terms: profile.terms(), ..Settings::default() });
        harness.run(Span::seconds(10));
        let (leader, ticket) = (harness.leader(), Ticket(7_000));
        let heir = MemberId(3 - leader.0);
        harness.cut.insert(heir);
        harness.input(leader, Input::TransferLeader { ticket, to: Some(heir) });
        harness.cut.clear();
        harness.run(Span::seconds(5));
        assert!(matches!(harness.answers[&ticket], Answer::Done), "{profile:?}: {:?}", harness.answers[&ticket]);
        assert_eq!(harness.leader(), heir);
    }
}

#[test]
fn a_cluster_grows_from_one_member_and_sheds_the_first() {
    let mut harness = Harness::new(&[1]);
    for id in [2, 3] {
        let name = Name::new(&format!("m{id}")).unwrap();
        harness.propose(Command::AddMember {
            name,
            peer_address: "a:1".into(),
            api_address: "a:2".into(),
            secret: SecretHash(9),
        });
        harness.start(MemberId(id), None);
        for change in [Change::AddLearner(MemberId(id)), Change::Promote(MemberId(id))] {
            harness.run(Span::seconds(2));
            let answer = harness.ask(MemberId(1), |ticket| Input::ChangeMembership { ticket, change });
            assert!(matches!(answer, Answer::Done), "{change:?}: {answer:?}");
        }
    }
    let answer = harness.ask(MemberId(1), |ticket| Input::TransferLeader { ticket, to: Some(MemberId(3)) });
    assert!(matches!(answer, Answer::Done), "{answer:?}");
    assert_eq!(harness.leader(), MemberId(3));
    harness.run(Span::seconds(2));
    harness.cut.insert(MemberId(1));
    let change = Change::Remove(MemberId(1));
    let answer = harness.ask(MemberId(3), |ticket| Input::ChangeMembership { ticket, change });
    assert!(matches!(answer, Answer::Done), "{answer:?}");
    assert_eq!(&*harness.members[&MemberId(3)].tail().membership.voters, &[MemberId(2), MemberId(3)]);
}

#[test]
fn a_silent_node_is_fenced_after_its_wait_and_not_before() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    for _ in 0..10 {
        harness.run(Span::millis(600));
        assert!(harness.beat(node, incarnation, 1).iter().all(|beat| matches!(beat, Beat::Acknowledged(_))));
    }
    let silent_since = harness.now;
    let wait = Profile::Default.terms().wait();
    let mut fencing_after = None;
    loop {
        harness.run(Span::millis(25));
        let silent_for = harness.now.since(silent_since);
        match harness.health(node) {
            Health::Fencing { .. } => {
                fencing_after.get_or_insert(silent_for);
                assert!(harness.beat(node, incarnation, 1).iter().all(|beat| matches!(beat, Beat::Refused(_))));
            }
            Health::Fenced { .. } => {
                assert!(silent_for >= wait, "fenced after {silent_for}");
                assert!(silent_for <= wait + Span::millis(200), "fenced after {silent_for}");
                break;
            }
            _ => assert!(silent_for < Span::seconds(4)),
        }
    }
    assert!(fencing_after.is_some_and(|after| after >= Profile::Default.terms().lease), "{fencing_after:?}");
}

#[test]
fn a_node_and_the_leader_lost_together_cost_no_extra_wait() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    // The wait that a new membership requires must be over.
    for _ in 0..10 {
        harness.run(Span::millis(600));
        harness.beat(node, incarnation, 1);
    }
    let silent_since = harness.now;
    let leader = harness.leader();
    harness.cut.insert(leader);
    while !matches!(harness.health(node), Health::Fenced { .. }) {
        harness.run(Span::millis(25));
        assert!(harness.now.since(silent_since) < Span::seconds(4), "took {}", harness.now.since(silent_since));
    }
    assert!(harness.now.since(silent_since) >= Profile::Default.terms().wait());
}

#[test]
fn another_boot_id_waits_for_the_old_incarnation() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    harness.beat(node, incarnation, 1);
    let leader = harness.leader();
    let facts = harness.members[&leader].state().unwrap().node(node).unwrap().facts.clone().unwrap();
    let (boot, facts, run) = (BootId(2), (*facts).clone(), AgentRun(0));
    let registration = Registration {
        node,
        ends: incarnation,
        boot,
        empty: false,
        facts,
        run,
        paused: Default::default(),
        paused_for: Default::default(),
    };
    harness.input(leader, Input::AgentOpened { link: Link(5), node, generation: cluster::Generation::numbered(1) });
    harness.to_agents.clear();
    harness.input(leader, Input::AgentMessage { link: Link(5), message: ToLeader::Register(Box::new(registration)) });
    assert!(harness.to_agents.iter().any(|(_, _, said)| matches!(said, ToAgent::NotRegistered { .. })));
    assert!(matches!(harness.health(node), Health::Fencing { cause: FenceCause::RebootSeen { .. }, .. }));
    harness.run(Span::seconds(5));
    assert!(matches!(harness.health(node), Health::Fenced { .. }));
    let again = harness.register(node, incarnation, 2, 6);
    assert!(again > incarnation);
}

#[test]
fn nothing_is_fenced_on_time_with_fewer_than_three_voters() {
    let mut harness = Harness::new(&[1]);
    let (node, incarnation) = harness.join("n1", 1);
    harness.beat(node, incarnation, 1);
    harness.run(Span::seconds(20));
    assert!(matches!(harness.health(node), Health::Up { .. }));
    let leader = harness.leader();
    let view = &harness.members[&leader].status().nodes[&node];
    assert!(view.suspect && view.held_back.as_deref().is_some_and(|why| why.contains("three voters")), "{view:?}");
}

#[test]
fn a_lagging_member_is_brought_back_by_a_snapshot() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.leader();
    harness.cut.insert(MemberId(2));
    harness.fill(300);
    harness.cut.clear();
    harness.run(Span::seconds(5));
    let hashes: BTreeSet<_> = harness.members.values().map(|replica| replica.state().unwrap().hash().0).collect();
    assert_eq!(hashes.len(), 1);
    assert!(harness.members[&MemberId(2)].tail().first_index() > 200);
}

/// An agent that knows its leader by two names opens two sessions, keeps the one that answered first, and closes the
/// other. The leader must not have ended the one that is kept.
#[test]
fn a_session_that_says_nothing_ends_no_other() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let (node, incarnation) = harness.join("n1", 1);
    let leader = harness.leader();
    let holding = |link| {
        let message = ToLeader::Holding { incarnation, revision: Revision(u64::MAX), missing: Vec::new() };
        Input::AgentMessage { link: Link(link), message }
    };
    harness.input(leader, holding(1));
    harness.input(leader, Input::AgentOpened { link: Link(2), node, generation: cluster::Generation::numbered(1) });
    assert!(harness.dropped.is_empty(), "{:?}", harness.dropped);
    harness.input(leader, Input::AgentClosed { link: Link(2) });
    harness.to_agents.clear();
    let cause = FenceCause::Operator { reason: "test".into() };
    harness.propose(Command::BeginFencing { node, incarnation, cause });
    let told = |harness: &Harness, link| {
        let void = |said: &ToAgent| matches!(said, ToAgent::Void { .. });
        harness.to_agents.iter().any(|(_, to, said)| *to == Link(link) && void(said))
    };
    assert!(told(&harness, 1), "the first session goes on: {:?}", harness.to_agents);

    harness.input(leader, Input::AgentOpened { link: Link(3), node, generation: cluster::Generation::numbered(1) });
    harness.input(leader, holding(3));
    assert_eq!(harness.dropped, [Link(1)], "who speaks over a new session has done with the old one");
    assert!(told(&harness, 3));
}

#[test]
fn states_are_told_when_they_change_and_now_and_then_beside() {
    let mut harness = Harness::new(&[1, 2, 3]);
    harness.leader();
    harness.run(Span::seconds(6));
    let told = |harness: &mut Harness, time: Span| {
        harness.sent.clear();
        harness.run(time);
        harness.sent.iter().filter(|(_, _, said)| matches!(said, PeerMessage::StateHash { .. })).count()
    };
    assert_eq!(told(&mut harness, Span::seconds(10)), 12, "each of three tells two others, twice");
    harness.propose(Command::Settle);
    assert!(told(&mut harness, Span::millis(600)) >= 6, "what is new is told at once");
}

/// Reads wait for the end of an election, and are answered with old data where there is no majority: the two must not be confused.
#[test]
fn member_counts_the_majority_as_lost_when_it_is_and_not_during_an_election() {
    let mut harness = Harness::new(&[1, 2, 3]);
    let leader = harness.leader();
    harness.run(Span::seconds(1));
    harness.cut.insert(leader);
    let others: Vec<MemberId> = harness.members.keys().copied().filter(|id| *id != leader).collect();
    for _ in 0..200 {
        harness.run(Span::millis(25));
        assert!(others.iter().all(|id| !harness.members[id].has_lost_majority()), "they have elected another");
    }
    assert!(harness.members[&leader].has_lost_majority(), "it is alone");
    // It slept, which says nothing about the others.
    harness.cut.clear();
    harness.run(Span::seconds(1));
    assert!(harness.members.values().all(|replica| !replica.has_lost_majority()), "all three are back");
    let follower = others[0];
    let asleep = harness.members.remove(&follower).expect("it is there");
    harness.run(Span::seconds(10));
    harness.members.insert(follower, asleep);
    harness.run(Span::millis(25));
    assert!(!harness.members[&follower].has_lost_majority(), "it has only just woken");
    // From the last word of the leader to the loss: the follower's own election timeout and three of the longest ones.
    harness.run(Span::seconds(1));
    harness.cut.extend(harness.members.keys().copied().collect::<Vec<_>>());
    harness.run(Span::millis(1_750));
    assert!(harness.members.values().all(|replica| !replica.has_lost_majority()), "not yet");
    harness.run(Span::millis(1_250));
    assert!(harness.members.values().all(Replica::has_lost_majority), "none hears another");
}

/// Runs until `is_over` with ticks only where members ask for them. Returns the number of the leader's ticks.
fn run_sleeping(harness: &mut Harness, is_over: impl Fn(&Harness) -> bool) -> usize {
    let (began, mut ticks) = (harness.now, 0);
    while !is_over(harness) {
        assert!(harness.now.since(began) < Span::seconds(30), "it never happened");
        harness.now = harness.now + Span::millis(25);
        let is_due = |it: &Replica| it.idle_until().is_none_or(|until| until <= harness.now);
        let leader_ticks = harness.members.values().any(|it| it.is_leader() && is_due(it));
        // A follower gets a tick before a message of the leader.
        let due = harness.members.iter().filter(|(_, it)| leader_ticks || is_due(it));
        for (_, id) in due.map(|(id, it)| (it.is_leader(), *id)).collect::<BTreeSet<_>>() {
            harness.input(id, Input::Tick { monotonic: harness.now, wall: WallTime(harness.now.0 / 1_000_000) });
        }
        ticks += usize::from(leader_ticks);
    }
    ticks
}

#[test]
fn members_that_sleep_suspect_fence_and_elect_as_soon_as_those_that_do_not() {
    for phase in 0..4 {
        let times = [true, false].map(|sleeps| {
            let mut harness = Harness::new(&[1, 2, 3]);
            let (leader, (node, incarnation)) = (harness.leader(), harness.join("node", 1));
            let boot = harness.health(node).boot().expect("it is up").0;
            for round in 0..20 {
                harness.beat(node, incarnation, boot);
                let until = harness.now + Span::millis(600);
                let ticks = run_sleeping(&mut harness, |harness| harness.now >= until);
                assert!(round < 10 || ticks == 6, "one tick for each Raft heartbeat, not {ticks}");
            }
            harness.run(Span::millis(25) * phase);
            harness.beat(node, incarnation, boot);
            let time = |harness: &mut Harness, is_over: &dyn Fn(&Harness) -> bool| {
                let began = harness.now;
                while !sleeps && !is_over(harness) {
                    harness.run(Span::millis(25));
                }
                run_sleeping(harness, is_over);
                harness.now.since(began)
            };
            let suspected = time(&mut harness, &|harness| harness.members[&leader].status().nodes.contains_key(&node));
            let fenced = time(&mut harness, &|harness| {
                matches!(harness.members[&leader].state().unwrap().node(node).unwrap().health, Health::Fenced { .. })
            });
            harness.run(Span::seconds(2));
            harness.members.remove(&leader);
            (suspected, fenced, time(&mut harness, &|harness| harness.members.values().any(Replica::is_leader)))
        });
        assert_eq!(times[0], times[1]);
    }
}

#[test]
fn members_with_slow_disks_elect_a_leader_and_never_count_the_majority_as_lost() {
    for (millis, slow) in
        [(300, 0..2), (600, 0..2), (1_200, 0..2), (600, 0..1), (600, 1..2), (1_200, 0..1), (1_200, 1..2)]
    {
        let sync = Span::millis(millis);
        let mut harness = Harness::new(&[1, 2, 3]);
        let leader = harness.leader();
        harness.run(Span::seconds(1));
        harness.members.remove(&leader);
        harness.stalled_disks.extend(harness.members.keys().take(slow.end).skip(slow.start));
        let (limit, mut syncing) = (harness.now + Span::seconds(1) + sync * 5, Vec::new());
        while !harness.members.values().any(Replica::is_leader) {
            assert!(
                harness.now < limit && !harness.members.values().any(Replica::has_lost_majority),
                "{sync} on {slow:?}"
            );
            harness.run(Span::millis(25));
            let now = harness.now;
            syncing.extend(harness.waiting_writes.drain(..).map(|write| (now + sync, write)));
            for (_, (id, number)) in syncing.extract_if(.., |(end, _)| *end <= now) {
                harness.input(id, Input::Persisted { number });
            }
        }
    }
}
