//! Finds systems that have set an interface down or removed an address, as a network manager does that fails at boot.
//! If either end of an interface is down, the node's end has no carrier.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Address, ContainerId, NodeReport};

use super::netlink::{Link, Netlink};
use super::{filter, layout, noted};
use crate::host::starters::key_of;

/// Time for which a system may leave an interface down, or without its address, while it boots or restarts its network.
const TOLERATED: Duration = Duration::from_secs(10);
/// Interval of looks at addresses, which cost a request for each interface.
const ADDRESSES_EVERY: Duration = Duration::from_secs(5);

/// Index of the loopback interface in every namespace.
const LOOPBACK: u32 = 1;

/// An interface of each system that has left one down for too long, and an address of each that lacks one.
type Findings = (BTreeMap<ContainerId, Arc<str>>, BTreeMap<ContainerId, Address>);

#[derive(Default)]
pub struct Carriers {
    /// The time since which each of the node's ends has had no carrier.
    down: BTreeMap<String, Instant>,
    /// The time since which each address has been missing.
    missing: BTreeMap<(ContainerId, Address), Instant>,
    addresses_read: Option<Instant>,
}

impl Carriers {
    /// The guard itself sets the interfaces of a frozen workload down.
    pub fn check(&mut self, run_dir: &Path, is_frozen: impl Fn(&str) -> bool) -> io::Result<Findings> {
        let mut links = Netlink::open()?.links()?;
        links.retain(|link| noted(run_dir, &link.alias).is_some_and(|(leaf, _)| !is_frozen(leaf)));
        if self.addresses_read.is_none_or(|at| at.elapsed() >= ADDRESSES_EVERY) {
            self.addresses_read = Some(Instant::now());
            let missing = links.iter().filter_map(|link| missing_address(run_dir, link));
            self.missing =
                missing.map(|key| (key, self.missing.get(&key).copied().unwrap_or_else(Instant::now))).collect();
        }
        // An address that has come back since the last look is not reported.
        let has_lasted = |since: &Instant| self.addresses_read.is_some_and(|at| at - *since >= TOLERATED);
        let missing = self.missing.iter().filter(|(_, since)| has_lasted(since)).map(|(key, _)| *key);
        let missing = missing.take(NodeReport::STARTS_MAX).collect();
        Ok((self.interfaces_down(run_dir, links), missing))
    }

    fn interfaces_down(&mut self, run_dir: &Path, mut links: Vec<Link>) -> BTreeMap<ContainerId, Arc<str>> {
        links.retain(|link| !link.has_carrier);
        let since = |name: &String| self.down.get(name).copied().unwrap_or_else(Instant::now);
        self.down = links.iter().map(|link| (link.name.clone(), since(&link.name))).collect();
        let down = links.iter().filter(|link| self.down[&link.name].elapsed() >= TOLERATED).filter_map(|link| {
            let (leaf, _) = noted(run_dir, &link.alias)?;
            let ends = filter::noted(&run_dir.join("bundles").join(leaf))?;
            let (_, card) = layout::cables(&ends).into_iter().find(|(end, _)| end.host == link.name)?;
            Some((key_of(leaf)?.0, card.name.into()))
        });
        down.take(NodeReport::STARTS_MAX).collect()
    }
}

/// Returns an address that the system behind the node's end `link` should have, and has on none of its interfaces but the
/// loopback. Other containers cannot change theirs.
fn missing_address(run_dir: &Path, link: &Link) -> Option<(ContainerId, Address)> {
    let (leaf, _) = noted(run_dir, &link.alias)?;
    let ends = filter::noted(&run_dir.join("bundles").join(leaf))?;
    let present = Netlink::addresses_in(link.peer_namespace?).inspect_err(|error| {
        // The kernel answers so for the namespace of a container that has just ended.
        if error.raw_os_error() != Some(libc::EINVAL) {
            tracing::warn!(%error, interface = link.name, "cannot read the addresses of a container");
        }
    });
    let present = present.ok()?;
    let has = |address| present.iter().any(|(index, it)| *index != LOOPBACK && *it == address);
    let missing = ends.iter().find(|end| end.host == link.name && !has(end.address))?;
    Some((key_of(leaf)?.0, Address(missing.address)))
}
