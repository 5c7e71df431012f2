//! A full or forgetful storage costs no synced file unnoticed, on a mirror, Ceph and a SAN alike.

use tests::vm_lab::ceph::POOL;
use tests::vm_lab::hold;

use super::*;

const SMALL: &str = "ext4";

fn run_with_note(lab: &VmLab, name: &str, storage: &str) {
    let options = "--disk 1GiB --preferred-owner node-1 --preferred-owner node-2 -- /bin/busybox sleep 1d";
    lab.run_records(name, storage, options);
    lab.await_whole();
    inside(lab, name, "echo orders >/data/note; /bin/busybox sync");
}

fn await_note(lab: &VmLab, name: &str) {
    let read = || lab.try_ctl(&format!("container exec {name} -- /bin/busybox cat /data/note")).ok();
    assert_eq!(within(2 * PATIENCE, "it runs again by itself", read), "orders\n");
}

/// The successor finds a file system with errors, whose journal has new directories for blocks that were never written.
fn repair_waits_for_space(lab: &VmLab, storage: &str, fill: impl FnOnce(), free: impl FnOnce()) {
    run_with_note(lab, "mail", storage);
    let (node, data) = (lab.node(lab.node_of("mail")), lab.data_of("mail"));
    node.run(&format!(
        "cd {data}; for i in 1 2 3 4 5; do echo mail $i >m$i; done; sync -f .
        for i in 1 2 3 4 5; do mkdir box$i; mv m$i box$i/; done; sync box*/m* box* .
        echo test >/sys/fs/ext4/$(basename $(realpath $(findmnt -no SOURCE -T . | head -n 1)))/trigger_fs_error"
    ));
    node.power_off();
    fill();
    within(PATIENCE, "it is fenced", || lab.events("node-fenced").pop());
    hold(60);
    println!("{}{}", lab.ctl("container why mail"), lab.ctl("alarms"));
    assert_eq!(lab.events("file-system-repaired"), NO_FAULTS);
    free();
    await_note(lab, "mail");
    within(PATIENCE, "the repair is reported", || lab.events("file-system-repaired").pop());
    assert_eq!(inside(lab, "mail", "/bin/busybox cat /data/box*/m*"), "mail 1\nmail 2\nmail 3\nmail 4\nmail 5\n");
}

/// `lose` takes the volume of the stopped container `db` away.
fn missing_volume_has_ways_back(lab: &VmLab, lose: impl Fn()) {
    let lose = || {
        lab.ctl("container stop db --wait");
        lose();
        assert_says(&lab.try_ctl("container start db --wait").expect_err("it has no volume"), "volume is missing");
        await_alarm(lab, "the volume of db is missing");
    };
    lab.ctl("node cordon node-2");
    lab.node("node-1").run("mkdir -p /srv/repository");
    lab.try_ctl("backup target add near /srv/repository").expect_err("only node-1 has the folder");
    run_with_note(lab, "db", OWN);
    lab.ctl("backup create db");

    lose();
    lab.ctl("container stop db --wait");
    lab.ctl("backup restore db");
    lab.ctl("container start db --wait");
    await_note(lab, "db");

    lose();
    lab.ctl("container start db --afresh --wait");
    inside(lab, "db", "test ! -e /data/note");
    lab.ctl("container delete db --wait");
    lab.ctl("node uncordon node-2");
}

#[test]
#[ignore = "tests/group lost-files"]
fn full_disk_of_a_mirror_costs_no_file() {
    with_lab(&Options { storages: Storages::Mirror, faulty_disks: &[SMALL], ..Options::relaxed() }, |lab| {
        let on_disk = |script: &str| drop(lab.node("node-2").run(&format!("cd /srv/{SMALL}; {script}")));
        let fill = "for size in 64M 1M 4K; do while fallocate -l $size ballast$((++n)) 2>&1; do :; done; done";
        repair_waits_for_space(lab, SMALL, || on_disk(fill), || on_disk("rm ballast*"));
    });
}

#[test]
#[ignore = "tests/group lost-files"]
fn lost_image_and_full_pool_of_ceph_cost_no_file_unnoticed() {
    with_lab(&Options { storages: Storages::Rbd, ..Options::relaxed() }, |lab| {
        let ceph = |script: &str| drop(lab.ceph.as_ref().expect("it has one").run(script));
        missing_volume_has_ways_back(lab, || {
            let id = lab.container("db")["id"].as_str().expect("an id").trim_start_matches('c').to_owned();
            ceph(&format!(
                "until rbd -p {POOL} rm $(rbd -p {POOL} ls | grep -x 'quorate-[^-]*-{id}'); do sleep 2; done"
            ));
        });
        let fill = || ceph("for stage in nearfull backfillfull full; do ceph osd set-$stage-ratio 0.00001; done");
        repair_waits_for_space(lab, OWN, fill, || ceph("ceph osd set-full-ratio 0.95"));
    });
}

#[test]
#[ignore = "tests/group lost-files"]
fn lost_labels_and_full_pool_of_a_thin_lun_cost_no_file_unnoticed() {
    with_lab(&Options { storages: Storages::San, ..Options::relaxed() }, |lab| {
        let array = |script: &str| drop(lab.server.run(&format!("export DM_DISABLE_UDEV=1; {script}")));
        missing_volume_has_ways_back(lab, || {
            // An adoption reads the labels anew only after the node has released the volume.
            hold(10);
            // Both tables of labels, without their headers.
            array(
                "for mib in 256 512; do dd if=/dev/zero of=/dev/mapper/lun0 bs=4K seek=$((mib * 256 + 1)) count=24 oflag=direct; done",
            );
            lab.ctl(&format!("storage adopt {OWN} --old-cluster-is-off"));
        });
        // From here on, each first write to a block takes room in a pool, which the volume `hog` can use up.
        array(
            "modprobe -a dm_thin_pool loop; size=$(blockdev --getsz /dev/mapper/lun0); cd /srv
            truncate -s 16M pool-blocks; truncate -s 256M pool-data
            dmsetup create origin --table \"$(dmsetup table lun0)\"
            dmsetup create pool --table \"0 524288 thin-pool $(losetup -f --show pool-blocks) $(losetup -f --show pool-data) \
                128 0 1 error_if_no_space\"
            dmsetup message pool 0 'create_thin 0'; dmsetup message pool 0 'create_thin 1'
            dmsetup create hog --table '0 1048576 thin /dev/mapper/pool 1'
            dmsetup load lun0 --table \"0 $size thin /dev/mapper/pool 0 /dev/mapper/origin\"; dmsetup resume --nolockfs lun0",
        );
        let fill = || array("! dd if=/dev/zero of=/dev/mapper/hog bs=64K oflag=direct 2>&1");
        let free = || {
            array("dmsetup remove hog; dmsetup message pool 0 'delete 1'; dmsetup suspend pool; dmsetup resume pool")
        };
        repair_waits_for_space(lab, OWN, fill, free);
    });
}
