//! A node that was cut off goes on writing when the cut heals. None of that may reach the files of a successor.

use tests::processes::releases;
use tests::vm_lab::{Options, PATIENCE, VmLab, hold, nfs, storage, within};

use super::*;

/// Cuts node-1 off until each of `writers` has written on node-2, and lets it return.
fn cut_and_heal(lab: &VmLab, writers: &[&str]) {
    let epochs: Vec<u64> = writers.iter().map(|writer| lab.records.more(writer, 5).epoch).collect();
    lab.node("node-1").cut(&BOTH);
    // Records that were in flight have arrived by now, so further ones come from the other node.
    hold(2);
    for (writer, epoch) in writers.iter().zip(epochs) {
        let last = lab.records.more(writer, 30);
        assert!(*writer == "disk" || last.epoch > epoch, "{writer} still writes as epoch {epoch}");
    }
    lab.node("node-1").heal(&BOTH);
    within(PATIENCE, "node-1 has sent all that it had", || {
        // A container that may run only there gets a new loop device, perhaps before the last old one has gone.
        let cleared = lab.node("node-1").run("grep 'abandoned container is cleared away' /var/log/agent || true");
        let is_empty = lab.node("node-1").run("losetup --list --noheadings").is_empty();
        (is_empty || cleared.lines().count() == writers.len()).then_some(())
    });
    lab.await_node("node-1");
}

/// Cuts the power of node-2, so that only what is in the images counts.
fn judge_after_power_cut(lab: &VmLab, writers: &[(&str, &str)]) {
    lab.node("node-2").power_off();
    let image = |(writer, version): &(&str, &str)| {
        let faults = lab.records.faults(writer, &lab.server, &lab.image_of(writer, version), "/data");
        faults.into_iter().map(|fault| format!("{writer}: {fault}")).collect::<Vec<_>>()
    };
    assert_eq!(writers.iter().flat_map(image).collect::<Vec<_>>(), NO_FAULTS);
}

pub fn cut_that_heals_loses_no_record_on_any_version_of_nfs(lab: &VmLab) {
    lab.ctl(&format!("storage add folders --directory {}", nfs::mount_point(nfs::SPARE)));
    lab.ctl(&format!("disk add shared --storage {} --size 128MiB", storage("4.2")));
    let programs = [("on-3", "3"), ("on-41", "4.1"), ("on-42", "4.2")];
    for (name, version) in programs {
        lab.run_writer(name, &storage(version), "--preferred-owner node-1");
    }
    lab.run_records("system", "folders", "--preferred-owner node-1 --disk 128MiB");
    for (name, node, rank) in [("holder", "node-1", 1), ("standby", "node-2", 2)] {
        let rest = format!("--possible-owner {node} --shared-disk shared=/shared,rank={rank}");
        lab.run_records(name, &storage("4.2"), &format!("{rest} -- /bin/records disk /shared"));
        lab.records.more("disk", 1);
    }
    cut_and_heal(lab, &["on-3", "on-41", "on-42", "system", "disk"]);

    lab.node("node-1").power_off();
    judge_after_power_cut(lab, &[programs.as_slice(), &[("system", nfs::SPARE)]].concat());
    let disk = format!("{}/4.2/disks/*/disk.img", nfs::EXPORT);
    assert_eq!(lab.records.faults("disk", &lab.server, &disk, ""), NO_FAULTS);
    assert_eq!(lab.events("node-class-changed"), NO_FAULTS, "tasks that wait for a fenced image cost no class");
}

/// The first epoch writes without a sync. The next one overwrites those lines, and syncs.
const OVERWRITER: &str = r#"B=/bin/busybox
    if [ $QUORATE_EPOCH = 1 ]; then exec 1<>/data/table; $B sleep 9999 | while :; do echo OLD; read -t 0.2; done; fi
    $B yes NEW | $B head -5000 | $B dd of=/data/table conv=notrunc,fsync; $B touch /data/synced; $B sleep 9999"#;

pub fn new_volume_on_a_directory_is_an_image_and_plain_files_wait(lab: &VmLab) {
    lab.ctl(&format!("storage add folders --directory {}", nfs::mount_point(nfs::SPARE)));
    lab.run_writer("fresh", "folders", "--disk 128MiB");
    let node = lab.node_of("fresh");
    let create = format!(
        "container create plain --storage folders --template records --memory 64MiB --stop-grace 1s \
         --preferred-owner {node} -- /bin/sh -c"
    );
    lab.try_words(&create.split_whitespace().chain([OVERWRITER]).collect::<Vec<_>>()).expect("it is created");
    // A volume that has plain files keeps them, as those of earlier releases do.
    let image = lab.image_of("plain", nfs::SPARE);
    let (volume, _) = image.split_once("/.quorate").expect("an image lies in the agent's folder");
    lab.server.run(&format!("mkdir -p {volume}; touch {volume}/table"));
    lab.ctl("container start plain --wait");
    assert_eq!(lab.node_of("plain"), node);
    await_words(lab, "status", "plain cannot fail over");
    await_words(lab, "storage show folders", "late writes can damage the plain files of plain,");

    let epoch = lab.records.more("fresh", 10).epoch;
    lab.node(node).cut(&BOTH);
    lab.records.first("fresh", |ack| ack.epoch > epoch);
    await_words(lab, "container why plain", "its node may still send late writes");
    // Its heartbeats alone prove nothing, because its kernel still has those writes.
    lab.node(node).heal(&[Network::Heartbeats]);
    hold(15);
    lab.server.run(&format!("[ ! -e {volume}/synced ]"));

    lab.node(node).heal(&BOTH);
    lab.server.run(&format!("until [ -e {volume}/synced ]; do sleep 1; done"));
    lab.await_node(node);
    lab.node(node).run("sync");
    assert_eq!(lab.server.run(&format!("sort -u {volume}/table")), "NEW\n");
    assert_eq!(lab.faults("fresh", nfs::SPARE), NO_FAULTS);
}

pub fn writable_folder_waits_until_the_risk_is_accepted(lab: &VmLab) {
    lab.server.run(&format!("mkdir -m 777 {}/3/nas", nfs::EXPORT));
    lab.ctl(&format!("folder add nas {0}/nas --mount-point {0}", nfs::mount_point("3")));
    lab.run_writer("sharing", &storage("4.2"), "--folder nas=/shared");
    await_words(lab, "status", "`quoratectl folder set nas --accept-late-writes on`");

    let (node, epoch) = (lab.node_of("sharing"), lab.records.more("sharing", 3).epoch);
    lab.node(node).power_off();
    await_words(lab, "alarms", "wait, because nothing would refuse their late writes");
    assert_eq!(lab.node_of("sharing"), node);
    lab.ctl("folder set nas --accept-late-writes on");
    lab.records.first("sharing", |ack| ack.epoch > epoch);
    assert_eq!(lab.faults("sharing", "4.2"), NO_FAULTS);
}

#[test]
#[ignore = "tests/group nfs-releases"]
fn image_of_a_released_version_is_fenced_from_its_next_start() {
    releases::last("images of the last release on NFS", |release| {
        // An emulated machine may need longer than the default lease to start a new agent and its guard.
        let options = Options { released: Some(release.programs.clone()), ..Options::relaxed() };
        // Each lab needs a thread, whose network namespace it replaces.
        std::thread::scope(|scope| drop(scope.spawn(|| with_lab(&options, upgrade_and_cut))));
    });
}

fn upgrade_and_cut(lab: &VmLab) {
    lab.run_writer("old", &storage("4.2"), "--preferred-owner node-1");
    NODES.iter().for_each(|node| lab.upgrade(node));
    NODES.iter().for_each(|node| lab.await_node(node));
    lab.ctl("container restart old --wait");
    assert_eq!(lab.node_of("old"), "node-1");
    lab.records.more("old", 1);
    let images: Vec<String> = nfs::delegations(&lab.server).into_iter().filter(|it| it.contains(".img")).collect();
    assert_eq!(images, NO_FAULTS, "the delegation of the older agent is returned");
    cut_and_heal(lab, &["old"]);
    lab.node("node-1").power_off();
    judge_after_power_cut(lab, &[("old", "4.2")]);
}

pub fn failed_file_system_ends_its_epoch_and_its_repair_is_reported(lab: &VmLab) {
    lab.run_writer("web", &storage("4.2"), "");
    let ends = |words: &str| {
        within(PATIENCE, words, || lab.events("container-closed").into_iter().find(|it| it.contains(words)))
    };
    // As a late order of an earlier holder would.
    let epoch = lab.records.more("web", 1).epoch;
    lab.server.run(&format!("chown 0 {}", lab.image_of("web", "4.2")));
    ends("another node has taken");
    let epoch = lab.records.first("web", |ack| ack.epoch > epoch).epoch;

    lab.node(lab.node_of("web")).run("for it in /sys/fs/ext4/loop*; do echo test >$it/trigger_fs_error; done");
    ends("has failed");
    lab.records.first("web", |ack| ack.epoch > epoch);
    let repaired = within(PATIENCE, "the repair is reported", || lab.events("file-system-repaired").pop());
    assert_says(&repaired, "web");
    assert_eq!(lab.faults("web", "4.2"), NO_FAULTS);
}
