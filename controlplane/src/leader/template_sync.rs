//! Copies templates to nodes that lack them. Each node copies from another storage on which it finds the template, from
//! the source named in the request, or from where the template was imported. Shared storages get one copy: the first
//! node that lacks a template copies it, then the others look again. Nothing is written to the log. After a change of
//! leader the call is repeated and continues with what is still missing.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Name, Node, RequestId, State, Template, TemplateKind, TemplateSight};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use proto::wire::task_report::Report;
use proto::wire::{self, TemplatePresence, agent_task};
use proto::{Problem, methods, v1};
use tokio::sync::{OwnedRwLockReadGuard, OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::files;
use super::template_copies::{self, CopyLocation};
use crate::acting;
use crate::agents::tasks::{self, QUEUE};
use crate::member::ActiveMember;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity};

/// Maximum number of nodes that copy at the same time. They may all read from one share.
const AT_ONCE: usize = 8;
/// Time after which a node with a hanging storage is reported as such.
const LOOK_WITHIN: Duration = Duration::from_secs(10);
/// Time limit for the nodes' reports of new copies. A node reports every 3 s at most.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);
const TEMPLATES_MAX: usize = 1_000;

pub type Replies = tasks::Replies<v1::SyncTemplatesReply>;

type Out = mpsc::Sender<Result<v1::SyncTemplatesReply, Status>>;

pub async fn sync(gateway: &Gateway, call: Request<v1::SyncTemplatesRequest>) -> Result<Response<Replies>, Status> {
    let context = CallContext::of(&call);
    let mut request = call.into_inner();
    let identity = Identity::of(&mut request, &context, gateway)?;
    let id = identity.id;
    let here = |active, request, place| begin(active, id, request, place);
    let replies = tasks::lasting(gateway, context, methods::template::SYNC, request, here).await;
    identity.said(replies)
}

/// A synchronization in progress.
struct Syncing {
    active: Arc<ActiveMember>,
    state: State,
    templates: Vec<Arc<Template>>,
    nodes: Vec<Arc<Node>>,
    storage: Name,
    /// Possible places of each template, on every storage.
    places: Vec<Vec<CopyLocation>>,
    asked: v1::SyncTemplatesRequest,
    claim: String,
    /// Prevents discards during the copy. `None` for copies that no user waits for: these must not block a user who
    /// frees space.
    _discards_nothing: Option<OwnedRwLockReadGuard<()>>,
}

async fn begin(
    active: Arc<ActiveMember>,
    id: RequestId,
    asked: v1::SyncTemplatesRequest,
    place: OwnedSemaphorePermit,
) -> Result<Replies, Failure> {
    let lock = Arc::clone(&active.imports).read_owned().await;
    crate::rpc::audit::record(&active, None, "sync of templates").await?;
    let syncing = Syncing::new(active, format!("{}/{}", id.session, id.sequence), asked, Some(lock)).await?;
    let (out, replies) = mpsc::channel(QUEUE);
    acting::spawn(syncing.run(out, place));
    Ok(Box::pin(ReceiverStream::new(replies)))
}

/// Copies one template to one node without reporting progress. Returns whether it was there already. `claim` marks the
/// copy as for an import, `node` is a name.
pub async fn replicate(
    active: Arc<ActiveMember>,
    claim: String,
    template: &Name,
    storage: &Name,
    node: String,
) -> Result<bool, String> {
    let (templates, storage, nodes) = (vec![template.to_string()], storage.to_string(), vec![node]);
    let asked = v1::SyncTemplatesRequest { templates, storage, nodes, ..v1::SyncTemplatesRequest::default() };
    let syncing = Syncing::new(Arc::clone(&active), claim, asked, None).await;
    let syncing = syncing.map_err(|failure| tasks::told(&active, failure).message.into_string())?;
    let (out, _) = mpsc::channel(QUEUE);
    let result = syncing.all(&out).await.pop().ok_or("it is no longer requested")?;
    result.problem.map_or(Ok(result.was_there), |problem| Err(problem.message))
}

/// Returns the named templates, or all imported ones.
fn templates(state: &State, asked: &v1::SyncTemplatesRequest) -> Result<Vec<Arc<Template>>, Problem> {
    let mut found: Vec<Arc<Template>> = Vec::new();
    for (at, name) in asked.templates.iter().enumerate() {
        let field = format!("templates[{at}]");
        let template = template_copies::template(state, name).map_err(|problem| problem.at(field.as_str()))?;
        if !template.is_imported() {
            let text = format!("{name} was not imported, so it has no digest to check a copy against");
            let problem = Problem::new(Code::FailedPrecondition, "not-imported", text).at(field);
            return Err(problem.hint("import it with `quoratectl template import`"));
        }
        if found.iter().any(|other| other.name == template.name) {
            return Err(Problem::invalid(field, format!("{name} is named twice")));
        }
        found.push(Arc::clone(template));
    }
    if asked.templates.is_empty() {
        found = state.templates().filter(|template| template.is_imported()).cloned().collect();
    }
    if found.len() > TEMPLATES_MAX {
        let text = format!("{} templates; at most {TEMPLATES_MAX} at once", found.len());
        return Err(Problem::invalid("templates", text));
    }
    if found.is_empty() {
        let problem = Problem::new(Code::FailedPrecondition, "nothing-to-do", "no template was imported yet");
        return Err(problem.hint("import one with `quoratectl template import`"));
    }
    if !asked.source.is_empty() && found.len() != 1 {
        let text = format!("one source cannot serve {} templates", found.len());
        return Err(Problem::invalid("source", text).hint("name the template that it contains"));
    }
    Ok(found)
}

/// Returns the named nodes, or all that are up.
fn nodes(state: &State, asked: &[String]) -> Result<Vec<Arc<Node>>, Problem> {
    let mut found: Vec<Arc<Node>> = Vec::new();
    for (at, name) in asked.iter().enumerate() {
        let field = format!("nodes[{at}]");
        let node = proto::convert::request::node(state, &field, name)?;
        if found.iter().any(|other| other.id == node.id) {
            return Err(Problem::invalid(field, format!("{} is named twice", node.name)));
        }
        found.push(Arc::clone(node));
    }
    if asked.is_empty() {
        found = state.nodes().filter(|node| node.up().is_some()).cloned().collect();
    }
    if found.is_empty() {
        let problem = Problem::new(Code::FailedPrecondition, "no-node", "no node is up");
        return Err(problem.hint("`quoratectl node list` shows the nodes"));
    }
    Ok(found)
}

impl Syncing {
    async fn new(
        active: Arc<ActiveMember>,
        claim: String,
        asked: v1::SyncTemplatesRequest,
        lock: Option<OwnedRwLockReadGuard<()>>,
    ) -> Result<Syncing, Failure> {
        let state = active.handle.read().await?;
        let storage = template_copies::storage(&state, &asked.storage)?;
        let templates = templates(&state, &asked)?;
        let nodes = nodes(&state, &asked.nodes)?;
        let places = templates.iter().map(|it| template_copies::places(&state, None, &it.path, &it.digest)).collect();
        Ok(Syncing {
            active,
            state: State::clone(&state),
            templates,
            nodes,
            storage,
            places,
            asked,
            claim,
            _discards_nothing: lock,
        })
    }

    /// Runs until everything is done or the caller is gone, which cancels the copies.
    async fn run(self, out: Out, _place: OwnedSemaphorePermit) {
        tokio::select! {
            nodes = self.all(&out) => {
                let phase = v1::ImportPhase::Done.into();
                let last = v1::SyncTemplatesReply { phase, nodes, ..v1::SyncTemplatesReply::default() };
                // The caller may be gone.
                let _ = out.send(Ok(last)).await;
            }
            () = out.closed() => {}
        }
    }

    async fn all(&self, out: &Out) -> Vec<v1::SyncedTemplate> {
        let mut results = Vec::new();
        for (template, places) in self.templates.iter().zip(&self.places) {
            let of = &OfTemplate { syncing: self, template, places, out };
            let looks = join_all(self.nodes.iter().map(async |node| of.settled(node).await)).await;
            let mut lacking = Vec::new();
            let mut settled = Vec::new();
            for (at, (node, look)) in self.nodes.iter().zip(looks).enumerate() {
                match look {
                    Some(result) => settled.push((at, result)),
                    None => lacking.push((at, node)),
                }
            }
            // On a shared storage this is the only copy needed.
            let mut lacking = lacking.into_iter();
            if let Some((at, node)) = lacking.next() {
                settled.push((at, of.replicated(node).await));
            }
            let others: Vec<_> =
                lacking.map(|(at, node)| async move { (at, of.replicated(node).await) }.boxed()).collect();
            settled.extend(stream::iter(others).buffer_unordered(AT_ONCE).collect::<Vec<_>>().await);
            settled.sort_by_key(|(at, _)| *at);
            results.extend(settled.into_iter().map(|(_, result)| result));
        }
        let _ = tokio::time::timeout(REPORTED_WITHIN, self.await_reports(&results)).await;
        results
    }

    /// Waits until placement knows of the new copies, so that the caller can use them at once.
    async fn await_reports(&self, results: &[v1::SyncedTemplate]) {
        let pairs = self.templates.iter().flat_map(|template| self.nodes.iter().map(move |node| (template, node)));
        let copied: Vec<_> = pairs.zip(results).filter(|(_, it)| !it.was_there && it.problem.is_none()).collect();
        let lacks = |state: &State, template: &Template, node: &Node| {
            let found = state.node_report(node.id).zip(state.storage(&self.storage));
            found.is_some_and(|(kept, storage)| kept.report.templates.sight(template, storage) == TemplateSight::Absent)
        };
        let is_late = |state: &State| copied.iter().any(|((template, node), _)| lacks(state, template, node));
        let mut statuses = self.active.handle.statuses();
        while self.active.handle.view().state.as_ref().is_some_and(is_late) && statuses.changed().await.is_ok() {}
    }
}

/// One template of the synchronization.
struct OfTemplate<'a> {
    syncing: &'a Syncing,
    template: &'a Template,
    places: &'a [CopyLocation],
    out: &'a Out,
}

/// A source that a node can copy from.
struct Source {
    /// Name for users: a storage or an image; empty if the user named the source.
    from: String,
    /// Source as the agent takes it.
    order: String,
    plain_http: bool,
}

impl OfTemplate<'_> {
    /// Returns the result for `node` if it needs no copy or cannot get one.
    async fn settled(&self, node: &Node) -> Option<v1::SyncedTemplate> {
        match self.found(node).await {
            Err(problem) => Some(self.result(node, None, false, Some(problem))),
            Ok(found) => match self.at_target(node, &found) {
                Ok(true) if self.syncing.asked.verify => Some(self.verified(node).await),
                Ok(true) => Some(self.result(node, None, true, None)),
                Ok(false) => None,
                Err(problem) => Some(self.result(node, None, false, Some(problem))),
            },
        }
    }

    async fn replicated(&self, node: &Node) -> v1::SyncedTemplate {
        // Another node may have copied it to a shared storage.
        let found = match self.found(node).await {
            Err(problem) => return self.result(node, None, false, Some(problem)),
            Ok(found) => found,
        };
        match self.at_target(node, &found) {
            Ok(true) => return self.result(node, None, true, None),
            Ok(false) => {}
            Err(problem) => return self.result(node, None, false, Some(problem)),
        }
        let mut why = Problem::new(
            Code::FailedPrecondition,
            "no-source",
            format!(
                "{} finds {} on no other storage, and it was not imported from a registry",
                node.name, self.template.name
            ),
        )
        .hint("give a source that this node can read with --from");
        for source in self.sources(&found) {
            match self.replicate(node, &source).await {
                Ok(was_there) => return self.result(node, Some(source.from), was_there, None),
                Err(problem) => why = problem,
            }
        }
        let (state, target) =
            (&self.syncing.state, self.places.iter().find(|(storage, _)| *storage == self.syncing.storage));
        let holder = files::holder_of(state, self.template, node.id).filter(|_| self.syncing.asked.source.is_empty());
        if let Some((holder, (_, place))) = holder.zip(target) {
            let from = format!("node {}", holder.0.name);
            let import =
                async |order| self.replicate(node, &Source { from: String::new(), order, plain_http: false }).await;
            match files::with_template(&self.syncing.active, state, (holder, node), &place.storage_path, import).await {
                Ok(was_there) => return self.result(node, Some(from), was_there, None),
                Err(problem) => why = problem,
            }
        }
        self.result(node, None, false, Some(why))
    }

    fn result(
        &self,
        node: &Node,
        from: Option<String>,
        was_there: bool,
        problem: Option<Problem>,
    ) -> v1::SyncedTemplate {
        v1::SyncedTemplate {
            template: self.template.name.to_string(),
            node: node.name.to_string(),
            from: from.unwrap_or_default(),
            was_there,
            problem: problem.map(Into::into),
        }
    }

    /// Returns what `node` finds on every storage, in the order of the places.
    async fn found(&self, node: &Node) -> Result<Vec<wire::TemplateFound>, Problem> {
        let look = async {
            let what = agent_task::What::SurveyTemplates(template_copies::orders(self.places));
            let mut awaited = tasks::ask_one(&self.syncing.active, node, what).await?;
            template_copies::found(&node.name, &mut awaited, self.places.len()).await
        };
        let silent = || Problem::new(Code::DeadlineExceeded, "silent", format!("{} did not answer in time", node.name));
        tokio::time::timeout(LOOK_WITHIN, look).await.unwrap_or_else(|_| Err(silent()))
    }

    /// Whether the template is at its target. Errs if it cannot be copied there.
    fn at_target(&self, node: &Node, found: &[wire::TemplateFound]) -> Result<bool, Problem> {
        let target = self.places.iter().zip(found).find(|((storage, _), _)| *storage == self.syncing.storage);
        target.map_or(Ok(false), |(_, found)| self.judge(node, found))
    }

    fn judge(&self, node: &Node, found: &wire::TemplateFound) -> Result<bool, Problem> {
        let storage = &self.syncing.storage;
        let problem = |reason: &str, what: &str| {
            let text = format!("{}: on {storage} it {what}: {}", node.name, found.problem);
            Problem::new(Code::FailedPrecondition, reason, text)
        };
        match found.presence() {
            TemplatePresence::Present => Ok(true),
            TemplatePresence::Damaged => Err(problem("damaged", "is damaged")
                .hint("import it again under another name, and create the containers from that")),
            TemplatePresence::Unreadable => Err(problem("storage-failed", "cannot be read")),
            _ => Ok(false),
        }
    }

    /// Returns the possible sources, nearest first.
    fn sources(&self, found: &[wire::TemplateFound]) -> Vec<Source> {
        let v1::SyncTemplatesRequest { source, plain_http, .. } = &self.syncing.asked;
        if !source.is_empty() {
            return vec![Source { from: String::new(), order: source.clone(), plain_http: *plain_http }];
        }
        let there = self.places.iter().zip(found).filter(|((storage, _), found)| {
            *storage != self.syncing.storage && found.presence() == TemplatePresence::Present
        });
        let copied = |((storage, place), _): (&CopyLocation, _)| {
            let order = format!("{}/{}", place.storage_path, place.path);
            Source { from: storage.to_string(), order, plain_http: false }
        };
        let (reference, http) = self.template.image();
        let fetched =
            Source { from: reference.to_owned(), order: reference.to_owned(), plain_http: http || *plain_http };
        there.map(copied).chain((!reference.is_empty()).then_some(fetched)).collect()
    }

    /// Lets `node` copy the template. Returns whether it was there already.
    async fn replicate(&self, node: &Node, source: &Source) -> Result<bool, Problem> {
        let target = self.places.iter().find(|(storage, _)| *storage == self.syncing.storage);
        let order = wire::ImportTemplate {
            source: source.order.clone(),
            storage_path: target.map_or_else(String::new, |(_, place)| place.storage_path.clone()),
            digest: self.template.digest.to_string(),
            plain_http: source.plain_http,
            claim: self.syncing.claim.clone(),
            over_others: self.template.kind == TemplateKind::Application,
            ..wire::ImportTemplate::default()
        };
        self.say(node, &wire::TaskProgress::default());
        let what = agent_task::What::ImportTemplate(order);
        let mut awaited = tasks::ask_one(&self.syncing.active, node, what).await?;
        loop {
            match awaited.next().await {
                Some(Report::Progress(progress)) => self.say(node, &progress),
                Some(Report::Imported(imported)) => return Ok(imported.was_there),
                Some(Report::Failed(failed)) => return Err(tasks::failed_there(&node.name, failed)),
                Some(_) => return Err(tasks::off_topic(&node.name)),
                None => return Err(tasks::session_over(&node.name)),
            }
        }
    }

    /// Verifies the copy on `node`.
    async fn verified(&self, node: &Node) -> v1::SyncedTemplate {
        let target: Vec<CopyLocation> =
            self.places.iter().filter(|(storage, _)| *storage == self.syncing.storage).cloned().collect();
        let what = agent_task::What::VerifyTemplates(template_copies::orders(&target));
        let mut awaited = match tasks::ask_one(&self.syncing.active, node, what).await {
            Ok(awaited) => awaited,
            Err(problem) => return self.result(node, None, true, Some(problem)),
        };
        let outcome = loop {
            match awaited.next().await {
                Some(Report::Progress(progress)) => self.say(node, &progress),
                Some(Report::Templates(answer)) => {
                    break answer.found.first().map_or(Ok(()), |found| self.judge(node, found).map(drop));
                }
                Some(Report::Failed(failed)) => break Err(tasks::failed_there(&node.name, failed)),
                Some(_) => break Err(tasks::off_topic(&node.name)),
                None => break Err(tasks::session_over(&node.name)),
            }
        };
        self.result(node, None, true, outcome.err())
    }

    /// Reports the progress of `node`. A slow caller misses some messages.
    fn say(&self, node: &Node, progress: &wire::TaskProgress) {
        let said = v1::SyncTemplatesReply {
            template: self.template.name.to_string(),
            node: node.name.to_string(),
            phase: v1::ImportPhase::of(progress.phase()).into(),
            bytes: progress.bytes,
            bytes_total: progress.bytes_total,
            entries: progress.entries,
            nodes: Vec::new(),
        };
        let _ = self.out.try_send(Ok(said));
    }
}
