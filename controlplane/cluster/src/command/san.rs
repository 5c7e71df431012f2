//! Commands about the LUN of a storage of kind san.

use std::sync::Arc;

use crate::model::ids::{Incarnation, Name, NodeId};
use crate::model::san::LunReport;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SanCommand {
    Report {
        node: NodeId,
        incarnation: Incarnation,
        report: Arc<LunReport>,
    },
    /// An operator confirms that no other cluster uses the LUN. Its labels are read anew, unless a volume is in use.
    TakeOver {
        storage: Name,
    },
}
