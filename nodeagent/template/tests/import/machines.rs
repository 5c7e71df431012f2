//! Imports of what real machines have: ACLs, extended attributes, huge sparse files, high owners, and images of Incus.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;

use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use tar::EntryType;
use template::{ImportError, ImportRequest};

use super::not_run::not_run;
use super::support::*;

const ACCESS: &str = "system.posix_acl_access";
const DEFAULT: &str = "system.posix_acl_default";
/// The owner and `ann` may read and write; the group may not, although the mode is 0660.
const TEXT: &[u8] = b"user::rw-\nuser:ann:rw-\ngroup::---\nmask::rw-\nother::---\n";
const PASSWD: &[u8] = b"ann:x:1500:1500::/:\n";

/// Returns [`TEXT`] as the kernel has it.
fn binary() -> Vec<u8> {
    let entries = [(1, 6, u32::MAX), (2, 6, 1500), (4, 0, u32::MAX), (0x10, 6, u32::MAX), (0x20, 0, u32::MAX)];
    let entry = |(tag, rights, id): (u8, u8, u32)| [[tag, 0, rights, 0], id.to_le_bytes()].concat();
    [2, 0, 0, 0].into_iter().chain(entries.into_iter().flat_map(entry)).collect()
}

fn xattr(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 256];
    getxattr(path, name, &mut value).ok().map(|length| value[..length].to_vec())
}

/// Whether a temporary file takes [`TEXT`]. Otherwise reports that the test was not run.
fn has_acls() -> bool {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let refused = |error: &_| not_run("", &format!("this file system or user namespace takes no ACL: {error}"));
    setxattr(file.path(), ACCESS, &binary(), XattrFlags::empty()).inspect_err(refused).is_ok()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("there").mode() & 0o7777
}

fn with_secret(records: &[(&str, &[u8])]) -> Vec<u8> {
    Tar::default().extended(records).file_with("secret", 0o660, b"x").file("etc/passwd", PASSWD).end()
}

#[test]
fn acls_and_attributes_are_kept_in_every_form_and_are_part_of_the_digest() {
    if !has_acls() {
        return;
    }
    let fixture = Fixture::new();
    let archive = |access: (&str, &[u8]), default: (&str, &[u8])| {
        let folder = Tar::default().extended(&[default]).folder("srv").file("srv/plain", b"x");
        let secret = folder.extended(&[access, ("SCHILY.xattr.user.note", b"kept")]).file_with("secret", 0o660, b"x");
        fixture.import_tar(&secret.file("etc/passwd", PASSWD).end()).expect("imports")
    };
    let imported = archive(("SCHILY.acl.access", TEXT), ("SCHILY.acl.default", TEXT));
    let (root, secret) = (fixture.root(&imported), fixture.root(&imported).join("secret"));
    assert_eq!((xattr(&secret, ACCESS), mode(&secret)), (Some(binary()), 0o660));
    assert_eq!(xattr(&secret, "user.note"), Some(b"kept".to_vec()));
    assert_eq!((xattr(&root.join("srv"), DEFAULT), xattr(&root.join("srv/plain"), ACCESS)), (Some(binary()), None));
    let names = [ACCESS, DEFAULT].map(|name| format!("SCHILY.xattr.{name}"));
    assert_eq!(archive((&names[0], &binary()), (&names[1], &binary())).digest, imported.digest);

    // A copy to a storage whose own default ACL must not reach the template.
    let other = Fixture::new();
    let mut inherited = binary();
    inherited[6] = 0o7; // the owner's rights: only root can enter a folder without `x`
    setxattr(other.storage(), DEFAULT, &inherited, XattrFlags::empty()).expect("set");
    assert_eq!(other.import(&root).expect("imports").digest, imported.digest);

    verified(&fixture, &imported.digest).expect("is whole");
    rustix::fs::removexattr(&secret, ACCESS).expect("removed");
    let error = verified(&fixture, &imported.digest).expect_err("is noticed").line();
    assert!(error.ends_with("secret is changed"), "{error}");
}

fn loses_its_acl_only_on_request(fixture: &Fixture, archive: &[u8]) {
    let mut order = fixture.order(fixture.file("lossy", archive));
    let error = run(&order).expect_err("the ACL would be lost").line();
    assert!(error.contains("\"secret\"") && error.contains("--leave-out attributes"), "{error}");
    order.policy.attributes = template::Treatment::LeaveOut;
    let imported = run(&order).expect("imports");
    assert_eq!(mode(&fixture.root(&imported).join("secret")), 0o600);
}

#[test]
fn an_acl_with_an_unknown_name_gives_way_to_a_narrower_mode() {
    let fixture = Fixture::new();
    let archive = Tar::default().extended(&[("SCHILY.acl.access", TEXT)]).file_with("secret", 0o660, b"x");
    loses_its_acl_only_on_request(&fixture, &archive.end());
    let error = fixture.import_tar(&with_secret(&[("SCHILY.acl.access", b"user:ann")])).expect_err("no ACL");
    assert!(error.line().contains("access control list"), "{error}");
}

/// ramfs stands for NFS 4: neither has POSIX ACLs.
#[test]
fn a_storage_without_acls_gets_a_narrower_mode() {
    if me().0 != 0 {
        return not_run("", "only root can mount a storage");
    }
    let import_there = || {
        // SAFETY: this thread closes no descriptor that others use; its mounts are its own.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("a mount namespace");
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("for itself");
        let fixture = Fixture::new();
        mount("none", fixture.storage(), "ramfs", MountFlags::empty(), None).expect("mounted");
        loses_its_acl_only_on_request(&fixture, &with_secret(&[("SCHILY.acl.access", TEXT)]));
        unmount(fixture.storage(), UnmountFlags::DETACH).expect("unmounted");
    };
    std::thread::scope(|scope| scope.spawn(import_there).join().expect("no panic"));
}

/// Earlier versions dropped ACLs, and did not look at those that a storage added.
#[test]
fn digests_of_earlier_versions_still_hold() {
    if !has_acls() {
        return;
    }
    let earlier = Fixture::new().import_tar(&with_secret(&[])).expect("imports").digest;
    let fixture = Fixture::new();
    let source = fixture.file("a.tar", &with_secret(&[("SCHILY.acl.access", TEXT)]));
    let pinned = ImportRequest { expected: Some(earlier), ..fixture.order(&source) };
    let imported = run(&pinned).expect("imports");
    assert!(imported.notes[0].contains("without their ACLs"), "{:?}", imported.notes);
    let secret = fixture.root(&imported).join("secret");
    assert_eq!(xattr(&secret, ACCESS), None, "a digest admits nothing that it does not cover");
    setxattr(&secret, ACCESS, &binary(), XattrFlags::empty()).expect("set");
    verified(&fixture, &earlier).expect("is whole");
    assert_ne!(fixture.import(&source).expect("imports").digest, earlier);
    assert_eq!(run(&pinned).expect("imports").digest, earlier);
}

#[test]
fn holes_do_not_count_and_their_places_do() {
    let fixture = Fixture::new();
    let (tree, far) = (fixture.beside("tree"), 360 << 30);
    fs::create_dir(&tree).expect("folder");
    let lastlog = File::create(tree.join("lastlog")).expect("a file");
    lastlog.set_len(far * 2).and_then(|()| lastlog.write_all_at(b"x", far + 5)).expect("written");
    let imported = fixture.import(&tree).expect("imports");
    let (kept, mut byte) = (fixture.root(&imported).join("lastlog"), [0]);
    File::open(&kept).and_then(|file| file.read_exact_at(&mut byte, far + 5)).expect("read");
    assert_eq!((byte, fs::metadata(&kept).expect("there").len(), imported.bytes), (*b"x", far * 2, 4096));
    verified(&fixture, &imported.digest).expect("is whole");
    // Zeros that were written are the same as a hole.
    lastlog.write_all_at(&[0; 9000], 77).expect("written");
    for format in ["gnu", "posix"] {
        let mut tar = Command::new("tar");
        tar.args(["--sparse", "--format", format, "-cf"]).arg(fixture.beside(format)).arg("-C").arg(&tree).arg(".");
        assert!(tar.status().expect("tar runs").success());
        assert_eq!(fixture.import(fixture.beside(format)).expect("imports").digest, imported.digest, "{format}");
    }
    lastlog.write_all_at(&[0], far + 5).and_then(|()| lastlog.write_all_at(b"x", far + 4096 + 5)).expect("written");
    assert_ne!(fixture.import(&tree).expect("imports").digest, imported.digest);
}

#[test]
fn owners_that_no_system_has_are_named() {
    if me().0 != 0 {
        return not_run("", "only root can give files away");
    }
    let owned = |tar: Tar, (name, key, id): (&str, &str, &str)| tar.extended(&[(key, id.as_bytes())]).file(name, b"");
    let files = [("a", "uid", "262143"), ("b", "uid", "262144"), ("c", "gid", "1500000000")];
    let imported = Fixture::new().import_tar(&files.into_iter().fold(Tar::default(), owned).end()).expect("imports");
    assert!(matches!(&imported.notes[..], [note] if note.ends_with("remove b, c")), "{:?}", imported.notes);
}

#[test]
fn an_image_or_backup_of_incus_gives_its_root_file_system() {
    if !has_acls() {
        return;
    }
    let system = |tar: Tar, root: &str| {
        let at = |path: &str| format!("{root}{path}");
        let tar = tar.extended(&[("SCHILY.acl.access", TEXT)]).file(&at("a"), b"x").hard_link(&at("b"), &at("a"));
        tar.file(&at("etc/passwd"), PASSWD).node(EntryType::Char, &at("dev/null")).end()
    };
    let fixture = Fixture::new();
    let plain = fixture.import_tar(&system(Tar::default(), "")).expect("imports");
    let metadata = || Tar::default().file("metadata.yaml", b"architecture: x86_64\n").file("templates/hosts.tpl", b"");
    let backup = Tar::default().file("backup/index.yaml", b"name: web\n");
    for archive in [system(metadata(), "rootfs/"), system(backup, "backup/container/rootfs/")] {
        assert_eq!(fixture.import_tar(&archive).expect("imports").digest, plain.digest);
    }
    let ordinary = fixture.import_tar(&system(metadata().folder("rootfs"), "")).expect("imports");
    assert!(fixture.root(&ordinary).join("metadata.yaml").exists(), "any system may have such files");
    for archive in [metadata(), metadata().file("rootfs.img", b"x"), metadata().link("rootfs", "/")] {
        let fixture = Fixture::new();
        let error = refused(&fixture, fixture.import_tar(&archive.end()));
        assert!(matches!(error, ImportError::Unusable { why, .. } if why.contains("rootfs.tar.xz")), "{error}");
    }
}
