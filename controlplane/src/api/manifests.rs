//! Plans manifests: tries each object on a copy of the state with the rules that `apply` uses, and returns what would
//! change or why it would be refused. Changes nothing: the client applies the objects one by one.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::cluster::command::Kind;
use ::cluster::{AccountRole, Command, Entry, Name, Rejected, Revision, State, apply, planner};
use proto::convert::ConvertError;
use proto::convert::request::{self, Mutation};
use proto::convert::{groups, mask, view};
use proto::manifest::{MANIFEST, yaml};
use proto::rest::{Difference, differences};
use proto::v1::manifest_service_server::ManifestService;
use proto::{Problem, methods, v1};
use replica::ProposeError;
use tonic::{Request, Response, Status};

use crate::acting::{self, Actor};
use crate::member::ActiveMember;
use crate::rpc::auth::has_role;
use crate::rpc::error::{failed, rejected, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};
use crate::rpc::limits::client_of;
use crate::rpc::mutations::ensure_masks;

/// Maximum number of objects in one call.
const OBJECTS_MAX: usize = 1_000;
/// Maximum size of a text that is read.
const TEXT_MAX: usize = 256 << 10;
/// Maximum number of objects in such a text. An empty one takes three bytes there, and a kilobyte in the answer.
const TEXT_OBJECTS_MAX: usize = 10_000;
/// Maximum size of what its aliases stand for. A larger manifest would not fit into the call that plans it.
const COPIES_MAX: usize = 8 << 20;
/// Texts are read one at a time, because reading needs several copies.
static READING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[derive(Clone)]
pub struct Manifests(pub Gateway);

#[tonic::async_trait]
impl ManifestService for Manifests {
    async fn read(&self, call: Request<v1::ReadManifestRequest>) -> Result<Response<v1::ReadManifestReply>, Status> {
        let request = call.into_inner();
        // The turn lasts as long as the reading, also if the caller gives up.
        let turn = READING.lock().await;
        let manifest = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            read(&request)
        })
        .await
        .map_err(|_| Status::internal("the manifest could not be read"))?;
        Ok(Response::new(v1::ReadManifestReply { manifest: Some(manifest.map_err(status)?) }))
    }

    async fn plan(&self, call: Request<v1::PlanManifestRequest>) -> Result<Response<v1::PlanManifestReply>, Status> {
        let count = |it: &v1::Manifest| {
            let v1::Manifest {
                storages,
                templates,
                networks,
                folders,
                services,
                disks,
                nodes,
                groups,
                backup_targets,
                containers,
            } = it;
            storages.len()
                + templates.len()
                + networks.len()
                + folders.len()
                + services.len()
                + disks.len()
                + nodes.len()
                + groups.len()
                + backup_targets.len()
                + containers.len()
        };
        let objects = call.get_ref().manifest.as_ref().map_or(0, count);
        if objects > OBJECTS_MAX {
            let text = format!("{objects} objects are more than {OBJECTS_MAX}");
            return Err(status(Problem::invalid("manifest", text).hint("send it in several parts")));
        }
        // The first object was counted with the call.
        let further = objects.saturating_sub(1) as u64;
        if further > 0 {
            self.0.paces().admit(client_of(call.extensions()), further).map_err(status)?;
        }
        if mask::is_partial(MANIFEST, &call.get_ref().update_mask) {
            self.0.active().and_then(|active| ensure_masks(&active.handle)).map_err(status)?;
        }
        let context = CallContext::of(&call);
        let planned = |active: Arc<ActiveMember>, asked: v1::PlanManifestRequest| async move {
            mask::check(MANIFEST, &asked.update_mask).map_err(Problem::from)?;
            let state = active.handle.read().await?;
            // A thousand objects and the check of the reserve take a moment, so they get a thread of their own.
            let planned = tokio::task::spawn_blocking(move || plan(&active, &state, &asked)).await;
            let mut planned = planned.map_err(|_| Failure::Unknown)?;
            if let Some(actor) = acting::actor() {
                planned.changes.iter_mut().for_each(|change| check_role(&actor, change));
            }
            Ok(planned)
        };
        self.0.on_leader(context, methods::manifest::PLAN, Repeat::Reads, call.into_inner(), planned).await
    }
}

fn read(request: &v1::ReadManifestRequest) -> Result<v1::Manifest, Problem> {
    let text = &request.text;
    let wrong = |problem: String| Problem::invalid("text", problem);
    if text.len() > TEXT_MAX {
        return Err(wrong("is longer than 256 KiB; use `quoratectl apply`".to_owned()));
    }
    let documents = yaml::documents_within(text.trim_start_matches('\u{feff}'), COPIES_MAX);
    let documents =
        documents.map_err(|error| wrong(format!("line {}: this is not valid YAML: {}", error.line, error.problem)))?;
    let [document] = &documents[..] else { return Err(wrong(format!("has {} documents; give one", documents.len()))) };
    let mut faults = Vec::new();
    let value = proto::manifest::read::read(&proto::rest::message(MANIFEST), document, "", &mut faults);
    let lists = value.as_object().into_iter().flat_map(|lists| lists.values());
    if lists.filter_map(|list| list.as_array()).map(Vec::len).sum::<usize>() > TEXT_OBJECTS_MAX {
        return Err(wrong(format!("has more than {TEXT_OBJECTS_MAX} objects; use `quoratectl apply`")));
    }
    match faults.first() {
        Some(fault) if request.errors_at_fields => Err(Problem::invalid(fault.path.as_str(), fault.problem.as_str())),
        Some(fault) => Err(wrong(format!("line {}: {} {}", fault.line, fault.path, fault.problem))),
        None => proto::rest::from_value(MANIFEST, &value).map_err(|error| wrong(error.to_string())),
    }
}

fn plan(active: &ActiveMember, state: &State, asked: &v1::PlanManifestRequest) -> v1::PlanManifestReply {
    let v1::Manifest {
        storages,
        templates,
        networks,
        folders,
        services,
        disks,
        nodes,
        groups,
        backup_targets,
        containers,
    } = asked.manifest.clone().unwrap_or_default();
    let paths = if mask::is_partial(MANIFEST, &asked.update_mask) { &asked.update_mask[..] } else { &[] };
    let mask_of = |list| mask::of_list(paths, list);
    let mut scratch = state.clone();
    let mut changes = Vec::new();
    for (place, storage) in storages.into_iter().enumerate() {
        let change = named("storages", place, &storage.name);
        let there = Name::new(&storage.name).ok().and_then(|name| state.storage(&name)).is_some();
        let request = v1::RegisterStorageRequest { storage: Some(storage), ..v1::RegisterStorageRequest::default() };
        let configures = there && matches!(request.clone().command(&scratch), Ok(Command::ConfigureStorage { .. }));
        let name = Name::new(&change.name).ok();
        let defined = |state: &State| Some(view::storage(state, state.storage(name.as_ref()?)?));
        changes.push(match asked.delete {
            true => gone(change, there),
            false if configures => redefined(&mut scratch, change, ("quorate.v1.Storage", defined), Some(request)),
            false => registered(&mut scratch, change, request),
        });
    }
    for (place, mut template) in templates.into_iter().enumerate() {
        let change = named("templates", place, &template.name);
        // Earlier clients, and the manifests that they wrote, lack these two.
        if template.user.is_empty()
            && template.stop_signal.is_empty()
            && let Some(there) = Name::new(&template.name).ok().and_then(|name| state.template(&name))
        {
            (template.user, template.stop_signal) =
                (there.defaults.user.to_string(), proto::convert::signals::name(there.defaults.stop_signal));
        }
        let there = Name::new(&template.name).ok().and_then(|name| state.template(&name)).is_some();
        let request =
            v1::RegisterTemplateRequest { template: Some(template), ..v1::RegisterTemplateRequest::default() };
        changes.push(if asked.delete { gone(change, there) } else { registered(&mut scratch, change, request) });
    }
    for (place, spec) in networks.into_iter().enumerate() {
        let change = named("networks", place, &spec.name);
        changes.push(network(&mut scratch, change, spec, mask_of("networks"), asked.delete));
    }
    for (place, folder) in folders.into_iter().enumerate() {
        let change = named("folders", place, &folder.name);
        let there = Name::new(&folder.name).is_ok_and(|name| state.externals().folder(&name).is_some());
        let request = v1::RegisterFolderRequest { folder: Some(folder), ..v1::RegisterFolderRequest::default() };
        let command = request.clone().command(&scratch);
        let configures = matches!(command, Ok(Command::Externals(::cluster::ExternalsCommand::ConfigureFolder { .. })));
        let name = Name::new(&change.name).ok();
        let defined = |state: &State| {
            Some(proto::convert::catalogue_and_folders::folder_spec(state.externals().folder(name.as_ref()?)?))
        };
        changes.push(match asked.delete {
            true => gone(change, there),
            false if configures => redefined(&mut scratch, change, ("quorate.v1.Folder", defined), Some(request)),
            false => registered(&mut scratch, change, request),
        });
    }
    for (place, spec) in services.into_iter().enumerate() {
        let change = named("services", place, &spec.name);
        changes.push(service(&mut scratch, change, spec, mask_of("services"), asked.delete));
    }
    for (place, spec) in disks.into_iter().enumerate() {
        let change = named("disks", place, &spec.name);
        changes.push(disk(&mut scratch, change, spec, mask_of("disks"), asked.delete));
    }
    for (place, spec) in nodes.into_iter().enumerate() {
        let change = named("nodes", place, &spec.name);
        changes.push(node(&mut scratch, change, spec, asked.delete));
    }
    for (place, spec) in groups.into_iter().enumerate() {
        let change = named("groups", place, &spec.name);
        changes.push(group(&mut scratch, change, spec, mask_of("groups"), asked.delete));
    }
    for (place, target) in backup_targets.into_iter().enumerate() {
        let change = named("backup_targets", place, &target.name);
        changes.push(backup_target(&mut scratch, change, target, mask_of("backup_targets"), asked.delete));
    }
    let (used, mut weighed) = (scratch.clone(), Vec::new());
    let mut policies = BTreeMap::new();
    for (place, spec) in containers.into_iter().enumerate() {
        let change = named("containers", place, &spec.name);
        let there = Name::new(&spec.name).ok().and_then(|name| state.container_named(&name));
        let id = there.map_or_else(String::new, |container| container.id.to_string());
        let change = v1::PlannedChange { id, ..change };
        if asked.delete {
            changes.push(gone(change, there.is_some()));
            continue;
        }
        if let Err(problem) = agrees_with_group(&mut policies, &spec) {
            changes.push(v1::PlannedChange { problem: Some(beneath(&change.object, problem).into()), ..change });
            continue;
        }
        let request = v1::ApplyContainerRequest {
            spec: Some(spec),
            desired: asked.desired,
            restart: asked.restart,
            change_template: asked.change_template,
            update_mask: mask_of("containers"),
            ..v1::ApplyContainerRequest::default()
        };
        let (change, command) = container(&mut scratch, change, request, active);
        weighed.extend(command.filter(|it| planner::is_weighed(&used, it)).map(|command| (changes.len(), command)));
        changes.push(change);
    }
    let (places, commands): (Vec<usize>, Vec<Command>) = weighed.into_iter().unzip();
    if !commands.is_empty()
        && let Some((at, gap)) = planner::first_gap(&used, &commands)
    {
        let change = &mut changes[places[at]];
        let problem = failed(&ProposeError::Uncovered(gap.to_string()), None).at(change.object.as_str());
        let (object, name, id) = (change.object.clone(), change.name.clone(), change.id.clone());
        *change = v1::PlannedChange { object, name, id, problem: Some(problem.into()), ..v1::PlannedChange::default() };
    }
    v1::PlanManifestReply { changes, revision: state.revision().0 }
}

/// Errs if `spec` asks for another `on_quorum_loss` than an earlier member of its group: applying one would undo the other.
/// `policies` has, by group, the first member that asked for one.
fn agrees_with_group(policies: &mut BTreeMap<String, (String, i32)>, spec: &v1::ContainerSpec) -> Result<(), Problem> {
    if spec.group.is_empty() || spec.on_quorum_loss() == v1::OnQuorumLoss::Unspecified {
        return Ok(());
    }
    let (first, policy) = policies.entry(spec.group.clone()).or_insert((spec.name.clone(), spec.on_quorum_loss));
    if *policy == spec.on_quorum_loss {
        return Ok(());
    }
    let text = format!("differs from that of {first}; all members of group {} need the same", spec.group);
    Err(Problem::invalid("spec.on_quorum_loss", text))
}

/// Refuses `change` if `actor` may not call the method that would make it.
fn check_role(actor: &Actor, change: &mut v1::PlannedChange) {
    let (applies, deletes) = match change.object.split('[').next() {
        Some("storages") => (methods::storage::REGISTER, methods::storage::REMOVE),
        Some("templates") => (methods::template::REGISTER, methods::template::REMOVE),
        Some("networks") => (methods::network::REGISTER, methods::network::REMOVE),
        Some("folders") => (methods::folder::REGISTER, methods::folder::REMOVE),
        Some("services") => (methods::balance::APPLY, methods::balance::REMOVE),
        Some("disks") => (methods::disk::APPLY, methods::disk::REMOVE),
        Some("nodes") => (methods::node::SET_ROLE, methods::node::REMOVE),
        Some("groups") => (methods::group::APPLY, methods::group::REMOVE),
        Some("backup_targets") => (methods::backup_target::APPLY, methods::backup_target::REMOVE),
        _ => (methods::container::APPLY, methods::container::DELETE),
    };
    let method = match change.kind() {
        v1::ChangeKind::Create | v1::ChangeKind::Update => applies,
        v1::ChangeKind::Delete => deletes,
        v1::ChangeKind::None | v1::ChangeKind::Unspecified => return,
    };
    let needs = proto::needs(method);
    let needed = needs.and_then(|needs| request::role(needs.role.into()).ok()).unwrap_or(AccountRole::Admin);
    if let Err(problem) = has_role(actor, needed) {
        change.set_kind(v1::ChangeKind::Unspecified);
        change.fields.clear();
        change.problem = Some(problem.at(change.object.as_str()).into());
    }
}

fn named(list: &str, place: usize, name: &str) -> v1::PlannedChange {
    v1::PlannedChange { object: format!("{list}[{place}]"), name: name.to_owned(), ..v1::PlannedChange::default() }
}

fn gone(change: v1::PlannedChange, there: bool) -> v1::PlannedChange {
    let kind = if there { v1::ChangeKind::Delete } else { v1::ChangeKind::None };
    v1::PlannedChange { kind: kind.into(), ..change }
}

/// Plans an object that cannot be changed after its registration.
fn registered<M: Mutation + Clone>(scratch: &mut State, change: v1::PlannedChange, request: M) -> v1::PlannedChange {
    if request.clone().command(scratch).is_ok_and(|command| is_done(scratch, &command)) {
        return v1::PlannedChange { kind: v1::ChangeKind::None.into(), ..change };
    }
    match tried(scratch, request) {
        Ok(()) => v1::PlannedChange { kind: v1::ChangeKind::Create.into(), ..change },
        Err(problem) => v1::PlannedChange { problem: Some(beneath(&change.object, problem).into()), ..change },
    }
}

/// Whether an equal object is registered already.
fn is_done(state: &State, command: &Command) -> bool {
    match command {
        Command::RegisterStorage { name, kind } => state.storage(name).is_some_and(|it| it.kind == *kind),
        Command::RegisterTemplate { name, version, digest, kind, path, bytes, defaults, origin, architecture } => {
            state.template(name).is_some_and(|it| {
                (&it.version, &it.digest, it.kind, &it.path) == (version, digest, *kind, path)
                    && (it.bytes, &it.defaults) == (*bytes, defaults)
                    // Fields that the manifest leaves out keep their values.
                    && (origin.is_empty() || it.origin == *origin)
                    && (architecture.is_empty() || it.architecture == *architecture)
            })
        }
        Command::Externals(::cluster::ExternalsCommand::RegisterFolder(folder)) => {
            state.externals().folder(&folder.name) == Some(folder)
        }
        _ => false,
    }
}

/// Plans a network, and applies the change to `scratch`.
fn network(
    scratch: &mut State,
    change: v1::PlannedChange,
    spec: v1::Network,
    update_mask: Vec<String>,
    delete: bool,
) -> v1::PlannedChange {
    let (name, before) = (Name::new(&spec.name).ok(), scratch.clone());
    let defined = |state: &State| {
        let shown = view::network(state, state.network(name.as_ref()?)?);
        Some(v1::Network { addresses: 0, findings: Vec::new(), members: Vec::new(), ..shown })
    };
    let request = v1::RegisterNetworkRequest { network: Some(spec), replace: true, update_mask, ..Default::default() };
    let change = redefined(scratch, change, ("quorate.v1.Network", defined), (!delete).then_some(request));
    match name.filter(|_| change.kind() == v1::ChangeKind::Update) {
        Some(name) => v1::PlannedChange { affected: view::affected(&before, scratch, &name), ..change },
        None => change,
    }
}

/// Plans a service, and applies the change to `scratch`.
fn service(
    scratch: &mut State,
    change: v1::PlannedChange,
    spec: v1::Service,
    update_mask: Vec<String>,
    delete: bool,
) -> v1::PlannedChange {
    let name = Name::new(&spec.name).ok();
    let defined = |state: &State| {
        let v1::Service { addresses, rules, drain_ms, .. } = view::service(state, state.service(name.as_ref()?)?);
        Some(v1::Service { addresses, rules, drain_ms, ..v1::Service::default() })
    };
    let request = v1::ApplyServiceRequest { service: Some(spec), update_mask, ..Default::default() };
    redefined(scratch, change, ("quorate.v1.Service", defined), (!delete).then_some(request))
}

/// Plans the change of a shared disk.
fn disk(
    scratch: &mut State,
    change: v1::PlannedChange,
    spec: v1::Disk,
    update_mask: Vec<String>,
    delete: bool,
) -> v1::PlannedChange {
    let name = Name::new(&spec.name).ok();
    let defined = |state: &State| {
        let v1::Disk { size_bytes, mode, together, .. } = view::disk(state, state.disk(name.as_ref()?)?);
        Some(v1::Disk { size_bytes, mode, together, ..v1::Disk::default() })
    };
    let request = v1::ApplyDiskRequest { disk: Some(spec), update_mask, ..Default::default() };
    redefined(scratch, change, ("quorate.v1.Disk", defined), (!delete).then_some(request))
}

/// Plans the change of a backup target. A plan says that secrets change, and not how.
fn backup_target(
    scratch: &mut State,
    change: v1::PlannedChange,
    target: v1::BackupTarget,
    update_mask: Vec<String>,
    delete: bool,
) -> v1::PlannedChange {
    let name = Name::new(&target.name).ok();
    let there = |state: &State| state.backups().targets.get(name.as_ref()?).cloned();
    let (before, defined) = (there(scratch), |state: &State| there(state).map(|it| view::backups::target_spec(&it)));
    let request = v1::ApplyBackupTargetRequest { target: Some(target), update_mask, ..Default::default() };
    let mut change = redefined(scratch, change, ("quorate.v1.BackupTarget", defined), (!delete).then_some(request));
    let secrets =
        |it: Arc<::cluster::BackupTarget>| ::cluster::Repository { is_read_only: false, ..(*it.repository).clone() };
    if before.zip(there(scratch)).is_some_and(|(before, after)| secrets(before) != secrets(after)) {
        let hidden = format!("{:?}", proto::program_output::HIDDEN);
        change.fields.push(v1::FieldChange {
            field: "secrets".into(),
            before: hidden.clone(),
            after: hidden,
            awaits_start: false,
        });
        change.set_kind(v1::ChangeKind::Update);
    }
    change
}

/// Plans `request`, or without one the removal. `defined` returns what can change of the object, as a `message`.
fn redefined<T: prost::Message + Default>(
    scratch: &mut State,
    change: v1::PlannedChange,
    (message, defined): (&str, impl Fn(&State) -> Option<T>),
    request: Option<impl Mutation>,
) -> v1::PlannedChange {
    let before = defined(scratch);
    let Some(request) = request else { return gone(change, before.is_some()) };
    if let Err(problem) = tried(scratch, request) {
        return v1::PlannedChange { problem: Some(beneath(&change.object, problem).into()), ..change };
    }
    let Some(before) = before else { return v1::PlannedChange { kind: v1::ChangeKind::Create.into(), ..change } };
    let field = |Difference { field, before, after }| v1::FieldChange { field, before, after, awaits_start: false };
    let differs = differences(message, &before, &defined(scratch).unwrap_or_default());
    let kind = if differs.is_empty() { v1::ChangeKind::None } else { v1::ChangeKind::Update };
    v1::PlannedChange { kind: kind.into(), fields: differs.into_iter().map(field).collect(), ..change }
}

/// Plans a node. Manifests change nodes and never create or remove them.
fn node(scratch: &mut State, change: v1::PlannedChange, spec: v1::NodeSpec, delete: bool) -> v1::PlannedChange {
    let refused = |change: v1::PlannedChange, problem: Problem| {
        let problem = problem.at(change.object.as_str());
        v1::PlannedChange { problem: Some(problem.into()), ..change }
    };
    let there = Name::new(&spec.name).ok().and_then(|name| scratch.node_named(&name).cloned());
    let Some(there) = there else {
        if delete {
            return gone(change, false);
        }
        let text = format!(
            "node {:?} does not exist, and a manifest cannot create it: nodes join through their agents",
            spec.name
        );
        return refused(change, ConvertError::not_found("name", text).into());
    };
    let change = v1::PlannedChange { id: there.id.to_string(), ..change };
    if delete {
        let name = &there.name;
        let text = format!("a manifest cannot remove a node: leave {name} out and run `quoratectl node remove {name}`");
        return refused(change, rejected(&Rejected::WrongState { problem: text.into() }, None));
    }
    let before = v1::NodeSpec { name: there.name.to_string(), role: v1::NodeRole::from(there.role).into() };
    let role = if spec.role == 0 { before.role } else { spec.role };
    let after = v1::NodeSpec { role, ..spec };
    let request = v1::SetNodeRoleRequest { node: after.name.clone(), role, ..v1::SetNodeRoleRequest::default() };
    if before == after {
        return v1::PlannedChange { kind: v1::ChangeKind::None.into(), ..change };
    }
    if let Err(problem) = tried(scratch, request) {
        return refused(change, problem);
    }
    let field = |Difference { field, before, after }| v1::FieldChange { field, before, after, awaits_start: false };
    let fields = differences("quorate.v1.NodeSpec", &before, &after).into_iter().map(field).collect();
    v1::PlannedChange { kind: v1::ChangeKind::Update.into(), fields, ..change }
}

fn group(
    scratch: &mut State,
    change: v1::PlannedChange,
    spec: v1::GroupSpec,
    update_mask: Vec<String>,
    delete: bool,
) -> v1::PlannedChange {
    let shown = |state: &State| groups::named(state, &change.name).ok().map(|group| groups::spec(state, group));
    let before = shown(scratch);
    if delete {
        return gone(change, before.is_some());
    }
    if let Err(problem) =
        tried(scratch, v1::ApplyGroupRequest { request_id: String::new(), spec: Some(spec), update_mask })
    {
        return v1::PlannedChange { problem: Some(beneath(&change.object, problem).into()), ..change };
    }
    let Some((before, after)) = before.zip(shown(scratch)) else {
        return v1::PlannedChange { kind: v1::ChangeKind::Create.into(), ..change };
    };
    let field = |Difference { field, before, after }| v1::FieldChange { field, before, after, awaits_start: false };
    let fields = differences("quorate.v1.GroupSpec", &before, &after).into_iter().map(field).collect();
    let kind = if before == after { v1::ChangeKind::None } else { v1::ChangeKind::Update };
    v1::PlannedChange { kind: kind.into(), fields, ..change }
}

/// Plans a container as every member can read it, and applies the change to `scratch`. Returns the command too.
fn container(
    scratch: &mut State,
    change: v1::PlannedChange,
    request: v1::ApplyContainerRequest,
    active: &ActiveMember,
) -> (v1::PlannedChange, Option<Command>) {
    let (before, restart) = (shown(scratch, &change.name), request.restart);
    let mut command = None;
    let read = |made: Command| {
        let made = active.handle.readable(made.clone()).unwrap_or(made);
        command.insert(made).clone()
    };
    if let Err(problem) = tried_as(scratch, request, read) {
        return (v1::PlannedChange { problem: Some(beneath(&change.object, problem).into()), ..change }, None);
    }
    let after = shown(scratch, &change.name).unwrap_or_default();
    let Some(before) = before else {
        return (v1::PlannedChange { kind: v1::ChangeKind::Create.into(), ..change }, command);
    };
    let before = before.spec.unwrap_or_default();
    let fields = changed(&before, &after);
    let same = after.spec.as_ref() == Some(&before) && (fields.is_empty() || !restart);
    let kind = if same { v1::ChangeKind::None } else { v1::ChangeKind::Update };
    (v1::PlannedChange { kind: kind.into(), fields, ..change }, command)
}

fn shown(state: &State, name: &str) -> Option<v1::Container> {
    let name = Name::new(name).ok()?;
    state.container_named(&name).map(|container| view::container(state, container, |_| false))
}

/// Applies a request to `scratch`, or returns why it is refused.
pub(super) fn tried<M: Mutation>(scratch: &mut State, request: M) -> Result<(), Problem> {
    tried_as(scratch, request, |command| command)
}

fn tried_as<M: Mutation>(
    scratch: &mut State,
    request: M,
    read: impl FnOnce(Command) -> Command,
) -> Result<(), Problem> {
    let command = read(request.command(scratch)?);
    let (index, at) = (Revision(scratch.revision().0 + 1), scratch.clock());
    let outcome = apply(scratch, index, &Entry { at, request: None, actor: None, command }).outcome;
    outcome.map(drop).map_err(|refusal| {
        let mut problem = rejected(&refusal, Some(scratch));
        // The manifest means the object that is there, so another name would not help.
        if let Rejected::NameTaken { kind: kind @ (Kind::Storage | Kind::Template | Kind::Folder), name, holder } =
            &refusal
        {
            problem.message = format!(
                "{kind} {name} exists already ({holder}), and cannot be redefined; keep it, or remove it first"
            )
            .into();
        }
        match refusal.field() {
            Some(field) => problem.at(M::path_of(field)),
            None => problem,
        }
    })
}

/// Moves the problem of a request to its place in the manifest.
fn beneath(object: &str, problem: Problem) -> Problem {
    // Each request has the object under a different name: `spec`, `storage`, `template`.
    let field = problem.field.as_deref().and_then(|field| field.split_once('.'));
    let path = field.map_or_else(|| object.to_owned(), |(_, field)| format!("{object}.{field}"));
    problem.at(path)
}

/// Returns the fields that change, then the earlier changes that still wait for a restart.
fn changed(before: &v1::ContainerSpec, after: &v1::Container) -> Vec<v1::FieldChange> {
    const SPEC: &str = "quorate.v1.ContainerSpec";
    let spec = after.spec.clone().unwrap_or_default();
    // Equal specs are the most frequent case, and comparing field by field takes a hundred times as long.
    if *before == spec && after.runs_as.is_none() {
        return Vec::new();
    }
    let change =
        |awaits_start, Difference { field, before, after }| v1::FieldChange { field, before, after, awaits_start };
    let waiting = after.runs_as.as_ref().map_or_else(Vec::new, |runs_as| differences(SPEC, runs_as, &spec));
    let differs = differences(SPEC, before, &spec);
    let (again, earlier): (Vec<_>, Vec<_>) =
        waiting.into_iter().partition(|it| differs.iter().any(|new| new.field == it.field));
    let waits = |it: &Difference| again.iter().any(|waiting| waiting.field == it.field);
    let now = differs.into_iter().map(|it| change(waits(&it), it));
    now.chain(earlier.into_iter().map(|it| change(true, it))).collect()
}

#[cfg(test)]
mod tests {
    use super::{Problem, v1};

    fn read(text: &str, errors_at_fields: bool) -> Result<v1::Manifest, Problem> {
        super::read(&v1::ReadManifestRequest { text: text.into(), errors_at_fields })
    }

    #[test]
    fn form_learns_the_field_of_a_wrong_value_and_an_editor_its_line() {
        let text = r#"{"containers": [{"name": "web", "cpu": "many"}]}"#;
        let for_form = read(text, true).expect_err("no number");
        let for_editor = read(text, false).expect_err("no number");
        assert_eq!(for_form.field.as_deref(), Some("containers[0].cpu"));
        assert_eq!(for_editor.field.as_deref(), Some("text"));
        assert_eq!(*for_editor.message, format!("line 1: containers[0].cpu {}", for_form.message));
    }

    #[test]
    fn text_whose_aliases_stand_for_much_is_refused() {
        let first = format!("containers:\n- {{name: a, annotations: &a {{note: {}}}}}\n", "x".repeat(60_000));
        let text = |copies| first.clone() + &"- {name: b, annotations: *a}\n".repeat(copies);
        assert!(read(&text(10), false).is_ok());
        assert!(read(&text(999), false).is_err_and(|problem| problem.message.contains("more than 8 MiB")));
    }
}
