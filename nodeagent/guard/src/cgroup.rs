//! Cgroups of version 2: one tree per incarnation, which dies by one write to `cgroup.kill`.
//! Shape: `<root>/i<incarnation>/{starters,stop,keep}`. Inits live in the group `init` of their policy, workloads in
//! a group each, short helpers in `starters`. Policy `pause` has `<root>/pause/{init,cleanup,work}`, of which only
//! `work` is frozen. Absent: controllers and limits, which the container runtime sets.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags};

use crate::Policy;

/// The cgroups of this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hierarchy {
    /// Mount point of cgroup2.
    pub mount: PathBuf,
    /// True if hierarchies of version 1 are mounted too. Container runtimes take their limits from those.
    pub hybrid: bool,
}

impl Hierarchy {
    /// Finds the cgroup2 mount of this process's mount namespace.
    pub fn find() -> Option<Hierarchy> {
        Hierarchy::parse(&fs::read_to_string("/proc/self/mountinfo").ok()?)
    }

    fn parse(mountinfo: &str) -> Option<Hierarchy> {
        let mounts = || {
            mountinfo.lines().filter_map(|line| {
                let (left, right) = line.split_once(" - ")?;
                Some((left.split(' ').nth(4)?, right.split(' ').next()?))
            })
        };
        let mount = mounts().find(|(_, kind)| *kind == "cgroup2")?.0.replace("\\040", " ");
        Some(Hierarchy { mount: mount.into(), hybrid: mounts().any(|(_, kind)| kind == "cgroup") })
    }

    /// Converts a folder to the kernel's name of the group, which begins at the top of the hierarchy. An OCI bundle
    /// calls it `cgroupsPath`.
    pub fn name_of(&self, path: &Path) -> Option<String> {
        Some(format!("/{}", path.strip_prefix(&self.mount).ok()?.display()))
    }
}

/// Makes a root for the trees of one node where none was configured: at the top of the hierarchy if that can be
/// written, else below the group of this process. Its name comes from the run directory, so several nodes can share a
/// machine.
pub fn default_root(hierarchy: &Hierarchy, run_dir: &Path) -> io::Result<PathBuf> {
    let name = format!("quorate-{:08x}", fold(run_dir.as_os_str().as_encoded_bytes()));
    let top = hierarchy.mount.join(&name);
    match fs::create_dir_all(&top) {
        Ok(()) => Ok(top),
        Err(_) => {
            let own = fs::read_to_string("/proc/self/cgroup")?;
            let own = own.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
            let below = hierarchy.mount.join(own).join(&name);
            fs::create_dir_all(&below)?;
            Ok(below)
        }
    }
}

/// FNV-1a, 32 bits: a short, stable name for a path.
pub fn fold(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// Open descriptors of one incarnation's tree. Ending it needs no path, no allocation and no mount.
pub struct Tree {
    /// `<root>/i<incarnation>`.
    pub path: PathBuf,
    starters: Branch,
    stop: Branch,
    pub keep: Branch,
}

/// One branch of a tree: its folder, `cgroup.kill` and `cgroup.events`.
pub struct Branch {
    pub folder: OwnedFd,
    kill: OwnedFd,
    events: OwnedFd,
}

impl Tree {
    /// Makes or finds the tree of `incarnation` below `root`. Fails where the kernel has no `cgroup.kill` (before
    /// 5.14).
    pub fn create(root: &Path, incarnation: u64) -> io::Result<Tree> {
        let path = root.join(format!("i{incarnation}"));
        let branch = |name: &str| -> io::Result<Branch> {
            let folder = path.join(name);
            fs::create_dir_all(&folder)?;
            Branch::open(&folder)
        };
        Ok(Tree { starters: branch("starters")?, stop: branch("stop")?, keep: branch("keep")?, path })
    }

    /// The branch of `Keep`, or else that of `Stop`.
    pub fn branch(&self, policy: Policy) -> &Branch {
        if policy == Policy::Keep { &self.keep } else { &self.stop }
    }

    pub fn starters(&self) -> &Branch {
        &self.starters
    }

    /// Kills the processes that start others first, then the workloads of policy `stop`.
    pub fn kill_stop(&self) {
        self.starters.kill();
        self.stop.kill();
    }

    /// Whether no live task of policy `stop` is left. Zombies do not count.
    pub fn stop_is_empty(&self) -> bool {
        self.starters.is_empty() && self.stop.is_empty()
    }
}

/// Open descriptors of the groups of policy `pause`.
pub(crate) struct Freezer {
    /// `<root>/pause/work`.
    pub path: PathBuf,
    /// `<root>`, and `<root>/pause`.
    pub root: OwnedFd,
    pub folder: OwnedFd,
    pub work: Branch,
    freeze: OwnedFd,
}

impl Freezer {
    pub fn create(root: &Path) -> io::Result<Freezer> {
        let path = root.join("pause/work");
        fs::create_dir_all(&path)?;
        let open = |path: &Path, flags| rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty());
        Ok(Freezer {
            root: open(root, OFlags::DIRECTORY)?,
            folder: open(&root.join("pause"), OFlags::DIRECTORY)?,
            work: Branch::open(&path)?,
            freeze: open(&path.join("cgroup.freeze"), OFlags::WRONLY)?,
            path,
        })
    }

    /// Freezes or thaws all workloads. A workload that a backup or a live migration has frozen stays so.
    pub fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        Ok(rustix::io::pwrite(&self.freeze, if is_frozen { b"1" } else { b"0" }, 0).map(drop)?)
    }
}

impl Branch {
    pub fn open(folder: &Path) -> io::Result<Branch> {
        let open = |name: &str, flags| -> io::Result<OwnedFd> {
            Ok(rustix::fs::open(folder.join(name), flags | OFlags::CLOEXEC, Mode::empty())?)
        };
        Ok(Branch {
            kill: open("cgroup.kill", OFlags::WRONLY)?,
            events: open("cgroup.events", OFlags::RDONLY)?,
            folder: rustix::fs::open(folder, OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?,
        })
    }

    /// Sends SIGKILL to everything in the branch, processes that are just being forked included.
    pub fn kill(&self) {
        // A tree that was removed meanwhile has nothing left to kill.
        let _ = rustix::io::pwrite(&self.kill, b"1", 0);
    }

    pub fn is_empty(&self) -> bool {
        self.has_event(b"populated 0")
    }

    /// Whether every task has stopped. One that waits in the kernel has not, and stops before it runs its own code.
    pub fn is_frozen(&self) -> bool {
        self.has_event(b"frozen 1")
    }

    fn has_event(&self, event: &[u8]) -> bool {
        let mut text = [0u8; 256];
        match rustix::io::pread(&self.events, &mut text, 0) {
            Ok(length) => text[..length].split(|byte| *byte == b'\n').any(|line| line == event),
            // The directory was removed, which the kernel allows for empty ones only.
            Err(error) => error == rustix::io::Errno::NODEV,
        }
    }
}

/// Whether `name` is safe as the name of a group: it leads nowhere else.
pub fn is_leaf_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !name.is_empty() && name.len() <= 128 && !name.starts_with('.') && name.bytes().all(allowed)
}

/// Suffix of the group that a runtime is born in when it makes the group of its container, `NAME`, itself.
pub const START: &str = ".start";
/// Group of the programs that save a container's memory. It lies beside those of the containers, and stays when they end.
pub const SAVING: &str = "saving";

/// Names the groups in which a task of that group may have processes, in the order in which to kill them: a process
/// in the first one may move others into the second.
pub fn groups_of(leaf: &str) -> impl Iterator<Item = &str> {
    [Some(leaf), leaf.strip_suffix(START)].into_iter().flatten()
}

/// Makes the group `name` below an open branch and opens it.
pub fn leaf(branch: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    match rustix::fs::mkdirat(branch, name, Mode::from_raw_mode(0o755)) {
        Ok(()) | Err(rustix::io::Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    leaf_there(branch, name)
}

/// Makes the group `name` anew, because kernels since 6.15 kill whatever is born into a group that was killed before.
/// Fails while an old group of this name still has tasks.
pub fn fresh_leaf(branch: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    match rustix::fs::unlinkat(branch, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(rustix::io::Errno::NOENT) => leaf(branch, name),
        Err(error) => Err(error.into()),
    }
}

/// Opens the group `name` of a running workload. Fails if there is none.
pub fn leaf_there(branch: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    Ok(rustix::fs::openat(branch, name, OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Sends SIGKILL to everything in the group `name`.
pub fn kill_leaf(branch: &OwnedFd, name: &str) {
    let path = format!("{name}/cgroup.kill");
    if let Ok(switch) = rustix::fs::openat(branch, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty()) {
        let _ = rustix::io::write(&switch, b"1");
    }
}

/// Whether the group `name` has no live task. True if there is no such group.
pub fn leaf_is_empty(branch: &OwnedFd, name: &str) -> bool {
    let path = format!("{name}/cgroup.events");
    let Ok(events) = rustix::fs::openat(branch, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) else {
        return true;
    };
    let mut text = [0u8; 256];
    match rustix::io::read(&events, &mut text) {
        Ok(length) => text[..length].split(|byte| *byte == b'\n').any(|line| line == b"populated 0"),
        Err(_) => true,
    }
}

/// Removes `folder` and every empty group below it, deepest first. Groups with tasks stay. True if nothing is left.
pub fn remove_empty(folder: &Path) -> bool {
    if let Ok(entries) = fs::read_dir(folder) {
        for entry in entries.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                remove_empty(&entry.path());
            }
        }
    }
    match fs::remove_dir(folder) {
        Ok(()) => true,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Removes what guards with this run directory left in the default root, as [`remove_empty`] does.
pub fn remove_default_root(run_dir: &Path) {
    if let Some(hierarchy) = Hierarchy::find()
        && let Ok(root) = default_root(&hierarchy, run_dir)
    {
        remove_empty(&root);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hybrid_and_unified_hosts_are_told_apart() {
        let unified = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw\n";
        assert_eq!(Hierarchy::parse(unified), Some(Hierarchy { mount: "/sys/fs/cgroup".into(), hybrid: false }));
        let hybrid = "1 2 0:3 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                      4 2 0:5 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let found = Hierarchy::parse(hybrid).expect("found");
        assert!(found.hybrid);
        assert_eq!(found.name_of(Path::new("/sys/fs/cgroup/unified/a/b")).as_deref(), Some("/a/b"));
        assert_eq!(found.name_of(Path::new("/elsewhere")), None);
        assert_eq!(Hierarchy::parse("1 2 0:3 / / rw - ext4 /dev/vda rw\n"), None);
    }
}
