//! Harmful and damaged archives. Each is refused with an error that names the entry, and nothing changes on the storage.

use std::fs;
use std::os::unix::fs::symlink;

use tar::EntryType;
use template::{EntryError, ImportError, Limits, Policy, Treatment};

use super::support::*;

/// Imports an archive with one bad entry and compares the error. The storage and the files beside it must be unchanged.
fn entry_refused(archive: Tar, path: &str, why: EntryError) {
    let fixture = Fixture::new();
    fs::write(fixture.beside("victim"), b"untouched").expect("write");
    let error = refused(&fixture, fixture.import_tar(&archive.end()));
    bad_entry(&error, path, &why);
    assert_eq!(error.reason(), "bad-archive");
    assert_eq!(fs::read(fixture.beside("victim")).expect("read"), b"untouched");
    assert!(!fixture.beside("evil").exists());
}

#[test]
fn paths_that_lead_out_are_refused() {
    entry_refused(Tar::default().file("/evil", b"x"), "/evil", EntryError::Absolute);
    entry_refused(Tar::default().file("../../../evil", b"x"), "../../../evil", EntryError::Climbs);
    entry_refused(Tar::default().folder("a").file("a/../../evil", b"x"), "a/../../evil", EntryError::Climbs);
    let pax = Tar::default().extended(&[("path", b"../evil")]).file("good", b"x");
    entry_refused(pax, "../evil", EntryError::Climbs);
    entry_refused(Tar::default().file(".", b"x"), ".", EntryError::Empty);
    entry_refused(Tar::default().extended(&[("path", b"a\0b")]).file("a", b"x"), "a\\x00b", EntryError::Nul);
}

#[test]
fn nothing_is_written_through_a_link() {
    let out = Tar::default().link("out", "../../..");
    entry_refused(out.file("out/evil", b"x"), "out/evil", EntryError::ThroughLink);
    let absolute = Tar::default().link("etc", "/etc");
    entry_refused(absolute.file("etc/evil", b"x"), "etc/evil", EntryError::ThroughLink);
    let inside = Tar::default().folder("real").link("link", "real");
    entry_refused(inside.file("link/deep/x", b"x"), "link/deep/x", EntryError::ThroughLink);
    let folder = Tar::default().link("a", "..");
    entry_refused(folder.folder("a/b"), "a/b", EntryError::ThroughLink);
    // An entry with the path of a link does not write through it either.
    let onto = Tar::default().link("x", "../../../victim");
    entry_refused(onto.file("x", b"evil"), "x", EntryError::Twice);
    entry_refused(Tar::default().file("f", b"x").file("f/x", b"x"), "f/x", EntryError::ThroughFile);
}

#[test]
fn hard_links_lead_to_files_of_the_tree_only() {
    let to = |target: &str| Tar::default().link("link", "/etc/passwd").folder("folder").hard_link("x", target);
    entry_refused(to("/etc/passwd"), "x", EntryError::HardLinkOut("/etc/passwd".into()));
    entry_refused(to("../../../victim"), "x", EntryError::HardLinkOut("../../../victim".into()));
    entry_refused(to("nothing"), "x", EntryError::HardLinkToNothing("nothing".into()));
    entry_refused(to("folder"), "x", EntryError::HardLinkToFolder("folder".into()));
    let through = Tar::default().link("out", "/etc").hard_link("x", "out/passwd");
    entry_refused(through, "x", EntryError::ThroughLink);
}

#[test]
fn special_files_are_refused_and_others_on_request() {
    entry_refused(Tar::default().node(EntryType::Char, "srv/null"), "srv/null", EntryError::Device);
    entry_refused(Tar::default().node(EntryType::Block, "device/sda"), "device/sda", EntryError::Device);
    entry_refused(Tar::default().node(EntryType::Fifo, "run/pipe"), "run/pipe", EntryError::Fifo);
    let fixture = Fixture::new();
    let refuse = Policy {
        set_id: Treatment::Refuse,
        capabilities: Treatment::Refuse,
        in_dev: Treatment::Refuse,
        ..Policy::default()
    };
    let capable = Tar::default().extended(&[("SCHILY.xattr.security.capability", b"x")]).file("ping", b"x");
    let cases = [
        (Tar::default().file_with("su", 0o4755, b"x"), "su", EntryError::SetId),
        (Tar::default().file_with("wall", 0o2755, b"x"), "wall", EntryError::SetId),
        (capable, "ping", EntryError::Capabilities),
        (Tar::default().node(EntryType::Char, "dev/null"), "dev/null", EntryError::Device),
    ];
    for (archive, path, why) in cases {
        let mut order = fixture.order(fixture.file("a.tar", &archive.end()));
        order.policy = refuse;
        bad_entry(&refused(&fixture, run(&order)), path, &why);
    }
}

#[test]
fn an_entry_is_there_once() {
    entry_refused(Tar::default().file("a", b"x").file("./a", b"y"), "a", EntryError::Twice);
    entry_refused(Tar::default().file("a", b"x").folder("a"), "a", EntryError::Twice);
    entry_refused(Tar::default().folder("a").link("a", "b"), "a", EntryError::Twice);
    entry_refused(Tar::default().file("a", b"x").hard_link("a", "a"), "a", EntryError::Twice);
    // Many archives name a folder several times. The last attributes count.
    let fixture = Fixture::new();
    fixture.import_tar(&Tar::default().file("a/b", b"x").folder("a").folder("a/").end()).expect("imports");
}

#[test]
fn whiteouts_in_archives_are_refused() {
    entry_refused(Tar::default().file("etc/.wh.passwd", b""), "etc/.wh.passwd", EntryError::Whiteout);
    entry_refused(Tar::default().file(".wh..wh..opq", b""), ".wh..wh..opq", EntryError::Whiteout);
}

#[test]
fn names_and_depths_have_an_end() {
    let long = "a".repeat(256);
    entry_refused(
        Tar::default().extended(&[("path", long.as_bytes())]).file("x", b""),
        &long,
        EntryError::NameTooLong { max: 255 },
    );
    let deep = "a/".repeat(300);
    entry_refused(
        Tar::default().extended(&[("path", deep.as_bytes())]).file("x", b""),
        &deep,
        EntryError::TooDeep { max: 256 },
    );
    let path = format!("{}/", "a".repeat(250)).repeat(17);
    entry_refused(
        Tar::default().extended(&[("path", path.as_bytes())]).file("x", b"x"),
        &path,
        EntryError::PathTooLong { max: 4095 },
    );
}

#[test]
fn invalid_headers_are_refused() {
    entry_refused(
        Tar::default().add(&Tar::header(EntryType::new(b'V'), "label", 0, 0), b""),
        "label",
        EntryError::Kind('V'),
    );
    entry_refused(Tar::default().link("x", ""), "x", EntryError::NoTarget);
    let mut ids = Tar::header(EntryType::Regular, "x", 0o644, 0);
    ids.set_uid(u64::from(u32::MAX));
    ids.set_cksum();
    entry_refused(Tar::default().add(&ids, b""), "x", EntryError::Header("uid 4294967295".into()));
    let mut folder = Tar::header(EntryType::Directory, "x", 0o755, 512);
    folder.set_cksum();
    entry_refused(
        Tar::default().add(&folder, &[0; 512]),
        "x",
        EntryError::Header("512 bytes in an entry of a type without content".into()),
    );
    entry_refused(Tar::default().extended(&[("GNU.sparse.map", b"0,1")]).file("x", b"x"), "", EntryError::Sparse);
    entry_refused(
        Tar::default().extended(&[("uid", b"root")]).file("x", b"x"),
        "",
        EntryError::Header("uid root".into()),
    );
}

#[test]
fn sparse_maps_that_lie_are_refused() {
    let sparse = |map: &[u8], size: &[u8]| {
        let mut content = map.to_vec();
        content.resize(512, 0);
        content.extend_from_slice(&[7; 512]);
        let fixture = Fixture::new();
        let archive = Tar::default()
            .extended(&[
                ("GNU.sparse.major", b"1"),
                ("GNU.sparse.minor", b"0"),
                ("GNU.sparse.name", b"image"),
                ("GNU.sparse.realsize", size),
            ])
            .file("x", &content)
            .end();
        refused(&fixture, fixture.import_tar(&archive)).line()
    };
    for (map, size) in [
        (&b"1\n4096\n512\n"[..], &b"4096"[..]),
        (b"2\n512\n512\n0\n512\n", b"4096"),
        (b"1\n0\n100\n", b"4096"),
        (b"1\n18446744073709551615\n2\n", b"4096"),
        (b"1\n-1\n2\n", b"4096"),
        (b"99999999999999999999999\n", b"4096"),
    ] {
        assert!(sparse(map, size).contains("entry \"image\""), "{}", sparse(map, size));
    }
    let endless = sparse(b"1\n0\n512\n", b"18000000000000000000");
    assert!(endless.contains("entry \"image\": set size"), "{endless}");
}

#[test]
fn archives_that_were_cut_or_changed_are_damaged() {
    let whole = Tar::default().file("first", &[1; 2000]).file("second", &[2; 100]);
    let marks = [whole.0.len(), 512 + 2048, 512 + 2048 + 512, 512 + 700, 200];
    for compress in [|bytes: &[u8]| bytes.to_vec(), gzip, zstd, xz] {
        for cut in marks {
            let fixture = Fixture::new();
            let error = refused(&fixture, fixture.import_tar(&compress(&whole.0[..cut])));
            assert_eq!(error.reason(), "bad-archive", "cut at {cut}: {}", error.line());
        }
    }
    let mut changed = Tar::default().file("first", b"x").file("second", b"x").end();
    changed[1024 + 3] ^= 1;
    let fixture = Fixture::new();
    let error = refused(&fixture, fixture.import_tar(&changed));
    assert_eq!(error.line(), "the archive is damaged after \"first\": the checksum of a header is wrong");
    for content in [&b"no archive at all"[..], b"", &[0x1f, 0x8b, 8, 0], &[0xff; 2048]] {
        let fixture = Fixture::new();
        assert_eq!(refused(&fixture, fixture.import_tar(content)).reason(), "bad-archive");
    }
    let packed = gzip(&Tar::default().file("first", &[1; 2000]).end());
    let error = refused(&fixture, fixture.import_tar(&packed[..packed.len() - 4]));
    assert_eq!(error.reason(), "bad-archive", "the checksum of gzip is missing");
}

#[test]
fn files_of_other_formats_are_refused_by_name() {
    for (start, what) in [(&b"BZh91AY&SY\x01"[..], "compressed by bzip2"), (b"hsqs\x07\0", "a squashfs image")] {
        let fixture = Fixture::new();
        let error = refused(&fixture, fixture.import_tar(&[start, &[7; 2000]].concat()));
        assert!(error.line().contains(&format!("archive is {what}, which cannot be imported")), "{}", error.line());
        assert_eq!(error.reason(), "bad-archive");
    }
    let fixture = Fixture::new();
    let error = refused(&fixture, fixture.import_tar(&[7; 2048]));
    assert!(error.line().starts_with("this is not a tar archive"), "{}", error.line());
}

#[test]
fn headers_without_an_entry_are_refused() {
    for archive in [
        Tar::default().extended(&[("path", b"x")]).end(),
        Tar::default().extended(&[("path", b"x")]).extended(&[("path", b"y")]).file("z", b"").end(),
        Tar::default().extended_as(EntryType::XGlobalHeader, &[("uid", b"0")]).file("z", b"").end(),
        Tar::default().add(&Tar::header(EntryType::XHeader, "x", 0, 9), b"99 path=x").file("z", b"").end(),
        Tar::default().add(&Tar::header(EntryType::XHeader, "x", 0, 4), b"abcd").file("z", b"").end(),
    ] {
        let fixture = Fixture::new();
        assert_eq!(refused(&fixture, fixture.import_tar(&archive)).reason(), "bad-archive");
    }
}

#[test]
fn sources_beyond_a_limit_are_refused_early() {
    let fixture = Fixture::new();
    let refused_with = |limits: Limits, archive: &[u8]| {
        let mut order = fixture.order(fixture.file("a", archive));
        order.limits = limits;
        refused(&fixture, run(&order))
    };
    let many = (0..11).fold(Tar::default(), |tar, number| tar.file(&number.to_string(), b"")).end();
    let error = refused_with(Limits { entries: 10, ..Limits::default() }, &many);
    assert!(matches!(error, ImportError::TooMuch { what: "entries", max: 10 }), "{error}");
    let two = Tar::default().file("a", &[1; 600]).file("b", &[1; 600]).end();
    let error = refused_with(Limits { bytes: 1000, ..Limits::default() }, &two);
    assert!(matches!(&error, ImportError::TooLarge { file, .. } if file == "b"), "{error}");
    let promise = Tar::default().add(&Tar::header(EntryType::Regular, "a", 0o644, 1 << 40), b"").end();
    let error = refused_with(Limits::default(), &promise);
    assert!(matches!(&error, ImportError::TooLarge { file, .. } if file == "a"), "{error}");
    let header = Tar::default().add(&Tar::header(EntryType::GNULongName, "x", 0, 1 << 40), b"").end();
    let error = refused_with(Limits::default(), &header);
    assert!(matches!(error, ImportError::TooMuch { .. }), "{error}");
    let zeros = Tar::default().file("zeros", &vec![0; 8 << 20]).end();
    let limits = Limits { ratio: 100, ratio_from: 1 << 20, ..Limits::default() };
    for archive in [gzip(&zeros), zstd(&zeros), xz(&zeros)] {
        let error = refused_with(limits, &archive);
        assert!(matches!(&error, ImportError::Bomb { at, .. } if at == "zeros"), "{error}");
        assert_eq!(error.reason(), "too-large");
    }
}

#[test]
fn import_without_enough_free_space_is_refused_before_it_writes() {
    let fixture = Fixture::new();
    let archive = fixture.file("a", &Tar::default().file("a", &[1; 600]).end());
    fs::create_dir(fixture.beside("tree")).expect("folder");
    // All space is to stay free, and some is used.
    let limits = Limits { spare_percent: 100, spare_max: u64::MAX, ..Limits::default() };
    for source in [archive, fixture.beside("tree")] {
        let mut order = fixture.order(source);
        order.limits = limits;
        let error = refused(&fixture, run(&order));
        assert!(matches!(error, ImportError::NoRoom { free, spare, .. } if free < spare), "{error}");
        assert_eq!(error.reason(), "no-room");
    }
    // The size in the header counts before the first byte is read.
    let promise = Tar::default().add(&Tar::header(EntryType::Regular, "a", 0o644, 1 << 50), b"").end();
    let mut order = fixture.order(fixture.file("promise", &promise));
    order.limits = Limits { bytes: u64::MAX, ..Limits::default() };
    let error = refused(&fixture, run(&order));
    assert!(matches!(error, ImportError::NoRoom { needed, .. } if needed == 1 << 50), "{error}");
}

#[test]
fn invalid_sources_are_refused_by_name() {
    let fixture = Fixture::new();
    for source in ["relative/path", "debian:12", "", "../up"] {
        let mut order = fixture.order("/");
        order.source = source.to_owned();
        assert_eq!(refused(&fixture, run(&order)).reason(), "bad-source", "{source:?}");
    }
    assert_eq!(refused(&fixture, fixture.import(fixture.beside("missing"))).reason(), "storage-failed");
    assert_eq!(refused(&fixture, fixture.import("/dev/null")).reason(), "bad-source");
    // The template would contain itself.
    assert_eq!(refused(&fixture, fixture.import(fixture.beside(""))).reason(), "bad-source");
    let mut order = fixture.order("/etc/hosts");
    order.storage = fixture.beside("not-mounted");
    assert!(run(&order).is_err() && !fixture.beside("not-mounted").exists(), "a share that is not mounted is not made");
}

#[test]
fn folders_are_checked_as_archives_are() {
    let fixture = Fixture::new();
    let tree = fixture.beside("tree");
    fs::create_dir(&tree).expect("folder");
    let _socket = std::os::unix::net::UnixListener::bind(tree.join("socket")).expect("bind");
    bad_entry(&refused(&fixture, fixture.import(&tree)), "socket", &EntryError::Fifo);
    fs::remove_file(tree.join("socket")).expect("remove");
    // A link is copied as a link, wherever it leads.
    symlink("/etc/shadow", tree.join("shadow")).expect("link");
    let imported = fixture.import(&tree).expect("imports");
    assert_eq!(fs::read_link(fixture.root(&imported).join("shadow")).expect("a link").to_str(), Some("/etc/shadow"));
}
