//! The lab's disk array: Linux's iSCSI target on a machine of its own. Nodes reach it on two paths, with open-iscsi and
//! multipathd at their default times. Its disk is a file of the lab, so a checksum shows every write that has landed.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, seek};

use super::network::Network;
use super::vm::Vm;
use super::{PATIENCE, VmLab, within};

/// The LUN of the storage, with 24 GiB, and a second one with 4 GiB.
pub const LUN: &str = "/dev/disk/by-id/wwn-0x6001405aaaaaaaaaaaaaaaaaaaaaaaaa";
pub const SPARE_LUN: &str = "/dev/disk/by-id/wwn-0x6001405bbbbbbbbbbbbbbbbbbbbbbbbb";
pub const PATHS: [Network; 2] = [Network::Storage, Network::SecondPath];
/// The settings that the manual names.
pub const MULTIPATH_CONF: &str = "defaults {\n    find_multipaths yes\n}\noverrides {\n    no_path_retry 60\n}";
const DISK_BYTES: u64 = 44 << 30;

/// The offset and the checksum of each block of both LUNs. Blocks of zeros count as holes, so the checks of the nodes
/// change nothing.
#[derive(PartialEq, Eq)]
pub struct Checksums(BTreeSet<(u64, u64)>);

impl Checksums {
    /// Panics with the places of the blocks that differ.
    #[track_caller]
    pub fn assert_unchanged(&self, lab: &VmLab) {
        let now = lab.checksum_of_luns();
        let offsets: BTreeSet<u64> = self.0.symmetric_difference(&now.0).map(|(offset, _)| *offset).collect();
        let places: Vec<_> =
            offsets.iter().map(|at| format!("{} GiB + {} KiB", at >> 30, at % (1 << 30) / 1024)).collect();
        assert!(places.is_empty(), "writes have landed at {places:?}");
    }
}

/// Returns the file of the array's disk, and makes it if it is missing.
pub fn disk_in(folder: &Path) -> PathBuf {
    let disk = folder.join("array.disk");
    let file = File::options().create(true).append(true).open(&disk);
    file.and_then(|file| file.set_len(DISK_BYTES)).expect("a sparse file");
    disk
}

/// Makes a machine that has booted with that disk serve it.
pub fn serve(array: &Vm, portals: &[String]) {
    array.run(&format!("set -- {}\n{}", portals.join(" "), include_str!("array.sh")));
}

/// Returns a script that waits until both LUNs have their multipath device, with so many paths up.
pub fn await_paths_script(count: usize) -> String {
    format!(
        "for lun in {LUN} {SPARE_LUN}; do
            until [ \"$(dmsetup status \"$(realpath -m $lun)\" 2>&1 | grep -oE '8:[0-9]+ A' | wc -l)\" = {count} ]; do
                ((SECONDS < 200)) || {{ set +e; iscsiadm -m session; ls /dev/sd* /dev/disk/by-id; dmsetup status; exit 1; }}
                sleep 0.5
            done
        done"
    )
}

impl VmLab {
    fn portals(&self) -> [String; 2] {
        PATHS.map(|network| format!("{}:3260", network.address(self.server.number)))
    }

    pub(super) fn serve_luns(&self) {
        serve(&self.server, &self.portals());
    }

    /// Starts the daemons that a distribution would, and logs in on both paths.
    pub(super) fn log_in(&self, node: &Vm) {
        node.run(&format!(
            "modprobe -a iscsi_tcp sd_mod dm_multipath dm_service_time scsi_dh_alua; mkdir -p /run/lock
            echo InitiatorName=iqn.2000-01.test:{} >/etc/iscsi/initiatorname.iscsi; echo '{MULTIPATH_CONF}' >/etc/multipath.conf
            (/usr/lib/systemd/systemd-udevd --daemon; iscsid; setsid multipathd -d &) >/var/log/daemons 2>&1
            until udevadm control --ping && multipathd show daemon | grep idle; do ((SECONDS < 200)); sleep 1; done
            until iscsiadm -m discovery -t sendtargets -p {}; do ((SECONDS < 200)); sleep 1; done >/dev/null
            until [ $(iscsiadm -m session | wc -l) = 2 ]; do ((SECONDS < 200)); iscsiadm -m node --login || sleep 1; done
            {}",
            node.number,
            self.portals()[0],
            await_paths_script(PATHS.len())
        ));
    }

    /// Waits until the node has so many paths up.
    pub fn await_paths(&self, node: &str, count: usize) {
        self.node(node).run(&await_paths_script(count));
    }

    /// Runs `iscsiadm` with `option` for one of the node's sessions.
    pub fn on_session(&self, node: &str, path: Network, option: &str) {
        self.node(node).run(&format!("iscsiadm -m node -p {} {option}", path.address(self.server.number)));
    }

    /// Waits until the node has a live key, and returns it.
    #[track_caller]
    pub fn await_key(&self, storage: &str, node: &str, is_wanted: impl Fn(&str) -> bool) -> String {
        within(PATIENCE, &format!("{node} has its key"), || {
            let nodes = self.json(&format!("storage show {storage}"))["storage"]["lun"]["nodes"].take();
            let own = nodes.as_array()?.iter().find(|it| it["node"] == node)?;
            own["key"].as_str().filter(|key| !key.is_empty() && is_wanted(key)).map(str::to_owned)
        })
    }

    pub fn checksum_of_luns(&self) -> Checksums {
        let disk = File::open(disk_in(self.folder())).expect("the array's disk");
        let (mut checksums, mut block, mut at) = (BTreeSet::new(), [0; 4096], 0);
        while let Ok(start) = seek(&disk, SeekFrom::Data(at)) {
            at = seek(&disk, SeekFrom::Hole(start)).expect("every file ends with a hole");
            for offset in (start..at).step_by(block.len()) {
                disk.read_exact_at(&mut block, offset).expect("it can be read");
                if block != [0; 4096] {
                    checksums.insert((offset, BuildHasherDefault::<DefaultHasher>::new().hash_one(block)));
                }
            }
        }
        Checksums(checksums)
    }

    /// Copies the file system of a volume to /srv/image on the array, by the commands of the manual.
    pub(super) fn export_volume(&self, id: &str) {
        let page = include_str!("../../../docs/guides/storage/san.md");
        let (_, rest) = page.split_once("## Reading a volume without Quorate").expect("the manual has that section");
        let script = rest.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("it has a script");
        let (_, script) = script.split_once('\n').expect("its first line sets the variables");
        self.server.run(&format!(
            "export DM_DISABLE_UDEV=1; lun=/dev/vdd id={id}
            {script}
            rm -f /srv/image; e2image -arf /dev/mapper/rescued /srv/image 2>&1; dmsetup remove --retry rescued"
        ));
    }
}
