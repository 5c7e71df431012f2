//! Cuts the power while the disks have unflushed writes, on three file systems at once. Beside each volume lies one with a
//! planted missing flush, which must lose data in the same cut. Otherwise the cut would prove nothing.

use tests::processes::releases;
use tests::vm_lab::at_once;

use super::*;

const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];

/// Starts the containers with the planted fault, and returns their names. The others are named after their file system.
fn run_planted(lab: &VmLab, story: &str, command: &str) -> [String; 3] {
    let planted = FILE_SYSTEMS.map(|storage| {
        let (name, fixed) =
            (format!("{story}-{storage}"), "--preferred-owner node-1 --disk 64MiB --restart always:100/1h");
        if lab.try_ctl(&format!("container start {storage} --wait")).is_err() {
            lab.run_records(storage, storage, &format!("{fixed} -- /bin/records {storage} /data 1"));
        }
        lab.run_records(&name, storage, &format!("{fixed} -- {}", command.replace("NAME", &name)));
        name
    });
    lab.await_whole();
    for name in FILE_SYSTEMS.into_iter().filter(|name| lab.node_of(name) != "node-1") {
        lab.ctl(&format!("container move {name} --to node-1 --restart"));
    }
    // The cuts must meet the settings that are in question: DRBD flushes only on Btrfs.
    for (name, ordering) in FILE_SYSTEMS.into_iter().zip(["wo:d", "wo:d", "wo:f"]) {
        let port = &lab.container(name)["mirror"]["port"];
        assert_says(&lab.node("node-2").run(&format!("grep -A1 '^ *{port}:' /proc/drbd")), ordering);
    }
    planted
}

/// Makes the kernel drop the flushes to those files of the copies.
fn plant(lab: &VmLab, node: &str, planted: &[String], files: &str) {
    let paths: Vec<String> = planted.iter().map(|name| format!("{}/{files}", lab.copy_of(name))).collect();
    lab.node(node).run(&format!(
        "sync; for file in {}; do
            chattr -S $file
            device=$(grep -lx $file /sys/block/loop*/loop/backing_file)
            echo write through >${{device%/loop/*}}/queue/write_cache
        done",
        paths.join(" ")
    ));
}

/// Holds the flushes of all disks of `nodes`, and cuts their power after `meanwhile`.
fn cut(lab: &VmLab, nodes: &[&str], meanwhile: impl FnOnce()) {
    let disks = || nodes.iter().flat_map(|node| FILE_SYSTEMS.map(|name| lab.disk(node, name)));
    disks().for_each(|disk| disk.hold_flushes());
    within(PATIENCE, "every disk holds a flush", || disks().try_for_each(|disk| disk.holds_a_flush().then_some(())));
    meanwhile();
    nodes.iter().for_each(|node| lab.node(node).power_off());
    let dropped: Vec<usize> = disks().map(|disk| disk.dropped()).collect();
    println!("writes dropped: {dropped:?}");
    assert!(!dropped.contains(&0));
}

fn judge(lab: &VmLab, planted: &[String], is_harmed: impl Fn(&str) -> bool + Sync) {
    FILE_SYSTEMS.iter().for_each(|name| _ = lab.records.more(name, 2));
    at_once(planted, |name| drop(lab.ctl(&format!("container stop {name} --wait"))));
    at_once(&FILE_SYSTEMS, |name| drop(lab.ctl(&format!("container stop {name} --wait"))));
    FILE_SYSTEMS.iter().for_each(|name| assert_eq!(lab.faults_of_volume(name), NO_FAULTS));
    let unharmed: Vec<_> = planted.iter().filter(|name| !is_harmed(name)).collect();
    assert!(unharmed.is_empty(), "the planted fault was not found in {unharmed:?}");
    at_once(planted, |name| drop(lab.ctl(&format!("container delete {name} --wait"))));
}

fn both_lose_their_caches(lab: &VmLab) {
    let planted = run_planted(lab, "both", "/bin/records NAME /data 1");
    NODES.iter().for_each(|node| plant(lab, node, &planted, "data"));
    cut(lab, &NODES, || at_once(&planted, |name| _ = lab.records.more(name, 2)));
    lab.boot_all(&NODES);
    judge(lab, &planted, |name| !lab.faults_of_volume(name).is_empty());
}

/// The other copy has every write, but the primary must know afterwards where its own may differ.
fn primary_loses_its_cache(lab: &VmLab) {
    let planted = run_planted(lab, "primary", "/bin/busybox sleep 1d");
    plant(lab, "node-1", &planted, "{data,metadata}");
    let write = |name: &String| format!("dd if=/dev/urandom of={}/new bs=1M count=6 oflag=direct &", lab.data_of(name));
    let script = planted.iter().map(write).collect::<String>() + " wait";
    cut(lab, &["node-1"], || drop(lab.node("node-1").run(&script)));
    lab.boot("node-1");
    judge(lab, &planted, |name| lab.stop_and_compare(name).is_err());
}

/// The primary forgets a write as soon as the secondary begins to flush it, so no later sync would send it again. All
/// volumes are at rest and then get one write, which nothing overwrites.
fn secondary_loses_its_cache(lab: &VmLab) {
    let (planted, primary) = (run_planted(lab, "secondary", "/bin/busybox sleep 1d"), lab.node("node-1"));
    let write = |names: [&str; 3]| {
        let dd = "dd if=/dev/urandom bs=4k count=1 oflag=direct conv=notrunc status=none";
        names.map(|name| format!("{dd} of={}/block >/dev/null 2>&1 & ", lab.data_of(name))).concat()
    };
    let [to_sound, to_planted] = [FILE_SYSTEMS, planted.each_ref().map(String::as_str)].map(write);
    primary.run(&format!("pkill -STOP -x records; {to_sound} {to_planted} wait; sync; sync"));
    let files = planted.each_ref().map(|name| format!("{}/data", lab.copy_of(name))).join(" ");
    lab.node("node-2").run(&format!("chattr -S {files}; sync"));
    cut(lab, &["node-2"], || drop(primary.run(&format!("({to_sound}); {to_planted} wait; sleep 1"))));
    primary.run("pkill -CONT -x records");
    lab.boot("node-2");
    judge(lab, &planted, |name| lab.stop_and_compare(name).is_err());
}

/// The planted volumes get a cut of their own, because the sync of a sound one would flush their disk all the time.
/// It comes last, because no sync runs once their damage is found.
fn target_of_a_sync_loses_its_cache(lab: &VmLab) {
    let (planted, target) = (run_planted(lab, "target", "/bin/busybox sleep 1d"), lab.node("node-2"));
    let set_rate = |rate| FILE_SYSTEMS.map(|storage| lab.ctl(&format!("storage set {storage} --sync-rate {rate}")));
    for (names, is_planted) in [(FILE_SYSTEMS, false), (planted.each_ref().map(String::as_str), true)] {
        set_rate("1MiB");
        let ports = names.map(|name| lab.container(name)["mirror"]["port"].to_string()).join(", ");
        target.run(&format!(
            "nft 'table inet lab {{ chain in {{ type filter hook input priority 0; tcp dport {{ {ports} }} drop; tcp sport {{ {ports} }} drop; }}; }}'"
        ));
        // DRBD writes its bitmap after each 16 MiB extent, and the disk recognizes only the second of those writes.
        at_once(&names, |name| write_mib(lab, name, "new", 36));
        for name in names.iter().filter(|_| is_planted) {
            target.run(&format!("chattr -S {}/data", lab.copy_of(name)));
        }
        let disks = FILE_SYSTEMS.map(|storage| lab.disk("node-2", storage));
        disks.iter().for_each(|disk| disk.let_a_bitmap_overtake());
        target.run("nft delete table inet lab");
        within(PATIENCE, "each sync is cut off", || disks.iter().all(|disk| disk.holds_a_flush()).then_some(()));
        cut(lab, &["node-2"], || ());
        set_rate("200MiB");
        lab.boot("node-2");
        lab.await_whole();
    }
    judge(lab, &planted, |name| lab.stop_and_compare(name).is_err());
}

#[test]
#[ignore = "tests/group mirror-power-cuts"]
fn synced_data_outlasts_disks_that_lose_their_cache() {
    let options = Options { storages: Storages::Mirror, faulty_disks: &FILE_SYSTEMS, ..Options::relaxed() };
    tell(
        &options,
        stories![
            both_lose_their_caches,
            primary_loses_its_cache,
            secondary_loses_its_cache,
            target_of_a_sync_loses_its_cache
        ],
    );
}

/// The primary has the agent of the last release.
#[test]
#[ignore = "tests/group mirror-power-cuts"]
fn synced_data_outlasts_lost_caches_in_a_pair_of_two_versions() {
    releases::last("power cuts in a pair of two versions", |release| {
        let released = Some(release.programs.clone());
        let options =
            Options { storages: Storages::Mirror, faulty_disks: &FILE_SYSTEMS, released, ..Options::relaxed() };
        let upgrade_secondary = |lab: &VmLab| lab.upgrade("node-2");
        let stories =
            stories![upgrade_secondary, both_lose_their_caches, secondary_loses_its_cache, primary_loses_its_cache];
        tell(&options, stories);
    });
}
