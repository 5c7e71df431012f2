//! Adds a static interface for each device to OpenWrt's network settings, and switches their DHCP clients off. The
//! system's own interfaces stay, because its firewall names them.

use super::family::Family;
use super::files::{Files, block, own_lines};
use crate::network::layout::{Card, Route};

const PATH: &str = "etc/config/network";
const SECTION: &str = "\nconfig ";

pub(super) fn write(files: &Files<'_>, cards: &[Card]) {
    // An imported router has bridges and zones, beside which a further interface would do harm.
    let Some(text) = files.read(PATH).filter(|_| files.template_has(PATH)) else { return };
    let without_dhcp = |section: &str| {
        let names = |card: &Card| ["device", "ifname"].map(|key| format!("option {key} '{}'", card.name));
        match cards.iter().flat_map(names).any(|line| section.contains(&line)) {
            true => section.replace("proto 'dhcp'", "proto 'none'").replace("proto 'dhcpv6'", "proto 'none'"),
            false => section.to_owned(),
        }
    };
    let sections: Vec<String> = own_lines(&text, |_| true).split(SECTION).map(without_dhcp).collect();
    files.write(PATH, 0o644, &(sections.join(SECTION) + &block(&cards.iter().map(render).collect::<String>())));
}

fn render(card: &Card) -> String {
    let id = format!("quorate_{}", card.name.replace('-', "_"));
    let mut text = format!("config interface '{id}'\n\toption device '{}'\n\toption proto 'static'\n", card.name);
    for (address, prefix) in &card.addresses {
        text += &format!("\tlist {} '{address}/{prefix}'\n", Family::of(*address).choose("ipaddr", "ip6addr"));
    }
    for Route { to, prefix, via } in &card.routes {
        let kind = Family::of(*to).choose("route", "route6");
        text += &format!("config {kind}\n\toption interface '{id}'\n\toption target '{to}/{prefix}'\n");
        text.extend(via.map(|via| format!("\toption gateway '{via}'\n")));
    }
    text
}
