//! A node that leaves ends everything first, reports it once, and sends nothing afterwards.

use crate::bench::*;
use cluster::agent::*;
use cluster::*;
use decide::*;

#[test]
fn leaving_node_stops_everything_and_latches_before_it_reports() {
    let mut bench = Bench::running_as(kept(item(1, 7, Wanted::Run)));
    bench.answers.hands = false;
    bench.send(Input::Leave);
    assert_eq!(lines(&bench.take()), ["journal stopping c1 e7", "stop c1 e7 10000", "report c1 e7 stopping"]);
    assert!(!has(&bench.want(11, &[item(2, 1, Wanted::Run)]), "journal begun"), "nothing starts any more");
    bench.run_leased(2_000);
    assert!(has(&bench.take(), "heartbeat"), "the lease is kept while it stops");
    bench.tree.clear();
    bench.happened(1, 7, Happened::Stopped);
    bench.run(100);
    let orders = bench.take();
    in_order(
        &orders,
        &["journal closed c1 e7", "journal latched i5", "latch i5", "look", "journal over i5 left", "ended i5 left"],
    );
    assert!(!has(&orders, "report"), "closings would be answered by new starts here");
    assert!(!has(&orders, "register") && !has(&orders, "farewell"));
    bench.run(1_000);
    assert!(has(&bench.take(), "ended i5 left"), "said until the leader knows");
    let orders = bench.send(Input::FromLeader(ToAgent::Void { incarnation: Incarnation(5) }));
    assert_eq!(lines(&orders), ["farewell"]);
    bench.take();
    bench.run(5_000);
    assert_eq!(lines(&bench.take()), Vec::<String>::new());
}

#[test]
fn a_node_that_left_registers_when_it_is_started_again() {
    let mut bench = Bench::leased();
    bench.send(Input::Leave);
    bench.run(100);
    bench.restart();
    bench.send(Input::LeaderConnected { member: MemberId(1) });
    in_order(&bench.take(), &["ended i5 left", "register ends i5, empty"]);
}

#[test]
fn node_that_never_registered_leaves_at_once() {
    let mut bench = Bench::fresh();
    bench.start();
    bench.take();
    assert_eq!(lines(&bench.send(Input::Leave)), ["mirrors TakingDown", "farewell"]);

    let mut bench = Bench::connected();
    bench.take();
    assert_eq!(lines(&bench.send(Input::Leave)), ["mirrors TakingDown"], "it has asked to be");
    let refusal = ToAgent::NotRegistered { current: Incarnation(0), reason: "no".into() };
    assert_eq!(lines(&bench.send(Input::FromLeader(refusal))), ["farewell"]);
}

#[test]
fn a_lease_that_ends_while_leaving_still_ends_in_having_left() {
    let mut bench = Bench::running_as(kept(item(1, 7, Wanted::Run)));
    bench.answers.hands = false;
    bench.send(Input::Leave);
    bench.run(4_000);
    assert!(!has(&bench.orders, "ended"));
    bench.tree.clear();
    bench.happened(1, 7, Happened::Stopped);
    in_order(&bench.take(), &["journal latched i5", "journal closed c1 e7", "journal over i5 left", "ended i5 left"]);
}

/// The cluster has the registration, and its answer was lost. The agent once repeated the end of the last incarnation for ever.
#[test]
fn node_that_leaves_during_a_registration_waits_for_its_answer() {
    let mut bench = Bench::leased();
    bench.run(4_000);
    assert!(has(&bench.take(), "register ends i5, empty"));
    bench.send(Input::Leave);
    bench.run(1_000);
    let orders = bench.take();
    assert!(has(&orders, "register ends i5, empty") && !has(&orders, "farewell"), "{:?}", lines(&orders));
    bench.register_as(9);
    bench.run(100);
    in_order(&bench.take(), &["journal registered i9", "latch i9", "look", "journal over i9 left", "ended i9 left"]);
    assert_eq!(lines(&bench.send(Input::FromLeader(ToAgent::Void { incarnation: Incarnation(9) }))), ["farewell"]);
}

#[test]
fn node_leaves_at_once_after_a_refused_registration() {
    let mut bench = Bench::leased();
    bench.run(4_000);
    bench.send(Input::FromLeader(ToAgent::NotRegistered { current: Incarnation(5), reason: "fencing".into() }));
    bench.take();
    bench.send(Input::Leave);
    let orders = bench.take();
    assert!(has(&orders, "ended i5 left") && !has(&orders, "register"), "{:?}", lines(&orders));
}

#[test]
fn leaving_node_stops_kept_containers_first() {
    for connected in [false, true] {
        let mut bench = Bench::running_as(kept(item(1, 7, Wanted::Run)));
        bench.send(Input::LeaderLost);
        bench.run(4_000);
        assert_eq!((bench.agent.phase(), bench.tree.len()), ("registering", 1));
        if connected {
            bench.send(Input::LeaderConnected { member: MemberId(1) });
        }
        bench.take();
        bench.send(Input::Leave);
        in_order(&bench.take(), &["journal stopping c1 e7", "stop c1 e7 10000", "journal closed c1 e7"]);
        assert!(bench.tree.is_empty(), "whether anybody answers or not");
        let refusal = ToAgent::NotRegistered { current: Incarnation(5), reason: "fencing".into() };
        if connected {
            bench.send(Input::FromLeader(refusal));
        } else {
            bench.send(Input::LeaderConnected { member: MemberId(1) });
        }
        bench.run(100);
        let orders = bench.take();
        in_order(&orders, &["ended i5 left"]);
        assert!(!has(&orders, "farewell"), "{:?}", lines(&orders));
    }
}

/// The disk may be a copy, and the original may run what this node does not see.
#[test]
fn node_that_leaves_after_a_reboot_claims_only_what_the_guard_recorded() {
    let mut bench = Bench::running_as(kept(item(1, 7, Wanted::Run)));
    bench.run(4_000);
    bench.send(Input::LeaderLost);
    bench.boot = BootId(0xb008);
    bench.guardian = Guardian::new();
    bench.tree.clear();
    bench.restart();
    bench.send(Input::Leave);
    bench.send(Input::LeaderConnected { member: MemberId(1) });
    bench.run(100);
    let orders = bench.take();
    assert!(!has(&orders, "ended i5 left") && !has(&orders, "journal over i5 left"), "{:?}", lines(&orders));
}

#[test]
fn node_without_a_leader_ends_once_its_own_journal_has_its_end() {
    for (has_session, millis) in [(false, 0), (false, 4_000), (true, 4_000)] {
        let mut bench = Bench::running();
        if !has_session {
            bench.send(Input::LeaderLost);
        }
        bench.run(millis);
        bench.send(Input::Leave);
        bench.run(4_500);
        in_order(&bench.take(), &["journal over i5", "farewell"]);
    }
}

#[test]
fn leaving_node_waits_for_the_seal_of_its_copy_but_not_for_ever() {
    for is_answered in [true, false] {
        let mut bench = Bench::leased();
        let order = |bench: &mut Bench, revision, is_sealed| {
            let own = Some(MirrorCopy { is_current: true, state: CopyState::Ready, is_sealed, ..Default::default() });
            let mirror = Some(cluster::agent::MirrorOrder { is_open: true, can_seal: true, own, ..Default::default() });
            let storage = Name::new("own").expect("a good name");
            let volumes = vec![cluster::agent::WatchedVolume {
                volume: VolumeId(1),
                storage,
                bytes: 0,
                mirror,
                owner: "web".into(),
            }];
            bench.push(DesiredSet { watch: Watch { volumes, ..Watch::default() }.into(), ..bench.set(revision, &[]) });
        };
        order(&mut bench, 11, false);
        bench.send(Input::Leave);
        bench.run_leased(7_000);
        let orders = bench.take();
        assert!(has(&orders, "mirrors Leaving") && !has(&orders, "latch"), "{:?}", lines(&orders));
        order(&mut bench, 12, is_answered);
        bench.run_leased(if is_answered { 500 } else { 1_500 });
        in_order(&bench.take(), &["latch i5", "mirrors TakingDown", "ended i5 left"]);
    }
}

#[test]
fn restarted_agent_waits_for_its_orders_before_it_leaves() {
    let mut bench = Bench::running();
    bench.restart();
    assert!(!has(&bench.send(Input::Leave), "stop"));
    bench.send(Input::LeaderConnected { member: MemberId(1) });
    assert!(has(&bench.want(11, &[item(1, 7, Wanted::Run)]), "stop c1 e7 10000"));
}

#[test]
fn node_whose_journal_cannot_be_written_leaves_and_claims_no_proof() {
    for leased in [0, 9_000] {
        let mut bench = Bench::running();
        bench.answers.disk = false;
        bench.send(Input::Leave);
        bench.run_leased(leased);
        bench.run(11_000 - leased);
        let orders = bench.take();
        in_order(&orders, &["stop c1 e7 10000", "latch i5", "mirrors TakingDown", "farewell"]);
        assert!(!has(&orders, "ended"));
    }
}
