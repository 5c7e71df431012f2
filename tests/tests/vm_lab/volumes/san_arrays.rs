//! LIO plays other arrays: one with a standby controller, and one that an admin trusts to abort writes.

use tests::vm_lab::san::SPARE_LUN;

use super::*;

const GROUPS: &str = "/sys/kernel/config/target/core/iblock_0/lun1/alua";
/// States of a group of ports.
const ACTIVE: u8 = 0;
const STANDBY: u8 = 2;

fn standby_paths_are_accepted_and_take_over(lab: &VmLab) {
    lab.server.run(&format!(
        "cd {GROUPS}; mkdir second; echo 2 >second/tg_pt_gp_id; echo 1 | tee */alua_access_type
        echo second | tee /sys/kernel/config/target/iscsi/*/tpgt_2/lun/lun_1/alua_tg_pt_gp
        echo {STANDBY} >second/alua_access_state"
    ));
    for node in NODES {
        // The kernel and multipathd ask for the array's groups only when they find a LUN.
        lab.node(node).run(&format!(
            "echo 1 | tee /sys/class/scsi_device/*:1/device/delete
            while multipath -l | grep -q bbbb; do sleep 1; done
            iscsiadm -m session --rescan
            until [ $(multipath -ll | grep -c ':1 .* active ') = 2 ] && [ -e {SPARE_LUN} ]; do sleep 1; done
            grep -q standby /sys/block/sd*/device/access_state"
        ));
    }
    copy_templates(lab, "spare");
    assert_says(&lab.ctl(&format!("storage add spare --size 128MiB --device {SPARE_LUN}")), "2 of 2 up");
    lab.run_writer("alua", "spare", "");

    let switched = Instant::now();
    lab.server.run(&format!(
        "cd {GROUPS}; echo {ACTIVE} >second/alua_access_state; echo {STANDBY} >default_tg_pt_gp/alua_access_state"
    ));
    println!("in a change of the controller, writes paused for {:.1?}", stall(lab, "alua", switched));
    assert_eq!((lab.records.more("alua", 10).epoch, lab.records.disorder("alua")), (1, None));
    assert_eq!(lab.events("san-key-revoked"), NO_FAULTS);
}

fn only_a_trusted_array_spares_the_wait(lab: &VmLab) {
    assert_says(&lab.ctl(&format!("storage show {OWN}")), "--array-aborts-writes on");
    lab.run_writer("web", OWN, "");
    lab.ctl(&format!("container move web --to {} --restart", other(lab.node_of("web"))));
    assert_eq!(lab.events("san-key-revoked"), NO_FAULTS, "a clean move has nothing to wait for");

    for (setting, proof) in [("off", "absent for 60 s"), ("on", "has preempted it")] {
        lab.ctl(&format!("storage set {OWN} --array-aborts-writes {setting}"));
        println!("failover with --array-aborts-writes {setting}: {:.1?}", failover::time(lab, "web"));
        assert_says(&lab.events("san-key-gone").pop().expect("a key is gone"), proof);
    }
    assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);
}

#[test]
#[ignore = "tests/group san-features"]
fn san_works_on_other_arrays() {
    let stories = stories![only_a_trusted_array_spares_the_wait, standby_paths_are_accepted_and_take_over];
    tell(&Options { storages: Storages::San, has_other_array: true, ..Options::default() }, stories);
}
