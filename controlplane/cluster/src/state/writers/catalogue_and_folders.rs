//! Writes to the catalogue, the folders and the leases, and keeps the indexes of containers' networks.

use super::one_less;
use crate::model::catalogue_and_folders::Externals;
use crate::model::container::Container;
use crate::model::digest::{StateHash, Table};
use crate::state::{Derived, State};

impl State {
    pub(crate) fn set_lease(&mut self, address: crate::Address, lease: Option<crate::DhcpLease>) {
        super::backups::set(&mut self.persistent.leases, (Table::Lease, &mut self.derived.hash), address, lease);
    }

    pub(crate) fn set_externals(&mut self, externals: Externals) {
        let old = std::mem::replace(&mut self.persistent.externals, externals);
        if old != Externals::default() {
            self.derived.hash.remove(Table::Externals, &(), &old);
        }
        hash_into(&self.persistent.externals, &mut self.derived.hash);
    }
}

pub(super) fn hash_into(externals: &Externals, hash: &mut StateHash) {
    if *externals != Externals::default() {
        hash.add(Table::Externals, &(), externals);
    }
}

impl Derived {
    pub(super) fn enter_networks(&mut self, container: &Container) {
        networks_used(container).for_each(|network| *self.network_uses.entry(network.clone()).or_default() += 1);
        self.addresses.extend(container.addresses_taken().map(|address| (address, container.id)));
    }

    pub(super) fn leave_networks(&mut self, container: &Container) {
        networks_used(container).for_each(|network| one_less(&mut self.network_uses, network));
        for address in container.addresses_taken() {
            self.addresses.remove(&address);
        }
    }
}

/// Returns the network of each interface, and those that only its current epoch has.
fn networks_used(container: &Container) -> impl Iterator<Item = &crate::Name> {
    let own = || container.spec.networks.iter().map(|it| &it.network);
    let of_epoch = container.begun_as.iter().flat_map(|spec| spec.networks.iter()).map(|it| &it.network);
    own().chain(of_epoch.filter(move |network| own().all(|other| other != *network)))
}
