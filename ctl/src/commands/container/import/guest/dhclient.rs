//! Finds the client id that ISC's dhclient sent, from its settings and its file of leases.

use super::{Texts, lines};

/// Returns the id, which is empty if dhclient sent none; `None` if the files do not tell for sure.
pub fn client_id(interface: &str, mac: [u8; 6], files: &Texts) -> Option<Vec<u8>> {
    let text_of = |path: &str| files.get(path).map_or("", String::as_str);
    let leases = files.get(&format!("var/lib/dhcp/dhclient.{interface}.leases"))?;
    // Many servers return the id (RFC 6842).
    if let Some(id) = statement(leases.rsplit("lease {").next()?, "option dhcp-client-identifier") {
        return bytes(id);
    }
    let settings = text_of("etc/dhcp/dhclient.conf");
    if lines(settings).any(|line| line.contains("dhcp-client-identifier")) {
        let is_for_all = !lines(settings).any(|line| line.starts_with("interface"));
        let id = statement(settings, "send dhcp-client-identifier").filter(|_| is_for_all)?;
        return if id == "hardware" { Some(id_of_mac(mac)) } else { bytes(id) };
    }
    let Some(duid) = statement(leases, "default-duid") else { return Some(Vec::new()) };
    // dhclient makes a DUID for IPv4 only in order to send it. But it also copies that of IPv6, and keeps one from
    // before ifupdown2 was installed.
    let is_copy = statement(text_of(&format!("var/lib/dhcp/dhclient6.{interface}.leases")), "default-duid").is_some();
    if is_copy || files.contains_key("etc/network/ifupdown2/ifupdown2.conf") {
        return None;
    }
    // The form is that of RFC 4361, and dhclient takes the end of the MAC address as IAID.
    Some([vec![0xff], mac[2..].to_vec(), bytes(duid)?].concat())
}

/// Returns the id of type 1, Ethernet.
pub fn id_of_mac(mac: [u8; 6]) -> Vec<u8> {
    [1].into_iter().chain(mac).collect()
}

/// Returns the value of the last statement with this beginning.
fn statement<'a>(text: &'a str, start: &str) -> Option<&'a str> {
    let rest = lines(text).filter_map(|line| line.strip_prefix(start)).last()?;
    Some(rest.rsplit_once(';')?.0.trim_matches([' ', '\t', '=']))
}

/// Reads hexadecimal bytes with colons, or a quoted text with octal escapes.
fn bytes(value: &str) -> Option<Vec<u8>> {
    let Some(text) = value.strip_prefix('"') else {
        return value.split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
    };
    let (mut bytes, mut rest) = (Vec::new(), text.strip_suffix('"')?.as_bytes());
    loop {
        let (byte, length) = match *rest {
            [] => return Some(bytes),
            [b'\\', b'0'..=b'3', _, _, ..] => (u8::from_str_radix(std::str::from_utf8(&rest[1..4]).ok()?, 8).ok()?, 4),
            [b'\\', letter, ..] if letter.is_ascii_alphanumeric() => return None,
            [b'\\', sign, ..] => (sign, 2),
            [byte, ..] => (byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}
