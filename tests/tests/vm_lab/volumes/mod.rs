//! The kinds mirror, rbd and san: the short run of each, and in the modules everything else.

mod busy_backups;
mod ceph_faults;
mod costs;
mod crowds;
mod disk_faults;
mod encryption;
mod features;
mod lost_files;
mod mirror_failures;
mod power_cuts;
mod san;
mod san_arrays;
mod san_fence;
mod work_cuts;

use std::time::Duration;

use tests::vm_lab::vm::Vm;
use tests::vm_lab::volumes::OWN;
use tests::vm_lab::{PATIENCE, Storages, failover, within};

use super::*;

fn with_own(storages: Storages, story: impl FnOnce(&VmLab)) {
    with_lab(&Options { storages, ..Options::default() }, story);
}

pub fn inside(lab: &VmLab, container: &str, script: &str) -> String {
    let done = lab.try_words(&["container", "exec", container, "--", "/bin/sh", "-c", script]);
    done.unwrap_or_else(|error| panic!("{script}: {error}"))
}

/// Gives the container a file of random bytes in /data.
fn write_mib(lab: &VmLab, container: &str, file: &str, mib: u32) {
    let script = format!("dd if=/dev/urandom of={}/{file} bs=1M count={mib} conv=fsync", lab.data_of(container));
    lab.node(lab.node_of(container)).run(&script);
}

/// Adds a health check that writes, and that ends the container at its first failure.
fn add_writing_check(lab: &VmLab, container: &str) {
    let words = format!(
        "container set-health {container} --probe-every 3s --probe-timeout 5s --probe-grace 1s --probe-failures 1 --probe"
    );
    let probe = "exec:/bin/busybox dd if=/dev/zero of=/data/probe count=1 conv=fsync";
    lab.try_words(&words.split(' ').chain([probe]).collect::<Vec<_>>()).expect("it is set");
}

/// Gives the nodes the template `records` in the folder of a further storage.
fn copy_templates(lab: &VmLab, storage: &str) {
    let script = format!("mkdir -p /srv/{storage}; cp -a /srv/{OWN}/templates /srv/{storage}/; sync -f /srv");
    NODES.iter().for_each(|node| drop(lab.node(node).run(&script)));
}

/// Creates the pool `second`, and gives the nodes' user the right to it.
fn add_second_pool(lab: &VmLab) {
    lab.ceph.as_ref().expect("it has one").run(
        "ceph osd pool create second 8; rbd pool init second
        ceph auth caps client.quorate mon 'profile rbd' osd 'profile rbd pool=containers, profile rbd pool=second'",
    );
}

#[track_caller]
fn await_alarm(lab: &VmLab, words: &str) {
    within(PATIENCE, words, || lab.ctl("cluster status").contains(words).then_some(()));
}

/// Returns the longest time without a record, from `since` until five more have come.
fn stall(lab: &VmLab, writer: &str, since: Instant) -> Duration {
    lab.records.first(writer, |ack| ack.at > since + Duration::from_secs(1));
    lab.records.more(writer, 5);
    let acks = lab.records.acks(writer);
    acks.windows(2).filter(|pair| pair[1].at > since).map(|pair| pair[1].at - pair[0].at).max().unwrap_or_default()
}

fn loses_nothing(lab: &VmLab) {
    loses_nothing_with_a_move(lab, "--live");
}

/// The short run: a power cut, a node that is cut off and returns, an outage of the network, a move, and an import.
fn loses_nothing_with_a_move(lab: &VmLab, how: &str) {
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
    lab.ctl(&format!("container move web --to {node} {how}"));
    lab.records.more("web", 5);
    assert_eq!(lab.events("mirror-degraded").len(), degraded, "a planned move keeps both copies");
    assert_says(&lab.ctl("container logs web"), &format!("epoch {} writes", epoch + 1));
    assert_eq!(lab.faults_of_volume("web"), NO_FAULTS);

    imports::move_in(lab, OWN, "");
    imports::assert_has_its_files(lab);
}

#[test]
#[ignore = "tests/group mirror-features"]
fn mirror_loses_nothing_in_a_power_cut_a_partition_and_a_live_move() {
    with_own(Storages::Mirror, loses_nothing);
}

/// The container fails over in both directions, so each kernel is primary and secondary.
#[test]
#[ignore = "tests/group mirror-backports"]
fn mirror_works_with_the_kernel_of_debians_backports() {
    with_lab(&Options { storages: Storages::Mirror, has_backports_kernel: true, ..Options::default() }, |lab| {
        let kernels = NODES.map(|node| lab.node(node).run("uname -r"));
        println!("kernels: {kernels:?}");
        assert_ne!(kernels[0], kernels[1]);
        next_kernel_without_drbd_8_4_is_named(lab);
        // Debian's criu is too old for that kernel.
        loses_nothing_with_a_move(lab, "--restart");
    });
}

fn next_kernel_without_drbd_8_4_is_named(lab: &VmLab) {
    let warning = "Linux 99.1, the newest kernel on node-1, has no DRBD 8.4";
    let await_warning = |is_wanted: bool| {
        within(PATIENCE, warning, || {
            (lab.ctl(&format!("storage show {OWN}")).contains(warning) == is_wanted).then_some(())
        });
    };
    assert!(!lab.ctl(&format!("storage show {OWN}")).contains("newest kernel"));
    let node = lab.node("node-1");
    let install = |change: &str| {
        node.run(&format!("sed '{change}' $(modinfo -n drbd) >/lib/modules/99.1/drbd.ko; depmod 99.1 2>&1"));
    };
    node.run("touch /boot/vmlinuz-99.1; mkdir /lib/modules/99.1; depmod 99.1 2>&1");
    await_warning(true);
    assert_says(&lab.try_ctl("validate").unwrap_or_else(|output| output), warning);
    install("");
    await_warning(false);
    install("s/version=8\\.4\\./version=9.3./");
    await_warning(true);
    // A kernel that is removed leaves its folder behind.
    node.run("rm /boot/vmlinuz-99.1 /lib/modules/99.1/modules.*");
    await_warning(false);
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
