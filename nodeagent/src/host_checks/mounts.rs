//! Watches the mounts of containers: tells the core of a file system that has failed, reports starts that wait or have
//! repaired something, has abandoned containers cleared away, and volumes grown. It also reports interfaces
//! that systems have left down, and addresses that they lack.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cluster::{ContainerId, Epoch, NodeReport, StartFinding};
use decide::{Happened, Input};

use super::Findings;
use crate::containers::Containers;
use crate::host::progress;
use crate::network::carriers::Carriers;
use crate::storage::block::watch;
use crate::workers::Throttle;

const EVERY: Duration = Duration::from_secs(1);
/// File systems are checked in every third round, because each check asks the file server.
const ROUNDS_PER_CHECK: u64 = 3;
/// Delegations are returned after a check that took this long, because the server may have restarted, and otherwise in
/// rare rounds: each return costs a few writes.
const SERVER_WAS_AWAY: Duration = Duration::from_secs(2);
const ROUNDS_PER_RETURN: u64 = 20 * ROUNDS_PER_CHECK;
/// A stall has lasted this long when the drivers first list it.
const LISTED_AFTER: Duration = Duration::from_secs(5);

/// Looks again and again until the agent ends. Needs a thread of its own.
pub fn monitor(findings: &Findings, containers: &Arc<Containers>, mut throttle: Throttle) {
    // A check hangs with its storage, so each has a thread. Keyed by the note of the mount.
    let mut checks: BTreeMap<PathBuf, JoinHandle<()>> = BTreeMap::new();
    let mut carriers = Carriers::default();
    let mut stalls = Stalls::default();
    for round in (0..).take_while(|_| !findings.inputs.is_closed()) {
        containers.clear_abandoned();
        let stalled = containers.storages().keep_up();
        stalls.report(findings, &stalled);
        let mut starts = progress::findings(containers.run_dir());
        for (container, epoch) in stalled.into_iter().take(NodeReport::STARTS_MAX.saturating_sub(starts.len())) {
            let waits_for = "its volume, which does not answer; health checks do not count meanwhile".into();
            starts.entry(container).or_insert(StartFinding { epoch, waits_for, ..StartFinding::default() });
        }
        let images = crate::storage::unfenced::images(containers.run_dir());
        findings.note(|report| (report.starts, report.images) = (starts.into(), images.into()));
        if round % ROUNDS_PER_CHECK == 0
            && let Ok((down, missing)) = carriers.check(containers.run_dir(), |leaf| containers.is_frozen(leaf))
        {
            findings.note(|report| (report.interfaces_down, report.addresses_missing) = (down.into(), missing.into()));
        }
        checks.retain(|_, check| !check.is_finished());
        for ((container, epoch), note) in
            if round % ROUNDS_PER_CHECK == 0 { containers.storages().watched() } else { Vec::new() }
        {
            let inputs = findings.inputs.clone();
            let check = move |note: PathBuf| {
                let began = Instant::now();
                if let Some(reason) = watch::fault(&note) {
                    let what = Happened::FileSystemFailed { reason: reason.into() };
                    let _ = inputs.send(Input::Happened { container, epoch, what });
                } else if began.elapsed() > SERVER_WAS_AWAY || round % ROUNDS_PER_RETURN == 0 {
                    watch::return_delegations(&note);
                }
            };
            checks.entry(note.clone()).or_insert_with(|| std::thread::spawn(move || check(note)));
        }
        std::thread::sleep(EVERY);
        // The limits and the stalls of volumes cannot wait.
        while throttle.skips_round() {
            stalls.report(findings, &containers.storages().keep_up());
            std::thread::sleep(EVERY);
        }
    }
}

/// The time at which each stall was first listed.
#[derive(Default)]
struct Stalls(BTreeMap<(ContainerId, Epoch), Instant>);

impl Stalls {
    /// Reports those of `stalled` that have lasted.
    fn report(&mut self, findings: &Findings, stalled: &[(ContainerId, Epoch)]) {
        self.0 = stalled.iter().map(|key| (*key, self.0.get(key).copied().unwrap_or_else(Instant::now))).collect();
        let limit = Duration::from_millis(NodeReport::STALL.as_millis()).saturating_sub(LISTED_AFTER);
        let lasting = self.0.iter().filter(|(_, since)| since.elapsed() >= limit).map(|(key, _)| *key);
        let lasting = Arc::new(lasting.take(NodeReport::STALLS_MAX).collect());
        findings.note(|report| report.stalls = lasting);
    }
}
