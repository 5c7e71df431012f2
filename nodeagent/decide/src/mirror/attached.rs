//! Decides the turn of a copy that is attached: whether it is proven, which state to report, and which step to take.
//! The step either serves the pair (see `pair`) or adjusts the device to its order.

use cluster::{CopyState, Span};

use super::keeper::give_up;
use super::{Action, Device, Disk, Keeper, Link, Sight, Stage, Turn};

impl Keeper {
    pub(super) fn look_at_copy(&mut self, sight: Sight<'_>) -> Turn {
        let Sight { own, device, is_wanted, .. } = sight;
        self.notes.is_proven = self.is_proven(sight);
        self.follow_pair(sight);
        self.follow_sync(sight);
        self.follow_flushes(sight);
        self.follow_disk(sight);

        // A stale primary must step down, because it would acknowledge writes that the current copy never gets.
        // A detach that has begun (`is_deposed`) is finished whatever the order says now. It has killed the writers and
        // may have suspended I/O, which no step would resume in a connected pair.
        let must_step_down = device.is_primary && (!own.is_current || self.notes.is_deposed);
        if device.disk == Disk::Missing || must_step_down {
            return Turn { action: give_up(device, is_wanted), state: self.failed_or_unknown(), ..Turn::default() };
        }

        let state = self.state_to_report(sight);
        let next = self.next_for_pair(sight);
        let action = self.most_urgent_step(sight, next.action);
        let is_writable = device.is_primary && !device.is_frozen && is_wanted;
        Turn { action, state, ask: next.ask, has_removed: false, is_writable }
    }

    /// Whether the copy is known to have every acknowledged write.
    fn is_proven(&self, sight: Sight<'_>) -> bool {
        let Sight { order, own, device, .. } = sight;
        if matches!(device.disk, Disk::Missing | Disk::Unknown | Disk::Inconsistent) {
            return false;
        }
        // In a closed pair only the current copy is written to, so the log proves it whatever DRBD's metadata says.
        if !order.is_open && !device.is_connected() {
            return own.is_current;
        }
        if device.disk == Disk::Outdated {
            return false;
        }
        // A sealed copy had every write when it disconnected. Its peer cannot write without making it stale.
        if own.is_sealed {
            return true;
        }

        // In an open pair DRBD acknowledges a write that either disk took. So a disk that calls itself up to date may
        // have failed and missed writes, and only the comparison with the peer's disk proves it.
        let is_compared = device.is_connected() && device.peer_disk.is_attached();
        if device.disk == Disk::UpToDate && is_compared {
            return true;
        }
        // An earlier proof holds. It ends only in the cases above, or when the copy is attached anew.
        self.notes.is_proven
    }

    /// Notes whether the copy has been primary in a closed pair, and since when it waits for its peer in an open one.
    fn follow_pair(&mut self, sight: Sight<'_>) {
        let Sight { now, order, device, .. } = sight;
        if order.is_open {
            self.has_been_primary = false;
        } else if device.is_primary && !device.is_frozen {
            self.has_been_primary = true;
        }

        let waits_for_peer = order.is_open && !device.is_connected();
        if !waits_for_peer {
            self.listens_since = None;
        } else if self.listens_since.is_none() {
            self.listens_since = Some(now);
        }
    }

    /// Notes when a sync has last made progress.
    fn follow_sync(&mut self, sight: Sight<'_>) {
        let Sight { now, device, .. } = sight;
        if device.link == Link::Syncing {
            let progressed_at = match self.sync_progress {
                Some((left_before, progressed_at)) if device.out_of_sync >= left_before => progressed_at,
                _ => now,
            };
            self.sync_progress = Some((device.out_of_sync, progressed_at));
        } else {
            self.sync_progress = None;
        }

        // The sync has succeeded, so the next one begins with the shortest time limit again.
        if device.is_equal() {
            self.stalls_after = None;
        }
    }

    fn follow_flushes(&mut self, sight: Sight<'_>) {
        let Sight { order, device, is_wanted, .. } = sight;
        // A mount keeps its options. So `skips_flushes` stays set until the unmount, even if the order changes.
        if !is_wanted {
            self.notes.skips_flushes = false;
        } else if order.copies_write_through {
            self.notes.skips_flushes = true;
        }

        // Another sync may follow, and an earlier flush does not cover its blocks.
        if !device.is_synced() {
            self.is_flushed = false;
        }
    }

    /// Notes a disk that has failed or works again, and the end of a detach.
    fn follow_disk(&mut self, sight: Sight<'_>) {
        let Sight { now, own, device, .. } = sight;
        if own.is_current && device.is_synced() {
            self.disk_pause = Span::ZERO;
        }

        // A deposed copy was detached on purpose, so its missing disk is no fault.
        let has_disk_failed = device.disk == Disk::Missing && !self.notes.is_deposed;
        if has_disk_failed && self.fault.is_none() {
            self.note_disk_fault(now, "its disk has failed or is full; see the kernel log of its node".into());
        }

        // A secondary has no writers, so one that still has its disk needs no detach any more.
        if !device.is_primary && device.disk != Disk::Missing {
            self.notes.is_deposed = false;
        }
    }

    fn state_to_report(&self, sight: Sight<'_>) -> CopyState {
        let Sight { order, own, device, .. } = sight;
        // `Leaving` can make a copy stale, and a stale copy may be discarded. So a current copy reports it only while
        // both disks are connected and up to date. Otherwise the only copy with the last writes could be discarded.
        let does_peer_hold_volume = order.is_held_elsewhere || device.is_peer_primary;
        let may_become_stale = !own.is_current || (does_peer_hold_volume && device.is_equal());
        let leaves_pair = order.steps_aside || (self.stage == Stage::Leaving && order.can_seal);
        if leaves_pair && may_become_stale {
            return CopyState::Leaving;
        }

        if self.notes.is_proven {
            // `Ready` lets a stale copy rejoin. So it waits for the flush, before which a power cut could lose the
            // synced blocks.
            let awaits_flush = !own.is_current && !self.is_flushed;
            return if awaits_flush { CopyState::Unproven } else { CopyState::Ready };
        }
        match device.disk {
            // Progress is rounded to tens, because each change becomes an entry of the log.
            Disk::Inconsistent if device.is_connected() => CopyState::Syncing(device.percent / 10 * 10),
            Disk::Inconsistent | Disk::Unknown => CopyState::Unknown,
            _ => CopyState::Unproven,
        }
    }

    /// Chooses between the step that the pair needs and the upkeep of the device. A copy does one step at a time.
    fn most_urgent_step(&self, sight: Sight<'_>, pair_step: Option<Action>) -> Option<Action> {
        let Sight { now, own, device, .. } = sight;
        // The peer may write as soon as this copy is demoted, so try to write through first. A failure does not hold up
        // the demotion.
        let is_demoting = pair_step == Some(Action::Demote);
        if is_demoting && !self.writes_through && self.is_due(Action::WriteThrough, now) {
            return Some(Action::WriteThrough);
        }

        // Steps towards a connection come last. They are repeated while the peer is away, and would hold up the rest.
        let can_wait = matches!(pair_step, None | Some(Action::ProbePeer | Action::Connect { .. }));
        if !can_wait {
            return pair_step;
        }

        if !self.writes_through {
            return Some(Action::WriteThrough);
        }
        // DRBD never flushes a sync. A stale copy must not rejoin while a power cut could still lose the synced blocks.
        if device.is_synced() && !own.is_current && !self.is_flushed {
            return Some(Action::Flush);
        }
        self.adjustment(sight).or(pair_step)
    }

    /// Returns a step that pauses or continues a sync, or gives the device its ordered size or sync rate.
    fn adjustment(&self, sight: Sight<'_>) -> Option<Action> {
        let Sight { now, order, device, .. } = sight;
        // Adjust nothing while frozen. The step could block on the frozen writes, and delay the step that resumes them.
        if device.is_frozen {
            return None;
        }

        let must_pause = self.must_pause_sync(sight);
        if must_pause != device.is_sync_paused {
            return Some(Action::PauseSync(must_pause));
        }
        if let Some(growth) = self.growth(sight)
            && self.is_due(growth, now)
        {
            return Some(growth);
        }
        if self.notes.sync_rate != order.sync_rate && self.is_due(Action::Tune, now) {
            return Some(Action::Tune);
        }
        None
    }

    /// Whether a sync from this copy must be paused. After a disk failure, a current copy must connect to be proven,
    /// but the sync that follows would read the same bad block again. So the sync is paused, and the copy requests
    /// `Alone`. Before the next sync, the node reads the blocks itself.
    fn must_pause_sync(&self, sight: Sight<'_>) -> bool {
        let Sight { order, own, device, .. } = sight;
        let is_complete_and_current = own.is_current && device.disk != Disk::Inconsistent;
        let may_be_source = is_complete_and_current && order.is_open && !order.is_held_elsewhere;
        // `Connected` means that the handshake is over and no sync is left to pause.
        if !may_be_source || device.link == Link::Connected {
            return false;
        }

        // A paused sync stays paused until the copy is alone, even after the connection has proven the copy.
        let is_unproven_after_failure = self.disk_pause != Span::ZERO && !self.notes.is_proven;
        is_unproven_after_failure || device.is_sync_paused
    }

    /// Returns the next step towards the ordered size: first the files grow, then the device.
    fn growth(&self, sight: Sight<'_>) -> Option<Action> {
        let Sight { order, device, .. } = sight;
        if self.notes.bytes < order.bytes {
            return Some(Action::Enlarge);
        }
        if device.bytes < order.bytes && can_resize(device) {
            return Some(Action::Resize { is_connected: device.is_connected() });
        }
        None
    }
}

/// Whether this node is the one to resize the device now.
fn can_resize(device: &Device) -> bool {
    match device.link {
        // The secondary resizes a pair, because a resize holds a lock that a frozen primary needs to resume. The
        // primary can still hang if the link breaks just then.
        Link::Connected => device.is_peer_primary && !device.is_verifying,
        Link::Syncing => false,
        Link::StandAlone | Link::Listening => device.is_primary && !device.is_frozen,
    }
}
