//! Changes of a container's interfaces: other networks, chosen MAC addresses, and addresses from DHCP.
//! Rule: an interface that stays keeps both its addresses, and those of a running epoch stay taken until it ends.

use std::sync::Arc;

use super::containers::doing;
use super::{Done, Kind, Outcome, Rejected, Step, invalid, wrong_state};
use crate::command::RefusalText;
use crate::event::{Event, ExternalsEvent};
use crate::level;
use crate::model::container::{
    AddressedLink, AfterStop, Container, ContainerSpec, Order, Placement, chosen_hardware, interface_places,
};
use crate::model::dhcp::DhcpLease;
use crate::model::ids::ContainerId;
use crate::model::link_options::{Gateway, LinkOptions};
use crate::model::network::{ATTACHMENTS_MAX, Address, Attachment, HardwareAddress};

const FIELD: &str = "networks";

impl Step<'_> {
    /// Errs if a name, gateway or client id in `spec` cannot be used, or if networks cannot share their interface.
    pub(super) fn check_interfaces(&self, spec: &ContainerSpec) -> Result<(), Rejected> {
        if spec.networks.iter().all(|it| it.options == LinkOptions::default()) {
            return Ok(());
        }
        super::networks::check_count(&spec.networks)?;
        let firsts = interface_places(&spec.networks);
        for (place, attachment) in spec.networks.iter().enumerate() {
            self.check_options(attachment)?;
            self.check_client_id(spec, attachment)?;
            for earlier in (0..place).filter(|earlier| firsts[*earlier] == firsts[place]) {
                self.check_sharing(&spec.networks[earlier], attachment)?;
            }
        }
        Ok(())
    }

    fn check_options(&self, attachment: &Attachment) -> Result<(), Rejected> {
        let LinkOptions { interface, gateway, client_id: _, name_servers } = &attachment.options;
        super::networks::name_servers(FIELD, name_servers)?;
        let (network, _) = self.access_of(attachment)?;
        let is_plain = interface.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let is_reserved = interface.starts_with('-') || ["lo", "all", "default"].contains(&&**interface);
        if interface.len() > 15 || !is_plain || is_reserved {
            let problem =
                format!("{interface:?} cannot name an interface; use up to 15 letters and digits, as in eth0");
            return Err(invalid(FIELD, problem));
        }
        if let Gateway::Own(gateway) = *gateway
            && (attachment.address == Some(gateway) || !super::networks::can_be_gateway(network.plan.subnet, gateway))
        {
            return Err(invalid(FIELD, format!("{gateway} cannot be its gateway in {}", network.name)));
        }
        Ok(())
    }

    /// Errs if a server could not tell this attachment of `spec` from another by its client id.
    pub(super) fn check_client_id(&self, spec: &ContainerSpec, attachment: &Attachment) -> Result<(), Rejected> {
        let (network, id) = (&attachment.network, &attachment.options.client_id);
        if id.0.is_empty() {
            return Ok(());
        }
        if !self.access_of(attachment)?.1.dhcp {
            return Err(invalid(FIELD, format!("a client id is for DHCP, which {network} does not use")));
        }
        let uses = |spec: &ContainerSpec| {
            spec.networks.iter().filter(|it| it.network == *network && it.options.client_id == *id).count()
        };
        let mut others = self.state.containers().filter(|other| other.spec.name != spec.name);
        match others.find(|other| uses(&other.spec) + uses(other.spec_in_force()) > 0) {
            Some(other) => Err(invalid(FIELD, format!("container {} has the client id {id}", other.spec.name))),
            None if uses(spec) > 1 => Err(invalid(FIELD, format!("the client id {id} is named twice"))),
            None => Ok(()),
        }
    }

    fn check_sharing(&self, one: &Attachment, other: &Attachment) -> Result<(), Rejected> {
        let problem =
            if self.access_of(one)?.1.bridge_of_containers() != self.access_of(other)?.1.bridge_of_containers() {
                "their bridges or VLANs differ"
            } else if one.hardware.zip(other.hardware).is_some_and(|(one, other)| one != other) {
                "their MAC addresses differ"
            } else if self.asks_dhcp(one) && self.asks_dhcp(other) {
                "both ask DHCP"
            } else {
                return Ok(());
            };
        let (names, interface) = (format!("{} and {}", one.network, other.network), &other.options.interface);
        Err(invalid(FIELD, format!("{names} cannot share the interface {interface}: {problem}")))
    }

    fn asks_dhcp(&self, attachment: &Attachment) -> bool {
        attachment.address.is_none() && self.access_of(attachment).is_ok_and(|(_, access)| access.dhcp)
    }

    /// Errs if a MAC address that `spec` chooses cannot be used, or belongs to another container.
    pub(super) fn check_hardware(&self, spec: &ContainerSpec) -> Result<(), Rejected> {
        let cluster = self.state.cluster();
        let own = self.state.container_named(&spec.name);
        let (firsts, chosen) = (interface_places(&spec.networks), chosen_hardware(&spec.networks));
        let interfaces = (0..firsts.len()).filter(|place| firsts[*place] == *place);
        let chosen: Vec<HardwareAddress> = interfaces.filter_map(|place| chosen[place]).collect();
        if chosen.is_empty() || own.is_some_and(|own| own.spec.networks == spec.networks) {
            return Ok(());
        }
        for (place, hardware) in chosen.iter().enumerate() {
            let problem = match hardware.0 {
                [0, 0, 0, 0, 0, 0] => "is not an address of an interface",
                [first, ..] if first & 1 == 1 => "is a multicast address; its first byte must be even",
                [0xfe, ..] if !self.state.has_level(level::MOVING_IN) => {
                    "begins with fe, which needs all members upgraded"
                }
                _ if chosen[..place].contains(hardware) => "is named twice",
                _ => continue,
            };
            return Err(invalid(FIELD, format!("{hardware} {problem}")));
        }
        for other in self.state.containers().filter(|other| other.spec.name != spec.name) {
            let mut links =
                [&other.spec, other.spec_in_force()].map(|spec| other.links(cluster, spec)).into_iter().flatten();
            if let Some(link) = links.find(|link| chosen.contains(&link.hardware)) {
                let (what, by) = (link.hardware.to_string().into(), format!("container {}", other.spec.name).into());
                return Err(Rejected::InUse { kind: Kind::Address, what, by });
            }
        }
        Ok(())
    }

    /// Gives `container`, which is `there` with a new spec, the addresses for its networks. Returns the new interfaces with
    /// their addresses, for [`Step::note_given`].
    pub(super) fn reattach(
        &self,
        there: &Container,
        container: &mut Container,
    ) -> Result<(Vec<Attachment>, Arc<[Address]>), Rejected> {
        let (cluster, wanted) = (self.state.cluster(), Arc::clone(&container.spec.networks));
        if there.spec.networks == wanted {
            return Ok(Default::default());
        }
        super::networks::check_count(&wanted)?;
        let before = held(there, cluster);
        let mut kept = matched(&wanted, before.clone());
        let (firsts, chosen) = (interface_places(&wanted), chosen_hardware(&wanted));
        // A lease belongs to a MAC address and a client id.
        for (place, attachment) in wanted.iter().enumerate().filter(|(_, it)| self.asks_dhcp(it)) {
            kept[place].take_if(|link| {
                chosen[place].is_some_and(|it| it != link.hardware)
                    || attachment.options.client_id != link.options.client_id
            });
        }
        let is_new = |(_, kept): &(&Attachment, &Option<AddressedLink>)| kept.is_none();
        let fresh: Vec<Attachment> = wanted.iter().zip(&kept).filter(is_new).map(|(it, _)| it.clone()).collect();
        let given = self.addresses_for(&fresh)?;
        let mut next = given.iter().copied();
        let address = |kept: &Option<AddressedLink>| kept.as_ref().map(|link| link.address).or_else(|| next.next());
        container.addresses = kept.iter().filter_map(address).collect();

        // Where interfaces are joined or split, the MAC address stays with the lease.
        let (mut known, mut heirs) = (chosen, Vec::from_iter(0..wanted.len()));
        heirs.sort_by_key(|place| !self.asks_dhcp(&wanted[*place]));
        for place in heirs {
            let is_free = |hardware: &HardwareAddress| match self.state.has_level(level::MOVING_IN) {
                true => !known.contains(&Some(*hardware)),
                false => wanted.iter().all(|it| it.hardware != Some(*hardware)),
            };
            let former = kept[place].as_ref().map(|link| link.hardware).filter(is_free);
            known[firsts[place]] = known[firsts[place]].or(former);
        }
        // Addresses that its running epoch does not have come first.
        let mut free: Vec<_> =
            (0..ATTACHMENTS_MAX).map(|place| HardwareAddress::of(cluster, there.id, place)).collect();
        free.retain(|it| !known.contains(&Some(*it)));
        free.sort_by_key(|it| before.iter().any(|link| link.hardware == *it));
        let mut free = free.into_iter();
        container.hardware = known.into_iter().filter_map(|known| known.or_else(|| free.next())).collect();

        let (in_force, spec) = (there.links(cluster, there.spec_in_force()), Arc::clone(&container.spec));
        if there.assignment().is_some() {
            let is_same = container.links(cluster, &spec) == in_force;
            let networks = if is_same { wanted } else { written_out(in_force) };
            let begun_as = ContainerSpec { networks, ..(**container.spec_in_force()).clone() };
            container.begun_as = (begun_as != *spec).then(|| Arc::new(begun_as));
        }
        Ok((fresh, given))
    }

    pub(super) fn store_lease(&mut self, lease: &DhcpLease, former: Address) -> Outcome {
        let (container, cluster) = (self.container(lease.container)?, self.state.cluster());
        let is_renewal = lease.grant.address == former;
        let mut links = container.links(cluster, &container.spec);
        if is_renewal {
            links.extend(container.links(cluster, container.spec_in_force()));
        }
        if !links.iter().any(|link| link.address == former && lease.is_for(link)) {
            return Err(wrong_state(format!("the networks of {} have changed meanwhile", container.spec.name)));
        }
        if !is_renewal {
            self.lease_address(lease.container, lease.hardware, lease.grant.address)?;
        }
        if !self.state.has_level(level::SITE) {
            self.state.set_lease(lease.grant.address, Some(lease.clone()));
            return Ok(Done::Nothing);
        }
        let followed = self.network_that_follows(lease);
        let mut users = if followed.is_some() { self.users_of(&lease.network) } else { vec![lease.container] };
        // A container with a new address is restarted anyway.
        users.retain(|id| is_renewal || *id != lease.container);
        self.keeping_interfaces(&lease.network, &users, |step| {
            if let Some(network) = followed {
                step.state.put_network(network);
            }
            step.state.set_lease(lease.grant.address, Some(lease.clone()));
        })
    }

    pub(super) fn lease_address(&mut self, id: ContainerId, hardware: HardwareAddress, address: Address) -> Outcome {
        let mut container = self.container(id)?;
        let (cluster, name) = (self.state.cluster(), container.spec.name.clone());
        let links = container.links(cluster, &container.spec);
        let places = (0..links.len()).filter(|place| links[*place].hardware == hardware);
        let place = places.min_by_key(|place| !self.asks_dhcp(&container.spec.networks[*place]));
        let place = place.filter(|place| container.spec.networks[*place].address.is_none());
        let place = place.ok_or_else(|| wrong_state(format!("{name} has no interface {hardware} that asks DHCP")))?;
        let former = container.addresses[place];
        if former == address {
            return Ok(Done::Container(id));
        }
        let (network, _) = self.access_of(&container.spec.networks[place])?;
        super::networks::is_no_gateway(network, address)?;
        self.may_have(network, address)?;
        let network = network.name.clone();

        let in_force = container.links(cluster, container.spec_in_force());
        let runs_with_former = container.job.is_none() && in_force.iter().any(|link| link.address == former);
        if let Placement::Assigned(assignment) = &mut container.placement
            && runs_with_former
        {
            match &assignment.order {
                Order::Run => assignment.order = Order::Stop { then: AfterStop::Restart },
                Order::Stop { .. } => {}
                order => {
                    return Err(wrong_state(RefusalText::worded(|wording| {
                        format!("{name} is {}", doing(order, wording))
                    })));
                }
            }
            let begun_as = ContainerSpec { networks: written_out(in_force), ..(**container.spec_in_force()).clone() };
            container.begun_as = Some(Arc::new(begun_as));
        }
        Arc::make_mut(&mut container.addresses)[place] = address;
        let former = Some(former).filter(|former| *former != Address::PENDING);
        self.events.push(Event::Externals(ExternalsEvent::Leased { container: id, name, network, address, former }));
        self.put(container);
        Ok(Done::Container(id))
    }
}

/// Returns the interfaces of its spec, and then those that only its current epoch has.
fn held(container: &Container, cluster: crate::ClusterId) -> Vec<AddressedLink> {
    let mut links = container.links(cluster, &container.spec);
    let of_epoch = container.begun_as.iter().flat_map(|spec| container.links(cluster, spec));
    let more: Vec<AddressedLink> = of_epoch.filter(|it| links.iter().all(|own| own.address != it.address)).collect();
    links.extend(more);
    links
}

/// Returns the present interface that each attachment continues. Those that name an address choose first.
fn matched(wanted: &[Attachment], mut present: Vec<AddressedLink>) -> Vec<Option<AddressedLink>> {
    let mut kept = vec![None; wanted.len()];
    let mut order: Vec<usize> = (0..wanted.len()).collect();
    order.sort_by_key(|place| (wanted[*place].address.is_none(), wanted[*place].hardware.is_none()));
    for place in order {
        let Attachment { network, address, hardware, options: _ } = &wanted[place];
        let fits = |link: &AddressedLink| link.network == *network && address.is_none_or(|it| it == link.address);
        let same = present.iter().position(|link| fits(link) && Some(link.hardware) == *hardware);
        kept[place] = same.or_else(|| present.iter().position(fits)).map(|at| present.remove(at));
    }
    kept
}

pub(super) fn written_out(links: Vec<AddressedLink>) -> Arc<[Attachment]> {
    let attachment = |AddressedLink { network, address, hardware, options }| Attachment {
        network,
        address: Some(address),
        hardware: Some(hardware),
        options,
    };
    links.into_iter().map(attachment).collect()
}
