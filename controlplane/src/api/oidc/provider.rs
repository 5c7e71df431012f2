//! Calls an OIDC provider, only with https. Nothing is cached, so its new keys and addresses count at once.

use std::sync::Arc;
use std::time::Duration;

use cluster::OidcProvider;
use jsonwebtoken::jwk::Jwk;
use proto::convert::request::OIDC_DISCOVERY;
use proto::{Problem, chain, excerpt};
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Certificate, Client, RequestBuilder, Url, redirect};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;
use tonic::Code;

use super::{Claims, refused};

/// Time for all calls of one step of a login. A call to the API has 15 s.
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
/// Maximum size of an answer: enough for a person in thousands of groups.
const ANSWER_BYTES: usize = 1 << 20;

pub struct Provider<'s> {
    settings: &'s OidcProvider,
    client: Client,
    deadline: Instant,
    metadata: Metadata,
}

/// The configuration of a provider (OpenID Connect Discovery 1.0, 3).
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    scopes_supported: Option<Vec<String>>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
pub struct Tokens {
    pub id_token: String,
    pub access_token: String,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

/// A refusal of the provider (RFC 6749, 5.2).
#[derive(Deserialize)]
struct Refusal {
    error: String,
    error_description: Option<String>,
}

impl<'s> Provider<'s> {
    /// Reads the provider's configuration.
    pub async fn discover(settings: &'s OidcProvider) -> Result<Provider<'s>, Problem> {
        let (ca, deadline) = (Arc::clone(&settings.ca), Instant::now() + ANSWERS_WITHIN);
        // A new client reads the CAs of this machine from its disk.
        let client =
            tokio::task::spawn_blocking(move || client(&ca)).await.map_err(|error| failed(chain(&error)))??;
        let url = format!("{}{OIDC_DISCOVERY}", settings.issuer);
        let metadata: Metadata = read(client.get(&url), &url, deadline).await?;
        if metadata.issuer.trim_end_matches('/') != &*settings.issuer {
            return Err(failed(format!("{url} names another issuer, {}", metadata.issuer)));
        }
        Ok(Provider { settings, client, deadline, metadata })
    }

    /// Returns the issuer as the provider spells it.
    pub fn issuer(&self) -> &str {
        &self.metadata.issuer
    }

    /// Whether the provider has this scope. One that lists none has only the standard ones.
    pub fn offers(&self, scope: &str) -> bool {
        self.metadata.scopes_supported.as_ref().map_or(scope != "groups", |all| all.iter().any(|known| known == scope))
    }

    pub fn authorization_url(&self) -> Result<Url, Problem> {
        let text = &self.metadata.authorization_endpoint;
        let url = Url::parse(text).ok().filter(|url| url.scheme() == "https");
        url.ok_or_else(|| failed(format!("its login page {text} is not an address with https")))
    }

    pub async fn exchange(&self, code: &str, verifier: &str) -> Result<Tokens, Problem> {
        let OidcProvider { client_id, client_secret, redirect_url, .. } = self.settings;
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("redirect_uri", redirect_url),
        ];
        let url = &self.metadata.token_endpoint;
        let mut request = self.client.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let methods = self.metadata.token_endpoint_auth_methods_supported.as_ref();
        let takes_basic = methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic"));
        // RFC 6749, 2.3.1 encodes both parts.
        let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        match (client_secret.is_empty(), takes_basic) {
            (true, _) => form.push(("client_id", client_id)),
            // Some providers refuse a client id in both places.
            (false, true) => request = request.basic_auth(encoded(client_id), Some(encoded(client_secret))),
            (false, false) => form.extend([("client_id", &**client_id), ("client_secret", client_secret)]),
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        read(request.body(body), url, self.deadline).await
    }

    /// Returns the provider's keys, without those of kinds that are unknown here.
    pub async fn keys(&self) -> Result<Vec<Jwk>, Problem> {
        let url = &self.metadata.jwks_uri;
        let set: KeySet = read(self.client.get(url), url, self.deadline).await?;
        Ok(set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect())
    }

    /// Returns `None` if the provider has no such endpoint.
    pub async fn userinfo(&self, access_token: &str) -> Result<Option<Claims>, Problem> {
        let Some(url) = &self.metadata.userinfo_endpoint else { return Ok(None) };
        read(self.client.get(url).bearer_auth(access_token), url, self.deadline).await.map(Some)
    }
}

fn client(ca: &str) -> Result<Client, Problem> {
    // It fails only if one is installed already.
    #[expect(deprecated, reason = "see rustls in Cargo.toml")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut client = Client::builder().user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")));
    // A redirect could carry the code and the client secret to another server.
    client = client.https_only(true).redirect(redirect::Policy::none());
    if !ca.is_empty() {
        let certificates = Certificate::from_pem_bundle(ca.as_bytes()).ok().filter(|all| !all.is_empty());
        client = client
            .tls_certs_only(certificates.ok_or_else(|| Problem::invalid("provider.ca", "has no certificate in PEM"))?);
    }
    client.build().map_err(|error| failed(chain(&error)))
}

async fn read<T: DeserializeOwned>(request: RequestBuilder, url: &str, deadline: Instant) -> Result<T, Problem> {
    let unanswered = |error: reqwest::Error| failed(format!("{url}: {}", chain(&error.without_url())));
    let request =
        request.header(ACCEPT, "application/json").timeout(deadline.saturating_duration_since(Instant::now()));
    let mut response = request.send().await.map_err(unanswered)?;
    let mut body = Vec::new();
    while let Some(part) = response.chunk().await.map_err(unanswered)? {
        body.extend(part);
        if body.len() > ANSWER_BYTES {
            return Err(failed(format!("the answer of {url} has more than {ANSWER_BYTES} bytes")));
        }
    }
    let status = response.status();
    if status.is_success() {
        return serde_json::from_slice(&body).map_err(|error| failed(format!("the answer of {url} is wrong: {error}")));
    }
    Err(match serde_json::from_slice(&body).ok().filter(|_| status.is_client_error()) {
        Some(Refusal { error, error_description }) => {
            let why = error_description.map(|text| format!(" ({text})")).unwrap_or_default();
            refused(excerpt(format!("{url} has refused: {error}{why}")))
        }
        None => failed(format!("{url} answers with HTTP status {status}")),
    })
}

/// Not `Unavailable`, for which clients would try every member until their time is up.
fn failed(text: String) -> Problem {
    Problem::new(
        Code::FailedPrecondition,
        "provider-failed",
        excerpt(format!("the OIDC provider cannot be used: {text}")),
    )
    .hint("local accounts and root on a member work without it; `quoratectl oidc show` shows its settings")
}
