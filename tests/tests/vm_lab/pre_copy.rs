//! Live migrations that copy memory while the container runs. That needs the soft-dirty marks of Debian's kernel.

use std::time::Duration;

use tests::vm_lab::storage;

use super::*;

/// Moves a program with that much memory live, and returns its longest silence. With `aio` nothing is copied ahead.
fn pause_of(lab: &VmLab, name: &str, mib: usize, aio: &str) -> Duration {
    let spec = format!("--template records --network lan --stop-grace 1s --memory {}MiB", mib + 128);
    lab.ctl(&format!("container run {name} --storage {} {spec} -- /bin/memory {name} {mib} {aio}", storage("4.2")));
    lab.records.more(name, 50);
    let moved = lab.ctl(&format!("container move {name} --live"));
    println!("{moved}");
    // Each step checks 8 MiB.
    lab.records.more(name, mib / 8 + 2);
    let acks = lab.records.acks(name);
    assert!(acks.is_sorted_by_key(|ack| ack.number), "it was started again");
    let rounds = lab.node(other(lab.node_of(name))).run("grep pre-copied /var/log/agent || true; : >/var/log/agent");
    println!("{rounds}");
    assert_eq!(rounds.contains("sizes=[") && !rounds.contains("sizes=[]"), aio.is_empty());
    lab.ctl(&format!("container stop {name} --wait"));
    acks.windows(2).map(|pair| pair[1].at - pair[0].at).max().expect("it has taken steps")
}

pub fn memory_that_was_copied_ahead_arrives_whole(lab: &VmLab) {
    println!("pause with 96 MiB: {:.1?}", pause_of(lab, "ahead", 96, ""));
}

#[test]
#[ignore = "tests/group pre-copy"]
fn pause_with_a_gibibyte_is_a_quarter() {
    with_lab(&Options { more_memory_mib: 6144, ..Options::default() }, |lab| {
        // The root disks are too small for all rounds.
        for node in ["node-1", "node-2"] {
            lab.node(node).run("mount -m -t tmpfs -o size=6g moves /var/lib/quorate/agent/moves");
        }
        lab.ctl("cluster settings --pause-max 5m");
        let (ahead, plain) = (pause_of(lab, "ahead", 1024, ""), pause_of(lab, "plain", 1024, "aio"));
        println!("pause with 1 GiB: {ahead:.1?} with copies ahead, {plain:.1?} without");
        assert!(ahead * 4 <= plain, "too slow: {ahead:?} with copies ahead, {plain:?} without");
    });
}
