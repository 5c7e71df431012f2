//! Turns requests of the public API into commands, with names looked up in the state. `apply` checks the limits of a
//! command, once for every way in.

mod access;
pub(super) mod backups;
mod jobs;
mod masks;
mod oidc;
mod planned_work;
mod references;
pub(super) mod networks;
pub(super) mod services;
pub(super) mod disks;
mod storages;
pub(super) mod templates;

use std::sync::Arc;

use cluster::command::{
    BackupCommand, ChangeOfSpec, Command, DiskCommand, GroupCommand, IntentOrder, NotificationCommand, ServiceCommand,
};
use cluster::{
    Class, Desired, FenceCause, Health, Name, NodeId, OnQuorumLoss, Profile, Proof, Protocol, RebalanceCommand,
    RequestId, Resources, RestartCondition, Role, SecretHash, Span, State, TemplateKind,
};

use self::masks::Masked;
use super::command::annotations;
use super::spec::{self, SpecDefaults};
use super::{ConvertError, Result, choice, name, required};
use super::{groups, health, notification};
use crate::v1::{self, submit_request::Change};

pub use access::{account, role, secret_hash, secret_hash_of};
pub use backups::{backup_target, drill};
pub use disks::disk;
pub use oidc::{OIDC_DISCOVERY, oidc_issuer, oidc_provider, oidc_provider_after};
pub use references::{container, member, network, node, owner, request_id, storage};
pub use services::service;

/// A request that has its effect once, however often it is sent under its id.
pub trait Identified {
    /// Empty if the caller chose none.
    fn request_id(&self) -> &str;

    /// Sets the request id.
    fn identify(&mut self, request_id: String);

    /// Returns a hash of the kind of the request and of all that it holds.
    fn fingerprint(&self) -> u64;

    /// Returns the id with the fingerprint of the rest of the request.
    fn id(&mut self) -> Result<cluster::RequestId> {
        let text = self.request_id().to_owned();
        let id = request_id(&text)?;
        // One id can be written in several ways.
        self.identify(String::new());
        let fingerprint = self.fingerprint();
        self.identify(text);
        Ok(cluster::RequestId { fingerprint, ..id })
    }
}

/// A request that becomes one command.
pub trait Mutation: Identified {
    /// Field of the request that holds the object of the command; empty if it is the request itself.
    const OBJECT: &'static str = "";

    /// Returns the path in the request of what `apply` calls `field`.
    fn path_of(field: &str) -> String {
        let below = if Self::OBJECT.is_empty() { "" } else { "." };
        format!("{}{below}{}", Self::OBJECT, said_as(field))
    }

    /// The same for this request: a request with several alternatives knows which was chosen.
    fn paths(&self) -> Paths {
        Self::path_of
    }

    /// Whether it has a field mask that leaves something out, so that its command depends on the stored object.
    fn has_partial_mask(&self) -> bool {
        false
    }

    /// Returns the command, with names looked up in `state`. `apply` decides whether it can be carried out.
    fn command(self, state: &State) -> Result<Command>;
}

/// Converts field names of the model to paths in one kind of request.
pub type Paths = fn(&str) -> String;

/// Returns the name of a model field in messages, which have milliseconds instead of spans and are sometimes flatter.
pub fn said_as(field: &str) -> String {
    match field {
        "api_address" => "address.api",
        "boot_grace" => "boot_grace_ms",
        "failover.period" => "failover.period_ms",
        "health.fast" => "health.fast_ms",
        "health.thorough" => "health.thorough_ms",
        "health.timeout" => "health.timeout_ms",
        "health.grace" => "health.grace_ms",
        "handover_budget" => "handover_budget_ms",
        "kind.directory.path" => "directory.path",
        "kind.local.path" => "local.path",
        "kind.loop.path" => "loop.path",
        "kind.loop.size_bytes" => "loop.size_bytes",
        "pause_max" => "pause_max_ms",
        "peer_address" => "address.peer",
        "restart.period" => "restart.period_ms",
        "stop_grace" => "stop_grace_ms",
        same => same,
    }
    .to_owned()
}

/// Returns request id and command of a request that changes something.
pub fn proposal(request: impl Mutation, state: &State) -> Result<(RequestId, Command)> {
    let id = request_id(request.request_id())?;
    Ok((id, request.command(state)?))
}

/// Returns the command that admits a node. `secret` is the hash of its secret.
pub fn join_node(request: v1::JoinRequest, secret: SecretHash) -> Result<Command> {
    let v1::JoinRequest { request_id: _, name: called, role, labels, failure_domain, never_paused } = request;
    Ok(Command::JoinNode {
        name: name("name", &called)?,
        role: unset_or::<v1::NodeRole, _>("role", role, Role::Active)?,
        labels,
        failure_domain: failure_domain.into(),
        secret,
        is_never_paused: never_paused,
    })
}

fn confirm_never_paused(asked: &v1::ConfirmNeverPausedRequest, state: &State) -> Result<Command> {
    if asked.all != asked.nodes.is_empty() {
        return Err(ConvertError::invalid("nodes", "name some nodes, or set `all` instead"));
    }
    let named = asked.nodes.iter().map(|it| Ok(node(state, "nodes", it)?.id));
    let all = state.nodes().filter(|_| asked.all).map(|it| Ok(it.id));
    let nodes: std::collections::BTreeSet<_> = named.chain(all).collect::<Result<_>>()?;
    Ok(Command::SetNeverPaused { nodes: nodes.into_iter().collect(), is_never_paused: !asked.revoke })
}

/// Returns the command that admits a member. `secret` is the hash of its secret.
pub fn add_member(request: v1::AddMemberRequest, secret: SecretHash) -> Result<Command> {
    let v1::AddMemberRequest { request_id: _, name: called, address, learner: _ } = request;
    let address = required("address", address)?;
    Ok(Command::AddMember {
        name: name("name", &called)?,
        peer_address: address.peer.into(),
        api_address: address.api.into(),
        secret,
    })
}

/// Returns the fencing that must begin before the operator's confirmation in `request` can be recorded; `None` if it is
/// open already, or if the request is about an earlier incarnation.
pub fn confirm_down_begins(request: &v1::ConfirmDownRequest, state: &State) -> Result<Option<Command>> {
    let node = node(state, "node", &request.node)?;
    Ok(match &node.health {
        Health::Fencing { .. } => None,
        health if health.incarnation().0 != request.incarnation => None,
        health => Some(Command::BeginFencing {
            node: node.id,
            incarnation: health.incarnation(),
            cause: FenceCause::Operator { reason: request.reason.clone().into() },
        }),
    })
}

/// Returns the lease profile that a request names, if any.
pub fn profile(field: &str, value: i32) -> Result<Option<Profile>> {
    match v1::LeaseProfile::try_from(value) {
        Ok(v1::LeaseProfile::Unspecified) => Ok(None),
        Ok(v1::LeaseProfile::Fast) => Ok(Some(Profile::Fast)),
        Ok(v1::LeaseProfile::Default) => Ok(Some(Profile::Default)),
        Ok(v1::LeaseProfile::Relaxed) => Ok(Some(Profile::Relaxed)),
        Err(_) => Err(ConvertError::invalid(field, format!("profile {value} is not known here"))),
    }
}

/// Reads an enum whose zero stands for `default`.
pub(super) fn unset_or<T, U>(field: &str, value: i32, default: U) -> Result<U>
where
    T: TryFrom<i32>,
    U: TryFrom<T, Error = ConvertError>,
{
    if value == 0 { Ok(default) } else { choice::<T, U>(field, value) }
}

super::same_variants! {
    Role = v1::NodeRole { Active, Standby }
    Class = v1::ContainerClass { Guaranteed, BestEffort, None }
    OnQuorumLoss = v1::OnQuorumLoss { Stop, Keep, Pause }
    RestartCondition = v1::RestartCondition { Always, OnFailure, Never }
    Desired = v1::DesiredState { Running, Stopped, Deleted }
    TemplateKind = v1::TemplateKind { Os, Application }
    Protocol = v1::PortProtocol { Tcp, Udp }
}

pub(super) fn millis(field: &str, millis: u64) -> Result<Span> {
    /// A century. Longer values come from a wrong unit and would overflow nanoseconds.
    const MILLIS_MAX: u64 = 100 * 366 * 24 * 60 * 60 * 1_000;
    if millis > MILLIS_MAX {
        return Err(ConvertError::invalid(field, format!("{millis} ms is more than a century")));
    }
    Ok(Span::millis(millis))
}

macro_rules! identified {
    ($($request:ident),+) => {$(
        impl Identified for v1::$request {
            fn request_id(&self) -> &str {
                &self.request_id
            }

            fn identify(&mut self, request_id: String) {
                self.request_id = request_id;
            }

            fn fingerprint(&self) -> u64 {
                cluster::model::digest::of(&(stringify!($request), prost::Message::encode_to_vec(self))) as u64
            }
        }
    )+};
}

identified!(
    CarryOutRequest,
    CancelOperationRequest,
    JoinRequest,
    AddMemberRequest,
    ImportTemplateRequest,
    FetchTemplateRequest,
    SyncTemplatesRequest,
    DiscardTemplateRequest,
    DiscardRequest,
    SetAccountRequest,
    CreateTokenRequest,
    ReplaceTokenRequest,
    CreateJoinTokenRequest,
    SecureRequest
);

/// Requests whose command is a single expression. Before it stands the field that holds the object, or the function
/// that names its fields if they have other names than elsewhere. A request with a field mask names `Masked`.
macro_rules! mutations {
    ($($request:ident $($object:literal)? $([$paths:expr])? $(: $masked:ident)?, $said:ident, $state:ident => $command:expr;)+) => {$(
        identified!($request);

        impl Mutation for v1::$request {
            $(const OBJECT: &'static str = $object;)?

            $(fn path_of(field: &str) -> String {
                $paths(field)
            })?

            $(fn has_partial_mask(&self) -> bool {
                $masked::is_partial(self)
            })?

            fn command(self, $state: &State) -> Result<Command> {
                let $said = self;
                $(let $said = $masked::completed($said, $state)?;)?
                $command
            }
        }
    )+};
}

fn intent(state: &State, reference: &str, intent: IntentOrder) -> Result<Command> {
    Ok(Command::SetNodeIntent { node: node(state, "node", reference)?.id, intent })
}

/// The request is flatter than the spec whose part it changes.
fn health_path(field: &str) -> String {
    let said = said_as(field);
    said.trim_prefix("health.").to_owned()
}

/// The request has the fields of a container's resources at its top.
fn resources_path(field: &str) -> String {
    let said = said_as(field);
    said.trim_prefix("resources.").to_owned()
}

/// Annotations can only be refused because of those that are set.
fn annotate_path(field: &str) -> String {
    if field == "annotations" { "set".to_owned() } else { said_as(field) }
}

/// Returns the target node; `None` lets the planner choose.
fn target(state: &State, reference: &str) -> Result<Option<NodeId>> {
    if reference.is_empty() { Ok(None) } else { Ok(Some(node(state, "node", reference)?.id)) }
}

fn desired(state: &State, reference: &str, desired: Desired) -> Result<Command> {
    Ok(Command::SetDesired { container: container(state, "container", reference)?.id, desired })
}

mutations! {
    RemoveAccountRequest, said, state => access::remove_account(&said, state);
    SetOidcRequest: Masked, said, state => oidc::set(&said, state);
    RemoveOidcRequest, _said, _state => Ok(Command::Oidc(cluster::OidcCommand::TurnOff));
    MapOidcRequest, said, _state => oidc::map(&said);
    UnmapOidcRequest, said, _state => oidc::unmap(&said);
    RemoveTokenRequest, said, state => access::remove_token(&said, state);
    RemoveJoinTokenRequest, said, state => access::remove_join_token(&said, state);

    UpdateSettingsRequest, said, _state => super::settings::change(said);
    ReleaseBrakeRequest, _said, _state => Ok(Command::ReleaseBrake);
    RebalanceRequest, said, _state => Ok(Command::Rebalance(RebalanceCommand::Begin { live_only: said.live_only }));
    ShutDownRequest, said, _state => {
        let within = (said.within_ms > 0).then_some(cluster::Span(said.within_ms.saturating_mul(1_000_000)));
        Ok(Command::Power(cluster::PowerCommand::ShutDown { within }))
    };
    ResumeClusterRequest, _said, _state => Ok(Command::Power(cluster::PowerCommand::Resume));
    SetNameServersRequest, said, state => networks::set_name_servers(state, &said);
    SetDefaultNetworkRequest, said, _state => super::catalogue_and_folders::set_default_network(said.network).map(Command::Externals);
    AbortRebalanceRequest, _said, state => Ok(Command::Rebalance(RebalanceCommand::End { outcome: state.storable(&cluster::Reason::Aborted) }));
    BeginUpdateRequest, said, state => super::rebalancing_and_updates::begin_update(&said, state);
    ControlUpdateRequest, said, _state => super::rebalancing_and_updates::control_update(&said);
    RemoveMemberRequest, said, state => Ok(Command::RemoveMember { member: member(state, "member", &said.member)? });

    SetNodeRoleRequest, said, state => Ok(Command::SetNodeRole {
        node: node(state, "node", &said.node)?.id,
        role: choice::<v1::NodeRole, _>("role", said.role)?,
    });
    ConfirmNeverPausedRequest, said, state => confirm_never_paused(&said, state);
    CordonRequest, said, state => intent(state, &said.node, IntentOrder::Cordon);
    UncordonRequest, said, state => intent(state, &said.node, IntentOrder::Uncordon);
    DrainRequest, said, state => planned_work::drain(&said, state);
    ExpectRebootRequest, said, state => planned_work::expect_reboot(&said, state);
    MaintainRequest, said, state => maintain(&said, state);
    ReturnRequest, said, state => intent(state, &said.node, IntentOrder::Return);
    ConfirmDownRequest, said, state => confirm_down(&said, state);
    RemoveNodeRequest, said, state => remove_node(&said, state);

    CreateContainerRequest "spec", said, state => create_container(said, state);
    ApplyContainerRequest "spec": Masked, said, state => apply_container(said, state);
    StartContainerRequest, said, state => match said.afresh {
        true => Ok(Command::Repair(cluster::RepairCommand::StartAfresh {
            container: container(state, "container", &said.container)?.id,
        })),
        false => desired(state, &said.container, Desired::Running),
    };
    StopContainerRequest, said, state => super::repairs::stop(&said, state);
    UndeleteContainerRequest, said, state => super::repairs::undelete(&said, state);
    RescueContainerRequest, said, state => {
        jobs::begin(state, &said.container, if said.repair { cluster::Job::Repair } else { cluster::Job::Rescue })
    };
    DeleteContainerRequest, said, state => desired(state, &said.container, Desired::Deleted);
    RestartContainerRequest, said, state => {
        Ok(Command::RestartContainer { container: container(state, "container", &said.container)?.id })
    };
    MoveContainerRequest, said, state => {
        let (container, target) = (container(state, "container", &said.container)?.id, target(state, &said.node)?);
        Ok(match said.method {
            0 => Command::MoveContainer { container, target },
            method => Command::MoveBy { container, target, method: super::choice::<v1::MoveMethod, _>("method", method)? },
        })
    };
    AnnotateContainerRequest [annotate_path], said, state => Ok(Command::AnnotateContainer {
        container: container(state, "container", &said.container)?.id,
        changes: annotations(said.set, said.remove)?,
        if_revision: said.if_revision.map(cluster::Revision),
    });
    RenameContainerRequest, said, state => {
        Ok(Command::RenameContainer { container: container(state, "container", &said.container)?.id, name: name("name", &said.name)? })
    };
    SetOnQuorumLossRequest, said, state => Ok(Command::SetOnQuorumLoss {
        container: container(state, "container", &said.container)?.id,
        on_quorum_loss: choice::<v1::OnQuorumLoss, _>("on_quorum_loss", said.on_quorum_loss)?,
    });

    ResetBudgetRequest, said, state => {
        Ok(Command::ResetBudget { container: container(state, "container", &said.container)?.id })
    };
    HoldContainerRequest, said, state => Ok(Command::Hold {
        container: container(state, "container", &said.container)?.id,
        reason: said.reason.into(),
    });
    HoldChecksRequest, said, state => Ok(Command::Repair(cluster::RepairCommand::HoldChecks {
        container: container(state, "container", &said.container)?.id,
        span: millis("for_ms", said.for_ms)?,
        reason: said.reason.into(),
    }));
    UnholdContainerRequest, said, state => {
        Ok(Command::Unhold { container: container(state, "container", &said.container)?.id })
    };
    SetHealthRequest [health_path], said, state => Ok(Command::SetHealth {
        container: container(state, "container", &said.container)?.id,
        change: health::change(said.probes, said.grace_ms, said.failures)?,
    });
    SetResourcesRequest [resources_path]: Masked, said, state => {
        let container = container(state, "container", &said.container)?;
        let Resources { cpu_millis, memory_bytes } = container.spec.resources;
        let resources = Resources {
            cpu_millis: said.cpu_millis.unwrap_or(cpu_millis),
            memory_bytes: said.memory_bytes.unwrap_or(memory_bytes),
        };
        Ok(Command::SetResources { container: container.id, resources })
    };
    FailOverContainerRequest, said, state => Ok(Command::FailOver {
        container: container(state, "container", &said.container)?.id,
        target: target(state, &said.node)?,
    });

    AddGroupRequest "spec", said, state => {
        groups::asked(said.spec, state).map(|(group, spec)| Command::Group(GroupCommand::Add { group, spec }))
    };
    ApplyGroupRequest "spec": Masked, said, state => {
        groups::asked(said.spec, state).map(|(group, spec)| Command::Group(GroupCommand::Apply { group, spec }))
    };
    RemoveGroupRequest, said, _state => Ok(Command::Group(GroupCommand::Remove { group: name("group", &said.group)? }));
    StartGroupRequest, said, _state => Ok(Command::Group(GroupCommand::Start { group: name("group", &said.group)? }));
    StopGroupRequest, said, _state => Ok(Command::Group(GroupCommand::Stop { group: name("group", &said.group)? }));
    MoveGroupRequest, said, state => {
        Ok(Command::Group(GroupCommand::Move { group: name("group", &said.group)?, target: target(state, &said.node)? }))
    };

    TakeSnapshotRequest, said, state => jobs::take_snapshot(&said, state);
    RestoreSnapshotRequest, said, state => jobs::restore_snapshot(&said, state);
    RemoveSnapshotRequest, said, state => jobs::remove_snapshot(&said, state);
    CloneContainerRequest [jobs::clone_path], said, state => jobs::clone_container(&said, state);
    ExportContainerRequest, said, state => jobs::export(&said, state);
    ImportContainerRequest "spec", said, state => jobs::import(said, state);

    ApplyNotificationTargetRequest [notification::target_path]: Masked, said, _state => {
        notification::set_target(required("target", said.target)?).map_err(|error| error.under("target"))
    };
    RemoveNotificationTargetRequest, said, _state => {
        Ok(Command::Notification(NotificationCommand::RemoveTarget { name: name("target", &said.target)? }))
    };

    ApplyBackupTargetRequest [backups::target_path]: Masked, said, state => {
        backups::set_target(state, required("target", said.target)?).map_err(|error| error.under("target"))
    };
    RemoveBackupTargetRequest, said, _state => Ok(Command::Backup(BackupCommand::RemoveTarget { name: name("target", &said.target)? }));
    StartBackupRequest, said, state => backups::start(state, &said);
    VerifyBackupRequest, said, state => backups::verify(state, &said);
    RestoreBackupRequest [backups::restore_path], said, state => backups::restore(state, said);
    RestoreFilesRequest, said, state => backups::restore_files(state, &said);
    FillDiskRequest, said, state => backups::fill_disk(state, &said);
    ForgetBackupsRequest, said, state => backups::forget(state, said);
    PinBackupRequest, said, state => backups::pin(state, &said.target, &said.backup, Some(&said.note));
    UnpinBackupRequest, said, state => backups::pin(state, &said.target, &said.backup, None);
    CancelRunRequest, said, _state => Ok(Command::Backup(BackupCommand::Cancel { run: said.run }));
    AdoptRequest "spec", said, state => backups::adopt(state, said);

    RegisterTemplateRequest "template", said, _state => {
        let template = required("template", said.template)?;
        templates::register(template).map_err(|error| error.under("template"))
    };
    SetCatalogueRequest, said, _state => Ok(super::catalogue_and_folders::set_catalogue(&said.url));
    UpdateFolderRequest, said, _state => super::catalogue_and_folders::update_folder(said);
    RegisterFolderRequest "folder", said, state => {
        super::catalogue_and_folders::register_folder(required("folder", said.folder)?, state).map_err(|error| error.under("folder"))
    };
    RemoveFolderRequest, said, _state => Ok(Command::Externals(cluster::ExternalsCommand::RemoveFolder { name: name("folder", &said.folder)? }));
    RemoveTemplateRequest, said, state => templates::remove(&said, state);
    RegisterStorageRequest "storage", said, state => {
        let storage = required("storage", said.storage)?;
        storages::register(storage, state).map_err(|error| error.under("storage"))
    };
    MoveToStorageRequest, said, state => storages::move_to(&said, state);
    TakeCopiesRequest, said, state => storages::take_copies(&said, state);
    PromoteCopyRequest, said, state => storages::promote(said, state);
    UpdateStorageRequest, said, state => storages::update(said, state);
    VerifyCopiesRequest, said, state => storages::verify(said, state);
    RepairCopiesRequest, said, state => storages::repair(said, state);
    RemoveStorageRequest, said, _state => Ok(Command::RemoveStorage { name: name("storage", &said.storage)? });
    RegisterNetworkRequest "network": Masked, said, state => {
        let network = required("network", said.network)?;
        networks::register(state, network, said.replace).map_err(|error| error.under("network"))
    };
    RemoveNetworkRequest, said, _state => Ok(Command::RemoveNetwork { name: name("network", &said.network)? });

    CreateDiskRequest [disks::create_path], said, state => {
        disks::define(state, said.disk, |spec| DiskCommand::Create { spec, format: said.format })
    };
    ApplyDiskRequest "disk": Masked, said, state => disks::define(state, said.disk, DiskCommand::Apply);
    RemoveDiskRequest, said, _state => Ok(Command::Disk { disk: name("disk", &said.disk)?, command: DiskCommand::Remove });
    MoveDiskRequest, said, state => disks::moved(state, &said);
    FreeDiskRequest, said, state => disks::about(state, &said.disk, DiskCommand::Free { now: said.now });
    SnapshotDiskRequest, said, state => disks::job(state, &said.disk, cluster::DiskOperation::Snapshot, &said.snapshot);
    RestoreDiskRequest, said, state => disks::job(state, &said.disk, cluster::DiskOperation::Restore, &said.snapshot);
    RemoveDiskSnapshotRequest, said, state => {
        disks::job(state, &said.disk, cluster::DiskOperation::RemoveSnapshot, &said.snapshot)
    };

    CreateServiceRequest "service", said, state => services::define(state, said.service, ServiceCommand::Create);
    ApplyServiceRequest "service": Masked, said, state => services::define(state, said.service, ServiceCommand::Apply);
    RemoveServiceRequest, said, _state => {
        Ok(Command::Service { service: name("service", &said.service)?, command: ServiceCommand::Remove })
    };
    JoinServiceRequest [services::member_path], said, state => services::join(state, &said);
    PartServiceRequest, said, state => {
        services::about_member(state, (&said.service, &said.container), |container| {
            ServiceCommand::RemoveMember { container }
        })
    };
    DrainServiceMemberRequest, said, state => {
        services::about_member(state, (&said.service, &said.container), |id| services::set_out(id, true))
    };
    ResumeServiceMemberRequest, said, state => {
        services::about_member(state, (&said.service, &said.container), |id| services::set_out(id, false))
    };
    EndServiceDrainRequest, said, state => {
        services::about_member(state, (&said.service, &said.container), |container| {
            ServiceCommand::EndDrain { container }
        })
    };
}

/// A change in a stream is one of the requests above. Each row has the field of the message, its variant, and the
/// request.
macro_rules! submitted {
    ($($field:literal $variant:ident $request:ident;)+) => {
        impl Identified for v1::SubmitRequest {
            /// Also empty if the message holds no change. Then `command` errs.
            fn request_id(&self) -> &str {
                match &self.change {
                    $(Some(Change::$variant(change)) => change.request_id(),)+
                    None => "",
                }
            }

            fn identify(&mut self, request_id: String) {
                match &mut self.change {
                    $(Some(Change::$variant(change)) => change.identify(request_id),)+
                    None => {}
                }
            }

            fn fingerprint(&self) -> u64 {
                match &self.change {
                    $(Some(Change::$variant(change)) => change.fingerprint(),)+
                    None => 0,
                }
            }
        }

        impl Mutation for v1::SubmitRequest {
            fn paths(&self) -> Paths {
                match &self.change {
                    $(Some(Change::$variant(_)) => {
                        |field| format!(concat!($field, ".{}"), v1::$request::path_of(field))
                    })+
                    None => Self::path_of,
                }
            }

            fn has_partial_mask(&self) -> bool {
                match &self.change {
                    $(Some(Change::$variant(change)) => change.has_partial_mask(),)+
                    None => false,
                }
            }

            fn command(self, state: &State) -> Result<Command> {
                match required("change", self.change)? {
                    $(Change::$variant(change) => change.command(state).map_err(|error| error.under($field)),)+
                }
            }
        }
    };
}

submitted! {
    "create" Create CreateContainerRequest;
    "start" Start StartContainerRequest;
    "stop" Stop StopContainerRequest;
    "restart" Restart RestartContainerRequest;
    "move" Move MoveContainerRequest;
    "delete" Delete DeleteContainerRequest;
    "annotate" Annotate AnnotateContainerRequest;
    "set_on_quorum_loss" SetOnQuorumLoss SetOnQuorumLossRequest;
    "reset_budget" ResetBudget ResetBudgetRequest;
    "hold" Hold HoldContainerRequest;
    "unhold" Unhold UnholdContainerRequest;
    "fail_over" FailOver FailOverContainerRequest;
    "set_health" SetHealth SetHealthRequest;
    "apply" Apply ApplyContainerRequest;
    "take_snapshot" TakeSnapshot TakeSnapshotRequest;
    "restore_snapshot" RestoreSnapshot RestoreSnapshotRequest;
    "remove_snapshot" RemoveSnapshot RemoveSnapshotRequest;
    "clone_container" CloneContainer CloneContainerRequest;
    "export" Export ExportContainerRequest;
    "import" Import ImportContainerRequest;
}

fn confirm_down(request: &v1::ConfirmDownRequest, state: &State) -> Result<Command> {
    let node = node(state, "node", &request.node)?;
    let (current, incarnation) = (node.health.incarnation(), cluster::Incarnation(request.incarnation));
    if incarnation != current && !state.awaited(node.id).any(|awaited| awaited == incarnation) {
        let problem = format!("the request names {}, but {} is at {current}", request.incarnation, node.name);
        return Err(ConvertError::invalid("incarnation", problem).hint("check again: the machine may have come back"));
    }
    if request.reason.trim().is_empty() {
        return Err(ConvertError::missing("reason").hint("state who checked the machine, and how"));
    }
    let proof = Proof::Operator { reason: request.reason.as_str().into() };
    Ok(Command::RecordFenced { node: node.id, incarnation, proof })
}

fn maintain(request: &v1::MaintainRequest, state: &State) -> Result<Command> {
    let node = node(state, "node", &request.node)?;
    if let Some(volume) = cluster::query::volumes::synced_from(state, node) {
        let problem = format!("has the only current copy of {volume}, whose other copy is catching up");
        return Err(
            ConvertError::invalid("node", problem).hint("wait until `quoratectl status` has no alarm about copies")
        );
    }
    intent(state, &request.node, IntentOrder::Maintenance)
}

fn remove_node(request: &v1::RemoveNodeRequest, state: &State) -> Result<Command> {
    let node = node(state, "node", &request.node)?;
    let is_only_here = |mirror: &cluster::Mirror| mirror.current().map(|copy| copy.node).eq([node.id]);
    let deleted = state.deleted().values().filter(|it| it.mirror.as_deref().is_some_and(is_only_here));
    let mut names = state.stored_on(node.id).map(|it| &it.spec.name).chain(deleted.map(|it| &it.container.spec.name));
    if let Some(name) = names.next().filter(|_| !request.force) {
        let hint = format!(
            "a reinstalled machine keeps its files if it joins with `quoratectl cluster join-token --for {}`; --force, or \
             `force` in the API, removes it all the same",
            node.name
        );
        return Err(ConvertError::invalid("node", format!("has the only copy of the files of {name}")).hint(hint));
    }
    Ok(Command::RemoveNode { node: node.id })
}

fn create_container(request: v1::CreateContainerRequest, state: &State) -> Result<Command> {
    let v1::CreateContainerRequest { request_id: _, spec: said, desired } = request;
    let (said, desired) = (required("spec", said)?, desired_at_first(desired)?);
    let (spec, annotations) =
        spec::asked(said, state, &SpecDefaults::of_new(state)).map_err(|error| error.under("spec"))?;
    ensure_effect(None, &spec)?;
    Ok(Command::CreateContainer { spec: Arc::new(spec), annotations: Arc::new(annotations), desired })
}

fn apply_container(request: v1::ApplyContainerRequest, state: &State) -> Result<Command> {
    let is_partial = request.is_partial();
    let v1::ApplyContainerRequest {
        request_id: _,
        spec: said,
        desired,
        restart,
        if_revision,
        update_mask: _,
        change_template,
    } = request;
    let (said, desired) = (required("spec", said)?, desired_at_first(desired)?);
    let there = Name::new(&said.name).ok().and_then(|name| state.container_named(&name));
    let defaults = there.map_or_else(|| SpecDefaults::of_new(state), |container| SpecDefaults::of(container));
    let (spec, annotations) = spec::asked(said, state, &defaults).map_err(|error| error.under("spec"))?;
    there.map_or(Ok(()), |there| templates::may_change(state, there, &spec)).map_err(|error| error.under("spec"))?;
    // The restore of a cluster creates stopped containers, with whatever definition they had.
    if there.is_some() || desired == Desired::Running {
        ensure_effect(there.map(|it| &*it.spec), &spec)?;
    }
    if let Some(there) = there.filter(|_| !change_template) {
        templates::ensure_kept(there, &spec).map_err(|error| error.under("spec"))?;
    }
    // The fields outside the mask come from `state`, and must not undo a change that is still on its way into the log.
    let if_revision = match there.map(|it| it.created.max(it.revised).0) {
        _ if !is_partial => if_revision,
        Some(read) => {
            Some(if_revision.map_or(read, |given| if given > state.revision().0 { given } else { given.min(read) }))
        }
        None => if_revision.or(Some(0)),
    };
    Ok(Command::ApplyContainer {
        spec: Arc::new(spec),
        annotations: Arc::new(annotations),
        desired,
        change: if restart { ChangeOfSpec::ByRestart } else { ChangeOfSpec::AtNextStart },
        if_revision: if_revision.map(cluster::Revision),
    })
}

/// Errs if `spec` has a setting without effect that is not in the definition from `before`.
fn ensure_effect(before: Option<&cluster::ContainerSpec>, spec: &cluster::ContainerSpec) -> Result<()> {
    let is_new_key = |key| before.is_none_or(|before| !before.ssh_keys.contains(key));
    if !spec.gets_ssh_keys() && spec.ssh_keys.iter().any(is_new_key) {
        let problem = format!("are written only for a system or an init, and {} runs a program", spec.name);
        return Err(ConvertError::invalid("spec.ssh_keys", problem).hint("leave them out"));
    }
    let is_new_disk = |disk: &&cluster::DiskUse| before.is_none_or(|it| it.excluded_disks().all(|old| old != *disk));
    if let Some(disk) = spec.excluded_disks().find(is_new_disk) {
        let problem = format!("covers all of disk {}, which would still be saved", disk.disk);
        return Err(
            ConvertError::invalid("spec.backup.exclude", problem).hint(format!("exclude paths below {}", disk.path))
        );
    }
    Ok(())
}

/// Reads whether a new container should run.
fn desired_at_first(desired: i32) -> Result<Desired> {
    match unset_or::<v1::DesiredState, _>("desired", desired, Desired::Running)? {
        Desired::Deleted => Err(ConvertError::invalid("desired", "must be running or stopped for a new container")),
        desired => Ok(desired),
    }
}
