//! The table of failures in docs/guides/live-migration.md: each failure in each phase of a live migration, and what becomes of the container.

use std::sync::LazyLock;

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
const PHASES: [&str; 4] =
    ["web e1 migrates live", "web e1 is frozen on n4", "web e1 ends on n4", "web e2 starting on n5"];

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

/// Returns the millisecond at which the undisturbed move reaches `phase`.
fn begin_of(phase: &str) -> u64 {
    static CALM: LazyLock<String> = LazyLock::new(|| transcript("until 6s"));
    assert_eq!(fate(&CALM), Moves, "{}", *CALM);
    let line = CALM.lines().find(|line| line.contains(phase)).unwrap_or_else(|| panic!("no {phase}:\n{}", *CALM));
    line.split_whitespace().next().and_then(|at| at.replace('.', "").parse().ok()).expect("a time")
}

/// Carries out `steps` in each phase, and compares the fates.
#[track_caller]
fn check(steps: &[&str], expected: [Fate; 4]) {
    let told = PHASES.map(|phase| {
        let at = begin_of(phase);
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
fn the_target_cannot_receive() {
    assert_eq!(fate(&transcript("at 4s criu n5 cannot-receive\nuntil 6s")), Stays);
}

#[test]
fn the_target_is_known_to_be_down_when_the_source_closes() {
    let killed = begin_of(PHASES[2]);
    let told = transcript(&format!("at 4s hang-kills n4 6s\nat {killed}ms power-off n5\nuntil 14s"));
    assert_eq!(fate(&told), Returns, "{told}");
}

#[test]
fn the_unmount_hangs_with_the_storage_of_the_source() {
    let killed = begin_of(PHASES[2]);
    let told = transcript(&format!("at 4s hang-kills n4 200s\nat {killed}ms lose-storage n4 200s\nuntil 70s"));
    assert!(told.contains("being fenced: could not stop") && fate(&told) == Restarts, "{told}");
}

#[test]
fn the_confirmation_comes_too_late() {
    check(&["criu n4 is-unconfirmed"], [Restarts, Restarts, Moves, Moves]);
}

#[test]
fn the_source_loses_its_storage() {
    check(&["lose-storage n4 20s"], [Restarts, Restarts, Moves, Moves]);
}

#[test]
fn the_target_loses_its_storage() {
    check(&["lose-storage n5 20s"], [Returns; 4]);
}

#[test]
fn a_user_deletes_it() {
    for phase in PHASES {
        let told = transcript(&format!("at {}ms delete web\nuntil 7s", begin_of(phase) + 2));
        assert!(told.contains("web (c1) deleted") && !told.contains("web runs e"), "{told}");
    }
}

#[test]
fn a_rehearsal_leaves_it_where_it_is() {
    let told = transcript("at 6s rehearse web\nuntil 8s");
    assert!(told.contains("web e2 is thawed on n5") && told.contains("web has passed its rehearsal"), "{told}");
    assert!(told.contains("web runs e2 on n5"), "{told}");
}

#[test]
fn a_user_stops_it() {
    check(&["stop web"], [Stops; 4]);
}
