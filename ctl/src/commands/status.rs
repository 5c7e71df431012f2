//! `status`: shows the verdict of a member, and what is wrong, worst first.

use anyhow::{Context, Result};
use clap::Args;
use proto::v1;
use serde_json::json;

use crate::errors::Exited;
use crate::output;
use crate::session::Session;

#[derive(Args, Clone, Copy)]
pub struct Monitoring {
    /// Exit with code 1 for a warning, 2 for critical trouble and 3 without an answer, as checks of Nagios do
    #[arg(long)]
    exit_code: bool,
}

impl Monitoring {
    /// Turns the worst severity that a command has found into its exit code.
    pub fn end(self, session: &Session, worst: Result<v1::Severity>) -> Result<()> {
        match worst {
            Ok(v1::Severity::Warning) if self.exit_code => Err(Exited(1).into()),
            Ok(v1::Severity::Critical) if self.exit_code => Err(Exited(2).into()),
            Err(error) if self.exit_code => {
                crate::errors::report(&error, session.format);
                Err(Exited(3).into())
            }
            worst => worst.map(drop),
        }
    }
}

pub async fn run(session: &Session, monitoring: Monitoring) -> Result<v1::Severity> {
    let overview =
        session.client.ask(v1::OverviewRequest::default()).await.context("read the status of the cluster")?;
    let alarms = match monitoring.exit_code && overview.no_majority.is_none() {
        true => session.client.ask(v1::ListAlarmsRequest {}).await.context("list the alarms")?.alarms,
        false => Vec::new(),
    };
    let v1::Verdict { tone, headline, detail, findings, .. } =
        overview.verdict.clone().unwrap_or_else(|| of_older_member(overview));
    let programs = || {
        let findings: Vec<_> =
            findings.iter().map(|it| json!({ "tone": it.tone, "title": it.title, "text": it.text })).collect();
        json!({ "tone": tone, "headline": headline, "detail": detail, "findings": findings })
    };
    output::answer(session.format, programs, || {
        let line = |it: &v1::VerdictFinding| {
            let mark = if severity(&it.tone) == v1::Severity::Unspecified { '-' } else { '!' };
            format!("\n{mark} {}\n  {}", it.title, it.text).trim_end().to_owned()
        };
        format!("{headline}\n{detail}{}", findings.iter().map(line).collect::<String>())
    });
    // A container that starts has the headline for a moment, and must not clear a monitor's warning. A shutdown has a calm
    // tone, but is an alarm.
    let least = alarms.iter().map(v1::Alarm::severity).max().unwrap_or_default();
    Ok(findings.iter().map(|it| severity(&it.tone)).fold(severity(&tone).max(least), Ord::max))
}

fn severity(tone: &str) -> v1::Severity {
    match tone {
        "bad" => v1::Severity::Critical,
        "warn" => v1::Severity::Warning,
        _ => v1::Severity::Unspecified,
    }
}

/// Members before 0.5.0 give no verdict, so this lists what they report.
fn of_older_member(overview: v1::OverviewReply) -> v1::Verdict {
    let status = overview.status.unwrap_or_default();
    let containers = status.containers.unwrap_or_default();
    let majority = overview.no_majority.map(|_| "the members have no majority".to_owned());
    let troubled = overview.troubled.iter().map(|it| format!("{}: {}", it.name, it.text));
    let finding = |title| v1::VerdictFinding { tone: "bad".to_owned(), title, ..Default::default() };
    v1::Verdict {
        short_headline: String::new(),
        tone: "warn".to_owned(),
        headline: "The member is older than this program; `quoratectl cluster status` shows more".to_owned(),
        detail: format!("{} of {} running", containers.running, output::count(containers.wanted, "container")),
        findings: majority.into_iter().chain(status.alarms).chain(troubled).map(finding).collect(),
    }
}
