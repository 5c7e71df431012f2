//! The files of containers and shared disks on the storages of the cluster. Begin to read with `driver`: the rest of the
//! agent reaches a storage only through [`Storages`] and [`StorageDriver`], and does not know its kind.
//!
//! `folder` is the driver of the kinds directory, local and loop, and `devices` that of mirror, rbd and san. A driver hands
//! out a `volume` for a container, which is mounted for the runtime, and a `block` source for one of the shared `disks`.
//! `claims` say who may write, and `unfenced` where late writes could land.
//! `backup` reads and restores both, and `stalls` notices those that do not answer.

mod driver;
mod error;
mod folder;
mod devices;
mod stalls;
pub mod unfenced;
pub mod volume;
pub mod disks;
pub mod block;
pub mod claims;
pub mod room;
pub mod templates;
pub mod backup;
#[cfg(test)]
pub(crate) mod contract;

pub use self::devices::mirror::disk_mark::forget as forget_disk;
pub use devices::mirror::{Host as MirrorHost, OwnAddress as MirrorAddress};
pub use devices::mounts::Borrowed;
pub use devices::rbd::session::run as serve_ceph;
pub use driver::{Health, StorageDriver, Storages, VolumeSpec, template_folder};
pub use error::{DeviceError, StorageError};
pub use folder::jobs;

/// The agent's folder in a volume.
pub const OWN: &str = ".quorate";
/// The file in it that takes the output of the container's first program.
pub const LOG: &str = "output.log";
