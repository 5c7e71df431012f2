//! A dead node returns no delegation, and the server waits 90 s for it. No failover may depend on that.

use std::time::Duration;

use tests::vm_lab::{PATIENCE, failover, nfs, storage, within};

use super::*;

pub fn delegations_of_the_server_do_not_slow_a_failover(lab: &VmLab) {
    lab.run_writer("timed", &storage("4.2"), "");
    // Copies open the image in the plain way.
    for words in ["stop timed --wait", "snapshot timed first", "restore timed first", "start timed --wait"] {
        lab.ctl(&format!("container {words}"));
    }
    let first = failover::time(lab, "timed");
    assert!(!nfs::delegations(&lab.server).is_empty(), "this server gives out delegations");
    nfs::allow_delegations(&lab.server, false);
    let without = failover::time(lab, "timed");
    nfs::allow_delegations(&lab.server, true);
    // The first failover of a lab is slower, so only the next two are compared.
    lab.ctl("container restart timed --wait");
    let (with, limit) = (failover::time(lab, "timed"), without + Duration::from_millis(1_500));
    println!("failover on NFS 4.2: {with:.1?} with delegations, {without:.1?} without; the first {first:.1?}");
    assert_eq!(lab.faults("timed", "4.2"), NO_FAULTS);
    assert!(first < Duration::from_secs(30), "too slow: {first:?}");
    assert!(with < limit, "too slow: {with:?} with delegations, {without:?} without");
}

pub fn start_that_waits_for_a_delegation_says_so(lab: &VmLab) {
    lab.run_writer("held", &storage("4.2"), "");
    // Only the node that has the image open can get a delegation.
    let node = lab.node(lab.node_of("held"));
    let image = lab.image_of("held", "4.2").replace(&format!("{}/4.2", nfs::EXPORT), &nfs::mount_point("4.2"));
    // As a backup program of the operator would.
    within(PATIENCE, "the server gives a delegation of the image", || {
        node.run(&format!("head -c 1 {image} >/dev/null"));
        nfs::delegations(&lab.server).into_iter().find(|delegation| delegation.contains("area.img"))
    });
    node.power_off();
    within(PATIENCE, "why names the wait", || lab.ctl("container why held").contains("delegation").then_some(()));
}
