//! The same tree has the same digest, whatever it is imported from.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::sync::Barrier;
use std::thread;

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use tar::EntryType;
use template::{Digest, Discarded, ImportError, Phase, Policy, Treatment, discard, import, look};

use super::not_run::not_run;
use super::support::*;

/// Creates a small system: folders, a program, links of both kinds.
fn lay_out(root: &Path) {
    fs::create_dir_all(root.join("usr/bin")).expect("folder");
    fs::create_dir(root.join("etc")).expect("folder");
    fs::write(root.join("usr/bin/busy"), b"#!program\n").expect("write");
    fs::write(root.join("etc/hosts"), b"127.0.0.1 localhost\n").expect("write");
    fs::hard_link(root.join("usr/bin/busy"), root.join("usr/bin/sh")).expect("link");
    symlink("usr/bin", root.join("bin")).expect("link");
    for (path, mode) in
        [("usr", 0o755), ("usr/bin", 0o555), ("etc", 0o755), ("usr/bin/busy", 0o4755), ("etc/hosts", 0o644)]
    {
        fs::set_permissions(root.join(path), fs::Permissions::from_mode(mode)).expect("mode");
    }
}

/// Returns an archive of the same tree.
fn archived() -> Vec<u8> {
    Tar::default()
        .folder("./")
        .folder("usr/")
        .add(&Tar::header(EntryType::Directory, "usr/bin/", 0o555, 0), b"")
        .file_with("./usr/bin/busy", 0o4755, b"#!program\n")
        .hard_link("usr/bin/sh", "./usr/bin/busy")
        .link("bin", "usr/bin")
        .folder("etc")
        .file("etc/hosts", b"127.0.0.1 localhost\n")
        .end()
}

/// The answer is the same when the template exists already, and whatever other programs are in the tree.
#[test]
fn programs_say_for_which_machines_they_are() {
    let fixture = Fixture::new();
    let tree = fixture.beside("tree");
    fs::create_dir(&tree).expect("folder");
    lay_out(&tree);
    assert_eq!(fixture.import(&tree).expect("imports").architecture, "", "a script runs anywhere");
    fs::set_permissions(tree.join("usr/bin"), fs::Permissions::from_mode(0o755)).expect("mode");
    // One program for arm64, and then two for this machine.
    let foreign = [b"\x7fELF\x02\x01".as_slice(), &[0; 12], &[183, 0]].concat();
    fs::write(tree.join("usr/bin/a-foreign-one"), foreign).expect("write");
    fs::set_permissions(tree.join("usr/bin/a-foreign-one"), fs::Permissions::from_mode(0o755)).expect("mode");
    assert_eq!(fixture.import(&tree).expect("imports").architecture, "aarch64");
    for name in ["one", "two"] {
        fs::copy("/bin/true", tree.join("usr/bin").join(name)).expect("copy");
    }
    // Tools for other machines do not count, however many there are.
    for number in 0..9 {
        fs::copy(tree.join("usr/bin/a-foreign-one"), tree.join(format!("etc/{number}"))).expect("copy");
    }
    let machine = rustix::system::uname().machine().to_string_lossy().into_owned();
    for was_there in [false, true] {
        let imported = fixture.import(&tree).expect("imports");
        assert_eq!((imported.architecture, imported.was_there), (&*machine, was_there));
    }
}

#[test]
fn a_folder_and_every_archive_of_it_are_one_template() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.beside("tree")).expect("folder");
    lay_out(&fixture.beside("tree"));
    let first = fixture.import(fixture.beside("tree")).expect("imports");
    assert!(!first.was_there);
    assert_eq!((first.entries, first.bytes), (7, 30));
    let plain = archived();
    for (name, archive) in
        [("a.tar", plain.clone()), ("a.tar.gz", gzip(&plain)), ("a.tar.zst", zstd(&plain)), ("a.tar.xz", xz(&plain))]
    {
        let again = fixture.import(fixture.file(name, &archive)).expect("imports");
        assert_eq!((again.digest, again.was_there), (first.digest, true), "{name}");
    }
    let root = fixture.root(&first);
    assert_eq!(fs::read(root.join("bin/sh")).expect("read"), b"#!program\n");
    assert_eq!(fs::metadata(root.join("usr/bin/busy")).expect("there").mode() & 0o7777, 0o4755, "kept by default");
    assert_eq!(fs::metadata(root.join("usr/bin")).expect("there").mode() & 0o7777, 0o555);
    assert_eq!(fs::metadata(root.join("usr/bin/sh")).expect("there").nlink(), 2);
    assert_eq!(
        fs::metadata(root.join("etc/hosts")).expect("there").mtime(),
        fs::metadata(fixture.beside("tree/etc/hosts")).expect("there").mtime()
    );
    assert_eq!(fs::metadata(root.parent().expect("a folder")).expect("there").mode() & 0o777, 0o700, "for root only");
    verified(&fixture, &first.digest).expect("is what its name says");
}

#[test]
fn the_digest_is_that_of_the_description_beside_the_tree() {
    let fixture = Fixture::new();
    let imported = fixture.import_tar(&archived()).expect("imports");
    let tree = fs::read_to_string(fixture.root(&imported).with_file_name("tree")).expect("read");
    assert_eq!(Digest::of(tree.as_bytes()), imported.digest);
    let (uid, gid) = me();
    let hosts = Digest::of(b"127.0.0.1 localhost\n").hex();
    let program = Digest::of(b"#!program\n").hex();
    let expected = format!(
        "bin l ---- {uid} {gid} usr/bin\n\
         etc d 0755 {uid} {gid} -\n\
         etc/hosts f 0644 {uid} {gid} 20:{hosts}\n\
         usr d 0755 {uid} {gid} -\n\
         usr/bin d 0555 {uid} {gid} -\n\
         usr/bin/busy f 4755 {uid} {gid} 10:{program}\n\
         usr/bin/sh h 4755 {uid} {gid} usr/bin/busy\n"
    );
    assert_eq!(tree, expected);
}

#[test]
fn everything_that_matters_changes_the_digest_and_times_do_not() {
    let fixture = Fixture::new();
    let digest = |archive: Tar| fixture.import_tar(&archive.end()).expect("imports").digest;
    let base = digest(Tar::default().file("a", b"x"));
    let mut later = Tar::header(EntryType::Regular, "a", 0o644, 1);
    later.set_mtime(1);
    later.set_cksum();
    assert_eq!(digest(Tar::default().add(&later, b"x")), base);
    let others = [
        digest(Tar::default().file("a", b"y")),
        digest(Tar::default().file("b", b"x")),
        digest(Tar::default().file_with("a", 0o600, b"x")),
        digest(Tar::default().file("a", b"x").folder("b")),
        digest(Tar::default().file("a", b"x").link("b", "a")),
        digest(Tar::default().file("a", b"x").hard_link("b", "a")),
        digest(Tar::default().file("a", b"x").file("b", b"x")),
    ];
    for (at, other) in others.iter().enumerate() {
        assert!(*other != base && !others[..at].contains(other), "{at}");
    }
}

#[test]
fn long_names_of_both_kinds_are_read() {
    let fixture = Fixture::new();
    let long = format!("{}/{}", "folder".repeat(20), "file".repeat(40));
    let (name, link) = (format!("{long}\0"), format!("{long}\0"));
    let gnu = Tar::default()
        .add(&Tar::header(EntryType::GNULongName, "././@LongLink", 0, name.len() as u64), name.as_bytes())
        .file("cut", b"x")
        .add(&Tar::header(EntryType::GNULongLink, "././@LongLink", 0, link.len() as u64), link.as_bytes())
        .link("to", "cut")
        .end();
    let pax = Tar::default()
        .extended_as(EntryType::XGlobalHeader, &[("comment", b"by hand")])
        .extended(&[("path", long.as_bytes()), ("mtime", b"12.5")])
        .file("cut", b"x")
        .extended(&[("linkpath", long.as_bytes())])
        .link("to", "cut")
        .end();
    let first = fixture.import_tar(&gnu).expect("imports");
    assert_eq!(fixture.import_tar(&pax).expect("imports").digest, first.digest);
    assert_eq!(fs::read(fixture.root(&first).join("to")).expect("read"), b"x");
}

#[test]
fn files_with_holes_are_read_in_both_forms_and_keep_their_holes() {
    let fixture = Fixture::new();
    let content = [&[0; 8192][..], &[7; 512], &[0; 4096]].concat();
    let plain = fixture.import_tar(&Tar::default().file("image", &content).end()).expect("imports");
    let mut old = Tar::header(EntryType::GNUSparse, "image", 0o644, 512);
    let gnu = old.as_gnu_mut().expect("made so");
    gnu.realsize[..11].copy_from_slice(format!("{:011o}", content.len()).as_bytes());
    gnu.sparse[0].offset[..11].copy_from_slice(format!("{:011o}", 8192).as_bytes());
    gnu.sparse[0].numbytes[..11].copy_from_slice(format!("{:011o}", 512).as_bytes());
    old.set_cksum();
    let mut map = b"1\n8192\n512\n".to_vec();
    map.resize(512, 0);
    map.extend_from_slice(&[7; 512]);
    let size = content.len().to_string();
    let new = Tar::default()
        .extended(&[
            ("GNU.sparse.major", b"1"),
            ("GNU.sparse.minor", b"0"),
            ("GNU.sparse.name", b"image"),
            ("GNU.sparse.realsize", size.as_bytes()),
        ])
        .file("GNUSparseFile.0/image", &map);
    for archive in [Tar::default().add(&old, &[7; 512]).end(), new.end()] {
        assert_eq!(fixture.import_tar(&archive).expect("imports").digest, plain.digest);
    }
    let big = Tar::default().file("big", &vec![0; 8 << 20]).end();
    let big = fixture.import_tar(&big).expect("imports");
    assert!(fs::metadata(fixture.root(&big).join("big")).expect("there").blocks() < 1024, "zeros take no room");
}

#[test]
fn archive_is_not_unpacked_a_second_time() {
    let fixture = Fixture::new();
    let archive = fixture.file("a.tar", &archived());
    let first = fixture.import(&archive).expect("imports");
    let mut phases = Vec::new();
    let again = import(&fixture.order(&archive), &mut |progress| {
        phases.push(progress.phase);
        std::ops::ControlFlow::Continue(())
    });
    assert_eq!(again.expect("imports").digest, first.digest);
    assert!(phases.iter().all(|phase| *phase == Phase::Reading), "{phases:?}");
    // Under another policy the same source is another tree.
    let mut order = fixture.order(&archive);
    order.policy = Policy { set_id: Treatment::LeaveOut, ..Policy::default() };
    let stripped = run(&order).expect("imports");
    assert!(stripped.digest != first.digest && !stripped.was_there);
    assert_eq!(stripped.notes, ["left out: set-uid and set-gid bits (1)"]);
}

#[test]
fn leftovers_of_an_import_that_crashed_are_removed_by_the_next_and_those_of_others_are_not() {
    let fixture = Fixture::new();
    let templates = fixture.storage().join("templates");
    for stage in [".new-n1-1-0", ".new-n2-1-0"] {
        fs::create_dir_all(templates.join(stage).join("rootfs/deep")).expect("folder");
        fs::set_permissions(templates.join(stage).join("rootfs"), fs::Permissions::from_mode(0o500)).expect("mode");
    }
    fixture.import_tar(&archived()).expect("imports");
    assert!(!templates.join(".new-n1-1-0").exists());
    assert!(templates.join(".new-n2-1-0").exists());
}

#[test]
fn nodes_that_verify_a_template_at_once_all_get_the_verdict() {
    let fixture = Fixture::new();
    let imported = fixture.import_tar(&archived()).expect("imports");
    let (stranger, together) = (fixture.root(&imported).join("etc/new"), Barrier::new(4));
    let verdicts = || {
        let verify = || (together.wait(), verified(&fixture, &imported.digest)).1;
        thread::scope(|nodes| [(); 4].map(|()| nodes.spawn(verify)).map(|node| node.join().expect("it ends")))
    };
    for _ in 0..100 {
        fs::write(&stranger, b"").expect("write");
        for verdict in verdicts() {
            assert!(matches!(verdict, Err(ImportError::TemplateDamaged { .. })), "{verdict:?}");
        }
        fs::remove_file(&stranger).expect("remove");
        for verdict in verdicts() {
            verdict.expect("it is sound again");
        }
    }
}

#[test]
fn changed_files_of_a_template_are_found_and_named() {
    let fixture = Fixture::new();
    let imported = fixture.import_tar(&archived()).expect("imports");
    let root = fixture.root(&imported);
    fs::write(root.join("etc/hosts"), b"6.6.6.6 localhost\n..").expect("write");
    fs::write(root.join("etc/new"), b"").expect("write");
    let error = verified(&fixture, &imported.digest).expect_err("is noticed");
    let ImportError::TemplateDamaged { what, .. } = error else { panic!("{error}") };
    assert_eq!(what, "etc/hosts is changed, etc/new is new");
    let gone = discard(&fixture.storage(), "n1", &imported.digest, "first").expect("discards");
    assert_eq!(gone, Discarded::Gone);
    assert!(matches!(verified(&fixture, &imported.digest), Err(ImportError::Absent { .. })));
    assert!(!fixture.import_tar(&archived()).expect("imports").was_there, "the shortcut does not lead to what is gone");
    verified(&fixture, &imported.digest).expect("is whole again");
}

#[test]
fn discarded_template_is_gone_unless_it_was_imported_again() {
    let fixture = Fixture::new();
    let discarded = |digest: &Digest, claim: &str| discard(&fixture.storage(), "n2", digest, claim).expect("discards");
    let imported = fixture.import_tar(&archived()).expect("imports");
    let (kept, seen) = look(&fixture.storage(), &imported.digest).expect("looks").expect("is there");
    assert_eq!((kept.bytes, seen.as_str()), (imported.bytes, "first"));
    // Import the same tree twice more, by the shortcut and from another archive. Each import makes a claim of its own.
    let plain = fixture.file("again", &archived());
    for (claim, source) in [("second", plain), ("third", fixture.file("a.tar.gz", &gzip(&archived())))] {
        let mut order = fixture.order(source);
        order.claim = claim.to_owned();
        assert!(run(&order).expect("imports").was_there);
        assert_eq!(discarded(&imported.digest, &seen), Discarded::Claimed);
        assert_eq!(look(&fixture.storage(), &imported.digest).expect("looks").expect("is there").1, claim);
    }
    verified(&fixture, &imported.digest).expect("is whole");
    assert_eq!(discarded(&imported.digest, "third"), Discarded::Gone);
    assert_eq!(fixture.kept(), ["templates", "templates/.lock", "templates/origins"]);
    assert_eq!(look(&fixture.storage(), &imported.digest).expect("looks"), None);
    assert_eq!(discarded(&imported.digest, "third"), Discarded::Absent);
}

#[test]
fn looking_at_a_storage_makes_nothing_on_it() {
    let fixture = Fixture::new();
    let digest = Digest::of(b"nobody brought it");
    assert_eq!(look(&fixture.storage(), &digest).expect("looks"), None);
    assert!(matches!(verified(&fixture, &digest), Err(ImportError::Absent { .. })));
    assert_eq!(discard(&fixture.storage(), "n1", &digest, "").expect("looks"), Discarded::Absent);
    assert_eq!(fixture.kept(), [""; 0]);
    let gone = fixture.beside("not-mounted");
    assert_eq!(look(&gone, &digest).expect_err("no storage").reason(), "storage-failed");
}

#[test]
fn entries_are_left_out_on_request() {
    let fixture = Fixture::new();
    let archive = Tar::default()
        .file_with("su", 0o4755, b"x")
        .node(EntryType::Char, "srv/null")
        .node(EntryType::Fifo, "run/pipe")
        .extended(&[
            ("SCHILY.xattr.security.capability", &[1, 0, 0, 2, b'\n', 0, 0, 0]),
            ("SCHILY.xattr.trusted.x", b"y"),
        ])
        .file("ping", b"x")
        .end();
    let mut order = fixture.order(fixture.file("a.tar", &archive));
    let strip = Treatment::LeaveOut;
    order.policy =
        Policy { set_id: strip, capabilities: strip, attributes: strip, devices: strip, in_dev: strip, fifos: strip };
    let imported = run(&order).expect("imports");
    let mut notes = imported.notes.clone();
    notes.sort();
    let expected = [
        "left out: device nodes (1)",
        "left out: fifos and sockets (1)",
        "left out: security.capability (1)",
        "left out: set-uid and set-gid bits (1)",
        "left out: trusted.x (1)",
    ];
    assert_eq!(notes, expected);
    let plain = Tar::default().file_with("su", 0o755, b"x").file("ping", b"x").end();
    assert_eq!(fixture.import_tar(&plain).expect("imports").digest, imported.digest);
}

/// ramfs stands for NFS: neither knows file capabilities. It does not tell its size either, as some network mounts.
#[test]
fn storage_that_cannot_keep_capabilities_gets_the_rest_and_the_files_are_named() {
    if me().0 != 0 {
        return not_run("", "only root can mount a storage");
    }
    let import_there = || {
        // SAFETY: this thread closes no descriptor that others use; its mounts are its own.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("a mount namespace");
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("for itself");
        let fixture = Fixture::new();
        mount("none", fixture.storage(), "ramfs", MountFlags::empty(), None).expect("mounted");
        let capability = [&[1, 0, 0, 2][..], &[0; 16]].concat();
        let archive = Tar::default()
            .extended(&[("SCHILY.xattr.security.capability", &capability)])
            .file_with("ping", 0o755, b"x")
            .end();
        let error = fixture.import_tar(&archive).expect_err("ping would not work").line();
        assert!(error.contains("\"ping\"") && error.contains("--leave-out capabilities"), "{error}");
        let mut order = fixture.order(fixture.file("again", &archive));
        order.policy.capabilities = Treatment::LeaveOut;
        let digest = run(&order).expect("imports").digest;
        assert!(error.contains(&format!("--digest {digest}")), "{error}");
        (order.policy, order.expected) = (Policy::default(), Some(digest));
        run(&order).expect("the digest names the tree without them");
        // The tree without capabilities has another digest than the expected one.
        let mut order = fixture.order(fixture.file("other", &gzip(&archive)));
        order.expected = Some(Digest::of(b"with capabilities"));
        let error = run(&order).expect_err("another tree").line();
        assert!(error.contains("\"ping\""), "{error}");
        unmount(fixture.storage(), UnmountFlags::DETACH).expect("unmounted");
    };
    std::thread::scope(|scope| scope.spawn(import_there).join().expect("no panic"));
}

/// debootstrap and mmdebstrap write such entries. The runtime mounts its own /dev over them.
#[test]
fn special_files_below_dev_are_left_out_without_being_asked() {
    let fixture = Fixture::new();
    let archive = Tar::default()
        .folder("./dev/")
        .node(EntryType::Char, "./dev/console")
        .node(EntryType::Char, "./dev/null")
        .hard_link("./dev/other", "./dev/null")
        .node(EntryType::Fifo, "./dev/initctl")
        .link("./dev/fd", "/proc/self/fd")
        .end();
    let imported = fixture.import_tar(&archive).expect("imports");
    assert_eq!(imported.notes, ["left out: device nodes below /dev (2)", "left out: fifos and sockets below /dev (1)"]);
    let plain = Tar::default().folder("dev").link("dev/fd", "/proc/self/fd").end();
    assert_eq!(fixture.import_tar(&plain).expect("imports").digest, imported.digest);
}

#[test]
fn hard_links_to_symbolic_links_are_imported() {
    let fixture = Fixture::new();
    let tree = fixture.beside("tree");
    fs::create_dir(&tree).expect("folder");
    symlink("/etc/passwd", tree.join("a")).expect("link");
    fs::hard_link(tree.join("a"), tree.join("b")).expect("link");
    let imported = fixture.import(&tree).expect("imports");
    let archive = Tar::default().link("a", "/etc/passwd").hard_link("b", "a").end();
    let again = fixture.import_tar(&archive).expect("imports");
    assert_eq!(again.digest, imported.digest);
    assert_eq!(fs::read_link(fixture.root(&again).join("b")).expect("a link"), Path::new("/etc/passwd"));
}

#[test]
fn capabilities_are_kept_and_part_of_the_digest() {
    // A capability of revision 2. One of its bytes is a line end.
    let capability = [1, 0, 0, 2, b'\n', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let fixture = Fixture::new();
    let with = Tar::default().extended(&[("SCHILY.xattr.security.capability", &capability)]).file("ping", b"x").end();
    let imported = match fixture.import_tar(&with) {
        Err(ImportError::Entry { source: template::EntryError::Io { operation: "set capabilities", .. }, .. })
            if me().0 != 0 =>
        {
            return eprintln!("not root: files cannot be given capabilities, nothing was tested");
        }
        outcome => outcome.expect("imports"),
    };
    let tree = fs::read_to_string(fixture.root(&imported).with_file_name("tree")).expect("read");
    let hex: String = capability.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(tree.ends_with(&format!(" capability={hex}\n")), "{tree}");
    let without = fixture.import_tar(&Tar::default().file("ping", b"x").end()).expect("imports");
    assert_ne!(without.digest, imported.digest);
    // Import a folder that has the capability.
    let copied = Command::new("cp").arg("-a").args([fixture.root(&imported), fixture.beside("copy")]).status();
    assert!(copied.expect("cp runs").success());
    assert_eq!(fixture.import(fixture.beside("copy")).expect("imports").digest, imported.digest);
}

#[test]
fn devices_are_kept_only_on_request() {
    let fixture = Fixture::new();
    let mut order = fixture.order(fixture.file("a.tar", &Tar::default().node(EntryType::Char, "dev/null").end()));
    order.policy.devices = Treatment::Keep;
    match run(&order) {
        Ok(imported) => {
            let tree = fs::read_to_string(fixture.root(&imported).with_file_name("tree")).expect("read");
            assert!(tree.contains("dev/null c 0666") && tree.contains(" 1:3\n"), "{tree}");
        }
        Err(ImportError::Entry { source: template::EntryError::Io { operation: "create node", .. }, .. }) => {
            eprintln!("this system lets nobody here make device nodes, nothing was tested");
        }
        Err(other) => panic!("{}", other.line()),
    }
}

#[test]
fn an_import_can_be_called_off_and_leaves_nothing() {
    let fixture = Fixture::new();
    for last in [Phase::Reading, Phase::Checking, Phase::Keeping] {
        let archive = fixture.file("a.tar", &archived());
        let outcome = import(&fixture.order(archive), &mut |progress| match progress.phase == last {
            true => std::ops::ControlFlow::Break(()),
            false => std::ops::ControlFlow::Continue(()),
        });
        assert!(matches!(refused(&fixture, outcome), ImportError::Cancelled), "{last:?}");
    }
}

#[test]
fn a_digest_that_was_expected_is_compared() {
    let fixture = Fixture::new();
    let wanted = Digest::of(b"something else");
    let mut order = fixture.order(fixture.file("a.tar", &archived()));
    order.expected = Some(wanted);
    let error = refused(&fixture, run(&order));
    assert!(matches!(error, ImportError::Digest { wanted: told, .. } if told == wanted), "{error}");
    let found = fixture.import_tar(&archived()).expect("imports").digest;
    assert_eq!(error.reason(), "wrong-digest");
    assert!(run(&order).is_err(), "also where the tree is known by now");
    order.expected = Some(found);
    assert_eq!(run(&order).expect("imports").digest, found);
}
