//! Gets the containers of policy `pause` ready for a thaw. The guard thaws all or none, so those that must not run again
//! are killed first.
//! Absent: which containers are spared, which `decide` says.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::PoisonError;
use std::time::Duration;

use cluster::Incarnation;
use guard::containment::Note;
use guard::starter::{Client, PAUSE_NUMBER, StarterError};
use guard::{Policy, cgroup};

use super::Containers;
use crate::host::error::Step as _;
use crate::host::names::name_of;
use crate::host::starters::{key_of, leaf};
use crate::migration::checkpoint::dump::MARK;
use crate::work::{Key, WorkError};
use crate::{chain, network};

const LOOK: Duration = Duration::from_millis(5);
const TRY_AGAIN: Duration = Duration::from_millis(200);
/// Time from the first announcement of addresses to the second. A port of a bridge forwards only after a moment.
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(1);

impl Containers {
    /// Returns the incarnation that the guard knows and has not latched.
    pub fn open_incarnation(&self) -> Option<Incarnation> {
        let says = self.link.says();
        (says.incarnation != Incarnation(0) && !says.latched).then_some(says.incarnation)
    }

    pub fn can_pause(&self) -> bool {
        self.link.slot().can_pause()
    }

    /// Whether the guard has frozen the workload in the cgroup `leaf`.
    pub fn is_frozen(&self, leaf: &str) -> bool {
        self.link.is_frozen() && Note::read(self.run_dir(), leaf).is_some_and(|note| note.policy == Policy::Pause)
    }

    /// Carries out [`decide::Effect::KillPaused`]. What fails here is left to the stops.
    pub fn kill_paused(&self, incarnation: Incarnation, spared: &[Key]) {
        let _thawing = self.thawing.lock().unwrap_or_else(PoisonError::into_inner);
        if self.link.slot().thaw_wanted() <= incarnation.0
            && let Err(error) = self.kill_all_but(spared)
        {
            tracing::warn!(error = chain(&error), "cannot kill paused containers");
        }
    }

    /// Carries out [`decide::Effect::Thaw`]. Tries for as long as the incarnation has its lease.
    pub fn thaw_paused(&self, incarnation: Incarnation, spared: &[Key]) {
        let slot = self.link.slot();
        while slot.may_start(incarnation.0) && slot.thaw_wanted() < incarnation.0 {
            let _thawing = self.thawing.lock().unwrap_or_else(PoisonError::into_inner);
            // A later incarnation may have started containers while this thread waited.
            match if slot.may_start(incarnation.0) { self.kill_all_but(spared) } else { return } {
                Ok(()) => self.link.want_thaw(incarnation),
                Err(error) => {
                    tracing::warn!(
                        error = chain(&error),
                        "cannot kill the paused containers that run elsewhere; trying again"
                    );
                    std::thread::sleep(TRY_AGAIN);
                }
            }
        }
        while self.link.is_frozen() && slot.may_start(incarnation.0) {
            std::thread::sleep(LOOK);
        }
        for wait in [Duration::ZERO, ANNOUNCE_AGAIN].into_iter().filter(|_| !spared.is_empty()) {
            std::thread::sleep(wait);
            let plugged = network::pause::bridges(self.run_dir()).unwrap_or_default();
            for key in spared.iter().filter(|key| plugged.iter().any(|(name, _)| key_of(name) == Some(**key))) {
                let netns = self.host_pid(*key).and_then(|pid| File::open(format!("/proc/{pid}/ns/net")).ok());
                if let Some(Err(error)) = netns.map(|netns| network::pause::announce(&netns)) {
                    tracing::warn!(container = name_of(key.0), %error, "cannot announce its addresses");
                }
            }
        }
    }

    fn kill_all_but(&self, spared: &[Key]) -> Result<(), WorkError> {
        let Some(work) = self.pause_groups()? else { return Ok(()) };
        // A dump that has lost its program may have left code of CRIU in the container.
        let is_whole = |leaf: &String| {
            fs::metadata(self.run_dir().join("bundles").join(leaf).join(MARK)).map_or(true, |it| it.len() == 0)
        };
        let spared: BTreeSet<String> = spared.iter().map(|key| leaf(key.0, key.1)).filter(is_whole).collect();
        let noted = Note::all(self.run_dir()).into_iter().filter(|(_, note)| note.policy == Policy::Pause);
        let mut doomed: BTreeSet<String> = noted.map(|(leaf, _)| leaf).filter(|leaf| !spared.contains(leaf)).collect();
        for group in fs::read_dir(&work).step("list their cgroups")? {
            let group = group.step("list their cgroups")?;
            let name = group.file_name().to_string_lossy().into_owned();
            let leaf = name.trim_suffix(cgroup::START);
            if group.path().is_dir() && !spared.contains(leaf) {
                match fs::write(group.path().join("cgroup.kill"), "1") {
                    Err(error) if group.path().exists() => return Err(error).step(format_args!("kill {name}"))?,
                    _ => doomed.insert(leaf.to_owned()),
                };
            }
        }
        for (leaf, key) in doomed.iter().filter_map(|leaf| Some((leaf, key_of(leaf)?))) {
            self.moves.interrupt(key);
            self.starters.kill(key)?;
            network::unplug(self.run_dir(), leaf)?;
        }
        Ok(())
    }

    /// Returns the folder with the cgroups of the workloads; `None` if the guard has killed them all.
    fn pause_groups(&self) -> Result<Option<PathBuf>, WorkError> {
        let greeting =
            match Client::connect(self.run_dir(), Policy::Pause, PAUSE_NUMBER).and_then(|mut it| it.greeting()) {
                Err(StarterError::Gone { .. }) => return Ok(None),
                greeting => greeting?,
            };
        let found = cgroup::Hierarchy::find().zip(greeting.cgroup).ok_or(io::Error::from(io::ErrorKind::NotFound));
        let (hierarchy, name) = found.step("find their cgroups")?;
        Ok(Some(hierarchy.mount.join(name.trim_start_matches('/'))))
    }
}
