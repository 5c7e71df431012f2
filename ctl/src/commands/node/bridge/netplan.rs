//! Rewrites the files of netplan so that a bridge takes over the addressing of a card. Each key moves within its file,
//! so the files override each other as before. A rewritten file loses its comments.

use std::path::Path;

use anyhow::{Result, anyhow};
use proto::manifest::yaml::{self, Key, Node, What};

use super::card::Card;
use super::plan::{BridgePlan, File, MTU_DEFAULT, Trial};
use crate::output::quoted;

/// Beginnings of the keys that move to the bridge. Source: `COMMON_LINK_HANDLERS` in `parse.c` of netplan 1.1.
const OF_THE_BRIDGE: [&str; 12] = [
    "accept-ra",
    "addresses",
    "critical",
    "dhcp",
    "gateway",
    "ipv6-",
    "link-local",
    "nameservers",
    "optional",
    "ra-overrides",
    "routes",
    "routing-policy",
];

/// Facts from systemd-networkd and the kernel that the files lack.
pub struct Context<'a> {
    /// The card's name in netplan.
    pub id: &'a str,
    /// The card's part of its DHCP client id. networkd derives it from the card's place in the machine.
    pub iaid: Option<u32>,
    pub has_other_cards: bool,
}

/// Returns the plan, or nothing if no file defines the card. `files` are in the order in which netplan reads them.
pub fn plan(files: &[File], context: &Context<'_>, card: &Card, bridge: &str) -> Result<Option<BridgePlan>> {
    let (mut plan, id) = (BridgePlan::default(), context.id);
    for file in files {
        let path = file.path.display();
        let documents = yaml::documents(file.text.trim_start_matches('\u{feff}'));
        let documents = documents.map_err(|error| anyhow!("{path}, line {}: {}", error.line, error.problem))?;
        let Some(mut root) = documents.into_iter().next() else { continue };
        let network = child(&mut root, "network");
        let defines = |section: &str, name: &str| network.get(section).and_then(|it| it.get(name)).is_some();
        if defines("bridges", bridge) {
            plan.obstacles.push(format!("{path} defines {bridge} already"));
        }
        let Some(section) = ["ethernets", "bonds", "vlans"].into_iter().find(|it| defines(it, id)) else { continue };
        let of_section = child(network, section).get("renderer").cloned();
        let port = child(child(network, section), id);
        let renderer = port.get("renderer").cloned().or(of_section);
        let moved: Vec<_> =
            entries(port).extract_if(.., |(key, _)| OF_THE_BRIDGE.iter().any(|it| key.text.starts_with(it))).collect();
        // Two cards of one switch in a bridge would make a loop.
        if may_match_others(port, card) {
            *child(child(port, "match"), "name") = text(&card.name);
            plan.obstacles
                .extend(context.has_other_cards.then(|| format!("{id} in {path} may match other interfaces too")));
        }
        let mtu = (card.mtu != MTU_DEFAULT).then(|| plain(card.mtu));
        if let Some(mtu) = &mtu {
            *child(port, "mtu") = mtu.clone();
        }

        let definition = child(child(network, "bridges"), bridge);
        if plan.files.is_empty() {
            *child(definition, "interfaces") = node(What::List(vec![text(id)]));
            *child(definition, "macaddress") = text(&card.mac);
            *child(child(definition, "parameters"), "stp") = plain(false);
            *child(child(definition, "parameters"), "forward-delay") = plain(0);
        }
        for (key, value) in [("mtu", mtu), ("renderer", renderer)] {
            if let Some(value) = value {
                *child(definition, key) = value;
            }
        }
        entries(definition).extend(moved);
        plan.files.push(File::new(&file.path, written(&root, 0).trim_start()));
    }
    if plan.files.is_empty() {
        return Ok(None);
    }
    if let Some(iaid) = context.iaid {
        let path = format!("/etc/systemd/network/10-netplan-{bridge}.network.d/client-id.conf");
        plan.files.insert(0, File::new(path, format!("[DHCPv4]\nIAID={iaid}\n")));
    }
    // A file in /run hides its namesake in /etc.
    let in_run =
        |file: &File| Some(File::new(Path::new("/run").join(file.path.strip_prefix("/etc").ok()?), &file.text));
    let apply = vec![vec!["netplan".to_owned(), "apply".to_owned()]];
    let files = plan.files.iter().filter_map(in_run).collect();
    plan.trial = Trial { files, start: apply.clone(), stop: Vec::new(), restore: apply };
    Ok(Some(plan))
}

/// Returns the IAID in a lease file of systemd-networkd, if its client id has one (RFC 4361, section 6.1).
pub fn iaid(lease: &str) -> Option<u32> {
    u32::from_str_radix(lease.lines().find_map(|line| line.strip_prefix("CLIENTID=ff"))?.get(..8)?, 16).ok()
}

fn may_match_others(port: &Node, card: &Card) -> bool {
    let is_exact =
        |it: &Node| it.get("macaddress").is_some() || it.get("name").and_then(Node::text) == Some(&card.name);
    port.get("set-name").is_none() && port.get("match").is_some_and(|it| !is_exact(it))
}

fn node(what: What) -> Node {
    Node { line: 0, what }
}

fn text(text: &str) -> Node {
    node(What::Scalar { text: text.to_owned(), plain: false })
}

fn plain(value: impl ToString) -> Node {
    node(What::Scalar { text: value.to_string(), plain: true })
}

/// Returns the entries of a map. Anything else becomes an empty map first.
fn entries(map: &mut Node) -> &mut Vec<(Key, Node)> {
    if !matches!(map.what, What::Map(_)) {
        map.what = What::Map(Vec::new());
    }
    let What::Map(entries) = &mut map.what else { unreachable!("it was made a map") };
    entries
}

/// Returns the value of `key`, which is added if it is missing.
fn child<'a>(map: &'a mut Node, key: &str) -> &'a mut Node {
    let entries = entries(map);
    let at = entries.iter().position(|(known, _)| known.text == key).unwrap_or(entries.len());
    if at == entries.len() {
        entries.push((Key { line: 0, text: key.to_owned() }, node(What::Map(Vec::new()))));
    }
    &mut entries[at].1
}

/// Returns the YAML that follows the colon of a key.
fn written(value: &Node, depth: usize) -> String {
    let indent = "  ".repeat(depth);
    let key = |key: &str| match key.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it)) {
        true => key.to_owned(),
        false => quoted(key),
    };
    match &value.what {
        What::Scalar { text, plain: true } if !text.contains('\n') && !text.ends_with(':') => format!(" {text}\n"),
        What::Scalar { text, .. } => format!(" {}\n", quoted(text)),
        What::List(items) if items.is_empty() => " []\n".to_owned(),
        What::Map(entries) if entries.is_empty() => " {}\n".to_owned(),
        What::List(items) => items
            .iter()
            .fold("\n".to_owned(), |all, item| format!("{all}{indent}- {}\n", written(item, depth + 1).trim())),
        What::Map(_) => value.entries().fold("\n".to_owned(), |all, (name, value)| {
            format!("{all}{indent}{}:{}", key(name), written(value, depth + 1))
        }),
    }
}
