//! `quorate-agent resume`: starts a container from saved memory. Runs in the starter, in place of the runtime.
//! The runtime first creates the container as for any start, which gives it its control groups, limits and network
//! namespace. CRIU then restores the processes there, and the runtime is told that they are its container.
//! The point of no return is CRIU's step `post-restore`: every process exists, and none has run.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use rustix::event::{PollFd, PollFlags};
use rustix::process::{Pid, PidfdFlags, Signal};
use serde::{Deserialize, Serialize};

use super::adoption;
use super::criu::{self, Criu, Inherited, Options, Pair};
use super::image::{Image, NETWORK};
use crate::drivers::network::pause;
use crate::drivers::oci::console;

/// Saved memory, and the program that resumes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Memory {
    pub criu: PathBuf,
    pub image: Image,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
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
}

pub fn run(plan: &Plan) -> anyhow::Result<()> {
    let Memory { criu, image } = &plan.memory;
    let placeholder = create(plan)?;
    let network = File::open(format!("/proc/{placeholder}/ns/net")).context("open the network namespace")?;
    let groups = fs::read_to_string(format!("/proc/{placeholder}/cgroup")).context("read the control groups")?;
    end(placeholder).context("end the runtime's first process")?;

    let externals = image.externals().context("read the image")?;
    let output = File::options().append(true).create(true).open(&plan.output).context("open the log")?;
    let files = externals.output.map(|key| (key, &output)).into_iter().chain([(NETWORK.to_owned(), &network)]);
    let options = Options {
        root: plan.root.to_string_lossy().into_owned(),
        external_mounts: sources(&externals.mounts, &plan.bundle.join("config.json"))?,
        inherited: files.map(|(key, file)| Inherited { key, fd: file.as_raw_fd() }).collect(),
        cgroup_roots: cgroup_roots(&groups),
        ..Options::usual(criu::CGROUPS_SOFT)
    };
    let restored = Criu::start(criu, options)?.restore(&image.0, |notice, file| match notice.step.as_str() {
        "orphan-pts-master" => hold_console(plan, file),
        "post-restore" => {
            adoption::adopt(&plan.state, placeholder, notice.pid).context("hand the container to its runtime")?;
            fs::write(&plan.pid_file, notice.pid.to_string()).context("write the pid file")?;
            ensure!(image.unseal(), "its memory is no longer valid");
            // Not earlier: without the sockets the kernel would answer every segment by a reset.
            if let Err(error) = pause::plug_in(&plan.run_dir, &plan.leaf).and_then(|()| pause::announce(&network)) {
                eprintln!("quorate-agent: connect {}: {error}", plan.leaf);
            }
            Ok(())
        }
        _ => Ok(()),
    });
    Ok(restored?)
}

/// Has the runtime create the container, and returns the process that waits there for a start that never comes.
fn create(plan: &Plan) -> anyhow::Result<i32> {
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

/// Converts lines such as `4:memory:/a/b`. The group of cgroup2 stands for all controllers that name no other.
fn cgroup_roots(groups: &str) -> Vec<Pair> {
    let all: Vec<(&str, &str)> = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')).collect();
    let usual = all.iter().find(|(controller, _)| controller.is_empty()).map(|(_, path)| *path);
    let named = all.iter().filter(|(controller, path)| controller.is_empty() || Some(*path) != usual);
    named.map(|(controller, path)| Pair { key: (*controller).to_owned(), value: (*path).to_owned() }).collect()
}

fn hold_console(plan: &Plan, terminal: Option<OwnedFd>) -> anyhow::Result<()> {
    let holder = plan.console.as_ref().context("it has a console, and this node has no `quorate-console`")?;
    console::open(holder, &plan.output)?;
    console::hand_over(&terminal.context("criu sent no terminal")?).context("hand over the console")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_controllers_with_a_group_of_their_own_are_named() {
        let roots = cgroup_roots("5:rdma:/\n4:cpu,cpuacct:/q/c1-2\n0::/q/c1-2\n");
        let roots: Vec<_> = roots.iter().map(|root| (root.key.as_str(), root.value.as_str())).collect();
        assert_eq!(roots, [("rdma", "/"), ("", "/q/c1-2")]);
    }
}
