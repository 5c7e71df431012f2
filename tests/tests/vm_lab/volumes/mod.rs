//! The kinds mirror and rbd: the short run of each, and in the modules everything else.

mod features;
mod mirror_failures;

use tests::vm_lab::volumes::OWN;
use tests::vm_lab::{PATIENCE, Storages, failover, within};

use super::*;

fn with_own(storages: Storages, story: impl FnOnce(&VmLab)) {
    with_lab(&Options { storages, ..Options::default() }, story);
}

/// The short run: a power cut, a node that is cut off and returns, an outage of the network, a live move, and an import.
fn loses_nothing(lab: &VmLab) {
    assert_says(&lab.ctl(&format!("storage show {OWN}")), "late writes to images are refused");
    lab.run_writer("web", OWN, "");
    lab.await_whole();
    println!("failover on {:?}: {:.1?}", lab.storages, failover::time(lab, "web"));
    lab.await_whole();

    let (node, epoch) = (lab.node_of("web"), lab.records.more("web", 5).epoch);
    lab.node(node).cut(&BOTH);
    lab.records.first("web", |ack| ack.epoch > epoch);
    lab.records.more("web", 5);
    lab.node(node).heal(&BOTH);
    lab.await_node(node);
    lab.await_whole();
    within(PATIENCE, "the old node has cleared its mount away", || {
        lab.node(node).run("ls /run/quorate/agent/volumes").is_empty().then_some(())
    });
    assert_eq!(lab.events("node-class-changed"), NO_FAULTS);

    pauses::outage(lab, &["web"], 15);
    if lab.storages == Storages::Mirror {
        lab.await_whole();
    }
    // A node notices at its next check that Ceph answers again.
    NODES.into_iter().for_each(|name| lab.await_node(name));

    let degraded = lab.events("mirror-degraded").len();
    lab.ctl(&format!("container move web --to {node} --live"));
    lab.records.more("web", 5);
    assert_eq!(lab.events("mirror-degraded").len(), degraded, "a planned move keeps both copies");
    assert_says(&lab.ctl("container logs web"), &format!("epoch {} writes", epoch + 1));
    assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);

    site::move_in(lab, OWN, "");
    site::assert_has_its_files(lab);
}

#[test]
#[ignore = "tests/group mirror-features"]
fn mirror_loses_nothing_in_a_power_cut_a_partition_and_a_live_move() {
    with_own(Storages::Mirror, loses_nothing);
}

#[test]
#[ignore = "tests/group ceph-features"]
fn rbd_loses_nothing_in_a_power_cut_a_partition_and_a_live_move() {
    with_own(Storages::Rbd, |lab| {
        loses_nothing(lab);
        let blocked = lab.ceph.as_ref().expect("it has one").run("ceph osd blocklist ls");
        // Agents try their right on an address of the loopback.
        let entries = blocked.lines().filter(|line| !line.starts_with("127."));
        assert_eq!(entries.count(), 2, "one entry for each unclean end: {blocked}");
    });
}
