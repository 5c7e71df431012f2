//! Keeps the notes behind the cluster's rule about late writes. An ended workload may have left writes in this kernel for
//! a shared file system that would take them at any later time. So its stop counts only after they are written.
//! The cluster also needs to know which programs have no such writes, because their volume is an image.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cluster::agent::WantedSpec;
use cluster::{ContainerId, Epoch, NodeReport, Privileges};

use super::block::fence::is_of_one_machine;
use super::volume::Volume;
use crate::host::files::missing_is_fine;
use crate::host::starters::key_of;

/// Folders in the run folder. The first has a folder of links for each workload, the second a link.
const PLACES: &str = "unfenced";
const IMAGES: &str = "images-of-programs";

/// Notes where the workload with the cgroup `leaf` is going to write.
pub fn note(run_dir: &Path, leaf: &str, spec: &WantedSpec, volume: &Volume) -> io::Result<()> {
    let is_directory = spec.storage.kind.shares_plain_files();
    if is_directory && volume.has_image() && spec.spec.privileges == Privileges::Program {
        link(volume.folder(), &run_dir.join(IMAGES), leaf)?;
    }

    let has_plain_files = is_directory && !volume.has_image() && !spec.storage.accepts_late_writes();
    let folders = spec.folders.iter().filter(|it| !it.read_only && !it.accepts_late_writes);
    let places = folders.map(|it| Path::new(&*it.path)).chain(has_plain_files.then(|| volume.folder()));
    for (number, place) in places.enumerate() {
        if !is_of_one_machine(place)? {
            link(place, &run_dir.join(PLACES).join(leaf), &number.to_string())?;
        }
    }
    Ok(())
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

/// Waits until the kernel has written what an ended workload left, for as long as a file server is away.
pub(super) fn release(run_dir: &Path, leaf: &str) -> io::Result<()> {
    let places = run_dir.join(PLACES).join(leaf);
    for place in entries(&places) {
        // A write that has failed is not sent again either.
        let _ = File::open(place).map(rustix::fs::syncfs);
    }
    missing_is_fine(fs::remove_dir_all(places))?;
    missing_is_fine(fs::remove_file(run_dir.join(IMAGES).join(leaf)))
}

/// Releases the workloads that have ended without an agent. `known` has all others.
pub(super) fn sweep(run_dir: &Path, known: &BTreeSet<String>) -> io::Result<()> {
    let noted = leaves(&run_dir.join(PLACES)).chain(leaves(&run_dir.join(IMAGES)));
    noted.filter(|leaf| !known.contains(leaf)).try_for_each(|leaf| release(run_dir, &leaf))
}

/// Returns [`NodeReport::images`].
pub fn images(run_dir: &Path) -> BTreeMap<ContainerId, Epoch> {
    let epochs: BTreeSet<_> = leaves(&run_dir.join(IMAGES)).filter_map(|leaf| key_of(&leaf)).collect();
    epochs.into_iter().take(NodeReport::IMAGES_MAX).collect()
}
