//! A mirror on disks that hang, fill up, fail a sector or change a block, and the repair of its copies.

use std::time::{Duration, Instant};

use tests::processes::number;
use tests::vm_lab::{THIRD, hold};

use super::*;

/// The storage on the faulty disks, which have 1 GiB.
const SMALL: &str = "ext4";
const ON_FIRST_TWO: &str = "--preferred-owner node-1 --preferred-owner node-2";

fn run_whole(lab: &VmLab, name: &str, options: &str) {
    lab.run_writer(name, SMALL, &format!("{ON_FIRST_TWO} {options}"));
    lab.await_whole();
}

/// Writes a file whose only block begins with its name, and gets its inode out of the journal.
fn write_mark(lab: &VmLab, container: &str, mark: &str) {
    let data = lab.data_of(container);
    lab.node(lab.node_of(container))
        .run(&format!("echo {mark} >{data}/{mark}; fsfreeze -f {data}; fsfreeze -u {data}"));
}

#[track_caller]
fn ends_without_a_restart(lab: &VmLab, name: &str) {
    assert_eq!(lab.records.more(name, 5).epoch, 1);
    assert_eq!(lab.faults_of_volume(name), NO_FAULTS);
    lab.ctl(&format!("container delete {name} --wait"));
}

fn hung_disk_of_the_peer_stalls_briefly_and_costs_no_health_check(lab: &VmLab) {
    run_whole(lab, "hung", "");
    add_writing_check(lab, "hung");
    let began = Instant::now();
    lab.disk("node-2", SMALL).hang(true);
    await_alarm(lab, "its disk is lost");
    assert!(!lab.ctl("cluster status").contains("open TCP port"));
    hold(15);
    let stall = stall(lab, "hung", began);
    println!("writes stood for {stall:.1?}");
    lab.disk("node-2", SMALL).hang(false);
    assert!(stall <= Duration::from_secs(15));
    ends_without_a_restart(lab, "hung");
}

fn port_of(lab: &VmLab, container: &str) -> u64 {
    number(&lab.container(container)["mirror"]["port"])
}

fn await_frozen(lab: &VmLab, node: &str, port: u64) {
    lab.node(node).run(&format!("until grep -qE '^ *{port}: .* s[a-z-]{{5}}$' /proc/drbd; do sleep 0.2; done"));
}

/// DRBD panics the kernel if a request succeeds after its disk was detached.
fn hung_disk_of_the_primary_costs_a_restart_and_its_recovery_nothing(lab: &VmLab) {
    run_whole(lab, "stuck", "");
    let (node, port, began) = (lab.node_of("stuck"), port_of(lab, "stuck"), Instant::now());
    // A flush, as of e2fsck, would be lost in the freeze. So it must not reach DRBD.
    let cache = lab.node(node).run(&format!("cat /sys/block/drbd{port}/holders/*/queue/write_cache"));
    assert_eq!(cache, "write through\n");
    lab.disk(node, SMALL).hang(true);
    println!("it wrote on the other node after {:.1?}", lab.records.first("stuck", |ack| ack.epoch == 2).at - began);
    await_frozen(lab, node, port);
    hold(15);
    lab.disk(node, SMALL).hang(false);
    within(PATIENCE, "both copies are usable", || {
        assert!(lab.node(node).is_on(), "its kernel has panicked");
        (lab.usable_copies("stuck") == NODES).then_some(())
    });
    print!("{}", lab.node(node).run("grep 'stuck: mirror step ' /var/log/agent"));
    lab.await_node(node);
    assert_eq!(lab.records.more("stuck", 5).epoch, 2);
    lab.ctl(&format!("container move stuck --to {node} --restart"));
    lab.records.first("stuck", |ack| ack.epoch == 3);
    assert_eq!(lab.faults_of_volume("stuck"), NO_FAULTS);
    lab.ctl("container delete stuck --wait");
}

/// DRBD counts the second of two overlapping writes as a request of the disk, for as long as the first is frozen.
fn overlapping_writes_do_not_keep_a_deposed_copy_frozen(lab: &VmLab) {
    run_whole(lab, "overlap", "");
    let (node, port, data) = (lab.node_of("overlap"), port_of(lab, "overlap"), lab.data_of("overlap"));
    let write = format!("dd if=/dev/zero of={data}/block bs=4K count=1 conv=notrunc oflag=direct");
    lab.node(node).run(&format!("{write}; for _ in 1 2 3; do (while {write}; do :; done) &>/dev/null & done"));
    lab.node(node).cut(&[Network::Heartbeats, Network::Storage]);
    await_frozen(lab, node, port);
    lab.records.first("overlap", |ack| ack.epoch == 2);
    let counters = lab.node(node).run(&format!("grep -A1 '^ *{port}:' /proc/drbd"));
    assert!(!counters.contains(" lo:0 "), "no write waits for another: {counters}");
    lab.node(node).heal(&[Network::Heartbeats, Network::Storage]);
    within(PATIENCE, "both copies are usable", || (lab.usable_copies("overlap") == NODES).then_some(()));
    lab.await_node(node);
    assert_eq!(lab.faults_of_volume("overlap"), NO_FAULTS);
    lab.ctl("container delete overlap --wait");
}

fn hung_disk_of_the_only_copy_raises_an_alarm_and_is_waited_for(lab: &VmLab) {
    run_whole(lab, "only", "");
    lab.node("node-2").cut(&[Network::Storage]);
    await_alarm(lab, "only one current copy");
    lab.records.more("only", 5);
    lab.disk("node-1", SMALL).hang(true);
    await_stall_alarm(lab, true);
    hold(10);
    lab.disk("node-1", SMALL).hang(false);
    await_stall_alarm(lab, false);
    lab.node("node-2").heal(&[Network::Storage]);
    ends_without_a_restart(lab, "only");
}

/// A resize waits for the writes in flight. If those freeze meanwhile, DRBD can no longer disconnect.
fn device_that_hangs_for_good_is_given_up(lab: &VmLab) {
    run_whole(lab, "wedged", "");
    run_whole(lab, "beside", "");
    let port = port_of(lab, "wedged");
    lab.disk("node-1", SMALL).hang(true);
    hold(1);
    lab.node("node-2").run(&format!("drbdsetup resize {port} --assume-clean"));
    lab.node("node-2").cut(&[Network::Storage]);
    await_frozen(lab, "node-1", port);
    lab.disk("node-1", SMALL).hang(false);
    lab.node("node-2").heal(&[Network::Storage]);
    lab.records.first("wedged", |ack| ack.epoch == 2);
    assert_eq!((lab.node_of("wedged"), lab.records.more("wedged", 5).epoch), ("node-2", 2));
    assert_says(&lab.node("node-1").run("cat /proc/drbd"), "cs:Disconnecting");
    // The hanging command blocks DRBD for the neighbour too, unless that has resumed before. It must not hang unnoticed.
    let since = Instant::now();
    within(PATIENCE, "its neighbour writes, or has an alarm", || {
        let has_alarm = || lab.ctl("alarms").contains("a volume of beside on node-1 has stalled");
        (lab.records.acks("beside").iter().any(|ack| ack.at > since) || has_alarm()).then_some(())
    });
    lab.node("node-1").power_off();
    lab.boot("node-1");
    for name in ["wedged", "beside"] {
        lab.records.more(name, 5);
        assert_eq!(lab.faults_of_volume(name), NO_FAULTS);
        lab.ctl(&format!("container delete {name} --wait"));
    }
}

fn changed_block_is_named_and_either_version_can_be_kept(lab: &VmLab) {
    let verify = || lab.try_ctl("storage verify --container changed");
    run_whole(lab, "changed", "");
    write_mark(lab, "changed", "first-mark");
    assert_says(&verify().expect("they are equal"), "no damage is known");
    lab.disk("node-2", SMALL).change_block("first-mark", "wrong");
    for _ in 0..2 {
        assert_says(&verify().expect_err("they differ"), "in \"/data/first-mark\"); both versions are saved");
    }
    lab.ctl("storage repair --container changed --keep node-1");
    lab.await_whole();
    verify().expect("they are equal again");
    assert_eq!(lab.records.more("changed", 1).epoch, 1);

    // The good version is on the secondary now, and a sync replaces it.
    write_mark(lab, "changed", "second-mark");
    lab.disk("node-1", SMALL).change_block("second-mark", "wrong");
    lab.ctl(&format!("storage set {SMALL} --verify-every 1min"));
    await_alarm(lab, "the copies of changed differ in 1 block");
    lab.ctl(&format!("storage set {SMALL} --verify-every 30d"));
    lab.node("node-2").cut(&[Network::Storage]);
    await_alarm(lab, "only one current copy");
    lab.node("node-2").heal(&[Network::Storage]);
    lab.await_whole();
    verify().expect_err("nobody has chosen yet");
    let repair = || lab.try_ctl("storage repair --container changed --keep node-2");
    assert_says(&repair().expect_err("it runs"), "stop it");
    assert_eq!(lab.stop_and_compare("changed"), Ok(()));
    repair().expect("it is stopped");
    lab.ctl("container start changed --wait");
    assert_eq!(inside(lab, "changed", "/bin/busybox cat /data/*-mark"), "first-mark\nsecond-mark\n");
    assert_eq!(lab.faults_of_volume("changed"), NO_FAULTS);
    lab.ctl("container delete changed --wait");
}

fn bad_sector_stops_the_sync_and_not_the_container(lab: &VmLab) {
    run_whole(lab, "sector", "");
    write_mark(lab, "sector", "cold-mark");
    lab.disk("node-1", SMALL).fail_sector("cold-mark");
    let found = lab.try_ctl("storage verify --container sector").expect_err("it is damaged");
    assert_says(&found, "--keep node-2`");
    inside(lab, "sector", "/bin/busybox rm /data/cold-mark; /bin/busybox sync");
    within(PATIENCE, "the block is a hole", || lab.try_ctl("storage verify --container sector").ok());

    lab.node("node-2").cut(&[Network::Storage]);
    write_mark(lab, "sector", "new-mark");
    lab.disk("node-1", SMALL).fail_sector("new-mark");
    lab.node("node-2").heal(&[Network::Storage]);
    await_alarm(lab, "its sync cannot begin");
    await_alarm(lab, "in \"/data/new-mark\"");
    lab.records.more("sector", 10);
    inside(lab, "sector", "/bin/busybox rm /data/new-mark");
    lab.await_whole();
    assert_eq!(
        (lab.events("mirror-copy-failed").len(), lab.container("sector")["mirror"]["damage"].take()),
        (0, "".into())
    );
    ends_without_a_restart(lab, "sector");
}

fn bad_sector_of_the_secondary_is_found_and_repaired(lab: &VmLab) {
    run_whole(lab, "spare", "");
    write_mark(lab, "spare", "spare-mark");
    lab.disk("node-2", SMALL).fail_sector("spare-mark");
    assert_says(&lab.try_ctl("storage verify --container spare").expect_err("it is damaged"), "--keep node-1`");
    lab.ctl("storage repair --container spare --keep node-1");
    lab.await_whole();
    assert_says(&lab.ctl("storage verify --container spare"), "no damage is known");
    ends_without_a_restart(lab, "spare");
}

fn full_disk_harms_only_the_writer(lab: &VmLab) {
    lab.ctl(&format!("storage set {SMALL} --overcommit off"));
    let too_large = lab.try_ctl(&format!("container run hog --storage {SMALL} --template records --disk 2GiB"));
    assert_says(&too_large.expect_err("refused"), "refuses overcommit");
    lab.ctl(&format!("storage set {SMALL} --overcommit on"));
    lab.ctl(&format!("disk add bulk --storage {SMALL} --size 2GiB"));
    lab.run_records(
        "hog",
        SMALL,
        &format!("{ON_FIRST_TWO} --disk 2GiB --shared-disk bulk=/shared -- /bin/busybox sleep 1d"),
    );
    run_whole(lab, "neighbour", "");
    assert_says(&lab.ctl(&format!("storage show {SMALL}")), "it is overcommitted");
    let write = |file: &str, mib: u32| {
        lab.try_ctl(&format!(
            "container exec hog -- /bin/busybox dd if=/dev/zero of={file} bs=1M count={mib} conv=fsync"
        ))
    };
    for (node, folder) in [("node-1", "/data"), ("node-2", "/data"), ("node-1", "/shared")] {
        lab.fill_disk(node, SMALL, 290);
        await_alarm(lab, &format!("the disk of {node} for storage {SMALL} is nearly full"));
        assert_says(&write(&format!("{folder}/large"), 600).expect_err("it is full"), "No space left on device");
        lab.records.more("neighbour", 10);
        println!(
            "{node}: {}",
            lab.node(node).run(&format!("df -m --output=avail /srv/{SMALL} | tail -1; rm /srv/{SMALL}/ballast"))
        );
        within(PATIENCE, "it writes again", || write(&format!("{folder}/more"), 20).ok());
        inside(lab, "hog", &format!("/bin/busybox rm {folder}/large {folder}/more; /bin/busybox sync"));
    }
    assert_eq!((lab.events("mirror-copy-failed").len(), number(&lab.container("hog")["restarts"])), (0, 0));
    ends_without_a_restart(lab, "neighbour");
    lab.ctl("container delete hog --wait");
    lab.ctl("disk remove bulk");
}

fn folder_that_cannot_keep_a_sync_is_refused_or_raises_an_alarm(lab: &VmLab) {
    assert_says(
        &lab.try_ctl("storage add volatile --mirror /run/mirror").expect_err("refused"),
        "tmpfs does not pass a sync",
    );
    // A node that is slow to answer lets it be registered, as a storage that no node can use.
    let _ = lab.try_ctl("storage remove volatile");
    run_whole(lab, "unsafe", "");
    for node in NODES {
        let alarm = format!("a power cut of {node} can lose synced data");
        lab.node(node).run(&format!("mount -o remount,nobarrier /srv/{SMALL}"));
        await_alarm(lab, &alarm);
        lab.node(node).run(&format!("mount -o remount,barrier /srv/{SMALL}"));
        within(PATIENCE, "the alarm ends", || (!lab.ctl("cluster status").contains(&alarm)).then_some(()));
    }
    ends_without_a_restart(lab, "unsafe");
}

#[test]
#[ignore = "tests/group mirror-disks"]
fn mirror_outlasts_disks_that_hang_fill_up_or_go_wrong() {
    let stories = stories![
        hung_disk_of_the_peer_stalls_briefly_and_costs_no_health_check,
        hung_disk_of_the_primary_costs_a_restart_and_its_recovery_nothing,
        overlapping_writes_do_not_keep_a_deposed_copy_frozen,
        hung_disk_of_the_only_copy_raises_an_alarm_and_is_waited_for,
        device_that_hangs_for_good_is_given_up,
        changed_block_is_named_and_either_version_can_be_kept,
        bad_sector_stops_the_sync_and_not_the_container,
        bad_sector_of_the_secondary_is_found_and_repaired,
        full_disk_harms_only_the_writer,
        folder_that_cannot_keep_a_sync_is_refused_or_raises_an_alarm,
        busy_backups::busy_files_are_saved_as_of_one_moment,
    ];
    tell(&Options { storages: Storages::Mirror, faulty_disks: &[SMALL], ..Options::relaxed() }, stories);
}

fn new_copy_takes_the_room_and_time_of_the_content(lab: &VmLab) {
    lab.run_writer("large", OWN, &format!("{ON_FIRST_TWO} --disk 10GiB"));
    write_mib(lab, "large", "content", 100);
    lab.await_whole();
    let began = Instant::now();
    lab.ctl(&format!("container move large --to {THIRD} --restart"));
    let at = |kind: &str| {
        lab.json(&format!("events --kind {kind}"))["events"]
            .as_array()
            .and_then(|all| all.last())
            .map_or(0, |it| number(&it["timeUnixMs"]))
    };
    let mib = |node| {
        lab.node(node)
            .run(&format!("du -m {}/data | cut -f1", lab.copy_of("large")))
            .trim()
            .parse::<u64>()
            .expect("a number")
    };
    let (on_one_copy, [source, copy]) = (at("mirror-whole") - at("mirror-degraded"), ["node-1", THIRD].map(mib));
    println!("the move took {:.1?}, {on_one_copy} ms on one copy; {copy} MiB for {source} MiB", began.elapsed());
    assert!(copy <= source + source / 10 && at("mirror-verified") > 0);
    assert_says(&lab.ctl("storage verify --container large"), "no damage is known");
    assert_eq!(lab.records.disorder("large"), None);
    lab.ctl("container delete large --wait");
}

/// The heartbeats and the syncs of node-1 share one queue of 20 Mbit/s.
fn syncs_queue_and_cost_no_lease_on_a_slow_link(lab: &VmLab) {
    let names = ["one", "two", "three"];
    names.iter().for_each(|name| lab.run_records(name, OWN, &format!("{ON_FIRST_TWO} -- /bin/records {name} /data 5")));
    lab.await_whole();
    lab.node("node-2").cut(&[Network::Storage]);
    names.iter().for_each(|name| write_mib(lab, name, "content", 30));
    lab.node("node-1").run(
        "ip link add slow up type ifb; tc qdisc add dev slow root tbf rate 20mbit burst 64k limit 1m
        for card in eth1 eth2; do
            tc qdisc add dev $card clsact; tc filter add dev $card egress matchall action mirred egress redirect dev slow
        done",
    );
    lab.node("node-2").heal(&[Network::Storage]);
    within(PATIENCE, "two syncs show their time, and the third waits", || {
        let shown = names.map(|name| lab.container(name)["mirror"]["alarm"].to_string()).concat();
        assert!(shown.matches("catching up").count() <= 2, "{shown}");
        (shown.matches(" left").count() == 2 && shown.contains("waits for other syncs")).then_some(())
    });
    lab.await_whole();
    lab.node("node-1").run("tc qdisc delete dev eth1 clsact; tc qdisc delete dev eth2 clsact");
    assert_eq!((lab.events("fencing-begun").len(), lab.events("mirror-degraded").len()), (0, 3));
    names.iter().for_each(|name| drop(lab.ctl(&format!("container delete {name} --wait"))));
}

/// The source reads its bitmap from the disk, where DRBD would clear a last word that is whole.
fn last_blocks_are_synced_after_a_reboot_of_the_source(lab: &VmLab) {
    lab.run_records("last", OWN, &format!("{ON_FIRST_TWO} -- /bin/busybox sleep 1d"));
    lab.await_whole();
    lab.node("node-2").cut(&[Network::Storage]);
    let mirror = lab.container("last")["mirror"].take();
    let (port, last) = (&mirror["port"], number(&mirror["sizeBytes"]) / 4096 - 1);
    lab.node("node-1").run(&format!("dd if=/dev/urandom of=/dev/drbd{port} bs=4K seek={last} count=1 conv=fsync"));
    lab.ctl("container stop last --wait");
    lab.node("node-1").power_off();
    lab.node("node-2").heal(&[Network::Storage]);
    lab.boot("node-1");
    assert_eq!(lab.stop_and_compare("last"), Ok(()));
    lab.ctl("container delete last --wait");
}

fn dropped_copy_can_be_promoted_and_a_snapshot_in_a_sync_is_refused(lab: &VmLab) {
    lab.run_records("dropped", OWN, &format!("{ON_FIRST_TWO} -- /bin/busybox sleep 1d"));
    write_mib(lab, "dropped", "content", 70);
    let sum = || inside(lab, "dropped", "/bin/busybox crc32 /data/content");
    let before = sum();
    lab.await_whole();
    lab.ctl(&format!("container move dropped --to {THIRD} --restart --no-wait"));
    await_alarm(lab, "catching up");
    lab.ctl(&format!("storage set {OWN} --sync-rate 1MiB"));
    lab.node("node-1").power_off();
    await_alarm(lab, "storage promote --container dropped --node node-2");
    lab.ctl(&format!("storage set {OWN} --sync-rate 200MiB"));
    within(PATIENCE, "node-1 is fenced", || {
        lab.try_ctl("storage promote --container dropped --node node-2 --accept-data-loss").ok()
    });
    await_alarm(lab, "catching up");
    lab.ctl(&format!("storage set {OWN} --sync-rate 1MiB"));
    lab.ctl("container start dropped --wait");
    assert_says(&lab.try_ctl("container snapshot dropped early").expect_err("it has no room"), "cannot during a sync");
    lab.ctl(&format!("storage set {OWN} --sync-rate 200MiB"));
    assert_eq!((sum(), lab.stop_and_compare("dropped")), (before, Ok(())));
}

#[test]
#[ignore = "tests/group mirror-disks"]
fn copies_are_made_quickly_and_gently() {
    let stories = stories![
        new_copy_takes_the_room_and_time_of_the_content,
        syncs_queue_and_cost_no_lease_on_a_slow_link,
        last_blocks_are_synced_after_a_reboot_of_the_source,
        dropped_copy_can_be_promoted_and_a_snapshot_in_a_sync_is_refused,
    ];
    tell(&Options { storages: Storages::Mirror, has_third: true, ..Options::default() }, stories);
}
