//! Computes the state hash that members compare at every applied index. The hash is a sum over all objects, so that a
//! write costs one object, not the whole state.
//! Source: incremental multiset hashing (sum of keyed hashes). The hash of an object is 128 bits of two FNV-1a streams.

mod stable;

use std::fmt;

pub use stable::{StableHash, Stream};

/// Equal states have equal hashes. A single different object is detected with probability 1 − 2⁻⁶⁴ or better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StateHash(pub u128);

impl StateHash {
    /// `table` is the kind of the object and `key` its identity: the same value elsewhere hashes differently.
    pub(crate) fn add(&mut self, table: Table, key: &impl StableHash, value: &impl StableHash) {
        self.0 = self.0.wrapping_add(object(table, key, value));
    }

    pub(crate) fn remove(&mut self, table: Table, key: &impl StableHash, value: &impl StableHash) {
        self.0 = self.0.wrapping_sub(object(table, key, value));
    }

    /// Adds the hash of other objects.
    pub(crate) fn join(&mut self, others: StateHash) {
        self.0 = self.0.wrapping_add(others.0);
    }

    pub(crate) fn replace<V: StableHash>(&mut self, table: Table, key: &impl StableHash, old: &V, new: &V) {
        self.remove(table, key, old);
        self.add(table, key, new);
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Table {
    Header,
    Member,
    Node,
    /// Without spec and annotations, which are large, change rarely and are hashed separately.
    Container,
    Spec,
    Annotations,
    Status,
    Template,
    Storage,
    Decision,
    Session,
    /// One remembered result of a session.
    Result,
    NodeReport,
    Network,
    Account,
    JoinToken,
    /// Absent while it has its default, so that states without encryption hash as before.
    Authorities,
    Group,
    Service,
    Disk,
    BackupTarget,
    Coverage,
    Run,
    EndedRun,
    /// Absent until there has been a run.
    LastRun,
    Mirror,
    NotificationTarget,
    Incident,
    Notification,
    /// Absent while it has its default.
    Rebalancing,
    Update,
    NodeUpdate,
    /// Absent while it has its default.
    Externals,
    /// Absent while it has its default.
    Power,
    Deleted,
    Lease,
    /// Absent while it has its default.
    Site,
    Lun,
    Oidc,
}

/// The fields that exist once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash)]
pub(crate) enum Header {
    Cluster,
    Generation,
    Revision,
    Clock,
    NextMember,
    NextNode,
    NextContainer,
    Membership,
    Settings,
    Brake,
    Horizon,
    /// Absent until the level is first raised.
    FeatureLevel,
}

/// Returns 128 bits that distinguish `value` from every other value of its type.
pub fn of(value: &impl StableHash) -> u128 {
    let mut stream = Stream::default();
    value.feed(&mut stream);
    stream.wide()
}

fn object(table: Table, key: &impl StableHash, value: &impl StableHash) -> u128 {
    let mut stream = Stream::default();
    (table as u8).feed(&mut stream);
    key.feed(&mut stream);
    value.feed(&mut stream);
    stream.wide()
}

/// Hashes a later field unless it has its default. `number` is the number of the field in the API.
pub(crate) fn added<T: StableHash + Default + PartialEq>(number: u8, value: &T, stream: &mut Stream) {
    if *value != T::default() {
        (number, value).feed(stream);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_of_writes_does_not_matter_and_removal_undoes() {
        let mut one = StateHash::default();
        one.add(Table::Node, &1u64, &"a");
        one.add(Table::Node, &2u64, &"b");
        let mut other = StateHash::default();
        other.add(Table::Node, &2u64, &"b");
        other.add(Table::Node, &3u64, &"c");
        other.add(Table::Node, &1u64, &"a");
        assert_ne!(one, other);
        other.remove(Table::Node, &3u64, &"c");
        assert_eq!(one, other);
        assert_ne!(object(Table::Node, &1u64, &"a"), object(Table::Status, &1u64, &"a"));
    }
}
