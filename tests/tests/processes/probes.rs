//! Health probes: the node asks a container, ends it after a number of failures in a row, and it is started again.
//! Probes can be changed while it runs.

use std::net::TcpListener;

use serde_json::json;
use tests::processes::{Cluster, number, run, until_so};

#[test]
fn what_fails_its_probes_is_started_again() {
    let mut cluster = Cluster::start("probes", 3, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&["--runtime", "process"], &[]);
    cluster.until_up("node-1");
    let runs = || cluster.container("web")["state"] == "CONTAINER_STATE_RUNNING";
    let ask = |words: &[&str]| run("quoratectl", &[&["--server", &cluster.members[0].api], words].concat(), &[]);

    // The container is well as long as its file exists, and it creates the file at every start.
    let well = cluster.path().join("well").display().to_string();
    let probe = json!({ "exec": { "command": ["test", "-f", well] }, "everyMs": 200, "timeoutMs": 5_000 });
    cluster.create(
        "web",
        json!({
            "command": ["/bin/sh", "-c", "touch $0; exec sleep 1000", well],
            "health": { "probes": [probe], "graceMs": 0, "failures": 2 },
        }),
    );
    until_so("it runs", runs);
    let first = number(&cluster.container("web")["epoch"]);
    let removed = ask(&["container", "exec", "web", "--", "rm", &well]);
    assert_eq!(removed.code, Some(0), "{removed:?}");
    until_so("it is started again", || number(&cluster.container("web")["epoch"]) > first);
    until_so("it runs", runs);
    let events = ask(&["events", "-o", "json"]);
    assert!(
        events.out.contains(&format!("exec:test -f {well} failed 2 times in a row: exit code 1")),
        "{}",
        events.out
    );

    // A new probe is effective at once: a port that answers, and later does not.
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = server.local_addr().expect("bound").port();
    let second = number(&cluster.container("web")["epoch"]);
    let asked = ask(&["container", "set-health", "web", "--probe", &format!("tcp:{port}"), "--probe-every", "200ms"]);
    assert_eq!(asked.code, Some(0), "{asked:?}");
    server.accept().expect("it is asked");
    assert_eq!(number(&cluster.container("web")["epoch"]), second, "no new start for a new question");
    drop(server);
    until_so("it is ended", || !runs());
    let shown = ask(&["container", "show", "web"]);
    assert!(shown.out.contains(&format!("tcp:{port} every 200 ms")), "{}", shown.out);

    // A probe that never ends counts as a failure and leaves no process behind. Probes are switched off until then,
    // because the port is closed, and before the container is started again, because afterwards would be too late.
    let none = ["container", "set-health", "web", "--no-probes"];
    let asked = ask(&none);
    assert_eq!(asked.code, Some(0), "{asked:?}");
    until_so("it is started again", || number(&cluster.container("web")["epoch"]) > second && runs());
    let third = number(&cluster.container("web")["epoch"]);
    let hangs = ["--probe", "exec:sleep 86399", "--probe-every", "200ms", "--probe-timeout", "300ms"];
    let asked = ask(&[&["container", "set-health", "web"], &hangs[..]].concat());
    assert_eq!(asked.code, Some(0), "{asked:?}");
    until_so("it is ended", || cluster.container("web")["state"] == "CONTAINER_STATE_UNPLACED");
    let events = ask(&["events", "-o", "json"]);
    assert!(events.out.contains("exec:sleep 86399 failed 2 times in a row: no end within 300 ms"), "{}", events.out);

    let asked = ask(&none);
    assert_eq!(asked.code, Some(0), "{asked:?}");
    until_so("it is started again", || number(&cluster.container("web")["epoch"]) > third && runs());

    // A failed probe is reported before it ends the container.
    let closed = ["--probe", &format!("tcp:{port}"), "--probe-every", "200ms", "--probe-failures", "100"];
    let asked = ask(&[&["container", "set-health", "web"], &closed[..]].concat());
    assert_eq!(asked.code, Some(0), "{asked:?}");
    let unready = || cluster.container("web")["unready"].as_str().unwrap_or_default().to_owned();
    until_so("it is not well", || unready().starts_with(&format!("tcp:{port}: ")));
    assert!(ask(&["container", "list"]).out.contains("health checks fail: tcp:"));
    let asked = ask(&none);
    assert_eq!(asked.code, Some(0), "{asked:?}");
    until_so("nobody finds anything wrong", || unready().is_empty());
    until_so("no question is left", || !asks("sleep\x0086399\0"));
}

/// Returns whether any process has this command line.
fn asks(line: &str) -> bool {
    let entries = std::fs::read_dir("/proc").expect("/proc").flatten();
    entries.map(|it| it.path().join("cmdline")).any(|file| std::fs::read(file).is_ok_and(|it| it == line.as_bytes()))
}
