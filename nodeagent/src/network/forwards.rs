//! Leads published ports of this node to containers, with `nft` rules in a table of this agent's own.
//! In: the ports of a workload and its interfaces. Out: rules with the workload's name as comment. The newest rule is
//! applied first, so an old one that could not be removed does no harm to the next owner of the port. It leads to the
//! old container's address, which has moved with the container.
//! The rules of each workload are also kept in a file, because loading a firewall often removes the rules of all
//! others, or brings back those of the day on which it was saved.
//! Absent: which container gets which port; placement decides that.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster::agent::{Interface, WatchedNetwork};
use cluster::{Forwarding, NodePort, PortForward, Protocol, Subnet};
use serde_json::{Value, json};

use super::firewall::{Dropped, Firewall};
use super::netlink::{Link, Netlink};
use super::tables::{self, Family};
use super::{flows, short_hash};
use crate::chain;
use crate::host::error::{Step as _, StepError};
use crate::host::{command, programs};

/// Chains of the table, with their hook and priority: for packets from others, for packets of the node itself, and
/// for packets on their way to a container.
const CHAINS: [(&str, &str, i32); 3] =
    [("arriving", "prerouting", -100), ("own", "output", -100), ("leaving", "postrouting", 100)];
/// Folder in the run directory with one file for each workload that has rules. It holds the orders that make them.
const NOTES: &str = "ports";
const WITHIN: Duration = Duration::from_secs(10);
/// With forwarding, the kernel ignores announcements of routers unless `accept_ra` is 2.
const KEEP_ROUTES: &str =
    "; first set net.ipv6.conf.INTERFACE.accept_ra=2 on interfaces that get routes from router advertisements";
/// Held while rules and files change together.
static ALONE: Mutex<()> = Mutex::new(());

/// Reason why ports of this node do not lead to containers.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error("its agent does not run as root")]
    NotRoot,
    #[error("it has no program nft; install the package nftables")]
    NoNft,
    #[error(
        "it forwards no packets that arrive at {interface}; `sysctl -w {sysctl}` enables forwarding, which its \
         firewall should restrict first{caution}"
    )]
    NotForwarded { interface: String, sysctl: &'static str, caution: &'static str },
    #[error("a program of this node listens at port {port} of {address}; publish another one")]
    Taken { port: NodePort, address: IpAddr },
    #[error("nft: {0}")]
    Nft(String),
    #[error("the answer of nft has no list")]
    NoList,
    #[error(transparent)]
    Firewall(#[from] Dropped),
    #[error(transparent)]
    Step(#[from] StepError),
}

/// Leads `ports` of this node to the workload in the cgroup `leaf`, which has `interfaces`.
pub fn open(run_dir: &Path, leaf: &str, ports: &[PortForward], interfaces: &[Interface]) -> Result<(), PortError> {
    if ports.is_empty() {
        return Ok(());
    }
    let own: Vec<IpAddr> = Netlink::open()
        .and_then(|mut netlink| netlink.addresses())
        .step("list this node's addresses")?
        .into_iter()
        .map(|(_, address)| address)
        .collect();
    ports.iter().try_for_each(|forward| is_free(forward.from, &own))?;
    let table = table(run_dir);
    let mut orders = vec![json!({"add": {"table": {"family": "inet", "name": table}}})];
    orders.extend(CHAINS.map(|(name, hook, priority)| {
        json!({"add": {"chain": {"family": "inet", "table": table, "name": name, "type": "nat", "hook": hook,
            "prio": priority, "policy": "accept"}}})
    }));
    let rule = |chain: &str, what: Vec<Value>| {
        let rule = json!({"family": "inet", "table": table, "chain": chain, "comment": leaf, "expr": what});
        json!({"insert": {"rule": rule}})
    };
    // A container that chooses its gateways may not route through this node.
    let follows_networks = interfaces.iter().all(|it| it.options.gateway == cluster::Gateway::OfNetwork);
    let gateways = if follows_networks { &own[..] } else { &[] };
    for interface in first_of_each_family(interfaces) {
        for forward in ports {
            let leads = leads(forward, interface);
            orders.extend([rule("arriving", leads.clone()), rule("own", leads)]);
            orders.push(rule("leaving", comes_back(forward, interface, gateways)));
        }
    }
    // Written first, so that the end of the workload finds what to remove.
    let note = note(run_dir, leaf);
    let _alone = alone();
    let is_intact = is_intact(&listed(run_dir)?, &noted(run_dir));
    let noted = fs::create_dir_all(note.parent().expect("it is in a folder"))
        .and_then(|()| fs::write(&note, Value::from(orders.clone()).to_string()));
    noted.step(format_args!("write {}", note.display()))?;
    // This workload's rules are in its file by now.
    if is_intact {
        drop(nft(&orders)?)
    } else {
        make_anew(run_dir)?
    }
    forget(ports.iter().map(|forward| forward.from));
    Ok(())
}

/// Makes the kernel forget earlier senders. It would go on sending their datagrams to the old place.
fn forget(ports: impl Iterator<Item = NodePort>) {
    for port in ports.filter(|port| port.protocol == Protocol::Udp) {
        if let Err(error) = flows::forget(port.port) {
            tracing::warn!(%port, %error, "earlier senders to this UDP port may not reach its new container");
        }
    }
}

/// Whether the table has as many `rules` of each workload in each chain as the `orders` make.
fn is_intact(rules: &[Value], orders: &[Value]) -> bool {
    fn owners<'a>(rules: impl Iterator<Item = &'a Value>) -> Vec<[Option<&'a str>; 2]> {
        let mut owners: Vec<_> = rules.map(|rule| ["comment", "chain"].map(|part| rule[part].as_str())).collect();
        owners.sort_unstable();
        owners
    }
    owners(rules.iter()) == owners(rules_of(orders))
}

/// Replaces the table by what the files say, in one step.
fn make_anew(run_dir: &Path) -> Result<(), PortError> {
    let (table, before) = (json!({"table": {"family": "inet", "name": table(run_dir)}}), listed(run_dir)?);
    let mut orders = vec![json!({"add": table}), json!({"delete": table})];
    orders.extend(noted(run_dir));
    nft(&orders)?;
    forget(datagrams(before.iter().chain(rules_of(&orders))).into_iter());
    Ok(())
}

/// Returns the orders in all files, the oldest file first.
fn noted(run_dir: &Path) -> Vec<Value> {
    let mut notes = notes(run_dir);
    notes.sort_by_cached_key(|note| fs::metadata(note).and_then(|found| found.modified()).ok());
    notes.iter().flat_map(|note| orders_in(note)).collect()
}

fn orders_in(note: &Path) -> Vec<Value> {
    fs::read(note).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

fn rules_of(orders: &[Value]) -> impl Iterator<Item = &Value> {
    orders.iter().filter_map(|order| order["insert"].get("rule"))
}

/// Removes the rules of a workload. A failure delays nothing: the next agent tries again when it starts.
pub fn close(run_dir: &Path, leaf: &str) {
    let note = note(run_dir, leaf);
    if !note.exists() {
        return;
    }
    let _alone = alone();
    let ports = datagrams(rules_of(&orders_in(&note)));
    // An empty file: the rules must not be restored.
    let _ = fs::write(&note, []);
    match remove(run_dir, |comment| comment == leaf) {
        Ok(_) => {
            forget(ports.into_iter());
            let _ = fs::remove_file(&note);
        }
        Err(error) => {
            tracing::warn!(
                leaf,
                error = chain(&error),
                "cannot remove the rules of a container that has ended; ports still lead to it"
            )
        }
    }
}

/// Returns the UDP ports of the node that `rules` lead somewhere.
fn datagrams<'a>(rules: impl Iterator<Item = &'a Value>) -> BTreeSet<NodePort> {
    let matches = rules.filter(|rule| rule["chain"] == "arriving").filter_map(|rule| rule["expr"].as_array());
    let port = |what: &Value| {
        let is_port = what["match"]["left"]["payload"] == json!({"protocol": Protocol::Udp.as_str(), "field": "dport"});
        let port = what["match"]["right"].as_u64().filter(|_| is_port)?;
        Some(NodePort { port: port.try_into().ok()?, protocol: Protocol::Udp })
    };
    matches.flatten().filter_map(port).collect()
}

/// Removes the rules of workloads that are not in `known`.
pub fn sweep(run_dir: &Path, known: &BTreeSet<String>) {
    // An agent that cannot make rules has made none.
    if !rustix::process::geteuid().is_root() || program().is_err() {
        return;
    }
    let _alone = alone();
    match remove(run_dir, |comment| !known.contains(comment)) {
        Ok(0) => {}
        Ok(rules) => tracing::warn!(rules, "removed port rules of containers that have ended"),
        Err(error) => tracing::warn!(error = chain(&error), "cannot look for port rules of containers that have ended"),
    }
    let stale = notes(run_dir).into_iter().filter(|note| !note.file_name().is_some_and(|leaf| is_one_of(leaf, known)));
    stale.for_each(|note| drop(fs::remove_file(note)));
}

/// Restores the rules if they were removed or replaced by old ones, as happens when a firewall is loaded.
pub fn reconcile(run_dir: &Path) {
    let has_table = || program().is_ok() && is_there(&table(run_dir)).is_ok_and(|is_there| is_there);
    if notes(run_dir).is_empty() && !has_table() {
        return;
    }
    let _alone = alone();
    let mended = listed(run_dir).and_then(|rules| match is_intact(&rules, &noted(run_dir)) {
        true => Ok(false),
        false => make_anew(run_dir).map(|()| true),
    });
    match mended {
        Ok(false) => {}
        Ok(true) => tracing::warn!(
            "the port rules of containers were changed, for example by loading a firewall, and are restored"
        ),
        Err(error) => tracing::warn!(error = chain(&error), "cannot check the port rules of containers"),
    }
}

/// Removes the table of a node that runs nothing any more.
pub fn remove_table(run_dir: &Path) -> Result<(), PortError> {
    let (_alone, name) = (alone(), table(run_dir));
    if program().is_ok() && is_there(&name).unwrap_or(false) {
        nft(&[json!({"delete": {"table": {"family": "inet", "name": name}}})])?;
    }
    Ok(())
}

fn alone() -> MutexGuard<'static, ()> {
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn notes(run_dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(run_dir.join(NOTES)).into_iter().flatten().flatten().map(|note| note.path()).collect()
}

fn is_one_of(leaf: &OsStr, known: &BTreeSet<String>) -> bool {
    leaf.to_str().is_some_and(|leaf| known.contains(leaf))
}

/// Reasons why ports of this node cannot lead to containers of these networks.
pub fn found(networks: &[WatchedNetwork], firewall: &Firewall) -> Forwarding {
    let fault = |is_v4: bool, family: &str, advice: &'static str| -> Arc<str> {
        let of_family = networks.iter().filter(|network| network.subnet.base().0.is_ipv4() == is_v4);
        let mut bridges = of_family.filter_map(|network| network.bridge.as_deref()).peekable();
        if bridges.peek().is_none() {
            return Arc::default();
        }
        let passes = |()| bridges.try_for_each(|bridge| Ok(firewall.to_published_ports(bridge, is_v4)?));
        able(family, advice).and_then(passes).err().map(|error| chain(&error)).unwrap_or_default().into()
    };
    Forwarding {
        v4: fault(true, "ipv4", "net.ipv4.ip_forward=1"),
        v6: fault(false, "ipv6", "net.ipv6.conf.all.forwarding=1"),
    }
}

fn able(family: &str, advice: &'static str) -> Result<(), PortError> {
    if !rustix::process::geteuid().is_root() {
        return Err(PortError::NotRoot);
    }
    program()?;
    // Forwarding is a setting of the interface where a packet arrives, so each one with an address for others counts.
    let reached = Netlink::open().and_then(|mut netlink| {
        let addresses = netlink.addresses()?;
        let is_v4 = family == "ipv4";
        let others = |(_, address): &&(u32, IpAddr)| address.is_ipv4() == is_v4 && !is_near(*address);
        let reached: BTreeSet<u32> = addresses.iter().filter(others).map(|(index, _)| *index).collect();
        Ok(netlink.links()?.into_iter().filter(|link| reached.contains(&link.index)).collect::<Vec<_>>())
    });
    let reached = reached.step("list this node's addresses")?;
    let forwards = |link: &Link| {
        let path = format!("/proc/sys/net/{family}/conf/{}/forwarding", link.name);
        fs::read_to_string(path).is_ok_and(|said| said.trim() != "0")
    };
    match reached.iter().find(|link| !forwards(link)) {
        None => Ok(()),
        Some(Link { name, .. }) => Err(PortError::NotForwarded {
            interface: name.clone(),
            sysctl: advice,
            caution: if family == "ipv6" { KEEP_ROUTES } else { "" },
        }),
    }
}

/// Packets of other machines never arrive at such an address.
fn is_near(address: IpAddr) -> bool {
    address.is_loopback() || matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

/// Fails if a program of this node uses the port, such as a member or a remote shell. One that listens only at
/// loopback loses nothing.
fn is_free(at: NodePort, own: &[IpAddr]) -> Result<(), PortError> {
    let bind = |ip: &IpAddr| match at.protocol {
        Protocol::Tcp => TcpListener::bind(SocketAddr::new(*ip, at.port)).map(drop),
        Protocol::Udp => UdpSocket::bind(SocketAddr::new(*ip, at.port)).map(drop),
    };
    let is_taken = |ip: &IpAddr| bind(ip).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    match own.iter().filter(|ip| !ip.is_loopback()).find(|ip| is_taken(ip)) {
        Some(ip) => Err(PortError::Taken { port: at, address: *ip }),
        None => Ok(()),
    }
}

fn first_of_each_family(interfaces: &[Interface]) -> impl Iterator<Item = &Interface> {
    let first = |v4: bool| interfaces.iter().find(move |it| it.address.0.is_ipv4() == v4);
    first(true).into_iter().chain(first(false))
}

fn equals(left: Value, right: impl Into<Value>) -> Value {
    json!({"match": {"op": "==", "left": left, "right": right.into()}})
}

fn field(protocol: &str, field: &str) -> Value {
    json!({"payload": {"protocol": protocol, "field": field}})
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// Sends packets for this port to the container, whatever address of the node they are for. Packets to loopback are
/// left out, because the answer could not come back.
fn leads(forward: &PortForward, interface: &Interface) -> Vec<Value> {
    let address = interface.address.0;
    let loopback = if address.is_ipv4() { ("127.0.0.0", 8) } else { ("::1", 128) };
    let loopback = json!({"prefix": {"addr": loopback.0, "len": loopback.1}});
    vec![
        json!({"match": {"op": "!=", "left": field(family(address), "daddr"), "right": loopback}}),
        equals(json!({"fib": {"result": "type", "flags": ["daddr"]}}), "local"),
        equals(field(forward.from.protocol.as_str(), "dport"), forward.from.port),
        json!({"dnat": {"family": family(address), "addr": address.to_string(), "port": forward.to}}),
    ]
}

/// Makes answers return through this node where they would take another way: to neighbours in the container's own
/// subnet, and to everybody if the container's gateway is not this node, whose addresses are `own`.
fn comes_back(forward: &PortForward, interface: &Interface, own: &[IpAddr]) -> Vec<Value> {
    let address = interface.address.0;
    let mut what = vec![json!({"match": {"op": "in", "left": {"ct": {"key": "status"}}, "right": "dnat"}})];
    if interface.gateway.is_some_and(|gateway| own.contains(&gateway.0)) {
        let subnet = Subnet::around(interface.address, interface.prefix);
        let subnet = json!({"prefix": {"addr": subnet.base().to_string(), "len": subnet.prefix()}});
        what.push(equals(field(family(address), "saddr"), subnet));
    }
    what.extend([
        equals(field(family(address), "daddr"), address.to_string()),
        equals(field(forward.from.protocol.as_str(), "dport"), forward.to),
        json!({"masquerade": null}),
    ]);
    what
}

/// The file with the rules of a workload. Most workloads have none.
fn note(run_dir: &Path, leaf: &str) -> PathBuf {
    run_dir.join(NOTES).join(leaf)
}

/// The name depends on the run directory, because several agents may share a machine.
fn table(run_dir: &Path) -> String {
    format!("quorate_{}", short_hash(&run_dir.display().to_string()))
}

/// Removes the rules whose comment is one of `those`. Returns their number.
fn remove(run_dir: &Path, those: impl Fn(&str) -> bool) -> Result<usize, PortError> {
    let (table, rules) = (table(run_dir), listed(run_dir)?);
    let rules = rules.iter().filter(|rule| rule["comment"].as_str().is_some_and(&those));
    let delete = |rule: &Value| {
        let (chain, handle) = (&rule["chain"], &rule["handle"]);
        json!({"delete": {"rule": {"family": "inet", "table": table, "chain": chain, "handle": handle}}})
    };
    let orders: Vec<Value> = rules.map(delete).collect();
    if !orders.is_empty() {
        nft(&orders)?;
    }
    Ok(orders.len())
}

/// Returns the rules that the kernel has in this agent's table.
fn listed(run_dir: &Path) -> Result<Vec<Value>, PortError> {
    let table = table(run_dir);
    if !is_there(&table)? {
        return Ok(Vec::new());
    }
    let items = nft(&[json!({"list": {"table": {"family": "inet", "name": table}}})])?;
    Ok(items.into_iter().filter_map(|mut item| item.get_mut("rule").map(Value::take)).collect())
}

fn is_there(table: &str) -> Result<bool, PortError> {
    Ok(tables::exists(Family::Inet, table).step("ask the kernel for the tables of nftables")?)
}

pub(super) fn program() -> Result<PathBuf, PortError> {
    programs::find("nft").ok_or(PortError::NoNft)
}

/// Carries out all of `orders` or none, and returns the answer. Takes an instant, except with a ruleset of millions.
/// Gives up after [`WITHIN`].
pub(super) fn nft(orders: &[Value]) -> Result<Vec<Value>, PortError> {
    let mut command = Command::new(program()?);
    command.args(["--json", "--handle", "--file", "-"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().step("nft")?;
    // `nft` reads all input before it answers. If it closes the input early, its error output says why.
    let given = child.stdin.take().map(|mut it| it.write_all(json!({"nftables": orders}).to_string().as_bytes()));
    let ended = command::output(child, WITHIN).step("nft")?;
    if !ended.status.success() {
        let complaint = String::from_utf8_lossy(&ended.stderr);
        let line = complaint.lines().find(|line| !line.trim().is_empty()).unwrap_or("it failed and printed nothing");
        return Err(PortError::Nft(line.trim().to_owned()));
    }
    given.transpose().step("nft")?;
    if ended.stdout.is_empty() {
        return Ok(Vec::new());
    }
    let mut said: Value = serde_json::from_slice(&ended.stdout).step("cannot read the answer of nft")?;
    match said["nftables"].take() {
        Value::Array(items) => Ok(items),
        _ => Err(PortError::NoList),
    }
}
