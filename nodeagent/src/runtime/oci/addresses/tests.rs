//! Checks the files that a start writes. tests/systems/networks boots the managers with such files.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::files::{MARK, ORIGINALS};
use super::*;

const INTERFACES: &str = "etc/network/interfaces";
const NETWORK: &str = "etc/systemd/network/05-quorate-eth0.network";
const PROFILE: &str = "etc/NetworkManager/system-connections/quorate-eth0.nmconnection";
const RESOLVER: &str = "etc/resolv.conf";
/// Interfaces are written as a name, addresses, and routes in the form `destination>gateway`.
const LAN: &str = "eth0 10.0.0.8/24 0.0.0.0/0>10.0.0.1";
const HOSTED: &str = "eth0 203.0.113.7/32 2001:db8::7/64 198.51.100.1> 0.0.0.0/0>198.51.100.1 ::/0>fe80::1";

struct System {
    directory: tempfile::TempDir,
    is_just_imported: bool,
    is_new_copy: bool,
}

impl System {
    fn imported(files: &[(&str, &str)]) -> System {
        let system = System {
            directory: tempfile::tempdir().expect("temporary folder"),
            is_just_imported: true,
            is_new_copy: false,
        };
        for folder in ["etc/systemd", "etc/NetworkManager"] {
            fs::create_dir_all(system.path(folder)).expect("folder");
        }
        files.iter().for_each(|(path, text)| system.put(path, text));
        system
    }

    fn of_template(files: &[(&str, &str)]) -> System {
        let system = System { is_just_imported: false, ..System::imported(files) };
        files.iter().for_each(|(path, text)| system.put(&format!("../template/{path}"), text));
        system
    }

    fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join("root").join(path)
    }

    fn put(&self, path: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(files::split(path).0)).expect("folder");
        fs::write(self.path(path), content).expect("written");
    }

    fn text(&self, path: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path(path)).unwrap_or_default()).into_owned()
    }

    /// Starts twice, and checks that the second start changes nothing.
    #[track_caller]
    fn start(&mut self, cards: &[&str]) {
        let [first, second] = [std::mem::take(&mut self.is_just_imported), false].map(|takes_over| {
            let addresses = Addresses {
                cards: cards.iter().copied().map(card).collect(),
                macs: [("eth0".to_owned(), "02:00:00:00:00:0a".to_owned())].into(),
                resolver: "nameserver 10.0.0.2\n".to_owned(),
                ..Addresses::default()
            };
            let (root, is_copy) = (self.path(""), std::mem::take(&mut self.is_new_copy));
            addresses.taking_over(takes_over).write(&root, &[self.path("../template")], is_copy).expect("written");
            let paths = (1..8).flat_map(|depth| Files::new(&root, &[], false).glob(&vec!["*"; depth].join("/")));
            paths.map(|path| (self.text(&path), path)).collect::<Vec<_>>()
        });
        assert_eq!(first, second);
    }

    /// Checks that a file has the `wanted` parts in this order, and none of the `unwanted`.
    #[track_caller]
    fn check(&self, path: &str, wanted: &[&str], unwanted: &[&str]) {
        let text = self.text(path);
        let mut rest = &*text;
        for part in wanted {
            rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing in\n{text}")).1;
        }
        assert_eq!(unwanted.iter().find(|part| text.contains(**part)), None, "{text}");
    }
}

fn card(text: &str) -> Card {
    let (name, settings) = text.split_once(' ').expect("it has an address");
    let mut card = Card { name: name.to_owned(), ..Card::default() };
    for word in settings.split(' ') {
        let route = word.split_once('>');
        let (to, prefix) = family::parse(route.map_or(word, |(to, _)| to)).expect("an address");
        match route {
            Some((_, via)) => card.routes.push(Route { to, prefix, via: via.parse().ok() }),
            None => card.addresses.push((to, prefix)),
        }
    }
    card
}

#[test]
fn configuration_follows_the_spec_until_people_take_it_over() {
    let dhcp = "auto lo eth0\r\niface lo inet loopback\niface eth0 inet dhcp\niface eth0 inet6 dhcp\nhostname x\n";
    let mut system = System::of_template(&[(INTERFACES, dhcp)]);
    for tree in [".", "../template"] {
        symlink("../run/systemd/resolve/stub-resolv.conf", system.path(tree).join(RESOLVER)).expect("link");
    }
    system.start(&["eth0 10.0.0.9/24", "dmz 10.0.1.8/24"]);
    system.check(&NETWORK.replace("eth0", "dmz"), &["Address=10.0.1.8/24\n"], &["Gateway"]);
    system.start(&[LAN]);
    let wanted = [MARK, "auto lo eth0\n", "eth0 inet manual", "10.0.0.8/24 broadcast +", "default via 10.0.0.1 dev"];
    system.check(INTERFACES, &wanted, &["dhcp", "auto dmz", "auto eth0", "10.0.0.9", "10.0.1.8"]);
    assert_eq!([NETWORK, PROFILE].map(|path| system.text(&path.replace("eth0", "dmz"))), ["", ""]);
    system.check(PROFILE, &["address1=10.0.0.8/24\ngateway=10.0.0.1\n", "[ipv6]\nmethod=ignore"], &["disabled"]);
    assert_eq!(system.text(RESOLVER), format!("{MARK}nameserver 10.0.0.2\n"), "there is no resolved");

    let paths = [INTERFACES, NETWORK, PROFILE, RESOLVER];
    paths.iter().for_each(|path| system.put(path, system.text(path).replace(MARK, "")));
    let before = paths.map(|path| system.text(path));
    system.start(&[HOSTED]);
    assert_eq!(paths.map(|path| system.text(path)), before);
}

#[test]
fn plans_and_files_of_earlier_versions_are_understood() {
    let system = System::of_template(&[]);
    let stanza = "auto eth0\niface eth0 inet manual\n    up ip link set eth0 up\n    \
                  up ip addr replace 10.9.0.9/24 broadcast + dev eth0\n    \
                  up ip route replace default via 10.9.0.1 dev eth0\n";
    system.put(INTERFACES, format!("{MARK}{stanza}\n{}", stanza.replace("eth0", "eth1")));
    let plan = r#"{"links": [{"name": "eth0", "address": "10.0.0.8", "prefix": 24, "gateway": "10.0.0.1"}],
                   "resolver": ""}"#;
    serde_json::from_str::<Addresses>(plan).expect("a plan").write(&system.path(""), &[], false).expect("written");
    system.check(INTERFACES, &["inet manual", "10.0.0.8/24", "via 10.0.0.1"], &["10.9.", "auto eth1"]);
    system.check(NETWORK, &["Address=10.0.0.8/24", "Gateway=10.0.0.1"], &[]);
}

#[test]
fn ifupdown_keeps_hooks_aliases_and_the_other_family() {
    let own = "\tmtu 1400\n\tpre-up nft -f \\\n source.nft\n\tup ip route add default via 10.0.0.3 table 7\n\
               iface eth0 inet6 auto\niface eth0:1 inet static\n\taddress 10.0.0.77/24\n";
    let clean = format!("allow-hotplug eth0\niface eth0 inet static\n\taddress 10.9.0.5/24\n\tgateway 10.9.0.1\n{own}");
    for (main, path) in [
        ("", INTERFACES),
        ("source /etc/network/*.d/*.cfg\nsource ../network/interfaces", "etc/network/interfaces.d/lan.cfg"),
        ("source-directory parts", "etc/network/parts/lan"),
    ] {
        for original in [clean.clone(), format!("\u{feff}{}", clean.replace('\n', "\r\n"))] {
            let mut system = System::imported(&[(INTERFACES, main), (path, &original)]);
            system.start(&["eth0 10.9.0.6/24"]);
            system.start(&[LAN]);
            system.check(path, &["10.0.0.8\n", "netmask 255.255.255.0", "gateway 10.0.0.1", own], &["10.9."]);
            system.check(INTERFACES, &["auto eth0\n"], &["manual"]);
            assert_eq!(system.text(&format!("{ORIGINALS}/{path}")), original);
            assert_eq!([NETWORK, PROFILE].map(|path| system.text(path)), ["", ""]);
        }
    }
}

#[test]
fn ifupdown_drops_hooks_that_only_set_a_gateway_or_a_given_address() {
    for hook in [
        "post-up ip route add 198.51.100.1 dev eth0",
        "pre-down ip route del default via 10.9.0.1 dev $IFACE",
        "up /sbin/route add -host 198.51.100.1 dev eth0 && route add default gw 198.51.100.1",
        "up route -A inet6 add default dev eth0",
        "up ip -6 addr add 2001:db8::7/64 dev eth0",
        "up ifconfig eth0 127.0.0.2",
    ] {
        let mut system = System::imported(&[(INTERFACES, &format!("iface eth0 inet manual\n{hook}\nup firewall\n"))]);
        system.start(&[HOSTED]);
        let wanted = ["255.255.255.255", "198.51.100.1/32 dev", "via 198.51.100.1", "up firewall", "via fe80::1"];
        system.check(INTERFACES, &wanted, &[hook]);
        system.start(&[LAN]);
        system.check(INTERFACES, &["up firewall"], &["2001:", "fe80", "198."]);
    }
}

#[test]
fn ifupdown2_keeps_its_address_at_a_reload_and_gets_its_mtu() {
    let mut system = System::imported(&[(INTERFACES, "iface eth0\n mtu 1400\n"), ("usr/share/ifupdown2/main", "")]);
    system.start(&[LAN]);
    system.check(INTERFACES, &["address 10.0.0.8", "ip link set eth0 mtu 1400"], &["addr del"]);
}

#[test]
fn edited_file_keeps_its_mode_and_encoding() {
    let mut system = System::imported(&[]);
    system.put(INTERFACES, b"auto eth0 venet0 venet0:0\niface eth0 inet dhcp\n up /etc/b\xfcro\n");
    fs::set_permissions(system.path(INTERFACES), fs::Permissions::from_mode(0o600)).expect("mode");
    system.start(&[LAN]);
    system.check(INTERFACES, &["auto eth0\n", "10.0.0.8"], &["dhcp"]);
    for path in [system.path(INTERFACES), system.path(ORIGINALS).join(INTERFACES)] {
        assert!(fs::read(&path).expect("a file").ends_with(b"b\xfcro\n"));
        assert_eq!(fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn file_stays_if_its_original_cannot_be_kept() {
    let system = System::imported(&[(INTERFACES, "iface eth0 inet dhcp\n"), ("etc/quorate", "no folder")]);
    let addresses = Addresses { cards: vec![card(LAN)], takes_over: true, ..Addresses::default() };
    assert!(addresses.write(&system.path(""), &[], false).is_err());
    assert_eq!(system.text(INTERFACES), "iface eth0 inet dhcp\n");
}

#[test]
fn resolver_keeps_imported_options_and_replaces_imported_links() {
    let mut system = System::imported(&[(RESOLVER, "search example.org\nnameserver 10.9.0.2\noptions ndots:2\n")]);
    system.start(&[LAN]);
    system.check(RESOLVER, &["search example.org", "ndots:2", "10.0.0.2"], &["10.9."]);
    for target in ["../run/resolvconf/resolv.conf", "/etc/resolvconf/run/resolv.conf", "/run/netconfig/resolv.conf"] {
        let mut system = System::imported(&[(INTERFACES, "iface eth0 inet dhcp\n dns-nameservers 10.9.0.2\n")]);
        symlink(target, system.path(RESOLVER)).expect("link");
        system.start(&[LAN]);
        system.check(RESOLVER, &[MARK, "nameserver 10.0.0.2"], &[]);

        fs::rename(system.path(ORIGINALS).join(RESOLVER), system.path(RESOLVER)).expect("the link was kept");
        system.start(&[LAN]);
        assert_eq!(fs::read_link(system.path(RESOLVER)).expect("a link"), Path::new(target));
        assert_eq!(system.text(INTERFACES).contains("dns-nameservers 10.0.0.2"), target.contains("resolvconf"));
    }
}

#[test]
fn networkd_gets_the_settings_of_the_hidden_file() {
    let settings = "[Network]\nAddress = 10.9.0.5/24\nAddress=fd00::5/64\nDHCP=yes\nDNS=10.9.0.2\n\
                    [Route]\nGateway=10.9.0.1\n[Route]\nDestination=10.7.0.0/24\nGateway=_dhcp4\n";
    for (name, condition, rank) in [
        ("eth0", "Name = eth0", "05"),
        ("00-lan", "Name=en* e*\nType=ether", "0"),
        ("z", "MACAddress=02:00:00:00:00:0A", "05"),
    ] {
        let path = format!("etc/systemd/network/{name}.network");
        let mut system = System::imported(&[
            ("etc/systemd/network/10-other.network", "[Match]\nName=!eth*\n[Link]\nUnmanaged=yes\n"),
            (&path, &format!("[Match]\n{condition}\n{settings}")),
            (&format!("{path}.d/mtu.conf"), "[Link]\nMTUBytes=1400"),
        ]);
        system.start(&[LAN]);
        let wanted = ["fd00::5", "10.7.0.0/24\nGateway=10.0.0.1", "MTUBytes=1400", "DHCP=ipv6", "10.0.0.8/24"];
        system.check(&NETWORK.replace("05", rank), &wanted, &["10.9.", "Unmanaged", "AcceptRA"]);
    }
}

#[test]
fn netplan_keeps_routes_in_any_style() {
    let path = "etc/netplan/50-lan.yaml";
    for definition in [
        "eth0: {addresses: [10.9.0.5/24], gateway4: 10.9.0.1, routes: [{to: 10.7.0.0/24, via: 10.0.0.3}], dhcp6: yes}",
        "lan:\n   match: {name: 'e*'}\n   nameservers: {addresses: [&router 10.9.0.1]}\n   routes:\n   \
         - to: default\n     via: *router\n   - to: 10.7.0.0/24\n     via: 10.0.0.3\n   dhcp6: yes",
    ] {
        let original = format!("network:\n ethernets:\n  {definition}\n");
        let mut system = System::imported(&[(path, &original), ("usr/sbin/netplan", "")]);
        system.start(&[LAN]);
        system.check(path, &["- to: 10.7.0.0/24\n          via: 10.0.0.3\n", "dhcp6: yes"], &["10.9."]);
        system.check("etc/netplan/zz-quorate.yaml", &[&definition[..4], "dhcp4: false", "10.0.0.8/24"], &["dhcp6"]);
        assert_eq!([system.text(NETWORK), system.text(&format!("{ORIGINALS}/{path}"))], ["", &original]);
    }
}

#[test]
fn yaml_that_is_broken_or_explodes_is_not_read() {
    let doubling: Vec<String> = (0..40).map(|level| format!("- &a{} [*a{level}, *a{level}]", level + 1)).collect();
    for text in ["a: [".to_owned(), "- ".repeat(100), format!("- &a0 x\n{}", doubling.join("\n"))] {
        assert_eq!(yaml::Node::parse(&text), None);
    }
}

#[test]
fn network_manager_keeps_the_profile_of_the_system() {
    let path = "etc/NetworkManager/system-connections/Wired 1";
    let profile = "[connection]\nid=lan\nuuid=1\ntype=ethernet\n[ipv4]\nmethod=manual\n\
                   address1=10.9.0.5/24,10.9.0.1\nroute1=10.7.0.0/24,10.0.0.3\n";
    let mut system = System::imported(&[(path, profile), (INTERFACES, "auto lo\n")]);
    system.start(&[HOSTED]);
    system.check(path, &["id=lan\nuuid=1", "route2=198.51.100.1/32\n", "route1=10.7.", "fe80::1"], &["10.9."]);
    system.check(INTERFACES, &[], &["eth0"]);
    assert_eq!(system.text(PROFILE), "");
    assert!(system.path("etc/systemd/system/network-device-down.service").is_symlink());
    system.start(&[LAN]);
    system.check(path, &["10.0.0.8/24", "route1=10.7.", "method=ignore"], &["198.", "2001:"]);

    system.put(path, profile);
    system.start(&[LAN]);
    system.check(PROFILE, &["priority=999", "10.0.0.8/24", "route1=10.7."], &["uuid", "10.9."]);
}

#[test]
fn network_scripts_keep_routes_and_settings() {
    let [ifcfg, routes] = ["ifcfg", "route"].map(|kind| format!("etc/sysconfig/network-scripts/{kind}-eth0"));
    let mut system = System::imported(&[
        (&ifcfg, "IPADDR=10.9.0.5\nDNS1=10.9.0.2\nIPV6ADDR_SECONDARIES=\"fd00::1\n fd00::2\"\nZONE=dmz\n"),
        (&routes, "default via 10.9.0.1 dev eth0\n10.7.0.0/24 via 10.0.0.3\n"),
    ]);
    system.start(&[LAN]);
    system.check(&ifcfg, &["fd00::2", "ZONE=dmz", "IPADDR=10.0.0.8\nPREFIX=24\nGATEWAY=10.0.0.1\n"], &["10.9."]);
    system.start(&[HOSTED]);
    system.check(&ifcfg, &["ZONE=dmz", "IPV6ADDR=2001:db8::7/64"], &["fd00", "10.0."]);
    system.check(&routes, &["198.51.100.1/32 dev eth0", "default via 198.", "10.7.0.0/24"], &["10.9."]);
    assert_eq!(system.text(PROFILE), "");
}

#[test]
fn catalogue_images_keep_the_given_address() {
    let ubuntu = "network: {ethernets: {eth0: {dhcp4: true}}}";
    let openwrt = "config interface 'wan'\n option device 'eth0'\n option proto 'dhcp'\n";
    for (path, text, written, wanted) in [
        ("etc/systemd/network/eth0.network", "[Match]\nName=eth0\n[Network]\nDHCP=true", Some(NETWORK), "DHCP=no"),
        ("etc/netplan/10-lxc.yaml", ubuntu, Some(NETWORK), "DHCP=no"),
        ("etc/sysconfig/network-scripts/ifcfg-eth0", "BOOTPROTO=dhcp", None, "BOOTPROTO=none"),
        ("etc/sysconfig/network-scripts/ifcfg-eth0", "BOOTPROTO=dhcp", Some(PROFILE), "method=manual"),
        ("etc/sysconfig/network/ifcfg-eth0", "BOOTPROTO='dhcp'", None, "BOOTPROTO='static'"),
        ("etc/conf.d/net", "config_eth0=\"dhcp\"", None, "Quorate\nconfig_eth0="),
        ("etc/config/network", openwrt, None, "proto 'none'"),
    ] {
        let mut system = System::of_template(&[(path, text), ("usr/sbin/netplan", "")]);
        system.start(&[LAN]);
        system.start(&[HOSTED]);
        system.check(written.unwrap_or(path), &[wanted, "203.0.113.7", "2001:db8::7/64"], &["10.0.0.8"]);
    }
}

#[test]
fn hook_keeps_its_other_commands_and_the_stanza_loses_its_mac_address() {
    for (hook, kept) in [
        ("ip route add default via 10.0.0.1 && firewall", "up true && firewall\n"),
        ("firewall; ip addr add 10.0.0.8/24 dev eth0", "up firewall; true\n"),
        ("ip route change default via 10.0.0.1 initcwnd 20", "initcwnd 20\n"),
    ] {
        let stanza = format!("iface eth0 inet dhcp\n hwaddress ether 02:00:00:00:00:01\n up {hook}\n");
        let mut system = System::imported(&[(INTERFACES, &stanza)]);
        system.start(&[LAN]);
        system.check(INTERFACES, &[kept], &["hwaddress"]);
    }
}

#[test]
fn import_that_first_starts_without_a_network_is_configured_later() {
    let path = "etc/sysconfig/network-scripts/ifcfg-eth0";
    let mut system = System::imported(&[(path, "IPADDR=10.9.0.5\n")]);
    system.start(&[]);
    system.start(&[LAN]);
    system.check(path, &["10.0.0.8"], &["10.9."]);
    assert!(!system.path("etc").join(PENDING).exists());
}

#[test]
fn netplan_files_change_only_after_an_import() {
    let path = "etc/netplan/50-lan.yaml";
    let text = "network: {ethernets: {lan: {match: {macaddress: '02:00:00:00:00:0A'}, addresses: [10.9.0.5/24]}}}";
    for is_just_imported in [true, false] {
        let mut system = System { is_just_imported, ..System::imported(&[(path, text), ("usr/sbin/netplan", "")]) };
        system.start(&[LAN]);
        assert_eq!([system.text(path) != text, system.text(NETWORK).is_empty()], [is_just_imported; 2]);
        system.put(path, text);
        system.start(&[LAN]);
        assert_eq!(system.text(path), text);
    }
}

#[test]
fn copy_keeps_no_address_of_its_original() {
    const IFCFG: &str = "etc/sysconfig/network-scripts/ifcfg-eth0";
    let ifupdown = "auto eth0 eth0:1\niface eth0 inet static\n address 10.0.0.8/24\n up ip addr add 10.0.0.31/24 dev eth0\n \
        up ifconfig eth0:2 10.0.0.31 netmask 255.255.255.0\niface eth0:1 inet static\n address 10.0.0.31\n netmask 255.0.0.0\n\
        iface eth0 inet6 static\n address fd00::31/64\n";
    let networkd =
        "[Match]\nName=eth0\n[Network]\nAddress=fd00::31/64\n[Address]\nAddress=10.0.0.31/24\nLabel=eth0:1\n";
    let netplan = "network:\n  ethernets:\n    eth0:\n      addresses:\n        - 10.0.0.31/24:\n            label: eth0:1\n        \
        - \"fd00::31/64\"\n";
    let profile = "[connection]\ntype=ethernet\ninterface-name=eth0\n[ipv6]\nmethod=manual\naddress1=fd00::31/64\n";
    let alias = format!("{IFCFG}:1");
    let systems: [&[(&str, &str)]; 5] = [
        &[(INTERFACES, ifupdown)],
        &[("etc/systemd/network/20-lan.network", networkd)],
        &[("usr/sbin/netplan", ""), ("etc/netplan/lan.yaml", netplan)],
        &[("etc/NetworkManager/system-connections/lan.nmconnection", profile)],
        &[(IFCFG, "IPADDR=10.0.0.8\nIPV6ADDR=fd00::31/64\n"), (&alias, "IPADDR=10.0.0.31\n")],
    ];
    for files in systems {
        let mut system = System::imported(files);
        let further = |system: &System| {
            let root = system.path("");
            let paths = (1..8).flat_map(|depth| Files::new(&root, &[], false).glob(&vec!["*"; depth].join("/")));
            let paths = paths.filter(|path| !path.contains(ORIGINALS));
            paths
                .filter(|path| ["10.0.0.31", "fd00::31"].iter().any(|it| system.text(path).contains(it)))
                .collect::<Vec<_>>()
        };
        system.start(&[LAN]);
        assert_ne!(further(&system), [""; 0], "the original keeps them");
        // A clone gets its network later.
        system.is_new_copy = true;
        system.start(&[]);
        system.start(&["eth0 10.0.0.9/24 0.0.0.0/0>10.0.0.1"]);
        assert_eq!(further(&system), [""; 0], "{}", system.text(files[0].0));
    }
}
