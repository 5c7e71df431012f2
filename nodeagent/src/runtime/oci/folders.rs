//! Describes the mounts of a container's folders. The starter mounts a folder first if the container has users of its
//! own, or if there are mounts within the folder: older runtimes would leave those writable.

use std::io;
use std::path::PathBuf;

use cluster::Folder;
use oci_spec::runtime::{Mount, MountBuilder};
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::CLEAR;
use super::state::BundleDir;
use super::user_namespace::folder_mount;
use crate::host::error::DriverError;
use crate::host::folders::inner_mounts;
use crate::host::starters::Own;
use crate::runtime::StartSpec;
use crate::storage::volume::Starter;

pub(super) fn prepare(
    starter: &mut Starter<'_>,
    place: &BundleDir,
    spec: &StartSpec,
) -> Result<Vec<Mount>, DriverError> {
    let mut mounts = Vec::new();
    for (index, (folder, target)) in spec.folders.iter().enumerate() {
        let failed = |error| DriverError::io("mount", PathBuf::from(&*folder.path))(error);
        let (staged, points) = (folder_mount(place, index), inner_mounts(folder, &spec.private).map_err(failed)?);
        // The starter's mounts have their flags already, and a user namespace may not change them.
        let (source, options) = if spec.user_namespace {
            (staged, vec!["rbind"])
        } else if points.is_empty() {
            (PathBuf::from(&*folder.path), vec!["bind", "nosuid", "nodev", access(folder).map_err(failed)?])
        } else {
            let Starter { workload, agent, log, label, .. } = *starter;
            let own = Own { doing: "mount a folder of", workload, agent, verb: "mount-folder", log, label };
            own.run(starter.client, &(folder, points, &staged), CLEAR)?;
            // crun resets the flags of the top mount to those that are named here.
            (staged, vec!["rbind", "nosuid", "nodev", access(folder).map_err(failed)?])
        };
        // With runc a later mount of the node would appear, and be writable.
        let options: Vec<String> =
            options.into_iter().chain(folder.read_only.then_some("rprivate")).map(str::to_owned).collect();
        let mount = MountBuilder::default().destination(target).typ("bind").source(source).options(options).build();
        mounts.push(mount.map_err(|error| failed(io::Error::other(error)))?);
    }
    Ok(mounts)
}

fn access(folder: &Folder) -> io::Result<&'static str> {
    let is_read_only = folder.read_only || statvfs(&*folder.path)?.f_flag.contains(StatVfsMountFlags::RDONLY);
    Ok(if is_read_only { "ro" } else { "rw" })
}
