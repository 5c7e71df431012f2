//! `cluster update` with a played `systemctl`: the test cuts the power of a node that has asked for a reboot.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use super::*;
use tests::lab::balanced::{Prober, longest_silence};
use tests::lab::namespaces::DISK;

const ADDRESS: &str = "10.78.0.80";

fn file(name: &str) -> PathBuf {
    Path::new(DISK).join(name)
}

fn install(name: &str, script: &str) {
    fs::write(file(name), format!("#!/bin/sh\n{script}\n")).expect("a script");
    fs::set_permissions(file(name), fs::Permissions::from_mode(0o755)).expect("a program");
}

/// Plays reboots until the update has ended. Returns it, and the nodes that have rebooted.
fn follow(lab: &Lab) -> (Value, Vec<String>) {
    let mut rebooted = Vec::new();
    loop {
        let status = || lab.line("cluster update --status");
        until_so("a reboot or the end", || file("reboot").exists() || status()["status"] != "UPDATE_STATUS_RUNNING");
        let update = status();
        if fs::remove_file(file("reboot")).is_err() {
            return (update, rebooted);
        }
        let node = update["nodes"].as_array().into_iter().flatten().find(|it| it["step"] == "UPDATE_STEP_REBOOTING");
        let node = node.and_then(|it| it["node"].as_str()).expect("one node reboots");
        assert_eq!(lab.recorders_on(node), [], "{node} is drained");
        lab.dev("kill", &[node]);
        lab.dev("power-on", &[node]);
        rebooted.push(node.to_owned());
    }
}

#[test]
#[ignore = "tests/group lab-features"]
fn timed_service_answers_while_its_nodes_reboot() {
    let path = format!("{DISK}:{}", std::env::var("PATH").unwrap_or_default());
    let environment = [("PATH", path), ("QUORATE_AGENT_UPDATE_PROGRAM", format!("{DISK}/update"))];
    let test = "updates::timed_service_answers_while_its_nodes_reboot";
    namespaces::tell_of(test, End::Told, &environment, |dir, runtime| {
        assert!(Command::new("mount").args(["-t", "tmpfs", "disk", DISK]).status().expect("mount runs").success());
        install("systemctl", &format!("[ \"$1\" = reboot ] && touch {DISK}/reboot"));
        install("update", "echo no mirror answers; exit 1");
        let lab = &Lab::up(dir, runtime, 3, namespaces::profile(test), "F1");
        lab.add_networks();
        lab.line("cluster settings --tolerate 0");
        lab.line(&format!("service add web --address lan={ADDRESS} --port 7"));
        lab.run_echo("web-1", "node-1", "--network lan --service web");
        lab.run_echo("web-2", "node-2", "--network lan --service web");
        lab.await_serving("web", &["web-1", "web-2"]);
        let names = ["web-1", "web-2"].map(str::to_owned);
        let places = || lab.containers(&names).into_iter().map(|it| it.node).collect::<Vec<_>>();
        let (before, prober) = (places(), Prober::start(lab, ADDRESS.parse().expect("an address")));

        assert!(lab.say(&["cluster", "update", "--step-max", "0s"]).is_err_and(|it| it.contains("cannot be 0")));
        let plan = lab.say(&["cluster", "update", "--plan"]).expect("a plan");
        assert!(["node-1", "node-2", "node-3"].iter().all(|node| plan.contains(node)), "{plan}");
        let failed = lab.say(&["cluster", "update"]).expect_err("the first program fails");
        assert!(failed.contains("has ended with code 1"), "{failed}");
        let shown = lab.say(&["cluster", "update", "--status"]).expect("it is shown");
        assert_eq!(shown.matches("no mirror answers").count(), 1, "it stops at the first failure: {shown}");

        install("update", "echo new kernel; exit 102");
        lab.line("cluster update --resume --no-wait");
        let (update, mut rebooted) = follow(lab);
        let attempts = prober.stop();
        assert_eq!(update["status"], "UPDATE_STATUS_DONE", "{update}");
        rebooted.sort();
        assert_eq!(rebooted, ["node-1", "node-2", "node-3"]);
        assert_eq!(update.to_string().matches("new kernel").count(), 3, "{update}");
        assert_eq!(places(), before, "the containers are back");
        lab.assert_single_runner(&names);
        let (answered, gap) = (attempts.iter().filter(|it| it.outcome.is_ok()).count(), longest_silence(&attempts));
        println!("update: {answered} of {} connections were answered; longest gap {gap:.0?}", attempts.len());
        assert!(gap < Duration::from_secs(1), "no answer for {gap:?}");
    });
}
