//! The kind san beside its fence: the refusals of `storage add`, its paths, and its space.

use tests::vm_lab::hold;
use tests::vm_lab::san::{LUN, PATHS, SPARE_LUN};

use super::*;

const ADD_SPARE: &str = "storage add spare --size 128MiB --device";
const SPARE_IN_LIO: &str = "/sys/kernel/config/target/core/iblock_0/lun1";

/// Returns a script that runs `sg_persist` on one path of the spare LUN. The first tries may only fetch news.
fn on_spare(arguments: &str) -> String {
    let path = format!("/dev/$(ls /sys/block/$(basename $(realpath {SPARE_LUN}))/slaves | head -n 1)");
    format!("for _ in 1 2 3; do sg_persist -n {arguments} {path} && break; done")
}

#[track_caller]
fn assert_refuses(lab: &VmLab, device: &str, words: &str) -> String {
    let before = lab.checksum_of_luns();
    let refusal = lab.try_ctl(&format!("{ADD_SPARE} {device}")).expect_err("it is refused");
    assert_says(&refusal, words);
    before.assert_unchanged(lab);
    assert!(!lab.ctl("storage list").contains("spare"));
    refusal
}

fn unsafe_luns_are_refused_and_left_as_they_are(lab: &VmLab) {
    let (node, forced) = (lab.node("node-1"), format!("{SPARE_LUN} --format"));
    assert_refuses(lab, "/dev/disk/by-id/none", "fewer than two that are up have");
    assert_refuses(lab, &format!("{LUN} --format"), "that LUN is storage own already");
    assert_refuses(lab, &format!("{forced} --array-aborts-writes on"), "Linux's own target");
    assert_says(&lab.try_ctl("storage set own --array-aborts-writes on").expect_err("it is LIO"), "Linux's own target");
    assert_refuses(lab, "/dev/vdb", "has no SCSI persistent reservations");

    node.run(&format!("mkfs.ext4 -q -E lazy_itable_init=0 {SPARE_LUN}; mount -o ro {SPARE_LUN} /mnt"));
    assert_refuses(lab, &forced, "something on this node uses it");
    node.run("umount /mnt");
    assert_refuses(lab, SPARE_LUN, "it holds data of type ext4");

    node.run(&on_spare("--out --register-ignore --param-sark=1"));
    assert_refuses(lab, &forced, "has registered key 0x1");
    node.run(&on_spare("--out --clear --param-rk=1"));

    lab.server.run(&format!("echo 0 >{SPARE_IN_LIO}/attrib/emulate_pr"));
    assert_refuses(lab, &forced, "has no SCSI persistent reservations");
    lab.server.run(&format!("echo 1 >{SPARE_IN_LIO}/attrib/emulate_pr"));

    // LIO refuses a key that is to last, if it cannot store it.
    lab.server.run("mv /var/target/pr /var/target/away");
    assert_refuses(lab, &forced, "APTPL");
    lab.server.run("mv /var/target/away /var/target/pr");

    node.run(
        "sed -i.plain 's/^defaults {/&\\n reservation_key 0x7/' /etc/multipath.conf; multipathd reconfigure; sleep 3",
    );
    assert_refuses(lab, &forced, "multipathd has a reservation_key");
    node.run("mv /etc/multipath.conf.plain /etc/multipath.conf; multipathd reconfigure all; sleep 3");

    node.run(
        "modprobe -a nvmet nvme_loop; mount -t configfs config /sys/kernel/config; cd /sys/kernel/config/nvmet
        truncate -s 4G /srv/nvme; mkdir -p subsystems/lab/namespaces/1 ports/1; echo 1 >subsystems/lab/attr_allow_any_host
        echo -n /srv/nvme >subsystems/lab/namespaces/1/device_path; echo 1 >subsystems/lab/namespaces/1/enable
        echo loop >ports/1/addr_trtype; ln -s $PWD/subsystems/lab ports/1/subsystems/
        echo transport=loop,nqn=lab >/dev/nvme-fabrics; until [ -e /dev/nvme0n1 ]; do sleep 1; done",
    );
    assert_refuses(lab, "/dev/nvme0n1", "is an NVMe device");

    assert_says(&lab.ctl(&format!("{ADD_SPARE} {forced}")), "2 of 2 up");
    let formatted = lab.checksum_of_luns();
    assert_says(&lab.try_ctl(&format!("{ADD_SPARE} {forced}")).expect_err("it exists"), "exists already");
    formatted.assert_unchanged(lab);
    assert_says(&node.run(&format!("blkid -p {SPARE_LUN}")), "PTTYPE=\"gpt\"");
    lab.ctl("storage remove spare");
    within(PATIENCE, "the keys are gone", || {
        node.run(&on_spare("--in --read-keys")).contains("NO registered reservation keys").then_some(())
    });

    // Its header outlasts another use. udev may have mapped its partition, which keeps the device busy.
    node.run(&format!("udevadm settle; kpartx -d $(realpath {SPARE_LUN}); mkswap -f {SPARE_LUN} 2>&1"));
    assert_refuses(lab, SPARE_LUN, "it holds data of type swap");
}

fn equal_initiator_names_are_refused(lab: &VmLab) {
    lab.ctl("template remove records");
    lab.ctl("storage remove own");
    // On one path the two would keep ending each other's session, so each takes another.
    for (node, path) in NODES.into_iter().zip(PATHS) {
        lab.node(node).run(
            "while dmsetup ls | grep -q quorate-; do sleep 1; done; iscsiadm -m node --logout; pkill iscsid; sleep 2
            echo InitiatorName=iqn.2000-01.test:1 >/etc/iscsi/initiatorname.iscsi; iscsid",
        );
        lab.on_session(node, path, "--login");
        lab.await_paths(node, 1);
    }
    let refusal = assert_refuses(lab, SPARE_LUN, "have the same initiator name, iqn.2000-01.test:1");
    NODES.iter().for_each(|node| assert_says(&refusal, node));
}

fn lost_path_and_reboot_of_the_array_restart_nothing(lab: &VmLab) {
    for (name, node) in ["one", "two"].into_iter().zip(NODES) {
        lab.run_writer(name, OWN, &format!("--preferred-owner {node}"));
    }
    let await_paths = || NODES.iter().for_each(|node| lab.await_paths(node, 2));
    for path in PATHS {
        let cut = Instant::now();
        lab.node("node-1").cut(&[path]);
        await_alarm(lab, "node-1 has 1 of 2 paths to storage own");
        println!("without {path:?}, writes paused for {:.1?}", stall(lab, "one", cut));
        lab.restart_agent("node-1");
        lab.node("node-1").heal(&[path]);
        await_paths();
    }
    for _ in 0..2 {
        let cut = Instant::now();
        lab.restart_server();
        println!("in a reboot of the array, writes paused for {:.1?}", stall(lab, "one", cut));
        await_paths();
        NODES.iter().for_each(|node| lab.await_node(node));
    }
    within(PATIENCE, "the alarms have ended", || (!lab.ctl("alarms").contains("storage")).then_some(()));
    assert_eq!(["one", "two"].map(|name| lab.records.more(name, 5).epoch), [1, 1]);
    assert_eq!(lab.events("san-key-revoked"), NO_FAULTS);
    assert_eq!(["one", "two"].map(|name| lab.faults_of_volume(name)).concat(), NO_FAULTS);
}

fn path_that_is_down_at_the_registration_joins_without_a_restart(lab: &VmLab) {
    let (node, old_key) = (lab.node("node-1"), lab.await_key(OWN, "node-1", |_| true));
    node.cut(&[PATHS[1]]);
    lab.await_paths("node-1", 1);
    node.run("quorate-agent leave");
    lab.start_agent("node-1");
    lab.await_key(OWN, "node-1", |key| key != old_key);
    lab.await_node("node-1");
    lab.run_writer("late-path", OWN, "--preferred-owner node-1");

    // The path gets its key, but multipathd misses the first order to use it again.
    node.run(
        r#"cp /usr/sbin/multipathd /usr/sbin/multipathd.real; touch /run/deaf
        printf '#!/bin/sh\n[ "$1" != reinstate ] || ! rm /run/deaf || exit 1\nexec multipathd.real "$@" 2>&1\n' >/deaf
        chmod +x /deaf; mv /deaf /usr/sbin/multipathd"#,
    );
    node.heal(&[PATHS[1]]);
    lab.await_paths("node-1", 2);
    node.run("[ ! -e /run/deaf ]; mv /usr/sbin/multipathd.real /usr/sbin/multipathd");
    node.cut(&[PATHS[0]]);
    lab.await_paths("node-1", 1);
    assert_eq!(lab.records.more("late-path", 10).epoch, 1);
    node.heal(&[PATHS[0]]);
    lab.await_paths("node-1", 2);

    // multipathd may use a new session before it is registered. That restarts the container, and loses nothing.
    lab.on_session("node-1", PATHS[1], "--logout");
    lab.on_session("node-1", PATHS[1], "--login");
    lab.await_paths("node-1", 2);
    hold(5);
    println!("after a new login it is in epoch {}", lab.records.more("late-path", 10).epoch);
    assert_eq!(lab.faults_of_volume("late-path"), NO_FAULTS);
}

fn start_waits_for_a_path(lab: &VmLab) {
    lab.run_writer("patient", OWN, "--possible-owner node-1");
    lab.ctl("container stop patient --wait");
    let set_paths = |state: &str| lab.node("node-1").run(&format!("echo {state} | tee /sys/block/sd*/device/state"));
    set_paths("offline");
    lab.ctl("container start patient --no-wait");
    hold(8);
    set_paths("running");
    lab.records.more("patient", 3);
    let closed = lab.events("container-closed").concat();
    assert!(!closed.contains("could not start"), "{closed}");
}

fn full_lun_refuses_early_and_grows(lab: &VmLab) {
    lab.run_records("big", OWN, "--disk 20GiB");
    inside(lab, "big", "echo secret >/etc/secret; echo secret >/data/secret");
    let run = |name: &str, size: &str| {
        lab.try_ctl(&format!("container run {name} --storage own --template records --memory 64MiB --disk {size}"))
    };
    assert_says(&run("more", "3GiB").expect_err("two extents are left"), "has 2 GiB left; grow its LUN");
    lab.run_writer("last", OWN, "--disk 2GiB");
    await_alarm(lab, "the LUN of storage own is full");
    assert_says(&lab.try_ctl("container snapshot big first").expect_err("no room"), "has 0 GiB left");
    let keeps = "container run kept --storage own --template records --on-quorum-loss keep";
    assert_says(&lab.try_ctl("disk add shared --storage own --size 64MiB").expect_err("no disks"), "a LUN of its own");

    lab.server.run(
        "export DM_DISABLE_UDEV=1; echo 32 >/var/target/size
        dmsetup load lun0 --table \"0 $((32 * 2097152)) linear /dev/vdd 0\"; dmsetup resume --nolockfs lun0",
    );
    for node in NODES {
        assert!(run("more", "3GiB").is_err(), "{node} has yet to see the new size");
        let resize = format!("multipathd resize map $(dmsetup info -c --noheadings -o name {LUN})");
        lab.node(node).run(&format!("iscsiadm -m session --rescan; {resize}"));
        hold(3);
    }
    within(PATIENCE, "the alarm has ended", || (!lab.ctl("alarms").contains("storage-")).then_some(()));
    assert_says(&lab.try_ctl(&format!("{keeps} --disk 1GiB")).expect_err("not beside others"), "a LUN of their own");
    // The snapshot of 20 GiB with few files takes one extent.
    lab.ctl("container snapshot big first");
    lab.ctl("container set last --disk 4GiB");
    within(PATIENCE, "it has grown across the extents of big", || {
        let blocks: u64 = inside(lab, "last", "/bin/busybox stat -f -c%a /data").trim().parse().ok()?;
        (blocks * 4096 > 3 << 30).then_some(())
    });
    assert_says(&lab.ctl("storage show own"), "(big): 21 GiB");
    assert_eq!(lab.faults_of_volume("last"), NO_FAULTS);

    // This array does not discard, so the next volume finds all blocks of the last one.
    lab.server.run("echo 0 >/sys/kernel/config/target/core/iblock_0/lun0/attrib/emulate_tpu");
    lab.ctl("container delete big --wait");
    lab.ctl("storage discard own --all");
    lab.run_records("heir", OWN, "--disk 20GiB");
    let files = format!("find $(dirname $(dirname {})) -name 'secret*'", lab.data_of("heir"));
    assert_eq!(lab.node(lab.node_of("heir")).run(&files), "");
    assert_eq!(lab.faults_of_volume("heir"), NO_FAULTS);
}

#[test]
#[ignore = "tests/group san-faults"]
fn san_outlasts_faults_of_its_paths() {
    let stories = stories![
        lost_path_and_reboot_of_the_array_restart_nothing,
        start_waits_for_a_path,
        path_that_is_down_at_the_registration_joins_without_a_restart,
    ];
    tell(&Options { storages: Storages::San, ..Options::default() }, stories);
}

#[test]
#[ignore = "tests/group san-faults"]
fn san_refuses_unsafe_luns() {
    let stories = stories![unsafe_luns_are_refused_and_left_as_they_are, equal_initiator_names_are_refused];
    tell(&Options { storages: Storages::San, ..Options::relaxed() }, stories);
}

#[test]
#[ignore = "tests/group san-features"]
fn san_fills_up_and_grows() {
    with_lab(&Options { storages: Storages::San, ..Options::relaxed() }, full_lun_refuses_early_and_grows);
}

#[test]
#[ignore = "tests/group san-features"]
fn san_loses_nothing_in_a_power_cut_a_partition_and_a_live_move() {
    with_own(Storages::San, loses_nothing);
}
