//! `container`: creates, runs, moves and inspects containers.

pub mod snapshots;
mod batch;
mod before;
mod boot;
mod copy;
mod import;
mod set;
mod attachments;
pub(super) mod wait;
mod drill;
mod hold;
pub(super) mod moves;
pub mod exec;
mod several;
mod exec_end;
mod display;
mod usage;
mod deletion;
pub mod replacing;
pub(super) mod rescue;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use proto::convert::import::is_alias;
use proto::v1;

use super::health::Probes;
use super::member::read;
use super::plan::Planning;
use super::spec::{OnQuorumLoss, Spec};
use super::template;
use crate::args;
use crate::commands::warnings::note_delayed_start;
use crate::errors::CliError;
use crate::session::{Awaited, PATIENCE, Session, Wait, WaitStatus, returns_at_once};
use before::Before;
use boot::booted;
use display::{listed, node_of, runs, state, why};
use several::Targets;

#[derive(Subcommand)]
pub enum Container {
    /// Creates a container without starting it; `container start` starts it
    #[command(alias = "add")]
    #[command(after_help = "Example: quoratectl container create web --template debian/13 --memory 1G")]
    Create {
        #[command(flatten)]
        spec: Box<Spec>,
    },
    /// Creates a container and waits until it runs; a system, until it has booted
    #[command(after_help = "Example: quoratectl container run web --template debian/13 --memory 1G")]
    Run {
        #[command(flatten)]
        spec: Box<Spec>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Creates many containers from a JSON file
    BatchCreate {
        /// File in the form of `POST /v1/containers:batchCreate`: {"items": [{"spec": {…}}, …]}; - reads standard input
        file: PathBuf,
    },
    /// Lists the containers
    #[command(alias = "ls")]
    #[command(after_help = "Example: quoratectl container list --node node-1")]
    List(List),
    /// Shows everything about a container
    Show {
        /// Name of the container, or @ID
        container: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Starts containers
    #[command(mut_args(returns_at_once))]
    #[command(after_help = "Example: quoratectl container start db web --wait")]
    Start {
        #[command(flatten)]
        targets: Targets,
        /// Start on a new, empty volume, in place of one that is missing
        #[arg(long)]
        afresh: bool,
    },
    /// Stops containers; releases their capacity, and keeps their definitions and data
    #[command(mut_args(returns_at_once))]
    #[command(after_help = "Example: quoratectl container stop web db --wait")]
    Stop {
        #[command(flatten)]
        targets: Targets,
        /// Kill without the stop grace, also if a stop is under way
        #[arg(short, long)]
        force: bool,
    },
    /// Stops containers and starts them again
    #[command(mut_args(returns_at_once))]
    #[command(after_help = "Example: quoratectl container restart web --wait")]
    Restart(Targets),
    /// Moves a container to another node or storage, and waits; live if possible, else by restart
    #[command(after_help = "Example: quoratectl container move web --to node-2")]
    Move {
        #[command(flatten)]
        target: Target,
        /// Node to move it to [default: the best other node]
        #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
        to: String,
        /// Move it with its memory and open connections, or not at all
        #[arg(long, conflicts_with = "restart")]
        live: bool,
        /// Stop it and start it on the other node, even if it could migrate live
        #[arg(long)]
        restart: bool,
        /// Freeze it and send its memory as in a live migration, then let it run on where it is; costs one pause
        #[arg(long, conflicts_with_all = ["restart", "plan", "as_planned"])]
        rehearse: bool,
        /// Take it to this storage: its files are copied while it runs, and it is stopped only for the rest
        #[arg(long, value_name = "NAME", conflicts_with_all = ["live", "rehearse", "plan", "as_planned"])]
        storage: Option<String>,
        /// With --storage: size of its file system there [default: its own, or that of the storage]
        #[arg(long, value_name = "SIZE", value_parser = args::bytes, requires = "storage")]
        disk: Option<u64>,
    },
    /// Moves a container like `move --restart`, but keeps its home, the node where it was last put on purpose
    Failover {
        #[command(flatten)]
        target: Target,
        /// Node to move it to [default: the best other node]
        #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
        to: String,
        /// Move it to every other node that may run it, one after the other, and back, to prove that each can; it is
        /// stopped for a moment at every move
        #[arg(long, conflicts_with_all = ["to", "no_wait", "plan", "as_planned"])]
        drill: bool,
    },
    /// Changes a container; omitted options keep their values
    Set(Box<set::Set>),
    /// Gives a container another name; its host name follows at its next start
    Rename {
        /// Name of the container, or @ID
        container: String,
        /// The new name
        name: String,
    },
    /// Waits until a container runs and its health checks pass, has stopped, or is gone
    Wait(wait::Wait),
    /// Copies a file or a directory into a container, running or stopped, or out of it
    Cp(copy::Copy),
    /// Changes the health checks of a container, effective immediately; omitted options keep their values
    SetHealth {
        /// Name of the container, or @ID
        container: String,
        #[command(flatten)]
        probes: Probes,
        /// Remove all health checks
        #[arg(long, conflicts_with = "probes")]
        no_probes: bool,
    },
    /// Suspends the restarts and failovers of a container, or only its health checks; it keeps running
    Hold(hold::Hold),
    /// Ends a hold and resets the budgets of restarts and failovers
    Unhold {
        /// Name of the container, or @ID
        container: String,
    },
    /// Resets the budgets of restarts and failovers, starts a container that has spent them, and clears a migration loss
    ResetBudget {
        /// Name of the container, or @ID
        container: String,
    },
    #[command(flatten)]
    Data(snapshots::Data),
    /// Stops and deletes containers; `container undelete` brings one back, until `storage discard` removes its files
    #[command(aliases = ["remove", "rm"])]
    #[command(mut_args(returns_at_once))]
    #[command(after_help = "Example: quoratectl container delete web")]
    Delete(Targets),
    /// Brings a deleted container back with its files and snapshots, stopped
    Undelete(deletion::Undelete),
    /// Stops a container and opens a shell on its files, also if it cannot boot
    Rescue(rescue::Rescue),
    /// Explains why a container runs where it does, or why it does not run
    Why {
        /// Name of the container, or @ID
        container: String,
        /// Read the local state of one member, which may be outdated; works without a majority
        #[arg(long)]
        stale: bool,
    },
    /// Runs a program in a container, and returns its exit code
    Exec(exec::Exec),
    /// Opens a login shell in a container
    #[command(after_help = "Example: quoratectl container shell web --user www-data")]
    Shell(exec::Shell),
    /// Opens the console of a system container; Ctrl-] closes it
    Console(exec::Console),
    /// Prints the output of a container
    #[command(after_help = "Example: quoratectl container logs web --tail 20 --follow")]
    Logs(exec::Logs),
    /// Shows what containers use of CPU, memory, network, disk and their volume, now or in the past
    Stats(usage::Stats),
    /// Lists the processes of a container
    Top {
        /// Name of the container, or @ID
        container: String,
    },
    /// Sets annotations (KEY=VALUE) or removes them (KEY-)
    Annotate {
        /// Name of the container, or @ID
        container: String,
        /// Annotations to set or to remove
        #[arg(required = true, value_name = "KEY=VALUE|KEY-", value_parser = annotation)]
        annotations: Vec<Annotation>,
    },
    /// Sets what happens to a container when its node loses contact to the majority; effective from its next start or
    /// move
    SetOnQuorumLoss {
        /// Name of the container, or @ID
        container: String,
        /// New policy
        #[arg(value_enum, value_name = "POLICY")]
        policy: OnQuorumLoss,
    },
    /// Annotates many containers from a JSON file
    BatchAnnotate {
        /// File in the form of `POST /v1/containers:batchAnnotate`: {"items": [{"container": "web", "set": {…}}, …]}; -
        /// reads standard input
        file: PathBuf,
    },
}

#[derive(Args)]
pub struct Target {
    /// Name of the container, or @ID
    container: String,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    planning: Planning,
}

#[derive(Args)]
pub struct List {
    /// Only containers on this node
    #[arg(long, default_value = "", hide_default_value = true)]
    node: String,
    /// Only containers in this state
    #[arg(long, value_enum)]
    state: Option<State>,
    /// Only containers with this annotation; may be repeated
    #[arg(long = "annotation", value_name = "KEY[=VALUE]")]
    annotations: Vec<String>,
    /// Read the local state of one member, which may be outdated; works without a majority
    #[arg(long)]
    stale: bool,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum State {
    Unplaced,
    Recovering,
    Assigned,
    Starting,
    Running,
    Moving,
    Stopping,
    Stopped,
    Busy,
    Held,
    Unmonitored,
    Blocked,
}

impl State {
    fn message(self) -> v1::ContainerState {
        match self {
            State::Unplaced => v1::ContainerState::Unplaced,
            State::Recovering => v1::ContainerState::Recovering,
            State::Assigned => v1::ContainerState::Assigned,
            State::Starting => v1::ContainerState::Starting,
            State::Running => v1::ContainerState::Running,
            State::Moving => v1::ContainerState::Moving,
            State::Stopping => v1::ContainerState::Stopping,
            State::Stopped => v1::ContainerState::Stopped,
            State::Busy => v1::ContainerState::Busy,
            State::Held => v1::ContainerState::Held,
            State::Unmonitored => v1::ContainerState::Unmonitored,
            State::Blocked => v1::ContainerState::Blocked,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Annotation {
    Set(String, String),
    Remove(String),
}

fn annotation(text: &str) -> Result<Annotation, String> {
    if let Ok((key, value)) = args::pair(text) {
        return Ok(Annotation::Set(key, value));
    }
    match text.strip_suffix('-') {
        Some(key) if !key.is_empty() && !key.contains('=') => Ok(Annotation::Remove(key.to_owned())),
        _ => Err("is not an annotation; use KEY=VALUE to set one, KEY- to remove it".to_owned()),
    }
}

pub async fn run(session: &Session, command: Container) -> Result<()> {
    match command {
        Container::Create { spec } => create(session, *spec, v1::DesiredState::Stopped, false).await,
        Container::Run { spec, wait } => create(session, *spec, v1::DesiredState::Running, wait.or(true)).await,
        Container::BatchCreate { file } => batch::create(session, &file).await,
        Container::List(asked) => list(session, asked).await,
        Container::Show { container, stale } => display::show(session, container, stale).await,
        Container::Start { targets, afresh } => {
            targets.each(session, async |it| start(session, it, afresh).await).await
        }
        Container::Stop { targets, force } => targets.each(session, async |it| stop(session, it, force).await).await,
        Container::Restart(targets) => targets.each(session, async |it| restart(session, it).await).await,
        Container::Move { target, to, storage: Some(storage), disk, .. } => {
            moves::to_storage(session, target, storage, to, disk.unwrap_or(0)).await
        }
        Container::Move { target, to, live, restart, rehearse, .. } => {
            let method = match (live, restart) {
                _ if rehearse => v1::MoveMethod::Rehearsal,
                (true, _) => v1::MoveMethod::Live,
                (_, true) => v1::MoveMethod::Restart,
                _ => v1::MoveMethod::Unspecified,
            };
            moves::run(session, target, to, method).await
        }
        Container::Failover { target, drill: true, .. } => drill::drill(session, &target.container).await,
        Container::Failover { target, to, drill: false } => fail_over(session, target, to).await,
        Container::Set(asked) => Box::pin(set::run(session, *asked)).await,
        Container::Rename { container, name } => moves::rename(session, container, name).await,
        Container::Wait(asked) => wait::run(session, asked).await,
        Container::Cp(asked) => Box::pin(copy::run(session, asked)).await,
        Container::SetHealth { container, probes, no_probes } => {
            let request = probes.change(container.clone(), no_probes);
            session
                .change(
                    request,
                    &format!("set the health of {container}"),
                    &format!("{container} has its new health checks"),
                )
                .await
        }
        Container::Hold(asked) => hold::run(session, asked).await,
        Container::Unhold { container } => {
            let request = v1::UnholdContainerRequest { request_id: String::new(), container: container.clone() };
            session.change(request, &format!("unhold {container}"), &format!("{container} is no longer on hold")).await
        }
        Container::ResetBudget { container } => {
            let request = v1::ResetBudgetRequest { request_id: String::new(), container: container.clone() };
            let doing = format!("reset the budget of {container}");
            session.change(request, &doing, &format!("{container} has its full budgets again")).await
        }
        Container::Data(command) => snapshots::run(session, command).await,
        Container::Delete(targets) => {
            targets.ensure_known(session).await?;
            targets.each(session, async |it| deletion::delete(session, it).await).await
        }
        Container::Undelete(asked) => deletion::undelete(session, asked).await,
        Container::Rescue(asked) => Box::pin(rescue::run(session, asked)).await,
        Container::Why { container, stale } => {
            let request = v1::WhyRequest { container: container.clone(), stale, ..Default::default() };
            let reply = session.client.ask(request).await.with_context(|| format!("ask why about {container}"))?;
            session.print("WhyReply", &reply, || why(&reply, session.is_wide()));
            Ok(())
        }
        Container::Exec(asked) => exec::exec(session, asked).await,
        Container::Shell(asked) => exec::exec(session, asked.into()).await,
        Container::Console(asked) => exec::console(session, asked).await,
        Container::Logs(asked) => exec::logs(session, asked).await,
        Container::Stats(asked) => usage::stats(session, asked).await,
        Container::Top { container } => usage::top(session, container).await,
        Container::Annotate { container, annotations } => annotate(session, container, annotations).await,
        Container::SetOnQuorumLoss { container, policy } => {
            let on_quorum_loss = policy.message() as i32;
            let request =
                v1::SetOnQuorumLossRequest { request_id: String::new(), container: container.clone(), on_quorum_loss };
            let doing = format!("set the policy of {container}");
            session.change(request, &doing, &format!("{container} {} from its next start on", policy.does())).await
        }
        Container::BatchAnnotate { file } => batch::annotate(session, &file).await,
    }
}

pub async fn list(session: &Session, asked: List) -> Result<()> {
    let state = asked.state.map_or(v1::ContainerState::Unspecified, State::message) as i32;
    let request = v1::ListContainersRequest {
        page: None,
        node: asked.node,
        annotations: asked.annotations,
        state,
        stale: asked.stale,
        ..Default::default()
    };
    let reply = session.client.ask_all(request).await.context("list the containers")?;
    session.print("ListContainersReply", &reply, || listed(&reply.containers, session.is_wide()));
    Ok(())
}

async fn create(session: &Session, spec: Spec, desired: v1::DesiredState, wait: bool) -> Result<()> {
    let (name, left_out, wants_network) = (spec.name().to_owned(), spec.left_out(), !spec.no_network);
    // `--request-id` is for the creation, not for the template.
    let request_id = session.client.request_id();
    let spec = Some(whole(session, spec).await?);
    let request = v1::CreateContainerRequest { request_id, spec, desired: desired as i32 };
    let reply = session.client.ask(request).await.with_context(|| format!("create {name}"))?;
    if desired == v1::DesiredState::Running {
        note_delayed_start(session).await;
    }
    if let Some(spec) = &reply.spec {
        template::warn_of_ssh(session, spec).await;
        if wants_network && spec.networks.is_empty() && spec.privileges() == v1::Privileges::System {
            super::network::note_none(&name);
        }
    }
    if wait {
        let reference = format!("@{}", reply.container);
        let found = Box::pin(booted(session, &name, &reference, (reply.revision, 0))).await?;
        template::warn_of_plain_process(session, &found).await;
        let chosen = left_out.chosen(&found.spec.clone().unwrap_or_default());
        session.print("Container", &found, || runs(&name, &found, session.is_wide()) + &chosen);
        return Ok(());
    }
    let chosen = reply.spec.as_ref().map_or(String::new(), |spec| left_out.chosen(spec));
    session.print("CreateContainerReply", &reply, || {
        format!("{name} is created as {}{}{chosen}", reply.container, session.revision_note(reply.revision))
    });
    Ok(())
}

/// Returns the spec that the options describe, with the only template if none is named. Fetches one of the catalogue.
async fn whole(session: &Session, spec: Spec) -> Result<v1::ContainerSpec> {
    let (wants_network, mut spec) = (!spec.no_network, spec.message()?);
    if wants_network && spec.networks.is_empty() {
        let network = super::network::default_network(session).await?;
        spec.networks.extend(network.map(|network| v1::NetworkAttachment { network, ..Default::default() }));
    }
    if spec.template.is_empty() {
        spec.template = template::only(session, Vec::new()).await.with_context(|| format!("create {}", spec.name))?;
    } else {
        spec.template = template::resolve(session, &spec.template, &[]).await?;
    }
    if is_alias(&spec.template) {
        template::fetch(session, &spec.template, &spec.storage, "").await?;
    }
    super::network::name_by_address(session, &mut spec.networks).await?;
    Ok(spec)
}

async fn start(session: &Session, Target { container, wait, planning }: Target, afresh: bool) -> Result<()> {
    let before = Before::read(session, &container, wait.or(false)).await?;
    let request = v1::StartContainerRequest { request_id: String::new(), container: container.clone(), afresh };
    let Some(change) = planning.order(session, request, &format!("start {container}")).await? else { return Ok(()) };
    note_delayed_start(session).await;
    if !wait.or(false) {
        return ordered(session, &change, &format!("{container} is being started"));
    }
    // A run that is under way counts, but not the failure of an earlier one.
    let before = before.of(&change);
    let epoch = before.epoch + u64::from(before.assignment.is_none());
    let found = Box::pin(booted(session, &container, &container, (change.revision, epoch))).await?;
    session.print("Container", &found, || runs(&container, &found, session.is_wide()));
    Ok(())
}

async fn restart(session: &Session, Target { container, wait, planning }: Target) -> Result<()> {
    let before = Before::read(session, &container, wait.or(false)).await?;
    let request = v1::RestartContainerRequest { request_id: String::new(), container: container.clone() };
    let Some(change) = planning.order(session, request, &format!("restart {container}")).await? else { return Ok(()) };
    note_delayed_start(session).await;
    if !wait.or(false) {
        return ordered(session, &change, &format!("{container} is being restarted"));
    }
    let found =
        Box::pin(booted(session, &container, &container, (change.revision, before.of(&change).epoch + 1))).await?;
    session.print("Container", &found, || runs(&container, &found, session.is_wide()));
    Ok(())
}

async fn stop(session: &Session, Target { container, wait, planning }: Target, force: bool) -> Result<()> {
    let request = v1::StopContainerRequest { request_id: String::new(), container: container.clone(), force };
    let Some(change) = planning.order(session, request, &format!("stop {container}")).await? else { return Ok(()) };
    if !wait.or(false) {
        return ordered(session, &change, &format!("{container} is being stopped"));
    }
    let stopped = stopped(session, &container, &container, change.revision).await?;
    session.print("Container", &stopped, || format!("{container} is stopped"));
    Ok(())
}

async fn stopped(session: &Session, name: &str, reference: &str, from: u64) -> Result<v1::Container> {
    let stopped = session.until(awaited("stopping", name, reference, from), async || {
        let now = get(session, reference).await?;
        if now.desired() == v1::DesiredState::Running {
            bail!("{name} was started again by another command");
        }
        Ok(if now.state() == v1::ContainerState::Stopped {
            WaitStatus::Reached(now)
        } else {
            WaitStatus::NotYet(state(&now))
        })
    });
    stopped.await
}

async fn fail_over(session: &Session, Target { container, wait, planning }: Target, node: String) -> Result<()> {
    let before = Before::read(session, &container, wait.or(true)).await?;
    let request = v1::FailOverContainerRequest { request_id: String::new(), container: container.clone(), node };
    let Some(change) = planning.order(session, request, &format!("move {container}")).await? else { return Ok(()) };
    if !wait.or(true) {
        return ordered(session, &change, &format!("{container} is being moved"));
    }
    let moved = moved(session, &container, &before.of(&change), change.revision).await?;
    session.print("Container", &moved, || runs(&container, &moved, session.is_wide()));
    Ok(())
}

/// Waits until the container runs on another node than `before`; the move was ordered at revision `from`.
async fn moved(session: &Session, container: &str, before: &v1::Container, from: u64) -> Result<v1::Container> {
    let source = node_of(before).unwrap_or_default();
    let moved = session.until(awaited("moving", container, container, from), async || {
        let now = get(session, container).await?;
        if now.state() != v1::ContainerState::Running {
            ensure_may_run(container, &now)?;
            return Ok(WaitStatus::NotYet(state(&now)));
        }
        // The move begins with the order, so a container that runs on its old node was not moved.
        if node_of(&now) == Some(source) {
            bail!(
                "{container} stays on {source}: the cluster gave up the move; \
                 `quoratectl events --container {container}` shows why"
            );
        }
        Ok(WaitStatus::Reached(now))
    });
    moved.await
}

async fn annotate(session: &Session, container: String, annotations: Vec<Annotation>) -> Result<()> {
    let mut set = Vec::new();
    let mut remove = Vec::new();
    for annotation in annotations {
        match annotation {
            Annotation::Set(key, value) => set.push((key, value)),
            Annotation::Remove(key) => remove.push(key),
        }
    }
    let set = args::pairs("annotate", set)?;
    if let Some(both) = remove.iter().find(|key| set.contains_key(*key)) {
        bail!(CliError::usage(format!("{both:?} is both set and removed; give it once")));
    }
    let request = v1::AnnotateContainerRequest {
        request_id: String::new(),
        container: container.clone(),
        set,
        remove,
        if_revision: None,
    };
    session.change(request, &format!("annotate {container}"), &format!("{container} is annotated")).await
}

pub(super) async fn get(session: &Session, container: &str) -> Result<v1::Container> {
    let request = v1::GetContainerRequest { container: container.to_owned(), ..Default::default() };
    let reply = session.client.ask(request).await.with_context(|| format!("read {container}"))?;
    Ok(reply.container.unwrap_or_default())
}

fn awaited(doing: &str, name: &str, reference: &str, from: u64) -> Awaited {
    Awaited {
        what: format!("{doing} {name}"),
        next: format!("`quoratectl container why {name}` shows what it waits for"),
        patience: PATIENCE,
        from,
        about: v1::EventFilter { container: reference.to_owned(), ..v1::EventFilter::default() },
    }
}

fn ordered(session: &Session, change: &v1::Change, done: &str) -> Result<()> {
    session.print_change(change, done);
    Ok(())
}

/// Waits until it runs under `epoch` or a later one.
async fn running(session: &Session, name: &str, reference: &str, (from, epoch): (u64, u64)) -> Result<v1::Container> {
    let found = session.until(awaited("starting", name, reference, from), async || {
        let now = get(session, reference).await?;
        ensure_may_run(name, &now)?;
        let runs = now.state() == v1::ContainerState::Running && now.epoch >= epoch;
        Ok(if runs { WaitStatus::Reached(now) } else { WaitStatus::NotYet(state(&now)) })
    });
    found.await
}

/// Errs when waiting longer changes nothing.
fn ensure_may_run(name: &str, now: &v1::Container) -> Result<()> {
    if now.state() == v1::ContainerState::Held {
        let end = if now.last_end.is_empty() { String::new() } else { format!("; its last run: {}", now.last_end) };
        bail!("{name} is held: {}{end}", now.text);
    }
    if let Some(reason) = now.upkeep.as_ref().map(|upkeep| &upkeep.cannot_start).filter(|reason| !reason.is_empty()) {
        let next = format!(
            "the cluster goes on trying; `quoratectl container set {name}` changes it, and `quoratectl container rescue {name}` opens its files"
        );
        bail!(CliError::refused(format!("{name} is not started: {reason}"), next));
    }
    if matches!(now.desired(), v1::DesiredState::Stopped | v1::DesiredState::Deleted) {
        bail!("{name} was stopped by another command; `quoratectl events --container {name}` shows when");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::display::example;
    use super::*;

    #[test]
    fn annotations_are_set_or_removed_and_nothing_else() {
        assert_eq!(annotation("a=b-"), Ok(Annotation::Set("a".into(), "b-".into())));
        assert_eq!(annotation("a-"), Ok(Annotation::Remove("a".into())));
        for bad in ["", "a", "-", "=b", "=-"] {
            assert!(annotation(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn waiting_ends_when_waiting_changes_nothing() {
        let held = v1::Container {
            state: v1::ContainerState::Held as i32,
            text: "ended 3 times".into(),
            last_end: "exit code 1".into(),
            ..example()
        };
        let error = ensure_may_run("web", &held).expect_err("held").to_string();
        assert!(error.contains("ended 3 times") && error.contains("exit code 1"), "{error}");
        let stopped = v1::Container { desired: v1::DesiredState::Stopped as i32, ..example() };
        assert!(ensure_may_run("web", &stopped).is_err());
        let cannot_start = "no node can start it (node-1): there is no /sbin/init".to_owned();
        let upkeep = Some(v1::ContainerUpkeep { cannot_start, ..v1::ContainerUpkeep::default() });
        let error = ensure_may_run("web", &v1::Container { upkeep, ..example() }).expect_err("it cannot start");
        assert!(error.to_string().contains("there is no /sbin/init"), "{error}");
        assert!(ensure_may_run("web", &example()).is_ok());
    }
}
