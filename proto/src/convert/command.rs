//! Commands of the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{Brought, ChangeOfSpec, Command, Entry, IntentOrder, Registration};
use cluster::{ContainerId, Epoch, Incarnation, MemberId, NodeId, RequestId, Revision, SecretHash, WallTime};

use super::access::hash;
use super::fields::{field_types, same_fields};
use super::object::template_defaults;
use super::{ConvertError, NOTHING, Result, choice, each, maybe, name, part, same_variants, text, wide, wide_bytes};
use crate::wire::{self, log_entry};

same_variants! {
    IntentOrder = wire::IntentOrder { Cordon, Uncordon, Drain, Maintenance, Return }
}

same_fields! {
    RequestId = wire::RequestId { session, sequence, fingerprint }
    Registration = wire::RegisterNode { node, ends, boot, empty, facts, run, paused, paused_for: paused_for_ns }
}

field_types! {
    (ContainerId, Epoch) as wire::PausedEpoch:
        |(container, epoch)| wire::PausedEpoch { container: container.0, epoch: epoch.0 },
        |sent| Ok((ContainerId(sent.container), Epoch(sent.epoch)));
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

impl From<&Command> for log_entry::Command {
    fn from(command: &Command) -> log_entry::Command {
        use log_entry::Command as Wire;
        match command {
            Command::Settle => Wire::Settle(NOTHING),

            Command::AddMember { name, peer_address, api_address, secret } => Wire::AddMember(wire::AddMember {
                name: name.to_string(),
                peer_address: text(peer_address),
                api_address: text(api_address),
                secret: wide_bytes(secret.0),
            }),
            Command::RemoveMember { member } => Wire::RemoveMember(member.0),
            Command::UpdateSettings { settings } => Wire::UpdateSettings((&**settings).into()),
            Command::TripBrake { silent, of } => Wire::TripBrake(wire::TripBrake { silent: *silent, of: *of }),
            Command::ReleaseBrake => Wire::ReleaseBrake(NOTHING),
            Command::RaiseLevel { level } => Wire::RaiseLevel(*level),

            Command::SetAccount { name, role, token } => Wire::SetAccount(wire::SetAccount {
                name: name.to_string(),
                role: wire::AccountRole::from(*role).into(),
                token: Some(token.into()),
            }),
            Command::RemoveAccount { name } => Wire::RemoveAccount(name.to_string()),
            Command::AddToken { account, token, replaces } => Wire::AddToken(wire::AddToken {
                account: account.to_string(),
                token: Some(token.into()),
                replaces: replaces.map(|old| wide_bytes(old.0)).unwrap_or_default(),
            }),
            Command::RemoveToken { account, secret } => {
                Wire::RemoveToken(wire::RemoveToken { account: account.to_string(), secret: wide_bytes(secret.0) })
            }
            Command::AddJoinToken(token) => Wire::AddJoinToken(token.into()),
            Command::RemoveJoinToken { secret } => Wire::RemoveJoinToken(wide_bytes(secret.0)),
            Command::SetAuthorities(authorities) => Wire::SetAuthorities(authorities.into()),
            Command::Join(join_request) => Wire::Join((&**join_request).into()),

            Command::JoinNode { name, role, labels, failure_domain, secret } => Wire::JoinNode(wire::JoinNode {
                name: name.to_string(),
                role: wire::NodeRole::from(*role).into(),
                labels: labels.clone(),
                failure_domain: text(failure_domain),
                secret: wide_bytes(secret.0),
            }),
            Command::RegisterNode(registration) => Wire::RegisterNode((&**registration).into()),
            Command::SetNodeRole { node, role } => {
                Wire::SetNodeRole(wire::SetNodeRole { node: node.0, role: wire::NodeRole::from(*role).into() })
            }
            Command::SetNodeIntent { node, intent } => Wire::SetNodeIntent(wire::SetNodeIntent {
                node: node.0,
                intent: wire::IntentOrder::from(*intent).into(),
            }),
            Command::AcknowledgeTerms { node, incarnation, terms } => Wire::AcknowledgeTerms(wire::AcknowledgeTerms {
                node: node.0,
                incarnation: incarnation.0,
                terms: Some(terms.into()),
            }),
            Command::NoteNodeClass { node, incarnation, class, reason } => Wire::NoteNodeClass(wire::NoteNodeClass {
                node: node.0,
                incarnation: incarnation.0,
                class: wire::FencingClass::from(*class).into(),
                reason: text(reason),
            }),
            Command::ReportNode { node, incarnation, report } => Wire::ReportNode(wire::ReportNode {
                node: node.0,
                incarnation: incarnation.0,
                report: Some((&**report).into()),
            }),
            Command::BeginFencing { node, incarnation, cause } => Wire::BeginFencing(wire::BeginFencing {
                node: node.0,
                incarnation: incarnation.0,
                cause: Some(cause.into()),
            }),
            Command::RecordFenced { node, incarnation, proof } => Wire::RecordFenced(wire::RecordFenced {
                node: node.0,
                incarnation: incarnation.0,
                proof: Some(proof.into()),
            }),
            Command::RemoveNode { node } => Wire::RemoveNode(node.0),

            Command::CreateContainer { spec, annotations, desired } => Wire::CreateContainer(wire::CreateContainer {
                spec: Some((&**spec).into()),
                annotations: (**annotations).clone(),
                desired: wire::Desired::from(*desired).into(),
            }),
            Command::ApplyContainer { spec, annotations, desired, change, if_revision } => {
                Wire::ApplyContainer(wire::ApplyContainer {
                    if_revision: if_revision.map(|it| it.0),
                    spec: Some((&**spec).into()),
                    annotations: (**annotations).clone(),
                    desired: wire::Desired::from(*desired).into(),
                    restart: *change == ChangeOfSpec::ByRestart,
                })
            }
            Command::SetDesired { container, desired } => Wire::SetDesired(wire::SetDesired {
                container: container.0,
                desired: wire::Desired::from(*desired).into(),
            }),
            Command::RestartContainer { container } => Wire::RestartContainer(container.0),
            Command::MoveContainer { container, target } => {
                Wire::MoveContainer(wire::MoveContainer { container: container.0, target: target.map(|node| node.0) })
            }
            Command::MoveBy { container, target, method } => Wire::MoveBy(wire::MoveBy {
                container: container.0,
                target: target.map(|node| node.0),
                method: wire::MoveMethod::from(*method).into(),
            }),
            Command::AnnotateContainer { container, changes, if_revision } => {
                Wire::AnnotateContainer(annotate(*container, changes, *if_revision))
            }
            Command::RenameContainer { container, name } => {
                Wire::RenameContainer(wire::RenameContainer { container: container.0, name: name.to_string() })
            }
            Command::Network(command) => Wire::Network(command.into()),
            Command::LeaseAddress { container, hardware, address } => Wire::LeaseAddress(wire::LeaseAddress {
                container: container.0,
                hardware: hardware.0.to_vec().into(),
                address: address.to_string(),
            }),
            Command::MoveIn { spec, annotations, node, upload } => Wire::MoveIn(wire::MoveIn {
                spec: Some((&**spec).into()),
                annotations: (**annotations).clone(),
                node: node.0,
                upload: upload.to_string(),
            }),
            Command::Power(command) => Wire::Power(command.into()),
            Command::Repair(command) => Wire::Repair(command.into()),
            Command::Externals(command) => Wire::Externals(command.into()),
            Command::SetOnQuorumLoss { container, on_quorum_loss } => Wire::SetOnQuorumLoss(wire::SetOnQuorumLoss {
                container: container.0,
                on_quorum_loss: wire::OnQuorumLoss::from(*on_quorum_loss).into(),
            }),
            Command::Assign { container, after, node, incarnation, decision } => Wire::Assign(wire::Assign {
                container: container.0,
                after: after.0,
                node: node.0,
                incarnation: incarnation.0,
                decision: Some((&**decision).into()),
            }),
            Command::RecordUnplaceable { container, decision } => Wire::RecordUnplaceable(wire::RecordUnplaceable {
                container: container.0,
                decision: Some((&**decision).into()),
            }),
            Command::HoldContainer { container, after, reason } => Wire::HoldContainer(wire::HoldContainer {
                container: container.0,
                after: after.0,
                reason: text(reason),
            }),
            Command::BeginHandover { container, epoch, target, decision } => Wire::BeginHandover(wire::BeginHandover {
                container: container.0,
                epoch: epoch.0,
                target: target.0,
                decision: Some((&**decision).into()),
            }),
            Command::BeginHandoff { container, epoch } => {
                Wire::BeginHandoff(wire::ContainerEpoch { container: container.0, epoch: epoch.0 })
            }
            Command::AbortHandover { container, epoch, reason } => Wire::AbortHandover(wire::AbortHandover {
                container: container.0,
                epoch: epoch.0,
                reason: text(reason),
            }),
            Command::BlockHandover { container, epoch } => {
                Wire::BlockHandover(wire::ContainerEpoch { container: container.0, epoch: epoch.0 })
            }
            Command::ReportStatus { node, incarnation, reports } => Wire::ReportStatus(wire::ReportStatus {
                node: node.0,
                incarnation: incarnation.0,
                reports: reports.iter().map(Into::into).collect(),
            }),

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
            Command::RemoveTemplate { name } => Wire::RemoveTemplate(name.to_string()),
            Command::NoteTemplateBrought(brought) => {
                let Brought { template, storage, node, fault } = &**brought;
                Wire::NoteTemplateBrought(wire::TemplateBrought {
                    template: template.to_string(),
                    storage: storage.to_string(),
                    node: node.0,
                    fault: fault.as_deref().map(str::to_owned),
                })
            }
            Command::RegisterStorage { name, kind } => Wire::RegisterStorage(wire::Storage {
                name: name.to_string(),
                kind: Some(kind.into()),
                ..Default::default()
            }),
            Command::RemoveStorage { name } => Wire::RemoveStorage(name.to_string()),
            Command::ConfigureStorage { name, kind, settings } => Wire::ConfigureStorage(wire::ConfigureStorage {
                name: name.to_string(),
                kind: kind.as_ref().map(Into::into),
                settings: Some(settings.into()),
            }),
            Command::RegisterNetwork { name, plan } => Wire::RegisterNetwork(wire::Network {
                name: name.to_string(),
                plan: Some((&**plan).into()),
                ..wire::Network::default()
            }),
            Command::RemoveNetwork { name } => Wire::RemoveNetwork(name.to_string()),
            Command::Service { service, command } => Wire::Service(super::service::command_message(service, command)),
            Command::Disk { disk, command } => Wire::Disk(super::disk::command_message(disk, command)),
            Command::Notification(command) => Wire::Notification(command.into()),
            Command::Rebalance(command) => Wire::Rebalance(command.into()),
            Command::Update(command) => Wire::Update(command.into()),
            Command::Backup(command) => Wire::Backup(command.into()),
            Command::Mirror { volume, storage, command } => {
                Wire::Mirror(super::volume::command(*volume, storage, command))
            }

            Command::ResetBudget { container } => Wire::ResetBudget(container.0),
            Command::TryAgain { container } => Wire::TryAgain(container.0),
            Command::RetryStart { container } => Wire::RetryStart(container.0),
            Command::Excuse { container, node } => Wire::Excuse(wire::Excuse { container: container.0, node: node.0 }),
            Command::Hold { container, reason } => {
                Wire::Hold(wire::Hold { container: container.0, reason: text(reason) })
            }
            Command::Work(command) => Wire::Work(command.into()),
            Command::Group(command) => Wire::Group(command.into()),
            Command::Unhold { container } => Wire::Unhold(container.0),
            Command::SetResources { container, resources } => {
                Wire::SetResources(wire::SetResources { container: container.0, resources: Some(resources.into()) })
            }
            Command::SetHealth { container, change } => {
                Wire::SetHealth(wire::SetHealth { container: container.0, change: Some(change.into()) })
            }
            Command::FailOver { container, target } => {
                Wire::FailOver(wire::MoveContainer { container: container.0, target: target.map(|node| node.0) })
            }

            Command::BeginJob { container, job } => {
                Wire::BeginJob(wire::BeginJob { container: container.0, job: Some(job.into()) })
            }
            Command::CloneContainer { source, snapshot, name } => Wire::CloneContainer(wire::CloneContainer {
                source: source.0,
                snapshot: snapshot.as_ref().map(ToString::to_string),
                name: name.to_string(),
            }),
            Command::ImportContainer { spec, annotations, archive } => Wire::ImportContainer(wire::ImportContainer {
                spec: Some((&**spec).into()),
                annotations: (**annotations).clone(),
                archive: archive.to_string(),
            }),
        }
    }
}

impl TryFrom<log_entry::Command> for Command {
    type Error = ConvertError;

    fn try_from(command: log_entry::Command) -> Result<Command> {
        use log_entry::Command as Wire;
        Ok(match command {
            Wire::Settle(_) => Command::Settle,

            Wire::AddMember(said) => Command::AddMember {
                name: name("name", &said.name)?,
                peer_address: said.peer_address.into(),
                api_address: said.api_address.into(),
                secret: SecretHash(wide("secret", &said.secret)?),
            },
            Wire::RemoveMember(member) => Command::RemoveMember { member: MemberId(member) },
            Wire::UpdateSettings(change) => Command::UpdateSettings { settings: Box::new(change.try_into()?) },
            Wire::TripBrake(said) => Command::TripBrake { silent: said.silent, of: said.of },
            Wire::ReleaseBrake(_) => Command::ReleaseBrake,
            Wire::RaiseLevel(level) => Command::RaiseLevel { level },

            Wire::SetAccount(said) => Command::SetAccount {
                name: name("name", &said.name)?,
                role: choice::<wire::AccountRole, _>("role", said.role)?,
                token: part("token", said.token)?,
            },
            Wire::RemoveAccount(said) => Command::RemoveAccount { name: name("name", &said)? },
            Wire::AddToken(said) => Command::AddToken {
                account: name("account", &said.account)?,
                token: part("token", said.token)?,
                replaces: Some(&said.replaces)
                    .filter(|old| !old.is_empty())
                    .map(|old| hash("replaces", old))
                    .transpose()?,
            },
            Wire::RemoveToken(said) => {
                Command::RemoveToken { account: name("account", &said.account)?, secret: hash("secret", &said.secret)? }
            }
            Wire::AddJoinToken(said) => Command::AddJoinToken(said.try_into()?),
            Wire::RemoveJoinToken(said) => Command::RemoveJoinToken { secret: hash("secret", &said)? },
            Wire::SetAuthorities(said) => Command::SetAuthorities(said.into()),
            Wire::Join(said) => Command::Join(Box::new(said.try_into()?)),

            Wire::JoinNode(said) => Command::JoinNode {
                name: name("name", &said.name)?,
                role: choice::<wire::NodeRole, _>("role", said.role)?,
                labels: said.labels,
                failure_domain: said.failure_domain.into(),
                secret: SecretHash(wide("secret", &said.secret)?),
            },
            Wire::RegisterNode(said) => Command::RegisterNode(Box::new(said.try_into()?)),
            Wire::SetNodeRole(said) => {
                Command::SetNodeRole { node: NodeId(said.node), role: choice::<wire::NodeRole, _>("role", said.role)? }
            }
            Wire::SetNodeIntent(said) => Command::SetNodeIntent {
                node: NodeId(said.node),
                intent: choice::<wire::IntentOrder, _>("intent", said.intent)?,
            },
            Wire::AcknowledgeTerms(said) => Command::AcknowledgeTerms {
                node: NodeId(said.node),
                incarnation: Incarnation(said.incarnation),
                terms: part("terms", said.terms)?,
            },
            Wire::NoteNodeClass(said) => Command::NoteNodeClass {
                node: NodeId(said.node),
                incarnation: Incarnation(said.incarnation),
                class: choice::<wire::FencingClass, _>("class", said.class)?,
                reason: said.reason.into(),
            },
            Wire::ReportNode(said) => Command::ReportNode {
                node: NodeId(said.node),
                incarnation: Incarnation(said.incarnation),
                report: Arc::new(part("report", said.report)?),
            },
            Wire::BeginFencing(said) => Command::BeginFencing {
                node: NodeId(said.node),
                incarnation: Incarnation(said.incarnation),
                cause: part("cause", said.cause)?,
            },
            Wire::RecordFenced(said) => Command::RecordFenced {
                node: NodeId(said.node),
                incarnation: Incarnation(said.incarnation),
                proof: part("proof", said.proof)?,
            },
            Wire::RemoveNode(node) => Command::RemoveNode { node: NodeId(node) },

            Wire::CreateContainer(said) => Command::CreateContainer {
                spec: Arc::new(part("spec", said.spec)?),
                annotations: Arc::new(said.annotations),
                desired: choice::<wire::Desired, _>("desired", said.desired)?,
            },
            Wire::ApplyContainer(said) => Command::ApplyContainer {
                if_revision: said.if_revision.map(Revision),
                spec: Arc::new(part("spec", said.spec)?),
                annotations: Arc::new(said.annotations),
                desired: choice::<wire::Desired, _>("desired", said.desired)?,
                change: if said.restart { ChangeOfSpec::ByRestart } else { ChangeOfSpec::AtNextStart },
            },
            Wire::SetDesired(said) => Command::SetDesired {
                container: ContainerId(said.container),
                desired: choice::<wire::Desired, _>("desired", said.desired)?,
            },
            Wire::RestartContainer(container) => Command::RestartContainer { container: ContainerId(container) },
            Wire::MoveContainer(said) => {
                Command::MoveContainer { container: ContainerId(said.container), target: said.target.map(NodeId) }
            }
            Wire::MoveBy(said) => Command::MoveBy {
                container: ContainerId(said.container),
                target: said.target.map(NodeId),
                method: choice::<wire::MoveMethod, _>("method", said.method)?,
            },
            Wire::AnnotateContainer(said) => Command::AnnotateContainer {
                container: ContainerId(said.container),
                changes: annotations(said.set, said.remove)?,
                if_revision: said.if_revision.map(Revision),
            },
            Wire::RenameContainer(said) => {
                Command::RenameContainer { container: ContainerId(said.container), name: name("name", &said.name)? }
            }
            Wire::Network(command) => Command::Network(command.try_into()?),
            Wire::LeaseAddress(said) => Command::LeaseAddress {
                container: ContainerId(said.container),
                hardware: super::network::hardware("hardware", &said.hardware)?,
                address: super::network::address("address", &said.address)?,
            },
            Wire::MoveIn(said) => Command::MoveIn {
                spec: Arc::new(part("spec", said.spec)?),
                annotations: Arc::new(said.annotations),
                node: NodeId(said.node),
                upload: name("upload", &said.upload)?,
            },
            Wire::Power(said) => Command::Power(said.try_into()?),
            Wire::Repair(said) => Command::Repair(said.try_into()?),
            Wire::Externals(said) => Command::Externals(said.try_into()?),
            Wire::SetOnQuorumLoss(said) => Command::SetOnQuorumLoss {
                container: ContainerId(said.container),
                on_quorum_loss: choice::<wire::OnQuorumLoss, _>("on_quorum_loss", said.on_quorum_loss)?,
            },
            Wire::Assign(said) => Command::Assign {
                container: ContainerId(said.container),
                after: Epoch(said.after),
                node: NodeId(said.node),
                incarnation: Incarnation(said.incarnation),
                decision: Box::new(part("decision", said.decision)?),
            },
            Wire::RecordUnplaceable(said) => Command::RecordUnplaceable {
                container: ContainerId(said.container),
                decision: Box::new(part("decision", said.decision)?),
            },
            Wire::HoldContainer(said) => Command::HoldContainer {
                container: ContainerId(said.container),
                after: Epoch(said.after),
                reason: said.reason.into(),
            },
            Wire::BeginHandover(said) => Command::BeginHandover {
                container: ContainerId(said.container),
                epoch: Epoch(said.epoch),
                target: NodeId(said.target),
                decision: Box::new(part("decision", said.decision)?),
            },
            Wire::BeginHandoff(said) => {
                Command::BeginHandoff { container: ContainerId(said.container), epoch: Epoch(said.epoch) }
            }
            Wire::AbortHandover(said) => Command::AbortHandover {
                container: ContainerId(said.container),
                epoch: Epoch(said.epoch),
                reason: said.reason.into(),
            },
            Wire::BlockHandover(said) => {
                Command::BlockHandover { container: ContainerId(said.container), epoch: Epoch(said.epoch) }
            }
            Wire::ReportStatus(said) => Command::ReportStatus {
                node: NodeId(said.node),
                incarnation: Incarnation(said.incarnation),
                reports: each("reports", said.reports)?,
            },

            Wire::RegisterTemplate(said) => Command::RegisterTemplate {
                name: name("name", &said.name)?,
                version: said.version.into(),
                digest: said.digest.into(),
                kind: choice::<wire::TemplateKind, _>("kind", said.kind)?,
                path: said.path.into(),
                bytes: said.bytes,
                defaults: template_defaults(
                    said.command,
                    said.environment,
                    said.working_dir,
                    (said.user, said.stop_signal),
                ),
                origin: said.origin.into(),
                architecture: said.architecture.into(),
            },
            Wire::NoteTemplateBrought(said) => Command::NoteTemplateBrought(Box::new(Brought {
                template: name("template", &said.template)?,
                storage: name("storage", &said.storage)?,
                node: NodeId(said.node),
                fault: said.fault.map(Into::into),
            })),
            Wire::RemoveTemplate(said) => Command::RemoveTemplate { name: name("name", &said)? },
            Wire::RegisterStorage(said) => {
                Command::RegisterStorage { name: name("name", &said.name)?, kind: part("kind", said.kind)? }
            }
            Wire::ConfigureStorage(said) => Command::ConfigureStorage {
                name: name("name", &said.name)?,
                kind: super::maybe("kind", said.kind)?,
                settings: part("settings", said.settings)?,
            },
            Wire::RemoveStorage(said) => Command::RemoveStorage { name: name("name", &said)? },
            Wire::RegisterNetwork(said) => {
                Command::RegisterNetwork { name: name("name", &said.name)?, plan: Arc::new(part("plan", said.plan)?) }
            }
            Wire::RemoveNetwork(said) => Command::RemoveNetwork { name: name("name", &said)? },
            Wire::Service(said) => super::service::command(said)?,
            Wire::Disk(said) => super::disk::command(said)?,
            Wire::Notification(said) => Command::Notification(said.try_into()?),
            Wire::Rebalance(said) => Command::Rebalance(said.try_into()?),
            Wire::Update(said) => Command::Update(said.try_into()?),
            Wire::Backup(said) => Command::Backup(said.try_into()?),
            Wire::Mirror(said) => super::volume::read_command(said)?,

            Wire::ResetBudget(container) => Command::ResetBudget { container: ContainerId(container) },
            Wire::TryAgain(container) => Command::TryAgain { container: ContainerId(container) },
            Wire::RetryStart(container) => Command::RetryStart { container: ContainerId(container) },
            Wire::Excuse(said) => Command::Excuse { container: ContainerId(said.container), node: NodeId(said.node) },
            Wire::Hold(said) => Command::Hold { container: ContainerId(said.container), reason: said.reason.into() },
            Wire::Work(said) => Command::Work(part("work", Some(said))?),
            Wire::Group(said) => Command::Group(part("group", Some(said))?),
            Wire::Unhold(container) => Command::Unhold { container: ContainerId(container) },
            Wire::SetResources(said) => Command::SetResources {
                container: ContainerId(said.container),
                resources: part("resources", said.resources)?,
            },
            Wire::SetHealth(said) => {
                Command::SetHealth { container: ContainerId(said.container), change: part("change", said.change)? }
            }
            Wire::FailOver(said) => {
                Command::FailOver { container: ContainerId(said.container), target: said.target.map(NodeId) }
            }

            Wire::BeginJob(said) => {
                Command::BeginJob { container: ContainerId(said.container), job: part("job", said.job)? }
            }
            Wire::CloneContainer(said) => Command::CloneContainer {
                source: ContainerId(said.source),
                snapshot: said.snapshot.map(|snapshot| name("snapshot", &snapshot)).transpose()?,
                name: name("name", &said.name)?,
            },
            Wire::ImportContainer(said) => Command::ImportContainer {
                spec: Arc::new(part("spec", said.spec)?),
                annotations: Arc::new(said.annotations),
                archive: name("archive", &said.archive)?,
            },
        })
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
