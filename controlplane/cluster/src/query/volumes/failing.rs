//! Notices syncs that fail again and again. Such a sync goes on trying, but holds a place in the queue only while it sends.
//! Only the leader knows this, and a new one learns it anew.

use std::collections::BTreeMap;

use crate::model::ids::{Name, VolumeId};
use crate::model::mirror::{CopyState, Mirror};
use crate::model::mirror_work::SyncStage;
use crate::model::time::{Span, WallTime};
use crate::state::State;

/// Number of failures without progress after which a sync gives up its place.
const FAILURES_MAX: u32 = 3;
/// Time in which the copies of a sync that has its turn connect. Each such time without a connection is a failure.
const CONNECTS_WITHIN: Span = Span::seconds(15);

#[derive(Default)]
pub struct FailingSyncs(BTreeMap<(VolumeId, Name), Attempts>);

struct Attempts {
    stage: Stage,
    since: WallTime,
    failures: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It has no turn, or its source is being read.
    Waiting,
    Connecting,
    Sending {
        percent: u8,
    },
}

impl FailingSyncs {
    /// Looks at every sync. Returns whether one is connecting, so that it can fail by time alone.
    pub fn observe(&mut self, state: &State, now: WallTime) -> bool {
        let mut before = std::mem::take(&mut self.0);
        for mirror in state.mirrors().filter(|mirror| !mirror.is_whole()) {
            let (key, stage) = ((mirror.volume, mirror.storage.clone()), stage_of(mirror));
            let last = before.remove(&key).unwrap_or(Attempts { stage, since: now, failures: 0 });
            self.0.insert(key, last.followed_by(stage, now));
        }
        self.0.values().any(|attempts| attempts.stage == Stage::Connecting)
    }

    pub(super) fn has(&self, mirror: &Mirror) -> bool {
        let attempts = self.0.get(&(mirror.volume, mirror.storage.clone()));
        attempts.is_some_and(|it| it.failures >= FAILURES_MAX && !matches!(it.stage, Stage::Sending { .. }))
    }
}

impl Attempts {
    fn followed_by(self, stage: Stage, now: WallTime) -> Attempts {
        let failures = match (self.stage, stage) {
            (Stage::Sending { percent: before }, Stage::Sending { percent }) if percent > before => 0,
            (Stage::Sending { .. }, Stage::Connecting | Stage::Waiting) | (Stage::Connecting, Stage::Waiting) => {
                self.failures + 1
            }
            (Stage::Connecting, Stage::Connecting) if now.since(self.since) >= CONNECTS_WITHIN => self.failures + 1,
            (before, stage) if before == stage => return self,
            _ => self.failures,
        };
        Attempts { stage, since: now, failures }
    }
}

fn stage_of(mirror: &Mirror) -> Stage {
    let sending = mirror.copies.iter().find_map(|copy| match copy.state {
        CopyState::Syncing(percent) => Some(Stage::Sending { percent }),
        _ => None,
    });
    let has_turn = mirror.work.sync == SyncStage::Running && mirror.work.task.is_none();
    if has_turn { sending.unwrap_or(Stage::Connecting) } else { Stage::Waiting }
}
