//! Samples of feature level 16: undelete, rescue, forced stops and kills for memory.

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
    repairs.map(Command::Repair).into_iter().chain(others).collect()
}
