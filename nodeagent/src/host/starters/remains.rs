//! Finds and removes what ended incarnations and workloads have left: cgroups, sockets and bundles.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cluster::OnQuorumLoss;
use guard::Slot;
use guard::containment::Note;
use guard::starter::{self, Client};

use super::{StarterKey, Starters, key_of, leaf_of, workload_of};
use crate::host::workload::guard_policy;

impl Starters {
    /// Removes the empty cgroups and the sockets of incarnations that have ended. Runtimes remove their groups
    /// only when they are asked to, and the guard does not ask. Never fails; what stays is met again.
    pub fn sweep(&self, slot: &Slot) {
        let dead = |incarnation: u64| slot.incarnation(incarnation).is_none_or(|state| state.ended);
        let is_gone = |place: StarterKey| dead(place.1) && matches!(self.connect(place), Ok(None));
        for folder in self.group_roots().iter().flat_map(fs::read_dir).flatten().flatten() {
            let name = folder.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix('i')?.parse::<u64>().ok());
            // 0 is the namespace for proofs.
            let Some(number) = number.filter(|number| *number != 0) else { continue };
            if is_gone((OnQuorumLoss::Stop, number)) {
                // A `keep` starter that answers still needs its groups.
                let is_kept = !is_gone((OnQuorumLoss::Keep, number));
                let path = folder.path();
                guard::cgroup::remove_empty(&if is_kept { path.join(guard::Policy::Stop.word()) } else { path });
            }
        }
        let groups =
            self.group_roots().into_iter().flat_map(|root| fs::read_dir(root.join("pause/work"))).flatten().flatten();
        for group in groups.filter(|group| group.path().is_dir()) {
            let name = group.file_name().to_string_lossy().into_owned();
            let leaf = name.trim_suffix(guard::cgroup::START);
            // A workload has its note from before its start until its end.
            if key_of(leaf).is_some() && Note::read(&self.run_dir, leaf).is_none() {
                guard::cgroup::remove_empty(&group.path());
            }
        }
        let is_over = |place: &StarterKey| place.0 != OnQuorumLoss::Pause && is_gone(*place);
        for place in self.places().unwrap_or_default().into_iter().filter(is_over) {
            let socket = starter::socket_path(&self.run_dir, guard_policy(place.0), place.1);
            let _ = fs::remove_file(socket.with_extension("log"));
            let _ = fs::remove_file(socket);
        }
    }

    /// Returns the bundles of containers that ended while there was no agent, except those of `spared`. Must not be
    /// called while anything is being started.
    pub fn orphaned_bundles(&self, slot: &Slot, spared: &BTreeSet<String>) -> Vec<PathBuf> {
        let Ok(tasks) = self.tasks(|_| true) else { return Vec::new() };
        let leaves = tasks.iter().map(|(place, task)| leaf_of(&workload_of(*place, &task.label)));
        let known: BTreeSet<String> = leaves.chain(spared.iter().cloned()).collect();
        let is_orphaned = |bundle: &fs::DirEntry| {
            let is_left = bundle.file_name().to_str().is_some_and(|it| it.starts_with('c') && !known.contains(it));
            // The guard needs this note for as long as it is ending the container.
            let owner = guard::fuse::Owner::of(&bundle.path()).filter(|it| it.policy != guard::Policy::Pause);
            let is_dying = owner.and_then(|it| slot.incarnation(it.incarnation)).is_some_and(|state| !state.ended);
            is_left && !is_dying
        };
        let bundles = fs::read_dir(self.run_dir.join("bundles")).into_iter().flatten().flatten();
        bundles.filter(is_orphaned).map(|bundle| bundle.path()).collect()
    }

    /// This node's folder in every hierarchy of cgroups.
    fn group_roots(&self) -> Vec<PathBuf> {
        let greeting = Client::connect(&self.run_dir, guard::Policy::Stop, 0).and_then(|mut client| client.greeting());
        let Some(branch) = greeting.ok().and_then(|greeting| greeting.cgroup) else { return Vec::new() };
        // Strips `/i0/stop` from `/root/i0/stop` to get this node's root.
        let Some(root) = Path::new(&branch).ancestors().nth(2).and_then(|root| root.strip_prefix("/").ok()) else {
            return Vec::new();
        };
        let top = Path::new("/sys/fs/cgroup");
        let below = fs::read_dir(top).into_iter().flatten().flatten().map(|entry| entry.path());
        let roots = below.chain([top.to_owned()]).map(|hierarchy| hierarchy.join(root));
        roots.filter(|path| !root.is_empty() && path.is_dir()).collect()
    }
}
