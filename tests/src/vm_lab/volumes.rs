//! The lab with a storage of kind mirror or rbd. Each node has a disk of its own at /srv, which can be made to fail.

use serde_json::Value;

use super::ceph::{Ceph, POOL};
use super::vm::Vm;
use super::{NODES, PATIENCE, VmLab, within};

/// The name of the storage, and of its folder in /srv.
pub const OWN: &str = "own";
/// The name of the storage of kind rbd in a lab that also has a mirror.
pub const CEPH: &str = "ceph";

impl VmLab {
    /// Returns the words of `storage add` for the mirror and for Ceph, as far as the lab has them.
    pub(super) fn own_storages(&self) -> impl Iterator<Item = String> {
        let mirror = self.storages.mirror().map(|name| format!("{name} --mirror /srv/{name} --replace-after 90s"));
        mirror.into_iter().chain(self.storages.rbd().map(|name| format!("{name} --rbd {POOL}")))
    }

    pub(super) fn prepare_for_volumes(&self, node: &Vm) {
        node.run(
            "umount /srv; modprobe dm-mod
            dmsetup --noudevsync create srv --table \"0 $(blockdev --getsz /dev/vdc) linear /dev/vdc 0\"
            mount -t ext4 /dev/dm-0 /srv; mkdir -p /var/lib/quorate; ln -sfn /srv /var/lib/quorate/rbd",
        );
        if let Some(ceph) = &self.ceph {
            let (config, keyring) = (Ceph::client_config(), ceph.client_keyring());
            node.run(&format!(
                "cd /etc/ceph; echo '{config}' >ceph.conf; echo '{keyring}' >ceph.client.quorate.keyring"
            ));
        }
    }

    /// Makes the node's own disk answer everything with an error, until its next boot.
    pub fn fail_disk(&self, node: &str) {
        self.node(node).run(
            "dmsetup --noudevsync load srv --table \"0 $(blockdev --getsz /dev/vdc) error\"
            dmsetup --noudevsync --nolockfs --noflush suspend srv; dmsetup --noudevsync resume srv",
        );
    }

    /// Returns the nodes whose copy of a container could be used now.
    pub fn usable_copies(&self, container: &str) -> Vec<String> {
        let mirror = self.container(container)["mirror"].take();
        let copies = mirror["copies"].as_array().into_iter().flatten().filter(|copy| copy["usable"] == true);
        let mut nodes: Vec<String> = copies.filter_map(|copy| Some(copy["node"].as_str()?.to_owned())).collect();
        nodes.sort();
        nodes
    }

    /// Waits until every mirror has two usable copies.
    #[track_caller]
    pub fn await_whole(&self) {
        within(PATIENCE, "every mirror has two usable copies", || {
            let storage = self.json(&format!("storage show {OWN}"))["storage"].take();
            let is_whole = |mirror: &Value| mirror["alarm"].as_str().is_none_or(str::is_empty);
            storage["mirrors"].as_array().into_iter().flatten().all(is_whole).then_some(())
        });
    }

    fn id_of(&self, container: &str) -> String {
        self.container(container)["id"].as_str().expect("an id").trim_start_matches('c').to_owned()
    }

    /// Stops a container, and errs unless its two copies are equal.
    pub fn stop_and_compare(&self, container: &str) -> Result<(), String> {
        self.ctl(&format!("container stop {container} --wait"));
        self.await_whole();
        let sum = |node: &String| {
            self.node(node).run(&format!("cksum <$(echo /srv/{OWN}/copies/*/{}-*/data)", self.id_of(container)))
        };
        let sums: Vec<String> = self.usable_copies(container).iter().map(sum).collect();
        if sums.windows(2).all(|pair| pair[0] == pair[1]) {
            Ok(())
        } else {
            Err(format!("the copies of {container} differ: {sums:?}"))
        }
    }

    /// Stops a container, and returns what is wrong with its volume, or with the records that it has acknowledged.
    pub fn faults_of_volume(&self, container: &str) -> Vec<String> {
        let (differs, id) = (self.stop_and_compare(container).err(), self.id_of(container));
        let node = self.node(self.usable_copies(container).first().map_or(NODES[0], String::as_str));
        let image = match self.storages.rbd().filter(|name| self.container(container)["spec"]["storage"] == *name) {
            None => format!("/srv/{OWN}/copies/*/{id}-*/data"),
            Some(_) => {
                let rbd = format!("rbd --id quorate --pool {POOL}");
                node.run(&format!("rm -f /srv/image; {rbd} export --no-progress $({rbd} list | grep -x 'quorate-[^-]*-{id}') /srv/image"));
                "/srv/image".to_owned()
            }
        };
        let faults = self.records.faults(container, node, &image, &format!("/containers/{id}"));
        faults.into_iter().map(|fault| format!("{container}: {fault}")).chain(differs).collect()
    }
}
