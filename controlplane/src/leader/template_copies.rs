//! Copies of templates on the storages: lists them, checks them, and discards those that nobody needs. Nodes do the
//! work when asked; nothing is written to the log. The digest of a template says what its copies must contain.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Name, Node, State, Template};
use futures_util::future::join_all;
use proto::convert::ConvertError;
use proto::convert::request;
use proto::wire::task_report::Report;
use proto::wire::{self, agent_task};
use proto::{Problem, methods, v1};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use crate::acting;
use crate::agent_sessions::Awaited;
use crate::agents::tasks::{self, QUEUE};
use crate::member::ActiveMember;
use crate::rpc::error::status;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Identity, Repeat};
use crate::rpc::pagination::Page;

/// Maximum time that a node whose storage hangs can delay an inventory.
const LOOK_WITHIN: Duration = Duration::from_secs(3);
/// Maximum number of places in one agent task, so that its answer fits into a message of the session.
const PLACES_MAX: usize = 1_000;

pub type Replies = tasks::Replies<v1::VerifyTemplateReply>;

/// The name of a storage, and a place on it.
pub type CopyLocation = (Name, wire::TemplatePlace);

/// Returns where `path` would be on `only`, or on every storage, ordered by name.
pub fn places(state: &State, only: Option<&Name>, path: &str, digest: &str) -> Vec<CopyLocation> {
    let storages = state.storages().filter(|storage| only.is_none_or(|only| storage.name == *only));
    let place = |storage: &Arc<cluster::Storage>| {
        let place = wire::TemplatePlace {
            storage_path: storage.kind.folder().to_owned(),
            path: path.to_owned(),
            digest: digest.to_owned(),
            claim: String::new(),
        };
        (storage.name.clone(), place)
    };
    storages.map(place).collect()
}

pub fn orders(places: &[CopyLocation]) -> wire::TemplatePlaces {
    wire::TemplatePlaces { places: places.iter().map(|(_, place)| place.clone()).collect() }
}

fn copy(node: &Name, storage: &Name, found: &wire::TemplateFound) -> v1::TemplateCopy {
    let presence = match found.presence() {
        wire::TemplatePresence::Unspecified => v1::TemplatePresence::Unknown,
        wire::TemplatePresence::Present => v1::TemplatePresence::Present,
        wire::TemplatePresence::Absent => v1::TemplatePresence::Absent,
        wire::TemplatePresence::Damaged => v1::TemplatePresence::Damaged,
        wire::TemplatePresence::Unreadable => v1::TemplatePresence::Unreadable,
        wire::TemplatePresence::Discarded => v1::TemplatePresence::Discarded,
        wire::TemplatePresence::Claimed => v1::TemplatePresence::Claimed,
    };
    v1::TemplateCopy {
        node: node.to_string(),
        storage: storage.to_string(),
        presence: presence.into(),
        problem: found.problem.clone(),
        lacks_ssh_server: found.lacks_ssh_server,
    }
}

fn copies(node: &Name, places: &[CopyLocation], found: &[wire::TemplateFound]) -> Vec<v1::TemplateCopy> {
    places.iter().zip(found).map(|((storage, _), found)| copy(node, storage, found)).collect()
}

/// Converts an empty field to `None`.
fn given(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

pub fn template<'s>(state: &'s State, text: &str) -> Result<&'s Arc<Template>, Problem> {
    let name = Name::new(text).map_err(|error| Problem::invalid("template", error.to_string()))?;
    let missing = || {
        ConvertError::not_found("template", format!("there is no template {name}"))
            .hint("`quoratectl template list` shows the templates")
    };
    Ok(state.template(&name).ok_or_else(missing)?)
}

pub fn storage(state: &State, text: &str) -> Result<Name, Problem> {
    let name = Name::new(text).map_err(|error| Problem::invalid("storage", error.to_string()))?;
    let missing = || {
        ConvertError::not_found("storage", format!("there is no storage {name}"))
            .hint("`quoratectl storage list` shows the storages")
    };
    Ok(state.storage(&name).map(|storage| storage.name.clone()).ok_or_else(missing)?)
}

fn node<'s>(state: &'s State, text: &str) -> Result<Option<&'s Arc<Node>>, Problem> {
    Ok(given(text).map(|text| request::node(state, "node", text)).transpose()?)
}

/// Waits for the answer of an agent task about `count` places. The results are in the order of the places.
pub async fn found(node: &Name, awaited: &mut Awaited, count: usize) -> Result<Vec<wire::TemplateFound>, Problem> {
    loop {
        match awaited.next().await {
            Some(Report::Progress(_)) => {}
            Some(Report::Templates(answer)) if answer.found.len() == count => return Ok(answer.found),
            Some(Report::Failed(failed)) => return Err(tasks::failed_there(node, failed)),
            Some(_) => return Err(tasks::off_topic(node)),
            None => return Err(tasks::session_over(node)),
        }
    }
}

pub async fn verify(gateway: &Gateway, call: Request<v1::VerifyTemplateRequest>) -> Result<Response<Replies>, Status> {
    let context = CallContext::of(&call);
    let request = call.into_inner();
    tasks::lasting(gateway, context, methods::template::VERIFY, request, begin).await
}

/// A verification that a node is carrying out.
struct Verifying {
    node: Arc<Node>,
    places: Vec<CopyLocation>,
    awaited: Awaited,
    _place: OwnedSemaphorePermit,
}

async fn begin(
    active: Arc<ActiveMember>,
    asked: v1::VerifyTemplateRequest,
    place: OwnedSemaphorePermit,
) -> Result<Replies, Failure> {
    let state = active.handle.read().await?;
    let template = template(&state, &asked.template)?;
    if template.digest.is_empty() {
        let text =
            format!("{} was registered without a digest, so there is nothing to check it against", template.name);
        let problem = Problem::new(Code::FailedPrecondition, "no-digest", text).at("template");
        return Err(problem
            .hint("templates get a digest when they are imported with `quoratectl template import`")
            .into());
    }
    let only = given(&asked.storage).map(|text| storage(&state, text)).transpose()?;
    let places = places(&state, only.as_ref(), &template.path, &template.digest);
    let what = || agent_task::What::VerifyTemplates(orders(&places));
    let (node, awaited) = tasks::ask(&active, &state, node(&state, &asked.node)?, what).await?;
    let (out, replies) = mpsc::channel(QUEUE);
    acting::spawn(Verifying { node, places, awaited, _place: place }.follow(out));
    Ok(Box::pin(ReceiverStream::new(replies)))
}

impl Verifying {
    /// Passes the node's progress on to the caller until one of them is gone. Dropping `self` cancels the task.
    async fn follow(mut self, out: mpsc::Sender<Result<v1::VerifyTemplateReply, Status>>) {
        let reply = |phase: v1::ImportPhase| v1::VerifyTemplateReply {
            node: self.node.name.to_string(),
            phase: phase.into(),
            ..v1::VerifyTemplateReply::default()
        };
        if out.send(Ok(reply(v1::ImportPhase::Waiting))).await.is_err() {
            return;
        }
        loop {
            let report = tokio::select! {
                report = self.awaited.next() => report,
                () = out.closed() => return,
            };
            let last = match report {
                Some(Report::Progress(wire::TaskProgress { bytes, bytes_total, entries, .. })) => {
                    let checking = reply(v1::ImportPhase::Checking);
                    // A slow caller misses progress messages, never the last one.
                    let _ = out.try_send(Ok(v1::VerifyTemplateReply { bytes, bytes_total, entries, ..checking }));
                    continue;
                }
                Some(Report::Templates(answer)) if answer.found.len() == self.places.len() => {
                    let copies = copies(&self.node.name, &self.places, &answer.found);
                    Ok(v1::VerifyTemplateReply { copies, ..reply(v1::ImportPhase::Done) })
                }
                Some(Report::Failed(failed)) => Err(tasks::failed_there(&self.node.name, failed)),
                Some(_) => Err(tasks::off_topic(&self.node.name)),
                None => Err(tasks::session_over(&self.node.name)),
            };
            // The caller may be gone.
            let _ = out.send(last.map_err(status)).await;
            return;
        }
    }
}

pub async fn inventory(
    gateway: &Gateway,
    call: Request<v1::TemplateInventoryRequest>,
) -> Result<Response<v1::TemplateInventoryReply>, Status> {
    let context = CallContext::of(&call);
    let path = methods::template::INVENTORY;
    gateway
        .on_leader(
            context,
            path,
            Repeat::Reads,
            call.into_inner(),
            async |active, asked: v1::TemplateInventoryRequest| {
                let state = active.handle.read().await?;
                let page = Page::of(asked.page.as_ref(), &format!("inventory {}", asked.template))?;
                let only =
                    given(&asked.template).map(|text| template(&state, text).map(|it| it.name.clone())).transpose()?;
                let after = |name: &Name| page.after.as_deref().is_none_or(|after| name.as_str() > after);
                let wanted = |name: &Name| only.as_ref().is_none_or(|only| name == only) && after(name);
                let mut found: Vec<&Arc<Template>> =
                    state.templates().filter(|it| wanted(&it.name)).take(page.size + 1).collect();
                let cut = page.cut(&mut found, |template| template.name.to_string());
                let templates = inventoried(&active, &state, &found).await;
                // A member that no longer leads has no connections to agents.
                if !active.handle.view().leads {
                    return Err(Failure::Moved);
                }
                Ok(v1::TemplateInventoryReply { templates, page: Some(cut), revision: state.revision().0 })
            },
        )
        .await
}

/// Returns what every node finds of `templates`.
async fn inventoried(active: &ActiveMember, state: &State, templates: &[&Arc<Template>]) -> Vec<v1::TemplateInventory> {
    let kept = |template: &Template| match template.path.is_empty() {
        true => Vec::new(),
        false => places(state, None, &template.path, &template.digest),
    };
    let places: Vec<(usize, CopyLocation)> = templates
        .iter()
        .enumerate()
        .flat_map(|(at, template)| kept(template).into_iter().map(move |place| (at, place)))
        .collect();
    let looks = state.nodes().map(|node| look(active, node, &places));
    let mut inventory: Vec<v1::TemplateInventory> = templates
        .iter()
        .map(|template| v1::TemplateInventory { template: template.name.to_string(), copies: Vec::new() })
        .collect();
    for (at, copy) in join_all(looks).await.into_iter().flatten() {
        inventory[at].copies.push(copy);
    }
    inventory
}

/// Returns what one node finds, with the index of the template for each place.
async fn look(active: &ActiveMember, node: &Node, places: &[(usize, CopyLocation)]) -> Vec<(usize, v1::TemplateCopy)> {
    let mut copies = Vec::with_capacity(places.len());
    let until = tokio::time::Instant::now() + LOOK_WITHIN;
    for part in places.chunks(PLACES_MAX) {
        let asked: Vec<CopyLocation> = part.iter().map(|(_, place)| place.clone()).collect();
        let look = async {
            let what = agent_task::What::SurveyTemplates(orders(&asked));
            let mut awaited = tasks::ask_one(active, node, what).await?;
            found(&node.name, &mut awaited, part.len()).await
        };
        let silent = || Problem::new(Code::DeadlineExceeded, "silent", format!("{} did not answer in time", node.name));
        match tokio::time::timeout_at(until, look).await.unwrap_or_else(|_| Err(silent())) {
            Ok(found) => {
                let seen = self::copies(&node.name, &asked, &found);
                copies.extend(part.iter().map(|(at, _)| *at).zip(seen));
            }
            Err(problem) => copies.extend(part.iter().map(|(at, (storage, _))| {
                let copy = v1::TemplateCopy {
                    node: node.name.to_string(),
                    storage: storage.to_string(),
                    presence: v1::TemplatePresence::Unknown.into(),
                    problem: problem.message.to_string(),
                    lacks_ssh_server: Default::default(),
                };
                (*at, copy)
            })),
        }
    }
    copies
}

pub async fn discard(
    gateway: &Gateway,
    call: Request<v1::DiscardTemplateRequest>,
) -> Result<Response<v1::DiscardTemplateReply>, Status> {
    let context = CallContext::of(&call);
    let path = methods::template::DISCARD;
    let mut asked = call.into_inner();
    let identity = Identity::of(&mut asked, &context, gateway)?;
    let discarded =
        gateway.on_leader(context, path, Repeat::Harmless, asked, async |active, asked: v1::DiscardTemplateRequest| {
            let hex = asked.digest.strip_prefix("sha256:").filter(|hex| hex.len() == 64);
            let Some(hex) = hex.filter(|hex| hex.bytes().all(|it| it.is_ascii_digit() || (b'a'..=b'f').contains(&it)))
            else {
                let text = format!("{:?} is not `sha256:` and 64 hexadecimal digits", asked.digest);
                return Err(Problem::invalid("digest", text).into());
            };
            // An import registers soon what it finds on a storage now.
            let _no_import = active.imports.try_write().map_err(|_| {
                let text = "a template is being imported, and it may be this one";
                Problem::new(Code::FailedPrecondition, "import-under-way", text)
                    .hint("try again when the import is done")
            })?;
            let state = active.handle.read().await?;
            let node = node(&state, &asked.node)?;
            // All versions so far put imported templates here.
            let mut places = places(&state, None, &Template::imported_path(hex), &asked.digest);
            let (node, mut awaited) =
                tasks::ask(&active, &state, node, || agent_task::What::SurveyTemplates(orders(&places))).await?;
            let seen = found(&node.name, &mut awaited, places.len()).await?;
            for ((_, place), seen) in places.iter_mut().zip(&seen) {
                place.claim.clone_from(&seen.claim);
            }
            // Read the state after the claims: a template registered from now on has a newer claim.
            let state = active.handle.read().await?;
            if let Some(user) = state.templates().find(|it| *it.digest == *asked.digest || it.path.contains(hex)) {
                let text = format!("template {} uses it", user.name);
                return Err(Problem::new(Code::FailedPrecondition, "in-use", text).at("digest").into());
            }
            crate::rpc::audit::record(&active, None, &format!("discard of template files {}", asked.digest)).await?;
            let what = || agent_task::What::DiscardTemplates(orders(&places));
            let (node, mut awaited) = tasks::ask(&active, &state, Some(&node), what).await?;
            let found = found(&node.name, &mut awaited, places.len()).await?;
            Ok(v1::DiscardTemplateReply { copies: copies(&node.name, &places, &found) })
        });
    identity.said(discarded.await)
}
