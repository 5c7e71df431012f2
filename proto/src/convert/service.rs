//! Balanced services as they are stored and sent.

use std::sync::Arc;

use cluster::agent::{Endpoint, Routing, WantedAddress, WantedMember, WantedService};
use cluster::command::ServiceCommand;
use cluster::{
    Affinity, BUCKETS, Backend, Bucket, BucketTable, Command, ContainerId, Director, DirectorFinding, Epoch,
    HardwareAddress, HeldBuckets, Incarnation, MemberFinding, MemberOf, Name, NodeId, PortRule, RuleMode, Service,
    ServiceAddress, ServiceFinding, ServiceId, ServiceSpec, WallTime,
};
use prost::bytes::Bytes;

use super::fields::{empty_is_none, field_types, nested, same_fields, unindexed};
use super::network::{address, hardware};
use super::oneof::same_oneof;
use super::{ConvertError, Result, each, maybe, name, part, required, same_variants};
use crate::wire::{self, service_command};

/// Stands for no backend in a bucket.
const NOBODY: u8 = u8::MAX;

same_variants! {
    RuleMode = wire::RuleMode { Spread, First, Drop }
    Affinity = wire::Affinity { Connection, Client, Network }
}

fn all<'a, T: 'a, U: From<&'a T>>(items: &'a [T]) -> Vec<U> {
    items.iter().map(U::from).collect()
}

fn bucket_bytes(buckets: &[Bucket]) -> Bytes {
    buckets.iter().flat_map(|it| [it.owner, it.earlier].map(|backend| backend.unwrap_or(NOBODY))).collect()
}

/// Reads the buckets of a table with that number of backends.
fn buckets(bytes: &[u8], backends: usize) -> Result<Arc<[Bucket]>> {
    if bytes.len() != 2 * (BUCKETS + 1)
        || bytes.iter().any(|backend| *backend != NOBODY && usize::from(*backend) >= backends)
    {
        return Err(ConvertError::invalid("buckets", "do not match the backends"));
    }
    let backend = |byte: u8| (byte != NOBODY).then_some(byte);
    Ok(bytes.chunks(2).map(|two| Bucket { owner: backend(two[0]), earlier: backend(two[1]) }).collect())
}

same_fields! {
    MemberOf = wire::MemberOf { weight, rank, service, out }
    PortRule = wire::PortRule { protocol, first, last, mode, affinity }
    ServiceSpec = wire::ServiceSpec { addresses, rules, drain: drain_ns }
    ServiceAddress = wire::ServiceAddress { address, director, term, claimed }
    Director = wire::Director { node, incarnation, since: since_unix_ms }
    Backend = wire::Backend { container, epoch, out, leaving: leaving_unix_ms, released }
    ServiceFinding = wire::ServiceFinding { incarnation, directors with unindexed, members with unindexed }
    DirectorFinding = wire::DirectorFinding { place, term, version, fault }
    MemberFinding = wire::MemberFinding { container, epoch, version, fault, held }
    HeldBuckets = wire::HeldBuckets { version, buckets with unindexed }
    WantedService = wire::WantedService { id, name, rules, addresses, directing, members, passing, settled }
    WantedAddress = wire::WantedAddress { address, prefix, gateway with empty_is_none, bridge, hardware, term, claimed }
}

field_types! {
    HardwareAddress as Bytes: |address| address.0.to_vec().into(), |sent| hardware("", &sent);
}

nested! { Routing = wire::Routing, WantedMember = wire::WantedMember }

impl From<&BucketTable> for wire::BucketTable {
    fn from(BucketTable { version, made, backends, buckets }: &BucketTable) -> wire::BucketTable {
        wire::BucketTable {
            version: *version,
            made_unix_ms: made.0,
            backends: all(backends),
            buckets: bucket_bytes(buckets),
        }
    }
}

impl TryFrom<wire::BucketTable> for BucketTable {
    type Error = ConvertError;

    fn try_from(said: wire::BucketTable) -> Result<BucketTable> {
        Ok(BucketTable {
            version: said.version,
            made: WallTime(said.made_unix_ms),
            buckets: buckets(&said.buckets, said.backends.len())?,
            backends: each("backends", said.backends)?,
        })
    }
}

fn of_node(node: NodeId, finding: &ServiceFinding) -> wire::NodeServiceFinding {
    wire::NodeServiceFinding { node: node.0, finding: Some(finding.into()) }
}

fn node_finding(said: wire::NodeServiceFinding) -> Result<(NodeId, Arc<ServiceFinding>)> {
    Ok((NodeId(said.node), Arc::new(part("finding", said.finding)?)))
}

impl From<&Service> for wire::Service {
    fn from(service: &Service) -> wire::Service {
        let Service { name, id, spec, addresses, table, staged, findings, changes } = service;
        wire::Service {
            name: name.to_string(),
            id: id.0,
            spec: Some((&**spec).into()),
            addresses: all(addresses),
            table: Some((&**table).into()),
            staged: staged.as_deref().map(Into::into),
            findings: findings.iter().map(|(node, finding)| of_node(*node, finding)).collect(),
            changes: *changes,
        }
    }
}

impl TryFrom<wire::Service> for Service {
    type Error = ConvertError;

    fn try_from(said: wire::Service) -> Result<Service> {
        Ok(Service {
            name: name("name", &said.name)?,
            id: ServiceId(said.id),
            spec: Arc::new(part("spec", said.spec)?),
            addresses: each("addresses", said.addresses)?,
            table: Arc::new(part("table", said.table)?),
            staged: maybe("staged", said.staged)?.map(Arc::new),
            findings: said.findings.into_iter().map(node_finding).collect::<Result<_>>()?,
            changes: said.changes,
        })
    }
}

same_oneof! {
    ServiceCommand = service_command::Command {
        Create(spec) as "create",
        Apply(spec) as "apply",
        Remove,
        SetMember { container, weight, rank, out, may_join } in service_command::SetMember,
        RemoveMember { container },
        EndDrain { container },
        Direct { place, after, node, reason } in service_command::Direct,
        ReleaseTable { version },
        Report { node, finding } in wire::NodeServiceFinding,
        Forget { node },
    }
    write {
        ServiceCommand::StageTable { after, backends, buckets } => {
            let (backends, buckets) = (all(backends), bucket_bytes(buckets));
            Self::StageTable(service_command::StageTable { after: *after, backends, buckets })
        }
    }
    read {
        service_command::Command::StageTable(sent) => ServiceCommand::StageTable {
            after: sent.after,
            buckets: buckets(&sent.buckets, sent.backends.len())?,
            backends: each("backends", sent.backends)?,
        },
    }
}

pub(super) fn command_message(service: &Name, command: &ServiceCommand) -> wire::ServiceCommand {
    wire::ServiceCommand { service: service.to_string(), command: Some(command.into()) }
}

pub(super) fn command(said: wire::ServiceCommand) -> Result<Command> {
    let command = required("command", said.command)?.try_into()?;
    Ok(Command::Service { service: name("service", &said.service)?, command })
}

pub(super) fn serves(incarnation: Incarnation, findings: &[(Name, Arc<ServiceFinding>)]) -> wire::NodeServes {
    let findings = findings.iter().map(|(service, finding)| (service.to_string(), (&**finding).into()));
    wire::NodeServes { incarnation: incarnation.0, findings: findings.collect() }
}

pub(super) fn findings(said: wire::NodeServes) -> Result<Vec<(Name, Arc<ServiceFinding>)>> {
    let finding =
        |(service, found): (String, _)| Ok((name("serves", &service)?, Arc::new(part("serves", Some(found))?)));
    said.findings.into_iter().map(finding).collect()
}

impl From<&WantedMember> for wire::WantedMember {
    fn from(WantedMember { container, epoch, endpoints }: &WantedMember) -> wire::WantedMember {
        let endpoint = |Endpoint { address, hardware }: &Endpoint| wire::Endpoint {
            address: address.to_string(),
            hardware: hardware.0.to_vec().into(),
        };
        let endpoints = endpoints.iter().map(endpoint).collect();
        wire::WantedMember { container: container.0, epoch: epoch.0, endpoints }
    }
}

impl TryFrom<wire::WantedMember> for WantedMember {
    type Error = ConvertError;

    fn try_from(said: wire::WantedMember) -> Result<WantedMember> {
        let endpoint = |it: &wire::Endpoint| {
            Ok(Endpoint {
                address: address("endpoints.address", &it.address)?,
                hardware: hardware("hardware", &it.hardware)?,
            })
        };
        let endpoints = said.endpoints.iter().map(endpoint).collect::<Result<_>>()?;
        Ok(WantedMember { container: ContainerId(said.container), epoch: Epoch(said.epoch), endpoints })
    }
}

impl From<&Routing> for wire::Routing {
    fn from(Routing { version, backends, buckets }: &Routing) -> wire::Routing {
        wire::Routing { version: *version, backends: all(backends), buckets: bucket_bytes(buckets) }
    }
}

impl TryFrom<wire::Routing> for Routing {
    type Error = ConvertError;

    fn try_from(said: wire::Routing) -> Result<Routing> {
        let buckets = buckets(&said.buckets, said.backends.len())?;
        Ok(Routing { version: said.version, backends: each("seats", said.backends)?, buckets })
    }
}
