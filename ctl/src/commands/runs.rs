//! Follows runs until they have ended, and prints their progress and results.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use proto::methods::Ask;
use proto::v1::{self, RunState};
use tonic::Code;

use crate::errors::CliError;
use crate::output::{count, dash, part, table, time, utc};
use crate::progress::{Progress, SOON};
use crate::session::{Session, Wait};

/// Interval of looks. It grows with the wait, from the first value to the second.
const LOOK: [Duration; 2] = [Duration::from_millis(25), Duration::from_millis(500)];
/// Interval of progress lines without a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// Makes a request that adds runs, and prints their results.
pub async fn order<A: Ask<Reply = v1::Change>>(session: &Session, request: A, doing: &str, wait: Wait) -> Result<()> {
    let change = session.order(request, doing).await?;
    if !wait.or(true) {
        let text = format!(
            "it has been ordered{}; `quoratectl operation list` shows the progress",
            session.revision_note(change.revision)
        );
        session.print("Change", &change, || text);
        return Ok(());
    }
    let reply = v1::ListRunsReply { runs: until_ended(session, change.revision).await?, ..Default::default() };
    let done: Vec<String> = reply.runs.iter().filter(|run| run.state() == RunState::Done).map(result).collect();
    if session.format.is_for_programs() || !done.is_empty() {
        session.print("ListRunsReply", &reply, || done.join("\n"));
    }
    ensure_done(&reply.runs)
}

/// Returns the runs that revision `asked` has added, when all of them have ended.
pub async fn until_ended(session: &Session, asked: u64) -> Result<Vec<v1::Run>> {
    // The cluster keeps a limited number of runs that have ended, so they are collected here.
    let mut runs = BTreeMap::new();
    let (began, mut told, mut progress) = (Instant::now(), Instant::now(), None);
    loop {
        let listed =
            match session.client.ask_all(v1::ListRunsRequest { asked_revision: asked, ..Default::default() }).await {
                // Members of an older version have no runs.
                Err(failure) if failure.problem().code == Code::Unimplemented => Vec::new(),
                listed => listed.context("follow the operation, which continues in the cluster")?.runs,
            };
        let (open, ended): (Vec<_>, Vec<_>) = listed.into_iter().partition(|run| run.ended_unix_ms == 0);
        runs.extend(ended.into_iter().map(|run| (run.number, run)));
        let Some(first) = open.iter().find(|run| run.state() == RunState::Running).or(open.first()) else {
            return Ok(runs.into_values().collect());
        };
        let others =
            (open.len() + runs.len() > 1).then(|| format!("{} of {} done; ", runs.len(), open.len() + runs.len()));
        let now = format!("{}{}: {}", others.unwrap_or_default(), first.work, state(first));
        if let Some(patience) = session.patience().filter(|patience| began.elapsed() > *patience) {
            let text =
                format!("not done after {}: {now}; the cluster keeps working on it", time(patience.as_millis() as u64));
            bail!(CliError::late(text, "`quoratectl operation list` shows the progress"));
        }
        match &progress {
            None if began.elapsed() > SOON => progress = Some(Progress::new(session.format, &now)),
            Some(shown) if shown.overwrites() || told.elapsed() > LINE_EVERY => {
                shown.say(&now);
                told = Instant::now();
            }
            _ => {}
        }
        tokio::time::sleep((began.elapsed() / 200).clamp(LOOK[0], LOOK[1])).await;
    }
}

/// Errs with the reasons if any run has failed.
pub fn ensure_done(runs: &[v1::Run]) -> Result<()> {
    let failed = runs.iter().filter(|run| run.state() == RunState::Failed);
    let failed: Vec<String> = failed.map(|run| format!("{} has failed: {}", run.work, run.text)).collect();
    match (&failed[..], runs.len()) {
        ([], _) => Ok(()),
        ([only], 1) => bail!("{only}"),
        (_, all) => bail!("{} of {} failed:\n{}", failed.len(), count(all as u32, "run"), failed.join("\n")),
    }
}

/// Returns the end of a sentence about how long a run has paused its container.
pub fn pause_of(run: &v1::Run) -> String {
    match (&run.made, time(run.pause_ms)) {
        (Some(made), pause) if made.smeared => {
            format!(
                ", which is not crash-consistent: a pause of {pause} was too short; --pause-max allows a longer one"
            )
        }
        (Some(_), pause) if run.pause_ms > 0 => format!("; it was paused for {pause}"),
        _ => String::new(),
    }
}

/// Returns the line below a list that lacks this number of backups of the manifest.
pub fn manifests_left_out(number: usize) -> String {
    match number {
        0 => String::new(),
        _ => format!("\nand {} of the manifest, which -o wide lists", count(number as u32, "more backup")),
    }
}

fn result(run: &v1::Run) -> String {
    if run.text.is_empty() { format!("{} is done", run.work) } else { format!("{} is done: {}", run.work, run.text) }
}

fn state(run: &v1::Run) -> String {
    let with_text = |state: &str| if run.text.is_empty() { state.to_owned() } else { format!("{state}: {}", run.text) };
    match run.state() {
        RunState::Running if run.bytes_total > 0 => part(run.bytes, run.bytes_total),
        RunState::Running => with_text("under way"),
        RunState::Done => with_text("done"),
        RunState::Failed => with_text("failed"),
        RunState::Waiting | RunState::Unspecified => with_text("waits"),
    }
}

pub fn listed(runs: &[v1::Run]) -> String {
    let row = |run: &v1::Run| {
        let begun = if run.begun_unix_ms == 0 { String::new() } else { utc(run.begun_unix_ms) };
        vec![run.number.to_string(), run.work.clone(), dash(&run.node), dash(&begun), state(run)]
    };
    table(&["run", "work", "node", "begun", "state"], runs.iter().map(row))
}
