//! Opens, lists and tidies a repository. Snapshots without Quorate's tags are never shown or removed.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use backup_history::{Histories, Series, retention, tags, unreadable_note};
use cluster::Keep;
use proto::{v1, wire};
use rustix::fs::{Mode, OFlags};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde::{Deserialize, Serialize};

use super::link::Link;
use super::restic::{RETRY_LOCK, Restic, Running, shortened};
use super::{BackupError, CONFIG, DISKS, Outcome, Result, stage};
use crate::host::error::Step as _;

/// Maximum number of backups in one answer.
const LISTED_MAX: usize = 10_000;
/// Maximum number of ids in one command, and of unreadable snapshots in one answer.
const IDS_MAX: usize = 1_000;
/// Begins the tag with the id of a snapshot that does not count.
const VOIDS: &str = "voids=";
/// Words with which `restic check` and `prune` end on a repository that lacks something.
const DAMAGE: [&str; 4] =
    ["repository contains errors", "index is not complete", "missing in repo", "not found in repository"];

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    pub tags: Vec<String>,
    pub without_tag: String,
    pub preferred_tag: String,
    pub host: String,
    pub id: String,
    pub likely_id: String,
    pub is_latest: bool,
    pub series: Vec<String>,
    pub has_disks: bool,
    /// The names of disks that are read in full, each with its backup.
    pub reads: Vec<(String, String)>,
    /// Later backups count as absent; 0 for no limit.
    #[serde(default)]
    pub until_unix_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TidyPlan {
    pub forget: Vec<String>,
    pub keep: Keep,
    pub prunes: bool,
    /// The part of the data that is read; empty for none.
    pub check: String,
    pub checks_index: bool,
    /// The outcome has the newest backups that stay, also after a failure.
    pub lists: bool,
    /// The ids of the last good and the pinned backups, which stay and are listed. A newer snapshot may be that of a
    /// failed run.
    pub good: BTreeSet<String>,
    /// All backups from this time on stay.
    #[serde(default)]
    pub keep_since_unix_ms: Option<u64>,
}

/// A snapshot, as `restic snapshots --json` prints it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listed {
    id: String,
    time: String,
    hostname: String,
    tags: Vec<String>,
    paths: Vec<String>,
    summary: Summary,
    /// The snapshot that restic has made it from, if any.
    original: String,
    /// Not from restic: if it is not of one moment, the id of the newest older backup that is.
    consistent: String,
    /// Not from restic: the date in place of `time`, if that came from a clock that was ahead.
    corrected_unix_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Summary {
    total_bytes_processed: u64,
    data_added_packed: u64,
}

impl Listed {
    /// Returns its time in milliseconds since 1970. Quorate's snapshots have it in UTC.
    fn unix_ms(&self) -> u64 {
        let time = humantime::parse_rfc3339(&self.time).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        self.corrected_unix_ms.unwrap_or(time.map_or(0, |time| time.as_millis() as u64))
    }

    fn value(&self, tag: &str) -> Option<&str> {
        self.tags.iter().find_map(|it| it.strip_prefix(tag))
    }

    /// Returns the time of its cluster, which never goes back.
    fn cluster_time(&self) -> u64 {
        self.unix_ms().saturating_add(self.value(tags::CLOCK_AHEAD).and_then(|ms| ms.parse().ok()).unwrap_or(0))
    }

    pub fn message(&self) -> wire::ListedBackup {
        let series = self.paths.first().and_then(|path| Path::new(path).strip_prefix(stage::ROOT).ok());
        wire::ListedBackup {
            id: self.id.clone(),
            at_unix_ms: self.unix_ms(),
            host: self.hostname.clone(),
            tags: self
                .tags
                .iter()
                .cloned()
                .chain((!self.original.is_empty()).then(|| tags::REPAIRED.to_owned()))
                .collect(),
            bytes: self.summary.total_bytes_processed,
            added_bytes: self.summary.data_added_packed,
            series: series.map(|it| it.display().to_string()).unwrap_or_default(),
            consistent: self.consistent.clone(),
        }
    }

    fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|it| it == tag)
    }
}

pub fn open(restic: &Restic, link: &mut Link, creates: bool) -> Result<Outcome> {
    match restic.run(restic.command(&["cat", "config", "--no-lock"]), link) {
        Err(BackupError::NoRepository(_)) if creates => {
            check_new_folder(Path::new(&restic.address))?;
            restic.run(restic.command(&["init"]), link)
        }
        opened => opened,
    }?;
    Ok(Outcome { version: restic.version.clone(), ..Outcome::default() })
}

/// Errs if a new repository at this address would be a mistake in typing or mounting.
fn check_new_folder(address: &Path) -> Result<()> {
    let has_files =
        |mut entries: fs::ReadDir| entries.any(|entry| entry.is_ok_and(|it| it.file_name() != "lost+found"));
    match address.parent().filter(|_| address.is_absolute()) {
        Some(above) if !above.exists() => {
            Err(BackupError::Path(above.to_owned(), "does not exist; mount or create it on every node"))
        }
        Some(_) if fs::read_dir(address).is_ok_and(has_files) => {
            Err(BackupError::Path(address.to_owned(), "has files but no repository; name a new directory in it"))
        }
        _ => Ok(()),
    }
}

/// Returns all snapshots, newest first, and the ids of the unreadable ones. Those that were voided are drafts.
fn snapshots(restic: &Restic, link: &mut Link, options: &[&str]) -> Result<(Vec<Listed>, Vec<String>)> {
    let mut list = || restic.run(restic.command(&[&["snapshots", "--json", "--no-lock"], options].concat()), link);
    let mut listed = list()?;
    if !listed.unreadable.is_empty() {
        // A snapshot that was removed during the first list is not in the second.
        let first = std::mem::replace(&mut listed, list()?);
        listed.unreadable.retain(|id| first.unreadable.contains(id));
    }
    let mut all: Vec<Listed> = serde_json::from_slice(&listed.output).step("read restic's list")?;
    let voided: BTreeSet<String> =
        all.iter().flat_map(|it| &it.tags).filter_map(|tag| Some(tag.strip_prefix(VOIDS)?.to_owned())).collect();
    let is_voided = |id: &str| !id.is_empty() && voided.contains(id);
    for snapshot in all.iter_mut().filter(|it| is_voided(&it.id) || is_voided(&it.original)) {
        snapshot.tags.retain(|tag| tag != tags::BACKUP);
        snapshot.tags.push(tags::DRAFT.to_owned());
    }
    sort_newest_first(&mut all);
    Ok((all, listed.unreadable.into_iter().take(IDS_MAX).collect()))
}

/// Sorts by date. A backup that was made while the dates of its cluster were wrong gets the date at which it was really
/// made. So one from the future pushes out no newer one, and one from the past does not age those before it.
fn sort_newest_first(all: &mut [Listed]) {
    /// Facts about a backup's successor in the same cluster.
    struct Next {
        date: u64,
        time: u64,
        least_ahead_ms: u64,
    }
    all.sort_by_cached_key(|it| std::cmp::Reverse(it.cluster_time()));
    let mut successors = std::collections::BTreeMap::<String, Next>::new();
    for snapshot in all.iter_mut().filter(|it| it.has(tags::BACKUP)) {
        let (cluster, time) = (snapshot.value(tags::CLUSTER).unwrap_or_default().to_owned(), snapshot.cluster_time());
        let next = successors.get(&cluster);
        // A correction that was later taken back came from clocks that were behind.
        let least_ahead_ms = (time - snapshot.unix_ms()).min(next.map_or(u64::MAX, |next| next.least_ahead_ms));
        let mut date = time - least_ahead_ms;
        if let Some(next) = next.filter(|next| date > next.date) {
            date = next.date.saturating_sub(next.time - time);
        }
        snapshot.corrected_unix_ms = Some(date);
        successors.insert(cluster, Next { date, time, least_ahead_ms });
    }
    all.sort_by_cached_key(|it| std::cmp::Reverse(it.unix_ms()));
}

/// Returns the backups among `snapshots`, and what their tags say.
fn backups(snapshots: &[Listed]) -> (Vec<&Listed>, Vec<v1::Backup>) {
    snapshots.iter().filter(|it| it.has(tags::BACKUP)).map(|it| (it, tags::read(it.message()))).unzip()
}

pub fn list(restic: &Restic, link: &mut Link, filter: &Filter) -> Result<Outcome> {
    let (mut all, unreadable) = snapshots(restic, link, &[])?;
    all.retain(|it| filter.until_unix_ms == 0 || it.unix_ms() <= filter.until_unix_ms);
    Ok(Outcome { unreadable, ..select(&all, filter, &BTreeSet::new()) })
}

/// Returns the backups that fit `filter`. Those in `good` count among the latest.
fn select(snapshots: &[Listed], filter: &Filter, good: &BTreeSet<String>) -> Outcome {
    let (listed, read) = backups(snapshots);
    let histories = Histories::of(&read);
    let (heads, consistent) = (histories.head_ids(), histories.consistent_ids());
    let has_name = |it: &v1::Backup| {
        ["", &it.name].contains(&&*filter.host)
            || filter.has_disks && it.disks.contains(&filter.host)
            || filter.series.contains(&Series::of(it).origin())
    };
    // A container that had the name once may have backups under others.
    let named: BTreeSet<Series> = read.iter().filter(|it| it.name == filter.host).map(Series::of).collect();
    let follows = |it: &v1::Backup| (filter.is_latest || filter.has_disks) && named.contains(&Series::of(it));
    let fits = |(it, read): &(&Listed, &v1::Backup)| {
        filter.tags.iter().all(|tag| it.has(tag))
            && !it.has(&filter.without_tag)
            && (has_name(read) || follows(read))
            && it.id.starts_with(&filter.id)
            && (!filter.is_latest || heads.contains(it.id.as_str()) || good.contains(&it.id))
    };
    let completed = |(it, _): (&Listed, _)| Listed {
        consistent: consistent.get(it.id.as_str()).copied().unwrap_or_default().to_owned(),
        ..it.clone()
    };
    let mut found = listed.into_iter().zip(&read).filter(fits).map(completed);
    Outcome { backups: found.by_ref().take(LISTED_MAX).collect(), more: found.next().is_some(), ..Outcome::default() }
}

pub fn read(restic: &Restic, link: &mut Link, filter: &Filter) -> Result<Outcome> {
    // Each start of restic takes half a second, so the likely definition is read beside the list.
    let likely = if filter.id.is_empty() { &filter.likely_id } else { &filter.id };
    let early = (!likely.is_empty()).then(|| dump_definition(restic, likely)).transpose()?;
    let backups = list(restic, link, filter)?.backups;
    let backup = backups.into_iter().min_by_key(|it| !it.has(&filter.preferred_tag)).ok_or(BackupError::NoBackup)?;
    let dump =
        early.filter(|_| backup.id.starts_with(likely)).map_or_else(|| dump_definition(restic, &backup.id), Ok)?;
    let definition = dump.text(link)?;
    for (name, backup) in &filter.reads {
        let read = restic.read_through(backup, &format!("/{DISKS}/{name}"), link);
        read.map_err(|error| match error {
            BackupError::Restic(said) => BackupError::Unfit(format!("disk {name} cannot be read: {said}")),
            error => error,
        })?;
    }
    Ok(Outcome { definition, backups: vec![backup], ..Outcome::default() })
}

pub fn dump_definition(restic: &Restic, id: &str) -> Result<Running> {
    restic.start(restic.command(&["dump", "--no-lock", id, &format!("/{CONFIG}")]), &[])
}

/// Marks a snapshot as no backup, by an empty draft. Removing it would need a lock that shuts out all other backups.
pub fn void(restic: &Restic, id: &str) -> Result<()> {
    let tags = format!("--tag={},{}{},{VOIDS}{id}", tags::DRAFT, tags::CLUSTER, restic.tools.cluster);
    let words = ["backup", "--json", "--force", &tags, "--stdin-from-command", "--", "echo"];
    restic.run(restic.command(&words), &mut |_, _| Ok(())).map(drop)
}

pub fn tidy(restic: &Restic, link: &mut Link, plan: &TidyPlan) -> Result<Outcome> {
    unlock(restic, link)?;
    // The cache would hide a damaged snapshot. After a failure every maintenance run checks.
    let options: &[&str] = if plan.checks_index { &["--no-cache"] } else { &[] };
    let (mut all, unreadable) = snapshots(restic, link, options)?;
    let tidied = match unreadable_note(&unreadable) {
        Some(note) => Err(BackupError::Damaged(note)),
        None => remove_backups(restic, link, plan, &mut all).and_then(|()| prune_and_check(restic, link, plan)),
    };
    let tidied = match tidied.map_err(BackupError::of_write) {
        Ok(()) => (String::new(), false),
        Err(error) if !plan.lists || matches!(error, BackupError::Cancelled) => return Err(error),
        Err(error) => {
            // A part of the removals may have been made.
            all = snapshots(restic, link, options).map_or(all, |(all, _)| all);
            (shortened(&crate::chain(&error), 900), matches!(error, BackupError::Locked(_)))
        }
    };
    let own = vec![format!("{}{}", tags::CLUSTER, restic.tools.cluster)];
    let listed = select(&all, &Filter { tags: own, is_latest: true, ..Filter::default() }, &plan.good);
    Ok(if plan.lists { Outcome { tidied: Some(tidied), ..listed } } else { Outcome::default() })
}

/// Removes the backups that are named, the drafts, and what the schedule does not keep. Leaves the other backups in
/// `all`.
fn remove_backups(restic: &Restic, link: &mut Link, plan: &TidyPlan, all: &mut Vec<Listed>) -> Result<()> {
    let named = |id: &String| all.iter().find(|it| it.has(tags::BACKUP) && it.id.starts_with(id));
    let named = plan.forget.iter().map(|id| named(id).map(|it| it.id.clone())).collect::<Option<Vec<_>>>();
    forget(restic, link, named.ok_or(BackupError::NoBackup)?, all)?;

    let own = format!("{}{}", tags::CLUSTER, restic.tools.cluster);
    let drafts = all.iter().filter(|it| it.has(tags::DRAFT) && it.has(&own));
    // A mark stays until its snapshot is gone.
    let (marks, drafts): (Vec<_>, Vec<_>) = drafts.partition(|it| it.tags.iter().any(|tag| tag.starts_with(VOIDS)));
    let [drafts, marks] = [drafts, marks].map(|list| list.iter().map(|it| it.id.clone()).collect());
    // Without a rule for what stays, the server may be one that removes nothing.
    forget(restic, link, drafts, all)
        .and_then(|()| forget(restic, link, marks, all))
        .or_else(|error| if plan.keep == Keep::default() { Ok(()) } else { Err(error) })?;

    let (_, read) = backups(all);
    let expired =
        retention::expired(&read, &restic.tools.cluster, plan.keep, plan.keep_since_unix_ms.unwrap_or(u64::MAX));
    forget(restic, link, expired.into_iter().filter(|id| !plan.good.contains(*id)).map(str::to_owned).collect(), all)
}

fn forget(restic: &Restic, link: &mut Link, ids: Vec<String>, all: &mut Vec<Listed>) -> Result<()> {
    for ids in ids.chunks(IDS_MAX) {
        let mut command = restic.command(&["forget", RETRY_LOCK]);
        command.args(ids);
        restic.run(command, link)?;
    }
    let ids = BTreeSet::from_iter(ids);
    all.retain(|it| !ids.contains(&it.id));
    Ok(())
}

fn prune_and_check(restic: &Restic, link: &mut Link, plan: &TidyPlan) -> Result<()> {
    let mut run = |words: &[&str]| match restic.run(restic.command(&[words, &["--quiet", RETRY_LOCK]].concat()), link) {
        Err(BackupError::Restic(said)) if DAMAGE.iter().any(|words| said.contains(words)) => {
            Err(BackupError::Damaged(said))
        }
        ended => ended.map(drop),
    };
    if plan.prunes {
        run(&["prune"])?;
    }
    if !plan.check.is_empty() {
        run(&["check", &format!("--read-data-subset={}", plan.check)])
    } else if plan.checks_index && !plan.prunes {
        // A prune has found the same.
        run(&["check", "--with-cache"])
    } else {
        Ok(())
    }
}

/// Removes every lock of this cluster, and others that are stale. restic takes a lock with its own host name for stale if
/// it finds no such process, so it gets a pid namespace in which there is none.
fn unlock(restic: &Restic, link: &mut Link) -> Result<()> {
    let mut command = restic.command(&["unlock"]);
    // Its threads would get low numbers, which the processes of a young starter have had too.
    let skip_pids = || {
        let last = rustix::fs::open(c"/proc/sys/kernel/ns_last_pid", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
        let _ = last.and_then(|last| rustix::io::write(last, b"30000"));
        Ok(())
    };
    // SAFETY: two calls to the kernel, which allocate nothing.
    unsafe { command.pre_exec(skip_pids) };
    let run = || {
        // SAFETY: it concerns only the children of this thread.
        unsafe { unshare_unsafe(UnshareFlags::NEWPID) }.step("create a pid namespace")?;
        restic.run(command, link).map(drop)
    };
    std::thread::scope(|scope| scope.spawn(run).join().expect("it does not panic"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: u64 = 365 * 86_400_000;

    fn backup(id: &str, time: &str, cluster: &str, ahead_ms: u64) -> Listed {
        let own = [tags::BACKUP.to_owned(), format!("{}{cluster}", tags::CLUSTER)];
        let tags = own.into_iter().chain(tags::of_clock(ahead_ms)).collect();
        Listed { id: id.into(), time: format!("{time}T00:00:00Z"), tags, ..Listed::default() }
    }

    #[test]
    fn backup_with_a_date_in_the_past_changes_no_other() {
        let days = ["2026-03-03", "2026-03-02", "2026-03-01"];
        let mut all =
            [backup("", days[2], "a", 0), backup("", "2025-03-02", "a", YEAR_MS), backup("", days[0], "a", 0)];
        sort_newest_first(&mut all);
        assert_eq!(all.map(|it| it.unix_ms()), days.map(|day| backup("", day, "a", 0).unix_ms()));
    }

    #[test]
    fn backups_with_dates_in_the_future_come_behind_newer_ones() {
        let mut all = [
            backup("before", "2026-03-01", "a", 0),
            backup("future-1", "2027-03-02", "a", 0),
            backup("future-2", "2027-03-03", "a", 0),
            backup("corrected", "2026-03-05", "a", YEAR_MS),
            backup("foreign", "2026-03-04", "b", 0),
        ];
        sort_newest_first(&mut all);
        assert_eq!(all.each_ref().map(|it| &*it.id), ["corrected", "foreign", "future-2", "future-1", "before"]);
        assert_eq!(all[2].unix_ms(), backup("", "2026-03-03", "a", 0).unix_ms());
    }
}
