//! Looks for the registered folders.
//! Out: for each, why this node cannot use it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::Name;
use cluster::agent::Watch;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Check, Findings};
use crate::host::clock::next_round;
use crate::host::folders::check;

const EVERY: Duration = Duration::from_secs(2);
/// Time after which a folder counts as hanging. Its look goes on, and no second one begins beside it.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

pub async fn monitor(mut watch: watch::Receiver<Arc<Watch>>, findings: Findings) {
    let mut hanging: BTreeMap<Name, JoinHandle<std::io::Result<()>>> = BTreeMap::new();
    loop {
        let watched = watch.borrow_and_update().clone();
        let folders = &watched.folders;
        let mut before = std::mem::take(&mut hanging);
        let looks = folders.iter().map(|folder| {
            let (name, folder) = (folder.name.clone(), folder.clone());
            (name.clone(), before.remove(&name).unwrap_or_else(|| tokio::task::spawn_blocking(move || check(&folder))))
        });
        let (looks, until, mut faults): (Vec<_>, _, _) =
            (looks.collect(), Instant::now() + ANSWERS_WITHIN, BTreeMap::new());
        for (name, mut look) in looks {
            let fault = match timeout_at(until, &mut look).await {
                Ok(Ok(found)) => found.err().map(|error| proto::excerpt(error.to_string())).unwrap_or_default(),
                Ok(Err(_)) => return,
                Err(_) => {
                    hanging.insert(name.clone(), look);
                    "its file system does not answer".to_owned()
                }
            };
            faults.insert(name, fault.into());
        }
        findings.note_check(Check::Folders, Some(watched.recheck), |report| report.folders = Arc::new(faults));
        tokio::select! {
            changed = watch.changed() => if changed.is_err() { return },
            () = sleep_until(next_round(EVERY)), if !folders.is_empty() => {}
        }
    }
}
