//! Events of corrected dates, and of new addresses of members and networks.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::ids::{ContainerId, Name};
use crate::model::time::Span;

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum SiteEvent {
    DatesCorrected { by: Span, were_ahead: bool },
    MemberReaddressed { name: Name, address: Arc<str>, former: Arc<str> },
    NetworkChanged { network: Name },
    RestartNeeded { container: ContainerId, name: Name, network: Name },
}

use SiteEvent::*;

impl SiteEvent {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            DatesCorrected { .. } => "dates-corrected",
            MemberReaddressed { .. } => "member-readdressed",
            NetworkChanged { .. } => "network-changed",
            RestartNeeded { .. } => "restart-needed",
        }
    }

    pub(super) fn container(&self) -> Option<ContainerId> {
        match self {
            RestartNeeded { container, .. } => Some(*container),
            DatesCorrected { .. } | MemberReaddressed { .. } | NetworkChanged { .. } => None,
        }
    }
}

impl fmt::Display for SiteEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DatesCorrected { by, were_ahead } => {
                let side = if *were_ahead { "ahead of" } else { "behind" };
                write!(f, "the cluster's dates were {by} {side} the clocks of most members, and follow those again")
            }
            MemberReaddressed { name, address, former } => {
                write!(f, "member {name} has moved from {former} to {address}")
            }
            NetworkChanged { network } => write!(f, "network {network} changed"),
            RestartNeeded { name, network, .. } => {
                write!(f, "{name} runs with the old settings of network {network} until it is restarted")
            }
        }
    }
}
