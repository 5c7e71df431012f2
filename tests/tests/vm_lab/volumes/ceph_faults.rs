//! A Ceph of five OSDs with its default times, which loses one of them or fills up.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tests::vm_lab::ceph::{Ceph, POOL};
use tests::vm_lab::hold;

use super::*;

fn ceph(lab: &VmLab) -> &Ceph {
    lab.ceph.as_ref().expect("it has one")
}

/// Returns the OSDs that have the first object of the image whose name contains `word`.
fn osds_of(lab: &VmLab, word: &str) -> Vec<u64> {
    let map = ceph(lab).run(&format!(
        "prefix=$(rbd -p {POOL} info $(rbd -p {POOL} ls | grep -e '{word}') | sed -n 's/.*block_name_prefix: //p')
        ceph osd map {POOL} $prefix.0000000000000000 -f json"
    ));
    let map: serde_json::Value = serde_json::from_str(&map).expect("JSON");
    serde_json::from_value(map["acting"].clone()).expect("numbers")
}

fn silent_osd_restarts_nothing(lab: &VmLab) {
    for node in NODES {
        lab.run_writer(node, OWN, &format!("--preferred-owner {node}"));
        add_writing_check(lab, node);
    }
    let probed = osds_of(lab, "-probe-");
    // The two OSDs that the probe does not use come last. One of them may have nothing that the containers write.
    let mut stalls = Vec::new();
    for osd in [probed[0]].into_iter().chain((0..5).filter(|osd| !probed.contains(osd))) {
        let began = Instant::now();
        ceph(lab).signal_osd(osd, Signal::STOP);
        ceph(lab).run(&format!("until ceph osd dump | grep -q '^osd.{osd} down'; do sleep 3; done"));
        hold(8);
        stalls.extend(NODES.map(|name| stall(lab, name, began)).into_iter().max());
        ceph(lab).signal_osd(osd, Signal::CONT);
        ceph(lab).run(&format!("until ceph osd dump | grep -q '^osd.{osd} up'; do sleep 2; done"));
        if stalls[1..].iter().any(|stall| *stall > Duration::from_secs(15)) {
            break;
        }
    }
    println!("writes stood for {stalls:.1?}");
    assert!(stalls.iter().any(|stall| *stall > Duration::from_secs(15)), "no OSD has stalled a container");
    assert_eq!((NODES.map(|name| lab.records.more(name, 5).epoch), lab.events("storage-lost").len()), ([1, 1], 0));
}

fn stall_of_all_osds_raises_an_alarm_and_restarts_nothing(lab: &VmLab) {
    lab.run_writer("patient", OWN, "");
    add_writing_check(lab, "patient");
    (0..5).for_each(|osd| ceph(lab).signal_osd(osd, Signal::STOP));
    await_stall_alarm(lab, true);
    hold(15);
    (0..5).for_each(|osd| ceph(lab).signal_osd(osd, Signal::CONT));
    await_stall_alarm(lab, false);
    NODES.iter().for_each(|node| lab.await_node(node));
    assert_eq!(lab.records.more("patient", 5).epoch, 1);
    assert_eq!(lab.events("handoff-begun"), NO_FAULTS);
    assert_eq!(lab.faults_of_volume("patient"), NO_FAULTS);
}

fn full_pool_is_called_full_and_lets_removals_through(lab: &VmLab) {
    lab.run_writer("gone", OWN, "");
    lab.ctl("container delete gone --wait");
    lab.run_writer("waiting", OWN, "");
    // An OSD takes the highest of the three.
    ceph(lab).run("for stage in nearfull backfillfull full; do ceph osd set-$stage-ratio 0.00001; done");
    await_alarm(lab, "the Ceph pool of storage own is full");
    within(PATIENCE, "both nodes say so", || {
        (lab.ctl("storage show own").matches(": full: ").count() == 2).then_some(())
    });
    assert!(!lab.ctl("cluster status").contains("no node can use"));
    assert_says(&lab.ctl("storage discard own --all"), "the files of 1 container on own are deleted");
    ceph(lab).run("ceph osd set-full-ratio 0.95");
    NODES.iter().for_each(|node| lab.await_node(node));
    assert_eq!(lab.records.more("waiting", 5).epoch, 1);
    assert_eq!(lab.faults_of_volume("waiting"), NO_FAULTS);
}

/// Moves a container off Ceph while node-2 has its image mapped, as an agent has it that has not yet unmounted the
/// volume. Returns the command that unmaps it.
fn move_away_while_mapped(lab: &VmLab, name: &str) -> String {
    let id = lab.container(name)["id"].as_str().expect("an id").trim_start_matches('c').to_owned();
    let rbd = format!("rbd --id quorate -p {POOL}");
    let device =
        lab.node("node-2").run(&format!("{rbd} device map -o noshare,noudev $({rbd} list | grep -e '-{id}$')"));
    lab.ctl(&format!("container move {name} --storage local --to node-1"));
    format!("rbd device unmap -o noudev {}", device.trim())
}

fn removal_waits_for_a_node_that_still_has_the_image(lab: &VmLab) {
    let await_removal =
        || within(PATIENCE, "the removal has ended", || lab.json("backup runs")["runs"][0].is_null().then_some(()));
    let back = format!("container move late --storage {OWN}");
    for node in NODES {
        lab.node(node).run(&format!("mkdir -p /srv/local; cp -a /srv/{OWN}/templates /srv/local/"));
    }
    lab.ctl("storage add local --local /srv/local");
    lab.run_writer("late", OWN, "--preferred-owner node-1");

    let unmap = move_away_while_mapped(lab, "late");
    hold(10);
    lab.node("node-2").run(&unmap);
    await_removal();
    assert_eq!(lab.events("run-failed"), NO_FAULTS);
    lab.ctl(&back);
    lab.records.more("late", 5);
    await_removal();

    // The wait has an end. The next move to that storage fails, and removes the old image.
    let unmap = move_away_while_mapped(lab, "late");
    await_removal();
    let failure = lab.events("run-failed").concat();
    assert_says(&failure, &format!("remove image {POOL}/quorate-"));
    assert_says(&failure, "image still has watchers");
    lab.node("node-2").run(&unmap);
    assert_says(&lab.try_ctl(&back).expect_err("the old image is in the way"), "repeat the move");
    await_removal();
    lab.ctl(&back);
    lab.records.more("late", 5);
    assert_eq!(lab.faults_of_volume("late"), NO_FAULTS);
}

fn erasure_coded_pool_is_refused(lab: &VmLab) {
    ceph(lab)
        .run("ceph osd pool create coded 1 erasure; ceph auth caps client.quorate mon 'profile rbd' osd 'profile rbd'");
    assert_says(&lab.try_ctl("storage add coded --rbd coded").expect_err("refused"), "is erasure-coded");
    // The leader also registers a storage whose trial is slow. Then the nodes' probes must name the cause.
    lab.ctl("storage register untried --rbd coded");
    within(PATIENCE, "both nodes name the cause", || {
        (lab.ctl("storage show untried").matches("lost: pool coded is erasure-coded").count() == 2).then_some(())
    });
}

#[test]
#[ignore = "tests/group ceph-faults"]
fn containers_outlast_a_silent_osd_and_a_full_pool() {
    let stories = stories![
        silent_osd_restarts_nothing,
        stall_of_all_osds_raises_an_alarm_and_restarts_nothing,
        full_pool_is_called_full_and_lets_removals_through,
        removal_waits_for_a_node_that_still_has_the_image,
        erasure_coded_pool_is_refused
    ];
    tell(&Options { storages: Storages::Rbd, has_five_osds: true, ..Options::relaxed() }, stories);
}

#[test]
#[ignore = "tests/group ceph-faults"]
fn busy_files_on_ceph_are_saved_as_of_one_moment() {
    with_lab(
        &Options { storages: Storages::Rbd, ..Options::relaxed() },
        busy_backups::busy_files_are_saved_as_of_one_moment,
    );
}

#[test]
#[ignore = "tests/group ceph-features"]
fn new_rights_count_at_once_and_the_trash_is_no_deletion() {
    with_lab(&Options { storages: Storages::Rbd, ..Options::relaxed() }, |lab| {
        copy_templates(lab, "two");
        // The nodes connect to the pool before they may use it.
        lab.ceph.as_ref().expect("it has one").run("ceph osd pool create second 8");
        lab.ctl("storage register two --rbd second --size 128MiB");
        await_words(lab, "storage list", "0 usable, 2 lost");
        add_second_pool(lab);
        NODES.iter().for_each(|node| lab.await_node(node));
        lab.run_writer("heir", "two", "");
        assert_eq!(lab.events("container-closed"), NO_FAULTS);

        let ceph = lab.ceph.as_ref().expect("it has one");
        ceph.run("rbd config pool set second rbd_move_to_trash_on_remove true");
        lab.ctl("container delete heir --wait");
        let refusal = lab.try_ctl("storage discard two --all").expect_err("its space is still taken");
        ceph.run(refusal.split('`').find(|part| part.starts_with("rbd trash")).expect("it names a command"));
        assert_eq!(ceph.run("rbd trash list second"), "");
    });
}
