//! The addresses at which others reach this process.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use proto::v1;

use crate::config::Config;
use crate::encryption::hosts_of;

/// Returns `bound` as others reach it. A port that is open on all addresses is reached at that of the default route.
pub(super) fn outward(bound: SocketAddr) -> String {
    if !bound.ip().is_unspecified() {
        return bound.to_string();
    }
    // Connecting a datagram socket sends nothing; it only chooses a route. Both addresses are reserved for documentation.
    let towards = |own: IpAddr, other: IpAddr| {
        let socket = UdpSocket::bind((own, 0)).ok()?;
        socket.connect((other, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
    };
    let found = towards(Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into())
        .or_else(|| towards(Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()));
    SocketAddr::new(found.unwrap_or(Ipv4Addr::LOCALHOST.into()), bound.port()).to_string()
}

/// Returns `address` with another host, if `host` is not empty.
pub(super) fn at(host: &str, address: String) -> String {
    match address.rsplit_once(':') {
        Some((_, port)) if !host.is_empty() => match host.parse::<Ipv6Addr>() {
            Ok(_) => format!("[{host}]:{port}"),
            Err(_) => format!("{host}:{port}"),
        },
        _ => address,
    }
}

/// Returns the names in the certificate for browsers and other programs.
pub(super) fn names(config: &Config, reached: &v1::MemberAddress) -> Vec<String> {
    let mut names: Vec<String> = config.tls_names.clone();
    let own = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // The kernel accepts host names that no certificate can hold.
    names.extend(Some(own).filter(|name| tls::is_certifiable(name)));
    names.extend(hosts_of(&reached.api).chain(hosts_of(&reached.peer)));
    names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    names.sort_unstable();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_on_all_addresses_is_reached_at_one_of_them() {
        let bound = |text: &str| outward(text.parse().expect("an address"));
        assert_eq!(bound("127.0.0.1:7440"), "127.0.0.1:7440");
        for all in ["0.0.0.0:7440", "[::]:7440"] {
            let reached: SocketAddr = bound(all).parse().expect("an address");
            assert!(!reached.ip().is_unspecified() && reached.port() == 7440, "{reached}");
        }
    }

    #[test]
    fn a_given_host_keeps_the_port() {
        assert_eq!(at("", "10.0.0.1:7441".into()), "10.0.0.1:7441");
        assert_eq!(at("m1.example", "10.0.0.1:7441".into()), "m1.example:7441");
        assert_eq!(at("2001:db8::1", "[::1]:7441".into()), "[2001:db8::1]:7441");
    }
}
