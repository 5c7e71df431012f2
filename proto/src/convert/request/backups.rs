//! Requests about backup targets, backups and adoption. `apply` checks their limits.

use std::sync::Arc;

use cluster::command::{BackupCommand, Creation};
use cluster::query::backups::subjects;
use cluster::{
    BackupSpec, BackupTarget, Command, ContainerId, Desired, DiskFill, DiskId, DiskSource, FileRestore, ForeignCopy,
    Job, Keep, NodeId, Repository, Schedule, Span, State, Subject, Work,
};

use super::{container, disk, millis, node};
use crate::convert::disk::argv;
use crate::convert::spec::{self, SpecDefaults};
use crate::convert::view::backups::DAYS;
use crate::convert::{ConvertError, Result, name, required};
use crate::v1::{self, restore_backup_request::Into};

/// Returns the target of that name, or the only one.
pub fn backup_target<'s>(state: &'s State, text: &str) -> Result<&'s Arc<BackupTarget>> {
    let targets = &state.backups().targets;
    let names = || targets.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match (text, targets.values().next()) {
        (_, None) => Err(ConvertError::not_found("target", "there is no backup target")
            .hint("add one with `quoratectl backup target add`")),
        ("", Some(only)) if targets.len() == 1 => Ok(only),
        ("", _) => Err(ConvertError::invalid("target", format!("is required, because there are several: {}", names()))
            .hint("name one with --target")),
        _ => targets.get(&name("target", text)?).ok_or_else(|| {
            ConvertError::not_found("target", format!("there is no backup target {text}"))
                .hint(format!("there are {}", names()))
        }),
    }
}

pub(in crate::convert) fn wishes(said: v1::BackupSpec) -> Result<BackupSpec> {
    // People end folders with a slash.
    let exclude = said.exclude.iter().map(|path| path.strip_suffix('/').filter(|it| !it.is_empty()).unwrap_or(path));
    Ok(BackupSpec {
        is_off: said.off,
        before: argv(said.before),
        after: argv(said.after),
        is_drill: false,
        exclude: exclude.map(Box::from).collect(),
        pause_max: millis("backup.pause_max_ms", said.pause_max_ms.unwrap_or(0))?,
    })
}

pub(super) fn set_target(state: &State, said: v1::BackupTarget) -> Result<Command> {
    let called = name("name", &said.name)?;
    let old = state.backups().targets.get(&called).map(|old| Repository::clone(&old.repository)).unwrap_or_default();
    let v1::BackupSecrets { password, environment, ssh_key, ssh_known_hosts, ca_certificate } =
        said.secrets.unwrap_or_default();
    let or = |new: &str, old: Arc<str>| if new.is_empty() { old } else { new.into() };
    // OpenSSH refuses a key with the line ends of Windows, or without the last one.
    let lines =
        |text: &str| text.trim_start_matches('\u{feff}').lines().flat_map(|line| [line, "\n"]).collect::<String>();
    let mut variables = (*old.environment).clone();
    variables.extend(environment);
    variables.retain(|_, value| !value.is_empty());
    let address = said.address.trim();
    let address = if address.starts_with('/') && address.len() > 1 { address.trim_end_matches('/') } else { address };
    let repository = Repository {
        address: or(address, old.address),
        // restic reads a password file in the same way.
        password: or(password.trim_start_matches('\u{feff}').trim(), old.password),
        environment: Arc::new(variables),
        ssh_key: or(&lines(&ssh_key), old.ssh_key),
        ssh_known_hosts: or(&lines(&ssh_known_hosts), old.ssh_known_hosts),
        ca_certificate: or(&lines(&ca_certificate), old.ca_certificate),
        is_read_only: said.read_only.unwrap_or(old.is_read_only),
    };
    let mut schedule = schedule(said.schedule.unwrap_or_default()).map_err(|error| error.under("schedule"))?;
    // A client of 0.5.0 does not know the field, and must not shorten the time.
    schedule.keep_within = schedule.keep_within.or_else(|| state.backups().targets.get(&called)?.schedule.keep_within);
    Ok(Command::Backup(BackupCommand::SetTarget { name: called, repository: Arc::new(repository), schedule }))
}

/// Secrets lie together in the request.
pub(super) fn target_path(field: &str) -> String {
    let is_secret = ["password", "environment", "ssh_key", "ssh_known_hosts", "ca_certificate"].contains(&field);
    format!("target.{}{field}", if is_secret { "secrets." } else { "" })
}

fn schedule(said: v1::BackupSchedule) -> Result<Schedule> {
    let (last, hourly, daily) = (said.keep_last, said.keep_hourly, said.keep_daily);
    let (weekly, monthly, yearly) = (said.keep_weekly, said.keep_monthly, said.keep_yearly);
    let wrong =
        || ConvertError::invalid("at", format!("{:?} is not a time such as 02:00, Sun 02:00 or 02:00+01:00", said.at));
    Ok(Schedule {
        every: millis("every_ms", said.every_ms)?,
        at: time_of_week(&said.at).ok_or_else(wrong)?,
        keep: Keep { last, hourly, daily, weekly, monthly, yearly },
        pause_max: millis("pause_max_ms", said.pause_max_ms)?,
        verify_every: millis("verify_every_ms", said.verify_every_ms)?,
        alarm_after: millis("alarm_after_ms", said.alarm_after_ms)?,
        keep_within: said.keep_within_ms.map(|it| millis("keep_within_ms", it)).transpose()?,
    })
}

/// Reads `2:00`, `02:30:00`, `Sun 02:00` or `02:00+01:00`, and returns the time after Thursday 00:00 UTC.
fn time_of_week(text: &str) -> Option<Span> {
    const DAY: u64 = 24 * 60;
    let text = text.trim().to_lowercase();
    if text.is_empty() {
        return Some(Span::ZERO);
    }
    let (day, rest) = text.split_at(text.find(|it: char| !it.is_ascii_alphabetic()).unwrap_or(text.len()));
    let is_day = |known: &&str| day.starts_with(&known.to_lowercase());
    let (day, period) = match day {
        "" => (0, DAY),
        _ => (DAYS.iter().position(is_day)? as u64, 7 * DAY),
    };
    let rest = rest.replace("utc", "").replace('z', "");
    let (time, offset) = rest.split_at(rest.find(['+', '-']).unwrap_or(rest.len()));
    let time = if time.trim().is_empty() && period > DAY { 0 } else { minutes(time)? };
    let ahead = match offset.split_at_checked(1) {
        None => 0,
        Some((sign, digits)) => {
            let (hours, rest) = digits.split_once(':').or(digits.split_at_checked(2)).unwrap_or((digits, ""));
            let size = minutes(&format!("{hours}:{}", if rest.is_empty() { "0" } else { rest }))?;
            if sign == "+" { size } else { period - size }
        }
    };
    Some(Span::seconds((day * DAY + time + period - ahead) % period * 60))
}

/// Reads `2:00` or `02:30:00`.
fn minutes(text: &str) -> Option<u64> {
    match text.trim().split(':').map(|part| part.parse::<u64>().ok()).collect::<Option<Vec<_>>>()?[..] {
        [hours @ 0..24, minutes @ 0..60] | [hours @ 0..24, minutes @ 0..60, 0] => Some(hours * 60 + minutes),
        _ => None,
    }
}

pub(super) fn ask(works: Vec<Work>) -> Command {
    Command::Backup(BackupCommand::Ask { works, is_scheduled: false })
}

fn containers(state: &State, names: &[String]) -> Result<Vec<ContainerId>> {
    let id = |(place, text): (usize, &String)| Ok(container(state, &format!("containers[{place}]"), text)?.id);
    names.iter().enumerate().map(id).collect()
}

pub(super) fn start(state: &State, said: &v1::StartBackupRequest) -> Result<Command> {
    let target = &backup_target(state, &said.target)?.name;
    let mut named: Vec<Subject> = containers(state, &said.containers)?.into_iter().map(Subject::Container).collect();
    for (place, text) in said.disks.iter().enumerate() {
        named.push(Subject::Disk(disk(state, &format!("disks[{place}]"), text)?.id));
    }
    if named.is_empty() {
        let has_saved_holder = |id| {
            let holder = state.disk_with_id(id).and_then(|disk| state.container(disk.writer()?.0));
            holder.is_some_and(|holder| !holder.spec.backup.is_off)
        };
        named.extend(subjects(state).filter(|it| !matches!(it, Subject::Disk(id) if has_saved_holder(*id))));
    }
    named.sort();
    named.dedup();
    Ok(ask(named.into_iter().map(|subject| Work::Save { target: target.clone(), subject }).collect()))
}

pub(super) fn verify(state: &State, said: &v1::VerifyBackupRequest) -> Result<Command> {
    let target = &backup_target(state, &said.target)?.name;
    let mut named = containers(state, &said.containers)?;
    if named.is_empty() {
        let is_saved = |id| state.coverage(target, Subject::Container(id)).is_some_and(|it| it.good.is_some());
        named.extend(state.containers().filter(|it| it.desired == Desired::Running && is_saved(it.id)).map(|it| it.id));
    }
    if named.is_empty() {
        return Err(ConvertError::not_found("containers", format!("no running container has a backup on {target}"))
            .hint("create some with `quoratectl backup create`"));
    }
    Ok(ask(named.into_iter().map(|container| Work::Verify { target: target.clone(), container }).collect()))
}

pub(super) fn restore(state: &State, said: v1::RestoreBackupRequest) -> Result<Command> {
    let (target, backup) = (backup_target(state, &said.target)?.name.clone(), said.backup.into());
    let (origin, is_copy) = match state.has_level(cluster::level::BACKUP_RECORDS) {
        true => (said.origin.into(), said.copy),
        false => Default::default(),
    };
    let job = |is_new| Job::Retrieve { target, backup, bytes: said.bytes, is_new, origin, is_copy };
    match required("container", said.into)? {
        Into::Container(text) => {
            Ok(Command::BeginJob { container: container(state, "container", &text)?.id, job: job(false) })
        }
        Into::Spec(spec) => create(state, spec, job(true), None, None),
    }
}

/// What is refused of a new container lies in `spec`.
pub(super) fn restore_path(field: &str) -> String {
    if ["backup", "origin"].contains(&field) { field.to_owned() } else { format!("spec.{}", super::said_as(field)) }
}

fn create(
    state: &State,
    said: v1::ContainerSpec,
    job: Job,
    home: Option<NodeId>,
    copy: Option<ForeignCopy>,
) -> Result<Command> {
    let (spec, annotations) =
        spec::asked(said, state, &SpecDefaults::of_restored(state)).map_err(|error| error.under("spec"))?;
    let creation = Creation {
        spec: Arc::new(spec),
        annotations: Arc::new(annotations),
        job,
        home,
        run: None,
        note: Default::default(),
        copy,
    };
    Ok(Command::Backup(BackupCommand::Create(Box::new(creation))))
}

/// Returns the command that creates the copy with which `run` verifies a backup. `saved` is the definition in that backup,
/// and the copy lies on the storage of `original`. `note` says what the copy lacks.
pub fn drill(
    state: &State,
    run: u64,
    original: &cluster::Container,
    saved: v1::ContainerSpec,
    job: Job,
    note: cluster::StoredReason,
) -> Result<Command> {
    let (networks, services, disks, group, after, preferred_owners) = Default::default();
    let (storage, possible_owners) = (original.spec.storage.to_string(), Vec::new());
    let alone = v1::ContainerSpec {
        storage,
        networks,
        services,
        disks,
        group,
        after,
        is_optional: false,
        possible_owners,
        preferred_owners,
        ..saved
    };
    let (mut spec, _) = spec::asked(alone, state, &SpecDefaults::of_restored(state))?;
    spec.possible_owners = Arc::clone(&original.spec.possible_owners);
    let spec = Arc::new(cluster::query::backups::drill_spec(&spec, run));
    Ok(Command::Backup(BackupCommand::Create(Box::new(Creation {
        spec,
        annotations: Arc::default(),
        job,
        home: None,
        run: Some(run),
        note,
        copy: None,
    }))))
}

pub(super) fn adopt(state: &State, said: v1::AdoptRequest) -> Result<Command> {
    is_off(said.old_cluster_is_off)?;
    let from = said.orphan.strip_prefix('c').and_then(|number| number.parse().ok()).map(ContainerId);
    let from = from.ok_or_else(|| {
        ConvertError::invalid("orphan", format!("{:?} is not a container id, such as c12", said.orphan))
    })?;
    let spec = required("spec", said.spec)?;
    let home = match super::storage(state, "spec.storage", &spec.storage)?.kind.is_local() {
        true => Some(node(state, "node", &said.node)?.id),
        false => None,
    };
    let copy = foreign_copy(state, &name("spec.storage", &spec.storage)?, said.copy)?;
    create(state, spec, Job::Adopt { from }, home, copy)
}

/// Errs unless there is a copy just if the storage is a mirror.
fn foreign_copy(state: &State, storage: &cluster::Name, said: Option<v1::OrphanCopy>) -> Result<Option<ForeignCopy>> {
    match (state.storage(storage).is_some_and(|it| it.kind.is_mirror()), said) {
        (true, said) => {
            let v1::OrphanCopy { node: called, folder, bytes } = required("copy", said)?;
            Ok(Some(ForeignCopy { node: node(state, "copy.node", &called)?.id, folder: folder.into(), bytes }))
        }
        (false, Some(_)) => Err(ConvertError::invalid("copy", format!("storage {storage} is no mirror"))),
        (false, None) => Ok(None),
    }
}

fn is_off(confirmed: bool) -> Result<()> {
    let hint = "switch off all machines of the old cluster first; otherwise a container could run twice";
    if confirmed { Ok(()) } else { Err(ConvertError::missing("old_cluster_is_off").hint(hint)) }
}

pub(super) fn restore_files(state: &State, said: &v1::RestoreFilesRequest) -> Result<Command> {
    // People end folders with a slash.
    let path = |text: &str| Arc::<str>::from(if text.len() > 1 { text.trim_end_matches('/') } else { text });
    let files = FileRestore {
        target: Some(backup_target(state, &said.target)?.name.clone()),
        backup: said.backup.as_str().into(),
        snapshot: None,
        container: container(state, "container", &said.container)?.id,
        path: path(&said.path),
        to: match (said.to.as_str(), path(&said.path).rsplit('/').next()) {
            ("", _) => path(&said.path),
            (folder, Some(name)) if folder.ends_with('/') => format!("{}/{name}", folder.trim_end_matches('/')).into(),
            (to, _) => to.into(),
        },
        replaces: said.replace,
    };
    Ok(ask(vec![Work::RestoreFiles(Arc::new(files))]))
}

pub(super) fn fill_disk(state: &State, said: &v1::FillDiskRequest) -> Result<Command> {
    let filled = disk(state, "disk", &said.disk)?.name.clone();
    let source = match said.orphan {
        0 => DiskSource::Backup {
            target: backup_target(state, &said.target)?.name.clone(),
            backup: said.backup.as_str().into(),
            disk: if said.saved_disk.is_empty() { filled.clone() } else { name("saved_disk", &said.saved_disk)? },
        },
        id => is_off(said.old_cluster_is_off).map(|()| DiskSource::Orphan(DiskId(id)))?,
    };
    let storage = state.disk(&filled).and_then(|disk| disk.storage()).filter(|_| said.orphan != 0);
    let copy = storage.map(|storage| foreign_copy(state, storage, said.copy.clone())).transpose()?.flatten();
    Ok(ask(vec![Work::FillDisk(Arc::new(DiskFill { disk: filled, source, snapshot: 0, copy }))]))
}

pub(super) fn forget(state: &State, said: v1::ForgetBackupsRequest) -> Result<Command> {
    Ok(ask(vec![Work::Tidy { target: backup_target(state, &said.target)?.name.clone(), forget: argv(said.backups) }]))
}

/// Without a note, the pin is released.
pub(super) fn pin(state: &State, target: &str, backup: &str, note: Option<&str>) -> Result<Command> {
    let (target, note) = (backup_target(state, target)?.name.clone(), note.map(|note| note.trim().into()));
    Ok(Command::Backup(BackupCommand::Pin { target, backup: backup.into(), note }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_day_is_read_as_people_write_it() {
        let minutes = |text| time_of_week(text).map(|span| span.as_millis() / 60_000);
        assert_eq!(["", "2:00", "02:30", " 23:59:00"].map(minutes), [Some(0), Some(120), Some(150), Some(1439)]);
        assert_eq!(["24:00", "2", "2am", "02:60", "02:00:30", "-1:00"].map(minutes), [None; 6]);
        let in_utc = ["02:00 UTC", "02:00Z", "02:00+01:00", "00:30 +0100", "22:00-5"];
        assert_eq!(in_utc.map(minutes), [120, 120, 60, 1_410, 180].map(Some));
        let days = ["Thu 02:00", "sunday 2:00", "Fri", "Thu 00:00+02:00", "Wed 23:00-02:00"];
        assert_eq!(days.map(minutes), [120, 4_440, 1_440, 9_960, 60].map(Some));
        assert_eq!(["02:00 CET", "02:00 Europe/Berlin", "Mo 02:00", "02:00+", "02:00+25"].map(minutes), [None; 5]);
    }
}
