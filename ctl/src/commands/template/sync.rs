//! `template sync`: copies templates to nodes, with a progress bar for each.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use anyhow::{Context, Result, bail};
use clap::Args;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use proto::v1;

use super::how_far;
use crate::commands::storage_facts;
use crate::errors::CliError;
use crate::output::{Format, dash, escaped, table};
use crate::session::Session;

#[derive(Args)]
pub struct Sync {
    /// Names of the templates [default: all that were imported]
    names: Vec<String>,
    /// Storage to copy them to [default: the only shared one]
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// Nodes that are to have them there [default: all that are up]
    #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
    node: Vec<String>,
    /// Source of a single template, as for `template import` [default: another storage that has it, or the registry it
    /// came from]
    #[arg(long, default_value = "", hide_default_value = true, value_name = "SOURCE")]
    from: String,
    /// Use plain HTTP for a registry on another machine
    #[arg(long)]
    plain_http: bool,
    /// Check the copies that exist already, too
    #[arg(long)]
    verify: bool,
}

/// Prints the result for every node. Errs unless all have all templates.
pub async fn run(session: &Session, wanted: Sync) -> Result<()> {
    let Sync { names, storage, node, from, plain_http, verify } = wanted;
    let storage = match storage {
        Some(storage) => storage,
        None => storage_facts::only(session).await.context("choose a storage")?,
    };
    let what = match &names[..] {
        [] => format!("copy all templates to {storage}"),
        names => format!("copy {} to {storage}", names.join(", ")),
    };
    let request = v1::SyncTemplatesRequest {
        request_id: String::new(),
        templates: names,
        storage,
        nodes: node,
        source: from,
        plain_http,
        verify,
    };
    let mut bars = Bars::new(session.format);
    let outcome = session.client.sync(request, |reply| bars.tell(reply)).await;
    bars.clear();
    let reply = outcome.with_context(|| what.clone())?;
    session.print("SyncTemplatesReply", &reply, || shown(&reply.nodes));
    whole(&reply.nodes).context(what)
}

/// Copies a new template to every node of a mirror or a Ceph pool, so that the first container can start on any of them.
/// The cluster makes up for a copy that fails here when a container needs it.
pub(super) async fn spread(session: &Session, template: Option<&v1::Template>, storage: &str) {
    use v1::storage::Kind::{Mirror, Rbd, San};
    let Some(name) = template.map(|template| template.name.clone()) else { return };
    let found = session.client.ask(v1::GetStorageRequest { storage: storage.to_owned(), ..Default::default() }).await;
    let Some(v1::Storage { kind: Some(Mirror(_) | Rbd(_) | San(_)), findings, .. }) =
        found.ok().and_then(|reply| reply.storage)
    else {
        return;
    };
    let nodes = findings.into_iter().filter(|found| found.usable).map(|found| found.node).collect();
    let request =
        v1::SyncTemplatesRequest { templates: vec![name], storage: storage.to_owned(), nodes, ..Default::default() };
    let mut bars = Bars::new(session.format);
    let outcome = session.client.sync(request, |reply| bars.tell(reply)).await;
    bars.clear();
    if let Err(error) = outcome.map_err(anyhow::Error::from).and_then(|reply| whole(&reply.nodes)) {
        eprintln!("note: not every node has the template yet: {}", crate::output::escaped(&format!("{error:#}")));
    }
}

fn shown(nodes: &[v1::SyncedTemplate]) -> String {
    let rows = nodes.iter().map(|it| {
        let became = match (&it.problem, it.was_there, it.from.as_str()) {
            (Some(_), ..) => "failed".to_owned(),
            (None, true, _) => "was there".to_owned(),
            (None, false, "") => "copied".to_owned(),
            (None, false, from) => format!("copied from {from}"),
        };
        let problem = it.problem.as_ref().map_or("", |problem| problem.message.as_str());
        vec![it.template.clone(), it.node.clone(), became, dash(problem)]
    });
    table(&["template", "node", "what|result", "problem"], rows)
}

fn whole(nodes: &[v1::SyncedTemplate]) -> Result<()> {
    let failed: Vec<(&v1::SyncedTemplate, &v1::Problem)> =
        nodes.iter().filter_map(|it| Some((it, it.problem.as_ref()?))).collect();
    match failed[..] {
        [] => Ok(()),
        [(it, problem), ref others @ ..] => {
            let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
            let text = format!("{} has failed on {}{more}: {}", it.template, it.node, problem.message);
            let hint = if problem.hint.is_empty() { "correct that, and repeat the command" } else { &problem.hint };
            bail!(CliError::refused(text, hint))
        }
    }
}

/// A progress bar for each template and node on a terminal; otherwise lines for people and nothing for programs.
struct Bars {
    format: Format,
    all: Option<MultiProgress>,
    of: BTreeMap<(String, String), Bar>,
}

struct Bar {
    shown: Option<ProgressBar>,
    said: Option<(v1::ImportPhase, u64)>,
}

impl Bars {
    fn new(format: Format) -> Bars {
        let all = std::io::stderr().is_terminal().then(MultiProgress::new);
        Bars { format, all, of: BTreeMap::new() }
    }

    fn tell(&mut self, reply: &v1::SyncTemplatesReply) {
        let v1::SyncTemplatesReply { template, node, bytes, bytes_total, entries, .. } = reply;
        let bar = self.of.entry((template.clone(), node.clone())).or_insert_with(|| Bar {
            shown: self.all.as_ref().map(|all| all.add(fresh(&format!("{template} on {node}")))),
            said: None,
        });
        let line = how_far(node, reply.phase(), *bytes, *bytes_total, *entries);
        match &bar.shown {
            Some(shown) => {
                shown.set_length(*bytes_total);
                shown.set_position(*bytes);
                shown.set_message(escaped(&line));
            }
            None => {
                let tenth = (bytes * 10).checked_div(*bytes_total).unwrap_or_default().min(10);
                if !self.format.is_for_programs() && bar.said != Some((reply.phase(), tenth)) {
                    bar.said = Some((reply.phase(), tenth));
                    eprintln!("{}: {}", escaped(template), escaped(&line));
                }
            }
        }
    }

    fn clear(self) {
        if let Some(all) = self.all {
            // The table that is printed next has the results.
            let _ = all.clear();
        }
    }
}

fn fresh(what: &str) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix} [{bar:24}] {msg}").expect("a good template");
    ProgressBar::new(0).with_style(style.progress_chars("=> ")).with_prefix(escaped(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn synced(node: &str, problem: Option<&str>) -> v1::SyncedTemplate {
        let problem = problem.map(|text| v1::Problem { message: text.into(), ..v1::Problem::default() });
        v1::SyncedTemplate { template: "t".into(), node: node.into(), problem, ..v1::SyncedTemplate::default() }
    }

    #[test]
    fn one_node_that_lacks_it_is_an_error_that_names_it() {
        assert!(whole(&[]).is_ok() && whole(&[synced("a", None)]).is_ok());
        let some = [synced("a", None), synced("b", Some("no room")), synced("c", Some("silent"))];
        let error = whole(&some).expect_err("two lack it").to_string();
        assert_eq!(error, "t has failed on b, and 1 more: no room");
    }

    #[test]
    fn what_came_of_a_node_is_one_word() {
        let from = v1::SyncedTemplate { from: "nfs".into(), ..synced("a", None) };
        let there = v1::SyncedTemplate { was_there: true, ..synced("b", None) };
        let table = shown(&[from, there, synced("c", None), synced("d", Some("no room"))]);
        for words in ["copied from nfs", "was there", "copied", "failed", "no room"] {
            assert!(table.contains(words), "{words:?} is not in\n{table}");
        }
    }
}
