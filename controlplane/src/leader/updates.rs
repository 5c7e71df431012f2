//! Carries out the steps of an update. The task runs on every member and acts only on the leader. It keeps nothing:
//! `cluster::updates` finds the next step in the state, and agents take each order once, however often it comes.

use std::sync::Arc;
use std::time::Duration;

use cluster::updates::{self, LeaderView, Next, ProgramEnd};
use cluster::{Command, NodeId, Revision, State, UpdateCommand};
use proto::wire::errand::What;
use proto::wire::errand_word::Word;

use super::rounds::Rounds;
use crate::clock;
use crate::member::ActiveMember;

const LOOK: Duration = Duration::from_millis(500);
/// Time for an agent to answer. It is asked again afterwards.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
/// Maximum number of entries that a voter may lack and count as current.
const LAG: u64 = 64;

/// Runs until the task is dropped together with the member.
pub async fn run(active: Arc<ActiveMember>) {
    let mut rounds = Rounds::new(&active.handle);
    loop {
        let view =
            rounds.next(LOOK, |state| state.updates().current.as_ref().is_some_and(|it| it.status.is_active())).await;
        let Some(state) = view.state.as_ref().filter(|_| view.leads) else { continue };
        let command = match next(&active, state) {
            None | Some(Next::Wait(_)) => None,
            Some(Next::Propose(command)) => Some(command),
            Some(Next::HandOverLeadership) => active.handle.transfer_leader(None).await.ok().and(None),
            Some(Next::RunProgram { node, run }) => {
                // The revisions of a recovered cluster may repeat those of the one before.
                let name = format!("{}-{}", state.generation().number, run.0);
                ask(&active, state, node, run, What::RunUpdate(name)).await
            }
            Some(Next::Reboot { node, run, boot }) => {
                ask(&active, state, node, run, What::RebootForUpdate(boot.0.to_be_bytes().to_vec().into())).await
            }
        };
        if let Some(command) = command {
            // The next round makes a lost proposal again.
            let _ = active.handle.propose(None, Command::Update(command)).await;
        }
    }
}

/// Returns the next step of the update, as this member sees the others.
pub fn next(active: &ActiveMember, state: &State) -> Option<Next> {
    state.updates().current.as_ref().filter(|update| update.status.is_active())?;
    let (status, voters) = (active.handle.status(), &state.membership().voters);
    let is_current =
        |id| active.handle.reaches(id) && status.matched.get(&id).is_some_and(|held| held + LAG >= status.last.index);
    let name = |id| state.member(id).map(|member| member.name.clone());
    let is_silent = |node: &NodeId| status.nodes.get(node).is_some_and(|seen| seen.suspect);
    let view = LeaderView {
        leader: name(status.id).filter(|_| voters.len() > 1),
        member_behind: voters.iter().copied().find(|id| *id != status.id && !is_current(*id)).and_then(name),
        suspect: state.updates().nodes.keys().copied().find(is_silent),
    };
    updates::next(state, &view, clock::wall())
}

/// Returns the command that follows from the agent's answer, if any does.
async fn ask(active: &ActiveMember, state: &State, node: NodeId, run: Revision, what: What) -> Option<UpdateCommand> {
    let mut awaited = active.sessions.send_task(node, what).ok()?;
    match tokio::time::timeout(ANSWERS_WITHIN, awaited.next()).await.ok()?? {
        Word::UpdateRun(found) if found.is_over => {
            let end = ProgramEnd { fault: found.fault, output: found.output, is_reboot_due: found.is_reboot_due };
            Some(updates::after_program(state, node, run, &end))
        }
        Word::Failed(failed) => {
            Some(UpdateCommand::Fail { node, entered: run, fault: updates::one_line(&failed.text), output: None })
        }
        _ => None,
    }
}
