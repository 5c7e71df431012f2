//! Networks, in which containers have addresses of their own.

use std::collections::BTreeSet;

use proto::convert::{request, view};
use proto::v1::network_service_server::NetworkService;
use proto::{methods, v1};
use tonic::{Request, Response, Status};

use super::change;
use crate::leader::dhcp;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Gateway, Repeat};
use crate::rpc::pagination::Page;

#[derive(Clone)]
pub struct Networks(pub Gateway);

#[tonic::async_trait]
impl NetworkService for Networks {
    async fn register(&self, call: Request<v1::RegisterNetworkRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::network::REGISTER, change).await
    }

    async fn remove(&self, call: Request<v1::RemoveNetworkRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::network::REMOVE, change).await
    }

    async fn set_default(&self, call: Request<v1::SetDefaultNetworkRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::network::SET_DEFAULT, change).await
    }

    async fn set_name_servers(&self, call: Request<v1::SetNameServersRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::network::SET_NAME_SERVERS, change).await
    }

    async fn discover(
        &self,
        call: Request<v1::DiscoverNetworkRequest>,
    ) -> Result<Response<v1::DiscoverNetworkReply>, Status> {
        let (context, path) = (CallContext::of(&call), methods::network::DISCOVER);
        let found = self.0.on_leader(
            context,
            path,
            Repeat::Reads,
            call.into_inner(),
            async |active, asked: v1::DiscoverNetworkRequest| {
                let state = active.handle.read().await?;
                Ok(v1::DiscoverNetworkReply { network: Some(dhcp::discover(&active, &state, asked).await?) })
            },
        );
        found.await
    }

    async fn get(&self, call: Request<v1::GetNetworkRequest>) -> Result<Response<v1::GetNetworkReply>, Status> {
        self.0
            .look(call, methods::network::GET, |_, state, asked| {
                let network = request::network(state, "network", &asked.network)?;
                let grants = || state.leases().values().filter(|it| it.network == network.name).map(|it| &it.grant);
                let gateways: BTreeSet<_> = grants().filter_map(|grant| grant.router).collect();
                let servers: BTreeSet<_> = grants().flat_map(|grant| grant.names.servers.iter()).collect();
                Ok(v1::GetNetworkReply {
                    network: Some(view::network(state, network)),
                    leased_gateways: gateways.iter().map(ToString::to_string).collect(),
                    leased_name_servers: servers.iter().map(ToString::to_string).collect(),
                    revision: state.revision().0,
                    no_majority: None,
                })
            })
            .await
    }

    async fn list(&self, call: Request<v1::ListNetworksRequest>) -> Result<Response<v1::ListNetworksReply>, Status> {
        self.0
            .look(call, methods::network::LIST, |_, state, asked| {
                let page = Page::of(asked.page.as_ref(), "networks")?;
                let after = |name: &str| page.after.as_deref().is_none_or(|after| name > after);
                let found = state.networks().filter(|network| after(network.name.as_str()));
                let (networks, page) = page.fill(found.map(|it| (&it.name, view::network(state, it))));
                Ok(v1::ListNetworksReply { networks, page, revision: state.revision().0, no_majority: None })
            })
            .await
    }
}
