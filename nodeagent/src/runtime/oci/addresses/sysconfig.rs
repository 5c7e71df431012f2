//! Edits the `ifcfg` files of Red Hat's network-scripts and of SUSE's wicked, and their files of routes. Both managers
//! leave an interface without such a file alone.

use super::family::{self, Family};
use super::files::{Files, block, matches, own_lines};
use super::ini;
use crate::network::layout::{Card, Route};

const RED_HAT: &str = "etc/sysconfig/network-scripts";
const SUSE: &str = "etc/sysconfig/network";

/// Returns the interfaces for which the system has settings of its own.
pub(super) fn write<'a>(files: &Files<'_>, cards: &'a [Card]) -> Vec<&'a str> {
    let mut claimed = Vec::new();
    for (card, folder) in cards.iter().flat_map(|card| [(card, RED_HAT), (card, SUSE)]) {
        let path = format!("{folder}/ifcfg-{}", card.name);
        if card.drops_other_addresses {
            let aliases = [format!("{path}:*"), format!("{path}-range*")].map(|pattern| files.glob(&pattern));
            aliases.iter().flatten().for_each(|alias| files.remove(alias));
        }
        let Some(text) = files.read(&path).filter(|_| files.may_change(&path)) else { continue };
        // Templates ask DHCP in both families, but a container takes no addresses beside its own.
        let families: Vec<Family> = match files.template_has(&path) {
            true => Family::BOTH.into(),
            false => {
                claimed.push(&*card.name);
                Family::BOTH.into_iter().filter(|it| it.is_given(card)).collect()
            }
        };
        if folder == RED_HAT {
            files.write(&path, 0o644, &network_scripts(card, &families, &text));
            Family::BOTH.into_iter().for_each(|family| write_script_routes(files, card, family));
        } else {
            files.write(&path, 0o644, &wicked(card, &families, &text));
            write_wicked_routes(files, card);
        }
    }
    claimed
}

fn network_scripts(card: &Card, families: &[Family], text: &str) -> String {
    // A clone has another MAC address, and ifup would write the old DNS servers into resolv.conf.
    let mut replaced = vec!["DEVICE", "HWADDR", "MACADDR", "DNS[0-9]"];
    if card.drops_other_addresses {
        replaced.extend(["IPADDR*", "IPV6ADDR*"]);
    }
    let mut ours = format!("DEVICE={}\n", card.name);
    if families.contains(&Family::V4) {
        replaced.extend([
            "BOOTPROTO",
            "IPADDR*",
            "PREFIX*",
            "NETMASK*",
            "BROADCAST*",
            "NETWORK",
            "GATEWAY*",
            "DEFROUTE",
        ]);
        ours += "BOOTPROTO=none\n";
        for (place, (address, prefix)) in Family::V4.addresses(card).enumerate() {
            let suffix = if place == 0 { String::new() } else { place.to_string() };
            ours += &format!("IPADDR{suffix}={address}\nPREFIX{suffix}={prefix}\n");
        }
        // /etc/sysconfig/network may name a gateway, or another device for it.
        ours += &match Family::V4.gateway(card) {
            Some(gateway) => format!("GATEWAY={gateway}\nGATEWAYDEV={}\n", card.name),
            None => "DEFROUTE=no\n".to_owned(),
        };
    }
    if families.contains(&Family::V6) {
        replaced.extend(["IPV6INIT", "IPV6ADDR*", "IPV6_AUTOCONF", "IPV6_DEFAULTGW", "DHCPV6C"]);
        ours += &format!("IPV6_AUTOCONF={}\n", if card.takes_router_routes { "yes" } else { "no" });
        let addresses: Vec<_> = Family::V6.addresses(card).map(|(it, prefix)| format!("{it}/{prefix}")).collect();
        if let Some((first, others)) = addresses.split_first() {
            ours += &format!("IPV6INIT=yes\nIPV6ADDR={first}\nIPV6ADDR_SECONDARIES=\"{}\"\n", others.join(" "));
        }
        ours.extend(Family::V6.gateway(card).map(|gateway| format!("IPV6_DEFAULTGW={gateway}%{}\n", card.name)));
    }
    without_variables(text, |name, _| replaced.iter().any(|pattern| matches(pattern, name))) + &block(&ours)
}

fn write_script_routes(files: &Files<'_>, card: &Card, family: Family) {
    let path = format!("{RED_HAT}/{}-{}", family.choose("route", "route6"), card.name);
    // The older form of the file has variables, and cannot be mixed with arguments of `ip route`.
    if files.read(&path).is_some_and(|text| text.contains("ADDRESS0=")) {
        return;
    }
    let is_needed = family.routes(card).any(|route| route.prefix != 0);
    let line = |route| format!("{} dev {}\n", family::route_arguments(route), card.name);
    write_routes(files, card, &path, &family.routes(card).filter(|_| is_needed).map(line).collect::<String>());
}

fn wicked(card: &Card, families: &[Family], text: &str) -> String {
    let kept = without_variables(text, |name, value| match name {
        "LLADDR" => true,
        "NETMASK" | "PREFIXLEN" | "BROADCAST" => families.contains(&Family::V4),
        _ => name.starts_with("IPADDR") && family::replaces_address(card, value),
    });
    let protocol = kept.lines().map(ini::setting).rfind(|(name, _)| *name == "BOOTPROTO").unwrap_or_default().1;
    let others = Family::BOTH.into_iter().filter(|family| !families.contains(family));
    let client = others.map(|it| it.choose("dhcp4", "dhcp6")).find(|it| ["dhcp", it].contains(&unquote(protocol)));
    let mut ours = String::new();
    for (place, (address, prefix)) in card.addresses.iter().enumerate() {
        ours += &format!("IPADDR_q{place}='{address}/{prefix}'\n");
    }
    let kept = without_variables(&kept, |name, _| name == "BOOTPROTO");
    format!("{kept}BOOTPROTO='{}'\n{}", client.unwrap_or("static"), block(&ours))
}

fn write_wicked_routes(files: &Files<'_>, card: &Card) {
    let line = |Route { to, prefix, via }: &Route| {
        let destination = if *prefix == 0 { "default".to_owned() } else { format!("{to}/{prefix}") };
        format!("{destination} {} - {}\n", via.map_or("-".to_owned(), |via| via.to_string()), card.name)
    };
    let path = format!("{SUSE}/ifroute-{}", card.name);
    write_routes(files, card, &path, &card.routes.iter().map(line).collect::<String>());
}

/// Puts `ours` into a file whose lines begin with a destination.
fn write_routes(files: &Files<'_>, card: &Card, path: &str, ours: &str) {
    let old = files.read(path).unwrap_or_default();
    let kept = own_lines(&old, |line| {
        let destination = line.split_whitespace().next().unwrap_or_default();
        line.contains("table ") || !family::replaces_route(card, destination, family::of_gateway(line))
    });
    if !(old.is_empty() && ours.is_empty()) {
        files.write(path, 0o644, &(block(ours) + &kept));
    }
}

/// Removes our block, and the variables that `is_replaced` selects by name and value.
fn without_variables(text: &str, is_replaced: impl Fn(&str, &str) -> bool) -> String {
    let mut is_in_value = false;
    own_lines(text, |line| {
        let (name, value) = ini::setting(line);
        let is_removed = is_in_value || is_replaced(name, unquote(value));
        // A value in quotes may have several lines.
        let quotes = line.split('#').next().unwrap_or_default().matches(['"', '\'']).count();
        is_in_value ^= is_removed && quotes % 2 == 1;
        !is_removed
    })
}

fn unquote(value: &str) -> &str {
    value.split_whitespace().next().unwrap_or_default().trim_matches(['"', '\''])
}
