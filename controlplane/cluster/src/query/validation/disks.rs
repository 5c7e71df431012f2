//! Judges each shared disk: whether a member has it, and whether another could take it over after the loss of a node.

use super::{Check, Verdict};
use crate::model::disk::{Disk, DiskMode};
use crate::query::disks::{DiskEligibility, eligibility, fault_on, summary};
use crate::state::State;

/// Returns one check for each disk.
pub fn disks(state: &State) -> Vec<Check> {
    state.disks().map(|disk| judge(state, disk)).collect()
}

fn judge(state: &State, disk: &Disk) -> Check {
    let name = &disk.name;
    let check = Check::new("disk", name.as_str(), "seen by 2 nodes, with a member on each");
    let show = format!("`quoratectl disk show {name}` lists its members");
    let faults = || state.nodes().filter(|node| node.up().is_some()).map(|it| (it, fault_on(state, disk, it.id)));
    let seeing = faults().filter(|(_, fault)| fault.is_none()).count();
    if let Some((node, fault)) = faults().find_map(|(node, fault)| Some((node, fault?))).filter(|_| seeing < 2) {
        let remedy = format!("make the disk available on {}", node.name);
        return check.bad(Verdict::Fail, format!("{} does not see it: {fault}", node.name), remedy);
    }
    let members = || state.disk_members(name).map(|member| (member, eligibility(state, disk, member)));
    let is_stuck = disk.reservations.values().any(|held| held.release.as_ref().is_some_and(|it| it.is_blocked));
    let is_free = disk.reservations.is_empty() && disk.spec.mode != DiskMode::PassThrough;
    if is_stuck || is_free && members().any(|(_, is)| matches!(is, DiskEligibility::Failed(_))) {
        return check.bad(Verdict::Fail, summary(state, disk), show);
    }
    if is_free {
        return check.bad(Verdict::Warn, summary(state, disk), show);
    }
    let is_able = |is: &DiskEligibility| match disk.spec.mode {
        DiskMode::PassThrough => *is == DiskEligibility::Booting,
        DiskMode::OneWriter | DiskMode::Readers => matches!(is, DiskEligibility::Ready | DiskEligibility::Unasked),
    };
    let mut nodes: Vec<_> =
        members().filter(|(_, is)| is_able(is)).filter_map(|(it, _)| it.assignment()).map(|it| it.node).collect();
    nodes.sort();
    nodes.dedup();
    if nodes.len() < 2 {
        let remedy = format!("run another member on another node, with `--shared-disk {name}=PATH`");
        return check.bad(Verdict::Warn, "no member on another node is ready to take it over", remedy);
    }
    check.good(format!("members on {} of the {seeing} nodes that see it", nodes.len()))
}
