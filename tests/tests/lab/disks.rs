//! Shared disks with real mounts: what members see, and that one at a time has written.

use std::time::{Duration, Instant};

use super::*;

/// Notes on the disk which member has it, and under which number.
const UP: &str =
    "#!/bin/sh\necho \"$QUORATE_CONTAINER $(cat /run/quorate/disks/$QUORATE_DISK/state)\" >>/srv/holders\nsync\n";

/// Registers `shell`, a template of busybox with the program `/up`.
pub(super) fn shell(lab: &Lab) {
    use std::os::unix::fs::PermissionsExt as _;
    let tree = lab.dir.join("shared/templates/shell");
    std::fs::create_dir_all(tree.join("bin")).expect("a folder");
    loads::plant(&tree, &["/bin/busybox"]);
    for tool in ["sh", "cat", "sync", "sleep", "stat", "df", "false", "ls"] {
        std::os::unix::fs::symlink("busybox", tree.join("bin").join(tool)).expect("a link");
    }
    std::fs::write(tree.join("up"), UP).expect("written");
    std::fs::set_permissions(tree.join("up"), std::fs::Permissions::from_mode(0o755)).expect("executable");
    lab.line("template register shell --path templates/shell");
}

fn member(lab: &Lab, name: &str, node: &str, more: &str) {
    let usual = "--template shell --memory 32MiB --cpu 100m --stop-grace 1s";
    lab.line(&format!("container run {name} {usual} --preferred-owner {node} {more} -- sleep 9999"));
}

fn script(lab: &Lab, container: &str, script: &str) -> Result<String, String> {
    lab.inside(container, &["sh", "-ec", script])
}

fn state(lab: &Lab, container: &str) -> String {
    script(lab, container, "cat /run/quorate/disks/data/state").unwrap_or_default().trim().to_owned()
}

#[track_caller]
fn refused(lab: &Lab, line: &str, says: &str) {
    let said = lab.say(&line.split(' ').collect::<Vec<_>>()).expect_err(line);
    assert!(said.contains(says), "{line}: {said}");
}

fn with_busybox(test: &str, story: impl FnOnce(&Lab)) {
    if !Path::new("/bin/busybox").exists() {
        return not_run(test, "there is no busybox");
    }
    tell(test, |lab| {
        shell(lab);
        lab.line("disk add data --storage shared --size 64MiB");
        story(lab);
    });
}

#[test]
fn timed_one_member_at_a_time_has_the_disk_through_a_move_and_a_power_cut() {
    with_busybox("disks::timed_one_member_at_a_time_has_the_disk_through_a_move_and_a_power_cut", |lab| {
        member(lab, "a", "node-1", "--shared-disk data=/srv --disk-up data=/up");
        lab.await_holder("data", "a");
        member(lab, "b", "node-2", "--shared-disk data=/srv --disk-up data=/up --privileges system");
        lab.await_standby("data", "b");
        assert_eq!((state(lab, "a"), state(lab, "b")), ("held 1".to_owned(), "a 1".to_owned()));
        assert!(script(lab, "b", "echo lost >/srv/file").is_err_and(|said| said.contains("Read-only")));

        // A process that keeps a file open is killed after the stop grace, and its container runs on.
        script(lab, "a", "sleep 9999 >/srv/open 2>&1 </dev/null &").expect("it runs");
        lab.line("disk move data");
        assert_eq!(script(lab, "b", "stat -c %u /srv/holders").as_deref(), Ok("0\n"), "its own root owns the files");
        assert_eq!(script(lab, "a", "ls /srv; echo $QUORATE_EPOCH").as_deref(), Ok("1\n"));

        let cut = Instant::now();
        lab.cut_power_of_holder("node-2", "/srv");
        lab.await_holder("data", "a");
        println!("disk on the standby {:.1?} after a power loss", cut.elapsed());
        assert!(cut.elapsed() <= FAILOVER + Duration::from_secs(2), "too slow: {:?}", cut.elapsed());
        assert_eq!(script(lab, "a", "cat /srv/holders").as_deref(), Ok("a starting 1\nb starting 2\na starting 3\n"));
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn programs_inside_ask_for_the_disk_and_a_failed_one_passes_it_on() {
    with_busybox("disks::programs_inside_ask_for_the_disk_and_a_failed_one_passes_it_on", |lab| {
        let ask = |container, word| script(lab, container, &format!("echo {word} >/run/quorate/disks/data/ask"));
        member(lab, "bad", "node-3", "--shared-disk data=/srv --disk-up data=/bin/false");
        until_so("it has failed", || lab.disk("data")["state"] == "DISK_STATE_FAILED");
        refused(lab, "disk move data", "every member has failed");
        lab.line("container delete bad --wait");
        member(lab, "a", "node-1", "--shared-disk data=/srv,claim=asked --disk-down data=/up");
        member(lab, "b", "node-2", "--shared-disk data=/srv,claim=asked --user-namespace");
        ask("a", "hold").expect("it asks");
        lab.await_holder("data", "a");
        ask("b", "hold").expect("it asks");
        ask("a", "free").expect("it asks");
        lab.await_holder("data", "b");
        assert_eq!(script(lab, "b", "cat /srv/holders").as_deref(), Ok("a stopping 3\n"), "down ran first");

        ask("a", "take").expect("it asks");
        lab.await_holder("data", "a");
        until_so("the holder was killed", || script(lab, "b", "echo $QUORATE_EPOCH").as_deref() == Ok("2\n"));

        // The mount outlives the agent.
        lab.dev("kill", &["node-1", "--service", "agent"]);
        until_so("the agent is back", || script(lab, "a", "cat /srv/holders").is_ok());
        assert_eq!(state(lab, "a"), "held 5");
        lab.line("container stop a --wait");
        lab.line("disk move data --to b");
        assert_eq!(script(lab, "b", "cat /srv/holders").as_deref(), Ok("a stopping 3\na stopping 5\n"));
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_disk_is_copied_restored_grown_and_read_by_all() {
    with_busybox("disks::a_disk_is_copied_restored_grown_and_read_by_all", |lab| {
        member(lab, "a", "node-1", "--shared-disk data=/srv");
        lab.await_holder("data", "a");
        script(lab, "a", "echo old >/srv/file").expect("written");
        refused(lab, "disk set data --mode readers", "a holds disk data; free it first");
        if let Err(said) = lab.say(&["disk", "snapshot", "data", "live"]) {
            assert!(said.contains("no reflinks"), "{said}");
        }
        for line in ["disk free data", "disk snapshot data old", "disk set data --size 512MiB", "disk move data"] {
            lab.line(line);
        }
        let blocks = script(lab, "a", "echo new >/srv/file; stat -f -c %b /srv").expect("written");
        assert!(blocks.trim().parse::<u64>().is_ok_and(|blocks| blocks * 4_096 > 400 << 20), "{blocks}");
        refused(lab, "disk restore data old", "free it first");
        for line in ["disk free data", "disk restore data old", "disk set data --mode readers", "disk move data"] {
            lab.line(line);
        }
        member(lab, "b", "node-2", "--shared-disk data=/srv");
        for reader in ["a", "b"] {
            until_so("it reads", || script(lab, reader, "cat /srv/file").as_deref() == Ok("old\n"));
            assert!(script(lab, reader, "echo new >/srv/file").is_err());
        }

        // A lost image does not become an empty one.
        let image = Path::new(lab.disk("data")["folder"].as_str().expect("it has a folder")).join("disk.img");
        for line in ["disk free data", "disk set data --mode one-writer"] {
            lab.line(line);
        }
        std::fs::remove_file(&image).expect("it is there");
        refused(lab, "disk move data", "every member has failed");
        assert!(lab.disk("data")["members"][0]["text"].as_str().is_some_and(|text| text.contains("it is missing")));
        std::fs::write(&image, "what is left of it").expect("written");
        for line in ["disk restore data old", "disk remove-snapshot data old", "disk move data --to b"] {
            lab.line(line);
        }
        assert_eq!(script(lab, "b", "cat /srv/file").as_deref(), Ok("old\n"));
        refused(lab, "disk remove data", "in use by container a");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_snapshot_of_a_disk_in_use_has_all_that_was_synced() {
    let test = "disks::a_snapshot_of_a_disk_in_use_has_all_that_was_synced";
    if !Path::new("/bin/busybox").exists() {
        return not_run(test, "there is no busybox");
    }
    namespaces::tell_with_reflinks(test, |lab| {
        shell(lab);
        lab.ctl(&["storage", "add", "xfs", "--directory", namespaces::DISK]);
        lab.line("disk add data --storage xfs --size 256MiB");
        member(lab, "a", "node-1", "--storage shared --shared-disk data=/srv");
        lab.await_holder("data", "a");
        let writer = "i=0; while :; do i=$((i+1)); echo $i >/srv/$i; sync /srv/$i; echo $i >>/srv/synced; done";
        script(lab, "a", &format!("({writer}) >/srv/log 2>&1 </dev/null &")).expect("it runs");
        let synced = || script(lab, "a", "cat /srv/synced").map_or(0, |lines| lines.lines().count());
        until_so("it writes", || synced() > 20);
        let before = synced();
        lab.line("disk snapshot data busy");
        let at_snapshot = synced();
        until_so("it writes on", || synced() > at_snapshot + 20);
        for line in ["disk free data --now", "disk restore data busy", "disk move data"] {
            lab.line(line);
        }
        assert!((before..=at_snapshot).contains(&synced()), "{before} {} {at_snapshot}", synced());
        script(lab, "a", "for i in $(cat /srv/synced); do read it </srv/$i; [ $it = $i ]; done")
            .expect("all are whole");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_full_disk_raises_an_alarm() {
    with_busybox("disks::a_full_disk_raises_an_alarm", |lab| {
        let is_alarmed = || lab.say(&["alarms"]).expect("alarms").contains("full/disk/data");
        member(lab, "a", "node-1", "--shared-disk data=/srv --privileges system");
        lab.await_holder("data", "a");
        script(lab, "a", "cat /dev/zero >/srv/big || sync").expect("it is filled");
        until_so("the alarm is raised", is_alarmed);
        until_so("it has a figure", || lab.say(&["disk", "show", "data"]).is_ok_and(|it| it.contains("MiB used")));
        assert_eq!(lab.ctl(&["container", "stats", "a"])["containers"][0]["disks"][0]["disk"], "data");
        script(lab, "a", ": >/srv/big; sync").expect("it is emptied");
        until_so("the alarm ends", || !is_alarmed());
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_removed_disk_is_discarded_only_by_its_id() {
    with_busybox("disks::a_removed_disk_is_discarded_only_by_its_id", |lab| {
        member(lab, "a", "node-1", "--shared-disk data=/srv");
        lab.await_holder("data", "a");
        let folder = std::path::PathBuf::from(lab.disk("data")["folder"].as_str().expect("it has a folder"));
        let id = format!("d{}", folder.file_name().expect("a number").display());
        let removed = || lab.ctl(&["storage", "leftovers", "shared"])["removedDisks"][0]["container"] == *id;
        refused(lab, &format!("storage discard shared {id}"), "belongs to disk data");
        assert!(!removed());
        for line in ["container delete a --wait", "disk remove data", "storage discard shared --all"] {
            lab.line(line);
        }
        lab.line(&format!("storage discard shared {}", id.replace('d', "c")));
        assert!(removed() && folder.join("disk.img").exists());
        let discard = || lab.say(&["storage", "discard", "shared", &id]).expect("it is discarded");
        assert!(discard().contains("are deleted") && !folder.exists());
        until_so("it is gone", || !removed());
        assert!(discard().contains("has no files"));
    });
}
