//! Writes to the mirrors.

use super::backups::set;
use crate::digest::Table;
use crate::model::ids::{Name, VolumeId};
use crate::model::mirror::Mirror;
use crate::state::State;

impl State {
    pub(crate) fn put_mirror(&mut self, mirror: Mirror) {
        let key = (mirror.volume, mirror.storage.clone());
        set(&mut self.persistent.mirrors, (Table::Mirror, &mut self.derived.hash), key, Some(mirror));
    }

    /// Removes the mirrors of a volume on the storages that `is_on` names.
    pub(crate) fn drop_mirrors(&mut self, volume: VolumeId, is_on: impl Fn(&Name) -> bool) {
        let storages: Vec<Name> = self.mirrors_of(volume).map(|it| it.storage.clone()).filter(is_on).collect();
        for storage in storages {
            set(&mut self.persistent.mirrors, (Table::Mirror, &mut self.derived.hash), (volume, storage), None);
        }
    }
}
