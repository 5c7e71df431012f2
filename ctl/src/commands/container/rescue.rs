//! `container rescue`, and the rescue that `cp` needs for a container that does not run.

use std::pin::Pin;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;
use proto::v1::{self, ContainerState, DesiredState, exec_request};

use super::display::state;
use super::exec::{self, Exec};
use super::get;
use crate::client::Failure;
use crate::commands::waiting;
use crate::errors::CliError;
use crate::progress::with_spinner;
use crate::session::{PATIENCE, Session};

/// Time for which a rescue waits for a node.
const PLACING: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(100);
/// A rescue that lasts longer after this visit has other visitors.
const CLOSING: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(
    after_help = "The shell and its programs are the busybox of the node, so the container needs none. It has no \
    networks, shared disks or folders meanwhile, and stays stopped afterwards.\n\n\
    Example: quoratectl container rescue web -- rm -r /var/spool/old"
)]
pub struct Rescue {
    /// Name of the container, or @ID
    container: String,
    /// First run `e2fsck -fy` on a volume that does not mount; damaged files may be removed or lose their names
    #[arg(long)]
    repair: bool,
    /// Program to run, with its arguments [default: sh]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub(super) async fn run(session: &Session, Rescue { container, repair, mut command }: Rescue) -> Result<()> {
    let before = get(session, &container).await?;
    let was_wanted = before.desired() == DesiredState::Running;
    if was_wanted {
        let is_off = session.client.ask(v1::GetShutdownRequest::default()).await?.stage() != v1::ShutdownStage::None;
        ensure!(!is_off, CliError::refused("the cluster is shut down", "`quoratectl cluster resume` ends that"));
        if !session.format.is_for_programs() {
            let group = if before.spec.is_some_and(|it| !it.group.is_empty()) {
                ", after the members of its group that need it"
            } else {
                ""
            };
            eprintln!("stopping {container}{group}");
        }
        stop(session, &container).await?;
    }
    if command.is_empty() {
        command.push("sh".to_owned());
    }
    let visit = Box::pin(async {
        if repair && !session.format.is_for_programs() {
            eprintln!("its file system is checked; files that have lost their names are in /data/lost+found");
        }
        Box::pin(exec::exec(session, Exec::in_rescue(container.clone(), command))).await
    });
    let visited = match repair {
        true => in_rescue(session, v1::RescueContainerRequest { repair, ..request(&container) }, visit).await,
        false => with_files(session, &container, visit).await,
    };
    if was_wanted && !session.format.is_for_programs() {
        eprintln!("note: {container} stays stopped; `quoratectl container start {container}` starts it");
    }
    visited
}

async fn stop(session: &Session, container: &str) -> Result<()> {
    let request = v1::StopContainerRequest { container: container.to_owned(), ..Default::default() };
    session.order(request, &format!("stop {container}")).await.map(drop)
}

/// Runs `visit`, within a rescue if the container is to be stopped.
pub(super) async fn with_files(
    session: &Session,
    container: &str,
    visit: Pin<Box<impl Future<Output = Result<()>>>>,
) -> Result<()> {
    let now = get(session, container).await?;
    if now.is_in_rescue || now.desired() != DesiredState::Stopped {
        let is_down =
            matches!(now.state(), ContainerState::Held | ContainerState::Unplaced | ContainerState::Recovering);
        let next = format!("after `quoratectl container stop {container}` its files can be reached");
        ensure!(!is_down, CliError::refused(format!("{container} is {}", state(&now)), next));
        let is_between =
            matches!(now.state(), ContainerState::Assigned | ContainerState::Starting | ContainerState::Moving);
        // A system that hangs in its boot is starting too, and has files to reach.
        let hint = |error: anyhow::Error| {
            if is_between { error.context(format!("{container} is {}", state(&now))) } else { error }
        };
        return visit.await.map_err(hint);
    }
    in_rescue(session, request(container), visit).await
}

fn request(container: &str) -> v1::RescueContainerRequest {
    v1::RescueContainerRequest { container: container.to_owned(), ..Default::default() }
}

async fn in_rescue(
    session: &Session,
    request: v1::RescueContainerRequest,
    visit: Pin<Box<impl Future<Output = Result<()>>>>,
) -> Result<()> {
    let container = &request.container.clone();
    waiting::until(session, container, DesiredState::Stopped, Instant::now()).await?;
    session.order(request, &format!("open the files of {container}")).await?;
    with_spinner(|| format!("opening the files of {container}"), until_open(session, container)).await?;
    let visited = visit.await;
    // A refusal by a member never reaches the node, which would keep the rescue open for its first visitor.
    if visited.as_ref().is_err_and(|error| error.is::<Failure>()) {
        enter_and_leave(session, container).await;
    }
    until_closed(session, container).await;
    visited
}

/// Ends a rescue unless it has other visitors, whom a stop would throw out.
async fn enter_and_leave(session: &Session, container: &str) {
    let start = v1::ExecStart { container: container.to_owned(), command: vec!["true".into()], ..Default::default() };
    // If this fails too, the rescue has ended already, or ends by its time limit.
    let _ = session.client.exec(container, exec_request::Message::Start(start), false).await;
}

async fn until_open(session: &Session, container: &str) -> Result<()> {
    let began = Instant::now();
    loop {
        let now = get(session, container).await?;
        let next = format!("`quoratectl container why {container}` shows more");
        match now.state() {
            _ if now.is_in_rescue => return Ok(()),
            ContainerState::Stopped => bail!(CliError::refused(format!("rescue {container}: {}", now.last_end), next)),
            _ if began.elapsed()
                > session.patience().unwrap_or(if now.assignment.is_some() { PATIENCE } else { PLACING }) =>
            {
                if now.desired() == DesiredState::Stopped {
                    stop(session, container).await?;
                }
                bail!(CliError::late(format!("the rescue has not begun; {container} is {}", state(&now)), next))
            }
            _ => tokio::time::sleep(LOOK).await,
        }
    }
}

/// Waits for the end of a rescue, if there is one, so that the next command finds the container stopped.
pub async fn until_closed(session: &Session, container: &str) {
    let began = Instant::now();
    let is_open = |now: v1::Container| now.desired() == DesiredState::Stopped && now.assignment.is_some();
    while began.elapsed() < CLOSING && get(session, container).await.is_ok_and(is_open) {
        tokio::time::sleep(LOOK).await;
    }
}
