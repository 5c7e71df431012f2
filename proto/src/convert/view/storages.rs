//! Shows storages, and the reports of nodes about them and about themselves.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::query::placement::{self, Unplaceable};
use cluster::query::volumes;
use cluster::{
    AreaMethod, CgroupMode, Container, FencingClass, Forwarding, LateWrites, Machine, Name, Names, Node, NodeReport,
    Order, PathFinding, State, Storage, StorageFinding, StorageKind, Tell as _, Template, TemplateSight, Trigger,
};

use super::millis;
use crate::level::FEATURE_LEVEL;
use crate::v1;

/// Returns the node's last report.
pub fn node_report(state: &State, node: &Node) -> Option<v1::NodeReport> {
    let kept = state.node_report(node.id)?;
    let NodeReport { storages, machine: found, forwarding, paths, .. } = &*kept.report;
    let Forwarding { v4, v6 } = forwarding;
    let mut faults = vec![v4.to_string(), v6.to_string()];
    faults.dedup();
    faults.retain(|fault| !fault.is_empty());
    let lacks = |template: &&Arc<Template>| {
        let sight = state.sight(node, template);
        !template.path.is_empty() && matches!(sight, TemplateSight::Absent | TemplateSight::Damaged)
    };
    let cut = |(address, path): (&Arc<str>, &PathFinding)| v1::CutPath {
        member: state.member_name(path.member),
        address: address.to_string(),
    };
    Some(v1::NodeReport {
        machine: (**found != Machine::default()).then(|| machine(node, found)),
        templates_missing: state.templates().filter(lacks).map(|template| template.name.to_string()).collect(),
        storages: storages.iter().map(|(storage, found)| storage_finding(node, storage, found)).collect(),
        forwarding_faults: faults,
        paths_cut: paths.iter().filter(|(_, path)| !path.works).map(cut).collect(),
        incarnation: kept.incarnation.0,
        revision: kept.since.0,
    })
}

fn machine(node: &Node, found: &Machine) -> v1::Machine {
    let Machine {
        total,
        disk_bytes,
        kernel,
        cgroups,
        clock_source,
        hypervisor,
        checkpoint,
        checkpoint_fault,
        os,
        runtime,
        is_disk_low: _,
    } = found;
    let cgroups = match cgroups {
        CgroupMode::Unknown => v1::CgroupMode::Unknown,
        CgroupMode::V1 => v1::CgroupMode::V1,
        CgroupMode::Hybrid => v1::CgroupMode::Hybrid,
        CgroupMode::V2 => v1::CgroupMode::V2,
    };
    let by_time = node.reported_class() == FencingClass::F1 && node.is_never_paused && !hypervisor.is_empty();
    let caution = format!("class F1 rests on an admin's word that {hypervisor} never pauses this machine");
    v1::Machine {
        total: Some(v1::Resources { cpu_millis: total.cpu_millis, memory_bytes: total.memory_bytes }),
        disk_bytes: *disk_bytes,
        kernel: kernel.to_string(),
        cgroups: cgroups.into(),
        clock_source: clock_source.to_string(),
        hypervisor: hypervisor.to_string(),
        fencing_caution: if by_time { caution } else { String::new() },
        checkpoint: checkpoint.to_string(),
        checkpoint_fault: checkpoint_fault.to_string(),
        os: os.to_string(),
        runtime: runtime.to_string(),
    }
}

/// Returns what to do about the version of its agent; empty if nothing.
pub(super) fn version_skew(state: &State, node: &Node) -> String {
    let by_version =
        state.agent_version(node).map_or_else(String::new, |version| skew(version, env!("CARGO_PKG_VERSION")));
    let said = state.node_report(node.id).filter(|kept| node.up() == Some(kept.incarnation));
    match said.map(|kept| kept.report.feature_level) {
        _ if !by_version.is_empty() => by_version,
        Some(level) if level < FEATURE_LEVEL => {
            format!(
                "the agent is older than this member (feature level {level} of {FEATURE_LEVEL}) and gets no container that needs a newer one; upgrade it"
            )
        }
        _ => by_version,
    }
}

/// Returns what to do about an agent of version `theirs` beside members of version `ours`; empty if nothing. One
/// version apart they work together, which is how a cluster is upgraded.
pub(super) fn skew(theirs: &str, ours: &str) -> String {
    let of = |version: &str| {
        let mut numbers = version.split('.').map(|part| part.parse::<u64>().ok());
        Some((numbers.next()??, numbers.next()??))
    };
    let (Some((major, minor)), Some((our_major, our_minor))) = (of(theirs), of(ours)) else { return String::new() };
    let (behind, apart) = ((major, minor) < (our_major, our_minor), minor.abs_diff(our_minor));
    let whom = if behind { "the agent" } else { "the members" };
    match (major == our_major, apart) {
        (true, 0) => String::new(),
        (true, 1) => format!("one version from {ours}, which is fine during an upgrade: upgrade {whom} next"),
        _ => format!("more than one version from {ours}, which is not tested: upgrade {whom}"),
    }
}

/// Returns a storage as `node` sees it.
pub fn storage_finding(node: &Node, storage: &Name, found: &StorageFinding) -> v1::StorageFinding {
    let areas = match found.areas {
        AreaMethod::Unknown => v1::AreaMethod::Unknown,
        AreaMethod::Overlay => v1::AreaMethod::Overlay,
        AreaMethod::Reflink => v1::AreaMethod::Reflink,
        AreaMethod::Copy => v1::AreaMethod::Copy,
    };
    v1::StorageFinding {
        storage: storage.to_string(),
        node: node.name.to_string(),
        usable: found.is_usable(),
        fault: found.fault.to_string(),
        bytes_total: found.bytes_total,
        bytes_free: found.bytes_free,
        latency_ms: millis(found.latency),
        areas: areas.into(),
        refuses_late_writes: found.late_writes == LateWrites::Refused,
    }
}

/// Returns what `of` needs and its node has lost, and why it is still there.
pub(super) fn loss(state: &State, of: &Container) -> Option<String> {
    let (lost, fault) = cluster::query::losses::loss(state, of)?;
    let lost_there = format!("{}: {fault}", lost.told(state));
    if of.assignment().is_some_and(|held| held.order == Order::Job) {
        let stop = format!("`quoratectl container stop {}`", of.spec.name);
        return Some(format!("{lost_there}; the work on its volume waits for that, unless {stop} cancels it"));
    }
    if &*fault == StorageFinding::POOL_FULL {
        return Some(format!("{fault}; it waits for free space"));
    }
    let on = of.assignment().map(|held| held.node);
    let moves =
        matches!(lost, Trigger::StorageLost { .. }).then(|| "; it moves unless the storage returns soon".to_owned());
    let stays = match state.shared_group_of(of) {
        Some(group) => {
            let mut others = state.nodes().filter(|node| Some(node.id) != on);
            let has_place = others.any(|node| placement::feasible_with_group(state, of, node.id));
            (!has_place).then(|| format!("; it stays there, because no other node can take its group {}", group.name))
        }
        None => Unplaceable::of(&placement::decide(state, of, lost, on, &BTreeSet::new()))
            .map(|it| format!("; it stays there, because no other node can take it: {}", it.summary())),
    };
    Some(lost_there + &stays.or(moves).unwrap_or_default())
}

/// Returns the step of its start that takes long.
pub(super) fn start_wait(state: &State, of: &Container) -> Option<String> {
    let held = of.assignment()?;
    let start = state.node_report(held.node)?.report.starts.get(&of.id)?;
    let waits = start.epoch == held.epoch && !start.waits_for.is_empty();
    waits.then(|| format!("{} waits for {}", state.node_name(held.node), start.waits_for))
}

/// Returns an alarm for each shared storage that nodes have lost while none can use it.
pub fn storage_outages(state: &State) -> impl Iterator<Item = cluster::Alarm> {
    state.storages().filter(|storage| !storage.kind.is_local()).filter_map(|storage| {
        let (name, (node, finding)) = (&storage.name, seen_by(state, &storage.name).next()?);
        seen_by(state, name).all(|(_, finding)| !finding.is_usable() && !finding.is_pool_full()).then(|| {
            let (node, fault) = (&node.name, &finding.fault);
            let suspect = match storage.kind {
                StorageKind::Mirror { .. } => "the nodes",
                // These also need room on each node's own disk.
                StorageKind::San { .. } => "the nodes and the array",
                StorageKind::Rbd { .. } => "the nodes and Ceph",
                _ => "its server",
            };
            let text =
                cluster::AlarmText::new(format!("no node can use storage {name}, and its containers wait for it"))
                    .then(format!("check {suspect}"))
                    .aside(format!("{node}: {fault}"));
            cluster::AlarmKind::STORAGE_DOWN.about(name, text)
        })
    })
}

/// Returns how many containers have their volume on this node alone.
pub fn containers_bound(state: &State, node: &Node) -> u32 {
    let bound = state.claims(node.id).filter(|(container, _)| is_bound(state, container));
    u32::try_from(bound.count()).unwrap_or(u32::MAX)
}

/// Whether its volume is on one node alone.
pub(super) fn is_bound(state: &State, container: &Container) -> bool {
    state.storage(&container.spec.storage).is_some_and(|storage| storage.kind.is_local())
}

pub fn storage(state: &State, storage: &Storage) -> v1::Storage {
    let Storage { name, kind, registered, mark: _, settings } = storage;
    let settings = v1::StorageSettings {
        sync_rate_bytes: settings.sync_rate,
        verify_every_ms: settings.verify_every.map(millis),
        replace_after_ms: settings.replace_after.map(millis),
        allow_overcommit: settings.allows_overcommit,
        encrypt: settings.encrypts,
        array_aborts_writes: settings.aborts_writes,
        accept_late_writes: settings.accepts_late_writes,
        networks: (settings.networks.as_ref())
            .map(|subnets| v1::MirrorNetworks { subnets: subnets.iter().map(ToString::to_string).collect() }),
    };
    let kind = match kind {
        StorageKind::Directory { path } => {
            v1::storage::Kind::Directory(v1::DirectoryStorage { path: path.to_string() })
        }
        StorageKind::Local { path } => v1::storage::Kind::Local(v1::LocalStorage { path: path.to_string() }),
        StorageKind::Loop { path, bytes, protected } => v1::storage::Kind::Loop(v1::LoopStorage {
            path: path.to_string(),
            size_bytes: *bytes,
            multi_mount_protection: *protected,
        }),
        StorageKind::Mirror { path, bytes, first_port, replace_after } => {
            v1::storage::Kind::Mirror(v1::MirrorStorage {
                path: path.to_string(),
                size_bytes: *bytes,
                first_port: *first_port,
                replace_after_ms: replace_after.as_millis(),
            })
        }
        StorageKind::Rbd { path, bytes, pool, user, config } => v1::storage::Kind::Rbd(v1::RbdStorage {
            pool: pool.to_string(),
            size_bytes: *bytes,
            user: user.to_string(),
            config: config.to_string(),
            path: path.to_string(),
        }),
        StorageKind::San { path, bytes, device } => v1::storage::Kind::San(v1::SanStorage {
            device: device.to_string(),
            size_bytes: *bytes,
            path: path.to_string(),
        }),
    };
    let (mut usable, mut lost) = (0, 0);
    for (_, found) in seen_by(state, name) {
        *if found.is_usable() { &mut usable } else { &mut lost } += 1;
    }
    v1::Storage {
        name: name.to_string(),
        kind: Some(kind),
        registered_revision: registered.0,
        containers: state.storage_uses(name),
        nodes_usable: usable,
        nodes_lost: lost,
        findings: Vec::new(),
        checks: Vec::new(),
        mirrors: Vec::new(),
        lun: None,
        settings: Some(settings).filter(|it| *it != v1::StorageSettings::default()),
    }
}

pub fn lun(state: &State, lun: &cluster::Lun) -> v1::Lun {
    let node = |view: &cluster::LunNode| v1::LunNode {
        node: state.node_name(view.node),
        paths: view.paths,
        paths_up: view.paths_up,
        key: lun.live_key_of(view.node).map(|key| format!("{key:#x}")).unwrap_or_default(),
    };
    let volume = |volume: &cluster::LunVolume| {
        let id = cluster::ContainerId(volume.volume.0);
        let (container, holder) = (state.container(id), volume.hold.and_then(|hold| lun.key(hold.key)?.node));
        let former = volume.former.filter(|_| container.is_none());
        v1::LunVolume {
            container: id.to_string(),
            name: container.map(|it| it.spec.name.to_string()).unwrap_or_default(),
            bytes: volume.extents.len() as u64 * cluster::Lun::EXTENT_BYTES,
            holder: holder.map(|node| state.node_name(node)).unwrap_or_default(),
            orphan: former.map(|it| cluster::ContainerId(it.0).to_string()).unwrap_or_default(),
        }
    };
    v1::Lun {
        foreign: volumes::san::is_foreign(state, lun),
        nodes: lun.nodes.iter().filter(|view| volumes::san::is_up(state, view.node)).map(node).collect(),
        volumes: lun.volumes.iter().map(volume).collect(),
    }
}

pub fn mirror(state: &State, mirror: &cluster::Mirror, is_silent: volumes::IsSilent) -> v1::Mirror {
    let copy = |copy: &cluster::MirrorCopy| v1::MirrorCopy {
        node: state.node_name(copy.node),
        current: copy.is_current,
        usable: volumes::is_usable(state, mirror, copy, is_silent),
        sync_percent: match volumes::state_of(state, copy) {
            cluster::CopyState::Syncing(percent) => Some((*percent).into()),
            _ => None,
        },
        sync_left_ms: Some(u64::from(copy.usage.seconds_left) * 1_000)
            .filter(|left| *left > 0 && matches!(volumes::state_of(state, copy), cluster::CopyState::Syncing(_))),
        text: volumes::copy_text_seen(state, mirror, copy, is_silent),
    };
    let (container, disk) = match state.owner_of(mirror.volume) {
        Some(volumes::Owner::Disk(disk)) => (String::new(), disk.name.to_string()),
        _ => (state.volume_name(mirror.volume), String::new()),
    };
    v1::Mirror {
        container,
        disk,
        storage: mirror.storage.to_string(),
        port: mirror.port,
        size_bytes: mirror.bytes & !cluster::Mirror::EXTRA_BYTES,
        used_bytes: mirror.content_bytes(),
        verified_unix_ms: mirror.work.verification.ended.map_or(0, |at| state.unix_ms(at)),
        verifying: volumes::verification_text(state, mirror).unwrap_or_default(),
        damage: volumes::damage_text(state, mirror).unwrap_or_default().to_string(),
        encrypted: mirror.is_encrypted,
        copies: mirror.copies.iter().map(copy).collect(),
        alarm: volumes::trouble_seen(state, mirror, is_silent).unwrap_or_default().to_string(),
    }
}

/// Returns the findings of each node that has looked, by node.
pub fn storage_findings(state: &State, name: &Name) -> Vec<v1::StorageFinding> {
    let mut findings: Vec<_> = seen_by(state, name).map(|(node, found)| storage_finding(node, name, found)).collect();
    findings.sort_unstable_by(|one, other| one.node.cmp(&other.node));
    findings
}

/// Returns the findings of nodes that are up. Others may be outdated.
fn seen_by<'s>(state: &'s State, name: &Name) -> impl Iterator<Item = (&'s Node, &'s StorageFinding)> {
    let nodes = state.nodes().filter(|node| node.up().is_some());
    let name = name.clone();
    nodes.filter_map(move |node| Some((&**node, state.node_report(node.id)?.report.storages.get(&name)?)))
}

/// Returns what new copies of the container's volumes wait for, and the damage that is known.
pub(super) fn mirror_lines(state: &State, of: &Container) -> Vec<String> {
    let mirrors = state.mirrors_for(of.id, &of.spec);
    mirrors
        .flat_map(|it| [volumes::swap_text(state, it), volumes::damage_text(state, it).map(|text| text.to_string())])
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::skew;

    #[test]
    fn versions_one_step_apart_go_on_together() {
        assert_eq!((skew("0.4.1", "0.4.9"), skew("", "0.4.0"), skew("dev", "0.4.0")), Default::default());
        assert!(skew("0.3.0", "0.4.0").ends_with("upgrade the agent next"));
        assert!(skew("0.5.0", "0.4.0").ends_with("upgrade the members next"));
        for far in ["0.2.9", "0.6.0", "1.4.0"] {
            assert!(skew(far, "0.4.0").starts_with("more than one version"), "{far}");
        }
    }
}
