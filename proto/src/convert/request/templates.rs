//! Requests about templates that are on a storage already, and the template that a spec means.

use cluster::{AreaMethod, Command, Container, ContainerSpec, Epoch, Name, State, TemplateKind};

use super::unset_or;
use crate::convert::import::{EMPTY, NO_CATALOGUE, name_of_alias};
use crate::convert::object::template_defaults;
use crate::convert::{ConvertError, Result, name};
use crate::v1;

pub(super) fn register(template: v1::Template) -> Result<Command> {
    let v1::Template {
        name: called,
        version,
        digest,
        kind,
        path,
        bytes,
        command,
        environment,
        working_dir,
        user,
        stop_signal,
        origin,
        architecture,
        ..
    } = template;
    crate::convert::hidden::not_hidden(&environment)?;
    Ok(Command::RegisterTemplate {
        name: name("name", &called)?,
        version: version.into(),
        digest: digest.into(),
        kind: unset_or::<v1::TemplateKind, _>("kind", kind, TemplateKind::Os)?,
        path: path.into(),
        bytes,
        defaults: template_defaults(
            command,
            environment,
            working_dir,
            (user, crate::convert::signals::number(&stop_signal)?),
        ),
        origin: origin.into(),
        architecture: architecture.into(),
    })
}

/// Errs if `spec` gives other templates to a volume that was used. Its files are only the changes to the present ones.
pub(super) fn ensure_kept(there: &Container, spec: &ContainerSpec) -> Result<()> {
    if !there.has_used_volume() || there.spec.templates().eq(spec.templates()) {
        return Ok(());
    }
    let present: Vec<&str> = there.spec.templates().map(Name::as_str).collect();
    let (name, present) = (&there.spec.name, present.join(" and "));
    let field = if there.spec.template == spec.template { "application_templates" } else { "template" };
    let problem = format!(
        "can remove or replace every file that {name} has from {present} and has never changed; confirm that with \
         --change-template"
    );
    Err(ConvertError::invalid(field, problem).hint("in the API, set `change_template`"))
}

pub(super) fn remove(request: &v1::RemoveTemplateRequest, state: &State) -> Result<Command> {
    let called = name("template", &request.template)?;
    let former_user = state.containers().find(|container| container.former_templates.contains(&called));
    if let Some(container) = former_user.filter(|_| !request.force) {
        let user = &container.spec.name;
        let problem = format!("{called} has the files that {user} lost when its template was changed");
        let hint = format!("change {user} back to get them, or give them up with --force, or `force` in the API");
        return Err(ConvertError::invalid("template", problem).hint(hint));
    }
    Ok(Command::RemoveTemplate { name: called })
}

/// Errs if `there` cannot change to the templates of `spec`. On a storage without overlay its first start copied its
/// templates to the volume, and a change would silently have no effect.
pub(super) fn may_change(state: &State, there: &Container, spec: &ContainerSpec) -> Result<()> {
    let storage = &there.spec.storage;
    let copies = |node: &cluster::Node| {
        let found = state.node_report(node.id).and_then(|kept| kept.report.storages.get(storage));
        found.is_some_and(|found| matches!(found.areas, AreaMethod::Reflink | AreaMethod::Copy))
    };
    // Restoring a snapshot brings back the copy of its templates.
    let mut known = there.snapshots.iter().map(|snapshot| &*snapshot.templates);
    let same = there.spec.templates().eq(spec.templates()) || known.any(|over| spec.templates().eq(over));
    let is_local = state.storage(storage).is_some_and(|storage| storage.kind.is_local());
    let holds = |node: &cluster::Node| !is_local || there.home == Some(node.id);
    if same || there.epoch == Epoch(0) || !state.nodes().any(|node| holds(node) && copies(node)) {
        return Ok(());
    }
    let (name, template) = (&there.spec.name, &there.spec.template);
    let problem = format!(
        "cannot change: {name} may have a copy of {template} in its volume, because storage {storage} does not support overlays"
    );
    Err(ConvertError::invalid("template", problem).hint("create a new container from the other template"))
}

/// Returns the template that a spec names, perhaps by its alias in the catalogue.
pub(in crate::convert) fn named(state: &State, text: &str) -> Result<Name> {
    if !text.contains('/') {
        return name("template", text);
    }
    let called = name("template", &name_of_alias(text))?;
    let hint = match state.externals().catalogue.is_empty() {
        true => NO_CATALOGUE.to_owned(),
        false => format!("`quoratectl template import {called} --from {text}` imports it from the catalogue"),
    };
    let unknown = || ConvertError::not_found("template", format!("there is no template {text}")).hint(hint);
    state.template(&called).map(|_| called).ok_or_else(unknown)
}

/// Returns the template for a new container that names none.
pub(in crate::convert) fn only(state: &State) -> Result<Name> {
    let systems = state.templates().filter(|it| it.kind == TemplateKind::Os && it.name.as_str() != EMPTY);
    match &systems.map(|it| it.name.as_str()).collect::<Vec<_>>()[..] {
        [only] => name("template", only),
        [] => {
            Err(ConvertError::invalid("template", "is required, and there is no OS template").hint(where_from(state)))
        }
        all => Err(ConvertError::invalid(
            "template",
            format!("is required, because there are several: {}", all.join(", ")),
        )),
    }
}

/// Tells where templates come from.
pub(in crate::convert) fn where_from(state: &State) -> String {
    let list = "list them with `quoratectl template list`";
    match state.externals().catalogue.is_empty() {
        true => format!("{list}; {NO_CATALOGUE}"),
        false => format!("{list}, and those of the catalogue with `quoratectl template search`"),
    }
}
