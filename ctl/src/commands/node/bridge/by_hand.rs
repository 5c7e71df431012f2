//! Writes the configuration for managers whose files are not read: it follows from what the card has now.

use super::card::{Card, Route};
use super::plan::{BridgePlan, File};

fn static_routes(card: &Card) -> impl Iterator<Item = &Route> {
    card.routes.iter().filter(|route| route.is_static())
}

fn uses_dhcp(card: &Card) -> bool {
    card.addresses().any(|it| it.dynamic && it.local.is_ipv4())
}

pub fn networkd(card: &Card, bridge: &str, iaid: Option<u32>) -> BridgePlan {
    let Card { name, mac, mtu, .. } = card;
    let head = |name: &str| format!("[Match]\nName={name}\n\n[Link]\nMTUBytes={mtu}\n\n[Network]\n");
    let mut network = head(bridge);
    network.extend(card.addresses().filter(|it| !it.dynamic).map(|it| format!("Address={it}\n")));
    if uses_dhcp(card) {
        let client = iaid.map_or("ClientIdentifier=mac".to_owned(), |iaid| format!("IAID={iaid}"));
        network += &format!("DHCP=ipv4\n\n[DHCPv4]\n{client}\n");
    } else {
        network.extend(card.name_servers.iter().map(|it| format!("DNS={it}\n")));
    }
    for route in static_routes(card) {
        network += &format!("\n[Route]\nDestination={}\n", route.subnet());
        network.extend(route.gateway.map(|it| format!("Gateway={it}\n")));
        network.extend(route.is_on_link().then_some("GatewayOnLink=yes\n"));
        network.extend(route.metric.map(|it| format!("Metric={it}\n")));
        network.extend(route.table.iter().map(|it| format!("Table={it}\n")));
    }
    // The first file that matches an interface is the only one that counts.
    let file = |ending: &str, text| File::new(format!("/etc/systemd/network/00-{bridge}{ending}"), text);
    BridgePlan {
        files: vec![
            file(".netdev", format!("[NetDev]\nName={bridge}\nKind=bridge\nMACAddress={mac}\n")),
            file(".network", network),
            file("-port.network", format!("{}Bridge={bridge}\n", head(name))),
        ],
        obstacles: vec![format!("{name} is managed by systemd-networkd")],
        ..BridgePlan::default()
    }
}

/// `connection` is the UUID of the card's connection profile.
pub fn network_manager(card: &Card, bridge: &str, connection: &str) -> BridgePlan {
    let Card { name, mac, mtu, .. } = card;
    let mut add = vec![
        format!("nmcli connection add type bridge con-name {bridge} ifname {bridge} autoconnect no"),
        format!("bridge.stp no bridge.mac-address {mac} ethernet.mtu {mtu}"),
    ];
    for (family, is_ipv6) in [("ipv4", false), ("ipv6", true)] {
        let (dynamic, fixed): (Vec<_>, Vec<_>) =
            card.addresses().filter(|it| it.local.is_ipv6() == is_ipv6).partition(|it| it.dynamic);
        let method = match (dynamic.is_empty(), fixed.is_empty()) {
            _ if is_ipv6 && card.routes.iter().any(|it| it.protocol == "ra") => "auto",
            (true, false) => "manual",
            (true, true) if !is_ipv6 => "disabled",
            _ => "auto",
        };
        add.push(format!("{family}.method {method}"));
        add.extend(fixed.iter().map(|it| format!("+{family}.addresses {it}")));
        for route in static_routes(card).filter(|it| it.is_ipv6() == is_ipv6) {
            let mut words = vec![route.subnet().to_owned()];
            words.extend(route.gateway.map(|it| it.to_string()));
            words.extend(route.metric.map(|it| it.to_string()));
            words.extend(route.is_on_link().then(|| "onlink=true".to_owned()));
            words.extend(route.table.iter().map(|it| format!("table={it}")));
            add.push(format!("+{family}.routes '{}'", words.join(" ")));
        }
        let servers = card.name_servers.iter().filter(|it| method == "manual" && it.is_ipv6() == is_ipv6);
        add.extend(servers.map(|it| format!("+{family}.dns {it}")));
    }
    BridgePlan {
        commands: vec![
            add.join(" \\\n    "),
            format!("nmcli connection modify {connection} master {bridge} slave-type bridge"),
            format!("nmcli connection up {connection}"),
            format!("nmcli connection modify {bridge} autoconnect yes"),
        ],
        obstacles: vec![format!("{name} is managed by NetworkManager")],
        ..BridgePlan::default()
    }
}

pub fn unknown_manager(card: &Card, bridge: &str) -> BridgePlan {
    let Card { name, mac, mtu, .. } = card;
    let mut commands = vec![
        "# These commands last until the next boot. Give your network manager the same settings.".to_owned(),
        format!("ip link add {bridge} address {mac} mtu {mtu} up type bridge"),
        format!("ip address flush dev {name}"),
        format!("ip link set {name} master {bridge} up"),
    ];
    commands.extend(card.addresses().filter(|it| !it.dynamic).map(|it| format!("ip address add {it} dev {bridge}")));
    commands.extend(uses_dhcp(card).then(|| format!("# Run the DHCP client on {bridge} instead of {name}.")));
    commands.extend(static_routes(card).map(|it| format!("ip route replace {it} dev {bridge}")));
    BridgePlan {
        commands,
        obstacles: vec![format!("neither ifupdown nor netplan configures {name}")],
        ..BridgePlan::default()
    }
}
