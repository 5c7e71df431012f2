//! Finds the templates, storages and nodes that a request names, and the places where copies of a template may be.

use std::sync::Arc;

use cluster::{Name, Node, State, Template};
use proto::convert::{ConvertError, request};
use proto::{Problem, v1, wire};

/// The name of a storage, and a place on it.
pub type CopyLocation = (Name, wire::TemplatePlace);

/// Returns where `path` would be on each storage, ordered by name.
pub fn on_storages(state: &State, path: &str, digest: &str) -> Vec<CopyLocation> {
    let place = |storage: &cluster::Storage| wire::TemplatePlace {
        storage_path: storage.kind.folder().to_owned(),
        path: path.to_owned(),
        digest: digest.to_owned(),
        claim: String::new(),
    };
    state.storages().map(|storage| (storage.name.clone(), place(storage))).collect()
}

/// Converts what `node` has found at `places` for the API.
pub fn copies(node: &Name, places: &[CopyLocation], found: &[wire::TemplateFound]) -> Vec<v1::TemplateCopy> {
    places.iter().zip(found).map(|((storage, _), found)| copy(node, storage, found)).collect()
}

fn copy(node: &Name, storage: &Name, found: &wire::TemplateFound) -> v1::TemplateCopy {
    let presence = match found.presence() {
        wire::TemplatePresence::Unspecified => v1::TemplatePresence::Unknown,
        wire::TemplatePresence::Present => v1::TemplatePresence::Present,
        wire::TemplatePresence::Absent => v1::TemplatePresence::Absent,
        wire::TemplatePresence::Damaged => v1::TemplatePresence::Damaged,
        wire::TemplatePresence::Unreadable => v1::TemplatePresence::Unreadable,
        wire::TemplatePresence::Discarded => v1::TemplatePresence::Discarded,
        wire::TemplatePresence::Claimed => v1::TemplatePresence::Claimed,
        wire::TemplatePresence::Shared => v1::TemplatePresence::Shared,
    };
    v1::TemplateCopy {
        node: node.to_string(),
        storage: storage.to_string(),
        presence: presence.into(),
        problem: found.problem.clone(),
        lacks_ssh_server: found.lacks_ssh_server,
    }
}

/// Converts an empty field to `None`.
pub fn given(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

pub fn template<'s>(state: &'s State, text: &str) -> Result<&'s Arc<Template>, Problem> {
    let name = Name::new(text).map_err(|error| Problem::invalid("template", error.to_string()))?;
    let missing = || {
        ConvertError::not_found("template", format!("there is no template {name}"))
            .hint("`quoratectl template list` shows the templates")
    };
    Ok(state.template(&name).ok_or_else(missing)?)
}

pub fn storage(state: &State, text: &str) -> Result<Name, Problem> {
    let name = Name::new(text).map_err(|error| Problem::invalid("storage", error.to_string()))?;
    let missing = || {
        ConvertError::not_found("storage", format!("there is no storage {name}"))
            .hint("`quoratectl storage list` shows the storages")
    };
    Ok(state.storage(&name).map(|storage| storage.name.clone()).ok_or_else(missing)?)
}

pub fn node<'s>(state: &'s State, text: &str) -> Result<Option<&'s Arc<Node>>, Problem> {
    Ok(given(text).map(|text| request::node(state, "node", text)).transpose()?)
}
