//! A drill moves a container to every node that may have to run it one day, and back.

use serde_json::json;
use tests::processes::{Cluster, run};

#[test]
fn drill_proves_each_possible_owner_and_ends_where_it_began() {
    let mut cluster = Cluster::start("drill", 1, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2", "node-3"] {
        cluster.join(node).start(&["--runtime", "process"], &[]);
        cluster.until_up(node);
    }
    cluster
        .create("web", json!({ "possibleOwners": ["node-1", "node-2"], "preferredOwners": [{ "nodes": ["node-1"] }] }));
    cluster.until_runs("web");
    let ask = |words: &[&str]| run("quoratectl", &[&["--server", &cluster.members[0].api], words].concat(), &[]);
    // It begins on a node that is not the container's home, and the home stays the same.
    assert_eq!(ask(&["container", "failover", "web", "--to", "node-2"]).code, Some(0));
    let drilled = ask(&["container", "failover", "web", "--drill"]);
    assert_eq!(drilled.code, Some(0), "{drilled:?}");
    let there: Vec<&str> = drilled.out.lines().filter(|line| line.contains("moved in")).collect();
    assert!(matches!(there[..], [away, back] if away.contains("node-1") && back.contains("node-2")), "{drilled:?}");
    assert_eq!(cluster.container("web")["home"], "node-1");

    // A drill exists to find a possible owner that cannot take the container.
    assert_eq!(ask(&["node", "cordon", "node-1"]).code, Some(0));
    let drilled = ask(&["container", "failover", "web", "--drill"]);
    assert_eq!(drilled.code, Some(1), "{drilled:?}");
    assert!(drilled.err.contains("node-1 cannot take web"), "{drilled:?}");

    // There is no such container to move.
    let broken = ask(&["container", "failover", "nobody", "--drill"]);
    assert_eq!(broken.code, Some(4), "{broken:?}");
}
