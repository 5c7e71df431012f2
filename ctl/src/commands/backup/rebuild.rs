//! Creates what a saved definition names and this cluster lacks. Objects that exist are left as they are, so every
//! restore and adoption can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt as _, stream};
use proto::v1;
use serde_json::json;

use super::runs;
use crate::commands::encryption::Encryption;
use crate::commands::{apply, storage_facts};
use crate::errors::CliError;
use crate::manifest::What;
use crate::output::{self, count, table};
use crate::progress::{Progress, SOON};
use crate::session::Session;

/// Maximum number of containers that are read or restored at the same time.
pub const AT_ONCE: usize = 4;

pub struct Rebuild<'s> {
    session: &'s Session,
    /// The objects of this cluster, without its containers.
    pub here: v1::Manifest,
    /// The storage that takes the place of every saved one.
    pub storage: Option<String>,
    /// The names that saved storages have here.
    pub storages: BTreeMap<String, String>,
    /// The objects that were created, and those that could not be kept.
    pub notes: Vec<String>,
    /// The things that have not come back, such as `disk data`.
    pub missing: BTreeSet<String>,
    /// The containers and groups none of whose possible owners is here. They stay stopped, or they could run anywhere.
    unconfined: BTreeSet<String>,
    /// New folders are read-only, because the cluster that they belong to may still use them.
    pub is_rehearsal: bool,
}

/// The place where a new disk gets its files.
pub enum Files<'a> {
    /// These backups, by the name of the disk.
    Backups { target: &'a str, backups: &'a BTreeMap<String, v1::Backup> },
    /// The ids of the images that another cluster has left, and on a mirror their copies, by the name of the disk.
    Orphans { ids: &'a BTreeMap<String, u64>, copies: &'a BTreeMap<String, v1::OrphanCopy> },
}

impl<'s> Rebuild<'s> {
    pub async fn new(session: &'s Session, storage: Option<String>) -> Result<Rebuild<'s>> {
        let here = apply::current(session, |kind| kind != "container", false, false).await?;
        if let Some(name) = storage.as_ref().filter(|name| !here.storages.iter().any(|it| it.name == **name)) {
            bail!(CliError::missing(format!("there is no storage {name}"), "`quoratectl storage list` shows them"));
        }
        let (storages, notes, missing) = Default::default();
        Ok(Rebuild {
            session,
            here,
            storage,
            storages,
            notes,
            missing,
            unconfined: BTreeSet::new(),
            is_rehearsal: false,
        })
    }

    pub fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Errs if something has not come back.
    pub fn ensure_whole(&self) -> Result<()> {
        let missing: Vec<&str> = self.missing.iter().map(String::as_str).collect();
        ensure!(
            missing.is_empty(),
            "the restore is incomplete, because this did not come back: {}",
            missing.join(", ")
        );
        Ok(())
    }

    pub async fn create(&mut self, what: What) -> Result<()> {
        let called = format!("{} {}", what.kind(), what.name());
        apply::make(self.session, what, 0, false).await.with_context(|| format!("create {called}"))?;
        self.note(format!("{called} is created"));
        Ok(())
    }

    /// Returns the name that the storage `name` of `saved` has here.
    pub async fn storage(&mut self, saved: &v1::Manifest, name: &str) -> Result<String> {
        let mut old = saved.storages.iter().find(|it| it.name == name).cloned().unwrap_or_default();
        let same_name = self.here.storages.iter().find(|it| it.name == name);
        let same_place = self.here.storages.iter().find(|it| storage_facts::place(it) == storage_facts::place(&old));
        let found = same_name.or(same_place).map(|it| &it.name);
        if let Some(found) = self.storages.get(name).or(self.storage.as_ref()).or(found) {
            return Ok(found.clone());
        }
        // They were those of the old site.
        if let Some(networks) = old.settings.as_mut().and_then(|it| it.networks.take()) {
            let subnets = networks.subnets.join(",");
            self.note(format!(
                "storage {name} had its own link; `storage set {name} --network {subnets}` sets it again"
            ));
        }
        let request = v1::RegisterStorageRequest { storage: Some(old.clone()), probe: true, ..Default::default() };
        let doing = format!(
            "register storage {name} at {} again; mount it on the nodes, run `storage add` first, or name another with \
             --storage",
            storage_facts::place(&old).1
        );
        let wanted = old.settings.as_ref().map(Encryption::of).unwrap_or_default();
        wanted.order(self.session, name, request, &doing).await?;
        self.note(format!("storage {name} is created"));
        self.here.storages.push(old);
        Ok(name.to_owned())
    }

    /// Returns the nodes that must be asked to see all of a storage: each for a local one, else any, which is `""`.
    pub fn nodes_that_see(&self, storage: &str) -> Vec<String> {
        let is_local = |it: &v1::Storage| it.name == storage && matches!(it.kind, Some(v1::storage::Kind::Local(_)));
        match self.here.storages.iter().any(is_local) {
            true => self.here.nodes.iter().map(|node| node.name.clone()).collect(),
            false => vec![String::new()],
        }
    }

    /// Returns the name that a template with the same files has here.
    pub async fn template(&mut self, saved: &v1::Template) -> Result<String> {
        let same = || {
            self.here
                .templates
                .iter()
                .filter(|it| (&it.digest, &it.path, it.kind) == (&saved.digest, &saved.path, saved.kind))
        };
        // The same files may be registered with another command or environment.
        let is_equal = |it: &&v1::Template| {
            (&it.command, &it.environment, &it.working_dir) == (&saved.command, &saved.environment, &saved.working_dir)
                && (&it.user, &it.stop_signal) == (&saved.user, &saved.stop_signal)
        };
        if let Some(found) = same().find(|it| it.name == saved.name).or(same().find(is_equal)) {
            return Ok(found.name.clone());
        }
        let stem = &saved.name[..saved.name.floor_char_boundary(50)];
        let names = std::iter::once(saved.name.clone()).chain((2..).map(|number| format!("{stem}-{number}")));
        let mut free = names.filter(|name| !self.here.templates.iter().any(|it| it.name == *name));
        let template = v1::Template { name: free.next().expect("there are endless names"), ..saved.clone() };
        self.create(What::Template(template.clone())).await?;
        self.here.templates.push(template.clone());
        Ok(template.name)
    }

    /// Creates the networks, folders, services and groups of `saved` that are `wanted`.
    pub async fn shared_objects(&mut self, saved: &v1::Manifest, wanted: impl Fn(&What) -> bool) -> Result<()> {
        let networks = saved.networks.iter().filter(|it| !self.here.networks.iter().any(|own| own.name == it.name));
        let services = saved.services.iter().filter(|it| !self.here.services.iter().any(|own| own.name == it.name));
        let groups = saved.groups.iter().filter(|it| !self.here.groups.iter().any(|own| own.name == it.name));
        let folders = saved.folders.iter().filter(|it| !self.here.folders.iter().any(|own| own.name == it.name));
        let missing = networks
            .cloned()
            .map(What::Network)
            .chain(folders.cloned().map(What::Folder))
            .chain(services.cloned().map(What::Service));
        for mut what in missing.chain(groups.cloned().map(What::Group)).filter(wanted).collect::<Vec<_>>() {
            if let What::Group(group) = &mut what {
                self.keep_known_nodes(&group.name, &mut group.possible_owners, &mut group.preferred_owners);
            }
            if let What::Folder(folder) = &mut what
                && self.is_rehearsal
            {
                folder.read_only = true;
                self.note(format!("folder {} is read-only in this rehearsal", folder.name));
            }
            self.create(what.clone()).await?;
            match what {
                What::Network(network) => self.here.networks.push(network),
                What::Folder(folder) => self.here.folders.push(folder),
                What::Service(service) => self.here.services.push(service),
                What::Group(group) => self.here.groups.push(group),
                _ => {}
            }
        }
        Ok(())
    }

    fn keep_known_nodes(&mut self, name: &str, possible: &mut Vec<String>, preferred: &mut Vec<v1::OwnerTier>) {
        let (mut unknown, was_limited) = (Vec::new(), !possible.is_empty());
        for nodes in preferred.iter_mut().map(|tier| &mut tier.nodes).chain([&mut *possible]) {
            unknown.extend(nodes.extract_if(.., |node| !self.here.nodes.iter().any(|it| it.name == *node)));
        }
        preferred.retain(|tier| !tier.nodes.is_empty());
        // An empty list allows every node.
        if was_limited && possible.is_empty() {
            self.missing.insert(format!("the possible owners of {name}"));
            self.unconfined.insert(name.to_owned());
        }
        unknown.sort();
        unknown.dedup();
        if !unknown.is_empty() {
            self.note(format!(
                "{name} no longer has the owners {}, which are not nodes of this cluster",
                unknown.join(", ")
            ));
        }
    }

    /// Creates a disk, and gives it its files unless it has some. Until it has them, no member gets it.
    pub async fn disk(&mut self, saved: &v1::Manifest, disk: &v1::Disk, files: &Files<'_>) -> Result<()> {
        let name = &disk.name;
        let (is_new, is_empty) = (!self.here.disks.iter().any(|it| it.name == *name), self.lacks_files_of(name));
        if is_new {
            let storage =
                if disk.storage.is_empty() { String::new() } else { self.storage(saved, &disk.storage).await? };
            self.create(What::Disk(v1::Disk { storage, ..disk.clone() })).await?;
            self.here.disks.push(v1::Disk { untouched: true, ..disk.clone() });
        }
        if is_new && disk.storage.is_empty() {
            self.note(format!("disk {name} is the device {}, which is left as it is", disk.device));
        }
        if !is_empty || disk.storage.is_empty() {
            return Ok(());
        }
        let note = self.fill(disk, files).await?;
        self.here.disks.iter_mut().filter(|it| it.name == *name).for_each(|it| it.untouched = false);
        self.note(note);
        Ok(())
    }

    /// Whether this cluster has no such disk, or an empty image for it.
    pub fn lacks_files_of(&self, disk: &str) -> bool {
        self.here.disks.iter().find(|it| it.name == disk).is_none_or(|own| own.untouched && !own.storage.is_empty())
    }

    /// Gives an empty disk its files, and returns the result in words. `disk` may be older than its first files.
    async fn fill(&mut self, disk: &v1::Disk, files: &Files<'_>) -> Result<String> {
        let (name, session) = (&disk.name, self.session);
        let kept_free = format!("disk {name} is empty; no member gets it before `quoratectl disk move {name}`");
        let mut request = v1::FillDiskRequest { disk: name.clone(), ..Default::default() };
        let source = match files {
            Files::Orphans { ids, copies } => {
                request.copy = copies.get(name).cloned();
                (request.orphan, request.old_cluster_is_off) = (ids.get(name).copied().unwrap_or(0), true);
                "the old cluster".to_owned()
            }
            Files::Backups { target, backups } => {
                let Some(backup) = backups.get(name) else {
                    session
                        .order(v1::FreeDiskRequest { disk: name.clone(), ..Default::default() }, "keep it free")
                        .await?;
                    self.missing.extend((!disk.untouched).then(|| format!("disk {name}")));
                    return Ok(format!(
                        "{kept_free}. {}",
                        if disk.untouched { "It was never used" } else { "It has no backup" }
                    ));
                };
                if let Err(flaw) = super::ensure_sound(backup, &format!("backup restore-disk {name}")) {
                    let request = v1::FreeDiskRequest { disk: name.clone(), ..Default::default() };
                    session.order(request, "keep it free").await?;
                    self.missing.insert(format!("disk {name}"));
                    return Ok(format!("{kept_free}: {flaw}"));
                }
                (request.target, request.backup) = ((*target).to_owned(), backup.id.clone());
                super::called(backup)
            }
        };
        let fill = async {
            let change = session.order(request, &format!("restore disk {name}")).await?;
            runs::ensure_done(&runs::until_ended(session, change.revision).await?)
        };
        match fill.await {
            Err(error) if disk.untouched && matches!(files, Files::Orphans { .. }) => {
                Ok(format!("{kept_free}: {error}"))
            }
            ended => ended.map(|()| format!("disk {name} has the files of {source}")),
        }
    }

    /// Creates everything that `spec` names, and returns it with the names that these objects have here.
    pub async fn container(
        &mut self,
        saved: &v1::Manifest,
        mut spec: v1::ContainerSpec,
        files: &Files<'_>,
    ) -> Result<v1::ContainerSpec> {
        spec.storage = self.storage(saved, &spec.storage).await?;
        let kind = self.here.storages.iter().find(|it| it.name == spec.storage).and_then(|it| it.kind.as_ref());
        if spec.disk_bytes > 0 && !takes_size(kind, spec.privileges()) {
            spec.disk_bytes = 0;
            self.note(format!("{} has no size limit any more, because storage {} sets none", spec.name, spec.storage));
        }
        for name in std::iter::once(&mut spec.template).chain(&mut spec.application_templates) {
            if let Some(template) = saved.templates.iter().find(|it| it.name == *name) {
                *name = self.template(template).await?;
            }
        }
        let is_named = |what: &What| match what {
            What::Network(network) => spec.networks.iter().any(|it| it.network == network.name),
            What::Folder(folder) => spec.folders.iter().any(|it| it.name == folder.name),
            What::Service(service) => spec.services.iter().any(|it| it.name == service.name),
            other => spec.group == other.name(),
        };
        self.shared_objects(saved, is_named).await?;
        for disk in saved.disks.iter().filter(|disk| spec.disks.iter().any(|it| it.name == disk.name)) {
            self.disk(saved, disk, files).await?;
        }
        self.keep_known_nodes(&spec.name, &mut spec.possible_owners, &mut spec.preferred_owners);
        if self.unconfined.contains(&spec.group) {
            self.unconfined.insert(spec.name.clone());
        }
        Ok(spec)
    }
}

/// Returns the manifest of a definition and the container in it.
pub fn opened(saved: Option<&v1::SavedDefinition>) -> Result<(v1::Manifest, v1::ContainerSpec)> {
    let manifest = saved.and_then(|it| it.manifest.clone()).unwrap_or_default();
    let spec = manifest.containers.first().cloned().context("it holds no definition of a container")?;
    Ok((manifest, spec))
}

/// One container of a cluster that is restored or adopted.
pub struct Item {
    pub name: String,
    /// The source of its files, in words.
    pub source: String,
    pub starts: bool,
    /// Its outcome.
    pub result: Result<String>,
}

/// Returns the containers of this cluster by name. Waits for the restores of an earlier command.
pub async fn existing(session: &Session) -> Result<BTreeMap<String, v1::Container>> {
    let mut progress = None;
    loop {
        let listed =
            session.client.ask_all(v1::ListContainersRequest::default()).await.context("list the containers")?;
        if !listed.containers.iter().any(|it| it.state() == v1::ContainerState::Busy) {
            return Ok(listed
                .containers
                .into_iter()
                .map(|it| (it.spec.clone().unwrap_or_default().name, it))
                .collect());
        }
        progress.get_or_insert_with(|| Progress::new(session.format, "waiting until no container is busy"));
        tokio::time::sleep(SOON).await;
    }
}

/// Starts the containers that should run.
pub async fn start(session: &Session, items: &mut [Item], rebuild: &Rebuild<'_>) {
    let start = async |item: &mut Item| {
        let request = v1::StartContainerRequest { container: item.name.clone(), ..Default::default() };
        let started = session.order(request, "it has its files, but was not started").await;
        item.result = started.map(|_| "being started".to_owned());
    };
    let due =
        items.iter_mut().filter(|item| item.starts && item.result.is_ok() && !rebuild.unconfined.contains(&item.name));
    stream::iter(due).for_each_concurrent(AT_ONCE, start).await;
}

/// Whether a volume can have a size there. On NFS a system gets an image, which its files must fit into.
fn takes_size(kind: Option<&v1::storage::Kind>, privileges: v1::Privileges) -> bool {
    privileges == v1::Privileges::System
        || !matches!(kind, Some(v1::storage::Kind::Directory(_) | v1::storage::Kind::Local(_)))
}

/// Prints the results. Errs if anything has failed or is missing.
pub fn finish(session: &Session, items: &[Item], rebuild: &Rebuild<'_>) -> Result<()> {
    report(session, items, &rebuild.notes);
    let failed = items.iter().filter(|item| item.result.is_err()).count();
    if failed > 0 {
        bail!("{failed} of {} failed; remove the cause and repeat the command", count(items.len() as u32, "container"));
    }
    rebuild.ensure_whole()
}

pub fn report(session: &Session, items: &[Item], notes: &[String]) {
    let result = |item: &Item| item.result.as_ref().map_or_else(|error| format!("failed: {error:#}"), Clone::clone);
    let programs = || {
        let one = |it: &Item| json!({ "name": it.name, "source": it.source, "result": result(it), "failed": it.result.is_err() });
        json!({ "containers": items.iter().map(one).collect::<Vec<_>>(), "notes": notes })
    };
    output::answer(session.format, programs, || {
        let rows = items.iter().map(|item| vec![item.name.clone(), item.source.clone(), result(item)]);
        notes.iter().map(|note| format!("{note}\n")).collect::<String>()
            + &table(&["container", "from", "result"], rows)
    });
}

/// Returns the refusal of a command that lacks `--old-cluster-is-off`.
pub fn unconfirmed() -> CliError {
    CliError::refused(
        "nothing was changed: if a machine of the old cluster still runs, or comes back, containers run twice",
        "switch off all its machines permanently, then repeat the command with --old-cluster-is-off",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_system_keeps_its_size_on_a_directory() {
        let directory = v1::storage::Kind::Directory(Default::default());
        assert!(takes_size(Some(&directory), v1::Privileges::System));
        assert!(!takes_size(Some(&directory), v1::Privileges::Program));
        assert!(takes_size(Some(&v1::storage::Kind::Loop(Default::default())), v1::Privileges::Program));
    }
}
