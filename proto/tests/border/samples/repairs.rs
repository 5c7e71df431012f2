//! Samples of repairs: undelete, rescue, forced stops, kills for memory, stalls, holds of checks and missing volumes.

use std::sync::Arc;

use cluster::*;

use super::{name, spec};

pub fn commands(node: NodeId, container: ContainerId) -> Vec<Command> {
    let repairs = [
        RepairCommand::Undelete { container, name: name("old") },
        RepairCommand::Discard { storage: name("own"), node: Some(node), containers: [container].into() },
        RepairCommand::Kill { container },
        RepairCommand::CancelJob { container },
        RepairCommand::NoteOomKills { container, epoch: Epoch(5), count: 2 },
        RepairCommand::NoteCall { container: Some(container), text: "console of web".into() },
    ];
    let spec = Arc::new(ContainerSpec { is_protected: true, user: "33:33".into(), stop_signal: 2, ..spec() });
    let others = [
        Command::BeginJob { container, job: Job::Rescue },
        Command::CreateContainer { spec, annotations: Default::default(), desired: Desired::Running },
    ];
    repairs
        .map(Command::Repair)
        .into_iter()
        .chain(others)
        .chain(safe_actions(node, container))
        .chain(volumes(node, container))
        .collect()
}

fn volumes(node: NodeId, container: ContainerId) -> [Command; 4] {
    let report =
        NodeReport { machine: Machine { is_disk_low: true, ..Machine::default() }.into(), ..NodeReport::default() };
    let missing = Observed::Closed { end: End::VolumeMissing { reason: "there is no area.img".into() } };
    let reports = [Report { container, epoch: Epoch(6), what: Reported::Observed(missing) }].into();
    [
        Command::Repair(RepairCommand::StartAfresh { container }),
        Command::BeginJob { container, job: Job::Repair },
        Command::ReportStatus { node, incarnation: Incarnation(9), reports },
        Command::ReportNode { node, incarnation: Incarnation(9), report: report.into() },
    ]
}

fn safe_actions(node: NodeId, container: ContainerId) -> [Command; 4] {
    let finding = LiveFinding { lost: "group 224.0.0.18".into(), needs_new_target: true, ..LiveFinding::default() };
    let report = NodeReport {
        stalls: Arc::new([(container, Epoch(6))].into()),
        machine: Machine { os: "debian 13".into(), runtime: "crun 1.21".into(), ..Machine::default() }.into(),
        live: LiveReport { findings: [(container, finding)].into(), is_broken: true, ..LiveReport::default() }.into(),
        ..NodeReport::default()
    };
    let spec = Arc::new(ContainerSpec { moves: Moves::Restart, ..spec() });
    [
        Command::Repair(RepairCommand::HoldChecks { container, span: Span::seconds(1_800), reason: "upgrade".into() }),
        Command::Repair(RepairCommand::ResumeChecks { container }),
        Command::ReportNode { node, incarnation: Incarnation(9), report: report.into() },
        Command::CreateContainer { spec, annotations: Default::default(), desired: Desired::Running },
    ]
}
