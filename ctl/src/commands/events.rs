//! `events`: lists the events of the cluster, or follows them.

use anyhow::{Context, Result};
use clap::Args;
use proto::v1;

use crate::output::{Format, dash, emit, escaped, is_brief, is_for_terminal, json, line_of_json, table, utc, yaml};
use crate::session::Session;

/// Number of events that a terminal gets unless a range is given: about one screen, of up to 100,000 that are kept.
const ON_TERMINAL: u32 = 50;

#[derive(Args)]
#[command(after_help = "Example: quoratectl events --container web --since 2h")]
pub struct Events {
    /// Wait for new events and print them, without gaps even if members fail
    #[arg(short, long)]
    follow: bool,
    /// First revision to print [default: the oldest that is kept; on a terminal, the last 50 events; with --follow, the next one]
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
    /// Only events of this recent period, for example 2h, or from this time in UTC, for example '2026-11-22 03:00'
    #[arg(long, value_name = "TIME", value_parser = crate::args::since, conflicts_with = "from")]
    since: Option<u64>,
    /// Only the newest events, at most 1000
    #[arg(short = 'n', long, alias = "tail", value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000), conflicts_with = "from")]
    last: Option<u32>,
    /// Only events about this node
    #[arg(long, default_value = "", hide_default_value = true)]
    node: String,
    /// Only events about this container, which may have been deleted
    #[arg(long, default_value = "", hide_default_value = true)]
    container: String,
    /// Only events of these kinds, for example node-fenced
    #[arg(long, value_name = "KIND,…", value_delimiter = ',')]
    kind: Vec<String>,
    /// Read the local state of one member, which may be outdated; works without a majority
    #[arg(long, conflicts_with = "follow")]
    stale: bool,
}

pub async fn run(session: &Session, asked: Events) -> Result<()> {
    let filter = v1::EventFilter { node: asked.node, container: asked.container, kinds: asked.kind };
    let is_cut = is_for_terminal() && !asked.follow && (asked.from, asked.since, asked.last) == (None, None, None);
    // One more tells whether there are older ones.
    let last = if is_cut { Some(ON_TERMINAL + 1) } else { asked.last };
    let request = v1::ListEventsRequest {
        from_revision: asked.from.unwrap_or(0),
        since_ms: asked.since.unwrap_or(0),
        last: last.unwrap_or(0),
        filter: Some(filter.clone()),
        stale: asked.stale,
        ..Default::default()
    };
    let list = async || {
        if last.is_some() {
            session.client.ask(request.clone()).await
        } else {
            session.client.ask_all(request.clone()).await
        }
        .context("list the events")
    };
    if asked.follow && (asked.since.is_some() || asked.last.is_some()) {
        let past = list().await?;
        past.events.iter().for_each(|event| print(session, event));
        return follow(session, Some(past.revision + 1), filter).await;
    } else if asked.follow {
        return follow(session, asked.from, filter).await;
    }
    let mut reply = list().await?;
    let older = if is_cut { reply.events.len().saturating_sub(ON_TERMINAL as usize) } else { 0 };
    reply.events.drain(..older);
    session.print("ListEventsReply", &reply, || {
        let rows = reply.events.iter().map(|event| {
            let mut row = vec![utc(event.time_unix_ms), event.revision.to_string(), event.kind.clone()];
            if session.is_wide() {
                row.extend([dash(&event.node), dash(&event.container)]);
            }
            row.push(what(event));
            row
        });
        match session.is_wide() {
            true => table(&["time (utc)", "revision", "kind", "node", "container", "what|event"], rows),
            false => table(&["time (utc)", "revision|", "kind", "what|event"], rows),
        }
    });
    if older > 0 {
        eprintln!("note: these are the last {ON_TERMINAL}; `-n 200` or `--since 1d` shows more, and `--from 0` all");
    }
    Ok(())
}

/// Prints each event as it arrives, until an error or the end of the program.
async fn follow(session: &Session, from: Option<u64>, filter: v1::EventFilter) -> Result<()> {
    let from = match from {
        Some(from) if from > 0 => from,
        _ => now(session).await.context("ask for the present revision")? + 1,
    };
    let mut watch = session.client.watch(from, filter);
    loop {
        let reply = watch.next().await.context("follow the events")?;
        reply.events.iter().for_each(|event| print(session, event));
    }
}

fn print(session: &Session, event: &v1::Event) {
    match session.format {
        Format::Table => emit(&escaped(&line(event, ""))),
        Format::Wide => emit(&escaped(&line(event, &about(event)))),
        Format::Json => emit(&line_of_json("Event", event)),
        Format::Yaml => emit(&format!("---\n{}", yaml(&json("Event", event)))),
    }
}

/// Returns the present revision, by a read that asks the majority: later events have higher ones.
async fn now(session: &Session) -> Result<u64> {
    let page = Some(v1::PageRequest { size: 1, token: String::new() });
    let request = v1::ListEventsRequest { page, ..v1::ListEventsRequest::default() };
    Ok(session.client.ask(request).await?.revision)
}

/// Node and container, in columns that fit most names.
fn about(event: &v1::Event) -> String {
    format!("{:<12}  {:<16}  ", dash(&event.node), dash(&event.container))
}

/// Returns the text of an event with the account that asked for the change.
fn what(event: &v1::Event) -> String {
    if event.actor.is_empty() { event.text.clone() } else { format!("{} (by {})", event.text, event.actor) }
}

fn line(event: &v1::Event, about: &str) -> String {
    let revision = if is_brief() { String::new() } else { format!("{:>6}  ", event.revision) };
    format!("{}  {revision}{:<24}  {about}{}", utc(event.time_unix_ms), event.kind, what(event))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line() {
        let event = v1::Event {
            revision: 42,
            kind: "node-fenced".into(),
            text: "node-3 is fenced".into(),
            time_unix_ms: 1_709_208_061_042,
            ..v1::Event::default()
        };
        let line = |about: &str| super::line(&event, about);
        assert_eq!(line(""), "2024-02-29 12:01:01.042      42  node-fenced               node-3 is fenced");
        assert!(line(&about(&event)).ends_with("  -             -                 node-3 is fenced"));
    }
}
