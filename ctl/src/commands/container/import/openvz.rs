//! Reads `vps.conf`, the settings of a container of OpenVZ. Meanings and units are those of vzctl.

use super::original::{
    Address, Addressing, Interface, Limit, NO_COUNTERPART, NO_DEVICES, NO_HOOKS, NO_MOUNTS, NO_SWAP, Original, Texts,
    Weight, is_on, items,
};
use super::shell;
use crate::args;

/// The interface through which the host routes. It has no MAC address and no neighbours.
pub const VENET: &str = "venet0";
/// Settings that say nothing about how the container runs here.
const MEANINGLESS: [&str; 9] =
    ["VE_ROOT", "VE_PRIVATE", "VE_LAYOUT", "OSTEMPLATE", "ORIGIN_SAMPLE", "ONBOOT", "VEID", "UUID", "NAME"];
/// Values that mean no limit. The numbers are the largest on hosts with 64 and 32 bits.
const UNLIMITED: [&str; 5] = ["", "0", "unlimited", "9223372036854775807", "2147483647"];
const PAGE: u64 = 4 << 10;

pub fn read(text: &str, files: &Texts, original: &mut Original) {
    original.has_settings = true;
    let settings = shell::variables(text);
    let has_quota = settings.get("DISK_QUOTA").is_none_or(|value| is_on(value));
    for (key, value) in &settings {
        let limit = value.rsplit(':').next().unwrap_or_default();
        let list = || items(value).filter(|item| *item != "inherit").map(str::to_owned).collect();
        match key.as_str() {
            key if MEANINGLESS.contains(&key) || value.is_empty() => {}
            "HOSTNAME" => value.clone_into(&mut original.host_name),
            "DESCRIPTION" => original.annotate("description", value),
            "NAMESERVER" => original.name_servers = list(),
            "SEARCHDOMAIN" => original.search_domains = list(),
            "IP_ADDRESS" => venet(value, original),
            "NETIF" => value.split_terminator(';').for_each(|text| veth(text, original)),
            "DEVNODES" => items(value)
                .filter_map(|node| node.split(':').next())
                .for_each(|node| original.use_device(key, &format!("/dev/{node}"))),
            "DEVICES" => items(value)
                .map(|device| device.rsplit_once(':').map_or(device, |it| it.0))
                .for_each(|device| original.use_device(key, &device.replacen(':', " ", 1))),
            "NETDEV" | "PCI" => original.lose(Weight::Breaks, key, value, NO_DEVICES),
            "FEATURES" if value.contains("nfs:on") => original.lose(Weight::Breaks, key, value, NO_MOUNTS),
            "FEATURES" | "CAPABILITY" | "BINDMOUNT" => original.lose(Weight::Changes, key, value, NO_COUNTERPART),
            _ if UNLIMITED.contains(&limit) => {}
            "PHYSPAGES" => original.memory_bytes = Limit::new(value, bytes(limit, PAGE)),
            // Before VSwap this was the limit of memory. PHYSPAGES sorts before it.
            "PRIVVMPAGES" if original.memory_bytes == Limit::None => {
                original.memory_bytes = Limit::new(value, bytes(limit, PAGE))
            }
            "SWAPPAGES" => original.lose(Weight::Minor, key, value, NO_SWAP),
            "DISKSPACE" if has_quota => original.disk_bytes = Limit::new(value, bytes(limit, 1 << 10)),
            "DISKSPACE" | "DISK_QUOTA" => {}
            "CPUS" => original.cpu_millis.tighten(Limit::new(value, args::cpu_millis(value).ok())),
            "CPULIMIT" => {
                let percent = value.trim_end_matches('%').parse::<u32>().ok();
                original.cpu_millis.tighten(Limit::new(value, percent.map(|percent| u64::from(percent) * 10)));
            }
            "NUMPROC" => original.processes = Limit::new(value, limit.parse().ok()),
            _ => original.lose(Weight::Minor, key, value, NO_COUNTERPART),
        }
    }
    // vps.mount is the usual place for bind mounts.
    for script in files.keys().filter(|path| path.starts_with("etc/vzdump/vps.") && !path.ends_with(".conf")) {
        original.lose(Weight::Breaks, "script", script, &format!("{NO_HOOKS}; --folder replaces a bind mount"));
    }
}

/// Reads a size that has a suffix, or else counts in `unit`.
fn bytes(limit: &str, unit: u64) -> Option<u64> {
    let (number, unit) = limit.strip_suffix(['p', 'P']).map_or((limit, unit), |pages| (pages, PAGE));
    match number.parse::<u64>() {
        Ok(number) => number.checked_mul(unit),
        Err(_) => args::bytes(&format!("{}iB", limit.trim_end_matches(['b', 'B']))).or(args::bytes(limit)).ok(),
    }
}

fn venet(list: &str, original: &mut Original) {
    let addresses = items(list).filter_map(|text| original.parse::<Address>("IP_ADDRESS", text));
    let addresses = addresses.map(|address| Address { prefix: None, ..address }).collect();
    let addressing = Addressing { addresses, ..Addressing::default() };
    original.interfaces.push(Interface { name: VENET.to_owned(), is_routed: true, addressing, ..Interface::default() });
}

fn veth(text: &str, original: &mut Original) {
    let mut interface = Interface::default();
    let addressing = &mut interface.addressing;
    for (key, value) in text.split(',').filter_map(|part| part.split_once('=')).filter(|(_, value)| !value.is_empty()) {
        match key.trim() {
            "ifname" => value.clone_into(&mut interface.name),
            "bridge" | "network" => value.clone_into(&mut interface.bridge),
            "mac" => interface.mac = value.to_lowercase(),
            "ip" | "ip6" => {
                addressing.addresses.extend(items(value).filter_map(|it| original.parse::<Address>("NETIF", it)))
            }
            "gw" | "gw6" => addressing.gateways.extend(original.parse::<std::net::IpAddr>("NETIF", value)),
            "dhcp" => addressing.asks_dhcp = is_on(value),
            "dhcp6" => addressing.has_automatic_ipv6 = is_on(value),
            "host_ifname" | "host_mac" | "configure" => {}
            key => original.lose(Weight::Minor, &format!("NETIF {key}"), value, NO_COUNTERPART),
        }
    }
    original.interfaces.push(interface);
}
