//! User namespaces for containers: root inside is an unprivileged user on the node. `quorate-agent shift-users` makes the
//! namespaces in the starter, and mounts the volume for them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use cluster::ContainerId;
use guard::starter::Greeting;
use rustix::mount::{MountFlags, mount};
use serde::{Deserialize, Serialize};

use super::identity::Identity;
use super::privileges::{System, devices, ids};
use super::state::BundleDir;
use super::{CLEAR, limits};
use crate::host::error::DriverError;
use crate::host::files::make_folder;
use crate::host::folders;
use crate::host::idmap::{self, Namespaces, become_first};
use crate::host::starters::{exec, stderr_tail};
use crate::runtime::StartSpec;
use crate::storage::volume::{Mounts, Starter, shifted};

/// Number of users of one container, and of groups.
pub(super) const USERS: u32 = 1 << 16;
/// First user id of containers on a node, and number of containers with ids of their own; both within the range that
/// systemd leaves for containers. Two containers that share ids are still separated by everything else.
pub(super) const FIRST: u32 = 1 << 30;
const RANGES: u64 = 12_288;

/// Time to prepare a system, whose templates may have to be copied.
const COPY_WITHIN: Duration = Duration::from_secs(30 * 60);

/// Users prepared for one container.
pub(super) struct Prepared {
    /// First user id on this node, and mount point of the user namespace.
    pub first: u32,
    pub users: PathBuf,
    /// Only with the privileges of a system.
    pub system: Option<System>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NamespacePlan {
    /// The container's root on this node.
    first: u32,
    users: PathBuf,
    /// Only if it gets interfaces. Otherwise the runtime makes a network namespace.
    netns: Option<PathBuf>,
    /// Its cgroup, from the top of each hierarchy.
    group: Option<PathBuf>,
    /// Only for a system, or a container that runs an init.
    identity: Option<Identity>,
    /// Only with the privileges of a system. The runtime makes its namespaces.
    system: Option<devices::DevicePlan>,
    /// Folders of the node, each with its mount point in the starter.
    #[serde(default)]
    folders: Vec<(cluster::Folder, PathBuf)>,
    /// The mounts within those folders, by the folder's path.
    #[serde(default)]
    inner_mounts: BTreeMap<String, BTreeSet<PathBuf>>,
    #[serde(flatten)]
    mounts: shifted::IdmapPlan,
}

/// Makes the user and network namespaces of a container, and mounts its volume for them.
pub(super) fn prepare(
    starter: &mut Starter<'_>,
    greeting: &Greeting,
    place: &BundleDir,
    spec: &StartSpec,
) -> Result<(Prepared, Mounts), DriverError> {
    let operation = "create a user namespace for";
    let refused = |reason: String| DriverError::Runtime { operation, workload: spec.workload, reason };
    if greeting.user_namespace {
        return Err(refused("only an agent that runs as root can do this".to_owned()));
    }
    let (mut plan, mounts) = spec.volume.plan_shifted(starter, &spec.layers, spec.is_system())?;
    plan.boots = spec.memory.is_none();
    for part in [devices::DEVICES, devices::NUMBERS].map(|part| plan.folder.join(part)) {
        make_folder(&part, 0o711).map_err(DriverError::io("create directory", &part))?;
    }
    // Saved memory needs the users that it had, which were not its first choice if another container had those.
    let had = spec.memory.as_ref().and_then(|memory| memory.image.first_user());
    let first = match spec.is_system() {
        true => ids::take(&place.bundle, had.map_or(spec.workload.container, ids::choosing))
            .map_err(|error| refused(error.to_string()))?,
        false => first(spec.workload.container),
    };
    if spec.fuse {
        let (incarnation, policy) = (greeting.incarnation, greeting.policy);
        let owner = guard::fuse::Owner { incarnation, policy, first, users: ids::USERS };
        owner.note(&place.bundle).map_err(|error| refused(format!("allow FUSE: {error}")))?;
    }
    let system = spec.is_system().then(|| System::new(first, spec.fuse, plan.folder.clone()));
    let mut inner_mounts = BTreeMap::new();
    for (folder, _) in &spec.folders {
        let points =
            folders::inner_mounts(folder, &spec.private).map_err(DriverError::io("mount", Path::new(&*folder.path)))?;
        inner_mounts.insert(folder.path.to_string(), points);
    }
    let plan = NamespacePlan {
        first,
        users: place.users(),
        netns: (!spec.interfaces.is_empty() && !spec.is_system()).then(|| place.netns()),
        group: limits::cgroups_path(greeting, &place.id),
        identity: spec.has_identity().then(|| Identity::of(spec, &mounts.root)),
        system: spec.is_system().then_some(devices::DevicePlan { fuse: spec.fuse, kept: plan.kept().to_owned() }),
        folders: spec
            .folders
            .iter()
            .enumerate()
            .map(|(at, (folder, _))| (folder.clone(), folder_mount(place, at)))
            .collect(),
        inner_mounts,
        mounts: plan,
    };
    let text = serde_json::to_string(&plan).map_err(|error| refused(error.to_string()))?;
    let run = exec(vec![starter.agent.into(), "shift-users".into(), text.into()], &place.log);
    match starter.client.run(starter.label.clone(), run, if spec.is_system() { COPY_WITHIN } else { CLEAR }) {
        Ok(0) => Ok((Prepared { first, users: plan.users, system }, mounts)),
        Ok(code) => {
            Err(refused(stderr_tail(&place.log).unwrap_or(format!("ended with code {code} and printed nothing"))))
        }
        Err(source) => Err(DriverError::starter(operation, spec.workload)(source)),
    }
}

/// Returns where the starter has the container's folder with that index.
pub(super) fn folder_mount(place: &BundleDir, index: usize) -> PathBuf {
    crate::storage::volume::mount_points::shifted(&place.bundle).join(format!("folder-{index}"))
}

/// The same on every node.
pub(super) fn first(container: ContainerId) -> u32 {
    FIRST + (container.0 % RANGES) as u32 * USERS
}

/// Runs in the starter's mount namespace, on the only thread of its process.
pub fn run(plan: &NamespacePlan) -> anyhow::Result<()> {
    let map = format!("0 {} {}\n", plan.first, if plan.system.is_some() { ids::USERS } else { USERS });
    idmap::lift_shared_limits();
    let namespaces = Namespaces::make(&map)?;
    if plan.system.is_none() {
        keep(&namespaces.path("user"), &plan.users)?;
    }
    if let Some(netns) = &plan.netns {
        keep(&namespaces.path("net"), netns)?;
    }
    if let Some(system) = &plan.system {
        system.make_devices(&plan.mounts.folder, plan.first).context("create its devices")?;
    }
    if let Some(group) = &plan.group {
        give_group(group, plan.first).context("give it a cgroup")?;
    }
    let users = File::open(namespaces.path("user")).context("open its user namespace")?;
    for (folder, target) in &plan.folders {
        let points = plan.inner_mounts.get(&*folder.path).cloned().unwrap_or_default();
        folders::mount(folder, &points, target, Some(&users))
            .with_context(|| format!("mount folder {}", folder.name))?;
    }
    plan.mounts.mount(&users, &map, plan.first, plan.system.is_some())?;
    if let Some(identity) = &plan.identity {
        become_first(plan.first).context("become its root")?;
        identity.write_or_complain();
    }
    Ok(())
}

pub(super) fn keep(namespace: &Path, target: &Path) -> anyhow::Result<()> {
    let mounted = fs::write(target, []).and_then(|()| Ok(mount(namespace, target, "none", MountFlags::BIND, None)?));
    mounted.with_context(|| format!("mount {}", target.display()))
}

/// Gives the container a group in the hierarchy `systemd` of version 1, which limits nothing. systemd inside makes
/// groups for its services there. In version 2 the runtime does that.
fn give_group(group: &Path, first: u32) -> io::Result<()> {
    let top = Path::new("/sys/fs/cgroup/systemd");
    if !top.join("cgroup.procs").exists() {
        return Ok(());
    }
    let group = top.join(group.trim_prefix("/"));
    fs::create_dir_all(&group)?;
    let files = fs::read_dir(&group)?.map(|entry| entry.map(|entry| entry.path()));
    for path in files.chain([Ok(group.clone())]) {
        std::os::unix::fs::chown(path?, Some(first), Some(first))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_the_same_on_every_node_and_within_what_containers_may_have() {
        assert_eq!(first(ContainerId(0)), 1 << 30);
        assert_eq!(first(ContainerId(1)), first(ContainerId(0)) + USERS);
        assert_eq!(first(ContainerId(RANGES + 1)), first(ContainerId(1)));
        // The last id that systemd.io/UIDS-GIDS reserves for containers.
        assert_eq!(u64::from(first(ContainerId(RANGES - 1))) + u64::from(USERS) - 1, 0x6fff_ffff);
    }
}
