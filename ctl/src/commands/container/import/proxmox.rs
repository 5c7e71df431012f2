//! Reads `pct.conf`, the settings of a container of Proxmox VE. Meanings and defaults are those of pve-container.

use super::lxc;
use super::original::{
    Address, Addressing, Interface, Limit, MountKind, NO_COUNTERPART, NO_FIREWALL, NO_HOOKS, NO_MOUNTS, NO_SWAP,
    Original, Texts, Weight, is_on, items,
};
use crate::args;

/// Settings that say nothing about how the container runs here.
const MEANINGLESS: [&str; 10] =
    ["ostype", "onboot", "lock", "parent", "digest", "console", "tty", "cmode", "debug", "snaptime"];

pub fn read(text: &str, files: &Texts, original: &mut Original) {
    (original.has_settings, original.is_privileged, original.memory_bytes) = (true, true, Limit::Of(512 << 20));
    let (mut description, mut sizes, mut interfaces) = (Vec::new(), Vec::new(), Vec::new());
    // Snapshots follow in sections of their own.
    for line in text.lines().map(str::trim).take_while(|line| !line.starts_with('[')) {
        if let Some(words) = line.strip_prefix('#').or(line.strip_prefix("description:")) {
            description.push(percent_decoded(words));
        } else if let Some((key, value)) = line.split_once([':', '=']) {
            let (key, value) = (key.trim(), value.trim());
            match key.trim_end_matches(|it: char| it.is_ascii_digit()) {
                "rootfs" | "mp" => sizes.extend(volume(key, value, original)),
                "net" => interfaces.push(((key.len(), key), interface(key, value, original))),
                "dev" => original.use_device(key, part(value, "path").or(part(value, "volume")).unwrap_or(value)),
                "unused" => original.lose(Weight::Minor, key, value, "unused volumes are not in the archive"),
                _ => setting(key, value, original),
            }
        }
    }
    original.annotate("description", &description.join("\n"));
    let sum = sizes.iter().filter_map(Limit::number).fold(0, u64::saturating_add);
    original.disk_bytes = sizes.into_iter().find(|size| size.number().is_none()).unwrap_or(Limit::new("", Some(sum)));
    interfaces.sort_by_key(|(number, _)| *number);
    original.interfaces = interfaces.into_iter().map(|(_, interface)| interface).collect();
    if files.get("etc/vzdump/pct.fw").is_some_and(|rules| !rules.trim().is_empty()) {
        original.lose(Weight::Breaks, "pct.fw", "rules of the firewall", NO_FIREWALL);
    }
}

fn setting(key: &str, value: &str, original: &mut Original) {
    match (key, value) {
        ("hostname", _) => value.clone_into(&mut original.host_name),
        ("arch", _) => {
            let names = [("amd64", "x86_64"), ("i386", "i686"), ("arm64", "aarch64"), ("armhf", "armv7l")];
            original.architecture = names.iter().find(|(name, _)| *name == value).map_or(value, |it| it.1).to_owned();
        }
        ("unprivileged", _) => original.is_privileged = !is_on(value),
        ("memory", _) => original.memory_bytes = Limit::new(value, args::bytes(&format!("{value}MiB")).ok()),
        ("cores" | "cpulimit", _) => original.cpu_millis.tighten(Limit::new(value, args::cpu_millis(value).ok())),
        ("swap" | "protection" | "template", "0") => {}
        ("swap", _) => original.lose(Weight::Minor, key, value, NO_SWAP),
        ("protection", _) => original.lose(Weight::Minor, key, value, "--protected refuses its deletion"),
        ("startup", _) => original.lose(Weight::Minor, key, value, "--group and --after order the starts"),
        ("hookscript", _) => original.lose(Weight::Changes, key, value, NO_HOOKS),
        ("tags", _) => original.annotate(key, value),
        ("nameserver", _) => original.name_servers = items(value).map(str::to_owned).collect(),
        ("searchdomain", _) => original.search_domains = items(value).map(str::to_owned).collect(),
        ("features", _) => features(value, original),
        ("entrypoint", _) => lxc::read("lxc.init.cmd", value, original),
        ("env", _) => {
            value.split_terminator('\0').for_each(|variable| lxc::read("lxc.environment", variable, original))
        }
        // Proxmox has written it to /etc/localtime.
        ("timezone", _) => {}
        _ if key.starts_with("lxc.") => lxc::read(key, value, original),
        _ if MEANINGLESS.contains(&key) => {}
        _ => original.lose(Weight::Minor, key, value, NO_COUNTERPART),
    }
}

fn percent_decoded(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        match piece.get(..2).and_then(|digits| hex::decode(digits).ok()) {
            Some(byte) => bytes.extend(byte.into_iter().chain(piece.bytes().skip(2))),
            None => bytes.extend(format!("%{piece}").bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the parts of `local:vm-1,size=8G`; one without a key has the key `volume`.
fn parts(value: &str) -> impl Iterator<Item = (&str, &str)> {
    value
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(|part| part.split_once('=').unwrap_or(("volume", part)))
}

fn part<'a>(value: &'a str, key: &str) -> Option<&'a str> {
    parts(value).find(|(name, _)| *name == key).map(|(_, it)| it)
}

fn features(value: &str, original: &mut Original) {
    for part in parts(value) {
        match part {
            ("fuse", value) => original.portable.fuse |= is_on(value),
            // Every system container has these.
            ("nesting" | "keyctl", _) | (_, "0") => {}
            ("mount", kinds) => original.lose(Weight::Breaks, "feature mount", kinds, NO_MOUNTS),
            (feature, value) => original.lose(Weight::Changes, &format!("feature {feature}"), value, NO_COUNTERPART),
        }
    }
}

/// Returns the size of a volume whose files are in the archive.
fn volume(key: &str, value: &str, original: &mut Original) -> Option<Limit> {
    let option = |name| part(value, name).unwrap_or_default();
    let is_folder = option("volume").starts_with('/');
    if key != "rootfs" && (is_folder || !is_on(option("backup"))) {
        let kind = match (is_folder, option("idmap")) {
            (true, "passthrough") => MountKind::IdmappedFolder,
            (true, _) => MountKind::Folder,
            (false, _) => MountKind::ProxmoxVolume,
        };
        original.mount(key, option("volume"), option("mp"), kind);
        return None;
    }
    for name in ["ro", "quota", "mountoptions"].into_iter().filter(|name| !["", "0"].contains(&option(name))) {
        original.lose(
            Weight::Changes,
            &format!("{key} {name}"),
            option(name),
            "all files are stored in one writable volume",
        );
    }
    Some(match option("size") {
        "" => Limit::None,
        size if size.ends_with(['K', 'M', 'G', 'T']) => Limit::new(size, args::bytes(&format!("{size}iB")).ok()),
        size => Limit::new(size, size.parse().ok()),
    })
}

fn interface(key: &str, value: &str, original: &mut Original) -> Interface {
    let mut interface = Interface { name: key.replace("net", "eth"), ..Interface::default() };
    let mut addressing = Addressing::default();
    for (option, value) in parts(value) {
        let setting = format!("{key} {option}");
        match (option, value) {
            ("name", _) => value.clone_into(&mut interface.name),
            ("bridge", _) => value.clone_into(&mut interface.bridge),
            ("hwaddr", _) => interface.mac = value.to_lowercase(),
            ("tag", _) => interface.vlan = original.parse(&setting, value).unwrap_or_default(),
            ("mtu", _) => interface.mtu = original.parse(&setting, value).unwrap_or_default(),
            // Rules of the firewall are a file of their own.
            ("type" | "firewall" | "host-managed", _) | ("ip" | "ip6", "manual") | ("link_down", "0") => {}
            ("ip", "dhcp") => addressing.asks_dhcp = true,
            ("ip6", "auto" | "dhcp") => addressing.has_automatic_ipv6 = true,
            ("ip" | "ip6", _) => addressing.addresses.extend(original.parse::<Address>(&setting, value)),
            ("gw" | "gw6", _) => addressing.gateways.extend(original.parse::<std::net::IpAddr>(&setting, value)),
            ("link_down", _) => original.lose(Weight::Breaks, &setting, value, "the interface will be connected"),
            ("trunks", _) => original.lose(
                Weight::Breaks,
                &setting,
                value,
                "the node drops tagged frames; add a network for each VLAN",
            ),
            _ => original.lose(Weight::Minor, &setting, value, NO_COUNTERPART),
        }
    }
    if parts(value).into_iter().all(|(option, _)| option != "ip6") {
        let after = "it no longer gets an IPv6 address by SLAAC; give it one in an IPv6 network";
        original.lose(Weight::Minor, &format!("{key} ip6"), "not set", after);
    }
    Interface { addressing, ..interface }
}
