//! The leases that DHCP servers have granted for addresses of containers. A lease outlasts its container until it is
//! released.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::container::AddressedLink;
use super::ids::{ContainerId, Epoch, Name};
use super::link_options::ClientId;
use super::network::{Address, FollowsLeases, HardwareAddress, NameService, Subnet};
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;

/// Maximum number of routes that are taken from a lease.
pub const LEASED_ROUTES_MAX: usize = 64;
/// Maximum number of search domains that are taken from a lease.
pub const LEASED_DOMAINS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DhcpLease {
    pub container: ContainerId,
    /// The container's epoch at the request. The next start renews the lease.
    pub epoch: Epoch,
    pub network: Name,
    pub hardware: HardwareAddress,
    pub client_id: ClientId,
    /// The time of the request, from which the times of the grant count.
    pub since: WallTime,
    pub grant: DhcpGrant,
}

/// The content of a DHCPACK.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DhcpGrant {
    pub address: Address,
    /// `None` if an agent of an earlier version has made the exchange.
    pub server: Option<Address>,
    /// The MAC address of the server or its relay.
    pub next_hop: Option<HardwareAddress>,
    /// T1 of RFC 2131.
    pub renew_after: Span,
    /// T2 of RFC 2131.
    pub rebind_after: Span,
    pub length: Span,
    /// Spaces separate its search domains.
    pub names: NameService,
    pub routing: LeasedRouting,
    /// The default gateway; `None` also below [`SITE`](crate::level::SITE).
    #[added(9)]
    pub router: Option<Address>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct LeasedRouting {
    pub mtu: Option<u32>,
    /// The default route is not among them.
    pub routes: Arc<[LeasedRoute]>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct LeasedRoute {
    pub to: Subnet,
    /// `None` for a subnet on the same link.
    pub via: Option<Address>,
}

impl DhcpLease {
    /// Whether a server takes `link` for the client that has this lease.
    pub fn is_for(&self, link: &AddressedLink) -> bool {
        (&self.network, self.hardware, &self.client_id) == (&link.network, link.hardware, &link.options.client_id)
    }

    pub fn rebinds(&self) -> WallTime {
        self.since + self.grant.rebind_after
    }

    pub fn ends(&self) -> WallTime {
        self.since + self.grant.length
    }
}

impl DhcpGrant {
    /// Returns a grant without options, with the default times of RFC 2131, 4.4.5.
    pub fn new(address: Address, server: Option<Address>, length: Span) -> DhcpGrant {
        let (renew_after, rebind_after) = (Span(length.0 / 2), Span(length.0 / 8 * 7));
        let (names, routing) = Default::default();
        DhcpGrant { address, server, next_hop: None, renew_after, rebind_after, length, names, routing, router: None }
    }

    /// Returns the DNS servers of the network, or those of the lease if the network has none or `follows` it, and the
    /// search domains of both.
    pub fn names_with(&self, network: &NameService, follows: FollowsLeases) -> NameService {
        let more = self.names.search.split_whitespace().filter(|domain| **domain != *network.search);
        let search: Vec<&str> = network.search.split_whitespace().chain(more).collect();
        let is_leased = network.servers.is_empty() || follows.name_servers && !self.names.servers.is_empty();
        let servers = if is_leased { &self.names.servers } else { &network.servers };
        NameService { servers: Arc::clone(servers), search: search.join(" ").into() }
    }
}
