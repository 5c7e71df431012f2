//! Restores one container, one of its files, or one shared disk.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use backup_history::{Series, cluster_plan, short};
use clap::Args;
use proto::v1::restore_backup_request::Into;
use proto::v1::{self, BackupKind};
use tonic::Code;

use super::rebuild::{Files, Rebuild, opened};
use super::{On, Which, called, choose, find, latest, runs};
use crate::client::Failure;
use crate::commands::container::snapshots::{until_done, until_filled};
use crate::commands::container::{replacing, rescue};
use crate::errors::CliError;
use crate::session::{Session, UNLIMITED, Wait};

#[derive(Args)]
#[command(
    after_help = "A container that exists must be stopped, and keeps its definition and its shared disks. The files \
    that a restore replaces are kept as a snapshot for three days. A container that is gone is created again, with its \
    templates, networks, group and shared disks.\n\n\
    Example: quoratectl backup restore web --path /etc/nginx --to /root/nginx-old"
)]
pub struct Restore {
    /// Name of the container. For one that is gone, the name that it had when it was saved
    container: String,
    #[command(flatten)]
    which: Which,
    /// Name of a new container that gets the files. While the original exists, the new one gets other addresses, and no
    /// ports, group, services, shared disks or writable folders
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Storage for a new container [default: the one that it had]
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// Give a new container no networks
    #[arg(long)]
    no_network: bool,
    /// Restore only this file or directory, into the container, running or stopped
    #[arg(long, value_name = "PATH", conflicts_with_all = ["new_name", "storage", "no_network"])]
    path: Option<String>,
    /// With --path: destination path, or destination directory if it ends with a slash [default: the same]
    #[arg(long, value_name = "PATH", requires = "path")]
    to: Option<String>,
    /// With --path: the container that gets it [default: the same]
    #[arg(long, value_name = "NAME", requires = "path")]
    into: Option<String>,
    /// With --path: replace what is there, except the files that the backup excludes
    #[arg(long, requires = "path")]
    replace: bool,
    #[command(flatten)]
    on: On,
    #[command(flatten)]
    options: replacing::Options,
}

#[derive(Args)]
pub struct RestoreDisk {
    /// Name that the disk had when it was saved
    disk: String,
    #[command(flatten)]
    which: Which,
    /// Name of the disk that gets the files; it is created if it is missing [default: the same]
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Storage for a new disk [default: the one that it had]
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// Print what would happen, and change nothing
    #[arg(long, alias = "dry-run")]
    plan: bool,
    #[command(flatten)]
    on: On,
    #[command(flatten)]
    wait: Wait,
}

/// Returns `None` for an object that does not exist.
fn unless_missing<T>(answer: Result<T, Failure>) -> Result<Option<T>> {
    match answer {
        Err(failure) if failure.problem().code == Code::NotFound => Ok(None),
        answer => Ok(Some(answer?)),
    }
}

async fn read(session: &Session, container: &str) -> Result<v1::Container, Failure> {
    let request = v1::GetContainerRequest { container: container.to_owned(), ..Default::default() };
    Ok(session.client.ask(request).await?.container.unwrap_or_default())
}

pub async fn container(session: &Session, asked: Restore) -> Result<()> {
    // The steps below may differ from one try to the next, so `--request-id` is kept for the restore itself.
    let request_id = session.client.request_id();
    let found = choose(
        session,
        &asked.on.target,
        BackupKind::Container,
        &asked.container,
        &asked.which,
        super::Purpose::Restore,
    )
    .await?;
    let (backup, target, saved_name) = (found.backup.unwrap_or_default(), found.target, asked.container);
    // Members and agents of 0.4.0 do not tell whose backup it is.
    let is_own = backup.subject_id.is_empty() || backup.current_name == saved_name || saved_name.starts_with('@');
    let ensure_own = |has_files: bool| {
        let whose = match found.foreign {
            true => format!("another cluster's {saved_name}; this cluster has made none"),
            false => format!("another container that was called {saved_name}; this one has none"),
        };
        let next = format!("to replace files by it all the same, give --backup {}", short(&backup.id));
        let is_doubtful = asked.which.backup.is_empty() && (found.foreign || !is_own && has_files);
        if is_doubtful {
            Err(CliError::refused(format!("{} is that of {whose}", called(&backup)), next))
        } else {
            Ok(())
        }
    };
    if let Some(path) = asked.path {
        if asked.replace {
            ensure_own(asked.into.is_none())?;
        }
        let (container, to) = (asked.into.unwrap_or(saved_name.clone()), asked.to.unwrap_or_default());
        let (source, options) = (called(&backup), asked.options);
        let (doing, place) =
            (format!("restore {path} from {source}"), if to.is_empty() { path.clone() } else { to.clone() });
        let request = v1::RestoreFilesRequest {
            request_id,
            target,
            backup: backup.id,
            container: container.clone(),
            path,
            to,
            replace: asked.replace,
        };
        let restore = async {
            let restored = runs::order(session, request, &doing, options.wait).await;
            if options.wait.or(true) {
                rescue::until_closed(session, &container).await;
            }
            restored
        };
        if !options.plan && !options.restart {
            return replacing::interruptible(&replacing::goes_on(&place), restore).await;
        }
        let container = &read(session, &container).await.with_context(|| format!("read {container}"))?;
        let notes = excluded(found.definition.as_ref()).map(|paths| format!("excluded files would stay: {paths}"));
        let steps = replacing::Restore { container, source: &source, path: Some(&place), replaces: asked.replace };
        return steps.run((session, options), notes.as_slice(), restore).await.map(drop);
    }
    let present = unless_missing(read(session, &saved_name).await).with_context(|| format!("read {saved_name}"))?;
    let (exists, is_renamed) = (present.is_some(), present.is_none() && !backup.current_name.is_empty());
    let name = asked.new_name.clone().unwrap_or(saved_name.clone());
    if is_renamed && asked.new_name.is_none() {
        let now = &backup.current_name;
        let next = format!("`quoratectl backup restore {now}` replaces its files, and --as NAME makes a copy");
        bail!(CliError::refused(format!("{saved_name} is now called {now}"), next));
    }
    let (is_in_place, mut notes, mut whole) = (exists && name == saved_name, Vec::new(), Ok(()));
    let is_original = if is_in_place { is_own } else { name == saved_name && !is_renamed };
    let origin =
        if is_original && !backup.subject_id.is_empty() { Series::of(&backup).origin() } else { String::new() };
    let copy = !is_in_place && !is_original;
    let excluded = excluded(found.definition.as_ref());
    notes.extend(
        excluded.map(|paths| format!("the backup excludes {paths}, so {name} has there only what its templates have")),
    );
    let into = if is_in_place {
        if asked.storage.is_some() || asked.no_network {
            bail!(CliError::usage(format!("{name} exists and keeps its definition; name a new container with --as")));
        }
        ensure_own(present.as_ref().is_some_and(|it| it.epoch > 0))?;
        notes.extend(
            backup.disks.iter().map(|disk| {
                format!("disk {disk} is left as it is; `quoratectl backup restore-disk {disk}` restores it")
            }),
        );
        Into::Container(name.clone())
    } else if asked.options.restart {
        bail!(CliError::usage(format!("{name} would be a new container, and --restart is for one that exists")));
    } else if asked.options.plan {
        if crate::commands::container::get(session, &name).await.is_ok() {
            bail!(CliError::refused(format!("there is a container {name} already"), "give another name with --as"));
        }
        if let Some(storage) = asked.storage.clone() {
            session.client.ask(v1::GetStorageRequest { storage, ..Default::default() }).await?;
        }
        let storage = asked.storage.unwrap_or(opened(found.definition.as_ref())?.1.storage);
        let step = format!("{name} would be created on storage {storage} from {}, and stay stopped", called(&backup));
        replacing::print_plan(session, &[vec![step], notes].concat());
        return Ok(());
    } else {
        let (saved, mut spec) = opened(found.definition.as_ref())?;
        spec.name.clone_from(&name);
        if exists || is_renamed {
            separate(&mut spec);
        }
        if asked.no_network {
            (spec.networks, spec.services, spec.ports) = Default::default();
        }
        let mut rebuild = Rebuild::new(session, asked.storage).await?;
        // A service answers at its address at once, and another cluster may still have that.
        for part in spec
            .services
            .extract_if(.., |part| !rebuild.here.services.iter().any(|it| it.name == part.name))
            .collect::<Vec<_>>()
        {
            rebuild.note(format!("{name} is no longer a backend of service {}, which does not exist here", part.name));
            rebuild.missing.insert(format!("service {}", part.name));
        }
        for part in spec.disks.extract_if(.., |part| found.replaced_disks.contains(&part.name)).collect::<Vec<_>>() {
            let disk = part.name;
            rebuild.note(format!(
                "{name} is not a member of disk {disk}, which is not known to be the disk that it had; \
                 `quoratectl backup list {disk}` shows the backups of both"
            ));
            rebuild.missing.insert(format!("disk {disk}"));
        }
        let is_filled = |name: &String| rebuild.here.disks.iter().any(|it| it.name == *name && !it.untouched);
        let (mut backups, definition) = (BTreeMap::new(), found.definition.unwrap_or_default());
        if !found.foreign && !spec.after.is_empty() {
            let all =
                session.client.ask_all(v1::ListContainersRequest::default()).await.context("list the containers")?;
            let names: BTreeMap<_, _> =
                all.containers.into_iter().map(|it| (it.id, it.spec.unwrap_or_default().name)).collect();
            spec.after = cluster_plan::renamed(&definition, &spec.after, |id| names.get(id));
        }
        if !spec.disks.iter().all(|it| is_filled(&it.name)) {
            let listed = latest(session, &target, asked.which.at).await?;
            for name in spec.disks.iter().map(|it| &it.name).filter(|name| !is_filled(name)) {
                // A backup that the user has named has its disks as of the same moment.
                let named = Some(&backup).filter(|it| !asked.which.backup.is_empty() && it.disks.contains(name));
                let newest = named.or(cluster_plan::newest_of_disk(&definition, name, &listed));
                let newest = unless_namesake(session, &target, newest, (&definition, name)).await?;
                backups.extend(newest.map(|it| (name.clone(), it.clone())));
            }
        }
        let spec = rebuild.container(&saved, spec, &Files::Backups { target: &target, backups: &backups }).await?;
        whole = rebuild.ensure_whole();
        notes.extend(rebuild.notes);
        Into::Spec(spec)
    };
    let source = called(&backup);
    let request = v1::RestoreBackupRequest {
        request_id,
        target,
        backup: backup.id,
        bytes: backup.bytes,
        into: Some(into),
        origin,
        copy,
    };
    let (options, before) = (asked.options, present.filter(|_| is_in_place));
    let lines: String = notes.iter().map(|note| format!("{note}\n")).collect();
    let restore = async {
        let reply = session.client.ask(request).await.with_context(|| format!("restore {name}"))?;
        if !options.wait.or(true) {
            let text = format!("{lines}{name} gets the files of {source}{}", session.revision_note(reply.revision));
            session.print("CreateContainerReply", &reply, || text);
            return Ok(None);
        }
        match is_in_place {
            true => until_done(session, &name, "restoring a backup", reply.revision, UNLIMITED).await.map(Some),
            false => until_filled(session, &reply, &name, &source, UNLIMITED).await.map(Some),
        }
    };
    let restored = match &before {
        Some(container) => {
            let steps = replacing::Restore { container, source: &source, path: None, replaces: true };
            steps.run((session, options), &notes, restore).await?.flatten()
        }
        None => replacing::interruptible(&replacing::goes_on(&name), restore).await?,
    };
    if let Some(restored) = restored {
        let next = match before.as_ref().is_some_and(|it| options.restart && it.desired() == v1::DesiredState::Running)
        {
            true => ", and runs again".to_owned(),
            false => format!("; `quoratectl container start {name}` starts it"),
        };
        let undo = before.map(|before| replacing::way_back(&before, &restored)).unwrap_or_default();
        session.print("Container", &restored, || format!("{lines}{name} has the files of {source}{next}{undo}"));
    }
    whole
}

/// Returns the paths that the backup of a container leaves out, if there are any.
fn excluded(saved: Option<&v1::SavedDefinition>) -> Option<String> {
    let (_, spec) = opened(saved).ok()?;
    Some(spec.backup?.exclude.join(", ")).filter(|paths| !paths.is_empty())
}

/// Returns `backup`, unless it holds another disk than the one that `saved` calls `name`. Only the definition in a
/// backup of 0.4.0 tells that.
pub(super) async fn unless_namesake<'b>(
    session: &Session,
    target: &str,
    backup: Option<&'b v1::Backup>,
    (saved, name): (&v1::SavedDefinition, &String),
) -> Result<Option<&'b v1::Backup>> {
    let Some(unsure) =
        backup.filter(|it| !it.disk_ids.contains_key(name) && !cluster_plan::has_filled(saved, name, it))
    else {
        return Ok(backup);
    };
    let own = find(session, target, BackupKind::Unspecified, "", &unsure.id).await?.definition.unwrap_or_default();
    Ok(backup.filter(|_| own.disk_ids.get(name) == saved.disk_ids.get(name)))
}

/// Takes from a copy everything that its original holds, or takes part in.
pub(super) fn separate(spec: &mut v1::ContainerSpec) {
    spec.networks.iter_mut().for_each(|network| (network.address, network.mac, network.client_id) = Default::default());
    spec.folders.retain(|it| it.read_only);
    (spec.ports, spec.services, spec.disks, spec.group, spec.after, spec.is_optional) = Default::default();
}

pub async fn disk(session: &Session, asked: RestoreDisk) -> Result<()> {
    let request_id = session.client.request_id();
    let found =
        choose(session, &asked.on.target, BackupKind::Disk, &asked.disk, &asked.which, super::Purpose::Restore).await?;
    if let Some(paths) = excluded(found.definition.as_ref()) {
        eprintln!("note: the disk was saved with a container whose backups exclude {paths}");
    }
    let name = asked.new_name.unwrap_or(asked.disk.clone());
    let request = v1::GetDiskRequest { disk: name.clone(), ..Default::default() };
    let own = unless_missing(session.client.ask(request).await).with_context(|| format!("read disk {name}"))?;
    if asked.plan {
        let source = called(&found.backup.unwrap_or_default());
        let step = match own.and_then(|it| it.disk) {
            None => format!("disk {name} would be created from {source}"),
            Some(own) if own.untouched => format!("disk {name} is empty, and would get the files of {source}"),
            Some(_) => format!("disk {name} would keep its files, and get {source} as a snapshot"),
        };
        replacing::print_plan(session, &[step]);
        return Ok(());
    }
    if own.is_none() {
        let saved = found.definition.and_then(|it| it.manifest).unwrap_or_default();
        let old = saved.disks.iter().find(|it| it.name == asked.disk).cloned().unwrap_or_default();
        if old.storage.is_empty() {
            let next = format!("create a disk that is large enough with `quoratectl disk add {name}`, and repeat this");
            bail!(CliError::refused(format!("disk {} was a device", asked.disk), next));
        }
        let mut rebuild = Rebuild::new(session, asked.storage).await?;
        let storage = rebuild.storage(&saved, &old.storage).await?;
        rebuild.create(crate::manifest::What::Disk(v1::Disk { name: name.clone(), storage, ..old })).await?;
    }
    let backup = found.backup.unwrap_or_default();
    let doing = format!("restore disk {name} from {}", called(&backup));
    let (target, backup, saved_disk) = (found.target, backup.id, asked.disk);
    let goes_on = replacing::goes_on(&format!("disk {name}"));
    let request = v1::FillDiskRequest { request_id, target, disk: name, backup, saved_disk, ..Default::default() };
    replacing::interruptible(&goes_on, runs::order(session, request, &doing, asked.wait)).await
}
