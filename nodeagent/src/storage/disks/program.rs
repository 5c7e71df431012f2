//! Mounts, unmounts or copies one shared disk (`quorate-agent disk`). The program runs in the starter of a member, so it
//! ends with the lease, and it does nothing once that member has ended. It may be killed at any time: a file system that
//! is not yet in the container goes with the program.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::DiskOperation;
use rustix::mount::MountAttrFlags;
use serde::{Deserialize, Serialize};

use super::namespace::{Container, kill_users};
use super::snapshots;
use crate::host::error::Step as _;
use crate::host::progress::Progress;
use crate::storage::block::ext4::Superblock;
use crate::storage::block::hold::{Holds, Mounted};
use crate::storage::block::watch::WATCHED;
use crate::storage::block::{self, Access, Source, fence};
use crate::storage::error::{Result, StorageError};
use crate::storage::room::Room;

/// Time for which one run tries to unmount. The agent runs the program again, with a newer order.
const UNMOUNT_FOR: Duration = Duration::from_millis(500);
const UNMOUNT_EVERY: Duration = Duration::from_millis(50);

/// An agent may run the program of a newer version, after an upgrade of the files. So the keys of a plan stay.
/// The image of an agent before 0.2.0 lacks its epoch, and is refused: no fence may be guessed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiskPlan {
    /// The member's first process, in the starter.
    pub pid: i32,
    /// The file for [`Mounted`].
    pub note: PathBuf,
    #[serde(rename = "deed")]
    pub operation: Operation,
    #[serde(default)]
    pub progress: Progress,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Operation {
    Mount {
        #[serde(rename = "medium")]
        source: Source,
        path: PathBuf,
        is_blank: bool,
        is_read_only: bool,
    },
    /// Fails while the disk is in use.
    Unmount { kills: bool },
    Job {
        image: PathBuf,
        #[serde(rename = "deed")]
        operation: DiskOperation,
        snapshot: u64,
        is_held: bool,
        keep: Vec<u64>,
        /// The snapshot that the image becomes if a restore replaces it.
        #[serde(default)]
        keeps_as: Option<u64>,
        #[serde(default)]
        room: Room,
    },
}

pub fn run(plan: &DiskPlan) -> Result<()> {
    let container = Container::of(plan.pid)?;
    match &plan.operation {
        Operation::Mount { source, path, is_blank, is_read_only } => {
            let access = match (is_read_only, is_blank) {
                (true, _) => Access::Read,
                (false, true) => Access::Create,
                (false, false) => Access::Write,
            };
            let attributes = MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOSUID;
            let (hold, watched, progress) = (Some(&*plan.note), &plan.note.with_extension(WATCHED), &plan.progress);
            container.mount(&block::mount(&block::Order { source, access, attributes, hold, watched, progress })?, path)
        }
        Operation::Unmount { kills } => unmount(&container, &plan.note, *kills),
        Operation::Job { image, operation, snapshot, is_held, keep, keeps_as, room } => {
            let snapshot = snapshots::snapshot_of(image, *snapshot);
            snapshots::tidy(image, keep).step("remove old snapshots")?;
            match (operation, Mounted::read(&plan.note)?) {
                (DiskOperation::RemoveSnapshot, _) => return Ok(()),
                (_, Some(mounted)) => container.sync(mounted.number).step("write its files")?,
                // An image that has lost its file system is what a restore is for.
                (DiskOperation::Restore, None)
                    if image.exists() && Superblock::find(&fence::read(image)?)?.is_none() => {}
                (_, None) if image.exists() => fence::quiesce(image)?,
                (_, None) => {}
            }
            match operation {
                DiskOperation::Restore => snapshots::restore(&snapshot, image, *keeps_as, room),
                _ => snapshots::copy(image, &snapshot, *is_held, room),
            }
        }
    }
}

fn unmount(container: &Container, note: &Path, kills: bool) -> Result<()> {
    let Some(mounted) = Mounted::read(note)? else { return Ok(()) };
    let until = Instant::now() + UNMOUNT_FOR;
    loop {
        // The number of a loop device that is gone may be that of another disk by now.
        let is_gone = matches!(mounted.holds, Holds::Loop { .. }) && mounted.is_over()?;
        let is_unmounted = is_gone || container.unmount(mounted.number)?;
        if is_unmounted && mounted.end(note, UNMOUNT_EVERY)? {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err(StorageError::Busy);
        }
        // Other members on this node may be reading the same device.
        if kills && !matches!(mounted.holds, Holds::Device { key: None, .. }) {
            kill_users(mounted.number, is_unmounted)?;
        }
        std::thread::sleep(UNMOUNT_EVERY);
    }
}
