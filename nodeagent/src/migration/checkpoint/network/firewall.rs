//! Looks for firewall rules that CRIU cannot bring back, and checks and trims what it has saved of them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, ensure};
use libc::NETLINK_NETFILTER;

use super::netlink::{self, Object, attribute, attributes, encode, text};
use super::proc_net;
use crate::host::programs;
use crate::migration::checkpoint::image::Image;
use crate::network::pause;

/// Lists of the tables of the legacy firewall in /proc/net, each with the program that CRIU saves them by.
const LEGACY: [(&str, Option<&str>); 3] = [
    ("ip_tables_names", Some("iptables-legacy-save")),
    ("ip6_tables_names", Some("ip6tables-legacy-save")),
    ("arp_tables_names", None),
];

/// Requests and attributes of linux/netfilter/nf_tables.h and linux/netfilter/ipset/ip_set.h.
const GET_TABLES: u16 = 10 << 8 | 1;
const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const TABLE_HAS_OWNER: u8 = 2;
const GET_RULES: u16 = 10 << 8 | 7;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
const EXTENSION_NAME: u16 = 1;
const GET_SETS: u16 = 6 << 8 | 7;
const SET_NAME: u16 = 2;
/// The attributes of a request for sets: version 6 of the protocol, and the flag for names alone.
const SET_PROTOCOL: (u16, &[u8]) = (1, &[6]);
const SET_NAMES_ONLY: (u16, &[u8]) = (6 | 0x4000, &[0, 0, 0, 2]);

/// Returns the first obstacle in the firewall of this thread's network namespace.
pub(super) fn obstacle() -> io::Result<Option<String>> {
    [extension, owned_table, ip_set, legacy_table].into_iter().find_map(|look| look().transpose()).transpose()
}

/// Returns family, name and number of rules of each table of nftables.
pub(super) fn tables() -> io::Result<Vec<(u8, String, usize)>> {
    let rules = netfilter(GET_RULES, &[])?;
    let count = |table: Object| {
        let is_in = |rule: &&Object| rule.header[0] == table.header[0] && rule.get(RULE_TABLE) == table.get(TABLE_NAME);
        (table.header[0], table.text(TABLE_NAME), rules.iter().filter(is_in).count())
    };
    Ok(netfilter(GET_TABLES, &[])?.into_iter().map(count).collect())
}

/// Errs if `nft` cannot load its own listing of the rules, which is the form in which CRIU saves them. A chain that
/// `iptables` has named `log` is such a case. Changes nothing.
pub fn check_listing(netns: &File) -> anyhow::Result<()> {
    let Some(nft) = programs::find("nft").filter(|_| has_tables(netns)) else { return Ok(()) };
    let check = || -> io::Result<Output> {
        let listed = Command::new(&nft).args(["list", "ruleset"]).stdin(Stdio::null()).output()?;
        let mut command = Command::new(&nft);
        command.args(["--check", "--file", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut checking = command.spawn()?;
        let mut input = checking.stdin.take().expect("it was piped");
        // A failure to write shows in the result.
        std::thread::spawn(move || input.write_all(&[b"flush ruleset\n", &listed.stdout[..]].concat()));
        checking.wait_with_output()
    };
    let checked = pause::within(netns, check).context("run nft")?;
    let said = String::from_utf8_lossy(&checked.stderr);
    let reason = said.lines().find_map(|line| line.split_once("Error: ")).map_or("no reason given", |(_, it)| it);
    let reason: String = reason.chars().take(100).collect();
    ensure!(checked.status.success(), "nft cannot load its firewall as `nft list ruleset` prints it: {reason}");
    Ok(())
}

/// Errs if the image lacks the firewall. A CRIU that was built without libnftables leaves it out silently.
pub fn check_saved(netns: &File, image: &Image) -> anyhow::Result<()> {
    let is_saved = image.files()?.iter().any(|name| name.starts_with("nftables-"));
    ensure!(is_saved || !has_tables(netns), "the criu of its node cannot save the rules of nftables");
    Ok(())
}

/// Removes the dumps of iptables-legacy that say nothing. CRIU writes them if the node has that program, and then
/// needs it on the target too.
pub fn drop_empty_dumps(image: &Image) -> io::Result<()> {
    for name in image.files()?.iter().filter(|name| name.starts_with("iptables-") || name.starts_with("ip6tables-")) {
        if is_empty_dump(&String::from_utf8_lossy(&fs::read(image.0.join(name))?)) {
            fs::remove_file(image.0.join(name))?;
        }
    }
    Ok(())
}

/// Whether the output of `iptables-save` has only built-in chains that accept everything.
fn is_empty_dump(dump: &str) -> bool {
    let is_open_chain = |line: &str| line.starts_with(':') && line.split(' ').nth(1) == Some("ACCEPT");
    dump.lines().all(|line| line.starts_with(['#', '*']) || matches!(line, "" | "COMMIT") || is_open_chain(line))
}

fn has_tables(netns: &File) -> bool {
    pause::within(netns, || netfilter(GET_TABLES, &[])).is_ok_and(|tables| !tables.is_empty())
}

/// Finds a rule that uses an extension of iptables. nft lists it in words that it cannot load, or that iptables cannot read.
fn extension() -> io::Result<Option<String>> {
    let in_rule = |rule: Object| {
        let mut expressions = attributes(rule.get(RULE_EXPRESSIONS)).map(|(_, expression)| expression);
        let found = expressions.find(|it| matches!(&*text(it, EXPRESSION_NAME), "match" | "target"))?;
        let (name, chain) = (text(attribute(found, EXPRESSION_DATA), EXTENSION_NAME), rule.text(RULE_CHAIN));
        Some(format!("a rule in chain {chain} with the iptables extension {name}"))
    };
    Ok(netfilter(GET_RULES, &[])?.into_iter().find_map(in_rule))
}

/// Finds a table that belongs to the socket of a program, as that of firewalld. CRIU would become its owner, and end.
fn owned_table() -> io::Result<Option<String>> {
    let has_owner = |table: &Object| table.get(TABLE_FLAGS).last().is_some_and(|flags| flags & TABLE_HAS_OWNER != 0);
    let table = netfilter(GET_TABLES, &[])?.into_iter().find(has_owner);
    Ok(table.map(|table| format!("the nftables table {} with the flag owner", table.text(TABLE_NAME))))
}

fn ip_set() -> io::Result<Option<String>> {
    // The request would load the module.
    if !Path::new("/sys/module/ip_set").exists() {
        return Ok(None);
    }
    let sets = netfilter(GET_SETS, &[SET_PROTOCOL, SET_NAMES_ONLY])?;
    Ok(sets.first().map(|set| format!("the ipset {}", set.text(SET_NAME))))
}

/// Finds a table that CRIU would leave out silently, because the node lacks the program for it.
fn legacy_table() -> io::Result<Option<String>> {
    for (list, _) in LEGACY.into_iter().filter(|(_, program)| program.and_then(programs::find).is_none()) {
        if let Some(name) = proc_net(list)?.lines().next() {
            return Ok(Some(format!("the table {name} of iptables-legacy or arptables-legacy")));
        }
    }
    Ok(None)
}

/// Lists objects of netfilter, of all families.
fn netfilter(request: u16, attributes: &[(u16, &[u8])]) -> io::Result<Vec<Object>> {
    let attributes: Vec<u8> = attributes.iter().flat_map(|(kind, value)| encode(*kind, value)).collect();
    netlink::list(NETLINK_NETFILTER, request, &[0; 4], &attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_is_empty_unless_it_has_a_rule_a_policy_or_a_chain_of_its_own() {
        let dump = |line: &str| format!("# Generated\n*filter\n:INPUT ACCEPT [0:0]\n{line}COMMIT\n# Completed\n");
        assert!(is_empty_dump("") && is_empty_dump(&dump("")));
        for line in ["-A INPUT -j ACCEPT\n", ":FORWARD DROP [0:0]\n", ":mine - [0:0]\n"] {
            assert!(!is_empty_dump(&dump(line)), "{line}");
        }
    }
}
