//! Describes a node's report about itself and its surroundings for people.

use proto::v1;

use crate::commands::storage_facts;
use crate::output::{cores, memory, word};

/// Describes the machine, one fact per line.
pub(super) fn machine(node: &v1::Node) -> Vec<String> {
    let Some(found) = node.report.as_ref().and_then(|report| report.machine.as_ref()) else { return Vec::new() };
    let total = found.total.unwrap_or_default();
    let kind = if found.hypervisor.is_empty() {
        "a physical machine".to_owned()
    } else {
        format!("a virtual machine of {}", found.hypervisor)
    };
    let checkpoints = match found.checkpoint.as_str() {
        "" if found.checkpoint_fault.is_empty() => "no checkpoints yet".to_owned(),
        "" => format!("no checkpoints: {}", found.checkpoint_fault),
        able => format!("checkpoints by {able}"),
    };
    let (has, disk) =
        (format!("{} cpu, {} memory", cores(total.cpu_millis), memory(total.memory_bytes)), memory(found.disk_bytes));
    let cgroups = word(found.cgroups().as_str_name(), "CGROUP_MODE_");
    let lines = [
        format!("{kind}: {has}, {disk} disk, including what is reserved for the host"),
        format!("Linux {}, cgroups {cgroups}, clock source {}", found.kernel, found.clock_source),
        [&*found.os, &*found.runtime].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", "),
        found.fencing_caution.clone(),
        checkpoints,
    ];
    lines.into_iter().filter(|line| !line.is_empty()).collect()
}

/// Describes the storages as the node sees them, one per line.
pub(super) fn storages(node: &v1::Node) -> Vec<String> {
    let found = node.report.iter().flat_map(|report| &report.storages);
    found.map(|found| format!("{}: {}", found.storage, storage_facts::seen(found))).collect()
}

/// Returns why published ports of the node do not work, one reason per line.
pub(super) fn faults(node: &v1::Node) -> String {
    node.report.as_ref().map_or(String::new(), |report| report.forwarding_faults.join("\n"))
}

/// Returns the addresses of members that the node cannot reach, although others of the same member work.
pub(super) fn paths_cut(node: &v1::Node) -> String {
    let cut = node.report.iter().flat_map(|report| &report.paths_cut);
    let line = |path: &v1::CutPath| format!("{} at {}; another address of it works", path.member, path.address);
    cut.map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_lead_where_it_should_is_a_line_each() {
        let cut = |member: &str, address: &str| v1::CutPath { member: member.into(), address: address.into() };
        let report = v1::NodeReport {
            forwarding_faults: vec!["it has no program nft; install the package nftables".into()],
            paths_cut: vec![cut("m1", "10.1.0.1:7441"), cut("m2", "10.1.0.2:7441")],
            ..v1::NodeReport::default()
        };
        let node = v1::Node { report: Some(report), ..v1::Node::default() };
        assert_eq!(faults(&node), "it has no program nft; install the package nftables");
        assert_eq!(paths_cut(&node).lines().count(), 2);
        assert!(paths_cut(&node).starts_with("m1 at 10.1.0.1:7441; "));
        assert_eq!((faults(&v1::Node::default()), paths_cut(&v1::Node::default())), Default::default());
    }
}
