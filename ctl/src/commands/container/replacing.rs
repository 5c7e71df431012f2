//! The steps around a restore that replaces a container's files: `--plan`, `--restart`, Ctrl-C, and the way back.

use std::path::Path;

use anyhow::{Result, bail};
use clap::Args;
use cluster::REPLACED_MAX;
use proto::v1;
use serde_json::json;

use super::{booted, get, stopped};
use crate::errors::CliError;
use crate::output::{self, utc};
use crate::session::{Session, Wait};

/// The exit code of a program that Ctrl-C has ended, as shells report it.
const INTERRUPTED: i32 = 130;

#[derive(Args, Clone, Copy)]
pub struct Options {
    /// Print what would happen, and change nothing
    #[arg(long, alias = "dry-run")]
    pub plan: bool,
    /// Stop the container if it runs, and start it again afterwards, also if the restore fails
    #[arg(long, conflicts_with = "no_wait")]
    pub restart: bool,
    #[command(flatten)]
    pub wait: Wait,
}

/// A restore into a container that exists.
pub struct Restore<'a> {
    pub container: &'a v1::Container,
    /// The backup or snapshot, in words.
    pub source: &'a str,
    /// The only path that it changes.
    pub path: Option<&'a str>,
    pub replaces: bool,
}

/// Prints the steps of a plan.
pub fn print_plan(session: &Session, steps: &[String]) {
    let people = || format!("{}\nnothing was changed", steps.join("\n"));
    output::answer(session.format, || json!({ "steps": steps }), people);
}

/// Returns the step of a plan that says what becomes of the present files.
pub fn keeping(files: &str) -> String {
    let days = cluster::REPLACED_KEPT_FOR.as_millis() / 86_400_000;
    format!("{files} would be kept as a snapshot for {days} days, so the storage needs space for both")
}

/// Awaits `work`. On Ctrl-C it prints `goes_on`, and ends this program.
pub async fn interruptible<T>(goes_on: &str, work: impl Future<Output = T>) -> T {
    tokio::select! {
        done = work => done,
        Ok(()) = tokio::signal::ctrl_c() => {
            eprintln!("\ninterrupted: {goes_on}");
            std::process::exit(INTERRUPTED)
        }
    }
}

/// Returns the words for Ctrl-C during a restore that the cluster carries out.
pub fn goes_on(what: &str) -> String {
    format!(
        "the restore of {what} goes on in the cluster; `quoratectl operation list` shows it, and `operation cancel` ends it"
    )
}

/// Returns how to undo the restore that has made `before` into `after`, as the end of a message.
pub fn way_back(before: &v1::Container, after: &v1::Container) -> String {
    let is_new = |it: &&v1::Snapshot| before.snapshots.iter().all(|known| known.name != it.name);
    let kept = after.snapshots.iter().filter(is_new).find_map(|it| Some((&it.name, it.replaced.as_ref()?)));
    let (Some((snapshot, kept)), Some(spec)) = (kept, &after.spec) else { return String::new() };
    let until = utc(kept.expires_unix_ms);
    format!("\nuntil {until}, `quoratectl snapshot restore {} {snapshot}` brings back the old files", spec.name)
}

impl Restore<'_> {
    fn name(&self) -> &str {
        self.container.spec.as_ref().map_or("", |spec| &spec.name)
    }

    fn runs(&self) -> bool {
        self.container.desired() == v1::DesiredState::Running
    }

    /// Returns the shared disk or the node's folder that the path lies in.
    fn mount_point(&self) -> Option<&String> {
        let (path, spec) = (Path::new(self.path?), self.container.spec.as_ref()?);
        let mut points = spec.disks.iter().map(|it| &it.path).chain(spec.folders.iter().map(|it| &it.path));
        points.find(|point| path.starts_with(point))
    }

    /// Makes the cluster's refusals that can be foreseen, so that no container is stopped in vain.
    fn check(&self, options: Options) -> Result<()> {
        let name = self.name();
        if self.replaces && self.container.epoch > 0 && self.container.spec.as_ref().is_some_and(|it| it.protected()) {
            let next = format!("restore into a copy, or run `quoratectl container set {name} --protected=false`");
            bail!(CliError::refused(format!("{name} is protected, and this would overwrite its files"), next));
        }
        if let Some(point) = self.mount_point().filter(|_| options.restart && self.runs()) {
            bail!(CliError::refused(format!("{point} is mounted only while {name} runs"), "leave out --restart"));
        }
        if self.path.is_none() && self.runs() && !options.restart {
            bail!(CliError::refused(format!("{name} is wanted running"), "stop it first, or give --restart"));
        }
        Ok(())
    }

    /// Returns a warning if an earlier version of these files makes way for this one.
    fn surplus(&self) -> Option<String> {
        let is_version = |it: &&v1::Snapshot| {
            it.replaced.as_ref().is_some_and(|kept| !kept.unconfirmed && kept.path == self.path.unwrap_or_default())
        };
        let versions: Vec<_> = self.container.snapshots.iter().filter(is_version).collect();
        (self.replaces && versions.len() >= REPLACED_MAX).then(|| {
            let name = &versions[1].name;
            format!(
                "if this succeeds, it removes snapshot {name}, because at most {REPLACED_MAX} replaced versions stay"
            )
        })
    }

    fn steps(&self, restarts: bool) -> Vec<String> {
        let (name, source) = (self.name(), self.source);
        let files = self.path.map_or(format!("all files of {name}"), |path| format!("{path} in {name}"));
        let is_in_group = self.container.spec.as_ref().is_some_and(|spec| !spec.group.is_empty());
        let others = if is_in_group { ", and so would the members of its group that need it" } else { "" };
        let steps = [
            restarts.then(|| format!("{name} would be stopped{others}")),
            Some(format!("{files} would be restored from {source}")),
            (self.replaces && self.container.epoch > 0).then(|| keeping("what is there now")),
            self.surplus(),
            restarts.then(|| format!("{name} would be started again")),
        ];
        steps.into_iter().flatten().collect()
    }

    /// Awaits `restore`, with the stop and start around it. Returns `None` after a plan, which ends with `notes`.
    pub async fn run<T>(
        &self,
        (session, options): (&Session, Options),
        notes: &[String],
        restore: impl Future<Output = Result<T>>,
    ) -> Result<Option<T>> {
        let (name, restarts) = (self.name(), options.restart && self.runs());
        // An order without these options gets the cluster's own answer, which also knows a repeated request id.
        if options.plan || options.restart {
            self.check(options)?;
        }
        if options.plan {
            print_plan(session, &[self.steps(restarts), notes.to_vec()].concat());
            return Ok(None);
        }
        self.surplus().iter().for_each(|warning| eprintln!("note: {warning}"));
        if !restarts {
            return interruptible(&goes_on(name), restore).await.map(Some);
        }
        let stays = format!("{name} stays stopped until `quoratectl container start {name}`");
        let restored = match interruptible(&format!("nothing is restored; {stays}"), self.stop(session)).await {
            Ok(()) => interruptible(&format!("{}; {stays}", goes_on(name)), restore).await,
            Err(error) => Err(error),
        };
        let started = interruptible(&format!("{name} is being started"), self.start(session)).await;
        match (restored, started) {
            (Ok(restored), Ok(())) => Ok(Some(restored)),
            (Ok(_), Err(error)) => {
                let undo = get(session, name).await.map(|now| way_back(self.container, &now)).unwrap_or_default();
                bail!("{name} is restored, but has not started: {error:#}{undo}")
            }
            (Err(error), started) => {
                eprintln!("note: {}", started.map_or(stays, |()| format!("{name} runs again")));
                Err(error)
            }
        }
    }

    async fn stop(&self, session: &Session) -> Result<()> {
        let (name, container) = (self.name(), format!("@{}", self.container.id));
        let request = v1::StopContainerRequest { container: container.clone(), ..Default::default() };
        let change = session.order(request, &format!("stop {name}")).await?;
        stopped(session, name, &container, change.revision).await.map(drop)
    }

    async fn start(&self, session: &Session) -> Result<()> {
        let (name, container) = (self.name(), format!("@{}", self.container.id));
        let epoch = get(session, &container).await?.epoch;
        let request = v1::StartContainerRequest { container: container.clone(), ..Default::default() };
        let change = session.order(request, &format!("start {name}")).await?;
        Box::pin(booted(session, name, &container, (change.revision, epoch + 1))).await.map(drop)
    }
}
