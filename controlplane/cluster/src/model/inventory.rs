//! Which templates a node has found on which storage. A template that the node was told to look for and does not list
//! is absent. Nothing is known of templates that were registered later.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{Name, Revision};
use super::storage::Storage;
use super::template::Template;
use crate::model::digest::StableHash;

/// By storage. A storage that the node could not read, or not yet, is missing here: nothing is known of its templates.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Inventory {
    pub by_storage: Arc<BTreeMap<Name, StorageTemplates>>,
}

/// The templates on one storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct StorageTemplates {
    /// Every template registered up to this revision was looked for. If it is not listed below, it is not there.
    pub seen: Revision,
    /// Ascending.
    pub present: Arc<[Name]>,
    /// Their content does not match their digest. Ascending; in no other list.
    pub damaged: Arc<[Name]>,
}

/// State of a template on a node, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash)]
pub enum TemplateSight {
    Present,
    /// The node has not looked since it was registered, or cannot.
    Unknown,
    Damaged,
    Absent,
}

impl Inventory {
    /// Returns what the node found of `template` on `storage`.
    pub fn sight(&self, template: &Template, storage: &Storage) -> TemplateSight {
        match self.by_storage.get(&storage.name) {
            Some(templates) if templates.seen >= template.registered.max(storage.registered) => {
                templates.sight(&template.name)
            }
            _ => TemplateSight::Unknown,
        }
    }
}

impl StorageTemplates {
    fn sight(&self, template: &Name) -> TemplateSight {
        if self.present.binary_search(template).is_ok() {
            TemplateSight::Present
        } else if self.damaged.binary_search(template).is_ok() {
            TemplateSight::Damaged
        } else {
            TemplateSight::Absent
        }
    }
}
