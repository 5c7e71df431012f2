//! The catalogue and the folders of the nodes: their state and commands, the requests that make these, and what users are
//! shown.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{Command, Externals, ExternalsCommand, Folder, FolderFaults, FolderUse, State};

use super::fields::{empty_is_none, same_fields, under};
use super::oneof::same_oneof;
use super::{ConvertError, Result, name};
use crate::v1;
use crate::wire::{self, externals_command};

same_fields! {
    Externals = wire::Externals { catalogue, folders, default_network with empty_is_none }
    Folder = wire::Folder { name, path, mount_point, read_only, accepts_late_writes }
    FolderUse = wire::FolderUse { folder, path, read_only }
}

same_oneof! {
    ExternalsCommand = externals_command::Command in wire::ExternalsCommand.command {
        SetCatalogue { url },
        RegisterFolder(folder) as "register_folder",
        RemoveFolder { name } as "remove_folder",
        ConfigureFolder { name, accepts_late_writes } in externals_command::ConfigureFolder as "configure_folder",
        SetDefaultNetwork { name with empty_is_none } as "network",
    }
}

pub(super) fn faults(said: BTreeMap<String, String>) -> Result<Arc<FolderFaults>> {
    let fault = |(folder, fault): (String, String)| Ok((name("folders", &folder)?, fault.into()));
    said.into_iter().map(fault).collect::<Result<_>>().map(Arc::new)
}

/// Also takes the address of the index itself, which is what a browser shows.
pub(super) fn set_catalogue(url: &str) -> Command {
    let url = url.trim().trim_end_matches("/streams/v1/index.json").trim_end_matches('/');
    Command::Externals(ExternalsCommand::SetCatalogue { url: url.into() })
}

pub(super) fn set_default_network(name: String) -> Result<ExternalsCommand> {
    Ok(ExternalsCommand::SetDefaultNetwork { name: under("network", empty_is_none::read(name))? })
}

/// A folder that exists with the same place and access only gets the setting of `folder`.
pub(super) fn register_folder(folder: v1::Folder, state: &State) -> Result<Command> {
    let path = without_last_slash(&folder.path);
    let mount_point =
        if folder.mount_point.is_empty() { path.clone() } else { without_last_slash(&folder.mount_point) };
    let name = name("name", &folder.name)?;
    let existing = state.externals().folder(&name);
    let accepts_late_writes = folder.accept_late_writes.unwrap_or(existing.is_some_and(|it| it.accepts_late_writes));
    let folder = Folder { name: name.clone(), path, mount_point, read_only: folder.read_only, accepts_late_writes };
    let otherwise_equal = Folder { accepts_late_writes: !accepts_late_writes, ..folder.clone() };
    Ok(Command::Externals(match existing == Some(&otherwise_equal) {
        true => ExternalsCommand::ConfigureFolder { name, accepts_late_writes },
        false => ExternalsCommand::RegisterFolder(folder),
    }))
}

pub(super) fn update_folder(asked: v1::UpdateFolderRequest) -> Result<Command> {
    let accepts_late_writes = super::required("accept_late_writes", asked.accept_late_writes)?;
    let name = name("folder", &asked.folder)?;
    Ok(Command::Externals(ExternalsCommand::ConfigureFolder { name, accepts_late_writes }))
}

pub(super) fn mounts(state: &State, said: &[v1::FolderUse]) -> Result<Arc<[FolderUse]>> {
    let mount = |(place, it): (usize, &v1::FolderUse)| {
        let field = format!("folders[{place}].name");
        let folder = name(&field, &it.name)?;
        let unknown = || ConvertError::not_found(&field, format!("there is no folder {folder}"));
        state
            .externals()
            .folder(&folder)
            .ok_or_else(|| unknown().hint("`quoratectl folder list` shows the folders"))?;
        Ok(FolderUse { folder, path: without_last_slash(&it.path), read_only: it.read_only })
    };
    said.iter().enumerate().map(mount).collect()
}

fn without_last_slash(path: &str) -> Arc<str> {
    Some(path.trim_end_matches('/')).filter(|it| !it.is_empty()).unwrap_or(path).into()
}

pub(super) fn shown_mount(mount: &FolderUse) -> v1::FolderUse {
    v1::FolderUse { name: mount.folder.to_string(), path: mount.path.to_string(), read_only: mount.read_only }
}

/// Returns a folder as a manifest has it.
pub fn folder_spec(folder: &Folder) -> v1::Folder {
    v1::Folder {
        name: folder.name.to_string(),
        path: folder.path.to_string(),
        mount_point: if folder.mount_point == folder.path { String::new() } else { folder.mount_point.to_string() },
        read_only: folder.read_only,
        accept_late_writes: folder.accepts_late_writes.then_some(true),
        ..v1::Folder::default()
    }
}

/// Returns all folders, with the findings of the nodes.
pub fn folders(state: &State) -> Vec<v1::Folder> {
    let mut uses: BTreeMap<&cluster::Name, u64> = BTreeMap::new();
    for mount in state.containers().flat_map(|container| container.spec.folders.iter()) {
        *uses.entry(&mount.folder).or_default() += 1;
    }
    let shown = |folder: &Folder| {
        let found = state.nodes().filter(|node| node.up().is_some()).filter_map(|node| {
            let fault = state.node_report(node.id)?.report.folders.get(&folder.name)?;
            Some(v1::FolderFinding { node: node.name.to_string(), fault: fault.to_string() })
        });
        let mut findings: Vec<_> = found.collect();
        findings.sort_unstable_by(|one, other| one.node.cmp(&other.node));
        v1::Folder { findings, containers: uses.get(&folder.name).copied().unwrap_or(0), ..folder_spec(folder) }
    };
    state.externals().folders.iter().map(shown).collect()
}
