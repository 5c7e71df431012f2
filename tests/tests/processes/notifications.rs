//! Notifications reach a webhook, a mail server and a program, also after failures of the receiver and of members.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tests::processes::{Cluster, Ended, Folder, run, until, until_so};

use super::with_nodes;

/// A server on loopback that keeps the head and the body of everything that it has accepted.
struct Receiver {
    address: String,
    status: Arc<AtomicU16>,
    taken: Arc<Mutex<Vec<(String, String)>>>,
}

impl Receiver {
    fn start(serve: fn(&TcpStream, u16) -> Option<(String, String)>) -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let receiver = Receiver { address, status: Arc::new(AtomicU16::new(200)), taken: Arc::default() };
        let (status, taken) = (receiver.status.clone(), receiver.taken.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let request = serve(&stream, status.load(Ordering::Relaxed));
                taken.lock().expect("no panic").extend(request);
            }
        });
        receiver
    }

    fn taken(&self) -> Vec<(String, String)> {
        self.taken.lock().expect("no panic").clone()
    }

    /// Waits for the message with that number, from 1.
    #[track_caller]
    fn message(&self, number: usize) -> Value {
        let (_, body) = until(&format!("message {number} arrives"), || self.taken().get(number - 1).cloned());
        serde_json::from_str(&body).expect("JSON")
    }
}

/// Returns the lines before the line `end`.
fn lines_until(reader: &mut impl BufRead, end: &str) -> String {
    reader.lines().map_while(Result::ok).take_while(|line| line != end).map(|line| line + "\n").collect()
}

fn http(mut stream: &TcpStream, status: u16) -> Option<(String, String)> {
    let mut reader = BufReader::new(stream);
    let head = lines_until(&mut reader, "");
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "))?.parse().ok()?;
    let mut body = String::new();
    reader.take(length).read_to_string(&mut body).ok()?;
    // With the status 0 it is a chat service that takes only short texts, and no ends of incidents.
    let fits = |it: Value| it["text"].as_str().is_some_and(|text| text.len() < 50) && it["state"] != "resolved";
    let status = if status > 0 {
        status
    } else if serde_json::from_str(&body).is_ok_and(fits) {
        200
    } else {
        400
    };
    write!(stream, "HTTP/1.1 {status} Done\r\nContent-Length: 8\r\nConnection: close\r\n\r\nno\r\nroom").ok()?;
    (status == 200).then_some((head, body))
}

fn smtp(mut stream: &TcpStream, _: u16) -> Option<(String, String)> {
    let (mut reader, mut commands, mut mail) = (BufReader::new(stream), String::new(), None);
    stream.write_all(b"220 test\r\n").ok()?;
    while reader.read_line(&mut commands).ok()? > 0 && !commands.ends_with("QUIT\r\n") {
        if commands.ends_with("DATA\r\n") {
            stream.write_all(b"354 go on\r\n").ok()?;
            mail = Some(lines_until(&mut reader, "."));
        }
        let reply = match commands.lines().last().unwrap_or_default() {
            line if line.starts_with("EHLO") && !line.contains('.') => "504 need a full name",
            line if line.starts_with("EHLO") => "250-test\r\n250 8BITMIME",
            line if line.contains("TO:<gone") => "550-no such\r\n550 user",
            "DATA" if commands.contains("FROM:<spam") => "554 looks like spam",
            _ => "250 ok",
        };
        write!(stream, "{reply}\r\n").ok()?;
    }
    let _ = stream.write_all(b"221 bye\r\n");
    Some((commands, mail?))
}

fn try_ctl(cluster: &Cluster, words: &[&str]) -> Ended {
    let servers: Vec<&str> = cluster.members.iter().filter(|it| it.runs()).map(|it| it.api.as_str()).collect();
    run("quoratectl", words, &[("QUORATE_SERVERS", &servers.join(","))])
}

#[track_caller]
fn ctl(cluster: &Cluster, words: &[&str]) -> String {
    let ended = try_ctl(cluster, words);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.out
}

/// Returns a cluster whose two nodes have sent heartbeats well after the last voter joined. The fencing of a node that
/// dies at once waits a second W, so its containers would run again only after the message about it.
fn with_settled_nodes(name: &str) -> Option<Cluster> {
    const TWO_HEARTBEATS_SECONDS: u64 = 4;
    let cluster = with_nodes(name, &["node-1", "node-2"])?;
    tests::processes::hold(TWO_HEARTBEATS_SECONDS);
    Some(cluster)
}

#[test]
#[ignore = "tests/group processes-long"]
fn lost_node_gets_one_message_and_its_return_another_through_a_change_of_leader() {
    let Some(mut cluster) = with_settled_nodes("notify-loss") else { return };
    let hook = Receiver::start(http);
    for name in ["web", "db"] {
        cluster.create(name, json!({ "preferredOwners": [{ "nodes": ["node-2"] }] }));
        cluster.until_runs(name);
    }
    ctl(&cluster, &["notify", "add", "hook", &format!("http://{}/secret-path", hook.address)]);
    hook.status.store(503, Ordering::Relaxed);
    cluster.machines[1].cut_power();
    until_so("the delivery has failed", || ctl(&cluster, &["notify", "list"]).contains("HTTP status 503"));
    let alarms = ctl(&cluster, &["alarms"]);
    assert!(alarms.contains("node-down/node-2") && alarms.contains("notification-failed/hook"), "{alarms}");
    let metrics = cluster.members[cluster.leader()].get("/metrics").body;
    assert!(metrics.contains(r#"quorate_alarms{kind="node-down",severity="critical"} 1"#), "{metrics}");

    let leader = cluster.leader();
    cluster.members[leader].stop();
    hook.status.store(200, Ordering::Relaxed);
    let begin = hook.message(1);
    assert_eq!((&begin["state"], &begin["severity"]), (&json!("firing"), &json!("critical")), "{begin}");
    let text = begin["text"].as_str().expect("a text");
    assert!(text.starts_with("node-2 is down; 2 containers run again after about "), "{begin}");
    assert!(text.ends_with("\nthere is no failover capacity for another loss"), "{begin}");

    cluster.members[leader].start(&[]);
    cluster.machines[1].start(&[], &[]);
    let end = hook.message(2);
    assert_eq!((&end["state"], &end["incident"]), (&json!("resolved"), &begin["id"]), "{end}");
    assert_eq!(ctl(&cluster, &["alarms"]), "there are no alarms\n");
    let shown = [&["notify", "list", "-o", "json"][..], &["events"]].map(|words| ctl(&cluster, words)).concat();
    let logs: String = cluster.members.iter().map(|member| member.log()).collect();
    assert!(shown.contains("incident-ended") || shown.contains("resolved after"), "{shown}");
    assert!(!shown.contains("secret-path") && !logs.contains("secret-path"));
}

#[test]
#[ignore = "tests/group processes-long"]
fn refused_message_is_shortened_or_skipped_and_holds_up_no_other() {
    let Some(mut cluster) = with_settled_nodes("notify-refused") else { return };
    let hook = Receiver::start(http);
    hook.status.store(0, Ordering::Relaxed);
    cluster.create("web", json!({ "preferredOwners": [{ "nodes": ["node-2"] }] }));
    cluster.until_runs("web");
    ctl(&cluster, &["notify", "add", "hook", &format!("http://{}", hook.address)]);
    cluster.machines[1].cut_power();
    assert_eq!(hook.message(1)["text"], "critical: node-down; see `quoratectl alarms`");

    cluster.machines[1].start(&[], &[]);
    until_so("the end is refused", || ctl(&cluster, &["notify", "list"]).contains("HTTP status 400"));
    cluster.machines[0].cut_power();
    assert_eq!(hook.message(2)["alarms"][0], "node-down/node-1");
}

#[test]
#[ignore = "tests/group processes-long"]
fn member_without_a_majority_reports_that_and_sends_no_ping() {
    let mut cluster = Cluster::start("notify-alone", 3, "relaxed");
    let (hook, watchdog) = (Receiver::start(http), Receiver::start(http));
    ctl(&cluster, &["notify", "add", "hook", &format!("http://{}", hook.address), "--severity", "Critical"]);
    ctl(&cluster, &["notify", "add", "watchdog", &format!("http://{}", watchdog.address), "--ping", "1s"]);
    assert_eq!(watchdog.message(2)["state"], "ping");

    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().for_each(|other| cluster.members[*other].kill());
    let pings = watchdog.taken().len();
    let begin = hook.message(1);
    assert_eq!(begin["alarms"], json!([format!("no-majority/{}", cluster.members[leader].name)]), "{begin}");
    assert!(watchdog.taken().len() <= pings + 1, "only one that was under way");

    cluster.members[others[0]].start(&[]);
    let end = hook.message(2);
    assert_eq!((&end["state"], &end["incident"]), (&json!("resolved"), &begin["incident"]), "{end}");
    assert_eq!(watchdog.message(pings + 3)["state"], "ping");
}

#[test]
fn test_message_reaches_a_webhook_a_mail_server_and_a_program() {
    let programs = Folder::new("notify-programs");
    let folder = programs.path().display().to_string();
    let cluster = Cluster::start_with("notify-ways", 1, "relaxed", &["--notify-programs", &folder]);
    let test = |address: &str, options: &[&str]| {
        try_ctl(&cluster, &["notify", "remove", "ops"]);
        ctl(&cluster, &[&["notify", "add", "ops", address], options].concat());
        try_ctl(&cluster, &["notify", "test", "ops"])
    };
    let login = format!("{folder}/login");
    std::fs::write(&login, "\u{feff}user:pa\"ss\\\r\n").expect("a file");

    let hook = Receiver::start(http);
    let body = r#"{"topic": "ops", "message": "{{state}}: {{text}}"}"#;
    let options = ["--body", body, "--header", "X-Key: a\"b\\", "--login-file", &login];
    assert_eq!(test(&format!("http://{}/a[1]?b={{2}}", hook.address), &options).code, Some(0));
    let text = format!("test: test message from member {}", cluster.members[0].name);
    assert_eq!(hook.message(1), json!({"topic": "ops", "message": text}));
    let head = hook.taken().remove(0).0;
    for part in ["POST /a[1]?b={2} ", "X-Key: a\"b\\\n", "Basic dXNlcjpwYSJzc1w=\n", "Type: application/json"] {
        assert!(head.contains(part), "{part}: {head}");
    }
    hook.status.store(302, Ordering::Relaxed);
    assert!(test(&format!("http://{}", hook.address), &[]).err.contains("HTTP status 302: no room"));

    let server = Receiver::start(smtp);
    let (address, people) =
        (format!("smtp://{}", server.address), ["--from", "q@example.org", "--to", "a@example.org, b@example.org"]);
    assert_eq!(test(&address, &people).code, Some(0));
    let (commands, mail) = until("the mail arrives", || server.taken().pop());
    assert!(commands.contains("FROM:<q@example.org>") && commands.contains("TO:<b@example.org>"), "{commands}");
    assert!(mail.contains("] test message from member "), "{mail}");
    for (from, to, words) in [
        ("q", "gone@example.org,a@example.org", "refused gone@example.org: 550-no such 550 user\n"),
        ("q", "gone@example.org", "550-no such 550 user"),
        ("spam", "a@example.org", "554 looks like spam"),
    ] {
        let refused = test(&address, &["--from", &format!("{from}@example.org"), "--to", to]);
        assert!(refused.code == Some(1) && refused.err.contains(words), "{refused:?}");
    }
    let refused = test(&address, &[&people[..], &["--login-file", &login]].concat());
    assert!(refused.err.contains("STARTTLS"), "a password is never sent in the clear: {refused:?}");

    assert!(test("program:page", &[]).err.contains(&format!("cannot run {folder}/page")));
    std::fs::write(format!("{folder}/page"), "#!/bin/sh\ncat >\"$0.got\"\n").expect("a file");
    std::fs::set_permissions(format!("{folder}/page"), PermissionsExt::from_mode(0o755)).expect("it is ours");
    // Another thread of this process may still hold the file open for writing, in a child that it is starting.
    until_so("the program runs", || test("program:page", &[]).code == Some(0));
    let got: Value =
        serde_json::from_slice(&std::fs::read(format!("{folder}/page.got")).expect("it ran")).expect("JSON");
    assert_eq!(got["state"], "test");
}
