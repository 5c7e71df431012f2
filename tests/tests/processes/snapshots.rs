//! Snapshots, restores and clones of containers, which must not run meanwhile.

use std::path::PathBuf;
use std::process::Command;

use rustix::process::{Pid, Signal};
use serde_json::json;
use tests::processes::{Cluster, Ended, run, until, until_so};

fn ask(cluster: &Cluster, words: &[&str]) -> Ended {
    run("quoratectl", &[&["--server", &cluster.members[0].api], words].concat(), &[])
}

/// Runs `quoratectl`, which must succeed, and returns its output.
fn good(cluster: &Cluster, words: &[&str]) -> String {
    let ended = ask(cluster, words);
    assert_eq!(ended.code, Some(0), "{words:?}: {ended:?}");
    ended.out
}

#[test]
fn what_a_container_has_is_kept_put_back_and_copied() {
    let mut cluster = Cluster::start("areas", 3, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&["--runtime", "process"], &[]);
    cluster.until_up("node-1");
    let (ask, good) = (|words: &[&str]| ask(&cluster, words), |words: &[&str]| good(&cluster, words));
    let area = |id: &str| -> PathBuf { cluster.share().join("containers").join(id.trim_start_matches('c')) };

    let id = cluster.create("web", json!({ "command": ["/bin/sh", "-c", "echo ran >> starts; exec sleep 1000"] }));
    let data = area(&id).join("data");
    until_so("it runs", || cluster.container("web")["state"] == "CONTAINER_STATE_RUNNING");
    let refused = ask(&["container", "export", "web", "before"]);
    assert!(refused.code != Some(0) && refused.err.contains("stop it first"), "{refused:?}");
    std::fs::write(&data, "first").expect("written");
    good(&["container", "stop", "web", "--wait"]);
    good(&["container", "snapshot", "web", "before"]);
    let shown = good(&["container", "show", "web"]);
    assert!(shown.contains("snapshots") && shown.contains("before"), "{shown}");

    good(&["container", "start", "web", "--wait"]);
    std::fs::write(&data, "second").expect("written");
    // Snapshots never change, so one can be cloned while the container runs.
    good(&["container", "clone", "web", "copy", "--snapshot", "before"]);
    good(&["container", "stop", "web", "--wait"]);
    good(&["container", "restore", "web", "before"]);
    assert_eq!(std::fs::read_to_string(&data).expect("there"), "first");
    good(&["container", "start", "web", "--wait"]);

    let copy = cluster.container("copy")["id"].as_str().expect("an id").to_owned();
    assert_eq!(std::fs::read_to_string(area(&copy).join("data")).expect("there"), "first");
    good(&["container", "start", "copy", "--wait"]);
    let starts = || std::fs::read_to_string(area(&copy).join("starts")).unwrap_or_default();
    until_so("it goes on where the snapshot was", || starts() == "ran\nran\n");

    good(&["container", "stop", "web", "--wait"]);
    good(&["container", "export", "web", "web-1"]);
    let spec = ["--template", "plain", "--storage", "shared", "--memory", "1MiB", "--cpu", "10m"];
    good(&[&["container", "import", "shop", "--archive", "web-1"][..], &spec].concat());
    let shop = cluster.container("shop")["id"].as_str().expect("an id").to_owned();
    assert_eq!(std::fs::read_to_string(area(&shop).join("data")).expect("there"), "first");

    // A clone that cannot be made is refused with a reason, and its entry disappears.
    std::fs::remove_dir_all(area(&id).with_extension("snapshots")).expect("removed");
    let failed = ask(&["container", "restore", "web", "before"]);
    assert!(failed.code != Some(0) && failed.err.contains("the snapshot has no files"), "{failed:?}");
    assert_eq!(std::fs::read_to_string(&data).expect("there"), "first");
    let failed = ask(&["container", "clone", "web", "other", "--snapshot", "before"]);
    assert!(failed.code != Some(0) && failed.err.contains("other was deleted"), "{failed:?}");
    good(&["container", "remove-snapshot", "web", "before"]);
    let left = cluster.container("web")["snapshots"].take();
    assert!(matches!(left.as_array().map(Vec::as_slice), Some([kept]) if kept["replaced"].is_object()), "{left}");
}

#[test]
fn timed_what_deleted_containers_left_is_found_and_removed_and_nothing_else() {
    let mut cluster = Cluster::start("leftovers", 1, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&["--runtime", "process"], &[]);
    cluster.until_up("node-1");
    let (ask, good) = (|words: &[&str]| ask(&cluster, words), |words: &[&str]| good(&cluster, words));
    let [gone, also, there] = ["gone", "also", "there"].map(|name| cluster.create(name, json!({})));
    for name in ["gone", "also", "there"] {
        cluster.until_runs(name);
    }
    let area = |id: &str| cluster.share().join("containers").join(id.trim_start_matches('c'));
    std::fs::write(area(&gone).join("data"), vec![7; 5 << 20]).expect("written");
    for name in ["gone", "also"] {
        good(&["container", "delete", name]);
        until_so("it is deleted", || cluster.members[0].get(&format!("/v1/containers/{name}")).status == 404);
    }

    let found = good(&["storage", "leftovers", "shared"]);
    let line = found.lines().find(|line| line.starts_with(&gone)).unwrap_or_default();
    assert!(line.contains("5 MiB") && found.contains(&also) && !found.contains(&there), "{found}");
    for (ids, why) in
        [([&*gone, &*there], "belongs to container there"), ([&*gone, "c999"], "there has never been a container c999")]
    {
        let refused = ask(&[&["storage", "discard", "shared"][..], &ids].concat());
        assert!(refused.code != Some(0) && refused.err.contains(why), "{refused:?}");
        assert!(area(&gone).exists(), "nothing was removed");
    }
    for _ in 0..2 {
        good(&["storage", "discard", "shared", &gone]);
    }
    assert!(!area(&gone).exists() && area(&also).exists());
    good(&["storage", "discard", "shared", "--all"]);
    assert!(!area(&also).exists() && area(&there).exists());
    assert_eq!(cluster.container("there")["state"], "CONTAINER_STATE_RUNNING");

    good(&["storage", "register", "own", "--local", "/srv"]);
    let refused = ask(&["storage", "leftovers", "own"]);
    assert!(refused.err.contains("is local to each node"), "{refused:?}");
}

/// Returns the processes that copy something of this cluster.
fn copies(cluster: &Cluster) -> Vec<i32> {
    let ours = format!("^cp -a .*{}", cluster.share().display());
    let found = Command::new("pgrep").args(["-f", &ours]).output().expect("pgrep runs");
    String::from_utf8_lossy(&found.stdout).lines().filter_map(|pid| pid.parse().ok()).collect()
}

#[test]
fn copy_ends_with_the_lease_of_its_node_and_is_made_anew_elsewhere() {
    let Some(cluster) = super::with_nodes("copies", &["node-1", "node-2"]) else { return };
    let id = cluster.create("web", json!({}));
    cluster.until_runs("web");
    let order = |verb: &str, body| cluster.members[0].order("POST", &format!("/v1/containers/web:{verb}"), body);
    order("stop", json!({}));
    until_so("it has stopped", || cluster.container("web")["state"] == "CONTAINER_STATE_STOPPED");
    // Enough files to find the copy at work. Empty ones are soon removed again.
    let many = cluster.share().join("containers").join(id.trim_start_matches('c')).join("many");
    std::fs::create_dir(&many).expect("a folder");
    for number in 0..20_000 {
        std::fs::File::create(many.join(number.to_string())).expect("created");
    }
    order("takeSnapshot", json!({ "name": "before" }));
    let first = until("it is copied", || copies(&cluster).first().copied());
    let stopped = Pid::from_raw(first).expect("a process");
    rustix::process::kill_process(stopped, Signal::STOP).expect("it is at its work");
    let node = cluster.container("web")["assignment"]["node"].clone();
    let frozen = cluster.machines.iter().find(|machine| node == machine.name).expect("it has a node");
    frozen.signal_agent(Signal::STOP);

    until_so("another node has taken the snapshot", || {
        // At no time do two nodes copy.
        assert!(copies(&cluster).len() <= 1, "two nodes copy at once");
        let web = cluster.container("web");
        assert!(web["state"] != "CONTAINER_STATE_RUNNING");
        web["state"] == "CONTAINER_STATE_STOPPED" && web["snapshots"][0]["name"] == "before"
    });
    assert!(!copies(&cluster).contains(&first), "the first copy goes on");
    let snapshots = many.parent().expect("its area").with_extension("snapshots");
    let whole: Vec<_> = std::fs::read_dir(snapshots).expect("snapshots").map(|it| it.expect("one").path()).collect();
    assert_eq!(whole.len(), 1, "what the lost node left over is gone: {whole:?}");
    assert_eq!(std::fs::read_dir(whole[0].join("many")).expect("copied").count(), 20_000);
    frozen.signal_agent(Signal::CONT);
}
