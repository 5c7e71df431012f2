//! Gives an event to calls that open or change something without a command of their own, so that their account is known.
//! The event is in the log before the call has any effect. A cluster without accounts records nothing.

use cluster::{Command, ContainerId, RepairCommand, Span, State};

use super::gateway::Failure;
use crate::acting;
use crate::member::ActiveMember;

/// Works only on the leader. Viewers read `text`, so it must hold no secret.
pub async fn record(active: &ActiveMember, container: Option<ContainerId>, text: &str) -> Result<(), Failure> {
    if is_on(active) {
        let text = proto::excerpt(text.to_owned()).into();
        // The call itself has not begun, so it can go to the next leader.
        let lost = |error| match Failure::from(error) {
            Failure::Unknown => Failure::Moved,
            failure => failure,
        };
        active
            .handle
            .propose(None, Command::Repair(RepairCommand::NoteCall { container, text }))
            .await
            .map_err(lost)?;
    }
    Ok(())
}

/// For calls that clients repeat every few seconds, which would push all other events out.
pub async fn record_hourly(
    active: &ActiveMember,
    state: &State,
    container: ContainerId,
    text: &str,
) -> Result<(), Failure> {
    let (actor, recent) = (acting::actor(), active.handle.events.since(state.clock(), Span::seconds(3_600)));
    let own = recent
        .iter()
        .filter(|batch| batch.actor.is_some() && batch.actor.as_deref() == actor.as_ref().map(|it| &*it.name));
    let is_known =
        own.flat_map(|batch| batch.lines()).any(|it| it.container() == Some(container) && it.shown(state).text == text);
    if is_known { Ok(()) } else { record(active, Some(container), text).await }
}

/// Whether the present call has an account, and all members read such events.
pub fn is_on(active: &ActiveMember) -> bool {
    acting::actor().is_some()
        && active.handle.view().state.as_ref().is_some_and(|it| it.has_level(cluster::level::REPAIRS))
}
