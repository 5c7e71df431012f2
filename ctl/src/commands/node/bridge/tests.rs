//! Configurations as installers and people write them, and what becomes of them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::plan::File;
use super::*;

const ADDRESSES: &str = r#"[
 {"ifindex":1,"ifname":"lo","link_type":"loopback","addr_info":[{"local":"127.0.0.1","prefixlen":8,"scope":"host"}]},
 {"ifindex":2,"ifname":"eth0","mtu":1500,"link_type":"ether","address":"02:00:00:00:01:01","addr_info":[
  {"local":"10.0.0.1","prefixlen":24,"scope":"global"},
  {"local":"fd00::a","prefixlen":64,"scope":"global","dynamic":true},
  {"local":"fd00::b","prefixlen":64,"scope":"global","dynamic":true,"temporary":true},
  {"local":"fe80::1","prefixlen":64,"scope":"link"}]},
 {"ifindex":3,"ifname":"eth1","link_type":"ether","master":"vmbr0","linkinfo":{"info_slave_kind":"bridge"}},
 {"ifindex":4,"ifname":"vmbr0","link_type":"ether","linkinfo":{"info_kind":"bridge"},"addr_info":[
  {"local":"10.1.0.1","prefixlen":24,"scope":"global"}]}]"#;
const ROUTES: &str = r#"[{"dst":"default","gateway":"10.0.0.254","dev":"eth0","flags":["onlink"]},
 {"dst":"10.0.0.0/24","dev":"eth0","protocol":"kernel"},
 {"dst":"default","gateway":"fe80::fe","dev":"eth0","protocol":"ra","metric":1024}]"#;
const OPTIONS: &str =
    " bridge_ports eth0\n bridge_hw 02:00:00:00:01:01\n bridge_stp off\n bridge_fd 0\n bridge_waitport 30 eth0\n";

/// Returns the interfaces of the sample machine, with these texts replaced.
fn cards(changes: &[(&str, &str)]) -> Vec<Card> {
    let changed = |text: &str| changes.iter().fold(text.to_owned(), |text, (old, new)| text.replace(old, new));
    card::parse(&changed(ADDRESSES), &changed(ROUTES), &changed("nameserver 10.0.0.53\n")).expect("JSON")
}

fn eth0(changes: &[(&str, &str)]) -> Card {
    cards(changes).remove(1)
}

#[test]
fn the_card_is_that_of_the_default_route_and_is_never_guessed() {
    let chosen =
        |changes, name| card::choose(&cards(changes), name).map_or_else(|it| it.to_string(), |it| it.name.clone());
    assert_eq!(chosen(&[], None), "eth0");
    assert_eq!(chosen(&[("default", "10.5.0.0/16")], None), "several interfaces could be meant: eth0, vmbr0");
    assert_eq!(chosen(&[], Some("eth7")), "this machine has no interface eth7");
}

#[test]
fn an_existing_bridge_is_left_alone() {
    let all = cards(&[]);
    let existing = |at: usize, bridge| existing_bridge(&all, &all[at], bridge).map_err(|it| it.to_string());
    assert_eq!([1, 2, 3].map(|at| existing(at, "br0")), [Ok(None), Ok(Some("vmbr0")), Ok(Some("vmbr0"))]);
    assert_eq!(existing(1, "vmbr0"), Err("vmbr0 exists already, without eth0".into()));
    assert_eq!(existing(0, "br0"), Err("lo is not an Ethernet interface".into()));
    for name in ["", "-a", "br 0", "br0\nup x", "br$0", "br.5", "a234567890123456"] {
        assert!(bridge_name(name).is_err(), "{name}");
    }
}

#[test]
fn the_bridge_must_have_what_the_card_had() {
    for (old, new, lacking) in [
        ("10.0.0.1", "10.0.0.2", "the address 10.0.0.1/24"),
        ("fd00::a", "fd01::a", "the address fd00::a/64"),
        ("10.0.0.254", "10.0.0.253", "the route default via 10.0.0.254 onlink"),
        ("nameserver", "#", "the DNS server 10.0.0.53"),
        ("1500", "1400", "the MTU 1500"),
        ("01:01", "01:02", "the MAC address 02:00:00:00:01:01"),
        ("fd00::a", "fd00::c", ""),
        ("fd00::b", "fd01::b", ""),
        ("1024", "1003", ""),
    ] {
        assert_eq!(eth0(&[(old, new)]).lacks(&eth0(&[])).join(", "), lacking);
    }
    let only_ipv6 = ("10.0.0.1", "fd02::1");
    assert_eq!(eth0(&[only_ipv6, ("fd00::a", "fd00::c")]).lacks(&eth0(&[only_ipv6])), ["the address fd00::a/64"]);
}

fn under_ifupdown(text: &str, card: &Card) -> BridgePlan {
    ifupdown::plan(&[File::new("/etc/network/interfaces", text)], card, "br0").expect("a stanza")
}

#[test]
fn ifupdown_stanzas_pass_to_the_bridge_and_other_lines_stay() {
    for (before, after) in [
        (
            "# eth0 \\\nallow-hotplug eth0\niface eth0 inet static\n address 10.0.0.1/24\n\niface eth0 inet6 auto\n",
            "# eth0 \\\nauto br0\niface br0 inet static\nOPTIONS address 10.0.0.1/24\n\niface br0 inet6 auto\n",
        ),
        (
            "allow-hotplug eth0 eth01\niface eth0 inet dhcp\n up /sbin/ip -6 route add fd05::/64 dev eth0\niface eth01 inet dhcp",
            "allow-hotplug eth01\nauto br0\niface br0 inet dhcp\nOPTIONS up /sbin/ip -6 route add fd05::/64 dev br0\niface eth01 inet dhcp",
        ),
        (
            "auto lo eth0 eth0:1\niface eth0 inet dhcp\n up ethtool -K $IFACE tso off\niface eth0:1 inet static\n",
            "auto lo eth0 br0 br0:1\niface eth0 inet manual\n up ethtool -K $IFACE tso off\n\niface br0 inet dhcp\nOPTIONSiface br0:1 inet static\n",
        ),
    ] {
        for end in ["\n", "\r\n"] {
            let plan = under_ifupdown(&before.replace('\n', end), &eth0(&[]));
            assert_eq!(plan.files[0].text, after.replace("OPTIONS", OPTIONS).replace('\n', end));
            assert_eq!(plan.obstacles, [""; 0]);
        }
    }
    let plan = under_ifupdown("auto \\\n eth0\niface eth0 \\\n inet dhcp", &eth0(&[("1500", "9000")]));
    let text = plan.files[0].text.replace("    ", " ");
    assert_eq!(text, format!("auto br0\niface br0 \\\n inet dhcp\n{OPTIONS} mtu 9000\n"));
}

#[test]
fn a_bond_keeps_its_own_options() {
    let bond = eth0(&[(r#""eth0","mtu""#, r#""bond0","linkinfo":{"info_kind":"bond"},"mtu""#)]);
    let plan = under_ifupdown("auto bond0\niface bond0 inet dhcp\n bond-slaves a b\n", &bond);
    let head =
        "auto bond0 br0\niface bond0 inet manual\n bond-slaves a b\n\niface br0 inet dhcp\n bridge_ports bond0\n";
    assert!(plan.files[0].text.starts_with(head), "{plan:?}");
}

#[test]
fn ifupdown_lines_of_unknown_effect_are_left_to_the_operator() {
    for line in [
        "up iptables -A INPUT -i eth0 -j DROP",
        "up ip link set eth0 promisc on",
        "iface eth0.5 inet dhcp",
        "mapping eth0",
        "iface br0 inet manual",
    ] {
        let plan = under_ifupdown(&format!("auto eth0\niface eth0 inet dhcp\n{line}\n"), &eth0(&[]));
        assert_eq!(plan.obstacles, [format!("`{line}` in /etc/network/interfaces must be adapted by hand")]);
    }
    let obstacles = under_ifupdown("iface eth0 inet dhcp\n", &eth0(&[])).obstacles;
    assert_eq!(obstacles, ["no line `auto eth0` brings the interface up at boot"]);
}

#[test]
fn included_files_count_in_the_order_of_ifupdown() {
    let list = |folder: &Path| [".quorate-1", "a.cfg", "lan"].map(|name| folder.join(name)).to_vec();
    let included = |text| ifupdown::included(&File::new("/n/interfaces", text), list);
    assert_eq!(included("source /d/*"), ["/d/a.cfg", "/d/lan"].map(PathBuf::from));
    assert_eq!(included("source d/*.cfg\nsource-directory e"), ["/n/d/a.cfg", "/n/e/lan"].map(PathBuf::from));

    let files = [
        File::new("/n/interfaces", "source d/*\niface eth0 inet6 auto\n"),
        File::new("/n/d/other", "source /n/interfaces\nauto lo"),
        File::new("/n/d/lan", "auto eth0\niface eth0 inet dhcp\n metric 5"),
    ];
    let plan = ifupdown::plan(&files, &eth0(&[]), "br0").expect("a stanza");
    let lan = format!("auto br0\niface br0 inet dhcp\n{OPTIONS} metric 5");
    assert_eq!(
        plan.files,
        [File::new("/n/interfaces", "source d/*\niface br0 inet6 auto\n"), File::new("/n/d/lan", &lan)]
    );
    assert_eq!(plan.trial.files[0].text, lan + "\nauto lo\niface br0 inet6 auto\n");
}

fn under_netplan(texts: &[&str], context: &netplan::Context<'_>) -> Result<BridgePlan> {
    let files: Vec<File> =
        texts.iter().zip(1..).map(|(text, at)| File::new(format!("/etc/netplan/{at}.yaml"), *text)).collect();
    Ok(netplan::plan(&files, context, &eth0(&[]), "br0")?.expect("a definition"))
}

#[test]
fn netplan_keys_move_within_their_files() {
    let first = "\u{feff}network:\r\n  version: 2 # always\r\n  ethernets:\r\n    lan:\r\n      match: {macaddress: '02:00:00:00:01:01'}\r\n      \
                 dhcp4: yes\r\n      routes: [{to: '::/0', via: 'fd00::1'}]\r\n";
    let last = "network: {ethernets: {lan: {addresses: [10.0.0.1/24]}}}";
    let context = netplan::Context {
        id: "lan",
        iaid: netplan::iaid("T1=5\nCLIENTID=ff000001020002ab11\n"),
        has_other_cards: true,
    };
    let plan = under_netplan(&[first, "", "network: {ethernets: {eth1: {}}}", last], &context).expect("YAML");
    let expected = r#"# /etc/systemd/network/10-netplan-br0.network.d/client-id.conf
[DHCPv4]
IAID=258

# /etc/netplan/1.yaml
network:
  version: 2
  ethernets:
    lan:
      match:
        macaddress: "02:00:00:00:01:01"
  bridges:
    br0:
      interfaces:
        - "lan"
      macaddress: "02:00:00:00:01:01"
      parameters:
        stp: false
        forward-delay: 0
      dhcp4: yes
      routes:
        - to: "::/0"
          via: "fd00::1"

# /etc/netplan/4.yaml
network:
  ethernets:
    lan: {}
  bridges:
    br0:
      addresses:
        - 10.0.0.1/24

# Nothing was changed. With --apply, this command makes the change."#;
    assert_eq!(shown(&plan), expected);
    assert_eq!(plan.trial.files[2], File::new("/run/netplan/4.yaml", &plan.files[2].text));
    assert_eq!(netplan::iaid("CLIENTID=01020000000101\n"), None);
    let error = under_netplan(&["a: b\n c: d\n"], &context).expect_err("no YAML").to_string();
    assert!(error.starts_with("/etc/netplan/1.yaml, line 2"), "{error}");
}

#[test]
fn a_pattern_of_netplan_never_puts_two_cards_into_the_bridge() {
    for has_other_cards in [false, true] {
        let context = netplan::Context { id: "all", iaid: None, has_other_cards };
        let plan = under_netplan(&["network: {ethernets: {all: {match: {name: 'e*'}}}}"], &context).expect("YAML");
        assert!(plan.files[0].text.contains("name: \"eth0\""), "{plan:?}");
        assert_eq!(plan.obstacles.len(), usize::from(has_other_cards));
    }
}

#[test]
fn other_managers_get_the_static_settings_and_are_never_applied() {
    let card = eth0(&[]);
    for plan in [
        by_hand::networkd(&card, "br0", None),
        by_hand::network_manager(&card, "br0", "1"),
        by_hand::unknown_manager(&card, "br0"),
    ] {
        let text = shown(&plan);
        let expected = ["10.0.0.1/24", "10.0.0.254", "02:00:00:00:01:01", "--apply would refuse"];
        assert!(expected.iter().all(|it| text.contains(it)) && !text.contains("::"), "{text}");
    }
}

#[test]
fn an_endless_lease_does_not_become_a_static_address() {
    let leased = eth0(&[("dynamic", "mngtmpaddr"), (r#""kernel""#, r#""dhcp","prefsrc":"10.0.0.1""#)]);
    let text = shown(&by_hand::networkd(&leased, "br0", None));
    assert!(text.contains("DHCP=ipv4") && !text.contains("\nAddress="), "{text}");
    let text = shown(&by_hand::network_manager(&eth0(&[("dynamic", "noprefixroute")]), "br0", "1"));
    assert!(text.contains("ipv6.method auto"), "{text}");
}

#[test]
fn files_are_replaced_together_or_not_at_all() {
    let folder = tempfile::tempdir().expect("temporary folder");
    let [real, link, added, last, backups] =
        ["real", "link", "added", "last", "backups"].map(|it| folder.path().join(it));
    fs::write(&real, "old").expect("written");
    fs::set_permissions(&real, fs::Permissions::from_mode(0o640)).expect("mode");
    std::os::unix::fs::symlink(&real, &link).expect("linked");
    let stage =
        || apply::Staged::write(&[&link, &added, &last].map(|it| File::new(it, "new")), &backups).expect("staged");
    let text = |path: &Path| fs::read_to_string(path).unwrap_or_default();

    std::mem::forget(stage()); // a power cut
    let staged = stage();
    assert_eq!(text(&real), "old");
    fs::create_dir(&last).expect("an obstacle");
    staged.commit().expect_err("a folder is in the way");
    assert_eq!((&*text(&real), added.exists()), ("old", false));

    fs::remove_dir(&last).expect("removed");
    stage().commit().expect("replaced");
    assert_eq!([text(&real), text(&backups.join(link.strip_prefix("/").expect("absolute")))], ["new", "old"]);
    assert_eq!(real.metadata().expect("metadata").permissions().mode() & 0o777, 0o640);
    assert_eq!(folder.path().read_dir().expect("folder").count(), 5, "a temporary file is left");
}
