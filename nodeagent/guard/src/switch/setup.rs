//! Finds out at the start of the guard what this machine offers: a lock, cgroups that can be killed, namespaces.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::cgroup::{self, Hierarchy};
use crate::config::{CgroupChoice, Config, GuardError, NamespaceChoice};
use crate::selftest;
use crate::slot::facts;

pub(crate) fn make_private_folder(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Takes a record lock: it ends with this process and is not inherited by children.
pub(super) fn take_lock(path: &Path) -> Result<OwnedFd, GuardError> {
    let io =
        |source: rustix::io::Errno| GuardError::Io { operation: "lock", path: path.to_owned(), source: source.into() };
    let file =
        rustix::fs::open(path, OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR).map_err(io)?;
    match rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => Err(GuardError::Running { path: path.to_owned() }),
        Err(error) => Err(io(error)),
    }
}

/// Finds a root for cgroups in which a child can be started and killed.
pub(super) fn usable_cgroup_root(config: &Config, hierarchy: Option<&Hierarchy>) -> Option<PathBuf> {
    let root = match &config.cgroup_root {
        CgroupChoice::None => return None,
        CgroupChoice::At(path) => fs::create_dir_all(path).map(|()| path.clone()),
        CgroupChoice::Auto => cgroup::default_root(hierarchy?, &config.run_dir),
    };
    root.and_then(|root| selftest::cgroup_kill(&root).map(|()| root))
        .inspect_err(|error| crate::say!("quorate-guard: INFO cgroup.kill does not work here: {error}"))
        .ok()
}

pub(super) fn namespace_facts(choice: NamespaceChoice) -> u64 {
    match choice {
        NamespaceChoice::None => 0,
        NamespaceChoice::Auto if selftest::namespaces(false).is_ok() => facts::PID_NAMESPACE,
        NamespaceChoice::Auto => match selftest::namespaces(true) {
            Ok(_) => facts::PID_NAMESPACE | facts::USER_NAMESPACE,
            Err(error) => {
                crate::say!(
                    "quorate-guard: WARN pid namespaces do not work here, so this node has fencing class F0: {error}"
                );
                0
            }
        },
    }
}
