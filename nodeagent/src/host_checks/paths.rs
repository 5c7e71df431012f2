//! Reports which addresses of members can be reached, for members with several.
//! In: results of heartbeats. Out: a part of the node's report.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep_until;

use super::Findings;
use crate::host::clock::next_round;
use crate::link::path_health::PathHealth;

const EVERY: Duration = Duration::from_secs(1);

pub async fn monitor(paths: PathHealth, findings: Findings) {
    loop {
        let found = Arc::new(paths.found(Instant::now()));
        let every = if found.is_empty() { EVERY * 2 } else { EVERY };
        findings.note(|report| report.paths = found);
        sleep_until(next_round(every)).await;
    }
}
