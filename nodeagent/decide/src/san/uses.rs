//! The volumes that a node asks for, holds, and has released. A grant counts only for the request with its ticket. So a
//! release that is still under way, also one of an earlier agent, never frees a volume that is in use again.

use std::collections::BTreeMap;

use cluster::agent::{Grant, LunOrder};
use cluster::{UsePurpose, UseStage, VolumeId, VolumeUse};

#[derive(Clone, Debug, Default)]
pub struct Uses {
    current: BTreeMap<VolumeId, VolumeUse>,
    /// Reported until the orders no longer have their grants.
    ended: Vec<VolumeUse>,
}

fn unused(volume: VolumeId, ticket: u64, stage: UseStage) -> VolumeUse {
    VolumeUse { volume, ticket, purpose: UsePurpose::Mount, stage, bytes: 0, labelled: 0, used: 0 }
}

impl Uses {
    /// `ticket` must never have been used before.
    pub fn ask(&mut self, volume: VolumeId, ticket: u64, purpose: UsePurpose, bytes: u64) {
        self.current.insert(volume, VolumeUse { purpose, bytes, ..unused(volume, ticket, UseStage::Asked) });
    }

    /// Returns the grant of the volume's current use, which counts as held from then on.
    pub fn grant<'o>(&mut self, volume: VolumeId, order: &'o LunOrder) -> Option<&'o Grant> {
        let current = self.current.get_mut(&volume)?;
        let grant = order.grants.iter().find(|grant| (grant.volume, grant.ticket) == (volume, current.ticket))?;
        current.stage = UseStage::Held;
        Some(grant)
    }

    pub fn get_mut(&mut self, volume: VolumeId) -> Option<&mut VolumeUse> {
        self.current.get_mut(&volume)
    }

    /// Whether this agent has asked for the grant, or has found it in use.
    pub fn knows(&self, grant: &Grant) -> bool {
        self.current.get(&grant.volume).into_iter().chain(&self.ended).any(|known| known.ticket == grant.ticket)
    }

    /// Takes over the grant of a volume that an earlier agent has mounted, and has therefore labelled.
    pub fn adopt(&mut self, grant: &Grant) {
        if !self.knows(grant) {
            let held = unused(grant.volume, grant.ticket, UseStage::Held);
            self.current.entry(grant.volume).or_insert(VolumeUse { labelled: 1, ..held });
        }
    }

    /// Call this only when no write under that ticket is in flight or possible.
    pub fn end(&mut self, volume: VolumeId, ticket: u64, stage: UseStage) {
        let is_current = self.current.get(&volume).is_some_and(|current| current.ticket == ticket);
        let last = if is_current { self.current.remove(&volume) } else { None };
        if self.ended.iter().all(|ended| ended.ticket != ticket) {
            self.ended.push(VolumeUse { stage, ..last.unwrap_or(unused(volume, ticket, stage)) });
        }
    }

    pub fn is_asking(&self) -> bool {
        self.current.values().any(|current| current.stage == UseStage::Asked)
    }

    /// Returns what the log has to know.
    pub fn report(&mut self, order: &LunOrder) -> Vec<VolumeUse> {
        self.ended.retain(|ended| order.grants.iter().any(|grant| grant.ticket == ended.ticket));
        self.ended.iter().chain(self.current.values()).copied().collect()
    }
}
