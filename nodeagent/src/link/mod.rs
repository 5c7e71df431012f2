//! Connections of the node: heartbeats to every voter, and a session with the leader.
//! In: messages from the core. Out: answers of members, as `Input`s. The two never share a connection, so that a
//! large desired set or a slow disk of the leader never delays a heartbeat.
//! Absent: decisions. The core repeats what gets lost.

pub mod members;
mod credentials;
mod hardware;
pub mod path_health;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proto::convert::ConvertError;
use proto::wire;
use tls::Connector;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tonic::transport::{Channel, Endpoint};

pub use credentials::Credentials;

use crate::identity::Identity;

/// Time for a connection to be accepted. A member that needs longer counts as absent.
const CONNECT_WITHIN: Duration = Duration::from_millis(700);

/// Reason why a connection to a member ended or never began.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("{address} is not an address")]
    Address { address: String, source: tonic::transport::Error },
    #[error("connect to {address}")]
    Connect { address: String, source: tonic::transport::Error },
    #[error("{operation} {address}: {code:?}: {text}")]
    Call { operation: &'static str, address: String, code: tonic::Code, text: String },
    #[error("{address} did not answer in time")]
    Silent { address: String },
    #[error("{address} closed the stream")]
    Closed { address: String },
    #[error("{address} refuses this node: {reason}: {text}")]
    Refused { address: String, reason: String, text: String },
    #[error("the member at {address} {}", cluster::level::BELOW_FLOOR)]
    TooOld { address: String },
    #[error("the answer of {address} cannot be read")]
    BadMessage { address: String, source: ConvertError },
}

impl LinkError {
    pub(crate) fn call(operation: &'static str, address: &str, status: tonic::Status) -> LinkError {
        let (code, text) = (status.code(), status.message().to_owned());
        LinkError::Call { operation, address: address.to_owned(), code, text }
    }
}

/// The message that opens every stream.
fn hello(identity: &Identity) -> wire::AgentHello {
    wire::AgentHello {
        cluster: identity.cluster.0.to_be_bytes().to_vec().into(),
        generation: identity.generation.number,
        node: identity.node.0,
        secret: identity.secret.clone().into(),
        feature_level: proto::FEATURE_LEVEL,
        generation_id: proto::convert::generation_id(identity.generation),
    }
}

/// Opens a new connection.
pub(crate) async fn connect(endpoint: Endpoint, address: &str, connector: &Connector) -> Result<Channel, LinkError> {
    let within = CONNECT_WITHIN + tls::HANDSHAKE;
    let connecting = endpoint.connect_timeout(within);
    match tokio::time::timeout(within, connecting.connect_with_connector(connector.clone())).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(source)) => Err(LinkError::Connect { address: address.to_owned(), source }),
        Err(_) => Err(LinkError::Silent { address: address.to_owned() }),
    }
}

pub(crate) fn endpoint(address: &str) -> Result<Endpoint, LinkError> {
    Endpoint::from_shared(format!("http://{address}"))
        .map_err(|source| LinkError::Address { address: address.to_owned(), source })
}

/// Time since which an answer to a heartbeat is missing, by address. The session with the leader learns from this that the
/// leader has fallen silent, without waiting for its connection to break.
#[derive(Clone, Default)]
pub struct HeartbeatAge {
    /// Each with the timer that tells `overdue`.
    owed: Arc<Mutex<BTreeMap<String, (Instant, AbortHandle)>>>,
    overdue: Arc<Notify>,
}

impl HeartbeatAge {
    /// Time for which an answer to a heartbeat may be missing before the other members are asked for the leader.
    pub const DOUBT_AFTER: Duration = Duration::from_millis(400);

    fn owes(&self, address: &str, since: Instant) {
        let overdue = self.overdue.clone();
        let timer = async move {
            tokio::time::sleep_until((since + Self::DOUBT_AFTER).into()).await;
            overdue.notify_waiters();
        };
        self.lock().entry(address.to_owned()).or_insert_with(|| (since, tokio::spawn(timer).abort_handle()));
    }

    fn answered(&self, address: &str) {
        if let Some((_, timer)) = self.lock().remove(address) {
            timer.abort();
        }
    }

    /// Waits until an answer of `address` has been missing for `DOUBT_AFTER`. Answers in time do not wake the caller.
    pub async fn doubted(&self, address: &str) {
        loop {
            let overdue = self.overdue.notified();
            if self.silence(address) >= Self::DOUBT_AFTER {
                return;
            }
            overdue.await;
        }
    }

    /// How long an answer of `address` has been missing; zero if none is.
    pub(crate) fn silence(&self, address: &str) -> Duration {
        self.lock().get(address).map_or(Duration::ZERO, |(since, _)| since.elapsed())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, (Instant, AbortHandle)>> {
        self.owed.lock().expect("nothing panics while it holds the pulse")
    }
}
