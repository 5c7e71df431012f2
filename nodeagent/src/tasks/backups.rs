//! Turns the leader's orders about backups into plans, and keeps each attempt of a run for whichever leader asks about it.
//! An attempt ends when no leader has asked for [`UNWANTED_FOR`].

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use cluster::agent::{Loan, WantedDisk, WantedSpec};
use cluster::{BACKUP_PAUSE_MAX, DiskFill, DiskId, DiskSource, Epoch, FileRestore, Repository, Storage};
use prost::Message as _;
use proto::convert::ConvertError;
use proto::wire::backup_task::What;
use proto::wire::task_report::Report;
use proto::{v1, wire};

use super::{Session, failed, report_message};
use crate::containers::Containers;
use crate::containers::backups::{Beside, Control};
use crate::containers::files::{self, Arrival};
use crate::storage::backup::link::{Cause, Failure};
use crate::storage::backup::{
    Backing, BackupPlan, BrowsePlan, DiskPlan, Excludes, FilesPlan, Filter, Listed, Live, Operation, Outcome, Previous,
    SavePlan, SharedDisk, SnapshotPlan, Source, TidyPlan,
};
use crate::storage::room::Room;
use crate::storage::{Borrowed, StorageError};
use crate::work::WorkError;

/// Time without a leader after which an attempt ends. The leader removes its lock after 30 s.
const UNWANTED_FOR: Duration = Duration::from_secs(20);
/// Time for which a result waits for a leader.
const KEPT_FOR: Duration = Duration::from_secs(10 * 60);
/// Maximum number of attempts at the same time. Each may hang with a storage, and restic needs much memory.
const ATTEMPTS_MAX: usize = 32;
/// Maximum size of a definition in an answer. Members take messages of 4 MiB.
const DEFINITION_MAX: usize = 3 << 20;
const LOOK: Duration = Duration::from_millis(20);
const TELL_EVERY: Duration = Duration::from_millis(500);

/// Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    containers: Arc<Containers>,
    attempts: Arc<Mutex<Attempts>>,
}

/// By run and number of losses. Work that is no run has run 0 and a number of its own.
type Attempts = BTreeMap<(u64, u32), Arc<Attempt>>;

struct Attempt {
    control: Arc<Control>,
    /// When a leader last waited for it.
    wanted: Mutex<Instant>,
    result: OnceLock<Report>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Backups {
    pub fn new(containers: Arc<Containers>) -> Backups {
        Backups { containers, attempts: Arc::default() }
    }

    pub(super) fn take(&self, task_id: u64, task: wire::BackupTask, session: Session) {
        let answer = |report| drop(session.reports.try_send(report_message(task_id, report)));
        let mut attempts = lock(&self.attempts);
        attempts.retain(|key, it| it.result.get().is_none() || key.0 != 0 && lock(&it.wanted).elapsed() < KEPT_FOR);
        let is_run = task.run != 0;
        let key = (
            task.run,
            if is_run { task.losses } else { (0..).find(|it| !attempts.contains_key(&(0, *it))).unwrap_or(0) },
        );
        let attempt = match attempts.get(&key).cloned() {
            known if matches!(task.what, Some(What::End(_))) => {
                known.iter().for_each(|attempt| attempt.control.is_cancelled.store(true, Ordering::Relaxed));
                return answer(Report::Backup(wire::BackupTaskDone::default()));
            }
            Some(attempt) => attempt,
            None if task.is_repeated => {
                return answer(failed("interrupted", "its node no longer knows of it".to_owned()));
            }
            None if attempts.values().filter(|it| it.result.get().is_none()).count() >= ATTEMPTS_MAX => {
                return answer(failed(
                    "busy",
                    format!("{ATTEMPTS_MAX} backups and restores are under way on this node"),
                ));
            }
            None => Arc::clone(attempts.entry(key).or_insert(self.begin(task))),
        };
        std::thread::spawn(move || follow(&attempt, task_id, &session, is_run));
    }

    fn begin(&self, task: wire::BackupTask) -> Arc<Attempt> {
        let attempt =
            Arc::new(Attempt { control: Arc::default(), wanted: Mutex::new(Instant::now()), result: OnceLock::new() });
        let (containers, own, watched) = (Arc::clone(&self.containers), Arc::clone(&attempt), Arc::clone(&attempt));
        std::thread::spawn(move || {
            let disks = match &task.what {
                Some(What::Save(order)) => order.disks.iter().map(|it| it.id).collect(),
                Some(What::Read(order)) => order.reads.iter().map(|it| it.id).collect(),
                _ => Vec::new(),
            };
            let needs_room = matches!(task.what, Some(What::Snapshot(_) | What::FillDisk(_)));
            let report = borrow(&containers, task.loan.clone(), needs_room).and_then(|_volume| match task.what {
                Some(What::ExpectFiles(order)) => expect(&containers, order),
                Some(What::SendFiles(order)) => send(&containers, order, &own.control).map(|it| done(it, disks)),
                Some(What::DropTemplate(storage)) => {
                    let _ = std::fs::remove_dir_all(files::incoming(&storage));
                    Ok(done(Outcome::default(), disks))
                }
                Some(What::DropCache(address)) => {
                    containers.drop_backup_cache(&address);
                    Ok(done(Outcome::default(), disks))
                }
                _ => {
                    let (plan, beside) = plan(&containers, task)?;
                    let _visit = beside.as_ref().and_then(|it| containers.visit(it.key));
                    containers.back_up(plan, beside.as_ref(), &own.control).map(|it| done(it, disks))
                }
            });
            let _ = own.result.set(match report {
                Ok(report) => report,
                Err(Failure { cause, text }) => {
                    let reason = match cause {
                        Cause::Interrupted => "interrupted",
                        Cause::NoBackup => "no-such-backup",
                        Cause::WrongPassword => "wrong-password",
                        Cause::Other => "backup-failed",
                    };
                    Report::Failed(wire::TaskFailed {
                        field: String::new(),
                        reason: reason.to_owned(),
                        text: text[..text.floor_char_boundary(1_000)].to_owned(),
                    })
                }
            });
        });
        std::thread::spawn(move || {
            while watched.result.get().is_none() && lock(&watched.wanted).elapsed() < UNWANTED_FOR {
                std::thread::sleep(TELL_EVERY);
            }
            watched.control.is_cancelled.store(true, Ordering::Relaxed);
        });
        attempt
    }
}

/// Sends progress and the result for as long as the leader listens.
fn follow(attempt: &Attempt, task_id: u64, session: &Session, is_run: bool) {
    let mut told = Instant::now();
    while !session.is_gone(task_id) {
        *lock(&attempt.wanted) = Instant::now();
        if let Some(result) = attempt.result.get() {
            // Fails if the session is over, and then the next leader asks.
            return drop(session.reports.blocking_send(report_message(task_id, result.clone())));
        }
        if told.elapsed() >= TELL_EVERY {
            let (bytes, bytes_total) = *lock(&attempt.control.progress);
            let _ = session.reports.try_send(report_message(
                task_id,
                Report::Progress(wire::TaskProgress { bytes, bytes_total, ..Default::default() }),
            ));
            told = Instant::now();
        }
        std::thread::sleep(LOOK);
    }
    attempt.control.is_cancelled.fetch_or(!is_run, Ordering::Relaxed);
}

fn done(outcome: Outcome, disks: Vec<u64>) -> Report {
    let Outcome { made, backups, more, unreadable, definition, version, note, tidied, files } = outcome;
    let read = || proto::rest::from_json::<v1::SavedDefinition>("quorate.v1.SavedDefinition", &definition);
    let definition = match (!definition.is_empty()).then(read).transpose() {
        Ok(saved) if saved.as_ref().is_none_or(|it| it.encoded_len() <= DEFINITION_MAX) => {
            saved.unwrap_or_default().encode_to_vec()
        }
        Ok(_) => {
            return failed(
                "backup-failed",
                "its manifest is larger than 3 MiB; restore its containers by name".to_owned(),
            );
        }
        Err(why) => return failed("backup-failed", format!("a newer version may have made it: {why}")),
    };
    let made = made.map(|it| wire::Backup {
        id: it.id,
        at_unix_ms: 0,
        bytes: it.bytes,
        added_bytes: it.added_bytes,
        pause_ns: it.pause_ms * 1_000_000,
        is_smeared: it.is_smeared,
        left_out: String::new(),
    });
    Report::Backup(wire::BackupTaskDone {
        made,
        backups: backups.iter().map(Listed::message).collect(),
        more,
        unreadable,
        definition: definition.into(),
        version,
        disks,
        receiver: None,
        note,
        files: files.into(),
        tidied: tidied.map(|(fault, is_busy)| wire::Tidied { fault, is_busy }),
    })
}

impl From<ConvertError> for Failure {
    fn from(error: ConvertError) -> Failure {
        Failure { cause: Cause::Other, text: error.to_string() }
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Failure {
        WorkError::from(error).into()
    }
}

/// Converts a required field.
fn field<T, U: TryFrom<T, Error = ConvertError>>(name: &str, value: Option<T>) -> Result<U, ConvertError> {
    value.ok_or_else(|| ConvertError::missing(name))?.try_into()
}

fn beside(spec: &WantedSpec, epoch: u64, pause_max_ns: u64) -> Beside {
    let pause_max = Duration::from_nanos(if pause_max_ns == 0 { BACKUP_PAUSE_MAX.0 } else { pause_max_ns });
    Beside { key: (spec.container, Epoch(epoch)), hooks: spec.spec.backup.clone(), pause_max }
}

fn held_disks(containers: &Containers, spec: &WantedSpec, protected: &[u64]) -> Vec<SharedDisk> {
    let backing = |disk: &WantedDisk| {
        let cluster::agent::Source::Image { storage, .. } = &disk.source else { return None };
        let driver = containers.storages().driver(storage);
        Some(Backing { folder: driver.disk_source(disk.id).ok()?.folder, room: driver.room(disk.id.into()) })
    };
    let held = spec.disks.iter().filter(|disk| disk.mount.is_some()).map(|disk| SharedDisk {
        path: (*disk.part.path).into(),
        is_protected: protected.contains(&disk.id.0),
        backing: backing(disk),
    });
    held.collect()
}

/// Mounts the volume of a loan, if there is one. May block with its storage.
pub(super) fn borrow(
    containers: &Containers,
    loan: Option<wire::Loan>,
    needs_room: bool,
) -> Result<Option<Borrowed>, Failure> {
    let loan = loan.map(Loan::try_from).transpose()?;
    loan.map(|loan| containers.storages().borrow(&loan, needs_room)).transpose().map_err(|error| {
        // Its container has stopped or moved since the order.
        let is_gone = crate::chain(&error).ends_with(&StorageError::NotHeldHere.to_string());
        Failure { cause: if is_gone { Cause::Interrupted } else { Cause::Other }, text: crate::chain(&error) }
    })
}

fn expect(containers: &Arc<Containers>, order: wire::ExpectFiles) -> Result<Report, Failure> {
    let wire::ExpectFiles { container, epoch, run, is_final, loan, storage_path } = order;
    let (spec, loan) = (container.map(WantedSpec::try_from).transpose()?, loan.map(Loan::try_from).transpose()?);
    let arrival = spec.map(|spec| Arrival { spec, epoch: Epoch(epoch), run, is_final, loan });
    let receiver = Some((&containers.expect_files(arrival, storage_path)?).into());
    Ok(Report::Backup(wire::BackupTaskDone { receiver, ..wire::BackupTaskDone::default() }))
}

fn send(containers: &Arc<Containers>, order: wire::SendFiles, control: &Arc<Control>) -> Result<Outcome, Failure> {
    let receiver = field("receiver", order.receiver)?;
    let Some(spec) = order.container.map(WantedSpec::try_from).transpose()? else {
        return containers.send_files((Source::of_folder(order.template_path.into()), true), receiver, None, control);
    };
    // The programs before and after are for copies that are used as they are.
    let beside = order.runs.then(|| Beside { hooks: Default::default(), ..beside(&spec, order.epoch, 0) });
    let live = beside.as_ref().map(|it| containers.live_source(it.key, None)).transpose()?;
    let area = volume_of(containers, &spec, live)?;
    if order.epoch != 0 && !area.folder.exists() {
        return Err(Failure { cause: Cause::Other, text: format!("{} is missing", area.folder.display()) });
    }
    containers.send_files((area, false), receiver, beside.as_ref(), control)
}

/// Returns the files of a container. A missing volume is an error, or its emptiness would be copied.
fn volume_of(containers: &Containers, spec: &WantedSpec, live: Option<Live>) -> Result<Source, Failure> {
    let driver = containers.storages().driver(&spec.storage);
    // A running container still has its image after that was deleted.
    if live.is_none() {
        driver.check_volume(spec.container, &containers.volume_spec(spec)?)?;
    }
    Ok(Source { live, ..driver.source(spec.container)?.0 })
}

/// May block with a storage.
fn plan(containers: &Containers, task: wire::BackupTask) -> Result<(BackupPlan, Option<Beside>), Failure> {
    let filter = |order: wire::BackupFilter| Filter {
        tags: order.tags,
        without_tag: order.without_tag,
        preferred_tag: order.preferred_tag,
        host: order.host,
        id: order.id,
        likely_id: order.likely_id,
        is_latest: order.is_latest,
        series: order.series,
        has_disks: order.has_disks,
        reads: order.reads.into_iter().map(|it| (it.name, it.backup)).collect(),
        until_unix_ms: order.until_unix_ms,
    };
    let snapshot = |order: wire::LiveSnapshot| {
        let spec: WantedSpec = field("container", order.container)?;
        let (area, snapshots) = containers.storages().driver(&spec.storage).source(spec.container)?;
        let (epoch, room) =
            (Epoch(order.epoch), containers.storages().driver(&spec.storage).room(spec.container.into()));
        let plan = SnapshotPlan { area, snapshots, epoch, number: order.number, keep: order.keep, room };
        Ok::<_, Failure>((plan, beside(&spec, order.epoch, order.pause_max_ns)))
    };
    let (operation, beside) = match task.what.ok_or_else(|| ConvertError::missing("what"))? {
        What::End(_) | What::ExpectFiles(_) | What::SendFiles(_) | What::DropTemplate(_) | What::DropCache(_) => {
            unreachable!("these need no plan")
        }
        What::Open(creates) => (Operation::Open { creates }, None),
        What::List(order) => (Operation::List(filter(order)), None),
        What::Read(order) => (Operation::Read(filter(order)), None),
        What::ListFiles(wire::ListFiles { backup, path, disk, after, limit }) => {
            (Operation::Browse(BrowsePlan { backup, path: path.into(), disk, after, limit: limit as usize }), None)
        }
        What::Save(order) => save(containers, order).map(|(plan, beside)| (Operation::Save(plan), beside))?,
        What::Snapshot(order) => {
            let (mut plan, beside) = snapshot(order)?;
            plan.area.live = Some(containers.live_source(beside.key, None)?);
            (Operation::Snapshot(plan), Some(beside))
        }
        What::RemoveSnapshots(order) => (Operation::RemoveSnapshots(snapshot(order)?.0), None),
        What::RestoreFiles(order) => {
            let (spec, files): (WantedSpec, FileRestore) =
                (field("container", order.container)?, field("files", order.files)?);
            let beside = beside(&spec, order.epoch, 0);
            let driver = containers.storages().driver(&spec.storage);
            let (_, snapshots) = driver.source(spec.container)?;
            // The volume grows for the replaced files only afterwards.
            let room = Room { has_grown: false, ..driver.room(spec.container.into()) };
            let plan = FilesPlan {
                snapshot: files.snapshot.map(|epoch| snapshots.join(epoch.0.to_string())),
                keeps_in: order.keeps_as.map(|number| snapshots.join(number.to_string())),
                volume: Backing { folder: snapshots, room },
                disks: held_disks(containers, &spec, &order.protected_disks),
                run: task.run,
                backup: files.backup.to_string(),
                path: (*files.path).into(),
                to: (*files.to).into(),
                replaces: files.replaces,
                pid: containers.pid_in_own_root(beside.key)?,
            };
            (Operation::RestoreFiles(plan), Some(beside))
        }
        What::FillDisk(order) => {
            let (fill, storage): (DiskFill, Storage) = (field("fill", order.fill)?, field("storage", order.storage)?);
            let driver = containers.storages().driver(&storage);
            let (backup, orphan) = match fill.source {
                DiskSource::Backup { backup, disk, .. } => ((backup.to_string(), disk.to_string()), None),
                DiskSource::Orphan(id) => (Default::default(), Some(driver.orphaned_disk(id, DiskId(order.disk))?)),
            };
            let disk = driver.disk_source(DiskId(order.disk))?;
            (
                Operation::FillDisk(DiskPlan {
                    disk,
                    bytes: order.bytes,
                    snapshot: fill.snapshot,
                    run: task.run,
                    backup,
                    orphan,
                    room: driver.room(DiskId(order.disk).into()),
                }),
                None,
            )
        }
        What::Tidy(wire::TidyRepository {
            forget,
            keep,
            prunes,
            check,
            checks_index,
            lists,
            good,
            keep_since_unix_ms,
        }) => {
            let (keep, good) = (field("keep", keep)?, good.into_iter().collect());
            (
                Operation::Tidy(TidyPlan {
                    forget,
                    keep,
                    prunes,
                    check,
                    checks_index,
                    lists,
                    good,
                    keep_since_unix_ms,
                }),
                None,
            )
        }
    };
    let repository = task.repository.map(Repository::try_from).transpose()?;
    let repository = repository.map(|repository| containers.tools().map(|tools| (tools, repository))).transpose()?;
    Ok((BackupPlan { repository, relay: None, operation }, beside))
}

fn save(containers: &Containers, order: wire::SaveFiles) -> Result<(SavePlan, Option<Beside>), Failure> {
    let spec = order.container.map(WantedSpec::try_from).transpose()?;
    let beside = spec.as_ref().filter(|_| order.runs).map(|spec| beside(spec, order.epoch, order.pause_max_ns));
    let live = |disk| beside.as_ref().map(|it| containers.live_source(it.key, disk)).transpose();
    let (mut area, mut templates, mut disks) = (None, Vec::new(), Vec::new());
    if let Some(spec) = spec.as_ref().filter(|_| !order.is_disks_only) {
        area = Some(volume_of(containers, spec, live(None)?)?);
        templates = containers.templates_of(spec);
    }
    for wire::SavedDisk { id, name, storage } in order.disks {
        let source = match storage.map(Storage::try_from).transpose()? {
            Some(storage) => containers.storages().driver(&storage).disk_source(DiskId(id))?,
            None => Source::default(),
        };
        disks.push((name, Source { live: live(Some(DiskId(id)))?, ..source }));
    }
    let wire::SaveFiles { runs, host, series, tags, definition, before, at_unix_ms, .. } = order;
    // The backup of a disk alone has no definition that would tell a restore of excluded paths.
    let spec = spec.filter(|_| area.is_some());
    let excludes = spec.map_or_else(Excludes::default, |WantedSpec { spec, .. }| Excludes {
        paths: spec.backup.exclude.iter().map(|it| (**it).into()).collect(),
        disks: spec.disks.iter().map(|it| (it.disk.to_string(), (*it.path).into())).collect(),
    });
    let pause_max = beside.as_ref().map_or(Duration::ZERO, |it| it.pause_max);
    let before = before.map(|it| Previous { id: it.id, begun: (it.at_unix_ms / 1_000) as i64, bytes: it.bytes });
    Ok((
        SavePlan {
            area,
            disks,
            templates,
            runs,
            epoch: Epoch(order.epoch),
            host,
            series,
            tags,
            definition,
            pause_max,
            before,
            at_unix_ms,
            excludes,
        },
        beside,
    ))
}
