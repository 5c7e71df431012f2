//! Everything that containers do, on the kinds mirror, rbd and san alike.

use std::time::{Duration, Instant};

use super::*;

fn free_mib(lab: &VmLab, container: &str) -> u64 {
    inside(lab, container, "/bin/busybox stat -f -c%a /data").trim().parse::<u64>().expect("a number") / 256
}

fn keeps_files(lab: &VmLab) {
    lab.run_records("box", OWN, "--preferred-owner node-1");
    let write = |name: &str, text: &str| inside(lab, name, &format!("echo {text} >/etc/note; echo {text} >/data/note"));
    let read = |name: &str| inside(lab, name, "/bin/busybox cat /etc/note /data/note").replace('\n', " ");
    write("box", "first");
    lab.ctl("container snapshot box live");
    write("box", "second");
    within(PATIENCE, "the room for a snapshot is not the container's", || (free_mib(lab, "box") < 128).then_some(()));
    lab.ctl("container clone box twin --snapshot live");

    lab.ctl("node cordon node-2");
    lab.node("node-1").run("mkdir /srv/repository");
    lab.try_ctl("backup target add near /srv/repository").expect_err("only node-1 has the folder");
    lab.ctl("backup now box");
    write("box", "third");
    lab.ctl("container stop box --wait");
    lab.ctl("container snapshot box rest");
    assert_says(&lab.ctl("container logs box"), "epoch 1 writes");
    lab.ctl("backup restore box --as restored");
    lab.ctl("backup now box");
    lab.ctl("container restore box live");
    for name in ["box", "twin", "restored"] {
        lab.ctl(&format!("container start {name} --wait"));
    }
    assert_eq!(["box", "twin", "restored"].map(read), ["first first ", "first first ", "second second "]);

    let manifest = lab.ctl("get container box").replace("diskBytes: 0", "diskBytes: 1GiB");
    let file = lab.folder().join("box.yaml");
    std::fs::write(&file, manifest).expect("a file");
    lab.ctl(&format!("apply -f {}", file.display()));
    within(PATIENCE, "it grows while it runs", || (free_mib(lab, "box") > 900).then_some(()));
    lab.await_whole();

    // The snapshots have come along.
    lab.ctl("node uncordon node-2");
    lab.ctl("container move box --to node-2 --restart");
    for words in ["stop box --wait", "restore box rest", "start box --wait", "delete twin --wait"] {
        lab.ctl(&format!("container {words}"));
    }
    assert_eq!(read("box"), "third third ");
    assert_eq!(lab.stop_and_compare("box"), Ok(()));
    assert_says(&lab.try_ctl("container export box box").expect_err("refused"), "keeps no archives");
    let leftovers =
        || lab.json(&format!("storage leftovers {OWN} --node node-1"))["leftovers"].as_array().map_or(0, Vec::len);
    assert_eq!(leftovers(), 1);
    lab.ctl(&format!("storage discard {OWN} --all --node node-1"));
    assert_eq!(leftovers(), 0);
}

fn comes_back(lab: &VmLab) {
    lab.run_records("box", OWN, "--preferred-owner node-1");
    lab.await_whole();
    inside(lab, "box", "echo kept >/etc/note");
    lab.ctl("container snapshot box first");
    for (name, back, node) in [("box", "old", "node-2"), ("old", "box", "node-1")] {
        lab.ctl(&format!("container delete {name} --wait"));
        assert_says(&lab.ctl(&format!("storage leftovers {OWN} --node node-1")), name);
        lab.ctl(&format!("container undelete {name} --as {back}"));
        assert_says(&lab.ctl(&format!("container rescue {back} -- cat /etc/note")), "kept");
        lab.ctl(&format!("container start {back} --wait"));
        lab.await_whole();
        if lab.node_of(back) != node {
            lab.ctl(&format!("container move {back} --to {node} --restart"));
        }
    }
    for _ in 0..2 {
        inside(lab, "box", "/bin/busybox cat /dev/zero >>/big; /bin/busybox sync");
        lab.ctl("container rescue box -- touch /big");
        lab.ctl("container rescue box -- rm /big");
        lab.ctl("container start box --wait");
    }
    // The kernel charges the container for inodes that are not written yet.
    lab.ctl("container set box --memory 192MiB");
    inside(lab, "box", "/bin/busybox mkdir /data/few; cd /data/few; /bin/busybox touch $(/bin/busybox seq 2000)");
    inside(lab, "box", "i=0; while true >/data/mail-$i; do i=$((i+1)); done; /bin/busybox sync");
    within(PATIENCE, "an alarm is raised", || lab.ctl("alarms").contains("volume-full").then_some(()));
    lab.node("node-1").power_off();
    within(PATIENCE, "it is fenced", || lab.events("node-fenced").pop());
    assert_says(&lab.ctl("container rescue box -- cat /etc/note"), "kept");
    lab.ctl("container rescue box -- rm -r /data/few");
    lab.ctl("container restore box first");
}

fn shares_a_disk(lab: &VmLab) {
    lab.ctl(&format!("disk add shared --storage {OWN} --size 64MiB"));
    for (name, node, rank) in [("holder", "node-1", 1), ("standby", "node-2", 2)] {
        let rest = format!("--possible-owner {node} --shared-disk shared=/shared,rank={rank}");
        lab.run_records(name, OWN, &format!("{rest} -- /bin/records disk /shared"));
        lab.records.more("disk", 1);
    }
    let last = lab.records.more("disk", 5).number;
    lab.node("node-1").power_off();
    let cut = Instant::now();
    let next = lab.records.first("disk", |ack| ack.at > cut + Duration::from_secs(1));
    assert!(next.number > last, "the standby goes on after record {last}, not with {}", next.number);
    lab.boot("node-1");
    lab.await_whole();
    lab.ctl("disk free shared --now");
    // That has killed the standby's program, and a snapshot needs a member that runs.
    within(PATIENCE, "both members run again", || {
        let runs = |name| lab.container(name)["state"] == "CONTAINER_STATE_RUNNING";
        (lab.container("standby")["restarts"] == 1 && runs("holder") && runs("standby")).then_some(())
    });
    lab.ctl("disk snapshot shared first");
    lab.ctl("disk set shared --mode readers");
    lab.ctl("disk move shared");
    for name in ["holder", "standby"] {
        within(PATIENCE, "both read it", || {
            lab.try_ctl(&format!("container exec {name} -- /bin/busybox ls /shared/file-{last}")).ok()
        });
    }
}

/// The template is on one node at first, and the container goes from that node's disk to the other's.
fn moves_between_storages(lab: &VmLab) {
    NODES.iter().for_each(|node| drop(lab.node(node).run("mkdir -p /srv/local")));
    lab.ctl("storage add local --local /srv/local");
    lab.node("node-1").run(&format!("cp -a /srv/{OWN}/templates/records /srv/tree; echo 1 >/srv/tree/etc/own"));
    lab.ctl("template import sent --storage local --node node-1 --from /srv/tree");
    let fixed = "--template sent --network lan --memory 64MiB --stop-grace 1s";
    lab.ctl(&format!("container run mover --storage local --preferred-owner node-1 {fixed}"));
    lab.records.more("mover", 5);
    lab.ctl("template sync sent --storage local");
    for place in ["local --to node-2", OWN, "local --to node-1", OWN] {
        within(PATIENCE, "the last move has ended", || lab.json("backup runs")["runs"][0].is_null().then_some(()));
        lab.ctl(&format!("container move mover --storage {place}"));
        lab.records.more("mover", 5);
    }
    assert_eq!(lab.faults_of_volume("mover"), NO_FAULTS);
    within(PATIENCE, "the old files are removed", || {
        NODES
            .iter()
            .all(|node| lab.node(node).run("ls /srv/local/containers | grep -v definition || true").is_empty())
            .then_some(())
    });
}

#[test]
#[ignore = "tests/group mirror-features"]
fn mirror_has_snapshots_clones_backups_and_growth() {
    with_lab(&Options { storages: Storages::Mirror, ..Options::relaxed() }, keeps_files);
}

#[test]
#[ignore = "tests/group mirror-features"]
fn mirror_takes_and_gives_containers() {
    with_lab(&Options { storages: Storages::Mirror, ..Options::relaxed() }, moves_between_storages);
}

#[test]
#[ignore = "tests/group mirror-features"]
fn mirror_has_shared_disks() {
    with_lab(&Options { storages: Storages::Mirror, ..Options::relaxed() }, shares_a_disk);
}

#[test]
#[ignore = "tests/group ceph-features"]
fn rbd_has_snapshots_clones_backups_and_growth() {
    with_lab(&Options { storages: Storages::Rbd, ..Options::relaxed() }, keeps_files);
}

#[test]
#[ignore = "tests/group ceph-features"]
fn rbd_takes_and_gives_containers() {
    with_lab(&Options { storages: Storages::Rbd, ..Options::relaxed() }, moves_between_storages);
}

#[test]
#[ignore = "tests/group ceph-features"]
fn rbd_has_shared_disks() {
    with_lab(&Options { storages: Storages::Rbd, ..Options::relaxed() }, shares_a_disk);
}

#[test]
#[ignore = "tests/group ceph-features"]
fn rbd_is_waited_for_if_all_lose_it_and_given_up_by_a_node_that_loses_it_alone() {
    with_own(Storages::Rbd, |lab| {
        let ceph = lab.ceph.as_ref().expect("it has one");
        lab.run_writer("web", OWN, "--preferred-owner node-1");
        ceph.signal(rustix::process::Signal::STOP);
        within(PATIENCE, "the outage is an alarm", || {
            lab.ctl("cluster status").contains("no node can use storage").then_some(())
        });
        ceph.signal(rustix::process::Signal::CONT);
        NODES.iter().for_each(|node| lab.await_node(node));
        assert_eq!(lab.records.more("web", 5).epoch, 1);

        let cut = Instant::now();
        lab.node("node-1").cut(&[Network::Storage]);
        println!("web wrote on the other node after {:.1?}", lab.records.first("web", |ack| ack.epoch > 1).at - cut);
        lab.restart_agent("node-1");
        lab.node("node-1").heal(&[Network::Storage]);
        lab.await_node("node-1");
        lab.ctl("container move web --to node-1 --wait");
        lab.records.more("web", 5);
        assert_eq!(lab.events("fencing-begun"), NO_FAULTS);
        assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);

        lab.node("node-2").run("rm /etc/ceph/*.keyring; rbd device unmap -o noudev /dev/rbd0");
        within(PATIENCE, "the node names its key", || {
            lab.ctl(&format!("storage show {OWN}")).contains("ceph auth get-or-create client.quorate").then_some(())
        });
    });
}

#[test]
#[ignore = "tests/group mirror-features"]
fn mirror_has_undelete_and_rescue() {
    with_lab(&Options { storages: Storages::Mirror, ..Options::relaxed() }, comes_back);
}

#[test]
#[ignore = "tests/group ceph-features"]
fn rbd_has_undelete_and_rescue() {
    with_lab(&Options { storages: Storages::Rbd, ..Options::relaxed() }, comes_back);
}

#[test]
#[ignore = "tests/group san-features"]
fn san_has_snapshots_clones_backups_and_growth() {
    with_lab(&Options { storages: Storages::San, ..Options::relaxed() }, keeps_files);
}

#[test]
#[ignore = "tests/group san-features"]
fn san_takes_and_gives_containers() {
    with_lab(&Options { storages: Storages::San, ..Options::relaxed() }, moves_between_storages);
}

#[test]
#[ignore = "tests/group san-features"]
fn san_has_undelete_and_rescue() {
    with_lab(&Options { storages: Storages::San, ..Options::relaxed() }, comes_back);
}
