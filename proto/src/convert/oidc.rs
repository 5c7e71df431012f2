//! The OIDC provider, its mappings and its people.

use cluster::{Oidc, OidcClaim, OidcCommand, OidcMapping, OidcProvider, Person, State};

use super::fields::same_fields;
use super::oneof::same_oneof;
use super::same_variants;
use crate::v1;
use crate::wire::{self, oidc_command};

same_variants! {
    OidcClaim = wire::OidcClaim { Group, Email, Subject }
    OidcClaim = v1::OidcClaim { Group, Email, Subject }
}

same_fields! {
    Oidc = wire::Oidc { provider, mappings }
    OidcProvider = wire::OidcProvider { issuer, client_id, client_secret, redirect_url, scopes, groups_claim, ca }
    OidcMapping = wire::OidcMapping { claim, value, role }
    Person = wire::Person { subject, name, email, groups, logged_in: logged_in_unix_ms }
}

same_oneof! {
    OidcCommand = oidc_command::What in wire::OidcCommand.what {
        SetProvider(provider),
        TurnOff,
        Map(mapping),
        Unmap { claim, value } in oidc_command::Unmap,
        LogIn { issuer, person, session } in oidc_command::LogIn,
    }
}

impl From<&Person> for v1::Person {
    fn from(person: &Person) -> v1::Person {
        let groups = person.groups.iter().map(ToString::to_string).collect();
        v1::Person { subject: person.subject.to_string(), name: person.name.to_string(), groups }
    }
}

/// Returns the provider without its client secret, and the mappings.
pub fn shown(state: &State) -> v1::GetOidcReply {
    let off = v1::GetOidcReply { revision: state.revision().0, ..Default::default() };
    let Some(Oidc { provider, mappings }) = state.oidc().map(|oidc| &**oidc) else { return off };
    let mapping = |mapping: &OidcMapping| v1::OidcMapping {
        claim: v1::OidcClaim::from(mapping.claim).into(),
        value: mapping.value.to_string(),
        role: v1::AccountRole::from(mapping.role).into(),
    };
    v1::GetOidcReply {
        provider: Some(v1::OidcProvider {
            issuer: provider.issuer.to_string(),
            client_id: provider.client_id.to_string(),
            client_secret: String::new(),
            redirect_url: provider.redirect_url.to_string(),
            scopes: provider.scopes.iter().map(ToString::to_string).collect(),
            groups_claim: provider.groups_claim.to_string(),
            ca: provider.ca.to_string(),
        }),
        has_client_secret: !provider.client_secret.is_empty(),
        mappings: mappings.iter().map(mapping).collect(),
        ..off
    }
}
