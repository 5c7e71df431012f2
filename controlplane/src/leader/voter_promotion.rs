//! Adds members of the member list to the Raft configuration: first as learners, then as voters once they have caught
//! up. The task runs on every member and acts only on the leader. The wish to join is an entry in the member list, so a
//! new leader finishes what the previous one began.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use cluster::{MemberId, State};
use replica::{Change, ProposeError, Status};
use tracing::{debug, info};

use super::rounds::Rounds;
use crate::member::ActiveMember;

/// Interval between two checks. A change of membership waits for two heartbeats anyway.
const LOOK: Duration = Duration::from_millis(200);
/// Maximum number of missing entries with which a learner counts as caught up. The replica checks this again.
const LAG: u64 = 64;

/// Runs until the task is dropped together with the member.
pub async fn run(active: Arc<ActiveMember>) {
    let mut rounds = Rounds::new(&active.handle);
    loop {
        let view = rounds.next(LOOK, |state| state.members().any(|it| !state.membership().votes(it.id))).await;
        let Some(state) = view.state.as_ref().filter(|_| view.leads) else { continue };
        let Some(change) = wanted(&active, state, &active.handle.status()) else { continue };
        let (Change::AddLearner(member) | Change::Promote(member) | Change::Remove(member)) = change;
        let Some(_coming) = active.pending_changes.come(member) else { continue };
        match active.handle.change_membership(change).await {
            Ok(()) => info!(replica = %active.handle.id, ?change, "membership changed"),
            // The next round tries again. `cluster quorum` shows what is in the way.
            Err(ProposeError::Refused(why) | ProposeError::NotNow(why)) => {
                debug!(replica = %active.handle.id, ?change, why, "membership not changed")
            }
            Err(error) => debug!(replica = %active.handle.id, ?change, %error, "membership not changed"),
        }
    }
}

fn wanted(active: &ActiveMember, state: &State, status: &Status) -> Option<Change> {
    let membership = state.membership();
    if membership.is_joint() {
        return None;
    }
    let stays = active.stays_learner.lock().unwrap_or_else(PoisonError::into_inner);
    let caught_up = |id: &MemberId| status.matched.get(id).is_some_and(|held| *held + LAG >= status.last.index);
    let ready = membership.learners.iter().find(|id| {
        caught_up(id) && active.handle.reaches(**id) && !stays.contains(id) && !active.pending_changes.is_leaving(**id)
    });
    if let Some(learner) = ready {
        return Some(Change::Promote(*learner));
    }
    let outside = |id: &MemberId| !membership.votes(*id) && !membership.learners.contains(id);
    let newcomer =
        state.members().map(|member| member.id).find(|id| outside(id) && !active.pending_changes.is_leaving(*id));
    newcomer.map(Change::AddLearner)
}
