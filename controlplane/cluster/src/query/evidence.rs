//! Tells what is not known of a container that should run. The cluster is called well only if nothing is: each one is
//! ready, and its node has checked its volume, its addresses and its bridges. Known faults raise alarms instead.

use std::fmt;
use std::sync::Arc;

use crate::level::SITE;
use crate::model::alarm::AlarmText;
use crate::model::container::{Container, Desired};
use crate::model::ids::Name;
use crate::query::readiness::{Readiness, readiness};
use crate::state::State;

/// The first piece of evidence that is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    Start,
    HealthChecks,
    NodeReport,
    Storage(Name),
    /// The step of its node that takes long.
    Answer(Arc<str>),
    /// The agent or a member is too old to check addresses and bridges.
    Upgrade,
    TestFrame(Name),
}

/// Returns `None` for a container that is known to work, or is not meant to run.
pub fn missing(state: &State, container: &Container) -> Option<Missing> {
    if container.desired != Desired::Running || container.spec.backup.is_drill {
        return None;
    }
    let held = match (readiness(state, container), container.assignment()) {
        (Readiness::Ready, Some(held)) => held,
        (Readiness::Unknown | Readiness::Failed(_), _) => return Some(Missing::HealthChecks),
        _ => return Some(Missing::Start),
    };
    let Some(kept) = state.node_report(held.node).filter(|kept| kept.incarnation == held.incarnation) else {
        return Some(Missing::NodeReport);
    };
    let (report, spec) = (&kept.report, container.spec_in_force());
    let is_checked = |storage: &Name| report.storages.get(storage).is_some_and(|finding| finding.is_usable());
    let disks = spec.disks.iter().filter_map(|part| state.disk(&part.disk)?.storage());
    if let Some(storage) = [&spec.storage].into_iter().chain(disks).find(|storage| !is_checked(storage)) {
        return Some(Missing::Storage(storage.clone()));
    }
    if let Some(start) =
        report.starts.get(&container.id).filter(|it| it.epoch == held.epoch && !it.waits_for.is_empty())
    {
        return Some(Missing::Answer(Arc::clone(&start.waits_for)));
    }
    let untested = spec.networks.iter().find(|it| report.test_frames.get(&it.network) != Some(&true))?;
    let is_upgraded = state.has_level(SITE) && report.feature_level >= SITE;
    Some(if is_upgraded { Missing::TestFrame(untested.network.clone()) } else { Missing::Upgrade })
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Missing::Start => f.write_str("it does not run yet, or is being moved"),
            Missing::HealthChecks => f.write_str("its health checks have not passed yet"),
            Missing::NodeReport => f.write_str("its node has not reported its checks yet"),
            Missing::Storage(storage) => write!(f, "its node has not confirmed that storage {storage} answers"),
            Missing::Answer(step) => write!(f, "it waits for {step}"),
            Missing::Upgrade => f.write_str("its network is not checked until its agent and all members are upgraded"),
            Missing::TestFrame(network) => {
                write!(f, "no test frame has passed through the bridge of network {network} on its node")
            }
        }
    }
}

/// Returns the name of each container that lacks an address or runs with outdated ones, with the text of its alarm.
pub fn addresses_missing(state: &State) -> impl Iterator<Item = (String, AlarmText)> {
    let reports = state.nodes().filter_map(|node| Some((node.id, &state.node_report(node.id)?.report)));
    reports.flat_map(move |(node, report)| {
        report.addresses_missing.iter().filter_map(move |(id, address)| {
            let container = state.container(*id).filter(|_| !report.interfaces_down.contains_key(id))?;
            container.assignment().filter(|held| held.node == node && held.order == crate::Order::Run)?;
            let name = &container.spec.name;
            let next = format!("check its network settings with `quoratectl container exec {name}`, or restart it");
            Some((name.to_string(), AlarmText::new(format!("{name} lacks its address {address}")).then(next)))
        })
    })
}

/// Returns the subject and the text of an alarm for each container that runs with old settings of a network, and for
/// each DHCP network that gives its fixed addresses a gateway which the leases no longer name.
pub fn outdated_networks(state: &State) -> impl Iterator<Item = (String, AlarmText)> {
    let containers = state.containers().filter(|it| it.outdated_interfaces().is_some()).map(|container| {
        let name = &container.spec.name;
        let text = AlarmText::new(format!("{name} runs with old settings of its network"))
            .then(format!("run `quoratectl container restart {name}`"));
        (name.to_string(), text)
    });
    let networks = state.networks().filter(|network| network.follows.gateway).filter_map(|network| {
        let (name, gateway) = (&network.name, network.plan.access()?.gateway?);
        let routers = || state.leases().values().filter(|it| it.network == *name).filter_map(|it| it.grant.router);
        let router = routers().next().filter(|_| routers().all(|router| router != gateway))?;
        let takes_gateway = |it: &crate::Attachment| {
            it.network == *name && it.address.is_some() && it.options.gateway == crate::Gateway::OfNetwork
        };
        state.containers().find(|container| container.spec.networks.iter().any(takes_gateway))?;
        let text = AlarmText::new(format!(
            "fixed addresses in network {name} have the gateway {gateway}, but its DHCP server names {router}"
        ))
        .then(format!("run `quoratectl network set {name} --gateway {router}`"));
        Some((format!("network/{name}"), text))
    });
    containers.chain(networks)
}
