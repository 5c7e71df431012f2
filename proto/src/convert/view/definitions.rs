//! Writes down what another cluster needs to create a container, a disk or everything again, with the addresses in use.

use cluster::{Container, ContainerSpec, Desired, Disk, Service, State};

use crate::convert::{catalogue_and_folders, groups, notification, settings, spec};
use crate::v1;

/// Returns a container with everything that it names. `spec` is its own, or that of its current epoch.
pub fn of_container(state: &State, container: &Container, spec: &ContainerSpec) -> v1::SavedDefinition {
    let disks = spec.disks.iter().filter_map(|part| state.disk(&part.disk).map(|disk| &**disk));
    let mut saved = of_disks(state, disks);
    add_container(state, &mut saved, container, spec);
    let manifest = saved.manifest.get_or_insert_default();
    if !manifest.storages.iter().any(|it| it.name == spec.storage.as_str()) {
        manifest.storages.extend(state.storage(&spec.storage).map(|it| storage(state, it)));
    }
    manifest.templates =
        spec.templates().filter_map(|name| state.template(name)).map(|it| super::template(it)).collect();
    manifest.services =
        spec.services.iter().filter_map(|it| state.service(&it.service)).map(|it| service(state, it)).collect();
    manifest.networks =
        spec.networks.iter().filter_map(|it| state.network(&it.network)).map(|it| super::network(state, it)).collect();
    manifest.networks.dedup_by(|one, other| one.name == other.name);
    for network in &mut manifest.networks {
        // The default is a setting of the cluster, and agents of 0.4.0 cannot read it.
        network.is_default = false;
        // These change with each node that comes or goes, and the definition would be written anew.
        network.findings.clear();
    }
    let folders =
        state.externals().folders.iter().filter(|it| spec.folders.iter().any(|mount| mount.folder == it.name));
    manifest.folders = folders.map(catalogue_and_folders::folder_spec).collect();
    manifest.groups = state.group_of(container).map(|group| groups::spec(state, group)).into_iter().collect();
    saved
}

/// Returns a container for its backup: as it is defined now, but with the templates and disks of the files that are
/// saved.
pub fn for_backup(state: &State, container: &Container) -> v1::SavedDefinition {
    let ContainerSpec { template, application_templates, disks, .. } = ContainerSpec::clone(container.spec_in_force());
    let spec = ContainerSpec { template, application_templates, disks, ..ContainerSpec::clone(&container.spec) };
    let mut saved = of_container(state, container, &spec);
    let before = spec.group.iter().flat_map(|it| it.after.names()).filter_map(|name| state.container_named(name));
    saved.container_ids.extend(before.map(|it| (it.spec.name.to_string(), it.id.to_string())));
    saved
}

/// Returns shared disks with their storages.
pub fn of_disks<'s>(state: &State, disks: impl Iterator<Item = &'s Disk>) -> v1::SavedDefinition {
    let (mut saved, mut manifest) = (v1::SavedDefinition::default(), v1::Manifest::default());
    for disk in disks {
        let v1::Disk { name, storage: of, size_bytes, device, mode, together, untouched, .. } =
            super::disk(state, disk);
        if !manifest.storages.iter().any(|it| it.name == of) {
            manifest.storages.extend(disk.storage().and_then(|name| state.storage(name)).map(|it| storage(state, it)));
        }
        saved.disk_ids.insert(name.clone(), disk.id.0);
        manifest.disks.push(v1::Disk {
            name,
            storage: of,
            size_bytes,
            device,
            mode,
            together,
            untouched,
            ..v1::Disk::default()
        });
    }
    v1::SavedDefinition { cluster_id: state.cluster().to_string(), manifest: Some(manifest), ..saved }
}

pub fn of_cluster(state: &State) -> v1::SavedDefinition {
    let mut saved = of_disks(state, state.disks().map(|disk| &**disk));
    for container in state.containers().filter(|it| it.desired != Desired::Deleted && !it.spec.backup.is_drill) {
        add_container(state, &mut saved, container, &container.spec);
    }
    let manifest = saved.manifest.get_or_insert_default();
    let node =
        |it: &cluster::Node| v1::NodeSpec { name: it.name.to_string(), role: v1::NodeRole::from(it.role).into() };
    manifest.storages = state.storages().map(|it| storage(state, it)).collect();
    manifest.templates = state.templates().map(|it| super::template(it)).collect();
    manifest.networks = state.networks().map(|it| super::network(state, it)).collect();
    manifest.services = state.services().map(|it| service(state, it)).collect();
    manifest.folders = state.externals().folders.iter().map(catalogue_and_folders::folder_spec).collect();
    manifest.nodes = state.nodes().map(|it| node(it)).collect();
    manifest.groups = state.groups().map(|it| groups::spec(state, it)).collect();
    manifest.backup_targets = state.backups().targets.values().map(|it| super::backups::target_spec(it)).collect();
    // Nodes can read and forge backups, so no token is saved, and not even its hash.
    let account = |it: &cluster::Account| v1::Account {
        name: it.name.to_string(),
        role: v1::AccountRole::from(it.role).into(),
        tokens: Vec::new(),
        person: None,
    };
    let restored = state.backups().coverage.iter().filter(|(_, it)| !it.origin.is_empty());
    // Below this level the cluster can go back to 0.4.0, which cannot read this part.
    saved.cluster = state.has_level(cluster::level::BACKUP_RECORDS).then(|| v1::SavedCluster {
        origins: restored.map(|((_, subject), it)| (super::backups::id_of(*subject), it.origin.to_string())).collect(),
        settings: Some(settings::shown(state)),
        catalogue: state.externals().catalogue.to_string(),
        notification_targets: state.notifications().targets.values().map(|it| notification::definition(it)).collect(),
        // OIDC and its people are left out: a forged issuer would grant logins.
        accounts: state.accounts().filter(|it| it.person.is_none()).map(|it| account(it)).collect(),
    });
    saved
}

fn add_container(state: &State, saved: &mut v1::SavedDefinition, container: &Container, spec: &ContainerSpec) {
    let mut shown = spec::shown(state, container, spec);
    for (attachment, link) in shown.networks.iter_mut().zip(container.links(state.cluster(), spec)) {
        let access = state.network(&link.network).and_then(|network| network.plan.access());
        // A DHCP server knows the container by its MAC address.
        if access.is_some_and(|access| access.dhcp) && attachment.address.is_empty() {
            attachment.mac = link.hardware.to_string();
        } else {
            attachment.address = link.address.to_string();
        }
    }
    saved.stopped.extend((container.desired != Desired::Running).then(|| shown.name.clone()));
    saved.container_ids.insert(shown.name.clone(), container.id.to_string());
    saved.manifest.get_or_insert_default().containers.push(shown);
}

fn storage(state: &State, storage: &cluster::Storage) -> v1::Storage {
    let v1::Storage { name, kind, settings, .. } = super::storage(state, storage);
    v1::Storage { name, kind, settings, ..v1::Storage::default() }
}

fn service(state: &State, service: &Service) -> v1::Service {
    let v1::Service { name, mut addresses, rules, drain_ms, .. } = super::service(state, service);
    for (attachment, given) in addresses.iter_mut().zip(service.addresses.iter()) {
        attachment.address = given.address.to_string();
    }
    v1::Service { name, addresses, rules, drain_ms, ..v1::Service::default() }
}
