//! Containers: desired state, placement and status.

use cluster::{
    AfterStop, Assignment, ChecksHold, Class, Container, Desired, End, Exit, FrozenEpoch, LastPause, NodeFailure,
    NodeHistory, Observed, OnQuorumLoss, Order, Placement, RestartCondition, StartFailure, Status, Unplaced,
    VolumeAccess, VolumeState,
};

use super::fields::{empty_is_none, nested, same_fields, unindexed};
use super::oneof::same_oneof;
use super::{ConvertError, NOTHING, Result, required, same_variants};
use crate::wire::{self, end, exit, observed, order, placement, unplaced};

same_variants! {
    Class = wire::Class { Guaranteed, BestEffort, None }
    OnQuorumLoss = wire::OnQuorumLoss { Stop, Keep, Pause }
    RestartCondition = wire::RestartCondition { Always, OnFailure, Never }
    Desired = wire::Desired { Running, Stopped, Deleted }
    AfterStop = wire::AfterStop { Rest, Restart }
}

/// Converts enums whose first variant is the default, so that messages from before them read as that.
macro_rules! with_default {
    ($($name:ident { $($variant:ident),+ })+) => {$(
        impl super::fields::Field<i32> for $name {
            fn write(&self) -> i32 {
                match self { $($name::$variant => wire::$name::$variant.into()),+ }
            }

            fn read(number: i32) -> Result<$name> {
                match wire::$name::try_from(number) {
                    $(Ok(wire::$name::$variant) => Ok($name::$variant),)+
                    Err(_) => Err(ConvertError::invalid("", format!("{number} is unknown"))),
                }
            }
        }
    )+};
}

with_default! {
    VolumeState { Used, Blank, Missing }
    VolumeAccess { Create, Seed, Open, Repair }
}

const SIGHUP: i32 = 1;
const SIGINT: i32 = 2;
const SIGKILL: i32 = 9;

impl From<&Exit> for wire::Exit {
    fn from(exit: &Exit) -> wire::Exit {
        let out_of_memory = *exit == Exit::OutOfMemory;
        let by_reboot = matches!(exit, Exit::Rebooted | Exit::PoweredOff);
        let exit = match *exit {
            Exit::Code(code) => exit::Exit::Code(code),
            Exit::Signal(signal) => exit::Exit::Signal(signal),
            Exit::Unknown => exit::Exit::Unknown(NOTHING),
            Exit::OutOfMemory => exit::Exit::Signal(SIGKILL),
            Exit::Rebooted => exit::Exit::Signal(SIGHUP),
            Exit::PoweredOff => exit::Exit::Signal(SIGINT),
        };
        wire::Exit { exit: Some(exit), out_of_memory, by_reboot }
    }
}

impl TryFrom<wire::Exit> for Exit {
    type Error = ConvertError;

    fn try_from(exit: wire::Exit) -> Result<Exit> {
        Ok(match required("exit", exit.exit)? {
            exit::Exit::Signal(SIGKILL) if exit.out_of_memory => Exit::OutOfMemory,
            exit::Exit::Signal(SIGHUP) if exit.by_reboot => Exit::Rebooted,
            exit::Exit::Signal(SIGINT) if exit.by_reboot => Exit::PoweredOff,
            exit::Exit::Code(code) => Exit::Code(code),
            exit::Exit::Signal(signal) => Exit::Signal(signal),
            exit::Exit::Unknown(_) => Exit::Unknown,
        })
    }
}

nested! { Exit = wire::Exit }

same_oneof! {
    End = end::End in wire::End.end {
        Stopped,
        Exited(exit) as "exited",
        StartFailed { reason },
        Refused { reason },
        Unhealthy { reason },
        Done { bytes },
        Failed { reason },
        HandedOver { attempt },
        NotResumed { reason },
        VolumeMissing { reason },
    }
}

same_oneof! {
    Observed = observed::Observed in wire::Observed.observed {
        Starting,
        Running,
        Stopping,
        Closed { end } as "closed",
    }
}

same_fields! {
    Status = wire::Status {
        node, epoch, observed, since, started: started_unix_ms, unready with empty_is_none,
        ready_since: ready_since_unix_ms,
    }
    Assignment = wire::Assignment { node, incarnation, epoch, on_quorum_loss, order, since, live, last_pause, recheck, outdated_interfaces }
    NodeHistory = wire::NodeHistory { requested, planned, failures, frozen }
    FrozenEpoch = wire::FrozenEpoch { assignment, name }
    NodeFailure = wire::NodeFailure { node, boot, at: at_unix_ms, has_run, reason }
    LastPause = wire::LastPause { ended: ended_unix_ms, took: took_ns }
    ChecksHold = wire::ChecksHold { until: until_unix_ms, reason }
    StartFailure = wire::StartFailure { node, at: at_unix_ms, reason }
    Container = wire::Container {
        hardware,
        revised,
        node_history,
        oom_kills,
        deleted_by,
        last_migration,
        checks_hold,
        volume,
        former_templates,
        id,
        spec,
        begun_as,
        annotations,
        desired,
        placement,
        epoch,
        home,
        restarts,
        start_failures,
        displacements,
        decision,
        created,
        addresses with unindexed,
        failure_history as "upkeep",
        snapshots,
        job,
    }
}

same_oneof! {
    Order = order::Order in wire::Order.order {
        Run,
        Stop { then } as "stop",
        Prepare { target, target_incarnation, ready, since } in order::Prepare,
        Handoff { target, target_incarnation, since } in order::Handoff,
        Blocked { target, since } in order::Blocked,
        AwaitingReceipt { since } = AwaitingReceiptSince,
        Job,
    }
}

same_oneof! {
    Unplaced = unplaced::Reason in wire::Unplaced.reason {
        New,
        Displaced { from } = DisplacedFrom,
        Ended { on, exit } in unplaced::Ended as "ended",
        StartFailed { on, reason } in unplaced::StartFailed,
        Stopped,
        Moving { from } = MovingFrom,
        Held { reason },
        Unhealthy { on, reason } in unplaced::StartFailed,
        AwaitsNode { node, until: until_unix_ms } in wire::AwaitsNode,
        GivenUp { on, reason } in unplaced::StartFailed,
    }
}

same_oneof! {
    Placement = placement::Placement in wire::Placement.placement {
        Unplaced { since, reason } in placement::Nowhere as "unplaced",
        Assigned(assignment) as "assigned",
    }
}
