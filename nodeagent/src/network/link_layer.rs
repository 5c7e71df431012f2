//! Packet sockets: their addresses, their filters, and UDP packets for them.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};

use rustix::net::AddressFamily;
use rustix::net::addr::{SocketAddrArg, SocketAddrLen, SocketAddrOpaque};

/// `struct sockaddr_ll` of the kernel.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(super) struct LinkLayer {
    pub family: u16,
    pub protocol: u16,
    pub index: u32,
    pub kind: u16,
    pub packet_kind: u8,
    pub length: u8,
    pub address: [u8; 8],
}

// SAFETY: the pointer is to a whole sockaddr_ll that lives as long as the call.
unsafe impl SocketAddrArg for LinkLayer {
    unsafe fn with_sockaddr<R>(&self, f: impl FnOnce(*const SocketAddrOpaque, SocketAddrLen) -> R) -> R {
        f(std::ptr::from_ref(self).cast(), size_of::<LinkLayer>() as SocketAddrLen)
    }
}

/// Returns the address for frames of `protocol` on an interface; the index 0 stands for all.
pub(super) fn interface(index: u32, protocol: u16) -> LinkLayer {
    LinkLayer { family: AddressFamily::PACKET.as_raw(), protocol: protocol.to_be(), index, ..LinkLayer::default() }
}

/// Lets a socket receive only what a program of classic BPF accepts.
pub(super) fn attach_filter(socket: &OwnedFd, steps: &[(u16, u8, u8, u32)]) -> io::Result<()> {
    let mut steps: Vec<_> = steps.iter().map(|&(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let (value, size) = ((&raw const program).cast(), size_of_val(&program) as libc::socklen_t);
    // SAFETY: the program and its steps live across the call, which copies them.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, value, size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns what follows the MAC addresses in a frame with `data`. Both addresses must be of one family.
pub(super) fn udp_packet(from: (IpAddr, u16), to: (IpAddr, u16), data: &[u8]) -> Vec<u8> {
    const UDP: u8 = 17;
    let octets = |address: IpAddr| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let addresses = [octets(from.0), octets(to.0)].concat();
    let length = |headers: usize| ((headers + data.len()) as u16).to_be_bytes();
    let mut udp = [&from.1.to_be_bytes()[..], &to.1.to_be_bytes(), &length(8), &[0, 0], data].concat();
    if from.0.is_ipv4() {
        // UDP needs no checksum here.
        let mut ip = [&[0x45, 0][..], &length(28), &[0, 0, 0, 0, 64, UDP, 0, 0], &addresses].concat();
        ip.splice(10..12, checksum(&ip));
        return [&[0x08, 0x00][..], &ip, &udp].concat();
    }
    udp.splice(6..8, checksum(&[&addresses[..], &length(8), &[0, UDP], &udp].concat()));
    [&[0x86, 0xdd, 0x60, 0, 0, 0][..], &length(8), &[UDP, 64], &addresses, &udp].concat()
}

/// Source: RFC 1071.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let sum: u32 = bytes.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(*word.get(1).unwrap_or(&0))).sum();
    (!((sum % 0xffff) as u16)).to_be_bytes()
}
