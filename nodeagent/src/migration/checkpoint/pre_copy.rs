//! `quorate-agent pre-copy`: one round that saves a container's memory while it runs. The container is frozen only while
//! CRIU finds out which pages have changed. The program ends early when the agent closes its input or dies.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use rustix::process::{Pid, Signal};

use super::criu::{self, Criu, Failure, Options};
use super::dump::{self, DumpPlan};
use super::image::{Image, round_name};
use super::obstacles;
pub use super::page_tables::are_tracked;
use super::page_tables::{self, Mappings};
use crate::host::files::make_folder;

/// Memory that is saved in a moment anyway.
const SMALL_BYTES: u64 = 32 << 20;
const ROUNDS_MAX: u8 = 8;
const LOOK: Duration = Duration::from_millis(1);

/// Whether rounds would shorten the pause of this container.
pub fn pays(group: &std::path::Path, pid: i32) -> bool {
    let all: Vec<_> = obstacles::processes(group, pid).into_iter().filter_map(|pid| Mappings::of(pid).ok()).collect();
    let private: u64 = all.iter().map(|it| it.private_bytes).sum();
    let shared = all.iter().map(|it| it.shared_bytes).max().unwrap_or(0);
    private >= 2 * SMALL_BYTES && shared <= private / 4 && !all.iter().any(|it| it.is_untracked)
}

/// Whether another round follows those that have saved so many bytes: the rest is not small yet, and it shrinks.
pub fn goes_on(rounds: &[u64]) -> bool {
    match rounds {
        _ if rounds.len() >= ROUNDS_MAX.into() => false,
        [.., last] if *last <= SMALL_BYTES => false,
        [.., before, last] => *last <= before / 5 * 4,
        _ => true,
    }
}

/// The running program, as the agent holds it. Dropping it ends the round, and waits until the container runs.
pub struct Round(Child);

impl Round {
    /// Begins the round after `plan.rounds`.
    pub fn begin(plan: &DumpPlan) -> io::Result<Round> {
        make_folder(&plan.image.round(plan.rounds + 1).0, 0o700)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg("pre-copy").arg(serde_json::to_string(plan)?).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().map(Round)
    }

    /// Whether it has succeeded; `None` while it goes on.
    pub fn outcome(&mut self) -> Option<bool> {
        self.0.try_wait().map_or(Some(false), |ended| Some(ended?.success()))
    }
}

impl Drop for Round {
    fn drop(&mut self) {
        // Waiting closes its input.
        let _ = self.0.wait();
    }
}

/// The program itself.
pub fn run(plan: &DumpPlan) -> anyhow::Result<()> {
    // In every round, because khugepaged joins pages again.
    page_tables::split_huge_pages(plan);
    let mut mark = dump::take_turn(plan)?;
    let (before, round) = (plan.image.round(plan.rounds), plan.image.round(plan.rounds + 1));
    let options = Options {
        pid: Some(plan.pid),
        leave_running: true,
        parent: if plan.rounds > 0 { format!("../{}", round_name(plan.rounds)) } else { String::new() },
        track_memory: true,
        freeze_cgroup: plan.group.to_string_lossy().into_owned(),
        ..Options::usual(criu::CGROUPS_IGNORED)
    };
    let criu = Criu::start(&plan.criu, options)?;
    let pid = criu.pid();
    let (open, closed) = mpsc::channel::<()>();
    std::thread::spawn(move || (io::copy(&mut io::stdin(), &mut io::sink()), drop(open)));
    mark.write_all(b"1")?;
    let frozen = dump::freeze(&plan.group)
        .and_then(|()| obstacles::find(&plan.group, plan.pid).map_or(Ok(()), |obstacle| Err(anyhow!(obstacle.reason))))
        .and_then(|()| page_tables::mark_untracked(plan, &before, Some(&round)));
    let folder = round.0.clone();
    let mut saving = frozen.map(|()| std::thread::spawn(move || criu.pre_dump(&folder)));
    let mut wanted_at = Instant::now();
    while saving.as_ref().is_ok_and(|saving| !saving.is_finished()) && !has_let_go(&round) {
        if closed.try_recv() == Err(TryRecvError::Empty) {
            wanted_at = Instant::now();
        } else if wanted_at.elapsed() > dump::CANCELS_WITHIN {
            kill_children(pid);
        }
        std::thread::sleep(LOOK);
    }
    if saving.is_ok() && !has_let_go(&round) {
        saving = match saving?.join() {
            Ok(Err(Failure::Refused(reason))) => Err(anyhow!(reason)),
            Ok(Ok(())) => Err(anyhow!("its first process is stopped")),
            broken => {
                dump::kill(&plan.group);
                bail!("{} is killed, because it may be damaged: {broken:?}", plan.leaf);
            }
        };
    }
    page_tables::mark_stacks(plan);
    fs::write(plan.group.join("cgroup.freeze"), "0").inspect_err(|_| dump::kill(&plan.group)).context("thaw")?;
    mark.set_len(0)?;
    let saving = saving?;
    while !saving.is_finished() {
        if closed.try_recv() == Err(TryRecvError::Disconnected) {
            kill_children(pid);
        }
        std::thread::sleep(LOOK * 10);
    }
    Ok(saving.join().map_err(|_| anyhow!("the call of criu has failed"))??)
}

/// CRIU opens the page map of the first process after it has removed its code from all of them.
fn has_let_go(round: &Image) -> bool {
    round.0.join("pagemap-1.img").exists()
}

fn kill_children(pid: Pid) {
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", pid.as_raw_nonzero())).unwrap_or_default();
    // Its parent then answers and ends.
    for child in children.split_whitespace().filter_map(|child| Pid::from_raw(child.parse().ok()?)) {
        let _ = rustix::process::kill_process(child, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_end_when_the_rest_is_small_or_no_longer_shrinks() {
        let after = |mib: &[u64]| goes_on(&mib.iter().map(|mib| mib << 20).collect::<Vec<_>>());
        assert_eq!([&[][..], &[1_024], &[1_024, 200], &[1_024, 200, 40]].map(after), [true; 4]);
        assert_eq!(
            [&[1_024, 30][..], &[1_024, 900], &[6_400, 3_200, 1_600, 800, 400, 200, 100, 50]].map(after),
            [false; 3]
        );
    }
}
