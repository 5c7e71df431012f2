//! The addresses at which others reach this process.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use proto::v1;

use crate::config::Config;
use crate::encryption::hosts_of;

/// Returns `bound` as others reach it. A port that is open on all addresses is reached at that of the default route, else
/// at the only address of this machine, else at loopback.
pub(super) fn outward(bound: SocketAddr) -> String {
    with_own(bound, own_address)
}

/// As [`outward`], for the start of the process, when interfaces may still be missing and the only address need not be
/// the right one. `quoratectl join` replaces a loopback address.
pub(super) fn outward_at_start(bound: SocketAddr) -> String {
    with_own(bound, on_default_route)
}

fn with_own(bound: SocketAddr, own: fn() -> Option<IpAddr>) -> String {
    let ip = Some(bound.ip()).filter(|ip| !ip.is_unspecified()).or_else(own);
    SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), bound.port()).to_string()
}

/// Returns the address by which others know this machine; `None` if only a person can tell.
pub(super) fn own_address() -> Option<IpAddr> {
    on_default_route().or_else(only_address)
}

fn on_default_route() -> Option<IpAddr> {
    // Both addresses are reserved for documentation, so no other route leads to them.
    let far: [IpAddr; 2] = [Ipv4Addr::new(192, 0, 2, 1).into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()];
    far.into_iter().find_map(|far| tls::source_address((far, 9).into()))
}

/// Returns the only IPv4 address, or without any the only IPv6 address, that reaches beyond its link.
fn only_address() -> Option<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().ok()?;
    let others = interfaces.iter().filter(|it| it.name != cluster::TUNNEL_INTERFACE);
    let usable = others.filter(|it| !it.is_loopback() && !it.is_link_local()).map(|it| it.ip());
    match usable.partition::<Vec<_>, _>(IpAddr::is_ipv4) {
        (v4, _) if v4.len() == 1 => Some(v4[0]),
        (v4, v6) if v4.is_empty() && v6.len() == 1 => Some(v6[0]),
        _ => None,
    }
}

/// Returns the address that `interface` has in place of `former`, if there is no choice. An address without a subnet is
/// that of a service, which may move on.
pub(super) fn successor(interface: &str, former: IpAddr) -> Option<IpAddr> {
    let has_subnet = |it: &if_addrs::Interface| match &it.addr {
        if_addrs::IfAddr::V4(v4) => v4.prefixlen < 32,
        if_addrs::IfAddr::V6(v6) => v6.prefixlen < 128,
    };
    let interfaces = if_addrs::get_if_addrs().ok()?;
    let there = interfaces.iter().filter(|it| it.name == interface && !it.is_link_local());
    let there: Vec<_> = there.filter(|it| it.ip().is_ipv4() == former.is_ipv4()).collect();
    let routed = on_default_route().filter(|own| there.iter().any(|it| it.ip() == *own));
    let only = if let [only] = there[..] { has_subnet(only).then(|| only.ip()) } else { None };
    routed.or(only)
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
