//! Edits /etc/network/interfaces and the files that it sources, for ifupdown, ifupdown2, ifupdown-ng and busybox.
//! Our lines come first in a stanza, so that the system's hooks find the address and the default route.

use std::net::Ipv4Addr;

use super::family::{self, Family};
use super::files::{BEGIN, FILES_MAX, Files, block, matches, own_lines, split};
use super::resolver;
use crate::network::layout::Card;

const MAIN: &str = "etc/network/interfaces";
/// Patterns of the words that begin a stanza.
const STANZAS: [&str; 9] =
    ["auto", "allow-*", "iface", "mapping", "no-auto-down", "no-scripts", "rename", "source*", "template"];
const HOOKS: [&str; 6] = ["pre-up", "up", "post-up", "pre-down", "down", "post-down"];

struct File {
    path: String,
    stanzas: Vec<Stanza>,
}

#[derive(Default)]
struct Stanza {
    /// The first line with its line break. It is empty for the comments at the top of a file.
    header: String,
    body: String,
}

/// Holds what the stanzas so far have set up.
struct Editor<'a, 'b> {
    cards: &'a [Card],
    /// ifupdown2 accepts an address that exists, and runs hooks again at each reload.
    is_ifupdown2: bool,
    /// These are the DNS servers for resolvconf, if it is in use.
    servers: &'b [&'b str],
    configured: Vec<(&'a str, Family)>,
    claimed: Vec<&'a str>,
}

/// Returns the interfaces for which the system has settings of its own. Those in `elsewhere` get no new stanza, because
/// NetworkManager ignores an interface that has one.
pub(super) fn write<'a>(files: &Files<'_>, cards: &'a [Card], elsewhere: &[&str], servers: &[&str]) -> Vec<&'a str> {
    let mut sources = Vec::new();
    read(files, MAIN, &mut sources);
    let lists = sources.iter().flat_map(|file| &file.stanzas).filter(|stanza| stanza.is_auto());
    let automatic: Vec<String> = lists.flat_map(|stanza| words(&stanza.header)).map(str::to_owned).collect();
    let (editable, taken): (Vec<File>, Vec<File>) = sources.into_iter().partition(|it| files.may_change(&it.path));
    let mut editor = Editor {
        cards,
        is_ifupdown2: files.has("usr/share/ifupdown2"),
        servers: if resolver::uses_resolvconf(files) { servers } else { &[] },
        configured: Vec::new(),
        claimed: Vec::new(),
    };
    let stanzas = editable.iter().flat_map(|file| &file.stanzas);
    let former: Vec<&str> = stanzas.filter(|it| it.body.contains(BEGIN)).filter_map(|it| Some(it.iface()?.0)).collect();
    let mut main = None;
    for file in &editable {
        let is_of_template = files.is_of_template(&file.path);
        let edit = |stanza: &Stanza| match stanza.is_auto() {
            true => without_missing(stanza, cards, &former),
            false => editor.edit(stanza, is_of_template).unwrap_or_else(|| stanza.text()),
        };
        let text: String = file.stanzas.iter().map(edit).collect();
        if file.path == MAIN {
            main = Some(text);
        } else if text != file.stanzas.iter().map(Stanza::text).collect::<String>() {
            files.write(&file.path, 0o644, &text);
        }
    }
    for (name, family, _) in taken.iter().flat_map(|file| &file.stanzas).filter_map(Stanza::iface) {
        editor.configured.extend(cards.iter().find(|card| card.name == name).map(|card| (&*card.name, family)));
    }
    if let Some(mut text) = main {
        for card in cards.iter().filter(|it| !elsewhere.contains(&&*it.name) || editor.claimed.contains(&&*it.name)) {
            // busybox refuses a file that lists an interface twice.
            if !automatic.contains(&card.name) {
                text += &format!("\nauto {}\n", card.name);
            }
            for family in Family::given(card).filter(|family| !editor.configured.contains(&(&card.name, *family))) {
                text += &editor.manual_stanza(card, family);
            }
        }
        files.write(MAIN, 0o644, &text);
    }
    editor.claimed
}

/// Adds a file and those that it sources to `sources`, each once.
fn read(files: &Files<'_>, path: &str, sources: &mut Vec<File>) {
    let is_new = sources.len() < FILES_MAX && sources.iter().all(|file| file.path != path);
    let Some(text) = is_new.then(|| files.read(path)).flatten() else { return };
    let (mut stanzas, mut sourced) = (vec![Stanza::default()], Vec::new());
    for line in logical_lines(&text) {
        let words = words(&line);
        let patterns = words.iter().skip(1).map(|pattern| resolve(split(path).0, pattern.trim_matches(['"', '\''])));
        let keyword = words.first().copied().unwrap_or_default();
        match keyword {
            "source" => sourced.extend(patterns.flat_map(|pattern| files.glob(&pattern))),
            "source-directory" | "source-dir" => {
                let paths = patterns.flat_map(|folder| files.glob(&format!("{folder}/*")));
                sourced.extend(paths.filter(|path| !matches("*[!a-zA-Z0-9_-]*", split(path).1)));
            }
            _ => {}
        }
        sourced.truncate(FILES_MAX);
        match STANZAS.iter().any(|pattern| matches(pattern, keyword)) {
            true => stanzas.push(Stanza { header: line, body: String::new() }),
            false => stanzas.last_mut().expect("there is a first stanza").body += &line,
        }
    }
    sources.push(File { path: path.to_owned(), stanzas });
    sourced.iter().for_each(|path| read(files, path, sources));
}

/// Returns a path from the root, without `.` and `..`.
fn resolve(folder: &str, path: &str) -> String {
    let mut parts: Vec<&str> = if path.starts_with('/') { Vec::new() } else { folder.split('/').collect() };
    for part in path.split('/').take(FILES_MAX) {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the lines with their line breaks. A line that ends with a backslash includes the next.
fn logical_lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines() {
        match lines.last_mut().filter(|last| last.ends_with("\\\n") && !last.trim_start().starts_with('#')) {
            Some(last) => last.extend([line, "\n"]),
            None => lines.push(format!("{line}\n")),
        }
    }
    lines
}

fn words(line: &str) -> Vec<&str> {
    line.split_ascii_whitespace().filter(|word| *word != "\\").take_while(|word| !word.starts_with('#')).collect()
}

/// Removes the interfaces that the container lacks from an `auto` line, because `ifup -a` would fail.
/// venet0 is the interface of OpenVZ.
fn without_missing(stanza: &Stanza, cards: &[Card], former: &[&str]) -> String {
    let is_missing = |name: &str| {
        let is_from_host = matches("eth[0-9]", name) || name == "venet0" || former.contains(&name);
        is_from_host && cards.iter().all(|card| card.name != name)
    };
    let alias_of = |name: &str| name.split(':').next().is_some_and(|parent| parent == "venet0" && is_missing(parent));
    let listed = words(&stanza.header);
    let kept: Vec<&str> = listed.iter().copied().filter(|name| !is_missing(name) && !alias_of(name)).collect();
    match kept.len() {
        count if count == listed.len() => stanza.text(),
        1 => stanza.body.clone(),
        _ => format!("{}\n{}", kept.join(" "), stanza.body),
    }
}

impl Stanza {
    fn text(&self) -> String {
        format!("{}{}", self.header, self.body)
    }

    fn is_auto(&self) -> bool {
        matches!(words(&self.header)[..], ["auto" | "allow-auto", ..])
    }

    /// Returns name, family and method. ifupdown2 and ifupdown-ng need only the name.
    fn iface(&self) -> Option<(&str, Family, &str)> {
        match words(&self.header)[..] {
            ["iface", name, "inet", method, ..] => Some((name, Family::V4, method)),
            ["iface", name, "inet6", method, ..] => Some((name, Family::V6, method)),
            ["iface", name] | ["iface", name, "inherits", _] => Some((name, Family::V4, "static")),
            _ => None,
        }
    }

    /// Returns the body without the lines of earlier starts. Versions before 0.5 did not enclose theirs.
    fn own_body(&self, name: &str) -> String {
        let Some(rest) = self.body.strip_prefix(&format!("    up ip link set {name} up\n    up ip addr replace "))
        else {
            return own_lines(&self.body, |_| true);
        };
        let rest = rest.split_once('\n').unwrap_or_default().1;
        own_lines(rest, |line| !matches(&format!("up ip route replace default via * dev {name}"), line))
    }
}

impl Editor<'_, '_> {
    /// Returns the new text of a stanza, or `None` if it stays.
    fn edit(&mut self, stanza: &Stanza, is_of_template: bool) -> Option<String> {
        let (name, family, method) = stanza.iface()?;
        let body = stanza.own_body(name);
        let has_our_lines = body != stanza.body;
        let parent = name.split(':').next()?;
        let Some(card) = self.cards.iter().find(|card| card.name == parent) else {
            let is_unused = has_our_lines || (is_of_template && method == "dhcp" && matches("eth[0-9]", name));
            return is_unused.then(|| header(name, family, "manual") + &body);
        };
        let mut lines = logical_lines(&body);
        let has_given_address = |line: &String| matches!(words(line)[..], ["address", it, ..] if is_given(card, it));
        let is_alias = parent != name;
        if is_alias && !lines.iter().any(has_given_address) {
            return None;
        }
        // Templates ask DHCP in both families, but a container takes no addresses beside its own.
        let is_of_original = card.drops_other_addresses && lines.iter().any(has_given_address);
        let is_ours =
            family.is_given(card) || has_our_lines || is_of_original || (is_of_template && method != "static");
        lines.retain(|line| !is_replaced(card, line, is_ours));
        lines.iter_mut().for_each(|line| disarm_hook(card, line));
        let inherits = stanza.header.find(" inherits ").map(|start| &stanza.header[start..]);
        let has_options = inherits.is_some() || lines.iter().any(|line| !words(line).is_empty());
        let is_emptied = is_of_original && (is_alias || !family.is_given(card));
        let is_bare = !has_options && (is_of_template || is_emptied || method == "manual");
        if !is_bare {
            self.claimed.push(&card.name);
        }
        let head = if !is_ours {
            return Some(stanza.header.clone() + &lines.concat());
        } else if is_alias || !family.is_given(card) || self.configured.contains(&(&card.name, family)) {
            header(name, family, "manual")
        } else {
            self.configured.push((&card.name, family));
            if is_bare { self.manual_stanza(card, family) } else { self.static_stanza(card, family, &lines) }
        };
        Some(head.replacen('\n', inherits.unwrap_or("\n"), 1) + &lines.concat())
    }

    /// This form never takes the address away, so it can stand beside another manager.
    fn manual_stanza(&self, card: &Card, family: Family) -> String {
        let lines = format!("    up ip link set {} up\n{}", card.name, self.commands(card, family));
        header(&card.name, family, "manual") + &block(&lines)
    }

    /// With this form, options such as `mtu` count and hooks get variables such as `IF_ADDRESS`.
    fn static_stanza(&self, card: &Card, family: Family, options: &[String]) -> String {
        let (name, ip) = (&card.name, family.choose("ip", "ip -6"));
        let (address, prefix) = family.addresses(card).next().expect("the family is given");
        let netmask = match family {
            Family::V4 => Ipv4Addr::from(!u32::MAX.unbounded_shr(prefix.into())).to_string(),
            Family::V6 => prefix.to_string(),
        };
        // A gateway outside the subnet must wait for the route to it.
        let gateway = family.gateway(card).filter(|gateway| card.routes.iter().all(|route| route.to != *gateway));
        let mut lines = format!("    address {address}\n    netmask {netmask}\n");
        lines.extend(gateway.map(|gateway| format!("    gateway {gateway}\n")));
        if self.is_ifupdown2 {
            // ifupdown2 sets the MTU through /sys, which is read-only.
            for option in options {
                if let ["mtu", mtu] = words(option)[..] {
                    lines += &format!("    up ip link set {name} mtu {mtu}\n");
                }
            }
        } else {
            // The method fails if the address or the route exists, as both do at boot.
            let route = gateway.map(|gateway| format!("route del default via {gateway}"));
            let addresses = family.addresses(card).map(|(address, prefix)| format!("addr del {address}/{prefix}"));
            for command in route.into_iter().chain(addresses) {
                lines += &format!("    pre-up {ip} {command} dev {name} 2>/dev/null || true\n");
            }
        }
        let mut rest = card.clone();
        rest.addresses.retain(|(other, _)| *other != address);
        rest.routes.retain(|route| route.prefix != 0 || gateway.is_none());
        header(name, family, "static") + &block(&(lines + &self.commands(&rest, family)))
    }

    /// Returns the lines that set addresses, routes and DNS servers.
    fn commands(&self, card: &Card, family: Family) -> String {
        let (name, ip, mut lines) = (&card.name, family.choose("ip", "ip -6"), String::new());
        for (address, prefix) in family.addresses(card) {
            let broadcast = if address.is_ipv4() && prefix < 31 { " broadcast +" } else { "" };
            lines += &format!("    up {ip} addr replace {address}/{prefix}{broadcast} dev {name}\n");
        }
        for route in family.routes(card) {
            lines += &format!("    up {ip} route replace {} dev {name}\n", family::route_arguments(route));
        }
        if !self.servers.is_empty() {
            lines += &format!("    dns-nameservers {}\n", self.servers.join(" "));
        }
        lines
    }
}

fn header(name: &str, family: Family, method: &str) -> String {
    format!("iface {name} {} {method}\n", family.choose("inet", "inet6"))
}

/// In a copy every address counts as given, so that it is removed.
fn is_given(card: &Card, address: &str) -> bool {
    let is_listed = |address| card.addresses.iter().any(|(given, _)| *given == address);
    family::parse(address).is_some_and(|(address, _)| card.drops_other_addresses || is_listed(address))
}

/// Whether our settings replace an option. `is_ours` tells whether we set the family of its stanza.
fn is_replaced(card: &Card, line: &str, is_ours: bool) -> bool {
    match words(line)[..] {
        // The node drops frames from any other MAC address than the given one.
        ["hwaddress", ..] => true,
        ["address" | "gateway", address, ..] => family::replaces_address(card, address),
        ["netmask" | "broadcast" | "network" | "pointopoint" | "dns-nameservers" | "dns-nameserver", ..]
        | ["hostname", ..]
        | ["use", "dhcp"] => is_ours,
        [hook, ref command @ ..] if HOOKS.contains(&hook) => {
            let script = command.join(" ").replace("&&", ";");
            script.trim_end_matches(';').split(';').all(|command| is_replaced_command(card, &words(command)))
        }
        _ => false,
    }
}

/// Puts `true` in place of the replaced commands of a hook that has others too.
fn disarm_hook(card: &Card, line: &mut String) {
    let Some((hook, script)) = line.trim().split_once(char::is_whitespace).filter(|it| HOOKS.contains(&it.0)) else {
        return;
    };
    let disarm = |command: &str| {
        let is_plain = !command.contains(['\'', '"', '(', ')', '`', '|', '#']);
        if is_plain && is_replaced_command(card, &words(command)) { " true " } else { command }.to_owned()
    };
    let lists = script.split(';').map(|list| list.split("&&").map(disarm).collect::<Vec<_>>().join("&&"));
    let disarmed = lists.collect::<Vec<_>>().join(";");
    if disarmed != script {
        *line = format!("    {hook} {}\n", disarmed.trim());
    }
}

/// Whether a command only sets a gateway or a given address, as those of Proxmox, vzctl and hosting companies do. It
/// would fail because that exists, and the hooks after it would not run.
fn is_replaced_command(card: &Card, command: &[&str]) -> bool {
    let Some((program, arguments)) = command.split_first() else { return false };
    let is_other_device = |pair: &[&str]| pair[0] == "dev" && pair[1] != card.name && !pair[1].contains("IFACE");
    if arguments.iter().any(|it| ["table", "metric", "from", "change"].contains(it))
        || arguments.windows(2).any(is_other_device)
    {
        return false;
    }
    let is_v6 = arguments.iter().any(|word| ["-6", "inet6"].contains(word) || word.contains(':'));
    let is_operand = |word: &&str| !word.starts_with('-') && !["inet", "inet6"].contains(word);
    let operands: Vec<&str> = arguments.iter().copied().filter(is_operand).collect();
    match (split(program).1, &operands[..]) {
        ("ip", ["route" | "ro" | "r", _, destination, ..]) | ("route", [_, destination, ..]) => {
            family::replaces_route(card, destination, if is_v6 { Family::V6 } else { Family::V4 })
        }
        ("ip", ["address" | "addr" | "a", _, address, ..]) => is_given(card, address),
        ("ifconfig", [name, rest @ ..]) if card.drops_other_addresses && name.split(':').next() == Some(&card.name) => {
            rest.iter().any(|word| is_given(card, word))
        }
        ("ifconfig", [name, "add" | "del", address] | [name, address]) if *name == card.name => {
            is_given(card, address) || ["0", "127.0.0.2"].contains(address)
        }
        _ => false,
    }
}
