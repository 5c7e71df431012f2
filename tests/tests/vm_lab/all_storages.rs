//! The lab of CI: a writer on each version of NFS, on a mirror and on Ceph. Each fault hits all five at once.

use std::time::Duration;

use tests::vm_lab::volumes::{CEPH, OWN};
use tests::vm_lab::{PATIENCE, Storages, nfs, storage, within};

use super::*;

/// Those on NFS come first, in the order of [`nfs::VERSIONS`].
const WRITERS: [&str; 5] = ["on-nfs-3", "on-nfs-41", "on-nfs-42", "on-mirror", "on-ceph"];
/// Limit from the fencing of a node to a record on NFS. A delegation that the node has left would cost 90 s.
const START_ON_NFS: Duration = Duration::from_secs(30);

/// A name, and the function that causes the fault and waits for the recovery.
const FAULTS: &[Story] = stories![power_cut, partition_that_heals, outage_of_the_network, live_migration];

#[test]
fn no_storage_loses_a_record_in_a_power_cut_a_partition_an_outage_and_a_live_migration() {
    with_lab(&Options { storages: Storages::All, ..Options::relaxed() }, |lab| {
        let storages = nfs::VERSIONS.map(storage).into_iter().chain([OWN, CEPH].map(str::to_owned));
        for (writer, storage) in WRITERS.into_iter().zip(storages) {
            assert_says(&lab.ctl(&format!("storage show {storage}")), "late writes to images are refused");
            lab.run_writer(writer, &storage, "--preferred-owner node-1");
        }
        await_all_on(lab, "node-1");
        assert_eq!(lab.container("on-mirror")["mirror"]["encrypted"], true);
        for (name, fault) in FAULTS {
            let began = Instant::now();
            fault(lab);
            let disorders: Vec<String> = WRITERS.iter().filter_map(|writer| lab.records.disorder(writer)).collect();
            assert_eq!(disorders, NO_FAULTS, "after {name}");
            assert_eq!(lab.events("node-class-changed"), NO_FAULTS, "after {name}");
            println!("{name}: passed in {:.0?}", began.elapsed());
        }
        let on_nfs = WRITERS.iter().zip(nfs::VERSIONS).flat_map(|(writer, version)| lab.faults(writer, version));
        let others = WRITERS[nfs::VERSIONS.len()..].iter().flat_map(|writer| lab.faults_of_volume(writer));
        assert_eq!(on_nfs.chain(others).collect::<Vec<_>>(), NO_FAULTS);
    });
}

fn power_cut(lab: &VmLab) {
    fail_over(lab, || lab.node("node-1").power_off());
    lab.boot("node-1");
    await_all_on(lab, "node-2");
}

/// The node that returns still has writes to send.
fn partition_that_heals(lab: &VmLab) {
    let node = lab.node("node-2");
    fail_over(lab, || node.cut(&BOTH));
    node.heal(&BOTH);
    within(PATIENCE, "node-2 has cleared its mounts away", || {
        node.run("ls /run/quorate/agent/volumes; losetup --list | grep area.img || true").is_empty().then_some(())
    });
    await_all_on(lab, "node-1");
}

fn outage_of_the_network(lab: &VmLab) {
    pauses::outage(lab, &WRITERS, 15);
    await_all_on(lab, "node-1");
}

fn live_migration(lab: &VmLab) {
    let (before, degraded) = (epochs(lab), lab.events("mirror-degraded"));
    WRITERS.iter().for_each(|writer| drop(lab.ctl(&format!("container move {writer} --to node-2 --live"))));
    await_all_on(lab, "node-2");
    assert_eq!(epochs(lab), before, "a writer names the epoch in which its process began");
    assert_eq!(lab.events("mirror-degraded"), degraded, "a planned move keeps both copies");
}

/// Causes `fault`, and waits until every writer has written in a later epoch.
fn fail_over(lab: &VmLab, fault: impl FnOnce()) {
    let (before, fencings) = (epochs(lab), lab.events("node-fenced").len());
    fault();
    let fenced =
        within(PATIENCE, "the node is fenced", || (lab.events("node-fenced").len() > fencings).then(Instant::now));
    let first_record = |(writer, epoch)| lab.records.first(writer, |ack| ack.epoch > epoch).at - fenced;
    let took: Vec<Duration> = WRITERS.into_iter().zip(before).map(first_record).collect();
    println!("{WRITERS:?} wrote {took:.1?} after the fencing");
    assert!(took[..nfs::VERSIONS.len()].iter().all(|took| *took < START_ON_NFS), "too slow: {took:?}");
}

/// Waits for new records, and returns the epoch of each writer.
fn epochs(lab: &VmLab) -> [u64; 5] {
    WRITERS.map(|writer| lab.records.more(writer, 3).epoch)
}

/// Waits until the cluster could survive the next fault, with every writer at work on `node`.
fn await_all_on(lab: &VmLab, node: &str) {
    NODES.iter().for_each(|node| lab.await_node(node));
    lab.await_whole();
    epochs(lab);
    assert_eq!(WRITERS.map(|writer| lab.node_of(writer)), [node; 5]);
}
