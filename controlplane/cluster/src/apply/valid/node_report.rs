//! Limits on what nodes report.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::apply::invalid;
use crate::command::Rejected;
use crate::model::ids::{ContainerId, Name};
use crate::model::inventory::Inventory;
use crate::model::live::{LiveReport, Receiver};
use crate::model::machine::Machine;
use crate::model::node::NodeFacts;
use crate::model::report::{Forwarding, NodeReport, StartFinding, StorageFinding};
use crate::model::resources::Resources;
use crate::model::tunnel::{TUNNEL_NETWORKS_MAX, TunnelReport};

/// On all storages of a node together.
const TEMPLATES_MAX: usize = 10_000;

/// Maximum number of member addresses in a report.
const PATHS_MAX: usize = 256;

/// Maximum length of the reason for one fault of many.
const FAULT_MAX: usize = 512;

pub(in crate::apply) fn facts(facts: &NodeFacts) -> Result<(), Rejected> {
    if !facts.capacity.within(Resources::LIMIT) {
        return Err(invalid("facts.capacity", format!("{} is more than any machine has", facts.capacity)));
    }
    if facts.runtimes.len() > LABELS_MAX || facts.runtimes_refused.len() > LABELS_MAX {
        return Err(invalid("facts.runtimes", format!("more than {LABELS_MAX} runtimes")));
    }
    let lines = facts.runtimes.iter().chain(facts.runtimes_refused.iter()).chain([&facts.class_reason, &facts.version]);
    for text in lines {
        if text.len() > LINE_MAX {
            return Err(invalid("facts", format!("a text has {} bytes; at most {LINE_MAX} are allowed", text.len())));
        }
    }
    Ok(())
}

/// Limits everything in a report, so that a faulty node cannot fill the log.
pub(in crate::apply) fn report(report: &NodeReport) -> Result<(), Rejected> {
    let NodeReport {
        storages,
        templates,
        machine,
        networks,
        forwarding: Forwarding { v4, v6 },
        paths,
        feature_level: _,
        runs_systems: _,
        addresses,
        networks_lost,
        live,
        devices,
        starts,
        agent_version,
        can_pause: _,
        has_update_program: _,
        rechecked: _,
        interfaces_down,
        folders,
        stalls,
        test_frames,
        addresses_missing,
        tunnel,
        images,
    } = report;
    tunnel_report(tunnel)?;
    if test_frames.len() > networks.len() {
        return Err(invalid("report.test_frames", "there are more than there are networks"));
    }
    if addresses_missing.len() > NodeReport::STARTS_MAX {
        return Err(invalid("report.addresses_missing", format!("at most {} are allowed", NodeReport::STARTS_MAX)));
    }
    if images.len() > NodeReport::IMAGES_MAX {
        return Err(invalid("report.images", format!("at most {} are allowed", NodeReport::IMAGES_MAX)));
    }
    if stalls.len() > NodeReport::STALLS_MAX {
        return Err(invalid("report.stalls", format!("at most {} are allowed", NodeReport::STALLS_MAX)));
    }
    if interfaces_down.len() > NodeReport::STARTS_MAX {
        return Err(invalid("report.interfaces_down", format!("at most {} are allowed", NodeReport::STARTS_MAX)));
    }
    interfaces_down.values().try_for_each(|name| line("report.interfaces_down", name, LINE_MAX))?;
    if folders.len() > crate::FOLDERS_MAX {
        return Err(invalid("report.folders", "there are more than there can be folders"));
    }
    folders.values().try_for_each(|fault| line("report.folders", fault, LINE_MAX))?;
    if devices.len() > crate::DISKS_MAX {
        return Err(invalid("report.devices", "there are more than there can be disks"));
    }
    devices.values().try_for_each(|fault| line("report.devices", fault, LINE_MAX))?;
    live_report(live)?;
    line("report.agent_version", agent_version, LINE_MAX)?;
    if addresses.len() > NodeReport::ADDRESSES_MAX {
        return Err(invalid("report.addresses", format!("at most {} are allowed", NodeReport::ADDRESSES_MAX)));
    }
    // Lost networks must be among the checked ones, whose number is limited already.
    if let Some(stranger) = networks_lost.iter().find(|network| !networks.contains_key(*network)) {
        return Err(invalid("report.networks_lost", format!("nothing is said of {stranger}")));
    }
    if paths.len() > PATHS_MAX {
        let problem = format!("{} addresses of members; at most {PATHS_MAX} are allowed", paths.len());
        return Err(invalid("report.paths", problem));
    }
    paths.keys().try_for_each(|path| address("report.paths", path))?;
    [v4, v6].into_iter().try_for_each(|fault| line("report.forwarding", fault, FAULT_MAX))?;
    inventory(templates)?;
    self::machine(machine)?;
    if networks.len() > ITEMS_MAX {
        let problem = format!("{} networks; at most {ITEMS_MAX} are allowed", networks.len());
        return Err(invalid("report.networks", problem));
    }
    networks.values().try_for_each(|fault| line("report.networks", fault, FAULT_MAX))?;
    storage_findings(storages)?;
    start_findings(starts)
}

fn tunnel_report(report: &TunnelReport) -> Result<(), Rejected> {
    const FIELD: &str = "report.tunnel";
    let TunnelReport { key, address: _, addresses, fault } = report;
    if !key.is_empty() && key.len() != TunnelReport::KEY_BYTES {
        return Err(invalid(FIELD, format!("its key has {} bytes, not {}", key.len(), TunnelReport::KEY_BYTES)));
    }
    if addresses.len() > TUNNEL_NETWORKS_MAX {
        return Err(invalid(FIELD, format!("at most {TUNNEL_NETWORKS_MAX} addresses are allowed")));
    }
    line(FIELD, fault, FAULT_MAX)
}

fn machine(machine: &Machine) -> Result<(), Rejected> {
    const FIELD: &str = "report.machine";
    let Machine {
        total,
        disk_bytes: _,
        kernel,
        cgroups: _,
        clock_source,
        hypervisor,
        checkpoint,
        checkpoint_fault,
        os,
        runtime,
        is_disk_low: _,
    } = machine;
    if !total.within(Resources::LIMIT) {
        return Err(invalid(FIELD, format!("{total} is more than any machine has")));
    }
    let texts = [kernel, clock_source, hypervisor, checkpoint, checkpoint_fault, os, runtime];
    texts.into_iter().try_for_each(|text| line(FIELD, text, FAULT_MAX))
}

fn inventory(inventory: &Inventory) -> Result<(), Rejected> {
    const FIELD: &str = "report.templates";
    let by_storage = &inventory.by_storage;
    if by_storage.len() > ITEMS_MAX {
        return Err(invalid(FIELD, format!("{} storages; at most {ITEMS_MAX} are allowed", by_storage.len())));
    }
    let named: usize = by_storage.values().map(|templates| templates.present.len() + templates.damaged.len()).sum();
    if named > TEMPLATES_MAX {
        return Err(invalid(FIELD, format!("{named} copies of templates; at most {TEMPLATES_MAX} are allowed")));
    }
    let ordered = |names: &[Name]| names.is_sorted_by(|one, next| one < next);
    match by_storage.values().all(|templates| ordered(&templates.present) && ordered(&templates.damaged)) {
        true => Ok(()),
        false => Err(invalid(FIELD, "names must be in ascending order, none twice")),
    }
}

/// Length of a public key: a point of the curve P-256.
const KEY_BYTES: usize = 64;

fn live_report(report: &LiveReport) -> Result<(), Rejected> {
    const FIELD: &str = "report.live";
    let LiveReport { works: _, cpu_flags, findings, own_users: _, pre_copies: _, is_broken: _ } = report;
    line(FIELD, cpu_flags, LINE_MAX)?;
    if findings.len() > LiveReport::FINDINGS_MAX {
        let problem = format!("{} containers; at most {} are allowed", findings.len(), LiveReport::FINDINGS_MAX);
        return Err(invalid(FIELD, problem));
    }
    let mut texts = findings.values().flat_map(|finding| [&finding.obstacle, &finding.lost]);
    texts.try_for_each(|text| line(FIELD, text, FAULT_MAX))
}

pub(in crate::apply) fn receiver(receiver: &Receiver) -> Result<(), Rejected> {
    if receiver.key.len() != KEY_BYTES {
        return Err(invalid("receiver.key", format!("has {} bytes, not {KEY_BYTES}", receiver.key.len())));
    }
    line("receiver.address", &receiver.address, FAULT_MAX)
}

/// Returns a node's reason as one short line. Refusing the report instead would leave the move without an end.
pub(in crate::apply) fn tidied(reason: &str) -> Arc<str> {
    let shown = |c: &char| line("reason", c.encode_utf8(&mut [0; 4]), 4).is_ok();
    reason.chars().filter(shown).take(FAULT_MAX).collect::<String>().into()
}

fn storage_findings(storages: &BTreeMap<Name, StorageFinding>) -> Result<(), Rejected> {
    if storages.len() > ITEMS_MAX {
        let problem = format!("{} storages; at most {ITEMS_MAX} are allowed", storages.len());
        return Err(invalid("report.storages", problem));
    }
    let versions = storages.values().filter_map(|finding| Some(&finding.nfs.as_ref()?.version));
    if storages.values().any(|finding| finding.disk.stamps.len() > crate::STAMPS_MAX) {
        return Err(invalid("storages", "a disk has too many stamps"));
    }
    let texts = storages.values().flat_map(|it| [&it.fault, &it.mark, &it.hazard, &it.kernel_without_drbd]);
    texts.chain(versions).try_for_each(|text| line("report.storages", text, FAULT_MAX))
}

fn start_findings(starts: &BTreeMap<ContainerId, StartFinding>) -> Result<(), Rejected> {
    if starts.len() > NodeReport::STARTS_MAX {
        let problem = format!("{} containers; at most {} are allowed", starts.len(), NodeReport::STARTS_MAX);
        return Err(invalid("report.starts", problem));
    }
    let mut texts = starts.values().flat_map(|finding| [&finding.waits_for, &finding.repaired]);
    texts.try_for_each(|text| line("report.starts", text, FAULT_MAX))
}
