//! Compares the planned container with the original, and says each difference in one line, the important ones first.

mod network;

use ::template::system_scan::{ID_MAX, Scan};
use cluster::PIDS_MAX_DEFAULT;
use proto::v1;

use super::original::Weight::{self, Breaks, Changes, Minor, Unknown};
use super::original::{Difference, Limit, Mount, MountKind, Original};
use super::plan::ImportPlan;
use super::target::Target;
use crate::output::{cores, memory};

pub fn differences(original: &Original, plan: &ImportPlan<'_>, target: &Target) -> Differences {
    // Every field is named, so that a new one cannot be forgotten here. Only options change what is portable.
    let Original {
        has_settings,
        host_name,
        architecture,
        is_privileged,
        memory_bytes,
        cpu_millis,
        disk_bytes,
        processes,
        interfaces,
        disconnected,
        name_servers,
        search_domains,
        mounts,
        portable: _,
        losses,
        files,
    } = original;
    let mut comparison = Comparison { plan, target, has_settings: *has_settings, differences: Vec::new() };
    if !has_settings {
        comparison.add(
            Unknown,
            "settings",
            "the source has none of Proxmox, OpenVZ, Incus or LXD; options give limits and networks",
        );
    }
    comparison.architecture(if architecture.is_empty() { files.architecture } else { architecture });
    comparison.resources(memory_bytes, cpu_millis, processes);
    comparison.disk(disk_bytes);
    comparison.interfaces(interfaces, disconnected);
    for interface in interfaces.iter().chain(disconnected) {
        comparison.hooks(interface);
        comparison.hosts(interface, files);
    }
    if !plan.links.is_empty() {
        comparison.name_servers(name_servers);
        comparison.search_domains(search_domains, files);
    }
    comparison.owners(files);
    for mount in mounts {
        comparison.mount(mount);
        if mount.kind == MountKind::Folder && !is_privileged {
            let after = "a folder shows the owners that it has on the node, such as 101000 for the former 1000; \
                         shift them back with chown";
            comparison.add(Breaks, format!("owners in {}", mount.source), after);
        }
    }
    if *is_privileged && plan.spec.privileges() != v1::Privileges::Program {
        comparison.add(Changes, "privileged", "it becomes unprivileged: no devices, no mounts of NFS, SMB or disks");
    }
    comparison.changed_files(interfaces, files);
    if !host_name.is_empty() && *host_name != plan.spec.name {
        let after = format!("only its own /etc/hostname keeps it; the container is called {}", plan.spec.name);
        comparison.add(Minor, format!("host name: {host_name}"), after);
    }
    let all: Vec<_> = comparison.differences.into_iter().chain(losses.iter().cloned()).collect();
    let is_harmful = all.iter().any(|difference| difference.weight == Breaks);
    Differences { lines: lines(all), is_harmful }
}

pub struct Differences {
    /// The most important first.
    pub lines: Vec<String>,
    /// With one of them the system probably fails, lacks data, or is exposed.
    pub is_harmful: bool,
}

/// Differences with the same outcome share a line.
fn lines(mut differences: Vec<Difference>) -> Vec<String> {
    differences.sort_by_key(|it| it.weight);
    let mut merged: Vec<Difference> = Vec::new();
    for difference in differences {
        match merged.iter_mut().find(|it| it.weight == difference.weight && it.after == difference.after) {
            Some(same) => same.before += &format!("; {}", difference.before),
            None => merged.push(difference),
        }
    }
    merged.iter().map(|it| format!("{} ({})", it.before, it.after).replace(['\n', '\r'], " ")).collect()
}

struct Comparison<'a> {
    plan: &'a ImportPlan<'a>,
    target: &'a Target,
    has_settings: bool,
    differences: Vec<Difference>,
}

impl Comparison<'_> {
    fn add(&mut self, weight: Weight, before: impl Into<String>, after: impl Into<String>) {
        self.differences.push(Difference { weight, before: before.into(), after: after.into() });
    }

    fn architecture(&mut self, architecture: &str) {
        let runs = |node: &&v1::Node| {
            let machine = node.report.as_ref().and_then(|report| report.machine.as_ref());
            let kernel = machine.map_or("", |machine| &machine.kernel).into();
            architecture.is_empty() || cluster::Machine { kernel, ..Default::default() }.runs(architecture)
        };
        let able: Vec<&str> = self.target.nodes.iter().filter(runs).map(|node| node.name.as_str()).collect();
        let after = match able.len() {
            count if count == self.target.nodes.len() => return,
            0 => "no node has this architecture, so its programs may not start".to_owned(),
            _ => format!("not all nodes have this architecture; keep it on {} with --possible-owner", able.join(", ")),
        };
        self.add(Breaks, format!("arch: {architecture}"), after);
    }

    fn resources(&mut self, memory_bytes: &Limit, cpu_millis: &Limit, processes: &Limit) {
        let ImportPlan { spec, options, .. } = self.plan;
        let (planned, chosen) = (spec.resources.unwrap_or_default(), options.resources.unwrap_or_default());
        let weight = if chosen.memory_bytes == 0 { Unknown } else { Minor };
        self.limit(weight, ("memory", "--memory"), memory_bytes, planned.memory_bytes, memory);
        let weight = if chosen.cpu_millis == 0 { Changes } else { Minor };
        self.limit(weight, ("cores", "--cpu"), cpu_millis, planned.cpu_millis, cores);
        let pids_max = if spec.pids_max == 0 { PIDS_MAX_DEFAULT } else { spec.pids_max };
        self.limit(Minor, ("processes", "--pids-max"), processes, pids_max.into(), |count| count.to_string());
    }

    fn disk(&mut self, before: &Limit) {
        let ImportPlan { spec, options, .. } = self.plan;
        if let Some(bytes) = self.target.disk_bytes(spec) {
            let weight = if options.disk_bytes == 0 { Changes } else { Minor };
            return self.limit(weight, ("disk", "--disk"), before, bytes, memory);
        }
        let size = if spec.disk_bytes == 0 { "10 GiB".to_owned() } else { memory(spec.disk_bytes) };
        let after = format!("it gets {size} if the storage needs an image, as NFS does, and otherwise no limit");
        self.add(Minor, format!("disk: {}", self.limit_text(before, memory)), after);
    }

    fn limit(
        &mut self,
        weight: Weight,
        (name, option): (&str, &str),
        before: &Limit,
        after: u64,
        show: fn(u64) -> String,
    ) {
        if before.number() != Some(after) {
            self.add(
                weight,
                format!("{name}: {}", self.limit_text(before, show)),
                format!("it gets {}; {option} sets that", show(after)),
            );
        }
    }

    fn limit_text(&self, limit: &Limit, show: fn(u64) -> String) -> String {
        match limit {
            Limit::None if self.has_settings => "no limit".to_owned(),
            Limit::None => "unknown".to_owned(),
            Limit::Of(number) => show(*number),
            Limit::Other(text) => text.clone(),
        }
    }

    fn owners(&mut self, files: &Scan) {
        let spec = &self.plan.spec;
        if files.high_owners == 0 || spec.privileges() == v1::Privileges::Program && !spec.user_namespace {
            return;
        }
        let examples: Vec<_> =
            files.high_owner_examples.iter().map(|(path, uid, gid)| format!("/{path} of {uid}:{gid}")).collect();
        let before = format!("owners above {ID_MAX}: {}, {} in all", examples.join(", "), files.high_owners);
        let after = "the container has no such users and groups, and even its root cannot change their files or read \
                     private ones; give them lower ids before the export";
        self.add(Breaks, before, after);
    }

    fn mount(&mut self, Mount { setting, source, path, kind }: &Mount) {
        if self.plan.spec.folders.iter().any(|folder| folder.path.trim_end_matches('/') == path) {
            return;
        }
        let remedy = match kind {
            MountKind::ProxmoxVolume => "set backup=1 for the volume, and run vzdump again".to_owned(),
            MountKind::IncusVolume => "copy them with `quoratectl container cp`".to_owned(),
            MountKind::Folder | MountKind::IdmappedFolder => {
                format!("register them with `quoratectl folder add`, and use --folder NAME={path}")
            }
        };
        self.add(
            Breaks,
            format!("{setting}: {source} at {path}"),
            format!("its files are not in the archive; {remedy}"),
        );
    }
}
