//! The feature level of every command of the log. Each names all its fields, so that a new one does not compile without a level.

use crate::command::{
    BackupCommand, Command, Creation, DiskCommand, GroupCommand, MirrorCommand, Reported, RunEnd, ServiceCommand,
};
use crate::level::{
    ACCESS, BACKUPS, BUDGETS, CAPACITY, DEFAULTS, FIRST, GROUPS, Level, MIGRATION, READINESS, REHEARSALS, SYSTEM,
    TEMPLATE_REPLICATION, TEMPLATES, WAYS_BACK, newest,
};
use crate::model::catalogue_and_folders::ExternalsCommand;
use crate::model::levels::backups::{is_of_ways_back, of_target, since};
use crate::model::levels::rules::of_addresses;
use crate::model::mirror::{CopyState, MirrorAsk};
use crate::model::network::NetworkCommand;
use crate::model::reason::StoredReason;
use crate::model::rebalancing::RebalanceCommand;
use crate::model::repairs::RepairCommand;
use crate::model::template::TemplateDefaults;
use crate::model::update::UpdateCommand;

impl Level for Command {
    fn level(&self) -> u32 {
        let is_typed = |reason: &&StoredReason| reason.sentence().is_none();
        let of_reasons = newest([(crate::level::REASONS, self.reasons().iter().any(is_typed))]);
        self.level_without_reasons().max(of_reasons)
    }
}

impl Command {
    fn reasons(&self) -> Vec<&StoredReason> {
        match self {
            Command::AbortHandover { reason, .. }
            | Command::Disk {
                command: DiskCommand::Grant { reason, .. } | DiskCommand::HandOver { reason, .. }, ..
            }
            | Command::Backup(BackupCommand::Lose { reason, .. })
            | Command::Rebalance(RebalanceCommand::End { outcome: reason })
            | Command::Update(UpdateCommand::Fail { fault: reason, .. }) => vec![reason],
            Command::Backup(BackupCommand::End(end)) => vec![&end.fault, &end.note],
            Command::Backup(BackupCommand::Create(creation)) => vec![&creation.note],
            Command::Service { command: ServiceCommand::StageTable { backends, .. }, .. } => {
                backends.iter().filter_map(|backend| backend.out.as_ref()).collect()
            }
            Command::Assign { decision, .. }
            | Command::RecordUnplaceable { decision, .. }
            | Command::BeginHandover { decision, .. }
            | Command::Group(GroupCommand::Place { decision, .. }) => decision.reasons().collect(),
            _ => Vec::new(),
        }
    }

    fn level_without_reasons(&self) -> u32 {
        match self {
            Command::Settle | Command::ReleaseBrake => FIRST,
            Command::RaiseLevel { level } => *level,
            Command::AddMember { name: _, peer_address, api_address: _, secret: _ } => of_addresses(peer_address),
            Command::RemoveMember { member: _ } | Command::TripBrake { silent: _, of: _ } => FIRST,
            Command::UpdateSettings { settings } => settings.level(),

            Command::SetNeverPaused { nodes: _, is_never_paused: _ }
            | Command::JoinNode { is_never_paused: true, .. }
            | Command::Externals(
                ExternalsCommand::ConfigureFolder { name: _, accepts_late_writes: _ }
                | ExternalsCommand::RegisterFolder(crate::Folder { accepts_late_writes: true, .. }),
            ) => crate::level::V0_7,
            Command::Join(join) if join.node.as_ref().is_some_and(|node| node.is_never_paused.is_some()) => {
                crate::level::V0_7
            }
            Command::San(super::SanCommand::Report { report, .. }) if report.view.is_lio => crate::level::V0_7,

            Command::Oidc(_) => crate::level::OIDC,
            Command::AddToken { token, .. } if token.ends_with.is_some() => crate::level::OIDC,
            Command::SetAccount { name: _, role: _, token: _ }
            | Command::RemoveAccount { name: _ }
            | Command::AddToken { account: _, token: _, replaces: _ }
            | Command::RemoveToken { account: _, secret: _ }
            | Command::AddJoinToken(_)
            | Command::RemoveJoinToken { secret: _ }
            | Command::SetAuthorities(_)
            | Command::Join(_) => ACCESS,

            Command::JoinNode { name: _, role: _, labels: _, failure_domain: _, secret: _, is_never_paused: false } => {
                FIRST
            }
            Command::RegisterNode(registration) => registration.level(),
            Command::SetNodeRole { node: _, role: _ }
            | Command::SetNodeIntent { node: _, intent: _ }
            | Command::AcknowledgeTerms { node: _, incarnation: _, terms: _ }
            | Command::NoteNodeClass { node: _, incarnation: _, class: _, reason: _ }
            | Command::BeginFencing { node: _, incarnation: _, cause: _ }
            | Command::RecordFenced { node: _, incarnation: _, proof: _ }
            | Command::RemoveNode { node: _ } => FIRST,
            Command::ReportNode { node: _, incarnation: _, report } => report.level().max(SYSTEM),

            Command::CreateContainer { spec, annotations: _, desired: _ } => spec.level(),
            Command::ApplyContainer { if_revision: Some(_), .. }
            | Command::AnnotateContainer { if_revision: Some(_), .. }
            | Command::RenameContainer { container: _, name: _ } => crate::level::REVISIONS,
            Command::LeaseAddress { container: _, hardware: _, address: _ } => crate::level::NETWORK_CHANGES,
            Command::Power(_) | Command::Externals(ExternalsCommand::SetDefaultNetwork { name: _ }) => {
                crate::level::SHUTDOWN
            }
            Command::Site(_) | Command::Network(NetworkCommand::Update { .. }) => crate::level::SITE,
            Command::Network(NetworkCommand::StoreLease { lease, .. }) => lease.level(),
            Command::Network(_) => crate::level::MOVING_IN,
            Command::Externals(_) => crate::level::EXTERNALS,
            Command::MoveIn { spec, annotations: _, node: _, upload: _ } => spec.level().max(crate::level::EXTERNALS),
            Command::ApplyContainer { spec, annotations: _, desired: _, change: _, if_revision: None }
            | Command::ImportContainer { spec, annotations: _, archive: _ } => spec.level().max(SYSTEM),
            Command::SetDesired { container: _, desired: _ }
            | Command::RestartContainer { container: _ }
            | Command::MoveContainer { container: _, target: _ }
            | Command::AnnotateContainer { container: _, changes: _, if_revision: None }
            | Command::HoldContainer { container: _, after: _, reason: _ }
            | Command::BeginHandoff { container: _, epoch: _ }
            | Command::AbortHandover { container: _, epoch: _, reason: _ }
            | Command::BlockHandover { container: _, epoch: _ } => FIRST,
            Command::SetOnQuorumLoss { container: _, on_quorum_loss } => on_quorum_loss.level(),
            Command::Assign { container: _, after: _, node: _, incarnation: _, decision }
            | Command::RecordUnplaceable { container: _, decision }
            | Command::BeginHandover { container: _, epoch: _, target: _, decision } => decision.level(),
            Command::ReportStatus { node: _, incarnation: _, reports } => reports.as_slice().level(),

            Command::RegisterTemplate {
                name: _,
                version: _,
                digest: _,
                kind: _,
                path: _,
                bytes,
                defaults,
                origin,
                architecture,
            } => newest([
                (TEMPLATES, *bytes != 0 || **defaults != TemplateDefaults::default()),
                (TEMPLATE_REPLICATION, !origin.is_empty()),
                (CAPACITY, !architecture.is_empty()),
                (defaults.level(), true),
            ]),
            Command::RemoveTemplate { name: _ } | Command::RemoveStorage { name: _ } => FIRST,
            Command::NoteTemplateBrought(_) => TEMPLATE_REPLICATION,
            Command::RegisterStorage { name: _, kind } => kind.level(),
            Command::RegisterNetwork { name: _, plan } => plan.level().max(SYSTEM),
            Command::RemoveNetwork { name: _ } => SYSTEM,
            Command::Service { service: _, command: _ } => crate::level::BALANCE,
            Command::Disk { disk: _, command: _ } => crate::level::DISKS,
            Command::Notification(_) => crate::level::NOTIFICATIONS,
            Command::Backup(command) => command.level(),
            Command::San(_) => crate::level::SAN,
            Command::ConfigureStorage { name: _, kind, settings } => {
                settings.level().max(kind.level()).max(crate::level::DISK_FAULTS)
            }
            Command::Mirror { command: MirrorCommand::Report { finding, .. }, .. }
                if finding.result.is_some() || finding.usage != Default::default() =>
            {
                crate::level::DISK_FAULTS
            }
            Command::Mirror { command: MirrorCommand::Report { finding, .. }, .. }
                if finding.ask == Some(MirrorAsk::Seal) || finding.state == CopyState::Leaving =>
            {
                crate::level::SHUTDOWN
            }
            Command::Mirror { command, .. } => match command {
                MirrorCommand::Report { .. }
                | MirrorCommand::Bring { .. }
                | MirrorCommand::Grow { .. }
                | MirrorCommand::AcceptLoss { .. } => crate::level::VOLUMES,
                MirrorCommand::StartSync
                | MirrorCommand::CancelSwap
                | MirrorCommand::Verify
                | MirrorCommand::VerifyNextPart
                | MirrorCommand::Repair { .. } => crate::level::DISK_FAULTS,
                MirrorCommand::SwitchEncryption => crate::level::TUNNELS,
            },

            Command::ResetBudget { container: _ }
            | Command::Hold { container: _, reason: _ }
            | Command::Unhold { container: _ }
            | Command::FailOver { container: _, target: _ }
            | Command::CloneContainer { source: _, snapshot: _, name: _ } => SYSTEM,
            Command::BeginJob { container: _, job } => job.level(),
            Command::SetHealth { container: _, change } => change.level().max(SYSTEM),
            Command::Work(_) => crate::level::DRAINS,
            Command::Group(GroupCommand::Place { group: _, from: _, decision }) => match decision.trigger.level() {
                level if level >= crate::level::REBALANCE => level,
                _ => crate::level::GROUPS,
            },
            Command::Group(_) => crate::level::GROUPS,
            Command::Repair(RepairCommand::HoldChecks { .. } | RepairCommand::ResumeChecks { .. }) => {
                crate::level::SAFE_ACTIONS
            }
            Command::Repair(RepairCommand::TakeCopies { .. }) => crate::level::WAYS_BACK,
            Command::Repair(RepairCommand::StartAfresh { .. }) => crate::level::V0_7,
            Command::Repair(_) => crate::level::REPAIRS,
            Command::Rebalance(_) => crate::level::REBALANCE,
            Command::Update(_) => crate::level::UPDATES,
            Command::SetResources { container: _, resources: _ } => ACCESS,
            Command::TryAgain { container: _ } => TEMPLATE_REPLICATION,
            Command::RetryStart { container: _ } => DEFAULTS,
            Command::Excuse { container: _, node: _ } => BUDGETS,
            Command::MoveBy { container: _, target: _, method } => method.level(),
        }
    }
}

impl Level for crate::DhcpLease {
    fn level(&self) -> u32 {
        if self.grant.router.is_some() { crate::level::SITE } else { crate::level::MOVING_IN }
    }
}

impl Level for crate::LinkOptions {
    fn level(&self) -> u32 {
        if self.name_servers.is_empty() { crate::level::FIRST } else { crate::level::SITE }
    }
}

impl Level for BackupCommand {
    fn level(&self) -> u32 {
        match self {
            BackupCommand::SetTarget { name: _, repository, schedule } => of_target(repository, schedule),
            BackupCommand::End(end) => {
                let RunEnd { made, note, is_busy, corrections, .. } = &**end;
                since(!note.is_empty() || *is_busy || !corrections.is_empty()).max(made.level())
            }
            BackupCommand::Create(creation) => {
                let Creation { spec, annotations: _, job, home: _, run: _, note, copy } = &**creation;
                if copy.is_some() {
                    return WAYS_BACK;
                }
                since(!note.is_empty()).max(job.level()).max(spec.level())
            }
            BackupCommand::Pin { .. } => WAYS_BACK,
            BackupCommand::Ask { works, .. } if works.iter().any(is_of_ways_back) => WAYS_BACK,
            BackupCommand::RemoveTarget { .. }
            | BackupCommand::Ask { .. }
            | BackupCommand::Begin { .. }
            | BackupCommand::Lose { .. }
            | BackupCommand::Cancel { .. }
            | BackupCommand::SkipIds { .. } => BACKUPS,
        }
    }
}

impl Level for Reported {
    fn level(&self) -> u32 {
        match self {
            Reported::Observed(observed) => observed.level(),
            Reported::Unready { fault: _, ready_for: _ } => CAPACITY,
            Reported::Ready => GROUPS,
            Reported::Rechecked { after: _ } => READINESS,
            Reported::Prepared | Reported::CannotPrepare { reason: _ } => FIRST,
            Reported::Receiving { attempt: _, receiver: _ } => MIGRATION,
            Reported::NotLive { attempt: _, reason: _, refused: _ } => MIGRATION,
            Reported::Rehearsed { attempt: _, took: _ } => REHEARSALS,
        }
    }
}
