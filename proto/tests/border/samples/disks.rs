//! Shared disks.

use std::sync::Arc;

use cluster::command::DiskCommand;
use cluster::*;

pub fn pg() -> Name {
    Name::new("pg").expect("a name")
}

pub fn image() -> Arc<DiskSpec> {
    let backing = Backing::Image { storage: pg(), bytes: 1 << 30 };
    Arc::new(DiskSpec { backing, mode: DiskMode::Readers, together: true })
}

pub fn findings() -> [DiskFinding; 4] {
    let (container, epoch) = (ContainerId(1), Epoch(2));
    let bare = DiskFinding { container, epoch, is_ready: false, ask: None, mount: None, job: None };
    let full = |ask, mount, fault: Option<&str>| {
        let (ask, mount, job) = (Some((9, ask)), Some((7, mount)), Some((8, fault.map(Into::into))));
        DiskFinding { is_ready: true, ask, mount, job, ..bare }
    };
    [
        full(DiskAsk::Hold, MountState::Mounted, None),
        full(DiskAsk::Free, MountState::Held, Some("no room")),
        full(DiskAsk::Take, MountState::LetGo { fault: Some("up: exit code 1".into()) }, None),
        bare.clone(),
    ]
}

pub fn commands() -> Vec<Command> {
    let backing = Backing::Device { path: "/dev/disk/by-id/wwn-1".into() };
    let device = Arc::new(DiskSpec { backing, mode: DiskMode::OneWriter, together: false });
    let (container, reason) = (ContainerId(1), cluster::StoredReason::old("it was free"));
    let mut all = vec![
        DiskCommand::Create { spec: device, format: true },
        DiskCommand::Apply(image()),
        DiskCommand::Remove,
        DiskCommand::Move { to: None, now: false },
        DiskCommand::Move { to: Some(container), now: true },
        DiskCommand::Free { now: false },
        DiskCommand::Grant { after: 6, container, epoch: Epoch(2), reason: reason.clone() },
        DiskCommand::HandOver { number: 7, to: container, reason },
        DiskCommand::Block { number: 7 },
    ];
    let operations = [DiskOperation::Snapshot, DiskOperation::Restore, DiskOperation::RemoveSnapshot];
    all.extend(operations.map(|operation| DiskCommand::BeginJob { operation, snapshot: pg() }));
    let report = |it| DiskCommand::Report { node: NodeId(2), incarnation: Incarnation(20), finding: Box::new(it) };
    all.extend(findings().map(report));
    all.into_iter().map(|command| Command::Disk { disk: pg(), command }).collect()
}
