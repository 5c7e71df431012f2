//! Makes one backup. Files at rest are read as they are, images on reflinks through a clone, and volumes of mirrors and
//! Ceph through a block snapshot. All others are read while the container is paused, after a draft has brought most of
//! them into the repository.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use backup_history::tags;
use cluster::Epoch;
use serde::{Deserialize, Serialize};

use super::excludes::{self, Excludes};
use super::link::{Link, Request, Watcher};
use super::restic::{LOOK, RETRY_LOCK, Restic, Running, TOO_LONG, Tolerated, shortened};
use super::restore::Template;
use super::sizes::Sizes;
use super::sources::{Source, View, copy_note};
use super::stage::{self, Stage};
use super::{BASE, BackupError, CONFIG, DISKS, Made, NOTES, Result, changes, repository};
use crate::host::error::Step as _;
use crate::storage::devices::layer::{BlockSnapshot, Layered};
use crate::storage::volume::shifted::STORED;
use crate::storage::volume::{COPY, DATA, UPPER, hard_links};
use crate::storage::{OWN, StorageError};

/// Changes that restic reads in about a second. More get a draft first.
const SMALL_BYTES: u64 = 32 << 20;
const SMALL_FILES: u64 = 1_000;
/// Interval of looks at the claim of files at rest.
const CLAIM_EVERY: Duration = Duration::from_millis(250);
/// Time before the end of the longest pause at which restic is interrupted, so that it saves nothing that it reads later.
const MARGIN: Duration = Duration::from_millis(100);
/// restic has found the repository lacking, and has stored the file again.
const MENDED: &str = "storing the file again";
const STILL: Tolerated = &[MENDED, TOO_LONG];
const CHANGING: Tolerated = &[
    MENDED,
    TOO_LONG,
    "no such file or directory",
    "changed type, refusing to archive",
    "not a directory",
    "too many levels of symbolic links",
];
/// The words of restic for a parent that is gone, and for one that the repository is known to lack a part of.
const NO_PARENT: [&str; 2] = ["failed to load snapshot", "is not known; the repository could be damaged"];
/// restic reads holes as zeros, and any user of a container can make terabytes of them. More than this fails the backup.
const HOLE_BYTES_MAX: u64 = 1 << 40;

#[derive(Debug, Serialize, Deserialize)]
pub struct SavePlan {
    /// The container's files.
    pub area: Option<Source>,
    pub disks: Vec<(String, Source)>,
    pub templates: Vec<Template>,
    /// The container runs. Otherwise no claim may be above `epoch`.
    pub runs: bool,
    pub epoch: Epoch,
    pub host: String,
    pub series: String,
    pub tags: Vec<String>,
    pub definition: String,
    pub pause_max: Duration,
    pub before: Option<Previous>,
    /// The time that the backup gets, in milliseconds since 1970; 0 for the node's.
    pub at_unix_ms: u64,
    pub excludes: Excludes,
}

/// The last good backup.
#[derive(Debug, Serialize, Deserialize)]
pub struct Previous {
    pub id: String,
    /// In seconds since 1970.
    pub begun: i64,
    pub bytes: u64,
}

struct Saving<'a> {
    restic: &'a Restic,
    link: &'a mut Link,
    plan: &'a SavePlan,
    /// The folder that restic reads.
    top: PathBuf,
    /// The folders whose mounts lie in `top`, where they can be written to.
    parts: Vec<PathBuf>,
    /// The name of each of them in `top`.
    names: Vec<PathBuf>,
    /// Bytes that earlier passes have added to the repository.
    added_bytes: u64,
    /// Number of runs of restic so far.
    passes: Cell<u64>,
    bytes_total: u64,
    /// The snapshot whose unchanged files are not read again. restic would take the newest, which may have torn files.
    parent: Option<String>,
}

pub fn run(stage: &Stage, restic: &Restic, link: &mut Link, plan: &SavePlan) -> Result<Made> {
    let (top, bytes_total) = (Path::new(stage::ROOT).join(&plan.series), plan.before.as_ref().map_or(0, |it| it.bytes));
    let parent = plan.before.as_ref().map(|it| it.id.clone());
    let (parts, names, added_bytes, passes) = Default::default();
    let made = Saving { restic, link, plan, top, parts, names, added_bytes, passes, bytes_total, parent }.save(stage);
    // NFS keeps the name of a file that is in use. The next backup removes what stays.
    let _ = rustix::mount::unmount(stage::ROOT, rustix::mount::UnmountFlags::DETACH);
    for source in plan.sources() {
        let _ = crate::storage::block::image::await_unused(&source.clone_path(), Duration::from_secs(2));
        let _ = source.clear();
    }
    made
}

impl SavePlan {
    fn sources(&self) -> impl Iterator<Item = &Source> {
        self.area.iter().chain(self.disks.iter().map(|(_, source)| source))
    }
}

impl Saving<'_> {
    fn save(&mut self, stage: &Stage) -> Result<Made> {
        let plan = self.plan;
        if !plan.runs {
            return self.save_resting(stage);
        }
        let views =
            plan.sources().map(|source| source.open(stage)?.ok_or(BackupError::Claimed)).collect::<Result<Vec<_>>>()?;
        let snapshots = self.prepare_snapshots(&views)?;
        self.link.ask(&Request::Before)?;
        let Some(snapshots) = snapshots else {
            self.arrange(views.iter().map(Some))?;
            return self.save_live(&views);
        };
        // The first sync may take long, and leaves to the second what was written meanwhile.
        sync(&views).and_then(|()| sync(&views))?;
        self.link.ask(&Request::Freeze)?;
        let take = |(source, snapshot): (&Source, &Option<BlockSnapshot>)| match snapshot {
            Some(snapshot) => Ok(snapshot.take().step("take a snapshot of its volume")?),
            None => source.clone_to(&source.clone_path()).map(drop),
        };
        let taken = sync(&views).and_then(|()| plan.sources().zip(&snapshots).try_for_each(take));
        let pause = self.link.ask(&Request::Thaw)?;
        taken?;
        // A single image or device is of one moment even without a pause.
        let is_smeared = !pause.is_frozen && views.len() > 1;
        let are_images: Vec<bool> = views.iter().map(|view| view.is_block).collect();
        views.into_iter().try_for_each(View::close)?;
        self.link.ask(&Request::After)?;
        let check = || {
            snapshots.iter().flatten().try_for_each(|snapshot| match snapshot.has_overflowed()? {
                true => Err(BackupError::Overflow),
                false if snapshot.is_recalled() => Err(BackupError::Recalled),
                false => Ok(()),
            })
        };
        let open = |((source, snapshot), is_image): ((&Source, &Option<BlockSnapshot>), bool)| match snapshot {
            Some(snapshot) => source.open_snapshot(stage, snapshot, is_image),
            None => source.open_clone(stage),
        };
        let made =
            plan.sources().zip(&snapshots).zip(are_images).map(open).collect::<Result<Vec<_>>>().and_then(|copies| {
                self.arrange(copies.iter().map(Some))?;
                self.survey()?;
                self.pass_checked(
                    if is_smeared { &[tags::BACKUP, tags::SMEARED] } else { &[tags::BACKUP] },
                    STILL,
                    &check,
                )
            });
        Ok(Made { pause_ms: pause.pause_ms, is_smeared, ..made.or_else(|error| check().and(Err(error)))? })
    }

    /// Returns a block snapshot for each source, except for those that can be cloned. `None` if one can have neither, as on
    /// a full disk, whose backup must still work.
    fn prepare_snapshots(&mut self, views: &[View]) -> Result<Option<Vec<Option<BlockSnapshot>>>> {
        let mut snapshots = Vec::new();
        for (source, view) in self.plan.sources().zip(views) {
            snapshots.push(loop {
                match source.layered.as_ref().map(Layered::prepare) {
                    Some(Ok(None)) => self.link.goes_on(0, 0).map(|()| std::thread::sleep(CLAIM_EVERY))?,
                    Some(Ok(snapshot)) => break snapshot,
                    None if view.is_block && source.has_reflinks()? => break None,
                    Some(Err(_)) | None => return Ok(None),
                }
            });
        }
        Ok(Some(snapshots))
    }

    fn save_resting(&mut self, stage: &Stage) -> Result<Made> {
        let plan = self.plan;
        let check = || plan.sources().try_for_each(|source| source.check_claim(plan.epoch));
        let mut save = || {
            check()?;
            let views = plan.sources().map(|source| source.open(stage)).collect::<Result<Vec<_>>>()?;
            let has_files = |view: &Option<View>| view.as_ref().is_some_and(|view| view.is_block);
            if !views.iter().skip(plan.area.iter().len()).all(has_files) {
                return Err(StorageError::ImageMissing.into());
            }
            // An empty backup would push good ones out. Only a container that has never run may lack its files.
            if views.iter().any(Option::is_none) && plan.epoch > Epoch(0) {
                return Err(BackupError::Path(plan.sources().map(|it| it.folder.clone()).collect(), "is missing"));
            }
            self.arrange(views.iter().map(Option::as_ref))?;
            self.survey()?;
            self.pass_checked(&[tags::BACKUP], STILL, &check)
        };
        // Files that change under a mount give all kinds of errors.
        save().or_else(|error| check().and(Err(error)))
    }

    fn save_live(&mut self, views: &[View]) -> Result<Made> {
        if self.survey()? {
            // On NFS a folder that the container removes meanwhile is stale.
            let tolerated = [CHANGING, &["stale file handle", "stale NFS file handle"]].concat().leak();
            self.added_bytes = self.pass_unpaused(views, &[tags::DRAFT], tolerated)?.added_bytes;
        }
        let (paused, pause_ms) = self.with_parent(|saving| saving.pass_paused(views))?;
        let made = match paused {
            Some(made) => made,
            None => Made { is_smeared: true, ..self.pass_unpaused(views, &[tags::BACKUP, tags::SMEARED], CHANGING)? },
        };
        Ok(Made { pause_ms, added_bytes: made.added_bytes + self.added_bytes, ..made })
    }

    /// Notes the sizes, and errs if there are too many holes. Returns whether more has changed since the last backup than a
    /// pause should cover.
    fn survey(&mut self) -> Result<bool> {
        let since = self.plan.before.as_ref().map_or(i64::MIN, |it| it.begun);
        let (patterns, mut bytes, mut files) = (self.plan.excludes.patterns(), 0_u64, 0);
        let (mut sizes, mut hole_bytes, mut sparsest) = (Sizes::default(), 0_u64, (0, PathBuf::new()));
        for (part, name) in self.parts.iter().zip(&self.names) {
            let mut taken = 0;
            for entry in changes::walk(std::slice::from_ref(part), self.link) {
                let (entry, found) = entry?;
                let path = || name.join(entry.path().strip_prefix(part).unwrap_or(name));
                if patterns.iter().any(|pattern| excludes::covers(pattern, &path())) {
                    continue;
                }
                taken += changes::share(&found);
                // A file that its file system has compressed is not that much smaller.
                if found.is_file() && found.blocks() * 512 < found.len() / 1_000 {
                    hole_bytes = hole_bytes.saturating_add(found.len());
                    sparsest = sparsest.max((found.len(), path()));
                }
                if found.is_file() && found.ctime() >= since {
                    (bytes, files) = (bytes.saturating_add(found.len()), files + 1);
                }
            }
            sizes.add(name, taken);
        }
        if !self.parts.is_empty() {
            sizes.write(&self.top)?;
        }
        if hole_bytes > HOLE_BYTES_MAX {
            return Err(BackupError::TooManyHoles(self.shown(&sparsest.1)));
        }
        Ok(bytes > SMALL_BYTES || files > SMALL_FILES)
    }

    /// Returns a path of the backup for an error, as the container sees it.
    fn shown(&self, path: &Path) -> String {
        shortened(&format!("{:?}", self.plan.excludes.inside(path)), 200).to_string()
    }

    fn pass_unpaused(&mut self, views: &[View], tags: &[&str], tolerated: Tolerated) -> Result<Made> {
        let since = changes::now();
        sync(views)?;
        let made = self.pass(tags, tolerated)?;
        changes::mark_changed(&self.parts, since, self.link)?;
        (self.parent, self.bytes_total) = (Some(made.id.clone()), made.bytes);
        Ok(made)
    }

    /// Returns the backup, unless the longest pause was too short for it, and the pause.
    fn pass_paused(&mut self, views: &[View]) -> Result<(Option<Made>, u64)> {
        sync(views)?;
        self.write_definition()?;
        let gate = Gate::close(&self.top.join(CONFIG));
        let mut running = self.restic.start(self.command(&[tags::BACKUP]), STILL)?;
        // restic opens the repository, loads its index and reads the templates first. The container runs meanwhile.
        while gate.as_ref().is_some_and(|gate| !gate.is_reached()) {
            let ended = running.poll().and_then(|has_ended| match has_ended {
                true => Err(BackupError::Restic(
                    "it has read the files in an order that this agent does not know".to_owned(),
                )),
                false => self.link.goes_on(running.progress.0, self.bytes_total),
            });
            if ended.is_err() {
                return self.counted(running, ended).map(|made| (Some(made), 0));
            }
            std::thread::sleep(LOOK);
        }
        let (began, margin) = (Instant::now(), MARGIN.min(self.plan.pause_max / 4));
        let until = began + self.plan.pause_max - margin;
        let is_frozen = self.link.ask(&Request::Freeze)?.is_frozen && sync(views).is_ok();
        // Without a gate, or after the kernel has opened it, restic may have read something too early.
        let mut ended = Ok(false);
        if is_frozen && gate.as_ref().is_some_and(|gate| gate.holds_for(began.elapsed())) {
            drop(gate);
            while matches!(ended, Ok(false)) && Instant::now() < until {
                std::thread::sleep(LOOK);
                ended = self.link.goes_on(running.progress.0, self.bytes_total).and_then(|()| running.poll());
            }
        }
        if !matches!(ended, Ok(true)) {
            running.process.interrupt();
            std::thread::sleep(margin / 2);
        }
        let pause = self.link.ask(&Request::Thaw)?;
        let is_in_time = matches!(ended, Ok(true)) && pause.is_frozen;
        match self.counted(running, ended.and(if is_in_time { Ok(()) } else { Err(BackupError::Claimed) })) {
            Err(BackupError::Claimed) => Ok((None, pause.pause_ms)),
            made => Ok((Some(made?), pause.pause_ms)),
        }
    }

    /// Mounts everything in `top`. `views` are those of [`SavePlan::sources`].
    fn arrange<'v>(&mut self, mut views: impl Iterator<Item = Option<&'v View>>) -> Result<()> {
        fs::create_dir_all(&self.top)?;
        for (place, template) in self.plan.templates.iter().enumerate() {
            template.show(&self.top.join(BASE).join(place.to_string()))?;
        }
        let mut parts = Vec::new();
        if let Some(area) = &self.plan.area
            && let Some(View { top, is_block }) = views.next().flatten()
        {
            let (data, own) = if *is_block { (top.join(DATA), top.clone()) } else { (top.clone(), top.join(OWN)) };
            parts.push((data, PathBuf::from(DATA)));
            parts.extend([UPPER, COPY, STORED].map(|name| (own.join(name), PathBuf::from(name))));
            copy_note(&own.join(hard_links::NOTE), &self.top.join(hard_links::NOTE))?;
            area.copy_notes(&self.top.join(NOTES))?;
        }
        let disks = self.plan.disks.iter().zip(views.flatten());
        parts.extend(disks.map(|((name, _), view)| (view.top.clone(), Path::new(DISKS).join(name))));
        for (part, name) in parts {
            if part.try_exists()? {
                stage::show(&part, &self.top.join(&name))?;
                self.parts.push(part);
                self.names.push(name);
            }
        }
        Ok(())
    }

    /// Writes a new file each time, so that restic opens it each time.
    fn write_definition(&self) -> Result<()> {
        let _ = fs::remove_file(self.top.join(CONFIG));
        Ok(fs::write(self.top.join(CONFIG), &self.plan.definition)?)
    }

    fn command(&self, tags: &[&str]) -> std::process::Command {
        let mut command = self.restic.command(&["backup", "--json", RETRY_LOCK, "--host", &self.plan.host]);
        command.args(
            tags.iter().copied().chain(self.plan.tags.iter().map(String::as_str)).map(|tag| format!("--tag={tag}")),
        );
        command.arg(self.parent.as_ref().map_or("--force".to_owned(), |id| format!("--parent={id}")));
        command.args((self.bytes_total > 0).then_some("--no-scan"));
        if self.plan.at_unix_ms > 0 {
            // Each pass is a millisecond later, so that the last one is restic's `latest`.
            let time =
                UNIX_EPOCH + Duration::from_millis(self.plan.at_unix_ms + self.passes.replace(self.passes.get() + 1));
            let time = humantime::format_rfc3339_millis(time).to_string().replace('T', " ").replace('Z', "");
            command.arg(format!("--time={time}"));
        }
        command.args((self.added_bytes > 0).then(|| format!("--tag={}{}", tags::ADDED_BEFORE, self.added_bytes)));
        for pattern in self.plan.excludes.patterns() {
            command.arg("--exclude").arg(excludes::escaped(&self.top.join(pattern), b"*"));
        }
        command.arg("--exclude").arg(self.top.join(DATA).join(OWN)).arg(".").current_dir(&self.top);
        command
    }

    /// Repeats `pass` without a parent if that is gone or damaged.
    fn with_parent<T>(&mut self, mut pass: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        match pass(self) {
            Err(BackupError::Restic(said))
                if NO_PARENT.iter().any(|it| said.contains(it)) && self.parent.take().is_some() =>
            {
                pass(self)
            }
            result => result,
        }
    }

    fn pass(&mut self, tags: &[&str], tolerated: Tolerated) -> Result<Made> {
        self.pass_checked(tags, tolerated, &|| Ok(()))
    }

    /// The backup counts only if `check` passes meanwhile and afterwards.
    fn pass_checked(&mut self, tags: &[&str], tolerated: Tolerated, check: &dyn Fn() -> Result<()>) -> Result<Made> {
        self.with_parent(|saving| {
            saving.write_definition()?;
            let (mut running, mut looked) = (saving.restic.start(saving.command(tags), tolerated)?, Instant::now());
            let ended = running.wait(&mut |bytes, total: u64| {
                if looked.elapsed() >= CLAIM_EVERY {
                    looked = Instant::now();
                    check()?;
                }
                saving.link.goes_on(bytes, total.max(saving.bytes_total))
            });
            saving.counted(running, ended.and_then(|()| check()))
        })
    }

    /// Returns the backup that `running` has made. After a failure it ends restic, and voids the snapshot if that was
    /// written all the same.
    fn counted(&self, mut running: Running, ended: Result<()>) -> Result<Made> {
        if ended.is_err() {
            running.end();
        }
        let too_long = running.too_long.first().map(|path| self.shown(Path::new(path).trim_prefix(&self.top)));
        let ended = ended.and(too_long.map_or(Ok(()), |path| Err(BackupError::PathTooLong(path))));
        let number = |name: &str| running.summary[name].as_u64().unwrap_or(0);
        match (running.summary["snapshot_id"].as_str(), ended) {
            (Some(id), Ok(())) => {
                let (bytes, added_bytes) = (number("total_bytes_processed"), number("data_added_packed"));
                Ok(Made { id: id.to_owned(), bytes, added_bytes, ..Made::default() })
            }
            (None, Ok(())) => Err(BackupError::Restic("it has reported no snapshot".to_owned())),
            (id, Err(error)) => {
                let _ = id.map(|id| repository::void(self.restic, id));
                Err(error)
            }
        }
    }
}

fn sync(views: &[View]) -> Result<()> {
    views.iter().try_for_each(View::sync)
}

/// A lease on a file (fcntl(2)). Whoever opens the file waits until this is dropped.
struct Gate(File);

const F_SETSIG: i32 = 10;
const F_SETLEASE: i32 = 1024;
const F_GETLEASE: i32 = 1025;
const F_WRLCK: i32 = 1;

unsafe extern "C" {
    fn fcntl(file: i32, command: i32, ...) -> i32;
}

impl Gate {
    /// Returns `None` if leases are switched off.
    fn close(path: &Path) -> Option<Gate> {
        let file = File::open(path).ok()?;
        // The kernel announces a visitor by a signal, and SIGURG is one that does nothing.
        let signal = rustix::process::Signal::URG.as_raw();
        // SAFETY: both calls take numbers.
        let is_set = unsafe {
            fcntl(file.as_raw_fd(), F_SETSIG, signal) == 0 && fcntl(file.as_raw_fd(), F_SETLEASE, F_WRLCK) == 0
        };
        is_set.then_some(Gate(file))
    }

    fn is_reached(&self) -> bool {
        // SAFETY: the call takes numbers.
        unsafe { fcntl(self.0.as_raw_fd(), F_GETLEASE) != F_WRLCK }
    }

    /// Whether a visitor still waits after this time. The kernel lets it in after `lease-break-time`.
    fn holds_for(&self, waited: Duration) -> bool {
        let seconds =
            fs::read_to_string("/proc/sys/fs/lease-break-time").ok().and_then(|text| text.trim().parse().ok());
        seconds.is_some_and(|seconds| seconds == 0 || waited < Duration::from_secs(seconds) / 2)
    }
}
