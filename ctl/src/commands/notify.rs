//! `alarms` and `notify`: what is wrong now, and who is told of it.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use proto::v1;

use crate::errors::CliError;
use crate::masks;
use crate::output::{count, escaped, table, time, utc, word};
use crate::session::Session;
use crate::{args, text};

#[derive(Subcommand)]
pub enum Notify {
    /// Adds a target
    #[command(mut_arg("address", |address| address.required(true)))]
    #[command(
        after_help = "Example: quoratectl notify add ops smtp://mail.example.org:25 --from quorate@example.org --to ops@example.org"
    )]
    Add(Target),
    /// Changes a target; omitted options keep their values, and '' clears one
    #[command(after_help = "Example: quoratectl notify set ops --severity critical")]
    Set(Target),
    /// Lists the targets, without their secrets
    #[command(alias = "ls")]
    List(Read),
    /// Lists the last messages
    History(Read),
    /// Sends a test message from the member that answers; choose another with --server
    Test {
        /// Name of the target
        name: String,
    },
    /// Removes a target with its secrets
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the target
        name: String,
    },
}

#[derive(Args)]
pub struct Read {
    /// Read the local state of one member, which may be outdated; works without a majority
    #[arg(long)]
    stale: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Severity {
    Warning,
    Critical,
}

#[derive(Args)]
pub struct Target {
    /// Name of the target
    name: String,
    /// https://… or http://… for a webhook, smtp://HOST:PORT or smtps://HOST:PORT for mail, or program:NAME for a program in
    /// /etc/quorate/notify on each member
    address: Option<String>,
    /// Lowest severity that it gets; a new target gets warnings too
    #[arg(long, value_enum, ignore_case = true)]
    severity: Option<Severity>,
    /// Send it a ping at this interval instead of messages, for a service that calls you when the pings end
    #[arg(long, value_name = "TIME", value_parser = args::positive_millis, conflicts_with = "severity")]
    ping: Option<u64>,
    /// Header for a webhook; may be repeated
    #[arg(long, value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// JSON for a webhook. In its strings, {{title}}, {{text}}, {{severity}}, {{state}}, {{cluster}}, {{incident}}, {{id}}
    /// and {{time}} are replaced [default: all of these as fields]
    #[arg(long, value_name = "JSON")]
    body: Option<String>,
    /// Sender of mail
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Recipients of mail; may be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    to: Vec<String>,
    /// File with USER:PASSWORD for the server, or - for standard input. With it, mail is sent only over TLS
    #[arg(long, value_name = "FILE")]
    login_file: Option<PathBuf>,
}

/// Returns the worst severity.
pub async fn alarms(session: &Session) -> Result<v1::Severity> {
    let reply = session.client.ask(v1::ListAlarmsRequest {}).await.context("list the alarms")?;
    let row = |it: &v1::Alarm| vec![severity(it.severity()), it.id.clone(), escaped(&it.text)];
    session.print("ListAlarmsReply", &reply, || match reply.alarms.is_empty() {
        true => "there are no alarms".to_owned(),
        false => table(&["severity", "id", "alarm"], reply.alarms.iter().map(row)),
    });
    Ok(reply.alarms.iter().map(v1::Alarm::severity).max().unwrap_or_default())
}

pub async fn run(session: &Session, command: Notify) -> Result<()> {
    match command {
        Notify::Add(target) => {
            let listed =
                session.client.ask(v1::ListNotificationsRequest::default()).await.context("list the targets")?;
            if listed.targets.iter().any(|it| it.name == target.name) {
                let next = format!("`quoratectl notify set {}` changes it", target.name);
                bail!(CliError::refused(format!("notification target {} exists already", target.name), next));
            }
            apply(session, target, Vec::new()).await
        }
        Notify::Set(target) => {
            let update_mask = masks::given([
                ("channel.address", target.address.is_some()),
                ("channel.headers", !target.header.is_empty()),
                ("channel.body", target.body.is_some()),
                ("channel.from", target.from.is_some()),
                ("channel.to", !target.to.is_empty()),
                ("channel.login", target.login_file.is_some()),
                ("severity", target.severity.is_some()),
                // A target gets either messages or pings.
                ("ping_every_ms", target.ping.is_some() || target.severity.is_some()),
            ])?;
            apply(session, target, update_mask).await
        }
        Notify::List(read) => list(session, read, |reply| targets(&reply.targets)).await,
        Notify::History(read) => list(session, read, |reply| messages(&reply.messages)).await,
        Notify::Test { name } => {
            let request = v1::TestNotificationRequest { target: name.clone() };
            let reply = session.client.ask_slowly(request).await.context("send a test message")?;
            if !reply.fault.is_empty() {
                bail!("the test of {name} from member {} has failed: {}", reply.member, reply.fault);
            }
            session.print("TestNotificationReply", &reply, || {
                format!("member {} has sent {name} a test message", reply.member)
            });
            Ok(())
        }
        Notify::Remove { name } => {
            let request = v1::RemoveNotificationTargetRequest { request_id: String::new(), target: name.clone() };
            let done = format!("notification target {name} is removed");
            session.change(request, &format!("remove notification target {name}"), &done).await
        }
    }
}

/// An empty `update_mask` stands for all fields.
async fn apply(session: &Session, target: Target, update_mask: Vec<String>) -> Result<()> {
    let Target { name, address, severity, ping, header, body, from, to, login_file } = target;
    let login = login_file.map(|file| text::read(&file)).transpose()?.unwrap_or_default();
    let [address, body, from] = [address, body, from].map(Option::unwrap_or_default);
    let severity = match severity {
        None | Some(Severity::Warning) => v1::Severity::Warning,
        Some(Severity::Critical) => v1::Severity::Critical,
    };
    let target = v1::NotificationTarget {
        name: name.clone(),
        channel: Some(v1::NotificationChannel { address, headers: header, body, from, to, login }),
        severity: severity.into(),
        ping_every_ms: ping.unwrap_or_default(),
        ..Default::default()
    };
    let request = v1::ApplyNotificationTargetRequest { request_id: String::new(), target: Some(target), update_mask };
    let done = format!("notification target {name} is set; `quoratectl notify test {name}` tries it");
    session.change(request, &format!("set notification target {name}"), &done).await
}

async fn list(session: &Session, read: Read, show: fn(&v1::ListNotificationsReply) -> String) -> Result<()> {
    let request = v1::ListNotificationsRequest { stale: read.stale, ..Default::default() };
    let reply = session.client.ask(request).await.context("list the notifications")?;
    session.print("ListNotificationsReply", &reply, || show(&reply));
    Ok(())
}

fn severity(severity: v1::Severity) -> String {
    word(severity.as_str_name(), "SEVERITY_")
}

fn targets(targets: &[v1::NotificationTarget]) -> String {
    let row = |it: &v1::NotificationTarget| {
        let gets = match (it.ping_every_ms, it.severity()) {
            (0, v1::Severity::Critical) => "critical messages".to_owned(),
            (0, _) => "all messages".to_owned(),
            (every, _) => format!("a ping every {}", time(every)),
        };
        let state = match (it.fault.as_str(), it.waiting) {
            ("", 0) => "ok".to_owned(),
            ("", waiting) => format!("{} to deliver", count(waiting, "message")),
            (fault, waiting) => format!("{} to deliver: {}", count(waiting, "message"), escaped(fault)),
        };
        vec![it.name.clone(), it.destination.clone(), gets, state]
    };
    if targets.is_empty() {
        return "there are no notification targets; `quoratectl notify add` adds one".to_owned();
    }
    table(&["name", "destination", "gets", "state"], targets.iter().map(row))
}

fn messages(messages: &[v1::Notification]) -> String {
    let row = |it: &v1::Notification| {
        vec![utc(it.at_unix_ms as i64), it.incident.to_string(), severity(it.severity()), escaped(&it.title)]
    };
    if messages.is_empty() {
        return "no message has been written".to_owned();
    }
    table(&["time", "incident", "severity", "title"], messages.iter().map(row))
}
