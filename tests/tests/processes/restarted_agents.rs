//! What a restarted agent has not checked yet does not count as missing.

use tests::processes::{Cluster, until, until_so};

#[test]
fn report_of_a_node_stays_whole_while_its_agent_restarts() {
    let mut cluster = Cluster::start("whole-report", 1, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&[], &[]);
    let checked = |cluster: &Cluster| cluster.node("node-1")["report"]["storages"].as_array().map_or(0, Vec::len);
    let before = until("the storage is checked", || Some(checked(&cluster)).filter(|count| *count > 0));
    let revision = cluster.members[0].revision();
    cluster.machines[0].kill_agent();
    // The option makes its report differ from the last one.
    cluster.machines[0].start(&["--update-program", "/bin/true"], &[]);
    until_so("the new agent has reported", || cluster.members[0].revision() > revision);
    assert_eq!(checked(&cluster), before);
}
