//! Requests for work on volumes.

use std::sync::Arc;

use cluster::{Command, ContainerId, Desired, FileRestore, Job, State, Work};

use super::container;
use crate::convert::spec::{self, SpecDefaults};
use crate::convert::{ConvertError, Result, name, required};
use crate::v1;

pub fn take_snapshot(said: &v1::TakeSnapshotRequest, state: &State) -> Result<Command> {
    let (name, pause_max) = (name("name", &said.name)?, super::millis("pause_max_ms", said.pause_max_ms)?);
    match running(state, &said.container)?.filter(|_| said.live) {
        Some(container) => Ok(super::backups::ask(vec![Work::Snapshot { container, name, pause_max }])),
        None => begin(state, &said.container, Job::TakeSnapshot { name }),
    }
}

/// Returns the id of the container if it should run.
fn running(state: &State, reference: &str) -> Result<Option<ContainerId>> {
    let container = container(state, "container", reference)?;
    Ok((container.desired == Desired::Running).then_some(container.id))
}

pub fn restore_snapshot(said: &v1::RestoreSnapshotRequest, state: &State) -> Result<Command> {
    let (container, name) = (container(state, "container", &said.container)?, name("name", &said.name)?);
    let Some((snapshot, path)) = container.snapshot(&name).and_then(|it| Some((it.epoch, it.only_path()?))) else {
        return Ok(Command::BeginJob { container: container.id, job: Job::Restore { snapshot: name } });
    };
    let files = FileRestore {
        target: None,
        backup: Arc::default(),
        snapshot: Some(snapshot),
        container: container.id,
        path: Arc::clone(path),
        to: Arc::clone(path),
        replaces: true,
    };
    Ok(super::backups::ask(vec![Work::RestoreFiles(Arc::new(files))]))
}

pub fn remove_snapshot(said: &v1::RemoveSnapshotRequest, state: &State) -> Result<Command> {
    let name = name("name", &said.name)?;
    match running(state, &said.container)?.filter(|_| said.live) {
        Some(container) => Ok(super::backups::ask(vec![Work::RemoveSnapshot { container, name }])),
        None => begin(state, &said.container, Job::RemoveSnapshot { name }),
    }
}

pub fn export(said: &v1::ExportContainerRequest, state: &State) -> Result<Command> {
    begin(state, &said.container, Job::Export { archive: name("archive", &said.archive)? })
}

pub fn import(said: v1::ImportContainerRequest, state: &State) -> Result<Command> {
    if !said.upload.is_empty() {
        return move_in(said, state);
    }
    let archive = name("archive", &said.archive)?;
    let said = required("spec", said.spec)?;
    let names_privileges = said.privileges != 0;
    let asked = spec::asked(said, state, &SpecDefaults::of_new(state));
    let (mut spec, annotations) = asked.map_err(|error| error.under("spec"))?;
    if !names_privileges {
        spec.privileges = crate::convert::privileges::of_imported(state, &spec);
    }
    Ok(Command::ImportContainer { spec: Arc::new(spec), annotations: Arc::new(annotations), archive })
}

fn move_in(said: v1::ImportContainerRequest, state: &State) -> Result<Command> {
    let (upload, node) = (name("upload", &said.upload)?, super::node(state, "node", &said.node)?.id);
    if !said.archive.is_empty() {
        return Err(ConvertError::invalid("archive", "cannot be given together with an upload"));
    }
    let asked = spec::asked(required("spec", said.spec)?, state, &SpecDefaults::of_new(state));
    let (spec, annotations) = asked.map_err(|error| error.under("spec"))?;
    if spec.template.as_str() != crate::convert::import::EMPTY {
        return Err(ConvertError::invalid("spec.template", "must be `empty`, because the upload has all files"));
    }
    Ok(Command::MoveIn { spec: Arc::new(spec), annotations: Arc::new(annotations), node, upload })
}

pub fn begin(state: &State, reference: &str, job: Job) -> Result<Command> {
    Ok(Command::BeginJob { container: container(state, "container", reference)?.id, job })
}

pub fn clone_container(said: &v1::CloneContainerRequest, state: &State) -> Result<Command> {
    let snapshot = match said.snapshot.as_str() {
        "" => None,
        snapshot => Some(name("snapshot", snapshot)?),
    };
    let source = container(state, "container", &said.container)?;
    if let Some(called) = snapshot.as_ref().filter(|called| source.snapshot(called).is_none()) {
        let hint = format!("list them with `quoratectl snapshot list {}`", source.spec.name);
        return Err(ConvertError::not_found("snapshot", format!("there is no snapshot {called}")).hint(hint));
    }
    Ok(Command::CloneContainer { source: source.id, snapshot, name: name("name", &said.name)? })
}

/// What is refused of the spec is refused of the container that is copied.
pub fn clone_path(field: &str) -> String {
    if field == "name" { "name" } else { "container" }.to_owned()
}
