//! Published ports of a node and the rules in members of services, used through the kernel itself. The test is the node
//! or the member, in a network namespace of its own; containers and neighbours have others. Needs root, iproute2 and
//! nft, and reports what is missing.

#[path = "../../tests/src/processes/not_run.rs"]
mod not_run;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use cluster::agent::{Endpoint, Interface, WantedAddress, WantedMember, WantedService, WatchedNetwork};
use cluster::{
    Address, Affinity, ContainerId, Epoch, Forwarding, HardwareAddress, Name, NameService, NodePort, PortForward,
    PortRule, Protocol, RuleMode, ServiceId,
};
use nodeagent::network::balance::member::Member;
use nodeagent::network::{Firewall, forwards};
use rustix::thread::UnshareFlags;

/// Time to answer. A kernel whose firewall checks bridged packets loses the first one to an unknown neighbour.
const PATIENCE: Duration = Duration::from_secs(5);

fn ip(line: &str) {
    let status = Command::new("ip").args(line.split(' ')).stdin(Stdio::null()).status();
    assert!(status.expect("ip runs").success(), "ip {line}");
}

/// A machine with its own network: a thread that runs closures, and ends with this value.
struct Machine(Sender<Box<dyn FnOnce() + Send>>);

impl Machine {
    /// Connects a new machine to a bridge of the calling thread.
    fn plugged_in(bridge: &str, name: &str, addresses: &'static [&str], gateway: &'static str) -> Machine {
        let (orders, carried_out) = channel::<Box<dyn FnOnce() + Send>>();
        let (born, birth) = channel();
        std::thread::spawn(move || {
            // SAFETY: no other thread shares what this one leaves, and no open file depends on its network.
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.expect("a network namespace");
            born.send(rustix::thread::gettid()).expect("somebody waits");
            carried_out.into_iter().for_each(|order| order());
        });
        let thread = birth.recv().expect("it is born").as_raw_nonzero();
        let netns = format!("/proc/{}/task/{thread}/ns/net", std::process::id());
        ip(&format!("link add {name} type veth peer name eth0 netns {netns}"));
        ip(&format!("link set {name} master {bridge} up"));
        let machine = Machine(orders);
        machine.does(move || {
            ip("link set lo up");
            ip("link set eth0 up");
            addresses.iter().for_each(|address| ip(&format!("addr add {address} dev eth0")));
            ip(&format!("route add default via {gateway}"));
        });
        machine
    }

    fn does<T: Send + 'static>(&self, operation: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, outcome) = channel();
        self.0.send(Box::new(move || drop(done.send(operation())))).expect("the machine is there");
        outcome.recv().expect("it does not panic")
    }

    /// Answers every connection with the address that it came from.
    fn serves(&self, port: u16) {
        let listener = self.does(move || TcpListener::bind(("::", port)).expect("a free port"));
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let peer = client.peer_addr().map(|it| it.ip().to_canonical().to_string()).unwrap_or_default();
                let _ = client.write_all(peer.as_bytes());
            }
        });
    }
}

/// Connects to a machine and returns the address that it saw. `None` if nothing answers.
fn ask(at: &'static str) -> Option<String> {
    let at: SocketAddr = at.parse().expect("an address");
    let mut stream = TcpStream::connect_timeout(&at, PATIENCE).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    let mut said = String::new();
    stream.read_to_string(&mut said).ok()?;
    Some(said)
}

/// The same by UDP.
fn ask_by_udp(at: &'static str) -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a port");
    socket.set_read_timeout(Some(Duration::from_millis(500))).expect("a time");
    socket.send_to(b"?", at).ok()?;
    let mut said = [0; 64];
    let (length, _) = socket.recv_from(&mut said).ok()?;
    Some(String::from_utf8_lossy(&said[..length]).into_owned())
}

fn interface(address: &str, prefix: u8, gateway: &str) -> Interface {
    let read = |text: &str| Address(text.parse().expect("an address"));
    Interface {
        network: Name::new("lan").expect("a name"),
        bridge: "br0".into(),
        address: read(address),
        prefix,
        gateway: Some(read(gateway)),
        hardware: HardwareAddress([2, 0, 0, 0, 0, 9]),
        names: NameService::default(),
        strict: false,
        vlan: 0,
        options: Default::default(),
        routing: Default::default(),
    }
}

fn forward(port: u16, protocol: Protocol, to: u16) -> PortForward {
    PortForward { from: NodePort { port, protocol }, to }
}

/// Runs `test` as a node with a bridge for containers and an interface for other machines.
fn as_node(test: fn()) {
    if !rustix::process::geteuid().is_root() || Command::new("nft").arg("--version").output().is_err() {
        not_run::not_run("", "only root makes network namespaces, and only nft makes forwards");
        return;
    }
    let node = move || {
        // SAFETY: no other thread shares what this one leaves, and no open file depends on its network.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }.expect("a network namespace");
        for line in [
            "link set lo up",
            "link add br0 type bridge",
            "link set br0 up",
            "addr add 10.1.0.5/24 dev br0",
            "addr add fd01::5/64 dev br0 nodad",
            "link add wire type bridge",
            "link set wire up",
            "addr add 10.2.0.5/24 dev wire",
        ] {
            ip(line);
        }
        test();
    };
    std::thread::spawn(node).join().expect("the test does not panic");
}

fn forwards_packets() {
    fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("written");
    fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1").expect("written");
}

#[test]
fn whoever_reaches_the_node_reaches_the_container_and_hears_its_answer() {
    as_node(|| {
        forwards_packets();
        let run_dir = tempfile::tempdir().expect("temporary folder");
        // The container's gateway is another machine, which does not even exist.
        let web = Machine::plugged_in("br0", "web", &["10.1.0.9/24", "fd01::9/64 nodad"], "10.1.0.1");
        let neighbour = Machine::plugged_in("br0", "near", &["10.1.0.7/24", "fd01::7/64 nodad"], "10.1.0.1");
        let far = Machine::plugged_in("wire", "far", &["10.2.0.7/24"], "10.2.0.5");
        web.serves(80);
        let dns = web.does(|| UdpSocket::bind("0.0.0.0:53").expect("a free port"));
        std::thread::spawn(move || {
            while let Ok((_, peer)) = dns.recv_from(&mut [0; 8]) {
                let _ = dns.send_to(peer.ip().to_string().as_bytes(), peer);
            }
        });
        let ports = [forward(8_080, Protocol::Tcp, 80), forward(5_353, Protocol::Udp, 53)];
        let interfaces = [interface("10.1.0.9", 24, "10.1.0.1"), interface("fd01::9", 64, "fd01::1")];
        assert_eq!(ask("10.1.0.5:8080"), None);
        forwards::open(run_dir.path(), "c1-1", &ports, &interfaces).expect("opened");

        let node = Some("10.1.0.5".to_owned());
        assert_eq!([ask("10.1.0.5:8080"), ask("10.2.0.5:8080")], [node.clone(), node.clone()], "the node itself");
        assert_eq!(far.does(|| ask("10.2.0.5:8080")), node, "from another network");
        assert_eq!(far.does(|| ask("10.1.0.5:8080")), node, "at its other address");
        assert_eq!(neighbour.does(|| ask("10.1.0.5:8080")), node, "from the container's own subnet");
        assert_eq!(neighbour.does(|| ask("[fd01::5]:8080")).as_deref(), Some("fd01::5"));
        assert_eq!(far.does(|| ask_by_udp("10.2.0.5:5353")), node);
        assert_eq!(far.does(|| ask("10.2.0.5:80")), None, "no other port leads there");

        forwards::close(run_dir.path(), "c1-1");
        assert_eq!([ask("10.1.0.5:8080"), far.does(|| ask("10.2.0.5:8080"))], [None, None]);
    });
}

#[test]
fn a_container_whose_gateway_the_node_is_sees_who_asks() {
    as_node(|| {
        forwards_packets();
        let run_dir = tempfile::tempdir().expect("temporary folder");
        let web = Machine::plugged_in("br0", "web", &["10.1.0.9/24"], "10.1.0.5");
        let neighbour = Machine::plugged_in("br0", "near", &["10.1.0.7/24"], "10.1.0.5");
        let far = Machine::plugged_in("wire", "far", &["10.2.0.7/24"], "10.2.0.5");
        web.serves(80);
        let (ports, interfaces) = ([forward(80, Protocol::Tcp, 80)], [interface("10.1.0.9", 24, "10.1.0.5")]);
        forwards::open(run_dir.path(), "c1-1", &ports, &interfaces).expect("opened");
        assert_eq!(far.does(|| ask("10.2.0.5:80")).as_deref(), Some("10.2.0.7"));
        assert_eq!(
            neighbour.does(|| ask("10.1.0.5:80")).as_deref(),
            Some("10.1.0.5"),
            "or it would be answered past us"
        );
    });
}

/// If the kernel remembers a sender of datagrams, it sends all later ones to the same place.
#[test]
fn who_sent_datagrams_before_is_heard_by_whoever_has_the_port_now() {
    as_node(|| {
        forwards_packets();
        let remembers = "add table inet fw; add chain inet fw in { type filter hook prerouting priority 0; }; \
                         add rule inet fw in ct state established accept";
        assert!(Command::new("nft").arg(remembers).status().expect("nft runs").success());
        let run_dir = tempfile::tempdir().expect("temporary folder");
        let named = |name: &'static str, address: &'static [&'static str]| {
            let machine = Machine::plugged_in("br0", name, address, "10.1.0.5");
            let socket = machine.does(|| UdpSocket::bind("0.0.0.0:53").expect("a free port"));
            std::thread::spawn(move || {
                while let Ok((_, peer)) = socket.recv_from(&mut [0; 8]) {
                    let _ = socket.send_to(name.as_bytes(), peer);
                }
            });
            machine
        };
        let (_one, _two) = (named("one", &["10.1.0.8/24"]), named("two", &["10.1.0.9/24"]));
        let far = Machine::plugged_in("wire", "far", &["10.2.0.7/24"], "10.2.0.5");
        let socket = far.does(|| UdpSocket::bind("0.0.0.0:0").expect("a port"));
        socket.set_read_timeout(Some(Duration::from_millis(500))).expect("a time");
        let ask = || {
            // An unknown neighbour may cost the first datagram.
            (0..2).find_map(|_| {
                let _ = socket.send_to(b"?", "10.2.0.5:53");
                let mut said = [0; 8];
                socket
                    .recv_from(&mut said)
                    .ok()
                    .map(|(length, _)| String::from_utf8_lossy(&said[..length]).into_owned())
            })
        };
        assert_eq!(ask(), None);
        let ports = [forward(53, Protocol::Udp, 53)];
        for (leaf, name, address) in [("c1-1", "one", "10.1.0.8"), ("c2-1", "two", "10.1.0.9")] {
            forwards::open(run_dir.path(), leaf, &ports, &[interface(address, 24, "10.1.0.5")]).expect("opened");
            assert_eq!(ask().as_deref(), Some(name));
            forwards::close(run_dir.path(), leaf);
            assert_eq!(ask(), None, "it is closed");
        }
    });
}

#[test]
fn what_was_left_behind_is_swept_and_misleads_nobody_before() {
    as_node(|| {
        forwards_packets();
        let run_dir = tempfile::tempdir().expect("temporary folder");
        let _gone = Machine::plugged_in("br0", "old", &["10.1.0.8/24"], "10.1.0.5");
        let web = Machine::plugged_in("br0", "web", &["10.1.0.9/24"], "10.1.0.5");
        web.serves(80);
        let ports = [forward(80, Protocol::Tcp, 80)];
        for (leaf, address) in [("c1-1", "10.1.0.8"), ("c2-1", "10.1.0.9")] {
            forwards::open(run_dir.path(), leaf, &ports, &[interface(address, 24, "10.1.0.5")]).expect("opened");
        }
        assert!(ask("10.1.0.5:80").is_some(), "the newest holds");
        let rules = || {
            let listed = Command::new("nft").args(["list", "ruleset"]).output().expect("nft runs");
            let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
            ["c1-1", "c2-1"].map(|leaf| listed.matches(leaf).count())
        };
        assert_eq!(rules(), [3, 3]);
        // Another agent on this machine has rules of its own.
        forwards::sweep(Path::new("/run/another"), &BTreeSet::new());
        assert_eq!(rules(), [3, 3]);
        forwards::sweep(run_dir.path(), &BTreeSet::from(["c2-1".to_owned()]));
        assert_eq!(rules(), [0, 3]);
        assert!(ask("10.1.0.5:80").is_some());

        forwards::reconcile(run_dir.path());
        assert_eq!(rules(), [0, 3], "nothing is missing");
        let flush = || assert!(Command::new("nft").args(["flush", "ruleset"]).status().expect("nft runs").success());
        flush();
        forwards::reconcile(run_dir.path());
        assert_eq!(rules(), [0, 3], "a firewall was loaded anew");
        assert!(ask("10.1.0.5:80").is_some());
        // A start must notice that the rules of other containers are gone, too.
        flush();
        let other = [forward(81, Protocol::Tcp, 80)];
        forwards::open(run_dir.path(), "c1-2", &other, &[interface("10.1.0.8", 24, "10.1.0.5")]).expect("opened");
        assert!(ask("10.1.0.5:80").is_some());
    });
}

fn nft(line: &str) -> String {
    let ended = Command::new("nft").args(line.split(' ')).output().expect("nft runs");
    assert!(ended.status.success(), "nft {line}: {}", String::from_utf8_lossy(&ended.stderr));
    String::from_utf8_lossy(&ended.stdout).into_owned()
}

/// Saves the firewall as administrators do. The result loads it again.
fn saved_firewall() -> impl Fn() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, format!("flush ruleset\n{}", nft("list ruleset"))).expect("written");
    move || drop(nft(&format!("--file {}", file.path().display())))
}

#[test]
fn old_port_rules_that_come_back_with_a_saved_firewall_are_replaced() {
    as_node(|| {
        forwards_packets();
        let run_dir = tempfile::tempdir().expect("temporary folder");
        let web = Machine::plugged_in("br0", "web", &["10.1.0.9/24"], "10.1.0.5");
        web.serves(80);
        let open = |leaf, port| {
            let (ports, interfaces) = ([forward(port, Protocol::Tcp, 80)], [interface("10.1.0.9", 24, "10.1.0.5")]);
            forwards::open(run_dir.path(), leaf, &ports, &interfaces).expect("opened");
        };
        let answers = || ["10.1.0.5:81", "10.1.0.5:82", "10.1.0.5:83"].map(|at| ask(at).is_some());
        open("c1-1", 81);
        let load = saved_firewall();
        forwards::close(run_dir.path(), "c1-1");
        open("c2-1", 82);
        load();
        assert_eq!(answers(), [true, false, false]);
        forwards::reconcile(run_dir.path());
        assert_eq!(answers(), [false, true, false]);
        let mended = nft("--handle list ruleset");
        forwards::reconcile(run_dir.path());
        assert_eq!(nft("--handle list ruleset"), mended, "rules that are right stay");

        load();
        open("c3-1", 83);
        assert_eq!(answers(), [false, true, true], "a start notices it too");
        ["c2-1", "c3-1"].iter().for_each(|leaf| forwards::close(run_dir.path(), leaf));
        load();
        forwards::reconcile(run_dir.path());
        assert_eq!(answers(), [false; 3], "no port is published any more");
    });
}

/// Makes this thread's network that of a member with the address `own`. The result makes it follow a service that has
/// `address` and one UDP port.
fn member_of(address: &str, own: &str) -> impl FnMut(u16) {
    let read = |text: &str| Address(text.parse().expect("an address"));
    let (hardware, netns) = (HardwareAddress([2, 0, 0, 0, 0, 9]), fs::File::open("/proc/thread-self/ns/net"));
    let mut member = Member::enter(&netns.expect("a namespace").into()).expect("entered");
    let endpoints = vec![Endpoint { address: read(own), hardware }];
    let wanted = WantedMember { container: ContainerId(1), epoch: Epoch(1), endpoints };
    let address = WantedAddress {
        address: read(address),
        prefix: 24,
        gateway: None,
        bridge: "br0".into(),
        hardware,
        term: None,
        claimed: true,
    };
    move |port| {
        let (protocol, mode, affinity) = (Protocol::Udp, RuleMode::Spread, Affinity::Connection);
        let service = WantedService {
            id: ServiceId(1),
            name: Name::new("echo").expect("a name"),
            rules: vec![PortRule { protocol, first: port, last: port, mode, affinity }],
            addresses: vec![address.clone()],
            directing: None,
            members: Vec::new(),
            passing: None,
            settled: true,
        };
        member.follow(&service, &wanted).expect("followed");
    }
}

#[test]
fn a_member_that_asks_its_own_service_is_answered_from_the_service() {
    as_node(|| {
        for (address, own, any) in [("10.1.0.80", "10.1.0.5", "0.0.0.0"), ("fd01::80", "fd01::5", "::")] {
            let mut follow = member_of(address, own);
            for (port, listens_at) in [(53, any), (54, own)] {
                follow(port);
                let [server, client] = [(listens_at, port), (any, 0)].map(|at| {
                    let socket = UdpSocket::bind(at).expect("a free port");
                    socket.set_read_timeout(Some(PATIENCE)).expect("a time");
                    socket
                });
                let service = SocketAddr::new(address.parse().expect("an address"), port);
                client.send_to(b"?", service).expect("sent");
                server.send_to(b"!", server.recv_from(&mut [0; 8]).expect("a question").1).expect("sent");
                assert_eq!(client.recv_from(&mut [0; 8]).expect("an answer").1, service);
            }
        }
    });
}

#[test]
fn old_rules_of_a_member_that_come_back_with_a_saved_firewall_are_replaced() {
    as_node(|| {
        let mut follow = member_of("10.1.0.80", "10.1.0.5");
        follow(53);
        let load = saved_firewall();
        follow(54);
        let (wanted, with_handles) = (nft("list ruleset"), nft("--handle list ruleset"));
        follow(54);
        assert_eq!(nft("--handle list ruleset"), with_handles, "rules that are right stay");
        let flush = || drop(nft("flush table ip quorate_s1_0"));
        for change in [&load as &dyn Fn(), &flush] {
            change();
            assert_ne!(nft("list ruleset"), wanted);
            follow(54);
            assert_eq!(nft("list ruleset"), wanted);
        }
    });
}

#[test]
fn a_node_says_why_its_ports_lead_nowhere() {
    as_node(|| {
        let lan = |subnet: &str, bridge: Option<&str>| WatchedNetwork {
            name: Name::new("lan").expect("a name"),
            subnet: subnet.parse().expect("a subnet"),
            mtu: None,
            bridge: bridge.map(Into::into),
            vlan: 0,
        };
        let networks = [lan("10.1.0.0/24", Some("br0")), lan("fd01::/64", None)];
        let Forwarding { v4, v6 } = forwards::found(&networks, &Firewall::default());
        assert!(v4.contains("forwards no packets") && v4.contains("net.ipv4.ip_forward=1"), "{v4}");
        assert_eq!(&*v6, "", "no container has such an address");
        let of_v6 = forwards::found(&[lan("fd01::/64", Some("br0"))], &Firewall::default()).v6;
        assert!(of_v6.contains("accept_ra=2") && !v4.contains("accept_ra"), "{of_v6}");
        // Forwarding is a setting of the interface where a packet arrives.
        fs::write("/proc/sys/net/ipv4/conf/br0/forwarding", "1").expect("written");
        let Forwarding { v4, .. } = forwards::found(&networks, &Firewall::default());
        assert!(v4.contains("that arrive at wire"), "{v4}");
        fs::write("/proc/sys/net/ipv4/conf/wire/forwarding", "1").expect("written");
        assert_eq!(forwards::found(&networks, &Firewall::default()), Forwarding::default());

        drops_are_told_with_the_command_that_ends_them(&networks[..1]);

        let run_dir = tempfile::tempdir().expect("temporary folder");
        let _other = TcpListener::bind("10.2.0.5:7440").expect("a free port");
        let ports = [forward(7_440, Protocol::Tcp, 80)];
        let said = forwards::open(run_dir.path(), "c1-1", &ports, &[interface("10.1.0.9", 24, "10.1.0.1")]);
        let why = "a program of this node listens at port 7440/tcp of 10.2.0.5; publish another one";
        assert_eq!(said.expect_err("the port is taken").to_string(), why);
        // A program that listens only at loopback loses nothing.
        let _own = UdpSocket::bind("127.0.0.53:53").expect("a free port");
        let ports = [forward(53, Protocol::Udp, 53)];
        forwards::open(run_dir.path(), "c2-1", &ports, &[interface("10.1.0.9", 24, "10.1.0.1")]).expect("opened");
    });
}

/// Sets the policy that Docker and ufw set, then runs the command that the node advises.
fn drops_are_told_with_the_command_that_ends_them(networks: &[WatchedNetwork]) {
    let run = |line: &str| Command::new("sh").args(["-c", line]).status().is_ok_and(|status| status.success());
    if !run("iptables -P FORWARD DROP") {
        return not_run::not_run("", "there is no iptables");
    }
    let found = || {
        let mut firewall = Firewall::default();
        firewall.refresh();
        forwards::found(networks, &firewall).v4
    };
    let ports = found();
    assert!(ports.contains("its firewall drops packets to containers on br0"), "{ports}");
    assert!(run(ports.split('`').nth(1).expect("a command")), "{ports}");
    assert_eq!(found(), Default::default());
    assert!(run("iptables -P FORWARD ACCEPT && iptables -F FORWARD"));
}
