//! Whole systems in containers: the template's init is the first program, programs can change their user, limits hold,
//! and a stop lets the system shut down properly.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;
use tests::processes::{Cluster, Ended, number, program, run, until, until_so};

use crate::templates::{BUSYBOX, import, with_crun};

/// One service, with a line before it starts and one at shutdown.
const INITTAB: &str = "::sysinit:/bin/echo begins\n::respawn:/bin/sleep 1000\n::shutdown:/bin/echo ends well\n";

fn busybox(cluster: &Cluster) -> PathBuf {
    let tree = cluster.path().join("system");
    for folder in ["bin", "sbin", "etc", "root", "tmp"] {
        std::fs::create_dir_all(tree.join(folder)).expect("a folder");
    }
    std::fs::copy(BUSYBOX, tree.join("bin/busybox")).expect("copied");
    for name in ["sh", "sleep", "echo", "cat", "hostname", "grep", "reboot", "poweroff"] {
        std::os::unix::fs::symlink("busybox", tree.join("bin").join(name)).expect("a link");
    }
    std::os::unix::fs::symlink("/bin/busybox", tree.join("sbin/init")).expect("a link");
    std::fs::write(tree.join("etc/inittab"), INITTAB).expect("written");
    tree
}

#[test]
fn an_init_runs_a_system_and_ends_it_in_good_order() {
    let Some(cluster) = with_crun("systems") else { return };
    let imported = import(&cluster, "busybox", &busybox(&cluster), &[]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let resources = json!({ "cpuMillis": 100, "memoryBytes": 64 << 20 });
    cluster.create(
        "system",
        json!({ "template": "busybox", "command": [], "resources": resources, "stopGraceMs": 60_000,
            "privileges": "PRIVILEGES_PROGRAM" }),
    );
    until_so("it runs", || cluster.container("system")["state"] == "CONTAINER_STATE_RUNNING");
    let ctl =
        |words: &[&str]| -> Ended { run("quoratectl", &[&["--server", &cluster.members[0].api], words].concat(), &[]) };
    let inside = |script: &str| ctl(&["container", "exec", "system", "--", "sh", "-c", script]);

    until_so("its service runs", || inside("cat /proc/*/cmdline").out.contains("sleep\x001000"));
    assert_eq!(inside("hostname; cat /etc/hostname; grep -c system /etc/hosts").out, "system\nsystem\n1\n");
    let rights = inside("grep -E '^(NoNewPrivs|Seccomp):' /proc/1/status").out;
    assert_eq!(rights.split_whitespace().collect::<Vec<_>>(), ["NoNewPrivs:", "0", "Seccomp:", "2"]);
    let limits = inside("ulimit -Sn; ulimit -Hn; grep ' /dev/shm ' /proc/mounts").out;
    // Where root may not raise limits, containers get what this machine has.
    let own = Command::new("sh").args(["-c", "ulimit -Hn"]).output().expect("sh runs").stdout;
    let hard = limits.lines().nth(1).unwrap_or_default();
    assert!(limits.starts_with("1024\n") && (hard == "524288" || hard.as_bytes() == own.trim_ascii()), "{limits}");
    assert!(limits.contains("size=32768k"), "half of its memory: {limits}");
    let (first, second) = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "/sys/fs/cgroup/memory.max");
    let raised = inside(&format!("if [ -e {first} ]; then echo -1 > {first}; else echo max > {second}; fi"));
    assert_ne!(raised.code, Some(0), "it may not raise its own limits: {raised:?}");

    // The limits change while it runs, if it does not use more.
    let set = |memory: &str| ctl(&["container", "set", "system", "--memory", memory, "--cpu", "200m"]);
    assert_eq!(inside("busybox head -c 9000000 /dev/zero >/dev/shm/held").code, Some(0));
    let refused = set("8MiB");
    assert!(refused.code == Some(5) && refused.err.contains("MiB of memory, more than 8 MiB"), "{refused:?}");
    assert_eq!(set("96MiB").code, Some(0));
    let limit = format!("cat {first} 2>/dev/null || cat {second}");
    until_so("it has its new limit", || inside(&limit).out.trim() == (96 << 20).to_string());
    assert_eq!(cluster.container("system")["assignment"]["epoch"], "1");
    until_so("/dev/shm has grown", || inside("grep ' /dev/shm ' /proc/mounts").out.contains("size=49152k"));

    let asked = Instant::now();
    cluster.members[0].order("POST", "/v1/containers/system:stop", json!({}));
    until("it has stopped", || (cluster.container("system")["state"] == "CONTAINER_STATE_STOPPED").then_some(()));
    assert!(asked.elapsed() < Duration::from_secs(30), "it was killed after its grace: {:?}", asked.elapsed());
    let said = ctl(&["container", "logs", "system"]).out;
    assert!(said.starts_with("begins\n") && said.contains("ends well\n"), "{said}");
}

/// Scripts stand in for systemd: the boot takes a second, and then does what /data/boot says.
#[test]
#[ignore = "tests/group processes-long"]
fn starts_wait_for_the_boot_but_not_for_the_checks_of_the_owner() {
    let Some(cluster) = with_crun("systems-boot") else { return };
    let tree = busybox(&cluster);
    std::fs::remove_file(tree.join("sbin/init")).expect("a link");
    for (name, target) in [("sbin/init", "/bin/systemd"), ("bin/readlink", "busybox")] {
        std::os::unix::fs::symlink(target, tree.join(name)).expect("a link");
    }
    let systemd = "[ -e /data/broken ] && exit 127; sleep 1; end=$(cat /data/boot || echo running)
        [ $end = dies ] && exit 9; echo $end >/run/state; exec sleep 1000";
    let systemctl = "state=$(cat /run/state || echo starting); echo $state; [ $state = running ]";
    for (name, script) in [("systemd", systemd), ("systemctl", systemctl)] {
        let path = tree.join("bin").join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("its owner");
    }
    assert_eq!(import(&cluster, "slow", &tree, &[]).code, Some(0));
    let ctl = |line: &str| {
        let words = ["--server", &cluster.members[0].api, "container"].into_iter().chain(line.split(' '));
        run("quoratectl", &words.collect::<Vec<_>>(), &[])
    };
    let inside = |name: &str, script: &str| {
        let exec = ["--server", &cluster.members[0].api, "container", "exec", name, "--", "sh", "-c", script];
        run("quoratectl", &exec, &[]).out
    };
    let boots = |line: &str, name: &str, state: &str| {
        let ended = ctl(line);
        assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
        assert_eq!(inside(name, "cat /run/state").trim(), state, "{line}");
    };
    let fails = |line: &str, says: &str| {
        let ended = ctl(line);
        assert!(ended.code == Some(1) && ended.err.contains(says), "{line}: {ended:?}");
    };
    let small = "--template slow --memory 64MiB --cpu 0.2 --stop-grace 100ms";
    std::thread::scope(|scope| {
        scope.spawn(|| {
            boots(&format!("run plain {small} -o json"), "plain", "running");
            inside("plain", "echo dies >/data/boot");
            fails("restart plain --wait", "plain ended before it had booted: exit code 9");
            assert_eq!(ctl("stop plain --wait").code, Some(0));
            // On a busy machine the limit may end a call to the member, instead of the wait.
            assert!(matches!(ctl("start plain --wait --timeout 500ms").code, Some(3 | 6)));
        });
        scope.spawn(|| {
            boots(&format!("run checked {small} --probe tcp:80"), "checked", "running");
            assert_eq!(cluster.container("checked")["isReady"], false);
            inside("checked", "echo degraded >/data/boot");
            boots("restart checked --wait", "checked", "degraded");
            inside("checked", "echo maintenance >/data/boot");
            fails("restart checked --wait", "rescue or emergency mode");
            inside("checked", ": >/data/broken");
            assert_eq!(ctl("stop checked --wait").code, Some(0));
            fails("start checked --wait", "exit code 127");
        });
        boots(&format!("run held {small}"), "held", "running");
        assert_eq!(ctl("hold held --reason repair").code, Some(0));
        boots("restart held --wait", "held", "running");
        boots("start held --wait", "held", "running");
    });
}

/// The init is none that is known, and ignores signals.
#[test]
fn a_system_with_any_other_init_is_powered_off_from_inside() {
    let Some(cluster) = with_crun("systems-others") else { return };
    let tree = busybox(&cluster);
    std::fs::remove_file(tree.join("sbin/init")).expect("a link");
    let init = "trap '' TERM; echo begins; while [ ! -e /run/off ]; do sleep 0.1; done; echo ends well";
    for (name, script) in [("init", init), ("poweroff", ": >/run/off")] {
        let path = tree.join("sbin").join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("its owner");
    }
    let imported = import(&cluster, "other", &tree, &[]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let resources = json!({ "cpuMillis": 100, "memoryBytes": 64 << 20 });
    let spec = json!({ "template": "other", "command": [], "resources": resources, "stopGraceMs": 60_000 });
    cluster.create("system", spec);
    let said = || run("quoratectl", &["--server", &cluster.members[0].api, "container", "logs", "system"], &[]).out;
    until_so("it runs", || said() == "begins\n");
    let asked = Instant::now();
    cluster.members[0].order("POST", "/v1/containers/system:stop", json!({}));
    until_so("it has stopped", || cluster.container("system")["state"] == "CONTAINER_STATE_STOPPED");
    assert!(asked.elapsed() < Duration::from_secs(30), "it was killed after its grace: {:?}", asked.elapsed());
    assert_eq!(said(), "begins\nends well\n");
}

#[test]
#[ignore = "tests/group processes-long"]
fn a_system_reboots_and_powers_off_by_itself() {
    let Some(cluster) = with_crun("systems-reboot") else { return };
    let imported = import(&cluster, "busybox", &busybox(&cluster), &[]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let resources = json!({ "cpuMillis": 100, "memoryBytes": 64 << 20 });
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIC9XJ1XqKgrjJ8v6OLOGYczBYGcZ+3GNReEN0bhlTzeQ";
    let keys = [format!("{key} me"), format!("{key} you")];
    cluster.create("system", json!({ "template": "busybox", "command": [], "resources": resources, "sshKeys": keys }));
    let ctl =
        |words: &[&str]| -> Ended { run("quoratectl", &[&["--server", &cluster.members[0].api], words].concat(), &[]) };
    let runs_in = |epoch: u64| {
        let found = cluster.container("system");
        found["state"] == "CONTAINER_STATE_RUNNING" && number(&found["assignment"]["epoch"]) == epoch
    };
    until_so("it runs", || runs_in(1));
    let node = cluster.container("system")["assignment"]["node"].clone();
    // An earlier reboot would count as a failure.
    tests::processes::hold(11);

    // The system got its name and its keys once. What it changes stays.
    let inside = |script: &str| ctl(&["container", "exec", "system", "--", "sh", "-c", script]).out;
    assert_eq!(inside("cat /root/.ssh/authorized_keys"), format!("{}\n{}\n", keys[0], keys[1]));
    let changed = "echo one >/root/.ssh/authorized_keys; echo mail >/etc/new; busybox mv /etc/new /etc/hostname";
    assert_eq!(inside(&format!("{changed} && echo renamed")), "renamed\n");

    let asked = Instant::now();
    ctl(&["container", "exec", "system", "--", "reboot"]);
    until_so("it runs again", || runs_in(2));
    println!("a reboot from inside takes {} ms", asked.elapsed().as_millis());
    assert_eq!(cluster.container("system")["assignment"]["node"], node);
    assert_eq!(cluster.container("system")["restarts"].as_u64().unwrap_or_default(), 0, "it has not failed");
    until_so("it has its own name", || inside("hostname; cat /root/.ssh/authorized_keys") == "mail\none\n");

    ctl(&["container", "exec", "system", "--", "poweroff"]);
    until_so("it is off", || cluster.container("system")["state"] == "CONTAINER_STATE_STOPPED");
    let events = ctl(&["events", "--container", "system"]).out;
    let says = "powered off from inside; `quoratectl container start system` starts it again";
    assert!(events.contains("rebooted from inside") && events.contains(says), "{events}");
    assert_eq!(ctl(&["container", "start", "system"]).code, Some(0));
    until_so("it runs again", || runs_in(3));
}

/// Consoles show and accept everything, as a machine with a screen does, for several people at once and across restarts
/// of the agent.
#[test]
fn people_attach_to_the_console_of_a_system() {
    let Some(mut cluster) = with_crun("consoles") else { return };
    let tree = busybox(&cluster);
    std::fs::write(tree.join("etc/inittab"), "::sysinit:/bin/echo begins\n::respawn:/bin/sh\n").expect("written");
    let imported = import(&cluster, "busybox", &tree, &[]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let resources = json!({ "cpuMillis": 100, "memoryBytes": 64 << 20 });
    let spec = json!({ "template": "busybox", "command": [], "resources": resources,
        "possibleOwners": ["node-1"], "stopGraceMs": 1_000 });
    cluster.create("system", spec);
    until_so("it runs", || cluster.container("system")["state"] == "CONTAINER_STATE_RUNNING");

    let (mut first, shown_to_first) = attach(&cluster, 0);
    // A console that is attached later begins with the latest output.
    shown_to_first("/ # ");
    let (second, shown_to_second) = attach(&cluster, 1);
    shown_to_second("/ # ");
    let mut typed = first.0.stdin.take().expect("piped");
    typed.write_all(b"echo $((6 * 7)) answers\n").expect("it listens");
    shown_to_first("42 answers");
    shown_to_second("42 answers");
    drop((first, second));

    cluster.machines[0].kill_agent();
    cluster.machines[0].start(&["--runtime", "crun"], &[]);
    let ctl =
        |words: &[&str]| run("quoratectl", &[&["--server", &cluster.members[0].api, "container"], words].concat(), &[]);
    until_so("the new agent answers", || ctl(&["exec", "system", "--", "echo"]).code == Some(0));
    let (mut third, shown_to_third) = attach(&cluster, 2);
    let mut typed = third.0.stdin.take().expect("piped");
    typed.write_all(b"echo still $((6 * 7))\n").expect("it listens");
    shown_to_third("still 42");
    let said = ctl(&["logs", "system"]).out;
    assert!(said.starts_with("begins\n") && said.contains("42 answers\n"), "{said:?}");
    cluster.members[0].order("POST", "/v1/containers/system:stop", json!({}));
    assert!(third.0.wait().expect("a child").success(), "it ends with the system");
}

/// A person at a console, until this is dropped.
struct Attached(Child);

impl Drop for Attached {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Attaches through that member. The returned function waits until the console has shown a text.
fn attach(cluster: &Cluster, member: usize) -> (Attached, impl Fn(&str) + use<>) {
    let mut command = Command::new(program("quoratectl"));
    let command = command.args(["--server", &cluster.members[member].api, "container", "console", "system"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    let (mut output, shown) = (child.stdout.take().expect("piped"), Arc::new(Mutex::new(Vec::new())));
    let heard = Arc::clone(&shown);
    std::thread::spawn(move || {
        let mut piece = [0; 1024];
        while let Ok(length @ 1..) = output.read(&mut piece) {
            heard.lock().expect("nobody panics with it").extend_from_slice(&piece[..length]);
        }
    });
    let shows = move |what: &str| {
        let text = || String::from_utf8_lossy(&shown.lock().expect("nobody panics with it")).into_owned();
        until_so(&format!("the console shows {what:?}"), || text().contains(what));
    };
    (Attached(child), shows)
}

#[test]
fn a_system_has_users_of_its_own() {
    let Some(cluster) = with_crun("systems-users") else { return };
    let imported = import(&cluster, "busybox", &busybox(&cluster), &[]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let resources = json!({ "cpuMillis": 100, "memoryBytes": 64 << 20 });
    let spec = json!({ "template": "busybox", "command": [], "resources": resources, "userNamespace": true,
        "privileges": "PRIVILEGES_PROGRAM" });
    let id = cluster.create("system", spec);
    until_so("it runs", || cluster.container("system")["state"] == "CONTAINER_STATE_RUNNING");
    let inside = |words: &[&str]| {
        let exec = ["--server", &cluster.members[0].api, "container", "exec", "system"];
        run("quoratectl", &[&exec, words].concat(), &[])
    };
    until_so("its service runs", || inside(&["--", "cat", "/proc/1/cmdline"]).out.contains("init"));
    // The root of the container writes what root owns, and other users write their own files.
    let script = "echo root >/data/file && echo more >>/etc/inittab && cat /proc/self/uid_map && echo out >/dev/stdout";
    let written = inside(&["--", "sh", "-c", script]);
    assert!(
        written.code == Some(0) && written.out.contains("1073741824") || written.out.contains("65536"),
        "{written:?}"
    );
    assert_ne!(inside(&["--user", "33", "--", "sh", "-c", "echo other >/data/file"]).code, Some(0));
    let area = cluster.share().join("containers").join(id.trim_start_matches('c'));
    let owner = std::os::unix::fs::MetadataExt::uid(&std::fs::metadata(area.join("file")).expect("a file"));
    assert_eq!(owner, 0, "on the storage it belongs to whom it belongs to in the container");

    // A mount point can be renamed from a mount namespace that does not have it.
    let script =
        "exec 3</data; busybox unshare -Urm sh -ec 'busybox mount -t tmpfs t /tmp; cd /tmp; busybox mkdir old proc
        busybox cp /bin/busybox .; busybox mount --rbind /proc proc; busybox pivot_root . old; /busybox umount -l /old
        for name in file .quorate; do /busybox mv /proc/self/fd/3/$name /proc/self/fd/3/$name-moved; echo $name; done'";
    let renamed = inside(&["--", "sh", "-c", script]);
    assert_eq!(renamed.out, "file\n", "the agent's folder stays: {renamed:?}");

    cluster.members[0].order("POST", "/v1/containers/system:stop", json!({}));
    until_so("it has stopped", || cluster.container("system")["state"] == "CONTAINER_STATE_STOPPED");
}
