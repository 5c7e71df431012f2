//! Shows on standard error what is under way: a spinner on a terminal, otherwise lines for people and nothing for
//! programs.

use std::collections::BTreeSet;
use std::future::Future;
use std::io::IsTerminal;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;

use crate::output::{Format, escaped};

/// Delay after which a wait is shown.
pub const SOON: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(100);
/// Minimum length, in bytes, of an explanation that is replaced by "the same reason"; a shorter one is read as fast.
const EXPLANATION_MIN: usize = 30;

/// Whether a spinner is shown; there is one at a time.
static SPINS: AtomicBool = AtomicBool::new(false);

pub struct Progress {
    shown: Shown,
    told: Mutex<Told>,
}

enum Shown {
    Spinner(ProgressBar),
    Lines,
    Nothing,
}

impl Progress {
    /// Shows `what` until the value is dropped.
    pub fn new(format: Format, what: &str) -> Progress {
        if let Some(spinner) = Progress::spinner(what) {
            return spinner;
        }
        let progress = Progress::of(if format.is_for_programs() { Shown::Nothing } else { Shown::Lines });
        progress.say(what);
        progress
    }

    /// Returns `None` without a terminal, or if a spinner is shown already.
    fn spinner(what: &str) -> Option<Progress> {
        if !std::io::stderr().is_terminal() || SPINS.swap(true, Ordering::Relaxed) {
            return None;
        }
        let bar = ProgressBar::new_spinner().with_message(escaped(what));
        if bar.is_hidden() {
            // The terminal cannot overwrite lines, so lines are printed.
            SPINS.store(false, Ordering::Relaxed);
            return None;
        }
        bar.enable_steady_tick(TICK);
        Some(Progress::of(Shown::Spinner(bar)))
    }

    /// Whether each text overwrites the previous one.
    pub fn overwrites(&self) -> bool {
        matches!(self.shown, Shown::Spinner(_))
    }

    /// Shows what is being waited for now.
    pub fn say(&self, what: &str) {
        match &self.shown {
            Shown::Spinner(bar) => bar.set_message(escaped(what)),
            Shown::Lines => eprintln!("{}", self.shortened(what)),
            Shown::Nothing => {}
        }
    }

    /// Shows how far some work has come. Unlike an explanation, it is never shortened if it was printed before.
    pub fn step(&self, how_far: &str) {
        match &self.shown {
            Shown::Lines => eprintln!("{}", escaped(how_far)),
            _ => self.say(how_far),
        }
    }

    /// Prints a line that stays.
    pub fn line(&self, line: &str) {
        match &self.shown {
            Shown::Spinner(bar) => bar.suspend(|| eprintln!("{}", self.shortened(line))),
            Shown::Lines => eprintln!("{}", self.shortened(line)),
            Shown::Nothing => {}
        }
    }

    fn of(shown: Shown) -> Progress {
        Progress { shown, told: Mutex::default() }
    }

    fn shortened(&self, line: &str) -> String {
        escaped(&self.told.lock().expect("never held over a panic").shortened(line))
    }
}

/// Explanations that were printed already. A failure that is the same on every node is explained once.
#[derive(Default)]
struct Told(BTreeSet<String>);

impl Told {
    /// Returns `line` with "the same reason" in place of an explanation, behind a colon, that was printed already.
    fn shortened(&mut self, line: &str) -> String {
        let mut short = None;
        for (at, _) in line.match_indices(": ") {
            let (before, explanation) = line.split_at(at + 2);
            let is_new = explanation.len() < EXPLANATION_MIN || self.0.insert(explanation.to_owned());
            if !is_new && short.is_none() {
                short = Some(format!("{before}the same reason"));
            }
        }
        short.unwrap_or_else(|| line.to_owned())
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Shown::Spinner(bar) = &self.shown {
            bar.finish_and_clear();
            SPINS.store(false, Ordering::Relaxed);
        }
    }
}

/// Awaits `work`. If it takes long, a terminal shows `what` meanwhile.
pub async fn with_spinner<T>(what: impl FnOnce() -> String, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Ok(done) = tokio::time::timeout(SOON, &mut work).await {
        return done;
    }
    let _shown = Progress::spinner(&what());
    work.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fails_everywhere_is_explained_once() {
        let mut told = Told::default();
        let mut said = |line: &str| told.shortened(line);
        let first = "web e1 closed on node-1: start failed: executable file `/x` not found in $PATH";
        assert_eq!(said(first), first);
        assert_eq!(
            said("starting web: unplaced: could not start on node-1: executable file `/x` not found in $PATH"),
            "starting web: unplaced: could not start on node-1: the same reason"
        );
        let second = first.replace("e1", "e2").replace("node-1", "node-2");
        assert_eq!(said(&second), "web e2 closed on node-2: the same reason");
        for line in [
            "applying: 10 of 10000 objects, 1 failed",
            "applying: 20 of 10000 objects, 1 failed",
            "a: short",
            "b: short",
        ] {
            assert_eq!(said(line), line);
        }
    }
}
