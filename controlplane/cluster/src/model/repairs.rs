//! Records and commands for trouble inside a container, and for mistakes of operators: OOM kills, forced stops, deleted
//! containers, and calls that change nothing in the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::{Container, Desired};
use super::ids::{ContainerId, Epoch, Name, NodeId, Revision};
use super::mirror::Mirror;
use super::storage::Storage;
use super::template::Template;
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

/// Maximum number of deleted containers that can be brought back. It bounds the state where nobody discards leftovers.
pub const DELETED_MAX: usize = 10_000;

/// A deleted container whose files are still on its storage.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DeletedContainer {
    pub container: Arc<Container>,
    pub at: WallTime,
    pub revision: Revision,
    /// The digest of each of its templates. Its files fit no other content.
    pub digests: Arc<[Arc<str>]>,
    /// The first id that was not given out then. A shared disk from this id on is only a namesake of the one that it had.
    pub next_id: u64,
    pub mirror: Option<Arc<Mirror>>,
    /// The nodes whose copy of the mirror was discarded. It cannot come back then.
    pub discarded_on: Arc<[NodeId]>,
    /// The templates of its volume and snapshots that were removed since. They come back with it.
    #[added(8)]
    pub removed_templates: Vec<Arc<Template>>,
    /// Its storage, if that was removed since. It comes back only on a storage that is added at the same place.
    #[added(9)]
    pub removed_storage: Option<Arc<Storage>>,
    /// The [`crate::Coverage::origin`] on each target that it was restored from. It may have no other backups.
    #[added(10)]
    pub origins: Arc<BTreeMap<String, String>>,
}

impl Container {
    /// Returns the names of the templates beneath its volume and its snapshots.
    pub fn all_templates(&self) -> impl Iterator<Item = &Name> {
        self.spec.templates().chain(self.snapshots.iter().flat_map(|snapshot| snapshot.templates.iter()))
    }
}

/// The last epoch in which the kernel killed processes of a container for lack of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct OomKills {
    pub epoch: Epoch,
    pub count: u64,
    /// When the last kill was noticed, and the limit of memory at that time.
    pub at: WallTime,
    pub limit_bytes: u64,
    /// An operator has restarted the container since, or reset its budgets.
    pub is_acknowledged: bool,
}

impl OomKills {
    /// The alarm of a kill at night is still there in the morning.
    const ALARM_FOR: Span = Span::seconds(24 * 60 * 60);
    /// Shortest time between two entries of the log for one container.
    const NOTED_EVERY: Span = Span::seconds(60);

    pub fn text(&self) -> String {
        let killed = if self.count == 1 { "a process".to_owned() } else { format!("{} processes", self.count) };
        format!("the kernel has killed {killed}, under a limit of {} MiB", self.limit_bytes >> 20)
    }
}

impl Container {
    /// Returns the kills that nobody has acted on.
    pub fn open_oom_kills(&self, now: WallTime) -> Option<&OomKills> {
        self.oom_kills.as_deref().filter(|kills| {
            self.desired == Desired::Running
                && !kills.is_acknowledged
                && self.spec_in_force().resources.memory_bytes <= kills.limit_bytes
                && now.since(kills.at) < OomKills::ALARM_FOR
        })
    }

    /// Returns the command that records the `count` of kills that its node has measured, if that is due.
    pub fn note_oom_kills(&self, epoch: Epoch, count: u64, now: WallTime) -> Option<RepairCommand> {
        let is_due =
            self.oom_kills.as_ref().is_none_or(|it| now.since(it.at) >= OomKills::NOTED_EVERY || it.is_acknowledged);
        (is_due && epoch == self.epoch && count > self.oom_kills_of_epoch()).then_some(RepairCommand::NoteOomKills {
            container: self.id,
            epoch,
            count,
        })
    }

    pub(crate) fn oom_kills_of_epoch(&self) -> u64 {
        self.oom_kills.as_ref().filter(|it| it.epoch == self.epoch).map_or(0, |it| it.count)
    }

    pub(crate) fn with_kills_acknowledged(mut self) -> Container {
        self.oom_kills.iter_mut().for_each(|kills| Arc::make_mut(kills).is_acknowledged = true);
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairCommand {
    /// Brings a deleted container back, stopped.
    Undelete { container: ContainerId, name: Name },
    /// Comes before the files are removed, so that no container is brought back without them. `node` removes them.
    Discard { storage: Name, node: Option<NodeId>, containers: Arc<[ContainerId]> },
    /// Stops it without its grace, also if a stop is under way.
    Kill { container: ContainerId },
    /// Ends its job. A container that waits for its first files is deleted.
    CancelJob { container: ContainerId },
    /// `count` processes of this epoch were killed so far.
    NoteOomKills { container: ContainerId, epoch: Epoch, count: u64 },
    /// Gives an event to a call that has no command of its own.
    NoteCall { container: Option<ContainerId>, text: Arc<str> },
    /// Suspends its probes for `span` from now on, in place of an earlier suspension.
    HoldChecks { container: ContainerId, span: Span, reason: Arc<str> },
    /// The suspension of its probes has run out.
    ResumeChecks { container: ContainerId },
    /// `node` has the disk of another node now, and takes over the copies on it.
    TakeCopies { storage: Name, node: NodeId },
    /// Starts it on a new volume, in place of one that is missing.
    StartAfresh { container: ContainerId },
}
