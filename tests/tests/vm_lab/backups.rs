//! Backups of containers on NFS, with Debian 13's restic, to a target on NFS.

use std::time::{Duration, Instant};

use tests::vm_lab::{PATIENCE, nfs, storage, within};

use super::*;

pub fn backups_neither_slow_a_failover_nor_cost_a_lease(lab: &VmLab) {
    // The target is mounted through the other network, so that it can fail alone.
    let (server, clients) = (Network::Heartbeats.address(nfs::SERVER), Network::Heartbeats.address(0));
    lab.server
        .run(&format!("mkdir /srv/vault; exportfs -o rw,sync,no_root_squash,no_subtree_check {clients}/24:/srv/vault"));
    let mount = format!("mkdir -p /mnt/vault; mount -t nfs -o vers=3,nolock,hard {server}:/srv/vault /mnt/vault");
    NODES.iter().for_each(|node| drop(lab.node(node).run(&mount)));
    lab.ctl("backup target add vault /mnt/vault/backups");
    lab.ctl("backup schedule --pause-max 1m");
    lab.run_writer("web", &storage("4.2"), "--preferred-owner node-1");
    lab.ctl("container stop web --wait");
    println!("at rest: {}", lab.ctl("backup now web"));
    lab.ctl("container start web --wait");
    println!("running: {}", lab.ctl("backup now web"));
    println!("{}", lab.ctl("container snapshot web live"));
    let delegations = nfs::delegations(&lab.server);
    assert!(!delegations.concat().contains("area.img"), "{delegations:?}");

    // restic writes a lock under a temporary name first, and ignores such a file if a power cut leaves it behind.
    let in_restic = |node: &str| {
        lab.ctl("backup now web --no-wait");
        lab.node(node).run("until ls /mnt/vault/backups/locks | grep -qv tmp; do sleep 0.1; done");
    };
    let epoch = lab.records.more("web", 1).epoch;
    in_restic("node-1");
    let cut = Instant::now();
    lab.node("node-1").power_off();
    let took = lab.records.first("web", |ack| ack.epoch > epoch).at - cut;
    println!("failover in the middle of a backup: {took:.1?}");
    assert!(took < Duration::from_secs(30), "too slow: {took:?}");
    lab.boot("node-1");
    lab.node("node-1").run(&mount);
    let is_idle = || lab.json("backup runs")["runs"].as_array().is_some_and(Vec::is_empty);
    let has_locks = || !lab.server.run("ls /srv/vault/backups/locks").trim().is_empty();
    within(PATIENCE, "the backup is made again, and its lock removed", || (!has_locks() && is_idle()).then_some(()));

    let (node, fenced) = (lab.node_of("web"), lab.events("node-fenced").len());
    in_restic(node);
    lab.server.cut(&[Network::Heartbeats]);
    let asked = Instant::now();
    lab.ctl("container move web --restart");
    lab.records.more("web", 5);
    println!("move while the target hangs: {:.1?}", asked.elapsed());
    lab.server.heal(&[Network::Heartbeats]);
    within(PATIENCE, "the backup ends", || is_idle().then_some(()));
    assert_eq!((lab.node_of("web"), lab.events("node-fenced").len()), (other(node), fenced));

    // The records of the restored files are all that was acknowledged before the backup.
    lab.ctl("container stop web --wait");
    lab.ctl("backup now web");
    lab.ctl("container restore web live");
    lab.ctl("backup restore web");
    assert_eq!(lab.faults("web", "4.2"), NO_FAULTS);
}
