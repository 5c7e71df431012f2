//! Backup targets, and their metrics.

use std::sync::Arc;

use cluster::command::BackupCommand;
use cluster::query::backups::{is_overdue, knows_records, subjects};
use cluster::{Command, Repository, State};
use futures_util::future::join_all;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::convert::request::{self, Mutation as _};
use proto::convert::view::backups as view;
use proto::v1::backup_target_service_server::BackupTargetService;
use proto::wire::backup_task::What;
use proto::{Problem, methods, v1, wire};
use tonic::{Request, Response, Status};

use super::change;
use crate::clock;
use crate::leader::backups::repository::{ask_any, open_on};
use crate::member::ActiveMember;
use crate::rpc::error;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct BackupTargets(pub Gateway);

#[tonic::async_trait]
impl BackupTargetService for BackupTargets {
    async fn apply(&self, call: Request<v1::ApplyBackupTargetRequest>) -> Answer<v1::Change> {
        self.0.mutate_if(call, methods::backup_target::APPLY, change, open).await
    }

    async fn remove(&self, call: Request<v1::RemoveBackupTargetRequest>) -> Answer<v1::Change> {
        self.0.mutate_if(call, methods::backup_target::REMOVE, change, drop_caches).await
    }

    async fn list(&self, call: Request<v1::ListBackupTargetsRequest>) -> Answer<v1::ListBackupTargetsReply> {
        self.0
            .look(call, methods::backup_target::LIST, |_, state, _| {
                let targets = state
                    .backups()
                    .targets
                    .values()
                    .map(|it| view::target(state, it, clock::cluster_time(state)))
                    .collect();
                Ok(v1::ListBackupTargetsReply { targets, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn check(&self, call: Request<v1::CheckBackupTargetRequest>) -> Answer<v1::CheckBackupTargetReply> {
        let check = async |active: Arc<ActiveMember>, asked: v1::CheckBackupTargetRequest| {
            let state = active.handle.read().await?;
            let target = request::backup_target(&state, &asked.target).map_err(Problem::from)?;
            let nodes: Vec<_> = state.nodes().filter(|node| node.up().is_some()).collect();
            let opened = join_all(nodes.iter().map(|node| open_on(&active, node, &target.repository))).await;
            // The nodes have left for another leader, which repeats the check.
            if opened.iter().any(Result::is_err) && !active.handle.view().leads {
                return Err(Failure::Moved);
            }
            let finding = |(node, opened): (&Arc<cluster::Node>, Result<wire::BackupTaskDone, String>)| {
                let node = node.name.to_string();
                let fault = opened.as_ref().err().cloned();
                v1::BackupTargetFinding {
                    node,
                    fault: fault.unwrap_or_default(),
                    restic_version: opened.unwrap_or_default().version,
                }
            };
            Ok(v1::CheckBackupTargetReply { findings: nodes.into_iter().zip(opened).map(finding).collect() })
        };
        self.0
            .on_leader(CallContext::of(&call), methods::backup_target::CHECK, Repeat::Reads, call.into_inner(), check)
            .await
    }

    async fn get_password(&self, call: Request<v1::GetBackupPasswordRequest>) -> Answer<v1::GetBackupPasswordReply> {
        let read = async |active: Arc<ActiveMember>, asked: v1::GetBackupPasswordRequest| {
            let state = active.handle.read().await?;
            let target = request::backup_target(&state, &asked.target).map_err(Problem::from)?;
            crate::rpc::audit::record(&active, None, &format!("password of backup target {}", target.name)).await?;
            Ok(v1::GetBackupPasswordReply { password: target.repository.password.to_string() })
        };
        self.0
            .on_leader(
                CallContext::of(&call),
                methods::backup_target::GET_PASSWORD,
                Repeat::Reads,
                call.into_inner(),
                read,
            )
            .await
    }
}

/// Has a node open the repository if its secrets are new, and create it for a new target.
async fn open(active: Arc<ActiveMember>, asked: v1::ApplyBackupTargetRequest) -> Result<(), Problem> {
    let state = active.handle.read().await.map_err(|refusal| error::failed(&refusal, None))?;
    // No repository is created for a request that would be refused.
    active.handle.levels().ensure(&state, proto::level::BACKUPS).map_err(|refusal| error::failed(&refusal, None))?;
    super::manifests::tried(&mut state.clone(), asked.clone())?;
    let Command::Backup(BackupCommand::SetTarget { name, repository, .. }) = asked.command(&state)? else {
        return Ok(());
    };
    let has_same_secrets =
        |old: &Repository| *repository == Repository { is_read_only: repository.is_read_only, ..old.clone() };
    let creates = |old: Option<_>| old.is_none() && !repository.is_read_only;
    match state.backups().targets.get(&name) {
        Some(old) if has_same_secrets(&old.repository) => Ok(()),
        old => ask_any(&active, &state, &repository, What::Open(creates(old))).await.map(drop),
    }
}

/// Tells the nodes to remove their caches of the repository. One that misses this removes its cache later.
async fn drop_caches(active: Arc<ActiveMember>, asked: v1::RemoveBackupTargetRequest) -> Result<(), Problem> {
    let state = active.handle.read().await.map_err(|refusal| error::failed(&refusal, None))?;
    super::manifests::tried(&mut state.clone(), asked.clone())?;
    let Ok(target) = request::backup_target(&state, &asked.target) else { return Ok(()) };
    let task =
        wire::BackupTask { what: Some(What::DropCache(target.repository.address.to_string())), ..Default::default() };
    for node in state.nodes().filter(|node| knows_records(&state, node.id)) {
        let _ = active.sessions.send_task(node.id, wire::agent_task::What::Backup(task.clone()));
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfSubject {
    target: String,
    kind: &'static str,
    name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfTarget {
    target: String,
}

/// Name, help and value of a metric.
type Metric = (&'static str, &'static str, fn(&State, &cluster::Coverage, bool) -> u64);

const METRICS: [Metric; 6] = [
    ("backup_last_good_timestamp_seconds", "when the last good backup began; 0 if there is none", |state, it, _| {
        it.good.as_ref().map_or(0, |good| state.date(good.at).0 / 1_000)
    }),
    ("backup_overdue", "1 while the last good backup is older than the schedule allows", |_, _, is_overdue| {
        is_overdue.into()
    }),
    ("backup_failures", "backups that have failed since the last good one", |_, it, _| it.failures.into()),
    ("backup_size_bytes", "size of the files in the last good backup", |_, it, _| {
        it.good.as_ref().map_or(0, |good| good.bytes)
    }),
    ("backup_smeared", "1 if the last good backup is not crash-consistent", |_, it, _| {
        it.good.as_ref().is_some_and(|good| good.is_smeared).into()
    }),
    ("backup_verify_failed", "1 if the last verification has failed", |_, it, _| (!it.verify_fault.is_empty()).into()),
];

pub(crate) fn register(registry: &mut Registry, state: &State) {
    let families = METRICS.map(|_| Family::<OfSubject, Gauge>::default());
    let (faults, now) = (Family::<OfTarget, Gauge>::default(), clock::cluster_time(state));
    for target in state.backups().targets.values() {
        faults
            .get_or_create(&OfTarget { target: target.name.to_string() })
            .set((!target.maintenance.fault.is_empty()).into());
        for (subject, coverage) in subjects(state).filter_map(|it| Some((it, state.coverage(&target.name, it)?))) {
            let (kind, name) = (view::kind_tag(view::kind_of(subject)), view::name_of(state, subject));
            let (labels, is_overdue) =
                (OfSubject { target: target.name.to_string(), kind, name }, is_overdue(state, target, subject, now));
            for (family, (_, _, value)) in families.iter().zip(METRICS) {
                family.get_or_create(&labels).set(value(state, coverage, is_overdue) as i64);
            }
        }
    }
    for (family, (name, help, _)) in families.into_iter().zip(METRICS) {
        registry.register(name, help, family);
    }
    registry.register("backup_upkeep_failed", "1 if the maintenance of a target (prune, check) has failed", faults);
}
