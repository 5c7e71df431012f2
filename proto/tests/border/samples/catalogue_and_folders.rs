//! Samples of the catalogue, folders, addresses from DHCP, and containers that move in.

use std::sync::Arc;

use cluster::*;

use super::{bare_spec, map, name};

const MAC: HardwareAddress = HardwareAddress([2, 3, 4, 5, 6, 7]);

pub fn folder() -> Folder {
    Folder {
        name: name("media"),
        path: "/mnt/nas/media".into(),
        mount_point: "/mnt/nas".into(),
        read_only: true,
        accepts_late_writes: false,
    }
}

pub fn commands() -> Vec<Command> {
    let catalogue = ExternalsCommand::SetCatalogue { url: "https://example.org".into() };
    [catalogue, ExternalsCommand::RegisterFolder(folder()), ExternalsCommand::RemoveFolder { name: name("media") }]
        .map(Command::Externals)
        .into()
}

pub fn lease(container: ContainerId) -> Command {
    Command::LeaseAddress { container, hardware: MAC, address: Address([10, 0, 0, 8].into()) }
}

pub fn stored_lease(container: ContainerId) -> DhcpLease {
    let server = Address([10, 0, 0, 1].into());
    let routes = [None, Some(server)].map(|via| LeasedRoute { to: "10.9.0.0/16".parse().expect("a subnet"), via });
    let grant = DhcpGrant {
        names: NameService { servers: [server].into(), search: "a.example b.example".into() },
        routing: LeasedRouting { mtu: Some(1_400), routes: routes.into() },
        ..DhcpGrant::new(Address([10, 0, 0, 8].into()), Some(server), Span::seconds(800))
    };
    let client_id = ClientId([1, 2].into());
    DhcpLease { container, epoch: Epoch(3), network: name("lan"), hardware: MAC, client_id, since: WallTime(9), grant }
}

pub fn interfaces(node: NodeId, container: ContainerId) -> Vec<Command> {
    let lease = Arc::new(stored_lease(container));
    let attachment = |gateway| {
        let options = LinkOptions {
            interface: "lan0".into(),
            gateway,
            client_id: lease.client_id.clone(),
            name_servers: Default::default(),
        };
        Attachment { network: name("lan"), address: None, hardware: None, options }
    };
    let networks = [Gateway::OfNetwork, Gateway::None, Gateway::Own(lease.grant.address)].map(attachment).into();
    let spec = Arc::new(ContainerSpec { networks, ..bare_spec() });
    let report = NodeReport { interfaces_down: Arc::new([(container, "eth0".into())].into()), ..NodeReport::default() };
    vec![
        Command::MoveIn { spec, annotations: Arc::default(), node, upload: name("u1") },
        Command::ReportNode { node, incarnation: Incarnation(2), report: report.into() },
        Command::Network(NetworkCommand::SetNameService { network: name("lan"), names: NameService::default() }),
        Command::Network(NetworkCommand::ForgetLease { container, address: lease.grant.address }),
        Command::Network(NetworkCommand::StoreLease { lease, former: Address::PENDING }),
    ]
}

pub fn move_in(node: NodeId) -> Command {
    let spec = ContainerSpec {
        networks: [Attachment {
            network: name("lan"),
            address: None,
            hardware: Some(MAC),
            options: Default::default(),
        }]
        .into(),
        folders: [FolderUse { folder: name("media"), path: "/srv".into(), read_only: true }].into(),
        ..bare_spec()
    };
    Command::MoveIn { spec: Arc::new(spec), annotations: Arc::new(map(&[("tags", "old")])), node, upload: name("u1") }
}
