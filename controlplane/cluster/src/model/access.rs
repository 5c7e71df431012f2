//! Who may use the cluster: accounts and their tokens, tokens with which machines join, and the authorities whose
//! certificates members show. Of every secret only the hash is kept.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{Name, NodeId, SecretHash};
use super::node::Role;
use super::oidc::Person;
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

/// What an account may do. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub enum AccountRole {
    Metrics,
    Viewer,
    Operator,
    Admin,
}

impl fmt::Display for AccountRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            AccountRole::Metrics => "metrics",
            AccountRole::Viewer => "viewer",
            AccountRole::Operator => "operator",
            AccountRole::Admin => "admin",
        })
    }
}

/// Maximum number of accounts, of tokens of one account, and of tokens with which machines join. Scripts that create
/// one a minute and never remove any must not fill the state.
pub const ACCOUNTS_MAX: usize = 1_000;
pub const TOKENS_MAX: usize = 100;
pub const JOIN_TOKENS_MAX: usize = 1_000;

/// Lifetime of a browser's session: one shift.
pub const SESSION_LASTS: Span = Span::seconds(12 * 3_600);
/// Maximum number of sessions of one account. A further one replaces the oldest, so that room for other tokens remains.
pub const SESSIONS_MAX: usize = 20;
/// Label of a session that a login by OIDC has opened.
pub const OIDC_SESSION: &str = "web page, opened by OIDC";

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Account {
    pub name: Name,
    pub role: AccountRole,
    /// Oldest first.
    pub tokens: Arc<[AccountToken]>,
    /// Set if a login by OIDC has created the account. Other accounts are *local*.
    #[added(1)]
    #[serde(default)]
    pub person: Option<Arc<Person>>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct AccountToken {
    pub secret: SecretHash,
    /// Text that tells people where the token is kept.
    pub label: Arc<str>,
    pub created: WallTime,
    /// `None`: it never ends.
    pub expires: Option<WallTime>,
    /// The session of a person with which this token is removed.
    #[added(1)]
    #[serde(default)]
    pub ends_with: Option<SecretHash>,
}

impl AccountToken {
    pub fn has_expired(&self, now: WallTime) -> bool {
        self.expires.is_some_and(|end| end <= now)
    }
}

/// Returns the id by which people and events name a token: the first digits of its hash.
pub fn token_id(secret: SecretHash) -> String {
    format!("{:08x}", secret.0 >> 96)
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct JoinToken {
    pub secret: SecretHash,
    /// How many machines may still join as members.
    pub members: u32,
    /// How many machines may still join as nodes only.
    pub nodes: u32,
    pub expires: WallTime,
    /// Gives this node a new secret, and admits no machine.
    pub for_node: Option<NodeId>,
}

/// The certificate authorities of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Authorities {
    /// Their certificates in DER, newest first; empty for a cluster without encryption.
    pub certificates: Arc<[Arc<[u8]>]>,
    /// Whether connections without encryption are accepted. Such callers may do everything.
    pub accepts_plain: bool,
}

impl Default for Authorities {
    fn default() -> Authorities {
        Authorities { certificates: Arc::default(), accepts_plain: true }
    }
}

/// A machine that joins. It draws its secrets itself, so that it gets the same answer if it asks again.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct JoinRequest {
    pub token: SecretHash,
    pub name: Name,
    pub member: Option<NewMember>,
    pub node: Option<NewNode>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct NewMember {
    pub peer_address: Arc<str>,
    pub api_address: Arc<str>,
    pub secret: SecretHash,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct NewNode {
    pub role: Role,
    pub labels: std::collections::BTreeMap<String, String>,
    pub failure_domain: Arc<str>,
    pub secret: SecretHash,
    /// `None` if nobody was asked. A node that joins again keeps its value then.
    #[added(5)]
    pub is_never_paused: Option<bool>,
}
