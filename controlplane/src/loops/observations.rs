//! Tells the leader's loops what this member knows beside the state.

use std::sync::PoisonError;

use cluster::leader::Observations;
use cluster::{Alarm, MemberId, NodeId, State};

use crate::member::ActiveMember;

impl Observations for ActiveMember {
    fn leader(&self) -> MemberId {
        self.handle.id
    }

    fn lag(&self, member: MemberId) -> Option<u64> {
        let status = self.handle.status();
        status
            .matched
            .get(&member)
            .filter(|_| self.handle.reaches(member))
            .map(|held| status.last.index.saturating_sub(*held))
    }

    fn wants_to_vote(&self, member: MemberId) -> bool {
        !self.stays_learner.lock().unwrap_or_else(PoisonError::into_inner).contains(&member)
    }

    fn is_being_removed(&self, member: MemberId) -> bool {
        self.pending_changes.is_leaving(member)
    }

    fn all_read(&self, state: &State, level: u32) -> bool {
        self.handle.levels().below(state, level).is_none()
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.sessions.has(node)
    }

    fn is_suspect(&self, node: NodeId) -> bool {
        self.handle.status().nodes.get(&node).is_some_and(|seen| seen.suspect)
    }

    fn alarms(&self, state: &State) -> Vec<Alarm> {
        crate::alarms::all(self, state)
    }
}
