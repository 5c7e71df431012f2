//! Containers with `on_quorum_loss: pause`, beside those that stop.

use super::*;
use tests::lab::moves::Connection;
use tests::lab::{contains, pids};

const MEMBERS: [&str; 3] = ["member-1", "member-2", "member-3"];

fn is_frozen(pid: i32) -> bool {
    let group = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let path = group.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let events = |root| std::fs::read_to_string(format!("/sys/fs/cgroup{root}{path}/cgroup.events"));
    ["", "/unified"].into_iter().flat_map(events).any(|events| events.contains("frozen 1"))
}

#[test]
#[ignore = "tests/group lab-features"]
fn container_goes_on_after_an_outage_even_with_a_new_agent() {
    tell("pauses::container_goes_on_after_an_outage_even_with_a_new_agent", |lab| {
        lab.add_networks();
        std::fs::create_dir(lab.dir.join("local")).expect("a folder");
        let copied = Command::new("cp").args(["-a", "shared/templates", "local"]).current_dir(&lab.dir).status();
        assert!(copied.expect("cp runs").success());
        lab.line(&format!("storage add local --local {}", lab.dir.join("local").display()));
        let connection = Connection::open(lab, lab.run_counter("paused", 1, "--storage local"), 1);
        let epoch = |name: &str| lab.containers(&[name.to_owned()])[0].epoch;
        let stopped = lab.run_on("node-1", "stopped", 1);
        let is_counter = |pid: &i32| {
            let read = |file| std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
            contains(&read("cmdline"), b"dev\0counter") && contains(&read("environ"), b"QUORATE_EPOCH")
        };
        let counter = pids().into_iter().rfind(is_counter).expect("it runs");
        for (round, kills_agent) in [(2, false), (3, true)] {
            MEMBERS.iter().for_each(|member| lab.dev("cut", &[member]));
            until_so("one is frozen, the other killed", || is_frozen(counter) && lab.recorders_on("node-1").is_empty());
            if kills_agent {
                lab.dev("kill", &["node-1", "--service", "agent"]);
            }
            MEMBERS.iter().for_each(|member| lab.dev("heal", &[member]));
            connection.counts_on();
            lab.await_writing_at(&stopped, now_ns());
            assert_eq!((epoch("paused"), epoch(&stopped[0])), (1, round));
        }
        let why = lab.say(&["container", "why", "paused"]).expect("it answers");
        assert!(why.contains("paused for"), "{why}");
        connection.close().expect("the connection has outlived both outages");
        lab.line("container stop paused --wait");
    });
}
