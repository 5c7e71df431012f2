//! Writes to the mirrors.

use super::backups::set;
use crate::model::digest::Table;
use crate::model::ids::{Name, NodeId, VolumeId};
use crate::model::mirror::Mirror;
use crate::state::State;

pub(super) fn copies_of(mirror: &Mirror) -> impl Iterator<Item = (NodeId, Name, VolumeId)> {
    let nodes = mirror.copies.iter().map(|copy| copy.node).chain(mirror.swap.map(|swap| swap.comes));
    nodes.map(|node| (node, mirror.storage.clone(), mirror.volume))
}

impl State {
    pub(crate) fn put_mirror(&mut self, mirror: Mirror) {
        let key = (mirror.volume, mirror.storage.clone());
        self.set_mirror(key, Some(mirror));
    }

    fn set_mirror(&mut self, key: (VolumeId, Name), mirror: Option<Mirror>) {
        for old in self.persistent.mirrors.get(&key).into_iter().flat_map(|old| copies_of(old)) {
            self.derived.copies.remove(&old);
        }
        self.derived.copies.extend(mirror.iter().flat_map(copies_of));
        set(&mut self.persistent.mirrors, (Table::Mirror, &mut self.derived.hash), key, mirror);
    }

    /// Removes the mirrors of a volume on the storages that `is_on` names.
    pub(crate) fn drop_mirrors(&mut self, volume: VolumeId, is_on: impl Fn(&Name) -> bool) {
        let storages: Vec<Name> = self.mirrors_of(volume).map(|it| it.storage.clone()).filter(is_on).collect();
        for storage in storages {
            self.set_mirror((volume, storage), None);
        }
    }
}
