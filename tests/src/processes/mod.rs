//! Runs members, agents and guards as real processes and talks to them as any user does. Every cluster gets folders and
//! addresses of its own, so tests run side by side. Everything that was started ends with the test, however the test
//! ends. Tests never sleep: they ask until something is true or a deadline has passed.

pub mod http;
mod cluster;
mod machine;
mod not_run;
mod programs;
pub mod registry;
mod relay;
pub mod releases;
pub mod wait;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

pub use cluster::die_with_test;
pub use cluster::{Cluster, Member, number};
pub use machine::Machine;
pub use not_run::not_run;
pub use programs::{Ended, Programs, profile_folder, program, run};
pub use relay::Relay;
pub use wait::{PATIENCE, hold, until, until_so};

/// Waits until a node of the profile `relaxed` that renews its lease no more would have been fenced.
pub fn outlast_a_lease() {
    let terms = ::cluster::Profile::Relaxed.terms();
    hold((2 * terms.lease.0 + terms.kill.0).div_ceil(1_000_000_000));
}

fn counted() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    COUNT.fetch_add(1, Ordering::Relaxed)
}

/// Returns a new request id: the version 7 UUID of a session with one request.
pub fn request_id() -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    let millis = now.as_millis() as u64 & 0xffff_ffff_ffff;
    let (pid, count) = (u64::from(std::process::id()), counted());
    let node = (pid & 0xff_ffff) << 24 | count & 0xff_ffff;
    format!("{:08x}-{:04x}-7{:03x}-8000-{node:012x}", millis >> 16, millis & 0xffff, count & 0xfff)
}

/// A temporary folder that is removed with the value. If the test fails it is kept and its path printed.
pub struct Folder(PathBuf);

impl Folder {
    pub fn new(name: &str) -> Folder {
        let path = std::env::temp_dir().join(format!("quorate-{}-{}-{name}", std::process::id(), counted()));
        std::fs::create_dir_all(&path).expect("a temporary folder");
        Folder(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("kept for you to look at: {}", self.0.display());
        } else {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

/// Returns nothing for a log that is missing, or that a test has replaced by a device.
fn read_log(path: &std::path::Path) -> String {
    if path.is_file() { std::fs::read_to_string(path).unwrap_or_default() } else { String::new() }
}
