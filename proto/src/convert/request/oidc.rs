//! Requests about the OIDC provider and its mappings. Values are taken as people copy them: with blanks around them, or
//! with the address of the provider's configuration for its issuer.

use cluster::{Command, OidcCommand, OidcMapping, OidcProvider, State};

use super::role;
use crate::convert::{Result, choice, required};
use crate::v1;

/// Path of a provider's configuration below its issuer.
pub const OIDC_DISCOVERY: &str = "/.well-known/openid-configuration";

/// Returns an issuer as it is stored.
pub fn oidc_issuer(text: &str) -> &str {
    text.trim().trim_end_matches('/').trim_end_matches(OIDC_DISCOVERY).trim_end_matches('/')
}

/// Returns the provider of a request, without the client secret that may be stored.
pub fn oidc_provider(said: &v1::SetOidcRequest) -> Result<OidcProvider> {
    let said = required("provider", said.provider.as_ref())?;
    let scopes = said.scopes.iter().flat_map(|scopes| scopes.split([' ', ',']));
    Ok(OidcProvider {
        issuer: oidc_issuer(&said.issuer).into(),
        client_id: said.client_id.trim().into(),
        client_secret: said.client_secret.trim().into(),
        redirect_url: said.redirect_url.trim().into(),
        scopes: scopes.filter(|scope| !scope.is_empty()).map(Into::into).collect(),
        groups_claim: Some(said.groups_claim.trim()).filter(|claim| !claim.is_empty()).unwrap_or("groups").into(),
        ca: said.ca.trim().into(),
    })
}

/// Returns the provider that `said` would leave, with the stored fields that its mask does not name.
pub fn oidc_provider_after(said: v1::SetOidcRequest, state: &State) -> Result<OidcProvider> {
    oidc_provider(&super::Masked::completed(said, state)?)
}

pub(super) fn set(said: &v1::SetOidcRequest, state: &State) -> Result<Command> {
    let mut provider = oidc_provider(said)?;
    if let Some(old) = state.oidc().map(|oidc| &oidc.provider)
        && provider.client_secret.is_empty()
        && old.issuer == provider.issuer
    {
        provider.client_secret = old.client_secret.clone();
    }
    Ok(Command::Oidc(OidcCommand::SetProvider(Box::new(provider))))
}

pub(super) fn map(said: &v1::MapOidcRequest) -> Result<Command> {
    let said = required("mapping", said.mapping.as_ref())?;
    Ok(Command::Oidc(OidcCommand::Map(OidcMapping {
        claim: choice::<v1::OidcClaim, _>("mapping.claim", said.claim)?,
        value: said.value.trim().into(),
        role: role(said.role).map_err(|error| error.under("mapping"))?,
    })))
}

pub(super) fn unmap(said: &v1::UnmapOidcRequest) -> Result<Command> {
    let claim = choice::<v1::OidcClaim, _>("claim", said.claim)?;
    Ok(Command::Oidc(OidcCommand::Unmap { claim, value: said.value.trim().into() }))
}
