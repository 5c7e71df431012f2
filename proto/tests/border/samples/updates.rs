//! Updates of nodes, and rebalancing.

use cluster::*;

pub const OPTIONS: UpdateOptions =
    UpdateOptions { step_max: Span::seconds(90), always_reboot: true, stop_blocked: false };

pub fn commands() -> Vec<Command> {
    let (node, entered) = (NodeId(3), Revision(41));
    [
        UpdateCommand::Begin { nodes: [NodeId(2), node].into(), options: OPTIONS },
        UpdateCommand::Advance { node, entered, to: UpdateStep::Draining, output: Some("new kernel".into()) },
        UpdateCommand::Advance { node, entered, to: UpdateStep::Done, output: None },
        UpdateCommand::Fail { node, entered, fault: cluster::StoredReason::old("code 1"), output: Some("".into()) },
        UpdateCommand::Pause,
        UpdateCommand::Resume,
        UpdateCommand::Abort,
    ]
    .map(Command::Update)
    .into()
}

pub fn rebalancing() -> Vec<Command> {
    [
        RebalanceCommand::Begin { live_only: true },
        RebalanceCommand::NoteMove { container: ContainerId(12), to: NodeId(3) },
        RebalanceCommand::End { outcome: cluster::StoredReason::old("2 moves") },
    ]
    .map(Command::Rebalance)
    .into()
}
