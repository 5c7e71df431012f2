//! Interfaces, addresses and routes, from the product's settings and from the system's own.

use super::*;

const NIC: &str = "eth0: {type: nic, parent: br0, hwaddr: '02:00:00:00:00:01'}";
const DUAL_STACK: &str = "net0: name=eth0,hwaddr=FE:00:00:00:00:01,ip=10.0.0.5/24,gw=10.0.0.1,ip6=fd00::5/64\n\
                          net1: name=eth1,ip=10.0.20.5/24,tag=20";

#[test]
fn interfaces_keep_their_names_and_both_families() {
    assert_eq!(
        check(&[(PCT, DUAL_STACK)]).omits("eth").networks(),
        ["lan 10.0.0.5 fe:00:00:00:00:01 eth0", "six fd00::5 eth0", "dmz 10.0.20.5 eth1"]
    );
    assert_eq!(check(&[(PCT, "net0: name=wan,ip=dhcp")]).networks(), ["lan wan"]);
    assert_eq!(
        check(&[(PCT, "net0: ip=10.9.0.5/24\nnet1: ip=dhcp")]).lists("interface eth0 (it is left out").networks(),
        ["lan eth1"]
    );
    let split = check(&[(PCT, "net0: ip=10.0.20.5/24,gw=10.0.20.1,ip6=fd00::5/64\nnet1: ip=dhcp")]);
    split.lists("interface name: eth0 (network six is on eth2");
    let venet = check(&[(VPS, "IP_ADDRESS=\"10.0.0.5 10.0.0.6\"")]);
    assert_eq!(
        venet.lists("interface name: venet0").lists("through the old host").networks(),
        ["lan 10.0.0.5 eth0", "lan 10.0.0.6 eth0"]
    );
}

#[test]
fn the_default_route_stays() {
    for (text, networks) in [
        ("net0: ip=10.0.0.5/24,gw=10.0.0.1", "lan 10.0.0.5"),
        ("net0: ip=10.0.0.5/24,gw=10.0.0.9", "lan 10.0.0.5 10.0.0.9"),
        ("net0: ip=10.0.0.5/24", "lan 10.0.0.5 none"),
        ("net0: ip6=fd00::5/64,gw6=fe80::1", "six fd00::5 fe80::1"),
        ("net0: ip=10.0.0.5/24\nnet1: ip=10.0.20.5/24,gw=10.0.20.1", "lan 10.0.0.5, dmz 10.0.20.5 10.0.20.1"),
        ("net0: ip=10.0.0.5/24\nnet1: ip=dhcp,tag=20", "lan 10.0.0.5 none, dmz"),
    ] {
        assert_eq!(check(&[(PCT, text)]).omits("route").networks().join(", "), networks);
    }
    check(&[(PCT, "net0: ip=10.0.0.5/24\nnet1: ip=10.9.0.5/24,gw=10.9.0.1")])
        .lists("via 10.9.0.1 on eth1 (it goes via 10.0.0.1 on eth0)");
}

#[test]
fn what_the_network_has_differently_is_listed() {
    check(&[(PCT, "nameserver: 10.0.0.53\nnet0: bridge=vmbr1,ip=10.0.0.5/16,tag=40,mtu=9000,ip6=auto")])
        .lists("VLAN tag 40 (network lan has no VLAN tag)")
        .lists("10.0.0.5/16 (it gets the prefix")
        .lists("MTU 9000")
        .lists("bridge vmbr1")
        .lists("automatic IPv6")
        .lists("DNS servers: 10.0.0.53");
}

#[test]
fn an_interface_without_a_network_gets_the_command_that_adds_one() {
    check(&[(PCT, "net0: bridge=vmbr0,gw=198.51.100.254,gw6=fe80::1,ip=203.0.113.7/32,ip6=2001:db8::7/64")])
        .lists("network add net-203-0-113-7 --bridge vmbr0 --subnet 203.0.113.7/32 --gateway 198.51.100.254`")
        .lists("--subnet 2001:db8::/64 --gateway fe80::1 --pool 2001:db8::7-2001:db8::7`");
    check(&[(PCT, "net0: bridge=$(id),ip=dhcp,tag=7")]).lists("--bridge BRIDGE --vlan 7 --dhcp`");
    let dmz = check(&[(INDEX, &index("", "eth0: {type: nic, parent: br-dmz}"))]);
    assert!(dmz.lists("--bridge br-dmz --dhcp`").networks().is_empty());
}

#[test]
fn options_replace_only_their_address_family() {
    let with = |networks: &[&str]| Outcome::of(&original(&[(PCT, DUAL_STACK)]), networks, &target());
    assert_eq!(with(&["lan"]).spec, with(&[]).spec);
    assert_eq!(with(&["lan", "dmz", "six"]).spec, with(&[]).spec);
    assert_eq!(with(&["lan", "six,interface=eth0"]).spec, with(&[]).spec);
    let moved = with(&["lan=10.0.0.9"]);
    assert_eq!(
        moved.lists("10.0.0.5/24 (--network replaces it)").networks()[..2],
        ["lan 10.0.0.9 fe:00:00:00:00:01 eth0", "six fd00::5 eth0"]
    );
}

#[test]
fn an_address_that_is_set_inside_is_carried_over() {
    let of_image = (INTERFACES, "iface lo inet loopback\nsource interfaces.d/*\n");
    for file in [
        (
            "etc/network/interfaces.d/b",
            "iface eth0 inet static\n address 10.0.0.60/24\n up ip route add 10.5.0.0/16 via 10.0.0.8\n\
             up ip route add default via 10.0.0.7 table 5\n post-up /sbin/route add default gw 10.0.0.9",
        ),
        (
            "etc/network/interfaces.d/a",
            "iface eth0 inet static\n address 10.0.0.60\n netmask 255.255.255.0\n gateway 10.0.0.9\n\
             iface eth0:1 inet static\n address 10.0.0.61/24",
        ),
        (
            "etc/systemd/network/a.network",
            "[Match]\nName=e*\n[Network]\nAddress=10.0.0.60/24\n[Route]\nGateway=10.0.0.8\nDestination=10.5.0.0/16\n\
             [Route]\nGateway=10.0.0.9",
        ),
        (
            "etc/netplan/a.yaml",
            "network:\n ethernets:\n  eth0: {addresses: [10.0.0.60/24], routes: [{to: default, via: 10.0.0.9}]}",
        ),
        (
            "etc/NetworkManager/system-connections/a",
            "[connection]\ntype=ethernet\n[ipv4]\nmethod=manual\naddress1=10.0.0.60/24,10.0.0.9",
        ),
        ("etc/sysconfig/network-scripts/ifcfg-eth0", "IPADDR=\"10.0.0.60\" # web\nPREFIX=24\nGATEWAY=10.0.0.9"),
    ] {
        assert_eq!(
            check(&[of_image, file]).lists(&format!("files: /{}", file.0)).networks(),
            ["lan 10.0.0.60 10.0.0.9"]
        );
        assert_eq!(
            check(&[(INDEX, &index("", NIC)), of_image, file]).omits("route").networks(),
            ["lan 10.0.0.60 02:00:00:00:00:01 10.0.0.9"]
        );
        check(&[(PCT, "net0: ip=10.0.0.5/24"), of_image, file]).lists("10.0.0.60/24 (other settings contradict it");
    }
    check(&[(INDEX, &index("", NIC)), ("etc/conf.d/net", "config_eth0=10.0.0.60/24")])
        .lists("eth0: unknown address")
        .lists("/etc/conf.d/net");
}

#[test]
fn a_client_id_is_carried_over_only_if_it_is_sure() {
    let (leases, settings) = ("var/lib/dhcp/dhclient.eth0.leases", index("", NIC));
    let (dhcp, duid) = ((INTERFACES, "iface eth0 inet dhcp"), (leases, r#"default-duid "\000\001;\"\274";"#));
    let networkd = "etc/systemd/network/a.network";
    for (files, id) in [
        (vec![dhcp, duid], Some("ff:00:00:00:01:00:01:3b:22:bc")),
        (vec![dhcp, (leases, "lease {\n}")], Some("")),
        (vec![dhcp, (leases, "lease {\n  option dhcp-client-identifier ff:0:a;\n}")], Some("ff:00:0a")),
        (vec![dhcp, duid, ("etc/dhcp/dhclient.conf", "send dhcp-client-identifier \"web\";")], Some("77:65:62")),
        (vec![(networkd, "[Network]\nDHCP=ipv4\n[DHCP]\nClientIdentifier=mac")], Some("01:02:00:00:00:00:01")),
        (vec![(networkd, "[Network]\nDHCP=ipv4"), duid], None),
        (vec![dhcp], None),
    ] {
        let outcome = check(&[vec![(INDEX, settings.as_str())], files].concat());
        assert_eq!(outcome.spec.networks[0].client_id, id.unwrap_or_default());
        assert_eq!(outcome.differences.concat().contains("the address may change"), id.is_none());
    }
}

#[test]
fn a_mac_address_that_is_set_inside_is_carried_over() {
    let with = |path: &str, text: &str| check(&[(INDEX, &index("", NIC)), (path, text)]);
    let (networkd, keyfile) = ("etc/systemd/network/a.network", "etc/NetworkManager/system-connections/a");
    let cloned = |value: &str| format!("[connection]\ntype=ethernet\n[ethernet]\ncloned-mac-address={value}");
    for (path, text) in [
        (INTERFACES, "iface eth0 inet dhcp\n hwaddress ether 02:00:00:00:00:AB"),
        (INTERFACES, "iface eth0 inet dhcp\n hwaddress 02:00:00:00:00:ab\niface eth0 inet6 auto"),
        (networkd, "[Link]\nMACAddress=02-00-00-00-00-AB"),
        ("etc/netplan/a.yaml", "network:\n ethernets:\n  eth0:\n   macaddress: 02:00:00:00:00:ab"),
        (keyfile, &cloned("02:00:00:00:00:AB")),
        ("etc/sysconfig/network-scripts/ifcfg-eth0", "MACADDR=\"02:00:00:00:00:AB\""),
    ] {
        assert_eq!(with(path, text).omits("MAC").networks(), ["lan 02:00:00:00:00:ab"], "{text}");
    }
    assert_eq!(with(keyfile, &cloned("preserve")).omits("MAC").networks(), ["lan 02:00:00:00:00:01"]);
    for value in ["stable", "01:00:5e:00:00:01"] {
        assert_eq!(with(keyfile, &cloned(value)).lists("it gets a fixed one").networks(), ["lan 02:00:00:00:00:01"]);
    }
    let matched = "[Match]\nMACAddress=02:00:00:00:00:01\n[Link]\nMACAddress=02:00:00:00:00:ab\n\
                   [Network]\nDHCP=ipv4\n[DHCP]\nClientIdentifier=mac";
    assert_eq!(
        with(networkd, matched).lists("match the old one").networks(),
        ["lan 02:00:00:00:00:ab 01:02:00:00:00:00:ab"]
    );
}

#[test]
fn a_fixed_ipv6_address_of_incus_leaves_ipv4_to_dhcp() {
    for (options, inside, networks) in [
        ("", "", "lan eth0, six fd00::5 eth0"),
        ("", "iface eth0 inet dhcp", "lan eth0, six fd00::5 eth0"),
        ("", "iface eth0 inet6 dhcp", "six fd00::5"),
        (", ipv4.address: none", "", "six fd00::5"),
        (", nictype: routed", "", "six fd00::5"),
        (", ipv4.address: 10.0.0.5", "", "lan 10.0.0.5 eth0, six fd00::5 eth0"),
    ] {
        let settings = index("", &format!("eth0: {{type: nic, parent: br0, ipv6.address: 'fd00::5'{options}}}"));
        assert_eq!(check(&[(INDEX, &settings), (INTERFACES, inside)]).networks().join(", "), networks);
    }
}

#[test]
fn search_domains_are_listed_unless_they_stay() {
    let settings = (PCT, "net0: ip=10.0.0.5/24");
    let with = |file: (&str, &str), domain: &str| {
        let mut target = target();
        target.networks[0].name_servers = vec!["10.0.0.53".into()];
        target.networks[0].search_domain = domain.into();
        Outcome::of(&original(&[settings, file]), &[], &target)
    };
    for text in ["search a.example", "search old.example\ndomain a.example"] {
        let file = ("etc/resolv.conf", text);
        with(file, "").omits("search");
        with(file, "b.example").lists("search domains: a.example (it gets b.example;");
        check(&[settings, file]).lists("those of the node, if any, and otherwise keeps its own");
    }
    for file in [
        (INTERFACES, "iface eth0 inet manual\n dns-search a.example"),
        ("etc/NetworkManager/system-connections/a", "[connection]\ntype=ethernet\n[ipv4]\ndns-search=a.example;"),
    ] {
        with(file, "").lists("search domains: a.example (it gets none;");
        with(file, "a.example").omits("search");
    }
}

#[test]
fn hooks_that_stop_running_are_important() {
    let of_vzctl = "iface venet0 inet manual\n up ifconfig venet0 up\n up route add default dev venet0\n";
    let venet = |text: &str| check(&[(VPS, "IP_ADDRESS=10.0.0.5"), (INTERFACES, text)]);
    venet(of_vzctl).omits("hooks");
    let lines = venet(&format!("{of_vzctl} pre-up nft -f /etc/rules")).differences;
    let place = |start: &str| lines.iter().position(|line| line.starts_with(start)).expect("it is listed");
    assert!(place("hooks of venet0: pre-up nft -f /etc/rules (they no longer run") < place("cores"));
    let inside = "iface eth0 inet dhcp\n up a\niface eth1 inet manual\n up b\niface eth1:1 inet manual\n down c";
    check(&[(PCT, "net0: ip=dhcp\nnet1: ip=10.9.0.5/24"), (INTERFACES, inside)])
        .lists("hooks of eth1: up b, down c (")
        .omits("hooks of eth0");
}

#[test]
fn a_line_of_hosts_with_a_former_address_is_listed() {
    let files = [(PCT, DUAL_STACK), ("etc/hosts", "10.0.0.5\tweb.example web\n10.0.0.50 db\nfd00:0::5 web6\n")];
    check(&files).omits("/etc/hosts");
    let with = |network: &str| Outcome::of(&original(&files), &[network], &target());
    with("lan=10.0.0.9").lists("/etc/hosts: 10.0.0.5 web.example web (").omits("web6");
    with("six=fd00::9").lists("/etc/hosts: fd00:0::5 web6 (").omits("web.example");
}

#[test]
fn no_network_leaves_all_interfaces_out() {
    let inside = (INTERFACES, "iface eth0 inet static\n address 10.0.0.5/24\n pre-up nft -f /etc/rules");
    for (settings, interfaces) in [(DUAL_STACK, "interface: eth0; interface: eth1"), ("", "interface: eth0")] {
        let mut original = original(&[(PCT, settings), inside, ("etc/hosts", "10.0.0.5 web")]);
        original.disconnect();
        let outcome = Outcome::of(&original, &[], &target());
        outcome.lists(&format!("{interfaces} (--no-network")).lists("hooks of eth0").lists("/etc/hosts");
        assert!(outcome.omits("network add").omits("interfaces: unknown").networks().is_empty());
    }
}
