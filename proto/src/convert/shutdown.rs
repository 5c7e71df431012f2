//! The shutdown of the cluster: its state and commands, and what users are shown.

use cluster::query::shutdown;
use cluster::{
    ContainerId, LeavingMember, LeavingNode, Names as _, Power, PowerAction, PowerCommand, Shutdown, ShutdownCause,
    Span, State, WallTime,
};

use super::fields::{empty_is_none, same_fields, under};
use super::oneof::same_oneof;
use super::{Result, same_variants};
use crate::v1;
use crate::wire::{self, power_command};

/// Maximum number of containers that a reply names.
const NAMED_MAX: usize = 1_000;

same_variants! {
    PowerAction = wire::PowerAction { Reboot, PowerOff }
    ShutdownCause = wire::ShutdownCause { Operator, MajorityEnds, AllNodesLeave }
}

same_fields! {
    Power = wire::Power { members, nodes, majority_end with empty_is_none, shutdown }
    LeavingMember = wire::LeavingMember { member, action }
    LeavingNode = wire::LeavingNode { node, incarnation }
    Shutdown = wire::Shutdown {
        cause, begun: begun_unix_ms, deadline: deadline_unix_ms, stopped: stopped_unix_ms, rebooted, rebooting,
    }
}

pub fn write_action(action: Option<PowerAction>) -> i32 {
    empty_is_none::write(&action)
}

pub fn read_action(number: i32) -> Result<Option<PowerAction>> {
    under("action", empty_is_none::read(number))
}

same_oneof! {
    PowerCommand = power_command::What in wire::PowerCommand.what {
        ShutDown { within: within_ns } in power_command::ShutDown,
        Resume,
        NotePowerCut { node },
        NoteMember { member, action with empty_is_none, absent, is_certain } in power_command::NoteMember,
        NoteNode { node, incarnation, waits } in power_command::NoteNode,
        StopContainer { container, epoch } in power_command::StopContainer,
        Advance { silent } in power_command::Advance,
    }
}

/// Returns the progress of the shutdown, or the plan of one.
pub fn progress(state: &State, now: WallTime) -> v1::GetShutdownReply {
    let cause = state.shutdown().map_or(ShutdownCause::Operator, |it| it.cause);
    let mut ends: Vec<_> = shutdown::latest_ends(state, cause).into_iter().collect();
    ends.sort_by_key(|(_, end)| *end);
    let stop = |(id, end): &(ContainerId, Span)| {
        let container = state.container(*id)?;
        Some(v1::ShutdownStop {
            container: container.spec.name.to_string(),
            node: state.node_name(container.assignment()?.node),
            after: shutdown::dependents(state, container).map(|it| it.spec.name.to_string()).collect(),
            grace_ms: container.spec_in_force().stop_grace.as_millis(),
            within_ms: end.as_millis(),
        })
    };
    let present = state.at(now);
    let is_busy = shutdown::work_under_way(&present).is_some();
    let stage = match state.shutdown() {
        None => v1::ShutdownStage::None,
        Some(it) if shutdown::is_done(state, it, now) && !is_busy => v1::ShutdownStage::Done,
        Some(it) if it.deadline <= now && (is_busy || !ends.is_empty()) => v1::ShutdownStage::Overdue,
        Some(_) => v1::ShutdownStage::Stopping,
    };
    let unsealed = state.mirrors().filter(|it| it.is_open && it.current().any(|copy| !copy.is_sealed));
    v1::GetShutdownReply {
        stage: stage.into(),
        text: shutdown::progress_text(&present),
        remaining: ends.len() as u64,
        stops: ends[ends.len().saturating_sub(NAMED_MAX)..].iter().filter_map(stop).collect(),
        unsealed: unsealed.count() as u64,
        left_ms: state.shutdown().map_or(0, |it| it.deadline.since(now).as_millis()),
        revision: state.revision().0,
        no_majority: None,
    }
}
