//! Messages between authenticated members of one cluster and generation; `codec` and the driver encode them.
//! Snapshot bodies travel separately in chunks, and Raft's local messages never leave a member.

use std::sync::Arc;

use cluster::{Incarnation, MemberId, NodeId, Revision, Span, StateHash, WallTime};
use record::{Entry, LogPoint, SnapshotMeta};

#[derive(Clone, Debug, PartialEq)]
pub enum PeerMessage {
    Raft(Box<RaftMessage>),
    /// The first message on every stream: how far the sender's log is durable. A leader that knows that it was further
    /// answers `YouLostData`, instead of letting it vote or panic.
    Hello {
        durable: LogPoint,
        /// The sender's wall clock; 0 if it does not say.
        wall: WallTime,
    },
    YouLostData {
        had: u64,
        have: u64,
    },
    /// Leader: how long since you last acknowledged these nodes? Used for suspicion only.
    AskAges {
        round: u64,
        nodes: Arc<[(NodeId, Incarnation)]>,
    },
    Ages {
        round: u64,
        ages: Vec<NodeAge>,
        started_cold: bool,
        up_for: Span,
    },
    /// Leader, after `Fencing` at `fencing` is committed: for how long may a lease that you helped to grant still be
    /// valid?
    AskRemaining {
        round: u64,
        node: NodeId,
        incarnation: Incarnation,
        fencing: LogPoint,
    },
    /// Sent only once the refusal is in force.
    Remaining {
        round: u64,
        node: NodeId,
        incarnation: Incarnation,
        fencing: LogPoint,
        remaining: Span,
    },
    /// Tells the others the state hash after the entry at `revision`, and the sender's wall clock.
    StateHash {
        revision: Revision,
        hash: StateHash,
        wall: WallTime,
    },
    /// To the leader: what the machine of the sender is about to do; `None` if it stays.
    Leaves {
        action: Option<cluster::PowerAction>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeAge {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Since the last acknowledgement, or since the start of counting if there was none.
    pub age: Span,
    /// The member has acknowledged this incarnation since its own start.
    pub heard: bool,
}

/// Raft's message, field by field. `kind` and the meaning of the fields are Raft's.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftMessage {
    pub kind: i32,
    pub to: MemberId,
    pub from: MemberId,
    pub term: u64,
    pub log_term: u64,
    pub index: u64,
    pub entries: Vec<Entry>,
    pub commit: u64,
    pub commit_term: u64,
    /// The description of the snapshot that this message brings. Its body has arrived before.
    pub snapshot: Option<SnapshotMeta>,
    pub request_snapshot: u64,
    pub reject: bool,
    pub reject_hint: u64,
    pub context: Vec<u8>,
    pub priority: i64,
    /// Dates beside raft's own content; `freshness` adds and removes them.
    pub dates: Vec<u64>,
}

impl RaftMessage {
    /// Raft's number of a leader's append.
    const APPEND: i32 = 3;

    /// Raft's number of a leader's heartbeat.
    const HEARTBEAT: i32 = 8;

    /// Raft's number of the answer to it.
    const HEARTBEAT_ANSWER: i32 = 9;

    /// Raft's numbers of a candidate's requests, and of a leader's order to start an election at once.
    const VOTE: [i32; 3] = [5, 14, 17];

    pub fn is_append(&self) -> bool {
        self.kind == Self::APPEND
    }

    /// Whether this says all that `earlier`, an append without entries, says.
    pub fn repeats(&self, earlier: &RaftMessage) -> bool {
        self.is_append() && (self.term, self.index) == (earlier.term, earlier.index) && self.commit >= earlier.commit
    }

    pub fn is_heartbeat(&self) -> bool {
        self.kind == Self::HEARTBEAT
    }

    pub fn is_heartbeat_answer(&self) -> bool {
        self.kind == Self::HEARTBEAT_ANSWER
    }

    /// Whether this asks for a vote or a pre-vote, or for an election.
    pub fn asks_for_vote(&self) -> bool {
        Self::VOTE.contains(&self.kind)
    }
}
