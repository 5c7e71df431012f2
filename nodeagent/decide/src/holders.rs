//! Takes a Ceph image from its earlier holders, using a register of keys that is stored beside the image. Holders are
//! ordered by *turns*: epoch e has turn 2e, and a *loan* (to a reader of a stopped container) has turn 2e + 1. A key is
//! either `TURN`, or `TURN@ADDRESS` with the address of a client that may write under that turn.
//!
//! A holder mounts only if it sees no later turn after it has added its address. So every later holder finds that
//! address, and blocklists it before mapping the image. A new client begins with the newest OSD map, and an OSD catches
//! up with a client's map before it serves that client. So no old write lands on an object that the new holder has
//! touched.

use std::collections::BTreeSet;

/// The key that records that the image was created. Once it exists, a missing image is never replaced by an empty one.
const IMAGE_CREATED: &str = "made";

/// The register and the image of one volume.
pub trait Register {
    type Error;
    type Device;

    fn add(&self, key: &str) -> Result<(), Self::Error>;
    fn keys(&self) -> Result<Vec<String>, Self::Error>;
    /// Removes these keys. The removal may be delayed, or may not happen at all.
    fn forget(&self, keys: Vec<String>);
    fn blocklist(&self, address: &str) -> Result<(), Self::Error>;
    /// Makes the image, unless it exists.
    fn create(&self) -> Result<(), Self::Error>;
    /// Maps the image with a new client. Returns the device and the client's address.
    fn map(&self) -> Result<(Self::Device, String), Self::Error>;
    fn unmap(&self, device: &Self::Device);
}

/// Returns the key which says that the client at `address` may write under `turn`.
pub fn key_of(turn: u64, address: &str) -> String {
    format!("{turn}@{address}")
}

/// One key of the register, parsed. A holder adds `TURN` before it maps the image, and `TURN@ADDRESS` afterwards.
struct Entry<'a> {
    turn: u64,
    address: Option<&'a str>,
}

/// Parses the keys, and leaves out those without a turn.
fn entries(keys: &[String]) -> impl Iterator<Item = Entry<'_>> {
    keys.iter().filter_map(|key| match key.split_once('@') {
        Some((turn, address)) => Some(Entry { turn: turn.parse().ok()?, address: Some(address) }),
        None => Some(Entry { turn: key.parse().ok()?, address: None }),
    })
}

/// Shuts out all earlier holders and maps the image. Returns the device, or `None` if a later holder has come. If two
/// loans have the same turn, the loan that comes last gets the image.
pub fn take<R: Register>(register: &R, turn: u64) -> Result<Option<R::Device>, R::Error> {
    // The turn is added before the keys are listed. So of two holders that come at once, at least one sees the other.
    let turn_key = turn.to_string();
    register.add(&turn_key)?;
    let keys_before = register.keys()?;
    if entries(&keys_before).any(|entry| entry.turn > turn) {
        return Ok(None);
    }

    // The blocklist comes before the map, so that no write of an earlier holder can land after one of the new client.
    let blocklisted: BTreeSet<&str> = entries(&keys_before).filter_map(|entry| entry.address).collect();
    for address in &blocklisted {
        register.blocklist(address)?;
    }
    if !keys_before.iter().any(|key| key == IMAGE_CREATED) {
        register.create()?;
        register.add(IMAGE_CREATED)?;
    }
    let (device, address) = register.map()?;

    // A holder that has come meanwhile may have missed the new address, and then it has not blocklisted this client.
    // So the device is used only if it is certain that nobody has come.
    let keys_after = match add_and_list(register, &key_of(turn, &address)) {
        Ok(keys) => keys,
        Err(error) => {
            register.unmap(&device);
            return Err(error);
        }
    };
    if has_rival_come(&keys_after, turn, &address, &blocklisted) {
        register.unmap(&device);
        return Ok(None);
    }

    // The earlier holders are blocklisted now, so no later holder needs their keys.
    let obsolete = keys_before.into_iter().filter(|key| key != IMAGE_CREATED && *key != turn_key);
    register.forget(obsolete.collect());
    Ok(Some(device))
}

fn add_and_list<R: Register>(register: &R, key: &str) -> Result<Vec<String>, R::Error> {
    register.add(key)?;
    register.keys()
}

/// Whether `keys` show a later turn, or another client of the same turn that can still write.
fn has_rival_come(keys: &[String], turn: u64, own_address: &str, blocklisted: &BTreeSet<&str>) -> bool {
    for entry in entries(keys) {
        let is_other_writer =
            entry.address.is_some_and(|address| address != own_address && !blocklisted.contains(address));
        if entry.turn > turn || (entry.turn == turn && is_other_writer) {
            return true;
        }
    }
    false
}

/// Lets the client at `address` keep its mapping when its turn changes from `old_turn` to `turn`. Returns false if
/// another holder may have taken the image in between.
pub fn pass_on<R: Register>(register: &R, address: &str, old_turn: u64, turn: u64) -> Result<bool, R::Error> {
    // A loan's mapping is never kept: another loan with the same turn may have used the image and left no key.
    let was_loan = old_turn % 2 == 1;
    if was_loan {
        return Ok(false);
    }
    register.add(&key_of(turn, address))?;
    register.add(&turn.to_string())?;
    let keys = register.keys()?;

    // If the old key is gone, a later holder has blocklisted this client and removed the key.
    let old_key = key_of(old_turn, address);
    if !keys.contains(&old_key) {
        return Ok(false);
    }
    for entry in entries(&keys) {
        // A key without an address is ours if it names one of our two turns.
        let is_own = match entry.address {
            Some(key_address) => key_address == address,
            None => entry.turn == old_turn || entry.turn == turn,
        };
        // Any other key from `old_turn` on belongs to a holder that came in between, and may have written.
        if entry.turn >= old_turn && !is_own {
            return Ok(false);
        }
    }

    register.forget(vec![old_key, old_turn.to_string()]);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[derive(Default)]
    struct Ceph {
        keys: RefCell<BTreeSet<String>>,
        /// The clients that are mapped and not blocklisted.
        writers: RefCell<BTreeSet<String>>,
        clients: Cell<u32>,
        images_made: Cell<u32>,
    }

    /// A node before whose call number `pause` something else happens.
    struct Node<'a> {
        ceph: &'a Ceph,
        pause: Cell<i32>,
        meanwhile: &'a dyn Fn(),
    }

    impl Node<'_> {
        fn call(&self) -> &Ceph {
            if self.pause.replace(self.pause.get() - 1) == 0 {
                (self.meanwhile)();
            }
            self.ceph
        }
    }

    impl Register for Node<'_> {
        type Error = !;
        type Device = String;

        fn add(&self, key: &str) -> Result<(), !> {
            self.call().keys.borrow_mut().insert(key.to_owned());
            Ok(())
        }

        fn keys(&self) -> Result<Vec<String>, !> {
            Ok(self.call().keys.borrow().iter().cloned().collect())
        }

        fn forget(&self, keys: Vec<String>) {
            self.call().keys.borrow_mut().retain(|key| !keys.contains(key));
        }

        fn blocklist(&self, address: &str) -> Result<(), !> {
            self.call().writers.borrow_mut().remove(address);
            Ok(())
        }

        fn create(&self) -> Result<(), !> {
            self.call().images_made.update(|count| count + 1);
            Ok(())
        }

        fn map(&self) -> Result<(String, String), !> {
            self.call().clients.update(|count| count + 1);
            let address = format!("client-{}", self.ceph.clients.get());
            self.ceph.writers.borrow_mut().insert(address.clone());
            Ok((address.clone(), address))
        }

        fn unmap(&self, device: &String) {
            self.ceph.writers.borrow_mut().remove(device);
        }
    }

    fn undisturbed(ceph: &Ceph) -> Node<'_> {
        Node { ceph, pause: Cell::new(-1), meanwhile: &|| () }
    }

    #[test]
    fn one_client_at_most_can_write_wherever_a_rival_comes_in() {
        for (pause, (turn, other)) in (0..7).flat_map(|pause| [(4, 6), (6, 4), (5, 5)].map(|turns| (pause, turns))) {
            let ceph = Ceph::default();
            take(&undisturbed(&ceph), 2).unwrap().expect("the first holder gets it");
            let rival = RefCell::new(None);
            let meanwhile = || *rival.borrow_mut() = take(&undisturbed(&ceph), other).unwrap();
            let own = take(&Node { ceph: &ceph, pause: Cell::new(pause), meanwhile: &meanwhile }, turn).unwrap();
            let (writers, winners) = (ceph.writers.take(), [(turn, own), (other, rival.take())]);
            let wins = |(own, client): &(u64, Option<String>)| {
                *own >= turn.max(other) && writers == client.iter().cloned().collect()
            };
            assert!(writers.len() == 1 && winners.iter().any(wins), "{turn} and {other} at call {pause}");
            assert_eq!(ceph.images_made.get(), 1);
        }
    }

    #[test]
    fn mapping_passes_on_to_a_later_turn_only_if_nobody_has_come_between() {
        for rival in [None, Some(3), Some(6)] {
            let ceph = Ceph::default();
            let node = undisturbed(&ceph);
            let address = take(&node, 2).unwrap().expect("the first holder gets it");
            rival.into_iter().for_each(|turn| drop(take(&node, turn)));
            assert_eq!(pass_on(&node, &address, 2, 4), Ok(rival.is_none()));
            let last = take(&node, 8).unwrap().expect("the last turn gets it");
            assert_eq!(ceph.writers.take(), [last].into());
        }
    }
}
