//! Kills a workload without waiting for its end, even one whose start hangs on a storage and may go on at any time.

use std::collections::BTreeSet;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};

use cluster::{ContainerId, Epoch, OnQuorumLoss};
use guard::starter::{Client, Label, StarterError};

use super::Starters;
use crate::host::error::DriverError;
use crate::host::workload::Workload;

#[derive(Default)]
pub(super) struct Starts {
    /// The connection of each start and each work on a disk that is under way.
    connections: Vec<(Key, Weak<UnixStream>)>,
    /// The epochs for which nothing may be started any more.
    killed: BTreeSet<Key>,
}

type Key = (ContainerId, Epoch);

impl Starters {
    /// Calls `start`, which must start everything through `client`. After [`Starters::kill`] none of its requests succeeds.
    pub fn unless_killed<T>(
        &self,
        workload: &Workload,
        client: &mut Client,
        start: impl FnOnce(&mut Client) -> Result<T, DriverError>,
    ) -> Result<T, DriverError> {
        let key = (workload.container, workload.epoch);
        let handle = Arc::new(client.handle().map_err(DriverError::io("keep the connection to", self.run_dir()))?);
        let refused =
            |reason: &str| DriverError::Runtime { operation: "start", workload: *workload, reason: reason.into() };
        // Without a lease that starter runs helpers for the sake of stops, and the guard does not end them.
        if workload.policy == OnQuorumLoss::Pause
            && client.greeting().map_err(DriverError::starter("start", *workload))?.incarnation == 0
        {
            return Err(refused("its node has no lease"));
        }
        let mut starts = self.starts();
        if starts.killed.contains(&key) {
            return Err(refused("it was killed"));
        }
        starts.connections.retain(|(_, connection)| connection.strong_count() > 0);
        starts.connections.push((key, Arc::downgrade(&handle)));
        drop(starts);
        start(client)
    }

    /// Sends SIGKILL to every task and helper of an epoch, and lets no other be born. Returns false if the guard has no
    /// cgroups: then the signal reaches only the first process, which may hang before it ends the others.
    pub fn kill(&self, key: Key) -> Result<bool, StarterError> {
        let mut starts = self.starts();
        starts.killed.insert(key);
        // The starter reads what was sent before this earlier than the requests below.
        for connection in starts.connections.iter().filter(|(of, _)| *of == key).filter_map(|(_, it)| it.upgrade()) {
            let _ = connection.shutdown(Shutdown::Both);
        }
        drop(starts);
        let mut is_complete = true;
        for (place, task) in self.tasks(|label: &Label| (label.container, label.epoch) == (key.0.0, key.1.0))? {
            let Some(mut client) = self.connect(place)? else { continue };
            is_complete &= client.greeting()?.cgroup.is_some();
            client.signal(task.id, 9, true)?;
        }
        Ok(is_complete)
    }

    pub fn was_killed(&self, key: Key) -> bool {
        self.starts().killed.contains(&key)
    }

    fn starts(&self) -> MutexGuard<'_, Starts> {
        self.starts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
