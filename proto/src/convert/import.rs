//! Imports of templates: the request, the order to the node, and the command that registers the result.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{Command, Name, Node, PLAIN_HTTP, RequestId, State, TemplateKind};

use super::object::template_defaults;
use super::request::{node, unset_or};
use super::{ConvertError, Result, name};
use crate::level::{CAPACITY, TEMPLATE_REPLICATION};
use crate::v1;
use crate::wire::{self, TemplateTreatment};

/// The template without files, of containers that have brought their whole root file system.
pub const EMPTY: &str = "empty";

pub const NO_CATALOGUE: &str = "to import systems by name, an admin sets a catalogue once: `quoratectl template catalogue https://images.linuxcontainers.org`";

/// Returns the name of the template for an alias of the catalogue: `ubuntu-24-04` for `ubuntu/24.04`.
pub fn name_of_alias(alias: &str) -> String {
    alias.to_ascii_lowercase().replace(['/', '.', '_'], "-")
}

/// Whether a source is an alias. A reference to a registry begins with a host, and a path with a slash or a dot.
pub fn is_alias(source: &str) -> bool {
    source
        .split_once('/')
        .is_some_and(|(first, _)| !first.is_empty() && first != "localhost" && !first.contains(['.', ':']))
}

/// Returns the URL of the catalogue, or how to name one.
pub fn catalogue(state: &State, field: &str) -> Result<String> {
    let missing = || ConvertError::not_found(field, "the cluster has no catalogue of templates").hint(NO_CATALOGUE);
    Some(state.externals().catalogue.to_string()).filter(|url| !url.is_empty()).ok_or_else(missing)
}

/// A checked request: everything it names exists.
pub struct Import {
    pub name: Name,
    pub version: Arc<str>,
    pub kind: TemplateKind,
    /// The node that should do it, if the request names one.
    pub node: Option<Arc<Node>>,
    pub order: wire::ImportTemplate,
}

impl Import {
    /// Errs with what is wrong with the request. Does not check whether the name is taken.
    pub fn read(request: v1::ImportTemplateRequest, id: RequestId, state: &State) -> Result<Import> {
        let v1::ImportTemplateRequest { name: called, version, kind, source, storage, digest, plain_http, .. } =
            &request;
        if source.is_empty() {
            return Err(ConvertError::missing("source"));
        }
        let storage = name("storage", storage)?;
        let found = state.storage(&storage).ok_or_else(|| {
            let hint = "list them with `quoratectl storage list`";
            ConvertError::not_found("storage", format!("there is no storage {storage}")).hint(hint)
        })?;
        let path = found.kind.folder();
        let treatments = treatments(&request)?;
        let kind = unset_or::<v1::TemplateKind, _>("kind", *kind, TemplateKind::Os)?;
        let of = |it: v1::TemplateTrait| treatments.get(&it).copied().unwrap_or_default().into();
        let order = wire::ImportTemplate {
            source: source.clone(),
            storage_path: path.to_string(),
            digest: digest.clone(),
            plain_http: *plain_http,
            set_id: of(v1::TemplateTrait::SetId),
            capabilities: of(v1::TemplateTrait::Capabilities),
            attributes: of(v1::TemplateTrait::Attributes),
            devices: of(v1::TemplateTrait::Devices),
            fifos: of(v1::TemplateTrait::Fifos),
            claim: format!("{}/{}", id.session, id.sequence),
            over_others: kind == TemplateKind::Application,
            catalogue: if is_alias(source) && request.upload.is_empty() {
                catalogue(state, "source")?
            } else {
                String::new()
            },
            upload: Some(&request.upload)
                .filter(|it| !it.is_empty())
                .map(|it| name("upload", it))
                .transpose()?
                .map(|it| it.to_string())
                .unwrap_or_default(),
            username: request.username.clone(),
            password: request.password.clone(),
            empty: false,
        };
        if !order.upload.is_empty() && request.node.is_empty() {
            return Err(ConvertError::missing("node").hint("name the node that has taken the upload"));
        }
        let asked = Some(request.node.as_str()).filter(|asked| !asked.is_empty());
        Ok(Import {
            name: name("name", called)?,
            version: version.as_str().into(),
            kind,
            node: asked.map(|asked| node(state, "node", asked).map(Arc::clone)).transpose()?,
            order,
        })
    }

    /// Returns the import that brings a template of the catalogue.
    pub fn fetch(request: &v1::FetchTemplateRequest, id: RequestId, state: &State) -> Result<Import> {
        let v1::FetchTemplateRequest { request_id: _, alias, storage, node } = request.clone();
        if !is_alias(&alias) && alias != EMPTY {
            return Err(ConvertError::invalid("alias", format!("{alias:?} is not an alias such as debian/13")));
        }
        let storage = if storage.is_empty() { super::spec::only_shared_storage(state)?.to_string() } else { storage };
        let name = name("alias", &name_of_alias(&alias))?.to_string();
        let mut import = Import::read(
            v1::ImportTemplateRequest { name, source: alias, storage, node, ..Default::default() },
            id,
            state,
        )?;
        import.order.empty = request.alias == EMPTY;
        Ok(import)
    }

    /// Returns the command that registers what the node imported. `reads` is the feature level of every member; what a
    /// member below it would refuse is left out.
    pub fn registration(&self, imported: &wire::TemplateImported, reads: u32) -> Command {
        let origin = if reads < TEMPLATE_REPLICATION { String::new() } else { origin(&self.order, &imported.manifest) };
        let architecture = if reads < CAPACITY { "" } else { &imported.architecture };
        let runs_as = if reads < cluster::level::REPAIRS {
            Default::default()
        } else {
            (imported.user.clone(), imported.stop_signal)
        };
        let variable = |text: &String| {
            let (name, value) = text.split_once('=').unwrap_or((text, ""));
            (name.to_owned(), value.to_owned())
        };
        let environment = imported.environment.iter().map(variable).collect();
        Command::RegisterTemplate {
            name: self.name.clone(),
            version: if self.version.is_empty() { imported.version.as_str().into() } else { Arc::clone(&self.version) },
            digest: imported.digest.as_str().into(),
            kind: self.kind,
            path: imported.path.as_str().into(),
            bytes: imported.bytes,
            defaults: template_defaults(imported.command.clone(), environment, imported.working_dir.clone(), runs_as),
            origin: origin.into(),
            architecture: architecture.into(),
        }
    }
}

/// Returns how the same content can be imported again: an image by its digest, because a tag may change. Empty if that
/// is not known.
fn origin(order: &wire::ImportTemplate, manifest: &str) -> String {
    let said = [order.set_id, order.capabilities, order.attributes, order.devices, order.fifos];
    let as_usual = said.iter().all(|treatment| *treatment == TemplateTreatment::default() as i32);
    let is_public_image = !order.source.starts_with('/')
        && !order.source.contains("://")
        && [&order.catalogue, &order.upload, &order.username].iter().all(|it| it.is_empty());
    if !is_public_image || manifest.is_empty() || !as_usual {
        return String::new();
    }
    let scheme = if order.plain_http { PLAIN_HTTP } else { "" };
    let name = order.source.split('@').next().unwrap_or_default();
    // A colon before the last slash belongs to a port.
    let tag = name.rfind(':').filter(|colon| !name[*colon..].contains('/'));
    format!("{scheme}{}@{manifest}", &name[..tag.unwrap_or(name.len())])
}

fn treatments(request: &v1::ImportTemplateRequest) -> Result<BTreeMap<v1::TemplateTrait, TemplateTreatment>> {
    let mut treatments = BTreeMap::new();
    let lists = [
        ("leave_out", &request.leave_out, TemplateTreatment::LeaveOut),
        ("refuse", &request.refuse, TemplateTreatment::Refuse),
    ];
    for (field, list, treatment) in lists {
        for (place, said) in list.iter().enumerate() {
            let field = format!("{field}[{place}]");
            let it = match v1::TemplateTrait::try_from(*said) {
                Ok(v1::TemplateTrait::Unspecified) | Err(_) => {
                    return Err(ConvertError::invalid(
                        &field,
                        format!("{said} is not a known kind of template content"),
                    ));
                }
                Ok(it) => it,
            };
            if treatments.insert(it, treatment).is_some_and(|before| before != treatment) {
                return Err(ConvertError::invalid(&field, "cannot be both left out and refused"));
            }
        }
    }
    Ok(treatments)
}

impl v1::ImportPhase {
    pub fn of(phase: wire::TaskPhase) -> v1::ImportPhase {
        match phase {
            wire::TaskPhase::Unspecified => v1::ImportPhase::Waiting,
            wire::TaskPhase::Fetching => v1::ImportPhase::Fetching,
            wire::TaskPhase::Reading => v1::ImportPhase::Reading,
            wire::TaskPhase::Checking => v1::ImportPhase::Checking,
            wire::TaskPhase::Keeping => v1::ImportPhase::Keeping,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_known_by_its_digest_and_what_is_none_has_no_origin() {
        let order =
            |source: &str| wire::ImportTemplate { source: source.to_owned(), ..wire::ImportTemplate::default() };
        for source in ["host:5000/team/app:1", "host:5000/team/app", "host:5000/team/app@sha256:old"] {
            assert_eq!(origin(&order(source), "sha256:new"), "host:5000/team/app@sha256:new", "{source}");
        }
        let plain = wire::ImportTemplate { plain_http: true, ..order("host/app:1") };
        assert_eq!(origin(&plain, "sha256:new"), "http://host/app@sha256:new");
        let changed = wire::ImportTemplate { devices: TemplateTreatment::LeaveOut.into(), ..order("host/app:1") };
        for (order, manifest) in [(order("/srv/app"), "sha256:new"), (order("host/app:1"), ""), (changed, "sha256:new")]
        {
            assert_eq!(origin(&order, manifest), "", "{order:?}");
        }
    }
}
