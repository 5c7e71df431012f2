//! Reduces commands that older members cannot read to ones they can, where the result is the same.

use std::sync::Arc;

use crate::command::{Command, IntentOrder, Report, Reported, WorkCommand};
use crate::level::{
    CAPACITY, DISKS, FILTERS, LATE_WRITES, Level, MIGRATION, NETWORK_LOSS, PAUSES, PORTS_AND_USERS, PRIVILEGES,
    READINESS, REHEARSALS, SYSTEM,
};
use crate::model::container::{End, Observed};
use crate::model::failures::Limit;
use crate::model::live::LiveReport;
use crate::model::planned_work::DrainOptions;
use crate::model::report::{Forwarding, LateWrites, NodeReport};

/// Returns the report of a container as members that read `level` can keep it.
pub fn plain(mut report: Report, level: u32) -> Report {
    if let Reported::Observed(Observed::Closed { end: End::Exited(exit) }) = &mut report.what
        && level < exit.level()
    {
        *exit = exit.plain();
    }
    if let Reported::Unready { .. } = &report.what
        && level < CAPACITY
    {
        report.what = Reported::Observed(Observed::Running);
    }
    report
}

/// Returns the lowest level that can keep `report`, and read what the planner makes of it.
pub fn of_report(report: &NodeReport) -> u32 {
    report.level().max(SYSTEM)
}

/// Returns as much of `report` as members that read `level` can keep. The node sends the rest again when they have been upgraded.
pub fn reduced(report: Arc<NodeReport>, level: u32) -> Arc<NodeReport> {
    if of_report(&report) <= level {
        return report;
    }
    let mut kept = (*report).clone();
    if level < crate::level::V0_7 {
        Arc::make_mut(&mut kept.machine).is_disk_low = false;
        kept.images = Arc::default();
    }
    if level < crate::level::TUNNELS {
        kept.tunnel = Arc::default();
        for finding in Arc::make_mut(&mut kept.storages).values_mut() {
            finding.kernel_without_drbd = Arc::default();
        }
    }
    if level < crate::level::SITE {
        // These members know no last resort: a container that they stop on such a node might start nowhere.
        for (network, _) in std::mem::take(&mut kept.test_frames).iter().filter(|(_, has_passed)| !**has_passed) {
            Arc::make_mut(&mut kept.networks_lost).remove(network);
        }
        kept.addresses_missing = Arc::default();
    }
    if level < crate::level::WAYS_BACK {
        Arc::make_mut(&mut kept.storages).values_mut().for_each(|finding| finding.disk = Default::default());
    }
    if level < crate::level::SAFE_ACTIONS {
        kept.stalls = Arc::default();
        let machine = Arc::make_mut(&mut kept.machine);
        (machine.os, machine.runtime) = Default::default();
        let live = Arc::make_mut(&mut kept.live);
        live.is_broken = false;
        for finding in live.findings.values_mut() {
            // These members would neither choose a target that restores the state, nor act on its loss.
            if finding.needs_new_target && finding.obstacle.is_empty() {
                finding.obstacle = "it has state that migrates only once all members are upgraded".into();
            }
            (finding.lost, finding.needs_new_target) = Default::default();
        }
    }
    if level < crate::level::DISK_FAULTS {
        for finding in Arc::make_mut(&mut kept.storages).values_mut() {
            (finding.hazard, finding.bytes_reserved) = Default::default();
        }
    }
    if level < crate::level::MOVING_IN {
        kept.interfaces_down = Arc::default();
    }
    if level < READINESS {
        kept.rechecked = Default::default();
        Arc::make_mut(&mut kept.live).findings.values_mut().for_each(|finding| finding.skips_pre_copy = false);
    }
    if level < PAUSES {
        (kept.can_pause, kept.has_update_program) = (false, false);
        kept.folders = Arc::default();
        kept.live = Arc::new(LiveReport { pre_copies: false, ..(*kept.live).clone() });
    }
    if level < LATE_WRITES {
        (kept.starts, kept.agent_version) = Default::default();
        for finding in Arc::make_mut(&mut kept.storages).values_mut() {
            (finding.late_writes, finding.nfs) = (LateWrites::Unknown, None);
        }
    }
    if level < DISKS {
        kept.devices = Arc::default();
    }
    if level < FILTERS {
        kept.addresses = Arc::default();
    }
    if level < REHEARSALS {
        kept.live = Arc::new(LiveReport { own_users: false, ..(*kept.live).clone() });
    }
    if level < MIGRATION {
        kept.live = Arc::default();
    }
    if level < PRIVILEGES {
        kept.runs_systems = false;
    }
    if level < NETWORK_LOSS {
        kept.networks_lost = Arc::default();
    }
    if level < PORTS_AND_USERS {
        kept = NodeReport { forwarding: Forwarding::default(), paths: Arc::default(), feature_level: 0, ..kept };
    }
    Arc::new(kept)
}

/// Returns `command` without budgets that say what is usual anyway: members below [`BUDGETS`](crate::level::BUDGETS) read them as left out.
/// A drain without options becomes the drain that all versions know.
pub fn made_plain(mut command: Command) -> Command {
    if let Command::Work(WorkCommand::Drain { node, options }) = command
        && options == DrainOptions::default()
    {
        return Command::SetNodeIntent { node, intent: IntentOrder::Drain };
    }
    let (Command::CreateContainer { spec, .. }
    | Command::ApplyContainer { spec, .. }
    | Command::ImportContainer { spec, .. }) = &mut command
    else {
        return command;
    };
    let (restarts, failovers) = (spec.restart.budget, spec.failover);
    let insists = restarts.insists_on(Limit::RESTARTS) != (false, false)
        || failovers.insists_on(Limit::FAILOVERS) != (false, false);
    if insists {
        let spec = Arc::make_mut(spec);
        spec.restart.budget = restarts.unless_usual(Limit::RESTARTS);
        spec.failover = failovers.unless_usual(Limit::FAILOVERS);
    }
    command
}
