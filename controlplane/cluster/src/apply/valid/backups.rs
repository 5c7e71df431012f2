//! Limits on backup targets and runs. No refusal repeats a secret.

use std::sync::Arc;

use super::{KIB, LINE_MAX, Rejected, command, invalid};
use crate::model::backup::{BackupSpec, DiskSource, Repository, Schedule, Work};
use crate::model::reason::StoredReason;
use crate::model::time::Span;

/// Beginnings of the variables that restic gets. Others would let it run programs on every node.
const VARIABLES: [&str; 2] = ["AWS_", "RESTIC_REST_"];
const PROXIES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];
const FILE_MAX: usize = 64 * KIB;
const DAY: Span = Span::seconds(24 * 60 * 60);
const PERIODS: std::ops::RangeInclusive<Span> = Span::seconds(10)..=Span::seconds(366 * 24 * 60 * 60);
const PAUSES: std::ops::RangeInclusive<Span> = Span::millis(10)..=Span::seconds(10 * 60);
const FORGOTTEN_MAX: usize = 1_000;
/// Maximum number of paths that a container excludes. Each becomes a few arguments of restic.
const EXCLUDED_MAX: usize = 64;
const FAULT_MAX: usize = KIB;

pub fn repository(repository: &Repository) -> Result<(), Rejected> {
    let Repository { address, password, environment, ssh_key, ssh_known_hosts, ca_certificate, is_read_only: _ } =
        repository;
    let is_line = |text: &str| text.len() <= LINE_MAX && !text.contains(char::is_control);
    let (kind, rest) = if address.starts_with('/') { ("/", "/") } else { address.split_once(':').unwrap_or_default() };
    let host = rest
        .split_once("://")
        .map_or(rest.trim_start_matches("//"), |(_, rest)| rest)
        .split('/')
        .next()
        .unwrap_or_default();
    let has_password =
        host.rsplit_once('@').is_some_and(|(user, _)| kind != "sftp" || rest.starts_with("//") && user.contains(':'));
    if has_password {
        return Err(invalid(
            "address",
            "viewers see the address, so it must hold no login; give that in the variables RESTIC_REST_USERNAME and \
             RESTIC_REST_PASSWORD, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ));
    }
    if !is_line(address)
        || !["/", "sftp", "s3", "rest"].contains(&kind)
        || rest.is_empty()
        || (host.starts_with('-') || host.contains("@-"))
    {
        return Err(invalid(
            "address",
            "it must be an absolute path, sftp:USER@HOST:/PATH, s3:https://HOST/BUCKET or rest:https://HOST:PORT/PATH",
        ));
    }
    if password.is_empty() || !is_line(password) || password.trim() != &**password {
        return Err(invalid("password", "it must be one line, without blanks at its ends; a new target needs one"));
    }
    for (name, value) in environment.iter() {
        let is_word =
            name.len() <= 64 && name.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == b'_');
        if !is_word || !(VARIABLES.iter().any(|start| name.starts_with(start)) || PROXIES.contains(&name.as_str())) {
            return Err(invalid(
                "environment",
                format!("{name:?} is not AWS_…, RESTIC_REST_…, HTTP_PROXY, HTTPS_PROXY or NO_PROXY"),
            ));
        }
        if !is_line(value) || environment.len() > 32 {
            return Err(invalid("environment", "it may have 32 variables, each of one line of at most 4 KiB"));
        }
    }
    let files = [("ssh_key", ssh_key), ("ssh_known_hosts", ssh_known_hosts), ("ca_certificate", ca_certificate)];
    match files.into_iter().find(|(_, text)| text.len() > FILE_MAX) {
        Some((field, _)) => Err(invalid(field, "it is larger than 64 KiB")),
        None => Ok(()),
    }
}

pub fn schedule(schedule: &Schedule) -> Result<(), Rejected> {
    let Schedule { every, at, keep: _, pause_max, verify_every, alarm_after, keep_within } = *schedule;
    if keep_within.is_some_and(|span| span > *PERIODS.end()) {
        return Err(invalid("schedule.keep_within_ms", "it must not be longer than 366 days"));
    }
    let periods = [
        ("schedule.every_ms", every),
        ("schedule.verify_every_ms", verify_every),
        ("schedule.alarm_after_ms", alarm_after),
    ];
    if let Some((field, _)) = periods.into_iter().find(|(_, span)| *span != Span::ZERO && !PERIODS.contains(span)) {
        return Err(invalid(field, "it must lie between 10 seconds and 366 days"));
    }
    if alarm_after != Span::ZERO && alarm_after < every {
        return Err(invalid("schedule.alarm_after_ms", "it is shorter than the time between two backups"));
    }
    if at >= DAY * 7 {
        return Err(invalid("schedule.at_ms", "it must be a time of the week, below 7 days"));
    }
    pause("schedule.pause_max_ms", pause_max)
}

fn pause(field: &'static str, pause: Span) -> Result<(), Rejected> {
    match pause == Span::ZERO || PAUSES.contains(&pause) {
        true => Ok(()),
        false => Err(invalid(field, "it must lie between 10 ms and 10 minutes")),
    }
}

pub fn work(work: &Work) -> Result<(), Rejected> {
    match work {
        Work::Tidy { forget, .. } if forget.len() > FORGOTTEN_MAX => {
            Err(invalid("backups", format!("at most {FORGOTTEN_MAX} can be removed at once")))
        }
        Work::Tidy { forget, .. } => forget.iter().try_for_each(|id| backup_id(id)),
        Work::Snapshot { pause_max, .. } => pause("pause_max", *pause_max),
        Work::RestoreFiles(files) => {
            if files.snapshot.is_none() {
                backup_id(&files.backup)?;
            }
            [("path", &files.path), ("to", &files.to)].into_iter().try_for_each(|(field, text)| path(field, text))
        }
        Work::FillDisk(fill) => match &fill.source {
            DiskSource::Backup { .. } if fill.copy.is_some() => Err(invalid("copy", "it goes only with an orphan")),
            DiskSource::Backup { backup, .. } => backup_id(backup),
            DiskSource::Orphan(_) => Ok(()),
        },
        Work::Save { .. }
        | Work::Verify { .. }
        | Work::RemoveSnapshot { .. }
        | Work::Discard { .. }
        | Work::Move(_) => Ok(()),
    }
}

pub fn backup_id(id: &str) -> Result<(), Rejected> {
    match (8..=64).contains(&id.len()) && id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) {
        true => Ok(()),
        false => {
            Err(invalid("backup", format!("{id:.80} is not the id of a backup; `quoratectl backup list` shows them")))
        }
    }
}

fn path(field: &'static str, path: &str) -> Result<(), Rejected> {
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
    match path.len() <= LINE_MAX && path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name)) {
        true => Ok(()),
        false => Err(invalid(field, format!("{path:.200} is not an absolute path below /, without . and .."))),
    }
}

pub(super) fn backup_spec(spec: &BackupSpec) -> Result<(), Rejected> {
    for (field, argv) in [("backup.before", &spec.before), ("backup.after", &spec.after)] {
        if command(argv).is_err() || argv.iter().map(|word| word.len() + 1).sum::<usize>() > LINE_MAX {
            return Err(invalid(field, "it must name a program, hold no zero byte, and be at most 4 KiB long"));
        }
    }
    if spec.exclude.len() > EXCLUDED_MAX {
        return Err(invalid("backup.exclude", format!("it may have at most {EXCLUDED_MAX} paths")));
    }
    for text in spec.exclude.iter() {
        path("backup.exclude", text)?;
        if &**text == "/*" {
            return Err(invalid("backup.exclude", "/* is everything; `quoratectl backup set --off` ends its backups"));
        } else if text.contains("**") {
            return Err(invalid(
                "backup.exclude",
                "** is not known; * stands for a part of one name, as in /srv/*/*.log",
            ));
        }
    }
    pause("backup.pause_max_ms", spec.pause_max)
}

/// Returns the beginning of a fault, as one line.
pub fn fault(text: &str) -> Arc<str> {
    text[..text.floor_char_boundary(FAULT_MAX)].replace(char::is_control, " ").into()
}

/// As [`fault`]. A reason of ours is short but for the words of a node, and its wording must decide nothing.
pub(in crate::apply) fn stored_fault(reason: &StoredReason) -> StoredReason {
    reason.sentence().map_or_else(|| reason.clone(), |sentence| StoredReason::old(&fault(sentence)))
}
