//! Finds the containers whose late writes nothing would refuse. The end of a lease stops their processes, but the
//! kernel of a node that is cut off sends what they have left as soon as it can. So they fail over only after a proof
//! that the machine is off or has written everything, unless an admin has accepted the risk.

use crate::level::V0_7;
use crate::model::container::{Container, ContainerSpec};
use crate::model::disk::DiskMode;
use crate::model::ids::{Name, NodeId};
use crate::model::privileges::Privileges;
use crate::model::report::{LateWrites, StorageFinding};
use crate::model::storage::Storage;
use crate::state::State;

/// A place to which a container writes, and which takes late writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exposure {
    Storage(Name),
    /// The storage refuses late writes to images, but the volume is not one.
    PlainFiles(Name),
    /// No node could test the storage since its agent started.
    Untested(Name),
    Folder(Name),
}

impl Exposure {
    pub fn cause(&self) -> String {
        match self {
            Exposure::Storage(name) => format!("storage {name} does not refuse late writes"),
            Exposure::PlainFiles(name) => format!("plain files on storage {name} take late writes"),
            Exposure::Untested(name) => format!("no node could test whether storage {name} refuses late writes"),
            Exposure::Folder(name) => format!("folder {name} does not refuse late writes"),
        }
    }

    /// Returns the ways to a failover that needs no person.
    pub fn remedy(&self) -> String {
        let (avoidance, noun, name) = match self {
            Exposure::Storage(name) => ("", "storage", name),
            Exposure::PlainFiles(name) => ("move the container to a storage with images, ", "storage", name),
            Exposure::Untested(name) => ("let the nodes write there, ", "storage", name),
            Exposure::Folder(name) => ("restart the container with a read-only mount, ", "folder", name),
        };
        format!(
            "{avoidance}set up a power switch, or accept the risk with `quoratectl {noun} set {name} \
             --accept-late-writes on`"
        )
    }
}

/// Returns the first place at which the late writes of the present epoch of `container` could do harm.
pub fn exposure(state: &State, container: &Container) -> Option<Exposure> {
    // Any other job writes to a copy of its own epoch, which a later one never uses.
    let writes_in_place = container.job.is_none() || container.is_in_rescue();
    let held = container.assignment().filter(|_| state.has_level(V0_7) && writes_in_place)?;
    let spec = container.spec_in_force();
    let is_program_in_image =
        state.node_report(held.node).is_some_and(|kept| kept.report.images.get(&container.id) == Some(&held.epoch));
    let has_image = is_program_in_image || spec.privileges == Privileges::System;

    of_storage(state, held.node, &spec.storage, has_image)
        .or_else(|| of_disks(state, held.node, spec))
        .or_else(|| of_folders(state, spec))
}

fn of_storage(state: &State, node: NodeId, name: &Name, has_image: bool) -> Option<Exposure> {
    let storage = state.storage(name).filter(|it| it.kind.has_shared_folder() && !it.accepts_late_writes())?;
    let finding = finding(state, node, storage)?;
    if finding.late_writes == LateWrites::Unknown {
        return Some(Exposure::Untested(name.clone()));
    }
    if finding.late_writes.can_harm() {
        return Some(Exposure::Storage(name.clone()));
    }
    let has_plain_files = storage.kind.shares_plain_files() && !has_image;
    (has_plain_files && finding.nfs.is_some()).then(|| Exposure::PlainFiles(name.clone()))
}

fn of_disks(state: &State, node: NodeId, spec: &ContainerSpec) -> Option<Exposure> {
    let disks = spec.disks.iter().filter_map(|part| state.disk(&part.disk));
    let mut written = disks.filter(|disk| disk.spec.mode == DiskMode::OneWriter);
    written.find_map(|disk| of_storage(state, node, disk.storage()?, true))
}

fn of_folders(state: &State, spec: &ContainerSpec) -> Option<Exposure> {
    let mut mounted = spec.folders.iter().filter_map(|it| state.externals().mounted(it));
    mounted.find(|it| !it.read_only && !it.accepts_late_writes).map(|it| Exposure::Folder(it.name))
}

/// Returns what `node` has found out about late writes on `storage`. If it has not tested that, the worst result of the
/// other nodes stands in.
fn finding<'s>(state: &'s State, node: NodeId, storage: &Storage) -> Option<&'s StorageFinding> {
    let of_node = |node: NodeId| state.node_report(node)?.report.storages.get(&storage.name);
    let is_tested = |finding: &&StorageFinding| finding.late_writes != LateWrites::Unknown;
    let harm = |it: &&StorageFinding| (is_tested(it), it.late_writes.can_harm(), it.nfs.is_some());
    let worst = || state.nodes().filter_map(|other| of_node(other.id)).max_by_key(harm);
    of_node(node).filter(is_tested).or_else(worst)
}

/// Whether a new container gets an image on `storage`, whatever its privileges are.
pub fn gives_images(state: &State, storage: &Storage) -> bool {
    let mut findings = state.nodes().filter_map(|node| state.node_report(node.id)?.report.storages.get(&storage.name));
    storage.kind.has_sizes()
        || state.has_level(V0_7) && storage.kind.has_shared_folder() && findings.any(|it| it.nfs.is_some())
}
