//! Tells a machine from a copy of it, such as a cloned virtual machine, which has the same secrets.
//! A copy has other network cards and another address. A machine with only one of the two is still the original.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

const INTERFACES: &str = "/sys/class/net";

/// The marks of a machine at the time when it last reached its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub address: IpAddr,
    /// The interface with that address; may be empty.
    pub interface: String,
    /// A revision at which its member was registered under that address alone; 0 if it was not.
    pub registered_at: u64,
    /// The MAC addresses of its network cards.
    cards: BTreeSet<String>,
}

impl Fingerprint {
    /// Name of its file in a data directory.
    pub const FILE: &str = "hardware";
    /// The message that a copy gives in place of joining its cluster.
    pub const MAY_BE_A_COPY: &str = "this machine has other network cards and another address than the one that joined, so it may be a \
        clone, and stays out of the cluster";
    pub const REMEDY: &str = "if the original is gone for good, run `quoratectl reconnect --new-hardware`";

    /// Returns both in one line.
    pub fn text_of_a_copy() -> String {
        format!("{}; {}", Fingerprint::MAY_BE_A_COPY, Fingerprint::REMEDY)
    }

    pub fn of_this_machine(address: IpAddr, interface: &str) -> Fingerprint {
        Fingerprint { address, interface: interface.to_owned(), registered_at: 0, cards: cards(Path::new(INTERFACES)) }
    }

    /// Reads the file in `folder`; `None` if it is missing or damaged.
    pub fn read(folder: &Path) -> Option<Fingerprint> {
        let text = fs::read_to_string(folder.join(Fingerprint::FILE)).ok()?;
        let values = |key: &'static str| text.lines().filter_map(move |line| line.strip_prefix(key)).map(str::trim);
        Some(Fingerprint {
            address: values("address ").next()?.parse().ok()?,
            interface: values("interface ").next().unwrap_or_default().to_owned(),
            registered_at: values("registered-at ").next().and_then(|it| it.parse().ok()).unwrap_or(0),
            cards: values("card ").map(str::to_owned).collect(),
        })
    }

    /// Whether this machine has the address now.
    pub fn has_address(&self) -> bool {
        crate::is_own_address(self.address)
    }

    /// Whether this machine is a copy of the one that left the fingerprint.
    pub fn shows_copy(&self) -> bool {
        !self.has_address() && self.has_other_cards(&cards(Path::new(INTERFACES)))
    }

    /// A machine without cards, such as a container, cannot be told from its copy.
    fn has_other_cards(&self, present: &BTreeSet<String>) -> bool {
        !self.cards.is_empty() && !present.is_empty() && self.cards.is_disjoint(present)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "address {}\ninterface {}\nregistered-at {}", self.address, self.interface, self.registered_at)?;
        self.cards.iter().try_for_each(|card| writeln!(f, "card {card}"))
    }
}

/// Bridges, VLANs and the like have no `device`. A card without an address of its own draws one at each boot, and has
/// the `addr_assign_type` 1. Source: Documentation/ABI/testing/sysfs-class-net.
fn cards(interfaces: &Path) -> BTreeSet<String> {
    let read = |folder: &Path, name| Some(fs::read_to_string(folder.join(name)).ok()?.trim().to_owned());
    let folders = fs::read_dir(interfaces).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_card = |folder: &std::path::PathBuf| {
        folder.join("device").exists() && read(folder, "addr_assign_type").as_deref() != Some("1")
    };
    folders.filter(is_card).filter_map(|folder| read(&folder, "address")).filter(|it| !it.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(interfaces: &[(&str, &str, bool)]) -> BTreeSet<String> {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, address, is_card) in interfaces {
            let path = folder.path().join(name);
            fs::create_dir_all(path.join(if *is_card { "device" } else { "bridge" })).expect("made");
            fs::write(path.join("address"), format!("{address}\n")).expect("written");
        }
        cards(folder.path())
    }

    #[test]
    fn only_a_machine_without_any_of_the_cards_may_be_a_copy() {
        let cards = machine(&[("eth0", "52:54:00:00:00:01", true), ("eth1", "52:54:00:00:00:02", true)]);
        let original = Fingerprint { address: [192, 0, 2, 1].into(), interface: "br0".into(), registered_at: 7, cards };
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join(Fingerprint::FILE), original.to_string()).expect("written");
        assert_eq!(Fingerprint::read(folder.path()).as_ref(), Some(&original));

        let clone = machine(&[("eth0", "52:54:00:00:00:09", true), ("br0", "52:54:00:00:00:01", false)]);
        assert!(original.has_other_cards(&clone), "a bridge may have its address from the copied settings");
        let repaired = machine(&[("eth0", "52:54:00:00:00:09", true), ("eth1", "52:54:00:00:00:02", true)]);
        assert!(!original.has_other_cards(&repaired));
        assert!(!original.has_other_cards(&machine(&[])));
        assert!(!Fingerprint { address: [127, 0, 0, 1].into(), ..original }.shows_copy(), "it has the address");
    }
}
