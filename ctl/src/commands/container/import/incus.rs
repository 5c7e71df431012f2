//! Reads the settings in an export of Incus or LXD: `index.yaml`, or in older ones `backup.yaml`.

use ::template::system::Selection;
use anyhow::Result;
use proto::manifest::yaml::{self, Node, What};

use super::lxc;
use super::original::{
    Address, Interface, Limit, MountKind, NO_COUNTERPART, NO_DEVICES, NO_FIREWALL, NO_MOUNTS, Original, Weight, is_on,
    items,
};
use crate::args;
use crate::errors::CliError;

/// Beginnings of settings that say nothing about how the container runs here.
const MEANINGLESS: [&str; 6] =
    ["volatile.", "image.", "boot.autostart", "security.idmap.", "security.nesting", "security.secureboot"];

/// Returns where the archive has the container's files, and how their owners are shifted.
pub fn read(text: &str, original: &mut Original) -> Result<Selection> {
    let damaged =
        |why: String| CliError::refused(format!("the settings in the archive {why}"), "export the container again");
    let documents = yaml::documents(text).map_err(|error| damaged(format!("are damaged: {}", error.problem)))?;
    let configs = documents.iter().flat_map(|it| it.get("config").into_iter().chain([it]));
    let instance = configs
        .filter_map(|it| it.get("container").or(it.get("instance")))
        .find_map(|it| Some((it, it.get("expanded_config")?)));
    let (instance, config) = instance.ok_or_else(|| damaged("describe no container".to_owned()))?;
    original.has_settings = true;
    original.host_name = text_of(instance, "name").to_owned();
    original.architecture = text_of(instance, "architecture").to_owned();
    original.annotate("description", text_of(instance, "description"));
    texts(config).for_each(|(key, value)| setting(key, value, original));
    for (name, options) in instance.get("expanded_devices").into_iter().flat_map(Node::entries) {
        device(name, options, config, original);
    }
    for name in list(documents.first().and_then(|it| it.get("snapshots"))).iter().filter_map(Node::text) {
        original.lose(Weight::Minor, "snapshot", name, "only the present files are imported");
    }
    Ok(Selection::of_incus(instance.get("config").map_or("", |own| text_of(own, "volatile.last_state.idmap"))))
}

fn texts(map: &Node) -> impl Iterator<Item = (&str, &str)> {
    map.entries().map(|(key, value)| (key, value.text().unwrap_or_default()))
}

pub fn text_of<'n>(map: &'n Node, key: &str) -> &'n str {
    map.get(key).and_then(Node::text).unwrap_or_default()
}

pub fn list(node: Option<&Node>) -> &[Node] {
    if let Some(Node { what: What::List(items), .. }) = node { items } else { &[] }
}

fn setting(key: &str, value: &str, original: &mut Original) {
    if let Some(name) = key.strip_prefix("environment.") {
        original.portable.environment.insert(name.to_owned(), value.to_owned());
        return;
    }
    match key {
        _ if value.is_empty() || MEANINGLESS.iter().any(|it| key.starts_with(it)) => {}
        "limits.memory" => original.memory_bytes = Limit::new(value, args::bytes(value).ok()),
        "limits.memory.enforce" if value == "soft" => {
            original.lose(Weight::Breaks, key, value, "the limit is hard; --memory raises it")
        }
        "limits.cpu" if value.contains(['-', ',']) => {
            original.cpu_millis.tighten(Limit::new(value, pinned_cpu_millis(value)));
            original.lose(Weight::Minor, key, value, "it is not pinned to these CPUs");
        }
        "limits.cpu" => original.cpu_millis.tighten(Limit::new(value, args::cpu_millis(value).ok())),
        // A percentage is only a weight.
        "limits.cpu.allowance" if value.contains('/') => {
            original.cpu_millis.tighten(Limit::new(value, allowed_cpu_millis(value)))
        }
        "limits.processes" => original.processes = Limit::new(value, value.parse().ok()),
        "security.privileged" => original.is_privileged = is_on(value),
        "security.syscalls.intercept.mount.allowed" => original.lose(Weight::Breaks, key, value, NO_MOUNTS),
        "linux.kernel_modules" => original.lose(Weight::Changes, key, value, "load them on every node"),
        "raw.idmap" => lxc::read("lxc.idmap", value, original),
        "raw.lxc" => {
            let lines = value.lines().filter(|line| !line.trim().starts_with('#'));
            lines
                .filter_map(|line| line.split_once('='))
                .for_each(|(key, value)| lxc::read(key.trim(), value.trim(), original));
        }
        "oci.entrypoint" => lxc::read("lxc.init.cmd", value, original),
        "oci.cwd" | "oci.uid" | "oci.gid" => lxc::read(&key.replace("oci", "lxc.init"), value, original),
        _ if key.starts_with("nvidia.") => original.lose(Weight::Breaks, key, value, NO_DEVICES),
        _ => original.lose(Weight::Minor, key, value, NO_COUNTERPART),
    }
}

/// Counts the CPUs of `0-3,6`.
fn pinned_cpu_millis(set: &str) -> Option<u64> {
    let millis = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some((u64::from(last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?)?) + 1) * 1_000)
    };
    items(set).map(millis).sum()
}

/// Reads a quota and its period, as `25ms/100ms`.
fn allowed_cpu_millis(allowance: &str) -> Option<u64> {
    let (quota, period) = allowance.split_once('/')?;
    let number = |time: &str| time.trim_end_matches("ms").parse::<u32>().ok().map(u64::from);
    (number(quota)? * 1_000).checked_div(number(period)?)
}

fn device(name: &str, options: &Node, config: &Node, original: &mut Original) {
    let (setting, option) = (format!("device {name}"), |key| text_of(options, key));
    let described = texts(options).map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",");
    match (option("type"), option("source"), option("path")) {
        ("none", ..) => {}
        ("disk", _, "/") => {
            for (key, value) in texts(options).filter(|(_, value)| !value.is_empty()) {
                match key {
                    "type" | "path" | "pool" => {}
                    "size" => original.disk_bytes = Limit::new(value, args::bytes(value).ok()),
                    _ => original.lose(Weight::Minor, &format!("{setting} {key}"), value, NO_COUNTERPART),
                }
            }
        }
        ("disk", source, path) if !source.starts_with('/') => {
            original.mount(&setting, source, path, MountKind::IncusVolume)
        }
        ("disk", source, path) if is_on(option("shift")) => {
            original.mount(&setting, source, path, MountKind::IdmappedFolder)
        }
        ("disk", source, path) => original.mount(&setting, source, path, MountKind::Folder),
        ("nic", ..) => interface(name, options, config, original),
        ("proxy", ..) => original.lose(Weight::Breaks, &setting, &described, "--publish opens a port of the node"),
        ("unix-char", "", path) | ("unix-char", path, _) => original.use_device(&setting, path),
        _ => original.lose(Weight::Breaks, &setting, &described, NO_DEVICES),
    }
}

fn interface(device: &str, options: &Node, config: &Node, original: &mut Original) {
    // Incus notes the name and the MAC address that it has chosen itself.
    let chosen = |key: &str| options.get(key).or(config.get(&format!("volatile.{device}.{key}"))).and_then(Node::text);
    let mut interface = Interface {
        name: chosen("name").unwrap_or(device).to_owned(),
        mac: chosen("hwaddr").unwrap_or_default().to_lowercase(),
        ..Interface::default()
    };
    for (key, value) in texts(options) {
        let setting = format!("device {device} {key}");
        match (key, value) {
            ("nictype", "routed" | "ipvlan") => interface.is_routed = true,
            ("nictype", "physical" | "sriov") => original.lose(Weight::Breaks, &setting, value, NO_DEVICES),
            ("type" | "nictype" | "name" | "hwaddr" | "host_name", _) | (_, "" | "none") => {}
            ("parent" | "network", _) => value.clone_into(&mut interface.bridge),
            ("vlan", _) => interface.vlan = original.parse(&setting, value).unwrap_or_default(),
            ("mtu", _) => interface.mtu = original.parse(&setting, value).unwrap_or_default(),
            ("ipv4.address" | "ipv6.address", _) => interface
                .addressing
                .addresses
                .extend(items(value).filter_map(|it| original.parse::<Address>(&setting, it))),
            ("ipv4.gateway" | "ipv6.gateway", _) => {
                interface.addressing.gateways.extend(value.parse::<std::net::IpAddr>())
            }
            ("security.acls", _) => original.lose(Weight::Breaks, &setting, value, NO_FIREWALL),
            _ => original.lose(Weight::Changes, &setting, value, NO_COUNTERPART),
        }
    }
    interface.addressing.is_ipv4_unknown = !interface.is_routed && text_of(options, "ipv4.address").is_empty();
    original.interfaces.push(interface);
}
