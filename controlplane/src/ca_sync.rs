//! Keeps the keys and certificates of this member in step with the CAs in the state, and fetches missing private keys from
//! the other members.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Member, State, addresses};
use proto::wire::peers_client::PeersClient;
use proto::{chain, wire};
use tokio::time::Instant;
use tonic::transport::Endpoint;
use tracing::{info, warn};

use crate::encryption::EncryptionError;
use crate::member::ActiveMember;

/// Interval at which the certificate for browsers is signed again, or read again if it comes from elsewhere.
const RENEW: Duration = Duration::from_secs(86_400);

/// Interval of looks at whether the cluster's date has been corrected.
const LOOK: Duration = Duration::from_secs(20);

/// Pause before other members are asked for a key again, and the time for each of them.
const ASK: Duration = Duration::from_secs(1);

/// Follows the CAs in the state, gets missing keys from other members, and renews certificates in time.
pub async fn run(active: Arc<ActiveMember>) {
    let encryption = active.credentials.encryption.clone();
    let mut views = active.handle.views();
    let mut renewed = Instant::now();
    let mut followed = None;
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        if let Some(state) = &view.state {
            let authorities = state.authorities();
            if !followed.as_ref().is_some_and(|known| Arc::ptr_eq(known, authorities)) {
                match encryption.follow(state.revision(), authorities) {
                    Ok(()) => followed = Some(Arc::clone(authorities)),
                    Err(error) => warn!(error = %chain(&error), "could not install the CA certificates of the cluster"),
                }
            }
            let own = state.members().find(|member| member.id == active.handle.id);
            if let Some(Err(error)) = own.map(|own| encryption.answer_to(own)) {
                warn!(error = %chain(&error), "could not put the addresses of this member into its certificate");
            }
        }
        let lacks = encryption.held().lacks();
        if let Some(key) = lacks {
            match ask_for_keys(&active).await {
                Ok(()) if encryption.held().lacks().is_none() => {
                    info!(authority = %key.id(), "received the CA key")
                }
                Ok(()) => warn!(authority = %key.id(), "no reachable member has the CA key"),
                Err(error) => warn!(error = %chain(&error), "could not save the CA key"),
            }
        }
        if let Some(date) = active.handle.status().agreed_date {
            encryption.follow_date(date);
        }
        if renewed.elapsed() >= RENEW {
            renewed = Instant::now();
            encryption.renew();
        }
        let pause = if lacks.is_some() { ASK } else { LOOK };
        match tokio::time::timeout(pause, views.changed()).await {
            Ok(Err(_)) => return,
            // Every applied entry wakes this task; looking at most once a second is enough.
            Ok(Ok(())) => tokio::time::sleep(ASK / 4).await,
            Err(_) => {}
        }
    }
}

/// Whether nobody who can be reached has the private key of the newest CA in `state`. Its only holder may have
/// died before the others asked for it.
pub async fn has_lost_newest(active: &ActiveMember, state: &State) -> Result<bool, EncryptionError> {
    let encryption = &active.credentials.encryption;
    // `run` follows the state with a delay.
    encryption.follow(state.revision(), state.authorities())?;
    let is_missing = || {
        let held = encryption.held();
        held.trusted().first().is_some_and(|key| !held.keys.contains_key(key))
    };
    if is_missing() {
        ask_for_keys(active).await?;
    }
    Ok(is_missing())
}

/// Asks the other members for the private keys that this one lacks.
async fn ask_for_keys(active: &ActiveMember) -> Result<(), EncryptionError> {
    let view = active.handle.view();
    let members: Vec<Arc<Member>> = match &view.state {
        Some(state) => state.members().cloned().collect(),
        None => active.admission.members(),
    };
    for member in members.iter().filter(|member| member.id != active.handle.id) {
        for address in addresses(&member.peer_address) {
            let asked = tokio::time::timeout(ASK, keys_of(active, address)).await;
            if let Ok(Ok(keys)) = asked
                && !keys.is_empty()
            {
                active.credentials.encryption.learn(&keys)?;
                if active.credentials.encryption.held().lacks().is_none() {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

async fn keys_of(active: &ActiveMember, address: &str) -> Result<Vec<String>, tonic::Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let failed = |error: tonic::transport::Error| tonic::Status::unavailable(chain(&error));
    let connector = active.credentials.encryption.connector().clone();
    let channel = endpoint.map_err(failed)?.connect_with_connector(connector).await.map_err(failed)?;
    let view = active.handle.view();
    let hello = active.credentials.hello(Default::default(), view.state.as_ref(), None);
    let keys: wire::AuthorityKeys = PeersClient::new(channel).authority_keys(hello).await?.into_inner();
    Ok(keys.private_keys)
}
