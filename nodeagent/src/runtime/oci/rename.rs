//! Gives a system a new name in the text of its /etc/hosts. Debian has the name at 127.0.1.1; Proxmox, OpenVZ and many
//! admins write it behind the system's real address. Domains, other names and the lines of other hosts stay.

use std::net::IpAddr;

use super::names;

/// Proxmox writes its lines between the first two comments, and OpenVZ writes its line after the third.
const PROXMOX_BEGIN: &str = "# --- BEGIN PVE ---";
const PROXMOX_END: &str = "# --- END PVE ---";
const OPENVZ: &str = "# Auto-generated hostname";

pub(super) struct Rename<'a> {
    /// The former names of the container and of its host, without a domain. They may differ after an import.
    pub former: [&'a str; 2],
    /// The domain in its /etc/hostname, with the dot before it; empty for none.
    pub domain: &'a str,
    pub name: &'a str,
    /// The addresses that the system has now.
    pub addresses: &'a [IpAddr],
}

impl Rename<'_> {
    pub fn in_hosts(&self, hosts: &[u8]) -> Vec<u8> {
        let (mut result, mut is_of_proxmox, mut is_of_openvz, mut has_name) = (Vec::new(), false, false, false);
        for bytes in hosts.split_inclusive(|byte| *byte == b'\n') {
            let line = std::str::from_utf8(bytes).unwrap_or_default();
            let renamed = self.in_line(line, is_of_proxmox || is_of_openvz);
            has_name |= renamed.is_some();
            result.extend(renamed.as_deref().map_or(bytes, str::as_bytes));
            is_of_proxmox = line.contains(PROXMOX_BEGIN) || is_of_proxmox && !line.contains(PROXMOX_END);
            is_of_openvz = line.contains(OPENVZ);
        }
        if has_name { result } else { names::renamed(hosts, self.former[0], self.name) }
    }

    /// Returns `None` for a line that does not name the system itself.
    fn in_line(&self, line: &str, is_generated: bool) -> Option<String> {
        let (entry, comment) = line.split_at(line.find('#').unwrap_or(line.len()));
        let address = entry.trim_start_matches('\u{feff}').split_whitespace().next()?;
        let is_own = address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || self.addresses.contains(&ip));
        let (indent, host_names) = entry.split_once(address)?;
        let words = || host_names.split_inclusive(char::is_whitespace);
        // Names such as www.example.org may be sites that it serves. Its own full name is the first beside its short one.
        let candidates = || words().filter(|word| self.in_word(word).is_some());
        let has_short_name = is_generated || candidates().any(|word| !word.contains('.'));
        let full_name = candidates().find(|word| word.contains('.')).filter(|_| has_short_name);
        let renamed = |word: &str| {
            let has_own_domain = word.find('.').is_none_or(|dot| word[dot..].trim_end() == self.domain);
            self.in_word(word).filter(|_| has_own_domain || Some(word) == full_name)
        };
        if !(is_own || is_generated) || words().all(|word| renamed(word).is_none()) {
            return None;
        }
        let host_names: String = words().map(|word| renamed(word).unwrap_or_else(|| word.to_owned())).collect();
        // The name of a copy must not lead to the address of its original.
        let address = if is_own { address } else { "127.0.1.1" };
        Some(format!("{indent}{address}{host_names}{comment}"))
    }

    fn in_word(&self, word: &str) -> Option<String> {
        let host = word.trim_end().split('.').next().filter(|host| !["", "localhost"].contains(host))?;
        let is_own = self.former.iter().chain([&self.name]).any(|name| name.eq_ignore_ascii_case(host));
        is_own.then(|| format!("{}{}", self.name, &word[host.len()..]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_changes_in_the_lines_of_the_system_itself() {
        let rename =
            Rename { former: ["web", "ct101"], domain: ".lan", name: "shop", addresses: &[[10, 0, 0, 5].into()] };
        let proxmox = |line: &str| format!("{PROXMOX_BEGIN}\n{line}\n{PROXMOX_END}\n10.0.0.9 web.other\n");
        let openvz = |line: &str| format!("{OPENVZ}. Please do not remove this comment.\n{line}\n10.0.0.9 web\n");
        for (before, after) in [
            (proxmox("10.0.0.5 web.example.org web"), proxmox("10.0.0.5 shop.example.org shop")),
            (proxmox("10.0.0.4 CT101.lan CT101"), proxmox("127.0.1.1 shop.lan shop")),
            (openvz("10.0.0.4 web.lan  web"), openvz("127.0.1.1 shop.lan  shop")),
            ("\u{feff}10.0.0.5\tweb webmail # web\r\n".into(), "\u{feff}10.0.0.5\tshop webmail # web\r\n".into()),
            ("::1 localhost web.lan".into(), "::1 localhost shop.lan".into()),
            ("127.0.0.1 web.a.org web.b.org\n".into(), "127.0.0.1 web.a.org web.b.org\n127.0.1.1\tshop\n".into()),
            ("10.0.0.5 web.a.org web web.b.org".into(), "10.0.0.5 shop.a.org shop web.b.org".into()),
            ("10.0.0.9 web\n".into(), "10.0.0.9 web\n127.0.1.1\tshop\n".into()),
        ] {
            for hosts in [&before, &after] {
                assert_eq!(String::from_utf8_lossy(&rename.in_hosts(hosts.as_bytes())), after);
            }
        }
    }
}
