//! Decides the next step for this node's copy of one mirror, from the leader's order and from what DRBD shows.
//! Rule: a copy acknowledges writes without its peer only while the log says that it is the only current one.
//! The caller reads the order first and DRBD afterwards, and saves [`Notes`] before it acts or reports.
//! docs/internals/design/volumes.md explains each rule.

mod keeper;
mod attached;
mod pair;

use std::sync::Arc;

use cluster::agent::MirrorOrder;
use cluster::{CopyState, MirrorAsk, MirrorCopy, Moment, Span, TUNNEL_INTERFACE};
use serde::{Deserialize, Serialize};

/// How far the node is with leaving.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    #[default]
    Staying,
    /// Its containers have ended. Its copies are sealed, or their pairs closed.
    Leaving,
    /// It no longer speaks to the leader. Its devices go down.
    TakingDown,
}

/// A DRBD device, as the kernel shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Device {
    pub link: Link,
    pub is_primary: bool,
    pub is_peer_primary: bool,
    /// Its writes wait, because its link has broken.
    pub is_frozen: bool,
    pub disk: Disk,
    pub peer_disk: Disk,
    /// Progress of a sync.
    pub percent: u8,
    pub seconds_left: u32,
    /// The bytes that its bitmap marks.
    pub out_of_sync: u64,
    pub is_verifying: bool,
    /// This node has paused syncs.
    pub is_sync_paused: bool,
    pub bytes: u64,
}

/// The connection between the two copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    #[default]
    StandAlone,
    Listening,
    Syncing,
    Connected,
}

/// The state of one copy's disk, in DRBD's terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    /// Detached, or failed.
    #[default]
    Missing,
    /// The disk belongs to a peer that is not connected, or is still being attached.
    Unknown,
    Inconsistent,
    Outdated,
    Consistent,
    UpToDate,
}

/// One step that the driver carries out on a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Attaches the files. With `creates`, missing ones are made.
    Up {
        creates: Option<Content>,
    },
    Down,
    /// Removes the files of earlier copies.
    RemoveDropped,
    /// Makes the files as large as the order says.
    Enlarge,
    /// Makes the device as large as the files.
    Resize {
        is_connected: bool,
    },
    /// Makes each write to the files durable before it completes. This is needed because DRBD's primary forgets a write
    /// before the secondary has flushed it (`receive_Barrier` in Linux), and DRBD never flushes the blocks of a sync.
    /// Then turns off DRBD's own flushes, where they add nothing.
    WriteThrough,
    /// Makes a sync durable also on a file system that does not write through.
    Flush,
    /// Sets the rate of syncs and the time limits of the link.
    Tune,
    PauseSync(bool),
    /// Tries whether the peer's port answers.
    ProbePeer,
    Connect {
        discards: bool,
    },
    /// Disconnects by force. A negotiated disconnect would mark one of the copies as outdated.
    Disconnect,
    /// Disconnects by force, as `Disconnect` does. The next connection continues the sync.
    AbortStalledSync,
    /// Marks the peer as outdated and disconnects, so that writes go on without a freeze.
    OutdatePeer,
    Promote {
        is_alone: bool,
    },
    Demote,
    /// Lets frozen writes go on.
    Resume,
    /// Makes frozen writes fail: kills the writers, detaches the disk, and only then resumes I/O. While the disk has
    /// requests in flight, this step returns an error and leaves the device frozen.
    FailWrites,
}

/// The content with which the files of a new copy begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Zeros, which the other copy began with too.
    Zeros,
    /// Nothing: it needs a sync of the whole content.
    None,
}

/// Notes about one copy. They outlive the agent, but not the copy's device in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
    /// [`MirrorCopy::born`] of the files that are attached, and their size.
    pub born: u64,
    pub bytes: u64,
    /// The highest version of any order.
    pub version: u64,
    /// The copy is known to have every acknowledged write. DRBD's metadata alone does not prove that.
    pub is_proven: bool,
    /// The version of the order for which the copy has decided to request `Alone` or `Seal`. That request may reach the
    /// log at any later time.
    pub asked_alone: Option<u64>,
    /// The secret and the addresses with which it listens.
    pub listens_with: (u128, [String; 2]),
    /// Its disk was detached on purpose, or is about to be.
    pub is_deposed: bool,
    /// [`MirrorOrder::sync_rate`] as it was last set.
    #[serde(default)]
    pub sync_rate: u64,
    /// Its volume may be mounted without flushes.
    #[serde(default)]
    pub skips_flushes: bool,
}

/// The result of one look: the step to carry out, and the report for the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    pub action: Option<Action>,
    pub state: CopyState,
    pub ask: Option<MirrorAsk>,
    /// The files of earlier copies are gone, as the order demands.
    pub has_removed: bool,
    /// The device may be mounted.
    pub is_writable: bool,
}

/// Decides the steps of one copy. Only its notes outlive the agent.
#[derive(Clone, Debug, Default)]
pub struct Keeper {
    pub notes: Notes,
    pub stage: Stage,
    /// Why its disk cannot be used, and the time of the next try.
    fault: Option<(Arc<str>, Moment)>,
    /// The pause after the last failure of its disk. Zero again once the copy is current, connected and up to date.
    disk_pause: Span,
    /// A step, and the time before which it is not repeated.
    paused_step: Option<(Action, Moment)>,
    /// The time since which the pair is open but not connected.
    listens_since: Option<Moment>,
    /// During a sync: [`Device::out_of_sync`] at the last look, and the time at which it last shrank.
    sync_progress: Option<(u64, Moment)>,
    /// The longer time limit for a stalled sync, after one was aborted.
    stalls_after: Option<Span>,
    /// The version of the order in which the peer's port has answered.
    peer_reached_in: Option<u64>,
    /// The version of the order in which the files of earlier copies were removed.
    files_removed_in: Option<u64>,
    /// The version of the order in which it has tried to outdate its peer.
    outdate_tried_in: Option<u64>,
    /// [`MirrorCopy::born`] of files that are missing or damaged.
    lost_born: Option<u64>,
    /// The copy has been primary since the pair was closed. So DRBD's metadata gives it a newer generation than its
    /// peer.
    has_been_primary: bool,
    /// [`Action::WriteThrough`] has succeeded since it was attached.
    writes_through: bool,
    /// Its files were flushed after its last sync.
    is_flushed: bool,
}

/// Why a step has failed.
#[derive(Clone, Debug)]
pub struct Fault {
    pub text: Arc<str>,
    /// The files of the copy are missing or damaged.
    pub has_lost_files: bool,
    /// Its disk is not mounted, so nothing was tried.
    pub lacks_disk: bool,
}

/// Everything that one look knows about an attached copy.
#[derive(Clone, Copy)]
struct Sight<'a> {
    now: Moment,
    order: &'a MirrorOrder,
    /// The log's record of this copy.
    own: &'a MirrorCopy,
    device: &'a Device,
    /// The device is mounted, or somebody waits to mount it.
    is_wanted: bool,
}

impl Device {
    /// Whether the copies are connected, and both are up to date.
    pub fn is_equal(&self) -> bool {
        self.is_synced() && self.peer_disk == Disk::UpToDate
    }

    /// Whether its files may be read for a sync or a verification.
    pub fn allows_tasks(&self) -> bool {
        // A frozen secondary must be allowed. A primary whose link broke just before it was demoted stays frozen until
        // the next connection, and that connection waits for the tasks.
        let is_frozen_primary = self.is_frozen && self.is_primary;
        self.disk.is_attached() && !is_frozen_primary
    }

    /// Whether the link is up, with or without a sync.
    fn is_connected(&self) -> bool {
        matches!(self.link, Link::Syncing | Link::Connected)
    }

    /// Whether the link is up, no sync runs, and this copy is up to date.
    fn is_synced(&self) -> bool {
        self.link == Link::Connected && self.disk == Disk::UpToDate
    }
}

impl Disk {
    fn is_attached(self) -> bool {
        !matches!(self, Disk::Missing | Disk::Unknown)
    }
}

/// Whether a leaving node may stop waiting for the log to close or seal this mirror.
pub fn is_released(order: &MirrorOrder) -> bool {
    let Some(own) = &order.own else { return true };
    // The log proves a copy after a reboot only if the pair is closed or the copy is sealed, so the node waits for one
    // of these. It does not wait if the members are too old to support seals.
    if !order.is_open || own.is_sealed || !order.can_seal {
        return true;
    }

    // The wait is useful only while one of the copies can still request `Alone` or `Seal`.
    let is_peer_usable = order.peer.as_ref().is_some_and(|peer| is_current_and_ready(peer) && !peer.is_sealed);
    let can_peer_request = order.is_peer_up && is_peer_usable;
    let can_own_request = is_current_and_ready(own) && !order.is_held_elsewhere;
    !can_peer_request && !can_own_request
}

fn is_current_and_ready(copy: &MirrorCopy) -> bool {
    copy.is_current && copy.state == CopyState::Ready
}

/// Returns the secret and the two addresses with which a copy is to listen. An address that is not known is empty.
fn link_settings(order: &MirrorOrder) -> (u128, [String; 2]) {
    let own = match &order.own {
        // The address inside the tunnel never changes, so a new address of the node needs no new connection.
        Some(_) if order.tunnel.is_some() => TUNNEL_INTERFACE.to_owned(),
        Some(copy) => copy.address.to_string(),
        None => String::new(),
    };
    let peer = order.peer_address().map(|address| address.to_string()).unwrap_or_default();
    (order.secret, [own, peer])
}
