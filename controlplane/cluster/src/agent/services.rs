//! The orders of a node about balanced services.

use std::sync::Arc;

use crate::model::ids::{ContainerId, Epoch, Name, ServiceId};
use crate::model::network::{Address, HardwareAddress};
use crate::model::service::{Bucket, PortRule};

/// One service, as a node needs to know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedService {
    pub id: ServiceId,
    pub name: Name,
    pub rules: Vec<PortRule>,
    pub addresses: Vec<WantedAddress>,
    /// The table for directors; `None` if the node directs none of the addresses.
    pub directing: Option<Routing>,
    /// The containers of this node that must answer at the addresses, by container.
    pub members: Vec<WantedMember>,
    /// The table for them; `None` without any.
    pub passing: Option<Routing>,
    /// Every director uses the table of the members.
    pub settled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedAddress {
    pub address: Address,
    /// Length of the network prefix in bits.
    pub prefix: u8,
    pub gateway: Option<Address>,
    pub bridge: Arc<str>,
    /// It moves with the address, so that the caches of neighbours stay right.
    pub hardware: HardwareAddress,
    /// The term under which this node directs the address; `None` if it does not.
    pub term: Option<u64>,
    /// No other machine needs to be asked whether it uses the address.
    pub claimed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedMember {
    pub container: ContainerId,
    pub epoch: Epoch,
    /// Its interface in the network of each address of the service; empty if the container is gone.
    pub endpoints: Vec<Endpoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub address: Address,
    pub hardware: HardwareAddress,
}

/// A table with the interfaces of its backends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routing {
    pub version: u64,
    pub backends: Vec<WantedMember>,
    pub buckets: Arc<[Bucket]>,
}
