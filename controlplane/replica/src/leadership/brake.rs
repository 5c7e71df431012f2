//! The brake: when many nodes fall silent at once, the network is the likelier cause, and no node is fenced on time
//! alone.
//! This module proposes `TripBrake` and `ReleaseBrake`. Times since the trip are known to the leader only. A new leader
//! counts from its own beginning, so a change of leader can make the brake last longer, but not shorter. See
//! docs/reference/guarantees.md.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::command::Command;
use cluster::{Brake, FenceCause, Health, Moment, Node, NodeId};
use planted::planted;

use super::silence::Silence;
use super::{Draft, Pending};
use crate::proposals::Origin;

/// Leases for which the brake stays on after enough nodes are back, so that the last ones can follow.
const CALM_LEASES: u64 = 4;

#[derive(Default)]
pub struct BrakeWatch {
    /// Since when this leadership has watched without having slept.
    begun: Option<Moment>,
    tripped: Option<Moment>,
    newest_silence: Option<Moment>,
    silent: BTreeSet<NodeId>,
    /// Since when the brake is on although too few nodes are silent to trip it.
    calm_since: Option<Moment>,
}

impl BrakeWatch {
    pub fn watch(&mut self, draft: &mut Draft<'_>, silence: &Silence, pending: &mut BTreeSet<Pending>) {
        let settings = draft.state.settings();
        let missed = settings.terms.heartbeat * 2;
        self.begun.get_or_insert(draft.now);
        let silent = silence.older_than(missed).map(|(node, ..)| node);
        let silent: BTreeSet<NodeId> = silent.chain(fenced_for_it(draft)).collect();
        if silent.difference(&self.silent).next().is_some() {
            self.newest_silence = Some(draft.now);
        }
        self.silent = silent;
        let is_calm = draft.state.brake() != Brake::Off && !self.are_many(draft);
        self.calm_since = is_calm.then(|| self.calm_since.unwrap_or(draft.now));
        match draft.state.brake() {
            Brake::Off => {
                // The brake was released, by time or by an operator. Nodes that are silent now do not trip it again.
                if self.tripped.take().is_some() {
                    self.newest_silence = None;
                }
                if self.trips(draft) && pending.insert(Pending::Brake) {
                    let command = Command::TripBrake { silent: self.silent.len() as u32, of: nodes(draft) };
                    draft.propose.push((Origin::Duty, Some(Pending::Brake), command));
                }
            }
            Brake::On { .. } => {
                let tripped = *self.tripped.get_or_insert(draft.now);
                let newest = self.newest_silence.unwrap_or(tripped).max(tripped);
                let over = draft.now.since(newest) >= settings.brake.quiet
                    || draft.now.since(tripped) >= settings.brake.longest
                    || self
                        .calm_since
                        .is_some_and(|since| draft.now.since(since) >= settings.terms.lease * CALM_LEASES)
                    || !settings.brake.enabled;
                if over && pending.insert(Pending::Brake) {
                    draft.propose.push((Origin::Duty, Some(Pending::Brake), Command::ReleaseBrake));
                }
            }
        }
    }

    /// Forgets the silence that was known before the clock stood still.
    pub fn stalled(&mut self) {
        (self.begun, self.calm_since) = (None, None);
    }

    /// Whether this leadership is old enough to have heard from all voters which nodes are silent. A leader that acts
    /// on the first report never sees how many there are.
    pub fn knows(&self, draft: &Draft<'_>) -> bool {
        self.begun.is_some_and(|begun| draft.now.since(begun) >= draft.state.settings().terms.heartbeat * 2)
    }

    /// Whether enough nodes have fallen silent together. Silence that was already let pass does not trip the brake
    /// again.
    pub fn trips(&self, draft: &Draft<'_>) -> bool {
        let brake = draft.state.settings().brake;
        let recent = self.newest_silence.is_some_and(|newest| draft.now.since(newest) < brake.quiet);
        brake.enabled && !planted!("brake-never-trips") && recent && self.are_many(draft)
    }

    fn are_many(&self, draft: &Draft<'_>) -> bool {
        let (brake, silent) = (draft.state.settings().brake, self.silent.len() as u64);
        // The nodes are counted last: most of the time none is silent, and there are many.
        silent >= u64::from(brake.nodes_min) && silent >= share(brake.percent, draft)
    }
}

fn share(percent: u32, draft: &Draft<'_>) -> u64 {
    (u64::from(nodes(draft)) * u64::from(percent)).div_ceil(100)
}

/// Counts nodes that are up, silent or not, and nodes that are being fenced for silence.
fn nodes(draft: &Draft<'_>) -> u32 {
    (draft.state.nodes().filter(|node| node.up().is_some()).count() + fenced_for_it(draft).count()) as u32
}

/// Nodes that are being fenced for silence are still silent. Nodes of class F0 do not count: their fencing stays open
/// until an operator acts, and says nothing about the present.
fn fenced_for_it(draft: &Draft<'_>) -> impl Iterator<Item = NodeId> {
    let silent = |node: &&Arc<Node>| matches!(node.health, Health::Fencing { cause: FenceCause::Silence, .. });
    draft.state.fencing().filter(silent).filter(|node| node.class().lease_proves_end()).map(|node| node.id)
}
