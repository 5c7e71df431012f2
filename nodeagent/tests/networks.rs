//! The agent's work on network interfaces, in a network namespace for each test: checking networks, connecting
//! containers, removing what was left. Needs root and iproute2, and reports what is missing.

#[path = "../../tests/src/processes/not_run.rs"]
mod not_run;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cluster::agent::WatchedNetwork;
use cluster::{Name, Subnet};
use nodeagent::network;
use rustix::thread::UnshareFlags;

/// Runs `test` on a thread with its own network, after giving `lines` to `ip`.
fn apart(lines: &'static str, test: fn()) {
    if !rustix::process::geteuid().is_root() {
        not_run::not_run("", "only root makes network namespaces");
        return;
    }
    let alone = move || {
        // SAFETY: no other thread shares what this one leaves, and no open file depends on its network.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.expect("a network namespace");
        lines.lines().for_each(|line| assert!(ip(line.trim()), "ip {line}"));
        test();
    };
    std::thread::spawn(alone).join().expect("the test does not panic");
}

fn ip(line: &str) -> bool {
    let mut ip = Command::new("ip");
    ip.args(line.split(' '))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .expect("ip runs")
        .success()
}

#[test]
fn what_an_agent_left_on_a_bridge_before_it_started_the_container_is_taken_off() {
    apart(
        "link add left type veth peer name a
        link add runs type veth peer name b
        link add other type veth peer name c
        link add foreign type veth peer name d",
        || {
            let alias = |link: &str, text: &str| {
                let status = Command::new("ip").args(["link", "set", link, "alias", text]).status();
                assert!(status.expect("ip runs").success());
            };
            alias("left", "quorate c1-4 br0 /run/one");
            alias("runs", "quorate c2-5 br0 /run/one");
            alias("other", "quorate c1-4 br0 /run/on");
            alias("foreign", "somebody's own");
            let known = BTreeSet::from(["c2-5".to_owned()]);
            network::sweep(Path::new("/run/one"), &known).expect("swept");
            let there = |link: &str| ip(&format!("link show {link}"));
            assert_eq!(["left", "a", "runs", "other", "foreign"].map(there), [false, false, true, true, true]);
        },
    );
}

#[test]
fn a_node_says_why_a_network_is_of_no_use_to_it() {
    apart(
        "link add br0 mtu 1400 type bridge
        link set br0 up
        link add off type bridge
        link add own mtu 9000 type veth peer name far
        link set own up
        link set far up
        link add loose up type veth peer name end
        addr add 10.8.0.5/24 dev loose
        addr add 10.1.0.5/24 dev own
        addr add 10.2.0.5/24 dev br0",
        || {
            let watched = |name: &str, subnet: &str, bridge: Option<&str>, mtu| WatchedNetwork {
                name: Name::new(name).expect("a name"),
                subnet: subnet.parse::<Subnet>().expect("a subnet"),
                mtu,
                bridge: bridge.map(Into::into),
                vlan: 0,
            };
            let table = [
                (watched("a", "10.2.0.0/24", Some("br0"), None), ""),
                (watched("b", "10.3.0.0/24", Some("br0"), Some(1_400)), ""),
                (
                    watched("c", "10.4.0.0/24", Some("br0"), Some(1_500)),
                    "br0 has MTU 1400, but the network was created with 1500",
                ),
                (watched("d", "10.5.0.0/24", Some("br1"), None), "there is no interface br1"),
                (watched("e", "10.6.0.0/24", Some("off"), None), "off is down"),
                (watched("f", "10.7.0.0/24", Some("far"), None), "far is not a bridge"),
                (watched("g", "10.1.0.0/24", None, Some(9_000)), ""),
                (
                    watched("h", "10.1.0.0/24", None, Some(1_500)),
                    "own has MTU 9000, but the network was created with 1500",
                ),
                (watched("i", "10.9.0.0/24", None, None), "no interface has an address of 10.9.0.0/24"),
                (
                    watched("j", "10.2.0.0/24", None, None),
                    "10.2.0.5 is on br0, the bridge of containers; nodes need an interface of their own for it",
                ),
                (watched("k", "10.8.0.0/24", None, None), "loose has no carrier"),
            ];
            let (networks, said): (Vec<_>, Vec<_>) = table.into_iter().unzip();
            let found = network::faults(&networks, &mut network::TestFrames::new(Path::new("/run/one")));
            assert_eq!(found.values().map(|fault| &*fault.why).collect::<Vec<_>>(), said);
            let lost: Vec<&str> =
                found.iter().filter(|(_, it)| it.is_loss).map(|(network, _)| network.as_str()).collect();
            assert_eq!(lost, ["d", "e", "f"], "containers stay where another MTU is all that is wrong");
        },
    );
}

#[test]
fn test_frame_finds_every_kind_of_firewall_and_stays_on_the_node() {
    apart(
        "link add br0 up type bridge
        link add uplink up master br0 type veth peer name switch
        link set switch up",
        || {
            let run = |line: &str| Command::new("sh").args(["-c", line]).status().is_ok_and(|status| status.success());
            let hook = |family: &str, rule: &str| {
                format!(
                    "nft 'add table {family} own; add chain {family} own f {{ type filter hook forward priority 0; {rule} }}'"
                )
            };
            if !run(&hook("inet", "")) {
                return not_run::not_run("", "there is no nft");
            }
            let sees_bridged =
                run("for f in /proc/sys/net/bridge/bridge-nf-call-ip*tables; do echo 1 >$f; done 2>/dev/null");
            let networks = [("four", "10.1.0.0/24"), ("six", "fd00::/64")].map(|(name, subnet)| WatchedNetwork {
                name: Name::new(name).expect("a name"),
                subnet: subnet.parse().expect("a subnet"),
                mtu: None,
                bridge: Some("br0".into()),
                vlan: 0,
            });
            let mut frames = network::TestFrames::new(Path::new("/run/one"));
            let mut expect = |wanted: [bool; 2], after: &str| {
                let began = Instant::now();
                loop {
                    let faults: Vec<_> = network::faults(&networks, &mut frames).into_values().collect();
                    if faults
                        .iter()
                        .zip(wanted)
                        .all(|(it, passes)| it.test_frame == Some(passes) && it.is_loss != passes)
                    {
                        return;
                    }
                    assert!(began.elapsed() < Duration::from_secs(20), "after {after}: {faults:?}");
                }
            };
            assert!(run(
                "nft 'add table netdev seen; add chain netdev seen c { type filter hook ingress device switch priority 0; \
                ether saddr 02:51:74:65:00:00/32 counter; }'"
            ));
            expect([true, true], "nothing");
            let rules = [
                ("policy drop;", [false, false]),
                ("meta nfproto ipv6 drop;", [true, false]),
                ("ct state invalid drop;", [true, true]),
            ];
            for (rule, wanted) in rules.into_iter().filter(|_| sees_bridged) {
                assert!(run(&format!("nft delete table inet own; {}", hook("inet", rule))));
                (0..3).for_each(|_| expect(wanted, rule));
            }
            assert!(run("nft delete table inet own"));
            assert!(run("nft list table netdev seen | grep -q 'packets 0 '"), "a frame has left the node");

            // With the same addresses, two agents on one bridge would take each other's frames.
            let (mut others, began) = (network::TestFrames::new(Path::new("/run/two")), Instant::now());
            while network::faults(&networks, &mut others).values().any(|it| it.test_frame != Some(true)) {
                assert!(began.elapsed() < Duration::from_secs(20), "the frames of the second agent do not arrive");
            }
            assert!(run("test $(bridge fdb show br br0 | grep -o '^02:51:74:65[^ ]*' | sort -u | wc -l) = 4"));
            drop(others);

            assert!(ip("link set uplink mtu 9000"));
            expect([true, true], "a new MTU");
            assert!(run("ip link show br0 | grep -q 'mtu 9000'"), "the ports hold the bridge's MTU down");
            assert!(ip("link delete br0") && ip("link add br0 up type bridge"));
            expect([true, true], "a restart of the host's networking");
            drop(frames);
            assert!(!run("ip link | grep -q quorate"));
        },
    );
}

/// Returns the fault of a network on br0, and checks that it counts as a loss, also for members of services.
fn loss_of_br0() -> String {
    let (name, subnet) = (Name::new("lan").expect("a name"), "10.1.0.0/24".parse().expect("a subnet"));
    let lan = WatchedNetwork { name: name.clone(), subnet, mtu: None, bridge: Some("br0".into()), vlan: 0 };
    let fault = &network::faults(&[lan], &mut network::TestFrames::new(Path::new("/run/one")))[&name];
    assert_eq!(fault.is_loss, !fault.why.is_empty(), "{fault:?}");
    assert_eq!(network::Bridges::open().expect("netlink").loss("br0").unwrap_or_default(), &*fault.why);
    fault.why.to_string()
}

#[test]
fn a_bridge_is_lost_when_none_of_its_uplinks_has_a_carrier() {
    apart(
        "link add br0 up type bridge
        link add q1 up master br0 type veth peer name inside
        link set q1 alias quorate
        link set inside up
        link add one up type veth peer name switch1
        link add two up type veth peer name switch2",
        || {
            let lost = |ports: &str| format!("no uplink of br0 has a carrier; check the link of {ports}");
            assert_eq!(loss_of_br0(), "", "a single node needs no uplink");
            for (line, wanted) in [
                ("tuntap add guest mode tap", String::new()),
                ("link set guest master br0 up", String::new()),
                ("link set one master br0", lost("one")),
                ("link set two master br0", lost("one, two")),
                ("link set switch2 up", String::new()),
                // A tunnel plays the card. Beside it, the veth that works is that of a stranger's container.
                ("link add card master br0 type vxlan id 7 dstport 4789", lost("card")),
                ("link set card up", String::new()),
            ] {
                assert!(ip(line), "ip {line}");
                assert_eq!(loss_of_br0(), wanted, "after {line}");
            }
        },
    );
}

#[test]
fn a_bridge_that_filters_vlans_needs_an_uplink_in_the_vlan_of_new_ports() {
    apart(
        "link add br0 up type bridge
        link add one up master br0 type veth peer name switch
        link set switch up",
        || {
            if !ip("link set br0 type bridge vlan_filtering 1") {
                return not_run::not_run("bridges with VLANs", "the bridges of this kernel do not filter VLANs");
            }
            let elsewhere = "br0 puts containers in VLAN 1, which no uplink carries; choose their VLAN with `ip link set \
                             br0 type bridge vlan_default_pvid ID`, then run `bridge vlan add dev one vid ID`";
            assert_eq!(loss_of_br0(), "");
            for (line, beginning) in [
                ("bridge vlan del dev one vid 1; bridge vlan add dev one vid 10-30", elsewhere),
                ("ip link set br0 type bridge vlan_default_pvid 0", "br0 filters VLANs and puts new ports in none"),
                ("ip link set br0 type bridge vlan_default_pvid 20", ""),
                ("bridge vlan del dev one vid 20", "br0 puts containers in VLAN 20,"),
                ("bridge vlan add dev one vid 20", ""),
                ("bridge vlan del dev one vid 20; ip link set br0 type bridge vlan_filtering 0", ""),
            ] {
                assert!(Command::new("sh").args(["-ec", line]).status().expect("sh runs").success(), "{line}");
                let said = loss_of_br0();
                assert!(said.starts_with(beginning) && said.is_empty() == beginning.is_empty(), "{line}: {said}");
            }
        },
    );
}

/// Connects a namespace that forwards, as on a node that does, with one interface for each address and gateway.
/// Returns these `settings` of it afterwards.
fn settings_after_plug(ends: &[(&str, Option<&str>)], settings: &str) -> Vec<String> {
    let end = |(place, (address, gateway)): (usize, &(&str, Option<&str>))| {
        serde_json::json!({
            "host": format!("q{place}"), "alias": "quorate", "bridge": "br0", "address": address, "prefix": 24,
            "gateway": gateway, "hardware": [2, 0, 0, 0, 1, place], "group": 7,
        })
    };
    let netns = tempfile::NamedTempFile::new().expect("a file");
    let ends: Vec<_> = ends.iter().enumerate().map(end).collect();
    let plan = serde_json::json!({"netns": netns.path(), "ends": ends, "patience_ms": 0}).to_string();
    // The pid namespace ends the announcer. `unshare --net` must run outside it, because it looks up its own pid in /proc.
    let script = r#"cd /proc/sys/net
        unshare --net="$1" sh -ec 'echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding; echo 0 >ipv4/conf/all/accept_redirects'
        [ ! "$1" -ef /proc/1/ns/net ]
        unshare --pid --fork "$2" plug "$3"
        nsenter --net="$1" cat $4"#;
    let mut plug = Command::new("unshare");
    plug.args(["--mount", "sh", "-ec", script, "sh"]).arg(netns.path());
    let ended = plug.args([env!("CARGO_BIN_EXE_quorate-agent"), &plan, settings]).output().expect("unshare runs");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    String::from_utf8_lossy(&ended.stdout).lines().map(str::to_owned).collect()
}

#[test]
fn a_container_routes_nothing_unless_it_is_the_gateway() {
    const SETTINGS: &str =
        "ipv4/ip_forward ipv4/conf/eth1/forwarding ipv6/conf/all/forwarding ipv4/conf/all/accept_redirects";
    apart("link add br0 up type bridge", || {
        assert_eq!(settings_after_plug(&[("10.1.0.9", Some("10.1.0.1")), ("10.2.0.9", None)], SETTINGS), ["0"; 4]);
    });
    apart("link add br0 up type bridge", || {
        let ends = [("10.1.0.9", None), ("10.2.0.1", Some("10.2.0.1"))];
        assert_eq!(settings_after_plug(&ends, SETTINGS), ["1", "1", "1", "0"]);
    });
}

#[test]
fn a_container_takes_no_address_from_a_router_and_a_route_only_if_it_has_no_gateway() {
    apart("link add br0 up type bridge", || {
        let ends = [("10.1.0.9", None), ("fd01::9", Some("fd01::1")), ("fd02:100::9", None)];
        let settings =
            "ipv6/conf/eth0/accept_ra ipv6/conf/eth1/accept_ra ipv6/conf/eth2/accept_ra ipv6/conf/eth2/autoconf";
        assert_eq!(settings_after_plug(&ends, settings), ["0", "0", "1", "0"]);
    });
}

#[test]
fn multipath_tcp_is_off_after_a_start_and_after_a_restore() {
    apart("link add br0 up type bridge", || {
        const ENABLED: &str = "/proc/sys/net/mptcp/enabled";
        if std::fs::write(ENABLED, "1").is_err() {
            return not_run::not_run("multipath TCP", "this kernel has no multipath TCP");
        }
        let restored = std::fs::File::open("/proc/thread-self/ns/net").expect("a namespace");
        network::pause::announce(&restored).expect("announced");
        assert_eq!(std::fs::read_to_string(ENABLED).expect("a setting"), "0\n");
        assert_eq!(settings_after_plug(&[("10.1.0.9", None)], ENABLED), ["0"]);
    });
}

/// Starts `quorate-agent plug` with one interface in br0, as the first process of a pid namespace, so that everything
/// ends with it.
fn plug(address: &str) -> Child {
    let end = serde_json::json!({
        "host": "q1", "alias": "quorate c1-1 br0 /run/one", "bridge": "br0", "address": address, "prefix": 24,
        "gateway": null, "hardware": [2, 0, 0, 0, 0, 9], "group": 7,
    });
    let netns = std::env::temp_dir().join(format!("quorate-netns-{}", std::process::id()));
    let plan = serde_json::json!({"netns": netns, "ends": [end], "patience_ms": 1_000}).to_string();
    let mut plug = Command::new("unshare");
    plug.args(["--mount", "--pid", "--fork", "--kill-child", env!("CARGO_BIN_EXE_quorate-agent"), "plug", &plan]);
    plug.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("unshare runs")
}

/// Whether the interface that [`plug`] makes is a port of br0.
fn is_plugged_in() -> bool {
    let port = Command::new("ip").args(["-o", "link", "show", "q1", "master", "br0", "up"]).output();
    !port.expect("ip runs").stdout.is_empty()
}

/// Its error message, if it failed.
fn outcome(plug: Child) -> Result<(), String> {
    let ended = plug.wait_with_output().expect("it ends");
    let _ = std::fs::remove_file(std::env::temp_dir().join(format!("quorate-netns-{}", std::process::id())));
    if ended.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&ended.stderr).trim().to_owned()) }
}

#[test]
fn who_has_an_address_is_heard_even_where_the_port_does_not_forward_at_first() {
    apart(
        "link add br0 address 02:00:00:00:00:01 type bridge stp_state 1 forward_delay 200
        link set br0 up
        addr add 10.1.0.5/24 dev br0",
        || {
            let said = outcome(plug("10.1.0.5")).expect_err("it is in use");
            assert!(said.contains("10.1.0.5 is in use: 02:00:00:00:00:01 answers for it"), "{said}");
            // The kernel removes the interface some time after its namespace.
            let until = Instant::now() + Duration::from_secs(30);
            while ip("link show q1") {
                assert!(Instant::now() < until, "something of it is left");
            }
        },
    );
}

#[test]
fn another_copy_of_the_container_is_heard_though_it_has_the_same_hardware_address() {
    apart(
        "link add br0 address 02:00:00:00:00:09 type bridge
        link set br0 up
        addr add 10.1.0.5/24 dev br0",
        || {
            let said = outcome(plug("10.1.0.5")).expect_err("it is in use");
            assert!(said.contains("another copy of this container still answers for 10.1.0.5"), "{said}");
        },
    );
}

#[test]
fn the_guard_takes_off_what_is_marked_and_nothing_else() {
    apart(
        "link add ours group 1073741825 type veth peer name a
        link add others group 1073741826 type veth peer name b",
        || {
            for _ in 0..2 {
                guard::network::remove(1_073_741_825).expect("removed, or nothing there");
                let there = |link: &str| ip(&format!("link show {link}"));
                assert_eq!(["ours", "a", "others", "b"].map(there), [false, false, true, true]);
            }
        },
    );
}

#[test]
fn an_address_that_is_let_go_of_at_once_is_taken() {
    apart(
        "link add br0 type bridge
        link set br0 up
        addr add 10.1.0.5/24 dev br0",
        || {
            let mut plug = plug("10.1.0.5");
            while !is_plugged_in() {
                assert!(plug.try_wait().expect("a child").is_none(), "it ended before it was plugged in");
            }
            assert!(ip("addr del 10.1.0.5/24 dev br0"));
            assert_eq!(outcome(plug), Ok(()));
        },
    );
}

fn hardware(link: &str) -> String {
    let shown = Command::new("ip").args(["-o", "link", "show", link]).output().expect("ip runs");
    let shown = String::from_utf8(shown.stdout).expect("text");
    shown.split("link/ether ").nth(1).and_then(|rest| rest.split(' ').next()).expect("an address").to_owned()
}

/// Neighbours know the node by the address of its bridge. The kernel takes it from the lowest port unless somebody
/// sets one.
#[test]
fn a_bridge_keeps_its_hardware_address_when_a_container_is_plugged_in() {
    let test = || {
        let before = hardware("br0");
        // The address is in use, so the program tries again for a second.
        let mut plug = plug("10.1.0.5");
        while !is_plugged_in() {
            assert!(plug.try_wait().expect("a child").is_none(), "it ended before it was plugged in");
        }
        assert!(hardware("q1").starts_with("fe:"), "{}", hardware("q1"));
        assert_eq!(hardware("br0"), before, "with the container");
        outcome(plug).expect_err("the address is in use");
        while ip("link show q1") {
            std::thread::yield_now();
        }
        assert_eq!(hardware("br0"), before, "after the container");
    };
    apart(
        "link add up0 address 52:54:00:12:34:56 type veth peer name far
        link add br0 type bridge
        link set up0 master br0
        link set br0 up
        addr add 10.1.0.5/24 dev br0",
        test,
    );
    apart(
        "link add br0 type bridge
        link set br0 up
        addr add 10.1.0.5/24 dev br0",
        test,
    );
}
