//! Recognizes the session of a browser by its cookie. `api::login` opens and closes sessions.

use cluster::{Account, AccountToken, SecretHash, WallTime, token_id};
use http::{HeaderMap, header};

use crate::secret::Secret;

pub const COOKIE: &str = "__Host-quorate=";

/// Beginning of the label of a session. The id of the token that opened it follows.
pub const LABEL: &str = "web page, opened with token ";

/// Browsers set this header for `https` and for localhost. Scripts cannot change it.
pub const FETCH_SITE: &str = "sec-fetch-site";

/// Returns the hash of the session in the cookie. Only calls of the page itself count, because browsers also send the
/// cookie for pages on other ports of the host.
pub fn session_of(headers: &HeaderMap) -> Option<SecretHash> {
    headers.get(FETCH_SITE).filter(|site| *site == "same-origin")?;
    let cookies = headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut ours = cookies.filter_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().strip_prefix(COOKIE));
    Some(Secret::from_hex(ours.next()?)?.hash())
}

/// Whether the token with this secret has expired, or is a session whose opening token is gone.
pub fn has_ended(account: &Account, secret: SecretHash, now: WallTime) -> bool {
    let is_gone = |id: &str| account.tokens.iter().all(|token| token_id(token.secret) != id);
    let ended = |token: &AccountToken| token.has_expired(now) || token.label.strip_prefix(LABEL).is_some_and(is_gone);
    account.tokens.iter().any(|token| token.secret == secret && ended(token))
}

pub fn is_session(token: &AccountToken) -> bool {
    token.label.starts_with(LABEL) || *token.label == *cluster::OIDC_SESSION
}
