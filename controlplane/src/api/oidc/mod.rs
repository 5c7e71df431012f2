//! Sets up logins by OIDC. `flow` finds out who logs in, and `login` opens their session.

mod signature;
mod id_token;
mod provider;
pub(super) mod flow;

use cluster::OidcProvider;
use proto::convert::request::oidc_provider_after;
use proto::v1::oidc_service_server::OidcService;
use proto::{Problem, methods, v1};
use reqwest::Url;
use tonic::{Code, Request, Response, Status};

use self::provider::Provider;
use super::change;
use crate::rpc::error::status;
use crate::rpc::gateway::Gateway;

/// The statements of a provider about a person, by name.
type Claims = serde_json::Map<String, serde_json::Value>;

#[derive(Clone)]
pub struct OidcApi(pub Gateway);

#[tonic::async_trait]
impl OidcService for OidcApi {
    async fn get(&self, call: Request<v1::GetOidcRequest>) -> Result<Response<v1::GetOidcReply>, Status> {
        self.0.look(call, methods::oidc::GET, |_, state, _| Ok(proto::convert::oidc::shown(state))).await
    }

    async fn set(&self, call: Request<v1::SetOidcRequest>) -> Result<Response<v1::Change>, Status> {
        let view = self.0.active().map_err(status)?.handle.view();
        let state = view.state.as_ref().ok_or_else(|| status(crate::rpc::error::no_state()))?;
        let settings = oidc_provider_after(call.get_ref().clone(), state).map_err(|error| status(error.into()))?;
        // Anybody may call a cluster that accepts plain calls. `apply` refuses there, and no provider is called.
        if crate::acting::actor().is_some() {
            try_out(&settings).await.map_err(status)?;
        }
        self.0.mutate(call, methods::oidc::SET, change).await
    }

    async fn remove(&self, call: Request<v1::RemoveOidcRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::oidc::REMOVE, change).await
    }

    async fn map(&self, call: Request<v1::MapOidcRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::oidc::MAP, change).await
    }

    async fn unmap(&self, call: Request<v1::UnmapOidcRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::oidc::UNMAP, change).await
    }
}

/// Checks the addresses, and that the provider answers, so that a slip in them replaces no good settings. Only a login
/// tries the client's id and secret.
async fn try_out(settings: &OidcProvider) -> Result<(), Problem> {
    let is_bare = |url: &Url| url.scheme() == "https" && url.query().is_none() && url.fragment().is_none();
    let read = |text: &str| Url::parse(text).ok().filter(|url| is_bare(url) && url.username().is_empty());
    if read(&settings.issuer).is_none() {
        let text = "must be an address with https, for example https://id.example.org/realms/staff";
        return Err(Problem::invalid("provider.issuer", text));
    }
    if read(&settings.redirect_url).is_none_or(|url| url.path() != "/") {
        let text = "must be the address of the web UI with https, for example https://cluster.example.org:7440/";
        return Err(Problem::invalid("provider.redirect_url", text));
    }
    Provider::discover(settings).await?.authorization_url().map(drop)
}

fn refused(text: impl Into<Box<str>>) -> Problem {
    Problem::new(Code::Unauthenticated, "login-refused", text).hint("log in again; if that fails too, tell an admin")
}
