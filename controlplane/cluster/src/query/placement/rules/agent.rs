//! The agent must support everything that the container needs. An older agent silently ignores what it does not know,
//! and would start the container without a network, or as the node's root.

use super::Case;
use crate::level::{self, BACKUPS, FILTERS, MOVING_IN, PORTS_AND_USERS, SITE, VOLUMES, newest};
use crate::model::container::ContainerSpec;
use crate::model::network::{Attachment, NameService, NetworkRole};
use crate::model::privileges::Privileges;
use crate::model::rejection::Rejection;
use crate::state::State;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let needs = case.request.agent_level.max(if case.container.is_in_rescue() { level::REPAIRS } else { level::FIRST });
    if needs == level::FIRST || knows(case) >= needs { Ok(()) } else { Err(Rejection::AgentTooOld) }
}

/// Returns the level of the node's agent, as far as it is known.
fn knows(case: &Case) -> u32 {
    match case.request.state().node_report(case.node.id) {
        // Agents below the level of reports send none.
        None => level::FIRST,
        // The new incarnation may have another version. It reports that within a moment.
        Some(kept) if case.node.up() != Some(kept.incarnation) => level::SYSTEM,
        Some(kept) => kept.report.feature_level.max(level::SYSTEM),
    }
}

/// Returns the lowest level of an agent that runs `spec` as it is meant. An agent that does not know a probe passes over it, and the container
/// runs as before.
pub(crate) fn agent_level(state: &State, spec: &ContainerSpec) -> u32 {
    let image = || state.storage(&spec.storage).is_some_and(|storage| storage.kind.has_sizes());
    let named = |network: &Attachment| {
        let role = state.network(&network.network).map(|network| &network.plan.role);
        matches!(role, Some(NetworkRole::Public(access)) if access.names != NameService::default())
    };
    let strict = |network: &Attachment| {
        state.network(&network.network).and_then(|network| network.plan.access()).is_some_and(|access| access.strict)
    };
    let is_unusual = |attachment: &Attachment| {
        attachment.options != Default::default()
            || attachment.hardware.is_some_and(|hardware| hardware.0[0] == 0xfe)
            || state.network(&attachment.network).is_some_and(|network| network.plan.has_gateway_outside())
    };
    // An older agent could give it a default route to itself.
    let is_gateway = |attachment: &Attachment| {
        let gateway = || state.network(&attachment.network)?.plan.access()?.gateway;
        attachment.address.is_some() && attachment.address == gateway()
    };
    let is_filtered = spec.privileges == Privileges::System && spec.networks.iter().any(strict);
    let own = newest([
        (PORTS_AND_USERS, image() || spec.networks.iter().any(named)),
        (FILTERS, is_filtered),
        (MOVING_IN, spec.networks.iter().any(is_unusual)),
        (BACKUPS, spec.backup.is_drill),
        (SITE, spec.networks.iter().any(|it| is_gateway(it) || !it.options.name_servers.is_empty())),
        (level::SAN, state.lun(&spec.storage).is_some()),
        (VOLUMES, crate::query::volumes::volumes_of(state, crate::ContainerId(0), spec).next().is_some()),
    ]);
    spec.agent_level().max(own)
}
