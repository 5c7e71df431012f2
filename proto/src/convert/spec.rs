//! The spec of a container in all its forms: in the state, as stored and sent, and in the API. A new field is added
//! here in all directions.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{
    AntiAffinity, Budget, Class, Container, ContainerSpec, HealthPolicy, IO_WEIGHT_MAX, Moves, Name, Names as _,
    NodeId, OnQuorumLoss, Privileges, Resources, RestartCondition, RestartPolicy, Span, State, TemplateKind,
};

use super::fields::{number, omit_default, same_fields, unindexed};
use super::request::{self, millis, unset_or};
use super::view::{self, failures};
use super::{ConvertError, Result, health, name};
use crate::{v1, wire};

// ---- Stored and sent

same_fields! {
    ContainerSpec = wire::ContainerSpec {
        name,
        template,
        storage,
        command,
        environment,
        resources,
        class,
        priority with number,
        possible_owners,
        preferred_owners,
        restart,
        on_quorum_loss,
        stop_grace: stop_grace_ns,
        application_templates with unindexed,
        networks,
        failover with omit_default,
        health with omit_default,
        ports,
        io_weight with number,
        user_namespace,
        privileges with optional_privileges,
        fuse,
        disk_bytes,
        pids_max,
        apart,
        group,
        services,
        disks,
        ssh_keys,
        moves with optional_moves,
        pause_max: pause_max_ns,
        backup with omit_default, folders,
        is_protected,
        user,
        stop_signal, }
    AntiAffinity = wire::Apart { group, strictly }
}

/// The default is left out, and 0 is read as the default.
mod optional_privileges {
    use super::{Privileges, Result, unset_or, wire};

    pub use super::omit_default::write;

    pub fn read(sent: Option<i32>) -> Result<Privileges> {
        unset_or::<wire::Privileges, _>("", sent.unwrap_or_default(), Privileges::default())
    }
}

/// `Any` is sent as 0.
mod optional_moves {
    use super::{Moves, Result, unset_or, wire};

    pub fn write(moves: &Moves) -> i32 {
        if *moves == Moves::Any { 0 } else { wire::Moves::from(*moves).into() }
    }

    pub fn read(sent: i32) -> Result<Moves> {
        unset_or::<wire::Moves, _>("", sent, Moves::Any)
    }
}

// ---- In requests

/// Returns the complete spec and the annotations that a request asks for. `defaults` has the values that it leaves out.
pub(super) fn asked(
    spec: v1::ContainerSpec,
    state: &State,
    defaults: &SpecDefaults,
) -> Result<(ContainerSpec, BTreeMap<String, String>)> {
    let v1::ContainerSpec {
        name: called,
        template,
        command,
        environment,
        annotations,
        resources,
        class,
        priority,
        possible_owners,
        preferred_owners,
        restart,
        on_quorum_loss,
        storage,
        stop_grace_ms,
        application_templates,
        networks,
        failover,
        health: asked_health,
        ports,
        io_weight,
        user_namespace,
        privileges,
        fuse,
        disk_bytes,
        pids_max,
        apart,
        group,
        after,
        is_optional,
        services,
        disks,
        ssh_keys,
        moves,
        pause_max_ms,
        backup,
        folders,
        protected,
        user,
        stop_signal,
    } = spec;
    super::hidden::not_hidden(&environment)?;
    let v1::Resources { cpu_millis, memory_bytes } = resources.unwrap_or_default();
    let resources = Resources {
        cpu_millis: if cpu_millis == 0 { defaults.resources.cpu_millis } else { cpu_millis },
        memory_bytes: if memory_bytes == 0 { defaults.resources.memory_bytes } else { memory_bytes },
    };
    let priority = match priority {
        None => ContainerSpec::PRIORITY,
        Some(given) => {
            u16::try_from(given).map_err(|_| ConvertError::invalid("priority", format!("{given} is above 1000")))?
        }
    };
    let tiers = preferred_owners.into_iter().enumerate();
    let called = name("name", &called)?;
    let template = match (template.as_str(), &defaults.template) {
        ("", Some(own)) => own.clone(),
        ("", None) => request::templates::only(state)?,
        (named, _) => request::templates::named(state, named)?,
    };
    let storage = match (storage.as_str(), &defaults.storage) {
        ("", Some(defaults)) => defaults.clone(),
        ("", None) => only_shared_storage(state)?,
        (named, _) => name("storage", named)?,
    };
    // `apply` refuses this as well, but does not know the field of the request.
    if registered(state, "template", &template)?.kind == TemplateKind::Application {
        let problem = format!("{template} is an application template; it needs an OS template below it");
        let hint = "name an OS template here, and this one under application_templates (`--app`)";
        return Err(ConvertError::invalid("template", problem).hint(hint));
    }
    let application_templates = application_templates
        .iter()
        .enumerate()
        .map(|(place, called)| {
            let field = format!("application_templates[{place}]");
            let called = name(&field, called)?;
            registered(state, &field, &called)?;
            Ok(called)
        })
        .collect::<Result<_>>()?;
    if state.storage(&storage).is_none() {
        let hint = "list them with `quoratectl storage list`";
        return Err(ConvertError::not_found("storage", format!("there is no storage {storage}")).hint(hint));
    }
    let spec = ContainerSpec {
        name: called,
        template,
        storage,
        command: command.into_iter().map(String::into_boxed_str).collect(),
        environment: Arc::new(environment),
        resources,
        class: unset_or::<v1::ContainerClass, _>("class", class, Class::Guaranteed)?,
        priority,
        possible_owners: owners(state, "possible_owners", &possible_owners)?,
        preferred_owners: tiers
            .map(|(place, tier)| owners(state, &format!("preferred_owners[{place}].nodes"), &tier.nodes))
            .collect::<Result<_>>()?,
        restart: restart_policy(restart.unwrap_or_default()).map_err(|error| error.under("restart"))?,
        on_quorum_loss: OnQuorumLoss::default(),
        stop_grace: stop_grace_ms.map_or(Ok(ContainerSpec::STOP_GRACE), |given| millis("stop_grace_ms", given))?,
        application_templates,
        networks: request::networks::attachments(state, &networks)?,
        failover: failover_policy(failover.unwrap_or_default()).map_err(|error| error.under("failover"))?,
        health: health::policy(asked_health.unwrap_or_default()).map_err(|error| error.under("health"))?,
        ports: request::networks::forwards(&ports)?,
        io_weight: u16::try_from(io_weight)
            .map_err(|_| ConvertError::invalid("io_weight", format!("{io_weight} is above {IO_WEIGHT_MAX}")))?,
        user_namespace,
        privileges: Privileges::default(),
        fuse,
        disk_bytes,
        pids_max,
        apart: kept_apart(&apart)?,
        group: super::groups::membership(&group, &after, is_optional)?,
        services: request::services::parts(state, &services)?,
        disks: request::disks::parts(state, disks)?,
        ssh_keys: usable_keys(&ssh_keys, &defaults.ssh_keys)?,
        moves: unset_or::<v1::Moves, _>("moves", moves, Moves::Any)?,
        pause_max: millis("pause_max_ms", pause_max_ms)?,
        backup: backup.map_or_else(|| Ok(defaults.backup.clone()), request::backups::wishes)?,
        folders: super::catalogue_and_folders::mounts(state, &folders)?,
        is_protected: protected.unwrap_or(defaults.is_protected),
        user: Arc::default(),
        stop_signal: 0,
    };
    let (usual_user, usual_signal) = defaults.runs_as.clone().unwrap_or_else(|| of_image(state, &spec));
    let stop_signal = stop_signal.map_or(Ok(usual_signal), |name| super::signals::number(&name))?;
    let spec = ContainerSpec { user: user.map_or(usual_user, |user| user.trim().into()), stop_signal, ..spec };
    let default_privileges = defaults.privileges.unwrap_or_else(|| super::privileges::of_new(state, &spec));
    let privileges = unset_or::<v1::Privileges, _>("privileges", privileges, default_privileges)?;
    let spec = ContainerSpec { privileges, ..spec };
    let default_policy = defaults.on_quorum_loss.unwrap_or_else(|| policy_of_new(state, &spec));
    let on_quorum_loss = unset_or::<v1::OnQuorumLoss, _>("on_quorum_loss", on_quorum_loss, default_policy)?;
    Ok((ContainerSpec { on_quorum_loss, ..spec }, annotations))
}

/// Returns the user and the stop signal of the uppermost template that has a command.
fn of_image(state: &State, spec: &ContainerSpec) -> (Arc<str>, u32) {
    let all = spec.templates().filter_map(|name| state.template(name)).map(|it| &it.defaults);
    let image = all.filter(|it| !it.command.is_empty() || !it.user.is_empty() && !spec.command.is_empty()).last();
    image.map(|it| (Arc::clone(&it.user), it.stop_signal)).unwrap_or_default()
}

/// With fewer than three voters the end of a lease proves nothing, so it would stop containers for no use *(b12)*.
fn policy_of_new(state: &State, spec: &ContainerSpec) -> OnQuorumLoss {
    let member = spec.group.as_ref().and_then(|member| state.group_members(&member.group).next());
    match member.map(|member| member.spec.on_quorum_loss) {
        Some(OnQuorumLoss::Pause) => OnQuorumLoss::Pause,
        _ if state.membership().voters.len() < 3 => OnQuorumLoss::Keep,
        None if state.has_level(cluster::level::PAUSES)
            && cluster::query::pauses::is_possible_everywhere(state, spec) =>
        {
            OnQuorumLoss::Pause
        }
        _ => OnQuorumLoss::Stop,
    }
}

/// Checks the SSH keys that are new. Those that are `stored` pass as they are, so that their container can be changed.
fn usable_keys(keys: &[String], stored: &[Box<str>]) -> Result<Arc<[Box<str>]>> {
    let usable = |(place, key): (usize, &String)| match stored.iter().find(|it| ***it == **key) {
        Some(stored) => Ok(stored.clone()),
        None => crate::ssh_keys::checked(key)
            .map(String::into_boxed_str)
            .map_err(|problem| ConvertError::invalid(format!("ssh_keys[{place}]"), problem)),
    };
    keys.iter().enumerate().map(usable).collect()
}

fn kept_apart(apart: &[v1::Apart]) -> Result<Arc<[AntiAffinity]>> {
    let group = |(place, apart): (usize, &v1::Apart)| {
        Ok(AntiAffinity { group: name(&format!("apart[{place}].group"), &apart.group)?, strictly: apart.strictly })
    };
    apart.iter().enumerate().map(group).collect()
}

/// Returns the storage for a new container that names none: the only shared one.
pub(super) fn only_shared_storage(state: &State) -> Result<Name> {
    let of_kind = |local: bool| state.storages().filter(move |storage| storage.kind.is_local() == local);
    let names = |local: bool| of_kind(local).map(|storage| storage.name.as_str()).collect::<Vec<_>>().join(", ");
    let mut shared = of_kind(false);
    match (shared.next(), shared.next(), of_kind(true).next()) {
        (Some(only), None, _) => Ok(only.name.clone()),
        (Some(_), Some(_), _) => {
            let problem = format!("is required, because there are several shared storages: {}", names(false));
            Err(ConvertError::invalid("storage", problem).hint("name one of them"))
        }
        (None, _, Some(_)) => {
            let problem = format!("is required, because there is no shared storage, only local ones: {}", names(true));
            Err(ConvertError::invalid("storage", problem)
                .hint("name one of them; the container then runs on one node alone and is never failed over"))
        }
        (None, _, None) => Err(ConvertError::invalid("storage", "is required, and no storage is registered")
            .hint("register one with `quoratectl storage register`")),
    }
}

/// Values for fields that a request leaves out.
pub(super) struct SpecDefaults {
    /// `None` for the only OS template.
    template: Option<Name>,
    /// `None` for the only shared storage.
    storage: Option<Name>,
    resources: Resources,
    /// `None` for the one that suits the container.
    on_quorum_loss: Option<OnQuorumLoss>,
    /// `None` for those that suit the container.
    privileges: Option<Privileges>,
    /// Keys that the container has already.
    ssh_keys: Arc<[Box<str>]>,
    /// Older clients do not know this field, so leaving it out must not remove it.
    backup: cluster::BackupSpec,
    is_protected: bool,
    /// User and stop signal; `None` for those of its image.
    runs_as: Option<(Arc<str>, u32)>,
}

impl SpecDefaults {
    /// Returns the defaults for a new container.
    pub fn of_new(state: &State) -> SpecDefaults {
        let settings = state.settings();
        let resources =
            Resources { cpu_millis: settings.container_cpu_millis, memory_bytes: settings.container_memory_bytes };
        SpecDefaults {
            template: None,
            storage: None,
            resources,
            on_quorum_loss: None,
            privileges: None,
            ssh_keys: Arc::default(),
            backup: Default::default(),
            is_protected: false,
            runs_as: None,
        }
    }

    /// Returns the defaults for a container whose files exist already. A saved definition without a user means root.
    pub fn of_restored(state: &State) -> SpecDefaults {
        SpecDefaults { runs_as: Some(Default::default()), ..SpecDefaults::of_new(state) }
    }

    /// Returns the values of the existing container. Changed defaults apply to new containers only.
    pub fn of(there: &Container) -> SpecDefaults {
        let ContainerSpec { storage, resources, on_quorum_loss, privileges, ssh_keys, backup, .. } = &*there.spec;
        SpecDefaults {
            template: Some(there.spec.template.clone()),
            storage: Some(storage.clone()),
            resources: *resources,
            on_quorum_loss: Some(*on_quorum_loss),
            privileges: Some(*privileges),
            ssh_keys: Arc::clone(ssh_keys),
            backup: backup.clone(),
            is_protected: there.spec.is_protected,
            runs_as: Some((Arc::clone(&there.spec.user), there.spec.stop_signal)),
        }
    }
}

fn registered<'s>(state: &'s State, field: &str, template: &Name) -> Result<&'s Arc<cluster::Template>> {
    state.template(template).ok_or_else(|| {
        ConvertError::not_found(field, format!("there is no template {template}"))
            .hint(request::templates::where_from(state))
    })
}

pub(super) fn owners(state: &State, field: &str, names: &[String]) -> Result<Arc<[NodeId]>> {
    let owner = |(place, name): (usize, &String)| request::owner(state, &format!("{field}[{place}]"), name);
    names.iter().enumerate().map(owner).collect()
}

fn restart_policy(policy: v1::RestartPolicy) -> Result<RestartPolicy> {
    let v1::RestartPolicy { condition, max, period_ms } = policy;
    Ok(RestartPolicy {
        condition: unset_or::<v1::RestartCondition, _>("condition", condition, RestartCondition::default())?,
        budget: Budget { max, period: period_ms.map(|given| millis("period_ms", given)).transpose()? },
    })
}

pub(super) fn failover_policy(policy: v1::FailoverPolicy) -> Result<Budget> {
    let v1::FailoverPolicy { max, period_ms } = policy;
    Ok(Budget { max, period: period_ms.map(|given| millis("period_ms", given)).transpose()? })
}

// ---- In replies

/// Returns `spec` as the API shows it, with names instead of ids. It is the container's own spec, or that of its
/// current epoch.
pub fn shown(state: &State, container: &Container, spec: &ContainerSpec) -> v1::ContainerSpec {
    let names = |nodes: &[NodeId]| nodes.iter().map(|id| state.node_name(*id)).collect();
    let Resources { cpu_millis, memory_bytes } = spec.resources;
    let (image_user, image_signal) = of_image(state, spec);
    v1::ContainerSpec {
        name: spec.name.to_string(),
        template: spec.template.to_string(),
        command: spec.command.iter().map(|word| word.to_string()).collect(),
        environment: (*spec.environment).clone(),
        annotations: (*container.annotations).clone(),
        resources: Some(v1::Resources { cpu_millis, memory_bytes }),
        class: v1::ContainerClass::from(spec.class).into(),
        priority: Some(u32::from(spec.priority)),
        possible_owners: names(&spec.possible_owners),
        preferred_owners: spec.preferred_owners.iter().map(|tier| v1::OwnerTier { nodes: names(tier) }).collect(),
        restart: Some(failures::restart(&spec.restart)),
        on_quorum_loss: v1::OnQuorumLoss::from(spec.on_quorum_loss).into(),
        storage: spec.storage.to_string(),
        stop_grace_ms: Some(spec.stop_grace.as_millis()),
        application_templates: spec.application_templates.iter().map(ToString::to_string).collect(),
        networks: view::networks::attachments(spec),
        failover: Some(v1::FailoverPolicy {
            max: spec.failover.max,
            period_ms: spec.failover.period.map(Span::as_millis),
        }),
        health: (spec.health != HealthPolicy::default()).then(|| health::shown(&spec.health)),
        ports: view::networks::forwards(spec),
        io_weight: u32::from(spec.io_weight),
        user_namespace: spec.user_namespace,
        privileges: v1::Privileges::from(spec.privileges).into(),
        fuse: spec.fuse,
        disk_bytes: spec.disk_bytes,
        pids_max: spec.pids_max,
        apart: spec.apart.iter().map(apart).collect(),
        group: spec.group.as_ref().map_or_else(String::new, |it| it.group.to_string()),
        after: spec.group.as_ref().map_or_else(String::new, |it| it.after.to_string()),
        is_optional: spec.group.as_ref().is_some_and(|it| it.optional),
        services: view::services::parts(spec),
        disks: view::disks::parts(spec),
        ssh_keys: spec.ssh_keys.iter().map(|key| key.to_string()).collect(),
        moves: v1::Moves::from(spec.moves).into(),
        pause_max_ms: spec.pause_max.as_millis(),
        backup: view::backups::wishes(&spec.backup),
        folders: spec.folders.iter().map(super::catalogue_and_folders::shown_mount).collect(),
        protected: spec.is_protected.then_some(true),
        user: (!spec.user.is_empty() || !image_user.is_empty()).then(|| spec.user.to_string()),
        stop_signal: (spec.stop_signal != 0 || image_signal != 0).then(|| super::signals::name(spec.stop_signal)),
    }
}

fn apart(apart: &AntiAffinity) -> v1::Apart {
    v1::Apart { group: apart.group.to_string(), strictly: apart.strictly }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_ssh_key_passes_only_if_the_container_has_it_already() {
        let keys = ["ssh-rsa AAAA old".to_owned()];
        assert!(usable_keys(&keys, &[]).is_err());
        assert_eq!(usable_keys(&keys, &["ssh-rsa AAAA old".into()]).expect("it is stored").len(), 1);
    }
}
