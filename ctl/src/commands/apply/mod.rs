//! `apply` and `delete`: manifests. Shows the differences, then changes one object after another. Changes
//! nothing while any object would be refused; applying the manifest again continues after a failure.

mod containers;
mod get;
mod selection;

use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, Result};
use clap::Args;
use futures_util::{StreamExt, stream};
use prost::Message;
use proto::{Problem, v1};
use tonic::Code;

pub use self::containers::ensure_new;
pub use self::get::{Get, current, get};
use crate::client::Failure;
use crate::commands::network;
use crate::errors::{CliError, Exited};
use crate::manifest::{self, Object, What};
use crate::output::{self, Format, count};
use crate::progress::{Progress, SOON};
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus};

/// Maximum number of objects in one request for a plan; the server allows 1000, and 1 MiB.
const AT_ONCE: usize = 500;
const BYTES_AT_ONCE: usize = 512 << 10;
/// Maximum number of changes under way at the same time: enough to keep the leader's disk busy.
const UNDER_WAY: usize = 64;
/// Maximum number of objects that are listed by name for each kind of change.
const NAMED: usize = 20;

/// Exit code of `--exit-code`.
const DIFFERS: i32 = 7;

#[derive(Args)]
pub struct Files {
    /// File, directory (its .yaml, .yml and .json files) or - for standard input; may be repeated
    #[arg(short = 'f', long = "file", value_name = "PATH", required = true)]
    files: Vec<PathBuf>,
    /// Print what would be done, without doing it
    #[arg(long, alias = "plan")]
    dry_run: bool,
}

#[derive(Args)]
#[command(after_help = "Example: quoratectl apply -f site.yaml --dry-run")]
pub struct Apply {
    #[command(flatten)]
    files: Files,
    /// Restart running containers where a change needs it [default: the change takes effect at their next start]
    #[arg(long, alias = "now")]
    restart: bool,
    /// Allow other templates for containers that have run; they lose every file that they have never changed
    #[arg(long)]
    change_template: bool,
    /// Create new containers without starting them; existing ones are not stopped
    #[arg(long)]
    stopped: bool,
    /// Wait until the containers that should run are running, and pass their health checks
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Exit with code 7 if the cluster differs from the manifest; with --dry-run that is a check for drift
    #[arg(long)]
    exit_code: bool,
}

#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    wait: Wait,
}

pub async fn apply(session: &Session, asked: Apply) -> Result<()> {
    // Uses up `--request-id`: a repetition plans anew, so its first change may be about another object.
    session.client.request_id();
    let mut objects = manifest::load(&asked.files.files)?;
    containers::name_templates(session, &mut objects).await?;
    containers::fetch_templates(session, &mut objects, asked.files.dry_run).await?;
    let desired = if asked.stopped { v1::DesiredState::Stopped } else { v1::DesiredState::Running } as i32;
    let (restart, change_template) = (asked.restart, asked.change_template);
    let whole = v1::PlanManifestRequest { restart, change_template, desired, ..v1::PlanManifestRequest::default() };
    let v1::PlanManifestReply { mut changes, mut revision } = plan(session, &objects, whole).await?;
    refuse_unsound(&objects, &changes)?;
    let how = How { dry_run: asked.files.dry_run, restart: asked.restart };
    show(session, &objects, &changes, how);
    if !asked.files.dry_run {
        let differs = |place: usize, change: &v1::PlannedChange, layer: u8| {
            change.kind() != v1::ChangeKind::None && layer_of(&objects[place]) == layer
        };
        // Objects are created before those that use them.
        for layer in 0..3 {
            each(
                session.format,
                "applying",
                (&mut changes, &mut revision),
                |place, change| differs(place, change, layer),
                |place| {
                    let what = objects[place].what.clone();
                    async move {
                        match what {
                            What::Network(network) => network::replace(session, network).await,
                            What::Container(spec) => {
                                let spec = Some(spec);
                                let request = v1::ApplyContainerRequest {
                                    spec,
                                    desired,
                                    restart,
                                    change_template,
                                    ..Default::default()
                                };
                                session.client.ask(request).await.map(|reply| reply.revision)
                            }
                            what => make(session, what, desired, restart).await,
                        }
                    }
                },
            )
            .await;
        }
        if asked.restart {
            network::restart_affected(session, &changes).await?;
        }
    }
    let differs = changes.iter().any(|change| change.kind() != v1::ChangeKind::None);
    ended(session, &objects, v1::PlanManifestReply { changes, revision }, how)?;
    if asked.wait {
        containers::until_running(session, &objects).await?;
    }
    if asked.exit_code && differs { Err(Exited(DIFFERS).into()) } else { Ok(()) }
}

/// Applies one object, and returns the revision of that change.
pub(super) async fn make(session: &Session, what: What, desired: i32, restart: bool) -> Result<u64, Failure> {
    let request_id = String::new();
    match what {
        What::Storage(storage) => {
            let request = v1::RegisterStorageRequest { request_id, storage: Some(storage), ..Default::default() };
            // The nodes may have to try a tunnel.
            session.client.ask_slowly(request).await.map(|it| it.revision)
        }
        What::Template(template) => {
            let request = v1::RegisterTemplateRequest { request_id, template: Some(template) };
            session.client.ask(request).await.map(|it| it.revision)
        }
        What::Network(network) => {
            let request =
                v1::RegisterNetworkRequest { request_id, network: Some(network), replace: false, ..Default::default() };
            session.client.ask(request).await.map(|it| it.revision)
        }
        What::Folder(folder) => session
            .client
            .ask(v1::RegisterFolderRequest { request_id, folder: Some(folder) })
            .await
            .map(|it| it.revision),
        What::Group(spec) => session
            .client
            .ask(v1::ApplyGroupRequest { request_id, spec: Some(spec), ..Default::default() })
            .await
            .map(|it| it.revision),
        What::Service(service) => session
            .client
            .ask(v1::ApplyServiceRequest { request_id, service: Some(service), ..Default::default() })
            .await
            .map(|it| it.revision),
        What::Disk(disk) => session
            .client
            .ask(v1::ApplyDiskRequest { request_id, disk: Some(disk), ..Default::default() })
            .await
            .map(|it| it.revision),
        What::BackupTarget(target) => {
            let request = v1::ApplyBackupTargetRequest { request_id, target: Some(target), ..Default::default() };
            session.client.ask_slowly(request).await.map(|it| it.revision)
        }
        What::Node(v1::NodeSpec { role: 0, .. }) => Ok(0),
        What::Node(v1::NodeSpec { name: node, role }) => {
            session.client.ask(v1::SetNodeRoleRequest { request_id, node, role }).await.map(|it| it.revision)
        }
        What::Container(spec) => {
            let request =
                v1::ApplyContainerRequest { request_id, spec: Some(spec), desired, restart, ..Default::default() };
            session.client.ask(request).await.map(|it| it.revision)
        }
    }
}

pub async fn delete(session: &Session, asked: Delete) -> Result<()> {
    let objects = manifest::load(&asked.files.files)?;
    let waits = asked.wait.or(true);
    if !waits && !objects.iter().all(is_container) {
        let text = "--no-wait works with containers only, because other objects can be deleted only after the containers that use them";
        return Err(CliError::usage(text).into());
    }
    let whole = v1::PlanManifestRequest { delete: true, ..v1::PlanManifestRequest::default() };
    let v1::PlanManifestReply { mut changes, mut revision } = plan(session, &objects, whole).await?;
    refuse_unsound(&objects, &changes)?;
    let how = How { dry_run: asked.files.dry_run, restart: false };
    show(session, &objects, &changes, how);
    if !asked.files.dry_run {
        // By id, since another container may get the name meanwhile.
        let references: Vec<String> = changes.iter().map(reference).collect();
        let is_there = |change: &v1::PlannedChange| change.kind() != v1::ChangeKind::None;
        let containers = |place: usize, change: &v1::PlannedChange| is_container(&objects[place]) && is_there(change);
        each(session.format, "deleting", (&mut changes, &mut revision), containers, |place| {
            let request =
                v1::DeleteContainerRequest { container: references[place].clone(), request_id: String::new() };
            async {
                match session.client.ask(request).await {
                    Err(failure) if is_gone(&failure) => Ok(0),
                    answer => Ok(answer?.revision),
                }
            }
        })
        .await;
        if waits {
            let ordered = changes.iter().enumerate().filter(|(place, change)| containers(*place, change));
            let ordered = ordered.filter(|(_, change)| change.problem.is_none()).map(|(_, change)| reference(change));
            until_gone(session, ordered.collect()).await?;
        }
        for layer in [1, 0] {
            let others =
                |place: usize, change: &v1::PlannedChange| layer_of(&objects[place]) == layer && is_there(change);
            each(session.format, "deleting", (&mut changes, &mut revision), others, |place| {
                forget(session, &objects[place].what)
            })
            .await;
        }
    }
    ended(session, &objects, v1::PlanManifestReply { changes, revision }, how)
}

/// Deletes an object that is not a container. Returns the revision of that; 0 if it was gone already.
async fn forget(session: &Session, what: &What) -> Result<u64, Failure> {
    let (request_id, name) = (String::new(), what.name().to_owned());
    let answer = match what {
        What::Storage(_) => session.client.ask(v1::RemoveStorageRequest { request_id, storage: name }).await,
        What::Template(_) => {
            session.client.ask(v1::RemoveTemplateRequest { request_id, template: name, force: false }).await
        }
        What::Network(_) => session.client.ask(v1::RemoveNetworkRequest { request_id, network: name }).await,
        What::Folder(_) => session.client.ask(v1::RemoveFolderRequest { request_id, folder: name }).await,
        What::Group(_) => session.client.ask(v1::RemoveGroupRequest { request_id, group: name }).await,
        What::Service(_) => session.client.ask(v1::RemoveServiceRequest { request_id, service: name }).await,
        What::Disk(_) => session.client.ask(v1::RemoveDiskRequest { request_id, disk: name }).await,
        What::BackupTarget(_) => session.client.ask(v1::RemoveBackupTargetRequest { request_id, target: name }).await,
        // The plan has refused the manifest if such a node exists.
        What::Node(_) => return Ok(0),
        What::Container(_) => session.client.ask(v1::DeleteContainerRequest { request_id, container: name }).await,
    };
    match answer {
        Err(failure) if is_gone(&failure) => Ok(0),
        answer => Ok(answer?.revision),
    }
}

/// Objects use only those of lower layers.
fn layer_of(object: &Object) -> u8 {
    match object.what {
        What::Container(_) => 2,
        What::Service(_) | What::Disk(_) => 1,
        _ => 0,
    }
}

fn is_container(object: &Object) -> bool {
    matches!(object.what, What::Container(_))
}

/// Returns what would happen to each object, in their order. Every request contains the objects that containers use, so
/// that containers are checked as if those existed. `how` is the request without the manifest.
async fn plan(session: &Session, objects: &[Object], how: v1::PlanManifestRequest) -> Result<v1::PlanManifestReply> {
    let (used, mut left) = objects.split_at(objects.iter().take_while(|object| !is_container(object)).count());
    if used.len() > AT_ONCE {
        let text = format!(
            "the manifest has {} objects that are not containers, and at most {AT_ONCE} are allowed; split it into several",
            used.len()
        );
        return Err(CliError::usage(text).into());
    }
    let (mut changes, mut revision) = (Vec::new(), 0);
    while !left.is_empty() || changes.len() < used.len() {
        let mut bytes = 0;
        let fits = |object: &&Object| {
            bytes += manifest::message([*object]).encoded_len();
            bytes <= BYTES_AT_ONCE
        };
        // A single object that is too large is sent too, and the cluster refuses it.
        let fit = left.iter().take(AT_ONCE).take_while(fits).count().max(1).min(left.len());
        let (now, later) = left.split_at(fit);
        let part = Some(manifest::message(used.iter().chain(now)));
        let request = v1::PlanManifestRequest { manifest: part, ..how.clone() };
        let reply = session.client.ask(request).await.context("compare with the cluster")?;
        let answered = reply.changes.into_iter().map(Some).chain(std::iter::repeat(None));
        let known = if changes.is_empty() { 0 } else { used.len() };
        changes.extend(used.iter().chain(now).zip(answered).skip(known).map(|(object, change)| {
            let name = object.what.name().to_owned();
            v1::PlannedChange { name, ..change.unwrap_or_default() }
        }));
        (left, revision) = (later, reply.revision);
    }
    Ok(v1::PlanManifestReply { changes, revision })
}

/// Errs if any object would be refused, and names all of these with their places.
fn refuse_unsound(objects: &[Object], changes: &[v1::PlannedChange]) -> Result<()> {
    let refused = changes.iter().zip(objects).filter_map(|(change, object)| {
        let problem = change.problem.as_ref()?;
        let field = problem.field.strip_prefix(&format!("{}.", change.object)).unwrap_or_default();
        let field = manifest::as_written(object.what.message(), field);
        let at = [&object.place, &change.name, &field].map(Clone::clone);
        let said = at.into_iter().chain([problem.message.clone()]).filter(|text| !text.is_empty());
        Some(said.collect::<Vec<_>>().join(": "))
    });
    let refused: Vec<String> = refused.collect();
    if refused.is_empty() {
        return Ok(());
    }
    let more = refused.len().saturating_sub(NAMED);
    let more = if more > 0 { format!("\nand {more} more") } else { String::new() };
    let text = format!(
        "nothing was changed, because {} of {} objects would be refused:\n{}{more}",
        refused.len(),
        changes.len(),
        refused[..refused.len().min(NAMED)].join("\n")
    );
    Err(CliError::refused(text, "correct these, and apply the manifest again").into())
}

/// Runs `work` for every change that is `wanted`, many at a time, and records the problems and the highest revision.
/// Once no member answers any more, the rest is not tried.
async fn each<W: Future<Output = Result<u64, Failure>>>(
    format: Format,
    doing: &str,
    (changes, revision): (&mut [v1::PlannedChange], &mut u64),
    wanted: impl Fn(usize, &v1::PlannedChange) -> bool,
    work: impl Fn(usize) -> W,
) {
    let places: Vec<usize> = (0..changes.len()).filter(|place| wanted(*place, &changes[*place])).collect();
    if places.is_empty() {
        return;
    }
    let all = places.len();
    let (began, mut progress) = (Instant::now(), None);
    let nobody = AtomicBool::new(false);
    let one = |place| {
        let work = (!nobody.load(Ordering::Relaxed)).then(|| work(place));
        let nobody = &nobody;
        async move {
            let Some(work) = work else { return (place, Err(untried())) };
            let outcome = work.await;
            nobody.fetch_or(matches!(outcome, Err(Failure::Unreachable { .. })), Ordering::Relaxed);
            (place, outcome.map_err(|failure| v1::Problem::from(failure.problem().clone())))
        }
    };
    // In order, because the cluster remembers a limited number of results per session: a slow change must not fall
    // behind them.
    let mut results = stream::iter(places).map(one).buffered(UNDER_WAY);
    let (mut done, mut failed) = (0, 0);
    while let Some((place, outcome)) = results.next().await {
        done += 1;
        failed += usize::from(outcome.is_err());
        *revision = outcome.as_ref().map_or(*revision, |made| (*made).max(*revision));
        changes[place].problem = outcome.err();
        if began.elapsed() < SOON {
            continue;
        }
        let failed = if failed > 0 { format!(", {failed} failed") } else { String::new() };
        let now = format!("{doing}: {done} of {}{failed}", objects_of(all));
        let shown = progress.get_or_insert_with(|| Progress::new(format, &now));
        // Without a spinner, one line for each tenth is enough.
        if shown.overwrites() || done * 10 / all > (done - 1) * 10 / all {
            shown.say(&now);
        }
    }
}

fn untried() -> v1::Problem {
    Problem::new(Code::Unavailable, "untried", "was not tried, because no member answered for an earlier one").into()
}

/// Whether the object does not exist any more.
fn is_gone(failure: &Failure) -> bool {
    matches!(failure, Failure::Problem(Problem { code: Code::NotFound, .. }))
}

fn reference(change: &v1::PlannedChange) -> String {
    if change.id.is_empty() { change.name.clone() } else { format!("@{}", change.id) }
}

/// Waits until none of the containers exists any more.
async fn until_gone(session: &Session, mut left: Vec<String>) -> Result<()> {
    if left.is_empty() {
        return Ok(());
    }
    let awaited = Awaited {
        what: format!("waiting until {} deleted", if left.len() == 1 { "it is" } else { "they are" }),
        next: "`quoratectl container list` shows what is left".to_owned(),
        patience: PATIENCE,
        from: 1,
        // Only events about what blocks a container are of interest.
        about: v1::EventFilter { kinds: vec!["fencing-awaits-operator".to_owned()], ..v1::EventFilter::default() },
    };
    let look = async || {
        while let Some(from) = left.len().checked_sub(1).map(|last| last.saturating_sub(UNDER_WAY - 1)) {
            let asked = left.split_off(from);
            let looks = asked.into_iter().map(|container| async {
                let request = v1::GetContainerRequest { container: container.clone(), ..Default::default() };
                match session.client.ask(request).await {
                    Ok(_) => Ok(Some(container)),
                    Err(failure) if is_gone(&failure) => Ok(None),
                    Err(failure) => Err(failure),
                }
            });
            let found: Vec<Result<Option<String>, Failure>> = futures_util::future::join_all(looks).await;
            let there = found.into_iter().collect::<Result<Vec<_>, _>>()?;
            left.extend(there.into_iter().flatten());
            if left.len() > from {
                return Ok(WaitStatus::NotYet(format!("{} left", containers_of(left.len()))));
            }
        }
        Ok(WaitStatus::Reached(()))
    };
    session.until(awaited, look).await
}

#[derive(Clone, Copy)]
struct How {
    dry_run: bool,
    restart: bool,
}

/// Prints the differences, for people.
fn show(session: &Session, objects: &[Object], changes: &[v1::PlannedChange], how: How) {
    let text = differences(objects, changes, how);
    if !session.format.is_for_programs() && !text.is_empty() {
        output::emit(&output::escaped(&text));
    }
}

fn differences(objects: &[Object], changes: &[v1::PlannedChange], how: How) -> String {
    let mut lines = Vec::new();
    for (kind, mark) in [(v1::ChangeKind::Create, '+'), (v1::ChangeKind::Delete, '-')] {
        let of_kind = objects.iter().zip(changes).filter(|(_, change)| change.kind() == kind);
        let all: Vec<&Object> = of_kind.map(|(object, _)| object).collect();
        lines.extend(all.iter().take(NAMED).map(|object| format!("{mark} {}", called(object))));
        if let Some(more) = all.len().checked_sub(NAMED + 1) {
            lines.push(format!("{mark} and {} more", more + 1));
        }
    }
    let changed = objects.iter().zip(changes).filter(|(_, change)| change.kind() == v1::ChangeKind::Update);
    for (object, change) in changed {
        lines.push(format!("~ {}", called(object)));
        for v1::FieldChange { field, before, after, awaits_start } in &change.fields {
            let when = match awaits_start {
                false => "",
                true if how.restart => "  (by a restart)",
                true => "  (when it is next started)",
            };
            lines.push(format!("    {}{when}", manifest::difference(object.what.message(), field, before, after)));
        }
        lines.extend(change.affected.iter().map(|it| format!("    {}", network::affected(it, how.restart))));
    }
    lines.join("\n")
}

/// Prints what was done. Errs with the first problem if anything failed.
fn ended(session: &Session, objects: &[Object], reply: v1::PlanManifestReply, how: How) -> Result<()> {
    session.print("PlanManifestReply", &reply, || summary(objects, &reply.changes, how));
    let mut failed = reply.changes.iter().filter_map(|change| Some((change, change.problem.as_ref()?)));
    let Some((first, problem)) = failed.next() else { return Ok(()) };
    let (name, failed) = (first.name.clone(), 1 + failed.count());
    let problem = Problem::new(Code::from_i32(problem.code), problem.reason.as_str(), problem.message.as_str());
    let problem = problem.hint("the rest is done; repeat the command to try these again");
    let text = format!("{failed} of {} failed, the first is {name}", objects_of(objects.len()));
    Err(Failure::Problem(problem)).context(text)
}

fn summary(objects: &[Object], changes: &[v1::PlannedChange], how: How) -> String {
    if objects.is_empty() {
        return "the manifest has no objects".to_owned();
    }
    let of = |kind| changes.iter().filter(|change| change.problem.is_none() && change.kind() == kind).count();
    let would = if how.dry_run { "would be " } else { "" };
    let mut parts: Vec<String> = [
        (of(v1::ChangeKind::Create), "created"),
        (of(v1::ChangeKind::Update), "changed"),
        (of(v1::ChangeKind::Delete), "deleted"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0)
    .map(|(count, done)| format!("{count} {would}{done}"))
    .collect();
    let same = of(v1::ChangeKind::None);
    if same > 0 || parts.is_empty() {
        parts.push(format!("{same} as before"));
    }
    let failed = objects.iter().zip(changes).filter_map(|(object, change)| {
        let problem = change.problem.as_ref()?;
        Some(format!("! {}: {}", called(object), problem.message))
    });
    let failed: Vec<String> = failed.collect();
    if !failed.is_empty() {
        parts.push(format!("{} failed", failed.len()));
    }
    let waits = |change: &&v1::PlannedChange| !how.restart && change.fields.iter().any(|field| field.awaits_start);
    let waits = changes.iter().filter(waits).count();
    let later = if waits > 0 {
        let run = if waits == 1 { "runs unchanged until its" } else { "run unchanged until their" };
        format!("\n{} {run} next start; --restart does it now", containers_of(waits))
    } else {
        String::new()
    };
    let failed = failed.iter().take(NAMED).map(|line| format!("{line}\n")).collect::<String>();
    format!("{failed}{}{later}", parts.join(", "))
}

/// Returns `container web`.
fn called(object: &Object) -> String {
    format!("{} {}", object.what.kind(), object.what.name())
}

fn objects_of(number: usize) -> String {
    count(u32::try_from(number).unwrap_or(u32::MAX), "object")
}

fn containers_of(number: usize) -> String {
    count(u32::try_from(number).unwrap_or(u32::MAX), "container")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::selection::{Selected, selected};
    use super::*;

    fn change(name: &str, kind: v1::ChangeKind) -> v1::PlannedChange {
        v1::PlannedChange { name: name.into(), kind: kind.into(), ..v1::PlannedChange::default() }
    }

    fn object(change: &v1::PlannedChange) -> Object {
        let spec = v1::ContainerSpec { name: change.name.clone(), ..v1::ContainerSpec::default() };
        Object { place: "a.yaml:1".into(), what: What::Container(spec) }
    }

    #[test]
    fn differences_are_told_in_the_words_of_the_manifest() {
        let mut changed = change("db", v1::ChangeKind::Update);
        let field = |field: &str, before: &str, after: &str, awaits_start| v1::FieldChange {
            field: field.into(),
            before: before.into(),
            after: after.into(),
            awaits_start,
        };
        changed.fields = vec![
            field("resources.memory_bytes", "\"1073741824\"", "\"2147483648\"", true),
            field("annotations.team", "", "\"ops\"", false),
        ];
        let how = How { dry_run: false, restart: false };
        let changes = [change("web", v1::ChangeKind::Create), change("old", v1::ChangeKind::None), changed];
        let text = differences(&changes.iter().map(object).collect::<Vec<_>>(), &changes, how);
        let expected = "+ container web\n~ container db\n    memory: 1GiB -> 2GiB  (when it is next started)\n    \
                    annotations.team: (none) -> ops";
        assert_eq!(text, expected);
        let many: Vec<_> = (0..25).map(|at| change(&format!("c{at}"), v1::ChangeKind::Create)).collect();
        let text = differences(&many.iter().map(object).collect::<Vec<_>>(), &many, how);
        assert!(text.ends_with("+ container c19\n+ and 5 more"), "{text}");
    }

    /// The cluster refuses requests that are older than the results it remembers of a session.
    #[test]
    fn one_that_takes_long_holds_up_those_that_would_leave_it_behind() {
        let mut changes = vec![change("c", v1::ChangeKind::Create); 500];
        let begun = std::cell::Cell::new(0);
        let work = |place| {
            begun.set(begun.get() + 1);
            async move { if place == 0 { std::future::pending().await } else { Ok(0) } }
        };
        assert_eq!(each(Format::Json, "applying", (&mut changes, &mut 0), |_, _| true, work).now_or_never(), None);
        assert_eq!(begun.get(), UNDER_WAY);
    }

    #[test]
    fn objects_are_asked_for_by_kind_and_name() {
        let of = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let told = |it: Selected| format!("{}:{}", it.kind, it.name.as_deref().unwrap_or("*"));
            selected(&words).map(|found| found.into_iter().map(told).collect::<Vec<_>>().join(" "))
        };
        for (line, expected) in [
            ("", ""),
            ("containers", "container:*"),
            ("container", "container:*"),
            ("containers/web", "container:web"),
            ("container/web", "container:web"),
            ("container web", "container:web"),
            ("containers web db", "container:web container:db"),
            ("container nodes", "container:nodes"),
            ("container storage/shared", "container:* storage:shared"),
            ("networks nodes/node-1", "network:* node:node-1"),
            ("storage shared container web", "storage:shared container:web"),
        ] {
            assert_eq!(of(line).expect(line), expected, "{line}");
        }
        for (line, says) in [
            ("web", "\"web\" is not a kind of object; there are storages, "),
            ("contaners", "did you mean containers?"),
            ("containers/", "no name behind the slash"),
            ("members/a", "\"members\" is not a kind"),
        ] {
            let error = of(line).expect_err(line).to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
