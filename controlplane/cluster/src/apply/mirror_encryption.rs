//! Checks the settings for the encryption of mirrors, and makes one mirror follow them.

use super::{Rejected, Step, invalid, wrong_state};
use crate::event::MirrorNews;
use crate::model::ids::Name;
use crate::model::mirror::{CopyState, Mirror};
use crate::model::storage::{StorageKind, StorageSettings};
use crate::model::tunnel::TUNNEL_NETWORKS_MAX;
use crate::query::volumes::encryption::{self, Switch};

impl Step<'_> {
    /// Errs if `change` would give the storage `name` settings for encryption that cannot work.
    pub(super) fn check_encryption(
        &self,
        name: &Name,
        kind: &StorageKind,
        change: &StorageSettings,
    ) -> Result<(), Rejected> {
        if change.encrypts.is_none() && change.networks.is_none() {
            return Ok(());
        }
        if !kind.is_mirror() {
            return Err(invalid("settings", "only a mirror has a tunnel between the nodes"));
        }
        // Otherwise anybody on the network could replace the keys in reports and orders.
        if change.encrypts == Some(true) && self.state.authorities().accepts_plain {
            return Err(wrong_state(
                "an encrypted mirror needs an encrypted cluster; run `quoratectl cluster secure` first, and finish it",
            ));
        }

        let before = self.state.storage(name).map(|storage| storage.settings.clone()).unwrap_or_default();
        let after = before.changed_by(change);
        let Some(networks) = after.networks else { return Ok(()) };
        let mut others = self.state.storages().filter(|other| other.name != *name && !other.networks().is_empty());
        let problem = if networks.len() > TUNNEL_NETWORKS_MAX {
            format!("{} subnets; at most {TUNNEL_NETWORKS_MAX} are allowed", networks.len())
        } else if after.encrypts != Some(true) && change.encrypts.is_none() {
            "only an encrypted mirror uses subnets of its own; give `--encrypt on` too".to_owned()
        } else if let Some(other) = others.find(|other| other.networks() != &*networks) {
            format!("all storages share one tunnel, and storage {} names other subnets for it", other.name)
        } else {
            return Ok(());
        };
        Err(invalid("settings.networks", problem))
    }

    pub(super) fn switch_encryption(&mut self, mirror: &mut Mirror) -> Result<(), Rejected> {
        let (name, node) = (self.state.volume_name(mirror.volume), mirror.copies[0].node);
        match encryption::next_switch(self.state, mirror) {
            None => return Err(wrong_state("the mirror has changed since this was planned")),
            Some(Switch::Cancel) => mirror.is_switching = false,
            Some(Switch::ClosePair) => {
                mirror.is_switching = true;
                let text = format!("the copies of {name} disconnect for a moment, to switch their encryption");
                self.tell_of_mirror(mirror, MirrorNews::Switching, node, text);
            }
            Some(Switch::ChangeAddresses) => {
                mirror.is_encrypted = !mirror.is_encrypted;
                mirror.is_switching = false;
                // The copy that has stepped aside would seem to be on a node that leaves.
                for copy in mirror.copies.iter_mut().filter(|copy| copy.state == CopyState::Leaving) {
                    copy.state = CopyState::Unknown;
                }
                // A probe of the old address no longer counts.
                mirror.version += 1;
                let now = if mirror.is_encrypted { "is encrypted from now on" } else { "is no longer encrypted" };
                self.tell_of_mirror(mirror, MirrorNews::Switched, node, format!("the traffic of {name} {now}"));
            }
        }
        Ok(())
    }
}
