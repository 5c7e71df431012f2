//! The fence of a SAN. In each trial node-1 writes, node-2 takes the container over, and node-1 returns. A checksum of
//! the LUN shows late writes, which e2fsck would miss. The last trial has no fence, and must show them.

use tests::vm_lab::hold;
use tests::vm_lab::san::{Checksums, LUN, PATHS};

use super::*;

const AGENT: &str = "-f '^quorate-agent run'";
/// The state of the storage's LUN in the array.
const RESERVATIONS: &str = "/sys/kernel/config/target/core/iblock_0/lun0/pr";

/// A container that has failed over from node-1, and is stopped.
struct Takeover<'a> {
    lab: &'a VmLab,
    name: &'a str,
    old_key: String,
    checksum: Checksums,
}

impl<'a> Takeover<'a> {
    /// Starts a writer on node-1, and causes `fault`.
    fn after(lab: &'a VmLab, name: &'a str, options: &str, fault: impl FnOnce(&Vm)) -> Takeover<'a> {
        NODES.iter().for_each(|node| lab.await_paths(node, 2));
        lab.run_writer(name, OWN, &format!("--preferred-owner node-1 {options}"));
        bring_to_first_node(lab, name);
        let (old_key, epoch) = (lab.await_key(OWN, "node-1", |_| true), lab.records.more(name, 10).epoch);
        fault(lab.node("node-1"));
        lab.records.first(name, |ack| ack.epoch > epoch);
        lab.records.more(name, 10);
        lab.ctl(&format!("container stop {name} --wait"));
        // The stop changes its definition on the LUN.
        hold(8);
        Takeover { lab, name, old_key, checksum: lab.checksum_of_luns() }
    }

    /// Gives node-1 its paths back, and time to send what it has queued.
    fn return_paths(&self) {
        self.lab.node("node-1").heal(&PATHS);
        // multipathd can take two checks, 20 s apart, to use them again.
        self.lab.await_paths("node-1", 2);
        hold(5);
    }

    fn return_heartbeats(&self) {
        self.lab.node("node-1").run(&format!("pkill -CONT {AGENT}"));
        self.lab.node("node-1").heal(&[Network::Heartbeats]);
        self.lab.await_key(OWN, "node-1", |key| key != self.old_key);
        self.lab.await_node("node-1");
    }

    /// Checks that nothing has landed, that every record is there, and that node-1 works again.
    #[track_caller]
    fn judge(self) {
        let Takeover { lab, name, .. } = self;
        within(PATIENCE, "node-1 has cleared its mount and its old gate away", || {
            let left = lab.node("node-1").run("ls /run/quorate/agent/volumes; dmsetup ls | grep quorate-");
            (left.lines().count() == 1).then_some(())
        });
        self.checksum.assert_unchanged(lab);
        lab.ctl(&format!("container start {name} --wait"));
        bring_to_first_node(lab, name);
        lab.records.more(name, 5);
        assert_eq!(lab.faults_of_volume(name), NO_FAULTS);
    }
}

/// A running agent would shut its gate, and leave the array nothing to refuse.
fn cut_off_without_agent(node: &Vm) {
    node.run(&format!("pkill -STOP {AGENT}"));
    node.cut(&BOTH);
}

/// Waits until the array has no registration with `key`.
fn await_preempt(lab: &VmLab, key: &str) {
    lab.server.run(&format!("while grep -q {key} {RESERVATIONS}/res_pr_registered_i_pts; do sleep 0.1; done"));
}

/// The planner may pass over a node that has just failed several times.
fn bring_to_first_node(lab: &VmLab, container: &str) {
    if lab.node_of(container) != "node-1" {
        lab.ctl(&format!("container move {container} --to node-1 --restart"));
    }
}

/// Keeps writing to the container's volume from outside, where no guard stops it.
fn write_beside(lab: &VmLab, container: &str) {
    let write = "while [ ! -e /run/enough ]; do dd if=/dev/urandom of=beside bs=4k count=1 oflag=direct conv=notrunc || sleep 0.1; done";
    let folder = lab.data_of(container);
    lab.node("node-1").run(&format!("rm -f /run/enough; (cd {folder}; set +e; {write}) >/dev/null 2>&1 &"));
}

fn stop_writing_beside(lab: &VmLab) {
    lab.node("node-1").run("touch /run/enough");
}

pub fn node_is_cut_off(lab: &VmLab) {
    let takeover = Takeover::after(lab, "cut-off", "", cut_off_without_agent);
    assert_says(&lab.events("san-key-gone").concat(), "it has been absent for 60 s");
    takeover.return_paths();
    takeover.return_heartbeats();
    takeover.judge();
}

/// Its old mount lasts until it has a new key, and only then sends its dirty pages.
fn paused_node_gets_a_new_key_before_it_unmounts(lab: &VmLab) {
    let takeover = Takeover::after(lab, "paused", "--on-quorum-loss pause", |node| {
        let dirty =
            "exec 3>dirty; while [ ! -e /run/enough ]; do echo $RANDOM >&3; sleep 1; done; sync -f .; sync dirty";
        node.run(&format!("rm -f /run/enough; (cd {}; set +e; {dirty}) >/dev/null 2>&1 &", lab.data_of("paused")));
        node.cut(&[Network::Heartbeats]);
    });
    takeover.return_heartbeats();
    stop_writing_beside(lab);
    takeover.judge();
}

/// It also logs in on a further path, which must not bring its key back.
fn node_is_preempted_while_it_writes_and_adds_a_path(lab: &VmLab) {
    let takeover = Takeover::after(lab, "writing", "", |node| {
        lab.on_session("node-1", PATHS[1], "--logout");
        write_beside(lab, "writing");
        node.cut(&[Network::Heartbeats]);
    });
    lab.on_session("node-1", PATHS[1], "--login");
    lab.await_paths("node-1", 2);
    takeover.return_heartbeats();
    hold(3);
    stop_writing_beside(lab);
    takeover.judge();
}

fn new_holder_leaves_before_the_old_one_returns(lab: &VmLab) {
    let takeover = Takeover::after(lab, "left", "", cut_off_without_agent);
    lab.node("node-2").run("quorate-agent leave; iscsiadm -m node --logout");
    lab.node("node-2").power_off();
    takeover.return_paths();
    takeover.return_heartbeats();
    takeover.judge();
    lab.boot("node-2");
}

/// multipathd still holds the paths for dead when the node gets its new key.
fn node_starts_a_container_as_soon_as_it_returns(lab: &VmLab) {
    let takeover = Takeover::after(lab, "prompt", "", |node| {
        // Its checks are rarest after a quiet time. Reinstating a path starts one, which the cut leaves without an answer.
        node.run("while multipathd show paths raw format %C | grep -qv /20; do sleep 1; done");
        node.cut(&BOTH);
        node.run("for path in /sys/block/sd*; do multipathd reinstate path ${path##*/}; done");
    });
    lab.node("node-1").heal(&PATHS);
    lab.node("node-1").run("until ! grep -qv running /sys/block/sd*/device/state; do sleep 0.2; done");
    takeover.return_heartbeats();
    takeover.judge();
    let closed = lab.events("container-closed").concat();
    assert!(!closed.contains("could not start"), "{closed}");
}

fn array_reboots_with_its_keys(lab: &VmLab) {
    let takeover = Takeover::after(lab, "rebooted", "", cut_off_without_agent);
    lab.restart_server();
    lab.await_paths("node-2", 2);
    takeover.return_paths();
    takeover.return_heartbeats();
    lab.await_node("node-2");
    takeover.judge();
    assert_eq!(lab.events("san-reservation-lost"), NO_FAULTS);
}

/// node-1 has kept its heartbeats, so it knows that its key is revoked, and has shut its gate.
fn array_forgets_its_keys(lab: &VmLab) {
    let takeover = Takeover::after(lab, "forgotten", "", |node| node.cut(&PATHS));
    assert_says(&lab.events("san-key-revoked").concat(), "node-1 has lost the storage");
    within(PATIENCE, "node-1 has shut its gate", || {
        (!lab.node("node-1").run("dmsetup table | grep 'gate.*linear' || true").contains("gate")).then_some(())
    });
    // node-2 must not reserve the LUN anew before node-1 has had its chance.
    lab.node("node-2").cut(&PATHS);
    lab.server.run("rm /var/target/pr/*; sync");
    lab.restart_server();
    takeover.return_paths();
    lab.node("node-2").heal(&PATHS);
    takeover.return_heartbeats();
    within(PATIENCE, "node-2 replaces its key", || {
        lab.events("san-key-revoked").concat().contains("the key of node-2").then_some(())
    });
    lab.await_node("node-2");
    takeover.judge();
}

fn lost_reservation_is_an_alarm_and_loses_no_record(lab: &VmLab) {
    lab.run_writer("released", OWN, "");
    let epoch = lab.records.more("released", 5).epoch;
    clear_reservation(lab, "node-2");
    await_alarm(lab, "has lost its reservation");
    within(PATIENCE, "the wait explains itself", || {
        lab.ctl("container why released").contains("60 s to pass").then_some(())
    });
    lab.records.first("released", |ack| ack.epoch > epoch);
    assert_eq!(lab.faults_of_volume("released"), NO_FAULTS);
}

/// Removes all keys, and with them the reservation.
fn clear_reservation(lab: &VmLab, node: &str) {
    let key = lab.await_key(OWN, node, |_| true);
    let path = format!("/dev/$(ls /sys/block/$(basename $(realpath {LUN}))/slaves | head -n 1)");
    lab.node(node)
        .run(&format!("for _ in 1 2 3; do sg_persist -n --out --clear --param-rk={key} {path} && break; done"));
}

/// The preempt cannot end while the array's disk holds a write of node-1.
fn write_is_stalled_inside_the_array(lab: &VmLab) {
    let holder = || {
        let volumes = lab.json(&format!("storage show {OWN}"))["storage"]["lun"]["volumes"].take();
        volumes.as_array().and_then(|all| all.iter().find(|it| it["name"] == "stalled").map(|it| it["holder"].clone()))
    };
    let takeover = Takeover::after(lab, "stalled", "", |node| {
        lab.server.run("DM_DISABLE_UDEV=1 dmsetup suspend --nolockfs lun0");
        hold(1);
        node.cut(&BOTH);
        within(PATIENCE, "its key is revoked", || lab.events("san-key-revoked").pop());
        let before = lab.checksum_of_luns();
        hold(12);
        assert_eq!(holder(), Some("node-1".into()), "its write is still to come");
        lab.server.run("DM_DISABLE_UDEV=1 dmsetup resume lun0");
        within(PATIENCE, "that write lands", || (lab.checksum_of_luns() != before).then_some(()));
    });
    println!("{:?}", lab.events("san-key-gone"));
    takeover.return_paths();
    takeover.return_heartbeats();
    takeover.judge();
}

/// One block of the LUN gets a slow way and a fast one, so that a later write can overtake one that hangs. LIO confirms
/// the preempt of a node without the reservation at once.
fn stuck_write_lands_before_the_successor_starts(lab: &VmLab) {
    let holds_reservation = lab.server.run(&format!("cat {RESERVATIONS}/res_holder")).contains("test:2");
    let victim = NODES[usize::from(holds_reservation)];
    let (node, key) = (lab.node(victim), lab.await_key(OWN, victim, |_| true));
    lab.run_records("stuck", OWN, &format!("--preferred-owner {victim} -- /bin/busybox sleep 9999"));
    assert_eq!(lab.node_of("stuck"), victim);
    let (file, put) = (format!("{}/block", lab.data_of("stuck")), "dd bs=4k conv=sync,notrunc,fsync status=none");
    let sector = node.run(&format!(
        r#"echo FIRST | {put} of={file}; set -- $(dmsetup table | grep "^quorate-san.{OWN}.$(basename $(dirname {file}))\.")
        echo $(($6 + 8 * $(filefrag -e {file} | awk -F'[ .:]+' '$2 == "0" {{ print $5 }}')))"#
    ));
    let array = |script: &str| lab.server.run(&format!("export DM_DISABLE_UDEV=1; at={}\n{script}", sector.trim()));
    array(
        r#"modprobe dm-switch; all=$(blockdev --getsz /dev/mapper/lun0)
        dd if=/dev/vdd skip=$at count=1 iflag=direct status=none | grep -qa FIRST
        dmsetup create slow --table "0 8 linear /dev/vdd $at"
        echo write through >/sys/block/dm-$(dmsetup info -co minor --noheadings slow | xargs)/queue/write_cache
        dmsetup create way --table "0 8 switch 2 8 0 /dev/vdd $at /dev/mapper/slow 0"
        printf '%s\n' "0 $at linear /dev/vdd 0" "$at 8 linear /dev/mapper/way 0" \
            "$((at + 8)) $((all - at - 8)) linear /dev/vdd $((at + 8))" | dmsetup load lun0
        dmsetup resume lun0; dmsetup suspend --nolockfs slow; dmsetup message way 0 set_region_mappings 0:1"#,
    );
    node.run(&format!("(echo OLD | {put} of={file}) >/dev/null 2>&1 &"));
    array(
        "until grep -q '[1-9]$' /sys/block/dm-$(dmsetup info -co minor --noheadings way | xargs)/inflight; do sleep 0.2; done
        dmsetup message way 0 set_region_mappings 0:0",
    );
    node.cut(&BOTH);
    await_preempt(lab, &key);

    hold(30);
    let write_anew = || {
        let script = format!("echo NEW | /bin/busybox {put} of=/data/block");
        lab.try_words(&["container", "exec", "stuck", "--", "/bin/sh", "-c", &script]).ok()
    };
    let why = lab.ctl("container why stuck");
    let early = why.contains("is running on").then(write_anew).flatten();
    array("dmsetup resume slow");
    early.unwrap_or_else(|| within(PATIENCE, "the successor writes", write_anew));
    hold(2);
    let block = inside(lab, "stuck", "/bin/busybox dd if=/data/block bs=4k iflag=direct status=none");
    assert_eq!(block.trim_end_matches('\0'), "NEW\n");
    assert_says(&why, "60 s to pass");
    node.heal(&BOTH);
    lab.await_key(OWN, victim, |new| new != key);
}

/// Without `chattr +S`, which the guide asks for, the array comes back with an older or an empty file of keys.
fn array_loses_power_right_after_the_preempt(lab: &VmLab) {
    lab.server.run("chattr -R -S /var/target/pr; sync");
    let takeover = Takeover::after(lab, "unsynced", "", |node| {
        let key = lab.await_key(OWN, "node-1", |_| true);
        node.cut(&BOTH);
        await_preempt(lab, &key);
        hold(1);
        lab.restart_server();
        println!("{key} was preempted; saved: {}", lab.server.run("grep -a sa_res_key /var/target/pr/*aaa | xargs"));
    });
    takeover.return_paths();
    takeover.checksum.assert_unchanged(lab);
    takeover.return_heartbeats();
    lab.await_node("node-2");
    takeover.judge();
}

/// Without the ACLs that the guide asks for, a saved key returns only when its own node logs in. So nobody can preempt
/// it.
fn array_hides_the_key_of_a_node_that_is_cut_off(lab: &VmLab) {
    let takeover = Takeover::after(lab, "hidden", "", |node| {
        lab.server.run("touch /var/target/without-acls; sync");
        lab.server.power_off();
        node.cut(&BOTH);
        lab.restart_server();
    });
    takeover.return_paths();
    takeover.checksum.assert_unchanged(lab);
    takeover.return_heartbeats();
    lab.await_node("node-2");
    takeover.judge();
}

/// Without the reservation, the trials above must fail. No agent may reserve it anew meanwhile.
fn unfenced_node_writes_late(lab: &VmLab) {
    let takeover = Takeover::after(lab, "unfenced", "", cut_off_without_agent);
    NODES.iter().for_each(|node| drop(lab.node(node).run(&format!("pkill -STOP {AGENT}"))));
    clear_reservation(lab, "node-2");
    takeover.return_paths();
    assert!(lab.checksum_of_luns() != takeover.checksum, "the trials cannot see late writes");
}

#[test]
fn san_takes_no_late_write_of_a_node_that_is_cut_off() {
    with_own(Storages::San, node_is_cut_off);
}

#[test]
#[ignore = "tests/group san-fence"]
fn san_takes_no_late_write_of_a_node_that_returns() {
    let stories = stories![
        node_starts_a_container_as_soon_as_it_returns,
        paused_node_gets_a_new_key_before_it_unmounts,
        node_is_preempted_while_it_writes_and_adds_a_path,
        new_holder_leaves_before_the_old_one_returns,
        unfenced_node_writes_late,
    ];
    tell(&Options { storages: Storages::San, ..Options::default() }, stories);
}

#[test]
#[ignore = "tests/group san-fence"]
fn san_takes_no_late_write_when_its_array_fails() {
    let stories = stories![
        array_reboots_with_its_keys,
        array_forgets_its_keys,
        lost_reservation_is_an_alarm_and_loses_no_record,
        write_is_stalled_inside_the_array,
    ];
    tell(&Options { storages: Storages::San, ..Options::default() }, stories);
}

#[test]
#[ignore = "tests/group san-fence"]
fn san_takes_no_late_write_on_an_array_that_breaks_its_word() {
    let stories = stories![
        stuck_write_lands_before_the_successor_starts,
        array_loses_power_right_after_the_preempt,
        array_hides_the_key_of_a_node_that_is_cut_off,
    ];
    tell(&Options { storages: Storages::San, ..Options::relaxed() }, stories);
}
