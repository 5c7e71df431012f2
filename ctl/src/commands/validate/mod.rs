//! `validate`: checks a cluster, or this machine before it joins one.

mod clock;
mod local;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use proto::v1::{self, Check, CheckResult};

pub use self::local::{Local, local};
use crate::access::{self, Access};
use crate::client::Client;
use crate::errors::Exited;
use crate::output::{table, word};
use crate::session::Session;

#[derive(Args)]
#[command(after_help = "Exit code 1 if a check fails. Warnings and skipped checks do not count.")]
pub struct Validate {
    /// Check this machine alone: clock, kernel, runtimes, disk, ports; needs no cluster
    #[arg(long)]
    local: bool,
    /// Directory whose disk is measured
    #[arg(long, value_name = "FOLDER", default_value = "/var/lib/quorate", requires = "local")]
    data: PathBuf,
    /// Leave out what only machines with containers need
    #[arg(long, requires = "local")]
    witness: bool,
}

pub async fn run(session: &Session, asked: Validate) -> Result<()> {
    let reply = match asked.local {
        true => {
            let member_ports = member_ports().await;
            let machine = Local { data: asked.data, member_ports, runs_containers: !asked.witness, ..Local::default() };
            v1::ValidateReply { checks: local(machine).await, revision: 0 }
        }
        false => cluster(session).await.context("validate the cluster")?,
    };
    session.print("ValidateReply", &reply, || shown(&reply.checks, session.is_wide()));
    match reply.checks.iter().any(|check| check.result() == CheckResult::Fail) {
        true => Err(Exited(1).into()),
        false => Ok(()),
    }
}

/// Returns the ports of the member on this machine, which the package starts; none if it does not answer at its socket.
async fn member_ports() -> Vec<u16> {
    let Some(socket) = access::socket() else { return Vec::new() };
    let status = Client::new(Access::local(socket), Duration::from_secs(2)).ask(v1::StatusRequest {}).await;
    let v1::MemberAddress { api, peer } = status.ok().and_then(|status| status.address).unwrap_or_default();
    peer.split(',').chain([&*api]).filter_map(|address| address.rsplit_once(':')?.1.parse().ok()).collect()
}

/// With several members, an attempt at each is given up before the measurements are complete. So one that answers is
/// asked alone.
async fn cluster(session: &Session) -> Result<v1::ValidateReply> {
    if let [_] = &session.client.servers()[..] {
        return Ok(session.client.ask(v1::ValidateRequest {}).await?);
    }
    session.client.ask(v1::StatusRequest {}).await?;
    let first = session.client.servers().swap_remove(0);
    Ok(session.only(&first).ask(v1::ValidateRequest {}).await?)
}

fn shown(checks: &[Check], is_wide: bool) -> String {
    let said = |check: &Check| word(check.result().as_str_name(), "CHECK_RESULT_");
    let rows = checks.iter().map(|check| {
        let mut row = vec![said(check), check.id.clone(), check.subject.clone(), check.measured.clone()];
        row.extend(is_wide.then(|| check.limit.clone()));
        row
    });
    let mut headings = vec!["result", "check", "subject", "measured"];
    headings.extend(is_wide.then_some("limit"));
    let mut text = table(&headings, rows);
    let mut remedies: Vec<(&str, Vec<&Check>)> = Vec::new();
    for check in checks.iter().filter(|check| !check.remedy.is_empty()) {
        match remedies.iter_mut().find(|(remedy, _)| *remedy == check.remedy) {
            Some((_, of)) => of.push(check),
            None => remedies.push((&check.remedy, vec![check])),
        }
    }
    for (place, (remedy, of)) in remedies.iter().enumerate() {
        let heading = if place == 0 { "\n\nwhat to do:" } else { "" };
        let mut subjects: Vec<&str> = of.iter().map(|check| &*check.subject).collect();
        subjects.dedup();
        text.push_str(&format!("{heading}\n  {} ({}): {remedy}", of[0].id, subjects.join(", ")));
    }
    let count = |result: CheckResult| checks.iter().filter(|check| check.result() == result).count();
    let [fail, warn, skipped, ok] =
        [CheckResult::Fail, CheckResult::Warn, CheckResult::Skipped, CheckResult::Ok].map(count);
    text.push_str(&format!("\n\n{} checks: {fail} failed, {warn} warnings, {skipped} skipped, {ok} ok", checks.len()));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_is_shown_once_with_all_it_is_for() {
        let check = |result: CheckResult, subject: &str, remedy: &str| Check {
            id: "disk-sync".into(),
            subject: subject.into(),
            result: result.into(),
            measured: "12 ms".into(),
            limit: "10 ms".into(),
            remedy: remedy.into(),
        };
        let checks = [
            check(CheckResult::Warn, "m1", "use an SSD"),
            check(CheckResult::Warn, "m2", "use an SSD"),
            check(CheckResult::Ok, "m3", ""),
        ];
        let text = shown(&checks, false);
        assert!(text.contains("\nwhat to do:\n  disk-sync (m1, m2): use an SSD\n"), "{text}");
        assert!(text.ends_with("3 checks: 0 failed, 2 warnings, 0 skipped, 1 ok"), "{text}");
        assert!(!text.contains("LIMIT") && shown(&checks, true).contains("LIMIT"));
    }
}
