//! `node drain` and `node reboot`: planned work on a node, and how far it has come.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use proto::v1;

use super::{about, get, health, intent};
use crate::args;
use crate::commands::plan::Planning;
use crate::commands::warnings::ensure_no_losses;
use crate::output::{count, time, utc, word};
use crate::session::{Awaited, Session, Wait, WaitStatus};

/// Default time limit for waiting, beyond any deadline: moving everything off a full node takes long.
const LONG: Duration = Duration::from_secs(3_600);

#[derive(Args)]
pub struct Drain {
    /// Name of the node, or @ID
    node: String,
    /// Move only containers that can migrate live; the others stay and are shown as blocked
    #[arg(long)]
    live_only: bool,
    /// Time until the deadline of the drain, for example 1h [default: no deadline]
    #[arg(long, value_name = "TIME", value_parser = args::millis)]
    within: Option<u64>,
    /// Action at the deadline [default: pause]
    #[arg(long, value_enum, requires = "within")]
    at_deadline: Option<AtDeadline>,
    #[command(flatten)]
    planning: Planning,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum AtDeadline {
    /// Keep what is left, and cordon the node
    Pause,
    /// Move by restart what may otherwise only migrate live
    Restart,
    /// Stop what is left; it starts again as soon as another node can take it
    Stop,
}

#[derive(Args)]
pub struct Reboot {
    /// Name of the node, or @ID
    node: String,
    /// Time for which its containers wait for it before they start elsewhere
    #[arg(long, value_name = "TIME", value_parser = args::millis, default_value = "10m")]
    back_within: u64,
    /// Only let its containers wait; you reboot the machine yourself
    #[arg(long)]
    by_hand: bool,
    #[command(flatten)]
    planning: Planning,
}

pub async fn drain(session: &Session, asked: Drain) -> Result<()> {
    let Drain { node, live_only, within, at_deadline, planning, wait } = asked;
    let at_deadline = match at_deadline {
        None => v1::AtDeadline::Unspecified,
        Some(AtDeadline::Pause) => v1::AtDeadline::Pause,
        Some(AtDeadline::Restart) => v1::AtDeadline::Restart,
        Some(AtDeadline::Stop) => v1::AtDeadline::Stop,
    } as i32;
    let request =
        v1::DrainRequest { request_id: String::new(), node: node.clone(), live_only, within_ms: within, at_deadline };
    let Some(change) = planning.order(session, request, &format!("drain {node}")).await? else { return Ok(()) };
    if !wait.or(true) {
        session.print_change(&change, &format!("{node} is being drained"));
        return Ok(());
    }
    let awaited = Awaited {
        what: format!("draining {node}"),
        next: format!(
            "`quoratectl node show {node}` shows what keeps each container; \
             `quoratectl node return {node}` ends the drain"
        ),
        patience: LONG + Duration::from_millis(within.unwrap_or(0)),
        from: change.revision,
        about: about(&node),
    };
    let empty = session.until(awaited, async || {
        let now = get(session, &node).await?;
        if now.drain.as_ref().is_some_and(|drain| drain.paused) {
            bail!("the drain of {node} is {}", shown(&now));
        }
        if now.intent() != v1::NodeIntent::Draining {
            bail!("the drain of {node} was ended by another command; the node is {} now", intent(&now));
        }
        Ok(if now.containers == 0 { WaitStatus::Reached(now) } else { WaitStatus::NotYet(left(&now)) })
    });
    let empty = empty.await;
    let losses = ensure_no_losses(session, change.revision).await;
    let empty = empty?;
    session.print("Node", &empty, || {
        format!("{node} is empty\nnext: `quoratectl node maintain {node}`, then it may be switched off")
    });
    losses
}

pub async fn reboot(session: &Session, Reboot { node, back_within, by_hand, planning }: Reboot) -> Result<()> {
    let request =
        v1::ExpectRebootRequest { request_id: String::new(), node: node.clone(), back_within_ms: Some(back_within) };
    let Some(change) = planning.order(session, request, &format!("reboot {node}")).await? else { return Ok(()) };
    let waits = format!("its containers wait for it for {}", time(back_within));
    if by_hand {
        let next = format!("next: reboot the machine, or cancel with `quoratectl node return {node}`");
        session.print("Change", &change, || format!("{node} may be rebooted now; {waits}\n{next}"));
        return Ok(());
    }
    let done = match session.client.ask(v1::RebootRequest { request_id: String::new(), node: node.clone() }).await {
        Ok(_) => format!("{node} is rebooting; {waits}"),
        Err(failure) => {
            let next = format!("reboot it yourself, or cancel with `quoratectl node return {node}`");
            return Err(failure).with_context(|| format!("{node} is not rebooted, but {waits}; {next}"));
        }
    };
    session.print("Change", &change, || done);
    Ok(())
}

/// Returns what follows the intent in a list: ` 7/12`, or nothing.
pub fn in_short(node: &v1::Node) -> String {
    match &node.drain {
        _ if node.reboot_until_unix_ms != 0 => ", rebooting".to_owned(),
        Some(drain) if drain.paused => ", drain paused".to_owned(),
        Some(drain) if drain.total > 0 => format!(" {}/{}", drain.total.saturating_sub(drain.left), drain.total),
        _ => String::new(),
    }
}

fn progress(drain: &v1::DrainProgress, left: u32) -> String {
    let parts = [
        drain.paused.then(|| "paused".to_owned()),
        (drain.total > 0).then(|| format!("{}/{} moved", drain.total.saturating_sub(left), drain.total)),
        Some(format!("{} left", count(left, "container"))),
        (drain.blocked > 0).then(|| format!("{} blocked", drain.blocked)),
        drain.remaining_ms.map(|millis| format!("about {} to go", time(millis.div_ceil(1_000) * 1_000))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn blocker(blocker: &v1::DrainBlocker, between: &str) -> String {
    let remedy = if blocker.remedy.is_empty() { String::new() } else { format!("{between}remedy: {}", blocker.remedy) };
    format!("{}: {}{remedy}", blocker.container, blocker.text)
}

/// Describes in one line what is left on a node that is being emptied.
pub fn left(node: &v1::Node) -> String {
    let drain = node.drain.clone().unwrap_or_default();
    let mut parts = vec![progress(&drain, node.containers)];
    parts.extend((node.health() != v1::NodeHealth::Up).then(|| format!("it is {}", health(node))));
    parts.extend(drain.blockers.iter().take(3).map(|it| blocker(it, "; ")));
    parts.extend((drain.blockers.len() > 3).then(|| format!("and {} more", drain.blockers.len() - 3)));
    parts.join("; ")
}

/// Describes the drain of a node completely; empty if there is none.
pub fn shown(node: &v1::Node) -> String {
    let Some(drain) = &node.drain else { return String::new() };
    let mut lines = vec![progress(drain, drain.left)];
    if drain.deadline_unix_ms != 0 && !drain.paused {
        let then = word(drain.at_deadline().as_str_name(), "AT_DEADLINE_");
        lines.push(format!("deadline {} UTC, then: {then}", utc(drain.deadline_unix_ms)));
    }
    lines.extend(drain.blockers.iter().map(|it| blocker(it, "\n  ")));
    if drain.paused {
        let (name, live) = (&node.name, if drain.live_only { " --live-only" } else { "" });
        lines.push(format!(
            "`quoratectl node drain {name}{live}` resumes it, `quoratectl node uncordon {name}` ends it"
        ));
    }
    lines.join("\n")
}

pub fn reboot_shown(node: &v1::Node) -> String {
    match node.reboot_until_unix_ms {
        0 => String::new(),
        until => format!("expected; it takes nothing new, and its containers wait for it until {} UTC", utc(until)),
    }
}
