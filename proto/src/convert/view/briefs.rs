//! Shows containers and nodes in short form, for dashboards of large clusters.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster::{AlarmText, Claim, Container, Desired, Names as _, Node, NodeId, NodeReport, Severity, State};

use super::{Sight, state_of, unready};
use crate::v1;

/// The severity of the worst alarm of each container that has one, by its name.
pub type Alarmed<'a> = BTreeMap<&'a str, Severity>;

/// A container with what is needed to filter and order it. Only those that are shown become messages.
pub struct Glance<'s> {
    pub container: &'s Container,
    pub state: v1::ContainerState,
    pub troubled: bool,
    text: String,
}

impl<'s> Glance<'s> {
    /// `suspect` says whether the leader considers a node silent.
    pub fn of(state: &State, container: &'s Container, suspect: impl Fn(NodeId) -> bool) -> Glance<'s> {
        use v1::ContainerState as Shown;
        let status = state.status(container.id).map(|status| &**status);
        let (shown, _, text) = state_of(state, container, status, suspect);
        let troubled = match shown {
            Shown::Unplaced if state.shutdown().is_some_and(|it| it.cause == cluster::ShutdownCause::Operator) => false,
            Shown::Unplaced | Shown::Recovering | Shown::Held | Shown::Unmonitored => {
                container.desired == Desired::Running
            }
            Shown::Blocked => true,
            Shown::Running => !unready(container, status).is_empty(),
            _ => false,
        };
        Glance { container, state: shown, troubled, text }
    }

    /// Returns the key that puts containers in trouble first, then those with an alarm, and `web-2` before `web-10`.
    pub fn order(&self, alarmed: &Alarmed) -> impl Ord + use<'s> {
        let name = self.container.spec.name.as_str();
        (!self.troubled, Reverse(alarmed.get(name).copied()), natural(name))
    }

    pub fn brief(self, state: &State) -> v1::ContainerBrief {
        let spec = &self.container.spec;
        v1::ContainerBrief {
            name: spec.name.to_string(),
            state: self.state.into(),
            node: self.container.assignment().map_or_else(String::new, |held| state.node_name(held.node)),
            text: self.text,
            troubled: self.troubled,
            memory_bytes: self.container.spec_in_force().resources.memory_bytes,
            template: spec.template.to_string(),
            address: self
                .container
                .addresses
                .iter()
                .find(|it| **it != cluster::Address::PENDING)
                .map(ToString::to_string)
                .unwrap_or_default(),
            on_hold: self.container.is_on_hold(),
            usage: None,
            volume: None,
        }
    }
}

/// Returns the key that orders names by their stem, then by the number at their end.
pub fn natural(name: &str) -> (&str, usize, &str) {
    (name.trim_end_matches(|letter: char| letter.is_ascii_digit()), name.len(), name)
}

/// Returns a node with up to `containers_max` of its containers.
pub fn node_brief(state: &State, node: &Node, sight: Sight, containers_max: usize, alarmed: &Alarmed) -> v1::NodeBrief {
    let owned = || state.claims(node.id).filter(|(_, claim)| *claim == Claim::Owner);
    let mut shown: Vec<Glance> = Vec::new();
    if containers_max > 0 {
        shown.extend(owned().map(|(container, _)| Glance::of(state, container, |_| sight.suspect)));
        shown.sort_by_cached_key(|glance| glance.order(alarmed));
    }
    let v1::Node { name, role, intent, health, .. } = super::node(state, node, sight);
    v1::NodeBrief {
        name,
        role,
        intent,
        health,
        memory_bytes: node.capacity().memory_bytes,
        memory_assigned_bytes: state.used(node.id).memory_bytes,
        container_count: u32::try_from(owned().count()).unwrap_or(u32::MAX),
        containers: shown.into_iter().take(containers_max).map(|glance| glance.brief(state)).collect(),
        faults: if node.up().is_some() {
            faults(state, node).iter().map(ToString::to_string).collect()
        } else {
            Vec::new()
        },
    }
}

/// Returns the storages and networks that a node cannot use, and the members that it cannot reach.
pub fn faults(state: &State, node: &Node) -> Vec<AlarmText> {
    let Some(kept) = state.node_report(node.id) else { return Vec::new() };
    let NodeReport { storages, networks, paths, machine, .. } = &*kept.report;
    let disk = machine.is_disk_low.then(|| {
        AlarmText::new("has a nearly full disk").then("free up space or inodes where its agent has its state directory")
    });
    let storages = storages.iter().filter(|(_, found)| !found.is_usable());
    let storages =
        storages.map(|(name, found)| AlarmText::new(format!("cannot use the storage {name}")).because(&found.fault));
    let networks = networks.iter().filter(|(_, fault)| !fault.is_empty());
    let networks =
        networks.map(|(name, fault)| AlarmText::new(format!("cannot use the network {name}")).because(fault));
    let paths = paths.iter().filter(|(_, path)| !path.works);
    let paths = paths
        .map(|(address, path)| AlarmText::new(format!("cannot reach {} at {address}", state.member_name(path.member))));
    storages.chain(networks).chain(paths).chain(disk).collect()
}
