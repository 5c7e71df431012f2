//! Balanced services and their members. Tables and directors are chosen by the planner and only checked here.
//! Rule: an address belongs to one service from its creation to its removal, and every member has an address in each
//! network of its services.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, wrong_state};
use crate::command::{ServiceCommand, about_time, reworded};
use crate::event::{Event, ServiceEvent};
use crate::model::container::{Container, ContainerSpec};
use crate::model::ids::{ContainerId, Name, NodeId, ServiceId};
use crate::model::service::{
    BUCKETS, Backend, Bucket, BucketTable, Director, MemberOf, PORT_RULES_MAX, SERVICE_ADDRESSES_MAX,
    SERVICE_MEMBERS_MAX, SERVICES_JOINED_MAX, SERVICES_MAX, Service, ServiceAddress, ServiceFinding, ServiceSpec,
};
use crate::model::time::Span;
use crate::query::services::backend_status;
use crate::state::State;

/// Longest drain time. A stop that waits longer looks like one that hangs.
const DRAIN_MAX: Span = Span::seconds(60 * 60);
/// Maximum length of a fault in a report, in bytes.
const FAULT_MAX: usize = 1_024;

impl Step<'_> {
    pub(super) fn change_service(&mut self, name: &Name, command: &ServiceCommand) -> Outcome {
        let there = self.state.service(name).map(|service| Service::clone(service));
        let mut service = match (there, command) {
            (None, ServiceCommand::Create(spec) | ServiceCommand::Apply(spec)) => return self.add_service(name, spec),
            (None, _) => return Err(not_found(Kind::Service, name)),
            (Some(service), _) => service,
        };
        let done = Done::Service(service.id);
        match command {
            ServiceCommand::Create(_) => {
                let holder = service.addresses[0].address.to_string().into();
                return Err(Rejected::NameTaken { kind: Kind::Service, name: name.as_str().into(), holder });
            }
            ServiceCommand::Apply(spec) => self.respecify(&mut service, spec)?,
            ServiceCommand::Remove => return self.remove_service(name).map(|()| done),
            ServiceCommand::SetMember { container, weight, rank, out, may_join } => {
                let container = self.container(*container)?;
                let before = container.spec.member_of(name).cloned();
                let before = before.or_else(|| may_join.then(|| MemberOf::new(name.clone())));
                let before = before.ok_or_else(|| no_member(name, &container))?;
                let (weight, rank) = (weight.unwrap_or(before.weight), rank.unwrap_or(before.rank));
                let part = MemberOf { weight, rank, out: out.unwrap_or(before.out), ..before };
                self.set_part(name, container, Some(part))?;
            }
            ServiceCommand::RemoveMember { container } => {
                let container = self.container(*container)?;
                container.spec.member_of(name).ok_or_else(|| no_member(name, &container))?;
                self.set_part(name, container, None)?;
            }
            ServiceCommand::EndDrain { container } => self.end_drain(&mut service, *container)?,
            ServiceCommand::Direct { place, after, node, reason } => {
                self.direct(&mut service, (usize::from(*place), *after), *node, reason)?;
            }
            ServiceCommand::StageTable { after, backends, buckets } => {
                self.stage(&mut service, *after, backends, buckets)?
            }
            ServiceCommand::ReleaseTable { version } => self.release_table(&mut service, *version)?,
            ServiceCommand::Report { node, finding } => self.note_finding(&mut service, *node, finding)?,
            ServiceCommand::Forget { node } => drop(service.findings.remove(node)),
        }
        self.state.put_service(service);
        Ok(done)
    }

    fn add_service(&mut self, name: &Name, spec: &Arc<ServiceSpec>) -> Outcome {
        sound(spec)?;
        if self.state.services().count() >= SERVICES_MAX {
            return Err(invalid(
                "name",
                reworded!("there are {SERVICES_MAX} services, which is the limit", was "there are {SERVICES_MAX} services, the most there can be"),
            ));
        }
        let addresses = self.addresses_for(&spec.addresses).and_then(|addresses| {
            for (attachment, address) in spec.addresses.iter().zip(addresses.iter()) {
                super::networks::is_no_gateway(self.access_of(attachment)?.0, *address)?;
            }
            Ok(addresses)
        });
        let addresses = addresses.map_err(|refusal| match refusal {
            Rejected::Invalid { problem, .. } => Rejected::Invalid { field: "addresses", problem },
            refusal => refusal,
        })?;
        if addresses.contains(&crate::Address::PENDING) {
            return Err(invalid(
                "addresses",
                "DHCP gives services no address; name one that the DHCP server does not hand out",
            ));
        }
        self.note_given(&spec.addresses, &addresses);
        let id = ServiceId(self.state.new_container_id().0);
        let undirected = |address: &_| ServiceAddress { address: *address, director: None, term: 0, claimed: false };
        self.state.put_service(Service {
            name: name.clone(),
            id,
            spec: Arc::clone(spec),
            addresses: addresses.iter().map(undirected).collect(),
            table: Arc::new(BucketTable::empty()),
            staged: None,
            findings: BTreeMap::new(),
            changes: 0,
        });
        self.tell(name, ServiceEvent::Added);
        Ok(Done::Service(id))
    }

    fn respecify(&mut self, service: &mut Service, spec: &Arc<ServiceSpec>) -> Result<(), Rejected> {
        sound(spec)?;
        if spec.addresses != service.spec.addresses {
            return Err(invalid(
                "addresses",
                reworded!("the VIPs of a service never change; add another service", was "the addresses of a service never change; add another service"),
            ));
        }
        if *spec != service.spec {
            service.spec = Arc::clone(spec);
            service.changes += 1;
            self.tell(&service.name, ServiceEvent::Changed);
        }
        Ok(())
    }

    fn remove_service(&mut self, name: &Name) -> Result<(), Rejected> {
        if let Some(member) = self.state.service_members(name).next() {
            let by = format!("container {}", member.spec.name).into();
            return Err(Rejected::InUse { kind: Kind::Service, what: name.as_str().into(), by });
        }
        self.state.drop_service(name);
        self.tell(name, ServiceEvent::Removed);
        Ok(())
    }

    /// Changes the part of `container` in the service `name`, for its current epoch too.
    fn set_part(&mut self, name: &Name, mut container: Container, part: Option<MemberOf>) -> Result<(), Rejected> {
        let mut parts = container.spec.services.to_vec();
        match (parts.iter().position(|it| it.service == *name), part.clone()) {
            (Some(place), Some(part)) => parts[place] = part,
            (Some(place), None) => drop(parts.remove(place)),
            (None, part) => parts.extend(part),
        }
        if *parts == *container.spec.services {
            return Ok(());
        }
        let spec = ContainerSpec { services: parts.into(), ..ContainerSpec::clone(&container.spec) };
        memberships(self.state, &spec)?;
        container.begun_as = container.begun_as.map(|begun_as| Arc::new(begun_as.governed_as(&spec)));
        self.tell(name, ServiceEvent::MemberChanged { container: container.id, name: spec.name.clone(), part });
        container.spec = Arc::new(spec);
        self.put(container);
        Ok(())
    }

    fn end_drain(&mut self, service: &mut Service, id: ContainerId) -> Result<(), Rejected> {
        use crate::query::services::BackendStatus::{NotRunning, Parted, Stopping};
        let container = self.container(id)?;
        if !matches!(backend_status(self.state, service, &container), Stopping | Parted | NotRunning) {
            let (name, service) = (&container.spec.name, &service.name);
            return Err(wrong_state(format!("{name} is not being stopped or moved, and has not left {service}")));
        }
        for table in std::iter::once(&mut service.table).chain(&mut service.staged) {
            let backends = Arc::make_mut(table).backends.iter_mut();
            backends.filter(|backend| backend.container == id).for_each(|backend| backend.released = true);
        }
        service.changes += 1;
        Ok(())
    }

    fn direct(
        &mut self,
        service: &mut Service,
        (place, after): (usize, u64),
        node: Option<NodeId>,
        reason: &Arc<str>,
    ) -> Result<(), Rejected> {
        let address = service.addresses.get_mut(place).filter(|address| address.term == after);
        let address = address.ok_or_else(|| wrong_state("the address has another director by now"))?;
        let director = |node| {
            let incarnation = self.node(node)?.up().ok_or_else(|| wrong_state(format!("{node} is not up")))?;
            Ok(Director { node, incarnation, since: self.state.clock() })
        };
        address.director = node.map(director).transpose()?;
        address.term += 1;
        let moved = ServiceEvent::AddressMoved { address: address.address, to: node, reason: Arc::clone(reason) };
        self.tell(&service.name, moved);
        Ok(())
    }

    fn stage(
        &mut self,
        service: &mut Service,
        after: u64,
        backends: &[Backend],
        buckets: &Arc<[Bucket]>,
    ) -> Result<(), Rejected> {
        if after != service.changes {
            return Err(wrong_state("the service has changed since the table was planned"));
        }
        let is_backend = |place: Option<u8>| place.is_none_or(|place| usize::from(place) < backends.len());
        let is_sound = |it: &Bucket| {
            is_backend(it.owner) && is_backend(it.earlier) && (it.owner != it.earlier || it.owner.is_none())
        };
        let ordered = backends.is_sorted_by(|one, next| (one.container, one.epoch) < (next.container, next.epoch));
        if buckets.len() != BUCKETS + 1 || !buckets.iter().all(is_sound) || !ordered {
            return Err(invalid("buckets", "the table does not fit its seats"));
        }
        let (version, made) = (service.newest().version + 1, self.state.clock());
        let table = BucketTable { version, made, backends: backends.to_vec(), buckets: Arc::clone(buckets) };
        service.staged = Some(Arc::new(table));
        service.changes += 1;
        Ok(())
    }

    fn release_table(&mut self, service: &mut Service, version: u64) -> Result<(), Rejected> {
        let staged = service.staged.take().filter(|staged| staged.version == version);
        let table = staged.ok_or_else(|| wrong_state(format!("table {version} is not staged")))?;
        let before = std::mem::replace(&mut service.table, Arc::clone(&table));
        service.changes += 1;
        let owns = |table: &BucketTable, backend: &Backend| {
            table.backend(backend.container, backend.epoch).is_some_and(|(_, backend)| backend.out.is_none())
        };
        for backend in before.backends.iter().filter(|backend| backend.out.is_none() && !owns(&table, backend)) {
            let Some(container) = self.state.container(backend.container) else { continue };
            let reason = table.backend(backend.container, backend.epoch).and_then(|(_, backend)| backend.out.clone());
            let reason =
                reason.map_or_else(|| backend_status(self.state, service, container).reason().into(), |it| it.cause());
            let (container, name) = (container.id, container.spec.name.clone());
            self.tell(&service.name, ServiceEvent::MemberOut { container, name, reason });
        }
        for backend in table.backends.iter().filter(|backend| backend.out.is_none() && !owns(&before, backend)) {
            let Some(container) = self.state.container(backend.container) else { continue };
            let (container, name) = (container.id, container.spec.name.clone());
            self.tell(&service.name, ServiceEvent::MemberIn { container, name });
        }
        Ok(())
    }

    fn note_finding(&mut self, service: &mut Service, node: NodeId, found: &ServiceFinding) -> Result<(), Rejected> {
        let (given, current) = (found.incarnation, self.node(node)?.health.incarnation());
        if given != current {
            return Err(Rejected::StaleIncarnation { node, given, current });
        }
        check_finding(found)?;
        let after = service.finding_after(node, found);
        for (place, address) in service.addresses.clone().into_iter().enumerate() {
            let is_current = address.director.is_some_and(|director| director.node == node);
            let said = after.directors.iter().find(|it| (usize::from(it.place), it.term) == (place, address.term));
            let Some(said) = said.filter(|_| is_current) else { continue };
            match &said.fault {
                None => service.addresses[place].claimed = true,
                Some(fault) if service.director_finding(place).is_none_or(|it| it.fault.is_none()) => {
                    let (address, fault) = (address.address, Arc::clone(fault));
                    self.tell(&service.name, ServiceEvent::AddressFailed { address, on: node, fault });
                }
                Some(_) => {}
            }
        }
        let is_current = |node: &NodeId, found: &ServiceFinding| {
            let is_empty = found.directors.is_empty() && found.members.is_empty();
            !is_empty && self.state.node(*node).is_some_and(|node| node.health.incarnation() == found.incarnation)
        };
        service.findings.insert(node, Arc::new(after));
        service.findings.retain(|node, found| is_current(node, found));
        Ok(())
    }

    fn tell(&mut self, service: &Name, what: ServiceEvent) {
        self.events.push(Event::Service { service: service.clone(), what });
    }
}

fn no_member(service: &Name, container: &Container) -> Rejected {
    let name = &container.spec.name;
    wrong_state(
        reworded!("{name} is not a backend of {service}; `quoratectl service show {service}` lists them", was "{name} is no member of {service}; `quoratectl service show {service}` lists them"),
    )
}

/// Checks the size of a node's report. For the leader too, before it proposes.
pub fn check_finding(found: &ServiceFinding) -> Result<(), Rejected> {
    let faults = found.directors.iter().map(|it| &it.fault).chain(found.members.iter().map(|it| &it.fault));
    let mut held = found.members.iter().filter_map(|it| it.held.as_ref());
    let fits = found.directors.len() <= SERVICE_ADDRESSES_MAX
        && found.directors.iter().all(|it| usize::from(it.place) < SERVICE_ADDRESSES_MAX)
        && found.members.len() <= usize::from(u8::MAX)
        && faults.flatten().all(|fault| fault.len() <= FAULT_MAX)
        && held.all(|held| held.buckets.len() <= BUCKETS + 1 && held.buckets.is_sorted());
    if fits { Ok(()) } else { Err(invalid("finding", "it is larger than any service, or out of order")) }
}

/// Checks a service without looking at others.
fn sound(ServiceSpec { addresses, rules, drain }: &ServiceSpec) -> Result<(), Rejected> {
    if !(1..=SERVICE_ADDRESSES_MAX).contains(&addresses.len()) {
        let problem = format!("a service has 1 to {SERVICE_ADDRESSES_MAX} addresses, not {}", addresses.len());
        return Err(invalid("addresses", problem));
    }
    if !(1..=PORT_RULES_MAX).contains(&rules.len()) {
        return Err(invalid("rules", format!("a service has 1 to {PORT_RULES_MAX} rules, not {}", rules.len())));
    }
    for (place, rule) in rules.iter().enumerate() {
        if rule.first == 0 {
            return Err(invalid("rules", "ports are 1 to 65535"));
        }
        if rule.first > rule.last {
            return Err(invalid(
                "rules",
                format!("the range {}-{} must begin with its lower port", rule.first, rule.last),
            ));
        }
        for other in &rules[..place] {
            let port = rule.first.max(other.first);
            if rule.covers(other.protocol, port) && other.covers(rule.protocol, port) {
                return Err(invalid("rules", format!("{port}/{} is in two rules", rule.protocol.as_str())));
            }
        }
    }
    if *drain > DRAIN_MAX {
        return Err(invalid("drain_ms", about_time(*drain, "is above one hour")));
    }
    Ok(())
}

/// Checks the services that a container names.
pub(super) fn memberships(state: &State, spec: &ContainerSpec) -> Result<(), Rejected> {
    const FIELD: &str = "services";
    if spec.services.len() > SERVICES_JOINED_MAX {
        let problem = format!("{} services; at most {SERVICES_JOINED_MAX} are allowed", spec.services.len());
        return Err(invalid(FIELD, problem));
    }
    for (place, MemberOf { service: name, weight, rank, out: _ }) in spec.services.iter().enumerate() {
        let service = state.service(name).ok_or_else(|| not_found(Kind::Service, name))?;
        if spec.services[..place].iter().any(|other| other.service == *name) {
            return Err(invalid(FIELD, format!("{name} is named twice")));
        }
        if *weight > 100 {
            return Err(invalid(FIELD, format!("weight {weight} is not between 0 and 100")));
        }
        if !(1..=100).contains(rank) {
            return Err(invalid(FIELD, format!("rank {rank} is not between 1 and 100")));
        }
        let mut networks = service.spec.addresses.iter().map(|it| &it.network);
        if let Some(network) = networks.find(|network| spec.networks.iter().all(|it| it.network != **network)) {
            let problem = format!(
                "{name} has an address in {network}, where this container has none; create it with --network {network}"
            );
            return Err(invalid(FIELD, problem));
        }
        if state.service_members(name).filter(|it| it.spec.name != spec.name).count() >= SERVICE_MEMBERS_MAX {
            return Err(invalid(
                FIELD,
                reworded!("{name} has {SERVICE_MEMBERS_MAX} members, which is the limit", was "{name} has {SERVICE_MEMBERS_MAX} members, the most there can be"),
            ));
        }
    }
    Ok(())
}
