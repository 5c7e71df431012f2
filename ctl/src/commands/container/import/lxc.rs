//! Reads the settings of LXC itself, which Proxmox and Incus pass on to it.

use super::original::{MountKind, NO_COUNTERPART, NO_HOOKS, Original, Weight};
use super::shell;

pub fn read(key: &str, value: &str, original: &mut Original) {
    let words: Vec<&str> = value.split_whitespace().collect();
    match (key.trim_start_matches("lxc."), &words[..]) {
        ("cgroup.devices.allow" | "cgroup2.devices.allow", _) => {
            original.use_device(key, &words[..words.len().min(2)].join(" "))
        }
        ("mount.entry", [source, path, ..]) if source.starts_with('/') => {
            original.mount(key, source, path, MountKind::Folder)
        }
        ("environment" | "environment.runtime", _) if value.contains('=') => {
            let variable = value.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
            original.portable.environment.extend(variable);
        }
        ("init.cmd", ["/sbin/init"]) | ("init.cwd", ["/"]) | ("init.uid" | "init.gid", ["0"]) => {}
        ("init.cmd", _) => original.portable.command = shell::arguments(value),
        ("init.cwd", _) => original.lose(Weight::Breaks, key, value, "let its command change to that directory"),
        ("init.uid" | "init.gid" | "init.groups", _) => {
            original.lose(Weight::Breaks, key, value, "its command runs as root unless --user names another")
        }
        ("signal.halt", _) => original.lose(Weight::Changes, key, value, "--stop-signal sets that of a command"),
        ("idmap" | "id_map", _) => {
            original.lose(Weight::Changes, key, value, "folders show the owners that they have on the node")
        }
        (name, _) if name.starts_with("hook.") => original.lose(Weight::Changes, key, value, NO_HOOKS),
        (name, _) if name.starts_with("net") => {
            original.lose(Weight::Breaks, key, value, "--network adds an interface")
        }
        _ => original.lose(Weight::Changes, key, value, NO_COUNTERPART),
    }
}
