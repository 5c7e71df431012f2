//! Finds systems that have set an interface down, as a network manager does that fails at boot. The node's end of such
//! an interface is up, but has no carrier.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{ContainerId, NodeReport};

use super::netlink::Netlink;
use super::{filter, layout, noted};
use crate::host::starters::key_of;

/// Time for which a system may leave an interface down while it boots or restarts its network.
const TOLERATED: Duration = Duration::from_secs(10);

/// The time since which each of the node's ends has had no carrier.
#[derive(Default)]
pub struct Carriers(BTreeMap<String, Instant>);

impl Carriers {
    /// Returns an interface of each system that has left one down for too long.
    pub fn check(&mut self, run_dir: &Path) -> io::Result<BTreeMap<ContainerId, Arc<str>>> {
        let mut links = Netlink::open()?.links()?;
        links.retain(|link| link.is_up && !link.has_carrier);
        let since = |name: &String| self.0.get(name).copied().unwrap_or_else(Instant::now);
        self.0 = links.iter().map(|link| (link.name.clone(), since(&link.name))).collect();
        let down = links.iter().filter(|link| self.0[&link.name].elapsed() >= TOLERATED).filter_map(|link| {
            let (leaf, _) = noted(run_dir, &link.alias)?;
            let ends = filter::noted(&run_dir.join("bundles").join(leaf))?;
            let (_, card) = layout::cables(&ends).into_iter().find(|(end, _)| end.host == link.name)?;
            Some((key_of(leaf)?.0, card.name.into()))
        });
        Ok(down.take(NodeReport::STARTS_MAX).collect())
    }
}
