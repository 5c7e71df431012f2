//! Drains, reboots and resource groups, as they are stored in the log and in snapshots.

use std::str::FromStr;
use std::sync::Arc;

use cluster::command::{GroupCommand, WorkCommand};
use cluster::{
    After, AtDeadline, ContainerId, Drain, DrainOptions, Epoch, Failback, FailedFailback, Group, GroupMember,
    GroupSpec, Incarnation, NodeId, Revision, Span, WallTime,
};

use super::fields::{Field, field_types, nested, same_fields};
use super::{ConvertError, NOTHING, Result, maybe, name, part, required, same_variants};
use crate::v1;
use crate::wire::{self, group_command, work_command};

same_variants! {
    AtDeadline = wire::AtDeadline { Pause, Restart, Stop }
    AtDeadline = v1::AtDeadline { Pause, Restart, Stop }
}

/// Reads a field that is written as users write it.
pub(super) fn parsed<T: FromStr<Err = String>>(field: &str, text: &str) -> Result<T> {
    text.parse().map_err(|problem: String| ConvertError::invalid(field, problem))
}

same_fields! {
    DrainOptions = wire::DrainOptions { live_only, within: within_ns, at_deadline }
    Drain = wire::Drain { options, begun: begun_unix_ms, containers, overdue, afterwards }
    GroupMember = wire::GroupMember { group, after, optional: is_optional }
    GroupSpec = wire::GroupSpec {
        possible_owners, preferred_owners, failover, failback, failback_by_restart, failback_after: failback_after_ns,
    }
    FailedFailback = wire::FailedFailback { count, container, reason }
}

field_types! {
    After as String: |after| after.to_string(), |sent| parsed("", &sent);
    Failback as String: |failback| failback.to_string(), |sent| parsed("", &sent);
    Arc<[NodeId]> as wire::OwnerTier: |nodes| wire::OwnerTier { nodes: nodes.write() }, |tier| Field::read(tier.nodes);
}

nested! { WorkCommand = wire::WorkCommand, GroupCommand = wire::GroupCommand }

impl From<&Group> for wire::Group {
    fn from(group: &Group) -> wire::Group {
        let Group { name, spec, node, home, decision, home_well, idle_at, failed_failback } = group;
        wire::Group {
            name: name.to_string(),
            spec: Some((&**spec).into()),
            node: node.map(|id| id.0),
            home: home.map(|id| id.0),
            decision: decision.map(|revision| revision.0),
            home_incarnation: home_well.map(|(incarnation, _)| incarnation.0),
            home_well_since_unix_ms: home_well.map_or(0, |(_, since)| since.0),
            idle_at_unix_ms: idle_at.map(|at| at.0),
            failed_failback: failed_failback.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<wire::Group> for Group {
    type Error = ConvertError;

    fn try_from(group: wire::Group) -> Result<Group> {
        Ok(Group {
            name: name("name", &group.name)?,
            spec: Arc::new(part("spec", group.spec)?),
            node: group.node.map(NodeId),
            home: group.home.map(NodeId),
            decision: group.decision.map(Revision),
            home_well: group.home_incarnation.map(|it| (Incarnation(it), WallTime(group.home_well_since_unix_ms))),
            idle_at: group.idle_at_unix_ms.map(WallTime),
            failed_failback: maybe("failed_failback", group.failed_failback)?,
        })
    }
}

impl From<&WorkCommand> for wire::WorkCommand {
    fn from(command: &WorkCommand) -> wire::WorkCommand {
        use work_command::What;
        let (node, what) = match command {
            WorkCommand::Drain { node, options } => (node.0, What::Drain(options.into())),
            WorkCommand::DrainForShutdown { node } => (node.0, What::DrainForShutdown(NOTHING)),
            WorkCommand::ExpectReboot { node, within } => (node.0, What::RebootWithinNs(within.0)),
            WorkCommand::Expire { node } => (node.0, What::Expire(NOTHING)),
            WorkCommand::Evict { container, epoch } => {
                (0, What::Evict(wire::ContainerEpoch { container: container.0, epoch: epoch.0 }))
            }
        };
        wire::WorkCommand { node, what: Some(what) }
    }
}

impl TryFrom<wire::WorkCommand> for WorkCommand {
    type Error = ConvertError;

    fn try_from(command: wire::WorkCommand) -> Result<WorkCommand> {
        use work_command::What;
        let node = NodeId(command.node);
        Ok(match required("what", command.what)? {
            What::Drain(options) => WorkCommand::Drain { node, options: part("drain", Some(options))? },
            What::DrainForShutdown(_) => WorkCommand::DrainForShutdown { node },
            What::RebootWithinNs(within) => WorkCommand::ExpectReboot { node, within: Span(within) },
            What::Expire(_) => WorkCommand::Expire { node },
            What::Evict(it) => WorkCommand::Evict { container: ContainerId(it.container), epoch: Epoch(it.epoch) },
        })
    }
}

impl From<&GroupCommand> for wire::GroupCommand {
    fn from(command: &GroupCommand) -> wire::GroupCommand {
        use group_command::What;
        let (group, number, what) = match command {
            GroupCommand::Add { group, spec } => (Some(group), None, What::Add((&**spec).into())),
            GroupCommand::Apply { group, spec } => (Some(group), None, What::Apply((&**spec).into())),
            GroupCommand::Remove { group } => (Some(group), None, What::Remove(NOTHING)),
            GroupCommand::Start { group } => (Some(group), None, What::Start(NOTHING)),
            GroupCommand::Stop { group } => (Some(group), None, What::Stop(NOTHING)),
            GroupCommand::Move { group, target } => (Some(group), target.map(|id| id.0), What::Move(NOTHING)),
            GroupCommand::Place { group, from, decision } => {
                (Some(group), from.map(|id| id.0), What::Place((&**decision).into()))
            }
            GroupCommand::StopMember { container, epoch } => {
                (None, None, What::StopMember(wire::ContainerEpoch { container: container.0, epoch: epoch.0 }))
            }
            GroupCommand::NoteHome { group, well } => (Some(group), well.map(|it| it.0), What::NoteHome(NOTHING)),
            GroupCommand::NoteIdle { group } => (Some(group), None, What::NoteIdle(NOTHING)),
        };
        wire::GroupCommand { group: group.map_or_else(String::new, ToString::to_string), number, what: Some(what) }
    }
}

impl TryFrom<wire::GroupCommand> for GroupCommand {
    type Error = ConvertError;

    fn try_from(command: wire::GroupCommand) -> Result<GroupCommand> {
        use group_command::What;
        let (group, number) = (name("group", &command.group), command.number);
        Ok(match required("what", command.what)? {
            What::Add(spec) => GroupCommand::Add { group: group?, spec: Arc::new(part("add", Some(spec))?) },
            What::Apply(spec) => GroupCommand::Apply { group: group?, spec: Arc::new(part("apply", Some(spec))?) },
            What::Remove(_) => GroupCommand::Remove { group: group? },
            What::Start(_) => GroupCommand::Start { group: group? },
            What::Stop(_) => GroupCommand::Stop { group: group? },
            What::Move(_) => GroupCommand::Move { group: group?, target: number.map(NodeId) },
            What::Place(decision) => {
                let decision = Box::new(part("place", Some(decision))?);
                GroupCommand::Place { group: group?, from: number.map(NodeId), decision }
            }
            What::StopMember(it) => {
                GroupCommand::StopMember { container: ContainerId(it.container), epoch: Epoch(it.epoch) }
            }
            What::NoteHome(_) => GroupCommand::NoteHome { group: group?, well: number.map(Incarnation) },
            What::NoteIdle(_) => GroupCommand::NoteIdle { group: group? },
        })
    }
}
