//! Copies templates to nodes that lack them. A node imports from the source named in the request; without one, from
//! another of its storages, from the template's registry, or from another node. Shared storages get one copy: the first
//! node that lacks a template copies it, then the others check again.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Name, Node, State, Template, TemplateKind, TemplateSight};
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use proto::wire::agent_task::What;
use proto::wire::{self, TemplateFound, TemplatePresence};
use proto::{Problem, v1};
use tokio::sync::OnceCell;
use tonic::Code;

use super::caller::Caller;
use super::places::{self, CopyLocation};
use super::task;
use crate::leader::files;
use crate::member::ActiveMember;

/// Maximum number of nodes that copy at the same time. They may all read from one share.
const AT_ONCE: usize = 8;
/// Time after which a node with a hanging storage is reported as such.
const SURVEY_WITHIN: Duration = Duration::from_secs(10);
/// Time limit for the nodes' reports of new copies. A node reports every 3 s at most.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);

/// Templates that `nodes` must find on `storage`. All of them exist in `state`.
pub struct CopyOrder {
    pub active: Arc<ActiveMember>,
    pub state: State,
    pub templates: Vec<Arc<Template>>,
    pub nodes: Vec<Arc<Node>>,
    pub storage: Name,
    pub request: v1::SyncTemplatesRequest,
    /// Marks the copies, so that a discard that began earlier leaves them alone.
    pub claim: String,
}

impl CopyOrder {
    /// Returns one result for each template and node, in that order. Dropping the future cancels the copies.
    pub async fn run(&self, caller: Option<&Caller<v1::SyncTemplatesReply>>) -> Vec<v1::SyncedTemplate> {
        let mut results = Vec::new();
        for template in &self.templates {
            let places = places::on_storages(&self.state, &template.path, &template.digest);
            let target = places.iter().position(|(storage, _)| *storage == self.storage).expect("the storage exists");
            let unreported = OnceCell::new();
            results.extend(Copier { order: self, template, places, target, caller, unreported }.run().await);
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

/// Copies one template of an order.
struct Copier<'a> {
    order: &'a CopyOrder,
    template: &'a Template,
    places: Vec<CopyLocation>,
    /// Index of the place to copy to.
    target: usize,
    caller: Option<&'a Caller<v1::SyncTemplatesReply>>,
    /// The result of [`Copier::find_unreported`], which asks all nodes.
    unreported: OnceCell<Option<(&'a Node, String)>>,
}

/// A source that a node can copy from.
struct Source {
    /// Name for users: a storage, an image or a node; empty if the user named the source.
    from: String,
    /// Path or image reference for the agent.
    location: String,
    plain_http: bool,
}

impl<'a> Copier<'a> {
    async fn run(&self) -> Vec<v1::SyncedTemplate> {
        let nodes = &self.order.nodes;
        let mut results = join_all(nodes.iter().map(|node| self.check(node))).await;
        let mut copies = Vec::new();
        for (node, result) in nodes.iter().zip(&mut results).filter(|(_, result)| result.is_none()) {
            let failed = |problem| self.result(node, false, Some(problem));
            copies.push(async move { *result = Some(self.copy(node).await.unwrap_or_else(failed)) }.boxed());
        }
        // On a shared storage the first copy is the only one needed.
        if !copies.is_empty() {
            copies.remove(0).await;
        }
        stream::iter(copies).buffer_unordered(AT_ONCE).collect::<()>().await;
        results.into_iter().flatten().collect()
    }

    /// Returns the result for `node` if it needs no copy or cannot get one.
    async fn check(&self, node: &Arc<Node>) -> Option<v1::SyncedTemplate> {
        let mut is_present = self.survey(node).await.and_then(|found| self.is_present(node, &found[self.target]));
        if self.order.request.verify && matches!(is_present, Ok(true)) {
            is_present = self.verify(node).await;
        }
        match is_present {
            Ok(true) => Some(self.result(node, true, None)),
            Ok(false) => None,
            Err(problem) => Some(self.result(node, false, Some(problem))),
        }
    }

    /// Tries one source after the other. Errs with the problem of the last one.
    async fn copy(&self, node: &Arc<Node>) -> Result<v1::SyncedTemplate, Problem> {
        let CopyOrder { active, state, request, .. } = self.order;
        // Another node may have copied it to a shared storage.
        let found = self.survey(node).await?;
        if self.is_present(node, &found[self.target])? {
            return Ok(self.result(node, true, None));
        }
        let name = &self.template.name;
        let text = format!("{} finds no sound copy of {name}, and it was not imported from a registry", node.name);
        let mut last_problem = Problem::new(Code::FailedPrecondition, "no-source", text)
            .hint("give a source that this node can read with --from");
        for source in self.sources(&found) {
            match self.import(node, source).await {
                Ok(result) => return Ok(result),
                // Another source would not fit either, and its error would hide the cause.
                Err(problem) if &*problem.reason == "no-room" => return Err(problem),
                Err(problem) => last_problem = problem,
            }
        }
        // The reports of nodes may be older than the verification that has found the damage.
        let is_damaged = found[self.target].presence() == TemplatePresence::Damaged;
        let holder = match files::holder_of(state, self.template, node.id) {
            _ if !request.source.is_empty() => None,
            Some(holder) if !is_damaged => Some(holder),
            _ => self.unreported.get_or_init(|| self.find_unreported()).await.clone(),
        };
        let (holder, path) = holder.ok_or(last_problem)?;
        let from = format!("node {}", holder.name);
        let import = async |location| self.import(node, Source { from, location, plain_http: false }).await;
        files::with_template(active, state, ((holder, path), node), self.target_path(), import).await
    }

    /// Returns a node that has the template, and its path there. A node reports a new template only seconds after its
    /// import.
    async fn find_unreported(&self) -> Option<(&'a Node, String)> {
        let mut surveys = FuturesUnordered::new();
        for node in self.order.state.nodes().filter(|node| node.up().is_some()) {
            surveys.push(async move { (node, self.survey(node).await.unwrap_or_default()) }.boxed());
        }
        while let Some((node, found)) = surveys.next().await {
            if let Some(present) = found.iter().position(|found| found.presence() == TemplatePresence::Present) {
                let (_, place) = &self.places[present];
                return Some((node, format!("{}/{}", place.storage_path, place.path)));
            }
        }
        None
    }

    /// Returns the sources that a node can read itself, nearest first. `found` is its survey.
    fn sources(&self, found: &[TemplateFound]) -> Vec<Source> {
        let v1::SyncTemplatesRequest { source, plain_http, .. } = &self.order.request;
        if !source.is_empty() {
            return vec![Source { from: String::new(), location: source.clone(), plain_http: *plain_http }];
        }
        let present = self.places.iter().zip(found).filter(|(_, found)| found.presence() == TemplatePresence::Present);
        let storages = present.map(|((storage, place), _)| {
            let location = format!("{}/{}", place.storage_path, place.path);
            Source { from: storage.to_string(), location, plain_http: false }
        });
        let (image, http) = self.template.image();
        let registry = Source { from: image.to_owned(), location: image.to_owned(), plain_http: http || *plain_http };
        storages.chain((!image.is_empty()).then_some(registry)).collect()
    }

    async fn survey(&self, node: &Arc<Node>) -> Result<Vec<TemplateFound>, Problem> {
        let deadline = tokio::time::Instant::now() + SURVEY_WITHIN;
        task::survey(&self.order.active, &self.order.state, node, &self.places, deadline).await
    }

    async fn import(&self, node: &Arc<Node>, source: Source) -> Result<v1::SyncedTemplate, Problem> {
        let import = wire::ImportTemplate {
            source: source.location,
            storage_path: self.target_path().to_owned(),
            digest: self.template.digest.to_string(),
            plain_http: source.plain_http,
            claim: self.order.claim.clone(),
            over_others: self.template.kind == TemplateKind::Application,
            ..wire::ImportTemplate::default()
        };
        let task = task::import(&self.order.active, &self.order.state, Some(node), &import).await?;
        let operation = task.operation();
        let imported = task.finish(|step| self.report(node, &operation, step)).await?;
        Ok(v1::SyncedTemplate { from: source.from, ..self.result(node, imported.was_there, None) })
    }

    /// Returns whether the target has a sound copy.
    async fn verify(&self, node: &Arc<Node>) -> Result<bool, Problem> {
        let CopyOrder { active, state, .. } = self.order;
        let target = std::slice::from_ref(&self.places[self.target]);
        let task = task::on_copies(active, state, Some(node), What::VerifyTemplates, target).await?;
        let operation = task.operation();
        let found = task.finish(|step| self.report(node, &operation, step)).await?;
        self.is_present(node, &found[0])
    }

    /// Judges what `node` has found at the target. Errs if the template cannot be copied there.
    fn is_present(&self, node: &Node, found: &TemplateFound) -> Result<bool, Problem> {
        let storage = &self.order.storage;
        let problem = |reason: &str, what: &str| {
            let text = format!("{}: on {storage} it {what}: {}", node.name, found.problem);
            Problem::new(Code::FailedPrecondition, reason, text)
        };
        match found.presence() {
            TemplatePresence::Present => Ok(true),
            TemplatePresence::Unreadable => Err(problem("storage-failed", "cannot be read")),
            _ => Ok(false),
        }
    }

    fn target_path(&self) -> &str {
        &self.places[self.target].1.storage_path
    }

    fn result(&self, node: &Node, was_there: bool, problem: Option<Problem>) -> v1::SyncedTemplate {
        let (template, node) = (self.template.name.to_string(), node.name.to_string());
        v1::SyncedTemplate { template, node, from: String::new(), was_there, problem: problem.map(Into::into) }
    }

    fn report(&self, node: &Node, operation: &str, step: wire::TaskProgress) {
        let Some(caller) = self.caller else { return };
        let (template, node) = (self.template.name.to_string(), node.name.to_string());
        let wire::TaskProgress { bytes, bytes_total, entries, .. } = step;
        let phase = v1::ImportPhase::of(step.phase()).into();
        caller.report(v1::SyncTemplatesReply {
            template,
            node,
            phase,
            bytes,
            bytes_total,
            entries,
            nodes: Vec::new(),
            operation: operation.to_owned(),
        });
    }
}
