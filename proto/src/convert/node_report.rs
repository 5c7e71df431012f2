//! Reports of nodes about themselves and their surroundings.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{
    AreaMethod, CgroupMode, ContainerId, Epoch, Forwarding, Inventory, LateWrites, Machine, MemberId, NfsMount,
    NodeReport, PathFinding, Revision, Span, StartFinding, StorageFinding, StorageTemplates,
};

use super::fields::{nested, same_fields};
use super::{ConvertError, Result, choice, maybe, name, same_variants, text};
use crate::wire;

same_variants! {
    AreaMethod = wire::AreaMethod { Unknown, Overlay, Reflink, Copy }
    LateWrites = wire::LateWrites { Unknown, Refused, OwnDisk, NotNfs, RootSquashed, OwnersFixed, Unchecked }
    CgroupMode = wire::CgroupMode { Unknown, V1, Hybrid, V2 }
}

nested! { NodeReport = wire::NodeReport }

impl From<&NodeReport> for wire::NodeReport {
    fn from(report: &NodeReport) -> wire::NodeReport {
        let NodeReport {
            storages,
            templates,
            machine,
            networks,
            forwarding,
            paths,
            feature_level,
            runs_systems,
            devices,
            folders,
            addresses,
            networks_lost,
            live,
            starts,
            agent_version,
            can_pause,
            has_update_program,
            rechecked,
            interfaces_down,
            stalls,
            test_frames,
            addresses_missing,
            tunnel,
            images,
        } = report;
        let path = |(address, path): (&Arc<str>, &PathFinding)| {
            let PathFinding { member, works } = *path;
            wire::PathFinding { address: text(address), member: member.0, works }
        };
        let Forwarding { v4, v6 } = forwarding;
        let finding = |(storage, finding): (&cluster::Name, &StorageFinding)| {
            let StorageFinding {
                fault,
                bytes_total,
                bytes_free,
                latency,
                areas,
                mark,
                late_writes,
                nfs,
                hazard,
                bytes_reserved,
                disk,
                kernel_without_drbd,
            } = finding;
            wire::StorageFinding {
                storage: storage.to_string(),
                fault: text(fault),
                bytes_total: *bytes_total,
                bytes_free: *bytes_free,
                latency_ns: latency.0,
                areas: wire::AreaMethod::from(*areas).into(),
                mark: text(mark),
                hazard: text(hazard),
                kernel_without_drbd: text(kernel_without_drbd),
                bytes_reserved: *bytes_reserved,
                disk: (!disk.stamps.is_empty()).then(|| disk.into()),
                late_writes: (*late_writes != LateWrites::Unknown).then(|| wire::LateWrites::from(*late_writes).into()),
                nfs: nfs.as_ref().map(|nfs| wire::NfsMount { version: text(&nfs.version), soft: nfs.is_soft }),
            }
        };
        let start = |(container, start): (&ContainerId, &StartFinding)| {
            let StartFinding { epoch, waits_for, repaired } = start;
            wire::StartFinding {
                container: container.0,
                epoch: epoch.0,
                waits_for: text(waits_for),
                repaired: text(repaired),
            }
        };
        wire::NodeReport {
            storages: storages.iter().map(finding).collect(),
            templates: templates.by_storage.iter().map(storage_templates).collect(),
            machine: (**machine != Machine::default()).then(|| (&**machine).into()),
            networks: networks
                .iter()
                .map(|(network, fault)| wire::NetworkFinding { network: network.to_string(), fault: text(fault) })
                .collect(),
            forwarding: (*forwarding != Forwarding::default()).then(|| wire::Forwarding { v4: text(v4), v6: text(v6) }),
            paths: paths.iter().map(path).collect(),
            feature_level: *feature_level,
            runs_systems: *runs_systems,
            devices: devices.iter().map(|(disk, fault)| (disk.to_string(), text(fault))).collect(),
            folders: folders.iter().map(|(folder, fault)| (folder.to_string(), text(fault))).collect(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
            networks_lost: networks_lost.iter().map(ToString::to_string).collect(),
            live: (**live != cluster::LiveReport::default()).then(|| (&**live).into()),
            starts: starts.iter().map(start).collect(),
            agent_version: text(agent_version),
            can_pause: *can_pause,
            has_update_program: *has_update_program,
            rechecked: rechecked.0,
            interfaces_down: interfaces_down.iter().map(|(id, name)| (id.0, text(name))).collect(),
            stalls: stalls.iter().map(|(id, epoch)| (id.0, epoch.0)).collect(),
            images: images.iter().map(|(id, epoch)| (id.0, epoch.0)).collect(),
            test_frames: test_frames.iter().map(|(network, has_passed)| (network.to_string(), *has_passed)).collect(),
            addresses_missing: addresses_missing.iter().map(|(id, address)| (id.0, address.to_string())).collect(),
            tunnel: (**tunnel != cluster::TunnelReport::default()).then(|| (&**tunnel).into()),
        }
    }
}

same_fields! {
    Machine = wire::Machine {
        total, disk_bytes, kernel, cgroups, clock_source, hypervisor, checkpoint, checkpoint_fault, os, runtime,
        is_disk_low,
    }
}

impl TryFrom<wire::NodeReport> for NodeReport {
    type Error = ConvertError;

    fn try_from(report: wire::NodeReport) -> Result<NodeReport> {
        let wire::NodeReport {
            storages,
            templates,
            machine,
            networks,
            forwarding,
            paths,
            feature_level,
            runs_systems,
            devices,
            folders,
            addresses,
            networks_lost,
            live,
            starts,
            agent_version,
            can_pause,
            has_update_program,
            rechecked,
            interfaces_down,
            stalls,
            test_frames,
            addresses_missing,
            tunnel,
            images,
        } = report;
        let path =
            |it: wire::PathFinding| (it.address.into(), PathFinding { member: MemberId(it.member), works: it.works });
        let wire::Forwarding { v4, v6 } = forwarding.unwrap_or_default();
        let mut found = BTreeMap::new();
        for (place, finding) in storages.into_iter().enumerate() {
            let at = |error: ConvertError| error.under(&format!("storages[{place}]"));
            let storage = name("storage", &finding.storage).map_err(at)?;
            let areas = choice::<wire::AreaMethod, _>("areas", finding.areas).map_err(at)?;
            let late_writes = finding.late_writes.map(|it| choice::<wire::LateWrites, _>("late_writes", it));
            let finding = StorageFinding {
                fault: finding.fault.into(),
                bytes_total: finding.bytes_total,
                bytes_free: finding.bytes_free,
                latency: Span(finding.latency_ns),
                areas,
                mark: finding.mark.into(),
                hazard: finding.hazard.into(),
                kernel_without_drbd: finding.kernel_without_drbd.into(),
                bytes_reserved: finding.bytes_reserved,
                disk: super::maybe("disk", finding.disk)?.unwrap_or_default(),
                late_writes: late_writes.transpose().map_err(at)?.unwrap_or_default(),
                nfs: finding.nfs.map(|nfs| NfsMount { version: nfs.version.into(), is_soft: nfs.soft }),
            };
            if found.insert(storage, finding).is_some() {
                return Err(at(ConvertError::invalid("storage", "is named twice")));
            }
        }
        let network = |it: wire::NetworkFinding| Ok((name("networks.network", &it.network)?, it.fault.into()));
        let networks = Arc::new(networks.into_iter().map(network).collect::<Result<_>>()?);
        let lost = |network: String| name("networks_lost", &network);
        let start = |wire::StartFinding { container, epoch, waits_for, repaired }| {
            let start = StartFinding { epoch: Epoch(epoch), waits_for: waits_for.into(), repaired: repaired.into() };
            (ContainerId(container), start)
        };
        Ok(NodeReport {
            storages: Arc::new(found),
            templates: inventory(templates)?,
            machine: Arc::new(maybe("machine", machine)?.unwrap_or_default()),
            networks,
            forwarding: Forwarding { v4: v4.into(), v6: v6.into() },
            paths: Arc::new(paths.into_iter().map(path).collect()),
            feature_level,
            runs_systems,
            devices: super::disk::devices(devices)?,
            folders: super::catalogue_and_folders::faults(folders)?,
            addresses: super::network::addresses("addresses", &addresses)?,
            networks_lost: Arc::new(networks_lost.into_iter().map(lost).collect::<Result<_>>()?),
            live: super::live::live_report(live),
            starts: Arc::new(starts.into_iter().map(start).collect()),
            agent_version: agent_version.into(),
            can_pause,
            has_update_program,
            rechecked: cluster::Revision(rechecked),
            interfaces_down: Arc::new(
                interfaces_down.into_iter().map(|(id, name)| (cluster::ContainerId(id), name.into())).collect(),
            ),
            images: Arc::new(images.into_iter().map(|(id, epoch)| (ContainerId(id), Epoch(epoch))).collect()),
            stalls: Arc::new(stalls.into_iter().map(|(id, epoch)| (ContainerId(id), Epoch(epoch))).collect()),
            test_frames: Arc::new(
                (test_frames.into_iter().map(|(network, has_passed)| Ok((name("test_frames", &network)?, has_passed))))
                    .collect::<Result<_>>()?,
            ),
            tunnel: Arc::new(super::maybe("tunnel", tunnel)?.unwrap_or_default()),
            addresses_missing: Arc::new(
                (addresses_missing.into_iter())
                    .map(|(id, text)| Ok((ContainerId(id), super::network::address("addresses_missing", &text)?)))
                    .collect::<Result<_>>()?,
            ),
        })
    }
}

fn storage_templates((storage, templates): (&cluster::Name, &StorageTemplates)) -> wire::StorageTemplates {
    let StorageTemplates { seen, present, damaged } = templates;
    let names = |names: &[cluster::Name]| names.iter().map(ToString::to_string).collect();
    wire::StorageTemplates {
        storage: storage.to_string(),
        seen: seen.0,
        present: names(present),
        damaged: names(damaged),
    }
}

fn inventory(by_storage: Vec<wire::StorageTemplates>) -> Result<Inventory> {
    let mut found = BTreeMap::new();
    for (place, templates) in by_storage.into_iter().enumerate() {
        let at = |error: ConvertError| error.under(&format!("templates[{place}]"));
        let names =
            |field: &str, names: &[String]| names.iter().map(|it| name(field, it)).collect::<Result<Arc<[_]>>>();
        let storage = name("storage", &templates.storage).map_err(at)?;
        let templates = StorageTemplates {
            seen: Revision(templates.seen),
            present: names("present", &templates.present).map_err(at)?,
            damaged: names("damaged", &templates.damaged).map_err(at)?,
        };
        if found.insert(storage, templates).is_some() {
            return Err(at(ConvertError::invalid("storage", "is named twice")));
        }
    }
    Ok(Inventory { by_storage: Arc::new(found) })
}
