//! Runs in the containers of the nemesis. Every few milliseconds it writes a line of JSON, made from the environment
//! that the agent sets, to the volume on the shared folder, and sends it to the observer's socket, which needs no
//! network. It uses nothing of the cluster, so it reports just the same where it must not run.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde_json::json;

/// Pause between two lines: a fraction of every overlap that is claimed to be impossible.
const EVERY: Duration = Duration::from_millis(15);
/// Lines are padded to this length, so that none crosses a page of the file: SIGKILL can end a write between two pages.
const LINE_BYTES: usize = 256;
/// Names in the volume: the record, and the socket of the observer.
pub const RECORD: &str = "nemesis.jsonl";
pub const OBSERVER: &str = "observer.sock";

/// Returns the boot-time clock, which all machines of the lab share, because they share one kernel.
pub fn now_ns() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Runs until it is killed. Errs if the agent set no environment, or if the record cannot be written.
pub fn run() -> io::Result<()> {
    let word = |name: &str| {
        std::env::var(name).map_err(|_| io::Error::other(format!("{name} is not set: not in a container")))
    };
    let number = |name: &str| word(name)?.parse::<u64>().map_err(|_| io::Error::other(format!("{name} is no number")));
    let area = PathBuf::from(word("QUORATE_PRIVATE_AREA")?);
    let (container, node, boot) = (word("QUORATE_CONTAINER")?, word("QUORATE_NODE")?, word("QUORATE_BOOT")?);
    let (epoch, incarnation) = (number("QUORATE_EPOCH")?, number("QUORATE_INCARNATION")?);
    let mut record = File::options().create(true).append(true).open(area.join(RECORD))?;
    let observer = UnixDatagram::unbound()?;
    observer.set_nonblocking(true)?;
    for sequence in 0u64.. {
        let line = json!({"container": container, "epoch": epoch, "node": node, "incarnation": incarnation,
            "boot": boot, "sequence": sequence, "at_ns": now_ns()});
        let line = format!("{:width$}\n", line.to_string(), width = LINE_BYTES - 1);
        assert_eq!(line.len(), LINE_BYTES, "{line}");
        // One write for each line: O_APPEND keeps lines whole, even if others write too.
        record.write_all(line.as_bytes())?;
        // The observer may miss a line, because it has not started or has no room. The folder has all of them.
        let _ = observer.send_to(line.trim_end().as_bytes(), area.join(OBSERVER));
        std::thread::sleep(EVERY);
    }
    Ok(())
}
