//! A node loses its power at each step of a growth, a snapshot, a restore and a move between storages. The node itself
//! watches for the step, because some last only milliseconds. Afterwards the volume must mount without a repair, and
//! have its file with the right checksum, and every record. `QUORATE_STORY` selects steps by their name.

use tests::vm_lab::san::SPARE_LUN;
use tests::vm_lab::{nfs, storage};

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Work {
    Growth,
    Snapshot,
    Restore,
    Move,
}

/// A name, the work, and a script that ends at the step. It has the container's folder on the node in `$volume`.
const STEPS: [(&str, Work, &str); 11] = [
    ("growth-begins", Work::Growth, "logs 'resizing filesystem'"),
    ("growth-is-half-done", Work::Growth, "logs 'resizing filesystem'; sleep 1"),
    ("growth-is-done", Work::Growth, "logs 'resized filesystem'"),
    ("snapshot-needs-room", Work::Snapshot, "logs 'resizing filesystem'; sleep 1"),
    ("snapshot-copies", Work::Snapshot, r#"await exists "$volume.snapshots/*.*/*""#),
    ("snapshot-is-renamed", Work::Snapshot, r#"await exists "$volume.snapshots/+([0-9])""#),
    ("restore-copies", Work::Restore, r#"await exists "$volume.new/*""#),
    ("restore-swaps", Work::Restore, "await test -e $volume.new; await test ! -e $volume.new"),
    ("move-copies-ahead", Work::Move, "await runs rsync"),
    ("move-copies-the-rest", Work::Move, "await eval '! runs records'; await runs rsync"),
    ("move-has-switched", Work::Move, "await eval '! runs records'; await runs records"),
];

/// The functions of those scripts. They start no programs while they wait, which would take the only processor.
const WATCHER: &str = r#"shopt -s extglob dotglob; set +e; exec 9<> <(:)
    logs() { grep -qm1 "$1" < <(dmesg --follow-new); }
    await() { until "$@"; do read -t 0.02 -u 9; done; }
    exists() { set -- $1; [ -e "$1" ]; }
    runs() { for name in /proc/[0-9]*/comm; do read name <$name && [ "$name" = $1 ] && return; done; false; }"#;

/// The storage of the containers, and the one to which they move.
struct Places {
    own: String,
    other: String,
}

fn checksum(lab: &VmLab, container: &str) -> String {
    inside(lab, container, "/bin/busybox md5sum /data/file")
}

fn fill(lab: &VmLab, container: &str) -> String {
    inside(lab, container, "/bin/busybox dd if=/dev/urandom of=/data/file bs=1M count=8 conv=fsync");
    checksum(lab, container)
}

fn cut_at(lab: &VmLab, places: &Places, (name, work, step): (&str, Work, &str)) {
    let is_image = lab.storages == Storages::Nfs;
    // From this size on, a growth lasts for several commits of the journal.
    let size = if step.contains("resiz") { "900MiB" } else { "128MiB" };
    lab.run_writer(name, &places.own, &format!("--disk {size}"));
    let expected = fill(lab, name);
    lab.await_whole();
    let node = lab.node_of(name);
    let volume = match lab.image_of(name, "4.2").split_once("/containers/") {
        Some((_, rest)) if is_image => {
            format!("{}/containers/{}", nfs::mount_point("4.2"), rest.replace("/.quorate/area.img", ""))
        }
        _ => lab.data_of(name),
    };
    lab.ctl(&format!("node cordon {}", other(node)));
    if work == Work::Restore {
        lab.ctl(&format!("snapshot create {name} first"));
        assert_ne!(fill(lab, name), expected);
        lab.ctl(&format!("container stop {name} --wait"));
    }

    let cut = "echo b >/proc/sysrq-trigger";
    lab.node(node).run(&format!("sync -f /; volume={volume}\n({WATCHER}\n{step}; {cut}) >/dev/null 2>&1 &\nsleep 1"));
    lab.ctl(&match work {
        // An image grows at its next start.
        Work::Growth if is_image => format!("container set {name} --disk 1900MiB --now"),
        Work::Growth => format!("container set {name} --disk 1900MiB"),
        Work::Snapshot => format!("snapshot create {name} first --no-wait"),
        Work::Restore => format!("snapshot restore {name} first --no-wait"),
        Work::Move => format!("container move {name} --storage {} --to {node} --no-wait", places.other),
    });
    within(PATIENCE, "the work reaches that step", || (!lab.node(node).is_on()).then_some(()));
    lab.ctl(&format!("node uncordon {}", other(node)));
    lab.boot(node);

    within(PATIENCE, "the work has ended", || {
        let operations = lab.json("operation list")["operations"].take();
        let is_running = |it: &serde_json::Value| {
            it["state"].as_str().is_some_and(|state| state.ends_with("RUNNING") || state.ends_with("WAITING"))
        };
        (!operations.as_array().into_iter().flatten().any(is_running)).then_some(())
    });
    within(PATIENCE, "it starts", || lab.try_ctl(&format!("container start {name} --no-wait")).ok());
    lab.records.more(name, 3);
    assert_eq!(checksum(lab, name), expected);
    if work != Work::Restore {
        assert_eq!(lab.records.disorder(name), None);
    }
    let closed = lab.events("container-closed").concat();
    assert!(!closed.contains("could not start"), "{closed}");
    assert_eq!(lab.events("file-system-repaired"), NO_FAULTS);

    lab.ctl(&format!("container delete {name} --wait"));
    for storage in [&places.own, &places.other].into_iter().filter(|_| lab.storages == Storages::San) {
        lab.ctl(&format!("storage discard {storage} --all"));
    }
}

fn cut_at_each_step(storages: Storages, add_other: impl FnOnce(&VmLab) -> Places) {
    let words = std::env::var("QUORATE_STORY").unwrap_or_default();
    let steps = STEPS.into_iter().filter(|(name, ..)| words.split(',').any(|word| name.contains(word)));
    with_lab(&Options { storages, ..Options::relaxed() }, |lab| {
        let places = add_other(lab);
        // The snapshots of an image lie beside it.
        for step in steps.filter(|(name, ..)| storages != Storages::Nfs || *name != "snapshot-needs-room") {
            lab.begin_story();
            let began = Instant::now();
            cut_at(lab, &places, step);
            println!("{}: passed in {:.0?}", step.0, began.elapsed());
        }
    });
}

fn add_second(lab: &VmLab, place: &str) -> Places {
    copy_templates(lab, "two");
    lab.ctl(&format!("storage add two {place} --size 128MiB"));
    Places { own: OWN.to_owned(), other: "two".to_owned() }
}

#[test]
#[ignore = "tests/group work-cuts"]
fn power_cut_at_each_step_of_work_on_a_mirror() {
    cut_at_each_step(Storages::Mirror, |lab| add_second(lab, "--mirror /srv/two --first-port 21000"));
}

#[test]
#[ignore = "tests/group work-cuts"]
fn power_cut_at_each_step_of_work_on_ceph() {
    cut_at_each_step(Storages::Rbd, |lab| {
        add_second_pool(lab);
        add_second(lab, "--rbd second")
    });
}

#[test]
#[ignore = "tests/group work-cuts"]
fn power_cut_at_each_step_of_work_on_a_san() {
    cut_at_each_step(Storages::San, |lab| add_second(lab, &format!("--device {SPARE_LUN}")));
}

#[test]
#[ignore = "tests/group work-cuts"]
fn power_cut_at_each_step_of_work_on_nfs() {
    cut_at_each_step(Storages::Nfs, |_| Places { own: storage("4.2"), other: storage("4.1") });
}
