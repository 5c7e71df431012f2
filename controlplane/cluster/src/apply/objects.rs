//! Templates and storages: registered by name, and removed only if no container uses them.

use std::sync::Arc;

use super::{Done, Kind, Outcome, Rejected, Step, invalid, not_found, valid};
use crate::command::Brought;
use crate::event::Event;
use crate::model::ids::Name;
use crate::model::storage::{Storage, StorageKind, StorageSettings};
use crate::model::template::Template;
use crate::model::time::Span;

/// A storage of kind mirror needs room for all its ports above the first, and for those of volumes that move between two.
const FIRST_PORTS: std::ops::RangeInclusive<u32> = 1024..=65_535 - 2 * crate::MIRROR_PORTS;

/// Checks the name of a pool or a user, which becomes an argument of Ceph's programs.
fn ceph_name(field: &'static str, name: &str) -> Result<(), Rejected> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it));
    if is_plain && (1..=128).contains(&name.len()) && !name.starts_with('-') {
        return Ok(());
    }
    Err(invalid(field, format!("{name:?} is not a name of letters, digits, dots, hyphens and underscores")))
}

fn check_settings(kind: &StorageKind, settings: &StorageSettings) -> Result<(), Rejected> {
    let StorageSettings {
        sync_rate,
        verify_every,
        replace_after,
        allows_overcommit,
        refuses_hazards: _,
        encrypts: _,
        networks: _,
        aborts_writes,
        accepts_late_writes,
    } = *settings;
    let is_for_mirror = sync_rate.is_some() || verify_every.is_some() || replace_after.is_some();
    let (field, problem) = match () {
        () if is_for_mirror && !kind.is_mirror() => ("settings", "only a mirror syncs, verifies and replaces copies"),
        () if allows_overcommit.is_some() && kind.is_san() => {
            ("settings.allow_overcommit", "a LUN is never overcommitted; make it thin on the array instead")
        }
        () if allows_overcommit.is_some() && !kind.has_devices() => {
            ("settings.allow_overcommit", "only the kinds mirror and rbd account for their space")
        }
        () if aborts_writes.is_some() && !kind.is_san() => {
            ("settings.array_aborts_writes", "only a storage of kind san has an array")
        }
        () if accepts_late_writes.is_some() && !kind.has_shared_folder() => {
            ("settings.accept_late_writes", "only the kinds directory and loop can take late writes")
        }
        () if sync_rate.is_some_and(|it| !(1 << 20..=4 << 30).contains(&it)) => {
            ("settings.sync_rate_bytes", "it is not between 1 MiB and 4 GiB a second")
        }
        () if verify_every.is_some_and(|it| it != Span::ZERO && it < Span::seconds(60)) => {
            ("settings.verify_every_ms", "it is shorter than a minute")
        }
        () if replace_after.is_some_and(|it| it < Span::seconds(10)) => {
            ("settings.replace_after_ms", "it is shorter than 10 s")
        }
        () => return Ok(()),
    };
    Err(invalid(field, problem))
}

impl Step<'_> {
    pub(super) fn register_template(&mut self, template: Template) -> Outcome {
        valid::version(&template.version)?;
        valid::digest(&template.digest)?;
        valid::path("path", &template.path)?;
        valid::template_defaults(&template.defaults)?;
        valid::origin(&template.origin)?;
        valid::architecture(&template.architecture)?;
        let name = template.name.clone();
        if let Some(template) = self.state.template(&name) {
            let holder = format!("version {}", template.version).into();
            return Err(Rejected::NameTaken { kind: Kind::Template, name: name.as_str().into(), holder });
        }
        let version = Arc::clone(&template.version);
        self.state.put_template(template);
        self.events.push(Event::TemplateRegistered { name, version });
        Ok(Done::Nothing)
    }

    pub(super) fn remove_template(&mut self, name: &Name) -> Outcome {
        let template = self.state.template(name).cloned().ok_or_else(|| not_found(Kind::Template, name))?;
        unused(Kind::Template, name, self.state.derived.template_uses.get(name))?;
        if self.state.has_level(crate::level::WAYS_BACK) {
            for container in self.state.containers() {
                let Some(snapshot) = container.snapshots.iter().find(|it| it.templates.contains(name)) else {
                    continue;
                };
                let by = format!("snapshot {} of {}", snapshot.name, container.spec.name).into();
                return Err(Rejected::InUse { kind: Kind::Template, what: name.as_str().into(), by });
            }
            self.keep_template_for_deleted(&template);
        }
        let named = self.state.containers().filter(|container| container.former_templates.contains(name));
        for mut container in named.map(|container| crate::Container::clone(container)).collect::<Vec<_>>() {
            container.former_templates = container.former_templates.iter().filter(|it| *it != name).cloned().collect();
            self.put(container);
        }
        self.state.drop_template(name);
        self.events.push(Event::TemplateRemoved { name: name.clone() });
        Ok(Done::Nothing)
    }

    /// Only makes an event.
    pub(super) fn note_template_brought(&mut self, brought: &Brought) -> Outcome {
        let Brought { template, storage, node, fault } = brought.clone();
        self.state.template(&template).ok_or_else(|| not_found(Kind::Template, &template))?;
        self.state.storage(&storage).ok_or_else(|| not_found(Kind::Storage, &storage))?;
        let name = self.node(node)?.name;
        self.events.push(match fault {
            None => Event::TemplateBrought { node, name, template, storage },
            Some(fault) => {
                valid::reason(&fault)?;
                Event::TemplateNotBrought { node, name, template, storage, fault }
            }
        });
        Ok(Done::Nothing)
    }

    pub(super) fn register_storage(&mut self, name: &Name, kind: &StorageKind) -> Outcome {
        let (field, path) = match kind {
            StorageKind::Directory { path } => ("kind.directory.path", path),
            StorageKind::Local { path } => ("kind.local.path", path),
            StorageKind::Loop { path, bytes, .. } => {
                valid::area("kind.loop.size_bytes", *bytes)?;
                ("kind.loop.path", path)
            }
            StorageKind::Mirror { path, bytes, first_port, replace_after } => {
                valid::area("kind.mirror.size_bytes", *bytes)?;
                if !FIRST_PORTS.contains(first_port) {
                    let problem = format!("{first_port} is not between 1024 and {}", FIRST_PORTS.end());
                    return Err(invalid("kind.mirror.first_port", problem));
                } else if *replace_after < Span::seconds(10) {
                    return Err(invalid("kind.mirror.replace_after_ms", "it is shorter than 10 s"));
                }
                ("kind.mirror.path", path)
            }
            StorageKind::Rbd { path, bytes, pool, user, config } => {
                valid::area("kind.rbd.size_bytes", *bytes)?;
                ceph_name("kind.rbd.pool", pool).and(ceph_name("kind.rbd.user", user))?;
                valid::path("kind.rbd.config", config)?;
                ("kind.rbd.path", path)
            }
            StorageKind::San { path, bytes, device } => {
                valid::area("kind.san.size_bytes", *bytes)?;
                valid::path("kind.san.device", device)?;
                ("kind.san.path", path)
            }
        };
        valid::path(field, path)?;
        if !path.starts_with('/') {
            return Err(invalid(field, format!("{path:?} is not absolute")));
        }
        if let Some(storage) = self.state.storage(name) {
            let holder = format!("{} {}", storage.kind.word(), storage.kind.folder()).into();
            return Err(Rejected::NameTaken { kind: Kind::Storage, name: name.as_str().into(), holder });
        }
        let mut storage = Storage::new(name.clone(), kind.clone(), self.index);
        storage.settings.refuses_hazards = kind.is_mirror() && self.state.has_level(crate::level::DISK_FAULTS);
        self.return_deleted_to(&storage);
        self.state.put_storage(storage);
        if kind.is_san() {
            self.state.put_lun(crate::Lun::new(name.clone()));
        }
        self.events.push(Event::StorageRegistered { name: name.clone() });
        Ok(Done::Nothing)
    }

    pub(super) fn configure_storage(
        &mut self,
        name: &Name,
        kind: Option<&StorageKind>,
        change: &StorageSettings,
    ) -> Outcome {
        let known = self.state.storage(name).map(|it| it.kind.clone());
        let kind = kind.or(known.as_ref()).ok_or_else(|| not_found(Kind::Storage, name))?;
        check_settings(kind, change)?;
        self.check_encryption(name, kind, change)?;
        if change.aborts_writes == Some(true) && self.state.lun(name).is_some_and(|lun| lun.is_lio()) {
            return Err(invalid("settings.array_aborts_writes", crate::Lun::LIO_KEEPS_WRITES));
        }
        if known.as_ref() != Some(kind) {
            self.register_storage(name, kind)?;
        }
        let storage = Storage::clone(self.state.storage(name).expect("it was found or registered"));
        let settings = storage.settings.changed_by(change);
        if settings != storage.settings {
            self.state.put_storage(Storage { settings, ..storage });
            let StorageSettings { aborts_writes, accepts_late_writes, .. } = *change;
            self.events.extend(known.map(|_| Event::StorageChanged {
                name: name.clone(),
                aborts_writes,
                accepts_late_writes,
            }));
        }
        if change.accepts_late_writes == Some(true) {
            self.release_unexposed();
        }
        Ok(Done::Nothing)
    }

    pub(super) fn remove_storage(&mut self, name: &Name) -> Outcome {
        let storage = self.state.storage(name).cloned().ok_or_else(|| not_found(Kind::Storage, name))?;
        unused(Kind::Storage, name, self.state.derived.storage_uses.get(name))?;
        if let Some(disk) = self.state.disks().find(|disk| disk.storage() == Some(name)) {
            let by = format!("disk {}", disk.name).into();
            return Err(Rejected::InUse { kind: Kind::Storage, what: name.as_str().into(), by });
        }
        if self.state.has_level(crate::level::V0_7)
            && let Some(template) = crate::query::volumes::templates::last_copy_on(self.state, name)
        {
            return Err(super::wrong_state(format!(
                "storage {name} has the last copy of template {template}; first copy that with `quoratectl template sync \
                 {template} --storage OTHER`, or remove it"
            )));
        }
        self.check_lun_removal(name)?;
        self.keep_storage_for_deleted(&storage);
        self.state.drop_storage(name);
        self.events.push(Event::StorageRemoved { name: name.clone() });
        Ok(Done::Nothing)
    }
}

pub(super) fn unused(kind: Kind, name: &Name, uses: Option<&u64>) -> Result<(), Rejected> {
    match uses {
        None => Ok(()),
        Some(count) => {
            let by = format!("{count} container{}", if *count == 1 { "" } else { "s" }).into();
            Err(Rejected::InUse { kind, what: name.as_str().into(), by })
        }
    }
}
