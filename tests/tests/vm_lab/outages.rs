//! A storage that all nodes lose is waited for. A node that loses it alone gives its containers up.

use std::time::{Duration, Instant};

use tests::vm_lab::{PATIENCE, VmLab, hold, nfs, storage, within};

use super::*;

/// Starts a writer with a probe on each version of NFS, spread over both nodes. Returns their names and versions.
fn run_writers(lab: &VmLab) -> Vec<(String, &'static str)> {
    let run = |(place, version): (usize, &'static str)| {
        let (name, node) = (format!("on-{}", storage(version)), NODES[place % 2]);
        // The probe reads its program from the storage.
        let probe = "--probe exec:/bin/busybox --probe-every 5s --probe-timeout 4s --probe-grace 1s";
        lab.run_writer(&name, &storage(version), &format!("--preferred-owner {node} {probe}"));
        (name, version)
    };
    nfs::VERSIONS.into_iter().enumerate().map(run).collect()
}

pub fn stall_and_restart_of_the_server_restart_nothing(lab: &VmLab) {
    let writers = run_writers(lab);
    let epochs = || writers.iter().map(|(name, _)| lab.records.more(name, 5).epoch).collect::<Vec<_>>();
    let before = epochs();
    let is_unharmed = |after: &str| {
        NODES.iter().for_each(|node| lab.await_node(node));
        assert_eq!(epochs(), before, "after {after}");
        for kind in ["fencing-begun", "handoff-begun", "container-closed"] {
            assert_eq!(lab.events(kind), NO_FAULTS, "after {after}");
        }
    };
    lab.server.stall();
    hold(120);
    assert_says(&lab.ctl("cluster status"), "no node can use storage");
    await_stall_alarm(lab, true);
    lab.server.resume();
    await_stall_alarm(lab, false);
    is_unharmed("a stall");
    lab.restart_server();
    is_unharmed("a restart");
    within(Duration::from_secs(20), "the delegations that came with the recovery are returned", || {
        let is_in_the_way = |it: &String| it.contains(".img") || it.contains(".log");
        (!nfs::delegations(&lab.server).iter().any(is_in_the_way)).then_some(())
    });
    assert_eq!(writers.iter().flat_map(|(name, version)| lab.faults(name, version)).collect::<Vec<_>>(), NO_FAULTS);
}

pub fn node_that_loses_the_storage_alone_gives_up_its_containers(lab: &VmLab) {
    lab.ctl(&format!("disk add shared --storage {} --size 128MiB", storage("4.2")));
    lab.ctl("group add pair");
    let began = Instant::now();
    lab.run_writer("web", &storage("4.2"), "--preferred-owner node-1");
    // Noticing the loss takes up to 22 s. Then three containers start on one emulated processor, whose speed varies.
    let limit = Duration::from_secs(30).max(Duration::from_secs(22) + began.elapsed() * 3);
    for name in ["db", "app"] {
        lab.run_writer(name, &storage("3"), "--group pair --preferred-owner node-1");
    }
    for (name, node, rank) in [("holder", "node-1", 1), ("standby", "node-2", 2)] {
        let rest = format!("--possible-owner {node} --shared-disk shared=/shared,rank={rank}");
        lab.run_records(name, &storage("4.2"), &format!("{rest} -- /bin/records disk /shared"));
        lab.records.more("disk", 1);
    }
    assert_eq!(["web", "db", "app"].map(|name| lab.node_of(name)), ["node-1"; 3]);

    let cut = Instant::now();
    lab.node("node-1").cut(&[Network::Storage]);
    for writer in ["web", "db", "app", "disk"] {
        let took = lab.records.first(writer, |ack| ack.at > cut + Duration::from_secs(2)).at - cut;
        println!("{writer} wrote on the other node after {took:.1?}");
        assert!(took < limit, "too slow: {writer} took {took:?}");
    }
    // Neither an agent nor a guard may wait for the mounts that are left.
    lab.restart_agent("node-1");
    lab.ctl("storage add own --local /var/tmp");
    lab.node("node-1").run("install -D /bin/busybox /var/tmp/templates/records/bin/busybox");
    let place = "--storage own --possible-owner node-1 --on-quorum-loss stop";
    lab.ctl(&format!("container run local --template records {place} -- /bin/busybox sleep 999"));
    assert_eq!(lab.events("fencing-begun"), NO_FAULTS, "the new agent keeps the lease");

    lab.node("node-1").cut(&[Network::Heartbeats]);
    within(PATIENCE, "node-1 is fenced", || lab.events("node-fenced").pop());
    lab.node("node-1").heal(&[Network::Heartbeats]);
    let runs_again = || lab.events("container-running").into_iter().filter(|event| event.starts_with("local ")).nth(1);
    within(PATIENCE, "it is back without its storage", runs_again);
    assert_eq!(tests::processes::number(&lab.container("local")["epoch"]), 2);
    assert_eq!(lab.events("node-class-changed"), NO_FAULTS);

    lab.node("node-1").heal(&[Network::Storage]);
    within(PATIENCE, "node-1 has cleared its mounts away", || {
        lab.node("node-1").run("losetup --list --noheadings | grep nfs-3 || true").is_empty().then_some(())
    });
    lab.await_node("node-1");
    lab.ctl("container move web --to node-1 --wait");
    lab.records.more("web", 5);
    let faults = [("web", "4.2"), ("db", "3"), ("app", "3")].map(|(name, version)| lab.faults(name, version));
    assert_eq!(faults.concat(), NO_FAULTS);
}

pub fn live_move_does_not_hang_with_the_storage_of_either_node(lab: &VmLab) {
    lab.run_writer("moved", &storage("4.2"), "--preferred-owner node-1");
    let epoch = lab.records.more("moved", 1).epoch;
    let move_without_storage_on = |node: &str| {
        lab.node(node).cut(&[Network::Storage]);
        lab.ctl("container move moved --to node-2 --live --no-wait");
    };

    move_without_storage_on("node-2");
    within(PATIENCE, "the move is called off", || lab.events("handover-aborted").pop());
    assert_eq!(lab.records.more("moved", 5).epoch, epoch, "it runs on");
    lab.node("node-2").heal(&[Network::Storage]);
    lab.await_node("node-2");

    let cut = Instant::now();
    move_without_storage_on("node-1");
    let took = lab.records.first("moved", |ack| ack.epoch > epoch).at - cut;
    println!("moved wrote on the other node after {took:.1?}");
    assert!(took < Duration::from_secs(30), "too slow: {took:?}");
    assert_eq!(lab.events("fencing-begun"), NO_FAULTS);

    lab.node("node-1").heal(&[Network::Storage]);
    within(PATIENCE, "node-1 has cleared its mounts away", || {
        lab.node("node-1").run("losetup --list --noheadings").is_empty().then_some(())
    });
    assert_eq!(lab.faults("moved", "4.2"), NO_FAULTS);
}
