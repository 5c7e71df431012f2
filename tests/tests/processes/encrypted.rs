//! Clusters with encryption, as administrators make them: three machines in a few commands, accounts for people and
//! programs, and a plain cluster that moves to encryption while it serves.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::UNIX_EPOCH;

use rustix::process::Signal;
use serde_json::{Value, json};
use tests::lab::namespaces;
use tests::nemesis::hosts::Clock;
use tests::processes::{Cluster, Ended, Folder, Machine, Member, not_run, run, until, until_so};

/// Commands that need an encrypted cluster. `formats` leaves them to the tests here.
pub const COMMANDS: [&str; 11] = [
    "join",
    "reconnect",
    "login",
    "logout",
    "account create",
    "account token",
    "account remove-token",
    "account remove",
    "cluster join-token",
    "cluster remove-join-token",
    "cluster secure",
];

/// A machine with a member that waits for its cluster, and the environment of root there.
pub struct Host {
    pub name: String,
    pub folder: PathBuf,
    pub member: Member,
}

impl Host {
    fn start(folder: &Path, number: u8) -> Host {
        Host::start_with(folder, number, Vec::new())
    }

    /// Starts a machine whose programs all get these variables.
    fn start_with(folder: &Path, number: u8, environment: Vec<(&'static str, String)>) -> Host {
        let mut host = Host::switched_off(folder, number);
        host.member.environment = environment;
        host.start_member(&[]);
        host
    }

    /// Returns a machine whose member is not started yet.
    pub fn switched_off(folder: &Path, number: u8) -> Host {
        let name = format!("m{number}");
        let folder = folder.join(&name);
        fs::create_dir_all(&folder).expect("a folder");
        // An address of its own, as a machine has. The whole network 127.0.0.0/8 is this machine.
        static NEXT: AtomicU8 = AtomicU8::new(100);
        let (pid, host) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let address = format!("127.{}.{}.{host}", pid % 200 + 10, pid / 200 % 250);
        let (api, peer) = (format!("{address}:7440"), format!("{address}:7441"));
        let member = Member::of_folder(&name, folder.join("member"), api, peer);
        Host { name, folder, member }
    }

    pub fn start_member(&mut self, more: &[&str]) {
        let socket = self.folder.join("api.sock").display().to_string();
        self.member.start(&[&["--secure", "--socket", &socket], more].concat());
    }

    fn environment(&self) -> Vec<(&str, &str)> {
        self.member.environment.iter().map(|(name, value)| (*name, value.as_str())).collect()
    }

    /// Begins a cluster here, and returns the token for two more machines.
    pub fn begins(&self) -> String {
        let begun = self.root(&[
            "cluster",
            "init",
            "--profile",
            "relaxed",
            "--as",
            &self.name,
            "--identity",
            &self.identity(),
            "--no-start",
        ]);
        assert_eq!(begun.code, Some(0), "{begun:?}");
        token_in(&begun.out)
    }

    pub fn identity(&self) -> String {
        self.folder.join("state/identity.json").display().to_string()
    }

    /// Runs `quoratectl` as root on this machine, in the version of its member.
    pub fn root(&self, words: &[&str]) -> Ended {
        let socket = self.folder.join("api.sock").display().to_string();
        let home = self.folder.display().to_string();
        self.member.programs.run(
            "quoratectl",
            words,
            &[vec![("QUORATE_SOCKET", &*socket), ("HOME", &*home)], self.environment()].concat(),
        )
    }

    pub fn joins(&self, token: &str, more: &[&str]) -> Ended {
        let identity = self.identity();
        let words = ["join", token, "--as", &self.name, "--identity", &identity, "--no-start", "--force", "-o", "json"];
        self.root(&[&words[..], more].concat())
    }

    pub fn agent(&self) -> Machine {
        let mut machine = Machine::of_folder(&self.name, self.folder.join("state"), self.folder.clone());
        machine.programs = self.member.programs.clone();
        machine.start(&[], &self.environment());
        machine
    }
}

#[track_caller]
pub fn good(ended: &Ended) -> Value {
    assert_eq!(ended.code, Some(0), "{ended:?}");
    serde_json::from_str(&ended.out).unwrap_or_else(|error| panic!("{error}: {ended:?}"))
}

#[track_caller]
pub fn refused(ended: &Ended, code: i32, says: &str) {
    assert_eq!(ended.code, Some(code), "{ended:?}");
    assert!(ended.err.contains(says), "{ended:?}");
}

/// Returns the token in the text that people see after `cluster init`.
pub fn token_in(text: &str) -> String {
    text.split_whitespace().find(|word| word.starts_with("qj1_")).expect("a token").to_owned()
}

#[test]
fn three_machines_become_an_encrypted_cluster_and_repetitions_change_nothing() {
    let folder = Folder::new("encrypted");
    let hosts: Vec<Host> = (1..=3).map(|number| Host::start(folder.path(), number)).collect();
    let identity = hosts[0].identity();
    let init = ["cluster", "init", "--profile", "relaxed", "--as", "m1", "--identity", &identity, "--no-start"];
    let begun = hosts[0].root(&init);
    assert_eq!(begun.code, Some(0), "{begun:?}");
    let token = token_in(&begun.out);
    // Tools for many machines run the same command everywhere.
    assert_eq!(good(&hosts[0].joins(&token, &[]))["already"], true, "the first machine");
    for host in &hosts[1..] {
        let joined = good(&host.joins(&token, &[]));
        assert_eq!((&joined["name"], &joined["already"]), (&json!(host.name), &json!(false)));
    }
    for host in &hosts[1..] {
        assert_eq!(good(&host.joins(&token, &[]))["already"], true, "a second run, after others have joined");
    }
    assert_eq!(hosts[0].root(&init).code, Some(0), "a second run");

    let agents: Vec<Machine> = hosts.iter().map(Host::agent).collect();
    let nodes = until("every node is up", || {
        let nodes = good(&hosts[1].root(&["node", "list", "-o", "json"]));
        let up = |node: &Value| node["health"] == "NODE_HEALTH_UP";
        nodes["nodes"].as_array().filter(|nodes| nodes.len() == 3 && nodes.iter().all(up)).cloned()
    });
    assert_eq!(nodes.len(), 3);
    let status = good(&hosts[2].root(&["cluster", "status", "-o", "json"]));
    let voters = status["members"].as_array().expect("members").iter().filter(|it| it["role"] == "MEMBER_ROLE_VOTER");
    assert_eq!(voters.count(), 3);

    // The token had two places.
    let fourth = Host::start(folder.path(), 4);
    refused(&fourth.joins(&token, &[]), 5, "used up");
    let copied = format!("{}{}", &token[..token.len() - 1], if token.ends_with('x') { 'y' } else { 'x' });
    refused(&fourth.joins(&copied, &[]), 2, "damaged");
    let witness = good(&hosts[0].root(&["cluster", "join-token", "--expires", "2m", "-o", "json"]));
    let witness = witness["token"].as_str().expect("a token");
    let joined = good(&fourth.joins(witness, &["--only", "member"]));
    assert_eq!(joined["node"], 0, "a witness runs no containers");
    let left = good(&hosts[0].root(&["cluster", "join-tokens", "-o", "json"]));
    assert_eq!(left["tokens"], json!([]));
    drop(agents);
}

/// Follows docs/operate/security.md. The machine's name in the cluster is not its host name.
#[test]
#[ignore = "tests/group processes-long"]
fn a_member_with_a_new_address_joins_again_and_keeps_its_node() {
    let folder = Folder::new("moved");
    let [first, mut second, third] = [1, 2, 3].map(|number| Host::start(folder.path(), number));
    let token = first.begins();
    let before = good(&second.joins(&token, &[]));
    good(&third.joins(&token, &[]));

    second.member.stop();
    fs::remove_dir_all(&second.member.data_dir).expect("emptied");
    let moved = Host::start(folder.path(), 2);
    let token = token_in(&first.root(&["cluster", "join-token", "--members", "1"]).out);
    let join = || moved.root(&["join", &token, "--identity", &moved.identity(), "--no-start", "-o", "json"]);
    let early = join();
    refused(&early, 5, "cluster remove-member m2");
    assert!(!early.err.contains("node remove"), "{early:?}");

    good(&first.root(&["cluster", "remove-member", "m2", "-o", "json"]));
    let after = good(&join());
    assert_eq!((&after["name"], &after["node"]), (&before["name"], &before["node"]));
    assert_ne!(after["member"], before["member"]);
}

/// The same token reaches all machines at the same moment, as from cloud-init or Ansible.
#[test]
fn twenty_machines_join_at_once_with_one_token_in_one_file() {
    let folder = Folder::new("twenty");
    let first = Host::start(folder.path(), 1);
    first.begins();
    let token = first.root(&["cluster", "join-token", "--nodes", "20"]).out;
    let join = |number: u8| {
        let home = folder.path().join(format!("n{number}"));
        let [file, identity] = ["join", "identity.json"].map(|name| home.join(name).display().to_string());
        if !home.exists() {
            fs::create_dir_all(&home).expect("a folder");
            fs::write(&file, &token).expect("a file");
        }
        let name = format!("n-{number}");
        let words = ["join", "--token-file", &file, "--as", &name, "--identity", &identity, "--only", "node"];
        run("quoratectl", &[&words[..], &["--no-start", "--force", "-o", "json"]].concat(), &[("HOME", "/nonexistent")])
    };
    // One machine more than the token admits.
    let ended: Vec<Ended> = std::thread::scope(|scope| {
        let all: Vec<_> = (1..=21).map(|number| scope.spawn(move || join(number))).collect();
        all.into_iter().map(|it| it.join().expect("it ends")).collect()
    });
    let (joined, late): (Vec<_>, Vec<_>) = (1..).zip(&ended).partition(|(_, ended)| ended.code == Some(0));
    assert_eq!((joined.len(), late.len()), (20, 1), "{late:?}");
    refused(late[0].1, 5, "used up");
    let before = good(&first.root(&["cluster", "status", "-o", "json"]))["revision"].clone();
    for (number, _) in joined {
        assert_eq!(good(&join(number))["already"], true, "a second run");
    }
    assert_eq!(good(&first.root(&["cluster", "status", "-o", "json"]))["revision"], before);
    assert_eq!(good(&first.root(&["node", "list", "-o", "json"]))["nodes"].as_array().map(Vec::len), Some(21));
}

/// Certificates and secrets have no dates. A member with such a clock is refused, but only until the operator insists.
#[test]
fn clocks_of_1970_and_2100_lock_no_machine_out() {
    let folder = Folder::new("clocks");
    let first = Host::start(folder.path(), 1);
    let token = first.begins();
    let now = i64::try_from(UNIX_EPOCH.elapsed().expect("after 1970").as_secs()).expect("seconds");
    let mut hosts = vec![first];
    for (number, unix_time, says) in [(2, 86_400, "days behind"), (3, 4_102_444_800, "days ahead of")] {
        let clock = Clock::new(folder.path(), &format!("clock-{number}")).expect("a C compiler");
        clock.set(unix_time - now).expect("a file");
        let host = Host::start_with(folder.path(), number, clock.environment().into());
        let words = ["join", &token, "--as", &host.name, "--identity", &host.identity(), "--only", "member"];
        refused(&host.root(&words), 5, says);
        good(&host.joins(&token, &[]));
        hosts.push(host);
    }
    let _agents: Vec<Machine> = hosts.iter().map(Host::agent).collect();
    for host in &hosts {
        until_so("every node is up", || {
            let nodes = good(&host.root(&["node", "list", "-o", "json"]));
            nodes["nodes"].as_array().expect("nodes").iter().filter(|it| it["health"] == "NODE_HEALTH_UP").count() == 3
        });
        let made = good(&host.root(&["account", "create", &host.name, "--role", "viewer", "-o", "json"]));
        let own = vec![("HOME", "/nonexistent"), ("QUORATE_TOKEN", made["token"].as_str().expect("a token"))];
        let who = run("quoratectl", &["whoami", "-o", "json"], &[own, host.environment()].concat());
        assert_eq!(good(&who)["account"], host.name);
    }
}

#[test]
fn people_and_programs_use_tokens_that_end_when_they_are_removed() {
    let folder = Folder::new("accounts");
    let host = Host::start(folder.path(), 1);
    let identity = host.identity();
    let begun = host.root(&[
        "cluster",
        "init",
        "--profile",
        "relaxed",
        "--as",
        "m1",
        "--identity",
        &identity,
        "--no-start",
        "--only",
        "member",
    ]);
    assert_eq!(begun.code, Some(0), "{begun:?}");
    let made = good(&host.root(&["account", "create", "alice", "--role", "operator", "-o", "json"]));
    let mailed = made["token"].as_str().expect("a token");

    // She logs in on her own machine, which has no socket of a member.
    let home = folder.path().join("laptop");
    let home = home.display().to_string();
    let at_home = [("HOME", &*home), ("QUORATE_SOCKET", "/nonexistent")];
    let who = good(&run("quoratectl", &["login", mailed, "-o", "json"], &at_home));
    assert_eq!((&who["account"], &who["role"]), (&json!("alice"), &json!("ACCOUNT_ROLE_OPERATOR")));
    refused(&run("quoratectl", &["login", mailed], &at_home), 5, "this token was removed");
    assert_eq!(good(&run("quoratectl", &["whoami", "-o", "json"], &at_home))["account"], "alice", "still logged in");
    let by_mail = [("HOME", "/nonexistent"), ("QUORATE_TOKEN", mailed)];
    refused(&run("quoratectl", &["whoami"], &by_mail), 5, "this token was removed");
    refused(&run("quoratectl", &["account", "list"], &at_home), 5, "needs admin");

    let ci = good(&host.root(&["account", "token", "alice", "--label", "ci", "-o", "json"]));
    let ci = [("HOME", "/nonexistent"), ("QUORATE_TOKEN", ci["token"].as_str().expect("a token"))];
    assert_eq!(good(&run("quoratectl", &["whoami", "-o", "json"], &ci))["account"], "alice");
    let accounts = good(&host.root(&["account", "list", "-o", "json"]));
    let tokens = accounts["accounts"][0]["tokens"].as_array().expect("tokens").clone();
    let of_ci = tokens.iter().find(|token| token["label"] == "ci").expect("there")["id"].clone();
    let removal = ["account", "remove-token", "alice", of_ci.as_str().expect("an id"), "-o", "json"];
    good(&host.root(&removal));
    refused(&run("quoratectl", &["whoami"], &ci), 5, "this token was removed");

    good(&host.root(&["account", "remove", "alice", "-o", "json"]));
    refused(&run("quoratectl", &["whoami"], &at_home), 5, "this token was removed");
    assert_eq!(good(&run("quoratectl", &["logout", "-o", "json"], &at_home)), json!({ "forgotten": 1 }));
    let events = good(&host.root(&["events", "-o", "json"]));
    let removed = events["events"].as_array().expect("events").iter().find(|it| it["kind"] == "account-removed");
    assert_eq!(removed.expect("there")["actor"], "root@m1");

    let reconnected = good(&host.root(&["reconnect", "127.0.0.1:1", "--agent-socket", "/nonexistent", "-o", "json"]));
    assert_eq!((&reconnected["member"], &reconnected["answers"][0]["member"]), (&json!("m1"), &json!("")));

    let other = good(&host.root(&["cluster", "join-token", "-o", "json"]));
    for token in good(&host.root(&["cluster", "join-tokens", "-o", "json"]))["tokens"].as_array().expect("tokens") {
        good(&host.root(&["cluster", "remove-join-token", token["id"].as_str().expect("an id"), "-o", "json"]));
    }
    let late = Host::start(folder.path(), 2);
    refused(&late.joins(other["token"].as_str().expect("a token"), &[]), 5, "removed");
}

/// Starts a cluster of one member, and returns it with the token of an operator.
fn with_operator(folder: &Folder) -> (Host, String) {
    let host = Host::start(folder.path(), 1);
    host.begins();
    let made = good(&host.root(&["account", "create", "alice", "--role", "operator", "-o", "json"]));
    (host, made["token"].as_str().expect("a token").to_owned())
}

#[test]
fn a_dry_run_refuses_what_the_role_does_not_allow() {
    let folder = Folder::new("dry-run-roles");
    let (host, token) = with_operator(&folder);
    let file = folder.path().join("site.yaml").display().to_string();
    fs::write(&file, "storages: [{name: s, directory: {path: /srv}}]\ntemplates: [{name: t}]\ngroups: [{name: g}]")
        .expect("a file");
    let operator = |verb| run("quoratectl", &[verb, "-f", &file, "--dry-run"], &[("QUORATE_TOKEN", &token)]);
    refused(&operator("apply"), 5, "2 of 3 objects would be refused");
    good(&host.root(&["apply", "-f", &file, "-o", "json"]));
    assert!(operator("apply").out.contains("3 as before"), "unchanged objects need no role");
    refused(&operator("delete"), 5, "needs admin");
}

/// Returns the headers and the body of the answer to an HTTPS call; nothing if the connection fails.
fn curl(host: &Host, path: &str, words: &[&str]) -> String {
    let url = format!("https://{}{path}", host.member.api);
    let out = Command::new("curl").args(["--silent", "--include", "--noproxy", "*", &url]).args(words).output();
    String::from_utf8_lossy(&out.expect("curl runs").stdout).into_owned()
}

#[test]
fn a_session_of_the_page_cannot_replace_itself_by_a_token() {
    if !namespaces::tool("curl") {
        return not_run("encrypted::a_session_of_the_page_cannot_replace_itself_by_a_token", "curl is not installed");
    }
    let folder = Folder::new("session");
    let (host, token) = with_operator(&folder);
    let post = |path: &str, credential: &str, body: Value| {
        let headers = ["content-type: application/json", "sec-fetch-site: same-origin", credential];
        let headers = headers.map(|header| ["--header", header]).concat();
        curl(&host, path, &[&headers[..], &["--insecure", "--data", &body.to_string()]].concat())
    };
    let opened = post("/v1/access:login", &format!("authorization: Bearer {token}"), json!({}));
    let cookie = opened.lines().find_map(|line| line.strip_prefix("set-")?.split(';').next()).expect(&opened);
    let replaced = post("/v1/access:replaceToken", cookie, json!({ "secretHash": "7".repeat(32), "label": "mine" }));
    assert!(replaced.contains("a session of the web UI cannot be replaced"), "{replaced}");

    // A token that poses as a session of OIDC still takes its own sessions with it.
    let posing = good(&host.root(&["account", "token", "alice", "--label", cluster::OIDC_SESSION, "-o", "json"]));
    let bearer = format!("authorization: Bearer {}", posing["token"].as_str().expect("a token"));
    let opened = post("/v1/access:login", &bearer, json!({}));
    let cookie = opened.lines().find_map(|line| line.strip_prefix("set-")?.split(';').next()).expect(&opened);
    post("/v1/access:logout", &bearer, json!({}));
    let again = post("/v1/access:login", cookie, json!({}));
    assert!(again.contains("unknown-token"), "{again}");
}

#[test]
fn a_certificate_for_browsers_is_read_again_on_sighup_and_never_stops_its_member() {
    if !["curl", "openssl"].into_iter().all(namespaces::tool) {
        return not_run("encrypted::a_certificate_for_browsers", "curl or openssl is not installed");
    }
    let folder = Folder::new("renewal");
    let [certificate, key, trusted] = ["cert", "key", "trusted"].map(|it| folder.path().join(it).display().to_string());
    let options = ["--tls-cert", &certificate, "--tls-key", &key];
    let mut host = Host::switched_off(folder.path(), 1);
    host.start_member(&options);
    host.begins();
    host.member.kill();
    host.start_member(&options);
    assert!(host.member.log().contains("browsers get that of the cluster"), "{}", host.member.log());

    let is_shown = || curl(&host, "/healthz", &["--cacert", &trusted]).ends_with("ok\n");
    let name = format!("subjectAltName=IP:{}", host.member.api.trim_end_matches(":7440"));
    for _renewal in 0..2 {
        let mut openssl = Command::new("openssl");
        openssl.args("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=m1".split(' '));
        let made = openssl.args(["-addext", &name, "-out", &certificate, "-keyout", &key]).output().expect("it runs");
        assert!(made.status.success(), "{made:?}");
        fs::copy(&certificate, &trusted).expect("a copy");
        host.member.signal(Signal::HUP);
        until_so("the new certificate is shown", is_shown);
    }
    fs::write(&key, "").expect("a file");
    host.member.signal(Signal::HUP);
    until_so("the member has tried it", || host.member.log().contains("browsers get the previous one"));
    assert!(is_shown());
}

#[test]
#[ignore = "tests/group processes-long"]
fn the_playground_can_be_encrypted_too() {
    let folder = Folder::new("playground-encrypted");
    let dir = folder.path().join("dev").display().to_string();
    let up = run(
        "quoratectl",
        &["dev", "up", "--profile", "relaxed", "--secure", "--runtime", "process", "--dir", &dir, "-o", "json"],
        &[],
    );
    let up = good(&up);
    let servers: Vec<&str> = up["servers"].as_array().expect("members").iter().filter_map(Value::as_str).collect();
    let known = fs::read_to_string(folder.path().join("dev/dev.json")).expect("its description");
    let known: Value = serde_json::from_str(&known).expect("JSON");
    let token = [("HOME", "/nonexistent"), ("QUORATE_TOKEN", known["token"].as_str().expect("a token"))];
    let nodes = good(&run("quoratectl", &["node", "list", "-o", "json"], &token));
    let named = token[1].1.parse::<tls::Token>().map(|token| token.addresses);
    let stranger = run("quoratectl", &["--server", servers[0], "node", "list"], &[("HOME", "/nonexistent")]);
    good(&run("quoratectl", &["dev", "down", "--dir", &dir, "-o", "json"], &[]));
    assert_eq!(nodes["nodes"].as_array().map(Vec::len), Some(3));
    refused(&stranger, 5, "encrypted connections only");
    assert_eq!(named.expect("a token"), servers, "it works whichever member is off");
}

/// Finishes a move to a new authority. That is refused for a moment while a member renews its connection.
fn finish(ask: impl Fn() -> Ended) {
    let ended = until("the move can be finished", || Some(ask()).filter(|ended| !ended.err.contains("not moved yet")));
    assert_eq!(good(&ended)["finished"], true);
}

/// Members, nodes and clients move one by one. No lease is lost, nothing restarts, and every write is kept.
#[test]
#[ignore = "tests/group processes-long"]
fn a_plain_cluster_moves_to_encryption_and_to_a_new_authority_while_it_serves() {
    let mut cluster = Cluster::start("secured", 3, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2"] {
        cluster.join(node).start(&[], &[]);
    }
    for node in ["node-1", "node-2"] {
        cluster.until_up(node);
    }
    cluster.create("ledger", json!({}));
    let before = cluster.until_runs("ledger");
    let began = cluster.members[0].revision();
    let servers = cluster.members.iter().map(|member| member.api.as_str()).collect::<Vec<_>>().join(",");
    let plain = |words: &[&str]| run("quoratectl", &[&["--server", &servers, "-o", "json"], words].concat(), &[]);

    let mut written = 0;
    let begun = good(&plain(&["cluster", "secure"]));
    assert_eq!(begun["finished"], false);
    refused(&plain(&["cluster", "secure", "--finish"]), 5, "no administrator has a token");
    let made = good(&plain(&["account", "create", "boss", "--role", "admin"]));
    let token = made["token"].as_str().expect("a token").to_owned();
    until_so("everybody has moved", || {
        written += 1;
        good(&plain(&["container", "annotate", "ledger", &format!("value={written}")]));
        let left = good(&plain(&["cluster", "secure", "--dry-run"]));
        left["members"] == json!([]) && left["nodes"] == json!([])
    });
    finish(|| plain(&["cluster", "secure", "--finish"]));

    refused(&plain(&["node", "list"]), 5, "encrypted connections only");

    // The same again, to a new authority.
    // The token names the old authority, which ends with the move; a login keeps up with the cluster.
    let home = cluster.path().join("laptop").display().to_string();
    let boss = [("HOME", &*home), ("QUORATE_SOCKET", "/nonexistent")];
    good(&run("quoratectl", &["login", &token, "-o", "json"], &boss));
    let encrypted = |words: &[&str]| good(&run("quoratectl", &[words, &["-o", "json"]].concat(), &boss));
    assert_ne!(encrypted(&["cluster", "secure"])["authority"], begun["authority"]);
    until_so("everybody has moved again", || {
        written += 1;
        encrypted(&["container", "annotate", "ledger", &format!("value={written}")]);
        let left = encrypted(&["cluster", "secure", "--dry-run"]);
        left["members"] == json!([]) && left["nodes"] == json!([])
    });
    finish(|| run("quoratectl", &["cluster", "secure", "--finish", "-o", "json"], &boss));
    tests::processes::outlast_a_lease();
    let now = &encrypted(&["container", "show", "ledger"])["container"];
    assert_eq!(
        (&now["epoch"], &now["node"], &now["restarts"]),
        (&before["epoch"], &before["node"], &before["restarts"])
    );
    assert_eq!(now["spec"]["annotations"]["value"], written.to_string());
    for node in encrypted(&["node", "list"])["nodes"].as_array().expect("nodes") {
        assert_eq!(node["health"], "NODE_HEALTH_UP", "{node}");
    }
    let events = encrypted(&["events", "--from", &began.to_string()]);
    let kinds: Vec<&str> =
        events["events"].as_array().expect("events").iter().filter_map(|it| it["kind"].as_str()).collect();
    assert!(!kinds.iter().any(|kind| kind.starts_with("fencing") || *kind == "container-closed"), "{kinds:?}");
    assert!(kinds.contains(&"encryption-changed"), "{kinds:?}");
}

/// The member that made the key of the new authority may die before others have got it.
#[test]
fn a_move_to_an_authority_whose_key_is_lost_begins_again() {
    let mut cluster = Cluster::start("lost-key", 1, "relaxed");
    let server = cluster.members[0].api.clone();
    let secure = |words: &[&str]| {
        run("quoratectl", &[&["--server", &server, "-o", "json", "cluster", "secure"], words].concat(), &[])
    };
    let first = good(&secure(&[]))["authority"].clone();
    assert_eq!(good(&secure(&[]))["authority"], first, "a second run changes nothing");

    let member = &mut cluster.members[0];
    member.kill();
    fs::remove_file(member.data_dir.join("ca.key")).expect("it was there");
    member.start(&[]);
    until_so("the member serves and has not moved", || {
        let seen = secure(&["--dry-run"]);
        seen.code == Some(0) && good(&seen)["members"] != json!([])
    });
    assert_ne!(good(&secure(&[]))["authority"], first);
    until_so("the member has moved", || good(&secure(&["--dry-run"]))["members"] == json!([]));
}
