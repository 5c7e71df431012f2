//! Tells whether killed workloads are harmless while their tasks wait in the kernel for a storage. A task with SIGKILL
//! pending never runs its own code again. It can only finish its I/O, which a fenced image refuses as soon as the next
//! holder has taken it *(d4)*.
//! In: a note that the agent keeps for each workload, from before its start until its mounts are gone.

use std::fs;
use std::io;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};

use crate::sys::{self, Fork};
use crate::{Policy, cgroup};

/// The destination of a workload's writes, in rising order of harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Writes {
    /// Only to images behind the fence.
    Fenced,
    /// Also to this node's own disks, where only a later epoch on this node could meet them.
    Local,
    /// Also to something that other nodes use, and that takes late writes.
    Unfenced,
}

impl Writes {
    const ALL: [(Writes, &str); 3] =
        [(Writes::Fenced, "fenced"), (Writes::Local, "local"), (Writes::Unfenced, "unfenced")];
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub incarnation: u64,
    pub policy: Policy,
    pub writes: Writes,
    /// It was killed and its epoch closed. Its tasks and mounts are still to be cleared away.
    pub is_abandoned: bool,
    /// Names of the storages that it uses.
    pub storages: Vec<String>,
}

fn folder(run_dir: &Path) -> PathBuf {
    run_dir.join("writes")
}

impl Note {
    /// Reads the note of the workload whose cgroup is `leaf`.
    pub fn read(run_dir: &Path, leaf: &str) -> Option<Note> {
        let text = fs::read_to_string(folder(run_dir).join(leaf)).ok()?;
        let mut words = text.split_whitespace();
        let (incarnation, policy, writes) = (words.next()?.parse().ok()?, words.next()?, words.next()?);
        Some(Note {
            incarnation,
            policy: Policy::ALL.into_iter().find(|it| it.word() == policy)?,
            writes: Writes::ALL.into_iter().find(|(_, word)| *word == writes)?.0,
            is_abandoned: words.next()?.parse().ok()?,
            storages: words.map(str::to_owned).collect(),
        })
    }

    pub fn write(&self, run_dir: &Path, leaf: &str) -> io::Result<()> {
        let Note { incarnation, policy, writes, is_abandoned, storages } = self;
        let (policy, writes) = (policy.word(), Writes::ALL[*writes as usize].1);
        let fresh = run_dir.join(format!("writes.{leaf}"));
        fs::create_dir_all(folder(run_dir))?;
        fs::write(&fresh, format!("{incarnation} {policy} {writes} {is_abandoned} {}\n", storages.join(" ")))?;
        fs::rename(fresh, folder(run_dir).join(leaf))
    }

    pub fn remove(run_dir: &Path, leaf: &str) {
        let _ = fs::remove_file(folder(run_dir).join(leaf));
    }

    /// Returns every note, with its cgroup.
    pub fn all(run_dir: &Path) -> Vec<(String, Note)> {
        names_in(&folder(run_dir)).filter_map(|leaf| Note::read(run_dir, &leaf).map(|note| (leaf, note))).collect()
    }
}

fn names_in(folder: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok())
}

/// Runs [`is_contained`] in a process of its own, because the guard must not wait. That process closes `watchdog`, and
/// exits with 0 for true. Returns its pid.
pub(crate) fn judge_apart(run_dir: &Path, incarnation: u64, tree: &Path, watchdog: Option<RawFd>) -> Option<i32> {
    // SAFETY: the guard has one thread.
    match unsafe { sys::fork_into(0, None) }.ok()? {
        Fork::Parent { pid, .. } => Some(pid),
        Fork::Child => {
            sys::let_go_of(watchdog);
            let is_contained = is_contained(run_dir, incarnation, &tree.join(Policy::Stop.word()));
            if is_contained {
                // An init that hangs in its last unmount still listens, and the agent would wait for its answers.
                let _ = fs::remove_file(crate::starter::socket_path(run_dir, Policy::Stop, incarnation));
            }
            std::process::exit(i32::from(!is_contained));
        }
    }
}

/// Whether all that is left of an incarnation's killed workloads writes to fenced images. `branch` has their
/// cgroups. A group without a note belongs to an older agent, and counts as unfenced.
fn is_contained(run_dir: &Path, incarnation: u64, branch: &Path) -> bool {
    let mut notes = Note::all(run_dir);
    // The helpers of paused workloads are killed with the incarnation, too.
    notes.retain(|(_, note)| {
        (note.incarnation, note.policy) == (incarnation, Policy::Stop) || note.policy == Policy::Pause
    });
    let is_harmless = |group: String| {
        let leaf = group.trim_suffix(cgroup::START);
        let is_empty = || cgroup::Branch::open(&branch.join(&group)).is_ok_and(|group| group.is_empty());
        match notes.iter().find(|(noted, _)| noted == leaf).map(|(_, note)| note.writes) {
            Some(Writes::Fenced) => true,
            Some(Writes::Local) => is_empty(),
            None if group == cgroup::SAVING => is_empty(),
            Some(Writes::Unfenced) | None => false,
        }
    };
    // The init and the helpers in `starters` write only for the workloads that have notes.
    let mut groups = names_in(branch).filter(|name| name != "init" && branch.join(name).is_dir());
    !notes.is_empty() && notes.iter().all(|(_, note)| note.writes != Writes::Unfenced) && groups.all(is_harmless)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_is_contained_only_if_every_workload_is() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let (run_dir, branch) = (folder.path(), folder.path().join("stop"));
        let group = |name: &str, populated: u8| {
            fs::create_dir_all(branch.join(name)).expect("folder");
            fs::write(branch.join(name).join("cgroup.kill"), "").expect("file");
            fs::write(branch.join(name).join("cgroup.events"), format!("populated {populated}\n")).expect("file");
        };
        let note = |leaf: &str, incarnation, writes| {
            let storages = vec!["nas".to_owned(), "san".to_owned()];
            let note = Note { incarnation, policy: Policy::Stop, writes, is_abandoned: false, storages };
            note.write(run_dir, leaf).expect("written");
            assert_eq!(Note::read(run_dir, leaf), Some(note));
        };
        let judged = || is_contained(run_dir, 7, &branch);
        group("init", 1);
        assert!(!judged(), "nothing explains why it does not end");
        group("c1-1", 1);
        group("c1-1.start", 1);
        note("c1-1", 7, Writes::Fenced);
        note("c9-1", 8, Writes::Unfenced);
        assert!(judged());
        group("c2-1", 0);
        assert!(!judged(), "an older agent has started it");
        note("c2-1", 7, Writes::Local);
        assert!(judged());
        group("c2-1", 1);
        assert!(!judged(), "it could meet its own next epoch");
        group("c2-1", 0);
        group(cgroup::SAVING, 1);
        assert!(!judged(), "a dump may still hold a container");
        group(cgroup::SAVING, 0);
        assert!(judged(), "an earlier live move has left it");
        note("c3-1", 7, Writes::Unfenced);
        assert!(!judged(), "a helper may be writing for it");
    }
}
