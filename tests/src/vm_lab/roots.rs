//! Root file systems from Debian's packages. `tests/roots/make` runs their recipes and keeps the results.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the folder with the files that a virtual machine boots from.
pub fn machine() -> PathBuf {
    kept("machine", None)
}

/// Like [`machine`], with Linux 6.1.
pub fn machine_with_debian_12_kernel() -> PathBuf {
    kept("machine-12", Some(&machine()))
}

/// Like [`machine`], with the kernel of Debian 13's backports.
pub fn machine_with_backports_kernel() -> PathBuf {
    kept("machine-backports", Some(&machine()))
}

/// Returns the folder with the disk of a booted machine, and with a Debian for its containers.
pub fn server() -> PathBuf {
    kept("server", Some(&machine()))
}

/// Like [`server`], with Pacemaker.
pub fn pacemaker() -> PathBuf {
    kept("pacemaker", Some(&server()))
}

/// Returns the root folder of a system that runs PostgreSQL.
pub fn postgres() -> PathBuf {
    kept("postgres", None).join("tree")
}

/// Returns the root folder of the programs of Ceph.
pub fn ceph() -> PathBuf {
    kept("ceph", None).join("tree")
}

/// Returns the root folder of a system with PostgreSQL and Pacemaker.
pub fn clusters() -> PathBuf {
    kept("clusters", None).join("tree")
}

/// Returns the folder that the recipe of that name has filled. The recipe gets the root `base` as its argument.
fn kept(name: &str, base: Option<&Path>) -> PathBuf {
    let make = Path::new(env!("CARGO_MANIFEST_DIR")).join("roots/make");
    let output = Command::new(make).arg(name).args(base).output().expect("the script starts");
    assert!(output.status.success(), "the root {name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim_end().into()
}
