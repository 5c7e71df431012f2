//! `template catalogue` and `search`, and templates that a container names by their alias in the catalogue.

use anyhow::{Context, Result};
use proto::convert::import::{NO_CATALOGUE, name_of_alias};
use proto::v1;

use super::Telling;
use crate::output::{escaped, memory, table};
use crate::session::Session;

/// The prefix by which Incus and LXD name the public catalogue.
const REMOTE: &str = "images:";

/// Names the server, none for an empty `url`. Without `url` it shows the server.
pub async fn name(session: &Session, url: Option<String>) -> Result<()> {
    let Some(url) = url else {
        let mut reply = session.client.ask(v1::ListTemplatesRequest::default()).await.context("read the catalogue")?;
        (reply.templates, reply.page) = Default::default();
        let none = || format!("there is no catalogue; {NO_CATALOGUE}");
        session.print("ListTemplatesReply", &reply, || {
            if reply.catalogue.is_empty() { none() } else { reply.catalogue.clone() }
        });
        return Ok(());
    };
    let done = match url.as_str() {
        "" => "the cluster has no catalogue any more".to_owned(),
        url => format!("the catalogue is at {url}; `quoratectl template search` lists it"),
    };
    session.change(v1::SetCatalogueRequest { request_id: String::new(), url }, "name the catalogue", &done).await
}

pub async fn search(session: &Session, text: String) -> Result<()> {
    let text = without_remote(&text).to_owned();
    let reply = session.client.ask_slowly(v1::SearchTemplatesRequest { text }).await.context("search the catalogue")?;
    session.print("SearchTemplatesReply", &reply, || {
        if reply.entries.is_empty() {
            return "no system matches; `quoratectl template search` without words lists all".to_owned();
        }
        let rows = reply.entries.iter().map(|it| {
            let aliases = &it.aliases[..if session.is_wide() { it.aliases.len() } else { it.aliases.len().min(1) }];
            vec![aliases.join(" "), it.description.clone(), it.version.clone(), memory(it.bytes)]
        });
        table(&["template", "description", "build", "download"], rows)
    });
    Ok(())
}

/// Returns the template or alias that a container means by `text`, which may be spelled as for Incus:
/// `images:debian/13` or `archlinux`. A template of that name, registered or among `new`, goes first.
pub async fn resolve(session: &Session, text: &str, new: &[v1::Template]) -> Result<String> {
    let Some(alias) = rolling_release(text) else { return Ok(without_remote(text).to_owned()) };
    let reply = session.client.ask_all(v1::ListTemplatesRequest::default()).await.context("list the templates")?;
    let exists = |name: &str| reply.templates.iter().chain(new).any(|template| template.name == name);
    Ok(match exists(text) {
        true => text.to_owned(),
        false if exists(&name_of_alias(&alias)) => alias,
        false => resolve_source(session, text).await,
    })
}

/// Returns the alias for a source that is spelled as for Incus, and any other source as it is.
pub async fn resolve_source(session: &Session, text: &str) -> String {
    let Some(alias) = rolling_release(text) else { return without_remote(text).to_owned() };
    if text.starts_with(REMOTE) {
        return alias;
    }
    // Without a catalogue the word is no alias, and the cluster reports it as unknown.
    let reply = session.client.ask_slowly(v1::SearchTemplatesRequest { text: alias.clone() }).await.unwrap_or_default();
    let is_listed = reply.entries.iter().flat_map(|entry| &entry.aliases).any(|it| it.eq_ignore_ascii_case(&alias));
    if is_listed { alias } else { text.to_owned() }
}

/// Returns the alias that a single word stands for. The public server gives one to each release named `current`.
fn rolling_release(text: &str) -> Option<String> {
    let word = without_remote(text);
    (!word.is_empty() && !word.contains(['/', '.', ':'])).then(|| format!("{word}/current"))
}

/// Strips [`REMOTE`], except from a registry with a port, such as `images:5000/app`.
fn without_remote(text: &str) -> &str {
    text.strip_prefix(REMOTE).filter(|alias| alias.starts_with(char::is_alphabetic)).unwrap_or(text)
}

/// Imports the template of that alias, unless it is registered. Empty `storage` and `node` are chosen by the cluster.
pub async fn fetch(session: &Session, alias: &str, storage: &str, node: &str) -> Result<()> {
    let what = format!("fetch template {alias}");
    let mut telling = Telling::new(session.format, &what);
    let request = v1::FetchTemplateRequest {
        request_id: String::new(),
        alias: alias.into(),
        storage: storage.into(),
        node: node.into(),
    };
    let reply = session.client.fetch(request, |reply| telling.tell_import(reply)).await.context(what)?;
    if let (Some(progress), Some(it)) = (&telling.progress, &reply.template) {
        progress.line(&format!("template {} is pinned to {}", it.name, it.digest));
    }
    drop(telling);
    reply.notes.iter().for_each(|note| eprintln!("note: {}", crate::output::escaped(note)));
    super::sync::spread(session, reply.template.as_ref(), storage).await;
    Ok(())
}

/// Says so if the container has SSH keys, but no server that would read them.
pub async fn warn_of_ssh(session: &Session, spec: &v1::ContainerSpec) {
    if spec.ssh_keys.is_empty() || !spec.application_templates.is_empty() {
        return;
    }
    let request = v1::TemplateInventoryRequest { page: None, template: spec.template.clone() };
    let found = session.client.ask(request).await.map_or(Vec::new(), |reply| reply.templates);
    if found.iter().flat_map(|it| &it.copies).any(|copy| copy.lacks_ssh_server) {
        let (template, name) = (escaped(&spec.template), escaped(&spec.name));
        eprintln!(
            "note: template {template} has no SSH server, so the keys work only after you have installed one, as with `quoratectl container exec {name} -- apt-get install -y openssh-server`"
        );
    }
}

/// Tells the user if a container does not see the files of its template.
pub async fn warn_of_plain_process(session: &Session, container: &v1::Container) {
    let (Some(held), Some(spec)) = (&container.assignment, &container.spec) else { return };
    let node = session.client.ask(v1::GetNodeRequest { node: held.node.clone(), ..Default::default() }).await;
    if node.ok().and_then(|it| it.node).is_none_or(|it| it.runtimes.first().is_none_or(|it| it != "process")) {
        return;
    }
    let templates = session.client.ask_all(v1::ListTemplatesRequest::default()).await.unwrap_or_default().templates;
    if templates.iter().any(|it| it.name == spec.template && !it.digest.is_empty()) {
        eprintln!(
            "note: {} runs as a plain process on the files of {}, without its template and /data, because that node has no \
             container runtime; `quoratectl node show {1}` shows why",
            spec.name, held.node
        );
    }
}
