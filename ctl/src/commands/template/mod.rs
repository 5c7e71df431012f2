//! `template`: manages the file systems that containers are made from.

mod catalogue;
mod copies;
mod sync;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::{Subcommand, ValueEnum};
use proto::convert::import::{EMPTY, NO_CATALOGUE};
use proto::v1;

use crate::client::Failure;
use crate::commands::storage_facts;
use crate::commands::upload::Upload;
use crate::errors::CliError;
use crate::output::{Format, dash, memory, part, table, word};
use crate::progress::Progress;
use crate::session::Session;
pub use catalogue::{fetch, resolve, warn_of_plain_process, warn_of_ssh};

#[derive(Subcommand)]
pub enum Template {
    /// Names the server that has the catalogue of templates, or shows it. Until one is named, the cluster asks none
    #[command(after_help = "Example: quoratectl template catalogue https://images.linuxcontainers.org")]
    Catalogue {
        /// Address of a simplestreams server
        url: Option<String>,
        /// Ask no server any more
        #[arg(long, conflicts_with = "url")]
        off: bool,
    },
    /// Lists the systems in the catalogue
    Search {
        /// Words that must all be part of a name or its description
        words: Vec<String>,
    },
    /// Registers a template whose files are on the storage already, or on each node
    Register {
        /// Name of the template
        name: String,
        /// Directory of the root file system below the shared storage, for example templates/debian-12 [default: the
        /// node's own root]
        #[arg(long, default_value = "", hide_default_value = true)]
        path: String,
        /// Version, shown to people
        #[arg(long, default_value = "", hide_default_value = true)]
        version: String,
        /// Digest of the files (sha256:…), shown to people; it is not checked
        #[arg(long, default_value = "", hide_default_value = true)]
        digest: String,
        /// Kind of the template
        #[arg(long, value_enum, default_value = "os")]
        kind: Kind,
        /// Architecture of its programs, as printed by `uname -m`, for example x86_64; its containers run on such nodes
        /// only [default: any]
        #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
        architecture: String,
    },
    /// Copies a template to a storage and registers it
    ///
    /// A node reads the source, checks it, and stores the files under their digest, so that equal templates are stored
    /// once.
    #[command(after_help = "Example: quoratectl template import debian-12 --from docker.io/library/debian:12")]
    Import {
        /// Name of the template
        name: String,
        /// Source: a directory, a tar archive (plain, gzip, xz or zstd) or a saved image; the HTTPS address of an
        /// archive; an image in a registry, for example docker.io/library/debian:12; or a name in the catalogue, for
        /// example debian/13. A relative path is uploaded from this machine, an absolute one only if the node lacks it
        #[arg(long, value_name = "SOURCE")]
        from: String,
        /// Storage to copy it to [default: the only shared one]
        #[arg(long, value_name = "NAME")]
        storage: Option<String>,
        /// Kind of the template
        #[arg(long, value_enum, default_value = "os")]
        kind: Kind,
        /// Version, shown to people
        #[arg(long, default_value = "", hide_default_value = true)]
        version: String,
        /// Node that does the work [default: any that is up]
        #[arg(long, default_value = "", hide_default_value = true)]
        node: String,
        /// Expected digest of the files (sha256:…); anything else is refused
        #[arg(long, default_value = "", hide_default_value = true)]
        digest: String,
        /// Leave out these if they are found
        #[arg(long, value_enum, value_name = "WHAT,…", value_delimiter = ',')]
        leave_out: Vec<Trait>,
        /// Refuse the template if these are found; devices and fifos outside /dev are always refused, unless they are
        /// left out
        #[arg(long, value_enum, value_name = "WHAT,…", value_delimiter = ',')]
        refuse: Vec<Trait>,
        /// Use plain HTTP for a registry or an address on another machine
        #[arg(long)]
        plain_http: bool,
        /// User name for the registry or the web server; the login is not stored
        #[arg(long, value_name = "NAME", requires = "password_file")]
        username: Option<String>,
        /// File with that user's password or token, or - for standard input
        #[arg(long, value_name = "FILE", requires = "username")]
        password_file: Option<PathBuf>,
    },
    /// Lists the templates, with the nodes that lack them or have not reported yet
    #[command(alias = "ls")]
    List {
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Shows a template, and its copies on every storage as each node sees them
    Show {
        /// Name of the template
        name: String,
    },
    /// Checks the files of a template against its digest; fails if a copy is damaged
    Verify {
        /// Name of the template
        name: String,
        /// Storage to check [default: every storage]
        #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
        storage: String,
        /// Node that does the work [default: any that is up]
        #[arg(long, default_value = "", hide_default_value = true)]
        node: String,
    },
    /// Copies imported templates to nodes that lack them on a storage; fails if one still lacks them
    ///
    /// Each node copies from another storage, or else from the registry that the template came from, and checks the
    /// digest. After an interruption, run it again: complete copies are not made again.
    Sync(sync::Sync),
    /// Removes a template that no container uses, with its files if it was imported and no other template shares them
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Name of the template
        name: String,
        /// Keep its files on the storage
        #[arg(long)]
        keep_files: bool,
        /// Remove it although a container has had it before, and would need it to get its files back
        #[arg(long)]
        force: bool,
    },
    /// Deletes the files of an imported template that is no longer registered
    Discard {
        /// Digest of the files (sha256:…)
        digest: String,
        /// Node that does the work [default: any that is up]
        #[arg(long, default_value = "", hide_default_value = true)]
        node: String,
    },
}

/// Contents of a template that could harm a node, or that some storages cannot keep.
#[derive(Clone, Copy, ValueEnum)]
pub enum Trait {
    /// Set-uid and set-gid bits
    SetId,
    /// File capabilities
    Capabilities,
    /// ACLs and extended attributes
    Attributes,
    /// Device nodes
    Devices,
    /// Fifos and sockets
    Fifos,
}

impl Trait {
    fn wire(self) -> i32 {
        let it = match self {
            Trait::SetId => v1::TemplateTrait::SetId,
            Trait::Capabilities => v1::TemplateTrait::Capabilities,
            Trait::Attributes => v1::TemplateTrait::Attributes,
            Trait::Devices => v1::TemplateTrait::Devices,
            Trait::Fifos => v1::TemplateTrait::Fifos,
        };
        it as i32
    }
}

impl Kind {
    fn wire(self) -> i32 {
        match self {
            Kind::Os => v1::TemplateKind::Os as i32,
            Kind::Application => v1::TemplateKind::Application as i32,
        }
    }
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Kind {
    /// A whole root file system
    Os,
    /// An application to lay over one
    Application,
}

pub async fn run(session: &Session, command: Template) -> Result<()> {
    match command {
        Template::Register { name, path, version, digest, kind, architecture } => {
            let kind = kind.wire();
            let template = v1::Template {
                name: name.clone(),
                version,
                digest,
                kind,
                path,
                architecture,
                ..v1::Template::default()
            };
            let request = v1::RegisterTemplateRequest { request_id: String::new(), template: Some(template) };
            session
                .change(request, &format!("register template {name}"), &format!("template {name} is registered"))
                .await
        }
        Template::Catalogue { url, off } => catalogue::name(session, url.or(off.then(String::new))).await,
        Template::Search { words } => catalogue::search(session, words.join(" ")).await,
        Template::Import {
            name,
            from,
            storage,
            kind,
            version,
            node,
            digest,
            leave_out,
            refuse,
            plain_http,
            username,
            password_file,
        } => {
            let password = password_file.map(|file| crate::text::read(&file)).transpose()?.unwrap_or_default();
            let storage = match storage {
                Some(storage) => storage,
                None => storage_facts::only(session).await.with_context(|| format!("import template {name}"))?,
            };
            let request = v1::ImportTemplateRequest {
                request_id: String::new(),
                name,
                version,
                kind: kind.wire(),
                source: from,
                storage,
                node,
                digest,
                plain_http,
                leave_out: leave_out.into_iter().map(Trait::wire).collect(),
                refuse: refuse.into_iter().map(Trait::wire).collect(),
                upload: String::new(),
                username: username.unwrap_or_default(),
                password: password.trim_end_matches(['\r', '\n']).to_owned(),
            };
            import(session, request).await
        }
        Template::List { stale } => {
            let request = v1::ListTemplatesRequest { page: None, stale, ..Default::default() };
            let reply = session.client.ask_all(request).await.context("list the templates")?;
            session.print("ListTemplatesReply", &reply, || shown(&reply.templates, session.is_wide()));
            Ok(())
        }
        Template::Show { name } => copies::show(session, &name).await,
        Template::Verify { name, storage, node } => {
            copies::verify(session, v1::VerifyTemplateRequest { template: name, storage, node }).await
        }
        Template::Sync(wanted) => sync::run(session, wanted).await,
        Template::Remove { name, keep_files, force } => {
            let digest = if keep_files { None } else { copies::unshared(session, &name).await? };
            let request = v1::RemoveTemplateRequest { request_id: String::new(), template: name.clone(), force };
            session.change(request, &format!("remove template {name}"), &format!("template {name} is removed")).await?;
            let Some(digest) = digest else { return Ok(()) };
            let request =
                v1::DiscardTemplateRequest { digest: digest.clone(), ..v1::DiscardTemplateRequest::default() };
            let outcome = match session.client.ask(request).await {
                Err(failure) if &*failure.problem().reason == "in-use" => {
                    let why = &failure.problem().message;
                    eprintln!("note: its files stay: {why}; `quoratectl template discard {digest}` deletes them later");
                    Ok(())
                }
                Err(failure) => Err(failure.into()),
                Ok(mut reply) => {
                    for shared in reply.copies.extract_if(.., |it| it.presence() == v1::TemplatePresence::Shared) {
                        eprintln!("note: its files stay on {}: {}", shared.storage, shared.problem);
                    }
                    copies::gone(&reply)
                }
            };
            outcome.with_context(|| {
                format!(
                    "template {name} is removed, but not its files; `quoratectl template discard {digest}` deletes them"
                )
            })
        }
        Template::Discard { digest, node } => {
            let what = format!("discard {digest}");
            let request = v1::DiscardTemplateRequest { request_id: String::new(), digest, node };
            let reply = session.client.ask(request).await.with_context(|| what.clone())?;
            session.print("DiscardTemplateReply", &reply, || copies::table_of(&reply.copies));
            copies::gone(&reply).context(what)
        }
    }
}

async fn import(session: &Session, mut request: v1::ImportTemplateRequest) -> Result<()> {
    let (what, storage) = (format!("import template {}", request.name), request.storage.clone());
    request.request_id = session.client.request_id();
    let attempt = async |request| {
        let mut telling = Telling::new(session.format, &what);
        session.client.import(request, |reply| telling.tell_import(reply)).await
    };
    // Without the slash or dot, `debian:12` names an image elsewhere, even beside a directory `debian`.
    let is_path = ["/", "./", "../"].iter().any(|start| request.source.starts_with(start));
    let tagged = ::template::split_tag(&request.source).filter(|_| is_path).map(|(path, _)| PathBuf::from(path));
    if tagged.is_none() && !Path::new(&request.source).exists() {
        request.source = catalogue::resolve_source(session, &request.source).await;
    }
    let source = tagged.clone().unwrap_or_else(|| PathBuf::from(&request.source));
    let at_node = match source.is_relative() && source.exists() {
        true => None,
        false => Some(attempt(request.clone()).await).filter(|outcome| !is_only_here(&source, outcome)),
    };
    let reply = match at_node {
        Some(outcome) => outcome,
        None => {
            let upload = Upload::send(session, &source, &storage, &request.node).await?;
            let outcome = attempt(v1::ImportTemplateRequest {
                upload: upload.name.clone(),
                node: upload.node.clone(),
                source: if tagged.is_some() { format!("oci:{}", request.source) } else { request.source },
                ..request
            })
            .await;
            upload.discard(session).await;
            outcome
        }
    };
    let reply = reply.context(what)?;
    sync::spread(session, reply.template.as_ref(), &storage).await;
    session.print("ImportTemplateReply", &reply, || imported(&reply, &storage));
    Ok(())
}

/// Whether the node has not found a source that this machine has.
fn is_only_here(source: &Path, outcome: &Result<v1::ImportTemplateReply, Failure>) -> bool {
    let problem = outcome.as_ref().err().map(Failure::problem);
    problem.is_some_and(|it| &*it.reason == "storage-failed" && it.field.as_deref() == Some("source"))
        && source.exists()
}

/// Describes the progress of an import in one line.
fn how_far(node: &str, phase: v1::ImportPhase, bytes: u64, bytes_total: u64, entries: u64) -> String {
    let doing = match phase {
        v1::ImportPhase::Waiting => "queued".to_owned(),
        v1::ImportPhase::Keeping => "syncing to disk".to_owned(),
        phase => word(phase.as_str_name(), "IMPORT_PHASE_"),
    };
    let part = match bytes_total {
        0 if bytes == 0 => String::new(),
        0 => format!(" {}", memory(bytes)),
        total => format!(" {}", part(bytes, total)),
    };
    let entries = if entries == 0 { String::new() } else { format!(", {entries} entries") };
    format!("{node}: {doing}{part}{entries}")
}

/// Shows the progress of an import: on a terminal in one line that is overwritten, otherwise a line for each tenth.
/// Starts with the first message; until then the client shows that it waits for a member.
struct Telling {
    format: Format,
    what: String,
    progress: Option<Progress>,
    said: Option<(v1::ImportPhase, u64)>,
}

impl Telling {
    fn new(format: Format, what: &str) -> Telling {
        Telling { format, what: what.to_owned(), progress: None, said: None }
    }

    fn tell_import(&mut self, reply: &v1::ImportTemplateReply) {
        self.tell(&reply.node, reply.phase(), reply.bytes, reply.bytes_total, reply.entries);
    }

    fn tell(&mut self, node: &str, phase: v1::ImportPhase, bytes: u64, bytes_total: u64, entries: u64) {
        let tenth = (bytes * 10).checked_div(bytes_total).unwrap_or_default().min(10);
        let progress = self.progress.get_or_insert_with(|| Progress::new(self.format, &self.what));
        if progress.overwrites() || self.said != Some((phase, tenth)) {
            progress.say(&how_far(node, phase, bytes, bytes_total, entries));
            self.said = Some((phase, tenth));
        }
    }
}

fn imported(reply: &v1::ImportTemplateReply, storage: &str) -> String {
    let template = reply.template.clone().unwrap_or_default();
    let how = if reply.was_there { "was already on" } else { "is on" };
    let mut lines =
        vec![format!("template {} {how} storage {storage} and is registered: {}", template.name, template.digest)];
    lines.extend(reply.notes.iter().map(|note| format!("note: {note}")));
    lines.join("\n")
}

fn shown(templates: &[v1::Template], wide: bool) -> String {
    let rows = templates.iter().map(|template| {
        let mut row = vec![
            template.name.clone(),
            word(template.kind().as_str_name(), "TEMPLATE_KIND_"),
            dash(&template.version),
            dash(&template.path),
            if template.bytes == 0 { dash("") } else { memory(template.bytes) },
            dash(&template.digest),
            dash(&lacking(template, wide)),
        ];
        if wide {
            row.push(template.registered_revision.to_string());
        }
        row
    });
    let mut headings = vec!["name", "kind", "version", "path|", "size", "digest|", "missing on"];
    if wide {
        headings.push("since revision");
    }
    table(&headings, rows)
}

/// Returns the nodes that lack the template, and those that have not reported yet.
fn lacking(template: &v1::Template, wide: bool) -> String {
    const NAMED: usize = 3;
    let names = |mut names: Vec<String>| {
        if !wide && names.len() > NAMED {
            let more = names.len() - NAMED;
            names.truncate(NAMED);
            names.push(format!("and {more} more"));
        }
        names.join(", ")
    };
    let damaged = template.damaged_on.iter().map(|node| format!("{node} (damaged)"));
    let lacking = names(template.missing_on.iter().cloned().chain(damaged).collect());
    let unknown = names(template.unknown_on.clone());
    let unknown = if unknown.is_empty() { unknown } else { format!("not reported yet: {unknown}") };
    [lacking, unknown].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}

/// Returns the OS template to use if none is named: the only one in the cluster and among `new` ones. Errs with the names of all
/// if there are several.
pub async fn only(session: &Session, new: Vec<v1::Template>) -> Result<String> {
    let reply = session.client.ask_all(v1::ListTemplatesRequest::default()).await.context("list the templates")?;
    Ok(the_only(reply.templates.into_iter().chain(new))?)
}

fn the_only(templates: impl Iterator<Item = v1::Template>) -> Result<String, CliError> {
    let systems =
        templates.filter(|template| template.kind() != v1::TemplateKind::Application && template.name != EMPTY);
    let names: BTreeSet<String> = systems.map(|template| template.name).collect();
    let names: Vec<String> = names.into_iter().collect();
    match &names[..] {
        [only] => Ok(only.clone()),
        [] => {
            let next = format!(
                "name one of the catalogue, as --template debian/13, or use `quoratectl template import`; {NO_CATALOGUE}"
            );
            Err(CliError::missing("there is no OS template", next))
        }
        _ => Err(CliError::usage(format!("there are several OS templates; name one of {}", names.join(", ")))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_lack_it_are_named_the_certain_ones_first() {
        let names = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
        let template = v1::Template {
            missing_on: names(&["n-2"]),
            damaged_on: names(&["n-1"]),
            unknown_on: names(&["n-3", "n-4"]),
            ..v1::Template::default()
        };
        assert_eq!(lacking(&template, true), "n-2, n-1 (damaged); not reported yet: n-3, n-4");
        let new = v1::Template { unknown_on: names(&["a", "b", "c", "d"]), ..v1::Template::default() };
        assert_eq!(lacking(&new, false), "not reported yet: a, b, c, and 1 more");
        assert_eq!(lacking(&v1::Template::default(), false), "");
    }

    #[test]
    fn the_only_os_template_need_not_be_named() {
        let template = |name: &str, kind: v1::TemplateKind| v1::Template {
            name: name.into(),
            kind: kind.into(),
            ..v1::Template::default()
        };
        let (debian, nginx) =
            (template("debian", v1::TemplateKind::Os), template("nginx", v1::TemplateKind::Application));
        assert_eq!(the_only([nginx.clone(), debian.clone(), debian.clone()].into_iter()).expect("one"), "debian");
        assert!(the_only([nginx].into_iter()).expect_err("no system").to_string().contains("no OS template"));
        let alpine = template("alpine", v1::TemplateKind::Unspecified);
        let several = the_only([debian, alpine].into_iter()).expect_err("two");
        assert!(several.to_string().ends_with("name one of alpine, debian"), "{several}");
    }

    #[test]
    fn the_last_phase_of_an_import_says_what_the_node_does() {
        assert_eq!(how_far("node-1", v1::ImportPhase::Keeping, 0, 0, 0), "node-1: syncing to disk");
    }
}
