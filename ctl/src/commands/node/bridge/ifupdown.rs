//! Rewrites the files of ifupdown so that a bridge takes over the stanzas of a card. Other lines stay byte for byte.
//! The syntax follows `config.c` of ifupdown 0.8, the options `bridge-utils-interfaces(5)`.

use std::path::{Path, PathBuf};

use super::card::Card;
use super::plan::{BridgePlan, File, MTU_DEFAULT, Trial, mentions};

/// All stanzas in one file, for `ifup --interfaces`.
const TRIAL: &str = "/run/quorate-bridge/interfaces";
/// Beginnings of the options that concern the hardware, or that create a bond or a VLAN. They stay with the card.
const OF_THE_CARD: [&str; 10] =
    ["bond", "slaves", "vlan", "link-", "ethernet-", "driver-", "hardware-", "offload-", "wpa-", "wireless-"];

/// A line with its continuation lines.
struct Line<'a> {
    file: &'a Path,
    text: &'a str,
    /// None for a comment.
    words: Vec<String>,
    /// The interface in whose stanza it stands; empty outside of one.
    stanza: String,
}

impl Line<'_> {
    fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", String::as_str)
    }

    fn starts_at_boot(&self) -> bool {
        matches!(self.word(0), "auto" | "allow-auto" | "allow-hotplug")
    }

    /// Returns the program of a line such as `up /sbin/ip …`, without its folder.
    fn program(&self) -> &str {
        let is_command = matches!(self.word(0), "pre-up" | "up" | "post-up" | "pre-down" | "down" | "post-down");
        self.word(1).rsplit('/').next().filter(|_| is_command).unwrap_or("")
    }

    fn stays_with(&self, card: &Card) -> bool {
        self.stanza == card.name
            && (self.program() == "ethtool" || OF_THE_CARD.iter().any(|it| self.word(0).starts_with(it)))
    }

    fn sets_address_or_route(&self) -> bool {
        let object = self.words.iter().skip(2).find(|word| !word.starts_with('-'));
        self.program() == "route"
            || (self.program() == "ip" && object.is_some_and(|it| it.starts_with(['a', 'r', 'n'])))
    }
}

fn lines(file: &File) -> Vec<Line<'_>> {
    let (mut lines, mut stanza, mut start, mut end) = (Vec::new(), String::new(), 0, 0);
    for piece in file.text.split_inclusive('\n') {
        end += piece.len();
        let text = &file.text[start..end];
        let is_comment = text.trim_start().starts_with('#');
        if !is_comment && text.ends_with("\\\n") && end < file.text.len() {
            continue;
        }
        start = end;
        let words: Vec<String> =
            text.replace("\\\n", "").split_whitespace().filter(|_| !is_comment).map(str::to_owned).collect();
        match words.first().map_or("", String::as_str) {
            "iface" => stanza = words.get(1).cloned().unwrap_or_default(),
            "auto" | "mapping" | "rename" | "no-auto-down" | "no-scripts" => stanza.clear(),
            word if word.starts_with("allow-") || word.starts_with("source") => stanza.clear(),
            _ => {}
        }
        lines.push(Line { file: &file.path, text, words, stanza: stanza.clone() });
    }
    lines
}

/// Returns the files that `file` includes. `list` returns the files of a folder.
pub fn included(file: &File, list: impl Fn(&Path) -> Vec<PathBuf>) -> Vec<PathBuf> {
    lines(file).iter().flat_map(|line| included_by(line, &list)).collect()
}

fn included_by(line: &Line<'_>, list: &impl Fn(&Path) -> Vec<PathBuf>) -> Vec<PathBuf> {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut paths = Vec::new();
    for word in line.words.iter().skip(1).filter(|_| line.word(0).starts_with("source")) {
        let path = line.file.with_file_name("").join(word.trim_matches(['"', '\'']));
        let pattern = name(&path);
        let is_folder = line.word(0) != "source";
        let fits = |name: &str| match pattern.split_once('*') {
            _ if is_folder => name.chars().all(|it| it.is_ascii_alphanumeric() || "_-".contains(it)),
            Some((head, tail)) => {
                !name.starts_with('.') && name.strip_prefix(head).is_some_and(|it| it.ends_with(tail))
            }
            None => name == pattern,
        };
        let folder = if is_folder { path } else { path.with_file_name("") };
        paths.extend(list(&folder).into_iter().filter(|it| fits(&name(it))));
    }
    paths
}

/// Appends the lines of `file` and of the files that it includes, in the order in which ifupdown reads them.
fn flatten<'a>(file: &'a File, files: &'a [File], all: &mut Vec<Line<'a>>) {
    let list = |folder: &Path| {
        let mut paths: Vec<_> =
            files.iter().map(|it| it.path.clone()).filter(|it| it.parent() == Some(folder)).collect();
        paths.sort();
        paths
    };
    for line in lines(file) {
        let paths = included_by(&line, &list);
        all.push(line);
        for next in paths.iter().filter_map(|path| files.iter().find(|it| it.path == *path)) {
            if all.iter().all(|line| line.file != next.path) {
                flatten(next, files, all);
            }
        }
    }
}

/// Returns the plan, or nothing if the card has no stanza. `files` begins with `/etc/network/interfaces`.
pub fn plan(files: &[File], card: &Card, bridge: &str) -> Option<BridgePlan> {
    let mut all = Vec::new();
    flatten(files.first()?, files, &mut all);
    let first = all.iter().position(|line| line.stanza == card.name)?;
    // An alias such as `eth0:1` is a further address of the card.
    let is_own = |word: &str| word.split(':').next() == Some(&card.name);
    let renamed = |text: &str| -> String {
        let rename =
            |word: &str| if is_own(word.trim_end()) { word.replacen(&card.name, bridge, 1) } else { word.to_owned() };
        text.split_inclusive(char::is_whitespace).map(rename).collect()
    };
    let kept: String =
        all.iter().filter(|it| it.stays_with(card)).map(|it| format!("{}\n", it.text.trim_end())).collect();
    let successors = |name: &String| {
        let port = (*name == card.name && !kept.is_empty()).then(|| name.clone());
        port.into_iter().chain([renamed(name)])
    };

    let (mut plan, mut texts, mut old_names) = (BridgePlan::default(), Vec::new(), vec![card.name.clone()]);
    for (at, line) in all.iter().enumerate() {
        let mut is_understood = !mentions(line.text, bridge);
        let text = if line.starts_at_boot() && line.words.iter().any(|it| is_own(it)) {
            let (own, others): (Vec<String>, Vec<String>) = line.words[1..].iter().cloned().partition(|it| is_own(it));
            old_names.extend(own.iter().filter(|it| **it != card.name).cloned());
            let auto = |names: &[String]| names.iter().flat_map(successors).collect::<Vec<_>>().join(" ");
            // No hotplug event ever announces a bridge.
            match line.word(0) == "allow-hotplug" && !others.is_empty() {
                true => format!("allow-hotplug {}\nauto {}\n", others.join(" "), auto(&own)),
                false => format!("auto {}\n", auto(&line.words[1..])),
            }
        } else if at == first {
            let port =
                if kept.is_empty() { String::new() } else { format!("iface {} inet manual\n{kept}\n", card.name) };
            format!("{port}{}\n{}", renamed(line.text.trim_end()), bridge_options(&all[at + 1..], card))
        } else if line.stays_with(card) {
            String::new()
        } else if is_own(&line.stanza) && (line.word(0) == "iface" || line.sets_address_or_route()) {
            renamed(line.text)
        } else {
            is_understood &= line.word(0).starts_with("source") || !mentions(line.text, &card.name);
            line.text.to_owned()
        };
        if !is_understood {
            plan.obstacles.push(format!(
                "`{}` in {} must be adapted by hand",
                line.words.join(" "),
                line.file.display()
            ));
        }
        texts.push(if line.text.ends_with("\r\n") { text.replace("\r\n", "\n").replace('\n', "\r\n") } else { text });
    }
    if !all.iter().any(|line| line.starts_at_boot() && line.words.contains(&card.name)) {
        plan.obstacles.push(format!("no line `auto {}` brings the interface up at boot", card.name));
    }
    for file in files {
        let text: String =
            all.iter().zip(&texts).filter(|(line, _)| line.file == file.path).map(|(_, it)| &**it).collect();
        plan.files.extend((text != file.text).then(|| File::new(&file.path, text)));
    }

    let stanzas = all.iter().zip(&texts).filter(|(line, _)| !line.word(0).starts_with("source"));
    let stanzas: String = stanzas.map(|(_, text)| format!("{}\n", text.trim_end())).collect();
    let new_names: Vec<String> = old_names.iter().flat_map(successors).collect();
    plan.trial = trial(stanzas, &old_names, &new_names);
    Some(plan)
}

/// Returns the options that make a stanza that of a bridge. `rest` begins behind its first line.
fn bridge_options(rest: &[Line<'_>], card: &Card) -> String {
    let Card { name, mac, mtu, .. } = card;
    let stanza = rest.iter().take_while(|line| line.stanza == *name && line.word(0) != "iface");
    let stanza: Vec<_> = stanza.filter(|line| !line.words.is_empty()).collect();
    let indent = stanza.first().map_or("    ", |line| &line.text[..line.text.len() - line.text.trim_start().len()]);
    let mut options = vec![
        format!("bridge_ports {name}"),
        format!("bridge_hw {mac}"),
        "bridge_stp off".to_owned(),
        "bridge_fd 0".to_owned(),
    ];
    // The driver of a card may be loaded late in the boot.
    options.extend(card.kind().is_none().then(|| format!("bridge_waitport 30 {name}")));
    // An MTU from DHCP or from another stanza would reach the bridge, but not its port.
    let lacks_mtu = *mtu != MTU_DEFAULT && stanza.iter().all(|line| line.word(0) != "mtu");
    options.extend(lacks_mtu.then(|| format!("mtu {mtu}")));
    options.iter().map(|option| format!("{indent}{option}\n")).collect()
}

fn trial(stanzas: String, old_names: &[String], new_names: &[String]) -> Trial {
    let command = |words: &str, names: &[String]| words.split(' ').map(str::to_owned).chain(names.to_vec()).collect();
    let reversed = |names: &[String]| names.iter().rev().cloned().collect::<Vec<_>>();
    Trial {
        files: vec![File::new(TRIAL, stanzas)],
        start: vec![
            command("ifdown", &reversed(old_names)),
            // An address that was added by hand would keep its route through the port.
            command("ip address flush dev", &old_names[..1]),
            command(&format!("ifup --interfaces {TRIAL}"), new_names),
        ],
        stop: vec![command(&format!("ifdown --force --interfaces {TRIAL}"), &reversed(new_names))],
        restore: vec![command("ifup --force --ignore-errors", old_names)],
    }
}
