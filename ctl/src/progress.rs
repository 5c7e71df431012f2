//! Shows on standard error what is under way: a spinner on a terminal, otherwise lines for people and nothing for
//! programs.

use std::future::Future;
use std::io::IsTerminal;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;

use crate::output::{Format, escaped};

/// Delay after which a wait is shown.
pub const SOON: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(100);

/// Whether a spinner is shown; there is one at a time.
static SPINS: AtomicBool = AtomicBool::new(false);

pub struct Progress {
    shown: Shown,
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
        let progress = Progress { shown: if format.is_for_programs() { Shown::Nothing } else { Shown::Lines } };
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
        Some(Progress { shown: Shown::Spinner(bar) })
    }

    /// Whether each text overwrites the previous one.
    pub fn overwrites(&self) -> bool {
        matches!(self.shown, Shown::Spinner(_))
    }

    /// Shows what is being waited for now.
    pub fn say(&self, what: &str) {
        match &self.shown {
            Shown::Spinner(bar) => bar.set_message(escaped(what)),
            Shown::Lines => eprintln!("{}", escaped(what)),
            Shown::Nothing => {}
        }
    }

    /// Prints a line that stays.
    pub fn line(&self, line: &str) {
        match &self.shown {
            Shown::Spinner(bar) => bar.suspend(|| eprintln!("{}", escaped(line))),
            Shown::Lines => eprintln!("{}", escaped(line)),
            Shown::Nothing => {}
        }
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
