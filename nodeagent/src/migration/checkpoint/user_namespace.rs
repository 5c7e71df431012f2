//! The part of a live migration that only containers with users of their own need. CRIU makes their user namespace anew
//! and cannot enter an existing network namespace from there, so it saves the network too: interfaces, addresses,
//! routes and firewall. This module adds what CRIU leaves out or gets wrong.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, ensure};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount_change};
use serde::{Deserialize, Serialize};

use crate::host::mountinfo::{self, Mount};
use crate::network::pause;

const SETTINGS: &str = "/proc/sys/net";
/// CRIU saves the settings of interfaces, but not these.
const SETTINGS_BELOW: [&str; 3] = ["core", "ipv4", "ipv6"];
/// CRIU 4.1 reads this with the ids of the node and writes it with those of the container, which fails. It is
/// switched off for the dump.
const PING: &str = "ipv4/ping_group_range";
const PING_OFF: &str = "1 0";

/// The part of an image that CRIU does not know about.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OwnUsers {
    /// Its root on the node.
    pub first: u32,
    /// Files below [`SETTINGS`] with their content.
    settings: Vec<(String, String)>,
}

/// Returns the node's id of the root of a process, if that is not the node's own root.
pub(super) fn first_user(pid: i32) -> Option<u32> {
    let map = fs::read_to_string(format!("/proc/{pid}/uid_map")).ok()?;
    map.split_whitespace().nth(1)?.parse().ok().filter(|first| *first != 0)
}

impl OwnUsers {
    /// Looks at a running container. `None` if it has the users of the node.
    pub fn of(pid: i32, netns: &File) -> io::Result<Option<OwnUsers>> {
        let Some(first) = first_user(pid) else { return Ok(None) };
        let setting = |folder: &str, file: fs::DirEntry| {
            file.metadata().ok().filter(|found| found.is_file() && found.mode() & 0o600 == 0o600)?;
            Some((format!("{folder}/{}", file.file_name().to_str()?), fs::read_to_string(file.path()).ok()?))
        };
        let below = |folder: &'static str| {
            let files = fs::read_dir(Path::new(SETTINGS).join(folder)).into_iter().flatten().flatten();
            files.filter_map(move |file| setting(folder, file))
        };
        let settings = pause::within(netns, || Ok(SETTINGS_BELOW.into_iter().flat_map(below).collect()))?;
        Ok(Some(OwnUsers { first, settings }))
    }

    /// Calls `dump` with the one setting changed that CRIU could not restore. The container must be frozen.
    pub fn while_saved<T>(&self, netns: &File, dump: impl FnOnce() -> T) -> T {
        let set = |value: &str| pause::within(netns, || fs::write(Path::new(SETTINGS).join(PING), value));
        let before = self.settings.iter().find(|(name, _)| name == PING).filter(|_| set(PING_OFF).is_ok());
        let dumped = dump();
        let _ = before.map(|(_, value)| set(value));
        dumped
    }

    /// Errs unless the container that the runtime has created as `placeholder` has the same users. Its files would belong
    /// to others.
    pub fn fit(&self, placeholder: i32) -> anyhow::Result<()> {
        ensure!(first_user(placeholder) == Some(self.first), "another container on this node has its user ids");
        Ok(())
    }

    /// Completes the network namespace that CRIU has made, before it restores sockets. It takes the place of the one
    /// that is mounted at `kept`.
    pub fn complete(&self, netns: &File, kept: &Path) -> anyhow::Result<()> {
        pause::within(netns, || {
            for (name, value) in self.settings.iter().filter(|(name, _)| is_setting(name)) {
                let path = Path::new(SETTINGS).join(name);
                // This kernel may lack the setting.
                if fs::read_to_string(&path).is_ok_and(|now| now != *value) {
                    let _ = fs::write(path, value);
                }
            }
            if rustix::mount::unmount(kept, UnmountFlags::DETACH).is_ok() {
                rustix::mount::mount("/proc/thread-self/ns/net", kept, "none", MountFlags::BIND, None)?;
            }
            Ok(())
        })
        .context("complete its network namespace")
    }
}

/// Makes those mounts of a container private that follow mounts of the node, as runc leaves them. CRIU cannot restore that
/// in a user namespace, and the node mounts nothing there later.
pub(super) fn detach_from_node(first: i32) -> io::Result<()> {
    let table = |pid: i32| Some((pid, mountinfo::of(pid).ok()?));
    let tables: Vec<(i32, Vec<Mount>)> = super::mount_namespaces(first).into_iter().filter_map(table).collect();
    let groups = |mounts: &[Mount], kind: &str| -> BTreeSet<String> {
        let all = mounts.iter().flat_map(|mount| &mount.propagation);
        all.filter_map(|group| group.strip_prefix(kind)).map(str::to_owned).collect()
    };
    let all = |kind: &str| -> BTreeSet<String> { tables.iter().flat_map(|(_, table)| groups(table, kind)).collect() };
    let (inside, followed) = (all("shared:"), all("master:"));
    for (pid, table) in tables.iter().filter(|(_, table)| !groups(table, "master:").is_subset(&inside)) {
        let is_linked =
            !groups(table, "master:").is_disjoint(&inside) || !groups(table, "shared:").is_disjoint(&followed);
        let follows_node = |mount: &&Mount| !groups(std::slice::from_ref(mount), "master:").is_subset(&inside);
        let points: Vec<_> = table.iter().filter(follows_node).map(|mount| mount.point.as_path()).collect();
        super::in_mounts_of(*pid, || {
            // Only this reaches covered mounts, but it would also end propagation within the container.
            if !is_linked {
                return Ok(mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?);
            }
            for point in points {
                // CRIU refuses the dump if one is left.
                let _ = mount_change(point, MountPropagationFlags::PRIVATE);
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn is_setting(name: &str) -> bool {
    name.split_once('/').is_some_and(|(folder, file)| SETTINGS_BELOW.contains(&folder) && !file.contains('/'))
}
