//! Health probes: when they run, which failures count, and that a container is ended for its health only once and only under a
//! lease.

use std::sync::Arc;

use crate::bench::*;
use cluster::agent::*;
use cluster::*;
use decide::*;

/// One probe a second, two failures in a row, ten seconds of grace.
fn health() -> Probing {
    let probe = PacedProbe { what: ProbeKind::Tcp { port: 80 }, every: Span::seconds(1), timeout: Span::seconds(1) };
    Probing { probes: [probe].into(), grace: Span::seconds(10), failures: 2, recheck: Default::default() }
}

/// Wants container 1 at epoch 7 with `health` from `revision` on.
fn probe(bench: &mut Bench, revision: u64, health: Option<Probing>, policy: OnQuorumLoss) {
    let item = DesiredItem { on_quorum_loss: policy, spec: SpecDigest(revision.into()), ..item(1, 7, Wanted::Run) };
    let mut set = bench.set(revision, &[item]);
    Arc::make_mut(&mut set.specs[0].1).health = health.map(Arc::new);
    bench.push(set);
}

/// Runs for `seconds` and answers every probe the same way. Returns the number of probes.
fn answer(bench: &mut Bench, seconds: u64, fault: Option<&str>) -> usize {
    let mut asked = 0;
    for _ in 0..seconds * 10 {
        bench.run_leased(100);
        for effect in bench.take() {
            if let Effect::Probe { container, epoch, ask, .. } = effect {
                asked += 1;
                let fault = fault.map(Into::into);
                bench.send(Input::Probed { container, epoch, ask, fault });
                // Another test covers the reports.
                let is_word = |order: &Effect| ["not well", "running"].iter().any(|word| line(order).contains(word));
                bench.orders.retain(|order| !matches!(order, Effect::Heartbeat { .. }) && !is_word(order));
                if !bench.orders.is_empty() {
                    return asked;
                }
            }
        }
    }
    asked
}

#[test]
fn failures_count_after_the_grace_and_only_in_a_row() {
    let mut bench = Bench::leased();
    probe(&mut bench, 10, Some(health()), OnQuorumLoss::Stop);
    bench.take();
    assert!(answer(&mut bench, 9, Some("refused")) >= 8);
    assert!(bench.orders.is_empty(), "within the grace: {:?}", lines(&bench.orders));
    answer(&mut bench, 2, None);
    for _ in 0..3 {
        assert!(answer(&mut bench, 1, Some("refused")) <= 1);
        answer(&mut bench, 2, None);
        assert!(bench.orders.is_empty(), "one at a time is no ill health: {:?}", lines(&bench.orders));
    }
    answer(&mut bench, 5, Some("refused"));
    let why = "unhealthy: tcp:80 failed 2 times in a row: refused";
    in_order(
        &bench.take(),
        &["stop c1 e7 10000", &format!("journal closed c1 e7: {why}"), "report c1 e7 closed, unhealthy"],
    );
    bench.run_leased(5_000);
    assert!(!has(&bench.take(), "probe"), "nobody is asked that does not run");
}

#[test]
fn the_first_fault_is_told_with_how_long_it_was_well_and_taken_back_when_that_lasts() {
    let mut bench = Bench::leased();
    probe(&mut bench, 10, Some(Probing { grace: Span::ZERO, failures: 3, ..health() }), OnQuorumLoss::Stop);
    bench.take();
    // Each row is one probe, a second after the last: its answer, and what was reported until then.
    let mut told = Vec::new();
    let mut answers = |count: usize, fault: Option<&str>| {
        let mut asked = 0;
        while asked < count {
            bench.run_leased(100);
            for effect in bench.take() {
                if let Effect::Probe { container, epoch, ask, .. } = effect {
                    asked += 1;
                    bench.send(Input::Probed { container, epoch, ask, fault: fault.map(Into::into) });
                } else if line(&effect).starts_with("report") {
                    told.extend(Some(line(&effect)).filter(|said| told.last() != Some(said)));
                }
            }
        }
        told.clone()
    };
    answers(6, None);
    answers(1, Some("refused"));
    let told = answers(50, None);
    assert!(told.last().is_some_and(|last| last.ends_with("not well for the first time, tcp:80: refused")), "{told:?}");
    let told = answers(20, None);
    assert!(told.last().is_some_and(|last| last.ends_with("running")), "{told:?}");
    answers(1, Some("refused"));
    let told = answers(1, None);
    assert!(told.last().is_some_and(|last| last.contains("not well after")), "{told:?}");
    assert_eq!(told.iter().filter(|said| said.contains("not well")).count(), 2, "{told:?}");
}

#[test]
fn without_a_lease_nothing_ends_for_its_health() {
    let mut bench = Bench::leased();
    probe(&mut bench, 10, Some(Probing { grace: Span::ZERO, ..health() }), OnQuorumLoss::Keep);
    bench.take();
    for _ in 0..20 {
        bench.run(1_000);
        for effect in bench.take() {
            if let Effect::Probe { container, epoch, ask, .. } = effect {
                bench.send(Input::Probed { container, epoch, ask, fault: Some("refused".into()) });
            }
            assert!(bench.now < ms(14_000) || !has(&bench.orders, "stop"), "nobody could start it again");
        }
        if has(&bench.orders, "stop") {
            return assert!(bench.now < ms(14_000));
        }
    }
}

#[test]
fn intent_to_stop_a_kept_container_is_written_first() {
    let mut bench = Bench::leased();
    probe(&mut bench, 10, Some(Probing { grace: Span::ZERO, ..health() }), OnQuorumLoss::Keep);
    bench.take();
    answer(&mut bench, 5, Some("refused"));
    in_order(&bench.take(), &["journal stopping c1 e7", "stop c1 e7", "journal closed c1 e7"]);
}

#[test]
fn new_health_is_in_force_at_once_and_none_asks_nothing() {
    let mut bench = Bench::leased();
    probe(&mut bench, 10, None, OnQuorumLoss::Stop);
    bench.take();
    assert_eq!(answer(&mut bench, 3, None), 0);
    probe(&mut bench, 11, Some(health()), OnQuorumLoss::Stop);
    bench.take();
    assert!(answer(&mut bench, 3, None) >= 2);
    probe(&mut bench, 12, None, OnQuorumLoss::Stop);
    bench.take();
    assert_eq!(answer(&mut bench, 3, None), 0);
}

/// A node that cannot probe reports nothing about the container, and tries again.
#[test]
fn question_without_an_answer_is_no_failure() {
    let mut bench = Bench::leased();
    probe(&mut bench, 10, Some(Probing { grace: Span::ZERO, ..health() }), OnQuorumLoss::Stop);
    bench.take();
    bench.run_leased(60_000);
    let orders = bench.take();
    let asked = lines(&orders).iter().filter(|line| line.starts_with("probe")).count();
    assert!((2..=5).contains(&asked) && !has(&orders, "stop"), "{asked}");
}

#[test]
fn member_of_a_group_is_reported_ready_once_its_probe_has_passed() {
    let mut bench = Bench::leased();
    let mut set = bench.set(10, &[item(1, 7, Wanted::Run)]);
    let wanted = Arc::make_mut(&mut set.specs[0].1);
    wanted.health = Some(Arc::new(health()));
    let member = GroupMember { group: wanted.spec.name.clone(), after: After::default(), optional: false };
    Arc::make_mut(&mut wanted.spec).group = Some(Arc::new(member));
    bench.push(set);
    let mut reports_ready = |fault: Option<&str>| {
        let mut is_ready = false;
        for _ in 0..20 {
            bench.run_leased(100);
            for effect in bench.take() {
                is_ready |= line(&effect).contains("c1 e7 ready");
                if let Effect::Probe { container, epoch, ask, .. } = effect {
                    bench.send(Input::Probed { container, epoch, ask, fault: fault.map(Into::into) });
                }
            }
        }
        is_ready
    };
    assert!(!reports_ready(Some("refused")));
    assert!(reports_ready(None));
}

#[test]
fn probes_do_not_count_while_the_storage_stalls() {
    let mut bench = Bench::leased();
    probe(&mut bench, 10, Some(Probing { grace: Span::ZERO, ..health() }), OnQuorumLoss::Stop);
    bench.take();
    assert_eq!(answer(&mut bench, 1, Some("timed out")), 1);
    let storage = bench.set(10, &[item(1, 7, Wanted::Run)]).specs[0].1.storage.name.clone();
    bench.send(Input::Stalled([storage].into()));
    assert_eq!(answer(&mut bench, 120, Some("timed out")), 0);
    bench.send(Input::Stalled([].into()));
    assert_eq!(answer(&mut bench, 1, Some("timed out")), 1);
    assert!(!has(&bench.take(), "stop"), "the failure from before the stall is forgotten");
    answer(&mut bench, 2, Some("timed out"));
    assert!(has(&bench.take(), "stop c1 e7"));
}

/// Wants container 1 with `health` from a leader that takes reports of readiness.
fn await_ready(bench: &mut Bench, revision: u64, health: Probing) {
    let mut set =
        bench.set(revision, &[DesiredItem { spec: SpecDigest(revision.into()), ..kept(item(1, 7, Wanted::Run)) }]);
    Arc::make_mut(&mut set.specs[0].1).health = Some(Arc::new(health));
    Arc::make_mut(&mut set.watch).reports_ready = true;
    bench.push(set);
}

/// Answers the probes of `seconds`, and returns the lines of all effects.
fn exchange(bench: &mut Bench, seconds: u64, answer: fn(u64) -> Input) -> String {
    let mut all = String::new();
    for _ in 0..seconds * 10 {
        bench.run_leased(100);
        for effect in bench.take() {
            all += &line(&effect);
            if let Effect::Probe { ask, .. } = effect {
                bench.send(answer(ask));
            }
        }
    }
    all
}

fn passes(ask: u64) -> Input {
    Input::Probed { container: ContainerId(1), epoch: Epoch(7), ask, fault: None }
}

fn fails(ask: u64) -> Input {
    Input::Probed { container: ContainerId(1), epoch: Epoch(7), ask, fault: Some("refused".into()) }
}

#[test]
fn probe_that_began_before_a_recheck_does_not_answer_it() {
    let mut bench = Bench::leased();
    await_ready(&mut bench, 10, health());
    exchange(&mut bench, 1, |_| Input::Tick);
    await_ready(&mut bench, 11, Probing { recheck: Revision(11), ..health() });
    assert!(!lines(&bench.send(passes(1))).concat().contains("ready"));
    assert!(exchange(&mut bench, 2, passes).contains("c1 e7 ready after 11"));
}

#[test]
fn system_is_not_ready_while_it_boots_and_is_never_stopped_for_that() {
    let mut bench = Bench::leased();
    await_ready(&mut bench, 10, health());
    let boots = |ask| Input::StillBooting { container: ContainerId(1), epoch: Epoch(7), ask };
    assert!(!exchange(&mut bench, 9, boots).contains("ready"));
    let later = exchange(&mut bench, 9, boots);
    assert!(later.contains("c1 e7 ready") && !later.contains("stop c1"), "{later}");
}

#[test]
fn failure_during_the_grace_takes_readiness_back_and_costs_nothing() {
    let mut bench = Bench::leased();
    await_ready(&mut bench, 10, health());
    assert!(exchange(&mut bench, 1, passes).contains("c1 e7 ready"));
    let failing = exchange(&mut bench, 5, fails);
    assert!(failing.contains("not well") && !failing.contains("stop c1"), "{failing}");
    assert!(exchange(&mut bench, 2, passes).contains("c1 e7 ready"));
}

#[test]
fn sick_container_stays_so_when_the_lease_ends() {
    let (mut bench, health) = (Bench::leased(), Probing { failures: 100, ..health() });
    await_ready(&mut bench, 10, health.clone());
    assert!(exchange(&mut bench, 13, fails).contains("not well"));
    bench.run(20_000);
    bench.register_as(20);
    bench.grant();
    await_ready(&mut bench, 21, health);
    let after = exchange(&mut bench, 3, fails);
    assert!(after.contains("not well") && !after.contains("c1 e7 running"), "{after}");
}

#[test]
fn early_probe_for_readiness_ends_no_container() {
    let mut bench = Bench::leased();
    let probes = [PacedProbe { every: Span::seconds(10), ..health().probes[0].clone() }].into();
    await_ready(&mut bench, 10, Probing { probes, grace: Span::ZERO, failures: 1, ..health() });
    assert!(!exchange(&mut bench, 9, fails).contains("stop c1"));
    assert!(exchange(&mut bench, 5, fails).contains("stop c1"));
}
