//! Reports tests that could not run. Other packages include this file as a module, because a library between them would
//! be larger.

use std::fs::File;
use std::io::Write as _;

/// Reports that something was not tested: on the standard error, past the capture of the test runner, and in the file
/// named by `QUORATE_NOT_RUN`. An empty `what` stands for the test that this thread runs.
pub fn not_run(what: &str, why: &str) {
    let thread = std::thread::current();
    let what = if what.is_empty() { thread.name().unwrap_or("a test") } else { what };
    let line = format!("NOT RUN: {what}: {why}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(file) = std::env::var_os("QUORATE_NOT_RUN") {
        let written =
            File::options().create(true).append(true).open(file).and_then(|mut it| it.write_all(line.as_bytes()));
        written.expect("the line is written, or the test would count as passed");
    }
}
