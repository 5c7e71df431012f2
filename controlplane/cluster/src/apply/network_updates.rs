//! Changes networks that are in use, on request or because a lease says so.
//! Rule: a container that runs keeps its interfaces until its epoch ends, and no change here restarts it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::links::written_out;
use super::{Done, Kind, Outcome, Rejected, Step, invalid, networks, not_found, renumbering, wrong_state};
use crate::event::{Event, SiteEvent};
use crate::model::container::{Container, ContainerSpec, Order, Placement};
use crate::model::dhcp::DhcpLease;
use crate::model::ids::{ContainerId, Name};
use crate::model::interface::Interface;
use crate::model::link_options::Gateway;
use crate::model::network::{Address, Attachment, FollowsLeases, Network, NetworkPlan, Subnet};
use crate::model::service::{Service, ServiceAddress};

/// The addresses that change with a subnet.
struct Renumbering<'a> {
    network: &'a Name,
    from: Subnet,
    to: Subnet,
    addresses: BTreeMap<Address, Address>,
}

impl Step<'_> {
    pub(super) fn update_network(&mut self, name: &Name, plan: &Arc<NetworkPlan>) -> Outcome {
        let before = Arc::clone(&self.state.network(name).ok_or_else(|| not_found(Kind::Network, name))?.plan);
        if before == *plan {
            return Ok(Done::Nothing);
        }
        networks::sound(plan, true)?;
        self.check_overlap(name, plan.subnet)?;
        self.check_kind(name, &before, plan)?;
        let place = self.events.len();
        self.replace_plan(name, plan)?;
        let bridge = |plan: &NetworkPlan| plan.access().map(|access| access.bridge_of_containers());
        if bridge(&before) != bridge(plan) {
            self.forget_losses(name);
        }
        self.events.insert(place, Event::Site(SiteEvent::NetworkChanged { network: name.clone() }));
        Ok(Done::Nothing)
    }

    /// The nodes have lost the former bridge. Without this, changing a wrong bridge back would move every container.
    fn forget_losses(&mut self, network: &Name) {
        let reports = self.state.nodes().filter_map(|node| Some((node.id, self.state.node_report(node.id)?.clone())));
        let with_loss: Vec<_> = reports.filter(|(_, kept)| kept.report.networks_lost.contains(network)).collect();
        for (node, kept) in with_loss {
            let mut kept = Arc::unwrap_or_clone(kept);
            Arc::make_mut(&mut Arc::make_mut(&mut kept.report).networks_lost).remove(network);
            self.state.put_node_report(node, kept);
        }
    }

    /// Errs if the addresses in use would lose their meaning.
    fn check_kind(&self, name: &Name, before: &NetworkPlan, plan: &NetworkPlan) -> Result<(), Rejected> {
        let has_service = self.state.services().any(|it| it.spec.addresses.iter().any(|it| it.network == *name));
        let is_default = self.state.externals().default_network.as_ref() == Some(name);
        let field = match (before.access(), plan.access()) {
            (Some(_), None) if is_default => "role",
            _ if self.state.network_uses(name) == 0 && !has_service => return Ok(()),
            (Some(_), None) => "role",
            (Some(old), Some(new)) if old.dhcp != new.dhcp => "dhcp",
            _ if before.subnet.base().0.is_ipv4() != plan.subnet.base().0.is_ipv4() => "subnet",
            _ => return Ok(()),
        };
        let problem = format!("would make {name} another kind of network while it is in use; add a second network");
        Err(invalid(field, problem))
    }

    /// Gives the network a `plan` that is known to be sound.
    pub(super) fn replace_plan(&mut self, name: &Name, plan: &Arc<NetworkPlan>) -> Outcome {
        let network = Arc::clone(self.state.network(name).ok_or_else(|| not_found(Kind::Network, name))?);
        let (from, to) = (network.plan.subnet, plan.subnet);
        let addresses = renumbering::new_addresses(self.state, name, from, plan)?;
        let renumbering = Renumbering { network: name, from, to, addresses };
        let users = self.users_of(name);
        // A value that an operator has changed is a choice, until a lease confirms it.
        let follows = match network.plan.access().zip(plan.access()) {
            Some((old, new)) if new.dhcp => FollowsLeases {
                gateway: network.follows.gateway && old.gateway == new.gateway,
                name_servers: network.follows.name_servers && old.names.servers == new.names.servers,
            },
            _ => FollowsLeases::default(),
        };
        self.keeping_interfaces(name, &users, |step| {
            step.state.put_network(Network { plan: Arc::clone(plan), follows, ..Network::clone(&network) });
            users.iter().for_each(|id| step.renumber_container(*id, &renumbering));
            step.renumber_services(&renumbering);
            let leases = step.state.leases().iter().filter(|(it, lease)| lease.network == *name && !to.contains(**it));
            for address in leases.map(|(address, _)| *address).collect::<Vec<_>>() {
                step.state.set_lease(address, None);
            }
        })
    }

    pub(super) fn users_of(&self, network: &Name) -> Vec<ContainerId> {
        let uses = |spec: &ContainerSpec| spec.networks.iter().any(|it| it.network == *network);
        let users = self.state.containers().filter(|it| uses(&it.spec) || uses(it.spec_in_force()));
        users.map(|it| it.id).collect()
    }

    /// Returns the network of `lease` with the settings that the lease confirms; `None` if it confirms nothing new.
    pub(super) fn network_that_follows(&self, lease: &DhcpLease) -> Option<Network> {
        let network = self.state.network(&lease.network)?;
        let access = network.plan.access()?;
        let (mut follows, grant) = (network.follows, &lease.grant);
        let servers = &access.names.servers;
        follows.gateway |= access.gateway.is_some() && access.gateway == grant.router;
        follows.name_servers |= !servers.is_empty() && *servers == grant.names.servers;
        (follows != network.follows).then(|| Network { follows, ..Network::clone(network) })
    }

    /// Makes a `change` of `network`, and lets those of its `users` that run keep their interfaces. Errs, without any
    /// change, if one that is concerned migrates live: its memory would arrive in other interfaces.
    pub(super) fn keeping_interfaces(
        &mut self,
        network: &Name,
        users: &[ContainerId],
        change: impl FnOnce(&mut Self),
    ) -> Outcome {
        let (before, events) = (self.state.clone(), self.events.len());
        change(self);
        for old in users.iter().filter_map(|id| before.container(*id)) {
            let Some(mut container) = self.state.container(old.id).map(|it| Container::clone(it)) else { continue };
            let of = |state, it: &Container| {
                [&it.spec, it.spec_in_force()].map(|spec| Interface::all_of(state, it, spec).unwrap_or_default())
            };
            let ([was_next, was_present], [next, present]) = (of(&before, old), of(self.state, &container));
            let Placement::Assigned(held) = &mut container.placement else { continue };
            let is_same = Interface::are_alike(&was_next, &next) && Interface::are_alike(&was_present, &present);
            if is_same || held.order == Order::Job {
                continue;
            }
            if held.leaving().is_some() {
                *self.state = before.clone();
                self.events.truncate(events);
                return Err(wrong_state(format!("{} is migrating live; try again when it has arrived", old.spec.name)));
            }
            let in_force = old.outdated_interfaces().cloned().unwrap_or(was_present);
            let is_outdated = !Interface::are_alike(&in_force, &next);
            held.outdated_interfaces = if is_outdated { in_force } else { Arc::default() };
            if is_outdated && old.outdated_interfaces().is_none() {
                let (name, network) = (old.spec.name.clone(), network.clone());
                self.events.push(Event::Site(SiteEvent::RestartNeeded { container: old.id, name, network }));
            }
            self.put(container);
        }
        Ok(Done::Nothing)
    }

    fn renumber_container(&mut self, id: ContainerId, renumbering: &Renumbering) {
        let Ok(before) = self.container(id) else { return };
        let mut container = before.clone();
        container.addresses = before.addresses.iter().map(|address| renumbering.address(*address)).collect();
        let networks = renumbering.attachments(&before.spec.networks);
        container.spec = Arc::new(ContainerSpec { networks, ..(*before.spec).clone() });
        if container == before {
            return;
        }
        if before.assignment().is_some() {
            let (cluster, spec) = (self.state.cluster(), &container.spec);
            let in_force = before.links(cluster, before.spec_in_force());
            let is_back = container.links(cluster, spec) == in_force;
            let networks = if is_back { Arc::clone(&spec.networks) } else { written_out(in_force) };
            let begun_as = ContainerSpec { networks, ..(**before.spec_in_force()).clone() };
            container.begun_as = (!begun_as.runs_like(spec)).then(|| Arc::new(begun_as));
        }
        self.put(container);
    }

    /// A new address begins without a director, so that the first one asks whether another machine has it.
    fn renumber_services(&mut self, renumbering: &Renumbering) {
        let changes = |it: &ServiceAddress| renumbering.addresses.contains_key(&it.address);
        let services = self.state.services().filter(|service| service.addresses.iter().any(changes));
        for mut service in services.map(|service| Service::clone(service)).collect::<Vec<_>>() {
            for it in service.addresses.iter_mut().filter(|it| changes(it)) {
                let address = renumbering.address(it.address);
                *it = ServiceAddress { address, director: None, term: it.term + 1, claimed: false };
            }
            Arc::make_mut(&mut service.spec).addresses = renumbering.attachments(&service.spec.addresses).to_vec();
            service.changes += 1;
            self.state.put_service(service);
        }
    }
}

impl Renumbering<'_> {
    fn address(&self, address: Address) -> Address {
        self.addresses.get(&address).copied().unwrap_or(address)
    }

    /// Returns the same place in the new subnet, for an address that lies in the old one only.
    fn place_of(&self, address: Address) -> Address {
        let moved = self.from.translate(address, self.to).filter(|_| !self.to.contains(address));
        moved.unwrap_or(address)
    }

    /// Also moves their own gateway and DNS servers.
    fn attachments(&self, attachments: &[Attachment]) -> Arc<[Attachment]> {
        let renumbered = |attachment: &Attachment| {
            let mut new = Attachment { address: attachment.address.map(|it| self.address(it)), ..attachment.clone() };
            if attachment.network == *self.network {
                if let Gateway::Own(gateway) = &mut new.options.gateway {
                    *gateway = self.place_of(*gateway);
                }
                new.options.name_servers = new.options.name_servers.iter().map(|it| self.place_of(*it)).collect();
            }
            new
        };
        attachments.iter().map(renumbered).collect()
    }
}
