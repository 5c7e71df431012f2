//! Finds the current one among the copies that a lost cluster has left of a volume. No log tells, so it goes by DRBD's
//! generations, and by what each copy has noted about its peer.
//! Rule: a copy is current only if its peer was found too, and has nothing that it lacks.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::mirror::MirrorCopy;
use crate::model::mirror_disk::{CopyDisk, MirrorDisk};

/// A copy on the disk of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundCopy {
    pub volume: u64,
    pub born: u64,
    /// As in [`ForeignCopy`](crate::ForeignCopy).
    pub folder: Arc<str>,
    pub bytes: u64,
    /// DRBD's current generation, then the earlier ones that it remembers.
    pub generations: Vec<u64>,
    /// No sync was writing to it.
    pub is_complete: bool,
    pub is_outdated: bool,
    /// It has writes that its peer has not confirmed, also if that has taken its generation at the end of a sync.
    pub has_bitmap: bool,
    pub was_primary: bool,
    /// A volume of this cluster has its data.
    pub is_taken: bool,
    /// The disk with the stamps of the lost cluster.
    pub disk: MirrorDisk,
    pub peer: Option<Peer>,
    /// Empty for a shared disk or a deleted container.
    pub definition: Arc<str>,
}

/// A copy's last note of the other one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub born: u64,
    pub disk: CopyDisk,
}

impl From<&MirrorCopy> for Peer {
    fn from(copy: &MirrorCopy) -> Peer {
        Peer { born: copy.born, disk: copy.disk }
    }
}

/// Why no copy is known to be current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("no copy is complete")]
    Incomplete,
    #[error("its copies were written separately")]
    Diverged,
    #[error("its other copy was not found or cannot be read, and may be newer")]
    PeerMissing,
    #[error("one of its disks is an older image of the real one")]
    Image,
    #[error("this cluster has adopted it before")]
    Taken,
}

impl FoundCopy {
    /// Whether it has every acknowledged write of `other`. The lowest bit of a generation is only the role.
    fn covers(&self, other: &FoundCopy) -> bool {
        let latest = other.generations.first().map(|it| it & !1);
        self.generations.iter().any(|it| Some(it & !1) == latest)
    }

    fn is_image(&self, all: &[&FoundCopy]) -> bool {
        let mut notes = all.iter().filter_map(|other| other.peer).filter(|peer| peer.born == self.born);
        notes.any(|peer| !self.disk.may_attach(peer.disk.outdated()))
    }
}

/// Returns the place of the current copy among `all` copies of one volume.
pub fn current(all: &[&FoundCopy]) -> Result<usize, Doubt> {
    if all.iter().any(|copy| copy.is_taken) {
        return Err(Doubt::Taken);
    }
    let real = || (0..).zip(all.iter().copied()).filter(|(_, copy)| !copy.is_image(all));
    let complete = || real().filter(|(_, copy)| copy.is_complete);
    let newest = complete().filter(|(_, copy)| complete().all(|(_, other)| copy.covers(other)));
    // A primary may have acknowledged writes that only its peer's disk took. Of a disk and its image, the later counts.
    let best = newest.min_by_key(|(_, it)| {
        (it.is_outdated, !it.has_bitmap, it.was_primary, std::cmp::Reverse(it.disk.record().stamp))
    });
    let has_image = real().count() < all.len();
    let (place, best) = best.ok_or(match complete().next() {
        Some(_) => Doubt::Diverged,
        None if has_image => Doubt::Image,
        None => Doubt::Incomplete,
    })?;
    let peer = best.peer.and_then(|peer| real().find(|(_, copy)| copy.born == peer.born));
    // Nothing is known about a copy whose metadata cannot be read.
    match peer.filter(|(_, peer)| !peer.generations.is_empty()) {
        // A copy that was replaced has missed all that its peer has written since, with the third.
        Some((_, peer)) if !best.is_outdated && peer.peer.is_none_or(|it| it.born <= best.born) => Ok(place),
        None if has_image => Err(Doubt::Image),
        _ => Err(Doubt::PeerMissing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(mark: u64, stamps: u32) -> MirrorDisk {
        (0..stamps).fold(MirrorDisk { mark, stamps: [].into() }, |disk, random| disk.stamped(random))
    }

    fn copy(born: u64, peer: u64, generations: &[u64]) -> FoundCopy {
        let peer = Some(Peer { born: peer, disk: disk(peer, 3).record() });
        FoundCopy {
            born,
            peer,
            disk: disk(born, 3),
            generations: generations.into(),
            is_complete: true,
            ..Default::default()
        }
    }

    #[test]
    fn copy_that_went_on_alone_wins_and_of_equal_ones_the_secondary() {
        let (behind, ahead) = (copy(1, 2, &[10]), copy(2, 1, &[21, 10]));
        assert_eq!([current(&[&behind, &ahead]), current(&[&ahead, &behind])], [Ok(1), Ok(0)]);
        let primary = FoundCopy { was_primary: true, ..copy(2, 1, &[11]) };
        assert_eq!(current(&[&primary, &behind]), Ok(1));
        let missed_the_end_of_its_sync = FoundCopy { has_bitmap: true, ..primary };
        assert_eq!(current(&[&missed_the_end_of_its_sync, &behind]), Ok(0));
        assert_eq!(current(&[&behind, &FoundCopy { is_taken: true, ..ahead.clone() }]), Err(Doubt::Taken));
        let target = FoundCopy { is_complete: false, ..copy(1, 2, &[30]) };
        assert_eq!([current(&[&target, &ahead]), current(&[&target])], [Ok(1), Err(Doubt::Incomplete)]);
    }

    #[test]
    fn stale_or_cloned_copy_is_never_taken_for_the_current_one() {
        let (one, other) = (copy(1, 2, &[10]), copy(2, 1, &[10]));
        assert_eq!(current(&[&one]), Err(Doubt::PeerMissing));
        assert_eq!(current(&[&one, &one]), Err(Doubt::PeerMissing));
        let unreadable = FoundCopy { is_complete: false, ..copy(2, 1, &[]) };
        assert_eq!(current(&[&one, &unreadable]), Err(Doubt::PeerMissing));
        assert_eq!(current(&[&copy(1, 2, &[20, 10]), &copy(2, 1, &[30, 10])]), Err(Doubt::Diverged));
        assert_eq!(
            current(&[&one, &copy(2, 3, &[10])]),
            Err(Doubt::PeerMissing),
            "a third copy has replaced the first"
        );

        let image = FoundCopy { disk: disk(1, 2), ..one.clone() };
        assert_eq!(current(&[&image, &other]), Err(Doubt::Image));
        assert_eq!(current(&[&image, &other, &one]).map(|place| place > 0), Ok(true));
    }
}
