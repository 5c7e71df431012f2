//! Orders new limits for containers whose CPU or memory was changed while they run. A new agent orders limits for every
//! container, because it does not know which limits the previous agent has set.

use std::collections::BTreeMap;

use cluster::Resources;
use cluster::agent::Wanted;

use crate::actual::Key;
use crate::agent::Agent;
use crate::interface::Effect;

/// The resources that each epoch was last given here.
pub type Given = BTreeMap<Key, Resources>;

impl Agent {
    /// Orders the limits that have changed. Forgets those of epochs that are no longer wanted.
    pub(crate) fn resize(&mut self) {
        let mut given_before = std::mem::take(&mut self.given);
        for item in self.desired.items().filter(|item| item.wanted == Wanted::Run) {
            let key = (item.container, item.epoch);
            let mut given = given_before.remove(&key);
            if self.actual.is_running(key)
                && let Some(spec) = self.desired.spec(item.spec)
                && given != Some(spec.spec.resources)
            {
                let resources = spec.spec.resources;
                self.out.push(Effect::Resize { container: item.container, epoch: item.epoch, resources });
                given = Some(resources);
            }
            if let Some(resources) = given {
                self.given.insert(key, resources);
            }
        }
    }
}
