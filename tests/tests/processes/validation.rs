//! `quoratectl validate` on members of this machine.

use serde_json::Value;
use tests::processes::{Cluster, run};

#[test]
fn a_member_that_does_not_answer_fails_the_check_and_the_others_are_measured() {
    let mut cluster = Cluster::start("validation", 3, "relaxed");
    let leader = cluster.leader();
    let [lost, there] = [(leader + 1) % 3, (leader + 2) % 3];
    cluster.members[lost].kill();
    let server = cluster.members[leader].api.clone();
    // Clocks are watched for as long as there is time.
    let ended = run("quoratectl", &["--server", &server, "--timeout", "5s", "validate", "-o", "json"], &[]);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    let reply: Value = serde_json::from_str(&ended.out).expect("JSON");
    let checks = reply["checks"].as_array().expect("checks");
    let results = |id: &str, member: usize| -> Vec<&str> {
        let name = &cluster.members[member].name;
        let is_it = |it: &&Value| it["id"] == id && it["subject"].as_str().is_some_and(|text| text.ends_with(name));
        checks.iter().filter(is_it).filter_map(|it| it["result"].as_str()).collect()
    };
    assert_eq!(results("port", lost), ["CHECK_RESULT_FAIL"; 2], "both ports: {reply:#}");
    assert_eq!(results("port", there), ["CHECK_RESULT_OK"; 2], "{reply:#}");
    assert_eq!(results("clock-offset", there), ["CHECK_RESULT_OK"], "it is the same clock: {reply:#}");
    assert_eq!(results("disk-sync", leader).len(), 1, "{reply:#}");
    let remedies = checks.iter().filter(|it| it["result"] == "CHECK_RESULT_FAIL").map(|it| it["remedy"].as_str());
    assert!(remedies.into_iter().all(|remedy| remedy.is_some_and(|text| !text.is_empty())), "{reply:#}");
}
