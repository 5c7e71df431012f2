//! Adds a last file to those of netplan, which merges them all. It joins lists instead of replacing them, so old
//! addresses, gateways and DNS servers are removed from imported files.
//! An interface that only the template describes is left to our file for networkd, which hides netplan's.

use std::collections::BTreeMap;

use super::family::{self, Family};
use super::files::{Files, matches};
use super::yaml::{Node, quote};
use crate::network::layout::{Card, Route};

const PATH: &str = "etc/netplan/zz-quorate.yaml";

/// Returns the interfaces that netplan sets up.
pub(super) fn write<'a>(
    files: &Files<'_>,
    cards: &[&'a Card],
    macs: &BTreeMap<String, String>,
    servers: &[&str],
) -> Vec<&'a str> {
    let is_installed = files.has("usr/sbin/netplan") || files.has("usr/libexec/netplan/generate");
    let paths = files.glob("etc/netplan/*.yaml").into_iter().filter(|path| is_installed && path != PATH);
    let documents: Vec<(Node, String)> =
        paths.filter_map(|path| Some((Node::parse(&files.read(&path)?)?, path))).collect();
    let own = documents.iter().filter(|(_, path)| !files.is_of_template(path));
    let mut described: Vec<(&str, &Card)> = Vec::new();
    for (id, definition) in own.filter_map(|(it, _)| it.get("network")?.get("ethernets")).flat_map(Node::entries) {
        let is_new = |card: &Card| described.iter().all(|(other_id, other)| other_id != id && other.name != card.name);
        if let Some(card) =
            cards.iter().find(|card| is_new(card) && describes(id, definition, &card.name, macs.get(&card.name)))
        {
            described.push((id, card));
        }
    }
    let edit = |(document, path): &(Node, String)| {
        let mut edited = document.clone();
        for (id, card) in &described {
            let definition = edited.get_mut("network").and_then(|it| it.get_mut("ethernets")?.get_mut(id));
            if let Some(Node::Map(settings)) = definition {
                settings.retain_mut(|(key, value)| keep(card, key, value));
            }
        }
        (edited != *document).then(|| (edited, path.clone()))
    };
    let (edits, refused): (Vec<_>, Vec<_>) = documents.iter().filter_map(edit).partition(|it| files.may_change(&it.1));
    // Addresses that our file for networkd has hidden so far must not come back.
    if !refused.is_empty() && !files.has(PATH) {
        described.clear();
    }
    if described.is_empty() {
        files.remove_others(PATH, &[]);
    } else if files.may_change(PATH) {
        let definitions: String = described.iter().map(|(id, card)| render(id, card, servers)).collect();
        files.write(PATH, 0o600, &format!("network:\n  version: 2\n  ethernets:\n{definitions}"));
        for (edited, path) in &edits {
            files.overwrite(path, 0o600, &format!("# The addresses are in /{PATH}.\n{}", edited.document()));
        }
    }
    described.iter().map(|(_, card)| &*card.name).collect()
}

fn describes(id: &str, definition: &Node, name: &str, mac: Option<&String>) -> bool {
    let pattern = definition.get("set-name").or_else(|| definition.get("match")?.get("name"));
    let bound = definition.get("match").and_then(|conditions| conditions.get("macaddress"));
    matches(pattern.map_or(id, Node::text), name)
        || bound.zip(mac).is_some_and(|(bound, mac)| bound.text().eq_ignore_ascii_case(mac))
}

/// Removes what we replace from a setting, and returns whether the setting stays.
fn keep(card: &Card, key: &str, value: &mut Node) -> bool {
    match (key, value) {
        ("macaddress", _) => false,
        ("gateway4" | "gateway6", gateway) => !family::replaces_address(card, gateway.text()),
        ("addresses", Node::List(addresses)) => {
            addresses.retain(|address| match address.entries() {
                _ if card.drops_other_addresses => false,
                [(address, options)] => options.get("label").is_some() || !family::replaces_address(card, address),
                _ => !family::replaces_address(card, address.text()),
            });
            !addresses.is_empty()
        }
        ("routes", Node::List(routes)) => {
            routes.retain(|route| {
                let [to, via, table] = ["to", "via", "table"].map(|key| route.get(key).map_or("", Node::text));
                !(["", "254"].contains(&table) && family::replaces_route(card, to, family::of_gateway(via)))
            });
            !routes.is_empty()
        }
        ("nameservers", Node::Map(settings)) => {
            settings.retain(|(key, _)| key != "addresses");
            !settings.is_empty()
        }
        // A clone has another MAC address, and a pattern would give the address to several interfaces.
        ("match", conditions) => {
            *conditions = Node::Map(vec![("name".to_owned(), Node::Text(card.name.clone()))]);
            true
        }
        _ => true,
    }
}

fn render(id: &str, card: &Card, servers: &[&str]) -> String {
    let mut text = format!("    {}:\n", quote(id));
    text.extend(Family::given(card).map(|family| format!("      dhcp{}: false\n", family.choose(4, 6))));
    if Family::V6.is_given(card) {
        text += &format!("      accept-ra: {}\n", card.takes_router_routes);
    }
    text += "      addresses:\n";
    text.extend(card.addresses.iter().map(|(address, prefix)| format!("        - \"{address}/{prefix}\"\n")));
    text += &format!("      nameservers:\n        addresses: {}\n", serde_json::Value::from(servers));
    text.extend((!card.routes.is_empty()).then_some("      routes:\n"));
    for Route { to, prefix, via } in &card.routes {
        let next_hop = via.map_or("scope: link".to_owned(), |via| format!("via: \"{via}\""));
        text += &format!("        - {{to: \"{to}/{prefix}\", {next_hop}}}\n");
    }
    text
}
