//! Locks and quarantine of data folders.

use super::model::{IDENTITY, Model};
use super::{BACKENDS, Backend, Folder, OpenOutcome, create, open, patiently, ready, write};
use crate::store::retire;
use record::{Identity, StoreError};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use tempfile::TempDir;

#[test]
fn an_empty_folder_is_fresh_and_is_made_if_missing() {
    let folder = TempDir::new().expect("a folder");
    let path = folder.path().join("a/b");
    assert!(matches!(open(&path, Backend::Sled), OpenOutcome::Fresh));
    assert!(path.is_dir());
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o7777
}

fn make_with_mode(path: &Path, mode: u32) {
    fs::create_dir_all(path).and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode))).expect("made");
}

#[test]
fn other_users_cannot_enter_a_new_data_folder_or_that_of_an_older_version() {
    let parent = TempDir::new().expect("a folder");
    let data = parent.path().join("data");
    drop(create(&data, Backend::Sled));
    assert_eq!([mode(&data), mode(&data.join("member"))], [0o700; 2]);

    let older = [("", 0o755), ("member", 0o755), ("retired-1", 0o555), ("generation-1", 0o555), ("lost+found", 0o700)];
    older.iter().for_each(|(name, mode)| make_with_mode(&data.join(name), *mode));
    assert!(matches!(open(&data, Backend::Sled), OpenOutcome::Ready(..)));
    assert_eq!(older.map(|(name, _)| mode(&data.join(name))), [0o700, 0o700, 0o500, 0o500, 0o700]);
}

#[test]
fn data_folder_that_others_use_too_stays_open_and_its_store_is_private() {
    for (before, neighbour) in [(0o1777, None), (0o755, Some("agent"))] {
        let data = TempDir::new().expect("a folder");
        make_with_mode(data.path(), before);
        neighbour.iter().for_each(|name| make_with_mode(&data.path().join(name), 0o755));
        drop(create(data.path(), Backend::File));
        assert_eq!([mode(data.path()), mode(&data.path().join("member"))], [before, 0o700]);
        assert!(neighbour.is_none_or(|name| mode(&data.path().join(name)) == 0o755));
    }
}

#[test]
fn a_folder_is_held_until_the_disk_is_gone() {
    for backend in BACKENDS {
        let folder = TempDir::new().expect("a folder");
        let disk = create(folder.path(), backend);
        let Err(locked) = Folder::lock(folder.path()) else { panic!("it was given away twice") };
        assert!(matches!(locked, StoreError::Locked { .. }));
        assert!(locked.to_string().ends_with("stop that one or give this member its own directory"), "{locked}");
        drop(disk);
        ready(folder.path(), backend);
    }
}

#[test]
fn lock_ends_although_a_child_still_has_its_file() {
    let folder = TempDir::new().expect("a folder");
    let locked = Folder::lock(folder.path()).expect("free");
    let _inherited = locked.lock.0.try_clone().expect("a second descriptor");
    drop(locked);
    assert!(Folder::lock(folder.path()).is_ok());
}

#[test]
fn another_cluster_or_another_backend_is_an_error_and_no_damage() {
    for (backend, other) in [(Backend::Sled, Backend::File), (Backend::File, Backend::Sled)] {
        let folder = TempDir::new().expect("a folder");
        drop(create(folder.path(), backend));
        let locked = patiently(|| Folder::lock(folder.path()));
        let foreign = locked.open(backend, Some([0xab; 16])).err().expect("another cluster").to_string();
        assert!(foreign.contains("belongs to cluster 636c7573"), "{foreign}");
        assert!(foreign.contains("but this member to abababab"), "{foreign}");
        let engine = locked.open(other, None).err().expect("another engine").to_string();
        assert!(
            engine.contains(&format!("created by the {backend} store, but the configuration has {other}")),
            "{engine}"
        );
        drop(locked);
        ready(folder.path(), backend);
    }
}

#[test]
fn a_store_is_not_made_over_another() {
    let folder = TempDir::new().expect("a folder");
    drop(create(folder.path(), Backend::File));
    let again = patiently(|| Folder::lock(folder.path())).create(Backend::File, IDENTITY);
    assert!(matches!(again.err(), Some(StoreError::Exists { .. })));
}

#[test]
fn an_interrupted_creation_is_fresh_again() {
    for backend in BACKENDS {
        let folder = TempDir::new().expect("a folder");
        drop(create(folder.path(), backend));
        fs::write(folder.path().join("creating"), b"").expect("a file");
        assert!(matches!(open(folder.path(), backend), OpenOutcome::Fresh));
        let mut disk = create(folder.path(), backend);
        let model = write(disk.as_mut(), &[5, 1], 10);
        drop(disk);
        assert_eq!(Model::of(&ready(folder.path(), backend).1), model);
    }
}

#[test]
fn a_quarantined_store_stays_so_until_it_is_retired() {
    for backend in BACKENDS {
        let folder = TempDir::new().expect("a folder");
        write(create(folder.path(), backend).as_mut(), &[5, 1], 10);
        let early = patiently(|| Folder::lock(folder.path())).retire();
        assert!(matches!(early, Err(StoreError::NotQuarantined { .. })));
        let ring_file = folder.path().join("member/guard");
        let whole = fs::read(&ring_file).expect("a file");
        fs::remove_file(&ring_file).expect("a file");
        let OpenOutcome::Quarantined(first) = open(folder.path(), backend) else { panic!("the guard is gone") };
        assert_eq!(first.reason, "the write-ahead ring is gone, but this store has existed");
        assert_eq!(first.identity, Some(IDENTITY));

        // The quarantine stays even if the damage is repaired.
        fs::write(&ring_file, whole).expect("a file");
        let OpenOutcome::Quarantined(second) = open(folder.path(), backend) else { panic!("it was forgotten") };
        assert_eq!(first, second);
        let anew = patiently(|| Folder::lock(folder.path())).create(backend, IDENTITY);
        assert!(matches!(anew.err(), Some(StoreError::Exists { .. })));

        let retired = patiently(|| retire(folder.path()));
        assert_eq!(retired, folder.path().join("retired-1"));
        assert!(fs::metadata(retired.join("identity")).expect("kept").permissions().readonly());
        assert!(fs::read_to_string(retired.join("quarantined")).expect("kept").contains("write-ahead ring is gone"));
        assert!(matches!(open(folder.path(), backend), OpenOutcome::Fresh));
        let fresh = Identity { member: 8, ..IDENTITY };
        let made = patiently(|| Folder::lock(folder.path())).create(backend, fresh).expect("fresh");
        assert_eq!(made.1.identity, fresh);
    }
}
