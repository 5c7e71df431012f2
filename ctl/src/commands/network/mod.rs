//! `network`: manages the networks of containers, and those for the cluster's own traffic.

mod change;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use proto::v1;

pub use self::change::{affected, replace, restart_affected};
use crate::errors::CliError;
use crate::output::{dash, facts, table, word};
use crate::session::{Awaited, PATIENCE, Session, WaitStatus};

#[derive(Subcommand)]
pub enum Network {
    /// Registers a network, and waits until every node that is up has checked it
    #[command(
        after_help = "Example: quoratectl network add lan --subnet 10.78.0.0/16 --bridge br0 --pool 10.78.1.1-10.78.1.250"
    )]
    #[command(alias = "create")]
    Add {
        /// Name of the network
        name: String,
        #[command(flatten)]
        plan: NetworkOptions,
    },
    /// Changes a network, and names the containers that need a restart for it
    Set(change::Set),
    /// Shows a network, and what each node reports about it
    Show {
        /// Name of the network
        name: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Lists the networks
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Removes a network that no container is attached to
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the network
        name: String,
    },
}

#[derive(Args)]
pub struct NetworkOptions {
    /// Address range, for example 10.78.0.0/16; it must not overlap other networks [default with --dhcp: what the
    /// server offers, with its gateway and DNS servers]
    #[arg(long, value_name = "ADDRESS/BITS", required_unless_present = "dhcp")]
    subnet: Option<String>,
    /// Use the network for heartbeats and data transfers instead of containers; each node needs an interface in it
    #[arg(long, conflicts_with_all = ["bridge", "pool", "gateway", "name_servers", "search_domain", "strict", "vlan", "dhcp"])]
    private: bool,
    /// Bridge that containers are attached to; create it with this name on every node that is to have the network
    #[arg(long, value_name = "INTERFACE", required_unless_present = "private")]
    bridge: Option<String>,
    /// Addresses for containers that ask for none in particular, for example 10.78.1.1-10.78.1.250; nothing else may
    /// use them [required, unless the subnet has only one or two addresses]
    #[arg(long, value_name = "FIRST-LAST")]
    pool: Option<String>,
    /// Get the containers' addresses from the site's DHCP server instead of a pool
    #[arg(long, conflicts_with = "pool")]
    dhcp: bool,
    /// VLAN tag with which its frames leave through the uplink of the bridge [default: none]
    #[arg(long, value_name = "TAG", value_parser = clap::value_parser!(u32).range(1..=4094))]
    vlan: Option<u32>,
    /// Default gateway of the containers; it may be outside the subnet [default: none]
    #[arg(long, value_name = "ADDRESS")]
    gateway: Option<String>,
    /// DNS servers of the containers, at most 3 [default: those of the node]
    #[arg(long = "name-server", value_name = "ADDRESS,…", value_delimiter = ',')]
    name_servers: Vec<String>,
    /// DNS search domain of the containers [default: that of the node]
    #[arg(long, value_name = "DOMAIN")]
    search_domain: Option<String>,
    /// Let system containers use only the addresses that are assigned to them and to their services
    #[arg(long)]
    strict: bool,
    /// MTU of the network, in bytes; nodes whose bridge has another one are not used [default: any]
    #[arg(long, value_name = "BYTES")]
    mtu: Option<u32>,
    /// Give it to new containers that name no network, in place of the earlier default
    #[arg(long, conflicts_with = "private")]
    default: bool,
}

impl NetworkOptions {
    fn network(self, name: &str) -> v1::Network {
        let role = if self.private { v1::NetworkRole::Private } else { v1::NetworkRole::Public };
        v1::Network {
            name: name.to_owned(),
            subnet: self.subnet.unwrap_or_default(),
            dhcp: self.dhcp,
            vlan: self.vlan.unwrap_or_default(),
            bridge: self.bridge.unwrap_or_default(),
            gateway: self.gateway.unwrap_or_default(),
            pool: self.pool.unwrap_or_default(),
            role: role.into(),
            mtu: self.mtu.unwrap_or_default(),
            name_servers: self.name_servers,
            search_domain: self.search_domain.unwrap_or_default(),
            strict: self.strict,
            ..v1::Network::default()
        }
    }
}

pub async fn run(session: &Session, command: Network) -> Result<()> {
    match command {
        Network::Add { name, plan } => add(session, &name, plan).await,
        Network::Set(asked) => change::set(session, asked).await,
        Network::Show { name, stale } => {
            let request = v1::GetNetworkRequest { network: name.clone(), stale, ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("show network {name}"))?;
            let network = reply.network.clone().unwrap_or_default();
            session.print("GetNetworkReply", &reply, || shown_with(&network, &reply));
            Ok(())
        }
        Network::List { stale } => {
            let request = v1::ListNetworksRequest { page: None, stale, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("list the networks")?;
            session.print("ListNetworksReply", &reply, || listed(&reply.networks));
            Ok(())
        }
        Network::Remove { name } => {
            let request = v1::RemoveNetworkRequest { request_id: String::new(), network: name.clone() };
            session.change(request, &format!("remove network {name}"), &format!("network {name} is removed")).await
        }
    }
}

async fn set_default(session: &Session, name: &str, is_default: bool) -> Result<()> {
    let doing = format!("change network {name}");
    let mut request = v1::SetDefaultNetworkRequest { request_id: String::new(), network: name.to_owned() };
    if !is_default {
        let exists = v1::GetNetworkRequest { network: name.to_owned(), ..Default::default() };
        session.client.ask(exists).await.context(doing.clone())?;
        request.network = default_network(session).await?.filter(|other| other != name).unwrap_or_default();
    }
    let done = format!("network {name} is {}the default", if is_default { "" } else { "not " });
    session.change(request, &doing, &done).await
}

/// Returns the name of the network that new containers get.
pub async fn default_network(session: &Session) -> Result<Option<String>> {
    let listed = session.client.ask_all(v1::ListNetworksRequest::default()).await.context("list the networks")?;
    Ok(listed.networks.into_iter().find(|network| network.is_default).map(|network| network.name))
}

/// Prints how to give a network to a system that has got none.
pub fn note_none(container: &str) {
    eprintln!(
        "note: {container} has no network. Add one with `quoratectl container set {container} --add-network NETWORK`; \
         `quoratectl network set NETWORK --default` gives it to new containers"
    );
}

/// Whether `address` is in the subnet of `network`.
pub fn contains(network: &v1::Network, address: &str) -> bool {
    match (network.subnet.parse::<cluster::Subnet>(), address.parse()) {
        (Ok(subnet), Ok(address)) => subnet.contains(cluster::Address(address)),
        _ => false,
    }
}

/// Gives each attachment that has only an address the network of that address.
pub async fn name_by_address(session: &Session, attachments: &mut [v1::NetworkAttachment]) -> Result<()> {
    for attachment in attachments.iter_mut().filter(|it| it.network.is_empty()) {
        let listed = session.client.ask_all(v1::ListNetworksRequest::default()).await.context("list the networks")?;
        let address = &attachment.address;
        let has_it = |network: &&v1::Network| contains(network, address);
        let names: Vec<&str> = listed.networks.iter().filter(has_it).map(|network| &*network.name).collect();
        attachment.network = match names[..] {
            [only] => only.to_owned(),
            [] => {
                let next = "`quoratectl network list` shows their subnets";
                return Err(CliError::missing(format!("no network has the address {address}"), next).into());
            }
            [first, ..] => {
                let text = format!("{address} is in {}; name one, as in {first}={address}", names.join(" and "));
                return Err(CliError::usage(text).into());
            }
        };
    }
    Ok(())
}

/// Returns why no node that is up can use the network; `None` if one can, or has not checked it yet.
pub async fn why_no_node_has(session: &Session, name: &str) -> Result<Option<String>> {
    let request = v1::GetNetworkRequest { network: name.to_owned(), ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("show network {name}"))?;
    let findings = reply.network.unwrap_or_default().findings;
    let request = v1::ListNodesRequest { health: v1::NodeHealth::Up.into(), ..Default::default() };
    let nodes = session.client.ask_all(request).await.context("list the nodes")?.nodes;
    let fault = |node: &v1::Node| findings.iter().find(|found| found.node == node.name && !found.fault.is_empty());
    Ok(nodes.iter().map(fault).collect::<Option<Vec<_>>>().map(|faults| match faults.first() {
        Some(first) => format!("no node has network {name} ({}: {})", first.node, first.fault),
        None => "no node is up".to_owned(),
    }))
}

/// A node without the bridge is no error: it takes no containers of this network until the bridge exists.
async fn add(session: &Session, name: &str, plan: NetworkOptions) -> Result<()> {
    let subnet = plan.subnet.as_ref().and_then(|subnet| subnet.parse::<cluster::Subnet>().ok());
    if plan.pool.is_none() && !plan.dhcp && !plan.private && subnet.is_some_and(|it| it.hosts().is_some()) {
        return Err(CliError::usage("give the addresses for containers with --pool FIRST-LAST, or use --dhcp").into());
    }
    let (is_default, mut network) = (plan.default, plan.network(name));
    let (is_strict, vlan, request_id) = (network.strict, network.vlan, session.client.request_id());
    if network.subnet.is_empty() {
        let request = v1::DiscoverNetworkRequest { bridge: network.bridge.clone(), vlan };
        let offered =
            session.client.ask_slowly(request).await.context("ask the DHCP server")?.network.unwrap_or_default();
        network.subnet = offered.subnet;
        for (own, offered) in
            [(&mut network.gateway, offered.gateway), (&mut network.search_domain, offered.search_domain)]
        {
            if own.is_empty() {
                *own = offered;
            }
        }
        if network.name_servers.is_empty() {
            network.name_servers = offered.name_servers;
        }
    }
    let request =
        v1::RegisterNetworkRequest { request_id, network: Some(network), replace: false, ..Default::default() };
    let change = session.order(request, &format!("register network {name}")).await?;
    if is_default {
        let request = v1::SetDefaultNetworkRequest { request_id: String::new(), network: name.to_owned() };
        session.order(request, &format!("network {name} is registered; make it the default")).await?;
    }
    let awaited = Awaited {
        what: format!("waiting until every node has checked network {name}"),
        next: format!("`quoratectl network show {name}` shows which nodes have; nodes that are not up do not matter"),
        patience: PATIENCE,
        from: change.revision,
        about: v1::EventFilter::default(),
    };
    let looked = session.until(awaited, async || {
        let request = v1::GetNetworkRequest { network: name.to_owned(), ..Default::default() };
        let reply = session.client.ask(request).await.with_context(|| format!("show network {name}"))?;
        let network = reply.network.unwrap_or_default();
        let health = v1::NodeHealth::Up.into();
        let nodes = session.client.ask_all(v1::ListNodesRequest { health, ..v1::ListNodesRequest::default() }).await;
        let nodes = nodes.context("list the nodes")?.nodes;
        let has_looked = |node: &&v1::Node| network.findings.iter().any(|found| found.node == node.name);
        let missing: Vec<&str> = nodes.iter().filter(|node| !has_looked(node)).map(|node| node.name.as_str()).collect();
        Ok(if missing.is_empty() { WaitStatus::Reached(network) } else { WaitStatus::NotYet(missing.join(", ")) })
    });
    let looked = looked.await?;
    ensure!(
        looked.strict == is_strict,
        "network {name} is registered, but not strict: the members are too old for --strict; remove it, upgrade them, \
         and add it again"
    );
    ensure!(
        looked.vlan == vlan,
        "network {name} is registered without its VLAN tag: the members are too old for that; remove it, and upgrade them"
    );
    session.print("Network", &looked, || shown(&looked));
    Ok(())
}

fn listed(networks: &[v1::Network]) -> String {
    let rows = networks.iter().map(|network| {
        let have = network.findings.iter().filter(|found| found.fault.is_empty()).count();
        vec![
            network.name.clone(),
            role(network),
            network.subnet.clone(),
            bridge(network),
            dash(&network.gateway),
            pool(network),
            format!("{have} of {}", network.findings.len()),
            network.addresses.to_string(),
        ]
    });
    let rows = table(&["name", "role", "subnet", "bridge", "gateway", "pool", "nodes", "addresses"], rows);
    match networks.iter().find(|network| network.is_default) {
        Some(default) => format!("{}\n\n{} is the default for new containers", rows.trim_end(), default.name),
        None => rows,
    }
}

/// Heartbeats use all networks in which members have addresses; a private network has no other purpose.
fn heartbeats(network: &v1::Network) -> String {
    match &network.members[..] {
        [] if network.role() == v1::NetworkRole::Private => {
            "to no member, since none has an address in it (`cluster add-member --peer` takes several)".to_owned()
        }
        [] => String::new(),
        members => format!("to {}", members.join(", ")),
    }
}

fn bridge(network: &v1::Network) -> String {
    if network.vlan == 0 { dash(&network.bridge) } else { format!("{}, VLAN {}", network.bridge, network.vlan) }
}

fn gateway(network: &v1::Network) -> String {
    match network.gateway.is_empty() || contains(network, &network.gateway) {
        true => dash(&network.gateway),
        false => format!("{}, outside the subnet but on the same link", network.gateway),
    }
}

fn pool(network: &v1::Network) -> String {
    if network.dhcp { "DHCP".to_owned() } else { dash(&network.pool) }
}

fn role(network: &v1::Network) -> String {
    word(network.role().as_str_name(), "NETWORK_ROLE_")
}

fn shown(network: &v1::Network) -> String {
    shown_with(network, &v1::GetNetworkReply::default())
}

fn shown_with(network: &v1::Network, leases: &v1::GetNetworkReply) -> String {
    let node = |found: &v1::NetworkFinding| match found.fault.as_str() {
        "" => format!("{}: has it", found.node),
        fault => format!("{}: {fault}", found.node),
    };
    let nodes: Vec<String> = network.findings.iter().map(node).collect();
    facts(&[
        ("name", network.name.clone()),
        ("role", role(network)),
        ("default", if network.is_default { "for new containers".to_owned() } else { String::new() }),
        ("subnet", network.subnet.clone()),
        ("bridge", bridge(network)),
        ("gateway", gateway(network)),
        ("pool", pool(network)),
        ("name servers", network.name_servers.join(", ")),
        ("search domain", network.search_domain.clone()),
        ("leased gateway", leases.leased_gateways.join(", ")),
        ("leased name servers", leases.leased_name_servers.join(", ")),
        ("strict", if network.strict { "systems use only assigned addresses".to_owned() } else { String::new() }),
        ("MTU", if network.mtu == 0 { "that of each node's bridge".to_owned() } else { network.mtu.to_string() }),
        ("addresses", format!("{} used by containers", network.addresses)),
        ("heartbeats", heartbeats(network)),
        ("nodes", if nodes.is_empty() { "none has reported yet".to_owned() } else { nodes.join("\n") }),
        ("since revision|", network.registered_revision.to_string()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> v1::Network {
        let found = |node: &str, fault: &str| v1::NetworkFinding { node: node.into(), fault: fault.into() };
        v1::Network {
            name: "web".into(),
            subnet: "10.78.0.0/16".into(),
            bridge: "br0".into(),
            pool: "10.78.1.1-10.78.1.9".into(),
            role: v1::NetworkRole::Public.into(),
            addresses: 3,
            name_servers: vec!["10.78.0.2".into(), "10.78.0.3".into()],
            findings: vec![found("node-1", ""), found("node-2", "there is no interface br0")],
            members: vec!["m1".into(), "m2".into()],
            ..v1::Network::default()
        }
    }

    #[test]
    fn networks_are_listed_with_how_many_nodes_have_them() {
        let lines: Vec<String> = listed(&[network()]).lines().map(|line| line.trim_end().to_owned()).collect();
        assert_eq!(
            lines,
            [
                "NAME  ROLE    SUBNET        BRIDGE  GATEWAY  POOL                 NODES   ADDRESSES",
                "web   public  10.78.0.0/16  br0     -        10.78.1.1-10.78.1.9  1 of 2  3",
            ]
        );
    }

    #[test]
    fn a_network_is_shown_as_each_node_sees_it() {
        let text = shown(&network());
        let private = v1::Network { role: v1::NetworkRole::Private.into(), ..v1::Network::default() };
        assert!(text.contains("to m1, m2") && shown(&private).contains("to no member"), "{text}");
        for line in
            ["node-1: has it", "node-2: there is no interface br0", "3 used by containers", "10.78.0.2, 10.78.0.3"]
        {
            assert!(text.contains(line), "{line:?} is not in\n{text}");
        }
    }
}
