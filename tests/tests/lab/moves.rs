//! Live migrations of real containers, judged by a client whose connection must count on without a reset or a wrong byte.

use std::time::Duration;

use tests::lab::moves::{Connection, await_step, before_next, tell};

use super::*;

/// Messages that the client has under way at once, so that the container is frozen with data in its queues.
const LOAD: usize = 16;

fn place(lab: &Lab, name: &str) -> (String, u64) {
    let container = lab.containers(&[name.to_owned()]).remove(0);
    (container.node, container.epoch)
}

/// Moves `name` live `times` times, and returns the pauses in nanoseconds.
#[track_caller]
fn back_and_forth(lab: &Lab, name: &str, connection: &Connection, times: usize) -> Vec<u64> {
    let once = |_| {
        let (node, epoch) = place(lab, name);
        let said = lab.say(&["container", "move", name]).unwrap_or_else(|said| panic!("{said}"));
        assert!(said.contains("migrated live"), "{said}");
        let (new_node, new_epoch) = place(lab, name);
        assert!(new_node != node && new_epoch == epoch + 1, "{said}");
        connection.counts_on().as_nanos() as u64
    };
    (0..times).map(once).collect()
}

/// Orders a live migration and returns at once.
fn order_move(lab: &Lab, name: &str) {
    lab.ctl(&["container", "move", name, "--live", "--no-wait"]);
}

#[track_caller]
fn await_running(lab: &Lab, name: &str) {
    until_so(&format!("{name} runs"), || lab.containers(&[name.to_owned()])[0].running);
}

fn events(lab: &Lab, kind: &str) -> String {
    lab.say(&["events", "--kind", kind]).expect("events")
}

#[test]
fn a_connection_counts_on_through_moves_and_their_failures() {
    tell("moves::a_connection_counts_on_through_moves_and_their_failures", |lab| {
        let connection = Connection::open(lab, lab.run_counter("web", 4, "--cpu 500m"), LOAD);
        assert!(lab.say(&["container", "show", "web"]).expect("shown").contains("can migrate live"));
        println!("pause of a live migration: {}", figures(back_and_forth(lab, "web", &connection, 2)));
        let own = program("quoratectl").canonicalize().expect("a program").display().to_string();
        assert!(lab.inside("web", &[&own, "--version"]).expect("programs run inside").contains("quoratectl"));
        assert_eq!(lab.say(&["container", "logs", "web"]).expect("its log"), "counting\n");

        let said = lab.say(&["container", "move", "web", "--rehearse"]).expect("rehearsed");
        assert!(said.contains("has passed its rehearsal"), "{said}");
        assert_eq!(place(lab, "web"), ("node-1".to_owned(), 3));
        connection.counts_on();

        // The target cannot resume it: it comes back with its memory.
        before_next("restore", "exit 1");
        assert!(lab.say(&["container", "move", "web"]).expect_err("it fails").contains("stays on node-1"));
        assert_eq!(place(lab, "web"), ("node-1".to_owned(), 5));
        connection.counts_on();

        // The dump takes too long: it runs on.
        lab.ctl(&["cluster", "settings", "--pause-max", "1s"]);
        before_next("dump", "sleep 1.1");
        assert!(lab.say(&["container", "move", "web", "--live"]).is_err());
        assert!(events(lab, "handover-aborted").contains("took longer than"), "{}", events(lab, "handover-aborted"));
        assert_eq!(place(lab, "web"), ("node-1".to_owned(), 5));
        connection.counts_on();
        connection.close().expect("no reset and no wrong byte");

        let said = lab.say(&["container", "move", "web"]).expect("moved");
        assert!(said.contains("moves by restart: its last live migration failed"), "{said}");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_hundred_moves_lose_no_byte() {
    tell("moves::a_hundred_moves_lose_no_byte", |lab| {
        let connection = Connection::open(lab, lab.run_counter("web", 10, ""), LOAD);
        let pauses = figures(back_and_forth(lab, "web", &connection, 100));
        println!(
            "pause of a live migration: {pauses}; {} answers",
            connection.close().expect("no reset and no wrong byte")
        );
    });
}

/// Adds the storage `images`, and the template `packed` that its containers can use.
fn add_image_storage(lab: &Lab) {
    let path = lab.dir.join("images");
    std::fs::create_dir(&path).expect("a folder");
    lab.ctl(&["storage", "add", "images", "--loop", &path.display().to_string(), "--size", "64MiB"]);
    let tree = lab.dir.join("shared/templates/demo").display().to_string();
    lab.ctl(&["template", "import", "packed", "--storage", "shared", "--from", &tree]);
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_drain_moves_live_from_an_image_storage() {
    tell("moves::a_drain_moves_live_from_an_image_storage", |lab| {
        add_image_storage(lab);
        let address = lab.run_counter("web", 4, "--template packed --storage images --moves live-only");
        let connection = Connection::open(lab, address, LOAD);
        lab.ctl(&["node", "drain", "node-1"]);
        await_running(lab, "web");
        assert_eq!(place(lab, "web"), ("node-2".to_owned(), 2));
        connection.counts_on();
        connection.close().expect("no reset and no wrong byte");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn programs_with_users_of_their_own_move_live() {
    tell("moves::programs_with_users_of_their_own_move_live", |lab| {
        add_image_storage(lab);
        // /run is a tmpfs here, as /tmp is for many playgrounds.
        std::fs::create_dir("/run/images").expect("a folder");
        lab.ctl(&["storage", "add", "memory", "--loop", "/run/images", "--size", "64MiB"]);
        let in_image = "--user-namespace --template packed --storage images";
        for (name, rights) in [
            ("mapped", "--user-namespace --storage shared"),
            ("mighty", "--privileges system --storage shared"),
            ("boxed", in_image),
            ("in-memory", "--user-namespace --template packed --storage memory"),
        ] {
            let connection = Connection::open(lab, lab.run_counter(name, 4, rights), LOAD);
            back_and_forth(lab, name, &connection, 2);
            before_next("restore", "exit 1");
            assert!(lab.say(&["container", "move", name]).expect_err("it fails").contains("stays on node-1"));
            connection.counts_on();
            connection.close().expect("no reset and no wrong byte");
            assert_eq!(lab.say(&["container", "logs", name]).expect("its log"), "counting\n");
        }
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_debian_moves_live_with_its_services_and_its_network() {
    let test = "moves::a_debian_moves_live_with_its_services_and_its_network";
    if !Path::new("/lib/systemd/systemd").is_file() || !namespaces::tool("dpkg-query") || !namespaces::tool("nft") {
        return not_run(test, "this is no Debian with a systemd and nft");
    }
    tell(test, |lab| {
        let (tree, counter) = (lab.dir.join("debian"), program("quoratectl").canonicalize().expect("a program"));
        let counter = counter.display().to_string();
        systems::debian(&tree);
        loads::plant(&tree, &[&counter, "/usr/sbin/nft", "/usr/sbin/ip"]);
        // The sandbox would hide the program if the checkout lies below /tmp or /var/tmp.
        std::fs::rename(tree.join(&counter[1..]), tree.join("usr/bin/quoratectl")).expect("it was copied");
        // A sandbox gives it a mount namespace of its own, and the name lets it do without a host name of its own.
        let unit = "[Service]\nEnvironment=QUORATE_PRIVATE_AREA=/data\nPrivateTmp=yes\nProtectHostname=yes\n\
            ExecStart=/usr/bin/quoratectl dev counter\n";
        std::fs::write(tree.join("etc/systemd/system/systemd-counter.service"), unit).expect("written");
        lab.ctl(&["template", "import", "debian", "--storage", "shared", "--from", &tree.display().to_string()]);
        let run = "container run mail --template debian --network lan --memory 256MiB --preferred-owner node-1";
        lab.ctl(&run.split(' ').collect::<Vec<_>>());
        let script = |script: &str| lab.inside("mail", &["/bin/bash", "-ec", script]);
        until_so("its console asks who is there", || systems::console(lab, "mail").contains("mail login:"));
        let changes = "systemctl start systemd-counter; nft add table inet mine; ip route add 192.0.2.0/24 dev eth0
            ip link add idle up type bridge; ip address add 198.51.100.1/24 dev idle
            echo 77 >/proc/sys/net/core/somaxconn; echo kept >/run/note";
        script(changes).expect("a system may do that");
        let look = "systemctl show -P MainPID systemd-counter beat console-getty; nft list ruleset; ip -4 route | sed s/linkdown.//
            cat /proc/sys/net/core/somaxconn /proc/sys/net/ipv4/ping_group_range /run/note /proc/sys/kernel/random/boot_id";
        let before = script(look).expect("it is shown");
        let connection = Connection::open(lab, lab.addresses_of("mail")[0], LOAD);

        println!("pause of a live migration of a system: {}", figures(back_and_forth(lab, "mail", &connection, 3)));
        connection.close().expect("no reset and no wrong byte");
        assert_eq!(script(look).expect("it is shown"), before);
        let place =
            script(". /run/quorate/env; echo $QUORATE_NODE $QUORATE_EPOCH; [ /proc/1/ns/time -ef /proc/self/ns/time ]");
        assert_eq!(place.expect("it has the clocks of the system"), "node-2 4\n");
        script("systemctl restart beat; systemctl is-active beat; echo still here >/dev/console").expect("it goes on");
        until_so("its console works", || systems::console(lab, "mail").contains("still here"));
        lab.ctl(&["container", "stop", "mail", "--wait"]);
        assert!(
            lab.say(&["container", "logs", "mail"]).expect("its log").contains("Stopped"),
            "it has shut down in order"
        );
    });
}

/// The init of busybox has its console open, but not as its controlling terminal.
#[test]
#[ignore = "tests/group lab-long"]
fn a_busybox_moves_live_with_its_getty() {
    let test = "moves::a_busybox_moves_live_with_its_getty";
    if !namespaces::tool("busybox") {
        return not_run(test, "it needs busybox");
    }
    tell(test, |lab| {
        users::import_busybox(lab, "::respawn:/bin/getty 38400 console");
        for name in ["system", "program"] {
            lab.ctl(&["container", "run", name, "--template", "busybox", "--memory", "64MiB", "--privileges", name]);
            let has_prompt = || systems::console(lab, name).contains("login:");
            until_so("its console asks for a login", has_prompt);
            for _ in 0..2 {
                let answer = lab.say(&["container", "move", name, "--live"]).expect("it moves");
                assert!(answer.contains("migrated live"), "{answer}");
            }
            lab.inside(name, &["/bin/busybox", "killall", "getty"]).expect("its getty has moved along");
            until_so("the next getty gets the console", has_prompt);
        }
    });
}

/// CRIU saves some of these without complaint, and then neither node can resume the system.
#[test]
fn an_obstacle_is_named_and_the_system_runs_on() {
    let test = "moves::an_obstacle_is_named_and_the_system_runs_on";
    if !Path::new("/usr/bin/perl").is_file() || !namespaces::tool("nft") {
        return not_run(test, "this machine lacks perl or nft");
    }
    tell(test, |lab| {
        let tree = lab.dir.join("tree");
        loads::plant(&tree, &["/bin/bash", "/bin/sleep", "/bin/rm", "/usr/bin/perl", "/usr/sbin/nft", "/usr/sbin/ip"]);
        std::fs::write(tree.join("library"), "of the template").expect("written");
        lab.ctl(&["template", "import", "tools", "--storage", "shared", "--from", &tree.display().to_string()]);
        // Programs of `container exec` end at a move, so the first process starts those that hold something.
        let serve =
            "while sleep 0.1; do [ ! -e /run/do ] || { read -r job </run/do; rm /run/do; perl -e \"$job\" & }; done";
        let run =
            "container run box --template tools --network lan --memory 64MiB --privileges system --stop-grace 1s --";
        lab.ctl(&run.split(' ').chain(["/bin/bash", "-c", serve]).collect::<Vec<_>>());
        let script = |script: &str| lab.inside("box", &["/bin/bash", "-ec", script]);
        let hold = |code: &str| {
            let job = format!(r#"{code} or die; open P, ">/run/pid"; print P $$; close P; sleep"#);
            format!(
                "echo '{job}' >/run/next; perl -e 'rename q(/run/next), q(/run/do)'
                for _ in {{1..100}}; do [ ! -s /run/pid ] || exit 0; sleep 0.1; done; exit 1"
            )
        };
        let mptcp_on = "echo 1 >/proc/sys/net/mptcp/enabled";
        let end = "kill $(</run/pid); rm /run/pid";
        let keyword = r#"nft -j '{"nftables": [{"table": {"family": "ip", "name": "log"}}]}'"#;
        for (make, reason, undo) in [
            ("ip link add far type vxlan id 7 dstport 4789", "the interface far of kind vxlan", "ip link del far"),
            ("ip link add twin link eth0 type macvlan", "the interface twin of kind macvlan", "ip link del twin"),
            (keyword, "nft cannot load its firewall", "nft flush ruleset"),
            (&format!("{mptcp_on}; {}", hold("socket S, 2, 1, 262")), "its process perl uses multipath TCP", end),
            (
                &hold(r#"open F, "/library" and unlink "/library""#),
                "perl uses the deleted or replaced file /library",
                end,
            ),
            (&hold(r#"open F, ">/data/a" and link "/data/a", "/data/b" and unlink "/data/a""#), "file /data/a", end),
        ] {
            if let Err(said) = script(make) {
                not_run(test, &format!("this kernel refuses `{make}`: {said}"));
                continue;
            }
            // The node may still report the last obstacle.
            until_so(reason, || lab.say(&["container", "move", "box", "--live"]).expect_err(reason).contains(reason));
            assert_eq!(place(lab, "box").1, 1, "{reason}");
            script(undo).expect("it runs on");
        }
        script("ip link add one type veth peer two").expect("a pair of interfaces");
        // `sem_open` leaves such a file.
        script(&hold(r#"open F, ">/dev/shm/a" and link "/dev/shm/a", "/dev/shm/b" and unlink "/dev/shm/a""#))
            .expect("held");
        until_so("it has moved", || lab.say(&["container", "move", "box", "--live"]).is_ok());
        let after = script("[ /proc/$(</run/pid)/fd/3 -ef /dev/shm/b ]; ip link del two; echo /dev/shm/*");
        assert_eq!(after.expect("it has the same file"), "/dev/shm/b\n");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn timed_whatever_is_killed_in_a_move_the_container_runs_once() {
    tell("moves::timed_whatever_is_killed_in_a_move_the_container_runs_once", |lab| {
        let address = lab.run_counter("web", 4, "");
        let connection = Connection::open(lab, address, LOAD);
        for node in ["node-1", "node-2"] {
            before_next("dump", "sleep 1");
            order_move(lab, "web");
            await_step("dump");
            lab.dev("kill", &[node, "--service", "agent"]);
            await_running(lab, "web");
            assert_eq!(place(lab, "web"), ("node-1".to_owned(), 1), "after the agent of {node} was killed");
            connection.counts_on();
            lab.await_criu(node);
        }
        connection.close().expect("no reset and no wrong byte");

        // Too late for its memory: the agent of the target dies during the restore, or CRIU during the dump.
        for (step, commands) in [("restore", "sleep 5"), ("dump", "sleep 1; kill -9 $$")] {
            let (losses, (_, epoch)) = (events(lab, "memory-lost").lines().count(), place(lab, "web"));
            before_next(step, commands);
            order_move(lab, "web");
            await_step(step);
            if step == "restore" {
                lab.dev("kill", &["node-2", "--service", "agent"]);
            }
            await_running(lab, "web");
            assert!(place(lab, "web").1 > epoch && events(lab, "memory-lost").lines().count() > losses, "{step}");
            Connection::open(lab, address, LOAD).close().expect("it counts from the beginning");
            lab.await_criu("node-2");
        }

        // A frozen container ends with its lease like any other.
        let (source, _) = place(lab, "web");
        before_next("dump", "sleep 30");
        order_move(lab, "web");
        await_step("dump");
        let (incarnation, cut) = (lab.node(&source).incarnation, std::time::Instant::now());
        lab.dev("pause", &[&source, "--service", "agent"]);
        let is_populated = |tree: &PathBuf| {
            std::fs::read_to_string(tree.join("stop/cgroup.events")).is_ok_and(|events| events.contains("populated 1"))
        };
        until_so("nothing is left there", || !lab.cgroups_of(&source, incarnation).iter().any(is_populated));
        assert!(cut.elapsed() < LEASE_AND_KILL + Duration::from_secs(2), "{:?}", cut.elapsed());
        until_so("it runs elsewhere", || place(lab, "web").0 != source);
        await_running(lab, "web");
        Connection::open(lab, address, LOAD).close().expect("it counts from the beginning");
        lab.dev("resume", &[&source, "--service", "agent"]);
    });
}
