//! Reads the network-scripts of the Red Hat family.

use super::super::original::{is_on, items};
use super::super::shell;
use super::{Profile, Texts, in_folder, is_backup, lines};

const FOLDER: &str = "etc/sysconfig/network-scripts";

pub fn profiles(files: &Texts) -> Vec<Profile> {
    let text_of = |path: &str| files.get(path).map_or("", String::as_str);
    let (mut profiles, common) = (Vec::new(), shell::variables(text_of("etc/sysconfig/network")));
    for (path, text) in in_folder(files, FOLDER, "") {
        let Some((_, name)) = path.split_once("/ifcfg-").filter(|_| !is_backup(path)) else { continue };
        let variables = shell::variables(text);
        let value = |key: &str| variables.get(key).map_or("", String::as_str);
        if value("ONBOOT") == "no" {
            continue;
        }
        let device = variables.get("DEVICE").map_or(name, String::as_str);
        let profile = Profile::named(&mut profiles, device, path);
        profile.addressing.asks_dhcp = value("BOOTPROTO").eq_ignore_ascii_case("dhcp");
        profile.addressing.has_automatic_ipv6 = is_on(value("IPV6_AUTOCONF")) || is_on(value("DHCPV6C"));
        for (key, text) in variables.iter().filter(|(_, text)| !text.is_empty()) {
            match key.trim_end_matches(|it: char| it.is_ascii_digit()) {
                "IPADDR" => {
                    let masks = ["PREFIX", "NETMASK"].map(|mask| value(&key.replace("IPADDR", mask)));
                    profile.add_address(text, masks.into_iter().find(|mask| !mask.is_empty()).unwrap_or_default());
                }
                "IPV6ADDR" | "IPV6ADDR_SECONDARIES" => {
                    items(text).for_each(|address| profile.add_address(address, "64"))
                }
                "GATEWAY" if value("DEFROUTE") != "no" => profile.add_gateway(text),
                "IPV6_DEFAULTGW" => profile.add_gateway(text),
                "MACADDR" => profile.assigned_mac.clone_from(text),
                "DNS" => profile.name_servers.push(text.clone()),
                _ => {}
            }
        }
        for routes in ["route", "route6"].map(|kind| format!("{FOLDER}/{kind}-{name}")) {
            lines(text_of(&routes)).for_each(|line| profile.add_route(&items(line).collect::<Vec<_>>()));
            profile.files.extend(files.contains_key(&routes).then_some(routes));
        }
        for (key, device_key) in [("GATEWAY", "GATEWAYDEV"), ("IPV6_DEFAULTGW", "IPV6_DEFAULTDEV")] {
            let Some(gateway) = common.get(key).filter(|_| value(key).is_empty()) else { continue };
            if common.get(device_key).map_or_else(|| reaches(profile, gateway), |it| it == device) {
                profile.add_gateway(gateway);
            }
        }
    }
    profiles
}

fn reaches(profile: &Profile, gateway: &str) -> bool {
    let mut subnets = profile
        .addressing
        .addresses
        .iter()
        .filter_map(|it| Some(cluster::Subnet::around(cluster::Address(it.ip), it.prefix?)));
    gateway.parse().is_ok_and(|gateway| subnets.any(|subnet| subnet.contains(cluster::Address(gateway))))
}
