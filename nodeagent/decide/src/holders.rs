//! Takes an image of Ceph from its earlier holders, by a register beside it. A key is a turn, or a turn with the address of a
//! client that may write under it.
//! Rule: whoever mounts has seen no later turn after it added its address. So every later holder finds that address, and
//! blocklists it before it maps. A new client begins with the newest map of the OSDs, and an OSD catches up with a client's
//! map before it serves that client. So no old write lands on an object that the new holder has touched.

/// The key which says that the image was made. A missing image is then never replaced by an empty one.
const MADE: &str = "made";

/// The register and the image of one volume.
pub trait Register {
    type Error;
    type Device;

    fn add(&self, key: &str) -> Result<(), Self::Error>;
    fn keys(&self) -> Result<Vec<String>, Self::Error>;
    /// Removes these keys, now or later or never.
    fn forget(&self, keys: Vec<String>);
    fn blocklist(&self, address: &str) -> Result<(), Self::Error>;
    /// Makes the image, unless it exists.
    fn create(&self) -> Result<(), Self::Error>;
    /// Returns the device of a new client, and the address of that.
    fn map(&self) -> Result<(Self::Device, String), Self::Error>;
    fn unmap(&self, device: &Self::Device);
}

pub fn key_of(turn: u64, address: &str) -> String {
    format!("{turn}@{address}")
}

/// Returns the turn and the address of each key that has a turn.
fn parsed(keys: &[String]) -> impl Iterator<Item = (u64, Option<&str>)> {
    keys.iter().filter_map(|key| {
        let (turn, address) = key.split_once('@').map_or((key.as_str(), None), |(turn, address)| (turn, Some(address)));
        Some((turn.parse().ok()?, address))
    })
}

/// Returns the device, or `None` if another holder has come in between. Two loans may have the same turn, and then the
/// later one counts.
pub fn take<R: Register>(register: &R, turn: u64) -> Result<Option<R::Device>, R::Error> {
    register.add(&turn.to_string())?;
    let before = register.keys()?;
    if parsed(&before).any(|(other, _)| other > turn) {
        return Ok(None);
    }
    let earlier: std::collections::BTreeSet<&str> = parsed(&before).filter_map(|(_, address)| address).collect();
    earlier.iter().try_for_each(|address| register.blocklist(address))?;
    if !before.iter().any(|key| key == MADE) {
        register.create().and_then(|()| register.add(MADE))?;
    }
    let (device, own) = register.map()?;
    let is_rival = |(other, address): (u64, Option<&str>)| {
        other > turn || other == turn && address.is_some_and(|address| address != own && !earlier.contains(address))
    };
    match register.add(&key_of(turn, &own)).and_then(|()| register.keys()) {
        Ok(after) if !parsed(&after).any(is_rival) => {
            register.forget(before.into_iter().filter(|key| key != MADE && *key != turn.to_string()).collect());
            Ok(Some(device))
        }
        refused => {
            register.unmap(&device);
            refused.map(|_| None)
        }
    }
}

/// Lets the client at `address`, which has the image under the turn `old`, go on under `turn`. Returns false if another
/// holder may have come since. Turns of loans are odd.
pub fn pass_on<R: Register>(register: &R, address: &str, old: u64, turn: u64) -> Result<bool, R::Error> {
    // Another loan with the same turn may have come and gone without a trace.
    if old % 2 == 1 {
        return Ok(false);
    }
    let own = [key_of(old, address), key_of(turn, address), turn.to_string()];
    own[1..].iter().try_for_each(|key| register.add(key))?;
    let keys = register.keys()?;
    let is_rival = |(other, by): (u64, Option<&str>)| {
        other >= old && by != Some(address) && (by.is_some() || ![old, turn].contains(&other))
    };
    let is_kept = keys.contains(&own[0]) && !parsed(&keys).any(is_rival);
    if is_kept {
        register.forget(vec![own[0].clone(), old.to_string()]);
    }
    Ok(is_kept)
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeSet;
    use std::convert::Infallible;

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
        type Error = Infallible;
        type Device = String;

        fn add(&self, key: &str) -> Result<(), Infallible> {
            self.call().keys.borrow_mut().insert(key.to_owned());
            Ok(())
        }

        fn keys(&self) -> Result<Vec<String>, Infallible> {
            Ok(self.call().keys.borrow().iter().cloned().collect())
        }

        fn forget(&self, keys: Vec<String>) {
            self.call().keys.borrow_mut().retain(|key| !keys.contains(key));
        }

        fn blocklist(&self, address: &str) -> Result<(), Infallible> {
            self.call().writers.borrow_mut().remove(address);
            Ok(())
        }

        fn create(&self) -> Result<(), Infallible> {
            self.call().images_made.update(|count| count + 1);
            Ok(())
        }

        fn map(&self) -> Result<(String, String), Infallible> {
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
