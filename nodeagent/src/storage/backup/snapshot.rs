//! Takes a snapshot of a running container. An image on reflinks is cloned. All other files are copied while the container
//! runs, and rsync copies what has changed since while it is paused. The snapshot gets its name when it is on disk.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::{Epoch, LIVE_SNAPSHOTS};
use serde::{Deserialize, Serialize};

use super::changes::{self, Baseline};
use super::link::{Link, Reply, Request, within};
use super::restic::{Process, remove, tool};
use super::sources::{Source, View, fill_image};
use super::stage::{self, Stage};
use super::{BackupError, Made, Result};
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::storage::OWN;
use crate::storage::block::image::Image;
use crate::storage::folder::layout::image_of;
use crate::storage::room::{Reserve, Room};
use crate::storage::volume::shifted::STORED;
use crate::storage::volume::usage::size_of;
use crate::storage::volume::{COPY, UPPER, WORK, hard_links, last_start};

/// Exit codes of rsync: some files could not be copied, and some have vanished.
const PARTIAL: i32 = 23;
const VANISHED: i32 = 24;
/// The parts of the agent's folder that belong to a snapshot.
const KEPT: [&str; 4] = [UPPER, COPY, STORED, hard_links::NOTE];
/// Time for adding up the size of the copy. A volume grows by that size, so a snapshot fails without it.
const MEASURE_WITHIN: Duration = Duration::from_secs(60 * 60);

#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotPlan {
    pub area: Source,
    /// The folder with the container's snapshots.
    pub snapshots: PathBuf,
    pub epoch: Epoch,
    pub number: u64,
    pub keep: Vec<u64>,
    #[serde(default)]
    pub room: Room,
}

pub fn take(stage: &Stage, link: &mut Link, plan: &SnapshotPlan) -> Result<Made> {
    remove_others(plan)?;
    let snapshot = plan.snapshots.join(plan.number.to_string());
    // An earlier attempt may have left both.
    let fresh = snapshot.with_extension(format!("{}-{}", plan.epoch.0, std::process::id()));
    remove(&snapshot)?;
    let made = copy(stage, link, plan, &fresh).and_then(|made| {
        rustix::fs::syncfs(File::open(&fresh)?).step("write the snapshot")?;
        let bytes = size_of(&fresh, Instant::now() + MEASURE_WITHIN).step("measure the snapshot")?;
        fs::rename(&fresh, &snapshot)?;
        File::open(&plan.snapshots)?.sync_all()?;
        Ok(Made { bytes, ..made })
    });
    // A part of a copy must not keep a full storage full.
    let _ = (remove(&fresh), plan.area.clear());
    made
}

/// Removes the snapshots that are not kept. Those that came after this plan stay, because it may arrive late.
pub fn remove_others(plan: &SnapshotPlan) -> Result<()> {
    for entry in fs::read_dir(&plan.snapshots).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(number) = name.split('.').next().and_then(|number| number.parse::<u64>().ok()) else { continue };
        let is_earlier = if number < LIVE_SNAPSHOTS { number <= plan.epoch.0 } else { number <= plan.number };
        if is_earlier && !(plan.keep.contains(&number) && name == number.to_string()) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

fn copy(stage: &Stage, link: &mut Link, SnapshotPlan { area, room, .. }: &SnapshotPlan, to: &Path) -> Result<Made> {
    let view = area.open(stage)?.ok_or(BackupError::Claimed)?;
    let has_reflinks = area.has_reflinks()?;
    let needed = if has_reflinks { 0 } else { changes::size(&tops(&view), link)? };
    let reserve = room.admit(to, needed)?;
    make_folder(&to.join(OWN), 0o700).step(format_args!("create {}", to.display()))?;
    let pause = match (view.is_block, has_reflinks) {
        (true, true) => {
            link.ask(&Request::Before)?;
            view.sync()?;
            link.ask(&Request::Freeze)?;
            let clone = view.sync().and_then(|()| area.clone_to(&image_of(to)));
            let pause = link.ask(&Request::Thaw)?;
            clone?.sync_all()?;
            // A clone is of one moment even without a pause.
            Reply { is_frozen: true, ..pause }
        }
        (true, false) => {
            let image = Image { protected: area.protected, ..Image::plain(image_of(to), area.image.metadata()?.len()) };
            let rules = [format!("- /{WORK}/*"), "- /lost+found".to_owned()];
            fill_image(stage, &image, |top| {
                copy_files(link, &view, (top, &reserve.through_image(&image.file, top)), &rules, None)
            })?
        }
        (false, _) => {
            let kept = KEPT.map(|name| format!("+ /{OWN}/{name}"));
            let rules = [&kept[..], &[format!("- /{OWN}/*")]].concat();
            copy_files(link, &view, (&stage.bind(to)?, &reserve), &rules, has_reflinks.then_some(stage))?
        }
    };
    area.copy_notes(&to.join(OWN).join(last_start::FOLDER))?;
    Ok(Made { pause_ms: pause.pause_ms, is_smeared: !pause.is_frozen, ..Made::default() })
}

/// Returns the folders with the files of a container.
fn tops(view: &View) -> Vec<PathBuf> {
    [view.top.clone()].into_iter().chain([UPPER, COPY, STORED].map(|name| view.top.join(OWN).join(name))).collect()
}

/// `rules` are filter rules of rsync. With `cloning` the first copy shares its blocks.
fn copy_files(
    link: &mut Link,
    from: &View,
    (to, reserve): (&Path, &Reserve),
    rules: &[String],
    cloning: Option<&Stage>,
) -> Result<Reply> {
    let rsync = || {
        let mut command = tool("rsync")?;
        command.args(["-aHAXS", "--numeric-ids", "--modify-window=-1", "--delete", "--delete-excluded"]);
        command.args(rules.iter().map(|rule| format!("--filter={rule}"))).args([from.top.join(""), to.join("")]);
        Ok::<_, BackupError>(command)
    };
    let mut last = rsync()?;
    link.ask(&Request::Before)?;
    let baseline = Baseline::take(tops(from), link)?;
    from.sync()?;
    match cloning {
        Some(stage) => clone_files(stage, link, &from.top, to)?,
        None => Process::start(&mut rsync()?)?.wait("rsync", &[PARTIAL, VANISHED], &mut within(reserve, link))?,
    }
    link.ask(&Request::Freeze)?;
    let copied = baseline.remove_outdated(&from.top, to, link);
    let copied =
        copied.and_then(|()| Process::start(&mut last)?.wait("rsync", &[VANISHED], &mut within(reserve, link)));
    let pause = link.ask(&Request::Thaw)?;
    copied.map(|()| pause)
}

/// Clones a volume, without opening its claim: that would bring a delegation of NFS. Whatever cp misses, rsync mends.
fn clone_files(stage: &Stage, link: &mut Link, area: &Path, to: &Path) -> Result<()> {
    let data = stage.bind(area)?;
    stage::show(&stage.folder()?, &data.join(OWN))?;
    let kept = KEPT.map(|name| (area.join(OWN).join(name), to.join(OWN).join(name)));
    for (from, to) in [(data, to.to_owned())].into_iter().chain(kept) {
        let mut cp = tool("cp")?;
        cp.args(["-a", "--reflink=always", "--no-target-directory", "--"]).args([from, to]);
        Process::start(&mut cp)?.wait("cp", &[1], link)?;
    }
    Ok(())
}
