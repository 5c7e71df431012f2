//! Containers that hit limits: a full storage, and a program that never stays up.

use super::*;

const MIB: u64 = 1 << 20;

/// Writes until there is no room, and keeps the errors in memory.
const GREEDY: &str = r#"
while :; do
    dd if=/dev/zero bs=256k count=1 >>/data/grown 2>/dev/shm/told || echo >>/dev/shm/refused
    usleep 20000
done
"#;

/// Imports a template with a shell, and with the programs that `words` name, to the storage `shared`.
pub(super) fn import_busybox(lab: &Lab, words: &[&str]) {
    let tree = lab.dir.join("busybox");
    loads::plant(&tree, &["/bin/busybox"]);
    words.iter().chain(&["sh", "echo"]).for_each(|name| {
        std::os::unix::fs::symlink("busybox", tree.join("bin").join(name)).expect("a link");
    });
    let source = tree.display().to_string();
    lab.ctl(&["template", "import", "busybox", "--storage", "shared", "--from", &source]);
}

#[test]
#[ignore = "tests/group lab-features"]
fn a_full_storage_ends_nothing_and_goes_on_when_there_is_room() {
    let test = "limits::a_full_storage_ends_nothing_and_goes_on_when_there_is_room";
    if !namespaces::tool("busybox") {
        return not_run(test, "busybox-static is not installed");
    }
    namespaces::tell_with_disk(test, 48 * MIB, |lab| {
        import_busybox(lab, &["dd", "usleep", "cat", "rm", "sleep"]);
        let others = lab.run_on("node-1", "c", 2);
        lab.ctl(&["storage", "add", "small", "--directory", namespaces::DISK]);
        let run = |name: &str, script: &str| {
            let spec = "--template busybox --storage small --memory 64MiB --cpu 100m --stop-grace 1s";
            let spec: Vec<&str> = spec.split(' ').chain(["--preferred-owner", "node-1"]).collect();
            lab.ctl(&[&["container", "run", name][..], &spec, &["--", "/bin/sh", "-c", script]].concat());
        };
        run("modest", "while :; do sleep 1; done");
        run("greedy", GREEDY);
        let of = |name: &str| lab.containers(&[name.to_owned()])[0].clone();
        let places = || ["greedy", "modest"].map(|name| (of(name).node, of(name).epoch));
        let begun = places();
        let inside = |words: &[&str]| lab.say(&[&["container", "exec", "greedy", "--"], words].concat());
        let refusals = || inside(&["/bin/cat", "/dev/shm/refused"]).map_or(0, |lines| lines.len());

        until_so("it is refused more room", || refusals() > 0);
        until_so("it is told why", || {
            inside(&["/bin/cat", "/dev/shm/told"]).is_ok_and(|told| told.contains("No space left on device"))
        });
        until_so("every node has seen that the storage is full", || {
            let seen = lab.ctl(&["storage", "show", "small"]);
            let findings = seen["storage"]["findings"].as_array().cloned().unwrap_or_default();
            let is_full = |it: &Value| it["bytesFree"].as_str().is_none_or(|free| free == "0");
            findings.len() == usize::from(tests::lab::NODES) && findings.iter().all(is_full)
        });
        let shown = lab.say(&["storage", "show", "small"]).expect("it is shown");
        assert!(shown.contains("node-1: usable, full: 0 B free of 48 MiB"), "{shown}");
        // The nodes have looked at the storage and reported, so there was time to move the container for it.
        assert_eq!(places(), begun, "neither moved nor started again");
        assert!(of("greedy").running && of("modest").running);

        // Everything that the container needs to start is there already.
        lab.ctl(&["container", "restart", "greedy", "--wait"]);
        until_so("it is refused again", || refusals() > 0);
        let restarted = of("greedy");
        assert_eq!((&restarted.node, restarted.epoch), (&begun[0].0, begun[0].1 + 1));

        let grown = Path::new(namespaces::DISK).join("containers").join(&restarted.id).join("grown");
        inside(&["/bin/rm", "/data/grown"]).expect("people can go in and make room");
        until_so("it writes again", || std::fs::metadata(&grown).is_ok_and(|file| file.len() > MIB));
        lab.ctl(&["container", "restart", "greedy", "--wait"]);
        assert_eq!(of("modest").epoch, begun[1].1, "the other one went on");
        assert_eq!(lab.fencings(), Vec::<String>::new());
        unbroken(lab, &others);
        lab.assert_single_runner(&others);
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_program_that_never_stays_up_is_held_when_its_budgets_are_spent() {
    let test = "limits::a_program_that_never_stays_up_is_held_when_its_budgets_are_spent";
    if !namespaces::tool("busybox") {
        return not_run(test, "busybox-static is not installed");
    }
    tell(test, |lab| {
        import_busybox(lab, &["sleep"]);
        // Exits until the file `mended` exists.
        let script = r#"echo "$QUORATE_NODE" >>/data/lives; while [ -e /data/mended ]; do sleep 1; done; exit 3"#;
        let spec = "--template busybox --storage shared --memory 64MiB --cpu 100m --restart always:1 --failovers 1";
        let spec: Vec<&str> = spec.split(' ').chain(["--preferred-owner", "node-1"]).collect();
        lab.ctl(&[&["container", "create", "web"][..], &spec, &["--", "/bin/sh", "-c", script]].concat());
        let began = now_ns();
        lab.ctl(&["container", "start", "web"]);
        let show = || lab.ctl(&["container", "show", "web"])["container"].clone();
        until_so("it is held", || show()["state"] == "CONTAINER_STATE_HELD");
        println!("always ends: held {} ms after its first start", (now_ns() - began) / 1_000_000);

        let names = ["web".to_owned()];
        let area = lab.dir.join("shared/containers").join(&lab.containers(&names)[0].id);
        let lives = || std::fs::read_to_string(area.join("lives")).unwrap_or_default();
        let ran = lives();
        let nodes: Vec<&str> = ran.lines().collect();
        assert_eq!(nodes.len(), 4, "twice on each of two nodes: {nodes:?}");
        assert!(
            nodes[0] == "node-1" && nodes[1] == "node-1" && nodes[2] != "node-1" && nodes[3] == nodes[2],
            "{nodes:?}"
        );
        let shown = lab.say(&["container", "show", "web"]).expect("it is shown");
        for says in ["exit code 3", "1 restarts in", "so are 1 failovers in", "`quoratectl container unhold web`"] {
            assert!(shown.contains(says), "{says:?} is not in\n{shown}");
        }
        assert_eq!(lab.fencings(), Vec::<String>::new(), "no node is to blame");

        std::fs::write(area.join("mended"), []).expect("written");
        lab.ctl(&["container", "unhold", "web"]);
        until_so("it runs again", || lives().lines().count() == 5 && lab.containers(&names)[0].running);
        assert_eq!(show()["restarts"].as_u64().unwrap_or_default(), 0, "with new budgets");
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn too_little_memory_is_what_is_told_and_nothing_that_it_looks_like() {
    let test = "limits::too_little_memory_is_what_is_told_and_nothing_that_it_looks_like";
    if !namespaces::tool("busybox") {
        return not_run(test, "busybox-static is not installed");
    }
    tell(test, |lab| {
        import_busybox(lab, &["dd", "sleep"]);
        let run = |memory: &str| {
            let spec = "container run greedy --template busybox --storage shared --cpu 100m --restart never --no-wait --memory";
            let program = [memory, "--", "/bin/dd", "if=/dev/zero", "of=/dev/null", "bs=64M"];
            lab.say(&spec.split(' ').chain(program).collect::<Vec<_>>())
        };
        let refused = run("512KiB").expect_err("no program fits");
        assert!(refused.contains("memory") && refused.contains("1 MiB"), "{refused}");
        run("16MiB").expect("it can be tried");
        let mut shown = String::new();
        until_so("it is told why it ended", || {
            shown = lab.say(&["container", "show", "greedy"]).expect("it is shown");
            shown.contains("signal 9 after it ran out of memory")
        });
        println!("{shown}");
    });
}

/// Reports the container as unwell every other time, and always while it is ill. Counts its calls in the volume.
const PROBE: &str = r#"
n=$(cat /data/asked 2>/dev/null || echo 0)
echo $((n + 1)) >/data/asked
[ ! -e /data/ill ] && exit $((n % 2))
exit 1
"#;

#[test]
#[ignore = "tests/group lab-long"]
fn probes_that_flap_cost_nothing_and_those_that_go_on_failing_a_restart() {
    let test = "limits::probes_that_flap_cost_nothing_and_those_that_go_on_failing_a_restart";
    if !namespaces::tool("busybox") {
        return not_run(test, "busybox-static is not installed");
    }
    tell(test, |lab| {
        import_busybox(lab, &["cat", "rm", "sleep"]);
        let spec = "container run web --template busybox --storage shared --memory 64MiB --cpu 100m --stop-grace 1s \
                    --preferred-owner node-1 --probe-every 200ms --probe-failures 2 --probe-grace 2s";
        let script = format!("rm -f /data/ill; echo '{PROBE}' >/data/probe; exec sleep 100000");
        let rest = ["--probe", "exec:/bin/sh /data/probe", "--", "/bin/sh", "-c", &script];
        lab.ctl(&spec.split_whitespace().chain(rest).collect::<Vec<_>>());
        let names = ["web".to_owned()];
        let epoch = || lab.containers(&names)[0].epoch;
        let area = lab.dir.join("shared/containers").join(&lab.containers(&names)[0].id);
        let asked = || -> u32 {
            std::fs::read_to_string(area.join("asked")).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
        };
        until_so("it was asked often enough", || asked() >= 40);
        assert_eq!(epoch(), 1, "never twice in a row");
        std::fs::write(area.join("ill"), []).expect("written");
        let since = now_ns();
        until_so("it is started again", || epoch() == 2 && lab.containers(&names)[0].running);
        println!("ill: running again after {} ms", (now_ns() - since) / 1_000_000);
        assert_eq!(lab.containers(&names)[0].node, "node-1", "where it was");
        let before = asked();
        until_so("it is asked again", || asked() >= before + 20);
        assert_eq!(epoch(), 2, "it is well");
    });
}
