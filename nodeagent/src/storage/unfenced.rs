//! Keeps the notes behind the cluster's rule about late writes. An ended workload may have left writes in this kernel
//! for a shared file system that would take them at any later time. So its stop counts only after they are written. The
//! cluster also needs to know which programs have no such writes, because their volume is an image.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use cluster::agent::WantedSpec;
use cluster::{ContainerId, Epoch, NodeReport, Privileges};
use guard::containment::{Note, Writes};

use super::Storages;
use super::block::fence::is_of_one_machine;
use super::volume::Volume;
use crate::host::files::missing_is_fine;
use crate::host::starters::key_of;

/// Folders in the run folder. The first has a folder of links for each workload, the second a link.
const PLACES: &str = "unfenced";
const IMAGES: &str = "images-of-programs";

/// The places of the workloads that this agent has started, by cgroup. They stay open, because opening one needs its
/// server, and a sync with nothing to write does not.
pub(super) type OpenPlaces = Mutex<BTreeMap<String, Vec<File>>>;

/// Notes that the workload with the cgroup `leaf` writes to no such place so far.
pub fn begin(run_dir: &Path, leaf: &str) -> io::Result<()> {
    fs::create_dir_all(run_dir.join(PLACES).join(leaf))
}

impl Storages {
    /// Notes where that workload is going to write.
    pub fn note_places(&self, leaf: &str, spec: &WantedSpec, volume: &Volume) -> io::Result<()> {
        let is_directory = spec.storage.kind.shares_plain_files();
        if is_directory && volume.has_image() && spec.spec.privileges == Privileges::Program {
            link(volume.folder(), &self.run_dir.join(IMAGES), leaf)?;
        }

        let plain_files = (is_directory && !volume.has_image()).then(|| volume.folder());
        let folders = spec.folders.iter().filter(|it| !it.read_only).map(|it| Path::new(&*it.path));
        let mut opened = Vec::new();
        for (number, place) in folders.chain(plain_files).enumerate() {
            if !is_of_one_machine(place)? {
                link(place, &self.run_dir.join(PLACES).join(leaf), &number.to_string())?;
                opened.push(File::open(place)?);
            }
        }
        self.open_places().insert(leaf.to_owned(), opened);
        Ok(())
    }

    /// Waits until the kernel has written what an ended workload left, for as long as a file server is away.
    pub(super) fn release_places(&self, leaf: &str) -> io::Result<()> {
        let noted = self.run_dir.join(PLACES).join(leaf);
        let opened = self.open_places().remove(leaf);
        let is_unfenced = || Note::read(&self.run_dir, leaf).is_some_and(|note| note.writes == Writes::Unfenced);
        let places = match opened {
            Some(opened) => Some(opened),
            // A workload that was started before the upgrade has no notes.
            None if !noted.exists() && is_unfenced() => None,
            None => entries(&noted).map(|place| File::open(place).ok()).collect(),
        };
        match places {
            // A write that has failed is not sent again either.
            Some(places) => places.iter().for_each(|place| _ = rustix::fs::syncfs(place)),
            None => rustix::fs::sync(),
        }
        missing_is_fine(fs::remove_dir_all(noted))?;
        missing_is_fine(fs::remove_file(self.run_dir.join(IMAGES).join(leaf)))
    }

    /// Releases the workloads that have ended without an agent. `known` has all others.
    pub(super) fn sweep_places(&self, known: &BTreeSet<String>) -> io::Result<()> {
        let mut noted: BTreeSet<String> = leaves(&self.run_dir.join(PLACES)).collect();
        noted.extend(Note::all(&self.run_dir).into_iter().map(|(leaf, _)| leaf));
        noted.difference(known).try_for_each(|leaf| self.release_places(leaf))
    }

    fn open_places(&self) -> MutexGuard<'_, BTreeMap<String, Vec<File>>> {
        self.open_places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn link(target: &Path, folder: &Path, name: &str) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    missing_is_fine(fs::remove_file(folder.join(name)))?;
    symlink(target, folder.join(name))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn leaves(folder: &Path) -> impl Iterator<Item = String> + use<> {
    entries(folder).filter_map(|note| Some(note.file_name()?.to_str()?.to_owned()))
}

/// Returns [`NodeReport::images`].
pub fn images(run_dir: &Path) -> BTreeMap<ContainerId, Epoch> {
    let epochs: BTreeSet<_> = leaves(&run_dir.join(IMAGES)).filter_map(|leaf| key_of(&leaf)).collect();
    epochs.into_iter().take(NodeReport::IMAGES_MAX).collect()
}
