//! Finds out whether another machine uses an address, and announces our use of it. Sources: RFC 5227 and RFC 4862.
//! In: an interface of this process's network namespace, an address, our MAC address. Out: rivals for the
//! address.
//! Absent: the form of the frames (`arp`, `ndp`), and what follows from a rival.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

use super::link_layer::LinkLayer;
use super::{arp, ndp};

/// Bytes of a frame that are needed to recognise a rival.
const HEARD: usize = 128;

/// Sends and receives for one address on one interface.
pub struct AddressProber {
    socket: OwnedFd,
    hardware: [u8; 6],
    /// Source of probes, if it is not `hardware`.
    asker: Option<[u8; 6]>,
    address: IpAddr,
}

/// MAC address of another machine that uses the address or is about to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict(pub [u8; 6]);

impl AddressProber {
    /// Opens a socket on the interface `index`, for `address`, with our address `hardware`.
    pub fn open(index: u32, hardware: [u8; 6], address: IpAddr) -> io::Result<AddressProber> {
        let ethertype = if address.is_ipv4() { arp::ETHERTYPE } else { ndp::ETHERTYPE };
        let protocol = std::num::NonZeroU32::new(u32::from(ethertype.to_be())).map(Protocol::from_raw);
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, protocol)?;
        let place = LinkLayer {
            family: AddressFamily::PACKET.as_raw(),
            protocol: ethertype.to_be(),
            index,
            kind: 0,
            packet_kind: 0,
            length: 0,
            address: [0; 8],
        };
        rustix::net::bind(&socket, &place)?;
        Ok(AddressProber { socket, hardware, asker: None, address })
    }

    /// Sends probes from this MAC address.
    pub fn asking_as(self, asker: [u8; 6]) -> AddressProber {
        AddressProber { asker: Some(asker), ..self }
    }

    /// Asks whether another machine has the address, without claiming it.
    pub fn probe(&self) -> io::Result<()> {
        let asker = self.asker.unwrap_or(self.hardware);
        match self.address {
            IpAddr::V4(address) => self.send(&arp::probe(asker, address)),
            IpAddr::V6(address) => self.send(&ndp::probe(asker, address)),
        }
    }

    /// Announces that the address is ours, so that neighbours replace what they know about it.
    pub fn announce(&self) -> io::Result<()> {
        match self.address {
            IpAddr::V4(address) => self.send(&arp::announcement(self.hardware, address)),
            IpAddr::V6(address) => self.send(&ndp::announcement(self.hardware, address)),
        }
    }

    /// Waits for a rival until the given time.
    pub fn listen(&self, until: Instant) -> io::Result<Option<Conflict>> {
        self.listen_to(until, |_| true)
    }

    /// Waits for a machine that has an IPv4 address, and passes over those that only probe for it.
    pub fn owner(&self, until: Instant) -> io::Result<Option<Conflict>> {
        const SENDER: std::ops::Range<usize> = 28..32;
        self.listen_to(until, |frame| frame[SENDER] != [0; 4])
    }

    fn listen_to(&self, until: Instant, counts: fn(&[u8; HEARD]) -> bool) -> io::Result<Option<Conflict>> {
        loop {
            let mut frame = [0; HEARD];
            match rustix::net::recv(&self.socket, &mut frame[..], RecvFlags::empty()) {
                Ok((_, length)) => {
                    if let Some(conflict) = self.conflict(&frame[..length.min(HEARD)]).filter(|_| counts(&frame)) {
                        return Ok(Some(conflict));
                    }
                }
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            self.wait(left)?;
        }
    }

    fn conflict(&self, frame: &[u8]) -> Option<Conflict> {
        let conflict = match self.address {
            IpAddr::V4(address) => arp::conflict(frame, address),
            IpAddr::V6(address) => ndp::conflict(frame, address),
        };
        // Some networks return broadcasts to their sender: our own probe is no rival.
        conflict.filter(|Conflict(hardware)| Some(*hardware) != self.asker)
    }

    fn send(&self, frame: &[u8]) -> io::Result<()> {
        rustix::net::send(&self.socket, frame, SendFlags::empty())?;
        Ok(())
    }

    fn wait(&self, left: Duration) -> io::Result<()> {
        let timeout = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: i64::from(left.subsec_nanos()) };
        match poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&cluster::HardwareAddress(self.0), f)
    }
}
