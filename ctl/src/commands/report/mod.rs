//! `report`: packs the state and the events of the cluster, and the logs of this machine. A part that cannot be had is
//! named in the file, because a report is needed most when something is broken.

mod secrets;

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use proto::convert::redaction::Answers;
use proto::program_output;
use proto::v1;
use serde_json::{Value, json};

use self::secrets::Secrets;
use crate::client::Failure;
use crate::progress::with_spinner;
use crate::session::Session;
use crate::{args, output};

const JOURNAL_LINES: &str = "--lines=50000";

#[derive(Args)]
#[command(
    after_help = "It leaves out tokens, keys, passwords, the values of variables and annotations, the arguments of \
    commands, the output of programs, and the logs of containers. Names and addresses stay. The journal is that of this machine, so run it as root \
    on each machine that is involved."
)]
pub struct Report {
    /// File to write [default: quorate-report-TIME.tar.gz]
    file: Option<PathBuf>,
    /// Time to look back in events and logs
    #[arg(long, value_name = "TIME", value_parser = args::since, default_value = "2d")]
    since: u64,
}

#[derive(Default)]
struct Parts {
    /// As a viewer sees them.
    answers: Vec<(String, Value)>,
    secrets: Secrets,
    texts: Vec<(String, String)>,
    missing: Vec<String>,
    is_unreachable: bool,
}

pub async fn run(session: &Session, Report { file, since }: Report) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let time = output::moment(now.as_millis() as i64);
    let folder = format!("quorate-report-{}", time.replace(['-', ':'], "").replace(' ', "-"));
    let file = file.unwrap_or_else(|| format!("{folder}.tar.gz").into());
    let mut parts = Parts::default();
    with_spinner(|| "asking the cluster".to_owned(), parts.ask(session, since)).await;
    parts.look_at_machine(now.as_secs().saturating_sub(since / 1_000));

    let Parts { mut answers, mut texts, mut secrets, missing, .. } = parts;
    let gaps: String = missing.iter().map(|it| format!("missing: {it}\n")).collect();
    texts.push(("about.txt".to_owned(), format!("quoratectl {}\n{time} UTC\n{gaps}", env!("CARGO_PKG_VERSION"))));
    answers.iter_mut().for_each(|(_, answer)| secrets.take_from(answer));
    texts.iter_mut().for_each(|(_, text)| *text = secrets.without(&without_outputs(text)));
    for (name, mut answer) in answers {
        secrets.remove_from(&mut answer);
        texts.push((format!("{name}.json"), format!("{answer:#}\n")));
    }
    pack(&file, &folder, now.as_secs(), &texts).with_context(|| format!("write {}", file.display()))?;
    let people = || format!("{gaps}the report is in {}; look through it before you send it", file.display());
    output::answer(session.format, || json!({ "file": file, "missing": missing }), people);
    Ok(())
}

impl Parts {
    async fn ask(&mut self, session: &Session, since_ms: u64) {
        macro_rules! part {
            ($name:expr, $ask:ident, $request:ident { $($field:ident: $value:expr),* }, $reply:literal) => {{
                #[allow(clippy::needless_update, reason = "some requests have no other fields")]
                let answer = session.client.$ask(v1::$request { $($field: $value,)* ..Default::default() });
                self.note($name, $reply, Box::pin(answer)).await
            }};
        }
        let overview = part!("status", ask, OverviewRequest {}, "OverviewReply");
        part!("settings", ask, GetSettingsRequest {}, "GetSettingsReply");
        part!("nodes", ask_all, ListNodesRequest {}, "ListNodesReply");
        part!("containers", ask_all, ListContainersRequest {}, "ListContainersReply");
        part!("storages", ask_all, ListStoragesRequest {}, "ListStoragesReply");
        part!("templates", ask_all, ListTemplatesRequest {}, "ListTemplatesReply");
        part!("networks", ask_all, ListNetworksRequest {}, "ListNetworksReply");
        part!("services", ask_all, ListServicesRequest {}, "ListServicesReply");
        part!("disks", ask_all, ListDisksRequest {}, "ListDisksReply");
        part!("groups", ask_all, ListGroupsRequest {}, "ListGroupsReply");
        part!("backup-targets", ask, ListBackupTargetsRequest {}, "ListBackupTargetsReply");
        part!("backup-status", ask_all, BackupStatusRequest {}, "BackupStatusReply");
        part!("events", ask_all, ListEventsRequest { since_ms: since_ms }, "ListEventsReply");
        part!("usage", ask, HistoryRequest { since_ms: since_ms }, "HistoryReply");
        for v1::ContainerBrief { name, .. } in overview.unwrap_or_default().troubled {
            part!(&format!("why-{name}"), ask, WhyRequest { container: name.clone() }, "WhyReply");
        }
        // This one needs a leader, so it comes last.
        part!("operations", ask, ListOperationsRequest { all: true }, "ListOperationsReply");
    }

    async fn note<R: prost::Message + Default>(
        &mut self,
        name: &str,
        message: &str,
        answer: impl Future<Output = Result<R, Failure>>,
    ) -> Option<R> {
        if self.is_unreachable {
            return None;
        }
        let answer = answer.await;
        self.is_unreachable = self.answers.is_empty() && matches!(answer, Err(Failure::Unreachable { .. }));
        match &answer {
            Ok(reply) => {
                // Other texts may quote a value that viewers do not get.
                self.secrets.take_from(&mut output::json(message, reply));
                self.answers.push((name.to_owned(), output::json(message, &for_viewers(message, reply))));
            }
            Err(failure) if self.is_unreachable => self.missing.push(format!("the state of the cluster: {failure}")),
            Err(failure) => self.missing.push(format!("{name}: {failure}")),
        }
        answer.ok()
    }

    fn look_at_machine(&mut self, since_unix: u64) {
        let journal = format!(
            "journalctl --no-pager --utc --output=short-iso-precise --reverse {JOURNAL_LINES} --since=@{since_unix}"
        );
        for (name, line) in [
            ("kernel.txt", "uname -a"),
            ("os-release.txt", "cat /etc/os-release"),
            ("journal.txt", &format!("{journal} --unit=quorate*")),
            // Unlike --dmesg, this includes the boots before a reset by the watchdog.
            ("kernel-journal.txt", &format!("{journal} _TRANSPORT=kernel")),
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            match Command::new(words[0]).args(&words[1..]).output() {
                Ok(ended) if ended.status.success() => {
                    // With --since, --lines keeps the newest ones only in reverse order.
                    let text = String::from_utf8_lossy(&ended.stdout);
                    let text =
                        if words.contains(&"--reverse") { text.split_inclusive('\n').rev().collect() } else { text };
                    self.texts.push((name.to_owned(), text.into_owned()));
                }
                Ok(ended) => self.missing.push(format!("{name}: {}", String::from_utf8_lossy(&ended.stderr).trim())),
                Err(error) => self.missing.push(format!("{name}: {}: {error}", words[0])),
            }
        }
    }
}

fn for_viewers<R: prost::Message + Default>(message: &str, reply: &R) -> R {
    let hidden = Answers::named(message).expect("it is a message of the API").without_secrets(&reply.encode_to_vec());
    hidden.and_then(|hidden| R::decode(&*hidden)).expect("it was encoded as that message")
}

/// A journal quotes the failures of programs as events do.
fn without_outputs(journal: &str) -> String {
    journal.lines().map(|line| program_output::hidden(line).unwrap_or_else(|| line.to_owned()) + "\n").collect()
}

fn pack(file: &Path, folder: &str, time: u64, texts: &[(String, String)]) -> Result<()> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, text) in texts {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(time);
        archive.append_data(&mut header, format!("{folder}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILURE: &str = "before: exit code 3: password=tangerine42";

    #[tokio::test]
    async fn output_of_programs_is_left_out_of_answers_and_journals() {
        let (mut parts, fault) = (Parts::default(), FAILURE.to_owned());
        let why = v1::WhyReply { lines: vec![fault.clone()], ..Default::default() };
        parts.note("why", "WhyReply", async { Ok(why) }).await;
        let coverage = vec![v1::BackupCoverage { fault, ..Default::default() }];
        parts
            .note("status", "BackupStatusReply", async { Ok(v1::BackupStatusReply { coverage, ..Default::default() }) })
            .await;
        let hidden = "before: exit code 3: (hidden)";
        assert_eq!(parts.answers[0].1["lines"][0], hidden);
        assert_eq!(parts.answers[1].1["coverage"][0]["fault"], hidden);
        assert_eq!(without_outputs(&format!("{FAILURE}\nnext\n")), format!("{hidden}\nnext\n"));
    }
}
