//! Rebalancing and updates: their state and commands, the requests that make these, and what users are shown.

use cluster::{
    Command, Names as _, NodeUpdate, Pass, RebalanceCommand, RebalanceMove, Rebalancing, State, Update, UpdateCommand,
    UpdateOptions, UpdateStatus, UpdateStep,
};

use super::fields::same_fields;
use super::oneof::same_oneof;
use super::{ConvertError, Result, request, same_variants, text};
use crate::v1;
use crate::wire::{self, rebalance_command, rebalancing, update_command};

same_variants! {
    UpdateStatus = wire::UpdateStatus { Running, Paused, Failed, Done, Aborted }
    UpdateStatus = v1::UpdateStatus { Running, Paused, Failed, Done, Aborted }
    UpdateStep = wire::UpdateStep { Waiting, Program, Draining, Rebooting, Settling, Returning, Done, Failed }
    UpdateStep = v1::UpdateStep { Waiting, Program, Draining, Rebooting, Settling, Returning, Done, Failed }
}

same_fields! {
    Rebalancing = wire::Rebalancing { pass, last_move, outcome }
    Pass = rebalancing::Pass { begun, live_only, moves }
    RebalanceMove = rebalancing::Move { container, to, begun: begun_unix_ms }
    UpdateOptions = wire::UpdateOptions { step_max: step_max_ns, always_reboot, stop_blocked }
    Update = wire::Update { begun, begun_at: begun_unix_ms, options, status, since: since_unix_ms, fault, unwell }
    NodeUpdate = wire::NodeUpdate { node, step, entered, output, boot, intent, had, usable }
}

same_oneof! {
    RebalanceCommand = rebalance_command::What in wire::RebalanceCommand.what {
        Begin { live_only },
        NoteMove { container, to } in rebalance_command::NoteMove,
        End { outcome },
    }
}

same_oneof! {
    UpdateCommand = update_command::What in wire::UpdateCommand.what {
        Begin { nodes, options } in update_command::Begin as "begin",
        Advance { node, entered, to, output } in update_command::Advance as "advance",
        Fail { node, entered, fault, output } in update_command::Fail,
        Pause,
        Resume,
        Abort,
    }
}

pub(super) fn begin_update(said: &v1::BeginUpdateRequest, state: &State) -> Result<Command> {
    let node = |(place, name): (usize, &String)| Ok(request::node(state, &format!("nodes[{place}]"), name)?.id);
    let step_max = match said.step_max_ms {
        0 => UpdateOptions::STEP_MAX,
        given => request::millis("step_max_ms", given)?,
    };
    Ok(Command::Update(UpdateCommand::Begin {
        nodes: said.nodes.iter().enumerate().map(node).collect::<Result<_>>()?,
        options: UpdateOptions { step_max, always_reboot: said.always_reboot, stop_blocked: said.stop_blocked },
    }))
}

pub(super) fn control_update(said: &v1::ControlUpdateRequest) -> Result<Command> {
    Ok(Command::Update(match said.control() {
        v1::UpdateControl::Unspecified => return Err(ConvertError::missing("control")),
        v1::UpdateControl::Pause => UpdateCommand::Pause,
        v1::UpdateControl::Resume => UpdateCommand::Resume,
        v1::UpdateControl::Abort => UpdateCommand::Abort,
    }))
}

fn is_failure(outcome: &cluster::Reason) -> bool {
    use cluster::Reason::*;
    match outcome {
        AfterOneMove { cause } | AfterMoves { cause, .. } => is_failure(cause),
        _ => matches!(outcome, MoveIsStuck { .. } | NotArrived { .. } | UnreadyAfterMove { .. } | PassLimit | Aborted),
    }
}

pub fn rebalancing(state: &State) -> v1::GetRebalanceReply {
    let Rebalancing { pass, last_move, outcome } = state.rebalancing();
    let moves = pass.map_or(0, |pass| pass.moves);
    let last = last_move.filter(|_| moves > 0);
    v1::GetRebalanceReply {
        is_under_way: pass.is_some(),
        has_failed: pass.is_none() && is_failure(&outcome.cause()),
        moves,
        container: last.map_or_else(String::new, |last| state.container_name(last.container)),
        to: last.map_or_else(String::new, |last| state.node_name(last.to)),
        outcome: if pass.is_some() { String::new() } else { outcome.to_string() },
        revision: state.revision().0,
        no_majority: None,
    }
}

pub fn update(state: &State, waits_for: String) -> v1::GetUpdateReply {
    let reply = v1::GetUpdateReply { waits_for, revision: state.revision().0, ..Default::default() };
    let Some(update) = &state.updates().current else { return reply };
    let mut nodes: Vec<_> = state.updates().nodes.values().collect();
    // A waiting node that has failed before is listed before the other waiting nodes.
    nodes.sort_by_key(|it| (it.step == UpdateStep::Waiting, it.entered == update.begun, it.entered));
    let node = |it: &std::sync::Arc<NodeUpdate>| v1::NodeUpdate {
        node: state.node_name(it.node),
        step: v1::UpdateStep::from(it.step).into(),
        output: text(&it.output),
        reboots: it.boot.is_some(),
    };
    v1::GetUpdateReply {
        status: v1::UpdateStatus::from(update.status).into(),
        begun_unix_ms: state.date(update.begun_at).0,
        nodes: nodes.into_iter().map(node).collect(),
        fault: update.fault.to_string(),
        ..reply
    }
}
