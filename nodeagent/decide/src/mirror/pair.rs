//! Decides when a copy connects, disconnects or is promoted, and which request it sends to the log for that.
//! A pair is *closed* while the log has one current copy and forbids a connection. It is *open* while the copies may be
//! connected. A copy is *proven* if it is known to have every acknowledged write.

use cluster::agent::MirrorOrder;
use cluster::{CopyState, MirrorAsk, MirrorCopy, Moment, Span};
use planted::planted;

use super::{Action, Disk, Keeper, Link, Sight, Stage, link_settings};

/// Time that the only current copy of an open pair waits for its stale peer to connect. It then closes the pair,
/// because after a reboot in an open pair it would be unproven and could not start without its peer.
const CONNECTS_WITHIN: Span = Span::seconds(15);
/// Time for which a sealed copy that nobody needs waits for its peer's node. Machines take different times to boot.
const BOOTS_WITHIN: Span = Span::seconds(300);

/// A step for the driver and a request for the log.
pub(super) struct Next {
    pub action: Option<Action>,
    pub ask: Option<MirrorAsk>,
}

impl Next {
    const WAIT: Next = Next { action: None, ask: None };

    fn step(action: Action) -> Next {
        Next { action: Some(action), ask: None }
    }

    fn request(ask: MirrorAsk) -> Next {
        Next { action: None, ask: Some(ask) }
    }
}

impl Keeper {
    pub(super) fn next_for_pair(&mut self, sight: Sight<'_>) -> Next {
        let Sight { order, own, device, is_wanted, .. } = sight;
        // The disk is still being attached.
        if device.disk == Disk::Unknown {
            return Next::WAIT;
        }
        // A primary that nobody uses steps down, so that the next holder need not disconnect.
        if device.is_primary && !is_wanted && !device.is_frozen {
            return Next::step(Action::Demote);
        }
        if !own.is_current {
            return Next { action: self.link_step(sight), ask: None };
        }
        if order.is_open { self.next_in_open_pair(sight) } else { self.next_in_closed_pair(sight) }
    }

    /// Returns the next step of the only current copy, while nothing may be connected to it.
    fn next_in_closed_pair(&self, sight: Sight<'_>) -> Next {
        let Sight { order, device, .. } = sight;
        // The log trusts this copy without a comparison. If it were connected and its disk failed, the peer would take
        // writes that this copy misses.
        if device.link != Link::StandAlone {
            return Next::step(Action::Disconnect);
        }
        // Resuming is safe: the log has the peer as stale, so the peer cannot be promoted without these writes.
        if device.is_frozen {
            return Next::step(Action::Resume);
        }
        if self.must_promote_alone(sight) {
            return Next::step(Action::Promote { is_alone: true });
        }

        // The remaining steps open the pair, so that the peer can catch up.
        let is_peer_ready = order.peer.as_ref().is_some_and(|peer| can_listen(order, peer));
        if self.is_idle_at_shutdown(sight) || !is_peer_ready {
            return Next::WAIT;
        }
        if planted!("connects-while-closed") {
            return Next { action: Some(Action::Connect { discards: false }), ask: Some(MirrorAsk::Open) };
        }
        // In an open pair this copy could not start alone after a reboot. So it requests `Open` only after the peer's
        // port has answered.
        if self.peer_reached_in == Some(order.version) {
            Next::request(MirrorAsk::Open)
        } else {
            Next::step(Action::ProbePeer)
        }
    }

    /// Whether the current copy of a closed pair is to become primary.
    fn must_promote_alone(&self, sight: Sight<'_>) -> bool {
        let Sight { order, own, device, is_wanted, .. } = sight;
        // An unproven copy may lack acknowledged writes. A blank copy could lose new writes, because its files may
        // still be created anew.
        let is_safe_to_write = self.notes.is_proven && !own.is_blank;
        if device.is_primary || !is_safe_to_write || order.is_held_elsewhere {
            return false;
        }

        // After the pair closes, the current copy is promoted once even if nobody wants it. That gives it a new
        // generation in DRBD. Otherwise a peer that has crashed as primary would become the source of the sync.
        let needs_new_generation = !self.has_been_primary && order.peer.is_some();
        is_wanted || needs_new_generation
    }

    /// Whether the node or the cluster shuts down and nobody uses the volume. The copy should then be sealed or its
    /// pair closed, so that it can start alone after a reboot.
    fn is_idle_at_shutdown(&self, sight: Sight<'_>) -> bool {
        let Sight { order, device, is_wanted, .. } = sight;
        let is_shutting_down = order.seals || self.stage == Stage::Leaving;
        let is_used = is_wanted || device.is_primary || device.is_peer_primary;
        order.can_seal && is_shutting_down && !is_used
    }

    /// Returns the next step of a current copy while the copies may be connected.
    fn next_in_open_pair(&mut self, sight: Sight<'_>) -> Next {
        let Sight { order, own, .. } = sight;
        // A copy may become the only current one on two conditions. It must be proven, because it could otherwise have
        // missed writes while its disk had failed. And the other node must not hold the volume, because the holder's
        // copy would become stale.
        let is_proven = self.notes.is_proven || planted!("unproven-copy-goes-on-alone");
        let may_be_alone = is_proven && !order.is_held_elsewhere;
        let wants_to_disconnect = may_be_alone && (self.is_idle_at_shutdown(sight) || self.needs_to_be_alone(sight));
        if wants_to_disconnect {
            self.notes.asked_alone = Some(order.version);
        }

        // Until the version changes, the log may grant a request for `Alone` or `Seal` at any time. The log then trusts
        // this copy without a comparison. So a copy that is sealed or has such a request pending must stay
        // disconnected: while connected, it could miss writes if its disk failed.
        let has_pending_request = self.notes.asked_alone == Some(order.version);
        let must_stay_apart = has_pending_request || (own.is_sealed && !planted!("sealed-copy-connects"));
        if !must_stay_apart {
            let action = self.step_together(sight, may_be_alone);
            let ask = has_peer_rejoined(sight).then_some(MirrorAsk::Rejoined);
            return Next { action, ask };
        }

        // The copy disconnects before it asks. Otherwise the old primary could write to it after its state was read.
        if let Some(action) = self.step_apart(sight) {
            return Next::step(action);
        }
        self.request_while_apart(sight, may_be_alone, wants_to_disconnect)
    }

    /// Returns the step that disconnects a copy, or `None` if it is disconnected.
    fn step_apart(&self, sight: Sight<'_>) -> Option<Action> {
        let Sight { order, device, .. } = sight;
        if device.is_frozen && planted!("frozen-primary-does-not-wait") {
            return Some(Action::Resume);
        }

        // Outdating lets writes go on without a freeze. That is safe only if the log has the peer as stale already,
        // because a current peer could be promoted without those writes.
        let is_stale_peer_leaving = order.is_peer_leaving && !is_peer_current(order);
        let may_outdate = is_stale_peer_leaving && self.outdate_tried_in != Some(order.version);
        match device.link {
            Link::StandAlone => None,
            Link::Connected if device.is_primary && may_outdate => Some(Action::OutdatePeer),
            Link::Listening | Link::Syncing | Link::Connected => Some(Action::Disconnect),
        }
    }

    /// Returns the request of a current copy that has disconnected in an open pair.
    fn request_while_apart(&self, sight: Sight<'_>, may_be_alone: bool, wants_to_disconnect: bool) -> Next {
        let Sight { order, own, .. } = sight;
        // Nobody writes, so a seal suffices. Unlike `Alone`, it leaves the peer current.
        if may_be_alone && self.is_idle_at_shutdown(sight) && is_peer_current(order) {
            return if own.is_sealed { Next::WAIT } else { Next::request(MirrorAsk::Seal) };
        }
        // `Open` ends the seal, and the copy would then be unproven after a reboot. So it stays sealed until the peer's
        // node is up.
        if own.is_sealed && !wants_to_disconnect {
            return if order.is_peer_up { Next::request(MirrorAsk::Open) } else { Next::WAIT };
        }
        if may_be_alone {
            return Next::request(MirrorAsk::Alone);
        }
        // The copy has lost the right to be alone, but its earlier request may still reach the log. `Open` raises the
        // version, which makes that request void.
        Next::request(MirrorAsk::Open)
    }

    /// Returns the next step of a current copy that is free to be connected.
    fn step_together(&self, sight: Sight<'_>, may_be_alone: bool) -> Option<Action> {
        let Sight { order, device, is_wanted, .. } = sight;
        // A promotion needs the same as `Alone`: a copy with every acknowledged write, and no other holder.
        let may_promote = may_be_alone && device.disk == Disk::UpToDate;
        if is_wanted && !device.is_primary && may_promote {
            return Some(Action::Promote { is_alone: false });
        }
        // Begin no connection while frozen, since it would end the freeze. If the device already listens, only the new
        // secret after the peer's `Alone` keeps it from connecting.
        if device.is_frozen {
            return None;
        }

        // An unproven copy does not connect while the other node holds the volume, because it could become the target
        // of a sync. The target finishes a sync before the primary learns of that. If the link broke in between, the
        // primary would not freeze. It would write on alone while the log has this copy as current.
        let may_become_target_of_primary = !self.notes.is_proven && order.is_held_elsewhere;
        if may_become_target_of_primary && device.link == Link::StandAlone {
            return None;
        }
        self.link_step(sight)
    }

    /// Whether the current copy of an open pair has a reason to become the only current one.
    fn needs_to_be_alone(&self, sight: Sight<'_>) -> bool {
        let Some(peer) = &sight.order.peer else { return true };
        if sight.order.peer_leaves {
            return true;
        }
        if sight.device.is_connected() {
            must_leave_connected_peer(sight, peer)
        } else {
            self.must_stop_waiting_for_peer(sight, peer)
        }
    }

    /// Whether a copy that is not connected should go on alone, and no longer wait for the connection.
    fn must_stop_waiting_for_peer(&self, sight: Sight<'_>, peer: &MirrorCopy) -> bool {
        let Sight { now, order, own, device, is_wanted } = sight;
        // The agent may resume frozen writes only in a closed pair.
        if device.is_frozen {
            return true;
        }
        // While the peer is current, it could be promoted without the writes that this copy takes alone.
        let is_in_use = device.is_primary || is_wanted;
        if is_in_use && peer.is_current {
            return true;
        }
        // A disconnected copy is promoted only by force, which needs a closed pair.
        if is_wanted && !device.is_primary {
            return true;
        }

        let waited = self.listens_since.map_or(Span::ZERO, |since| now.since(since));
        // After a shutdown the peer's node may only be slower to boot. Going on alone would make its copy stale.
        let may_peer_be_booting = own.is_sealed && !order.is_peer_up && waited < BOOTS_WITHIN;
        if !can_listen(order, peer) && !may_peer_be_booting {
            return true;
        }
        // After a reboot in an open pair, the only current copy is unproven and cannot start without its peer. So it
        // does not wait long for a stale peer.
        !peer.is_current && waited >= CONNECTS_WITHIN
    }

    /// Returns the step that brings the link up as it is ordered, or `None` if there is nothing to do now.
    fn link_step(&self, sight: Sight<'_>) -> Option<Action> {
        let Sight { now, order, own, device, .. } = sight;
        let settings = link_settings(order);
        if device.link == Link::StandAlone {
            let (_, addresses) = &settings;
            let are_addresses_known = addresses.iter().all(|address| !address.is_empty());
            // Only a stale copy offers to discard its data. Otherwise DRBD could resolve a split brain the wrong way.
            let discards = !own.is_current;
            return are_addresses_known.then_some(Action::Connect { discards });
        }
        if self.has_sync_stalled(now) && !planted!("stalled-sync-waits") {
            return Some(Action::AbortStalledSync);
        }
        // The secret or an address has changed. The next look connects with the new ones.
        if self.notes.listens_with != settings {
            return Some(Action::Disconnect);
        }
        None
    }

    /// Whether a sync has made no progress for too long. DRBD itself has no time limit: the source waits for ever if
    /// the message that the sync has ended overtakes the last acknowledgement (`receive_state` in Linux).
    fn has_sync_stalled(&self, now: Moment) -> bool {
        let Some((_, progressed_at)) = self.sync_progress else { return false };
        now.since(progressed_at) >= self.stall_limit()
    }
}

/// Whether a current copy should go on alone although its peer is connected.
fn must_leave_connected_peer(sight: Sight<'_>, peer: &MirrorCopy) -> bool {
    let Sight { device, is_wanted, .. } = sight;
    // The peer's disk has failed, so it takes no writes.
    if device.peer_disk == Disk::Missing {
        return true;
    }
    // `must_pause_sync` has paused the sync after a failure of this disk. The next sync is prepared in a closed pair.
    if device.is_sync_paused && device.link == Link::Syncing {
        return true;
    }
    // DRBD can skip a sync: this happens if one side missed the end of the previous sync, and the next handshake is
    // interrupted (rules 34 and 40 of `drbd_uuid_compare`). Going on alone gives this copy a new generation, which
    // forces the sync.
    let has_skipped_sync = !peer.is_current && device.is_equal() && device.out_of_sync > 0;
    if has_skipped_sync {
        return true;
    }

    // The remaining two reasons apply only to a copy that is in use. A peer that is behind must not stay current in the
    // log. A peer that is still primary keeps this copy from being promoted.
    let is_in_use = device.is_primary || is_wanted;
    let is_current_peer_behind = peer.is_current && device.peer_disk != Disk::UpToDate;
    is_in_use && (is_current_peer_behind || device.is_peer_primary)
}

/// Whether a stale peer has every write durably, so that the log may call it current again.
fn has_peer_rejoined(sight: Sight<'_>) -> bool {
    let Sight { order, device, .. } = sight;
    let Some(peer) = &order.peer else { return false };
    // After an interrupted handshake DRBD can skip a sync, and call both disks up to date while blocks are marked.
    let has_caught_up = device.is_equal() && device.out_of_sync == 0;
    // A stale copy reports `Ready` only after it has flushed the blocks of its sync.
    let has_flushed = peer.state == CopyState::Ready;
    !peer.is_current && has_caught_up && has_flushed && !order.is_peer_leaving
}

fn is_peer_current(order: &MirrorOrder) -> bool {
    order.peer.as_ref().is_some_and(|peer| peer.is_current)
}

/// Whether the peer's copy could accept a connection.
fn can_listen(order: &MirrorOrder, peer: &MirrorCopy) -> bool {
    let is_reachable = order.is_peer_up && order.peer_address().is_some();
    let has_failed = matches!(peer.state, CopyState::Failed(_));
    // A blank copy may still be made anew, so it must not be connected yet.
    is_reachable && !has_failed && !peer.is_blank
}
