//! The lab's Ceph: one monitor and one or five OSDs from Debian 13, with authentication. They run outside the machines, in the
//! lab's network of the storage. They see /proc read-only, and no /sys.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use rustix::process::{Pid, Signal, kill_process};

use super::network::{Network, OUTSIDE};
use crate::processes::die_with_test;

pub const POOL: &str = "containers";
const FSID: &str = "5d2b3f0e-7c41-4a8e-9b1d-0a6c2e4f8b13";

pub struct Ceph {
    root: PathBuf,
    /// Has the configuration, the keys and the data. The programs see it as /srv.
    folder: PathBuf,
    /// The monitor, the OSDs, and perhaps a manager.
    servers: Mutex<Vec<Child>>,
}

impl Ceph {
    pub fn start(root: PathBuf, folder: &Path, has_five_osds: bool) -> Ceph {
        let ceph = Ceph { root, folder: folder.join("ceph"), servers: Mutex::default() };
        fs::create_dir_all(ceph.folder.join("osd")).expect("a folder");
        let address = Network::Storage.address(OUTSIDE);
        // The read lease outlasts every stall. Ceph 18 needs a second OSD to serve a placement group whose lease has run
        // out (ceph/ceph-container#1682).
        let (last, copies) = match has_five_osds {
            true => (4, "osd_pool_default_size = 3"),
            false => (0, "osd_pool_default_size = 1\nosd_pool_default_read_lease_ratio = 30"),
        };
        let config = format!(
            "{}public_addr = {address}\nkeyring = /srv/keyring\nrun_dir = /srv\nlog_file = /srv/$name.log\n\
             mon_cluster_log_file = /dev/null\ncrash_dir = /srv\nmon_data = /srv/mon\nosd_data = /srv/osd/$id\n\
             mon_data_avail_crit = 1\n{copies}\nosd_pool_default_pg_autoscale_mode = off\n\
             bluestore_block_size = 21474836480\nosd_op_queue = wpq\nosd_memory_target = 1073741824\n\
             crush_location = root=default host=host-$id\n",
            Ceph::client_config()
        );
        fs::write(ceph.folder.join("ceph.conf"), config).expect("a file");
        ceph.run(&format!(
            "ceph-authtool -C /srv/keyring -g -n mon. --cap mon 'allow *'
            ceph-authtool /srv/keyring -g -n client.admin --cap mon 'allow *' --cap osd 'allow *'
            for id in $(seq 0 {last}); do
                ceph-authtool /srv/keyring -g -n osd.$id --cap mon 'allow profile osd' --cap osd 'allow *'
            done
            monmaptool --create --addv a '[v2:{address}:3300,v1:{address}:6789]' --fsid {FSID} /srv/map
            ceph-mon --mkfs -i a --monmap /srv/map --keyring /srv/keyring"
        ));
        ceph.serve("ceph-mon -f -i a");
        for id in 0..=last {
            let uuid = format!("{id}{}", &FSID[1..]);
            ceph.run(&format!(
                "mkdir /srv/osd/{id}; ceph osd create {uuid}; ceph-osd -i {id} --mkfs --osd-uuid {uuid}"
            ));
            ceph.serve(&format!("ceph-osd -f -i {id}"));
        }
        ceph.run(&format!("ceph osd pool create {POOL} 8; rbd pool init {POOL}"));
        ceph
    }

    /// Starts a manager. Without one, Ceph tells nobody how full a pool is.
    pub fn start_manager(&self) {
        self.run(
            "mkdir /srv/mgr; ceph auth get-or-create mgr.a mon 'allow profile mgr' osd 'allow *' >/srv/mgr/keyring",
        );
        self.serve("ceph-mgr -f -i a --mgr-data /srv/mgr --keyring /srv/mgr/keyring");
    }

    /// Returns the configuration of a node.
    pub fn client_config() -> String {
        let address = Network::Storage.address(OUTSIDE);
        format!("[global]\nfsid = {FSID}\nmon_host = [v2:{address}:3300,v1:{address}:6789]\n")
    }

    /// Returns the keyring of a node, with the rights that the manual names, unless a test has changed them.
    pub fn client_keyring(&self) -> String {
        let create = format!("ceph auth get-or-create client.quorate mon 'profile rbd' osd 'profile rbd pool={POOL}'");
        self.run(&format!("ceph auth get client.quorate 2>/dev/null || {create}"))
    }

    fn command(&self, script: &str) -> Command {
        let enter = r#"mount -t proc -o ro proc "$0/proc"; mount --bind "$1" "$0/srv"; exec chroot "$0" sh -ec "$2""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", enter]).args([&self.root, &self.folder]).arg(script);
        command.env("CEPH_CONF", "/srv/ceph.conf").env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
        command
    }

    /// Runs a script with the rights of Ceph's administrator, and returns its output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let output = self.command(script).output().expect("unshare starts");
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn serve(&self, program: &str) {
        let mut server = self.command(&format!("exec {program}"));
        server.stdout(Stdio::null()).stderr(File::create(self.folder.join("errors")).expect("a file"));
        die_with_test(&mut server);
        self.servers.lock().expect("nobody panics with it").push(server.spawn().expect("unshare starts"));
    }

    /// Stops or continues all servers.
    pub fn signal(&self, signal: Signal) {
        for server in self.servers.lock().expect("nobody panics with it").iter() {
            kill_process(Pid::from_child(server), signal).expect("it lives");
        }
    }

    pub fn signal_osd(&self, id: u64, signal: Signal) {
        kill_process(Pid::from_child(&self.servers.lock().expect("nobody panics with it")[1 + id as usize]), signal)
            .expect("it lives");
    }

    /// Kills the only OSD, and starts it again.
    pub fn restart_osd(&self) {
        let mut osd = self.servers.lock().expect("nobody panics with it").pop().expect("it runs");
        osd.kill().and_then(|()| osd.wait()).expect("it ends");
        self.serve("ceph-osd -f -i 0");
    }
}

impl Drop for Ceph {
    fn drop(&mut self) {
        for server in self.servers.get_mut().into_iter().flatten() {
            let _ = server.kill().and_then(|()| server.wait());
        }
        let _ = fs::remove_dir_all(self.folder.join("osd"));
    }
}
