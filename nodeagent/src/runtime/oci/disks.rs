//! Adds the shared disks of a container to its bundle: the files that it sees of each, and devices that are passed
//! through. The disks themselves are mounted later, into the running container.

use std::fs;
use std::io;
use std::path::Path;

use cluster::DiskMode;
use cluster::agent::{Source, WantedDisk};
use oci_spec::OciSpecError;
use oci_spec::runtime::{
    Capability, LinuxDeviceBuilder, LinuxDeviceCgroupBuilder, LinuxDeviceType, Mount, MountBuilder, Spec,
};
use rustix::fs::{major, minor};

use super::state::BundleDir;
use super::user_namespace;
use crate::host::error::DriverError;
use crate::host::files::make_folder;
use crate::runtime::StartSpec;
use crate::storage::block::device;
use crate::storage::disks::notes;
use crate::storage::disks::state_files::{INSIDE, Shown};

/// Changes the bundle that was written to `place`.
pub(super) fn add(run_dir: &Path, place: &BundleDir, start: &StartSpec) -> Result<(), DriverError> {
    if start.disks.is_empty() {
        return Ok(());
    }
    let add = || -> io::Result<()> {
        let mut spec: Spec = serde_json::from_slice(&fs::read(place.config())?)?;
        let mapped =
            spec.linux().as_ref().and_then(|linux| linux.uid_mappings().as_ref()?.first().map(|it| it.host_id()));
        let root =
            mapped.unwrap_or(if start.user_namespace { user_namespace::first(start.workload.container) } else { 0 });
        let shown = Shown::of(run_dir, &place.id);
        make_folder(&notes(run_dir, &place.id), 0o700)?;
        let mut mounts = Vec::new();
        for disk in start.disks.iter() {
            if disk.mode == DiskMode::PassThrough {
                pass_through(&mut spec, disk)?;
            } else {
                shown.make(disk, root)?;
                mounts.push(read_only(&shown.empty(&disk.part.disk), &disk.part.path)?);
            }
        }
        if !mounts.is_empty() {
            mounts.push(read_only(&shown.states(), INSIDE)?);
        }
        spec.mounts_mut().get_or_insert_default().extend(mounts);
        fs::write(place.config(), serde_json::to_vec_pretty(&spec)?)
    };
    add().map_err(DriverError::io("add its shared disks to", place.config()))
}

fn read_only(source: &Path, target: &str) -> io::Result<Mount> {
    let options = ["bind", "ro", "rprivate", "nosuid", "nodev", "noexec"].map(str::to_owned).to_vec();
    MountBuilder::default().destination(target).typ("bind").source(source).options(options).build().map_err(wrong)
}

/// Gives the container the device, and the capability to send it reservations.
fn pass_through(spec: &mut Spec, disk: &WantedDisk) -> io::Result<()> {
    let Source::Device { path } = &disk.source else { return Ok(()) };
    let number = device::number_of(Path::new(&**path)).map_err(io::Error::other)?;
    let (major, minor) = (major(number), minor(number));
    let node = LinuxDeviceBuilder::default().path(&*disk.part.path).typ(LinuxDeviceType::B).file_mode(0o660_u32);
    let node = node.major(major).minor(minor).uid(0_u32).gid(0_u32).build().map_err(wrong)?;
    let rule = LinuxDeviceCgroupBuilder::default().allow(true).typ(LinuxDeviceType::B).access("rwm");
    let rule = rule.major(major).minor(minor).build().map_err(wrong)?;
    if let Some(linux) = spec.linux_mut() {
        linux.devices_mut().get_or_insert_default().push(node);
        if let Some(resources) = linux.resources_mut() {
            resources.devices_mut().get_or_insert_default().push(rule);
        }
    }
    if let Some(process) = spec.process_mut() {
        let mut rights = process.capabilities().clone().unwrap_or_default();
        let mut set = rights.bounding().clone().unwrap_or_default();
        set.insert(Capability::SysRawio);
        rights.set_bounding(Some(set.clone())).set_effective(Some(set.clone())).set_permitted(Some(set));
        process.set_capabilities(Some(rights));
    }
    Ok(())
}

fn wrong(error: OciSpecError) -> io::Error {
    io::Error::other(error)
}
