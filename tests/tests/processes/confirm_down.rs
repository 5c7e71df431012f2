//! An operator's confirmation frees what a dead incarnation kept, and never what a living one runs.

use serde_json::json;
use tests::processes::{Cluster, run, until_so};

#[test]
fn confirmation_after_a_reboot_frees_only_the_kept_container() {
    let mut cluster = Cluster::start("confirm-down", 3, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&[], &[]);
    let before = cluster.until_up("node-1")["incarnation"].take();
    cluster.create("kept", json!({ "onQuorumLoss": "ON_QUORUM_LOSS_KEEP" }));
    cluster.until_runs("kept");

    cluster.machines[0].cut_power();
    cluster.machines[0].start(&["--boot-id", "00000000-0000-0000-0000-000000000002"], &[]);
    until_so("it has registered again", || cluster.node("node-1")["incarnation"] != before);
    let present = cluster.until_up("node-1")["incarnation"].take();
    cluster.create("new", json!({}));
    let running = cluster.until_runs("new")["assignment"].take();

    let ask = |words: &[&str]| run("quoratectl", &[&["--server", &cluster.members[0].api], words].concat(), &[]);
    let order = format!("confirm-down node-1 --incarnation {}", before.as_str().expect("a number"));
    for words in ["cluster status", "cluster quorum", "node show node-1", "container why kept"] {
        let said = ask(&words.split(' ').collect::<Vec<_>>());
        assert!(said.out.contains(&order), "{words}: {said:?}");
    }

    let confirm = ["node", "confirm-down", "node-1", "--i-verified", "--reason", "it has rebooted"];
    let refused = ask(&[&confirm[..], &["--incarnation", present.as_str().expect("a number")]].concat());
    assert!(refused.code != Some(0) && refused.err.contains("sends heartbeats"), "{refused:?}");
    let confirmed = ask(&confirm);
    assert_eq!(confirmed.code, Some(0), "{confirmed:?}");
    cluster.until_runs("kept");
    assert_eq!(cluster.node("node-1")["incarnation"], present);
    assert_eq!(cluster.container("new")["assignment"], running);
}
