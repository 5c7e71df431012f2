//! Reads and writes the claims of volumes, as files: `.quorate/claim` in each. `decide::claims` knows their
//! content and which one counts.
//! In: the claim of a start. Out: success once it was written and read back, or the reason why it was refused.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub use decide::claims::{Claim, ClaimFault};
use decide::claims::{Medium, RING_BYTES, Ring, SLOT_BYTES};
use rustix::fs::{Mode, OFlags};

use super::OWN;

/// After this error nothing may be started.
#[derive(Debug, thiserror::Error)]
#[error("claim {}", path.display())]
pub struct ClaimError {
    pub path: PathBuf,
    #[source]
    pub fault: ClaimFault<io::Error>,
}

/// Claims `private_area`. The same claim again is no error.
pub fn claim(private_area: &Path, wanted: &Claim) -> Result<(), ClaimError> {
    let path = private_area.join(OWN).join("claim");
    let claimed = ring(private_area, &path).and_then(|ring| ring.claim(wanted));
    claimed.map_err(|fault| ClaimError { path, fault })
}

/// The newest claim in `private_area`. `None` if it was never claimed.
pub fn newest(private_area: &Path) -> Result<Option<Claim>, ClaimError> {
    let path = private_area.join(OWN).join("claim");
    let newest = existing(&path).and_then(|ring| ring.map_or(Ok(None), |ring| ring.newest()));
    newest.map_err(|fault| ClaimError { path, fault })
}

struct Slots(fs::File);

impl Medium for Slots {
    type Error = io::Error;

    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.0.read_exact_at(bytes, at)
    }

    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

type Opened<T> = Result<T, ClaimFault<io::Error>>;

fn ring(private_area: &Path, path: &Path) -> Opened<Ring<Slots>> {
    if let Some(ring) = existing(path)? {
        return Ok(ring);
    }
    let failed = |source| ClaimFault::Storage { operation: "create", source };
    let folder = private_area.join(OWN);
    let create = || -> io::Result<()> {
        crate::host::files::make_folder(&folder, 0o700)?;
        // The file appears complete or not at all. One cut short by a crash would refuse every start for ever.
        let fresh = folder.join(format!("claim.{}", std::process::id()));
        let file = guard::nfs::open(&fresh, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC, 0o644)?;
        file.write_all_at(&[0; RING_BYTES], 0)?;
        file.sync_all()?;
        // Never replaces a ring that another node has made meanwhile.
        let linked = match fs::hard_link(&fresh, path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        };
        fs::remove_file(&fresh)?;
        linked?;
        fs::File::open(&folder)?.sync_all()?;
        fs::File::open(private_area)?.sync_all()
    };
    create().map_err(failed)?;
    existing(path)?.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))
}

fn existing(path: &Path) -> Opened<Option<Ring<Slots>>> {
    let failed = |source| ClaimFault::Storage { operation: "open", source };
    // Direct I/O, so that the data read back come from the storage and not from this machine's memory. NOFOLLOW,
    // because the container may write in the volume.
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::DSYNC;
    let file = match rustix::fs::open(path, flags | OFlags::DIRECT, Mode::empty()) {
        // Some file systems have no direct I/O.
        Err(rustix::io::Errno::INVAL) => rustix::fs::open(path, flags, Mode::empty()),
        other => other,
    };
    let file: fs::File = match file {
        Ok(file) => file.into(),
        Err(rustix::io::Errno::NOENT) => return Ok(None),
        Err(error) => return Err(failed(error.into())),
    };
    let length = file.metadata().map_err(failed)?.len();
    if length < RING_BYTES as u64 {
        return Err(ClaimFault::Unreadable { slot: length / SLOT_BYTES as u64 });
    }
    Ok(Some(Ring { medium: Slots(file) }))
}

#[cfg(test)]
mod tests {
    use cluster::{BootId, ClusterId, ContainerId, Epoch, Generation, Incarnation, NodeId};

    use super::*;

    fn of(epoch: u64) -> Claim {
        Claim {
            cluster: ClusterId(1),
            generation: Generation::numbered(1),
            container: ContainerId(7),
            epoch: Epoch(epoch),
            node: NodeId(3),
            incarnation: Incarnation(40),
            boot: BootId(9),
        }
    }

    #[test]
    fn a_claim_is_kept_in_the_area_and_older_ones_are_refused() {
        let area = tempfile::tempdir().expect("temporary folder");
        assert_eq!(newest(area.path()).expect("read"), None);
        for epoch in [1, 2, 200] {
            claim(area.path(), &of(epoch)).expect("claim");
            assert_eq!(newest(area.path()).expect("read"), Some(of(epoch)));
        }
        let refused = claim(area.path(), &of(199)).expect_err("an older one");
        let file = area.path().join(OWN).join("claim");
        assert_eq!(
            crate::chain(&refused),
            format!("claim {}: it was used by e200 of n3, and e199 is older", file.display())
        );
        assert_eq!(newest(area.path()).expect("read"), Some(of(200)), "a refused claim changes nothing");
    }

    #[test]
    fn a_file_cut_short_refuses() {
        let area = tempfile::tempdir().expect("temporary folder");
        claim(area.path(), &of(4)).expect("claim");
        let file = fs::File::options().write(true).open(area.path().join(OWN).join("claim")).expect("open");
        file.set_len(SLOT_BYTES as u64 * 3).expect("cut");
        let refused = claim(area.path(), &of(5)).expect_err("a ring of three slots");
        assert!(matches!(refused.fault, ClaimFault::Unreadable { slot: 3 }), "{refused:?}");
    }

    #[test]
    fn a_link_in_place_of_the_ring_is_not_followed() {
        let area = tempfile::tempdir().expect("temporary folder");
        let elsewhere = area.path().join("elsewhere");
        fs::create_dir(area.path().join(OWN)).expect("folder");
        fs::write(&elsewhere, vec![0; RING_BYTES]).expect("write");
        std::os::unix::fs::symlink(&elsewhere, area.path().join(OWN).join("claim")).expect("link");
        let refused = claim(area.path(), &of(1)).expect_err("a link");
        assert!(matches!(refused.fault, ClaimFault::Storage { .. }), "{refused:?}");
    }
}
