//! The example clients in Python and Go, built from the proto files and run against an encrypted playground.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use tests::processes::{Folder, die_with_test, not_run, number, program, until};

/// Debian's programs and libraries that build the clients.
const NEEDED: [&str; 6] = [
    "/usr/bin/grpc_python_plugin",
    "/usr/lib/python3/dist-packages/grpc",
    "/usr/lib/python3/dist-packages/google/protobuf",
    "/usr/bin/go",
    "/usr/bin/protoc-gen-go-grpc",
    "/usr/share/gocode/src/google.golang.org/grpc",
];
const BUILD: &str = r#"
    mkdir -p python go/src/client
    protoc -I "$0" --python_out=python --grpc_out=python --plugin=protoc-gen-grpc=/usr/bin/grpc_python_plugin "$0"/quorate/v1/*.proto
    protoc -I "$0" --python_out=python "$0"/google/api/*.proto
    protoc -I "$0" --go_out=go/src --go-grpc_out=go/src "$0"/quorate/v1/*.proto
    cp "$0/clients/client.go" go/src/client/
    GO111MODULE=off GOPATH=$PWD/go:/usr/share/gocode GOCACHE=$PWD/go-cache CGO_ENABLED=0 /usr/bin/go build -o client client
"#;

struct Playground(PathBuf);

impl Playground {
    fn ctl(&self, line: &str) -> Result<String, String> {
        let known: Value =
            fs::read(self.0.join("dev.json")).map_or(Value::Null, |text| serde_json::from_slice(&text).expect("JSON"));
        let mut command = Command::new(program("quoratectl"));
        command
            .args(line.split(' '))
            .env("QUORATE_DEV_DIR", &self.0)
            .envs(known["token"].as_str().map(|token| ("QUORATE_TOKEN", token)));
        let ended = command
            .envs(fs::read_to_string(self.0.join("servers")).map(|it| ("QUORATE_SERVERS", it)))
            .output()
            .expect("it runs");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if ended.status.success() { Ok(text(&ended.stdout)) } else { Err(text(&ended.stderr)) }
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ctl(&format!("-o json {line}")).expect("it succeeds")).expect("JSON")
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        let _ = self.ctl("dev down");
    }
}

#[test]
#[ignore = "tests/group processes-long"]
fn example_clients_follow_a_container_through_a_change_of_leader() {
    if let Some(missing) = NEEDED.iter().find(|path| !Path::new(path).exists()) {
        return not_run("example clients", &format!("there is no {missing}"));
    }
    let (folder, protos) = (Folder::new("clients"), Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto"));
    let built = Command::new("sh").args(["-ec", BUILD]).arg(&protos).current_dir(folder.path()).status();
    assert!(built.expect("sh runs").success());

    let cluster = Playground(folder.path().join("cluster"));
    let up = cluster.json("dev up --profile relaxed --secure --runtime process");
    let servers =
        up["servers"].as_array().expect("servers").iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",");
    fs::write(cluster.0.join("servers"), &servers).expect("a file");
    fs::write(folder.path().join("ca.pem"), cluster.ctl("cluster ca").expect("a certificate")).expect("a file");
    let token = cluster.json("account create robot --role operator")["token"].take();
    let began = number(&cluster.json("container list")["revision"]);
    let mut python = Command::new("/usr/bin/python3");
    python.arg(protos.join("clients/client.py")).env("PYTHONPATH", folder.path().join("python"));
    let clients = [("py", python), ("go", Command::new(folder.path().join("client")))].map(|(name, mut command)| {
        command
            .args([name, "/bin/sleep", "300"])
            .env("QUORATE_SERVERS", &servers)
            .env("QUORATE_CA", folder.path().join("ca.pem"));
        die_with_test(command.env("QUORATE_TOKEN", token.as_str().expect("a token")).stdout(Stdio::piped()));
        let mut child = command.spawn().expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
        assert!(lines.next().is_some_and(|line| line.starts_with(&format!("{name} runs on node-"))));
        (name, child, lines)
    });

    // Each member is lost once, so the leader and both streams are too.
    for member in 1..=3 {
        cluster.json(&format!("dev kill member-{member}"));
        clients.iter().for_each(|(name, ..)| drop(cluster.json(&format!("container annotate {name} lost={member}"))));
        cluster.json(&format!("dev power-on member-{member}"));
        until("all members are back", || {
            cluster.json("cluster status")["members"].as_array()?.iter().all(|it| it["reachable"] == true).then_some(())
        });
    }
    for (name, mut child, lines) in clients {
        let id = cluster.json(&format!("container show {name}"))["container"]["id"].take();
        let id = format!("@{}", id.as_str().expect("an id"));
        cluster.json(&format!("container delete {name} --wait"));
        let events = cluster.json(&format!("events --from {began}"))["events"].take();
        let line =
            |event: &Value| format!("{} {}", number(&event["revision"]), event["kind"].as_str().expect("a kind"));
        let all: Vec<String> = events
            .as_array()
            .expect("events")
            .iter()
            .filter(|it| it["container"] == name || it["container"] == id)
            .map(line)
            .collect();
        assert_eq!(all.iter().filter(|it| it.ends_with("container-annotated")).count(), 3);
        assert_eq!(lines.collect::<Vec<_>>(), all, "{name} saw each event once");
        assert!(child.wait().expect("it ends").success());
    }
}
