//! A process that writes to a real store until it is killed, and reports through a pipe what it began and what was
//! durable. It is this test binary, started again.

use super::model::{Model, Step, perform};
use super::oracle::{Oracle, is_big, mix, next};
use super::{Backend, OpenOutcome, open, wrong};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Environment variable with folder, backend, disk, seed and number of the first step.
const TASK: &str = "QUORATE_TEST_WRITER";
/// Prefix of the writer's messages; the test runner prints other lines to the same pipe.
const MARK: &str = "@writer ";
/// Maximum running time of a writer, after which it is killed at any point.
const STEPS_MAX: u64 = 160;

/// How the writer's disk syncs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syncs {
    Really,
    /// It reports success without syncing. The tests must notice that.
    NotTheLog,
    NotTheRing,
}

/// Runs a writer on `folder` until `strike` and passes its messages to the oracle. The cycle decides where the writer
/// is killed: during the opening, a snapshot, a received snapshot, a group too large for a slot, or anywhere.
pub(super) fn struck_writer(
    folder: &Path,
    backend: Backend,
    syncs: Syncs,
    oracle: &mut Oracle,
    strike: impl FnOnce(&mut Child),
) {
    let (cycle, luck) = (oracle.counts.cycles, mix(!oracle.seed, oracle.counts.cycles));
    let (patience, pause) = (luck % 40, Duration::from_micros((luck >> 20) % 2_000));
    let mut child = start(folder, backend, syncs, oracle);
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let (mut strike, mut begun) = (Some(strike), 0);
    for line in lines {
        // The last line may be incomplete, so every message ends with a full stop.
        let line = line.unwrap_or_default();
        let word = line.split_once(MARK).and_then(|(_, word)| word.strip_suffix('.'));
        let due = match word {
            Some("opening") => (cycle % 5 == 1).then_some(pause * 20),
            Some("begun") => {
                begun += 1;
                let step = oracle.begun();
                let here = match cycle % 5 {
                    2 => matches!(step, Step::Snapshot(..)),
                    3 => matches!(step, Step::Install(..)),
                    4 => is_big(step),
                    _ => true,
                };
                (begun > STEPS_MAX || here && begun > patience).then_some(pause)
            }
            Some("durable") => {
                oracle.acknowledged();
                None
            }
            _ => None,
        };
        if let Some(pause) = due
            && let Some(strike) = strike.take()
        {
            // Messages arrive with a nearly constant delay, so vary the moment of the kill.
            let now = Instant::now();
            while now.elapsed() < pause {
                std::hint::spin_loop();
            }
            strike(&mut child);
        }
    }
    child.wait().expect("it ran");
    assert!(strike.is_none(), "the writer ended by itself after {begun} steps");
}

fn start(folder: &Path, backend: Backend, syncs: Syncs, oracle: &Oracle) -> Child {
    let name = format!("{}::writer", module_path!().split_once("::").expect("a path in the crate").1);
    let task = format!("{} {backend} {syncs:?} {} {}", folder.display(), oracle.seed, oracle.steps());
    Command::new(std::env::current_exe().expect("this binary"))
        .args([&name, "--exact", "--ignored", "--nocapture"])
        .env(TASK, task)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("this binary starts")
}

#[test]
#[ignore = "the process that the loops start and strike down"]
fn writer() {
    // This also runs with all ignored tests; then there is nothing to write.
    let Ok(task) = std::env::var(TASK) else { return };
    let [folder, backend, syncs, seed, first] = *task.split(' ').collect::<Vec<_>>() else { panic!("{task}") };
    let (folder, backend): (_, Backend) = (Path::new(folder), backend.parse().expect("a backend"));
    let [seed, first] = [seed, first].map(|word| word.parse().expect("a number"));
    let mut out = std::io::stdout().lock();
    let mut say = |word: &str| {
        writeln!(out, "{MARK}{word}.").and_then(|()| out.flush()).expect("a pipe");
    };
    say("opening");
    let (mut disk, loaded) = match syncs {
        "Really" => {
            let OpenOutcome::Ready(disk, loaded) = open(folder, backend) else { panic!("not ready") };
            (disk, *loaded)
        }
        "NotTheLog" => wrong::open(folder, backend, Syncs::NotTheLog),
        "NotTheRing" => wrong::open(folder, backend, Syncs::NotTheRing),
        _ => panic!("{task}"),
    };
    let mut model = Model::of(&loaded);
    for number in first..=u64::MAX {
        let step = next(&model, seed, number);
        say("begun");
        perform(disk.as_mut(), &step);
        say("durable");
        model = model.after(&step);
    }
}
