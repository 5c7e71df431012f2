//! The lab with a storage of kind mirror, rbd or san. Each node has a disk of its own at /srv, which can be made to fail.
//! Its faulty disks are mounted below that.

use std::time::Duration;

use serde_json::Value;

use super::ceph::{Ceph, POOL};
use super::disk::{FaultyDisk, RAW};
use super::vm::Vm;
use super::{NODES, PATIENCE, VmLab, within};

/// The name of the storage, and of its folder in /srv.
pub const OWN: &str = "own";
/// The name of the storage of kind rbd in a lab that also has a mirror.
pub const CEPH: &str = "ceph";

/// The time and the flushes of a write load.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    pub time: Duration,
    /// On the disk of each of [`NODES`].
    pub flushes: [u64; 2],
}

impl VmLab {
    /// Returns the words of `storage add` for the mirror, for Ceph and for the SAN, as far as the lab has them.
    pub(super) fn own_storages(&self, is_encrypted: bool) -> impl Iterator<Item = String> {
        let options = format!("--replace-after 90s --encrypt {}", if is_encrypted { "on" } else { "off" });
        let mirror = self.mirror_storages().map(move |name| format!("{name} --mirror /srv/{name} {options}"));
        let san = self.storages.san().map(|name| format!("{name} --device {}", super::san::LUN));
        mirror.chain(self.storages.rbd().map(|name| format!("{name} --rbd {POOL}"))).chain(san)
    }

    fn mirror_storages(&self) -> impl Iterator<Item = &'static str> {
        let on_faulty_disks = self.node(NODES[0]).faulty_disks.iter().map(|(name, _)| *name);
        self.storages.mirror().into_iter().chain(on_faulty_disks.filter(|name| *name != RAW))
    }

    /// Runs `loads.c` with `kind` and `count` in a folder of the first node, which lies on the faulty disks `disk`.
    pub fn run_load(&self, disk: &str, folder: &str, kind: &str, count: u32) -> Cost {
        let flushes = || NODES.map(|node| self.disk(node, disk).flushes());
        let before = flushes();
        let seconds =
            self.node(NODES[0]).run(&format!("/srv/{OWN}/templates/records/bin/loads {kind} {folder} {count}"));
        let after = flushes();
        let time = Duration::from_secs_f64(seconds.trim().parse().expect("it prints its seconds"));
        Cost { time, flushes: [0, 1].map(|node| after[node] - before[node]) }
    }

    #[track_caller]
    pub fn disk(&self, node: &str, file_system: &str) -> &FaultyDisk {
        &self.node(node).faulty_disks.iter().find(|(name, _)| *name == file_system).expect("it has such a disk").1
    }

    /// Returns the address of a node inside the tunnel of encrypted mirrors.
    pub fn tunnel_address(&self, node: &str) -> String {
        let script = "ip -json address show quorate-mirror scope global | jq -r '.[0].addr_info[].local // empty'";
        self.node(node).run(script).trim().to_owned()
    }

    /// Makes the file `ballast`, which leaves so much of a faulty disk free.
    pub fn fill_disk(&self, node: &str, file_system: &str, free_mib: u32) {
        self.node(node).run(&format!(
            "cd /srv/{file_system}; fallocate -l $(($(df -m --output=avail . | tail -1) - {free_mib}))M ballast"
        ));
    }

    /// Returns a pattern for the folder of a container's copy.
    pub fn copy_of(&self, container: &str) -> String {
        format!("/srv/*/copies/*/{}-*", self.id_of(container))
    }

    /// Returns the path on its node of the /data of a running container.
    pub fn data_of(&self, container: &str) -> String {
        let (id, storage) = (self.id_of(container), self.container(container)["spec"]["storage"].take());
        format!("/run/quorate/agent/volumes/{}.{id}/mount/containers/{id}", storage.as_str().expect("a name"))
    }

    pub(super) fn prepare_for_volumes(&self, node: &Vm) {
        node.run(
            "umount /srv; modprobe dm-mod
            dmsetup --noudevsync create srv --table \"0 $(blockdev --getsz /dev/vdc) linear /dev/vdc 0\"
            mount -t ext4 /dev/dm-0 /srv; mkdir -p /var/lib/quorate; ln -sfn /srv /var/lib/quorate/rbd
            ln -sfn /srv /var/lib/quorate/san",
        );
        for ((name, _), letter) in node.faulty_disks.iter().zip('d'..).filter(|((name, _), _)| *name != RAW) {
            node.run(&format!(
                "mkdir -p /srv/{name}; mount -t {name} /dev/vd{letter} /srv/{name}
                [ -d /srv/{name}/templates ] || {{ cp -a /srv/{OWN}/templates /srv/{name}/; sync -f /srv/{name}; }}"
            ));
        }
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
            let mirrors = |name| self.json(&format!("storage show {name}"))["storage"]["mirrors"].take();
            let is_whole = |mirror: &Value| mirror["alarm"].as_str().is_none_or(str::is_empty);
            self.mirror_storages()
                .all(|name| mirrors(name).as_array().into_iter().flatten().all(is_whole))
                .then_some(())
        });
    }

    fn id_of(&self, container: &str) -> String {
        self.container(container)["id"].as_str().expect("an id").trim_start_matches('c').to_owned()
    }

    /// Stops a container, and errs unless its two copies are equal.
    pub fn stop_and_compare(&self, container: &str) -> Result<(), String> {
        self.ctl(&format!("container stop {container} --wait"));
        self.await_whole();
        let sum = |node: &String| self.node(node).run(&format!("cksum <$(echo {}/data)", self.copy_of(container)));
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
        let mut node = self.node(self.usable_copies(container).first().map_or(NODES[0], String::as_str));
        let image = match self.storages.rbd().filter(|name| self.container(container)["spec"]["storage"] == *name) {
            None if self.storages.san().is_some() => {
                node = &self.server;
                self.export_volume(&id);
                "/srv/image".to_owned()
            }
            None => format!("{}/data", self.copy_of(container)),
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
