//! Login by OpenID Connect (OIDC): the provider, the table from its groups and people to roles, and the commands that
//! change them. The leader checks what the provider says before it proposes a login.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::access::AccountRole;
use super::ids::SecretHash;
use super::time::WallTime;
use crate::model::digest::StableHash;

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Oidc {
    pub provider: OidcProvider,
    /// Oldest first.
    pub mappings: Arc<[OidcMapping]>,
}

#[derive(Clone, PartialEq, Eq, StableHash)]
pub struct OidcProvider {
    /// Without a `/` at its end.
    pub issuer: Arc<str>,
    pub client_id: Arc<str>,
    /// Empty for a public client.
    pub client_secret: Arc<str>,
    /// Address of the web UI, to which the provider sends browsers back.
    pub redirect_url: Arc<str>,
    /// Empty: those of `profile`, `email` and `groups` that the provider offers.
    pub scopes: Arc<[Arc<str>]>,
    pub groups_claim: Arc<str>,
    /// The CAs of the provider's certificate, as PEM. Empty: those of the member's machine.
    pub ca: Arc<str>,
}

/// Leaves out the client secret, so that no log has it.
impl fmt::Debug for OidcProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OidcProvider").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

/// Gives a role to everybody whose `claim` has this value.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct OidcMapping {
    pub claim: OidcClaim,
    pub value: Arc<str>,
    pub role: AccountRole,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub enum OidcClaim {
    Group,
    Email,
    Subject,
}

impl fmt::Display for OidcClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OidcClaim::Group => "group",
            OidcClaim::Email => "e-mail address",
            OidcClaim::Subject => "subject",
        })
    }
}

/// A person, as the provider described them at their last login.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Person {
    /// The provider's id of the person, which never changes.
    pub subject: Arc<str>,
    /// E-mail address or user name, for people. It gives no role.
    pub name: Arc<str>,
    /// Empty unless the provider has verified it.
    pub email: Arc<str>,
    /// Only the groups that had a mapping.
    pub groups: Arc<[Arc<str>]>,
    pub logged_in: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub enum OidcCommand {
    /// Turns OIDC on, or changes it. Another issuer removes the mappings and the accounts of all people.
    SetProvider(Box<OidcProvider>),
    /// Removes the provider, the mappings and the accounts of all people.
    TurnOff,
    Map(OidcMapping),
    Unmap {
        claim: OidcClaim,
        value: Arc<str>,
    },
    /// Opens a session for a person, and creates their account if they have none.
    LogIn {
        issuer: Arc<str>,
        person: Box<Person>,
        session: SecretHash,
    },
}

impl OidcMapping {
    /// Whether this is the mapping of `value`. The case of an e-mail address does not count.
    pub fn is_for(&self, claim: OidcClaim, value: &str) -> bool {
        self.claim == claim
            && match claim {
                OidcClaim::Email => self.value.eq_ignore_ascii_case(value),
                OidcClaim::Group | OidcClaim::Subject => *self.value == *value,
            }
    }
}

impl Oidc {
    /// Returns the highest role that a mapping gives to `person`.
    pub fn role_of(&self, person: &Person) -> Option<AccountRole> {
        let applies = |mapping: &&OidcMapping| {
            mapping.is_for(OidcClaim::Subject, &person.subject)
                || mapping.is_for(OidcClaim::Email, &person.email)
                || person.groups.iter().any(|group| mapping.is_for(OidcClaim::Group, group))
        };
        self.mappings.iter().filter(applies).map(|mapping| mapping.role).max()
    }
}
