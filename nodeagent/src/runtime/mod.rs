//! The interface of all container runtimes: start one epoch of one container, end it, and list what is there.
//! In: `StartSpec`, complete down to the last variable. Out: facts about whole process trees, never about a first
//! process alone. The starter's labels say what runs, so an agent finds it after a restart.
//! `oci` and `process` are the runtimes, `fake` is one for tests, and `check` finds out which work here.

pub mod check;
pub mod oci;
pub mod process;
pub mod copy;
pub(crate) mod rescue;
pub mod fake;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use cluster::agent::Interface;
use cluster::{PortForward, Privileges, Resources};

use crate::host::error::DriverError;
use crate::host::exec::{Console, Inside, Program, Size};
use crate::host::workload::{Exited, Found, Workload};
use crate::migration::checkpoint::restore::Memory;
use crate::storage::volume::Volume;

/// Everything that a runtime needs to start a container.
#[derive(Clone, Debug)]
pub struct StartSpec {
    /// Folders of the node, each with its mount point in the container.
    pub folders: Vec<(cluster::Folder, PathBuf)>,
    pub workload: Workload,
    /// Name for people; never part of a path.
    pub name: String,
    /// Argument vector. If empty, the init of the root file system is started, which `process` cannot.
    pub command: Vec<String>,
    /// The whole environment, `QUORATE_…` included. OCI runtimes replace the value of `QUORATE_PRIVATE_AREA` by
    /// /data.
    pub env: Vec<(String, String)>,
    /// It is claimed. `process` uses its folder as working directory, OCI runtimes mount it at /data.
    pub volume: Volume,
    /// Working directory in the root file system; `None` is the volume. `process` always uses the volume.
    pub working_dir: Option<String>,
    /// Layers of the root file system, the lowest first: OS template, then application templates in their order.
    /// Empty means the node's own root.
    pub layers: Vec<PathBuf>,
    /// 0 means no limit.
    pub cpu_millis: u64,
    /// 0 means no limit.
    pub memory_bytes: u64,
    /// Weight for disks, as in the container's spec.
    pub io_weight: u16,
    /// Maximum number of processes, as in the container's spec.
    pub pids_max: u32,
    /// Machine id for an init; unique.
    pub machine_id: u128,
    /// The container's root is an unprivileged user on the node. `process` cannot do this.
    pub user_namespace: bool,
    /// Those of a system need `user_namespace`.
    pub privileges: Privileges,
    /// It gets /dev/fuse.
    pub fuse: bool,
    /// Addresses of the cluster's members and nodes, which a system may not claim.
    pub guarded: Vec<IpAddr>,
    /// Directories of storages and of the agent, which must not come along as mounts within a folder.
    pub private: Vec<PathBuf>,
    pub hostname: String,
    /// Network interfaces, eth0 first. `process` accepts none.
    pub interfaces: Arc<[Interface]>,
    /// Ports of this node that lead to the first interface of each family.
    pub ports: Arc<[PortForward]>,
    /// Lines for `authorized_keys` of a system's root.
    pub ssh_keys: Vec<String>,
    /// Its shared disks. `process` accepts none.
    pub disks: Arc<[Arc<cluster::agent::WantedDisk>]>,
    /// Saved processes, which are resumed in place of `command`. `process` cannot do this.
    pub memory: Option<Memory>,
    /// `USER` or `USER:GROUP` of `command`; empty for root. `process` accepts none.
    pub user: String,
    /// The signal that asks `command` to end; 0 for SIGTERM, which is all that `process` sends.
    pub stop_signal: u32,
    /// Takes the place of `command` or the init.
    pub rescue: Option<rescue::Rescue>,
}

impl StartSpec {
    /// Returns the spec of a workload without a program, a volume and limits.
    pub fn new(workload: Workload, name: String) -> StartSpec {
        StartSpec {
            workload,
            hostname: name.clone(),
            name,
            command: Vec::new(),
            env: Vec::new(),
            volume: Volume::of_folder(""),
            working_dir: None,
            layers: Vec::new(),
            cpu_millis: 0,
            memory_bytes: 0,
            io_weight: 0,
            pids_max: 0,
            machine_id: 0,
            user_namespace: false,
            privileges: Privileges::Program,
            fuse: false,
            guarded: Vec::new(),
            private: Vec::new(),
            interfaces: Arc::default(),
            ports: Arc::default(),
            ssh_keys: Vec::new(),
            disks: Arc::default(),
            memory: None,
            user: String::new(),
            stop_signal: 0,
            rescue: None,
            folders: Default::default(),
        }
    }

    pub fn is_system(&self) -> bool {
        self.privileges == Privileges::System
    }

    /// Whether its host name and SSH keys are plain files in its root file system.
    pub fn has_identity(&self) -> bool {
        (self.command.is_empty() || self.is_system()) && self.rescue.is_none()
    }
}

/// A container runtime.
pub trait Runtime: Send + Sync {
    /// `crun`, `runc` or `process`.
    fn name(&self) -> &'static str;

    /// Starts the workload and returns when its program has begun. Removes the rests of an earlier failed start
    /// first. After an error nothing of this start is left either.
    fn start(&self, spec: &StartSpec) -> Result<(), DriverError>;

    /// Asks the workload to end (SIGTERM, or the signal of its init), sends SIGKILL after `grace`, and returns when
    /// no process and no file of it is left. A workload that has ended or was never there is no error. A second call
    /// with a shorter grace counts.
    fn stop(&self, workload: &Workload, grace: Duration) -> Result<(), DriverError>;

    /// Runs a program in the namespaces and cgroups of the workload, so that it ends with the workload.
    /// Returns when it has begun. Fails if the workload does not run or the program cannot be started in it.
    fn run_inside(&self, workload: &Workload, program: &Program) -> Result<Inside, DriverError>;

    /// Attaches to the console of a system. Fails if it has none. The system runs on after the attachment has ended.
    fn console(&self, workload: &Workload, _size: Option<Size>) -> Result<Console, DriverError> {
        let reason = format!("runtime {} gives containers no console", self.name());
        Err(DriverError::Runtime { operation: "attach to the console of", workload: *workload, reason })
    }

    /// A file that exists until the system's systemd has reported that it booted. The caller removes it then. `None`:
    /// there is nothing to ask.
    fn booting(&self, _workload: &Workload) -> Option<PathBuf> {
        None
    }

    /// Changes the limits of a running workload. Runtimes without limits do nothing.
    fn resize(&self, _workload: &Workload, _resources: Resources) -> Result<(), DriverError> {
        Ok(())
    }

    /// Whether its first program is the init of a system. If a system reboots itself, its init ends by SIGHUP; if it
    /// powers off, by SIGINT.
    fn runs_init(&self, _workload: &Workload) -> bool {
        false
    }

    /// Whether its files are in a file system of their own, which lies in an image file.
    fn has_image(&self, _workload: &Workload) -> bool {
        false
    }

    /// Path of the workload's network namespace in the mounts of its starter. `None`: it uses that of the node.
    fn netns(&self, workload: &Workload) -> Option<PathBuf>;

    /// Lists everything that this runtime has started and nobody has stopped, also by earlier agents. The first call
    /// ends starts that are still under way.
    fn found(&self) -> Result<Vec<Found>, DriverError>;

    /// Reports every exit from now on, and those that were not cleared away yet. An exit may be reported twice.
    fn watch(&self, exits: Sender<Exited>);
}
