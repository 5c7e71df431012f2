//! Outcomes of commands.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use cluster::command::{Done, Kind, Outcome, Rejected};

use super::oneof::same_oneof;
use super::{ConvertError, Result, part, required, same_variants};
use crate::wire::{self, done, outcome, rejected};

same_variants! {
    Kind = wire::Kind { Member, Node, Container, Template, Storage, Network, Address, Snapshot, Group, Service, Disk, BackupTarget, Run, NotificationTarget, Folder }
}

same_oneof! {
    Done = done::Done in wire::Done.done {
        Nothing,
        Member(id),
        Node(id),
        Registered(incarnation),
        Container(id),
        Service(id),
        Disk(id),
        Volume(id),
        Lun,
    }
}

same_oneof! {
    Rejected = rejected::Rejected in wire::Rejected.rejected {
        NotFound { kind, what } in rejected::NotFound,
        NameTaken { kind, name, holder } in rejected::NameTaken,
        WrongState { problem },
        InUse { kind, what, by } in rejected::InUse,
        StaleIncarnation { node, given, current } in rejected::StaleIncarnation,
        StaleEpoch { container, given, current } in rejected::StaleEpoch,
        NotFenced { node, old } in rejected::NotFenced,
        NotProof { node, problem } in rejected::NotProof,
        Infeasible { container, node, reason } in rejected::Infeasible,
        RequestExpired,
        Conflict { problem },
    }
    write {
        Rejected::Invalid { field, problem } => {
            Self::Invalid(rejected::Invalid { field: (*field).to_owned(), problem: problem.to_string() })
        }
    }
    read {
        rejected::Rejected::Invalid(sent) => {
            Rejected::Invalid { field: field_name(&sent.field)?, problem: sent.problem.into() }
        }
    }
}

/// In the model a field name is a constant of the program, so a name that is read back is kept for good. There are only
/// as many as the program has fields, and a peer that sends more than `KEPT` different ones is refused.
fn field_name(text: &str) -> Result<&'static str> {
    const KEPT: usize = 512;
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = names.get(text) {
        return Ok(known);
    }
    if names.len() >= KEPT || text.len() > 128 {
        return Err(ConvertError::invalid("invalid.field", "is not the name of a field"));
    }
    let kept: &'static str = Box::leak(text.into());
    names.insert(kept);
    Ok(kept)
}

impl From<&Outcome> for wire::Outcome {
    fn from(outcome: &Outcome) -> wire::Outcome {
        let outcome = match outcome {
            Ok(done) => outcome::Outcome::Done(done.into()),
            Err(rejected) => outcome::Outcome::Rejected(rejected.into()),
        };
        wire::Outcome { outcome: Some(outcome) }
    }
}

/// Reads an outcome. A function, because `Outcome` is a plain `Result`.
pub(crate) fn outcome(message: Option<wire::Outcome>) -> Result<Outcome> {
    let message = required("outcome", message)?;
    Ok(match required("outcome", message.outcome)? {
        outcome::Outcome::Done(done) => Ok(part("done", Some(done))?),
        outcome::Outcome::Rejected(rejected) => Err(part("rejected", Some(rejected))?),
    })
}
