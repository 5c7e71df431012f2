//! A group from a manifest starts in order, moves as one, and comes home. Drains have deadlines, and the shutdown of a
//! machine drains it or keeps its places.

use serde_json::json;
use tests::processes::{Cluster, Ended, run, until_so};

fn cluster_of_two(name: &str) -> Cluster {
    let mut cluster = Cluster::start(name, 1, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2"] {
        cluster.join(node).start(&[], &[]);
        cluster.until_up(node);
        until_so("the node has reported", || !cluster.node(node)["report"].is_null());
    }
    cluster
}

fn ask(cluster: &Cluster, line: &str) -> Ended {
    let words = ["--server", &cluster.members[0].api].into_iter().chain(line.split(' '));
    run("quoratectl", &words.collect::<Vec<_>>(), &[])
}

#[track_caller]
fn done(cluster: &Cluster, line: &str) -> String {
    let ended = ask(cluster, line);
    assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
    ended.out
}

#[track_caller]
fn until_on(cluster: &Cluster, container: &str, node: &str) {
    until_so(&format!("{container} is on {node}"), || cluster.container(container)["assignment"]["node"] == node);
    cluster.until_runs(container);
}

#[test]
fn group_waits_for_readiness_moves_as_one_and_fails_back() {
    let cluster = cluster_of_two("groups");
    let (manifest, open) = (cluster.path().join("shop.yaml"), cluster.path().join("open"));
    let group = "{name: shop, preferredOwners: [{nodes: [node-2]}], failback: immediate, failbackByRestart: true, failbackAfterMs: 1s}";
    std::fs::write(&manifest, format!("groups:\n  - {group}\n")).expect("written");
    assert!(done(&cluster, &format!("apply -f {}", manifest.display())).contains("+ group shop"));
    let probe = json!({ "exec": { "command": ["/bin/test", "-e", open] } });
    cluster.create("web", json!({ "group": "shop", "after": "db" }));
    cluster.create("db", json!({ "group": "shop", "health": { "probes": [probe] } }));
    until_on(&cluster, "db", "node-2");
    assert!(done(&cluster, "container why web").contains("waits until db is ready"));
    assert!(cluster.living("web").is_empty());
    std::fs::write(&open, "").expect("written");
    until_on(&cluster, "web", "node-2");

    std::fs::write(&manifest, done(&cluster, "get groups containers")).expect("written");
    assert!(done(&cluster, &format!("apply -f {}", manifest.display())).contains("3 as before"));
    assert!(ask(&cluster, "container move web").err.contains("group move shop"));
    assert!(done(&cluster, "group move shop --plan").contains("2 containers move by restart"));

    done(&cluster, "node drain node-2");
    until_on(&cluster, "web", "node-1");
    assert!(done(&cluster, "group show shop").contains("does not return to node-2 now"));
    done(&cluster, "node return node-2");
    until_on(&cluster, "web", "node-2");
    assert!(done(&cluster, "group move shop").contains("group shop is running on node-1"));
    assert_eq!((cluster.living("db").len(), cluster.living("web").len()), (1, 1));

    done(&cluster, "container stop db --wait");
    assert_eq!(cluster.container("web")["text"], "waits until db is ready");
}

#[test]
fn drain_names_its_blocker_and_a_shutdown_drains_or_keeps_places() {
    let mut cluster = cluster_of_two("shutdown");
    cluster.create("web", json!({ "preferredOwners": [{ "nodes": ["node-1"] }] }));
    cluster.create("db", json!({ "possibleOwners": ["node-1"] }));
    until_on(&cluster, "db", "node-1");
    until_on(&cluster, "web", "node-1");
    let shut_down = |cluster: &mut Cluster, how: &str| {
        let state = cluster.machines[0].state_dir().display().to_string();
        let words = ["leave", "--state-dir", &state, "--run-dir", &format!("{state}/run")];
        let left = run("quorate-agent", &words, &[("QUORATE_ON_OS_SHUTDOWN", how)]);
        assert_eq!((left.code, cluster.machines[0].wait_agent()), (Some(0), Some(0)), "{left:?}");
    };

    for (how, is_announced) in [("stay", false), ("drain", true)] {
        if is_announced {
            assert!(done(&cluster, "node reboot node-1 --by-hand --back-within 5m").contains("may be rebooted now"));
        }
        shut_down(&mut cluster, how);
        assert_eq!(cluster.container("web")["text"], "waits for the return of node-1");
        cluster.machines[0].start(&[], &[]);
        until_on(&cluster, "web", "node-1");
    }

    let before = cluster.members[0].revision();
    shut_down(&mut cluster, "drain");
    assert!(cluster.events_since(before).contains(&"handoff-begun".to_owned()));
    until_on(&cluster, "web", "node-2");
    cluster.machines[0].start(&[], &[]);
    until_on(&cluster, "db", "node-1");

    let paused = ask(&cluster, "node drain node-1 --within 500ms");
    assert_eq!(paused.code, Some(1), "{paused:?}");
    for words in ["paused, 0/1 moved", "remedy: add node-2 to its possible owners", "resumes it"] {
        assert!(paused.err.contains(words), "{words:?} is missing: {paused:?}");
    }
    done(&cluster, "node drain node-1 --within 500ms --at-deadline stop");
    assert!(cluster.living("db").is_empty());
}
