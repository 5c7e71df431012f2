//! Balanced services, as clients outside of the cluster see them.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Instant;

use super::*;
use tests::lab::balanced::{Connection, Prober, connect, datagram, try_connect};

const FOUR: &str = "10.78.0.80";
const SIX: &str = "fd00:78::80";

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn members(connections: &[Connection]) -> Vec<&str> {
    connections.iter().map(|it| it.member.as_str()).collect::<BTreeSet<_>>().into_iter().collect()
}

#[track_caller]
fn assert_alive(connections: &mut [Connection], when: &str) {
    for connection in connections {
        assert!(
            connection.is_alive(),
            "a connection from {} to {} was lost {when}",
            connection.client,
            connection.member
        );
    }
}

/// Adds the service `web` with both families, and the members `web-1` and `web-2` on other nodes than its first address.
fn web(lab: &Lab, ports: &str) {
    lab.add_networks();
    lab.take_address("fd00:78::fe/64");
    lab.line(&format!("service add web --address lan={FOUR} --address six={SIX} {ports}"));
    join(lab, 1);
    join(lab, 2);
    lab.await_serving("web", &["web-1", "web-2"]);
    assert_eq!(lab.director("web"), "node-1");
}

fn join(lab: &Lab, number: usize) {
    lab.run_echo(
        &format!("web-{number}"),
        &format!("node-{}", number + 2),
        "--network lan --network six --service web",
    );
}

/// Returns a file of /proc/net as that member sees it.
fn network_file(lab: &Lab, member: &str, file: &str) -> String {
    let recorder = &lab.recorders_on(&lab.containers(&[member.to_owned()])[0].node)[0];
    std::fs::read_to_string(format!("/proc/{}/net/{file}", recorder.pid)).expect("it runs")
}

/// Returns how often the kernel of that member was told that a packet was too big, in the family of `address`.
fn told_too_big(lab: &Lab, member: &str, address: IpAddr) -> u32 {
    let (file, line, column) =
        if address.is_ipv4() { ("snmp", "Icmp: ", 4) } else { ("snmp6", "Icmp6InPktTooBigs", 1) };
    let text = network_file(lab, member, file);
    let line = text.lines().rfind(|it| it.starts_with(line)).expect("the kernel counts them");
    line.split_whitespace().nth(column).and_then(|count| count.parse().ok()).expect("a number")
}

fn both(lab: &Lab, count: usize) -> Vec<Connection> {
    [FOUR, SIX].into_iter().flat_map(|to| connect(lab, address(to), count)).collect()
}

#[test]
fn timed_connections_outlive_a_drain_and_the_node_that_receives_them() {
    tell("services::timed_connections_outlive_a_drain_and_the_node_that_receives_them", |lab| {
        web(lab, "--port 7 --port 7/udp");
        let mut open = both(lab, 50);
        assert_eq!(members(&open), ["web-1", "web-2"]);
        assert!(open.iter().all(|it| it.client == it.own_address()), "members see the address of the client");
        for to in [FOUR, SIX].map(address) {
            assert!(
                [1, 5_000].iter().all(|bytes| datagram(lab, to, *bytes).starts_with("web-")),
                "whole and in fragments"
            );
            let refused = try_connect(lab, (to, 80).into()).err().map(|error| error.kind());
            assert_eq!(refused, Some(ErrorKind::ConnectionRefused), "members listen there, but it has no rule");
        }

        lab.line("service drain web web-1");
        lab.await_serving("web", &["web-2"]);
        assert_eq!(members(&both(lab, 10)), ["web-2"]);
        assert_alive(&mut open, "by the drain");
        for connection in open.iter().step_by(10) {
            let told = || told_too_big(lab, &connection.member, connection.client);
            let before = told();
            connection.say_too_big(lab);
            until_so("the error of a router reaches the member that has the connection", || told() > before);
        }

        let prober = Prober::start(lab, address(FOUR));
        // Packets are on their way all the time: a machine that loses its power must answer none of them.
        let cut = std::thread::scope(|scope| {
            let (over, is_over) = channel::<()>();
            let busy = &mut open[..1];
            scope.spawn(move || {
                while is_over.try_recv() == Err(TryRecvError::Empty) {
                    assert_alive(busy, "in the moment of the power cut");
                }
            });
            lab.dev("kill", &["node-1"]);
            drop(over);
            Instant::now()
        });
        assert_alive(&mut open, "with the node of the address");
        lab.await_serving("web", &["web-2"]);
        let attempts = prober.stop();
        let back = attempts.iter().find(|it| it.ended > cut && it.outcome.is_ok()).expect("new connections work again");
        println!("service, power loss of the node that receives it: new connections after {:?}", back.ended - cut);
        assert!(back.ended - cut <= FAILOVER, "too slow: {:?}", back.ended - cut);
        let moved = lab.ctl(&["events", "--kind", "address-moved"]).to_string();
        assert!(moved.contains("a majority of the members does not hear node-1"), "{moved}");

        let stats = lab.line("service stats web");
        let to_first = open.iter().filter(|it| it.member == "web-1").count();
        assert_eq!(stats["members"][0]["openConnections"], to_first.to_string(), "{stats}");
        assert_ne!(stats["members"][1]["connections"].as_str().unwrap_or("0"), "0", "{stats}");
        open.retain(|it| it.member != "web-1");
        lab.line("service drain web web-1 --wait");
        assert_alive(&mut open, "when the drain ended");
    });
}

/// The heartbeats use another network, so nothing else tells of it.
#[test]
#[ignore = "tests/group lab-features"]
fn a_node_whose_uplink_has_no_carrier_loses_the_address_and_its_share() {
    tell("services::a_node_whose_uplink_has_no_carrier_loses_the_address_and_its_share", |lab| {
        web(lab, "--port 7");
        for node in ["node-1", "node-3"] {
            let agent = format!("--target={}", lab.services(node, "quorate-agent")[0]);
            let done = Command::new("nsenter").args([&agent, "--net", "ip", "link", "set", "uplink", "down"]).status();
            assert!(done.expect("nsenter runs").success());
        }
        until_so("the member says why it is not ready", || {
            lab.service("web").to_string().contains("no uplink of public has a carrier")
        });
        until_so("the addresses have moved", || {
            lab.ctl(&["events", "--kind", "address-moved"]).to_string().contains("no uplink of public has a carrier")
        });
        until_so("clients are served", || {
            [FOUR, SIX].iter().all(|to| (0..10).all(|_| try_connect(lab, (address(to), 7).into()).is_ok()))
        });
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn timed_members_come_and_go_without_a_lost_connection() {
    tell("services::timed_members_come_and_go_without_a_lost_connection", |lab| {
        web(lab, "--port 7");
        let prober = Prober::start_patient(lab, address(FOUR));
        let mut open = both(lab, 100);
        join(lab, 3);
        lab.await_serving("web", &["web-1", "web-2", "web-3"]);
        open.extend(both(lab, 50));
        assert_eq!(members(&open), ["web-1", "web-2", "web-3"]);
        // Each new weight uses the buckets that the nodes have found to be without old connections.
        for weights in [[90, 10, 10], [10, 90, 10], [10, 10, 90], [50, 50, 50]] {
            for (number, weight) in (1..).zip(weights) {
                lab.line(&format!("service join web web-{number} --weight {weight}"));
            }
            lab.await_serving("web", &["web-1", "web-2", "web-3"]);
            open.extend(both(lab, 10));
            assert_alive(&mut open, "by new weights");
        }

        // The next agents adopt the directors and the members.
        for node in ["node-1", "node-3"] {
            let before = lab.services(node, "quorate-agent");
            before.iter().for_each(|agent| lab.signal(*agent, Signal::KILL));
            until_so("the agent is back", || lab.services(node, "quorate-agent").iter().any(|it| !before.contains(it)));
            assert_alive(&mut open, "while an agent restarted");
        }
        lab.await_serving("web", &["web-1", "web-2", "web-3"]);

        lab.line("container restart web-1 --no-wait");
        lab.await_serving("web", &["web-2", "web-3"]);
        assert_alive(&mut open, "while a restart waited for it");
        let why = lab.line("container why web-1").to_string();
        assert!(why.contains("in service web: it is to stop; its open connections get up to"), "{why}");
        open.retain(|it| it.member != "web-1");
        lab.await_serving("web", &["web-1", "web-2", "web-3"]);
        assert_eq!(lab.containers(&["web-1".to_owned()])[0].epoch, 2);

        lab.line("service part web web-2");
        lab.await_serving("web", &["web-1", "web-3"]);
        assert_alive(&mut open, "when its member left");
        open.retain(|it| it.member != "web-2");
        lab.line("service drain web web-3");
        lab.line("service resume web web-3");
        until_so("web-2 has lost the address", || !network_file(lab, "web-2", "fib_trie").contains(FOUR));
        assert_alive(&mut open, "in the end");
        let attempts = prober.stop();
        let failed: Vec<_> = attempts.iter().filter_map(|it| it.outcome.as_ref().err()).collect();
        assert!(failed.is_empty(), "of {} short connections these were lost: {failed:?}", attempts.len());
        assert!(attempts.len() > 100, "only {} short connections were tried", attempts.len());
    });
}

#[test]
#[ignore = "tests/group lab-long"]
fn rules_choose_members_by_client_network_and_rank() {
    tell("services::rules_choose_members_by_client_network_and_rank", |lab| {
        web(lab, "--port 7");
        for affinity in ["client", "network"] {
            lab.line(&format!("service set web --port 7,affinity={affinity}"));
            for to in [FOUR, SIX].map(address) {
                until_so("one member gets all", || members(&connect(lab, to, 20)).len() == 1);
                let mut open = connect(lab, to, 5);
                let (member, other) = if open[0].member == "web-1" { ("web-1", "web-2") } else { ("web-2", "web-1") };
                lab.line(&format!("service drain web {member}"));
                lab.await_serving("web", &[other]);
                // The node must find the same bucket as the kernel, or it would report that no connection is left.
                assert!(lab.try_ctl(&["--timeout", "1s", "service", "drain", "web", member, "--wait"]).is_err());
                assert_alive(&mut open, affinity);
                lab.line(&format!("service resume web {member}"));
                lab.await_serving("web", &["web-1", "web-2"]);
            }
        }

        lab.line("service join web web-2 --rank 1");
        lab.line("service set web --port 7,mode=first");
        lab.await_serving("web", &["web-2"]);
        let mut open = both(lab, 10);
        assert_eq!(members(&open), ["web-2"]);
        lab.line("service join web web-2 --rank 99");
        lab.await_serving("web", &["web-1"]);
        assert_eq!(members(&both(lab, 10)), ["web-1"]);
        lab.line("service drain web web-2");
        assert_alive(&mut open, "to a new rank");

        lab.run_web(
            "deaf",
            "node-5",
            &"--network lan --network six --service web,rank=1".split(' ').collect::<Vec<_>>(),
        );
        until_so("it says why deaf is not ready", || {
            lab.service("web").to_string().contains("no connection to 10.78.0.80:7")
        });
        lab.await_serving("web", &["web-1"]);

        lab.take_address("10.78.0.81/32");
        let taken = lab.line("service add other --address lan=10.78.0.81 --port 7").to_string();
        assert!(taken.contains("10.78.0.81 is in use"), "{taken}");
    });
}
