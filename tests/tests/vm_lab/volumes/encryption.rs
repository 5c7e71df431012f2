//! An existing storage becomes encrypted, moves to another link and goes back, while two containers write. The lab plays
//! a third machine on the LAN, which reads every frame.

use std::net::{IpAddr, TcpStream};

use tests::vm_lab::capture::Capture;
use tests::vm_lab::{hold, shell};

use super::*;

const WRITERS: [&str; 2] = ["one", "two"];
/// The lab's scripts cross its networks too, so they have the machine compute this.
const MARKER: &str = "marker-42-marker";
const WRITE_MARKERS: &str = "yes marker-$((6 * 7))-marker | dd bs=64K iflag=fullblock conv=fsync status=none";
/// The lab's own IPv6 address on the network of the mirrors.
const ROUTER: &str = "fd99::fe";

#[test]
#[ignore = "tests/group mirror-encryption"]
fn mirror_is_encrypted_and_moved_without_a_restart() {
    with_lab(&Options { storages: Storages::Mirror, has_plain_mirrors: true, ..Options::relaxed() }, |lab| {
        for (name, node) in WRITERS.into_iter().zip(NODES) {
            lab.run_records(name, OWN, &format!("--preferred-owner {node} -- /bin/records {name} /data 10"));
        }
        lab.run_records("stopped", OWN, "-- /bin/busybox sleep 1d");
        lab.await_whole();
        lab.ctl("container stop stopped --wait");
        assert_ne!(markers_seen(lab), 0, "the capture must find them in plain text");

        let steps: &[Story] = stories![
            tunnel_that_does_not_work_is_refused,
            volumes_switch_one_at_a_time,
            restart_of_an_agent_breaks_no_link,
            third_machine_reaches_no_port_inside,
            nothing_leaks_without_the_rules_or_the_interface,
            tunnel_moves_to_another_link,
        ];
        for (name, step) in steps {
            let began = Instant::now();
            step(lab);
            lab.await_whole();
            assert_eq!(WRITERS.map(|writer| lab.records.more(writer, 1).epoch), [1, 1], "after {name}");
            println!("{name}: passed in {:.0?}", began.elapsed());
        }
        cold_start_behind_a_new_firewall_has_a_way_back(lab);
        WRITERS.iter().for_each(|name| assert_eq!(lab.faults_of_volume(name), NO_FAULTS));
    });
}

/// Writes 2 MiB of markers to a volume, and returns the number of frames that showed them.
fn markers_seen(lab: &VmLab) -> u64 {
    let capture = Capture::search_for(MARKER);
    lab.node(lab.node_of("one")).run(&format!("{WRITE_MARKERS} count=32 of={}/markers", lab.data_of("one")));
    within(PATIENCE, "the capture has the writes", || (capture.bytes() > 2 << 20).then_some(()));
    capture.frames_with_text()
}

/// Makes a node drop the arriving packets that match.
fn block(lab: &VmLab, node: &str, matches: &str) {
    lab.node(node)
        .run(&format!("nft 'table inet lab {{ chain in {{ type filter hook input priority 0; {matches} drop; }}; }}'"));
}

fn unblock(lab: &VmLab, node: &str) {
    lab.node(node).run("nft delete table inet lab");
}

fn set(lab: &VmLab, options: &str) -> Result<String, String> {
    lab.try_ctl(&format!("storage set {OWN} {options}"))
}

fn breaks(lab: &VmLab) -> usize {
    lab.events("mirror-degraded").len()
}

fn tunnel_that_does_not_work_is_refused(lab: &VmLab) {
    for (matches, words) in [
        ("udp dport 7443", "no answer from UDP port 7443 of node-2 at 10.9.2.3"),
        ("iifname quorate-mirror", "not TCP port 23999 inside"),
        ("udp dport 7443 meta length > 1400", "not with packets of full size"),
    ] {
        block(lab, "node-2", matches);
        assert_says(&set(lab, "--encrypt on").expect_err("it is refused"), words);
        unblock(lab, "node-2");
    }
    assert_says(&lab.ctl(&format!("storage show {OWN}")), "its traffic is unencrypted");
    assert_eq!((lab.events("storage-changed").len(), breaks(lab)), (0, 0));
    await_no_tunnel(lab);
}

fn await_no_tunnel(lab: &VmLab) {
    let script = "{ ip link; nft list tables; ip -6 rule; ip -6 route show table all; } | grep -E 'quorate-mirror|7443|^701' || true";
    within(PATIENCE, "the tunnel is gone", || {
        NODES.iter().all(|node| lab.node(node).run(script).is_empty()).then_some(())
    });
}

fn volumes_switch_one_at_a_time(lab: &VmLab) {
    // Some sites turn IPv6 off for all interfaces.
    lab.node("node-2").run("sysctl -w net.ipv6.conf.all.disable_ipv6=1; dmesg -c");
    lab.node("node-1").run("dmesg -c");
    set(lab, "--encrypt on").expect("it works");
    for node in NODES {
        let log = lab.node(node).run("dmesg; sysctl -w net.ipv6.conf.all.disable_ipv6=0");
        assert!(!log.contains("susp( 0 -> 1 )"), "writes were frozen: {log}");
    }

    let events = lab.json("events --kind mirror-degraded --kind mirror-whole")["events"].take();
    let kinds: Vec<&str> = events.as_array().expect("a list").iter().filter_map(|it| it["kind"].as_str()).collect();
    assert!(kinds.ends_with(&["mirror-degraded", "mirror-whole"].repeat(3)), "{kinds:?}");
    assert_eq!((lab.events("mirror-switched").len(), breaks(lab)), (3, 3));
    assert_says(&lab.ctl(&format!("storage show {OWN}")), "its traffic is encrypted");
    assert_eq!(markers_seen(lab), 0);
    set(lab, "--encrypt on").expect("a repetition changes nothing");
    assert_eq!(breaks(lab), 3);
}

fn restart_of_an_agent_breaks_no_link(lab: &VmLab) {
    let before = breaks(lab);
    NODES.iter().for_each(|node| lab.restart_agent(node));
    hold(10);
    assert_eq!(breaks(lab), before);
}

fn third_machine_reaches_no_port_inside(lab: &VmLab) {
    let (node, inside) = (lab.node("node-1"), lab.tunnel_address("node-1"));
    node.run(&format!(
        "ip address add fd99::2/64 dev eth2 nodad; ip address add fe80::2/64 dev eth2 nodad
        ip -6 route add default via {ROUTER}
        busybox nc -ll -p 23000 -e /bin/true >/dev/null 2>&1 &"
    ));
    shell(lab.folder(), &format!("ip address add {ROUTER}/64 dev br2 nodad; ip route add {inside} via fd99::2"), &[]);
    let answers = |address: &str, port: u16| {
        let address: IpAddr = address.parse().expect("an address");
        TcpStream::connect_timeout(&(address, port).into(), Duration::from_secs(3)).is_ok()
    };
    within(PATIENCE, "the node answers on the LAN", || answers("fd99::2", 23_000).then_some(()));
    assert!(answers_link_local(lab, "fd99::2") && !answers(&inside, 23_000));
    // The agent restores each guard within a second, so it is removed again and again.
    for removal in ["nft flush ruleset", "ip -6 rule delete priority 701 || ip -6 rule delete priority 700"] {
        node.run(&format!(
            "(while [ ! -e /run/enough ]; do {removal} || true; done; rm /run/enough) >/dev/null 2>&1 &"
        ));
        // Linux routes to a link-local address in another way.
        let has_answered = answers(&inside, 23_000) || answers_link_local(lab, &inside);
        node.run("touch /run/enough; while [ -e /run/enough ]; do sleep 0.1; done");
        assert!(!has_answered, "after {removal}");
        node.run(
            "until [ $(ip -6 rule | grep -c '^70[01]:') = 4 ] && nft list table ip6 quorate-mirror; do sleep 0.2; done 2>&1",
        );
    }

    // DRBD listens only while it is not connected.
    lab.await_whole();
    lab.node("node-2").cut(&[Network::Storage]);
    let port = tests::processes::number(&lab.container("two")["mirror"]["port"]) as u16;
    let listening = node.run(&format!("until ss -Hltn sport = {port} | grep .; do sleep 0.1; done"));
    assert_says(&listening, &format!("[{inside}]:{port}"));
    assert!(!answers(&inside, port) && !answers("10.9.2.2", port));
    await_alarm(lab, "open UDP port 7443");
    lab.node("node-2").heal(&[Network::Storage]);
}

/// Whether the listener of node-1 answers the lab's link-local address.
fn answers_link_local(lab: &VmLab, address: &str) -> bool {
    let script = format!(
        "ip address replace fe80::fe/64 dev br2 nodad
        ip route replace {address} via fe80::2 dev br2 src fe80::fe
        timeout 3 bash -c ': </dev/tcp/{address}/23000' && touch answered
        ip route replace {address} via fe80::2 dev br2"
    );
    shell(lab.folder(), &script, &[]);
    std::fs::remove_file(lab.folder().join("answered")).is_ok()
}

/// The node has a default route, on which its packets could leave.
fn nothing_leaks_without_the_rules_or_the_interface(lab: &VmLab) {
    let (node, capture) = (lab.node("node-1"), Capture::search_for(MARKER));
    let data = lab.data_of("one");
    node.run(&format!(
        "(while [ ! -e /run/enough ]; do {WRITE_MARKERS} count=4 of={data}/markers; done) >/dev/null 2>&1 &"
    ));
    for damage in
        ["nft flush ruleset", "ip link delete quorate-mirror", "nft flush ruleset; ip link delete quorate-mirror"]
    {
        node.run(damage);
        hold(5);
        lab.await_whole();
        node.run("nft list table ip6 quorate-mirror; ip link show quorate-mirror");
    }
    node.run("touch /run/enough");
    assert!(capture.bytes() > 2 << 20);
    assert_eq!(capture.frames_with_text(), 0);
}

fn tunnel_moves_to_another_link(lab: &VmLab) {
    let before = breaks(lab);
    let inside = format!("{}::/32", lab.tunnel_address("node-1").split(':').take(2).collect::<Vec<_>>().join(":"));
    for subnet in ["10.77.0.0/24", &inside] {
        let refusal = set(lab, &format!("--network {subnet}")).expect_err("it cannot carry the tunnel");
        assert_says(&refusal, "no addresses in a common subnet");
    }
    block(lab, "node-1", "iifname br0 udp dport 7443");
    assert_says(&set(lab, "--network 10.9.1.0/24").expect_err("it is closed"), "UDP port 7443 of node-1 at 10.9.1.2");
    unblock(lab, "node-1");

    set(lab, "--network 10.77.0.0/24,10.9.1.0/24").expect("the second subnet works");
    hold(10);
    lab.node("node-2").cut(&[Network::Storage]);
    assert_eq!(markers_seen(lab), 0);
    hold(5);
    lab.node("node-2").heal(&[Network::Storage]);
    set(lab, "--network none").expect("it goes back");
    hold(10);
    assert_eq!(breaks(lab), before);
}

/// Neither copy is proven after the power cut, so neither can close its pair.
fn cold_start_behind_a_new_firewall_has_a_way_back(lab: &VmLab) {
    set(lab, "--network 10.9.1.0/24").expect("it works");
    NODES.iter().for_each(|node| lab.node(node).power_off());
    lab.boot("node-2");
    lab.await_node("node-2");
    assert_says(&set(lab, "--network 10.9.2.0/24").expect_err("node-1 is off"), "is away");
    set(lab, "--network none").expect("the way back needs not every node");
    block(lab, "node-2", "udp dport 7443");
    lab.boot("node-1");
    await_alarm(lab, "open UDP port 7443");
    set(lab, "--encrypt off").expect("it needs no tunnel");
    WRITERS.iter().for_each(|name| _ = lab.records.first(name, |ack| ack.epoch > 1));
    await_no_tunnel(lab);
}
