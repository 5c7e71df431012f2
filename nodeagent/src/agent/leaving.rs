//! The loop's part in leaving: tells the leader, and in the end removes what the node has put into the kernel.

use std::path::Path;
use std::time::Duration;

use decide::Input;
use guard::cgroup;
use proto::wire::ShuttingDown;
use tokio::sync::oneshot;

use super::AgentLoop;
use crate::config::{Config, GuardStart};
use crate::control::Prospect;
use crate::host::clock;
use crate::network::balance::director;
use crate::network::{forwards, vlans};

/// Time for mounts and devices to go down.
pub const DOWN_WITHIN: Duration = Duration::from_secs(20);
/// Time for the guard and its starters to end.
const GUARD_ENDS_WITHIN: Duration = Duration::from_secs(2);

impl AgentLoop {
    /// Leaves without waiting for the leader. Members that go off too stay until the node has left.
    pub(super) fn leave(&mut self) {
        if !self.is_leaving {
            self.leader.announce(ShuttingDown { at_once: true, ..ShuttingDown::default() }, oneshot::channel().0);
        }
        self.take(Input::Leave);
    }

    pub(super) fn prospect(&self) -> Prospect {
        match self.session {
            _ if self.is_leaving => Prospect::Leaves,
            Some(_) => Prospect::HasLeader,
            None if self.core.has_majority(clock::now()) || self.core.phase() == "waking" => Prospect::SeeksLeader,
            // Paused containers lose nothing by waiting, and can shut down if the majority was away only for a moment.
            None if self.core.phase() != "serving" && !self.core.journal().begun.is_empty() => Prospect::SeeksLeader,
            None => Prospect::Leaves,
        }
    }

    pub(super) async fn clear_kernel(&self, run_dir: &Path) {
        let (storages, run_dir) = (self.containers.storages().clone(), run_dir.to_owned());
        let tunnel = self.tunnel.clone();
        let cleared = self.threads.spawn_blocking(move || {
            if let Err(error) = forwards::remove_table(&run_dir) {
                tracing::warn!(error = crate::chain(&error), "cannot remove the table of published ports");
            }
            // The threads of the directors may not have got to it yet.
            director::found(&run_dir).iter().for_each(|path| drop(director::sweep(path)));
            if let Err(error) = vlans::remove_all_unused() {
                tracing::warn!(%error, "cannot remove the bridges of VLANs");
            }
            let are_down = storages.take_down(DOWN_WITHIN);
            // A device that stays may still send, so it keeps the tunnel and its guards.
            if are_down {
                tunnel.leave();
            }
            are_down
        });
        if !matches!(tokio::time::timeout(DOWN_WITHIN, cleared).await, Ok(Ok(true))) {
            tracing::error!("a volume is still in use, so its device stays until the next reboot");
        }
    }
}

/// Removes the cgroups of a guard that was told to end. A root that the operator has chosen stays.
pub(super) async fn remove_cgroups(config: &Config) {
    let is_ours = config.guard.start != GuardStart::External && config.guard.cgroup_root.is_none();
    let root = cgroup::Hierarchy::find().and_then(|it| cgroup::default_root(&it, &config.run_dir).ok());
    let Some(root) = root.filter(|_| is_ours) else { return };
    let removed = async {
        while !cgroup::remove_empty(&root) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(GUARD_ENDS_WITHIN, removed).await.is_err() {
        tracing::warn!(root = %root.display(), "a cgroup is still in use, so it stays");
    }
}
