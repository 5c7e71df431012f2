//! Balanced services in the simulator: nodes load their tables late and report as drivers do, and each table that a
//! director loads is judged. Containers called `lan-web-…` are the members of the service `web`. A member has
//! connections in all its buckets, and those in buckets that moved away end after a second; those of `lan-web-0` never.

use std::sync::Arc;

use cluster::agent::{Routing, WantedMember, WantedService};
use cluster::command::ServiceCommand;
use cluster::query::services::{BackendStatus, backend_status, is_draining};
use cluster::{
    Affinity, Attachment, Command, DirectorFinding, HeldBuckets, MemberFinding, MemberOf, Name, NodeId, OnQuorumLoss,
    PortRule, Protocol, RuleMode, ServiceSpec, Span,
};
use decide::{Balanced, Balancing, Input};

use super::actions::{Action, Ask, Layout, Timed};
use super::clock::{MS, SECOND, SimTime};
use super::events::{ToNode, WorldEvent};
use super::excuses::Excuse;
use super::operator_schedule::passes;
use super::programs::{NEVER_PORT, has_port};
use super::random::Chance;
use super::world::World;

/// Usual time in which a node loads its tables.
const LOAD: u64 = 40 * MS;
/// Time for which connections outlast the move of their bucket.
const CONNECTIONS_LAST: u64 = SECOND;

/// The services of one node.
#[derive(Default)]
pub struct Tables {
    ordered: Option<Arc<Balancing>>,
    /// The service as the kernel has it. It outlives the agent.
    loaded: Option<WantedService>,
    /// The table that was seen settled last, and since when.
    settled: Option<(u64, SimTime)>,
}

fn web() -> Name {
    Name::new("web").expect("letters")
}

pub(crate) fn parts_of(container: &str) -> Arc<[MemberOf]> {
    container.starts_with("lan-web-").then(|| MemberOf::new(web())).into_iter().collect()
}

pub(crate) fn add_service() -> Option<Command> {
    let rule = PortRule {
        protocol: Protocol::Tcp,
        first: 80,
        last: 80,
        mode: RuleMode::Spread,
        affinity: Affinity::Connection,
    };
    let addresses = vec![Attachment {
        network: Name::new("lan").ok()?,
        address: None,
        hardware: None,
        options: Default::default(),
    }];
    let spec = Arc::new(ServiceSpec { addresses, rules: vec![rule], drain: Span::seconds(5) });
    Some(Command::Service { service: web(), command: ServiceCommand::Apply(spec) })
}

/// In some seeds there is a service, whose members are created, restarted and moved.
pub(crate) fn services(chance: &mut Chance, layout: &Layout, length: u64, schedule: &mut Vec<Timed>) {
    if !chance.one_in(12) {
        return;
    }
    let mut add = |at: SimTime, client: u32, ask: Ask| schedule.push(Timed { at, action: Action::Ask { client, ask } });
    add(SECOND, 0, Ask::AddNetwork);
    add(2 * SECOND, 0, Ask::AddService);
    let mut at = 3 * SECOND;
    while passes(chance, &mut at, 6 * SECOND, length) {
        let name: Arc<str> = format!("lan-web-{}", chance.below(3)).into();
        let ask = match chance.below(4) {
            0 => Ask::Move { name, to: None },
            1 => Ask::Restart(name),
            _ => Ask::Create { name, memory_mib: 64, policy: OnQuorumLoss::Stop, preferred: None },
        };
        add(at, chance.below(u64::from(layout.clients)) as u32, ask);
    }
}

fn backend(routing: &Routing, place: Option<u8>) -> Option<&WantedMember> {
    routing.backends.get(usize::from(place?))
}

impl World {
    pub(crate) fn order_tables(&mut self, id: NodeId, order: Arc<Balancing>) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let has_work = node.tables.loaded.is_some() || order.services.as_ref().is_some_and(|it| !it.is_empty());
        let life = node.life;
        node.tables.ordered = Some(order);
        if has_work {
            let took = self.jitter(LOAD);
            self.after(took, WorldEvent::Node { node: id, life, what: ToNode::LoadTables });
        }
    }

    /// Loads the newest order, and tells the agent what a driver would find.
    pub(crate) fn load_tables(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(order) = node.tables.ordered.clone() else { return };
        let Some(services) = &order.services else {
            return node.tables.loaded.iter_mut().for_each(|service| service.directing = None);
        };
        let before = std::mem::replace(&mut node.tables.loaded, services.first().cloned());
        let Some(service) = services.first() else { return };
        let passing = service.passing.as_ref().filter(|_| service.settled);
        if let Some(routing) = passing.filter(|it| node.tables.settled.is_none_or(|(version, _)| version != it.version))
        {
            node.tables.settled = Some((routing.version, self.now));
            let again = WorldEvent::Node { node: id, life: node.life, what: ToNode::LoadTables };
            self.after(CONNECTIONS_LAST, again);
        }
        if let Some((old, new)) = before.as_ref().and_then(|it| it.directing.as_ref()).zip(service.directing.as_ref()) {
            self.judge_table(old, new);
        }
        let directed = service.addresses[0].term.zip(service.directing.as_ref());
        let director = directed.map(|(term, it)| DirectorFinding { place: 0, term, version: it.version, fault: None });
        let running = service.members.iter().filter(|it| order.running.contains(&(it.container, it.epoch)));
        let members: Vec<_> = running.filter_map(|member| self.member_finding(id, service, member)).collect();
        for what in director.map(Balanced::Director).into_iter().chain(members.into_iter().map(Balanced::Member)) {
            self.agent_input(id, Input::Balanced { service: service.id, what });
        }
    }

    fn member_finding(&self, id: NodeId, service: &WantedService, member: &WantedMember) -> Option<MemberFinding> {
        let routing = service.passing.as_ref()?;
        let is_endless = self.newest.container(member.container).is_some_and(|it| it.spec.name.as_str() == "lan-web-0");
        let held = |(version, since): (u64, SimTime)| {
            let lasts = is_endless || self.now < since + CONNECTIONS_LAST;
            let old = (0..)
                .zip(routing.buckets.iter())
                .filter(|(_, it)| lasts && backend(routing, it.earlier) == Some(member));
            HeldBuckets { version, buckets: old.map(|(number, _)| number).collect() }
        };
        let held = self.nodes[&id].tables.settled.filter(|(version, _)| *version == routing.version).map(held);
        let (container, epoch) = (member.container, member.epoch);
        Some(MemberFinding { container, epoch, version: routing.version, fault: None, held })
    }

    /// Checks ConnectionsGoOn when a director goes from one table to the next: the new owner of a bucket must pass on
    /// the packets for the owner before. A recovery may give one version to two tables, and is not judged.
    fn judge_table(&mut self, old: &Routing, new: &Routing) {
        let state = &self.newest;
        let Some(service) = state.service(&web()) else { return };
        if new.version != old.version + 1 || state.generation().number > 1 {
            return;
        }
        let running = |member: &WantedMember| {
            let container = state.container(member.container).filter(|it| it.epoch == member.epoch)?;
            container.assignment().filter(|_| backend_status(state, service, container) != BackendStatus::NotRunning)
        };
        let is_excused = |id| {
            let parted = state.container(id).filter(|it| backend_status(state, service, it) == BackendStatus::Parted);
            self.excuses(
                Excuse::BackendWithLoss,
                parted.is_some_and(|it| cluster::query::losses::loss(state, it).is_some()),
            )
        };
        let fault = old.buckets.iter().zip(new.buckets.iter()).find_map(|(before, after)| {
            let (from, to) = (backend(old, before.owner)?, backend(new, after.owner)?);
            let (from_id, to_id) = (from.container, to.container);
            running(from).filter(|_| from_id != to_id)?;
            if backend(new, after.earlier) != Some(from) && !is_excused(from_id) {
                return Some(format!("table {} forgets the connections of {from_id}", new.version));
            }
            let loaded = self.nodes.get(&running(to)?.node)?.tables.loaded.as_ref()?.passing.as_ref()?.version;
            (loaded < new.version && !is_excused(from_id) && !is_excused(to_id))
                .then(|| format!("{to_id} has table {loaded}, and gets packets of {from_id} by table {}", new.version))
        });
        if let Some(fault) = fault {
            self.checks.violate(self.now, "ConnectionsGoOn", fault);
        }
    }

    /// Returns what a healed cluster still owes its service.
    pub(crate) fn service_unsettled(&self) -> Option<String> {
        let state = &self.newest;
        let service = state.service(&web())?;
        let waits = |it: &&Arc<cluster::Container>| match backend_status(state, service, it) {
            BackendStatus::Unready(_) => !self.excuses(Excuse::ProbeNeverPasses, has_port(it, NEVER_PORT)),
            BackendStatus::Stopping => is_draining(state, it),
            _ => false,
        };
        match state.service_members(&web()).find(waits) {
            Some(member) => Some(format!("{}: {}", member.spec.name, backend_status(state, service, member))),
            None => (!service.is_settled()).then(|| "the table of web is not confirmed".to_owned()),
        }
    }
}
