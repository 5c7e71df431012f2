//! Decides the next step for this node's copy of one mirror, from the leader's order and from what DRBD shows.
//! Rule: a copy acknowledges writes without its peer only while the log says that it is the only current one.
//! The caller reads the order first and DRBD afterwards, and saves [`Notes`] before it acts or reports.
//! docs/internals/design/volumes.md explains each rule.

use std::sync::Arc;

use cluster::agent::MirrorOrder;
use cluster::{CopyState, MirrorAsk, MirrorCopy, Moment, Span};
use planted::planted;
use serde::{Deserialize, Serialize};

/// Pause before a step is repeated that has failed, or that has not had its effect.
const AGAIN: Span = Span::seconds(1);
/// First and longest pause before a disk that has failed is tried again. Each try that fails stalls the writer for a moment.
const DISK_AGAIN: Span = Span::seconds(10);
const DISK_AGAIN_MAX: Span = Span::seconds(600);
/// Time after which a pair that does not connect is closed again, so that its current copy can outlive a reboot.
const CONNECTS_WITHIN: Span = Span::seconds(15);
/// Time for which a sealed copy that nobody needs waits for its peer's node. Machines take different times to boot.
const BOOTS_WITHIN: Span = Span::seconds(300);
/// Time without progress after which a sync is aborted. It doubles with each abort until the copies are equal, because the
/// exchange of large bitmaps shows no progress either.
const STALLS_AFTER: Span = Span::seconds(30);
const STALLS_AFTER_MAX: Span = Span::seconds(3600);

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
    /// No sync runs, by the order of this node.
    pub is_sync_paused: bool,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    #[default]
    StandAlone,
    Listening,
    Syncing,
    Connected,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    /// Detached, or failed.
    #[default]
    Missing,
    /// That of a peer that is not connected, or one that is being attached.
    Unknown,
    Inconsistent,
    Outdated,
    Consistent,
    UpToDate,
}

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
    /// Makes each write to the files durable before it ends. The primary forgets a write before the
    /// secondary has flushed it (`receive_Barrier` in Linux), and nobody flushes the blocks of a sync.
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
    /// Without telling the peer, which would mark one of the copies as outdated.
    Disconnect,
    /// Disconnects likewise. The next connection continues the sync.
    AbortStalledSync,
    /// Marks the peer as outdated and disconnects, so that writes go on without a freeze.
    OutdatePeer,
    Promote {
        is_alone: bool,
    },
    Demote,
    /// Lets frozen writes go on.
    Resume,
    /// Kills the writers and detaches the disk first, so that nobody sees a frozen write succeed. While the disk has
    /// requests it fails, and leaves the device frozen.
    FailWrites,
}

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
    /// It has been found up to date since it was attached, whatever DRBD concludes from its metadata.
    pub is_proven: bool,
    /// The version for which it has asked to be alone or sealed. That request may arrive at any time.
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

/// The result of one look.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    pub action: Option<Action>,
    pub state: CopyState,
    pub ask: Option<MirrorAsk>,
    pub has_removed: bool,
    /// The device may be mounted.
    pub is_writable: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Keeper {
    pub notes: Notes,
    pub stage: Stage,
    /// Why its disk cannot be used, and the time of the next try.
    fault: Option<(Arc<str>, Moment)>,
    disk_pause: Span,
    /// No step is repeated before this time.
    rests: Option<(Action, Moment)>,
    listens_since: Option<Moment>,
    /// During a sync: [`Device::out_of_sync`] at the last look, and the time at which it last shrank.
    sync_progress: Option<(u64, Moment)>,
    /// Replaces [`STALLS_AFTER`] after an abort.
    stalls_after: Option<Span>,
    /// The versions for which the peer's port has answered, and for which dropped files were removed.
    reached: Option<u64>,
    removed: Option<u64>,
    /// The version in which it has tried to outdate its peer.
    outdated: Option<u64>,
    /// [`MirrorCopy::born`] of files that are missing or damaged.
    lost: Option<u64>,
    /// It has been primary since the pair was closed. So it has a newer generation in DRBD's metadata than its peer.
    has_led: bool,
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
    own: &'a MirrorCopy,
    device: &'a Device,
    is_wanted: bool,
}

type Next = (Option<Action>, Option<MirrorAsk>);

impl Device {
    pub fn is_equal(&self) -> bool {
        self.link == Link::Connected && [self.disk, self.peer_disk] == [Disk::UpToDate; 2]
    }

    /// Whether its files may be read for a sync or a verification. A primary whose link broke just before it was demoted
    /// stays frozen until the next connection, which waits for those tasks.
    pub fn allows_tasks(&self) -> bool {
        !(self.is_frozen && self.is_primary || matches!(self.disk, Disk::Missing | Disk::Unknown))
    }

    fn is_connected(&self) -> bool {
        matches!(self.link, Link::Syncing | Link::Connected)
    }
}

impl Keeper {
    pub fn new(notes: Notes) -> Keeper {
        Keeper { notes, ..Keeper::default() }
    }

    /// `is_wanted`: the device is mounted, or somebody waits to mount it. Returns `None` for an order that is outdated.
    pub fn look(
        &mut self,
        now: Moment,
        order: Option<&MirrorOrder>,
        device: Option<&Device>,
        is_wanted: bool,
    ) -> Option<Turn> {
        let order = order.filter(|_| self.stage != Stage::TakingDown);
        if order.is_some_and(|order| order.version < self.notes.version) {
            return None;
        }
        self.notes.version = order.map_or(self.notes.version, |order| order.version);
        let own = order.and_then(|order| Some((order, order.own.as_ref()?)));
        let mut turn = match (own, device) {
            _ if self.stage == Stage::TakingDown => {
                Turn { action: device.and_then(|device| take_down(device, is_wanted)), ..Turn::default() }
            }
            (Some((order, own)), Some(device)) if own.born == self.notes.born => {
                self.look_at_copy(Sight { now, order, own, device, is_wanted })
            }
            (_, Some(device)) => Turn { action: self.leave(device, is_wanted), ..Turn::default() },
            (Some((order, own)), None) => self.attach(now, order, own),
            (None, None) => {
                let removes = order.filter(|order| order.removes).map(|order| self.removed == Some(order.version));
                let action = (removes == Some(false)).then_some(Action::RemoveDropped);
                Turn { action, has_removed: removes == Some(true), ..Turn::default() }
            }
        };
        turn.action =
            turn.action.filter(|action| self.rests.is_none_or(|(last, until)| last != *action || until <= now));
        match (turn.action, own) {
            (Some(Action::Up { .. }), Some((order, own))) => {
                let Notes { version, asked_alone, .. } = self.notes;
                self.notes = Notes { born: own.born, bytes: order.bytes, version, asked_alone, ..Notes::default() };
                self.notes.sync_rate = order.sync_rate;
                self.notes.is_proven = planted!("attached-copy-is-trusted");
            }
            (Some(Action::Connect { .. }), Some((order, _))) => self.notes.listens_with = listening(order),
            (Some(Action::FailWrites), _) => self.notes.is_deposed |= device.is_some_and(|it| it.disk != Disk::Missing),
            _ => {}
        }
        Some(turn)
    }

    /// Takes the result of an action that was decided for `order`.
    pub fn done(&mut self, now: Moment, action: Action, order: &MirrorOrder, result: Result<(), Fault>) {
        let repeats = matches!(action, Action::ProbePeer | Action::Connect { .. } | Action::Resize { .. });
        if result.is_err() || repeats {
            self.rests = Some((action, now + AGAIN));
        }
        match (action, result) {
            (Action::Up { .. }, Ok(())) => {
                (self.fault, self.lost, self.has_led, self.writes_through) = Default::default()
            }
            (Action::Up { .. }, Err(fault)) if fault.lacks_disk => {
                (self.lost, self.fault) = (None, Some((fault.text, now + AGAIN)))
            }
            (Action::Up { .. }, Err(fault)) => {
                self.lost = order.own.as_ref().map(|own| own.born).filter(|_| fault.has_lost_files);
                self.fail(now, fault.text);
            }
            (Action::WriteThrough, Ok(())) => self.writes_through = true,
            (Action::Flush, Ok(())) => self.is_flushed = true,
            (Action::Tune, Ok(())) => self.notes.sync_rate = order.sync_rate,
            (Action::Enlarge, Ok(())) => self.notes.bytes = order.bytes,
            (Action::AbortStalledSync, Ok(())) => {
                let waited = self.stalls_after.unwrap_or(STALLS_AFTER);
                self.stalls_after = Some((waited + waited).min(STALLS_AFTER_MAX));
            }
            (Action::OutdatePeer, _) => self.outdated = Some(order.version),
            (Action::ProbePeer, Ok(())) => self.reached = Some(order.version),
            (Action::RemoveDropped, Ok(())) => self.removed = Some(order.version),
            _ => {}
        }
    }

    fn fail(&mut self, now: Moment, fault: Arc<str>) {
        self.disk_pause = (self.disk_pause + self.disk_pause).clamp(DISK_AGAIN, DISK_AGAIN_MAX);
        self.fault = Some((fault, now + self.disk_pause));
    }

    fn failure(&self) -> CopyState {
        self.fault.as_ref().map_or(CopyState::Unknown, |(fault, _)| CopyState::Failed(Arc::clone(fault)))
    }

    /// Files that may have had data are never made anew under the same name: they may only be out of sight, and come back.
    fn attach(&self, now: Moment, order: &MirrorOrder, own: &MirrorCopy) -> Turn {
        let creates = if own.is_blank { Some(Content::Zeros) } else { order.is_fresh.then_some(Content::None) };
        let is_renewed = self.lost.is_some_and(|born| born != own.born);
        let is_due = is_renewed || self.fault.as_ref().is_none_or(|(_, again)| *again <= now);
        let ask = (self.lost == Some(own.born) && !own.is_current && !order.is_open).then_some(MirrorAsk::Renew);
        let state = if is_renewed { CopyState::Unknown } else { self.failure() };
        Turn { action: (is_due && !order.awaits_seed).then_some(Action::Up { creates }), state, ask, ..Turn::default() }
    }

    /// Returns the next step to take down a device that is no longer wanted as it is.
    fn leave(&self, device: &Device, is_wanted: bool) -> Option<Action> {
        match device.is_primary {
            true if device.is_frozen && planted!("deposed-primary-resumes") => Some(Action::Resume),
            true if device.is_frozen || device.disk != Disk::Missing && !device.is_connected() => {
                Some(Action::FailWrites)
            }
            true => (!is_wanted).then_some(Action::Demote),
            false => Some(Action::Down),
        }
    }

    fn look_at_copy(&mut self, sight: Sight<'_>) -> Turn {
        let Sight { now, order, own, device, is_wanted } = sight;
        self.judge(sight);
        self.follow_sync(sight);
        self.notes.skips_flushes = is_wanted && (self.notes.skips_flushes || order.copies_write_through);
        let is_synced = (device.link, device.disk) == (Link::Connected, Disk::UpToDate);
        self.is_flushed &= is_synced;
        if device.disk == Disk::Missing && !self.notes.is_deposed && self.fault.is_none() {
            self.fail(now, "its disk has failed or is full; see the kernel log of its node".into());
        }
        // A detach that has begun is finished whatever the order says now: nothing else would end its freeze.
        self.notes.is_deposed &= device.is_primary || device.disk == Disk::Missing;
        if device.disk == Disk::Missing || device.is_primary && (!own.is_current || self.notes.is_deposed) {
            return Turn { action: self.leave(device, is_wanted), state: self.failure(), ..Turn::default() };
        }
        // A copy that becomes stale may be discarded, so it must see that its peer has all that it has.
        let is_left_behind =
            !own.is_current || (order.is_held_elsewhere || device.is_peer_primary) && device.is_equal();
        let state = match device.disk {
            _ if self.stage == Stage::Leaving && order.can_seal && is_left_behind => CopyState::Leaving,
            // The blocks of its sync are yet to be flushed.
            _ if self.notes.is_proven && !own.is_current && !self.is_flushed => CopyState::Unproven,
            _ if self.notes.is_proven => CopyState::Ready,
            Disk::Inconsistent if device.is_connected() => CopyState::Syncing(device.percent / 10 * 10),
            Disk::Inconsistent | Disk::Unknown => CopyState::Unknown,
            _ => CopyState::Unproven,
        };
        let (action, ask) = match () {
            () if device.disk == Disk::Unknown => (None, None),
            () if device.is_primary && !is_wanted && !device.is_frozen => (Some(Action::Demote), None),
            () if !own.is_current => (self.connect(sight, true), None),
            () if order.is_open => self.open(sight),
            () => self.closed(sight),
        };
        // A resize waits for the writes of its own node, for ever if those freeze meanwhile.
        let can_resize = match device.link {
            Link::Connected => device.is_peer_primary && !device.is_verifying,
            Link::Syncing => false,
            Link::StandAlone | Link::Listening => device.is_primary && !device.is_frozen,
        };
        let caching = (!self.writes_through).then_some(Action::WriteThrough);
        let flush = (is_synced && !own.is_current && !self.is_flushed).then_some(Action::Flush);
        let resize = Action::Resize { is_connected: device.is_connected() };
        let growth = match self.notes.bytes < order.bytes {
            true => Some(Action::Enlarge),
            false => (can_resize && device.bytes < order.bytes).then_some(resize),
        };
        let is_urgent = |action: &Action| !matches!(action, Action::ProbePeer | Action::Connect { .. });
        let is_due = |action: &Action| self.rests.is_none_or(|(last, until)| last != *action || until <= now);
        let pause = Some(self.pauses_sync(sight)).filter(|it| *it != device.is_sync_paused).map(Action::PauseSync);
        let tuning = (self.notes.sync_rate != order.sync_rate).then_some(Action::Tune).filter(is_due);
        let adjustment = pause.or(growth.filter(is_due)).or(tuning).filter(|_| !device.is_frozen);
        // The peer may begin to write as soon as this copy is demoted.
        let first = caching.filter(|it| action == Some(Action::Demote) && is_due(it));
        let action = first.or(action.filter(is_urgent)).or(caching).or(flush).or(adjustment).or(action);
        let is_writable = device.is_primary && !device.is_frozen && is_wanted;
        Turn { action, state, ask, has_removed: false, is_writable }
    }

    /// Whether a sync must wait. A current copy whose disk has failed must connect to be proven, and a sync would read the
    /// same bad block again. So it goes on alone first, and the next sync reads its blocks beforehand.
    fn pauses_sync(&self, Sight { order, own, device, .. }: Sight<'_>) -> bool {
        let may_be_source =
            own.is_current && order.is_open && !order.is_held_elsewhere && device.disk != Disk::Inconsistent;
        let has_failed = device.is_sync_paused || self.disk_pause != Span::ZERO && !self.notes.is_proven;
        may_be_source && has_failed && device.link != Link::Connected
    }

    /// Finds out whether the copy has every acknowledged write.
    fn judge(&mut self, Sight { now, order, own, device, .. }: Sight<'_>) {
        let is_compared = device.is_connected() && !matches!(device.peer_disk, Disk::Missing | Disk::Unknown);
        self.notes.is_proven = match device.disk {
            Disk::Missing | Disk::Unknown | Disk::Inconsistent => false,
            _ if !order.is_open && !device.is_connected() => own.is_current,
            Disk::Outdated => false,
            _ if own.is_sealed => true,
            Disk::UpToDate if is_compared => true,
            Disk::Consistent | Disk::UpToDate => self.notes.is_proven,
        };
        self.has_led = !order.is_open && (self.has_led || device.is_primary && !device.is_frozen);
        self.listens_since = (order.is_open && !device.is_connected()).then(|| self.listens_since.unwrap_or(now));
        if own.is_current && device.link == Link::Connected && device.disk == Disk::UpToDate {
            self.disk_pause = Span::ZERO;
        }
    }

    fn follow_sync(&mut self, Sight { now, device, .. }: Sight<'_>) {
        let since = self.sync_progress.filter(|(left, _)| *left <= device.out_of_sync).map_or(now, |(_, since)| since);
        self.sync_progress = (device.link == Link::Syncing).then_some((device.out_of_sync, since));
        self.stalls_after.take_if(|_| device.is_equal());
    }

    /// DRBD has no time limit for a sync. Its source waits for ever if the notice of the end overtakes the last
    /// acknowledgment (`receive_state` in Linux).
    fn has_sync_stalled(&self, now: Moment) -> bool {
        self.sync_progress.is_some_and(|(_, since)| now.since(since) >= self.stalls_after.unwrap_or(STALLS_AFTER))
    }

    /// Whether nobody uses the volume, and the copy is to be left so that it can start alone after a reboot.
    fn comes_to_rest(&self, Sight { order, device, is_wanted, .. }: Sight<'_>) -> bool {
        let is_used = is_wanted || device.is_primary || device.is_peer_primary;
        order.can_seal && (order.seals || self.stage == Stage::Leaving) && !is_used
    }

    /// The next step of the only current copy, while nothing may be connected to it.
    fn closed(&self, sight @ Sight { order, own, device, is_wanted, .. }: Sight<'_>) -> Next {
        let action = match () {
            () if device.link != Link::StandAlone => Action::Disconnect,
            () if device.is_frozen => Action::Resume,
            // A peer that has crashed as primary would otherwise be the source of the sync.
            () if (is_wanted || !self.has_led && order.peer.is_some())
                && !device.is_primary
                && self.notes.is_proven
                && !own.is_blank
                && !order.is_held_elsewhere =>
            {
                Action::Promote { is_alone: true }
            }
            () if self.comes_to_rest(sight) => return (None, None),
            () if !order.peer.as_ref().is_some_and(|peer| can_listen(order, peer)) => return (None, None),
            () if planted!("connects-while-closed") => {
                return (Some(Action::Connect { discards: false }), Some(MirrorAsk::Open));
            }
            () if self.reached == Some(order.version) => return (None, Some(MirrorAsk::Open)),
            () => Action::ProbePeer,
        };
        (Some(action), None)
    }

    /// The next step of a current copy while the copies may be connected.
    fn open(&mut self, sight: Sight<'_>) -> Next {
        let Sight { order, own, device, is_wanted, .. } = sight;
        let may_be_alone =
            (self.notes.is_proven || planted!("unproven-copy-goes-on-alone")) && !order.is_held_elsewhere;
        let (rests, is_peer_current) = (self.comes_to_rest(sight), order.peer.as_ref().is_some_and(|it| it.is_current));
        let disconnects = may_be_alone && (rests || self.needs_to_be_alone(sight));
        if disconnects {
            self.notes.asked_alone = Some(order.version);
        }
        if self.notes.asked_alone == Some(order.version) || own.is_sealed && !planted!("sealed-copy-connects") {
            // Writes may go on without a peer that the log has as stale.
            let may_outdate = order.is_peer_leaving && !is_peer_current && self.outdated != Some(order.version);
            return match device.link {
                _ if device.is_frozen && planted!("frozen-primary-does-not-wait") => (Some(Action::Resume), None),
                Link::Connected if device.is_primary && may_outdate => (Some(Action::OutdatePeer), None),
                Link::StandAlone if may_be_alone && rests && is_peer_current => {
                    (None, (!own.is_sealed).then_some(MirrorAsk::Seal))
                }
                Link::StandAlone if own.is_sealed && !disconnects => {
                    (None, order.is_peer_up.then_some(MirrorAsk::Open))
                }
                Link::StandAlone if may_be_alone => (None, Some(MirrorAsk::Alone)),
                // A new version makes the request void.
                Link::StandAlone => (None, Some(MirrorAsk::Open)),
                _ => (Some(Action::Disconnect), None),
            };
        }
        let has_flushed = order.peer.as_ref().is_some_and(|peer| peer.state == CopyState::Ready);
        let has_caught_up = device.is_equal() && device.out_of_sync == 0;
        let ask =
            (has_caught_up && has_flushed && !is_peer_current && !order.is_peer_leaving).then_some(MirrorAsk::Rejoined);
        let action = match () {
            () if is_wanted && !device.is_primary && may_be_alone && device.disk == Disk::UpToDate => {
                Some(Action::Promote { is_alone: false })
            }
            // A sync ends on its target first. A primary that has not heard of that end does not freeze when the link breaks,
            // so no current copy may be the target of a primary.
            () if device.is_frozen
                || !self.notes.is_proven && order.is_held_elsewhere && device.link == Link::StandAlone =>
            {
                None
            }
            () => self.connect(sight, false),
        };
        (action, ask)
    }

    fn needs_to_be_alone(&self, Sight { now, order, own, device, is_wanted, .. }: Sight<'_>) -> bool {
        let Some(peer) = order.peer.as_ref().filter(|_| !order.peer_leaves) else { return true };
        let writes = device.is_primary || is_wanted;
        if device.is_connected() {
            let is_behind = peer.is_current && device.peer_disk != Disk::UpToDate;
            let is_held_up = device.is_sync_paused && device.link == Link::Syncing;
            // DRBD skips the sync if its handshake after a missed end is interrupted (rules 34 and 40 of
            // `drbd_uuid_compare`). A copy that is left alone gets a new generation, which brings the sync about.
            let has_skipped_sync = !peer.is_current && device.is_equal() && device.out_of_sync > 0;
            return device.peer_disk == Disk::Missing
                || is_held_up
                || has_skipped_sync
                || writes && (is_behind || device.is_peer_primary);
        }
        let waited = self.listens_since.map_or(Span::ZERO, |since| now.since(since));
        let may_boot = own.is_sealed && !order.is_peer_up && waited < BOOTS_WITHIN;
        let must_write = device.is_frozen || writes && (peer.is_current || !device.is_primary);
        must_write || !can_listen(order, peer) && !may_boot || waited >= CONNECTS_WITHIN && !peer.is_current
    }

    fn connect(&self, Sight { now, order, device, .. }: Sight<'_>, discards: bool) -> Option<Action> {
        let wanted = listening(order);
        match device.link {
            Link::StandAlone => {
                wanted.1.iter().all(|address| !address.is_empty()).then_some(Action::Connect { discards })
            }
            _ if self.has_sync_stalled(now) && !planted!("stalled-sync-waits") => Some(Action::AbortStalledSync),
            _ => (self.notes.listens_with != wanted).then_some(Action::Disconnect),
        }
    }
}

/// Whether a node that leaves has nothing more to wait for from the log about this mirror.
pub fn is_released(order: &MirrorOrder) -> bool {
    let Some(own) = order.own.as_ref().filter(|own| order.can_seal && order.is_open && !own.is_sealed) else {
        return true;
    };
    let can_close = |copy: &MirrorCopy| copy.is_current && copy.state == CopyState::Ready;
    let can_peer_close = order.is_peer_up && order.peer.as_ref().is_some_and(|peer| can_close(peer) && !peer.is_sealed);
    !can_peer_close && (!can_close(own) || order.is_held_elsewhere)
}

/// Returns the next step to take down the device of a node that has left. `Down` alone would tell a connected primary to
/// write on, while the log may have this copy as current.
fn take_down(device: &Device, is_wanted: bool) -> Option<Action> {
    match device.link {
        _ if device.is_frozen && device.is_primary => Some(Action::FailWrites),
        _ if device.is_primary => (!is_wanted).then_some(Action::Demote),
        Link::StandAlone => Some(Action::Down),
        Link::Listening | Link::Syncing | Link::Connected => Some(Action::Disconnect),
    }
}

fn listening(order: &MirrorOrder) -> (u128, [String; 2]) {
    (
        order.secret,
        [&order.own, &order.peer].map(|copy| copy.as_ref().map(|it| it.address.to_string()).unwrap_or_default()),
    )
}

/// A blank copy may still be made anew, so it must not be connected yet.
fn can_listen(order: &MirrorOrder, peer: &MirrorCopy) -> bool {
    order.is_peer_up && !peer.is_blank && !peer.address.is_empty() && !matches!(peer.state, CopyState::Failed(_))
}
