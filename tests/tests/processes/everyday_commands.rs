//! Templates by name, changes of containers by commands and short manifests, and the calls for automation.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use tests::processes::{Cluster, Ended, not_run, number, program, registry};

struct Fixture(Cluster);

impl Fixture {
    fn new(name: &str) -> Fixture {
        let mut cluster = Cluster::start(name, 1, "relaxed");
        cluster.furnish();
        cluster.join("node-1").start(&[], &[]);
        cluster.until_up("node-1");
        Fixture(cluster)
    }

    /// Runs `quoratectl` in the cluster's folder.
    fn ctl(&self, line: &str) -> Ended {
        let mut command = Command::new(program("quoratectl"));
        command.args(["--server", &self.0.members[0].api]).args(line.split_whitespace()).current_dir(self.0.path());
        let ended = command.output().expect("it runs");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ended { code: ended.status.code(), out: text(&ended.stdout), err: text(&ended.stderr) }
    }

    #[track_caller]
    fn says(&self, line: &str, code: i32, words: &[&str]) {
        let ended = self.ctl(line);
        assert!(
            ended.code == Some(code) && words.iter().all(|it| ended.out.contains(it) || ended.err.contains(it)),
            "{line}: {ended:?}"
        );
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.path().join(file), text).expect("a file");
    }

    /// Writes a root file system to `tree` and `root.tar.gz`, and returns that archive.
    fn archive(&self) -> Vec<u8> {
        fs::create_dir_all(self.0.path().join("tree/etc")).expect("a folder");
        self.write("tree/etc/hostname", "LXC_NAME\n");
        let packed =
            Command::new("tar").args(["-C", "tree", "-czf", "root.tar.gz", "."]).current_dir(self.0.path()).status();
        assert!(packed.expect("tar runs").success());
        fs::read(self.0.path().join("root.tar.gz")).expect("an archive")
    }

    fn spec(&self, name: &str) -> Value {
        self.0.container(name)["spec"].clone()
    }
}

#[test]
fn a_template_comes_from_a_catalogue_an_address_or_the_operators_machine() {
    let fixture = Fixture::new("catalogue");
    let archive = fixture.archive();
    let create = "container create web --template debian/13 --memory 1MiB --cpu 10m";
    fixture.says(create, 4, &["quoratectl template catalogue https://images.linuxcontainers.org"]);

    let mut damaged = archive.clone();
    damaged[4] ^= 1;
    fixture.says(&format!("template catalogue {}", registry::serve_catalogue(&damaged, &archive).0), 0, &[]);
    assert_ne!(fixture.ctl(create).code, Some(0), "its checksum differs");
    assert!(!fixture.ctl("template list").out.contains("debian-13"));

    let (url, path) = registry::serve_catalogue(&archive, &archive);
    fixture.says(&format!("template catalogue {url}"), 0, &[]);
    fixture.says("template search DEBIAN trixie", 0, &["debian/13", "20260318_07:42"]);
    fixture.says("container create db --template debian/99", 4, &["template search"]);
    fixture.write("db.yaml", "containers: [{name: db, template: debian/13, memory: 1MiB, cpu: 0.01}]");
    fixture.says("apply -f db.yaml --dry-run", 0, &["+ template debian-13", "+ container db"]);
    fixture
        .write("key.pub", "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann\r\n");
    fixture.says(&format!("{create} --ssh-key key.pub"), 0, &["debian-13 is pinned to sha256:", "has no SSH server"]);
    assert_eq!(fixture.spec("web")["template"], "debian-13");
    fixture.says("container set web --unset sshKeys", 0, &["earlier SSH keys work until"]);
    fixture.says("container set web --ssh-key key.pub --privileges program -- /bin/true", 5, &["only for a system"]);
    let program = "container create db --template plain --ssh-key key.pub --privileges program -- /bin/true";
    fixture.says(program, 5, &["only for a system"]);

    fixture.says(&format!("template import by-url --from {url}/{path}"), 0, &["was already on"]);
    fixture.says("template import by-file --from root.tar.gz", 0, &["was already on"]);
    fixture.says("template import by-folder --from tree", 0, &["was already on"]);
    fixture.says("template catalogue --off", 0, &[]);
    fixture.says("apply -f db.yaml --stopped", 0, &["1 created"]);
    let uploads = fs::read_dir(fixture.0.share().join("uploads")).into_iter().flatten();
    assert_eq!(uploads.count(), 0);
}

#[test]
fn a_catalogue_may_lag_and_its_aliases_are_spelled_as_for_incus() {
    let fixture = Fixture::new("lagging");
    let archive = fixture.archive();
    let serve = |kind: &str, newest: u8| {
        fixture.says(
            &format!("template catalogue {}", registry::serve_lagging_catalogue(&archive, kind, newest)),
            0,
            &[],
        );
    };
    serve("squashfs", 3);
    assert!(fixture.ctl("template search").err.contains("such as squashfs"));
    serve("root.tar.xz", 0);
    assert!(fixture.ctl("template import none --from debian/13").err.contains("none of its newest builds"));
    for (newest, source) in [(1, "archlinux"), (2, "images:debian/13")] {
        serve("root.tar.xz", newest);
        fixture.says(&format!("template import t{newest} --from {source}"), 0, &[]);
        fixture.says(&format!("get template t{newest}"), 0, &[&format!("build{newest}")]);
    }
    assert_eq!(fixture.ctl("template search images:debian").out.matches("debian/13").count(), 1);
    fixture.says("template search plan9", 0, &["no system matches"]);
    let with_architecture = format!("debian/13/{}", std::env::consts::ARCH);
    let aliases = [("archlinux", 0), ("images:debian/13", 0), (&with_architecture, 0), ("debian/13/vax", 4), ("no", 4)];
    for (index, (alias, code)) in aliases.into_iter().enumerate() {
        fixture.says(&format!("container create c{index}x --template {alias} --memory 1MiB --cpu 10m"), code, &[]);
    }
    fixture.says("template catalogue --off", 0, &[]);
    fixture.write("db.yaml", "containers: [{name: db, template: archlinux, memory: 1MiB, cpu: 0.01}]");
    fixture.says("apply -f db.yaml --stopped", 0, &[]);
    assert_eq!(fixture.spec("db")["template"], "archlinux-current");
}

#[test]
fn a_manifest_without_a_template_keeps_that_of_an_existing_container() {
    let fixture = Fixture::new("kept-template");
    fixture.archive();
    fixture.says("template import empty --from tree", 0, &[]);
    fixture.says(
        "container create old --template empty --memory 1MiB --cpu 10m --privileges system",
        0,
        &["old has no network"],
    );
    fixture.write("both.yaml", "containers: [{name: old, memory: 2MiB}, {name: new, memory: 1MiB, cpu: 0.01}]");
    fixture.says("apply -f both.yaml --stopped", 0, &["1 created, 1 changed"]);
    assert_eq!(["old", "new"].map(|name| fixture.spec(name)["template"].clone()), ["empty", "plain"]);
    fixture.says("template import second --from tree", 0, &[]);
    fixture.says("apply -f both.yaml --exit-code", 0, &["2 as before"]);
    fixture.write("third.yaml", "containers: [{name: old}, {name: third}]");
    fixture.says("apply -f third.yaml", 2, &["container third", "several OS templates"]);
}

#[test]
fn containers_are_changed_by_commands_and_by_short_manifests() {
    let fixture = Fixture::new("daily");
    let text = "containers:\n  - name: web\n    template: plain\n    command: [/bin/sleep, \"300\"]\n    memory: 32MiB\n    cpu: 0.05\n    stopGrace: 1s\n";
    fixture.write("web.yaml", text);
    fixture.says("apply -f web.yaml --dry-run --exit-code", 7, &["+ container web"]);
    fixture.says("apply -f web.yaml --wait", 0, &[]);
    assert_eq!(fixture.0.container("web")["state"], "CONTAINER_STATE_RUNNING");
    fixture.says("apply -f web.yaml --dry-run --exit-code", 0, &[]);
    fixture.says("status", 0, &["1 of 1 container running · 1 of 1 node up"]);

    fixture.says(
        "container set web --env A=1 --env B=2 --priority 7 --memory 48MiB --annotation team=shop --probe-grace 5s",
        0,
        &["at its next start: environment"],
    );
    fixture.says("container set web --unset environment.A --now", 0, &[]);
    fixture.says("storage register images --loop /srv/quorate-images", 0, &[]);
    fixture.says("container create db --storage images --memory 1MiB --disk 1GiB", 0, &[]);
    fixture.says("container set db --disk 2GiB", 0, &[]);
    // It has no volume yet. The lab shows the refusal for one that has.
    fixture.says("container set db --disk 1GiB", 0, &["is changed"]);
    fixture.says("folder add nas /srv/quorate-nas", 0, &[]);
    fixture.says("folder list", 0, &["node-1: "]);
    fixture.says("folder add inner /srv/quorate-nas/inner", 5, &["overlaps folder nas"]);
    fixture.says("container set web --priority 7", 0, &["already has these settings"]);
    fixture.says("container set web --unset nothing", 2, &["ports"]);
    fixture.says("container rename web shop", 0, &[]);
    fixture.says("container wait shop -o wide", 0, &["runs on node-1, epoch 2"]);
    fixture.says("container wait shop --for stopped", 5, &[]);
    let spec = fixture.spec("shop");
    assert_eq!(
        [&spec["environment"], &spec["priority"], &spec["health"]["graceMs"]],
        [&json!({ "B": "2" }), &json!(7), &json!("5000")]
    );

    let short = fixture.ctl("get --short").out;
    assert!(
        short.contains("    cpu: 0.05\n    memory: 48MiB\n") && !short.contains("pidsMax") && !short.contains("false"),
        "{short}"
    );
    fixture.write("all.yaml", &short);
    fixture.says("apply -f all.yaml --dry-run --exit-code", 0, &[]);
    fixture.says("container list --annotation team=shop", 0, &["shop"]);
    assert!(!fixture.ctl("container list --annotation team=other").out.contains("shop"));
}

#[test]
fn what_people_type_works() {
    let fixture = Fixture::new("typed");
    for name in ["a", "b"] {
        fixture.says(&format!("container run {name} --memory 32m --cpu 10m --stop-grace 0 -- /bin/sleep 300"), 0, &[]);
    }
    fixture.write("c.yaml", "containers: [{name: c, memory: 1G}]");
    fixture.says("apply -f c.yaml --stopped", 0, &[]);
    assert_eq!(["a", "c"].map(|name| number(&fixture.spec(name)["resources"]["memoryBytes"])), [32 << 20, 1 << 30]);
    fixture.says("exec a /bin/echo -o json", 0, &["-o json\n"]);

    fixture.says("container stop a b --plan", 2, &["name only one"]);
    fixture.says("container stop a typo b --wait", 4, &["a is stopped", "no container typo", "b is stopped"]);
    assert_eq!(fixture.ctl("container start a b").out, "a is being started\nb is being started\n");
    let stopped = fixture.ctl("container stop a b --wait -o json").out;
    let stopped = serde_json::Deserializer::from_str(&stopped).into_iter::<Value>();
    assert_eq!(Vec::from_iter(stopped.map(|it| it.expect("JSON")["spec"]["name"].clone())), ["a", "b"]);

    fixture.says("container snapshot create a first", 0, &["a has snapshot first"]);
    fixture.says("container snapshot list a", 0, &["SNAPSHOT", "first"]);
    fixture.says("container snapshot list a --no-wait", 4, &["no container list"]);
    fixture.says("container rename b list", 0, &[]);
    fixture.says("container snapshot list a", 0, &["list has snapshot a", "quoratectl snapshot list"]);
    fixture.says("snapshot list a", 0, &["first"]);
    fixture.says("container delete a first", 4, &["nothing was deleted", "no container first"]);
    fixture.says("container delete a list --wait", 0, &["a is deleted\nlist is deleted"]);
}

#[test]
fn a_pipe_keeps_the_released_columns_and_a_terminal_gets_those_for_people() {
    if Command::new("script").arg("--version").output().is_err() {
        return not_run("tables on a terminal", "there is no script (util-linux)");
    }
    let fixture = Fixture::new("terminal");
    fixture.says("container create web --memory 1MiB -- /bin/true", 0, &[]);
    let on_terminal = |line: &str| {
        let line = format!("{} --server {} {line}", program("quoratectl").display(), fixture.0.members[0].api);
        // A dumb terminal gets no spinner.
        let ended = Command::new("script").args(["-q", "-c", &line, "/dev/null"]).env("TERM", "dumb").output();
        String::from_utf8_lossy(&ended.expect("script runs").stdout).into_owned()
    };
    let has_headings =
        |text: &str, headings: &str| text.lines().any(|it| it.split_whitespace().eq(headings.split(' ')));
    for (line, piped, shown) in [
        ("list", "NAME STATE NODE EPOCH RESTARTS ID ADDRESS WHAT", "NAME STATE NODE RESTARTS ID ADDRESS NOTE"),
        (
            "storage list",
            "NAME KIND PLACE NODES CONTAINERS SINCE REVISION FREE",
            "NAME KIND PLACE NODES CONTAINERS FREE",
        ),
        ("template list", "NAME KIND VERSION PATH SIZE DIGEST MISSING ON", "NAME KIND VERSION SIZE MISSING ON"),
        ("cluster status", "MEMBER ID ROLE REACHABLE HOLDS UP TO API PEER", "MEMBER ID ROLE REACHABLE API PEER"),
        ("snapshot list web", "SNAPSHOT TAKEN TAKES", "SNAPSHOT TAKEN (UTC) SIZE"),
        ("events", "TIME (UTC) REVISION KIND WHAT", "TIME (UTC) KIND EVENT"),
    ] {
        let (pipe, terminal) = (fixture.ctl(line).out, on_terminal(line));
        assert!(has_headings(&pipe, piped) && has_headings(&terminal, shown), "{line}:\n{pipe}\n{terminal}");
    }
    assert!(on_terminal("list -o wide").contains("EPOCH"));
    fixture.says("container show web", 0, &["since revision", "its last epoch"]);
    let shown = on_terminal("container show web");
    assert!(!shown.contains("revision") && !shown.contains("epoch"), "{shown}");
    assert!(shown.lines().any(|it| it.starts_with("created") && it.ends_with(" UTC")), "{shown}");

    for turn in 0..60 {
        fixture.says(&format!("container annotate web turn={turn}"), 0, &[]);
    }
    let events = on_terminal("events");
    assert!(events.lines().count() == 52 && events.contains("--from 0"), "{events}");
    assert!(on_terminal("events --from 0").lines().count() > 60 && fixture.ctl("events").out.lines().count() > 60);
}

#[test]
fn a_program_waits_and_changes_only_what_it_has_seen() {
    let fixture = Fixture::new("revisions");
    let member = &fixture.0.members[0];
    let put = |priority: u32, revision: u64| {
        let spec = json!({ "command": ["/bin/sleep", "300"], "priority": priority, "resources": { "cpuMillis": 10, "memoryBytes": 1 << 20 } });
        member.call("PUT", "/v1/containers/web", &json!({ "spec": spec, "ifRevision": revision, "updateMask": ["*"] }))
    };
    let created = put(1, 0).good();
    assert_eq!((&created["changed"], &created["spec"]["template"]), (&json!(true), &json!("plain")));
    assert_eq!(put(1, 0).problem().1, "conflict");
    let running = member.get("/v1/containers/web:wait").good();
    let seen = number(&running["container"]["revision"]);
    assert_eq!(
        (&running["container"]["state"], seen),
        (&json!("CONTAINER_STATE_RUNNING"), number(&created["revision"]))
    );
    assert_eq!(put(1, seen).good()["changed"], false);
    assert_eq!(put(2, seen).good()["changed"], true);
    assert_eq!((put(3, seen).status, &fixture.spec("web")["priority"]), (409, &json!(2)));
    assert_eq!(member.get("/v1/containers/web:wait?state=DESIRED_STATE_DELETED").problem().1, "wrong-state");
    fixture.says("node cordon node-1", 0, &[]);
    fixture.says("container create late --memory 1MiB --class none -- /bin/true", 0, &[]);
    fixture.says("container start late", 0, &[]);
    assert_eq!(member.get("/v1/containers/late:wait?timeoutMs=50").problem().1, "not-in-time");
}
