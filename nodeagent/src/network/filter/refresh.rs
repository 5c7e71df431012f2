//! Keeps the filters of running systems up to date while nodes come and go, and systems join and leave services.
//! In: those addresses, and a note in the bundle of each system. Out: new programs at their interfaces.
//! A new agent changes nothing before the leader has told it both.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{FilterPlan, Filters, Step};
use crate::network::plug::End;

/// File in a bundle with the interfaces of its system.
const NOTE: &str = "filtered";

/// Notes that the system of `bundle` has filters at these interfaces.
pub fn note(bundle: &Path, ends: &[End]) -> io::Result<()> {
    fs::write(bundle.join(NOTE), serde_json::to_vec(ends)?)
}

/// Returns what [`note`] has written; `None` for a container that is no system.
pub fn noted(bundle: &Path) -> Option<Vec<End>> {
    serde_json::from_slice(&fs::read(bundle.join(NOTE)).ok()?).ok()
}

#[derive(Default)]
pub struct FilterRefresh {
    nodes: Mutex<Option<Vec<IpAddr>>>,
    /// Addresses of services, by the bundle of each member.
    served: Mutex<Option<BTreeMap<String, Vec<IpAddr>>>>,
    /// The programs that this agent has loaded, by the index of their interface.
    loaded: Mutex<BTreeMap<u32, Vec<Step>>>,
}

impl FilterRefresh {
    pub fn note_nodes(&self, nodes: Vec<IpAddr>) {
        *lock(&self.nodes) = Some(nodes);
    }

    pub fn note_served(&self, served: BTreeMap<String, Vec<IpAddr>>) {
        *lock(&self.served) = Some(served);
    }

    /// Returns the addresses for [`FilterPlan::guarded`].
    pub fn guarded(&self, mut members: Vec<IpAddr>) -> Vec<IpAddr> {
        members.extend(lock(&self.nodes).iter().flatten());
        members
    }

    /// Replaces the programs that are out of date. What fails is tried again by the next call.
    pub fn refresh(&self, bundles: &Path, members: impl FnOnce() -> Vec<IpAddr>) {
        if let Err(error) = self.replace(bundles, members) {
            tracing::warn!(%error, "the filter of a system could not be brought up to date");
        }
    }

    fn replace(&self, bundles: &Path, members: impl FnOnce() -> Vec<IpAddr>) -> io::Result<()> {
        // Locked first, so that an older call cannot overtake a newer one.
        let mut loaded = lock(&self.loaded);
        let before = std::mem::take(&mut *loaded);
        let system = |bundle: fs::DirEntry| Some((bundle.file_name().into_string().ok()?, noted(&bundle.path())?));
        let systems: Vec<_> = fs::read_dir(bundles).into_iter().flatten().flatten().filter_map(system).collect();
        let Some(served) = lock(&self.served).clone() else { return Ok(()) };
        if systems.is_empty() || lock(&self.nodes).is_none() {
            return Ok(());
        }
        let (mut filters, guarded) = (Filters::open()?, self.guarded(members()));
        let of_node = filters.netlink.addresses()?;
        let mut outcome = Ok(());
        for (name, ends) in &systems {
            let plan = FilterPlan { guarded: guarded.clone(), served: served.get(name).cloned().unwrap_or_default() };
            for (end, _) in crate::network::layout::cables(ends) {
                // The container may have removed its interface, and the bridge may be away.
                let Ok(index) = filters.netlink.index(&end.host) else { continue };
                let Ok(program) = filters.program_for(end, ends, &plan, &of_node) else { continue };
                match if before.get(&index) == Some(&program) { Ok(()) } else { filters.load(index, &program) } {
                    Ok(()) => drop(loaded.insert(index, program)),
                    Err(error) => outcome = Err(error),
                }
            }
        }
        outcome
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
