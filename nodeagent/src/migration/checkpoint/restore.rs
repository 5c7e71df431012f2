//! `quorate-agent resume`: starts a container from saved memory. Runs in the starter, in place of the runtime.
//! The runtime first creates the container as for any start, which gives it its cgroups, limits and network
//! namespace. CRIU then restores the processes there, and the runtime is told that they are its container.
//! A system is created as for any start too, by `two_step_start`, which then executes this program in place of the runtime's `start`.
//! The point of no return is CRIU's step `post-restore`: every process exists, and none has run.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use guard::relay;
use rustix::event::{PollFd, PollFlags};
use rustix::process::{Pid, PidfdFlags, Signal};
use serde::{Deserialize, Serialize};

use super::criu::{self, Criu, Inherited, Options, Pair};
use super::image::{BOOT_ID, Image, NETWORK};
use super::network::{Saved, firewall, routes};
use super::post_restore::{self, RESUMED};
use super::user_namespace::OwnUsers;
use super::{adoption, cgroup_mounts, dumpable, losses, mount_flags, programs, shifted_outputs, systemd, terminal};
use crate::host::console;
use crate::host::idmap::lift_shared_limits;
use crate::network::{pause, plug};
use crate::storage::{LOG, OWN};

/// TMPFS_MAGIC of linux/magic.h.
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

/// Saved memory, and the program that resumes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Memory {
    pub criu: PathBuf,
    pub image: Image,
}

/// An older agent that still runs may call this program, so newer fields have defaults.
#[derive(Debug, Serialize, Deserialize)]
pub struct RestorePlan {
    pub memory: Memory,
    /// The runtime with its options, before the verb.
    pub runtime: Vec<OsString>,
    /// The runtime's folder for this container.
    pub state: PathBuf,
    /// Also the working directory.
    pub bundle: PathBuf,
    pub root: PathBuf,
    pub pid_file: PathBuf,
    /// The file that takes the container's output.
    pub output: PathBuf,
    /// The program that holds the console of a system.
    pub console: Option<PathBuf>,
    /// Run folder of the agent and name of the workload, which together name its interfaces.
    pub run_dir: PathBuf,
    pub leaf: String,
    /// Folder of its cgroup in cgroup2.
    #[serde(default)]
    pub group: PathBuf,
    /// Its interfaces, and the mount point of its network namespace.
    #[serde(default)]
    pub network: plug::PlugPlan,
    /// The runtime has created the container already, and named its first process in `pid_file`.
    #[serde(default)]
    pub is_created: bool,
}

pub fn run(plan: &RestorePlan) -> anyhow::Result<()> {
    let (Memory { criu, image }, config) = (&plan.memory, plan.bundle.join("config.json"));
    let externals = image.externals().context("read the image")?;
    image.link_rounds(externals.rounds).context("read the image")?;
    let tree = image.groups().context("read the image")?;
    let saved = Saved::take(image).context("read the image")?;
    // An older source leaves empty dumps in the image.
    [programs::patch, routes::patch, firewall::drop_empty_dumps, cgroup_mounts::patch]
        .iter()
        .try_for_each(|patch| patch(image))
        .context("adjust the image")?;
    let append = |path: &Path| guard::nfs::open(path, rustix::fs::OFlags::WRONLY | rustix::fs::OFlags::APPEND, 0);
    let output = guard::nfs::append(&plan.output).context("open the log")?;
    let output = shifted_outputs(&config)?.iter().find_map(|(path, _)| append(path).ok()).unwrap_or(output);
    let placeholder = if plan.is_created { created(plan)? } else { create(plan)? };
    let is_piped = externals.output.as_ref().is_some_and(|key| key.starts_with(relay::PIPE));
    let output = match console::holder(&std::env::current_exe()?).filter(|_| is_piped) {
        Some(holder) => {
            OwnedFd::from(relay::start(&holder, output, &plan.bundle).context("start quorate-console")?).into()
        }
        None => output,
    };
    let open_network = |pid: i32| File::open(format!("/proc/{pid}/ns/net")).context("open the network namespace");
    let mut network = open_network(placeholder)?;
    let groups = fs::read_to_string(format!("/proc/{placeholder}/cgroup")).context("read the cgroups")?;
    let users = externals.users.as_ref();
    users.map_or(Ok(()), |users| users.fit(placeholder))?;
    end(placeholder).context("stop the runtime's first process")?;
    tree.make(&plan.group).context("create its cgroups")?;

    let files = externals.output.clone().map(|key| (key, &output)).into_iter();
    let files = files.chain(users.is_none().then(|| (NETWORK.to_owned(), &network)));
    let mut options = Options {
        root: plan.root.to_string_lossy().into_owned(),
        external_mounts: sources(&externals.mounts, &config)?,
        inherited: files.map(|(key, file)| Inherited { key, fd: file.as_raw_fd() }).collect(),
        cgroup_roots: criu::cgroup_roots(&groups, &plan.leaf),
        shell_job: plan.console.is_some(),
        ..Options::usual(criu::CGROUPS_SOFT)
    };
    let mut remounts = Vec::new();
    if users.is_some() {
        // The runtime's cover for our folder has been propagated to this namespace, and hides sources of mounts.
        let beside_logs = shifted_outputs(&config)?.into_iter().map(|(log, _)| log.with_file_name(""));
        let data = super::binds(&config)?.into_iter().filter(|(destination, _)| destination == Path::new("/data"));
        for folder in &beside_logs.chain(data.map(|(_, source)| source.join(OWN))).collect::<Vec<_>>() {
            // The storage can be a tmpfs too, but a cover is empty.
            if rustix::fs::statfs(folder).is_ok_and(|found| found.f_type == TMPFS) && !folder.join(LOG).exists() {
                let _ = rustix::mount::unmount(folder, rustix::mount::UnmountFlags::DETACH);
            }
        }
        remounts = mount_flags::remounts(&options.external_mounts, &externals.mount_options)?;
        dumpable::patch(image).context("adjust the image")?;
        lift_shared_limits();
        image.open_to_all().context("give its user namespace access to the image")?;
        let ends = pause::take_ends(&network, &plan.network).context("take its interfaces")?;
        options.external = ends.iter().map(|(inside, here)| format!("netdev[{inside}]:{here}")).collect();
    }
    if let Some(id) = &externals.boot_id
        && let Some((_, file)) =
            super::binds(&config)?.iter().find(|(destination, _)| destination == Path::new(BOOT_ID))
    {
        fs::write(file, id).context("keep its boot id")?;
    }
    let (mut first, mut master, mut lost) = (0, None, Vec::new());
    let mut systemds = Vec::new();
    let criu = Criu::start_with(criu, options, remounts)?;
    let restored = criu.restore(&image.0, |notice, file| match notice.step.as_str() {
        "setup-namespaces" => {
            first = notice.pid;
            Ok(())
        }
        "post-setup-namespaces" => {
            if let Some(users) = users {
                network = open_network(first)?;
                users.complete(&network, &plan.network.netns)?;
                lost = saved.restore_objects(&network).context("complete its network")?;
            }
            tree.open(&plan.group)
        }
        "orphan-pts-master" => hold_console(plan, master.insert(file.context("criu sent no terminal")?)),
        "post-restore" => {
            adoption::adopt(&plan.state, placeholder, notice.pid).context("hand the container to its runtime")?;
            if terminal::is_stale(notice.pid) {
                complain(
                    "give it its console",
                    renew_console(plan, notice.pid, master.take()).map_err(io::Error::other),
                );
            }
            let_run(plan, notice.pid, &network, users)?;
            // Only now, so that switches hear it join its multicast groups.
            lost.extend(saved.restore_sockets(notice.pid));
            complain("note what it has lost", losses::note(&plan.bundle, &lost));
            Ok(())
        }
        "pre-resume" => {
            systemds = systemd::affected(first);
            complain("signal its systemd", systemd::reexecute(&systemds));
            Ok(())
        }
        "post-resume" => {
            complain("limit its cgroups", tree.limit(&plan.group).map_err(io::Error::other));
            post_restore::patch_pressure_watches(first);
            if users.is_some() && !plan.network.ends.is_empty() {
                complain("announce its addresses again", pause::announce_again(&network, &plan.network));
            }
            Ok(())
        }
        _ => Ok(()),
    });
    restored?;
    systemd::await_return(&systemds);
    Ok(())
}

/// Does the last steps before the processes run. An error means that they must not.
fn let_run(plan: &RestorePlan, pid: i32, network: &File, users: Option<&OwnUsers>) -> anyhow::Result<()> {
    let (image, RestorePlan { run_dir, leaf, bundle, .. }) = (&plan.memory.image, plan);
    fs::write(&plan.pid_file, pid.to_string()).context("write the pid file")?;
    std::os::unix::fs::symlink(&plan.state, bundle.join(RESUMED)).context("write to the bundle")?;
    let root = users.map_or(0, |users| users.first);
    complain("write /run/quorate/env", post_restore::write_variables(pid, root, &bundle.join("config.json")));
    ensure!(image.unseal(), "its memory is no longer valid");
    // Not earlier: without the sockets the kernel would answer every segment by a reset.
    complain("connect it", pause::plug_in(run_dir, leaf).and_then(|()| pause::announce(network)));
    complain(
        "deliver the TCP segments that arrived during its pause",
        pause::backlog::deliver(run_dir, leaf, &image.backlog()),
    );
    Ok(())
}

/// Logs a failure that is no reason to lose the container's memory.
fn complain(doing: &str, outcome: io::Result<()>) {
    if let Err(error) = outcome {
        guard::say!("quorate-agent: {doing}: {error}");
    }
}

/// Returns the process that waits in a container that was created before this program began.
fn created(plan: &RestorePlan) -> anyhow::Result<i32> {
    // Plugging it in has left this process in its network.
    let starter = rustix::process::getppid().context("the starter has ended")?;
    let of_node = File::open(format!("/proc/{}/ns/net", starter.as_raw_nonzero()))?;
    rustix::thread::move_into_link_name_space(of_node.as_fd(), None).context("enter the node's network")?;
    let pid = fs::read_to_string(&plan.pid_file)?.trim().parse().context("read the runtime's pid file")?;
    // The holder of the console ends with the process that this file names.
    fs::remove_file(&plan.pid_file)?;
    Ok(pid)
}

/// Has the runtime create the container, and returns the process that waits there for a start that never comes.
fn create(plan: &RestorePlan) -> anyhow::Result<i32> {
    let (program, words) = plan.runtime.split_first().context("no runtime is named")?;
    let pid_file = plan.bundle.join("placeholder");
    let mut command = Command::new(program);
    command
        .args(words)
        .arg("create")
        .arg("--pid-file")
        .arg(&pid_file)
        .arg("--bundle")
        .arg(&plan.bundle)
        .arg(&plan.leaf);
    let ended = command.stdin(Stdio::null()).status().with_context(|| format!("execute {}", program.display()))?;
    ensure!(ended.success(), "the runtime could not create the container ({ended})");
    fs::read_to_string(&pid_file)?.trim().parse().context("read the runtime's pid file")
}

fn end(pid: i32) -> anyhow::Result<()> {
    let process = rustix::process::pidfd_open(Pid::from_raw(pid).context("no pid")?, PidfdFlags::empty())?;
    rustix::process::pidfd_send_signal(&process, Signal::KILL)?;
    rustix::io::retry_on_intr(|| rustix::event::poll(&mut [PollFd::new(&process, PollFlags::IN)], None))?;
    Ok(())
}

/// Finds this node's source for each external mount.
fn sources(mounts: &[(String, Option<PathBuf>)], config: &Path) -> anyhow::Result<Vec<Pair>> {
    let binds = super::binds(config)?;
    let source = |(name, destination): &(String, Option<PathBuf>)| {
        let source = match destination {
            None => Path::new("/dev/null"),
            Some(destination) => match binds.iter().find(|(known, _)| known == destination) {
                Some((_, source)) => source,
                None => bail!("this node has nothing to mount at {}", destination.display()),
            },
        };
        Ok(Pair { key: name.clone(), value: source.to_string_lossy().into_owned() })
    };
    mounts.iter().map(source).collect()
}

fn hold_console(plan: &RestorePlan, master: &OwnedFd) -> anyhow::Result<()> {
    let holder = plan.console.as_ref().context("it has a console, and this node has no `quorate-console`")?;
    console::open(holder, &plan.output)?;
    console::hand_over(master).context("hand over the console")
}

/// `master` is the terminal that CRIU has made, if any.
fn renew_console(plan: &RestorePlan, pid: i32, master: Option<OwnedFd>) -> anyhow::Result<()> {
    let master = match master {
        Some(master) => master,
        None => {
            let master = terminal::make(pid)?;
            hold_console(plan, &master).map(|()| master)?
        }
    };
    Ok(terminal::mount(&master, pid)?)
}
