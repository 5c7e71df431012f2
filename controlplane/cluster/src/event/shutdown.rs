//! Events of the shutdown of the cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::digest::StableHash;
use crate::model::shutdown::ShutdownCause;

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum ShutdownEvent {
    Begun { cause: ShutdownCause },
    Stopped,
    Resumed { by_request: bool },
}

impl ShutdownEvent {
    pub(super) fn kind(&self) -> &'static str {
        match self {
            ShutdownEvent::Begun { .. } => "shutdown-begun",
            ShutdownEvent::Stopped => "shutdown-done",
            ShutdownEvent::Resumed { .. } => "cluster-resumed",
        }
    }
}

impl fmt::Display for ShutdownEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ShutdownEvent::Begun { cause } => write!(f, "the cluster shuts down {cause}"),
            ShutdownEvent::Stopped => f.write_str("the containers have stopped for the shutdown of the cluster"),
            ShutdownEvent::Resumed { by_request: true } => f.write_str("the cluster resumes on request"),
            ShutdownEvent::Resumed { by_request: false } => f.write_str("the cluster resumes: machines are back"),
        }
    }
}

impl fmt::Display for ShutdownCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ShutdownCause::Operator => "on request",
            ShutdownCause::MajorityEnds => "because a power-off takes the majority of the members away",
            ShutdownCause::AllNodesLeave => "because all nodes go off",
        })
    }
}
