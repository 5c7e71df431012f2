//! Whether the node's own firewall drops what goes to published ports. Docker and ufw set the policy of the chain FORWARD to
//! DROP. An accept in another table does not help, so the operator must allow it in that chain.
//! In: what `iptables -S` lists. Out: what is dropped, with the command that ends it.
//! Absent: rules made with `nft` alone. A rule that cannot be judged counts as one that lets packets pass.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::host::{command, programs};

/// Firewalls change rarely, and each look runs two programs.
const EVERY: Duration = Duration::from_secs(10);
/// Another program may hold the lock of the rules.
const WITHIN: Duration = Duration::from_secs(5);
/// Chains that call each other without end are refused by the kernel; this only bounds the walk.
const DEPTH_MAX: usize = 32;

/// The rules for forwarded packets of both families.
#[derive(Clone, Debug, Default)]
pub struct Firewall {
    v4: Family,
    v6: Family,
    looked: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
struct Family {
    program: &'static str,
    rules: Rules,
    /// The interface of the default route, where others' packets arrive.
    uplink: Option<String>,
}

/// The table `filter`: chains with their rules, as words.
#[derive(Clone, Debug, Default)]
struct Rules {
    drops_by_default: bool,
    chains: BTreeMap<String, Vec<Vec<String>>>,
}

/// Source and target of packets, as interfaces.
#[derive(Clone, Copy, Debug)]
struct PacketPath<'a> {
    from: &'a str,
    to: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Match {
    No,
    Perhaps,
    Yes,
}

/// The node's own firewall drops packets of containers.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{advice}")]
pub struct Dropped {
    /// Names the chain, and the commands that let the packets pass.
    advice: String,
}

impl Firewall {
    /// Reads the rules, if the last look was long ago. What cannot be read stays as it was.
    pub fn refresh(&mut self) {
        if self.looked.is_some_and(|at| at.elapsed() < EVERY) || !rustix::process::geteuid().is_root() {
            return;
        }
        self.looked = Some(Instant::now());
        self.v4.refresh("iptables", "ip_tables_names", "route");
        self.v6.refresh("ip6tables", "ip6_tables_names", "ipv6_route");
    }

    /// Why nothing gets from ports of this node to containers on `bridge`, and what ends that.
    pub(super) fn to_published_ports(&self, bridge: &str, is_v4: bool) -> Result<(), Dropped> {
        let family = if is_v4 { &self.v4 } else { &self.v6 };
        if family.rules.pass(PacketPath { from: family.uplink.as_deref().unwrap_or(bridge), to: bridge }) {
            return Ok(());
        }
        let advice = format!(
            "its firewall drops packets to containers on {bridge} (chain FORWARD, as Docker and ufw set it); `{} -I FORWARD \
             -m conntrack --ctstate DNAT -j ACCEPT` lets them pass until the firewall is loaded again",
            family.program
        );
        Err(Dropped { advice })
    }
}

impl Family {
    fn refresh(&mut self, program: &'static str, tables: &str, routes: &str) {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        self.program = program;
        self.uplink = uplink(&text(&format!("/proc/thread-self/net/{routes}")));
        let Some(path) = programs::find(program) else {
            self.rules = Rules::default();
            return;
        };
        // The old kind makes the table that it is asked for.
        let is_legacy = fs::canonicalize(&path).is_ok_and(|path| path.to_string_lossy().contains("legacy"));
        if is_legacy && !text(&format!("/proc/thread-self/net/{tables}")).lines().any(|table| table == "filter") {
            self.rules = Rules::default();
            return;
        }
        if let Some(listed) = list(&path) {
            self.rules = Rules::parse(&listed);
        }
    }
}

fn list(program: &Path) -> Option<String> {
    let mut command = Command::new(program);
    let child = command.arg("-S").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let output = command::output(child, WITHIN).ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The interface of the default route: of IPv4 the first column, of IPv6 the last.
fn uplink(routes: &str) -> Option<String> {
    let mut interfaces = routes.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            [interface, "00000000", _, _, _, _, _, "00000000", ..] => Some(interface),
            [to, "00", .., interface] if to.len() == 32 && to.bytes().all(|digit| digit == b'0') => Some(interface),
            _ => None,
        }
    });
    interfaces.find(|interface| *interface != "lo").map(str::to_owned)
}

impl Rules {
    fn parse(listed: &str) -> Rules {
        let mut rules = Rules::default();
        for line in listed.lines() {
            let mut words = words(line).into_iter();
            match (words.next().as_deref(), words.next()) {
                (Some("-P"), Some(chain)) if chain == "FORWARD" => {
                    rules.drops_by_default = words.next().as_deref() == Some("DROP");
                }
                (Some("-A"), Some(chain)) => rules.chains.entry(chain).or_default().push(words.collect()),
                _ => {}
            }
        }
        rules
    }

    /// Whether new connections get through, as far as the rules tell.
    fn pass(&self, way: PacketPath<'_>) -> bool {
        self.walk("FORWARD", way, 0).unwrap_or(!self.drops_by_default)
    }

    /// Decision of a chain. `None` if packets leave it undecided.
    fn walk(&self, chain: &str, way: PacketPath<'_>, depth: usize) -> Option<bool> {
        let mut may_have_returned = false;
        for rule in self.chains.get(chain).into_iter().flatten() {
            let (found, target) = way.meets(rule);
            if found == Match::No {
                continue;
            }
            let verdict = match target {
                "ACCEPT" => Some(true),
                "DROP" | "REJECT" => Some(false),
                "RETURN" if found == Match::Yes => return None,
                "RETURN" => {
                    may_have_returned = true;
                    None
                }
                _ if depth < DEPTH_MAX => self.walk(target, way, depth + 1),
                _ => None,
            };
            // A rule that may not apply drops nothing for certain, nor does one that packets may not reach.
            if verdict == Some(true) || (verdict == Some(false) && found == Match::Yes && !may_have_returned) {
                return verdict;
            }
        }
        None
    }
}

impl PacketPath<'_> {
    /// Whether a rule applies to new connections of this way, and its target.
    fn meets<'a>(&self, rule: &'a [String]) -> (Match, &'a str) {
        let (mut found, mut negated) = (Match::Yes, false);
        let mut words = rule.iter().map(String::as_str);
        while let Some(word) = words.next() {
            let holds = match word {
                "!" => {
                    negated = true;
                    continue;
                }
                "-j" | "-g" => return (found, words.next().unwrap_or_default()),
                "-m" | "--comment" => {
                    words.next();
                    continue;
                }
                "-i" => Some(is_interface(words.next(), self.from)),
                "-o" => Some(is_interface(words.next(), self.to)),
                "--physdev-is-bridged" => Some(false),
                // Pings alone are of no use.
                "-p" => words.next().is_some_and(|protocol| protocol.contains("icmp")).then_some(false),
                "--ctstate" | "--state" => {
                    let mut states = words.next().unwrap_or_default().split(',');
                    Some(states.any(|state| state == "NEW" || state == "DNAT"))
                }
                // Values of options that are not judged.
                value if !value.starts_with('-') => continue,
                _ => None,
            };
            match holds {
                Some(holds) if holds == negated => return (Match::No, ""),
                Some(_) => {}
                None => found = Match::Perhaps,
            }
            negated = false;
        }
        (found, "")
    }
}

/// `eth+` stands for all whose names begin so.
fn is_interface(pattern: Option<&str>, name: &str) -> bool {
    pattern.is_some_and(|pattern| match pattern.strip_suffix('+') {
        Some(start) => name.starts_with(start),
        None => name == pattern,
    })
}

/// Comments stand in quotes, and may hold anything.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut quoted, mut escaped) = (vec![String::new()], false, false);
    for letter in line.chars() {
        match letter {
            _ if escaped => escaped = false,
            '\\' => {
                escaped = true;
                continue;
            }
            '"' => {
                quoted = !quoted;
                continue;
            }
            ' ' if !quoted => {
                words.push(String::new());
                continue;
            }
            _ => {}
        }
        words.last_mut().expect("never empty").push(letter);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rules of Docker 28 on Debian 12.
    const DOCKER: &str = "-P INPUT ACCEPT\n-P FORWARD DROP\n-P OUTPUT ACCEPT\n-N DOCKER\n-N DOCKER-USER\n\
        -A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-FORWARD\n\
        -A DOCKER ! -i docker0 -o docker0 -j DROP\n-A DOCKER-BRIDGE -o docker0 -j DOCKER\n\
        -A DOCKER-CT -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
        -A DOCKER-FORWARD -j DOCKER-CT\n-A DOCKER-FORWARD -j DOCKER-ISOLATION-STAGE-1\n\
        -A DOCKER-FORWARD -j DOCKER-BRIDGE\n-A DOCKER-FORWARD -i docker0 -j ACCEPT\n\
        -A DOCKER-ISOLATION-STAGE-1 -i docker0 ! -o docker0 -j DOCKER-ISOLATION-STAGE-2\n\
        -A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP\n-A DOCKER-USER -j RETURN\n";
    /// Rules of ufw 0.36, shortened.
    const UFW: &str = "-P FORWARD DROP\n-A FORWARD -j ufw-before-forward\n-A FORWARD -j ufw-reject-forward\n\
        -A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
        -A ufw-before-forward -p icmp -m icmp --icmp-type 8 -j ACCEPT\n-A ufw-before-forward -j ufw-user-forward\n";

    fn passes(rules: &str) -> bool {
        Rules::parse(rules).pass(PacketPath { from: "eth0", to: "br0" })
    }

    #[test]
    fn firewalls_that_drop_what_is_forwarded_are_known() {
        assert!(passes(""));
        for rules in [DOCKER, UFW] {
            assert!(!passes(rules), "{rules}");
            let with = |rule: &str| passes(&format!("{}{rule}\n{rules}", "-P FORWARD ACCEPT\n"));
            assert!(!with("-A FORWARD -i br0 -o br0 -j ACCEPT"));
            assert!(!with("-A FORWARD -m physdev --physdev-is-bridged -j ACCEPT"));
            assert!(with("-A FORWARD -m conntrack --ctstate DNAT -j ACCEPT"));
            assert!(with("-A FORWARD -o br+ -j ACCEPT"));
            assert!(with("-A FORWARD -d 10.1.0.0/24 -j ACCEPT"), "it may be enough");
            assert!(!with("-A FORWARD -m comment --comment \"say \\\"-j ACCEPT\" -j LOG"));
        }
        // Rules of the service `iptables` on RHEL.
        let reject = "-P FORWARD ACCEPT\n-A FORWARD -j REJECT --reject-with icmp-host-prohibited\n";
        assert!(!passes(reject));
        assert!(passes(&reject.replace("-j REJECT", "-s 10.9.0.0/16 -j REJECT")));
        let allowed_before = "-P FORWARD ACCEPT\n-A FORWARD -j LAN\n-A LAN -s 10.0.0.0/8 -j RETURN\n-A LAN -j DROP\n";
        assert!(passes(allowed_before), "packets may return before the last rule");
    }

    #[test]
    fn what_is_dropped_is_told_with_the_command_that_ends_it() {
        let v4 = Family { program: "iptables", rules: Rules::parse(DOCKER), uplink: Some("eth0".to_owned()) };
        let firewall = Firewall { v4, ..Firewall::default() };
        let said = firewall.to_published_ports("br0", true).expect_err("dropped");
        assert!(said.advice.contains("`iptables -I FORWARD -m conntrack --ctstate DNAT -j ACCEPT`"), "{said}");
        assert_eq!(firewall.to_published_ports("br0", false), Ok(()), "IPv6 has rules of its own");
    }

    #[test]
    fn the_uplink_is_where_the_default_route_leads() {
        let v4 = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n\
            br0\t0000010A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\neth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n";
        assert_eq!(uplink(v4).as_deref(), Some("eth0"));
        let none = "0".repeat(32);
        let v6 = format!(
            "{none} 00 {none} 00 {none} ffffffff 00000001 00000000 00200200       lo\n\
             {none} 00 {none} 00 fe80{} 00000400 00000001 00000000 00000003     eth0\n",
            "0".repeat(28)
        );
        assert_eq!(uplink(&v6).as_deref(), Some("eth0"));
        assert_eq!(uplink("Iface\tDestination\n"), None);
    }
}
