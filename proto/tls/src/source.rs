//! Finds the address by which other machines know this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

/// Returns the lasting address of this machine on the route to `other`; `None` without a route. Sends nothing.
pub fn source_address(other: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    if other.is_ipv6() {
        prefer_public_address(&socket);
    }
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|own| !own.is_unspecified())
}

/// Whether an interface of this machine has `address`; `true` if that cannot be found out. `bind` does not tell: with
/// the setting `ip_nonlocal_bind`, which is common beside keepalived, it takes any address.
pub fn is_own_address(address: IpAddr) -> bool {
    let Ok(interfaces) = if_addrs::get_if_addrs() else { return true };
    address.is_loopback() || interfaces.iter().any(|interface| interface.ip() == address.to_canonical())
}

/// Keeps the kernel from choosing a temporary address (RFC 8981), which ends within days. Source: RFC 5014. If the kernel
/// refuses, its usual choice is the best there is.
fn prefer_public_address(socket: &UdpSocket) {
    let preference: libc::c_int = libc::IPV6_PREFER_SRC_PUBLIC;
    let (value, size) = ((&raw const preference).cast(), size_of_val(&preference) as libc::socklen_t);
    // Safety: the socket is open, and `value` points to `size` bytes that outlive the call.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IPV6, libc::IPV6_ADDR_PREFERENCES, value, size) };
}
