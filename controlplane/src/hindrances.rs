//! Why subjects of the leader's loops wait, as of their last round. Empty on the other members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use cluster::ContainerId;
use cluster::leader::{Hindrance, Subject};

#[derive(Default)]
pub struct Hindrances(Mutex<Arc<BTreeMap<Subject, Hindrance>>>);

impl Hindrances {
    pub fn set(&self, all: BTreeMap<Subject, Hindrance>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(all);
    }

    pub fn all(&self) -> Arc<BTreeMap<Subject, Hindrance>> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns why the leader has failed to get or renew addresses.
    pub fn of_leases(&self) -> BTreeMap<ContainerId, String> {
        let lease = |(subject, hindrance): (&Subject, &Hindrance)| match subject {
            Subject::Lease(id, ..) => Some((*id, hindrance.reason.clone())),
            _ => None,
        };
        self.all().iter().filter_map(lease).collect()
    }
}
