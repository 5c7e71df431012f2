//! Faults in the middle of a backup leave no paused container, no lock and no half backup, and cost no lease.

use tests::lab::{contains, pids};

use super::*;

pub(super) fn processes_with(words: &[u8]) -> Vec<i32> {
    let has = |pid: &i32| contains(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default(), words);
    pids().into_iter().filter(has).collect()
}

/// Orders a backup of new files, and stops restic while the container is paused. Returns restic's process.
fn hold_in_pause(lab: &Lab, name: &str) -> i32 {
    script(lab, name, "dd if=/dev/urandom of=/data/file bs=1M count=30 2>/dev/null");
    lab.line(&format!("backup now {name} --no-wait"));
    let deadline = now_ns() + 60_000_000_000;
    // The pause lasts a fraction of a second, so this does not sleep.
    while processes_with(b"\0pause\0").is_empty() {
        assert!(now_ns() < deadline, "waited in vain: {name} is paused");
    }
    let restic = *processes_with(b"\0backup\0--json\0").first().expect("restic runs during the pause");
    lab.signal(restic, Signal::STOP);
    // The end of each story checks that every lock goes.
    assert!(locks() >= 1, "restic has locked the repository");
    restic
}

fn locks() -> usize {
    fs::read_dir(Path::new(VAULT).join("locks")).expect("a repository").count()
}

/// Waits until the last backup that was ordered has ended, and returns its run.
fn ended(lab: &Lab) -> Value {
    until("the backup has ended", || {
        let runs = lab.try_ctl(&["backup", "runs", "--all"]).ok()?["runs"].as_array()?.clone();
        let last = runs.into_iter().rfind(|run| run["scheduled"] == false)?;
        (number(&last["endedUnixMs"]) > 0).then_some(last)
    })
}

/// Checks that `count` backups are listed, of which the newest has the container's file, and that no lock stays.
fn assert_sound(lab: &Lab, name: &str, count: usize) {
    until_so("the locks are removed", || locks() == 0);
    assert_eq!(backups_of(lab, name).len(), count);
    lab.line(&format!("backup restore {name} --path /data/file --to /data/back"));
    script(lab, name, "cmp /data/file /data/back");
    restic(&["check", "--no-lock"]);
}

#[test]
#[ignore = "tests/group lab-long"]
fn power_cut_new_leader_and_dead_agent_cost_nothing() {
    with_vault("backups::failures::power_cut_new_leader_and_dead_agent_cost_nothing", 512, |lab| {
        lab.line("backup schedule --pause-max 2m");
        run(lab, "web", "--preferred-owner node-1");

        let (restic, leader) = (hold_in_pause(lab, "web"), lab.leader());
        lab.dev("kill", &[&leader]);
        until_so("another member leads", || lab.leader() != leader);
        lab.signal(restic, Signal::CONT);
        let run = ended(lab);
        assert_eq!((&run["state"], &run["interruptions"]), (&json!("RUN_STATE_DONE"), &json!(0)), "{run}");
        lab.dev("power-on", &[&leader]);

        let restic = hold_in_pause(lab, "web");
        lab.dev("kill", &["node-1", "--service", "agent"]);
        until_so("the pause has ended with the agent", || processes_with(b"\0pause\0").is_empty());
        lab.signal(restic, Signal::CONT);
        assert_eq!(ended(lab)["state"], "RUN_STATE_DONE");
        assert_eq!(script(lab, "web", "echo $QUORATE_EPOCH"), "1\n");
        assert_eq!(lab.fencings(), Vec::<String>::new());

        hold_in_pause(lab, "web");
        lab.dev("kill", &["node-1"]);
        let run = ended(lab);
        assert!(run["state"] == "RUN_STATE_DONE" && run["interruptions"] == 1 && run["node"] != "node-1", "{run}");
        assert_sound(lab, "web", 3);
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn stuck_backup_pauses_no_longer_than_its_limit_and_the_next_node_goes_on_incrementally() {
    let test =
        "backups::failures::stuck_backup_pauses_no_longer_than_its_limit_and_the_next_node_goes_on_incrementally";
    with_vault(test, 256, |lab| {
        add_storages(lab);
        lab.line("backup schedule --pause-max 3s");
        run(lab, "web", "--storage images --preferred-owner node-1");
        let restic_process = hold_in_pause(lab, "web");
        assert_eq!(script(lab, "web", "echo $QUORATE_EPOCH"), "1\n", "it goes on while restic is stuck");
        lab.signal(restic_process, Signal::CONT);
        let run = ended(lab);
        assert!(run["made"]["smeared"] == true && number(&run["pauseMs"]) < 5_000, "{run}");

        lab.line("backup schedule --pause-max 40s");
        script(lab, "web", "sync");
        back_up(lab, "web");
        lab.dev("kill", &["node-1"]);
        until_so("it runs elsewhere", || {
            lab.containers(&["web".into()]).iter().all(|it| it.running && it.node != "node-1")
        });
        back_up(lab, "web");
        let listed: Value =
            serde_json::from_str(&restic(&["snapshots", "--json", "--no-lock", "--host", "web", "--latest", "1"]))
                .expect("JSON");
        let summary = &listed[0]["summary"];
        let count = |name: &str| summary[name].as_u64().expect("a number");
        // The definition and the notes of the last start are new each time.
        assert!(count("files_new") + count("files_changed") < 8 && count("data_added") < 100_000, "{summary}");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn live_move_ends_the_pause_and_the_backup_is_made_on_the_new_node() {
    let test = "backups::failures::live_move_ends_the_pause_and_the_backup_is_made_on_the_new_node";
    if !has_tools(test, &[]) {
        return;
    }
    tests::lab::moves::tell(test, |lab| {
        import_shell(lab);
        add_vault(lab);
        lab.line("backup schedule --pause-max 2m");
        run(lab, "web", "--preferred-owner node-1");
        let restic = hold_in_pause(lab, "web");
        lab.line("container move web --live");
        lab.signal(restic, Signal::CONT);
        let run = ended(lab);
        assert!(run["state"] == "RUN_STATE_DONE" && run["node"] == "node-2", "{run}");
        assert_eq!(script(lab, "web", "echo $QUORATE_EPOCH").trim(), "2");
        assert_sound(lab, "web", 1);
        lab.line("container snapshot web moved");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn full_target_fails_the_backup_and_nothing_else() {
    with_vault("backups::failures::full_target_fails_the_backup_and_nothing_else", 64, |lab| {
        run(lab, "web", "");
        script(lab, "web", "dd if=/dev/urandom of=/data/file bs=1M count=20 2>/dev/null");
        fs::write("/mnt/ballast", vec![1; 56 << 20]).expect("room");
        refused(lab, "backup now web", "No space left on device");
        assert_eq!((backups_of(lab, "web").len(), script(lab, "web", "echo $QUORATE_EPOCH").as_str()), (0, "1\n"));
        assert!(said(lab, "backup status web").contains("No space left on device"));
        fs::remove_file("/mnt/ballast").expect("it is there");
        back_up(lab, "web");
        assert_sound(lab, "web", 1);
    });
}
