//! The shutdown of the cluster: its state and commands, and what users are shown.

use cluster::{
    ContainerId, Epoch, Incarnation, LeavingMember, LeavingNode, MemberId, Names as _, NodeId, Power, PowerAction,
    PowerCommand, Shutdown, ShutdownCause, Span, State, WallTime, shutdown,
};

use super::fields::{Field, empty_is_none, same_fields, under};
use super::{ConvertError, NOTHING, Result, required, same_variants};
use crate::v1;
use crate::wire::power_command::What;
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
        cause, begun: begun_unix_ms, deadline: deadline_unix_ms, stopped: stopped_unix_ms, rebooted,
    }
}

pub fn write_action(action: Option<PowerAction>) -> i32 {
    empty_is_none::write(&action)
}

pub fn read_action(number: i32) -> Result<Option<PowerAction>> {
    under("action", empty_is_none::read(number))
}

impl From<&PowerCommand> for wire::PowerCommand {
    fn from(command: &PowerCommand) -> wire::PowerCommand {
        let what = match *command {
            PowerCommand::ShutDown { within } => What::ShutDown(power_command::ShutDown { within_ns: within.write() }),
            PowerCommand::Resume => What::Resume(NOTHING),
            PowerCommand::NotePowerCut { node } => What::NotePowerCut(node.0),
            PowerCommand::NoteMember { member, action, ref absent, is_certain } => {
                What::NoteMember(power_command::NoteMember {
                    member: member.0,
                    action: write_action(action),
                    absent: absent.write(),
                    is_certain,
                })
            }
            PowerCommand::NoteNode { node, incarnation, waits } => {
                What::NoteNode(power_command::NoteNode { node: node.0, incarnation: incarnation.0, waits })
            }
            PowerCommand::StopContainer { container, epoch } => {
                What::StopContainer(power_command::StopContainer { container: container.0, epoch: epoch.0 })
            }
            PowerCommand::Advance { ref silent } => What::Advance(power_command::Advance { silent: silent.write() }),
        };
        wire::PowerCommand { what: Some(what) }
    }
}

impl TryFrom<wire::PowerCommand> for PowerCommand {
    type Error = ConvertError;

    fn try_from(message: wire::PowerCommand) -> Result<PowerCommand> {
        Ok(match required("what", message.what)? {
            What::ShutDown(it) => PowerCommand::ShutDown { within: it.within_ns.map(Span) },
            What::Resume(_) => PowerCommand::Resume,
            What::NotePowerCut(node) => PowerCommand::NotePowerCut { node: NodeId(node) },
            What::NoteMember(it) => PowerCommand::NoteMember {
                member: MemberId(it.member),
                action: read_action(it.action)?,
                absent: it.absent.into_iter().map(MemberId).collect(),
                is_certain: it.is_certain,
            },
            What::NoteNode(it) => PowerCommand::NoteNode {
                node: NodeId(it.node),
                incarnation: Incarnation(it.incarnation),
                waits: it.waits,
            },
            What::StopContainer(it) => {
                PowerCommand::StopContainer { container: ContainerId(it.container), epoch: Epoch(it.epoch) }
            }
            What::Advance(it) => PowerCommand::Advance { silent: it.silent.into_iter().map(NodeId).collect() },
        })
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
    let stage = match state.shutdown() {
        None => v1::ShutdownStage::None,
        Some(it) if shutdown::is_done(state, it, now) => v1::ShutdownStage::Done,
        Some(it) if it.deadline <= now && !ends.is_empty() => v1::ShutdownStage::Overdue,
        Some(_) => v1::ShutdownStage::Stopping,
    };
    let unsealed = state.mirrors().filter(|it| it.is_open && it.current().any(|copy| !copy.is_sealed));
    v1::GetShutdownReply {
        stage: stage.into(),
        text: shutdown::alarm(state).map(|alarm| alarm.text).unwrap_or_default(),
        remaining: ends.len() as u64,
        stops: ends[ends.len().saturating_sub(NAMED_MAX)..].iter().filter_map(stop).collect(),
        unsealed: unsealed.count() as u64,
        left_ms: state.shutdown().map_or(0, |it| it.deadline.since(now).as_millis()),
        revision: state.revision().0,
        no_majority: None,
    }
}
