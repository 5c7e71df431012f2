//! Networks in which containers have addresses, with the arithmetic of subnets. Which container has which address is in
//! the state.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::dhcp::DhcpLease;
use super::ids::{ClusterId, ContainerId, Name, Revision, ServiceId};
use super::link_options::LinkOptions;
use crate::level::Level;
use crate::model::digest::{StableHash, Stream};

/// Resolvers read no more than three.
pub const NAME_SERVERS_MAX: usize = 3;
/// Maximum number of networks of a container: as many as its MAC addresses can distinguish.
pub const ATTACHMENTS_MAX: usize = 16;

/// A subnet that is the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(name, registered, newest)]
pub struct Network {
    pub name: Name,
    #[level(inside)]
    pub plan: Arc<NetworkPlan>,
    pub registered: Revision,
    /// The address that was assigned last. The search for the next one begins behind it, so that other machines have
    /// time to forget who had an address before.
    pub newest: Option<Address>,
    #[serde(default)]
    #[added(5)]
    #[level(SITE)]
    pub follows: FollowsLeases,
}

/// The settings of a DHCP network that a lease has confirmed. They are the server's and not an operator's choice, so
/// each container takes them from its own lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct FollowsLeases {
    pub gateway: bool,
    pub name_servers: bool,
}

/// The definition of a network.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(subnet, mtu)]
pub struct NetworkPlan {
    pub subnet: Subnet,
    /// Maximum frame size, the same on every node; `None` for each node's own.
    pub mtu: Option<u32>,
    #[level(inside)]
    pub role: NetworkRole,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub enum NetworkRole {
    /// For containers.
    Public(Access),
    /// For traffic between members and nodes, without containers.
    Private,
}

/// Where containers are connected, and what they get there.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(bridge, gateway, pool)]
pub struct Access {
    /// Name of the bridge on the nodes.
    pub bridge: Arc<str>,
    /// Default gateway of the containers; `None` for a network without one.
    pub gateway: Option<Address>,
    /// Addresses for containers that ask for no particular one.
    pub pool: Pool,
    #[added(8)]
    #[level(PORTS_AND_USERS)]
    pub names: NameService,
    /// Systems may use only the addresses that are assigned to them and to their services.
    #[serde(default)]
    #[added(230)]
    #[level(FILTERS)]
    pub strict: bool,
    /// The 802.1Q tag of its frames on the uplink of `bridge`; 0 for none.
    #[serde(default)]
    #[added(231)]
    #[level(NETWORK_CHANGES)]
    pub vlan: u16,
    /// The site's DHCP server gives the addresses. `pool` then covers the subnet, and only says which are valid.
    #[serde(default)]
    #[added(232)]
    #[level(NETWORK_CHANGES)]
    pub dhcp: bool,
}

impl Access {
    /// Returns the bridge that containers are plugged into. For a VLAN the nodes make it.
    pub fn bridge_of_containers(&self) -> Arc<str> {
        vlan_bridge(&self.bridge, self.vlan)
    }
}

/// Returns the name of the bridge for one VLAN of `trunk`, as Proxmox has it; `trunk` itself for VLAN 0.
pub fn vlan_bridge(trunk: &Arc<str>, vlan: u16) -> Arc<str> {
    if vlan == 0 { Arc::clone(trunk) } else { format!("{trunk}v{vlan}").into() }
}

/// The DNS servers of the containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct NameService {
    /// In the order in which they are asked, at most [`NAME_SERVERS_MAX`]; empty for those of the node.
    pub servers: Arc<[Address]>,
    /// Search domain; empty for that of the node.
    pub search: Arc<str>,
}

/// Whether `text` can be a search domain.
pub fn is_domain(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    text.len() <= 253 && text.split('.').all(|label| (1..=63).contains(&label.len()) && label.bytes().all(is_plain))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkCommand {
    /// Containers get the change at their next start.
    SetNameService { network: Name, names: NameService },
    /// Stores a lease for the interface that had the address `former`. A container whose address changes is restarted.
    StoreLease { lease: Arc<DhcpLease>, former: Address },
    /// Removes the lease of an address, unless it is another container's by now.
    ForgetLease { container: ContainerId, address: Address },
    /// Replaces the definition. Addresses outside a new subnet are renumbered. Containers follow at their next start.
    Update { network: Name, plan: Arc<NetworkPlan> },
}

/// A range of addresses, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct Pool {
    pub first: Address,
    pub last: Address,
}

/// A container's connection to a network.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Level, Serialize, Deserialize)]
#[first_level(network, address)]
pub struct Attachment {
    pub network: Name,
    /// `None` takes one from the pool, or from DHCP.
    pub address: Option<Address>,
    /// `None` takes one that follows from the container's id.
    #[serde(default)]
    #[added(3)]
    #[level(NETWORK_CHANGES)]
    pub hardware: Option<HardwareAddress>,
    #[serde(default)]
    #[added(4)]
    #[level(MOVING_IN, inside)]
    pub options: LinkOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Address(pub IpAddr);

/// A subnet: an address and the length of its prefix. The other bits are zero.
#[derive(Clone, Copy, PartialEq, Eq, StableHash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet {
    base: Address,
    prefix: u8,
}

/// MAC address of one interface of a container. Unique, and the same on every node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, StableHash, Serialize, Deserialize)]
pub struct HardwareAddress(pub [u8; 6]);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSubnet {
    #[error("is no subnet; one looks like 10.78.0.0/16")]
    Unreadable,
    #[error("has bits set behind its prefix; {0} is the subnet it lies in")]
    Host(Subnet),
}

impl NetworkPlan {
    pub fn has_gateway_outside(&self) -> bool {
        self.access().and_then(|access| access.gateway).is_some_and(|gateway| !self.subnet.contains(gateway))
    }

    /// Returns how containers are connected; `None` for a network without containers.
    pub fn access(&self) -> Option<&Access> {
        match &self.role {
            NetworkRole::Public(access) => Some(access),
            NetworkRole::Private => None,
        }
    }
}

/// Hashed by its number, which is the same on all machines and with every standard library.
impl StableHash for Address {
    fn feed(&self, stream: &mut Stream) {
        (self.0.is_ipv6(), self.number()).feed(stream);
    }
}

impl Address {
    /// Stands for an address that DHCP has yet to give.
    pub const PENDING: Address = Address(IpAddr::V4(Ipv4Addr::UNSPECIFIED));

    /// Whether another machine can answer at it.
    pub fn is_unicast(self) -> bool {
        !(self.0.is_loopback() || self.0.is_unspecified() || self.0.is_multicast())
    }

    pub fn number(self) -> u128 {
        match self.0 {
            IpAddr::V4(address) => u128::from(u32::from(address)),
            IpAddr::V6(address) => u128::from(address),
        }
    }

    /// Returns the address with this number, of the same family.
    fn numbered(self, number: u128) -> Address {
        Address(match self.0 {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::from(number as u32)),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::from(number)),
        })
    }

    fn bits(self) -> u8 {
        if self.0.is_ipv4() { 32 } else { 128 }
    }
}

impl Subnet {
    pub fn new(address: Address, prefix: u8) -> Result<Subnet, BadSubnet> {
        if prefix > address.bits() {
            return Err(BadSubnet::Unreadable);
        }
        let subnet = Subnet::around(address, prefix);
        if subnet.base == address { Ok(subnet) } else { Err(BadSubnet::Host(subnet)) }
    }

    /// Returns the subnet with this prefix that contains `address`.
    pub fn around(address: Address, prefix: u8) -> Subnet {
        let prefix = prefix.min(address.bits());
        Subnet { base: address.numbered(address.number() & !hosts(address, prefix)), prefix }
    }

    /// Returns its first address, which no machine has.
    pub fn base(self) -> Address {
        self.base
    }

    pub fn prefix(self) -> u8 {
        self.prefix
    }

    pub fn contains(self, address: Address) -> bool {
        let same_family = self.base.0.is_ipv4() == address.0.is_ipv4();
        same_family && address.number() & !hosts(self.base, self.prefix) == self.base.number()
    }

    pub fn overlaps(self, other: Subnet) -> bool {
        self.contains(other.base) || other.contains(self.base)
    }

    /// Returns the first and the last address that a machine can have: all host bits zero or all one mean the network
    /// itself and broadcast. `None` if there is no address between them.
    pub fn hosts(self) -> Option<Pool> {
        let hosts = hosts(self.base, self.prefix);
        let at = |host| self.base.numbered(self.base.number() | host);
        (hosts > 1).then(|| Pool { first: at(1), last: at(hosts - 1) })
    }

    /// Returns the address that has the same place in `other` as `address` has here, if `other` has that place.
    pub fn translate(self, address: Address, other: Subnet) -> Option<Address> {
        let host = address.number() & hosts(self.base, self.prefix);
        let fits = self.contains(address) && host <= hosts(other.base, other.prefix);
        Some(other.base.numbered(other.base.number() | host)).filter(|new| fits && other.usable().contains(*new))
    }

    /// Returns the [`Subnet::hosts`], or all addresses of a subnet of one or two (RFC 3021).
    pub fn usable(self) -> Pool {
        let last = self.base.numbered(self.base.number() | hosts(self.base, self.prefix));
        self.hosts().unwrap_or(Pool { first: self.base, last })
    }
}

/// Returns the bits behind the prefix.
fn hosts(address: Address, prefix: u8) -> u128 {
    let bits = u32::from(address.bits() - prefix);
    u128::MAX.checked_shr(128 - bits).unwrap_or(0)
}

impl Pool {
    pub fn contains(self, address: Address) -> bool {
        (self.first..=self.last).contains(&address)
    }

    /// Returns the first free address behind `newest`, or from the start of the pool if there is none behind it.
    /// `taken` returns the addresses in use, ascending, within the range it is given.
    pub fn free<Taken: Iterator<Item = Address>>(
        self,
        newest: Option<Address>,
        taken: impl Fn(Pool) -> Taken,
    ) -> Option<Address> {
        let newest = newest.filter(|newest| self.contains(*newest) && *newest < self.last);
        let behind = newest.map(|newest| Pool { first: newest.numbered(newest.number() + 1), ..self });
        behind.into_iter().chain([self]).find_map(|pool| pool.gap(taken(pool)))
    }

    /// Returns the first address that `taken`, which ascends, does not contain.
    fn gap(self, taken: impl Iterator<Item = Address>) -> Option<Address> {
        let from = self.first.number();
        let row = taken.zip(from..).take_while(|(address, number)| address.number() == *number).count() as u128;
        (row <= self.last.number() - from).then(|| self.first.numbered(from + row))
    }
}

impl HardwareAddress {
    /// Returns the MAC address of a container's interface at `place` among its networks. Locally administered. The
    /// second byte comes from the cluster, so that two clusters on one wire rarely collide. Containers whose ids differ
    /// by 2²⁸ would.
    pub fn of(cluster: ClusterId, container: ContainerId, place: usize) -> HardwareAddress {
        let own = (container.0 as u32) << 4 | (place as u32 & 0xf);
        let [a, b, c, d] = own.to_be_bytes();
        HardwareAddress([0x02, (cluster.0 >> 120) as u8, a, b, c, d])
    }

    /// Returns the MAC address of a service's address at `place`. No container has the number of a service.
    pub fn of_service(cluster: ClusterId, service: ServiceId, place: usize) -> HardwareAddress {
        HardwareAddress::of(cluster, ContainerId(service.0), place)
    }
}

impl fmt::Display for HardwareAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// Reads six pairs of hexadecimal digits with colons or hyphens between them, or three groups of four with dots.
impl FromStr for HardwareAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<HardwareAddress, &'static str> {
        let groups: Vec<&str> = text.split([':', '-', '.']).collect();
        let is_sound = matches!(groups.len(), 3 | 6)
            && groups.iter().all(|it| it.len() * groups.len() == 12 && it.bytes().all(|it| it.is_ascii_hexdigit()));
        let number = u64::from_str_radix(&groups.concat(), 16).ok().filter(|_| is_sound);
        let [_, _, bytes @ ..] = number.ok_or("is no MAC address; one looks like 02:00:5e:10:00:01")?.to_be_bytes();
        Ok(HardwareAddress(bytes))
    }
}

impl fmt::Debug for HardwareAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

impl fmt::Debug for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl FromStr for Subnet {
    type Err = BadSubnet;

    fn from_str(text: &str) -> Result<Subnet, BadSubnet> {
        let (address, prefix) = text.split_once('/').ok_or(BadSubnet::Unreadable)?;
        let digits = !prefix.is_empty() && prefix.bytes().all(|byte| byte.is_ascii_digit());
        let prefix = prefix.parse().ok().filter(|_| digits).ok_or(BadSubnet::Unreadable)?;
        Subnet::new(Address(address.parse().map_err(|_| BadSubnet::Unreadable)?), prefix)
    }
}

impl TryFrom<String> for Subnet {
    type Error = BadSubnet;

    fn try_from(text: String) -> Result<Subnet, BadSubnet> {
        text.parse()
    }
}

impl From<Subnet> for String {
    fn from(subnet: Subnet) -> String {
        subnet.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().expect("a subnet")
    }

    fn address(text: &str) -> Address {
        Address(text.parse().expect("an address"))
    }

    #[test]
    fn a_subnet_is_read_as_it_is_written_and_nothing_else_is_one() {
        for good in ["10.78.0.0/16", "0.0.0.0/0", "10.0.0.1/32", "fd00::/64", "::/0"] {
            assert_eq!(subnet(good).to_string(), good);
        }
        for bad in ["", "10.78.0.0", "10.78.0.0/", "10.78.0.0/33", "10.78.0.0/+8", "10.78/16", "fd00::/129", "x/8"] {
            assert_eq!(bad.parse::<Subnet>(), Err(BadSubnet::Unreadable), "{bad:?}");
        }
        assert_eq!("10.78.1.5/16".parse::<Subnet>(), Err(BadSubnet::Host(subnet("10.78.0.0/16"))));
    }

    #[test]
    fn subnets_know_what_lies_in_them() {
        let net = subnet("10.78.0.0/16");
        assert!(net.contains(address("10.78.255.255")) && !net.contains(address("10.79.0.0")));
        assert!(!subnet("::/0").contains(address("10.78.0.1")), "families do not mix");
        assert!(net.overlaps(subnet("10.0.0.0/8")) && subnet("10.78.3.0/24").overlaps(net));
        assert!(!net.overlaps(subnet("10.79.0.0/16")));
        let hosts = net.hosts().expect("room");
        assert_eq!(hosts.to_string(), "10.78.0.1-10.78.255.254");
        for narrow in ["10.0.0.0/31", "255.255.255.255/32", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff/128"] {
            assert_eq!(subnet(narrow).hosts(), None, "{narrow}");
        }
    }

    #[test]
    fn an_address_just_freed_is_the_last_to_be_given_again() {
        let pool = Pool { first: address("10.0.0.2"), last: address("10.0.0.4") };
        let taken = |texts: &[&str]| texts.iter().map(|text| address(text)).collect::<Vec<_>>();
        let free = |newest: Option<&str>, used: &[&str]| {
            let used = taken(used);
            let within = |pool: Pool| used.iter().copied().filter(move |it| pool.contains(*it));
            pool.free(newest.map(address), within).map(|it| it.to_string())
        };
        assert_eq!(free(None, &[]).as_deref(), Some("10.0.0.2"));
        assert_eq!(free(Some("10.0.0.2"), &[]).as_deref(), Some("10.0.0.3"));
        assert_eq!(free(Some("10.0.0.4"), &["10.0.0.2"]).as_deref(), Some("10.0.0.3"));
        assert_eq!(free(Some("10.0.0.3"), &["10.0.0.4"]).as_deref(), Some("10.0.0.2"));
        assert_eq!(free(Some("10.0.0.3"), &["10.0.0.2", "10.0.0.3", "10.0.0.4"]), None);
    }

    #[test]
    fn interfaces_of_containers_have_hardware_addresses_of_their_own() {
        let of = |container, place| HardwareAddress::of(ClusterId(0xab << 120), ContainerId(container), place);
        assert_eq!(of(0x12345, 2).to_string(), "02:ab:00:12:34:52");
        assert_ne!(of(1, 0), of(1, 1));
        assert_ne!(of(1, 0), of(2, 0));
    }
}
