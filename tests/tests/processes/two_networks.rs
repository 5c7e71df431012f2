//! Members with addresses on two networks, one of which fails.

use serde_json::json;
use tests::processes::{Cluster, number, outlast_a_lease, run, until_so};

#[test]
#[ignore = "tests/group processes-long"]
fn a_network_that_fails_costs_nothing_where_there_is_another() {
    let (mut cluster, relays) = Cluster::start_by_two_ways("ways", 3, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2"] {
        cluster.join(node).start(&["--runtime", "process"], &[]);
        cluster.until_up(node);
    }
    cluster.create("web", json!({}));
    let before = cluster.until_runs("web");
    let revision = cluster.members[0].revision();

    relays.iter().for_each(|relay| relay.cut());
    // Leases are now renewed through the other network, and so is the agreement of the members.
    outlast_a_lease();
    cluster.create("more", json!({}));
    cluster.until_runs("more");
    let after = cluster.container("web");
    assert_eq!((number(&after["epoch"]), &after["state"]), (number(&before["epoch"]), &before["state"]));
    let events = cluster.events_since(revision);
    assert!(!events.iter().any(|kind| kind.starts_with("fencing") || kind == "node-fenced"), "{events:?}");

    // Events report the broken address and its return.
    let told = |kind: &str| {
        let events = cluster.read(&format!("/v1/events?fromRevision={revision}"))["events"].clone();
        let all = events.as_array().into_iter().flatten().filter(|event| event["kind"] == kind);
        all.map(|event| event["text"].as_str().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };
    let way = cluster.members[1].peer.replace(":7441", ":7442");
    let lost = format!("node-1 cannot reach m-2 at {way} and uses another address");
    until_so("the cut is told", || told("path-lost").contains(&lost));
    let node = cluster.read("/v1/nodes/node-1");
    assert!(node["node"]["report"]["pathsCut"].to_string().contains(&way), "{node}");
    relays.iter().for_each(|relay| relay.heal());
    until_so("its end is told", || told("path-back").contains(&format!("node-1 reaches m-2 at {way} again")));

    // No other member may use one of a member's addresses.
    let taken = cluster.members[1].peer.clone();
    let words = ["--server", &cluster.members[0].api, "cluster", "add-member", "m-9", "--api", "h:1"];
    let refused = run("quoratectl", &[&words[..], &["--peer", &format!("h:2,{taken}")]].concat(), &[]);
    assert!(refused.err.contains(&format!("{taken} is that of m-2")), "{refused:?}");
}
