//! Chooses the privileges of a new container whose request names none.

use cluster::{AreaMethod, ContainerSpec, NodeReport, Privileges, State};

use crate::{v1, wire};

super::same_variants! {
    Privileges = v1::Privileges { Program, System }
    Privileges = wire::Privileges { Program, System }
}

/// Returns `System` for a container that runs the init of its template, if any node can run it so. No node reports that
/// before all members can store it, so a cluster in the middle of an upgrade goes on creating containers.
pub(super) fn of_new(state: &State, spec: &ContainerSpec) -> Privileges {
    let mut templates = spec.templates().filter_map(|name| state.template(name));
    let runs_init = spec.command.is_empty() && templates.all(|template| template.defaults.command.is_empty());
    let is_wanted = runs_init || spec.fuse;
    if is_wanted && reports(state).any(|report| report.runs_systems) { Privileges::System } else { Privileges::Program }
}

/// Like [`of_new`], for a container that brings its files along. Where a storage carries no overlay, a system needs its
/// files in an image, and those of an archive may not be in one.
pub(super) fn of_imported(state: &State, spec: &ContainerSpec) -> Privileges {
    let has_images = state.storage(&spec.storage).is_some_and(|it| it.kind.has_sizes());
    let mut findings = reports(state).filter_map(|report| report.storages.get(&spec.storage));
    let is_copied = findings.any(|found| matches!(found.areas, AreaMethod::Reflink | AreaMethod::Copy));
    if is_copied && !has_images { Privileges::Program } else { of_new(state, spec) }
}

fn reports(state: &State) -> impl Iterator<Item = &NodeReport> {
    state.nodes().filter_map(|node| state.node_report(node.id)).map(|kept| &*kept.report)
}
