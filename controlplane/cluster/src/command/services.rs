//! Commands about balanced services.

use std::sync::Arc;

use crate::model::ids::{ContainerId, NodeId};
use crate::model::service::{Backend, Bucket, ServiceFinding, ServiceSpec};

/// A command of the log about one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceCommand {
    /// Creates the service. Refused if the name is taken.
    Create(Arc<ServiceSpec>),
    /// Creates the service, or changes the rules and the drain time of the existing one.
    Apply(Arc<ServiceSpec>),
    Remove,
    /// Makes a container a member, or changes its part. What is `None` stays, or gets its default.
    SetMember {
        container: ContainerId,
        weight: Option<u8>,
        rank: Option<u8>,
        out: Option<bool>,
        may_join: bool,
    },
    RemoveMember {
        container: ContainerId,
    },
    /// Ends the wait for the connections of a member that is to stop or has left.
    EndDrain {
        container: ContainerId,
    },
    /// Gives the address at `place` to `node`, or to none. `after` is the term that this ends.
    Direct {
        place: u8,
        after: u64,
        node: Option<NodeId>,
        reason: Arc<str>,
    },
    /// Gives members a new table. `after` is the number of changes that it was planned from.
    StageTable {
        after: u64,
        backends: Vec<Backend>,
        buckets: Arc<[Bucket]>,
    },
    /// Gives directors the staged table.
    ReleaseTable {
        version: u64,
    },
    Report {
        node: NodeId,
        finding: Arc<ServiceFinding>,
    },
    /// Drops the report of a node that confirms no table. Its members are not ready until it reports again.
    Forget {
        node: NodeId,
    },
}
