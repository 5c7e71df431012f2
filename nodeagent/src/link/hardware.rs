//! Keeps a copy of this machine, such as a cloned virtual machine, from registering as this node.

use std::net::ToSocketAddrs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tls::Fingerprint;

use crate::host::durable;

/// Interval of looks at a machine that seems to be a copy. Its address may come late in a boot.
const LOOK: Duration = Duration::from_millis(500);

/// Cheap to clone.
#[derive(Clone)]
pub struct Hardware {
    state_dir: Arc<Path>,
    /// Once this is false it stays so: a running node keeps its lease whatever happens to its cards.
    may_be_copy: Arc<AtomicBool>,
}

impl Hardware {
    pub fn new(state_dir: &Path) -> Hardware {
        let hardware = Hardware { state_dir: state_dir.into(), may_be_copy: Arc::new(true.into()) };
        if hardware.is_copy() {
            tracing::error!("{}", Fingerprint::text_of_a_copy());
        }
        hardware
    }

    pub fn is_copy(&self) -> bool {
        let is_copy = self.may_be_copy.load(Ordering::Relaxed)
            && Fingerprint::read(&self.state_dir).is_some_and(|fingerprint| fingerprint.shows_copy());
        self.may_be_copy.fetch_and(is_copy, Ordering::Relaxed);
        is_copy
    }

    /// Returns when this machine counts as the node's own.
    pub async fn until_own(&self) {
        while self.is_copy() {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Takes an operator's word that this machine replaces the original.
    pub fn accept(&self) {
        self.may_be_copy.store(false, Ordering::Relaxed);
    }

    /// Saves what this machine looks like, after it has reached the `leader`. Blocks.
    pub fn save(&self, leader: &str) {
        let mut sources = leader.to_socket_addrs().into_iter().flatten().filter_map(tls::source_address);
        // A copy has the loopback address too.
        let Some(address) = sources.find(|own| !own.is_loopback()) else { return };
        let present = Fingerprint::of_this_machine(address, "");
        if Fingerprint::read(&self.state_dir).as_ref() != Some(&present)
            && let Err(error) =
                durable::replace(&self.state_dir.join(Fingerprint::FILE), present.to_string().as_bytes())
        {
            tracing::warn!(%error, "cannot save the fingerprint of this machine");
        }
    }
}
