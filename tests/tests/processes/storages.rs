//! A storage can be added only if a node can use it.

use rustix::process::Signal;
use serde_json::json;
use tests::processes::{Cluster, request_id, run};

#[test]
fn path_that_no_node_can_use_is_refused_and_nothing_is_registered() {
    let mut cluster = Cluster::start("storages", 3, "relaxed");
    let place = |name: &str| cluster.share().join(name).display().to_string();
    let (none, link, folder) = (place("none"), place("link"), place("folder"));
    std::fs::create_dir_all(&folder).expect("a folder");
    std::os::unix::fs::symlink(&folder, &link).expect("a link");
    let api = cluster.members[0].api.clone();
    let ask = |words: &[&str]| run("quoratectl", &[&["--server", &api], words].concat(), &[]);
    let registered = || {
        let listed = ask(&["storage", "list"]);
        assert_eq!(listed.code, Some(0), "{listed:?}");
        listed.out
    };

    // There is no node yet that could try it.
    assert_eq!(ask(&["storage", "add", "early", "--directory", &none]).code, Some(0));
    assert_eq!(ask(&["storage", "remove", "early"]).code, Some(0));

    cluster.join("node-1").start(&["--runtime", "process"], &[]);
    cluster.until_up("node-1");
    for (path, why) in [(&none, "No such file"), (&link, "symbolic link")] {
        let refused = ask(&["storage", "add", "disks", "--directory", path]);
        assert_eq!(refused.code, Some(5), "{refused:?}");
        assert!(refused.err.contains("no node can use") && refused.err.contains(why), "{refused:?}");
        assert!(refused.err.contains("node-1") && refused.err.contains("storage register"), "{refused:?}");
        assert!(!registered().contains("disks"));
    }
    assert!(!std::path::Path::new(&none).exists());

    let added = ask(&["storage", "add", "disks", "--directory", &folder]);
    assert!(added.code == Some(0) && added.out.contains("node-1: usable"), "{added:?}");
    // `register` skips the check.
    assert_eq!(ask(&["storage", "register", "later", "--directory", &none]).code, Some(0));
    assert!(registered().contains("later"));
}

#[test]
fn one_node_that_can_use_it_is_enough_and_who_is_silent_refuses_nobody() {
    let mut cluster = Cluster::start("tried", 1, "relaxed");
    for node in ["node-1", "node-2"] {
        cluster.join(node).start(&["--runtime", "process"], &[]);
        cluster.until_up(node);
    }
    let register = |name: &str, path: &str, request: &str| {
        let storage = json!({ "directory": { "path": path } });
        let body = json!({ "requestId": request, "storage": storage, "probe": true });
        cluster.members[0].call("PUT", &format!("/v1/storages/{name}"), &body)
    };

    // This path is another folder on each machine.
    let own = "/proc/self/cwd/disks";
    let refused = register("disks", own, &request_id());
    assert_eq!(refused.problem().1, "storage-unusable");
    assert!(refused.body.contains("node-1: ") && refused.body.contains("node-2: "), "{refused:?}");
    let on_one = cluster.path().join("node-2/disks");
    std::fs::create_dir(&on_one).expect("a folder");
    let request = request_id();
    let registered = register("disks", own, &request).good();

    // A repeated request returns what the first one did, whatever has changed since.
    std::fs::rename(&on_one, on_one.with_extension("gone")).expect("moved away");
    assert_eq!(register("disks", own, &request).good(), registered);

    let nowhere = cluster.share().join("none").display().to_string();
    assert_eq!(register("later", &nowhere, &request_id()).problem().1, "storage-unusable");
    cluster.machines[1].signal_agent(Signal::STOP);
    register("later", &nowhere, &request_id()).good();
}

#[test]
fn log_on_a_missing_storage_is_an_error_and_not_empty() {
    let mut cluster = Cluster::start("logless", 1, "relaxed");
    cluster.join("node-1").start(&["--runtime", "process"], &[]);
    cluster.until_up("node-1");
    let (api, folder) = (cluster.members[0].api.clone(), cluster.share().join("disks"));
    std::fs::create_dir_all(&folder).expect("a folder");
    let ask =
        |line: &str| run("quoratectl", &["--server", &api].into_iter().chain(line.split(' ')).collect::<Vec<_>>(), &[]);
    for line in [
        &format!("storage add disks --directory {}", folder.display()),
        "template register host",
        "container create web --template host --storage disks -- /bin/true",
        "container logs web",
    ] {
        assert_eq!(ask(line).code, Some(0), "{line}");
    }
    std::fs::rename(&folder, folder.with_extension("gone")).expect("moved away");
    let refused = ask("container logs web");
    assert!(refused.code != Some(0) && refused.err.contains("storage disks"), "{refused:?}");
}
