//! Looks up what a request names: request ids, nodes, containers, storages, networks, members. An error names the field
//! and the command that lists the names.

use std::sync::Arc;

use cluster::{Container, ContainerId, MemberId, Name, Node, NodeId, RequestId, SessionId, State};

use crate::convert::{ConvertError, Result, name};

/// Reads a request id: the version 7 UUID of a session, `/`, and a number; or a UUID alone, for a session with one
/// request.
/// Other versions are refused, because sessions are forgotten in the order of their creation, which only version 7
/// shows.
pub fn request_id(text: &str) -> Result<RequestId> {
    const FIELD: &str = "request_id";
    const HINT: &str = "give the version 7 UUID of your session, `/`, and a number that counts its requests";
    if text.is_empty() {
        return Err(ConvertError::missing(FIELD).hint(HINT));
    }
    let bad = |problem: &str| ConvertError::invalid(FIELD, problem).hint(HINT);
    let (session, sequence) = match text.split_once('/') {
        Some((session, sequence)) => {
            let digits = !sequence.is_empty() && sequence.bytes().all(|byte| byte.is_ascii_digit());
            let sequence = digits.then(|| sequence.parse().ok()).flatten();
            (session, sequence.ok_or_else(|| bad("must have a number after the `/`"))?)
        }
        None => (text, 0),
    };
    let session = uuid(session).ok_or_else(|| bad("is not a UUID"))?;
    if session >> 76 & 0xf != 7 {
        return Err(bad("is not a version 7 UUID"));
    }
    Ok(RequestId { session: SessionId(session), sequence, fingerprint: 0 })
}

/// Reads a UUID, with hyphens in the right places or without any.
fn uuid(text: &str) -> Option<u128> {
    let hyphens = [8, 13, 18, 23];
    let place = |(place, byte): (usize, u8)| match byte {
        b'-' if text.len() == 36 && hyphens.contains(&place) => Some(None),
        _ if text.len() == 36 && hyphens.contains(&place) => None,
        byte => char::from(byte).to_digit(16).map(Some),
    };
    let digits: Vec<u32> =
        text.bytes().enumerate().map(place).collect::<Option<Vec<_>>>()?.into_iter().flatten().collect();
    (digits.len() == 32).then(|| digits.into_iter().fold(0, |value, digit| value << 4 | u128::from(digit)))
}

/// A name, or an id with `@` before it.
enum Reference {
    Name(Name),
    Id(u64),
}

fn reference(field: &str, text: &str, prefix: char) -> Result<Reference> {
    let Some(id) = text.strip_prefix('@') else { return name(field, text).map(Reference::Name) };
    let digits = id.strip_prefix(prefix).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let id = digits.and_then(|digits| digits.parse().ok());
    id.map(Reference::Id).ok_or_else(|| {
        ConvertError::invalid(field, format!("{text:?} is not an id")).hint(format!("ids look like `@{prefix}12`"))
    })
}

/// Returns the error for an unknown object. An id without its `@` is never looked up: a name such as `c1` would
/// then lead to a stranger as soon as its own object is deleted.
fn unknown(field: &str, kind: &str, text: &str, list: &str) -> ConvertError {
    let is_bare_id = text.strip_prefix(&kind[..1]).is_some_and(|digits| digits.parse::<u64>().is_ok());
    let hint = match is_bare_id {
        true => format!("{text} is taken for a name; write `@{text}` for the {kind} with that id"),
        false => format!("`quoratectl {list}` shows the {kind}s"),
    };
    ConvertError::not_found(field, format!("there is no {kind} {text}")).hint(hint)
}

/// Returns the node that `text` names.
pub fn node<'s>(state: &'s State, field: &str, text: &str) -> Result<&'s Arc<Node>> {
    let found = match reference(field, text, 'n')? {
        Reference::Name(name) => state.node_named(&name),
        Reference::Id(id) => state.node(NodeId(id)),
    };
    found.ok_or_else(|| unknown(field, "node", text, "node list"))
}

/// Returns the node in a list of owners. A list may still have the id of a node that was removed.
pub fn owner(state: &State, field: &str, text: &str) -> Result<NodeId> {
    match reference(field, text, 'n')? {
        Reference::Id(id) if state.was_removed(NodeId(id)) => Ok(NodeId(id)),
        _ => Ok(node(state, field, text)?.id),
    }
}

/// Returns the storage of that name.
pub fn storage<'s>(state: &'s State, field: &str, text: &str) -> Result<&'s Arc<cluster::Storage>> {
    state.storage(&name(field, text)?).ok_or_else(|| {
        ConvertError::not_found(field, format!("there is no storage {text}"))
            .hint("`quoratectl storage list` shows the storages")
    })
}

/// Returns the network of that name.
pub fn network<'s>(state: &'s State, field: &str, text: &str) -> Result<&'s Arc<cluster::Network>> {
    state.network(&name(field, text)?).ok_or_else(|| {
        ConvertError::not_found(field, format!("there is no network {text}"))
            .hint("`quoratectl network list` shows the networks")
    })
}

/// Returns the container that `text` names.
pub fn container<'s>(state: &'s State, field: &str, text: &str) -> Result<&'s Arc<Container>> {
    let found = match reference(field, text, 'c')? {
        Reference::Name(name) => state.container_named(&name),
        Reference::Id(id) => state.container(ContainerId(id)),
    };
    found.ok_or_else(|| unknown(field, "container", text, "container list"))
}

/// Returns the member that `text` names.
pub fn member(state: &State, field: &str, text: &str) -> Result<MemberId> {
    let found = match reference(field, text, 'm')? {
        Reference::Name(name) => state.members().find(|member| member.name == name),
        Reference::Id(id) => state.member(MemberId(id)),
    };
    found.map(|member| member.id).ok_or_else(|| unknown(field, "member", text, "cluster status"))
}
