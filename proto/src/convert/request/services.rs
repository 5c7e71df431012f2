//! Requests about balanced services and their members. `apply` checks limits, and whether an address is free.

use std::sync::Arc;

use cluster::command::ServiceCommand;
use cluster::{
    Affinity, Attachment, Command, ContainerId, MemberOf, PortRule, Protocol, RuleMode, Service, ServiceSpec, State,
};

use super::{container, millis, network, unset_or};
use crate::convert::network::{maybe_address, port};
use crate::convert::{ConvertError, Result, name, required, same_variants};
use crate::v1;

same_variants! {
    RuleMode = v1::RuleMode { Spread, First, Drop }
    Affinity = v1::Affinity { Connection, Client, Network }
}

/// Returns the service of that name.
pub fn service<'s>(state: &'s State, field: &str, text: &str) -> Result<&'s Arc<Service>> {
    state.service(&name(field, text)?).ok_or_else(|| {
        ConvertError::not_found(field, format!("there is no service {text}"))
            .hint("`quoratectl service list` shows the services")
    })
}

/// Returns the command that `make` makes of a definition.
pub(super) fn define(
    state: &State,
    said: Option<v1::Service>,
    make: fn(Arc<ServiceSpec>) -> ServiceCommand,
) -> Result<Command> {
    let said = required("service", said)?;
    let command =
        || Ok(Command::Service { service: name("name", &said.name)?, command: make(Arc::new(spec(state, &said)?)) });
    command().map_err(|error: ConvertError| error.under("service"))
}

fn spec(state: &State, said: &v1::Service) -> Result<ServiceSpec> {
    let address = |(place, it): (usize, &v1::NetworkAttachment)| {
        if [&it.interface, &it.gateway, &it.client_id].iter().any(|option| !option.is_empty())
            || !it.name_servers.is_empty()
        {
            let problem = "only containers choose an interface, a gateway, a client id or DNS servers";
            return Err(ConvertError::invalid(format!("addresses[{place}]"), problem));
        }
        if !it.mac.is_empty() {
            return Err(ConvertError::invalid(
                format!("addresses[{place}].mac"),
                "the cluster chooses the MAC address of a service",
            ));
        }
        let network = network(state, &format!("addresses[{place}].network"), &it.network)?.name.clone();
        Ok(Attachment {
            network,
            address: maybe_address(&format!("addresses[{place}].address"), &it.address)?,
            hardware: None,
            options: Default::default(),
        })
    };
    let rule = |(place, it)| rule(it).map_err(|error| error.under(&format!("rules[{place}]")));
    Ok(ServiceSpec {
        addresses: said.addresses.iter().enumerate().map(address).collect::<Result<_>>()?,
        rules: said.rules.iter().enumerate().map(rule).collect::<Result<_>>()?,
        drain: said.drain_ms.map_or(Ok(ServiceSpec::DRAIN), |given| millis("drain_ms", given))?,
    })
}

fn rule(said: &v1::PortRule) -> Result<PortRule> {
    let first = port("port", said.port)?;
    Ok(PortRule {
        protocol: unset_or::<v1::PortProtocol, _>("protocol", said.protocol, Protocol::Tcp)?,
        first,
        last: said.last_port.map_or(Ok(first), |last| port("last_port", last))?,
        mode: unset_or::<v1::RuleMode, _>("mode", said.mode, RuleMode::default())?,
        affinity: unset_or::<v1::Affinity, _>("affinity", said.affinity, Affinity::default())?,
    })
}

/// Returns the command that `make` makes about a container of a service.
pub(super) fn about_member(
    state: &State,
    (of, member): (&str, &str),
    make: impl FnOnce(ContainerId) -> ServiceCommand,
) -> Result<Command> {
    let service = service(state, "service", of)?.name.clone();
    Ok(Command::Service { service, command: make(container(state, "container", member)?.id) })
}

pub(super) fn join(state: &State, said: &v1::JoinServiceRequest) -> Result<Command> {
    let (weight, rank) = (within("weight", said.weight, 0)?, within("rank", said.rank, 1)?);
    about_member(state, (&said.service, &said.container), |container| ServiceCommand::SetMember {
        container,
        weight,
        rank,
        out: None,
        may_join: true,
    })
}

pub(super) fn set_out(container: ContainerId, out: bool) -> ServiceCommand {
    ServiceCommand::SetMember { container, weight: None, rank: None, out: Some(out), may_join: false }
}

/// The requests about members have no field `services`.
pub(super) fn member_path(field: &str) -> String {
    if field == "services" { "container" } else { field }.to_owned()
}

/// Reads a weight or a rank, which is `lowest` to 100.
fn within(field: &str, number: Option<u32>, lowest: u8) -> Result<Option<u8>> {
    let read = |number: u32| {
        let small = u8::try_from(number).ok().filter(|number| (lowest..=100).contains(number));
        small.ok_or_else(|| ConvertError::invalid(field, format!("{number} is not between {lowest} and 100")))
    };
    number.map(read).transpose()
}

/// Reads the services in a container's spec.
pub(in crate::convert) fn parts(state: &State, said: &[v1::MemberOf]) -> Result<Arc<[MemberOf]>> {
    let part = |it: &v1::MemberOf| {
        Ok(MemberOf {
            service: service(state, "name", &it.name)?.name.clone(),
            weight: within("weight", it.weight, 0)?.unwrap_or(MemberOf::USUAL),
            rank: within("rank", it.rank, 1)?.unwrap_or(MemberOf::USUAL),
            out: it.out,
        })
    };
    let placed = |(place, it)| part(it).map_err(|error: ConvertError| error.under(&format!("services[{place}]")));
    said.iter().enumerate().map(placed).collect()
}
