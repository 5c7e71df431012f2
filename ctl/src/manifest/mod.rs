//! Reads manifests, in YAML or JSON, from any number of files and documents, and remembers the place of each object.
//! The fields come from the descriptors of the API: none is named here. Described in docs/manifests.

mod difference;
pub mod schema;
mod write;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result};
use prost_reflect::Kind;
use proto::v1;

use crate::errors::CliError;
use crate::text;
pub use difference::difference;
use proto::manifest::read::{self, Fault};
use proto::manifest::{MANIFEST, is_answered_only, is_bytes, is_millis, words, yaml};
pub use write::{write, write_short};

/// Extensions of the files that are read in a folder.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// Maximum number of errors that are printed.
const SHOWN: usize = 20;

/// One object of a manifest.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// File and line, as `web.yaml:12`.
    pub place: String,
    pub what: What,
}

/// In the order in which objects are created. They are deleted in the reverse order.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "most objects are containers")]
pub enum What {
    Storage(v1::Storage),
    Template(v1::Template),
    Network(v1::Network),
    Folder(v1::Folder),
    Service(v1::Service),
    Disk(v1::Disk),
    Node(v1::NodeSpec),
    Group(v1::GroupSpec),
    BackupTarget(v1::BackupTarget),
    Container(v1::ContainerSpec),
}

impl What {
    pub fn kind(&self) -> &'static str {
        match self {
            What::Storage(_) => "storage",
            What::Template(_) => "template",
            What::Network(_) => "network",
            What::Folder(_) => "folder",
            What::Service(_) => "service",
            What::Disk(_) => "disk",
            What::Node(_) => "node",
            What::Group(_) => "group",
            What::BackupTarget(_) => "backup target",
            What::Container(_) => "container",
        }
    }

    pub fn name(&self) -> &str {
        match self {
            What::Storage(storage) => &storage.name,
            What::Template(template) => &template.name,
            What::Network(network) => &network.name,
            What::Folder(folder) => &folder.name,
            What::Service(service) => &service.name,
            What::Disk(disk) => &disk.name,
            What::Node(node) => &node.name,
            What::Group(group) => &group.name,
            What::BackupTarget(target) => &target.name,
            What::Container(spec) => &spec.name,
        }
    }

    /// Returns the name of its message in the API.
    pub fn message(&self) -> &'static str {
        match self {
            What::Storage(_) => "quorate.v1.Storage",
            What::Template(_) => "quorate.v1.Template",
            What::Network(_) => "quorate.v1.Network",
            What::Folder(_) => "quorate.v1.Folder",
            What::Service(_) => "quorate.v1.Service",
            What::Disk(_) => "quorate.v1.Disk",
            What::Node(_) => "quorate.v1.NodeSpec",
            What::Group(_) => "quorate.v1.GroupSpec",
            What::BackupTarget(_) => "quorate.v1.BackupTarget",
            What::Container(_) => "quorate.v1.ContainerSpec",
        }
    }
}

/// Returns `objects` as one message.
pub fn message<'o>(objects: impl IntoIterator<Item = &'o Object>) -> v1::Manifest {
    let mut manifest = v1::Manifest::default();
    for object in objects {
        match object.what.clone() {
            What::Storage(storage) => manifest.storages.push(storage),
            What::Template(template) => manifest.templates.push(template),
            What::Network(network) => manifest.networks.push(network),
            What::Folder(folder) => manifest.folders.push(folder),
            What::Service(service) => manifest.services.push(service),
            What::Disk(disk) => manifest.disks.push(disk),
            What::Node(node) => manifest.nodes.push(node),
            What::Group(group) => manifest.groups.push(group),
            What::BackupTarget(target) => manifest.backup_targets.push(target),
            What::Container(spec) => manifest.containers.push(spec),
        }
    }
    manifest
}

/// Reads files, folders (the manifests directly in them, by name) and standard input (`-`). Returns the objects in the
/// order in which they are created.
pub fn load(paths: &[PathBuf]) -> Result<Vec<Object>> {
    let mut reading = Reading::default();
    for path in files(paths)? {
        reading.take(&path.display().to_string(), &text::read(&path)?)?;
    }
    reading.finish()
}

fn files(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let what = || format!("list {}", path.display());
        let entries = std::fs::read_dir(path).with_context(what)?.collect::<Result<Vec<_>, _>>().with_context(what)?;
        let is_manifest = |path: &PathBuf| {
            let extension = path.extension().and_then(|it| it.to_str()).unwrap_or_default().to_ascii_lowercase();
            // macOS keeps metadata in `._web.yaml` beside `web.yaml`.
            let is_note = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"._"));
            EXTENSIONS.contains(&&*extension) && !is_note && path.is_file()
        };
        let mut found: Vec<PathBuf> = entries.into_iter().map(|entry| entry.path()).filter(is_manifest).collect();
        if found.is_empty() {
            let text = format!("{} has no file that ends in .yaml, .yml or .json", path.display());
            return Err(CliError::usage(text).into());
        }
        found.sort();
        files.extend(found);
    }
    Ok(files)
}

#[derive(Default)]
struct Reading {
    objects: Vec<Object>,
    faults: Vec<String>,
    faulty: usize,
}

impl Reading {
    fn take(&mut self, file: &str, text: &str) -> Result<()> {
        let file = if file == "-" { "standard input" } else { file };
        let documents = yaml::documents(text).map_err(|error| {
            CliError::usage(format!("{file}:{}: this is not valid YAML: {}", error.line, error.problem))
        })?;
        let descriptor = proto::rest::message(MANIFEST);
        for document in documents {
            let mut faults = Vec::new();
            let read = read::read(&descriptor, &document, "", &mut faults);
            if faults.is_empty() {
                let read: v1::Manifest = proto::rest::from_value(MANIFEST, &read)
                    .map_err(|error| CliError::usage(format!("{file}: {error}")))?;
                let v1::Manifest {
                    containers,
                    storages,
                    templates,
                    networks,
                    services,
                    disks,
                    nodes,
                    groups,
                    backup_targets,
                    folders,
                } = read;
                let mut note = |list, all: Vec<What>| {
                    let places = lines(&document, list).map(|line| format!("{file}:{line}"));
                    self.objects.extend(places.zip(all).map(|(place, what)| Object { place, what }));
                };
                note("storages", storages.into_iter().map(What::Storage).collect());
                note("templates", templates.into_iter().map(What::Template).collect());
                note("networks", networks.into_iter().map(What::Network).collect());
                note("folders", folders.into_iter().map(What::Folder).collect());
                note("services", services.into_iter().map(What::Service).collect());
                note("disks", disks.into_iter().map(What::Disk).collect());
                note("nodes", nodes.into_iter().map(What::Node).collect());
                note("groups", groups.into_iter().map(What::Group).collect());
                note("backupTargets", backup_targets.into_iter().map(What::BackupTarget).collect());
                note("containers", containers.into_iter().map(What::Container).collect());
            }
            for fault in faults {
                self.note(file, &fault);
            }
        }
        Ok(())
    }

    fn note(&mut self, file: &str, Fault { line, path, problem }: &Fault) {
        let between = if path.is_empty() { "" } else { ": " };
        self.faulty += 1;
        if self.faults.len() < SHOWN {
            self.faults.push(format!("{file}:{line}: {path}{between}{problem}"));
        }
    }

    fn finish(mut self) -> Result<Vec<Object>> {
        let mut named = BTreeMap::new();
        let mut clashes = Vec::new();
        for Object { place, what } in &self.objects {
            if let Some(first) = named.insert((what.kind(), what.name()), place) {
                clashes.push(format!("{place}: {} {:?} is defined already in {first}", what.kind(), what.name()));
            }
        }
        clashes.extend(differing_policies(&self.objects));
        self.faulty += clashes.len();
        self.faults.extend(clashes);
        self.faults.truncate(SHOWN);
        if self.faulty > 0 {
            let more = self.faulty - self.faults.len();
            let more = if more > 0 { format!("\nand {more} more") } else { String::new() };
            return Err(CliError::usage(format!("the manifest has errors:\n{}{more}", self.faults.join("\n"))).into());
        }
        self.objects.sort_by_key(|object| match object.what {
            What::Storage(_) => 0,
            What::Template(_) => 1,
            What::Network(_) | What::Folder(_) => 2,
            What::Service(_) => 3,
            What::Disk(_) => 4,
            What::Node(_) => 5,
            What::Group(_) => 6,
            What::BackupTarget(_) => 7,
            What::Container(_) => 8,
        });
        Ok(self.objects)
    }
}

/// Names the containers that ask for another `onQuorumLoss` than an earlier member of their group. The cluster checks that
/// too, but sees a long manifest only in parts.
fn differing_policies(objects: &[Object]) -> Vec<String> {
    let mut firsts = BTreeMap::new();
    let differing = objects.iter().filter_map(|Object { place, what }| {
        let What::Container(spec) = what else { return None };
        if spec.group.is_empty() || spec.on_quorum_loss() == v1::OnQuorumLoss::Unspecified {
            return None;
        }
        let first = *firsts.entry(&spec.group).or_insert(spec);
        let (name, other, group) = (&spec.name, &first.name, &spec.group);
        (first.on_quorum_loss != spec.on_quorum_loss).then(|| {
            format!("{place}: {name} and {other} differ in onQuorumLoss; all members of group {group} need the same")
        })
    });
    differing.collect()
}

/// Returns the line of each item in the list under `key`.
fn lines<'n>(document: &'n yaml::Node, key: &'n str) -> impl Iterator<Item = usize> + 'n {
    let entries = match &document.what {
        yaml::What::Map(entries) => entries.as_slice(),
        _ => &[],
    };
    let items = entries.iter().filter(move |(named, _)| named.text == key).flat_map(|(_, node)| match &node.what {
        yaml::What::List(items) => items.as_slice(),
        _ => &[],
    });
    items.filter(|item| !item.is_empty()).map(|item| item.line)
}

/// Returns a path of the API with the keys of a manifest: `resources.memoryBytes` for `resources.memory_bytes`. Keys
/// that users chose stay as they are.
pub fn as_written(message: &str, path: &str) -> String {
    let mut message = Some(proto::rest::message(message));
    let part = |part: &str| {
        let (name, place) = part.split_at(part.find('[').unwrap_or(part.len()));
        let field = message.as_ref().and_then(|message| message.get_field_by_name(name));
        message = field.as_ref().filter(|field| !field.is_map()).and_then(|field| match field.kind() {
            Kind::Message(inner) => Some(inner),
            _ => None,
        });
        field.map_or_else(|| part.to_owned(), |field| format!("{}{place}", field.json_name()))
    };
    path.split('.').map(part).collect::<Vec<_>>().join(".")
}
