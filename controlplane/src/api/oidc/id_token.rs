//! Checks an ID token (OpenID Connect Core 1.0, 3.1.3.7). `jsonwebtoken` reads it and checks signature, issuer, audience
//! and times. The two claims that only OIDC knows are compared here.

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Validation};
use proto::Problem;
use serde_json::Value;

use super::signature::{self, ALGORITHMS};
use super::{Claims, refused};

pub struct Expected<'e> {
    pub issuer: &'e str,
    pub client_id: &'e str,
    pub nonce: &'e str,
}

/// Returns the claims of a token that one of `keys` has signed for this login.
pub fn verify(token: &str, keys: &[Jwk], expected: &Expected<'_>) -> Result<Claims, Problem> {
    signature::install();
    let header = jsonwebtoken::decode_header(token).map_err(explained)?;
    if !ALGORITHMS.contains(&header.alg) {
        let text = format!("the ID token is signed with {:?}", header.alg);
        return Err(refused(text).hint("an admin must make the provider sign with RS256 or ES256"));
    }
    let mut validation = Validation::new(header.alg);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.set_issuer(&[expected.issuer]);
    validation.set_audience(&[expected.client_id]);
    validation.validate_nbf = true;

    let keys = keys.iter().filter(|key| key.common.public_key_use != Some(PublicKeyUse::Encryption));
    let keys = keys.filter(|key| header.kid.is_none() || key.common.key_id == header.kid);
    let keys = keys.filter_map(|key| DecodingKey::from_jwk(key).ok());
    let mut results = keys.map(|key| jsonwebtoken::decode::<Claims>(token, &key, &validation));
    let signed = results.find(|result| !matches!(result, Err(error) if *error.kind() == ErrorKind::InvalidSignature));
    let claims = signed.unwrap_or(Err(ErrorKind::InvalidSignature.into())).map_err(explained)?.claims;

    let has_other_audiences = claims.get("aud").and_then(Value::as_array).is_some_and(|all| all.len() > 1);
    if claims.get("azp").map_or(has_other_audiences, |party| party != expected.client_id) {
        return Err(refused("the ID token was issued to another client (`azp` is wrong)"));
    }
    if claims.get("nonce").is_none_or(|nonce| nonce != expected.nonce) {
        return Err(refused("the ID token belongs to another login (`nonce` is wrong)"));
    }
    Ok(claims)
}

fn explained(error: Error) -> Problem {
    const CLOCKS: &str = "an admin must check the clocks of the members and of the provider";
    match error.kind() {
        ErrorKind::InvalidSignature => refused("no key of the provider fits the signature of the ID token"),
        ErrorKind::InvalidIssuer => refused("the ID token comes from another provider (`iss` is wrong)"),
        ErrorKind::InvalidAudience => refused("the ID token is meant for another client (`aud` is wrong)"),
        ErrorKind::ExpiredSignature => refused("the ID token has expired (`exp`)").hint(CLOCKS),
        ErrorKind::ImmatureSignature => refused("the ID token is not valid yet (`nbf`)").hint(CLOCKS),
        _ => refused(proto::excerpt(format!("the ID token cannot be used: {error}"))),
    }
}
