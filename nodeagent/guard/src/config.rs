//! Settings of the guard, and its errors at the start.

use std::fmt;
use std::io;
use std::path::PathBuf;

use crate::slot::SlotError;

/// Place for the cgroups of incarnations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CgroupChoice {
    /// In a group of its own in the cgroup2 hierarchy, if this machine has one.
    Auto,
    At(PathBuf),
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceChoice {
    /// Pid namespaces, with the help of a user namespace where this process has no privilege.
    Auto,
    /// No namespaces: the node's fencing class is F0.
    None,
}

/// Settings of the guard.
#[derive(Clone, Debug)]
pub struct Config {
    pub slot: PathBuf,
    /// Folder for sockets, locks and logs. Its content is lost in a reboot.
    pub run_dir: PathBuf,
    /// Folder for records, which must survive a reboot.
    pub state_dir: PathBuf,
    /// K until the agent sets other terms.
    pub kill_ms: u32,
    pub allow_reboot: bool,
    pub watchdog: Option<PathBuf>,
    pub cgroup_root: CgroupChoice,
    pub namespaces: NamespaceChoice,
}

/// Reason why the guard could not start, or not go on.
#[derive(Debug)]
pub enum GuardError {
    Slot(SlotError),
    /// `operation` on `path` failed.
    Io {
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// Another guard holds the lock in this run directory.
    Running {
        path: PathBuf,
    },
}

impl fmt::Display for GuardError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GuardError::Slot(error) => error.fmt(out),
            GuardError::Io { operation, path, .. } => write!(out, "{operation} {}", path.display()),
            GuardError::Running { path } => {
                write!(out, "another guard is running: it holds the lock {}", path.display())
            }
        }
    }
}

impl std::error::Error for GuardError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            GuardError::Slot(error) => error.source(),
            GuardError::Io { source, .. } => Some(source),
            GuardError::Running { .. } => None,
        }
    }
}
