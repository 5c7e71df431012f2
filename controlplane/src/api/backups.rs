//! Backups, runs, and the adoption of what another cluster has left.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup_history::choice::{Living, PresentDisk};
use backup_history::{Histories, Series, tags, unreadable_note};
use cluster::query::backups::subjects;
use cluster::{AccountRole, BackupTarget, Desired, State, Subject};
use futures_util::future::OptionFuture;
use prost::Message as _;
use proto::convert::request;
use proto::convert::view::backups as view;
use proto::v1::backup_service_server::BackupService;
use proto::wire::{self, backup_task};
use proto::{Problem, methods, v1};
use tonic::{Code, Request, Response, Status};

use super::change;
use super::containers::created;
use crate::leader::backups::repository::ask_any;
use crate::member::ActiveMember;
use crate::rpc::auth::has_role;
use crate::rpc::error;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Failure, Gateway, Repeat};
use crate::rpc::pagination::Page;
use crate::{acting, clock};

/// Maximum length of a path, as for the kernel.
const PATH_MAX: usize = 4_095;

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct Backups(pub Gateway);

#[tonic::async_trait]
impl BackupService for Backups {
    async fn start(&self, call: Request<v1::StartBackupRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::START, change).await
    }

    async fn verify(&self, call: Request<v1::VerifyBackupRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::VERIFY, change).await
    }

    async fn status(&self, call: Request<v1::BackupStatusRequest>) -> Answer<v1::BackupStatusReply> {
        self.0.look(call, methods::backup::STATUS, |_, state, asked| status(state, asked)).await
    }

    async fn list(&self, call: Request<v1::ListBackupsRequest>) -> Answer<v1::ListBackupsReply> {
        self.0.on_leader(CallContext::of(&call), methods::backup::LIST, Repeat::Reads, call.into_inner(), list).await
    }

    async fn get(&self, call: Request<v1::GetBackupRequest>) -> Answer<v1::GetBackupReply> {
        self.0.on_leader(CallContext::of(&call), methods::backup::GET, Repeat::Reads, call.into_inner(), get).await
    }

    async fn list_files(&self, call: Request<v1::ListBackupFilesRequest>) -> Answer<v1::ListBackupFilesReply> {
        let (context, path) = (CallContext::of(&call), methods::backup::LIST_FILES);
        self.0.on_leader(context, path, Repeat::Reads, call.into_inner(), files).await
    }

    async fn pin(&self, call: Request<v1::PinBackupRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::PIN, change).await
    }

    async fn unpin(&self, call: Request<v1::UnpinBackupRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::UNPIN, change).await
    }

    async fn restore(&self, call: Request<v1::RestoreBackupRequest>) -> Answer<v1::CreateContainerReply> {
        self.0.mutate(call, methods::backup::RESTORE, created).await
    }

    async fn restore_files(&self, call: Request<v1::RestoreFilesRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::RESTORE_FILES, change).await
    }

    async fn fill_disk(&self, call: Request<v1::FillDiskRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::FILL_DISK, change).await
    }

    async fn forget(&self, call: Request<v1::ForgetBackupsRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::FORGET, change).await
    }

    async fn list_runs(&self, call: Request<v1::ListRunsRequest>) -> Answer<v1::ListRunsReply> {
        self.0
            .on_leader(CallContext::of(&call), methods::backup::LIST_RUNS, Repeat::Reads, call.into_inner(), runs)
            .await
    }

    async fn cancel_run(&self, call: Request<v1::CancelRunRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::backup::CANCEL_RUN, change).await
    }

    async fn find_orphans(&self, call: Request<v1::FindOrphansRequest>) -> Answer<v1::FindOrphansReply> {
        self.0
            .on_leader(
                CallContext::of(&call),
                methods::backup::FIND_ORPHANS,
                Repeat::Harmless,
                call.into_inner(),
                super::orphans::find,
            )
            .await
    }

    async fn adopt(&self, call: Request<v1::AdoptRequest>) -> Answer<v1::CreateContainerReply> {
        self.0.mutate(call, methods::backup::ADOPT, created).await
    }
}

fn status(state: &State, asked: &v1::BackupStatusRequest) -> Result<v1::BackupStatusReply, Problem> {
    let page = Page::of(asked.page.as_ref(), "backup status")?;
    let only = (!asked.target.is_empty()).then(|| request::backup_target(state, &asked.target)).transpose()?;
    let scheduled: BTreeSet<Subject> = subjects(state).collect();
    let all: BTreeSet<Subject> = match asked.container.as_str() {
        "" => {
            let containers = state.containers().filter(|it| it.desired != Desired::Deleted && !it.spec.backup.is_drill);
            containers.map(|it| Subject::Container(it.id)).chain(scheduled.iter().copied()).collect()
        }
        text => [Subject::Container(request::container(state, "container", text)?.id)].into(),
    };
    // Keys sort as the subjects do.
    let key = |target: &cluster::Name, subject| match subject {
        Subject::Container(id) => format!("{target} a{:020}", id.0),
        Subject::Disk(id) => format!("{target} b{:020}", id.0),
        Subject::Cluster => format!("{target} c"),
    };
    let targets = state.backups().targets.values().filter(|it| only.is_none_or(|only| only.name == it.name));
    let found =
        targets.flat_map(|target| all.iter().map(move |subject| (key(&target.name, *subject), target, *subject)));
    let found = found.filter(|it| page.after.as_ref().is_none_or(|after| it.0 > *after));
    let (coverage, page) = page.fill(found.map(|(key, target, it)| {
        (key, view::coverage(state, target, it, !scheduled.contains(&it), clock::cluster_time(state)))
    }));
    Ok(v1::BackupStatusReply { coverage, page, revision: state.revision().0, no_majority: None })
}

async fn runs(active: Arc<ActiveMember>, asked: v1::ListRunsRequest) -> Result<v1::ListRunsReply, Failure> {
    let (page, state) = (Page::of(asked.page.as_ref(), "runs")?, active.handle.read().await?);
    let after = page.after.as_ref().and_then(|after| after.parse().ok()).unwrap_or(0);
    let ended = state.backups().history.values().filter(|_| !asked.open);
    let fits = |run: &&Arc<cluster::Run>| run.number > after && [0, run.asked.0].contains(&asked.asked_revision);
    let mut found: Vec<_> = ended.chain(state.backups().runs.values()).filter(fits).collect();
    found.sort_by_key(|run| run.number);
    let shown = |run| active.runs.complete(&active.hindrances, view::run(&state, run));
    let (runs, page) = page.fill(found.into_iter().map(|run| (run.number, shown(run))));
    Ok(v1::ListRunsReply { runs, page, revision: state.revision().0 })
}

/// Returns the backups that fit `filter`, newest first.
async fn listed(
    active: &ActiveMember,
    (state, target): (&State, &BackupTarget),
    filter: wire::BackupFilter,
) -> Result<v1::ListBackupsReply, Problem> {
    let until = filter.until_unix_ms;
    let done = ask_any(active, state, &target.repository, backup_task::What::List(filter)).await?;
    if until != 0 && done.backups.iter().any(|it| it.at_unix_ms > until) {
        let text = "the agents are too old to choose a backup by its time";
        return Err(Problem::new(Code::FailedPrecondition, "no-node", text).hint("upgrade them, or give --backup ID"));
    }
    let backups = done.backups.into_iter().map(tags::read).collect();
    Ok(v1::ListBackupsReply { backups, more: done.more, unreadable: done.unreadable })
}

fn until(at_unix_ms: i64) -> Result<u64, Problem> {
    u64::try_from(at_unix_ms).map_err(|_| Problem::invalid("at_unix_ms", "is before 1970"))
}

async fn files(
    active: Arc<ActiveMember>,
    asked: v1::ListBackupFilesRequest,
) -> Result<v1::ListBackupFilesReply, Failure> {
    let v1::ListBackupFilesRequest { page, target, backup, path, disk } = asked;
    let page = Page::of(page.as_ref(), &format!("files {backup} {disk} {path}"))?;
    let state = active.handle.read().await?;
    let target = request::backup_target(&state, &target).map_err(Problem::from)?;
    cluster::apply::check_backup_id(&backup).map_err(|refusal| error::rejected(&refusal, None))?;
    if !path.is_empty() && !path.starts_with('/') || path.len() > PATH_MAX {
        return Err(
            Problem::invalid("path", format!("must begin with a slash, and have at most {PATH_MAX} bytes")).into()
        );
    }
    let (after, limit) = (page.after.clone().unwrap_or_default(), page.size as u32 + 1);
    let order = backup_task::What::ListFiles(wire::ListFiles { backup, path, disk, after, limit });
    let done = ask_any(&active, &state, &target.repository, order).await?;
    let mut reply = v1::ListBackupFilesReply::decode(done.files).unwrap_or_default();
    (reply.files, reply.page) = page.fill(reply.files.into_iter().map(|file| (file.name.clone(), file)));
    Ok(reply)
}

async fn list(active: Arc<ActiveMember>, asked: v1::ListBackupsRequest) -> Result<v1::ListBackupsReply, Failure> {
    let state = active.handle.read().await?;
    let target = request::backup_target(&state, &asked.target).map_err(Problem::from)?;
    let living = Living::of(&state, target);
    let filter = wire::BackupFilter {
        tags: Vec::from_iter((!asked.cluster_id.is_empty()).then(|| format!("{}{}", tags::CLUSTER, asked.cluster_id))),
        series: living.series(v1::BackupKind::Container, &asked.name).iter().map(Series::origin).collect(),
        host: asked.name,
        has_disks: true,
        is_latest: asked.latest,
        until_unix_ms: until(asked.at_unix_ms)?,
        ..Default::default()
    };
    let v1::ListBackupsReply { backups, more, unreadable } = listed(&active, (&state, target), filter).await?;
    let newest = Histories::of(&backups).newest_ids();
    let wanted = backups.iter().filter(|it| !asked.latest || newest.contains(it.id.as_str()));
    Ok(v1::ListBackupsReply { backups: wanted.map(|it| living.named(it.clone())).collect(), more, unreadable })
}

async fn get(active: Arc<ActiveMember>, asked: v1::GetBackupRequest) -> Result<v1::GetBackupReply, Failure> {
    let state = active.handle.read().await?;
    let target = request::backup_target(&state, &asked.target).map_err(Problem::from)?;
    let admin = acting::actor().map_or(Ok(()), |actor| has_role(&actor, AccountRole::Admin));
    if asked.with_secrets {
        admin.clone()?;
    }
    let living = Living::of(&state, target);
    let (mut done, notes) = match asked.backup.as_str() {
        "" => read_newest(&active, (&state, target), &living, &asked).await?,
        id => {
            cluster::apply::check_backup_id(id).map_err(|refusal| error::rejected(&refusal, None))?;
            (read(&active, (&state, target), id).await?, Vec::new())
        }
    };
    let backup = living.named(done.backups.pop().map(tags::read).unwrap_or_default());
    if !asked.backup.is_empty() {
        living.ensure_fits(&backup, asked.kind(), &asked.name)?;
    }
    let mut definition = v1::SavedDefinition::decode(done.definition).ok();
    if let Some(cluster) = definition.as_mut().and_then(|it| it.cluster.as_mut()).filter(|_| !asked.with_secrets) {
        cluster.notification_targets.iter_mut().for_each(|it| it.channel = None);
        cluster.accounts.retain(|_| admin.is_ok());
    }
    let foreign = backup.cluster_id != state.cluster().to_string();
    let is_named_container = backup.kind() == v1::BackupKind::Container && !asked.name.is_empty();
    let replaced_disks = match definition.as_ref().filter(|_| is_named_container) {
        Some(saved) => replaced_disks(&active, (&state, target), &living, (&backup.id, saved)).await,
        None => Vec::new(),
    };
    let (backup, target) = (Some(backup), target.name.to_string());
    Ok(v1::GetBackupReply { backup, definition, target, foreign, notes, replaced_disks })
}

/// Returns the disks in a backup whose names belong to other disks now. One of unknown origin counts as another.
async fn replaced_disks(
    active: &ActiveMember,
    place: (&State, &BackupTarget),
    living: &Living<'_>,
    (backup, saved): (&str, &v1::SavedDefinition),
) -> Vec<String> {
    let mut replaced = Vec::new();
    for (name, id) in &saved.disk_ids {
        let fits = match living.present_disk(saved, name) {
            PresentDisk::Fits => true,
            PresentDisk::FilledBy(origin) if backup.starts_with(origin) => true,
            PresentDisk::FilledBy(origin) => {
                let origin = read(active, place, origin).await.ok();
                let origin = origin.and_then(|it| v1::SavedDefinition::decode(it.definition).ok());
                origin.is_some_and(|it| it.cluster_id == saved.cluster_id && it.disk_ids.get(name) == Some(id))
            }
            PresentDisk::Namesake => false,
        };
        replaced.extend((!fits).then(|| name.clone()));
    }
    replaced
}

async fn read(
    active: &ActiveMember,
    (state, target): (&State, &BackupTarget),
    id: &str,
) -> Result<wire::BackupTaskDone, Problem> {
    let filter = wire::BackupFilter { id: id.to_owned(), ..Default::default() };
    ask_any(active, state, &target.repository, backup_task::What::Read(filter)).await
}

/// Returns the backup that a request without an id stands for, and notes about others.
async fn read_newest(
    active: &ActiveMember,
    (state, target): (&State, &BackupTarget),
    living: &Living<'_>,
    asked: &v1::GetBackupRequest,
) -> Result<(wire::BackupTaskDone, Vec<String>), Problem> {
    let kind = Some(asked.kind()).filter(|it| *it != v1::BackupKind::Unspecified).unwrap_or(v1::BackupKind::Container);
    let until_unix_ms = until(asked.at_unix_ms)?;
    let mut filter = wire::BackupFilter { is_latest: true, until_unix_ms, ..Default::default() };
    match (kind, asked.name.as_str()) {
        (v1::BackupKind::Cluster, _) => filter.tags.push(view::kind_tag(kind).to_owned()),
        (_, "") => return Err(Problem::invalid("name", "is required without the id of a backup")),
        (v1::BackupKind::Disk, name) => filter.tags.push(format!("{}{name}", tags::DISK)),
        (_, name) => {
            filter.series = living.series(kind, name).iter().map(Series::origin).collect();
            name.clone_into(&mut filter.host);
        }
    }
    // Each start of restic takes half a second, so the likely backup is read beside the list.
    let likely = living.good(kind, &asked.name).filter(|_| until_unix_ms == 0);
    let early = OptionFuture::from(likely.map(|it| read(active, (state, target), &it.id)));
    let (early, all) = tokio::join!(early, listed(active, (state, target), filter));
    let all = all?;
    let unreadable = unreadable_note(&all.unreadable);
    let mut chosen = living.choose(&all.backups, kind, &asked.name).map_err(|mut problem| {
        if let Some(note) = &unreadable {
            problem.message = format!("{}; {note}", problem.message).into();
        }
        if until_unix_ms != 0 && problem.code == Code::NotFound {
            problem.message = format!("{} from that time or before", problem.message).into();
        }
        problem
    })?;
    if !asked.even_if_flawed {
        backup_history::choice::ensure_sound(chosen.backup)?;
    }
    // The last good backup is no news to somebody who asks for an older one.
    let is_too_late = |good: &cluster::Backup| until_unix_ms != 0 && state.date(good.at).0 > until_unix_ms;
    match chosen.last_good.take().filter(|_| !living.good(kind, &asked.name).is_some_and(is_too_late)) {
        Some(doubt) if !asked.even_if_flawed => {
            chosen.ensure_newest(&all.unreadable)?;
            return Err(Problem::new(Code::FailedPrecondition, "ambiguous", doubt).hint("choose one with --backup ID"));
        }
        doubt => chosen.notes.extend(doubt),
    }
    if let Some(early) = early.filter(|_| likely.is_some_and(|it| *it.id == chosen.backup.id)) {
        chosen.notes.extend(unreadable.map(|note| format!("{note}, so a newer backup may be lost")));
        return Ok((early?, chosen.notes));
    }
    chosen.ensure_newest(&all.unreadable)?;
    Ok((read(active, (state, target), &chosen.backup.id).await?, chosen.notes))
}
