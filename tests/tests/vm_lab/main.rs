//! The promises on real NFS, DRBD and Ceph, between separate kernels. Each test boots a lab of its own, and they run one at a time.
//! Those that take a quarter of an hour or more are ignored unless asked for.

mod backups;
mod failover;
mod late_writes;
mod outages;
mod postgres;
mod setup;
mod volumes;

use tests::processes::not_run;
use tests::vm_lab::{self, NODES, Network, Options, VmLab};

const BOTH: [Network; 2] = [Network::Heartbeats, Network::Storage];
const NO_FAULTS: [&str; 0] = [];

fn with_lab(options: &Options, story: impl FnOnce(&VmLab)) {
    match vm_lab::lacks() {
        Some(reason) => not_run("", &reason),
        None => story(&VmLab::up(options)),
    }
}

fn other(node: &str) -> &'static str {
    NODES[usize::from(node == NODES[0])]
}

#[track_caller]
fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is not in:\n{text}");
}
