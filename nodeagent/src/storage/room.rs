//! Keeps Quorate's own copies out of the space that running containers need. A copy asks before it begins, and again and
//! again while it runs, because containers and other copies write meanwhile.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster::query::volumes::size_text;
use serde::{Deserialize, Serialize};

/// A copy may always take this much, or a quarter of what is free, so that a file can be repaired on a full storage.
const SMALL_BYTES: u64 = 16 << 20;

/// The space of a storage, beside what the file system of a copy tells. The default fits a storage that is a folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// The file system is a volume that has grown for the copy, so it needs no reserve of its own.
    pub has_grown: bool,
    /// The disks or the pool beneath such a volume, as they were when the copy was ordered.
    pub beneath: Option<Space>,
    /// A folder on this node's disk of a mirror.
    pub disk: Option<PathBuf>,
}

/// `free` counts only what containers may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    pub free: u64,
    pub total: u64,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "no space for the copy: it needs {}, but {} are free, and {} must stay free for running containers",
    if *.needed == 0 { "more".to_owned() } else { size_text(.needed.next_multiple_of(1 << 20)) },
    size_text(*.free),
    size_text(*.reserve)
)]
pub struct NoRoom {
    /// 0 if that is not known.
    needed: u64,
    free: u64,
    reserve: u64,
}

/// The free space that one copy must leave.
#[derive(Clone, Debug, Default)]
pub struct Reserve {
    limits: Vec<Limit>,
    image: Option<Image>,
}

#[derive(Clone, Debug)]
struct Limit {
    folder: PathBuf,
    least_free: u64,
    reserve: u64,
}

/// An image that is being filled. Its file system takes writes long before the storage sees them.
#[derive(Clone, Debug)]
struct Image {
    file: PathBuf,
    top: PathBuf,
    /// The free space inside and the size of the file together, when nothing was cached.
    settled: u64,
}

impl Space {
    /// Returns `None` for a file system that does not tell its size. A folder that is yet to be made has that of its parent.
    pub fn of(folder: &Path) -> Option<Space> {
        let found = folder.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok())?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        (found.f_blocks > 0).then(|| Space { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
    }

    /// Returns the part of the free space that a copy may not take.
    fn reserve(self) -> u64 {
        let small = SMALL_BYTES.min(self.free / 4);
        template::Limits::default().spare(self.total).min(self.free - small)
    }
}

impl Room {
    /// Errs unless `needed` bytes fit into `folder`; 0 stands for a size that is not known.
    pub fn admit(&self, folder: &Path, needed: u64) -> Result<Reserve, NoRoom> {
        let mut limits = Vec::new();
        let mut add = |folder: &Path, seen: Space, Space { free, .. }, reserve: u64| {
            let least_free = seen.free.saturating_sub(free - reserve);
            limits.push(Limit { folder: folder.to_owned(), least_free, reserve });
        };
        if let Some(own) = Space::of(folder) {
            add(folder, own, own, if self.has_grown { 0 } else { own.reserve() });
            if let Some(beneath) = self.beneath {
                add(folder, own, beneath, beneath.reserve());
            }
        }
        if let Some(folder) = &self.disk
            && let Some(disk) = Space::of(folder)
        {
            let usable =
                Space { free: disk.free.saturating_sub(cluster::query::volumes::space::floor(disk.total)), ..disk };
            add(folder, disk, usable, usable.reserve());
        }
        let reserve = Reserve { limits, image: None };
        reserve.admit(needed).map(|()| reserve)
    }
}

impl Reserve {
    /// Errs unless `needed` more bytes fit.
    pub fn admit(&self, needed: u64) -> Result<(), NoRoom> {
        let cached = self.image.as_ref().map_or(0, Image::cached_bytes);
        for &Limit { ref folder, least_free, reserve } in &self.limits {
            let Some(now) = Space::of(folder) else { continue };
            if now.free < least_free.saturating_add(needed).saturating_add(cached) {
                // A later part of the work must fit into what the earlier parts have left.
                let left = now.free.saturating_add(reserve).saturating_sub(least_free.saturating_add(cached));
                return Err(NoRoom { needed, free: left, reserve });
            }
        }
        Ok(())
    }

    /// Returns the reserve for a copy that must respect `other` too.
    pub fn and(mut self, other: Reserve) -> Reserve {
        self.limits.extend(other.limits);
        self
    }

    /// Errs if the copy has to stop.
    pub fn check(&self) -> Result<(), NoRoom> {
        self.admit(0)
    }

    /// Returns the reserve for a copy into the image `file`, which was just mounted at `top`.
    pub fn through_image(&self, file: &Path, top: &Path) -> Reserve {
        let image = Image { file: file.to_owned(), top: top.to_owned(), settled: 0 };
        Reserve { limits: self.limits.clone(), image: Some(Image { settled: image.sum(), ..image }) }
    }
}

impl Image {
    fn sum(&self) -> u64 {
        Space::of(&self.top).map_or(0, |it| it.free) + self.file.metadata().map_or(0, |it| it.blocks() * 512)
    }

    fn cached_bytes(&self) -> u64 {
        self.settled.saturating_sub(self.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn reserve_is_a_twentieth_and_at_most_a_gib_but_lets_a_small_copy_through() {
        let reserve = |free, total| Space { free: free * MIB, total: total * MIB }.reserve() / MIB;
        assert_eq!([reserve(500, 1_000), reserve(50_000, 100_000)], [50, 1_024]);
        assert_eq!([reserve(100, 100_000), reserve(8, 1_000), reserve(0, 1_000)], [84, 6, 0]);
    }

    #[test]
    fn refusal_names_the_space_that_is_left_now() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let now = Space::of(folder.path()).expect("it has a size").free;
        // The storage has filled since the copy began: 1 TiB of what must stay free is gone.
        let limit = Limit { folder: folder.path().into(), least_free: now + (MIB << 20), reserve: MIB };
        let refusal = Reserve { limits: vec![limit], image: None }.check().expect_err("it must stop");
        assert_eq!(refusal.free, 0, "{refusal}");
    }

    #[test]
    fn copy_is_refused_by_its_folder_and_by_what_lies_beneath() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let free = Space::of(folder.path()).expect("it has a size").free;
        let refusal = Room::default().admit(&folder.path().join("not/yet"), 2 * free).expect_err("it does not fit");
        assert!(refusal.to_string().starts_with("no space for the copy: it needs "), "{refusal}");

        let beneath = Some(Space { free: 4_096 * MIB, total: 100_000 * MIB });
        let room = Room { has_grown: true, beneath, disk: None };
        assert!(room.admit(folder.path(), MIB).is_ok());
        let refusal = room.admit(folder.path(), 4_000 * MIB).expect_err("the pool is too small");
        assert_eq!(refusal.needed, 4_000 * MIB);
    }
}
