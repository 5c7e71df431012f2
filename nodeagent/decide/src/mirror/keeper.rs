//! The two calls of the driver: `look` returns the next step of a copy, and `done` takes its result. Also decides
//! when a device is attached and how it is taken down.

use std::sync::Arc;

use cluster::agent::MirrorOrder;
use cluster::{CopyState, MirrorAsk, MirrorCopy, Moment, Span};
use planted::planted;

use super::{Action, Content, Device, Disk, Fault, Keeper, Link, Notes, Sight, Stage, Turn, link_settings};

/// Pause before a step is repeated that has failed, or that has not had its effect.
const AGAIN: Span = Span::seconds(1);
/// First and longest pause before a disk that has failed is tried again. Each try that fails stalls the writer for a moment.
const DISK_AGAIN: Span = Span::seconds(10);
const DISK_AGAIN_MAX: Span = Span::seconds(600);
/// Time without progress after which a sync is aborted. It doubles with each abort until the copies are equal, because the
/// exchange of large bitmaps shows no progress either.
const STALLS_AFTER: Span = Span::seconds(30);
const STALLS_AFTER_MAX: Span = Span::seconds(3600);

impl Keeper {
    pub fn new(notes: Notes) -> Keeper {
        Keeper { notes, ..Keeper::default() }
    }

    /// Returns the next step and the report, or `None` for an order that is outdated.
    /// `is_wanted`: the device is mounted, or somebody waits to mount it.
    pub fn look(
        &mut self,
        now: Moment,
        order: Option<&MirrorOrder>,
        device: Option<&Device>,
        is_wanted: bool,
    ) -> Option<Turn> {
        // A node that has left no longer speaks to the leader, so it follows no order.
        let order = if self.stage == Stage::TakingDown { None } else { order };
        if let Some(order) = order {
            // Ignore an outdated order. It may wrongly say that this copy is current, or that it is the only current
            // one.
            if order.version < self.notes.version {
                return None;
            }
            self.notes.version = order.version;
        }

        let mut turn = self.choose_turn(now, order, device, is_wanted);
        if let Some(action) = turn.action {
            if self.is_due(action, now) {
                self.note_before(action, order, device);
            } else {
                turn.action = None;
            }
        }
        Some(turn)
    }

    fn choose_turn(
        &mut self,
        now: Moment,
        order: Option<&MirrorOrder>,
        device: Option<&Device>,
        is_wanted: bool,
    ) -> Turn {
        let Some(device) = device else {
            return self.look_without_device(now, order);
        };
        if self.stage == Stage::TakingDown {
            return Turn { action: take_down(device, is_wanted), ..Turn::default() };
        }
        // Compare `born`, because the attached files may belong to an earlier copy on this node.
        if let Some(order) = order
            && let Some(own) = &order.own
            && own.born == self.notes.born
        {
            return self.look_at_copy(Sight { now, order, own, device, is_wanted });
        }
        Turn { action: give_up(device, is_wanted), ..Turn::default() }
    }

    fn look_without_device(&self, now: Moment, order: Option<&MirrorOrder>) -> Turn {
        let Some(order) = order else { return Turn::default() };
        if let Some(own) = &order.own {
            return self.attach(now, order, own);
        }

        // This node has no copy any more, but it may have the files of earlier ones.
        if !order.removes {
            Turn::default()
        } else if self.files_removed_in == Some(order.version) {
            Turn { has_removed: true, ..Turn::default() }
        } else {
            Turn { action: Some(Action::RemoveDropped), ..Turn::default() }
        }
    }

    /// Returns the turn of an ordered copy that has no device yet.
    fn attach(&self, now: Moment, order: &MirrorOrder, own: &MirrorCopy) -> Turn {
        // Missing files are created only if they have never held data. Other missing files may be on a disk that is not
        // mounted, and may come back.
        let creates = if own.is_blank {
            Some(Content::Zeros)
        } else if order.is_fresh {
            Some(Content::None)
        } else {
            None
        };

        // A stale copy that has lost its files asks the log to make it a new copy, whose files have a new name.
        let has_lost_files = self.lost_born == Some(own.born);
        let needs_new_name = has_lost_files && !own.is_current && !order.is_open;
        let ask = needs_new_name.then_some(MirrorAsk::Renew);

        // Once the copy has a new name, the fault of its old files no longer delays the attach and is not reported.
        let has_new_name = self.lost_born.is_some_and(|born| born != own.born);
        let is_pause_over = self.fault.as_ref().is_none_or(|(_, next_try)| *next_try <= now);
        let may_attach = (has_new_name || is_pause_over) && !order.awaits_seed;
        let action = may_attach.then_some(Action::Up { creates });
        let state = if has_new_name { CopyState::Unknown } else { self.failed_or_unknown() };
        Turn { action, state, ask, ..Turn::default() }
    }

    /// Whether `action` may run now. Returns false during the pause before a repetition of that action.
    pub(super) fn is_due(&self, action: Action, now: Moment) -> bool {
        match self.paused_step {
            Some((paused, until)) if paused == action => until <= now,
            _ => true,
        }
    }

    /// Notes a step ahead of its result. The driver saves the notes before it acts, so the next agent knows of the
    /// step even if this one ends in the middle of it.
    fn note_before(&mut self, action: Action, order: Option<&MirrorOrder>, device: Option<&Device>) {
        match (action, order) {
            (Action::Up { .. }, Some(order @ MirrorOrder { own: Some(own), .. })) => {
                self.notes = Notes {
                    born: own.born,
                    bytes: order.bytes,
                    sync_rate: order.sync_rate,
                    // These two are about the log, so they outlast the device.
                    version: self.notes.version,
                    asked_alone: self.notes.asked_alone,
                    // A copy begins unproven, because it may have missed writes while it was detached.
                    is_proven: planted!("attached-copy-is-trusted"),
                    ..Notes::default()
                };
            }
            (Action::Connect { .. }, Some(order)) => self.notes.listens_with = link_settings(order),
            // Without this note, the next look would take the detached disk for one that has failed.
            (Action::FailWrites, _) if device.is_some_and(|device| device.disk != Disk::Missing) => {
                self.notes.is_deposed = true;
            }
            _ => {}
        }
    }

    /// Takes the result of an action that was decided for `order`.
    pub fn done(&mut self, now: Moment, action: Action, order: &MirrorOrder, result: Result<(), Fault>) {
        // These steps can succeed without having their effect. Without a pause they would be repeated at every look.
        let may_lack_effect = matches!(action, Action::ProbePeer | Action::Connect { .. } | Action::Resize { .. });
        if result.is_err() || may_lack_effect {
            self.paused_step = Some((action, now + AGAIN));
        }

        // `OutdatePeer` is tried once for each version of the order. If it fails, the copy disconnects by force.
        if action == Action::OutdatePeer {
            self.outdate_tried_in = Some(order.version);
        }

        match result {
            Ok(()) => self.note_success(action, order),
            Err(fault) if matches!(action, Action::Up { .. }) => self.note_failed_attach(now, order, fault),
            Err(_) => {}
        }
    }

    fn note_success(&mut self, action: Action, order: &MirrorOrder) {
        match action {
            Action::Up { .. } => {
                self.fault = None;
                self.lost_born = None;
                self.has_been_primary = false;
                self.writes_through = false;
            }
            Action::WriteThrough => self.writes_through = true,
            Action::Flush => self.is_flushed = true,
            Action::Tune => self.notes.sync_rate = order.sync_rate,
            Action::Enlarge => self.notes.bytes = order.bytes,
            Action::AbortStalledSync => {
                let limit = self.stall_limit();
                self.stalls_after = Some((limit + limit).min(STALLS_AFTER_MAX));
            }
            Action::ProbePeer => self.peer_reached_in = Some(order.version),
            Action::RemoveDropped => self.files_removed_in = Some(order.version),
            _ => {}
        }
    }

    fn note_failed_attach(&mut self, now: Moment, order: &MirrorOrder, fault: Fault) {
        // The files on a disk that is not mounted are not lost. Nothing was tried, so the pause stays short.
        if fault.lacks_disk {
            self.lost_born = None;
            self.fault = Some((fault.text, now + AGAIN));
            return;
        }
        self.lost_born = match &order.own {
            Some(own) if fault.has_lost_files => Some(own.born),
            _ => None,
        };
        self.note_disk_fault(now, fault.text);
    }

    /// Notes why the disk cannot be used, and doubles the pause before its next try.
    pub(super) fn note_disk_fault(&mut self, now: Moment, fault: Arc<str>) {
        self.disk_pause = (self.disk_pause + self.disk_pause).clamp(DISK_AGAIN, DISK_AGAIN_MAX);
        self.fault = Some((fault, now + self.disk_pause));
    }

    /// Returns the state to report for a copy that is not in use.
    pub(super) fn failed_or_unknown(&self) -> CopyState {
        match &self.fault {
            Some((fault, _)) => CopyState::Failed(Arc::clone(fault)),
            None => CopyState::Unknown,
        }
    }

    /// Returns the time without progress after which a sync is aborted.
    pub(super) fn stall_limit(&self) -> Span {
        self.stalls_after.unwrap_or(STALLS_AFTER)
    }
}

/// Returns the next step to take down a device whose copy is dropped, has lost its disk, or must not be primary.
pub(super) fn give_up(device: &Device, is_wanted: bool) -> Option<Action> {
    if !device.is_primary {
        return Some(Action::Down);
    }
    if device.is_frozen && planted!("deposed-primary-resumes") {
        return Some(Action::Resume);
    }

    // The current copy will never get writes that are frozen here, nor writes that only this disk takes. Those writes
    // must fail. Otherwise the container would see them succeed although they are lost.
    let writes_alone = device.disk != Disk::Missing && !device.is_connected();
    if device.is_frozen || writes_alone {
        return Some(Action::FailWrites);
    }
    demote_once_unused(is_wanted)
}

/// Returns the next step to take down the device of a node that has left.
fn take_down(device: &Device, is_wanted: bool) -> Option<Action> {
    // Frozen writes wait for the log, which this node no longer asks.
    if device.is_primary && device.is_frozen {
        return Some(Action::FailWrites);
    }
    if device.is_primary {
        return demote_once_unused(is_wanted);
    }
    match device.link {
        Link::StandAlone => Some(Action::Down),
        // `Down` alone would tell a connected primary to write on, while the log may have this copy as current.
        Link::Listening | Link::Syncing | Link::Connected => Some(Action::Disconnect),
    }
}

/// DRBD refuses to demote a device that is mounted, so the step waits for the unmount.
fn demote_once_unused(is_wanted: bool) -> Option<Action> {
    if is_wanted { None } else { Some(Action::Demote) }
}
