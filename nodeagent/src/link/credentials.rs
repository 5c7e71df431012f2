//! What this node shows to members, and how it recognizes them. The leader announces new certificate authorities; the
//! connections then move to them one after another, so that the lease is never without a majority.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto::wire;
use tls::{Connector, PublicKey, Trust};
use tokio::sync::{Mutex as Turn, MutexGuard};

use super::hardware::Hardware;
use super::{CONNECT_WITHIN, hello};
use crate::host::clock::next_round;
use crate::identity::Identity;

/// Interval at which each connection is checked.
const LOOK: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub struct Credentials {
    pub hello: wire::AgentHello,
    /// For heartbeats.
    pub connector: Connector,
    /// For the session with the leader.
    pub to_leader: Connector,
    pub hardware: Hardware,
    turn: Arc<Turn<()>>,
    kept: Arc<Mutex<Kept>>,
}

struct Kept {
    identity: Identity,
    path: PathBuf,
}

impl Credentials {
    /// `path` is the identity file, which is written again when the authorities change.
    pub fn new(identity: &Identity, path: PathBuf, state_dir: &Path) -> Credentials {
        let connector = Connector::new(Trust::of(identity.authorities.clone())).reach_within(CONNECT_WITHIN);
        let kept = Kept { identity: identity.clone(), path };
        Credentials {
            hello: hello(identity),
            to_leader: connector.apart(),
            connector,
            hardware: Hardware::new(state_dir),
            turn: Arc::default(),
            kept: Arc::new(Mutex::new(kept)),
        }
    }

    /// Takes over what the leader says about the cluster's authorities.
    pub fn follow(&self, authorities: &wire::Authorities) {
        let keys: Vec<PublicKey> =
            authorities.certificates.iter().filter_map(|it| PublicKey::of_certificate(it).ok()).collect();
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = kept.identity.authorities.first() != keys.first();
        if kept.identity.authorities != keys {
            kept.identity.authorities.clone_from(&keys);
            // Somebody may have joined the node anew meanwhile; that file is for the next start.
            let same = Identity::read(&kept.path).is_ok_and(|now| now.secret == kept.identity.secret);
            if same && let Err(error) = kept.identity.write(&kept.path) {
                // The cluster tells it again after the next start, as long as it serves the old authority too.
                tracing::warn!(error = %crate::chain(&error), "cannot save the new CA of the cluster");
            }
        }
        self.connector.trust().replace(keys, authorities.accepts_plain);
        if is_new {
            tracing::info!("the cluster has a new CA; connections switch to it");
        }
    }

    /// Waits until the connection to `address` should be reopened with the newest authority. No other connection is
    /// moved until the returned value is dropped.
    pub async fn move_on(&self, connector: &Connector, address: &str) -> MutexGuard<'_, ()> {
        loop {
            tokio::time::sleep_until(next_round(LOOK)).await;
            if connector.is_behind(address) {
                return self.turn.lock().await;
            }
        }
    }
}
