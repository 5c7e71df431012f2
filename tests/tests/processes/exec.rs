//! Programs that are run inside containers through any member, with their streams and exit codes, and the logs of
//! containers. A program that loses its client gets SIGHUP, and a change of leader interrupts nothing.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use tests::processes::{Cluster, Ended, not_run, number, program, run, until, until_so};

/// Writes a line at its start and one when it is told to end.
const TALKS: &str = "trap 'echo told to end; exit 0' TERM; echo it runs; while :; do sleep 0.1; done";

fn with_runtime(name: &str, runtime: &str) -> Option<Cluster> {
    let mut cluster = Cluster::start(name, 3, "relaxed");
    cluster.furnish();
    cluster.join("node-1").start(&["--runtime", runtime], &[]);
    let seen = until("it is up and knows what it can run", || {
        let seen = cluster.node("node-1");
        let has_looked = seen["runtimes"] != json!([]) || seen["runtimesRefused"] != json!([]);
        (seen["health"] == "NODE_HEALTH_UP" && has_looked).then_some(seen)
    });
    if seen["runtimes"] == json!([]) {
        not_run(name, &format!("no {runtime} here: {}", seen["runtimesRefused"]));
        return None;
    }
    let resources = json!({ "cpuMillis": 500, "memoryBytes": 64 << 20 });
    cluster.create("web", json!({ "command": ["/bin/sh", "-c", TALKS], "resources": resources }));
    until_so("it runs", || cluster.container("web")["state"] == "CONTAINER_STATE_RUNNING");
    Some(cluster)
}

fn ask(cluster: &Cluster, member: usize, words: &[&str]) -> Ended {
    run("quoratectl", &[&["--server", &cluster.members[member].api, "--timeout", "60s"], words].concat(), &[])
}

fn speak(cluster: &Cluster, member: usize, words: &[&str]) -> Child {
    let mut command = Command::new(program("quoratectl"));
    let command = command.args(["--server", &cluster.members[member].api, "--timeout", "60s"]).args(words);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
}

fn programs_run_inside(cluster: &Cluster) {
    for member in 0..3 {
        let script = "echo out; echo err >&2; exit 7";
        let ended = ask(cluster, member, &["container", "exec", "web", "--", "sh", "-c", script]);
        assert_eq!((ended.code, &*ended.out, &*ended.err), (Some(7), "out\n", "err\n"));
    }
    let environment =
        ["container", "exec", "web", "--env", "A=b c", "--workdir", "/tmp", "--", "sh", "-c", "echo $A; pwd"];
    assert_eq!(ask(cluster, 0, &environment).out, "b c\n/tmp\n");

    // Large amounts in both directions at once.
    let much = "what is typed\n".repeat(400_000);
    let mut child = speak(cluster, 1, &["container", "exec", "-i", "web", "--", "cat"]);
    let (mut input, mut output) = (child.stdin.take().expect("piped"), child.stdout.take().expect("piped"));
    let mut said = String::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            input.write_all(much.as_bytes()).expect("it listens");
            drop(input);
        });
        output.read_to_string(&mut said).expect("text");
    });
    assert!(said == much, "{} of {} bytes came back", said.len(), much.len());
    assert_eq!(child.wait().expect("it ends").code(), Some(0));

    // A change of leader does not disturb what has begun.
    let leader = cluster.leader();
    let mut child = speak(cluster, leader, &["container", "exec", "-i", "web", "--", "cat"]);
    let mut input = child.stdin.take().expect("piped");
    let mut output = BufReader::new(child.stdout.take().expect("piped"));
    let mut echo = |line: &str| {
        input.write_all(line.as_bytes()).expect("it listens");
        let mut said = String::new();
        output.read_line(&mut said).expect("text");
        assert_eq!(said, line);
    };
    echo("before\n");
    let moved = ask(cluster, leader, &["cluster", "transfer-leader"]);
    assert_eq!(moved.code, Some(0), "{moved:?}");
    until_so("another one leads", || cluster.leader() != leader);
    echo("behind\n");
    drop(input);
    assert_eq!(child.wait().expect("it ends").code(), Some(0));
}

/// A new leader has no session with the node at first. Calls in that moment wait for it.
fn new_leaders_refuse_nobody(cluster: &Cluster) {
    for _ in 0..4 {
        let moved = ask(cluster, 0, &["cluster", "transfer-leader"]);
        assert_eq!(moved.code, Some(0), "{moved:?}");
        let ended = ask(cluster, 1, &["container", "exec", "web", "--", "echo", "here"]);
        assert_eq!((ended.code, &*ended.out, &*ended.err), (Some(0), "here\n", ""));
    }
}

/// Starts `script` in web with an open input, and returns its client once it has printed an empty line.
fn begin(cluster: &Cluster, member: usize, script: &str) -> Child {
    let mut client = speak(cluster, member, &["container", "exec", "-i", "web", "--", "sh", "-c", script]);
    client.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("the program runs");
    client
}

/// Returns the exit code of a client, and its errors.
fn end_of(mut client: Child) -> (Option<i32>, String) {
    let _input = client.stdin.take();
    let ended = client.wait_with_output().expect("it ends");
    (ended.status.code(), String::from_utf8_lossy(&ended.stderr).into_owned())
}

/// Returns a script that needs a moment and its output to tidy up after SIGHUP, and a file in web that says it did.
/// The signal must reach its child too, or the shell never gets to its trap.
fn tidy(cluster: &Cluster, name: &str) -> (String, String) {
    let file = format!("/tmp/{name}-{}", cluster.path().file_name().expect("a name").display());
    (format!("trap 'sleep 0.3; echo bye && : >{file}; exit' HUP; sh -c 'echo; exec sleep 300'"), file)
}

fn until_written(cluster: &Cluster, member: usize, file: &str) {
    until_so("the program has tidied up", || {
        ask(cluster, member, &["container", "exec", "web", "--", "rm", file]).code == Some(0)
    });
}

fn a_program_without_its_caller_can_tidy_up(cluster: &Cluster) {
    let (script, file) = tidy(cluster, "caller");
    // This one ignores SIGHUP, and must not take the loss for the end of its input.
    let reads = format!("trap '' HUP; exec 3<&0; cat <&3 & echo; sleep 2; kill $!; wait $! || : >{file}-read");
    for mut caller in [begin(cluster, 0, &script), begin(cluster, 0, &reads)] {
        caller.kill().and_then(|()| caller.wait()).expect("a child");
    }
    until_written(cluster, 0, &file);
    until_written(cluster, 0, &format!("{file}-read"));
}

/// CRIU cannot save a process whose session began outside. Such a session has the number 0 inside.
fn sessions_begin_inside(cluster: &Cluster) {
    let session = ask(cluster, 0, &["container", "exec", "web", "--", "cut", "-d", " ", "-f6", "/proc/self/stat"]);
    assert!(session.out.trim().parse::<u32>().is_ok_and(|session| session > 1), "{session:?}");
}

fn what_it_says_is_kept(cluster: &Cluster) {
    for member in 0..3 {
        let read = ask(cluster, member, &["container", "logs", "web"]);
        assert_eq!((read.code, &*read.out), (Some(0), "it runs\n"), "{read:?}");
    }
    let mut follower = speak(cluster, 0, &["container", "logs", "web", "--follow", "--tail", "1"]);
    let mut said = BufReader::new(follower.stdout.take().expect("piped"));
    let mut told = String::new();
    said.read_line(&mut told).expect("text");
    assert_eq!(told, "it runs\n");
    let stopped = cluster.members[0].order("POST", "/v1/containers/web:stop", json!({}));
    assert!(stopped["revision"].is_string(), "{stopped}");
    told.clear();
    said.read_to_string(&mut told).expect("text");
    assert_eq!((follower.wait().expect("it ends").code(), &*told), (Some(0), "told to end\n"));
    until("it has stopped", || (cluster.container("web")["state"] == "CONTAINER_STATE_STOPPED").then_some(()));
    let read = ask(cluster, 1, &["container", "logs", "web", "-n", "1"]);
    assert_eq!((read.code, &*read.out), (Some(0), "told to end\n"), "{read:?}");
}

fn what_it_uses_is_told(cluster: &Cluster) {
    for member in 0..3 {
        let told = ask(cluster, member, &["container", "top", "web", "-o", "json"]);
        let told: Value = serde_json::from_str(&told.out).unwrap_or_else(|error| panic!("{error}: {told:?}"));
        let container = &told["containers"][0];
        let processes = container["processes"].as_array().expect("processes");
        assert!(
            processes.iter().any(|it| it["command"].as_str().is_some_and(|it| it.contains("told to end"))),
            "{told}"
        );
        assert!(number(&container["memoryBytes"]) > 0 && number(&container["cpuUs"]) > 0, "{told}");
        assert!(number(&told["nodes"][0]["memoryBytes"]) > 0, "{told}");
    }
    let stats = ask(cluster, 0, &["container", "stats", "web"]);
    assert!(stats.code == Some(0) && stats.out.lines().count() == 2 && stats.out.contains("node-1"), "{stats:?}");
    let names = [
        "quorate_container_memory_bytes",
        "quorate_container_cpu_seconds_total",
        "quorate_node_cpu_seconds_total",
        "quorate_node_network_sent_bytes_total",
        "quorate_node_disk_written_bytes_total",
    ];
    // Leadership may move at any moment.
    until_so("the metrics of the leader say so, too", || {
        let metrics = cluster.members[cluster.leader()].get("/metrics").body;
        let says = |line: &str| line.contains("node=\"node-1\"") && !line.ends_with(" 0") && !line.ends_with(" 0.0");
        names.iter().all(|name| metrics.lines().any(|line| line.starts_with(&format!("{name}{{")) && says(line)))
    });
}

/// User names are looked up in the container, not on its node.
fn names_are_those_of_the_container(cluster: &Cluster) {
    let as_user = |user: &str, script: &str| {
        let words = ["container", "exec", "web", "--user", user, "--", "/bin/sh", "-c", script];
        ask(cluster, 0, &words)
    };
    let known = "echo 'ghost:x:4242:4343::/srv/ghost:/bin/sh' >>/etc/passwd; echo 'crew:x:4444:ghost' >>/etc/group";
    assert_eq!(as_user("0", known).code, Some(0));
    let who = "echo $(id -u) $(id -g) $(id -G)";
    for (user, says) in [
        ("ghost", "4242 4343 4343 4444"),
        ("ghost:crew", "4242 4444 4444"),
        ("4242:crew", "4242 4444 4444"),
        ("7:8", "7 8 8"),
    ] {
        let said = as_user(user, who);
        let said: Vec<&str> = said.out.split_whitespace().collect();
        assert_eq!(said.join(" "), says, "{user}");
    }
    for (user, says) in
        [("nosuchuser", "there is no user \"nosuchuser\""), ("ghost:nosuch", "there is no group \"nosuch\"")]
    {
        let refused = as_user(user, who);
        assert!(refused.code == Some(5) && refused.err.contains(says), "{refused:?}");
    }
}

/// Without a command people get the shell that they would get by logging in.
fn a_login_shell_starts_at_home(cluster: &Cluster) {
    let home = ["container", "exec", "web", "--", "mkdir", "-p", "/srv/ghost"];
    assert_eq!(ask(cluster, 0, &home).code, Some(0));
    let says = |more: &[&str]| {
        let mut shell = speak(cluster, 0, &[&["container", "exec", "web"], more].concat());
        let mut input = shell.stdin.take().expect("piped");
        input.write_all(b"echo $USER $HOME $SHELL $(pwd)\n").expect("it listens");
        drop(input);
        let said = shell.wait_with_output().expect("it ends");
        String::from_utf8_lossy(&said.stdout).into_owned()
    };
    assert_eq!(says(&["--user", "ghost"]), "ghost /srv/ghost /bin/sh /srv/ghost\n");
    assert_eq!(says(&["--user", "ghost", "--workdir", "/srv"]), "ghost /srv/ghost /bin/sh /srv\n");
    // Unknown users have no home.
    assert_eq!(says(&["--user", "4711"]), "4711 / /bin/sh /\n");
}

fn what_cannot_be_run_is_refused(cluster: &Cluster) {
    let missing = ask(cluster, 0, &["container", "exec", "web", "--", "no-such-program"]);
    assert!(missing.code == Some(127) && missing.err.contains("no-such-program"), "{missing:?}");
    let folder = ask(cluster, 0, &["container", "exec", "web", "--", "/etc"]);
    assert_eq!(folder.code, Some(126), "{folder:?}");
    let odd = ask(cluster, 0, &["container", "exec", "web", "--user", "a:b:c", "--", "id"]);
    assert!(odd.code == Some(5) && odd.err.contains("is not a valid user"), "{odd:?}");
    let nobody = ask(cluster, 0, &["container", "exec", "nobody", "--", "id"]);
    assert_eq!(nobody.code, Some(4), "{nobody:?}");
}

fn inside(name: &str, runtime: &str) {
    let Some(cluster) = with_runtime(name, runtime) else { return };
    programs_run_inside(&cluster);
    new_leaders_refuse_nobody(&cluster);
    a_program_without_its_caller_can_tidy_up(&cluster);
    sessions_begin_inside(&cluster);
    what_it_uses_is_told(&cluster);
    what_cannot_be_run_is_refused(&cluster);
    if runtime != "process" {
        names_are_those_of_the_container(&cluster);
        a_login_shell_starts_at_home(&cluster);
    }
    what_it_says_is_kept(&cluster);
    let late = ask(&cluster, 0, &["container", "exec", "web", "--", "true"]);
    assert!(late.code == Some(5) && late.err.contains("web is not running"), "{late:?}");
}

#[test]
fn inside_a_container_of_crun() {
    inside("inside-crun", "crun");
}

#[test]
#[ignore = "tests/group processes-long"]
fn inside_a_container_of_processes() {
    inside("inside-process", "process");
}

#[test]
fn a_follower_passes_on_a_new_limit_and_notices_a_leader_that_hangs() {
    let Some(cluster) = with_runtime("exec-follower", "process") else { return };
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.members[follower].order("POST", "/v1/containers/web:setResources", json!({ "memoryBytes": 96 << 20 }));
    assert_eq!(ask(&cluster, follower, &["container", "set", "web", "--memory", "128MiB"]).code, Some(0));

    let mut client = speak(&cluster, follower, &["container", "exec", "web", "--", "sh", "-c", "echo; sleep 300"]);
    client.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("the program runs");
    cluster.members[leader].signal(rustix::process::Signal::STOP);
    until_so("the client ends", || client.try_wait().expect("a child").is_some());
    assert!(!client.wait().expect("a child").success());
}

#[test]
fn the_client_says_what_has_ended_its_program() {
    let Some(mut cluster) = with_runtime("exec-ends", "process") else { return };
    let leader = cluster.leader();
    let other = (leader + 1) % 3;
    let (script, file) = tidy(&cluster, "leader");
    let client = begin(&cluster, leader, &script);
    cluster.members[leader].signal(rustix::process::Signal::KILL);
    let (code, said) = end_of(client);
    assert!(
        code != Some(0) && said.contains("the member that carried it is gone") && said.contains("SIGHUP"),
        "{said}"
    );
    until_written(&cluster, other, &file);

    // The output of a program is closed with the agent, so this one prints nothing more.
    let client = begin(&cluster, other, &script.replace("echo bye", "true").replace("trap", "exec 2>&-; trap"));
    cluster.machines[0].kill_agent();
    let (code, said) = end_of(client);
    assert!(code == Some(5) && said.contains("the connection to node-1 broke"), "{said}");
    assert!(!said.contains("the container still runs"), "nobody knows that: {said}");
    cluster.machines[0].start(&["--runtime", "process"], &[]);
    until_written(&cluster, other, &file);

    let own = ask(&cluster, other, &["container", "exec", "web", "--", "sh", "-c", "kill -9 $$"]);
    assert_eq!((own.code, &*own.err), (Some(137), ""));
    for (order, says) in [
        ("stop web --wait", "because web was stopped"),
        // The client may ask before or after the node has reported the stop. Either answer names the check.
        ("set-health web --probe exec:false --probe-every 200ms --probe-grace 0s", "exec:false"),
    ] {
        assert_eq!(ask(&cluster, other, &["container", "start", "web", "--wait"]).code, Some(0));
        let client = begin(&cluster, other, "echo; exec sleep 300");
        let ordered = ask(&cluster, other, &["container"].into_iter().chain(order.split(' ')).collect::<Vec<_>>());
        assert_eq!(ordered.code, Some(0), "{ordered:?}");
        let (code, said) = end_of(client);
        assert!(code == Some(137) && said.contains(says), "{order}: {code:?} {said}");
    }
}

#[test]
fn exit_255_is_never_the_code_of_the_program() {
    let Some(cluster) = with_runtime("exec-255", "process") else { return };
    for (script, plain, reserved) in
        [("true", 0, 0), ("exit 5", 5, 5), ("kill -9 $$", 137, 137), ("exit 255", 255, 254)]
    {
        let code = |option: &[&str]| ask(&cluster, 0, &[&["exec"], option, &["web", "sh", "-c", script]].concat()).code;
        assert_eq!((code(&[]), code(&["--exit-255"])), (Some(plain), Some(reserved)), "{script}");
    }
    let fails = |cluster: &Cluster, line: &str, says: &str| {
        let ended = ask(
            cluster,
            0,
            &["container", "exec", "--exit-255"].into_iter().chain(line.split(' ')).collect::<Vec<_>>(),
        );
        assert!(ended.code == Some(255) && ended.err.contains(says), "{line}: {ended:?}");
    };
    fails(&cluster, "nobody true", "there is no container nobody");
    fails(&cluster, "web no-such-program", "no-such-program");
    fails(&cluster, "--token nonsense web true", "token");

    let sleeper = |cluster: &Cluster| {
        let mut client = speak(cluster, 0, &["exec", "--exit-255", "web", "sh", "-c", "echo; exec sleep 300"]);
        client.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("the program runs");
        client
    };
    let client = sleeper(&cluster);
    assert_eq!(ask(&cluster, 0, &["container", "stop", "web", "--wait"]).code, Some(0));
    let (code, said) = end_of(client);
    assert!(code == Some(255) && said.contains("because web was stopped"), "{code:?} {said}");
    fails(&cluster, "web true", "web is not running");

    assert_eq!(ask(&cluster, 0, &["container", "start", "web", "--wait"]).code, Some(0));
    let client = sleeper(&cluster);
    cluster.members[0].signal(rustix::process::Signal::KILL);
    let (code, said) = end_of(client);
    assert!(code == Some(255) && said.contains("the member that carried it is gone"), "{code:?} {said}");
}

#[test]
#[ignore = "tests/group processes-long"]
fn a_program_that_ignores_the_loss_of_its_caller_is_killed_after_a_minute() {
    let Some(cluster) = with_runtime("exec-deaf", "crun") else { return };
    let mut caller = begin(&cluster, 0, "trap '' TERM HUP INT; echo; sleep 777; echo late");
    // Both the shell and its child have these words in their arguments.
    let living = || {
        let listed = ask(&cluster, 0, &["container", "top", "web"]);
        assert_eq!(listed.code, Some(0), "{listed:?}");
        listed.out.matches("sleep 777").count()
    };
    until_so("it runs", || living() == 2);
    caller.kill().and_then(|()| caller.wait()).expect("a child");
    // The program has a minute to end.
    tests::processes::hold(50);
    assert_eq!(living(), 2);
    until_so("it was killed", || living() == 0);
}
