//! Commands about mirrors.

use std::sync::Arc;

use crate::model::ids::{Incarnation, NodeId};
use crate::model::mirror::MirrorFinding;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorCommand {
    Report {
        node: NodeId,
        incarnation: Incarnation,
        finding: Box<MirrorFinding>,
    },
    /// Adds a copy on `comes`, in place of that on `leaves`.
    Bring {
        version: u64,
        comes: NodeId,
        leaves: Option<NodeId>,
        reason: Arc<str>,
    },
    Grow {
        bytes: u64,
    },
    /// An operator makes the copy on `node` the only current one, whatever it lacks.
    AcceptLoss {
        node: NodeId,
    },
    /// Gives a queued sync its turn.
    StartSync,
    /// Keeps the copies as they are, because nothing needs the queued swap any more.
    CancelSwap,
    /// Takes the next step towards the storage's setting for encryption.
    SwitchEncryption,
    /// An operator requests a verification.
    Verify,
    VerifyNextPart,
    /// An operator keeps the version of damaged blocks that this node has.
    Repair {
        keeps: NodeId,
        accepts_loss: bool,
    },
}
