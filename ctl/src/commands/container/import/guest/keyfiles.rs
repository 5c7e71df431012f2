//! Reads the files of systemd-networkd and NetworkManager, which have sections and keys.

use super::super::original::{is_on, items};
use super::{DhcpClient, Profile, Texts, in_folder, is_backup, is_default_route, lines};

/// A section's number in its file, and its name. Sections such as `Route` repeat.
type Section<'a> = (usize, &'a str);

/// Returns section, key and value of each line.
pub fn entries(text: &str) -> impl Iterator<Item = (Section<'_>, &str, &str)> {
    let mut section = (0, "");
    lines(text).filter_map(move |line| {
        if let Some(name) = line.strip_prefix('[') {
            section = (section.0 + 1, name.trim_end_matches(']'));
        }
        line.split_once('=').map(|(key, value)| (section, key.trim(), value.trim()))
    })
}

pub fn of_networkd(files: &Texts) -> Vec<Profile> {
    let profile = |(path, text)| {
        let mut profile = Profile::default();
        for (path, text) in [(path, text)].into_iter().chain(in_folder(files, &format!("{path}.d"), ".conf")) {
            profile.files.push(path.to_owned());
            read_network(text, &mut profile);
        }
        profile
    };
    in_folder(files, "etc/systemd/network", ".network").into_iter().map(profile).collect()
}

fn read_network(text: &str, profile: &mut Profile) {
    let is_other_route = |route| {
        entries(text).any(|(section, key, value)| {
            section == route && (key == "Table" || key == "Destination" && !is_default_route(value))
        })
    };
    for (section, key, value) in entries(text) {
        match (section.1, key) {
            ("Match", "Name") => profile.names.extend(items(value).map(str::to_owned)),
            ("Match", "MACAddress") => profile.mac = items(value).next().unwrap_or_default().to_owned(),
            ("Link", "MACAddress") => value.clone_into(&mut profile.assigned_mac),
            ("Network", "Address") if value.is_empty() => profile.addressing.addresses.clear(),
            ("Network" | "Address", "Address") => profile.add_address(value, ""),
            ("Network" | "Route", "Gateway") if !is_other_route(section) => profile.add_gateway(value),
            ("Network", "DNS") => profile.name_servers.extend(items(value).map(str::to_owned)),
            ("Network", "DHCP") => {
                let asks = |family| is_on(value) || value == "both" || value.ends_with(family);
                profile.addressing.asks_dhcp = asks("v4");
                profile.addressing.has_automatic_ipv6 |= asks("v6");
            }
            ("Network", "IPv6AcceptRA") => profile.addressing.has_automatic_ipv6 = is_on(value),
            ("DHCP" | "DHCPv4", "ClientIdentifier") => {
                profile.client = if value == "mac" { DhcpClient::SendsMac } else { DhcpClient::Unknown }
            }
            _ => {}
        }
    }
}

/// Returns the profiles that start by themselves, those with the highest priority first.
pub fn of_network_manager(files: &Texts) -> Vec<Profile> {
    fn option<'a>(text: &'a str, name: &str) -> &'a str {
        entries(text).find(|(section, key, _)| section.1 == "connection" && *key == name).map_or("", |it| it.2)
    }
    let mut files = in_folder(files, "etc/NetworkManager/system-connections", "");
    files.retain(|(path, text)| {
        !is_backup(path) && option(text, "type").contains("eth") && option(text, "autoconnect") != "false"
    });
    files.sort_by_key(|(_, text)| std::cmp::Reverse(option(text, "autoconnect-priority").parse().unwrap_or(0)));
    files.into_iter().map(|(path, text)| connection(path, text)).collect()
}

fn connection(path: &str, text: &str) -> Profile {
    let mut profile = Profile { files: vec![path.to_owned()], ..Profile::default() };
    for ((_, section), key, value) in entries(text) {
        let mut parts = items(value);
        let [first, second] = [parts.next(), parts.next()].map(Option::unwrap_or_default);
        match (section, key.trim_end_matches(|it: char| it.is_ascii_digit())) {
            ("connection", "interface-name") => profile.names.push(value.to_owned()),
            ("ethernet" | "802-3-ethernet", "mac-address") => value.clone_into(&mut profile.mac),
            ("ethernet" | "802-3-ethernet", "cloned-mac-address") => value.clone_into(&mut profile.assigned_mac),
            ("ipv4", "method") => profile.addressing.asks_dhcp = value == "auto",
            ("ipv6", "method") => profile.addressing.has_automatic_ipv6 = ["auto", "dhcp"].contains(&value),
            ("ipv4", "dhcp-client-id") if value == "mac" => profile.client = DhcpClient::SendsMac,
            ("ipv4" | "ipv6", "address" | "addresses") => {
                profile.add_address(first, "");
                profile.add_gateway(second);
            }
            ("ipv4" | "ipv6", "gateway") => profile.add_gateway(value),
            ("ipv4" | "ipv6", "route") if is_default_route(first) => profile.add_gateway(second),
            ("ipv4" | "ipv6", "dns-search") => profile.search_domains.extend(items(value).map(str::to_owned)),
            ("ipv4" | "ipv6", "dns") => profile.name_servers.extend(items(value).map(str::to_owned)),
            _ => {}
        }
    }
    profile
}
