//! Connections to the members: they come back, follow the leader, and are found again after every known member was
//! replaced.

use super::*;

#[test]
fn restarted_member_is_heard_again_long_before_the_lease_ends() {
    let shared = Shared::new(patient_terms());
    let mut members: Vec<Member> = (1..=3).map(|id| Member::start(id, &shared, ANY)).collect();
    agree(&shared, &members.iter().collect::<Vec<_>>());
    // One known member is enough. Its acknowledgements name the others.
    let mut machine = Machine::new("restarted", &shared, &[&members[0]]);
    machine.start(&[]);
    machine.until_registered(1);
    machine.run(5, 1, OnQuorumLoss::Stop);
    let addresses: Vec<SocketAddr> = members.iter().map(|member| member.address).collect();
    let known = || fs::read_to_string(machine.state_dir().join("members")).unwrap_or_default();
    until("the members are noted", || addresses.iter().all(|address| known().contains(&address.to_string())));

    // All members go at once, and come back on the same ports.
    members.clear();
    let count = shared.shared_state().heartbeats.len();
    members.extend((1..=3).map(|id| Member::start(id, &shared, addresses[id as usize - 1])));
    let begun = Instant::now();
    until("heartbeats arrive again", || shared.shared_state().heartbeats.len() >= count + 3);
    assert!(begun.elapsed() < Duration::from_secs(10), "too slow: {:?}", begun.elapsed());
    until("the session is open again", || shared.shared_state().sessions.len() >= 2);
    assert_eq!(shared.shared_state().registrations.len(), 1, "nothing was lost by it");
    machine.run(7, 1, OnQuorumLoss::Stop);
}

/// A node that was cut off while its members were replaced knows only dead addresses. One that it was given besides,
/// such as a name, leads back: the leader's acknowledgements name the present voters.
#[test]
fn node_whose_voters_were_all_replaced_finds_back_by_an_address_it_was_given() {
    let shared = Shared::new(terms_to_wait_out());
    let old: Vec<Member> = (1..=3).map(|id| Member::start(id, &shared, ANY)).collect();
    agree(&shared, &old.iter().collect::<Vec<_>>());
    // Nothing listens there yet.
    let standing_in = Member::start(9, &shared, ANY);
    let given = standing_in.address;
    drop(standing_in);
    let mut machine = Machine::new("replaced", &shared, &old.iter().collect::<Vec<_>>());
    machine.start(&["--member", &given.to_string()]);
    machine.until_registered(1);
    until("the lease is held", || machine.status().is_some_and(|status| status.lease_left_ms > Some(0)));

    drop(old);
    shared.change(|shared_state| (shared_state.leader, shared_state.membership) = (0, None));
    let trouble = || machine.status().and_then(|status| status.trouble).unwrap_or_default();
    until("it says what to do", || trouble().contains("quoratectl reconnect"));
    assert!(trouble().contains(&given.to_string()), "and whom it asks: {}", trouble());

    let mut new = vec![Member::start(4, &shared, given)];
    new.extend([5, 6].map(|id| Member::start(id, &shared, ANY)));
    agree_later(&shared, &new.iter().collect::<Vec<_>>());
    shared.change(|shared_state| shared_state.leader = 4);
    machine.until_registered(2);
    machine.run(5, 1, OnQuorumLoss::Stop);
    assert_eq!(machine.status().expect("it answers").trouble, None);
    let known = || fs::read_to_string(machine.state_dir().join("members")).unwrap_or_default();
    until("the new members are noted", || new.iter().all(|member| known().contains(&member.address.to_string())));
}

#[test]
fn session_follows_the_leader_and_does_not_wait_for_a_dead_one() {
    let shared = Shared::new(patient_terms());
    let mut members: Vec<Member> = (1..=3).map(|id| Member::start(id, &shared, ANY)).collect();
    agree(&shared, &members.iter().collect::<Vec<_>>());
    let mut machine = Machine::new("leader", &shared, &members.iter().collect::<Vec<_>>());
    machine.start(&[]);
    machine.until_registered(1);
    machine.run(5, 1, OnQuorumLoss::Stop);

    // The leader steps down.
    shared.change(|shared_state| shared_state.leader = 2);
    until("the session moved", || shared.shared_state().sessions.ends_with(&[2]));
    machine.run(6, 1, OnQuorumLoss::Stop);

    // The leader's machine loses its power.
    shared.change(|shared_state| shared_state.leader = 3);
    drop(members.remove(1));
    until("the session moved", || shared.shared_state().sessions.ends_with(&[3]));
    machine.run(7, 1, OnQuorumLoss::Stop);
    assert_eq!(shared.shared_state().registrations.len(), 1);
}

#[test]
fn leader_that_falls_silent_behind_open_connections_is_left_for_another() {
    let shared = Shared::new(patient_terms());
    let members: Vec<Member> = (1..=3).map(|id| Member::start(id, &shared, ANY)).collect();
    agree(&shared, &members.iter().collect::<Vec<_>>());
    let mut machine = Machine::new("silent", &shared, &members.iter().collect::<Vec<_>>());
    machine.start(&[]);
    machine.until_registered(1);
    until("the lease is held", || machine.status().is_some_and(|status| status.lease_left_ms > Some(0)));
    {
        // The session is not told: nothing arrives from it any more, and nothing breaks it.
        let mut shared_state = shared.shared_state();
        (shared_state.leader, shared_state.mute) = (2, 1);
    }
    until("the session moved", || shared.shared_state().sessions.ends_with(&[2]));
    machine.run(5, 1, OnQuorumLoss::Stop);
    assert_eq!(shared.shared_state().registrations.len(), 1, "two of three still answer");
}

#[test]
fn leader_in_doubt_keeps_its_one_session_while_the_others_still_name_it() {
    let shared = Shared::new(patient_terms());
    let members: Vec<Member> = (1..=3).map(|id| Member::start(id, &shared, ANY)).collect();
    agree(&shared, &members.iter().collect::<Vec<_>>());
    let mut machine = Machine::new("doubt", &shared, &members.iter().collect::<Vec<_>>());
    machine.start(&[]);
    machine.until_registered(1);
    until("the lease is held", || machine.status().is_some_and(|status| status.lease_left_ms > Some(0)));
    let asked = {
        let mut shared_state = shared.shared_state();
        shared_state.mute = 1;
        shared_state.asked_in_vain
    };
    // After three rounds through both others, the effects of the first two must be visible.
    until("the others were asked", || shared.shared_state().asked_in_vain >= asked + 6);
    assert_eq!(shared.shared_state().sessions, [1], "a second session would have ended the first");
    machine.run(5, 1, OnQuorumLoss::Stop);
    assert_eq!(shared.shared_state().registrations.len(), 1);
}
