//! Saves the processes of a container with CRIU, and resumes them, for live moves.
//! CRIU is called directly and not through the runtime, so that any version of crun and runc will do, and so that the
//! container stays frozen after its dump until the agent has decided. Each call runs in a process of its own, a hidden
//! command of this program.
//! Modules: `criu` (its protocol), `image` (the folder of one attempt), `dump` and `restore` with `adoption`,
//! `obstacles` (what CRIU would refuse), `proof` (whether it works on this machine).

mod criu;
pub mod image;
pub mod dump;
pub mod restore;
mod adoption;
pub mod obstacles;
pub mod proof;

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the processes of a control group and of all groups below it.
pub fn members(group: &Path) -> Vec<i32> {
    let own = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    let below = fs::read_dir(group).into_iter().flatten().flatten();
    let below = below.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    own.lines().filter_map(|pid| pid.parse().ok()).chain(below.flat_map(|entry| members(&entry.path()))).collect()
}

/// Finds the first process of a container in its control group. `in_starter` is its pid as the starter sees it.
pub fn first_process(group: &Path, in_starter: i32) -> Option<i32> {
    let ends = format!("\t{in_starter}\t1");
    members(group).into_iter().find(|pid| status(*pid, "NSpid:").is_some_and(|pids| pids.ends_with(&ends)))
}

/// Returns the rest of a line in the status of a process.
fn status(pid: i32, name: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned)
}

/// Returns destination and source of the bind mounts in a bundle's config.json.
fn binds(config: &Path) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
    let spec: oci_spec::runtime::Spec = serde_json::from_slice(&fs::read(config)?)?;
    let mounts = spec.mounts().iter().flatten().filter(|mount| mount.typ().as_deref() == Some("bind"));
    Ok(mounts.filter_map(|mount| Some((mount.destination().clone(), mount.source().clone()?))).collect())
}
