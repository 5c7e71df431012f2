//! Tests the alarm for a stalled volume, and that it fails over only where that helps.

use super::*;

/// Repeats the node's report, with these stalls.
fn stalls_on(story: &mut TestCluster, node: NodeId, containers: &[ContainerId]) {
    let stalls = Arc::new(containers.iter().map(|id| (*id, story.container(*id).epoch)).collect());
    let before = story.state.node_report(node).map(|kept| NodeReport::clone(&kept.report)).unwrap_or_default();
    let report = Arc::new(NodeReport { stalls, ..before });
    story.done(Command::ReportNode { node, incarnation: story.incarnation(node), report });
    story.plan();
}

fn texts(story: &TestCluster) -> String {
    stalls::alarms(&story.state).map(|(_, text)| text.to_string()).collect::<Vec<_>>().join("\n")
}

#[test]
fn stalled_mirror_fails_over_once_and_its_old_node_needs_a_reboot() {
    let mut story = cluster(&["a", "b"]);
    let web = run_whole(&mut story, "web");
    stalls_on(&mut story, N[1], &[web]);
    assert!(texts(&story).contains("it fails over"), "{}", texts(&story));
    story.target_says(web, Reported::Prepared);
    story.plan();
    story.close(web, End::Stopped);
    story.observe(web, Observed::Running);
    assert_eq!(story.on(web), Some(N[2]));
    assert!(texts(&story).ends_with("reboot node-1"), "{}", texts(&story));
    stalls_on(&mut story, N[1], &[]);
    assert_eq!(texts(&story), "");

    stalls_on(&mut story, N[2], &[web]);
    assert!(story.order(web) == Order::Run && texts(&story).contains("it waits"), "the stall has followed it");
}

#[test]
fn stall_that_ends_before_the_handoff_restarts_nothing() {
    let mut story = cluster(&["a", "b"]);
    let web = run_whole(&mut story, "web");
    stalls_on(&mut story, N[1], &[web]);
    assert!(matches!(story.order(web), Order::Prepare { .. }));
    stalls_on(&mut story, N[1], &[]);
    assert_eq!((story.order(web), story.container(web).epoch.0), (Order::Run, 1));
    assert!(story.life(web).contains(&"volume-stalled") && story.life(web).contains(&"volume-back"));
}

#[test]
fn stall_only_raises_an_alarm_where_no_other_disk_has_the_volume() {
    let mut stale = cluster(&["a", "b"]);
    let mirrored = stale.run(mirrored("web"));
    says(&mut stale, mirrored, N[1], CopyState::Ready, Some(MirrorAsk::Alone));
    let mut shared = TestCluster::with_nodes(2);
    let on_nfs = shared.run(spec("web"));
    for (mut story, web) in [(stale, mirrored), (shared, on_nfs)] {
        stalls_on(&mut story, N[1], &[web]);
        assert!(story.order(web) == Order::Run && texts(&story).contains("it waits"), "{}", texts(&story));
    }
}

#[test]
fn container_does_not_fail_over_to_a_node_whose_volumes_stall_too() {
    let mut story = cluster(&["a", "b"]);
    let [web, db] = ["web", "db"].map(|name| run_whole(&mut story, name));
    assert_eq!([story.on(web), story.on(db)], [Some(N[1]), Some(N[2])]);
    stalls_on(&mut story, N[2], &[db]);
    stalls_on(&mut story, N[1], &[web]);
    assert_eq!([story.order(web), story.order(db)], [Order::Run, Order::Run]);
}
