//! Commands that wait: they end at once if the result cannot come, and their hints are commands that work.

use serde_json::json;
use tests::processes::{Cluster, Ended, Folder, run};

use crate::encrypted::{good, refused};

fn ask(cluster: &Cluster, line: &str) -> Ended {
    let words = ["--server", &cluster.members[0].api].into_iter().chain(line.split(' '));
    run("quoratectl", &words.collect::<Vec<_>>(), &[])
}

#[test]
fn an_address_finds_its_network_and_a_service_does_not_wait_for_a_missing_bridge() {
    let mut cluster = Cluster::start("no-bridge", 1, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&[], &[]);
    cluster.until_up("node-1");
    good(&ask(&cluster, "network add lan --subnet 10.78.0.0/24 --bridge none --pool 10.78.0.9-10.78.0.9 -o json"));
    refused(&ask(&cluster, "service add www --address 10.79.0.50 --port 80"), 4, "no network has the address");
    refused(&ask(&cluster, "service add www --address 10.78.0.50 --port 80"), 5, "no node has network lan (node-1: ");
    let attached = |address: &str| {
        let attachment = json!({ "network": "lan", "address": address, "mac": "", "interface": "", "gateway": "",
            "clientId": "", "nameServers": [] });
        json!([attachment])
    };
    assert_eq!(cluster.read("/v1/services/www")["service"]["addresses"], attached("10.78.0.50"));
    good(&ask(&cluster, "container create web --network 10.78.0.51 -o json -- /bin/true"));
    assert_eq!(cluster.container("web")["spec"]["networks"], attached("10.78.0.51"));
}

#[test]
fn the_hint_after_a_timeout_is_a_command_that_works() {
    let cluster = Cluster::start("hints", 1, "relaxed");
    cluster.furnish();
    // Without a node no work on data ever ends.
    let late = ask(&cluster, "--timeout 2s container import copy --archive a -- /bin/true");
    let hint = late.err.split('`').find_map(|span| span.strip_prefix("quoratectl "));
    assert_eq!((late.code, hint), (Some(6), Some("container why copy")), "{late:?}");
}

#[test]
#[ignore = "tests/group processes-long"]
fn machines_of_the_playground_can_be_switched_at_the_same_time() {
    let folder = Folder::new("power-on");
    let dir = folder.path().join("dev").display().to_string();
    let dev = |words: &[&str]| run("quoratectl", &[&["dev"], words, &["--dir", &dir, "-o", "json"]].concat(), &[]);
    good(&dev(&["up", "--profile", "relaxed", "--runtime", "process"]));
    let for_all = |verb: &str| {
        std::thread::scope(|scope| {
            for machine in ["machine-1", "machine-2", "machine-3", "machine-4"] {
                scope.spawn(move || dev(&[verb, machine]));
            }
        });
        dev(&["status"]).out.matches("\"on\"").count()
    };
    let powered = [for_all("kill"), for_all("power-on")];
    good(&dev(&["down"]));
    assert_eq!(powered, [0, 4]);
}

#[test]
fn wait_ends_only_after_the_present_probes_have_passed() {
    let mut cluster = Cluster::start("wait-ready", 1, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&["--runtime", "process"], &[]);
    cluster.until_up("node-1");
    let well = cluster.path().join("well");
    let probes = json!([{ "exec": { "command": ["test", "-f", well] } }]);
    cluster.create("web", json!({ "command": ["/bin/sleep", "1000"], "health": { "probes": probes } }));
    tests::processes::until_so("it runs", || cluster.container("web")["state"] == "CONTAINER_STATE_RUNNING");
    refused(&ask(&cluster, "--timeout 2s container wait web"), 6, "its health checks have not passed yet");
    assert!(ask(&cluster, "container why web").out.contains("its health checks have not passed yet"));
    std::fs::write(&well, "").expect("written");
    assert_eq!(good(&ask(&cluster, "container wait web -o json"))["container"]["isReady"], true);
    cluster.machines[0].kill_agent();
    tests::processes::until_so("an old report ends no wait", || {
        ask(&cluster, "--timeout 1s container wait web").code == Some(6)
    });
    good(&ask(&cluster, "container set-health web --probe exec:false -o json"));
    assert_eq!(cluster.container("web")["isReady"], false);
    assert!(ask(&cluster, "container rename web www").err.contains("it cannot migrate live"));
}
