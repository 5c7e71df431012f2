//! Templates and storages.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{Revision, Storage, StorageKind, StorageSettings, Template, TemplateDefaults, TemplateKind};

use super::fields::{omit_default, same_fields};
use super::oneof::same_oneof;
use super::{ConvertError, Result, choice, name, same_variants, text};
use crate::wire;

same_variants! {
    TemplateKind = wire::TemplateKind { Os, Application }
}

impl From<&Template> for wire::Template {
    fn from(template: &Template) -> wire::Template {
        let Template { name, version, digest, kind, path, registered, bytes, defaults, origin, architecture } =
            template;
        wire::Template {
            name: name.to_string(),
            version: text(version),
            digest: text(digest),
            kind: wire::TemplateKind::from(*kind).into(),
            path: text(path),
            registered: registered.0,
            bytes: *bytes,
            command: defaults.command.iter().map(ToString::to_string).collect(),
            environment: (*defaults.environment).clone(),
            working_dir: text(&defaults.working_dir),
            user: text(&defaults.user),
            stop_signal: defaults.stop_signal,
            origin: text(origin),
            architecture: text(architecture),
        }
    }
}

impl TryFrom<wire::Template> for Template {
    type Error = ConvertError;

    fn try_from(template: wire::Template) -> Result<Template> {
        Ok(Template {
            name: name("name", &template.name)?,
            version: template.version.into(),
            digest: template.digest.into(),
            kind: choice::<wire::TemplateKind, _>("kind", template.kind)?,
            path: template.path.into(),
            registered: Revision(template.registered),
            bytes: template.bytes,
            defaults: template_defaults(
                template.command,
                template.environment,
                template.working_dir,
                (template.user, template.stop_signal),
            ),
            origin: template.origin.into(),
            architecture: template.architecture.into(),
        })
    }
}

pub(super) fn template_defaults(
    command: Vec<String>,
    environment: BTreeMap<String, String>,
    working_dir: String,
    (user, stop_signal): (String, u32),
) -> Arc<TemplateDefaults> {
    Arc::new(TemplateDefaults {
        command: command.into_iter().map(String::into_boxed_str).collect(),
        environment: Arc::new(environment),
        working_dir: working_dir.into(),
        user: user.into(),
        stop_signal,
    })
}

same_oneof! {
    StorageKind = wire::storage_kind::Kind in wire::StorageKind.kind {
        Directory { path },
        Local { path },
        Loop { path, bytes, protected } in wire::LoopStorage,
        Mirror { path, bytes, first_port, replace_after: replace_after_ns } in wire::MirrorStorage,
        Rbd { path, bytes, pool, user, config } in wire::RbdStorage,
        San { path, bytes, device } in wire::SanStorage,
    }
}

same_fields! {
    Storage = wire::Storage { name, kind, registered, mark, settings with omit_default }
    StorageSettings = wire::StorageSettings {
        sync_rate, verify_every: verify_every_ns, replace_after: replace_after_ns, allows_overcommit, refuses_hazards,
        encrypts, networks, aborts_writes, accepts_late_writes,
    }
}

super::fields::field_types! {
    Arc<[cluster::Subnet]> as wire::Subnets:
        |subnets| wire::Subnets { subnets: super::fields::unindexed::write(subnets) },
        |sent| super::fields::unindexed::read(sent.subnets);
}
