//! `get`: prints objects as the manifest that would create them.

use anyhow::{Context, Result};
use clap::Args;
use proto::{Problem, v1};
use tonic::Code;

use super::selection::{Selected, selected};
use crate::client::Failure;
use crate::errors::CliError;
use crate::manifest;
use crate::session::Session;

#[derive(Args)]
#[command(after_help = "Example: quoratectl get container web > web.yaml")]
pub struct Get {
    /// Objects to print: a kind (`containers`), an object (`container web` or `containers/web`), or several of these.
    /// Kinds are storages, templates, networks, folders, services, disks, nodes, groups, backup-targets and containers [default:
    /// all but nodes]
    #[arg(value_name = "KIND [NAME]")]
    objects: Vec<String>,
    /// Use short keys, such as memory and cpu, and leave out defaults
    #[arg(long)]
    short: bool,
    /// Read the local state of one member, which may be outdated; works without a majority
    #[arg(long)]
    stale: bool,
}

pub async fn get(session: &Session, asked: &Get) -> Result<()> {
    let objects = selected(&asked.objects)?;
    let whole = objects.is_empty();
    let wanted = |kind: &str| whole && kind != "node" || objects.iter().any(|it| it.kind == kind);
    let manifest = narrowed(current(session, wanted, whole, asked.stale).await?, &objects)?;
    session.print("Manifest", &manifest, || {
        if asked.short { manifest::write_short(&manifest) } else { manifest::write(&manifest) }
    });
    Ok(())
}

/// Returns the objects of the `wanted` kinds. With `whole`, kinds that older members do not know are left out.
pub async fn current(
    session: &Session,
    wanted: impl Fn(&str) -> bool,
    whole: bool,
    stale: bool,
) -> Result<v1::Manifest> {
    let mut manifest = v1::Manifest::default();
    if wanted("storage") {
        let request = v1::ListStoragesRequest { stale, ..v1::ListStoragesRequest::default() };
        manifest.storages = session.client.ask_all(request).await.context("list the storages")?.storages;
    }
    if wanted("template") {
        let request = v1::ListTemplatesRequest { stale, ..v1::ListTemplatesRequest::default() };
        manifest.templates = session.client.ask_all(request).await.context("list the templates")?.templates;
    }
    if wanted("network") {
        let request = v1::ListNetworksRequest { stale, ..v1::ListNetworksRequest::default() };
        manifest.networks = session.client.ask_all(request).await.context("list the networks")?.networks;
    }
    if wanted("service") {
        let request = v1::ListServicesRequest { stale, ..v1::ListServicesRequest::default() };
        manifest.services = match session.client.ask_all(request).await {
            // Members of an older version have none.
            Err(failure) if whole && failure.problem().code == tonic::Code::Unimplemented => Vec::new(),
            listed => listed.context("list the services")?.services,
        };
    }
    if wanted("disk") {
        manifest.disks = match session.client.ask_all(v1::ListDisksRequest { stale, ..Default::default() }).await {
            Err(failure) if whole && failure.problem().code == tonic::Code::Unimplemented => Vec::new(),
            listed => listed.context("list the disks")?.disks,
        };
    }
    if wanted("folder") {
        manifest.folders = match session.client.ask(v1::ListFoldersRequest { stale, ..Default::default() }).await {
            Err(failure) if failure.problem().code == Code::Unimplemented => Vec::new(),
            listed => listed.context("list the folders")?.folders,
        };
    }
    if wanted("node") {
        let request = v1::ListNodesRequest { stale, ..v1::ListNodesRequest::default() };
        let nodes = session.client.ask_all(request).await.context("list the nodes")?.nodes;
        manifest.nodes = nodes.into_iter().map(|node| v1::NodeSpec { name: node.name, role: node.role }).collect();
    }
    if wanted("container") {
        let request = v1::ListContainersRequest { stale, ..v1::ListContainersRequest::default() };
        let containers = session.client.ask_all(request).await.context("list the containers")?.containers;
        let is_to_stay = |container: &v1::Container| container.desired() != v1::DesiredState::Deleted;
        manifest.containers =
            containers.into_iter().filter(is_to_stay).filter_map(|container| container.spec).collect();
    }
    // Members from before groups existed cannot list them.
    if wanted("group") {
        match session.client.ask_all(v1::ListGroupsRequest { stale, ..Default::default() }).await {
            Err(Failure::Problem(Problem { code: Code::Unimplemented, .. })) if whole => {}
            listed => {
                manifest.groups =
                    listed.context("list the groups")?.groups.into_iter().filter_map(|it| it.spec).collect()
            }
        }
    }
    if wanted("backup-target") {
        let listed = session.client.ask(v1::ListBackupTargetsRequest { stale, ..Default::default() }).await;
        manifest.backup_targets = match listed {
            Err(failure) if whole && failure.problem().code == Code::Unimplemented => Vec::new(),
            listed => listed.context("list the backup targets")?.targets,
        };
    }
    Ok(manifest)
}

/// Keeps the selected objects, or all if none is selected. Errs if one of them is missing.
fn narrowed(mut manifest: v1::Manifest, objects: &[Selected]) -> Result<v1::Manifest> {
    let whole = objects.is_empty();
    for Selected { kind, name } in objects {
        let Some(name) = name else { continue };
        let there = match *kind {
            "storage" => manifest.storages.iter().any(|it| it.name == *name),
            "template" => manifest.templates.iter().any(|it| it.name == *name),
            "network" => manifest.networks.iter().any(|it| it.name == *name),
            "folder" => manifest.folders.iter().any(|it| it.name == *name),
            "service" => manifest.services.iter().any(|it| it.name == *name),
            "disk" => manifest.disks.iter().any(|it| it.name == *name),
            "node" => manifest.nodes.iter().any(|it| it.name == *name),
            "group" => manifest.groups.iter().any(|it| it.name == *name),
            "backup-target" => manifest.backup_targets.iter().any(|it| it.name == *name),
            _ => manifest.containers.iter().any(|it| it.name == *name),
        };
        if !there {
            let kind = kind.replace('-', " ");
            let next = format!("`quoratectl {kind} list` shows them");
            return Err(CliError::missing(format!("there is no {kind} {name}"), next).into());
        }
    }
    let is_meant = |kind: &str, name: &str| {
        let by_name = |it: &Selected| it.kind == kind && it.name.as_deref().is_none_or(|it| it == name);
        whole || objects.iter().any(by_name)
    };
    manifest.storages.retain(|it| is_meant("storage", &it.name));
    manifest.templates.retain(|it| is_meant("template", &it.name));
    manifest.networks.retain(|it| is_meant("network", &it.name));
    manifest.folders.retain(|it| is_meant("folder", &it.name));
    manifest.services.retain(|it| is_meant("service", &it.name));
    manifest.disks.retain(|it| is_meant("disk", &it.name));
    manifest.nodes.retain(|it| is_meant("node", &it.name));
    manifest.groups.retain(|it| is_meant("group", &it.name));
    manifest.backup_targets.retain(|it| is_meant("backup-target", &it.name));
    manifest.containers.retain(|it| is_meant("container", &it.name));
    Ok(manifest)
}
