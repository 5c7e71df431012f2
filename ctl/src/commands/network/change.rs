//! `network set`: changes a network that may be in use, and tells which containers that concerns.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::{ArgAction, ArgGroup, Args, builder::BoolishValueParser};
use cluster::{Address, Subnet};
use proto::v1;

use super::contains;
use crate::client::Failure;
use crate::errors::CliError;
use crate::output::count;
use crate::session::Session;

/// Time that a node needs to report a fault: it looks at once, and confirms it a second later.
const CHECKED_WITHIN: Duration = Duration::from_secs(4);

#[derive(Args)]
#[command(group = ArgGroup::new("changes").required(true).multiple(true))]
#[command(after_help = "Running containers keep their settings until their next start.\n\nExample:\n  \
                        quoratectl network set lan --subnet 10.5.0.0/24 --gateway 10.5.0.1 --plan")]
pub struct Set {
    /// Name of the network
    name: String,
    /// Give it to new containers that name no network, in place of the earlier default
    #[arg(long, group = "changes", conflicts_with = "Definition", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    default: Option<bool>,
    #[command(flatten)]
    definition: Definition,
    /// Print what would change, without changing it
    #[arg(long, alias = "dry-run", conflicts_with = "default")]
    plan: bool,
    /// Restart the running containers that need it
    #[arg(long, conflicts_with = "default")]
    restart: bool,
}

#[derive(Args)]
struct Definition {
    /// Address range. Containers, services and the pool keep their places in it: 10.0.0.7 becomes 10.5.0.7
    #[arg(long, group = "changes", value_name = "ADDRESS/BITS")]
    subnet: Option<String>,
    /// Addresses for containers that ask for none in particular. Those that have one keep it
    #[arg(long, group = "changes", value_name = "FIRST-LAST")]
    pool: Option<String>,
    /// Default gateway of the containers; '' for none
    #[arg(long, group = "changes", value_name = "ADDRESS")]
    gateway: Option<String>,
    /// Bridge that containers are attached to
    #[arg(long, group = "changes", value_name = "INTERFACE")]
    bridge: Option<String>,
    /// VLAN tag; 0 for none
    #[arg(long, group = "changes", value_name = "TAG", value_parser = clap::value_parser!(u32).range(0..=4094))]
    vlan: Option<u32>,
    /// MTU that each node's bridge must have; 0 for any
    #[arg(long, group = "changes", value_name = "BYTES")]
    mtu: Option<u32>,
    /// DNS servers of the containers; '' for those of the DHCP server or the node
    #[arg(long = "name-server", group = "changes", value_name = "ADDRESS,…", value_delimiter = ',')]
    name_servers: Option<Vec<String>>,
    /// DNS search domain of the containers; '' for that of the DHCP server or the node
    #[arg(long, group = "changes", value_name = "DOMAIN")]
    search_domain: Option<String>,
}

pub async fn set(session: &Session, Set { name, default, definition, plan, restart }: Set) -> Result<()> {
    if let Some(is_default) = default {
        return super::set_default(session, &name, is_default).await;
    }
    let doing = format!("change network {name}");
    let request = v1::GetNetworkRequest { network: name.clone(), ..Default::default() };
    let before = session.client.ask(request).await.context(doing.clone())?.network.unwrap_or_default();
    let mut update_mask = definition.mask();
    let after = definition.applied_to(&before)?;
    // A new subnet takes the pool along.
    update_mask.extend((after.pool != before.pool).then(|| "pool".to_owned()));
    let manifest = Some(v1::Manifest { networks: vec![after.clone()], ..v1::Manifest::default() });
    let planned = session.client.ask(v1::PlanManifestRequest { manifest, ..Default::default() }).await;
    let planned = planned.context(doing.clone())?;
    let concerned: Vec<&v1::AffectedObject> = planned.changes.iter().flat_map(|it| &it.affected).collect();
    let lines: String = concerned.iter().map(|it| format!("\n  {}", affected(it, restart))).collect();
    if plan {
        if let Some(problem) = planned.changes.iter().find_map(|change| change.problem.as_ref()) {
            return Err(CliError::refused(problem.message.clone(), "nothing was changed")).context(doing);
        }
        let lines = if lines.is_empty() { "; no container needs a restart" } else { &lines };
        session.print("PlanManifestReply", &planned, || format!("network {name} would be changed{lines}"));
        return Ok(());
    }
    let waiting = concerned.iter().filter(|it| it.needs_restart).count() as u32;
    let next = if waiting == 0 || restart {
        String::new()
    } else {
        format!("\n{} with the old settings; use `quoratectl container restart NAME`", count(waiting, "container"))
    };
    let done = format!("network {name} is changed; its containers follow at their next start{lines}{next}");
    if !update_mask.is_empty() {
        let request =
            v1::RegisterNetworkRequest { request_id: String::new(), network: Some(after), replace: true, update_mask };
        session.change(request, &doing, &done).await?;
    }
    if restart {
        restart_affected(session, &planned.changes).await
    } else {
        check_nodes(session, &planned.changes).await
    }
}

/// Waits until the nodes have checked each new bridge, VLAN or MTU, and names their faults. Errs if no node can use one.
async fn check_nodes(session: &Session, changes: &[v1::PlannedChange]) -> Result<()> {
    let concerns_nodes = |field: &v1::FieldChange| ["bridge", "vlan", "mtu"].contains(&&*field.field);
    let is_network = |change: &&v1::PlannedChange| change.object.starts_with("networks[") && change.problem.is_none();
    let updated = changes.iter().filter(is_network).filter(|change| change.kind() == v1::ChangeKind::Update);
    let names: Vec<&String> = updated.filter(|it| it.fields.iter().any(concerns_nodes)).map(|it| &it.name).collect();
    if !names.is_empty() {
        tokio::time::sleep(CHECKED_WITHIN).await;
    }
    for name in names {
        let request = v1::GetNetworkRequest { network: name.clone(), ..Default::default() };
        let reply = session.client.ask(request).await.with_context(|| format!("show network {name}"))?;
        let findings = reply.network.unwrap_or_default().findings;
        let faults: Vec<_> = findings.iter().filter(|it| !it.fault.is_empty()).collect();
        for v1::NetworkFinding { node, fault } in &faults {
            eprintln!("warning: {node} cannot use network {name}: {fault}");
        }
        if !faults.is_empty() && faults.len() == findings.len() {
            let problem =
                format!("network {name} is changed, but no node can use it now; nothing was restarted for it");
            return Err(CliError::refused(problem, "prepare the nodes, or change the network back").into());
        }
    }
    Ok(())
}

impl Definition {
    fn mask(&self) -> Vec<String> {
        proto::convert::mask::of([
            ("subnet", self.subnet.is_some()),
            ("pool", self.pool.is_some()),
            ("gateway", self.gateway.is_some()),
            ("bridge", self.bridge.is_some()),
            ("vlan", self.vlan.is_some()),
            ("mtu", self.mtu.is_some()),
            ("name_servers", self.name_servers.is_some()),
            ("search_domain", self.search_domain.is_some()),
        ])
    }

    fn applied_to(self, before: &v1::Network) -> Result<v1::Network> {
        let mut after = before.clone();
        after.subnet = self.subnet.unwrap_or(after.subnet);
        let subnets = before.subnet.parse().ok().zip(after.subnet.parse().ok());
        // Nobody can tell where a router or a DNS server is after a renumbering.
        let is_left = |address: &String| subnets.is_some() && contains(before, address) && !contains(&after, address);
        let old_server = before.name_servers.iter().find(|it| self.name_servers.is_none() && is_left(it));
        let old_gateway = Some(&before.gateway).filter(|it| self.gateway.is_none() && is_left(it));
        if let Some((option, address)) =
            old_gateway.map(|it| ("gateway", it)).or(old_server.map(|it| ("name-server", it)))
        {
            return Err(CliError::usage(format!("{address} is not in {}; also give --{option}", after.subnet)).into());
        }
        let moved_pool = subnets.and_then(|(from, to)| translated(&before.pool, from, to));
        after.pool = self.pool.or(moved_pool).unwrap_or(after.pool);
        after.gateway = self.gateway.unwrap_or(after.gateway);
        after.bridge = self.bridge.unwrap_or(after.bridge);
        after.vlan = self.vlan.unwrap_or(after.vlan);
        after.mtu = self.mtu.unwrap_or(after.mtu);
        after.search_domain = self.search_domain.unwrap_or(after.search_domain);
        if let Some(servers) = self.name_servers {
            after.name_servers = servers.iter().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()).collect();
        }
        Ok(after)
    }
}

/// Returns the pool at the same place in another subnet; `None` if it can stay, or has no such place.
fn translated(pool: &str, from: Subnet, to: Subnet) -> Option<String> {
    let moved = |end: &str| from.translate(Some(Address(end.parse().ok()?)).filter(|it| !to.contains(*it))?, to);
    let (first, last) = pool.split_once('-')?;
    Some(format!("{}-{}", moved(first)?, moved(last)?))
}

/// Registers a network or changes it, and returns the revision.
pub async fn replace(session: &Session, network: v1::Network) -> Result<u64, Failure> {
    let request = v1::RegisterNetworkRequest {
        request_id: String::new(),
        network: Some(network),
        replace: true,
        ..Default::default()
    };
    session.client.ask(request).await.map(|change| change.revision)
}

/// Says what happens to one container or service.
pub fn affected(object: &v1::AffectedObject, restarts: bool) -> String {
    let v1::AffectedObject { container, service, addresses, new_addresses, needs_restart } = object;
    let called = if service.is_empty() { format!("container {container}") } else { format!("service {service}") };
    let new =
        if new_addresses.len() < addresses.len() { "an address from DHCP".into() } else { new_addresses.join(", ") };
    let change = (addresses != new_addresses).then(|| format!("{} -> {new}", addresses.join(", ")));
    let restart = needs_restart.then(|| if restarts { "is restarted" } else { "needs a restart" }.to_owned());
    format!("{called}: {}", change.into_iter().chain(restart).collect::<Vec<_>>().join("; "))
}

/// Restarts each container that a changed network names, once. One that `changes` restart anyway is left out.
pub async fn restart_affected(session: &Session, changes: &[v1::PlannedChange]) -> Result<()> {
    check_nodes(session, changes).await?;
    let done = || changes.iter().filter(|change| change.problem.is_none());
    let needs = done().flat_map(|change| &change.affected).filter(|it| it.needs_restart);
    let mut names: std::collections::BTreeSet<&String> = needs.map(|it| &it.container).collect();
    for restarted in done().filter(|change| change.fields.iter().any(|field| field.awaits_start)) {
        names.remove(&restarted.name);
    }
    for name in names {
        let request = v1::RestartContainerRequest { container: name.clone(), ..Default::default() };
        session.client.ask(request).await.with_context(|| format!("the network is changed; restart {name}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        set: Set,
    }

    fn check(options: &str) -> String {
        let before = v1::Network {
            subnet: "10.0.0.0/24".into(),
            pool: "10.0.0.100-10.0.0.199".into(),
            gateway: "10.0.0.1".into(),
            name_servers: vec!["9.9.9.9".into()],
            ..v1::Network::default()
        };
        let line = Line::parse_from(["set", "lan"].into_iter().chain(options.split(' ')));
        line.set
            .definition
            .applied_to(&before)
            .map_or_else(|it| it.to_string(), |it| format!("{} {}", it.pool, it.gateway))
    }

    #[test]
    fn pool_follows_the_subnet_and_the_gateway_is_asked_for() {
        assert_eq!(check("--subnet 10.5.0.0/24 --gateway 10.5.0.254"), "10.5.0.100-10.5.0.199 10.5.0.254");
        assert_eq!(check("--subnet 10.0.0.0/16"), "10.0.0.100-10.0.0.199 10.0.0.1");
        assert_eq!(check("--subnet 10.5.0.0/24"), "10.0.0.1 is not in 10.5.0.0/24; also give --gateway");
    }
}
