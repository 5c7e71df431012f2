//! Manifests at a real cluster. Applying one creates everything once; a wrong one changes nothing; changes that need a
//! restart wait for it.

use std::path::PathBuf;

use serde_json::json;
use tests::processes::{Cluster, Ended, number, run};

struct Fixture {
    cluster: Cluster,
    file: PathBuf,
}

impl Fixture {
    fn new(name: &str, size: usize) -> Fixture {
        let cluster = Cluster::start(name, size, "relaxed");
        cluster.furnish();
        let file = cluster.path().join("manifest.yaml");
        Fixture { cluster, file }
    }

    /// Runs the command with this manifest and returns its output and exit code.
    fn told(&self, verb: &str, manifest: impl AsRef<[u8]>) -> Ended {
        std::fs::write(&self.file, manifest).expect("a file");
        let words = verb.split(' ').chain([
            "-f",
            self.file.to_str().expect("a path"),
            "--server",
            &self.cluster.members[0].api,
        ]);
        run("quoratectl", &words.collect::<Vec<_>>(), &[])
    }

    #[track_caller]
    fn does(&self, verb: &str, manifest: impl AsRef<[u8]>, says: &[&str]) {
        let ended = self.told(verb, manifest);
        assert_eq!(ended.code, Some(0), "{ended:?}");
        says.iter().for_each(|words| assert!(ended.out.contains(words), "{words:?} is missing: {ended:?}"));
    }

    #[track_caller]
    fn refuses(&self, manifest: &str, code: i32, says: &[&str]) {
        let before = self.cluster.members[0].get("/v1/containers").good()["containers"].clone();
        let ended = self.told("apply", manifest);
        assert_eq!((ended.code, &*ended.out), (Some(code), ""), "{ended:?}");
        says.iter().for_each(|words| assert!(ended.err.contains(words), "{words:?} is missing: {ended:?}"));
        assert_eq!(self.cluster.members[0].get("/v1/containers").good()["containers"], before);
    }
}

fn container(name: &str, more: &str) -> String {
    format!(
        "  - {{name: {name}, template: plain, storage: shared, resources: {{cpuMillis: 10, memoryBytes: 1MiB}}{more}}}\n"
    )
}

fn manifest(containers: impl IntoIterator<Item = String>) -> String {
    format!("containers:\n{}", containers.into_iter().collect::<String>())
}

#[test]
fn manifests_are_applied_once_whole_or_not_at_all() {
    let fixture = Fixture::new("manifests", 1);
    let two = manifest([container("a", ""), container("b", ", priority: 700")]);
    fixture.does("apply --dry-run", &two, &["+ container a", "2 would be created"]);
    fixture.does("apply", &two, &["2 created"]);
    fixture.does("apply", &two, &["2 as before"]);
    // Editors and shells of other systems save the same text in other bytes.
    let units = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    for bytes in [format!("\u{feff}{}", two.replace('\n', "\r\n")).into_bytes(), units(&format!("\u{feff}{two}"))] {
        fixture.does("apply", bytes, &["2 as before"]);
    }
    // A manifest that `get` writes describes the same objects.
    let written = run("quoratectl", &["get", "--server", &fixture.cluster.members[0].api], &[]);
    fixture.does("apply", &written.out, &["4 as before"]);
    fixture.does(
        "apply",
        two.replace("700", "300"),
        &["~ container b", "priority: 700 -> 300", "1 changed, 1 as before"],
    );

    let file = fixture.file.display().to_string();
    let typo = format!("{two}  - {{name: c, tempalte: plain}}\n");
    fixture.refuses(
        &typo,
        2,
        &[&format!("{file}:4: containers[2].tempalte: there is no such key; did you mean template?")],
    );
    let unknown = manifest([container("c", ""), container("d", ", applicationTemplates: [nothing]")]);
    fixture.refuses(&unknown, 5, &["nothing was changed", &format!("{file}:3: d: applicationTemplates[0]")]);
    fixture.refuses(&manifest([container("c", ""), container("c", "")]), 2, &["is defined already"]);

    fixture.does("delete", &two, &["2 deleted"]);
    fixture.does("delete", &two, &["2 as before"]);

    // Objects are created before the containers that use them, and deleted after them.
    let disks = fixture.cluster.path().join("disks").display().to_string();
    let whole = format!(
        "storages:\n  - {{name: disks, directory: {{path: {disks}}}}}\ntemplates:\n  - {{name: label, version: 1.10}}\n{}",
        manifest([container("a", "")]).replace("plain", "label").replace("shared", "disks")
    );
    fixture.does("apply --dry-run", &whole, &["+ storage disks", "+ template label", "+ container a"]);
    fixture.does("apply", &whole, &["3 created"]);
    fixture.does("apply", &whole, &["3 as before"]);
    fixture.refuses(
        &whole.replace("1.10", "1.11"),
        5,
        &["template label exists already (version 1.10), and cannot be redefined"],
    );
    let written = run("quoratectl", &["get", "-o", "json", "--server", &fixture.cluster.members[0].api], &[]);
    fixture.does("apply", &written.out, &["5 as before"]);
    fixture.does("delete", &whole, &["3 deleted"]);
    fixture.does("delete", &whole, &["3 as before"]);
}

#[test]
#[ignore = "tests/group processes-long"]
fn of_ten_thousand_each_is_told_what_became_of_it_and_the_next_time_takes_up_what_is_left() {
    let fixture = Fixture::new("crowd", 1);
    let late = "templates: [{name: late, version: 1}]";
    fixture.does("apply", late, &["1 created"]);
    let last = (9_990..10_000).map(|at| container(&format!("m-{at}"), "").replace("plain", "late"));
    let many = manifest((0..9_990).map(|at| container(&format!("m-{at}"), "")).chain(last));
    let ended = std::thread::scope(|scope| {
        let applies = scope.spawn(|| fixture.told("apply --stopped", &many));
        // Nothing uses the template yet, so it can be removed. The last containers were valid when they were checked
        // and no longer are.
        tests::processes::until_so("it has begun", || {
            fixture.cluster.members[0].get("/v1/containers/m-0").status == 200
        });
        let api = &fixture.cluster.members[0].api;
        let removed = run("quoratectl", &["template", "remove", "late", "--server", api], &[]);
        assert_eq!(removed.code, Some(0), "{removed:?}");
        applies.join().expect("it ended")
    });
    assert_eq!(ended.code, Some(4), "{}", ended.err);
    for says in
        ["applying: ", " of 10000 objects", "10 of 10000 objects failed", "repeat the command to try these again"]
    {
        assert!(ended.err.contains(says), "{says:?} is missing: {}", ended.err);
    }
    for says in ["! container m-9990: ", "! container m-9999: ", "9990 created, 10 failed"] {
        assert!(ended.out.contains(says), "{says:?} is missing: {}", ended.out);
    }
    fixture.does("apply", late, &["1 created"]);
    fixture.does("apply --stopped", &many, &["+ container m-9990", "10 created, 9990 as before"]);
    fixture.does("delete", &many, &["10000 deleted"]);
    assert_eq!(fixture.cluster.members[0].get("/v1/containers").good()["containers"], json!([]));
}

#[test]
fn what_needs_a_start_waits_for_one() {
    let mut fixture = Fixture::new("waits", 3);
    fixture.cluster.join("node-1").start(&[], &[]);
    fixture.cluster.until_up("node-1");
    fixture.cluster.create("web", json!({}));
    let before = fixture.cluster.until_runs("web");
    let written = run("quoratectl", &["get", "containers/web", "--server", &fixture.cluster.members[0].api], &[]);
    let larger = written.out.replace("memoryBytes: ", "memoryBytes: 1");
    assert_ne!(written.out, larger);
    fixture.does("apply", &larger, &["(when it is next started)", "--restart does it now"]);
    let waiting = fixture.cluster.container("web");
    assert_eq!((&waiting["epoch"], &waiting["runsAs"]["resources"]), (&before["epoch"], &before["spec"]["resources"]));
    fixture.does("apply --restart", &larger, &["(by a restart)"]);
    tests::processes::until_so("it runs as it is to be", || {
        let now = fixture.cluster.container("web");
        now["state"] == "CONTAINER_STATE_RUNNING" && now["runsAs"].is_null() && now["epoch"] != before["epoch"]
    });
}

#[test]
fn networks_and_nodes_are_in_manifests_too() {
    let mut fixture = Fixture::new("surroundings", 3);
    fixture.cluster.join("node-1").start(&[], &[]);
    fixture.cluster.until_up("node-1");
    let lan = "networks:\n  - {name: lan, subnet: 10.78.0.0/24, bridge: public, pool: 10.78.0.100-10.78.0.199}\n";
    let node = "nodes:\n  - {name: node-1, role: standby}\n";
    let both = format!("{lan}{node}");
    fixture.does("apply --dry-run", &both, &["+ network lan", "~ node node-1", "role: "]);
    fixture.does("apply", &both, &["1 created, 1 changed"]);
    fixture.does("apply", &both, &["2 as before"]);
    assert_eq!(fixture.cluster.node("node-1")["role"], "NODE_ROLE_STANDBY");
    for format in ["yaml", "json"] {
        let api = &fixture.cluster.members[0].api;
        let written = run("quoratectl", &["get", "networks", "nodes/node-1", "-o", format, "--server", api], &[]);
        fixture.does("apply", &written.out, &["2 as before"]);
    }
    // Manifests do not create nodes, and fields that they leave out stay.
    fixture.does("apply", "nodes: [{name: node-1}]\n", &["1 as before"]);
    assert_eq!(fixture.cluster.node("node-1")["role"], "NODE_ROLE_STANDBY");

    fixture.refuses("nodes: [{name: node-9}]\n", 5, &["node-9", "a manifest cannot create it"]);
    let kept = fixture.told("delete", &both);
    assert!(kept.code == Some(5) && kept.err.contains("a manifest cannot remove a node"), "{kept:?}");
    fixture.does("apply", lan, &["1 as before"]);
    // A whole cluster can be written and deleted, because nodes are included only if they are asked for.
    let whole = run("quoratectl", &["get", "--server", &fixture.cluster.members[0].api], &[]);
    assert!(whole.out.contains("name: lan") && !whole.out.contains("node-1"), "{whole:?}");
    fixture.does("delete", lan, &["1 deleted"]);
    fixture.does("delete", lan, &["1 as before"]);
}

#[test]
fn the_answer_for_programs_has_the_revision_of_the_last_change() {
    let fixture = Fixture::new("manifest-revision", 1);
    let revision = |verb: &str| {
        let ended = fixture.told(&format!("{verb} -o json"), "groups: [{name: a}, {name: b}]");
        number(&crate::encrypted::good(&ended)["revision"])
    };
    let [planned, applied, unchanged, deleted] = ["apply --dry-run", "apply", "apply", "delete"].map(revision);
    assert!(0 < planned && planned + 2 <= applied && applied <= unchanged && unchanged + 2 <= deleted);
}

#[test]
fn members_of_a_group_may_not_differ_in_what_happens_without_a_majority() {
    let fixture = Fixture::new("manifest-policy", 1);
    let members = |a: &str, b: &str| {
        let member = |(name, policy)| container(name, &format!(", group: g, onQuorumLoss: {policy}"));
        format!("groups: [{{name: g}}]\n{}", manifest([("a", a), ("b", b)].map(member)))
    };
    fixture.does("apply", members("stop", "stop"), &["3 created"]);
    fixture.refuses(&members("stop", "keep"), 2, &["b and a differ in onQuorumLoss"]);

    let mut specs = ["a", "b"].map(|name| fixture.cluster.container(name)["spec"].clone());
    specs[1]["onQuorumLoss"] = "ON_QUORUM_LOSS_KEEP".into();
    let plan =
        fixture.cluster.members[0].call("POST", "/v1/manifest:plan", &json!({ "manifest": { "containers": specs } }));
    let problem = &plan.good()["changes"][1]["problem"];
    assert_eq!(problem["field"], "containers[1].on_quorum_loss", "{problem}");
    assert!(problem["message"].as_str().is_some_and(|text| text.starts_with("differs from that of a")), "{problem}");
}
