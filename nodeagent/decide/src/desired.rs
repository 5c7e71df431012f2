//! Keeps the newest desired set: what the leader wants this node to run. Drops sets that are for another generation or
//! incarnation, or older than one it has seen *(9)*.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use cluster::agent::{DesiredItem, DesiredSet, SpecDigest, Wanted, WantedSpec};
use cluster::{ContainerId, Generation, Incarnation, LeaseTerms, Revision};
use planted::planted;

use crate::actual::Key;
use crate::journal::{Journal, Life};

#[derive(Clone, Debug, Default)]
pub struct Desired {
    /// `None` until this agent has accepted a set for its incarnation. Until then, a container that is missing here
    /// must not be taken for unwanted.
    accepted: Option<Accepted>,
}

#[derive(Clone, Debug)]
struct Accepted {
    terms: LeaseTerms,
    items: BTreeMap<ContainerId, DesiredItem>,
    /// The specs that `items` refer to, by digest, as far as they are known.
    specs: BTreeMap<SpecDigest, Arc<WantedSpec>>,
}

/// Why a set was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    OtherGeneration { theirs: Generation },
    OtherIncarnation { theirs: Incarnation },
    Older { revision: Revision, than: Revision },
}

impl Desired {
    /// Replaces the set, or returns why `set` was dropped. Keeps the specs of earlier sets that the new set refers to.
    pub fn accept(&mut self, set: &DesiredSet, journal: &Journal) -> Result<(), Dropped> {
        if set.generation != journal.generation {
            return Err(Dropped::OtherGeneration { theirs: set.generation });
        }
        // The containers of another incarnation, or of one that is ending, may have been assigned elsewhere since.
        let is_for_other_incarnation = set.incarnation != journal.incarnation;
        let skips_checks = is_for_other_incarnation && planted!("desired-set-of-another-incarnation");
        let has_ended = journal.life != Life::Current;
        if (is_for_other_incarnation && !skips_checks) || has_ended {
            return Err(Dropped::OtherIncarnation { theirs: set.incarnation });
        }
        // A late set could name an epoch that this node has closed and forgotten, and so start it a second time.
        let is_outdated = set.revision < journal.revision;
        if is_outdated && !skips_checks && !planted!("desired-set-out-of-order") {
            return Err(Dropped::Older { revision: set.revision, than: journal.revision });
        }

        // A set need not repeat the specs that came with earlier ones.
        let mut known_specs = match self.accepted.take() {
            Some(previous) => previous.specs,
            None => BTreeMap::new(),
        };
        known_specs.extend(set.specs.iter().cloned());

        let items: BTreeMap<_, _> = set.items.iter().map(|item| (item.container, *item)).collect();
        let mut specs = BTreeMap::new();
        for item in items.values() {
            if let Some(spec) = known_specs.get(&item.spec) {
                specs.insert(item.spec, spec.clone());
            }
        }
        self.accepted = Some(Accepted { terms: set.terms, items, specs });
        Ok(())
    }

    /// Forgets the set, because its incarnation is over.
    pub fn clear(&mut self) {
        self.accepted = None;
    }

    pub fn is_known(&self) -> bool {
        self.accepted.is_some()
    }

    pub fn terms(&self) -> Option<LeaseTerms> {
        self.accepted.as_ref().map(|accepted| accepted.terms)
    }

    /// Returns the items in ascending order of container.
    pub fn items(&self) -> impl Iterator<Item = &DesiredItem> {
        self.accepted.iter().flat_map(|accepted| accepted.items.values())
    }

    pub fn item(&self, container: ContainerId) -> Option<&DesiredItem> {
        self.accepted.as_ref()?.items.get(&container)
    }

    /// Returns the item of the container, if it names exactly this epoch.
    pub(crate) fn item_of_epoch(&self, (container, epoch): Key) -> Option<&DesiredItem> {
        self.item(container).filter(|item| item.epoch == epoch)
    }

    /// Returns the spec of an epoch, if the set asks for `wanted` of exactly this epoch and the spec has arrived.
    pub(crate) fn spec_if_wanted(&self, key: Key, wanted: Wanted) -> Option<&Arc<WantedSpec>> {
        let item = self.item_of_epoch(key)?;
        if item.wanted != wanted {
            return None;
        }
        self.spec(item.spec)
    }

    pub fn spec(&self, digest: SpecDigest) -> Option<&Arc<WantedSpec>> {
        self.accepted.as_ref()?.specs.get(&digest)
    }
}

impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Dropped::OtherGeneration { theirs } => write!(f, "it is of generation {theirs}"),
            Dropped::OtherIncarnation { theirs } => write!(f, "it is for incarnation {theirs}"),
            Dropped::Older { revision, than } => write!(f, "its revision {revision} is below {than}"),
        }
    }
}
