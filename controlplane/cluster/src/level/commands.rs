//! The feature level of every command of the log. Each names all its fields, so that a new one does not compile without a level.

use super::rules::of_addresses;
use super::{ACCESS, BUDGETS, CAPACITY, DEFAULTS, FIRST, Level, SYSTEM, TEMPLATE_REPLICATION, TEMPLATES, newest};
use crate::command::{Command, GroupCommand};
use crate::model::catalogue_and_folders::ExternalsCommand;
use crate::model::mirror::{CopyState, MirrorAsk};
use crate::model::network::NetworkCommand;
use crate::model::repairs::RepairCommand;
use crate::model::template::TemplateDefaults;
use crate::query::volumes::MirrorCommand;

impl Level for Command {
    fn level(&self) -> u32 {
        match self {
            Command::Settle | Command::ReleaseBrake => FIRST,
            Command::RaiseLevel { level } => *level,
            Command::AddMember { name: _, peer_address, api_address: _, secret: _ } => of_addresses(peer_address),
            Command::RemoveMember { member: _ } | Command::TripBrake { silent: _, of: _ } => FIRST,
            Command::UpdateSettings { settings } => settings.level(),

            Command::SetAccount { name: _, role: _, token: _ }
            | Command::RemoveAccount { name: _ }
            | Command::AddToken { account: _, token: _, replaces: _ }
            | Command::RemoveToken { account: _, secret: _ }
            | Command::AddJoinToken(_)
            | Command::RemoveJoinToken { secret: _ }
            | Command::SetAuthorities(_)
            | Command::Join(_) => ACCESS,

            Command::JoinNode { name: _, role: _, labels: _, failure_domain: _, secret: _ } => FIRST,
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
            | Command::RenameContainer { container: _, name: _ } => super::REVISIONS,
            Command::LeaseAddress { container: _, hardware: _, address: _ } => super::NETWORK_CHANGES,
            Command::Power(_) | Command::Externals(ExternalsCommand::SetDefaultNetwork { name: _ }) => super::SHUTDOWN,
            Command::Site(_) | Command::Network(NetworkCommand::Update { .. }) => super::SITE,
            Command::Network(NetworkCommand::StoreLease { lease, .. }) => lease.level(),
            Command::Network(_) => super::MOVING_IN,
            Command::Externals(_) => super::EXTERNALS,
            Command::MoveIn { spec, annotations: _, node: _, upload: _ } => spec.level().max(super::EXTERNALS),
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
            Command::Service { service: _, command: _ } => super::BALANCE,
            Command::Disk { disk: _, command: _ } => super::DISKS,
            Command::Notification(_) => super::NOTIFICATIONS,
            Command::Backup(command) => command.level(),
            Command::ConfigureStorage { name: _, kind: _, settings: _ } => super::DISK_FAULTS,
            Command::Mirror { command: MirrorCommand::Report { finding, .. }, .. }
                if finding.result.is_some() || finding.usage != Default::default() =>
            {
                super::DISK_FAULTS
            }
            Command::Mirror { command: MirrorCommand::Report { finding, .. }, .. }
                if finding.ask == Some(MirrorAsk::Seal) || finding.state == CopyState::Leaving =>
            {
                super::SHUTDOWN
            }
            Command::Mirror { command, .. } => match command {
                MirrorCommand::Report { .. }
                | MirrorCommand::Bring { .. }
                | MirrorCommand::Grow { .. }
                | MirrorCommand::AcceptLoss { .. } => super::VOLUMES,
                MirrorCommand::StartSync
                | MirrorCommand::CancelSwap
                | MirrorCommand::Verify
                | MirrorCommand::VerifyNextPart
                | MirrorCommand::Repair { .. } => super::DISK_FAULTS,
            },

            Command::ResetBudget { container: _ }
            | Command::Hold { container: _, reason: _ }
            | Command::Unhold { container: _ }
            | Command::FailOver { container: _, target: _ }
            | Command::CloneContainer { source: _, snapshot: _, name: _ } => SYSTEM,
            Command::BeginJob { container: _, job } => job.level(),
            Command::SetHealth { container: _, change } => change.level().max(SYSTEM),
            Command::Work(_) => super::DRAINS,
            Command::Group(GroupCommand::Place { group: _, from: _, decision }) => match decision.trigger.level() {
                level if level >= super::REBALANCE => level,
                _ => super::GROUPS,
            },
            Command::Group(_) => super::GROUPS,
            Command::Repair(RepairCommand::HoldChecks { .. } | RepairCommand::ResumeChecks { .. }) => {
                super::SAFE_ACTIONS
            }
            Command::Repair(RepairCommand::TakeCopies { .. }) => super::WAYS_BACK,
            Command::Repair(_) => super::REPAIRS,
            Command::Rebalance(_) => super::REBALANCE,
            Command::Update(_) => super::UPDATES,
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
        if self.grant.router.is_some() { super::SITE } else { super::MOVING_IN }
    }
}

impl Level for crate::LinkOptions {
    fn level(&self) -> u32 {
        if self.name_servers.is_empty() { super::FIRST } else { super::SITE }
    }
}
