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
        let why = lab.say(&["container", "why", "web"]).expect("it answers");
        assert!(why.contains("did not take place") && !why.contains("was chosen"), "{why}");
        connection.counts_on();
        connection.close().expect("no reset and no wrong byte");

        let said = lab.say(&["container", "move", "web"]).expect("moved");
        assert!(said.contains("moves by restart: its last live migration failed"), "{said}");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn output_reaches_the_log_after_live_migrations() {
    tell("moves::output_reaches_the_log_after_live_migrations", |lab| {
        disks::shell(lab);
        for (name, rights) in
            [("plain", "--privileges program"), ("mapped", "--user-namespace"), ("mighty", "--privileges system")]
        {
            let line =
                format!("container run {name} --template shell --network lan --memory 64MiB {rights} -- sleep 9999");
            lab.line(&line);
            for number in 1..=3 {
                if number > 1 {
                    lab.line(&format!("container move {name} --live"));
                }
                lab.inside(name, &["sh", "-ec", &format!("echo {number} >/proc/1/fd/2")]).expect("it writes");
                until_so("it is logged", || {
                    lab.say(&["container", "logs", name]).is_ok_and(|it| it.lines().count() == number)
                });
            }
        }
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

/// Runs `story` on a lab with the template `tools`: bash, perl and the programs that change a network.
#[track_caller]
fn tell_with_tools(test: &str, story: impl FnOnce(&Lab)) {
    if !Path::new("/usr/bin/perl").is_file() || !namespaces::tool("nft") {
        return not_run(test, "this machine lacks perl or nft");
    }
    tell(test, |lab| {
        let tree = lab.dir.join("tree");
        loads::plant(&tree, &["/bin/bash", "/bin/sleep", "/bin/rm", "/usr/bin/perl"]);
        loads::plant(&tree, &["/usr/sbin/nft", "/usr/sbin/ip", "/usr/sbin/tc"]);
        std::fs::write(tree.join("library"), "of the template").expect("written");
        lab.ctl(&["template", "import", "tools", "--storage", "shared", "--from", &tree.display().to_string()]);
        story(lab);
    });
}

/// Runs a container of that template. Programs of `container exec` end at a move, so its first process starts those that
/// [`hold`] something.
fn run_tools(lab: &Lab, name: &str, privileges: &str) {
    let serve =
        "while sleep 0.1; do [ ! -e /run/do ] || { read -r job </run/do; rm /run/do; perl -e \"$job\" & }; done";
    let run = format!(
        "container run {name} --template tools --network lan --memory 64MiB --privileges {privileges} --stop-grace 1s --"
    );
    lab.ctl(&run.split(' ').chain(["/bin/bash", "-c", serve]).collect::<Vec<_>>());
}

/// Returns a script that starts a process which runs this perl `code` and sleeps. [`END`] ends it.
fn hold(code: &str) -> String {
    let job = format!(r#"{code} or die; open P, ">/run/pid"; print P $$; close P; sleep while 1"#).replace('\n', " ");
    format!(
        "echo '{job}' >/run/next; perl -e 'rename q(/run/next), q(/run/do)'
        for _ in {{1..100}}; do [ ! -s /run/pid ] || exit 0; sleep 0.1; done; exit 1"
    )
}

const END: &str = "kill $(</run/pid); rm /run/pid";

/// Makes each obstacle in the container `box`, sees it named, and undoes it.
#[track_caller]
fn assert_refused(test: &str, lab: &Lab, obstacles: &[(&str, &str, &str)]) {
    let script = |script: &str| lab.inside("box", &["/bin/bash", "-ec", script]);
    for (make, reason, undo) in obstacles {
        if let Err(said) = script(make) {
            not_run(test, &format!("this kernel refuses `{make}`: {said}"));
            continue;
        }
        // The node may still report the last obstacle.
        until_so(reason, || lab.say(&["container", "move", "box", "--live"]).expect_err(reason).contains(reason));
        assert_eq!(place(lab, "box").1, 1, "{reason}");
        script(undo).expect("it runs on");
    }
}

#[track_caller]
fn move_live(lab: &Lab, name: &str) {
    let said = lab.say(&["container", "move", name, "--live"]).unwrap_or_else(|said| panic!("{said}"));
    assert!(said.contains("migrated live"), "{said}");
}

/// CRIU saves some of these without complaint, and then neither node can resume the system.
#[test]
#[ignore = "tests/group lab-features"]
fn an_obstacle_is_named_and_the_system_runs_on() {
    let test = "moves::an_obstacle_is_named_and_the_system_runs_on";
    tell_with_tools(test, |lab| {
        run_tools(lab, "box", "system");
        let script = |script: &str| lab.inside("box", &["/bin/bash", "-ec", script]);
        let mptcp_on = "echo 1 >/proc/sys/net/mptcp/enabled";
        let keyword = r#"nft -j '{"nftables": [{"table": {"family": "ip", "name": "log"}}]}'"#;
        assert_refused(
            test,
            lab,
            &[
                ("ip link add far type vxlan id 7 dstport 4789", "the interface far of kind vxlan", "ip link del far"),
                ("ip link add twin link eth0 type macvlan", "the interface twin of kind macvlan", "ip link del twin"),
                (keyword, "nft cannot load its firewall", "nft flush ruleset"),
                (&format!("{mptcp_on}; {}", hold("socket S, 2, 1, 262")), "its process perl uses multipath TCP", END),
                (
                    &hold(r#"open F, "/library" and unlink "/library""#),
                    "perl uses the deleted or replaced file /library",
                    END,
                ),
                (
                    &hold(r#"open F, ">/data/a" and link "/data/a", "/data/b" and unlink "/data/a""#),
                    "file /data/a",
                    END,
                ),
            ],
        );
        script("ip link add one type veth peer two").expect("a pair of interfaces");
        // `sem_open` leaves such a file.
        script(&hold(r#"open F, ">/dev/shm/a" and link "/dev/shm/a", "/dev/shm/b" and unlink "/dev/shm/a""#))
            .expect("held");
        until_so("it has moved", || lab.say(&["container", "move", "box", "--live"]).is_ok());
        let after = script("[ /proc/$(</run/pid)/fd/3 -ef /dev/shm/b ]; ip link del two; echo /dev/shm/*");
        assert_eq!(after.expect("it has the same file"), "/dev/shm/b\n");
    });
}

/// CRIU leaves out most of these without a word.
#[test]
#[ignore = "tests/group lab-long"]
fn state_that_is_not_known_to_survive_is_an_obstacle() {
    let test = "moves::state_that_is_not_known_to_survive_is_an_obstacle";
    tell_with_tools(test, |lab| {
        run_tools(lab, "box", "system");
        let neighbour = "192.0.2.9 dev eth0 lladdr 02:00:00:00:00:09";
        let keys =
            r#"socket S, 2, 1, 0 and setsockopt S, 6, 14, pack "S x2 C4 x120 x2 S x4 a80", 2, 192, 0, 2, 1, 3, "key""#;
        let second = "ip link add idle up type bridge; ip address add 198.51.100.1/24 dev idle";
        let sender = hold("socket S, 2, 2, 0 and setsockopt S, 0, 33, 255");
        // Calls mmap for one shared, executable page below the program.
        let mmap = if cfg!(target_arch = "x86_64") { 9 } else { 222 };
        let code = hold(&format!("syscall({mmap}, 1 << 20, 4096, 5, 0x31, -1, 0) > 0"));
        let setsid = if cfg!(target_arch = "x86_64") { 112 } else { 157 };
        let prctl = if cfg!(target_arch = "x86_64") { 157 } else { 167 };
        // A subreaper adopts a daemon that has forked twice.
        let adopted = hold(&format!(
            "syscall({prctl}, 36, 1, 0, 0, 0); $SIG{{CHLD}} = q(IGNORE);
            if (fork) {{ 1 while wait > 0; exit }} syscall({setsid}); fork and exit; select undef, undef, undef, 0.2; 1"
        ));
        // The node reports at once that the process has ended. Its regular look comes every 10 s.
        let shown = || lab.say(&["container", "show", "box"]).expect("shown");
        lab.inside("box", &["/bin/bash", "-ec", &code]).expect("held");
        until_so("the node reports the obstacle", || shown().contains("shared executable memory"));
        lab.inside("box", &["/bin/bash", "-ec", END]).expect("ended");
        let ended = std::time::Instant::now();
        until_so("the obstacle is gone", || !shown().contains("shared executable memory"));
        assert!(ended.elapsed() < Duration::from_secs(7), "{:?}", ended.elapsed());

        assert_refused(
            test,
            lab,
            &[
                (
                    "tc qdisc add dev eth0 root tbf rate 1mbit burst 9k limit 9k",
                    "the tc qdisc tbf",
                    "tc qdisc del dev eth0 root",
                ),
                ("ip xfrm policy add dst 192.0.2.0/24 dir out action block", "an IPsec policy", "ip xfrm policy flush"),
                (
                    &format!("ip neigh add {neighbour}"),
                    "neighbour entry for 192.0.2.9",
                    &format!("ip neigh del {neighbour}"),
                ),
                (
                    "ip neigh add proxy 2001:db8::9 dev eth0",
                    "entry for 2001:db8::9",
                    "ip neigh del proxy 2001:db8::9 dev eth0",
                ),
                ("ip link add tree type bridge stp_state 1", "the bridge tree with spanning tree", "ip link del tree"),
                (
                    "ip -6 rule del priority 32766",
                    "IPv6 rules without the kernel's own",
                    "ip -6 rule add priority 32766 table main protocol kernel",
                ),
                (&hold(keys), "perl uses a TCP socket with keys", END),
                (&code, "perl uses shared executable memory", END),
                (
                    &format!("{second}; {sender}"),
                    "bound to none of several interfaces",
                    &format!("ip link del idle; {END}"),
                ),
                (&adopted, "perl has outlived its parent in another session", END),
            ],
        );
        move_live(lab, "box");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn multicast_groups_and_options_of_sockets_move_along() {
    tell_with_tools("moves::multicast_groups_and_options_of_sockets_move_along", |lab| {
        for privileges in ["system", "program"] {
            run_tools(lab, privileges, privileges);
            let script = |script: &str| lab.inside(privileges, &["/bin/bash", "-ec", script]);
            let index = script("ip -o link show eth0").expect("shown");
            let (index, _) = index.split_once(':').expect("an index");
            // As Avahi, a receiver with one source, Java, and for a system keepalived. A signal has it write its options.
            // It can leave and join its source only if it is a member, and hears itself only if it sends by the loopback.
            let raw = if privileges == "system" { "socket R, 2, 3, 112 and join4(R, 18) and" } else { "" };
            let sockets = format!(
                r#"sub join4 {{ setsockopt $_[0], 0, 35, pack "C4 x4 i", 224, 0, 0, $_[1], {index} }}
                $source = pack "C4 x4 C4", 232, 1, 1, 1, 192, 0, 2, 7;
                $SIG{{USR1}} = sub {{ open O, ">/run/options"; print O join(" ", map {{ unpack "i", getsockopt $$_[0], $$_[1], $$_[2] }}
                    [A, 0, 33], [A, 0, 12], [B, 41, 18], [B, 41, 51], [A, 1, 29]);
                    setsockopt A, 0, 40, $source and setsockopt A, 0, 39, $source and print O " source";
                    send L, "x", 0, getsockname L; print O " loopback" if defined recv L, $_, 1, 0x40; close O }};
                socket L, 2, 2, 0 and bind L, pack "S n C4 x8", 2, 5000, 239, 0, 0, 9
                and setsockopt L, 0, 35, pack "C4 x4 i", 239, 0, 0, 9, 1 and setsockopt L, 0, 32, pack "x8 i", 1 or die;
                {raw} socket A, 2, 2, 0 and join4(A, 251) and setsockopt A, 0, 33, 255 and setsockopt A, 0, 12, 1
                and setsockopt A, 1, 29, 1 and setsockopt A, 0, 39, $source
                and socket B, 10, 2, 0 and setsockopt B, 41, 20, pack "n x13 C i", 0xff02, 0xfb, {index}
                and join4(B, 252) and setsockopt B, 41, 18, 255 and setsockopt B, 41, 51, 1"#
            );
            script(&hold(&sockets)).expect("it has joined");
            let look = || {
                let look = r#"kill -USR1 $(</run/pid); until [ -s /run/options ]; do sleep 0.1; done; echo $(</run/options)
                    rm /run/options; ip maddress show dev eth0"#;
                let mut lines: Vec<_> = script(look).expect("shown").lines().map(str::to_owned).collect();
                lines.sort();
                lines.join("\n")
            };
            let before = look();
            for kept in ["255 1 255 1 1 source loopback", "224.0.0.251", "224.0.0.252", "ff02::fb"] {
                assert!(before.contains(kept), "{kept}: {before}");
            }
            for _ in 0..2 {
                move_live(lab, privileges);
                assert_eq!(look(), before);
            }
        }
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn nexthops_rules_and_routes_of_routers_move_along() {
    tell_with_tools("moves::nexthops_rules_and_routes_of_routers_move_along", |lab| {
        run_tools(lab, "box", "system");
        let script = |script: &str| lab.inside("box", &["/bin/bash", "-ec", script]);
        let changes = "echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
            ip link add near index 50 type veth peer far index 51; ip link set near up; ip link set far up
            echo 1 >/proc/sys/net/ipv6/conf/near/accept_ra_from_local; echo 0 >/proc/sys/net/ipv6/conf/far/accept_ra
            ip nexthop add id 1 via fe80::1 dev eth0; ip nexthop add id 2 via fe80::2 dev eth0
            ip nexthop add id 3 group 1/2; ip nexthop add id 4 blackhole
            ip route add 2001:db8:a::/48 nhid 3 expires 900; ip route add 192.0.2.0/24 nhid 4
            ip route add 198.51.100.0/24 dev eth0 table 1000 mtu 1300; ip route add unreachable 2001:db8:b::/48 table 7
            ip route add 203.0.113.0/24 nexthop via 198.51.100.1 dev eth0 onlink nexthop via 198.51.100.2 dev eth0 onlink
            ip rule add fwmark 5 table 1000; ip -6 rule add from 2001:db8::/32 table 7
            ip -6 rule add priority 0 to 2001:db8:c::/48 table 7; ip addrlabel add prefix 2001:db8::/32 label 99";
        script(changes).expect("a system may do that");
        // A router at the far end offers a default route and a prefix.
        let advertise = |subnet: u8| {
            let send = format!(
                r#"perl -e 'socket S, 10, 3, 58; setsockopt S, 41, 18, 255; send S,
                    pack("C x3 C x n x8 C4 N2 x4 n3 x10", 134, 64, 1800, 3, 4, 64, 0xc0, 3600, 3600, 0x2001, 0xdb8, {subnet}),
                    0, pack("S x6 n x13 C L", 10, 0xff02, 1, 51)'; ip -6 address show dev near"#
            );
            let address = format!("2001:db8:{subnet}:");
            until_so(&address, || script(&send).expect("sent").contains(&address));
        };
        advertise(1);
        let look = "ip nexthop; ip rule; ip -6 rule; ip addrlabel; ip -4 route show table all; ip -6 route show table 7
            ip -6 route show root 2001:db8:a::/48 | perl -pe 's/expires \\d+/expires/'";
        let before = script(look).expect("shown");
        for subnet in [2, 3] {
            move_live(lab, "box");
            assert_eq!(script(look).expect("shown"), before);
            assert!(script("ip -6 route show default").expect("shown").contains("expires"));
            advertise(subnet);
        }
        assert_eq!(place(lab, "box").1, 3, "no difference has restarted it");
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn a_restore_that_fails_or_loses_something_says_so() {
    tell_with_tools("moves::a_restore_that_fails_or_loses_something_says_so", |lab| {
        run_tools(lab, "box", "system");
        let damage = |file: &str| {
            before_next("restore", &format!(r#"rm "$(grep -ao '/run/moves/[^"]*' /proc/$PPID/cmdline)"/{file}"#));
        };
        let has_logged = |words: &str| {
            let log = |node| std::fs::read_to_string(lab.dir.join(lab.machine_of(node)).join("agent.log"));
            ["node-1", "node-2"].into_iter().any(|node| log(node).is_ok_and(|log| log.contains(words)))
        };
        damage("pstree.img");
        assert!(lab.say(&["container", "move", "box", "--live"]).expect_err("it fails").contains("stays on"));
        let log = std::fs::read_to_string("/run/moves/last-failure.log").expect("the target has kept the log");
        assert!(log.contains("Error (criu/"), "{log}");
        assert!(has_logged("its memory could not be restored") && !has_logged("has lost part of its state"));

        lab.inside("box", &["/usr/sbin/nft", "add", "table", "inet", "mine"]).expect("a table");
        damage("nftables-*.img");
        let refusal = lab.say(&["container", "move", "box", "--live"]).expect_err("it has lost the table");
        assert!(refusal.contains("the nftables table mine") && refusal.contains("it is restarted"), "{refusal}");
        let has_alarm = || lab.ctl(&["alarms"]).to_string().contains("migration-loss/box");
        assert!(has_alarm());
        lab.ctl(&["container", "reset-budget", "box"]);
        assert!(!has_alarm());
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
