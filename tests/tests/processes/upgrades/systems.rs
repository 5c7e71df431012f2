//! Privileges across an upgrade: containers of a release keep theirs, and new systems go only where they can run.

use serde_json::{Value, json};
use tests::processes::{Cluster, Programs, not_run, until_so};

use super::clients::told;

/// Without a command, so that it would be a system if it were new.
const SPEC: &str = "--template plain --storage shared --memory 16MiB --cpu 10m";

fn privileges(cluster: &Cluster, name: &str) -> Value {
    cluster.container(name)["spec"]["privileges"].clone()
}

pub fn create_old(released: &Programs, cluster: &Cluster) {
    told(released, &cluster.members[0], &format!("container create old {SPEC}"));
}

/// All members are upgraded, and so are all agents but that of the machine `old`.
pub fn new_ones_avoid_the_old_agent(cluster: &Cluster, old: usize) {
    let ctl = |line: &str| told(&Programs::default(), &cluster.members[0], line);
    if !rustix::process::geteuid().is_root() || cluster.node("node-1")["runtimes"] == json!(["process"]) {
        return not_run("upgrades::systems", "only root with crun or runc can run systems");
    }
    until_so("new containers are systems", || {
        ctl(&format!("container create new {SPEC}"));
        let found = privileges(cluster, "new");
        ctl("container delete new --wait");
        found == "PRIVILEGES_SYSTEM"
    });
    // A release that has systems itself can run them.
    if privileges(cluster, "old") == "PRIVILEGES_SYSTEM" {
        return;
    }
    let node = &cluster.machines[old].name;
    cluster.create("new", json!({ "privileges": "PRIVILEGES_SYSTEM", "possibleOwners": [node] }));
    until_so("it waits for a newer agent", || ctl("container why new").contains("agent-too-old"));
    assert_eq!(cluster.container("new")["assignment"], Value::Null);
    ctl("container delete new --wait");
}

/// The manifest of either version is applied by the client of either version, with a change of something else.
pub fn old_one_keeps_its_privileges(released: &Programs, cluster: &Cluster) {
    let (member, file) = (&cluster.members[0], cluster.path().join("old.json"));
    let (before, today) = (privileges(cluster, "old"), Programs::default());
    let knows_systems =
        released.run("quoratectl", &["container", "create", "--help"], &[]).out.contains("--privileges");
    assert!(knows_systems || before == "PRIVILEGES_PROGRAM", "{before}");
    for (priority, (gets, applies)) in (1..).zip([(released, released), (released, &today), (&today, &today)]) {
        let mut manifest: Value = serde_json::from_str(&told(gets, member, "get containers/old")).expect("JSON");
        manifest["containers"][0]["priority"] = priority.into();
        std::fs::write(&file, manifest.to_string()).expect("written");
        told(applies, member, &format!("apply -f {}", file.display()));
        assert_eq!(cluster.container("old")["spec"]["priority"], priority, "{manifest}");
        assert_eq!(privileges(cluster, "old"), before, "{manifest}");
    }
}
