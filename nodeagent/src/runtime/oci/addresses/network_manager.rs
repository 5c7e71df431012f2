//! Gives NetworkManager a profile for each interface. The system's own profile is edited, so that its hooks see the
//! same name and UUID. If it may not be changed, as after `nmcli` has dropped the mark, a copy gets a higher priority.

use std::collections::BTreeMap;

use super::family::{self, Family};
use super::files::{BEGIN, Files, block, matches, own_lines};
use super::ini::{self, Section};
use crate::network::layout::{Card, Route};

const FOLDER: &str = "etc/NetworkManager/system-connections";
/// With this plugin NetworkManager reads the files of network-scripts.
const IFCFG_PLUGIN: &str = "usr/lib*/NetworkManager/*/libnm-settings-plugin-ifcfg-rh.so";
const EMPTY_PROFILE: &str = "[connection]\ntype=ethernet\n\n[ipv4]\nmethod=disabled\n\n[ipv6]\nmethod=ignore\n";

pub(super) struct Profiles<'a> {
    files: &'a Files<'a>,
    cards: &'a [Card],
    /// Path and text of the system's profile, by the name of the interface.
    own: BTreeMap<&'a str, (String, String)>,
}

impl<'a> Profiles<'a> {
    pub fn read(files: &'a Files<'a>, cards: &'a [Card], macs: &BTreeMap<String, String>) -> Profiles<'a> {
        let ignored = ["*/quorate-*", "*~", "*.bak", "*.orig", "*.rpmnew", "*.rpmsave"];
        let paths = files.glob(&format!("{FOLDER}/*")).into_iter();
        let paths = paths.filter(|path| !ignored.iter().any(|it| matches(it, path)) && !files.is_of_template(path));
        let mut unused: Vec<_> = paths.filter_map(|path| files.read(&path).map(|text| (path, text))).collect();
        let mut own = BTreeMap::new();
        for card in cards {
            let rank = |place: usize| Some((rank(&unused[place].1, &card.name, macs.get(&card.name))?, place));
            if let Some((_, place)) = (0..unused.len()).filter_map(rank).max() {
                own.insert(&*card.name, unused.remove(place));
            }
        }
        Profiles { files, cards, own }
    }

    /// Returns the interfaces for which the system has settings of its own.
    pub fn claimed(&self) -> Vec<&'a str> {
        self.own.keys().copied().collect()
    }

    pub fn write(&self, claimed: &[&str], in_netplan: &[&str], in_sysconfig: &[&str]) {
        let files = self.files;
        if !files.has("etc/NetworkManager") {
            return;
        }
        // Images of distrobuilder set eth0 down with this unit, which removes its routes and IPv6 addresses.
        files.mask("network-device-down.service");
        let reads_sysconfig = !files.glob(IFCFG_PLUGIN).is_empty();
        let (mut paths, mut devices) = (Vec::new(), Vec::new());
        for card in self.cards {
            let name = &*card.name;
            match self.own.get(name) {
                Some((path, text)) if files.may_change(path) => files.write(path, 0o600, &render(card, text, None)),
                None if in_netplan.contains(&name) || (reads_sysconfig && in_sysconfig.contains(&name)) => {}
                None if claimed.contains(&name) => continue,
                own => {
                    let (id, text) = (format!("quorate-{name}"), own.map_or(EMPTY_PROFILE, |(_, text)| text));
                    let path = format!("{FOLDER}/{id}.nmconnection");
                    files.write(&path, 0o600, &render(card, text, Some(&id)));
                    paths.push(path);
                }
            }
            devices.push(format!("interface-name:{name}"));
        }
        files.remove_others(&format!("{FOLDER}/quorate-*.nmconnection"), &paths);
        // NetworkManager knows no DNS servers, and would empty resolv.conf.
        let mut settings = "[main]\nrc-manager=unmanaged\n".to_owned();
        if !devices.is_empty() {
            // Otherwise it calls an interface with an address "connected (externally)", and uses no profile.
            settings += &format!("\n[device-quorate]\nmatch-device={}\nkeep-configuration=no\n", devices.join(","));
        }
        files.write("etc/NetworkManager/conf.d/quorate.conf", 0o644, &settings);
    }
}

/// Returns the priority of a profile and whether it names the interface, or `None` if it would not start on it.
fn rank(text: &str, name: &str, mac: Option<&String>) -> Option<(i32, bool)> {
    const ETHERNET: [&str; 3] = ["ethernet", "802-3-ethernet", "veth"];
    let sections = ini::parse(text);
    let setting = |key| ini::value(&sections, "connection", key);
    let bound_mac = ETHERNET.iter().find_map(|section| ini::value(&sections, section, "mac-address"));
    let fits = match (setting("interface-name"), ini::value(&sections, "match", "interface-name")) {
        (Some(bound), _) => bound == name,
        (None, Some(patterns)) => patterns.split(';').any(|pattern| matches(pattern, name)),
        (None, None) => bound_mac.is_none_or(|bound| mac.is_some_and(|mac| mac.eq_ignore_ascii_case(bound))),
    };
    let priority = setting("autoconnect-priority").and_then(|it| it.parse().ok()).unwrap_or(0);
    (fits && ETHERNET.contains(&setting("type")?) && setting("autoconnect") != Some("false"))
        .then(|| (priority, setting("interface-name").is_some()))
}

/// Returns a profile with our addresses. With `new_id` it is a copy that outranks the original.
fn render(card: &Card, text: &str, new_id: Option<&str>) -> String {
    let mut sections = ini::parse(text);
    for name in Family::given(card).map(|family| family.choose("ipv4", "ipv6")) {
        if sections.iter().all(|section| section.name != name) {
            sections.push(Section::new(name));
        }
    }
    for section in &mut sections {
        let without = |keys: &[&str]| own_lines(&section.body, |line| !keys.contains(&ini::setting(line).0));
        let binding = format!("interface-name={}\n", card.name);
        section.body = match (&*section.name, new_id) {
            ("connection", None) => binding + &without(&["interface-name"]),
            ("connection", Some(id)) => {
                let rest = without(&["id", "uuid", "interface-name", "autoconnect-priority"]);
                format!("id={id}\n{binding}autoconnect-priority=999\n{rest}")
            }
            // A clone has another MAC address.
            ("ethernet" | "802-3-ethernet", _) => without(&["mac-address", "cloned-mac-address"]),
            ("ipv4", _) => render_family(card, Family::V4, section),
            ("ipv6", _) => render_family(card, Family::V6, section),
            _ => continue,
        };
    }
    sections.iter().map(Section::text).collect()
}

fn render_family(card: &Card, family: Family, section: &Section) -> String {
    if !family.is_given(card) {
        let method = family.choose("method=disabled\n", "method=ignore\n");
        let is_address = |line: &str| ini::setting(line).0.starts_with("address");
        if card.drops_other_addresses && section.body.lines().any(is_address) {
            return method.to_owned();
        }
        let was_given = section.body.contains(BEGIN);
        return block(if was_given { method } else { "" }) + &own_lines(&section.body, |_| true);
    }
    let is_replaced_route = |key: &str| {
        let has_table = section.value(&format!("{key}_options")).is_some_and(|options| options.contains("table="));
        let destination = section.value(key).and_then(|route| route.split([',', ';']).next());
        !has_table && destination.is_some_and(|destination| family::replaces_route(card, destination, family))
    };
    let kept = own_lines(&section.body, |line| {
        let key = ini::setting(line).0.trim_end_matches("_options");
        match key.trim_end_matches(|letter: char| letter.is_ascii_digit()) {
            "method" | "address" | "addresses" | "gateway" | "dns" => false,
            "never-default" => family.gateway(card).is_none(),
            "route" | "routes" => !is_replaced_route(key),
            _ => true,
        }
    });
    // Only the method `auto` listens to routers.
    let method = if family == Family::V6 && card.takes_router_routes { "auto" } else { "manual" };
    let mut ours = format!("method={method}\n");
    for (number, (address, prefix)) in (1..).zip(family.addresses(card)) {
        ours += &format!("address{number}={address}/{prefix}\n");
    }
    ours.extend(family.gateway(card).map(|gateway| format!("gateway={gateway}\n")));
    let keys = (1..).map(|number| format!("route{number}"));
    let free_keys = keys.filter(|key| kept.lines().all(|line| ini::setting(line).0 != key));
    for (Route { to, prefix, via }, key) in family.routes(card).filter(|route| route.prefix != 0).zip(free_keys) {
        ours += &format!("{key}={to}/{prefix}{}\n", via.map(|via| format!(",{via}")).unwrap_or_default());
    }
    block(&ours) + &kept
}
