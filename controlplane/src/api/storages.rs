//! Storages, which hold the files of containers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::query::validation;
use cluster::{Command, Name, Node, Revision, Storage};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use proto::convert::request::{self, Mutation as _};
use proto::convert::validation::checks;
use proto::convert::view;
use proto::v1::storage_service_server::StorageService;
use proto::wire::agent_task;
use proto::wire::task_report::Report;
use proto::{Problem, methods, v1};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

use super::{change, leftovers, lun_trial, manifests, tunnel_trial};
use crate::agents::tasks;
use crate::member::ActiveMember;
use crate::rpc::gateway::{Gateway, sight};
use crate::rpc::pagination::Page;

/// Time limit for a node to try a storage. It is below the time that a client gives its first attempt.
const TRIED_WITHIN: Duration = Duration::from_secs(1);
/// Maximum number of errors in an answer, because gRPC errors travel in headers.
const FAULTS_SAID: usize = 3;

#[derive(Clone)]
pub struct Storages(pub Gateway);

#[tonic::async_trait]
impl StorageService for Storages {
    async fn upload(&self, call: Request<v1::UploadRequest>) -> Result<Response<v1::UploadReply>, Status> {
        super::uploads::upload(&self.0, call).await
    }

    async fn register(&self, call: Request<v1::RegisterStorageRequest>) -> Result<Response<v1::Change>, Status> {
        let tried = async |active: Arc<ActiveMember>, request: v1::RegisterStorageRequest| {
            probed(Arc::clone(&active), request.clone()).await?;
            lun_trial::before(&active, &request).await?;
            let tries_new_storage = request.probe;
            tunnel_trial::before(&active, request, tries_new_storage).await
        };
        self.0.mutate_if(call, methods::storage::REGISTER, change, tried).await
    }

    async fn remove(&self, call: Request<v1::RemoveStorageRequest>) -> Result<Response<v1::Change>, Status> {
        // Other storages may use the subnets that this one names.
        let tried = async |active: Arc<ActiveMember>, request| tunnel_trial::before(&active, request, false).await;
        self.0.mutate_if(call, methods::storage::REMOVE, change, tried).await
    }

    async fn update(&self, call: Request<v1::UpdateStorageRequest>) -> Result<Response<v1::Change>, Status> {
        let tried = async |active: Arc<ActiveMember>, request| tunnel_trial::before(&active, request, false).await;
        self.0.mutate_if(call, methods::storage::UPDATE, change, tried).await
    }

    async fn verify(&self, call: Request<v1::VerifyCopiesRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::storage::VERIFY, change).await
    }

    async fn repair(&self, call: Request<v1::RepairCopiesRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::storage::REPAIR, change).await
    }

    async fn take_copies(&self, call: Request<v1::TakeCopiesRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::storage::TAKE_COPIES, change).await
    }

    async fn promote(&self, call: Request<v1::PromoteCopyRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::storage::PROMOTE, change).await
    }

    async fn get(&self, call: Request<v1::GetStorageRequest>) -> Result<Response<v1::GetStorageReply>, Status> {
        self.0
            .look(call, methods::storage::GET, |active, state, asked| {
                let storage = request::storage(state, "storage", &asked.storage)?;
                let findings = view::storage_findings(state, &storage.name);
                let checks = checks(validation::shared_storage(state, storage));
                let mirrors = state.mirrors().filter(|mirror| mirror.storage == storage.name);
                let sight = sight(&active.handle);
                let mirrors = mirrors.map(|mirror| view::mirror(state, mirror, &|node| sight(node).suspect)).collect();
                let lun = state.lun(&storage.name).map(|lun| view::lun(state, lun));
                let storage = v1::Storage { findings, checks, mirrors, lun, ..view::storage(state, storage) };
                Ok(v1::GetStorageReply { storage: Some(storage), revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn list(&self, call: Request<v1::ListStoragesRequest>) -> Result<Response<v1::ListStoragesReply>, Status> {
        self.0
            .look(call, methods::storage::LIST, |_, state, asked| {
                let page = Page::of(asked.page.as_ref(), "storages")?;
                let after = |name: &str| page.after.as_deref().is_none_or(|after| name > after);
                let found = state.storages().filter(|storage| after(storage.name.as_str()));
                let (storages, page) = page.fill(found.map(|it| (&it.name, view::storage(state, it))));
                Ok(v1::ListStoragesReply { storages, page, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn leftovers(&self, call: Request<v1::LeftoversRequest>) -> Result<Response<v1::LeftoversReply>, Status> {
        leftovers::list(&self.0, call).await
    }

    async fn discard(&self, call: Request<v1::DiscardRequest>) -> Result<Response<v1::DiscardReply>, Status> {
        leftovers::discard(&self.0, call).await
    }
}

/// Lets the nodes try the new storage if the request asks for that. Errs if every node that answers refuses it. Nodes
/// that are away, too old or hanging do not count.
async fn probed(active: Arc<ActiveMember>, request: v1::RegisterStorageRequest) -> Result<(), Problem> {
    let view = active.handle.view();
    let Some(state) = view.state.as_ref().filter(|_| request.probe) else { return Ok(()) };
    // Do not ask the nodes about a request that would be refused anyway.
    if manifests::tried(&mut state.clone(), request.clone()).is_err() {
        return Ok(());
    }
    let Ok(Command::RegisterStorage { name, kind } | Command::ConfigureStorage { name, kind: Some(kind), .. }) =
        request.command(state)
    else {
        return Ok(());
    };
    let storage = Storage::new(name, kind, Revision(0));
    let up = state.nodes().filter(|node| node.up().is_some());
    let mut tries: FuturesUnordered<_> =
        up.map(async |node| (node.name.clone(), fault_on(&active, node, &storage).await)).collect();
    let mut faults = BTreeMap::new();
    while let Some((node, fault)) = tries.next().await {
        match fault {
            Some(fault) if !fault.is_empty() => drop(faults.insert(node, fault)),
            _ => return Ok(()),
        }
    }
    if faults.is_empty() {
        Ok(())
    } else {
        Err(unusable(if storage.kind.has_devices() { storage.name.as_str() } else { storage.kind.folder() }, &faults))
    }
}

/// Error for a storage that no node can use. `faults` has at least one entry.
fn unusable(path: &str, faults: &BTreeMap<Name, String>) -> Problem {
    let mut said: Vec<String> =
        faults.iter().take(FAULTS_SAID).map(|(node, fault)| format!("{node}: {fault}")).collect();
    if faults.len() > said.len() {
        said.push(format!("and {} more", faults.len() - said.len()));
    }
    let text = format!("no node can use {path}: {}", said.join("; "));
    Problem::new(Code::FailedPrecondition, "storage-unusable", text)
        .at("storage")
        .hint("fix that first, or register it unchecked with `quoratectl storage register`")
}

/// Returns why `node` cannot use the storage: empty if it can, `None` if it did not answer.
pub(super) async fn fault_on(active: &ActiveMember, node: &Node, storage: &Storage) -> Option<String> {
    let tried = async {
        let mut awaited = tasks::ask_one(active, node, agent_task::What::TryStorage(storage.into())).await.ok()?;
        match awaited.next().await {
            Some(Report::Tried(tried)) => Some(tried.fault),
            _ => None,
        }
    };
    timeout(TRIED_WITHIN, tried).await.ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_a_few_nodes_however_many_there_are() {
        let name = |at: u64| Name::new(&format!("n-{at}")).expect("a good name");
        let faults = |count| (1..=count).map(|at| (name(at), "its path is no folder".to_owned())).collect();
        let said = |count| unusable("/srv", &faults(count)).message.to_string();
        assert!(said(1).contains("no node can use /srv: n-1: its path is no folder") && !said(3).contains("more"));
        assert!(said(400).contains("and 397 more") && said(400).len() < 300, "{}", said(400));
    }
}
