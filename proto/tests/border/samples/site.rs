//! Samples of feature level 17: corrected dates, new addresses of members, and networks that change.

use std::sync::Arc;

use cluster::*;

use super::catalogue_and_folders::stored_lease;
use super::{bare_spec, name};

pub fn commands() -> Vec<Command> {
    let (peer_address, api_address) = ("10.5.0.2:7441".into(), "10.5.0.2:7440".into());
    let moved = SiteCommand::SetMemberAddress { member: MemberId(2), peer_address, api_address };
    [SiteCommand::SetClockAhead { millis: 28_800_000 }, moved].map(Command::Site).into()
}

pub fn networks(node: NodeId, container: ContainerId) -> Vec<Command> {
    let (mut lease, address) = (stored_lease(container), Address([10, 0, 0, 1].into()));
    lease.grant.router = Some(address);
    let plan = NetworkPlan { subnet: "10.5.0.0/24".parse().expect("a subnet"), mtu: None, role: NetworkRole::Private };
    let report = NodeReport {
        test_frames: Arc::new([(name("lan"), false)].into()),
        addresses_missing: Arc::new([(container, address)].into()),
        ..NodeReport::default()
    };
    let options = LinkOptions { name_servers: [address].into(), ..LinkOptions::default() };
    let networks = [Attachment { network: name("lan"), address: None, hardware: None, options }].into();
    let spec = Arc::new(ContainerSpec { networks, ..bare_spec() });
    vec![
        Command::Network(NetworkCommand::Update { network: name("lan"), plan: Arc::new(plan) }),
        Command::Network(NetworkCommand::StoreLease { lease: Arc::new(lease), former: Address::PENDING }),
        Command::ReportNode { node, incarnation: Incarnation(2), report: report.into() },
        Command::MoveIn { spec, annotations: Arc::default(), node, upload: name("u1") },
    ]
}
