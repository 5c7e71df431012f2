//! The steps of `apply` for containers alone: their templates before the plan, and the wait after it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use proto::convert::import::{is_alias, name_of_alias};
use proto::v1;

use super::{called, is_container, plan};
use crate::commands::template;
use crate::commands::waiting;
use crate::errors::CliError;
use crate::manifest::{self, Object, What};
use crate::session::Session;

/// Gives new containers without a template the only one that there is, as `container run` does. The cluster keeps the
/// template of an existing one. Also resolves the other spellings of aliases.
pub(super) async fn name_templates(session: &Session, objects: &mut [Object]) -> Result<()> {
    let new = manifest::message(objects.iter()).templates;
    let lacks_one = |object: &Object| matches!(&object.what, What::Container(spec) if spec.template.is_empty());
    let existing = if objects.iter().any(lacks_one) { storages_by_container(session).await? } else { BTreeMap::new() };
    let mut resolved = BTreeMap::new();
    for object in objects {
        let place = format!("{}: {}", object.place, called(object));
        let What::Container(spec) = &mut object.what else { continue };
        if spec.template.is_empty() && existing.contains_key(&spec.name) {
            continue;
        }
        if !resolved.contains_key(&spec.template) {
            let name = match spec.template.as_str() {
                "" => template::only(session, new.clone()).await,
                text => template::resolve(session, text, &new).await,
            };
            resolved.insert(spec.template.clone(), name.context(place)?);
        }
        spec.template = resolved[&spec.template].clone();
    }
    Ok(())
}

/// Returns the storage of each container that exists, by the container's name.
async fn storages_by_container(session: &Session) -> Result<BTreeMap<String, String>> {
    let reply = session.client.ask_all(v1::ListContainersRequest::default()).await.context("list the containers")?;
    Ok(reply.containers.into_iter().filter_map(|it| it.spec).map(|spec| (spec.name, spec.storage)).collect())
}

/// Fetches the templates that containers name by an alias. A dry run gets stand-ins for them instead.
pub(super) async fn fetch_templates(session: &Session, objects: &mut Vec<Object>, dry_run: bool) -> Result<()> {
    let mut aliases = BTreeMap::new();
    for Object { place, what } in objects.iter() {
        if let What::Container(spec) = what
            && is_alias(&spec.template)
        {
            aliases.entry(spec.template.clone()).or_insert((place.clone(), spec.name.clone(), spec.storage.clone()));
        }
    }
    for (alias, (place, container, mut storage)) in aliases {
        let name = name_of_alias(&alias);
        if objects.iter().any(|it| matches!(&it.what, What::Template(own) if own.name == name)) {
            continue;
        }
        if storage.is_empty() && !dry_run {
            storage = storages_by_container(session).await?.remove(&container).unwrap_or_default();
        }
        match dry_run {
            true => objects.splice(..0, stand_in(session, &name, place).await?).for_each(drop),
            false => template::fetch(session, &alias, &storage, "").await.context(place)?,
        }
    }
    Ok(())
}

/// Returns a template of that name for a plan, unless one is registered.
async fn stand_in(session: &Session, name: &str, place: String) -> Result<Option<Object>> {
    let listed = session.client.ask_all(v1::ListTemplatesRequest::default()).await.context("list the templates")?;
    let template = v1::Template { name: name.to_owned(), path: format!("templates/{name}"), ..Default::default() };
    Ok(listed.templates.iter().all(|it| it.name != name).then_some(Object { place, what: What::Template(template) }))
}

/// Errs if the cluster would refuse to create this container once it has its template.
pub async fn ensure_new(session: &Session, spec: &v1::ContainerSpec) -> Result<()> {
    let mut objects = Vec::from_iter(stand_in(session, &spec.template, String::new()).await?);
    objects.push(Object { place: String::new(), what: What::Container(spec.clone()) });
    let how = v1::PlanManifestRequest { desired: v1::DesiredState::Stopped.into(), ..Default::default() };
    let changes = plan(session, &objects, how).await?.changes;
    match changes.last() {
        Some(change) if !change.id.is_empty() && change.kind() != v1::ChangeKind::Create => {
            bail!(CliError::refused(format!("a container {} exists already", spec.name), "choose another name"))
        }
        // An operator may fetch a template, but not register its stand-in.
        Some(v1::PlannedChange { problem: Some(problem), .. }) if !problem.field.ends_with(".template") => {
            let field = problem.field.split_once('.').map_or(String::new(), |(_, field)| format!("{field}: "));
            bail!(CliError::refused(format!("{field}{}", problem.message), problem.hint.as_str()))
        }
        _ => Ok(()),
    }
}

/// Waits for the containers among `objects` that should run.
pub(super) async fn until_running(session: &Session, objects: &[Object]) -> Result<()> {
    let names: BTreeSet<&str> = objects.iter().filter(|it| is_container(it)).map(|it| it.what.name()).collect();
    let listed = session.client.ask_all(v1::ListContainersRequest::default()).await.context("list the containers")?;
    let wanted = listed.containers.into_iter().filter(|it| it.desired() == v1::DesiredState::Running);
    let began = Instant::now();
    for spec in wanted.filter_map(|it| it.spec).filter(|spec| names.contains(spec.name.as_str())) {
        waiting::until(session, &spec.name, v1::DesiredState::Running, began).await?;
    }
    Ok(())
}
