//! Finds processes whose session or process group CRIU cannot restore. It saves most of them without complaint.
//! CRIU stands in for a leader that has ended with a process of its own. Before version 4.2 that process shares its
//! working directory with its parent, and the parent then cannot enter a mount namespace to restore a Unix socket.
//! Under systemd, this hits every daemon that forks twice.

use std::collections::BTreeMap;
use std::fs;

/// A process. All ids are those of the container, in which 0 stands for a process outside it.
#[derive(Clone, Copy)]
struct Process {
    /// Its pid on the node.
    pid: i32,
    parent: i32,
    group: i32,
    session: i32,
}

#[derive(Debug, PartialEq, Eq)]
enum Flaw {
    Outside,
    /// No ancestor leads its session, and the first process has not adopted it.
    Adopted,
    /// CRIU needs a stand-in, as a child of the process with this pid on the node.
    StandIn(i32),
}

/// Returns the first such process and what is wrong with it. `restores_stand_ins` is asked only if that matters.
pub(super) fn obstacle(processes: &[i32], restores_stand_ins: impl FnOnce() -> bool) -> Option<(i32, &'static str)> {
    let flaws = flaws(&tree(processes));
    let lasting = flaws.iter().find_map(|(pid, flaw)| match flaw {
        Flaw::Outside => Some((*pid, "belongs to a session that began outside the container, which cannot be saved")),
        Flaw::Adopted => Some((*pid, "has outlived its parent in another session, which cannot be restored")),
        Flaw::StandIn(_) => None,
    });
    lasting.or_else(|| {
        let has_socket = |pid: i32| {
            let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.filter_map(|file| super::obstacles::protocol(&file.path())).any(|name| name.starts_with("UNIX"))
        };
        let (pid, _) = flaws.iter().find(|(_, flaw)| matches!(flaw, Flaw::StandIn(parent) if has_socket(*parent)))?;
        let what =
            "has outlived the process that started it, as a daemon that forks twice does; that needs criu 4.2 or later";
        (!restores_stand_ins()).then_some((*pid, what))
    })
}

/// Returns the processes by their pid in the container.
fn tree(processes: &[i32]) -> BTreeMap<i32, Process> {
    let read = |pid: &i32| {
        let status = String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/status")).ok()?).into_owned();
        let id = |name| {
            status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next_back()?.parse().ok()
        };
        Some((
            id("NSpid:")?,
            Process { pid: *pid, parent: id("PPid:")?, group: id("NSpgid:")?, session: id("NSsid:")? },
        ))
    };
    let mut tree: BTreeMap<i32, Process> = processes.iter().filter_map(read).collect();
    let inner: BTreeMap<i32, i32> = tree.iter().map(|(id, process)| (process.pid, *id)).collect();
    tree.values_mut().for_each(|process| process.parent = inner.get(&process.parent).copied().unwrap_or(0));
    tree
}

fn flaws(tree: &BTreeMap<i32, Process>) -> Vec<(i32, Flaw)> {
    // The processes were read one by one, so a reused pid could close a circle.
    let line = |id: i32| std::iter::successors(Some(id), |id| Some(tree.get(id)?.parent)).take(tree.len());
    let flaw = |(&id, process): (&i32, &Process)| {
        // Programs of `container exec` and health checks are no descendants of the first process. They end before a dump.
        let parent = tree.get(&process.parent).filter(|_| line(id).any(|id| id == 1))?;
        let is_inherited = process.session == id || process.session == parent.session;
        let flaw = match tree.get(&process.session) {
            _ if process.session == 0 || process.group == 0 => Flaw::Outside,
            leader if !is_inherited && process.parent == 1 => Flaw::StandIn(leader.unwrap_or(parent).pid),
            _ if !is_inherited && line(id).all(|id| id != process.session) => Flaw::Adopted,
            // The stand-in for the leader of a session also leads its first group.
            _ if !tree.contains_key(&process.group) && process.group != process.session => Flaw::StandIn(process.pid),
            _ => return None,
        };
        Some((process.pid, flaw))
    };
    tree.iter().filter_map(flaw).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes pid, parent, group and session of the processes beside the first one and a service with pid 2.
    fn check(more: &[[i32; 4]]) -> Vec<(i32, Flaw)> {
        let all = [[1, 0, 1, 1], [2, 1, 2, 2]].iter().chain(more);
        flaws(&all.map(|&[pid, parent, group, session]| (pid, Process { pid, parent, group, session })).collect())
    }

    #[test]
    fn workers_jobs_and_programs_from_outside_are_no_obstacle() {
        assert_eq!(check(&[[3, 2, 2, 2], [4, 2, 4, 2], [5, 4, 4, 2], [6, 1, 1, 1], [7, 0, 0, 0], [8, 7, 0, 0]]), []);
    }

    #[test]
    fn a_missing_leader_needs_a_stand_in() {
        assert_eq!(check(&[[4, 1, 3, 3], [5, 4, 3, 3]]), [(4, Flaw::StandIn(1))], "a daemon that has forked twice");
        assert_eq!(check(&[[4, 1, 2, 2]]), [(4, Flaw::StandIn(2))], "an orphan of a session that goes on");
        assert_eq!(check(&[[4, 2, 3, 2]]), [(4, Flaw::StandIn(4))], "the rest of a pipeline");
    }

    #[test]
    fn some_sessions_never_come_back() {
        assert_eq!(check(&[[3, 1, 0, 0]]), [(3, Flaw::Outside)]);
        assert_eq!(check(&[[4, 2, 3, 3]]), [(4, Flaw::Adopted)]);
    }
}
