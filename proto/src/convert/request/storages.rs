//! Requests about storages.

use std::sync::Arc;

use cluster::command::MirrorCommand;
use cluster::query::placement;
use cluster::query::volumes::Owner;
use cluster::{
    Command, Name, NodeId, Privileges, Span, State, StorageKind, StorageMove, StorageSettings, VolumeId, Work,
};

use crate::convert::{ConvertError, Result, name, required, view};
use crate::v1;

/// Defaults of the kinds with block devices. The ports lie between those that DRBD is usually given and the kernel's own.
const VOLUME_BYTES: u64 = 10 << 30;
const FIRST_PORT: u32 = 20_000;
const REPLACE_AFTER_MS: u64 = 30 * 60 * 1_000;

pub(super) fn register(storage: v1::Storage, state: &State) -> Result<Command> {
    let v1::Storage { name: called, kind, settings, .. } = storage;
    let name = name("name", &called)?;
    // A client from before the kind san prints such a storage without a kind, and applies it so.
    let unknown = || state.storage(&name).filter(|it| it.kind.is_san()).and_then(|it| view::storage(state, it).kind);
    let kind = match required("directory", kind.or_else(unknown))? {
        v1::storage::Kind::Directory(directory) => {
            StorageKind::Directory { path: own_path("directory.path", &directory.path)? }
        }
        v1::storage::Kind::Local(local) => StorageKind::Local { path: own_path("local.path", &local.path)? },
        v1::storage::Kind::Loop(v1::LoopStorage { path, size_bytes, multi_mount_protection }) => StorageKind::Loop {
            path: own_path("loop.path", &path)?,
            bytes: size_bytes,
            protected: multi_mount_protection,
        },
        v1::storage::Kind::Mirror(v1::MirrorStorage { path, size_bytes, first_port, replace_after_ms }) => {
            StorageKind::Mirror {
                path: own_path("mirror.path", &path)?,
                bytes: or(size_bytes, VOLUME_BYTES),
                first_port: or(first_port, FIRST_PORT),
                replace_after: Span(or(replace_after_ms, REPLACE_AFTER_MS).saturating_mul(1_000_000)),
            }
        }
        v1::storage::Kind::Rbd(v1::RbdStorage { pool, size_bytes, user, config, path }) => StorageKind::Rbd {
            path: own_path("rbd.path", &or(path, format!("/var/lib/quorate/rbd/{name}")))?,
            bytes: or(size_bytes, VOLUME_BYTES),
            pool: pool.into(),
            user: or(user.trim_prefix("client."), "quorate").into(),
            config: own_path("rbd.config", &or(config, "/etc/ceph/ceph.conf".to_owned()))?,
        },
        v1::storage::Kind::San(v1::SanStorage { device, size_bytes, path }) => StorageKind::San {
            path: own_path("san.path", &or(path, format!("/var/lib/quorate/san/{name}")))?,
            bytes: or(size_bytes, VOLUME_BYTES),
            device: own_path("san.device", device.trim())?,
        },
    };
    let same = |other: &&Arc<cluster::Storage>| other.name != name && other.kind.folder() == kind.folder();
    if let Some(other) = state.storages().find(same) {
        let field = format!("{}.path", kind.word());
        let problem = format!("{} is storage {} already", kind.folder(), other.name);
        return Err(ConvertError::invalid(field, problem).hint("use that one, or another directory"));
    }
    let pool = |kind: &StorageKind| match kind {
        StorageKind::Rbd { pool, config, .. } => Some((Arc::clone(pool), Arc::clone(config))),
        _ => None,
    };
    if let Some(other) =
        state.storages().find(|it| it.name != name && pool(&kind).is_some() && pool(&it.kind) == pool(&kind))
    {
        return Err(ConvertError::invalid("rbd.pool", format!("that pool is storage {} already", other.name)));
    }
    Ok(match settings.map(settings_of).transpose()?.filter(|settings| *settings != StorageSettings::default()) {
        Some(settings) => Command::ConfigureStorage { name, kind: Some(kind), settings },
        None => Command::RegisterStorage { name, kind },
    })
}

/// Returns `usual` for a field that is not set.
fn or<T: Default + PartialEq>(given: T, usual: T) -> T {
    if given == T::default() { usual } else { given }
}

fn settings_of(given: v1::StorageSettings) -> Result<StorageSettings> {
    let span = |millis: u64| Span(millis.saturating_mul(1_000_000));
    let subnets = |given: v1::MirrorNetworks| {
        let parse = |text: &String| crate::convert::network::subnet("settings.networks", text.trim());
        given.subnets.iter().map(parse).collect()
    };
    Ok(StorageSettings {
        sync_rate: given.sync_rate_bytes,
        verify_every: given.verify_every_ms.map(span),
        replace_after: given.replace_after_ms.map(span),
        allows_overcommit: given.allow_overcommit,
        refuses_hazards: false,
        encrypts: given.encrypt,
        networks: given.networks.map(subnets).transpose()?,
        aborts_writes: given.array_aborts_writes,
        accepts_late_writes: given.accept_late_writes,
    })
}

pub(super) fn update(asked: v1::UpdateStorageRequest, state: &State) -> Result<Command> {
    let name = super::storage(state, "storage", &asked.storage)?.name.clone();
    Ok(Command::ConfigureStorage { name, kind: None, settings: settings_of(required("settings", asked.settings)?)? })
}

/// Returns the volume and the storage of a mirrored container or shared disk.
fn mirrored(state: &State, container: &str, disk: &str) -> Result<(VolumeId, Name)> {
    let owner = match (container, disk) {
        (container, "") => Owner::Container(super::container(state, "container", container)?),
        ("", disk) => Owner::Disk(super::disks::disk(state, "disk", disk)?),
        _ => return Err(ConvertError::invalid("disk", "name a container or a disk, not both")),
    };
    match owner.storage(state).filter(|storage| storage.kind.is_mirror()) {
        Some(storage) => Ok((owner.volume(), storage.name.clone())),
        None => {
            Err(ConvertError::invalid("container", format!("{} is not mirrored", state.volume_name(owner.volume()))))
        }
    }
}

pub(super) fn verify(asked: v1::VerifyCopiesRequest, state: &State) -> Result<Command> {
    let (volume, storage) = mirrored(state, &asked.container, &asked.disk)?;
    Ok(Command::Mirror { volume, storage, command: MirrorCommand::Verify })
}

pub(super) fn repair(asked: v1::RepairCopiesRequest, state: &State) -> Result<Command> {
    let (keeps, accepts_loss) = (super::node(state, "keep", &asked.keep)?.id, asked.accept_data_loss);
    let (volume, storage) = mirrored(state, &asked.container, &asked.disk)?;
    Ok(Command::Mirror { volume, storage, command: MirrorCommand::Repair { keeps, accepts_loss } })
}

pub(super) fn promote(asked: v1::PromoteCopyRequest, state: &State) -> Result<Command> {
    let node = super::node(state, "node", &asked.node)?.id;
    let (volume, storage) = mirrored(state, &asked.container, &asked.disk)?;
    if !asked.accept_data_loss {
        let problem = "is required: every write that this copy lacks is lost for good, even if it was acknowledged";
        return Err(ConvertError::invalid("accept_data_loss", problem));
    }
    Ok(Command::Mirror { volume, storage, command: MirrorCommand::AcceptLoss { node } })
}

pub(super) fn take_copies(asked: &v1::TakeCopiesRequest, state: &State) -> Result<Command> {
    let (storage, node) = (super::storage(state, "storage", &asked.storage)?, super::node(state, "node", &asked.node)?);
    Ok(Command::Repair(cluster::RepairCommand::TakeCopies { storage: storage.name.clone(), node: node.id }))
}

/// Accepts only one way to write a path, so that two storages with one path are noticed.
fn own_path(field: &str, path: &str) -> Result<Arc<str>> {
    let wrong = |problem: String| Err(ConvertError::invalid(field, problem));
    if !path.starts_with('/') {
        return wrong(format!("{path:?} is not absolute"));
    }
    let path = path.trim_end_matches('/');
    if path.is_empty() {
        return wrong("the root of a node's file system cannot be a storage".to_owned());
    }
    if path.split('/').skip(1).any(|part| matches!(part, "" | ".")) {
        return wrong(format!("{path:?} has an empty or `.` component; give the path without it"));
    }
    Ok(path.into())
}

/// Without a node, the container stays on its own if that can take it.
pub(super) fn move_to(asked: &v1::MoveToStorageRequest, state: &State) -> Result<Command> {
    let (container, storage) =
        (super::container(state, "container", &asked.container)?, super::storage(state, "storage", &asked.storage)?);
    let has_size =
        cluster::query::late_writes::gives_images(state, storage) || container.spec.privileges == Privileges::System;
    let disk_bytes = or(asked.disk_bytes, if has_size { container.spec.disk_bytes } else { 0 });
    let on = |node| StorageMove {
        container: container.id,
        storage: storage.name.clone(),
        node,
        disk_bytes,
        is_final: false,
        restarts: false,
    };
    let own = container.assignment().map(|held| held.node).or(container.home);
    let node = match asked.node.as_str() {
        "" => {
            let mut nodes = own.into_iter().chain(state.nodes().map(|node| node.id));
            let fits = |node: &NodeId| placement::feasible(state, &on(*node).applied_to(container), *node).is_ok();
            let first = state.nodes().next().map(|node| node.id);
            nodes
                .find(fits)
                .or(own)
                .or(first)
                .ok_or_else(|| ConvertError::invalid("node", "the cluster has no nodes"))?
        }
        node => super::node(state, "node", node)?.id,
    };
    Ok(super::backups::ask(vec![Work::Move(Arc::new(on(node)))]))
}
