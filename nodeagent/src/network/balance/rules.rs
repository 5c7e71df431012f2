//! Writes the nftables rules of directors and members. Only numbers and addresses go into them, no name of a user.
//! Both sides hash a packet to the same bucket, and so does an ICMP error about the answer to it. [`bucket_of`]
//! computes the same number for a socket.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use cluster::agent::{Endpoint, Routing, WantedMember, WantedService};
use cluster::{Affinity, BUCKETS, ContainerId, FIRST_BUCKET, PortRule, Protocol, RuleMode, ServiceId};

/// The table of a director, in its own namespace.
pub const DIRECTOR: &str = "netdev quorate";
/// Index of `lo` in every namespace.
pub const LOOPBACK: u32 = 1;
/// The seed of the hash. It must never change: nodes of two versions work on one service.
const SEED: u32 = 1;

/// The words for one address family. The offsets lead into the packet that an ICMP error quotes, in bits.
struct Family {
    name: &'static str,
    address_bits: u32,
    network_bits: u32,
    /// Offset of the source in the packet's own header.
    source: u32,
    error: &'static str,
    quoted_protocol: u32,
    quoted_destination: u32,
    quoted_ports: u32,
    tcp_fragment: &'static str,
    udp_fragment: &'static str,
}

const V4: Family = Family {
    name: "ip",
    address_bits: 32,
    network_bits: 24,
    source: 96,
    error: "icmp type destination-unreachable",
    quoted_protocol: 136,
    quoted_destination: 192,
    quoted_ports: 224,
    tcp_fragment: "ip protocol tcp ip frag-off & 0x3fff != 0",
    udp_fragment: "ip protocol udp ip frag-off & 0x3fff != 0",
};
const V6: Family = Family {
    name: "ip6",
    address_bits: 128,
    network_bits: 64,
    source: 64,
    error: "icmpv6 type { packet-too-big, destination-unreachable }",
    quoted_protocol: 112,
    quoted_destination: 256,
    quoted_ports: 384,
    tcp_fragment: "frag nexthdr tcp",
    udp_fragment: "frag nexthdr udp",
};

fn family(address: IpAddr) -> &'static Family {
    if address.is_ipv4() { &V4 } else { &V6 }
}

/// The kind of packet that a line of a rule is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Packet {
    Whole,
    /// Only the first fragment has ports.
    Fragment,
    Error,
}

fn ports(rule: &PortRule) -> String {
    if rule.first == rule.last { rule.first.to_string() } else { format!("{}-{}", rule.first, rule.last) }
}

/// Returns the match for packets of `rule`, and the statements that send them to the chain of their bucket.
fn steer(family: &Family, rule: &PortRule, packet: Packet) -> String {
    let (protocol, ports) = (rule.protocol.as_str(), ports(rule));
    let Family { quoted_protocol, quoted_ports, .. } = family;
    let number = if rule.protocol == Protocol::Tcp { 6 } else { 17 };
    let matches = match packet {
        Packet::Whole => format!("{protocol} dport {ports}"),
        Packet::Fragment => family.udp_fragment.to_owned(),
        Packet::Error => format!("{} @th,{quoted_protocol},8 {number} @th,{quoted_ports},16 {ports}", family.error),
    };
    let bits = if rule.affinity == Affinity::Network { family.network_bits } else { family.address_bits };
    let client = match packet {
        Packet::Whole | Packet::Fragment => format!("@nh,{},{bits}", family.source),
        Packet::Error => format!("@th,{},{bits}", family.quoted_destination),
    };
    let port = match (rule.affinity, packet) {
        (Affinity::Connection, Packet::Whole) => format!(" . {protocol} sport"),
        (Affinity::Connection, Packet::Error) => format!(" . @th,{},16", quoted_ports + 16),
        _ => String::new(),
    };
    match rule.mode {
        RuleMode::Drop => format!("{matches} drop"),
        RuleMode::First => format!("{matches} meta mark set {FIRST_BUCKET} meta mark vmap @buckets"),
        RuleMode::Spread => {
            format!("{matches} meta mark set jhash {client}{port} mod {BUCKETS} seed {SEED} meta mark vmap @buckets")
        }
    }
}

/// Returns the script that makes the empty table of a director.
pub fn director_base() -> String {
    format!(
        "add table {DIRECTOR}\nadd map {DIRECTOR} buckets {{ type mark : verdict; }}\n\
         add chain {DIRECTOR} in {{ type filter hook ingress device eth0 priority 0; }}\n"
    )
}

/// Returns the script that replaces the rules of the director of the address at `place`, and the containers that have
/// chains and counters then. `before` are those that have them now. The counters of the others go on counting.
/// The director's own kernel gets what no rule takes, and refuses it.
pub fn director(
    service: &WantedService,
    routing: &Routing,
    place: usize,
    before: &BTreeSet<ContainerId>,
) -> (String, BTreeSet<ContainerId>) {
    let (address, own) = (service.addresses[place].address.0, service.addresses[place].hardware);
    let family = family(address);
    let mut lines = vec![format!("flush table {DIRECTOR}"), format!("flush map {DIRECTOR} buckets")];
    let backends =
        routing.backends.iter().filter_map(|backend| Some((backend.container, backend.endpoints.get(place)?)));
    let after: BTreeSet<ContainerId> = backends.clone().map(|(container, _)| container).collect();
    for gone in before.difference(&after) {
        let objects = [("chain", "_open"), ("chain", ""), ("counter", "_new"), ("counter", "_all")];
        lines.extend(objects.map(|(kind, suffix)| format!("delete {kind} {DIRECTOR} {gone}{suffix}")));
    }
    for (it, Endpoint { hardware, .. }) in backends {
        lines.push(format!(
            "add counter {DIRECTOR} {it}_new\nadd counter {DIRECTOR} {it}_all\n\
             add chain {DIRECTOR} {it}\nadd chain {DIRECTOR} {it}_open\n\
             add rule {DIRECTOR} {it} tcp flags & (syn|ack) == syn counter name {it}_new\n\
             add rule {DIRECTOR} {it} counter name {it}_all ether saddr set {own} ether daddr set {hardware} fwd to eth0\n\
             add rule {DIRECTOR} {it}_open tcp flags & (syn|ack) == syn accept\n\
             add rule {DIRECTOR} {it}_open meta l4proto != udp goto {it}"
        ));
    }
    let backend =
        |place: Option<u8>| Some(routing.backends[usize::from(place?)].container).filter(|it| after.contains(it));
    let verdict = |(number, bucket): (usize, &cluster::Bucket)| match (backend(bucket.owner), backend(bucket.earlier)) {
        (Some(owner), _) => Some(format!("{number} : goto {owner}")),
        // Without an owner, only open connections go on.
        (None, earlier) => Some(format!("{number} : goto {}_open", earlier?)),
    };
    let verdicts: Vec<String> = routing.buckets.iter().enumerate().filter_map(verdict).collect();
    if !verdicts.is_empty() {
        lines.push(format!("add element {DIRECTOR} buckets {{ {} }}", verdicts.join(", ")));
    }
    let udp = service.rules.iter().find(|rule| rule.protocol == Protocol::Udp && rule.mode != RuleMode::Drop);
    let whole = service.rules.iter().map(|rule| steer(family, rule, Packet::Whole));
    let errors = service.rules.iter().map(|rule| steer(family, rule, Packet::Error));
    let fragments =
        [format!("{} drop", family.tcp_fragment)].into_iter().chain(udp.map(|it| steer(family, it, Packet::Fragment)));
    // The bridge floods frames for addresses that it has not learned, among them those that a member passes on.
    let head = format!("add rule {DIRECTOR} in ether daddr {own} {} daddr {address}", family.name);
    lines.extend(fragments.chain(whole).chain(errors).map(|rule| format!("{head} {rule}")));
    (lines.join("\n") + "\n", after)
}

/// Returns the script that makes a director drop everything, questions for its address too.
pub fn muted() -> String {
    format!("flush chain {DIRECTOR} in\nadd rule {DIRECTOR} in drop\n")
}

/// Returns the name of a member's table for the address at `place`.
pub fn member_table(service: ServiceId, place: usize) -> String {
    format!("quorate_{service}_{place}")
}

/// Returns the script that removes that table, whether it is there or not.
pub fn no_member(service: ServiceId, place: usize, address: IpAddr) -> String {
    let table = format!("{} {}", family(address).name, member_table(service, place));
    format!("add table {table}\ndelete table {table}\n")
}

/// Returns the table of `member` for the address at `place`, which it reaches through the interface `device`. Empty if
/// it needs none: it shares no bucket, and there is no rule for UDP.
pub fn member(service: &WantedService, member: &WantedMember, place: usize, device: u32) -> String {
    let (address, director) = (service.addresses[place].address.0, service.addresses[place].hardware);
    let family = family(address);
    let mut lines = Vec::new();
    let shared = service.passing.as_ref().map_or_else(Vec::new, |routing| shared(routing, member, place));
    if !shared.is_empty() {
        for other in shared.iter().map(|(_, other)| *other).collect::<BTreeSet<_>>() {
            lines.push(format!("chain pass_{} {{ dup to {} device {device}; drop; }}", other.0, other.1));
            // A listener alone does not make it our connection; any other socket does, also a half open one.
            lines.push(format!(
                "chain late_{0} {{ meta mark set 0; socket wildcard 1 goto pass_{0}; socket transparent 0 accept; \
                 socket transparent 1 accept; goto pass_{0}; }}",
                other.0
            ));
        }
        let verdicts: Vec<String> =
            shared.iter().map(|(bucket, other)| format!("{bucket} : goto late_{}", other.0)).collect();
        lines.push(format!("map buckets {{ type mark : verdict; elements = {{ {} }}; }}", verdicts.join(", ")));
        // Only packets from the director are passed on, so none is passed on twice.
        let head = format!("ether saddr {director} {} daddr {address}", family.name);
        lines.push("chain in { type filter hook prerouting priority -160;".to_owned());
        for rule in service.rules.iter().filter(|rule| rule.protocol == Protocol::Tcp && rule.mode != RuleMode::Drop) {
            lines.push(format!("{head} tcp flags & syn == 0 {}", steer(family, rule, Packet::Whole)));
            lines.push(format!("{head} {}", steer(family, rule, Packet::Error)));
        }
        lines.push(format!("{head} meta mark set 0\n}}"));
    }
    // Servers often answer datagrams from the address of their interface, which the client would not accept.
    let udp: Vec<String> = service.rules.iter().filter(|rule| rule.protocol == Protocol::Udp).map(ports).collect();
    if let Some(own) = member.endpoints.get(place).filter(|_| !udp.is_empty()) {
        let (ip, own, ports) = (family.name, own.address, format!("udp dport {{ {} }}", udp.join(", ")));
        let rule = format!("{ip} daddr {address} {ports} dnat to {own}");
        lines.push(format!("chain udp_prerouting {{ type nat hook prerouting priority -101; {rule}; }}"));
        // The address is on `lo` only in a member. A saved ruleset may bring this table back in a former one.
        lines.push(format!("chain udp_output {{ type nat hook output priority -101; oif {LOOPBACK} {rule}; }}"));
        // An answer to a local address comes from that same address, so the member must ask itself from its own.
        lines.push(format!(
            "chain udp_postrouting {{ type nat hook postrouting priority 99; \
             {ip} daddr {own} {ports} ct original {ip} daddr {address} snat to {own}; }}"
        ));
    }
    if lines.is_empty() {
        return String::new();
    }
    format!("table {} {} {{\n{}\n}}\n", family.name, member_table(service.id, place), lines.join("\n"))
}

/// Returns the buckets that `member` shares with another one, each with the other and its address.
fn shared(routing: &Routing, member: &WantedMember, place: usize) -> Vec<(usize, (ContainerId, IpAddr))> {
    let own = backend_of(routing, member);
    let other = |(number, bucket): (usize, &cluster::Bucket)| {
        let other = match (bucket.owner?, bucket.earlier?) {
            (owner, earlier) if Some(owner) == own => earlier,
            (owner, earlier) if Some(earlier) == own => owner,
            _ => return None,
        };
        let other = &routing.backends[usize::from(other)];
        Some((number, (other.container, other.endpoints.get(place)?.address.0)))
    };
    routing.buckets.iter().enumerate().filter_map(other).collect()
}

/// Returns the place of `member` among the backends.
pub fn backend_of(routing: &Routing, member: &WantedMember) -> Option<u8> {
    let mut backends = (0..=u8::MAX).zip(&routing.backends);
    backends
        .find(|(_, backend)| (backend.container, backend.epoch) == (member.container, member.epoch))
        .map(|(place, _)| place)
}

/// Returns the bucket in which the rules put the packets of `client`; `None` if they are dropped.
pub fn bucket_of(rule: &PortRule, client: SocketAddr) -> Option<usize> {
    let mut key = match client.ip() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    match rule.affinity {
        // Each part of a concatenation fills whole registers of four bytes.
        Affinity::Connection => key.extend(client.port().to_be_bytes().into_iter().chain([0, 0])),
        Affinity::Client => {}
        Affinity::Network => key.truncate(family(client.ip()).network_bits as usize / 8),
    }
    match rule.mode {
        RuleMode::Drop => None,
        RuleMode::First => Some(FIRST_BUCKET),
        RuleMode::Spread => Some(((u64::from(jhash(&key)) * BUCKETS as u64) >> 32) as usize),
    }
}

/// The hash of nftables, for a key that is not empty. Source: `hashlittle` of Bob Jenkins's lookup3.
fn jhash(key: &[u8]) -> u32 {
    let mut state = [0xdead_beef_u32.wrapping_add(key.len() as u32).wrapping_add(SEED); 3];
    let blocks = key.len().div_ceil(12);
    for (number, block) in key.chunks(12).enumerate() {
        let is_last = number + 1 == blocks;
        for (sum, bytes) in state.iter_mut().zip(block.chunks(4)) {
            let mut word = [0; 4];
            word[..bytes.len()].copy_from_slice(bytes);
            *sum = sum.wrapping_add(if is_last { u32::from_le_bytes(word) } else { u32::from_ne_bytes(word) });
        }
        if is_last {
            break;
        }
        for (step, turn) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
            let [a, b, c] = [step % 3, (step + 1) % 3, (step + 2) % 3];
            state[a] = state[a].wrapping_sub(state[c]) ^ state[c].rotate_left(turn);
            state[c] = state[c].wrapping_add(state[b]);
        }
    }
    for (step, turn) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let [to, from] = [(step + 2) % 3, (step + 1) % 3];
        state[to] = (state[to] ^ state[from]).wrapping_sub(state[from].rotate_left(turn));
    }
    state[2]
}
