//! Waits for programs that answer in an instant, and kills them if they do not.
//! In: a program that was started. Out: how it ended, and what it said.

use std::process::{Child, Output};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Pid, Signal, kill_process};

/// Waits for `child` and reads its output, for `limit` at most.
pub(crate) fn output(child: Child, limit: Duration) -> io::Result<Output> {
    let pid = Pid::from_child(&child);
    thread::scope(|scope| {
        let (over, is_over) = mpsc::channel::<()>();
        scope.spawn(move || {
            if is_over.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                let _ = kill_process(pid, Signal::KILL);
            }
        });
        let ended = child.wait_with_output();
        drop(over);
        ended
    })
}

/// Returns the last line of a program's output that is not empty, without the name of this program before it.
pub(crate) fn last_line(output: &str) -> Option<&str> {
    let line = output.lines().map(str::trim).rfind(|line| !line.is_empty())?;
    Some(line.trim_prefix("quorate-agent: "))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::Instant;

    use super::*;

    #[test]
    fn programs_that_hang_are_killed() {
        let start =
            |program: &str, word| Command::new(program).arg(word).stdout(Stdio::piped()).spawn().expect("started");
        let began = Instant::now();
        let ended = output(start("sleep", "60"), Duration::from_millis(50)).expect("it ended");
        assert!(!ended.status.success() && began.elapsed() < Duration::from_secs(30));
        assert_eq!(output(start("echo", "yes"), Duration::from_secs(60)).expect("it ended").stdout, b"yes\n");
    }
}
