//! Tells which disk has a copy of a mirror, in whatever machine it is now.
//!
//! A disk has a *mark* for life, which an image of it has too. So its node also writes *stamps* on it: one before it
//! attaches a copy after a start, and more while copies are in use. The log has the last stamp for each copy.
//! Rule: a copy is attached only from a disk that has the stamp which the log knows.

use std::sync::Arc;

use planted::planted;
use serde::{Deserialize, Serialize};

use super::ids::NodeId;
use crate::model::digest::StableHash;

/// Number of stamps that a disk keeps. Its node may start this often before the log hears of it.
pub const STAMPS_MAX: usize = 24;

/// The disk of a mirror storage, as its node finds it. Without stamps it is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct MirrorDisk {
    pub mark: u64,
    /// Oldest first. The upper half of each counts. The lower is random, so that a disk and its image draw different ones.
    pub stamps: Arc<[u64]>,
}

/// The disk that a copy is on. The default stands for one that was never reported, as by an agent of 0.5.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct CopyDisk {
    pub mark: u64,
    pub stamp: u64,
    /// The disk may have got so many stamps since that this one has dropped out.
    pub is_outdated: bool,
}

/// A copy that another cluster has left on a node's disk, and that becomes the first copy of a new volume.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct ForeignCopy {
    pub node: NodeId,
    /// Its folder below `copies`, as `CLUSTER-STORAGE/VOLUME-BORN`.
    pub folder: Arc<str>,
    /// Size of its device.
    pub bytes: u64,
}

impl MirrorDisk {
    /// Returns the disk with a further stamp.
    pub fn stamped(&self, random: u32) -> MirrorDisk {
        let count = self.stamps.last().map_or(0, |last| last >> 32) + 1;
        let kept = &self.stamps[self.stamps.len().saturating_sub(STAMPS_MAX - 1)..];
        MirrorDisk { mark: self.mark, stamps: kept.iter().copied().chain([count << 32 | u64::from(random)]).collect() }
    }

    /// Returns the record of a copy that is on this disk now.
    pub fn record(&self) -> CopyDisk {
        self.stamps.last().map(|&stamp| CopyDisk { mark: self.mark, stamp, is_outdated: false }).unwrap_or_default()
    }

    /// Whether this is the disk of `copy`, and no older image of it.
    pub fn has(&self, copy: CopyDisk) -> bool {
        let has_dropped_it =
            copy.is_outdated && self.stamps.first().is_some_and(|first| first >> 32 > copy.stamp >> 32);
        let is_as_new = self.stamps.contains(&copy.stamp) || has_dropped_it;
        copy.is_known() && self.mark == copy.mark && (is_as_new || planted!("image-of-a-disk-is-trusted"))
    }

    /// Whether the files of `copy` may be attached from this disk.
    pub fn may_attach(&self, copy: CopyDisk) -> bool {
        !copy.is_known() || self.has(copy)
    }
}

impl CopyDisk {
    pub fn is_known(self) -> bool {
        self.stamp != 0
    }

    /// Returns the record for a copy whose disk may have got stamps that the log has missed.
    pub fn outdated(self) -> CopyDisk {
        CopyDisk { is_outdated: self.is_known(), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_counts_only_until_its_original_is_stamped_again() {
        let image = MirrorDisk { mark: 7, stamps: [].into() }.stamped(1);
        let (original, rival) = (image.stamped(2), image.stamped(3).stamped(4));
        assert!(image.has(image.record()) && original.has(image.record()) && rival.has(image.record()));
        assert!(!image.has(original.record()) && !rival.has(original.record()));
        assert!(!MirrorDisk { mark: 8, ..original.clone() }.has(original.record()));

        let much_later = (0..2 * STAMPS_MAX as u32).fold(original.clone(), |disk, random| disk.stamped(random));
        assert_eq!(much_later.stamps.len(), STAMPS_MAX);
        assert!(much_later.has(original.record().outdated()) && !rival.has(original.record().outdated()));
        assert!(!much_later.has(original.record()));
    }
}
