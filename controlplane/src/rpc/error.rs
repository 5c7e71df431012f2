//! The only table from refusals and failures to gRPC codes and stable reasons. HTTP status codes follow from the gRPC
//! codes.

use std::time::Duration;

use cluster::{Member, Rejected, State, Tell as _};
use proto::Problem;
use proto::convert::request::Paths;
use replica::ProposeError;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::runtime::{HandshakeError, View};

/// Metadata key of a refusal: the address of the leader's public API.
pub const LEADER: &str = "quorate-leader";
pub const NOT_LEADER: &str = "not-leader";
pub const NO_QUORUM: &str = "no-quorum";
/// Reason for an unknown outcome. The same request id may be sent again.
pub const LOST: &str = "lost";
const SOON: Duration = Duration::from_millis(100);

/// Converts a refused command, with the names of `state`.
pub fn rejected(rejected: &Rejected, state: Option<&State>) -> Problem {
    let code = match rejected {
        Rejected::NotFound { .. } => Code::NotFound,
        Rejected::NameTaken { .. } => Code::AlreadyExists,
        Rejected::Invalid { .. } => Code::InvalidArgument,
        Rejected::WrongState { .. }
        | Rejected::InUse { .. }
        | Rejected::NotFenced { .. }
        | Rejected::NotProof { .. }
        | Rejected::Infeasible { .. }
        | Rejected::RequestExpired => Code::FailedPrecondition,
        Rejected::StaleIncarnation { .. } | Rejected::StaleEpoch { .. } | Rejected::Conflict { .. } => Code::Aborted,
    };
    let text = match (rejected, state) {
        // The field has a place of its own in the problem.
        (Rejected::Invalid { problem, .. }, _) => problem.to_string(),
        (other, Some(state)) => other.told(state).to_string(),
        (other, None) => other.to_string(),
    };
    let problem = Problem::new(code, rejected.code(), text);
    match rejected.field() {
        Some(field) => problem.at(field),
        None if matches!(rejected, Rejected::Conflict { .. }) => {
            problem.hint("nothing was changed; look at it again, and repeat the change")
        }
        None => problem,
    }
}

/// Converts a refused request, with the path of the field at fault.
pub fn refused(refusal: &Rejected, paths: Paths, view: &View) -> Problem {
    let problem = rejected(refusal, view.state.as_ref());
    match refusal.field() {
        Some(field) => problem.at(paths(field)),
        None => problem,
    }
}

/// Converts a failure of the replica. `leader` is the member to ask instead.
pub fn failed(error: &ProposeError, leader: Option<&Member>) -> Problem {
    let problem = |code, reason, error: &ProposeError| Problem::new(code, reason, error.to_string());
    match error {
        ProposeError::Rejected(refusal) => rejected(refusal, None),
        ProposeError::NotLeader { .. } => not_leader(leader),
        ProposeError::Overloaded => problem(Code::ResourceExhausted, "overloaded", error).retry_after(SOON),
        ProposeError::Lost => problem(Code::Unavailable, LOST, error).retry_after(SOON),
        ProposeError::NoQuorum => no_quorum(),
        ProposeError::Refused(_) => problem(Code::FailedPrecondition, "refused", error),
        ProposeError::NotNow(_) => problem(Code::FailedPrecondition, "not-now", error).hint("try again in a moment"),
        ProposeError::Uncovered(_) => problem(Code::FailedPrecondition, "uncovered-loss", error).hint(
            "add a node, ask for less, or reserve capacity for fewer failures with \
             `quoratectl cluster settings --tolerate 0`",
        ),
    }
}

pub fn not_leader(leader: Option<&Member>) -> Problem {
    match leader {
        Some(leader) => Problem::new(Code::Unavailable, NOT_LEADER, format!("{} leads, not this member", leader.name))
            .hint(format!("ask {}", leader.api_address))
            .leader(&*leader.api_address)
            .retry_after(SOON),
        None => Problem::new(Code::Unavailable, NOT_LEADER, "no member leads at the moment: an election is under way")
            .hint("repeat the call; an election takes about a second")
            .retry_after(SOON),
    }
}

/// Error while this member counts the majority as lost. Nothing was changed.
pub fn no_quorum() -> Problem {
    let text = "this member reaches no majority of the members; nothing can be changed until it does";
    Problem::new(Code::Unavailable, NO_QUORUM, text)
        .hint("`quoratectl cluster quorum` shows which members are missing")
        .retry_after(SOON * 5)
}

/// Error for a change that was under way when the majority was lost.
pub fn lost_with_majority() -> Problem {
    let text = "the majority of the members was lost during the change, so its outcome is unknown";
    Problem::new(Code::Unavailable, LOST, text)
        .hint("send it again with the same request id once `quoratectl cluster quorum` shows a majority")
        .retry_after(SOON * 5)
}

pub fn deadline() -> Problem {
    Problem::new(Code::DeadlineExceeded, "deadline-exceeded", "no answer before the deadline")
        .hint("the outcome is unknown: repeat the call with the same request id")
}

/// Error of a new member that waits for its first state.
pub fn no_state() -> Problem {
    Problem::new(Code::Unavailable, "no-state", "this member has not received the state of the cluster yet")
        .hint("ask another member")
        .retry_after(SOON * 5)
}

pub fn handshake_failed(error: HandshakeError) -> Problem {
    let code = match error {
        HandshakeError::NotAHello => Code::InvalidArgument,
        HandshakeError::OtherCluster
        | HandshakeError::OtherGeneration
        | HandshakeError::Copy
        | HandshakeError::TooOld => Code::FailedPrecondition,
        HandshakeError::UnknownMember | HandshakeError::WrongSecret => Code::Unauthenticated,
    };
    Problem::new(code, error.reason(), error.to_string())
}

/// Converts a problem to a gRPC status. The leader is in the metadata too, for clients that do not read the details.
pub fn status(problem: Problem) -> Status {
    let leader = problem.leader.as_deref().and_then(|leader| MetadataValue::try_from(leader).ok());
    let mut status = Status::from(problem);
    if let Some(leader) = leader {
        status.metadata_mut().insert(LEADER, leader);
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::{ContainerId, Epoch, Incarnation, MemberId, NodeId};

    /// Clients rely on these codes, reasons and HTTP numbers.
    #[test]
    fn the_table_is_what_clients_were_told() {
        let (node, container) = (NodeId(3), ContainerId(7));
        let (given, current) = (Incarnation(1), Incarnation(2));
        let kind = cluster::command::Kind::Node;
        let all = [
            Rejected::NotFound { kind, what: "web".into() },
            Rejected::NameTaken { kind, name: "a".into(), holder: "n1".into() },
            Rejected::Invalid { field: "priority", problem: "above 1000".into() },
            Rejected::WrongState { problem: "not drained".into() },
            Rejected::InUse { kind, what: "a".into(), by: "b".into() },
            Rejected::StaleIncarnation { node, given, current },
            Rejected::StaleEpoch { container, given: Epoch(1), current: Epoch(2) },
            Rejected::NotFenced { node, old: given },
            Rejected::NotProof { node, problem: "F0".into() },
            Rejected::Infeasible { container, node, reason: "full".into() },
            Rejected::RequestExpired,
        ];
        let row = |refusal: &Rejected| {
            let problem = rejected(refusal, None);
            format!("{} {:?} {}", problem.reason, problem.code, problem.http_status().as_u16())
        };
        let table = [
            "not-found NotFound 404",
            "name-taken AlreadyExists 409",
            "invalid InvalidArgument 400",
            "wrong-state FailedPrecondition 400",
            "in-use FailedPrecondition 400",
            "stale-incarnation Aborted 409",
            "stale-epoch Aborted 409",
            "not-fenced FailedPrecondition 400",
            "not-proof FailedPrecondition 400",
            "infeasible FailedPrecondition 400",
            "request-expired FailedPrecondition 400",
        ];
        assert_eq!(all.each_ref().map(row), table);
        assert_eq!(rejected(&all[2], None).field.as_deref(), Some("priority"));
        let failures = [
            (ProposeError::Overloaded, "overloaded ResourceExhausted 429"),
            (ProposeError::Lost, "lost Unavailable 503"),
            (ProposeError::NoQuorum, "no-quorum Unavailable 503"),
            (ProposeError::NotLeader { hint: Some(MemberId(2)) }, "not-leader Unavailable 503"),
            (ProposeError::Refused("no".into()), "refused FailedPrecondition 400"),
            (ProposeError::NotNow("wait".into()), "not-now FailedPrecondition 400"),
            (ProposeError::Uncovered("no room".into()), "uncovered-loss FailedPrecondition 400"),
        ];
        for (failure, expected) in failures {
            let problem = failed(&failure, None);
            let row = format!("{} {:?} {}", problem.reason, problem.code, problem.http_status().as_u16());
            assert_eq!(row, expected);
        }
    }
}
