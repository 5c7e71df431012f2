//! `service`: manages balanced services and their members.

use anyhow::{Context, Result};
use clap::Subcommand;
use proto::v1;

use super::network;
use crate::args;
use crate::errors::CliError;
use crate::masks;
use crate::output::{dash, facts, memory, table, time, word};
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus};

/// Number of buckets that the members of a service share.
const BUCKETS: u32 = 1_024;

#[derive(Subcommand)]
pub enum Service {
    /// Creates a service, and waits until nodes receive its VIPs
    #[command(after_help = "Example: quoratectl service add web --address lan=10.78.0.80 --port 443 --port 53/udp")]
    #[command(alias = "create")]
    Add {
        /// Name of the service
        name: String,
        /// Network of the service, a fixed VIP, or both: lan, 10.78.0.80 or lan=10.78.0.80; up to 4 times
        #[arg(long = "address", value_name = "NETWORK[=ADDRESS]", required = true, value_parser = args::attachment)]
        addresses: Vec<v1::NetworkAttachment>,
        #[arg(long = "port", value_name = RULE, required = true, value_parser = rule, help = RULE_HELP)]
        rules: Vec<v1::PortRule>,
        /// Longest wait for the connections of a backend that is stopped, moved or taken out; 0 for none [default: 60s]
        #[arg(long, value_name = "TIME", value_parser = args::millis)]
        drain: Option<u64>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Changes the rules or the drain time, effective immediately. Omitted options keep their values
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Set {
        /// Name of the service
        name: String,
        /// Replace all rules by these; written as for `service add`. A new mode or affinity breaks the open connections
        /// of its ports
        #[arg(long = "port", value_name = RULE, group = "change", value_parser = rule)]
        rules: Vec<v1::PortRule>,
        /// Longest wait for the connections of a backend that is stopped, moved or taken out; 0 for none
        #[arg(long, value_name = "TIME", group = "change", value_parser = args::millis)]
        drain: Option<u64>,
    },
    /// Shows a service: its VIPs, the nodes that receive them, and what each backend gets and why
    Show {
        /// Name of the service
        name: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Lists the services
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Shows connections, packets and bytes of each backend
    Stats {
        /// Name of the service
        name: String,
    },
    /// Makes a container a backend, or changes its weight or rank, effective immediately
    Join {
        #[command(flatten)]
        member: Member,
        /// Share of new connections relative to the other backends, from 0 to 100 [default: as before, or 50]
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(0..=100))]
        weight: Option<u32>,
        /// Place in the order for rules of mode first, from 1 to 100, lowest first [default: as before, or 50]
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=100))]
        rank: Option<u32>,
    },
    /// Takes a container out of a service. Its open connections get the drain time to end
    #[command(mut_args(crate::session::returns_at_once))]
    Part {
        #[command(flatten)]
        member: Member,
        #[command(flatten)]
        wait: Wait,
    },
    /// Sends no new connections to a backend until `service resume`. Open ones go on without a time limit
    #[command(mut_args(crate::session::returns_at_once))]
    Drain {
        #[command(flatten)]
        member: Member,
        #[command(flatten)]
        wait: Wait,
    },
    /// Sends new connections to a drained backend again
    Resume(Member),
    /// Stops waiting for the connections of a backend that is being stopped or moved, or has been taken out
    EndDrain(Member),
    /// Removes a service that has no backends, and frees its VIPs
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the service
        name: String,
    },
}

#[derive(clap::Args)]
pub struct Member {
    /// Name of the service
    service: String,
    /// Name of the container
    container: String,
}

const RULE: &str = "PORT[-PORT][/udp][,OPTION…]";
const RULE_HELP: &str = "Port or range to balance, for example 443, 53/udp or 8000-8099,affinity=client; up to 16 times. \
    Options: mode=spread (by weight; the default), mode=first (the ready backend of lowest rank), mode=drop; \
    affinity=connection (the default), affinity=client (one backend for each client address), \
    affinity=network (for each /24 or /64)";

/// Parses a rule: `443`, `53/udp`, `8000-8099/tcp,affinity=client`, `5432,mode=first`.
fn rule(text: &str) -> Result<v1::PortRule, String> {
    let mut parts = text.split(',');
    let ports = parts.next().unwrap_or_default();
    let (ports, protocol) = ports.split_once('/').unwrap_or((ports, "tcp"));
    let port = |text: &str| {
        let port = text.parse::<u16>().ok().filter(|port| *port > 0);
        port.map(u32::from).ok_or_else(|| format!("{text:?} is not a port; give a number from 1 to 65535"))
    };
    let mut rule = match ports.split_once('-') {
        Some((first, last)) => {
            v1::PortRule { port: port(first)?, last_port: Some(port(last)?), ..v1::PortRule::default() }
        }
        None => v1::PortRule { port: port(ports)?, ..v1::PortRule::default() },
    };
    let upper = |prefix: &str, word: &str| format!("{prefix}_{}", word.to_ascii_uppercase());
    let known = v1::PortProtocol::from_str_name(&upper("PORT_PROTOCOL", protocol));
    rule.set_protocol(known.ok_or_else(|| format!("{protocol:?} is not a protocol; give tcp or udp"))?);
    for option in parts {
        match option.split_once('=') {
            Some(("mode", mode)) => {
                let known = v1::RuleMode::from_str_name(&upper("RULE_MODE", mode));
                rule.set_mode(known.ok_or_else(|| format!("{mode:?} is not a mode; give spread, first or drop"))?);
            }
            Some(("affinity", affinity)) => {
                let known = v1::Affinity::from_str_name(&upper("AFFINITY", affinity));
                let unknown = || format!("{affinity:?} is not an affinity; give connection, client or network");
                rule.set_affinity(known.ok_or_else(unknown)?);
            }
            _ => return Err(format!("{option:?} is not mode=… or affinity=…; repeat --port for further ports")),
        }
    }
    Ok(rule)
}

/// Returns a rule as [`rule`] reads it.
fn written(rule: &v1::PortRule) -> String {
    let last = rule.last_port.map_or_else(String::new, |last| format!("-{last}"));
    let mut text = format!("{}{last}/{}", rule.port, word(rule.protocol().as_str_name(), "PORT_PROTOCOL_"));
    if rule.mode() != v1::RuleMode::Spread {
        text += &format!(",mode={}", word(rule.mode().as_str_name(), "RULE_MODE_"));
    }
    if rule.affinity() != v1::Affinity::Connection {
        text += &format!(",affinity={}", word(rule.affinity().as_str_name(), "AFFINITY_"));
    }
    text
}

/// Parses a container's part in a service: `web`, `web,weight=80,rank=1`.
pub fn part(text: &str) -> Result<v1::MemberOf, String> {
    let mut parts = text.split(',');
    let mut part = v1::MemberOf { name: parts.next().unwrap_or_default().to_owned(), ..v1::MemberOf::default() };
    for option in parts {
        match option.split_once('=').map(|(key, number)| (key, number.parse())) {
            Some(("weight", Ok(weight))) => part.weight = Some(weight),
            Some(("rank", Ok(rank))) => part.rank = Some(rank),
            _ => {
                return Err(format!(
                    "{option:?} is not weight=NUMBER or rank=NUMBER; repeat --service for further services"
                ));
            }
        }
    }
    Ok(part)
}

/// Returns a container's part in a service, for `container show`.
pub fn described(part: &v1::MemberOf) -> String {
    let (weight, rank) = (part.weight.unwrap_or_default(), part.rank.unwrap_or_default());
    format!("{}, weight {weight}, rank {rank}{}", part.name, if part.out { ", drained" } else { "" })
}

pub async fn run(session: &Session, command: Service) -> Result<()> {
    let request_id = String::new();
    match command {
        Service::Add { name, mut addresses, rules, drain, wait } => {
            network::name_by_address(session, &mut addresses).await?;
            let service = v1::Service { name: name.clone(), addresses, rules, drain_ms: drain, ..Default::default() };
            let request = v1::CreateServiceRequest { request_id, service: Some(service) };
            let change = session.order(request, &format!("add service {name}")).await?;
            added(session, &name, change, wait).await
        }
        Service::Set { name, rules, drain } => {
            let update_mask = masks::given([("rules", !rules.is_empty()), ("drain_ms", drain.is_some())])?;
            let service = Some(v1::Service { name: name.clone(), rules, drain_ms: drain, ..Default::default() });
            let request = v1::ApplyServiceRequest { request_id, service, update_mask };
            session.change(request, &format!("change service {name}"), &format!("service {name} is changed")).await
        }
        Service::Show { name, stale } => {
            let request = v1::GetServiceRequest { service: name.clone(), stale, ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show service {name}"))?;
            session.print("GetServiceReply", &reply, || shown(&reply.service.clone().unwrap_or_default()));
            Ok(())
        }
        Service::List { stale } => {
            let request = v1::ListServicesRequest { page: None, stale, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("list the services")?;
            session.print("ListServicesReply", &reply, || listed(&reply.services));
            Ok(())
        }
        Service::Stats { name } => {
            let request = v1::ServiceStatsRequest { service: name.clone() };
            let reply = session.client.ask(request).await.with_context(|| format!("count the traffic of {name}"))?;
            session.print("ServiceStatsReply", &reply, || counted(&reply));
            Ok(())
        }
        Service::Join { member: Member { service, container }, weight, rank } => {
            let (doing, done) =
                (format!("join {container} to {service}"), format!("{container} is a backend of {service}"));
            session.change(v1::JoinServiceRequest { request_id, service, container, weight, rank }, &doing, &done).await
        }
        Service::Part { member, wait } => {
            let (service, container) = (member.service.clone(), member.container.clone());
            let (doing, done) =
                (format!("take {container} out of {service}"), format!("{container} has left {service}"));
            let change = session.order(v1::PartServiceRequest { request_id, service, container }, &doing).await?;
            drained(session, &member, change, wait, &done).await
        }
        Service::Drain { member, wait } => {
            let (service, container) = (member.service.clone(), member.container.clone());
            let (doing, done) =
                (format!("drain {container}"), format!("{container} gets no new connections of {service}"));
            let change =
                session.order(v1::DrainServiceMemberRequest { request_id, service, container }, &doing).await?;
            drained(session, &member, change, wait, &done).await
        }
        Service::Resume(Member { service, container }) => {
            let (doing, done) =
                (format!("resume {container}"), format!("{container} is no longer drained in {service}"));
            session.change(v1::ResumeServiceMemberRequest { request_id, service, container }, &doing, &done).await
        }
        Service::EndDrain(Member { service, container }) => {
            let doing = format!("end the drain of {container}");
            let done = format!("{service} no longer waits for the connections of {container}");
            session.change(v1::EndServiceDrainRequest { request_id, service, container }, &doing, &done).await
        }
        Service::Remove { name } => {
            let request = v1::RemoveServiceRequest { request_id, service: name.clone() };
            session.change(request, &format!("remove service {name}"), &format!("service {name} is removed")).await
        }
    }
}

async fn get(session: &Session, name: &str) -> Result<v1::Service> {
    let request = v1::GetServiceRequest { service: name.to_owned(), ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("show service {name}"))?;
    Ok(reply.service.unwrap_or_default())
}

/// Prints a new service, once each address is received or has a fault. Errs if no node has its network.
async fn added(session: &Session, name: &str, change: v1::Change, wait: Wait) -> Result<()> {
    let awaited = Awaited {
        what: format!("waiting until nodes receive the VIPs of {name}"),
        next: format!("`quoratectl service show {name}` shows why none does"),
        patience: PATIENCE,
        from: change.revision,
        about: v1::EventFilter { kinds: vec!["address-moved".into(), "address-failed".into()], ..Default::default() },
    };
    let look = async || {
        let service = get(session, name).await?;
        for unplaced in service.directors.iter().filter(|it| it.node.is_empty()) {
            if let Some(why) = network::why_no_node_has(session, &unplaced.network).await? {
                let text = format!("service {name} is added, but no node can receive {}: {why}", unplaced.address);
                let next =
                    format!("it works once a node has the network; see `quoratectl network show {}`", unplaced.network);
                return Err(CliError::refused(text, next).into());
            }
        }
        let is_open = |it: &&v1::ServiceAddress| !it.receiving && (it.node.is_empty() || it.fault.is_empty());
        Ok(service.directors.iter().find(is_open).map(address).map_or(WaitStatus::Reached(service), WaitStatus::NotYet))
    };
    let service = if wait.or(true) { session.until(awaited, look).await? } else { get(session, name).await? };
    session.print("Service", &service, || shown(&service));
    Ok(())
}

/// Prints `done`; with `--wait`, when the member has no connections left.
async fn drained(session: &Session, member: &Member, change: v1::Change, wait: Wait, done: &str) -> Result<()> {
    let Member { service, container } = member;
    if wait.or(false) {
        let awaited = Awaited {
            what: format!("waiting for the connections of {container}"),
            next: format!("`quoratectl service stats {service}` counts them"),
            patience: PATIENCE,
            from: change.revision,
            about: v1::EventFilter { container: container.clone(), ..Default::default() },
        };
        let look = async || {
            let mut members = get(session, service).await?.members.into_iter();
            let backend = members.find(|it| it.container == *container && it.in_table);
            Ok(backend.map_or(WaitStatus::Reached(()), |it| WaitStatus::NotYet(it.text)))
        };
        session.until(awaited, look).await?;
    }
    session.print_change(&change, done);
    Ok(())
}

fn address(it: &v1::ServiceAddress) -> String {
    let state = match (it.node.as_str(), it.fault.as_str()) {
        (node, _) if it.receiving => format!("received by {node}"),
        (node, "") => format!("moving to {node}"),
        ("", fault) => format!("not received: {fault}"),
        (node, fault) => format!("not received by {node}: {fault}"),
    };
    format!("{} in {}, {state}", it.address, it.network)
}

fn state(member: &v1::ServiceMember) -> String {
    word(member.state().as_str_name(), "SERVICE_MEMBER_STATE_")
}

fn shown(service: &v1::Service) -> String {
    let head = facts(&[
        ("name", service.name.clone()),
        ("addresses", service.directors.iter().map(address).collect::<Vec<_>>().join("\n")),
        ("ports", service.rules.iter().map(written).collect::<Vec<_>>().join("\n")),
        ("drain", time(service.drain_ms.unwrap_or_default())),
        ("table", format!("version {}{}", service.table_version, if service.settled { "" } else { ", changing" })),
    ]);
    if service.members.is_empty() {
        return format!("{head}\nno backends; `quoratectl container run … --service {}` adds one", service.name);
    }
    let row = |it: &v1::ServiceMember| {
        vec![
            it.container.clone(),
            dash(&it.node),
            it.weight.to_string(),
            it.rank.to_string(),
            state(it),
            it.text.clone(),
        ]
    };
    format!(
        "{head}\n{}",
        table(&["member", "node", "weight", "rank", "state", "detail"], service.members.iter().map(row))
    )
}

fn listed(services: &[v1::Service]) -> String {
    let row = |service: &v1::Service| {
        let each =
            |of: fn(&v1::ServiceAddress) -> String| service.directors.iter().map(of).collect::<Vec<_>>().join(" ");
        let ready = service.members.iter().filter(|it| it.state() == v1::ServiceMemberState::Ready).count();
        vec![
            service.name.clone(),
            each(|it| it.address.clone()),
            each(|it| dash(if it.receiving { &it.node } else { "" })),
            service.rules.iter().map(written).collect::<Vec<_>>().join(" "),
            format!("{ready} of {}", service.members.len()),
        ]
    };
    table(&["name", "addresses", "nodes", "ports", "ready"], services.iter().map(row))
}

fn counted(reply: &v1::ServiceStatsReply) -> String {
    let row = |it: &v1::ServiceMemberStats| {
        let member = it.member.clone().unwrap_or_default();
        vec![
            member.container.clone(),
            state(&member),
            format!("{} %", (member.buckets * 100 + BUCKETS / 2) / BUCKETS),
            it.open_connections.to_string(),
            it.connections.to_string(),
            it.received_packets.to_string(),
            memory(it.received_bytes),
        ]
    };
    let text = table(
        &["member", "state", "share", "open", "connections", "packets in", "bytes in"],
        reply.members.iter().map(row),
    );
    if reply.silent.is_empty() { text } else { format!("{text}\nno answer from {}", reply.silent.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_read_as_they_are_written() {
        for text in ["8000-8099/udp,mode=first,affinity=client", "443/tcp,mode=drop,affinity=network"] {
            assert_eq!(written(&rule(text).expect("a rule")), text);
        }
        assert_eq!(rule("443").map(|it| (it.port, it.protocol())), Ok((443, v1::PortProtocol::Tcp)));
        for (bad, says) in [
            ("0", "port"),
            ("80-", "port"),
            ("80/sctp", "protocol"),
            ("80,443", "repeat --port"),
            ("80,mode=all", "mode"),
        ] {
            assert!(rule(bad).is_err_and(|error| error.contains(says)), "{bad}");
        }
    }

    #[test]
    fn a_part_has_a_name_and_options() {
        let read = part("web,rank=1,weight=0").expect("a part");
        assert_eq!(described(&read), "web, weight 0, rank 1");
        assert!(part("web,db").is_err_and(|error| error.contains("repeat --service")));
    }
}
