//! Completes the description of the original from the system's own files: addresses, DNS servers and mounts. The
//! product's settings come first, and what the files say against them is listed. Only a MAC address that is set inside
//! wins, as it did on the old host.

mod ifupdown;
mod netplan;
mod keyfiles;
mod ifcfg;
mod dhclient;

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::openvz::VENET;
use super::original::{Address, Addressing, Interface, NO_MOUNTS, Original, Texts, Weight, items};

/// Beginnings of the paths that are read.
const WANTED: [&str; 13] = [
    "etc/network/",
    "etc/netplan/",
    "etc/systemd/network/",
    "etc/NetworkManager/system-connections/",
    "etc/sysconfig/network",
    "etc/conf.d/net",
    "etc/config/network",
    "etc/dhcpcd.conf",
    "etc/dhcp/dhclient.conf",
    "var/lib/dhcp/dhclient",
    "etc/resolv.conf",
    "etc/fstab",
    "etc/inittab",
];
/// The files of wicked, netifrc and OpenWrt, which are not interpreted.
const FOREIGN: [&str; 3] = ["etc/sysconfig/network/ifcfg-e", "etc/conf.d/net", "etc/config/network"];
const SHARES: [&str; 6] = ["nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph"];

/// The settings of one network manager for the interfaces that it matches.
#[derive(Debug, Default)]
struct Profile {
    /// A name may end with `*`. Without names it matches all.
    names: Vec<String>,
    /// It matches only the interface with this MAC address.
    mac: String,
    /// It gives the interface this MAC address, or one by a rule such as `random`.
    assigned_mac: String,
    files: Vec<String>,
    addressing: Addressing,
    name_servers: Vec<String>,
    /// Only those count that reach programs through resolv.conf.
    search_domains: Vec<String>,
    hooks: Vec<String>,
    client: DhcpClient,
    /// Addresses and gateways that could not be read.
    unreadable: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum DhcpClient {
    #[default]
    Unknown,
    /// Its client id is the MAC address.
    SendsMac,
    /// ifupdown prefers dhclient, whose files tell the id.
    OfIfupdown,
}

pub fn is_wanted(path: &str) -> bool {
    WANTED.iter().any(|start| path.starts_with(start))
        || path == "etc/hosts"
        || path.starts_with("etc/systemd/system/") && path.ends_with(".mount")
}

pub fn read(files: &Texts, original: &mut Original) {
    let managers =
        [netplan::profiles, ifupdown::profiles, keyfiles::of_networkd, keyfiles::of_network_manager, ifcfg::profiles];
    let managers = managers.map(|profiles| profiles(files));
    let mut interfaces = std::mem::take(&mut original.interfaces);
    if !original.has_settings {
        interfaces = interfaces_of(managers.iter().flatten());
    }
    for interface in &mut interfaces {
        let mut profiles: Vec<&Profile> =
            managers.iter().filter_map(|profiles| profiles.iter().find(|it| it.matches(interface))).collect();
        // Images come with DHCP, so a fixed address is what somebody chose.
        profiles.sort_by_key(|profile| profile.addressing.addresses.is_empty());
        profiles.iter().for_each(|profile| adopt(profile, interface, original));
        if let Some(profile) = profiles.iter().find(|it| !["", "preserve", "permanent"].contains(&&*it.assigned_mac)) {
            adopt_mac(profile, interface, original);
        }
        let is_own = |name: &String| name.split(':').next() == Some(&interface.name);
        let with_aliases = managers.iter().flatten().filter(|it| it.names.iter().any(is_own));
        interface.hooks = with_aliases.flat_map(|it| it.hooks.clone()).collect();
        // The file is missing from the texts if it is a link, as with resolvconf.
        if !files.contains_key("etc/resolv.conf") {
            for domain in profiles.iter().flat_map(|it| &it.search_domains) {
                if !original.search_domains.contains(domain) {
                    original.search_domains.push(domain.clone());
                }
            }
        }
        if let [profile] = profiles[..] {
            interface.addressing.client_id = client_id(profile, interface, files);
        }
    }
    original.interfaces = interfaces;
    resolver(files, original);
    shares(files, original);
    terminals(files, original);
    for (path, text) in files {
        let is_fixed_by_dhcpcd = path == "etc/dhcpcd.conf" && lines(text).any(|line| line.starts_with("static ip"));
        if is_fixed_by_dhcpcd || FOREIGN.iter().any(|start| path.starts_with(start)) && !path.ends_with("netmount") {
            let why = "its addresses are not read, and a start may replace them; --network ADDRESS keeps one";
            original.lose(Weight::Changes, "network settings", &format!("/{path}"), why);
        }
    }
}

/// Returns the interfaces that a host must have given to the system, without its own bridges and tunnels.
fn interfaces_of<'a>(profiles: impl Iterator<Item = &'a Profile>) -> Vec<Interface> {
    let first = Interface { name: "eth0".to_owned(), ..Interface::default() };
    let mut names = BTreeSet::new();
    for profile in profiles.filter(|it| it.addressing.asks_dhcp || !it.addressing.addresses.is_empty()) {
        names.extend(profile.matches(&first).then(|| first.name.clone()));
        names.extend(profile.names.iter().filter(|name| !name.contains(['*', '?', '[', '.', ':'])).cloned());
    }
    names.retain(|name| ["eth", "en", "host", VENET].iter().any(|start| name.starts_with(start)));
    names.into_iter().map(|name| Interface { is_routed: name == VENET, name, ..Interface::default() }).collect()
}

/// Takes from `profile` what is not yet known of `interface`.
fn adopt(profile: &Profile, interface: &mut Interface, original: &mut Original) {
    let (known, inside) = (&mut interface.addressing, &profile.addressing);
    let setting = format!("{} in /{}", interface.name, profile.files.join(", /"));
    let is_open =
        |is_ipv4| !(known.has_fixed(is_ipv4) || if is_ipv4 { known.asks_dhcp } else { known.has_automatic_ipv6 });
    let (is_ipv4_open, is_ipv6_open) = (is_open(true), is_open(false));
    for address in &inside.addresses {
        let address = Address { prefix: address.prefix.filter(|_| !interface.is_routed), ..*address };
        let is_open = if address.ip.is_ipv4() { is_ipv4_open } else { is_ipv6_open };
        match known.addresses.iter_mut().find(|it| it.ip == address.ip) {
            Some(same) => same.prefix = same.prefix.or(address.prefix),
            None if is_open => known.addresses.push(address),
            None => original.lose(
                Weight::Breaks,
                &setting,
                &address.to_string(),
                "other settings contradict it; --network ADDRESS chooses it",
            ),
        }
    }
    for is_ipv4 in [true, false] {
        let mut addresses = inside.addresses.iter().filter(|it| it.ip.is_ipv4() == is_ipv4);
        let agrees =
            !inside.has_fixed(is_ipv4) || addresses.any(|address| known.addresses.iter().any(|it| it.ip == address.ip));
        if agrees && !interface.is_routed && known.gateway(is_ipv4).is_none() {
            known.gateways.extend(inside.gateways.iter().filter(|it| it.is_ipv4() == is_ipv4));
        }
    }
    known.is_ipv4_unknown &= inside.addresses.is_empty() && !inside.asks_dhcp && !inside.has_automatic_ipv6;
    known.asks_dhcp |= is_ipv4_open && inside.asks_dhcp;
    known.has_automatic_ipv6 |= is_ipv6_open && inside.has_automatic_ipv6;
    interface.files.extend(profile.files.iter().cloned());
    if interface.mac.is_empty() {
        interface.mac = profile.mac.to_lowercase();
    }
    if original.name_servers.is_empty() {
        original.name_servers.clone_from(&profile.name_servers);
    }
    for value in &profile.unreadable {
        original.lose(Weight::Breaks, &setting, value, "the value cannot be read");
    }
}

/// Takes the MAC address that the system has set itself, because its neighbours and DHCP servers know that one.
fn adopt_mac(profile: &Profile, interface: &mut Interface, original: &mut Original) {
    let setting = format!("MAC address of {} in /{}", interface.name, profile.files.join(", /"));
    let is_unicast = |mac: &cluster::HardwareAddress| mac.0[0] & 1 == 0 && mac.0 != [0; 6];
    let Some(mac) = profile.assigned_mac.parse().ok().filter(is_unicast) else {
        let why = "it gets a fixed one; --network NAME,mac=ADDRESS chooses it";
        return original.lose(Weight::Changes, &setting, &profile.assigned_mac, why);
    };
    interface.mac = mac.to_string();
    if !profile.matches(interface) {
        let why = format!("it has {mac} from the start, so settings that match the old one may no longer apply");
        original.lose(Weight::Changes, &setting, &profile.mac, &why);
    }
}

fn client_id(profile: &Profile, interface: &Interface, files: &Texts) -> Option<String> {
    let mac = interface.mac.parse::<cluster::HardwareAddress>().ok()?.0;
    let bytes = match profile.client {
        DhcpClient::Unknown => return None,
        DhcpClient::SendsMac => dhclient::id_of_mac(mac),
        DhcpClient::OfIfupdown => dhclient::client_id(&interface.name, mac, files)?,
    };
    matches!(bytes.len(), 0 | 2..=255).then(|| cluster::ClientId(bytes.into()).to_string())
}

fn resolver(files: &Texts, original: &mut Original) {
    if original.name_servers.is_empty() {
        original.name_servers = resolver_lines(files, &["nameserver"]).concat();
    }
    if original.search_domains.is_empty() {
        original.search_domains = search_list(files);
    }
}

/// Returns the search domains in resolv.conf, where the last line counts.
pub fn search_list(files: &Texts) -> Vec<String> {
    resolver_lines(files, &["search", "domain"]).pop().unwrap_or_default()
}

/// Returns the values of each line of resolv.conf that has one of these keys.
fn resolver_lines(files: &Texts, keys: &[&str]) -> Vec<Vec<String>> {
    let values = |line: &str| {
        let mut words = items(line.split(['#', ';']).next()?);
        words.next().filter(|key| keys.contains(key))?;
        // These two are the placeholders of systemd-resolved.
        Some(words.filter(|value| !["127.0.0.53", "."].contains(value)).map(str::to_owned).collect())
    };
    lines(files.get("etc/resolv.conf").map_or("", String::as_str)).filter_map(values).collect()
}

/// Only busybox begins a line of its inittab with the terminal.
fn terminals(files: &Texts, original: &mut Original) {
    let mut inittab = lines(files.get("etc/inittab").map_or("", String::as_str));
    if inittab.any(|line| line.starts_with("tty") && line.contains("getty")) {
        let after = "there is only the console, so these lines become comments";
        original.lose(Weight::Minor, "/etc/inittab", "gettys on tty1 and its like", after);
    }
}

fn shares(files: &Texts, original: &mut Original) {
    for line in lines(files.get("etc/fstab").map_or("", String::as_str)) {
        if let [source, path, kind, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            && SHARES.contains(&kind)
        {
            original.lose(Weight::Breaks, "/etc/fstab", &format!("{source} at {path}"), NO_MOUNTS);
        }
    }
    for (path, text) in in_folder(files, "etc/systemd/system", ".mount") {
        if let Some((.., kind)) = keyfiles::entries(text).find(|(_, key, kind)| *key == "Type" && SHARES.contains(kind))
        {
            original.lose(Weight::Breaks, &format!("/{path}"), kind, NO_MOUNTS);
        }
    }
}

impl Profile {
    /// Returns the profile that has `name`, which is added if there is none, and notes that `file` has a part of it.
    fn named<'a>(profiles: &'a mut Vec<Profile>, name: &str, file: &str) -> &'a mut Profile {
        // vzctl writes each address to an alias. The aliases of other interfaces stay the system's own.
        let name = if name.starts_with(VENET) { VENET } else { name };
        let place = profiles.iter().position(|it| it.names == [name]).unwrap_or_else(|| {
            profiles.push(Profile { names: vec![name.to_owned()], ..Profile::default() });
            profiles.len() - 1
        });
        let profile = &mut profiles[place];
        if !profile.files.iter().any(|it| it == file) {
            profile.files.push(file.to_owned());
        }
        profile
    }

    fn matches(&self, interface: &Interface) -> bool {
        let fits = |name: &String| {
            name.strip_suffix(['*', '?']).map_or(*name == interface.name, |start| interface.name.starts_with(start))
        };
        (self.names.is_empty() || self.names.iter().any(fits))
            && (self.mac.is_empty() || interface.mac.is_empty() || self.mac.eq_ignore_ascii_case(&interface.mac))
    }

    /// Adds an address; `mask` counts if it has no prefix. No network has loopback or link-local addresses.
    fn add_address(&mut self, address: &str, mask: &str) {
        let text =
            if address.contains('/') || mask.is_empty() { address.to_owned() } else { format!("{address}/{mask}") };
        match text.parse::<Address>() {
            Ok(Address { ip: IpAddr::V6(ip), .. }) if ip.is_unicast_link_local() => {}
            Ok(address) if !cluster::Address(address.ip).is_unicast() => {}
            Ok(address) => self.addressing.addresses.push(address),
            Err(()) => self.unreadable.push(text),
        }
    }

    /// Adds the gateway if these words for `ip route` or `route` set the default route, as is usual on rented servers.
    fn add_route(&mut self, words: &[&str]) {
        let is_other = words.iter().any(|word| ["table", "del", "delete"].contains(word));
        if let Some(pair) = words.windows(2).find(|pair| ["via", "gw"].contains(&pair[0]))
            && words.iter().any(|word| is_default_route(word))
            && !is_other
        {
            self.add_gateway(pair[1].trim_end_matches(';'));
        }
    }

    fn add_gateway(&mut self, text: &str) {
        match text.split('%').next().unwrap_or_default().parse::<IpAddr>() {
            Ok(gateway) if gateway.is_unspecified() || self.addressing.gateways.contains(&gateway) => {}
            Ok(gateway) => self.addressing.gateways.push(gateway),
            // networkd has names such as `_dhcp4` for gateways that it learns.
            Err(_) if text.is_empty() || text.starts_with('_') => {}
            Err(_) => self.unreadable.push(text.to_owned()),
        }
    }
}

/// Returns the lines that are neither empty nor comments, without their indentation.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with(['#', ';']))
}

/// Returns path and text of the files directly in `folder` whose names have that ending, ordered by name.
fn in_folder<'a>(files: &'a Texts, folder: &str, ending: &str) -> Vec<(&'a str, &'a str)> {
    let is_there = |path: &str| {
        path.rsplit_once('/')
            .is_some_and(|(parent, name)| parent == folder && name.ends_with(ending) && !name.starts_with('.'))
    };
    files.iter().filter(|(path, _)| is_there(path)).map(|(path, text)| (path.as_str(), text.as_str())).collect()
}

fn is_backup(path: &str) -> bool {
    ["~", ".bak", ".old", ".orig", ".rpmnew", ".rpmorig", ".rpmsave"].iter().any(|end| path.ends_with(end))
}

fn is_default_route(destination: &str) -> bool {
    destination == "default" || destination.ends_with("/0")
}
