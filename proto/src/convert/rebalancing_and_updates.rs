//! Rebalancing and updates: their state and commands, the requests that make these, and what users are shown.

use cluster::{
    Command, Names as _, NodeUpdate, Pass, RebalanceCommand, RebalanceMove, Rebalancing, State, Update, UpdateCommand,
    UpdateOptions, UpdateStatus, UpdateStep,
};

use super::fields::{Field, same_fields, under};
use super::{ConvertError, NOTHING, Result, request, required, same_variants, text};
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

impl From<&RebalanceCommand> for wire::RebalanceCommand {
    fn from(command: &RebalanceCommand) -> wire::RebalanceCommand {
        use rebalance_command::{NoteMove, What};
        let what = match command {
            RebalanceCommand::Begin { live_only } => What::Begin(*live_only),
            RebalanceCommand::NoteMove { container, to } => {
                What::NoteMove(NoteMove { container: container.0, to: to.0 })
            }
            RebalanceCommand::End { outcome } => What::End(text(outcome)),
        };
        wire::RebalanceCommand { what: Some(what) }
    }
}

impl TryFrom<wire::RebalanceCommand> for RebalanceCommand {
    type Error = ConvertError;

    fn try_from(command: wire::RebalanceCommand) -> Result<RebalanceCommand> {
        use rebalance_command::What;
        Ok(match required("what", command.what)? {
            What::Begin(live_only) => RebalanceCommand::Begin { live_only },
            What::NoteMove(it) => {
                RebalanceCommand::NoteMove { container: Field::read(it.container)?, to: Field::read(it.to)? }
            }
            What::End(outcome) => RebalanceCommand::End { outcome: outcome.into() },
        })
    }
}

impl From<&UpdateCommand> for wire::UpdateCommand {
    fn from(command: &UpdateCommand) -> wire::UpdateCommand {
        use update_command::{Advance, Begin, Fail, What};
        let what = match command {
            UpdateCommand::Begin { nodes, options } => {
                What::Begin(Begin { nodes: nodes.write(), options: options.write() })
            }
            UpdateCommand::Advance { node, entered, to, output } => {
                What::Advance(Advance { node: node.0, entered: entered.0, to: to.write(), output: output.write() })
            }
            UpdateCommand::Fail { node, entered, fault, output } => {
                What::Fail(Fail { node: node.0, entered: entered.0, fault: text(fault), output: output.write() })
            }
            UpdateCommand::Pause => What::Pause(NOTHING),
            UpdateCommand::Resume => What::Resume(NOTHING),
            UpdateCommand::Abort => What::Abort(NOTHING),
        };
        wire::UpdateCommand { what: Some(what) }
    }
}

impl TryFrom<wire::UpdateCommand> for UpdateCommand {
    type Error = ConvertError;

    fn try_from(command: wire::UpdateCommand) -> Result<UpdateCommand> {
        use update_command::What;
        Ok(match required("what", command.what)? {
            What::Begin(it) => UpdateCommand::Begin {
                nodes: Field::read(it.nodes)?,
                options: under("begin.options", Field::read(it.options))?,
            },
            What::Advance(it) => UpdateCommand::Advance {
                node: Field::read(it.node)?,
                entered: Field::read(it.entered)?,
                to: under("advance.to", Field::read(it.to))?,
                output: it.output.map(Into::into),
            },
            What::Fail(it) => UpdateCommand::Fail {
                node: Field::read(it.node)?,
                entered: Field::read(it.entered)?,
                fault: it.fault.into(),
                output: it.output.map(Into::into),
            },
            What::Pause(_) => UpdateCommand::Pause,
            What::Resume(_) => UpdateCommand::Resume,
            What::Abort(_) => UpdateCommand::Abort,
        })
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

pub fn rebalancing(state: &State) -> v1::GetRebalanceReply {
    let Rebalancing { pass, last_move, outcome } = state.rebalancing();
    let moves = pass.map_or(0, |pass| pass.moves);
    let last = last_move.filter(|_| moves > 0);
    v1::GetRebalanceReply {
        is_under_way: pass.is_some(),
        moves,
        container: last.map_or_else(String::new, |last| state.container_name(last.container)),
        to: last.map_or_else(String::new, |last| state.node_name(last.to)),
        outcome: if pass.is_some() { String::new() } else { text(outcome) },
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
        begun_unix_ms: update.begun_at.0,
        nodes: nodes.into_iter().map(node).collect(),
        fault: text(&update.fault),
        ..reply
    }
}
