//! Starts the guard, keeps it running, and writes the core's orders into its slot.
//! In: deadlines, terms, latches. Out: `GuardReport`, whenever it changed. The guard outlives the agent: it has a
//! session of its own, and is never told to end while a workload may run.
//! The slot is memory, so nothing here waits. No deadline is made up here.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{FencingClass, Incarnation, Moment, Span};
use decide::{GuardReport, Watched};
use guard::{SlotError, SlotState};
use rustix::process::{Pid, Signal};

use crate::chain;
use crate::config::{Config, GuardConfig, GuardStart};
use crate::host::clock;
use crate::host::guard_link::GuardLink;

/// File in the run folder that exists once an agent has had a guard.
pub(crate) const GUARD_PID: &str = "guard.pid";
/// Pause between two attempts to start a guard.
const START_AGAIN: Duration = Duration::from_millis(300);
/// Time from the guard's start to its first tick, on a busy machine.
const FIRST_TICK_WITHIN: Duration = Duration::from_secs(10);
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

#[derive(Debug, thiserror::Error)]
pub enum GuardingError {
    #[error("guard slot")]
    Slot(#[from] SlotError),
    #[error("{operation} {path}")]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("the guard did not start within {} s ({slot}); see {log}", FIRST_TICK_WITHIN.as_secs())]
    NoGuard { slot: PathBuf, log: PathBuf },
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> GuardingError {
    let path = path.to_owned();
    move |source| GuardingError::Io { operation, path, source }
}

/// Files that agent and guard of one node share.
#[derive(Clone, Debug)]
pub struct Places {
    pub slot: PathBuf,
    pub run_dir: PathBuf,
    /// Folder of the guard's records.
    pub records: PathBuf,
    pub log: PathBuf,
}

/// The agent's side of the slot.
pub struct Guarding {
    config: GuardConfig,
    places: Places,
    link: Arc<GuardLink>,
    child: Option<Child>,
    /// The guard was running before this agent started.
    found: bool,
    started: Option<Instant>,
    /// Orders that are not in the slot yet, because it was full.
    pending: Vec<(Incarnation, Pending)>,
    said: Option<GuardReport>,
    reported_stopped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pending {
    Open,
    Latch,
}

impl Guarding {
    /// Finds the guard of this node or starts one, and waits until it watches the slot. Blocks.
    pub fn begin(config: &Config) -> Result<Guarding, GuardingError> {
        let places = Places::find(config)?;
        forget_another_boot(config, &places)?;
        let mut child = None;
        let since = Instant::now();
        let mut started: Option<Instant> = None;
        let found = GuardLink::attach(&places.slot, &places.run_dir).is_ok_and(|link| is_there(&link));
        let link = loop {
            if let Some(link) = watched(&places)? {
                break link;
            }
            rouse(&places);
            if config.guard.start == GuardStart::Agent && started.is_none_or(|at| at.elapsed() > START_AGAIN) {
                reap(&mut child);
                if child.is_none() {
                    child = Some(start(&config.guard, &places)?);
                }
                started = Some(Instant::now());
            }
            if since.elapsed() > FIRST_TICK_WITHIN {
                return Err(GuardingError::NoGuard { slot: places.slot, log: places.log });
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        let guarding = Guarding {
            config: config.guard.clone(),
            places,
            link: Arc::new(link),
            child,
            found,
            started,
            pending: Vec::new(),
            said: None,
            reported_stopped: false,
        };
        guarding.link.tick();
        guarding.note_pid();
        Ok(guarding)
    }

    pub fn was_found(&self) -> bool {
        self.found
    }

    pub fn link(&self) -> &Arc<GuardLink> {
        &self.link
    }

    pub fn places(&self) -> &Places {
        &self.places
    }

    /// The node's fencing class: what proves its end while nothing is heard of it, with the reason.
    pub fn fencing_class(&self) -> (FencingClass, Arc<str>) {
        if self.config.fence_by_power {
            return (
                FencingClass::F0,
                "only a fence method or an operator proves that it is off (fence-by-power)".into(),
            );
        }
        let class = self.link.fencing_class();
        (if class.enforced { FencingClass::F1 } else { FencingClass::F0 }, class.reason.into())
    }

    /// Ticks, looks after the guard, and returns the content of the slot if that changed. Needed at least every 100
    /// ms, or every 400 ms while `is_idle`.
    pub fn look(&mut self) -> Option<GuardReport> {
        let alive = self.link.tick();
        self.carry_out_pending();
        if !alive {
            self.revive();
        }
        let says = self.link.says();
        if self.said == Some(says) {
            return None;
        }
        if self.said.is_none_or(|before| before.alive != says.alive) {
            self.note_pid();
            self.reported_stopped = false;
        }
        self.said = Some(says);
        self.said
    }

    /// Whether the guard was well at the last look, and nothing is expected from it soon.
    pub fn is_idle(&self) -> bool {
        self.said.is_some_and(|says| says.alive) && self.pending.is_empty() && self.link.slot().is_idle()
    }

    pub fn deadline(&mut self, incarnation: Incarnation, at: Option<Moment>) {
        let Some(at) = at else { return self.order(incarnation, Pending::Open) };
        match self.link.set_deadline(incarnation, Some(at)) {
            // The core learns about a latch from the next look.
            Ok(()) | Err(SlotError::Latched { .. }) => {}
            Err(error) => tracing::error!(%incarnation, error = %chain(&error), "the guard's slot refused a deadline"),
        }
    }

    pub fn terms(&self, lease: Span, kill: Span, margin: Span) {
        self.link.want_terms(lease, kill, margin);
    }

    pub fn latch(&mut self, incarnation: Incarnation) {
        self.order(incarnation, Pending::Latch);
    }

    /// Ends the guard. Allowed only after the node has left, when nothing runs that the guard would have to end.
    pub fn dismiss(mut self) {
        if self.config.start == GuardStart::External {
            return;
        }
        if let Some(pid) = self.guard_pid() {
            let _ = rustix::process::kill_process(pid, Signal::TERM);
        }
        if let Some(mut child) = self.child.take() {
            let _ = child.wait();
        }
    }

    fn order(&mut self, incarnation: Incarnation, what: Pending) {
        if !self.pending.contains(&(incarnation, what)) {
            self.pending.push((incarnation, what));
        }
        self.carry_out_pending();
    }

    fn carry_out_pending(&mut self) {
        let link = &self.link;
        self.pending.retain(|(incarnation, what)| {
            let done = match what {
                Pending::Open => match link.set_deadline(*incarnation, None) {
                    // The number is below one that was opened before. The core sees the newest one in the slot.
                    Err(SlotError::Reused { .. }) => Ok(()),
                    other => other,
                },
                Pending::Latch => link.latch(*incarnation),
            };
            if let Err(error) = &done {
                tracing::warn!(%incarnation, error = %chain(error), "the guard's slot cannot take this order yet, trying again");
            }
            done.is_err()
        });
    }

    /// Looks after a guard that does not tick. A stopped one was told to continue. One that has not done what was due
    /// is killed, and the kernel ends the workloads with it. A dead one gets a successor.
    fn revive(&mut self) {
        if has_left_undone(&self.link.slot().state(), clock::now()) {
            self.link.kill();
        }
        if self.config.start == GuardStart::External {
            return;
        }
        reap(&mut self.child);
        if let Some(pid) = self.guard_pid() {
            if !self.reported_stopped {
                tracing::error!(guard = pid.as_raw_nonzero().get(), "the guard has stopped; waking it");
                self.reported_stopped = true;
            }
            return;
        }
        if self.started.is_some_and(|at| at.elapsed() < START_AGAIN) {
            return;
        }
        self.started = Some(Instant::now());
        match start(&self.config, &self.places) {
            Ok(child) => {
                tracing::warn!(guard = child.id(), "the guard was gone and is started again");
                self.child = Some(child);
            }
            Err(error) => tracing::error!(error = %chain(&error), "cannot start the guard"),
        }
    }

    /// Pid of the guard. Its name is checked, because the kernel may have given the number to another process.
    fn guard_pid(&self) -> Option<Pid> {
        let number = self.link.slot().state().guard_pid;
        is_guard(number).then(|| Pid::from_raw(number)).flatten()
    }

    /// Writes the guard's pid to a file, for `quorate-agent leave` and for tests that cut the power of a machine.
    fn note_pid(&self) {
        let path = self.places.run_dir.join(GUARD_PID);
        // A reader must never find the file empty.
        let (new, text) = (path.with_extension("new"), format!("{}\n", self.link.slot().state().guard_pid));
        let _ = fs::write(&new, text).and_then(|()| fs::rename(&new, path));
    }
}

impl Places {
    fn find(config: &Config) -> Result<Places, GuardingError> {
        let run_dir = config.run_dir.clone();
        for folder in [&run_dir, &config.state_dir] {
            make_private(folder).map_err(io_error("create directory", folder))?;
        }
        let slot = match &config.guard.slot {
            Some(slot) => slot.clone(),
            None => slot_in_memory(&run_dir)?,
        };
        let records = config.state_dir.join("guard");
        Ok(Places { slot, records, log: run_dir.join("guard.log"), run_dir })
    }
}

/// Chooses the place of the slot: in the run folder if that is in memory, else in /dev/shm, under a name made from
/// the run folder. Writing to a page of a file on disk can block while the kernel writes it back.
fn slot_in_memory(run_dir: &Path) -> Result<PathBuf, GuardingError> {
    let in_memory = |path: &Path| rustix::fs::statfs(path).is_ok_and(|found| found.f_type == TMPFS_MAGIC);
    let shm = Path::new("/dev/shm");
    if in_memory(run_dir) || !in_memory(shm) {
        return Ok(run_dir.join("slot"));
    }
    let user = rustix::process::getuid().as_raw();
    let folder = shm.join(format!("quorate-{user}"));
    make_private(&folder).map_err(io_error("create directory", &folder))?;
    let found = fs::symlink_metadata(&folder).map_err(io_error("check", &folder))?;
    if !found.is_dir() || found.uid() != user || found.mode() & 0o077 != 0 {
        // Another user made the folder, and could put any deadline into the slot.
        return Ok(run_dir.join("slot"));
    }
    let place = fs::canonicalize(run_dir).map_err(io_error("find", run_dir))?;
    let words = place.to_string_lossy();
    let name = crc32fast::hash(words.as_bytes());
    let turned: String = words.chars().rev().collect();
    let slot = folder.join(format!("{name:08x}{:08x}.slot", crc32fast::hash(turned.as_bytes())));
    let link = run_dir.join("slot");
    if fs::read_link(&link).ok().as_deref() != Some(&slot) {
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(&slot, &link).map_err(io_error("link", &link))?;
    }
    Ok(slot)
}

fn make_private(folder: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Removes what the run folder holds of an earlier boot. A deadline from there would be wrong.
fn forget_another_boot(config: &Config, places: &Places) -> Result<(), GuardingError> {
    let kernel = clock::boot_id().map_err(io_error("read", Path::new("/proc/sys/kernel/random/boot_id")))?;
    let now = format!("{kernel} {}\n", config.boot);
    let path = places.run_dir.join("boot");
    let before = fs::read_to_string(&path).unwrap_or_default();
    if before == now {
        return Ok(());
    }
    let same_kernel = before.split(' ').next() == Some(&kernel.to_string());
    let guarded = watched(places).is_ok_and(|link| link.is_some());
    if same_kernel && guarded {
        tracing::warn!("a new boot id was given while a guard of the old one is running; that guard stays");
    } else {
        let _ = fs::remove_file(&places.slot);
        for entry in fs::read_dir(&places.run_dir).map_err(io_error("read", &places.run_dir))?.flatten() {
            if entry.path().extension() == Some(OsStr::new("sock")) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
    fs::write(&path, now).map_err(io_error("write", &path))
}

/// Opens the slot, if a guard watches it now.
fn watched(places: &Places) -> Result<Option<GuardLink>, SlotError> {
    match GuardLink::attach(&places.slot, &places.run_dir) {
        Ok(link) => {
            let watched = link.is_alive() && is_guard(link.slot().state().guard_pid);
            Ok(watched.then_some(link))
        }
        Err(SlotError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Wakes a stopped guard, which keeps its lock, so that no other can start. One that let a deadline pass is killed.
/// Nobody else may be left to do that, because the agent before this one may have ended at the same moment.
fn rouse(places: &Places) {
    if let Ok(link) = GuardLink::attach(&places.slot, &places.run_dir)
        && is_guard(link.slot().state().guard_pid)
        && !link.tick()
        && has_left_undone(&link.slot().state(), clock::now())
    {
        tracing::error!("killing a stopped guard that has missed a deadline; the kernel kills its containers with it");
        link.kill();
    }
}

/// Whether a guard that does not tick has to be killed and replaced.
fn has_left_undone(slot: &SlotState, now: Moment) -> bool {
    let newest = slot.incarnations.iter().map(|found| found.incarnation).max();
    let still_for = slot.sees_what_is_left().then(|| now.since(Moment(slot.guard_tick_ns)));
    slot.incarnations.iter().any(|found| {
        let watched = Watched {
            deadline: (found.deadline_ns != 0).then_some(Moment(found.deadline_ns)),
            kill: Span::millis(slot.terms.kill_ms.into()),
            noted: found.latch_recorded,
            ended: found.ended,
            newest: Some(found.incarnation) == newest,
        };
        watched.is_left_undone(now, still_for)
    })
}

/// Whether the guard's process exists, even if it is stopped.
pub fn is_there(link: &GuardLink) -> bool {
    is_guard(link.slot().state().guard_pid)
}

fn is_guard(pid: i32) -> bool {
    let state = |text: &str| text.rsplit(')').next().and_then(|rest| rest.trim().chars().next());
    pid > 0
        && fs::read_to_string(format!("/proc/{pid}/stat"))
            .is_ok_and(|text| text.contains("(quorate-guard)") && !matches!(state(&text), Some('Z' | 'X')))
}

fn reap(child: &mut Option<Child>) {
    if child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None))) {
        *child = None;
    }
}

fn start(config: &GuardConfig, places: &Places) -> Result<Child, GuardingError> {
    let log = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&places.log)
        .map_err(io_error("open", &places.log))?;
    let errors = log.try_clone().map_err(io_error("open", &places.log))?;
    let mut command = Command::new(&config.program);
    command
        .arg("--slot")
        .arg(&places.slot)
        .arg("--run-dir")
        .arg(&places.run_dir)
        .arg("--state-dir")
        .arg(&places.records)
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors);
    if let Some(root) = &config.cgroup_root {
        command.arg("--cgroup-root").arg(root);
    }
    if let Some(watchdog) = &config.watchdog {
        command.arg("--watchdog").arg(watchdog);
    }
    if config.no_namespaces {
        command.arg("--no-namespaces");
    }
    if config.allow_reboot {
        command.arg("--allow-reboot");
    }
    // SAFETY: setsid is safe between fork and exec, and nothing else is done there.
    unsafe {
        command.pre_exec(|| {
            rustix::process::setsid()?;
            Ok(())
        });
    }
    command.spawn().map_err(io_error("start", &config.program))
}

#[cfg(test)]
mod tests {
    use guard::{IncarnationState, NamespaceState, Terms};

    use super::*;

    #[test]
    fn guard_that_stands_still_is_killed_for_what_is_due_and_not_done() {
        let open = IncarnationState {
            incarnation: 7,
            deadline_ns: 10_000_000_000,
            latched: None,
            latch_recorded: false,
            dead_at_ns: None,
            ended: false,
            overdue_at_ns: None,
            namespace: [NamespaceState::None; 2],
            init_pid: [0, 0],
        };
        let seen = |found: IncarnationState, ticked_ms: u64, ms: u64, facts: u64| {
            let terms = Terms { lease_ms: 3_000, kill_ms: 500 };
            let slot = SlotState {
                guard_pid: 1,
                guard_tick_ns: ticked_ms * 1_000_000,
                lateness_ns: 0,
                guard_starts: 1,
                agent_pid: 2,
                agent_tick_ns: 0,
                facts,
                terms,
                incarnations: vec![found],
            };
            has_left_undone(&slot, Moment(ms * 1_000_000))
        };
        let after = |found, ticked_ms, ms| seen(found, ticked_ms, ms, u64::MAX);
        let at = |found, ms| after(found, 9_900, ms);
        assert_eq!((at(open, 9_999), at(open, 10_001)), (false, true));
        assert!(!at(IncarnationState { deadline_ns: 0, ..open }, 99_999), "nothing ran yet");
        let at_it = IncarnationState { latch_recorded: true, ..open };
        assert_eq!((at(at_it, 12_899), at(at_it, 12_901)), (false, true), "K is over, and something may live");
        assert!(!after(at_it, 20_000, 20_300), "its kills hold it up");
        assert!(!seen(at_it, 9_900, 60_000, 0), "the next one would not see what is left");
        let overdue = IncarnationState { overdue_at_ns: Some(10_500_000_000), ..at_it };
        let dead = IncarnationState { dead_at_ns: Some(10_200_000_000), ..at_it };
        assert!(at(overdue, 60_000) && at(dead, 60_000), "without a record of its end the node never registers again");
        assert!(!at(IncarnationState { ended: true, ..dead }, 60_000));
    }
}
