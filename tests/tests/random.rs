//! Runs a few seeds of the simulator; `cargo sim` runs thousands. Also tests the simulator itself: a run can be
//! repeated, loses nothing, and finds planted faults. And an old log must lead to the same state for ever.

use std::collections::BTreeSet;

use cluster::{MemberId, Role};
use record::{Entry, HardState};
use replica::Start;
use replica::recovery::{Reading, read_through};
use tests::sim::actions::{Action, Ask, Machine, RunPlan, Timed};
use tests::sim::clock::SECOND;
use tests::sim::excuses::Excuse;
use tests::sim::net::Site;
use tests::sim::random::Chance;
use tests::sim::regression;
use tests::sim::run::{Outcome, failure, run};
use tests::sim::shrink::{Failure, shrink};
use tests::sim::transcript::Transcript;
use tests::sim::world::World;

/// Feature levels of the releases. Each has written a log, and so has the newest level.
const RELEASED_LEVELS: [u32; 8] = [9, 12, 13, 14, 15, 16, 17, 18];

const LENGTH: u64 = 20 * SECOND;

fn play(plan: &RunPlan) -> Outcome {
    run(plan, Transcript::default())
}

#[test]
fn promises_hold_for_a_handful_of_seeds() {
    for seed in 1..=12 {
        let outcome = play(&RunPlan::random(seed, LENGTH));
        assert_eq!(outcome.violation, None, "cargo sim --seed {seed} --seconds 20 --trace");
        assert!(outcome.answers > 0 && outcome.recovery.is_some(), "seed {seed} did nothing");
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    for seed in [3, 4] {
        let (first, second) = (play(&RunPlan::random(seed, LENGTH)), play(&RunPlan::random(seed, LENGTH)));
        assert_eq!(first.counts.trace, second.counts.trace);
        assert_eq!((first.counts.handled, first.events), (second.counts.handled, second.events));
    }
    assert_ne!(play(&RunPlan::random(3, LENGTH)).counts.trace, play(&RunPlan::random(4, LENGTH)).counts.trace);
}

/// A node whose lease clock is far slower than ε allows runs on after its receipt, and members whose clocks are far
/// faster give receipts too soon. The oracles must notice both.
#[test]
fn a_clock_outside_its_bound_is_found_out() {
    // Three machines with a member each, then three with a node each.
    let (members, silent) = ([Site(1), Site(2), Site(3)], Site(4));
    let machine = |member: bool| Machine { member, node: (!member).then_some(Role::Active), rate_ppm: 0 };
    let found = |seed, rates: &[(Site, i64)]| {
        let mut plan = RunPlan::random(seed, LENGTH);
        plan.schedule
            .retain(|timed| matches!(timed.action, Action::Ask { ask: Ask::Create { preferred: None, .. }, .. }));
        plan.layout.machines = [true, true, true, false, false, false].map(machine).to_vec();
        plan.schedule
            .extend(rates.iter().map(|(at, ppm)| Timed { at: SECOND, action: Action::Rate { at: *at, ppm: *ppm } }));
        plan.schedule.push(Timed { at: 8 * SECOND, action: Action::Isolate(silent) });
        plan.schedule.sort_by_key(|timed| timed.at);
        play(&plan)
            .violation
            .is_some_and(|violation| ["SingleRunner", "FenceAfterLease", "Patience"].contains(&violation.oracle))
    };
    // Far outside, by ten times the allowed error.
    for (whose, rates) in [
        ("the node's", vec![(silent, -400_000)]),
        ("the node's, a little", vec![(silent, -50_000)]),
        ("the members'", members.map(|at| (at, 900_000)).to_vec()),
        ("the members', a little", members.map(|at| (at, 50_000)).to_vec()),
    ] {
        let blind: Vec<u64> = (1..=5).filter(|seed| !found(*seed, &rates)).collect();
        assert!(blind.len() <= 1, "{whose} clock: seeds {blind:?} noticed nothing");
    }
    assert!((1..=5).all(|seed| !found(seed, &[])), "clocks within their bound are nobody's fault");
}

/// Replays every run that once broke a promise. `UPDATE=1` searches for a variant of one that has left its course.
#[test]
fn what_once_failed_holds() {
    let mut played = 0;
    for file in std::fs::read_dir(regression::folder()).expect("tests/regressions is there") {
        let path = file.expect("it can be listed").path();
        let name = path.display();
        let text = std::fs::read_to_string(&path).expect("a regression can be read");
        let plan = regression::read(&text).unwrap_or_else(|problem| panic!("{name}: {problem}"));
        let comments: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# ")).collect();
        let course = comments.iter().find_map(|line| line.strip_prefix("Course: "));
        let course =
            course.unwrap_or_else(|| panic!("{name} needs a line `# Course: …`; see docs/internals/testing.md"));
        let mut outcome = play(&plan);
        if outcome.violation.is_none() && !takes(&outcome, course) && std::env::var_os("UPDATE").is_some() {
            let mut variants = (1..=10_000).map(|seed| variant(&plan, seed));
            let plan = variants.find(|plan| takes(&play(plan), course)).expect("some variant takes the course");
            std::fs::write(&path, regression::write(&plan, &comments.join("\n"))).expect("it can be written");
            outcome = play(&plan);
        }
        assert_eq!(outcome.violation, None, "cargo sim --plan {name}");
        assert!(takes(&outcome, course), "{name} no longer reaches all of: {course}; UPDATE=1 searches for a variant");
        played += 1;
    }
    assert!(played > 0, "there is nothing in {}", regression::folder().display());
}

/// Returns whether the run had each event, transition and excuse in `course`, which commas separate.
fn takes(outcome: &Outcome, course: &str) -> bool {
    course.split(',').map(str::trim).all(|mark| {
        outcome.events.contains_key(mark)
            || outcome.counts.transitions.contains_key(mark)
            || outcome.excuses.iter().any(|excuse| format!("{excuse:?}") == mark)
            || (mark == "leader changed" && outcome.leaders > 1)
    })
}

/// Returns the plan with other delays of messages. Every second variant also has each action up to a second later.
fn variant(plan: &RunPlan, seed: u64) -> RunPlan {
    let mut plan = RunPlan { seed, ..plan.clone() };
    if seed.is_multiple_of(2) {
        let mut chance = Chance::new(seed, "variant");
        plan.schedule.iter_mut().for_each(|timed| timed.at += chance.below(SECOND));
        plan.schedule.sort_by_key(|timed| timed.at);
        plan.faults_until += SECOND;
    }
    plan
}

/// `cargo sim --mirror --seeds 25000` names a new seed for each excuse.
#[test]
fn mirror_recovers_in_the_courses_that_once_failed() {
    for (seed, course) in [
        (1_121, Excuse::StaleStartRefused),
        (1_495, Excuse::StaleStartRefused),
        (453, Excuse::LastCopyPromoted),
        (14_091, Excuse::LastCopyPromoted),
        (12_423, Excuse::StartTimedOut),
    ] {
        let outcome = tests::sim::mirrors::run(seed, false);
        assert_eq!(outcome.violation, None, "cargo sim --mirror --seed {seed}");
        assert!(outcome.excuses.contains(&course), "seed {seed} no longer reaches {course:?}");
    }
}

#[test]
fn san_keeps_its_promises_through_takeovers_and_recoveries() {
    let verdicts: Vec<_> = (1..=5).map(|seed| tests::sim::san::run(seed, false)).collect();
    for (seed, verdict) in (1..).zip(&verdicts) {
        assert_eq!(verdict.violation, None, "cargo sim --san --seed {seed}");
    }
    assert!(verdicts.iter().any(|verdict| verdict.events.contains(&"san-key-gone")));
}

/// A forged oracle: it fails when a guard was killed and, at whatever time, a container was displaced.
fn planted(plan: &RunPlan) -> Option<Failure> {
    let outcome = play(plan);
    let broken = outcome.counts.faults.contains_key("kill guard") && outcome.events.contains_key("container-displaced");
    broken.then_some(Failure { oracle: "Planted", at: outcome.simulated })
}

#[test]
#[ignore = "tests/group processes-long"]
fn a_failing_run_shrinks_to_its_few_causes() {
    let (plan, shrunk) = (1..100)
        .find_map(|seed| {
            let plan = Some(RunPlan::random(seed, LENGTH)).filter(|plan| plan.schedule.len() > 40)?;
            let shrunk = shrink(&plan, 200, planted)?;
            Some((plan, shrunk))
        })
        .expect("some seed does both");
    let actions: Vec<String> = shrunk.plan.schedule.iter().map(|timed| timed.action.to_string()).collect();
    assert!(actions.len() <= 5, "{actions:#?}");
    assert!(actions.iter().any(|action| action.contains("guard")), "{actions:#?}");
    assert!(shrunk.plan.faults_until <= LENGTH && shrunk.plan.layout.machines.len() <= plan.layout.machines.len());
    // The written file fails in the same way.
    let text = regression::write(&shrunk.plan, "A guard is killed, and a container is displaced.");
    println!("{text}");
    let again = regression::read(&text).expect("it was just written");
    assert_eq!(again, shrunk.plan);
    assert_eq!(planted(&again), Some(shrunk.failure));
    assert_eq!(failure(&again), None, "no promise of the product is broken in it");
}

/// During an upgrade, members of two versions apply each other's entries, and a member with another state stops. So a
/// command never changes its effect. New behaviour needs another command, or a field with a higher feature level
/// (`proto::level`). `UPDATE_HISTORY=1` writes the log of the newest level anew, unless that is released.
#[test]
fn what_a_log_came_to_once_it_comes_to_for_ever() {
    let file = |level: u32| format!("{}/tests/frozen/history-{level}.txt", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_HISTORY").is_some() && !RELEASED_LEVELS.contains(&proto::FEATURE_LEVEL) {
        std::fs::write(file(proto::FEATURE_LEVEL), a_log()).expect("it can be written");
    }
    for level in BTreeSet::from_iter(RELEASED_LEVELS.into_iter().chain([proto::FEATURE_LEVEL])) {
        println!("the log of level {level}");
        replay(&std::fs::read_to_string(file(level)).expect("it is there"));
    }
}

fn replay(text: &str) {
    let (mut start, mut hash) = (None, None);
    let mut entries = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["beneath", body] => {
                start = Some(proto::snapshot::decode(&hex::decode(body).expect("hexadecimal")).expect("a state"))
            }
            ["comes-to", said] => hash = Some(said.to_owned()),
            [term, index, kind, data] => {
                let number = |word: &str| word.parse().expect("a number");
                let (term, index, kind) = (number(term), number(index), number(kind) as u32);
                entries.push(Entry {
                    term,
                    index,
                    kind,
                    data: hex::decode(data).expect("hexadecimal").into(),
                    context: Default::default(),
                });
            }
            _ => panic!("{line}"),
        }
    }
    assert!(entries.len() > 100, "{} entries prove little", entries.len());
    let start = Start { state: start, snapshot: None, hard_state: HardState::default(), entries };
    let state = read_through(&Reading { member: MemberId(1), start }).expect("every entry is read");
    assert_eq!(
        Some(state.hash().to_string()),
        hash,
        "a member that is upgraded would differ from the others, and stop"
    );
}

/// Returns the log of the run in which most kinds of things happen.
fn a_log() -> String {
    let run = |seed| {
        let mut plan = RunPlan::random(seed, 6 * LENGTH);
        // One log from the beginning to the end.
        plan.layout.snapshot_every = 1 << 32;
        let mut world = World::new(&plan, Transcript::default());
        world.run(plan.faults_until);
        assert_eq!(world.checks.first, None);
        world
    };
    let mut world = (1..=60).map(run).max_by_key(|world| world.checks.events.len()).expect("there are seeds");
    let reading = world.longest_log().expect("somebody has one");
    let state = read_through(&reading).expect("it is readable");
    let beneath = reading.start.state.expect("it stands on something");
    let body = proto::snapshot::encode(&beneath).collect::<Vec<_>>().concat();
    let mut text = format!("# Written by tests/tests/random.rs.\nbeneath {}\n", hex::encode(&body));
    for Entry { term, index, kind, data, .. } in reading.start.entries {
        text.push_str(&format!("{term} {index} {kind} {}\n", hex::encode(&data)));
    }
    text + &format!("comes-to {}\n", state.hash())
}

/// A field whose drawn values are all refused would compile, and never be simulated.
#[test]
fn every_field_of_a_definition_is_drawn_with_values_that_are_accepted() {
    use tests::sim::externals::ExternalsAsk;
    let mut world = World::new(&RunPlan { schedule: Vec::new(), ..RunPlan::random(7, SECOND) }, Transcript::default());
    let others = [Ask::AddNetwork, Ask::AddService, Ask::Disk(tests::sim::disks::AboutDisk::Add)];
    for ask in ExternalsAsk::FURNITURE.map(Ask::Externals).into_iter().chain(others) {
        world.act_now(&Action::Ask { client: 0, ask });
        world.run(world.now + SECOND);
    }
    let accepted = (0..300).filter_map(|seed| {
        let mut state = world.newest.clone();
        let spec = tests::sim::specs::draw(&state, cluster::Name::new(&format!("c-{seed}")).expect("a name"), seed);
        let command = cluster::Command::CreateContainer {
            spec: spec.clone().into(),
            annotations: Default::default(),
            desired: Default::default(),
        };
        let (index, entry) = (
            cluster::Revision(state.revision().0 + 1),
            cluster::Entry { at: world.wall(), request: None, actor: None, command },
        );
        cluster::apply(&mut state, index, &entry).outcome.ok().map(|_| serde_json::to_value(spec).expect("JSON"))
    });
    let accepted: Vec<_> = accepted.collect();
    assert!(accepted.len() > 200, "only {} are accepted", accepted.len());
    assert!(accepted.iter().any(|spec| spec["networks"][0]["network"] == "leased"));
    for (field, first) in accepted[0].as_object().expect("a struct") {
        assert!(accepted.iter().any(|spec| spec[field] != *first), "{field} is always {first}");
    }
}
