//! Writes a file for each interface for systemd-networkd, which uses only the first file that matches. So ours repeats
//! the other settings of the file that it hides, with those of its drop-ins. The system's files change only in
//! a copy, which loses their addresses.

use std::collections::BTreeMap;

use super::family::{self, Family};
use super::files::{Files, matches, own_lines, split};
use super::ini::{self, Section};
use crate::network::layout::{Card, Route};

const FOLDER: &str = "etc/systemd/network";

pub(super) struct Networks<'a> {
    files: &'a Files<'a>,
    cards: &'a [Card],
    /// The file that networkd would use without ours, by the name of the interface.
    hidden: BTreeMap<&'a str, Network>,
}

struct Network {
    path: String,
    /// It includes the drop-ins.
    text: String,
    is_of_template: bool,
}

impl<'a> Networks<'a> {
    pub fn read(files: &'a Files<'a>, cards: &'a [Card], macs: &BTreeMap<String, String>) -> Networks<'a> {
        let mut hidden = BTreeMap::new();
        for path in files.glob(&format!("{FOLDER}/*.network")).iter().filter(|it| !it.contains("-quorate-")) {
            let parts = [vec![path.clone()], files.glob(&format!("{path}.d/*.conf"))].concat();
            let text = parts.iter().filter_map(|part| files.read(part)).collect::<Vec<_>>().join("\n");
            let is_of_template = parts.iter().all(|part| files.is_of_template(part));
            let sections = ini::parse(&text);
            for card in cards.iter().filter(|card| applies(&sections, &card.name, macs.get(&card.name))) {
                let network = || Network { path: path.clone(), text: text.clone(), is_of_template };
                hidden.entry(&*card.name).or_insert_with(network);
            }
        }
        Networks { files, cards, hidden }
    }

    /// Removes the fixed addresses from the system's files, from which each start would copy the further ones.
    pub fn drop_addresses(&self) {
        for Network { path, .. } in self.hidden.values() {
            for part in [vec![path.clone()], self.files.glob(&format!("{path}.d/*.conf"))].concat() {
                let mut sections = ini::parse(&self.files.read(&part).unwrap_or_default());
                let has_address =
                    |it: &Section| ["Network", "Address"].contains(&&*it.name) && it.value("Address").is_some();
                if !sections.iter().any(has_address) {
                    continue;
                }
                sections.retain(|section| section.name != "Address");
                for section in sections.iter_mut().filter(|section| section.name == "Network") {
                    section.body = own_lines(&section.body, |line| ini::setting(line).0 != "Address");
                }
                self.files.overwrite(&part, 0o644, &sections.iter().map(Section::text).collect::<String>());
            }
        }
    }

    /// Returns the interfaces for which the system has settings of its own.
    pub fn claimed(&self) -> Vec<&'a str> {
        self.hidden.iter().filter(|(_, network)| !network.is_of_template).map(|(name, _)| *name).collect()
    }

    /// Whether the system has settings that networkd prefers to those which netplan generates.
    pub fn precedes_netplan(&self, card: &Card) -> bool {
        let path = self.path(card);
        !self.files.may_change(&path)
            || self.files.has(&format!("{path}.d"))
            || self.hidden.get(&*card.name).is_some_and(|network| split(&network.path).1 < "10-netplan-")
    }

    pub fn write(&self, claimed: &[&str], in_netplan: &[&str], servers: &[&str]) {
        if !self.files.has("etc/systemd") {
            return;
        }
        let template_has_netplan = self.files.glob("etc/netplan/*.yaml").iter().any(|it| self.files.template_has(it));
        let mut paths = Vec::new();
        for card in self.cards.iter().filter(|card| !in_netplan.contains(&&*card.name)) {
            let (path, hidden) = (self.path(card), self.hidden.get(&*card.name));
            let is_in_use = hidden.is_some() || template_has_netplan || self.precedes_netplan(card);
            if is_in_use || !claimed.contains(&&*card.name) {
                self.files.write(&path, 0o644, &render(card, hidden, servers));
                paths.push(path);
            }
        }
        self.files.remove_others(&format!("{FOLDER}/0*-quorate-*.network"), &paths);
    }

    /// Returns a path that sorts before the system's file. An earlier file that was not imported is meant to win.
    fn path(&self, card: &Card) -> String {
        let [usual, early] = ["05", "0"].map(|rank| format!("{FOLDER}/{rank}-quorate-{}.network", card.name));
        let is_late =
            |hidden: &Network| hidden.path < usual && (self.files.may_change(&hidden.path) || self.files.has(&early));
        if self.hidden.get(&*card.name).is_some_and(is_late) { early } else { usual }
    }
}

/// Whether a file matches a container's interface. A condition that is unknown here counts as not met.
fn applies(sections: &[Section], name: &str, mac: Option<&String>) -> bool {
    let mut conditions: BTreeMap<&str, bool> = BTreeMap::new();
    for (key, value) in sections.iter().filter(|section| section.name == "Match").flat_map(Section::settings) {
        let (facts, value): (&[&str], String) = match key {
            "Name" => (&[name], value.to_owned()),
            "MACAddress" => (&[mac.map_or("", String::as_str)], value.to_lowercase().replace('-', ":")),
            "Type" => (&["ether"], value.to_owned()),
            "Kind" | "Driver" => (&["veth"], value.to_owned()),
            "Virtualization" => (&["container", "lxc", "yes", "true"], value.to_owned()),
            _ => return false,
        };
        let mut patterns = value.trim_start_matches('!').split_whitespace();
        let is_listed = patterns.any(|pattern| facts.iter().any(|fact| matches(pattern, fact)));
        if value.starts_with('!') && is_listed {
            return false;
        }
        *conditions.entry(key).or_default() |= is_listed || value.starts_with('!');
    }
    !conditions.is_empty() && conditions.values().all(|is_met| *is_met)
}

fn render(card: &Card, hidden: Option<&Network>, servers: &[&str]) -> String {
    let sections = ini::parse(hidden.map_or("", |network| &network.text));
    let is_own = hidden.is_some_and(|network| !network.is_of_template);
    let setting = |key| ini::value(&sections, "Network", key).filter(|_| is_own);
    let keeps_dhcp = |family: &Family| {
        let spellings = ["yes", "true", "on", "1", "both", family.choose("ipv4", "ipv6"), family.choose("v4", "v6")];
        !family.is_given(card) && setting("DHCP").is_some_and(|value| spellings.contains(&value))
    };
    let dhcp = Family::BOTH.into_iter().find(keeps_dhcp).map_or("no", |family| family.choose("ipv4", "ipv6"));
    let mut ours = format!("[Network]\nDHCP={dhcp}\nKeepConfiguration=static\n");
    ours.extend(card.addresses.iter().map(|(address, prefix)| format!("Address={address}/{prefix}\n")));
    // The search list of an interface counts only with servers of that interface.
    if setting("DNS").or(setting("Domains")).is_some() {
        ours += &format!("DNS={}\n", servers.join(" "));
    }
    if card.takes_router_routes {
        ours += "IPv6AcceptRA=yes\n\n[IPv6AcceptRA]\nUseAutonomousPrefix=no\nDHCPv6Client=no\n";
    } else if !is_own || Family::V6.is_given(card) {
        ours += "IPv6AcceptRA=no\n";
    }
    for Route { to, prefix, via } in &card.routes {
        ours += "\n[Route]\n";
        ours.extend((*prefix != 0 || via.is_none()).then(|| format!("Destination={to}/{prefix}\n")));
        ours += &via.map_or("Scope=link\n".to_owned(), |via| format!("Gateway={via}\n"));
    }
    let origin = hidden.map(|network| format!("# Each start copies the other settings from /{}.\n", network.path));
    let kept: String = sections.into_iter().filter_map(|section| keep(card, section)).collect();
    format!("{}[Match]\nName={}\n\n{kept}{ours}", origin.unwrap_or_default(), card.name)
}

/// Returns what stays of a section of the system's file.
fn keep(card: &Card, mut section: Section) -> Option<String> {
    match &*section.name {
        "" | "Match" => return None,
        "Link" => section.body = own_lines(&section.body, |line| ini::setting(line).0 != "MACAddress"),
        // An address with a label is an alias.
        "Address" if section.value("Label").is_none() && family::replaces_address(card, section.value("Address")?) => {
            return None;
        }
        "Route" => {
            let family = family::of_gateway(section.value("Gateway").unwrap_or_default());
            let is_main = section.value("Table").is_none_or(|table| ["main", "254"].contains(&table));
            if is_main && family::replaces_route(card, section.value("Destination").unwrap_or("default"), family) {
                return None;
            }
            if let Some(gateway) = Family::V4.gateway(card) {
                section.body = section.body.replace("_dhcp4", &gateway.to_string());
            }
        }
        "Network" => {
            section.body = own_lines(&section.body, |line| match ini::setting(line) {
                ("Address" | "Gateway", address) => !family::replaces_address(card, address),
                (key, _) => !["DHCP", "DNS"].contains(&key),
            });
        }
        _ => {}
    }
    section.settings().next()?;
    Some(format!("{}\n\n", section.text().trim_end()))
}
