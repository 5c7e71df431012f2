//! Checks a storage: whether it is there, is the right one, takes a write and returns it.
//! In: a storage. Out: the result, with faults in words. Writes only below `<storage>/.quorate/probes`, two files per
//! node. May block as long as the file system does.

use std::fs;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster::{AreaMethod, NfsMount};
use guard::nfs;
use rustix::fs::{OFlags, statvfs};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::{Folder, Images, copy_method, marks};
use crate::chain;
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::mountinfo::{self, Mount};
use crate::storage::block::{fence, image};
use crate::storage::error::{Result, StorageError};
use crate::storage::{Health, OWN};

/// Bytes written by each check: a whole block, so that a file system cannot keep it in its directory.
const WRITTEN: usize = 4_096;

pub(super) fn try_out(folder: &Folder) -> Result<()> {
    let path = folder.layout.path();
    let own = format!("{}-trial-{}", folder.storages.node.0, uuid::Uuid::new_v4());
    let tried = look(folder, &own, &mut Health { areas: AreaMethod::Copy, ..Health::default() });
    let file = path.join(OWN).join("probes").join(own);
    // A storage that is in use keeps working as it does, and its report names the remedy.
    let is_squashed = folder.mark.is_empty() && nfs::is_nfs(path) && fence::is_squashed(&file);
    let _ = fs::remove_file(file);
    tried?;
    if is_squashed {
        return Err(StorageError::RootSquashed);
    }
    if folder.is_shared {
        marks::read(path).step("read its mark")?;
    }
    Ok(())
}

pub(super) fn probe(folder: &Folder, areas: AreaMethod, root: Option<&Path>) -> Health {
    let (path, mut health) = (folder.layout.path(), Health { areas, ..Health::default() });
    let checked = look(folder, &folder.storages.node.0.to_string(), &mut health).and_then(|()| {
        if folder.is_shared && health.latency.is_some() {
            health.mark = marks::read_or_make(path).step("read its mark")?;
            // The next check tries again.
            let _ = super::neighbours::announce(path, folder.storages.cluster);
        }
        root.map_or(Ok(()), |root| reaches_containers(path, root))
    });
    health.fault = checked.err().map(|error| chain(&error));
    if health.fault.is_none() && folder.is_shared {
        health.late_writes = folder.storages.late_writes.of(path).ok();
        health.nfs = nfs::is_nfs(path).then(|| nfs_mount(&mountinfo::own(), fs::metadata(path).ok()?.dev())).flatten();
    }
    health
}

/// Errs if containers would find another file system at `path` than this agent does.
fn reaches_containers(path: &Path, root: &Path) -> Result<()> {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    let theirs = device(&root.join(path.trim_prefix("/")));
    // The namespace may have ended meanwhile.
    if theirs == device(path) || device(root).is_none() { Ok(()) } else { Err(StorageError::HiddenFromContainers) }
}

/// Finds the options of the NFS mount with that device number.
fn nfs_mount(mounts: &[Mount], device: u64) -> Option<NfsMount> {
    let mount = mounts.iter().find(|mount| mount.device == device)?;
    let options = || mount.file_system_options.split(',');
    let version = options().find_map(|option| option.strip_prefix("vers="))?.into();
    Some(NfsMount { version, is_soft: options().any(|option| matches!(option, "soft" | "softerr")) })
}

/// Writes to the file `own`, so that two checks at the same time read back their own data.
fn look(folder: &Folder, own: &str, health: &mut Health) -> Result<()> {
    let path = folder.layout.path();
    let there = fs::symlink_metadata(path).step("check it")?;
    if there.is_symlink() {
        return Err(StorageError::PathIsLink);
    }
    if !there.is_dir() {
        return Err(StorageError::PathIsNoFolder);
    }
    marks::check(path, &folder.mark)?;
    let has_images = matches!(folder.images, Images::Always { .. });
    if has_images {
        image::possible()?;
    }
    let room = statvfs(path).step("read its free space")?;
    health.bytes_total = room.f_blocks.saturating_mul(room.f_frsize);
    health.bytes_free = room.f_bavail.saturating_mul(room.f_frsize);
    health.bytes_reserved = room.f_bfree.saturating_sub(room.f_bavail).saturating_mul(room.f_frsize);
    let probes = path.join(OWN).join("probes");
    match write(&probes, own) {
        // A full storage is not lost: containers there run on, and a start has its own room or reports the error
        // itself.
        Err(error) if is_full(&error) => {}
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && geteuid().is_root() && nfs::is_nfs(path) => {
            return Err(StorageError::RootDenied);
        }
        written => health.latency = Some(written.step("write to it")?),
    }
    // In an image an overlay works whatever the image lies on.
    if health.areas == AreaMethod::Unknown && !has_images {
        // If not even that can be written, the storage lacks room. The next look tries again.
        health.areas = copy_method::method(&probes.join(format!("{own}-areas"))).unwrap_or_default();
    }
    Ok(())
}

fn is_full(error: &io::Error) -> bool {
    [Errno::NOSPC, Errno::DQUOT].iter().any(|full| error.raw_os_error() == Some(full.raw_os_error()))
}

/// Overwrites the last data, which needs no new room, and reads them back.
fn write(probes: &Path, own: &str) -> io::Result<Duration> {
    make_folder(probes, 0o700)?;
    // With direct I/O a write that hangs can be killed, so that the agent can be restarted.
    let mut file =
        nfs::open(&probes.join(own), OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::DIRECT, 0o600)?;
    let mark = uuid::Uuid::new_v4().into_bytes();
    let block: Vec<u8> = mark.iter().copied().cycle().take(WRITTEN).collect();
    let began = Instant::now();
    file.write_all(&block)?;
    file.sync_data()?;
    let took = began.elapsed();
    file.rewind()?;
    let mut back = vec![0; WRITTEN];
    file.read_exact(&mut back)?;
    if back != block {
        return Err(io::Error::other("what was read back is not what was written"));
    }
    Ok(took)
}

#[cfg(test)]
mod tests {
    use cluster::{Name, Revision, Storage, StorageKind};

    use super::*;
    use crate::storage::contract::storages;

    fn at(path: &Path) -> Health {
        let kind = StorageKind::Directory { path: path.to_str().expect("UTF-8").into() };
        let name = Name::new("shared").expect("a good name");
        let shared = Storage::new(name, kind, Revision(1));
        std::thread::spawn(move || check(&shared, None)).join().expect("no panic")
    }

    fn check(shared: &Storage, root: Option<&Path>) -> Health {
        storages().driver(shared).probe(AreaMethod::Unknown, root)
    }

    #[test]
    fn folder_that_containers_would_not_find_is_a_fault() {
        let (share, root) = (tempfile::tempdir().expect("folder"), tempfile::tempdir().expect("folder"));
        assert!(reaches_containers(share.path(), Path::new("/")).is_ok());
        assert!(reaches_containers(share.path(), &root.path().join("ended")).is_ok());
        assert!(
            reaches_containers(share.path(), root.path())
                .is_err_and(|fault| fault.to_string().contains("--make-rshared"))
        );
    }

    #[test]
    fn options_of_a_mount_are_found_by_its_device() {
        let table = "36 1 0:45 / /a rw - nfs4 nas:/a rw,vers=4.2,hard\n37 1 0:46 / /b\\040c rw shared:1 - nfs nas:/b rw,vers=3,soft,mountvers=1\n";
        let found = |minor| {
            nfs_mount(&mountinfo::parse(table), rustix::fs::makedev(0, minor)).map(|it| (it.version, it.is_soft))
        };
        assert_eq!([found(45), found(46), found(47)], [Some(("4.2".into(), false)), Some(("3".into(), true)), None]);
    }

    #[test]
    fn folder_that_takes_a_write_is_usable_and_measured() {
        let share = tempfile::tempdir().expect("temporary folder");
        for _ in 0..2 {
            let probed = at(share.path());
            assert_eq!(probed.fault, None);
            assert!(probed.latency.is_some() && probed.bytes_total >= probed.bytes_free && probed.bytes_total > 0);
        }
        assert_eq!(fs::metadata(share.path().join(".quorate/probes/3")).expect("its file").len(), WRITTEN as u64);
    }

    #[test]
    fn another_folder_than_the_cluster_knows_is_a_fault_and_nothing_is_written_there() {
        let (share, beneath) = (tempfile::tempdir().expect("folder"), tempfile::tempdir().expect("folder"));
        let mark = at(share.path()).mark;
        let kind = StorageKind::Directory { path: beneath.path().to_str().expect("UTF-8").into() };
        let name = Name::new("shared").expect("a good name");
        let known = Storage { mark: mark.into(), ..Storage::new(name, kind, Revision(1)) };
        let probed = check(&known, None);
        assert!(probed.fault.as_deref().is_some_and(|fault| fault.contains("not mounted")), "{probed:?}");
        assert_eq!(fs::read_dir(beneath.path()).expect("read").count(), 0);
    }

    #[test]
    fn what_is_no_folder_of_its_own_is_a_fault_and_nothing_is_made() {
        let share = tempfile::tempdir().expect("temporary folder");
        let real = share.path().join("real");
        fs::create_dir(&real).expect("folder");
        std::os::unix::fs::symlink(&real, share.path().join("link")).expect("link");
        fs::write(share.path().join("file"), "x").expect("file");
        for (path, says) in [("link", "symbolic link"), ("file", "not a directory"), ("none", "check it: No such file")]
        {
            let fault = at(&share.path().join(path)).fault.expect("a fault");
            assert!(fault.contains(says), "{fault}");
        }
        assert_eq!(fs::read_dir(&real).expect("read").count(), 0);
        assert!(!share.path().join("none").exists());
    }

    #[test]
    fn a_link_in_place_of_the_probe_is_not_followed() {
        let share = tempfile::tempdir().expect("temporary folder");
        let victim = share.path().join("victim");
        fs::write(&victim, "kept").expect("file");
        let probes = share.path().join(".quorate/probes");
        fs::create_dir_all(&probes).expect("folder");
        std::os::unix::fs::symlink(&victim, probes.join("3")).expect("link");
        assert!(at(share.path()).fault.is_some());
        assert_eq!(fs::read_to_string(&victim).expect("read"), "kept");
    }
}
