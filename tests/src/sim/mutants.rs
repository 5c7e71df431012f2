//! `cargo sim --mutants` switches on each planted bug by itself and counts the seeds until the simulator finds it. It
//! prints a table and exits with 1 if a bug was not found. A seed that finds a bug is run again without it and must
//! then pass. The seed that `tests/planted/seeds.txt` names for a bug is tried first.
//!
//! Ordinary builds contain no planted bugs, so this builds a program that does, in `target/mutants`, and runs that.

pub const USAGE: &str = "\
Switches on each planted bug by itself and checks that the simulator finds it.

usage: cargo sim --mutants [--quick] [--noted] [--only NAME] [--seeds N] [--from S] [--seconds T] [--threads N]
                           [--trace] [--list]

  --quick        only the bugs that are found within a few seeds
  --noted        try only the seeds in tests/planted/seeds.txt, and search for no other
  --only NAME    only this bug; may be repeated
  --seeds N      try N seeds for each bug (3000)
  --from S       begin with seed S (1)
  --seconds T    simulate faults for T seconds in each seed (60)
  --threads N    run N seeds at the same time (one for each core)
  --trace        print the last lines of each seed that finds a bug
  --list         print the planted bugs and the rules that they break

With UPDATE=1 it notes the seeds that found the bugs, to try them first next time.";

/// Runs what the arguments after `--mutants` ask for.
#[cfg(not(quorate_mutants))]
pub fn main(words: &[String]) -> std::process::ExitCode {
    use std::os::unix::process::CommandExt;
    use std::process::{Command, ExitCode};

    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let flags = std::env::var("RUSTFLAGS").unwrap_or_default();
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let error = Command::new(cargo)
        .current_dir(root)
        .env("RUSTFLAGS", format!("{flags} --cfg quorate_mutants").trim_start())
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .args(["run", "--quiet", "--profile", "sim", "--target-dir", "target/mutants", "-p", "tests", "--bin", "sim"])
        .args(["--", "--mutants"])
        .args(words)
        .exec();
    eprintln!("the build with planted bugs cannot be run by cargo: {error}");
    ExitCode::FAILURE
}

#[cfg(quorate_mutants)]
pub use hunt::main;

#[cfg(quorate_mutants)]
mod hunt {
    use std::collections::BTreeMap;
    use std::process::ExitCode;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Instant;

    use planted::{Bug, ELSEWHERE, MIRROR, QUICK, SAN, TABLE};

    use super::USAGE;
    use crate::sim::actions::RunPlan;
    use crate::sim::checks::Violation;
    use crate::sim::clock::SECOND;
    use crate::sim::run::run;
    use crate::sim::transcript::Transcript;
    use crate::sim::{mirrors, san};

    /// The hunt that the arguments ask for.
    struct Hunt {
        quick: bool,
        noted: bool,
        list: bool,
        trace: bool,
        only: Vec<String>,
        seeds: u64,
        from: u64,
        seconds: u64,
        threads: usize,
    }

    /// A seed that finds a bug, and the oracle that noticed.
    struct Found {
        seed: u64,
        by: Violation,
    }

    pub fn main(words: &[String]) -> ExitCode {
        match Hunt::read(words) {
            Ok(hunt) if hunt.list => list(),
            Ok(hunt) => hunt.go(),
            Err(problem) => {
                eprintln!("{problem}\n\n{USAGE}");
                ExitCode::from(2)
            }
        }
    }

    fn list() -> ExitCode {
        TABLE.iter().for_each(|bug| println!("{:<36} {:<50} {}", bug.name, bug.stands_for, bug.mistake));
        ELSEWHERE.iter().for_each(|(mark, why)| println!("not here: {mark}: {why}"));
        ExitCode::SUCCESS
    }

    /// The program may have been built in another checkout.
    fn seeds_file() -> String {
        std::env::var("CARGO_MANIFEST_DIR").unwrap_or_else(|_| env!("CARGO_MANIFEST_DIR").to_owned())
            + "/planted/seeds.txt"
    }

    /// Returns for each bug the seed that found it when the file was written.
    fn noted_seeds() -> BTreeMap<String, u64> {
        let text = std::fs::read_to_string(seeds_file()).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        lines.filter_map(|(name, seed)| Some((name.to_owned(), seed.parse().ok()?))).collect()
    }

    fn note_seeds(seeds: &BTreeMap<String, u64>) {
        let line = |bug: &Bug| seeds.get(bug.name).map(|seed| format!("{} {seed}\n", bug.name));
        std::fs::write(seeds_file(), TABLE.iter().filter_map(line).collect::<String>())
            .expect("the checkout is writable");
    }

    impl Hunt {
        fn read(words: &[String]) -> Result<Hunt, String> {
            let threads = std::thread::available_parallelism().map_or(1, |count| count.get());
            let mut hunt = Hunt {
                quick: false,
                noted: false,
                list: false,
                trace: false,
                only: Vec::new(),
                seeds: 3_000,
                from: 1,
                seconds: 60,
                threads,
            };
            let mut words = words.iter();
            while let Some(word) = words.next() {
                let mut text = || words.next().ok_or(format!("{word} needs a value"));
                let number = |text: &String| text.parse().map_err(|_| format!("{word} needs a number, not {text:?}"));
                match word.as_str() {
                    "--quick" => hunt.quick = true,
                    "--noted" => hunt.noted = true,
                    "--list" => hunt.list = true,
                    "--trace" => hunt.trace = true,
                    "--only" => hunt.only.push(text()?.clone()),
                    "--seeds" => hunt.seeds = number(text()?)?,
                    "--from" => hunt.from = number(text()?)?,
                    "--seconds" => hunt.seconds = number(text()?)?,
                    "--threads" => hunt.threads = number(text()?)?.max(1) as usize,
                    _ => return Err(format!("there is no option {word}")),
                }
            }
            match hunt.only.iter().find(|name| TABLE.iter().all(|bug| bug.name != *name)) {
                Some(name) => Err(format!("no bug is called {name}; --list shows them")),
                None => Ok(hunt),
            }
        }

        fn wants(&self, bug: &Bug) -> bool {
            let named = self.only.is_empty() || self.only.iter().any(|name| name == bug.name);
            named && (!self.quick || QUICK.contains(&bug.name))
        }

        fn go(&self) -> ExitCode {
            // Bugs may make the deciding code panic. The oracle that notices reports that.
            std::panic::set_hook(Box::new(|_| ()));
            let begun = Instant::now();
            let (mut caught, mut missed, mut noted) = (0, Vec::new(), noted_seeds());
            println!("{:<36} {:<18} {:>5} {:>7}  what was seen", "planted", "caught by", "seeds", "time");
            for bug in TABLE.iter().filter(|bug| self.wants(bug)) {
                let since = Instant::now();
                let reached = AtomicU64::new(0);
                let first = noted.get(bug.name).filter(|seed| (self.from..self.from + self.seeds).contains(seed));
                let search = || if self.noted { None } else { self.find(bug, &reached) };
                let found = first.and_then(|seed| self.finds(bug, *seed, &reached)).or_else(search);
                let took = format!("{:.1} s", since.elapsed().as_secs_f64());
                match found {
                    Some(Found { seed, by }) => {
                        if self.trace {
                            let (_, trace) = planted::with(bug.name, || self.play(bug, seed, true));
                            trace.iter().for_each(|line| println!("{line}"));
                        }
                        let seeds = seed - self.from + 1;
                        println!("{:<36} {:<18} {seeds:>5} {took:>7}  {}", bug.name, by.oracle, by.what);
                        caught += 1;
                        noted.insert(bug.name.to_owned(), seed);
                        if std::env::var_os("UPDATE").is_some() {
                            note_seeds(&noted);
                        }
                    }
                    None => {
                        let reached = reached.into_inner();
                        let seeds = if self.noted { 1 } else { self.seeds };
                        println!(
                            "{:<36} {:<18} {seeds:>5} {took:>7}  its place was passed {reached} times",
                            bug.name, "NOT CAUGHT"
                        );
                        missed.push(bug.name);
                    }
                }
            }
            let seconds = begun.elapsed().as_secs();
            println!("{caught} planted bugs caught, {} not, in {seconds} s", missed.len());
            if missed.is_empty() && caught > 0 {
                return ExitCode::SUCCESS;
            }
            println!("not caught: {}", missed.join(", "));
            if self.noted {
                println!("if the deciding code has changed, find new seeds with `UPDATE=1 tests/group planted-bugs`");
            }
            ExitCode::FAILURE
        }

        /// Returns the first seed that finds `bug`.
        fn find(&self, bug: &Bug, reached: &AtomicU64) -> Option<Found> {
            let next = AtomicU64::new(self.from);
            let first = Mutex::new(None::<Found>);
            let end = self.from + self.seeds;
            let known = || first.lock().expect("no seed panics").as_ref().map_or(end, |found| found.seed);
            std::thread::scope(|scope| {
                for _ in 0..self.threads {
                    scope.spawn(|| {
                        loop {
                            let seed = next.fetch_add(1, Ordering::Relaxed);
                            if seed >= known() {
                                return;
                            }
                            let Some(found) = self.finds(bug, seed, reached) else { continue };
                            let mut first = first.lock().expect("no seed panics");
                            if first.as_ref().is_none_or(|found| seed < found.seed) {
                                *first = Some(found);
                            }
                        }
                    });
                }
            });
            first.into_inner().expect("no seed panics")
        }

        /// Tries whether a seed fails with `bug` and passes without it. `reached` counts how often its place was passed.
        fn finds(&self, bug: &Bug, seed: u64, reached: &AtomicU64) -> Option<Found> {
            let (violation, _) = planted::with(bug.name, || self.play(bug, seed, false));
            reached.fetch_add(planted::reached(), Ordering::Relaxed);
            let by = violation?;
            if let Some(violation) = self.play(bug, seed, false).0 {
                println!("seed {seed} breaks a promise without any planted bug: {violation}");
                return None;
            }
            Some(Found { seed, by })
        }

        /// Returns the violation and the trace of a seed, in the world in which `bug` can show.
        fn play(&self, bug: &Bug, seed: u64, is_traced: bool) -> (Option<Violation>, Vec<String>) {
            if [MIRROR, SAN].contains(&bug.stands_for) {
                let run = if bug.stands_for == SAN { san::run } else { mirrors::run };
                let outcome = run(seed, is_traced);
                return (outcome.violation, outcome.trace);
            }
            let transcript = if is_traced { Transcript::traced() } else { Transcript::default() };
            let outcome = run(&RunPlan::random(seed, self.seconds * SECOND), transcript);
            (outcome.violation, outcome.trace)
        }
    }
}
