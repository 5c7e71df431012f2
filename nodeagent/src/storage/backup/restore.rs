//! Brings the files of a container or a shared disk back from a backup, into a place that nothing uses yet.

use std::fs::{self, File};
use std::io;
use std::path::{Component, Path, PathBuf};

use cluster::Repository;
use proto::v1;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lsetxattr, mknodat};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use serde::{Deserialize, Serialize};

use super::link::{Link, Watcher, within};
use super::restic::{Restic, Tools, remove};
use super::sources::{Source, fill_image};
use super::stage::{self, Stage};
use super::{BASE, BackupError, CONFIG, DISKS, NOTES, Result, extract, sizes};
use crate::host::error::Step as _;
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::block::fence;
use crate::storage::block::image::Image;
use crate::storage::disks::snapshots::snapshot_of;
use crate::storage::folder::layout::image_of;
use crate::storage::room::{Reserve, Room};
use crate::storage::volume::shifted::STORED;
use crate::storage::volume::{COPY, DATA, UPPER, hard_links, last_start};
use crate::storage::{OWN, StorageError};

const ROOTFS: &str = "rootfs";
/// The words of the kernel, in restic's spelling, for a file system that is full.
const FULL: &str = "no space left on device";

/// One layer of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    pub name: String,
    pub digest: String,
    /// Its root file system, below a storage. Empty for the node's own root, which is not saved.
    pub path: String,
    /// It lies in a folder of its own, with its description.
    pub is_imported: bool,
    /// Its root file system on this node; `None` if no storage has it.
    pub found: Option<PathBuf>,
}

impl Template {
    /// Mounts it at `target`, so that its root file system is `rootfs` there.
    pub(super) fn show(&self, target: &Path) -> Result<()> {
        match &self.found {
            _ if self.path.is_empty() => Ok(()),
            Some(root) if self.is_imported => stage::show(root.parent().unwrap_or(root), target),
            Some(root) => stage::show(root, &target.join(ROOTFS)),
            None => Err(BackupError::Path(
                self.path.clone().into(),
                "is the path of its template, of which this node has no sound copy; see `quoratectl template verify`",
            )),
        }
    }
}

/// The restore of a container's files, within its job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AreaPlan {
    pub tools: Tools,
    pub backup: String,
    /// Size of the backup.
    pub bytes: u64,
    /// The container takes the place of the saved one, or is a copy of it. With neither, its name decides.
    #[serde(default)]
    pub is_original: bool,
    #[serde(default)]
    pub is_copy: bool,
    /// `None` if the volume is a folder.
    pub image: Option<Image>,
    pub templates: Vec<Template>,
}

/// Makes the volume `to`, and adds the templates that `storage` lacks. `scratch` is a folder on that storage.
pub fn area(
    plan: &AreaPlan,
    repository: Repository,
    [storage, scratch, to]: [&Path; 3],
    room: &Room,
    watcher: &mut dyn Watcher,
) -> Result<()> {
    let stage = Stage::enter()?;
    let restic = Restic::new(&stage, plan.tools.clone(), repository)?;
    let reserve = room.admit(to, 0)?;
    sizes::admit((&restic, &plan.backup), None, plan.bytes, &reserve, watcher)?;
    let restore = |top: &Path, reserve: &Reserve, watcher: &mut dyn Watcher| {
        let watcher = &mut within(reserve, watcher);
        let options = [BASE, DISKS, &format!("{DATA}/{OWN}")].map(|name| format!("--exclude=/{name}"));
        extract::run((&stage, &restic), (&plan.backup, ""), top, &options, watcher)?;
        check_templates(plan, &top.join(CONFIG))?;
        let bring = |(place, template)| {
            bring_template((&stage, &restic), watcher, (&plan.backup, place), template, [storage, scratch])
        };
        plan.templates.iter().enumerate().map(bring).collect::<Result<Vec<_>>>()
    };
    let (own, notes) = (to.join(OWN), to.join(OWN).join(last_start::FOLDER));
    let Some(image) = &plan.image else {
        let top = scratch.join("area");
        restore(&top, &reserve, watcher)?;
        missing_is_fine(fs::rename(top.join(DATA), to))?;
        make_folder(&own, 0o700)?;
        let parts = [UPPER, COPY, STORED, hard_links::NOTE].map(|name| (name, own.join(name)));
        return Ok(parts
            .into_iter()
            .chain([(NOTES, notes)])
            .try_for_each(|(name, to)| missing_is_fine(fs::rename(top.join(name), to)))?);
    };
    let mut fill = |bytes| {
        remove(to)?;
        make_folder(&own, 0o700)?;
        fill_image(&stage, &Image { file: image_of(to), bytes, ..image.clone() }, |top| {
            let layers = restore(top, &reserve.through_image(&image_of(to), top), watcher)?;
            last_start::FILES
                .iter()
                .try_for_each(|name| super::sources::copy_note(&top.join(NOTES).join(name), &notes.join(name)))?;
            [NOTES, CONFIG].iter().try_for_each(|name| remove(&top.join(name)))?;
            if top.join(COPY).exists() { cover(top, &layers) } else { Ok(()) }
        })
    };
    // A folder has no size, and the size of a backup also counts holes and templates. So the usual size is tried first.
    let enough = (plan.bytes + plan.bytes / 4 + (1 << 30)).next_multiple_of(1 << 20);
    match fill(image.bytes) {
        Err(BackupError::Restic(said)) if said.contains(FULL) && enough > image.bytes => fill(enough),
        filled => filled,
    }
}

/// Returns the manifest in the definition of a container's backup. It has one container.
pub(super) fn saved_manifest(definition: &str) -> Result<v1::Manifest> {
    let saved: v1::SavedDefinition =
        proto::rest::from_json("quorate.v1.SavedDefinition", definition).map_err(BackupError::Unfit)?;
    let manifest = saved.manifest.filter(|manifest| manifest.containers.len() == 1 && manifest.nodes.is_empty());
    manifest.ok_or_else(|| BackupError::Unfit("it is not a backup of a container".to_owned()))
}

/// Errs unless the container has the templates that it had in the backup. Its changes apply only to those.
fn check_templates(plan: &AreaPlan, config: &Path) -> Result<()> {
    let text = fs::read_to_string(config).map_err(|_| BackupError::Unfit("Quorate did not create it".to_owned()))?;
    let saved = saved_manifest(&text)?.templates;
    let is_same = |(saved, own): (&v1::Template, &Template)| {
        saved.digest == own.digest && (own.is_imported || saved.path == own.path)
    };
    if saved.len() == plan.templates.len() && saved.iter().zip(&plan.templates).all(is_same) {
        return Ok(());
    }
    let names: Vec<&str> = saved.iter().map(|it| it.name.as_str()).collect();
    Err(BackupError::Unfit(format!(
        "it was made with other templates ({}); restore it under another name",
        names.join(", ")
    )))
}

/// Returns the root file system of the template at `place` of the backup. Restores it if no storage has it.
fn bring_template(
    tools: (&Stage, &Restic),
    watcher: &mut dyn Watcher,
    (backup, place): (&str, usize),
    template: &Template,
    [storage, scratch]: [&Path; 2],
) -> Result<PathBuf> {
    let (path, root) = (Path::new(&template.path), storage.join(&template.path));
    if template.found.is_some() || root.try_exists()? {
        return Ok(template.found.clone().unwrap_or(root));
    }
    if !path.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(BackupError::Path(path.to_owned(), "leads out of the storage"));
    }
    // This folder looks like a storage, so that the template can be verified before anybody finds it.
    let trial = scratch.join(format!("template-{place}"));
    let whole = if template.is_imported { path.parent().unwrap_or(path) } else { path };
    remove(&trial)?;
    extract::run(tools, (backup, &format!("/{BASE}/{place}")), &trial.join(whole), &[], watcher)?;
    if template.is_imported {
        let digest =
            template.digest.parse().map_err(|_| BackupError::Unfit("its template has no digest".to_owned()))?;
        let verified = template::verify(&trial, &digest, &mut |_| std::ops::ControlFlow::Continue(()));
        verified.map_err(|error| BackupError::Unfit(format!("template {}: {}", template.name, error.line())))?;
    }
    rustix::fs::syncfs(File::open(&trial)?)?;
    let (from, to) =
        (trial.join(if template.is_imported { whole.to_owned() } else { whole.join(ROOTFS) }), storage.join(whole));
    make_folder(to.parent().unwrap_or(storage), 0o755)?;
    match fs::rename(from, &to) {
        // Another restore has brought it meanwhile.
        Err(_) if root.is_dir() => {}
        renamed => renamed.step(format_args!("put template {} in place", template.name))?,
    }
    Ok(root)
}

/// Turns a whole copy of the templates into changes that cover all of `layers`, because an image always carries an overlay.
pub(super) fn cover(top: &Path, layers: &[PathBuf]) -> Result<()> {
    let upper = top.join(UPPER);
    remove(&upper)?;
    fs::rename(top.join(COPY), &upper)?;
    for entry in layers.iter().flat_map(fs::read_dir).flatten() {
        let path = upper.join(entry?.file_name());
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => lsetxattr(&path, "trusted.overlay.opaque", b"y", XattrFlags::empty())?,
            Ok(_) => {}
            Err(_) => mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), 0)?,
        }
    }
    Ok(())
}

/// New files for a shared disk.
#[derive(Debug, Serialize, Deserialize)]
pub struct DiskPlan {
    pub disk: Source,
    pub bytes: u64,
    /// The number of the snapshot that they become; 0 for the image of a disk that has none.
    pub snapshot: u64,
    /// The number of the run. A file with it tells an earlier attempt's image from that of a member.
    pub run: u64,
    /// The backup and the disk's name in it, unless `orphan` is set.
    pub backup: (String, String),
    pub orphan: Option<Source>,
    #[serde(default)]
    pub room: Room,
}

pub fn disk(stage: &Stage, restic: Option<&Restic>, link: &mut Link, plan: &DiskPlan) -> Result<()> {
    let DiskPlan { disk, bytes, snapshot, run, backup: (backup, name), orphan, room } = plan;
    let to = if *snapshot == 0 { disk.image.clone() } else { snapshot_of(&disk.image, *snapshot) };
    let folder = to.parent().expect("it is in the folder of a disk");
    make_folder(folder, 0o700).step(format_args!("create {}", folder.display()))?;
    let (mark, fresh) = (disk.folder.join(format!("run-{run}")), disk.folder.join(format!("run-{run}.img")));
    if to.try_exists()? && mark.try_exists()? {
        return Ok(());
    }
    let mut bring = || {
        let from = match orphan {
            Some(orphan) if !orphan.image.try_exists()? => return Err(StorageError::ImageMissing.into()),
            Some(orphan) => fence::quiesce(&orphan.image).map(|()| &orphan.image)?,
            None => {
                let restic = restic.ok_or(BackupError::NoRestic)?;
                remove(&fresh)?;
                let reserve = room.admit(&disk.folder, 0)?;
                sizes::admit((restic, backup), Some(name), *bytes, &reserve, link)?;
                fill_image(stage, &Image::plain(fresh.clone(), *bytes), |top| {
                    let reserve = reserve.through_image(&fresh, top);
                    let link = &mut within(&reserve, link);
                    // The top has an owner and a mode too, which restic restores only for a folder below its target.
                    let above = stage.folder()?;
                    make_folder(&above.join(name), 0o700)?;
                    mount_bind(top, above.join(name))?;
                    let (folder, options) = (format!("/{DISKS}"), [format!("--include=/{name}")]);
                    let summary = extract::run((stage, restic), (backup, &folder), &above, &options, link);
                    let files = summary.map(|summary| summary["total_files"].as_u64());
                    unmount(above.join(name), UnmountFlags::DETACH)?;
                    files?
                        .filter(|files| *files > 0)
                        .map(drop)
                        .ok_or_else(|| BackupError::Unfit(format!("it has no disk {name}")))
                })?;
                &fresh
            }
        };
        if to.try_exists()? {
            return Err(BackupError::Path(to.clone(), "exists already, and is left as it is"));
        }
        File::create(&mark)?;
        // A link never replaces the image that a member has made meanwhile.
        fs::hard_link(from, &to).or_else(|error| fs::remove_file(&mark).and(Err::<(), io::Error>(error)))?;
        File::open(folder)?.sync_all()?;
        Ok(fs::remove_file(from)?)
    };
    let brought = bring();
    let _ = fs::remove_file(&fresh);
    brought
}
