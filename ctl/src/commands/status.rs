//! `status`: judges the cluster in one sentence, and lists what is wrong, worst first. The page's `verdict.js` has the same
//! rules, and a test of the page compares the two.

use anyhow::{Context, Result};
use proto::v1::{self, ContainerState, NodeHealth, NodeIntent};
use serde::Serialize;
use serde_json::json;

use crate::output::{self, count, word};
use crate::session::Session;

/// Parts of the titles of alarms that need nobody at once.
const WARNINGS: [&str; 7] = [
    "not enough room",
    "older version",
    "only one current copy",
    "volumes lack a copy",
    "of anti-affinity group",
    " runs on standby ",
    "update has failed",
];
/// Maximum number of lines about containers, and about faults of nodes.
const LINES: usize = 6;

/// Worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Tone {
    Bad,
    Warn,
    Busy,
    Idle,
    Good,
}

#[derive(Serialize)]
struct Finding {
    tone: Tone,
    title: String,
    text: String,
}

pub async fn run(session: &Session) -> Result<()> {
    let overview = session.client.ask(v1::OverviewRequest::default()).await.context("look at the cluster")?;
    let findings = findings(&overview);
    let (tone, headline) = verdict(&overview, findings.first());
    let containers = overview.status.as_ref().and_then(|it| it.containers).unwrap_or_default();
    let up = overview.nodes.iter().filter(|node| node.health() == NodeHealth::Up).count();
    let detail = format!(
        "{}{} of {} running · {up} of {} up",
        if overview.no_majority.is_some() { "Last known: " } else { "" },
        containers.running,
        count(containers.wanted, "container"),
        count(overview.nodes.len() as u32, "node")
    );
    let programs = || json!({ "tone": tone, "headline": headline, "detail": detail, "findings": findings });
    output::answer(session.format, programs, || {
        let line = |it: &Finding| {
            format!("\n{} {}\n  {}", if it.tone <= Tone::Warn { '!' } else { '-' }, it.title, it.text)
                .trim_end()
                .to_owned()
        };
        format!("{headline}\n{detail}{}", findings.iter().map(line).collect::<String>())
    });
    Ok(())
}

fn verdict(overview: &v1::OverviewReply, worst: Option<&Finding>) -> (Tone, String) {
    let status = overview.status.clone().unwrap_or_default();
    let containers = status.containers.unwrap_or_default();
    let is_lost = |node: &&v1::NodeBrief| {
        matches!(node.health(), NodeHealth::Suspect | NodeHealth::Fencing) && node.container_count > 0
    };
    let lost: Vec<_> = overview.nodes.iter().filter(is_lost).collect();
    let names = some(lost.iter().map(|node| &node.name));
    let has_alarm = |start: &str| status.alarms.iter().any(|alarm| alarm.starts_with(start));
    match (&overview.troubled[..], worst.filter(|it| it.tone <= Tone::Warn)) {
        _ if overview.no_majority.is_some() => (Tone::Bad, "The members have no majority".into()),
        _ if has_alarm("the cluster shuts down") => (Tone::Busy, "The cluster shuts down".into()),
        _ if has_alarm("the cluster is shut down") => (Tone::Idle, "The cluster is shut down".into()),
        _ if status.alarms.iter().any(|alarm| of_alarm(alarm).tone == Tone::Bad) => {
            (Tone::Bad, "The cluster needs you".into())
        }
        _ if lost.iter().any(|node| node.health() == NodeHealth::Fencing) => {
            (Tone::Warn, format!("Failing over from {names}"))
        }
        _ if !lost.is_empty() => (Tone::Warn, format!("No heartbeats from {names}")),
        ([only], _) => (Tone::Bad, format!("{} is in trouble", only.name)),
        ([_, ..], _) => (Tone::Bad, format!("{} containers are in trouble", overview.troubled_count)),
        _ if containers.starting == 1 => (Tone::Busy, "1 container is starting".into()),
        _ if containers.starting > 1 => (Tone::Busy, format!("{} containers are starting", containers.starting)),
        (_, Some(worst)) if containers.wanted > 0 => (Tone::Warn, format!("All containers run, but {}", worst.title)),
        (_, Some(worst)) => (Tone::Warn, worst.title.clone()),
        (_, None) => (Tone::Good, "Everything is well".into()),
    }
}

fn findings(overview: &v1::OverviewReply) -> Vec<Finding> {
    let (status, quorum) = (overview.status.clone().unwrap_or_default(), overview.quorum.clone().unwrap_or_default());
    let away = || status.members.iter().filter(|member| !member.reachable).map(|member| &member.name);
    let mut all = Vec::new();
    if overview.no_majority.is_some() {
        let others = Some(some(away())).filter(|it| !it.is_empty()).unwrap_or_else(|| "the other members".into());
        let text = format!(
            "Nothing can be changed or failed over, and containers stop unless they are set to keep running. Bring back {others}."
        );
        all.push(finding(
            Tone::Bad,
            format!("{} of {} members are needed to decide", quorum.needed, quorum.voters),
            &text,
        ));
    }
    all.extend(status.alarms.iter().map(|alarm| of_alarm(alarm)));
    all.extend(of_nodes(&overview.nodes));
    all.extend(of_containers(overview));
    if overview.no_majority.is_none() {
        let text = if quorum.survives > 0 {
            "The others have a majority."
        } else {
            "The others still have a majority, but none of them may fail."
        };
        all.extend(away().map(|name| finding(Tone::Warn, format!("{name} is unreachable"), text)));
    }
    if !overview.on_hold.is_empty() {
        let text = "Nothing on hold is started again after a failure, until it is released.";
        all.push(finding(Tone::Idle, format!("{}: on hold", some(overview.on_hold.iter())), text));
    }
    all.sort_by_key(|it| it.tone);
    all
}

fn of_alarm(alarm: &str) -> Finding {
    // The states of the other copies stand in brackets, and have colons of their own.
    let brackets = alarm.find(" (").filter(|_| alarm.contains("only one current copy"));
    let at = brackets.into_iter().chain(alarm.find(": ")).min().unwrap_or(alarm.len());
    let (title, text) = alarm.split_at(at);
    let tone = if WARNINGS.iter().any(|part| title.contains(part)) { Tone::Warn } else { Tone::Bad };
    finding(tone, title.to_owned(), text.trim_start_matches([':', ' ']))
}

/// Returns the state of a node that deserves a line, with its tone and meaning.
fn state_of(node: &v1::NodeBrief) -> Option<(&'static str, Tone, &'static str)> {
    Some(match (node.intent(), node.health()) {
        (NodeIntent::Maintenance, _) => ("in maintenance", Tone::Idle, "It takes no containers until it is returned."),
        (_, NodeHealth::Suspect) => {
            ("silent", Tone::Warn, "No heartbeats arrive. If that lasts, its containers start elsewhere.")
        }
        (_, NodeHealth::Fencing) => (
            "cut off",
            Tone::Bad,
            "Its containers start elsewhere as soon as it is proven that they have stopped there.",
        ),
        (_, NodeHealth::Fenced) => ("down", Tone::Warn, "Nothing runs there. Switch it on, or repair its network."),
        (_, NodeHealth::Joined) => ("never seen", Tone::Warn, "It has joined, but its agent has not connected yet."),
        (NodeIntent::Draining, _) => {
            ("draining", Tone::Busy, "Its containers move away, and it takes no new ones until it is returned.")
        }
        (NodeIntent::Cordoned, _) => ("cordoned", Tone::Idle, "It takes no new containers."),
        _ => return None,
    })
}

fn of_nodes(nodes: &[v1::NodeBrief]) -> Vec<Finding> {
    let by_state = grouped(nodes.iter().filter_map(|node| Some((state_of(node)?, &node.name)))).into_iter().map(
        |((state, tone, text), names)| {
            let is = if names.len() > 1 { "are" } else { "is" };
            finding(tone, format!("{} {is} {state}", some(names.into_iter())), text)
        },
    );
    let by_fault = grouped(nodes.iter().filter_map(|node| Some((node.faults.first()?, &node.name))))
        .into_iter()
        .take(LINES)
        .map(|(fault, names)| {
            let (claim, why) = fault.split_once(": ").unwrap_or((fault, ""));
            finding(Tone::Warn, format!("{} {claim}", some(names.into_iter())), why)
        });
    by_state.chain(by_fault).collect()
}

/// Gives containers with the same trouble one line.
fn of_containers(overview: &v1::OverviewReply) -> Vec<Finding> {
    let (mut all, mut more) = (Vec::new(), overview.troubled_count);
    for ((state, text), names) in
        grouped(overview.troubled.iter().map(|it| ((it.state(), &it.text), &it.name))).into_iter().take(LINES)
    {
        let plain = word(state.as_str_name(), "CONTAINER_STATE_");
        let (state, tone) = match state {
            ContainerState::Running => ("probes fail", Tone::Warn),
            ContainerState::Unplaced => ("waits for a node", Tone::Bad),
            ContainerState::Recovering => ("failing over", Tone::Warn),
            ContainerState::Unmonitored => ("node silent", Tone::Warn),
            ContainerState::Assigned => ("starting", Tone::Busy),
            ContainerState::Held => ("held", Tone::Bad),
            ContainerState::Blocked => ("move stuck", Tone::Bad),
            ContainerState::Stopped => ("stopped", Tone::Idle),
            _ => (plain.as_str(), Tone::Busy),
        };
        more = more.saturating_sub(names.len() as u32);
        all.push(finding(tone, format!("{}: {state}", some(names.into_iter())), text));
    }
    all.extend((more > 0).then(|| finding(Tone::Warn, format!("{} in trouble", count(more, "more container")), "")));
    all
}

fn finding(tone: Tone, title: String, text: &str) -> Finding {
    Finding { tone, title, text: text.to_owned() }
}

/// Returns the names for each key, in the order in which the keys occur.
fn grouped<'n, K: PartialEq>(items: impl Iterator<Item = (K, &'n String)>) -> Vec<(K, Vec<&'n String>)> {
    let mut groups: Vec<(K, Vec<&String>)> = Vec::new();
    for (key, name) in items {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, names)) => names.push(name),
            None => groups.push((key, vec![name])),
        }
    }
    groups
}

/// Returns the first three names, and the number of the others.
fn some<'n>(mut names: impl Iterator<Item = &'n String>) -> String {
    let first = names.by_ref().take(3).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
