//! Addresses of containers, as clients outside of the cluster see them.

use std::time::Duration;

use super::*;
use tests::lab::outside::{self, Client, longest_gap};

#[test]
#[ignore = "tests/group lab-long"]
fn timed_web_server_answers_at_its_addresses_before_and_after_its_node_loses_power() {
    tell("networks::timed_web_server_answers_at_its_addresses_before_and_after_its_node_loses_power", |lab| {
        lab.add_networks();
        lab.take_address("fd00:78::fe/64");
        let addresses = lab.run_web("web", "node-1", &["--network", "lan", "--network", "six"]);
        let names = ["web".to_owned()];
        // Otherwise the container would look as if it took its nodes down.
        lab.ctl(&["cluster", "settings", "--carrier-guard", "off"]);
        for profile in ["default", "fast"] {
            lab.ctl(&["cluster", "settings", "--profile", profile]);
            let clients: Vec<Client> = addresses.iter().map(|address| Client::start(lab, (*address, 80))).collect();
            lab.await_writing_at(&names, now_ns() + 1_000_000_000);
            let node = lab.containers(&names)[0].node.clone();
            let cut = now_ns();
            lab.dev("kill", &[&node]);
            lab.await_elsewhere(&names, &node, cut);
            lab.await_writing_at(&names, now_ns() + 1_000_000_000);
            assert_eq!(lab.addresses_of("web"), addresses, "its addresses are its own wherever it runs");

            for (client, address) in clients.into_iter().zip(&addresses) {
                let answers = client.stop();
                let gap = longest_gap(&answers);
                let runtime = lab.runtime();
                println!("web server at {address}, {profile}, {runtime}: nobody answered for {} ms", gap.as_millis());
                assert!(answers.iter().any(|it| it.node == node) && answers.iter().any(|it| it.node != node));
                assert!(answers.is_sorted_by_key(|it| it.epoch), "an older life answered after a newer: {answers:?}");
                assert!(gap <= FAILOVER, "too slow: nobody answered for {gap:?}");
            }
        }
        lab.assert_single_runner(&names);
    });
}

/// Published ports: outsiders know only the nodes, and the node that runs the container forwards to it.
#[test]
#[ignore = "tests/group lab-features"]
fn timed_port_of_its_node_leads_to_a_web_server_before_and_after_that_node_loses_power() {
    tell("networks::timed_port_of_its_node_leads_to_a_web_server_before_and_after_that_node_loses_power", |lab| {
        lab.add_networks();
        lab.run_web("web", "node-1", &["--network", "lan", "--publish", "8080:80"]);
        let names = ["web".to_owned()];
        lab.run_web("other", "node-1", &["--network", "lan", "--publish", "8080:80"]);
        let other = lab.containers(&["other".to_owned()])[0].node.clone();
        assert_ne!(other, "node-1", "one port leads to one container");
        lab.ctl(&["container", "delete", "other", "--wait"]);

        let nodes: Vec<String> = (1..=lab.nodes().len()).map(|at| format!("node-{at}")).collect();
        let clients: Vec<Client> =
            nodes.iter().map(|node| Client::start(lab, (lab.public_address(node), 8080))).collect();
        lab.await_writing_at(&names, now_ns() + 1_000_000_000);
        let cut = now_ns();
        lab.dev("kill", &["node-1"]);
        let after = lab.await_elsewhere(&names, "node-1", cut)[0].node.clone();
        lab.await_writing_at(&names, now_ns() + 1_000_000_000);
        lab.ctl(&["container", "stop", "web", "--wait"]);
        let stopped = now_ns();
        let answers: Vec<_> = clients.into_iter().map(Client::stop).collect();
        for (node, answers) in nodes.iter().zip(&answers) {
            let is_there = *node == "node-1" || *node == after;
            assert_eq!(!answers.is_empty(), is_there, "{node} answered {} times", answers.len());
            assert!(answers.iter().all(|it| it.node == *node && it.at_ns < stopped), "{node}: {answers:?}");
        }
        let first =
            answers.iter().flatten().filter(|it| it.node == after).map(|it| it.at_ns).min().expect("it came back");
        println!("port of its node, {}: nobody answered for {} ms", lab.runtime(), (first - cut) / 1_000_000);
        assert!(Duration::from_nanos(first - cut) <= FAILOVER, "too slow: {} ns", first - cut);
    });
}

/// Only the bridge of the node is lost. Containers that need it move, and nothing else does.
#[test]
#[ignore = "tests/group lab-long"]
fn a_container_whose_bridge_is_gone_answers_at_its_address_from_another_node() {
    tell("networks::a_container_whose_bridge_is_gone_answers_at_its_address_from_another_node", |lab| {
        lab.add_networks();
        let [address] = lab.run_web("web", "node-1", &["--network", "lan"])[..] else { panic!("not one address") };
        let names = ["web".to_owned()];
        let others = [lab.run_on("node-1", "beside", 2), lab.run_on("node-2", "elsewhere", 2)].concat();
        let agent = format!("--target={}", lab.services("node-1", "quorate-agent")[0]);
        let on_node_1 = |line: &str| {
            let done = Command::new("nsenter").args([&agent, "--net", "ip"]).args(line.split(' ')).status();
            assert!(done.expect("nsenter runs").success(), "ip {line}");
        };
        let incarnation = lab.node("node-1").incarnation;
        let client = Client::start(lab, (address, 80));
        lab.await_writing_at(&names, now_ns() + 1_000_000_000);
        let lost = now_ns();
        on_node_1("link del public");
        let back = lab.await_elsewhere(&names, "node-1", lost);
        lab.await_writing_at(&names, now_ns() + 1_000_000_000);

        let answers = client.stop();
        let gap = longest_gap(&answers);
        println!("bridge gone on one node, {}: nobody answered for {} ms", lab.runtime(), gap.as_millis());
        let after = answers.last().expect("it answered");
        assert_eq!((&after.node, after.epoch), (&back[0].node, back[0].epoch), "at its own address, from elsewhere");
        assert!(answers.iter().any(|it| it.node == "node-1"));
        assert_eq!(lab.fencings(), Vec::<String>::new(), "the agent's word is the receipt");
        assert_eq!(lab.node("node-1").incarnation, incarnation, "the node lives on");
        unbroken(lab, &others);
        let why = lab.ctl(&["container", "why", "web"]).to_string();
        assert!(why.contains("node-1 has lost network lan"), "{why}");
        lab.assert_single_runner(&[&names[..], &others].concat());

        on_node_1("link add name public type bridge");
        on_node_1("link set uplink master public up");
        on_node_1("link set public up");
        until_so("the network is back on node-1", || {
            lab.ctl(&["events", "--kind", "network-back"]).to_string().contains("node-1 has network lan now")
        });
        let [address] = lab.run_web("again", "node-1", &["--network", "lan"])[..] else { panic!("not one address") };
        let client = Client::start(lab, (address, 80));
        lab.await_writing_at(&["again".to_owned()], now_ns() + 1_000_000_000);
        assert!(client.stop().iter().any(|answer| answer.node == "node-1"));

        // Too short to count as a loss, as when the host's networking is restarted. But everything that was attached to
        // the bridge is detached then.
        let before = lab.containers(&["again".to_owned()]);
        let lines = [
            "link del public",
            "link add name public type bridge",
            "link set uplink master public up",
            "link set public up",
        ];
        lines.iter().for_each(|line| on_node_1(line));
        until_so("it is plugged in again", || outside::answers(lab, (address, 80)));
        assert_eq!(lab.containers(&["again".to_owned()])[0].epoch, before[0].epoch, "without a new start");
    });
}

/// CRIU makes the network namespace of a system anew, with the defaults of the kernel and the node.
#[test]
#[ignore = "tests/group lab-features"]
fn the_network_settings_of_a_system_outlast_live_moves() {
    let test = "networks::the_network_settings_of_a_system_outlast_live_moves";
    if !std::path::Path::new("/proc/sys/net/mptcp").exists() {
        return not_run(test, "this kernel has no multipath TCP");
    }
    tests::lab::moves::tell(test, |lab| {
        let tree = lab.dir.join("shell");
        loads::plant(&tree, &["/bin/sh", "/bin/cat", "/bin/sleep"]);
        lab.ctl(&["template", "import", "shell", "--storage", "shared", "--from", &tree.display().to_string()]);
        let run =
            "container run one --template shell --network lan --memory 64MiB --privileges system -- /bin/sleep 9999";
        lab.ctl(&run.split(' ').collect::<Vec<_>>());
        let inside = |script: &str| {
            lab.inside("one", &["/bin/sh", "-ec", &format!("cd /proc/sys/net; {script}")])
                .expect("a system may do that")
        };
        for (change, wanted) in [
            ("true", "0 0 0 0"),
            ("echo 0 >ipv6/conf/default/accept_ra", "0 0 0 0"),
            ("echo 1 >ipv4/ip_forward; echo 2 >ipv6/conf/eth0/accept_ra", "1 1 2 0"),
        ] {
            inside(change);
            lab.ctl(&["container", "move", "one", "--live"]);
            let look =
                "echo $(/bin/cat ipv4/ip_forward ipv4/conf/eth0/forwarding ipv6/conf/eth0/accept_ra mptcp/enabled)";
            assert_eq!(inside(look).trim(), wanted, "after {change}");
        }
    });
}

/// The kernel keeps a network namespace while a connection in it waits for a client that is gone.
#[test]
#[ignore = "tests/group lab-long"]
fn timed_connection_that_nobody_closes_keeps_no_address_from_its_container() {
    tell("networks::timed_connection_that_nobody_closes_keeps_no_address_from_its_container", |lab| {
        lab.add_networks();
        let addresses = lab.run_web("web", "node-1", &["--network", "lan"]);
        let names = ["web".to_owned()];
        lab.await_writing_at(&names, now_ns());
        lab.take_address("10.78.0.77/24");
        let connection = outside::connect(lab, "10.78.0.77".parse().expect("an address"), addresses[0]);
        lab.leave_address("10.78.0.77/24");
        let stopped = now_ns();
        // Only the guard can end the old copy now, which would still answer questions for its address.
        let agents = lab.services("node-1", "quorate-agent");
        agents.iter().for_each(|agent| lab.signal(*agent, Signal::STOP));
        let back = lab.await_elsewhere(&names, "node-1", stopped);
        let spans = back_after(lab, &back, stopped);
        println!("agent stopped, with an open connection: failover {}", figures(spans.clone()));
        assert!(longest(&spans) <= FAILOVER, "too slow: the old copy was waited for: {:?}", longest(&spans));
        drop(connection);
        agents.iter().for_each(|agent| lab.signal(*agent, Signal::CONT));
        lab.assert_single_runner(&names);
    });
}

#[test]
#[ignore = "tests/group lab-features"]
fn an_address_that_somebody_else_has_is_taken_by_no_container() {
    tell("networks::an_address_that_somebody_else_has_is_taken_by_no_container", |lab| {
        lab.add_networks();
        lab.take_address("10.78.0.150/32");
        lab.take_address("fd00:78::150/128");
        for (name, wanted, address) in
            [("four", "lan=10.78.0.150", "10.78.0.150"), ("six", "six=fd00:78::150", "fd00:78::150")]
        {
            lab.want_web(name, "node-2", &["--network", wanted]);
            until_so("a node says who has the address", || {
                lab.ctl(&["container", "why", name]).to_string().contains(&format!("{address} is in use"))
            });
        }
        // Nothing of the failed attempts answers any more, and a free address can be used beside the two taken ones.
        let [free] = lab.run_web("free", "node-2", &["--network", "lan"])[..] else { panic!("not one address") };
        let client = Client::start(lab, (free, 80));
        let names = ["free".to_owned()];
        lab.await_writing_at(&names, now_ns() + 500_000_000);
        assert!(client.stop().iter().all(|answer| answer.node == "node-2"));
        lab.assert_single_runner(&names);
    });
}

/// The probe runs in the container's own network: nothing listens on that port anywhere else.
#[test]
#[ignore = "tests/group lab-long"]
fn a_web_server_that_hangs_is_started_again_by_its_node() {
    tell("networks::a_web_server_that_hangs_is_started_again_by_its_node", |lab| {
        lab.add_networks();
        let probes = "--probe http:80/ --probe ping --probe-every 200ms --probe-timeout 500ms --probe-grace 1s";
        let words: Vec<&str> = ["--network", "lan"].into_iter().chain(probes.split(' ')).collect();
        lab.run_web("web", "node-1", &words);
        let names = ["web".to_owned()];
        lab.await_writing_at(&names, now_ns() + 5_000_000_000);
        unbroken(lab, &names);

        let hangs = now_ns();
        lab.recorders_on("node-1").iter().for_each(|process| lab.signal(process.pid, Signal::STOP));
        until_so("it answers again", || {
            let web = &lab.containers(&names)[0];
            web.running && web.epoch > 1 && lab.writes_since(web, hangs)
        });
        let back = lab.containers(&names);
        assert_eq!(back[0].node, "node-1", "in its place");
        println!("web server hangs: back after {}", figures(back_after(lab, &back, hangs)));
        let told = lab.ctl(&["events", "--container", "web"]).to_string();
        assert!(told.contains("unhealthy: http:80/ failed 3 times in a row"), "{told}");
        lab.assert_single_runner(&names);
    });
}
