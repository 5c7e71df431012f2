//! Drawn histories on a cluster with restic. `tests/tests/backup_histories.rs` plays many more on the decisions alone.

use tests::backup_histories::{History, Step};

use super::*;

const STEPS: usize = 40;

fn play(lab: &Lab, step: &Step) {
    println!("{step:?}");
    match step {
        Step::Create { name, disks } => {
            run(
                lab,
                name,
                &disks.iter().map(|it| format!("--shared-disk {it}=/{it},claim=asked ")).collect::<String>(),
            );
        }
        Step::Rename { from, to } => drop(lab.line(&format!("container rename {from} {to}"))),
        Step::Delete(name) => drop(lab.line(&format!("container delete {name} --wait"))),
        Step::Stop(name) => drop(lab.line(&format!("container stop {name} --wait"))),
        Step::Start(name) => drop(lab.line(&format!("container start {name} --wait"))),
        Step::Write { name, disks, value } => {
            script(
                lab,
                name,
                &format!("for top in data {}; do echo {value} >/$top/value; done; sync", disks.join(" ")),
            );
        }
        Step::AddDisk(name) => drop(lab.line(&format!("disk add {name} --storage shared --size 64MiB --together"))),
        Step::RemoveDisk(name) => drop(lab.line(&format!("disk remove {name}"))),
        Step::MoveDisk { disk, to } => {
            lab.line(&format!("disk move {disk} --to {to}"));
            lab.await_holder(disk, to);
        }
        Step::Save(name) => drop(back_up(lab, name)),
        Step::SaveDisk(name) => drop(lab.line(&format!("backup now --disk {name}"))),
        Step::Tidy => drop(lab.line("backup forget")),
    }
}

fn value(lab: &Lab, container: &str, top: &str) -> u64 {
    script(lab, container, &format!("cat /{top}/value 2>/dev/null || echo 0")).trim().parse().expect("a number")
}

fn comes_back(test: &str, seed: u64) {
    with_vault(&format!("backups::histories::{test}"), 256, |lab| {
        let mut history = History::new(seed);
        lab.line("backup schedule --keep-last 1 --keep-within 0");
        (0..STEPS).for_each(|_| play(lab, &history.step()));
        // Without a schedule the manifest follows the next backup.
        let last = *history.containers.keys().next().expect("this seed leaves a container");
        for step in [Step::Save(last), Step::Tidy] {
            history.note(&step);
            play(lab, &step);
            settle(lab);
        }
        println!("{}", said(lab, "backup list"));

        let lab = &lab.replace();
        add_vault(lab);
        let is_whole = history.containers.values().all(|it| it.files.saved.is_some())
            && history.disks.values().all(|it| it.files.saved.is_some() || !it.is_used);
        let restored = lab.say(&["backup", "restore-cluster", "--old-cluster-is-off"]);
        assert_eq!(restored.is_ok(), is_whole, "{restored:?}");
        let listed = lab.line("container list")["containers"].as_array().map_or(0, Vec::len);
        assert_eq!(listed, history.containers.len(), "{}", said(lab, "container list"));
        for (name, saved) in history.containers.iter().filter_map(|(name, it)| Some((name, it.files.saved?))) {
            lab.line(&format!("container start {name} --wait"));
            assert_eq!(value(lab, name, "data"), saved, "{name}");
        }
        play(lab, &Step::Create { name: "reader", disks: history.disks.keys().copied().collect() });
        for (disk, saved) in history.disks.iter().filter_map(|(name, it)| Some((*name, it.files.saved?))) {
            play(lab, &Step::MoveDisk { disk, to: "reader" });
            assert_eq!(value(lab, "reader", disk), saved, "disk {disk}");
        }
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn first_history_comes_back() {
    comes_back("first_history_comes_back", 1662);
}

#[test]
#[ignore = "tests/group lab-long"]
fn second_history_comes_back() {
    comes_back("second_history_comes_back", 158);
}

#[test]
#[ignore = "tests/group lab-long"]
fn third_history_comes_back() {
    comes_back("third_history_comes_back", 2202);
}
