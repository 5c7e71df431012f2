//! Ethernet frames that ask who has an IPv6 address, and that announce it. Sources: RFC 4861, RFC 4862 (solicitations
//! from the unspecified address), RFC 9131 (unsolicited advertisements).
//! In: addresses. Out: whole frames, and who sent a received one.

use std::net::Ipv6Addr;

use super::address_prober::Conflict;

pub(super) const ETHERTYPE: u16 = 0x86dd;
const ICMP: u8 = 58;
/// Hop limit that proves that a packet comes from a direct neighbour.
const HOPS: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Flag that replaces what neighbours know about the address.
const OVERRIDE: [u8; 4] = [0x20, 0, 0, 0];
const EVERYBODY: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Asks for `address` from the unspecified address. The answer goes to everybody.
pub(super) fn probe(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    let [.., a, b, c] = address.octets();
    let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | u16::from(a), u16::from_be_bytes([b, c]));
    let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets()].concat();
    frame(hardware, Ipv6Addr::UNSPECIFIED, group, message)
}

pub(super) fn announcement(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    // Option with our MAC address; its length counts in units of eight bytes.
    let message = [&[ADVERTISEMENT, 0, 0, 0][..], &OVERRIDE, &address.octets(), &[2, 1], &hardware].concat();
    frame(hardware, address, EVERYBODY, message)
}

/// The sender of a frame that advertises `address` or probes for it.
pub(super) fn conflict(frame: &[u8], address: Ipv6Addr) -> Option<Conflict> {
    let is_icmp = frame.len() >= 14 + 40 + 24 && frame[12..14] == ETHERTYPE.to_be_bytes() && frame[20] == ICMP;
    if !is_icmp || frame[21] != HOPS || frame[62..78] != address.octets() {
        return None;
    }
    let probes = frame[54] == SOLICITATION && frame[22..38] == Ipv6Addr::UNSPECIFIED.octets();
    (frame[54] == ADVERTISEMENT || probes).then(|| Conflict(frame[6..12].try_into().expect("six bytes")))
}

/// Builds a frame. `to` is a multicast group, whose last four bytes are part of the MAC address.
fn frame(hardware: [u8; 6], from: Ipv6Addr, to: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let length = message.len() as u16;
    let sum = checksum(&[&from.octets(), &to.octets(), &u32::from(length).to_be_bytes(), &[0, 0, 0, ICMP], &message]);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let ethernet = [&[0x33, 0x33][..], &to.octets()[12..], &hardware, &ETHERTYPE.to_be_bytes()].concat();
    let header = [&[0x60, 0, 0, 0][..], &length.to_be_bytes(), &[ICMP, HOPS], &from.octets(), &to.octets()].concat();
    [ethernet, header, message].concat()
}

/// The Internet checksum: ones' complement of the sum of all 16-bit words. Each part must have an even length.
fn checksum(parts: &[&[u8]]) -> u16 {
    let words = parts.iter().flat_map(|part| part.chunks(2)).map(|two| u32::from(u16::from_be_bytes([two[0], two[1]])));
    let sum = words.sum::<u32>();
    let folded = (sum & 0xffff) + (sum >> 16);
    !(((folded & 0xffff) + (folded >> 16)) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0x12, 0x3456);
    const OTHER: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 7);
    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 7];

    #[test]
    fn frames_go_to_the_group_that_listens_and_add_up() {
        let probe = probe(MAC, OURS);
        assert_eq!(probe[..6], [0x33, 0x33, 0xff, 0x12, 0x34, 0x56]);
        for frame in [probe, announcement(MAC, OURS)] {
            let (addresses, message) = (&frame[22..54], &frame[54..]);
            let length = (message.len() as u32).to_be_bytes();
            assert_eq!(checksum(&[addresses, &length, &[0, 0, 0, ICMP], message]), 0, "a sum over its own complement");
        }
    }

    #[test]
    fn whoever_advertises_or_probes_the_address_is_a_rival() {
        assert_eq!(conflict(&announcement(MAC, OURS), OURS), Some(Conflict(MAC)));
        assert_eq!(conflict(&probe(MAC, OURS), OURS), Some(Conflict(MAC)));
        assert_eq!(conflict(&announcement(MAC, OTHER), OURS), None);
        assert_eq!(conflict(&announcement(MAC, OURS)[..70], OURS), None, "cut short");
        let mut routed = announcement(MAC, OURS);
        routed[21] = 64;
        assert_eq!(conflict(&routed, OURS), None, "from beyond a router");
    }
}
