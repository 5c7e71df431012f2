//! The owner fence: shuts the earlier holders of an image out before the next holder mounts it. An NFS server checks
//! the permission of each write, for the user who opened the file. So each epoch makes a user of its own the owner of
//! the image, and opens the image as that user. The server then refuses the writes that earlier holders still send
//! *(d1)*. The driver first writes the epoch's claim, and then carries out these steps.

use cluster::Epoch;
use planted::planted;

/// The user whom no server refuses.
pub const ROOT: u32 = 0;
/// First of the owners: above the users of containers, in a range that systemd.io/UIDS-GIDS leaves unused.
const FIRST_OWNER: u32 = 0x7000_0000;
/// Number of owners. It is a prime, because a recovery raises epochs by a power of two.
const OWNERS: u64 = 16_777_213;

/// Whether the storage refuses the writes of this node once an image has another owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    Works,
    Missing,
}

/// An image on its storage. Each call has reached the storage when it returns.
pub trait Image {
    /// The image as a disk that can be mounted.
    type Disk;
    type Error;

    fn owner(&self) -> Result<u32, Self::Error>;
    fn set_owner(&self, user: u32) -> Result<(), Self::Error>;
    /// Errs if a later epoch has claimed the image.
    fn check_claim(&self, epoch: Epoch) -> Result<(), Self::Error>;
    /// Returns when nobody has written to the image for a while, or at once if it was unmounted cleanly.
    fn await_quiescence(&self) -> Result<(), Self::Error>;
    fn open_as(&self, user: u32) -> Result<Self::Disk, Self::Error>;
    /// Keeps the disk from punching holes into the image. A server lets root punch holes, no matter which user opened
    /// the file.
    fn forbid_discards(&self, disk: &Self::Disk) -> Result<(), Self::Error>;
}

/// Returns the user who owns an image while `epoch` holds it, on a storage where the fence works.
pub fn owner_of(epoch: Epoch) -> u32 {
    FIRST_OWNER + (epoch.0 % OWNERS) as u32
}

/// Whether `owner` is one of the users that [`owner_of`] returns, so that its holder can be shut out.
pub fn is_fenced(owner: u32) -> bool {
    // A user below `FIRST_OWNER` wraps around to a number far above `OWNERS`.
    u64::from(owner.wrapping_sub(FIRST_OWNER)) < OWNERS
}

/// Takes the image for `epoch`. From then on the storage refuses the writes of every earlier holder for which the fence
/// worked.
pub fn take<I: Image>(image: &I, epoch: Epoch, fence: Fence) -> Result<I::Disk, I::Error> {
    let previous_owner = image.owner()?;
    let new_owner = match fence {
        Fence::Works if planted!("owner-stays") && is_fenced(previous_owner) => previous_owner,
        Fence::Works => owner_of(epoch),
        Fence::Missing => ROOT,
    };

    // The change of owner makes the server refuse the late writes of earlier holders *(d1)*.
    let changes_owner = match fence {
        Fence::Works => true,
        // The fence does not work for this node. If it worked for the previous holder, still shut that holder out.
        Fence::Missing => is_fenced(previous_owner) && !planted!("unfenced-holder-shuts-nobody-out"),
    };
    if changes_owner {
        image.set_owner(new_owner)?;
    }

    // If this node was slow, it may just have taken the image from a later epoch. So check the claim again before any
    // write. The later epoch then has to restart, but it loses no data *(d2)*.
    if !planted!("claim-not-read-again") {
        image.check_claim(epoch)?;
    }

    // If the owner was not the previous epoch's user, an earlier holder may be writing as root. The server does not
    // refuse root's writes, so wait until they have ceased *(d3)*.
    let last_epoch = Epoch(epoch.0.saturating_sub(1));
    let last_was_fenced = previous_owner == owner_of(last_epoch);
    if !last_was_fenced && !planted!("stillness-never-awaited") {
        image.await_quiescence()?;
    }

    // This epoch must write as the owner and punch no holes. Otherwise the next epoch could not shut it out *(d1)*.
    let user = if planted!("image-opened-as-root") { ROOT } else { new_owner };
    let disk = image.open_as(user)?;
    if fence == Fence::Works && !planted!("discards-pass-the-fence") {
        image.forbid_discards(&disk)?;
    }
    Ok(disk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_differ_between_neighbours_and_across_recoveries() {
        for epoch in [1, OWNERS - 1, OWNERS, u64::MAX >> 1] {
            let owner = owner_of(Epoch(epoch));
            assert!(is_fenced(owner) && owner < i32::MAX as u32);
            let later = (1..=64).flat_map(|step| [epoch + step, epoch + (step << 20)]);
            assert!(later.into_iter().all(|later| owner_of(Epoch(later)) != owner));
        }
        assert!([ROOT, 65_534, FIRST_OWNER - 1, u32::MAX].iter().all(|user| !is_fenced(*user)));
    }
}
