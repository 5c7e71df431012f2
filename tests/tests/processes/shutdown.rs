//! The shutdown of a machine drains its node even if the leader goes down with it. The members of machines that
//! are powered off stay until the containers have shut down.

use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;
use serde_json::json;
use tests::processes::{Cluster, run, until_so};

#[test]
fn a_node_is_drained_although_the_leader_ends_during_its_shutdown() {
    let mut cluster = Cluster::start("leader-shuts-down", 3, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2"] {
        cluster.join(node).start(&[], &[]);
        cluster.until_up(node);
        until_so("the node has reported", || !cluster.node(node)["report"].is_null());
    }
    cluster.create("web", json!({ "preferredOwners": [{ "nodes": ["node-1"] }] }));
    cluster.until_runs("web");
    // This signal must not end the agent either.
    cluster.machines[0].signal_agent(Signal::HUP);
    let (leader, before) = (cluster.leader(), cluster.members[0].revision());

    // The frozen leader gets the notice and never reads it.
    cluster.members[leader].signal(Signal::STOP);
    let state = cluster.machines[0].state_dir().display().to_string();
    let leave = || run("quorate-agent", &["leave", "--state-dir", &state, "--containers", "drain"], &[]);
    let left = leave();
    assert_eq!((left.code, cluster.machines[0].wait_agent()), (Some(0), Some(0)), "{left:?}");
    cluster.members[leader].kill();
    let events = cluster.events_since(before);
    assert!(events.contains(&"handoff-begun".to_owned()), "{events:?}");
    assert_eq!(leave().code, Some(0), "the node has left already");
}

#[test]
fn members_that_are_powered_off_stay_until_a_container_has_shut_down_and_start_it_again() {
    let mut cluster = Cluster::start("poweroff", 3, "relaxed");
    let systemctl = cluster.path().join("systemctl");
    std::fs::write(&systemctl, "#!/bin/sh\necho 7 poweroff.target start waiting\n").expect("a file");
    std::fs::set_permissions(&systemctl, std::fs::Permissions::from_mode(0o755)).expect("a file");
    let path = cluster.path().display().to_string();
    for member in &mut cluster.members[1..] {
        member.stop();
        member.environment.extend([("PATH", &*path), ("INVOCATION_ID", "1")].map(|(key, it)| (key, it.into())));
        member.start(&[]);
    }
    cluster.furnish();
    cluster.join("node-1").start(&[], &[]);
    let journal = cluster.share().join("journal");
    let script = "trap 'sleep 5; echo closed >>$0; exit' TERM; echo opened >>$0; while :; do sleep 0.2; done";
    cluster.create("db", json!({ "command": ["/bin/sh", "-c", script, journal], "stopGraceMs": 30_000 }));
    let written = || std::fs::read_to_string(&journal).unwrap_or_default();
    until_so("it runs", || written() == "opened\n");

    assert_eq!((cluster.members[2].stop(), &*written()), (Some(0), "opened\n"));
    assert_eq!((cluster.members[1].stop(), &*written()), (Some(0), "opened\nclosed\n"));
    cluster.members[2].start(&[]);
    until_so("it runs again", || written() == "opened\nclosed\nopened\n");
}

#[test]
fn a_shutdown_waits_for_an_agent_that_is_being_restarted() {
    let mut cluster = Cluster::start("restarting", 1, "relaxed");
    cluster.join("node-1").start(&[], &[]);
    cluster.until_up("node-1");
    cluster.machines[0].kill_agent();
    let state = cluster.machines[0].state_dir().display().to_string();
    let leave = |within| run("quorate-agent", &["leave", "--state-dir", &state, "--within", within], &[]).code;
    std::thread::scope(|scope| {
        let patient = scope.spawn(|| leave("90s"));
        assert_eq!(leave("1s"), Some(1));
        cluster.machines[0].start(&[], &[]);
        assert_eq!(patient.join().expect("no panic"), Some(0));
    });
}

#[test]
fn a_shutdown_starts_an_agent_in_place_of_one_that_has_crashed() {
    let mut cluster = Cluster::start("crashed", 1, "relaxed");
    cluster.join("node-1").start(&[], &[]);
    cluster.until_up("node-1");
    cluster.machines[0].kill_agent();
    let state = cluster.machines[0].state_dir();
    let config = state.with_file_name("agent.toml").display().to_string();
    std::fs::write(&config, format!("state-dir = {state:?}\nruntime = 'process'")).expect("a file");
    let leave = || run("quorate-agent", &["leave", "--start-agent"], &[("QUORATE_AGENT_CONFIG", &config)]).code;
    assert_eq!([leave(), leave()], [Some(0); 2]);
}
