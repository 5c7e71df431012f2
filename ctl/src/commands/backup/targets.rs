//! `backup target` and `backup schedule`: where backups go, and when they are made.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use proto::convert::mask;
use proto::v1;
use serde_json::json;

use super::On;
use crate::errors::CliError;
use crate::output::{self, dash, table, time};
use crate::session::Session;
use crate::{args, text};

/// The variables that a new target takes from the environment, by the beginning of its address.
const LOGINS: [(&str, &[&str]); 2] = [
    ("s3:", &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"]),
    ("rest:", &["RESTIC_REST_USERNAME", "RESTIC_REST_PASSWORD"]),
];

#[derive(Subcommand)]
pub enum Target {
    /// Adds a target, creates its repository if there is none, and checks that every node can open it
    #[command(
        after_help = "An S3 login is taken from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_DEFAULT_REGION, \
        and that of a REST server from RESTIC_REST_USERNAME and RESTIC_REST_PASSWORD.\n\n\
        Example: quoratectl backup target add offsite s3:https://s3.example.org/backups"
    )]
    #[command(alias = "create")]
    Add {
        /// Name of the target
        name: String,
        /// Directory that every node has at this path, sftp:USER@HOST:/PATH, s3:https://HOST/BUCKET or
        /// rest:https://HOST:PORT/PATH
        address: String,
        #[command(flatten)]
        secrets: Secrets,
        /// Only restore from it: create and remove no backups there
        #[arg(long)]
        read_only: bool,
    },
    /// Changes a target. New secrets take effect after a node has opened it with them. Omitted options keep their
    /// values
    Set {
        /// Name of the target
        name: String,
        #[command(flatten)]
        secrets: Secrets,
        /// Only restore from it: create and remove no backups there
        #[arg(long, overrides_with = "writable")]
        read_only: bool,
        /// Create and remove backups there again
        #[arg(long, overrides_with = "read_only")]
        writable: bool,
    },
    /// Lists the targets with their schedules
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Checks that every node can open a target
    Check {
        /// Name of the target [default: the only one]
        name: Option<String>,
    },
    /// Prints the password of a target; for admins only
    Password {
        /// Name of the target [default: the only one]
        name: Option<String>,
    },
    /// Removes a target and the cluster's copy of its password; its backups stay where they are
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the target
        name: String,
    },
}

#[derive(Args)]
pub struct Secrets {
    /// File with the password of the repository, or - for standard input [default for a new target: a random one]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Variable for restic: AWS_…, RESTIC_REST_…, HTTP_PROXY, HTTPS_PROXY or NO_PROXY; may be repeated. Without a value it
    /// is taken from the environment; an empty value removes it
    #[arg(long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Private key without a passphrase, for SFTP [default: the keys of root on each node]
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<PathBuf>,
    /// Host keys of the SFTP server, as ssh-keyscan prints them [default: the known_hosts of each node]
    #[arg(long, value_name = "FILE")]
    ssh_known_hosts: Option<PathBuf>,
    /// Certificate of the CA of an HTTPS server, in PEM [default: the CAs of each node]
    #[arg(long, value_name = "FILE")]
    ca_cert: Option<PathBuf>,
}

#[derive(Args)]
#[command(after_help = "All backups stay until one of the --keep options is set. 0 switches a rule off.\n\n\
    Example: quoratectl backup schedule --every 1d --at 02:00 --keep-daily 7 --keep-weekly 4")]
pub struct Schedule {
    #[command(flatten)]
    on: On,
    /// Time between two backups, for example 6h or 1d
    #[arg(long, value_name = "TIME", value_parser = args::positive_long_millis)]
    every: Option<u64>,
    /// Time from which these periods are counted, as 02:00, 'Sun 02:00' or 02:00+01:00; in UTC unless an offset follows
    /// [default: Thu 00:00]
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Keep this many newest backups of each container
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the last backup of this many hours
    #[arg(long, value_name = "N")]
    keep_hourly: Option<u32>,
    /// Keep the last backup of this many days
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the last backup of this many weeks
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the last backup of this many months
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
    /// Keep the last backup of this many years
    #[arg(long, value_name = "N")]
    keep_yearly: Option<u32>,
    /// Keep all backups of this last time, whatever the other options say; 0 for none [default: 2d]
    #[arg(long, value_name = "TIME", value_parser = args::long_millis)]
    keep_within: Option<u64>,
    /// Time between two verifications of each running container; 0 for none [default: 0]
    #[arg(long, value_name = "TIME", value_parser = args::long_millis)]
    verify_every: Option<u64>,
    /// Longest pause of a container that sets none. If that is too short, its backup is not crash-consistent [default:
    /// 10s]
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    pause_max: Option<u64>,
    /// Age at which the last good backup raises an alarm [default: a twelfth more than --every, at least 10min more]
    #[arg(long, value_name = "TIME", value_parser = args::long_millis)]
    alarm_after: Option<u64>,
    /// Make backups and verifications only on request
    #[arg(long, conflicts_with_all = ["every", "verify_every"])]
    off: bool,
}

impl Secrets {
    fn message(self, mut environment: BTreeMap<String, String>) -> Result<v1::BackupSecrets> {
        let read = |file: Option<PathBuf>| match file.map(|file| (text::read(&file), file)) {
            Some((Ok(text), file)) if text.trim().is_empty() => {
                bail!(CliError::usage(format!("{} is empty", file.display())))
            }
            read => read.map_or(Ok(String::new()), |(text, _)| text),
        };
        for variable in self.env {
            let unset =
                || CliError::usage(format!("--env {variable}: that variable is not set; give it as NAME=VALUE"));
            let (name, value) = match variable.split_once('=') {
                Some((name, value)) => (name.to_owned(), value.to_owned()),
                None => (variable.clone(), std::env::var(&variable).map_err(|_| unset())?),
            };
            environment.insert(name, value);
        }
        Ok(v1::BackupSecrets {
            password: read(self.password_file)?,
            environment,
            ssh_key: read(self.ssh_key)?,
            ssh_known_hosts: read(self.ssh_known_hosts)?,
            ca_certificate: read(self.ca_cert)?,
        })
    }
}

pub async fn run(session: &Session, command: Target) -> Result<()> {
    match command {
        Target::Add { name, address, secrets, read_only } => {
            add(session, v1::BackupTarget { name, address, read_only: Some(read_only), ..Default::default() }, secrets)
                .await
        }
        Target::Set { name, secrets, read_only, writable } => {
            let (secrets, read_only) =
                (Some(secrets.message(BTreeMap::new())?), (read_only || writable).then_some(read_only));
            // Secrets that are left out keep their values.
            let mask = mask::of([("secrets", true), ("read_only", read_only.is_some())]);
            let target = v1::BackupTarget { name: name.clone(), secrets, read_only, ..Default::default() };
            let change = apply(session, target, mask).await?;
            session.print_change(&change, &format!("backup target {name} is changed"));
            Ok(())
        }
        Target::List { stale } => {
            let reply = all(session, stale).await?;
            session.print("ListBackupTargetsReply", &reply, || listed(&reply.targets));
            Ok(())
        }
        Target::Check { name } => {
            let reply = check(session, name.unwrap_or_default()).await?;
            let row = |it: &v1::BackupTargetFinding| {
                let finding = if it.fault.is_empty() { "opens it" } else { &it.fault };
                vec![it.node.clone(), dash(&it.restic_version), finding.to_owned()]
            };
            let findings = table(&["node", "restic", "finding"], reply.findings.iter().map(row));
            session.print("CheckBackupTargetReply", &reply, || findings);
            ensure_open(&reply, "the target")
        }
        Target::Password { name } => {
            let request = v1::GetBackupPasswordRequest { target: name.unwrap_or_default() };
            let reply = session.client.ask(request).await.context("read the password")?;
            session.print("GetBackupPasswordReply", &reply, || reply.password.clone());
            Ok(())
        }
        Target::Remove { name } => {
            let request = v1::RemoveBackupTargetRequest { request_id: String::new(), target: name.clone() };
            let done = format!("backup target {name} is removed; its backups stay where they are");
            session.change(request, &format!("remove backup target {name}"), &done).await
        }
    }
}

async fn add(session: &Session, target: v1::BackupTarget, secrets: Secrets) -> Result<()> {
    let (name, address) = (target.name.clone(), &target.address);
    let names = LOGINS.iter().filter(|(kind, _)| address.starts_with(kind)).flat_map(|(_, names)| *names);
    let mut secrets =
        secrets.message(names.filter_map(|it| Some(((*it).to_owned(), std::env::var(it).ok()?))).collect())?;
    if all(session, false).await?.targets.iter().any(|it| it.name == name) {
        let next = format!("`quoratectl backup target set {name}` changes its secrets");
        bail!(CliError::refused(format!("backup target {name} exists already"), next));
    }
    let drawn = secrets.password.is_empty().then(|| format!("{:032x}", u128::from_be_bytes(tls::Secret::draw().0)));
    secrets.password = drawn.clone().unwrap_or(secrets.password);
    let next = match target.read_only() {
        true => "`quoratectl backup list` shows its backups.",
        false => "`quoratectl backup schedule --every 1d --keep-daily 7` saves everything from now on.",
    };
    let change = apply(session, v1::BackupTarget { secrets: Some(secrets), ..target }, Vec::new()).await?;
    // The password is printed even if the check cannot be made.
    let checked = check(session, name.clone()).await;
    let programs = || json!({ "revision": change.revision.to_string(), "target": name, "password": drawn });
    output::answer(session.format, programs, || {
        let password = drawn.as_ref().map_or(String::new(), |it| format!(" Its password is\n\n    {it}\n"));
        format!(
            "backup target {name} is added.{password}\n\
             The password is stored in the cluster's state, on the disks of its members. \
             Keep a copy outside the cluster:\n\
             without it no backup can be read, and nobody can recover it.\n{next}"
        )
    });
    ensure_open(&checked?, &format!("{name} is added, but it"))
}

async fn check(session: &Session, target: String) -> Result<v1::CheckBackupTargetReply> {
    session.client.ask_slowly(v1::CheckBackupTargetRequest { target }).await.context("check the backup target")
}

fn ensure_open(checked: &v1::CheckBackupTargetReply, subject: &str) -> Result<()> {
    let failed: Vec<_> = checked.findings.iter().filter(|it| !it.fault.is_empty()).collect();
    let nodes: Vec<&str> = failed.iter().map(|it| it.node.as_str()).collect();
    match failed.first() {
        Some(first) => bail!("{subject} cannot be opened on {}: {}", nodes.join(", "), first.fault),
        None => Ok(()),
    }
}

/// An empty `update_mask` stands for all fields.
pub(super) async fn apply(session: &Session, target: v1::BackupTarget, update_mask: Vec<String>) -> Result<v1::Change> {
    let doing = format!("set up backup target {}", target.name);
    let request = v1::ApplyBackupTargetRequest { request_id: String::new(), target: Some(target), update_mask };
    session.client.ask_slowly(request).await.context(doing)
}

async fn all(session: &Session, stale: bool) -> Result<v1::ListBackupTargetsReply> {
    let request = v1::ListBackupTargetsRequest { stale, ..Default::default() };
    session.client.ask(request).await.context("list the backup targets")
}

/// Returns the target of that name, or the only one.
async fn named(session: &Session, name: &str) -> Result<v1::BackupTarget> {
    let targets = all(session, false).await?.targets;
    let names = targets.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ");
    let found = targets.iter().find(|it| it.name == name || name.is_empty() && targets.len() == 1);
    Ok(found.cloned().ok_or_else(|| match (name, targets.len()) {
        (_, 0) => CliError::missing("there is no backup target", "add one with `quoratectl backup target add`"),
        ("", _) => CliError::usage(format!("there are several backup targets; name one with --target: {names}")),
        _ => CliError::missing(format!("there is no backup target {name}"), format!("there are {names}")),
    })?)
}

pub async fn schedule(session: &Session, asked: Schedule) -> Result<()> {
    let v1::BackupTarget { name, schedule: old, .. } = named(session, &asked.on.target).await?;
    let old = old.unwrap_or_default();
    let mask = mask::of([
        ("schedule.every_ms", asked.off || asked.every.is_some()),
        ("schedule.at", asked.at.is_some()),
        ("schedule.keep_last", asked.keep_last.is_some()),
        ("schedule.keep_hourly", asked.keep_hourly.is_some()),
        ("schedule.keep_daily", asked.keep_daily.is_some()),
        ("schedule.keep_weekly", asked.keep_weekly.is_some()),
        ("schedule.keep_monthly", asked.keep_monthly.is_some()),
        ("schedule.keep_yearly", asked.keep_yearly.is_some()),
        ("schedule.keep_within_ms", asked.keep_within.is_some()),
        ("schedule.pause_max_ms", asked.pause_max.is_some()),
        ("schedule.verify_every_ms", asked.off || asked.verify_every.is_some()),
        ("schedule.alarm_after_ms", asked.alarm_after.is_some()),
    ]);
    let unless_off = |millis: Option<u64>| millis.filter(|_| !asked.off).unwrap_or_default();
    let schedule = Some(v1::BackupSchedule {
        every_ms: unless_off(asked.every),
        at: asked.at.unwrap_or_default(),
        keep_last: asked.keep_last.unwrap_or_default(),
        keep_hourly: asked.keep_hourly.unwrap_or_default(),
        keep_daily: asked.keep_daily.unwrap_or_default(),
        keep_weekly: asked.keep_weekly.unwrap_or_default(),
        keep_monthly: asked.keep_monthly.unwrap_or_default(),
        keep_yearly: asked.keep_yearly.unwrap_or_default(),
        keep_within_ms: asked.keep_within,
        pause_max_ms: asked.pause_max.unwrap_or_default(),
        verify_every_ms: unless_off(asked.verify_every),
        alarm_after_ms: asked.alarm_after.unwrap_or_default(),
    });
    // Without options, it only shows the schedule.
    let change = match mask.is_empty() {
        true => v1::Change { changed: Some(false), ..Default::default() },
        false => apply(session, v1::BackupTarget { name: name.clone(), schedule, ..Default::default() }, mask).await?,
    };
    // The cluster has turned the time into UTC.
    let schedule = named(session, &name).await?.schedule.unwrap_or_default();
    let mut text = format!("backups to {name} are made {}; kept: {}", when(&schedule), kept(&schedule));
    if schedule.every_ms > 0 && old.every_ms == 0 {
        text += "\nWhat has no recent backup is saved now; `quoratectl backup status` shows the results.";
    }
    session.print("Change", &change, || text);
    Ok(())
}

pub(super) fn when(schedule: &v1::BackupSchedule) -> String {
    let every = |millis: u64| match (millis / 86_400_000, millis % 86_400_000) {
        (1, 0) => "every day".to_owned(),
        (days, 0) => format!("every {days} days"),
        _ => format!("every {}", time(millis)),
    };
    let mut text = if schedule.every_ms == 0 { "on request".to_owned() } else { every(schedule.every_ms) };
    let is_weekly = schedule.every_ms.is_multiple_of(7 * 86_400_000);
    match schedule.at.as_str() {
        _ if schedule.every_ms == 0 => {}
        "" if is_weekly => text += " from Thu 00:00 UTC",
        "" => {}
        at if is_weekly && !at.contains(' ') => text += &format!(" from Thu {at} UTC"),
        at => text += &format!(" from {at} UTC"),
    }
    if schedule.verify_every_ms > 0 {
        text += &format!(", verified {}", every(schedule.verify_every_ms));
    }
    if schedule.pause_max_ms > 0 {
        text += &format!(", with pauses of at most {}", time(schedule.pause_max_ms));
    }
    text
}

fn kept(schedule: &v1::BackupSchedule) -> String {
    let rules = [
        (schedule.keep_last, "newest"),
        (schedule.keep_hourly, "hourly"),
        (schedule.keep_daily, "daily"),
        (schedule.keep_weekly, "weekly"),
        (schedule.keep_monthly, "monthly"),
        (schedule.keep_yearly, "yearly"),
    ];
    let rules: Vec<String> =
        rules.iter().filter(|it| it.0 > 0).map(|(count, period)| format!("{count} {period}")).collect();
    match schedule.keep_within_ms.unwrap_or(cluster::KEEP_WITHIN.as_millis()) {
        _ if rules.is_empty() => "all".to_owned(),
        0 => rules.join(", "),
        within => format!("{}, all of the last {}", rules.join(", "), time(within)),
    }
}

fn listed(targets: &[v1::BackupTarget]) -> String {
    let row = |it: &v1::BackupTarget| {
        let schedule = it.schedule.clone().unwrap_or_default();
        let overdue = if it.overdue > 0 { format!(", {} overdue", it.overdue) } else { String::new() };
        let fault = if it.fault.is_empty() { String::new() } else { format!("; maintenance failed: {}", it.fault) };
        let failing = if it.failing > 0 { format!(", {} failing", it.failing) } else { String::new() };
        let made = if it.read_only() { "read-only".to_owned() } else { when(&schedule) };
        let state = format!("{} saved{overdue}{failing}{fault}", it.covered);
        vec![it.name.clone(), it.address.clone(), made, kept(&schedule), state]
    };
    table(&["name", "address", "schedule", "kept", "state"], targets.iter().map(row))
}
