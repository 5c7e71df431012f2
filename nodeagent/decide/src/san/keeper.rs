//! Keeps a node's key and its gate. A write carries no key: the array only asks whether its path is registered. So all
//! writes pass a gate that belongs to one key, and no path is registered while writes of a revoked key could use it.
//! The caller carries out each command, through [`Array`].

use std::collections::BTreeMap;

use cluster::agent::LunOrder;
use cluster::{KeyRemoval, Moment, RemovalProof, Span};
use planted::planted;

/// Time for which an array is trusted to end the writes that it had accepted: twice Linux's time limit for a command.
pub const WRITES_END_WITHIN: Span = Span::seconds(60);

/// Time without a lease after which a node without paths shuts its gate. Its queued writes must have failed before a
/// successor has waited [`WRITES_END_WITHIN`], because some arrays hide a key until its node logs in again.
const CUT_OFF_FOR: Span = Span::seconds(30);

/// Pause after a registration that has failed. Each try costs a key and an entry of the log.
const TRIED_AGAIN_AFTER: Span = Span::seconds(5);

/// One LUN, as one node reaches it. A command returns false if it has failed, and `None` if it got no answer.
pub trait Array {
    fn now(&self) -> Moment;
    /// Returns the end of the node's last lease.
    fn lease_end(&self) -> Option<Moment>;

    /// Returns the key whose gate is open or suspended, if there is one.
    fn gate(&mut self) -> Option<Option<u64>>;
    /// Makes a new gate, whose writes take only these paths.
    fn open_gate(&mut self, key: u64, paths: &[String]) -> bool;
    /// Waits for the writes in flight, and fails all later ones for good.
    fn shut_gate(&mut self, key: u64) -> bool;
    /// Waits for the writes in flight, and holds later ones back. Notes `path` for the next agent first.
    fn suspend_gate(&mut self, key: u64, path: &str) -> bool;
    /// Lets the writes go on, also on `added`.
    fn resume_gate(&mut self, key: u64, added: Option<&str>) -> bool;
    /// Returns the path that is noted for a gate which was not resumed.
    fn unfinished_path(&mut self, key: u64) -> Option<String>;

    /// Returns the paths that are up.
    fn paths(&mut self) -> Vec<String>;
    /// Whether one of those leads to a controller that takes writes.
    fn has_active_path(&mut self) -> bool;
    /// Returns the paths that are up and lack the key, each with whether it has been written to all the same.
    fn paths_without(&mut self, key: u64) -> Vec<(String, bool)>;
    fn has_key(&mut self, path: &str, key: u64) -> Option<bool>;
    /// Replaces whichever key the path has.
    fn register(&mut self, path: &str, key: u64) -> Option<bool>;
    /// Reserves the LUN for all registered paths, unless it is reserved.
    fn reserve(&mut self, key: u64);
    /// Returns whether the array has confirmed that `victim` is removed. Its writes in flight may land all the same.
    fn preempt(&mut self, key: u64, victim: u64) -> bool;
    fn read_keys(&mut self) -> Option<Registrations>;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registrations {
    /// Ascending, each once.
    pub keys: Vec<u64>,
    /// Only registered paths can write.
    pub is_reserved: bool,
}

/// Holds nothing that must outlast the agent: the gate is in the kernel, and a wait may begin again.
#[derive(Clone, Debug, Default)]
pub struct Keeper {
    /// The key that is never used again, and whether the reason was a missing reservation.
    given_up: Option<(u64, bool)>,
    /// The result for each key that it is to remove, and the time since which that key has been unable to write.
    removals: BTreeMap<u64, (RemovalProof, Option<Moment>)>,
    /// The time at which it has last given up a key without having used it.
    failed_at: Option<Moment>,
    /// The result of the last reading.
    pub registrations: Option<Registrations>,
}

impl Keeper {
    pub fn given_up(&self) -> Option<u64> {
        self.given_up.map(|(key, _)| key)
    }

    pub fn has_lost_reservation(&self) -> bool {
        self.given_up.is_some_and(|(_, has_lost)| has_lost)
    }

    pub fn removals(&self) -> Vec<KeyRemoval> {
        self.removals.iter().map(|(key, (proof, _))| KeyRemoval { key: *key, proof: *proof }).collect()
    }

    /// Does all that is due. Without `may_change_keys` it only keeps or shuts its gate, as on a LUN that is not this
    /// cluster's. Needed every second, and after each new order.
    pub fn round(&mut self, order: &LunOrder, may_change_keys: bool, array: &mut impl Array) {
        self.removals.retain(|key, _| order.preempts.contains(key));
        let Some(mut gate) = array.gate() else { return };
        let is_kept = gate.is_some_and(|key| order.key == gate && self.keep_key(order, key, array));
        if let Some(key) = gate.take_if(|_| !is_kept)
            && !(planted!("gate-outlives-its-key") && order.key != Some(key))
            && !array.shut_gate(key)
        {
            return;
        }
        let is_pausing = self.failed_at.is_some_and(|at| array.now() < at + TRIED_AGAIN_AFTER);
        match (gate, order.key.filter(|key| self.given_up() != Some(*key))) {
            (Some(key), _) if may_change_keys => self.remove_keys(order, key, &[], array),
            (Some(_), _) => {}
            // The key may have been preempted since, so it must not be registered again.
            (None, Some(key)) if order.is_live && !planted!("live-key-is-registered-again") => {
                self.given_up = Some((key, false));
            }
            (None, Some(key)) if may_change_keys && !is_pausing => self.register_key(order, key, array),
            (None, _) => self.registrations = array.read_keys(),
        }
    }

    /// Returns whether the gate of `key` may stay open.
    fn keep_key(&mut self, order: &LunOrder, key: u64, array: &mut impl Array) -> bool {
        if self.given_up() == Some(key) {
            return false;
        }
        let is_long_without_lease = array.lease_end().is_some_and(|end| array.now() >= end + CUT_OFF_FOR);
        if is_long_without_lease && !order.outlasts_lease && !array.has_active_path() {
            self.given_up = Some((key, false));
            return false;
        }
        let has_its_paths = complete_paths(key, array);
        self.registrations = array.read_keys();
        let is_unreserved = self.registrations.as_ref().is_some_and(|found| !found.is_reserved);
        let is_missing = self.registrations.as_ref().is_some_and(|found| !found.keys.contains(&key));
        if !has_its_paths || is_unreserved || is_missing {
            self.given_up = Some((key, is_unreserved));
        }
        self.given_up() != Some(key)
    }

    fn register_key(&mut self, order: &LunOrder, key: u64, array: &mut impl Array) {
        let (mut registered, mut replaced) = (Vec::new(), Vec::new());
        for path in array.paths() {
            if array.has_key(&path, key).is_none() {
                continue;
            }
            let old_key = order.preempts.iter().copied().find(|old| array.has_key(&path, *old) == Some(true));
            match array.register(&path, key) {
                Some(true) => {
                    replaced.extend(old_key);
                    registered.push(path);
                }
                Some(false) => {}
                None => {
                    // The command may still arrive, even after this key has been preempted.
                    (self.given_up, self.failed_at) = (Some((key, false)), Some(array.now()));
                    return;
                }
            }
        }
        array.reserve(key);
        self.registrations = array.read_keys();
        self.remove_keys(order, key, &replaced, array);

        let is_fenced = self.registrations.as_ref().is_some_and(|found| found.is_reserved && found.keys.contains(&key));
        if is_fenced && !registered.is_empty() && !array.open_gate(key, &registered) {
            (self.given_up, self.failed_at) = (Some((key, false)), Some(array.now()));
        }
    }

    /// Preempts the keys of the order that are registered, and notes those that are not. `replaced` are those that
    /// this node has just had on a path.
    fn remove_keys(&mut self, order: &LunOrder, key: u64, replaced: &[u64], array: &mut impl Array) {
        let Some(found) = &mut self.registrations else { return };
        for &victim in &order.preempts {
            let was_registered = found.keys.contains(&victim);
            let is_preempted = was_registered && array.preempt(key, victim);
            found.keys.retain(|other| !is_preempted || *other != victim);
            // A key can come back, and without a reservation a path needs none. Then its writes are accepted again.
            if (was_registered || !found.is_reserved)
                && let Some(removal) = self.removals.get_mut(&victim)
            {
                *removal = (RemovalProof::Absent, None);
            }
            if found.keys.contains(&victim) || !found.is_reserved {
                continue;
            }

            let is_trusted = order.trusts_preempts || planted!("confirmed-preempt-is-trusted");
            let first_proof = match () {
                () if is_preempted && is_trusted => RemovalProof::Preempted,
                () if !is_preempted && replaced.contains(&victim) => RemovalProof::Replaced,
                () => RemovalProof::Absent,
            };
            // A later preempt that succeeds has aborted only the writes of a path that was registered late.
            let (proof, absent_since) = self.removals.entry(victim).or_insert((first_proof, None));
            let wait_end = *absent_since.get_or_insert(array.now()) + WRITES_END_WITHIN;
            if *proof != RemovalProof::Preempted && array.now() >= wait_end {
                *proof = RemovalProof::Waited;
            }
        }
    }
}

/// Registers the paths that have come since the gate was opened. Returns false if the gate must be shut.
fn complete_paths(key: u64, array: &mut impl Array) -> bool {
    if let Some(path) = array.unfinished_path(key)
        && !add_path(key, &path, array)
    {
        return false;
    }
    // A write that the array has refused is lost to its file system, so the containers must start anew.
    let paths = array.paths_without(key);
    paths
        .iter()
        .all(|(path, was_written)| !was_written && has_key_elsewhere(key, path, array) && add_path(key, path, array))
}

/// The key may be preempted just before the registration, which would then bring it back. So no write passes until an
/// older path has shown that it still has the key.
fn add_path(key: u64, path: &str, array: &mut impl Array) -> bool {
    if !array.suspend_gate(key, path) {
        return false;
    }
    let Some(is_registered) = array.register(path, key) else { return false };
    has_key_elsewhere(key, path, array) && array.resume_gate(key, is_registered.then_some(path))
}

fn has_key_elsewhere(key: u64, path: &str, array: &mut impl Array) -> bool {
    array.paths().iter().any(|other| other != path && array.has_key(other, key) == Some(true))
}
