//! A plan shows what an action would do, changes nothing, and can be insisted on.

use serde_json::json;
use tests::processes::{Cluster, run};

#[test]
fn action_is_taken_as_planned_or_not_at_all() {
    let mut cluster = Cluster::start("plans", 1, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2", "node-3"] {
        cluster.join(node).start(&[], &[]);
        cluster.until_up(node);
    }
    cluster.create("web", json!({}));
    assert_eq!(cluster.until_runs("web")["assignment"]["node"], "node-1");
    let ask = |line: &str| {
        let words = ["--server", &cluster.members[0].api].into_iter().chain(line.split(' '));
        run("quoratectl", &words.collect::<Vec<_>>(), &[])
    };
    let foresee = |body| cluster.members[0].call("POST", "/v1/plans:foresee", &body);
    let drain = || foresee(json!({ "action": { "drain": { "node": "node-1" } } })).good();

    let (first, shown) = (drain(), ask("node drain node-1 --plan"));
    let digest = first["digest"].as_str().expect("a digest");
    assert_eq!(first["moves"][0]["to"], "node-2");
    assert!(shown.out.contains("1 container moves by restart") && shown.out.contains(digest), "{shown:?}");
    let lost = ask("cluster whatif --lose node-1,node-2 --add 2 --like web");
    assert!(lost.out.contains("1 container fails over, 2 start"), "{lost:?}");
    assert_eq!(foresee(json!({ "add": 10_001, "like": "web" })).status, 400);
    assert_eq!(ask("container move web --to node-1 --plan").code, Some(5), "refused as the move would be");

    assert_eq!(ask("node cordon node-2").code, Some(0));
    let refused = ask(&format!("node drain node-1 --as-planned {digest}"));
    assert_eq!(refused.code, Some(5), "{refused:?}");
    assert!(refused.err.contains("the plan has changed") && refused.err.contains("node-3"), "{refused:?}");
    assert_eq!(cluster.node("node-1")["intent"], "NODE_INTENT_SCHEDULABLE");

    let drained = ask(&format!("node drain node-1 --as-planned {}", drain()["digest"].as_str().expect("a digest")));
    assert_eq!(drained.code, Some(0), "{drained:?}");
    assert_eq!(cluster.until_runs("web")["assignment"]["node"], "node-3");
}
