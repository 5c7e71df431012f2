//! Inventory of the templates on the storages that this node sees, for starting containers.
//! In: results of the last look, and word that a template was added or removed. Out: the
//! storage on which a layer can be had.
//! Absent: the looking itself, and which templates should exist; see `host_checks`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::agent::WantedSpec;
use cluster::{Name, Storage, Template};
use tokio::sync::Notify;

use crate::storage::folder::layout::Layout;
use crate::storage::{StorageError, template_folder};

/// Clones share one inventory.
#[derive(Clone, Default)]
pub struct TemplateInventory(Arc<Inner>);

#[derive(Default)]
struct Inner {
    known: Mutex<Known>,
    stale: Notify,
}

#[derive(Default)]
struct Known {
    /// Folder of each storage, and the intact templates there.
    whole: BTreeMap<Name, (PathBuf, Arc<[Name]>)>,
}

impl TemplateInventory {
    /// Returns the layers of a container's root file system, the lowest first; none for the node's own root. Each lies on
    /// the container's storage, or on another one if the digest says that the copy is the same.
    pub fn layers(&self, spec: &WantedSpec) -> Result<Vec<PathBuf>, StorageError> {
        if spec.template.path.is_empty() && spec.applications.is_empty() {
            return Ok(Vec::new());
        }
        spec.layers().map(|template| self.layer(&spec.storage, template)).collect()
    }

    /// Returns one of [`TemplateInventory::layers`], for a container on `storage`.
    pub fn layer(&self, storage: &Storage, template: &Template) -> Result<PathBuf, StorageError> {
        if template.path.is_empty() {
            return Ok(PathBuf::from("/"));
        }
        let own = template_folder(storage);
        // The last look may be older than the last verification.
        let sound_copy = |folder: &Path| match super::copies::is_damaged(folder, template) {
            true => Err(StorageError::TemplateDamaged(template.name.clone())),
            false => Ok(Layout::new(folder).template(&template.path)?),
        };
        sound_copy(own).or_else(|error| self.elsewhere(own, template).map_or(Err(error), |other| sound_copy(&other)))
    }

    /// Finds another storage that has an imported template. `own` is the storage on which it is missing or damaged.
    pub fn elsewhere(&self, own: &Path, template: &Template) -> Option<PathBuf> {
        if !template.is_imported() {
            return None;
        }
        let known = self.known();
        let has_it =
            |(folder, names): &&(PathBuf, Arc<[Name]>)| folder != own && names.binary_search(&template.name).is_ok();
        known.whole.values().find(has_it).map(|(folder, _)| folder.clone())
    }

    /// Reports that a template was added, removed or verified, so that the last look may be outdated.
    pub fn changed(&self) {
        self.0.stale.notify_one();
    }

    /// Returns after the next call of [`TemplateInventory::changed`], at once if there was one since the last return.
    pub async fn stale(&self) {
        self.0.stale.notified().await;
    }

    /// Replaces the results of the last look, by storage.
    pub fn put(&self, whole: BTreeMap<Name, (PathBuf, Arc<[Name]>)>) {
        self.known().whole = whole;
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
