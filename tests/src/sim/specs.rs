//! Draws definitions of containers. Every struct is written out, so a new field does not compile until it is drawn.

use std::sync::Arc;

use cluster::{
    Address, AntiAffinity, Attachment, BackupSpec, Budget, Class, ContainerSpec, FolderUse, GroupMember,
    HardwareAddress, HealthPolicy, Moves, Name, NodeId, NodePort, OnQuorumLoss, PortForward, Privileges, Probe,
    ProbeKind, Protocol, Resources, RestartCondition, RestartPolicy, Span, State,
};

use super::programs::{LATE_PORT, NEVER_PORT, USUAL_PORT};
use super::random::Chance;

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}

/// Returns a definition that uses some of what `state` has. Most fields keep their default, so that containers often
/// differ in one field only. Some definitions are refused.
pub fn draw(state: &State, own: Name, seed: u64) -> ContainerSpec {
    let chance = &mut Chance::new(seed, "definition");
    let nodes: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
    let owners =
        |chance: &mut Chance| -> Arc<[NodeId]> { nodes.iter().copied().filter(|_| chance.one_in(2)).collect() };
    let words = |_: &mut Chance| -> Arc<[Box<str>]> { ["/bin/true".into()].into() };
    let budget = |chance: &mut Chance| Budget {
        max: Some(chance.within(1..=4) as u32),
        period: rarely(chance, |_| Some(Span::seconds(60))),
    };
    let privileges = *chance.pick(&[Privileges::Program, Privileges::System]);
    let is_system = privileges == Privileges::System;
    let networks: Arc<[Attachment]> = chance.one_in(2).then(|| attachment(chance)).into_iter().collect();
    let is_in_lan = networks.iter().any(|it| it.network == name("lan"));
    let port =
        PortForward { from: NodePort { port: 8080, protocol: *chance.pick(&[Protocol::Tcp, Protocol::Udp]) }, to: 80 };
    ContainerSpec {
        name: own,
        template: name(if chance.one_in(6) { "other" } else { "base" }),
        storage: name(if chance.one_in(6) { "local" } else { "shared" }),
        command: rarely(chance, words),
        environment: rarely(chance, |_| Arc::new([("MODE".to_owned(), "test".to_owned())].into())),
        resources: Resources {
            cpu_millis: *chance.pick(&[100, 100, 200]),
            memory_bytes: *chance.pick(&[64 << 20, 64 << 20, 256 << 20]),
        },
        class: rarely(chance, |chance| *chance.pick(&[Class::Guaranteed, Class::BestEffort, Class::None])),
        priority: rarely(chance, |chance| Some(*chance.pick(&[0, 900]))).unwrap_or(ContainerSpec::PRIORITY),
        possible_owners: rarely(chance, owners),
        preferred_owners: Some(rarely(chance, owners)).filter(|tier| !tier.is_empty()).into_iter().collect(),
        restart: rarely(chance, |chance| RestartPolicy {
            condition: *chance.pick(&[RestartCondition::OnFailure, RestartCondition::Never]),
            budget: budget(chance),
        }),
        on_quorum_loss: rarely(chance, |chance| *chance.pick(&[OnQuorumLoss::Keep, OnQuorumLoss::Pause])),
        stop_grace: Span::seconds(chance.within(1..=2)),
        application_templates: rarely(chance, |_| [name("application")].into()),
        failover: rarely(chance, budget),
        health: rarely(chance, health),
        ports: (is_in_lan && chance.one_in(3)).then_some(port).into_iter().collect(),
        networks,
        io_weight: rarely(chance, |_| 200),
        user_namespace: !is_system && chance.one_in(4),
        privileges,
        fuse: is_system && chance.one_in(4),
        disk_bytes: if is_system { rarely(chance, |_| 1 << 30) } else { 0 },
        pids_max: rarely(chance, |_| 1_000),
        apart: rarely(chance, |chance| [AntiAffinity { group: name("drawn"), strictly: chance.one_in(2) }].into()),
        services: if is_in_lan && state.services().next().is_some() {
            super::services::parts_of("lan-web-drawn")
        } else {
            Arc::default()
        },
        disks: if state.disks().next().is_some() {
            rarely(chance, |_| super::disks::parts_of("db-drawn"))
        } else {
            Arc::default()
        },
        ssh_keys: rarely(chance, |_| ["ssh-ed25519 AAAA".into()].into()),
        moves: rarely(chance, |chance| *chance.pick(&[Moves::LiveOnly, Moves::Never, Moves::Restart])),
        pause_max: rarely(chance, |_| Span::seconds(5)),
        group: rarely(chance, |chance| {
            Some(Arc::new(GroupMember { group: name("drawn"), after: Default::default(), optional: chance.one_in(2) }))
        }),
        // Only a verification makes a drill.
        backup: rarely(chance, |chance| BackupSpec {
            is_off: chance.one_in(2),
            before: words(chance),
            after: rarely(chance, words),
            is_drill: false,
            exclude: rarely(chance, |_| ["/var/cache/*".into()].into()),
            pause_max: rarely(chance, |_| Span::seconds(30)),
        }),
        folders: rarely(chance, |chance| {
            [FolderUse { folder: name("media"), path: "/media".into(), read_only: chance.one_in(2) }].into()
        }),
        is_protected: chance.one_in(10),
        user: rarely(chance, |_| if is_system { "" } else { "33:33" }.into()),
        stop_signal: rarely(chance, |_| 2),
    }
}

fn rarely<T: Default>(chance: &mut Chance, draw: impl FnOnce(&mut Chance) -> T) -> T {
    if chance.one_in(5) { draw(chance) } else { T::default() }
}

fn attachment(chance: &mut Chance) -> Attachment {
    let (is_leased, host) = (chance.one_in(2), chance.within(100..=250) as u8);
    Attachment {
        network: name(if is_leased { "leased" } else { "lan" }),
        address: rarely(chance, |_| Some(Address([10, 0, is_leased.into(), host].into()))),
        hardware: rarely(chance, |_| Some(HardwareAddress([2, 0, 0, 0, 0, host]))),
        options: cluster::LinkOptions {
            interface: if host % 8 == 0 { "lan0" } else { "" }.into(),
            ..Default::default()
        },
    }
}

fn health(chance: &mut Chance) -> HealthPolicy {
    let what = ProbeKind::Tcp { port: *chance.pick(&[USUAL_PORT, LATE_PORT, NEVER_PORT]) };
    let probe = Probe {
        what,
        every: rarely(chance, |_| Some(Span::seconds(2))),
        timeout: rarely(chance, |_| Some(Span::seconds(1))),
    };
    HealthPolicy {
        probes: [probe].into(),
        grace: chance.one_in(2).then_some(Span::seconds(10)),
        failures: rarely(chance, |_| Some(1)),
    }
}
