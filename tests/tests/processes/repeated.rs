//! A command that is repeated with its request id succeeds again and does nothing again, also if it waits.

use serde_json::json;
use tests::processes::{Cluster, run};

#[test]
fn commands_that_wait_may_be_repeated() {
    let mut cluster = Cluster::start("repeated", 1, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2"] {
        cluster.join(node).start(&[], &[]);
        cluster.until_up(node);
    }
    cluster.create("web", json!({}));
    cluster.until_runs("web");
    let twice = |verb: &str| {
        let id = format!("{}/1", uuid::Uuid::now_v7());
        let words = ["--server", &cluster.members[0].api, "--request-id", &id, "container", verb, "web", "--wait"];
        for _ in 0..2 {
            let ended = run("quoratectl", &words, &[]);
            assert_eq!(ended.code, Some(0), "{verb}: {ended:?}");
        }
    };
    twice("move");
    twice("restart");
    assert_eq!(cluster.container("web")["epoch"], "3");
    twice("rm");
}
