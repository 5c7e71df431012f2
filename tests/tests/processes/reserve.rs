//! Room is kept for the loss of a node. Requests that would take it are refused with the reason.

use serde_json::json;
use tests::processes::{Cluster, number, run, until_so};

#[test]
fn what_the_loss_of_a_node_would_need_is_refused_until_nobody_asks_for_that() {
    let mut cluster = Cluster::start("room", 1, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2", "node-3"] {
        cluster.join(node).start(&["--runtime", "process"], &[]);
        cluster.until_up(node);
    }
    let most_of_a_node = number(&cluster.node("node-1")["capacity"]["memoryBytes"]) / 5 * 3;
    let large = || json!({ "resources": { "cpuMillis": 10, "memoryBytes": most_of_a_node } });
    for name in ["first", "second"] {
        cluster.create(name, large());
        cluster.until_runs(name);
    }
    let ask = |words: &[&str]| run("quoratectl", &[&["--server", &cluster.members[0].api], words].concat(), &[]);
    let told = ask(&["cluster", "capacity"]);
    assert_eq!(told.code, Some(0), "{told:?}");
    assert!(told.out.contains("for the loss of 1 node"), "{told:?}");

    let memory = most_of_a_node.to_string();
    let third = [
        "container",
        "run",
        "third",
        "--template",
        "plain",
        "--storage",
        "shared",
        "--cpu",
        "10m",
        "--memory",
        &memory,
    ];
    let refused = ask(&third);
    assert_eq!(refused.code, Some(5), "{refused:?}");
    for words in ["there would be no capacity for", "MiB memory short", "--tolerate 0"] {
        assert!(refused.err.contains(words), "{words:?} is missing: {refused:?}");
    }
    assert_eq!(cluster.members[0].get("/v1/containers/third").status, 404);
    // Several creations in one call are judged one by one. Small ones have room.
    let item = |name: &str, bytes: u64| {
        let resources = json!({ "cpuMillis": 10, "memoryBytes": bytes });
        json!({ "spec": { "name": name, "template": "plain", "storage": "shared", "resources": resources } })
    };
    let items = json!({ "items": [item("small", 1 << 20), item("third", most_of_a_node), item("tiny", 1 << 20)] });
    let results = cluster.members[0].call("POST", "/v1/containers:batchCreate", &items).good()["results"].clone();
    let reasons: Vec<_> =
        results.as_array().expect("a list").iter().map(|it| it["problem"]["reason"].clone()).collect();
    assert_eq!(reasons, [json!(null), json!("uncovered-loss"), json!(null)], "{results}");
    a_manifest_is_refused_whole(&cluster, most_of_a_node);

    assert_eq!(ask(&["cluster", "settings", "--tolerate", "0"]).code, Some(0));
    cluster.create("third", large());
    cluster.until_runs("third");
    assert_eq!(ask(&["cluster", "settings", "--tolerate", "1"]).code, Some(0), "taken, and told to be missing");
    let alarms = || cluster.members[0].status().map(|status| status["alarms"].to_string()).unwrap_or_default();
    until_so("somebody is told", || {
        alarms().contains("there is not enough failover capacity for the loss of a node: without node-")
    });
    let told = ask(&["cluster", "capacity"]);
    assert!(told.out.contains("for no loss") && told.out.contains("NO"), "{told:?}");
}

/// The manifest is refused before anything is changed, and the refusal names the container without room.
fn a_manifest_is_refused_whole(cluster: &Cluster, most_of_a_node: u64) {
    let container = |name: &str, bytes: u64| {
        format!(
            "- {{ name: {name}, template: plain, storage: shared, resources: {{ cpuMillis: 10, memoryBytes: {bytes} }} }}\n"
        )
    };
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("all.yaml");
    let text = [container("fourth", 1 << 20), container("third", most_of_a_node), container("fifth", 1 << 20)];
    std::fs::write(&file, format!("containers:\n{}", text.concat())).expect("written");
    let apply = |more: &[&str]| {
        let words = ["--server", &cluster.members[0].api, "apply", "-f", file.to_str().expect("text")];
        run("quoratectl", &[&words, more].concat(), &[])
    };
    for more in [["--dry-run"].as_slice(), &[]] {
        let refused = apply(more);
        assert_eq!(refused.code, Some(5), "{refused:?}");
        for words in ["1 of 3 objects would be refused", "third", "there would be no capacity for"] {
            assert!(refused.err.contains(words), "{words:?} is missing: {refused:?}");
        }
        assert_eq!(cluster.members[0].get("/v1/containers/fourth").status, 404, "nothing was changed");
    }
    let stopped = apply(&["--dry-run", "--stopped"]);
    assert_eq!(stopped.code, Some(0), "what does not run takes no room: {stopped:?}");
}
