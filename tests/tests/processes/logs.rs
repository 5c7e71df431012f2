//! The logs of members and agents tell the story of a failover, once, and without secrets.

use serde_json::json;
use tests::processes::{Cluster, outlast_a_lease, run, until_so};

use super::with_nodes;

/// Whether `log` has a line with each of `steps`, in that order.
fn tells(log: &str, steps: &[&str]) -> bool {
    let mut lines = log.lines();
    steps.iter().all(|step| lines.any(|line| line.contains(step)))
}

fn all_logs(cluster: &Cluster) -> String {
    let of_members = cluster.members.iter().map(|member| member.log());
    of_members.chain(cluster.machines.iter().map(|machine| machine.log())).collect()
}

#[test]
fn logs_tell_a_failover_once() {
    let Some(mut cluster) = with_nodes("logs-failover", &["node-1", "node-2"]) else { return };
    cluster.create("ledger", json!({}));
    let first = usize::from(cluster.until_runs("ledger")["assignment"]["node"] == "node-2");
    let [lost, other] = [first, 1 - first].map(|place| cluster.machines[place].name.clone());
    cluster.machines[first].cut_power();
    until_so("it runs on the other node", || cluster.container("ledger")["assignment"]["node"] == *other);
    cluster.until_runs("ledger");

    let fenced = format!("{lost} is fenced");
    let steps = [
        format!("{lost} is being fenced"),
        fenced.clone(),
        format!("ledger assigned to {other}: failover from {lost}"),
        format!("ledger running on {other} kind=\"container-running\" node=\"{other}\" container=\"ledger\" epoch=2"),
    ];
    let steps = steps.each_ref().map(String::as_str);
    until_so("each member tells it", || cluster.members.iter().all(|member| tells(&member.log(), &steps)));
    assert!(all_logs(&cluster).contains(&format!("{lost}: heard -> suspect")));
    assert!(tells(&cluster.machines[1 - first].log(), &["ledger: starting ", "ledger: starting -> running"]));

    // A member replays its log at the start, and logs only what is new.
    let follower = (cluster.leader() + 1) % 3;
    cluster.members[follower].kill();
    cluster.members[follower].start(&[]);
    cluster.members[follower].order("POST", "/v1/containers/ledger:stop", json!({}));
    until_so("it tells of the stop", || cluster.members[follower].log().contains("ledger stopped on"));
    assert_eq!(cluster.members[follower].log().matches(&fenced).count(), 1);
    assert!(tells(
        &cluster.machines[1 - first].log(),
        &["ledger: stopping, with a grace of 2 s", "ledger: closed: stopped"]
    ));
}

#[test]
fn quiet_cluster_logs_its_last_event_and_then_nothing() {
    let Some(cluster) = with_nodes("logs-idle", &["node-1"]) else { return };
    cluster.create("ledger", json!({}));
    cluster.until_runs("ledger");
    // No later event may be needed to bring out the line of the last one.
    for round in 0..20 {
        let reason = format!("round {round}.");
        cluster.members[0].order("POST", "/v1/containers/ledger:hold", json!({ "reason": reason }));
        until_so("each member logs it", || cluster.members.iter().all(|member| member.log().contains(&reason)));
        cluster.members[0].order("POST", "/v1/containers/ledger:unhold", json!({}));
    }
    until_so("a whole lease passes without a line", || {
        let before = all_logs(&cluster);
        outlast_a_lease();
        all_logs(&cluster) == before
    });
}

#[test]
fn debug_logs_no_secret_and_no_packet() {
    let mut cluster = Cluster::start_with("logs-secrets", 3, "relaxed", &["--log", "debug"]);
    cluster.furnish();
    cluster.join("node-1").start(&["--log", "debug"], &[]);
    cluster.until_up("node-1");
    let probe =
        json!({ "exec": { "command": ["sh", "-c", "echo hunter2; exit 3"] }, "everyMs": 200, "timeoutMs": 5_000 });
    let health = json!({ "probes": [probe], "graceMs": 0, "failures": 1 });
    cluster.create("ledger", json!({ "environment": { "PASSWORD": "hunter2" }, "health": health }));

    let events = || run("quoratectl", &["--server", &cluster.members[0].api, "events"], &[]).out;
    until_so("the probe has given the secret away", || events().contains("exit code 3: hunter2"));
    let hides = |log: String| log.contains("exec:sh (hidden)");
    until_so("both log the failure", || hides(cluster.members[0].log()) && hides(cluster.machines[0].log()));
    let logs = all_logs(&cluster);
    assert!(!logs.contains("hunter2") && !logs.contains("frame="), "{logs}");
}

#[test]
fn member_and_agent_work_on_when_their_logs_are_full() {
    let mut cluster = Cluster::start("logs-full", 1, "relaxed");
    cluster.furnish();
    cluster.members[0].kill();
    let fill = |log: std::path::PathBuf| {
        let _ = std::fs::remove_file(&log);
        std::os::unix::fs::symlink("/dev/full", log).expect("a link");
    };
    fill(cluster.members[0].data_dir.with_extension("log"));
    cluster.members[0].start(&[]);
    cluster.leader();
    let machine = cluster.join("node-1");
    fill(machine.state_dir().with_file_name("agent.log"));
    machine.start(&[], &[]);
    until_so("the node is up", || cluster.node("node-1")["health"] == "NODE_HEALTH_UP");
}
