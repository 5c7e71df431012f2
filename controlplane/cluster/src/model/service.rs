//! A balanced service: addresses that many containers answer at. One node, the director of an address, passes each
//! packet to a member by a table of buckets, and the member answers the client itself. See docs/internals/design/services.md.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ids::{ContainerId, Epoch, Incarnation, Name, NodeId, ServiceId};
use super::network::{Address, Attachment};
use super::port::Protocol;
use super::time::{Span, WallTime};
use crate::model::digest::StableHash;
use crate::model::reason::StoredReason;

/// Number of buckets that connections are hashed into: 16 for each member of the largest service.
pub const BUCKETS: usize = 1_024;
/// The one bucket of all rules of mode `first`. It lies behind the hashed ones.
pub const FIRST_BUCKET: usize = BUCKETS;
/// Maximum number of services. The tables of all of them must fit into one desired set.
pub const SERVICES_MAX: usize = 256;
/// Maximum number of members of a service.
pub const SERVICE_MEMBERS_MAX: usize = 64;
/// Maximum number of services of a container. Each costs a readiness check on its node.
pub const SERVICES_JOINED_MAX: usize = 8;
/// Maximum number of addresses of a service: two networks with both families.
pub const SERVICE_ADDRESSES_MAX: usize = 4;
/// Maximum number of rules of a service. A packet is compared with each.
pub const PORT_RULES_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Service {
    pub name: Name,
    pub id: ServiceId,
    pub spec: Arc<ServiceSpec>,
    /// One for each address of the spec, in that order.
    pub addresses: Vec<ServiceAddress>,
    /// The table that directors use.
    pub table: Arc<BucketTable>,
    /// The next table. Members use it already, and directors get it once the members have confirmed it.
    pub staged: Option<Arc<BucketTable>>,
    /// The last report of each node that has members or directors.
    pub findings: BTreeMap<NodeId, Arc<ServiceFinding>>,
    /// Number of changes of spec and tables. A table that was planned before one of them is refused.
    pub changes: u64,
}

/// The definition of a service.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct ServiceSpec {
    /// They never change.
    pub addresses: Vec<Attachment>,
    /// No port is in two of them.
    pub rules: Vec<PortRule>,
    /// Longest wait for the connections of a member that is stopped, moved or taken out of the service.
    pub drain: Span,
}

/// Ports of a service, both ends included, and how their connections are shared out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct PortRule {
    pub protocol: Protocol,
    pub first: u16,
    pub last: u16,
    pub mode: RuleMode,
    pub affinity: Affinity,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub enum RuleMode {
    /// All ready members share the connections by weight.
    #[default]
    Spread,
    /// The ready member of lowest rank gets them all.
    First,
    /// Packets are dropped without an answer.
    Drop,
}

/// The part of a connection that is hashed, so that equal ones reach the same member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub enum Affinity {
    /// The client's address and port.
    #[default]
    Connection,
    /// The client's address.
    Client,
    /// The first 24 bits of the client's address, or 64 with IPv6.
    Network,
}

/// A container's part in a service.
#[derive(Clone, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct MemberOf {
    pub service: Name,
    /// Its share of new connections, relative to the other members: 0 to 100.
    pub weight: u8,
    /// Its place in the order of mode `first`: 1 to 100, lowest first.
    pub rank: u8,
    /// It gets no new connections; open ones stay.
    pub out: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct ServiceAddress {
    pub address: Address,
    pub director: Option<Director>,
    /// Number of changes of its director. Reports name it.
    pub term: u64,
    /// A director has found that no other machine uses it. Later ones take it without asking.
    pub claimed: bool,
}

/// The node that receives the packets for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub struct Director {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub since: WallTime,
}

/// The member that gets the packets of each bucket.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct BucketTable {
    /// Rises with each table of the service.
    pub version: u64,
    pub made: WallTime,
    /// The containers that buckets refer to, by container and epoch.
    pub backends: Vec<Backend>,
    /// [`BUCKETS`] and then [`FIRST_BUCKET`].
    pub buckets: Arc<[Bucket]>,
}

/// Two places among the backends of its table. Each of the two members passes on to the other what it has no socket for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, StableHash)]
pub struct Bucket {
    /// Gets the new connections.
    pub owner: Option<u8>,
    /// May still have old ones.
    pub earlier: Option<u8>,
}

/// One epoch of a container in a table.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct Backend {
    pub container: ContainerId,
    pub epoch: Epoch,
    /// Reason why it owns no bucket; `None` while it owns any.
    pub out: Option<StoredReason>,
    /// Start of the wait for its connections, if it is to stop or has left the service.
    pub leaving: Option<WallTime>,
    /// That wait is over. It keeps its entry until it has stopped, so that it can end its connections in order.
    pub released: bool,
}

/// A node's report about one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, StableHash)]
pub struct ServiceFinding {
    pub incarnation: Incarnation,
    /// By place, ascending.
    pub directors: Vec<DirectorFinding>,
    /// By container, ascending.
    pub members: Vec<MemberFinding>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct DirectorFinding {
    /// Place of the address in its service.
    pub place: u8,
    pub term: u64,
    /// The table in force.
    pub version: u64,
    /// Reason why the node cannot direct the address.
    pub fault: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct MemberFinding {
    pub container: ContainerId,
    pub epoch: Epoch,
    /// The table in force.
    pub version: u64,
    /// Reason why it is not ready.
    pub fault: Option<Arc<str>>,
    pub held: Option<HeldBuckets>,
}

/// The buckets in which a member is the earlier owner and still has connections, found while every director used the
/// table `version`. It can get no further connections in the others.
#[derive(Clone, Debug, PartialEq, Eq, StableHash)]
pub struct HeldBuckets {
    pub version: u64,
    /// Ascending.
    pub buckets: Vec<u16>,
}

impl Service {
    /// Returns the table that members use.
    pub fn newest(&self) -> &Arc<BucketTable> {
        self.staged.as_ref().unwrap_or(&self.table)
    }

    /// Returns what the director of the address at `place` has reported in its present term.
    pub fn director_finding(&self, place: usize) -> Option<&DirectorFinding> {
        let address = self.addresses.get(place)?;
        let found = self.findings.get(&address.director?.node)?;
        found.directors.iter().find(|it| usize::from(it.place) == place && it.term == address.term)
    }

    /// Whether members and directors have the same table, and every director has confirmed it.
    pub fn is_settled(&self) -> bool {
        let confirmed = |place: usize| {
            let found = self.director_finding(place);
            found.is_some_and(|it| it.version == self.table.version || it.fault.is_some())
        };
        let mut directed = self.addresses.iter().enumerate().filter(|(_, address)| address.director.is_some());
        self.staged.is_none() && directed.all(|(place, _)| confirmed(place))
    }

    pub fn has_mode(&self, mode: RuleMode) -> bool {
        self.spec.rules.iter().any(|rule| rule.mode == mode)
    }

    /// Returns what would be kept of `node` after it has reported `found`. Faults of directors are kept while its
    /// incarnation lasts, so that an address does not go back to a node that has failed with it.
    pub fn finding_after(&self, node: NodeId, found: &ServiceFinding) -> ServiceFinding {
        let before = self.findings.get(&node).filter(|before| before.incarnation == found.incarnation);
        let is_kept =
            |old: &&DirectorFinding| old.fault.is_some() && found.directors.iter().all(|new| new.place != old.place);
        let mut after = found.clone();
        after.directors.extend(before.into_iter().flat_map(|before| &before.directors).filter(is_kept).cloned());
        after.directors.sort_by_key(|it| it.place);
        after
    }
}

impl ServiceSpec {
    /// Drain time of a service that names none: longer than most requests, and short enough for a rolling restart.
    pub const DRAIN: Span = Span::seconds(60);
}

impl MemberOf {
    /// Weight and rank of a member that names none: there is room above and below.
    pub const USUAL: u8 = 50;

    pub fn new(service: Name) -> MemberOf {
        MemberOf { service, weight: MemberOf::USUAL, rank: MemberOf::USUAL, out: false }
    }
}

impl BucketTable {
    /// Returns the table of a service without members.
    pub fn empty() -> BucketTable {
        let buckets = vec![Bucket::default(); BUCKETS + 1].into();
        BucketTable { version: 0, made: WallTime(0), backends: Vec::new(), buckets }
    }

    /// Returns the place of that epoch among the backends, with its entry.
    pub fn backend(&self, container: ContainerId, epoch: Epoch) -> Option<(u8, &Backend)> {
        (0..=u8::MAX).zip(&self.backends).find(|(_, backend)| (backend.container, backend.epoch) == (container, epoch))
    }

    /// Returns the number of hashed buckets that the backend at `place` owns.
    pub fn owned(&self, place: u8) -> usize {
        self.buckets.iter().take(BUCKETS).filter(|bucket| bucket.owner == Some(place)).count()
    }
}

impl PortRule {
    pub fn covers(&self, protocol: Protocol, port: u16) -> bool {
        self.protocol == protocol && (self.first..=self.last).contains(&port)
    }
}

/// As `443/tcp` or `8000-8099/udp`.
impl fmt::Display for PortRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PortRule { protocol, first, last, .. } = self;
        match first == last {
            true => write!(f, "{first}/{}", protocol.as_str()),
            false => write!(f, "{first}-{last}/{}", protocol.as_str()),
        }
    }
}
