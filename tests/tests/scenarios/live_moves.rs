//! The table of failures in docs/moves.md: each failure in each phase of a live move, and what becomes of the container.

use tests::sim::script::Story;

/// `web` moves from n4 to n5. Neither machine has a member.
const BEGINNING: &str = "# A live move.
nodes 5
at 1ms criu n4 works
at 1ms criu n5 works
at 1s prefer-live
at 1s create web prefer n4
at 4s move web to n5
";

/// Lines of the undisturbed move after which each phase lasts for a moment: preparing, frozen, killed and not yet closed,
/// closed and not yet running.
const PHASES: [&str; 4] = ["web e1 moves live", "web e1 is frozen on n4", "web e1 ends on n4", "web e2 starting on n5"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// It runs on at its source, under the same epoch.
    Stays,
    /// It has its memory on the target.
    Moves,
    /// It has its memory on the source, under a new epoch.
    Returns,
    /// It was started anew.
    Restarts,
    Stops,
}
use Fate::*;

fn transcript(more: &str) -> String {
    let story = Story::parse(&format!("{BEGINNING}{more}")).unwrap_or_else(|problem| panic!("{problem}"));
    story.run().unwrap_or_else(|wrong| panic!("{more}\n{wrong}"))
}

fn fate(transcript: &str) -> Fate {
    let (_, end) = transcript.split_once("at the end:\nweb runs ").expect("it ends with the container");
    let place = end.lines().next().unwrap_or_default();
    let (epoch, node) = place.split_once(" on ").unwrap_or_default();
    match transcript.contains(&format!("web {epoch} goes on with its memory")) {
        _ if place == "nowhere" => Stops,
        _ if epoch == "e1" => Stays,
        true if node == "n5" => Moves,
        true => Returns,
        false => Restarts,
    }
}

/// Carries out `steps` in each phase, and compares the fates.
#[track_caller]
fn check(steps: &[&str], expected: [Fate; 4]) {
    let calm = transcript("until 6s");
    assert_eq!(fate(&calm), Moves, "{calm}");
    let told = PHASES.map(|phase| {
        let line = calm.lines().find(|line| line.contains(phase)).unwrap_or_else(|| panic!("no {phase}:\n{calm}"));
        let at: u64 = line.split_whitespace().next().and_then(|at| at.replace('.', "").parse().ok()).expect("a time");
        let steps: String = steps.iter().map(|step| format!("at {}ms {step}\n", at + 2)).collect();
        transcript(&format!("{steps}until 13s"))
    });
    let found = told.each_ref().map(|transcript| fate(transcript));
    let wrong = (0..PHASES.len()).find(|phase| found[*phase] != expected[*phase]);
    assert_eq!(found, expected, "{}", wrong.map_or("", |phase| &told[phase]));
}

#[test]
fn the_source_dies() {
    check(&["power-off n4"], [Restarts, Restarts, Restarts, Moves]);
}

#[test]
fn the_target_dies() {
    check(&["power-off n5"], [Stays, Stays, Restarts, Restarts]);
}

#[test]
fn the_agent_of_the_source_restarts() {
    check(&["kill-agent n4"], [Moves, Stays, Restarts, Moves]);
}

#[test]
fn the_agent_of_the_target_restarts() {
    // The restore is over before the next agent comes, which adopts the container.
    check(&["kill-agent n5"], [Moves, Stays, Moves, Moves]);
}

#[test]
fn the_leader_changes() {
    check(&["kill-member leader"], [Moves; 4]);
}

#[test]
fn the_nodes_cannot_reach_each_other() {
    check(&["cut n4 n5"], [Stays, Stays, Moves, Moves]);
}

#[test]
fn criu_refuses() {
    check(&["criu n4 refuses"], [Restarts, Restarts, Moves, Moves]);
}

#[test]
fn criu_crashes() {
    check(&["criu n4 crashes"], [Restarts, Restarts, Moves, Moves]);
}

#[test]
fn criu_cannot_restore() {
    check(&["criu n5 cannot-restore"], [Returns; 4]);
}

#[test]
fn criu_cannot_restore_anywhere() {
    check(&["criu n4 cannot-restore", "criu n5 cannot-restore"], [Restarts; 4]);
}

#[test]
fn criu_fails_when_the_processes_run() {
    check(&["criu n5 fails-late"], [Restarts; 4]);
}

#[test]
fn a_user_stops_it() {
    check(&["stop web"], [Stops; 4]);
}
