//! Copies between two folders of this machine.

use std::path::Path;
use std::process::Command;

use super::*;

/// Runs `script` in `folder`, and returns its output in one line.
fn shell(folder: &Path, script: &str) -> String {
    let done = Command::new("sh").args(["-ec", script]).current_dir(folder).output().expect("a shell");
    assert!(done.status.success(), "{done:?}");
    String::from_utf8_lossy(&done.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Copies after `before`, with at most `bytes` of the stream. Returns whether that worked, and the output of `after`.
fn check(before: &str, (source, target): (&str, &str), (links, bytes): (Links, usize), after: &str) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let (top, mut stream) = (folder.path(), Vec::new());
    shell(top, before);
    send(&top.join(source), &[], &mut stream).expect("it is sent");
    stream.truncate(bytes);
    let receiver = Receiver { target: &top.join(target), name: None, links, owners: Owners::OfTarget(None) };
    (receiver.receive(&*stream).is_ok(), shell(top, after))
}

const INSIDE: (Links, usize) = (Links::All, usize::MAX);
const OUTSIDE: (Links, usize) = (Links::OfTargetOnly, usize::MAX);

#[test]
fn copy_that_is_cut_off_leaves_the_old_file_and_no_fragment() {
    for bytes in [0, 100, 512, 9_000] {
        let left = check("seq 9999 >new; echo old >file", ("new", "file"), (Links::All, bytes), "ls -A; cat file");
        assert_eq!(left, (false, "file new old".into()));
    }
}

#[test]
fn folders_keep_modes_times_and_links_and_leave_out_pipes() {
    let before =
        "mkdir -p a/d to; echo x >a/d/f; ln a/d/f a/g; ln -s d/f a/l; mkfifo a/p; chmod 4640 a/g; touch -d @5 a/g a/d";
    for (paths, top) in [(("a", "to"), "to/a"), (("a/.", "to"), "to"), (("a", "new"), "new")] {
        let after = format!("cd {top}; ls; stat -c '%a %h %Y' g; stat -c %Y d; readlink l");
        assert_eq!(check(before, paths, OUTSIDE, &after), (true, "d g l 640 2 5 5 d/f".into()));
    }
}

#[test]
fn named_links_are_followed_on_both_sides() {
    let before = "echo new >a; echo old >b; ln -s a from; ln -s b to";
    assert_eq!(check(before, ("from", "to"), OUTSIDE, "readlink to; cat b"), (true, "b new".into()));
}

#[test]
fn links_below_the_target_are_followed_only_inside_a_container() {
    let before = "mkdir -p a/lib to other; echo x >a/lib/f; ln -s ../other to/lib";
    assert_eq!(check(before, ("a/.", "to"), INSIDE, "ls other"), (true, "f".into()));
    assert_eq!(check(before, ("a/.", "to"), OUTSIDE, "ls other"), (false, String::new()));
}

#[test]
fn file_replaces_no_folder_and_a_folder_no_file() {
    let before = "mkdir -p d to/f; touch f to/d to/f/kept";
    for source in ["f", "d"] {
        assert_eq!(check(before, (source, "to"), INSIDE, "test -f to/d; ls to/f"), (false, "kept".into()));
    }
}

#[test]
fn replaced_file_stays_closed_to_those_who_had_no_access() {
    for (old, new, mode) in [(640, 644, "640"), (0, 644, "600"), (644, 755, "755"), (644, 600, "600")] {
        let before = format!("touch old new; chmod {old} old; chmod {new} new");
        assert_eq!(check(&before, ("new", "old"), INSIDE, "stat -c %a old"), (true, mode.into()));
    }
}

#[test]
fn holes_stay_holes() {
    for before in ["truncate -s 9M a", "seq 9999 >a; truncate -s 9M a", "truncate -s 9000001 a; seq 99999 >>a"] {
        let after = "cmp a b; test $(stat -c %b b) -lt 4096";
        assert_eq!(check(before, ("a", "b"), INSIDE, after), (true, String::new()));
    }
}

#[test]
fn lost_capabilities_are_named_if_owners_are_kept() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let net_raw = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    // Only root may set them.
    let is_set = rustix::fs::fsetxattr(&file, "security.capability", &net_raw, rustix::fs::XattrFlags::empty()).is_ok();
    let left_out = send(file.path(), &[], std::io::sink()).expect("it is sent");
    assert_eq!([true, false].map(|keeps_owners| left_out.notes(keeps_owners).count()), [usize::from(is_set), 0]);
}
