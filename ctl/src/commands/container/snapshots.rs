//! Snapshots, clones and archives of a container's data. A node does the work, as a job of a stopped container or as a
//! run beside a running one; the command waits for the result.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use proto::methods::Ask;
use proto::{Problem, v1};
use tonic::Code;

use super::super::spec::{LeftOut, Spec};
use super::{awaited, get, ordered, replacing, rescue, state, whole};
use crate::args;
use crate::client::Failure;
use crate::commands::runs;
use crate::errors::CliError;
use crate::output::{memory, part, table, utc};
use crate::session::{Awaited, PATIENCE, Session, UNLIMITED, Wait, WaitStatus};

#[derive(Args)]
pub struct Target {
    /// Name of the container, or @ID
    container: String,
    #[command(flatten)]
    wait: Wait,
}

/// Value of `last_end` after successful work on a container's data.
pub const DONE: &str = "done";

#[derive(Subcommand)]
pub enum Snapshot {
    /// Takes a snapshot of a container's data, on the same storage, and waits until it is done. A running container is
    /// paused for a moment
    #[command(alias = "add", after_help = "Example: quoratectl snapshot create web before-upgrade")]
    Create(Create),
    /// Lists the snapshots of a container, oldest first
    #[command(alias = "ls")]
    List(List),
    /// Replaces the data of a stopped container by a snapshot, and waits until it is done. What it replaces is kept as
    /// another snapshot for three days
    #[command(after_help = "Example: quoratectl snapshot restore web before-upgrade --restart")]
    Restore(Restore),
    /// Deletes a snapshot, and waits until it is done
    #[command(aliases = ["remove", "rm"])]
    Delete(Delete),
}

#[derive(Args)]
pub struct Create {
    #[command(flatten)]
    target: Target,
    /// Name of the snapshot
    name: String,
    /// Longest pause of a running container. If that is too short, the snapshot is not crash-consistent, and
    /// the command exits with 1 [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = args::positive_millis)]
    pause_max: Option<u64>,
}

#[derive(Args)]
pub struct List {
    /// Name of the container, or @ID
    container: String,
}

#[derive(Args)]
pub struct Restore {
    /// Name of the container, or @ID
    container: String,
    /// Name of the snapshot
    name: String,
    #[command(flatten)]
    options: replacing::Options,
}

#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    target: Target,
    /// Name of the snapshot
    name: String,
}

#[derive(Subcommand)]
pub enum Data {
    /// Takes a snapshot, as `quoratectl snapshot create` does
    #[command(hide = true, after_help = "`quoratectl snapshot --help` lists the commands for snapshots.")]
    Snapshot(Create),
    /// Lists snapshots, as `quoratectl snapshot list` does
    #[command(hide = true)]
    Snapshots(List),
    /// Restores a snapshot, as `quoratectl snapshot restore` does
    #[command(hide = true)]
    Restore(Restore),
    /// Deletes a snapshot, as `quoratectl snapshot delete` does
    #[command(hide = true, alias = "delete-snapshot")]
    RemoveSnapshot(Delete),
    /// Creates a copy of a container with its data, and waits until it is done. The container must be stopped, unless a
    /// snapshot is copied
    Clone {
        #[command(flatten)]
        target: Target,
        /// Name of the new container
        name: String,
        /// Snapshot to copy [default: the present data]
        #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
        snapshot: String,
    },
    /// Writes the data of a stopped container to archives/ARCHIVE.tar.zst on its storage, and waits until it is done
    Export {
        #[command(flatten)]
        target: Target,
        /// Name of the archive
        archive: String,
    },
    /// Creates a stopped container from one of Proxmox, OpenVZ, Incus or LXD, from a root directory, or from an archive
    /// of `container export`; waits until it is done
    #[command(
        after_help = "With --from, the original's settings replace the defaults above, and options override them.\n\
                      It gets the original's interfaces, not the default network, and the template `empty`.\n\n\
                      Example: quoratectl container import web --from vzdump-lxc-101.tar.zst --plan"
    )]
    Import {
        #[command(flatten)]
        spec: Box<Spec>,
        /// Name of an archive of `container export` on the storage, without .tar.zst
        #[arg(long, value_name = "NAME", required_unless_present = "from")]
        archive: Option<String>,
        /// A vzdump, an `incus export`, an `lxc export`, or a root directory or its tar archive, on this machine
        #[arg(long, value_name = "PATH", conflicts_with_all = ["archive", "template", "apps"])]
        from: Option<PathBuf>,
        /// Import it although mounts, devices, interfaces or firewall rules of the original are not carried over
        #[arg(long, requires = "from")]
        accept_differences: bool,
        /// Print the manifest and each difference from the original, and change nothing
        #[arg(long, alias = "dry-run", requires = "from")]
        plan: bool,
        /// Node that receives the upload [default: one that is up and can take it]
        #[arg(long, value_name = "NODE", requires = "from")]
        node: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
}

pub async fn snapshot(session: &Session, command: Snapshot) -> Result<()> {
    match command {
        Snapshot::Create(asked) => create(session, asked).await,
        Snapshot::List(asked) => list(session, asked).await,
        Snapshot::Restore(asked) => restore(session, asked).await,
        Snapshot::Delete(asked) => delete(session, asked).await,
    }
}

pub async fn run(session: &Session, command: Data) -> Result<()> {
    let request_id = String::new();
    match command {
        Data::Snapshot(asked) => create_or_list(session, asked).await,
        Data::Snapshots(asked) => list(session, asked).await,
        Data::Restore(asked) => restore(session, asked).await,
        Data::RemoveSnapshot(asked) => delete(session, asked).await,
        Data::Clone { target: Target { container, wait }, name, snapshot } => {
            let asked =
                v1::CloneContainerRequest { request_id, container: container.clone(), name: name.clone(), snapshot };
            begin(session, asked, &name, &container, wait, LeftOut::default()).await
        }
        Data::Export { target: Target { container, wait }, archive } => {
            let asked =
                v1::ExportContainerRequest { request_id, container: container.clone(), archive: archive.clone() };
            let place = format!("archives/{archive}.tar.zst on its storage");
            let words = (format!("exporting to archive {archive}"), format!("the data of {container} are in {place}"));
            work(session, asked, &container, wait, words).await
        }
        Data::Import { spec, from: Some(from), plan, accept_differences, node, wait, .. } => {
            let mode = match (plan, accept_differences) {
                (true, _) => super::import::Mode::Plan,
                (false, true) => super::import::Mode::AcceptDifferences,
                (false, false) => super::import::Mode::Import,
            };
            super::import::run(session, *spec, &from, mode, &node.unwrap_or_default(), wait).await
        }
        Data::Import { spec, archive, wait, .. } => {
            let (name, archive) = (spec.name().to_owned(), archive.unwrap_or_default());
            let (left_out, request_id) = (spec.left_out(), session.client.request_id());
            let spec = Some(whole(session, *spec).await?);
            let asked = v1::ImportContainerRequest { request_id, spec, archive: archive.clone(), ..Default::default() };
            begin(session, asked, &name, &format!("archive {archive}"), wait, left_out).await
        }
    }
}

/// `container snapshot list web` has always taken the snapshot `web` of a container named `list`. So it lists only if
/// there is no such container, and no option asks for a change.
async fn create_or_list(session: &Session, asked: Create) -> Result<()> {
    let Create { target: Target { container, wait }, name, pause_max } = &asked;
    if matches!(container.as_str(), "list" | "ls") && !wait.is_given() && pause_max.is_none() && !session.repeats() {
        let found = get(session, container).await;
        let failure = found.as_ref().err().and_then(|error| error.downcast_ref::<Failure>());
        if failure.is_some_and(|failure| failure.problem().code == Code::NotFound) {
            return list(session, List { container: name.clone() }).await;
        }
        found?;
    }
    if Snapshot::has_subcommand(container) && !session.format.is_for_programs() {
        eprintln!("note: {container} is read as the name of a container; see `quoratectl snapshot {container} --help`");
    }
    create(session, asked).await
}

async fn create(session: &Session, asked: Create) -> Result<()> {
    let Create { target: Target { container, wait }, name, pause_max } = asked;
    let words = (format!("taking snapshot {name}"), format!("{container} has snapshot {name}"));
    let (request_id, pause_max_ms) = (String::new(), pause_max.unwrap_or(0));
    let asked = v1::TakeSnapshotRequest { request_id, container: container.clone(), name, live: true, pause_max_ms };
    work(session, asked, &container, wait, words).await
}

async fn list(session: &Session, List { container }: List) -> Result<()> {
    let request = v1::GetContainerRequest { container: container.clone(), ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("read {container}"))?;
    session.print("GetContainerReply", &reply, || listed(reply.container.as_ref().map_or(&[], |it| &it.snapshots)));
    Ok(())
}

async fn delete(session: &Session, Delete { target: Target { container, wait }, name }: Delete) -> Result<()> {
    let words = (format!("removing snapshot {name}"), format!("snapshot {name} is removed"));
    let asked = v1::RemoveSnapshotRequest { request_id: String::new(), container: container.clone(), name, live: true };
    work(session, asked, &container, wait, words).await
}

async fn restore(session: &Session, Restore { container, name, options }: Restore) -> Result<()> {
    let request_id = session.client.request_id();
    let before = get(session, &container).await?;
    let snapshot = before.snapshots.iter().find(|it| it.name == name);
    if snapshot.is_none() && (options.plan || options.restart) {
        let next = format!("`quoratectl snapshot list {container}` lists them");
        bail!(CliError::missing(format!("{container} has no snapshot {name}"), next));
    }
    let path = snapshot.and_then(|it| it.replaced.as_ref()).map(|it| it.path.as_str()).filter(|it| !it.is_empty());
    let (source, doing) = (format!("snapshot {name}"), format!("restoring snapshot {name}"));
    let asked = v1::RestoreSnapshotRequest { request_id, container: container.clone(), name: name.clone() };
    let work = async {
        // Only this program starts the container again, so it must not give up before the copy has ended.
        let patience = if options.restart { UNLIMITED } else { PATIENCE };
        let worked = carry_out(session, asked, &container, (options.wait, patience), &doing).await;
        if path.is_some() && options.wait.or(true) {
            rescue::until_closed(session, &container).await;
        }
        worked
    };
    let restore = replacing::Restore { container: &before, source: &source, path, replaces: true };
    if let Some((after, _)) = restore.run((session, options), &[], work).await?.flatten() {
        let undo = replacing::way_back(&before, &after);
        session.print("Container", &after, || format!("{container} has the data of snapshot {name}{undo}"));
    }
    Ok(())
}

/// Orders the work, and waits until the container is no longer busy with it.
async fn work<R: Ask<Reply = v1::Change>>(
    session: &Session,
    asked: R,
    container: &str,
    wait: Wait,
    (doing, done): (String, String),
) -> Result<()> {
    let Some((over, run)) = carry_out(session, asked, container, (wait, PATIENCE), &doing).await? else {
        return Ok(());
    };
    session.print("Container", &over, || done + &run.as_ref().map(runs::pause_of).unwrap_or_default());
    // `snapshot && upgrade` must not go on without a way back.
    ensure!(
        !run.and_then(|run| run.made).is_some_and(|made| made.smeared),
        "the snapshot is kept, but is not crash-consistent"
    );
    Ok(())
}

/// Returns the container after the work, and the run if it was one. `None` if the caller does not wait.
async fn carry_out<R: Ask<Reply = v1::Change>>(
    session: &Session,
    asked: R,
    container: &str,
    (wait, patience): (Wait, Duration),
    doing: &str,
) -> Result<Option<(v1::Container, Option<v1::Run>)>> {
    let change = session.order(asked, &format!("{container}: {doing}")).await?;
    if !wait.or(true) {
        return ordered(session, &change, &format!("{container}: {doing} has been ordered")).map(|()| None);
    }
    let run = runs::until_ended(session, change.revision).await?.pop();
    let over = match &run {
        Some(run) => {
            runs::ensure_done(std::slice::from_ref(run))?;
            get(session, container).await?
        }
        None => until_done(session, container, doing, change.revision, patience).await?,
    };
    Ok(Some((over, run)))
}

/// Waits until the container is no longer busy with the job that revision `from` has ordered. Errs if that has failed.
pub async fn until_done(
    session: &Session,
    container: &str,
    doing: &str,
    from: u64,
    patience: Duration,
) -> Result<v1::Container> {
    let awaited = Awaited { patience, ..awaited(&format!("{doing} of"), container, container, from) };
    let over = session.until(awaited, async || {
        let now = get(session, container).await?;
        Ok(if is_busy(&now) {
            WaitStatus::NotYet(progress(session, container, &now).await)
        } else {
            WaitStatus::Reached(now)
        })
    });
    let over = over.await?;
    if over.last_end != DONE {
        bail!("{container}: {doing}: {}; `quoratectl events --container {container}` shows more", over.last_end);
    }
    Ok(over)
}

/// Creates `name` with the data of `source`, and waits until they are copied.
async fn begin<R: Ask<Reply = v1::CreateContainerReply>>(
    session: &Session,
    asked: R,
    name: &str,
    source: &str,
    wait: Wait,
    left_out: LeftOut,
) -> Result<()> {
    let reply = session.client.ask(asked).await.with_context(|| format!("create {name} from {source}"))?;
    if !wait.or(true) {
        session.print("CreateContainerReply", &reply, || {
            format!(
                "{name} is created as {} and gets the data of {source}{}",
                reply.container,
                session.revision_note(reply.revision)
            )
        });
        return Ok(());
    }
    let copied = until_filled(session, &reply, name, source, PATIENCE).await?;
    let chosen = left_out.chosen(&copied.spec.clone().unwrap_or_default());
    session.print("Container", &copied, || {
        format!("{name} ({}) has the data of {source}; it is stopped{chosen}", copied.id)
    });
    Ok(())
}

/// Waits until the new container `name` has the data of `source`.
pub async fn until_filled(
    session: &Session,
    created: &v1::CreateContainerReply,
    name: &str,
    source: &str,
    patience: Duration,
) -> Result<v1::Container> {
    let reference = format!("@{}", created.container);
    let awaited = Awaited { patience, ..awaited(&format!("copying {source} to"), name, &reference, created.revision) };
    let copied = session.until(awaited, async || {
        let request = v1::GetContainerRequest { container: reference.clone(), ..Default::default() };
        let now = match session.client.ask(request).await {
            Err(Failure::Problem(Problem { code: Code::NotFound, .. })) => None,
            reply => reply?.container.filter(|it| it.desired() != v1::DesiredState::Deleted),
        };
        match now {
            Some(now) if is_busy(&now) => Ok(WaitStatus::NotYet(progress(session, &reference, &now).await)),
            Some(now) => Ok(WaitStatus::Reached(now)),
            None => {
                let why = job_fault(session, &created.container, created.revision).await;
                let why = why.map_or("; `quoratectl events` shows why".to_owned(), |why| format!(": {why}"));
                bail!("{source} could not be copied, so {name} was deleted{why}")
            }
        }
    });
    copied.await
}

/// Returns why the job of a container that is deleted has failed.
async fn job_fault(session: &Session, id: &str, from_revision: u64) -> Option<String> {
    let filter = Some(v1::EventFilter { kinds: vec!["job-failed".to_owned()], ..Default::default() });
    let listed = session.client.ask_all(v1::ListEventsRequest { from_revision, filter, ..Default::default() }).await;
    let event = listed.ok()?.events.into_iter().find(|event| event.container_id == id)?;
    // Older members give no reason apart from the text.
    Some(if event.reason.is_empty() { event.text } else { event.reason })
}

/// Returns the state of the container, with the progress of the copy if its node reports one.
async fn progress(session: &Session, reference: &str, now: &v1::Container) -> String {
    let request = v1::UsageRequest { container: reference.to_owned(), ..v1::UsageRequest::default() };
    let used = session.client.ask(request).await.map_or(Vec::new(), |reply| reply.containers);
    let copying = used.iter().find(|used| used.copy_bytes > 0);
    let copied = copying.map(|it| format!(", {}", part(it.copied_bytes, it.copy_bytes)));
    format!("{}{}", state(now), copied.unwrap_or_default())
}

/// A container that is told to stop is busy until its work has ended. The job of a lost node goes on elsewhere.
fn is_busy(container: &v1::Container) -> bool {
    use v1::ContainerState::{Busy, Recovering, Stopping, Unmonitored};
    matches!(container.state(), Busy | Stopping | Unmonitored | Recovering)
}

/// Describes a snapshot that holds what a restore has replaced.
pub fn replaced(files: &v1::ReplacedFiles) -> String {
    let what = if files.path.is_empty() { "files" } else { &files.path };
    let doubt = if files.unconfirmed { ", if that has replaced anything" } else { "" };
    format!("{what} from before a restore{doubt}; expires {}", utc(files.expires_unix_ms))
}

pub(super) fn listed(snapshots: &[v1::Snapshot]) -> String {
    let takes = |it: &v1::Snapshot| {
        let remark = it.replaced.as_ref().map(replaced).or(it.smeared.then(|| "not crash-consistent".to_owned()));
        let is_measured = it.replaced.as_ref().is_none_or(|files| !files.unconfirmed);
        let size = if is_measured { memory(it.bytes) } else { "unknown".to_owned() };
        size + &remark.map(|remark| format!(" ({remark})")).unwrap_or_default()
    };
    let rows = snapshots.iter().map(|it| vec![it.name.clone(), utc(it.taken_unix_ms), takes(it)]);
    table(&["snapshot", "taken|taken (utc)", "takes|size"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_a_bar_that_ends_full() {
        assert_eq!(part(0, 0), "[--------------------] 0% of 0 B");
        assert_eq!(part(1 << 30, 2 << 30), "[##########----------] 50% of 2 GiB");
        assert!(part(u64::MAX, u64::MAX).starts_with("[####################] 100%"));
    }
}
