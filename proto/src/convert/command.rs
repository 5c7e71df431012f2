//! Commands of the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{Brought, ChangeOfSpec, Command, Entry, IntentOrder, Registration};
use cluster::{ContainerId, Epoch, RequestId, Revision, WallTime};

use super::fields::{empty_is_none, field_types, same_fields};
use super::object::template_defaults;
use super::oneof::same_oneof;
use super::{ConvertError, Result, choice, maybe, name, part, same_variants, text};
use crate::wire::{self, log_entry::Command as Wire};

same_variants! {
    IntentOrder = wire::IntentOrder { Cordon, Uncordon, Drain, Maintenance, Return }
}

same_fields! {
    RequestId = wire::RequestId { session, sequence, fingerprint }
    Registration = wire::RegisterNode { node, ends, boot, empty, facts, run, paused, paused_for: paused_for_ns }
    Brought = wire::TemplateBrought { template, storage, node, fault }
}

field_types! {
    (ContainerId, Epoch) as wire::PausedEpoch:
        |(container, epoch)| wire::PausedEpoch { container: container.0, epoch: epoch.0 },
        |sent| Ok((ContainerId(sent.container), Epoch(sent.epoch)));
    ChangeOfSpec as bool:
        |change| *change == ChangeOfSpec::ByRestart,
        |restart| Ok(if restart { ChangeOfSpec::ByRestart } else { ChangeOfSpec::AtNextStart });
    cluster::Authorities as wire::Authorities: |authorities| authorities.into(), |sent| Ok(sent.into());
}

impl From<&Entry> for wire::LogEntry {
    fn from(entry: &Entry) -> wire::LogEntry {
        let Entry { at, request, actor, command } = entry;
        wire::LogEntry {
            feature_level: crate::level::of_entry(entry),
            at_unix_ms: at.0,
            request: request.as_ref().map(Into::into),
            actor: actor.as_ref().map(text).unwrap_or_default(),
            command: Some(command.into()),
        }
    }
}

impl TryFrom<wire::LogEntry> for Entry {
    type Error = ConvertError;

    fn try_from(entry: wire::LogEntry) -> Result<Entry> {
        crate::readable(entry.feature_level)?;
        Ok(Entry {
            at: WallTime(entry.at_unix_ms),
            request: maybe("request", entry.request)?,
            actor: Some(entry.actor).filter(|actor| !actor.is_empty()).map(Into::into),
            command: part("command", entry.command)?,
        })
    }
}

same_oneof! {
    Command = Wire {
        Settle,
        AddMember { name, peer_address, api_address, secret } in wire::AddMember,
        RemoveMember { member },
        UpdateSettings { settings },
        TripBrake { silent, of } in wire::TripBrake,
        ReleaseBrake,
        RaiseLevel { level },

        SetAccount { name, role, token } in wire::SetAccount,
        RemoveAccount { name } as "name",
        AddToken { account, token, replaces with empty_is_none } in wire::AddToken,
        RemoveToken { account, secret } in wire::RemoveToken,
        AddJoinToken(token),
        RemoveJoinToken { secret } as "secret",
        SetAuthorities(authorities),
        Oidc(command),
        Join(request),

        JoinNode { name, role, labels, failure_domain, secret, is_never_paused } in wire::JoinNode,
        SetNeverPaused { nodes, is_never_paused } in wire::SetNeverPaused,
        RegisterNode(registration),
        SetNodeRole { node, role } in wire::SetNodeRole,
        SetNodeIntent { node, intent } in wire::SetNodeIntent,
        AcknowledgeTerms { node, incarnation, terms } in wire::AcknowledgeTerms,
        NoteNodeClass { node, incarnation, class, reason } in wire::NoteNodeClass,
        ReportNode { node, incarnation, report } in wire::ReportNode,
        BeginFencing { node, incarnation, cause } in wire::BeginFencing,
        RecordFenced { node, incarnation, proof } in wire::RecordFenced,
        RemoveNode { node },

        CreateContainer { spec, annotations, desired } in wire::CreateContainer,
        ApplyContainer { if_revision, spec, annotations, desired, change: restart } in wire::ApplyContainer,
        SetDesired { container, desired } in wire::SetDesired,
        RestartContainer { container },
        MoveContainer { container, target } in wire::MoveContainer,
        MoveBy { container, target, method } in wire::MoveBy,
        FailOver { container, target } in wire::MoveContainer,
        RenameContainer { container, name } in wire::RenameContainer,
        LeaseAddress { container, hardware, address } in wire::LeaseAddress,
        SetOnQuorumLoss { container, on_quorum_loss } in wire::SetOnQuorumLoss,
        SetResources { container, resources } in wire::SetResources,
        SetHealth { container, change } in wire::SetHealth,
        BeginJob { container, job } in wire::BeginJob,
        CloneContainer { source, snapshot, name } in wire::CloneContainer,
        ImportContainer { spec, annotations, archive } in wire::ImportContainer,
        MoveIn { spec, annotations, node, upload } in wire::MoveIn,

        Assign { container, after, node, incarnation, decision } in wire::Assign,
        RecordUnplaceable { container, decision } in wire::RecordUnplaceable,
        BeginHandover { container, epoch, target, decision } in wire::BeginHandover,
        BeginHandoff { container, epoch } in wire::ContainerEpoch,
        AbortHandover { container, epoch, reason } in wire::AbortHandover,
        BlockHandover { container, epoch } in wire::ContainerEpoch,
        ReportStatus { node, incarnation, reports } in wire::ReportStatus,

        HoldContainer { container, after, reason } in wire::HoldContainer,
        ResetBudget { container },
        TryAgain { container },
        RetryStart { container },
        Excuse { container, node } in wire::Excuse,
        Hold { container, reason } in wire::Hold,
        Unhold { container },

        RemoveTemplate { name } as "name",
        NoteTemplateBrought(brought),
        ConfigureStorage { name, kind, settings } in wire::ConfigureStorage,
        RemoveStorage { name } as "name",
        RemoveNetwork { name } as "name",

        Network(command),
        Power(command),
        Site(command),
        San(command),
        Repair(command),
        Externals(command),
        Notification(command),
        Rebalance(command),
        Update(command),
        Backup(command),
        Work(command) as "work",
        Group(command) as "group",
    }
    write {
        Command::AnnotateContainer { container, changes, if_revision } => {
            Wire::AnnotateContainer(annotate(*container, changes, *if_revision))
        }
        Command::RegisterTemplate { name, version, digest, kind, path, bytes, defaults, origin, architecture } => {
            Wire::RegisterTemplate(wire::Template {
                name: name.to_string(),
                version: text(version),
                digest: text(digest),
                kind: wire::TemplateKind::from(*kind).into(),
                path: text(path),
                registered: 0,
                bytes: *bytes,
                command: defaults.command.iter().map(ToString::to_string).collect(),
                environment: (*defaults.environment).clone(),
                working_dir: text(&defaults.working_dir),
                user: text(&defaults.user),
                stop_signal: defaults.stop_signal,
                origin: text(origin),
                architecture: text(architecture),
            })
        }
        Command::RegisterStorage { name, kind } => Wire::RegisterStorage(wire::Storage {
            name: name.to_string(),
            kind: Some(kind.into()),
            ..Default::default()
        }),
        Command::RegisterNetwork { name, plan } => Wire::RegisterNetwork(wire::Network {
            name: name.to_string(),
            plan: Some((&**plan).into()),
            ..wire::Network::default()
        }),
        Command::Service { service, command } => Wire::Service(super::service::command_message(service, command)),
        Command::Disk { disk, command } => Wire::Disk(super::disk::command_message(disk, command)),
        Command::Mirror { volume, storage, command } => {
            Wire::Mirror(super::volume::command(*volume, storage, command))
        }
    }
    read {
        Wire::AnnotateContainer(sent) => Command::AnnotateContainer {
            container: ContainerId(sent.container),
            changes: annotations(sent.set, sent.remove)?,
            if_revision: sent.if_revision.map(Revision),
        },
        Wire::RegisterTemplate(sent) => Command::RegisterTemplate {
            name: name("name", &sent.name)?,
            version: sent.version.into(),
            digest: sent.digest.into(),
            kind: choice::<wire::TemplateKind, _>("kind", sent.kind)?,
            path: sent.path.into(),
            bytes: sent.bytes,
            defaults: template_defaults(
                sent.command,
                sent.environment,
                sent.working_dir,
                (sent.user, sent.stop_signal),
            ),
            origin: sent.origin.into(),
            architecture: sent.architecture.into(),
        },
        Wire::RegisterStorage(sent) => {
            Command::RegisterStorage { name: name("name", &sent.name)?, kind: part("kind", sent.kind)? }
        }
        Wire::RegisterNetwork(sent) => {
            Command::RegisterNetwork { name: name("name", &sent.name)?, plan: Arc::new(part("plan", sent.plan)?) }
        }
        Wire::Service(sent) => super::service::command(sent)?,
        Wire::Disk(sent) => super::disk::command(sent)?,
        Wire::Mirror(sent) => super::volume::read_command(sent)?,
    }
}

fn annotate(
    container: ContainerId,
    changes: &BTreeMap<String, Option<String>>,
    if_revision: Option<Revision>,
) -> wire::AnnotateContainer {
    let set = changes.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect();
    let remove = changes.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key.clone()).collect();
    wire::AnnotateContainer { container: container.0, set, remove, if_revision: if_revision.map(|it| it.0) }
}

/// Combines the keys to set and to remove. A key may be in only one of them.
pub(super) fn annotations(
    set: BTreeMap<String, String>,
    remove: Vec<String>,
) -> Result<BTreeMap<String, Option<String>>> {
    let mut changes: BTreeMap<_, _> = set.into_iter().map(|(key, value)| (key, Some(value))).collect();
    for (place, key) in remove.into_iter().enumerate() {
        if changes.get(&key).is_some_and(Option::is_some) {
            return Err(ConvertError::invalid(format!("remove[{place}]"), format!("{key:?} is also set")));
        }
        changes.insert(key, None);
    }
    Ok(changes)
}
