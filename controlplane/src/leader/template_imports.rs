//! Imports of templates: the leader asks a node, reports progress to the caller, and registers the result with one log
//! command under the request id. A change of leader ends the stream with an error that may be repeated. Repeating is
//! cheap, because files already on the storage are not read again.

use std::sync::Arc;

use cluster::{Applied, Name, Node, RequestId, State};
use proto::convert::import::{self, Import};
use proto::convert::view;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, level, methods, v1};
use tokio::sync::{OwnedRwLockReadGuard, OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use crate::acting;
use crate::agent_sessions::Awaited;
use crate::agents::tasks::{self, QUEUE, told};
use crate::member::ActiveMember;
use crate::rpc::error::{self, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, Repeat, recall};

pub type Replies = tasks::Replies<v1::ImportTemplateReply>;

pub async fn import(gateway: &Gateway, call: Request<v1::ImportTemplateRequest>) -> Result<Response<Replies>, Status> {
    let context = CallContext::of(&call);
    let mut request = call.into_inner();
    // The log keeps a short hash of each request, from which a password could be guessed.
    let password = std::mem::take(&mut request.password);
    let identity = Identity::of(&mut request, &context, gateway)?;
    request.password = password;
    let id = identity.id;
    let here = |active, request: v1::ImportTemplateRequest, place| {
        begin(active, id, place, request.name.clone(), move |state| new_import(request, id, state))
    };
    let replies = tasks::lasting(gateway, context, methods::template::IMPORT, request, here).await;
    identity.said(replies)
}

pub async fn fetch(gateway: &Gateway, call: Request<v1::FetchTemplateRequest>) -> Result<Response<Replies>, Status> {
    let context = CallContext::of(&call);
    let mut request = call.into_inner();
    let identity = Identity::of(&mut request, &context, gateway)?;
    let id = identity.id;
    let here = |active, request: v1::FetchTemplateRequest, place| {
        let name = import::name_of_alias(&request.alias);
        begin(active, id, place, name.clone(), move |state| {
            // The files of `empty` are made again, because the storage may lack them.
            let is_there = Name::new(&name).is_ok_and(|name| state.template(&name).is_some()) && name != import::EMPTY;
            let import = (!is_there).then(|| Import::fetch(&request, id, state)).transpose()?;
            Ok(import.map(|import| (import, Existing::IsKept)))
        })
    };
    let replies = tasks::lasting(gateway, context, methods::template::FETCH, request, here).await;
    identity.said(replies)
}

pub async fn search(
    gateway: &Gateway,
    call: Request<v1::SearchTemplatesRequest>,
) -> Result<Response<v1::SearchTemplatesReply>, Status> {
    let (context, path) = (CallContext::of(&call), methods::template::SEARCH);
    let found = gateway.on_leader(
        context,
        path,
        Repeat::Reads,
        call.into_inner(),
        async |active, asked: v1::SearchTemplatesRequest| {
            let state = active.handle.read().await?;
            let catalogue = import::catalogue(&state, "").map_err(Problem::from)?;
            let (node, report) =
                tasks::answer(&active, &state, None, || agent_task::What::ReadCatalogue(catalogue.clone())).await?;
            let Report::Catalogue(read) = report else { return Err(tasks::off_topic(&node).into()) };
            let words = asked.text.to_lowercase();
            let entries = read.entries.into_iter().filter(|it| {
                let text = format!("{} {}", it.aliases.join(" "), it.description).to_lowercase();
                words.split_whitespace().all(|report| text.contains(report))
            });
            let entry = |wire::catalogue_read::Entry { aliases, description, version, bytes }| v1::CatalogueEntry {
                aliases,
                description,
                version,
                bytes,
            };
            Ok(v1::SearchTemplatesReply { entries: entries.map(entry).collect(), catalogue })
        },
    );
    found.await
}

/// The outcome if a template of that name is there when the import ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    IsRefused,
    /// Several clients may fetch the same template at once.
    IsKept,
}

/// An import that a node is carrying out.
struct Running {
    active: Arc<ActiveMember>,
    id: RequestId,
    import: Import,
    existing: Existing,
    node: Arc<Node>,
    awaited: Awaited,
    _place: OwnedSemaphorePermit,
    /// Prevents discards during the import: the files found on the storage may be among them.
    _discards_nothing: OwnedRwLockReadGuard<()>,
}

/// `read` returns the import, or `None` if template `name` serves as it is.
async fn begin(
    active: Arc<ActiveMember>,
    id: RequestId,
    place: OwnedSemaphorePermit,
    name: String,
    read: impl FnOnce(&State) -> Result<Option<(Import, Existing)>, Problem>,
) -> Result<Replies, Failure> {
    let lock = Arc::clone(&active.imports).read_owned().await;
    let state = active.handle.read().await?;
    let only = |reply| Ok(Box::pin(tokio_stream::once(Ok(reply))) as Replies);
    if let Some(before) = recall(&state, id) {
        return only(registered(&state, &name, before)?);
    }
    let Some((import, existing)) = read(&state)? else {
        return only(v1::ImportTemplateReply { was_there: true, ..done(&state, &name) });
    };
    // Check this before a node starts working.
    active.handle.levels().ensure(&state, proto::level::TEMPLATES)?;
    let what = || agent_task::What::ImportTemplate(import.order.clone());
    let (node, awaited) = tasks::ask(&active, &state, import.node.as_ref(), what).await?;
    let (out, replies) = mpsc::channel(QUEUE);
    let running = Running { active, id, import, existing, node, awaited, _place: place, _discards_nothing: lock };
    acting::spawn(running.follow(out));
    Ok(Box::pin(ReceiverStream::new(replies)))
}

fn new_import(
    request: v1::ImportTemplateRequest,
    id: RequestId,
    state: &State,
) -> Result<Option<(Import, Existing)>, Problem> {
    let import = Import::read(request, id, state)?;
    let Some(taken) = state.template(&import.name) else { return Ok(Some((import, Existing::IsRefused))) };
    let text = format!("template {} exists already, {}", taken.name, digest_of(&taken.digest));
    let problem = Problem::new(Code::AlreadyExists, "name-taken", text).at("name");
    Err(problem
        .hint("choose another name, or remove that one with `quoratectl template remove` if no container uses it"))
}

fn digest_of(digest: &str) -> String {
    if digest.is_empty() { "without a digest".to_owned() } else { digest.to_owned() }
}

impl Running {
    /// Passes the node's progress on to the caller until one of them is gone. Dropping `self` cancels the task.
    async fn follow(mut self, out: mpsc::Sender<Result<v1::ImportTemplateReply, Status>>) {
        let waiting = v1::ImportTemplateReply {
            node: self.node.name.to_string(),
            phase: v1::ImportPhase::Waiting.into(),
            ..v1::ImportTemplateReply::default()
        };
        if out.send(Ok(waiting)).await.is_err() {
            return;
        }
        loop {
            let report = tokio::select! {
                report = self.awaited.next() => report,
                () = out.closed() => return,
            };
            let last = match report {
                Some(Report::Progress(progress)) => {
                    // A slow caller misses progress messages, never the last one.
                    let _ = out.try_send(Ok(self.progress(&progress)));
                    continue;
                }
                Some(Report::Imported(imported)) => {
                    self.register(imported).await.map_err(|failure| told(&self.active, failure))
                }
                Some(Report::Failed(failed)) => Err(tasks::failed_there(&self.node.name, failed)),
                Some(_) => Err(tasks::off_topic(&self.node.name)),
                None => Err(tasks::session_over(&self.node.name)),
            };
            // The caller may be gone; the registration stays.
            let _ = out.send(last.map_err(status)).await;
            return;
        }
    }

    fn progress(&self, progress: &wire::TaskProgress) -> v1::ImportTemplateReply {
        v1::ImportTemplateReply {
            node: self.node.name.to_string(),
            phase: v1::ImportPhase::of(progress.phase()).into(),
            bytes: progress.bytes,
            bytes_total: progress.bytes_total,
            entries: progress.entries,
            ..v1::ImportTemplateReply::default()
        }
    }

    async fn register(&self, imported: wire::TemplateImported) -> Result<v1::ImportTemplateReply, Failure> {
        let state = self.active.handle.read().await?;
        let name = self.import.name.as_str();
        if let Some(there) = state.template(&self.import.name).filter(|_| self.existing == Existing::IsKept) {
            if self.import.order.empty && *there.digest != *imported.digest {
                let text =
                    format!("template {name} has files, and imported containers need that name for an empty template");
                return Err(Problem::new(Code::AlreadyExists, "name-taken", text)
                    .hint("import it under another name, and remove it")
                    .into());
            }
            return Ok(v1::ImportTemplateReply {
                node: self.node.name.to_string(),
                was_there: true,
                ..done(&state, name)
            });
        }
        // Leaving a field out costs less than an entry that an older member refuses.
        let known = [cluster::level::REPAIRS, level::CAPACITY, level::TEMPLATE_REPLICATION];
        let reads = known.into_iter().find(|reads| self.active.handle.levels().below(&state, *reads).is_none());
        let command = self.import.registration(&imported, reads.unwrap_or(level::TEMPLATES));
        let applied = self.active.handle.propose(Some(self.id), command).await?;
        let view = self.active.handle.view();
        let state = view.state.as_ref().ok_or(Failure::Moved)?;
        let reply = registered(state, name, applied)?;
        let (node, notes, was_there) = (self.node.name.to_string(), imported.notes, imported.was_there);
        Ok(v1::ImportTemplateReply { node, notes, was_there, ..reply })
    }
}

/// Returns the last message of an import whose command was applied, now or earlier.
fn registered(state: &State, name: &str, applied: Applied) -> Result<v1::ImportTemplateReply, Problem> {
    applied.outcome.map_err(|refusal| error::rejected(&refusal, Some(state)))?;
    Ok(done(state, name))
}

fn done(state: &State, name: &str) -> v1::ImportTemplateReply {
    let template = Name::new(name).ok().and_then(|name| state.template(&name).map(|it| view::template(it)));
    v1::ImportTemplateReply { phase: v1::ImportPhase::Done.into(), template, ..v1::ImportTemplateReply::default() }
}
