//! What booted machines find on their network: a router with DHCP and DNS, and a web server with a catalogue of systems,
//! templates and Debian packages. Nothing leads out of the lab's network namespace.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::processes::releases::Release;
use crate::processes::{Programs, die_with_test};
use crate::vm_lab::{records, shell, vm};

/// The web server. It serves `files` in the lab's folder.
pub const FILES: &str = "http://files.lab.test";
/// The version of today's package. It is above that of every release.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+lab");
const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A server outside the machines. It ends when it is dropped.
pub struct Server(Child);

impl Server {
    /// Runs a command in `folder`, with its output in `name`.log.
    pub fn start(folder: &Path, name: &str, command: &str) -> Server {
        let (mut bash, log) = (Command::new("bash"), File::create(folder.join(format!("{name}.log"))).expect("a log"));
        bash.args(["-c", &format!("exec {command} 2>&1")]).current_dir(folder).stdin(Stdio::null()).stdout(log);
        die_with_test(&mut bash);
        Server(bash.spawn().expect("bash starts"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) fn serve(folder: &Path) -> [Server; 2] {
    let router = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --no-ping --interface=br1 \
        --local=/#/ --host-record=files.lab.test,10.9.1.254 --dhcp-range=10.9.1.200,10.9.1.240 --dhcp-leasefile=leases";
    [
        Server::start(folder, "router", router),
        Server::start(folder, "web", "busybox httpd -f -p 10.9.1.254:80 -h files"),
    ]
}

/// Fills the web server's folder from that of [`crate::vm_lab::roots::server`], and returns today's package.
pub(super) fn publish(root: &Path, folder: &Path) -> PathBuf {
    vm::add_programs(&folder.join("programs"), &Programs::optimized());
    records::make_template(&folder.join("records"), &root.join("busybox"));
    fs::create_dir_all(folder.join("files/streams/v1")).expect("a folder");
    shell(folder, include_str!("publish.sh"), &[root.as_os_str(), CHECKOUT.as_ref(), VERSION.as_ref()]);
    folder.join(format!("files/debian/quorate_{VERSION}_amd64.deb"))
}

/// Builds the package of a release from its programs, with the scripts and units of its commit.
pub(super) fn package_of(release: &Release, folder: &Path) -> PathBuf {
    vm::add_programs(&folder.join("released/target/release"), &release.programs);
    let script = r#"git -C "$1" archive "$2" | tar -xC released
        ln -s release released/target/dist # from 0.6.0 on
        env -u CARGO_TARGET_DIR released/deploy/build-packages --no-build
        mv released/target/packages/quorate_*.deb released.deb; rm -r released"#;
    shell(folder, script, &[CHECKOUT.as_ref(), release.name.as_ref()]);
    folder.join("released.deb")
}
