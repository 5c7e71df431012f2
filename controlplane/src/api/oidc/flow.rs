//! Logs people in at an OIDC provider: the authorization code flow with PKCE (OpenID Connect Core 1.0, 3.1; RFC 7636).
//! Members store nothing between the two steps. The browser keeps the verifier, from which state and nonce follow.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::{Oidc, OidcClaim, OidcProvider, Person, WallTime};
use proto::{Problem, v1};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use super::provider::Provider;
use super::{Claims, id_token, refused};
use crate::secret::Secret;

/// Scopes that are asked for if the provider offers them and the admin has named none.
const USUAL_SCOPES: [&str; 3] = ["profile", "email", "groups"];
/// Maximum number of characters that are kept of a person's name.
const NAME_CHARS: usize = 200;

/// Returns the address at the provider to which a browser goes, and its verifier.
pub async fn begin(settings: &OidcProvider) -> Result<v1::BeginOidcLoginReply, Problem> {
    let provider = Provider::discover(settings).await?;
    let verifier = Secret::draw().hex() + &Secret::draw().hex();
    let mut scopes = vec!["openid"];
    match &*settings.scopes {
        [] => scopes.extend(USUAL_SCOPES.iter().filter(|scope| provider.offers(scope))),
        given => scopes.extend(given.iter().map(|scope| &**scope).filter(|scope| *scope != "openid")),
    }
    let mut url = provider.authorization_url()?;
    url.query_pairs_mut().extend_pairs([
        ("response_type", "code"),
        ("client_id", &settings.client_id),
        ("redirect_uri", &settings.redirect_url),
        ("scope", &scopes.join(" ")),
        ("state", &derived("state ", &verifier)),
        ("nonce", &derived("nonce ", &verifier)),
        ("code_challenge", &derived("", &verifier)),
        ("code_challenge_method", "S256"),
    ]);
    Ok(v1::BeginOidcLoginReply { url: url.into(), verifier })
}

/// Exchanges the code, which uses it up, and returns who has logged in.
pub async fn finish(oidc: &Oidc, answer: &v1::FinishOidcLoginRequest, now: WallTime) -> Result<Person, Problem> {
    // Without a verifier, anybody could compute the state of a link that logs a browser in as somebody else.
    if answer.verifier.is_empty() || answer.state != derived("state ", &answer.verifier) {
        return Err(refused("this login was not begun in this tab of the browser (`state` is wrong)"));
    }
    if !answer.issuer.is_empty() && answer.issuer.trim_end_matches('/') != &*oidc.provider.issuer {
        return Err(refused("the browser has returned from another provider (`iss` is wrong)"));
    }
    let provider = Provider::discover(&oidc.provider).await?;
    let tokens = provider.exchange(&answer.code, &answer.verifier).await?;
    let expected = id_token::Expected {
        issuer: provider.issuer(),
        client_id: &oidc.provider.client_id,
        nonce: &derived("nonce ", &answer.verifier),
    };
    let mut claims = id_token::verify(&tokens.id_token, &provider.keys().await?, &expected)?;
    // Many providers name groups and address only at `userinfo`.
    let has_groups = claim_at(&claims, &oidc.provider.groups_claim).is_some();
    if !(has_groups && claims.contains_key("email") && claims.contains_key("email_verified")) {
        match provider.userinfo(&tokens.access_token).await {
            Ok(Some(more)) => claims = merged(claims, more)?,
            Ok(None) => {}
            // Others put the groups into the ID token, and refuse this call.
            Err(problem) if has_groups => warn!("a login goes on without `userinfo`: {problem}"),
            Err(problem) => return Err(problem),
        }
    }
    Ok(person(&claims, oidc, now))
}

fn derived(purpose: &str, verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(format!("{purpose}{verifier}")))
}

/// Adds the claims that the ID token lacks.
fn merged(mut signed: Claims, mut userinfo: Claims) -> Result<Claims, Problem> {
    if userinfo.get("sub") != signed.get("sub") {
        return Err(refused("`userinfo` describes another person than the ID token (`sub` differs)"));
    }
    // Each source vouches only for the address that it names.
    if !signed.contains_key("email") {
        signed.remove("email_verified");
    } else if userinfo.get("email") != signed.get("email") {
        userinfo.remove("email_verified");
    }
    userinfo.extend(signed);
    Ok(userinfo)
}

fn person(claims: &Claims, oidc: &Oidc, now: WallTime) -> Person {
    let text = |name: &str| claims.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
    // Some providers send the flag as text.
    let is_verified = claims.get("email_verified").is_some_and(|flag| *flag == true || *flag == "true");
    let email = text("email").filter(|_| is_verified);
    let subject = text("sub").unwrap_or_default();
    let name = email.or(text("preferred_username")).or(text("email")).or(text("name")).unwrap_or(subject);
    let is_in = |group: &str| match claim_at(claims, &oidc.provider.groups_claim) {
        Some(Value::Array(groups)) => groups.iter().any(|known| known == group),
        Some(Value::Object(groups)) => groups.contains_key(group),
        only => only.is_some_and(|only| only == group),
    };
    let mapped = oidc.mappings.iter().filter(|mapping| mapping.claim == OidcClaim::Group).map(|mapping| &mapping.value);
    Person {
        subject: subject.into(),
        name: name.chars().filter(|letter| !letter.is_control()).take(NAME_CHARS).collect::<String>().into(),
        email: email.unwrap_or_default().into(),
        groups: mapped.filter(|group| is_in(group)).map(Arc::clone).collect(),
        logged_in: now,
    }
}

/// Returns the claim with this name, which may be a URL with dots, or else the nested one at this path.
fn claim_at<'c>(claims: &'c Claims, name: &str) -> Option<&'c Value> {
    claims.get(name).or_else(|| {
        let (outer, inner) = name.split_once('.')?;
        claim_at(claims.get(outer)?.as_object()?, inner)
    })
}

#[cfg(test)]
mod tests {
    use cluster::{AccountRole, OidcMapping};
    use serde_json::json;

    use super::*;

    fn claims(json: Value) -> Claims {
        serde_json::from_value(json).expect("an object")
    }

    fn read(groups_claim: &str, claims: &Claims) -> Person {
        let given = v1::OidcProvider { groups_claim: groups_claim.into(), ..Default::default() };
        let request = v1::SetOidcRequest { provider: Some(given), ..Default::default() };
        let provider = proto::convert::request::oidc_provider(&request).expect("a provider");
        let mapping = OidcMapping { claim: OidcClaim::Group, value: "ops".into(), role: AccountRole::Admin };
        person(claims, &Oidc { provider, mappings: [mapping].into() }, WallTime(0))
    }

    #[test]
    fn groups_are_found_in_the_shapes_that_providers_send() {
        for (name, sent, is_member) in [
            ("groups", json!({"groups": ["staff", "ops"]}), true),
            ("groups", json!({"groups": "ops"}), true),
            ("urn:roles", json!({"urn:roles": {"ops": {"1": "example.org"}}}), true),
            ("realm_access.roles", json!({"realm_access": {"roles": ["ops"]}}), true),
            ("https://example.org/groups", json!({"https://example.org/groups": ["ops"]}), true),
            ("groups", json!({"groups": ["Ops", "devops"], "roles": ["ops"]}), false),
            ("groups", json!({"groups": null}), false),
        ] {
            assert_eq!(read(name, &claims(sent.clone())).groups.len(), usize::from(is_member), "{sent}");
        }
    }

    #[test]
    fn an_address_counts_only_if_a_source_that_names_it_has_verified_it() {
        for (signed, userinfo, email) in [
            (json!({"email": "a@x"}), json!({"email": "a@x", "email_verified": "true"}), "a@x"),
            (json!({}), json!({"email": "a@x", "email_verified": true}), "a@x"),
            (json!({"email": "a@x"}), json!({"email": "b@x", "email_verified": true}), ""),
            (json!({"email_verified": true}), json!({"email": "b@x"}), ""),
        ] {
            let all = merged(claims(signed), claims(userinfo)).expect("the same person");
            assert_eq!(&*read("groups", &all).email, email, "{all:?}");
        }
    }
}
