//! The brake. When many nodes fall silent at once, a network fault is the likelier cause. While the brake is on, no
//! node is fenced for silence alone.
//!
//! This module proposes `TripBrake` and `ReleaseBrake`. Only the leader knows how long the brake has been on. A new
//! leader restarts that count, so a change of leader can make the brake last longer, but not shorter. See
//! docs/reference/guarantees.md.

use std::collections::BTreeSet;

use cluster::command::Command;
use cluster::{Brake, FenceCause, Health, Moment, Node, NodeId, State};
use planted::planted;

use super::silence::Silence;
use super::{Draft, Pending};

/// After enough nodes are back, the brake stays on for this many lease durations, so that the remaining nodes can
/// return too.
const CALM_LEASES: u64 = 4;

#[derive(Default)]
pub struct BrakeWatch {
    /// Since when this leader has watched without a stall.
    watching_since: Option<Moment>,
    /// When this leader first saw the brake on.
    tripped_at: Option<Moment>,
    /// When a node last fell silent.
    newest_silence: Option<Moment>,
    silent: BTreeSet<NodeId>,
    /// Since when the brake is on although too few nodes are silent to trip it.
    calm_since: Option<Moment>,
}

impl BrakeWatch {
    /// Counts the silent nodes, and proposes to trip or release the brake.
    pub fn watch(&mut self, draft: &mut Draft<'_>, silence: &Silence, pending: &mut BTreeSet<Pending>) {
        self.watching_since.get_or_insert(draft.now);
        self.update_silent_nodes(draft, silence);
        match draft.state.brake() {
            Brake::Off => self.trip_if_due(draft, pending),
            Brake::On { .. } => self.release_if_due(draft, pending),
        }
    }

    fn update_silent_nodes(&mut self, draft: &Draft<'_>, silence: &Silence) {
        let two_heartbeats = draft.state.settings().terms.heartbeat * 2;
        let mut silent: BTreeSet<NodeId> = silence.older_than(two_heartbeats).map(|silent| silent.node).collect();
        // Nodes that are being fenced for silence are no longer suspects, but must still be counted. Otherwise nodes
        // that fall silent shortly after each other could all be fenced without tripping the brake *(14)*.
        silent.extend(being_fenced_for_silence(draft.state));

        let has_new_silence = !silent.is_subset(&self.silent);
        if has_new_silence {
            self.newest_silence = Some(draft.now);
        }
        self.silent = silent;
    }

    fn trip_if_due(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        self.calm_since = None;
        if self.tripped_at.is_some() {
            // The brake was just released, by time or by an operator. The nodes that are still silent must not trip it
            // again, or the release would have no effect.
            self.tripped_at = None;
            self.newest_silence = None;
        }
        if self.should_trip(draft) {
            let command = Command::TripBrake { silent: self.silent.len() as u32, of: count_nodes(draft.state) };
            draft.propose_once(pending, Pending::Brake, command);
        }
    }

    fn release_if_due(&mut self, draft: &mut Draft<'_>, pending: &mut BTreeSet<Pending>) {
        let now = draft.now;
        let settings = draft.state.settings();
        let tripped_at = *self.tripped_at.get_or_insert(now);
        if self.are_many_silent(draft.state) {
            self.calm_since = None;
        } else {
            self.calm_since.get_or_insert(now);
        }

        // The quiet time begins with the trip, and again with each node that falls silent after it.
        let quiet_since = self.newest_silence.unwrap_or(tripped_at).max(tripped_at);
        let has_been_quiet = now.since(quiet_since) >= settings.brake.quiet;
        let has_reached_limit = now.since(tripped_at) >= settings.brake.longest;
        let calm_needed = settings.terms.lease * CALM_LEASES;
        let are_nodes_back = self.calm_since.is_some_and(|since| now.since(since) >= calm_needed);
        if has_been_quiet || has_reached_limit || are_nodes_back || !settings.brake.enabled {
            draft.propose_once(pending, Pending::Brake, Command::ReleaseBrake);
        }
    }

    /// Starts the observation again, because this member heard nothing while its clock stood still.
    pub fn stalled(&mut self) {
        self.watching_since = None;
        self.calm_since = None;
    }

    /// Whether this leader has had the time to hear from all voters which nodes are silent. If it fenced at the first
    /// report, it could miss that many nodes are silent *(14)*.
    pub fn has_watched_long_enough(&self, draft: &Draft<'_>) -> bool {
        let two_heartbeats = draft.state.settings().terms.heartbeat * 2;
        self.watching_since.is_some_and(|since| draft.now.since(since) >= two_heartbeats)
    }

    /// Whether enough nodes have fallen silent together to trip the brake. After a release, the brake trips again only
    /// when a further node falls silent.
    pub fn should_trip(&self, draft: &Draft<'_>) -> bool {
        let brake = draft.state.settings().brake;
        if !brake.enabled || planted!("brake-never-trips") {
            return false;
        }
        let is_silence_recent = self.newest_silence.is_some_and(|newest| draft.now.since(newest) < brake.quiet);
        is_silence_recent && self.are_many_silent(draft.state)
    }

    fn are_many_silent(&self, state: &State) -> bool {
        let brake = state.settings().brake;
        let silent = self.silent.len() as u64;
        // Check the minimum first, because `count_nodes` scans all nodes, and most of the time no node is silent.
        if silent < u64::from(brake.nodes_min) {
            return false;
        }
        let nodes = u64::from(count_nodes(state));
        let threshold = (nodes * u64::from(brake.percent)).div_ceil(100);
        silent >= threshold
    }
}

/// Counts nodes that are up, silent or not, and nodes that are being fenced for silence.
fn count_nodes(state: &State) -> u32 {
    let up = state.nodes().filter(|node| node.up().is_some()).count();
    let being_fenced = being_fenced_for_silence(state).count();
    (up + being_fenced) as u32
}

fn being_fenced_for_silence(state: &State) -> impl Iterator<Item = NodeId> {
    state.fencing().filter(|node| still_counts_as_silent(state, node)).map(|node| node.id)
}

fn still_counts_as_silent(state: &State, node: &Node) -> bool {
    let is_for_silence = matches!(node.health, Health::Fencing { cause: FenceCause::Silence, .. });
    // A node of class F0 cannot be fenced by waiting, so its fencing stays open until an operator acts. Its silence may
    // be long past, and is not counted.
    is_for_silence && state.fencing_class(node).lease_proves_end()
}
