//! The container's end of `container cp` (`quorate-agent copy-files`). It begins in the starter, and goes on as a process
//! of the container. So it sees nothing but the container's files, and is limited, frozen and killed with it.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use guard::starter::Action;
use proto::wire;
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior};
use rustix::thread::{self, CapabilitySet, CapabilitySets, move_into_link_name_space};
use serde::{Deserialize, Serialize};
use template::copy::{Links, Owners, Receiver};

use super::oci::users;
use crate::host::cgroups::Hierarchies;
use crate::host::error::DriverError;
use crate::host::exec::{Inside, ScratchDir};
use crate::host::starters::{Starters, leaf_of};
use crate::host::workload::Workload;

const OPERATION: &str = "copy the files of";
const PIECE_BYTES: usize = 64 << 10;
/// These are left out of a folder that holds them.
const HIDDEN: [&str; 4] = ["/data/.quorate", "/dev", "/proc", "/sys"];

#[derive(Serialize, Deserialize)]
pub struct CopyPlan {
    /// The container's first process, in its starter.
    pid: i32,
    pid_file: PathBuf,
    path: PathBuf,
    is_inward: bool,
    keeps_owners: bool,
    user: String,
    is_rescue: bool,
}

pub(crate) fn start(
    starters: &Arc<Starters>,
    agent: &Path,
    workload: &Workload,
    (order, is_rescue): (wire::CopyFiles, bool),
) -> Result<Inside, DriverError> {
    let refused = |reason: String| DriverError::Runtime { operation: OPERATION, workload: *workload, reason };
    let failed = |source| DriverError::starter(OPERATION, *workload)(source);
    let task = starters.task_of(workload).map_err(failed)?.ok_or_else(|| refused("it does not run".to_owned()))?;
    let greeting = starters.client(workload).and_then(|mut client| client.greeting()).map_err(failed)?;
    let scratch = ScratchDir::new(starters.run_dir())?;
    let wire::CopyFiles { path, is_inward, keeps_owners, user } = order;
    let plan = CopyPlan {
        pid: task.pid,
        pid_file: scratch.pid_file(),
        path: path.into(),
        is_inward,
        keeps_owners,
        user,
        is_rescue,
    };
    let (plan, pipes) = (serde_json::to_string(&plan).map_err(|error| refused(error.to_string()))?, scratch.pipes()?);
    let argv = vec![agent.into(), "copy-files".into(), plan.into()];
    let action = Action::Join { argv, env: Vec::new(), cwd: "/".into(), streams: pipes.paths.clone(), task: None };
    let guest = starters
        .join(workload, &scratch, action, greeting.unified_hidden.then(|| leaf_of(workload)))
        .map_err(failed)?;
    Ok(Inside { streams: pipes.streams, guest })
}

/// Runs on the only thread of its process.
pub fn run(plan: &CopyPlan) -> Result<()> {
    let mut pid_file = File::create(&plan.pid_file)?;
    let owners = owners(plan);
    let entered = enter(plan.pid).context("enter the container");
    // Only a new process enters a pid namespace. It also reports the errors so far, because nobody reads those of this one.
    // SAFETY: this process has one thread.
    match unsafe { libc::fork() } {
        -1 => return Err(io::Error::last_os_error().into()),
        0 => drop(pid_file),
        child => return Ok(write!(pid_file, "{child}")?),
    }
    rustix::process::setsid()?;
    entered?;
    if !plan.is_inward {
        let out = BufWriter::with_capacity(PIECE_BYTES, File::from(io::stdout().as_fd().try_clone_to_owned()?));
        let left_out = template::copy::send(&plan.path, &HIDDEN.map(Path::new), out)?;
        return Ok(left_out.ensure_none(plan.keeps_owners)?);
    }
    let nearest = plan.path.ancestors().find_map(|path| rustix::fs::statfs(path).ok());
    let is_in_memory = nearest.is_some_and(|found| found.f_type as u32 == libc::TMPFS_MAGIC as u32);
    ensure!(
        !(plan.is_rescue && is_in_memory),
        "{} is not on the volume; start the container first",
        plan.path.display()
    );
    let receiver = Receiver { target: &plan.path, name: None, links: Links::All, owners };
    Ok(receiver.receive(BufReader::with_capacity(PIECE_BYTES, io::stdin()))?)
}

fn owners(plan: &CopyPlan) -> Owners {
    // A broken /etc/passwd must not keep out the copy that mends it.
    let user = (plan.is_inward && !plan.user.is_empty()).then(|| users::look_up(plan.pid, &plan.user).ok()).flatten();
    if plan.keeps_owners { Owners::OfStream } else { Owners::OfTarget(user.map(|user| (user.uid, user.gid))) }
}

/// Joins the cgroups and namespaces of `pid` as its root, with no rights beyond those over files.
fn enter(pid: i32) -> io::Result<()> {
    let other = |kind: &str| -> io::Result<Option<File>> {
        let theirs = File::open(format!("/proc/{pid}/ns/{kind}"))?;
        Ok((theirs.metadata()?.ino() != fs::metadata(format!("/proc/self/ns/{kind}"))?.ino()).then_some(theirs))
    };
    let namespaces = [other("pid")?, other("ipc")?, other("uts")?, other("net")?, other("mnt")?, other("user")?];
    Hierarchies::find().join_groups_of(pid)?;
    // Processes of the container must not reach this program's file or memory.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    namespaces.iter().flatten().try_for_each(|namespace| move_into_link_name_space(namespace.as_fd(), None))?;
    if let [.., Some(_users)] = namespaces {
        thread::set_thread_groups(&[])?;
        thread::set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT)?;
        thread::set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT)?;
    }
    let needed = CapabilitySet::CHOWN | CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER | CapabilitySet::FSETID;
    let kept = thread::capabilities(None)?.permitted & needed;
    thread::set_capabilities(
        None,
        CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() },
    )?;
    // A change of the user has reset this.
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}
