//! Addresses of members that the state does not have yet. Members reach each other by them, which needs no majority,
//! and the leader then writes them into the state.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster::{Member, MemberId, addresses};
use proto::wire;

/// Each address counts for as long as the state has the registered one beside it.
type Table = BTreeMap<MemberId, (Arc<str>, NewAddress)>;

#[derive(Clone, Debug, Default)]
pub struct NewAddresses(Arc<Mutex<Table>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewAddress {
    pub peer: Arc<str>,
    /// Known if the member itself asks to be registered there. Otherwise `peer` is only worth a try.
    pub api: Option<Arc<str>>,
}

impl NewAddresses {
    pub fn of(&self, member: &Member) -> Option<NewAddress> {
        let all = self.lock();
        all.get(&member.id).filter(|(registered, _)| *registered == member.peer_address).map(|(_, new)| new.clone())
    }

    pub fn set(&self, member: &Member, new: Option<NewAddress>) {
        match new.filter(|new| new.peer != member.peer_address) {
            Some(new) => self.lock().insert(member.id, (Arc::clone(&member.peer_address), new)),
            None => self.lock().remove(&member.id),
        };
    }

    /// Takes the proven `hello` of `member`. It has answered at `dialled`, or else it has called.
    pub fn heard(&self, member: &Member, hello: &wire::PeerHello, dialled: Option<&str>) {
        let worth_a_try = |peer: &str| NewAddress { peer: peer.into(), api: None };
        let new = match dialled {
            _ if !hello.new_peer_address.is_empty() => {
                let api = Some(hello.new_api_address.as_str().into());
                Some(NewAddress { peer: hello.new_peer_address.as_str().into(), api })
            }
            Some(dialled) if addresses(&member.peer_address).any(|it| it == dialled) => None,
            Some(dialled) => Some(worth_a_try(dialled)),
            // Its state may be newer than this member's.
            None if !hello.address.is_empty() && hello.address != *member.peer_address => {
                Some(worth_a_try(&hello.address))
            }
            None => self.of(member).map(|known| worth_a_try(&known.peer)),
        };
        self.set(member, new);
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
