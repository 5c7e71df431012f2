//! Waits until a container that was started runs and, if it is a system, has booted. The owner's health checks are not
//! awaited, because scripts install the service that they check only afterwards.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cluster::HealthSettings;
use proto::v1::{self, ContainerState, exec_reply, exec_request};

use super::display::state;
use super::{awaited, ensure_may_run, get};
use crate::session::{Session, WaitStatus};

/// Time for which a system must have run. Only systemd says when it has booted, and any init that cannot be loaded
/// runs for a moment.
const ALIVE_FOR: Duration = Duration::from_millis(400);
/// Number of times that a system is asked before it counts as one that cannot answer, such as one without a shell.
const QUESTIONS_MAX: u32 = 3;
/// Does what the `boot` check does, until it has an answer.
const AWAIT_SYSTEMD: &str = r#"
case $(readlink /sbin/init || readlink /usr/sbin/init) in systemd | */systemd) ;; *) exit 0 ;; esac
until state=$(systemctl is-system-running); do
    case $state in degraded) exit 0 ;; maintenance) exit 3 ;; esac
    sleep 0.3 || sleep 1 || exit 1
done
"#;
/// Its exit code for rescue or emergency mode.
const MAINTENANCE: i32 = 3;

/// One run of a system, since it was first seen.
struct Run {
    epoch: u64,
    seen: Instant,
    questions: u32,
}

/// Waits until the container has booted under `epoch` or a later one. Errs if it fails before that.
pub(super) async fn booted(
    session: &Session,
    name: &str,
    reference: &str,
    (from, epoch): (u64, u64),
) -> Result<v1::Container> {
    let first = get(session, reference).await?;
    if !runs_init(session, &first).await {
        return super::running(session, name, reference, (from, epoch)).await;
    }
    let mut run: Option<Run> = None;
    let booted = session.until(awaited("starting", name, reference, from), async || {
        let now = get(session, reference).await?;
        ensure_may_run(name, &now)?;
        if now.epoch >= epoch && has_failed(&first, &now) {
            let end = if now.last_end.is_empty() { state(&now) } else { now.last_end };
            bail!(
                "{name} ended before it had booted: {end}; `quoratectl container logs {name}` shows its output, and \
                 the cluster goes on trying"
            );
        }
        if now.state() != ContainerState::Running || now.epoch < epoch {
            return Ok(WaitStatus::NotYet(state(&now)));
        }
        run.take_if(|run| run.epoch != now.epoch);
        let run = run.get_or_insert_with(|| Run { epoch: now.epoch, seen: Instant::now(), questions: 0 });
        let is_booted = run.seen.elapsed() >= ALIVE_FOR && has_booted(session, name, &now, run).await?;
        Ok(if is_booted { WaitStatus::Reached(now) } else { WaitStatus::NotYet("it is booting".to_owned()) })
    });
    booted.await
}

/// Whether the first program of `container` is the init of its template.
async fn runs_init(session: &Session, container: &v1::Container) -> bool {
    let Some(spec) = container.spec.as_ref().filter(|spec| spec.command.is_empty()) else { return false };
    let templates = session.client.ask_all(v1::ListTemplatesRequest::default()).await.unwrap_or_default().templates;
    let is_layer = |it: &&v1::Template| it.name == spec.template || spec.application_templates.contains(&it.name);
    templates.iter().filter(is_layer).all(|layer| layer.command.is_empty())
}

/// Whether it waits for a restart after a failure, or has had one since `first`. The loss of its node is none.
fn has_failed(first: &v1::Container, now: &v1::Container) -> bool {
    let upkeep = |it: &v1::Container| it.upkeep.clone().unwrap_or_default();
    upkeep(now).waits_ms > 0 || now.restarts > first.restarts || upkeep(now).failovers > upkeep(first).failovers
}

async fn has_booted(session: &Session, name: &str, now: &v1::Container, run: &mut Run) -> Result<bool> {
    let health = now.spec.as_ref().and_then(|spec| spec.health.clone()).unwrap_or_default();
    let has_own_checks = health.probes.iter().any(|probe| !matches!(probe.what, Some(v1::probe::What::Boot(_))));
    let is_on_hold = now.upkeep.as_ref().is_some_and(|it| !it.hold.is_empty() || it.checks_held_until_unix_ms != 0);
    // Members before 0.5.0 know no `is_ready`, and have a text only for checks that fail.
    let is_ready = now.is_ready || now.text.is_empty();
    if !is_on_hold && (is_ready || !has_own_checks) {
        return Ok(is_ready);
    }
    // Readiness says nothing about the boot: it includes the owner's checks, and a hold switches all checks off.
    let grace = Duration::from_millis(health.grace_ms.unwrap_or(HealthSettings::default().grace.as_millis()));
    // The script that waits here needs the rest of the grace period to install what the checks ask for.
    let limit = if is_on_hold { grace } else { grace / 4 };
    let asked = tokio::time::timeout(limit.saturating_sub(run.seen.elapsed()), ask_systemd(session, &now.id));
    match asked.await {
        // As for the check, a unit that hangs does not keep the system booting for ever.
        Ok(Some(0)) | Err(_) => Ok(true),
        Ok(Some(MAINTENANCE)) => bail!(
            "{name} has not booted: its systemd came up in rescue or emergency mode; `quoratectl container console \
             {name}` opens its console"
        ),
        // It may have died, which the next look shows.
        Ok(_) => {
            run.questions += 1;
            tokio::time::sleep(ALIVE_FOR).await;
            Ok(run.questions >= QUESTIONS_MAX)
        }
    }
}

/// Returns the exit code of [`AWAIT_SYSTEMD`] in the container, or `None` if it did not run to its end.
async fn ask_systemd(session: &Session, id: &str) -> Option<i32> {
    let (container, command) = (format!("@{id}"), ["/bin/sh", "-c", AWAIT_SYSTEMD].map(str::to_owned).into());
    let start = v1::ExecStart { container: container.clone(), command, ..Default::default() };
    let (_, mut replies) = session.client.exec(&container, exec_request::Message::Start(start), false).await.ok()?;
    loop {
        if let Some(exec_reply::Message::Ended(code)) = replies.message().await.ok()??.message {
            return Some(code);
        }
    }
}
