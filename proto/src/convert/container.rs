//! Containers: desired state, placement and status.

use cluster::{
    AfterStop, Assignment, Class, Container, Desired, End, Exit, FrozenEpoch, Incarnation, LastPause, NodeFailure,
    NodeHistory, NodeId, Observed, OnQuorumLoss, Order, Placement, RestartCondition, Revision, StartFailure, Status,
    Unplaced, WallTime,
};

use super::fields::{empty_is_none, nested, same_fields, unindexed};
use super::{ConvertError, NOTHING, Result, choice, part, required, same_variants, text};
use crate::wire::{self, end, exit, observed, order, placement, unplaced};

same_variants! {
    Class = wire::Class { Guaranteed, BestEffort, None }
    OnQuorumLoss = wire::OnQuorumLoss { Stop, Keep, Pause }
    RestartCondition = wire::RestartCondition { Always, OnFailure, Never }
    Desired = wire::Desired { Running, Stopped, Deleted }
    AfterStop = wire::AfterStop { Rest, Restart }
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

impl From<&End> for wire::End {
    fn from(end: &End) -> wire::End {
        let end = match end {
            End::Stopped => end::End::Stopped(NOTHING),
            End::Exited(exit) => end::End::Exited(exit.into()),
            End::StartFailed { reason } => end::End::StartFailed(text(reason)),
            End::Refused { reason } => end::End::Refused(text(reason)),
            End::Unhealthy { reason } => end::End::Unhealthy(text(reason)),
            End::Done { bytes } => end::End::Done(*bytes),
            End::Failed { reason } => end::End::Failed(text(reason)),
            End::HandedOver { attempt } => end::End::HandedOver(attempt.0),
            End::NotResumed { reason } => end::End::NotResumed(text(reason)),
        };
        wire::End { end: Some(end) }
    }
}

impl TryFrom<wire::End> for End {
    type Error = ConvertError;

    fn try_from(end: wire::End) -> Result<End> {
        Ok(match required("end", end.end)? {
            end::End::Stopped(_) => End::Stopped,
            end::End::Exited(exit) => End::Exited(part("exited", Some(exit))?),
            end::End::StartFailed(reason) => End::StartFailed { reason: reason.into() },
            end::End::Refused(reason) => End::Refused { reason: reason.into() },
            end::End::Unhealthy(reason) => End::Unhealthy { reason: reason.into() },
            end::End::Done(bytes) => End::Done { bytes },
            end::End::Failed(reason) => End::Failed { reason: reason.into() },
            end::End::HandedOver(attempt) => End::HandedOver { attempt: Revision(attempt) },
            end::End::NotResumed(reason) => End::NotResumed { reason: reason.into() },
        })
    }
}

impl From<&Observed> for wire::Observed {
    fn from(observed: &Observed) -> wire::Observed {
        let observed = match observed {
            Observed::Starting => observed::Observed::Starting(NOTHING),
            Observed::Running => observed::Observed::Running(NOTHING),
            Observed::Stopping => observed::Observed::Stopping(NOTHING),
            Observed::Closed { end } => observed::Observed::Closed(end.into()),
        };
        wire::Observed { observed: Some(observed) }
    }
}

impl TryFrom<wire::Observed> for Observed {
    type Error = ConvertError;

    fn try_from(observed: wire::Observed) -> Result<Observed> {
        Ok(match required("observed", observed.observed)? {
            observed::Observed::Starting(_) => Observed::Starting,
            observed::Observed::Running(_) => Observed::Running,
            observed::Observed::Stopping(_) => Observed::Stopping,
            observed::Observed::Closed(end) => Observed::Closed { end: part("closed", Some(end))? },
        })
    }
}

same_fields! {
    Status = wire::Status {
        node, epoch, observed, since, started: started_unix_ms, unready with empty_is_none,
        ready_since: ready_since_unix_ms,
    }
    Assignment = wire::Assignment { node, incarnation, epoch, on_quorum_loss, order, since, live, last_pause, recheck }
    NodeHistory = wire::NodeHistory { requested, planned, failures, frozen }
    FrozenEpoch = wire::FrozenEpoch { assignment, name }
    NodeFailure = wire::NodeFailure { node, boot, at: at_unix_ms, has_run, reason }
    LastPause = wire::LastPause { ended: ended_unix_ms, took: took_ns }
    StartFailure = wire::StartFailure { node, at: at_unix_ms, reason }
    Container = wire::Container {
        hardware,
        revised,
        node_history,
        oom_kills,
        deleted_by,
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

nested! { Observed = wire::Observed, Order = wire::Order, Placement = wire::Placement }

impl From<&Order> for wire::Order {
    fn from(order: &Order) -> wire::Order {
        let order = match *order {
            Order::Run => order::Order::Run(NOTHING),
            Order::Stop { then } => order::Order::Stop(wire::AfterStop::from(then).into()),
            Order::Prepare { target, target_incarnation, ready, since } => order::Order::Prepare(order::Prepare {
                target: target.0,
                target_incarnation: target_incarnation.0,
                ready,
                since: since.0,
            }),
            Order::Handoff { target, target_incarnation, since } => order::Order::Handoff(order::Handoff {
                target: target.0,
                target_incarnation: target_incarnation.0,
                since: since.0,
            }),
            Order::Blocked { target, since } => {
                order::Order::Blocked(order::Blocked { target: target.0, since: since.0 })
            }
            Order::AwaitingReceipt { since } => order::Order::AwaitingReceiptSince(since.0),
            Order::Job => order::Order::Job(NOTHING),
        };
        wire::Order { order: Some(order) }
    }
}

impl TryFrom<wire::Order> for Order {
    type Error = ConvertError;

    fn try_from(order: wire::Order) -> Result<Order> {
        Ok(match required("order", order.order)? {
            order::Order::Run(_) => Order::Run,
            order::Order::Stop(then) => Order::Stop { then: choice::<wire::AfterStop, _>("stop", then)? },
            order::Order::Prepare(prepare) => Order::Prepare {
                target: NodeId(prepare.target),
                target_incarnation: Incarnation(prepare.target_incarnation),
                ready: prepare.ready,
                since: Revision(prepare.since),
            },
            order::Order::Handoff(handoff) => Order::Handoff {
                target: NodeId(handoff.target),
                target_incarnation: Incarnation(handoff.target_incarnation),
                since: Revision(handoff.since),
            },
            order::Order::Blocked(blocked) => {
                Order::Blocked { target: NodeId(blocked.target), since: Revision(blocked.since) }
            }
            order::Order::AwaitingReceiptSince(since) => Order::AwaitingReceipt { since: Revision(since) },
            order::Order::Job(_) => Order::Job,
        })
    }
}

impl From<&Unplaced> for wire::Unplaced {
    fn from(reason: &Unplaced) -> wire::Unplaced {
        let reason = match reason {
            Unplaced::New => unplaced::Reason::New(NOTHING),
            Unplaced::Displaced { from } => unplaced::Reason::DisplacedFrom(from.0),
            Unplaced::Ended { on, exit } => {
                unplaced::Reason::Ended(unplaced::Ended { on: on.0, exit: Some(exit.into()) })
            }
            Unplaced::StartFailed { on, reason } => {
                unplaced::Reason::StartFailed(unplaced::StartFailed { on: on.0, reason: text(reason) })
            }
            Unplaced::Stopped => unplaced::Reason::Stopped(NOTHING),
            Unplaced::Moving { from } => unplaced::Reason::MovingFrom(from.0),
            Unplaced::Held { reason } => unplaced::Reason::Held(text(reason)),
            Unplaced::Unhealthy { on, reason } => {
                unplaced::Reason::Unhealthy(unplaced::StartFailed { on: on.0, reason: text(reason) })
            }
            Unplaced::AwaitsNode { node, until } => {
                unplaced::Reason::AwaitsNode(wire::AwaitsNode { node: node.0, until_unix_ms: until.0 })
            }
            Unplaced::GivenUp { on, reason } => {
                unplaced::Reason::GivenUp(unplaced::StartFailed { on: on.0, reason: text(reason) })
            }
        };
        wire::Unplaced { reason: Some(reason) }
    }
}

impl TryFrom<wire::Unplaced> for Unplaced {
    type Error = ConvertError;

    fn try_from(reason: wire::Unplaced) -> Result<Unplaced> {
        Ok(match required("reason", reason.reason)? {
            unplaced::Reason::New(_) => Unplaced::New,
            unplaced::Reason::DisplacedFrom(from) => Unplaced::Displaced { from: NodeId(from) },
            unplaced::Reason::Ended(ended) => {
                Unplaced::Ended { on: NodeId(ended.on), exit: part("ended.exit", ended.exit)? }
            }
            unplaced::Reason::StartFailed(failed) => {
                Unplaced::StartFailed { on: NodeId(failed.on), reason: failed.reason.into() }
            }
            unplaced::Reason::Stopped(_) => Unplaced::Stopped,
            unplaced::Reason::MovingFrom(from) => Unplaced::Moving { from: NodeId(from) },
            unplaced::Reason::Held(reason) => Unplaced::Held { reason: reason.into() },
            unplaced::Reason::Unhealthy(failed) => {
                Unplaced::Unhealthy { on: NodeId(failed.on), reason: failed.reason.into() }
            }
            unplaced::Reason::AwaitsNode(awaited) => {
                Unplaced::AwaitsNode { node: NodeId(awaited.node), until: WallTime(awaited.until_unix_ms) }
            }
            unplaced::Reason::GivenUp(failed) => {
                Unplaced::GivenUp { on: NodeId(failed.on), reason: failed.reason.into() }
            }
        })
    }
}

impl From<&Placement> for wire::Placement {
    fn from(placement: &Placement) -> wire::Placement {
        let placement = match placement {
            Placement::Unplaced { since, reason } => {
                placement::Placement::Unplaced(placement::Nowhere { since: since.0, reason: Some(reason.into()) })
            }
            Placement::Assigned(assignment) => placement::Placement::Assigned(assignment.into()),
        };
        wire::Placement { placement: Some(placement) }
    }
}

impl TryFrom<wire::Placement> for Placement {
    type Error = ConvertError;

    fn try_from(placement: wire::Placement) -> Result<Placement> {
        Ok(match required("placement", placement.placement)? {
            placement::Placement::Unplaced(nowhere) => {
                Placement::Unplaced { since: Revision(nowhere.since), reason: part("unplaced.reason", nowhere.reason)? }
            }
            placement::Placement::Assigned(assignment) => Placement::Assigned(part("assigned", Some(assignment))?),
        })
    }
}
