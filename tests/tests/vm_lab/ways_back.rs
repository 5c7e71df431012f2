//! Restores can be undone, and a copy that does not fit is not begun, on NFS, a mirror and Ceph alike.

use serde_json::Value;
use tests::processes::number;
use tests::vm_lab::ceph::POOL;
use tests::vm_lab::volumes::OWN;
use tests::vm_lab::{PATIENCE, Storages, nfs, within};

use super::volumes::inside;
use super::*;

/// Size of the file that does not fit twice, and the space that the storage has left beside it.
const BIG_MIB: u64 = 64;
const LEFT_FREE_BYTES: u64 = 48 << 20;

fn storage(lab: &VmLab) -> String {
    if lab.storages == Storages::Nfs { vm_lab::storage("4.2") } else { OWN.to_owned() }
}

/// Whether every node has found that the storage has less free space than the large file takes.
fn is_nearly_full(lab: &VmLab) -> bool {
    let findings = lab.json(&format!("storage show {}", storage(lab)))["storage"]["findings"].take();
    let has_little = |it: &Value| number(&it["bytesTotal"]) > 0 && number(&it["bytesFree"]) < BIG_MIB << 20;
    findings.as_array().expect("the nodes have looked").iter().all(has_little)
}

/// Returns the name of the newest snapshot with replaced files.
fn newest_kept(owner: &Value) -> String {
    let snapshots = owner["snapshots"].as_array().expect("it has snapshots");
    let kept = snapshots.iter().rfind(|it| it["replaced"].is_object()).expect("replaced files are kept");
    kept["name"].as_str().expect("a name").to_owned()
}

fn undo(lab: &VmLab, options: &str) {
    lab.ctl(&format!("container restore box {} {options}", newest_kept(&lab.container("box"))));
}

/// Leaves `box` running and backed up.
fn volume_and_path_come_back(lab: &VmLab) {
    lab.ctl("node cordon node-2");
    lab.node("node-1").run("mkdir -p /srv/repository");
    lab.try_ctl("backup target add near /srv/repository").expect_err("only node-1 has the folder");
    lab.run_records("box", &storage(lab), "--backup-exclude /data/app/uploads");
    let read = || inside(lab, "box", "/bin/busybox cat /etc/note /data/app/note").replace('\n', " ");
    inside(lab, "box", "/bin/busybox mkdir -p /data/app/uploads; echo saved >/etc/note; echo saved >/data/app/note");
    lab.ctl("backup now box");
    inside(lab, "box", "for file in /etc/note /data/app/note /data/app/uploads/photo; do echo today >$file; done");

    lab.ctl("backup restore box --path /data/app --replace");
    assert_eq!(read(), "today saved ");
    undo(lab, "");
    assert_eq!(read(), "today today ");

    lab.ctl("backup restore box --restart");
    assert_eq!(read(), "saved saved ");
    undo(lab, "--restart");
    assert_eq!(read(), "today today ");
    assert_eq!(inside(lab, "box", "/bin/busybox cat /data/app/uploads/photo"), "today\n");
}

fn shared_disk_comes_back(lab: &VmLab) {
    lab.ctl(&format!("disk add shared --storage {} --size 64MiB", storage(lab)));
    lab.run_records("member", &storage(lab), "--shared-disk shared=/shared");
    within(PATIENCE, "the member holds the disk", || lab.events("disk-held").pop());
    lab.ctl("disk free shared");
    let with_disk = |script: &str| {
        lab.ctl("disk move shared");
        let output = inside(lab, "member", script);
        lab.ctl("disk free shared");
        output
    };
    with_disk("echo saved >/shared/note");
    lab.ctl("disk snapshot shared first");
    with_disk("echo today >/shared/note");
    lab.ctl("disk restore shared first");
    assert_eq!(with_disk("/bin/busybox cat /shared/note"), "saved\n");
    lab.ctl(&format!("disk restore shared {}", newest_kept(&lab.json("disk show shared")["disk"])));
    assert_eq!(with_disk("/bin/busybox cat /shared/note"), "today\n");
}

/// `fill` leaves the storage [`LEFT_FREE_BYTES`], and `free` undoes that.
fn copy_waits_for_space(lab: &VmLab, fill: impl FnOnce(), free: impl FnOnce()) {
    inside(lab, "box", &format!("/bin/busybox dd if=/dev/urandom of=/data/big bs=1M count={BIG_MIB} conv=fsync"));
    lab.ctl("backup now box");
    inside(lab, "box", "echo later >/etc/note");
    fill();
    within(PATIENCE, "the cluster knows how full it is", || is_nearly_full(lab).then_some(()));
    for line in ["container snapshot box more", "backup restore box --restart", "backup restore box --as copy"] {
        assert_says(&lab.try_ctl(line).expect_err(line), "no space for the copy");
    }
    assert_eq!(inside(lab, "box", "echo writes >>/etc/note; /bin/busybox cat /etc/note"), "later\nwrites\n");
    free();
    within(PATIENCE, "the copy fits", || lab.try_ctl("container snapshot box more").ok());
}

fn with_ways_back(storages: Storages, more: impl FnOnce(&VmLab)) {
    with_lab(&Options { storages, ..Options::relaxed() }, |lab| {
        volume_and_path_come_back(lab);
        shared_disk_comes_back(lab);
        more(lab);
    });
}

#[test]
#[ignore = "tests/group nfs-outages"]
fn restores_on_nfs_are_undone_and_wait_for_space() {
    with_ways_back(Storages::Nfs, |lab| {
        let filler = format!("{}/filler", nfs::EXPORT);
        let fill = format!("fallocate -l $(($(stat -f -c %a*%S {}) - {LEFT_FREE_BYTES})) {filler}", nfs::EXPORT);
        copy_waits_for_space(lab, || drop(lab.server.run(&fill)), || drop(lab.server.run(&format!("rm {filler}"))));
    });
}

#[test]
#[ignore = "tests/group ceph-features"]
fn restores_on_rbd_are_undone_and_wait_for_space() {
    with_ways_back(Storages::Rbd, |lab| {
        let ceph = lab.ceph.as_ref().expect("it has one");
        let set_quota = |bytes: u64| drop(ceph.run(&format!("ceph osd pool set-quota {POOL} max_bytes {bytes}")));
        // The figures of a pool lag behind its writes.
        let stored_bytes = || {
            let usage: Value = serde_json::from_str(&ceph.run("ceph df -f json")).expect("JSON");
            let pool = usage["pools"].as_array()?.iter().find(|it| it["name"] == POOL)?;
            pool["stats"]["stored"].as_u64().filter(|bytes| *bytes > BIG_MIB << 20)
        };
        let fill = || set_quota(within(PATIENCE, "Ceph counts the large file", stored_bytes) + LEFT_FREE_BYTES);
        ceph.start_manager();
        copy_waits_for_space(lab, fill, || set_quota(0));
    });
}

#[test]
#[ignore = "tests/group mirror-features"]
fn restores_on_a_mirror_are_undone() {
    with_ways_back(Storages::Mirror, |lab| lab.await_whole());
}
