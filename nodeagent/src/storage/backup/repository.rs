//! Opens, lists and tidies a repository. Snapshots without Quorate's tags are never shown or removed.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use cluster::Keep;
use proto::convert::view::backups::tags;
use rustix::fs::{Mode, OFlags};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde::{Deserialize, Serialize};

use super::link::{Link, Watcher};
use super::restic::{Restic, Running};
use super::{BackupError, CONFIG, Outcome, Result};
use crate::host::error::Step as _;

/// Maximum number of backups in one answer.
const LISTED_MAX: usize = 10_000;
/// Maximum number of ids in one command.
const IDS_MAX: usize = 1_000;
/// Begins the tag with the id of a snapshot that does not count.
const VOIDS: &str = "voids=";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    pub tags: Vec<String>,
    pub without_tag: String,
    pub preferred_tag: String,
    pub host: String,
    pub id: String,
    pub likely_id: String,
    pub is_latest: bool,
}

/// A snapshot, as `restic snapshots --json` prints it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Listed {
    pub id: String,
    time: String,
    pub hostname: String,
    pub tags: Vec<String>,
    paths: Vec<String>,
    pub summary: Summary,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub total_bytes_processed: u64,
    pub data_added_packed: u64,
}

impl Listed {
    /// Returns its time in milliseconds since 1970. Quorate's snapshots have it in UTC.
    pub fn unix_ms(&self) -> u64 {
        let time = humantime::parse_rfc3339(&self.time).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        time.map_or(0, |time| time.as_millis() as u64)
    }

    /// Returns what all backups of one container have in common. Names and ids are unique only in one cluster.
    fn series(&self) -> (String, Vec<String>, Option<String>) {
        (
            self.hostname.clone(),
            self.paths.clone(),
            self.tags.iter().find(|tag| tag.starts_with(tags::CLUSTER)).cloned(),
        )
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
            Err(BackupError::Path(address.to_owned(), "has files but no repository; name a new folder in it"))
        }
        _ => Ok(()),
    }
}

/// Returns all snapshots, newest first. Those that were voided are drafts.
fn snapshots(restic: &Restic, link: &mut Link) -> Result<Vec<Listed>> {
    let listed = restic.run(restic.command(&["snapshots", "--json", "--no-lock"]), link)?;
    let mut all: Vec<Listed> = serde_json::from_slice(&listed.output).step("read restic's list")?;
    let voided: BTreeSet<String> =
        all.iter().flat_map(|it| &it.tags).filter_map(|tag| Some(tag.strip_prefix(VOIDS)?.to_owned())).collect();
    for snapshot in all.iter_mut().filter(|it| voided.contains(&it.id)) {
        snapshot.tags.retain(|tag| tag != tags::BACKUP);
        snapshot.tags.push(tags::DRAFT.to_owned());
    }
    all.sort_by_cached_key(|it| std::cmp::Reverse(it.unix_ms()));
    Ok(all)
}

pub fn list(restic: &Restic, link: &mut Link, filter: &Filter) -> Result<Outcome> {
    let mut seen = BTreeSet::new();
    let mut backups = snapshots(restic, link)?;
    backups.retain(|it| {
        it.has(tags::BACKUP)
            && filter.tags.iter().all(|tag| it.has(tag))
            && !it.has(&filter.without_tag)
            && (filter.host.is_empty() || it.hostname == filter.host)
            && it.id.starts_with(&filter.id)
            && (!filter.is_latest || seen.insert(it.series()))
    });
    let more = backups.len() > LISTED_MAX;
    backups.truncate(LISTED_MAX);
    Ok(Outcome { backups, more, ..Outcome::default() })
}

pub fn read(restic: &Restic, link: &mut Link, filter: &Filter) -> Result<Outcome> {
    // Each start of restic takes half a second, so the likely definition is read beside the list.
    let likely = if filter.id.is_empty() { &filter.likely_id } else { &filter.id };
    let early = (!likely.is_empty()).then(|| dump_definition(restic, likely)).transpose()?;
    let backups = list(restic, link, filter)?.backups;
    let backup = backups.into_iter().min_by_key(|it| !it.has(&filter.preferred_tag)).ok_or(BackupError::NoBackup)?;
    let dump =
        early.filter(|_| backup.id.starts_with(likely)).map_or_else(|| dump_definition(restic, &backup.id), Ok)?;
    Ok(Outcome { definition: dump.text(link)?, backups: vec![backup], ..Outcome::default() })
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

pub fn tidy(restic: &Restic, link: &mut Link, ids: &[String], keep: Keep, prunes: bool, check: &str) -> Result<()> {
    unlock(restic, link)?;
    let (all, own) = (snapshots(restic, link)?, format!("{}{}", tags::CLUSTER, restic.tools.cluster));
    let named = |id: &String| all.iter().find(|it| it.has(tags::BACKUP) && it.id.starts_with(id));
    let named = ids.iter().map(|id| named(id).map(|it| it.id.as_str())).collect::<Option<Vec<_>>>();
    forget(restic, link, &named.ok_or(BackupError::NoBackup)?)?;
    let drafts = all.iter().filter(|it| it.has(tags::DRAFT) && it.has(&own));
    // A mark stays until its snapshot is gone.
    let (marks, drafts): (Vec<_>, Vec<_>) = drafts.partition(|it| it.tags.iter().any(|tag| tag.starts_with(VOIDS)));
    let mut remove = |list: &Vec<&Listed>| forget(restic, link, &list.iter().map(|it| &*it.id).collect::<Vec<_>>());
    // Without a rule for what stays, the server may be one that removes nothing.
    remove(&drafts)
        .and_then(|()| remove(&marks))
        .or_else(|error| if keep == Keep::default() { Ok(()) } else { Err(error) })?;
    if keep != Keep::default() {
        let Keep { last, hourly, daily, weekly, monthly, yearly } = keep;
        let rules = [
            ("last", last),
            ("hourly", hourly),
            ("daily", daily),
            ("weekly", weekly),
            ("monthly", monthly),
            ("yearly", yearly),
        ];
        let mut command =
            restic.command(&["forget", "--group-by=host,paths", &format!("--tag={},{own}", tags::BACKUP)]);
        command.args(rules.map(|(period, count)| format!("--keep-{period}={count}")));
        restic.run(command, link)?;
    }
    if prunes {
        restic.run(restic.command(&["prune", "--quiet"]), link)?;
    }
    if !check.is_empty() {
        restic.run(restic.command(&["check", "--quiet", &format!("--read-data-subset={check}")]), link)?;
    }
    Ok(())
}

fn forget(restic: &Restic, watcher: &mut dyn Watcher, ids: &[&str]) -> Result<()> {
    ids.chunks(IDS_MAX).try_for_each(|ids| restic.run(restic.command(&[&["forget"], ids].concat()), watcher).map(drop))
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
        unsafe { unshare_unsafe(UnshareFlags::NEWPID) }.step("make a pid namespace")?;
        restic.run(command, link).map(drop)
    };
    std::thread::scope(|scope| scope.spawn(run).join().expect("it does not panic"))
}
