//! `quorate-agent freeze`: freezes a container, takes it out of its bridges and saves it. The container stays frozen as
//! long as the agent keeps this program's input open. When that ends, also by the agent's death, it runs on.
//! The freezer is that of cgroup2, where SIGKILL still works, so the guard ends a frozen container like any other.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::process::{Resource, Rlimit, Signal};
use serde::{Deserialize, Serialize};

use super::cgroup_tree::Tree;
use super::criu::{self, Criu, Failure, Options, Pair};
use super::deleted::Mounts;
use super::image::{BOOT_ID, Externals, Image, NETWORK, round_name};
use super::network::{self, firewall};
use super::user_namespace::{self, OwnUsers};
use super::{obstacles, page_tables};
use crate::host::mountinfo::{self, Mount};
use crate::network::pause;
use crate::network::pause::backlog::{self, Backlog};

/// Time for all processes to freeze. One that takes longer waits for a storage.
const FREEZES_WITHIN: Duration = Duration::from_secs(1);
const FREEZE_LOOK: Duration = Duration::from_micros(500);
/// Time for CRIU to clean up after a dump was cancelled. After that the container is killed.
pub(super) const CANCELS_WITHIN: Duration = Duration::from_secs(5);
/// File in the bundle. It is locked by this program, and not empty while the container may be frozen. A pause for a backup
/// takes the same lock.
pub const MARK: &str = "frozen";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DumpPlan {
    pub criu: PathBuf,
    pub image: Image,
    /// Folder of the container's cgroup in cgroup2.
    pub group: PathBuf,
    /// Its first process.
    pub pid: i32,
    pub bundle: PathBuf,
    /// The file that takes its output, in the starter's mounts.
    pub output: PathBuf,
    /// Run folder of the agent and name of the workload, which together name its interfaces.
    pub run_dir: PathBuf,
    pub leaf: String,
    /// Number of rounds of a pre-copy that are complete.
    #[serde(default)]
    pub rounds: u8,
}

/// The one line that the program prints.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Saved,
    Refused(String),
}

/// The running program, as the agent holds it.
pub struct Frozen {
    process: Child,
    outcome: Receiver<Outcome>,
    pub plan: DumpPlan,
}

impl Frozen {
    pub fn begin(plan: DumpPlan) -> io::Result<Frozen> {
        let mut command = Command::new("/proc/self/exe");
        command.arg("freeze").arg(serde_json::to_string(&plan)?).process_group(0);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(process.stdout.take().expect("it was piped"));
        let (say, outcome) = mpsc::channel();
        std::thread::spawn(move || {
            let said = output.lines().next().and_then(|line| serde_json::from_str(&line.ok()?).ok());
            said.map(|said| say.send(said))
        });
        Ok(Frozen { process, outcome, plan })
    }

    /// Waits for the end of the dump. `None` if it goes on.
    pub fn outcome(&self, within: Duration) -> Option<Outcome> {
        match self.outcome.recv_timeout(within) {
            Ok(outcome) => Some(outcome),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Outcome::Refused("the dump has ended without a result".into())),
        }
    }

    /// Cancels the dump and lets the container run on. False if it had to be killed instead.
    pub fn release(mut self) -> bool {
        drop(self.process.stdin.take());
        let is_unharmed = self.process.wait().is_ok_and(|ended| ended.success());
        if !is_unharmed {
            kill(&self.plan.group);
        }
        is_unharmed
    }

    /// Ends the program without a thaw, for a container that is being killed.
    pub fn abandon(mut self) {
        kill(&self.plan.group);
        let _ = self.process.kill();
        // Its end waits for the kernel to close a packet socket, and the target waits for this stop.
        std::thread::spawn(move || self.process.wait());
    }
}

/// Kills the container if this program died while it was frozen: it would never run again, or with code of CRIU in it.
pub fn end_if_orphaned(bundle: &Path, group: &Path) {
    let Ok(mark) = File::open(bundle.join(MARK)) else { return };
    if mark.try_lock().is_ok() && mark.metadata().is_ok_and(|found| found.len() > 0) {
        tracing::warn!(group = %group.display(), "killing a container whose dump was interrupted");
        kill(group);
    }
}

pub(super) fn kill(group: &Path) {
    let _ = fs::write(group.join("cgroup.kill"), "1");
}

/// The program itself. It fails only if the container cannot run on, and has killed it then.
pub fn run(plan: &DumpPlan) -> anyhow::Result<()> {
    let Prepared { mut mark, criu, netns, users } = match prepare(plan) {
        Ok(prepared) => prepared,
        Err(error) => {
            say(&Outcome::Refused(format!("{error:#}")));
            return Ok(());
        }
    };
    let (done, dumping) = mpsc::channel::<()>();
    let pid = criu.pid();
    let until_released = std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        if dumping.try_recv() == Err(mpsc::TryRecvError::Empty) {
            // CRIU's next write fails, and it cleans up.
            let _ = rustix::process::prlimit(Some(pid), Resource::Fsize, Rlimit { current: Some(0), maximum: Some(0) });
            if dumping.recv_timeout(CANCELS_WITHIN) == Err(RecvTimeoutError::Timeout) {
                let _ = rustix::process::kill_process(pid, Signal::KILL);
            }
        }
    });
    let backlog = Backlog::open(&plan.run_dir, &plan.leaf);
    // Frozen first: a segment that is sent after the unplugging would be repeated only after a second.
    let frozen = mark.write_all(b"1").map_err(Into::into).and_then(|()| freeze(&plan.group));
    // An obstacle may have come since the last look. Some would make CRIU hang, and some would show only at the restore.
    let obstacle = || obstacles::find(&plan.group, plan.pid);
    let frozen = frozen.and_then(|()| obstacle().map_or(Ok(()), |obstacle| Err(anyhow!(obstacle.reason))));
    let frozen = frozen.and_then(|()| Ok(plan.image.write_groups(&Tree::of(&plan.group)?)?));
    let before = Some(plan.rounds).filter(|rounds| *rounds > 0).map(|last| plan.image.round(last));
    let frozen = frozen.and_then(|()| before.map_or(Ok(()), |before| page_tables::mark_untracked(plan, &before, None)));
    // Without it clients only wait longer.
    let backlog = backlog.and_then(|backlog| backlog.begin().map(|()| backlog)).ok();
    let arrived = || backlog.as_ref().map(Backlog::take).unwrap_or_default();
    let unplugged = frozen.and_then(|()| pause::unplug(&plan.run_dir, &plan.leaf).context("unplug"));
    // Not earlier: a router's advertisement could change it before CRIU reads it.
    let unplugged = unplugged.and_then(|()| save_network(plan));
    let saved = match (unplugged, users) {
        (Ok(()), Some(users)) => users.while_saved(&netns, || criu.dump(&plan.image.0)),
        (Ok(()), None) => criu.dump(&plan.image.0),
        (Err(error), _) => Err(Failure::Refused(format!("{error:#}"))),
    };
    drop(done);
    let saved = saved.and_then(|()| finish_image(plan).map_err(|error| Failure::Refused(format!("{error:#}"))));
    drop(netns);
    let frames = arrived();
    match saved {
        Ok(()) => {
            let _ = plan.image.write_backlog(&frames);
            say(&Outcome::Saved);
            let _ = until_released.join();
        }
        Err(Failure::Refused(reason)) => say(&Outcome::Refused(reason)),
        Err(Failure::Broken(reason)) => {
            kill(&plan.group);
            bail!("{} is killed, because it may be damaged: {reason}", plan.leaf);
        }
    }
    let plugged = pause::plug_in(&plan.run_dir, &plan.leaf);
    if let Err(error) =
        plugged.and_then(|()| backlog::deliver(&plan.run_dir, &plan.leaf, &[frames, arrived()].concat()))
    {
        guard::say!("quorate-agent: connect {} again: {error}", plan.leaf);
    }
    fs::write(plan.group.join("cgroup.freeze"), "0").inspect_err(|_| kill(&plan.group)).context("thaw")?;
    Ok(mark.set_len(0)?)
}

fn save_network(plan: &DumpPlan) -> anyhow::Result<()> {
    let (processes, own) = (obstacles::processes(&plan.group, plan.pid), obstacles::own_network(plan.pid));
    network::Saved::of(&processes, own.as_ref())?.write(&plan.image).context("write its image")
}

/// Errs if CRIU has written an image that lacks something.
fn finish_image(plan: &DumpPlan) -> anyhow::Result<()> {
    firewall::drop_empty_dumps(&plan.image).context("write its image")?;
    Mounts::of(plan.pid).check_saved(&plan.image)?;
    networks(plan).iter().try_for_each(|netns| firewall::check_saved(netns, &plan.image))
}

fn networks(plan: &DumpPlan) -> Vec<File> {
    obstacles::networks(&obstacles::processes(&plan.group, plan.pid), plan.pid)
}

/// The agent may be gone.
fn say(outcome: &Outcome) {
    let _ = writeln!(io::stdout(), "{}", serde_json::to_string(outcome).unwrap_or_default());
}

struct Prepared {
    mark: File,
    criu: Criu,
    netns: File,
    users: Option<OwnUsers>,
}

/// Locks the container's [`MARK`], and joins the tree of the guard, which then ends this process with the container.
pub(super) fn take_turn(plan: &DumpPlan) -> anyhow::Result<File> {
    let mark = File::options().create(true).append(true).open(plan.bundle.join(MARK)).context("open its bundle")?;
    mark.lock().context("wait for an earlier dump")?;
    if mark.metadata()?.len() > 0 {
        kill(&plan.group);
        bail!("an earlier dump was interrupted");
    }
    let own = plan.group.with_file_name(guard::cgroup::SAVING);
    fs::create_dir_all(&own)
        .and_then(|()| fs::write(own.join("cgroup.procs"), "0"))
        .context("join the guard's tree")?;
    Ok(mark)
}

/// Does everything that can be done while the container runs.
fn prepare(plan: &DumpPlan) -> anyhow::Result<Prepared> {
    let mark = take_turn(plan)?;
    networks(plan).iter().try_for_each(firewall::check_listing)?;
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", plan.pid)).context("read its cgroups")?;
    let mut options = Options {
        // CRIU would otherwise save only groups with processes, and lose the owners and limits of those above them.
        cgroup_roots: criu::cgroup_roots(&groups, &plan.leaf),
        pid: Some(plan.pid),
        leave_running: true,
        link_remap: true,
        parent: if plan.rounds > 0 { round_name(plan.rounds) } else { String::new() },
        track_memory: plan.rounds > 0,
        freeze_cgroup: plan.group.to_string_lossy().into_owned(),
        ..Options::usual(criu::CGROUPS_SOFT)
    };
    let netns = File::open(format!("/proc/{}/ns/net", plan.pid)).context("open its network namespace")?;
    let users = OwnUsers::of(plan.pid, &netns).context("read its settings")?;
    let externals =
        Externals { users, rounds: plan.rounds, ..externals(plan, &mut options).context("check its mounts")? };
    if externals.users.is_some() {
        user_namespace::detach_from_node(plan.pid).context("make its mounts private")?;
    } else {
        options.external.push(format!("net[{}]:{NETWORK}", netns.metadata()?.ino()));
    }
    plan.image.write_externals(&externals).context("write its image")?;
    Ok(Prepared { mark, criu: Criu::start(&plan.criu, options)?, netns, users: externals.users })
}

pub(super) fn freeze(group: &Path) -> anyhow::Result<()> {
    fs::write(group.join("cgroup.freeze"), "1").context("freeze")?;
    let until = Instant::now() + FREEZES_WITHIN;
    while !fs::read_to_string(group.join("cgroup.events"))?.contains("frozen 1") {
        if Instant::now() > until {
            bail!("its processes did not freeze within {} s", FREEZES_WITHIN.as_secs());
        }
        std::thread::sleep(FREEZE_LOOK);
    }
    Ok(())
}

/// Names everything that the container has of its node. Mounts are recognised by their files, because a destination in
/// the bundle may lead through links.
fn externals(plan: &DumpPlan, options: &mut Options) -> anyhow::Result<Externals> {
    let starter = super::status(plan.pid, "PPid:").context("it has ended")?;
    let seen_by = |pid: &str, path: &Path| PathBuf::from(format!("/proc/{}/root{}", pid.trim(), path.display()));
    let identity = |found: &fs::Metadata| (found.dev(), found.ino());
    let (mut externals, mut sources) = (Externals::default(), Vec::new());
    for (destination, source) in super::binds(&plan.bundle.join("config.json"))? {
        if destination == Path::new(BOOT_ID) {
            externals.boot_id = fs::read_to_string(seen_by(&starter, &source)).ok();
        }
        sources.extend(fs::metadata(seen_by(&starter, &source)).map(|found| (identity(&found), destination)));
    }
    for Mount { id, point, options: mounted_with, .. } in mountinfo::of(plan.pid)? {
        let inside = seen_by(&plan.pid.to_string(), &point);
        let Ok(found) = fs::symlink_metadata(&inside) else { continue };
        let bound = sources.iter().find(|(source, _)| *source == identity(&found));
        let is_masked = found.file_type().is_char_device() && found.rdev() == rustix::fs::makedev(1, 3);
        if bound.is_some() || is_masked {
            let name = format!("mount-{}", externals.mounts.len());
            options.external_mounts.push(Pair { key: point.to_string_lossy().into_owned(), value: name.clone() });
            // The options of a covered mount say nothing about the source of the one above.
            let above = rustix::fs::statx(CWD, &inside, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::MNT_ID);
            if above.is_ok_and(|above| id == above.stx_mnt_id) {
                externals.mount_options.insert(name.clone(), mounted_with);
            }
            externals.mounts.push((name, bound.map(|(_, destination)| destination.clone())));
        }
    }
    if let Ok(pipe) = fs::read_to_string(plan.bundle.join(guard::relay::NOTE)) {
        // CRIU saves one end of a pipe without being told.
        return Ok(Externals { output: Some(pipe), ..externals });
    }
    if let Ok(output) = fs::metadata(&plan.output) {
        let mounts = mountinfo::of(starter.trim())?;
        // The runtime's cover for our folder may have been propagated to these mounts.
        let id_at = |point: &Path| {
            let mut uncovered = mounts.iter().filter(|mount| mount.kind != "tmpfs" || mount.source != "tmpfs");
            uncovered.find(|mount| mount.point == point).map(|mount| mount.id)
        };
        let shifted = super::shifted_outputs(&plan.bundle.join("config.json"))?;
        let plain = || rustix::fs::statx(CWD, seen_by(&starter, &plan.output), AtFlags::empty(), StatxFlags::MNT_ID);
        let mount = shifted.iter().find_map(|(_, point)| id_at(point)).or_else(|| Some(plain().ok()?.stx_mnt_id));
        externals.output = mount.map(|mount: u64| format!("file[{mount:x}:{:x}]", output.ino()));
    }
    options.external.extend(externals.output.clone());
    Ok(externals)
}
