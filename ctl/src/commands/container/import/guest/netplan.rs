//! Reads /etc/netplan. A later file adds to the lists of an earlier one, and replaces its other values.

use std::collections::BTreeMap;

use proto::manifest::yaml::{self, Node};

use super::super::incus::{list, text_of};
use super::super::original::is_on;
use super::{DhcpClient, Profile, Texts, in_folder, is_default_route};

pub fn profiles(files: &Texts) -> Vec<Profile> {
    let mut profiles = BTreeMap::<String, Profile>::new();
    for (path, text) in in_folder(files, "etc/netplan", ".yaml") {
        let documents = yaml::documents(text).unwrap_or_default();
        for (id, settings) in
            documents.iter().filter_map(|it| it.get("network")?.get("ethernets")).flat_map(Node::entries)
        {
            let profile = profiles
                .entry(id.to_owned())
                .or_insert_with(|| Profile { names: vec![id.to_owned()], ..Profile::default() });
            profile.files.push(path.to_owned());
            settings.entries().for_each(|(key, value)| read(key, value, profile));
        }
    }
    profiles.into_values().collect()
}

fn read(key: &str, value: &Node, profile: &mut Profile) {
    let text = value.text().unwrap_or_default();
    match key {
        "match" => {
            profile.names = Vec::from_iter(value.get("name").and_then(Node::text).map(str::to_owned));
            profile.mac = text_of(value, "macaddress").to_owned();
        }
        "macaddress" => text.clone_into(&mut profile.assigned_mac),
        "dhcp4" => profile.addressing.asks_dhcp = is_on(text),
        "dhcp6" | "accept-ra" => profile.addressing.has_automatic_ipv6 |= is_on(text),
        "dhcp-identifier" => profile.client = if text == "mac" { DhcpClient::SendsMac } else { DhcpClient::Unknown },
        "addresses" => {
            // An address with options is the key of a map.
            let addresses =
                list(Some(value)).iter().filter_map(|it| it.text().or_else(|| Some(it.entries().next()?.0)));
            addresses.for_each(|address| profile.add_address(address, ""));
        }
        "gateway4" | "gateway6" => profile.add_gateway(text),
        "routes" => {
            let routes =
                list(Some(value)).iter().filter(|it| is_default_route(text_of(it, "to")) && it.get("table").is_none());
            routes.for_each(|route| profile.add_gateway(text_of(route, "via")));
        }
        "nameservers" => {
            profile.name_servers.extend(list(value.get("addresses")).iter().filter_map(Node::text).map(str::to_owned))
        }
        _ => {}
    }
}
