//! Samples of what admins confirm or accept about fences, and of what nodes report for that.

use std::sync::Arc;

use cluster::command::SanCommand;
use cluster::*;

use super::{catalogue_and_folders, entrants, name, san};

pub fn commands(node: NodeId, container: ContainerId) -> Vec<Command> {
    let [mut join, _] = entrants();
    join.node.as_mut().expect("the sample has a node").is_never_paused = Some(false);
    let settings =
        StorageSettings { aborts_writes: Some(true), accepts_late_writes: Some(false), ..StorageSettings::default() };
    let folder = Folder { accepts_late_writes: true, ..catalogue_and_folders::folder() };
    let report = NodeReport { images: Arc::new([(container, Epoch(6))].into()), ..NodeReport::default() };
    let mut lun = san::report();
    Arc::make_mut(&mut lun).view.is_lio = true;
    vec![
        Command::SetNeverPaused { nodes: vec![node, NodeId(9)], is_never_paused: true },
        Command::JoinNode {
            name: name("node-3"),
            role: Role::Standby,
            labels: Default::default(),
            failure_domain: "".into(),
            secret: SecretHash(4),
            is_never_paused: true,
        },
        Command::Join(Box::new(join)),
        Command::ConfigureStorage { name: name("san"), kind: None, settings },
        Command::Externals(ExternalsCommand::RegisterFolder(folder)),
        Command::Externals(ExternalsCommand::ConfigureFolder { name: name("media"), accepts_late_writes: true }),
        Command::ReportNode { node, incarnation: Incarnation(9), report: report.into() },
        Command::San(SanCommand::Report { node, incarnation: Incarnation(9), report: lun }),
    ]
}
