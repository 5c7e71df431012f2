//! Layouts and forms of archives, and the owners of their files.

use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

use super::*;

#[test]
fn settings_are_found_behind_the_files_and_their_absence_is_said_first() {
    assert_eq!(check(&[(VPS, "PHYSPAGES=0:2G")]).omits("settings").limits()[1], 2048);
    let backup = "container:\n  expanded_config: {limits.memory: 1GiB}\n";
    let old_export = check(&[("backup/container/backup.yaml", backup), (INDEX, "snapshots: [monday]")]);
    assert_eq!(old_export.lists("snapshot: monday").limits()[1], 1024);
    assert!(check(&[]).lists("it gets no network").differences[0].starts_with("settings (the source has none"));
}

#[test]
fn a_folder_reads_like_its_archive_with_sparse_files_of_old_tar() {
    let root = tempfile::tempdir().expect("a folder");
    for folder in ["bin", "etc/vzdump"] {
        std::fs::create_dir_all(root.path().join(folder)).expect("a folder");
    }
    std::fs::write(root.path().join(VPS), "CPUS=3").expect("a file");
    let sparse = std::fs::File::create(root.path().join("bin/sparse")).expect("a file");
    (0..30).for_each(|piece| sparse.write_all_at(b"x", piece << 17).expect("it has room"));
    let mut tar = std::process::Command::new("tar");
    let packed =
        tar.args(["-cSf-", "--format=gnu", "bin", "etc"]).current_dir(&root).output().expect("tar runs").stdout;
    for original in [describe(&packed), Source::open(root.path()).and_then(|it| it.describe())] {
        assert_eq!(original.expect("it is sound").cpu_millis.number(), Some(3_000));
    }
}

#[test]
fn a_pipe_can_be_read_again_for_the_upload() {
    let (packed, (reader, mut writer)) = (archive(&[(PCT, "cores: 3")], |_| 0), std::io::pipe().expect("a pipe"));
    writer.write_all(&packed).expect("it fits the pipe");
    drop(writer);
    let source = Source::open(Path::new(&format!("/proc/self/fd/{}", reader.as_raw_fd()))).expect("it opens");
    assert_eq!(source.describe().expect("it is sound").cpu_millis.number(), Some(3_000));
    assert!(std::fs::read(&source.path).expect("it is there") == packed);
}

#[test]
fn refusals_name_their_remedy() {
    let whole = archive(&[], |_| 0);
    for (bytes, remedy) in [
        (&b"\x89LZO\0\r\n"[..], "`lzop -d`"),
        (b"BZh91AY&SY", "`bzip2 -d`"),
        (&whole[..9_000], "copy the archive again"),
        (&[0; 1024], "tar -C ROOT"),
        (&archive(&[(INDEX, "optimized: true")], |_| 0), "--optimized-storage"),
    ] {
        let error = describe(bytes).expect_err("it is refused").to_string();
        assert!(error.contains(remedy), "{error}");
    }
}

#[test]
fn high_owners_are_named_as_they_are_inside() {
    let outcome = |packed: Vec<u8>| Outcome::of(&describe(&packed).expect("it is sound"), &[], &target());
    let owner = |path: &str| if path.starts_with("home") { 262_144 } else { 262_143 };
    outcome(archive(&[("home/ann", ""), ("home/ann/file", "")], owner)).lists(": /home/ann of 262144:0, 2 in all");
    let idmap = r#"[{"Isuid":true,"Isgid":false,"Hostid":1000000,"Nsid":0,"Maprange":1000000000}]"#;
    let settings = format!("{}    config: {{volatile.last_state.idmap: '{idmap}'}}\n", index("", ""));
    let owner = |path: &str| if path == "srv" { 1_300_000 } else { 1_000_000 };
    outcome(archive(&[(INDEX, &settings), ("srv", "")], owner)).lists(": /srv of 300000:0, 1 in all");
}

#[test]
fn zeros_that_become_holes_need_no_disk() {
    let (zeros, settings) = ("\0".repeat(2 << 20), index("", "root: {type: disk, path: /, size: 1MiB}"));
    let sparse = format!("a{}b", &zeros[1..]);
    let export = original(&[(INDEX, &settings), ("var/log/lastlog", &zeros), ("bin/sparse", &sparse)]);
    assert_eq!(export.files.bytes, (64 << 10) + 1);
    assert!(target().ensure_disk_holds(&Outcome::of(&export, &[], &target()).spec, export.files.bytes).is_ok());
    assert_eq!(original(&[("srv/full", &"x".repeat(200_000))]).files.bytes, 200_000);

    let root = tempfile::tempdir().expect("a folder");
    tar::Archive::new(&archive(&[("srv/preallocated", &zeros)], |_| 0)[..]).unpack(&root).expect("it has room");
    assert_eq!(Source::open(root.path()).and_then(|it| it.describe()).expect("it is sound").files.bytes, 0);
}

#[test]
fn the_node_does_not_take_the_size_of_a_file_for_the_room_that_it_needs() {
    let mut header = tar::Header::new_gnu();
    header.set_path("lastlog").expect("it is short");
    header.set_size(1 << 50);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_cksum();
    let (file, root) = (tempfile::NamedTempFile::new().expect("a file"), tempfile::tempdir().expect("a folder"));
    std::fs::write(&file, header.as_bytes()).expect("it has room");
    let mut go_on = |_: &_| std::ops::ControlFlow::Continue(());
    let error =
        ::template::system::unpack(file.path(), Default::default(), root.path(), &mut go_on).expect_err("it is cut");
    assert!(!error.is_out_of_space() && root.path().join("lastlog").exists(), "{error}");
}
