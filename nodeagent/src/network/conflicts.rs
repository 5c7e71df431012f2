//! Finds out whether another machine uses an address of this one, as RFC 5227 does before an address is taken.
//! In: an address. Out: the MAC address of the other machine, if there is one.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::address_prober::{AddressProber, Conflict};
use super::netlink::Netlink;

/// Number of questions. A single one may get lost.
const PROBES: u32 = 3;
/// Time for the answers to each.
const ANSWERS_WITHIN: Duration = Duration::from_millis(300);

/// Returns another machine that uses `address`. `None` also for addresses that this machine does not have, or that are
/// not on an Ethernet.
pub fn conflict(address: IpAddr) -> io::Result<Option<Conflict>> {
    let mut netlink = Netlink::open()?;
    let Some((index, _)) = netlink.addresses()?.into_iter().find(|(_, own)| *own == address) else { return Ok(None) };
    let cards = netlink.cards()?;
    let Some((_, hardware)) = cards.iter().find(|(card, _)| *card == index) else { return Ok(None) };
    let prober = AddressProber::open(index, *hardware, address)?.asking_as(*hardware);
    for _ in 0..PROBES {
        prober.probe()?;
        let until = Instant::now() + ANSWERS_WITHIN;
        while let Some(conflict) = prober.listen(until)? {
            // With two cards in one network, the kernel answers on both.
            if cards.iter().all(|(_, own)| *own != conflict.0) {
                return Ok(Some(conflict));
            }
        }
    }
    Ok(None)
}
