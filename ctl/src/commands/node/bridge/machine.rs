//! Reads this machine's interfaces and network configuration, and finds out which manager's plan fits. Changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::card::{self, Card};
use super::plan::{BridgePlan, File, mentions};
use super::{by_hand, ifupdown, netplan};

const CLOUD_INIT: &str = "/etc/cloud/cloud.cfg.d";

/// Runs a program, and returns what it has printed.
pub fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let ended = Command::new(program).args(arguments).output().with_context(|| format!("run `{program}`"))?;
    ensure!(ended.status.success(), "`{program}` has failed: {}", String::from_utf8_lossy(&ended.stderr).trim());
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

pub fn cards() -> Result<Vec<Card>> {
    let addresses = output("ip", &["-json", "-details", "address"])?;
    let routes = output("ip", &["-json", "route", "show", "table", "all"])?;
    let resolver =
        fs::read_to_string("/run/systemd/resolve/resolv.conf").unwrap_or_else(|_| text_of("/etc/resolv.conf"));
    card::parse(&addresses, &routes, &resolver).context("read the output of `ip`")
}

pub fn plan(cards: &[Card], card: &Card, bridge: &str) -> Result<BridgePlan> {
    let name = &card.name;
    let mut plan = of_its_manager(cards, card, bridge)?;
    let is_generated = |file: &File| file.path.to_string_lossy().contains("cloud-init");
    if plan.files.iter().any(is_generated) && Path::new(CLOUD_INIT).exists() {
        let text = "# Keeps cloud-init from overwriting the bridge.\nnetwork: {config: disabled}\n";
        plan.files.insert(0, File::new(format!("{CLOUD_INIT}/99-quorate-bridge.cfg"), text));
    }
    let obstacles = &mut plan.obstacles;
    obstacles.extend(card.kind().map(|kind| format!("{name} is a {kind} interface, not a physical one")));
    let above = cards.iter().filter(|other| other.link.as_ref() == Some(name));
    obstacles.extend(above.map(|other| format!("{} is built on {name}", other.name)));
    let elsewhere = plan.files.iter().filter(|file| !file.path.starts_with("/etc"));
    obstacles.extend(elsewhere.map(|file| format!("{} is outside of /etc", file.path.display())));
    let bound = settings_by_interface().into_iter().filter(|(_, text)| mentions(text, name) && !mentions(text, bridge));
    obstacles.extend(bound.map(|(place, _)| format!("{place} names {name}; add the same for {bridge}")));
    if !Path::new("/run/systemd/system").exists() {
        obstacles.push("this machine does not run systemd".to_owned());
    }
    Ok(plan)
}

fn of_its_manager(cards: &[Card], card: &Card, bridge: &str) -> Result<BridgePlan> {
    let state = |folder: &str, key: &str| {
        text_of(format!("{folder}/{}", card.index)).lines().find_map(|line| line.strip_prefix(key).map(str::to_owned))
    };
    if let Some(network_file) = state("/run/systemd/netif/links", "NETWORK_FILE=") {
        let iaid = netplan::iaid(&text_of(format!("/run/systemd/netif/leases/{}", card.index)));
        let id = network_file.strip_circumfix("/run/systemd/network/10-netplan-", ".network");
        let has_other_cards =
            cards.iter().any(|it| it.index != card.index && it.link_type == "ether" && it.kind().is_none());
        if let Some(id) = id
            && let Some(mut plan) =
                netplan::plan(&netplan_files()?, &netplan::Context { id, iaid, has_other_cards }, card, bridge)?
        {
            let drop_ins = list(Path::new(&format!("/etc/systemd/network/10-netplan-{id}.network.d")));
            plan.obstacles.extend(drop_ins.iter().map(|it| format!("{} must be adapted by hand", it.display())));
            return Ok(plan);
        }
        return Ok(by_hand::networkd(card, bridge, iaid));
    }
    if text_of("/run/network/ifstate").lines().any(|line| line == format!("{0}={0}", card.name))
        && let Some(mut plan) = ifupdown::plan(&ifupdown_files()?, card, bridge)
    {
        if !Path::new("/etc/network/if-pre-up.d/bridge").exists() {
            plan.obstacles.push("bridge-utils is missing; run `apt install bridge-utils`".to_owned());
        }
        return Ok(plan);
    }
    Ok(match state("/run/NetworkManager/devices", "connection-uuid=") {
        Some(connection) => by_hand::network_manager(card, bridge, &connection),
        None => by_hand::unknown_manager(card, bridge),
    })
}

fn ifupdown_files() -> Result<Vec<File>> {
    let (mut files, mut left) = (Vec::<File>::new(), vec![PathBuf::from("/etc/network/interfaces")]);
    while let Some(path) = left.pop() {
        if files.iter().all(|file| file.path.canonicalize().ok() != path.canonicalize().ok()) {
            let file = read(path)?;
            left.extend(ifupdown::included(&file, list));
            files.push(file);
        }
    }
    Ok(files)
}

fn netplan_files() -> Result<Vec<File>> {
    let paths = ["/lib/netplan", "/etc/netplan", "/run/netplan"].into_iter().flat_map(|folder| list(Path::new(folder)));
    let by_name: BTreeMap<String, PathBuf> =
        paths.filter_map(|path| Some((path.file_name()?.to_str()?.to_owned(), path))).collect();
    let is_read = |name: &str| name.ends_with(".yaml") && !name.starts_with('.');
    by_name.into_iter().filter(|(name, _)| is_read(name)).map(|(_, path)| read(path)).collect()
}

/// Returns the places, with their texts, whose settings for a card would not hold for the bridge.
fn settings_by_interface() -> Vec<(String, String)> {
    let firewalls = [("nft", &["list", "ruleset"][..]), ("iptables-save", &[]), ("ip6tables-save", &[])];
    let rules = firewalls.iter().filter_map(|(program, arguments)| output(program, arguments).ok()).collect();
    let files = ["/etc/dhcpcd.conf", "/etc/dhcp/dhclient.conf", "/etc/sysctl.conf"].map(PathBuf::from);
    let files = files.into_iter().chain(list(Path::new("/etc/sysctl.d")));
    files.map(|path| (path.display().to_string(), text_of(path))).chain([("the firewall".to_owned(), rules)]).collect()
}

/// Whether the agent of this machine has containers.
pub fn runs_containers() -> bool {
    let status = output("quorate-agent", &["status", "--json"]).unwrap_or_default();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
    status["containers"].as_array().is_some_and(|containers| !containers.is_empty())
}

fn read(path: PathBuf) -> Result<File> {
    Ok(File { text: fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?, path })
}

/// Returns an empty text for a file that cannot be read.
fn text_of(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

pub fn list(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).filter(|it| it.is_file()).collect()
}
