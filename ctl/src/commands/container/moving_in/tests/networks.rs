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
        .lists("name servers: 10.0.0.53");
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
