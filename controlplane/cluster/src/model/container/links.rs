//! The addresses that a container has in its networks.
//! When the networks of a running container change, the spec of its epoch gets the old addresses written out. So they stay
//! in force, and taken, until the epoch ends.

use super::{Container, ContainerSpec};
use crate::model::ids::{ClusterId, Name};
use crate::model::link_options::{LinkOptions, interface_names};
use crate::model::network::{Address, Attachment, HardwareAddress};

/// The addresses in one network. Links that share an interface have the same MAC address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressedLink {
    pub network: Name,
    pub address: Address,
    pub hardware: HardwareAddress,
    pub options: LinkOptions,
}

/// Returns, for each attachment, the place of the first one on the same interface.
pub(crate) fn interface_places(attachments: &[Attachment]) -> Vec<usize> {
    if attachments.iter().all(|it| it.options.interface.is_empty()) {
        return (0..attachments.len()).collect();
    }
    let names = interface_names(attachments.iter().map(|it| &*it.options.interface));
    names.iter().filter_map(|name| names.iter().position(|first| first == name)).collect()
}

/// Returns, for each attachment, the MAC address that it or another one on its interface chooses.
pub(crate) fn chosen_hardware(attachments: &[Attachment]) -> Vec<Option<HardwareAddress>> {
    let places = interface_places(attachments);
    let chosen = |place| attachments.iter().zip(&places).find_map(|(it, own)| it.hardware.filter(|_| own == place));
    places.iter().map(chosen).collect()
}

impl Container {
    /// Returns its interfaces under `spec`, which is its own or that of its epoch, eth0 first.
    pub fn links(&self, cluster: ClusterId, spec: &ContainerSpec) -> Vec<AddressedLink> {
        let is_current = spec.networks == self.spec.networks;
        let (firsts, chosen) = (interface_places(&spec.networks), chosen_hardware(&spec.networks));
        let link = |(place, attachment): (usize, &Attachment)| AddressedLink {
            network: attachment.network.clone(),
            address: attachment.address.or(self.addresses.get(place).copied()).unwrap_or(Address::PENDING),
            hardware: chosen[place]
                .or(self.hardware.get(firsts[place]).copied().filter(|_| is_current))
                .unwrap_or_else(|| HardwareAddress::of(cluster, self.id, firsts[place])),
            options: attachment.options.clone(),
        };
        spec.networks.iter().enumerate().map(link).collect()
    }

    /// Returns the addresses that no other container may get. One may come twice.
    pub fn addresses_taken(&self) -> impl Iterator<Item = Address> {
        let of_epoch = self.begun_as.iter().flat_map(|spec| spec.networks.iter()).filter_map(|it| it.address);
        self.addresses.iter().copied().chain(of_epoch).filter(|address| *address != Address::PENDING)
    }

    /// Returns a network whose DHCP server has yet to give it an address. It cannot start before, but a job can.
    pub fn awaits_lease(&self) -> Option<&Name> {
        let place = self.addresses.iter().position(|address| *address == Address::PENDING)?;
        self.spec.networks.get(place).map(|it| &it.network).filter(|_| self.job.is_none())
    }
}
